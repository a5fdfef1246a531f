//! `com.clickhouse.kafka.connect.ClickHouseSinkConnector`: inserts rows over HTTP, in batches.
//!
//! Each value is converted to the type of its column, which the sink reads from the table. Fields without a column
//! are left out, and columns without a value get their default. With `exactlyOnce`, each insert carries the id of its
//! batch as `insert_deduplication_token`, and the table drops an insert whose token it knows.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::row::{Row, logical_text, row_of};
use crate::ConnectError;
use crate::connector::{Batch, Batching, Sink};
use crate::convert::json::text;
use crate::convert::text_of;
use crate::data::{Data, Kind, Record, Schema, Value, logical};
use crate::http::{Client, escaped};
use crate::settings::{Setting, Settings, Type};
use crate::tls::encrypted;

const SETTINGS: &[Setting] = &[
    Setting::required("hostname", Type::Text, "Where ClickHouse is."),
    Setting::new("port", Type::Number, "8123", "The port of its HTTP interface.").at_least(1),
    Setting::new(
        "ssl",
        Type::Boolean,
        "false",
        "Whether the connection is encrypted. The operating system has to trust ClickHouse's certificate.",
    ),
    Setting::new("database", Type::Text, "default", "The database."),
    Setting::new("username", Type::Text, "default", "The user to log in as."),
    Setting::new("password", Type::Password, "", "The password."),
    Setting::new(
        "timeoutSeconds",
        Type::Number,
        "30",
        "The time limit for an answer.",
    )
    .at_least(1),
    Setting::new(
        "topic2TableMap",
        Type::List,
        "",
        "TOPIC=TABLE for tables that are not named like their topic.",
    ),
    Setting::new(
        "clickhouseSettings",
        Type::List,
        "",
        "NAME=VALUE: settings of ClickHouse for each insert.",
    ),
    Setting::new(
        "auto.create",
        Type::Boolean,
        "false",
        "Whether to create missing tables, with an engine that sorts by nothing.",
    ),
    Setting::new(
        "auto.evolve",
        Type::Boolean,
        "false",
        "Whether to add missing columns.",
    ),
    Setting::new(
        "exactlyOnce",
        Type::Boolean,
        "false",
        "Whether each record is inserted once, also after timeouts and crashes. Tables have to deduplicate inserts.",
    ),
];

/// Makes a table without replication remember the tokens of this many inserts.
const WINDOW: &str = "non_replicated_deduplication_window = 10000";

/// The types of columns by name.
type Columns = BTreeMap<String, String>;

/// Inserts rows.
pub struct ClickHouse {
    client: Client,
    database: String,
    /// Settings for each insert, as query parameters.
    options: String,
    tables: BTreeMap<String, String>,
    known: BTreeMap<String, Columns>,
    creates: bool,
    evolves: bool,
    once: bool,
}

impl Sink for ClickHouse {
    const CLASS: &'static str = "com.clickhouse.kafka.connect.ClickHouseSinkConnector";
    const SETTINGS: &'static [Setting] = SETTINGS;

    async fn start(settings: &Settings) -> Result<ClickHouse, ConnectError> {
        let pair = |entry: &str| {
            entry
                .split_once('=')
                .map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()))
        };
        let login = format!("{}:{}", settings.text("username"), settings.text("password"));
        let options = settings.list("clickhouseSettings").into_iter().filter_map(pair);
        let mut client = Client::new(
            format!("{}:{}", settings.text("hostname"), settings.number("port")),
            Some(format!("Basic {}", BASE64.encode(login))),
            Duration::from_secs(u64::try_from(settings.number("timeoutSeconds")).unwrap_or(30)),
        );
        if settings.flag("ssl") {
            client = client.over(encrypted([], "ssl: ")?);
        }
        let mut sink = ClickHouse {
            client,
            database: settings.text("database").to_owned(),
            options: options
                .map(|(name, value)| format!("&{}={}", escaped(&name), escaped(&value)))
                .collect(),
            tables: settings
                .list("topic2TableMap")
                .into_iter()
                .filter_map(pair)
                .collect(),
            known: BTreeMap::new(),
            creates: settings.flag("auto.create"),
            evolves: settings.flag("auto.evolve"),
            once: settings.flag("exactlyOnce"),
        };
        sink.ask("SELECT 1").await?;
        let tokens = "SELECT name FROM system.settings WHERE name = 'insert_deduplication_token'";
        if sink.once && sink.ask(tokens).await?.is_empty() {
            return Err(ConnectError::Config(
                "exactlyOnce needs ClickHouse 22.2 or newer".to_owned(),
            ));
        }
        Ok(sink)
    }

    fn batching(&self) -> Option<Batching> {
        self.once.then_some(Batching::AT_ONCE)
    }

    async fn put(&mut self, records: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        let mut rows: BTreeMap<String, Vec<Row>> = BTreeMap::new();
        for record in records {
            let named = self.tables.get(&*record.topic);
            let table = named.cloned().unwrap_or_else(|| record.topic.to_string());
            // A tombstone has no row.
            if !record.value.value.is_null() {
                rows.entry(table).or_default().push(row_of(&record.value)?);
            }
        }
        for (table, rows) in rows {
            if !self.known.contains_key(&table) {
                let columns = self.columns(&table, &rows).await?;
                if self.once {
                    self.check_deduplication(&table).await?;
                }
                self.known.insert(table.clone(), columns);
            }
            if self.evolves {
                self.evolve(&table, &rows).await?;
            }
            let mut body = Vec::new();
            for row in &rows {
                write_row(row, &self.known[&table], &mut body)?;
            }
            let insert = format!("INSERT INTO {} FORMAT JSONEachRow", named(&table));
            if let Err(error) = self.send(&insert, body, batch).await {
                // The columns may have changed: read them again next time.
                self.known.remove(&table);
                return Err(error);
            }
        }
        Ok(())
    }
}

impl ClickHouse {
    /// The columns of a table, which is created if it is missing.
    async fn columns(&mut self, table: &str, rows: &[Row]) -> Result<Columns, ConnectError> {
        let describe = format!("DESCRIBE TABLE {} FORMAT TabSeparated", named(table));
        let described = match self.ask(&describe).await {
            Err(ConnectError::Refused(reason))
                if reason.contains("doesn't exist") || reason.contains("UNKNOWN_TABLE") =>
            {
                let mut creation = creation(table, rows);
                if self.once {
                    creation.push_str(&format!(" SETTINGS {WINDOW}"));
                }
                if !self.creates {
                    let place = &self.database;
                    return Err(ConnectError::Config(format!(
                        "there is no table {table} in {place}: {creation}"
                    )));
                }
                tracing::info!("{creation}");
                self.ask(&creation).await?;
                self.ask(&describe).await?
            }
            described => described?,
        };
        let columns = described.lines().filter_map(|line| {
            let mut parts = line.split('\t');
            Some((parts.next()?.to_owned(), parts.next()?.replace("\\'", "'")))
        });
        Ok(columns.collect())
    }

    /// A table that does not deduplicate ignores tokens without an error.
    async fn check_deduplication(&mut self, table: &str) -> Result<(), ConnectError> {
        let name = table.replace('\\', "\\\\").replace('\'', "\\'");
        let engine = format!(
            "SELECT engine_full FROM system.tables WHERE database = currentDatabase() AND name = '{name}'"
        );
        if deduplicates(&self.ask(&engine).await?) {
            return Ok(());
        }
        Err(ConnectError::Config(format!(
            "exactlyOnce needs a MergeTree table that deduplicates inserts: ALTER TABLE {} MODIFY SETTING {WINDOW}",
            named(table)
        )))
    }

    /// Adds the columns that rows have and the table lacks.
    async fn evolve(&mut self, table: &str, rows: &[Row]) -> Result<(), ConnectError> {
        let known = &self.known[table];
        let mut missing: BTreeMap<&str, String> = BTreeMap::new();
        for (name, data) in rows.iter().flatten() {
            // The type of a value without a schema is known only from the value.
            if !known.contains_key(name) && (data.schema.is_some() || !data.value.is_null()) {
                missing.entry(name).or_insert_with(|| type_of(data));
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        let added = missing
            .iter()
            .map(|(name, column)| format!("ADD COLUMN {} {column}", named(name)));
        let change = format!(
            "ALTER TABLE {} {}",
            named(table),
            added.collect::<Vec<_>>().join(", ")
        );
        tracing::info!("{change}");
        let changed = self.ask(&change).await;
        let columns = self.columns(table, rows).await?;
        // Another task may have added them first.
        if !missing.keys().all(|&name| columns.contains_key(name)) {
            changed?;
        }
        self.known.insert(table.to_owned(), columns);
        Ok(())
    }

    async fn ask(&mut self, query: &str) -> Result<String, ConnectError> {
        let path = format!("/?database={}", escaped(&self.database));
        let (status, answer) = self
            .client
            .post(&path, "text/plain", query.to_owned().into())
            .await?;
        if status == 200 {
            Ok(answer)
        } else {
            Err(refusal(status, &answer))
        }
    }

    async fn send(&mut self, insert: &str, body: Vec<u8>, batch: Option<&Batch>) -> Result<(), ConnectError> {
        let token = batch.map_or(String::new(), |batch| {
            let id = escaped(&batch.id());
            // Asynchronous inserts are merged with others, and by default not deduplicated.
            format!("&async_insert=0&insert_deduplicate=1&insert_deduplication_token={id}")
        });
        let path = format!(
            "/?database={}{}{token}&query={}",
            escaped(&self.database),
            self.options,
            escaped(insert)
        );
        let (status, answer) = self.client.post(&path, "text/plain", body.into()).await?;
        if status == 200 {
            Ok(())
        } else {
            Err(refusal(status, &answer))
        }
    }
}

/// Whether a table with this engine and these settings remembers tokens.
fn deduplicates(engine: &str) -> bool {
    let is_on = |setting: &str| Some(!engine.split_once(setting)?.1.starts_with('0'));
    if engine.starts_with("Replicated") || engine.starts_with("Shared") {
        is_on(" replicated_deduplication_window = ").unwrap_or(true)
    } else {
        is_on(" non_replicated_deduplication_window = ").unwrap_or(false)
    }
}

fn named(name: &str) -> String {
    format!("`{}`", name.replace('\\', "\\\\").replace('`', "\\`"))
}

/// Sorts the server's errors by their number, which follows `Code: `.
fn refusal(status: u16, answer: &str) -> ConnectError {
    let said: String = answer.trim().chars().take(500).collect();
    let reason = format!("ClickHouse says: {said}");
    let code = answer.split("Code: ").nth(1).and_then(|rest| {
        let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
        digits.parse::<u32>().ok()
    });
    match code {
        // Errors of a single value: parsing, types, ranges, dates.
        Some(6 | 26 | 27 | 38 | 41 | 53 | 69 | 70 | 72 | 117 | 131 | 349) => ConnectError::Record(reason),
        // Transient errors: too busy, too many parts, no memory, read-only, no keeper.
        Some(3 | 159 | 164 | 201 | 202 | 209 | 210 | 225 | 236 | 241 | 242 | 252 | 285 | 319 | 425 | 999) => {
            ConnectError::Unavailable(reason)
        }
        None if status >= 500 => ConnectError::Unavailable(reason),
        _ => ConnectError::Refused(reason),
    }
}

/// Writes one line of JSONEachRow.
fn write_row(row: &Row, columns: &Columns, out: &mut Vec<u8>) -> Result<(), ConnectError> {
    out.push(b'{');
    let head = out.len();
    for (name, data) in row {
        let Some(column) = columns.get(name) else { continue };
        if data.value.is_null() && !column.contains("Nullable(") {
            continue;
        }
        if out.len() > head {
            out.push(b',');
        }
        text(name, out);
        out.push(b':');
        write_value(data, bare(column), out)?;
    }
    out.extend(b"}\n");
    Ok(())
}

/// A type without the parts that only affect storage.
fn bare(column: &str) -> &str {
    for around in ["Nullable(", "LowCardinality("] {
        if let Some(inner) = column.strip_prefix(around) {
            return bare(inner.strip_suffix(')').unwrap_or(inner));
        }
    }
    column
}

fn write_value(data: &Data, column: &str, out: &mut Vec<u8>) -> Result<(), ConnectError> {
    let schema = data.schema.as_deref();
    let named = schema.and_then(|schema| schema.name.as_deref()).unwrap_or("");
    match &data.value {
        Value::Null => out.extend(b"null"),
        // Write seconds, which do not depend on a time zone.
        Value::Int(number) if column.starts_with("DateTime") => {
            let us = match named {
                logical::TIMESTAMP | "io.debezium.time.Timestamp" => number.saturating_mul(1000),
                "io.debezium.time.MicroTimestamp" => *number,
                "io.debezium.time.NanoTimestamp" => number.div_euclid(1000),
                _ => number.saturating_mul(1_000_000),
            };
            let (seconds, fraction) = (us.div_euclid(1_000_000), us.rem_euclid(1_000_000));
            let written = match column.starts_with("DateTime64") {
                true => format!("\"{seconds}.{fraction:06}\""),
                false => seconds.to_string(),
            };
            out.extend(written.as_bytes());
        }
        Value::Boolean(value) if column.starts_with("UInt") || column.starts_with("Int") => {
            out.push(if *value { b'1' } else { b'0' });
        }
        Value::Boolean(value) => out.extend(value.to_string().as_bytes()),
        value => match (logical_text(schema, value), value) {
            (Some(logical), _) => text(&logical, out),
            (None, Value::Int(number)) if column == "String" => text(&number.to_string(), out),
            (None, Value::Int(number)) => out.extend(number.to_string().as_bytes()),
            (None, Value::Float(number)) if number.is_finite() => {
                out.extend(format!("{number:?}").as_bytes())
            }
            (None, Value::Float(number)) if number.is_nan() => out.extend(b"nan"),
            (None, Value::Float(number)) => out.extend(if *number > 0.0 { &b"inf"[..] } else { b"-inf" }),
            (None, Value::String(value)) => text(value, out),
            (None, Value::Bytes(bytes)) => match std::str::from_utf8(bytes) {
                Ok(value) => text(value, out),
                Err(_) => text(&BASE64.encode(bytes), out),
            },
            // JSON: unchanged for a composite column, as text for others.
            (None, _) if column == "String" => text(&text_of(data)?, out),
            (None, _) => out.extend(text_of(data)?.as_bytes()),
        },
    }
    Ok(())
}

/// A CREATE TABLE statement that fits the rows.
fn creation(table: &str, rows: &[Row]) -> String {
    let columns = rows.first().into_iter().flatten();
    let columns = columns.map(|(name, data)| format!("{} {}", named(name), type_of(data)));
    let columns: Vec<String> = columns.collect();
    format!(
        "CREATE TABLE {} ({}) ENGINE = MergeTree ORDER BY tuple()",
        named(table),
        columns.join(", ")
    )
}

/// The type of a column for a value and others like it.
fn type_of(data: &Data) -> String {
    match (&data.schema, &data.value) {
        (Some(schema), _) => column_type(schema),
        (None, Value::Int(_)) => "Nullable(Int64)".to_owned(),
        (None, Value::Float(_)) => "Nullable(Float64)".to_owned(),
        (None, _) => "Nullable(String)".to_owned(),
    }
}

fn column_type(schema: &Schema) -> String {
    let scale = || {
        schema
            .parameter("scale")
            .and_then(|scale| scale.parse::<u8>().ok())
    };
    let bare = match (schema.name.as_deref().unwrap_or(""), &schema.kind) {
        (logical::DECIMAL, _) => match scale() {
            Some(scale @ ..=38) => format!("Decimal(38, {scale})"),
            _ => "String".to_owned(),
        },
        (logical::TIME | "io.debezium.time.Time" | "io.debezium.time.MicroTime", _) => "String".to_owned(),
        (logical::DATE | "io.debezium.time.Date", _) => "Date".to_owned(),
        (logical::TIMESTAMP | "io.debezium.time.Timestamp", _) => "DateTime64(3)".to_owned(),
        ("io.debezium.time.MicroTimestamp", _) => "DateTime64(6)".to_owned(),
        (_, Kind::Int8) => "Int8".to_owned(),
        (_, Kind::Int16) => "Int16".to_owned(),
        (_, Kind::Int32) => "Int32".to_owned(),
        (_, Kind::Int64) => "Int64".to_owned(),
        (_, Kind::Float32) => "Float32".to_owned(),
        (_, Kind::Float64) => "Float64".to_owned(),
        (_, Kind::Boolean) => "Bool".to_owned(),
        (_, Kind::Array(items)) => return format!("Array({})", column_type(items)),
        _ => "String".to_owned(),
    };
    if schema.optional {
        format!("Nullable({bare})")
    } else {
        bare
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn data(schema: Schema, value: Value) -> Data {
        Data::new(Arc::new(schema), value)
    }

    #[test]
    fn values_are_written_as_their_columns_take_them() {
        let at = Schema::logical(Kind::Int64, logical::TIMESTAMP);
        let row = vec![
            ("id".to_owned(), data(Schema::new(Kind::Int32), Value::Int(1))),
            ("at".to_owned(), data(at.clone(), Value::Int(1500))),
            ("fine".to_owned(), data(at, Value::Int(1500))),
            (
                "price".to_owned(),
                data(Schema::decimal(2), Value::Bytes(vec![7, 207].into())),
            ),
            (
                "ok".to_owned(),
                data(Schema::new(Kind::Boolean), Value::Boolean(true)),
            ),
            (
                "gone".to_owned(),
                data(Schema::new(Kind::String), Value::text("x")),
            ),
            (
                "none".to_owned(),
                data(Schema::new(Kind::String).optional(true), Value::Null),
            ),
        ];
        let columns = [
            ("id", "String"),
            ("at", "DateTime"),
            ("fine", "Nullable(DateTime64(3))"),
            ("price", "Decimal(10, 2)"),
            ("ok", "UInt8"),
            ("none", "String"),
        ];
        let columns = columns
            .map(|(name, column)| (name.to_owned(), column.to_owned()))
            .into();
        let mut out = Vec::new();
        write_row(&row, &columns, &mut out).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "{\"id\":\"1\",\"at\":1,\"fine\":\"1.500000\",\"price\":\"19.99\",\"ok\":1}\n"
        );
    }

    #[test]
    fn a_missing_table_gets_columns_for_the_values() {
        let price = Value::Bytes(vec![7].into());
        let row = vec![
            ("id".to_owned(), data(Schema::new(Kind::Int32), Value::Int(1))),
            ("price".to_owned(), data(Schema::decimal(2), price.clone())),
            ("any`scale".to_owned(), data(Schema::decimal(127), price)),
            (
                "note".to_owned(),
                data(Schema::new(Kind::String).optional(true), Value::Null),
            ),
            ("free".to_owned(), Data::bare(Value::Int(1))),
        ];
        assert_eq!(
            creation("shop", &[row]),
            "CREATE TABLE `shop` (`id` Int32, `price` Decimal(38, 2), `any\\`scale` String, `note` Nullable(String), \
             `free` Nullable(Int64)) ENGINE = MergeTree ORDER BY tuple()"
        );
    }

    #[test]
    fn only_a_table_with_a_window_deduplicates() {
        for (engine, expected) in [
            ("MergeTree ORDER BY id", false),
            (
                "MergeTree SETTINGS non_replicated_deduplication_window = 100",
                true,
            ),
            (
                "MergeTree SETTINGS non_replicated_deduplication_window = 0",
                false,
            ),
            ("ReplicatedMergeTree ORDER BY id", true),
            (
                "SharedMergeTree SETTINGS replicated_deduplication_window = 0",
                false,
            ),
        ] {
            assert_eq!(deduplicates(engine), expected, "{engine}");
        }
    }

    #[test]
    fn errors_are_sorted_by_whom_they_concern() {
        let sorted = |text| refusal(500, text);
        assert!(matches!(
            sorted("Code: 27. DB::Exception: Cannot parse"),
            ConnectError::Record(_)
        ));
        assert!(matches!(
            sorted("Code: 252. DB::Exception: Too many parts"),
            ConnectError::Unavailable(_)
        ));
        assert!(matches!(
            sorted("Code: 60. DB::Exception: Table"),
            ConnectError::Refused(_)
        ));
        assert!(matches!(sorted("bad gateway"), ConnectError::Unavailable(_)));
    }

    #[test]
    fn a_missing_table_comes_with_what_creates_it() {
        let row = vec![(
            "id".to_owned(),
            data(Schema::new(Kind::Int32).optional(true), Value::Int(1)),
        )];
        assert_eq!(
            creation("t", &[row]),
            "CREATE TABLE `t` (`id` Nullable(Int32)) ENGINE = MergeTree ORDER BY tuple()"
        );
    }
}
