//! Finds where a task starts. A gap in the binlog fails the task, unless the user has requested a repair.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::SourceOffsets;
use klamm_connect_runtime::topic_warnings::MISSED_CHANGES;

use super::binlog_client::{BinlogClient, FIRST_POS, OpenDumpError};
use super::catalog::Catalog;
use super::changes::ChangeProcessor;
use super::definition::TableDefinition;
use super::event::BinlogCoordinates;
use super::gtid::GtidSet;
use super::locks::{LockScope, SnapshotLocks};
use super::options::MySqlOptions;
use super::position::{BinlogPosition, OffsetExtras, SourceOffset, to_stored};
use super::server::{ServerSession, check_version};
use super::snapshot::{Snapshot, open_view};
use super::twins;
use super::upgrade::{add_stored_sources, check_former_columns, correct_stored_labels};
use crate::cdc::keyless::ViewPosition;
use crate::jdbc::TableId;

/// A task that has checked its stored position, and may still need a view for its snapshot.
pub(crate) struct PendingStart {
    pub changes: ChangeProcessor,
    pub locks: SnapshotLocks,
    tables: Vec<TableId>,
    /// Whether a snapshot comes first.
    copies: bool,
    is_resumed: bool,
    is_repair_requested: bool,
}

/// Loads the position with its definitions, and decides whether a snapshot comes first.
pub(crate) async fn prepare(
    options: &MySqlOptions,
    server: &mut ServerSession,
    positions: &SourceOffsets,
) -> Result<PendingStart, ConnectError> {
    let (common, mode) = (&options.common, options.snapshot_mode.as_str());
    // A connector that has run on an older server goes on.
    if positions.get(&common.partition).is_none() {
        check_version(&server.connection, &server.address)?;
    }
    let tables = server.tables(options).await?;
    if common.streams_changes {
        server.check(options, &tables).await?;
    }
    let mut catalog = Catalog::load(&options.prefix, positions);
    let stored = positions
        .get(&common.partition)
        .map(|offset| SourceOffset::from_json(offset, catalog.digest()));
    let stored = stored
        .transpose()
        .map_err(|problem| ConnectError::Config(format!("the stored offset cannot be used: {problem}")))?;
    let is_repair_requested = positions.signals().any(|(_, signal)| signal["type"] == "mend");
    if !is_repair_requested {
        check_former_columns(options, &catalog)?;
    }
    catalog.note_hidden(options);
    let (mut resumed, mut is_sealed) =
        stored.map_or((None, false), |(position, is_sealed)| (Some(position), is_sealed));
    if resumed.is_none() && mode.ends_with("recovery") {
        return Err(ConnectError::Config(format!(
            "snapshot.mode={mode} needs a stored offset; no_data begins without a snapshot"
        )));
    }
    if resumed.is_none() && mode == "never" {
        let at = server.files().await?.into_iter().next().unwrap_or_default();
        resumed = Some(SourceOffset {
            binlog: BinlogPosition { at, gtids: None },
            ..SourceOffset::default()
        });
    }
    // After an unfinished snapshot of Debezium, the definitions at its position are not known.
    let unfinished =
        resumed.take_if(|position| position.in_snapshot && !(is_sealed && common.streams_changes));
    let mut accepted_gap = unfinished
        .as_ref()
        .filter(|_| common.streams_changes)
        .map(|_| "the stored offset is that of an unfinished snapshot which cannot be continued".to_owned());
    // Whether a new snapshot reaches every row in the topics.
    let mut replaces_all = true;
    if let Some(position) = resumed.as_mut().filter(|_| common.streams_changes)
        && let Some(gap) = gap(server, position, is_repair_requested).await?
    {
        let existing: BTreeSet<&TableId> = tables.iter().filter(|table| !table.name.is_empty()).collect();
        replaces_all = existing.iter().all(|table| common.snapshots_all_rows(table))
            && catalog
                .tables()
                .all(|(table, _)| existing.contains(table) || !options.captures(table));
        // The topics have only the rows of a snapshot, and another one replaces them all.
        let loses_nothing = position.in_snapshot && truncates(options) && replaces_all;
        if !is_repair_requested && !common.repairs_automatically && !loses_nothing {
            return Err(ConnectError::Refused(format!(
                "{gap}. The topics cannot be continued without a gap. To begin again, with a new snapshot unless \
                 snapshot.mode is no_data: {}",
                common.repair_request
            )));
        }
        tracing::warn!("{gap}: the connector begins again");
        (resumed, accepted_gap) = (None, Some(gap));
    }
    is_sealed &= resumed.is_some();
    if !is_sealed {
        catalog.forget(&|_| true);
    }
    let copies = resumed
        .as_ref()
        .is_none_or(|position| position.in_snapshot || mode == "always");
    let is_resumed = resumed.is_some();
    let mut changes = ChangeProcessor::new(
        options,
        resumed.unwrap_or_default(),
        catalog,
        server.sql_decoder.clone(),
    );
    changes.visible_tables = server.visible_tables().await?;
    if changes.position.notes.lists != Some(common.filters.lists) {
        let visible = || changes.visible_tables.iter();
        let databases = visible()
            .map(|table| table.schema.as_str())
            .chain(super::options::BUILT_IN);
        let named = visible().filter(|table| !table.name.is_empty());
        common.filters.check_exclusions(
            &Vec::from_iter(databases.map(str::to_owned)),
            &Vec::from_iter(named.map(TableId::plain)),
        )?;
    }
    if is_repair_requested {
        changes.position.notes.warnings.clear();
        changes.position.notes.missed_changes.clear();
        changes.position.keyless.clear_warning();
    }
    if accepted_gap.is_some() {
        let stays = |table: &&TableId| !(truncates(options) && common.snapshots_all_rows(table));
        let stale = tables.iter().filter(|table| !table.name.is_empty()).filter(stays);
        changes
            .notices
            .extend(stale.map(|table| common.naming.stale_rows(table, MISSED_CHANGES)));
    }
    match (accepted_gap, unfinished) {
        (Some(gap), _) if truncates(options) => {
            changes.position.notes.snapshot_truncates = true;
            if !replaces_all && !is_repair_requested {
                changes.warn(format!(
                    "{gap}. The connector has begun again. The topics of dropped tables, and of those that the settings \
                     for snapshots leave out, lack the changes meanwhile"
                ));
            }
        }
        (Some(gap), _) if !is_repair_requested => changes.warn(format!(
            "{gap}. The connector has begun again, and rows that were deleted meanwhile stay in the topics; with \
             skipped.operations=none, truncate events remove such rows"
        )),
        (None, Some(unfinished)) => {
            (changes.position.finished, changes.position.keyless) = (unfinished.finished, unfinished.keyless);
        }
        _ => {}
    }
    for database in tables.iter().filter(|name| name.name.is_empty()) {
        if common.filters.tables.included.is_empty() && !server.shows_all(&database.schema).await? {
            changes.partly_visible.push(database.schema.clone());
        }
    }
    if common.streams_changes {
        for (table, members) in server.merge_tables(&tables).await? {
            changes.check_merge_table(options, &table, &members);
        }
    }
    if is_resumed && common.streams_changes {
        let queued = changes.position.progress.tables.clone();
        correct_stored_labels(options, server, &mut changes).await?;
        add_stored_sources(options, server, &mut changes).await?;
        load_added_tables(options, server, &mut changes, &tables, is_sealed).await?;
        if copies {
            // The snapshot that follows reads the added tables, also those without a key.
            let progress = &mut changes.position.progress;
            progress
                .tables
                .retain(|added| added.replaces || queued.contains(added));
        }
    }
    Ok(PendingStart {
        changes,
        locks: SnapshotLocks::default(),
        tables,
        copies,
        is_resumed,
        is_repair_requested,
    })
}

/// What follows an attempt to finish the start.
pub(crate) enum StartOutcome {
    /// The snapshot's lock has to be requested later.
    Postponed,
    Snapshot(Box<Snapshot>),
    Stream,
}

impl PendingStart {
    /// Opens the snapshot's view, and applies the signals in `positions`.
    pub(crate) async fn finish(
        &mut self,
        options: &MySqlOptions,
        server: &mut ServerSession,
        positions: &SourceOffsets,
    ) -> Result<StartOutcome, ConnectError> {
        let (common, changes) = (&options.common, &mut self.changes);
        let mut outcome = StartOutcome::Stream;
        if self.copies {
            let tables = self.tables.clone();
            match begin(options, server, changes, tables, &mut self.locks, self.is_resumed).await? {
                Some(snapshot) => outcome = StartOutcome::Snapshot(Box::new(snapshot)),
                None => return Ok(StartOutcome::Postponed),
            }
        }
        server.forget_ahead();
        review_hidden(options, server, changes).await?;
        let notes = &changes.position.notes;
        if common.streams_changes
            && (!notes.knows_uncaptured_tables || notes.lists != Some(common.filters.lists))
        {
            twins::load(options, server, changes, &self.tables).await?;
            server.forget_ahead();
        }
        changes.position.notes.lists = Some(common.filters.lists);
        if self.is_repair_requested && common.streams_changes {
            changes.position.notes.repairs_until = to_stored(&server.end().await?.at);
        }
        let progress = &mut changes.position.progress;
        progress
            .tables
            .retain(|copying| options.captures(&copying.table()));
        let captured: Vec<TableId> = changes.catalog.tables().map(|(name, _)| name.clone()).collect();
        for (_, signal) in positions.signals() {
            progress.take(signal.clone(), &captured).await;
        }
        Ok(outcome)
    }
}

/// Checks the patterns for hidden columns. One may be for a column that a statement ahead in the log adds.
async fn review_hidden(
    options: &MySqlOptions,
    server: &mut ServerSession,
    changes: &mut ChangeProcessor,
) -> Result<(), ConnectError> {
    let existing = Vec::from_iter(changes.visible_tables.iter().map(TableId::plain));
    let catalog = &mut changes.catalog;
    if catalog
        .hidden
        .review(options, catalog.defined_tables(), Some(&existing))
        .is_ok()
    {
        return Ok(());
    }
    let mut awaited = BTreeMap::new();
    for (name, known) in catalog.defined_tables() {
        // After a rename, the changes before it would show the column.
        let keeps_columns = |shown: &TableDefinition| {
            known
                .columns
                .iter()
                .all(|column| shown.find(&column.name).is_some())
        };
        if let Some((shown, _)) = server.show(name).await?.filter(|(shown, _)| keeps_columns(shown)) {
            awaited.insert(
                name.clone(),
                shown.columns.into_iter().map(|column| column.name).collect(),
            );
        }
    }
    catalog.hidden.awaited = awaited;
    catalog
        .hidden
        .review(options, catalog.defined_tables(), Some(&existing))
        .map(drop)
}

/// Whether a snapshot after a gap removes the earlier rows from the topics.
fn truncates(options: &MySqlOptions) -> bool {
    options.common.has_snapshot && !options.common.naming.skips("t")
}

/// Returns why this server cannot continue from a stored position. If it can, the position is converted to this
/// server's coordinates.
async fn gap(
    server: &mut ServerSession,
    position: &mut SourceOffset,
    is_repair_requested: bool,
) -> Result<Option<String>, ConnectError> {
    let (binlog, address) = (&mut position.binlog, server.address.location());
    let is_same = position.notes.server == server.identity;
    let is_other = !is_same && !position.notes.server.is_empty();
    binlog.gtids.take_if(|_| !server.has_gtids());
    if is_other && binlog.gtids.is_none() {
        return Ok(Some(format!(
            "{address} is another server than before, and a position without GTIDs counts on one server only"
        )));
    }
    // Such a binlog reuses the GTIDs of transactions in the topics for other transactions. Debezium's position may be
    // on another server.
    if is_same
        && ((position.skips.is_none() && !server.has_reached(&binlog.at).await?)
            || is_replaced(server, &binlog.at, position.notes.created).await?)
    {
        return Ok(Some(format!(
            "the binary log of {address} is not the one that was read up to {}: it was reset, has lost its end, or is \
             that of another server with the same id",
            binlog.at
        )));
    }
    if binlog.gtids.is_none() {
        binlog.gtids = server.gtids_at(&binlog.at).await?;
    }
    // The topics also have rows of the transactions that were read in part.
    let begun = position.notes.begun.keys().cloned();
    let written = binlog
        .gtids
        .as_ref()
        .map(|gtids| Vec::from_iter(begun.chain([gtids.to_string()])).join(","));
    if let Some(gtids) = written.and_then(|text| GtidSet::parse(&text))
        && !server.executed().await?.contains(&gtids)
    {
        let problem = format!("{address} lacks transactions that the topics have, which are {gtids}");
        return match is_repair_requested {
            true => Ok(Some(problem)),
            false => Err(ConnectError::Unavailable(format!(
                "{problem}. A replica may still catch up. If they are lost, the request to mend begins again"
            ))),
        };
    }
    // A dump by GTIDs would pass over a file whose transactions have none.
    if !server.is_mariadb()
        && position.skips.is_none()
        && (is_same || binlog.gtids.is_none())
        && let Some(refusal) = gtid_mode_refusal(server, &binlog.at).await?
    {
        let mode = if server.has_gtids() {
            "ON_PERMISSIVE"
        } else {
            "OFF_PERMISSIVE"
        };
        return Ok(Some(format!(
            "{address} has changed its gtid_mode, and withholds earlier transactions that the connector has not read: \
             {refusal}. To lose nothing, run SET GLOBAL gtid_mode = {mode}, restart the task, and set the mode back when it \
             has caught up"
        )));
    }
    let log = match BinlogClient::open(&server.address, &server.identity, binlog, 0).await {
        Err(OpenDumpError::NotAvailable(error_text)) => {
            return Ok(Some(format!(
                "{address} no longer has the binary log from {} on: {error_text}",
                binlog.at
            )));
        }
        log => log.map_err(OpenDumpError::error)?,
    };
    // Debezium's event counts are valid only at its own position.
    position.skips.take_if(|_| is_other);
    if !is_same && binlog.gtids.is_some() && position.skips.is_none() {
        binlog.at = log.event_decoder.at.clone();
    }
    if !is_same {
        position.keyless.forget_views();
        let begun = std::mem::take(&mut position.notes.begun);
        position.notes = OffsetExtras {
            server: server.identity.clone(),
            begun,
            lists: position.notes.lists,
            gone: std::mem::take(&mut position.notes.gone),
            empty_topics: std::mem::take(&mut position.notes.empty_topics),
            snapshot_truncates: position.notes.snapshot_truncates,
            warnings: std::mem::take(&mut position.notes.warnings),
            missed_changes: std::mem::take(&mut position.notes.missed_changes),
            ..OffsetExtras::default()
        };
    }
    Ok(None)
}

/// The server's error if its `gtid_mode` forbids it to send the transaction at these coordinates.
async fn gtid_mode_refusal(
    server: &mut ServerSession,
    at: &BinlogCoordinates,
) -> Result<Option<String>, ConnectError> {
    match server.open_bounded(at).await {
        Err(OpenDumpError::NotAvailable(_)) => Ok(None),
        log => Ok(log.map_err(OpenDumpError::error)?.find_gtid_mode_refusal().await),
    }
}

/// Whether the binlog file at these coordinates exists, but is not the file that was `created` at the stored time.
async fn is_replaced(
    server: &mut ServerSession,
    at: &BinlogCoordinates,
    created: u32,
) -> Result<bool, ConnectError> {
    if created == 0 {
        return Ok(false);
    }
    let start = BinlogCoordinates {
        pos: FIRST_POS,
        ..at.clone()
    };
    match server.open_bounded(&start).await {
        Err(OpenDumpError::NotAvailable(_)) => Ok(false),
        log => Ok(log.map_err(OpenDumpError::error)?.event_decoder.created != created),
    }
}

/// Loads the definitions, at a stored position, of the tables that were not captured there. If this connector stored
/// the position, the user has since added those tables or gained access to them, so they are snapshotted.
async fn load_added_tables(
    options: &MySqlOptions,
    server: &mut ServerSession,
    changes: &mut ChangeProcessor,
    tables: &[TableId],
    is_own: bool,
) -> Result<(), ConnectError> {
    let has_same_lists = changes.position.notes.lists == Some(options.common.filters.lists);
    // A table that leaves the lists keeps its rows in its topic, and may come back without some of them.
    for (name, _) in changes.catalog.tables() {
        if !has_same_lists && !options.captures(name) {
            changes.position.notes.add_gone(name);
        }
    }
    changes
        .catalog
        .forget(&|name| !has_same_lists && !options.captures(name));
    let added: Vec<TableId> = tables
        .iter()
        .filter(|name| !changes.catalog.has(name))
        .cloned()
        .collect();
    if added.is_empty() {
        return Ok(());
    }
    for (name, lookup) in added
        .iter()
        .zip(server.define(&added, &changes.position.binlog).await?)
    {
        // The stream meets the statement that creates it, or finds that there is none.
        if has_same_lists && (!lookup.is_proven || lookup.may_be_created_later) {
            continue;
        }
        let is_table = !name.name.is_empty()
            && lookup
                .definition
                .as_ref()
                .is_some_and(|definition| !definition.sequence);
        let known = changes.catalog.get(name).cloned();
        changes.catalog.set(
            options,
            name,
            lookup
                .definition
                .filter(|_| lookup.is_proven)
                .map(Arc::new)
                .or(known),
        );
        if is_table && has_same_lists {
            changes.adopt(options, name);
        } else if is_table && is_own {
            changes.add_listed(options, name);
        }
    }
    Ok(())
}

/// Begins a snapshot. If an earlier one has written rows, the log is read from that one's position: some of those rows
/// may have been deleted since. `None` if it has to wait for its lock.
async fn begin(
    options: &MySqlOptions,
    server: &mut ServerSession,
    changes: &mut ChangeProcessor,
    tables: Vec<TableId>,
    locks: &mut SnapshotLocks,
    is_resumed: bool,
) -> Result<Option<Snapshot>, ConnectError> {
    options
        .common
        .check_selects(&|name| tables.iter().any(|table| table.plain() == name))?;
    let view = match options.common.has_snapshot {
        true => {
            // Some providers forbid the lock on the whole server.
            let view = open_view(
                options,
                server,
                locks,
                &tables,
                [LockScope::Server, LockScope::Tables],
                Duration::MAX,
            )
            .await?;
            let Some(view) = view else { return Ok(None) };
            let is_table = |table: &&TableId| !table.name.is_empty();
            let current = server.tables(options).await?;
            if !current.iter().filter(is_table).eq(tables.iter().filter(is_table)) {
                return Err(ConnectError::Unavailable(
                    "a migration has changed the tables while the task started".to_owned(),
                ));
            }
            view
        }
        false => {
            server.connection.run("START TRANSACTION READ ONLY").await?;
            let mut end = server.end().await?;
            if server.is_mariadb() {
                end.gtids = server.gtids_at(&end.at).await?;
            }
            end
        }
    };
    let mut definitions = Vec::new();
    if options.common.streams_changes {
        let lookups = server.define(&tables, &view).await?.into_iter();
        definitions.extend(lookups.map(|lookup| lookup.definition.filter(|_| lookup.is_proven)));
    } else {
        for table in &tables {
            definitions.push(server.show(table).await?.map(|(definition, _)| definition));
        }
    }
    let mut tables: Vec<_> = tables.into_iter().zip(definitions).collect();
    let catalog = &changes.catalog;
    for (name, definition) in tables.iter_mut().filter(|_| is_resumed) {
        // The stream has to follow that statement first, so the table waits for an incremental snapshot.
        definition.take_if(|later| {
            catalog
                .hidden
                .may_have_swapped(name, catalog.get(name).map(|known| &**known), later)
        });
    }
    changes.position.notes.empty_topics.clear();
    if !is_resumed {
        for (name, definition) in &tables {
            changes
                .catalog
                .set(options, name, definition.clone().map(Arc::new));
            // A migration has followed the view. The snapshot leaves such a table to an incremental one.
            if !name.name.is_empty() && !changes.position.notes.snapshot_truncates {
                changes.mark_topic_empty(name);
            }
        }
        changes.position.binlog = view.clone();
        changes.position.notes.server.clone_from(&server.identity);
    }
    // Without locks, MySQL's view may lack a transaction before its position. With `always`, the topics have older rows.
    let may_skip =
        (server.is_mariadb() || options.lock_timeout.is_some()) && options.snapshot_mode != "always";
    let view_position = match std::mem::replace(&mut changes.position.in_snapshot, true) {
        true => ViewPosition::Later(to_stored(&view.at).filter(|_| may_skip)),
        false => ViewPosition::Same,
    };
    Ok(Some(Snapshot::new(options, changes, tables, view_position)))
}
