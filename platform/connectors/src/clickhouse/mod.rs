//! `com.clickhouse.kafka.connect.ClickHouseSinkConnector`: inserts rows over HTTP, in batches.
//!
//! `column` converts each value to the type of its column, which the sink reads for each batch. Fields without a
//! column are left out, and a column without a value must be Nullable or have a default. Each insert
//! has an `insert_deduplication_token`, and a table that deduplicates drops an insert whose token it knows. Without one, it
//! would compare the rows, and drop a record that equals an earlier one. With `exactlyOnce`, the token is the id of the
//! batch, and `deduplication` checks the tables. `rows` and `change_events` read records, and `definition` has the
//! statements that create and alter tables.

mod change_events;
mod column;
mod deduplication;
mod definition;
mod errors;
mod rows;
mod settings;
mod types;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{Batch, BatchPolicy, RetryHint, Sink, SinkTask, TruncateHandling};
use klamm_connect_runtime::data::Record;
use klamm_connect_runtime::http::{Client, escaped, host_port_text};
use klamm_connect_runtime::names::{ConfigFinding, NameRule};
use klamm_connect_runtime::placeholder::PlaceholderHandling;
use klamm_connect_runtime::settings::{RawConfig, Setting, Settings};
use klamm_connect_runtime::tls::encrypted;
use klamm_protocol::CollectMap;
use klamm_support::clock::unix_us;
use tokio::time::Instant;

use self::column::MissingValues;
use self::deduplication::{TableEntry, TableName, WINDOW};
use self::definition::TableKind;
use self::errors::ServerError;
use self::rows::TableRows;
use self::types::{Columns, ServerFeatures};
use crate::jdbc::TableName as ParsedName;
use crate::sinks::evolution::{self, ColumnCheck, WideningFailure};
use crate::sinks::record_origin::RecordOrigin;
use crate::sinks::row::Row;
use crate::sinks::standalone::StandaloneTask;

/// How often `exactlyOnce` checks a table again, as it may get another view.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// A longer statement goes into the body, since proxies limit the length of a URL.
const URL_STATEMENT_BYTES_MAX: usize = 2000;

/// Settings of each insert, if the server knows them and `clickhouseSettings` does not have them. They replace those of
/// the user's profile, with which the server might confirm rows that it has not stored.
const DEFAULTS: [(&str, &str); 5] = [
    // Batches need no buffer in the server.
    ("async_insert", "0"),
    // A Distributed table would otherwise respond before the shards have the rows.
    ("insert_distributed_sync", "1"),
    ("input_format_allow_errors_num", "0"),
    ("input_format_allow_errors_ratio", "0"),
    ("input_format_defaults_for_omitted_fields", "1"),
];

/// Further fixed settings with `exactlyOnce`.
const EXACTLY_ONCE: [(&str, &str); 3] = [
    // Asynchronous inserts are merged with others, and not all servers deduplicate them.
    ("async_insert", "0"),
    ("insert_deduplicate", "1"),
    // Servers that have this setting ignore the one above.
    ("deduplicate_insert", "enable"),
];

/// Settings of each insert, if the server knows them. `clickhouseSettings` cannot change them.
const FIXED: [(&str, &str); 2] = [
    // Otherwise the server responds while the rows are only in its memory.
    ("wait_for_async_insert", "1"),
    // A number for a DateTime64 counts in the unit of its column. Servers without this setting read it so anyway.
    ("input_format_read_datetime_number_as_raw_value", "1"),
];

/// The batching without `bufferCount`. Each insert creates a part that the server must merge, so ClickHouse recommends
/// at most one insert a second, unless they are large.
const BUFFER: BatchPolicy = BatchPolicy {
    records_max: 50_000,
    linger: Some(Duration::from_secs(1)),
};

/// A sink task that inserts rows into ClickHouse.
pub(crate) struct ClickHouse {
    client: Client,
    server: ServerFeatures,
    /// The database of the present table.
    database: String,
    default_database: String,
    /// `dbTopicSplitChar`, if `enableDbTopicSplit` is set.
    separator: Option<String>,
    /// Settings for each insert.
    options: BTreeMap<String, String>,
    tables: BTreeMap<String, String>,
    /// When each table was last found to deduplicate.
    checked_at: BTreeMap<TableName, Instant>,
    /// Whether the server knows `insert_deduplication_token`.
    has_tokens: bool,
    retry_hint: RetryHint,
    /// The token of the last insert that had too many partitions.
    oversized_token: Option<String>,
    creates: bool,
    evolves: bool,
    /// Whether it alters a column that refuses a captured row.
    widens: bool,
    /// `debeziumCDCEnabled`.
    reads_events: bool,
    once: bool,
    buffer: BatchPolicy,
    /// Whether `bufferCount` sets the size of inserts.
    has_buffer_count: bool,
}

impl Sink for ClickHouse {
    const CLASS: &'static str = "com.clickhouse.kafka.connect.ClickHouseSinkConnector";
    const SETTINGS: &'static [Setting] = settings::SETTINGS;
    const NAMES: &'static [NameRule] = settings::NAMES;
    const TAKES_BARE_TIMES: bool = true;
    const PLACEHOLDERS: PlaceholderHandling = PlaceholderHandling::Rejects;

    fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
        let review = |name| {
            let is_pair = |entry: &str| entry.trim().is_empty() || entry.contains('=');
            crate::sinks::review_value(raw_config, name, |list| match list.split(',').all(is_pair) {
                true => Ok(()),
                false => Err(ConnectError::Config(
                    "each entry needs the form NAME=VALUE".to_owned(),
                )),
            })
        };
        // With a split, the map has the second parts of the topics' names.
        let unread = crate::sinks::review_topics(raw_config, "topic2TableMap")
            .filter(|_| !raw_config.contains_key("dbTopicSplitChar"));
        let map = review("topic2TableMap").or(unread);
        map.into_iter().chain(review("clickhouseSettings")).collect()
    }

    async fn start(settings: &Settings) -> Result<ClickHouse, ConnectError> {
        let pairs = |name| {
            let pairs = settings
                .list(name)
                .into_iter()
                .filter_map(|entry| entry.split_once('='));
            pairs
                .map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()))
                .collect_map()
        };
        let login = format!("{}:{}", settings.text("username"), settings.text("password"));
        let mut client = Client::new(
            host_port_text(settings.text("hostname"), settings.number("port")),
            Some(format!("Basic {}", BASE64.encode(login))),
            Duration::from_secs(u64::try_from(settings.number("timeoutSeconds")).unwrap_or(30)),
        );
        if settings.flag("ssl") {
            client = client.over(encrypted([], "ssl: ")?);
        }
        let mut sink = ClickHouse {
            client,
            server: ServerFeatures::from_version(""),
            database: settings.text("database").to_owned(),
            default_database: settings.text("database").to_owned(),
            separator: settings
                .optional("dbTopicSplitChar")
                .filter(|_| settings.flag("enableDbTopicSplit"))
                .map(str::to_owned),
            options: pairs("clickhouseSettings"),
            tables: pairs("topic2TableMap"),
            checked_at: BTreeMap::new(),
            has_tokens: false,
            retry_hint: RetryHint::NotSent,
            oversized_token: None,
            creates: settings.flag("auto.create"),
            evolves: settings.flag("auto.evolve"),
            widens: evolution::may_widen(settings.given(), settings.flag("auto.evolve")),
            reads_events: settings.flag("debeziumCDCEnabled"),
            once: settings.flag("exactlyOnce"),
            buffer: buffer(settings),
            has_buffer_count: settings.count("bufferCount") > 0,
        };
        sink.detect_features().await?;
        Ok(sink)
    }

    fn ignores_tombstones(&self) -> bool {
        true
    }

    fn batching(&self) -> Option<BatchPolicy> {
        self.once.then_some(self.buffer)
    }

    fn buffering(&self) -> BatchPolicy {
        self.buffer
    }

    fn write_records_max(&self, max_poll_records: Option<usize>) -> Option<usize> {
        max_poll_records.filter(|_| !self.has_buffer_count)
    }

    /// As in the Java connector, a sink that creates no tables deletes no rows.
    fn truncate_handling(&self) -> TruncateHandling {
        if self.reads_events && self.creates {
            TruncateHandling::Applies
        } else {
            TruncateHandling::Stops
        }
    }

    fn retry_hint(&self) -> RetryHint {
        self.retry_hint
    }

    async fn put(&mut self, records: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        self.put_for(&mut StandaloneTask, records, batch).await
    }

    /// Inserts each topic's records with a deduplication token. If a repeated batch has a refused row, checks that no
    /// earlier attempt was stored, since the worker would split the batch and so double its rows.
    async fn put_for(
        &mut self,
        task: &mut dyn SinkTask,
        records: &[Record],
        batch: Option<&Batch>,
    ) -> Result<(), ConnectError> {
        self.retry_hint = RetryHint::NotSent;
        task.confirm().await?;
        let token = batch.map(Batch::id).or_else(|| task.write_id());
        for records in records.chunk_by(|one, next| one.topic == next.topic) {
            let topic = &*records[0].topic;
            let parts = self
                .separator
                .as_deref()
                .and_then(|separator| split_topic(topic, separator));
            self.database = parts
                .map_or(self.default_database.as_str(), |[database, _]| database)
                .to_owned();
            let topic = parts.map_or(topic, |[_, table]| table);
            let origin = RecordOrigin::of(records, task.capture_connector().as_deref());
            let table = self.table_of(topic).await?;
            let written = self
                .write_table(task, &table, records, origin, token.as_deref())
                .await;
            if let (Err(ConnectError::Record(reason)), Some(batch)) = (&written, batch)
                && records.len() > 1
                && task.may_be_written()
            {
                self.check_never_accepted(&table, batch, reason).await?;
            }
            written?;
        }
        Ok(())
    }
}

impl ClickHouse {
    /// The table of a topic. If `topic2TableMap` gives it another database, that becomes the present one.
    ///
    /// Tables with a dot in their name are common, as topics have one. So `A.B` names a database only if there is one, and no
    /// table of the whole name.
    async fn table_of(&mut self, topic: &str) -> Result<String, ConnectError> {
        let Some(mapped) = self.tables.get(topic).cloned() else {
            return Ok(topic.to_owned());
        };
        let ParsedName { schema, name } = ParsedName::parse(&mapped, None);
        let Some(database) = schema else { return Ok(name) };
        let is_plain = format!("{database}.{name}") == mapped;
        if is_plain && (self.columns(&mapped).await?.is_some() || !self.has_database(&database).await?) {
            return Ok(mapped);
        }
        self.database = database;
        Ok(name)
    }

    async fn has_database(&mut self, name: &str) -> Result<bool, ConnectError> {
        let known = self.query("SELECT name FROM system.databases").await?;
        Ok(known.lines().any(|known| types::unescaped(known) == name))
    }

    /// Inserts the values of records into a table, which is created or extended first if the settings allow
    /// it. `token` is the insert's deduplication token.
    async fn write_table(
        &mut self,
        task: &mut dyn SinkTask,
        table: &str,
        records: &[Record],
        origin: RecordOrigin,
        token: Option<&str>,
    ) -> Result<(), ConnectError> {
        let rows = TableRows::from_records(records, self.reads_events)?;
        if rows.changes_keyless_row && self.creates {
            task.warn_of_difference(&format!(
                "{table} keeps the earlier versions of rows that have no key. Give the source's table a primary key"
            ));
        }
        // An earlier row of this batch is deleted too, so the insert comes first.
        if !rows.rows.is_empty() {
            self.insert_rows(task, table, &rows, origin, token).await?;
        }
        match rows.truncation {
            Some(version) => self.truncate(table, version).await,
            None => Ok(()),
        }
    }

    /// Deletes the rows from before a truncate event.
    async fn truncate(&mut self, table: &str, version: i64) -> Result<(), ConnectError> {
        let deletion = format!(
            "ALTER TABLE {} DELETE WHERE {} < {version}",
            named(table),
            change_events::VERSION
        );
        if self.columns(table).await?.is_some() {
            self.query(&deletion).await?;
        }
        Ok(())
    }

    async fn insert_rows(
        &mut self,
        task: &mut dyn SinkTask,
        table: &str,
        rows: &TableRows,
        origin: RecordOrigin,
        token: Option<&str>,
    ) -> Result<(), ConnectError> {
        let follows_source = (self.evolves || self.widens) && origin != RecordOrigin::Application;
        let mut columns = self.find_or_create(table, rows, origin).await?;
        let check = ColumnCheck {
            origin,
            manages_tables: self.creates || self.evolves,
        };
        check.run(task, table, rows.profiled_fields(&columns))?;
        if follows_source {
            self.check_sorting_key(table, &columns, rows).await?;
        }
        let is_captured = origin != RecordOrigin::Application;
        if self.evolves {
            columns = self.add_columns(table, columns, &rows.rows).await?;
        } else if self.creates
            && is_captured
            && let Some((name, _)) = definition::additions(self.server, &columns, &rows.rows).first()
        {
            return Err(ConnectError::Record(format!(
                "the column {name} of {table} does not exist; auto.evolve=true adds it"
            )));
        }
        if is_captured {
            rows.ignore_defaults_for_nulls(&mut columns);
        }
        let name = TableName::new(&self.database, table);
        if self.once
            && self
                .checked_at
                .get(&name)
                .is_none_or(|at| at.elapsed() > CHECK_INTERVAL)
        {
            self.check_deduplication(table).await?;
            self.checked_at.insert(name, Instant::now());
        }
        let null_as_default = self.options.get("input_format_null_as_default");
        let missing = if null_as_default.is_some_and(|value| value == "1" || value == "true") {
            MissingValues::Zero
        } else if follows_source {
            MissingValues::ZeroIfDropped
        } else {
            MissingValues::Refused
        };
        let body = match rows.to_json_lines(&columns, missing) {
            Err(reason) if follows_source => {
                let remedies = self.widen(table, &columns, rows, missing).await?;
                if !remedies.is_empty() {
                    return Err(evolution::refusal(task, reason, &remedies));
                }
                columns = self.columns(table).await?.ok_or_else(|| not_on_replica(table))?;
                rows.ignore_defaults_for_nulls(&mut columns);
                if !self.widenings(&columns, rows, missing).is_empty() {
                    return Err(not_on_replica(table));
                }
                rows.to_json_lines(&columns, missing)
            }
            body => body,
        };
        let body = body.map_err(ConnectError::Record)?;
        // The server skips a field in silence if the insert does not name its column, and that is EPHEMERAL or has not
        // reached this replica yet.
        let names = if self.server.fills_defaults() {
            columns
                .iter()
                .filter(|(_, column)| column.is_some())
                .map(|(name, _)| name.as_str())
                .collect()
        } else {
            // After this error, the worker halves the batch until its rows are alike.
            column::inserted(&rows.rows, &columns).map_err(ConnectError::Record)?
        };
        let mut target = named(table);
        if !names.is_empty() {
            target += &format!(" ({})", Vec::from_iter(names.into_iter().map(named)).join(", "));
        }
        self.insert(&target, body, token).await
    }

    /// Checks that a table that refuses a row of a repeated batch has also refused the earlier attempts. Otherwise the
    /// worker, which looks for that row in halves, would store the other rows again.
    ///
    /// The proof is that the table's definition is older than the batch, so that all attempts have met the
    /// same definition.
    async fn check_never_accepted(
        &mut self,
        table: &str,
        batch: &Batch,
        reason: &str,
    ) -> Result<(), ConnectError> {
        let name = TableName::new(&self.database, table);
        // Ages do not depend on the difference between the two clocks. The server counts whole seconds.
        let definition_age_s = self
            .query(&name.definition_age_query())
            .await?
            .trim()
            .parse::<i64>();
        // One second is added, so that rounding cannot make the batch seem younger than it is.
        let batch_age_s = (unix_us() - batch.formed_us) / 1_000_000 + 1;
        if definition_age_s.is_ok_and(|age_s| age_s > batch_age_s) {
            return Ok(());
        }
        Err(ConnectError::Refused(format!(
            "{name} was altered, and refuses a batch that it may have stored before. Undo the change until the batch \
             is written. Or stop the connector, and set the offset of {}-{} to {} if the table has the batch, and \
             else to {}: {reason}",
            batch.topic, batch.partition, batch.offsets.end, batch.offsets.start
        )))
    }

    /// Finds out which types and settings the server has. It refuses a setting that it does not know.
    async fn detect_features(&mut self) -> Result<(), ConnectError> {
        self.server = ServerFeatures::from_version(&self.query("SELECT version()").await?);
        if self.server.may_have_all_years() {
            let probe = "SELECT toDate32('1800-01-01'), toDateTime64('1800-01-01 00:00:00', 0, 'UTC')";
            self.server.has_all_years = self.query(probe).await?.matches("1800-01-01").count() == 2;
        }
        let known = self.query("SELECT name FROM system.settings").await?;
        let knows = |name: &str| known.lines().any(|known| known == name);
        self.has_tokens = knows("insert_deduplication_token");
        if self.once && !self.has_tokens {
            return Err(ConnectError::Config(
                "exactlyOnce needs ClickHouse 22.2 or newer".to_owned(),
            ));
        }
        for (name, value) in DEFAULTS.into_iter().filter(|(name, _)| knows(name)) {
            self.options
                .entry(name.to_owned())
                .or_insert_with(|| value.to_owned());
        }
        let mut fixed = Vec::from(FIXED);
        if self.once {
            fixed.extend(EXACTLY_ONCE);
        }
        if !self.has_tokens {
            fixed.push(("insert_deduplicate", "0"));
        }
        // Some servers refuse this for asynchronous inserts.
        let is_synchronous = self.once || self.options.get("async_insert").is_none_or(|value| value == "0");
        if is_synchronous && self.server.deduplicates_in_views() {
            fixed.push(("deduplicate_blocks_in_dependent_materialized_views", "1"));
        }
        for (name, value) in fixed {
            if knows(name) || self.options.contains_key(name) {
                self.options.insert(name.to_owned(), value.to_owned());
            }
        }
        Ok(())
    }

    /// The columns of a table, which is created first if the settings allow it.
    async fn find_or_create(
        &mut self,
        table: &str,
        rows: &TableRows,
        origin: RecordOrigin,
    ) -> Result<Columns, ConnectError> {
        if let Some(columns) = self.columns(table).await? {
            return Ok(columns);
        }
        let key = rows
            .first_key
            .as_ref()
            .map(|key| rows.key_columns(key))
            .transpose()?;
        let kind = match (&key, origin) {
            (Some(key), _) => TableKind::Replacing(key),
            (None, RecordOrigin::Application) => TableKind::Records,
            (None, _) => TableKind::Captured,
        };
        let mut creation = definition::creation(self.server, table, &rows.rows, kind);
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
        let created = self.query(&creation).await;
        // Another task may have been first.
        self.columns(table)
            .await?
            .ok_or_else(|| created.err().unwrap_or_else(|| not_on_replica(table)))
    }

    /// Adds a column for each new field, and returns all columns.
    async fn add_columns(
        &mut self,
        table: &str,
        columns: Columns,
        rows: &[Row],
    ) -> Result<Columns, ConnectError> {
        let (names, clauses): (Vec<_>, Vec<_>) = definition::additions(self.server, &columns, rows)
            .into_iter()
            .unzip();
        if names.is_empty() {
            return Ok(columns);
        }
        let change = format!("ALTER TABLE {} {}", named(table), clauses.join(", "));
        tracing::info!("{change}");
        let changed = self.query(&change).await;
        let columns = self.columns(table).await?.ok_or_else(|| not_on_replica(table))?;
        if !names.iter().all(|name| definition::has_column(&columns, name)) {
            changed?;
            // The insert would leave the new fields out.
            return Err(not_on_replica(table));
        }
        Ok(columns)
    }

    fn widenings<'a>(
        &self,
        columns: &Columns,
        rows: &'a TableRows,
        missing: MissingValues,
    ) -> BTreeMap<&'a str, Option<String>> {
        let rows = rows.with_deletions();
        definition::widenings(
            columns,
            rows.map(|(row, is_deletion)| (row, !is_deletion && missing != MissingValues::Zero)),
        )
    }

    /// Alters the columns that refuse captured rows. Returns the remedy for each one that stays too narrow.
    async fn widen(
        &mut self,
        table: &str,
        columns: &Columns,
        rows: &TableRows,
        missing: MissingValues,
    ) -> Result<Vec<String>, ConnectError> {
        let mut remedies = Vec::new();
        for (name, new_type) in self.widenings(columns, rows, missing) {
            let obstacle = match new_type {
                None => WideningFailure::OtherType,
                Some(_) if !self.widens => WideningFailure::Settings,
                Some(new_type) => {
                    let change = format!(
                        "ALTER TABLE {} MODIFY COLUMN {} {new_type}",
                        named(table),
                        named(name)
                    );
                    tracing::warn!("the sink follows a migration of its source: {change}");
                    match self.query(&change).await {
                        Ok(_) => continue,
                        Err(error) if error.is_passing() => return Err(error),
                        Err(error) => WideningFailure::Database(error.to_string()),
                    }
                }
            };
            remedies.push(obstacle.describe(table, name));
        }
        Ok(remedies)
    }

    /// Checks that the sorting key still tells the source's rows apart. After a migration of the source's key, a table that
    /// replaces rows would keep too few or too many, and ClickHouse cannot change its sorting key.
    async fn check_sorting_key(
        &mut self,
        table: &str,
        columns: &Columns,
        rows: &TableRows,
    ) -> Result<(), ConnectError> {
        let key = rows.last_key.as_ref().filter(|_| self.creates);
        let key = key.map(|key| rows.key_columns(key)).transpose()?;
        let lacking = rows.lacking(columns);
        if key.is_none() && lacking.is_empty() {
            return Ok(());
        }
        let found = self
            .query(&TableName::new(&self.database, table).replacing_key_query())
            .await?;
        let sorted_by = Vec::from_iter(found.lines().map(types::unescaped));
        let gone = sorted_by.iter().find(|name| lacking.contains(name.as_str()));
        let differing = key.as_ref().and_then(|key| {
            let mut both = key.iter().chain(&sorted_by);
            both.find(|name| key.contains(name) != sorted_by.contains(name))
        });
        let Some(column) = gone.or(differing) else {
            return Ok(());
        };
        // The worker writes the records before the migration, so that a new table needs none of them.
        Err(ConnectError::Record(format!(
            "the column {column} of {table} cannot follow its source, whose key is not the table's sorting key [{}]. Drop \
             the table, restart the task, and send the source execute-snapshot",
            sorted_by.join(", ")
        )))
    }

    /// `None` if there is no such table.
    async fn columns(&mut self, table: &str) -> Result<Option<Columns>, ConnectError> {
        match self
            .try_query(&format!("DESCRIBE TABLE {} FORMAT TabSeparated", named(table)))
            .await?
        {
            Ok(described) => Ok(Some(self.server.columns(&described))),
            Err(error) if error.is_unknown_table() => Ok(None),
            Err(error) => Err(error.for_query()),
        }
    }

    /// Checks a table and all tables that its materialized views feed. One that does not deduplicate ignores tokens
    /// without an error.
    async fn check_deduplication(&mut self, table: &str) -> Result<(), ConnectError> {
        let mut pending = vec![TableName::new(&self.database, table)];
        let mut seen = BTreeSet::new();
        while let Some(name) = pending.pop() {
            if !seen.insert(name.clone()) {
                continue;
            }
            let entry = TableEntry::parse(&name, &self.query(&name.lookup_query()).await?)?;
            pending.extend(entry.check(self.server)?);
        }
        Ok(())
    }

    /// Runs a statement that carries no records.
    async fn query(&mut self, query: &str) -> Result<String, ConnectError> {
        self.try_query(query).await?.map_err(|error| error.for_query())
    }

    /// Like [`ClickHouse::query`], with the server's error in the inner result.
    async fn try_query(&mut self, query: &str) -> Result<Result<String, ServerError>, ConnectError> {
        let path = format!("/?database={}", escaped(&self.database));
        let (status, response) = self
            .client
            .post(&path, "text/plain", query.to_owned().into())
            .await?;
        Ok(ServerError::from_response(status, &response).map_or(Ok(response), Err))
    }

    async fn insert(
        &mut self,
        target: &str,
        mut body: Vec<u8>,
        token: Option<&str>,
    ) -> Result<(), ConnectError> {
        let mut options = self.options.clone();
        options.insert("database".to_owned(), self.database.clone());
        let statement = format!("INSERT INTO {target} FORMAT JSONEachRow");
        if statement.len() <= URL_STATEMENT_BYTES_MAX {
            options.insert("query".to_owned(), statement);
        } else {
            body = [statement.as_bytes(), b"\n", &body].concat();
        }
        if let Some(token) = token.filter(|_| self.has_tokens) {
            options.insert("insert_deduplication_token".to_owned(), token.to_owned());
        }
        // This insert had too many partitions before, and the worker has not split it, since the table may
        // have its rows. The value 0 lifts the limit.
        if token.is_some() && token == self.oversized_token.as_deref() {
            options.insert("max_partitions_per_insert_block".to_owned(), "0".to_owned());
        }
        let options = options
            .iter()
            .map(|(name, value)| format!("{}={}", escaped(name), escaped(value)));
        let path = format!("/?{}", options.collect::<Vec<_>>().join("&"));
        // The server has just described the table, so the size may be why no response comes.
        self.retry_hint = RetryHint::MaybeTooLarge;
        let (status, response) = self.client.post(&path, "text/plain", body.into()).await?;
        let Some(error) = ServerError::from_response(status, &response) else {
            return Ok(());
        };
        if error.has_too_many_partitions() {
            self.oversized_token = token.map(str::to_owned);
        }
        self.retry_hint = error.retry_hint();
        Err(error.for_insert())
    }
}

/// The retriable error for a table that does not show a CREATE or ALTER yet. Behind a load balancer, the next
/// request may reach a replica that lags.
fn not_on_replica(table: &str) -> ConnectError {
    ConnectError::Unavailable(format!(
        "the server does not show the new definition of {table} yet"
    ))
}

/// The database and the table in a topic's name. As in the Java connector, the name must have exactly two parts.
fn split_topic<'a>(topic: &'a str, separator: &str) -> Option<[&'a str; 2]> {
    Vec::from_iter(topic.trim_end_matches(separator).split(separator))
        .try_into()
        .ok()
}

/// As in the Java connector, `bufferCount` alone lets records wait until there are that many.
fn buffer(settings: &Settings) -> BatchPolicy {
    let time = Some(settings.millis("bufferFlushTime")).filter(|time| !time.is_zero());
    match settings.count("bufferCount") {
        0 => BatchPolicy {
            linger: time.or(BUFFER.linger),
            ..BUFFER
        },
        records_max => BatchPolicy {
            records_max,
            linger: time,
        },
    }
}

fn named(name: &str) -> String {
    format!("`{}`", name.replace('\\', "\\\\").replace('`', "\\`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_topic_of_two_parts_names_a_database() {
        assert_eq!(
            split_topic("tenant_a__events", "__"),
            Some(["tenant_a", "events"])
        );
        assert_eq!(split_topic("a.b.c", "."), None);
        assert_eq!(split_topic("a.", "."), None);
    }
}
