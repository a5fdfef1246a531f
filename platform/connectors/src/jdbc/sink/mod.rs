//! `io.confluent.connect.jdbc.JdbcSinkConnector`, for PostgreSQL, MySQL and MariaDB.
//!
//! The records of a batch are written in one transaction. With `insert.mode=upsert`, repeating a batch changes
//! nothing. `statements` turns records into statements, and `column` writes each value for the type of its column, which
//! `database` reads from the catalog for each batch. `transaction` runs them. `debezium` is the same sink under
//! Debezium's class and settings.

mod column;
mod database;
mod debezium;
mod errors;
mod foreign_keys;
mod generated;
mod mysql;
mod mysql_column;
mod mysql_zone;
mod postgres;
mod postgres_column;
mod settings;
mod statements;
mod transaction;
mod widening;
mod zones;

use std::collections::{BTreeMap, BTreeSet};

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{Batch, Generations, Sink, SinkTask, TruncateHandling};
use klamm_connect_runtime::data::Record;
use klamm_connect_runtime::names::{ConfigFinding, NameRule};
use klamm_connect_runtime::placeholder::PlaceholderHandling;
use klamm_connect_runtime::settings::{RawConfig, Setting, Settings};

use self::column::Columns;
use self::database::Database;
pub(crate) use self::debezium::DebeziumSink;
use self::statements::{RowChange, StatementBuilder, TableRun};
use crate::jdbc::{Address, review_url};
use crate::sinks::evolution;
use crate::sinks::evolution::WideningFailure;
use crate::sinks::field_list::FieldList;
use crate::sinks::record_origin::RecordOrigin;
use crate::sinks::standalone::StandaloneTask;

const REFUSED_WIDENINGS_MAX: usize = 100;

/// A sink task that writes rows to a database.
pub(crate) struct JdbcSink {
    database: Database,
    form: StatementBuilder,
    creates: bool,
    evolves: bool,
    /// Whether it alters a column that refuses a captured row.
    widens: bool,
    /// The settings that create a table, add a column and keep the letter case of names, for messages.
    advice: [&'static str; 3],
    /// The setting that names the table of a topic, and whether its `${topic}` has underscores for dots.
    table_format: String,
    replaces_dots: bool,
    /// The widenings that the database has refused, each with its error. They are not tried again.
    refused_widenings: BTreeMap<String, String>,
    /// The names with a database in front that were found to have only one meaning.
    unambiguous_tables: BTreeSet<String>,
}

impl Sink for JdbcSink {
    const CLASS: &'static str = "io.confluent.connect.jdbc.JdbcSinkConnector";
    const SETTINGS: &'static [Setting] = settings::SETTINGS;
    const NAMES: &'static [NameRule] = settings::NAMES;
    const TAKES_BARE_TIMES: bool = true;
    const PLACEHOLDERS: PlaceholderHandling = PlaceholderHandling::KeepsOldValue;

    fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
        let url = review_url(raw_config);
        let zone = crate::sinks::review_value(raw_config, "db.timezone", |name| {
            crate::sinks::row::zone("db.timezone", name)
        });
        url.into_iter().chain(zone).collect()
    }

    async fn start(settings: &Settings) -> Result<JdbcSink, ConnectError> {
        let (user, password) = (
            settings.text("connection.user"),
            settings.text("connection.password"),
        );
        let address = Address::parse(settings.text("connection.url"), user, password)?;
        let mut form = StatementBuilder::from_settings(settings)?;
        form.catalog = address.catalog().map(str::to_owned);
        let database = Database::open(address).await?;
        if let Database::MySql(session) = &database {
            form.has_default_expressions = session.has_default_expressions;
        }
        Ok(JdbcSink {
            form,
            database,
            creates: settings.flag("auto.create"),
            evolves: settings.flag("auto.evolve"),
            widens: evolution::may_widen(settings.given(), settings.flag("auto.evolve")),
            advice: [
                "auto.create=true",
                "auto.evolve=true",
                "quote.sql.identifiers=always",
            ],
            table_format: settings.text("table.name.format").to_owned(),
            replaces_dots: false,
            refused_widenings: BTreeMap::new(),
            unambiguous_tables: BTreeSet::new(),
        })
    }

    fn truncate_handling(&self) -> TruncateHandling {
        TruncateHandling::Stops
    }

    fn status_warning(&self) -> Option<String> {
        FieldList::warning(&[&self.form.fields, &self.form.timestamp_fields])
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
        let generations = match self.form.has_offsets_as_keys() {
            true => task.generations().await?,
            false => Generations::default(),
        };
        let mut runs = Vec::new();
        let mut first = 0;
        for records in records.chunk_by(|one, next| one.topic == next.topic) {
            let table = self.table_for(&records[0].topic).await?;
            let changes = (first..).zip(records).map(|(at, record)| {
                let change = self.form.change(record);
                change.map(|change| self.form.in_generation(change, generations.of_record(at)))
            });
            first += records.len();
            let changes = Some(changes.collect::<Result<Vec<_>, _>>()?);
            runs.push(TableRun { table, changes });
        }
        let origin = RecordOrigin::of(records, task.capture_connector().as_deref());
        self.write_runs(task, runs, origin).await
    }
}

impl JdbcSink {
    /// The quoted name of a topic's table.
    ///
    /// # Errors
    /// [`ConnectError::Refused`] if `A.B.C` names the database, and the schema `A` has a table `B.C`, which may have the topic's
    /// earlier rows.
    async fn table_for(&mut self, topic: &str) -> Result<String, ConnectError> {
        let table = self.form.claim_table(topic)?;
        let dotted = self.form.table_without_database(topic);
        if dotted != table && !self.unambiguous_tables.contains(&dotted) {
            if !self.database.columns(&dotted, &[]).await?.is_empty() {
                return Err(ConnectError::Refused(format!(
                    "the table for {topic} may be {table} or {dotted}. Put quotes into the format of its name, or rename the \
                     second table"
                )));
            }
            self.unambiguous_tables.insert(dotted);
        }
        Ok(table)
    }

    /// Widens the columns that have refused these captured rows with the error `refusal`. Returns whether it has changed any.
    /// `tried` has the statements that were run for the rows before, and have not helped. `remedies` gets one for each column
    /// that stays too narrow.
    async fn widen(
        &mut self,
        table: &str,
        changes: &[RowChange],
        refusal: &str,
        tried: &mut BTreeSet<String>,
        remedies: &mut Vec<String>,
    ) -> Result<bool, ConnectError> {
        let columns = self.database.columns(table, changes).await?;
        // The write has ended before it came to this table.
        if changes
            .iter()
            .flat_map(RowChange::all_names)
            .any(|name| !columns.contains_key(name))
        {
            return Ok(false);
        }
        let mut has_changed = false;
        let inserts = |change: &RowChange| self.form.inserts(change);
        let widenings = widening::widenings(&columns, changes, inserts, refusal);
        if widenings.is_empty() {
            let column = widening::column_of_other_type(&columns, changes, self.form.zones, refusal);
            remedies.extend(column.map(|name| WideningFailure::OtherType.describe(table, name)));
        }
        for (name, widening) in widenings {
            if !self.widens {
                remedies.push(WideningFailure::Settings.describe(table, &name));
                continue;
            }
            let definition = match &mut self.database {
                Database::Postgres(_) => String::new(),
                Database::MySql(session) => session.definition(table).await?,
            };
            let column = columns.values().find(|column| column.name == name);
            let column = column.expect("a widening has the name of a column");
            let statements = widening.statements(table, column, &definition);
            if statements.is_empty() {
                remedies.push(WideningFailure::OtherType.describe(table, &name));
            }
            for sql in statements {
                if let Some(error) = self.refused_widenings.get(&sql) {
                    remedies.push(WideningFailure::Database(error.clone()).describe(table, &name));
                    continue;
                }
                if !tried.insert(sql.clone()) {
                    continue;
                }
                tracing::warn!("the sink follows a migration of its source: {sql}");
                match self.database.define(&sql).await {
                    Ok(()) => has_changed = true,
                    Err(error) if error.is_passing() => return Err(error),
                    // The rows that need it stay refused, and `errors.tolerance` decides about them.
                    Err(error) => {
                        remedies.push(WideningFailure::Database(error.to_string()).describe(table, &name));
                        if self.refused_widenings.len() >= REFUSED_WIDENINGS_MAX {
                            self.refused_widenings.pop_first();
                        }
                        self.refused_widenings.insert(sql, error.to_string());
                    }
                }
            }
        }
        Ok(has_changed)
    }

    /// The columns of a table, which is created or extended first if the settings allow it. `None` if the table is
    /// still to be created, and the changes only delete.
    async fn prepare_table(
        &mut self,
        table: &str,
        changes: &[RowChange],
    ) -> Result<Option<Columns>, ConnectError> {
        let mut columns = self.database.columns(table, changes).await?;
        let mut alterations = [(self.creates, true), (self.evolves, false)].into_iter();
        loop {
            let Some(missing) = changes
                .iter()
                .flat_map(RowChange::names)
                .find(|name| !columns.contains_key(*name))
            else {
                return Ok(Some(columns));
            };
            // A second column would take the values that are meant for this one.
            if self.form.folds_names
                && let Some(name) = columns.keys().find(|name| name.eq_ignore_ascii_case(missing))
            {
                return Err(ConnectError::Refused(format!(
                    "the column {name:?} of {table} has capital letters, and the sink writes names in lower case; set {}",
                    self.advice[2]
                )));
            }
            let is_new = columns.is_empty();
            if alterations
                .find(|&alteration| alteration == (true, is_new))
                .is_none()
            {
                return Err(ConnectError::Refused(match is_new {
                    true => format!("the table {table} does not exist; {} creates it", self.advice[0]),
                    false => {
                        format!(
                            "the column {missing:?} of {table} does not exist; {} adds it",
                            self.advice[1]
                        )
                    }
                }));
            }
            let Some(sql) = self.form.definition(table, &columns, changes) else {
                return Ok(None);
            };
            tracing::info!("{sql}");
            let altered = self.database.define(&sql).await;
            let before = std::mem::replace(&mut columns, self.database.columns(table, changes).await?);
            // Another task may have been first.
            if columns.len() == before.len() {
                altered?;
            }
        }
    }
}
