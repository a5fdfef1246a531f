//! PROTOBUF: the schema that ksqlDB registers for columns.
//!
//! NULL is a field that is not written. The [`NullRepresentation`] decides whether readers can tell that from 0, false or an
//! empty text. An array or a map that is NULL is always read as an empty one.

use std::collections::BTreeSet;
use std::fmt::Write;

use klamm_formats::{Codec, ConverterOptions, SchemaType};

use super::column::{Column, RecordSide};
use crate::types::{DecimalDigits, Type};

/// How a schema declares the fields of numbers, booleans, texts and bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum NullRepresentation {
    /// As plain fields, in which NULL is the zero of the type.
    #[default]
    Zero,
    /// With the label `optional`. Readers with a plain field still understand the messages.
    Optional,
    /// As messages such as `google.protobuf.Int32Value`.
    Wrapper,
}

/// Builds the text of a `.proto` schema.
#[derive(Default)]
struct ProtoBuilder {
    nulls: NullRepresentation,
    imports: BTreeSet<&'static str>,
    messages: usize,
    /// The full name of the outermost message.
    full_name: Option<String>,
    /// Whether a decimal field declares its precision and scale.
    has_digits: bool,
    /// Whether each number in an array is a field of its own.
    is_unpacked: bool,
    /// Whether a map is written out as an array of entries, which has the same bytes.
    has_entries: bool,
}

/// Builds the schema for columns. A key's schema omits the precision and scale of decimals: a different text would get
/// a different id, and since the id is part of the key, the key would move to another partition.
pub(crate) fn schema(
    columns: &[Column],
    side: RecordSide,
    full_name: Option<&str>,
    nulls: NullRepresentation,
) -> String {
    let has_digits = side == RecordSide::Value;
    file(
        columns,
        ProtoBuilder {
            nulls,
            has_digits,
            full_name: full_name.map(str::to_owned),
            ..ProtoBuilder::default()
        },
    )
}

/// The schema that a client gets with the rows of its query, in ksqlDB's layout.
///
/// # Errors
/// If two columns have the same name in Protobuf.
pub(crate) fn schema_for_client(columns: &[Column]) -> Result<String, String> {
    let text = ProtoBuilder {
        has_digits: true,
        has_entries: true,
        ..ProtoBuilder::default()
    };
    Ok(klamm_formats::protobuf::parse(&file(&with_valid_names(columns), text), &[])?.canonical())
}

/// Returns a codec that writes rows as messages of their [`schema`]. Readers accept both packed and unpacked arrays,
/// but a key must keep its bytes.
///
/// # Errors
/// Fails if a column's name is not valid in Protobuf.
pub(crate) fn codec(columns: &[Column], nulls: NullRepresentation) -> Result<Codec, String> {
    let text = ProtoBuilder {
        nulls,
        has_digits: true,
        is_unpacked: true,
        ..ProtoBuilder::default()
    };
    Codec::parse(
        SchemaType::Protobuf,
        &file(columns, text),
        &[],
        ConverterOptions::default(),
    )
}

/// Renames columns to valid Protobuf names, for messages whose schema is never published.
pub(crate) fn with_valid_names(columns: &[Column]) -> Vec<Column> {
    fn named(index: usize, name: &str, ty: &Type) -> (String, Type) {
        let is_valid = name.starts_with(|first: char| first.is_ascii_alphabetic())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        (
            if is_valid {
                name.to_owned()
            } else {
                format!("_{index}")
            },
            inner(ty),
        )
    }
    fn inner(ty: &Type) -> Type {
        match ty {
            Type::Array(element) => Type::array(inner(element)),
            Type::Map(keys, values) => Type::map(inner(keys), inner(values)),
            Type::Struct(fields) => Type::structure(
                fields
                    .iter()
                    .enumerate()
                    .map(|(index, field)| named(index, &field.name, &field.ty)),
            ),
            simple => simple.clone(),
        }
    }
    let columns = columns
        .iter()
        .enumerate()
        .map(|(index, column)| named(index, &column.name, &column.ty));
    columns.map(|(name, ty)| Column { name, ty }).collect()
}

fn file(columns: &[Column], mut text: ProtoBuilder) -> String {
    let fields = columns.iter().map(|column| (column.name.as_str(), &column.ty));
    let package = text.full_name.as_deref().and_then(|name| name.rsplit_once('.'));
    let package = package
        .map(|(package, _)| format!("package {package}; "))
        .unwrap_or_default();
    let (_, message) = text.message(fields);
    let imports = text.imports.iter();
    let imports: String = imports.map(|file| format!("import \"{file}\"; ")).collect();
    format!("syntax = \"proto3\"; {package}{imports}{message}")
}

impl ProtoBuilder {
    /// A message's name and text. Messages are named by their number, as by Connect's converter.
    fn message<'a>(&mut self, fields: impl Iterator<Item = (&'a str, &'a Type)>) -> (String, String) {
        self.messages += 1;
        let provided = self
            .full_name
            .take()
            .and_then(|name| name.rsplit('.').next().map(str::to_owned));
        let name = provided.unwrap_or_else(|| format!("ConnectDefault{}", self.messages));
        let mut text = format!("message {name} {{ ");
        for (index, (field, ty)) in fields.enumerate() {
            let kind = match ty {
                Type::Array(element) => format!("repeated {}", self.kind(element, &mut text)),
                Type::Map(_, value) if self.has_entries => {
                    self.messages += 1;
                    let entry = format!("ConnectDefault{}Entry", self.messages);
                    let (value, options) = (self.kind(value, &mut text), self.options(value));
                    let fields = format!("string key = 1; {value} value = 2{options};");
                    let _ = write!(
                        text,
                        "message {entry} {{ {fields} }} repeated {entry} {field} = {}; ",
                        index + 1
                    );
                    continue;
                }
                Type::Map(_, value) => format!("map<string, {}>", self.kind(value, &mut text)),
                ty => self.single_field(ty, &mut text),
            };
            // Writing into a text cannot fail.
            let _ = write!(text, "{kind} {field} = {}{}; ", index + 1, self.options(ty));
        }
        text.push('}');
        (name, text)
    }

    /// The label and the type of a field that is neither an array nor a map.
    fn single_field(&mut self, ty: &Type, outer: &mut String) -> String {
        let wrapper = match ty {
            Type::Boolean => "Bool",
            Type::Integer => "Int32",
            Type::BigInt => "Int64",
            Type::Double => "Double",
            Type::String => "String",
            Type::Bytes => "Bytes",
            // Readers notice that a message is missing.
            _ => return self.kind(ty, outer),
        };
        match self.nulls {
            NullRepresentation::Zero => self.kind(ty, outer),
            NullRepresentation::Optional => format!("optional {}", self.kind(ty, outer)),
            NullRepresentation::Wrapper => {
                self.imports.insert("google/protobuf/wrappers.proto");
                format!("google.protobuf.{wrapper}Value")
            }
        }
    }

    fn options(&mut self, ty: &Type) -> String {
        let single = match ty {
            Type::Array(inner) | Type::Map(_, inner) => inner,
            ty => ty,
        };
        match (ty, single) {
            (_, Type::Decimal(DecimalDigits { precision, scale })) if self.has_digits => {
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

    /// Returns the Protobuf name of a type. If the type needs its own message, writes that message into `outer`.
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
