//! The group coordinator: the members of groups, their partitions, and committed offsets.
//!
//! Pure state machines. A [`GroupCoordinator`] holds one coordinator partition for each partition of
//! `__consumer_offsets` that this broker leads; requests and time go in, batches to append and responses come out. It
//! knows neither the log nor connections nor clocks. In a `classic` group, one member assigns the partitions. In a
//! `consumer` group, the coordinator does (KIP-848). Members of a `share` group read the same partitions together
//! (KIP-932). Members of a `streams` group share the tasks of an application (KIP-1071). Lists and deletion are the
//! same for all. The last three kinds share the rules for targets (`epochs`) and for members (`sessions`).
//!
//! [`super::outbox`] explains when responses are sent, and `records` the format in the log.

mod administration;
mod admission;
mod classic;
mod committed_offset;
mod config;
mod consumer;
mod context;
mod epochs;
mod expiry;
mod gather;
mod heartbeat;
mod interface;
mod log_record;
mod offsets;
mod partition;
mod pending_offsets;
mod progress;
pub(super) mod records;
mod runtime;
mod sessions;
mod share;
mod state;
mod state_task;
mod streams;
mod timers;
mod unsynced_offsets;

#[cfg(test)]
mod tests;

pub(crate) use committed_offset::UnsyncedRecords;
#[cfg(test)]
pub(crate) use config::GroupCoordinatorConfig;
pub(crate) use config::partition_of_key;
pub(crate) use interface::{GroupCaller, GroupOutput, GroupRequest, GroupResponse, TopicCatalog};
pub(crate) use offsets::plan_transactional_commit;
pub(crate) use progress::GroupProgress;
pub(crate) use runtime::{GroupCoordinator, groups_of_fetch};
pub(crate) use unsynced_offsets::{EpochEnd, PartitionEpoch};

pub(crate) use self::state_task::StateTask;
