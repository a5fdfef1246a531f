//! The kind of each job, which decides the limit that it counts against.

use std::collections::BTreeSet;
use std::path::Path;

use klamm_protocol::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use klamm_protocol::messages::fetch::FetchPartition;
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::{ErrorCode, Message};

use super::log::{append, fetch, produce};
use super::{CLIENT, Harness, batch, expect_response};
use crate::job::JobKind;
use crate::{Effect, Event, IoQueueId};

/// The kinds of jobs that a request leads to.
fn kinds(harness: &mut Harness, ask: impl FnOnce(&mut Harness)) -> BTreeSet<JobKind> {
    harness.job_kinds.clear();
    ask(harness);
    std::mem::take(&mut harness.job_kinds)
}

/// A batch may inflate to a thousand times its size before the timestamp is found. Logs are opened meanwhile.
#[test]
fn timestamp_lookups_do_not_delay_other_disk_jobs() {
    let mut harness = Harness::new(&[("log.dirs", "/a")]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    let kinds = kinds(&mut harness, |harness| {
        let partition = ListOffsetsPartition {
            timestamp: 1,
            ..Default::default()
        };
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: vec![ListOffsetsTopic {
                name: "t".into(),
                partitions: vec![partition],
            }],
            ..Default::default()
        };
        let response = expect_response!(ListOffsets, harness.call(7, &request));
        assert_eq!(response.topics[0].partitions[0].offset, 0);
    });
    assert!(matches!(
        Vec::from_iter(kinds)[..],
        [JobKind::LookUp(IoQueueId(_))]
    ));
}

/// There may be many names, and a hundred expressions of a group.
#[test]
fn matching_topic_names_does_not_delay_jobs_of_producers() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("__consumer_offsets", 1, &[("cleanup.policy", "compact")]);
    let kinds = kinds(&mut harness, |harness| {
        let request = ConsumerGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: "m".into(),
            rebalance_timeout_ms: 1_000,
            subscribed_topic_regex: Some("t.*".into()),
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };
        let response = expect_response!(ConsumerGroupHeartbeat, harness.call(1, &request));
        assert_eq!(response.error_code, ErrorCode::NONE);
    });
    assert_eq!(kinds, BTreeSet::from([JobKind::Match]));
}

/// The kinds of a request's job, step by step. Everything that it asks for is only on the disk.
fn steps<M: Message>(harness: &mut Harness, version: i16, request: &M) -> Vec<JobKind> {
    let (id, inbound) = harness.inbound(CLIENT, "reader", version, request);
    let mut effects = Vec::new();
    harness
        .state_machines
        .handle(harness.now, Event::Request(id, inbound), &mut effects);
    let [Effect::Job(_)] = &effects[..] else {
        panic!("one job reads all");
    };
    let Some(Effect::Job(mut job)) = effects.pop() else {
        unreachable!("it was just looked at");
    };
    let mut kinds = vec![job.kind()];
    while let Err(rest) = job.run_part(&harness.fs) {
        kinds.push(rest.kind());
        job = rest;
    }
    kinds
}

/// A stalled directory delays only the requests that need it, and uses no thread of another directory.
#[test]
fn a_request_to_several_log_directories_runs_one_step_in_each() {
    let mut harness = Harness::new(&[("log.dirs", "/a,/b,/c"), ("klamm.shards", "1")]);
    harness.create_topic("t", 3, &[]);
    for partition in 0..3 {
        harness.call(9, &produce(-1, &[(partition, batch(&["a"]))]));
    }
    let mut harness = harness.restart();
    let io_queues = [0, 1, 2].map(|partition| {
        let name = format!("t-{partition}");
        let mut io_queues = harness.state_machines.node.io_queues().into_iter().skip(1);
        let has_it = |path: &Path| harness.names(&path.display().to_string()).contains(&name);
        let io_queue = io_queues.find(|(_, path)| has_it(path));
        io_queue.expect("it is in one of them").0
    });
    assert_eq!(
        BTreeSet::from(io_queues).len(),
        3,
        "each partition has a directory of its own"
    );

    let mut wanted = fetch(0, 0, 1);
    let first = wanted.topics[0].partitions[0].clone();
    wanted.topics[0].partitions = (0..3)
        .map(|partition| FetchPartition {
            partition,
            ..first.clone()
        })
        .collect();
    assert_eq!(steps(&mut harness, 11, &wanted), io_queues.map(JobKind::Disk));

    let partitions = (0..3).map(|partition_index| ListOffsetsPartition {
        partition_index,
        timestamp: 1,
        ..Default::default()
    });
    let times = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: "t".into(),
            partitions: partitions.collect(),
        }],
        ..Default::default()
    };
    assert_eq!(steps(&mut harness, 7, &times), io_queues.map(JobKind::LookUp));
}

/// Records that arrive during a disk read are read too, as long as there is time.
#[test]
fn a_fetch_from_the_disk_ends_in_its_time_while_records_come_in() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[]);
    append(&mut harness, &["a"]);
    let mut harness = harness.restart();
    let (id, inbound) = harness.inbound(CLIENT, "reader", 11, &fetch(0, 500, 1_000_000));
    let mut event = Event::Request(id, inbound);
    for reads in 0..10 {
        let mut effects = Vec::new();
        harness.state_machines.handle(harness.now, event, &mut effects);
        event = match effects.pop() {
            Some(Effect::Job(job)) => {
                append(&mut harness, &["more"]);
                harness.now.elapsed_ms += 200;
                Event::Job(job.run(&harness.fs))
            }
            Some(Effect::Response(responded, _)) if responded == id => return assert_eq!(reads, 3),
            _ => panic!("it is read or answered"),
        };
    }
    panic!("it is read again and again");
}
