//! [`StateDir`]: the directory with the stores of a node, and the memory that they share. It is created with the first
//! query.
//!
//! ```text
//! node-id                                the node's name in groups and transactional ids; locked while it runs
//! queries/QUERY/WORKER/PART_PARTITION/   the store of a task
//! tables/NUMBER/                         a copy of a table, or a push query's state; removed when the node starts
//! ```

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use klamm_support::memory::{MemoryPermit, SQL_STORES};
use klamm_support::sync::lock;

use super::store::StoreCaches;
use super::system::random_u64;

/// The memory for blocks that were read from the disk: 32 MiB, or less in a small pool. Memtables have the rest.
fn cache_bytes() -> usize {
    SQL_STORES.capacity() / 7 * 2
}

/// A worker's share of the memtables is at least this fraction. With less, a query would write many tiny files.
const MEMTABLE_SHARES_MAX: usize = 40;

/// How many files of stores are kept open.
const FILES_MAX: usize = 64;

pub(crate) struct StateDir {
    path: PathBuf,
    claim: Mutex<Option<LockedDir>>,
    /// Each [`MemtableQuota`] has a reference.
    memtable_quotas: Arc<()>,
}

/// The directory, once this process has locked it.
#[derive(Clone)]
pub(crate) struct LockedDir {
    pub node_id: String,
    pub caches: StoreCaches,
    _cache_memory: Arc<MemoryPermit>,
    _lock: Arc<File>,
}

/// A worker's share of the memory for memtables. The workers that have one share it evenly.
pub(crate) struct MemtableQuota {
    workers: Arc<()>,
    memory: MemoryPermit,
}

impl MemtableQuota {
    pub(crate) fn bytes(&self) -> usize {
        let workers = (Arc::strong_count(&self.workers) - 1).clamp(1, MEMTABLE_SHARES_MAX);
        (SQL_STORES.capacity() - cache_bytes()) / workers
    }

    /// Reports the size of the worker's memtables to the pool.
    pub(crate) fn count(&mut self, bytes: usize) {
        self.memory.resize(bytes);
    }
}

impl StateDir {
    pub(crate) fn new(path: PathBuf) -> StateDir {
        StateDir {
            path,
            claim: Mutex::new(None),
            memtable_quotas: Arc::default(),
        }
    }

    /// Creates and locks the directory, unless this process already has.
    ///
    /// # Errors
    /// Fails on an I/O error, or if another process holds the lock.
    pub(crate) fn claim(&self) -> io::Result<LockedDir> {
        let mut claim = lock(&self.claim);
        if let Some(claim) = &*claim {
            return Ok(claim.clone());
        }
        let named = |error| io::Error::other(format!("{}: {error}", self.path.display()));
        Ok(claim.insert(self.lock().map_err(named)?).clone())
    }

    fn lock(&self) -> io::Result<LockedDir> {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.path)?;
        let mut file = File::options()
            .read(true)
            .append(true)
            .create(true)
            .open(self.path.join("node-id"))?;
        file.try_lock().map_err(|error| match error {
            std::fs::TryLockError::WouldBlock => {
                io::Error::other("another process uses it: give each its own --state-dir")
            }
            std::fs::TryLockError::Error(error) => error,
        })?;
        remove_others(&self.path.join("tables"), &BTreeSet::new())?;
        let mut bytes = Vec::new();
        (&file).take(16).read_to_end(&mut bytes)?;
        let known = u64::from_str_radix(&String::from_utf8_lossy(&bytes), 16).ok();
        let node_id = format!("{:016x}", known.unwrap_or_else(random_u64));
        if known.is_none() {
            // The file needs no sync: a node that loses its id only has to wait until its old session times out.
            file.set_len(0)?;
            writeln!(file, "{node_id}")?;
        }
        let mut cache_memory = SQL_STORES.permit();
        cache_memory.resize(cache_bytes());
        Ok(LockedDir {
            node_id,
            caches: StoreCaches::new(cache_bytes() as u64, FILES_MAX),
            _cache_memory: Arc::new(cache_memory),
            _lock: Arc::new(file),
        })
    }

    pub(crate) fn memtable_quota(&self) -> MemtableQuota {
        MemtableQuota {
            workers: Arc::clone(&self.memtable_quotas),
            memory: SQL_STORES.permit(),
        }
    }

    /// The directory for the stores of a query. Clients can choose the id, so it is escaped.
    pub(crate) fn of_query(&self, id: &str) -> PathBuf {
        if id.is_empty() {
            // An empty name would give it the directory of all queries.
            return self.path.join("queries").join("%");
        }
        let escaped = id.bytes().map(|byte| match byte {
            b'A'..=b'Z' | b'0'..=b'9' | b'_' => char::from(byte).to_string(),
            _ => format!("%{byte:02x}"),
        });
        self.path.join("queries").join(escaped.collect::<String>())
    }

    /// Returns a new directory name for a materialized table or a push query's state.
    pub(crate) fn for_table(&self) -> PathBuf {
        self.path.join("tables").join(format!("{:016x}", random_u64()))
    }

    /// Removes the stores of all queries but these.
    ///
    /// # Errors
    /// Those of [`StateDir::claim`].
    pub(crate) fn retain<'a>(&self, ids: impl Iterator<Item = &'a String>) -> io::Result<()> {
        let queries = self.path.join("queries");
        if queries.exists() || self.path.join("tables").exists() {
            self.claim()?;
        }
        remove_others(&queries, &ids.map(|id| self.of_query(id)).collect())
    }
}

/// Removes all subdirectories of `folder` except those in `kept`. A missing `folder` is no error.
///
/// # Errors
/// Returns I/O errors.
pub(crate) fn remove_others(folder: &Path, kept: &BTreeSet<PathBuf>) -> io::Result<()> {
    if !folder.exists() {
        return Ok(());
    }
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() && !kept.contains(&path) {
            std::fs::remove_dir_all(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_node_which_keeps_its_name() {
        let folder = tempfile::tempdir().unwrap();
        let [first, second] = [(); 2].map(|()| StateDir::new(folder.path().join("state")));
        let name = first.claim().unwrap().node_id;
        assert!(
            second
                .claim()
                .err()
                .unwrap()
                .to_string()
                .contains("another process uses it")
        );
        drop(first);
        assert_eq!(second.claim().unwrap().node_id, name);
    }

    #[test]
    fn the_id_of_a_query_cannot_leave_the_directory() {
        assert_eq!(
            StateDir::new("state".into()).of_query("../A_1"),
            Path::new("state/queries/%2e%2e%2fA_1")
        );
        assert_eq!(
            StateDir::new("state".into()).of_query(""),
            Path::new("state/queries/%")
        );
    }
}
