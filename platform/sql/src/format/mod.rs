//! Formats of keys and values: [`Codec`] reads and writes the columns of a key or value. `json`, `delimited` and `kafka`
//! need only the columns. `avro`, `json_schema` and `protobuf` make schemas for them; `inferred`, `decoded` and `encoded`
//! take any schema that [`klamm_formats`] has mapped. This module knows which columns each format supports.
//!
//! AVRO, JSON_SR and PROTOBUF have their schemas in a registry, which only the server can reach. So the server reads
//! and writes their records, and their codec here has the bytes of internal topics.

use std::sync::Arc;

use klamm_formats::json::JsonConverter;

use crate::expression::Fault;
use crate::types::Type;
use crate::value::{Row, Value, decode_row, encode_row};

pub mod avro;
mod column;
pub mod decoded;
mod delimited;
pub mod encoded;
pub mod inferred;
pub mod json;
pub mod json_schema;
mod kafka;
pub mod protobuf;

pub use column::{Column, Side, columns_of, place_of, type_of};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// No columns; nothing is read.
    None,
    Kafka,
    Delimited,
    Json,
    Avro,
    JsonSchema,
    Protobuf,
    /// PROTOBUF without a registry: the columns are the schema.
    PlainProtobuf,
}

impl Kind {
    /// # Errors
    /// For an unknown name.
    pub fn parse(name: &str) -> Result<Kind, String> {
        match name.to_uppercase().as_str() {
            "NONE" => Ok(Kind::None),
            "KAFKA" => Ok(Kind::Kafka),
            "DELIMITED" => Ok(Kind::Delimited),
            "JSON" => Ok(Kind::Json),
            "AVRO" => Ok(Kind::Avro),
            "JSON_SR" => Ok(Kind::JsonSchema),
            "PROTOBUF" => Ok(Kind::Protobuf),
            "PROTOBUF_NOSR" => Ok(Kind::PlainProtobuf),
            _ => Err(format!("Unknown format: {name}")),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Kind::None => "NONE",
            Kind::Kafka => "KAFKA",
            Kind::Delimited => "DELIMITED",
            Kind::Json => "JSON",
            Kind::Avro => "AVRO",
            Kind::JsonSchema => "JSON_SR",
            Kind::Protobuf => "PROTOBUF",
            Kind::PlainProtobuf => "PROTOBUF_NOSR",
        }
    }

    /// Whether a single column can be inside an object, and whether it can be without one.
    pub fn wrapping(self) -> (bool, bool) {
        match self {
            Kind::None => (false, false),
            Kind::Kafka | Kind::Delimited => (false, true),
            Kind::Json | Kind::Avro | Kind::JsonSchema => (true, true),
            Kind::Protobuf | Kind::PlainProtobuf => (true, false),
        }
    }

    /// Whether its schemas are in a registry.
    pub fn has_schema(self) -> bool {
        matches!(self, Kind::Avro | Kind::JsonSchema | Kind::Protobuf)
    }
}

/// A format with its options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Format {
    pub kind: Kind,
    /// The delimiter of DELIMITED; `None` for the default.
    pub delimiter: Option<char>,
    /// Whether a single column has no object around it; `None` for the default.
    pub unwrapped: Option<bool>,
    /// The name of the record in AVRO or of the message in PROTOBUF, with its namespace; `None` for the default.
    pub full_name: Option<String>,
    /// The registered schema that is written; `None` for one that is made from the columns.
    pub schema_id: Option<i32>,
}

impl Format {
    pub fn new(kind: Kind) -> Format {
        Format {
            kind,
            delimiter: None,
            unwrapped: None,
            full_name: None,
            schema_id: None,
        }
    }

    /// Whether the only column has no object around it.
    pub fn is_alone(&self, columns: &[Column], side: Side) -> bool {
        let (can_wrap, can_stand_alone) = self.kind.wrapping();
        let alone = match side {
            Side::Key => can_stand_alone,
            Side::Value => self.unwrapped.unwrap_or(!can_wrap),
        };
        alone && columns.len() == 1
    }
}

/// Reads and writes columns.
#[derive(Clone, Debug)]
pub struct Codec {
    kind: Kind,
    delimiter: char,
    /// A single column without an object around it.
    alone: bool,
    columns: Vec<Column>,
    /// For PROTOBUF_NOSR.
    messages: Option<klamm_formats::Codec>,
    /// For JSON that Connect has written with its schema.
    envelopes: Arc<JsonConverter>,
}

impl Codec {
    pub fn new(format: &Format, columns: &[Column], side: Side) -> Codec {
        let is_protobuf = format.kind == Kind::PlainProtobuf;
        let columns = if is_protobuf {
            protobuf::renamed(columns)
        } else {
            columns.to_vec()
        };
        Codec {
            kind: format.kind,
            delimiter: format.delimiter.unwrap_or(','),
            alone: format.is_alone(&columns, side),
            envelopes: Arc::new(JsonConverter::new(true)),
            messages: is_protobuf.then(|| protobuf::codec(&columns).ok()).flatten(),
            columns,
        }
    }

    fn messages(&self) -> Result<&klamm_formats::Codec, &'static str> {
        self.messages
            .as_ref()
            .ok_or("a column's name is no name in PROTOBUF")
    }

    /// Decodes columns.
    ///
    /// # Errors
    /// If the bytes do not have this format.
    pub fn read(&self, bytes: &[u8]) -> Result<Row, Fault> {
        match self.kind {
            Kind::None => Ok(Vec::new()),
            Kind::Kafka => kafka::read(bytes, &self.columns),
            Kind::Delimited => delimited::read(bytes, &self.columns, self.delimiter),
            Kind::Json => decoded::enveloped(&self.envelopes, bytes, &self.columns, self.alone)
                .unwrap_or_else(|| json::read_row(bytes, &self.columns, self.alone)),
            // 0 names the first message of the file.
            Kind::PlainProtobuf => decoded::read(
                self.messages()?,
                &[&[0], bytes].concat().into(),
                &self.columns,
                false,
            ),
            Kind::Avro | Kind::JsonSchema | Kind::Protobuf => {
                decode_row(bytes).ok_or_else(|| "a damaged row".to_owned())
            }
        }
    }

    /// Encodes values; `None` if the only value is NULL.
    ///
    /// # Errors
    /// If the format cannot express a value.
    pub fn write(&self, row: &[Value]) -> Result<Option<Vec<u8>>, Fault> {
        if self.kind == Kind::None || (self.alone && row[0].is_null()) {
            return Ok(None);
        }
        Ok(Some(match self.kind {
            Kind::None => Vec::new(),
            Kind::Kafka => kafka::write(&row[0]),
            Kind::Delimited => delimited::write(row, &self.columns, self.delimiter),
            Kind::Json => json::write_row(row, &self.columns, self.alone),
            Kind::PlainProtobuf => encoded::write(self.messages()?, row, &self.columns, false)?.split_off(1),
            Kind::Avro | Kind::JsonSchema | Kind::Protobuf => encode_row(row),
        }))
    }
}

/// Checks whether a format supports the columns.
///
/// # Errors
/// With ksqlDB's messages.
pub fn check(format: &Format, columns: &[Column], side: Side) -> Result<(), String> {
    let shown = || {
        let key = if side == Side::Key { " KEY" } else { "" };
        columns
            .iter()
            .map(|column| format!("{column}{key}"))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let reason = match format.kind {
        Kind::None if !columns.is_empty() => {
            return Err(format!(
                "The 'NONE' format can only be used when no columns are defined. Got: [{}]",
                shown()
            ));
        }
        Kind::Kafka if columns.len() > 1 => Some(format!(
            "The 'KAFKA' format only supports a single field. Got: [{}]",
            shown()
        )),
        kind => columns.iter().find_map(|column| {
            let wrong = unsupported(kind, &column.ty)?;
            if kind.wrapping().0 && matches!(wrong, Type::Map(key, _) if **key != Type::String) {
                let said = match kind {
                    Kind::Avro => "Avro only supports MAPs",
                    Kind::Protobuf | Kind::PlainProtobuf => "PROTOBUF format only supports MAP types",
                    _ => "JSON only supports MAP types",
                };
                return Some(format!("{said} with STRING keys"));
            }
            Some(format!(
                "The '{}' format does not support type '{}', column: `{}`",
                kind.name(),
                wrong.base_name(),
                column.name
            ))
        }),
    };
    let Some(reason) = reason else {
        return Ok(());
    };
    let side = if side == Side::Key { "Key" } else { "Value" };
    Err(format!(
        "{side} format does not support schema.\nformat: {}\nschema: Persistence{{columns=[{}], features=[]}}\nreason: {reason}",
        format.kind.name(),
        shown()
    ))
}

/// The first type, at any depth, that a format does not support.
fn unsupported(kind: Kind, ty: &Type) -> Option<&Type> {
    let compound = matches!(ty, Type::Array(_) | Type::Map(..) | Type::Struct(_));
    match kind {
        Kind::Kafka => {
            let simple = matches!(
                ty,
                Type::Integer | Type::BigInt | Type::Double | Type::String | Type::Bytes
            );
            (!simple).then_some(ty)
        }
        Kind::Delimited => compound.then_some(ty),
        Kind::None => None,
        // An element or entry cannot be a list itself.
        Kind::Protobuf | Kind::PlainProtobuf => match ty {
            Type::Map(key, _) if **key != Type::String => Some(ty),
            Type::Map(_, inner) | Type::Array(inner) => match &**inner {
                Type::Array(_) | Type::Map(..) => Some(inner),
                inner => unsupported(kind, inner),
            },
            Type::Struct(fields) => fields.iter().find_map(|field| unsupported(kind, &field.ty)),
            _ => None,
        },
        Kind::Json | Kind::Avro | Kind::JsonSchema => match ty {
            Type::Map(key, _) if **key != Type::String => Some(ty),
            Type::Map(_, inner) | Type::Array(inner) => unsupported(kind, inner),
            Type::Struct(fields) => fields.iter().find_map(|field| unsupported(kind, &field.ty)),
            _ => None,
        },
    }
}

#[cfg(test)]
mod registered_tests;
#[cfg(test)]
mod tests;
