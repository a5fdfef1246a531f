//! Brokers that are far apart, or joined by thin links.

use std::cell::RefCell;

use super::*;
use crate::network::Distance;

const ROUND_TRIP_US: u64 = 40_000;

fn begin_apart(bytes_per_ms: u64) -> Run {
    let shared = SharedWorld::new(1, std::env::var("SHOW").is_ok());
    shared.borrow().network.distance = Some(Distance {
        delay_us: ROUND_TRIP_US / 2,
        bytes_per_ms,
    });
    let mut run = cluster::begin(&SEPARATE, false, &shared);
    begin_writing(&mut run);
    run
}

/// Writes records with so much padding to partition 0 until the calm phase, and notes how long each takes.
async fn write_timed(mut client: Client, padding_bytes: usize, times_us: Rc<RefCell<Vec<u64>>>) {
    while !client.is_calm() {
        client.pause(0, 40).await;
        let value = client.shared().borrow().checker.replicated.next(false);
        let mut batch = BatchBuilder::new(Compression::None);
        let (now_ms, began_us) = {
            let world = client.shared().borrow();
            (world.unix_ms(), world.now_us)
        };
        batch.append(now_ms, Some(&vec![0; padding_bytes]), Some(&value.to_be_bytes()));
        replicated::send_until_acked(&mut client, 0, &batch.finish(), &[value]).await;
        times_us
            .borrow_mut()
            .push(client.shared().borrow().now_us - began_us);
    }
}

#[test]
fn records_of_several_producers_are_committed_in_one_round_trip_and_the_followers_stay_in_sync() {
    let mut run = begin_apart(10_000);
    let (times_us, mut writers) = (Rc::<RefCell<Vec<u64>>>::default(), vec![WRITER]);
    for _ in 0..6 {
        let times_us = Rc::clone(&times_us);
        writers.push(run.spawn("timed", |client| Box::pin(write_timed(client, 0, times_us))));
    }
    let metadata_index = |run: &Run| run.hosts[3].node().unwrap().metadata_index();
    let before = metadata_index(&run);
    // Longer than a follower may lag.
    pass_ms(&mut run, 8_000);
    assert_eq!(metadata_index(&run), before, "no ISR has changed");
    let mut times_us = times_us.take();
    times_us.sort_unstable();
    // The times include a Metadata request, the client's own network and two disks. Single Fetches take 1.7 round trips.
    let median_us = times_us[times_us.len() / 2];
    assert!(median_us < ROUND_TRIP_US * 14 / 10, "{median_us} us");
    cluster::find_all(&mut run, &writers, |client| Box::pin(replicated::audit(client)));
    assert_eq!(run.shared.borrow().checker.failure(), None);
}

#[test]
fn a_follower_catches_up_although_one_batch_takes_longer_than_a_timeout() {
    let mut run = begin_apart(10_000);
    let (leader, _) = first_partition(&run);
    let follower = (leader + 1) % BROKERS;
    run.shared.borrow().off.push(follower);
    run.hosts[follower].end(ProcessEnd::Kill);
    let times_us = Rc::<RefCell<Vec<u64>>>::default();
    let noted = Rc::clone(&times_us);
    let large = run.spawn("large", |client| Box::pin(write_timed(client, 60_000, noted)));
    step_until(&mut run, 60, |_| !times_us.borrow().is_empty());
    crate::faults::become_calm(&mut run);
    // On the thin link its Produce would time out, and each retry would add a batch.
    step_until(&mut run, 60, |run| run.is_done(large));
    run.shared.borrow().network.distance = Some(Distance {
        delay_us: ROUND_TRIP_US / 2,
        bytes_per_ms: 4,
    });
    run.shared.borrow().off.clear();
    step_until(&mut run, 200, is_whole);
    audit(&mut run, WRITER);
}

/// The brokers that this machine knows as fenced.
pub(super) fn fenced(run: &Run, host: HostId) -> Vec<HostId> {
    let brokers = run.hosts[host].node().unwrap().image().brokers();
    let fenced = brokers.filter(|broker| broker.fenced);
    fenced.map(|broker| broker.id.0 as HostId).collect()
}

#[test]
fn no_broker_is_fenced_while_a_round_trip_is_shorter_than_its_session() {
    let mut run = begin(1);
    for step in 1..=60 {
        run.shared.borrow().network.distance = Some(Distance {
            delay_us: (step * 30_000).min(600_000),
            bytes_per_ms: 10_000,
        });
        pass_ms(&mut run, 100);
        assert_eq!(fenced(&run, 0), [] as [HostId; 0]);
    }
    run.shared.borrow().network.distance = None;
    audit(&mut run, WRITER);
}

#[test]
fn heartbeats_do_not_wait_for_a_controller_that_was_replaced() {
    let mut run = begin(1);
    let controller = run.hosts[0].quorum().unwrap().leader().0.unwrap().0 as HostId;
    let [one, other] = [1, 2].map(|step| (controller + step) % BROKERS);
    cut(&mut run, controller, one);
    cut(&mut run, controller, other);
    for _ in 0..FENCED_SECONDS * 10 {
        pass_ms(&mut run, 100);
        assert!(fenced(&run, one).iter().all(|broker| *broker == controller));
    }
    assert_eq!(fenced(&run, one), [controller]);
    audit(&mut run, WRITER);
}
