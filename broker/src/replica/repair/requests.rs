//! The Fetch requests with which a replica asks another for single batches (`api/fetch/repair`), and their responses.

use klamm_client::connection::ConnectionError;
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::fetch::{
    FetchPartition, FetchRequest, FetchTopic, PartitionData, ReplicaState,
};
use klamm_protocol::record::{Batch, Batches};
use klamm_storage::LogKey;

use crate::context::Context;
use crate::job::damage::LENT_BYTES;
use crate::metadata::brokers::peer;
use crate::peers::{CallPurpose, Channel, PeerRequest, PeerResponse};

/// The leader epoch that marks a Fetch as that of a repair (`api/fetch/repair`). No leader has it.
pub(crate) const REPAIR_EPOCH: i32 = i32::MAX;
/// The leader epoch that marks a Fetch as a probe: the scrubber tests whether a repair would get its batches.
pub(crate) const PROBE_EPOCH: i32 = REPAIR_EPOCH - 1;

/// How long a response may take.
const RESPONSE_TIMEOUT_MS: u64 = 10_000;

/// Asks another replica for the batches from `offset` on, for a log in repair. Returns whether the request was sent.
pub(super) fn fetch_batches(cx: &mut Context, key: LogKey, offset: i64, to: BrokerId) -> bool {
    let request = request(cx, key, offset, REPAIR_EPOCH);
    send(cx, request, to, CallPurpose::Repair)
}

/// Like [`fetch_batches`], for a log that is in service.
pub(in crate::replica) fn probe(
    cx: &mut Context,
    key: LogKey,
    offset: i64,
    to: BrokerId,
    purpose: CallPurpose,
) -> bool {
    let request = request(cx, key, offset, PROBE_EPOCH);
    send(cx, request, to, purpose)
}

/// Tells the leader that this follower's log is in repair.
pub(super) fn announce_repair(cx: &mut Context, key: LogKey) {
    if let Some((leader, _)) = cx.leader_of(key.topic_id, key.partition)
        && leader != cx.broker()
        && let Some(peer) = peer(cx, leader)
    {
        let request = PeerRequest::Fetch(request(cx, key, -1, REPAIR_EPOCH));
        cx.tell((peer, Channel::Repair), RESPONSE_TIMEOUT_MS, request);
    }
}

fn send(cx: &mut Context, request: FetchRequest, to: BrokerId, purpose: CallPurpose) -> bool {
    let Some(peer) = peer(cx, to) else { return false };
    cx.send(
        (peer, Channel::Repair),
        RESPONSE_TIMEOUT_MS,
        PeerRequest::Fetch(request),
        purpose,
    );
    true
}

/// The partition in a response, unless the other replica could not be reached or could not read it.
pub(super) fn partition_data(reply: Result<PeerResponse, ConnectionError>) -> Option<PartitionData> {
    let Ok(PeerResponse::Fetch(response)) = reply else {
        return None;
    };
    let mut partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
    partitions
        .next()
        .filter(|data| data.error_code == ErrorCode::NONE)
}

/// That partition with its batches, unless one of them is damaged.
pub(in crate::replica) fn fetched_batches(
    reply: Result<PeerResponse, ConnectionError>,
) -> Option<(PartitionData, Vec<Batch>)> {
    let mut data = partition_data(reply)?;
    let batches = Batches::new(
        data.records
            .replace(Default::default())
            .unwrap_or_default()
            .to_bytes(),
    );
    Some((data, batches.collect::<Result<_, _>>().ok()?))
}

fn request(cx: &Context, key: LogKey, offset: i64, current_leader_epoch: i32) -> FetchRequest {
    let max_bytes = i32::try_from(LENT_BYTES).unwrap_or(i32::MAX);
    let partition = FetchPartition {
        partition: key.partition,
        current_leader_epoch,
        fetch_offset: offset,
        partition_max_bytes: max_bytes,
        ..FetchPartition::default()
    };
    FetchRequest {
        replica_state: ReplicaState {
            replica_id: cx.config.node_id,
            replica_epoch: cx.broker_epoch,
        },
        max_wait_ms: 0,
        max_bytes,
        session_epoch: -1,
        topics: vec![FetchTopic {
            topic_id: key.topic_id.0,
            partitions: vec![partition],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    }
}
