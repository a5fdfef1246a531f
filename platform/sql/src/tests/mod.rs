//! Tests of whole statements, from text to records, with a driver in place of broker and server.

mod bounds;
mod defaults;
mod deletes;
mod differences;
mod driver;
mod examples;
mod guards;
mod lookups;
mod models;
mod record_errors;
mod replacing;
mod rng;
mod translation;

pub(crate) use driver::Driver;
pub(crate) use rng::SeededRng;
