//! [`Formatter`]: how `kafka-console-consumer` writes a record (Kafka: `DefaultMessageFormatter`).

use klamm_client::consumer::ConsumedRecord;
use klamm_support::java::java_double;

use super::server::Properties;
use crate::Failure;

/// The columns in their order, by the properties that switch them on.
const COLUMNS: [(&str, Column); 6] = [
    ("print.timestamp", Column::Timestamp),
    ("print.partition", Column::Partition),
    ("print.offset", Column::Offset),
    ("print.headers", Column::Headers),
    ("print.key", Column::Key),
    ("print.value", Column::Value),
];

const OTHER_PROPERTIES: [&str; 7] = [
    "key.separator",
    "line.separator",
    "headers.separator",
    "null.literal",
    "key.deserializer",
    "value.deserializer",
    "headers.deserializer",
];

#[derive(Clone, Copy, PartialEq)]
enum Column {
    Timestamp,
    Partition,
    Offset,
    Headers,
    Key,
    Value,
}

#[derive(Clone, Copy)]
enum Deserializer {
    None,
    Integer,
    Long,
    Double,
}

pub(crate) struct Formatter {
    columns: Vec<Column>,
    between_columns: String,
    after_line: String,
    between_headers: String,
    null: String,
    key: Deserializer,
    value: Deserializer,
    header: Deserializer,
}

impl Formatter {
    pub(crate) fn new(properties: &Properties) -> Result<Formatter, Failure> {
        if let Some(name) = ["print.epoch", "print.delivery"]
            .into_iter()
            .find(|name| properties.flag(name) == Some(true))
        {
            return Err(Failure::Message(format!(
                "the property {name} is not supported: remove it"
            )));
        }
        properties.warn_of_others(&[&COLUMNS.map(|(name, _)| name)[..], &OTHER_PROPERTIES].concat());
        let is_on =
            |(name, column): &(&str, Column)| properties.flag(name).unwrap_or(*column == Column::Value);
        let text = |name, usual| properties.text(name).unwrap_or(usual).to_owned();
        let deserializer = |name| {
            properties
                .text(name)
                .map_or(Ok(Deserializer::None), Deserializer::of_class)
        };
        Ok(Formatter {
            columns: COLUMNS
                .into_iter()
                .filter(is_on)
                .map(|(_, column)| column)
                .collect(),
            between_columns: text("key.separator", "\t"),
            after_line: text("line.separator", "\n"),
            between_headers: text("headers.separator", ","),
            null: text("null.literal", "null"),
            key: deserializer("key.deserializer")?,
            value: deserializer("value.deserializer")?,
            header: deserializer("headers.deserializer")?,
        })
    }

    pub(crate) fn shows_timestamps(&self) -> bool {
        self.columns.contains(&Column::Timestamp)
    }

    /// The text of a record whose timestamp has this type, or why its deserializer cannot read it.
    pub(crate) fn line(&self, record: &ConsumedRecord, timestamp_type: &str) -> Result<Vec<u8>, String> {
        let text = |deserializer: Deserializer, bytes: Option<&[u8]>| match bytes {
            Some(bytes) => deserializer.text(bytes),
            None => Ok(self.null.clone().into_bytes()),
        };
        let mut columns = Vec::new();
        for column in &self.columns {
            columns.push(match column {
                Column::Timestamp if record.timestamp_ms < 0 => b"NO_TIMESTAMP".to_vec(),
                Column::Timestamp => format!("{timestamp_type}:{}", record.timestamp_ms).into_bytes(),
                Column::Partition => format!("Partition:{}", record.partition).into_bytes(),
                Column::Offset => format!("Offset:{}", record.offset).into_bytes(),
                Column::Headers if record.headers.is_empty() => b"NO_HEADERS".to_vec(),
                Column::Headers => {
                    let mut headers = Vec::new();
                    for (name, value) in &record.headers {
                        headers.push([name.as_bytes(), b":", &text(self.header, value.as_deref())?].concat());
                    }
                    headers.join(self.between_headers.as_bytes())
                }
                Column::Key => text(self.key, record.key.as_deref())?,
                Column::Value => text(self.value, record.value.as_deref())?,
            });
        }
        let mut line = columns.join(self.between_columns.as_bytes());
        if !columns.is_empty() {
            line.extend_from_slice(self.after_line.as_bytes());
        }
        Ok(line)
    }
}

impl Deserializer {
    fn of_class(class: &str) -> Result<Deserializer, Failure> {
        match class
            .trim()
            .strip_prefix("org.apache.kafka.common.serialization.")
        {
            Some("StringDeserializer") => Ok(Deserializer::None),
            Some("IntegerDeserializer") => Ok(Deserializer::Integer),
            Some("LongDeserializer") => Ok(Deserializer::Long),
            Some("DoubleDeserializer") => Ok(Deserializer::Double),
            _ => Err(Failure::Message(format!(
                "the deserializer {class} is not supported: those for String, Integer, Long and Double are, and \
                 `klamm consume --decode` reads records with schemas"
            ))),
        }
    }

    fn text(self, bytes: &[u8]) -> Result<Vec<u8>, String> {
        let text = match self {
            Deserializer::None => return Ok(bytes.to_vec()),
            Deserializer::Integer => bytes
                .try_into()
                .map(|bytes| i32::from_be_bytes(bytes).to_string()),
            Deserializer::Long => bytes
                .try_into()
                .map(|bytes| i64::from_be_bytes(bytes).to_string()),
            Deserializer::Double => bytes
                .try_into()
                .map(|bytes| java_double(f64::from_be_bytes(bytes))),
        };
        let wrong = |_| {
            format!(
                "{} bytes is the wrong size for the deserializer's type",
                bytes.len()
            )
        };
        text.map(String::into_bytes).map_err(wrong)
    }
}
