//! Reads JSON without a schema. No number loses a digit: see [`Value::BigNumber`].

use super::{number, raw};
use crate::data::Value;
use crate::meter::{charge_items, charge_json_tree, charged_text};

/// How deep arrays and objects may be nested. It is the limit of `serde_json`.
const DEPTH_MAX: usize = 127;

/// Reads any JSON. An object becomes a map that is sorted by name, in which the last member of a name counts.
///
/// # Errors
/// If the bytes are not exactly one value in UTF-8.
pub fn read_schemaless(bytes: &[u8]) -> Result<Value, String> {
    let bytes = raw::strip_bom(bytes);
    let text = match bytes.first() {
        // Taking an object apart also validates it.
        Some(b'{') => std::str::from_utf8(bytes).ok(),
        _ => Some(raw::text_of(bytes)?),
    };
    let value = text.and_then(|text| read_value(text, 0));
    if value.is_none() {
        charge_json_tree(bytes)?;
    }
    // Only a parser of the whole text knows the line and the column of a fault.
    value.ok_or_else(|| match serde_json::from_slice::<serde_json::Value>(bytes) {
        Err(error) => format!("no JSON: {error}"),
        Ok(_) => "no JSON".to_owned(),
    })
}

/// Reads a value that lies within `depth` arrays and objects. `None` if it is malformed or too deep. The first byte
/// tells the type: the text is an object, which is validated here, or has been validated before.
fn read_value(text: &str, depth: usize) -> Option<Value> {
    Some(match text.bytes().next()? {
        b'n' => Value::Null,
        b't' => Value::Boolean(true),
        b'f' => Value::Boolean(false),
        b'"' => charged_text(&raw::string(text)?).ok()?,
        b'[' | b'{' if depth >= DEPTH_MAX => return None,
        b'[' => {
            let elements = raw::elements(text)?;
            charge_items::<Value>(elements.len()).ok()?;
            let mut values = Vec::with_capacity(elements.len());
            for element in elements {
                values.push(read_value(element, depth + 1)?);
            }
            Value::Array(values)
        }
        b'{' => read_object(text, depth)?,
        _ => {
            let value = number::exact_value(text);
            if matches!(value, Value::BigNumber(_)) {
                charge_items::<u8>(text.len()).ok()?;
            }
            value
        }
    })
}

fn read_object(text: &str, depth: usize) -> Option<Value> {
    let mut members = raw::members(text)?;
    charge_items::<(Value, Value)>(members.len()).ok()?;
    members.sort_by(|(name, _), (other, _)| name.cmp(other));
    let mut entries = Vec::with_capacity(members.len());
    for of_one_name in members.chunk_by(|(name, _), (other, _)| name == other) {
        let (name, text) = of_one_name.last()?;
        entries.push((charged_text(name).ok()?, read_value(text, depth + 1)?));
    }
    Some(Value::Map(entries))
}
