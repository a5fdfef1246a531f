//! Reads a value with an integer that its schema allows, and that exceeds BIGINT. The integer becomes NULL, so that the row's
//! other columns are not lost with it.

use std::sync::Arc;

use bytes::Bytes;
use klamm_formats::json::number::is_number;
use klamm_formats::{Codec, SchemaType};
use klamm_protocol::CollectMap;

use super::column::Column;
use super::{decode, json};
use crate::types::Type;
use crate::value::{Row, Value};

/// For a value that [`decode::read`] has refused. Returns the row and what is missing from it; `None` if the value has
/// another fault.
pub(crate) fn read(
    codec: &Codec,
    body: &Bytes,
    columns: &[Column],
    is_unwrapped: bool,
) -> Option<(Row, String)> {
    if codec.language() == SchemaType::Avro {
        return None;
    }
    let as_texts = columns
        .iter()
        .map(|column| Column::new(&column.name, with_texts(&column.ty)));
    let texts = decode::read(codec, body, &Vec::from_iter(as_texts), is_unwrapped).ok()?;
    let mut row = Row::with_capacity(columns.len());
    let mut message = None;
    for (value, column) in texts.iter().zip(columns) {
        let mut is_oversized = false;
        row.push(with_numbers(value, &column.ty, &mut is_oversized)?);
        if is_oversized {
            message = Some(format!(
                "An integer is too large for BIGINT, and is NULL: declare it as DECIMAL or STRING, path: $.{}",
                column.name
            ));
        }
    }
    Some((row, message?))
}

/// The type with STRING for each BIGINT, apart from the keys of maps.
fn with_texts(ty: &Type) -> Type {
    match ty {
        Type::BigInt => Type::String,
        Type::Array(element) => Type::Array(with_texts(element).into()),
        Type::Map(keys, values) => Type::Map(keys.clone(), with_texts(values).into()),
        Type::Struct(fields) => Type::structure(
            fields
                .iter()
                .map(|field| (field.name.to_string(), with_texts(&field.ty))),
        ),
        other => other.clone(),
    }
}

/// Converts a value of [`with_texts`] back to the type. `None` if a text is no number.
fn with_numbers(value: &Value, ty: &Type, is_oversized: &mut bool) -> Option<Value> {
    let mut inner = |value, ty| with_numbers(value, ty, is_oversized);
    Some(match (value, ty) {
        (Value::Text(text), Type::BigInt) => {
            if !is_number(text) || text.parse::<f64>().is_err() {
                return None;
            }
            let number = json::read_value(text, ty);
            *is_oversized |= number.is_err();
            number.unwrap_or_default()
        }
        (Value::Array(items), Type::Array(element)) => Value::Array(
            items
                .iter()
                .map(|item| inner(item, element))
                .collect::<Option<_>>()?,
        ),
        (Value::Map(entries), Type::Map(_, values)) => {
            let entries = (entries.iter())
                .map(|(key, value)| Ok::<_, ()>((key.clone(), inner(value, values).ok_or(())?)));
            Value::Map(Arc::new(entries.try_collect_map().ok()?))
        }
        (Value::Struct(values), Type::Struct(fields)) => {
            let values = values
                .iter()
                .zip(fields.iter())
                .map(|(value, field)| inner(value, &field.ty));
            Value::Struct(values.collect::<Option<_>>()?)
        }
        _ => value.clone(),
    })
}

#[cfg(test)]
mod tests {
    use klamm_formats::ConverterOptions;

    use super::*;

    #[test]
    fn only_the_integer_that_exceeds_its_column_is_null() {
        let columns = [
            Column::new("N", Type::BigInt),
            Column::new("HASHES", Type::Array(Type::BigInt.into())),
            Column::new("_REST", Type::String),
        ];
        let schema = r#"{"properties":{"n":{"type":"integer"},"hashes":{"items":{"type":"integer"}}}}"#;
        let file = "syntax = 'proto3'; message M { int64 n = 1; repeated uint64 hashes = 2; }";
        for (language, text, more, rest) in [
            (SchemaType::Json, schema, r#","vip":1"#, r#""{\"vip\":1}""#),
            (SchemaType::Protobuf, file, "", "null"),
        ] {
            let codec = Codec::parse(language, text, &[], ConverterOptions::default()).unwrap();
            let mut body = Vec::new();
            let value = format!(r#"{{"n":-7,"hashes":[1,18446744073709551615]{more}}}"#);
            codec.encode_json(&value, &mut body).unwrap();
            let (row, message) = read(&codec, &body.into(), &columns, false).unwrap();
            assert_eq!(
                String::from_utf8(json::write_row(&row, &columns, false)).unwrap(),
                format!(r#"{{"N":-7,"HASHES":[1,null],"_REST":{rest}}}"#)
            );
            assert!(message.ends_with("$.HASHES"), "{message}");
        }
        let codec = Codec::parse(SchemaType::Json, schema, &[], ConverterOptions::default()).unwrap();
        assert_eq!(
            read(
                &codec,
                &r#"{"n":"seven","hashes":[1e30]}"#.into(),
                &columns,
                false
            ),
            None
        );
    }
}
