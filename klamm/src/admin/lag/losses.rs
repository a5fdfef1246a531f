//! [`GroupLosses`]: the offsets that retention has deleted before a group of this coordinator has read them.
//!
//! Such a group has a commit before the start of its log. That ends with its next commit, so the loss is remembered here.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use klamm_broker::control_plane::metrics::{DeletedOffsets, MetricsSnapshot};
use klamm_client::{Admin, Cluster};
use klamm_monitoring::account::RecordAccount;
use klamm_protocol::Str;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::ages::GroupPartition;
use crate::admin::accounts::{PartKind, TaskAccount};

#[derive(Default)]
pub(crate) struct GroupLosses {
    by_group: BTreeMap<Str, GroupLoss>,
    /// The topics that each group had left when it was last stable. A restart of its members does not bring them back.
    left_topics: BTreeMap<Str, Vec<Str>>,
    /// The groups without members whose reader was deleted.
    abandoned: BTreeSet<Str>,
    /// The offsets after a commit that were seen to be only transaction markers.
    markers: BTreeMap<GroupPartition, Range<i64>>,
}

#[derive(Default)]
struct GroupLoss {
    records: RecordAccount,
    /// The log start offset up to which each partition is counted.
    counted: BTreeMap<GroupPartition, i64>,
}

impl GroupLosses {
    /// Notes which records nobody means to read. `abandoned` has the groups of deleted readers.
    pub(crate) fn observe_readers(&mut self, snapshot: &MetricsSnapshot, abandoned: Vec<String>) {
        let abandoned = BTreeSet::from_iter(abandoned);
        let mut before = std::mem::take(&mut self.left_topics);
        self.abandoned.clear();
        for group in &snapshot.groups {
            let left = match snapshot
                .memberships
                .get(&group.id)
                .filter(|_| group.state == "Stable")
            {
                Some(members) => members.left_topics.clone(),
                None => before.remove(&group.id).unwrap_or_default(),
            };
            if !left.is_empty() {
                self.left_topics.insert(group.id.clone(), left);
            }
            if group.members == 0 && abandoned.contains(&*group.id) {
                self.abandoned.insert(group.id.clone());
            }
        }
    }

    /// Replaces what is known of markers. A log whose records were deleted looks the same to a read, so a partition with
    /// such a gap keeps what was known before.
    pub(crate) fn observe_markers(
        &mut self,
        mut seen: BTreeMap<GroupPartition, Range<i64>>,
        with_gap: &BTreeSet<GroupPartition>,
    ) {
        seen.retain(|key, _| !with_gap.contains(key));
        self.markers.retain(|key, _| with_gap.contains(key));
        self.markers.append(&mut seen);
    }

    /// Whether the gap has records that the group means to read, and that are not counted yet.
    pub(crate) fn is_new(&self, gap: &DeletedOffsets) -> bool {
        let commit = &gap.committed;
        let has_left = self
            .left_topics
            .get(&commit.group)
            .is_some_and(|left| left.contains(&commit.topic));
        if has_left || self.abandoned.contains(&commit.group) {
            return false;
        }
        let key = GroupPartition::of(commit);
        let counted = self
            .by_group
            .get(&commit.group)
            .and_then(|loss| loss.counted.get(&key));
        let markers = self
            .markers
            .get(&key)
            .filter(|markers| markers.start <= commit.offset);
        // Many clients commit the offset after their last record, where its transaction has its marker.
        let markers_end = markers.map_or(0, |markers| markers.end).max(commit.offset + 1);
        gap.log_start_offset > markers_end && counted.is_none_or(|end| *end < gap.log_start_offset)
    }

    /// Counts the new offsets of these gaps, and forgets the groups that the snapshot lacks.
    pub(crate) fn observe(&mut self, snapshot: &MetricsSnapshot, gaps: Vec<DeletedOffsets>, now_ms: i64) {
        for gap in gaps {
            if !self.is_new(&gap) {
                continue;
            }
            let commit = &gap.committed;
            let loss = self.by_group.entry(commit.group.clone()).or_default();
            let counted = loss
                .counted
                .insert(GroupPartition::of(commit), gap.log_start_offset);
            let offsets = commit.offset.max(counted.unwrap_or(0))..gap.log_start_offset;
            if loss.records.recent_losses(now_ms).next().is_none() {
                tracing::warn!(
                    "the offsets {offsets:?} of {}-{} were deleted before the group {} had read them",
                    commit.topic,
                    commit.partition,
                    commit.group
                );
            }
            let partition = (commit.topic.clone(), commit.partition);
            loss.records.note_deleted(&partition, offsets, now_ms);
        }
        let groups = BTreeSet::from_iter(snapshot.groups.iter().map(|group| &group.id));
        self.by_group
            .retain(|group, _| groups.contains(group) && !self.abandoned.contains(group));
    }

    /// The accounts of the groups with a loss.
    pub(crate) fn accounts(&self) -> Vec<TaskAccount> {
        let account = |(group, loss): (&Str, &GroupLoss)| {
            TaskAccount::whole(PartKind::Group, group.to_string(), loss.records.clone())
        };
        self.by_group.iter().map(account).collect()
    }
}

/// Reads the commits of these gaps again. A consumer may commit and then delete what it has read, as Kafka Streams does. So only
/// a commit that is read after the start of its log proves a loss. A gap stays as it is if its group does not tell in time.
pub(crate) async fn refresh_commits(cluster: &Cluster, gaps: &mut [DeletedOffsets], within: Duration) {
    let mut requests = JoinSet::new();
    for group in BTreeSet::from_iter(gaps.iter().map(|gap| gap.committed.group.clone())) {
        let admin = Admin::new(cluster.clone());
        requests.spawn(async move {
            let commits = timeout(within, admin.committed(&group)).await.ok()?.ok()?;
            Some((group, commits))
        });
    }
    let by_group = BTreeMap::from_iter(requests.join_all().await.into_iter().flatten());
    for DeletedOffsets { committed, .. } in gaps {
        let partition = (committed.topic.clone(), committed.partition);
        if let Some(latest) = by_group
            .get(&committed.group)
            .and_then(|commits| commits.get(&partition))
        {
            committed.offset = latest.offset;
        }
    }
}
