//! The controller dies between the steps of a large change.

use super::distance::fenced;
use super::*;

/// Two brokers, two nodes with both roles, and a separate controller.
const MIXED: &Layout = &Layout::ALL[3];
/// A broker without a vote.
const BROKER: HostId = 0;
/// The other one, which is never killed.
const WITNESS: HostId = 1;

fn between_steps(run: &Run) -> Option<HostId> {
    let is_between = |host: &Host| host.quorum().is_some_and(|quorum| quorum.is_between_steps());
    run.hosts.iter().position(is_between)
}

/// In how many ISRs the broker is.
fn in_sync(run: &Run) -> usize {
    let image = run.hosts[WITNESS].node().unwrap().image();
    image
        .broker_load(klamm_protocol::ids::BrokerId(BROKER as i32))
        .in_sync
}

#[test]
fn a_successor_finishes_the_fencing_or_the_shutdown_of_a_broker() {
    for is_shutdown in [false, true] {
        let mut run = begin_idle(MIXED, 1, &[("klamm.controller.step.partitions", "1")]);
        let creator = run.spawn("creator", |mut client| {
            Box::pin(async move { replicated::create_topic(&mut client, "wide", 40, &[]).await })
        });
        step_until(&mut run, 60, |run| run.is_done(creator));
        let writer = run.spawn("writer", |client| Box::pin(replicated::write(client, true)));
        step_until(&mut run, 60, |run| {
            acked(run) > 50 && is_whole(run) && between_steps(run).is_none()
        });
        let before = in_sync(&run);
        if is_shutdown {
            run.hosts[BROKER].restart();
        } else {
            run.hosts[BROKER].end(ProcessEnd::Kill);
            run.hosts[BROKER].paused = Some(Vec::new());
        }
        step_until(&mut run, 10, |run| in_sync(run) < before);
        let controller = between_steps(&run).expect("the change takes more steps");
        run.hosts[controller].end(ProcessEnd::Kill);
        pass_ms(&mut run, 30);
        assert!(in_sync(&run) > 0, "a part is left for the successor");
        step_until(&mut run, FENCED_SECONDS + 8, |run| {
            fenced(run, WITNESS).contains(&BROKER)
        });
        assert_eq!(in_sync(&run), 0);
        audit(&mut run, writer);
    }
}
