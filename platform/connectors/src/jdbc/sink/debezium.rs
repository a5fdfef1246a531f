//! `io.debezium.connector.jdbc.JdbcSinkConnector`: writes change events without an unwrap, and plain rows.
//!
//! `DebeziumOptions` turns a record into a table change, and is pure. `JdbcSink` writes the changes.

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{Batch, Generations, Sink, SinkTask, TruncateHandling};
use klamm_connect_runtime::data::{Data, Record, Value};
use klamm_connect_runtime::names::{ConfigFinding, NameRule, SupportLevel, USE_KAFKA_CONNECT};
use klamm_connect_runtime::placeholder::{PlaceholderHandling, is_unavailable};
use klamm_connect_runtime::settings::{RawConfig, Setting, Settings, Type};
use klamm_protocol::CollectMap;

use super::JdbcSink;
use super::statements::{RowChange, StatementBuilder, TableRun, has_new_key};
use crate::jdbc::review_url;
use crate::sinks::field_list::FieldList;
use crate::sinks::record_origin::RecordOrigin;
use crate::sinks::row::{row_of, zone};
use crate::sinks::standalone::StandaloneTask;

#[rustfmt::skip]
const SETTINGS: &[Setting] = &[
    Setting::required("connection.url", Type::Text, "The database: jdbc:postgresql://HOST:PORT/DATABASE, or the same with mysql or mariadb."),
    Setting::new("connection.username", Type::Text, "", "The role to log in as."),
    Setting::new("connection.password", Type::Password, "", "Its password."),
    Setting::new("collection.name.format", Type::Text, "${topic}", "The table of a record. ${topic} has underscores for dots; ${source.schema} and ${source.table} come from a change event."),
    Setting::new("table.name.format", Type::Text, "", "The older name of collection.name.format."),
    Setting::new("insert.mode", Type::Text, "insert", "Whether rows are only inserted, also replace those with the same key, or only change existing ones.").one_of(&["insert", "upsert", "update"]),
    Setting::new("primary.key.mode", Type::Text, "none", "Where the key is.").one_of(&["none", "kafka", "record_key", "record_value"]),
    Setting::new("primary.key.fields", Type::List, "", "The key's fields; by default the whole key of the record."),
    Setting::new("delete.enabled", Type::Boolean, "false", "Whether a delete event or a tombstone deletes the row, or is left out."),
    Setting::new("truncate.enabled", Type::Boolean, "false", "Whether a truncate event empties the table, or stops the task."),
    Setting::new("schema.evolution", Type::Text, "none", "With basic, missing tables and columns are created.").one_of(&["none", "basic"]),
    crate::sinks::evolution::DECLARATION,
    Setting::new("quote.identifiers", Type::Boolean, "false", "Whether names of tables and columns keep their letter case, or are in lower case in PostgreSQL."),
    Setting::new("field.include.list", Type::List, "", "The fields to write, as FIELD or TOPIC:FIELD; all by default."),
    Setting::new("field.exclude.list", Type::List, "", "Fields not to write, as FIELD or TOPIC:FIELD."),
    Setting::new("use.time.zone", Type::Text, "UTC", "The time zone of columns that have none."),
    Setting::new("database.time_zone", Type::Text, "", "The older name of use.time.zone."),
    Setting::new("batch.size", Type::Number, "500", "How many rows one statement writes.").at_least(1),
];

const NAMES: &[NameRule] = &[
    NameRule::without_effect(
        "connection.pool.* connection.provider hibernate.c3p0.* hibernate.agroal.*",
        "each task has one connection",
    ),
    NameRule::without_effect(
        "flush.max.retries flush.retry.delay.ms connection.restart.on.errors",
        "a write is retried for as long as errors.retry.timeout allows",
    ),
    NameRule::without_effect(
        "use.reduction.buffer dialect.postgres.unnest.insert.enabled",
        "every change is written, and consecutive rows share a statement",
    ),
    NameRule::without_effect(
        "hibernate.dialect hibernate.show_sql dialect.sqlserver.* dialect.postgres.postgis.schema",
        "the sink writes the database's own types, without Hibernate",
    ),
    NameRule::refused(
        "collection.naming.strategy table.naming.strategy",
        "use RegexRouter",
    )
    .unless(&[
        "io.debezium.sink.naming.DefaultCollectionNamingStrategy",
        "io.debezium.connector.jdbc.naming.DefaultTableNamingStrategy",
    ]),
    NameRule::refused("column.naming.strategy", "use ReplaceField")
        .unless(&["io.debezium.connector.jdbc.naming.DefaultColumnNamingStrategy"]),
    NameRule::refused("collection.table.format", "use collection.name.format").unless(&["${table}"]),
    NameRule::refused("openlineage.integration.enabled", USE_KAFKA_CONNECT).unless(&["false"]),
    NameRule::refused(
        "hibernate.* collection.naming.* column.naming.* cloud.events.*",
        USE_KAFKA_CONNECT,
    ),
];

/// A sink task that writes Debezium change events to a database.
pub(crate) struct DebeziumSink {
    sink: JdbcSink,
    rules: DebeziumOptions,
}

impl Sink for DebeziumSink {
    const CLASS: &'static str = "io.debezium.connector.jdbc.JdbcSinkConnector";
    const SETTINGS: &'static [Setting] = SETTINGS;
    const NAMES: &'static [NameRule] = NAMES;
    const TAKES_BARE_TIMES: bool = true;
    const PLACEHOLDERS: PlaceholderHandling = PlaceholderHandling::KeepsOldValue;

    fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
        let text = |name: &str| {
            raw_config
                .get(name)
                .map_or(String::new(), |value| value.trim().to_ascii_lowercase())
        };
        let url = review_url(raw_config);
        let zones = ["use.time.zone", "database.time_zone"]
            .map(|setting| crate::sinks::review_value(raw_config, setting, |name| zone(setting, name)));
        let mut findings: Vec<ConfigFinding> = zones.into_iter().flatten().chain(url).collect();
        let mut refuse =
            |name: &str, reason: &str| findings.push(ConfigFinding::new(name, SupportLevel::Unsafe, reason));
        let mode = text("primary.key.mode");
        if ["", "none"].contains(&&*mode) && ["upsert", "update"].contains(&&*text("insert.mode")) {
            refuse("insert.mode", "upsert and update need a primary.key.mode");
        }
        if text("delete.enabled") == "true" && ["", "none", "kafka"].contains(&&*mode) {
            refuse(
                "delete.enabled",
                "it needs primary.key.mode=record_key or record_value",
            );
        }
        if !text("field.include.list").is_empty() && !text("field.exclude.list").is_empty() {
            refuse(
                "field.exclude.list",
                "it cannot be combined with field.include.list",
            );
        }
        findings
    }

    async fn start(settings: &Settings) -> Result<DebeziumSink, ConnectError> {
        let mut sink = JdbcSink::start(&translated(settings)?).await?;
        sink.advice = [
            "schema.evolution=basic",
            "schema.evolution=basic",
            "quote.identifiers=true",
        ];
        let rules = DebeziumOptions::from_settings(settings);
        sink.table_format.clone_from(&rules.table);
        sink.replaces_dots = true;
        sink.widens = crate::sinks::evolution::may_widen(settings.given(), sink.evolves);
        Ok(DebeziumSink { sink, rules })
    }

    fn ignores_tombstones(&self) -> bool {
        self.rules.ignores_tombstones()
    }

    fn truncate_handling(&self) -> TruncateHandling {
        if self.rules.truncates {
            TruncateHandling::Applies
        } else {
            TruncateHandling::Stops
        }
    }

    fn status_warning(&self) -> Option<String> {
        FieldList::warning(&[&self.rules.included, &self.rules.excluded])
    }

    async fn put(&mut self, records: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        self.put_for(&mut StandaloneTask, records, batch).await
    }

    async fn put_for(
        &mut self,
        task: &mut dyn SinkTask,
        records: &[Record],
        _: Option<&Batch>,
    ) -> Result<(), ConnectError> {
        let generations = match self.sink.form.has_offsets_as_keys() {
            true => task.generations().await?,
            false => Generations::default(),
        };
        // Consecutive changes of one table; `None` empties it.
        let mut runs: Vec<(String, Option<Vec<RowChange>>)> = Vec::new();
        for (at, record) in records.iter().enumerate() {
            if self.rules.deletes && !self.rules.appends && is_passing_key(record, &records[at + 1..]) {
                continue;
            }
            let keyed = |change| self.sink.form.in_generation(change, generations.of_record(at));
            match (self.rules.step(&self.sink.form, record)?, runs.last_mut()) {
                (None, _) => {}
                (Some((table, Some(change))), Some((last, Some(changes)))) if table == *last => {
                    changes.push(keyed(change))
                }
                (Some((table, change)), _) => runs.push((table, change.map(|change| vec![keyed(change)]))),
            }
        }
        let mut table_runs = Vec::new();
        for (name, changes) in runs {
            let table = self.sink.table_for(&name).await?;
            table_runs.push(TableRun { table, changes });
        }
        let origin = RecordOrigin::of(records, task.capture_connector().as_deref());
        self.sink.write_runs(task, table_runs, origin).await
    }
}

fn has_operation(value: &Data, operation: &str) -> bool {
    value
        .field("op")
        .is_some_and(|op| op.value == Value::text(operation))
}

/// Whether a record creates a row without its large values, and the next record of its key deletes that row. That happens if
/// a key changes twice: the source finds no row under the first new key from which to read the values again.
fn is_passing_key(record: &Record, later: &[Record]) -> bool {
    let has_placeholder =
        |after: Data| row_of(&after).is_ok_and(|row| row.iter().any(|(_, data)| is_unavailable(&data.value)));
    let is_same_row = |next: &&Record| next.topic == record.topic && next.key.value == record.key.value;
    has_operation(&record.value, "c")
        && !record.key.value.is_null()
        && record.value.field("after").is_some_and(has_placeholder)
        && later
            .iter()
            .find(is_same_row)
            .is_some_and(|next| has_operation(&next.value, "d"))
}

/// The settings under the names of the other JDBC sink.
fn translated(settings: &Settings) -> Result<Settings, ConnectError> {
    let evolves = settings
        .text("schema.evolution")
        .eq_ignore_ascii_case("basic")
        .to_string();
    let quotes = if settings.flag("quote.identifiers") {
        "always"
    } else {
        "never"
    };
    let has_fields = !settings.text("primary.key.mode").eq_ignore_ascii_case("kafka");
    let zone = settings
        .optional("database.time_zone")
        .unwrap_or(settings.text("use.time.zone"));
    let pairs = [
        ("connection.url", settings.text("connection.url")),
        ("connection.user", settings.text("connection.username")),
        ("connection.password", settings.text("connection.password")),
        ("insert.mode", settings.text("insert.mode")),
        ("pk.mode", settings.text("primary.key.mode")),
        (
            "pk.fields",
            if has_fields {
                settings.text("primary.key.fields")
            } else {
                ""
            },
        ),
        ("auto.create", &evolves),
        ("auto.evolve", &evolves),
        ("quote.sql.identifiers", quotes),
        ("db.timezone", zone),
        ("date.timezone", "UTC"),
        ("batch.size", settings.text("batch.size")),
    ];
    let pairs = pairs.into_iter().filter(|(_, value)| !value.is_empty());
    let raw_config = pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect_map();
    Settings::check(&[super::settings::SETTINGS], &raw_config)
}

/// The name of a table, and its change; `None` empties it.
type TableChange = (String, Option<RowChange>);

/// The settings that only this sink has.
struct DebeziumOptions {
    table: String,
    deletes: bool,
    truncates: bool,
    /// `insert.mode=insert`: each event is a row of its own.
    appends: bool,
    has_key_in_value: bool,
    included: FieldList,
    excluded: FieldList,
}

impl DebeziumOptions {
    fn from_settings(settings: &Settings) -> DebeziumOptions {
        let is_set = settings.given().contains_key("collection.name.format");
        let older = settings.optional("table.name.format").filter(|_| !is_set);
        DebeziumOptions {
            table: older
                .unwrap_or(settings.text("collection.name.format"))
                .to_owned(),
            deletes: settings.flag("delete.enabled"),
            truncates: settings.flag("truncate.enabled"),
            appends: settings.text("insert.mode").eq_ignore_ascii_case("insert"),
            has_key_in_value: settings
                .text("primary.key.mode")
                .eq_ignore_ascii_case("record_value"),
            included: FieldList::from_settings(settings, "field.include.list"),
            excluded: FieldList::from_settings(settings, "field.exclude.list"),
        }
    }

    /// A tombstone follows its delete event, which has the value that these settings need.
    fn ignores_tombstones(&self) -> bool {
        !self.deletes || self.has_key_in_value || self.table.contains("${source.")
    }

    /// `None` for a record that the settings leave out.
    fn step(
        &self,
        statement_builder: &StatementBuilder,
        record: &Record,
    ) -> Result<Option<TableChange>, ConnectError> {
        let value = &record.value;
        if value.value.is_null() {
            if self.ignores_tombstones() {
                return Ok(None);
            }
            return Ok(Some((
                self.table_of(record)?,
                Some(statement_builder.deletion(record)?),
            )));
        }
        let name = value.schema.as_ref().and_then(|schema| schema.name.as_deref());
        if name.is_some_and(|name| name.contains("SchemaChangeValue")) {
            let problem = "it is a schema change event; leave its topic out of topics or topics.regex";
            return Err(ConnectError::Record(problem.to_owned()));
        }
        let (operation, data) = match (value.field("op").map(|op| op.value), value.field("after")) {
            (Some(Value::String(op)), Some(after)) if name.is_none_or(|name| name.ends_with("Envelope")) => {
                let data = if &*op == "d" {
                    value.field("before")
                } else {
                    Some(after)
                };
                (op.to_string(), data.unwrap_or_default())
            }
            _ if has_new_key(record) => ("c".to_owned(), value.clone()),
            _ => (String::new(), value.clone()),
        };
        let flat = Record {
            topic: record.topic.clone(),
            partition: record.partition,
            offset: record.offset,
            key: record.key.clone(),
            value: data,
            ..Record::default()
        };
        let change = match operation.as_str() {
            "d" if self.deletes => Some(statement_builder.deletion(&flat)?),
            "t" if self.truncates => None,
            "d" | "t" => return Ok(None),
            _ => Some(self.writing(statement_builder, &flat, &operation)?),
        };
        Ok(Some((self.table_of(record)?, change)))
    }

    fn writing(
        &self,
        statement_builder: &StatementBuilder,
        flat: &Record,
        operation: &str,
    ) -> Result<RowChange, ConnectError> {
        let mut row = row_of(&flat.value)?;
        row.retain(|(name, _)| {
            self.included.includes(&flat.topic, name) && !self.excluded.names(&flat.topic, name)
        });
        statement_builder.writing(flat, row, operation == "c")
    }

    fn table_of(&self, record: &Record) -> Result<String, ConnectError> {
        let format = self.table.replace("${topic}", &record.topic.replace('.', "_"));
        let mut parts = format.split("${source.");
        let mut table = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (field, rest) = part.split_once('}').unwrap_or((part, ""));
            let Some(Data {
                value: Value::String(text),
                ..
            }) = record
                .value
                .field("source")
                .and_then(|source| source.field(field))
            else {
                return Err(ConnectError::Record(format!(
                    "it has no text in source.{field}, which collection.name.format names"
                )));
            };
            table.extend([&*text, rest]);
        }
        Ok(table)
    }
}

#[cfg(test)]
mod tests {
    use klamm_connect_runtime::convert::json::free_value;
    use klamm_connect_runtime::placeholder::UNAVAILABLE;
    use serde_json::{Value as Json, json};

    use super::super::column::Column;
    use super::*;

    fn statement(settings: &str, value: &Json) -> Result<String, ConnectError> {
        let raw_config =
            format!("connection.url=u insert.mode=upsert primary.key.mode=record_key {settings}");
        let settings = crate::sinks::settings_of(&[SETTINGS], &raw_config);
        let statement_builder = StatementBuilder::from_settings(&translated(&settings)?)?;
        let record = Record {
            topic: "shop.public.t".into(),
            key: Data::bare(free_value(json!({"id": 1}))),
            value: Data::bare(free_value(value.clone())),
            ..Record::default()
        };
        Ok(
            match DebeziumOptions::from_settings(&settings).step(&statement_builder, &record)? {
                None => String::new(),
                Some((table, None)) => format!("TRUNCATE {table}"),
                Some((table, Some(change))) => {
                    let columns = change
                        .names()
                        .map(|name| (name.clone(), Column::default()))
                        .collect();
                    statement_builder
                        .statements(&table, &columns, &[change], false)
                        .unwrap()
                        .concat()
                        .replace('"', "")
                }
            },
        )
    }

    #[test]
    fn an_event_becomes_the_statement_that_its_settings_ask_for() {
        let event = |op: &str, after: Json| json!({"op": op, "before": {"id": 2}, "after": after, "source": {"table": "t"}});
        let upsert =
            "INSERT INTO shop_public_t (a,id) VALUES ('x','1') ON CONFLICT (id) DO UPDATE SET a=EXCLUDED.a";
        let by_value = "delete.enabled=true primary.key.mode=record_value primary.key.fields=id";
        let flags = Vec::from_iter(UNAVAILABLE.bytes().map(|byte| byte & 1 == 1));
        let encoded = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, UNAVAILABLE);
        let large = json!({"a": "x", "b": UNAVAILABLE, "c": [UNAVAILABLE], "d": flags, "e": encoded});
        for (settings, value, expected) in [
            ("", event("c", json!({"A": "x"})), upsert),
            ("", json!({"a": "x"}), upsert),
            (
                "field.exclude.list=shop.public.t:b,other:a",
                event("r", json!({"a": "x", "b": 1})),
                upsert,
            ),
            (
                "",
                event("u", large.clone()),
                "UPDATE shop_public_t SET a='x' WHERE id='1'\
                 SELECT 'shop_public_t' WHERE NOT EXISTS (SELECT 1 FROM shop_public_t WHERE id='1')",
            ),
            ("", event("d", Json::Null), ""),
            ("", event("t", Json::Null), ""),
            ("", Json::Null, ""),
            (
                "delete.enabled=true",
                Json::Null,
                "DELETE FROM shop_public_t WHERE id='1'",
            ),
            (
                by_value,
                event("d", Json::Null),
                "DELETE FROM shop_public_t WHERE id='2'",
            ),
            (
                "truncate.enabled=true collection.name.format=s.${source.table}",
                event("t", Json::Null),
                "TRUNCATE s.t",
            ),
        ] {
            assert_eq!(
                statement(settings, &value).unwrap(),
                expected,
                "{settings} {value}"
            );
        }
        assert!(statement("", &event("c", large)).is_err());
        assert!(statement("collection.name.format=${source.table}", &json!({"a": 1})).is_err());
    }
}
