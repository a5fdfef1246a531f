//! Tables whose rows or columns the log does not tell, and changes that cannot be read. Pure.
//!
//! 1. A captured table that appears without its CREATE has rows that its topic lacks. It gets a snapshot.
//! 2. Changes that cannot be read are skipped only if a snapshot makes up for them. A snapshot shows no deletions, so
//!    the topic has to be empty, or a truncate event has to precede the snapshot.
//! 3. Otherwise the task fails, until the user requests a repair.
//!
//! A table without a key cannot be read in chunks. Under the condition of rule 2, it gets a blocking snapshot.

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::topic_warnings::REPLACED_TABLE;

use super::super::definition::TableDefinition;
use super::super::options::MySqlOptions;
use super::super::position::is_before;
use super::ChangeProcessor;
use crate::cdc::signal::TableSnapshot;
use crate::jdbc::TableId;

/// How many empty topics are remembered. They are part of every offset.
const EMPTY_TOPICS_MAX: usize = 1000;

impl ChangeProcessor {
    /// Starts to capture a table that was neither in a snapshot nor created in the log (rule 1).
    pub(crate) fn adopt(&mut self, options: &MySqlOptions, table: &TableId) {
        let definition = self.catalog.get(table).cloned();
        self.catalog.set(options, table, definition);
        if self.is_sequence(table) || options.common.filters.has_signals(&table.schema, &table.name) {
            return;
        }
        // The topic still has the rows of a dropped table of this name.
        let had_rows = self.position.notes.take_gone(table);
        let outcome = match options.common.has_snapshot && options.common.snapshots_all_rows(table) {
            true => {
                match had_rows {
                    true => self.require_snapshot(options, table, true),
                    false => self.require_first_snapshot(options, table, false),
                }
                "It gets a snapshot"
            }
            false if had_rows => {
                self.notices
                    .push(options.common.naming.stale_rows(table, REPLACED_TABLE));
                "The settings allow no snapshot of it, so its topic has its predecessor's rows in place of its own"
            }
            false => "The settings allow no snapshot of it, so its topic lacks its earlier rows",
        };
        if !had_rows {
            self.mark_topic_empty(table);
        }
        self.warn(format!(
            "the table {} was not created in the binary log, or was hidden from the user. {outcome}",
            table.plain()
        ));
    }

    /// Starts to capture a table that the user has added to the lists. It may have been in them before.
    pub(crate) fn add_listed(&mut self, options: &MySqlOptions, table: &TableId) {
        let had_rows = self.position.notes.take_gone(table);
        if options.common.has_snapshot && had_rows {
            self.require_snapshot(options, table, true);
        } else if options.common.has_snapshot {
            self.require_first_snapshot(options, table, false);
            self.mark_topic_empty(table);
        } else if had_rows {
            self.notices
                .push(options.common.naming.stale_rows(table, REPLACED_TABLE));
            self.warn(format!(
                "the table {} is captured again. The settings allow no snapshot, so its topic lacks the changes meanwhile",
                table.plain()
            ));
        }
    }

    /// Queues a snapshot of a table that may be older than its CREATE ... IF NOT EXISTS. Most such tables are new and
    /// lack no row, so the snapshot is not mandatory: a table without a key does not fail the task.
    pub(crate) fn snapshot_in_doubt(&mut self, options: &MySqlOptions, table: &TableId) {
        let common = &options.common;
        if self.is_sequence(table) || common.filters.has_signals(&table.schema, &table.name) {
            return;
        }
        let outcome = match common.has_snapshot && common.snapshots_all_rows(table) {
            true => {
                self.position.progress.add(table, None);
                "It gets a snapshot if it has a key"
            }
            false => "The settings allow no snapshot of it",
        };
        self.warn(format!(
            "the table {} may have had rows before its CREATE TABLE IF NOT EXISTS. {outcome}",
            table.plain()
        ));
    }

    /// Notes that the topic of a table with unknown columns has none of its rows.
    pub(crate) fn mark_topic_empty(&mut self, table: &TableId) {
        let empty_topics = &mut self.position.notes.empty_topics;
        if self.catalog.get(table).is_none() && empty_topics.len() < EMPTY_TOPICS_MAX {
            empty_topics.insert(table.plain());
        }
    }

    /// Whether the changes of a table are skipped until its next migration. Its snapshot has to wait for that.
    pub(crate) fn is_skipping(&self, table: &TableId) -> bool {
        self.skipping.contains(table)
    }

    /// Skips the changes of a table whose columns are not known until a later statement (rule 2). `has_key` says
    /// whether the table can be read in chunks; it is `None` if the table is gone.
    ///
    /// # Errors
    /// Those of [`ChangeProcessor::gap`], if no snapshot makes up for the changes.
    pub(crate) fn skip_until_migration(
        &mut self,
        options: &MySqlOptions,
        table: TableId,
        has_key: Option<bool>,
        problem: &str,
    ) -> Result<(), ConnectError> {
        let common = &options.common;
        let is_empty = self.position.notes.empty_topics.contains(&table.plain());
        let makes_up = match has_key {
            Some(has_key) => has_key && (is_empty || !common.naming.skips("t")),
            None => is_empty,
        };
        if !common.allows_snapshot(&table) || !makes_up {
            return self.gap(options, vec![table], problem);
        }
        self.warn(format!(
            "the columns of {} were not known before its migration, so a snapshot replaces its changes up to there. With \
             binlog_row_metadata=FULL, the log names the columns",
            table.plain()
        ));
        self.require_snapshot(options, &table, !is_empty);
        self.skipping.insert(table);
        Ok(())
    }

    /// Accepts a gap if a queued snapshot makes up for it, or if the user has requested a repair. Its tables then get
    /// another snapshot.
    ///
    /// # Errors
    /// Otherwise (rule 3).
    pub(crate) fn gap(
        &mut self,
        options: &MySqlOptions,
        mut tables: Vec<TableId>,
        problem: &str,
    ) -> Result<(), ConnectError> {
        if let [table] = &tables[..]
            && self.position.notes.empty_topics.contains(&table.plain())
            && self.position.progress.awaits_snapshot(table)
        {
            self.incremental.invalidate(table);
            return Ok(());
        }
        let at = &self.origin.at;
        if !is_before(
            &self.position.binlog.at,
            self.position.notes.repairs_until.as_ref(),
        ) {
            return Err(ConnectError::Refused(format!(
                "at {at} of the binary log, {problem}. To skip such changes, and snapshot their tables again: {}",
                options.common.repair_request
            )));
        }
        tracing::warn!("at {at} of the binary log, {problem}. It is skipped, as was requested");
        if tables.is_empty() {
            tables.extend(self.catalog.tables().map(|(name, _)| name.clone()));
        }
        tables
            .iter()
            .for_each(|table| self.require_snapshot(options, table, true));
        Ok(())
    }

    /// Queues a mandatory snapshot of a table whose topic lacks rows.
    pub(crate) fn require_snapshot(&mut self, options: &MySqlOptions, table: &TableId, replaces: bool) {
        let (common, name) = (&options.common, table.plain());
        if self.is_sequence(table) || common.filters.has_signals(&table.schema, &table.name) {
            return;
        }
        if self.is_in_later_view(table) {
            return;
        }
        if !common.snapshots_all_rows(table) {
            self.notices
                .extend(replaces.then(|| common.naming.stale_rows(table, REPLACED_TABLE)));
            return self.warn(format!(
                "the topic of {name} lacks rows, and the settings for snapshots leave them out"
            ));
        }
        tracing::info!("the topic of {name} lacks rows, so the table gets a snapshot");
        if replaces && common.naming.skips("t") {
            self.warn(format!(
                "the table {name} gets another snapshot. Rows that it has lost stay in the topic; with \
                 skipped.operations=none, a truncate event removes them"
            ));
        }
        // This snapshot replaces a queued one of the whole table.
        for copying in &mut self.position.progress.tables {
            copying.is_mandatory |= copying.filter.is_none() && copying.table() == *table;
        }
        self.position.progress.require_snapshot(table, replaces);
        self.incremental.reset();
    }

    /// Like [`ChangeProcessor::require_snapshot`], for a table none of whose rows are in its topic.
    pub(crate) fn require_first_snapshot(&mut self, options: &MySqlOptions, table: &TableId, replaces: bool) {
        self.require_snapshot(options, table, replaces);
        for copying in &mut self.position.progress.tables {
            copying.is_first |= copying.is_mandatory && copying.table() == *table;
        }
    }

    /// Whether a queued snapshot is a blocking one if its table has no key. No row may come twice then, so the snapshot
    /// needs an exact position, and has to make up for all changes before that.
    pub(crate) fn may_block(&self, options: &MySqlOptions, copying: &TableSnapshot) -> bool {
        copying.is_mandatory
            && self.has_exact_views(options)
            && (copying.is_first || (copying.replaces && !options.common.naming.skips("t")))
    }

    /// Whether the settings allow snapshots whose position in the log is exact.
    pub(super) fn has_exact_views(&self, options: &MySqlOptions) -> bool {
        options.common.has_snapshot && (self.sql_decoder.dialect.is_mariadb || options.lock_timeout.is_some())
    }

    /// Whether the changes of a table are skipped, since its blocking snapshot will have them.
    pub(super) fn awaits_blocking_snapshot(
        &self,
        options: &MySqlOptions,
        table: &TableId,
        definition: &TableDefinition,
    ) -> bool {
        let mut queued = self.position.progress.tables.iter();
        self.catalog
            .hidden
            .chunk_key(options, table, definition)
            .is_empty()
            && queued.any(|copying| self.may_block(options, copying) && copying.table() == *table)
            && !self.position.keyless.is_written(&table.plain())
    }

    fn is_sequence(&self, table: &TableId) -> bool {
        self.catalog
            .get(table)
            .is_some_and(|definition| definition.sequence)
    }
}
