//! Debezium's `CloudEventsConverter`: change events as CloudEvents 1.0 in the structured mode.
//!
//! Event and data are both JSON or both Avro, or the event is JSON and has its data in Avro, as base64.

use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use klamm_formats::postgres_time::instant_iso;
use klamm_formats::{SchemaType, frame};
use klamm_support::sync::lock;

use super::json::{self, JsonConverter};
use super::registry;
use super::registry_converter::{self, RegistryConverter};
use crate::ConnectError;
use crate::data::{Data, Field, Kind, Schema, Value};
use crate::names::NameRule;
use crate::settings::{RawConfig, Setting, Settings, Type, below, items};

pub(crate) const SETTINGS: &[Setting] = &[
    Setting::new("serializer.type", Type::Text, "json", "The format of events.").one_of(&["json", "avro"]),
    Setting::new(
        "data.serializer.type",
        Type::Text,
        "json",
        "The format of their data.",
    )
    .one_of(&["json", "avro"]),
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

/// The names for data in Avro. Those below `avro.` are the settings of `AvroConverter`.
pub(crate) const AVRO_DATA: &[NameRule] = &[
    NameRule::served("avro.*"),
    NameRule::without_effect("json.schemas.enable json.decimal.format", "the data is in Avro"),
];

/// The names for events in Avro.
pub(crate) const AVRO_EVENTS: &[NameRule] = &[
    NameRule::served("schema.cloudevents.name"),
    NameRule::refused("schema.name.adjustment.mode", "set schema.cloudevents.name").unless(&["none"]),
];

pub(crate) const NAMES: &[NameRule] = &[
    NameRule::without_effect(
        "schema.cloudevents.name schema.name.adjustment.mode schemas.enable",
        "events in JSON have no schema of their own",
    ),
    NameRule::without_effect("avro.* schema.registry.url", "only data in Avro needs a registry: avro.schema.registry.url"),
    NameRule::refused(
        "opentelemetry.tracing.attributes.enable schema.data.name.source.header.enable json.replace.null.with.default",
        "events are made from the change alone",
    )
    .unless(&["false"]),
    NameRule::refused("metadata.source", "events are made from the change alone").unless(&[
        "value",
        "value,id:generate,type:generate,traceparent:header,dataSchemaName:generate",
    ]),
];

/// Whether `serializer.type` or `data.serializer.type` asks for Avro.
pub(crate) fn is_avro(options: &RawConfig, name: &str) -> bool {
    options
        .get(name)
        .is_some_and(|value| value.trim().eq_ignore_ascii_case("avro"))
}

/// A name, a value, and whether other events may lack that.
type Attribute = (String, Option<String>, bool);

/// Encodes and decodes events.
#[derive(Debug)]
pub(crate) struct CloudEvents {
    data: JsonConverter,
    /// `None` if the data is JSON.
    avro: Option<Box<Avro>>,
    has_schemas: bool,
    has_extensions: bool,
    /// The schema of the last row, and that of its data. The converter caches a schema's text by its address.
    last: Mutex<Option<(Arc<Schema>, Arc<Schema>)>>,
}

impl CloudEvents {
    /// # Errors
    /// [`ConnectError::Config`].
    pub(crate) fn from_config(options: &RawConfig) -> Result<CloudEvents, ConnectError> {
        let settings = Settings::check(&[SETTINGS], options)?;
        let has_schemas = settings.flag("json.schemas.enable");
        let numeric = settings
            .text("json.decimal.format")
            .eq_ignore_ascii_case("NUMERIC");
        Ok(CloudEvents {
            data: JsonConverter::new(has_schemas).with(numeric, false),
            avro: Avro::from_config(options)?.map(Box::new),
            has_schemas,
            has_extensions: settings.flag("extension.attributes.enable"),
            last: Mutex::default(),
        })
    }

    /// # Errors
    /// Those of the registry, and if the value is no change event. Debezium writes null then, which loses the value.
    pub(crate) async fn write(&self, topic: &str, change: &Data) -> Result<Option<Bytes>, ConnectError> {
        let name = change.schema.as_ref().and_then(|schema| schema.name.as_deref());
        // Heartbeats, the bounds of transactions and schema changes have no event.
        if change.value.is_null()
            || name.is_some_and(|name| {
                name.starts_with("io.debezium.connector.common.") || name.ends_with(".SchemaChangeValue")
            })
        {
            return Ok(None);
        }
        let parts = ["before", "after", "source", "op"].map(|name| change.field(name));
        let [Some(before), Some(after), Some(source), Some(op)] = parts else {
            return Err(fault("CloudEventsConverter takes only Debezium's change events"));
        };
        let row = after
            .schema
            .ok_or_else(|| fault("CloudEventsConverter takes only change events with a schema"))?;
        let data = Data::new(
            self.schema(row, &part(&source, "connector")),
            Value::Struct(vec![before.value, after.value]),
        );
        let (mut attributes, data) = match &self.avro {
            None => {
                let data = self.data.write(&data).map_err(ConnectError::Record)?;
                (context(&source, "application/json"), data.unwrap_or_default())
            }
            Some(avro) => {
                let (address, data) = avro.write_data(topic, &data).await?;
                let mut attributes = context(&source, "application/avro");
                attributes.push(("dataschema".to_owned(), Some(address), false));
                (attributes, data)
            }
        };
        if self.has_extensions {
            attributes.push(("iodebeziumop".to_owned(), text(&op.value), false));
            attributes.extend(extensions("", &source));
            attributes.extend(extensions("tx", &change.field("transaction").unwrap_or_default()));
        }
        match &self.avro {
            None => Ok(Some(in_json(attributes, &data))),
            Some(avro) if avro.has_events => avro.write_event(topic, &source, attributes, data).await,
            Some(_) => Ok(Some(in_json(
                attributes,
                format!("\"{}\"", BASE64.encode(data)).as_bytes(),
            ))),
        }
    }

    /// An event in JSON as a map without a schema, and one in Avro as a struct. `header` may name the latter's schema.
    ///
    /// # Errors
    /// Those of the registry, and if the bytes are no CloudEvent.
    pub(crate) async fn read(&self, bytes: &Bytes, header: Option<&[u8]>) -> Result<Data, ConnectError> {
        if let Some(avro) = self.avro.as_ref().filter(|avro| avro.has_events) {
            return avro.read_event(bytes, header).await;
        }
        let read = |json: &[u8]| json::read_schemaless(json).map_err(|problem| fault(&problem));
        let mut event = read(bytes)?;
        if member(&mut event, "specversion").is_none_or(|version| version.is_null()) {
            return Err(fault("no CloudEvent: it has no specversion"));
        }
        let no_base64 = || fault("the data of the CloudEvent is not base64");
        if let Some(avro) = &self.avro {
            let data = member(&mut event, "data").ok_or_else(no_base64)?;
            let Value::String(base64) = data else {
                return Err(no_base64());
            };
            let encoded = Bytes::from(BASE64.decode(base64.as_bytes()).map_err(|_| no_base64())?);
            let decoded = avro.converter.read(Some(&encoded)).await?;
            let text = JsonConverter::new(false)
                .write(&decoded)
                .map_err(ConnectError::Record)?;
            *data = read(&text.unwrap_or_default())?;
        } else if self.has_schemas
            && let Some(data) = member(&mut event, "data")
            && let Some(payload) = member(data, "payload")
        {
            *data = std::mem::take(payload);
        }
        Ok(Data::bare(event))
    }

    fn schema(&self, row: Arc<Schema>, connector: &str) -> Arc<Schema> {
        let mut last = lock(&self.last);
        last.take_if(|(known, _)| !Arc::ptr_eq(known, &row));
        let (_, data) = last.get_or_insert_with(|| {
            let fields = ["before", "after"].map(|name| (name.to_owned(), Arc::clone(&row)));
            let data = Schema::of_fields(fields).named(format!("io.debezium.connector.{connector}.Data"));
            (row, Arc::new(data))
        });
        Arc::clone(data)
    }
}

/// The parts of events that are in Avro.
#[derive(Debug)]
struct Avro {
    converter: RegistryConverter,
    /// The registry's addresses without their logins, since every event shows them.
    registry: String,
    /// Whether whole events are in Avro, and not only their data.
    has_events: bool,
    /// `schema.cloudevents.name`.
    name: Option<String>,
    /// The schema of the last event. Converters, transformations and sinks cache their work by a schema's address.
    last: Mutex<Option<Arc<Schema>>>,
}

impl Avro {
    fn from_config(options: &RawConfig) -> Result<Option<Avro>, ConnectError> {
        let has_events = is_avro(options, "serializer.type");
        if !is_avro(options, "data.serializer.type") {
            return match has_events {
                true => Err(ConnectError::Config(
                    "serializer.type=avro needs data.serializer.type=avro".to_owned(),
                )),
                false => Ok(None),
            };
        }
        let value = |name: &str| {
            options
                .get(name)
                .map(|value| value.trim())
                .filter(|value| !value.is_empty())
        };
        let missing = || ConnectError::Config("data in Avro needs avro.schema.registry.url".to_owned());
        let urls = items(value("avro.schema.registry.url").ok_or_else(missing)?).map(without_login);
        let settings = registry::settings(
            &[registry::SETTINGS, registry_converter::AVRO],
            below(options, "avro."),
        )?;
        Ok(Some(Avro {
            converter: RegistryConverter::new(SchemaType::Avro, &settings, false)?,
            registry: urls.collect::<Vec<_>>().join(","),
            has_events,
            name: value("schema.cloudevents.name").map(str::to_owned),
            last: Mutex::default(),
        }))
    }

    /// The address of the data's schema, and the data.
    async fn write_data(&self, topic: &str, data: &Data) -> Result<(String, Bytes), ConnectError> {
        // The topic's own subject is for the events, if they have a schema.
        let topic = format!("{topic}{}", if self.has_events { "-data" } else { "" });
        let bytes = self.converter.write(&topic, data).await?.unwrap_or_default();
        let (id, _) = frame::split(&bytes, None).ok_or_else(|| fault(frame::UNNAMED))?;
        Ok((format!("{}/schemas/ids/{id}", self.registry), bytes))
    }

    async fn write_event(
        &self,
        topic: &str,
        source: &Data,
        attributes: Vec<Attribute>,
        data: Bytes,
    ) -> Result<Option<Bytes>, ConnectError> {
        let attributes = attributes.into_iter().map(|(name, value, optional)| {
            let schema = Arc::new(Schema::new(Kind::String).optional(optional));
            (
                (name, schema),
                value.map_or(Value::Null, |text| Value::String(text.into())),
            )
        });
        let data = (
            ("data".to_owned(), Arc::new(Schema::new(Kind::Bytes))),
            Value::Bytes(data),
        );
        let (fields, values): (Vec<_>, Vec<_>) = attributes.chain([data]).unzip();
        let usual = || {
            format!(
                "{}.{}.CloudEvents.Envelope",
                part(source, "name"),
                part(source, "db")
            )
        };
        let schema = Schema::of_fields(fields).named(self.name.clone().unwrap_or_else(usual));
        let event = Data::new(self.shared(schema), Value::Struct(values));
        self.converter.write(topic, &event).await
    }

    async fn read_event(&self, bytes: &Bytes, header: Option<&[u8]>) -> Result<Data, ConnectError> {
        let other = || fault("no CloudEvent: it has no specversion, or no bytes as its data");
        let event = self.converter.read_with(Some(bytes), header).await?;
        let schema = event
            .schema
            .filter(|schema| schema.position("specversion").is_some());
        let (Some(schema), Value::Struct(mut values)) = (schema, event.value) else {
            return Err(other());
        };
        let at = schema.position("data").ok_or_else(other)?;
        let Some(Value::Bytes(data)) = values.get(at) else {
            return Err(other());
        };
        let data = self.converter.read(Some(data)).await?;
        let mut fields = schema.fields().to_vec();
        (fields[at].schema, values[at]) = (data.schema.ok_or_else(other)?, data.value);
        let schema = Schema {
            kind: Kind::Struct(fields),
            ..Schema::clone(&schema)
        };
        Ok(Data::new(self.shared(schema), Value::Struct(values)))
    }

    fn shared(&self, schema: Schema) -> Arc<Schema> {
        let mut last = lock(&self.last);
        last.take_if(|known| **known != schema);
        Arc::clone(last.get_or_insert_with(|| Arc::new(schema)))
    }
}

fn without_login(url: &str) -> String {
    match (url.split_once("://"), url.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, rest))) => format!("{scheme}://{rest}"),
        _ => url.to_owned(),
    }
}

fn fault(reason: &str) -> ConnectError {
    ConnectError::Record(reason.to_owned())
}

/// A field of `source`, as Java prints it.
fn part(source: &Data, name: &str) -> String {
    let part = source.field(name).and_then(|part| text(&part.value));
    part.unwrap_or_else(|| "null".to_owned())
}

/// The attributes that every event has.
fn context(source: &Data, content_type: &str) -> Vec<Attribute> {
    let [name, connector, lsn, transaction, sequence, committed_ms] =
        ["name", "connector", "lsn", "txId", "sequence", "ts_ms"].map(|name| part(source, name));
    let committed_ms: i64 = committed_ms.parse().unwrap_or(0);
    let id = match source.field("file") {
        Some(_) => format!(
            "name:{name};file:{};pos:{}",
            part(source, "file"),
            part(source, "pos")
        ),
        None => format!("name:{name};lsn:{lsn};txId:{transaction};sequence:{sequence}"),
    };
    let attributes = [
        ("id", id),
        ("source", format!("/debezium/{connector}/{name}")),
        ("specversion", "1.0".to_owned()),
        (
            "type",
            format!("io.debezium.connector.{connector}.DataChangeEvent"),
        ),
        ("time", instant_iso(committed_ms.saturating_mul(1000), 3)),
        ("datacontenttype", content_type.to_owned()),
    ];
    attributes
        .map(|(name, value)| (name.to_owned(), Some(value), false))
        .into()
}

/// An event in JSON, whose data is JSON already.
fn in_json(attributes: Vec<Attribute>, data: &[u8]) -> Bytes {
    let mut out = vec![b'{'];
    for (name, value, _) in attributes {
        json::text(&name, &mut out);
        out.push(b':');
        match value {
            Some(value) => json::text(&value, &mut out),
            None => out.extend(b"null"),
        }
        out.push(b',');
    }
    out.extend(b"\"data\":");
    out.extend(data);
    out.push(b'}');
    out.into()
}

/// An attribute for each field of a struct, also if the struct is null.
fn extensions(prefix: &str, block: &Data) -> Vec<Attribute> {
    let fields = match block.schema.as_deref().map(|schema| &schema.kind) {
        Some(Kind::Struct(fields)) => &fields[..],
        _ => &[],
    };
    let is_optional = block.schema.as_ref().is_some_and(|schema| schema.optional);
    let attribute = |field: &Field| {
        let name = &field.name;
        let letters: String = name.chars().filter(char::is_ascii_alphanumeric).collect();
        let value = block.field(name).and_then(|field| text(&field.value));
        (
            format!("iodebezium{prefix}{letters}"),
            value,
            is_optional || field.schema.optional,
        )
    };
    fields.iter().map(attribute).collect()
}

/// A member of an object that was read without a schema.
fn member<'a>(object: &'a mut Value, name: &str) -> Option<&'a mut Value> {
    let Value::Map(entries) = object else { return None };
    let name = Value::text(name);
    entries
        .iter_mut()
        .find_map(|(key, value)| (*key == name).then_some(value))
}

/// CloudEvents has no numbers of 64 bits.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.to_string()),
        Value::Int(number) => Some(number.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::{Codec, review};

    fn config_of(pairs: &str) -> RawConfig {
        let pairs = pairs.split(' ').map(|pair| pair.split_once('=').unwrap());
        let pairs = pairs.map(|(name, value)| (format!("c.{name}"), value.to_owned()));
        pairs
            .chain([("c".to_owned(), "CloudEventsConverter".to_owned())])
            .collect()
    }

    #[test]
    fn avro_needs_a_registry_whose_names_are_reviewed_and_whose_login_stays_secret() {
        let error = |pairs| {
            Codec::from_config(&config_of(pairs), "c")
                .unwrap_err()
                .to_string()
        };
        assert!(error("serializer.type=avro").contains("needs data.serializer.type"));
        assert!(error("data.serializer.type=avro").contains("avro.schema.registry.url"));
        let raw_config = config_of(
            "data.serializer.type=avro avro.schema.registry.url=http://a:b@127.0.0.1:1/r avro.use.schema.id=7 \
             schema.cloudevents.name=n",
        );
        let found = review(&raw_config, "c")
            .into_iter()
            .map(|found| (found.refuses(), found.name));
        let expected = [
            (false, "c.schema.cloudevents.name"),
            (true, "c.avro.use.schema.id"),
        ];
        assert_eq!(
            Vec::from_iter(found),
            expected.map(|(refuses, name)| (refuses, name.to_owned()))
        );
        let avro = Avro::from_config(&below(&raw_config, "c.")).unwrap().unwrap();
        assert_eq!(avro.registry, "http://127.0.0.1:1/r");
    }
}
