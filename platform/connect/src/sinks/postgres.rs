//! `io.confluent.connect.jdbc.JdbcSinkConnector` for PostgreSQL.
//!
//! The records of a batch are written in one transaction. Of several with the same key, only the last one is written.
//! With `insert.mode=upsert`, repeating a batch changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::row::{Row, logical_text, row_of};
use crate::ConnectError;
use crate::connector::{Batch, Sink};
use crate::convert::text_of;
use crate::data::{Data, Kind, Record, Schema, Value, logical};
use crate::jdbc::quoted;
use crate::postgres::{Address, Connection, PgError, literal};
use crate::settings::{Setting, Settings, Type};

const SETTINGS: &[Setting] = &[
    Setting::required(
        "connection.url",
        Type::Text,
        "The database: jdbc:postgresql://HOST:PORT/DATABASE.",
    ),
    Setting::new("connection.user", Type::Text, "", "The role to log in as."),
    Setting::new("connection.password", Type::Password, "", "Its password."),
    Setting::new(
        "connection.attempts",
        Type::Number,
        "3",
        "After how many failed attempts the task's state is FAILED. The attempts go on.",
    )
    .at_least(1),
    Setting::new(
        "connection.backoff.ms",
        Type::Number,
        "1000",
        "The first pause between two attempts, in milliseconds; it doubles each time.",
    )
    .at_least(1),
    Setting::new(
        "table.name.format",
        Type::Text,
        "${topic}",
        "The table of a topic, with or without a schema.",
    ),
    Setting::new(
        "insert.mode",
        Type::Text,
        "insert",
        "Whether rows are only inserted, also replace those with the same key, or only change existing ones.",
    )
    .one_of(&["insert", "upsert", "update"]),
    Setting::new("pk.mode", Type::Text, "none", "Where the key is.").one_of(&[
        "none",
        "record_key",
        "record_value",
    ]),
    Setting::new(
        "pk.fields",
        Type::List,
        "",
        "The key's fields; by default the whole key of the record.",
    ),
    Setting::new(
        "delete.enabled",
        Type::Boolean,
        "false",
        "Whether a tombstone deletes the row; requires pk.mode=record_key.",
    ),
    Setting::new(
        "auto.create",
        Type::Boolean,
        "false",
        "Whether to create missing tables.",
    ),
    Setting::new(
        "auto.evolve",
        Type::Boolean,
        "false",
        "Whether to add missing columns.",
    ),
    Setting::new(
        "fields.whitelist",
        Type::List,
        "",
        "The fields to write; all by default.",
    ),
    Setting::new(
        "batch.size",
        Type::Number,
        "3000",
        "How many rows one statement writes.",
    )
    .at_least(1),
    Setting::new(
        "dialect.name",
        Type::Text,
        "",
        "The database; there is PostgreSQL.",
    )
    .one_of(&["", "PostgreSqlDatabaseDialect"]),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum KeyFrom {
    Nothing,
    RecordKey,
    RecordValue,
}

/// How a row is written, depending on whether its key exists (`insert.mode`).
#[derive(Clone, Copy, Debug, PartialEq)]
enum Mode {
    Insert,
    Upsert,
    /// A row whose key does not exist is left out.
    Update,
}

/// The change of one row: new values, or its deletion.
#[derive(Clone, Debug, PartialEq)]
enum Change {
    Write(Row),
    Delete,
}

#[derive(Debug)]
struct Form {
    table: String,
    mode: Mode,
    deletes: bool,
    key_from: KeyFrom,
    key_fields: Vec<String>,
    fields: Vec<String>,
    rows_max: usize,
}

/// Writes rows.
pub struct JdbcSink {
    address: Address,
    /// `None` after a lost connection; the next batch opens another one.
    connection: Option<Connection>,
    form: Form,
    creates: bool,
    evolves: bool,
}

impl Sink for JdbcSink {
    const CLASS: &'static str = "io.confluent.connect.jdbc.JdbcSinkConnector";
    const SETTINGS: &'static [Setting] = SETTINGS;

    async fn start(settings: &Settings) -> Result<JdbcSink, ConnectError> {
        let (user, password) = (
            settings.text("connection.user"),
            settings.text("connection.password"),
        );
        let address = Address::from_url(settings.text("connection.url"), user, password)?;
        let form = Form {
            table: settings.text("table.name.format").to_owned(),
            mode: match settings.text("insert.mode").to_ascii_lowercase().as_str() {
                "upsert" => Mode::Upsert,
                "update" => Mode::Update,
                _ => Mode::Insert,
            },
            deletes: settings.flag("delete.enabled"),
            key_from: match settings.text("pk.mode").to_ascii_lowercase().as_str() {
                "record_key" => KeyFrom::RecordKey,
                "record_value" => KeyFrom::RecordValue,
                _ => KeyFrom::Nothing,
            },
            key_fields: settings
                .list("pk.fields")
                .into_iter()
                .map(str::to_owned)
                .collect(),
            fields: settings
                .list("fields.whitelist")
                .into_iter()
                .map(str::to_owned)
                .collect(),
            rows_max: settings.count("batch.size"),
        };
        if form.mode != Mode::Insert && form.key_from == KeyFrom::Nothing {
            return Err(ConnectError::Config(
                "insert.mode=upsert or update wants pk.mode=record_key or record_value".to_owned(),
            ));
        }
        if form.deletes && form.key_from != KeyFrom::RecordKey {
            return Err(ConnectError::Config(
                "delete.enabled wants pk.mode=record_key".to_owned(),
            ));
        }
        if form.key_from == KeyFrom::RecordValue && form.key_fields.is_empty() {
            return Err(ConnectError::Config(
                "pk.mode=record_value wants pk.fields".to_owned(),
            ));
        }
        Ok(JdbcSink {
            connection: Some(Connection::open(&address, false).await?),
            address,
            form,
            creates: settings.flag("auto.create"),
            evolves: settings.flag("auto.evolve"),
        })
    }

    async fn put(&mut self, records: &[Record], _: Option<&Batch>) -> Result<(), ConnectError> {
        let mut batches = Vec::new();
        for chunk in records.chunks(self.form.rows_max) {
            batches.extend(self.form.changes(chunk)?);
        }
        let (mut statements, mut meant) = (Vec::new(), Vec::new());
        for (table, changes) in &batches {
            for sql in self.form.statements(table, changes)? {
                statements.push(sql);
                meant.push((table, changes));
            }
        }
        let mut mended = BTreeSet::new();
        while let Err((at, error)) = self.transact(&statements).await {
            let mending = match (error.code(), meant.get(at)) {
                (Some("42P01"), Some((table, changes))) if self.creates => {
                    Some(self.form.creation(table, changes)?)
                }
                (Some("42703"), Some((table, changes))) if self.evolves => {
                    Some(self.form.evolution(table, changes)?)
                }
                _ => None,
            };
            // If the same fix was tried before, the error has another cause.
            let Some(mending) = mending.filter(|mending| mended.insert(mending.clone())) else {
                return Err(refused(error));
            };
            tracing::info!("{mending}");
            let mending = self.transact(&[mending]).await;
            mending.map_err(|(_, error)| error)?;
        }
        Ok(())
    }
}

impl JdbcSink {
    /// Runs statements as one transaction. An error has the index of its statement; if connecting or committing
    /// fails, that is the number of statements.
    async fn transact(&mut self, statements: &[String]) -> Result<(), (usize, PgError)> {
        let elsewhere = statements.len();
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(&self.address, false)
                .await
                .map_err(|error| (elsewhere, error))?,
        };
        let statements = statements.iter().map(String::as_str).enumerate();
        let begin = std::iter::once((elsewhere, "BEGIN"));
        let commit = std::iter::once((elsewhere, "COMMIT"));
        for (at, sql) in begin.chain(statements).chain(commit) {
            if let Err(error) = connection.run(sql).await {
                // After a refused statement, a rollback makes the connection usable again. After any other error it
                // is useless.
                if error.code().is_some() && connection.run("ROLLBACK").await.is_ok() {
                    self.connection = Some(connection);
                }
                return Err((at, error));
            }
        }
        self.connection = Some(connection);
        Ok(())
    }
}

/// Errors that concern a single row: invalid values, and constraints.
fn refused(error: PgError) -> ConnectError {
    match error.code().and_then(|code| code.get(..2)) {
        Some("22" | "23") => ConnectError::Record(error.to_string()),
        _ => error.into(),
    }
}

/// The changes of one table.
type Changes = Vec<(Row, Change)>;

impl Form {
    /// The changes by table. Of several with the same key, only the last one remains.
    fn changes(&self, records: &[Record]) -> Result<BTreeMap<String, Changes>, ConnectError> {
        let mut tables: BTreeMap<String, Changes> = BTreeMap::new();
        let mut places: BTreeMap<(String, String), usize> = BTreeMap::new();
        for record in records {
            let table = self.table.replace("${topic}", &record.topic);
            let key = self.key(record)?;
            let change = if record.value.value.is_null() {
                if !self.deletes {
                    return Err(ConnectError::Record(
                        "a tombstone has no row to write; delete.enabled=true deletes by its key".to_owned(),
                    ));
                }
                Change::Delete
            } else {
                let wanted =
                    |(name, _): &(String, Data)| self.fields.is_empty() || self.fields.contains(name);
                let mut row: Row = row_of(&record.value)?.into_iter().filter(wanted).collect();
                for (name, data) in &key {
                    if !row.iter().any(|(known, _)| known == name) {
                        row.push((name.clone(), data.clone()));
                    }
                }
                Change::Write(row)
            };
            let changes = tables.entry(table.clone()).or_default();
            let name = key
                .iter()
                .map(|(_, data)| sql_of(data))
                .collect::<Result<Vec<_>, _>>()?
                .join(",");
            match places.get(&(table.clone(), name.clone())) {
                Some(&at) if !key.is_empty() && (self.mode != Mode::Insert || self.deletes) => {
                    changes[at] = (key, change)
                }
                _ => {
                    places.insert((table, name), changes.len());
                    changes.push((key, change));
                }
            }
        }
        Ok(tables)
    }

    fn key(&self, record: &Record) -> Result<Row, ConnectError> {
        let from = match self.key_from {
            KeyFrom::Nothing => return Ok(Row::new()),
            KeyFrom::RecordValue => &record.value,
            KeyFrom::RecordKey => &record.key,
        };
        // A key that is not a struct is the value of the single key column.
        if let (KeyFrom::RecordKey, [name], false) = (
            self.key_from,
            &self.key_fields[..],
            matches!(from.value, Value::Struct(_) | Value::Map(_)),
        ) {
            return match from.value {
                Value::Null => Err(ConnectError::Record(
                    "a record without a key, which pk.mode=record_key wants".to_owned(),
                )),
                _ => Ok(vec![(name.clone(), from.clone())]),
            };
        }
        let row = row_of(from)?;
        if self.key_fields.is_empty() {
            return Ok(row);
        }
        let field = |name: &String| {
            let found = row.iter().find(|(known, _)| known == name).cloned();
            found.ok_or_else(|| {
                ConnectError::Record(format!("there is no field {name}, which pk.fields names"))
            })
        };
        self.key_fields.iter().map(field).collect()
    }

    /// Rows with the same columns are written by one statement.
    fn statements(&self, table: &str, changes: &[(Row, Change)]) -> Result<Vec<String>, ConnectError> {
        let mut writes: BTreeMap<Vec<&str>, Vec<String>> = BTreeMap::new();
        let (mut updates, mut deletes) = (Vec::new(), Vec::new());
        let mut key_names: Vec<String> = Vec::new();
        for (key, change) in changes {
            key_names = key.iter().map(|(name, _)| quoted(name)).collect();
            match change {
                Change::Write(row) if self.mode == Mode::Update => {
                    let others = row
                        .iter()
                        .filter(|(name, _)| !key.iter().any(|(known, _)| known == name));
                    let set = terms(others)?;
                    if !set.is_empty() {
                        let (set, place, key) = (set.join(","), place(table), terms(key)?.join(" AND "));
                        updates.push(format!("UPDATE {place} SET {set} WHERE {key}"));
                    }
                }
                Change::Write(row) => {
                    let columns = row.iter().map(|(name, _)| name.as_str()).collect();
                    let values: Vec<String> = row
                        .iter()
                        .map(|(_, data)| sql_of(data))
                        .collect::<Result<_, _>>()?;
                    writes
                        .entry(columns)
                        .or_default()
                        .push(format!("({})", values.join(",")));
                }
                Change::Delete => deletes.push(format!("({})", terms(key)?.join(" AND "))),
            }
        }
        let mut statements = Vec::new();
        for (columns, rows) in writes {
            let names: Vec<String> = columns.iter().map(|name| quoted(name)).collect();
            let mut sql = format!(
                "INSERT INTO {} ({}) VALUES {}",
                place(table),
                names.join(","),
                rows.join(",")
            );
            if self.mode == Mode::Upsert {
                let others = names.iter().filter(|name| !key_names.contains(name));
                let set: Vec<String> = others.map(|name| format!("{name}=EXCLUDED.{name}")).collect();
                let action = if set.is_empty() {
                    "NOTHING".to_owned()
                } else {
                    format!("UPDATE SET {}", set.join(","))
                };
                sql.push_str(&format!(" ON CONFLICT ({}) DO {action}", key_names.join(",")));
            }
            statements.push(sql);
        }
        if !updates.is_empty() {
            statements.push(updates.join("; "));
        }
        if !deletes.is_empty() {
            statements.push(format!(
                "DELETE FROM {} WHERE {}",
                place(table),
                deletes.join(" OR ")
            ));
        }
        Ok(statements)
    }

    fn creation(&self, table: &str, changes: &[(Row, Change)]) -> Result<String, ConnectError> {
        let written = changes.iter().find_map(|(key, change)| match change {
            Change::Write(row) => Some((key, row)),
            Change::Delete => None,
        });
        let (key, row) =
            written.ok_or_else(|| ConnectError::Refused(format!("there is no table {table}")))?;
        let mut parts = Vec::new();
        for (name, data) in row {
            let is_key = key.iter().any(|(known, _)| known == name);
            let optional = data.schema.as_ref().is_none_or(|schema| schema.optional) && !is_key;
            let null = if optional { "" } else { " NOT NULL" };
            parts.push(format!("{} {}{null}", quoted(name), column_type(data)));
        }
        if !key.is_empty() {
            let names: Vec<String> = key.iter().map(|(name, _)| quoted(name)).collect();
            parts.push(format!("PRIMARY KEY ({})", names.join(",")));
        }
        Ok(format!(
            "CREATE TABLE IF NOT EXISTS {} ({})",
            place(table),
            parts.join(", ")
        ))
    }

    fn evolution(&self, table: &str, changes: &[(Row, Change)]) -> Result<String, ConnectError> {
        let mut parts = BTreeMap::new();
        for (_, change) in changes {
            if let Change::Write(row) = change {
                for (name, data) in row {
                    let column = format!("ADD COLUMN IF NOT EXISTS {} {}", quoted(name), column_type(data));
                    parts.insert(name, column);
                }
            }
        }
        let parts: Vec<String> = parts.into_values().collect();
        Ok(format!("ALTER TABLE {} {}", place(table), parts.join(", ")))
    }
}

/// `"name"=value` for each column.
fn terms<'a>(columns: impl IntoIterator<Item = &'a (String, Data)>) -> Result<Vec<String>, ConnectError> {
    let term = |(name, data): &(String, Data)| Ok(format!("{}={}", quoted(name), sql_of(data)?));
    columns.into_iter().map(term).collect()
}

/// Quotes a table's name. The first dot, even in a topic's name, separates the schema.
fn place(table: &str) -> String {
    match table.split_once('.') {
        Some((schema, name)) => format!("{}.{}", quoted(schema), quoted(name)),
        None => quoted(table),
    }
}

/// A value in SQL. PostgreSQL converts quoted text to the type of the column.
fn sql_of(data: &Data) -> Result<String, ConnectError> {
    if let Some(text) = logical_text(data.schema.as_deref(), &data.value) {
        return Ok(literal(&text));
    }
    Ok(match &data.value {
        Value::Null => "NULL".to_owned(),
        Value::Boolean(value) => value.to_string(),
        Value::Int(value) => value.to_string(),
        Value::Float(value) if value.is_finite() => format!("{value:?}"),
        Value::Float(value) => literal(&value.to_string()),
        Value::Bytes(bytes) => {
            let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            literal(&format!("\\x{digits}"))
        }
        Value::String(text) if text.contains('\0') => {
            return Err(ConnectError::Record(
                "PostgreSQL has no text with a zero byte".to_owned(),
            ));
        }
        Value::Array(values) => {
            let items = match data.schema.as_ref().map(|schema| &schema.kind) {
                Some(Kind::Array(items)) => Some(items.clone()),
                _ => None,
            };
            let item = |value: &Value| {
                sql_of(&Data {
                    schema: items.clone(),
                    value: value.clone(),
                })
            };
            format!(
                "ARRAY[{}]",
                values.iter().map(item).collect::<Result<Vec<_>, _>>()?.join(",")
            )
        }
        _ => literal(&text_of(data)?),
    })
}

fn column_type(data: &Data) -> String {
    let Some(schema) = &data.schema else {
        return match data.value {
            Value::Boolean(_) => "BOOLEAN",
            Value::Int(_) => "BIGINT",
            Value::Float(_) => "DOUBLE PRECISION",
            Value::Bytes(_) => "BYTEA",
            Value::Map(_) | Value::Array(_) => "JSONB",
            _ => "TEXT",
        }
        .to_owned();
    };
    schema_type(schema)
}

fn schema_type(schema: &Schema) -> String {
    let named = match schema.name.as_deref().unwrap_or("") {
        logical::DECIMAL => "DECIMAL",
        logical::DATE | "io.debezium.time.Date" => "DATE",
        logical::TIME | "io.debezium.time.Time" | "io.debezium.time.MicroTime" => "TIME",
        logical::TIMESTAMP | "io.debezium.time.Timestamp" | "io.debezium.time.MicroTimestamp" => "TIMESTAMP",
        "io.debezium.time.ZonedTimestamp" => "TIMESTAMPTZ",
        "io.debezium.data.Json" => "JSONB",
        "io.debezium.data.Uuid" => "UUID",
        _ => "",
    };
    if !named.is_empty() {
        return named.to_owned();
    }
    match &schema.kind {
        Kind::Int8 | Kind::Int16 => "SMALLINT",
        Kind::Int32 => "INT",
        Kind::Int64 => "BIGINT",
        Kind::Float32 => "REAL",
        Kind::Float64 => "DOUBLE PRECISION",
        Kind::Boolean => "BOOLEAN",
        Kind::String => "TEXT",
        Kind::Bytes => "BYTEA",
        Kind::Array(items) => return format!("{}[]", schema_type(items)),
        Kind::Map(..) | Kind::Struct(_) => "JSONB",
    }
    .to_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn form(mode: Mode) -> Form {
        Form {
            table: "${topic}".into(),
            mode,
            deletes: mode != Mode::Insert,
            key_from: match mode {
                Mode::Insert => KeyFrom::Nothing,
                _ => KeyFrom::RecordKey,
            },
            key_fields: vec!["id".into()],
            fields: Vec::new(),
            rows_max: 100,
        }
    }

    fn record(id: i64, name: Option<&str>) -> Record {
        let int = Arc::new(Schema::new(Kind::Int32));
        let text = Arc::new(Schema::new(Kind::String));
        let schema = Arc::new(Schema::of_fields([("name".to_owned(), text)]));
        Record {
            topic: "shop.users".into(),
            key: Data::new(int, Value::Int(id)),
            value: name.map_or(Data::default(), |name| {
                Data::new(schema, Value::Struct(vec![Value::text(name)]))
            }),
            ..Record::default()
        }
    }

    fn statements(form: &Form, records: &[Record]) -> Vec<String> {
        let changes = form.changes(records).unwrap();
        changes
            .iter()
            .flat_map(|(table, changes)| form.statements(table, changes).unwrap())
            .collect()
    }

    #[test]
    fn of_several_changes_of_a_row_the_last_one_is_written() {
        let records = [
            record(1, Some("a")),
            record(2, Some("b")),
            record(1, Some("it's")),
            record(2, None),
        ];
        assert_eq!(
            statements(&form(Mode::Upsert), &records),
            [
                r#"INSERT INTO "shop"."users" ("name","id") VALUES ('it''s',1) ON CONFLICT ("id") DO UPDATE SET "name"=EXCLUDED."name""#,
                r#"DELETE FROM "shop"."users" WHERE ("id"=2)"#,
            ]
        );
        assert_eq!(
            statements(
                &form(Mode::Update),
                &[&records[..], &[record(3, Some("c"))]].concat()
            ),
            [
                r#"UPDATE "shop"."users" SET "name"='it''s' WHERE "id"=1; UPDATE "shop"."users" SET "name"='c' WHERE "id"=3"#,
                r#"DELETE FROM "shop"."users" WHERE ("id"=2)"#,
            ]
        );
    }

    #[test]
    fn without_a_key_every_record_is_a_row() {
        let records = [record(1, Some("a")), record(1, Some("a"))];
        assert_eq!(
            statements(&form(Mode::Insert), &records),
            [r#"INSERT INTO "shop"."users" ("name") VALUES ('a'),('a')"#]
        );
        assert!(form(Mode::Insert).changes(&[record(1, None)]).is_err());
    }

    #[test]
    fn a_table_is_created_from_the_schema() {
        let form = form(Mode::Upsert);
        let changes = form.changes(&[record(1, Some("a"))]).unwrap();
        assert_eq!(
            form.creation("t", &changes["shop.users"]).unwrap(),
            r#"CREATE TABLE IF NOT EXISTS "t" ("name" TEXT NOT NULL, "id" INT NOT NULL, PRIMARY KEY ("id"))"#
        );
    }
}
