//! Reads the batches of a log from a backup.

use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::record::{Batch, Batches};

use super::inherited::{TierOrigin, inheriting_bucket};
use super::manifest::{BackupChunk, LogBackup, pack_name, packs_folder};
use crate::tier::{BlockLocation, Bucket, Tier, TierError};

/// The batches of one log, a block or a chunk at a time. A call that has failed can be repeated.
pub struct BackupReader<'a> {
    bucket: Arc<dyn Bucket>,
    packs: String,
    tier: Tier,
    location: Option<BlockLocation>,
    chunks: &'a [BackupChunk],
    next: i64,
}

impl<'a> BackupReader<'a> {
    /// Begins with the batch that has the offset `from`. `origins` are those of the log's tier.
    pub fn new(
        bucket: &Arc<dyn Bucket>,
        cluster_id: &str,
        (log, origins): (&'a LogBackup, &[TierOrigin]),
        from: i64,
    ) -> BackupReader<'a> {
        BackupReader {
            bucket: Arc::clone(bucket),
            packs: packs_folder(cluster_id),
            tier: Tier {
                bucket: inheriting_bucket(Arc::clone(bucket), origins),
                folder: log.folder(cluster_id),
                pointer: log.pointer(),
            },
            location: None,
            chunks: &log.chunks,
            next: from,
        }
    }

    /// The next batches, which may be none; `None` at the end.
    ///
    /// # Errors
    /// [`TierError`], also if an object is missing or damaged.
    pub fn read(&mut self) -> Result<Option<Vec<Batch>>, TierError> {
        if self.next < self.tier.pointer.end {
            let location = self.location.clone();
            let block = self
                .tier
                .block(location.map_or_else(|| self.tier.locate(self.next), Ok)?)?;
            let bytes = block
                .read(self.next, i64::MAX, usize::MAX, true)
                .records
                .to_bytes();
            let batches = self.parse(bytes, &self.tier.folder)?;
            (self.next, self.location) = (block.place.offsets().end, block.place.next());
            return Ok(Some(batches));
        }
        let Some((chunk, rest)) = self.chunks.split_first() else {
            return Ok(None);
        };
        let (name, bytes) = read_chunk(&*self.bucket, &self.packs, chunk)?;
        let batches = self.parse(bytes, &name)?;
        (self.next, self.chunks) = (self.next.max(chunk.end), rest);
        Ok(Some(batches))
    }

    fn parse(&self, bytes: Bytes, name: &str) -> Result<Vec<Batch>, TierError> {
        let batches: Result<Vec<Batch>, _> = Batches::new(bytes).collect();
        let mut batches = batches.map_err(|error| TierError::Other(format!("{name} is damaged: {error}")))?;
        batches.retain(|batch| batch.header().last_offset() >= self.next);
        Ok(batches)
    }
}

/// Downloads a chunk from the folder of packs, and checks it. Returns the name of its pack too.
pub(super) fn read_chunk(
    bucket: &dyn Bucket,
    folder: &str,
    chunk: &BackupChunk,
) -> Result<(String, Bytes), TierError> {
    let name = format!("{folder}/{}", pack_name(chunk.number, chunk.nonce));
    let position = chunk.position.unsigned_abs();
    let bytes = bucket.get(&name, position..position + chunk.bytes.unsigned_abs())?;
    if crc_fast::crc32_iscsi(&bytes).cast_signed() != chunk.crc {
        return Err(TierError::Other(format!(
            "{name} is damaged at position {position}"
        )));
    }
    Ok((name, bytes))
}
