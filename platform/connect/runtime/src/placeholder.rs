//! Recognises Debezium's placeholder for a large value that PostgreSQL has not sent again, so that no sink stores it. Pure.

use crate::ConnectError;
use crate::data::{Record, Schema, Value};

/// What a source sends by default for a large value that an update has not changed.
pub const UNAVAILABLE: &str = "__debezium_unavailable_value";

/// The header of a record with a placeholder whose row a later record deletes or replaces.
pub const SUPERSEDED: &str = "__klamm.superseded";

/// The header of a record whose placeholder is the user's own, which no sink can tell from a value.
pub const CUSTOM_PLACEHOLDER: &str = "__klamm.placeholder";

/// The placeholder within JSON that a converter has left as text.
const UNAVAILABLE_JSON: &str = ":\"__debezium_unavailable_value\"";

/// The same in an array of UUIDs.
const UNAVAILABLE_UUID: &str = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";

/// The same for bytes with `binary.handling.mode=base64`.
const UNAVAILABLE_BASE64: &str = "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==";

/// What a sink does with a record that has a placeholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaceholderHandling {
    /// It hands the record on, as to a program, which decides for itself.
    Passes,
    /// It would store the placeholder, so the worker treats the record as a bad one.
    Rejects,
    /// It keeps the value that the destination has, or returns [`missing_value_error`].
    KeepsOldValue,
}

impl PlaceholderHandling {
    /// The record if the sink is to get it. A copy skips a [`SUPERSEDED`] one. A sink that `keeps_log` would lose the
    /// change of the other columns, so it gets null for the value, if the schema allows that.
    ///
    /// # Errors
    /// [`missing_value_error`].
    pub(crate) fn admit(self, mut record: Record, keeps_log: bool) -> Result<Option<Record>, ConnectError> {
        if self == PlaceholderHandling::Passes {
            return Ok(Some(record));
        }
        let has_header = |header: &str| record.headers.iter().any(|(name, _)| &**name == header);
        let is_superseded = has_header(SUPERSEDED);
        let is_custom = has_header(CUSTOM_PLACEHOLDER);
        if is_superseded && keeps_log {
            clear_placeholders(record.value.schema.as_deref(), &mut record.value.value);
        }
        let value = &record.value.value;
        let is_whole = || {
            is_unavailable(value) || matches!(value, Value::String(text) if text.contains(UNAVAILABLE_JSON))
        };
        let field = field_with_placeholder(record.value.schema.as_deref(), value);
        match field.or_else(|| (is_custom || is_whole()).then_some("its value")) {
            Some(_) if is_superseded && !keeps_log => Ok(None),
            Some(field) if is_custom || self == PlaceholderHandling::Rejects => {
                Err(missing_value_error(field))
            }
            _ => Ok(Some(record)),
        }
    }
}

/// Sets each optional field with a placeholder to null, at any depth.
fn clear_placeholders(schema: Option<&Schema>, value: &mut Value) {
    let in_field = |name: &str, schema: Option<&Schema>, value: &mut Value| {
        if name == "after" || !is_unavailable(value) {
            clear_placeholders(schema, value);
        } else if schema.is_none_or(|schema| schema.optional) {
            *value = Value::Null;
        }
    };
    match value {
        Value::Struct(values) => {
            for (field, value) in schema.into_iter().flat_map(Schema::fields).zip(values) {
                in_field(&field.name, Some(&field.schema), value);
            }
        }
        Value::Map(entries) => {
            for (key, value) in entries {
                if let Value::String(name) = key {
                    in_field(name, None, value);
                }
            }
        }
        Value::String(text) if text.contains(UNAVAILABLE_JSON) => {
            *text = text.replace(UNAVAILABLE_JSON, ":null").into();
        }
        _ => {}
    }
}

/// The error for a record whose large value neither the record nor the destination has.
pub fn missing_value_error(field: &str) -> ConnectError {
    ConnectError::Record(format!(
        "it has a placeholder in place of the large value in {field}. Let the source read such values again, or give \
         its table REPLICA IDENTITY FULL. Then skip this record, and send the source execute-snapshot"
    ))
}

/// The name of the first field with a placeholder, at any depth.
fn field_with_placeholder<'a>(schema: Option<&'a Schema>, value: &'a Value) -> Option<&'a str> {
    // A change event's row looks like a decimal or a shape if it has the placeholder in a column of bytes.
    let in_field = |name: &'a str, schema: Option<&'a Schema>, value: &'a Value| {
        let own = is_unavailable(value).then_some(name);
        own.filter(|name| *name != "after")
            .or_else(|| field_with_placeholder(schema, value))
            .or(own)
    };
    match value {
        Value::Struct(values) => {
            let mut fields = schema?.fields().iter().zip(values);
            fields.find_map(|(field, value)| in_field(&field.name, Some(&field.schema), value))
        }
        Value::Map(entries) => entries.iter().find_map(|(key, value)| match key {
            Value::String(name) => in_field(name, None, value),
            _ => None,
        }),
        _ => None,
    }
}

/// Whether a value is Debezium's placeholder, in any type, for a value that the source has not sent.
pub fn is_unavailable(value: &Value) -> bool {
    let is_byte = |(item, byte): (&Value, u8)| {
        [
            Value::Int(byte.into()),
            Value::Float(byte.into()),
            Value::Boolean(byte & 1 == 1),
        ]
        .contains(item)
    };
    match value {
        Value::String(text) => {
            let hstore = || {
                text.strip_prefix("{\"")?
                    .strip_prefix(UNAVAILABLE)?
                    .strip_prefix("\":\"")?
                    .strip_suffix("\"}")
            };
            [UNAVAILABLE, UNAVAILABLE_UUID, UNAVAILABLE_BASE64].contains(&&**text)
                || hstore() == Some(UNAVAILABLE)
        }
        Value::Bytes(bytes) => bytes == UNAVAILABLE.as_bytes(),
        Value::Array(items) => match &items[..] {
            [only] => is_unavailable(only),
            _ => items.len() == UNAVAILABLE.len() && items.iter().zip(UNAVAILABLE.bytes()).all(is_byte),
        },
        Value::Map(entries) => matches!(&entries[..], [(key, _)] if is_unavailable(key)),
        // A decimal or a shape has it in its bytes.
        Value::Struct(parts) => parts
            .iter()
            .any(|part| matches!(part, Value::Bytes(_)) && is_unavailable(part)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::convert::json::free_value;
    use crate::data::Data;

    #[test]
    fn a_placeholder_is_found_in_a_row_an_event_and_a_text() {
        for (value, expected) in [
            (json!({"body": UNAVAILABLE}), Some("in body.")),
            (
                json!({"op": "u", "after": {"tags": [UNAVAILABLE]}}),
                Some("in tags."),
            ),
            (
                json!(json!({"body": UNAVAILABLE}).to_string()),
                Some("in its value."),
            ),
            (json!({"log": format!("it saw {UNAVAILABLE}")}), None),
        ] {
            let mut record = Record {
                value: Data::bare(free_value(value.clone())),
                ..Record::default()
            };
            let error = PlaceholderHandling::Rejects.admit(record.clone(), false).err();
            assert_eq!(error.is_some(), expected.is_some(), "{value}");
            assert!(
                error
                    .zip(expected)
                    .is_none_or(|(error, words)| error.to_string().contains(words))
            );

            record.headers.push((SUPERSEDED.into(), Data::default()));
            let admitted = PlaceholderHandling::Rejects.admit(record.clone(), false).unwrap();
            assert_eq!(admitted.is_none(), expected.is_some(), "{value}");
            let logged = PlaceholderHandling::Rejects.admit(record, true).unwrap().unwrap();
            let text = format!("{:?}", logged.value.value);
            assert_eq!(text.contains(UNAVAILABLE), expected.is_none(), "{value}");
        }
    }
}
