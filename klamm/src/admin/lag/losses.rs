//! [`GroupLosses`]: the offsets that retention has deleted before a group of this coordinator has read them.
//!
//! Such a group has a commit before the start of its log. That ends with its next commit, so the loss is remembered here.

use std::collections::{BTreeMap, BTreeSet};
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
}

#[derive(Default)]
struct GroupLoss {
    records: RecordAccount,
    /// The log start offset up to which each partition is counted.
    counted: BTreeMap<GroupPartition, i64>,
}

impl GroupLosses {
    /// Whether the gap has offsets that are not counted yet.
    pub(crate) fn is_new(&self, gap: &DeletedOffsets) -> bool {
        let commit = &gap.committed;
        let loss = self.by_group.get(&commit.group);
        let counted = loss.and_then(|loss| loss.counted.get(&GroupPartition::of(commit)));
        // Many clients commit the offset after their last record, where its transaction has its marker.
        gap.log_start_offset > commit.offset + 1 && counted.is_none_or(|end| *end < gap.log_start_offset)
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
        self.by_group.retain(|group, _| groups.contains(group));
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
