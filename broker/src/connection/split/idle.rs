//! The shards that a consumer's next Fetch can leave out, so that it costs as much as the shards with news.
//!
//! A shard is *idle* once the consumer has everything of its partitions. It stays so until it reports a change, or a
//! request says something new about them. In a session, a response has nothing of an idle shard. Without one, the
//! response names every partition, so the splitter repeats what the shard has last said.

use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use klamm_protocol::{Str, Uuid};

use crate::ShardId;
use crate::base::ids::ShardSet;

/// A partition of an idle shard, in a Fetch without a session.
pub(crate) struct IdlePartition {
    pub topic: (Str, Uuid),
    pub request: FetchPartition,
    /// Without records, and without an error.
    pub response: PartitionData,
}

/// All else that the responses of idle shards depend on.
#[derive(Default, PartialEq, Eq)]
pub(super) struct IdleScope {
    /// With the epoch: if another connection goes on with the session, the shards report their changes there.
    session: (i32, i32),
    version: i16,
    isolation_level: i8,
    is_replica: bool,
    rack: Str,
    /// A repeated response must not outlast a right or a leader. 0 in a session.
    metadata_index: u64,
}

impl IdleScope {
    pub(crate) fn of(request: &FetchRequest, version: i16, metadata_index: u64) -> IdleScope {
        IdleScope {
            session: (request.session_id, request.session_epoch),
            version,
            isolation_level: request.isolation_level,
            is_replica: request.replica_id.max(request.replica_state.replica_id) >= 0,
            rack: request.rack_id.detached(),
            metadata_index: if request.session_epoch > 0 {
                0
            } else {
                metadata_index
            },
        }
    }
}

/// The idle shards of one connection.
#[derive(Default)]
pub(super) struct IdleShards {
    scope: IdleScope,
    shards: ShardSet,
    /// By shard, in the order of the current request; empty in a session. A shard that has changed keeps its partitions
    /// until that request is done.
    partitions: Vec<Vec<IdlePartition>>,
}

impl IdleShards {
    pub(crate) fn shards(&self) -> ShardSet {
        self.shards
    }

    pub(crate) fn partitions(&self, shard: ShardId) -> &[IdlePartition] {
        self.partitions.get(shard.index()).map_or(&[], Vec::as_slice)
    }

    /// Keeps the shards that are still idle for a new request. `parts` has its partitions by shard.
    pub(crate) fn begin(
        &mut self,
        request: &FetchRequest,
        scope: IdleScope,
        home: ShardId,
        parts: &[Vec<FetchTopic>],
    ) {
        let is_next =
            scope == self.scope && request.session_epoch != 0 && request.forgotten_topics_data.is_empty();
        self.scope = scope;
        for shard in self.shards.iter() {
            let part = &parts[shard.index()];
            let is_same = match self.partitions.get_mut(shard.index()) {
                Some(partitions) if request.session_epoch < 0 => align(partitions, part),
                _ => part.is_empty(),
            };
            if !is_next || !is_same || shard == home {
                self.remove(shard);
            }
        }
        self.forget_changed();
    }

    pub(crate) fn insert(&mut self, shard: ShardId) {
        self.shards.insert(shard);
    }

    pub(crate) fn remove(&mut self, shard: ShardId) {
        self.shards = self.shards.without(ShardSet::of(shard));
    }

    pub(crate) fn set_partitions(&mut self, shard: ShardId, partitions: Vec<IdlePartition>) {
        if !partitions.is_empty() {
            let count = self.partitions.len().max(shard.index() + 1);
            self.partitions.resize_with(count, Vec::new);
            self.partitions[shard.index()] = partitions;
        }
    }

    /// The part of the request that a shard was idle for.
    pub(crate) fn topics(&self, shard: ShardId) -> Vec<FetchTopic> {
        let topics = self.partitions(shard).chunk_by(|a, b| a.topic == b.topic);
        let topic = |partitions: &[IdlePartition]| FetchTopic {
            topic: partitions[0].topic.0.clone(),
            topic_id: partitions[0].topic.1,
            partitions: partitions.iter().map(|one| one.request.clone()).collect(),
        };
        topics.map(topic).collect()
    }

    /// Frees the partitions of shards that are no longer idle. The shards bound how many the idle ones have.
    pub(crate) fn forget_changed(&mut self) {
        let mut idle = self.shards.iter().map(ShardId::index).peekable();
        for (index, partitions) in self.partitions.iter_mut().enumerate() {
            if idle.next_if_eq(&index).is_none() {
                *partitions = Vec::new();
            }
        }
    }

    /// The session has accepted a request, so the next one has the next epoch.
    pub(crate) fn advance_session(&mut self) {
        self.scope.session.1 = self.scope.session.1.wrapping_add(1);
    }
}

/// Whether a part asks for just these partitions again, and puts them into its order. librdkafka begins each request
/// with another partition.
fn align(partitions: &mut [IdlePartition], part: &[FetchTopic]) -> bool {
    let requested = || {
        let topics = part.iter();
        topics.flat_map(|topic| topic.partitions.iter().map(move |partition| (topic, partition)))
    };
    let is_same = |idle: &IdlePartition, (topic, partition): (&FetchTopic, &FetchPartition)| {
        idle.request == *partition && idle.topic.1 == topic.topic_id && idle.topic.0 == topic.topic
    };
    let first = requested().next();
    let Some(start) = first.and_then(|first| partitions.iter().position(|idle| is_same(idle, first))) else {
        return false;
    };
    partitions.rotate_left(start);
    let mut requested = requested();
    let is_next = |idle: &IdlePartition| requested.next().is_some_and(|next| is_same(idle, next));
    partitions.iter().all(is_next) && requested.next().is_none()
}
