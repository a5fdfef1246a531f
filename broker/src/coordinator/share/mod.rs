//! The share coordinator stores the progress of share groups in each partition (KIP-932).
//!
//! The leader of a partition gives its records to members and handles their acknowledgements (`crate::share`). The
//! result is stored here, so that the next leader can continue from it. Each pair of group and partition has its own
//! state, in a partition of `__share_group_state` that the group id and the partition hash to. [`ShareCoordinator`] is
//! a pure state machine like the other coordinators, with a coordinator partition for each partition of the topic that
//! this broker leads.

mod partition;
mod records;
mod remote;
mod request;
mod rpc;
mod state;
pub(super) mod unsynced;

use std::collections::BTreeSet;

use klamm_protocol::ids::TopicId;
pub(crate) use partition::ShareReply;
use partition::ShareStatePartition;
pub(super) use remote::{RemoteOutcome, RemoteStateRequest, RemoteStates};
pub(crate) use request::{StateKey, StateRequest, StateResponse};
pub(crate) use rpc::{StateApi, StateRpc, build_response, log_end_response, peer_request};
pub(crate) use state::{ShareState, StateBatch, StateChange};

use super::partitions::{CoordinatorPartitions, PartitionLifecycle};
use crate::Now;
use crate::config::BrokerConfig;

/// Settings of the share coordinator, each with its name in Kafka.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShareCoordinatorConfig {
    /// Partitions of `__share_group_state`. `share.coordinator.state.topic.num.partitions`.
    pub partitions: i32,
    /// Changes after which the whole state is written again. `share.coordinator.snapshot.update.records.per.snapshot`.
    pub updates_max: i32,
    /// How often old records are deleted. `share.coordinator.state.topic.prune.interval.ms`.
    pub prune_interval_ms: u64,
    /// The largest batch that the topic accepts.
    pub batch_bytes_max: usize,
}

impl From<&BrokerConfig> for ShareCoordinatorConfig {
    fn from(broker: &BrokerConfig) -> ShareCoordinatorConfig {
        ShareCoordinatorConfig {
            partitions: broker.share.topic_num_partitions,
            updates_max: broker.share.updates_per_snapshot,
            prune_interval_ms: broker.share.prune_interval_ms,
            batch_bytes_max: broker.topic_defaults.max_message_bytes as usize,
        }
    }
}

/// The share coordinator of a broker. Its output comes from its coordinator partitions.
#[derive(Debug)]
pub(crate) struct ShareCoordinator {
    pub(super) partitions: CoordinatorPartitions<ShareStatePartition>,
}

impl ShareCoordinator {
    pub(crate) fn new(config: ShareCoordinatorConfig) -> ShareCoordinator {
        let (partitions, batch_bytes_max) = (config.partitions, config.batch_bytes_max);
        let state_partitions = CoordinatorPartitions::new(partitions, batch_bytes_max, move || {
            ShareStatePartition::new(config.clone())
        });
        ShareCoordinator {
            partitions: state_partitions,
        }
    }

    /// Handles a request. The response is sent once the records that it depends on are committed.
    pub(crate) fn submit(&mut self, now: Now, number: u64, key: &StateKey, request: StateRequest) {
        match self
            .partitions
            .active(key.state_partition(self.partitions.partition_count()))
        {
            Ok(state_partition) => state_partition.submit(now, number, key, request),
            Err(code) => self.partitions.reply(ShareReply::Response(number, code.into())),
        }
    }

    /// Deletes the states of all groups in deleted topics.
    pub(crate) fn topics_deleted(&mut self, now: Now, topics: &BTreeSet<TopicId>) {
        for state_partition in self.partitions.all_active_mut() {
            state_partition.topics_deleted(now, topics);
        }
    }
}
