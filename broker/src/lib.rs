//! The broker as a library: requests in, responses out, and everything that decides in between.
//!
//! [`ControlPlane`] is a state machine that takes [`Event`]s and returns [`Effect`]s. It holds no clock, thread, socket
//! or file; time is an argument, and all I/O is an effect that its driver executes. The driver is the server in
//! production and the simulator in tests. Raft and the controller are a second state machine, [`Quorum`]. Produce and
//! Fetch go to the [`Shard`]s, which a driver can run in parallel.
//!
//! Read on in [`router`] (the supported APIs), [`control_plane`] (the event loop) and `api/` (one file per API).

mod addresses;
mod allowance;
pub mod api;
mod audit;
mod backup;
mod budget;
pub mod config;
pub mod connection;
mod context;
mod control_event;
pub mod control_plane;
pub mod coordinator;
mod deadlines;
mod event;
mod gate;
mod ids;
mod job;
mod leaf_mutex;
mod lease;
mod limits;
mod log_dirs;
pub mod loggers;
pub mod login;
mod metadata;
pub mod peers;
mod quorum;
mod quota;
mod random;
mod relay;
mod replica;
pub mod router;
pub mod routing;
pub mod server;
mod share;
mod small_list;
mod state_memory;
mod telemetry;
mod waiting;

pub use control_event::ControlEvents;
pub use control_plane::startup::StartError;
pub use control_plane::{ControlPlane, Shard, ShardGuard, StateMachines};
pub use event::{Effect, Event, FromQuorum, ProduceStage, ToQuorum};
pub use ids::{CloseReason, ConnectionId, ConnectionInfo, IoQueueId, Now, RequestId, ShardId, Sharding};
pub use job::{Job, JobDone};
pub use metadata::departure::cluster_state;
pub use quorum::Quorum;
pub use quota::ThrottleStats;

#[cfg(test)]
mod tests;
