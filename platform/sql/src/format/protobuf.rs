//! PROTOBUF: the schema that ksqlDB registers for columns.
//!
//! NULL is a field that is not written. Readers read it as 0, false, or an empty text, array or map.

use std::collections::BTreeSet;
use std::fmt::Write;

use klamm_formats::{Codec, Options, SchemaType};

use super::column::{Column, Side};
use crate::types::{Digits, Type};

/// The text of a schema, while it is written.
#[derive(Default)]
struct Text {
    imports: BTreeSet<&'static str>,
    messages: usize,
    /// Whether a decimal's field has its digits.
    has_digits: bool,
    /// Whether each number in an array is a field of its own.
    is_unpacked: bool,
}

/// The schema for columns. That of a key leaves out the digits of decimals: another text would get another id, which is
/// part of the key, and so move the key to another partition.
pub fn schema(columns: &[Column], side: Side) -> String {
    let has_digits = side == Side::Value;
    file(
        columns,
        Text {
            has_digits,
            ..Text::default()
        },
    )
}

/// Writes rows as messages of their [`schema`]. Readers take arrays packed or not, but a key must keep its bytes.
///
/// # Errors
/// If a column's name is no name in Protobuf.
pub fn codec(columns: &[Column]) -> Result<Codec, String> {
    let text = Text {
        has_digits: true,
        is_unpacked: true,
        ..Text::default()
    };
    Codec::parse(
        SchemaType::Protobuf,
        &file(columns, text),
        &[],
        Options::default(),
    )
}

fn file(columns: &[Column], mut text: Text) -> String {
    let fields = columns.iter().map(|column| (column.name.as_str(), &column.ty));
    let (_, message) = text.message(fields);
    let imports = text.imports.iter();
    let imports: String = imports.map(|file| format!("import \"{file}\"; ")).collect();
    format!("syntax = \"proto3\"; {imports}{message}")
}

impl Text {
    /// A message's name and text. Messages are named by their number, as by Connect's converter.
    fn message<'a>(&mut self, fields: impl Iterator<Item = (&'a str, &'a Type)>) -> (String, String) {
        self.messages += 1;
        let name = format!("ConnectDefault{}", self.messages);
        let mut text = format!("message {name} {{ ");
        for (at, (field, ty)) in fields.enumerate() {
            let kind = match ty {
                Type::Array(element) => format!("repeated {}", self.kind(element, &mut text)),
                Type::Map(_, value) => format!("map<string, {}>", self.kind(value, &mut text)),
                ty => self.kind(ty, &mut text),
            };
            // Writing into a text cannot fail.
            let _ = write!(text, "{kind} {field} = {}{}; ", at + 1, self.options(ty));
        }
        text.push('}');
        (name, text)
    }

    fn options(&mut self, ty: &Type) -> String {
        let single = match ty {
            Type::Array(inner) | Type::Map(_, inner) => inner,
            ty => ty,
        };
        match (ty, single) {
            (_, Type::Decimal(Digits { precision, scale })) if self.has_digits => {
                self.imports.insert("confluent/meta.proto");
                let parameters = format!(
                    r#"{{ key: "precision", value: "{precision}" }}, {{ key: "scale", value: "{scale}" }}"#
                );
                format!(" [(confluent.field_meta) = {{ params: [{parameters}] }}]")
            }
            (Type::Array(_), Type::Boolean | Type::Integer | Type::BigInt | Type::Double)
                if self.is_unpacked =>
            {
                " [packed = false]".to_owned()
            }
            _ => String::new(),
        }
    }

    /// The name of a type. A message of its own is written into `outer`.
    fn kind(&mut self, ty: &Type, outer: &mut String) -> String {
        let mut imported = |file, name: &str| {
            self.imports.insert(file);
            name.to_owned()
        };
        match ty {
            Type::Boolean => "bool".to_owned(),
            Type::Integer => "int32".to_owned(),
            Type::BigInt => "int64".to_owned(),
            Type::Double => "double".to_owned(),
            Type::String => "string".to_owned(),
            Type::Bytes => "bytes".to_owned(),
            Type::Decimal(_) => imported("confluent/type/decimal.proto", "confluent.type.Decimal"),
            Type::Date => imported("google/type/date.proto", "google.type.Date"),
            Type::Time => imported("google/type/timeofday.proto", "google.type.TimeOfDay"),
            Type::Timestamp => imported("google/protobuf/timestamp.proto", "google.protobuf.Timestamp"),
            Type::Struct(fields) => {
                let fields = fields.iter().map(|field| (field.name.as_str(), &field.ty));
                let (name, text) = self.message(fields);
                outer.push_str(&text);
                outer.push(' ');
                name
            }
            // The format does not support them: see `format::check`.
            Type::Array(_) | Type::Map(..) => ty.base_name().to_owned(),
        }
    }
}
