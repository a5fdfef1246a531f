//! Debezium's `ExtractNewRecordState`: extracts the new row from a change event.

use std::borrow::Cow;
use std::sync::Arc;

use klamm_protocol::Str;

use super::struct_mapping::{FieldSource, MappingCache};
use super::transformation::{Transform, TransformOptions};
use crate::ConnectError;
use crate::data::{Data, Field, Kind, Record, Schema, Value};

/// How to handle a deletion.
#[derive(Clone, Copy, Debug, PartialEq)]
enum DeleteHandling {
    /// Drop the event; keep the tombstone after it only with `tombstones`.
    Drop { tombstones: bool },
    /// Replace the event by a tombstone; keep the one after it only with `tombstones`.
    Tombstone { tombstones: bool },
    /// Keep the last row with the field `__deleted`; keep the tombstone after it only with `tombstones`.
    Rewrite { tombstones: bool },
}

/// Extracts the row.
#[derive(Debug)]
pub(crate) struct ExtractNewRecordState {
    deletion: DeleteHandling,
    /// The fields to add: their path in the event, and their new name.
    fields: Vec<(Vec<String>, String)>,
    headers: Vec<(Vec<String>, String)>,
    /// The column that names the topic.
    route_by: Option<String>,
    shapes: MappingCache,
}

impl ExtractNewRecordState {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<ExtractNewRecordState, ConnectError> {
        let mode = options
            .get("delete.tombstone.handling.mode")
            .or(options.get("delete.handling.mode"));
        ExtractNewRecordState::with_mode(options, mode.unwrap_or("tombstone"))
    }

    /// `UnwrapFromEnvelope`, its name up to Debezium 0.10. That class drops deletions by default.
    pub(crate) fn from_legacy_options(
        options: &TransformOptions,
    ) -> Result<ExtractNewRecordState, ConnectError> {
        if options.flag("operation.header") {
            return Err(options.fault(
                "operation.header",
                "use ExtractNewRecordState with add.headers=op",
            ));
        }
        if options.get("add.source.fields").is_some() {
            return Err(options.fault("add.source.fields", "use ExtractNewRecordState with add.fields"));
        }
        let mode = match options.get("drop.deletes") {
            Some(_) if options.flag("drop.deletes") => "drop",
            Some(_) => "none",
            None => options.get("delete.handling.mode").unwrap_or("drop"),
        };
        let mut unwrap = ExtractNewRecordState::with_mode(options, mode)?;
        if let DeleteHandling::Tombstone { tombstones } = &mut unwrap.deletion {
            *tombstones = keeps_tombstones(options);
        }
        Ok(unwrap)
    }

    fn with_mode(options: &TransformOptions, mode: &str) -> Result<ExtractNewRecordState, ConnectError> {
        let keeps = keeps_tombstones(options);
        let deletion = match mode.to_ascii_lowercase().as_str() {
            "drop" => DeleteHandling::Drop { tombstones: keeps },
            "tombstone" | "delete-to-tombstone" | "none" => DeleteHandling::Tombstone { tombstones: false },
            "rewrite" => DeleteHandling::Rewrite { tombstones: keeps },
            "rewrite-with-tombstone" => DeleteHandling::Rewrite { tombstones: true },
            _ => return Err(options.fault("delete.tombstone.handling.mode", "there is no such mode")),
        };
        let added = |list: &str, prefix: &str| {
            let prefix = options.given.get(prefix).map_or("__", |prefix| prefix.trim());
            let one = |entry: String| {
                let (path, name) = entry.split_once(':').unwrap_or((&entry, ""));
                // A name without a path is a field of the event or, if there is none, of its source.
                let path: Vec<String> = match path.split_once('.') {
                    Some((outer, inner)) => vec![outer.to_owned(), inner.to_owned()],
                    None if ["op", "ts_ms", "ts_us", "ts_ns"].contains(&path) => vec![path.to_owned()],
                    None if ["id", "total_order", "data_collection_order"].contains(&path) => {
                        vec!["transaction".to_owned(), path.to_owned()]
                    }
                    None => vec!["source".to_owned(), path.to_owned()],
                };
                let name = if name.is_empty() {
                    entry.replace('.', "_")
                } else {
                    name.to_owned()
                };
                (path, format!("{prefix}{name}"))
            };
            options.list(list).into_iter().map(one).collect()
        };
        Ok(ExtractNewRecordState {
            deletion,
            fields: added("add.fields", "add.fields.prefix"),
            headers: added("add.headers", "add.headers.prefix"),
            route_by: options.get("route.by.field").map(str::to_owned),
            shapes: MappingCache::default(),
        })
    }

    /// Adds `__deleted` and the other fields to the row.
    fn widened(&self, row: Data, envelope: &Data, deleted: bool) -> Result<Data, ConnectError> {
        let text = || Arc::new(Schema::new(Kind::String).optional(true));
        let mark = matches!(self.deletion, DeleteHandling::Rewrite { .. }).then(|| {
            (
                "__deleted",
                Data::bare(Value::text(if deleted { "true" } else { "false" })),
            )
        });
        let fields = self
            .fields
            .iter()
            .map(|(path, name)| (name.as_str(), found(envelope, path)));
        // Debezium has `__deleted` first. Protobuf numbers fields by their order, and stored connectors have written this one.
        let added: Vec<(&str, Data)> = fields.chain(mark).collect();
        match (row.schema, row.value) {
            (Some(schema), Value::Struct(values)) if !added.is_empty() => {
                let shape = self.shapes.get(&schema, |schema| {
                    let mut field_sources = FieldSource::all(schema);
                    for (at, (name, data)) in added.iter().enumerate() {
                        let schema =
                            Arc::new(Schema::clone(&data.schema.clone().unwrap_or_else(text)).optional(true));
                        let name = (*name).to_owned();
                        field_sources.push((Field { name, schema }, FieldSource::Added(at)));
                    }
                    Ok(field_sources)
                })?;
                let given: Vec<Value> = added.into_iter().map(|(_, data)| data.value).collect();
                Ok(Data::new(Arc::clone(&shape.schema), shape.fill(&values, &given)?))
            }
            (None, Value::Map(mut entries)) => {
                for (name, data) in added {
                    let name = Value::text(name);
                    entries.retain(|(key, _)| *key != name);
                    entries.push((name, data.value));
                }
                Ok(Data::bare(Value::Map(entries)))
            }
            (schema, value) if added.is_empty() || value.is_null() => Ok(Data { schema, value }),
            (_, value) => Err(ConnectError::Record(format!(
                "ExtractNewRecordState cannot add fields to {}",
                value.kind()
            ))),
        }
    }
}

/// The operation of a change event; `None` for any other value, such as a heartbeat or a row with a column `op`.
pub fn is_change(value: &Data) -> Option<Str> {
    let has = |name: &str| match (&value.schema, &value.value) {
        (_, Value::Map(entries)) => entries
            .iter()
            .any(|(key, _)| matches!(key, Value::String(key) if **key == *name)),
        (Some(schema), _) => schema.position(name).is_some(),
        _ => false,
    };
    match value.field("op")?.value {
        Value::String(op) if has("after") || has("before") || (*op == *"t" && has("source")) => Some(op),
        _ => None,
    }
}

fn keeps_tombstones(options: &TransformOptions) -> bool {
    options
        .get("drop.tombstones")
        .is_some_and(|value| value.eq_ignore_ascii_case("false"))
}

/// A field of the event. One in a struct that is null keeps its schema.
fn found(envelope: &Data, path: &[String]) -> Data {
    path.iter()
        .fold(Cow::Borrowed(envelope), |data, name| {
            Cow::Owned(data.field(name).unwrap_or_else(|| {
                Data {
                    schema: data
                        .schema
                        .as_ref()
                        .and_then(|outer| Some(Arc::clone(&outer.fields()[outer.position(name)?].schema))),
                    value: Value::Null,
                }
            }))
        })
        .into_owned()
}

impl Transform for ExtractNewRecordState {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        if record.value.value.is_null() {
            let (DeleteHandling::Drop { tombstones }
            | DeleteHandling::Tombstone { tombstones }
            | DeleteHandling::Rewrite { tombstones }) = self.deletion;
            for (_, name) in self.headers.iter().filter(|(path, _)| *path == ["op"]) {
                record
                    .headers
                    .push((name.as_str().into(), Data::bare(Value::text("d"))));
            }
            return Ok(tombstones.then_some(record));
        }
        let deleted = match is_change(&record.value).as_deref() {
            None => return Ok(Some(record)),
            // A truncation has no row, and no key that a tombstone could have.
            Some("t") => return Ok(None),
            Some(op) => op == "d",
        };
        let envelope = std::mem::take(&mut record.value);
        for (path, name) in &self.headers {
            record
                .headers
                .push((name.as_str().into(), found(&envelope, path)));
        }
        let row = envelope
            .field(if deleted { "before" } else { "after" })
            .unwrap_or_default();
        if let Some(column) = &self.route_by {
            match row.field(column).map(|field| field.value) {
                Some(Value::String(topic)) if !topic.trim().is_empty() => record.topic = topic,
                Some(Value::String(_) | Value::Null) => {}
                _ => {
                    return Err(ConnectError::Record(format!(
                        "route.by.field: the row has no text in {column}"
                    )));
                }
            }
        }
        record.value = match self.deletion {
            DeleteHandling::Drop { .. } if deleted => return Ok(None),
            DeleteHandling::Tombstone { .. } if deleted => Data::default(),
            _ => self.widened(row, &envelope, deleted)?,
        };
        Ok(Some(record))
    }
}
