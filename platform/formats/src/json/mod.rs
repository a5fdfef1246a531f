//! JSON. [`read`] and [`write()`] convert between text and the values of a schema, in a [`Dialect`]; [`JsonConverter`] adds
//! Connect's envelope. [`raw`] takes text apart without a schema, and [`Json`] is the tree that schemas are written in.

mod envelope;
pub mod raw;
mod read;
mod tree;
mod write;

pub use envelope::{JsonConverter, free_value, to_json};
pub use read::read;
pub use tree::Json;
pub use write::{write, write_string};

use crate::data::{Schema, Value};
use crate::fault::Fault;
use crate::mapping::Mapping;

/// The name of a struct for a `oneOf` or `anyOf` of JSON Schema.
pub const ONE_OF: &str = "io.confluent.connect.json.OneOf";

/// How a decimal is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decimals {
    /// Its unscaled bytes.
    Base64,
    /// `19.99`.
    Number,
    /// `"19.99"`, which JavaScript does not round.
    Text,
}

/// The choices in which programs differ.
#[derive(Clone, Copy, Debug)]
pub struct Dialect {
    /// The form of decimals. A number is read in any case.
    pub decimals: Decimals,
    /// Whether null gives way to a default also where the schema allows null.
    pub replaces_null: bool,
    /// Whether a union is the value of its branch, and a map an object whatever its keys are.
    pub is_plain: bool,
    /// Whether null is refused for a field that may only be absent.
    pub is_strict: bool,
    /// Whether a person wrote the text: a member that the schema lacks is then a typing error, and an absent one has its
    /// default.
    pub is_typed: bool,
    /// How long the text may become.
    pub bytes_max: usize,
}

impl Dialect {
    /// That of Kafka's `JsonConverter`.
    pub const CONNECT: Dialect = Dialect {
        decimals: Decimals::Base64,
        replaces_null: false,
        is_plain: false,
        is_strict: false,
        is_typed: false,
        bytes_max: usize::MAX,
    };

    /// What the console and the command line show and take.
    pub const PEOPLE: Dialect = Dialect {
        decimals: Decimals::Text,
        is_plain: true,
        is_typed: true,
        ..Dialect::CONNECT
    };
}

/// The JSON in some bytes, without a byte order mark and the spaces around it.
///
/// # Errors
/// If they are not exactly one value in UTF-8.
pub fn text_of(bytes: &[u8]) -> Result<&str, Fault> {
    let value = serde_json::from_slice::<&serde_json::value::RawValue>(without_mark(bytes));
    Ok(value.map_err(|error| format!("no JSON: {error}"))?.get())
}

fn without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// The text, for people, of a value that was decoded from `length` bytes.
///
/// # Errors
/// If the value does not fit the schema, or long names in the schema make the text out of all proportion.
pub fn show(mapping: &Mapping, schema: &Schema, value: &Value, length: usize) -> Result<String, Fault> {
    let dialect = Dialect {
        bytes_max: length.saturating_mul(128).saturating_add(1 << 20),
        ..Dialect::PEOPLE
    };
    let mut out = Vec::with_capacity(2 * length + 64);
    write(dialect, mapping, Some(schema), value, &mut out)?;
    String::from_utf8(out).map_err(|error| error.to_string().into())
}
