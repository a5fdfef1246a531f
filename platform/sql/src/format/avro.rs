//! AVRO: the schema that ksqlDB registers for columns. This module names the records, and [`klamm_formats::avro`] maps
//! the types.

use std::sync::Arc;

use klamm_formats::avro;
use klamm_formats::data::{Kind, Schema, logical};

use super::column::{Column, RecordSide, type_of};
use crate::types::Type;

/// The name of ksqlDB's record for rows.
const ROW: &str = "KsqlDataSourceSchema";

/// The namespace of ksqlDB's records.
const NAMESPACE: &str = "io.confluent.ksql.avro_schemas";

/// Builds the Avro schema for columns. All values are nullable, except an unwrapped key. `stream` determines the name
/// of a key's record.
pub(crate) fn schema(
    columns: &[Column],
    is_unwrapped: bool,
    side: RecordSide,
    stream: &str,
    full_name: Option<&str>,
) -> String {
    let name = match (full_name, side) {
        (Some(name), _) => name.to_owned(),
        (None, RecordSide::Key) => format!("{NAMESPACE}.{}", key_name(stream)),
        (None, RecordSide::Value) => format!("{NAMESPACE}.{ROW}"),
    };
    let schema = connect_schema(&type_of(columns, is_unwrapped), &name);
    avro::without_metadata(&schema.optional(is_unwrapped && side == RecordSide::Value))
}

/// `MY_STREAM` becomes `MyStreamKey`, as in ksqlDB.
fn key_name(stream: &str) -> String {
    let mut name = String::new();
    for word in stream.split(|c: char| !c.is_ascii_alphanumeric()) {
        let mut letters = word.chars();
        name.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        name.extend(letters.map(|letter| letter.to_ascii_lowercase()));
    }
    // A name cannot begin with a digit.
    let digit = name.starts_with(|first: char| first.is_ascii_digit());
    format!("{}{name}Key", if digit { "_" } else { "" })
}

/// Converts a type to a Connect schema. `name` is the name of its record, and a nested record appends the name of its
/// field to that.
fn connect_schema(ty: &Type, name: &str) -> Schema {
    let part = |ty, field: &str| Arc::new(connect_schema(ty, &format!("{name}_{field}")).optional(true));
    match ty {
        Type::Boolean => Schema::new(Kind::Boolean),
        Type::Integer => Schema::new(Kind::Int32),
        Type::BigInt => Schema::new(Kind::Int64),
        Type::Double => Schema::new(Kind::Float64),
        Type::String => Schema::new(Kind::String),
        Type::Bytes => Schema::new(Kind::Bytes),
        Type::Date => Schema::logical(Kind::Int32, logical::DATE),
        Type::Time => Schema::logical(Kind::Int32, logical::TIME),
        Type::Timestamp => Schema::logical(Kind::Int64, logical::TIMESTAMP),
        Type::Decimal(digits) => {
            Schema::decimal(digits.scale.cast_signed()).with(logical::PRECISION, digits.precision.to_string())
        }
        Type::Array(element) => Schema::new(Kind::Array(connect_schema(element, name).optional(true).into())),
        Type::Map(keys, values) => {
            Schema::new(Kind::Map(part(keys, "key"), part(values, "value"))).named(name)
        }
        Type::Struct(fields) => {
            let fields = fields
                .iter()
                .map(|field| (field.name.clone(), part(&field.ty, &field.name)));
            Schema::of_fields(fields).named(name)
        }
    }
}
