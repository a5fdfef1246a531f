//! A table's records, with Debezium's keys and envelopes. Pure.
//!
//! ```text
//! key     the columns of the primary key · if they are not exact: __exact_key
//! value   before · after · source · transaction · op (r read, c create, u update, d delete, t truncate) · ts_ms ...
//! ```

use std::collections::BTreeSet;
use std::sync::{Arc, Once, OnceLock};

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::{Data, Field, Kind, Record, Schema, SourceNotice, Value};
use klamm_connect_runtime::topic_warnings::SKIPPED_TRUNCATION;
use klamm_protocol::Str;

use super::inexact_key::{EXACT_KEY, InexactValue};
use super::types::TypeMapping;
use crate::jdbc::TableId;

/// The settings for topics, schemas and change events that all tables of a connector share.
#[derive(Clone, Debug, Default)]
pub(crate) struct EnvelopeOptions {
    /// `topic.prefix`.
    pub prefix: String,
    /// How columns are mapped.
    pub mapping: TypeMapping,
    /// `tombstones.on.delete`.
    pub tombstones: bool,
    /// `topic.delimiter`.
    pub delimiter: String,
    /// Whether the names of schemas, and those of fields, are made valid for Avro.
    pub adjusts_schemas: bool,
    pub adjusts_fields: bool,
    /// `skip.messages.without.change`.
    pub skips_unchanged: bool,
    /// Whether a value that its schema cannot hold becomes null.
    pub nulls_invalid_values: bool,
    /// `skipped.operations`.
    pub skipped: Vec<String>,
    /// Whether rows with NULL in their unique index, or with inexact keys, share a key, as in 0.2.0 and in Debezium.
    pub shares_keys: bool,
    /// The warning about the first key that its fields could not hold exactly.
    pub inexact_key_warning: OnceLock<String>,
}

impl EnvelopeOptions {
    /// Whether records of an operation are left out.
    pub(crate) fn skips(&self, operation: &str) -> bool {
        self.skipped.iter().any(|skipped| skipped == operation)
    }

    /// The topic with these parts in its name.
    pub(crate) fn topic(&self, parts: &[&str]) -> String {
        let is_invalid = |c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c);
        parts.join(&self.delimiter).replace(is_invalid, "_")
    }

    /// The notice that a table has lost rows for which its topic gets no delete record.
    pub(crate) fn stale_rows(&self, table: &TableId, cause: &str) -> Record {
        let topic = self.topic(&[&self.prefix, &table.schema, &table.name]);
        SourceNotice::StaleRows(cause.to_owned()).for_topic(topic.into())
    }
}

/// Makes a name valid for Avro. The characters in `also` are kept too.
fn adjusted(name: &str, also: &str) -> String {
    let start = if name.starts_with(|c: char| c.is_ascii_digit()) {
        "_"
    } else {
        ""
    };
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && !also.contains(c), "_");
    format!("{start}{name}")
}

pub(crate) fn plain(kind: Kind, optional: bool) -> Arc<Schema> {
    Arc::new(Schema::new(kind).optional(optional))
}

/// One of Debezium's structs, with fields `(name, kind, whether it may be null)`.
pub(crate) fn structure(name: &str, fields: &[(&str, Kind, bool)]) -> Schema {
    let fields = fields
        .iter()
        .map(|(name, kind, optional)| ((*name).to_owned(), plain(kind.clone(), *optional)));
    Schema::of_fields(fields).named(name).versioned(1)
}

/// The schema of `source`: the fields that all of Debezium's connectors have, and then the connector's `own`.
pub(crate) fn source_schema(connector: &str, own: &[(&str, Kind, bool)]) -> Arc<Schema> {
    use Kind::{Int64, String as Text};
    let common = [
        ("version", Text, false),
        ("connector", Text, false),
        ("name", Text, false),
        ("ts_ms", Int64, false),
        ("snapshot", Text, true),
        ("db", Text, false),
        ("sequence", Text, true),
        ("ts_us", Int64, true),
        ("ts_ns", Int64, true),
    ];
    let name = format!("io.debezium.connector.{connector}.Source");
    let mut schema = structure(&name, &[&common, own].concat());
    let allowed = "true,first,first_in_data_collection,last_in_data_collection,last,false,incremental";
    let mut snapshot = Schema::logical(Kind::String, "io.debezium.data.Enum").with("allowed", allowed);
    snapshot.optional = true;
    snapshot.default = Some(Value::text("false"));
    if let Kind::Struct(fields) = &mut schema.kind {
        fields[SNAPSHOT].schema = Arc::new(snapshot);
    }
    Arc::new(schema)
}

/// The index of `snapshot` in `source`.
const SNAPSHOT: usize = 4;

fn envelope_schema(topic: &str, row: &Arc<Schema>, source: Arc<Schema>) -> Schema {
    let transaction = structure(
        "event.block",
        &[
            ("id", Kind::String, false),
            ("total_order", Kind::Int64, false),
            ("data_collection_order", Kind::Int64, false),
        ],
    );
    let time = || plain(Kind::Int64, true);
    let fields = [
        ("before", Arc::clone(row)),
        ("after", Arc::clone(row)),
        ("source", source),
        ("transaction", Arc::new(transaction.optional(true))),
        ("op", plain(Kind::String, false)),
        ("ts_ms", time()),
        ("ts_us", time()),
        ("ts_ns", time()),
    ];
    let fields = fields.map(|(name, schema)| (name.to_owned(), schema));
    Schema::of_fields(fields)
        .named(format!("{topic}.Envelope"))
        .versioned(2)
}

/// The `source` and the `transaction` of a change; `None` for a tombstone.
pub(crate) fn source_and_transaction(record: &mut Record) -> Option<(&mut [Value], &mut Value)> {
    match &mut record.value.value {
        Value::Struct(envelope) => match &mut envelope[..] {
            [_, _, Value::Struct(source), transaction, ..] => Some((source, transaction)),
            _ => None,
        },
        _ => None,
    }
}

/// The new row of a change; `None` if it has none.
pub(crate) fn after(record: &mut Record) -> Option<&mut Value> {
    match &mut record.value.value {
        Value::Struct(envelope) => envelope.get_mut(1).filter(|row| !row.is_null()),
        _ => None,
    }
}

/// Sets `source.snapshot`.
pub(crate) fn set_snapshot(record: &mut Record, marker: &'static str) {
    if let Some((source, _)) = source_and_transaction(record) {
        source[SNAPSHOT] = Value::String(Str::from_static(marker));
    }
}

/// Where a change comes from, and when it was read.
#[derive(Clone, Debug)]
pub(crate) struct ChangeMetadata {
    pub source: Value,
    /// In microseconds since 1970.
    pub now_us: i64,
}

/// The names and schemas of columns.
pub(crate) type Fields = Vec<(String, Arc<Schema>)>;

/// Builds the change events of one table.
#[derive(Debug)]
pub(crate) struct EnvelopeBuilder {
    /// `None` for a table without a key.
    key: Option<Arc<Schema>>,
    /// The schema of keys with [`EXACT_KEY`].
    exact_key: Arc<Schema>,
    /// `SCHEMA.TABLE`.
    table: String,
    value: Arc<Schema>,
    topic: Str,
    pub naming: Arc<EnvelopeOptions>,
    shared_key_warning: Once,
}

impl EnvelopeBuilder {
    /// # Errors
    /// [`ConnectError::Config`] if two columns would share a field.
    pub(crate) fn new(
        naming: &Arc<EnvelopeOptions>,
        (schema, table): (&str, &str),
        source: Arc<Schema>,
        key: Fields,
        row: Fields,
    ) -> Result<EnvelopeBuilder, ConnectError> {
        let topic = naming.topic(&[&naming.prefix, schema, table]);
        let called = match naming.adjusts_schemas {
            true => adjusted(&topic, "."),
            false => topic.clone(),
        };
        let structure = |mut fields: Fields, suffix: &str| {
            if naming.adjusts_fields {
                for (name, _) in &mut fields {
                    *name = adjusted(name, "");
                }
            }
            let mut names = BTreeSet::new();
            if let Some((name, _)) = fields.iter().find(|(name, _)| !names.insert(name)) {
                return Err(ConnectError::Config(format!(
                    "table {schema}.{table}: two columns would become the field {name}"
                )));
            }
            Ok(Schema::of_fields(fields).named(format!("{called}.{suffix}")))
        };
        let row = Arc::new(structure(row, "Value")?.optional(true));
        let key = structure(key, "Key")?;
        let own = key.fields().iter();
        let own = own.map(|field| (field.name.clone(), Arc::clone(&field.schema)));
        // An optional field keeps both schemas compatible in a registry.
        let exact_key = Schema::of_fields(own.chain([(EXACT_KEY.to_owned(), plain(Kind::String, true))]));
        Ok(EnvelopeBuilder {
            key: (!key.fields().is_empty()).then(|| Arc::new(key)),
            exact_key: Arc::new(exact_key.named(format!("{called}.Key"))),
            table: format!("{schema}.{table}"),
            value: Arc::new(envelope_schema(&called, &row, source)),
            topic: topic.into(),
            naming: Arc::clone(naming),
            shared_key_warning: Once::new(),
        })
    }

    /// Whether every record has a key.
    pub(crate) fn has_keys(&self, is_unique_index: bool) -> bool {
        let allows_null = |key: &Schema| key.fields().iter().any(|field| field.schema.optional);
        self.key
            .as_deref()
            .is_some_and(|key| !is_unique_index || !allows_null(key))
    }

    /// The key with these values. NULL in a unique index identifies no row, so such a record has no key. `inexact` has
    /// the columns whose values have lost a part.
    pub(crate) fn key(
        &self,
        mut values: Vec<Value>,
        is_unique_index: bool,
        inexact: &[(&str, InexactValue)],
    ) -> Data {
        let shares_keys = self.naming.shares_keys;
        if let Some((column, value)) = inexact.first() {
            let warning = || value.loss.warning(&self.table, column, shares_keys);
            self.naming.inexact_key_warning.get_or_init(warning);
        }
        let has_null = is_unique_index && values.iter().any(Value::is_null);
        if has_null && shares_keys {
            self.shared_key_warning.call_once(|| {
                tracing::warn!(
                    "in the topic {}, rows with NULL in their unique index share a key; give the table a primary key, or \
                     set message.key.columns",
                    &*self.topic
                );
            });
        }
        match &self.key {
            Some(_) if has_null && !shares_keys => Data::default(),
            Some(_) if !inexact.is_empty() && !shares_keys => {
                let exact = inexact
                    .iter()
                    .map(|(column, value)| format!("{column}={}", value.text));
                values.push(Value::String(Vec::from_iter(exact).join(",").into()));
                Data::new(Arc::clone(&self.exact_key), Value::Struct(values))
            }
            Some(schema) => Data::new(Arc::clone(schema), Value::Struct(values)),
            None => Data::default(),
        }
    }

    /// Appends the records for an updated row. If the key has changed, the update becomes a delete and a create, also
    /// for the purposes of `skipped.operations`. The argument of `before` says whether the row is deleted.
    ///
    /// # Errors
    /// Those of `before` and `after`.
    pub(crate) fn update(
        &self,
        (old_key, key): (Option<Data>, Data),
        before: &dyn Fn(bool) -> Result<Value, ConnectError>,
        after: &dyn Fn() -> Result<Value, ConnectError>,
        stamp: ChangeMetadata,
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        if let Some(old_key) = old_key.filter(|old_key| !is_same(&old_key.value, &key.value)) {
            let from = records.len();
            if !self.naming.skips("d") {
                self.delete(old_key.clone(), before(true)?, stamp.clone(), records);
            }
            for record in &mut records[from..] {
                record
                    .headers
                    .push((Str::from_static("__debezium.newkey"), key.clone()));
            }
            if !self.naming.skips("c") {
                let mut created = self.record(key, "c", Value::Null, after()?, stamp);
                created
                    .headers
                    .push((Str::from_static("__debezium.oldkey"), old_key));
                records.push(created);
            }
        } else if !self.naming.skips("u") {
            let (after, before) = (after()?, before(false)?);
            if !self.naming.skips_unchanged || !is_same(&before, &after) {
                records.push(self.record(key, "u", before, after, stamp));
            }
        }
        Ok(())
    }

    /// Appends the delete event for a row, and its tombstone.
    pub(crate) fn delete(&self, key: Data, before: Value, stamp: ChangeMetadata, records: &mut Vec<Record>) {
        records.push(self.record(key.clone(), "d", before, Value::Null, stamp));
        if self.naming.tombstones && !key.value.is_null() {
            records.push(Record {
                topic: self.topic.clone(),
                key,
                ..Record::default()
            });
        }
    }

    /// Adds a notice of stale rows, unless these records have one for the table.
    pub(crate) fn add_notice(&self, cause: &str, records: &mut Vec<Record>) {
        let is_own_notice = |record: &Record| {
            matches!(record.notice.as_deref(), Some(SourceNotice::StaleRows(_))) && record.topic == self.topic
        };
        if !records.iter().any(is_own_notice) {
            records.push(SourceNotice::StaleRows(cause.to_owned()).for_topic(self.topic.clone()));
        }
    }

    /// Builds the truncate event for the table, or a notice of stale rows if such events are skipped.
    pub(crate) fn truncate(&self, stamp: ChangeMetadata) -> Record {
        match self.naming.skips("t") {
            true => SourceNotice::StaleRows(SKIPPED_TRUNCATION.to_owned()).for_topic(self.topic.clone()),
            false => self.record(Data::default(), "t", Value::Null, Value::Null, stamp),
        }
    }

    pub(crate) fn record(
        &self,
        key: Data,
        op: &'static str,
        before: Value,
        after: Value,
        stamp: ChangeMetadata,
    ) -> Record {
        let value = Value::Struct(vec![
            before,
            after,
            stamp.source,
            Value::Null,
            Value::String(Str::from_static(op)),
            Value::Int(stamp.now_us.div_euclid(1000)),
            Value::Int(stamp.now_us),
            Value::Int(stamp.now_us.saturating_mul(1000)),
        ]);
        Record {
            topic: self.topic.clone(),
            key,
            value: Data::new(Arc::clone(&self.value), value),
            ..Record::default()
        }
    }

    /// A column's value, or null in place of one that its schema cannot hold, where the settings allow that.
    ///
    /// # Errors
    /// Otherwise, that of `value`.
    pub(crate) fn or_null(
        &self,
        value: Result<Value, ConnectError>,
        schema: &Schema,
    ) -> Result<Value, ConnectError> {
        match value {
            Err(error @ ConnectError::Record(_))
                if self.naming.nulls_invalid_values && (schema.optional || schema.default.is_some()) =>
            {
                tracing::warn!("a value is left out: {error}");
                Ok(Value::Null)
            }
            value => value,
        }
    }
}

/// Equality as in Java, where NaN equals itself.
fn is_same(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Float(one), Value::Float(other)) => one.to_bits() == other.to_bits(),
        (Value::Struct(one), Value::Struct(other)) | (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| is_same(one, other))
        }
        _ => one == other,
    }
}

/// The heartbeat of a connector.
pub(crate) fn heartbeat(prefix: &str, topic: &str, now_ms: i64) -> Record {
    let schema = |name: &str, field: &str, kind| {
        let fields = vec![Field {
            name: field.to_owned(),
            schema: plain(kind, false),
        }];
        let name = format!("io.debezium.connector.common.{name}");
        Arc::new(Schema::new(Kind::Struct(fields)).named(name).versioned(1))
    };
    Record {
        topic: topic.into(),
        key: Data::new(
            schema("ServerNameKey", "serverName", Kind::String),
            Value::Struct(vec![Value::text(prefix)]),
        ),
        value: Data::new(
            schema("Heartbeat", "ts_ms", Kind::Int64),
            Value::Struct(vec![Value::Int(now_ms)]),
        ),
        ..Record::default()
    }
}
