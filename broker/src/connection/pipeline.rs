//! The leader's end of a pipeline: a follower keeps several Fetches in flight, so that records need not wait for the
//! previous acknowledgement (`docs/internals/decisions/replication.md`).
//!
//! Such a Fetch is handled in two steps. Its offsets go to the shards as an *acknowledgement* as soon as it arrives.
//! The rest waits here until all earlier Fetches have their responses, and then reads after what those have sent.
//!
//! | field | in a pipeline |
//! |---|---|
//! | `rack_id` | [`PIPELINED`] |
//! | `max_bytes` | bytes to add to the window; the records of each response are subtracted |
//! | `max_wait_ms` | 0 makes the Fetch *urgent*: neither it nor an earlier one waits. So does a change of the session |
//! | `fetch_offset` | the end of what the follower has written |
//! | `partition_max_bytes` | [`CONTINUE`], or the partition's limit: then the leader sends from `fetch_offset` again |
//! | `last_stable_offset` of the response | the offset from which the leader has read |
//! | `preferred_read_replica` of any response to a follower | [`PIPELINE_WANTED`] asks for a pipeline even on a fast link |

use std::collections::VecDeque;

use klamm_protocol::Str;
use klamm_protocol::messages::fetch::{FetchRequest, FetchResponse, FetchTopic, PartitionData};

use crate::codec::{Inbound, Request, RequestCost};

/// The rack of a pipelined Fetch. A follower has no other use for that field.
pub(crate) const PIPELINED: Str = Str::from_static("klamm.pipelined");

/// The rack of an idle follower's single Fetch. Its wait is long, so an urgent Fetch may follow and end it.
pub(crate) const IDLE: Str = Str::from_static("klamm.idle");

/// The rack of an acknowledgement. It exists only inside the broker, and gets no response.
const ACKNOWLEDGEMENT: Str = Str::from_static("klamm.acknowledgement");

/// As `partition_max_bytes`: the entry only acknowledges, and the leader continues after the records that it has sent.
pub(crate) const CONTINUE: i32 = -1;

/// As `preferred_read_replica`, which no follower has a use for: the leader acknowledges records before they are
/// committed, so it should always have a Fetch to send them with.
pub(crate) const PIPELINE_WANTED: i32 = -2;

/// A response takes half of the open window, so that the next one can leave while the follower writes it. A window
/// below this size is not divided.
const UNDIVIDED_BYTES: i64 = 64 << 10;

/// No further Fetch is queued while those in the queue keep this much of their requests.
const KEPT_BYTES_MAX: usize = 64 << 10;

pub(crate) fn is_pipelined(request: &FetchRequest) -> bool {
    request.rack_id == PIPELINED && request.replica_state.replica_id >= 0
}

/// Whether the connection takes further Fetches while this one waits.
pub(crate) fn is_interruptible(request: &FetchRequest) -> bool {
    is_pipelined(request) || (request.rack_id == IDLE && request.replica_state.replica_id >= 0)
}

pub(super) fn is_acknowledgement(request: &FetchRequest) -> bool {
    request.rack_id == ACKNOWLEDGEMENT
}

/// Removes the mark of an acknowledgement from a client's request.
pub(super) fn clear_internal_mark(request: &mut FetchRequest) {
    if is_acknowledgement(request) {
        request.rack_id = Str::EMPTY;
    }
}

/// The offset from which the leader has read a partition for a pipelined Fetch.
pub(crate) fn read_offset(data: &PartitionData) -> i64 {
    data.last_stable_offset
}

pub(crate) fn set_read_offset(data: &mut PartitionData, offset: i64) {
    data.last_stable_offset = offset;
}

/// The bytes that a response takes from the window.
pub(crate) fn record_bytes(response: &FetchResponse) -> usize {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    let records = partitions.filter_map(|partition| partition.records.as_ref());
    records.map(|records| records.len()).sum()
}

/// The Fetches of one connection that wait for their turn, and its window.
#[derive(Debug, Default)]
pub(super) struct FetchPipeline {
    queue: VecDeque<QueuedFetch>,
    /// Bytes of records that the follower can still take. One batch may overdraw it.
    window_bytes: i64,
    /// Fetches up to this sequence do not wait.
    urgent_to: Option<u64>,
    /// Whether the latest Fetch was an ordinary one. Later requests then wait for its response.
    has_ended: bool,
}

#[derive(Debug)]
struct QueuedFetch {
    sequence: u64,
    inbound: Inbound,
    kept_bytes: usize,
}

impl FetchPipeline {
    /// Whether a Fetch may begin before the earlier ones have their responses.
    pub(crate) fn accepts_fetch(&self) -> bool {
        !self.has_ended && self.queue.iter().map(|fetch| fetch.kept_bytes).sum::<usize>() < KEPT_BYTES_MAX
    }

    /// Queues a Fetch, and returns its acknowledgement. That has `max_wait_ms` 0 if the shards have to end the wait of
    /// an earlier Fetch.
    pub(crate) fn push(&mut self, sequence: u64, mut inbound: Inbound, has_earlier: bool) -> Inbound {
        let Request::Fetch(request) = &mut inbound.request else {
            unreachable!("only a Fetch joins a pipeline")
        };
        let mut topics = Vec::new();
        self.has_ended = !is_pipelined(request);
        if !self.has_ended {
            if request.session_epoch == 0 {
                self.window_bytes = 0;
            }
            self.window_bytes = self.window_bytes.saturating_add(request.max_bytes.max(0).into());
            topics = std::mem::take(&mut request.topics);
            request.topics = restarted_partitions(&topics);
            // Slices would keep the whole frame in memory.
            (request.rack_id, request.cluster_id) = (PIPELINED, None);
        }
        let is_bare =
            !self.has_ended && request.topics.is_empty() && request.forgotten_topics_data.is_empty();
        let is_urgent = !is_bare || request.max_wait_ms <= 0;
        if is_urgent {
            self.urgent_to = Some(sequence);
        }
        let acknowledgement = FetchRequest {
            replica_state: request.replica_state.clone(),
            max_wait_ms: i32::from(!(is_urgent && has_earlier)),
            session_id: request.session_id,
            topics,
            rack_id: ACKNOWLEDGEMENT,
            ..FetchRequest::default()
        };
        let client_id = &mut inbound.header.client_id;
        *client_id = client_id.as_ref().map(Str::detached);
        let kept_bytes = match is_bare {
            true => client_id.as_ref().map_or(0, |id| id.len()),
            false => inbound.cost.bytes,
        };
        let header = inbound.header.clone();
        self.queue.push_back(QueuedFetch {
            sequence,
            inbound,
            kept_bytes,
        });
        Inbound {
            header,
            request: Request::Fetch(acknowledgement),
            cost: RequestCost::default(),
        }
    }

    /// Takes the Fetch with this sequence, which is the connection's oldest request. `None` if it was taken before, or
    /// has to wait for the window. An urgent one does not wait, and then has `max_bytes` 0.
    pub(crate) fn pop(&mut self, sequence: u64) -> Option<Inbound> {
        let is_urgent = Some(sequence) <= self.urgent_to;
        let is_due =
            |fetch: &mut QueuedFetch| fetch.sequence == sequence && (is_urgent || self.window_bytes > 0);
        let mut inbound = self.queue.pop_front_if(is_due)?.inbound;
        if let Request::Fetch(request) = &mut inbound.request
            && is_pipelined(request)
        {
            let open = self.window_bytes.max(0);
            let share = (open / 2).max(open.min(UNDIVIDED_BYTES));
            request.max_bytes = i32::try_from(share).unwrap_or(i32::MAX);
            if is_urgent {
                request.max_wait_ms = 0;
            }
        }
        Some(inbound)
    }

    pub(crate) fn on_response(&mut self, response: &FetchResponse) {
        let bytes = i64::try_from(record_bytes(response)).unwrap_or(i64::MAX);
        self.window_bytes = self.window_bytes.saturating_sub(bytes);
    }

    /// Empties the queue, and returns the sequences.
    pub(crate) fn drain(&mut self) -> Vec<u64> {
        self.queue.drain(..).map(|fetch| fetch.sequence).collect()
    }
}

/// The entries that make the leader send from their offsets.
fn restarted_partitions(topics: &[FetchTopic]) -> Vec<FetchTopic> {
    let restarted = topics.iter().filter_map(|topic| {
        let partitions = topic.partitions.iter();
        let partitions: Vec<_> = partitions
            .filter(|partition| partition.partition_max_bytes != CONTINUE)
            .cloned()
            .collect();
        (!partitions.is_empty()).then(|| FetchTopic {
            topic: topic.topic.clone(),
            topic_id: topic.topic_id,
            partitions,
        })
    });
    restarted.collect()
}
