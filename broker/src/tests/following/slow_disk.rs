//! A follower whose disk does not keep up with its leader.

use std::collections::BTreeSet;

use klamm_protocol::messages::create_topics::CreatableReplicaAssignment;
use klamm_protocol::messages::fetch::{FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData};
use klamm_protocol::record::Batches;
use klamm_protocol::{ErrorCode, Records, Uuid};

use super::{register, respond_to_probes};
use crate::connection::pipeline::{CONTINUE, is_pipelined, set_read_offset};
use crate::peers::{Channel, PeerRequest, PeerResponse};
use crate::tests::{Harness, batch, create_topic_request, expect_response};
use crate::{Event, IoQueueId};

const PARTITIONS: usize = 40;
const BATCH_BYTES: usize = 400_000;

/// Broker 2, which has one batch in each partition, and responds to each Fetch after 10 ms.
#[derive(Default)]
struct Leader {
    /// Whether it responds to probes at once, so that the follower begins no pipeline.
    is_near: bool,
    topic_id: Uuid,
    records: Records,
    /// The partitions of the session that lack their batch.
    unsent: BTreeSet<i32>,
    window_bytes: i64,
    sent_batches: usize,
    has_pipelined: bool,
}

impl Leader {
    /// Serves the follower for so long. Returns the longest time without a Fetch.
    fn serve(&mut self, harness: &mut Harness, duration_ms: u64) -> u64 {
        let (mut silent_ms, mut longest_ms) = (0, 0);
        for _ in 0..duration_ms / 10 {
            if self.is_near {
                respond_to_probes(harness);
            }
            let calls: Vec<_> = (harness
                .sent
                .extract_if(.., |call| call.channel == Channel::Replica))
            .collect();
            harness.pass_ms(10);
            silent_ms = if calls.is_empty() { silent_ms + 10 } else { 0 };
            longest_ms = silent_ms.max(longest_ms);
            for call in calls {
                let PeerRequest::Fetch(request) = &call.request else {
                    panic!("no Fetch")
                };
                let response = PeerResponse::Fetch(self.respond(request));
                harness.event(Event::Reply(call.reply(Ok(response))));
            }
        }
        longest_ms
    }

    fn respond(&mut self, request: &FetchRequest) -> FetchResponse {
        match request.session_epoch {
            -1 => return FetchResponse::default(),
            0 => (self.unsent, self.window_bytes) = (BTreeSet::new(), 0),
            _ if !is_pipelined(request) => self.window_bytes = 0,
            _ => self.has_pipelined = true,
        }
        self.window_bytes += i64::from(request.max_bytes);
        let named = request.topics.iter().flat_map(|topic| &topic.partitions);
        let lacking = named.filter(|named| named.fetch_offset == 0 && named.partition_max_bytes != CONTINUE);
        self.unsent.extend(lacking.map(|named| named.partition));
        for partition in request
            .forgotten_topics_data
            .iter()
            .flat_map(|topic| &topic.partitions)
        {
            self.unsent.remove(partition);
        }
        let mut partitions = Vec::new();
        if self.window_bytes > 0
            && let Some(partition_index) = self.unsent.pop_first()
        {
            self.window_bytes -= self.records.len() as i64;
            self.sent_batches += 1;
            partitions.push(PartitionData {
                partition_index,
                records: Some(self.records.clone()),
                ..Default::default()
            });
            set_read_offset(&mut partitions[0], 0);
        }
        FetchResponse {
            session_id: 1,
            responses: vec![FetchableTopicResponse {
                topic_id: self.topic_id,
                partitions,
                ..Default::default()
            }],
            ..Default::default()
        }
    }
}

/// A follower with a window of 1 MiB, for whose disks 4 MiB may wait.
fn follower(log_dirs: &str, is_pipelined: bool) -> (Harness, Leader) {
    let mut harness = Harness::new(&[
        ("broker.session.timeout.ms", "60000"),
        ("klamm.memory.bytes", "67108864"),
        ("klamm.shards", "1"),
        ("log.dirs", log_dirs),
        ("replica.fetch.response.max.bytes", "1048576"),
    ]);
    register(&mut harness);
    let mut request = create_topic_request("t", -1, &[]);
    request.topics[0].replication_factor = -1;
    let assignment = |partition_index| CreatableReplicaAssignment {
        partition_index,
        broker_ids: vec![2, 1],
    };
    request.topics[0].assignments = (0..PARTITIONS as i32).map(assignment).collect();
    let created = expect_response!(CreateTopics, harness.call(7, &request));
    assert_eq!(created.topics[0].error_code, ErrorCode::NONE);
    let bytes = batch(&[&"v".repeat(BATCH_BYTES)]).to_bytes();
    let mut batch = Batches::new(bytes).next().unwrap().unwrap();
    batch.assign(0, 0);
    let leader = Leader {
        is_near: !is_pipelined,
        topic_id: created.topics[0].topic_id,
        records: Records::from(batch.to_bytes()),
        ..Leader::default()
    };
    (harness, leader)
}

#[test]
fn a_follower_keeps_a_bounded_number_of_records_for_a_stalled_disk_and_serves_its_other_disk() {
    for (log_dirs, on_other_disk) in [("/a", 0), ("/a,/b", PARTITIONS / 2)] {
        for is_pipelined in [false, true] {
            let (mut harness, mut leader) = follower(log_dirs, is_pipelined);
            harness.stalled.entry(IoQueueId(1)).or_default();
            let silent_ms = leader.serve(&mut harness, 7_000);
            let unwritten = harness.stalled[&IoQueueId(1)]
                .iter()
                .filter(|job| job.is_append());
            let unwritten = unwritten.count();
            let case = format!("{log_dirs}, pipelined: {is_pipelined}, unwritten: {unwritten}");
            assert!((4 << 20..6 << 20).contains(&(unwritten * BATCH_BYTES)), "{case}");
            assert_eq!(leader.sent_batches - unwritten, on_other_disk, "{case}");
            assert!(silent_ms < 1_500, "the leader hears from the follower: {case}");
            assert_eq!(leader.has_pipelined, is_pipelined);
            harness.resume_io_queues();
            leader.serve(&mut harness, 1_000);
            assert_eq!(leader.sent_batches, PARTITIONS, "{case}");
        }
    }
}
