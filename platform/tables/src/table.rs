//! [`Table`]: the writer of one topic's rows and rejects. It has no thread, clock or socket.
//!
//! One commit has the rows, the rejects, and the offsets up to which both are complete. After any error the table is
//! dropped and opened again, and reading goes on at the committed offsets. That gives exactly once.

mod rewrite;
mod rollback;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use klamm_client::consumer::ConsumedRecord;
use klamm_formats::data::Value;
use klamm_monitoring::account::{Reason, ReasonKind, RecordAccount, RecordPosition};
use klamm_protocol::CollectMap;
use serde::{Deserialize, Serialize};

use crate::checkpoints::Checkpoints;
use crate::column_warnings::column_warnings;
use crate::data_file::ParquetReader;
use crate::debezium::{CUSTOM_PLACEHOLDER_HEADER, ChangeEvent, SUPERSEDED_HEADER, is_unchanged};
use crate::error::TableError;
use crate::head::{TableEnv, TableOwner};
use crate::iceberg::IcebergTable;
use crate::index::{DeletedPositions, Index};
use crate::index_entry::{ExpectedRow, IndexEntry, KeyChange, RowId, id_of};
use crate::key_order::KeyOrder;
use crate::maintenance::{FILE_ROWS, FileSize, to_merge};
use crate::manifest::File;
use crate::row_id::KeyPositions;
use crate::rows::{Mode, RecordTranslator, Registry, RowChange, id_in, kafka_column};
use crate::schema::{Column, Type, set};
use crate::source_check::Coverage;
use crate::state::{Inconsistency, TableState};
use crate::store::Folder;

/// The table's property with its [`Progress`].
const PROGRESS: &str = "klamm.progress";

/// The table's property with its [`TableState`].
const STATE: &str = "klamm.state";

/// Deleted rows leave the current files within this time, if the topic's `max.compaction.lag.ms` is longer.
const PURGE_LAG_MS_MAX: i64 = 7 * 24 * 3_600_000;

/// Changes that wait for old rows are applied once they have this many bytes, or this many of them need an old row.
const PENDING_BYTES_MAX: usize = 8 << 20;
const OLD_ROWS_MAX: usize = 1_000;

/// [`RecordTranslator::rescaled_ids`] are looked up once there are this many, or at the next commit.
const RESCALED_IDS_MAX: usize = 1 << 18;

/// With more small files of deletes, all deletes are written again.
const DELETE_FILES_MAX: usize = 8;

/// Expired files are deleted after this many commits, and at least this often within the retention.
const SWEEP_COMMITS: i64 = 50;
const SWEEPS_IN_RETENTION: i64 = 4;

/// Metadata files stay for this many commits, for readers that have just loaded their names.
const METADATA_FILES_KEPT: i64 = 30;

/// How a table is written.
#[derive(Clone)]
pub(crate) struct Options {
    pub mode: Mode,
    /// Random for each process.
    pub writer: u64,
    pub watch_ms: u64,
    pub retention_ms: i64,
    /// Where the index of keys has its temporary files.
    pub scratch: Option<PathBuf>,
    /// `klamm.table.infer.columns`.
    pub infers_columns: bool,
    /// The state of a table that is created.
    pub first_state: TableState,
}

/// The reason of the records in the table of rejects.
const REJECTED: Reason = Reason::lost("rejected", "they do not fit the table");

const MESSAGE: Reason = Reason::meant("message", "messages of logical decoding have no row");

/// How far a table has read its topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Progress {
    /// The next offset of each partition.
    pub offsets: Vec<i64>,
    /// The leader epoch of the last batch of each partition; -1 if it is unknown.
    pub epochs: Vec<i32>,
    /// Offsets that retention deleted before the table had them.
    pub missed: i64,
    /// Offsets that the table has, and that the topic has lost.
    pub rewound: i64,
    /// When one of these two last rose.
    pub diverged_ms: i64,
    /// Whether values have schemas; `None` before the first value.
    pub is_typed: Option<bool>,
    /// Whether a schema's id in front of a key counts; `None` before the first such key.
    pub has_key_ids: Option<bool>,
    pub key_places: KeyPositions,
    /// Those of the missed offsets that compaction may have removed, with tombstones among them.
    pub compacted: i64,
    /// [`Table::caught_up_ms`] at the last commit.
    pub caught_up_ms: i64,
    /// Its records, since the table began to count them.
    pub account: RecordAccount,
}

/// A change that waits until the old rows of some keys are read.
struct PendingChange {
    id: RowId,
    expected: ExpectedRow,
    row: Option<Vec<Value>>,
    unchanged: Vec<usize>,
    /// Whether a later record deletes or replaces the row, so that it needs no value for those columns.
    is_superseded: bool,
}

pub(crate) struct Table {
    options: Options,
    pub owner: TableOwner,
    pub rows: IcebergTable,
    pub rejects: IcebergTable,
    /// Includes the records since the last commit. The caller updates it.
    pub progress: Progress,
    pub committed: Progress,
    /// When the table last had all of its topic, or was created. The caller updates it.
    pub caught_up_ms: i64,
    /// As of the last commit.
    pub state: TableState,
    pub column_warnings: Vec<String>,
    /// The state of the next commit. That fills in its rules, its key sample and its times.
    next_state: TableState,
    /// The rejects of the next commit, and the last of them.
    new_rejects: u64,
    last_reject: Option<RecordPosition>,
    /// Whether the next commit has a row that lacks the value for one of Debezium's placeholders.
    has_new_placeholder: bool,
    /// The files that are being rewritten without their deleted rows, and when that began.
    purge: Option<(BTreeSet<String>, i64)>,
    pub translator: RecordTranslator,
    key_order: KeyOrder,
    /// Whether the inconsistency is a contradiction that was found since the table was last at its topic's end.
    has_new_contradiction: bool,
    index: Index,
    pending: Vec<PendingChange>,
    /// The bytes of `pending`, and how many of its changes need an old row.
    pending_size: (usize, usize),
    /// The head's version, the oldest snapshots, and the time at the last sweep.
    swept: Option<(i64, [usize; 2], i64)>,
    /// The head's version at the last erasure. The metadata files before it may have digests of erased keys.
    erased_version: Option<i64>,
}

impl Table {
    /// Opens the table in a folder, or creates it.
    pub(crate) fn open(
        folder: &Folder,
        options: Options,
        env: &mut dyn TableEnv,
    ) -> Result<Table, TableError> {
        let owner = TableOwner::claim(folder, options.writer, options.watch_ms, env)?;
        let mut rows = IcebergTable::new(
            folder.child("rows"),
            Column::first_schema(options.mode == Mode::Upsert),
        );
        let mut rejects = IcebergTable::new(folder.child("rejects"), rejects_schema());
        let (mut progress, mut state) = (Progress::default(), options.first_state.clone());
        if let Some(head) = &owner.head {
            rows = IcebergTable::load(rows.folder, &head.rows)?;
            if let Some(pointer) = &head.rejects {
                rejects = IcebergTable::load(rejects.folder, pointer)?;
            }
            rows.thin_snapshots(options.retention_ms);
            rejects.thin_snapshots(options.retention_ms);
            let damaged = |name: &str, error: serde_json::Error| {
                format!("the property {name} of {} is damaged: {error}", rows.folder.url)
            };
            let properties = &rows.metadata.properties;
            progress = serde_json::from_str(properties.get(PROGRESS).map_or("", String::as_str))
                .map_err(|error| damaged(PROGRESS, error))?;
            state = serde_json::from_str(properties.get(STATE).map_or("{}", String::as_str))
                .map_err(|error| damaged(STATE, error))?;
            state.rules.finds_envelope_by_names |=
                !properties.contains_key(STATE) && progress.is_typed.is_some();
        }
        let mut translator = RecordTranslator::new(options.mode, options.infers_columns, state.rules.clone());
        (translator.is_typed, translator.has_key_ids) = (progress.is_typed, progress.has_key_ids);
        translator.key_places.clone_from(&progress.key_places);
        let mut table = Table {
            column_warnings: column_warnings(&rows.schema, &state.column_moves, &translator),
            translator,
            key_order: KeyOrder::resume(state.key_sample.clone()),
            has_new_contradiction: false,
            next_state: state.clone(),
            new_rejects: 0,
            last_reject: None,
            has_new_placeholder: false,
            state,
            purge: None,
            caught_up_ms: match owner.head {
                Some(_) => progress.caught_up_ms,
                None => env.now_ms(),
            },
            index: Index::new(options.scratch.clone()),
            options,
            owner,
            rows,
            rejects,
            committed: progress.clone(),
            progress,
            pending: Vec::new(),
            pending_size: (0, 0),
            swept: None,
            erased_version: None,
        };
        match &table.owner.head.clone() {
            None => table.commit(env)?,
            Some(head) => {
                table.rows.write_version_hint(&head.rows)?;
                if let Some(pointer) = &head.rejects {
                    table.rejects.write_version_hint(pointer)?;
                }
                if let Err(error) = table.build_index(env) {
                    return Err(table
                        .damage()
                        .ok()
                        .flatten()
                        .map_or(TableError::Failed(error), TableError::Refused));
                }
                if table.index.has_rows() {
                    table.next_state.source_check.resume(env.now_ms());
                }
                // 0.2.0 has not noted the time. A restart must not put their removal off again.
                if table.state.deleted_since_ms == 0 && table.index.files_with_deletes().next().is_some() {
                    let oldest = table.rows.metadata.snapshots.first();
                    table.state.deleted_since_ms = oldest.map_or(1, |snapshot| snapshot.timestamp_ms);
                    table.next_state.deleted_since_ms = table.state.deleted_since_ms;
                }
            }
        }
        table.note_checkpoint();
        Ok(table)
    }

    /// Checks that the store has all files of the last commit. If one is missing, returns a message that says what to
    /// do.
    pub(crate) fn damage(&self) -> Result<Option<String>, String> {
        let Some(head) = &self.owner.head else {
            return Ok(None);
        };
        let mut lost = self.rows.lost_file(&head.rows)?;
        if let (None, Some(pointer)) = (&lost, &head.rejects) {
            lost = self.rejects.lost_file(pointer)?;
        }
        Ok(lost.map(|url| {
            format!(
                "{url} is missing, so queries fail. Put it back, or raise the topic's klamm.table.version"
            )
        }))
    }

    fn build_index(&mut self, env: &mut dyn TableEnv) -> Result<(), String> {
        if self.options.mode != Mode::Upsert {
            return Ok(());
        }
        let folder = &self.rows.folder;
        let mut deleted = read_deletes(folder, self.rows.files(), &mut || self.owner.watch(env))?;
        let column = self.rows.schema.children[0]
            .children
            .last()
            .map_or(0, |column| column.id);
        for file in self.rows.files().filter(|file| !file.is_deletes) {
            self.owner.watch(env)?;
            let (deleted, mut entries) = (deleted.remove(&file.object.name).unwrap_or_default(), Vec::new());
            ParquetReader::open(folder, &file.object)?.column(column, &mut |position, id| {
                if let (Value::Bytes(id), false) = (id, deleted.has(position)) {
                    entries.push(IndexEntry::new(id_of(&id), position));
                }
            })?;
            self.index
                .add_file(&file.object.name, file.rows, entries, deleted)?;
        }
        Ok(())
    }

    /// Has a new table begin at these offsets.
    pub(crate) fn begin_at(&mut self, offsets: Vec<i64>) {
        if offsets.iter().all(|offset| *offset == 0) {
            self.next_state.source_check.coverage = Coverage::Unread;
        }
        self.next_state.first_offsets.clone_from(&offsets);
        self.next_state.began_offsets.clone_from(&offsets);
        self.progress.offsets = offsets;
        self.note_checkpoint();
    }

    /// Notes the offsets of the current snapshot, for the next commit. All records must be committed.
    fn note_checkpoint(&mut self) {
        let metadata = &self.rows.metadata;
        if self.options.mode == Mode::Upsert && !self.progress.offsets.is_empty() {
            let oldest = metadata
                .snapshots
                .first()
                .map_or(0, |first| first.sequence_number);
            let checkpoints = &mut self.next_state.checkpoints;
            checkpoints.note_snapshot(metadata.last_sequence_number, &self.progress.offsets, oldest);
        }
    }

    /// Applies a record. The caller then advances [`Table::progress`].
    pub(crate) fn apply(
        &mut self,
        record: &ConsumedRecord,
        registry: &mut dyn Registry,
    ) -> Result<(), String> {
        let change = self
            .translator
            .translate(record, &mut self.rows.schema, registry)?;
        if std::mem::take(&mut self.translator.has_fitted)
            && let Some(writer) = &mut self.rows.writer
            && !writer.adopt_schema(&self.rows.schema)
        {
            self.end_file(false)?;
        }
        if self.translator.rescaled_ids.len() >= RESCALED_IDS_MAX {
            self.end_files()?;
        }
        if std::mem::take(&mut self.translator.has_changed_key) && self.next_state.inconsistency.is_none() {
            self.end_files()?;
            if self.index.has_rows() {
                self.report(Inconsistency::ChangedKey);
            }
        }
        if std::mem::take(&mut self.translator.has_altered_key) {
            self.end_files()?;
            self.next_state.source_check.alter_key();
        }
        let event = self.translator.event.take();
        self.progress.account.read += 1;
        let (id, row, unchanged) = match change {
            RowChange::Nothing => {
                self.progress.account.leave_out(MESSAGE, 1, None, 0);
                return Ok(());
            }
            RowChange::Append(row) => return self.write(None, Some(&row), false),
            RowChange::Reject(reason) => return self.reject(record, &reason),
            RowChange::Truncate(event) => return self.truncate(record, &event),
            RowChange::Upsert(id, row, unchanged) => (id, Some(row), unchanged),
            RowChange::Delete(id) => (id, None, Vec::new()),
        };
        if self.progress.offsets.len() > 1 && self.is_outdated(id, record)? {
            return Ok(());
        }
        let expected = event.map_or(ExpectedRow::Any, |event| self.expected_row(&event, record));
        let has_header = |header: &str| record.headers.iter().any(|(name, _)| **name == *header);
        self.has_new_placeholder |= has_header(CUSTOM_PLACEHOLDER_HEADER) && !has_header(SUPERSEDED_HEADER);
        if self.pending.is_empty() && unchanged.is_empty() {
            return self.write(Some((id, expected)), row.as_deref(), false);
        }
        self.pending_size.0 += 500 + record.value.as_ref().map_or(0, |value| value.len());
        self.pending_size.0 += self.translator.decoded_bytes;
        self.pending_size.1 += usize::from(!unchanged.is_empty());
        self.pending.push(PendingChange {
            id,
            expected,
            row,
            unchanged,
            is_superseded: has_header(SUPERSEDED_HEADER),
        });
        match self.pending_size.0 >= PENDING_BYTES_MAX || self.pending_size.1 >= OLD_ROWS_MAX {
            true => self.apply_pending(),
            false => Ok(()),
        }
    }

    fn truncate(&mut self, record: &ConsumedRecord, event: &ChangeEvent) -> Result<(), String> {
        if self.progress.offsets.len() > 1 {
            self.report(Inconsistency::UnorderedTruncate);
            let reason = "a TRUNCATE needs a topic with one partition, as it has no order with the others";
            return self.reject(record, reason);
        }
        self.end_files()?;
        if !self.next_state.source_check.truncate(event) && self.index.has_rows() {
            self.report(Inconsistency::PartialTruncate);
            return Ok(());
        }
        self.index.delete_all();
        self.next_state.source_check.forget_tables();
        self.translator.forget_key_shape();
        self.translator.rules.key_types.clear();
        self.next_state.placeholder_ms = 0;
        self.has_new_placeholder = false;
        (self.next_state.inconsistency, self.next_state.first_offsets) = (None, vec![record.offset + 1]);
        Ok(())
    }

    /// Whether the table has a later record of this key, from another partition.
    fn is_outdated(&mut self, id: RowId, record: &ConsumedRecord) -> Result<bool, String> {
        let order = self.key_order.admit(id, record.partition, record.timestamp_ms);
        if order.is_le() && !self.next_state.may_lack_records {
            // The later record has come before this one, so it only seemed to contradict the rows.
            self.end_files()?;
            self.next_state.may_lack_records = true;
            if std::mem::take(&mut self.has_new_contradiction) {
                self.next_state.inconsistency = None;
            }
        }
        if order.is_eq() || (order.is_lt() && !self.key_order.is_complete()) {
            self.report(Inconsistency::MovedKeys);
        }
        Ok(order.is_lt())
    }

    fn expected_row(&mut self, event: &ChangeEvent, record: &ConsumedRecord) -> ExpectedRow {
        let check = &mut self.next_state.source_check;
        match check.admit(event, record.partition as usize, record.timestamp_ms) {
            _ if self.next_state.may_lack_records => ExpectedRow::Any,
            ExpectedRow::Present if self.progress.missed > 0 => ExpectedRow::Any,
            expected => expected,
        }
    }

    /// The first cause stays, unless it is a contradiction, which says less about what has happened.
    pub(crate) fn report(&mut self, inconsistency: Inconsistency) {
        let known = &mut self.next_state.inconsistency;
        if matches!(
            known,
            None | Some(Inconsistency::ReusedKey | Inconsistency::MissingRow)
        ) {
            (*known, self.has_new_contradiction) = (Some(inconsistency), false);
        }
    }

    /// Returns to an earlier offset and its leader epoch, as the later records were set aside. Their rows stay.
    pub(crate) fn rewind(&mut self, partition: usize, (offset, epoch): (i64, i32), now_ms: i64) {
        let progress = &mut self.progress;
        debug_assert!(offset <= progress.offsets[partition], "a rewind goes back");
        progress.rewound += progress.offsets[partition] - offset;
        (progress.offsets[partition], progress.epochs[partition]) = (offset, epoch);
        progress.diverged_ms = now_ms;
    }

    /// Goes on with a topic that was restored up to these `ends`. Rows from beyond them stay.
    pub(crate) fn continue_with(&mut self, topic_id: &str, ends: &[i64], now_ms: i64) {
        for partition in 0..self.progress.offsets.len() {
            let offset = self.progress.offsets[partition].min(ends.get(partition).copied().unwrap_or(0));
            match offset < self.progress.offsets[partition] {
                true => self.rewind(partition, (offset, -1), now_ms),
                // The restored topic has leader epochs of its own.
                false => self.progress.epochs[partition] = -1,
            }
        }
        // The backup may be from before partitions were added.
        self.progress.offsets.truncate(ends.len());
        self.progress.epochs.truncate(ends.len());
        for (first, offset) in self
            .next_state
            .first_offsets
            .iter_mut()
            .zip(&self.progress.offsets)
        {
            *first = (*first).min(*offset);
        }
        topic_id.clone_into(&mut self.next_state.restored_topic_id);
    }

    /// Notes that compaction may have removed records that the table has not read.
    pub(crate) fn pass_compacted(&mut self) {
        self.next_state.may_lack_records = true;
    }

    /// Notes that the table has all of its topic.
    pub(crate) fn reach_end(&mut self, now_ms: i64) {
        self.caught_up_ms = now_ms;
        self.key_order.reach_end();
        (self.next_state.may_lack_records, self.has_new_contradiction) = (false, false);
    }

    /// Ends the alarms about its present rows, at the user's request with this number.
    pub(crate) fn accept_differences(&mut self, request: i64) -> Result<(), String> {
        self.end_files()?;
        let state = &mut self.next_state;
        state.source_check.allows_reused_keys |= state.inconsistency == Some(Inconsistency::ReusedKey);
        if state.inconsistency == Some(Inconsistency::PartialTruncate) {
            state.source_check.forget_tables();
        }
        (state.inconsistency, state.placeholder_ms, state.accepted_request) = (None, 0, request);
        state.first_offsets.clone_from(&self.progress.offsets);
        if std::mem::take(&mut state.lacks_rows) {
            state.is_rebuilding = false;
        }
        self.has_new_contradiction = false;
        self.has_new_placeholder = false;
        Ok(())
    }

    /// Lets the next commit replace the topic's previous table, unless this one lacks rows of that.
    pub(crate) fn end_rebuild(&mut self, lacks_rows: bool) {
        self.next_state.lacks_rows = lacks_rows;
        self.next_state.is_rebuilding = lacks_rows;
    }

    /// The offset of each partition at which it began.
    pub(crate) fn began_offsets(&self) -> &[i64] {
        &self.next_state.began_offsets
    }

    /// See [`TableState::has_refused_truncate`]. It includes the records since the last commit.
    pub(crate) fn has_refused_truncate(&self) -> bool {
        self.next_state.has_refused_truncate()
    }

    /// Whether there is anything to commit.
    pub(crate) fn is_pending(&self) -> bool {
        self.progress != self.committed
            || self.state.is_rebuilding != self.next_state.is_rebuilding
            || self.state.lacks_rows != self.next_state.lacks_rows
    }

    fn reject(&mut self, record: &ConsumedRecord, reason: &str) -> Result<(), String> {
        self.new_rejects += 1;
        self.last_reject = Some(RecordPosition::new(
            &record.topic,
            record.partition,
            record.offset,
        ));
        self.next_state.source_check.coverage = Coverage::Partial;
        let value = record.value.clone().map_or(Value::Null, Value::Bytes);
        self.rejects
            .add(&[kafka_column(record, None), value, Value::text(reason)])?;
        if self.rejects.is_file_full() {
            self.rejects.end_file()?;
        }
        Ok(())
    }

    /// Writes a row, or without one deletes a key.
    fn write(
        &mut self,
        key: Option<(RowId, ExpectedRow)>,
        row: Option<&[Value]>,
        is_merge: bool,
    ) -> Result<(), String> {
        let position = match row {
            Some(row) if self.next_state.column_moves.is_empty() => self.rows.add(row)?,
            Some(row) => {
                let mut row = row.to_vec();
                self.next_state
                    .column_moves
                    .apply(&self.rows.schema.children, &mut row);
                self.rows.add(&row)?
            }
            None => self.rows.writer.as_ref().map_or(0, |writer| writer.rows),
        };
        if let Some((id, expected)) = key {
            self.index.note(match row {
                Some(_) => KeyChange::row(id, position, expected),
                None => KeyChange::deletion(id, position, expected),
            });
        }
        if self.rows.is_file_full() || self.index.change_count() >= FILE_ROWS as usize {
            self.end_file(is_merge)?;
        }
        Ok(())
    }

    fn end_file(&mut self, is_merge: bool) -> Result<(), String> {
        let file = self.rows.end_file()?;
        if self.options.mode == Mode::Append {
            return Ok(());
        }
        let file = file.as_ref().map(|file| (&*file.object.name, file.rows));
        let (found, state) = (self.index.settle(file, is_merge)?, &mut self.next_state);
        let missing =
            (found.has_missing_row && state.source_check.miss_row()).then_some(Inconsistency::MissingRow);
        if state.inconsistency.is_none() {
            state.inconsistency = found
                .has_reused_key
                .then_some(Inconsistency::ReusedKey)
                .or(missing);
            self.has_new_contradiction = state.inconsistency.is_some();
        }
        Ok(())
    }

    /// Applies the held changes, with the old values for their unchanged columns.
    fn apply_pending(&mut self) -> Result<(), String> {
        let pending = std::mem::take(&mut self.pending);
        self.pending_size = (0, 0);
        let needy = pending.iter().filter(|change| !change.unchanged.is_empty());
        let mut latest: BTreeMap<RowId, Option<Vec<Value>>> =
            needy.map(|change| (change.id, None)).collect_map();
        if latest.is_empty() {
            return Ok(());
        }
        self.end_file(false)?;
        for (name, ids_by_position) in self.index.locate(&Vec::from_iter(latest.keys().copied()))? {
            let file = self
                .rows
                .files()
                .chain(&self.rows.added)
                .find(|file| file.object.name == name);
            let reader = ParquetReader::open(
                &self.rows.folder,
                &file.expect("the index has only live files").object,
            )?;
            for (group, positions) in reader.groups().into_iter().enumerate() {
                if ids_by_position.range(positions).next().is_some() {
                    reader.rows(group, &mut |position, row| {
                        if let Some(id) = ids_by_position.get(&position) {
                            latest.insert(*id, Some(row));
                        }
                        Ok(())
                    })?;
                }
            }
        }
        for PendingChange {
            id,
            expected,
            mut row,
            unchanged,
            is_superseded,
        } in pending
        {
            if let Some(row) = &mut row {
                let old = latest.get(&id).and_then(Option::as_deref).unwrap_or_default();
                for at in unchanged {
                    let has_value = copy_field(&self.rows.schema.children, at, old, row);
                    self.has_new_placeholder |= !has_value && !is_superseded;
                }
            }
            self.write(Some((id, expected)), row.as_deref(), false)?;
            latest.entry(id).and_modify(|old| *old = row);
        }
        Ok(())
    }

    /// Stores the rows that are in memory, which does not commit them.
    pub(crate) fn end_files(&mut self) -> Result<(), String> {
        self.apply_pending()?;
        self.end_file(false)?;
        self.check_time_units()?;
        self.rejects.end_file().map(drop)
    }

    /// Reports a changed key if a change was meant for a row whose key has the same time in another unit.
    fn check_time_units(&mut self) -> Result<(), String> {
        let mut ids = std::mem::take(&mut self.translator.rescaled_ids);
        ids.sort_unstable();
        ids.dedup();
        if !self.index.locate(&ids)?.is_empty() {
            self.report(Inconsistency::ChangedKey);
        }
        Ok(())
    }

    /// About how much memory [`Table::end_files`] would free.
    pub(crate) fn memory(&self) -> usize {
        let writers = self.rows.writer.iter().chain(&self.rejects.writer);
        writers.map(|writer| writer.memory()).sum::<usize>()
            + self.pending_size.0
            + 16 * (self.index.change_count() + self.translator.rescaled_ids.len())
    }

    /// Commits all records that were applied, with [`Table::progress`].
    pub(crate) fn commit(&mut self, env: &mut dyn TableEnv) -> Result<(), String> {
        self.commit_and_expire(self.options.retention_ms, env)
    }

    /// Commits, and expires every snapshot but the current one. The next sweep deletes their files, and all older metadata.
    pub(crate) fn expire_all(&mut self, env: &mut dyn TableEnv) -> Result<(), String> {
        self.swept = None;
        let found = self.index.locate(&self.key_order.sampled_ids())?;
        let with_rows = BTreeSet::from_iter(found.into_values().flat_map(BTreeMap::into_values));
        self.key_order.store_only(&with_rows);
        self.commit_and_expire(0, env)?;
        self.erased_version = Some(self.owner.version());
        Ok(())
    }

    fn commit_and_expire(&mut self, retention_ms: i64, env: &mut dyn TableEnv) -> Result<(), String> {
        self.end_files()?;
        self.settle_columns(env)?;
        self.rows.add_deletes(&mut self.index.take_deletes(false))?;
        self.progress.is_typed = self.translator.is_typed;
        self.progress.has_key_ids = self.translator.has_key_ids;
        self.progress.key_places.clone_from(&self.translator.key_places);
        self.progress.caught_up_ms = self.caught_up_ms;
        let (version, now_ms) = (self.owner.version() + 1, env.now_ms());
        self.complete_account(now_ms);
        let progress = serde_json::to_string(&self.progress).expect("the progress is JSON");
        self.complete_next_state(now_ms);
        let state = serde_json::to_string(&self.next_state).expect("the state is JSON");
        let properties = [(PROGRESS.to_owned(), progress), (STATE.to_owned(), state)];
        self.rows.metadata.properties.extend(properties);
        let rows = self.rows.stage(version, now_ms, retention_ms)?;
        debug_assert!(
            self.options.mode == Mode::Append || self.rows.rows() == self.index.row_count(),
            "the files and the index have the same rows"
        );
        let mut rejects = None;
        if self.rejects.has_changes() || self.rejects.metadata.has_expired(now_ms, retention_ms) {
            rejects = Some(self.rejects.stage(version, now_ms, retention_ms)?);
        }
        let old_rejects = self.owner.head.as_ref().and_then(|head| head.rejects.clone());
        self.owner
            .commit(rows.clone(), rejects.clone().or(old_rejects), env)?;
        (self.committed, self.state) = (self.progress.clone(), self.next_state.clone());
        self.note_checkpoint();
        self.column_warnings = column_warnings(&self.rows.schema, &self.state.column_moves, &self.translator);
        self.rows.write_version_hint(&rows)?;
        rejects.map_or(Ok(()), |rejects| self.rejects.write_version_hint(&rejects))
    }

    fn complete_account(&mut self, now_ms: i64) {
        let account = &mut self.progress.account;
        account.leave_out(REJECTED, self.new_rejects, self.last_reject.take(), now_ms);
        let rejected = account.find(REJECTED).map_or(0, |rejected| rejected.count);
        account.written = (account.read).saturating_sub(rejected + account.count_of(ReasonKind::Meant));
    }

    fn complete_next_state(&mut self, now_ms: i64) {
        let state = &mut self.next_state;
        if self.progress.rewound != self.committed.rewound {
            // Other records take their offsets.
            state.checkpoints = Checkpoints::default();
        }
        state.rules.clone_from(&self.translator.rules);
        state.key_sample = self.key_order.sample();
        if self.options.mode == Mode::Upsert && !self.index.has_rows() {
            state.first_offsets.clone_from(&self.progress.offsets);
            state.source_check.forget_tables();
        }
        if std::mem::take(&mut self.new_rejects) > 0 {
            state.rejected_ms = now_ms;
        }
        if std::mem::take(&mut self.has_new_placeholder) {
            state.placeholder_ms = now_ms;
        }
        // The other files had no deleted rows when the purge began.
        if let Some((_, began_ms)) = self.purge.take_if(|(files, _)| files.is_empty()) {
            state.deleted_since_ms = began_ms;
        }
        state.deleted_since_ms = match (self.index.files_with_deletes().next(), state.deleted_since_ms) {
            (None, _) => 0,
            (Some(_), 0) => now_ms,
            (Some(_), since_ms) => since_ms,
        };
    }

    /// Whether deleted rows have to leave the files, to be gone `lag_ms` after their deletion. The second half of that
    /// time is for the commit before, and for the work itself.
    pub(crate) fn is_purge_due(&self, now_ms: i64, lag_ms: i64) -> bool {
        let since_ms = self.state.deleted_since_ms;
        self.purge.is_none() && since_ms > 0 && now_ms - since_ms >= lag_ms.min(PURGE_LAG_MS_MAX) / 2
    }

    /// Has the next merges rewrite every file with deleted rows. All records must be committed.
    pub(crate) fn begin_purge(&mut self, now_ms: i64) {
        let files = BTreeSet::from_iter(self.index.files_with_deletes().cloned());
        self.purge = (!files.is_empty()).then_some((files, now_ms));
    }

    pub(crate) fn is_purging(&self) -> bool {
        self.purge.is_some()
    }

    /// Merges files, if that is due, and returns whether it has. All records must be committed.
    pub(crate) fn merge(&mut self, env: &mut dyn TableEnv) -> Result<bool, String> {
        assert!(
            self.pending.is_empty() && self.index.change_count() == 0,
            "a merge would bring back the rows that uncommitted changes replace"
        );
        let (mut has_lost_deletes, files) = (false, self.to_merge(&self.rows));
        for file in &files {
            let deleted = self.index.remove_file(&file.object.name);
            has_lost_deletes |= deleted.count > 0;
            if let Some((due, _)) = &mut self.purge {
                due.remove(&file.object.name);
            }
            self.rows.removed.insert(file.object.name.clone());
            self.copy_live_rows(file, &deleted, env)?;
        }
        self.end_file(true)?;
        // Some readers count rows from the manifests, so no delete may outlive its file.
        let deletes: Vec<&File> = self.rows.files().filter(|file| file.is_deletes).collect();
        if has_lost_deletes || deletes.iter().filter(|file| file.rows < FILE_ROWS).count() > DELETE_FILES_MAX
        {
            let names = Vec::from_iter(deletes.iter().map(|file| file.object.name.clone()));
            self.rows.removed.extend(names);
            self.rows.add_deletes(&mut self.index.take_deletes(true))?;
        }
        for file in self.to_merge(&self.rejects) {
            let reader = ParquetReader::open(&self.rejects.folder, &file.object)?;
            for group in 0..reader.groups().len() {
                self.owner.watch(env)?;
                reader.rows(group, &mut |_, row| self.rejects.add(&row).map(drop))?;
                if self.rejects.is_file_full() {
                    self.rejects.end_file()?;
                }
            }
            self.rejects.removed.insert(file.object.name);
        }
        self.rows.count_files(&mut || self.owner.watch(env))?;
        let has_merged = self.rows.has_changes() || self.rejects.has_changes();
        if has_merged {
            self.commit(env)?;
        }
        Ok(has_merged)
    }

    /// Writes the rows of a stored file again, without the deleted ones.
    fn copy_live_rows(
        &mut self,
        file: &File,
        deleted: &DeletedPositions,
        env: &mut dyn TableEnv,
    ) -> Result<(), String> {
        if deleted.count == file.rows {
            return Ok(());
        }
        let reader = ParquetReader::open(&self.rows.folder, &file.object)?;
        for group in 0..reader.groups().len() {
            self.owner.watch(env)?;
            reader.rows(group, &mut |position, row| {
                if deleted.has(position) {
                    return Ok(());
                }
                let id = id_in(&row).filter(|_| self.options.mode == Mode::Upsert);
                self.write(id.map(|id| (id, ExpectedRow::Any)), Some(&row), true)
            })?;
        }
        Ok(())
    }

    fn to_merge(&self, table: &IcebergTable) -> Vec<File> {
        let files: Vec<&File> = table.files().filter(|file| !file.is_deletes).collect();
        let size = |file: &&File| FileSize {
            bytes: file.object.bytes,
            rows: file.rows,
            deleted: self.index.deleted_count(&file.object.name),
            is_due: (self.purge.as_ref()).is_some_and(|(due, _)| due.contains(&file.object.name)),
        };
        let chosen = to_merge(&Vec::from_iter(files.iter().map(size)));
        chosen.into_iter().map(|at| files[at].clone()).collect()
    }

    /// Whether a table without new records should [expire snapshots](Table::expire). Their files would stay until the
    /// next sweep anyway, so it commits at the pace of sweeps, and not once for each snapshot.
    pub(crate) fn is_expiry_due(&self, now_ms: i64) -> bool {
        let retention_ms = self.options.retention_ms;
        let has_expired = |table: &IcebergTable| table.metadata.has_expired(now_ms, retention_ms);
        now_ms - self.rows.metadata.last_updated_ms >= retention_ms / SWEEPS_IN_RETENTION
            && (has_expired(&self.rows) || has_expired(&self.rejects))
    }

    /// Commits without records. The next sweep deletes the files of the snapshots that this has expired.
    pub(crate) fn expire(&mut self, env: &mut dyn TableEnv) -> Result<(), String> {
        self.swept = None;
        self.commit(env)
    }

    /// Deletes the files of expired snapshots and failed commits, if that is due.
    pub(crate) fn sweep(&mut self, env: &mut dyn TableEnv) -> Result<(), String> {
        let Some(head) = self.owner.head.clone() else {
            return Ok(());
        };
        let first = |table: &IcebergTable| {
            table
                .metadata
                .snapshots
                .first()
                .map_or(0, |first| first.snapshot_id as usize)
        };
        let (version, oldest, now_ms) = (
            head.owner_epoch.version,
            [&self.rows, &self.rejects].map(first),
            env.now_ms(),
        );
        let is_due = self.swept.is_none_or(|(then, then_oldest, then_ms)| {
            version - then >= SWEEP_COMMITS
                || (oldest != then_oldest
                    && now_ms - then_ms >= self.options.retention_ms / SWEEPS_IN_RETENTION)
        });
        if is_due {
            self.swept = Some((version, oldest, now_ms));
            let first_kept_version =
                (version - METADATA_FILES_KEPT + 1).max(self.erased_version.unwrap_or(0));
            self.rows
                .sweep(&head.rows, first_kept_version, &mut || self.owner.watch(env))?;
            if let Some(pointer) = &head.rejects {
                self.rejects
                    .sweep(pointer, first_kept_version, &mut || self.owner.watch(env))?;
            }
        }
        Ok(())
    }
}

/// The deleted positions in a snapshot's files, by the names of data files. `between` is called before each download.
fn read_deletes<'a>(
    folder: &Folder,
    files: impl Iterator<Item = &'a File>,
    between: &mut dyn FnMut() -> Result<(), String>,
) -> Result<BTreeMap<String, DeletedPositions>, String> {
    let mut deleted: BTreeMap<String, DeletedPositions> = BTreeMap::new();
    for file in files.filter(|file| file.is_deletes) {
        let reader = ParquetReader::open(folder, &file.object)?;
        for group in 0..reader.groups().len() {
            between()?;
            reader.rows(group, &mut |_, row| {
                if let [Value::String(url), Value::Int(position)] = &row[..] {
                    let name = folder.name_of(url)?.to_owned();
                    deleted.entry(name).or_default().note(*position as u32);
                }
                Ok(())
            })?;
        }
    }
    Ok(deleted)
}

/// Gives a row the old row's value for the field of the column `at`, which may be in another column of that field.
/// Returns whether there is one. A renamed column has none, and gets null.
fn copy_field(columns: &[Column], at: usize, old: &[Value], row: &mut Vec<Value>) -> bool {
    set(row, at, Value::Null);
    let mut olds = columns.iter().zip(old).enumerate().skip(1);
    let found = olds.find(|(_, (column, value))| {
        column.holds(columns[at].field_name()) && !value.is_null() && !is_unchanged(value)
    });
    if let Some((old_at, (_, value))) = found {
        set(row, old_at, value.clone());
    }
    found.is_some()
}

fn rejects_schema() -> Column {
    let mut schema = Column::first_schema(false);
    let mut last = schema.last_id();
    schema.children.extend([
        Column::leaf("value", Type::Binary),
        Column::leaf("reason", Type::String),
    ]);
    schema.number(&mut last);
    schema
}
