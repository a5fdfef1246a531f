//! The tier: the older part of a log, in a bucket. It knows no replicas, and nothing of where a [`TierPointer`] is kept.
//!
//! An upload writes one object, which never changes. It has blocks of batches, the producers' state at its end, and the
//! root of an index of all blocks so far. The upload counts once its caller has committed the pointer to that root. So
//! a call that fails, lands late or lands twice leaves at most an object that nothing refers to.
//!
//! Invariant: an offset in the tier has one value, until retention or compaction removes it. Every block ends with a
//! batch at its last offset, so a reader always makes progress.
//!
//! Every function that takes a [`Tier`] may block for as long as its [`Bucket`] does. Read on in `format` for the
//! bytes, `upload` for writing, `compact` for compaction, and `read` for reading, retention and the removal of objects.
//! `check` looks for lost objects, and `owner` keeps a second cluster with the same id from writing.

mod bucket;
mod check;
mod compact;
#[cfg(test)]
mod compact_tests;
mod directory;
mod format;
pub mod memory;
mod object;
mod owner;
mod read;
#[cfg(test)]
mod tests;
pub(crate) mod upload;

pub use self::bucket::{Bucket, LISTED_MAX, Tier, TierError, folder, probe_bucket};
pub use self::compact::{CompactionPolicy, CompactionProgress, TierCompaction};
pub use self::directory::DirectoryBucket;
pub use self::format::TierPointer;
pub use self::object::free_spare_buffers;
pub use self::owner::{FencedBucket, OwnerEpoch, OwnerMarker, WritePermit, not_owner_message};
pub use self::read::{BlockLocation, TierBlock, TierRetention, TrimResult, remove_some};
pub use self::upload::{UploadError, UploadJob, UploadResult};
