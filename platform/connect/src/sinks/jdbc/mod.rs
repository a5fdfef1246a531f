//! `io.confluent.connect.jdbc.JdbcSinkConnector`, for PostgreSQL, MySQL and MariaDB.
//!
//! The records of a batch are written in one transaction. With `insert.mode=upsert`, repeating a batch changes
//! nothing. `statements` turns records into statements, and `column` writes each value for the type of its column, which
//! `database` reads from the catalog for each batch. `debezium` is the same sink under Debezium's class and settings.

mod column;
mod database;
mod debezium;
mod mysql;
mod mysql_column;
mod placeholder;
mod postgres;
mod postgres_column;
mod settings;
mod statements;
mod zones;

use std::future::ready;

use self::column::Columns;
use self::database::Database;
pub use self::debezium::DebeziumSink;
use self::statements::{RowChange, StatementBuilder};
use crate::ConnectError;
use crate::connector::{Batch, Confirmation, Generations, Sink, SinkTask};
use crate::data::Record;
use crate::jdbc::{Address, review_url};
use crate::names::{ConfigFinding, NameRule};
use crate::settings::{RawConfig, Setting, Settings};

/// A sink task that writes rows to a database.
pub struct JdbcSink {
    database: Database,
    form: StatementBuilder,
    creates: bool,
    evolves: bool,
    /// The settings that create a table and add a column, for messages.
    advice: [&'static str; 2],
}

impl Sink for JdbcSink {
    const CLASS: &'static str = "io.confluent.connect.jdbc.JdbcSinkConnector";
    const SETTINGS: &'static [Setting] = settings::SETTINGS;
    const NAMES: &'static [NameRule] = settings::NAMES;
    const TAKES_BIG_NUMBERS: bool = true;

    fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
        let url = review_url(raw_config);
        let zone = super::review_value(raw_config, "db.timezone", |name| {
            super::row::zone("db.timezone", name)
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
        let database = Database::open(address).await?;
        if let Database::MySql(session) = &database {
            form.has_default_expressions = session.has_default_expressions;
        }
        Ok(JdbcSink {
            form,
            database,
            creates: settings.flag("auto.create"),
            evolves: settings.flag("auto.evolve"),
            advice: ["auto.create=true", "auto.evolve=true"],
        })
    }

    async fn put(&mut self, records: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        self.put_confirmed(records, batch, Box::pin(ready(Ok(())))).await
    }

    async fn put_confirmed(
        &mut self,
        records: &[Record],
        _: Option<&Batch>,
        confirmation: Confirmation<'_>,
    ) -> Result<(), ConnectError> {
        self.write_records(records, &Generations::default(), confirmation)
            .await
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
        self.write_records(records, &generations, task.confirm()).await
    }
}

impl JdbcSink {
    async fn write_records(
        &mut self,
        records: &[Record],
        generations: &Generations,
        confirmation: Confirmation<'_>,
    ) -> Result<(), ConnectError> {
        let mut statements = Vec::new();
        let mut first = 0;
        for records in records.chunk_by(|one, next| one.topic == next.topic) {
            let table = self.form.claim_table(&records[0].topic)?;
            let changes = (first..).zip(records).map(|(at, record)| {
                let change = self.form.change(record);
                change.map(|change| self.form.in_generation(change, generations.of_record(at)))
            });
            first += records.len();
            let changes = changes.collect::<Result<Vec<_>, _>>()?;
            statements.extend(self.statements(&table, &changes).await?);
        }
        self.commit(&statements, confirmation).await
    }

    /// The statements for changes of one table, which is created or extended first.
    async fn statements(&mut self, table: &str, changes: &[RowChange]) -> Result<Vec<String>, ConnectError> {
        let Some(columns) = self.prepare_table(table, changes).await? else {
            return Ok(Vec::new());
        };
        let has_triggers = match &mut self.database {
            Database::Postgres(session) => changes.len() > 1 && session.has_triggers(table).await?,
            // Its triggers run row by row, also within a statement.
            Database::MySql(session) => {
                let upserts = changes.iter().filter(|change| self.form.upserts(change));
                let keys = upserts.map(|change| change.key_names().collect()).collect();
                session.check(table, &keys).await?;
                false
            }
        };
        let statements = self.form.statements(table, &columns, changes, has_triggers);
        statements.map_err(|problem| ConnectError::Record(format!("{problem}, in the table {table}")))
    }

    /// Runs statements in one transaction.
    async fn commit(
        &mut self,
        statements: &[String],
        confirmation: Confirmation<'_>,
    ) -> Result<(), ConnectError> {
        self.database.write(statements).await?;
        // The rows are locked. If the partitions move after this, their next owner repeats the batch, and waits for it.
        if let Err(error) = confirmation.await {
            self.database.disconnect();
            return Err(error);
        }
        // COMMIT waits for the response. Sent with the rows, it could take effect long after this task has given up
        // waiting for a lock, and has written them again.
        self.database.commit().await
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
