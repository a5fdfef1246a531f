//! The formats of keys and values. [`RowCodec`] reads and writes the columns of a key or value, and this module checks
//! which columns each format supports. `json`, `delimited` and `kafka` need only the columns. `avro`, `json_schema` and
//! `protobuf` build schemas from columns. `infer`, `decode` and `encode` work with any schema that [`klamm_formats`]
//! has mapped.
//!
//! AVRO, JSON_SR and PROTOBUF keep their schemas in a registry, which only the server can reach. The server therefore
//! reads and writes their records, and for these formats `RowCodec` uses the encoding of internal topics.

use std::sync::Arc;

use klamm_formats::json::JsonConverter;

use crate::expression::EvalError;
use crate::types::Type;
use crate::value::{Row, Value, decode_row, encode_row};

pub(crate) mod avro;
mod column;
pub(crate) mod decode;
mod delimited;
pub(crate) mod encode;
pub(crate) mod infer;
pub(crate) mod json;
pub(crate) mod json_schema;
mod kafka;
pub(crate) mod oversized;
pub(crate) mod protobuf;

pub(crate) use column::{Column, RecordSide, columns_of, index_of_name, type_of};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FormatKind {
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

impl FormatKind {
    /// # Errors
    /// For an unknown name.
    pub(crate) fn parse(name: &str) -> Result<FormatKind, String> {
        match name.to_uppercase().as_str() {
            "NONE" => Ok(FormatKind::None),
            "KAFKA" => Ok(FormatKind::Kafka),
            "DELIMITED" => Ok(FormatKind::Delimited),
            "JSON" => Ok(FormatKind::Json),
            "AVRO" => Ok(FormatKind::Avro),
            "JSON_SR" => Ok(FormatKind::JsonSchema),
            "PROTOBUF" => Ok(FormatKind::Protobuf),
            "PROTOBUF_NOSR" => Ok(FormatKind::PlainProtobuf),
            _ => Err(format!("Unknown format: {name}")),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            FormatKind::None => "NONE",
            FormatKind::Kafka => "KAFKA",
            FormatKind::Delimited => "DELIMITED",
            FormatKind::Json => "JSON",
            FormatKind::Avro => "AVRO",
            FormatKind::JsonSchema => "JSON_SR",
            FormatKind::Protobuf => "PROTOBUF",
            FormatKind::PlainProtobuf => "PROTOBUF_NOSR",
        }
    }

    /// Returns whether the format supports a single column wrapped in an object, and whether it supports it unwrapped.
    pub(crate) fn wrapping(self) -> (bool, bool) {
        match self {
            FormatKind::None => (false, false),
            FormatKind::Kafka | FormatKind::Delimited => (false, true),
            FormatKind::Json | FormatKind::Avro | FormatKind::JsonSchema => (true, true),
            FormatKind::Protobuf | FormatKind::PlainProtobuf => (true, false),
        }
    }

    pub(crate) fn is_protobuf(self) -> bool {
        matches!(self, FormatKind::Protobuf | FormatKind::PlainProtobuf)
    }

    /// Whether its schemas are in a registry.
    pub(crate) fn has_schema(self) -> bool {
        matches!(
            self,
            FormatKind::Avro | FormatKind::JsonSchema | FormatKind::Protobuf
        )
    }
}

/// A format with its options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Format {
    pub kind: FormatKind,
    /// The delimiter of DELIMITED; `None` for the default.
    pub delimiter: Option<char>,
    /// Whether a single column has no object around it; `None` for the default.
    pub unwrapped: Option<bool>,
    /// The name of the record in AVRO or of the message in PROTOBUF, with its namespace; `None` for the default.
    pub full_name: Option<String>,
    /// The registered schema that is written; `None` for one that is made from the columns.
    pub schema_id: Option<i32>,
    /// For the formats of Protobuf.
    pub nulls: protobuf::NullRepresentation,
}

impl Format {
    pub(crate) fn new(kind: FormatKind) -> Format {
        Format {
            kind,
            delimiter: None,
            unwrapped: None,
            full_name: None,
            schema_id: None,
            nulls: protobuf::NullRepresentation::Zero,
        }
    }

    /// Whether the only column has no object around it.
    pub(crate) fn is_unwrapped(&self, columns: &[Column], side: RecordSide) -> bool {
        let (can_wrap, can_stand_alone) = self.kind.wrapping();
        let is_unwrapped = match side {
            RecordSide::Key => can_stand_alone,
            RecordSide::Value => self.unwrapped.unwrap_or(!can_wrap),
        };
        is_unwrapped && columns.len() == 1
    }
}

/// Reads and writes columns.
#[derive(Clone, Debug)]
pub(crate) struct RowCodec {
    kind: FormatKind,
    delimiter: char,
    /// Whether a single column is written without an enclosing object.
    is_unwrapped: bool,
    columns: Vec<Column>,
    /// For PROTOBUF_NOSR.
    messages: Option<klamm_formats::Codec>,
    /// For JSON that Connect has written with its schema.
    envelopes: Arc<JsonConverter>,
}

impl RowCodec {
    pub(crate) fn new(format: &Format, columns: &[Column], side: RecordSide) -> RowCodec {
        let is_protobuf = format.kind == FormatKind::PlainProtobuf;
        let columns = if is_protobuf {
            protobuf::with_valid_names(columns)
        } else {
            columns.to_vec()
        };
        RowCodec {
            kind: format.kind,
            delimiter: format.delimiter.unwrap_or(','),
            is_unwrapped: format.is_unwrapped(&columns, side),
            envelopes: Arc::new(JsonConverter::new(true)),
            messages: is_protobuf
                .then(|| protobuf::codec(&columns, format.nulls).ok())
                .flatten(),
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
    pub(crate) fn read(&self, bytes: &[u8]) -> Result<Row, EvalError> {
        match self.kind {
            FormatKind::None => Ok(Vec::new()),
            FormatKind::Kafka => kafka::read(bytes, &self.columns),
            FormatKind::Delimited => delimited::read(bytes, &self.columns, self.delimiter),
            FormatKind::Json => {
                decode::read_envelope(&self.envelopes, bytes, &self.columns, self.is_unwrapped)
                    .unwrap_or_else(|| json::read_row(bytes, &self.columns, self.is_unwrapped))
            }
            // 0 names the first message of the file.
            FormatKind::PlainProtobuf => decode::read(
                self.messages()?,
                &[&[0], bytes].concat().into(),
                &self.columns,
                false,
            ),
            FormatKind::Avro | FormatKind::JsonSchema | FormatKind::Protobuf => {
                decode_row(bytes).ok_or_else(|| "a damaged row".to_owned())
            }
        }
    }

    /// Encodes values; `None` if the only value is NULL.
    ///
    /// # Errors
    /// If the format cannot express a value.
    pub(crate) fn write(&self, row: &[Value]) -> Result<Option<Vec<u8>>, EvalError> {
        if self.kind == FormatKind::None || (self.is_unwrapped && row[0].is_null()) {
            return Ok(None);
        }
        Ok(Some(match self.kind {
            FormatKind::None => Vec::new(),
            FormatKind::Kafka => kafka::write(&row[0]),
            FormatKind::Delimited => delimited::write(row, &self.columns, self.delimiter),
            FormatKind::Json => json::write_row(row, &self.columns, self.is_unwrapped),
            FormatKind::PlainProtobuf => {
                encode::write(self.messages()?, row, &self.columns, false)?.split_off(1)
            }
            FormatKind::Avro | FormatKind::JsonSchema | FormatKind::Protobuf => encode_row(row),
        }))
    }
}

/// Checks whether a format supports the columns.
///
/// # Errors
/// With ksqlDB's messages.
pub(crate) fn check(format: &Format, columns: &[Column], side: RecordSide) -> Result<(), String> {
    let shown = || {
        let key = if side == RecordSide::Key { " KEY" } else { "" };
        columns
            .iter()
            .map(|column| format!("{column}{key}"))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let reason = match format.kind {
        FormatKind::None if !columns.is_empty() => {
            return Err(format!(
                "The 'NONE' format can only be used when no columns are defined. Got: [{}]",
                shown()
            ));
        }
        FormatKind::Kafka if columns.len() > 1 => Some(format!(
            "The 'KAFKA' format only supports a single field. Got: [{}]",
            shown()
        )),
        kind => columns.iter().find_map(|column| {
            let wrong = unsupported(kind, &column.ty)?;
            if kind.wrapping().0 && matches!(wrong, Type::Map(key, _) if **key != Type::String) {
                let message = match kind {
                    FormatKind::Avro => "Avro only supports MAPs",
                    FormatKind::Protobuf | FormatKind::PlainProtobuf => {
                        "PROTOBUF format only supports MAP types"
                    }
                    _ => "JSON only supports MAP types",
                };
                return Some(format!("{message} with STRING keys"));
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
    let side = if side == RecordSide::Key { "Key" } else { "Value" };
    Err(format!(
        "{side} format does not support schema.\nformat: {}\nschema: Persistence{{columns=[{}], features=[]}}\nreason: {reason}",
        format.kind.name(),
        shown()
    ))
}

/// The first type, at any depth, that a format does not support.
fn unsupported(kind: FormatKind, ty: &Type) -> Option<&Type> {
    let compound = matches!(ty, Type::Array(_) | Type::Map(..) | Type::Struct(_));
    match kind {
        FormatKind::Kafka => {
            let simple = matches!(
                ty,
                Type::Integer | Type::BigInt | Type::Double | Type::String | Type::Bytes
            );
            (!simple).then_some(ty)
        }
        FormatKind::Delimited => compound.then_some(ty),
        FormatKind::None => None,
        // An array element or a map entry cannot itself be an array or a map.
        FormatKind::Protobuf | FormatKind::PlainProtobuf => match ty {
            Type::Map(key, _) if **key != Type::String => Some(ty),
            Type::Map(_, inner) | Type::Array(inner) => match &**inner {
                Type::Array(_) | Type::Map(..) => Some(inner),
                inner => unsupported(kind, inner),
            },
            Type::Struct(fields) => fields.iter().find_map(|field| unsupported(kind, &field.ty)),
            _ => None,
        },
        FormatKind::Json | FormatKind::Avro | FormatKind::JsonSchema => match ty {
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
