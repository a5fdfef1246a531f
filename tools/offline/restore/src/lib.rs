//! Makes a node's directories from a backup: `klamm restore`. It only reads the bucket.
//!
//! A backup is the cluster at one instant, so transactions are open in it. The restore ends them as their coordinator would
//! have, and leaves the transactional ids out: no producer of the old cluster can go on with half a transaction.
//!
//! This crate knows no client, no clock and no settings. `store` repeats failed calls to the bucket, and `backup` opens a backup.
//! `records` makes one of its logs from what `source` reads, the `losses` that it meets, and the pauses of `connectors`.
//! `cluster` makes the new metadata. `node` writes the directories with their `logs`, which are `unfinished` until then.

mod backup;
mod cluster;
mod connectors;
mod error;
mod logs;
mod losses;
mod node;
mod records;
mod source;
mod store;
#[cfg(test)]
mod tests;
mod unfinished;

pub use backup::Backup;
pub use cluster::NewCluster;
pub use error::RestoreError;
pub use logs::Progress;
pub use losses::Loss;
pub use node::{NewNode, RestoreAttempt, RestoreSummary};
pub use records::LogRecords;
pub use store::{Clock, Store};
pub use unfinished::UnfinishedRestore;
