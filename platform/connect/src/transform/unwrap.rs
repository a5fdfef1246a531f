//! Debezium's `ExtractNewRecordState`: extracts the new row from a change event.

use std::sync::Arc;

use super::shape::{Pick, Shapes};
use super::transformation::{Options, Transform};
use crate::ConnectError;
use crate::data::{Data, Field, Kind, Record, Schema, Value};

/// How to handle a deletion.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Deletion {
    /// Drop the event; keep the tombstone after it only with `tombstones`.
    Drop { tombstones: bool },
    /// Replace the event by a tombstone, and drop the one after it.
    Tombstone,
    /// Keep the last row with the field `__deleted`; keep the tombstone after it only with `tombstones`.
    Rewrite { tombstones: bool },
}

/// Extracts the row.
#[derive(Debug)]
pub struct ExtractNewRecordState {
    deletion: Deletion,
    /// The fields to add: their path in the event, and their new name.
    fields: Vec<(Vec<String>, String)>,
    headers: Vec<(Vec<String>, String)>,
    shapes: Shapes,
}

impl ExtractNewRecordState {
    pub fn of(options: &Options) -> Result<ExtractNewRecordState, ConnectError> {
        let keeps = options
            .get("drop.tombstones")
            .is_some_and(|value| value.eq_ignore_ascii_case("false"));
        let mode = options
            .get("delete.tombstone.handling.mode")
            .or(options.get("delete.handling.mode"));
        let deletion = match mode.unwrap_or("tombstone") {
            "drop" => Deletion::Drop { tombstones: keeps },
            "tombstone" | "none" => Deletion::Tombstone,
            "rewrite" => Deletion::Rewrite { tombstones: keeps },
            "rewrite-with-tombstone" => Deletion::Rewrite { tombstones: true },
            _ => return Err(options.fault("delete.tombstone.handling.mode", "there is no such mode")),
        };
        let added = |list: &str, prefix: &str| {
            let prefix = options.get(prefix).unwrap_or("__").to_owned();
            let one = |entry: String| {
                let (path, name) = entry.split_once(':').unwrap_or((&entry, ""));
                // A name without a path is a field of the event or, if there is none, of its source.
                let path: Vec<String> = match path.split_once('.') {
                    Some((outer, inner)) => vec![outer.to_owned(), inner.to_owned()],
                    None if ["op", "ts_ms", "ts_us", "ts_ns"].contains(&path) => vec![path.to_owned()],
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
            shapes: Shapes::default(),
        })
    }

    /// Adds fields to the row.
    fn widened(&self, row: Data, envelope: &Data, deleted: bool) -> Result<Data, ConnectError> {
        let marks = matches!(self.deletion, Deletion::Rewrite { .. });
        let (Some(schema), Value::Struct(values)) = (&row.schema, &row.value) else {
            return Ok(row);
        };
        if self.fields.is_empty() && !marks {
            return Ok(row);
        }
        let added: Vec<Data> = self
            .fields
            .iter()
            .map(|(path, _)| found(envelope, path))
            .collect();
        let shape = |schema: &Schema| {
            let fields = schema.fields().iter().enumerate();
            let mut picks: Vec<_> = fields
                .map(|(at, field)| (field.clone(), Pick::Path(vec![at])))
                .collect();
            let text = || Arc::new(Schema::new(Kind::String).optional(true));
            for (at, (data, (_, name))) in added.iter().zip(&self.fields).enumerate() {
                let schema = data.schema.clone().unwrap_or_else(text);
                let schema = Arc::new(Schema::clone(&schema).optional(true));
                picks.push((
                    Field {
                        name: name.clone(),
                        schema,
                    },
                    Pick::Given(at),
                ));
            }
            if marks {
                let name = "__deleted".to_owned();
                picks.push((Field { name, schema: text() }, Pick::Given(added.len())));
            }
            Ok(picks)
        };
        let mut given: Vec<Value> = added.iter().map(|data| data.value.clone()).collect();
        given.push(Value::text(if deleted { "true" } else { "false" }));
        let shape = self.shapes.get(schema, shape)?;
        Ok(Data::new(Arc::clone(&shape.schema), shape.fill(values, &given)?))
    }
}

fn found(envelope: &Data, path: &[String]) -> Data {
    let mut data = Some(envelope.clone());
    for name in path {
        data = data.and_then(|data| data.field(name));
    }
    data.unwrap_or_default()
}

impl Transform for ExtractNewRecordState {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        if record.value.value.is_null() {
            let goes_on = match self.deletion {
                Deletion::Drop { tombstones } | Deletion::Rewrite { tombstones } => tombstones,
                Deletion::Tombstone => false,
            };
            return Ok(Some(record).filter(|_| goes_on));
        }
        let envelope = std::mem::take(&mut record.value);
        let Some(op) = envelope.field("op") else {
            // Not a change event: a heartbeat, or a record of another source.
            record.value = envelope;
            return Ok(Some(record));
        };
        for (path, name) in &self.headers {
            record
                .headers
                .push((name.as_str().into(), found(&envelope, path)));
        }
        let deleted = op.value == Value::text("d");
        let row = envelope
            .field(if deleted { "before" } else { "after" })
            .unwrap_or_default();
        record.value = match self.deletion {
            Deletion::Drop { .. } if deleted => return Ok(None),
            Deletion::Tombstone if deleted => Data::default(),
            _ => self.widened(row, &envelope, deleted)?,
        };
        Ok(Some(record))
    }
}
