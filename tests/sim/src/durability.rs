//! Runs with the default settings on one, two or three nodes, or on one that grows to three, in which one machine at a time loses power.
//!
//! No record may be lost that was acknowledged with `acks=all`, or that a consumer has read. Before some cuts, another broker is paused
//! until it leaves the ISRs, so that leaders commit without it. In the end the topic has a replica on every broker.

use klamm_consensus::PartitionState;

use crate::clients::replicated;
use crate::cluster::{play_on, prepare};
use crate::event::Event;
use crate::host::{Host, ProcessEnd};
use crate::ids::HostId;
use crate::power::step_until;
use crate::run::{Options, Outcome, Run};
use crate::settings::{Layout, member_with_defaults};

/// The power cuts in each size of the cluster.
const POWER_CUTS: usize = 3;
/// A paused broker is out of the ISRs after 9 s.
const PAUSE_US_MAX: u64 = 14_000_000;

const ONE: Layout = Layout::of(1, 0..1);

/// The layouts that seeds take in turn, each with whether the cluster begins as a single node.
const SHAPES: [(Layout, bool); 5] = [
    (ONE, false),
    (Layout::of(2, 0..1), false),
    (Layout::of(2, 0..2), false),
    (Layout::THREE, false),
    (Layout::THREE, true),
];

type StepResult = Result<(), &'static str>;

/// Runs a seed.
pub fn run(options: &Options) -> Outcome {
    let (layout, grows) = &SHAPES[options.seed as usize % SHAPES.len()];
    play_on(layout, options, false, |run, _| {
        for (id, host) in run.hosts.iter_mut().enumerate() {
            host.configure(member_with_defaults(id, layout));
        }
        if *grows {
            run.hosts[0].configure(member_with_defaults(0, &ONE));
            run.hosts[1..]
                .iter_mut()
                .for_each(|host| host.paused = Some(Vec::new()));
            run.shared.borrow().brokers = 1;
        }
        let is_created = prepare(run, |mut client| {
            Box::pin(async move {
                replicated::create_with_replicas(
                    &mut client,
                    replicated::TOPIC,
                    replicated::PARTITIONS,
                    -1,
                    &[],
                )
                .await;
            })
        });
        if is_created && let Err(missing) = cut_and_audit(run, layout, *grows) {
            run.shared
                .borrow()
                .checker
                .fail(format!("waited in vain for {missing}"));
        }
    })
}

fn cut_and_audit(run: &mut Run, layout: &Layout, grows: bool) -> StepResult {
    let writers = [
        run.spawn("idempotent", |client| Box::pin(replicated::write(client, true))),
        run.spawn("plain", |client| Box::pin(replicated::write(client, false))),
    ];
    run.spawn("reader", |client| Box::pin(replicated::read(client, "")));
    if grows {
        (0..POWER_CUTS).try_for_each(|_| cut_one_machine(run))?;
        run.hosts[0].configure(member_with_defaults(0, layout));
        run.hosts[0].restart();
        run.shared.borrow().brokers = layout.brokers;
        (1..layout.brokers).for_each(|host| run.happen(Event::Resume(host)));
        step_until(run, "the first added replica", |run| {
            partitions(run).any(|partition| partition.replicas.len() > 1)
        })?;
        // Some of these cuts hit the copying, and some its last step.
        pass_up_to_us(run, 200_000)?;
        let host = any_broker(run);
        run.hosts[host].end(ProcessEnd::PowerCut);
    }
    (0..POWER_CUTS).try_for_each(|_| cut_one_machine(run))?;
    run.shared.borrow().calm = true;
    step_until(run, "the writers", |run| {
        writers.iter().all(|writer| run.is_done(*writer))
    })?;
    step_until(run, "a replica on every broker", |run| {
        is_whole(run) && partitions(run).all(|partition| partition.isr.len() == layout.brokers)
    })?;
    let auditor = run.spawn("auditor", |client| Box::pin(replicated::audit(client)));
    step_until(run, "the audit", |run| run.is_done(auditor))
}

/// Cuts the power of one machine while records are being written, once the cluster has recovered from the previous cut.
fn cut_one_machine(run: &mut Run) -> StepResult {
    step_until(run, "all replicas", is_whole)?;
    let acked = |run: &Run| run.shared.borrow().checker.replicated.acked;
    let goal = acked(run) + 10;
    step_until(run, "more records", |run| acked(run) >= goal)?;
    let host = any_broker(run);
    // Until the controller has the new registration, the metadata shows the replicas as they were before the cut.
    let epoch = |run: &Run| {
        run.hosts[0]
            .node()?
            .image()
            .brokers()
            .nth(host)
            .map(|broker| broker.epoch)
    };
    let before = epoch(run);
    let paused = Some(any_broker(run)).filter(|other| *other != host);
    if let Some(paused) = paused {
        run.shared
            .borrow()
            .note(format_args!("broker {paused}: is paused"));
        run.hosts[paused].paused = Some(Vec::new());
    }
    pass_up_to_us(run, paused.map_or(2_000_000, |_| PAUSE_US_MAX))?;
    run.hosts[host].end(ProcessEnd::PowerCut);
    if let Some(paused) = paused {
        pass_up_to_us(run, 3_000_000)?;
        run.happen(Event::Resume(paused));
    }
    step_until(run, "the broker's return", |run| {
        run.hosts[host].is_sound() && epoch(run).is_some() && (host == 0 || epoch(run) != before)
    })
}

fn any_broker(run: &Run) -> HostId {
    let mut world = run.shared.borrow();
    let brokers = world.brokers;
    world.random.below(brokers)
}

fn pass_up_to_us(run: &mut Run, most_us: u64) -> StepResult {
    let mut world = run.shared.borrow();
    let until_us = world.now_us + world.random.between(0, most_us);
    drop(world);
    step_until(run, "time to pass", |run| run.shared.borrow().now_us >= until_us)
}

/// The topic's partitions, as the first machine knows them.
fn partitions(run: &Run) -> impl Iterator<Item = &PartitionState> {
    let topic = run.hosts[0]
        .node()
        .and_then(|node| node.image().topic_by_name(replicated::TOPIC));
    topic.into_iter().flat_map(|topic| &topic.partitions)
}

fn is_whole(run: &Run) -> bool {
    let brokers = run.shared.borrow().brokers;
    run.hosts[..brokers].iter().all(Host::is_sound)
        && partitions(run).all(|partition| partition.isr.len() == partition.replicas.len())
}

#[cfg(test)]
mod tests {
    use klamm_storage::bug::PlantedBug;

    use super::*;
    use crate::bug_search::first_find;

    fn options(seed: u64, bug: Option<PlantedBug>) -> Options {
        Options {
            seed,
            steps: 0,
            print: false,
            bug,
        }
    }

    #[test]
    fn committed_records_survive_the_power_cut_of_any_one_machine() {
        for seed in 0..4 * SHAPES.len() as u64 {
            let outcome = run(&options(seed, None));
            assert_eq!(outcome.failure, None, "tests/sim/run --durability --seed {seed}");
            assert!(
                outcome.counts.acked > 0 && outcome.counts.read > 0,
                "seed {seed} checks nothing"
            );
        }
    }

    /// With three replicas, no leader commits alone. Nor does one of two voters, which cannot change an ISR by itself.
    #[test]
    fn a_commit_before_the_sync_is_found_wherever_a_leader_can_be_alone() {
        for shape in [0, 1, 4] {
            let seeds = (shape..500).step_by(SHAPES.len());
            let found = first_find(&format!("unsynced_commit_in_shape_{shape}"), seeds, |seed| {
                run(&options(seed, Some(PlantedBug::UnsyncedCommit)))
                    .failure
                    .is_some()
            });
            assert!(found.is_some(), "no seed fails in shape {shape}");
        }
    }
}
