//! Describes messages in JSON Schema, with the types that Connect's converters give them.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::value::Messages;
use crate::json::Json;

/// How many parts are described: messages that contain others twice have billions in a short file.
const PARTS_MAX: usize = 10_000;

impl Messages {
    /// The fields of the file's first message. Those that contain themselves, and decimals, are left out, as
    /// well as those after the first 10,000 parts.
    pub fn json_schema(&self) -> Option<Json> {
        let mut way = Way {
            inside: Vec::new(),
            left: PARTS_MAX,
        };
        message(&self.first()?, &mut way)
    }
}

/// The way through the messages.
struct Way {
    /// The names of the surrounding messages.
    inside: Vec<String>,
    /// How many more parts may be described.
    left: usize,
}

fn object(members: impl IntoIterator<Item = (&'static str, Json)>) -> Json {
    let members = members.into_iter().map(|(name, value)| (name.to_owned(), value));
    Json::Object(members.collect())
}

fn simple(kind: &str, connect: &str) -> Json {
    let text = |text: &str| Json::String(text.to_owned());
    object([("type", text(kind)), ("connect.type", text(connect))])
}

/// One of Connect's logical types.
fn logical(name: &str, connect: &str) -> Json {
    let title = format!("org.apache.kafka.connect.data.{name}");
    let Json::Object(mut members) = simple("integer", connect) else {
        return Json::Null;
    };
    members.push(("title".to_owned(), Json::String(title)));
    Json::Object(members)
}

fn message(described: &MessageDescriptor, way: &mut Way) -> Option<Json> {
    let name = described.full_name();
    match name {
        "google.protobuf.Timestamp" => return Some(logical("Timestamp", "int64")),
        "google.type.Date" => return Some(logical("Date", "int32")),
        "google.type.TimeOfDay" => return Some(logical("Time", "int32")),
        // Its scale is not part of the schema.
        "confluent.type.Decimal" => return None,
        _ if name.starts_with("google.protobuf.") && name.ends_with("Value") => {
            let mut fields = described.fields();
            return match (fields.next(), fields.next()) {
                (Some(value), None) => kind(&value.kind(), way),
                _ => None,
            };
        }
        _ if way.inside.iter().any(|outer| outer == name) => return None,
        _ => {}
    }
    way.inside.push(name.to_owned());
    let properties = described
        .fields()
        .filter_map(|one| Some((one.name().to_owned(), field(&one, way)?)));
    let properties = Json::Object(properties.collect());
    way.inside.pop();
    Some(object([
        ("type", Json::String("object".to_owned())),
        ("properties", properties),
    ]))
}

fn field(described: &FieldDescriptor, way: &mut Way) -> Option<Json> {
    let own = described.kind();
    if described.is_map() {
        let value = own.as_message()?.map_entry_value_field();
        let value = kind(&value.kind(), way)?;
        let Json::Object(mut members) = simple("object", "map") else {
            return None;
        };
        members.push(("additionalProperties".to_owned(), value));
        return Some(Json::Object(members));
    }
    let one = kind(&own, way)?;
    Some(match described.is_list() {
        true => object([("type", Json::String("array".to_owned())), ("items", one)]),
        false => one,
    })
}

fn kind(kind: &Kind, way: &mut Way) -> Option<Json> {
    way.left = way.left.checked_sub(1)?;
    Some(match kind {
        Kind::Double | Kind::Float => simple("number", "float64"),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => simple("integer", "int32"),
        Kind::Uint32
        | Kind::Fixed32
        | Kind::Int64
        | Kind::Sint64
        | Kind::Sfixed64
        | Kind::Uint64
        | Kind::Fixed64 => simple("integer", "int64"),
        Kind::Bool => simple("boolean", "boolean"),
        Kind::String | Kind::Enum(_) => simple("string", "string"),
        Kind::Bytes => simple("string", "bytes"),
        Kind::Message(inner) => return message(inner, way),
    })
}

#[cfg(test)]
mod tests {
    use super::super::parse;

    #[test]
    fn a_message_is_described_as_its_json_looks() {
        let file = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
            message A { uint32 n = 1; repeated string s = 2; google.protobuf.Timestamp at = 3;
                        google.protobuf.BoolValue b = 4; map<string, A> again = 5; }"#;
        let messages = parse(file, &[]).unwrap().messages().unwrap();
        assert_eq!(
            messages.json_schema().unwrap().to_string(),
            r#"{"type":"object","properties":{"n":{"type":"integer","connect.type":"int64"},"s":{"type":"array","items":{"type":"string","connect.type":"string"}},"at":{"type":"integer","connect.type":"int64","title":"org.apache.kafka.connect.data.Timestamp"},"b":{"type":"boolean","connect.type":"boolean"}}}"#
        );
    }
    #[test]
    fn a_short_file_with_very_many_parts_is_described_in_part() {
        let doubled = (1..40).map(|n| format!("message A{n} {{ A{0} a = 1; A{0} b = 2; }}", n + 1));
        let file = format!(
            r#"syntax = "proto3"; {} message A40 {{ int32 n = 1; }}"#,
            doubled.collect::<String>()
        );
        let messages = parse(&file, &[]).unwrap().messages().unwrap();
        assert!(messages.json_schema().unwrap().to_string().len() < 1 << 20);
    }
}
