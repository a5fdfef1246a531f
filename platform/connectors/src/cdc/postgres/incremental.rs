//! PostgreSQL's part of [incremental snapshots](crate::cdc::incremental). A snapshot names the transactions that it
//! contains, so a chunk has an exact place among the changes.

use bytes::Bytes;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::Record;
use klamm_support::clock::unix_us;

use super::hidden::HiddenColumns;
use super::lookup;
use super::mapping::Columns;
use super::options::PostgresOptions;
use super::pgoutput::cells;
use super::position::XidSnapshot;
use super::server::{self, ColumnSelection};
use super::snapshot::BlockingSnapshot;
use super::table::{CapturedTable, SourceInfo};
use crate::cdc::filters::digest;
use crate::cdc::incremental::{ChunkPlacement, ChunkQuery, ChunkView, KeyColumn};
use crate::cdc::signal::TableSnapshot;
use crate::jdbc::{TableId, quoted};
use crate::postgres::{Connection, literal};

/// How many passed transactions are remembered. With more, a new barrier replaces them.
const PASSED_MAX: usize = 100_000;

/// Changes wait while a chunk is read. PostgreSQL ends a replication that is silent for a minute. Without
/// statistics, its planner would rather sort the rest of the table for each chunk than follow the index. The
/// penalty on sorting would in turn make it compile the queries of the catalog.
const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET LOCAL lock_timeout = '1s'; \
                     SET LOCAL statement_timeout = '20s'; SET LOCAL enable_sort = off; SET LOCAL jit = off";

/// Opens the views of chunks, and tracks the position at which the last chunk is emitted.
#[derive(Default)]
pub(crate) struct ChunkViews {
    /// For rule 1: an id above those of all transactions that the stream has passed, except for those in `passed`.
    barrier: Option<u64>,
    passed: Vec<u32>,
    /// A position before each change of the transactions above the barrier.
    barrier_lsn: u64,
    /// The transactions in the last view, and the end of the durable log when it was opened.
    visible: XidSnapshot,
    flushed_lsn: u64,
    /// The table of the last view. Converters cache schemas by their address.
    table: Option<(Columns, CapturedTable)>,
}

impl ChunkViews {
    /// Call before each transaction of the stream. Returns whether the last view's chunk has to precede it.
    pub(crate) fn pass(&mut self, xid: u32, commit_lsn: u64) -> bool {
        if self.passed.len() >= PASSED_MAX {
            (self.barrier, self.passed) = (None, Vec::new());
        }
        self.passed.extend(self.barrier.map(|_| xid));
        !self.visible.has_seen(xid, commit_lsn)
    }

    /// Whether the last view contains no further transaction, once the server has sent everything before `lsn`.
    pub(crate) fn is_reached(&self, lsn: u64) -> bool {
        lsn >= self.flushed_lsn
    }

    /// Begins a transaction for a chunk; `None` if its snapshot would break rule 1.
    pub(crate) async fn open(
        &mut self,
        options: &PostgresOptions,
        connection: &mut Connection,
        hidden: &mut HiddenColumns,
        named: &TableId,
    ) -> Result<Option<TableView<'_>>, ConnectError> {
        if self.barrier.is_none() {
            self.barrier_lsn = server::lsn_before_new_writers(connection, &options.slot).await?;
            // A standby sends a transaction only once it is visible there.
            self.barrier = Some(server::next_xid(connection).await?);
        }
        // The lock comes first: a table that is rewritten after the snapshot was taken looks empty.
        let begin = format!("{BEGIN}; LOCK {} IN ACCESS SHARE MODE", named.quoted());
        let visible = server::begin_view(connection, &begin).await?;
        if !self.admits(&visible) {
            return Ok(None);
        }
        (self.visible, self.flushed_lsn) = (visible, server::flushed_lsn(connection).await?);
        let id: u32 = server::number(
            connection,
            &format!("{}::regclass::oid", literal(&named.quoted())),
        )
        .await?;
        let from = lookup::own_rows(connection, id)
            .await?
            .unwrap_or_else(|| named.quoted());
        server::check_all_rows_visible(connection, id, named).await?;
        let columns = hidden
            .columns(options, connection, id, ColumnSelection::Sent)
            .await?;
        self.table.take_if(|(known, table)| {
            *known != columns || table.schema != named.schema || table.name != named.name
        });
        let (_, table) = match &mut self.table {
            Some(known) => known,
            none => none.insert((columns.clone(), options.table(named, columns)?)),
        };
        let key = server::chunk_key(connection, id, table).await?;
        if key.is_empty() {
            // A blocking snapshot would fail the task for a missing right, which ends only the snapshot here.
            connection
                .run(&format!("SELECT {} FROM {from} LIMIT 0", table.column_list()))
                .await?;
        }
        let now_us = unix_us();
        Ok(Some(TableView {
            id,
            table,
            from,
            key_digest: digest(&format!("{key:?}")),
            key: key.iter().map(|(name, _)| quoted(name)).collect(),
            origin: SourceInfo {
                snapshot: Some("incremental"),
                committed_us: now_us,
                lsn: self.barrier_lsn,
                now_us,
                ..SourceInfo::default()
            },
        }))
    }

    /// Begins a blocking snapshot in the last view, whose table has this object id.
    pub(crate) async fn block(
        &mut self,
        options: &PostgresOptions,
        connection: &mut Connection,
        id: u32,
        truncates: bool,
    ) -> Result<BlockingSnapshot, ConnectError> {
        let (_, table) = self.table.take().expect("a view has a table");
        let origin = SourceInfo {
            committed_us: unix_us(),
            lsn: self.barrier_lsn,
            ..SourceInfo::default()
        };
        BlockingSnapshot::begin(options, connection, (id, table), origin, &self.visible, truncates).await
    }

    /// Checks rule 1. Later snapshots contain all that this one contains, so those transactions are forgotten.
    fn admits(&mut self, visible: &XidSnapshot) -> bool {
        self.passed.retain(|&xid| !visible.has_seen(xid, 0));
        self.passed.is_empty() && self.barrier.is_some_and(|barrier| visible.is_behind(barrier))
    }
}

pub(crate) struct TableView<'a> {
    pub id: u32,
    table: &'a CapturedTable,
    from: String,
    /// The quoted names of the key's columns.
    key: Vec<String>,
    key_digest: u32,
    origin: SourceInfo,
}

impl TableView<'_> {
    /// Whether a queued snapshot has to read the table at once. Rows without a key must not come twice, so their topic has
    /// to be empty, or to be emptied by a truncate event.
    pub(crate) fn needs_blocking(&self, options: &PostgresOptions, queued: &TableSnapshot) -> bool {
        let is_exact = queued.precedes_all_events() || (queued.replaces && !options.common.naming.skips("t"));
        let has_own_query = options.common.selects.contains_key(&queued.table().plain());
        self.key.is_empty()
            && queued.filter.is_none()
            && !has_own_query
            && (is_exact || self.table.has_keys())
    }
}

impl ChunkView for TableView<'_> {
    fn chunk_query(&self) -> ChunkQuery {
        let column = |name: &String| KeyColumn {
            name: name.clone(),
            bound: name.clone(),
        };
        ChunkQuery {
            from: self.from.clone(),
            row_filter: self.table.row_filter.clone(),
            columns: self.table.column_list(),
            key: self.key.iter().map(column).collect(),
            key_digest: self.key_digest,
            locks: "",
            placement: ChunkPlacement::Exact,
        }
    }

    fn bound_condition(&self, bound: &[String], is_upper: bool) -> String {
        let values: Vec<String> = bound.iter().map(|value| literal(value)).collect();
        let comparison = if is_upper { "<=" } else { ">" };
        format!("({}) {comparison} ({})", self.key.join(","), values.join(","))
    }

    fn record(&self, values: &[Option<Bytes>]) -> Result<(Record, Option<String>), ConnectError> {
        Ok((self.table.read(&cells(values.to_vec()), &self.origin)?, None))
    }

    fn truncation(&self) -> Record {
        self.table.truncate(&self.origin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visible(text: &str) -> XidSnapshot {
        XidSnapshot::parse(text, 500).unwrap()
    }

    #[test]
    fn no_chunk_is_read_while_a_passed_transaction_may_be_invisible() {
        let mut views = ChunkViews {
            barrier: Some(10),
            ..ChunkViews::default()
        };
        assert!(
            !views.admits(&visible("9:12:9")),
            "an earlier task may have passed 9"
        );
        views.pass(14, 100);
        assert!(!views.admits(&visible("13:20:13,14")));
        assert!(views.admits(&visible("13:20:13")));
    }

    #[test]
    fn a_chunk_follows_the_transactions_that_it_contains_and_precedes_all_others() {
        let mut views = ChunkViews {
            visible: visible("13:20:13"),
            flushed_lsn: 400,
            ..ChunkViews::default()
        };
        assert!(!views.pass(14, 100) && !views.is_reached(399));
        assert!(views.pass(13, 399) && views.is_reached(400));
    }
}
