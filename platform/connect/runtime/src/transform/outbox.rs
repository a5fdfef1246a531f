//! Debezium's `EventRouter`: turns each new row of an outbox table into an event in the topic that the row names.

use std::sync::{Arc, Mutex};

use klamm_support::sync::lock;

use super::json_expander::JsonExpander;
use super::route::Replacement;
use super::transformation::{Transform, TransformOptions};
use super::unwrap::is_change;
use crate::ConnectError;
use crate::data::{Data, Record, Schema, Value, logical};

/// How many schemas of events are kept, so that equal ones have one address for the converter's cache.
const SCHEMAS_MAX: usize = 100;

/// Where a further column goes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Placement {
    Header,
    Envelope,
    Partition,
}

/// The outbox event router. Its `String` fields are names of outbox columns.
#[derive(Debug)]
pub(crate) struct EventRouter {
    id: String,
    key: String,
    payload: String,
    timestamp: Option<String>,
    route_by: String,
    topic: Replacement,
    /// Additional columns, each with its placement and its name there.
    additional: Vec<(String, Placement, String)>,
    skips_missing: bool,
    empty_is_tombstone: bool,
    update_is_fatal: bool,
    expansion: Option<JsonExpander>,
    schemas: Mutex<Vec<Arc<Schema>>>,
}

impl EventRouter {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<EventRouter, ConnectError> {
        let column = |name, default: &str| options.get(name).unwrap_or(default).to_owned();
        let additional = |entry: &String| {
            let parts: Vec<&str> = entry.split(':').map(str::trim).collect();
            let placement = match parts.get(1).map(|place| place.to_ascii_lowercase()).as_deref() {
                Some("header") => Placement::Header,
                Some("envelope") => Placement::Envelope,
                Some("partition") => Placement::Partition,
                _ => {
                    let expected =
                        "COLUMN:PLACE or COLUMN:PLACE:NAME is wanted, with header, envelope or partition";
                    return Err(options.fault("table.fields.additional.placement", expected));
                }
            };
            Ok((
                parts[0].to_owned(),
                placement,
                (*parts.get(2).unwrap_or(&parts[0])).to_owned(),
            ))
        };
        let is_set = |name, choices| Ok::<_, ConnectError>(options.choice(name, choices)? != choices[0]);
        let expansion = JsonExpander {
            keeps_null: is_set("table.json.payload.null.behavior", &["ignore", "optional_bytes"])?,
            keeps_empty: is_set(
                "table.json.payload.empty.array.behavior",
                &["ignore", "optional_string"],
            )?,
        };
        let entries = options.list("table.fields.additional.placement");
        Ok(EventRouter {
            id: column("table.field.event.id", "id"),
            key: column("table.field.event.key", "aggregateid"),
            payload: column("table.field.event.payload", "payload"),
            timestamp: options.get("table.field.event.timestamp").map(str::to_owned),
            route_by: column("route.by.field", "aggregatetype"),
            topic: Replacement::from_options(
                options,
                ("route.topic.regex", Some("(?<routedByValue>.*)")),
                ("route.topic.replacement", Some("outbox.event.${routedByValue}")),
            )?,
            additional: entries.iter().map(additional).collect::<Result<_, _>>()?,
            skips_missing: is_set("table.field.additional.missing", &["error", "ignore"])?,
            empty_is_tombstone: options.flag("route.tombstone.on.empty.payload"),
            update_is_fatal: options.choice("table.op.invalid.behavior", &["warn", "error", "fatal"])?
                == "fatal",
            expansion: options.flag("table.expand.json.payload").then_some(expansion),
            schemas: Mutex::default(),
        })
    }

    fn event(&self, mut record: Record) -> Result<Record, ConnectError> {
        let row = record.value.field("after").unwrap_or_default();
        let route = column(&row, &self.route_by)?;
        let Value::String(route) = route.value else {
            return Err(fault(&self.route_by, "has no text to name a topic"));
        };
        record.timestamp_ms = self.timestamp_ms(&record.value, &row)?;
        record.key = column(&row, &self.key)?;
        record.headers.push(("id".into(), column(&row, &self.id)?));
        let payload = column(&row, &self.payload)?;
        let is_empty = payload.value.is_null()
            || matches!(&payload.value, Value::String(text) if text.trim().is_empty());
        let payload = self.expanded(payload);
        let mut envelope = Vec::new();
        for (name, placement, alias) in &self.additional {
            if self.skips_missing && row.field(name).is_none() {
                continue;
            }
            let data = column(&row, name)?;
            match (placement, &data.value) {
                (Placement::Header, _) => record.headers.push((alias.as_str().into(), data)),
                (Placement::Envelope, _) => envelope.push((alias.clone(), data)),
                (Placement::Partition, Value::Null) => record.partition = None,
                (Placement::Partition, Value::Int(number)) => record.partition = i32::try_from(*number).ok(),
                (Placement::Partition, _) => return Err(fault(name, "is no number of a partition")),
            }
        }
        let has_envelope = self
            .additional
            .iter()
            .any(|(_, place, _)| *place == Placement::Envelope);
        record.value = if is_empty && self.empty_is_tombstone {
            Data::default()
        } else if has_envelope {
            envelope.insert(0, ("payload".to_owned(), payload));
            self.enveloped(envelope, &row, &route)
        } else {
            payload
        };
        record.topic = self.topic.apply(&route)?.map_or(route, Into::into);
        Ok(record)
    }

    fn timestamp_ms(&self, change: &Data, row: &Data) -> Result<Option<i64>, ConnectError> {
        let own = self
            .timestamp
            .as_ref()
            .map(|name| Ok::<_, ConnectError>((name, column(row, name)?)));
        let Some((name, time)) = own.transpose()?.filter(|(_, time)| !time.value.is_null()) else {
            return Ok(match change.field("ts_ms").map(|time| time.value) {
                Some(Value::Int(ms)) => Some(ms),
                _ => None,
            });
        };
        let kind = time.schema.as_ref().and_then(|schema| schema.name.as_deref());
        let ms = match (kind, &time.value) {
            (Some("io.debezium.time.Timestamp" | logical::TIMESTAMP), Value::Int(ms)) => Some(*ms),
            (Some("io.debezium.time.MicroTimestamp"), Value::Int(us)) => Some(us / 1000),
            (Some("io.debezium.time.NanoTimestamp"), Value::Int(ns)) => Some(ns / 1_000_000),
            (Some("io.debezium.time.ZonedTimestamp"), Value::String(text)) => {
                klamm_formats::postgres_time::instant_us(text.trim_end_matches('Z')).map(|us| us / 1000)
            }
            _ => None,
        };
        ms.map(Some).ok_or_else(|| fault(name, "is no timestamp"))
    }

    /// As in Debezium, a payload that has no struct as its form stays text.
    fn expanded(&self, payload: Data) -> Data {
        let (Some(expansion), Value::String(text)) = (&self.expansion, &payload.value) else {
            return payload;
        };
        let Some((schema, value)) = expansion.expand(&self.payload, text) else {
            tracing::warn!("the payload of an outbox event is no JSON object with a schema, and stays text");
            return payload;
        };
        Data::new(self.shared(schema), value)
    }

    fn enveloped(&self, parts: Vec<(String, Data)>, row: &Data, route: &str) -> Data {
        let Some(row) = &row.schema else {
            let entries = parts
                .into_iter()
                .map(|(name, data)| (Value::text(&name), data.value));
            return Data::bare(Value::Map(entries.collect()));
        };
        let name = match row.name.as_deref().and_then(|name| name.rsplit_once('.')) {
            Some((table, last)) => format!("{table}.{route}.{last}"),
            None => route.to_owned(),
        };
        let parts = parts
            .into_iter()
            .filter_map(|(name, data)| Some(((name, data.schema?), data.value)));
        let (fields, values): (Vec<_>, _) = parts.unzip();
        Data::new(
            self.shared(Schema::of_fields(fields).named(name)),
            Value::Struct(values),
        )
    }

    fn shared(&self, schema: Schema) -> Arc<Schema> {
        let mut schemas = lock(&self.schemas);
        if let Some(known) = schemas.iter().find(|known| ***known == schema) {
            return Arc::clone(known);
        }
        if schemas.len() >= SCHEMAS_MAX {
            schemas.clear();
        }
        let schema = Arc::new(schema);
        schemas.push(Arc::clone(&schema));
        schema
    }
}

impl Transform for EventRouter {
    fn apply(&self, record: Record) -> Result<Option<Record>, ConnectError> {
        if record.value.value.is_null() {
            return Ok(None);
        }
        match is_change(&record.value).as_deref() {
            None => Ok(Some(record)),
            Some("d" | "t") => Ok(None),
            Some("u") if self.update_is_fatal => Err(ConnectError::Record(
                "a row of the outbox table was updated".to_owned(),
            )),
            Some("u") => {
                tracing::warn!("a row of the outbox table was updated, which makes no event");
                Ok(None)
            }
            Some(_) => self.event(record).map(Some),
        }
    }
}

fn column(row: &Data, name: &str) -> Result<Data, ConnectError> {
    row.field(name).ok_or_else(|| fault(name, "is missing"))
}

fn fault(column: &str, what: &str) -> ConnectError {
    ConnectError::Record(format!("EventRouter: the column {column} {what}"))
}
