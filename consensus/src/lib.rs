//! The cluster's metadata: topics, partitions, brokers and settings.
//!
//! The path of a request: [`controller`] decides it against the image and returns [`record`]s and a response.
//! Raft puts the records into its log. `replay` applies them once they are committed. The new [`image`] is
//! published, with its delta from the previous one. Nothing else changes an image.
//!
//! This crate knows no clock, thread, socket or client; random numbers come from one seeded source
//! ([`random`]). The `raft` crate is an implementation detail: no public signature has its types.

pub mod controller;
pub mod image;
pub mod random;
pub mod record;
mod request;
pub mod security;
pub mod standby;
pub mod state_topics;

mod api_error;
mod applied;
mod backup;
mod bootstrap;
mod deleted;
mod download;
mod follower;
mod growth;
mod key_set;
mod lease;
mod membership;
mod min_isr;
mod node;
mod output;
mod partition_index;
mod peers;
mod quorum;
mod recovery;
mod replay;
mod replay_error;
mod replica_counts;
mod reports;
mod revisions;
mod snapshot;
mod state_machine;
mod tick;
mod tiers;

pub use api_error::ApiError;
pub use applied::{MetadataFailure, PublishedImage};
pub use backup::{BackupChanged, BackupsImage, InheritedTier, TAKEN_OVER, TiersInherited};
pub use bootstrap::{BootstrapError, BootstrapMetadata};
pub use controller::{ConfigRules, MIRROR_SOURCE, PRODUCER_ID_REGION, TopicDefaults};
pub use download::SnapshotChunkRequest;
pub use follower::{LogContent, LogFetchResponse, MetadataFollower};
pub use growth::GROWING_PARTITIONS_MAX;
pub use image::{
    Broker, ConfigResource, Endpoint, ImageChange, LOSS_EPOCH_STEP, MetadataDelta, MetadataImage, NO_LEADER,
    PartitionState, SAFE_REPLICAS, Topic, Voter, safe_min_isr,
};
pub use lease::{LEASE_FEATURE, SESSION_HEARTBEATS, lease_feature_level, lease_ms};
pub use min_isr::MIN_ISR_FEATURE;
pub use node::{
    FirstVoter, METADATA_LOG, MetadataNode, MetadataOptions, OpenError, QuorumReplica, QuorumState,
};
pub use output::{MetadataOutput, PeerRequest};
pub use partition_index::BrokerLoad;
pub use peers::{PeerRejection, QuorumMessages};
pub use quorum::LogEntry;
pub use recovery::{QuorumRecovery, RETIRED_DIRECTORIES, RecoveryError, stored_image};
pub use replay::replay;
pub use replay_error::ReplayError;
pub use reports::{
    COMMIT_SYNC_FEATURE, GrowthReport, LogSummary, REPORTED_EPOCHS_MAX, REPORTS_FEATURE, REPORTS_MAX,
    ReplicaReport, ReplicaState, SyncedRun,
};
pub use request::{
    BrokerHeartbeat, BrokerHeartbeatReply, BrokerRegistration, ConfigEdit, ConfigEdits, ConfigOp,
    ControllerRequest, ControllerResponse, CreatedTopic, DeletedTopic, ElectionType, FeatureUpdate,
    IsrChange, NewMember, NewPartitions, NewTopic, ProducerIdBlock, TopicRef,
};
pub use snapshot::SnapshotChunk;
pub use tick::TICK_MS;
pub use tiers::{
    PartitionTier, TIER_CHANGES_MAX, TIER_FEATURE, TierChange, TierStep, TiersChanged, TiersImage,
};

#[cfg(test)]
mod response_tests;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
