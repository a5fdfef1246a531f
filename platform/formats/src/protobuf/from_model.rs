//! Describes a struct of the model in a `.proto` file, as Confluent's converter does. Fields are numbered in their order,
//! unless an earlier version of their message has given them numbers.

use std::collections::BTreeSet;
use std::ops::Range;

use prost_reflect::MessageDescriptor;

use super::well_known::{DATE, DECIMAL, TIME, TIMESTAMP};
use crate::data::{Kind, Schema, logical};

/// Protobuf keeps these numbers for itself.
const OWN_NUMBERS: Range<u32> = 19_000..20_000;

/// A file whose first message is this struct. `previous` is the last version of that message.
pub(crate) fn from_model(
    schema: &Schema,
    optionals: bool,
    previous: Option<MessageDescriptor>,
) -> Result<String, String> {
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
    let message = file.message(&name, schema, previous)?;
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

/// A name as Protobuf allows it.
pub(crate) fn identifier(name: &str) -> String {
    let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
    if name.starts_with(|letter: char| !letter.is_ascii_digit()) {
        name
    } else {
        format!("x{name}")
    }
}

/// The number of each field, and the numbers that no field may take again. A reader with an older version would take such
/// a field for the one that is gone.
fn field_numbers(schema: &Schema, previous: Option<&MessageDescriptor>) -> (Vec<u32>, Vec<Range<u32>>) {
    let old_fields = Vec::from_iter(previous.into_iter().flat_map(MessageDescriptor::fields));
    let mut reserved = Vec::from_iter(previous.into_iter().flat_map(MessageDescriptor::reserved_ranges));
    let mut last = old_fields.iter().map(|field| field.number()).max().unwrap_or(0);
    let mut numbers = Vec::with_capacity(schema.fields().len());
    for field in schema.fields() {
        let known = previous.and_then(|message| message.get_field_by_name(&identifier(&field.name)));
        if known.is_none() {
            last += 1;
            while let Some(taken) = reserved
                .iter()
                .chain([&OWN_NUMBERS])
                .find(|range| range.contains(&last))
            {
                last = taken.end;
            }
        }
        numbers.push(known.map_or(last, |known| known.number()));
    }
    let old_numbers = old_fields.iter().map(|field| field.number());
    let dropped = old_numbers.filter(|number| !numbers.contains(number));
    reserved.extend(dropped.map(|number| number..number + 1));
    reserved.sort_by_key(|range| range.start);
    (numbers, reserved)
}

/// A struct within another, with the name of its message and the last version of that.
type NestedMessage<'a> = (String, &'a Schema, Option<MessageDescriptor>);

struct ProtoBuilder {
    optionals: bool,
    imports: BTreeSet<&'static str>,
}

impl ProtoBuilder {
    fn message(
        &mut self,
        name: &str,
        schema: &Schema,
        previous: Option<MessageDescriptor>,
    ) -> Result<String, String> {
        let mut text = format!("message {name} {{\n");
        let mut nested = Vec::new();
        let (numbers, reserved) = field_numbers(schema, previous.as_ref());
        for range in reserved {
            text.push_str(&match range.len() {
                1 => format!("reserved {};\n", range.start),
                _ => format!("reserved {} to {};\n", range.start, range.end - 1),
            });
        }
        for (number, field) in numbers.into_iter().zip(schema.fields()) {
            let previous = previous
                .as_ref()
                .and_then(|outer| message_of_field(outer, &field.name));
            let mut kind = |part| {
                self.kind(part, schema, previous.as_ref(), &mut nested)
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
        for (name, schema, previous) in nested {
            text.push_str(&self.message(&name, schema, previous)?);
        }
        Ok(text + "}\n")
    }

    /// The name of a type. A struct is added to the messages that are `nested` in `outer`.
    fn kind<'a>(
        &mut self,
        schema: &'a Schema,
        outer: &Schema,
        previous: Option<&MessageDescriptor>,
        nested: &mut Vec<NestedMessage<'a>>,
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
                if let Some((name, ..)) = nested.iter().find(|(_, known, _)| *known == schema) {
                    return Ok(name.clone());
                }
                let mut name = identifier(name.rsplit('.').next().unwrap_or(name));
                // Fields and nested messages share their names.
                while outer.position(&name).is_some() || nested.iter().any(|(known, ..)| *known == name) {
                    name.push_str(&(nested.len() + 1).to_string());
                }
                nested.push((name.clone(), schema, previous.cloned()));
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

/// The message that a field has: as its value, or as those of its list or map.
fn message_of_field(outer: &MessageDescriptor, name: &str) -> Option<MessageDescriptor> {
    let kind = outer.get_field_by_name(&identifier(name))?.kind();
    let message = kind.as_message()?;
    if message.is_map_entry() {
        return message.map_entry_value_field().kind().as_message().cloned();
    }
    Some(message.clone())
}
