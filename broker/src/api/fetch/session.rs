//! Incremental fetch sessions (KIP-227, Kafka: FetchSession.scala): the broker remembers the partitions that a client
//! fetches. A request then lists only changes, and a response only partitions with changes.
//!
//! A session may have thousands of partitions, few of them with changes. So a request reads only the partitions that it
//! lists, those that have changed since the previous request ([`RecentChanges`]), and those that the client has not read to
//! the end.
//!
//! The number of sessions and the number of partitions in all of them are limited. A client that gets no session keeps
//! sending full requests, which always works. A session that was not used for two minutes can be evicted, and one whose
//! connection has closed ends soon after.
//!
//! Each shard has the sessions' partitions that are its own. `connection/split/fetch` keeps the shards of a session in
//! step.

mod sent_offsets;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_consensus::MetadataImage;
use klamm_protocol::ids::TopicId;
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_storage::LogKey;

use crate::base::deadlines::earliest;
use crate::base::ids::ShardSet;
use crate::base::limits::SESSION_ERRORS_MAX;
use crate::base::small_list::SmallList;
use crate::replica::{RecentChanges, ReplicaShard};
use crate::state_memory::{EntryQuota, MemoryLedger, MemoryShare};
use crate::{ConnectionId, ShardId, Sharding};

/// A session that was not used for this long may be evicted for another one
/// (Kafka: `min.incremental.fetch.session.eviction.ms`, its default).
const EVICTION_MS: u64 = 120_000;

/// How long a session outlives its connection, for a client that goes on with it on another one.
const ORPHAN_MS: u64 = 10_000;

/// How often sessions that have borrowed memory check whether it is still free.
const REVIEW_MS: u64 = 10_000;

/// Most partitions in all sessions together, unless the memory limit allows fewer. Each shard has an equal part.
const MAX_PARTITIONS: usize = 400_000;

/// The memory of a partition in a session, with its entries in all indexes.
const PARTITION_BYTES: usize = 500;

/// A topic as the client names it: by name up to version 12, by id from version 13 on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TopicRef {
    Name(Str),
    Id(TopicId),
}

/// A partition to fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestedPartition {
    pub topic: TopicRef,
    pub partition: i32,
    pub offset: i64,
    pub max_bytes: i32,
    /// The leader epoch that the client knows, -1 if it sends none.
    pub leader_epoch: i32,
    /// The leader epoch of the client's last record, -1 if it sends none.
    pub last_fetched_epoch: i32,
    /// The log start offset of a follower, -1 from a consumer.
    pub log_start_offset: i64,
    /// The log directory of a follower's replica.
    pub directory: Uuid,
}

impl RequestedPartition {
    /// The partition, as the client names it.
    pub(crate) fn name(&self) -> (&TopicRef, i32) {
        (&self.topic, self.partition)
    }
}

/// The part of a partition's response that a session compares with the previous response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartitionSummary {
    pub error: ErrorCode,
    pub has_records: bool,
    pub diverges: bool,
    /// The client should read from another replica.
    pub is_redirected: bool,
    pub high_watermark: i64,
    pub log_start_offset: i64,
    /// The partition, if it exists.
    pub key: Option<LogKey>,
    /// The client has everything, and nothing has to be sent again.
    pub is_settled: bool,
}

/// The metadata and the recent changes, which a session needs to look up its partitions.
pub(crate) struct PartitionLookup<'a> {
    pub image: &'a MetadataImage,
    pub recent: &'a mut RecentChanges,
}

impl PartitionLookup<'_> {
    fn key_of(&self, topic: &TopicRef, partition: i32) -> Option<LogKey> {
        let topic_id = match topic {
            TopicRef::Id(id) => *id,
            TopicRef::Name(name) => self.image.topic_by_name(name)?.id,
        };
        Some(LogKey { topic_id, partition })
    }
}

/// How the response to a request relates to a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FetchContext {
    /// No session: the response names every partition.
    Sessionless,
    /// A session begins: the response names every partition, and the session's id.
    Begun(i32),
    /// The response names only partitions with changes.
    Incremental {
        session: i32,
        /// The session's epoch, unless another request uses the session in the meantime.
        next_epoch: i32,
    },
}

impl FetchContext {
    /// The id of its session; 0 without one.
    pub(crate) fn session(self) -> i32 {
        match self {
            FetchContext::Sessionless => 0,
            FetchContext::Begun(session) | FetchContext::Incremental { session, .. } => session,
        }
    }
}

struct CachedPartition {
    requested: RequestedPartition,
    /// The partition, if it exists.
    key: Option<LogKey>,
    high_watermark: i64,
    log_start_offset: i64,
    /// Whether the next response has to name it: the previous one had an error, there was none, or a replica has
    /// requested it again.
    error: bool,
}

impl CachedPartition {
    /// Whether the response has to name the partition.
    fn is_news(&self, summary: &PartitionSummary) -> bool {
        summary.has_records
            || summary.diverges
            || summary.is_redirected
            || summary.error != ErrorCode::NONE
            || self.error
            || self.high_watermark != summary.high_watermark
            || self.log_start_offset != summary.log_start_offset
    }
}

struct FetchSession {
    /// The epoch that the next request has to have.
    epoch: i32,
    last_used_ms: u64,
    /// The connection of its latest request.
    connection: ConnectionId,
    /// Set once its offsets are those that a pipeline has sent on this connection.
    sent_on: Option<ConnectionId>,
    by_ids: bool,
    is_follower: bool,
    /// In the session's home shard: all its shards. In any other shard: that shard and the home shard.
    shards: ShardSet,
    /// In the order in which they are read. A partition whose records were sent moves to the end.
    order: BTreeMap<u64, CachedPartition>,
    positions: BTreeMap<(TopicRef, i32), u64>,
    by_key: BTreeMap<LogKey, u64>,
    next_position: u64,
    /// Positions of the partitions that the next request reads even if nothing has changed.
    unsettled: BTreeSet<u64>,
    /// The number of the latest change that the session has noticed.
    seen: u64,
}

/// A request without its session id and epoch.
pub(crate) struct SessionRequest {
    pub connection: ConnectionId,
    pub requested: Vec<RequestedPartition>,
    pub forgotten: Vec<(TopicRef, i32)>,
    /// Whether topics are named by id (version 13 and above).
    pub by_ids: bool,
    /// Whether the client is a follower.
    pub is_follower: bool,
    /// Whether the client claims to be a replica, even if its broker epoch is not known yet.
    pub claims_replica: bool,
    /// Shards to add to those that the session already has.
    pub shards: ShardSet,
}

/// All sessions of a shard.
pub(crate) struct FetchSessions {
    shard: ShardId,
    sharding: Sharding,
    max_sessions: usize,
    quota: EntryQuota,
    /// While the sessions borrow memory: when to check whether they have to give it back.
    review_ms: Option<u64>,
    sessions: BTreeMap<i32, FetchSession>,
    by_connection: BTreeSet<(ConnectionId, i32)>,
    /// Closed connections that had sessions, each with the time at which these end.
    orphaned: VecDeque<(u64, ConnectionId)>,
    partitions: usize,
    /// Partitions that were added to sessions (`true`) or removed (`false`).
    watches: Vec<(i32, LogKey, bool)>,
}

impl FetchSessions {
    pub(crate) fn new(
        max_sessions: usize,
        shard: ShardId,
        sharding: Sharding,
        memory: &MemoryLedger,
    ) -> Self {
        let quota = memory.new_quota(MemoryShare::FetchSessions, MAX_PARTITIONS, PARTITION_BYTES);
        FetchSessions {
            shard,
            sharding,
            max_sessions,
            quota: quota.divided_by(sharding.count()),
            review_ms: None,
            sessions: BTreeMap::new(),
            by_connection: BTreeSet::new(),
            orphaned: VecDeque::new(),
            partitions: 0,
            watches: Vec::new(),
        }
    }

    /// Finds out which partitions a request reads, and how its response relates to a session. `candidate` is a random
    /// number for the id of a new session.
    ///
    /// # Errors
    /// FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH and FETCH_SESSION_TOPIC_ID_ERROR. After each of them,
    /// the client sends a full request.
    pub(crate) fn open(
        &mut self,
        id: i32,
        epoch: i32,
        request: SessionRequest,
        (candidate, now_ms): (u32, u64),
        lookup: &mut PartitionLookup<'_>,
    ) -> Result<(FetchContext, Vec<RequestedPartition>), ErrorCode> {
        match epoch {
            0 | -1 => {
                // A full request closes the session that it names, whether or not a new one begins.
                self.close(id);
                if epoch == -1 {
                    return Ok((FetchContext::Sessionless, request.requested));
                }
                let context = match request.requested.is_empty() {
                    true => FetchContext::Sessionless,
                    false => self.begin(self.free_id(candidate), 0, &request, now_ms, lookup),
                };
                Ok((context, request.requested))
            }
            _ => self.continue_session(id, epoch, request, now_ms, lookup),
        }
    }

    /// An unused session id that identifies this shard as the home shard. It counts up from a random number until one
    /// is free.
    fn free_id(&self, candidate: u32) -> i32 {
        let (count, home) = (self.sharding.count() as i32, self.shard.index() as i32);
        let rounds = i32::MAX / count;
        let first = (candidate % rounds.unsigned_abs()).cast_signed();
        let mut ids = (first..rounds).chain(0..first).map(|round| round * count + home);
        // 0 means "no session" on the wire.
        let free = ids.find(|id| *id != 0 && !self.sessions.contains_key(id));
        free.expect("there are far fewer sessions than ids")
    }

    /// Begins a session with this id, for a request in this epoch. It replaces what is left of an earlier one.
    #[cold]
    pub(crate) fn begin(
        &mut self,
        id: i32,
        epoch: i32,
        request: &SessionRequest,
        now_ms: u64,
        lookup: &mut PartitionLookup<'_>,
    ) -> FetchContext {
        self.close(id);
        if !self.evict_for(request.requested.len(), request.is_follower, now_ms) {
            return FetchContext::Sessionless;
        }
        let mut session = FetchSession {
            epoch: next_epoch(epoch),
            shards: request.shards,
            last_used_ms: now_ms,
            connection: request.connection,
            sent_on: None,
            by_ids: request.by_ids,
            is_follower: request.is_follower,
            order: BTreeMap::new(),
            positions: BTreeMap::new(),
            by_key: BTreeMap::new(),
            next_position: 0,
            unsettled: BTreeSet::new(),
            seen: lookup.recent.now(),
        };
        for requested in &request.requested {
            let key = session.remember(requested, request.claims_replica, lookup);
            self.watches.extend(key.map(|key| (id, key, true)));
        }
        self.partitions += session.order.len();
        self.sessions.insert(id, session);
        self.by_connection.insert((request.connection, id));
        self.quota.set_count(self.partitions);
        self.plan_review(now_ms);
        FetchContext::Begun(id)
    }

    fn continue_session(
        &mut self,
        id: i32,
        epoch: i32,
        request: SessionRequest,
        now_ms: u64,
        lookup: &mut PartitionLookup<'_>,
    ) -> Result<(FetchContext, Vec<RequestedPartition>), ErrorCode> {
        let session = self
            .sessions
            .get_mut(&id)
            .ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
        if session.epoch != epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        if session.by_ids != request.by_ids {
            return Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR);
        }
        if session.connection != request.connection {
            self.by_connection.remove(&(session.connection, id));
            self.by_connection.insert((request.connection, id));
            session.connection = request.connection;
        }
        let before = session.order.len();
        for requested in &request.requested {
            let key = session.remember(requested, request.claims_replica, lookup);
            self.watches.extend(key.map(|key| (id, key, true)));
        }
        for forgotten in request.forgotten {
            let key = session.forget(&forgotten);
            self.watches.extend(key.map(|key| (id, key, false)));
        }
        self.partitions = self.partitions + session.order.len() - before;
        self.quota.set_count(self.partitions);
        // A follower is trusted, and its partitions fail in thousands while leaders change.
        if !request.is_follower && session.failing() > SESSION_ERRORS_MAX + request.requested.len() {
            self.close(id);
            return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        }
        session.last_used_ms = now_ms;
        session.epoch = next_epoch(epoch);
        let renamed = session.resolve_again(lookup);
        self.watches
            .extend(renamed.into_iter().map(|(key, remembers)| (id, key, remembers)));
        session.shards = session.shards.with(request.shards);
        let is_split = session.shards.count() > 1;
        let requested = session.candidates(lookup);
        let context = FetchContext::Incremental {
            session: id,
            next_epoch: session.epoch,
        };
        let is_too_large = !self.quota.admits(self.partitions);
        // A topic that was created after the client had named it may belong to another shard.
        let mut keys = session
            .unsettled
            .iter()
            .filter_map(|position| session.order[position].key);
        if (is_split && is_too_large) || keys.any(|key| self.sharding.of(key) != self.shard) {
            self.close(id);
            return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        }
        if is_too_large || (session.order.is_empty() && !is_split) {
            let requested = session
                .order
                .values()
                .map(|entry| entry.requested.clone())
                .collect();
            self.close(id);
            return Ok((FetchContext::Sessionless, requested));
        }
        self.plan_review(now_ms);
        Ok((context, requested))
    }

    /// Accepts the epoch that the home shard has checked. This shard was left out of the requests while it was idle.
    pub(crate) fn skip_to(&mut self, id: i32, epoch: i32) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.epoch = epoch;
        }
    }

    /// If the client has everything of these partitions, and a response would name none of them: records that, so that
    /// they are not read again before they change. Returns whether it is so.
    pub(crate) fn settle(&mut self, id: i32, summaries: &[(TopicRef, i32, PartitionSummary)]) -> bool {
        let Some(session) = self.sessions.get_mut(&id) else {
            return false;
        };
        let is_quiet = summaries.iter().all(|(topic, partition, summary)| {
            let position = session.positions.get(&(topic.clone(), *partition));
            let cached = position.map(|position| &session.order[position]);
            summary.is_settled && cached.is_some_and(|one| one.key == summary.key && !one.is_news(summary))
        });
        if is_quiet {
            for (topic, partition, summary) in summaries {
                session.update_cached(topic, *partition, *summary);
            }
        }
        is_quiet
    }

    /// The home shard of the session with this id.
    pub(crate) fn home_of(&self, id: i32) -> ShardSet {
        ShardSet::of(self.sharding.nth(id.unsigned_abs().into()))
    }

    /// The shards of a session whose home shard is this one.
    pub(crate) fn shards_of(&self, id: i32) -> ShardSet {
        self.sessions
            .get(&id)
            .map(|session| session.shards)
            .unwrap_or_default()
    }

    /// Partitions of a session that have changed since its latest request: a waiting request reads them too.
    pub(crate) fn changed_partitions(
        &mut self,
        context: FetchContext,
        lookup: &mut PartitionLookup<'_>,
    ) -> SmallList<RequestedPartition> {
        match context {
            FetchContext::Incremental { session, .. } => {
                let session = self.sessions.get_mut(&session);
                session.map_or_else(SmallList::new, |session| session.changed(lookup))
            }
            FetchContext::Sessionless | FetchContext::Begun(_) => SmallList::new(),
        }
    }

    /// Passes the partitions that were added to sessions, or removed, to the shard's replicas.
    pub(crate) fn update_watches(&mut self, replicas: &mut ReplicaShard) {
        for (session, key, remembers) in std::mem::take(&mut self.watches) {
            replicas.watch(session, key, remembers);
        }
    }

    /// The number of the latest change in [`RecentChanges`] that each session has seen.
    pub(crate) fn seen(&self) -> impl Iterator<Item = u64> {
        self.sessions.values().map(|session| session.seen)
    }

    /// Records the partition states of a response, and decides which partitions it has to name.
    ///
    /// # Errors
    /// FETCH_SESSION_ID_NOT_FOUND or INVALID_FETCH_SESSION_EPOCH if the session was evicted or used by another request
    /// while this one waited.
    pub(crate) fn select(
        &mut self,
        context: FetchContext,
        summaries: &[(TopicRef, i32, PartitionSummary)],
    ) -> Result<Vec<bool>, ErrorCode> {
        match context {
            FetchContext::Sessionless => Ok(vec![true; summaries.len()]),
            FetchContext::Begun(id) => {
                if let Some(session) = self.sessions.get_mut(&id) {
                    for (topic, partition, news) in summaries {
                        session.update_cached(topic, *partition, *news);
                    }
                }
                Ok(vec![true; summaries.len()])
            }
            FetchContext::Incremental {
                session: id,
                next_epoch,
            } => {
                let session = self
                    .sessions
                    .get_mut(&id)
                    .ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
                if session.epoch != next_epoch {
                    return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
                }
                Ok(summaries
                    .iter()
                    .map(|(topic, partition, news)| session.update_cached(topic, *partition, *news))
                    .collect())
            }
        }
    }

    /// Evicts sessions that were not used for long. A new session of a follower also evicts those of clients: without a
    /// session, each request of a follower would name all its partitions.
    #[cold]
    fn evict_for(&mut self, count: usize, is_follower: bool, now_ms: u64) -> bool {
        if self.max_sessions == 0 || !self.quota.admits(count) {
            return false;
        }
        while self.sessions.len() >= self.max_sessions || !self.quota.admits(self.partitions + count) {
            let is_free = |session: &FetchSession| {
                (is_follower && !session.is_follower) || session.last_used_ms + EVICTION_MS <= now_ms
            };
            let free = self.sessions.iter().filter(|(_, session)| is_free(session));
            match free.min_by_key(|(_, session)| session.last_used_ms) {
                Some((id, _)) => self.close(*id),
                None => return false,
            }
        }
        true
    }

    fn plan_review(&mut self, now_ms: u64) {
        if self.partitions > self.quota.guaranteed_count() {
            self.review_ms.get_or_insert(now_ms + REVIEW_MS);
        }
    }

    /// Schedules the end of the sessions of a closed connection.
    pub(crate) fn disconnect(&mut self, connection: ConnectionId, now_ms: u64) {
        if self.first_of(connection).is_some() {
            self.orphaned.push_back((now_ms + ORPHAN_MS, connection));
        }
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        earliest([self.orphaned.front().map(|(ends_ms, _)| *ends_ms), self.review_ms])
    }

    /// Ends the sessions whose connection has closed, and that no client has resumed. Also evicts unused ones if
    /// their memory is needed. A session that is in use ends with its next request then.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        if self.review_ms.take_if(|review_ms| *review_ms <= now_ms).is_some() {
            if !self.quota.admits(self.partitions) {
                self.evict_for(0, false, now_ms);
            }
            self.plan_review(now_ms);
        }
        while let Some((_, connection)) = self.orphaned.pop_front_if(|(ends_ms, _)| *ends_ms <= now_ms) {
            while let Some(id) = self.first_of(connection) {
                self.close(id);
            }
        }
    }

    fn first_of(&self, connection: ConnectionId) -> Option<i32> {
        let mut sessions = self.by_connection.range((connection, 0)..=(connection, i32::MAX));
        sessions.next().map(|(_, id)| *id)
    }

    /// Removes a session, if there is one with this id.
    pub(crate) fn close(&mut self, id: i32) {
        if let Some(session) = self.sessions.remove(&id) {
            self.by_connection.remove(&(session.connection, id));
            self.partitions -= session.order.len();
            self.quota.set_count(self.partitions);
            self.watches
                .extend(session.by_key.into_keys().map(|key| (id, key, false)));
        }
    }
}

impl FetchSession {
    /// Adds or updates a partition from a request. Returns its key if it is new in the session.
    fn remember(
        &mut self,
        requested: &RequestedPartition,
        claims_replica: bool,
        lookup: &PartitionLookup<'_>,
    ) -> Option<LogKey> {
        let name = (requested.topic.clone(), requested.partition);
        if let Some(position) = self.positions.get(&name) {
            self.unsettled.insert(*position);
            let entry = self.order.get_mut(position).expect("every place is taken");
            // A follower drops responses that it cannot use yet, and forgets their offsets when it reopens its log.
            entry.error |= claims_replica;
            entry.requested = RequestedPartition {
                topic: entry.requested.topic.clone(),
                ..requested.clone()
            };
            return None;
        }
        // All partitions of a topic share this copy of its name; a slice would keep the request's frame in memory.
        let topic = requested.topic.clone();
        let key = lookup.key_of(&topic, requested.partition);
        let position = self.next_position;
        self.next_position += 1;
        self.positions
            .insert((topic.clone(), requested.partition), position);
        self.by_key.extend(key.map(|key| (key, position)));
        self.unsettled.insert(position);
        let requested = RequestedPartition {
            topic,
            ..requested.clone()
        };
        self.order.insert(
            position,
            CachedPartition {
                requested,
                key,
                high_watermark: -1,
                log_start_offset: -1,
                error: true,
            },
        );
        key
    }

    /// Removes a partition and returns its key.
    fn forget(&mut self, name: &(TopicRef, i32)) -> Option<LogKey> {
        let position = self.positions.remove(name)?;
        self.unsettled.remove(&position);
        let key = self.order.remove(&position)?.key?;
        self.by_key.remove(&key);
        Some(key)
    }

    /// How many partitions have an error, or have never been in a response.
    fn failing(&self) -> usize {
        let positions = self.unsettled.iter();
        positions.filter(|position| self.order[position].error).count()
    }

    /// Looks up the topics of unsettled partitions again: a topic may have been created, or replaced by another with
    /// the same name. Returns the keys that were added (`true`) or removed (`false`).
    fn resolve_again(&mut self, lookup: &PartitionLookup<'_>) -> Vec<(LogKey, bool)> {
        let mut renamed = Vec::new();
        for position in &self.unsettled {
            let entry = self.order.get_mut(position).expect("every place is taken");
            let now = lookup.key_of(&entry.requested.topic, entry.requested.partition);
            if let Some(now) = now.filter(|_| now != entry.key) {
                if let Some(before) = entry.key.replace(now) {
                    self.by_key.remove(&before);
                    renamed.push((before, false));
                }
                self.by_key.insert(now, *position);
                renamed.push((now, true));
            }
        }
        renamed
    }

    /// The partitions that a request has to read, in their order.
    fn candidates(&mut self, lookup: &mut PartitionLookup<'_>) -> Vec<RequestedPartition> {
        let changed = lookup.recent.since(self.seen);
        self.unsettled
            .extend(changed.filter_map(|key| self.by_key.get(&key).copied()));
        self.seen = lookup.recent.now();
        let positions = self.unsettled.iter();
        positions
            .map(|position| self.order[position].requested.clone())
            .collect()
    }

    fn changed(&mut self, lookup: &mut PartitionLookup<'_>) -> SmallList<RequestedPartition> {
        let changed = lookup.recent.since(self.seen);
        let positions = changed.filter_map(|key| self.by_key.get(&key).copied());
        let mut positions: SmallList<u64> = positions.collect();
        positions.sort_unstable();
        positions.dedup();
        self.seen = lookup.recent.now();
        let requested = positions
            .iter()
            .map(|position| self.order[position].requested.clone());
        let requested = requested.collect();
        // If this request fails, the next one reads them.
        self.unsettled.extend(positions);
        requested
    }

    /// Records a partition's state in the response, and returns whether it has changed. A partition with records moves
    /// to the end.
    fn update_cached(&mut self, topic: &TopicRef, partition: i32, summaries: PartitionSummary) -> bool {
        let key = (topic.clone(), partition);
        let Some(position) = self.positions.get(&key).copied() else {
            return true;
        };
        let entry = self.order.get_mut(&position).expect("every place is taken");
        let failed = summaries.error != ErrorCode::NONE;
        let news = entry.is_news(&summaries);
        // While a partition has an error, every response names it. The first response after that names it once more.
        // The same holds after a divergence, as a follower takes no offsets from such a response.
        entry.error = failed || summaries.diverges;
        entry.high_watermark = summaries.high_watermark;
        entry.log_start_offset = summaries.log_start_offset;
        // A topic of the same name may have replaced this one: the next request looks it up.
        match !summaries.is_settled || summaries.key != entry.key {
            true => self.unsettled.insert(position),
            false => self.unsettled.remove(&position),
        };
        if summaries.has_records && position + 1 != self.next_position {
            self.move_to_end(key, position);
        }
        news
    }

    fn move_to_end(&mut self, name: (TopicRef, i32), position: u64) {
        let (entry, last) = (self.order.remove(&position), self.next_position);
        let entry = entry.expect("every place is taken");
        self.next_position += 1;
        self.positions.insert(name, last);
        self.by_key.extend(entry.key.map(|key| (key, last)));
        if self.unsettled.remove(&position) {
            self.unsettled.insert(last);
        }
        self.order.insert(last, entry);
    }
}

fn next_epoch(epoch: i32) -> i32 {
    if epoch == i32::MAX { 1 } else { epoch + 1 }
}

#[cfg(test)]
mod tests;
