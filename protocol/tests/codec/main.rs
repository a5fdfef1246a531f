//! Tests of all messages: against their declarations, against Kafka, and with invalid bytes.
//!
//! | module | what it guards | needs |
//! |---|---|---|
//! | `schema` | declarations equal Kafka's definitions | `KLAMM_KAFKA_MESSAGES` |
//! | `oracle` | random values have the same bytes as with Kafka's own classes, in both directions | `KLAMM_KAFKA` |
//! | `vectors` | bytes that Kafka wrote, checked in | |
//! | `robustness` | no panic and no unbounded memory on any bytes; every value comes back | |
//! | `document` | `docs/reference/protocol.md` is what the declarations say | |
//!
//! With `KLAMM_UPDATE=1`, `document` and `oracle` update their files.
//!
//! These tests have an executable of their own: only another crate can import the macros that list all messages.

mod any_bytes;
mod codecs;
mod document;
mod json;
mod oracle;
mod robustness;
mod schema;
mod vectors;
