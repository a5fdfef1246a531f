//! Single faults in a cluster of three brokers, and what has to come of them. Random faults are in [`cluster`].
//!
//! [`cluster`]: crate::cluster

use std::cell::Cell;
use std::rc::Rc;

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use klamm_protocol::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};

use crate::clients::{Client, operator, replicated};
use crate::cluster;
use crate::event::Event;
use crate::host::{End, Host};
use crate::ids::HostId;
use crate::run::Run;
use crate::settings::{self, BROKERS, Layout};
use crate::world::Shared;

/// Three brokers with the replicated topic, and a client that writes to all its partitions.
fn begin(seed: u64) -> Run {
    begin_on(&Layout::THREE, seed)
}

fn begin_on(layout: &Layout, seed: u64) -> Run {
    let shared = Shared::new(seed, std::env::var("SHOW").is_ok());
    let mut run = cluster::begin(layout, false, &shared);
    let creator = run.spawn("creator", |client| Box::pin(replicated::create(client)));
    step_until(&mut run, 60, |run| run.is_done(creator));
    run.spawn("writer", |client| Box::pin(replicated::write(client, true)));
    step_until(&mut run, 60, |run| acked(run) > 200);
    run
}

fn acked(run: &Run) -> u64 {
    run.shared.borrow().checker.replicated.acked
}

/// Lets time pass until `is_done`, at most so many simulated seconds.
#[track_caller]
fn step_until(run: &mut Run, seconds: u64, is_done: impl Fn(&Run) -> bool) {
    let deadline_us = run.shared.borrow().now_us + seconds * 1_000_000;
    while !is_done(run) {
        assert!(run.step(), "{:?}", run.shared.borrow().checker.failure());
        assert!(
            run.shared.borrow().now_us < deadline_us,
            "nothing came of it in {seconds} s"
        );
    }
}

#[test]
fn a_leader_whose_disk_is_full_hands_over() {
    let mut run = begin(1);
    for full in 0..BROKERS {
        run.hosts[full].fill_disk(0);
        // The writer repeats each batch until it is acknowledged, so all partitions have to take records.
        for _ in 0..4 {
            let before = acked(&run);
            step_until(&mut run, 10, |run| acked(run) > before + 50);
        }
        run.hosts[full].empty_disk();
        let before = acked(&run);
        step_until(&mut run, 30, |run| acked(run) > before + 200);
    }
}

#[test]
fn a_last_leader_that_comes_back_with_an_empty_disk_does_not_empty_the_other_replicas() {
    let mut run = begin_on(
        &Layout {
            brokers: 3,
            voters: 3..4,
        },
        1,
    );
    for (host, left) in [(1, 2), (2, 1)] {
        run.hosts[host].paused = Some(Vec::new());
        step_until(&mut run, 10, |run| active(run) == left);
    }
    run.hosts[0].replace_disk();
    for host in [1, 2] {
        run.hosts[host].end(End::Kill);
    }
    run.hosts[0].paused = Some(Vec::new());
    step_until(&mut run, 10, |run| active(run) == 0);
    // Broker 2 is eligible until it reports its crash. Then only the last leader is left.
    for (host, count) in [(0, 1), (1, 2), (2, 3)] {
        run.happen(Event::Resume(host));
        step_until(&mut run, 10, |run| active(run) == count);
    }
    // The inspector fails a step if a leader lacks committed records.
    let until_us = run.shared.borrow().now_us + 3_000_000;
    step_until(&mut run, 10, |run| run.shared.borrow().now_us > until_us);
}

/// The number of brokers that are not fenced, as the last machine knows it.
fn active(run: &Run) -> usize {
    let image = run.hosts.last().and_then(Host::node).unwrap().image();
    image.brokers().filter(|broker| !broker.fenced).count()
}

#[test]
fn a_broker_that_stops_before_it_has_registered_leaves_its_logs_to_be_recovered() {
    let mut run = begin(1);
    run.hosts[0].end(End::Kill);
    step_until(&mut run, 10, |run| run.hosts[0].is_up());
    run.hosts[0].restart();
    step_until(&mut run, 10, |run| !run.hosts[0].is_up());
    assert!(!run.hosts[0].has_file("/data/.kafka_cleanshutdown"));
    step_until(&mut run, 10, |run| run.hosts[0].is_sound());
    run.hosts[0].restart();
    step_until(&mut run, 10, |run| !run.hosts[0].is_up());
    assert!(run.hosts[0].has_file("/data/.kafka_cleanshutdown"));
}

#[test]
fn a_broker_that_has_run_alone_becomes_the_first_of_three_with_its_records() {
    for seed in 0..6 {
        let shared = Shared::new(seed, false);
        let mut run = Run::of(shared.clone(), vec![Host::new(0, shared.clone())]);
        run.inspector = Some(Default::default());
        let creator = run.spawn("creator", |client| Box::pin(replicated::create(client)));
        step_until(&mut run, 60, |run| run.is_done(creator));
        let writer = run.spawn("writer", |client| Box::pin(replicated::write(client, true)));
        step_until(&mut run, 60, |run| acked(run) > 50);
        // While the first node is down, the new ones may elect a leader of their own.
        run.hosts[0].configure(settings::member(0, &Layout::THREE, false));
        run.hosts[0].end(End::Kill);
        run.hosts
            .extend((1..BROKERS).map(|id| Host::member(id, &Layout::THREE, false, shared.clone())));
        let has_three_voters = |host: &Host| {
            let voters = host
                .node()
                .into_iter()
                .flat_map(|node| node.image().voters.iter());
            host.is_sound() && voters.filter(|voter| !voter.is_learner).count() == BROKERS
        };
        step_until(&mut run, 60, |run| run.hosts.iter().all(has_three_voters));
        let mover = run.spawn("operator", |client| Box::pin(leave_the_first(client)));
        cluster::find_all(&mut run, &[writer, mover], |client| {
            Box::pin(replicated::audit(client))
        });
        assert_eq!(shared.borrow().checker.failure(), None, "seed {seed}");
    }
}

/// Moves all partitions to the second and the third broker.
async fn leave_the_first(mut client: Client) {
    let partitions = (0..replicated::PARTITIONS).map(|partition| (replicated::TOPIC, partition));
    for (topic, partition) in partitions.chain([(replicated::SHORT, 0)]) {
        operator::move_to(&mut client, topic, partition, Some(vec![1, 2]))
            .await
            .unwrap();
    }
}

#[test]
fn records_stay_deleted_when_their_leader_dies_after_the_answer() {
    for seed in 0..5 {
        let mut run = begin(seed);
        let deleted = Rc::new(Cell::new(None));
        let told = Rc::clone(&deleted);
        run.spawn("janitor", |client| Box::pin(delete_all(client, told)));
        step_until(&mut run, 30, |_| deleted.get().is_some());
        let (leader, start): (HostId, i64) = deleted.get().unwrap();
        run.hosts[leader].end(End::Kill);
        let earliest = Rc::new(Cell::new(None));
        let told = Rc::clone(&earliest);
        run.spawn("reader", move |client| Box::pin(find_start(client, leader, told)));
        step_until(&mut run, 30, |_| earliest.get().is_some());
        assert!(
            earliest.get() >= Some(start),
            "seed {seed}: {earliest:?}, and {start} were deleted"
        );
    }
}

/// Deletes all records of partition 0. Tells its leader, and the offset before which they are gone.
async fn delete_all(mut client: Client, told: Rc<Cell<Option<(HostId, i64)>>>) {
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: replicated::TOPIC.into(),
            partitions: vec![DeleteRecordsPartition {
                partition_index: 0,
                offset: -1,
            }],
        }],
        timeout_ms: 5_000,
    };
    loop {
        if let Some((_, leader)) = replicated::leader_of(&mut client, replicated::TOPIC, 0).await {
            client.go_to(leader);
            if let Ok(answer) = client.call::<_, DeleteRecordsResponse>(2, &request).await {
                let result = &answer.topics[0].partitions[0];
                if result.error_code == ErrorCode::NONE {
                    return told.set(Some((leader, result.low_watermark)));
                }
            }
        }
        client.pause(10, 100).await;
    }
}

/// Tells the log start offset of partition 0 once another broker than `before` leads it.
async fn find_start(mut client: Client, before: HostId, told: Rc<Cell<Option<i64>>>) {
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: replicated::TOPIC.into(),
            partitions: vec![ListOffsetsPartition {
                partition_index: 0,
                timestamp: -2,
                ..Default::default()
            }],
        }],
        ..Default::default()
    };
    loop {
        let found = replicated::leader_of(&mut client, replicated::TOPIC, 0).await;
        if let Some((_, leader)) = found.filter(|(_, leader)| *leader != before) {
            client.go_to(leader);
            if let Ok(answer) = client.call::<_, ListOffsetsResponse>(7, &request).await {
                let result = &answer.topics[0].partitions[0];
                if result.error_code == ErrorCode::NONE {
                    return told.set(Some(result.offset));
                }
            }
        }
        client.pause(10, 100).await;
    }
}
