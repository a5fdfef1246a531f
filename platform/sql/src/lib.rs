//! Streaming SQL in ksqlDB's language: streams and tables over topics, and queries that process records as they
//! arrive.
//!
//! `language` parses text, `expression` and `function` determine types and make code, `format` converts
//! records to rows. `plan` turns a query into steps, `engine` runs them, `world` has the result of all
//! statements. All of that is pure: no socket, clock, file or random source of its own. `server` connects it
//! to a cluster, a disk and clients.

mod catalog;
mod engine;
mod expression;
mod format;
mod function;
mod insert;
mod json;
mod language;
mod plan;
mod server;
mod settings;
mod time;
mod types;
mod value;
mod world;

pub use language::{keywords, split};
pub use server::part;

#[cfg(test)]
mod tests;
