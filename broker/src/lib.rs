//! The broker as a library: requests in, responses out, and everything that decides in between.
//!
//! [`ControlPlane`] is a state machine that takes [`Event`]s and returns [`Effect`]s. It holds no clock, thread, socket
//! or file; time is an argument, and all I/O is an effect that its driver executes. The driver is the server in
//! production and the simulator in tests. Raft and the controller are a second state machine, [`Quorum`]. Produce and
//! Fetch go to the [`Shard`]s, which a driver can run in parallel.
//!
//! Read on in [`codec`] (the supported APIs), [`control_plane`] (the event loop) and `api/` (one file per API).

mod addresses;
pub mod api;
mod audit;
mod backup;
mod base;
mod client_quota;
pub mod codec;
pub mod config;
pub mod connection;
mod context;
pub mod control_plane;
mod coordinator;
mod event;
pub mod event_router;
mod gate;
mod job;
mod lease;
mod log_dirs;
pub mod loggers;
mod login;
mod metadata;
pub mod peers;
mod quorum;
mod relay;
mod replica;
pub mod server;
mod shard_report;
mod share;
mod state_memory;
mod telemetry;
mod waiting;

pub use base::ids::{
    CloseReason, ConnectionId, ConnectionInfo, IoQueueId, Now, RequestId, ShardId, Sharding,
};
pub use client_quota::ThrottleStats;
pub use control_plane::startup::StartError;
pub use control_plane::{ControlPlane, Shard, ShardGuard, StateMachines};
pub use event::{Effect, Event, FromQuorum, ProduceStage, ToQuorum};
pub use job::health::HealthQuery;
pub use job::{Job, JobDone};
pub use metadata::departure::cluster_state;
pub use quorum::Quorum;
pub use shard_report::ControlEvents;

#[cfg(test)]
mod tests;
