//! [`Dialect`]: the choices in which the JSON of programs differs.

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
        // More than any broker takes. Defaults within defaults could otherwise fill the memory.
        bytes_max: 256 << 20,
    };

    /// What the console and the command line show and take.
    pub const PEOPLE: Dialect = Dialect {
        decimals: Decimals::Text,
        is_plain: true,
        is_typed: true,
        ..Dialect::CONNECT
    };
}
