//! [`ChangeProcessor`]: turns binlog events into records, and tracks the binlog position and the tables' definitions. Pure.
//!
//! Invariant: an event is processed either completely or not at all, so the position always matches the records so far.

mod statements;
mod unknown_tables;
mod unlogged_values;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{SourceOffsets, TaskWarning};
use klamm_connect_runtime::data::{Record, Value};
use klamm_connect_runtime::topic_warnings::missed_changes;
use serde_json::Value as Json;

use super::byte_reader::{ByteReader, ParseResult, text};
use super::catalog::Catalog;
use super::charset::{CharsetDecoder, Collations};
use super::definition::{TableDefinition, chunk_key};
use super::event::{BinlogCoordinates, Event, QueryEvent, kind};
use super::group::{EventGroup, GroupOutcome, TransactionBoundary};
use super::lookups::{DefinitionLookup, ServerLookups};
use super::options::MySqlOptions;
use super::position::{RowCounts, SourceOffset, is_before};
use super::rows::{Cell, Operation, RawValue, RowsEvent, table_id};
use super::schema_change::SchemaChanges;
use super::sql::Dialect;
use super::statement::Statement;
use super::table::{CapturedTable, NAME_AT, SourceInfo};
use super::table_map::{TableMap, name_of, names};
use crate::cdc::incremental::IncrementalSnapshot;
use crate::cdc::signal;
use crate::cdc::transactions::{Transaction, TransactionMonitor};
use crate::jdbc::TableId;

/// How many tables' maps are remembered, and how many warnings.
const LAYOUTS_MAX: usize = 20_000;
const WARNINGS_MAX: usize = 20;

/// Decodes the server's statements and table names, by its SQL dialect and its collations.
#[derive(Clone, Default)]
pub(crate) struct SqlDecoder {
    pub dialect: Dialect,
    pub collations: Collations,
}

impl SqlDecoder {
    fn charset(&self, collation: u16) -> &str {
        self.collations.get(&collation).map_or("", String::as_str)
    }

    /// Returns the text of a statement and its parsed form; `None` if it is only a transaction boundary.
    pub(crate) fn read(&self, query: &QueryEvent<'_>) -> Option<(String, Statement)> {
        if TransactionBoundary::parse(&query.sql).is_some() {
            return None;
        }
        let sql = match CharsetDecoder::for_charset(self.charset(query.collations.0)).decode(&query.sql) {
            Some(sql) => sql.into_owned(),
            None => text(&query.sql),
        };
        let statement = Statement::parse(
            &sql,
            &text(query.database),
            Dialect {
                sql_mode: query.sql_mode,
                ..self.dialect
            },
        );
        Some((sql, statement))
    }

    /// The table in the bytes of [`name_of`].
    pub(crate) fn table(&self, name: &[u8]) -> ParseResult<TableId> {
        let (database, table) = names(name)?;
        Ok(TableId {
            schema: self.dialect.folded(&database),
            name: self.dialect.folded(&table),
        })
    }
}

/// Why an event was not processed.
pub(crate) enum EventError {
    /// The caller has to query the server for a table's definition. With `needs_proof`, it must be the definition at
    /// this binlog position.
    Undefined {
        table: TableId,
        needs_proof: bool,
    },
    /// The same for a table that a statement copies or may have altered. The user need not have any right to it.
    UndefinedInStatement(TableId),
    /// The caller has to query the server for a table's status.
    Unidentified(TableId),
    /// A table's columns are not known until a later statement. `has_key` is `None` if the table is gone.
    UnknownColumns {
        table: TableId,
        has_key: Option<bool>,
        problem: String,
    },
    /// A statement writes rows that are not logged. The caller has to query the server whether it can affect captured
    /// tables.
    UnloggedWrite {
        targets: Vec<TableId>,
        calls: BTreeSet<String>,
    },
    /// Changes of these tables cannot be read. An empty list means any table.
    Gap(Vec<TableId>, String),
    Failed(ConnectError),
}

impl From<ConnectError> for EventError {
    fn from(error: ConnectError) -> EventError {
        EventError::Failed(error)
    }
}

impl From<String> for EventError {
    fn from(problem: String) -> EventError {
        EventError::Gap(Vec::new(), format!("an event cannot be read: {problem}"))
    }
}

/// A table, with the layout of its rows in the binlog.
struct RowLayout {
    table: CapturedTable,
    /// See [`TableDefinition::version_end`].
    version_end: Option<usize>,
    plain: String,
    definition: Arc<TableDefinition>,
    map: TableMap,
}

#[derive(Default)]
pub(crate) struct ChangeProcessor {
    pub position: SourceOffset,
    pub catalog: Catalog,
    pub sql_decoder: SqlDecoder,
    pub origin: SourceInfo,
    /// The end of the last group with rows that this task has read.
    pub committed: BinlogCoordinates,
    /// The incremental snapshot. Rows that change are removed from its window, since the binlog has the full rows.
    pub incremental: IncrementalSnapshot,
    /// New rows of the table for signals.
    pub signals: Vec<Json>,
    /// The notices of stale rows for the task's first poll, or for the end of the current group.
    pub notices: Vec<Record>,
    /// All tables and databases that the user could see when the task started.
    pub visible_tables: Vec<TableId>,
    /// The digest of the catalog that the patterns for hidden columns were last checked against.
    reviewed: Option<u32>,
    /// The captured databases in which the user may not see every table.
    pub partly_visible: Vec<String>,
    /// A cache by the name in a table map: the rest of that map's bytes, and its layout; `None` for a table that is not
    /// captured.
    layouts: HashMap<Vec<u8>, (Bytes, Option<Arc<RowLayout>>)>,
    /// The layouts by the table ids of the current group.
    ids: BTreeMap<u64, Option<Arc<RowLayout>>>,
    /// The tables whose changes are skipped until the next DDL statement, since a snapshot replaces them.
    skipping: BTreeSet<TableId>,
    transactions: Option<TransactionMonitor>,
    schema_changes: Option<SchemaChanges>,
    /// The current group, if there is one: its id, the rows read so far, and the rows that had been committed before.
    id: Option<String>,
    counts: RowCounts,
    passed: RowCounts,
    /// Where the current group begins.
    group_start: Option<BinlogCoordinates>,
    /// The events and rows to skip according to a Debezium offset, and the index of the event that it counts from.
    skips: Option<(u64, u64)>,
    begin_index: u64,
    /// Where the group begins that commits the current XA transaction. Its rows count as changed there.
    commit_pos: Option<u64>,
    committed_us: Option<i64>,
}

impl ChangeProcessor {
    pub(crate) fn new(
        options: &MySqlOptions,
        position: SourceOffset,
        catalog: Catalog,
        sql_decoder: SqlDecoder,
    ) -> ChangeProcessor {
        ChangeProcessor {
            transactions: options
                .common
                .transactions
                .as_deref()
                .map(|topic| TransactionMonitor::new(topic.into(), NAME_AT)),
            schema_changes: SchemaChanges::new(options),
            position,
            catalog,
            sql_decoder,
            ..ChangeProcessor::default()
        }
    }

    /// The position after the records so far, and the definitions that have changed.
    pub(crate) fn positions(&mut self, options: &MySqlOptions) -> SourceOffsets {
        // The records stay in the topic, so this warning has to outlast a restart.
        if let Some(warning) = options.common.naming.inexact_key_warning.get() {
            self.warn(warning.clone());
        }
        if let Some(id) = &self.id {
            for (table, count) in &self.counts {
                let to_stored = self
                    .position
                    .notes
                    .begun
                    .entry(id.clone())
                    .or_default()
                    .entry(table.clone())
                    .or_default();
                *to_stored = (*count).max(*to_stored);
            }
        }
        let mut positions = SourceOffsets::default();
        self.catalog.take_changes(&options.prefix, &mut positions);
        self.catalog.store_hidden(options, &mut positions);
        positions.set(
            options.common.partition.clone(),
            self.position.to_json(self.catalog.digest()),
        );
        positions
    }

    /// Begins a group. Its events may be those of an XA transaction that it commits, which are in `rows`.
    pub(crate) fn begin(&mut self, group: &EventGroup, rows: &EventGroup) {
        let id = group.id();
        self.origin.gtid = group.gtid.as_ref().map(|_| id.as_str().into());
        self.passed = self.position.notes.begun.get(&id).cloned().unwrap_or_default();
        let at = &self.position.binlog.at;
        self.skips = self
            .position
            .skips
            .filter(|_| at.file == rows.start.file && at.pos == rows.begin.1);
        (self.id, self.begin_index, self.committed_us) = (Some(id), rows.begin.0, group.committed_us);
        (self.origin.thread, self.origin.query) = (rows.thread, None);
        (self.origin.at, self.origin.row) = (group.start.clone(), 0);
        self.commit_pos = (rows.start != group.start).then_some(group.start.pos);
        self.group_start = Some(group.start.clone());
        self.ids.clear();
        if self.layouts.len() > LAYOUTS_MAX {
            self.layouts.clear();
        }
    }

    /// Advances the position past a group.
    pub(crate) fn end(&mut self, group: &EventGroup, records: &mut Vec<Record>) {
        records.append(&mut self.notices);
        if !self.position.notes.begun.is_empty() {
            self.position.notes.begun.remove(&group.id());
        }
        if let (Some(id), Some(transactions)) = (self.id.take(), &mut self.transactions) {
            records.extend(transactions.end(&Transaction {
                id: id.into(),
                committed_us: self.origin.committed_us,
            }));
        }
        let binlog = &mut self.position.binlog;
        match (&mut binlog.gtids, &group.gtid) {
            (Some(gtids), Some(gtid)) => gtids.add(gtid),
            // MySQL has switched GTIDs off, so they no longer tell the position.
            (Some(_), None) if !self.sql_decoder.dialect.is_mariadb => binlog.gtids = None,
            _ => {}
        }
        binlog.at = group.end.clone();
        self.group_start = None;
        self.position
            .keyless
            .retain_views(|view| is_before(&group.end, Some(view)));
        if self.counts.keys().any(|table| !table.is_empty()) && group.outcome == GroupOutcome::Commit {
            self.committed = group.end.clone();
        }
        self.counts.clear();
        (self.position.skips, self.position.seconds) = (None, self.origin.committed_us / 1_000_000);
    }

    /// Whether a snapshot has read a table in a view that has the current group.
    fn is_in_later_view(&self, table: &TableId) -> bool {
        let view = self.position.keyless.view_of(&table.schema, &table.name);
        self.group_start
            .as_ref()
            .is_some_and(|start| is_before(start, view))
    }

    /// Call this when a table's changes are to be skipped from now on.
    pub(crate) fn forget_layouts(&mut self) {
        self.layouts.clear();
    }

    /// The warnings that are stored with the offsets.
    pub(crate) fn warnings(&self) -> Vec<TaskWarning> {
        let notes = &self.position.notes;
        let missed = notes.missed_changes.iter().map(|table| missed_changes(table));
        let plain = notes
            .warnings
            .iter()
            .cloned()
            .chain(self.position.keyless.warning());
        missed.chain(plain.map(TaskWarning::from)).collect()
    }

    pub(crate) fn warn(&mut self, warning: String) {
        Self::store_warning(&mut self.position.notes.warnings, warning);
    }

    fn store_warning(warnings: &mut Vec<String>, warning: String) {
        if !warnings.contains(&warning) {
            tracing::warn!("{warning}");
            warnings.push(warning);
            warnings.drain(..warnings.len().saturating_sub(WARNINGS_MAX));
        }
    }

    /// Processes event number `index` of a group. `lookups` has the results that earlier errors for this event have
    /// requested.
    pub(crate) fn event(
        &mut self,
        options: &MySqlOptions,
        (event, index): (&Event, u64),
        lookups: &ServerLookups,
        records: &mut Vec<Record>,
    ) -> Result<(), EventError> {
        // The events of a compressed or an XA transaction share one position, so their rows are numbered through.
        let pos = self.commit_pos.unwrap_or(event.pos);
        if std::mem::replace(&mut self.origin.at.pos, pos) != pos {
            self.origin.row = 0;
        }
        self.origin.server_id = event.server_id;
        self.origin.committed_us = self.committed_us.unwrap_or(i64::from(event.seconds) * 1_000_000);
        match event.kind {
            kind::TABLE_MAP => {
                // If the map is skipped, its rows are too.
                self.ids.insert(table_id(event)?, None);
                let layout = self.layout(options, &event.body, lookups)?;
                self.ids.insert(table_id(event)?, layout);
            }
            kind::ROWS_QUERY if options.has_queries => {
                self.origin.query = event.body.get(1..).map(|sql| text(sql).into())
            }
            kind::ANNOTATION if options.has_queries => self.origin.query = Some(text(&event.body).into()),
            // Debezium is not sent this event, and does not count it.
            kind::ANNOTATION => self.begin_index += 1,
            rows if kind::has_rows(rows) => {
                let layout = self
                    .ids
                    .get(&table_id(event)?)
                    .ok_or_else(|| "its table map is missing".to_owned())?;
                if let Some(layout) = layout.clone() {
                    let from = records.len();
                    let taken = self.rows(options, &layout, (event, index), records);
                    records.truncate(if taken.is_ok() { records.len() } else { from });
                    taken?;
                }
            }
            statement if kind::is_statement(statement) => self.statement(options, event, lookups, records)?,
            kind::GTID
            | kind::ANONYMOUS
            | kind::TAGGED_GTID
            | kind::MARIADB_GTID
            | kind::XID
            | kind::XA_PREPARE
            | kind::ROWS_QUERY => {}
            kind::INCIDENT => {
                return Err(EventError::Gap(
                    Vec::new(),
                    "the server says that it could not log some changes".to_owned(),
                ));
            }
            other if kind::is_context(other) || event.is_ignorable() => {}
            other => {
                return Err(EventError::Gap(
                    Vec::new(),
                    format!("an event has the unknown kind {other}, which may be a change"),
                ));
            }
        }
        Ok(())
    }

    fn layout(
        &mut self,
        options: &MySqlOptions,
        body: &Bytes,
        lookups: &ServerLookups,
    ) -> Result<Option<Arc<RowLayout>>, EventError> {
        let key = name_of(body)?;
        match self.layouts.get(key) {
            Some((known, layout)) if layout.is_none() || *known == body[8..] => return Ok(layout.clone()),
            _ => {}
        }
        let name = self.sql_decoder.table(key)?;
        let mut layout = None;
        if options.captures(&name) {
            // The result is not cached, since the stream will pass the view.
            if self.is_in_later_view(&name) {
                return Ok(None);
            }
            let map = TableMap::parse(
                body,
                self.sql_decoder.dialect.is_mariadb,
                &self.sql_decoder.collations,
            );
            let map = map.map_err(|problem| {
                EventError::Gap(
                    vec![name.clone()],
                    format!("the map of {} cannot be read: {problem}", name.plain()),
                )
            })?;
            if self.is_skipping(&name) {
                return Ok(None);
            }
            let is_new = !self.catalog.has(&name);
            let definition = self.define(options, &name, &map, lookups.definitions.get(&name));
            if is_new && !matches!(definition, Err(EventError::Undefined { .. })) {
                self.adopt(options, &name);
            }
            let definition = definition?;
            self.position.notes.empty_topics.remove(&name.plain());
            if definition.sequence {
                return Ok(None);
            }
            if self.awaits_blocking_snapshot(options, &name, &definition) {
                // The group counts as one with rows, so that the snapshot waits until it is visible.
                self.counts.entry(name.plain()).or_default();
                for copying in &mut self.position.progress.tables {
                    copying.has_skipped |= copying.is_mandatory && copying.table() == name;
                }
                return Ok(None);
            }
            if self.reviewed != Some(self.catalog.digest()) {
                self.catalog
                    .hidden
                    .review(options, self.catalog.defined_tables(), None)?;
                self.reviewed = Some(self.catalog.digest());
            }
            layout = Some(Arc::new(RowLayout {
                table: CapturedTable::new(options, &self.catalog.hidden, &name, &definition)?,
                version_end: definition.version_end(),
                plain: name.plain(),
                definition,
                map,
            }));
        }
        self.layouts
            .insert(key.to_vec(), (Bytes::copy_from_slice(&body[8..]), layout.clone()));
        Ok(layout)
    }

    /// Finds the definition that fits a table map: the catalog's, or the one in the map itself, or the server's.
    fn define(
        &mut self,
        options: &MySqlOptions,
        name: &TableId,
        map: &TableMap,
        lookup: Option<&DefinitionLookup>,
    ) -> Result<Arc<TableDefinition>, EventError> {
        let known = self.catalog.get(name).cloned();
        let found = match (&known, lookup) {
            (Some(known), _) if known.sequence || map.fits(known) => Some(TableDefinition::clone(known)),
            (Some(known), _) if map.has_names() => map.definition(known),
            (_, None) => {
                return Err(EventError::Undefined {
                    table: name.clone(),
                    needs_proof: !map.has_names(),
                });
            }
            (_, Some(lookup)) if map.has_names() => {
                map.definition(lookup.definition.as_ref().unwrap_or(&TableDefinition::default()))
            }
            (_, Some(lookup)) => lookup
                .definition
                .clone()
                .filter(|found| lookup.is_proven && map.fits(found)),
        };
        let Some(mut found) = found else {
            let shown = lookup.and_then(|lookup| lookup.definition.as_ref());
            // No later statement is known that would end the skipping of such a table's changes.
            if map.has_names() {
                let problem = format!(
                    "the log describes a column of {} in a way that cannot be read, such as labels of ENUM or SET in a \
                     character set that is not supported",
                    name.plain()
                );
                return Err(EventError::Gap(vec![name.clone()], problem));
            }
            let why = match lookup.is_some_and(|lookup| lookup.is_proven && lookup.definition.is_some()) {
                true => "its rows do not fit the definition that the server has",
                false => "it has been altered since, or the user may not read it",
            };
            let problem = format!(
                "the columns of {} are not known: the log does not name them, and {why}. With SET GLOBAL \
                 binlog_row_metadata = FULL, the log names the columns of all later changes",
                name.plain()
            );
            return Err(match lookup.is_some_and(|lookup| lookup.is_proven) {
                true => EventError::Gap(vec![name.clone()], problem),
                false => EventError::UnknownColumns {
                    table: name.clone(),
                    has_key: shown.map(|definition| !chunk_key(definition).is_empty()),
                    problem,
                },
            });
        };
        // Whether TIMESTAMP allows NULL depends on settings that the statement does not show.
        for (column, logged) in found.columns.iter_mut().zip(&map.columns) {
            column.required = logged.is_required;
        }
        Ok(known.filter(|known| **known == found).unwrap_or_else(|| {
            let found = Arc::new(found);
            self.catalog.set(options, name, Some(Arc::clone(&found)));
            found
        }))
    }

    fn rows(
        &mut self,
        options: &MySqlOptions,
        layout: &RowLayout,
        (event, index): (&Event, u64),
        records: &mut Vec<Record>,
    ) -> Result<(), EventError> {
        let (table, plain) = (&layout.table, &layout.plain);
        let unreadable = |problem: String| {
            EventError::Gap(
                vec![table.name.clone()],
                format!("rows of {plain} cannot be read: {problem}"),
            )
        };
        let rows = RowsEvent::parse(event, layout.map.columns.len()).map_err(unreadable)?;
        let (mut input, mut images) = (ByteReader(&rows.images), [Vec::new(), Vec::new()]);
        let (mut count, passed) = (
            self.counts.get(plain).copied().unwrap_or(0),
            self.passed.get(plain).copied().unwrap_or(0),
        );
        let first_row = self.origin.row;
        let mut signals = Vec::new();
        let has_signals = options.common.has_signal_table
            && options
                .common
                .filters
                .has_signals(&table.name.schema, &table.name.name);
        while !input.0.is_empty() {
            rows.next(&mut input, &layout.map.columns, &mut images)
                .map_err(unreadable)?;
            if let Some(at) = table.used().find(|at| {
                images
                    .iter()
                    .any(|image| image.get(*at) == Some(&RawValue::Absent))
            }) {
                return Err(unreadable(format!(
                    "they lack the column {}, since a client has set binlog_row_image to MINIMAL or NOBLOB. It has to be FULL",
                    table.columns[at].name
                )));
            }
            count += 1;
            let binlog = (
                index.saturating_sub(self.begin_index),
                self.origin.row - first_row,
            );
            let is_committed = count <= passed || self.skips.is_some_and(|skips| binlog < skips);
            let operation = match layout.version_end {
                None => Some(rows.operation),
                Some(at) => operation_on_current_row(rows.operation, &images, at),
            };
            if let Some(operation) = operation.filter(|_| !is_committed || self.transactions.is_some()) {
                let cell = |image: usize, at: usize| {
                    Cell::of_log(
                        images[image][at],
                        &rows.images,
                        &layout.map.columns[at],
                        &table.columns[at],
                        table.decoders[at],
                    )
                };
                let from = records.len();
                self.row(options, table, operation, &cell, records)?;
                self.count(records, from);
                records.truncate(if is_committed { from } else { records.len() });
                if has_signals && !is_committed && operation == Operation::Insert && table.columns.len() >= 3
                {
                    let [id, kind, data] = [0, 1, 2].map(|at| match cell(0, at) {
                        Ok(Cell::Plain(Value::String(text))) if !text.is_empty() => text,
                        _ => "null".into(),
                    });
                    signals.extend(signal::signal_from_row([&id, &kind, &data]));
                }
            }
            self.origin.row += 1;
        }
        self.counts.insert(plain.clone(), count);
        self.signals.append(&mut signals);
        Ok(())
    }

    /// `cell` gives a column of the row's first or second image.
    fn row(
        &mut self,
        options: &MySqlOptions,
        table: &CapturedTable,
        operation: Operation,
        cell: &dyn Fn(usize, usize) -> ParseResult<Cell>,
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        let (first, second) = (&|at| cell(0, at), &|at| cell(1, at));
        let (stamp, from) = (self.origin.stamp(options, &table.names), records.len());
        let skips = |op| options.common.naming.skips(op);
        match operation {
            Operation::Insert if !skips("c") => records.push(table.record("c", first, stamp)?),
            Operation::Delete if !skips("d") => {
                table
                    .envelope
                    .delete(table.key(first)?, table.row(first)?, stamp, records)
            }
            Operation::Update => {
                let keys = (Some(table.key(first)?), table.key(second)?);
                table
                    .envelope
                    .update(keys, &|_| table.row(first), &|| table.row(second), stamp, records)?;
            }
            _ => {}
        }
        if records.len() > from && self.incremental.waiting() == Some(&table.name) {
            self.incremental.deduplicate(&table.identify(first));
            if operation == Operation::Update {
                self.incremental.deduplicate(&table.identify(second));
            }
        }
        Ok(())
    }

    /// Numbers the records from index `from` on within their transaction.
    fn count(&mut self, records: &mut Vec<Record>, from: usize) {
        if let (Some(transactions), Some(id)) = (&mut self.transactions, &self.id) {
            transactions.count(
                &Transaction {
                    id: id.as_str().into(),
                    committed_us: self.origin.committed_us,
                },
                records,
                from,
            );
        }
    }
}

/// What a change does to the rows that queries see in a table with system versioning. The log also has the rows of its
/// history, and a deletion is an update that ends a version. `at` is the column with that end.
fn operation_on_current_row(
    logged: Operation,
    images: &[Vec<RawValue<'_>>; 2],
    at: usize,
) -> Option<Operation> {
    // A current row ends with the last microsecond of TIMESTAMP: in 2038, or from MariaDB 11.5 on in 2106.
    let is_current = |image: &[RawValue<'_>]| {
        matches!(
            image.get(at),
            Some(RawValue::Whole([0x7f | 0xff, 0xff, 0xff, 0xff, 0x0f, 0x42, 0x3f]))
        )
    };
    let is_ended = logged == Operation::Update && !is_current(&images[1]);
    is_current(&images[0]).then_some(if is_ended { Operation::Delete } else { logged })
}

/// The gap that results when the binlog has a statement instead of its rows. The statement's text may contain values
/// that masks hide.
pub(crate) fn unlogged_write_gap(tables: Vec<TableId>) -> EventError {
    let which = tables
        .first()
        .map_or("captured tables".to_owned(), TableId::plain);
    let problem = format!(
        "a statement that may change {which} is logged without its rows, since a client has set binlog_format to \
         STATEMENT or MIXED. It has to be ROW"
    );
    EventError::Gap(tables, problem)
}
