//! `org.apache.kafka.connect.json.JsonConverter`: values as JSON, with or without their schema.

pub(crate) use klamm_formats::json::write_string as text;
pub use klamm_formats::json::{JsonConverter, free_value, to_json};
