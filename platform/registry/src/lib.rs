//! The schema registry: Confluent's REST interface for Avro, JSON Schema and Protobuf. Its state is in a topic with the
//! format of Confluent's registry.
//!
//! `rest` has the HTTP routes, `store` reads and writes the topic, `import` copies another registry. The other modules are pure: `registry` turns a
//! request and the `state` into records; [`klamm_formats`] parses and compares schemas. This crate uses Kafka's
//! protocol and does not depend on the broker: it works with any Kafka.

mod config;
mod copy_budget;
mod error;
mod handle;
mod import;
pub mod memory;
mod model;
mod record;
mod records;
mod registry;
mod remote;
mod rest;
mod schema;
mod state;
mod store;
mod subject;
mod tags;
mod texts;
mod validator;

pub use error::RegistryError;
pub use handle::{Decoder, Schemas, Subject};
pub use import::{CopiedVersions, ImportReport, RegistryImport};
use klamm_client::Options;
pub use klamm_formats::frame::SchemaKey;
use klamm_http::PlatformService;
pub use model::{Reference, SchemaContent, Version};
pub use records::{DecodedValue, SchemaEncoder};
pub use registry::SchemaCandidate;
pub use remote::RemoteSchemas;
pub use rest::rights::Operation;
pub use validator::SchemaValidator;

/// The registry for this cluster. It connects when the first request needs it.
pub fn part(cluster: Options) -> PlatformService {
    Schemas::of(cluster).part()
}
