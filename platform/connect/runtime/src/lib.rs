//! Connect's runtime. `klamm_connect` is the crate for programs, and `klamm_connectors` has the built-in connectors.
//!
//! [`connector`] defines connectors, [`worker`] runs them, and `rest` has the HTTP routes. Between a connector and its topic,
//! [`transform`] changes records of [`data`], and [`convert`] encodes them. This crate knows no database, and not the broker.

pub mod connector;
pub mod convert;
mod counted_warning;
pub mod data;
mod error;
mod external_worker;
pub mod http;
pub mod invalid_text;
pub mod java_text;
pub mod login;
pub mod long_text;
pub mod names;
pub mod pattern;
pub mod placeholder;
pub mod plugins;
mod rest;
pub mod settings;
mod stale_rows;
mod task_warning;
mod threads;
pub mod tls;
pub mod topic_warnings;
pub mod transform;
pub mod worker;

pub use error::ConnectError;
pub use rest::serve;
pub use worker::Options;
