//! The log: changes from PostgreSQL, in whole transactions, ordered by commit.
//!
//! Messages from the server: after `w`: start 8 · end 8 · clock 8 · a message of `pgoutput`; after `k`: end 8 ·
//! clock 8 · whether a response is wanted 1. The response: `r` · written 8 · flushed 8 · applied 8 · clock 8 ·
//! whether a `k` is wanted 1.

mod new_tables;
mod structure;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{PendingWrite, PollResult, TaskWarning, poll_bytes};
use klamm_connect_runtime::data::{Record, structure_bytes};
use klamm_connect_runtime::topic_warnings::skipped_truncation;
use klamm_support::clock::unix_us;
use tokio::time::{Instant, sleep_until};

use super::catalog::inserts_name;
use super::gap::{MisnamedChange, Publication};
use super::hidden::HiddenColumns;
use super::incremental::ChunkViews;
use super::mapping::Columns;
use super::options::PostgresOptions;
use super::pgoutput::{Cell, Message, Relation, Row, decode};
use super::position::{SourceOffset, XidSnapshot};
use super::reselect::Reselection;
use super::snapshot::BlockingSnapshot;
use super::table::{CapturedTable, SourceInfo};
use super::{relation, server, start, warnings};
use crate::cdc::backlog::PollSummary;
use crate::cdc::envelope::heartbeat;
use crate::cdc::incremental::IncrementalSnapshot;
use crate::cdc::session::QueryError;
use crate::cdc::signal;
use crate::cdc::transactions::TransactionMonitor;
use crate::jdbc::{TableId, quoted};
use crate::postgres::{Address, Connection, PgError, literal};

/// After this time without changes, a poll returns an empty result.
const IDLE_POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a poll may last while a later change can still give one of its records a large value.
const RESELECTION_POLL_MAX: Duration = Duration::from_secs(5);

/// After this silence, each poll asks the server for a response.
const PING_AFTER: Duration = Duration::from_secs(5);

/// After this silence, the server's process counts as frozen. While it skips a large transaction, it responds only after
/// half of `wal_sender_timeout`, so a longer one than the default extends this.
const FROZEN_AFTER: Duration = Duration::from_secs(40);

/// From 1970 to 2000, in microseconds.
const EPOCH_US: i64 = 946_684_800_000_000;

/// In a status update, no position (PostgreSQL: `InvalidXLogRecPtr`).
const INVALID_LSN: u64 = 0;

/// Reads the log.
pub(crate) struct ReplicationStream {
    log: Connection,
    catalog: Connection,
    /// By object id; `None` for tables that are not captured.
    tables: BTreeMap<u32, Option<CapturedTable>>,
    /// The relation message and the columns that each captured table was built from.
    forms: BTreeMap<u32, (Relation, Columns)>,
    /// The schemas and names of the types that the next relation uses, by object id.
    types: BTreeMap<u32, (String, String)>,
    /// A digest of the name of each table that has had no change since its relation.
    names: BTreeMap<u32, u32>,
    /// The misnamed changes since the last check of the publication.
    strays: Vec<MisnamedChange>,
    /// The warnings from the last check of the publication.
    warnings: Vec<TaskWarning>,
    /// The warning about the last truncation that was skipped.
    truncation: Option<String>,
    position: SourceOffset,
    /// The position that was last returned for a commit.
    returned: Option<SourceOffset>,
    /// Whether to return the next position even if only the log of other tables has moved it.
    idle_counts: bool,
    last_poll: PollSummary,
    /// An error that waits until the records before it are committed.
    failure: Option<ConnectError>,
    /// The server may delete its log up to here. `None` at first, as a standby cluster may lack the starting position.
    confirmed_lsn: Option<u64>,
    /// The last position that was committed while a standby cluster lacked it.
    held_lsn: Option<u64>,
    incremental: IncrementalSnapshot,
    views: ChunkViews,
    /// While it runs, the log is not read, and `catalog` takes no other query.
    blocking: Option<Box<BlockingSnapshot>>,
    hidden: HiddenColumns,
    /// The transactions that queries are known to see.
    visible: XidSnapshot,
    reselection: Reselection,
    /// The new tables that no check has found yet, and whose changes their first snapshot will have.
    unlisted: BTreeSet<u32>,
    /// The first columns of the tables that may have been migrated since, until a check has compared them with the catalog.
    unchecked: BTreeMap<u32, Relation>,
    /// The labels of enums that each table's records may have had since the last check.
    unchecked_labels: BTreeMap<u32, BTreeSet<String>>,
    /// How long the task has waited since the last message, and how long it does so at most.
    silence: Duration,
    silence_max: Duration,
    /// The object id of `signal.data.collection`.
    signals: Option<u32>,
    origin: SourceInfo,
    transactions: Option<TransactionMonitor>,
    /// Changes of the current transaction: how many were read, and how many to skip, as they were committed before.
    changes: u64,
    changes_to_skip: u64,
    /// Whether the snapshot has seen the transaction.
    seen: bool,
    /// The position of its commit.
    final_lsn: u64,
    status_due: Instant,
    heartbeat_due: Instant,
    publication_due: Instant,
    /// Whether the position may not be committed, and no chunk be read, before the next check.
    is_check_urgent: bool,
}

impl ReplicationStream {
    /// Opens the stream at a position.
    pub(crate) async fn open(
        options: &PostgresOptions,
        address: &Address,
        mut catalog: Connection,
        publication: &Publication,
        hidden: HiddenColumns,
        position: SourceOffset,
        warnings: Vec<TaskWarning>,
    ) -> Result<ReplicationStream, ConnectError> {
        let sender_timeout = Duration::from_millis(server::sender_timeout_ms(&mut catalog).await?);
        let silence_max = FROZEN_AFTER.max(sender_timeout * 2 / 3);
        catalog.set_response_timeout(Some(silence_max));
        let mut log = Connection::open(address, true).await?;
        let (high, low) = (position.commit_lsn >> 32, position.commit_lsn & 0xffff_ffff);
        let mut names = quoted(&options.publication);
        if publication.inserts_id.is_some() {
            names = format!("{names},{}", quoted(&inserts_name(&options.publication)));
        }
        log.set_response_timeout(Some(silence_max));
        // The position would name the earlier timeline, and its later changes would count as lost at the next start.
        let timeline = log.rows("IDENTIFY_SYSTEM").await?.pop().map(|row| row.text(1));
        if let Some(lineage) = &position.lineage
            && timeline != Some(lineage.timeline.to_string())
        {
            return Err(ConnectError::Unavailable(
                "PostgreSQL was promoted while the task started".to_owned(),
            ));
        }
        log.start_copy_both(&format!(
            "START_REPLICATION SLOT {} LOGICAL {high:X}/{low:X} (proto_version '1', publication_names {})",
            quoted(&options.slot),
            literal(&names),
        ))
        .await?;
        let now = Instant::now();
        Ok(ReplicationStream {
            log,
            catalog,
            tables: BTreeMap::new(),
            forms: BTreeMap::new(),
            types: BTreeMap::new(),
            names: BTreeMap::new(),
            strays: Vec::new(),
            warnings,
            truncation: None,
            returned: None,
            idle_counts: false,
            last_poll: PollSummary::default(),
            failure: None,
            confirmed_lsn: None,
            held_lsn: None,
            incremental: IncrementalSnapshot::default(),
            views: ChunkViews::default(),
            blocking: None,
            hidden,
            visible: XidSnapshot::default(),
            reselection: Reselection::default(),
            unlisted: BTreeSet::new(),
            unchecked: BTreeMap::new(),
            unchecked_labels: BTreeMap::new(),
            silence: Duration::ZERO,
            silence_max,
            signals: None,
            position,
            origin: SourceInfo::default(),
            transactions: options
                .common
                .transactions
                .as_deref()
                .map(|topic| TransactionMonitor::new(topic.into(), (9, 10))),
            changes: 0,
            changes_to_skip: 0,
            seen: false,
            final_lsn: 0,
            status_due: now,
            heartbeat_due: now,
            publication_due: now + options.status_interval,
            is_check_urgent: false,
        })
    }

    /// Changes up to this position are committed in the topics.
    pub(crate) fn committed(&mut self, position: &SourceOffset) {
        debug_assert!(
            position.commit_lsn <= self.position.confirmable_lsn(),
            "the server may delete only the log that was read"
        );
        if self.confirmed_lsn.is_none() {
            // A task that keeps restarting has to move the slot too.
            self.status_due = Instant::now();
        }
        self.confirmed_lsn = self.confirmed_lsn.max(Some(position.confirmable_lsn()));
    }

    /// Changes up to this position are in the topics, but the server has to keep them for a standby cluster.
    pub(crate) fn held_for_standby(&mut self, position: &SourceOffset) {
        self.held_lsn = Some(position.confirmable_lsn());
    }

    /// The warnings about the publication, truncations and repeated rows.
    pub(crate) fn warnings(&self) -> Vec<TaskWarning> {
        let plain = self
            .truncation
            .iter()
            .cloned()
            .chain(self.position.keyless.warning());
        self.warnings
            .iter()
            .cloned()
            .chain(plain.map(TaskWarning::from))
            .collect()
    }

    /// Whether it reads a whole table, and can take no signal until then.
    pub(crate) fn is_blocked(&self) -> bool {
        self.blocking.is_some()
    }

    pub(crate) fn has_backlog(&self) -> bool {
        self.blocking.is_some() || self.last_poll.has_backlog(&self.position.progress)
    }

    /// The next changes. `publication` is its last known state.
    pub(crate) async fn poll(
        &mut self,
        options: &PostgresOptions,
        publication: &mut Publication,
        write: &PendingWrite,
    ) -> Result<PollResult, ConnectError> {
        if let Some(blocking) = &mut self.blocking {
            let (records, is_done) =
                Box::pin(blocking.poll(options, &mut self.catalog, &mut self.position)).await?;
            self.blocking.take_if(|_| is_done);
            // PostgreSQL ends a replication that is silent.
            self.send_status(false).await?;
            let positions = options.positions(&self.position);
            return Ok(PollResult { records, positions });
        }
        let polled = self.read(options, publication, write).await;
        if self.blocking.is_some() {
            return polled;
        }
        let mut placeholders = match polled {
            Ok(_) => self.reselection.end_poll()?,
            Err(_) => BTreeMap::new(),
        };
        placeholders.retain(|id, _| !publication.placeholders.contains_key(id));
        if !placeholders.is_empty() {
            // What the check finds is committed together with these records.
            self.is_check_urgent = true;
        }
        // PostgreSQL ends the replication with an error of its own if the publication is gone.
        let is_refused = matches!(polled, Err(ConnectError::Refused(_)));
        let is_due = self.is_check_urgent || Instant::now() >= self.publication_due;
        if !is_refused && (polled.is_err() || !is_due) {
            return polled;
        }
        let mut progress = self.position.progress.clone();
        let mut strays = publication.strays.clone();
        strays.append(&mut self.strays);
        let check = start::check_publication(
            options,
            &mut self.catalog,
            publication,
            &mut strays,
            &mut progress,
        )
        .await?;
        let mut found = check.publication;
        found.strays = strays;
        let pause = if found.strays.is_empty() {
            options.status_interval
        } else {
            IDLE_POLL_TIMEOUT
        };
        self.publication_due = Instant::now() + pause;
        self.is_check_urgent = false;
        let mut polled = polled?;
        found.placeholders.extend(placeholders);
        self.unlisted.retain(|id| !found.tables.contains_key(id));
        let of_hidden = Box::pin(self.hidden.review(options, &mut self.catalog, &check.tables)).await?;
        let followed = self.follow_migrations(options, &check.tables, publication, &mut found, &mut progress);
        polled.records.extend(Box::pin(followed).await?);
        polled.records.extend(check.notices);
        let warnings = warnings::find(options, &mut self.catalog, &found, &check.tables).await?;
        let plain = of_hidden.into_iter().chain(check.obstacle).map(TaskWarning::from);
        self.warnings = warnings.all().chain(plain).collect();
        if progress != self.position.progress {
            // The snapshot must wait for the transactions that were open when its table was published.
            (self.position.progress, self.views) = (progress, ChunkViews::default());
            self.incremental.reset();
            polled.positions = options.positions(&self.position);
        }
        self.hidden.store(options, &mut polled.positions);
        if found != *publication {
            polled
                .positions
                .set(options.publication_partition(), found.to_json());
            *publication = found;
        }
        Ok(polled)
    }

    async fn read(
        &mut self,
        options: &PostgresOptions,
        publication: &Publication,
        write: &PendingWrite,
    ) -> Result<PollResult, ConnectError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let began = Instant::now();
        let newest_lsn_before = self.position.newest_lsn;
        let continues_transaction = self.position.begun.is_some();
        let mut quiet = began + IDLE_POLL_TIMEOUT;
        let (mut polled, mut bytes, bytes_max) = (PollResult::default(), 0, poll_bytes());
        if self.silence >= self.silence_max {
            return Err(ConnectError::Unavailable(format!(
                "PostgreSQL's process for the replication slot {} has not responded for {:?}",
                options.slot, self.silence_max
            )));
        }
        if self.incremental.waiting().is_some() || self.silence >= PING_AFTER {
            self.send_status(true).await?;
        }
        loop {
            let now = Instant::now();
            if now >= self.status_due {
                self.status_due = now + options.status_interval;
                self.idle_counts = true;
                self.send_status(false).await?;
            }
            if let Some((interval, topic)) = &options.common.heartbeat
                && now >= self.heartbeat_due
            {
                self.heartbeat_due = now + *interval;
                let now_ms = unix_us() / 1000;
                polled
                    .records
                    .push(heartbeat(&options.common.naming.prefix, topic, now_ms));
                if let Some(query) = &options.common.heartbeat_query {
                    self.heartbeat_if_due(query).await?;
                }
            }
            // A record keeps its placeholder if the poll ends before its row's next change.
            let is_waiting = self.reselection.is_waiting();
            let batches = if is_waiting { 2 } else { 1 };
            self.last_poll.is_full =
                polled.records.len() / batches >= options.common.batch_max || bytes >= bytes_max;
            if self.last_poll.is_full || now >= quiet {
                break;
            }
            let is_between = self.origin.xid.is_none() && self.position.begun.is_none();
            let chunk_due = self
                .incremental
                .next_due(&self.position.progress, now)
                .filter(|_| is_between && self.unchecked.is_empty() && !self.is_check_urgent);
            if let Some((_, table)) = chunk_due.as_ref().filter(|(due, _)| *due <= now) {
                // These changes do not wait for the chunk, and the next poll begins between two transactions.
                if !polled.records.is_empty() {
                    break;
                }
                Box::pin(self.read_chunk(options, publication, table, &mut polled.records)).await?;
                if self.blocking.is_some() {
                    break;
                }
                // In a quiet database, only the server's response shows that the stream has reached the chunk's
                // position.
                self.send_status(self.incremental.waiting().is_some()).await?;
                continue;
            }
            let chunk_due = chunk_due.map_or(quiet, |(due, _)| due);
            let may_end = !polled.records.is_empty() && !is_waiting;
            tokio::select! {
                // A poll takes all that has arrived.
                biased;
                copied = self.log.copied() => {
                    self.silence = Duration::ZERO;
                    match self.add_to_poll(options, publication, copied, &mut polled).await? {
                        Ok(added_bytes) => bytes += added_bytes,
                        Err(error) if may_end => {
                            self.failure = Some(error);
                            break;
                        }
                        Err(error) => return Err(error),
                    }
                    if self.reselection.is_waiting() {
                        quiet = (Instant::now() + IDLE_POLL_TIMEOUT).min(began + RESELECTION_POLL_MAX);
                    }
                }
                () = write.ended(), if may_end => break,
                () = sleep_until(quiet.min(self.status_due).min(chunk_due)) => {
                    // A longer time has passed while this process did not run.
                    self.silence += now.elapsed().min(IDLE_POLL_TIMEOUT);
                }
            }
        }
        self.last_poll.records = polled.records.len();
        self.last_poll.has_changes = continues_transaction || self.position.newest_lsn != newest_lsn_before;
        let idle_counts = std::mem::take(&mut self.idle_counts);
        let has_moved = self.returned.as_ref().is_none_or(|before| {
            before.begun != self.position.begun
                || before.progress != self.position.progress
                || (idle_counts && *before != self.position)
        });
        if has_moved || !polled.records.is_empty() {
            polled.positions = options.positions(&self.position);
            self.returned = Some(self.position.clone());
        }
        Ok(polled)
    }

    /// Reads the next chunk of a table, or begins its blocking snapshot.
    async fn read_chunk(
        &mut self,
        options: &PostgresOptions,
        publication: &Publication,
        table: &TableId,
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        let mut view = self
            .views
            .open(options, &mut self.catalog, &mut self.hidden, table)
            .await;
        if let Ok(Some(opened)) = &view
            && let Some(queued) = self.position.progress.tables.front()
        {
            let id = opened.id;
            let is_successor = publication.has_predecessor(id, &table.plain());
            if is_successor && !options.common.hiding.is_empty() {
                // The check of the patterns has not seen this table yet.
                self.is_check_urgent = true;
                view = Ok(None);
            } else if opened.needs_blocking(options, queued) {
                let snapshot = self
                    .views
                    .block(options, &mut self.catalog, id, queued.replaces)
                    .await?;
                self.blocking = Some(Box::new(snapshot));
                return Ok(());
            }
        }
        let view = view.map_err(QueryError::Other);
        let progress = &mut self.position.progress;
        self.incremental
            .read(&options.common, &mut self.catalog, view, progress, records)
            .await
    }

    /// Adds the records of a message to a poll, and returns their memory in bytes. After an inner error, the poll and the
    /// position are as they were, and can still be committed.
    async fn add_to_poll(
        &mut self,
        options: &PostgresOptions,
        publication: &Publication,
        copied: Result<Option<Bytes>, PgError>,
        polled: &mut PollResult,
    ) -> Result<Result<usize, ConnectError>, ConnectError> {
        let data = match copied {
            Ok(Some(data)) => data,
            Ok(None) => {
                return Ok(Err(ConnectError::Unavailable(
                    "PostgreSQL has ended the replication".to_owned(),
                )));
            }
            Err(error) => return Ok(Err(replication_error(options, error))),
        };
        let data_bytes = data.len();
        let records_before = polled.records.len();
        let strays_before = self.strays.len();
        let begun_before = self.position.begun;
        if let Err(error) = self.process_copy_data(options, publication, data, polled).await {
            let is_unchanged = polled.records.len() == records_before
                && self.strays.len() == strays_before
                && self.position.begun == begun_before;
            // A passing error may have broken the connection that checks the publication before a commit.
            return match is_unchanged && !error.is_passing() {
                true => Ok(Err(error)),
                false => Err(error),
            };
        }
        let added = polled.records.iter().skip(records_before);
        Ok(Ok(data_bytes
            + self.reselection.take_bytes()
            + added.map(structure_bytes).sum::<usize>()))
    }

    /// Runs `heartbeat.action.query`. As in Debezium, its failure does not end the task.
    async fn heartbeat_if_due(&mut self, query: &str) -> Result<(), ConnectError> {
        match self.catalog.run(query).await {
            Err(error) if error.code().is_some() => {
                tracing::error!("heartbeat.action.query has failed: {error}")
            }
            ran => ran?,
        }
        Ok(())
    }

    /// Sends a standby status update, which confirms the position up to which the server may delete its log. With
    /// `requests_reply`, the server responds with how far it has read its log.
    async fn send_status(&mut self, requests_reply: bool) -> Result<(), ConnectError> {
        let confirmed = self.confirmed_lsn.unwrap_or(INVALID_LSN);
        self.send_positions(confirmed, confirmed, requests_reply).await?;
        // A server that shuts down waits until all of its log is flushed or, without such a position, written. Only a flushed
        // position moves the slot. So this keeps a standby cluster that is down from holding up the database.
        match self.held_lsn.filter(|held| *held > confirmed) {
            Some(held) => self.send_positions(held, INVALID_LSN, false).await,
            None => Ok(()),
        }
    }

    async fn send_positions(
        &mut self,
        written_lsn: u64,
        flushed_lsn: u64,
        requests_reply: bool,
    ) -> Result<(), ConnectError> {
        let mut status = Vec::with_capacity(34);
        status.put_u8(b'r');
        for lsn in [written_lsn, flushed_lsn, flushed_lsn] {
            status.put_u64(lsn);
        }
        status.put_i64(unix_us() - EPOCH_US);
        status.put_u8(requests_reply.into());
        Ok(self.log.copy(&status).await?)
    }

    async fn process_copy_data(
        &mut self,
        options: &PostgresOptions,
        publication: &Publication,
        mut data: Bytes,
        polled: &mut PollResult,
    ) -> Result<(), ConnectError> {
        let malformed = |_| ConnectError::Refused("the replication is malformed".to_owned());
        match data.try_get_u8().map_err(malformed)? {
            b'w' => {
                let lsn = data.try_get_u64().map_err(malformed)?;
                data.try_get_u64().map_err(malformed)?;
                data.try_get_u64().map_err(malformed)?;
                let message = decode(data).map_err(ConnectError::Refused)?;
                self.check_table_name(publication, &message);
                self.message(options, publication, lsn, message, polled).await
            }
            b'k' => {
                let end = data.try_get_u64().map_err(malformed)?;
                data.try_get_u64().map_err(malformed)?;
                if self.origin.xid.is_none() {
                    self.position.idle_lsn = self.position.idle_lsn.max(end);
                    if self.views.is_reached(end) {
                        self.incremental
                            .release(&mut self.position.progress, &mut polled.records);
                    }
                }
                if data.try_get_u8().map_err(malformed)? == 1 {
                    // A server that shuts down waits until all of its log is confirmed.
                    self.idle_counts = true;
                    self.send_status(false).await?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    async fn message(
        &mut self,
        options: &PostgresOptions,
        publication: &Publication,
        lsn: u64,
        message: Message,
        polled: &mut PollResult,
    ) -> Result<(), ConnectError> {
        self.origin.lsn = lsn;
        match message {
            Message::Begin {
                final_lsn,
                committed_us,
                xid,
            } => {
                if self.views.pass(xid, final_lsn) {
                    self.incremental
                        .release(&mut self.position.progress, &mut polled.records);
                }
                self.begin(final_lsn, committed_us, xid);
            }
            Message::Commit { end_lsn } => {
                let end = self
                    .transactions
                    .as_mut()
                    .and_then(|transactions| transactions.end(&self.origin.transaction()));
                polled.records.extend(end);
                self.commit(end_lsn);
            }
            Message::Relation(relation) => self.relation(options, publication, relation).await?,
            Message::Type { id, schema, name } => drop(self.types.insert(id, (schema, name))),
            Message::Origin { lsn, name } => self.origin.replicated = Some((lsn, name.into())),
            Message::Other => {}
            change => self.process_change(options, change, polled).await?,
        }
        Ok(())
    }

    async fn process_change(
        &mut self,
        options: &PostgresOptions,
        mut change: Message,
        polled: &mut PollResult,
    ) -> Result<(), ConnectError> {
        self.changes += 1;
        let is_committed = self.changes <= self.changes_to_skip;
        let is_copied = self.seen && self.concerns_copied(options, &change);
        if is_copied || is_committed && self.transactions.is_none() || self.skips_for_snapshot(&change) {
            return Ok(());
        }
        self.origin.now_us = unix_us();
        let id = relation::full_rows(&change).map(|(id, _)| id);
        let id = id.filter(|id| !is_committed && self.signals != Some(*id));
        if let Some(Some(table)) = id.and_then(|id| self.tables.get(&id)) {
            let xid = self.origin.xid.unwrap_or(0);
            self.reselection
                .complete(&mut self.catalog, table, xid, &mut change)
                .await?;
        }
        if !self.fits(&change) {
            self.widen(options, &change).await?;
        }
        let before = polled.records.len();
        self.change(options, &change, polled)?;
        if let Some(transactions) = &mut self.transactions {
            transactions.count(&self.origin.transaction(), &mut polled.records, before);
        }
        if is_committed {
            polled.records.truncate(before);
            return Ok(());
        }
        let mut has_effect = polled.records.len() > before;
        if let Message::Insert { relation, row } = &change
            && self.signals == Some(*relation)
        {
            self.signal_row(options, row).await?;
            has_effect = true;
        }
        if has_effect {
            self.position.begun = self.origin.xid.map(|xid| (xid, self.changes));
            self.position.newest_lsn = self.final_lsn;
        }
        if let Some(id) = id
            && let Some(Some(table)) = self.tables.get(&id)
        {
            self.reselection
                .follow(table, &change, &mut polled.records, before)?;
        }
        Ok(())
    }

    /// Whether the snapshot has read all rows that a change may concern. Other changes must come from the log.
    fn concerns_copied(&self, options: &PostgresOptions, change: &Message) -> bool {
        let relations = match change {
            Message::Insert { relation, .. }
            | Message::Update { relation, .. }
            | Message::Delete { relation, .. } => std::slice::from_ref(relation),
            Message::Truncate { relations } => &relations[..],
            _ => return true,
        };
        // A truncation that is written after the snapshot would erase the rows of a snapshotted table.
        let mut tables = relations.iter().filter_map(|id| self.tables.get(id)?.as_ref());
        tables.any(|table| options.snapshots_all_rows(table))
    }

    /// Applies a new row of the table for signals: id, type, data.
    async fn signal_row(&mut self, options: &PostgresOptions, row: &Row) -> Result<(), ConnectError> {
        let [id, kind, data] = [0, 1, 2].map(|at| match row.get(at) {
            Some(Cell::Text(text)) if !text.is_empty() => String::from_utf8_lossy(text),
            _ => "null".into(),
        });
        match signal::signal_from_row([&id, &kind, &data]) {
            Some(signal) => self.signal(options, signal).await,
            None => Ok(()),
        }
    }

    /// Applies a signal. An invalid one is logged.
    pub(crate) async fn signal(
        &mut self,
        options: &PostgresOptions,
        signal: serde_json::Value,
    ) -> Result<(), ConnectError> {
        let tables = server::tables(&mut self.catalog, options).await?;
        let tables: Vec<_> = tables.into_iter().map(|(_, table)| table).collect();
        if self
            .incremental
            .signal(signal, &tables, &mut self.position.progress)
            .await
        {
            self.views = ChunkViews::default();
        }
        Ok(())
    }

    fn begin(&mut self, final_lsn: u64, committed_us: i64, xid: u32) {
        self.changes = 0;
        self.final_lsn = final_lsn;
        self.changes_to_skip = match self.position.begun {
            Some((begun, changes)) if begun == xid => changes,
            _ => 0,
        };
        self.seen = match &self.position.visible {
            Some(visible) => visible.has_seen(xid, final_lsn),
            None => false,
        };
        self.origin.xid = Some(xid);
        self.origin.committed_us = committed_us;
        self.origin.replicated = None;
        // After a snapshot, there is none until a transaction has followed.
        self.origin.last_commit_lsn = match self.position.visible {
            Some(_) => None,
            None => Some(self.position.commit_lsn),
        };
    }

    fn commit(&mut self, end_lsn: u64) {
        self.position.commit_lsn = end_lsn;
        self.position.begun = None;
        if self
            .position
            .visible
            .as_ref()
            .is_some_and(|visible| end_lsn > visible.until_lsn)
        {
            self.position.visible = None;
        }
        self.position
            .keyless
            .retain_views(|(_, until_lsn)| end_lsn <= *until_lsn);
        self.origin.xid = None;
    }

    /// Whether a retry of the snapshot has read a table in a view that has the current transaction.
    fn is_in_later_view(&self, table: &CapturedTable) -> bool {
        let view = self.position.keyless.view_of(&table.schema, &table.name);
        view.and_then(|(text, until_lsn)| XidSnapshot::parse(text, *until_lsn))
            .zip(self.origin.xid)
            .is_some_and(|(view, xid)| view.has_seen(xid, self.final_lsn))
    }

    fn change(
        &mut self,
        options: &PostgresOptions,
        change: &Message,
        polled: &mut PollResult,
    ) -> Result<(), ConnectError> {
        let (origin, records) = (&self.origin, &mut polled.records);
        let table = |relation: &u32| {
            let table = self.tables.get(relation)?.as_ref();
            table.filter(|table| !self.is_in_later_view(table))
        };
        match change {
            Message::Insert { relation, row } if !options.common.naming.skips("c") => match table(relation) {
                Some(table) => table.insert(row, origin, records),
                None => Ok(()),
            },
            Message::Update {
                relation,
                before,
                row,
            } => match table(relation) {
                Some(table) => table.update(before, row, origin, records),
                None => Ok(()),
            },
            Message::Delete { relation, before } if !options.common.naming.skips("d") => {
                match table(relation) {
                    Some(table) => table.delete(before, origin, records),
                    None => Ok(()),
                }
            }
            Message::Truncate { relations } => {
                let mut tables = relations.iter().filter_map(table);
                records.extend(tables.clone().map(|table| table.truncate(origin)));
                if let Some(table) = tables.next().filter(|_| options.common.naming.skips("t")) {
                    self.truncation = Some(skipped_truncation(&format!("{}.{}", table.schema, table.name)));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// Adds the cause to PostgreSQL's error about a missing publication. If it is gone now, the check that follows says so.
fn replication_error(options: &PostgresOptions, error: PgError) -> ConnectError {
    if error.code() != Some("42704") {
        return error.into();
    }
    ConnectError::Refused(format!(
        "the replication slot {slot} has changes from before the publication {} was created, and PostgreSQL cannot decode \
         those. To begin again with a new slot and a new snapshot, run SELECT pg_drop_replication_slot({}), and then {}. {error}",
        options.publication,
        literal(&options.slot),
        options.common.repair_request,
        slot = options.slot
    ))
}
