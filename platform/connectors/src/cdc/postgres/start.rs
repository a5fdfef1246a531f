//! Finds where a task starts. A gap in the changes fails the task, unless the user has requested a repair.

use std::collections::BTreeMap;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::SourceOffsets;
use klamm_connect_runtime::data::Record;
use klamm_connect_runtime::settings::Settings;
use klamm_connect_runtime::topic_warnings::{
    LOST_PARTITIONS, MISSED_CHANGES, REPLACED_TABLE, SKIPPED_TRUNCATION,
};
use serde_json::Value as Json;

use super::catalog::{self, tables_changed_error};
use super::gap::{self, Gap, MisnamedChange, Publication, SlotState};
use super::hidden::HiddenColumns;
use super::locks::{self, Outcome};
use super::migrations::Migrations;
use super::options::PostgresOptions;
use super::position::SourceOffset;
use super::{publication, server, unlogged_rows, upgrade};
use crate::cdc::filters::digest;
use crate::cdc::signal::IncrementalProgress;
use crate::cdc::snapshot::FinishedTables;
use crate::jdbc::TableId;
use crate::postgres::{Address, Connection};

/// Where a task starts.
pub(crate) struct StartState {
    pub position: SourceOffset,
    /// Whether the position continues a committed one.
    pub is_resumed: bool,
    pub publication: Publication,
    pub hidden: HiddenColumns,
    /// The warnings about hidden columns.
    pub warnings: Vec<String>,
    /// To be committed with the first position: the publication, and the removal of the signals.
    pub pending_offsets: SourceOffsets,
    /// The notices of stale rows that precede the first records.
    pub notices: Vec<Record>,
}

/// Prepares publication and slot, and applies the waiting signals.
pub(crate) async fn prepare(
    settings: &Settings,
    options: &PostgresOptions,
    address: &Address,
    connection: &mut Connection,
    tables: &[(u32, TableId)],
    positions: &SourceOffsets,
) -> Result<StartState, ConnectError> {
    let mut stored = positions
        .get(&options.common.partition)
        .and_then(SourceOffset::from_json);
    let mut pending_offsets = SourceOffsets::default();
    for (partition, _) in positions.signals() {
        pending_offsets.set(partition.clone(), Json::Null);
    }
    let mut before = positions
        .get(&options.publication_partition())
        .and_then(Publication::from_json);
    let filters = &options.common.filters;
    // A connector that only takes a snapshot stores no lists.
    let known_lists = before.as_ref().and_then(|before| before.lists);
    let has_new_lists =
        known_lists != Some(filters.lists) && (options.common.streams_changes || stored.is_none());
    if has_new_lists && !filters.is_all() {
        let names = catalog::table_names(connection).await?;
        let names = Vec::from_iter(names.into_iter().map(|(name, _)| name));
        filters.check_exclusions(&catalog::schema_names(connection).await?, &names)?;
    }
    let mut hidden = HiddenColumns::load(options, positions);
    if !options.common.streams_changes {
        let warnings = hidden.review(options, connection, tables).await?;
        for _ in positions.signals() {
            tracing::error!("a signal is ignored: snapshot.mode is initial_only");
        }
        let is_resumed = stored.as_ref().is_some_and(|position| !position.in_snapshot);
        let stored = stored.unwrap_or_default();
        return Ok(StartState {
            position: SourceOffset {
                finished: stored.finished,
                keyless: stored.keyless,
                ..SourceOffset::default()
            },
            is_resumed,
            publication: Publication::default(),
            hidden,
            warnings,
            pending_offsets,
            notices: Vec::new(),
        });
    }
    let is_repair_requested = positions.signals().any(|(_, signal)| signal["type"] == "mend");
    let slot = server::find_slot(connection, &options.slot).await?;
    let history = server::history(address).await?;
    let current = server::publication(connection, &options.publication, tables).await?;
    if let (Some(position), Some(before), Some(current)) = (&mut stored, &mut before, &current) {
        gap::follow_upgrade(position, before, current, &history, slot);
    }
    // An unfinished snapshot of Debezium, or one without a slot, has no position to go on from.
    let can_resume = |position: &SourceOffset| {
        !position.in_snapshot || (position.lineage.is_some() && position.visible.is_some())
    };
    let resumed = stored.filter(can_resume).map(|position| {
        let position = gap::resume(position, &history, slot)?;
        Ok((
            position,
            removed(options, before.as_ref(), current.as_ref(), tables)?,
        ))
    });
    if let Some(resumed) = &resumed {
        check_gap(options, resumed, is_repair_requested)?;
    }
    if matches!(resumed, Some(Err(Gap::OtherServer))) {
        hidden.forget_ids();
    }
    let warnings = hidden.review(options, connection, tables).await?;
    hidden.store(options, &mut pending_offsets);
    if let Some(before) = &before {
        check_restrictions(options, before, current.as_ref(), tables)?;
    }
    // Drop the old slot first, so that after a crash at any later step the next task still finds a gap. A connector
    // that has only taken a snapshot has no old slot: a slot of that name belongs to another client, and may have all
    // changes.
    let has_failed = matches!(resumed, Some(Err(gap)) if gap != Gap::NoSlot);
    let is_useless = matches!(slot, SlotState::Lost(_)) || (slot != SlotState::Missing && has_failed);
    if is_useless {
        server::drop_slot(connection, &options.slot).await?;
    }
    if let Outcome::Postponed(reason) = locks::set_identities(connection, options, tables).await? {
        return Err(ConnectError::Unavailable(reason));
    }
    // An error counts only if it is about the current tables.
    let prepared = publication::prepare(connection, options, tables, is_repair_requested).await;
    if let Err(error) = prepared {
        let counts = are_tables_unchanged(options, connection, tables)
            .await
            .unwrap_or(true);
        return Err(if counts { error } else { tables_changed_error() });
    }
    let mut publication = server::publication(connection, &options.publication, tables)
        .await?
        .unwrap_or_default();
    publication.lists = Some(options.common.filters.lists);
    if !are_tables_unchanged(options, connection, tables).await? {
        return Err(tables_changed_error());
    }
    let with_gap = match &resumed {
        Some(Ok((_, removed))) => Vec::from_iter(removed),
        Some(Err(_)) => Vec::from_iter(tables.iter().map(|(_, table)| table)),
        None => Vec::new(),
    };
    let notice = |table| options.common.naming.stale_rows(table, MISSED_CHANGES);
    let mut notices = Vec::from_iter(with_gap.into_iter().map(notice));
    let copies_always = settings.text("snapshot.mode").eq_ignore_ascii_case("always");
    let keeps_rows = resumed.as_ref().is_some_and(|resumed| {
        resumed
            .as_ref()
            .is_ok_and(|(position, _)| position.in_snapshot || !copies_always)
    });
    let (mut position, is_resumed) = match resumed {
        Some(Ok((mut position, removed))) if position.in_snapshot && options.common.has_snapshot => {
            // A finished table may have gained rows that are not in the log, such as those of an attached partition.
            let is_unchanged = before.as_ref().is_some_and(|before| {
                before.tables == publication.tables && before.partitions == publication.partitions
            });
            if let Some(before) = &before {
                publication.incomplete = publication.listed_again(before).into_iter().collect();
                publication.incomplete.extend(&before.incomplete);
                if before.has_all_inserts {
                    // The log has a new table's inserts without their updates, so they must not follow its rows.
                    let progress = &mut position.progress;
                    unlogged_rows::queue_snapshots(
                        options,
                        connection,
                        before,
                        &mut publication,
                        tables,
                        &[],
                        progress,
                    )
                    .await?;
                }
            }
            if !removed.is_empty() || !is_unchanged {
                position.finished = FinishedTables::default();
            }
            (position, false)
        }
        Some(Ok((mut position, removed))) if !copies_always => {
            position.in_snapshot = false;
            removed
                .iter()
                .for_each(|table| position.progress.add(table, None));
            if let Some(before) = &before {
                publication.repaired_lsn = before.repaired_lsn;
                publication.strays.clone_from(&before.strays);
                if is_repair_requested {
                    publication.repaired_lsn = server::flushed_lsn(connection).await?;
                    position.keyless.clear_warning();
                } else {
                    check_successors(options, before, &publication, tables)?;
                    publication.add_differences(before);
                }
                let progress = &mut position.progress;
                unlogged_rows::queue_snapshots(
                    options,
                    connection,
                    before,
                    &mut publication,
                    tables,
                    &[],
                    progress,
                )
                .await?;
                let listed_late = listed_after(options, positions, position.confirmable_lsn());
                for (id, table) in tables.iter().filter(|(id, _)| listed_late.contains(id)) {
                    publication.incomplete.insert(*id);
                    if options.common.has_snapshot && options.common.snapshots_all_rows(table) {
                        position.progress.add(table, None);
                    }
                }
            }
            (position, true)
        }
        _ => {
            let mut snapshot_lsn = None;
            let commit_lsn = match slot {
                SlotState::Ready(lsn) if !is_useless => lsn,
                _ => {
                    let lsn = server::create_slot(connection, &options.slot, settings.flag("slot.failover"))
                        .await?;
                    snapshot_lsn = Some(server::lsn_before_slot(connection, &options.slot).await?);
                    lsn
                }
            };
            (
                SourceOffset {
                    commit_lsn,
                    snapshot_lsn,
                    lineage: Some(history.lineage),
                    ..SourceOffset::default()
                },
                false,
            )
        }
    };
    if let Some(before) = &before {
        publication.note_gone(before);
        notices.extend(find_stale_rows(options, before, &publication, tables));
    }
    // A whole snapshot has the present values of all rows.
    let none = Publication::default();
    let earlier = before.as_ref().filter(|_| keeps_rows).unwrap_or(&none);
    let mut migrations =
        Migrations::find(options, connection, &hidden, earlier, &mut publication, tables).await?;
    if let Some(offset) = positions.get(&options.publication_partition()) {
        upgrade::add_migrations(
            options,
            connection,
            offset,
            &publication,
            tables,
            is_repair_requested,
            &mut migrations,
        )
        .await?;
    }
    if keeps_rows {
        let progress = &mut position.progress;
        let queued = migrations.queue_snapshots(
            options,
            connection,
            &mut hidden,
            &mut publication,
            tables,
            progress,
        );
        notices.extend(queued.await?);
    }
    apply(options, positions, tables, &mut position.progress).await;
    clear_copied(&mut publication, tables, &position.progress);
    pending_offsets.set(options.publication_partition(), publication.to_json());
    Ok(StartState {
        position,
        is_resumed,
        publication,
        hidden,
        warnings,
        pending_offsets,
        notices,
    })
}

/// The tables that release 0.5.0 has listed after this position. Until then, the log has their inserts without their updates.
fn listed_after(options: &PostgresOptions, positions: &SourceOffsets, lsn: u64) -> Vec<u32> {
    let stored = positions.get(&options.publication_partition());
    let listed = stored.and_then(|stored| serde_json::from_str(stored["lsn_listed"].as_str()?).ok());
    let listed: BTreeMap<u32, u64> = listed.unwrap_or_default();
    let later = listed.into_iter().filter(|(_, listed_lsn)| *listed_lsn > lsn);
    later.map(|(id, _)| id).collect()
}

/// Ends the warnings about the values of those tables whose rows are all going to be read again.
fn clear_copied(publication: &mut Publication, tables: &[(u32, TableId)], progress: &IncrementalProgress) {
    let is_queued = |table: &TableId| {
        let mut queued = progress.tables.iter();
        queued
            .any(|copying| copying.filter.is_none() && copying.after.is_empty() && copying.table() == *table)
    };
    let is_copied = |id: &u32| {
        tables
            .iter()
            .any(|(other, table)| other == id && is_queued(table))
    };
    publication.outdated.retain(|id| !is_copied(id));
    publication.placeholders.retain(|id, _| !is_copied(id));
}

/// Fails on a gap, unless it is to be repaired.
fn check_gap(
    options: &PostgresOptions,
    resumed: &Result<(SourceOffset, Vec<TableId>), Gap>,
    is_repair_requested: bool,
) -> Result<(), ConnectError> {
    let repairs = is_repair_requested || options.common.repairs_automatically;
    match resumed {
        Err(gap) if !repairs => Err(ConnectError::Refused(options.describe_gap(*gap))),
        Ok((_, removed)) if !repairs && !removed.is_empty() => {
            Err(ConnectError::Refused(options.describe_removed(removed)))
        }
        Err(gap) => {
            let gap = gap.describe(&options.slot, &options.publication);
            tracing::warn!("{gap}: the connector begins again");
            Ok(())
        }
        Ok(_) => Ok(()),
    }
}

/// Brings the list of incremental snapshots up to date with the settings and the signals.
async fn apply(
    options: &PostgresOptions,
    positions: &SourceOffsets,
    tables: &[(u32, TableId)],
    progress: &mut IncrementalProgress,
) {
    progress
        .tables
        .retain(|table| options.common.filters.table(&table.schema, &table.name));
    let tables: Vec<TableId> = tables.iter().map(|(_, table)| table.clone()).collect();
    // One at a time: the patterns of each may take megabytes.
    for (_, signal) in positions.signals() {
        progress.take(signal.clone(), &tables).await;
    }
}

/// The result of [`check_publication`].
pub(crate) struct PublicationCheck {
    pub publication: Publication,
    /// The captured tables.
    pub tables: Vec<(u32, TableId)>,
    /// The notices of stale rows.
    pub notices: Vec<Record>,
    /// What a change of the publication waits for.
    pub obstacle: Option<String>,
}

/// Checks the publication while a task runs. New tables are added to a publication that the connector manages, and to
/// `progress`. The misnamed changes that it has handled are removed from `strays`. While a migration is in the way, the
/// result is the state `before`.
pub(crate) async fn check_publication(
    options: &PostgresOptions,
    connection: &mut Connection,
    before: &Publication,
    strays: &mut Vec<MisnamedChange>,
    progress: &mut IncrementalProgress,
) -> Result<PublicationCheck, ConnectError> {
    // The log has a commit before the catalog shows it.
    let visible = server::visible(connection).await?;
    let tables = server::tables(connection, options).await?;
    let postponed = |obstacle| PublicationCheck {
        publication: before.clone(),
        tables: tables.clone(),
        notices: Vec::new(),
        obstacle,
    };
    let current = server::publication(connection, &options.publication, &tables).await?;
    let has_changed = current
        .as_ref()
        .is_some_and(|current| current.tables != before.tables || current.others != before.others);
    if has_changed && !are_tables_unchanged(options, connection, &tables).await? {
        return Ok(postponed(None));
    }
    let problem = match removed(options, Some(before), current.as_ref(), &tables) {
        Ok(removed) if removed.is_empty() => None,
        Ok(removed) => Some(options.describe_removed(&removed)),
        Err(gap) => Some(options.describe_gap(gap)),
    };
    if let Some(problem) = problem {
        return Err(match options.common.repairs_automatically {
            true => ConnectError::Unavailable(problem),
            false => ConnectError::Refused(problem),
        });
    }
    check_restrictions(options, before, current.as_ref(), &tables)?;
    let mut current = current.unwrap_or_default();
    if options.manages(&current) || current.is_for_all_tables {
        // Their identities decide which publication they belong in, or whether they take updates.
        let new = tables.iter().filter(|(id, _)| !before.tables.contains_key(id));
        let mut outcome = locks::set_identities(connection, options, &Vec::from_iter(new.cloned())).await?;
        if options.manages(&current) && matches!(outcome, Outcome::Done | Outcome::Unneeded) {
            outcome = publication::update(connection, options, &current, &tables).await?;
        }
        match outcome {
            Outcome::Unneeded => {}
            Outcome::Postponed(reason) => return Ok(postponed(Some(reason))),
            Outcome::Done => {
                let updated = server::publication(connection, &options.publication, &tables).await?;
                let is_settled = are_tables_unchanged(options, connection, &tables).await?;
                let Some(updated) = updated.filter(|_| is_settled) else {
                    return Ok(postponed(None));
                };
                current = updated;
            }
        }
    }
    (current.lists, current.repaired_lsn) = (before.lists, before.repaired_lsn);
    current.add_differences(before);
    check_successors(options, before, &current, &tables)?;
    let due: Vec<MisnamedChange> = strays
        .extract_if(.., |stray| visible.has_seen(stray.xid, 0))
        .collect();
    current.strays.clone_from(strays);
    unlogged_rows::queue_snapshots(options, connection, before, &mut current, &tables, &due, progress)
        .await?;
    clear_copied(&mut current, &tables, progress);
    current.note_gone(before);
    let notices = find_stale_rows(options, before, &current, &tables);
    Ok(PublicationCheck {
        publication: current,
        tables,
        notices,
        obstacle: None,
    })
}

/// A notice for each table that has lost rows since `before`. A truncate event before its snapshot ends the alarm, but
/// that snapshot may never come.
fn find_stale_rows(
    options: &PostgresOptions,
    before: &Publication,
    current: &Publication,
    tables: &[(u32, TableId)],
) -> Vec<Record> {
    let naming = &options.common.naming;
    let listed_again = current.listed_again(before);
    let has_other_partitions = current.partitions != before.partitions;
    let notice = |(id, table): &(u32, TableId)| {
        let name = *current.names.get(id)?;
        let is_replaced = before.names.get(id) != Some(&name)
            && (before.gone.contains(&name) || before.has_predecessor(*id, &table.plain()));
        match is_replaced {
            true if naming.skips("t") => Some(naming.stale_rows(table, SKIPPED_TRUNCATION)),
            true => Some(naming.stale_rows(table, REPLACED_TABLE)),
            false if has_other_partitions && current.has_lost_partition(before, *id) => {
                Some(naming.stale_rows(table, LOST_PARTITIONS))
            }
            false if listed_again.contains(id) => Some(naming.stale_rows(table, MISSED_CHANGES)),
            _ => None,
        }
    };
    // A partition with a topic of its own takes all rows of that topic with it.
    let partitions = before.partition_names.iter();
    let dropped =
        partitions.filter(|(id, _)| !current.tables.contains_key(id) && before.lists == current.lists);
    let of_partition = |(_, (schema, name)): (&u32, &(String, String))| {
        let table = TableId {
            schema: schema.clone(),
            name: name.clone(),
        };
        naming.stale_rows(&table, LOST_PARTITIONS)
    };
    tables
        .iter()
        .filter_map(notice)
        .chain(dropped.map(of_partition))
        .collect()
}

/// Refuses to publish a table again that had a column list or a row filter. The connector would publish all of it.
fn check_restrictions(
    options: &PostgresOptions,
    before: &Publication,
    current: Option<&Publication>,
    tables: &[(u32, TableId)],
) -> Result<(), ConnectError> {
    // Without lists, a publication that the connector does not manage determines the captured tables.
    if current.is_some_and(|current| !options.manages(current) && options.common.filters.is_all()) {
        return Ok(());
    }
    let was_restricted = |id: &u32, table: &TableId| {
        let name = digest(&table.plain());
        before
            .restrictions
            .as_ref()
            .is_some_and(|all| all.contains_key(id))
            || before.all_restricted_names().any(|other| other == name)
    };
    let is_published = |id: &u32| current.is_some_and(|current| current.tables.contains_key(id));
    match tables
        .iter()
        .find(|(id, table)| !is_published(id) && was_restricted(id, table))
    {
        None => Ok(()),
        Some((_, table)) => Err(ConnectError::Refused(format!(
            "the publication {} had a column list or a row filter for {}, and no longer has that table. Publish it yourself \
             with those, and restart the task",
            options.publication,
            table.plain()
        ))),
    }
}

/// Whether the captured tables are still these. If a migration came between two queries, the publication only seems to
/// lack a table, and its name would be forgotten.
async fn are_tables_unchanged(
    options: &PostgresOptions,
    connection: &mut Connection,
    tables: &[(u32, TableId)],
) -> Result<bool, ConnectError> {
    Ok(server::tables(connection, options).await? == tables)
}

/// Refuses a table that has replaced a captured one, and is in no publication that the connector may change.
fn check_successors(
    options: &PostgresOptions,
    before: &Publication,
    current: &Publication,
    tables: &[(u32, TableId)],
) -> Result<(), ConnectError> {
    let lost = tables.iter().filter(|(id, table)| {
        !current.tables.contains_key(id) && before.has_predecessor(*id, &table.plain())
    });
    let lost: Vec<&TableId> = lost.map(|(_, table)| table).collect();
    if lost.is_empty() || options.is_filtered || options.manages(current) {
        return Ok(());
    }
    Err(ConnectError::Refused(format!(
        "{} was replaced by a table that is not published, so its changes are missing. Run {} and restart the task",
        Vec::from_iter(lost.iter().map(|table| table.plain())).join(", "),
        publication::addition(&options.publication, &lost)
    )))
}

/// The tables that the settings ask for, and that have been out of the publication.
fn removed(
    options: &PostgresOptions,
    before: Option<&Publication>,
    current: Option<&Publication>,
    tables: &[(u32, TableId)],
) -> Result<Vec<TableId>, Gap> {
    let current = current.ok_or(Gap::PublicationDropped)?;
    let before = before.unwrap_or(current);
    if before.id != current.id || (before.inserts_id.is_some() && before.inserts_id != current.inserts_id) {
        return Err(Gap::PublicationDropped);
    }
    let removed = current.removed_since(before);
    let removed = tables
        .iter()
        .filter(|(id, _)| removed.contains(id) && !options.common.filters.is_all());
    Ok(removed.map(|(_, table)| table.clone()).collect())
}
