//! How Produce and Fetch find the partitions of their shard, and wait for them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_protocol::{ErrorCode, Str};
use klamm_storage::{IoJob, LogKey, TailCache};

use crate::base::deadlines::earliest;
use crate::base::ids::Waiter;
use crate::base::leaf_mutex::LeafMutex;
use crate::base::small_list::SmallList;
use crate::context::{Context, ContextView};
use crate::event::Effect;
use crate::replica::hosted::{HostedPartition, UnavailableReason};
use crate::replica::idle_followers::{IdleTurns, idle_wait_ms_max};
use crate::replica::partition::Partition;
use crate::replica::throttle::{RateLimit, ReplicationThrottles};
use crate::replica::{BlockCache, ReplicaShard};
use crate::shard_report::ReplicaEvent;
use crate::state_memory::MemoryLedger;
use crate::waiting::{CompletedWait, Reader, WaitForBytes, WaitLimit, WaitTarget, Watched};
use crate::{ConnectionId, IoQueueId, RequestId, ShardId, Sharding};

/// Most memory for the newest batches of all logs, from which consumers read.
const TAIL_BYTES: usize = 16 << 20;

/// A shard's minimum share of [`TAIL_BYTES`]. With less, a few large batches would evict each other before followers
/// fetch them.
const SHARD_TAIL_BYTES_MIN: usize = 4 << 20;

/// A leader may be this far ahead of its throttled rate. A Fetch that gets no records waits for its deadline, and the rate
/// would go unused meanwhile.
const THROTTLE_BURST_MS: u64 = 1_000;

/// The pause of a connection whose Fetch has no memory to wait. An idle consumer would fetch again at once, for ever.
const DISPLACED_PAUSE_MS: u64 = 500;

/// An event that resumes a waiting request or transaction marker of a shard.
pub(crate) enum RequestWakeup {
    /// Its wait is over. The partitions listed did not reach the awaited offsets.
    Settled(RequestId, Vec<(LogKey, ErrorCode)>),
    /// Records have arrived for this Fetch, and it still needs this many bytes.
    Gained(RequestId, u64),
    /// The leader has written a batch of this Produce, and in-sync followers still lack it.
    Written(RequestId),
    /// The transaction coordinator's response: which partitions of this Produce are not in its transaction.
    TransactionVerified(RequestId, Result<BTreeMap<Str, BTreeSet<i32>>, ErrorCode>),
    /// A marker is committed or has failed.
    MarkerSettled { number: u64, code: ErrorCode },
}

impl ReplicaShard {
    pub(super) fn new(
        id: ShardId,
        sharding: Sharding,
        record_buffer_bytes: usize,
        memory: &MemoryLedger,
        throttles: LeafMutex<ReplicationThrottles>,
        idle_turns: LeafMutex<IdleTurns>,
        downloads: LeafMutex<BlockCache>,
    ) -> ReplicaShard {
        ReplicaShard {
            id,
            partitions: Default::default(),
            waiting: Default::default(),
            fetches: WaitForBytes::with_share(sharding.count(), memory),
            awaiting_lease: BTreeSet::new(),
            idle_seen: 0,
            idle_turns,
            woken: VecDeque::new(),
            markers: VecDeque::new(),
            recent: Default::default(),
            fetching: Default::default(),
            shard_count: sharding.count(),
            record_buffer_bytes,
            watched: BTreeSet::new(),
            io_queues: BTreeMap::new(),
            full: BTreeMap::new(),
            view: None,
            is_checkpoint_due: false,
            has_held_back: false,
            report_fetch_ms: 0,
            health_counters: Default::default(),
            throttles,
            downloads,
            has_read_tier: false.into(),
            tail: TailCache::new((TAIL_BYTES / sharding.count()).max(SHARD_TAIL_BYTES_MIN)),
        }
    }

    pub(crate) fn id(&self) -> ShardId {
        self.id
    }

    /// Takes the changes to the control plane's context since the last call.
    pub(crate) fn take_view(&mut self) -> Option<ContextView> {
        self.view.take()
    }

    // ---- partitions

    /// A partition that this broker leads and serves.
    pub(crate) fn leader(&self, key: &LogKey) -> Result<&Partition, ErrorCode> {
        let partition = self.replica(key)?;
        match partition.serves() {
            true => Ok(partition),
            false => Err(UnavailableReason::NotLeader.code()),
        }
    }

    /// Like [`ReplicaShard::leader`], for changes.
    pub(crate) fn leader_mut(&mut self, key: &LogKey) -> Result<&mut Partition, ErrorCode> {
        let partition = self.partitions.online_mut(key).map_err(UnavailableReason::code)?;
        match partition.serves() {
            true => Ok(partition),
            false => Err(UnavailableReason::NotLeader.code()),
        }
    }

    /// A partition that this broker serves, as leader or follower.
    pub(crate) fn replica(&self, key: &LogKey) -> Result<&Partition, ErrorCode> {
        self.partitions.online(key).map_err(UnavailableReason::code)
    }

    /// Called when a partition's log start offset has moved. Notifies its readers and, for a follower, its leader.
    pub(super) fn on_start_moved(&mut self, key: LogKey) {
        self.recent.note(key);
        self.fetching.log_moved(key);
    }

    /// Counts jobs that are sent to an I/O queue.
    pub(crate) fn on_jobs(&mut self, io_queue: IoQueueId, jobs: &[IoJob]) {
        self.io_queues.entry(io_queue).or_default().on_jobs(jobs);
    }

    /// Whether a log has held back a producer's batch from its I/O queue since the last call. That happens while it is
    /// moved or truncated.
    pub(crate) fn take_held_back(&mut self) -> bool {
        std::mem::take(&mut self.has_held_back)
    }

    /// Notifies the control plane that checkpoints are due, unless it already knows.
    pub(super) fn want_checkpoint(&mut self, cx: &mut Context) {
        if !std::mem::replace(&mut self.is_checkpoint_due, true) {
            cx.emit(ReplicaEvent::CheckpointDue);
        }
    }

    /// Whether followers that are not in sync get no records of throttled partitions now.
    #[inline]
    pub(crate) fn is_throttled(&self, cx: &Context) -> bool {
        let (config, now_ms) = (&cx.config.replication, cx.now.elapsed_ms);
        config.limits_leader()
            && self
                .throttles
                .lock()
                .from
                .excess_ms(RateLimit::of(cx, config.leader_rate), now_ms)
                > THROTTLE_BURST_MS
    }

    /// Counts records of throttled partitions that a follower gets. It `can_wait` unless it is in sync.
    pub(crate) fn copied(&self, cx: &Context, bytes: usize, can_wait: bool) {
        let limit = RateLimit::of(cx, cx.config.replication.leader_rate);
        self.throttles
            .lock()
            .from
            .add_copied(bytes, can_wait, limit, cx.now.elapsed_ms);
    }

    // ---- waiting

    /// Returns those of `keys` whose logs are not open yet, but can be opened.
    pub(crate) fn unopened(&self, keys: impl Iterator<Item = LogKey>) -> Vec<LogKey> {
        let is_unopened = |key: &LogKey| self.partitions.get(key).is_some_and(HostedPartition::is_unopened);
        keys.filter(is_unopened).collect()
    }

    /// Makes a request wait until each of these [unopened](Self::unopened) logs is open or cannot be opened, or until
    /// the timeout.
    #[cold]
    pub(crate) fn wait_until_open(
        &mut self,
        cx: &mut Context,
        request: RequestId,
        opening: Vec<LogKey>,
        timeout_ms: u64,
    ) {
        let wait_limit = WaitLimit {
            deadline_ms: Some(cx.now.elapsed_ms.saturating_add(timeout_ms)),
            connection: None,
        };
        let levels = opening.iter().map(|key| (*key, WaitTarget::Open));
        self.waiting.park(Waiter::Request(request), levels, wait_limit);
        cx.emit(ReplicaEvent::LogsNeeded(opening));
    }

    /// Makes a request wait until partitions reach their levels. None of `levels` may be reached already.
    pub(crate) fn wait(
        &mut self,
        request: RequestId,
        levels: SmallList<(LogKey, WaitTarget)>,
        wait_limit: WaitLimit,
    ) {
        self.waiting.park(Waiter::Request(request), levels, wait_limit);
    }

    /// Adds a partition to a fetch session, or removes it.
    pub(crate) fn watch(&mut self, session: i32, key: LogKey, remembers: bool) {
        self.fetches.watch(session, key, remembers);
        if !remembers {
            // The session may be evicted, and then no change would wake it.
            let idle = self.fetches.wake_idle_session(session);
            self.wake_fetches(idle);
        }
    }

    /// Whether a Fetch can wait for so many partitions, and end the wait of no other.
    pub(crate) fn has_capacity_to_watch(&self, partitions: usize) -> bool {
        self.fetches.has_capacity(partitions)
    }

    /// Most partitions that are remembered between the Fetches of consumers without sessions.
    pub(crate) fn kept_partitions_max(&self) -> usize {
        self.fetches.kept_keys_max()
    }

    /// Makes a Fetch wait until any of its partitions changes.
    pub(crate) fn wait_for_change(
        &mut self,
        cx: &mut Context,
        fetch: RequestId,
        partitions: Watched,
        deadline_ms: u64,
    ) {
        self.wake_idle();
        self.idle_seen = self.recent.now();
        self.wait_for_bytes(cx, fetch, partitions, 1, Reader::Idle, Some(deadline_ms));
    }

    /// The end of the wait of an idle follower's Fetch, which has this deadline.
    pub(crate) fn take_idle_turn(&self, cx: &Context, deadline_ms: u64) -> u64 {
        let now_ms = cx.now.elapsed_ms;
        let wait_ms = deadline_ms.saturating_sub(now_ms).min(idle_wait_ms_max(cx));
        self.idle_turns.lock().take(now_ms, wait_ms)
    }

    fn may_wake_idle(&self) -> bool {
        self.fetches.has_idle() && self.recent.has_changed_since(self.idle_seen)
    }

    fn wake_idle(&mut self) {
        if self.may_wake_idle() {
            self.wake_changed();
        }
    }

    /// Not inlined, so that the check in its caller stays small: every event of a shard makes it.
    #[inline(never)]
    fn wake_changed(&mut self) {
        let mut idle = SmallList::<RequestId>::new();
        for key in self.recent.since(self.idle_seen) {
            self.fetches.wake_idle(key, &mut idle);
        }
        self.idle_seen = self.recent.now();
        // They go first, so a client that has its acknowledgement never gets a repeated response without its record.
        for fetch in idle {
            self.woken.push_front(RequestWakeup::Settled(fetch, Vec::new()));
        }
    }

    /// Makes a Fetch wait until its `reader` can read `missing` more bytes in `partitions` together.
    #[inline]
    pub(crate) fn wait_for_bytes(
        &mut self,
        cx: &mut Context,
        fetch: RequestId,
        partitions: Watched,
        missing: u64,
        reader: Reader,
        deadline_ms: Option<u64>,
    ) {
        let wait_limit = WaitLimit {
            deadline_ms,
            connection: Some(fetch.connection),
        };
        let largest = self.fetches.park(fetch, partitions, missing, reader, wait_limit);
        if let Some(displaced) = largest
            && cx.config.memory_limit_bytes().is_some()
        {
            let until_ms = cx.now.elapsed_ms + DISPLACED_PAUSE_MS;
            cx.push(Effect::Throttle(displaced.connection, until_ms));
        }
        self.wake_fetches(largest);
    }

    /// Removes a Fetch from those that wait for bytes.
    pub(crate) fn end_wait_for_bytes(&mut self, fetch: RequestId) {
        self.fetches.cancel(fetch.connection, |waiting| *waiting == fetch);
    }

    /// Ends the waits for bytes of a connection's Fetches.
    pub(crate) fn wake_fetches_of(&mut self, connection: ConnectionId) {
        let fetches = self.fetches.wake_connection(connection);
        self.wake_fetches(fetches);
    }

    /// Drops the waiting requests of a closed connection.
    pub(crate) fn disconnect(&mut self, connection: ConnectionId) {
        self.waiting.disconnect(connection);
        self.fetches.disconnect(connection);
    }

    /// Ends the waits whose deadline has passed.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        let settled = self.waiting.expire(now_ms);
        self.settle(settled);
        let fetches = self.fetches.expire(now_ms);
        self.wake_fetches(fetches);
    }

    /// The earliest deadline of a wait; 0 if woken requests or markers are pending.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        earliest([
            (!self.woken.is_empty() || !self.markers.is_empty() || self.may_wake_idle()).then_some(0),
            self.waiting.next_deadline_ms(),
            self.fetches.next_deadline_ms(),
            self.fetching.next_deadline_ms(),
        ])
    }

    pub(crate) fn wake(&mut self, wake: RequestWakeup) {
        self.woken.push_back(wake);
    }

    pub(crate) fn take_wake(&mut self) -> Option<RequestWakeup> {
        self.wake_idle();
        self.woken.pop_front()
    }

    pub(super) fn settle(&mut self, settled: SmallList<CompletedWait>) {
        for (waiter, failed) in settled {
            self.wake(match waiter {
                Waiter::Request(request) => RequestWakeup::Settled(request, failed),
                Waiter::Marker(number) => {
                    let code = failed.first().map_or(ErrorCode::NONE, |(_, code)| *code);
                    RequestWakeup::MarkerSettled { number, code }
                }
                other => unreachable!("{other:?} does not wait in a shard"),
            });
        }
    }

    pub(super) fn wake_fetches(&mut self, fetches: impl IntoIterator<Item = RequestId>) {
        let wakes = fetches
            .into_iter()
            .map(|fetch| RequestWakeup::Settled(fetch, Vec::new()));
        self.woken.extend(wakes);
    }

    /// Fails the requests that wait for a partition with `code`, as the partition will not advance any more.
    pub(super) fn abandon(&mut self, key: LogKey, code: ErrorCode) {
        self.recent.note(key);
        let settled = self.waiting.fail(key, code);
        self.settle(settled);
        self.wake_readers(key);
    }

    /// Wakes the Fetch requests that wait for a partition, so that they read it again.
    pub(super) fn wake_readers(&mut self, key: LogKey) {
        let fetches = self.fetches.wake(key);
        self.wake_fetches(fetches);
    }
}
