//! The schema registry: Confluent's REST interface for Avro, JSON Schema and Protobuf. Its state is in a topic with
//! the format of Confluent's registry.
//!
//! `rest` has the HTTP routes, `store` reads and writes the topic. The other modules are pure: `registry` decides on
//! a `state`; `avro`, `json_schema` and `protobuf` parse and compare schemas. This crate uses Kafka's protocol and
//! does not depend on the broker: it works with any Kafka.

mod allowance;
pub mod avro;
mod config;
mod handle;
mod json;
mod json_schema;
mod model;
mod named;
mod protobuf;
mod record;
mod refusal;
mod registry;
mod rest;
mod schema;
mod state;
mod store;
mod subject;

use klamm_client::Options;
use klamm_http::Part;

pub use handle::{Decoder, Schemas, Subject};
pub use json::Json;
pub use model::{Content, Reference, SchemaType, Version};
pub use named::{NamedSchemas, SchemaKey};
pub use protobuf::Messages;
pub use refusal::Refusal;
pub use registry::Candidate;
pub use rest::rights::{Operation, Rights};

/// The registry for this cluster. It connects when the first request needs it.
pub fn part(cluster: Options) -> Part {
    Schemas::of(cluster).part(None)
}
