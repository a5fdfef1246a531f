//! Compares the tables with their [digests](super::digests), and queues a snapshot of each one whose old rows may read
//! differently. Where none is possible, the copies get a notice of stale rows.

use std::collections::{BTreeMap, BTreeSet};

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::Record;
use klamm_connect_runtime::topic_warnings::{LOST_PARTITIONS, MISSED_CHANGES, REWRITTEN_VALUES};
use klamm_support::clock::unix_us;

use super::catalog::{self, CatalogColumn, EnumLabels};
use super::digests::{Migration, TableDigest, TableDigests};
use super::gap::Publication;
use super::hidden::HiddenColumns;
use super::options::PostgresOptions;
use super::server::{self, ColumnSelection};
use crate::cdc::signal::IncrementalProgress;
use crate::jdbc::TableId;
use crate::postgres::Connection;
use crate::postgres::text_parser::oid;

/// With more tables and partitions, or with more columns and labels, their digests would not fit into an offset.
const TABLES_MAX: usize = 5000;
const COLUMNS_MAX: usize = 40_000;

/// Of how many tables one check reads the lowest key.
const KEY_QUERIES_MAX: usize = 20;

/// What has happened to the captured tables since the last check, by their object ids.
#[derive(Default)]
pub(crate) struct Migrations {
    pub tables: BTreeMap<u32, Migration>,
    /// The notices for truncations that the log lacks.
    pub notices: Vec<Record>,
    pub enums: EnumLabels,
}

impl Migrations {
    /// Gives `current` the present digests, and compares them with those of the state `before`.
    pub(crate) async fn find(
        options: &PostgresOptions,
        connection: &mut Connection,
        hidden: &HiddenColumns,
        before: &Publication,
        current: &mut Publication,
        tables: &[(u32, TableId)],
    ) -> Result<Migrations, ConnectError> {
        let mut found = Migrations::default();
        found.add_restrictions(before, current);
        current.digests = TableDigests::default();
        let partitions = current.partitions.clone().unwrap_or_default();
        let mut stored = Vec::from_iter(current.tables.keys().chain(partitions.keys()).copied());
        stored.truncate(TABLES_MAX);
        // One view, in which a rewrite has changed both the file and the columns, or neither.
        connection
            .run("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
            .await?;
        let files = catalog::files(connection, &stored).await?;
        let columns = catalog::columns(connection, &options.publication, &stored).await?;
        found.enums = EnumLabels::read(connection, &stored).await?;
        connection.run("COMMIT").await?;
        current.digests.set_labels(&found.enums);
        current.digests.labels = std::mem::take(&mut current.digests.labels)
            .into_iter()
            .take(COLUMNS_MAX / 4)
            .collect();
        let names = BTreeMap::from_iter(tables.iter().map(|(id, table)| (*id, table)));
        let mut column_count = current.digests.labels.len();
        let mut moved = BTreeSet::new();
        let mut narrow_keys = Vec::new();
        for (id, mut columns) in columns {
            column_count += columns.len();
            let captured = *partitions.get(&id).unwrap_or(&id);
            let Some(table) = names.get(&captured).filter(|_| column_count <= COLUMNS_MAX) else {
                continue;
            };
            let has_index = columns.iter().any(|column| column.is_key);
            let is_chosen = |column: &CatalogColumn| {
                let name = (column.name.as_ref()).map(|name| format!("{}.{name}", table.plain()));
                name.is_some_and(|name| options.common.key_position(&name).is_some())
            };
            if columns.iter().any(is_chosen) {
                for column in &mut columns {
                    column.is_in_record_key = is_chosen(column);
                    column.is_key |= column.is_in_record_key;
                }
            }
            let mut digest = TableDigest::new(files.get(&id).copied().unwrap_or(0), &columns);
            let is_filtered = current
                .restrictions
                .as_ref()
                .is_some_and(|all| all.get(&id).is_some_and(|own| own.rows != 0));
            // That key gets into the offsets, so it has to be published and not hidden. Only an index finds it quickly.
            let key_columns = || columns.iter().filter(|column| column.is_key);
            let shown_name = |column: &CatalogColumn| {
                let is_shown =
                    column.is_always_sent && !hidden.hides(&options.common.hiding, id, table, column);
                column.name.clone().filter(|_| is_shown)
            };
            let key: Option<Vec<String>> = key_columns().map(shown_name).collect();
            let key = key.filter(|_| has_index && id == captured && digest.file != 0 && !is_filtered);
            if let Some(key) = &key
                && key_columns().any(|column| matches!(column.type_oid, oid::INT2 | oid::INT4))
            {
                narrow_keys.push((id, *table, key.clone()));
            }
            if let Some(known) = before.digests.tables.get(&id) {
                let labels = found.enums.of_table(id);
                let renamed = labels.filter(|(_, id, label)| before.digests.had_other_label(*id, label));
                let is_key = |number| {
                    columns
                        .iter()
                        .any(|column| column.number == number && column.is_key)
                };
                let of_labels = renamed
                    .map(|(number, ..)| Migration::of_values(is_key(number)))
                    .max();
                let mut migration = digest.follow(known, &columns).max(of_labels);
                digest.has_rewritten_key = known.has_rewritten_key || migration == Some(Migration::Rekeyed);
                if migration != Some(Migration::Rekeyed) {
                    digest.lowest_key = known.lowest_key;
                } else if let Some(key) = &key
                    && digest.has_widened_key(known, &columns)
                    && known.lowest_key.is_some()
                    && server::lowest_key(connection, id, table, key, digest.file).await? == known.lowest_key
                {
                    migration = Some(Migration::Rewritten);
                }
                found.add(captured, migration);
                // A migration rewrites all partitions of a table, so one with another file was emptied even beside it.
                let has_moved = digest.has_moved(known) || (id != captured && digest.file != known.file);
                moved.extend(has_moved.then_some(id));
            }
            current.digests.tables.insert(id, digest);
        }
        // The tables take turns, since the row with the lowest key may be deleted.
        let first = usize::try_from(unix_us() / 1000).unwrap_or(0) % narrow_keys.len().max(1);
        narrow_keys.rotate_left(first);
        for (id, table, key) in narrow_keys.into_iter().take(KEY_QUERIES_MAX) {
            if let Some(digest) = current.digests.tables.get_mut(&id) {
                let lowest = server::lowest_key(connection, id, table, &key, digest.file).await?;
                digest.lowest_key = lowest.or(digest.lowest_key);
            }
        }
        for id in moved.iter().copied() {
            let captured = *partitions.get(&id).unwrap_or(&id);
            // The log has the truncation of a whole table, but not that of one of its partitions.
            let is_kept = |(other, of): (&u32, &u32)| {
                *of == captured
                    && !moved.contains(other)
                    && before
                        .digests
                        .tables
                        .get(other)
                        .is_some_and(|known| known.file != 0)
            };
            let is_partial = id != captured && partitions.iter().any(is_kept);
            if (is_partial || current.lacks_truncations)
                && let Some(table) = names.get(&captured)
                && !server::has_rows_from_before_its_file(connection, captured, id).await?
            {
                let cause = if is_partial {
                    LOST_PARTITIONS
                } else {
                    MISSED_CHANGES
                };
                found.notices.push(options.common.naming.stale_rows(table, cause));
            }
        }
        Ok(found)
    }

    pub(crate) fn add(&mut self, table: u32, migration: Option<Migration>) {
        if let Some(migration) = migration.max(self.tables.get(&table).copied()) {
            self.tables.insert(table, migration);
        }
    }

    /// Notes the tables of which the publication has other columns or rows. Another version of PostgreSQL stores the same
    /// filter differently.
    fn add_restrictions(&mut self, before: &Publication, current: &Publication) {
        let Some((then, now)) = before.restrictions.as_ref().zip(current.restrictions.as_ref()) else {
            return;
        };
        let is_same_version =
            before.version.map(|version| version / 10_000) == current.version.map(|version| version / 10_000);
        for id in current.tables.keys().filter(|id| before.tables.contains_key(id)) {
            let [then, now] = [then, now].map(|all| all.get(id).copied().unwrap_or_default());
            self.add(*id, (then.columns != now.columns).then_some(Migration::Filled));
            // Rows that have left the filter stay in the topic.
            let has_other_rows = then.rows != now.rows && is_same_version;
            self.add(
                *id,
                has_other_rows.then_some(if now.rows == 0 {
                    Migration::Filled
                } else {
                    Migration::Rekeyed
                }),
            );
        }
    }

    /// Queues the snapshots, and returns the notices. A table that can have no snapshot becomes `outdated` in `current`.
    pub(crate) async fn queue_snapshots(
        mut self,
        options: &PostgresOptions,
        connection: &mut Connection,
        hidden: &mut HiddenColumns,
        current: &mut Publication,
        tables: &[(u32, TableId)],
        progress: &mut IncrementalProgress,
    ) -> Result<Vec<Record>, ConnectError> {
        let common = &options.common;
        for (id, table) in tables {
            let Some(migration) = self.tables.get(id).copied() else {
                continue;
            };
            if common.filters.has_signals(&table.schema, &table.name) || progress.awaits_first_snapshot(table)
            {
                continue;
            }
            let columns = hidden
                .columns(options, connection, *id, ColumnSelection::Sent)
                .await?;
            if columns.listed.is_empty() {
                continue;
            }
            // Without keys, the rows would count twice unless a truncate event precedes them.
            let has_keys = options.table(table, columns)?.has_keys();
            if common.allows_snapshot(table) && (has_keys || !common.naming.skips("t")) {
                tracing::info!(
                    "a migration may have changed the old rows of {}, which gets a snapshot",
                    table.plain()
                );
                progress.require_snapshot(table, migration == Migration::Rekeyed || !has_keys);
                continue;
            }
            current.outdated.insert(*id);
            if migration > Migration::Filled {
                self.notices
                    .push(common.naming.stale_rows(table, REWRITTEN_VALUES));
            }
        }
        Ok(self.notices)
    }
}
