//! Tests of whole statements, from text to records, with a driver in place of broker and server.

mod bounds;
mod chance;
mod differences;
mod driver;
mod examples;
mod flaws;
mod guards;
mod lookups;
mod models;
mod replacing;
mod translation;

pub use chance::Chance;
