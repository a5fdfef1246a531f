//! The interface to an object store, and a partition's folder in it.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;

use super::format::TierPointer;
use crate::LogKey;

/// The most names that [`Bucket::list`] returns.
pub const LISTED_MAX: usize = 200;

/// Why a call to a bucket has failed, or what is wrong with an object. A failed call may still take effect.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TierError {
    /// The store asks for fewer requests.
    #[error("{0}")]
    Throttled(String),
    /// The object ends before the range does.
    #[error("{0}")]
    BeyondEnd(String),
    /// Any other cause.
    #[error("{0}")]
    Other(String),
}

/// A store of objects. Names have `/` between their parts. Every call blocks; a remote store sets it a time limit.
pub trait Bucket: Send + Sync {
    /// Stores an object durably, whole or not at all.
    ///
    /// # Errors
    /// [`TierError`], as for every call.
    fn put(&self, name: &str, content: Bytes) -> Result<(), TierError>;

    /// Stores a small object if it still has the content `expected`, or with `None` if it does not exist. Returns whether
    /// it did. A store with conditional writes does that in one step; the default compares first, and writes then.
    ///
    /// # Errors
    /// [`TierError`].
    fn put_if(&self, name: &str, expected: Option<&[u8]>, content: Bytes) -> Result<bool, TierError> {
        Ok(holds(self, name, expected)? && self.put(name, content).map(|()| true)?)
    }

    /// Reads a part of an object.
    ///
    /// # Errors
    /// Also if there is no such object.
    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, TierError>;

    /// The first names in `folder` that come after `after`, sorted and without the folder: at most [`LISTED_MAX`], and
    /// none only if there are no more.
    ///
    /// # Errors
    /// [`TierError`].
    fn list(&self, folder: &str, after: &str) -> Result<Vec<String>, TierError>;

    /// Deletes an object, if it exists.
    ///
    /// # Errors
    /// [`TierError`].
    fn delete(&self, name: &str) -> Result<(), TierError>;
}

/// The condition of [`Bucket::put_if`].
pub(super) fn holds(
    bucket: &(impl Bucket + ?Sized),
    name: &str,
    expected: Option<&[u8]>,
) -> Result<bool, TierError> {
    if let Some(expected) = expected {
        return Ok(bucket.get(name, 0..expected.len() as u64)? == expected);
    }
    let (folder, own) = name.rsplit_once('/').unwrap_or(("", name));
    let after = own
        .char_indices()
        .next_back()
        .map_or("", |(last, _)| &own[..last]);
    Ok(!bucket.list(folder, after)?.iter().any(|other| other == own))
}

/// The tier of one partition, as a committed pointer describes it.
#[derive(Clone)]
pub struct Tier {
    /// Where its objects are.
    pub bucket: Arc<dyn Bucket>,
    /// From [`folder`].
    pub folder: String,
    /// What it holds.
    pub pointer: TierPointer,
}

/// The folder of a partition's objects. `id` tells it from those of earlier times when the topic was tiered.
pub fn folder(cluster_id: &str, key: LogKey, id: i64) -> String {
    format!("{cluster_id}/{}/{}-{id}", key.topic_id, key.partition)
}

/// Writes, reads, lists and deletes an object, as a broker would.
///
/// # Errors
/// The step that failed, and why.
pub fn probe_bucket(bucket: &dyn Bucket, nonce: u64) -> Result<(), String> {
    const CONTENT: Bytes = Bytes::from_static(b"klamm");
    let folder = format!("trial-{nonce:016x}");
    let name = format!("{folder}/object");
    let failed = |step: &'static str| move |error: TierError| format!("cannot {step}: {error}");
    bucket.put(&name, CONTENT).map_err(failed("write"))?;
    let (read, listed) = (bucket.get(&name, 1..4), bucket.list(&folder, ""));
    let deleted = bucket.delete(&name);
    if read.map_err(failed("read"))? != CONTENT[1..4] {
        return Err("a read returns other bytes than were written".to_owned());
    }
    if listed.map_err(failed("list"))? != ["object"] {
        return Err("a list lacks an object that was written".to_owned());
    }
    deleted.map_err(failed("delete"))
}
