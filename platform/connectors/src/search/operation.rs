//! [`Operation`]: what a record asks of the server, and its lines in a bulk request. Pure.

use std::collections::BTreeMap;

use klamm_connect_runtime::connector::topic_in_generation;
use klamm_connect_runtime::convert::json::text;
use klamm_connect_runtime::data::{Record, Value};
use klamm_formats::json::number::is_fraction;
use klamm_protocol::Uuid;
use serde_json::Value as Json;
use serde_json::value::{RawValue, to_raw_value};

use super::document::DocumentWriter;
use super::options::{DataStream, IdStrategy, RecordFault, Routing, SearchOptions, Tombstones};

/// A longer id makes the server refuse the whole request.
const ID_BYTES_MAX: usize = 512;

const TIMESTAMP: &str = "@timestamp";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Replaces the document.
    Index,
    /// Appends to a data stream, unless that has the id.
    Create,
    /// Merges fields into the document.
    Update,
    Delete,
}

/// The external version of a write. The server refuses it unless the document has a lower one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    None,
    /// The record's offset, or more if the document's version was ahead of that.
    Offset(i64),
    /// From `external.version.header`.
    External(i64),
}

/// The log in which a record has its offset. A topic that is created again repeats offsets, and so does one after a failover.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RecordLog {
    pub topic_id: Option<Uuid>,
    pub generation: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Operation {
    pub action: Action,
    pub id: Option<String>,
    /// The id to take if a data stream has another document under `id`, as when a log was truncated, or the brokers
    /// give topics no ids. It has a checksum of the document, so a conflict means a repetition.
    pub fallback_id: Option<String>,
    pub routing: Option<String>,
    pub version: Version,
    /// Empty for a deletion.
    pub document: Vec<u8>,
}

impl Operation {
    /// `None` for a tombstone that asks for nothing.
    ///
    /// # Errors
    /// Why the record cannot be written.
    pub(crate) fn from_record(
        record: &Record,
        log: RecordLog,
        options: &SearchOptions,
        documents: &mut DocumentWriter,
    ) -> Result<Option<Operation>, RecordFault> {
        let ids = options.ids(&record.topic);
        let action = match (record.value.value.is_null(), options.tombstones) {
            (true, Tombstones::Fail) => return Err(RecordFault::Tombstone),
            (true, Tombstones::Delete) if ids == IdStrategy::Key && !record.key.value.is_null() => {
                Action::Delete
            }
            (true, _) => return Ok(None),
            (false, _) if options.stream.is_some() => Action::Create,
            (false, _) if options.upserts => Action::Update,
            (false, _) => Action::Index,
        };
        let position = || {
            let topic = topic_in_generation(&record.topic, log.generation);
            let topic_id = log.topic_id.map(|id| format!("+{id}")).unwrap_or_default();
            format!(
                "{topic}+{}+{}{topic_id}",
                record.partition.unwrap_or(0),
                record.offset
            )
        };
        let id = match ids {
            IdStrategy::Key => Some(key(record)?),
            IdStrategy::Position => Some(position()),
            IdStrategy::Generated => None,
        };
        if let Some(length) = id
            .as_ref()
            .map(String::len)
            .filter(|length| *length > ID_BYTES_MAX)
        {
            return Err(RecordFault::Malformed(format!(
                "an id has at most {ID_BYTES_MAX} bytes, and this one has {length}"
            )));
        }
        let document = match (action, &options.stream) {
            (Action::Delete, _) => Vec::new(),
            (_, None) => documents.document(&record.value)?,
            (_, Some(stream)) => with_timestamp(documents.document(&record.value)?, stream, record)?,
        };
        Ok(Some(Operation {
            action,
            id,
            fallback_id: (action == Action::Create && ids == IdStrategy::Position).then(|| {
                let (ms, checksum) = (record.timestamp_ms.unwrap_or(0), crc32fast::hash(&document));
                format!("{}+{ms}+{checksum:08x}", position())
            }),
            routing: match &options.routing {
                Routing::Id => None,
                Routing::Key => Some(key(record)?),
                Routing::Field(pointer) => Some(field(&document, pointer)?),
            },
            version: match &options.version_header {
                // The server takes no version with an update, and counts the versions of such documents by itself.
                _ if ids != IdStrategy::Key || options.upserts || action == Action::Create => Version::None,
                Some(header) => Version::External(version(record, header)?),
                None => Version::Offset(record.offset),
            },
            document,
        }))
    }

    /// Whether the document's earlier states do not matter after it.
    pub(crate) fn replaces(&self) -> bool {
        matches!(self.action, Action::Index | Action::Delete) && !matches!(self.version, Version::External(_))
    }

    /// Appends its lines to the body of `POST /INDEX/_bulk`.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.extend(match self.action {
            Action::Index => &b"{\"index\":{"[..],
            Action::Create => b"{\"create\":{",
            Action::Update => b"{\"update\":{",
            Action::Delete => b"{\"delete\":{",
        });
        for (name, value) in [("\"_id\":", &self.id), ("\"routing\":", &self.routing)] {
            if let Some(value) = value {
                out.extend(name.bytes());
                text(value, out);
                out.push(b',');
            }
        }
        if let Version::Offset(version) | Version::External(version) = self.version {
            out.extend(format!("\"version\":{version},\"version_type\":\"external\"").bytes());
        }
        out.pop_if(|last| *last == b',');
        out.extend(b"}}\n");
        let (before, after) = match self.action {
            Action::Delete => return,
            Action::Update => ("{\"doc_as_upsert\":true,\"doc\":", "}\n"),
            Action::Index | Action::Create => ("", "\n"),
        };
        out.extend(before.bytes());
        out.extend(&self.document);
        out.extend(after.bytes());
    }
}

fn key(record: &Record) -> Result<String, RecordFault> {
    let problem = match &record.key.value {
        Value::Int(number) => return Ok(number.to_string()),
        key if let Some(number) = key.as_big_number().filter(|number| !is_fraction(number)) => {
            return Ok(number.to_owned());
        }
        Value::String(text) if !text.is_empty() => return Ok(text.to_string()),
        Value::Null | Value::String(_) => "a record without a key has no id; set key.ignore=true".to_owned(),
        other => format!(
            "an id is text or a whole number, and the key is {}; choose a field with ExtractField$Key, or set key.ignore=true",
            other.kind()
        ),
    };
    Err(RecordFault::Invalid(problem))
}

fn version(record: &Record, header: &str) -> Result<i64, RecordFault> {
    let value = record.headers.iter().rfind(|(name, _)| name.as_str() == header);
    let version = match value.map(|(_, data)| &data.value) {
        Some(Value::Int(number)) => Some(*number),
        Some(Value::String(text)) => text.trim().parse().ok(),
        _ => None,
    };
    let problem = || {
        RecordFault::Invalid(format!(
            "the header {header} has no version: a whole number from 0"
        ))
    };
    version.filter(|version| *version >= 0).ok_or_else(problem)
}

fn field(document: &[u8], pointer: &str) -> Result<String, RecordFault> {
    match serde_json::from_slice::<Json>(document)
        .unwrap_or_default()
        .pointer(pointer)
    {
        Some(Json::String(text)) if !text.is_empty() => Ok(text.clone()),
        Some(Json::Number(number)) => Ok(number.to_string()),
        _ => Err(RecordFault::Invalid(format!(
            "there is no text or number at {pointer} to route by"
        ))),
    }
}

/// Gives a document the `@timestamp` that a data stream needs.
fn with_timestamp(document: Vec<u8>, stream: &DataStream, record: &Record) -> Result<Vec<u8>, RecordFault> {
    let invalid = |error: serde_json::Error| RecordFault::Invalid(error.to_string());
    let mut fields: BTreeMap<String, &RawValue> = serde_json::from_slice(&document).map_err(invalid)?;
    let of_record = record.timestamp_ms.and_then(|ms| to_raw_value(&ms).ok());
    let timestamp = match stream {
        DataStream::Confluent { timestamp_fields, .. } if !timestamp_fields.is_empty() => {
            let mut present = timestamp_fields
                .iter()
                .filter_map(|name| fields.get(name).copied());
            present.find(|value| value.get() != "null")
        }
        DataStream::Aiven { timestamp_field, .. } if timestamp_field != TIMESTAMP => None,
        _ if fields.get(TIMESTAMP).is_some_and(|own| own.get() != "null") => None,
        _ => of_record.as_deref(),
    };
    let Some(timestamp) = timestamp else {
        return Ok(document);
    };
    fields.insert(TIMESTAMP.to_owned(), timestamp);
    serde_json::to_vec(&fields).map_err(invalid)
}
