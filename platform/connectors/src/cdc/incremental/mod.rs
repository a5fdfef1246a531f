//! Incremental snapshots: reads a table in chunks by its key, while changes keep streaming.
//!
//! A row from a chunk must never follow a change that is newer than it. Two rules ensure that:
//!
//! 1. A chunk is read with a [`ChunkView`] that contains every transaction that the stream has passed. A database logs
//!    a commit before other sessions see it, so the stream can be ahead.
//! 2. The chunk waits in a window until the stream has reached the position that its [`ChunkPlacement`] defines.
//!
//! The database-specific code opens the view, and reports when that position is reached. The key of the last row is
//! committed with the chunk, so each row is emitted once. The connector writes to no table.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::Record;
use serde_json::Value as Json;
use tokio::time::Instant;

use super::options::CommonOptions;
use super::session::{QueryError, Session, TextRow, rows};
use super::signal::{IncrementalProgress, TableSnapshot};
use crate::jdbc::TableId;

/// A chunk ends with the row that brings it to this size. The database sends the other rows all the same, so a smaller
/// size would make it read the table many times.
fn chunk_bytes() -> usize {
    klamm_support::memory::record_bytes_max().min(16 << 20)
}

/// The pause while a transaction is not visible yet.
const VISIBILITY_BACKOFF: Duration = Duration::from_millis(100);

/// The pause after a chunk could not be read, in which changes catch up.
const FAILURE_BACKOFF: Duration = Duration::from_secs(10);

/// How often a chunk is read again after an unknown error. Other tables wait meanwhile.
const UNKNOWN_ERROR_RETRIES: u32 = 6;

/// How often locked rows may halve a chunk.
const COLLISIONS_MAX: u32 = 20;

/// The position in the change stream at which a chunk is emitted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChunkPlacement {
    /// Before the first transaction that its view does not contain.
    Exact,
    /// At the log's end as of when the chunk was read. Rows that change before that position are dropped from the
    /// chunk.
    AtLogEnd,
}

/// A column of the key that a table is read by.
pub(crate) struct KeyColumn {
    /// Its quoted name.
    pub name: String,
    /// The expression for its value in a bound.
    pub bound: String,
}

/// How the chunks of a table are queried.
pub(crate) struct ChunkQuery {
    pub from: String,
    /// The condition for the rows that may be published, if not all may.
    pub row_filter: Option<String>,
    /// The list of the columns that [`ChunkView::record`] takes.
    pub columns: String,
    /// The key columns. Empty if no key identifies all rows.
    pub key: Vec<KeyColumn>,
    /// A digest of the key's columns and their types, which a migration may change during the snapshot.
    pub key_digest: u32,
    /// The locking clause that ends each query.
    pub locks: &'static str,
    pub placement: ChunkPlacement,
}

/// A table in an open transaction that obeys rule 1. No statement can change its definition.
pub(crate) trait ChunkView: Send + Sync {
    fn chunk_query(&self) -> ChunkQuery;

    /// The text under which a key column's value is stored in a bound.
    fn bound_text(&self, value: &[u8]) -> String {
        String::from_utf8_lossy(value).into_owned()
    }

    /// The condition that a row's key is above `bound`, or with `is_upper` not above it.
    fn bound_condition(&self, bound: &[String], is_upper: bool) -> String;

    /// Returns the record for a row and, for [`ChunkPlacement::AtLogEnd`], the row's unique identity.
    fn record(&self, values: &[Option<Bytes>]) -> Result<(Record, Option<String>), ConnectError>;

    fn truncation(&self) -> Record;
}

/// A chunk that waits until the stream reaches its position.
struct ChunkWindow {
    table: TableId,
    /// `None` for a row that has changed since.
    records: Vec<Option<Record>>,
    /// The index of each row's record.
    rows: BTreeMap<String, usize>,
    /// The snapshot's progress after these records; `None` if they are the last.
    rest: Option<TableSnapshot>,
}

/// Reads the chunks of the first table in a [`IncrementalProgress`].
#[derive(Default)]
pub(crate) struct IncrementalSnapshot {
    window: Option<ChunkWindow>,
    not_before: Option<Instant>,
    /// How often a chunk has met a locked row, minus the chunks that succeeded since. Each count halves the next
    /// chunk's size.
    collisions: u32,
    /// The unknown errors of the next chunk.
    unknown_errors: u32,
}

impl IncrementalSnapshot {
    /// When the next chunk is to be read, and of which table.
    pub(crate) fn next_due(
        &self,
        progress: &IncrementalProgress,
        now: Instant,
    ) -> Option<(Instant, TableId)> {
        let first = progress
            .tables
            .front()
            .filter(|_| self.window.is_none() && !progress.paused)?;
        Some((self.not_before.unwrap_or(now), first.table()))
    }

    /// The table whose chunk waits for the stream.
    pub(crate) fn waiting(&self) -> Option<&TableId> {
        self.window.as_ref().map(|window| &window.table)
    }

    /// Removes a row from the window, because the stream has a newer change with the full row.
    pub(crate) fn deduplicate(&mut self, row: &str) {
        if let Some(window) = &mut self.window
            && let Some(at) = window.rows.remove(row)
        {
            window.records[at] = None;
        }
    }

    /// Discards the waiting chunk if it belongs to this table, which a statement has changed. The chunk is then read
    /// again.
    pub(crate) fn invalidate(&mut self, table: &TableId) {
        self.window.take_if(|window| window.table == *table);
    }

    /// Discards the waiting chunk. Call this when the queue has changed, since the chunk's table may no longer be the
    /// first.
    pub(crate) fn reset(&mut self) {
        (self.window, self.not_before) = (None, None);
    }

    /// Applies a signal, and returns whether it was valid. An invalid one is logged.
    pub(crate) async fn signal(
        &mut self,
        signal: Json,
        captured: &[TableId],
        progress: &mut IncrementalProgress,
    ) -> bool {
        let is_valid = progress.take(signal, captured).await;
        if is_valid {
            self.reset();
        }
        is_valid
    }

    /// Emits the waiting chunk (rule 2). Call this between transactions, when the stream has reached the chunk's
    /// position.
    pub(crate) fn release(&mut self, progress: &mut IncrementalProgress, records: &mut Vec<Record>) {
        let Some(window) = self.window.take() else { return };
        records.extend(window.records.into_iter().flatten());
        progress.advance(window.rest);
    }

    /// Reads the next chunk of the table that is due, and ends the session's transaction. Call between transactions of
    /// the stream. `view` is `None` if it would break rule 1. A table that cannot be read is logged and skipped.
    ///
    /// # Errors
    /// If the connection is lost, or if a mandatory snapshot cannot be taken.
    pub(crate) async fn read(
        &mut self,
        common: &CommonOptions,
        session: &mut impl Session,
        view: Result<Option<impl ChunkView>, QueryError>,
        progress: &mut IncrementalProgress,
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        let Some(first) = progress.tables.front_mut() else {
            return Ok(());
        };
        let (table, is_mandatory) = (first.table(), first.is_mandatory && !common.repairs_automatically);
        let read = match view {
            Ok(Some(view)) => self.chunk(common, session, &view, first, records).await.map(Some),
            Ok(None) => Ok(None),
            // A smaller chunk does not help here.
            Err(QueryError::Locked) => Err(QueryError::Other(ConnectError::Unavailable(
                "the table is locked".to_owned(),
            ))),
            Err(error) => Err(error),
        };
        rows(session, "ROLLBACK", 0).await?;
        let name = table.plain();
        match read {
            Ok(Some(window)) => {
                debug_assert!(
                    self.window.is_none(),
                    "a chunk is emitted before the next is read"
                );
                self.unknown_errors = 0;
                (self.window, self.collisions) = (Some(window), self.collisions.saturating_sub(1));
            }
            Ok(None) => {
                if self
                    .not_before
                    .replace(Instant::now() + VISIBILITY_BACKOFF)
                    .is_none()
                {
                    tracing::info!(
                        "the incremental snapshot of {name} waits for earlier transactions to end"
                    );
                }
            }
            Err(QueryError::Locked) => {
                self.collisions = (self.collisions + 1).min(COLLISIONS_MAX);
                self.not_before = Some(Instant::now() + VISIBILITY_BACKOFF);
            }
            Err(QueryError::Other(error)) if error.is_passing() => self.back_off(&name, &error),
            Err(QueryError::Refused(error))
                if error.is_passing() && self.unknown_errors < UNKNOWN_ERROR_RETRIES =>
            {
                self.unknown_errors += 1;
                self.back_off(&name, &error);
            }
            Err(QueryError::Refused(error) | QueryError::Other(error)) => {
                self.unknown_errors = 0;
                let lacks_rows = is_mandatory && session.has_table(&table).await?;
                progress.skip_table(&error, lacks_rows, &common.repair_request)?;
            }
        }
        Ok(())
    }

    fn back_off(&mut self, name: &str, error: &ConnectError) {
        tracing::warn!("the incremental snapshot of {name} goes on in {FAILURE_BACKOFF:?}: {error}");
        self.not_before = Some(Instant::now() + FAILURE_BACKOFF);
    }

    async fn chunk(
        &self,
        common: &CommonOptions,
        session: &mut impl Session,
        view: &dyn ChunkView,
        first: &mut TableSnapshot,
        records: &mut Vec<Record>,
    ) -> Result<ChunkWindow, QueryError> {
        let chunk_query = view.chunk_query();
        let mut copying = chunk_query.resumed(first);
        let mut window = ChunkWindow {
            table: copying.table(),
            records: Vec::new(),
            rows: BTreeMap::new(),
            rest: None,
        };
        let truncation = copying.replaces.then(|| view.truncation());
        match chunk_query.placement {
            // That position is after all changes of the earlier table.
            ChunkPlacement::Exact if copying.until.is_empty() => window.records.push(truncation),
            ChunkPlacement::Exact => {}
            // It has to precede the changes that take rows out of the window.
            ChunkPlacement::AtLogEnd => {
                records.extend(truncation);
                (first.replaces, copying.replaces) = (false, false);
            }
        }
        let filter = format!(
            "{} AND ({}\n)",
            chunk_query.published_rows(),
            copying.filter.as_deref().unwrap_or("TRUE")
        );
        let width = chunk_query.key.len();
        if width == 0 {
            // Only an empty table can be read without a key.
            let first = format!("SELECT 1 FROM {} WHERE {filter} LIMIT 1", chunk_query.from);
            if !rows(session, &first, 1).await?.is_empty() {
                let problem = "the table has no primary key, or that has a hidden column".to_owned();
                return Err(QueryError::Other(ConnectError::Refused(problem)));
            }
            return Ok(window);
        }
        if copying.until.is_empty() {
            let Some(row) = rows(session, &chunk_query.max_key_query(), 1).await?.pop() else {
                return Ok(window);
            };
            copying.until = bound(view, &row, width);
        }
        let mut condition = format!("{} AND {filter}", view.bound_condition(&copying.until, true));
        if !copying.after.is_empty() {
            condition = format!("{} AND {condition}", view.bound_condition(&copying.after, false));
        }
        let limit = (common.chunk_rows >> self.collisions).max(1);
        // The whole result is read before a row can fail, so the connection stays usable.
        let found = rows(session, &chunk_query.chunk(&condition, limit), chunk_bytes()).await?;
        for row in &found {
            let (record, identity) = view.record(&row[width..]).map_err(QueryError::Other)?;
            window
                .rows
                .extend(identity.map(|identity| (identity, window.records.len())));
            window.records.push(Some(record));
        }
        if let Some(last) = found.last() {
            copying.after = bound(view, last, width);
            window.rest = (copying.after != copying.until).then_some(copying);
        }
        Ok(window)
    }
}

impl ChunkQuery {
    /// The progress to resume from. If the key has changed, the stored bounds would skip rows, so the snapshot
    /// restarts.
    fn resumed(&self, stored: &TableSnapshot) -> TableSnapshot {
        let mut copying = stored.clone();
        let before = copying.key_digest.replace(self.key_digest);
        if stored.until.len() != self.key.len() || before.is_some_and(|digest| digest != self.key_digest) {
            (copying.after, copying.until) = (Vec::new(), Vec::new());
        }
        copying
    }

    fn published_rows(&self) -> String {
        format!("({})", self.row_filter.as_deref().unwrap_or("TRUE"))
    }

    /// The query for the highest key.
    fn max_key_query(&self) -> String {
        let (bounds, order) = self.key_lists(" DESC,");
        let ChunkQuery { from, locks, .. } = self;
        let published = self.published_rows();
        format!("SELECT {bounds} FROM {from} WHERE {published} ORDER BY {order} DESC LIMIT 1{locks}")
    }

    /// The query for a chunk. Each row begins with its key.
    fn chunk(&self, condition: &str, limit: usize) -> String {
        let (bounds, order) = self.key_lists(",");
        let ChunkQuery {
            from, columns, locks, ..
        } = self;
        format!(
            "SELECT {bounds},{columns} FROM {from} WHERE {condition} ORDER BY {order} LIMIT {limit}{locks}"
        )
    }

    /// Returns two lists: the key's bound expressions, and its column names joined by `separator`.
    fn key_lists(&self, separator: &str) -> (String, String) {
        let each = self.key.iter().map(|column| (&*column.bound, &*column.name));
        let (bounds, names): (Vec<&str>, Vec<&str>) = each.unzip();
        (bounds.join(","), names.join(separator))
    }
}

/// The key that a row begins with.
fn bound(view: &dyn ChunkView, row: &TextRow, width: usize) -> Vec<String> {
    let text = |value: &Option<Bytes>| view.bound_text(value.as_deref().unwrap_or_default());
    row.iter().take(width).map(text).collect()
}

#[cfg(test)]
mod tests;
