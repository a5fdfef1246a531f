//! A program written against `klamm-client` and `klamm-connect` of release a28ee64c. It is compiled, and never run.
//!
//! **Frozen.** If it does not build, the programs of users do not build either: change the library, not this crate.
//! It builds structs by literal, matches enums without a wildcard, and implements traits with their required items
//! alone. So a new field, variant or required method is an error here, as is a changed signature.

#![allow(
    deprecated,
    clippy::all,
    reason = "only what does not compile breaks a program"
)]

pub mod admin;
pub mod clients;
pub mod connectors;
pub mod data;
pub mod errors;
