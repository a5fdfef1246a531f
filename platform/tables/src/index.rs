//! [`Index`]: where the row of each key is, in a table with upserts, and which rows are deleted.
//!
//! Each data file has a sorted list of its keys, which never changes. Long lists are in temporary files, so memory has
//! about one bit for each row. The keys of a new file are looked up together, in one pass over each list. The index is
//! built from the table's own files when a writer begins.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::index_entry::{ExpectedRow, IndexEntry, KeyChange, RowId};

/// Entries that are read from a disk at once.
const BLOCK: usize = 512;

/// Shorter lists stay in memory.
const SPILLED_MIN: usize = 16 * BLOCK;

/// Which expectations of some changes were wrong.
#[derive(Default)]
pub(crate) struct Contradictions {
    /// A key had a row that should be absent.
    pub has_reused_key: bool,
    pub has_missing_row: bool,
}

/// The sorted entries of a data file; no id is there twice.
struct SortedEntries {
    /// The first entry of each block.
    firsts: Vec<IndexEntry>,
    count: usize,
    in_memory: Vec<IndexEntry>,
    on_disk: Option<fs::File>,
}

impl SortedEntries {
    fn new(entries: Vec<IndexEntry>, scratch: Option<&Path>) -> Result<SortedEntries, String> {
        let on_disk = scratch.filter(|_| entries.len() >= SPILLED_MIN).map(|directory| {
            let failed = |error| {
                format!(
                    "the index of keys cannot be written in {}: {error}",
                    directory.display()
                )
            };
            spill(&entries, directory).map_err(failed)
        });
        let on_disk = on_disk.transpose()?;
        Ok(SortedEntries {
            firsts: entries.iter().step_by(BLOCK).copied().collect(),
            count: entries.len(),
            in_memory: if on_disk.is_some() { Vec::new() } else { entries },
            on_disk,
        })
    }

    /// Calls `found` for each of these sorted ids that has a position.
    fn find(&self, mut ids: &[RowId], found: &mut dyn FnMut(RowId, u32)) -> Result<(), String> {
        debug_assert!(ids.is_sorted(), "one pass finds only sorted ids");
        let (mut bytes, mut loaded) = (Vec::new(), Vec::new());
        while let Some(first) = ids.first() {
            let block = self
                .firsts
                .partition_point(|entry| entry.id() <= *first)
                .saturating_sub(1);
            let next = self.firsts.get(block + 1).map(|entry| entry.id());
            let within;
            (within, ids) = ids.split_at(ids.partition_point(|id| next.is_none_or(|next| *id < next)));
            let range = block * BLOCK..self.count.min((block + 1) * BLOCK);
            let entries = match &self.on_disk {
                None => &self.in_memory[range],
                Some(file) => {
                    bytes.resize(range.len() * IndexEntry::BYTES, 0);
                    (file.read_exact_at(&mut bytes, (range.start * IndexEntry::BYTES) as u64))
                        .map_err(|error| format!("the index of keys cannot be read: {error}"))?;
                    loaded.clear();
                    loaded.extend(
                        bytes
                            .as_chunks()
                            .0
                            .iter()
                            .map(|entry| IndexEntry::from_bytes(*entry)),
                    );
                    &loaded[..]
                }
            };
            let mut entry_at = 0;
            let mut id_at = 0;
            while let (Some(entry), Some(id)) = (entries.get(entry_at), within.get(id_at)) {
                if entry.id() == *id {
                    found(*id, entry.position());
                }
                entry_at += usize::from(entry.id() <= *id);
                id_at += usize::from(entry.id() >= *id);
            }
        }
        Ok(())
    }
}

/// A file without a name, which ends with the process.
fn spill(entries: &[IndexEntry], directory: &Path) -> io::Result<fs::File> {
    let path = directory.join(format!(".klamm-table-{:016x}", rand::random::<u64>()));
    let mut file = fs::File::create_new(&path)?;
    fs::remove_file(&path)?;
    for part in entries.chunks(SPILLED_MIN) {
        file.write_all(&Vec::from_iter(part.iter().flat_map(|entry| entry.to_bytes())))?;
    }
    Ok(file)
}

/// The deleted positions of a data file.
#[derive(Clone, Default)]
pub(crate) struct DeletedPositions {
    bits: Vec<u64>,
    pub count: u32,
    /// Those that no file of deletes has yet.
    unwritten: Vec<u32>,
}

impl DeletedPositions {
    pub(crate) fn has(&self, position: u32) -> bool {
        let word = self.bits.get(position as usize / 64);
        word.is_some_and(|word| word >> (position % 64) & 1 == 1)
    }

    /// Marks a position as deleted. Returns whether it was not marked before.
    pub(crate) fn note(&mut self, position: u32) -> bool {
        let (is_new, word) = (!self.has(position), position as usize / 64);
        self.bits.resize(self.bits.len().max(word + 1), 0);
        self.bits[word] |= 1 << (position % 64);
        self.count += u32::from(is_new);
        is_new
    }

    fn delete(&mut self, position: u32) {
        if self.note(position) {
            self.unwritten.push(position);
        }
    }
}

struct IndexedFile {
    entries: SortedEntries,
    rows: u32,
    deleted: DeletedPositions,
}

/// The keys of one table.
pub(crate) struct Index {
    scratch: Option<PathBuf>,
    /// By the names of data files.
    files: BTreeMap<String, IndexedFile>,
    /// The changes since the open file began.
    changes: Vec<KeyChange>,
}

impl Index {
    /// Without a directory, everything stays in memory.
    pub(crate) fn new(scratch: Option<PathBuf>) -> Index {
        Index {
            scratch,
            files: BTreeMap::new(),
            changes: Vec::new(),
        }
    }

    /// Adds a stored file, with the entries of its rows that are not deleted.
    pub(crate) fn add_file(
        &mut self,
        name: &str,
        rows: u32,
        mut entries: Vec<IndexEntry>,
        deleted: DeletedPositions,
    ) -> Result<(), String> {
        entries.sort_unstable();
        debug_assert!(
            entries.is_sorted_by(|one, next| one.id() < next.id()),
            "a key has one row in a file"
        );
        debug_assert_eq!(
            entries.len() + deleted.count as usize,
            rows as usize,
            "each row is either indexed or deleted"
        );
        let entries = SortedEntries::new(entries, self.scratch.as_deref())?;
        self.files.insert(
            name.to_owned(),
            IndexedFile {
                entries,
                rows,
                deleted,
            },
        );
        Ok(())
    }

    /// Forgets a file, and returns its deleted positions.
    pub(crate) fn remove_file(&mut self, name: &str) -> DeletedPositions {
        self.files
            .remove(name)
            .map(|file| file.deleted)
            .unwrap_or_default()
    }

    pub(crate) fn deleted_count(&self, name: &str) -> u32 {
        self.files.get(name).map_or(0, |file| file.deleted.count)
    }

    /// The stored files that have deleted rows.
    pub(crate) fn files_with_deletes(&self) -> impl Iterator<Item = &String> {
        let files = self.files.iter();
        files.filter_map(|(name, file)| (file.deleted.count > 0).then_some(name))
    }

    /// How many rows of the stored files are not deleted.
    pub(crate) fn row_count(&self) -> i64 {
        self.files
            .values()
            .map(|file| i64::from(file.rows - file.deleted.count))
            .sum()
    }

    /// Whether the stored files have a row that is not deleted.
    pub(crate) fn has_rows(&self) -> bool {
        self.files.values().any(|file| file.deleted.count < file.rows)
    }

    /// Records a change, for [`Index::settle`].
    pub(crate) fn note(&mut self, change: KeyChange) {
        self.changes.push(change);
    }

    pub(crate) fn change_count(&self) -> usize {
        self.changes.len()
    }

    /// Applies the recorded changes, once the open file is stored with this name and number of rows. The rows of a
    /// merge are known to be the only ones of their keys.
    pub(crate) fn settle(
        &mut self,
        file: Option<(&str, u32)>,
        is_merge: bool,
    ) -> Result<Contradictions, String> {
        let mut changes = std::mem::take(&mut self.changes);
        changes.sort_unstable();
        let (mut ids, mut entries, mut deleted) = (Vec::new(), Vec::new(), DeletedPositions::default());
        // The keys whose first change has an expectation of the stored files.
        let (mut absent, mut present, mut found) = (Vec::new(), Vec::new(), Contradictions::default());
        for of_key in changes.chunk_by(|one, other| one.id() == other.id()) {
            let (last, earlier) = of_key.split_last().expect("a chunk is not empty");
            let id = last.id();
            for position in earlier.iter().filter_map(|change| change.row_position()) {
                deleted.delete(position);
            }
            entries.extend(last.row_position().map(|position| IndexEntry::new(id, position)));
            ids.extend((!is_merge).then_some(id));
            absent.extend(of_key[0].expects(ExpectedRow::Absent).then_some(id));
            present.extend(of_key[0].expects(ExpectedRow::Present).then_some(id));
            for (before, change) in earlier.iter().zip(&of_key[1..]) {
                let had_row = before.row_position().is_some();
                found.has_reused_key |= change.expects(ExpectedRow::Absent) && had_row;
                found.has_missing_row |= change.expects(ExpectedRow::Present) && !had_row;
            }
        }
        debug_assert!(file.is_some() || entries.is_empty(), "new rows are in a file");
        drop(changes);
        let mut present_count = 0;
        for old in self.files.values_mut() {
            old.entries.find(&ids, &mut |id, position| {
                if !old.deleted.has(position) {
                    old.deleted.delete(position);
                    found.has_reused_key |= absent.binary_search(&id).is_ok();
                    present_count += usize::from(present.binary_search(&id).is_ok());
                }
            })?;
        }
        found.has_missing_row |= present_count < present.len();
        file.map_or(Ok(()), |(name, rows)| self.add_file(name, rows, entries, deleted))?;
        Ok(found)
    }

    /// Deletes all rows of the stored files.
    pub(crate) fn delete_all(&mut self) {
        debug_assert!(self.changes.is_empty(), "the open file has ended");
        for file in self.files.values_mut() {
            (0..file.rows).for_each(|position| file.deleted.delete(position));
        }
    }

    /// The current rows of these sorted ids, by file and position.
    pub(crate) fn locate(&self, ids: &[RowId]) -> Result<BTreeMap<&str, BTreeMap<u32, RowId>>, String> {
        let mut found: BTreeMap<&str, BTreeMap<u32, RowId>> = BTreeMap::new();
        for (name, file) in &self.files {
            file.entries.find(ids, &mut |id, position| {
                if !file.deleted.has(position) {
                    found.entry(name).or_default().insert(position, id);
                }
            })?;
        }
        Ok(found)
    }

    /// The deleted positions of each file, in order: all, or those since the last call.
    pub(crate) fn take_deletes(&mut self, all: bool) -> impl Iterator<Item = (&str, Vec<u32>)> {
        self.files.iter_mut().map(move |(name, file)| {
            let mut positions = std::mem::take(&mut file.deleted.unwritten);
            if all && file.deleted.count > 0 {
                positions = (0..file.rows)
                    .filter(|position| file.deleted.has(*position))
                    .collect();
            }
            positions.sort_unstable();
            (name.as_str(), positions)
        })
    }
}
