//! [`Dialect`]: the options in which the JSON of different converters and tools differs.

/// The name of a struct for a `oneOf` or `anyOf` of JSON Schema.
pub const ONE_OF: &str = "io.confluent.connect.json.OneOf";

/// How a decimal is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecimalFormat {
    /// Its unscaled bytes.
    Base64,
    /// `19.99`.
    Number,
    /// `"19.99"`, which JavaScript does not round.
    Text,
}

/// The options for reading and writing JSON.
#[derive(Clone, Copy, Debug)]
pub struct Dialect {
    /// The form of decimals. A number is read in any case.
    pub decimals: DecimalFormat,
    /// Whether a null is replaced by the default even if the schema allows null.
    pub replaces_null: bool,
    /// Whether a union is written as the value of its branch, and a map as an object regardless of its key type.
    pub is_plain: bool,
    /// Whether null is refused for a field that may only be absent.
    pub is_strict: bool,
    /// Whether a user typed the text. An unknown member is then an error, and an absent member gets its default.
    pub is_typed: bool,
    /// How long the text may become.
    pub bytes_max: usize,
}

impl Dialect {
    /// The dialect of Kafka's `JsonConverter`.
    pub const CONNECT: Dialect = Dialect {
        decimals: DecimalFormat::Base64,
        replaces_null: false,
        is_plain: false,
        is_strict: false,
        is_typed: false,
        // This exceeds what any broker accepts. Without a limit, nested defaults could fill the memory.
        bytes_max: 256 << 20,
    };

    /// The dialect that the console and the command line print and accept.
    pub(crate) const PEOPLE: Dialect = Dialect {
        decimals: DecimalFormat::Text,
        is_plain: true,
        is_typed: true,
        ..Dialect::CONNECT
    };
}
