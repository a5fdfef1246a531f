//! One partition on this broker: its log, its role, its high watermark, and what may be read.
//!
//! Invariant: log start offset <= last stable offset <= high watermark <= log end offset.
//!
//! A replica has a record once it is written to the page cache, or synced if the topic asks for that
//! ([`Log::acknowledged_end`]). The record is committed once all in-sync replicas have it, and it is synced if there is
//! only one (`commit_syncs`). The high watermark is the end of these records. The leader computes it from the fetches of its followers, and sends it in its responses.
//!
//! Records come from producers (`producing`), from the leader (`following`), or from another cluster (`mirroring`).

mod following;
mod mirroring;
mod producing;
mod sync_state;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use klamm_protocol::ids::BrokerId;
use klamm_protocol::record::Batch;
use klamm_protocol::standby::DrillMode;
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_storage::bug::PlantedBug;
use klamm_storage::sys::Shortage;
use klamm_storage::{
    AppendError, CompactJob, IoCompletion, IoJob, Log, LogKey, LogProgress, LogRead, ProducerState, ReadError,
};

pub(crate) use self::following::FollowerAppend;
use self::producing::PendingTransaction;
use crate::config::TopicConfig;
use crate::job::{CheckpointEntry, LogName, topic_tag};
use crate::metadata::internal_topics::is_internal;
use crate::replica::compaction_delay::CompactionDelay;
use crate::replica::followers::{ClusterView, Followers};
use crate::replica::integrity::LogIntegrity;
use crate::replica::leader_acks::LeaderAcks;
use crate::replica::offset_reuse::EpochLoss;
use crate::replica::topic_counters::{PartitionCounters, PartitionGauges};
use crate::{IoQueueId, Now};

/// The role of this broker for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It serves producers and consumers.
    Leader,
    /// Another broker leads, and this one copies its log.
    Follower,
}

pub(crate) struct Partition {
    pub role: Role,
    /// The topic's name, for log lines.
    pub topic: Str,
    /// The I/O queue of its log directory, and that directory's id.
    pub io_queue: IoQueueId,
    pub directory: Uuid,
    pub leader_epoch: i32,
    /// The number of replicas, and of in-sync ones, this broker included.
    pub replicas: usize,
    /// The numbers of replicas that a reassignment is adding and removing.
    adding: usize,
    removing: usize,
    pub in_sync_replicas: usize,
    /// Whether a setting of the topic or the brokers has a value for `min.insync.replicas`.
    pub is_min_isr_set: bool,
    /// [`klamm_consensus::PartitionState::safe_min_isr`], which holds without such a setting.
    safe_min_isr: usize,
    /// Grows with every change of the replicas. AlterPartition requests carry it.
    pub partition_epoch: i32,
    /// The state of the followers, if this broker leads.
    pub followers: Followers,
    pub integrity: LogIntegrity,
    pub leader_acks: LeaderAcks,
    /// Whether its disk hangs, and the other replicas can go on without it. Then it serves nothing, whatever its role.
    pub is_stepping_down: bool,
    /// The log end offset when this broker became leader in this epoch.
    epoch_start: i64,
    /// Whether it was elected although it may lack committed records, as after a power cut of all replicas.
    pub leads_after_loss: bool,
    pub epoch_loss: EpochLoss,
    pub config: Arc<TopicConfig>,
    /// Set in a standby, which takes no records from producers: a failover may truncate the log or abort transactions from
    /// this offset on. So those records are neither compacted nor tiered.
    pub settled_end: Option<i64>,
    /// In a standby, the mode of its drill.
    pub drill: Option<DrillMode>,
    compaction_delay: CompactionDelay,
    pub log: Log,
    /// The part of the partition in the remote tier. It precedes or overlaps the local log.
    pub(super) tier: Option<Box<PartitionTierState>>,
    /// Its contribution to the metrics of its topic.
    pub counters: PartitionCounters,
    /// Whether a request waits until all replicas have deleted records.
    pub is_deletion_awaited: bool,
    /// When the next sync is scheduled (`flush.ms`).
    pub flush_ms: Option<u64>,
    pub background_sync: sync_state::BackgroundSyncState,
    /// A commit or a reader waits for a sync of the records below this offset.
    pub sync_awaited_end: i64,
    /// Whether the sync for its next commit is queued in `paced_syncs`.
    pub has_paced_sync: bool,
    /// Transactions that were open when the log was opened. With several replicas, another one may have their
    /// markers.
    pub left_open: Vec<ProducerState>,
    /// Producers whose transactions are about to begin in this partition: the coordinator has verified them, or the
    /// verification is pending.
    beginning: BTreeMap<i64, PendingTransaction>,
    high_watermark: i64,
    /// The leader's high watermark and log start offset, from its latest response to this follower.
    leader_high_watermark: i64,
    leader_log_start: i64,
    /// [`Partition::replicated_end`] of the leader, from its latest response in this epoch; -1 without one.
    pub leader_replicated_end: i64,
    /// The log has all tombstones and markers from this offset on. Earlier ones may have been removed: before the log
    /// was opened, in the log that it was copied from, or by a compaction. Below this offset, the recorded start of a
    /// leader epoch may also be later than the real one.
    pub expirable_end: i64,
    /// The high watermark when the leader epoch began; cleared once records of that leader are appended. The leader may
    /// never have had the records above it.
    pub unproven_from: Option<i64>,
    /// The latest leader epoch in which this follower has fetched into an empty log.
    pub copied_in_epoch: Option<i32>,
    /// The leader's high watermark in its first response to this follower.
    pub backlog_end: Option<i64>,
    /// The end of what this replica had written at the latest check.
    written_seen: i64,
    /// [`Partition::fetchable_end`] at the latest check.
    fetchable_seen: i64,
    /// Batches that are not yet below the high watermark: end offset and bytes, in order.
    uncommitted: VecDeque<(i64, u64)>,
    /// The last stable offset that read_committed consumers know, and the bytes that were committed since.
    stable_seen: i64,
    /// When the last stable offset last moved or was at the high watermark, in elapsed milliseconds.
    stable_ms: u64,
    unstable_bytes: u64,
}

/// The tier of an open partition.
pub(super) struct PartitionTierState {
    /// The tier's state as committed in the metadata.
    pub committed: klamm_consensus::PartitionTier,
    /// A leader epoch, and the log start offset that DeleteRecords has asked for in it. In a later epoch, other
    /// records may have these offsets.
    pub requested_start: (i32, i64),
    /// The end of the newest committed object that this broker has checked in its own bucket.
    pub seen_end: i64,
}

/// A transaction marker for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Marker {
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub commit: bool,
    pub coordinator_epoch: i32,
    /// Whether the epoch is above that of the transaction (KIP-890).
    pub epoch_bumped: bool,
}

/// The offsets and the timestamp that an appended batch got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AppendInfo {
    pub base_offset: i64,
    pub last_offset: i64,
    /// -1 if the records keep their producer's timestamps.
    pub log_append_time_ms: i64,
}

/// The effects of an I/O completion on a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IoOutcome {
    /// Appends from this offset on have failed. Later records will get the same offsets.
    pub lost_from: Option<i64>,
    /// The resource that ran out, if work has to be retried.
    pub short: Option<Shortage>,
    /// The log directory failed, for this reason.
    pub offline: Option<String>,
}

/// The offsets that a partition has reached, and the bytes that became readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OffsetProgress {
    /// The end of what this replica has written.
    pub written: i64,
    /// Whether followers can fetch more.
    pub is_written: bool,
    /// Whether the high watermark has advanced.
    pub is_committed: bool,
    pub high_watermark: i64,
    /// Bytes that became readable for consumers.
    pub bytes: u64,
    /// Bytes that became readable for read_committed consumers.
    pub stable_bytes: u64,
}

impl Partition {
    /// Takes over a log that was just opened. If this is the only replica, all recovered records count as committed, as
    /// no other broker knows more. Otherwise the high watermark comes from the checkpoint, until the leader or the
    /// followers know better.
    pub(crate) fn new(
        topic: Str,
        (io_queue, directory): (IoQueueId, Uuid),
        state: &klamm_consensus::PartitionState,
        (broker, now_ms): (BrokerId, u64),
        config: Arc<TopicConfig>,
        counters: PartitionCounters,
        (log, checkpointed): (Log, i64),
    ) -> Self {
        let (start, end) = (log.log_start_offset(), log.log_end_offset());
        let high_watermark = match state.replicas.len() {
            1 => end,
            _ => checkpointed.clamp(start, end),
        };
        // The coordinators of a mirror's transactions are in another cluster, and may still end them.
        let left_open = match !config.is_mirror && log.last_stable_offset(end) < end {
            true => log.open_transactions().collect(),
            false => Vec::new(),
        };
        let mut partition = Partition {
            role: Role::Follower,
            topic,
            io_queue,
            directory,
            leader_epoch: -1,
            replicas: 0,
            adding: 0,
            removing: 0,
            in_sync_replicas: 0,
            is_min_isr_set: true,
            safe_min_isr: 1,
            stable_ms: 0,
            partition_epoch: -1,
            followers: Followers::default(),
            integrity: LogIntegrity::default(),
            leader_acks: LeaderAcks::default(),
            is_stepping_down: false,
            epoch_start: end,
            leads_after_loss: false,
            epoch_loss: EpochLoss::default(),
            settled_end: None,
            drill: None,
            compaction_delay: CompactionDelay::default(),
            config,
            high_watermark,
            leader_high_watermark: high_watermark,
            // Not the log's own start: the segments before that may be missing, and not deleted.
            leader_log_start: 0,
            leader_replicated_end: -1,
            expirable_end: end,
            unproven_from: None,
            copied_in_epoch: None,
            backlog_end: None,
            written_seen: end,
            fetchable_seen: end,
            log,
            counters,
            tier: None,
            is_deletion_awaited: false,
            flush_ms: None,
            background_sync: Default::default(),
            sync_awaited_end: 0,
            has_paced_sync: false,
            left_open,
            beginning: BTreeMap::new(),
            // The size of these records does not matter: any number above 0 wakes readers.
            uncommitted: VecDeque::from_iter((high_watermark < end).then_some((end, 1))),
            stable_seen: -1,
            unstable_bytes: 0,
        };
        partition.follow_metadata(state, broker, now_ms);
        partition
    }

    /// The smallest ISR for a write with acks=all; never more than there are replicas (Kafka:
    /// `Partition.effectiveMinIsr`). Unlike in Kafka, those that a reassignment adds do not count: a partition with one
    /// replica would refuse records for as long as it is copied. The controller chooses eligible replicas by the same
    /// rule.
    pub(crate) fn in_sync_replicas_min(&self) -> usize {
        let settled = self.replicas.saturating_sub(self.adding).max(1);
        if self.is_min_isr_set {
            settled.min(self.config.min_insync_replicas as usize)
        } else {
            settled.min(self.safe_min_isr)
        }
    }

    /// The number of replicas once a reassignment has ended.
    pub(super) fn target_replicas(&self) -> usize {
        self.replicas.saturating_sub(self.removing)
    }

    /// Applies the metadata of the replicas. Returns whether the role of this broker (`broker`) has changed.
    pub(crate) fn follow_metadata(
        &mut self,
        state: &klamm_consensus::PartitionState,
        broker: BrokerId,
        now_ms: u64,
    ) -> bool {
        if state.partition_epoch < self.partition_epoch {
            return false;
        }
        debug_assert!(state.leader_epoch >= self.leader_epoch, "leader epochs only grow");
        let is_new_epoch = state.leader_epoch != self.leader_epoch;
        if is_new_epoch {
            self.leader_replicated_end = -1;
            self.integrity.on_new_epoch();
            self.leads_after_loss = state.is_recovering && state.leader == broker;
            self.epoch_loss.began_ms = now_ms;
            self.epoch_loss.has_appended = false;
            self.unproven_from = Some(self.high_watermark);
        }
        self.leader_epoch = state.leader_epoch;
        self.partition_epoch = state.partition_epoch;
        self.replicas = state.replicas.len();
        self.adding = state.adding().len();
        self.removing = state.removing().len();
        self.in_sync_replicas = state.isr.len();
        self.safe_min_isr = state.safe_min_isr();
        self.log.set_replicated(is_replicated(state));
        let role = if state.leader == broker && !self.lacks_tier(state) && self.log.loss().is_none() {
            Role::Leader
        } else {
            Role::Follower
        };
        let before = std::mem::replace(&mut self.role, role);
        match role {
            Role::Leader => {
                if is_new_epoch {
                    self.epoch_start = self.log.log_end_offset();
                }
                self.log.assign_leader_epoch(state.leader_epoch);
                self.followers.follow(state, broker, is_new_epoch, now_ms);
            }
            Role::Follower => {
                self.log.forget_empty_epochs();
                self.followers.clear();
                self.beginning.clear();
            }
        }
        debug_assert!(
            !self.leads() || (self.log.loss().is_none() && state.isr.contains(&broker)),
            "a leader is in its ISR, and lacks no record after its first one"
        );
        self.update_metrics();
        self.check_invariants();
        before != role
    }

    /// Call it after a change of the role, the log's ends or the high watermark.
    fn check_invariants(&self) {
        let offsets = || {
            [
                self.log.log_start_offset(),
                self.high_watermark,
                self.log.log_end_offset(),
            ]
        };
        debug_assert!(
            offsets().is_sorted() || self.log.is_offline(),
            "log start offset <= high watermark <= log end offset: {:?}",
            offsets()
        );
        debug_assert!(
            self.leads() || (self.followers.is_empty() && self.beginning.is_empty()),
            "only a leader tracks followers, and transactions that begin"
        );
        debug_assert!(
            (self.uncommitted.front()).is_none_or(|(end, _)| *end > self.high_watermark),
            "no uncommitted batch ends below the high watermark"
        );
    }

    /// See [`is_replicated`].
    pub(crate) fn is_replicated(&self) -> bool {
        self.replicas > self.adding + 1
    }

    /// Whether it belongs to a standby that no drill has opened.
    pub(crate) fn is_read_only(&self) -> bool {
        self.settled_end.is_some() && self.drill != Some(DrillMode::Open)
    }

    /// Whether this cluster's coordinators end its transactions, unlike those of a mirror or a standby.
    pub(crate) fn has_own_transactions(&self) -> bool {
        !self.config.is_mirror && !self.is_read_only()
    }

    pub(crate) fn leads(&self) -> bool {
        self.role == Role::Leader
    }

    /// Whether this replica serves requests as the leader.
    pub(crate) fn serves(&self) -> bool {
        self.leads() && !self.is_stepping_down
    }

    /// The end of what this replica has written, as durably as the topic asks.
    pub(crate) fn written(&self) -> i64 {
        self.log.acknowledged_end().max(self.high_watermark)
    }

    /// The end of what followers may fetch. It includes records that wait for a sync here, so that all replicas sync at the
    /// same time. A leader that loses them in a power cut returns in a new epoch.
    pub(crate) fn fetchable_end(&self) -> i64 {
        self.log.written_end().max(self.high_watermark)
    }

    /// The end of what every in-sync replica has. Consumers read nothing beyond it.
    pub(crate) fn high_watermark(&self) -> i64 {
        self.high_watermark
    }

    /// The end of what every replica is known to have; -1 if that is unknown. Compaction keeps tombstones and markers
    /// from here on.
    ///
    /// Nothing is known of a replica outside the ISR, not even that it still has what it once fetched: it may have had
    /// a power failure. A follower uses the value from the leader's response, as its own metadata may show an ISR that
    /// has shrunk since.
    ///
    /// With a tier, tombstones and markers stay on the disk in any case: the tier may have the records that they apply
    /// to.
    pub(crate) fn replicated_end(&self) -> i64 {
        match self.role {
            _ if self.is_tiered() => -1,
            _ if self.in_sync_replicas < self.replicas => -1,
            Role::Leader => self.high_watermark,
            Role::Follower => self.leader_replicated_end.min(self.high_watermark),
        }
    }

    /// The end of what read_committed consumers may read: no record below it belongs to an open transaction.
    pub(crate) fn last_stable_offset(&self) -> i64 {
        self.log.last_stable_offset(self.high_watermark)
    }

    /// Updates the partition's metrics. Call it when the role, the ISR, the settings or the high watermark have
    /// changed. Changes of the log need no call: each ends in `on_log_done`, which calls it.
    pub(crate) fn update_metrics(&mut self) {
        // Timestamps of records cannot tell how old a transaction is: a producer may write old ones.
        let is_held_back = self.leads() && self.last_stable_offset() < self.high_watermark;
        self.counters.set(PartitionGauges {
            log_bytes: self.log.size_bytes(),
            is_offline: self.log.is_offline(),
            is_under_min_isr: self.leads() && self.in_sync_replicas < self.in_sync_replicas_min(),
            held_back_ms: is_held_back.then_some(self.stable_ms),
        });
    }

    /// Checks the leader epoch that a client sends, -1 for none.
    pub(crate) fn check_epoch(&self, known_epoch: i32) -> Result<(), ErrorCode> {
        match known_epoch {
            -1 => Ok(()),
            epoch if epoch < self.leader_epoch => Err(ErrorCode::FENCED_LEADER_EPOCH),
            epoch if epoch > self.leader_epoch => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
            _ => Ok(()),
        }
    }

    /// Appends a batch unchanged.
    pub(crate) fn append(
        &mut self,
        batch: Batch,
        now_ms: i64,
        jobs: &mut Vec<IoJob>,
    ) -> Result<AppendInfo, ErrorCode> {
        // Records that the leader lacks would make the replicas differ at the same offset and epoch.
        assert!(self.leads(), "only a leader gives offsets to records");
        let bytes = batch.size() as u64;
        let appended = self
            .log
            .append_slice(&mut [batch], self.leader_epoch, now_ms, jobs)
            .map_err(|error| code_of_append(&error))?;
        self.uncommitted.push_back((appended.last_offset + 1, bytes));
        Ok(AppendInfo {
            base_offset: appended.first_offset,
            last_offset: appended.last_offset,
            log_append_time_ms: -1,
        })
    }

    /// Handles an I/O completion for the partition's log.
    pub(crate) fn on_log_done(&mut self, done: IoCompletion, jobs: &mut Vec<IoJob>) -> IoOutcome {
        let LogProgress {
            lost_from,
            offline,
            short,
            ..
        } = self.log.on_done(done, jobs);
        if self.leads() {
            // If the first write of this epoch has failed, the log has forgotten the epoch. But a follower needs it to
            // find where its own log diverges.
            self.log.assign_leader_epoch(self.leader_epoch);
            self.epoch_start = self.epoch_start.min(self.log.log_end_offset());
        }
        self.update_metrics();
        let offline = self.log.offline_reason().filter(|_| offline).map(str::to_owned);
        if let Some(lost_from) = lost_from {
            debug_assert!(
                lost_from >= self.high_watermark || offline.is_some(),
                "a failed write loses no committed record"
            );
            self.uncommitted.retain(|(end, _)| *end <= lost_from);
            self.leader_acks.truncate(lost_from);
        }
        // A truncation inside a batch removes all of it.
        let end = self.log.log_end_offset();
        self.stable_seen = self.stable_seen.min(end);
        if !self.leads() {
            self.high_watermark = self.high_watermark.min(end);
        } else if end < self.high_watermark && !self.log.is_offline() {
            // A leader truncates for the rewind of a standby.
            self.on_truncated();
        }
        self.check_invariants();
        IoOutcome {
            lost_from,
            short,
            offline,
        }
    }

    /// Updates the end of what is written and the high watermark; `None` if neither has grown.
    pub(crate) fn advance(&mut self, view: ClusterView<'_>) -> Option<OffsetProgress> {
        let written = self.log.acknowledged_end();
        assert!(
            written <= self.log.log_end_offset(),
            "nothing is written beyond the log end offset"
        );
        let fetchable_before = std::mem::replace(&mut self.fetchable_seen, self.log.written_end());
        let is_written = self.fetchable_seen > fetchable_before;
        if is_written {
            self.followers.on_leader_appended(fetchable_before, view.now_ms);
        }
        let has_grown = is_written || written > self.written_seen;
        self.written_seen = written;
        let committed = match self.role {
            Role::Follower => self.leader_high_watermark.min(written).max(self.high_watermark),
            // With too few in-sync replicas the high watermark stands still: a record that few replicas have must not
            // count as committed (KIP-966).
            Role::Leader
                if self.in_sync_replicas < self.in_sync_replicas_min()
                    && !PlantedBug::IgnoredMinIsr.is_on() =>
            {
                self.high_watermark
            }
            Role::Leader if view.is_held => self.high_watermark,
            Role::Leader if view.syncs_lone_commits && self.commits_alone() => {
                let synced = written.min(self.log.recovery_point());
                self.followers.min_end_offset(synced, view)
            }
            Role::Leader => self.followers.min_end_offset(written, view),
        };
        // Records in the tier were committed, even if a new leader's high watermark is still below them.
        let tiered = self
            .pointer()
            .filter(|_| self.leads())
            .map_or(0, |pointer| pointer.end);
        let committed = committed.max(tiered.min(written));
        if committed <= self.high_watermark {
            return has_grown.then_some(OffsetProgress {
                written,
                is_written,
                is_committed: false,
                high_watermark: self.high_watermark,
                bytes: 0,
                stable_bytes: 0,
            });
        }
        let committed_before = std::mem::replace(&mut self.high_watermark, committed);
        debug_assert!(committed <= written, "a committed record is written");
        self.log.on_high_watermark(committed);
        let mut bytes = 0;
        while let Some(&(end, size)) = self.uncommitted.front()
            && end <= committed
        {
            bytes += size;
            self.uncommitted.pop_front();
        }
        self.unstable_bytes += bytes;
        self.check_invariants();
        let last_stable_offset = self.last_stable_offset();
        debug_assert!(last_stable_offset <= committed, "a stable record is committed");
        if last_stable_offset > self.stable_seen || last_stable_offset >= committed_before {
            self.stable_ms = view.now_ms;
        }
        self.update_metrics();
        let mut stable_bytes = 0;
        if last_stable_offset > self.stable_seen {
            // Counts all bytes that were committed since the last time, even if some of them belong to a transaction
            // that is still open. Then a waiting read_committed Fetch is woken too early, and responds with fewer
            // bytes.
            self.stable_seen = last_stable_offset;
            stable_bytes = std::mem::take(&mut self.unstable_bytes);
        }
        Some(OffsetProgress {
            written,
            is_written,
            is_committed: true,
            high_watermark: committed,
            bytes,
            stable_bytes,
        })
    }

    /// The offset before which no live replica has records (Kafka: `Partition.lowWatermarkIfLeader`).
    pub(crate) fn low_watermark(&self, view: ClusterView<'_>) -> i64 {
        self.followers.min_start_offset(self.durable_start(), view)
    }

    /// The ISR as it should be, with broker epochs; `None` if it is right. `own` is this broker and its epoch.
    pub(crate) fn desired_isr(
        &self,
        own: (BrokerId, i64),
        view: ClusterView<'_>,
    ) -> Option<Vec<(BrokerId, i64)>> {
        if !self.leads() || self.followers.is_empty() {
            return None;
        }
        let written = self.log.acknowledged_end();
        // With fewer in-sync replicas, another leader would refuse records too.
        if !(view.has_space)(own.0, self.directory)
            && let Some(successors) = self.followers.successors(written, view)
            && successors.len() >= self.in_sync_replicas_min()
        {
            return Some(successors);
        }
        // Followers that have records which this leader lacks take over.
        if let Some(missing) = self.log.missing_start()
            && let Some(successors) = self.followers.starting_before(missing.end, view)
        {
            return Some(successors);
        }
        // Coordinators go on in the reserve of a full disk, for which they need enough replicas.
        let view = match self.in_sync_replicas < self.in_sync_replicas_min() && is_internal(&self.topic) {
            true => ClusterView {
                has_space: &|_, _| true,
                ..view
            },
            false => view,
        };
        self.followers
            .desired_isr(own, written, self.high_watermark, self.epoch_start, view)
    }

    /// Whether this leader was elected so recently that it may not know the high watermark yet (KIP-207).
    pub(crate) fn is_catching_up(&self) -> bool {
        self.leads() && self.high_watermark < self.epoch_start && !self.followers.is_empty()
    }

    /// Where this log diverges from that of a reader. The reader has everything below `offset`, and its last record is
    /// from `last_epoch`. `None` if the logs agree (KIP-595).
    ///
    /// # Errors
    /// OFFSET_OUT_OF_RANGE if this log knows no such epoch.
    pub(crate) fn diverges(&self, offset: i64, last_epoch: i32) -> Result<Option<(i32, i64)>, ErrorCode> {
        if last_epoch < 0 || PlantedBug::IgnoredDivergence.is_on() {
            return Ok(None);
        }
        let (epoch, end_offset) = self
            .log
            .end_offset_for_epoch(last_epoch)
            .ok_or(ErrorCode::OFFSET_OUT_OF_RANGE)?;
        Ok((epoch < last_epoch || end_offset < offset).then_some((epoch, end_offset)))
    }

    /// The partition's entries in the checkpoints.
    pub(crate) fn points(&self) -> CheckpointEntry {
        CheckpointEntry {
            recovery_point: self.log.recovery_point(),
            log_start_offset: self.log.checkpointed_start(),
            high_watermark: self.high_watermark,
            acknowledged_end: self.leader_acks.acknowledged_end(),
            compacted_to: self.log.compacted_to(),
            topic: topic_tag(self.log.key().topic_id),
        }
    }

    /// The name of its log, from which the directory's name is made.
    pub(crate) fn log_name(&self, key: LogKey) -> LogName {
        (self.topic.to_string(), key.partition)
    }

    /// Reads records below `bound`.
    pub(crate) fn read(
        &self,
        from: i64,
        bound: i64,
        max_bytes: usize,
        at_least_one: bool,
    ) -> Result<LogRead, ErrorCode> {
        self.log
            .read(from, bound, max_bytes, at_least_one)
            .map_err(|error| match error {
                ReadError::OutOfRange { .. } => ErrorCode::OFFSET_OUT_OF_RANGE,
                ReadError::Gone => ErrorCode::NOT_LEADER_OR_FOLLOWER,
                ReadError::Offline(_) | ReadError::Damaged { .. } | ReadError::Io(_) => {
                    ErrorCode::KAFKA_STORAGE_ERROR
                }
            })
    }

    /// Applies retention unless the partition `keeps_records`, and starts the syncs that are due.
    pub(crate) fn retain(&mut self, now_ms: i64, keeps_records: bool, jobs: &mut Vec<IoJob>) {
        let end = match keeps_records {
            true => self.log.log_start_offset().min(self.high_watermark),
            false => self.high_watermark,
        };
        self.log.retain(now_ms, end, jobs);
        self.erase_deleted(now_ms, jobs);
        let expiration_ms = self.log.config().producer_expiration_ms;
        self.beginning
            .retain(|_, beginning| now_ms.saturating_sub(beginning.since_ms) < expiration_ms);
    }

    /// The next compaction of the log, if its topic asks for compaction and one is due. It spares the records of the last `delay_ms`.
    pub(crate) fn compact(&mut self, now: Now, delay_ms: u64, memory_bytes: usize) -> Option<CompactJob> {
        let now_ms = now.unix_ms;
        let end = (self.compaction_delay).compactable_end(self.high_watermark, now.elapsed_ms, delay_ms);
        let end = end.min(self.settled_end.unwrap_or(i64::MAX));
        if self.is_tiered() {
            let target_end = self.precompaction_end();
            return (self.log).compact_tiered(now_ms, end, memory_bytes, target_end);
        }
        let job = self.log.compact(now_ms, end, memory_bytes)?;
        self.expirable_end = self.expirable_end.max(self.replicated_end());
        Some(job.replicated_to(self.replicated_end()))
    }
}

/// Whether damage in one replica can be repaired from another. Those that a reassignment adds do not count.
pub(crate) fn is_replicated(state: &klamm_consensus::PartitionState) -> bool {
    state.replicas.len() > state.adding().len() + 1
}

/// Whether the replica on `broker` can copy its log from another one.
pub(super) fn has_source(state: &klamm_consensus::PartitionState, broker: BrokerId) -> bool {
    is_replicated(state) || state.adding().contains(&broker)
}

fn code_of_append(error: &AppendError) -> ErrorCode {
    match error {
        AppendError::TooLarge { .. } => ErrorCode::RECORD_LIST_TOO_LARGE,
        AppendError::StaleEpoch { .. } | AppendError::Closed => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        AppendError::Offline(_) | AppendError::OutOfOffsets => ErrorCode::KAFKA_STORAGE_ERROR,
        AppendError::DoesNotFollow { .. } => ErrorCode::INVALID_RECORD,
    }
}

/// The partition's name in log lines.
pub(crate) fn name(topic: &str, key: LogKey) -> String {
    format!("{topic}-{}", key.partition)
}
