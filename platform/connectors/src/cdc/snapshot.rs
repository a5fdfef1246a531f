//! The initial snapshot: reads one table after the other, in a transaction with a consistent view.
//!
//! A snapshot that is interrupted goes on with its first unfinished table, in a newer view. The log is then read from the
//! position of the first view, which brings all tables up to date. Tables without a key need [more](super::keyless).

use std::collections::VecDeque;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::poll_bytes;
use klamm_connect_runtime::data::Record;
use serde_json::Value as Json;

use super::filters::digest;
use super::keyless::{KeylessTables, ViewPosition};
use super::options::CommonOptions;
use super::session::{Session, TextRow, rows, size};
use super::signal::IncrementalProgress;
use super::snapshot_marker::SnapshotMarker;
use crate::jdbc::TableId;

/// A column of a table, which a user's snapshot query may have to return.
pub(crate) struct SelectedColumn {
    pub name: String,
    /// Whether the query must return it: it is in the key, or its field is required.
    pub is_needed: bool,
}

impl SelectedColumn {
    /// The columns with these names. Those with the indexes in `needed` are needed.
    pub(crate) fn all<'a>(
        names: impl Iterator<Item = &'a str>,
        needed: impl Iterator<Item = usize>,
    ) -> Vec<SelectedColumn> {
        let optional = |name: &str| SelectedColumn {
            name: name.to_owned(),
            is_needed: false,
        };
        let mut columns: Vec<SelectedColumn> = names.map(optional).collect();
        needed.for_each(|at| columns[at].is_needed = true);
        columns
    }
}

/// The result of opening a table for the snapshot.
pub(crate) enum OpenedTable<T> {
    /// The table, the query for its rows, and the columns of that query.
    Readable(T, String, Vec<SelectedColumn>),
    /// The settings exclude its rows from the snapshot.
    Skipped,
    /// A migration has changed it so that the view no longer shows its rows.
    Migrated { has_key: bool },
}

/// The database-specific part of the initial snapshot.
pub(crate) trait SnapshotReader: Sync {
    type Options: AsRef<CommonOptions> + Sync;
    type Session: Session;
    /// The metadata of a table that is still to be read. `Table` is its form while it is read.
    type Waiting: Send;
    type Table: Send + Sync;

    /// What a user can do about migrations during the snapshot, as the end of a message.
    const MIGRATION_ADVICE: &str;

    /// What tells a table from others, and from its successors if the log does not show them.
    fn identity(name: &TableId, waiting: &Self::Waiting) -> String;

    /// Locks a table against migrations. It may append records other than rows, such as schema changes.
    fn open(
        &self,
        options: &Self::Options,
        session: &mut Self::Session,
        name: &TableId,
        waiting: Self::Waiting,
        records: &mut Vec<Record>,
    ) -> impl Future<Output = Result<OpenedTable<Self::Table>, ConnectError>> + Send;

    /// A user's query for a table, without the rows that may not be published.
    fn restricted(_: &Self::Table, query: &str) -> String {
        query.to_owned()
    }

    /// Called after a table has been read.
    fn close(&self, session: &mut Self::Session) -> impl Future<Output = Result<(), ConnectError>> + Send;

    fn record(
        &self,
        options: &Self::Options,
        table: &Self::Table,
        row: TextRow,
    ) -> Result<Record, ConnectError>;

    /// Whether every record of a table has a key.
    fn has_keys(table: &Self::Table) -> bool;

    fn truncation(&self, options: &Self::Options, table: &Self::Table) -> Record;
}

/// For each column of the table, its index in the rows of a user's snapshot query.
type ColumnIndexes = Vec<Option<usize>>;

/// The first tables of a snapshot, whose rows are all in their topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FinishedTables {
    count: usize,
    /// A digest of the settings and of those tables. If either has changed, the snapshot begins again.
    digest: u32,
}

impl FinishedTables {
    pub(crate) fn from_offset(offset: &Json) -> FinishedTables {
        let parse = |text: &str| {
            let (count, digest) = text.split_once(':')?;
            Some(FinishedTables {
                count: count.parse().ok()?,
                digest: digest.parse().ok()?,
            })
        };
        offset["finished_tables"]
            .as_str()
            .and_then(parse)
            .unwrap_or_default()
    }

    pub(crate) fn add_to_offset(self, offset: &mut Json) {
        if self.count > 0 {
            offset["finished_tables"] = format!("{}:{}", self.count, self.digest).into();
        }
    }

    fn with(self, identity: &str) -> FinishedTables {
        FinishedTables {
            count: self.count + 1,
            digest: digest(&format!("{} {identity}", self.digest)),
        }
    }
}

pub(crate) struct Snapshot<T: SnapshotReader> {
    pub tables: T,
    /// The tables whose rows have all been returned.
    pub finished: FinishedTables,
    /// The tables that have been read. `marks` may still hold their last row.
    ended: FinishedTables,
    waiting: VecDeque<(TableId, T::Waiting)>,
    /// The table that is being read, and `ended` after it.
    current: Option<(T::Table, Option<ColumnIndexes>, FinishedTables)>,
    view_position: ViewPosition,
    /// The current table, if it lacks keys and has had no row yet.
    unwritten: Option<String>,
    /// The current table, if it lacks keys and its topic has only rows of this attempt.
    newly_written: Option<String>,
    marks: SnapshotMarker,
    /// How many records of the current poll belong to the `finished` tables.
    finished_records: usize,
    /// An error that waits until the tables before it are committed.
    failure: Option<ConnectError>,
}

impl<T: SnapshotReader> Snapshot<T> {
    /// Leaves out the tables that an `earlier` attempt has finished.
    pub(crate) fn new(
        common: &CommonOptions,
        tables: T,
        mut waiting: VecDeque<(TableId, T::Waiting)>,
        earlier: FinishedTables,
        view_position: ViewPosition,
    ) -> Snapshot<T> {
        let none = FinishedTables {
            count: 0,
            digest: common.settings_digest,
        };
        let first = waiting.iter().take(earlier.count);
        let first = first.fold(none, |all, (name, table)| all.with(&T::identity(name, table)));
        let finished = if first == earlier { first } else { none };
        waiting.drain(..finished.count);
        Snapshot {
            tables,
            finished,
            ended: finished,
            waiting,
            current: None,
            view_position,
            unwritten: None,
            newly_written: None,
            marks: SnapshotMarker::default(),
            finished_records: 0,
            failure: None,
        }
    }

    /// The next rows, and whether they are the last. The transaction has ended then.
    pub(crate) async fn poll(
        &mut self,
        options: &T::Options,
        session: &mut T::Session,
        progress: &mut IncrementalProgress,
        keyless: &mut KeylessTables,
    ) -> Result<(Vec<Record>, bool), ConnectError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let (mut records, finished_before) = (Vec::new(), self.finished);
        match self.read(options, session, progress, keyless, &mut records).await {
            Ok(is_done) => Ok((records, is_done)),
            Err(error) if self.ended == finished_before || !self.marks.holds_row() => Err(error),
            Err(error) => {
                if self.finished == self.ended {
                    records.truncate(self.finished_records);
                    self.newly_written
                        .iter()
                        .for_each(|table| keyless.remove_written(table));
                } else {
                    records.extend(self.marks.release());
                }
                (self.finished, self.failure) = (self.ended, Some(error));
                Ok((records, false))
            }
        }
    }

    /// Returns whether the snapshot has ended.
    async fn read(
        &mut self,
        options: &T::Options,
        session: &mut T::Session,
        progress: &mut IncrementalProgress,
        keyless: &mut KeylessTables,
        records: &mut Vec<Record>,
    ) -> Result<bool, ConnectError> {
        let common: &CommonOptions = options.as_ref();
        let mut bytes = 0;
        let bytes_max = poll_bytes() / 4;
        while records.len() < common.batch_max && bytes < bytes_max {
            let Some((table, column_indexes, with_table)) = &self.current else {
                let Some((name, waiting)) = self.waiting.pop_front() else {
                    rows(session, "COMMIT", 0).await?;
                    records.extend(self.marks.end());
                    keyless.end_snapshot();
                    return Ok(true);
                };
                let own = common.selects.get(&name.plain());
                let with_table = self.ended.with(&T::identity(&name, &waiting));
                let opened = self.tables.open(options, session, &name, waiting, records);
                match opened.await? {
                    OpenedTable::Readable(table, query, columns) => {
                        let query = own.map_or(query, |own| T::restricted(&table, own));
                        let returned = session.query(&query).await?;
                        let column_indexes = own.map(|_| column_indexes(&name, &columns, &returned));
                        let column_indexes = column_indexes.transpose()?;
                        self.newly_written = None;
                        self.unwritten = (!T::has_keys(&table)).then(|| name.plain());
                        if let Some(name) = &self.unwritten {
                            // A user's query may leave out rows that the log has.
                            let view_position = match (&self.view_position, own) {
                                (ViewPosition::Later(_), Some(_)) => &ViewPosition::Later(None),
                                (view_position, _) => view_position,
                            };
                            if keyless.open_table(
                                name,
                                own.is_none() && !common.naming.skips("t"),
                                view_position,
                            ) {
                                records.push(self.tables.truncation(options, &table));
                            }
                        }
                        self.current = Some((table, column_indexes, with_table));
                    }
                    OpenedTable::Skipped => self.ended = with_table,
                    OpenedTable::Migrated { has_key } => {
                        let can_wait = has_key && common.streams_changes && own.is_none();
                        postpone(&name, can_wait, T::MIGRATION_ADVICE, progress)?;
                        self.ended = with_table;
                    }
                }
                continue;
            };
            let Some(mut row) = session.row().await? else {
                self.ended = *with_table;
                self.marks.end_table();
                self.current = None;
                self.tables.close(session).await?;
                continue;
            };
            bytes += size(&row);
            if let Some(column_indexes) = column_indexes {
                row = column_indexes
                    .iter()
                    .map(|index| row.get((*index)?)?.clone())
                    .collect();
            }
            records.extend(self.marks.row(self.tables.record(options, table, row)?));
            if let Some(name) = self.unwritten.take() {
                self.newly_written = keyless.add_written(&name).then_some(name);
            }
            if self.finished != self.ended {
                (self.finished, self.finished_records) = (self.ended, records.len());
            }
        }
        Ok(false)
    }
}

/// Finds the index of each column among those `returned` by a user's query. As in Debezium, the letter case of a name
/// may differ.
fn column_indexes(
    table: &TableId,
    columns: &[SelectedColumn],
    returned: &[String],
) -> Result<ColumnIndexes, ConnectError> {
    let is_free = |name: &String| columns.iter().all(|column| column.name != *name);
    let index = |column: &SelectedColumn| {
        let resembles = |name: &String| name.to_lowercase() == column.name.to_lowercase() && is_free(name);
        let exact = returned.iter().position(|name| *name == column.name);
        match exact.or_else(|| returned.iter().position(resembles)) {
            None if column.is_needed => Err(ConnectError::Config(format!(
                "snapshot.select.statement.overrides.{}: the query lacks the column {}",
                table.plain(),
                column.name
            ))),
            index => Ok(index),
        }
    };
    columns.iter().map(index).collect()
}

/// Defers a migrated table to an incremental snapshot if `can_wait` is set. Otherwise the task restarts.
fn postpone(
    table: &TableId,
    can_wait: bool,
    remedy: &str,
    progress: &mut IncrementalProgress,
) -> Result<(), ConnectError> {
    let problem = format!(
        "the table {} was rewritten, replaced or altered during the snapshot",
        table.plain()
    );
    if !can_wait {
        return Err(ConnectError::Unavailable(format!(
            "{problem}, which is tried again{remedy}"
        )));
    }
    tracing::warn!("{problem}, and gets an incremental snapshot after it");
    progress.require_snapshot(table, false);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_query_names_columns_in_any_case_and_has_all_that_are_needed() {
        let table = TableId {
            schema: "s".into(),
            name: "t".into(),
        };
        let columns = SelectedColumn::all(["id", "note", "NOTE"].into_iter(), [0].into_iter());
        let placed = |returned: [&str; 2]| column_indexes(&table, &columns, &returned.map(str::to_owned));
        assert_eq!(placed(["NOTE", "ID"]).unwrap(), [Some(1), None, Some(0)]);
        let lacking = placed(["note", "other"]).unwrap_err().to_string();
        assert!(
            lacking.ends_with("s.t: the query lacks the column id"),
            "{lacking}"
        );
    }
}
