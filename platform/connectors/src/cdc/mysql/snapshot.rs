//! MySQL's and MariaDB's part of the [initial snapshot](crate::cdc::snapshot): a consistent view, and its binlog
//! position. A blocking snapshot reads one table without a key in the same way, while the stream waits.

use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::Record;
use klamm_support::clock::unix_us;

use super::changes::ChangeProcessor;
use super::definition::{TableDefinition, chunk_key, is_same};
use super::hidden::HiddenColumns;
use super::locks::{LockOutcome, LockScope, SnapshotLocks};
use super::options::MySqlOptions;
use super::position::{BinlogPosition, SourceOffset, to_stored};
use super::schema_change::SchemaChanges;
use super::server::{GONE, ServerSession, SnapshotQuery, table_name};
use super::sql::{Cursor, Dialect, tokens};
use super::table::{CapturedTable, SourceInfo};
use crate::cdc::keyless::ViewPosition;
use crate::cdc::session::TextRow;
use crate::cdc::signal::{IncrementalProgress, TableSnapshot};
use crate::cdc::snapshot::{self, FinishedTables, OpenedTable, SnapshotReader};
use crate::jdbc::TableId;

/// The error for a table that is newer than the view.
const REBUILT: u16 = 1412;

/// Without locks and GTIDs: how long a transaction that is in the log may take to become visible.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a blocking snapshot waits for its lock. It begins at any time of the day, and writers wait behind it.
const BLOCKING_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Begins a transaction with a consistent view, and returns a binlog position. The view contains everything before that
/// position and, unless the settings forbid locks, nothing after it. `None` if the lock has to be requested later.
pub(crate) async fn open_view(
    options: &MySqlOptions,
    server: &mut ServerSession,
    locks: &mut SnapshotLocks,
    tables: &[TableId],
    scopes: [LockScope; 2],
    lock_timeout_max: Duration,
) -> Result<Option<BinlogPosition>, ConnectError> {
    let has_log = server.variable("log_bin") == "ON";
    let (mut binlog, mut locker) = (BinlogPosition::default(), None);
    if has_log && !server.is_mariadb() {
        if let Some(within) = options.lock_timeout {
            let wait_max = within.min(lock_timeout_max);
            match locks.acquire(&options.address, tables, scopes, wait_max).await? {
                LockOutcome::Granted(granted) => locker = granted,
                LockOutcome::Postponed => return Ok(None),
            }
        }
        binlog = server.end().await?;
        if options.lock_timeout.is_none() && binlog.gtids.is_none() {
            tracing::warn!(
                "without locks and GTIDs, the snapshot misses a commit that takes over {VISIBILITY_TIMEOUT:?}"
            );
            tokio::time::sleep(VISIBILITY_TIMEOUT).await;
        }
    }
    server.begin_view("REPEATABLE READ").await?;
    if let Some(mut locker) = locker {
        // A response proves that the locks were still held.
        locker.run("UNLOCK TABLES").await?;
        locker.close().await;
    }
    if has_log && server.is_mariadb() {
        binlog.at = server.view_position().await?;
        binlog.gtids = server.gtids_at(&binlog.at).await?;
    }
    Ok(Some(binlog))
}

/// Reads one table after the other, in the transaction of [`open_view`].
pub(crate) struct Snapshot(snapshot::Snapshot<TableReader>);

impl Snapshot {
    pub(crate) fn new(
        options: &MySqlOptions,
        changes: &ChangeProcessor,
        tables: Vec<(TableId, Option<TableDefinition>)>,
        view_position: ViewPosition,
    ) -> Snapshot {
        let position = &changes.position;
        let is_table = |(name, definition): &(TableId, Option<TableDefinition>)| {
            !name.name.is_empty() && definition.as_ref().is_none_or(|definition| !definition.sequence)
        };
        let reader = TableReader {
            schema_changes: SchemaChanges::new(options),
            is_initial: true,
            ..TableReader::new(changes, position.notes.snapshot_truncates)
        };
        let waiting = tables.into_iter().filter(is_table).collect();
        Snapshot(snapshot::Snapshot::new(
            &options.common,
            reader,
            waiting,
            position.finished,
            view_position,
        ))
    }

    /// The next rows. With the last ones, the position is no longer `in_snapshot`.
    pub(crate) async fn poll(
        &mut self,
        options: &MySqlOptions,
        server: &mut ServerSession,
        changes: &mut ChangeProcessor,
    ) -> Result<Vec<Record>, ConnectError> {
        self.0.tables.origin.now_us = unix_us();
        let position = &mut changes.position;
        let (progress, keyless) = (&mut position.progress, &mut position.keyless);
        let (records, is_done) = self.0.poll(options, server, progress, keyless).await?;
        (position.in_snapshot, position.finished) = (!is_done, self.0.finished);
        if is_done && std::mem::take(&mut position.notes.snapshot_truncates) {
            let postponed = position.progress.tables.iter_mut();
            postponed.for_each(|copying| copying.replaces |= copying.is_mandatory);
        }
        if is_done && options.common.streams_changes {
            position.notes.copied_until = to_stored(&server.end().await?.at);
        }
        for warning in std::mem::take(&mut server.snapshot_query.warnings) {
            changes.warn(warning);
        }
        Ok(records)
    }
}

/// The snapshot of one table without a key. It stays first in the queue of snapshots until it has ended.
pub(crate) struct BlockingSnapshot {
    table: TableId,
    snapshot: snapshot::Snapshot<TableReader>,
}

impl BlockingSnapshot {
    /// Begins the snapshot, while the stream waits at the position of `changes`.
    pub(crate) async fn begin(
        options: &MySqlOptions,
        server: &mut ServerSession,
        locks: &mut SnapshotLocks,
        queued: &TableSnapshot,
        changes: &ChangeProcessor,
    ) -> Result<BlockingSnapshot, ConnectError> {
        let table = queued.table();
        let scopes = [LockScope::Tables, LockScope::Server];
        let view = open_view(
            options,
            server,
            locks,
            std::slice::from_ref(&table),
            scopes,
            BLOCKING_LOCK_TIMEOUT,
        )
        .await?
        .ok_or_else(|| ConnectError::Unavailable(locks.warning().unwrap_or_default()))?;
        tracing::info!(
            "{} has no key, so changes wait for the end of its snapshot",
            table.plain()
        );
        let definition = server.show(&table).await?.map(|(definition, _)| definition);
        if let Some(shown) = &definition
            && changes.catalog.hidden.may_have_swapped(
                &table,
                changes.catalog.get(&table).map(|known| &**known),
                shown,
            )
        {
            return Err(ConnectError::Unavailable(
                "a statement ahead in the log renames its columns".to_owned(),
            ));
        }
        let truncates = queued.replaces && !(queued.is_first && options.common.naming.skips("t"));
        let snapshot = snapshot::Snapshot::new(
            &options.common,
            TableReader::new(changes, truncates),
            [(table.clone(), definition)].into(),
            FinishedTables::default(),
            ViewPosition::Later(to_stored(&view.at)),
        );
        Ok(BlockingSnapshot { table, snapshot })
    }

    /// Appends the next rows, and returns whether they are the last.
    pub(crate) async fn poll(
        &mut self,
        options: &MySqlOptions,
        server: &mut ServerSession,
        position: &mut SourceOffset,
        records: &mut Vec<Record>,
    ) -> Result<bool, ConnectError> {
        self.snapshot.tables.origin.now_us = unix_us();
        // If the table has got a key meanwhile, it stays queued for an incremental snapshot.
        let mut postponed = IncrementalProgress::default();
        // The stream may commit its position after an error, which drops the rows of this poll.
        let mut keyless = position.keyless.clone();
        let (rows, is_done) = self
            .snapshot
            .poll(options, server, &mut postponed, &mut keyless)
            .await?;
        position.keyless = keyless;
        records.extend(rows);
        position.notes.empty_topics.remove(&self.table.plain());
        if is_done && postponed.tables.is_empty() {
            let queued = &mut position.progress.tables;
            queued.retain(|queued| {
                (!queued.is_mandatory && queued.filter.is_some()) || queued.table() != self.table
            });
        }
        Ok(is_done)
    }
}

struct TableReader {
    schema_changes: Option<SchemaChanges>,
    hidden: HiddenColumns,
    /// Whether the settings for the initial snapshot choose the tables.
    is_initial: bool,
    /// Whether a truncate event precedes the rows of each table.
    truncates: bool,
    origin: SourceInfo,
}

impl TableReader {
    /// The rows get the position from which the log is read afterwards. The view may be later, but then the changes in
    /// between would have lower positions than the rows that they follow.
    fn new(changes: &ChangeProcessor, truncates: bool) -> TableReader {
        TableReader {
            schema_changes: None,
            hidden: changes.catalog.hidden.clone(),
            is_initial: false,
            truncates,
            origin: SourceInfo {
                snapshot: Some("true"),
                committed_us: unix_us(),
                at: changes.position.binlog.at.clone(),
                ..SourceInfo::default()
            },
        }
    }
}

impl SnapshotReader for TableReader {
    type Options = MySqlOptions;
    type Session = ServerSession;
    /// Its definition in the view, if that is known.
    type Waiting = Option<TableDefinition>;
    type Table = CapturedTable;

    const MIGRATION_ADVICE: &str = "";

    fn identity(name: &TableId, _: &Option<TableDefinition>) -> String {
        name.quoted()
    }

    async fn open(
        &self,
        options: &MySqlOptions,
        server: &mut ServerSession,
        name: &TableId,
        definition: Option<TableDefinition>,
        records: &mut Vec<Record>,
    ) -> Result<OpenedTable<CapturedTable>, ConnectError> {
        let (from, copies) = (
            table_name(name),
            !self.is_initial || (options.common.has_snapshot && options.common.is_in_snapshot(name)),
        );
        savepoint(server, "").await?;
        // From here on, no statement can change the definition.
        let is_there = match server
            .connection
            .run(&format!("SELECT 1 FROM {from} LIMIT {}", u8::from(copies)))
            .await
        {
            Err(error)
                if error
                    .code()
                    .is_some_and(|code| code == REBUILT || GONE.contains(&code)) =>
            {
                false
            }
            probed => probed.map(|_| true)?,
        };
        let shown = server
            .show(name)
            .await?
            .filter(|(shown, _)| is_there && Some(shown) == definition.as_ref());
        if let (Some((definition, sql)), Some(changes)) = (&shown, &self.schema_changes) {
            records.push(changes.record(options, &self.origin, sql, (name, "CREATE"), Some(definition)));
        }
        let Some((definition, _)) = shown.filter(|_| copies) else {
            self.close(server).await?;
            if !copies {
                return Ok(OpenedTable::Skipped);
            }
            let present = server.show(name).await?;
            let has_key = present.is_some_and(|(definition, _)| !chunk_key(&definition).is_empty());
            return Ok(OpenedTable::Migrated { has_key });
        };
        let table = CapturedTable::new(options, &self.hidden, name, &definition)?;
        if self.truncates && options.common.snapshots_all_rows(name) {
            records.push(self.truncation(options, &table));
        }
        let is_local = server.connection.has_local_zone() && table.has_generated_columns();
        if let Some(own) = options.common.selects.get(&name.plain()) {
            let inspected = prepare_query(server, &table, own).await?;
            server.snapshot_query.replacement = inspected.replacement;
            server.snapshot_query.warnings.extend(inspected.warnings);
        } else if is_local {
            server.connection.use_local_zone().await?;
        }
        let query = format!("SELECT {} FROM {from}", table.column_list(is_local));
        let columns = table.selected();
        Ok(OpenedTable::Readable(table, query, columns))
    }

    async fn close(&self, server: &mut ServerSession) -> Result<(), ConnectError> {
        savepoint(server, "ROLLBACK TO").await
    }

    fn record(
        &self,
        options: &MySqlOptions,
        table: &CapturedTable,
        row: TextRow,
    ) -> Result<Record, ConnectError> {
        let stamp = self.origin.stamp(options, &table.names);
        table.record("r", &|at| table.queried(&row, at), stamp)
    }

    fn has_keys(table: &CapturedTable) -> bool {
        table.has_keys()
    }

    fn truncation(&self, options: &MySqlOptions, table: &CapturedTable) -> Record {
        table.envelope.truncate(self.origin.stamp(options, &table.names))
    }
}

/// Checks the columns of a user's query for a table, and prepares it and the session for the local zone.
async fn prepare_query(
    server: &mut ServerSession,
    table: &CapturedTable,
    query: &str,
) -> Result<SnapshotQuery, ConnectError> {
    let connection = &mut server.connection;
    let setting = format!("snapshot.select.statement.overrides.{}", table.name.plain());
    let from = derived_table(query, server.sql_decoder.dialect);
    let columns = match connection.start(&format!("SELECT * FROM {from} LIMIT 0")).await {
        // The query may be valid on its own, for example with two columns of one name.
        Err(error) if !error.is_passing() && error.code().is_some() => {
            let warning = format!(
                "{setting} is no valid subquery, so it runs in UTC and not in the server's time zone"
            );
            let may_run = error.code().is_some_and(|code| !GONE.contains(&code));
            return Ok(SnapshotQuery {
                replacement: None,
                warnings: Vec::from_iter((may_run && connection.has_local_zone()).then_some(warning)),
            });
        }
        columns => columns?,
    };
    let is_lacking = |name: &&str| !columns.iter().any(|column| is_same(&column.name, name));
    let lacking = Vec::from_iter(table.value_names().filter(is_lacking));
    let replacement = connection.query_with_utc_times(&from, &columns, "TRUE");
    let replacement = replacement.filter(|_| connection.has_local_zone());
    connection.use_local_zone().await?;
    Ok(SnapshotQuery {
        replacement,
        warnings: Vec::from_iter((!lacking.is_empty()).then(|| {
            format!(
                "{setting} leaves out {:.300}, so the snapshot's rows have null there",
                lacking.join(", ")
            )
        })),
    })
}

/// A user's query, for FROM.
fn derived_table(query: &str, dialect: Dialect) -> String {
    let query = query.trim_end().trim_end_matches(';');
    let (tokens, _) = tokens(query, dialect);
    let mut cursor = Cursor(&tokens);
    cursor.until("ORDER BY");
    let is_ordered = !cursor.0.is_empty();
    cursor.until("LIMIT|FETCH|FOR|LOCK");
    // MariaDB ignores the order of a derived table that has no limit.
    let limit = match dialect.is_mariadb && is_ordered && cursor.0.is_empty() {
        true => "LIMIT 18446744073709551614",
        false => "",
    };
    // The line break ends a comment in the query.
    format!("({query}\n{limit}) AS chosen")
}

/// Sets a savepoint before a table, or returns to it, which lets the migrations of that table go on. MariaDB would write
/// that to its log, under a GTID of its own.
async fn savepoint(server: &mut ServerSession, verb: &str) -> Result<(), ConnectError> {
    if !server.is_mariadb() {
        server
            .connection
            .run(&format!("{verb} SAVEPOINT one_table"))
            .await?;
    }
    Ok(())
}
