//! Markers: very many at once, and transactions after a power cut that has lost a marker or a record of their
//! coordinator.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use klamm_storage::io_queue;
use klamm_storage::sys::{Fs, Mode};

use super::controller::enlarge;
use super::log::partitions_of;
use super::transactions::{
    Client, NEW, OLD, Producer, add, append, batch, broker, end, init, last_stable_offset, read, state,
    transactional, try_end,
};
use super::{CLIENT, Harness};
use crate::base::leaf_mutex::LeafMutex;
use crate::coordinator::group::partition_of_key;
use crate::job::Job;
use crate::metadata::internal_topics::TRANSACTION_STATE;
use crate::shard_report::ControlEvent;
use crate::{Effect, Event, Shard};

/// The log of a partition.
fn log_of(harness: &Harness, partition: &str) -> String {
    let mut dirs = ["/a", "/b"].into_iter();
    let dir = dirs.find(|dir| harness.names(dir).iter().any(|name| name == partition));
    let dir = dir.expect("it lies in one of them");
    format!("{dir}/{partition}/00000000000000000000.log")
}

/// Runs `act` and removes what it has written to a log, as a power cut may.
fn without<R>(harness: &mut Harness, partition: &str, act: impl FnOnce(&mut Harness) -> R) -> R {
    let log = log_of(harness, partition);
    let written = harness.file_len(&log);
    let result = act(harness);
    assert!(harness.file_len(&log) > written);
    let file = harness.disk.open(log.as_ref(), Mode::Write);
    file.and_then(|file| file.set_len(written))
        .expect("the file is there");
    result
}

/// Ends a transaction whose marker is lost, while the coordinator's log keeps what it decided.
fn lose_marker(harness: &mut Harness, client: Client, producer: Producer) {
    without(harness, "t-0", |harness| end(harness, client, producer, true));
}

#[test]
fn the_markers_of_a_large_transaction_are_written_in_steps() {
    let mut harness = broker();
    let producer = init(&mut harness);
    let partitions: Vec<i32> = (0..1_200).collect();
    enlarge(&mut harness, 1_200);
    assert_eq!(add(&mut harness, producer, &partitions), ErrorCode::NONE);
    // A marker for a log that is not open yet has to wait, and is retried.
    assert_eq!(try_end(&mut harness, OLD, producer, true).err(), None);
    assert_eq!(state(&mut harness), "PrepareCommit");
    harness.pass_ms(1_000);
    assert_eq!(state(&mut harness), "CompleteCommit");

    assert_eq!(add(&mut harness, producer, &partitions), ErrorCode::NONE);
    assert_eq!(try_end(&mut harness, OLD, producer, true).err(), None);
    assert_eq!(
        [99, 100].map(|partition| last_stable_offset(&mut harness, partition)),
        [2, 1]
    );
    harness.pass_ms(11);
    assert_eq!(state(&mut harness), "CompleteCommit");
}

#[test]
fn a_shard_writes_and_syncs_a_marker_without_the_control_plane() {
    let mut harness = broker();
    let producer = init(&mut harness);
    assert_eq!(append(&mut harness, NEW, producer, (0, 0), "a"), ErrorCode::NONE);
    let request = WriteTxnMarkersRequest {
        markers: vec![WritableTxnMarker {
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            topics: vec![WritableTxnMarkerTopic {
                name: "t".into(),
                partition_indexes: vec![0],
            }],
            ..Default::default()
        }],
    };
    let (id, inbound) = harness.inbound(CLIENT, "coordinator", 1, &request);
    let (control_plane, now) = (&mut harness.state_machines.node, harness.now);
    let shards = LeafMutex::<Vec<Shard>>::default();
    let lender = LeafMutex::clone(&shards);
    *shards.lock() = control_plane.detach_shards(move |id| lender.lock()[id.index()].lend());

    let mut effects = Vec::new();
    control_plane.handle(now, Event::Request(id, inbound), &mut effects);
    assert!(effects.is_empty(), "the control plane writes nothing");
    let guard = control_plane.return_shards().next().unwrap();
    let shard = &mut shards.lock()[guard.shard().index()];
    shard.take_back(guard);
    shard.handle(now, Event::Tick, &mut effects);
    let mut reports = Vec::new();
    let mut completions = 0;
    while let Some(effect) = effects.pop() {
        match effect {
            Effect::IoQueue(queue, jobs) => {
                completions += 1;
                shard.handle(
                    now,
                    Event::IoQueue(queue, io_queue::run(&harness.fs, jobs)),
                    &mut effects,
                );
            }
            Effect::Pass(event) => {
                let Event::Referred(events) = *event else {
                    panic!("a completion has left the shard");
                };
                reports.extend(events.0.iter().filter_map(|event| match event {
                    ControlEvent::MarkerWritten { code, .. } => Some((*code, completions)),
                    _ => None,
                }));
            }
            _ => panic!("a marker has no other effect"),
        }
    }
    assert_eq!(
        reports,
        [(ErrorCode::NONE, 2)],
        "one report, after the write and the sync"
    );
}

#[test]
fn a_commit_whose_marker_is_lost_counts_although_its_producer_has_gone_on() {
    let mut harness = broker();
    let producer = init(&mut harness);
    assert_eq!(
        append(&mut harness, NEW, producer, (0, 0), "lost"),
        ErrorCode::NONE
    );
    lose_marker(&mut harness, NEW, producer);
    init(&mut harness);
    let mut harness = harness.restart();
    assert_eq!(state(&mut harness), "Empty");
    assert_eq!(read(&mut harness, 0, true), ["lost"]);
}

#[test]
fn a_batch_that_waits_for_its_log_does_not_join_a_hanging_transaction() {
    let mut harness = broker();
    let producer = init(&mut harness);
    assert_eq!(append(&mut harness, NEW, producer, (0, 0), "a"), ErrorCode::NONE);
    lose_marker(&mut harness, NEW, producer);
    let mut harness = harness.restart_slowly();
    let topic_id = harness.state_machines.node.topic_id("t");
    // The coordinators are loaded first, so that the marker is due as soon as the log is open.
    let is_internal = |job: &mut Job| matches!(job, Job::OpenLog(open) if open.key.topic_id != topic_id);
    let next_internal = |harness: &mut Harness| harness.unopened.as_mut()?.extract_if(.., is_internal).next();
    while let Some(job) = next_internal(&mut harness) {
        let done = job.run(&harness.fs);
        harness.event(Event::Job(done));
    }
    assert_eq!(state(&mut harness), "CompleteCommit");
    let late = harness.send(NEW.produce, &transactional(0, batch(producer, 1, "late")));
    harness.begin();
    let response = harness.take_response(late).expect("the log is open");
    assert_ne!(partitions_of(response)[0].error_code, ErrorCode::NONE);
    assert_eq!(read(&mut harness, 0, true), ["a"]);
}

#[test]
fn a_transaction_that_has_lost_a_partition_is_aborted_as_a_whole() {
    let mut harness = broker();
    let producer = init(&mut harness);
    assert_eq!(append(&mut harness, NEW, producer, (0, 0), "a"), ErrorCode::NONE);
    let coordinator = format!("{TRANSACTION_STATE}-{}", partition_of_key("x", 50));
    without(&mut harness, &coordinator, |harness| {
        assert_eq!(append(harness, NEW, producer, (1, 0), "b"), ErrorCode::NONE);
    });
    let mut harness = harness.restart();
    assert!(
        try_end(&mut harness, NEW, producer, true).is_err(),
        "half of it would be committed"
    );
    for partition in [0, 1] {
        assert_eq!(read(&mut harness, partition, true), [""; 0]);
    }
}

#[test]
fn a_transaction_whose_marker_is_lost_blocks_no_consumer() {
    for client in [OLD, NEW] {
        let mut harness = broker();
        let producer = init(&mut harness);
        add(&mut harness, producer, &[0]);
        assert_eq!(
            append(&mut harness, client, producer, (0, 0), "lost"),
            ErrorCode::NONE
        );
        lose_marker(&mut harness, client, producer);
        let mut harness = harness.restart();
        assert_eq!(state(&mut harness), "CompleteCommit");
        assert_eq!(
            last_stable_offset(&mut harness, 0),
            2,
            "the transaction has ended"
        );
        let producer = init(&mut harness);
        add(&mut harness, producer, &[0]);
        assert_eq!(
            append(&mut harness, client, producer, (0, 0), "next"),
            ErrorCode::NONE
        );
        end(&mut harness, client, producer, true);
        // All transactions of an old client have the same epoch. If the outcome is uncertain, the records
        // stay hidden.
        let committed = match client.end {
            5 => vec!["lost", "next"],
            _ => vec!["next"],
        };
        assert_eq!(read(&mut harness, 0, true), committed);
    }
}
