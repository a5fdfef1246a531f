//! The state of the broker for metrics and health checks.
//!
//! There may be very many topics and groups, and requests must not wait for metrics. So a [`MetricsSnapshot`] is built
//! in steps, each as short as an event: call [`snapshot`](crate::ControlPlane::survey) until it returns `false`, then
//! [`MetricsSnapshot::add_placement`] without the lock. This changes nothing, and visits only the partitions of
//! groups: topics have running totals.

mod collect;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use klamm_client::admin::{QueueStatus, VoterStates};
use klamm_consensus::{MetadataImage, NO_LEADER, PartitionState};
use klamm_protocol::Str;
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_security::quota::QuotaKey;
use klamm_storage::{LogKey, WriteTimeJob};

pub use crate::backup::BackupMetrics;
use crate::client_quota::ThrottleStats;
use crate::connection::old_clients::Conversion;
use crate::coordinator::OpenTransactions;
pub use crate::log_dirs::StrayMetrics;
use crate::replica::{DamageCounts, LeaderAndIsrChanges, Traffic};
pub use crate::replica::{StorageHealth, TierMetrics};
pub use crate::state_memory::StateUsage;
use crate::telemetry::Report;

/// The timestamps of the first records that groups have not read, by log and offset, in milliseconds since 1970.
pub type RecordTimestamps = BTreeMap<(LogKey, i64), i64>;

/// The control plane's metrics and health data at one moment.
#[derive(Default)]
pub struct MetricsSnapshot {
    /// Whether the broker accepts clients.
    pub is_registered: bool,
    /// Whether this node is a controller and no broker: it has neither clients nor partitions.
    pub is_only_controller: bool,
    /// Whether [`MetricsSnapshot::forget_names`] was called.
    pub lacks_names: bool,
    /// Whether this broker is the active controller.
    pub is_controller: bool,
    /// Whether it knows the active controller.
    pub has_controller: bool,
    /// Brokers of the cluster.
    pub brokers: usize,
    /// Brokers that are active.
    pub active_brokers: usize,
    /// Partitions of the cluster that have no leader, once [`MetricsSnapshot::add_placement`] was called.
    pub leaderless: usize,
    /// The brokers that those partitions wait for, once [`MetricsSnapshot::add_placement`] was called.
    pub awaited: BTreeSet<BrokerId>,
    /// Health problems, such as hung disks and lost records. The names of logs are empty after
    /// [`MetricsSnapshot::forget_names`].
    pub storage_health: StorageHealth,
    /// The numbers of this broker's replicas that are out of sync and do not get closer to their leaders, by leader.
    pub stuck_replicas: BTreeMap<BrokerId, usize>,
    /// For how long each in-sync follower has held back a commit in a partition that this broker leads.
    pub follower_delays_ms: BTreeMap<BrokerId, u64>,
    /// The age of the oldest record that waits for a background sync; `None` if those are switched off.
    pub unsynced_age_ms: Option<u64>,
    /// The number of topics whose replicas have all lost power in the last day, and that may have parts of transactions.
    pub topics_with_torn_transactions: usize,
    /// The topics in which new records may have taken offsets that were lost in the last day. The names are empty after
    /// [`MetricsSnapshot::forget_names`].
    pub topics_with_reused_offsets: Vec<Str>,
    /// In a cluster of three or more brokers: the topics of which this broker has the only replica of a partition, once
    /// [`MetricsSnapshot::add_placement`] was called. The names are empty after [`MetricsSnapshot::forget_names`].
    pub unreplicated: Vec<Str>,
    /// Partitions of the cluster with several replicas in one rack and none in another, once
    /// [`MetricsSnapshot::add_placement`] was called.
    pub lacking_rack: usize,
    /// The names of the first of them; empty after [`MetricsSnapshot::forget_names`].
    pub lacking_rack_names: Vec<String>,
    /// The metadata of the cluster.
    image: Option<Arc<MetadataImage>>,
    /// Leader and ISR changes of partitions that this broker leads.
    pub changes: LeaderAndIsrChanges,
    /// ISR changes of this broker that the controller has refused.
    pub failed_isr_updates: u64,
    /// Damaged logs, their repairs, and the scrubber's work.
    pub damage: DamageCounts,
    /// Logs that are being opened.
    pub opening: usize,
    /// Topics with partitions on this broker, by name, once [`MetricsSnapshot::add_placement`] was called.
    pub topics: Vec<TopicMetrics>,
    /// What was written to and read from all topics, deleted ones included.
    pub moved: Traffic,
    /// The log directories.
    pub dirs: Vec<LogDirMetrics>,
    /// The groups that this broker coordinates.
    pub groups: Vec<GroupMetrics>,
    /// The membership of each of those groups, by its id.
    pub memberships: BTreeMap<Str, GroupMembership>,
    /// The queues of its share groups, from [`MetricsSnapshot::add_share_queue`].
    pub queues: Vec<QueueMetrics>,
    /// Its share groups with a partition whose queue has not been reported for some time.
    pub unknown_queues: Vec<Str>,
    /// How many of its share groups have no report of this moment. They have their last known figures, or none.
    pub unreported_share_groups: usize,
    /// The open transactions that this broker coordinates.
    pub transactions: OpenTransactions,
    /// Of the partitions that this broker leads, the one that a transaction has held back longest. A transaction that
    /// no coordinator knows shows only here.
    pub held_back: Option<HeldBackPartition>,
    /// Bytes of the newest batches, which are kept in memory.
    pub tail_bytes: usize,
    /// The state that takes no new entries once it can neither borrow memory nor forget anything.
    pub state_usage: Vec<StateUsage>,
    /// How many producers were forgotten for lack of memory while they might still retry a batch.
    pub forgotten_recent_producers: u64,
    /// Whether that has happened in the last hour.
    pub forgets_recent_producers: bool,
    /// How many transactional ids were forgotten for lack of memory within a day of their last use.
    pub forgotten_recent_transactional_ids: u64,
    /// Whether that has happened in the last hour.
    pub forgets_recent_transactional_ids: bool,
    /// How far the wall clock is ahead of the time that retention goes by.
    pub clock_ahead_ms: i64,
    /// `None` if the broker has neither a bucket nor a tiered partition.
    pub tier: Option<TierMetrics>,
    /// Whether the tier fails because another cluster owns the prefix in the bucket.
    pub bucket_has_other_owner: bool,
    /// `None` without `klamm.storage.backup`.
    pub backup: Option<BackupMetrics>,
    /// What was converted for old producers, and for old consumers.
    pub converted: (Conversion, Conversion),
    /// Requests in versions that Kafka 4.0 refuses.
    pub old_requests: u64,
    /// The metrics that clients have pushed (KIP-714).
    pub reports: Vec<Arc<Report>>,
    /// Clients whose reports are not kept.
    pub reports_left_out: usize,
    /// How often clients were throttled, by quota.
    pub throttled: BTreeMap<QuotaKey, ThrottleStats>,
    /// How long each shard and the control plane have waited for each other. The server fills it in.
    pub shard_waits: Vec<ShardWaits>,
    /// The keys of each listener with TLS. The server fills it in.
    pub keys: Vec<klamm_security::tls::KeyStatus>,
    /// The state of the voters. The admin port fills it in.
    pub voters: VoterKnowledge,
    /// The log directories that have stray logs.
    pub strays: Vec<StrayMetrics>,
    next: SnapshotCursor,
    broker: Option<BrokerId>,
    /// The figures that do not follow from the metadata.
    tallied: BTreeMap<TopicId, TopicMetrics>,
    /// Partitions of groups that are not processed yet.
    committed: Vec<GroupOffset>,
    /// By group and topic.
    lag_details: BTreeMap<(Str, Str), LagDetails>,
    known: RecordTimestamps,
    times: RecordTimestamps,
    /// Timestamps that have to be read from the disk.
    unread: Vec<TimestampLookup>,
    waiting: Vec<LagOffset>,
    remote_offsets: Vec<RemoteOffset>,
    /// Offsets in this broker's own logs whose timestamps no [`TimestampLookup`] can read.
    undated: Vec<RemoteOffset>,
    /// See [`MetricsSnapshot::take_own_backlogs`].
    own_backlogs: Vec<RemoteOffset>,
    /// See [`MetricsSnapshot::take_deleted`].
    deleted: Vec<DeletedOffsets>,
}

/// What the active controller has said about the voters.
#[derive(Clone, Debug, Default)]
pub enum VoterKnowledge {
    /// It was not asked.
    #[default]
    NotRequested,
    /// It has not responded.
    NotSeen,
    /// Their states.
    Seen(VoterStates),
}

/// The waits that the control plane's [borrowing](crate::ShardGuard) of one shard has caused.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShardWaits {
    /// How long the control plane has waited for the shard to finish an event.
    pub control_plane: Duration,
    /// How long the shard's events have waited for the control plane to return the shard, summed over their threads.
    pub events: Duration,
}

/// The metrics of a topic's partitions on this broker.
#[derive(Clone, Debug, Default)]
pub struct TopicMetrics {
    /// Its name; empty after [`MetricsSnapshot::forget_names`].
    pub name: Str,
    /// Its partitions on this broker.
    pub partitions: usize,
    /// Partitions that this broker leads.
    pub leading: usize,
    /// Partitions that this broker leads and that have replicas out of sync. A replica that a move adds does not count.
    pub under_replicated: usize,
    /// Those that another broker leads and for which this one is not in sync. A replica that is being moved here does
    /// not count: during a large move, Kubernetes would take every broker out of its Services.
    pub behind: usize,
    /// Partitions that this broker leads and that have fewer in-sync replicas than min.insync.replicas: producers with
    /// acks=all are refused.
    pub under_min_isr: usize,
    /// Partitions that are out of service until an operator acts.
    pub out_of_service: usize,
    /// Bytes of their logs. Logs that nothing has needed since the start are not open, and not counted.
    pub log_bytes: u64,
    /// What was written to it and read from it.
    pub moved: Traffic,
}

/// The metrics that follow from the metadata alone.
#[derive(Default)]
pub(crate) struct PlacementMetrics {
    /// The metadata that was counted.
    image: Weak<MetadataImage>,
    topics: Vec<(TopicId, TopicMetrics)>,
    leaderless: usize,
    awaited: BTreeSet<BrokerId>,
    unreplicated: Vec<Str>,
    lacking_rack: usize,
    lacking_rack_names: Vec<String>,
}

impl PlacementMetrics {
    /// How many partitions that lack a rack are named.
    const NAMES_MAX: usize = 10;

    fn count(image: &Arc<MetadataImage>, broker: BrokerId) -> PlacementMetrics {
        let mut placement = PlacementMetrics {
            image: Arc::downgrade(image),
            ..PlacementMetrics::default()
        };
        for (topic, index) in image.partitions_lacking_a_rack() {
            placement.lacking_rack += 1;
            if placement.lacking_rack <= Self::NAMES_MAX {
                (placement.lacking_rack_names).push(format!("{}-{index}", topic.name));
            }
        }
        let has_three_brokers = image.brokers().nth(2).is_some();
        for known in image.topics() {
            let mut topic = TopicMetrics::default();
            for state in &known.partitions {
                if state.leader == NO_LEADER {
                    placement.leaderless += 1;
                    placement.awaited.extend(awaited(image, state));
                }
                if !state.replicas.contains(&broker) {
                    continue;
                }
                let leads = state.leader == broker;
                let follows = !leads && state.leader != NO_LEADER;
                let lags = |id: &BrokerId| !state.isr.contains(id) && !state.adding().contains(id);
                topic.partitions += 1;
                topic.leading += usize::from(leads);
                topic.under_replicated += usize::from(leads && state.replicas.iter().any(lags));
                topic.behind += usize::from(follows && lags(&broker));
            }
            if has_three_brokers && known.partitions.iter().any(|state| state.replicas == [broker]) {
                placement.unreplicated.push(known.name.clone());
            }
            if topic.partitions > 0 {
                topic.name = known.name.clone();
                placement.topics.push((known.id, topic));
            }
        }
        placement
    }
}

/// The brokers that a partition without a leader waits for: one of its eligible replicas, or else all that are down.
fn awaited(image: &MetadataImage, state: &PartitionState) -> Vec<BrokerId> {
    let is_down = |id: &BrokerId| image.broker(*id).is_some_and(|broker| !broker.is_active());
    let down: Vec<BrokerId> = state.replicas.iter().copied().filter(is_down).collect();
    match state.elr() {
        eligible if !eligible.is_empty() && eligible.iter().all(is_down) => eligible.to_vec(),
        _ => down,
    }
}

/// A partition whose last stable offset waits for the end of a transaction.
#[derive(Clone, Debug)]
pub struct HeldBackPartition {
    /// The topic's name.
    pub topic: Str,
    /// The partition.
    pub partition: i32,
    /// Since when the offset has not moved, in milliseconds since 1970.
    pub since_ms: i64,
}

/// The metrics of a log directory.
#[derive(Clone, Debug)]
pub struct LogDirMetrics {
    /// The directory's path.
    pub path: PathBuf,
    /// Whether it can be used.
    pub state: DirState,
    /// Partitions in it.
    pub partitions: usize,
    /// Total and free bytes of its file system; `None` before the first measurement.
    pub space: Option<(u64, u64)>,
}

/// The state of a log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirState {
    /// It works.
    Good,
    /// It has no space: producers are refused, everything else goes on.
    Full,
    /// The disk failed: its partitions are out of service.
    Failed,
}

/// The metrics of a group.
#[derive(Clone, Debug)]
pub struct GroupMetrics {
    /// Its id.
    pub id: Str,
    /// Kafka's name of its state.
    pub state: &'static str,
    /// `classic`, `consumer`, `share` or `streams`.
    pub kind: &'static str,
    /// The number of members.
    pub members: usize,
    /// Its lag in each topic in which it has a committed offset or an assigned partition.
    pub lags: Vec<GroupLag>,
}

/// What a group's members have to do with its lag.
#[derive(Clone, Debug, Default)]
pub struct GroupMembership {
    /// A number that rises with each rebalance.
    pub generation: i32,
    /// The topics with commits to which its present members do not subscribe.
    pub left_topics: Vec<Str>,
}

/// A share group's records in a topic, by state.
#[derive(Clone, Debug)]
pub struct QueueMetrics {
    /// The group's id.
    pub group: Str,
    /// The topic's name.
    pub topic: Str,
    /// The sums over its partitions.
    pub status: QueueStatus,
}

/// An offset whose lag has to be requested from the partition's leader: another broker leads it, or it belongs to a
/// share group. [`MetricsSnapshot::take_undated`] has those of which only the age is missing.
#[derive(Clone, Debug)]
pub struct RemoteOffset {
    /// The broker.
    pub leader: BrokerId,
    /// The group's id.
    pub group: Str,
    /// The topic's id.
    pub topic_id: TopicId,
    /// The topic's name.
    pub topic: Str,
    /// The partition.
    pub partition: i32,
    /// The offset.
    pub offset: i64,
    /// The lag as the coordinator counts it. A share group may have processed records after its offset.
    pub records: Option<u64>,
    /// Without a commit, the lag begins at the partition's first record, and `offset` is only a lower bound of that.
    pub is_committed: bool,
    /// The partition's last stable offset, if an open transaction is known to hold it back.
    pub held_at: Option<i64>,
    lag: (usize, usize),
}

/// The offsets between a group's commit and the start of the log, which the group can no longer read.
#[derive(Clone, Debug)]
pub struct DeletedOffsets {
    /// The group's commit.
    pub committed: RemoteOffset,
    /// The partition's first offset.
    pub log_start_offset: i64,
}

impl DeletedOffsets {
    /// `None` if there is no commit, or it is within the log.
    pub fn before(log_start_offset: i64, committed: &RemoteOffset) -> Option<DeletedOffsets> {
        let is_deleted = committed.is_committed && (0..log_start_offset).contains(&committed.offset);
        is_deleted.then(|| DeletedOffsets {
            committed: committed.clone(),
            log_start_offset,
        })
    }
}

/// The lag of a group in a topic. Partitions that other brokers lead count once [`MetricsSnapshot::add_elsewhere`] was
/// called for them.
#[derive(Clone, Debug)]
pub struct GroupLag {
    /// The topic's name; empty after [`MetricsSnapshot::forget_names`].
    pub topic: Str,
    /// Records below the high watermark that the group has not committed.
    pub records: u64,
    /// The timestamp of the oldest of them, in milliseconds since 1970; `None` if there is none or it still has to be
    /// read from the disk.
    pub oldest_ms: Option<i64>,
}

impl GroupLag {
    fn observe(&mut self, written_ms: i64) {
        self.oldest_ms = Some(self.oldest_ms.map_or(written_ms, |oldest| oldest.min(written_ms)));
    }
}

/// What a [`GroupLag`] consists of, and what it lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LagDetails {
    /// Its records in partitions without a commit, which count from their first record.
    pub records_without_commit: u64,
    /// The partitions that it leaves out, as no leader has reported their end. With any, it is a lower bound.
    pub unknown_partitions: usize,
    /// The partitions whose records it counts, but whose oldest record was not read. With any, its age is a lower bound.
    pub undated_partitions: usize,
}

/// A timestamp that has to be read from the disk.
pub(crate) struct TimestampLookup {
    of: (LogKey, i64),
    job: WriteTimeJob,
}

impl TimestampLookup {
    /// Reads it, which may block. `None` if there is none or it cannot be read.
    pub(crate) fn read(self) -> Option<((LogKey, i64), i64)> {
        let written_ms = self.job.run().ok().flatten()?;
        Some((self.of, written_ms))
    }
}

/// A group's partition, and the lag that it belongs to, as indexes of group and topic.
struct GroupOffset {
    lag: (usize, usize),
    key: LogKey,
    committed: Option<i64>,
}

/// The offset at which a lag begins in a partition.
struct LagOffset {
    key: LogKey,
    start: RemoteOffset,
}

/// Where the next step goes on.
#[derive(Default)]
enum SnapshotCursor {
    #[default]
    BrokerState,
    /// The followers of the partitions after this one.
    Followers(Option<LogKey>),
    /// Topics after this one.
    Topics(Option<TopicId>),
    /// Groups after this one, once all offsets of the previous groups are processed.
    Groups(Option<(i32, Str)>),
    /// Transactions, from this partition of their topic on.
    Transactions(i32),
}

impl MetricsSnapshot {
    /// An empty snapshot. `known` comes from [`MetricsSnapshot::take_times`] of the previous one, and saves reading
    /// those timestamps again.
    pub fn new(known: RecordTimestamps) -> MetricsSnapshot {
        MetricsSnapshot {
            known,
            ..MetricsSnapshot::default()
        }
    }

    /// Completes the topics with what the metadata says about them. `kept` is counted again only if the metadata has
    /// changed since the previous snapshot.
    pub(crate) fn add_placement(&mut self, kept: &mut PlacementMetrics) {
        let (Some(image), Some(broker)) = (&self.image, self.broker) else {
            return;
        };
        if kept.image.as_ptr() != Arc::as_ptr(image) {
            *kept = PlacementMetrics::count(image, broker);
        }
        self.leaderless = kept.leaderless;
        self.awaited.clone_from(&kept.awaited);
        self.unreplicated.clone_from(&kept.unreplicated);
        self.lacking_rack = kept.lacking_rack;
        self.lacking_rack_names.clone_from(&kept.lacking_rack_names);
        let complete = |(id, placed): &(TopicId, TopicMetrics)| TopicMetrics {
            name: placed.name.clone(),
            partitions: placed.partitions,
            leading: placed.leading,
            under_replicated: placed.under_replicated,
            behind: placed.behind,
            ..self.tallied.remove(id).unwrap_or_default()
        };
        self.topics = kept.topics.iter().map(complete).collect();
    }

    /// The metadata of the cluster, once the snapshot has begun.
    pub fn image(&self) -> Option<&MetadataImage> {
        self.image.as_deref()
    }

    /// Takes the timestamps that have to be read from the disk. Pass the results to [`MetricsSnapshot::learn`].
    pub(crate) fn take_unread(&mut self) -> Vec<TimestampLookup> {
        std::mem::take(&mut self.unread)
    }

    /// Adds timestamps that were read.
    pub fn learn(&mut self, read: &RecordTimestamps) {
        for LagOffset { key, start } in std::mem::take(&mut self.waiting) {
            match read.get(&(key, start.offset)) {
                Some(&ms) => {
                    self.add_timestamp(&start, ms);
                    self.times.insert((key, start.offset), ms);
                }
                None => self.waiting.push(LagOffset { key, start }),
            }
        }
    }

    /// The start of the oldest transaction that a coordinator or a partition of this broker knows.
    pub fn oldest_transaction_ms(&self) -> Option<i64> {
        let held_ms = self.held_back.as_ref().map(|held| held.since_ms);
        self.transactions.oldest_ms.into_iter().chain(held_ms).min()
    }

    /// Removes the names of topics and groups, and what clients have reported. All sums stay as they are.
    pub fn forget_names(&mut self) {
        self.lacks_names = true;
        self.lag_details.clear();
        self.memberships.clear();
        self.own_backlogs.clear();
        self.deleted.clear();
        self.queues.clear();
        self.unknown_queues.clear();
        self.unreplicated.fill(Str::default());
        self.lacking_rack_names.clear();
        self.storage_health.refusing.1.clear();
        self.topics_with_reused_offsets.fill(Str::default());
        (self.storage_health.losses.iter_mut()).for_each(|(_, note)| note.log.clear());
        for topic in &mut self.topics {
            topic.name = Str::default();
        }
        for group in &mut self.groups {
            group.id = Str::default();
            group.lags.iter_mut().for_each(|lag| lag.topic = Str::default());
        }
        self.transactions.oldest_ms = self.oldest_transaction_ms();
        self.held_back = None;
        self.reports_left_out += std::mem::take(&mut self.reports).len();
    }

    /// Adds a start offset of the share group at this index. The offsets of one topic have to follow each other.
    pub fn add_share_offset(
        &mut self,
        group: usize,
        (topic, partition): (Str, i32),
        offset: i64,
        records: Option<u64>,
    ) {
        let known = self.image.as_ref().and_then(|image| image.topic_by_name(&topic));
        let state = known.and_then(|known| known.partitions.get(usize::try_from(partition).ok()?));
        let Some((topic_id, leader)) = known.zip(state).map(|(known, state)| (known.id, state.leader)) else {
            return;
        };
        let lag = (group, self.lag_index(group, &topic));
        self.add_remote_offset(RemoteOffset {
            leader,
            group: self.groups[group].id.clone(),
            topic_id,
            topic,
            partition,
            offset,
            records,
            is_committed: true,
            held_at: None,
            lag,
        });
    }

    /// The lag in this partition is unknown until [`MetricsSnapshot::add_elsewhere`] is called for it.
    fn add_remote_offset(&mut self, offset: RemoteOffset) {
        self.lag_details_mut(offset.lag).unknown_partitions += 1;
        if offset.leader != NO_LEADER {
            self.remote_offsets.push(offset);
        }
    }

    /// More about one of a group's lags.
    pub fn lag_details(&self, group: &GroupMetrics, lag: &GroupLag) -> LagDetails {
        let details = self.lag_details.get(&(group.id.clone(), lag.topic.clone()));
        details.copied().unwrap_or_default()
    }

    fn lag_details_mut(&mut self, (group, topic): (usize, usize)) -> &mut LagDetails {
        let group = &self.groups[group];
        let names = (group.id.clone(), group.lags[topic].topic.clone());
        self.lag_details.entry(names).or_default()
    }

    fn add_lag(&mut self, at: (usize, usize), records: u64, is_committed: bool) {
        self.groups[at.0].lags[at.1].records += records;
        if !is_committed {
            self.lag_details_mut(at).records_without_commit += records;
        }
    }

    /// Adds one partition's queue status to its topic's sum, for the share group at index `group`. The partitions of a
    /// topic have to be added one after the other. If the status has an age, this also adds the lag, in place of
    /// [`MetricsSnapshot::add_share_offset`].
    pub fn add_share_queue(&mut self, group: usize, topic: &Str, status: QueueStatus, now_ms: i64) {
        let id = &self.groups[group].id;
        match self.queues.last_mut() {
            Some(queue) if queue.group == *id && queue.topic == *topic => queue.status.merge(status),
            _ => self.queues.push(QueueMetrics {
                group: id.clone(),
                topic: topic.clone(),
                status,
            }),
        }
        if let Some(age_ms) = status.due_age_ms {
            let index = self.lag_index(group, topic);
            let lag = &mut self.groups[group].lags[index];
            lag.records += u64::try_from(status.lag()).unwrap_or(0);
            lag.observe(now_ms.saturating_sub(age_ms));
        }
    }

    /// The index of a topic in the lags of the share group at index `group`. Adds an empty lag for a new topic.
    /// Partitions arrive topic by topic, so only the last lag can match.
    fn lag_index(&mut self, group: usize, topic: &Str) -> usize {
        let lags = &mut self.groups[group].lags;
        if lags.last().is_none_or(|lag| lag.topic != *topic) {
            lags.push(GroupLag {
                topic: topic.clone(),
                records: 0,
                oldest_ms: None,
            });
        }
        lags.len() - 1
    }

    /// Takes the committed offsets in partitions that other brokers lead.
    pub fn take_elsewhere(&mut self) -> Vec<RemoteOffset> {
        std::mem::take(&mut self.remote_offsets)
    }

    /// Adds the lag in such a partition: the number of records, and the timestamp of the first.
    pub fn add_elsewhere(&mut self, place: &RemoteOffset, records: u64, written_ms: Option<i64>) {
        let details = self.lag_details_mut(place.lag);
        details.unknown_partitions = details.unknown_partitions.saturating_sub(1);
        self.add_lag(place.lag, records, place.is_committed);
        if let Some(written_ms) = written_ms {
            self.add_timestamp(place, written_ms);
        }
    }

    /// Takes the offsets in this broker's own logs whose lag is counted, but has no age: the log is not open, the record
    /// is only in the bucket, or it was not read in time. An offset may occur twice.
    pub fn take_undated(&mut self) -> Vec<RemoteOffset> {
        let mut undated = std::mem::take(&mut self.undated);
        undated.extend(self.waiting.drain(..).map(|waiting| waiting.start));
        undated
    }

    /// Takes the offsets in this broker's own logs behind which records wait for a group.
    pub fn take_own_backlogs(&mut self) -> Vec<RemoteOffset> {
        std::mem::take(&mut self.own_backlogs)
    }

    /// Takes the commits that lie before the start of one of this broker's own logs.
    pub fn take_deleted(&mut self) -> Vec<DeletedOffsets> {
        std::mem::take(&mut self.deleted)
    }

    fn note_log_start(&mut self, of: &GroupOffset, broker: BrokerId, log_start_offset: i64) {
        if let Some(offset) = of.committed.filter(|offset| *offset < log_start_offset) {
            let committed = self.remote_offset(of, broker, offset, None);
            self.deleted
                .extend(DeletedOffsets::before(log_start_offset, &committed));
        }
    }

    /// Adds the timestamp of a record that waits in this partition.
    pub fn add_timestamp(&mut self, offset: &RemoteOffset, written_ms: i64) {
        self.groups[offset.lag.0].lags[offset.lag.1].observe(written_ms);
    }

    /// Notes that the timestamp of the first record that waits in this partition stays unknown.
    pub fn add_undated_partition(&mut self, offset: &RemoteOffset) {
        self.lag_details_mut(offset.lag).undated_partitions += 1;
    }

    /// Describes a group's partition for a request to its leader.
    fn remote_offset(
        &self,
        of: &GroupOffset,
        leader: BrokerId,
        offset: i64,
        records: Option<u64>,
    ) -> RemoteOffset {
        let group = &self.groups[of.lag.0];
        RemoteOffset {
            leader,
            group: group.id.clone(),
            topic_id: of.key.topic_id,
            topic: group.lags[of.lag.1].topic.clone(),
            partition: of.key.partition,
            offset,
            records,
            is_committed: of.committed.is_some(),
            held_at: None,
            lag: of.lag,
        }
    }

    /// Takes the timestamps, for the next snapshot.
    pub(crate) fn take_times(&mut self) -> RecordTimestamps {
        std::mem::take(&mut self.times)
    }
}
