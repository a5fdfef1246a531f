//! Converts Connect's schemas to `.proto` files, and its values to messages. Fields are numbered in their order.

use std::collections::{BTreeSet, HashMap};

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind as Wire, MessageDescriptor, Value as Proto};

use super::{DATE, DECIMAL, TIME, TIMESTAMP};
use crate::data::{Kind, Schema, Value, logical};
use crate::postgres::time::civil_from_days;

/// A file whose first message is this struct.
pub fn file(schema: &Schema, optionals: bool) -> Result<String, String> {
    let mut names: Vec<String> = schema
        .name
        .as_deref()
        .unwrap_or("ConnectDefault1")
        .split('.')
        .map(identifier)
        .collect();
    let name = names.pop().unwrap_or_default();
    let mut file = File {
        optionals,
        imports: BTreeSet::new(),
    };
    let message = file.message(&name, schema)?;
    let mut text = "syntax = \"proto3\";\n".to_owned();
    if !names.is_empty() {
        text.push_str(&format!("package {};\n", names.join(".")));
    }
    text.extend(
        file.imports
            .iter()
            .map(|import| format!("import \"{import}.proto\";\n")),
    );
    Ok(text + &message)
}

fn identifier(name: &str) -> String {
    let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
    if name.starts_with(|letter: char| !letter.is_ascii_digit()) {
        name
    } else {
        format!("x{name}")
    }
}

struct File {
    optionals: bool,
    imports: BTreeSet<&'static str>,
}

impl File {
    fn message(&mut self, name: &str, schema: &Schema) -> Result<String, String> {
        let mut text = format!("message {name} {{\n");
        let mut nested = Vec::new();
        for (number, field) in (1..).zip(schema.fields()) {
            let mut kind = |part| {
                self.kind(part, schema, &mut nested)
                    .map_err(|problem| format!("field {}: {problem}", field.name))
            };
            let (kind, single) = match &field.schema.kind {
                Kind::Array(items) => (format!("repeated {}", kind(items)?), items),
                Kind::Map(keys, values) => (format!("map<{}, {}>", kind(keys)?, kind(values)?), values),
                _ => {
                    let kind = kind(&field.schema)?;
                    let label = if self.optionals && field.schema.optional {
                        "optional "
                    } else {
                        ""
                    };
                    (format!("{label}{kind}"), &field.schema)
                }
            };
            text.push_str(&format!(
                "{kind} {} = {number}{};\n",
                identifier(&field.name),
                self.options(single)
            ));
        }
        for (name, schema) in nested {
            text.push_str(&self.message(&name, schema)?);
        }
        Ok(text + "}\n")
    }

    /// The name of a type. A struct is added to the messages that are `nested` in `outer`.
    fn kind<'a>(
        &mut self,
        schema: &'a Schema,
        outer: &Schema,
        nested: &mut Vec<(String, &'a Schema)>,
    ) -> Result<String, String> {
        let mut imported = |file, name| {
            self.imports.insert(file);
            name
        };
        let name = match (&schema.kind, schema.name.as_deref().unwrap_or("ConnectDefault")) {
            (Kind::Bytes, logical::DECIMAL) => imported("confluent/type/decimal", DECIMAL),
            (Kind::Int32, logical::DATE) => imported("google/type/date", DATE),
            (Kind::Int32, logical::TIME) => imported("google/type/timeofday", TIME),
            (Kind::Int64, logical::TIMESTAMP) => imported("google/protobuf/timestamp", TIMESTAMP),
            (Kind::Int8 | Kind::Int16, _) => "int32",
            (Kind::Boolean, _) => "bool",
            (Kind::Array(_) | Kind::Map(..), _) => {
                return Err("Protobuf has no lists or maps directly inside others".to_owned());
            }
            (Kind::Struct(_), name) => {
                if let Some((name, _)) = nested.iter().find(|(_, known)| *known == schema) {
                    return Ok(name.clone());
                }
                let mut name = identifier(name.rsplit('.').next().unwrap_or(name));
                // Fields and nested messages share their names.
                while outer.position(&name).is_some() || nested.iter().any(|(known, _)| *known == name) {
                    name.push_str(&(nested.len() + 1).to_string());
                }
                nested.push((name.clone(), schema));
                return Ok(name);
            }
            (kind, _) => kind.name(),
        };
        Ok(name.to_owned())
    }

    /// Confluent's option for the details that Protobuf's type cannot express.
    fn options(&mut self, schema: &Schema) -> String {
        let number = |key, name| Some((key, schema.parameter(name)?.parse::<i32>().ok()?.to_string()));
        let parameters = match schema.kind {
            Kind::Int8 | Kind::Int16 => [Some(("connect.type", schema.kind.name().to_owned())), None],
            Kind::Bytes if schema.is(logical::DECIMAL) => [
                number("precision", "connect.decimal.precision"),
                number("scale", "scale"),
            ],
            _ => return String::new(),
        };
        self.imports.insert("confluent/meta");
        let entries = parameters
            .iter()
            .flatten()
            .map(|(key, value)| format!("{{ key: \"{key}\", value: \"{value}\" }}"));
        format!(
            " [(confluent.field_meta) = {{ params: [{}] }}]",
            entries.collect::<Vec<_>>().join(", ")
        )
    }
}

/// A struct or a value of a logical type, as the message that [`file`] has declared for its schema.
pub fn message(kind: &MessageDescriptor, schema: &Schema, value: &Value) -> Result<DynamicMessage, String> {
    let mut message = DynamicMessage::new(kind.clone());
    let parameter = |name| {
        Value::Int(
            schema
                .parameter(name)
                .and_then(|number| number.parse().ok())
                .unwrap_or(0),
        )
    };
    let parts: &[Value] = match (kind.full_name(), value) {
        (_, Value::Struct(values)) if values.len() == schema.fields().len() => values,
        (DECIMAL, Value::Bytes(_)) => &[
            value.clone(),
            parameter("connect.decimal.precision"),
            parameter("scale"),
        ],
        (DATE, &Value::Int(days)) if i32::try_from(days).is_ok() => {
            &<[i64; 3]>::from(civil_from_days(days)).map(Value::Int)
        }
        (TIME, Value::Int(ms)) => &[
            ms / 3_600_000,
            ms / 60_000 % 60,
            ms / 1000 % 60,
            ms % 1000 * 1_000_000,
        ]
        .map(Value::Int),
        (TIMESTAMP, Value::Int(ms)) => {
            &[ms.div_euclid(1000), ms.rem_euclid(1000) * 1_000_000].map(Value::Int)
        }
        (name, _) => return Err(format!("{} is no {name}", value.kind())),
    };
    for (at, (field, part)) in kind.fields().zip(parts).enumerate() {
        if !part.is_null() {
            let schema = schema.fields().get(at).map_or(schema, |field| &field.schema);
            let value = field_value(&field, schema, part)
                .map_err(|problem| format!("field {}: {problem}", field.name()))?;
            message
                .try_set_field(&field, value)
                .map_err(|error| error.to_string())?;
        }
    }
    Ok(message)
}

fn field_value(field: &FieldDescriptor, schema: &Schema, value: &Value) -> Result<Proto, String> {
    match (&schema.kind, value, field.kind()) {
        (Kind::Array(items), Value::Array(values), wire) => values
            .iter()
            .map(|value| single(&wire, items, value))
            .collect::<Result<_, _>>()
            .map(Proto::List),
        (Kind::Map(keys, values), Value::Map(entries), Wire::Message(entry)) => {
            let mut map = HashMap::new();
            for (key, value) in entries {
                let key = single(&entry.map_entry_key_field().kind(), keys, key)?.into_map_key();
                let value = single(&entry.map_entry_value_field().kind(), values, value)?;
                map.insert(key.ok_or("Protobuf has no maps with such keys")?, value);
            }
            Ok(Proto::Map(map))
        }
        (_, _, wire) => single(&wire, schema, value),
    }
}

fn single(wire: &Wire, schema: &Schema, value: &Value) -> Result<Proto, String> {
    let too_large = |_| "the number does not fit into 32 bits".to_owned();
    Ok(match (wire, value) {
        (_, Value::Null) => return Err("Protobuf has no null in lists and maps".to_owned()),
        (Wire::Message(kind), _) => Proto::Message(message(kind, schema, value)?),
        (Wire::Bool, Value::Boolean(value)) => Proto::Bool(*value),
        (Wire::Int32, Value::Int(number)) => Proto::I32(i32::try_from(*number).map_err(too_large)?),
        (Wire::Uint32, Value::Int(number)) => Proto::U32(u32::try_from(*number).map_err(too_large)?),
        (Wire::Int64, Value::Int(number)) => Proto::I64(*number),
        (Wire::Float, Value::Float(number)) => Proto::F32(*number as f32),
        (Wire::Double, Value::Float(number)) => Proto::F64(*number),
        (Wire::String, Value::String(text)) => Proto::String(text.to_string()),
        (Wire::Bytes, Value::Bytes(bytes)) => Proto::Bytes(bytes.clone()),
        _ => return Err(format!("{} is no {}", value.kind(), schema.kind.name())),
    })
}
