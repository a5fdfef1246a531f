//! The topics that get more replicas when the cluster grows, and what brokers report for that. `controller/growth` adds the replicas.
//!
//! A topic *follows the cluster* if it was created without a chosen replication factor, or holds the state of one of the platform's parts. It
//! does so until it has three replicas, or until somebody lowers its factor or cancels an addition.

use klamm_storage::LogKey;

use crate::image::{MetadataImage, PartitionState, SAFE_REPLICAS, Topic};
use crate::partition_index::target_replicas;
use crate::record::TopicCreated;
use crate::state_topics::is_topic_of_a_part;

/// The most partitions of one leader that get replicas at a time.
pub const GROWING_PARTITIONS_MAX: usize = 200;

impl MetadataImage {
    /// The partitions of topics that follow the cluster, and that have fewer replicas than its brokers and `factor_max` allow. Replicas that are being
    /// added do not count yet.
    pub fn growing_partitions(&self, factor_max: usize) -> impl Iterator<Item = (LogKey, &PartitionState)> {
        let factor = self.default_replication_factor().min(factor_max);
        let topics = self.following.iter().filter_map(|id| self.topic(*id));
        let partitions = topics.flat_map(|topic| {
            let topic_id = topic.id;
            (0..)
                .map(move |partition| LogKey { topic_id, partition })
                .zip(&topic.partitions)
        });
        partitions.filter(move |(_, partition)| settled_replicas(partition) < factor)
    }

    /// Notes whether a new topic follows the cluster. A part's topic does so without a mark, since an earlier release may have created it.
    pub(crate) fn on_topic_created(&mut self, topic: &Topic, record: &TopicCreated) {
        if record.keeps_factor {
            self.lowered.insert_mut(topic.id);
        } else if (record.follows_cluster || is_topic_of_a_part(&topic.name)) && lacks_replicas(topic) {
            self.following.insert_mut(topic.id);
        }
    }

    /// Ends the following of a topic whose partitions at these positions have changed, if that is due.
    pub(crate) fn on_replicas_changed(&mut self, before: &Topic, after: &Topic, positions: &[usize]) {
        let mut changes = positions
            .iter()
            .map(|at| (&before.partitions[*at], &after.partitions[*at]));
        if (changes.clone()).any(|(old, new)| target_replicas(new).len() < target_replicas(old).len()) {
            self.following.remove_mut(&after.id);
            if is_topic_of_a_part(&after.name) {
                self.lowered.insert_mut(after.id);
            }
        } else if changes.any(|(old, new)| settled_replicas(old) < settled_replicas(new))
            && !lacks_replicas(after)
        {
            self.following.remove_mut(&after.id);
        }
    }
}

fn lacks_replicas(topic: &Topic) -> bool {
    (topic.partitions.iter()).any(|partition| settled_replicas(partition) < SAFE_REPLICAS)
}

fn settled_replicas(partition: &PartitionState) -> usize {
    partition.replicas.len().saturating_sub(partition.adding().len())
}
