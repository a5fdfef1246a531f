//! [`SchemaCache`]: converts keys and values whose schemas are in a registry (AVRO, JSON_SR, PROTOBUF) between topics and the
//! engine, which only knows rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use klamm_formats::frame::{self, SchemaKey};
use klamm_formats::meter::ValueMeter;
use klamm_formats::protobuf::MessageCodec;
use klamm_formats::{Codec, ConverterOptions, SchemaType};
use klamm_registry::{Operation, RegistryError, SchemaCandidate};
use klamm_support::memory::value_check;

use super::error::ServerError;
use super::services::RegistryHandle;
use crate::catalog::{DataSource, WindowKind};
use crate::engine::{
    DecodedRecord, InputRecord, OutputRecord, RecordError, RecordErrorKind, RowEvent, SinkWriter, TaskResult,
};
use crate::expression::EvalError;
use crate::format::{
    Column, Format, FormatKind, RecordSide, avro, columns_of, decode, encode, infer, json, json_schema,
    oversized, protobuf, type_of,
};
use crate::plan::Sink;
use crate::types::{TYPE_NODES_MAX, Type};
use crate::value::{Row, Value, decode_row};

/// Schemas that were read or registered by one query.
pub(crate) struct SchemaCache {
    registry: RegistryHandle,
    read: BTreeMap<SchemaKey, Arc<Codec>>,
    /// The codecs for Protobuf messages that a statement selects by name, by schema id and message name.
    chosen: BTreeMap<(i32, String), Codec>,
    /// Schemas for writing keys and values, by topic: the id, and a codec unless the values are plain JSON.
    written: [BTreeMap<String, (i32, Option<Codec>)>; 2],
    /// The ids that a statement names for writing keys and values, once they have passed [`SchemaCache::check_writable`].
    writable: [Option<i32>; 2],
}

/// A row encoded with a schema and prefixed with the schema's id, or the reason why the row does not fit.
type EncodeResult = Result<Vec<u8>, EvalError>;

/// The format and columns of a topic's keys or of its values.
#[derive(Clone, Copy)]
struct SubjectFormat<'a> {
    topic: &'a str,
    side: RecordSide,
    format: &'a Format,
    columns: &'a [Column],
    /// The length of the window suffix that follows a windowed key.
    window_bytes: usize,
}

/// The formats of a topic's records.
#[derive(Clone, Copy)]
pub(crate) struct TopicFormats<'a>([SubjectFormat<'a>; 2]);

impl<'a> TopicFormats<'a> {
    fn new(
        topic: &'a str,
        key: (&'a Format, &'a [Column]),
        value: (&'a Format, &'a [Column]),
        window: Option<WindowKind>,
    ) -> TopicFormats<'a> {
        let part = |side, (format, columns), window_bytes| SubjectFormat {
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
        TopicFormats([
            part(RecordSide::Key, key, window_bytes),
            part(RecordSide::Value, value, 0),
        ])
    }

    pub(crate) fn of_source(source: &'a DataSource) -> TopicFormats<'a> {
        let key = (&source.key_format, &source.key[..]);
        TopicFormats::new(
            &source.topic,
            key,
            (&source.value_format, &source.value),
            source.window,
        )
    }

    pub(crate) fn of_sink(sink: &'a Sink) -> TopicFormats<'a> {
        let key = (&sink.key_format, &sink.key[..]);
        TopicFormats::new(&sink.topic, key, (&sink.value_format, &sink.value), sink.window)
    }

    /// Returns the formats, of key and value, that use the schema registry.
    pub(crate) fn has_schemas(self) -> bool {
        self.with_schemas().next().is_some()
    }

    fn with_schemas(self) -> impl Iterator<Item = SubjectFormat<'a>> {
        let has_schema = |part: &SubjectFormat| part.format.kind.has_schema() && !part.columns.is_empty();
        self.0.into_iter().filter(has_schema)
    }
}

impl SubjectFormat<'_> {
    fn subject(&self) -> String {
        subject(self.topic, self.side)
    }

    fn is_unwrapped(&self) -> bool {
        self.format.is_unwrapped(self.columns, self.side)
    }

    /// Builds the schema for the columns.
    fn schema(&self) -> SchemaCandidate {
        let (text, language) = match self.format.kind {
            FormatKind::JsonSchema => (json_schema::schema(self.columns, self.is_unwrapped()), "JSON"),
            FormatKind::Protobuf => (self.protobuf_schema(), "PROTOBUF"),
            _ => {
                let name = self.format.full_name.as_deref();
                let text = avro::schema(self.columns, self.is_unwrapped(), self.side, self.topic, name);
                (text, "AVRO")
            }
        };
        SchemaCandidate {
            schema: Some(text),
            schema_type: Some(language.to_owned()),
            ..SchemaCandidate::default()
        }
    }

    fn protobuf_schema(&self) -> String {
        let full_name = self.format.full_name.as_deref();
        protobuf::schema(self.columns, self.side, full_name, self.format.nulls)
    }

    /// Takes the key's or value's row out of a record, and leaves the window suffix. Returns `None` if the key or value
    /// is null.
    fn take_row(&self, written: &mut OutputRecord) -> Result<Option<Row>, ServerError> {
        let Some(content) = self.bytes_in(written) else {
            return Ok(None);
        };
        let window = content.split_off(content.len().saturating_sub(self.window_bytes));
        let row = decode_row(&std::mem::replace(content, window));
        Ok(Some(row.ok_or_else(|| "a damaged row".to_owned())?))
    }

    /// Inserts an encoded row before the window suffix.
    fn put(&self, written: &mut OutputRecord, value: &[u8]) {
        if let Some(content) = self.bytes_in(written) {
            *content = [value, content].concat();
        }
    }

    fn encode(&self, id: i32, schema: &Codec, row: &[Value]) -> EncodeResult {
        encode::write_side(
            self.side,
            schema,
            row,
            self.columns,
            self.is_unwrapped(),
            frame::prefix(id),
        )
    }

    fn bytes_in<'w>(&self, written: &'w mut OutputRecord) -> Option<&'w mut Vec<u8>> {
        match self.side {
            RecordSide::Key => written.key.as_mut(),
            RecordSide::Value => written.value.as_mut(),
        }
    }

    /// Whether a Protobuf schema is the one that SQL generates for these key columns. Such a schema allows two
    /// encodings of an array, and a key must have the bytes that queries write.
    fn is_own_key(&self, schema: &Codec) -> bool {
        let first = |messages: &MessageCodec| Some(messages.first()?.descriptor_proto().clone());
        let Some(messages) = schema.messages() else {
            return false;
        };
        self.side == RecordSide::Key
            && MessageCodec::parse(&self.protobuf_schema()).is_ok_and(|own| first(&own) == first(messages))
    }
}

fn subject(topic: &str, side: RecordSide) -> String {
    let side = match side {
        RecordSide::Key => "key",
        RecordSide::Value => "value",
    };
    format!("{topic}-{side}")
}

/// The header that may name the schema of a key or value.
fn header(side: RecordSide) -> &'static str {
    match side {
        RecordSide::Key => frame::KEY_HEADER,
        RecordSide::Value => frame::VALUE_HEADER,
    }
}

/// The format with the language of a schema.
fn format_of(schema: &Codec) -> FormatKind {
    match schema.language() {
        SchemaType::Avro => FormatKind::Avro,
        SchemaType::Json => FormatKind::JsonSchema,
        SchemaType::Protobuf => FormatKind::Protobuf,
    }
}

/// Rejects a schema in another language than that of a format.
fn check_language(schema: &Codec, kind: FormatKind) -> Result<(), String> {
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

fn count_type_nodes(ty: &Type) -> usize {
    let mut left = TYPE_NODES_MAX;
    ty.fits(&mut left);
    TYPE_NODES_MAX - left
}

/// Fails the query if a record has no memory. Skipping the record would make the results depend on the memory limit.
fn decode_metered<T>(
    source: &DataSource,
    record: &InputRecord,
    decode: impl FnOnce() -> T,
) -> Result<T, ServerError> {
    ValueMeter::new(value_check())
        .measure_call(decode)
        .map_err(|reason| {
            ServerError::Unavailable(format!(
                "record {}-{} at offset {}: {reason}",
                source.topic, record.partition, record.offset
            ))
        })
}

/// Calls `process`, which decodes the formats that need no registry. For a source without others, this is all of
/// [`SchemaCache::process`], and costs less than a future.
///
/// # Errors
/// If there is no memory for the record's values.
pub(crate) fn process_metered(
    source: Option<&DataSource>,
    record: &InputRecord,
    decoded: DecodedRecord,
    process: impl FnOnce(&InputRecord, DecodedRecord) -> TaskResult,
) -> Result<TaskResult, ServerError> {
    match source {
        Some(source) => decode_metered(source, record, || process(record, decoded)),
        None => Ok(process(record, decoded)),
    }
}

fn registry_error(refusal: &RegistryError) -> ServerError {
    let message = format!("the schema registry says: {refusal}");
    if refusal.status() >= 500 {
        ServerError::Unavailable(message)
    } else {
        ServerError::Message(message)
    }
}

impl SchemaCache {
    /// Creates an empty cache. It contacts the registry when the first schema is needed.
    pub(crate) fn new(registry: &RegistryHandle) -> SchemaCache {
        SchemaCache {
            registry: registry.clone(),
            read: BTreeMap::new(),
            chosen: BTreeMap::new(),
            written: Default::default(),
            writable: [None; 2],
        }
    }

    /// Decodes a record's key and value if they use the registry, then calls `process` with the record and the decoded
    /// columns.
    ///
    /// # Errors
    /// Fails if the registry is unavailable, or there is no memory for the columns. An unreadable key or value is an
    /// error of that record only.
    pub(crate) async fn process(
        &mut self,
        source: Option<&DataSource>,
        record: &InputRecord,
        process: impl FnOnce(&InputRecord, DecodedRecord) -> TaskResult,
    ) -> Result<TaskResult, ServerError> {
        let process = |record: &InputRecord, decoded| process_metered(source, record, decoded, process);
        let Some(source) = source.filter(|source| TopicFormats::of_source(source).has_schemas()) else {
            return process(record, DecodedRecord::default());
        };
        let decoded = match self.decoded(source, record).await? {
            Ok(decoded) => decoded,
            Err(record_error) => {
                return Ok(TaskResult {
                    faults: vec![record_error],
                    ..TaskResult::default()
                });
            }
        };
        // Remove the headers that name a schema: results inherit the headers of their source record, but have other
        // schemas.
        let names_schema = |(name, _): &(klamm_protocol::Str, _)| {
            [frame::KEY_HEADER, frame::VALUE_HEADER].contains(&&**name)
        };
        if !record.headers.iter().any(names_schema) {
            return process(record, decoded);
        }
        let others = record.headers.iter().filter(|header| !names_schema(header));
        let record = InputRecord {
            headers: others.cloned().collect(),
            ..record.clone()
        };
        process(&record, decoded)
    }

    async fn decoded(
        &mut self,
        source: &DataSource,
        record: &InputRecord,
    ) -> Result<Result<DecodedRecord, RecordError>, ServerError> {
        let mut all = DecodedRecord::default();
        for part in TopicFormats::of_source(source).with_schemas() {
            let (bytes, columns, reason) = match part.side {
                RecordSide::Key => (&record.key, &mut all.key, RecordErrorKind::UnreadableKey),
                RecordSide::Value => (&record.value, &mut all.value, RecordErrorKind::UnreadableValue),
            };
            let Some(bytes) = bytes else { continue };
            let content = match part.window_bytes {
                0 => bytes,
                window_bytes => &bytes.slice(..bytes.len().saturating_sub(window_bytes)),
            };
            let read = |codec: &Codec, body| {
                decode_metered(source, record, || {
                    let is_unwrapped = part.is_unwrapped();
                    match decode::read(codec, &body, part.columns, is_unwrapped) {
                        // Keys must stay different, so none becomes NULL.
                        Err(error) if part.side == RecordSide::Value => {
                            let read = oversized::read(codec, &body, part.columns, is_unwrapped);
                            read.map(|(row, message)| (row, Some(message))).ok_or(error)
                        }
                        read => read.map(|row| (row, None)),
                    }
                })
            };
            let row = match frame::split(content, frame::header(&record.headers, header(part.side))) {
                None => Err(frame::UNNAMED.to_owned()),
                // Nearly all records have a known schema, and need no future.
                Some((key, body)) if let Some(codec) = self.read.get(&key) => read(codec, body)?,
                Some((key, body)) => match self.by_key(key).await? {
                    Ok(codec) => read(codec, body)?,
                    Err(error) => Err(error),
                },
            };
            match row {
                Ok((row, oversized_integer)) => {
                    *columns = Some(row);
                    all.oversized_integer = all.oversized_integer.take().or(oversized_integer);
                }
                Err(error) => {
                    return Ok(Err(
                        reason.with(format!("Error deserializing {:?}: {error}", part.side))
                    ));
                }
            }
        }
        Ok(Ok(all))
    }

    /// Decodes a key or value in any registry format, and returns the format's name and the text. Returns `None` for
    /// any other format.
    ///
    /// # Errors
    /// Fails if the registry is unavailable.
    pub(crate) async fn text(
        &mut self,
        content: &Bytes,
        header: Option<&[u8]>,
    ) -> Result<Option<(&'static str, String)>, ServerError> {
        let Some((key, body)) = frame::split(content, header) else {
            return Ok(None);
        };
        let codec = self.by_key(key).await?.ok();
        let to_text = || codec.and_then(|codec| Some((format_of(codec).name(), codec.to_json(&body).ok()?)));
        let text = ValueMeter::new(value_check()).measure_call(to_text);
        text.map_err(|reason| ServerError::Unavailable(format!("a record of schema {key}: {reason}")))
    }

    /// A schema for writing, or for inferring columns.
    async fn by_id(&mut self, id: i32, format: &Format) -> Result<Result<&Codec, EvalError>, ServerError> {
        let Some(name) = format
            .full_name
            .as_ref()
            .filter(|_| format.kind == FormatKind::Protobuf)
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
                Err(error) => return Ok(Err(error)),
            }
        }
        Ok(Ok(&self.chosen[&key]))
    }

    async fn by_key(&mut self, key: SchemaKey) -> Result<Result<&Codec, EvalError>, ServerError> {
        if !self.read.contains_key(&key) {
            // Box this rarely needed future, because each record would otherwise have to move its large state.
            match Box::pin(self.registry.call(async move |all| all.codec(key).await)).await {
                Ok((_, codec)) => drop(self.read.insert(key, codec)),
                // Only this record is affected.
                Err(refusal) if refusal.status() < 500 => return Ok(Err(refusal.to_string())),
                Err(refusal) => return Err(registry_error(&refusal)),
            }
        }
        Ok(Ok(&self.read[&key]))
    }

    /// Encodes the key and the value of a result row, as far as they have schemas. Registers those for the first row.
    ///
    /// # Errors
    /// Fails if the registry is unavailable or rejects a schema. A row that does not fit a given schema is an error of
    /// that row only.
    pub(crate) async fn encode_result(
        &mut self,
        formats: TopicFormats<'_>,
        writer: &SinkWriter,
        event: &RowEvent,
    ) -> Result<Result<[Option<Vec<u8>>; 2], EvalError>, ServerError> {
        let mut all = [None, None];
        for part in formats.with_schemas() {
            let row = writer.columns(event, part.side);
            let Some(row) = row.filter(|row| !(part.is_unwrapped() && row[0].is_null())) else {
                continue;
            };
            match self.encoded(part, &row).await? {
                Ok(bytes) => all[part.side as usize] = Some(bytes),
                Err(error) => return Ok(Err(error)),
            }
        }
        Ok(Ok(all))
    }

    /// Encodes a row that a client inserts, using the latest schemas of the topic. Its key thus has the same bytes and
    /// partition as in the records of the application that registered them. If the latest schema lacks some of the
    /// value's columns, the schema for the columns is registered as a new version.
    pub(crate) async fn encode_insert(
        &mut self,
        source: &DataSource,
        mut written: OutputRecord,
    ) -> Result<OutputRecord, ServerError> {
        for part in TopicFormats::of_source(source).with_schemas() {
            let Some(row) = part.take_row(&mut written)? else {
                continue;
            };
            self.check_writable(part, part.format.schema_id).await?;
            let latest = match part.format.schema_id {
                None => self.with_latest(part, &row).await?,
                Some(_) => None,
            };
            let value = match (latest, part.side) {
                (Some(Ok(encoded)), _) => encoded,
                (Some(Err(error)), RecordSide::Key) => {
                    return Err(ServerError::Message(format!(
                        "Cannot INSERT VALUES into data source `{}`. The key does not fit the existing key schema: {error}",
                        source.name
                    )));
                }
                (latest, _) => {
                    // The subject may have been deleted since.
                    self.forget(part);
                    let encoded = self.encoded(part, &row).await.map_err(|failure| match latest {
                        Some(Err(error)) => ServerError::Message(format!(
                            "The row does not fit the latest schema: {error}\nFor a new one, {failure}"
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

    /// Encodes a row with the latest schema of its subject. Returns `None` if the caller should use the schema
    /// generated from the columns instead.
    async fn with_latest(
        &mut self,
        part: SubjectFormat<'_>,
        row: &Row,
    ) -> Result<Option<EncodeResult>, ServerError> {
        let Some(id) = self.latest_id(part.subject()).await? else {
            return Ok(None);
        };
        let schema = self.by_id(id, part.format).await??;
        if part.is_own_key(schema) {
            return Ok(None);
        }
        let encoded = check_language(schema, part.format.kind).and_then(|()| {
            let own = type_of(part.columns, part.is_unwrapped());
            match infer::root_type(schema.mapping())
                .filter(|ty| part.side == RecordSide::Key && count_type_nodes(ty) > count_type_nodes(&own))
            {
                Some(ty) => Err(format!("it has the type {ty}")),
                None => part.encode(id, schema, row),
            }
        });
        // A mistake in one row is no reason for a new version of another application's schema.
        if let Err(error) = &encoded
            && infer::root_type(schema.mapping())
                .is_some_and(|ty| infer::can_hold(&ty, &type_of(part.columns, part.is_unwrapped())))
            && check_language(schema, part.format.kind).is_ok()
        {
            return Err(ServerError::Message(format!(
                "The row does not fit the latest schema of {}: {error}",
                part.subject()
            )));
        }
        Ok(Some(encoded))
    }

    /// Refuses a schema that has a rule for writing. Without an id, it checks the subject's latest schema, whose rules
    /// a new version inherits.
    async fn check_writable(&self, part: SubjectFormat<'_>, id: Option<i32>) -> Result<(), ServerError> {
        let subject = part.subject();
        let checked = self
            .registry
            .call(async move |all| all.check_writable(&subject, id).await);
        checked.await.map_err(|refusal| registry_error(&refusal))
    }

    async fn latest_id(&self, subject: String) -> Result<Option<i32>, ServerError> {
        match self
            .registry
            .call(async move |all| all.version(&subject, -1).await)
            .await
        {
            Ok(version) => Ok(Some(version.id)),
            Err(refusal) if refusal.status() == 404 => Ok(None),
            Err(refusal) => Err(registry_error(&refusal)),
        }
    }

    /// Encodes a row with the schema whose id the statement names, or else with the schema generated from the columns.
    async fn encoded(&mut self, part: SubjectFormat<'_>, row: &[Value]) -> Result<EncodeResult, ServerError> {
        if let Some(id) = part.format.schema_id {
            if self.writable[part.side as usize] != Some(id) {
                Box::pin(self.check_writable(part, Some(id))).await?;
                self.writable[part.side as usize] = Some(id);
            }
            return Ok(part.encode(id, self.by_id(id, part.format).await??, row));
        }
        // After registration the schema is cached, so the loop runs at most twice.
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
                json::write_row(row, part.columns, part.is_unwrapped()),
            ]
            .concat(),
        }))
    }

    async fn register(&mut self, part: SubjectFormat<'_>) -> Result<(), ServerError> {
        let (subject, schema) = (part.subject(), part.schema());
        let registered = self
            .registry
            .call(async move |all| all.register(&subject, schema).await);
        let version = registered.await.map_err(|refusal| registry_error(&refusal))?;
        self.check_writable(part, Some(version.id)).await?;
        let schema = match part.format.kind {
            FormatKind::Avro => Some(Codec::parse(
                SchemaType::Avro,
                &version.content.schema,
                &[],
                ConverterOptions::default(),
            )?),
            FormatKind::Protobuf => Some(protobuf::codec(part.columns, part.format.nulls)?),
            _ => None,
        };
        self.written[part.side as usize].insert(part.topic.to_owned(), (version.id, schema));
        Ok(())
    }

    fn forget(&mut self, part: SubjectFormat<'_>) {
        self.written[part.side as usize].remove(part.topic);
    }

    /// Rejects a new stream or table whose schemas cannot be registered, before anything is created for it.
    ///
    /// # Errors
    /// Returns the errors that [`SchemaCache::register_source`] would return.
    pub(crate) async fn validate(&mut self, source: &DataSource) -> Result<(), ServerError> {
        for (subject, candidate) in self.schemas_to_register(source).await? {
            let validated = self.registry.call(async move |all| {
                all.require(Operation::Write, &subject)?;
                if all.check(&subject, candidate.clone()).await?.is_empty() {
                    return Ok(());
                }
                // Register it to get the registry's own error. This succeeds only if the schema is an earlier version
                // of the subject.
                all.register(&subject, candidate).await.map(drop)
            });
            validated.await.map_err(|refusal| registry_error(&refusal))?;
        }
        Ok(())
    }

    /// Rejects a new query whose results would skip a rule, which would fail at its first row.
    ///
    /// # Errors
    /// Names the rule.
    pub(crate) async fn validate_sink(&self, sink: &Sink) -> Result<(), ServerError> {
        for part in TopicFormats::of_sink(sink).with_schemas() {
            self.check_writable(part, part.format.schema_id).await?;
        }
        Ok(())
    }

    /// Registers the schemas of a new stream or table. If its topic already has schemas, they are kept.
    ///
    /// # Errors
    /// Fails if the registry is unavailable or rejects a schema.
    pub(crate) async fn register_source(&mut self, source: &DataSource) -> Result<(), ServerError> {
        // An earlier registration may have been deleted since.
        for part in TopicFormats::of_source(source).with_schemas() {
            self.forget(part);
        }
        for (subject, candidate) in self.schemas_to_register(source).await? {
            let registered = self
                .registry
                .call(async move |all| all.register(&subject, candidate).await);
            registered.await.map_err(|refusal| registry_error(&refusal))?;
        }
        Ok(())
    }

    /// The schemas that a new stream or table registers, with their subjects.
    async fn schemas_to_register(
        &mut self,
        source: &DataSource,
    ) -> Result<Vec<(String, SchemaCandidate)>, ServerError> {
        let mut all = Vec::new();
        for part in TopicFormats::of_source(source).with_schemas() {
            if let Some(id) = part.format.schema_id {
                all.push((
                    part.subject(),
                    self.schema_for_id(part, id, source.query.is_some()).await?,
                ));
            } else if source.query.is_some() || self.latest_id(part.subject()).await?.is_none() {
                all.push((part.subject(), part.schema()));
            }
        }
        Ok(all)
    }

    /// Returns the schema with this id, after checking that it has the required columns.
    async fn schema_for_id(
        &mut self,
        part: SubjectFormat<'_>,
        id: i32,
        is_result: bool,
    ) -> Result<SchemaCandidate, ServerError> {
        let schema = self.by_id(id, part.format).await??;
        check_language(schema, part.format.kind)?;
        let own = type_of(part.columns, part.is_unwrapped());
        let known = infer::root_type(schema.mapping()).unwrap_or_else(|| Type::structure([]));
        if !infer::can_hold(&known, &own) {
            return Err(ServerError::Message(format!(
                "Columns are changed or missing in the schema with id {id}: it has {known}, and the statement {own}"
            )));
        }
        if let Some(field) = encode::missing_required_field(schema.mapping(), part.columns)
            .filter(|_| is_result && !part.is_unwrapped())
        {
            return Err(ServerError::Message(format!(
                "The schema with id {id} requires the field {field}, for which the query has no column"
            )));
        }
        let content = self.registry.call(async move |all| all.by_id(id).await).await;
        let content = content.map_err(|refusal| registry_error(&refusal))?;
        Ok(SchemaCandidate {
            schema: Some(content.schema.to_string()),
            schema_type: Some(content.schema_type.name().to_owned()),
            references: Some(content.references),
            metadata: content.metadata.map(|metadata| *metadata),
            rule_set: content.rule_set.map(|rules| *rules),
            ..SchemaCandidate::default()
        })
    }

    /// Deletes the subjects of a stream or table whose topic is deleted, so that a new topic can have other schemas.
    /// Their ids stay readable.
    ///
    /// # Errors
    /// If the registry is unavailable, or other schemas refer to these.
    pub(crate) async fn delete_subjects(&mut self, source: &DataSource) -> Result<(), ServerError> {
        for part in TopicFormats::of_source(source).with_schemas() {
            let subject = part.subject();
            self.forget(part);
            match self
                .registry
                .call(async move |all| all.delete(&subject, false).await)
                .await
            {
                Err(refusal) if refusal.status() != 404 => return Err(registry_error(&refusal)),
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
    pub(crate) async fn columns(
        &mut self,
        topic: &str,
        side: RecordSide,
        format: &Format,
    ) -> Result<Vec<Column>, ServerError> {
        let subject = subject(topic, side);
        let id = match format.schema_id {
            Some(id) => id,
            None => self.latest_id(subject.clone()).await?.ok_or_else(|| {
                let parts = if side == RecordSide::Key { "keys" } else { "values" };
                format!(
                    "Schema for message {parts} on topic '{topic}' does not exist in the Schema Registry. Subject: {subject}"
                )
            })?,
        };
        let schema = self.by_id(id, format).await??;
        check_language(schema, format.kind)?;
        let ty = infer::root_type(schema.mapping())
            .ok_or_else(|| format!("The schema with id {id} has no type in SQL"))?;
        let ty = if format.schema_id.is_some() {
            ty
        } else {
            ty.in_upper_case()
        };
        let alone = format.is_unwrapped(&columns_of(&ty, side, true), side);
        if !alone && !matches!(ty, Type::Struct(_)) {
            return Err(ServerError::Message(
                "Schema returned from schema registry is anonymous type. To use this schema, set 'WRAP_SINGLE_VALUE=false' in the WITH clause properties."
                    .to_owned(),
            ));
        }
        Ok(columns_of(&ty, side, alone))
    }
}
