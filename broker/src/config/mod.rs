//! Settings: one table with Kafka's names, and the structs that code reads.
//!
//! [`table`] lists all settings. [`load`] checks the properties from file, environment and command line, and creates a
//! [`BrokerConfig`]. [`TopicConfig::resolve`] does the same for a topic. [`describe_broker`] and [`describe_topic`]
//! serve DescribeConfigs. Nothing here reads a file, a variable or a clock.

mod broker_config;
mod client_metrics;
mod cluster;
mod describe;
pub(crate) mod features;
mod group_config;
mod hints;
pub(crate) mod keys;
mod listener;
mod load;
mod opt_in;
pub(crate) mod providers;
mod security;
pub mod setting;
mod syncs;
pub mod table;
mod tier;
mod topic_config;
mod traces;
mod unknown;
mod values;

pub use broker_config::{
    BrokerConfig, GroupConfig, LogConfig, NetworkConfig, OffsetsConfig, ReplicationConfig,
};
pub use client_metrics::{ClientMetricsConfig, ClientSelector};
pub use cluster::{ClusterConfig, ReplicaFetchConfig, Voter};
pub(crate) use describe::{
    DescribedConfig, describe_all_brokers, describe_broker, describe_client_metrics, describe_group,
    describe_topic,
};
pub use describe::{VisibleSetting, visible_settings};
pub(crate) use group_config::{
    CONSUMER, DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC, DeadLetterRules, SHARE, STREAMS,
};
pub use group_config::{GroupTimes, ShareHolds, ShareReset, ShareRules, StreamsRules, check_group_configs};
pub use listener::{Listener, SecurityProtocol, is_loopback};
pub use load::{ConfigError, LoadedConfig, check_broker_config, load};
pub(crate) use security::TokenValidation;
pub use security::{
    AuthorizerConfig, ClientSettings, FirstUser, KeySource, NodeClientSettings, OAuthConfig, QuotaBursts,
    SaslConfig, SecurityConfig, StoreSource, TlsConfig, TokenConfig,
};
pub use tier::{TierConfig, TopicTier};
pub use topic_config::{
    ReplicaSet, SubjectNames, TimestampType, TopicCompression, TopicConfig, check_topic_configs,
};
pub(crate) use topic_config::{inherited, is_valid_name};
pub use traces::TraceConfig;
pub use unknown::is_about_security;
pub(crate) use values::invalid_settings;
pub use values::{Assignment, Origin, Source, Values};
