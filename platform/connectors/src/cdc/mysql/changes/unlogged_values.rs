//! Changes of captured tables that the log has no rows for: those of a migration, and those through a MERGE table. Pure.

use std::sync::Arc;

use klamm_connect_runtime::topic_warnings::{REWRITTEN_KEYS, REWRITTEN_VALUES};

use super::super::definition::{Alteration, TableDefinition};
use super::super::options::{MySqlOptions, originals};
use super::super::rewrite::{Migration, OldValues, keeps_rows_of_any_table};
use super::super::sql::Dialect;
use super::super::statement::Statement;
use super::super::table::CapturedTable;
use super::ChangeProcessor;
use crate::jdbc::TableId;

/// A captured table that a statement migrates, with its definition before that.
pub(super) struct MigratedTable {
    name: TableId,
    before: Option<Arc<TableDefinition>>,
}

impl ChangeProcessor {
    /// The tables that a statement will alter, or replace by the copy of gh-ost or pt-online-schema-change.
    pub(super) fn migrated_tables(&self, statement: &Statement) -> Vec<MigratedTable> {
        let originals = |copy| originals(copy, &["_gho", "_new"]);
        let mut renames = statement.renames();
        renames.retain(|(from, to)| originals(from).any(|original| original == **to));
        let altered = match statement {
            // Those tools alter their copy while it is empty.
            Statement::Alter { .. } => statement
                .changes_in_place()
                .find(|table| originals(table).next().is_none()),
            _ => None,
        };
        let tables = renames.into_iter().map(|(_, to)| to).chain(altered);
        let migrated = |name: &TableId| MigratedTable {
            name: name.clone(),
            before: self.catalog.get(name).cloned(),
        };
        tables
            .filter(|name| self.catalog.has(name))
            .map(migrated)
            .collect()
    }

    /// Queues a snapshot of a table, or warns, unless a statement is known to keep its rows and keys. Call this after
    /// applying the statement. If that `is_uncertain`, it may have been about a temporary table.
    pub(super) fn check_migration(
        &mut self,
        options: &MySqlOptions,
        MigratedTable { name, before }: MigratedTable,
        statement: &Statement,
        dialect: Dialect,
        is_uncertain: bool,
    ) {
        let alterations = match statement {
            Statement::Alter { alterations, .. } => alterations.as_deref(),
            _ => Some(&[][..]),
        };
        if self.is_in_later_view(&name) {
            return;
        }
        let after = self.catalog.get(&name).cloned();
        let is_recognized = alterations.is_some_and(|parts| !parts.contains(&Alteration::Unrecognized));
        if let (Some(before), Some(after), Some(alterations)) = (&before, &after, alterations) {
            let migration = Migration {
                before,
                after,
                alterations,
                dialect,
            };
            self.check_columns(options, &name, &migration);
            if is_recognized {
                return;
            }
        }
        if alterations.is_some_and(keeps_rows_of_any_table) || self.position.progress.awaits_snapshot(&name) {
            return;
        }
        let outcome = match !is_uncertain && options.common.allows_snapshot(&name) {
            true => {
                self.position.progress.add(&name, None);
                "The table gets a snapshot if it has a key, but rows that it has lost stay in the topic"
            }
            false => "If it has changed values, the topic lacks them: send execute-snapshot",
        };
        self.warn(format!(
            "a migration of {} was not understood. {outcome}",
            name.plain()
        ));
    }

    fn check_columns(&mut self, options: &MySqlOptions, name: &TableId, migration: &Migration<'_>) {
        let after = migration.after;
        let Ok(table) = CapturedTable::new(options, &self.catalog.hidden, name, after) else {
            return;
        };
        let has_other_key = self.check_key(options, name, migration.before, &table);
        let key = table.key_names();
        let is_key = |at: &usize| key.contains(&&*after.columns[*at].name);
        let rekeyed = table
            .used()
            .find(|at| is_key(at) && (has_other_key || migration.changes_form(*at, options.modes.mapping)));
        // The columns of the key come first.
        let changed = rekeyed.or_else(|| {
            table
                .used()
                .find(|at| migration.old_values(*at) != OldValues::Kept)
        });
        let remembered = migration.remembered();
        if remembered != *after {
            self.catalog.set(options, name, Some(Arc::new(remembered)));
        }
        let Some(at) = changed else { return };
        let column = format!("{}.{}", name.plain(), after.columns[at].name);
        let common = &options.common;
        let is_keyless = !table.has_keys() && self.catalog.hidden.chunk_key(options, name, after).is_empty();
        if is_keyless
            && common.allows_snapshot(name)
            && !common.naming.skips("t")
            && self.has_exact_views(options)
        {
            self.require_snapshot(options, name, true);
            // Its changes are skipped until then.
            return self.forget_layouts();
        }
        if is_keyless || !common.allows_snapshot(name) {
            let has_wrong_values = table
                .used()
                .any(|at| migration.old_values(at) == OldValues::Unknown);
            if has_wrong_values && !self.position.progress.awaits_first_snapshot(name) {
                self.notices
                    .push(common.naming.stale_rows(name, REWRITTEN_VALUES));
            }
            return Self::store_warning(
                &mut self.position.notes.missed_changes,
                format!(
                    "{}: a migration may have changed the values of {column}. The table has no key, or the \
                 settings allow no snapshot of it",
                    name.plain()
                ),
            );
        }
        // A truncate event empties the copies of the table, so a change that is only possible gets none.
        let truncates = rekeyed.is_some() && !options.common.naming.skips("t");
        if is_key(&at) && !truncates && !has_other_key {
            self.warn(format!(
                "a migration may have changed the values of {column}, which is in the key. The table gets a snapshot, but \
                 records under former keys stay in the topic"
            ));
        }
        if truncates {
            self.require_snapshot(options, name, true);
        } else if !self.position.progress.awaits_snapshot(name) {
            // It is not mandatory: the next migration may drop the key, which must not fail the task.
            tracing::info!(
                "a migration may have changed the values of {column}, so the table gets a snapshot"
            );
            self.position.progress.add(name, None);
        }
    }

    /// Warns if a migration has given the records of a table other keys: no later change replaces or deletes the earlier
    /// records. Returns whether the keys have other fields.
    fn check_key(
        &mut self,
        options: &MySqlOptions,
        name: &TableId,
        before: &TableDefinition,
        table: &CapturedTable,
    ) -> bool {
        let Ok(old) = CapturedTable::new(options, &self.catalog.hidden, name, before) else {
            return false;
        };
        let (plain, old_key) = (name.plain(), old.key_names().join(", "));
        let has_other_fields = old.key_names() != table.key_names();
        if has_other_fields && old_key.is_empty() {
            self.warn(format!(
                "{plain} has got a key. Its earlier records stay in the topic without one, even after their rows are \
                 changed or deleted"
            ));
        } else if has_other_fields {
            let naming = &options.common.naming;
            if naming.skips("t") && !self.position.progress.awaits_first_snapshot(name) {
                self.notices.push(naming.stale_rows(name, REWRITTEN_KEYS));
            }
            self.warn(format!(
                "the key of {plain} is no longer ({old_key}). Its earlier records stay in the topic under that key, even \
                 after their rows are changed or deleted"
            ));
        } else if options.has_key_schemas && old.key_schemas() != table.key_schemas() {
            // The rows and their keys' values are the same, so a snapshot would tell a copy nothing.
            self.warn(format!(
                "the key ({old_key}) of {plain} has another schema, so the same row has other bytes as its key. Compaction \
                 keeps its earlier records, even after the row is deleted, and its later ones may go to another partition"
            ));
        }
        has_other_fields
    }

    /// Warns about a MERGE table. The log has a change only under the name that its statement has used, and does not
    /// tell which member has the row.
    pub(crate) fn check_merge_table(&mut self, options: &MySqlOptions, table: &TableId, members: &[TableId]) {
        if !members.is_empty() && members.iter().chain([table]).any(|table| options.captures(table)) {
            self.warn(format!(
                "{} is a MERGE table of {:.300}. A change is only in the topic of the table that its statement names, so \
                 capture the tables that the application writes to",
                table.plain(),
                Vec::from_iter(members.iter().map(TableId::plain)).join(", ")
            ));
        }
    }
}
