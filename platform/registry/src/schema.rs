//! [`ParsedSchema`]: a schema in any language, with the operations that all languages have.

use klamm_formats::{References, avro, json_schema, protobuf};

use crate::config::CompatibilityLevel;
use crate::model::{SchemaContent, SchemaType};

/// How many characters of an earlier schema a message shows.
const SHOWN_MAX: usize = 10_240;

/// A parsed schema.
#[derive(Clone, Debug)]
pub(crate) enum ParsedSchema {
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
pub(crate) fn parse(
    kind: SchemaType,
    text: &str,
    references: &References,
    strict: bool,
) -> Result<ParsedSchema, String> {
    // Some editors begin a file with a byte order mark.
    let text = text.trim_start_matches('\u{feff}');
    Ok(match kind {
        SchemaType::Avro => {
            let texts: Vec<&str> = references.iter().map(|(_, text)| *text).collect();
            let schema = avro::parse(text, &texts, strict).map_err(|error| error.to_string())?;
            ParsedSchema::Avro(schema)
        }
        SchemaType::Json => ParsedSchema::Json(json_schema::parse(text, references)?),
        SchemaType::Protobuf => ParsedSchema::Protobuf(Box::new(protobuf::parse(text, references)?)),
    })
}

impl ParsedSchema {
    /// The text to store.
    pub(crate) fn canonical(&self) -> String {
        match self {
            ParsedSchema::Avro(schema) => schema.canonical(),
            ParsedSchema::Json(schema) => schema.canonical(),
            ParsedSchema::Protobuf(schema) => schema.canonical(),
        }
    }

    /// A text that is equal for all schemas with the same meaning.
    pub(crate) fn normalised(&self) -> String {
        match self {
            ParsedSchema::Avro(schema) => schema.normalised(),
            ParsedSchema::Json(schema) => schema.normalised(),
            ParsedSchema::Protobuf(schema) => schema.normalised(),
        }
    }

    /// The full names of the records or messages that it is for; in JSON Schema, its title. Some clients name subjects
    /// after them.
    pub(crate) fn record_names(&self) -> Vec<String> {
        match self {
            ParsedSchema::Avro(schema) => schema.record_name().into_iter().collect(),
            ParsedSchema::Json(schema) => schema.title().map(str::to_owned).into_iter().collect(),
            ParsedSchema::Protobuf(schema) => schema.message_names(),
        }
    }

    /// The text in a format that a client requests; the usual one if the format is unknown.
    pub(crate) fn formatted(&self, format: &str) -> String {
        match (self, format) {
            (ParsedSchema::Avro(schema), "resolved") => {
                schema.resolved().unwrap_or_else(|| schema.canonical())
            }
            (ParsedSchema::Protobuf(schema), "serialized") => schema.serialized(),
            _ => self.canonical(),
        }
    }

    /// The reasons why a reader with this schema cannot read data of another. `%s` stands for the reader's schema,
    /// then for the writer's.
    fn complaints(&self, writer: &ParsedSchema, lenient: bool) -> Vec<String> {
        let found = match (self, writer) {
            (ParsedSchema::Avro(reader), ParsedSchema::Avro(writer)) => {
                let found = avro::incompatibilities(reader, writer);
                found.map(|found| found.iter().map(describe).collect())
            }
            (ParsedSchema::Json(reader), ParsedSchema::Json(writer)) => {
                json_schema::incompatibilities(reader, writer, lenient)
            }
            (ParsedSchema::Protobuf(reader), ParsedSchema::Protobuf(writer)) => {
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
    let description = match *kind {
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
    format!("{{errorType:'{kind}', description:'{description}', additionalInfo:'{message}'}}")
}

/// Compares a new schema with an earlier one; returns the violations of a level.
pub(crate) fn compare(
    new: &ParsedSchema,
    old: &ParsedSchema,
    (version, content): (i32, &SchemaContent),
    level: CompatibilityLevel,
    lenient: bool,
) -> Vec<String> {
    let mut complaints = Vec::new();
    let mut add = |found: Vec<String>, reader: &str, writer: &str| {
        let message = found
            .into_iter()
            .map(|message| message.replacen("%s", reader, 1).replacen("%s", writer, 1));
        complaints.extend(message);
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
            let version_json = text.floor_char_boundary(SHOWN_MAX);
            format!("{{oldSchema: <truncated> '{}...'}}", &text[..version_json])
        });
    }
    complaints
}
