//! Recognises Debezium's placeholder for a large value that PostgreSQL has not sent again. Pure.

use klamm_connect_runtime::data::Value;

/// What a source sends by default for a large value that an update has not changed.
pub(crate) const UNAVAILABLE: &str = "__debezium_unavailable_value";

/// The same in an array of UUIDs.
const UNAVAILABLE_UUID: &str = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";

/// The same for bytes with `binary.handling.mode=base64`.
const UNAVAILABLE_BASE64: &str = "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==";

/// Whether a value is Debezium's placeholder, in any type, for a value that the source has not sent.
pub(crate) fn is_unavailable(value: &Value) -> bool {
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
