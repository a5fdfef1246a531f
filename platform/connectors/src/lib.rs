//! Connect's built-in connectors. They take the settings of the Java connectors whose names they have.
//!
//! `postgres` and `mysql` are the clients of those databases. `cdc` captures their changes, and `jdbc` polls and writes their
//! tables. `clickhouse`, `redis`, `s3` and `search` are sinks, which share `sinks`. `file`, `datagen` and `program` need no server.
//! A connector knows only the other system: `klamm_connect_runtime` handles topics, converters, transactions and retries.

mod cdc;
mod clickhouse;
mod datagen;
mod file;
mod jdbc;
mod mysql;
mod plugins;
mod postgres;
mod program;
mod redis;
mod s3;
mod search;
mod sinks;

#[cfg(feature = "fuzzing")]
pub use cdc::any_bytes;
pub use plugins::built_in;
