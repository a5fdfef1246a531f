//! One file for each API: the handler of its requests.
//!
//! A handler gets the context, the modules that it uses, and the request. It returns the response, or a
//! [`NextAction`](next::NextAction) if the request may have to wait. A failure is an error code in the response;
//! handlers return no errors. `control_plane/begin` calls the handlers, and `control_plane/results` lets waiting
//! requests go on.

pub(crate) mod acls;
pub(crate) mod add_voter;
pub(crate) mod alter_configs;
pub(crate) mod alter_replica_log_dirs;
pub mod api_versions;
pub(crate) mod broker_loggers;
pub(crate) mod client_quotas;
pub(crate) mod create_partitions;
pub(crate) mod create_topics;
pub(crate) mod delegation_tokens;
pub(crate) mod delete_records;
pub(crate) mod delete_topics;
pub(crate) mod describe_cluster;
pub(crate) mod describe_configs;
pub(crate) mod describe_log_dirs;
pub(crate) mod describe_producers;
pub(crate) mod describe_quorum;
pub(crate) mod describe_topic_partitions;
pub(crate) mod disabled_groups;
pub(crate) mod elect_leaders;
pub(crate) mod fetch;
pub(crate) mod find_coordinator;
pub(crate) mod forward;
pub(crate) mod leader_hints;
pub(crate) mod list_config_resources;
pub(crate) mod list_offsets;
pub(crate) mod liveness;
pub(crate) mod metadata;
pub(crate) mod mirror_records;
pub(crate) mod next;
pub(crate) mod offset_for_leader_epoch;
pub(crate) mod partition_reassignments;
pub(crate) mod produce;
pub(crate) mod remove_voter;
pub(crate) mod sasl;
pub(crate) mod scram_credentials;
pub(crate) mod share;
pub(crate) mod telemetry;
pub(crate) mod unregister_broker;
pub(crate) mod update_features;
