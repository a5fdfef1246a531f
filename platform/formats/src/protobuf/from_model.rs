//! Describes a struct of the model in a `.proto` file, as Confluent's converter does. Fields are numbered in their order.

use std::collections::BTreeSet;

use super::well_known::{DATE, DECIMAL, TIME, TIMESTAMP};
use crate::data::{Kind, Schema, logical};

/// A file whose first message is this struct.
pub(crate) fn from_model(schema: &Schema, optionals: bool) -> Result<String, String> {
    let mut names: Vec<String> = schema
        .name
        .as_deref()
        .unwrap_or("ConnectDefault1")
        .split('.')
        .map(identifier)
        .collect();
    let name = names.pop().unwrap_or_default();
    let mut file = ProtoBuilder {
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

struct ProtoBuilder {
    optionals: bool,
    imports: BTreeSet<&'static str>,
}

impl ProtoBuilder {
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
            Kind::Bytes if schema.is(logical::DECIMAL) => {
                [number("precision", logical::PRECISION), number("scale", "scale")]
            }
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
