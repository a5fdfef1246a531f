//! The stream of changes: reads groups from the binlog, and queries the server for what [`ChangeProcessor`] cannot
//! know.

use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{PendingWrite, PollResult, TaskWarning, poll_bytes};
use klamm_connect_runtime::data::Record;
use klamm_protocol::Str;
use klamm_support::clock::unix_us;
use serde_json::Value as Json;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::binlog_client::BinlogClient;
use super::changes::{ChangeProcessor, EventError, unlogged_write_gap};
use super::event::{BinlogCoordinates, Event, kind};
use super::group::{EventGroup, GroupOutcome};
use super::incremental::ChunkViews;
use super::locks::SnapshotLocks;
use super::lookups::{DefinitionLookup, ServerLookups};
use super::options::MySqlOptions;
use super::position::BinlogPosition;
use super::prepared::PreparedTransactions;
use super::server::{GroupEvents, ServerSession};
use super::snapshot::BlockingSnapshot;
use super::table::CapturedTable;
use super::warnings::{filter_warnings, table_warnings};
use crate::cdc::backlog::PollSummary;
use crate::cdc::envelope::heartbeat;
use crate::cdc::session::QueryError;
use crate::cdc::signal::TableSnapshot;
use crate::jdbc::TableId;

/// After this time without changes, a poll returns an empty result.
const IDLE_POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// How long records wait for further ones that have not arrived, unless the previous poll is still being written.
const LINGER: Duration = Duration::from_millis(2);

/// How often a position is committed that only uncaptured tables have advanced. The server purges its binlog regardless
/// of readers.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// How often the task looks for captured tables that the log has not shown.
const TABLE_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// After this long without a heartbeat, a poll no longer returns in between, which would count as progress.
const SILENCE_SUSPECT: Duration = Duration::from_secs(5);

pub(crate) struct BinlogStream {
    log: Box<BinlogClient>,
    server: Box<ServerSession>,
    changes: ChangeProcessor,
    prepared: PreparedTransactions,
    views: ChunkViews,
    /// Where the waiting chunk is emitted: the end of the binlog after the chunk was read.
    chunk_until: BinlogCoordinates,
    /// While it runs, the log is not read, and `server` takes no other query.
    blocking: Option<Box<BlockingSnapshot>>,
    locks: SnapshotLocks,
    /// The last file in which the stream has looked for the GTIDs that its position lacks.
    gtids_checked_in: Str,
    /// The group that is being turned into records, and the events with its rows.
    current: Option<(EventGroup, GroupEvents)>,
    /// An error that waits until the records before it are committed.
    failure: Option<ConnectError>,
    /// The warnings that follow from the table definitions, and all warnings.
    table_warnings: Vec<String>,
    warnings: Vec<TaskWarning>,
    /// The tables that the catalog lacked at the last check, and the end of the binlog after that check.
    unknown_tables: (Vec<TableId>, BinlogCoordinates),
    table_check_due: Instant,
    /// The position that was last returned for a commit; `None` forces the next one to be returned.
    returned: Option<BinlogPosition>,
    last_poll: PollSummary,
    /// How long the stream has waited since the last frame.
    silence: Duration,
    idle_due: Instant,
    heartbeat_due: Instant,
}

impl BinlogStream {
    pub(crate) fn new(
        server: Box<ServerSession>,
        log: Box<BinlogClient>,
        changes: ChangeProcessor,
    ) -> BinlogStream {
        BinlogStream {
            table_warnings: Vec::new(),
            log,
            server,
            changes,
            prepared: PreparedTransactions::default(),
            views: ChunkViews::default(),
            chunk_until: BinlogCoordinates::default(),
            blocking: None,
            locks: SnapshotLocks::default(),
            gtids_checked_in: Str::default(),
            current: None,
            failure: None,
            warnings: Vec::new(),
            unknown_tables: Default::default(),
            table_check_due: Instant::now() + TABLE_CHECK_INTERVAL,
            returned: None,
            last_poll: PollSummary::default(),
            silence: Duration::ZERO,
            idle_due: Instant::now(),
            heartbeat_due: Instant::now(),
        }
    }

    pub(crate) fn warnings(&self) -> &[TaskWarning] {
        &self.warnings
    }

    pub(crate) fn has_backlog(&self) -> bool {
        self.blocking.is_some() || self.last_poll.has_backlog(&self.changes.position.progress)
    }

    /// Applies a signal. An invalid one is logged.
    pub(crate) async fn signal(&mut self, signal: Json) {
        let tables: Vec<TableId> = self
            .changes
            .catalog
            .tables()
            .map(|(name, _)| name.clone())
            .collect();
        let progress = &mut self.changes.position.progress;
        if self.changes.incremental.signal(signal, &tables, progress).await {
            self.returned = None;
        }
    }

    pub(crate) async fn poll(
        &mut self,
        options: &MySqlOptions,
        write: &PendingWrite,
    ) -> Result<PollResult, ConnectError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let (mut polled, progress) = (PollResult::default(), self.changes.position.progress.clone());
        self.last_poll = PollSummary::default();
        match self.read(options, write, &mut polled.records).await {
            // A server that restarts with GTIDs withholds all earlier transactions, so the position has to be past them.
            Err(error)
                if polled.records.is_empty()
                    && self.returned.as_ref() == Some(&self.changes.position.binlog) =>
            {
                return Err(error);
            }
            read => self.failure = read.err(),
        }
        let (changes, now) = (&mut self.changes, Instant::now());
        if changes.catalog.has_changes() || self.returned.is_none() {
            self.table_warnings = table_warnings(&self.server, changes);
            self.table_warnings.extend(filter_warnings(options, changes));
        }
        self.warnings = Vec::from_iter(self.table_warnings.iter().cloned().map(TaskWarning::from));
        self.warnings.extend(changes.warnings());
        if changes.position.progress.tables.is_empty() {
            self.locks = SnapshotLocks::default();
        }
        self.warnings.extend(self.locks.warning().map(TaskWarning::from));
        let (unknown, checked_at) = &mut self.unknown_tables;
        unknown.retain(|table| !changes.catalog.has(table));
        if !unknown.is_empty() && changes.position.binlog.at >= *checked_at {
            self.warnings.push(TaskWarning::from(format!(
                "{:.500}: not created in the binary log, so the topic lacks the rows. The snapshot begins at the first \
                 logged change, or when you restart the task",
                Vec::from_iter(unknown.iter().map(TableId::plain)).join(", ")
            )));
        }
        let has_moved = self.returned.as_ref().is_none_or(|binlog| {
            (now >= self.idle_due || self.failure.is_some()) && *binlog != changes.position.binlog
        });
        if has_moved
            || !polled.records.is_empty()
            || changes.catalog.has_changes()
            || progress != changes.position.progress
        {
            polled.positions = changes.positions(options);
            (self.returned, self.idle_due) = (Some(changes.position.binlog.clone()), now + IDLE_INTERVAL);
        }
        Ok(polled)
    }

    async fn read(
        &mut self,
        options: &MySqlOptions,
        write: &PendingWrite,
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        if let Some(snapshot) = &mut self.blocking {
            let position = &mut self.changes.position;
            if Box::pin(snapshot.poll(options, &mut self.server, position, records)).await? {
                self.blocking = None;
            }
            return Ok(());
        }
        self.heartbeat_if_due(options, records).await?;
        if Instant::now() >= self.table_check_due {
            Box::pin(self.check_tables(options)).await?;
        }
        Box::pin(self.adopt_gtids()).await?;
        let interval = options
            .common
            .heartbeat
            .as_ref()
            .map_or(IDLE_POLL_TIMEOUT, |(interval, _)| {
                IDLE_POLL_TIMEOUT.min(*interval)
            });
        let (quiet, mut lingers_until, mut bytes) = (Instant::now() + interval, None, 0);
        let bytes_max = poll_bytes() / 4;
        while records.len() < options.common.batch_max && bytes < bytes_max && self.blocking.is_none() {
            if let Some((_, events)) = &mut self.current {
                match events.next().await? {
                    Some((event, index))
                        if kind::has_rows(event.kind) && events.group.is_rolled_back(index) => {}
                    Some((event, index)) => {
                        bytes += event.body.len();
                        self.process_event(options, (&event, index), records).await?;
                    }
                    None => self
                        .current
                        .take()
                        .iter()
                        .for_each(|(group, _)| self.end(group, records)),
                }
                continue;
            }
            let (incremental, position) = (&mut self.changes.incremental, &mut self.changes.position);
            if let Some(table) = incremental
                .waiting()
                .filter(|_| position.binlog.at >= self.chunk_until)
            {
                position.notes.empty_topics.remove(&table.plain());
                incremental.release(&mut position.progress, records);
            }
            let now = Instant::now();
            let chunk_due = incremental
                .next_due(&position.progress, now)
                .filter(|_| position.notes.begun.is_empty());
            let chunk_due = chunk_due.filter(|(_, table)| !self.changes.is_skipping(table));
            let to_copy = chunk_due.as_ref().filter(|(due, _)| *due <= now);
            if now >= quiet || (to_copy.is_some() && !records.is_empty()) {
                break;
            } else if let Some((_, table)) = to_copy {
                Box::pin(self.read_chunk(options, table, records)).await?;
            } else if let Some(group) = self.log.ready_group()? {
                self.changes.origin.now_us = unix_us();
                self.begin(options, group, records).await?;
            } else if self.skip_idle_events() {
                // A chunk may have waited for that.
            } else {
                let until = match records.is_empty() {
                    true => chunk_due.map_or(quiet, |(due, _)| quiet.min(due)),
                    false => *lingers_until.get_or_insert(now + LINGER),
                };
                let has_records = !records.is_empty();
                let extension = async {
                    if has_records {
                        let _ = timeout_at(quiet, write.ended()).await;
                    }
                };
                if !self.receive(now, until, extension).await? && has_records {
                    break;
                }
            }
        }
        self.last_poll = PollSummary {
            records: records.len(),
            is_full: records.len() >= options.common.batch_max || bytes >= bytes_max,
            has_changes: bytes > 0,
        };
        Ok(())
    }

    /// Gives the position its GTIDs once MySQL has switched them on, so that it survives a failover. Each change of
    /// `gtid_mode` begins a new file.
    async fn adopt_gtids(&mut self) -> Result<(), ConnectError> {
        let position = &mut self.changes.position;
        if position.binlog.gtids.is_some()
            || position.binlog.at.file == self.gtids_checked_in
            || position.skips.is_some()
            || self.current.is_some()
            || self.server.is_mariadb()
        {
            return Ok(());
        }
        self.server.refresh_gtid_mode().await?;
        position.binlog.gtids = self.server.gtids_at(&position.binlog.at).await?;
        self.gtids_checked_in = position.binlog.at.file.clone();
        Ok(())
    }

    /// Finds the tables that are being imported without the log. They get no snapshot yet, since it would miss the rest of
    /// the import.
    async fn check_tables(&mut self, options: &MySqlOptions) -> Result<(), ConnectError> {
        let began = Instant::now();
        let mut tables = self.server.tables(options).await?;
        tables.retain(|table| !table.name.is_empty() && !self.changes.catalog.has(table));
        self.unknown_tables = (tables, self.server.end().await?.at);
        // Changes wait meanwhile, and a server with very many tables takes long.
        self.table_check_due = Instant::now() + TABLE_CHECK_INTERVAL.max(began.elapsed() * 100);
        Ok(())
    }

    async fn read_chunk(
        &mut self,
        options: &MySqlOptions,
        table: &TableId,
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        let server = &mut *self.server;
        let mut view = self.views.open(options, server, &self.changes, table).await;
        // With keys in its records, a table whose own key is hidden can be read at once at any time.
        let is_keyed = |queued: &TableSnapshot, captured: &CapturedTable| {
            captured.has_keys()
                && queued.filter.is_none()
                && !options.common.selects.contains_key(&table.plain())
        };
        if let Ok(Some(opened)) = &view
            && !opened.has_key()
            && let Some(queued) = self.changes.position.progress.tables.front()
            && (self.changes.may_block(options, queued) || is_keyed(queued, opened.table()))
        {
            server.connection.run("ROLLBACK").await?;
            match BlockingSnapshot::begin(options, server, &mut self.locks, queued, &self.changes).await {
                Ok(snapshot) => {
                    self.blocking = Some(Box::new(snapshot));
                    self.changes.forget_layouts();
                    return Ok(());
                }
                // It is tried again or given up as a chunk would be.
                Err(error) => view = Err(QueryError::Other(error)),
            }
        }
        let (incremental, progress) = (&mut self.changes.incremental, &mut self.changes.position.progress);
        let queued = progress.tables.len();
        let has_skipped = progress.tables.front().is_some_and(|copying| copying.has_skipped);
        incremental
            .read(&options.common, server, view, progress, records)
            .await?;
        let is_given_up = progress.tables.len() < queued;
        if incremental.waiting().is_some() {
            self.chunk_until = server.end().await?.at;
        } else if is_given_up && (has_skipped || server.table_status(table).await?.exists) {
            self.changes.warn(format!(
                "the topic of {} may lack rows, since its snapshot has failed; the worker's log has the reason",
                table.plain()
            ));
        }
        Ok(())
    }

    /// Returns whether a frame has come by `until`, or during the `extension` that follows it.
    async fn receive(
        &mut self,
        now: Instant,
        until: Instant,
        extension: impl Future<Output = ()>,
    ) -> Result<bool, ConnectError> {
        let silence_max = self.log.silence_max();
        let is_suspect = self.silence >= SILENCE_SUSPECT;
        let until = match is_suspect {
            true => now + silence_max.saturating_sub(self.silence),
            false => until,
        };
        let late = async {
            sleep_until(until).await;
            extension.await;
        };
        let received = tokio::select! {
            biased;
            received = self.log.receive() => Some(received),
            () = late => None,
        };
        self.silence = if received.is_some() {
            Duration::ZERO
        } else {
            self.silence + (until - now)
        };
        match received {
            Some(Ok(false)) => Err(ConnectError::Unavailable(
                "the server has ended the replication".to_owned(),
            )),
            Some(received) => received,
            None if is_suspect => Err(ConnectError::Unavailable(format!(
                "the server has sent no heartbeat for {silence_max:?}"
            ))),
            None => Ok(false),
        }
    }

    /// Advances the position over events that belong to no group, and returns whether there were any.
    fn skip_idle_events(&mut self) -> bool {
        let (position, event_decoder) = (&mut self.changes.position, &self.log.event_decoder);
        let has_moved = self.log.grouper.is_between()
            && event_decoder.created != 0
            && event_decoder.at > position.binlog.at;
        if has_moved && position.skips.is_none() {
            (position.binlog.at, position.notes.created) = (event_decoder.at.clone(), event_decoder.created);
            return true;
        }
        false
    }

    fn end(&mut self, group: &EventGroup, records: &mut Vec<Record>) {
        self.changes.end(group, records);
        self.changes.position.notes.created = self.log.event_decoder.created;
    }

    /// Writes a heartbeat if one is due. As in Debezium, a failure of its query does not end the task.
    async fn heartbeat_if_due(
        &mut self,
        options: &MySqlOptions,
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        let Some((interval, topic)) = options
            .common
            .heartbeat
            .as_ref()
            .filter(|_| Instant::now() >= self.heartbeat_due)
        else {
            return Ok(());
        };
        self.heartbeat_due = Instant::now() + *interval;
        records.push(heartbeat(&options.prefix, topic, unix_us() / 1000));
        if let Some(query) = &options.common.heartbeat_query {
            self.server.connection.use_local_zone().await?;
            match self.server.connection.run(query).await {
                Err(error) if error.code().is_some() => {
                    tracing::error!("heartbeat.action.query has failed: {error}")
                }
                ran => drop(ran?),
            }
        }
        Ok(())
    }

    async fn begin(
        &mut self,
        options: &MySqlOptions,
        mut group: EventGroup,
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        self.changes.origin.at = group.start.clone();
        let events = group.events.take();
        let rows = match &group.outcome {
            GroupOutcome::Commit => Some(EventGroup {
                events,
                ..group.clone()
            }),
            GroupOutcome::Prepare(name) => {
                self.prepared.keep(
                    name.clone(),
                    EventGroup {
                        events,
                        ..group.clone()
                    },
                );
                None
            }
            GroupOutcome::CommitPrepared(name) => {
                let found = Box::pin(self.prepared.find(&mut self.server, name, &group.start)).await?;
                if found.is_none() {
                    let problem = format!(
                        "the XA transaction {name} is committed, and the server no longer sends the log with its rows"
                    );
                    self.changes.gap(options, Vec::new(), &problem)?;
                }
                found
            }
            GroupOutcome::RollBackPrepared(name) => self.prepared.take(name).and(None),
            GroupOutcome::Void => None,
        };
        let sql_decoder = &self.changes.sql_decoder;
        let is_captured = |name: &Vec<u8>| {
            sql_decoder
                .table(name)
                .map_or(true, |table| options.captures(&table))
        };
        let Some(rows) = rows.filter(|rows| {
            rows.events.is_some() || rows.has_statements || rows.tables.iter().any(is_captured)
        }) else {
            self.end(&group, records);
            return Ok(());
        };
        if rows.is_uncertain {
            self.changes.gap(
                options,
                Vec::new(),
                "a transaction has too many savepoints to tell which rows were rolled back",
            )?;
        }
        self.changes.begin(&group, &rows);
        self.current = Some((group, GroupEvents::open(&mut self.server, rows).await?));
        Ok(())
    }

    async fn process_event(
        &mut self,
        options: &MySqlOptions,
        event: (&Event, u64),
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        if let Err(stop) = self
            .changes
            .event(options, event, &ServerLookups::default(), records)
        {
            Box::pin(self.resolve(options, stop, event, records)).await?;
        }
        for signal in std::mem::take(&mut self.changes.signals) {
            self.signal(signal).await;
        }
        Ok(())
    }

    async fn resolve(
        &mut self,
        options: &MySqlOptions,
        mut stop: EventError,
        event: (&Event, u64),
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        let mut lookups = ServerLookups::default();
        loop {
            match stop {
                EventError::Failed(error) => return Err(error),
                EventError::Gap(tables, problem) => return self.changes.gap(options, tables, &problem),
                EventError::UnknownColumns {
                    table,
                    has_key,
                    problem,
                } => {
                    return self
                        .changes
                        .skip_until_migration(options, table, has_key, &problem);
                }
                EventError::Undefined { table, needs_proof } => {
                    let lookup = self.look_up_definition(&table, needs_proof).await?;
                    lookups.definitions.insert(table, lookup);
                }
                EventError::UndefinedInStatement(table) => {
                    let lookup = match self.look_up_definition(&table, true).await {
                        Err(error) if !error.is_known_to_pass() => DefinitionLookup::default(),
                        lookup => lookup?,
                    };
                    lookups.definitions.insert(table, lookup);
                }
                EventError::Unidentified(table) => {
                    let status = self.server.table_status(&table).await?;
                    lookups.statuses.insert(table, status);
                }
                EventError::UnloggedWrite { targets, calls }
                    if self.server.may_reach(&targets, &calls).await? =>
                {
                    stop = unlogged_write_gap(Vec::new());
                    continue;
                }
                EventError::UnloggedWrite { .. } => {
                    self.changes.warn(
                        "a client logs statements in place of rows, for tables that are not captured. Triggers that the user \
                         may not see could change captured ones: grant it TRIGGER, or set the client's binlog_format to ROW"
                            .to_owned(),
                    );
                    return Ok(());
                }
            }
            match self.changes.event(options, event, &lookups, records) {
                Ok(()) => return Ok(()),
                Err(next) => stop = next,
            }
        }
    }

    async fn look_up_definition(
        &mut self,
        table: &TableId,
        needs_proof: bool,
    ) -> Result<DefinitionLookup, QueryError> {
        let at = self
            .current
            .as_ref()
            .map(|(group, _)| group.end.clone())
            .unwrap_or_default();
        let definition = match self.server.try_show(table).await {
            Err(error) if !needs_proof && !error.is_known_to_pass() => {
                self.changes.warn(format!(
                    "the topic of {} may lack older rows and keys: {}. Correct that, and send execute-snapshot",
                    table.plain(),
                    klamm_connect_runtime::long_text::shortened(&ConnectError::from(error).to_string())
                ));
                None
            }
            shown => shown?.map(|(definition, _)| definition),
        };
        if !needs_proof {
            return Ok(DefinitionLookup {
                definition,
                ..DefinitionLookup::default()
            });
        }
        let lookup = self.server.define_through_renames(table, definition, at).await;
        lookup.map_err(QueryError::Other)
    }
}
