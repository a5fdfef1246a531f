//! The partitions of this broker: each has a log, and this broker or another one as leader (Kafka: `ReplicaManager`).
//!
//! [`Replicas`] is the entry point. Request handlers and coordinators get a partition that this broker leads from
//! [`Replicas::leader`], append and read there, and wait for offsets with their [`Waiter`]. Its modules apply metadata
//! changes (`metadata`), open logs on demand (`opening`), end waits when logs advance (`progress`), do periodic work
//! (`sweep`), take partitions out of service (`faults`), find and repair damage (`scrubbing`, `repair`) and close all
//! logs at shutdown (`closing`). It knows no requests, groups or transactions.
//!
//! # Shards
//!
//! The partitions are divided among [`ReplicaShard`]s. A shard does the work for each record: appends, markers,
//! reads, I/O completions, the followers' progress, and the fetchers. For all else, it sends an event to [`Replicas`]
//! in the control plane. [`Replicas`] borrows a shard when it touches one of its partitions (`partitions`).
//!
//! # Replication
//!
//! The metadata makes a partition a leader or a follower. The fetches of its followers show a leader how far each has
//! copied ([`ReplicaShard::on_follower`], kept in `followers`); the smallest offset of the in-sync ones is the high
//! watermark ([`Partition::advance`]). `isr` asks the controller to change the ISR. `fetching` copies the logs of other
//! leaders. `integrity` keeps a replica that has lost records from harming the others, `refill` copies its oldest
//! segments back, `watchdog` makes a broker with a hung disk or without network step down, and `reports` informs the
//! controller. A request can wait for "written here" or for "below the high watermark" ([`WaitTarget`]).

mod append;
mod background_syncs;
mod backup_cut;
mod closing;
mod commit_syncs;
mod compaction_delay;
pub(crate) mod durability;
mod faults;
mod fetching;
mod followers;
mod growth;
mod health;
mod hosted;
mod idle_followers;
mod integrity;
mod isr;
mod leader_acks;
mod log_state;
mod maintenance;
mod markers;
mod metadata;
mod missing_start;
mod moves;
mod offset_reuse;
mod open_queue;
mod opening;
mod paced_syncs;
mod partition;
mod partitions;
mod producer_eviction;
mod progress;
mod recent_changes;
mod refill;
mod repair;
mod reports;
mod scrubbing;
mod shard;
mod shard_events;
mod standby;
mod sweep;
mod throttle;
mod tier;
mod topic_counters;
mod unreplicated;
mod watchdog;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

pub(crate) use append::AppendResult;
pub(crate) use backup_cut::PartitionCut;
use fetching::ReplicaFetchers;
pub(crate) use followers::FollowerPosition;
pub use health::StorageHealth;
use hosted::PartitionMap;
pub(crate) use hosted::{HostedPartition, OfflineReason, UnavailableReason};
pub(crate) use idle_followers::USUAL_WAIT_MS;
use isr::IsrUpdates;
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_storage::{LogKey, OpenFiles, ProducerState, TailCache};
pub(crate) use log_state::ReplicaLogState;
use maintenance::{MaintenanceSchedule, ShutdownPhase};
use moves::LogDirMoves;
use open_queue::OpenQueue;
pub(crate) use partition::{Marker, Partition, is_replicated};
use partitions::HostedPartitions;
pub(crate) use recent_changes::RecentChanges;
pub(crate) use repair::DamageCounts;
use repair::LogRepairs;
pub(crate) use repair::requests::{PROBE_EPOCH, REPAIR_EPOCH};
use scrubbing::Scrubber;
pub(crate) use shard::RequestWakeup;
pub(crate) use standby::is_local_topic;
use throttle::ReplicationThrottles;
pub use tier::TierMetrics;
pub(crate) use tier::offsets::{CompactionProgress, ReadPurpose};
use tier::{BlockCache, TierManager};
use topic_counters::TopicCounterMap;
pub(crate) use topic_counters::{LeaderAndIsrChanges, Traffic};

use crate::base::deadlines::earliest;
use crate::base::ids::Waiter;
use crate::base::leaf_mutex::LeafMutex;
use crate::config::{BrokerConfig, TopicConfig};
use crate::context::{Context, ContextView};
use crate::job::CheckpointEntry;
use crate::log_dirs::{IoQueueWatch, LogDirs, SpaceState};
use crate::state_memory::{MemoryLedger, MemoryShare};
use crate::waiting::{WaitForAll, WaitForBytes, WaitLimit, WaitTarget};
use crate::{ConnectionId, IoQueueId, RequestId, ShardId, Sharding};

/// How long a request waits for a log to be opened.
pub(crate) const OPEN_TIMEOUT_MS: u64 = 5_000;

/// The partitions of one shard, and the requests that wait for them.
pub(crate) struct ReplicaShard {
    id: ShardId,
    partitions: PartitionMap,
    /// Produces, Fetches and markers that wait for logs to open and for offsets.
    waiting: WaitForAll,
    /// Partitions with written records that a lease would acknowledge.
    awaiting_lease: BTreeSet<LogKey>,
    /// Fetches that wait for bytes.
    fetches: WaitForBytes<RequestId>,
    /// The number of the latest change in `recent` for which idle consumers and followers were woken.
    idle_seen: u64,
    idle_turns: LeafMutex<idle_followers::IdleTurns>,
    /// Requests whose wait is over.
    woken: VecDeque<RequestWakeup>,
    /// Markers that the control plane has queued since the shard's last event.
    markers: VecDeque<markers::QueuedMarker>,
    /// Recent changes, for fetch sessions.
    pub recent: RecentChanges,
    /// Copies logs from other brokers.
    fetching: ReplicaFetchers,
    /// The number of shards, which share the window to each leader and the throttles.
    shard_count: usize,
    /// See [`BrokerConfig::record_buffer_bytes`]; for all shards.
    record_buffer_bytes: usize,
    /// Partitions that the control plane waits for. It handles their failed writes itself, and is notified when they
    /// advance.
    watched: BTreeSet<LogKey>,
    /// The progress of this shard's work on each I/O queue.
    io_queues: BTreeMap<IoQueueId, IoQueueWatch>,
    /// The directories that are too full for producers, by their I/O queues.
    full: BTreeMap<IoQueueId, SpaceState>,
    /// Changes to the control plane's context that the shard's own context has not applied yet.
    view: Option<ContextView>,
    /// Whether the control plane has been notified that checkpoints are due.
    is_checkpoint_due: bool,
    /// See [`ReplicaShard::take_held_back`].
    has_held_back: bool,
    /// The earliest time at which the control plane is notified of a follower's fetch again.
    report_fetch_ms: u64,
    health_counters: health::HealthCounters,
    throttles: LeafMutex<ReplicationThrottles>,
    downloads: LeafMutex<BlockCache>,
    /// Whether the current event has read from the download cache.
    has_read_tier: Cell<bool>,
    tail: Arc<TailCache>,
}

/// The control plane's handle on all partitions of this broker (Kafka: `ReplicaManager`).
pub(crate) struct Replicas {
    partitions: HostedPartitions,
    /// Logs that are waiting to be opened.
    openings: OpenQueue,
    /// Partitions that left this broker while a job was opening their log.
    discarded: BTreeSet<LogKey>,
    /// Partitions that have come back, and wait until their earlier log is gone.
    returned: BTreeSet<LogKey>,
    dirs: LogDirs,
    /// Partitions on their way to another log directory.
    moves: LogDirMoves,
    /// The settings of topics, shared by their partitions and resolved when the first of them needs them.
    configs: BTreeMap<TopicId, Arc<TopicConfig>>,
    counter_map: TopicCounterMap,
    changes: LeaderAndIsrChanges,
    /// The control plane's requests and modules that wait for logs to open and for offsets.
    waiting: WaitForAll,
    /// Leaders to which a shard may have lost its connection.
    suspected_leaders: BTreeSet<BrokerId>,
    /// The control plane's context and the full directories, as last sent to the shards.
    sent_to_shards: Option<(ContextView, BTreeMap<IoQueueId, SpaceState>)>,
    /// The ISRs of the partitions that this broker leads.
    isrs: IsrUpdates,
    /// The checkpoint entries of logs that are being opened.
    checkpointed: BTreeMap<LogKey, CheckpointEntry>,
    scrubber: Scrubber,
    producer_eviction: producer_eviction::ProducerEviction,
    repairs: LogRepairs,
    refills: missing_start::LogRefills,
    reports: reports::PendingReports,
    watchdog: watchdog::Watchdog,
    maintenance: MaintenanceSchedule,
    background_syncs: background_syncs::BackgroundSyncs,
    paced_syncs: paced_syncs::PacedSyncs,
    tiers: TierManager,
    closing: ShutdownPhase,
    /// Whether the logs on the disks have been matched to their partitions. In a cluster, that waits for the broker's
    /// registration.
    has_begun: bool,
    open_files: Arc<OpenFiles>,
}

impl Replicas {
    /// Creates an instance without partitions. [`Replicas::begin`] adds them.
    pub(crate) fn new(
        dirs: LogDirs,
        config: &BrokerConfig,
        memory: &MemoryLedger,
        sharding: Sharding,
    ) -> Replicas {
        let (tiers, throttles) = (TierManager::default(), LeafMutex::default());
        let buffer_bytes = config.record_buffer_bytes();
        let idle_turns = LeafMutex::default();
        let shard = |id| {
            ReplicaShard::new(
                id,
                sharding,
                buffer_bytes,
                memory,
                LeafMutex::clone(&throttles),
                LeafMutex::clone(&idle_turns),
                tiers.cache(),
            )
        };
        Replicas {
            partitions: HostedPartitions::new(sharding, shard),
            openings: OpenQueue::default(),
            discarded: BTreeSet::new(),
            returned: BTreeSet::new(),
            dirs,
            moves: LogDirMoves::default(),
            configs: BTreeMap::new(),
            counter_map: TopicCounterMap::new(memory.meter_of(MemoryShare::Producers)),
            changes: LeaderAndIsrChanges::default(),
            waiting: WaitForAll::default(),
            suspected_leaders: BTreeSet::new(),
            sent_to_shards: None,
            isrs: IsrUpdates::default(),
            checkpointed: BTreeMap::new(),
            scrubber: Scrubber::default(),
            producer_eviction: Default::default(),
            repairs: LogRepairs::default(),
            refills: Default::default(),
            reports: Default::default(),
            watchdog: Default::default(),
            maintenance: MaintenanceSchedule::new(),
            background_syncs: Default::default(),
            paced_syncs: Default::default(),
            tiers,
            closing: ShutdownPhase::No,
            has_begun: false,
            open_files: Arc::new(OpenFiles::new(config.open_files_max)),
        }
    }

    pub(crate) fn dirs(&self) -> &LogDirs {
        &self.dirs
    }

    pub(crate) fn dirs_mut(&mut self) -> &mut LogDirs {
        &mut self.dirs
    }

    // ---- shards

    pub(crate) fn sharding(&self) -> Sharding {
        self.partitions.sharding()
    }

    /// The shard of a partition. It is borrowed until the event is over.
    pub(crate) fn shard_of(&self, key: &LogKey) -> &ReplicaShard {
        self.partitions.shard_of(key)
    }

    pub(crate) fn shard_of_mut(&mut self, key: &LogKey) -> &mut ReplicaShard {
        self.partitions.shard_of_mut(key)
    }

    pub(crate) fn shards(&self) -> &HostedPartitions {
        &self.partitions
    }

    pub(crate) fn shards_mut(&mut self) -> &mut HostedPartitions {
        &mut self.partitions
    }

    /// Sends the shards the changes to the control plane's context and to the log directories. Call it at the end of
    /// each event.
    pub(crate) fn update_shards(&mut self, cx: &Context) {
        let full = self.dirs.iter().filter(|disk| !disk.space_state.has_space());
        let full: BTreeMap<IoQueueId, SpaceState> =
            full.map(|disk| (disk.io_queue, disk.space_state)).collect();
        if (self.sent_to_shards.as_ref()).is_some_and(|(view, known)| cx.matches(view) && *known == full) {
            return;
        }
        for shard in self.partitions.shards_mut() {
            shard.view = Some(cx.view());
            for io_queue in full.keys().filter(|io_queue| !shard.full.contains_key(io_queue)) {
                shard.io_queues.entry(*io_queue).or_default().on_full();
            }
            shard.full.clone_from(&full);
        }
        self.sent_to_shards = Some((cx.view(), full));
    }

    // ---- partitions

    /// A partition that this broker leads and serves.
    pub(crate) fn leader(&self, key: &LogKey) -> Result<&Partition, ErrorCode> {
        self.shard_of(key).leader(key)
    }

    /// A partition that this broker serves, as leader or follower.
    pub(crate) fn replica(&self, key: &LogKey) -> Result<&Partition, ErrorCode> {
        self.partitions.online(key).map_err(UnavailableReason::code)
    }

    /// Transactions that were open when the log of a partition was opened; each is returned once.
    pub(crate) fn take_left_open(&mut self, key: LogKey) -> Vec<ProducerState> {
        let partition = self.leader_mut(&key);
        partition.map_or_else(
            |_| Vec::new(),
            |partition| std::mem::take(&mut partition.left_open),
        )
    }

    /// Like [`Replicas::leader`], for changes.
    pub(crate) fn leader_mut(&mut self, key: &LogKey) -> Result<&mut Partition, ErrorCode> {
        self.shard_of_mut(key).leader_mut(key)
    }

    /// The state of a partition of this broker, as leader or follower.
    pub(crate) fn get(&self, key: &LogKey) -> Option<&HostedPartition> {
        self.partitions.get(key)
    }

    /// The partitions of this broker after `after`, or all.
    pub(crate) fn iter_after(
        &self,
        after: Option<LogKey>,
    ) -> impl Iterator<Item = (&LogKey, &HostedPartition)> {
        self.partitions.iter_after(after)
    }

    /// The metrics of topics with open logs.
    pub(crate) fn counter_map(&self) -> &TopicCounterMap {
        &self.counter_map
    }

    /// The number of partitions that are out of service and have no open log, for each topic that has any.
    pub(crate) fn failed(&self) -> &BTreeMap<TopicId, usize> {
        self.partitions.failed()
    }

    /// Counts of leader and ISR changes of partitions that this broker leads.
    pub(crate) fn changes(&self) -> LeaderAndIsrChanges {
        self.changes
    }

    /// The number of logs that are being opened.
    pub(crate) fn opening(&self) -> usize {
        self.partitions.opening()
    }

    /// Whether logs are being opened or wait for that.
    pub(crate) fn is_opening(&self) -> bool {
        self.partitions.opening() > 0 || !self.openings.is_empty()
    }

    /// Whether the connection to a leader that this broker fetches from has just failed. Most likely the leader is
    /// gone, and the controller is about to elect another.
    pub(crate) fn has_lost(&self, leader: BrokerId) -> bool {
        let has_lost = |shard: &ReplicaShard| shard.fetching.has_lost(leader);
        self.suspected_leaders.contains(&leader) && self.partitions.shards().any(has_lost)
    }

    /// Bytes of the newest batches of all logs, which are kept in memory.
    pub(crate) fn tail_bytes(&self) -> usize {
        self.partitions.shards().map(|shard| shard.tail.bytes()).sum()
    }

    // ---- waiting

    /// Makes `waiter` wait until partitions reach their levels, with one `Notification::Settled` at the end. None of
    /// `levels` may be reached already.
    pub(crate) fn wait(&mut self, waiter: Waiter, levels: Vec<(LogKey, WaitTarget)>, wait_limit: WaitLimit) {
        for (key, _) in &levels {
            self.watch(*key);
        }
        self.waiting.park(waiter, levels, wait_limit);
    }

    /// Asks for a `Notification::Committed` when a partition advances the next time. Internal topics get one for each commit.
    pub(crate) fn watch(&mut self, key: LogKey) {
        let shard = self.shard_of_mut(&key);
        if shard.partitions.get(&key).is_some() {
            shard.watched.insert(key);
        }
    }

    /// Drops the waiting requests of a closed connection.
    pub(crate) fn disconnect(&mut self, connection: ConnectionId) {
        self.waiting.disconnect(connection);
    }

    /// Reports the waits whose deadline has passed.
    pub(crate) fn expire(&mut self, cx: &mut Context) {
        for settled in self.waiting.expire(cx.now.elapsed_ms) {
            cx.settle(settled);
        }
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        earliest([
            self.waiting.next_deadline_ms(),
            self.isrs.next_deadline_ms(),
            self.background_syncs.next_deadline_ms(),
            self.paced_syncs.next_deadline_ms(),
            self.tiers.next_deadline_ms(),
            self.moves.next_deadline_ms(),
            self.scrubber.next_deadline_ms(),
            self.repairs.next_deadline_ms(),
            Some(self.maintenance.next_deadline_ms()),
            Some(self.dirs.next_check_ms()),
        ])
    }

    /// Fails all waiters of a partition with `code`, as the partition will not advance any more.
    fn abandon(&mut self, cx: &mut Context, key: LogKey, code: ErrorCode) {
        for settled in self.waiting.fail(key, code) {
            cx.settle(settled);
        }
        self.shard_of_mut(&key).abandon(key, code);
    }
}
