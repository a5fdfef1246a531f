//! Computes the lag of groups in partitions that other brokers lead, by querying those brokers through Kafka's
//! protocol: first for the ends of all partitions, then for as many timestamps as the limits allow. `ages` chooses
//! those, `share_groups` adds the share groups, and `causes` finds why a group is behind.
//!
//! The snapshot counts each partition whose end or timestamp stays unknown. The lag is then a lower bound.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use klamm_broker::control_plane::metrics::{DeletedOffsets, MetricsSnapshot, RemoteOffset};
use klamm_broker::server::BrokerMetrics;
use klamm_client::record_times::{LogPosition, ReadLimits, record_times};
use klamm_client::{Cluster, Options};
use klamm_consensus::MetadataImage;
use klamm_consensus::standby::is_standby;
use klamm_monitoring::health::Problem;
use klamm_monitoring::lag::{LagCause, name_transactions};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_support::sync::lock;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::ages::{Backlog, BacklogAge, GroupPartition, LagAges};
use super::causes::{BacklogState, CauseWatch, GroupCauses, PartitionCause};
use super::losses::{GroupLosses, refresh_commits};
use super::problems::problem_of;
use super::share_groups::{ShareLags, share_groups};
use crate::admin::accounts::{TaskAccount, abandoned_groups};

/// How long a broker may take to respond, and how long a scrape reads records for their timestamps.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// A ListOffsets gets more time for each partition, up to a limit. Other nodes wait two seconds for our health.
const TIME_PER_PARTITION: Duration = Duration::from_micros(50);
const LIST_OFFSETS_TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// The bytes of records that a scrape reads for their timestamps, from all leaders together.
const READ_BYTES: usize = 4 << 20;

/// Which offset of a partition ListOffsets returns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ListedBound {
    Start,
    LastStable,
    End,
}

/// The other brokers of the cluster. Clones share their cache.
#[derive(Clone)]
pub(crate) struct OtherBrokers {
    options: Options,
    state: Arc<Mutex<State>>,
    losses: Arc<std::sync::Mutex<GroupLosses>>,
    causes: Arc<std::sync::Mutex<Arc<GroupCauses>>>,
}

#[derive(Default)]
struct State {
    cluster: Option<Cluster>,
    ages: LagAges,
    shares: ShareLags,
    commits: CauseWatch,
}

/// The partitions in which records wait for a group, or may wait.
type Backlogs = BTreeMap<GroupPartition, RemoteOffset>;

impl OtherBrokers {
    /// Connects with these options.
    pub(crate) fn new(options: Options) -> OtherBrokers {
        OtherBrokers {
            options,
            state: Arc::default(),
            losses: Arc::default(),
            causes: Arc::default(),
        }
    }

    /// A client of the cluster, if the cluster responds in time.
    pub(crate) async fn cluster(&self) -> Option<Cluster> {
        self.state.lock().await.cluster(&self.options).await
    }

    /// Adds the lag in the partitions of other brokers, that of share groups, and the ages that this broker's own logs
    /// have not given. Notes what retention has deleted before a group has read it.
    pub(crate) async fn complete(&self, figures: &mut BrokerMetrics, image: &MetadataImage) {
        let snapshot = &mut figures.snapshot;
        let mut offsets = snapshot.take_elsewhere();
        let undated = snapshot.take_undated();
        let is_needed = !offsets.is_empty() || !undated.is_empty() || share_groups(snapshot).next().is_some();
        let mut state = self.state.lock().await;
        let cluster = match is_needed {
            true => state.cluster(&self.options).await,
            false => None,
        };
        state
            .shares
            .complete(cluster.as_ref(), snapshot, figures.now_ms)
            .await;
        offsets.append(&mut snapshot.take_elsewhere());
        let (offsets, mut deleted) = count_records(cluster.as_ref(), offsets).await;
        deleted.append(&mut snapshot.take_deleted());
        let with_gap = BTreeSet::from_iter(deleted.iter().map(|gap| GroupPartition::of(&gap.committed)));
        lock(&self.losses).observe_readers(snapshot, abandoned_groups());
        // A standby's groups run in the primary. Their commits here are those of its own time as the primary, or of a drill.
        deleted.retain(|gap| !is_standby(image) && lock(&self.losses).is_new(gap));
        if !deleted.is_empty()
            && let Some(cluster) = state.cluster(&self.options).await
        {
            refresh_commits(&cluster, &mut deleted, REQUEST_TIMEOUT).await;
        }
        for offset in &offsets {
            if let Some(records) = offset.records {
                snapshot.add_elsewhere(offset, records, None);
            }
        }
        let waiting = offsets.into_iter().chain(undated);
        let backlogs: Backlogs = waiting
            .filter(|offset| offset.records != Some(0))
            .map(|offset| (GroupPartition::of(&offset), offset))
            .collect();
        state.begin_scrape(&backlogs, figures.now_ms);
        if let Some(cluster) = &cluster {
            state.read_timestamps(cluster, &backlogs, figures.now_ms).await;
        }
        state.add_ages(snapshot, &backlogs, figures.now_ms);
        lock(&self.losses).observe(snapshot, deleted, figures.now_ms);
        lock(&self.losses).observe_markers(state.marker_ranges(&backlogs), &with_gap);

        let mut backlogs = backlogs;
        let own = snapshot.take_own_backlogs().into_iter();
        backlogs.extend(own.map(|offset| (GroupPartition::of(&offset), offset)));
        let mut causes = state.find_causes(snapshot, &backlogs, figures.now_ms);
        let blocked = blocked_partitions(snapshot, &mut causes, figures.now_ms);
        if !blocked.is_empty()
            && let Some(cluster) = state.cluster(&self.options).await
        {
            name_transactions(&cluster, blocked, REQUEST_TIMEOUT).await;
        }
        *lock(&self.causes) = Arc::new(causes);
    }

    /// The causes that the latest [`OtherBrokers::complete`] has found.
    pub(crate) fn lag_causes(&self) -> Arc<GroupCauses> {
        Arc::clone(&lock(&self.causes))
    }

    /// The losses that [`OtherBrokers::complete`] has found.
    pub(crate) fn group_accounts(&self) -> Vec<TaskAccount> {
        lock(&self.losses).accounts()
    }
}

impl State {
    /// A client of the cluster, with up-to-date metadata about its brokers.
    async fn cluster(&mut self, options: &Options) -> Option<Cluster> {
        let ready = async {
            match &self.cluster {
                Some(cluster) => cluster.refresh(Some(&[]), false).await.map(|_| cluster.clone()),
                None => Cluster::connect(options.clone()).await,
            }
        };
        // One broker gives the metadata. If that one hangs, the others can still be asked, and the next call connects anew.
        let Ok(result) = timeout(REQUEST_TIMEOUT, ready).await else {
            return self.cluster.take();
        };
        self.cluster = result.ok();
        self.cluster.clone()
    }

    fn begin_scrape(&mut self, backlogs: &Backlogs, now_ms: i64) {
        let backlogs = backlogs.iter().map(|(key, offset)| {
            let backlog = Backlog {
                offset: offset.offset,
                records: offset.records,
            };
            (key.clone(), backlog)
        });
        self.ages.begin_scrape(backlogs.collect(), now_ms);
    }

    /// Reads the most urgent timestamps, from all leaders at once.
    async fn read_timestamps(&mut self, cluster: &Cluster, backlogs: &Backlogs, now_ms: i64) {
        let order = self.ages.read_order();
        let mut by_leader: BTreeMap<i32, Vec<LogPosition>> = BTreeMap::new();
        for offset in order.iter().map(|key| &backlogs[key]) {
            by_leader
                .entry(offset.leader.0)
                .or_default()
                .push(log_position(offset));
        }
        let limits = ReadLimits::for_batches(REQUEST_TIMEOUT, READ_BYTES / by_leader.len().max(1));
        let mut searches = JoinSet::new();
        for (leader, positions) in by_leader {
            let cluster = cluster.clone();
            searches.spawn(async move { record_times(&cluster, leader, positions, limits).await });
        }
        let mut times = BTreeMap::new();
        while let Some(found) = searches.join_next().await {
            times.extend(found.unwrap_or_default());
        }
        for key in &order {
            if let Some(time) = times.get(&log_position(&backlogs[key])) {
                self.ages.on_read(key, *time, now_ms);
            }
        }
    }

    /// The backlogs that consist of transaction markers.
    fn marker_ranges(&self, backlogs: &Backlogs) -> BTreeMap<GroupPartition, Range<i64>> {
        let of_markers = backlogs.iter().filter(|(key, _)| self.ages.has_only_markers(key));
        let ranges = of_markers.filter_map(|(key, at)| {
            Some((
                key.clone(),
                at.offset..at.offset.saturating_add_unsigned(at.records?),
            ))
        });
        ranges.collect()
    }

    fn find_causes(&mut self, snapshot: &MetricsSnapshot, backlogs: &Backlogs, now_ms: i64) -> GroupCauses {
        self.commits.retain(|key| backlogs.contains_key(key));
        // The start offset of a share group stands while any job is delayed, so it tells nothing.
        let groups = snapshot.groups.iter().filter(|group| group.kind != "share");
        let lags = groups.flat_map(|group| {
            group
                .lags
                .iter()
                .map(move |lag| ((&group.id, &lag.topic), (group, lag)))
        });
        let lags = BTreeMap::from_iter(lags);
        let mut causes = GroupCauses::new();
        for (key, at) in backlogs {
            let Some((group, lag)) = lags.get(&(&at.group, &at.topic)) else {
                continue;
            };
            if at.records.is_none() || self.ages.has_only_markers(key) {
                continue;
            }
            let members = snapshot.memberships.get(&at.group);
            let state = BacklogState {
                offset: at.offset,
                held_at: at.held_at,
                age_ms: lag.oldest_ms.map(|written_ms| now_ms - written_ms),
                generation: members.map_or(0, |members| members.generation),
                has_members: group.members > 0,
                has_left_topic: members.is_some_and(|members| members.left_topics.contains(&at.topic)),
            };
            if let Some(cause) = self.commits.observe(key, state, now_ms) {
                causes.entry(at.group.clone()).or_default().push(PartitionCause {
                    topic_id: at.topic_id,
                    partition: topic_partition(at),
                    cause,
                });
            }
        }
        causes
    }

    fn add_ages(&self, snapshot: &mut MetricsSnapshot, backlogs: &Backlogs, now_ms: i64) {
        for (key, offset) in backlogs {
            let age = self.ages.age(key, now_ms);
            if let BacklogAge::Known(Some(ms)) | BacklogAge::Unread(Some(ms)) = age {
                snapshot.add_timestamp(offset, ms);
            }
            // A partition without an end is already counted as unknown.
            if matches!(age, BacklogAge::Unread(_)) && offset.records.is_some() {
                snapshot.add_undated_partition(offset);
            }
        }
    }
}

/// The partitions in which an open transaction holds up a group that is too far behind.
fn blocked_partitions<'a>(
    snapshot: &MetricsSnapshot,
    causes: &'a mut GroupCauses,
    now_ms: i64,
) -> Vec<(TopicPartition, &'a mut LagCause)> {
    let groups = snapshot.groups.iter();
    let behind = groups.filter(|group| {
        group
            .lags
            .iter()
            .any(|lag| problem_of(snapshot, group, lag, now_ms) == Some(Problem::ConsumersBehind))
    });
    let behind = BTreeSet::from_iter(behind.map(|group| &group.id));
    let all = causes
        .iter_mut()
        .filter(|(group, _)| behind.contains(group))
        .flat_map(|(_, all)| all);
    let blocked = all.filter(|one| matches!(one.cause, LagCause::OpenTransaction { .. }));
    blocked
        .map(|one| (one.partition.clone(), &mut one.cause))
        .collect()
}

fn topic_partition(offset: &RemoteOffset) -> TopicPartition {
    (offset.topic.clone(), offset.partition)
}

fn log_position(offset: &RemoteOffset) -> LogPosition {
    LogPosition::new(topic_partition(offset), offset.offset)
}

/// Asks all leaders at once for the records behind these offsets. `records` stays `None` where a leader does not tell. Also
/// returns the commits that lie before the start of their logs.
async fn count_records(
    cluster: Option<&Cluster>,
    offsets: Vec<RemoteOffset>,
) -> (Vec<RemoteOffset>, Vec<DeletedOffsets>) {
    let Some(cluster) = cluster else {
        return (offsets, Vec::new());
    };
    let mut by_leader: BTreeMap<i32, Vec<RemoteOffset>> = BTreeMap::new();
    for offset in offsets {
        by_leader.entry(offset.leader.0).or_default().push(offset);
    }
    let mut requests = JoinSet::new();
    for (leader, offsets) in by_leader {
        requests.spawn(count_at_leader(cluster.clone(), leader, offsets));
    }
    let (mut counted, mut deleted) = (Vec::new(), Vec::new());
    for (offsets, gaps) in requests.join_all().await {
        counted.extend(offsets);
        deleted.extend(gaps);
    }
    (counted, deleted)
}

async fn count_at_leader(
    cluster: Cluster,
    leader: i32,
    mut offsets: Vec<RemoteOffset>,
) -> (Vec<RemoteOffset>, Vec<DeletedOffsets>) {
    let uncounted = offsets.iter().filter(|offset| offset.records.is_none());
    let ends = list_offsets(
        &cluster,
        leader,
        uncounted.map(topic_partition).collect(),
        ListedBound::End,
    )
    .await;
    let needs_start = |offset: &&RemoteOffset| {
        let end = ends.get(&topic_partition(offset));
        end.is_some_and(|end| !offset.is_committed || offset.offset < *end)
    };
    let behind = BTreeSet::from_iter(offsets.iter().filter(needs_start).map(topic_partition));
    let (starts, stable) = tokio::join!(
        list_offsets(&cluster, leader, behind.clone(), ListedBound::Start),
        list_offsets(&cluster, leader, behind, ListedBound::LastStable),
    );
    let mut deleted = Vec::new();
    for offset in &mut offsets {
        let key = topic_partition(offset);
        deleted.extend(
            starts
                .get(&key)
                .and_then(|start| DeletedOffsets::before(*start, offset)),
        );
        let first = match offset.is_committed {
            true => Some(offset.offset),
            false => starts.get(&key).copied(),
        };
        if let Some((first, end)) = first.zip(ends.get(&key)) {
            offset.offset = first;
            offset.held_at = stable.get(&key).copied().filter(|stable| stable < end);
            let records = u64::try_from(end.saturating_sub(first)).unwrap_or(0);
            offset.records = offset.records.or(Some(records));
        }
    }
    (offsets, deleted)
}

/// The offsets at one bound of these partitions. It lacks those that the broker does not lead any more, or does not tell in time.
async fn list_offsets(
    cluster: &Cluster,
    leader: i32,
    topic_partitions: BTreeSet<TopicPartition>,
    bound: ListedBound,
) -> BTreeMap<TopicPartition, i64> {
    let mut offsets = BTreeMap::new();
    if topic_partitions.is_empty() {
        return offsets;
    }
    let count = u32::try_from(topic_partitions.len()).unwrap_or(u32::MAX);
    let time_limit = LIST_OFFSETS_TIMEOUT_MAX.min(REQUEST_TIMEOUT + TIME_PER_PARTITION * count);
    let mut topics: BTreeMap<Str, Vec<ListOffsetsPartition>> = BTreeMap::new();
    for (topic, partition_index) in topic_partitions {
        topics.entry(topic).or_default().push(ListOffsetsPartition {
            partition_index,
            timestamp: if bound == ListedBound::Start { -2 } else { -1 },
            ..Default::default()
        });
    }
    let topics = topics
        .into_iter()
        .map(|(name, partitions)| ListOffsetsTopic { name, partitions });
    let request = ListOffsetsRequest {
        replica_id: -1,
        isolation_level: i8::from(bound == ListedBound::LastStable),
        topics: topics.collect(),
        ..Default::default()
    };
    let Ok(Ok(response)) = timeout(time_limit, cluster.call(leader, &request)).await else {
        return offsets;
    };
    for topic in response.topics {
        for partition in topic.partitions.iter().filter(|one| one.error_code.is_none()) {
            offsets.insert((topic.name.clone(), partition.partition_index), partition.offset);
        }
    }
    offsets
}
