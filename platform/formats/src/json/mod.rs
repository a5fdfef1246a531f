//! JSON. [`read`] and [`write()`] convert between text and the values of a schema, in a [`Dialect`]; [`JsonConverter`] adds
//! Connect's envelope. [`read_schemaless`] needs no schema, [`raw`] only takes text apart, and [`Json`] is the tree that
//! schemas are written in. [`undeclared`] finds what a JSON Schema leaves out of a value.

mod dialect;
mod envelope;
pub mod number;
pub mod raw;
mod read;
mod schemaless;
mod tree;
pub mod undeclared;
mod write;

pub use dialect::{DecimalFormat, Dialect, ONE_OF};
pub use envelope::{JsonConverter, free_value, to_json};
pub use raw::text_of;
pub(crate) use read::{is_union, read};
pub use schemaless::read_schemaless;
pub use tree::Json;
pub use write::{show, write, write_string};
