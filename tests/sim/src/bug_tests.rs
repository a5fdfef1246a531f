//! Each deliberate bug is found: a simulator that finds none of them proves nothing.

use std::fmt::Debug;
use std::ops::Range;

use klamm_storage::bug::PlantedBug;

use crate::accidents::{Accident, Accidents};
use crate::bug_search::first_find;
use crate::run::{Options, Outcome, STEPS};
use crate::scenarios::short_leader;
use crate::settings::{Layout, has_short_session};
use crate::standby::LinkBug;
use crate::{backup, cluster, durability, run, turnover};

/// About one seed in 80 finds the rarest bug, which then escapes a search of 1,000 once in 250,000 changes of the broker.
const SEEDS: Range<u64> = 0..2_340;

fn options(seed: u64, bug: Option<PlantedBug>) -> Options {
    Options {
        seed,
        steps: STEPS,
        print: false,
        bug,
    }
}

fn search(name: &str, bug: PlantedBug, simulate: fn(&Options) -> Outcome) {
    search_with(name, SEEDS, bug, |seed, bug| simulate(&options(seed, bug)));
}

fn search_with<B: Copy + Debug>(
    name: &str,
    seeds: impl Iterator<Item = u64>,
    bug: B,
    simulate: impl Fn(u64, Option<B>) -> Outcome,
) {
    // With the short session, a run has more failovers.
    let seeds = seeds.filter(|seed| (0..2).all(|host| has_short_session(*seed, host)));
    let failure = |seed, bug| simulate(seed, bug).failure;
    let found = first_find(name, seeds, |seed| failure(seed, Some(bug)).is_some());
    let seed = found.unwrap_or_else(|| panic!("no seed of {SEEDS:?} finds {bug:?}"));
    assert_eq!(failure(seed, None), None, "seed {seed} fails without {bug:?} too");
    println!("seed {seed} finds {bug:?}");
}

/// A short run on three nodes, with accidents of these kinds.
fn with_only(kinds: &'static [Accident], options: &Options) -> Outcome {
    cluster::play_on(&Layout::THREE, options, options.seed % 2 == 1, |run, steps| {
        let mut accidents = Accidents::of(2, &Layout::THREE).expect("that seed has accidents");
        accidents.kinds = kinds;
        run.accidents = Some(accidents);
        cluster::all(run, steps / 2);
    })
}

/// Runs with one kind of accident. Among all faults, its bug would take many seeds to find.
macro_rules! accidents {
    ($($kind:ident: $accident:ident,)*) => {
        $(mod $kind {
            use super::*;

            pub(crate) fn run(options: &Options) -> Outcome {
                with_only(&[Accident::$accident], options)
            }
        })*
    };
}

accidents! {
    lost_files: LostFiles,
    dead_disk: DeadDisk,
    erasure: Erasure,
}

/// The gate has a test for each bug of the sample, which the first seeds find. The others take minutes in all.
macro_rules! searches {
    (sample { $($test:ident: $bug:ident in $kind:ident,)* } others { $($name:ident: $other:ident in $mode:ident,)* }) => {
        $(#[test]
        fn $test() {
            search(stringify!($test), PlantedBug::$bug, $kind::run);
        })*

        #[test]
        #[ignore = "it takes minutes"]
        fn the_other_bugs_are_found() {
            $(search(stringify!($name), PlantedBug::$other, $mode::run);)*
        }

        #[test]
        fn every_bug_is_searched_for() {
            let searched = [$(PlantedBug::$bug,)* $(PlantedBug::$other,)*];
            for (name, bug) in PlantedBug::ALL {
                assert!(searched.contains(bug), "no test searches for {name}");
            }
        }
    };
}

searches! {
    sample {
        early_ack_is_found: EarlyAck in run,
        overtaken_part_is_found: OvertakenPart in run,
        sent_as_acknowledged_is_found_in_a_cluster: SentAsAcknowledged in cluster,
        torn_batch_is_found: TornBatch in run,
        lost_sequence_is_found: LostSequence in run,
        lost_key_is_found: LostKey in run,
        early_ack_is_found_in_a_cluster: EarlyAck in cluster,
        early_watermark_is_found_in_a_cluster: EarlyWatermark in cluster,
        early_fetch_is_found_in_a_cluster: EarlyFetch in cluster,
        silent_cut_is_found_in_a_cluster: SilentCut in short_leader,
        unsynced_start_is_found_in_a_cluster: UnsyncedStart in erasure,
        ignored_quorum_is_found_in_a_turnover: IgnoredQuorum in turnover,
        unsynced_commit_is_found: UnsyncedCommit in durability,
    }
    others {
        early_commit_is_found: EarlyCommit in run,
        early_publish_is_found: EarlyPublish in run,
        skipped_start_is_found: SkippedStart in run,
        ignored_sync_is_found: IgnoredSync in run,
        an_ignored_full_disk_is_found: IgnoredNoSpace in run,
        forgotten_transaction_is_found: ForgottenTransaction in run,
        ignored_divergence_is_found_in_a_cluster: IgnoredDivergence in cluster,
        unclean_leader_is_found_in_a_cluster: UncleanLeader in cluster,
        stale_isr_is_found_in_a_cluster: StaleIsr in cluster,
        early_join_is_found_in_a_cluster: EarlyJoin in cluster,
        ignored_min_isr_is_found_in_a_cluster: IgnoredMinIsr in cluster,
        trusted_crash_is_found_in_a_cluster: TrustedCrash in cluster,
        early_marker_is_found_in_a_cluster: EarlyMarker in cluster,
        forgotten_decision_is_found_in_a_cluster: ForgottenDecision in cluster,
        unchecked_read_is_found_in_a_cluster: UncheckedRead in cluster,
        ignored_loss_is_found_in_a_cluster: IgnoredLoss in lost_files,
        unwatched_disk_is_found_in_a_cluster: UnwatchedDisk in dead_disk,
        unprotected_topics_are_found_in_a_cluster: UnprotectedTopics in cluster,
        early_expiry_is_found_in_a_cluster: EarlyExpiry in cluster,
        ignored_isolation_is_found_in_a_cluster: IgnoredIsolation in cluster,
        uncompared_logs_are_found_in_a_cluster: UncomparedLogs in cluster,
        unheld_cut_is_found_in_a_backup: UnheldCut in backup,
    }
}

/// Only the seeds with one node in each cluster, which are quick.
fn is_found_in_a_standby(bug: LinkBug) {
    let seeds = SEEDS.skip(1).step_by(2);
    search_with(&format!("standby_{bug:?}"), seeds, bug, |seed, bug| {
        let options = Options {
            steps: 0,
            ..options(seed, None)
        };
        crate::standby::play(&options, bug)
    });
}

#[test]
#[ignore = "it repeats a test with another bug"]
fn a_cut_that_compaction_has_overtaken_is_found_in_a_standby() {
    is_found_in_a_standby(LinkBug::IgnoresGaps);
}

#[test]
fn a_standby_that_deletes_the_records_of_its_cut_is_found() {
    is_found_in_a_standby(LinkBug::KeepsNoCut);
}
