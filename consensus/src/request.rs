//! Requests to the controller and its responses, as plain types without the wire format.

use std::collections::BTreeMap;

use klamm_protocol::ids::{BrokerId, TopicId, TopicPartition};
use klamm_protocol::{ErrorCode, Str, Uuid};

use crate::api_error::ApiError;
use crate::backup::BackupChanged;
use crate::image::{ConfigResource, Configs, Endpoint, PartitionState};
use crate::reports::{GrowthReport, ReplicaReport, SyncedRun};
use crate::security::{SecurityRequest, SecurityResponse};
use crate::tiers::TierChange;

/// A request to the controller.
#[derive(Clone, Debug, PartialEq)]
pub enum ControllerRequest {
    /// Register a broker, when its process has started.
    RegisterBroker(BrokerRegistration),
    /// A broker's heartbeat, with its request to be unfenced or to shut down.
    Heartbeat(BrokerHeartbeat),
    /// Remove a broker from the cluster.
    UnregisterBroker {
        /// The broker.
        broker_id: BrokerId,
    },
    /// Change an ISR, for a leader (Kafka: AlterPartition).
    AlterIsr {
        /// The leader.
        broker_id: BrokerId,
        /// Its broker epoch.
        broker_epoch: i64,
        /// The partitions; each succeeds or fails independently.
        changes: Vec<IsrChange>,
    },
    /// Record the log directories of a broker's replicas.
    AssignDirectories {
        /// The broker.
        broker_id: BrokerId,
        /// Its broker epoch.
        broker_epoch: i64,
        /// Replicas by directory.
        replicas: Vec<(Uuid, TopicId, i32)>,
    },
    /// Change the partitions' tiers in the bucket.
    AlterTiers {
        /// The broker.
        broker_id: BrokerId,
        /// Its broker epoch.
        broker_epoch: i64,
        /// Each change is applied or ignored independently.
        changes: Vec<TierChange>,
    },
    /// Change the state of backups, unless that is outdated. The response is [`ControllerResponse::AlterTiers`].
    AlterBackup {
        /// The broker.
        broker_id: BrokerId,
        /// The new state, with its broker epoch.
        state: BackupChanged,
    },
    /// Elect other leaders.
    ElectLeaders {
        /// Which replicas are candidates.
        election: ElectionType,
        /// The partitions by topic name; `None` for all.
        partitions: Option<Vec<TopicPartition>>,
    },
    /// Move replicas, or cancel moves in progress.
    Reassign {
        /// Whether the number of replicas may change.
        may_resize: bool,
        /// Partitions by topic name, with their new replicas; `None` cancels.
        partitions: Vec<(Str, i32, Option<Vec<BrokerId>>)>,
    },
    /// Add a controller to the quorum, as a learner or voter (Kafka: AddRaftVoter).
    JoinQuorum(NewMember),
    /// Remove a voter (Kafka: RemoveRaftVoter).
    RemoveVoter {
        /// The node.
        node_id: BrokerId,
        /// The directory that holds its metadata log.
        directory_id: Uuid,
    },
    /// Change the levels of features, all or none.
    UpdateFeatures {
        /// Features.
        updates: Vec<FeatureUpdate>,
        /// Only validate the request.
        validate_only: bool,
    },
    /// Create topics; each succeeds or fails independently.
    CreateTopics {
        /// The topics.
        topics: Vec<NewTopic>,
        /// Only validate the request.
        validate_only: bool,
    },
    /// Delete topics; each succeeds or fails independently.
    DeleteTopics {
        /// The topics.
        topics: Vec<TopicRef>,
    },
    /// Add partitions to topics; each topic succeeds or fails independently.
    CreatePartitions {
        /// The topics.
        topics: Vec<NewPartitions>,
        /// Only validate the request.
        validate_only: bool,
    },
    /// Change settings; each resource succeeds or fails independently.
    AlterConfigs {
        /// The resources.
        edits: Vec<ConfigEdits>,
        /// Only validate the request.
        validate_only: bool,
    },
    /// Change access rules, credentials, quotas or tokens.
    Security(SecurityRequest),
    /// Give a broker a block of unused producer ids.
    AllocateProducerIds {
        /// The broker.
        broker_id: BrokerId,
        /// Its broker epoch.
        broker_epoch: i64,
    },
}

/// A controller that joins the quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewMember {
    /// The node.
    pub node_id: BrokerId,
    /// The directory that holds its metadata log.
    pub directory_id: Uuid,
    /// Where the other voters reach it.
    pub host: Str,
    /// The port there.
    pub port: u16,
    /// Whether it wants to become a voter. That succeeds only once it has caught up with the log; until then,
    /// repeat the request.
    pub wants_vote: bool,
}

/// Which replicas may become leaders (Kafka: `ElectionType`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionType {
    /// The first replica of the assignment, if it is in sync.
    Preferred,
    /// Any replica, even one that lacks records, if the partition has no leader.
    Unclean,
}

/// A broker's heartbeat.
#[derive(Clone, Debug, PartialEq)]
pub struct BrokerHeartbeat {
    /// The broker.
    pub broker_id: BrokerId,
    /// Its broker epoch.
    pub broker_epoch: i64,
    /// The Raft index up to which it has read the metadata log.
    pub metadata_index: u64,
    /// It wants to be fenced.
    pub wants_fence: bool,
    /// It wants to shut down, once it leads no partition.
    pub wants_stop: bool,
    /// Log directories that have failed since the broker started.
    pub lost_directory_ids: Vec<Uuid>,
    /// Directories that have no space for records now.
    pub full_directory_ids: Vec<Uuid>,
    /// Replicas whose state the controller has to know.
    pub replicas: Vec<ReplicaReport>,
    /// Sent every few seconds while topics lack replicas.
    pub growth: Option<GrowthReport>,
}

/// The response to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokerHeartbeatReply {
    /// The broker has read the record of its own registration, and those that take partitions from it, and no more of
    /// these are due. See [`BrokerHeartbeatReply::grants_lease`].
    pub is_caught_up: bool,
    /// It is fenced.
    pub is_fenced: bool,
    /// It may stop now.
    pub may_stop: bool,
}

/// An ISR that a leader proposes.
#[derive(Clone, Debug, PartialEq)]
pub struct IsrChange {
    /// The topic.
    pub topic_id: TopicId,
    /// The partition.
    pub partition: i32,
    /// The leader's own leader epoch.
    pub leader_epoch: i32,
    /// The latest partition epoch that the leader knows. If the partition has changed since, the proposal is refused.
    pub partition_epoch: i32,
    /// The replicas, each with its broker epoch; -1 where the leader does not know it.
    pub isr: Vec<(BrokerId, i64)>,
    /// The leader was elected uncleanly, and has not recovered yet.
    pub is_recovering: bool,
}

/// A feature and its new level.
#[derive(Clone, Debug, PartialEq)]
pub struct FeatureUpdate {
    /// The feature.
    pub name: Str,
    /// The level; 0 turns it off.
    pub level: i16,
    /// Whether it is a downgrade: the new level may be below the present one, and not above it.
    pub may_lower: bool,
}

/// A broker's registration.
#[derive(Clone, Debug, PartialEq)]
pub struct BrokerRegistration {
    /// Its node id.
    pub id: BrokerId,
    /// A random id for this run of its process.
    pub incarnation: Uuid,
    /// Its advertised listeners.
    pub endpoints: Vec<Endpoint>,
    /// Its rack.
    pub rack: Option<Str>,
    /// Its log directories.
    pub directory_ids: Vec<Uuid>,
    /// Its `log.dirs`; empty if it has not reported them.
    pub log_paths: Vec<Str>,
    /// The `cordoned.log.dirs` that it was started with.
    pub cordoned_paths: Vec<Str>,
    /// The broker epoch of its last run if that has lost no record: it was shut down cleanly (`.kafka_cleanshutdown`,
    /// KIP-966), or only its process died. Otherwise -1.
    pub previous_epoch: i64,
    /// The topics of which its last run has lost nothing, even if the machine crashed.
    pub synced: Option<SyncedRun>,
    /// The id of its cluster, if it knows it.
    pub cluster_id: Option<Str>,
    /// Supported levels of features, lowest and highest.
    pub features: Vec<(Str, i16, i16)>,
    /// Unfence the broker at once, without a heartbeat: it runs in the only controller's process, and is ready.
    pub is_ready: bool,
}

/// A topic to create.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NewTopic {
    /// Its name.
    pub name: Str,
    /// The number of partitions; -1 for `num.partitions`, or with `assignments`.
    pub partitions: i32,
    /// The number of replicas; -1 for `default.replication.factor`, or with `assignments`.
    pub replication_factor: i16,
    /// Each partition's brokers, the preferred leader first; empty to let the controller choose.
    pub assignments: Vec<(i32, Vec<BrokerId>)>,
    /// Settings. A value may be missing on the wire; the request is then refused.
    pub configs: Vec<(Str, Option<Str>)>,
}

/// A topic, by name or by id. Exactly one must be set, or the request is refused.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TopicRef {
    /// Its name.
    pub name: Option<Str>,
    /// Its id; zero for none.
    pub id: TopicId,
}

/// Partitions to add.
#[derive(Clone, Debug, PartialEq)]
pub struct NewPartitions {
    /// The topic.
    pub name: Str,
    /// The new number of partitions in all.
    pub count: i32,
    /// The brokers of each new partition; `None` to let the controller choose.
    pub assignments: Option<Vec<Vec<BrokerId>>>,
}

/// Settings to change.
#[derive(Clone, Debug, PartialEq)]
pub struct ConfigEdits {
    /// The resource.
    pub resource: ConfigResource,
    /// The change.
    pub edit: ConfigEdit,
}

/// How the settings of a resource change.
#[derive(Clone, Debug, PartialEq)]
pub enum ConfigEdit {
    /// Replace all settings by these (AlterConfigs).
    Replace(Vec<(Str, Option<Str>)>),
    /// Apply these in order (IncrementalAlterConfigs, KIP-339): setting, operation and value.
    Incremental(Vec<(Str, ConfigOp, Option<Str>)>),
}

/// An operation on one setting, with its number on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigOp {
    /// Set the value.
    Set = 0,
    /// Return to the default; the value is ignored.
    Delete = 1,
    /// Append the elements that the list does not have yet.
    Append = 2,
    /// Remove elements from the list.
    Subtract = 3,
}

impl ConfigOp {
    /// The operation with this number on the wire.
    pub fn from_number(number: i8) -> Option<ConfigOp> {
        [
            ConfigOp::Set,
            ConfigOp::Delete,
            ConfigOp::Append,
            ConfigOp::Subtract,
        ]
        .into_iter()
        .find(|op| *op as i8 == number)
    }
}

/// The controller's response. Lists are in the order of the request; an item that occurs twice there gets one result.
#[derive(Clone, Debug, PartialEq)]
pub enum ControllerResponse {
    /// The registration's broker epoch.
    RegisterBroker(i64),
    /// The broker's state.
    Heartbeat(BrokerHeartbeatReply),
    /// The broker was unregistered.
    UnregisterBroker,
    /// The new state of each partition.
    AlterIsr(Vec<(TopicId, i32, Result<PartitionState, ErrorCode>)>),
    /// The changes that were not outdated are applied.
    AlterTiers,
    /// The result for each replica.
    AssignDirectories(Vec<(Uuid, TopicId, i32, Result<(), ErrorCode>)>),
    /// The result for each partition of the request; if that was for all, only for those that needed an election.
    ElectLeaders(Vec<(Str, i32, Result<(), ApiError>)>),
    /// The result for each partition.
    Reassign(Vec<(Str, i32, Result<(), ApiError>)>),
    /// The node is a member of the quorum, in the role that it asked for.
    JoinQuorum,
    /// The node has no vote any more.
    RemoveVoter,
    /// All levels are changed.
    UpdateFeatures,
    /// The result for each topic.
    CreateTopics(Vec<(Str, Result<CreatedTopic, ApiError>)>),
    /// The result for each topic.
    DeleteTopics(Vec<DeletedTopic>),
    /// The result for each topic.
    CreatePartitions(Vec<(Str, Result<(), ApiError>)>),
    /// The result for each resource.
    AlterConfigs(Vec<(ConfigResource, Result<(), ApiError>)>),
    /// The response to a [`SecurityRequest`].
    Security(SecurityResponse),
    /// The ids.
    AllocateProducerIds(ProducerIdBlock),
    /// The whole request was refused, for example with NOT_CONTROLLER.
    Refused(ApiError),
}

/// A topic that was created, or would be.
#[derive(Clone, Debug, PartialEq)]
pub struct CreatedTopic {
    /// Its id; zero where the request was only validated.
    pub id: TopicId,
    /// How many partitions.
    pub partitions: i32,
    /// How many replicas each.
    pub replication_factor: i16,
    /// Settings that differ from the defaults.
    pub configs: Configs,
}

/// The result of deleting a topic.
#[derive(Clone, Debug, PartialEq)]
pub struct DeletedTopic {
    /// Its name; `None` when no topic has the id.
    pub name: Option<Str>,
    /// Its id; zero when no topic has the name.
    pub id: TopicId,
    /// Whether it was deleted.
    pub result: Result<(), ApiError>,
}

/// Producer ids `first..first + count`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerIdBlock {
    /// The first id.
    pub first: i64,
    /// The number of ids.
    pub count: i32,
}

/// Keys that occur in a list more than once.
pub(crate) fn repeated<K: Ord>(keys: impl Iterator<Item = K>) -> std::collections::BTreeSet<K> {
    let mut counts = BTreeMap::new();
    for key in keys {
        *counts.entry(key).or_insert(0u32) += 1;
    }
    counts
        .into_iter()
        .filter(|(_, count)| *count > 1)
        .map(|(key, _)| key)
        .collect()
}
