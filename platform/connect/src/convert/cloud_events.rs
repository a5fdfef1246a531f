//! Debezium's `CloudEventsConverter`: change events as CloudEvents 1.0 in structured JSON.

use std::sync::Arc;

use bytes::Bytes;

use super::json::{self, JsonConverter};
use crate::data::{Data, Kind, Schema, Value};
use crate::names::Name;
use crate::postgres::time::instant_iso;
use crate::settings::{Setting, Settings, Type};

pub const SETTINGS: &[Setting] = &[
    Setting::new("serializer.type", Type::Text, "json", "The format of events.").one_of(&["json"]),
    Setting::new(
        "data.serializer.type",
        Type::Text,
        "json",
        "The format of their data.",
    )
    .one_of(&["json"]),
    Setting::new(
        "json.schemas.enable",
        Type::Boolean,
        "true",
        "Whether the data includes its schema.",
    ),
    Setting::new(
        "json.decimal.format",
        Type::Text,
        "BASE64",
        "Whether decimals are base64 or numbers.",
    )
    .one_of(&["BASE64", "NUMERIC"]),
    Setting::new(
        "extension.attributes.enable",
        Type::Boolean,
        "true",
        "Whether operation, source and transaction become attributes.",
    ),
];

pub const NAMES: &[Name] = &[
    Name::without_effect(
        "schema.cloudevents.name schema.name.adjustment.mode schemas.enable avro.* schema.registry.url",
        "events in JSON have no schema of their own",
    ),
    Name::refused(
        "opentelemetry.tracing.attributes.enable schema.data.name.source.header.enable json.replace.null.with.default",
        "events are made from the change alone",
    )
    .unless(&["false"]),
    Name::refused("metadata.source", "events are made from the change alone").unless(&[
        "value",
        "value,id:generate,type:generate,traceparent:header,dataSchemaName:generate",
    ]),
];

/// Encodes and decodes events.
#[derive(Debug)]
pub struct CloudEvents {
    data: JsonConverter,
    has_schemas: bool,
    has_extensions: bool,
    /// The schema of the last row, and that of its data. The converter caches a schema's text by its address.
    last: std::sync::Mutex<Option<(Arc<Schema>, Arc<Schema>)>>,
}

impl CloudEvents {
    pub fn new(settings: &Settings) -> CloudEvents {
        let has_schemas = settings.flag("json.schemas.enable");
        let numeric = settings
            .text("json.decimal.format")
            .eq_ignore_ascii_case("NUMERIC");
        CloudEvents {
            data: JsonConverter::new(has_schemas).with(numeric, false),
            has_schemas,
            has_extensions: settings.flag("extension.attributes.enable"),
            last: std::sync::Mutex::default(),
        }
    }

    /// # Errors
    /// If the value is no change event. Debezium writes null then, which loses the value.
    pub fn write(&self, change: &Data) -> Result<Option<Bytes>, String> {
        let name = change.schema.as_ref().and_then(|schema| schema.name.as_deref());
        // Heartbeats and the bounds of transactions have no event.
        if change.value.is_null()
            || name.is_some_and(|name| name.starts_with("io.debezium.connector.common."))
        {
            return Ok(None);
        }
        let parts = ["before", "after", "source", "op"].map(|name| change.field(name));
        let [Some(before), Some(after), Some(source), Some(op)] = parts else {
            return Err("CloudEventsConverter takes only Debezium's change events".to_owned());
        };
        let part = |name| source.field(name).and_then(|part| text(&part.value));
        let part = |name| part(name).unwrap_or_else(|| "null".to_owned());
        let (name, connector) = (part("name"), part("connector"));
        let id = format!(
            "name:{name};lsn:{};txId:{};sequence:{}",
            part("lsn"),
            part("txId"),
            part("sequence")
        );
        let committed_ms: i64 = part("ts_ms").parse().unwrap_or(0);
        let mut attributes = vec![
            ("id".to_owned(), Some(id)),
            ("source".to_owned(), Some(format!("/debezium/{connector}/{name}"))),
            ("specversion".to_owned(), Some("1.0".to_owned())),
            (
                "type".to_owned(),
                Some(format!("io.debezium.connector.{connector}.DataChangeEvent")),
            ),
            (
                "time".to_owned(),
                Some(instant_iso(committed_ms.saturating_mul(1000), 3)),
            ),
            ("datacontenttype".to_owned(), Some("application/json".to_owned())),
        ];
        if self.has_extensions {
            attributes.push(("iodebeziumop".to_owned(), text(&op.value)));
            attributes.extend(extensions("", &source));
            attributes.extend(extensions("tx", &change.field("transaction").unwrap_or_default()));
        }
        let mut out = vec![b'{'];
        for (name, value) in attributes {
            json::text(&name, &mut out);
            out.push(b':');
            match value {
                Some(value) => json::text(&value, &mut out),
                None => out.extend(b"null"),
            }
            out.push(b',');
        }
        let row = after
            .schema
            .ok_or("CloudEventsConverter takes only change events with a schema")?;
        let data = Data::new(
            self.schema(row, &connector),
            Value::Struct(vec![before.value, after.value]),
        );
        out.extend(b"\"data\":");
        out.extend(self.data.write(&data)?.unwrap_or_default());
        out.push(b'}');
        Ok(Some(out.into()))
    }

    /// An event as a map without a schema.
    ///
    /// # Errors
    /// If the bytes are no CloudEvent in JSON.
    pub fn read(&self, bytes: &[u8]) -> Result<Data, String> {
        let mut event: serde_json::Value =
            serde_json::from_slice(bytes).map_err(|error| format!("no JSON: {error}"))?;
        if event["specversion"].is_null() {
            return Err("no CloudEvent: it has no specversion".to_owned());
        }
        if self.has_schemas
            && let Some(payload) = event.pointer_mut("/data/payload")
        {
            event["data"] = payload.take();
        }
        Ok(Data::bare(json::free_value(event)))
    }

    fn schema(&self, row: Arc<Schema>, connector: &str) -> Arc<Schema> {
        let mut last = self
            .last
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        last.take_if(|(known, _)| !Arc::ptr_eq(known, &row));
        let (_, data) = last.get_or_insert_with(|| {
            let fields = ["before", "after"].map(|name| (name.to_owned(), Arc::clone(&row)));
            let data = Schema::of_fields(fields).named(format!("io.debezium.connector.{connector}.Data"));
            (row, Arc::new(data))
        });
        Arc::clone(data)
    }
}

/// An attribute for each field of a struct, also if the struct is null.
fn extensions(prefix: &str, block: &Data) -> Vec<(String, Option<String>)> {
    let fields = match block.schema.as_deref().map(|schema| &schema.kind) {
        Some(Kind::Struct(fields)) => &fields[..],
        _ => &[],
    };
    let attribute = |name: &str| {
        let letters: String = name.chars().filter(char::is_ascii_alphanumeric).collect();
        let value = block.field(name).and_then(|field| text(&field.value));
        (format!("iodebezium{prefix}{letters}"), value)
    };
    fields.iter().map(|field| attribute(&field.name)).collect()
}

/// CloudEvents has no numbers of 64 bits.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.to_string()),
        Value::Int(number) => Some(number.to_string()),
        _ => None,
    }
}
