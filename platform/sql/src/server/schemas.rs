//! [`Schemas`]: converts keys and values whose schemas are in a registry (AVRO, JSON_SR, PROTOBUF) between topics and the
//! engine, which only knows rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use klamm_formats::frame::{self, SchemaKey};
use klamm_formats::protobuf::Messages;
use klamm_formats::{Codec, Options, SchemaType};
use klamm_registry::{Candidate, Operation, Refusal};

use super::failure::Failure;
use super::means::Registry;
use crate::catalog::{Source, WindowKind};
use crate::engine::{Decoded, Done, Event, Flaw, Reason, Record, Writer, Written};
use crate::expression::Fault;
use crate::format::{
    Column, Format, Kind, Side, avro, columns_of, decoded, encoded, inferred, json, json_schema, protobuf,
    type_of,
};
use crate::plan::Sink;
use crate::types::{PARTS_MAX, Type};
use crate::value::{Row, Value, decode_row};

/// Schemas that were read or registered by one query.
pub struct Schemas {
    registry: Registry,
    read: BTreeMap<SchemaKey, Arc<Codec>>,
    /// The same for a message of Protobuf that a statement names.
    chosen: BTreeMap<(i32, String), Codec>,
    /// Schemas for writing keys and values, by topic: the id, and a codec unless the values are plain JSON.
    written: [BTreeMap<String, (i32, Option<Codec>)>; 2],
}

/// A row in the encoding of a schema, behind that schema's id; or why the row does not fit.
type Encoded = Result<Vec<u8>, Fault>;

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
            Kind::Protobuf => (
                protobuf::schema(self.columns, self.side, self.format.full_name.as_deref()),
                "PROTOBUF",
            ),
            _ => {
                let name = self.format.full_name.as_deref();
                let text = avro::schema(self.columns, self.is_alone(), self.side, self.topic, name);
                (text, "AVRO")
            }
        };
        Candidate {
            schema: Some(text),
            schema_type: Some(language.to_owned()),
            ..Candidate::default()
        }
    }

    /// Takes its row out of a record; `None` if the key or value is null. The window stays.
    fn take_row(&self, written: &mut Written) -> Result<Option<Row>, Failure> {
        let Some(content) = self.of(written) else {
            return Ok(None);
        };
        let window = content.split_off(content.len().saturating_sub(self.window_bytes));
        let row = decode_row(&std::mem::replace(content, window));
        Ok(Some(row.ok_or_else(|| "a damaged row".to_owned())?))
    }

    /// Puts an encoded row in front of the window.
    fn put(&self, written: &mut Written, value: &[u8]) {
        if let Some(content) = self.of(written) {
            *content = [value, content].concat();
        }
    }

    fn encode(&self, id: i32, schema: &Codec, row: &[Value]) -> Encoded {
        encoded::write_side(
            self.side,
            schema,
            row,
            self.columns,
            self.is_alone(),
            frame::prefix(id),
        )
    }

    fn of<'w>(&self, written: &'w mut Written) -> Option<&'w mut Vec<u8>> {
        match self.side {
            Side::Key => written.key.as_mut(),
            Side::Value => written.value.as_mut(),
        }
    }

    /// Whether a schema in Protobuf is the one for its columns. That may encode an array in two ways, and a key needs
    /// the bytes that queries write.
    fn is_own_key(&self, schema: &Codec) -> bool {
        let first = |messages: &Messages| Some(messages.first()?.descriptor_proto().clone());
        let Some(messages) = schema.messages() else {
            return false;
        };
        self.side == Side::Key
            && Messages::parse(&protobuf::schema(
                self.columns,
                self.side,
                self.format.full_name.as_deref(),
            ))
            .is_ok_and(|own| first(&own) == first(messages))
    }
}

fn subject(topic: &str, side: Side) -> String {
    let side = match side {
        Side::Key => "key",
        Side::Value => "value",
    };
    format!("{topic}-{side}")
}

/// The header that may name the schema of a key or value.
fn header(side: Side) -> &'static str {
    match side {
        Side::Key => frame::KEY_HEADER,
        Side::Value => frame::VALUE_HEADER,
    }
}

/// The format with the language of a schema.
fn format_of(schema: &Codec) -> Kind {
    match schema.language() {
        SchemaType::Avro => Kind::Avro,
        SchemaType::Json => Kind::JsonSchema,
        SchemaType::Protobuf => Kind::Protobuf,
    }
}

/// Refuses a schema in another language than that of a format.
fn check_language(schema: &Codec, kind: Kind) -> Result<(), String> {
    let found = format_of(schema);
    if found == kind {
        return Ok(());
    }
    Err(format!(
        "The registered schema is for the format {}, not for {}",
        found.name(),
        kind.name()
    ))
}

fn parts(ty: &Type) -> usize {
    let mut left = PARTS_MAX;
    ty.fits(&mut left);
    PARTS_MAX - left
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
            chosen: BTreeMap::new(),
            written: Default::default(),
        }
    }

    /// Reads what has a schema in a record of a stream or table, and gives both to `process`.
    ///
    /// # Errors
    /// If the registry is unavailable. An unreadable key or value is a fault of its record only.
    pub async fn process(
        &mut self,
        source: Option<&Source>,
        record: &Record,
        process: impl FnOnce(&Record, Decoded) -> Done,
    ) -> Result<Done, Failure> {
        let Some(source) = source.filter(|source| Formats::of_source(source).with_schemas().next().is_some())
        else {
            return Ok(process(record, Decoded::default()));
        };
        let decoded = match self.decoded(source, record).await? {
            Ok(decoded) => decoded,
            Err(flaw) => {
                return Ok(Done {
                    outputs: Vec::new(),
                    faults: vec![flaw],
                });
            }
        };
        // Results have the headers of their source, but other schemas.
        let names_schema = |(name, _): &(klamm_protocol::Str, _)| {
            [frame::KEY_HEADER, frame::VALUE_HEADER].contains(&&**name)
        };
        if !record.headers.iter().any(names_schema) {
            return Ok(process(record, decoded));
        }
        let others = record.headers.iter().filter(|header| !names_schema(header));
        let record = Record {
            headers: others.cloned().collect(),
            ..record.clone()
        };
        Ok(process(&record, decoded))
    }

    async fn decoded(&mut self, source: &Source, record: &Record) -> Result<Result<Decoded, Flaw>, Failure> {
        let mut all = Decoded::default();
        for part in Formats::of_source(source).with_schemas() {
            let (bytes, columns, reason) = match part.side {
                Side::Key => (&record.key, &mut all.key, Reason::UnreadableKey),
                Side::Value => (&record.value, &mut all.value, Reason::UnreadableValue),
            };
            let Some(bytes) = bytes else { continue };
            let content = match part.window_bytes {
                0 => bytes,
                window_bytes => &bytes.slice(..bytes.len().saturating_sub(window_bytes)),
            };
            let read = |codec: &Codec, body| decoded::read(codec, &body, part.columns, part.is_alone());
            let row = match frame::split(content, frame::header(&record.headers, header(part.side))) {
                None => Err(frame::UNNAMED.to_owned()),
                // Nearly all records have a known schema, and need no future.
                Some((key, body)) if let Some(codec) = self.read.get(&key) => read(codec, body),
                Some((key, body)) => self.by_key(key).await?.and_then(|codec| read(codec, body)),
            };
            match row {
                Ok(row) => *columns = Some(row),
                Err(fault) => {
                    return Ok(Err(
                        reason.with(format!("Error deserializing {:?}: {fault}", part.side))
                    ));
                }
            }
        }
        Ok(Ok(all))
    }

    /// The name of the format, and the text, of a key or value in any format with a schema; `None` if it is in another
    /// one.
    ///
    /// # Errors
    /// If the registry is unavailable.
    pub async fn text(
        &mut self,
        content: &Bytes,
        header: Option<&[u8]>,
    ) -> Result<Option<(&'static str, String)>, Failure> {
        let Some((key, body)) = frame::split(content, header) else {
            return Ok(None);
        };
        let codec = self.by_key(key).await?.ok();
        Ok(codec.and_then(|codec| Some((format_of(codec).name(), codec.to_json(&body).ok()?))))
    }

    /// A schema for writing, or for inferring columns.
    async fn by_id(&mut self, id: i32, format: &Format) -> Result<Result<&Codec, Fault>, Failure> {
        let Some(name) = format
            .full_name
            .as_ref()
            .filter(|_| format.kind == Kind::Protobuf)
        else {
            return self.by_key(SchemaKey::Id(id)).await;
        };
        let key = (id, name.clone());
        if !self.chosen.contains_key(&key) {
            match self
                .by_key(SchemaKey::Id(id))
                .await?
                .and_then(|codec| codec.choose(name))
            {
                Ok(codec) => drop(self.chosen.insert(key.clone(), codec)),
                Err(fault) => return Ok(Err(fault)),
            }
        }
        Ok(Ok(&self.chosen[&key]))
    }

    async fn by_key(&mut self, key: SchemaKey) -> Result<Result<&Codec, Fault>, Failure> {
        if !self.read.contains_key(&key) {
            // Boxed, since each record would otherwise move the large future of a question that it seldom asks.
            match Box::pin(self.registry.ask(async move |all| all.codec(key).await)).await {
                Ok((_, codec)) => drop(self.read.insert(key, codec)),
                // Only this record is affected.
                Err(refusal) if refusal.status() < 500 => return Ok(Err(refusal.to_string())),
                Err(refusal) => return Err(failure(&refusal)),
            }
        }
        Ok(Ok(&self.read[&key]))
    }

    /// The record for a result. Registers the schemas with the first one.
    ///
    /// # Errors
    /// If the registry is unavailable, or refuses a schema. A row that does not fit a given schema is a fault of that
    /// row only.
    pub async fn written(
        &mut self,
        formats: Formats<'_>,
        writer: &Writer,
        event: Event,
    ) -> Result<Result<Written, Fault>, Failure> {
        let mut all = [None, None];
        for part in formats.with_schemas() {
            let row = writer.columns(&event, part.side);
            let Some(row) = row.filter(|row| !(part.is_alone() && row[0].is_null())) else {
                continue;
            };
            match self.encoded(part, &row).await? {
                Ok(bytes) => all[part.side as usize] = Some(bytes),
                Err(fault) => return Ok(Err(fault)),
            }
        }
        Ok(writer.write(event, all))
    }

    /// The same for a row of a client, which gets the latest schemas of its topic. So its key has the bytes, and the
    /// partition, that it has in the records of the application that registered them. A value whose columns the
    /// schema lacks gets the schema for its columns, as a new version.
    pub async fn inserted(&mut self, source: &Source, mut written: Written) -> Result<Written, Failure> {
        for part in Formats::of_source(source).with_schemas() {
            let Some(row) = part.take_row(&mut written)? else {
                continue;
            };
            let latest = match part.format.schema_id {
                None => self.with_latest(part, &row).await?,
                Some(_) => None,
            };
            let value = match (latest, part.side) {
                (Some(Ok(encoded)), _) => encoded,
                (Some(Err(fault)), Side::Key) => {
                    return Err(Failure::Said(format!(
                        "Cannot INSERT VALUES into data source `{}`. The key does not fit the existing key schema: {fault}",
                        source.name
                    )));
                }
                (latest, _) => {
                    // The subject may have been deleted since.
                    self.forget(part);
                    let encoded = self.encoded(part, &row).await.map_err(|failure| match latest {
                        Some(Err(fault)) => Failure::Said(format!(
                            "The row does not fit the latest schema: {fault}\nFor a new one, {failure}"
                        )),
                        _ => failure,
                    });
                    encoded??
                }
            };
            part.put(&mut written, &value);
        }
        Ok(written)
    }

    /// Encodes a row with the latest schema of its subject; `None` if the one for its columns is to be used.
    async fn with_latest(&mut self, part: Part<'_>, row: &Row) -> Result<Option<Encoded>, Failure> {
        let Some(id) = self.latest_id(part.subject()).await? else {
            return Ok(None);
        };
        let schema = self.by_id(id, part.format).await??;
        if part.is_own_key(schema) {
            return Ok(None);
        }
        let encoded = check_language(schema, part.format.kind).and_then(|()| {
            let own = type_of(part.columns, part.is_alone());
            match inferred::root_type(schema.mapping())
                .filter(|ty| part.side == Side::Key && parts(ty) > parts(&own))
            {
                Some(ty) => Err(format!("it has the type {ty}")),
                None => part.encode(id, schema, row),
            }
        });
        // A mistake in one row is no reason for a new version of another application's schema.
        if let Err(fault) = &encoded
            && inferred::root_type(schema.mapping())
                .is_some_and(|ty| inferred::takes(&ty, &type_of(part.columns, part.is_alone())))
            && check_language(schema, part.format.kind).is_ok()
        {
            return Err(Failure::Said(format!(
                "The row does not fit the latest schema of {}: {fault}",
                part.subject()
            )));
        }
        Ok(Some(encoded))
    }

    async fn latest_id(&self, subject: String) -> Result<Option<i32>, Failure> {
        match self
            .registry
            .ask(async move |all| all.version(&subject, -1).await)
            .await
        {
            Ok(version) => Ok(Some(version.id)),
            Err(refusal) if refusal.status() == 404 => Ok(None),
            Err(refusal) => Err(failure(&refusal)),
        }
    }

    /// Encodes a row with the schema whose id its statement gives, or else with the one for its columns.
    async fn encoded(&mut self, part: Part<'_>, row: &[Value]) -> Result<Encoded, Failure> {
        if let Some(id) = part.format.schema_id {
            return Ok(part.encode(id, self.by_id(id, part.format).await??, row));
        }
        // Once registered, it is there.
        let schema = loop {
            match self.written[part.side as usize].get(part.topic) {
                Some(schema) => break schema,
                None => Box::pin(self.register(part)).await?,
            }
        };
        Ok(Ok(match schema {
            (id, Some(codec)) => part.encode(*id, codec, row)?,
            (id, None) => [
                frame::prefix(*id),
                json::write_row(row, part.columns, part.is_alone()),
            ]
            .concat(),
        }))
    }

    async fn register(&mut self, part: Part<'_>) -> Result<(), Failure> {
        let (subject, schema) = (part.subject(), part.schema());
        let registered = self
            .registry
            .ask(async move |all| all.register(&subject, schema).await);
        let version = registered.await.map_err(|refusal| failure(&refusal))?;
        let schema = match part.format.kind {
            Kind::Avro => Some(Codec::parse(
                SchemaType::Avro,
                &version.content.schema,
                &[],
                Options::default(),
            )?),
            Kind::Protobuf => Some(protobuf::codec(part.columns)?),
            _ => None,
        };
        self.written[part.side as usize].insert(part.topic.to_owned(), (version.id, schema));
        Ok(())
    }

    fn forget(&mut self, part: Part<'_>) {
        self.written[part.side as usize].remove(part.topic);
    }

    /// Refuses a new stream or table whose schemas cannot be registered, before anything is made for it.
    ///
    /// # Errors
    /// Those that [`Schemas::announce`] would have.
    pub async fn vet(&mut self, source: &Source) -> Result<(), Failure> {
        for (subject, candidate) in self.announcements(source).await? {
            let vetted = self.registry.ask(async move |all| {
                all.require(Operation::Write, &subject)?;
                if all.check(&subject, candidate.clone()).await?.is_empty() {
                    return Ok(());
                }
                // This gets the registry's own refusal, unless the schema is one of the subject's earlier versions.
                all.register(&subject, candidate).await.map(drop)
            });
            vetted.await.map_err(|refusal| failure(&refusal))?;
        }
        Ok(())
    }

    /// Registers the schemas of a new stream or table. If it is created on a topic that has schemas, these stay.
    ///
    /// # Errors
    /// If the registry is unavailable, or refuses a schema.
    pub async fn announce(&mut self, source: &Source) -> Result<(), Failure> {
        // An earlier registration may have been deleted since.
        for part in Formats::of_source(source).with_schemas() {
            self.forget(part);
        }
        for (subject, candidate) in self.announcements(source).await? {
            let registered = self
                .registry
                .ask(async move |all| all.register(&subject, candidate).await);
            registered.await.map_err(|refusal| failure(&refusal))?;
        }
        Ok(())
    }

    /// The schemas that a new stream or table registers, with their subjects.
    async fn announcements(&mut self, source: &Source) -> Result<Vec<(String, Candidate)>, Failure> {
        let mut all = Vec::new();
        for part in Formats::of_source(source).with_schemas() {
            if let Some(id) = part.format.schema_id {
                all.push((
                    part.subject(),
                    self.adopted(part, id, source.query.is_some()).await?,
                ));
            } else if source.query.is_some() || self.latest_id(part.subject()).await?.is_none() {
                all.push((part.subject(), part.schema()));
            }
        }
        Ok(all)
    }

    /// The schema with a given id, if it has the columns of a part.
    async fn adopted(&mut self, part: Part<'_>, id: i32, is_result: bool) -> Result<Candidate, Failure> {
        let schema = self.by_id(id, part.format).await??;
        check_language(schema, part.format.kind)?;
        let own = type_of(part.columns, part.is_alone());
        let known = inferred::root_type(schema.mapping()).unwrap_or_else(|| Type::structure([]));
        if !inferred::takes(&known, &own) {
            return Err(Failure::Said(format!(
                "Columns are changed or missing in the schema with id {id}: it has {known}, and the statement {own}"
            )));
        }
        if let Some(field) =
            encoded::unfilled(schema.mapping(), part.columns).filter(|_| is_result && !part.is_alone())
        {
            return Err(Failure::Said(format!(
                "The schema with id {id} requires the field {field}, for which the query has no column"
            )));
        }
        let content = self.registry.ask(async move |all| all.by_id(id).await).await;
        let content = content.map_err(|refusal| failure(&refusal))?;
        Ok(Candidate {
            schema: Some(content.schema.to_string()),
            schema_type: Some(content.schema_type.name().to_owned()),
            references: Some(content.references),
            metadata: content.metadata.map(|metadata| *metadata),
            rule_set: content.rule_set.map(|rules| *rules),
            ..Candidate::default()
        })
    }

    /// Deletes the subjects of a stream or table whose topic is deleted, so that a new topic can have other schemas.
    /// Their ids stay readable.
    ///
    /// # Errors
    /// If the registry is unavailable, or other schemas refer to these.
    pub async fn withdraw(&mut self, source: &Source) -> Result<(), Failure> {
        for part in Formats::of_source(source).with_schemas() {
            let subject = part.subject();
            self.forget(part);
            match self
                .registry
                .ask(async move |all| all.delete(&subject, false).await)
                .await
            {
                Err(refusal) if refusal.status() != 404 => return Err(failure(&refusal)),
                _ => {}
            }
        }
        Ok(())
    }

    /// The columns of the schema that a format names, or else of the latest one for the keys or values of a topic.
    /// As in ksqlDB, only a named schema keeps the case of its names.
    ///
    /// # Errors
    /// If there is no such schema, or it does not fit the format.
    pub async fn columns(
        &mut self,
        topic: &str,
        side: Side,
        format: &Format,
    ) -> Result<Vec<Column>, Failure> {
        let subject = subject(topic, side);
        let id = match format.schema_id {
            Some(id) => id,
            None => self.latest_id(subject.clone()).await?.ok_or_else(|| {
                let parts = if side == Side::Key { "keys" } else { "values" };
                format!(
                    "Schema for message {parts} on topic '{topic}' does not exist in the Schema Registry. Subject: {subject}"
                )
            })?,
        };
        let schema = self.by_id(id, format).await??;
        check_language(schema, format.kind)?;
        let ty = inferred::root_type(schema.mapping())
            .ok_or_else(|| format!("The schema with id {id} has no type in SQL"))?;
        let ty = if format.schema_id.is_some() {
            ty
        } else {
            ty.in_upper_case()
        };
        let alone = format.is_alone(&columns_of(&ty, side, true), side);
        if !alone && !matches!(ty, Type::Struct(_)) {
            return Err(Failure::Said(
                "Schema returned from schema registry is anonymous type. To use this schema, set 'WRAP_SINGLE_VALUE=false' in the WITH clause properties."
                    .to_owned(),
            ));
        }
        Ok(columns_of(&ty, side, alone))
    }
}
