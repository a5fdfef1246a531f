//! Records over HTTP: versions 2 and 3 of Confluent's REST Proxy, and Strimzi's bridge.
//!
//! `routes` reads a request (`request`), identifies its user (`callers`), and passes it to `produce`, `topics`,
//! `consumer` or `v3`. `embedded` converts keys and values, and `sending` writes records. `peers` finds the node that
//! holds a consumer instance. This crate uses Kafka's protocol and does not depend on the broker: it works with any
//! Kafka.

mod callers;
mod config;
mod consumer;
mod embedded;
mod failure;
mod limits;
mod metrics;
mod peers;
mod produce;
mod request;
mod response;
mod routes;
mod sending;
mod shared_refresh;
mod topics;
mod v3;

pub use config::{Access, Config, Dialect, OptionsFactory, Peers, ProtobufJson};
pub use metrics::{ProxyMetrics, metrics};
pub use routes::part;
