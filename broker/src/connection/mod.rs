//! What the broker knows of a connection without its socket: when it reads and times out, in which order its requests
//! begin and its responses leave, which client sends them, how they are split among the shards, and whether that client
//! is older than Kafka 4.0. It knows no logs.

mod caller;
pub(crate) mod fetch_budget;
mod flow;
pub(crate) mod old_clients;
mod order;
pub(crate) mod pipeline;
pub(crate) mod split;

pub(crate) use caller::Caller;
pub use flow::FlowState;
pub(crate) use flow::{Timeout, Timeouts};
pub use order::Connection;
pub(crate) use order::{is_fetch, is_produce};
pub use split::{Metadata, PartReply, ShardMessage, Splitter, SplitterStep};
