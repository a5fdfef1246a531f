//! What the broker knows of a connection without its socket: in which order its requests begin and its answers leave,
//! which client sends them, and whether that client is older than Kafka 4.0. It knows neither topics nor
//! logs.

mod caller;
pub mod old_clients;
mod order;

pub(crate) use caller::Caller;
pub use order::{Connection, WAITING_MAX, is_produce};
