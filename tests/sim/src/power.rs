//! Runs in which some or all machines lose power, again and again, and no broker is configured to sync. Each cut keeps an
//! arbitrary part of every file's unsynced data. Some requests between brokers are late.
//!
//! No transaction may hang. One may be torn only in a replicated topic that does not sync, and then a broker has to
//! report it. No position of a group, a share group, a sink or a source may be ahead of the log.

use klamm_broker::control_plane::metrics::MetricsSnapshot;

use crate::clients::{Client, ledger, positions, queue, replicated};
use crate::cluster::{play_on, prepare};
use crate::host::{Host, ProcessEnd};
use crate::run::{Options, Outcome, Run};
use crate::settings::Layout;

const POWER_CUTS: usize = 4;
/// The longest wait for progress.
const PATIENCE_US: u64 = 120_000_000;

#[derive(Clone, Copy)]
struct Shape {
    nodes: usize,
    replicas: i16,
    /// Whether the topic of the transactions has `flush.messages=1`.
    syncs_ledger: bool,
    /// Whether `__consumer_offsets` has one replica, so that it does not lose records when the topics do.
    has_lone_offsets: bool,
}

/// The shapes that seeds take in turn.
const SHAPES: [Shape; 5] = [
    Shape {
        nodes: 1,
        replicas: 1,
        syncs_ledger: false,
        has_lone_offsets: false,
    },
    Shape {
        nodes: 3,
        replicas: 1,
        syncs_ledger: false,
        has_lone_offsets: false,
    },
    Shape {
        nodes: 3,
        replicas: 3,
        syncs_ledger: true,
        has_lone_offsets: false,
    },
    Shape {
        nodes: 3,
        replicas: 3,
        syncs_ledger: false,
        has_lone_offsets: false,
    },
    Shape {
        nodes: 3,
        replicas: 2,
        syncs_ledger: true,
        has_lone_offsets: true,
    },
];

impl Shape {
    fn keeps_transactions(self) -> bool {
        self.replicas == 1 || self.syncs_ledger
    }
}

/// Runs a seed.
pub fn run(options: &Options) -> Outcome {
    run_with(options, &[])
}

fn run_with(options: &Options, overrides: &[(&'static str, &str)]) -> Outcome {
    let shape = SHAPES[options.seed as usize % SHAPES.len()];
    let layout = Layout {
        brokers: shape.nodes,
        voters: 0..shape.nodes,
    };
    let mut overrides = overrides.to_vec();
    overrides.extend(
        shape
            .has_lone_offsets
            .then_some(("offsets.topic.replication.factor", "1")),
    );
    play_on(&layout, options, false, |run, _| {
        for host in &mut run.hosts {
            host.configure_member(&layout, false, &overrides);
        }
        // The inspector takes every loss of a committed record for a bug.
        run.inspector = None;
        run.shared.borrow().network.late_percent = 3;
        run.shared.borrow().checker.ledger.is_durable = shape.keeps_transactions();
        if prepare(run, |client| Box::pin(create_topics(client, shape)))
            && let Err(missing) = cut_and_audit(run, shape)
        {
            run.shared
                .borrow()
                .checker
                .fail(format!("waited in vain for {missing}"));
        }
    })
}

async fn create_topics(mut client: Client, shape: Shape) {
    let configs = Vec::from_iter(shape.syncs_ledger.then_some(("flush.messages", "1")));
    // The internal topics get a replica on each broker that has registered.
    client.pause(5_000, 5_000).await;
    replicated::create_with_replicas(
        &mut client,
        ledger::LEDGER,
        ledger::PARTITIONS,
        shape.replicas,
        &configs,
    )
    .await;
    replicated::create_with_replicas(&mut client, positions::TOPIC, 1, shape.replicas, &[]).await;
}

fn cut_and_audit(run: &mut Run, shape: Shape) -> Result<(), &'static str> {
    let writers = [
        run.spawn("ledger-0", |client| Box::pin(ledger::write(client, "ledger-0"))),
        run.spawn("ledger-1", |client| Box::pin(ledger::write(client, "ledger-1"))),
        run.spawn("positions", |client| {
            Box::pin(positions::run(client, shape.replicas == 1))
        }),
    ];
    run.spawn("share-member", |client| {
        Box::pin(queue::run_member(client, positions::SHARE_MEMBER))
    });
    run.spawn("ledger-reader", |client| Box::pin(ledger::read(client)));
    let committed = |run: &Run| run.shared.borrow().checker.ledger.committed;
    step_until(run, "the first transactions", |run| committed(run) >= 10)?;
    for cut in 1..=POWER_CUTS {
        // Some cuts hit the recovery from the previous one.
        let more = run.shared.borrow().random.between(0, 4);
        let goal = committed(run) + more;
        step_until(run, "more transactions", |run| committed(run) >= goal)?;
        let pause_us = run.shared.borrow().random.between(0, 3_000_000);
        let cut_us = run.shared.borrow().now_us + pause_us;
        step_until(run, "the next cut", |run| run.shared.borrow().now_us >= cut_us)?;
        // The last cut hits all, as a restart ends the report on torn transactions.
        let hits_all = cut == POWER_CUTS || run.shared.borrow().random.chance(50);
        for host in &mut run.hosts {
            let is_hit = hits_all || run.shared.borrow().random.chance(60);
            if is_hit {
                host.end(ProcessEnd::PowerCut);
            }
        }
        step_until(run, "the brokers", |run| run.hosts.iter().all(Host::is_sound))?;
    }
    run.shared.borrow().calm = true;
    step_until(run, "the writers", |run| {
        writers.iter().all(|writer| run.is_done(*writer))
    })?;
    let auditor = run.spawn("auditor", |mut client| {
        Box::pin(async move { ledger::audit(&mut client).await })
    });
    step_until(run, "the end of all transactions", |run| run.is_done(auditor))?;
    match run.hosts.iter().any(reports_torn_transactions) == shape.keeps_transactions() {
        true => Err("the right report on torn transactions"),
        false => Ok(()),
    }
}

pub(crate) fn step_until(
    run: &mut Run,
    awaited: &'static str,
    is_done: impl Fn(&Run) -> bool,
) -> Result<(), &'static str> {
    let deadline_us = run.shared.borrow().now_us + PATIENCE_US;
    while !is_done(run) {
        if !run.step() || run.shared.borrow().now_us > deadline_us {
            return Err(awaited);
        }
    }
    Ok(())
}

fn reports_torn_transactions(host: &Host) -> bool {
    let mut snapshot = MetricsSnapshot::default();
    while host
        .node()
        .is_some_and(|node| node.collect_metrics(&mut snapshot))
    {}
    snapshot.topics_with_torn_transactions > 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bug_search::first_find;

    fn options(seed: u64) -> Options {
        Options {
            seed,
            steps: 0,
            print: false,
            bug: None,
        }
    }

    #[test]
    fn transactions_and_positions_survive_power_cuts() {
        for seed in 0..SHAPES.len() as u64 {
            let again = format!("tests/sim/run --power --seed {seed}");
            assert_eq!(run(&options(seed)).failure, None, "{again}");
        }
    }

    #[test]
    fn brokers_that_leave_syncing_to_the_kernel_fail_in_every_shape() {
        for shape in 0..SHAPES.len() as u64 {
            let seeds = (shape..50).step_by(SHAPES.len());
            let found = first_find(&format!("no_syncs_in_shape_{shape}"), seeds, |seed| {
                let failure = run_with(&options(seed), &[("klamm.sync.enable", "false")]).failure;
                failure
                    .inspect(|failure| println!("shape {shape}: {failure}"))
                    .is_some()
            });
            assert!(found.is_some(), "no seed fails in shape {shape}");
        }
    }
}
