//! [`Schemas`]: converts keys and values whose schemas are in a registry (AVRO, JSON_SR, PROTOBUF) between topics and the
//! engine, which only knows rows.
//!
//! ```text
//! i8    0
//! i32   the schema's id
//! i8    0: the first message of the file; only in PROTOBUF
//! ...   the value
//! ```

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use klamm_registry::avro::{self, datum};
use klamm_registry::{Candidate, Decoder, Refusal};

use super::failure::Failure;
use super::means::Registry;
use crate::catalog::{Source, WindowKind};
use crate::engine::{From, Record, Written};
use crate::expression::Fault;
use crate::format::{Column, Format, Kind, Side, avro as avro_rows, json, json_schema, protobuf};
use crate::plan::Sink;
use crate::value::{Row, decode_row, encode_row};

/// Schemas that were read or registered by one query.
pub struct Schemas {
    registry: Registry,
    read: BTreeMap<i32, Decoder>,
    /// Schemas for writing, by subject: the id, and in AVRO the schema itself.
    written: BTreeMap<String, (i32, Option<avro::Schema>)>,
}

/// The keys or values of a topic.
#[derive(Clone, Copy)]
struct Part<'a> {
    topic: &'a str,
    side: Side,
    format: &'a Format,
    columns: &'a [Column],
    /// The bytes of a window behind it.
    window_bytes: usize,
}

/// The formats of a topic's records.
#[derive(Clone, Copy)]
pub struct Formats<'a>([Part<'a>; 2]);

impl<'a> Formats<'a> {
    fn new(
        topic: &'a str,
        key: (&'a Format, &'a [Column]),
        value: (&'a Format, &'a [Column]),
        window: Option<WindowKind>,
    ) -> Formats<'a> {
        let part = |side, (format, columns), window_bytes| Part {
            topic,
            side,
            format,
            columns,
            window_bytes,
        };
        let window_bytes = match window {
            None => 0,
            Some(WindowKind::Session) => 16,
            Some(_) => 8,
        };
        Formats([part(Side::Key, key, window_bytes), part(Side::Value, value, 0)])
    }

    pub fn of_source(source: &'a Source) -> Formats<'a> {
        let key = (&source.key_format, &source.key[..]);
        Formats::new(
            &source.topic,
            key,
            (&source.value_format, &source.value),
            source.window,
        )
    }

    pub fn of_sink(sink: &'a Sink) -> Formats<'a> {
        let key = (&sink.key_format, &sink.key[..]);
        Formats::new(&sink.topic, key, (&sink.value_format, &sink.value), sink.window)
    }

    /// Those whose schemas are in a registry.
    fn with_schemas(self) -> impl Iterator<Item = Part<'a>> {
        let has_schema = |part: &Part| part.format.kind.has_schema() && !part.columns.is_empty();
        self.0.into_iter().filter(has_schema)
    }
}

impl Part<'_> {
    fn subject(&self) -> String {
        subject(self.topic, self.side)
    }

    fn is_alone(&self) -> bool {
        self.format.is_alone(self.columns, self.side)
    }

    /// The schema for its columns.
    fn schema(&self) -> Candidate {
        let (text, language) = match self.format.kind {
            Kind::JsonSchema => (json_schema::schema(self.columns, self.is_alone()), "JSON"),
            Kind::Protobuf => (protobuf::schema(self.columns), "PROTOBUF"),
            _ => {
                let name = self.format.full_name.as_deref();
                let text = avro_rows::schema(self.columns, self.is_alone(), self.side, self.topic, name);
                (text, "AVRO")
            }
        };
        Candidate {
            schema: Some(text),
            schema_type: Some(language.to_owned()),
            ..Candidate::default()
        }
    }

    /// Reads the columns of a value after its schema's id.
    fn read(&self, decoder: &Decoder, value: Bytes) -> Result<Row, Fault> {
        match decoder {
            Decoder::Avro(schema) => {
                let datum = datum::read(schema, value)?;
                avro_rows::row(schema, datum, self.columns, self.is_alone())
            }
            Decoder::Json(_) => json::read_row(&value, self.columns, self.is_alone()),
            Decoder::Protobuf(messages) => protobuf::read_row(&messages.json(&value)?, self.columns),
        }
    }
}

fn subject(topic: &str, side: Side) -> String {
    let side = match side {
        Side::Key => "key",
        Side::Value => "value",
    };
    format!("{topic}-{side}")
}

fn failure(refusal: &Refusal) -> Failure {
    let said = format!("the schema registry says: {refusal}");
    if refusal.status() >= 500 {
        Failure::Away(said)
    } else {
        Failure::Said(said)
    }
}

impl Schemas {
    /// Asks the registry when the first schema is needed.
    pub fn new(registry: &Registry) -> Schemas {
        Schemas {
            registry: registry.clone(),
            read: BTreeMap::new(),
            written: BTreeMap::new(),
        }
    }

    /// The stream or table, if its records need [conversion](Schemas::record) before the engine reads them.
    pub fn concern(from: &From) -> Option<&Source> {
        match from {
            From::Source(source) => {
                let mut parts = Formats::of_source(source).with_schemas();
                parts.next().map(|_| &**source)
            }
            From::Repartition(_) => None,
        }
    }

    /// Converts a record for the engine.
    ///
    /// # Errors
    /// If the registry is unavailable. An unreadable key or value is an error of its record only.
    pub async fn record(
        &mut self,
        source: &Source,
        record: &Record,
    ) -> Result<Result<Record, Fault>, Failure> {
        let mut record = record.clone();
        for part in Formats::of_source(source).with_schemas() {
            let bytes = match part.side {
                Side::Key => &mut record.key,
                Side::Value => &mut record.value,
            };
            let Some(content) = bytes else { continue };
            let window = content.split_off(content.len().saturating_sub(part.window_bytes));
            match self.row(part, content).await? {
                Ok(row) => *bytes = Some([encode_row(&row), window.to_vec()].concat().into()),
                Err(fault) => return Ok(Err(format!("Error deserializing {:?}: {fault}", part.side))),
            }
        }
        Ok(Ok(record))
    }

    async fn row(&mut self, part: Part<'_>, content: &Bytes) -> Result<Result<Row, Fault>, Failure> {
        let decoder = self.decoder(content).await?;
        Ok(decoder.and_then(|decoder| part.read(decoder, content.slice(5..))))
    }

    /// The name of the format, and the text, of a key or value in any format with a schema; `None` if it is in another
    /// one.
    ///
    /// # Errors
    /// If the registry is unavailable.
    pub async fn text(&mut self, content: &Bytes) -> Result<Option<(&'static str, String)>, Failure> {
        let Ok(decoder) = self.decoder(content).await? else {
            return Ok(None);
        };
        let value = content.slice(5..);
        Ok(match decoder {
            Decoder::Avro(schema) => {
                let (columns, alone) = (avro_rows::columns(schema), schema.record_name().is_none());
                if columns.is_empty() {
                    return Ok(None);
                }
                let row = datum::read(schema, value)
                    .and_then(|datum| avro_rows::row(schema, datum, &columns, alone));
                let text = row.map(|row| json::write_row(&row, &columns, alone));
                text.ok()
                    .map(|text| ("AVRO", String::from_utf8_lossy(&text).into_owned()))
            }
            Decoder::Json(_) => String::from_utf8(value.into()).ok().map(|text| ("JSON_SR", text)),
            Decoder::Protobuf(messages) => messages.json(&value).ok().map(|text| ("PROTOBUF", text)),
        })
    }

    /// The schema that a key or value names.
    async fn decoder(&mut self, content: &Bytes) -> Result<Result<&Decoder, Fault>, Failure> {
        let Some((&[0, a, b, c, d], _)) = content.split_first_chunk() else {
            return Ok(Err("it does not begin with 0 and the id of a schema".to_owned()));
        };
        let id = i32::from_be_bytes([a, b, c, d]);
        if !self.read.contains_key(&id) {
            match self.registry.ask(async move |all| all.decoder(id).await).await {
                Ok(decoder) => drop(self.read.insert(id, decoder)),
                // Only this record is affected.
                Err(refusal) if refusal.status() < 500 => return Ok(Err(refusal.to_string())),
                Err(refusal) => return Err(failure(&refusal)),
            }
        }
        Ok(Ok(&self.read[&id]))
    }

    /// Converts a record for its topic. Registers the schemas with the first one.
    ///
    /// # Errors
    /// If the registry is unavailable, or refuses a schema.
    pub async fn written(&mut self, formats: Formats<'_>, mut written: Written) -> Result<Written, Failure> {
        for part in formats.with_schemas() {
            let bytes = match part.side {
                Side::Key => &mut written.key,
                Side::Value => &mut written.value,
            };
            let Some(content) = bytes else { continue };
            let window = content.split_off(content.len().saturating_sub(part.window_bytes));
            let row = decode_row(content).ok_or_else(|| Failure::Said("a damaged row".to_owned()))?;
            let (id, schema) = self.register(part).await?;
            let value = match schema {
                Some(schema) => {
                    let datum = avro_rows::datum(part.columns, &row, part.is_alone(), part.side);
                    datum::write(schema, &datum).map_err(Failure::Said)?
                }
                None if part.format.kind == Kind::Protobuf => {
                    [vec![0], protobuf::write_row(&row, part.columns)].concat()
                }
                None => json::write_row(&row, part.columns, part.is_alone()),
            };
            content.clear();
            content.put_u8(0);
            content.put_i32(*id);
            content.extend(value);
            content.extend(window);
        }
        Ok(written)
    }

    async fn register(&mut self, part: Part<'_>) -> Result<&(i32, Option<avro::Schema>), Failure> {
        let subject = part.subject();
        if !self.written.contains_key(&subject) {
            let (name, schema) = (subject.clone(), part.schema());
            let registered = self
                .registry
                .ask(async move |all| all.register(&name, schema).await);
            let registered = registered.await;
            let version = registered.map_err(|refusal| failure(&refusal))?;
            let schema = match part.format.kind {
                Kind::Avro => {
                    let schema = avro::parse(&version.content.schema, &[], false);
                    Some(schema.map_err(|error| Failure::Said(error.to_string()))?)
                }
                _ => None,
            };
            self.written.insert(subject.clone(), (version.id, schema));
        }
        Ok(&self.written[&subject])
    }

    /// Registers the schemas of a new stream or table. If it is created on a topic that has schemas, these stay.
    ///
    /// # Errors
    /// If the registry is unavailable, or refuses a schema.
    pub async fn announce(&mut self, source: &Source) -> Result<(), Failure> {
        for part in Formats::of_source(source).with_schemas() {
            let subject = part.subject();
            let known = self
                .registry
                .ask(async move |all| all.version(&subject, -1).await)
                .await;
            match known {
                Ok(_) if source.query.is_none() => continue,
                Err(refusal) if refusal.status() >= 500 => return Err(failure(&refusal)),
                _ => {}
            }
            // An earlier registration may have been deleted since.
            self.written.remove(&part.subject());
            self.register(part).await?;
        }
        Ok(())
    }

    /// The columns of a topic's latest schema for keys or values.
    ///
    /// # Errors
    /// If the topic has no schema.
    pub async fn columns(&self, topic: &str, side: Side) -> Result<Vec<Column>, Failure> {
        let subject = subject(topic, side);
        let wanted = subject.clone();
        let latest = self.registry.ask(async move |all| all.latest(&wanted).await);
        let latest = latest.await.map_err(|refusal| match refusal.status() {
            404 => {
                let parts = if side == Side::Key { "keys" } else { "values" };
                Failure::Said(format!(
                    "Schema for message {parts} on topic '{topic}' does not exist in the Schema Registry. Subject: {subject}"
                ))
            }
            _ => failure(&refusal),
        })?;
        let mut columns = match &latest {
            Decoder::Avro(schema) => avro_rows::columns(schema),
            Decoder::Json(schema) => json_schema::columns(schema),
            Decoder::Protobuf(messages) => {
                let schema = messages.json_schema();
                schema.map_or_else(Vec::new, |schema| json_schema::columns(&schema))
            }
        };
        if let ([only], Side::Key) = (&mut columns[..], side)
            && only.name == "ROWVAL"
        {
            "ROWKEY".clone_into(&mut only.name);
        }
        Ok(columns)
    }
}
