//! Keys and values as typed data. Every part of the platform reads and writes records through this crate, so they all
//! see the same values. It has no I/O: the caller gets the schemas from a registry.
//!
//! [`data`] is the one model of schemas and values, that of Kafka Connect. A [`Codec`] maps a schema in [`avro`],
//! [`json_schema`] or [`protobuf`] to that model as Confluent's converters do, and converts values in both directions.
//! [`plain`] gives Connect those values in schemas without references.
//! [`frame`] finds the id of a record's schema. [`json`] and [`csv`] need no registry. [`rules`] says which schemas Klamm may write with.
//! [`java_regex`] and [`time`] have Java's regular expressions and date patterns. [`meter`] bounds the memory of values.

pub mod avro;
mod codec;
pub mod csv;
pub mod data;
pub mod decimal;
mod error;
pub mod frame;
pub mod java_regex;
pub mod json;
pub mod json_schema;
pub mod mapping;
pub mod meter;
pub mod plain;
pub mod postgres_time;
mod projection;
pub mod protobuf;
pub mod rules;
pub mod time;

pub use codec::{Codec, ConverterOptions, References, SchemaType};
pub use error::ValueError;

// The fuzzer includes a test file by path, so that file refers to this crate by its external name.
#[cfg(test)]
extern crate self as klamm_formats;
#[cfg(test)]
mod tests;
