//! Queues snapshots of the rows that the log lacks: those of a table that is new to its topic, and of an attached partition.

use klamm_connect_runtime::ConnectError;

use super::gap::{MisnamedChange, Publication};
use super::options::PostgresOptions;
use super::server;
use crate::cdc::filters::digest;
use crate::cdc::signal::{IncrementalProgress, TableSnapshot};
use crate::jdbc::TableId;
use crate::postgres::Connection;

/// Queues a snapshot of each table whose rows have not all come from the log since `before`. `strays` are the misnamed
/// changes that the catalog shows by now.
pub(crate) async fn queue_snapshots(
    options: &PostgresOptions,
    connection: &mut Connection,
    before: &Publication,
    current: &mut Publication,
    tables: &[(u32, TableId)],
    strays: &[MisnamedChange],
    progress: &mut IncrementalProgress,
) -> Result<(), ConnectError> {
    // With `no_data`, the user wants no old rows of the tables that the user adds.
    let is_added_by_user = !(options.is_filtered || options.manages(before)) || before.lists != current.lists;
    let listed_again = current.listed_again(before);
    for (id, table) in tables {
        let name = table.plain();
        if !current.tables.contains_key(id) || options.common.filters.has_signals(&table.schema, &table.name)
        {
            continue;
        }
        let may_copy = options.common.has_snapshot && options.common.snapshots_all_rows(table);
        if listed_again.contains(id) && may_copy {
            progress.add(table, None);
        }
        let is_unknown = !before.tables.contains_key(id);
        let own_changes = strays
            .iter()
            .chain(&current.strays)
            .filter(|stray| stray.table == *id);
        let own_changes = Vec::from_iter(own_changes.copied());
        // Without a key, a snapshot would repeat the inserts, all of which the log has.
        let keeps_inserts = is_unknown
            && before.has_all_inserts
            && before.lists == current.lists
            && !before.leaves_out(*id)
            && !before.has_predecessor(*id, &name)
            && !server::has_key(connection, *id).await?;
        let lacks_first_changes = is_unknown
            && (own_changes.iter().any(|change| change.is_skipped)
                || before.has_all_inserts
                    && current.is_for_all_tables
                    && !keeps_inserts
                    && !server::has_changes_from_creation(connection, current.inserts_id, *id).await?);
        let is_new = lacks_first_changes || (!keeps_inserts && current.is_newly_captured(before, *id, &name));
        if keeps_inserts && !is_new && current.has_all_inserts && !current.inserts_only.contains(id) {
            current.incomplete.insert(*id);
        }
        // Its own rows came under another name, or those of another table under its name.
        let own_name = digest(&name);
        let is_astray = |stray: &&MisnamedChange| (stray.table == *id) != (stray.name == own_name);
        let missed: Vec<MisnamedChange> = strays.iter().filter(is_astray).copied().collect();
        let missed_lsn = missed.iter().map(|stray| stray.commit_lsn).max();
        // The topic has the rows of a table that was dropped before the last check.
        let needs_truncation = before.gone.contains(&own_name) && !options.common.naming.skips("t");
        if !is_new && missed_lsn.is_none() {
            // The log has its rows, but they follow the old ones. Without a key, it lacks nothing.
            if needs_truncation && options.common.snapshots_all_rows(table) {
                progress.tables.push_back(TableSnapshot {
                    replaces: true,
                    ..TableSnapshot::of(table)
                });
            } else if is_unknown && may_copy {
                // It may have been UNLOGGED until a rewrite.
                let rows = server::rewritten_rows(connection, *id).await?;
                progress
                    .tables
                    .extend(rows.map(|rows| rewritten_rows_snapshot(table, rows)));
            }
            for partition in current.new_partitions(before, *id) {
                let was_standalone = before.leaves_out(partition);
                snapshot_attached_partition(options, connection, table, partition, was_standalone, progress)
                    .await?;
            }
            continue;
        }
        let replaces = before.has_predecessor(*id, &name) || missed.iter().any(|stray| stray.table != *id);
        let passes_filters =
            options.common.has_snapshot || !is_added_by_user || replaces || missed_lsn.is_some();
        if !passes_filters || !options.common.snapshots_all_rows(table) {
            tracing::warn!(
                "the table {name} is new to its topic, and the settings for snapshots leave its rows out"
            );
            continue;
        }
        tracing::info!("the table {name} is new to its topic, and gets a snapshot");
        let is_first = (lacks_first_changes || options.manages(current))
            && !replaces
            && before.has_unused_topic(*id, &name)
            && own_changes.iter().all(|change| change.is_skipped);
        if is_first {
            progress.require_first_snapshot(table, false);
        } else if is_new || missed_lsn >= Some(before.repaired_lsn) {
            progress.require_snapshot(table, replaces || needs_truncation);
        } else {
            progress.add(table, None);
        }
    }
    Ok(())
}

fn rewritten_rows_snapshot(table: &TableId, rows: String) -> TableSnapshot {
    TableSnapshot {
        filter: Some(rows),
        is_mandatory: true,
        ..TableSnapshot::of(table)
    }
}

/// Queues a snapshot of a table's new partition if it was attached, since the log has no changes for its rows. Many
/// programs attach an empty table at once, so the snapshot is mandatory only if `was_standalone`: the partition was a
/// standalone table at the last check.
async fn snapshot_attached_partition(
    options: &PostgresOptions,
    connection: &mut Connection,
    table: &TableId,
    partition: u32,
    was_standalone: bool,
    progress: &mut IncrementalProgress,
) -> Result<(), ConnectError> {
    let Some(condition) = server::attached_rows(connection, partition).await? else {
        return Ok(());
    };
    let name = table.plain();
    if options.common.has_snapshot && options.common.snapshots_all_rows(table) {
        tracing::info!("a partition was attached to {name}, and gets a snapshot: {condition}");
        progress.tables.push_back(TableSnapshot {
            filter: Some(condition),
            is_mandatory: was_standalone,
            ..TableSnapshot::of(table)
        });
    } else {
        tracing::warn!(
            "a partition was attached to {name}, and the settings for snapshots leave its rows out"
        );
    }
    Ok(())
}
