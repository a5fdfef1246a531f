//! Converts rows to a table's records, with Debezium's keys and envelopes. Pure.
//!
//! ```text
//! key     the columns of the primary key
//! value   before · after · source · transaction · op (r read, c create, u update, d delete, t truncate) · ts_ms ...
//! ```

use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::Str;

use super::mapping::{Column, Mapping};
use super::pgoutput::{Before, Cell, Row};
use crate::ConnectError;
use crate::data::{Data, Field, Kind, Record, Schema, Value};
use crate::postgres::reading::Reading;

/// Data that all tables of a connector share.
#[derive(Clone, Debug)]
pub struct Naming {
    /// `topic.prefix`.
    pub prefix: String,
    /// The database.
    pub database: String,
    /// How columns are mapped.
    pub mapping: Mapping,
    /// `unavailable.value.placeholder`: replaces a large value that did not change.
    pub placeholder: String,
    /// `tombstones.on.delete`.
    pub tombstones: bool,
}

/// The origin of a change.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Origin {
    /// `None` for a change; otherwise the row's position in the snapshot.
    pub snapshot: Option<&'static str>,
    /// When it was committed, in microseconds since 1970.
    pub committed_us: i64,
    /// Its transaction.
    pub xid: Option<u32>,
    /// Its position in the write-ahead log.
    pub lsn: u64,
    /// The position of the last commit before it.
    pub last_commit_lsn: Option<u64>,
    /// For a transaction from another server: its position there, and the origin's name.
    pub replicated: Option<(u64, Str)>,
    /// The present time, in microseconds since 1970.
    pub now_us: i64,
}

/// A table, with its precomputed schemas.
#[derive(Debug)]
pub struct Table {
    /// The schema.
    pub schema: String,
    /// The name.
    pub name: String,
    columns: Vec<Column>,
    readings: Vec<Option<Reading>>,
    /// The indexes of the key's columns, in order.
    key: Vec<usize>,
    key_schema: Arc<Schema>,
    row_schema: Arc<Schema>,
    envelope: Arc<Schema>,
    topic: Str,
    naming: Arc<Naming>,
}

fn plain(kind: Kind, optional: bool) -> Arc<Schema> {
    Arc::new(Schema::new(kind).optional(optional))
}

/// One of Debezium's structs, with fields `(name, kind, whether it may be null)`.
fn structure(name: &str, fields: &[(&str, Kind, bool)]) -> Schema {
    let fields = fields
        .iter()
        .map(|(name, kind, optional)| ((*name).to_owned(), plain(kind.clone(), *optional)));
    Schema::of_fields(fields).named(name).versioned(1)
}

fn source_schema() -> Schema {
    use Kind::{Int64, String as Text};
    let mut schema = structure(
        "io.debezium.connector.postgresql.Source",
        &[
            ("version", Text, false),
            ("connector", Text, false),
            ("name", Text, false),
            ("ts_ms", Int64, false),
            ("snapshot", Text, true),
            ("db", Text, false),
            ("sequence", Text, true),
            ("ts_us", Int64, true),
            ("ts_ns", Int64, true),
            ("schema", Text, false),
            ("table", Text, false),
            ("txId", Int64, true),
            ("lsn", Int64, true),
            ("xmin", Int64, true),
            ("origin", Text, true),
            ("origin_lsn", Int64, true),
        ],
    );
    let allowed = "true,first,first_in_data_collection,last_in_data_collection,last,false,incremental";
    let mut snapshot = Schema::logical(Kind::String, "io.debezium.data.Enum").with("allowed", allowed);
    snapshot.optional = true;
    snapshot.default = Some(Value::text("false"));
    if let Kind::Struct(fields) = &mut schema.kind {
        fields[4].schema = Arc::new(snapshot);
    }
    schema
}

fn envelope_schema(topic: &str, row: &Arc<Schema>) -> Schema {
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
        ("source", Arc::new(source_schema())),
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

impl Table {
    /// Computes the schemas. `key` names the key's columns if they differ from the primary key.
    pub fn new(
        naming: &Arc<Naming>,
        schema: &str,
        name: &str,
        columns: Vec<Column>,
        key: Option<&[String]>,
    ) -> Table {
        let topic: String = format!("{}.{schema}.{name}", naming.prefix)
            .chars()
            .map(|c| {
                if c.is_ascii_alphanumeric() || "._-".contains(c) {
                    c
                } else {
                    '_'
                }
            })
            .collect();
        let mapped: Vec<_> = columns
            .iter()
            .map(|column| naming.mapping.field(column))
            .collect();
        let fields = columns.iter().zip(&mapped).filter_map(|(column, mapped)| {
            let (schema, _) = mapped.as_ref()?;
            Some((column.name.clone(), Arc::clone(schema)))
        });
        let row_schema = Schema::of_fields(fields)
            .named(format!("{topic}.Value"))
            .optional(true);
        let row_schema = Arc::new(row_schema);
        let key = match key {
            Some(names) => names
                .iter()
                .filter_map(|name| columns.iter().position(|column| column.name == *name))
                .collect(),
            None => {
                let mut key: Vec<usize> = (0..columns.len()).filter(|&at| columns[at].key > 0).collect();
                key.sort_by_key(|&at| columns[at].key);
                key
            }
        };
        let key: Vec<usize> = key
            .into_iter()
            .filter(|&at: &usize| mapped[at].is_some())
            .collect();
        let key_fields = key.iter().filter_map(|&at| {
            let (schema, _) = mapped[at].as_ref()?;
            Some((columns[at].name.clone(), Arc::clone(schema)))
        });
        Table {
            schema: schema.to_owned(),
            name: name.to_owned(),
            key_schema: Arc::new(Schema::of_fields(key_fields).named(format!("{topic}.Key"))),
            envelope: Arc::new(envelope_schema(&topic, &row_schema)),
            readings: mapped
                .into_iter()
                .map(|mapped| mapped.map(|(_, reading)| reading))
                .collect(),
            row_schema,
            key,
            columns,
            topic: topic.into(),
            naming: Arc::clone(naming),
        }
    }

    /// How its columns differ from those of an earlier form, in words.
    pub fn changes_since(&self, before: &Table) -> Vec<String> {
        let mut changes = Vec::new();
        for column in &self.columns {
            let Column { name, type_name, .. } = column;
            match before.columns.iter().find(|old| old.name == *name) {
                None => changes.push(format!("column {name} was added")),
                Some(old) if old.type_oid != column.type_oid => {
                    changes.push(format!(
                        "column {name} changed from {} to {type_name}",
                        old.type_name
                    ));
                }
                Some(old) if old != column => changes.push(format!("column {name} was altered")),
                Some(_) => {}
            }
        }
        let dropped = before
            .columns
            .iter()
            .filter(|old| self.columns.iter().all(|column| column.name != old.name));
        changes.extend(dropped.map(|old| format!("column {} was dropped", old.name)));
        changes
    }

    /// The columns that are part of the records, quoted for a query.
    pub fn column_list(&self) -> String {
        let names = self
            .columns
            .iter()
            .map(|column| crate::jdbc::quoted(&column.name));
        names.collect::<Vec<_>>().join(",")
    }

    /// A row from the snapshot.
    ///
    /// # Errors
    /// [`ConnectError::Record`] for a value that does not fit its schema.
    pub fn read(&self, row: &Row, origin: &Origin) -> Result<Record, ConnectError> {
        let after = self.row(row, None)?;
        Ok(self.record(self.key(row)?, "r", Value::Null, after, origin))
    }

    /// A new row.
    ///
    /// # Errors
    /// As [`Table::read`].
    pub fn insert(&self, row: &Row, origin: &Origin, records: &mut Vec<Record>) -> Result<(), ConnectError> {
        let after = self.row(row, None)?;
        records.push(self.record(self.key(row)?, "c", Value::Null, after, origin));
        Ok(())
    }

    /// An updated row. If the key has changed, the record with the old key is deleted.
    ///
    /// # Errors
    /// As [`Table::read`].
    pub fn update(
        &self,
        before: &Before,
        row: &Row,
        origin: &Origin,
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        let old = match before {
            Before::Same => None,
            Before::Key(row) | Before::Whole(row) => Some(row),
        };
        let whole = matches!(before, Before::Whole(_));
        let after = self.row(row, old.filter(|_| whole))?;
        let key = self.key(row)?;
        if let Some(old) = old
            && !self.key.is_empty()
            && let old_key = self.key(old)?
            && old_key != key
        {
            let from = records.len();
            self.delete(before, origin, records)?;
            for record in &mut records[from..] {
                record
                    .headers
                    .push((Str::from_static("__debezium.newkey"), key.clone()));
            }
            let mut created = self.record(key, "c", Value::Null, after, origin);
            created
                .headers
                .push((Str::from_static("__debezium.oldkey"), old_key));
            records.push(created);
            return Ok(());
        }
        let before = match old.filter(|_| whole) {
            Some(old) => self.row(old, None)?,
            None => Value::Null,
        };
        records.push(self.record(key, "u", before, after, origin));
        Ok(())
    }

    /// A deleted row.
    ///
    /// # Errors
    /// As [`Table::read`].
    pub fn delete(
        &self,
        before: &Before,
        origin: &Origin,
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        let (Before::Key(old) | Before::Whole(old)) = before else {
            return Ok(());
        };
        let key = self.key(old)?;
        records.push(self.record(key.clone(), "d", self.row(old, None)?, Value::Null, origin));
        if self.naming.tombstones && !self.key.is_empty() {
            records.push(Record {
                topic: self.topic.clone(),
                key,
                ..Record::default()
            });
        }
        Ok(())
    }

    /// The table was emptied.
    pub fn truncate(&self, origin: &Origin) -> Record {
        self.record(Data::default(), "t", Value::Null, Value::Null, origin)
    }

    fn key(&self, row: &Row) -> Result<Data, ConnectError> {
        if self.key.is_empty() {
            return Ok(Data::default());
        }
        let values = self.key.iter().map(|&at| self.value(at, row.get(at), None));
        let values = values.collect::<Result<_, _>>()?;
        Ok(Data::new(Arc::clone(&self.key_schema), Value::Struct(values)))
    }

    fn row(&self, row: &Row, old: Option<&Row>) -> Result<Value, ConnectError> {
        let mut values = Vec::with_capacity(self.row_schema.fields().len());
        for at in 0..self.columns.len() {
            if self.readings[at].is_some() {
                values.push(self.value(at, row.get(at), old.and_then(|old| old.get(at)))?);
            }
        }
        Ok(Value::Struct(values))
    }

    fn value(&self, at: usize, cell: Option<&Cell>, old: Option<&Cell>) -> Result<Value, ConnectError> {
        let (Some(reading), column) = (&self.readings[at], &self.columns[at]) else {
            return Ok(Value::Null);
        };
        let cell = match cell {
            Some(Cell::Unchanged) => old.unwrap_or(&Cell::Unchanged),
            Some(cell) => cell,
            None => &Cell::Null,
        };
        match cell {
            Cell::Text(text) => reading.read(text).map_err(|error| {
                let (schema, table) = (&self.schema, &self.name);
                ConnectError::Record(format!("table {schema}.{table}, column {}: {error}", column.name))
            }),
            Cell::Unchanged => Ok(match reading {
                Reading::Text => Value::text(&self.naming.placeholder),
                Reading::Bytes => Value::Bytes(Bytes::copy_from_slice(self.naming.placeholder.as_bytes())),
                _ if column.required => self.emptiest(at, reading),
                _ => Value::Null,
            }),
            // For an old row, the server sends only the key.
            Cell::Null if column.required => Ok(self.emptiest(at, reading)),
            Cell::Null => Ok(Value::Null),
        }
    }

    /// A value for a column that is not nullable but has no value: its default, or else the type's zero.
    fn emptiest(&self, at: usize, reading: &Reading) -> Value {
        let name = &self.columns[at].name;
        let field = self.row_schema.fields().iter().find(|field| field.name == *name);
        let default = field.and_then(|field| field.schema.default.clone());
        default.unwrap_or_else(|| zero(reading))
    }

    fn record(&self, key: Data, op: &str, before: Value, after: Value, origin: &Origin) -> Record {
        let whole = |number: i64| Value::Int(number);
        let position = |lsn| Value::Int(i64::try_from(lsn).unwrap_or(i64::MAX));
        let (origin_lsn, origin_name) = match &origin.replicated {
            Some((lsn, name)) => (position(*lsn), Value::String(name.clone())),
            None => (Value::Null, Value::Null),
        };
        let last = origin
            .last_commit_lsn
            .map_or("null".to_owned(), |lsn| format!("\"{lsn}\""));
        let source = Value::Struct(vec![
            Value::String(Str::from_static(env!("CARGO_PKG_VERSION"))),
            Value::String(Str::from_static("postgresql")),
            Value::text(&self.naming.prefix),
            whole(origin.committed_us.div_euclid(1000)),
            Value::String(Str::from_static(origin.snapshot.unwrap_or("false"))),
            Value::text(&self.naming.database),
            Value::String(format!("[{last},\"{}\"]", origin.lsn).into()),
            whole(origin.committed_us),
            whole(origin.committed_us.saturating_mul(1000)),
            Value::text(&self.schema),
            Value::text(&self.name),
            origin.xid.map_or(Value::Null, |xid| whole(xid.into())),
            // As in Debezium: a row from a chunk is at no position in the log.
            if origin.snapshot == Some("incremental") {
                Value::Null
            } else {
                position(origin.lsn)
            },
            Value::Null,
            origin_name,
            origin_lsn,
        ]);
        let value = Value::Struct(vec![
            before,
            after,
            source,
            Value::Null,
            Value::text(op),
            whole(origin.now_us.div_euclid(1000)),
            whole(origin.now_us),
            whole(origin.now_us.saturating_mul(1000)),
        ]);
        Record {
            topic: self.topic.clone(),
            key,
            value: Data::new(Arc::clone(&self.envelope), value),
            ..Record::default()
        }
    }
}

fn zero(reading: &Reading) -> Value {
    match reading {
        Reading::Boolean => Value::Boolean(false),
        Reading::Int | Reading::Days | Reading::TimeOfDay(_) | Reading::Instant(_) | Reading::Interval => {
            Value::Int(0)
        }
        Reading::Float | Reading::MoneyFloat => Value::Float(0.0),
        Reading::Text => Value::text(""),
        Reading::Hstore => Value::text("{}"),
        Reading::Point => Value::Struct(vec![
            Value::Float(0.0),
            Value::Float(0.0),
            Value::Null,
            Value::Null,
        ]),
        Reading::MoneyText => Value::text("0.00"),
        Reading::InstantText(_) => Value::text("1970-01-01T00:00:00Z"),
        Reading::TimeText => Value::text("00:00:00Z"),
        Reading::Bytes | Reading::Bits | Reading::TextBytes => Value::Bytes(Bytes::new()),
        Reading::Decimal(_) | Reading::Money(_) => Value::Bytes(Bytes::from_static(&[0])),
        Reading::VariableDecimal => {
            Value::Struct(vec![Value::Int(0), Value::Bytes(Bytes::from_static(&[0]))])
        }
        Reading::Array(_) => Value::Array(Vec::new()),
    }
}

/// The heartbeat of a connector: `__debezium-heartbeat.PREFIX`.
pub fn heartbeat(prefix: &str, topics: &str, now_ms: i64) -> Record {
    let schema = |name: &str, field: &str, kind| {
        let fields = vec![Field {
            name: field.to_owned(),
            schema: plain(kind, false),
        }];
        let name = format!("io.debezium.connector.common.{name}");
        Arc::new(Schema::new(Kind::Struct(fields)).named(name).versioned(1))
    };
    Record {
        topic: format!("{topics}.{prefix}").into(),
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

#[cfg(test)]
mod tests {
    use super::super::mapping::{Decimals, Times};
    use super::*;
    use crate::convert::json::JsonConverter;
    use crate::postgres::reading::oid;

    fn table() -> Table {
        let column = |name: &str, type_oid, required, key| Column {
            name: name.into(),
            type_oid,
            modifier: -1,
            required,
            key,
            ..Column::default()
        };
        let naming = Arc::new(Naming {
            prefix: "shop".into(),
            database: "db".into(),
            mapping: Mapping {
                decimals: Decimals::Precise,
                times: Times::Adaptive,
            },
            placeholder: "?".into(),
            tombstones: true,
        });
        let columns = vec![
            column("id", oid::INT4, true, 1),
            column("name", oid::TEXT, true, 0),
            column("note", oid::TEXT, false, 0),
        ];
        Table::new(&naming, "public", "users", columns, None)
    }

    fn row(cells: &[&str]) -> Row {
        let cell = |text: &&str| match *text {
            "-" => Cell::Null,
            "=" => Cell::Unchanged,
            text => Cell::Text(text.to_owned().into()),
        };
        cells.iter().map(cell).collect()
    }

    /// Key, operation, before and after.
    fn told(records: &[Record]) -> Vec<String> {
        let json = JsonConverter::new(false);
        let text = |data: &Data| match json.write(data).unwrap() {
            Some(bytes) => String::from_utf8(bytes.to_vec()).unwrap(),
            None => "-".into(),
        };
        let tell = |record: &Record| {
            let part = |name| record.value.field(name).map_or("-".into(), |part| text(&part));
            format!(
                "{} {} {} {}",
                text(&record.key),
                part("op"),
                part("before"),
                part("after")
            )
        };
        records.iter().map(tell).collect()
    }

    #[test]
    fn changes_become_the_records_of_debezium() {
        let (table, origin) = (table(), Origin::default());
        let mut records = Vec::new();
        table
            .insert(&row(&["1", "Ada", "-"]), &origin, &mut records)
            .unwrap();
        let changed = row(&["1", "Eva", "="]);
        table
            .update(&Before::Same, &changed, &origin, &mut records)
            .unwrap();
        let old = Before::Whole(row(&["1", "Ada", "long"]));
        table.update(&old, &changed, &origin, &mut records).unwrap();
        assert_eq!(
            told(&records),
            [
                r#"{"id":1} "c" null {"id":1,"name":"Ada","note":null}"#,
                r#"{"id":1} "u" null {"id":1,"name":"Eva","note":"?"}"#,
                r#"{"id":1} "u" {"id":1,"name":"Ada","note":"long"} {"id":1,"name":"Eva","note":"long"}"#,
            ]
        );
        assert_eq!(&*records[0].topic, "shop.public.users");
    }

    #[test]
    fn a_row_under_another_key_is_deleted_and_created() {
        let mut records = Vec::new();
        let before = Before::Key(row(&["1", "-", "-"]));
        table()
            .update(
                &before,
                &row(&["2", "Ada", "-"]),
                &Origin::default(),
                &mut records,
            )
            .unwrap();
        assert_eq!(
            told(&records),
            [
                r#"{"id":1} "d" {"id":1,"name":"","note":null} null"#,
                r#"{"id":1} - - -"#,
                r#"{"id":2} "c" null {"id":2,"name":"Ada","note":null}"#,
            ]
        );
    }

    #[test]
    fn the_source_tells_where_a_change_lies() {
        let origin = Origin {
            committed_us: 1_500_000,
            xid: Some(7),
            lsn: 99,
            last_commit_lsn: Some(90),
            ..Origin::default()
        };
        let record = table().truncate(&origin);
        let source = record.value.field("source").unwrap();
        let field = |name| source.field(name).unwrap().value;
        assert_eq!(field("sequence"), Value::text("[\"90\",\"99\"]"));
        assert_eq!((field("ts_ms"), field("txId")), (Value::Int(1500), Value::Int(7)));
        assert_eq!(field("snapshot"), Value::text("false"));
    }
}
