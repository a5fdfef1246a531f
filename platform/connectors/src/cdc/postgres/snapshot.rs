//! PostgreSQL's part of the [initial snapshot](crate::cdc::snapshot): a consistent view, and its position in the log.
//! A blocking snapshot reads one table that has no key for chunks in the same way, while the stream waits.

use std::collections::VecDeque;
use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::PollResult;
use klamm_connect_runtime::data::Record;
use klamm_support::clock::unix_us;
use tokio::time::{Instant, sleep};

use super::gap::Publication;
use super::hidden::HiddenColumns;
use super::lookup;
use super::options::PostgresOptions;
use super::pgoutput::cells;
use super::position::{SourceOffset, XidSnapshot};
use super::server::{self, ColumnSelection};
use super::table::{CapturedTable, SourceInfo};
use crate::cdc::keyless::ViewPosition;
use crate::cdc::session::TextRow;
use crate::cdc::signal::IncrementalProgress;
use crate::cdc::snapshot::{self, FinishedTables, OpenedTable, SnapshotReader};
use crate::jdbc::{TableId, quoted};
use crate::postgres::Connection;

/// The server's time limits that would end a snapshot, as far as its version has them. The transaction is idle while the
/// brokers take its records.
const TIMEOUTS: &str = "SELECT name FROM pg_settings WHERE name IN ('statement_timeout', 'transaction_timeout', \
    'idle_in_transaction_session_timeout')";

/// How long a snapshot with an existing slot waits for the transactions that are writing.
const WRITERS_WAIT: Duration = Duration::from_secs(10);

/// Reads one table after the other, in one transaction with a fixed view of the data.
pub(crate) struct Snapshot {
    connection: Connection,
    copy: snapshot::Snapshot<TableReader>,
    /// Where to continue in the log afterwards.
    position: SourceOffset,
}

impl Snapshot {
    /// Begins the transaction, which fixes the view.
    pub(crate) async fn begin(
        options: &PostgresOptions,
        mut connection: Connection,
        tables: &[(u32, TableId)],
        publication: &Publication,
        hidden: &mut HiddenColumns,
        mut position: SourceOffset,
    ) -> Result<Snapshot, ConnectError> {
        options
            .common
            .check_selects(&|name| tables.iter().any(|(_, table)| table.plain() == name))?;
        if options.common.streams_changes && position.snapshot_lsn.is_none() {
            position.snapshot_lsn = Some(rows_lsn(options, &mut connection, &position).await?);
        }
        // In a transaction of its own: one with an id that lasts as long as the snapshot would hold up new slots.
        let xid = server::next_xid(&mut connection).await?;
        let mut begin = "BEGIN TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY".to_owned();
        begin += &without_timeouts(&mut connection).await?;
        let copied = tables
            .iter()
            .filter(|(_, table)| options.common.is_in_snapshot(table));
        let copied: Vec<String> = copied.map(|(_, table)| table.quoted()).collect();
        if let Some(within) = options.lock_timeout.filter(|_| !copied.is_empty()) {
            // The locks come before the view, so nothing is rewritten after it.
            begin += &format!(
                "; SET LOCAL lock_timeout = {}; LOCK {} IN ACCESS SHARE MODE",
                within.as_millis().max(1),
                copied.join(", ")
            );
        }
        let visible = server::begin_view(&mut connection, &begin).await?;
        // Creating the slot may have taken long. The log leaves out all that this view has, also in newer tables.
        let mut present = server::tables(&mut connection, options).await?;
        hidden.review(options, &mut connection, &present).await?;
        if publication.has_all_inserts && present != tables {
            // The stream would skip a new table's inserts as copied.
            return Err(super::catalog::tables_changed_error());
        }
        if options.common.streams_changes && !options.manages(publication) {
            let published = server::publication(&mut connection, &options.publication, &present).await?;
            let published = published.unwrap_or_default().tables;
            present.retain(|(id, _)| published.contains_key(id));
        } else if options.common.streams_changes {
            // A table that is published later gets its snapshot then.
            present.retain(|(id, table)| {
                publication.tables.contains_key(id) && !position.progress.awaits_first_snapshot(table)
            });
        }
        // A value that changes lack would become stale in every copy.
        let selection = if options.common.streams_changes {
            ColumnSelection::Sent
        } else {
            ColumnSelection::All
        };
        let mut waiting = VecDeque::new();
        for (id, table) in present
            .into_iter()
            .filter(|(_, table)| options.common.is_in_snapshot(table))
        {
            let columns = hidden.columns(options, &mut connection, id, selection).await?;
            if !options.common.selects.contains_key(&table.plain()) {
                server::check_all_rows_visible(&mut connection, id, &table).await?;
            }
            let described = options.table(&table, columns)?;
            waiting.push_back((table, (id, described)));
        }
        let origin = SourceInfo {
            committed_us: unix_us(),
            lsn: position.snapshot_lsn.unwrap_or(visible.until_lsn),
            xid: u32::try_from(xid & 0xffff_ffff).ok(),
            ..SourceInfo::default()
        };
        let view_position = match position.visible {
            Some(_) => ViewPosition::Later(Some(visible.to_stored())),
            None => ViewPosition::Same,
        };
        // An earlier attempt has written rows that this view may no longer have. The log has their deletions.
        position.visible.get_or_insert(visible);
        Ok(Snapshot {
            connection,
            copy: snapshot::Snapshot::new(
                &options.common,
                TableReader {
                    origin,
                    truncates: false,
                },
                waiting,
                position.finished,
                view_position,
            ),
            position,
        })
    }

    pub(crate) fn warning(&self) -> Option<String> {
        self.position.keyless.warning()
    }

    /// The next rows; with the last ones, the position to continue at in the log.
    pub(crate) async fn poll(
        &mut self,
        options: &PostgresOptions,
    ) -> Result<(PollResult, Option<SourceOffset>), ConnectError> {
        self.copy.tables.origin.now_us = unix_us();
        let (progress, keyless) = (&mut self.position.progress, &mut self.position.keyless);
        let (records, is_done) = self
            .copy
            .poll(options, &mut self.connection, progress, keyless)
            .await?;
        (self.position.in_snapshot, self.position.finished) = (!is_done, self.copy.finished);
        let positions = options.positions(&self.position);
        Ok((
            PollResult { records, positions },
            is_done.then(|| self.position.clone()),
        ))
    }
}

/// The statements that lift those limits for a transaction, each after a semicolon.
async fn without_timeouts(connection: &mut Connection) -> Result<String, ConnectError> {
    let rows = connection.rows(TIMEOUTS).await?;
    Ok(rows
        .iter()
        .map(|row| format!("; SET LOCAL {} = 0", row.text(0)))
        .collect())
}

/// The snapshot of one table, in the open transaction of a chunk. It stays first in the queue of snapshots until it has ended.
pub(crate) struct BlockingSnapshot(snapshot::Snapshot<TableReader>);

impl BlockingSnapshot {
    /// `visible` has the transactions of the view. With `truncates`, a truncate event precedes the rows.
    pub(crate) async fn begin(
        options: &PostgresOptions,
        connection: &mut Connection,
        (id, table): (u32, CapturedTable),
        origin: SourceInfo,
        visible: &XidSnapshot,
        truncates: bool,
    ) -> Result<BlockingSnapshot, ConnectError> {
        let name = table.id();
        tracing::info!(
            "{} has no key for chunks, so changes wait for the end of its snapshot",
            name.plain()
        );
        let settings = without_timeouts(connection).await?;
        connection.run(&format!("SELECT 1{settings}")).await?;
        Ok(BlockingSnapshot(snapshot::Snapshot::new(
            &options.common,
            TableReader { origin, truncates },
            [(name, (id, table))].into(),
            FinishedTables::default(),
            ViewPosition::Later(Some(visible.to_stored())),
        )))
    }

    /// The next rows, and whether they are the last.
    pub(crate) async fn poll(
        &mut self,
        options: &PostgresOptions,
        connection: &mut Connection,
        position: &mut SourceOffset,
    ) -> Result<(Vec<Record>, bool), ConnectError> {
        self.0.tables.origin.now_us = unix_us();
        // The table was locked before the view was taken, so no migration postpones it.
        let postponed = &mut IncrementalProgress::default();
        let (records, is_done) = self
            .0
            .poll(options, connection, postponed, &mut position.keyless)
            .await?;
        if is_done {
            position.progress.advance(None);
        }
        Ok((records, is_done))
    }
}

/// The `lsn` for the rows of a snapshot whose view is opened next. It is below each change that the view will lack. If the
/// present writers end soon, it is also above each change that the topics have already.
async fn rows_lsn(
    options: &PostgresOptions,
    connection: &mut Connection,
    position: &SourceOffset,
) -> Result<u64, ConnectError> {
    // The changes since an earlier attempt follow the rows.
    if position.visible.is_none() {
        let lsn = server::lsn_before_new_writers(connection, &options.slot).await?;
        let barrier = server::next_xid(connection).await?;
        let deadline = Instant::now() + WRITERS_WAIT;
        while Instant::now() < deadline {
            if server::visible(connection).await?.is_behind(barrier) {
                return Ok(lsn);
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(server::lsn_before_slot(connection, &options.slot).await?)
}

struct TableReader {
    origin: SourceInfo,
    /// Whether a truncate event precedes the rows.
    truncates: bool,
}

impl SnapshotReader for TableReader {
    type Options = PostgresOptions;
    type Session = Connection;
    /// With its object id.
    type Waiting = (u32, CapturedTable);
    type Table = CapturedTable;

    const MIGRATION_ADVICE: &str = "; snapshot.locking.mode=shared makes migrations wait";

    fn identity(name: &TableId, (id, _): &(u32, CapturedTable)) -> String {
        format!("{id} {}", name.quoted())
    }

    async fn open(
        &self,
        options: &PostgresOptions,
        connection: &mut Connection,
        name: &TableId,
        (id, table): (u32, CapturedTable),
        records: &mut Vec<Record>,
    ) -> Result<OpenedTable<CapturedTable>, ConnectError> {
        let from = lookup::own_rows(connection, id)
            .await?
            .unwrap_or_else(|| name.quoted());
        let row_filter = table.row_filter.as_deref().unwrap_or("true");
        let query = format!("SELECT {} FROM {from} WHERE {row_filter}", table.column_list());
        let has_own = options.common.selects.contains_key(&name.plain());
        if (!has_own && !lock(connection, &query).await?)
            || server::is_rewritten(connection, id, name).await?
            // A hidden column may have taken the name of another.
            || (table.is_restricted && server::has_renamed_column(connection, id).await?)
        {
            let has_key = !server::chunk_key(connection, id, &table).await?.is_empty();
            return Ok(OpenedTable::Migrated { has_key });
        }
        records.extend(self.truncates.then(|| table.truncate(&self.origin)));
        let columns = table.selected();
        Ok(OpenedTable::Readable(table, query, columns))
    }

    fn restricted(table: &CapturedTable, query: &str) -> String {
        let Some(row_filter) = &table.row_filter else {
            return query.to_owned();
        };
        // The line break ends a comment in the query.
        let query = query.trim_end().trim_end_matches(';');
        format!(
            "SELECT * FROM ({query}\n) AS {} WHERE {row_filter}",
            quoted(&table.name)
        )
    }

    async fn close(&self, _: &mut Connection) -> Result<(), ConnectError> {
        Ok(())
    }

    fn record(
        &self,
        _: &PostgresOptions,
        table: &CapturedTable,
        row: TextRow,
    ) -> Result<Record, ConnectError> {
        table.read(&cells(row), &self.origin)
    }

    fn has_keys(table: &CapturedTable) -> bool {
        table.has_keys()
    }

    fn truncation(&self, _: &PostgresOptions, table: &CapturedTable) -> Record {
        table.truncate(&self.origin)
    }
}

/// Locks the table of a query. Returns `false` if the table or one of its columns is gone.
async fn lock(connection: &mut Connection, query: &str) -> Result<bool, ConnectError> {
    connection.run("SAVEPOINT probe").await?;
    match connection.run(&format!("{query} LIMIT 0")).await {
        Err(error) if matches!(error.code(), Some("42P01" | "42703")) => {
            connection.run("ROLLBACK TO probe; RELEASE probe").await?;
            return Ok(false);
        }
        locked => locked?,
    }
    connection.run("RELEASE probe").await?;
    Ok(true)
}
