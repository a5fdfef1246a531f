//! Runs with three to five nodes: replicated topics, transactions, an operator that moves replicas and
//! voters, and faults.

use std::panic::{AssertUnwindSafe, catch_unwind};

use klamm_storage::bug::PlantedBug;

use crate::accidents::{Accident, Accidents};
use crate::checker::Counts;
use crate::clients::{Client, ledger, mover, operator, reckless_admin, replicated, table};
use crate::event::Event;
use crate::faults::{become_calm, interrupt_controller};
use crate::host::Host;
use crate::ids::ActorId;
use crate::inspector::Inspector;
use crate::network::Distance;
use crate::run::{Options, Outcome, Program, Run, panic_text};
use crate::settings::{self, Layout};
use crate::world::SharedWorld;

/// The calm phase must be done within this time.
const CALM_MAX_US: u64 = 240_000_000;

/// Runs a seed. Every second seed syncs records before the acknowledgement; then any machine can lose its
/// power at any time.
pub fn run(options: &Options) -> Outcome {
    let layout = &Layout::ALL[options.seed as usize % Layout::ALL.len()];
    play_on(layout, options, options.seed % 2 == 1, |run, steps| {
        if let Some(accidents) = &mut run.accidents {
            accidents.kinds = &Accident::ALL;
        }
        draw_step_size(run, layout);
        draw_distance(run);
        all_carelessly(run, steps);
    })
}

/// In every second run, the controller's steps are so small that these few partitions take several.
fn draw_step_size(run: &mut Run, layout: &Layout) {
    let mut world = run.shared.borrow();
    if world.random.chance(50) {
        let partitions = world.random.between(1, 4).to_string();
        world.note(format_args!(
            "a step of the controller changes {partitions} partitions"
        ));
        let step = [("klamm.controller.step.partitions", partitions.as_str())];
        for host in &mut run.hosts {
            host.configure_member(layout, run.is_durable, &step);
        }
    }
}

/// In every second run, the brokers are so far apart that followers keep several Fetches in flight, and some
/// requests are late.
fn draw_distance(run: &mut Run) {
    let mut world = run.shared.borrow();
    if world.random.chance(50) {
        let distance = Distance {
            delay_us: 500 << world.random.below(6),
            bytes_per_ms: 100 << world.random.below(8),
        };
        world.note(format_args!("{distance:?}"));
        world.network.distance = Some(distance);
        world.network.late_percent = 1;
    }
}

/// [`all`], with a careless administrator.
pub(crate) fn all_carelessly(run: &mut Run, steps: u64) {
    run.spawn("careless", |client| Box::pin(reckless_admin::run(client)));
    all(run, steps);
}

/// Runs clients and faults on three brokers. With `syncs`, these sync everything before they acknowledge it.
pub(crate) fn play(options: &Options, syncs: bool, all: impl FnOnce(&mut Run, u64)) -> Outcome {
    play_on(&Layout::THREE, options, syncs, all)
}

/// A cluster whose nodes are about to start.
pub(crate) fn begin(layout: &Layout, syncs: bool, shared: &SharedWorld) -> Run {
    let hosts = (0..layout.hosts()).map(|id| Host::member(id, layout, syncs, shared.clone()));
    let mut run = Run::of(shared.clone(), hosts.collect());
    run.is_durable = syncs;
    run.inspector = Some(Inspector::default());
    // No fault of a cluster may lose a part of a transaction.
    shared.borrow().checker.ledger.is_durable = true;
    run
}

pub(crate) fn play_on(
    layout: &Layout,
    options: &Options,
    syncs: bool,
    all: impl FnOnce(&mut Run, u64),
) -> Outcome {
    PlantedBug::plant(options.bug);
    let shared = SharedWorld::new(options.seed, options.print);
    let mut run = begin(layout, syncs, &shared);
    for (id, host) in run.hosts.iter_mut().enumerate() {
        host.has_short_session = settings::has_short_session(options.seed, id);
        host.configure_member(layout, syncs, &[]);
    }
    run.accidents = Accidents::of(options.seed, layout);
    let panicked = catch_unwind(AssertUnwindSafe(|| all(&mut run, options.steps))).err();
    let boots = run.hosts.iter().map(|host| host.boots() + 1).sum();
    let Ok(mut world) = catch_unwind(AssertUnwindSafe(|| shared.borrow())) else {
        return Outcome::panicked(panic_text(panicked), boots);
    };
    if panicked.is_some() {
        world.checker.fail(format!("panic: {}", panic_text(panicked)));
    }
    Outcome {
        failure: world.checker.failure().map(str::to_owned),
        trace: world.trace.hash(),
        counts: Counts {
            acked: world.checker.replicated.acked,
            read: world.checker.replicated.read,
            read_nearby: world.checker.replicated.read_nearby,
            transactions: world.checker.ledger.committed,
            accepted: world.checker.queue.accepted,
            dead_letters: world.checker.queue.dead_letters,
            ..Counts::default()
        },
        boots,
        elapsed_ms: world.now_us / 1000,
    }
}

pub(crate) fn all(run: &mut Run, steps: u64) {
    if !prepare(run, |client| Box::pin(create(client))) {
        return;
    }
    let removes_voters = run.accidents.is_none();
    let writers = [
        run.spawn("idempotent-0", |client| Box::pin(replicated::write(client, true))),
        run.spawn("idempotent-1", |client| Box::pin(replicated::write(client, true))),
        run.spawn("plain", |client| Box::pin(replicated::write(client, false))),
        run.spawn("ledger-0", |client| Box::pin(ledger::write(client, "ledger-0"))),
        run.spawn("ledger-1", |client| Box::pin(ledger::write(client, "ledger-1"))),
        run.spawn("operator", |client| {
            Box::pin(operator::run(client, removes_voters))
        }),
        run.spawn("table", |client| Box::pin(table::write(client))),
        run.spawn("mover", |client| Box::pin(mover::run(client))),
        run.spawn("overwriter", |client| Box::pin(replicated::overwrite(client))),
    ];
    for (name, rack) in [("reader-0", ""), ("reader-1", "rack-1")] {
        run.spawn(name, |client| Box::pin(replicated::read(client, rack)));
    }
    run.spawn("ledger-reader", |client| Box::pin(ledger::read(client)));
    if run_faults(run, steps) {
        find_all(run, &writers, |client| Box::pin(audit(client)));
    }
}

async fn create(mut client: Client) {
    ledger::create(&mut client).await;
    table::create(&mut client).await;
    replicated::create(client).await;
}

pub(crate) async fn audit(mut client: Client) {
    ledger::audit(&mut client).await;
    replicated::audit(client).await;
}

/// Waits until a client has created the topics. Returns whether all invariants hold.
pub(crate) fn prepare(run: &mut Run, create: impl FnOnce(Client) -> Program) -> bool {
    let creator = run.spawn("creator", create);
    while !run.is_done(creator) {
        if run.shared.borrow().now_us > CALM_MAX_US {
            run.shared
                .borrow()
                .checker
                .fail("the nodes never became a cluster".to_owned());
        }
        if !run.step() {
            return false;
        }
    }
    true
}

/// The phase with faults. Returns whether all invariants hold.
pub(crate) fn run_faults(run: &mut Run, steps: u64) -> bool {
    run.shared.borrow().schedule(1_500_000, Event::Fault);
    let Some(mut accidents) = run.accidents.take() else {
        return (0..steps).all(|_| {
            interrupt_controller(run);
            run.step()
        });
    };
    let holds = accidents.run_faults(run, steps);
    run.accidents = Some(accidents);
    holds
}

/// The calm phase: once these writers are done, `audit` has to find everything. All replicas have to get in sync, with
/// the same bytes.
pub(crate) fn find_all(run: &mut Run, writers: &[ActorId], audit: impl Fn(Client) -> Program) {
    become_calm(run);
    let deadline_us = run.shared.borrow().now_us + CALM_MAX_US;
    let mut auditor = None;
    while run.step() {
        if auditor.is_none() && writers.iter().all(|writer| run.is_done(*writer)) {
            auditor = Some(run.spawn("auditor", &audit));
        }
        let is_audited = auditor.is_some_and(|auditor| run.is_done(auditor));
        let is_whole =
            is_audited && (run.inspector.as_ref()).is_some_and(|inspector| inspector.is_whole(&run.hosts));
        let is_healed = is_whole && run.has_healed();
        let inspector = run.inspector.as_ref().expect("a cluster has one");
        let mut world = run.shared.borrow();
        if is_healed {
            return inspector
                .compare(&run.hosts)
                .unwrap_or_else(|broken| world.checker.fail(broken));
        }
        if world.now_us > deadline_us {
            let what = inspector
                .unsettled()
                .unwrap_or_else(|| match (auditor, is_audited) {
                    (None, _) => "a writer does not finish".to_owned(),
                    (_, false) => "not everything was found".to_owned(),
                    (_, true) if is_whole => "a flipped bit is not repaired".to_owned(),
                    (_, true) => "a node does not serve".to_owned(),
                });
            world
                .checker
                .fail(format!("nothing broke any more, and yet: {what}"));
        }
    }
}
