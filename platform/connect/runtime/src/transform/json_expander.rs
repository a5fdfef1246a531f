//! [`JsonExpander`]: derives a schema from the payload of an outbox event, for `table.expand.json.payload`.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_formats::decimal;
use klamm_formats::json::number::lossless_double;
use klamm_formats::json::{Json, raw};
use klamm_formats::mapping::mark;
use klamm_formats::meter::{charge_items, charge_json_tree, charged_text};

use crate::data::{Field, Kind, Schema, Value};

/// The most digits after the point. An exponent could otherwise make each number of an array very long.
const SCALE_MAX: i32 = 400;

#[derive(Debug)]
pub(crate) struct JsonExpander {
    pub keeps_null: bool,
    pub keeps_empty: bool,
}

/// The error when values that need one schema have different types.
struct MixedTypes;

#[derive(PartialEq)]
enum JsonType {
    String,
    Boolean,
    Number,
    Array,
    Object,
}

impl JsonType {
    /// The type of valid JSON that is not null.
    fn of(text: &str) -> JsonType {
        match text.bytes().next() {
            Some(b'"') => JsonType::String,
            Some(b't' | b'f') => JsonType::Boolean,
            Some(b'[') => JsonType::Array,
            Some(b'{') => JsonType::Object,
            _ => JsonType::Number,
        }
    }
}

impl JsonExpander {
    /// A JSON object as a struct with this name; `None` for other text, and for an object that no schema describes.
    pub(crate) fn expand(&self, name: &str, text: &str) -> Option<(Schema, Value)> {
        charge_json_tree(text.as_bytes()).ok()?;
        // This also bounds the depth. The tree itself is of no use, as its numbers are rounded.
        Json::parse(text).ok()?.members()?;
        let schema = self.schema(name, &[text.trim()]).ok()??;
        let value = value_of(text.trim(), &schema)?;
        Some((schema, value))
    }

    /// Infers one schema for all values at one path, such as the elements of an array; `None` to omit the path.
    fn schema(&self, name: &str, values: &[&str]) -> Result<Option<Schema>, MixedTypes> {
        let values: Vec<&str> = values.iter().copied().filter(|value| *value != "null").collect();
        let Some(json_type) = values.first().map(|first| JsonType::of(first)) else {
            return Ok(self.keeps_null.then(|| Schema::new(Kind::Bytes).optional(true)));
        };
        if values.iter().any(|value| JsonType::of(value) != json_type) {
            return Err(MixedTypes);
        }
        let schema = match json_type {
            JsonType::String => Schema::new(Kind::String),
            JsonType::Boolean => Schema::new(Kind::Boolean),
            JsonType::Number => number_schema(&values),
            JsonType::Array => {
                let elements: Vec<&str> = values.into_iter().filter_map(raw::elements).flatten().collect();
                let items = match elements.is_empty() {
                    true if self.keeps_empty => Schema::new(Kind::String).optional(true),
                    true => return Ok(None),
                    false => self.schema(name, &elements)?.ok_or(MixedTypes)?,
                };
                Schema::new(Kind::Array(Arc::new(items)))
            }
            JsonType::Object => Schema::new(Kind::Struct(self.fields(name, &values)?)).named(name),
        };
        Ok(Some(schema.optional(true)))
    }

    /// The members of all objects, in the order in which they first occur.
    fn fields(&self, name: &str, objects: &[&str]) -> Result<Vec<Field>, MixedTypes> {
        let mut order = Vec::new();
        let mut values_by_member: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for members in objects.iter().filter_map(|object| raw::members(object)) {
            order.extend(members.iter().map(|(member, _)| member.clone()));
            // Of several members with one name, the last counts.
            for (member, value) in BTreeMap::from_iter(members) {
                values_by_member.entry(member).or_default().push(value);
            }
        }
        let mut fields = Vec::new();
        for (member, values) in order
            .iter()
            .filter_map(|member| values_by_member.remove_entry(member))
        {
            let schema = self.schema(&format!("{name}.{member}"), &values)?;
            fields.extend(schema.map(|schema| Field {
                name: member.into_owned(),
                schema: Arc::new(schema),
            }));
        }
        Ok(fields)
    }
}

/// Debezium's type for some numbers, or a decimal where its double would lose digits.
fn number_schema(numbers: &[&str]) -> Schema {
    if numbers.iter().all(|number| number.parse::<i32>().is_ok()) {
        Schema::new(Kind::Int32)
    } else if numbers.iter().all(|number| number.parse::<i64>().is_ok()) {
        Schema::new(Kind::Int64)
    } else if numbers.iter().all(|number| lossless_double(number).is_some()) {
        Schema::new(Kind::Float64)
    } else {
        let scale = numbers.iter().map(|number| scale_of(number)).fold(0, i32::max);
        // The mark keeps it a number in JSON, whatever `decimal.format` is.
        Schema::decimal(scale.min(SCALE_MAX)).with(mark::NUMBER, "true")
    }
}

/// How many digits a number has after the point, when it is written without an exponent.
fn scale_of(number: &str) -> i32 {
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let fraction = mantissa.split_once('.').map_or("", |(_, fraction)| fraction);
    i32::try_from(fraction.len())
        .unwrap_or(i32::MAX)
        .saturating_sub(exponent.parse().unwrap_or(0))
}

/// Converts JSON text to a value of the schema that was inferred from it; `None` if it does not fit.
fn value_of(text: &str, schema: &Schema) -> Option<Value> {
    Some(match &schema.kind {
        _ if text == "null" => Value::Null,
        Kind::Boolean => Value::Boolean(text.parse().ok()?),
        Kind::String => charged_text(&raw::string(text)?).ok()?,
        Kind::Float64 => Value::Float(text.parse().ok()?),
        // Only a decimal has bytes here.
        Kind::Bytes => Value::Bytes(decimal::from_text(text, schema.scale()?)?),
        Kind::Array(items) => {
            let elements = raw::elements(text)?.into_iter();
            charge_items::<Value>(elements.len()).ok()?;
            Value::Array(
                elements
                    .map(|element| value_of(element, items))
                    .collect::<Option<_>>()?,
            )
        }
        Kind::Struct(fields) => {
            // Each element of an array gets the fields of all others.
            charge_items::<Value>(fields.len()).ok()?;
            let members = raw::members(text)?;
            let value = |field: &Field| {
                value_of(
                    raw::member_of(&members, &field.name).unwrap_or("null"),
                    &field.schema,
                )
            };
            Value::Struct(fields.iter().map(value).collect::<Option<_>>()?)
        }
        _ => Value::Int(text.parse().ok()?),
    })
}

#[cfg(test)]
mod tests {
    use klamm_formats::meter::ValueMeter;

    use super::*;

    #[test]
    fn the_absent_fields_of_each_element_are_charged() {
        let elements: Vec<String> = (0..300).map(|at| format!(r#"{{"k{at}":1}}"#)).collect();
        let payload = format!(r#"{{"items":[{}]}}"#, elements.join(","));
        let expander = JsonExpander {
            keeps_null: false,
            keeps_empty: false,
        };
        let mut meter = ValueMeter::new(Some(|_| Ok(())));
        assert_eq!(
            meter.measure_call(|| expander.expand("payload", &payload).is_some()),
            Ok(true)
        );
        assert!(meter.charged_bytes() > 300 * 300 * size_of::<Value>());
    }
}
