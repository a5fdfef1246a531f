//! [`PersistentStore`]: the state of one task on this node, a copy of a partition of its changelog topic.
//!
//! Recent changes are in memory. A checkpoint adds them to a log-structured merge tree on the disk, in one atomic step
//! with the changelog's offset. The changelog is the only journal: after a crash, a store is read again from its last
//! checkpoint, and a damaged store from the beginning.
//!
//! ```text
//! key 0xff 0xff 0xff   the checkpoint, as JSON
//! other keys           those of `engine::state`
//! ```
//!
//! A store without changes has only a later time to record. That goes into a file beside the tree, without a sync: if
//! the file is lost, the store merely seems older.

use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;

use lsm_tree::compaction::Leveled;
use lsm_tree::config::{HashRatioPolicy, PinningPolicy};
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Config, DescriptorTable, Guard, SeqNo, SequenceNumberCounter, Slice,
};
use serde::{Deserialize, Serialize};

use super::memtable::{Entry, KEY_BYTES_MAX, Memtable, VALUE_BYTES_MAX};
use crate::engine::StateStore;

/// Sorts after all keys of the engine.
const CHECKPOINT_KEY: &[u8] = &[u8::MAX; 3];

/// The file with a later [`Checkpoint::current_ms`] than the tree's, in decimal digits.
const CAUGHT_UP_FILE: &str = "caught-up";

/// The `delete.retention.ms` of changelog topics.
pub(crate) const DELETE_RETENTION_MS: i64 = 24 * 3_600_000;

/// How long a change may stay in the memtable before a checkpoint. This bounds the restore work after a crash.
const CHECKPOINT_INTERVAL_MS: i64 = 30_000;

/// The size of the tree's files. A compaction merges a few of them while the query waits.
const FILE_BYTES: u64 = 16 << 20;

/// How many keys a purge collects at once.
const PURGE_KEYS: usize = 1000;

/// The caches that all stores of a node share: blocks that were read, and open files.
#[derive(Clone)]
pub(crate) struct StoreCaches {
    blocks: Arc<Cache>,
    files: Arc<DescriptorTable>,
}

impl StoreCaches {
    pub(crate) fn new(bytes: u64, files: usize) -> StoreCaches {
        StoreCaches {
            blocks: Arc::new(Cache::with_capacity_bytes(bytes)),
            files: Arc::new(DescriptorTable::new(files)),
        }
    }
}

/// The changelog topic that a store was restored from, and its position in that topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Checkpoint {
    topic_id: String,
    /// The store has all changes before this offset.
    offset: i64,
    /// When the store was last caught up with all tombstones of its changelog, in milliseconds since 1970.
    current_ms: i64,
}

/// A task's state store on disk. It cannot undo changes, so the caller must drop it if its transaction fails.
pub(crate) struct PersistentStore {
    path: PathBuf,
    tree: AnyTree,
    /// Even a look-up in an empty tree takes as long as all other work of the store for a new key.
    has_files: bool,
    memtable: Memtable,
    position: Checkpoint,
    saved_ms: i64,
    /// The offset in the tree's checkpoint.
    saved_offset: i64,
    /// The first error. Every result since then is invalid.
    failure: Option<lsm_tree::Error>,
}

impl PersistentStore {
    /// Opens the store for a changelog partition that ends at the offset `end`. A store that cannot be trusted is
    /// replaced by an empty one.
    ///
    /// # Errors
    /// Fails if no store can be created at `path`.
    pub(crate) fn open(
        path: PathBuf,
        caches: &StoreCaches,
        topic_id: &str,
        end: i64,
        now_ms: i64,
    ) -> io::Result<PersistentStore> {
        let empty = Checkpoint {
            topic_id: topic_id.to_owned(),
            offset: 0,
            current_ms: now_ms,
        };
        let why = match PersistentStore::read(path.clone(), caches, &empty) {
            Err(error) => error.to_string(),
            Ok(store) if store.position.topic_id != topic_id => "it belongs to another topic".to_owned(),
            Ok(store) if store.position.offset > end => "it is ahead of its topic".to_owned(),
            Ok(store) if store.is_stale(now_ms) => "it may have missed deletions".to_owned(),
            Ok(store) => return Ok(store),
        };
        tracing::warn!("{} is read again from its changelog topic: {why}", path.display());
        std::fs::remove_dir_all(&path)?;
        PersistentStore::read(path, caches, &empty).map_err(io::Error::other)
    }

    fn read(path: PathBuf, caches: &StoreCaches, empty: &Checkpoint) -> lsm_tree::Result<PersistentStore> {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)?;
        let sequence = SequenceNumberCounter::default();
        // Indexes and filters are read in parts through the cache, so that memory does not grow with the state.
        let tree = Config::new(&path, sequence.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::clone(&caches.blocks))
            .use_descriptor_table(Some(Arc::clone(&caches.files)))
            .index_block_partitioning_policy(PinningPolicy::all(true))
            .filter_block_partitioning_policy(PinningPolicy::all(true))
            .data_block_hash_ratio_policy(HashRatioPolicy::all(1.33))
            .open()?;
        sequence.set(tree.get_highest_seqno().map_or(1, |highest| highest + 1));
        let mut position: Checkpoint = match tree.get(CHECKPOINT_KEY, SeqNo::MAX)? {
            Some(bytes) => serde_json::from_slice(&bytes).map_err(io::Error::other)?,
            None => empty.clone(),
        };
        let caught_up = std::fs::read_to_string(path.join(CAUGHT_UP_FILE)).unwrap_or_default();
        position.current_ms = position.current_ms.max(caught_up.parse().unwrap_or(0));
        Ok(PersistentStore {
            path,
            has_files: tree.table_count() > 0,
            tree,
            memtable: Memtable::default(),
            saved_ms: position.current_ms,
            saved_offset: position.offset,
            position,
            failure: None,
        })
    }

    /// The next offset of the changelog.
    pub(crate) fn offset(&self) -> i64 {
        self.position.offset
    }

    /// The approximate memory that a checkpoint would free.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memtable.memory_bytes()
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.tree.disk_space()
    }

    /// Whether compaction may soon remove deletions from the changelog that this store has not read.
    pub(crate) fn is_stale(&self, now_ms: i64) -> bool {
        now_ms - self.position.current_ms > DELETE_RETENTION_MS / 2
    }

    /// Applies a committed record of the changelog.
    pub(crate) fn apply(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.write(key, value, false);
    }

    /// Notes that the store has all changes before an offset.
    pub(crate) fn advance(&mut self, offset: i64) {
        self.position.offset = self.position.offset.max(offset);
        self.memtable.shrink();
    }

    /// Frees the memory of replaced values, unless the store has changes that were not taken.
    pub(crate) fn shrink(&mut self) {
        self.memtable.shrink();
    }

    /// Records that the store has caught up with the changelog.
    pub(crate) fn set_current(&mut self, now_ms: i64) {
        self.position.current_ms = now_ms;
    }

    /// Takes the records for the changelog: the last value of each key that was written since the last call.
    ///
    /// # Errors
    /// If a read has failed. The transaction must be aborted then.
    pub(crate) fn take_changes(&mut self) -> io::Result<impl Iterator<Item = Entry<'_>> + Send> {
        self.check()?;
        Ok(self.memtable.take_changes())
    }

    /// Whether [`PersistentStore::take_changes`] has any.
    pub(crate) fn has_changes(&self) -> bool {
        self.memtable.has_changes()
    }

    /// Removes the entries whose values `is_expired` accepts, and frees their space on the disk. It bypasses the changelog.
    ///
    /// # Errors
    /// Those of [`PersistentStore::checkpoint`].
    pub(crate) fn purge(
        &mut self,
        is_expired: impl Fn(&[u8]) -> bool,
        memory_bytes_max: usize,
        now_ms: i64,
    ) -> io::Result<()> {
        let mut next = Some(vec![0]);
        while let Some(from) = next.take() {
            let mut expired = Vec::new();
            self.scan(&from, CHECKPOINT_KEY, &mut |key, value| {
                if expired.len() == PURGE_KEYS {
                    next = Some(key.to_vec());
                } else if is_expired(value) {
                    expired.push(key.to_vec());
                }
                next.is_none()
            });
            for key in expired {
                self.apply(&key, None);
            }
            if next.is_none() || self.memory_bytes() > memory_bytes_max {
                self.checkpoint(now_ms)?;
            }
        }
        self.failure = self.tree.major_compact(FILE_BYTES, SeqNo::MAX).err();
        self.check()
    }

    pub(crate) fn is_due(&self, now_ms: i64) -> bool {
        now_ms >= self.due_ms()
    }

    /// The time for the next checkpoint. An idle store has a few a day, so that it does not count as stale.
    pub(crate) fn due_ms(&self) -> i64 {
        let interval_ms = if self.memtable.is_empty() {
            DELETE_RETENTION_MS / 24
        } else {
            CHECKPOINT_INTERVAL_MS
        };
        self.saved_ms.saturating_add(interval_ms)
    }

    /// Moves the recent changes to the disk. All of them must be committed.
    ///
    /// # Errors
    /// Those of the disk. The store must be dropped then.
    pub(crate) fn checkpoint(&mut self, now_ms: i64) -> io::Result<()> {
        assert!(
            !self.memtable.has_changes(),
            "the disk has only committed changes"
        );
        self.check()?;
        self.saved_ms = now_ms;
        self.failure = self.save().err();
        self.check()
    }

    fn save(&mut self) -> lsm_tree::Result<()> {
        if self.memtable.is_empty() && self.position.offset == self.saved_offset {
            self.memtable = Memtable::default();
            let current_ms = self.position.current_ms.to_string();
            return Ok(std::fs::write(self.path.join(CAUGHT_UP_FILE), current_ms)?);
        }
        let mut file = self.tree.ingestion()?;
        for (key, value) in std::mem::take(&mut self.memtable).sorted() {
            match value {
                Some(value) => file.write(key, value)?,
                None => file.write_tombstone(key)?,
            }
        }
        file.write(
            CHECKPOINT_KEY,
            serde_json::to_vec(&self.position).map_err(io::Error::other)?,
        )?;
        file.finish()?;
        self.has_files = true;
        self.saved_offset = self.position.offset;
        let strategy = Arc::new(Leveled::default().with_table_target_size(FILE_BYTES));
        // A merge into one level may overfill the next one. No reader needs an older version.
        for _ in 0..self.tree.tree_config().level_count {
            self.tree.compact(strategy.clone(), SeqNo::MAX)?;
        }
        Ok(())
    }

    /// Returns the store's first error, if any. Unless the disk is merely full, this also removes the files, because
    /// they may be damaged.
    pub(crate) fn check(&self) -> io::Result<()> {
        let Some(failure) = &self.failure else {
            return Ok(());
        };
        if !matches!(failure, lsm_tree::Error::Io(error) if error.kind() == io::ErrorKind::StorageFull) {
            std::fs::remove_dir_all(&self.path)?;
        }
        Err(io::Error::other(format!("{}: {failure}", self.path.display())))
    }

    fn on_disk(&mut self, key: &[u8]) -> Option<Slice> {
        if !self.has_files {
            return None;
        }
        self.tree.get(key, SeqNo::MAX).unwrap_or_else(|error| {
            self.failure.get_or_insert(error);
            None
        })
    }

    fn write(&mut self, key: &[u8], value: Option<&[u8]>, is_changed: bool) {
        // The engine has no such keys, but any producer can write to a changelog topic.
        if key.is_empty() || key.len() > KEY_BYTES_MAX || key >= CHECKPOINT_KEY {
            return;
        }
        if value.is_some_and(|value| value.len() > VALUE_BYTES_MAX) {
            let error = io::Error::other("the state of one key is too large");
            self.failure.get_or_insert(error.into());
            return;
        }
        // Write a tombstone only for a key that is on disk. Each row replaces its session's key, and keeping all those
        // tombstones would slow down scans.
        if value.is_some() || self.on_disk(key).is_some() {
            self.memtable.put(key, value, is_changed);
        } else if self.memtable.get(key).is_some() {
            self.memtable.put(key, None, is_changed);
            self.memtable.forget(key);
        }
    }
}

impl StateStore for PersistentStore {
    fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        match self.memtable.get(key) {
            Some(value) => value.map(<[u8]>::to_vec),
            None => self.on_disk(key).as_deref().map(<[u8]>::to_vec),
        }
    }

    fn put(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.write(&key, value.as_deref(), true);
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
        if from >= to {
            return;
        }
        let mut memtable = self.memtable.range(from, to).peekable();
        let mut goes_on = |key: &[u8], value: Option<&[u8]>| value.is_none_or(|value| visit(key, value));
        for stored in self.tree.range(from..to, SeqNo::MAX, None) {
            let (key, value) = match stored.into_inner() {
                Ok(stored) => stored,
                Err(error) => {
                    self.failure.get_or_insert(error);
                    return;
                }
            };
            let mut is_hidden = false;
            while let Some((newer, newer_value)) = memtable.next_if(|(newer, _)| newer[..] <= key[..]) {
                is_hidden = newer[..] == key[..];
                if !goes_on(newer, newer_value) {
                    return;
                }
            }
            if !is_hidden && !goes_on(&key, Some(&value)) {
                return;
            }
        }
        for (key, value) in memtable {
            if !goes_on(key, value) {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::engine::MemoryStore;
    use crate::tests::SeededRng;

    fn open(folder: &Path, topic_id: &str, end: i64, now_ms: i64) -> PersistentStore {
        PersistentStore::open(
            folder.join("0_0"),
            &StoreCaches::new(1 << 20, 16),
            topic_id,
            end,
            now_ms,
        )
        .unwrap()
    }

    fn first(state: &mut dyn StateStore, from: &[u8], to: &[u8], count: usize) -> Vec<[Vec<u8>; 2]> {
        let mut found = Vec::new();
        state.scan(from, to, &mut |key, value| {
            found.push([key.to_vec(), value.to_vec()]);
            found.len() < count
        });
        found
    }

    #[test]
    fn after_any_crash_a_store_is_the_fold_of_its_committed_changelog() {
        for mut rng in SeededRng::seeds(2) {
            let folder = tempfile::tempdir().unwrap();
            let mut store = open(folder.path(), "id", 0, 0);
            let (mut model, mut committed, mut changelog) =
                (MemoryStore::default(), MemoryStore::default(), Vec::new());
            for step in 0..3000_i32 {
                let mut key = || vec![rng.below(20) as u8; 1 + 12 * rng.below(3) as usize];
                let (key, other) = (key(), key());
                assert_eq!(store.get(&key), model.get(&key));
                assert_eq!(
                    first(&mut store, &key, &other, 9),
                    first(&mut model, &key, &other, 9)
                );
                let length = rng.below(6) as usize;
                let value = (rng.below(3) > 0).then(|| step.to_be_bytes().repeat(length));
                store.put(key.clone(), value.clone());
                model.put(key, value);
                match rng.below(150) {
                    turn @ 0..10 => {
                        let changes = store.take_changes().unwrap();
                        changelog
                            .extend(changes.map(|(key, value)| (key.to_vec(), value.map(<[u8]>::to_vec))));
                        store.advance(changelog.len() as i64);
                        committed = model.clone();
                        if turn == 0 {
                            store.checkpoint(0).unwrap();
                            assert_eq!(store.memory_bytes(), 0);
                        }
                    }
                    10 => {
                        drop(store);
                        store = open(folder.path(), "id", changelog.len() as i64, 0);
                        for (key, value) in &changelog[store.offset() as usize..] {
                            store.apply(key, value.as_deref());
                        }
                        model = committed.clone();
                    }
                    _ => {}
                }
            }
            let files = std::fs::read_dir(folder.path().join("0_0/tables"))
                .unwrap()
                .count();
            assert!(files <= 6, "compaction leaves {files} files");
        }
    }

    #[test]
    fn a_purge_frees_the_disk_and_keeps_the_other_entries() {
        let folder = tempfile::tempdir().unwrap();
        let mut store = open(folder.path(), "id", 0, 0);
        let file_bytes = || {
            let files = std::fs::read_dir(folder.path().join("0_0/tables")).unwrap();
            files
                .map(|file| file.unwrap().metadata().unwrap().len())
                .sum::<u64>()
        };
        for number in 0..5000_u32 {
            store.apply(&number.to_be_bytes(), Some(&[u8::from(number % 100 == 0); 100]));
        }
        store.checkpoint(0).unwrap();
        let before = file_bytes();
        store.purge(|value| value[0] == 0, 50_000, 0).unwrap();
        assert_eq!(first(&mut store, &[0], &[1], 5000).len(), 50);
        assert!(file_bytes() < before / 10, "{} of {before}", file_bytes());
    }

    fn saved() -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let mut store = open(folder.path(), "id", 0, 0);
        store.apply(b"key", Some(b"value"));
        for foreign in [&[][..], &vec![1; 70_000], CHECKPOINT_KEY] {
            store.apply(foreign, Some(b"value"));
        }
        store.advance(5);
        store.checkpoint(0).unwrap();
        folder
    }

    #[test]
    fn a_copy_is_kept_only_if_its_changelog_continues_it() {
        let kept = |topic_id, end, now_ms| {
            let folder = saved();
            let mut store = open(folder.path(), topic_id, end, now_ms);
            (store.offset(), store.get(b"key").is_some())
        };
        assert_eq!(kept("id", 5, 1000), (5, true));
        assert_eq!(kept("other", 5, 1000), (0, false));
        assert_eq!(kept("id", 4, 1000), (0, false));
        assert_eq!(kept("id", 5, DELETE_RETENTION_MS), (0, false));
    }

    #[test]
    fn an_idle_store_stays_current_without_a_write_to_its_tree() {
        let folder = saved();
        let tree_files = || {
            let files = std::fs::read_dir(folder.path().join("0_0/tables")).unwrap();
            std::collections::BTreeSet::from_iter(files.map(|file| file.unwrap().file_name()))
        };
        let mut store = open(folder.path(), "id", 5, 0);
        let before = tree_files();
        store.set_current(DELETE_RETENTION_MS);
        store.checkpoint(DELETE_RETENTION_MS).unwrap();
        drop(store);
        assert_eq!(tree_files(), before);
        assert_eq!(open(folder.path(), "id", 5, DELETE_RETENTION_MS).offset(), 5);
        // A power cut may leave the file empty.
        std::fs::write(folder.path().join("0_0").join(CAUGHT_UP_FILE), "").unwrap();
        assert_eq!(open(folder.path(), "id", 5, DELETE_RETENTION_MS).offset(), 0);
    }

    #[test]
    fn a_damaged_copy_is_read_again() {
        let folder = saved();
        for file in std::fs::read_dir(folder.path().join("0_0/tables")).unwrap() {
            let path = file.unwrap().path();
            let mut bytes = std::fs::read(&path).unwrap();
            bytes[40] ^= 1;
            std::fs::write(path, bytes).unwrap();
        }
        assert_eq!(open(folder.path(), "id", 5, 0).offset(), 0);
    }
}
