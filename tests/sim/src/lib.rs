//! The simulator: whole nodes on one thread, from one seed.
//!
//! The node, its logs, metadata and coordinators are the real code; clock, network, threads and disk are simulated.
//! All events follow from the seed, so a failure can be repeated at will: `klamm-sim --seed N`. The seed decides when
//! the broker is killed between two disk calls, loses its power, loses connections, or sees the clock jump. Meanwhile
//! clients with the real protocol report every response to the checker.
//!
//! [`price`] uses the same node to measure the cost of arbitrary requests.
//!
//! Start with [`checker`] for the invariants, [`world`] for time and randomness, [`host`] for the machine,
//! and [`run`](mod@run) for the phases of a run.

mod accidents;
pub mod backup;
#[cfg(test)]
mod bug_search;
#[cfg(test)]
mod bug_tests;
pub mod checker;
pub mod clients;
pub mod cluster;
mod damage;
pub mod durability;
pub mod event;
mod faults;
pub mod groups;
pub mod host;
pub mod ids;
mod inspector;
mod lost_files;
pub mod network;
mod peers;
pub mod power;
pub mod price;
pub mod queue;
pub mod random;
pub mod rivals;
pub mod run;
#[cfg(test)]
mod scenarios;
mod settings;
mod shards;
pub mod standby;
pub mod store;
pub mod tier;
pub mod trace;
pub mod turnover;
mod watchdog;
pub mod world;

#[cfg(test)]
mod tests {
    use super::run::{Options, run};
    use super::{cluster, queue};

    fn hold(seeds: std::ops::Range<u64>) {
        let (mut acked, mut commits) = (0, 0);
        for seed in seeds {
            let options = Options {
                seed,
                steps: 8_000,
                print: false,
                bug: None,
            };
            let (first, second) = (run(&options), run(&options));
            assert_eq!(first.failure, None, "tests/sim/run --seed {seed}");
            assert_eq!(first.trace, second.trace, "seed {seed} gives two traces");
            assert!(first.counts.acked > 0, "seed {seed} checks nothing: {first:?}");
            (acked, commits) = (acked + first.counts.acked, commits + first.counts.commits);
        }
        // With a single seed, the broker may be killed too often for a group to commit.
        assert!(commits > 100, "{commits} commits beside {acked} records");
    }

    #[test]
    fn a_restored_cluster_is_one_cut_with_all_that_was_synced() {
        for seed in 0..4 {
            let options = Options {
                seed,
                steps: 20_000,
                print: false,
                bug: None,
            };
            let outcome = super::backup::run(&options);
            let again = format!("tests/sim/run --backup --seed {seed}");
            assert_eq!(outcome.failure, None, "{again}");
            assert!(outcome.counts.acked > 0, "{again}: {outcome:?}");
        }
    }

    #[test]
    fn one_of_two_clusters_with_the_same_id_owns_a_bucket_that_loses_objects() {
        for seed in 0..20 {
            let options = Options {
                seed,
                steps: 0,
                print: false,
                bug: None,
            };
            let outcome = super::rivals::run(&options);
            let again = format!("tests/sim/run --rivals --seed {seed}");
            assert_eq!(outcome.failure, None, "{again}");
            assert!(outcome.counts.acked > 0, "{again}: {outcome:?}");
        }
    }

    #[test]
    fn a_standby_takes_over_at_a_consistent_cut_and_hands_back() {
        // A cut is audited only if one node can read all of it at that moment, so a seed may audit none.
        let mut audited_seeds = 0;
        for seed in 0..6 {
            let options = Options {
                seed,
                steps: 0,
                print: false,
                bug: None,
            };
            let outcome = super::standby::run(&options);
            let again = format!("tests/sim/run --standby --seed {seed}");
            assert_eq!(outcome.failure, None, "{again}");
            assert!(outcome.counts.transactions > 0, "{again}: {outcome:?}");
            audited_seeds += usize::from(outcome.counts.read > 0);
            if audited_seeds == 2 {
                return;
            }
        }
        panic!("only {audited_seeds} seeds have audited a cut");
    }

    #[test]
    fn an_operator_who_follows_the_check_loses_nothing() {
        for seed in 0..4 {
            let options = Options {
                seed,
                steps: crate::run::STEPS,
                print: false,
                bug: None,
            };
            let outcome = super::turnover::run(&options);
            let again = format!("tests/sim/run --turnover --seed {seed}");
            assert_eq!(outcome.failure, None, "{again}");
            assert!(outcome.counts.acked > 0, "{again}: {outcome:?}");
        }
    }

    #[test]
    fn a_tier_keeps_what_was_acknowledged_while_its_store_fails() {
        for seed in 0..5 {
            let options = Options {
                seed,
                steps: 20_000,
                print: false,
                bug: None,
            };
            let outcome = super::tier::run(&options);
            let again = format!("tests/sim/run --tier --seed {seed}");
            assert_eq!(outcome.failure, None, "{again}");
            assert!(
                outcome.counts.acked + outcome.counts.accepted > 0,
                "{again}: {outcome:?}"
            );
        }
    }

    #[test]
    fn a_cluster_keeps_what_it_has_acknowledged() {
        let mut read_nearby = 0;
        for seed in 0..5 {
            let options = Options {
                seed,
                steps: 25_000,
                print: false,
                bug: None,
            };
            let (first, second) = (cluster::run(&options), cluster::run(&options));
            let again = format!("tests/sim/run --cluster --seed {seed} --steps 25000");
            assert_eq!(first.failure, None, "{again}");
            assert_eq!(first.trace, second.trace, "{again}");
            assert!(first.counts.acked > 0, "seed {seed} checks nothing: {first:?}");
            read_nearby += first.counts.read_nearby;
        }
        assert!(
            read_nearby > 100,
            "{read_nearby} records were read from followers"
        );
    }

    #[test]
    fn the_seeds_of_bugs_in_a_cluster_hold() {
        for (seed, rule) in [
            (
                3961,
                "an eligible replica makes no empty log in place of a missing one",
            ),
            (8679, "a coordinator that has resigned sends no more markers"),
            (
                2586,
                "a follower reports the log start that its own retention has moved",
            ),
            (
                253,
                "a coordinator that was replaced adds no partition to a transaction",
            ),
            (626, "a coordinator that was replaced confirms no commit"),
            (
                3281,
                "a disk that returns does not bring an old log back into service",
            ),
            (
                7716,
                "a deleted log retries no work whose report could reach the next log",
            ),
            (910_140, "a broker that stops loads no coordinator again"),
        ] {
            let options = Options {
                seed,
                steps: crate::run::STEPS,
                print: false,
                bug: None,
            };
            assert_eq!(cluster::run(&options).failure, None, "{rule}");
        }
    }

    #[test]
    fn each_record_of_a_share_group_is_accepted_once_or_becomes_a_dead_letter() {
        let (mut accepted, mut dead_letters) = (0, 0);
        // The later ones have compaction, and retention too.
        for seed in [0, 1, 2, 3, 4, 14] {
            let options = Options {
                seed,
                steps: 25_000,
                print: false,
                bug: None,
            };
            let (first, second) = (queue::run(&options), queue::run(&options));
            let again = format!("tests/sim/run --queue --seed {seed} --steps 25000");
            assert_eq!(first.failure, None, "{again}");
            assert_eq!(first.trace, second.trace, "{again}");
            accepted += first.counts.accepted;
            dead_letters += first.counts.dead_letters;
        }
        assert!(
            accepted > 100 && dead_letters > 10,
            "{accepted} accepted, {dead_letters} dead letters"
        );
    }

    // Two tests, to use two CPUs.

    #[test]
    fn a_dozen_seeds_hold_and_come_back_the_same() {
        hold(0..12);
    }

    #[test]
    #[ignore = "it repeats a test with other seeds"]
    fn another_dozen_seeds_hold_and_come_back_the_same() {
        hold(12..24);
    }
}
