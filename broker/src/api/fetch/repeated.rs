//! A consumer without a fetch session, such as librdkafka, names all its partitions in every request. Its shard
//! remembers the previous request of the connection, and reads only the partitions that differ or have changed.
//!
//! A partition is *idle* once the consumer has read it to the end. The other steps of a Fetch do not see idle
//! partitions. The response names them all the same, in the order of the request, with their remembered offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::ids::TopicId;
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchableTopicResponse, PartitionData};
use klamm_protocol::{Str, Uuid};
use klamm_storage::LogKey;

use super::session::{RequestedPartition, TopicRef};
use super::{FetchCall, Handler, PartitionResult, READ_COMMITTED, TOPIC_IDS_SINCE};
use crate::ConnectionId;
use crate::codec::CONVERTED_BELOW;
use crate::connection::fetch_budget::PartitionBytes;
use crate::connection::split::IdlePartition;
use crate::replica::RecentChanges;
use crate::waiting::Watched;

/// Fewer partitions are read faster than they are compared.
const PARTITIONS_MIN: usize = 4;

/// The latest [`RepeatedFetch`] of each connection, while no request has it.
#[derive(Default)]
pub(crate) struct RepeatedFetches {
    by_connection: BTreeMap<ConnectionId, Box<RepeatedFetch>>,
    partition_count: usize,
}

impl RepeatedFetches {
    pub(crate) fn remove(&mut self, connection: ConnectionId) -> Option<Box<RepeatedFetch>> {
        let fetch = self.by_connection.remove(&connection)?;
        self.partition_count -= fetch.keys.len();
        Some(fetch)
    }

    /// Beyond `partitions_max`, the Fetch is forgotten, and the next one reads all its partitions.
    fn insert(&mut self, connection: ConnectionId, fetch: Box<RepeatedFetch>, partitions_max: usize) {
        self.remove(connection);
        if self.partition_count + fetch.keys.len() <= partitions_max {
            self.partition_count += fetch.keys.len();
            self.by_connection.insert(connection, fetch);
        }
    }
}

/// The partitions that a connection keeps asking this shard for.
#[derive(Debug)]
pub(crate) struct RepeatedFetch {
    version: i16,
    /// Sorted, and never empty. A partition's index here is its *slot*.
    keys: Arc<[LogKey]>,
    /// By slot.
    partitions: Vec<RepeatedPartition>,
    /// The latest request, in its order.
    topics: Vec<RepeatedTopic>,
    read_committed: bool,
    /// The metadata and the latest of the shard's changes for which the idle offsets hold.
    metadata_index: u64,
    seen_change: u64,
}

#[derive(Debug)]
struct RepeatedTopic {
    topic: TopicRef,
    id: TopicId,
    slots: Vec<usize>,
}

#[derive(Clone, Debug, Default)]
struct RepeatedPartition {
    request: FetchPartition,
    idle: Option<IdleOffsets>,
}

/// What a response says about an idle partition. Its high watermark is the requested offset.
#[derive(Clone, Copy, Debug)]
struct IdleOffsets {
    last_stable_offset: i64,
    log_start_offset: i64,
}

impl RepeatedFetch {
    fn new(request: &FetchRequest, topics: &[RepeatedTopic], version: i16) -> Box<RepeatedFetch> {
        let mut keys = Vec::new();
        for (named, topic) in request.topics.iter().zip(topics) {
            keys.extend(named.partitions.iter().map(|partition| topic.key_of(partition)));
        }
        keys.sort();
        Box::new(RepeatedFetch {
            version,
            partitions: vec![RepeatedPartition::default(); keys.len()],
            keys: keys.into(),
            topics: Vec::new(),
            read_committed: request.isolation_level == READ_COMMITTED,
            metadata_index: 0,
            // No partition is idle yet, so no earlier change matters.
            seen_change: u64::MAX,
        })
    }

    /// Finds the slot of each requested partition. One whose entry differs is no longer idle. Returns `false` if a
    /// partition has no slot.
    fn assign_slots(&mut self, request: &FetchRequest, topics: &mut [RepeatedTopic]) -> bool {
        let mut slot = 0;
        for (named, topic) in request.topics.iter().zip(topics) {
            topic.slots = Vec::with_capacity(named.partitions.len());
            for entry in &named.partitions {
                let key = topic.key_of(entry);
                // Clients name most partitions in order, so few need a search.
                if self.keys.get(slot) != Some(&key) {
                    let Ok(found) = self.keys.binary_search(&key) else {
                        return false;
                    };
                    slot = found;
                }
                if self.partitions[slot].request != *entry {
                    self.partitions[slot] = RepeatedPartition {
                        request: entry.clone(),
                        idle: None,
                    };
                }
                topic.slots.push(slot);
                slot += 1;
            }
        }
        true
    }

    /// Ends the idleness of the partitions that have changed. Returns whether any of the request's partitions may have.
    pub(super) fn notice_changes(&mut self, recent: &mut RecentChanges, metadata_index: u64) -> bool {
        let seen_change = std::mem::replace(&mut self.seen_change, recent.now());
        // New metadata may end a right or a leadership.
        if std::mem::replace(&mut self.metadata_index, metadata_index) != metadata_index {
            self.partitions
                .iter_mut()
                .for_each(|partition| partition.idle = None);
            return true;
        }
        let mut has_changed = false;
        let mut end_idleness = |slot: usize| {
            self.partitions[slot].idle = None;
            has_changed = true;
        };
        // Walks the shorter list: the shard's changes, or the request's partitions.
        if self.seen_change.saturating_sub(seen_change) <= self.keys.len() as u64 {
            let slots = recent
                .since(seen_change)
                .filter_map(|key| self.keys.binary_search(&key).ok());
            slots.for_each(&mut end_idleness);
        } else {
            let slots = (0..self.keys.len())
                .filter(|slot| recent.has_partition_changed_since(&self.keys[*slot], seen_change));
            slots.for_each(&mut end_idleness);
        }
        has_changed
    }

    fn in_request_order(&self) -> impl Iterator<Item = (&TopicRef, &RepeatedPartition)> {
        self.topics.iter().flat_map(|topic| {
            topic
                .slots
                .iter()
                .map(|slot| (&topic.topic, &self.partitions[*slot]))
        })
    }

    /// The partitions that are not idle.
    pub(super) fn partitions_to_read(&self) -> Vec<RequestedPartition> {
        let unread = self
            .in_request_order()
            .filter(|(_, partition)| partition.idle.is_none());
        unread
            .map(|(topic, partition)| RequestedPartition::of(topic, &partition.request))
            .collect()
    }

    pub(super) fn watched(&self) -> Watched {
        Watched::Kept(Arc::clone(&self.keys))
    }

    /// Gives the idle partitions their places among the sizes of the others. The splitter counts all partitions.
    pub(super) fn with_idle_sizes(&self, sizes: Vec<PartitionBytes>) -> Vec<PartitionBytes> {
        let mut sizes = sizes.into_iter();
        let all = self
            .in_request_order()
            .map(|(_, partition)| match partition.idle {
                Some(_) => PartitionBytes::NONE,
                None => sizes.next().expect("each partition that is not idle was read"),
            });
        all.collect()
    }

    /// The reverse of [`with_idle_sizes`](Self::with_idle_sizes).
    pub(super) fn without_idle_sizes(&self, sizes: Vec<PartitionBytes>) -> Vec<PartitionBytes> {
        let all = self.in_request_order().zip(sizes);
        all.filter_map(|((_, partition), size)| partition.idle.is_none().then_some(size))
            .collect()
    }
}

impl RepeatedTopic {
    fn key_of(&self, entry: &FetchPartition) -> LogKey {
        LogKey {
            topic_id: self.id,
            partition: entry.partition,
        }
    }
}

impl TopicRef {
    /// The name and the id, as a response has them: one of the two is empty.
    pub(super) fn response_fields(&self) -> (Str, Uuid) {
        match self {
            TopicRef::Name(name) => (name.clone(), Uuid::ZERO),
            TopicRef::Id(id) => (Str::EMPTY, id.0),
        }
    }
}

impl Handler<'_> {
    /// Compares a consumer's request with its connection's previous one. `None` if it has to read all its partitions
    /// each time, or has a session. The codec has removed repeated partitions.
    pub(super) fn repeat_previous(&mut self, request: &FetchRequest) -> Option<Box<RepeatedFetch>> {
        let version = self.caller.version;
        let count: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
        let is_sessionless = request.session_id == 0 && request.session_epoch == -1;
        if !is_sessionless || count < PARTITIONS_MIN || version < CONVERTED_BELOW {
            return None;
        }
        let mut topics = self.resolve_topics(request)?;
        let mut previous = self.repeated.remove(self.caller.id.connection);
        let same = previous.take_if(|previous| {
            previous.version == version
                && previous.read_committed == (request.isolation_level == READ_COMMITTED)
                && previous.keys.len() == count
                && previous.assign_slots(request, &mut topics)
        });
        let mut fetch = same.unwrap_or_else(|| {
            let mut first = RepeatedFetch::new(request, &topics, version);
            first.assign_slots(request, &mut topics);
            first
        });
        fetch.topics = topics;
        fetch.notice_changes(&mut self.replicas.recent, self.cx.metadata_index);
        Some(fetch)
    }

    /// `None` if a topic is unknown, or has no partition in the request.
    fn resolve_topics(&self, request: &FetchRequest) -> Option<Vec<RepeatedTopic>> {
        let by_id = self.caller.version >= TOPIC_IDS_SINCE;
        let topics = request.topics.iter().map(|named| {
            let found = match by_id {
                true => self.cx.image.topic(TopicId(named.topic_id))?,
                false => self.cx.image.topic_by_name(&named.topic)?,
            };
            (!named.partitions.is_empty()).then(|| RepeatedTopic {
                topic: if by_id {
                    TopicRef::Id(found.id)
                } else {
                    TopicRef::Name(found.name.clone())
                },
                id: found.id,
                slots: Vec::new(),
            })
        });
        topics.collect()
    }

    /// The response for all partitions: the `outcomes` of those that were read, among the idle ones. Notes which are
    /// idle from now on.
    pub(super) fn describe_repeated(
        &self,
        fetch: &mut RepeatedFetch,
        call: &FetchCall,
        outcomes: Vec<PartitionResult>,
    ) -> Vec<FetchableTopicResponse> {
        let mut outcomes = outcomes.into_iter();
        let mut describe_slot = |slot: &usize| {
            let RepeatedPartition { request, idle } = &mut fetch.partitions[*slot];
            if let Some(offsets) = idle {
                return PartitionData {
                    partition_index: request.partition,
                    high_watermark: request.fetch_offset,
                    last_stable_offset: offsets.last_stable_offset,
                    log_start_offset: offsets.log_start_offset,
                    aborted_transactions: call.read_committed.then(Vec::new),
                    ..PartitionData::default()
                };
            }
            let outcome = outcomes.next().expect("each partition that is not idle was read");
            let is_at_end = outcome.is_settled && outcome.high_watermark == request.fetch_offset;
            *idle = is_at_end.then_some(IdleOffsets {
                last_stable_offset: outcome.last_stable_offset,
                log_start_offset: outcome.log_start_offset,
            });
            self.describe(outcome, request.partition, call)
        };
        let topics = fetch
            .topics
            .chunk_by(|one, next| one.id == next.id)
            .map(|entries| {
                let (topic, topic_id) = entries[0].topic.response_fields();
                let mut partitions = Vec::new();
                for entry in entries {
                    partitions.extend(entry.slots.iter().map(&mut describe_slot));
                }
                FetchableTopicResponse {
                    topic,
                    topic_id,
                    partitions,
                }
            });
        topics.collect()
    }

    /// Pairs each partition's request with its response. The splitter repeats these while the whole shard is idle.
    pub(super) fn describe_idle_shard(
        &self,
        fetch: &mut RepeatedFetch,
        call: &FetchCall,
        outcomes: Vec<PartitionResult>,
    ) -> Vec<IdlePartition> {
        let responses = self
            .describe_repeated(fetch, call, outcomes)
            .into_iter()
            .flat_map(|topic| topic.partitions);
        let idle = fetch
            .in_request_order()
            .zip(responses)
            .map(|((topic, partition), response)| IdlePartition {
                topic: topic.response_fields(),
                request: partition.request.clone(),
                response,
            });
        idle.collect()
    }

    pub(super) fn keep_for_next_request(&mut self, fetch: Box<RepeatedFetch>) {
        self.repeated.insert(
            self.caller.id.connection,
            fetch,
            self.replicas.kept_partitions_max(),
        );
    }
}
