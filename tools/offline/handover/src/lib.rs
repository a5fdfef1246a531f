//! Takes over Kafka's data directory without a copy, and gives it back: `klamm take-over` and `klamm give-back`.
//!
//! Both keep a partition in the same files, so no record is read, written or copied. Only the cluster's metadata
//! differs: Kafka's is in `__cluster_metadata-0/`, Klamm's in `klamm-metadata/`. That name decides which of the two
//! owns the directory: Kafka refuses to start with it, and Klamm without it. So both commands
//!
//! 1. write the metadata for the new owner under a name that neither uses, and sync it;
//! 2. create or remove the name `klamm-metadata/` with one rename.
//!
//! After a crash before the rename, nothing has changed; after the rename, the change is complete. Kafka's metadata
//! stays in its place: `klamm give-back` starts from it, because it has records that Klamm does not keep.
//!
//! This crate reads and writes through [`klamm_storage::sys`]; it knows no client, no clock and no settings. `kraft` is
//! Kafka's metadata, `files` its files, `convert` converts the metadata, `logs` finds the logs, `coordinator_counts`
//! counts groups, and `bucket_claim` keeps the bucket for a cluster that comes back.

mod bucket_claim;
mod convert;
mod coordinator_counts;
mod files;
mod give_back;
mod kraft;
mod logs;
mod take_over;

#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::path::Path;

pub use convert::ConfigCheck;
pub use coordinator_counts::CoordinatorCounts;
pub use files::ReadError;
pub use give_back::{GiveBack, GiveError};
use klamm_storage::log_dir::LOCK_FILE;
pub use take_over::{DirectorySummary, TakeError, TakeOver, release};

/// The name of the directory in which new metadata is staged. Both Kafka and Klamm treat it as a deleted log, and
/// remove it.
const STAGING_DIR: &str = "klamm-metadata-0.00000000000000000000000000000000-delete";

/// Where streaming SQL keeps its copies of changelog topics, in a log directory. It is removed when the
/// directory is given back, as Kafka does not start with a directory that is not a log.
pub const SQL_STATE_DIR: &str = "klamm-sql";

/// The folder in the first log directory where a single node without `klamm.table.url` keeps its Iceberg tables.
pub const TABLES_DIR: &str = "klamm-tables";

/// An empty file in a log directory, with which the REST proxy opens its default port. It is removed when the directory is
/// given back, as Kafka's user may then start another proxy at that port.
pub const PROXY_MARK: &str = "klamm.proxy";

/// A lock on a data directory that Kafka respects too: Java uses another kind of lock than Klamm.
pub struct KafkaLock {
    _file: File,
}

impl KafkaLock {
    /// Takes the lock. Kafka keeps the lock file while it runs; otherwise the file is created only if the caller
    /// wants to `change` the directory.
    ///
    /// # Errors
    /// `WouldBlock` if Kafka runs on the directory.
    pub fn take(directory: &Path, change: bool) -> io::Result<Option<KafkaLock>> {
        let path = directory.join(LOCK_FILE);
        if !change && !path.try_exists()? {
            return Ok(None);
        }
        let file = File::options()
            .read(true)
            .write(true)
            .create(change)
            .truncate(false)
            .open(path)?;
        rustix::fs::fcntl_lock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive)?;
        Ok(Some(KafkaLock { _file: file }))
    }
}
