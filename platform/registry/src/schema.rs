//! [`Parsed`]: a schema in any language, with the operations that all languages have.

use klamm_formats::{References, avro, json_schema, protobuf};

use crate::config::Level;
use crate::model::{Content, SchemaType};

/// How many characters of an earlier schema a message shows.
const SHOWN_MAX: usize = 10_240;

/// A parsed schema.
#[derive(Clone, Debug)]
pub enum Parsed {
    /// In Avro.
    Avro(avro::Schema),
    /// In JSON Schema.
    Json(json_schema::Schema),
    /// In Protobuf.
    Protobuf(Box<protobuf::Schema>),
}

/// Parses a schema. With `strict`, also applies the checks that are only for new schemas.
///
/// # Errors
/// The first error.
pub fn parse(kind: SchemaType, text: &str, references: &References, strict: bool) -> Result<Parsed, String> {
    // Some editors begin a file with a byte order mark.
    let text = text.trim_start_matches('\u{feff}');
    Ok(match kind {
        SchemaType::Avro => {
            let texts: Vec<&str> = references.iter().map(|(_, text)| *text).collect();
            let schema = avro::parse(text, &texts, strict).map_err(|error| error.to_string())?;
            Parsed::Avro(schema)
        }
        SchemaType::Json => Parsed::Json(json_schema::parse(text, references)?),
        SchemaType::Protobuf => Parsed::Protobuf(Box::new(protobuf::parse(text, references)?)),
    })
}

impl Parsed {
    /// The text to store.
    pub fn canonical(&self) -> String {
        match self {
            Parsed::Avro(schema) => schema.canonical(),
            Parsed::Json(schema) => schema.canonical(),
            Parsed::Protobuf(schema) => schema.canonical(),
        }
    }

    /// A text that is equal for all schemas with the same meaning.
    pub fn normalised(&self) -> String {
        match self {
            Parsed::Avro(schema) => schema.normalised(),
            Parsed::Json(schema) => schema.normalised(),
            Parsed::Protobuf(schema) => schema.normalised(),
        }
    }

    /// The full names of the records or messages that it is for; in JSON Schema, its title. Some clients name subjects
    /// after them.
    pub fn record_names(&self) -> Vec<String> {
        match self {
            Parsed::Avro(schema) => schema.record_name().into_iter().collect(),
            Parsed::Json(schema) => schema.title().map(str::to_owned).into_iter().collect(),
            Parsed::Protobuf(schema) => schema.message_names(),
        }
    }

    /// The text in a format that a client requests; the usual one if the format is unknown.
    pub fn formatted(&self, format: &str) -> String {
        match (self, format) {
            (Parsed::Avro(schema), "resolved") => schema.resolved().unwrap_or_else(|| schema.canonical()),
            (Parsed::Protobuf(schema), "serialized") => schema.serialized(),
            _ => self.canonical(),
        }
    }

    /// The reasons why a reader with this schema cannot read data of another. `%s` stands for the reader's schema,
    /// then for the writer's.
    fn complaints(&self, writer: &Parsed, lenient: bool) -> Vec<String> {
        let found = match (self, writer) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => {
                let found = avro::incompatibilities(reader, writer);
                found.map(|found| found.iter().map(describe).collect())
            }
            (Parsed::Json(reader), Parsed::Json(writer)) => {
                json_schema::incompatibilities(reader, writer, lenient)
            }
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => {
                Ok(protobuf::incompatibilities(reader, writer))
            }
            _ => return vec!["Incompatible because of different schema type".to_owned()],
        };
        found.unwrap_or_else(|problem| {
            vec![format!(
                "Unexpected exception during compatibility check: {problem}"
            )]
        })
    }
}

/// Avro's incompatibilities, with the messages of Confluent's registry.
fn describe(found: &avro::Incompatibility) -> String {
    let avro::Incompatibility {
        kind,
        location,
        message,
    } = found;
    let said = match *kind {
        "FIXED_SIZE_MISMATCH" => format!(
            "The size of FIXED type field at path '{location}' in the %s schema does not match with the %s schema"
        ),
        "TYPE_MISMATCH" => {
            format!(
                "The type (path '{location}') of a field in the %s schema does not match with the %s schema"
            )
        }
        "NAME_MISMATCH" => format!("The name of the schema has changed (path '{location}')"),
        "MISSING_ENUM_SYMBOLS" => {
            format!("The %s schema is missing enum symbols '{message}' at path '{location}' in the %s schema")
        }
        "MISSING_UNION_BRANCH" => format!(
            "The %s schema is missing a type inside a union field at path '{location}' in the %s schema"
        ),
        _ => format!(
            "The field '{message}' at path '{location}' in the %s schema has no default value and is missing in the \
             %s schema"
        ),
    };
    format!("{{errorType:'{kind}', description:'{said}', additionalInfo:'{message}'}}")
}

/// Compares a new schema with an earlier one; returns the violations of a level.
pub fn compare(
    new: &Parsed,
    old: &Parsed,
    (version, content): (i32, &Content),
    level: Level,
    lenient: bool,
) -> Vec<String> {
    let mut complaints = Vec::new();
    let mut add = |found: Vec<String>, reader: &str, writer: &str| {
        let said = found
            .into_iter()
            .map(|said| said.replacen("%s", reader, 1).replacen("%s", writer, 1));
        complaints.extend(said);
    };
    if level.forward {
        add(old.complaints(new, lenient), "old", "new");
    }
    if level.backward {
        add(new.complaints(old, lenient), "new", "old");
    }
    if !complaints.is_empty() {
        complaints.push(format!("{{oldSchemaVersion: {version}}}"));
        let text = &content.schema;
        complaints.push(if text.len() <= SHOWN_MAX {
            format!("{{oldSchema: '{text}'}}")
        } else {
            let shown = text.floor_char_boundary(SHOWN_MAX);
            format!("{{oldSchema: <truncated> '{}...'}}", &text[..shown])
        });
    }
    complaints
}
