//! [`IcebergTable`]: the files of one Iceberg table. It writes all that a commit needs; `head` then commits it.
//!
//! The name of each file begins with the sequence number of the commit that it was written for, and no later commit
//! adds it. So a file whose number is not after the oldest snapshot's, and which that snapshot lacks, is of no use for
//! ever. That one rule finds expired files and orphans, and needs no clock.

mod upgrade;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use klamm_formats::data::Value;
use klamm_support::memory::{MemoryPermit, TABLE_METADATA};

use crate::data_file::ParquetWriter;
use crate::error::TableError;
use crate::maintenance::{FILE_ROWS, SNAPSHOT_BYTES};
use crate::manifest::{File, FileMetrics, Manifest};
use crate::memory::file_bytes;
use crate::metadata::{LIST_BYTES, Metadata, Snapshot};
use crate::schema::Column;
use crate::store::{Folder, Object, number_of};

/// This many manifests with few files are merged into one.
const SMALL_MANIFESTS_MAX: usize = 8;
const SMALL_MANIFEST_FILES: usize = 500;

const METADATA_ENDING: &str = "metadata.json";

/// A table, with the changes since its last commit.
pub(crate) struct IcebergTable {
    pub folder: Folder,
    pub metadata: Metadata,
    pub schema: Column,
    manifests: Vec<Manifest>,
    pub writer: Option<ParquetWriter>,
    pub added: Vec<File>,
    pub removed: BTreeSet<String>,
    /// Whether the added files have other rows than the removed ones, unlike in a merge.
    pub has_changed_rows: bool,
    /// Better metrics of committed files, by their names.
    counted: BTreeMap<String, FileMetrics>,
    /// The id of the schema to which the metrics of all committed files are adapted, if that is known.
    adapted_schema_id: Option<i32>,
    /// The last metadata that was staged, until it is published.
    staged: Option<Bytes>,
    /// Counts the snapshots of `metadata`.
    snapshot_memory: MemoryPermit,
}

impl IcebergTable {
    pub(crate) fn new(folder: Folder, schema: Column) -> IcebergTable {
        IcebergTable {
            metadata: Metadata::new(&folder.url, &schema),
            folder,
            schema,
            manifests: Vec::new(),
            writer: None,
            added: Vec::new(),
            removed: BTreeSet::new(),
            has_changed_rows: false,
            counted: BTreeMap::new(),
            adapted_schema_id: None,
            staged: None,
            snapshot_memory: TABLE_METADATA.permit(),
        }
    }

    pub(crate) fn load(folder: Folder, pointer: &Object) -> Result<IcebergTable, TableError> {
        let metadata: Metadata = serde_json::from_slice(&folder.read(pointer)?)
            .map_err(|error| format!("{} is damaged: {error}", folder.url_of(&pointer.name)))?;
        if metadata.location != folder.url {
            return Err(TableError::Refused(format!(
                "the table was moved from {}, and Iceberg's paths are absolute. Move it back, or raise klamm.table.version",
                metadata.location
            )));
        }
        let mut table = IcebergTable::new(folder, Column::from_json(metadata.schema())?);
        if let Some(current) = metadata.snapshots.last() {
            table.manifests = Manifest::read_list(&table.folder, &current.list(&table.folder)?)?;
        }
        table.metadata = metadata;
        Ok(table)
    }

    /// Drops the snapshots for which there is no memory. A process with more of it may have written the list.
    pub(crate) fn thin_snapshots(&mut self, retention_ms: i64) {
        // No snapshot is old enough to expire at the time 0.
        self.expire(0, retention_ms);
    }

    fn expire(&mut self, now_ms: i64, retention_ms: i64) {
        let memory = &mut self.snapshot_memory;
        self.metadata.expire(now_ms, retention_ms, memory.allowance());
        memory.resize(self.metadata.snapshots.len() * SNAPSHOT_BYTES);
    }

    /// The committed files.
    pub(crate) fn files(&self) -> impl Iterator<Item = &File> {
        self.manifests.iter().flat_map(|manifest| &manifest.files)
    }

    /// The committed rows that are not deleted. No position is deleted twice, or in a file that is gone.
    pub(crate) fn rows(&self) -> i64 {
        let signed = |file: &File| i64::from(file.rows) * if file.is_deletes { -1 } else { 1 };
        self.files().map(signed).sum()
    }

    pub(crate) fn has_changes(&self) -> bool {
        self.writer.is_some()
            || !self.added.is_empty()
            || !self.removed.is_empty()
            || !self.counted.is_empty()
    }

    /// Adds a row to the open file, and returns its position there.
    pub(crate) fn add(&mut self, row: &[Value]) -> Result<u32, String> {
        let writer = self
            .writer
            .get_or_insert_with(|| ParquetWriter::new(&self.schema));
        writer.add(row)?;
        Ok(writer.rows - 1)
    }

    pub(crate) fn is_file_full(&self) -> bool {
        self.writer.as_ref().is_some_and(is_full)
    }

    /// Stores the open file, and returns it.
    pub(crate) fn end_file(&mut self) -> Result<Option<File>, String> {
        let Some(writer) = self.writer.take() else {
            return Ok(None);
        };
        self.store(writer, false)?;
        Ok(self.added.last().cloned())
    }

    /// Stores position deletes: the names of files in their order, each with positions in their order.
    pub(crate) fn add_deletes(
        &mut self,
        deletes: &mut dyn Iterator<Item = (&str, Vec<u32>)>,
    ) -> Result<(), String> {
        let schema = Column::deletes_schema();
        let mut writer = ParquetWriter::new(&schema);
        for (name, positions) in deletes {
            let mut row = [Value::text(&self.folder.url_of(name)), Value::Null];
            for position in positions {
                row[1] = Value::Int(position.into());
                writer.add(&row)?;
            }
            if is_full(&writer) {
                self.store(std::mem::replace(&mut writer, ParquetWriter::new(&schema)), true)?;
            }
        }
        if writer.rows > 0 {
            self.store(writer, true)?;
        }
        Ok(())
    }

    fn store(&mut self, writer: ParquetWriter, is_deletes: bool) -> Result<(), String> {
        let (rows, sequence) = (writer.rows, self.metadata.last_sequence_number + 1);
        let (content, metrics) = writer.finish()?;
        let ending = if is_deletes { "deletes.parquet" } else { "parquet" };
        self.added.push(File {
            object: self.folder.add("data", sequence, ending, content)?,
            rows,
            is_deletes,
            sequence,
            metrics,
        });
        Ok(())
    }

    /// Stores the metadata with all changes, for this version of the head. The open file must have ended.
    pub(crate) fn stage(&mut self, version: i64, now_ms: i64, retention_ms: i64) -> Result<Object, String> {
        assert!(self.writer.is_none(), "a commit has all rows before its offsets");
        // Readers refuse a history whose clock goes back.
        let now_ms = now_ms.max(self.metadata.last_updated_ms + 1);
        self.metadata.last_updated_ms = now_ms;
        self.metadata.set_schema(&self.schema);
        if self.has_changes() {
            self.add_snapshot(now_ms)?;
        }
        self.expire(now_ms, retention_ms);
        let content = Bytes::from(self.metadata.to_bytes());
        self.staged = Some(content.clone());
        self.folder.add("metadata", version, METADATA_ENDING, content)
    }

    fn add_snapshot(&mut self, timestamp_ms: i64) -> Result<(), String> {
        let sequence = self.metadata.last_sequence_number + 1;
        debug_assert!(
            self.added.iter().all(|file| file.sequence == sequence),
            "a file has the number of the commit that adds it, by which a sweep judges it"
        );
        debug_assert_eq!(
            self.files()
                .filter(|file| self.removed.contains(&file.object.name))
                .count(),
            self.removed.len(),
            "only committed files are removed"
        );
        let only_adds = self.removed.is_empty() && self.counted.is_empty();
        let updated = self.update_metrics();
        let (added, removed) = (std::mem::take(&mut self.added), std::mem::take(&mut self.removed));
        let mut removals = Vec::new();
        let has_changed_rows = std::mem::take(&mut self.has_changed_rows);
        let operation = match (only_adds, added.iter().any(|file| file.is_deletes)) {
            (false, _) if has_changed_rows => "overwrite",
            (false, _) => "replace",
            (true, true) => "overwrite",
            (true, false) => "append",
        };
        for is_deletes in [false, true] {
            let is_own = |manifest: &Manifest| manifest.is_deletes == is_deletes;
            let is_small =
                |manifest: &Manifest| is_own(manifest) && manifest.files.len() < SMALL_MANIFEST_FILES;
            let are_many = self.manifests.iter().filter(|one| is_small(one)).count() >= SMALL_MANIFESTS_MAX;
            let is_removed = |file: &File| removed.contains(&file.object.name);
            let is_changed = |file: &File| is_removed(file) || updated.contains(&file.object.name);
            let rewritten = self.manifests.extract_if(.., |one| {
                (are_many && is_small(one)) || (is_own(one) && one.files.iter().any(is_changed))
            });
            let (gone, mut files): (Vec<File>, Vec<File>) =
                rewritten.flat_map(|one| one.files).partition(is_removed);
            files.extend(added.iter().filter(|file| file.is_deletes == is_deletes).cloned());
            for (files, list, are_removed) in
                [(files, &mut self.manifests, false), (gone, &mut removals, true)]
            {
                if !files.is_empty() {
                    list.push(Manifest::write(
                        &self.folder,
                        self.metadata.schema(),
                        sequence,
                        files,
                        are_removed,
                    )?);
                }
            }
        }
        let (live, has_removals) = (self.manifests.len(), !removals.is_empty());
        self.manifests.extend(removals);
        self.push_snapshot(operation, timestamp_ms, &added)?;
        // A writer that loads the table carries all manifests of the current snapshot into its next one.
        // So the snapshot with the removed files is followed at once by one without them.
        self.manifests.truncate(live);
        match has_removals {
            true => self.push_snapshot("replace", timestamp_ms, &[]),
            false => Ok(()),
        }
    }

    /// Adds a snapshot with the present manifests.
    fn push_snapshot(&mut self, operation: &str, timestamp_ms: i64, added: &[File]) -> Result<(), String> {
        let sequence = self.metadata.last_sequence_number + 1;
        let list = Manifest::write_list(&self.folder, sequence, &self.manifests)?;
        let added = || added.iter().filter(|file| !file.is_deletes);
        let total = |of: fn(&File) -> u64| self.files().map(of).sum::<u64>().to_string();
        let summary = [
            ("operation", operation.to_owned()),
            ("added-data-files", added().count().to_string()),
            (
                "added-records",
                added().map(|file| u64::from(file.rows)).sum::<u64>().to_string(),
            ),
            ("total-data-files", total(|file| u64::from(!file.is_deletes))),
            ("total-delete-files", total(|file| u64::from(file.is_deletes))),
            (
                "total-records",
                total(|file| u64::from(file.rows) * u64::from(!file.is_deletes)),
            ),
            (
                "total-position-deletes",
                total(|file| u64::from(file.rows) * u64::from(file.is_deletes)),
            ),
            ("total-equality-deletes", "0".to_owned()),
            ("total-files-size", total(|file| file.object.bytes)),
            (LIST_BYTES, list.bytes.to_string()),
        ];
        let snapshot = Snapshot {
            snapshot_id: sequence,
            parent_snapshot_id: self.metadata.snapshots.last().map(|parent| parent.snapshot_id),
            sequence_number: sequence,
            timestamp_ms,
            manifest_list: self.folder.url_of(&list.name),
            schema_id: self.metadata.current_schema_id,
            summary: BTreeMap::from(summary.map(|(name, text)| (name.to_owned(), text))),
        };
        self.metadata.snapshots.push(snapshot);
        self.metadata.last_sequence_number = sequence;
        Ok(())
    }

    /// The address of a file that the store lacks, and that the metadata needs. That must be committed, as `pointer`.
    pub(crate) fn lost_file(&self, pointer: &Object) -> Result<Option<String>, String> {
        let current = self.metadata.snapshots.last();
        let list = current.map(|current| current.list(&self.folder)).transpose()?;
        let manifests = self.manifests.iter().map(|manifest| &manifest.object);
        let objects = self
            .files()
            .map(|file| &file.object)
            .chain(manifests)
            .chain(&list);
        let mut unseen = BTreeSet::from_iter(objects.chain([pointer]).map(|object| &*object.name));
        for kind in ["data", "metadata"] {
            self.folder.each(kind, i64::MAX, &mut |name, _| {
                unseen.remove(name);
                Ok(())
            })?;
        }
        Ok(unseen.first().map(|name| self.folder.url_of(name)))
    }

    /// Writes the version hint N and a copy `vN.metadata.json`, from which readers without a catalog find the committed
    /// metadata. A staged file cannot have that name, as Iceberg's library takes the highest N that exists.
    pub(crate) fn write_version_hint(&mut self, pointer: &Object) -> Result<(), String> {
        let version = version_of(pointer).ok_or_else(|| format!("{} has no version", pointer.name))?;
        let content = self.staged.take().map_or_else(|| self.folder.read(pointer), Ok)?;
        self.folder.store.put(&self.numbered_path(version), content)?;
        let hint = self.folder.path_of("metadata/version-hint.text");
        self.folder.store.put(&hint, version.to_string().into())
    }

    fn numbered_path(&self, version: i64) -> String {
        self.folder
            .path_of(&format!("metadata/v{version}.{METADATA_ENDING}"))
    }

    /// Deletes the files that no snapshot needs, and the metadata files before a version of the head. The metadata must
    /// be committed, as `pointer`. `between` is called before each deletion.
    pub(crate) fn sweep(
        &self,
        pointer: &Object,
        first_kept_version: i64,
        between: &mut dyn FnMut() -> Result<(), String>,
    ) -> Result<(), String> {
        let (mut needed, mut oldest) = (BTreeSet::from([pointer.name.clone()]), 0);
        if let Some(snapshot) = self.metadata.snapshots.first() {
            let list = snapshot.list(&self.folder)?;
            for manifest in Manifest::read_list(&self.folder, &list)? {
                needed.extend(manifest.files.into_iter().map(|file| file.object.name));
                needed.insert(manifest.object.name);
            }
            needed.insert(list.name);
            oldest = snapshot.sequence_number;
        }
        let mut visit = |name: &str, number| {
            let last = if name.contains(METADATA_ENDING) {
                first_kept_version - 1
            } else {
                oldest
            };
            if number <= last && !needed.contains(name) {
                between()?;
                // The file of a failed commit may have the number of the current one.
                if name.contains(METADATA_ENDING) && Some(number) != version_of(pointer) {
                    self.folder.store.delete(&self.numbered_path(number))?;
                }
                self.folder.store.delete(&self.folder.path_of(name))?;
            }
            Ok(())
        };
        self.folder.each("data", oldest, &mut visit)?;
        // A merge takes two sequence numbers, so these may be ahead of the versions.
        self.folder
            .each("metadata", first_kept_version.max(oldest), &mut visit)
    }
}

/// The version of the head for which a metadata file was staged.
fn version_of(metadata: &Object) -> Option<i64> {
    number_of(metadata.name.strip_prefix("metadata/")?)
}

fn is_full(writer: &ParquetWriter) -> bool {
    writer.bytes() >= file_bytes() || writer.rows >= FILE_ROWS
}
