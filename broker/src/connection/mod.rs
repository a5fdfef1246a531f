//! What the broker knows of a connection without its socket: in which order its requests begin and its answers leave,
//! which client sends them, and whether that client is older than Kafka 4.0. It knows neither topics nor
//! logs.

mod caller;
pub mod old_clients;
mod order;

pub(crate) use caller::Caller;
pub use order::{Connection, is_produce};

/// Most requests of one connection without a sent answer.
pub const WAITING_MAX: usize = crate::limits::UNANSWERED_MAX;
