//! Writes the changes of one batch in one transaction, for both JDBC sinks.

use std::collections::BTreeSet;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::SinkTask;
use klamm_connect_runtime::placeholder::missing_value_error;

use super::database::Database;
use super::errors::WriteError;
use super::foreign_keys::{TableRelations, table_of_topic};
use super::statements::{RowChange, TableRun};
use super::{JdbcSink, generated};
use crate::sinks::evolution::{self, ColumnCheck};
use crate::sinks::record_origin::RecordOrigin;

/// The statements of a transaction, and what they do.
#[derive(Default)]
struct Transaction {
    statements: Vec<String>,
    tables: BTreeSet<String>,
    /// The columns of the records' keys.
    key_columns: BTreeSet<String>,
    deletes_rows: bool,
    empties_table: bool,
}

impl JdbcSink {
    pub(super) async fn write_runs(
        &mut self,
        task: &mut dyn SinkTask,
        mut runs: Vec<TableRun>,
        origin: RecordOrigin,
    ) -> Result<(), ConnectError> {
        let follows_source = (self.evolves || self.widens) && origin != RecordOrigin::Application;
        let mut tried = BTreeSet::new();
        let warnings = loop {
            let refusal = match self.write_uncommitted(task, &mut runs, origin).await {
                Err(ConnectError::Record(refusal)) if follows_source => refusal,
                written => break written?,
            };
            let mut has_changed = false;
            let mut remedies = Vec::new();
            for TableRun { table, changes } in &runs {
                if let Some(changes) = changes {
                    has_changed |= self
                        .widen(table, changes, &refusal, &mut tried, &mut remedies)
                        .await?;
                }
            }
            if !has_changed {
                return Err(evolution::refusal(task, refusal, &remedies));
            }
        };
        // The rows are locked. If the partitions move after this, their next owner repeats the batch, and waits for it.
        if let Err(error) = task.confirm().await {
            self.database.disconnect();
            return Err(error);
        }
        // COMMIT waits for the response. Sent with the rows, it could take effect long after this task has given up
        // waiting for a lock, and has written them again.
        self.database.commit().await?;
        for warning in warnings {
            task.warn_of_difference(&warning);
        }
        Ok(())
    }

    /// Writes the runs in a transaction that stays open. Returns the warnings that hold if it commits.
    async fn write_uncommitted(
        &mut self,
        task: &mut dyn SinkTask,
        runs: &mut [TableRun],
        origin: RecordOrigin,
    ) -> Result<Vec<String>, ConnectError> {
        let mut transaction = Transaction::default();
        for TableRun { table, changes } in runs {
            match changes {
                Some(changes) => {
                    transaction.deletes_rows |= changes.iter().any(|change| change.row().is_none());
                    transaction
                        .key_columns
                        .extend(changes.last().into_iter().flat_map(RowChange::key_names).cloned());
                    let statements = self.statements(task, table, changes, origin).await?;
                    transaction.statements.extend(statements);
                }
                None if self.creates && self.database.columns(table, &[]).await?.is_empty() => continue,
                None => {
                    transaction.empties_table = true;
                    transaction
                        .statements
                        .push(self.database.truncation(table).await?);
                }
            }
            transaction.tables.insert(table.clone());
        }
        let selected = match self.begin(task, &transaction, origin).await {
            // The server's message may not name the table, and a connector has many.
            Err(ConnectError::Refused(reason)) => {
                let tables = Vec::from_iter(transaction.tables.iter().cloned()).join(", ");
                let key = match Vec::from_iter(transaction.key_columns.iter().cloned()).join(", ") {
                    columns if columns.is_empty() => columns,
                    columns => format!(" with the key ({columns})"),
                };
                return Err(ConnectError::Refused(format!(
                    "{reason}, in a write to {tables}{key}"
                )));
            }
            selected => selected?,
        };
        // The check for a missing row selects its table's name, and that of a generated column its whole warning.
        if let Some(table) = selected.intersection(&transaction.tables).next() {
            self.database.disconnect();
            let error = missing_value_error("a column");
            return Err(ConnectError::Record(format!(
                "the table {table} lacks its row, and {error}"
            )));
        }
        Ok(Vec::from_iter(selected))
    }

    /// The statements for changes of one table, which is created or altered first.
    async fn statements(
        &mut self,
        task: &mut dyn SinkTask,
        table: &str,
        changes: &mut [RowChange],
        origin: RecordOrigin,
    ) -> Result<Vec<String>, ConnectError> {
        let Some(columns) = self.prepare_table(table, changes).await? else {
            return Ok(Vec::new());
        };
        for change in &mut *changes {
            change.take_generated(&columns);
        }
        let changes = &*changes;
        let check = ColumnCheck {
            origin,
            manages_tables: self.creates || self.evolves,
        };
        let fields = changes.iter().flat_map(RowChange::fields);
        let fields =
            fields.filter_map(|(name, data)| Some((name.as_str(), data, columns.get(name)?.kind.profile()?)));
        check.run(task, table, fields)?;
        let in_table = |problem: String| ConnectError::Record(format!("{problem}, in the table {table}"));
        let mut statements = Vec::new();
        match &mut self.database {
            Database::Postgres(session) => {
                let has_triggers = changes.len() > 1 && session.has_triggers(table).await?;
                let written = self.form.statements(table, &columns, changes, has_triggers);
                statements.extend(written.map_err(in_table)?);
            }
            // Its triggers run row by row, also within a statement.
            Database::MySql(session) => {
                let upserts = changes.iter().filter(|change| self.form.upserts(change));
                let keys = upserts.map(|change| change.key_names().collect()).collect();
                session.check(table, &keys).await?;
                let zones = session.zones(&columns, changes).await?;
                let mut remaining = changes;
                for zones in zones.chunk_by(|one, next| one == next) {
                    let (changes, later) = remaining.split_at(zones.len());
                    remaining = later;
                    let zone = zones[0].zip(session.time_zone.as_deref());
                    statements.extend(zone.map(|(zone, server_zone)| zone.statement(server_zone)));
                    statements.extend(
                        self.form
                            .statements(table, &columns, changes, false)
                            .map_err(in_table)?,
                    );
                }
            }
        }
        // One row of each run is enough to notice another expression, and costs little.
        if let Some(last) = changes.last() {
            statements.extend(generated::checks(&self.form, table, &columns, last));
        }
        Ok(statements)
    }

    /// Runs the statements, without the foreign keys if that is right. Returns the texts that they have selected.
    async fn begin(
        &mut self,
        task: &mut dyn SinkTask,
        transaction: &Transaction,
        origin: RecordOrigin,
    ) -> Result<BTreeSet<String>, ConnectError> {
        let statements = &transaction.statements;
        // The source sends the changes of the children too. A cascade would also reach children that are ahead of this table.
        if transaction.empties_table || transaction.deletes_rows && origin == RecordOrigin::PostgresCapture {
            let relations = self.relations(task, transaction).await?;
            if relations.cascade() {
                let obstacle = self.obstacle(&relations, transaction, origin).await?;
                let Some(obstacle) = obstacle else {
                    return Ok(self.database.write(statements, true).await?);
                };
                if let Some(child) = relations.cascade_target() {
                    task.warn_of_difference(&format!(
                        "a foreign key's ON DELETE changes the rows of {child} out of order. {obstacle}"
                    ));
                }
            }
        }
        let violation = match self.database.write(statements, false).await {
            Err(WriteError::ForeignKey(violation)) => violation,
            written => return Ok(written?),
        };
        let relations = self.relations(task, transaction).await?;
        let Some(obstacle) = self.obstacle(&relations, transaction, origin).await? else {
            return Ok(self.database.write(statements, true).await?);
        };
        if relations.involve_another_topic() {
            task.postpone();
        }
        Err(ConnectError::Record(match origin {
            RecordOrigin::Application => violation,
            _ => format!(
                "{violation}. If the source's snapshot has not reached the other table yet, restart this task once it \
                 has. {obstacle}"
            ),
        }))
    }

    async fn relations(
        &mut self,
        task: &mut dyn SinkTask,
        transaction: &Transaction,
    ) -> Result<TableRelations, ConnectError> {
        let mut keys = Vec::new();
        for table in &transaction.tables {
            keys.extend(self.database.foreign_keys(table).await?);
        }
        // A parent's topic may not exist yet, as during a snapshot. But a child without a topic has only the rows of the
        // target's own application, which a deletion must not turn into orphans.
        let removes_rows = transaction.deletes_rows || transaction.empties_table;
        let expected = keys.iter().filter(|key| !(key.is_incoming && removes_rows));
        let others = Vec::from_iter(expected.filter_map(|key| key.other_table.as_deref()));
        let topics = task.topics(&others);
        let tables = topics.iter().map(|topic| {
            table_of_topic(
                &self.table_format,
                topic,
                self.replaces_dots,
                self.form.catalog.as_deref(),
            )
        });
        Ok(TableRelations {
            copied_tables: tables.collect(),
            keys,
        })
    }

    /// Why the foreign keys cannot be suspended, as a sentence; `None` if they can.
    async fn obstacle(
        &mut self,
        relations: &TableRelations,
        transaction: &Transaction,
        origin: RecordOrigin,
    ) -> Result<Option<String>, ConnectError> {
        if !relations.may_be_suspended(origin, transaction.deletes_rows) {
            return Ok(Some(
                "The sink suspends a table's foreign keys only if it writes all tables at their ends, and needs none \
                 of their cascades"
                    .to_owned(),
            ));
        }
        match &mut self.database {
            Database::Postgres(session) => session.replica_obstacle(&transaction.tables).await,
            Database::MySql(_) => Ok(None),
        }
    }
}
