//! Connect: copies data between other systems and topics, without a JVM.
//!
//! It replaces Kafka Connect: it has the same REST interface, and the same topics for settings, offsets and statuses.
//! Its connectors take the settings of the Java connectors whose names they have. `connector` defines connectors,
//! `worker` runs them, `rest` has the HTTP routes. Between a connector and its topic, `transform` changes records of
//! [`data`], and `convert` encodes them.
//!
//! This crate does not depend on the broker: it works with any Kafka.

mod cdc;
pub mod connector;
pub mod convert;
mod counted_warning;
pub mod data;
mod datagen;
pub mod decimal;
mod error;
mod external_worker;
mod file;
mod http;
mod invalid_text;
mod java_text;
mod jdbc;
mod login;
mod long_text;
mod mysql;
pub mod names;
mod pattern;
pub mod plugins;
mod postgres;
mod program;
mod rest;
pub mod settings;
mod sinks;
mod stale_rows;
mod threads;
mod tls;
mod transform;
pub mod worker;

#[cfg(feature = "fuzzing")]
pub use cdc::any_bytes;
pub use error::ConnectError;
pub use rest::{part, part_for, serve};
pub use worker::{Options, Worker};
