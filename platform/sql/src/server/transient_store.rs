//! [`TransientStore`]: the state of a push query. It begins in memory, and can move to the disk.

use std::io;
use std::path::PathBuf;

use klamm_support::clock::unix_ms;

use super::state_dir::{MemtableQuota, StateDir};
use super::store::PersistentStore;
use crate::engine::{MemoryStore, StateStore};

/// The most disk space of one push query.
const DISK_BYTES_MAX: u64 = 8 << 30;

const UNRESERVED_BYTES_MAX: usize = 128 << 10;

pub(crate) enum TransientStore {
    Memory(MemoryStore),
    Disk(Box<SpilledStore>),
}

pub(crate) struct SpilledStore {
    store: PersistentStore,
    quota: MemtableQuota,
    _folder: TemporaryFolder,
}

struct TemporaryFolder(PathBuf);

impl Drop for TemporaryFolder {
    fn drop(&mut self) {
        // What remains is removed at the next start.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl TransientStore {
    /// The memory that the query has to reserve. The memtable of a store on the disk counts in the stores' pool.
    pub(crate) fn reserved_bytes(&self) -> usize {
        match self {
            TransientStore::Memory(store) => store.bytes(),
            TransientStore::Disk(_) => 0,
        }
    }

    /// Moves the state to the disk, unless it is there.
    pub(crate) fn spill(&mut self, dir: &StateDir) -> io::Result<()> {
        let TransientStore::Memory(memory) = self else {
            return Ok(());
        };
        let folder = TemporaryFolder(dir.for_table());
        let mut store = PersistentStore::open(folder.0.clone(), &dir.claim()?.caches, "", 0, unix_ms())?;
        for (key, value) in std::mem::take(memory).into_entries() {
            store.apply(&key, Some(&value));
        }
        *self = TransientStore::Disk(Box::new(SpilledStore {
            store,
            quota: dir.memtable_quota(),
            _folder: folder,
        }));
        self.maintain()
    }

    /// Maintains a store whose memory nobody has reserved, and so moves it to the disk early.
    pub(crate) fn keep_small(&mut self, dir: &StateDir) -> io::Result<()> {
        if self.reserved_bytes() > UNRESERVED_BYTES_MAX {
            self.spill(dir)?;
        }
        self.maintain()
    }

    /// Writes a full memtable to the disk.
    ///
    /// # Errors
    /// If a read or write has failed, or the state is too large. Results since the last call are invalid then.
    pub(crate) fn maintain(&mut self) -> io::Result<()> {
        let TransientStore::Disk(spilled) = self else {
            return Ok(());
        };
        let SpilledStore { store, quota, .. } = &mut **spilled;
        if store.memory_bytes() > quota.bytes() {
            store.checkpoint(unix_ms())?;
            if store.disk_bytes() > DISK_BYTES_MAX {
                let gib = DISK_BYTES_MAX >> 30;
                return Err(io::Error::other(format!(
                    "a push query may keep {gib} GiB on the disk: use a persistent query"
                )));
            }
        }
        quota.count(store.memory_bytes());
        store.check()
    }
}

impl StateStore for TransientStore {
    fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        match self {
            TransientStore::Memory(store) => store.get(key),
            TransientStore::Disk(spilled) => spilled.store.get(key),
        }
    }

    fn put(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        match self {
            TransientStore::Memory(store) => store.put(key, value),
            TransientStore::Disk(spilled) => spilled.store.apply(&key, value.as_deref()),
        }
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
        match self {
            TransientStore::Memory(store) => store.scan(from, to, visit),
            TransientStore::Disk(spilled) => spilled.store.scan(from, to, visit),
        }
    }
}
