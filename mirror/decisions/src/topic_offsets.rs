//! The groups of one topic in a backup. A restore reads and commits their offsets as a failover does.

use std::collections::BTreeMap;

use klamm_protocol::ids::TopicPartition;
use klamm_protocol::record::Batch;
use klamm_protocol::{Str, Uuid};

use crate::access::{ClusterAccess, LinkError};
use crate::coordinator_logs::{CONSUMER_OFFSETS, CoordinatorLogs};
use crate::groups::restore_group;
use crate::share_states::SHARE_STATE;
use crate::state::{Cut, CutTopic, Handover, HandoverTopic};

/// Reads the logs of a backup's coordinators, in which all transactions have ended.
#[derive(Default)]
pub struct CoordinatorReader(CoordinatorLogs);

/// How far a group was in one topic.
#[derive(Clone, Debug)]
pub struct TopicGroup {
    /// The group's id.
    pub name: Str,
    /// Whether it is a share group.
    pub is_share: bool,
    /// The offset and its metadata, by partition.
    offsets: BTreeMap<i32, (i64, String)>,
}

impl CoordinatorReader {
    /// The topics that have the progress of groups.
    pub const TOPICS: [&str; 2] = [CONSUMER_OFFSETS, SHARE_STATE];

    /// Takes the next batches of one of their partitions.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn read(&mut self, key: &TopicPartition, batches: &[Batch]) -> Result<(), String> {
        self.0.apply_stored(key, batches)
    }

    /// The groups with offsets in a topic.
    pub fn groups_of(&self, topic: &str, topic_id: Uuid) -> Vec<TopicGroup> {
        let mut cut = Cut::default();
        let id = topic_id.to_string();
        cut.topics.insert(
            topic.to_owned(),
            CutTopic {
                id,
                ..CutTopic::default()
            },
        );
        self.0.complete(&mut cut);
        let mut found = Vec::new();
        for (is_share, groups) in [(false, &cut.groups), (true, &cut.share_groups)] {
            found.extend(groups.iter().filter_map(|(name, offsets)| {
                Some(TopicGroup {
                    name: Str::from(&**name),
                    is_share,
                    offsets: offsets.get(topic)?.clone(),
                })
            }));
        }
        found
    }
}

impl TopicGroup {
    /// Each partition with the group's next offset.
    pub fn offsets(&self) -> impl Iterator<Item = (i32, i64)> {
        self.offsets
            .iter()
            .map(|(partition, (offset, _))| (*partition, *offset))
    }

    /// Gives the group its offsets in a topic that has the same records up to these `ends`.
    ///
    /// # Errors
    /// If the group has members, or the cluster refuses for another reason.
    pub async fn restore(
        &self,
        cluster: &impl ClusterAccess,
        topic: &str,
        topic_id: Uuid,
        ends: &[i64],
    ) -> Result<(), LinkError> {
        let restored = HandoverTopic {
            id: topic_id.to_string(),
            ends: ends.to_vec(),
            ..HandoverTopic::default()
        };
        let handover = Handover {
            topics: [(topic.to_owned(), restored)].into(),
            ..Handover::default()
        };
        let offsets = [(topic.to_owned(), self.offsets.clone())].into();
        restore_group(cluster, &self.name, self.is_share, &offsets, &handover).await
    }
}
