//! [`RecordTranslator`]: converts a record into a change of its table, or returns why it does not fit.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use klamm_client::consumer::ConsumedRecord;
use klamm_formats::data::{Schema, Value};
use klamm_formats::frame::{self, SchemaKey};
use klamm_formats::json::{JsonConverter, raw};
use klamm_formats::mapping::SchemaMapping;
use klamm_formats::meter::{ValueMeter, charge_items};
use klamm_formats::{Codec, SchemaType};
use klamm_support::memory::value_check;
use serde::{Deserialize, Serialize};

use crate::debezium::{self, ChangeEvent, is_unchanged};
use crate::index_entry::{ID_BYTES, RowId, id_of};
use crate::key_shape::{KeyEncoding, KeyShape, in_other_time_units};
use crate::layout::ColumnLayout;
use crate::plain_json::{self, ColumnInference, LOOKAHEAD};
use crate::row_id::{self, KeyPositions};
use crate::schema::{Column, KAFKA, Type, set};
use crate::shape::{ConvertError, IcebergShape, KEY};
use crate::state::RecordRules;

/// How many schemas are cached.
const SCHEMAS_MAX: usize = 1_000;

/// How many subjects of other topics a table remembers.
const SUBJECTS_MAX: usize = 200;

/// The schema registry. An error means that it is temporarily unavailable.
pub(crate) trait Registry {
    /// `None` if there is no such schema.
    fn codec(&mut self, schema: SchemaKey) -> Result<Option<Arc<Codec>>, String>;

    /// Whether the table may show a schema.
    fn access(&mut self, schema: SchemaKey) -> Result<SchemaAccess, String>;

    /// Whether `TOPIC-key` or `TOPIC-value` exists.
    fn has_subject(&mut self, is_key: bool) -> Result<bool, String>;

    /// The id of the latest version of `TOPIC-value`, if that is a JSON Schema.
    fn json_schema(&mut self) -> Result<Option<SchemaKey>, String>;
}

/// Whether a table may show a schema.
pub(crate) enum SchemaAccess {
    Granted,
    /// The schema is under these subjects of other topics, and the cluster has no ACLs.
    Unchecked(Vec<String>),
    /// The same with ACLs.
    Denied(Vec<String>),
}

/// The value of `klamm.table`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// A row for each record.
    #[default]
    Append,
    /// The latest row of each key.
    Upsert,
}

impl Mode {
    /// Its name in the setting.
    pub fn name(self) -> &'static str {
        match self {
            Mode::Append => "append",
            Mode::Upsert => "upsert",
        }
    }
}

/// What a record does to its table.
pub(crate) enum RowChange {
    Append(Vec<Value>),
    /// With the columns that keep the values of the key's old row.
    Upsert(RowId, Vec<Value>, Vec<usize>),
    Delete(RowId),
    Truncate(ChangeEvent),
    Nothing,
    Reject(String),
}

/// Why a record has no row.
enum TranslateError {
    Mismatch(String),
    /// See [`ConvertError::NeedsColumn`].
    NeedsColumn,
    /// The registry is unavailable, or memory is short.
    Unavailable(String),
}

/// A key or value that has a schema.
struct DecodedValue {
    value: Value,
    /// The address of the schema: the key of its layout in [`RecordTranslator::layouts`].
    schema: (usize, bool),
    /// The bytes after the schema's id.
    body: Bytes,
    /// The members of a value that its JSON Schema does not declare.
    rest: Option<String>,
}

/// A record's value.
enum RecordValue<'a> {
    /// A tombstone, or a change event that deletes its row.
    Null,
    Typed(DecodedValue),
    /// An object without a schema.
    Object(raw::Members<'a>),
    /// Other JSON without a schema.
    Json(&'a str),
    /// Any other value of a table that keeps the bytes.
    Bytes,
}

/// Translates the records of one topic.
pub(crate) struct RecordTranslator {
    mode: Mode,
    /// `klamm.table.infer.columns`.
    infers_columns: bool,
    /// Whether values have schemas. The first value decides that for good.
    pub is_typed: Option<bool>,
    /// Whether keys begin with the ids of schemas. The first that looks so decides that for good: a key that is decoded
    /// at one time and taken as bytes at another would have two rows.
    pub has_key_ids: Option<bool>,
    pub key_places: KeyPositions,
    pub rules: RecordRules,
    /// Whether the table's schema may have changed since this was reset.
    pub has_fitted: bool,
    /// Whether a key has come since this was reset that does not find the rows of earlier keys.
    pub has_changed_key: bool,
    /// Whether a key with other types than before has come since this was reset.
    pub has_altered_key: bool,
    /// The last record's change event. The caller takes it.
    pub event: Option<ChangeEvent>,
    /// The ids that the keys of change events without a schema would have with their times in other units. The caller
    /// takes them.
    pub rescaled_ids: Vec<RowId>,
    /// For the fields whose columns are to take their names at the next commit, the ids of those. The caller takes them.
    pub current_columns: BTreeMap<String, i32>,
    /// The layout of the last row of a snapshot.
    snapshot_layout: Option<(usize, bool)>,
    /// The memory of the last record's values, if the process has a memory limit.
    pub decoded_bytes: usize,
    json: JsonConverter,
    inference: ColumnInference,
    /// The result of [`Registry::json_schema`] for the current records.
    json_schema: Option<Option<SchemaKey>>,
    codecs: BTreeMap<SchemaKey, Arc<Codec>>,
    layouts: BTreeMap<(usize, bool), ColumnLayout>,
}

impl RecordTranslator {
    /// The caller fills in the public fields of a table that exists.
    pub(crate) fn new(mode: Mode, infers_columns: bool, rules: RecordRules) -> RecordTranslator {
        RecordTranslator {
            mode,
            infers_columns: infers_columns || rules.infers_columns,
            is_typed: None,
            has_key_ids: None,
            key_places: KeyPositions::default(),
            rules,
            has_fitted: false,
            has_changed_key: false,
            has_altered_key: false,
            event: None,
            rescaled_ids: Vec::new(),
            current_columns: BTreeMap::new(),
            snapshot_layout: None,
            decoded_bytes: 0,
            json: JsonConverter::new(true),
            inference: ColumnInference::default(),
            json_schema: None,
            codecs: BTreeMap::new(),
            layouts: BTreeMap::new(),
        }
    }

    /// Announces the records that are translated next.
    pub(crate) fn prepare(&mut self, records: &[ConsumedRecord]) {
        // A producer may have registered a later version just before it wrote them.
        self.json_schema = None;
        let mut values = records.iter().filter_map(|record| record.value.as_ref());
        if self.infers_columns {
            self.inference
                .look_ahead(values.take(LOOKAHEAD).cloned().collect());
        } else if self.is_typed != Some(true)
            && let Some(value) = values.next_back()
        {
            self.rules.has_plain_json = raw::text_of(value).is_ok_and(|text| text.starts_with('{'));
        }
    }

    /// Drops the values that [`Self::prepare`] has kept. No permit counts them once their records are applied.
    pub(crate) fn release_records(&mut self) {
        self.inference.look_ahead(Vec::new());
    }

    /// Whether members of plain JSON get columns.
    pub(crate) fn infers_columns(&self) -> bool {
        self.infers_columns
    }

    /// Whether `klamm.table.infer.columns` would give the table more columns.
    pub(crate) fn can_infer_columns(&self) -> bool {
        self.rules.has_plain_json && self.is_typed == Some(false) && !self.infers_columns
    }

    /// Lets the next key have any shape, as the table has no rows.
    pub(crate) fn forget_key_shape(&mut self) {
        self.rules.key_shape = None;
        self.layouts
            .values_mut()
            .for_each(|layout| layout.unit_changes = None);
    }

    /// Adds the columns that the record needs to `schema`.
    ///
    /// # Errors
    /// If the registry is unavailable, or there is no memory for the values. The table must then be opened again.
    pub(crate) fn translate(
        &mut self,
        record: &ConsumedRecord,
        schema: &mut Column,
        registry: &mut dyn Registry,
    ) -> Result<RowChange, String> {
        if self.layouts.len() + self.codecs.len() > SCHEMAS_MAX {
            self.layouts.clear();
            self.snapshot_layout = None;
            self.codecs.clear();
        }
        loop {
            let mut meter = ValueMeter::new(value_check());
            let change = meter.measure_call(|| self.change(record, schema, registry));
            // A reject would make the rows depend on the memory limit.
            let change = change.map_err(|reason| {
                format!(
                    "record {}-{} at offset {}: {reason}",
                    record.topic, record.partition, record.offset
                )
            })?;
            self.decoded_bytes = meter.charged_bytes();
            return match change {
                Ok(change) => Ok(change),
                // Each round gives one more field its second column.
                Err(TranslateError::NeedsColumn) => continue,
                Err(TranslateError::Mismatch(reason)) => Ok(RowChange::Reject(reason)),
                Err(TranslateError::Unavailable(reason)) => Err(reason),
            };
        }
    }

    fn change(
        &mut self,
        record: &ConsumedRecord,
        schema: &mut Column,
        registry: &mut dyn Registry,
    ) -> Result<RowChange, TranslateError> {
        let key = match self.decode(record, true, schema, registry) {
            // With upserts, its bytes would not find the row of the decoded key.
            Err(TranslateError::Mismatch(_)) if self.mode == Mode::Append => None,
            key => key?,
        };
        let mut value = self.value(record, schema, registry)?;
        let keeps_bytes = self.is_typed == Some(false) && record.value.is_some();
        let mut id = None;
        if self.mode == Mode::Upsert {
            let value_schema = match &value {
                RecordValue::Typed(decoded) => Some(decoded.schema),
                _ => None,
            };
            self.event = self.open_envelope(&mut value)?;
            match self.event {
                Some(event) if event.op == b't' => return Ok(RowChange::Truncate(event)),
                Some(event) if event.op == b'm' => return Ok(RowChange::Nothing),
                _ => {}
            }
            let op = self.event.map(|event| event.op);
            match &key {
                Some(key) => self.check_key(key.schema, value_schema, schema, record.timestamp_ms),
                None if op.is_some() => self.check_plain_key(record, op == Some(b'c')),
                None => {}
            }
            let found = self.id_of(record, key.as_ref())?.ok_or_else(|| {
                TranslateError::Mismatch("the record has no key, which klamm.table=upsert needs".to_owned())
            })?;
            match &value {
                RecordValue::Null => return Ok(RowChange::Delete(found)),
                // Connect's converter also takes this text for a tombstone.
                RecordValue::Json("null") if !keeps_bytes => return Ok(RowChange::Delete(found)),
                RecordValue::Typed(decoded) if decoded.value.is_null() => {
                    return Ok(RowChange::Delete(found));
                }
                _ => id = Some(found),
            }
        }
        charge_items::<Value>(schema.children.len())
            .map_err(|refused| TranslateError::Unavailable(refused.into()))?;
        let mut row = Vec::with_capacity(schema.children.len());
        row.push(kafka_column(record, id));
        let mut unchanged = Vec::new();
        let mut plain = None;
        match value {
            RecordValue::Typed(mut decoded) if !decoded.value.is_null() => {
                let rest = decoded.rest.take();
                self.fill_columns(decoded, schema, &mut row, &mut unchanged)?;
                self.has_fitted |= rest.is_some_and(|rest| plain_json::put_rest(&rest, schema, &mut row));
            }
            RecordValue::Object(members) => plain = Some(members),
            RecordValue::Json(text) if !keeps_bytes => {
                self.has_fitted |= plain_json::put_rest(text, schema, &mut row);
            }
            _ => {}
        }
        if let Some(key) = key {
            self.fill_columns(key, schema, &mut row, &mut unchanged)?;
        }
        // The bytes come first, so that they get the name `value`, and not a member of that name.
        if keeps_bytes {
            let at = self.bytes_column(schema);
            set(
                &mut row,
                at,
                record.value.clone().map_or(Value::Null, Value::Bytes),
            );
        }
        if let Some(members) = plain {
            self.has_fitted |= self.inference.fill(members, schema, &mut row);
            self.rules.has_inferred_columns = true;
            self.rules.has_mismatches |= self.inference.has_mismatches;
            if self.mode == Mode::Upsert {
                unchanged.extend((1..row.len()).filter(|at| is_unchanged(&row[*at])));
            }
        }
        Ok(match id {
            Some(id) => RowChange::Upsert(id, row, unchanged),
            None => RowChange::Append(row),
        })
    }

    fn bytes_column(&mut self, schema: &mut Column) -> usize {
        let is_bytes = |column: &Column| column.holds("value") && column.kind == Type::Binary;
        schema.children.iter().position(is_bytes).unwrap_or_else(|| {
            let mut last = schema.last_id();
            let at = Column::leaf("value", Type::Binary).append_to(&mut schema.children, &[KAFKA, KEY]);
            schema.number(&mut last);
            self.has_fitted = true;
            at
        })
    }

    /// Replaces Debezium's envelope by its row, and returns its event. `None` for any other value.
    fn open_envelope(&self, value: &mut RecordValue<'_>) -> Result<Option<ChangeEvent>, TranslateError> {
        let (event, has_row) = match value {
            RecordValue::Typed(decoded) => {
                let layout = &self.layouts[&decoded.schema];
                let (Some((after, op)), Value::Struct(parts)) = (layout.envelope, &mut decoded.value) else {
                    return Ok(None);
                };
                let op = match &parts[op] {
                    Value::String(op) => op.as_str(),
                    _ => "u",
                };
                let event = layout.source.event(op, parts);
                decoded.value = std::mem::take(&mut parts[after]);
                (event, !decoded.value.is_null())
            }
            RecordValue::Object(members) => {
                let Some((event, after)) = debezium::plain_envelope(members) else {
                    return Ok(None);
                };
                *value = raw::members(after).map_or(RecordValue::Json(after), RecordValue::Object);
                (event, after != "null")
            }
            _ => return Ok(None),
        };
        if event.op == b'd' {
            *value = RecordValue::Null;
        } else if !has_row && !matches!(event.op, b't' | b'm') {
            return Err(TranslateError::Mismatch("the change has no `after`".to_owned()));
        }
        Ok(Some(event))
    }

    /// Compares the first key of a schema with the table's earlier keys.
    fn check_key(
        &mut self,
        key: (usize, bool),
        value: Option<(usize, bool)>,
        schema: &Column,
        timestamp_ms: i64,
    ) {
        let layout = &self.layouts[&key];
        let (None, Some(new)) = (&layout.unit_changes, &layout.key_shape) else {
            return;
        };
        // A column that replaces another looks like a renamed one, apart from its position: PostgreSQL adds columns
        // only at the end. Other databases add them anywhere, so their events cannot show a rename.
        let value = value.map(|value| &self.layouts[&value]);
        let row = value.filter(|value| value.is_from_postgres);
        let row = row.and_then(|row| row.fields.as_deref().ok()).unwrap_or_default();
        let is_known = |name: &str| schema.children.iter().any(|column| column.holds(name));
        let is_rename = |old: &str, new: &str| {
            let mut from_new = row.iter().skip_while(|field| field.name != new);
            row.iter().all(|field| field.name != old)
                && !is_known(new)
                && from_new.any(|field| is_known(&field.name))
        };
        let types = std::mem::replace(&mut self.rules.key_types, layout.key_types.clone());
        self.has_altered_key |= !types.is_empty() && types != layout.key_types;
        let mut new = new.clone();
        new.since_ms = timestamp_ms;
        let known = self.rules.key_shape.get_or_insert_with(|| new.clone());
        let changes = known.accept(&new, &is_rename);
        if changes.is_none() {
            self.change_key(new);
        }
        let layout = self.layouts.get_mut(&key).expect("decoding has added it");
        layout.unit_changes = Some(changes.unwrap_or_default());
    }

    /// The same for the key of a change event, if it is JSON without a schema.
    fn check_plain_key(&mut self, record: &ConsumedRecord, is_insert: bool) {
        let text = record
            .key
            .as_deref()
            .and_then(|key| std::str::from_utf8(key).ok());
        let text = text.filter(|text| text.starts_with('{'));
        let Some((text, members)) = text.zip(text.and_then(raw::members)) else {
            return;
        };
        if !is_insert {
            let others = in_other_time_units(text, &members);
            (self.rescaled_ids).extend(others.iter().map(|key| row_id::from_bytes(key.as_bytes())));
        }
        // A null says nothing about its type.
        if members.iter().any(|(_, text)| *text == "null") {
            return;
        }
        let new = KeyShape::of_plain(&members);
        // The id is that of the bytes, so even the order of the members counts.
        if *self.rules.key_shape.get_or_insert_with(|| new.clone()) != new {
            self.change_key(new);
        }
    }

    fn change_key(&mut self, new: KeyShape) {
        self.forget_key_shape();
        (self.rules.key_shape, self.has_changed_key) = (Some(new), true);
    }

    /// `None` for a record without a key.
    fn id_of(
        &mut self,
        record: &ConsumedRecord,
        key: Option<&DecodedValue>,
    ) -> Result<Option<RowId>, TranslateError> {
        let Some(key) = key else {
            return Ok(record.key.as_deref().map(row_id::from_bytes));
        };
        let layout = self.layouts.get_mut(&key.schema).expect("decoding has added it");
        Ok(match layout.encoding {
            _ if key.value.is_null() => None,
            KeyEncoding::Json => row_id::from_json_key(&key.body),
            KeyEncoding::Protobuf => Some(row_id::from_protobuf(&key.body)),
            KeyEncoding::Value | KeyEncoding::Bytes => {
                if layout.positions.len() < layout.names.len() {
                    layout.positions = self
                        .key_places
                        .of(&layout.names)
                        .map_err(TranslateError::Mismatch)?;
                }
                let mut converted = None;
                for change in layout.unit_changes.iter().flatten() {
                    change.apply(converted.get_or_insert_with(|| key.value.clone()));
                }
                let value = converted.as_ref().unwrap_or(&key.value);
                Some(row_id::from_value(value, &layout.positions, &layout.scales))
            }
        })
    }

    fn value<'a>(
        &mut self,
        record: &'a ConsumedRecord,
        schema: &Column,
        registry: &mut dyn Registry,
    ) -> Result<RecordValue<'a>, TranslateError> {
        let Some(content) = &record.value else {
            return Ok(RecordValue::Null);
        };
        if self.is_typed == Some(false) {
            let inferred = self.infers_columns.then(|| parse_plain(content)).flatten();
            return Ok(inferred.unwrap_or(RecordValue::Bytes));
        }
        self.rules.infers_columns = self.infers_columns;
        let value = match self.decode(record, false, schema, registry) {
            Ok(Some(decoded)) => Ok(RecordValue::Typed(decoded)),
            Ok(None) => self.plain_value(content, schema, registry),
            Err(error) => Err(error),
        };
        if self.is_typed.is_none() {
            self.is_typed = match &value {
                Ok(_) => Some(true),
                Err(TranslateError::Mismatch(_)) => Some(
                    self.infers_columns
                        || registry.has_subject(false).map_err(TranslateError::Unavailable)?,
                ),
                Err(_) => None,
            };
        }
        match self.is_typed {
            Some(false) => Ok(RecordValue::Bytes),
            _ => value,
        }
    }

    /// Reads a value that names no schema: with the JSON Schema of its topic, or without one.
    fn plain_value<'a>(
        &mut self,
        content: &'a Bytes,
        schema: &Column,
        registry: &mut dyn Registry,
    ) -> Result<RecordValue<'a>, TranslateError> {
        let named = match self.json_schema {
            Some(named) => named,
            None => *(self.json_schema).insert(registry.json_schema().map_err(TranslateError::Unavailable)?),
        };
        let mut mismatch = None;
        if let Some(named) = named {
            match self.decode_named(named, content.clone(), false, schema, registry) {
                Ok(decoded) => return Ok(RecordValue::Typed(decoded)),
                Err(error @ TranslateError::Mismatch(_)) => mismatch = Some(error),
                Err(error) => return Err(error),
            }
        }
        let advice = match parse_plain(content) {
            Some(value) if self.infers_columns => return Ok(value),
            Some(_) => {
                "it is plain JSON. Register a JSON Schema under the topic's subject, or set klamm.table.infer.columns=true"
            }
            None => "it is no JSON, it does not begin with the id of a schema, and no header names one",
        };
        Err(mismatch
            .unwrap_or_else(|| TranslateError::Mismatch(format!("the value has no schema: {advice}"))))
    }

    /// `None` for a key or value that is absent, or has no schema.
    fn decode(
        &mut self,
        record: &ConsumedRecord,
        is_key: bool,
        schema: &Column,
        registry: &mut dyn Registry,
    ) -> Result<Option<DecodedValue>, TranslateError> {
        let (content, header) = match is_key {
            true => (&record.key, frame::KEY_HEADER),
            false => (&record.value, frame::VALUE_HEADER),
        };
        let Some(content) = content else { return Ok(None) };
        let header = frame::header(&record.headers, header);
        match frame::split(content, header) {
            // A key that is a number in binary begins like the id of a schema.
            Some(_) if is_key && header.is_none() && !self.expects_key_ids(registry)? => Ok(None),
            Some((named, body)) => self.decode_named(named, body, is_key, schema, registry).map(Some),
            None if may_be_envelope(content) => self.decode_envelope(content, is_key),
            None => Ok(None),
        }
    }

    fn decode_named(
        &mut self,
        named: SchemaKey,
        body: Bytes,
        is_key: bool,
        columns: &Column,
        registry: &mut dyn Registry,
    ) -> Result<DecodedValue, TranslateError> {
        let codec = match self.codecs.get(&named) {
            Some(codec) => Arc::clone(codec),
            None => self.load_codec(named, (&body, is_key), columns, registry)?,
        };
        let (schema, value) = codec.decode(&body).map_err(|fault| {
            TranslateError::Mismatch(format!(
                "the {} does not fit schema {named}: {fault}",
                part_name(is_key)
            ))
        })?;
        let address = (std::ptr::from_ref(schema).addr(), is_key);
        if !self.layouts.contains_key(&address) {
            let mut layout = self.layout(codec.mapping(), schema, is_key, Some(codec.language()));
            layout._owner.0 = Some(Arc::clone(&codec));
            self.layouts.insert(address, layout);
        }
        Ok(DecodedValue {
            value,
            schema: address,
            // The column `_kafka` has all bytes of a key.
            rest: (!is_key).then(|| codec.undeclared(&body)).flatten(),
            body,
        })
    }

    /// Decodes Connect's JSON with `schema` and `payload`. `None` for other text.
    fn decode_envelope(
        &mut self,
        content: &Bytes,
        is_key: bool,
    ) -> Result<Option<DecodedValue>, TranslateError> {
        let (schema, value) = match self.json.read(Some(content)) {
            Ok(read) => (read.schema, read.value),
            Err(why) if !is_key && is_envelope(content) => {
                return Err(TranslateError::Mismatch(format!(
                    "the value does not fit its schema: {why:.300}"
                )));
            }
            Err(_) => return Ok(None),
        };
        let Some(schema) = schema else { return Ok(None) };
        let address = (Arc::as_ptr(&schema).addr(), is_key);
        if !self.layouts.contains_key(&address) {
            let mut layout = self.layout(&SchemaMapping::plain(Arc::clone(&schema)), &schema, is_key, None);
            layout._owner.1 = Some(schema);
            self.layouts.insert(address, layout);
        }
        Ok(Some(DecodedValue {
            value,
            schema: address,
            body: Bytes::new(),
            rest: None,
        }))
    }

    fn layout(
        &self,
        mapping: &SchemaMapping,
        schema: &Schema,
        is_key: bool,
        language: Option<SchemaType>,
    ) -> ColumnLayout {
        if is_key {
            return ColumnLayout::of_key(mapping, schema, language);
        }
        let envelope = debezium::envelope(
            mapping,
            mapping.resolve(schema),
            self.rules.finds_envelope_by_names,
        );
        let envelope = envelope.filter(|_| self.mode == Mode::Upsert);
        ColumnLayout::of_value(mapping, schema, envelope, self.infers_columns)
    }

    fn expects_key_ids(&mut self, registry: &mut dyn Registry) -> Result<bool, TranslateError> {
        if self.has_key_ids.is_none() {
            self.has_key_ids = Some(registry.has_subject(true).map_err(TranslateError::Unavailable)?);
        }
        Ok(self.has_key_ids == Some(true))
    }

    /// Gets the codec for a key or value, if the table may show its schema.
    fn load_codec(
        &mut self,
        named: SchemaKey,
        (body, is_key): (&Bytes, bool),
        columns: &Column,
        registry: &mut dyn Registry,
    ) -> Result<Arc<Codec>, TranslateError> {
        let codec = registry.codec(named).map_err(TranslateError::Unavailable)?;
        let codec = codec
            .ok_or_else(|| TranslateError::Mismatch(format!("the registry has no usable schema {named}")))?;
        let codec = codec.in_microseconds().map_or(codec, Arc::new);
        // 0.2.0 has not noted subjects. But the table has the columns of every schema that it has used.
        let has_columns = || {
            let (schema, _) = codec.decode(body).ok()?;
            let (layout, mut grown) = (
                self.layout(codec.mapping(), schema, is_key, None),
                columns.clone(),
            );
            IcebergShape::fit(&mut layout.fields.ok()?, &mut grown, is_key).ok()?;
            (grown.last_id() == columns.last_id()).then_some(())
        };
        let used = match registry.access(named).map_err(TranslateError::Unavailable)? {
            SchemaAccess::Granted => Vec::new(),
            SchemaAccess::Unchecked(subjects) => subjects,
            SchemaAccess::Denied(subjects)
                if subjects.iter().any(|one| self.rules.subjects.contains(one)) =>
            {
                Vec::new()
            }
            SchemaAccess::Denied(subjects)
                if self.rules.finds_envelope_by_names && has_columns().is_some() =>
            {
                subjects
            }
            SchemaAccess::Denied(_) => {
                // The table must not fall back to bytes for good, without a reject that names the remedy.
                if !is_key && self.is_typed.is_none() && codec.decode(body).is_ok() {
                    self.is_typed = Some(true);
                }
                return Err(TranslateError::Mismatch(format!(
                    "schema {named} is under no subject of this topic: register it there, or have an administrator \
                     add its subject to klamm.table.shared.subjects"
                )));
            }
        };
        let capacity_left = SUBJECTS_MAX.saturating_sub(self.rules.subjects.len());
        self.rules.subjects.extend(used.into_iter().take(capacity_left));
        self.codecs.insert(named, Arc::clone(&codec));
        Ok(codec)
    }

    /// Puts a key or value into its columns.
    fn fill_columns(
        &mut self,
        decoded: DecodedValue,
        schema: &mut Column,
        row: &mut Vec<Value>,
        unchanged: &mut Vec<usize>,
    ) -> Result<(), TranslateError> {
        let is_key = decoded.schema.1;
        let unfit = |fault| {
            TranslateError::Mismatch(format!(
                "the {} does not fit the table: {fault}",
                part_name(is_key)
            ))
        };
        let layout = self
            .layouts
            .get_mut(&decoded.schema)
            .expect("decoding has added it");
        let fields = layout.fields.as_mut().map_err(|fault| unfit(fault.clone()))?;
        // The columns with later ids have the source's present types.
        let mut current_after = None;
        if !layout.is_fitted {
            current_after = Some(schema.last_id());
            if let Err(fault) = IcebergShape::fit(fields, schema, is_key) {
                // Its fields may ask for a second column that later records do not need.
                self.layouts.remove(&decoded.schema);
                return Err(unfit(fault));
            }
            (layout.is_fitted, self.has_fitted) = (true, true);
        }
        if self.mode == Mode::Upsert && !is_key {
            // A snapshot replaces all rows, also if the source has returned to a type that has a column.
            let is_snapshot = self.event.is_some_and(|event| event.op == b'r');
            if is_snapshot && self.snapshot_layout.replace(decoded.schema) != Some(decoded.schema) {
                current_after = Some(0);
            }
            if let Some(last_id) = current_after {
                let ids = fields
                    .iter()
                    .map(|field| (field.name.clone(), schema.children[field.at].id));
                self.current_columns.extend(ids.filter(|(_, id)| *id > last_id));
            }
        }
        let values = match decoded.value {
            Value::Struct(values) if layout.is_spread => values,
            value => vec![value],
        };
        for (field, value) in fields.iter_mut().zip(values) {
            if self.mode == Mode::Upsert && is_unchanged(&value) {
                unchanged.push(field.at);
                continue;
            }
            match field.put(value, row) {
                Ok(()) => {}
                Err(ConvertError::Unfit(fault)) => return Err(unfit(fault)),
                Err(ConvertError::NeedsColumn) => {
                    layout.is_fitted = false;
                    return Err(TranslateError::NeedsColumn);
                }
            }
        }
        Ok(())
    }
}

fn part_name(is_key: bool) -> &'static str {
    if is_key { "key" } else { "value" }
}

/// `None` if the bytes are no JSON.
fn parse_plain(content: &[u8]) -> Option<RecordValue<'_>> {
    let text = std::str::from_utf8(content).ok()?.trim_start_matches('\u{feff}');
    match raw::members(text) {
        Some(members) => Some(RecordValue::Object(members)),
        None => raw::text_of(content).ok().map(RecordValue::Json),
    }
}

/// A quick test, which spares most plain JSON the attempt to read it as Connect's envelope.
fn may_be_envelope(content: &[u8]) -> bool {
    let content = content.strip_prefix("\u{feff}".as_bytes()).unwrap_or(content);
    let first = content
        .trim_ascii_start()
        .strip_prefix(b"{")
        .map(<[u8]>::trim_ascii_start);
    first.is_some_and(|first| first.starts_with(b"\"schema\"") || first.starts_with(b"\"payload\""))
}

/// Whether JSON has only `payload` and a `schema` of Connect.
fn is_envelope(content: &[u8]) -> bool {
    let members = raw::text_of(content)
        .ok()
        .and_then(raw::members)
        .unwrap_or_default();
    let schema = raw::member_of(&members, "schema").and_then(raw::members);
    members.len() == 2
        && raw::member_of(&members, "payload").is_some()
        && schema.is_some_and(|schema| raw::member_of(&schema, "type").is_some())
}

/// The value of the column `_kafka`.
pub(crate) fn kafka_column(record: &ConsumedRecord, id: Option<RowId>) -> Value {
    // Copies, as a slice would keep the whole record in memory, which may be far larger than its row.
    let bytes = |bytes: &Option<Bytes>| {
        bytes
            .as_deref()
            .map_or(Value::Null, |bytes| Value::Bytes(Bytes::copy_from_slice(bytes)))
    };
    let headers = record.headers.iter();
    let headers = headers.map(|(name, value)| Value::Struct(vec![Value::text(name), bytes(value)]));
    let time = record
        .timestamp_ms
        .checked_mul(1000)
        .filter(|_| record.timestamp_ms != -1);
    Value::Struct(vec![
        Value::Int(record.partition.into()),
        Value::Int(record.offset),
        time.map_or(Value::Null, Value::Int),
        Value::Array(headers.collect()),
        bytes(&record.key),
        id.map_or(Value::Null, |id| {
            Value::Bytes(Bytes::copy_from_slice(&id.to_be_bytes()[..ID_BYTES]))
        }),
    ])
}

/// The id in a row of a table with upserts.
pub(crate) fn id_in(row: &[Value]) -> Option<RowId> {
    match row.first()? {
        Value::Struct(kafka) => match kafka.last()? {
            Value::Bytes(id) => Some(id_of(id)),
            _ => None,
        },
        _ => None,
    }
}
