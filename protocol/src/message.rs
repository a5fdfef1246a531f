//! The traits that the derive macros implement, and the [`Schema`] that they generate.
//!
//! The attributes have Kafka's names. `versions` are the versions with the field, `nullable` those in which it may be
//! null, `tagged` and `tag` those in which it is in the tagged section of a flexible version. `default` is the
//! field's value after decoding a version without it; by default zero, empty or false. Encoding another value in such
//! a version is an error, unless the field is `ignorable`. In a nested struct, a field without `versions` exists in
//! all versions of the struct. A tagged field that Kafka does not have is `own`: it is encoded and decoded, but is
//! not in the schema, which is Kafka's.

use std::fmt;

use crate::{DecodeError, Decoder, EncodeError, Encoder, ErrorCode};

/// A complete message: a request, a response, a header, or data in a log or file.
pub trait Message: Default + Sized {
    /// The message's schema, for documentation, checks and tools.
    const SCHEMA: &'static Schema;

    /// Decodes the message in a version. Bytes after it stay in the decoder.
    ///
    /// # Errors
    /// If the bytes are invalid, or the message has no such version.
    fn decode(input: &mut Decoder, version: i16) -> Result<Self, DecodeError>;

    /// Encodes the message in a version.
    ///
    /// # Errors
    /// If the version cannot express the message, or does not exist.
    fn encode(&self, out: &mut Encoder, version: i16) -> Result<(), EncodeError>;
}

/// A part of a message. `flexible` is a property of the message's version (KIP-482).
pub trait Struct: Default + Sized {
    /// The struct's schema.
    const SCHEMA: &'static StructSchema;

    /// Decodes the struct.
    ///
    /// # Errors
    /// If the bytes are invalid.
    fn decode(input: &mut Decoder, version: i16, flexible: bool) -> Result<Self, DecodeError>;

    /// Encodes the struct.
    ///
    /// # Errors
    /// If the version cannot express the struct.
    fn encode(&self, out: &mut Encoder, version: i16, flexible: bool) -> Result<(), EncodeError>;

    /// Calls `visit` with every error code in the value, including NONE.
    fn errors(&self, visit: &mut dyn FnMut(ErrorCode));

    /// The field with the throttle time for a quota, in responses that have one.
    fn throttle_time_ms(&mut self) -> Option<&mut i32> {
        None
    }
}

/// The schema of a message.
#[derive(Debug, PartialEq)]
pub struct Schema {
    /// The kind of message.
    pub kind: Kind,
    /// The API key of a request or response, or Kafka's key of a stored record.
    pub key: Option<i16>,
    /// All released versions.
    pub versions: Versions,
    /// Versions with compact lengths and tagged fields.
    pub flexible: Versions,
    /// Name, description and fields.
    pub body: &'static StructSchema,
}

/// The schema of a struct.
#[derive(Debug, PartialEq)]
pub struct StructSchema {
    /// Its name.
    pub name: &'static str,
    /// Its description.
    pub doc: &'static str,
    /// Its fields in wire order.
    pub fields: &'static [Field],
}

/// The schema of a field.
#[derive(Debug, PartialEq)]
pub struct Field {
    /// Kafka's name.
    pub name: &'static str,
    /// Its description.
    pub doc: &'static str,
    /// Its type.
    pub ty: Type,
    /// The versions that have it, among those of its struct.
    pub versions: Versions,
    /// Versions in which it may be null.
    pub nullable: Versions,
    /// Versions in which it is a tagged field.
    pub tagged: Versions,
    /// Its tag, if it has one.
    pub tag: Option<u32>,
    /// Its default in Kafka's notation; empty for zero, empty or false.
    pub default: &'static str,
    /// Whether its value may be dropped in a version without it.
    pub ignorable: bool,
}

/// The kind of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Sent from client to broker.
    Request,
    /// Sent from broker to client.
    Response,
    /// The header of a request or response.
    Header,
    /// Data in a log or file.
    Data,
}

/// The type of a field.
#[derive(Debug, PartialEq)]
pub enum Type {
    /// One byte, 0 or 1.
    Bool,
    /// Signed, one byte.
    Int8,
    /// Signed, two bytes. Error codes are of this type.
    Int16,
    /// Signed, four bytes.
    Int32,
    /// Signed, eight bytes.
    Int64,
    /// Unsigned, two bytes.
    Uint16,
    /// Unsigned, four bytes.
    Uint32,
    /// IEEE 754, eight bytes.
    Float64,
    /// UTF-8 text.
    String,
    /// Bytes.
    Bytes,
    /// 16 bytes.
    Uuid,
    /// Record batches or, in old versions, message sets.
    Records,
    /// A list of elements of one type.
    Array(&'static Type),
    /// A struct with its own fields.
    Struct(&'static StructSchema),
}

/// A range of versions, inclusive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Versions {
    /// The first version.
    pub min: i16,
    /// The last version; [`i16::MAX`] for no end.
    pub max: i16,
}

impl Versions {
    /// Every version.
    pub const ALL: Versions = Versions {
        min: 0,
        max: i16::MAX,
    };
    /// No version.
    pub const NONE: Versions = Versions { min: 0, max: -1 };

    /// Whether it contains the version.
    pub const fn contains(self, version: i16) -> bool {
        self.min <= version && version <= self.max
    }

    /// Whether it contains no version.
    pub const fn is_empty(self) -> bool {
        self.min > self.max
    }

    /// The versions that both contain.
    pub fn intersection(self, other: Versions) -> Versions {
        let both = Versions {
            min: self.min.max(other.min),
            max: self.max.min(other.max),
        };
        if both.is_empty() { Versions::NONE } else { both }
    }

    /// All versions in order; endless without a last one.
    pub fn iter(self) -> impl Iterator<Item = i16> {
        self.min..=self.max
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.min, self.max) {
            _ if self.is_empty() => write!(f, "none"),
            (min, i16::MAX) => write!(f, "{min}+"),
            (min, max) if min == max => write!(f, "{min}"),
            (min, max) => write!(f, "{min}-{max}"),
        }
    }
}

impl fmt::Debug for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
