//! One partition's log: it knows batches and offsets, no replicas and no clients.
//!
//! [`Log`] is a state machine: it decides appends and reads in memory, and hands out the work for the disk as
//! [`IoJob`](io_queue::IoJob)s for the log directory's [`io_queue`]. The files are Kafka's own; `docs/internals/formats.md`
//! draws them. Every disk access goes through [`sys`].
//!
//! Read on in [`log`], then in `recovery` for the start after a crash, and in [`log_dir`] for the directory of all
//! logs.

mod aborted_index;
pub mod backup;
pub mod bug;
mod check;
mod checkpoint;
mod compaction;
mod epochs;
mod files;
mod index;
pub mod io_queue;
#[cfg(test)]
mod kafka_tests;
mod log;
pub mod log_dir;
mod log_key;
mod loss;
mod missing_start;
mod names;
mod presence;
mod producers;
mod read_error;
mod read_job;
mod recovery;
pub mod repair;
mod replay;
mod scan;
mod scrub;
mod sealed;
mod segment;
mod sidecars;
mod start;
pub mod sys;
mod tail;
pub mod tier;
mod transactions;
mod write_time;

pub use check::LogDamage;
pub use compaction::{CompactJob, CompactionResult};
pub use epochs::LeaderEpochs;
pub use files::OpenFiles;
pub use io_queue::{IoCompletion, IoJob, IoJobError};
pub use log::append::{AppendError, AppendedOffsets};
pub use log::completion::LogProgress;
pub use log::moving::{CopyProgress, MoveCopy, MoveError, MoveStep};
pub use log::read::{
    AbortedJob, FetchedBatches, FoundRecord, LogRead, LookupJob, ReadError, ReadJob, TimestampLookup,
};
pub use log::tiered::SegmentSummary;
pub use log::write_time::{WriteTime, WriteTimeJob};
pub use log::{Log, LogConfig, OpenOptions};
pub use log_key::LogKey;
pub use loss::{ExpectedLog, RecordLoss};
pub use missing_start::MissingStart;
pub use names::is_linked_log;
pub use presence::PresenceCheck;
pub use producers::{ProducerCheck, ProducerError, ProducerState};
pub use recovery::OpenError;
pub use scrub::{ScrubCursor, ScrubJob};
pub use tail::TailCache;
pub use transactions::AbortedTransaction;
