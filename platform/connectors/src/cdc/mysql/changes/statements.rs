//! What the statements in the binlog do to the catalog and to the topics. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::Record;
use klamm_connect_runtime::topic_warnings::{
    EMPTIED, LOST_PARTITIONS, REWRITTEN_KEYS, SKIPPED_TRUNCATION, skipped_truncation,
};

use super::super::byte_reader::text;
use super::super::catalog::{StatementContext, TableEffect};
use super::super::definition::TableDefinition;
use super::super::event::{Event, QueryEvent};
use super::super::lookups::{ServerLookups, TableStatus};
use super::super::options::{BUILT_IN, MySqlOptions, originals};
use super::super::position::is_before;
use super::super::schema_change::SchemaChanges;
use super::super::sql::Dialect;
use super::super::statement::{Statement, TableContent, merged_tables};
use super::super::table::{CapturedTable, shared};
use super::{ChangeProcessor, EventError, RowLayout, unlogged_write_gap};
use crate::jdbc::TableId;

/// How long after the start of its CREATE a new table has its creation time, at most.
const CREATE_MAX_S: u64 = 3;

/// What the server knows about the tables of a DDL statement, and the catalog does not.
#[derive(Default)]
struct ServerFacts {
    /// The definition that CREATE TABLE ... LIKE has copied.
    template: Option<Arc<TableDefinition>>,
    /// The captured tables that the statement shows to exist, although the catalog lacks them.
    existing: Vec<TableId>,
    /// The table of a CREATE ... IF NOT EXISTS, if the server cannot tell whether it existed before.
    maybe_existing: Option<TableId>,
    /// The names that belong to views. RENAME TABLE also renames those.
    views: Vec<TableId>,
}

fn status<'a>(lookups: &'a ServerLookups, table: &TableId) -> Result<&'a TableStatus, EventError> {
    let found = lookups.statuses.get(table);
    found.ok_or_else(|| EventError::Unidentified(table.clone()))
}

/// A table's definition just after the current statement. `None` if the server does not show the table, or if
/// a later statement may have changed it. The error asks the caller to look the table up and to try again.
fn proven_definition<'a>(
    lookups: &'a ServerLookups,
    table: &TableId,
) -> Result<Option<&'a TableDefinition>, EventError> {
    let lookup = lookups.definitions.get(table);
    let lookup = lookup.ok_or_else(|| EventError::UndefinedInStatement(table.clone()))?;
    Ok(lookup.definition.as_ref().filter(|_| lookup.is_proven))
}

impl ChangeProcessor {
    pub(super) fn statement(
        &mut self,
        options: &MySqlOptions,
        event: &Event,
        lookups: &ServerLookups,
        records: &mut Vec<Record>,
    ) -> Result<(), EventError> {
        let query = QueryEvent::parse(event)?;
        let Some((sql, mut statement)) = self.sql_decoder.read(&query) else {
            return Ok(());
        };
        match statement {
            Statement::Harmless => {
                self.position.notes.add_synced_copy(&sql);
                return Ok(());
            }
            Statement::CreateTemporary => {
                self.position.notes.add_temporary_table_session(query.thread);
                return Ok(());
            }
            Statement::Unknown => return Err(unlogged_write_gap(Vec::new())),
            Statement::Write { targets, calls } => return self.unlogged_write(options, targets, calls),
            // After a restart, older servers log this for each MEMORY table, whatever `binlog_format` is.
            Statement::DeleteAll(table) => {
                let (status, is_captured) = (status(lookups, &table)?, options.captures(&table));
                if !status.is_in_memory && (status.exists || !is_captured) {
                    return self.unlogged_write(options, vec![table], BTreeSet::new());
                }
                statement = Statement::Truncate(table);
            }
            _ => {}
        }
        let count = self.counts.get("").map_or(1, |count| count + 1);
        if self.passed.get("").is_none_or(|passed| count > *passed) {
            let facts = self.server_facts(options, &statement, event.seconds, lookups)?;
            let is_uncertain = query.has_failed
                || (event.is_of_session()
                    && self.may_concern_temporary_table(query.thread, &statement, lookups)?);
            if let Statement::Create { table, .. } = &statement {
                // The triggers were for an earlier table of this name, whose migration was cancelled.
                self.position.notes.take_synced_copy(table);
            }
            let migrated = self.migrated_tables(&statement);
            for effect in self.apply(options, &statement, (query.collations.1, is_uncertain), facts) {
                self.effect(options, &sql, effect.clone(), records)?;
                if let Some(emptied) = self.handle_replacement(options, effect, records) {
                    self.effect(options, &sql, emptied, records)?;
                }
            }
            let dialect = Dialect {
                sql_mode: query.sql_mode,
                ..self.sql_decoder.dialect
            };
            for table in migrated {
                self.check_migration(options, table, &statement, dialect, is_uncertain);
            }
            if let Statement::Create { table, .. } | Statement::Alter { table, .. } = &statement {
                self.check_merge_table(
                    options,
                    table,
                    &merged_tables(&sql, &text(query.database), dialect),
                );
            }
        }
        self.counts.insert(String::new(), count);
        Ok(())
    }

    /// Whether a statement that the binlog flags as dependent on its session may be about a temporary table
    /// that hides a real one. `thread` is the id of that session.
    ///
    /// A session whose `binlog_format` is ROW logs no statement about a temporary table. Any other session
    /// has logged its CREATE TEMPORARY TABLE, but perhaps before the connector began. So an ALTER TABLE is
    /// also in doubt if the real table does not have the columns and the key that the statement would give
    /// it.
    fn may_concern_temporary_table(
        &self,
        thread: u32,
        statement: &Statement,
        lookups: &ServerLookups,
    ) -> Result<bool, EventError> {
        if self.position.notes.temporary_table_sessions.contains(&thread) {
            return Ok(true);
        }
        let Statement::Alter {
            table,
            alterations: Some(alterations),
            ..
        } = statement
        else {
            return Ok(false);
        };
        let Some(expected) = self.catalog.altered(table, alterations) else {
            return Ok(false);
        };
        let is_confirmed = |shown: &TableDefinition| {
            let mut pairs = shown.columns.iter().zip(&expected.columns);
            shown.columns.len() == expected.columns.len()
                && pairs.all(|(one, other)| one.reads_like(other))
                && shown.identity() == expected.identity()
        };
        Ok(!proven_definition(lookups, table)?.is_none_or(is_confirmed))
    }

    /// Checks a statement that writes rows which are not in the log.
    fn unlogged_write(
        &self,
        options: &MySqlOptions,
        targets: Vec<TableId>,
        calls: BTreeSet<String>,
    ) -> Result<(), EventError> {
        let is_captured =
            |table: &&TableId| self.catalog.has(table) || (targets.len() == 1 && options.captures(table));
        let captured: Vec<TableId> = targets.iter().filter(is_captured).cloned().collect();
        match targets
            .iter()
            .all(|table| BUILT_IN.contains(&table.schema.as_str()))
        {
            true => Ok(()),
            false if captured.is_empty() => Err(EventError::UnloggedWrite { targets, calls }),
            false => Err(unlogged_write_gap(captured)),
        }
    }

    /// Requests the lookups that a statement needs. It began at `seconds` since 1970.
    fn server_facts(
        &self,
        options: &MySqlOptions,
        statement: &Statement,
        seconds: u32,
        lookups: &ServerLookups,
    ) -> Result<ServerFacts, EventError> {
        let is_unknown = |table: &TableId| options.captures(table) && !self.catalog.has(table);
        let mut facts = ServerFacts::default();
        facts.existing.extend(
            statement
                .changes_in_place()
                .filter(|table| is_unknown(table))
                .cloned(),
        );
        for (from, to) in statement.renames() {
            if options.captures(to) && self.catalog.get(from).is_none() && status(lookups, to)?.is_view {
                facts.views.push(to.clone());
            }
        }
        let Statement::Create {
            table,
            if_absent,
            content,
            ..
        } = statement
        else {
            return Ok(facts);
        };
        if *if_absent && !is_unknown(table) {
            return Ok(facts);
        }
        if *if_absent {
            // The statement is logged even if it had no effect. The times of files may lag behind the clock.
            let status = status(lookups, table)?;
            if status.is_view {
                facts.views.push(table.clone());
            } else if status
                .created_s
                .is_some_and(|created| created + 1 < u64::from(seconds))
            {
                facts.existing.push(table.clone());
            } else if status.exists
                && status
                    .created_s
                    .is_none_or(|created| created > u64::from(seconds) + CREATE_MAX_S)
            {
                // A later rebuild has replaced the creation time.
                facts.maybe_existing = Some(table.clone());
            }
        }
        if let TableContent::Like(template) = content
            && self.catalog.get(template).is_none()
            && (options.captures(table) || options.captures(template))
        {
            facts.template = proven_definition(lookups, template)?.cloned().map(Arc::new);
        }
        Ok(facts)
    }

    /// Applies a DDL statement to the catalog, and returns its effects on captured tables.
    fn apply(
        &mut self,
        options: &MySqlOptions,
        statement: &Statement,
        (collation, is_uncertain): (u16, bool),
        facts: ServerFacts,
    ) -> Vec<TableEffect> {
        self.skipping.clear();
        facts.existing.iter().for_each(|table| self.adopt(options, table));
        let mut renamed: Vec<&TableId> = statement.renames().into_iter().map(|(from, _)| from).collect();
        renamed.retain(|table| options.captures(table) && !self.catalog.has(table));
        let context = StatementContext {
            charset: self.sql_decoder.charset(collation),
            is_uncertain,
            template: facts.template,
        };
        let ended = self.catalog.ended_by(statement);
        let mut effects = self.catalog.apply(options, statement, &context);
        facts.views.iter().for_each(|view| self.catalog.remove(view));
        if let Some(table) = &facts.maybe_existing {
            self.snapshot_in_doubt(options, table);
        }
        // A name may have been used only within the statement.
        effects.retain(|effect| match effect {
            TableEffect::Filled { table, .. } => self.catalog.has(table),
            effect => !facts.views.contains(effect.table()),
        });
        // A migration's copy gets no snapshot, although the table that it replaces has had none.
        renamed.retain(|table| self.catalog.has(table));
        renamed.iter().for_each(|table| self.adopt(options, table));
        ended.iter().for_each(|table| self.position.notes.add_gone(table));
        let is_current = |layout: &RowLayout| {
            self.catalog
                .get(&layout.table.name)
                .is_some_and(|known| Arc::ptr_eq(known, &layout.definition))
        };
        self.layouts
            .retain(|_, (_, layout)| layout.as_deref().is_none_or(is_current));
        effects
    }

    /// Handles the rows in a topic whose table was replaced by another of the same name. Call this after applying the
    /// effect itself. Returns the effect that removes those rows, if one is needed.
    fn handle_replacement(
        &mut self,
        options: &MySqlOptions,
        effect: TableEffect,
        records: &mut Vec<Record>,
    ) -> Option<TableEffect> {
        let (table, plain) = (effect.table().clone(), effect.table().plain());
        let is_of_tool = |table: &TableId, ends: &[&str]| {
            table.name.starts_with('_') && ends.iter().any(|end| table.name.ends_with(end))
        };
        let from = match effect {
            TableEffect::Defined(_, "CREATE") => None,
            TableEffect::Filled { from: Some(from), .. } => Some(from),
            _ => return None,
        };
        let had_rows = self.position.notes.take_gone(&table);
        if !table.name.is_empty() && (from.is_none() || !had_rows) {
            self.mark_topic_empty(&table);
        }
        let copies = &self.position.progress.tables;
        let is_copied = copies
            .iter()
            .any(|copying| copying.replaces && copying.table() == table);
        match from {
            Some(from) if is_of_tool(&from, &["_gho", "_new"]) && !is_copied => self.warn(format!(
                "{plain} was replaced by {}, which is taken for a migration's copy with the same rows. If its rows \
                 differ, the topic lacks that difference: empty the copies, and send the signal execute-snapshot",
                from.plain()
            )),
            None if had_rows && !options.common.naming.skips("t") => return Some(TableEffect::Truncated(table)),
            None if had_rows && !is_of_tool(&table, &["_gho", "_ghc", "_new", "_del"]) => {
                records.push(options.common.naming.stale_rows(&table, SKIPPED_TRUNCATION));
                self.warn(format!(
                    "the table {plain} was created again, and the rows of its predecessor stay in the topic; with \
                     skipped.operations=none, a truncate event removes such rows"
                ));
            }
            _ => {}
        }
        None
    }

    /// Queues a snapshot of a table that has received rows which were not logged under its name.
    fn handle_filled_table(&mut self, options: &MySqlOptions, table: &TableId, from: Option<&TableId>) {
        // gh-ost and pt-online-schema-change have kept their copy equal to the table that it replaces. A snapshot that is
        // older than the swap may have read that copy, unfinished. People use the ending `_new` too, so that needs triggers.
        let is_copy = from.is_some_and(|from| {
            let is_named = |ending| originals(from, &[ending]).any(|original| original == *table);
            is_named("_gho") || (is_named("_new") && self.position.notes.take_synced_copy(from))
        });
        let is_early = is_before(
            &self.position.binlog.at,
            self.position.notes.copied_until.as_ref(),
        );
        let name = &table.name;
        let is_retired = name.starts_with('_') && (name.ends_with("_del") || name.ends_with("_old"));
        if is_retired || (is_copy && !is_early) {
            return;
        }
        if from.is_some() && !self.position.notes.is_gone(table) {
            self.require_first_snapshot(options, table, true);
        } else {
            self.require_snapshot(options, table, true);
        }
    }

    fn effect(
        &mut self,
        options: &MySqlOptions,
        sql: &str,
        effect: TableEffect,
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        self.incremental.invalidate(effect.table());
        match effect {
            TableEffect::Defined(name, what) => {
                let definition = self.catalog.get(&name).map(|definition| &**definition);
                let record = |changes: &SchemaChanges| {
                    changes.record(options, &self.origin, sql, (&name, what), definition)
                };
                records.extend(self.schema_changes.as_ref().map(record));
            }
            effect if self.is_in_later_view(effect.table()) => {}
            TableEffect::Filled { table, from } => self.handle_filled_table(options, &table, from.as_ref()),
            TableEffect::Rekeyed(table) => {
                records.push(options.common.naming.stale_rows(&table, REWRITTEN_KEYS))
            }
            TableEffect::Pruned(table) => {
                records.push(options.common.naming.stale_rows(&table, LOST_PARTITIONS));
                self.warn(format!(
                    "partitions of {} were dropped or emptied. The log has no deletions for that, so their rows stay in the topic",
                    table.plain()
                ));
            }
            TableEffect::Truncated(name) if !options.common.naming.skips("t") => {
                let table = CapturedTable::new(
                    options,
                    &self.catalog.hidden,
                    &name,
                    self.catalog
                        .get(&name)
                        .map_or(&TableDefinition::default(), |known| known),
                )?;
                records.push(
                    table
                        .envelope
                        .truncate(self.origin.stamp(options, &shared(&name))),
                );
            }
            TableEffect::Truncated(name) => {
                records.push(options.common.naming.stale_rows(&name, SKIPPED_TRUNCATION));
                // Some applications empty many tables every night, which must not push out the other warnings.
                self.position
                    .notes
                    .warnings
                    .retain(|warning| !warning.starts_with(EMPTIED));
                self.warn(skipped_truncation(&name.plain()));
            }
        }
        Ok(())
    }
}
