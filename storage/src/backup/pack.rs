//! Writes batches of several logs into one object.

use klamm_protocol::record::Batches;

use super::manifest::{BackupChunk, pack_name, packs_folder};
use crate::tier::upload::OBJECT_BYTES;
use crate::tier::{Bucket, TierError};
use crate::{ReadError, ReadJob};

/// The next batches of a log, for [`write_pack`].
pub struct ChunkRead {
    pub(super) job: ReadJob,
    pub(super) from: i64,
    pub(super) bytes: u64,
    pub(super) bound: i64,
}

impl ChunkRead {
    /// About the share of a pack that it takes, from 0 to 1.
    pub fn share(&self) -> f64 {
        self.bytes as f64 / OBJECT_BYTES as f64
    }
}

/// What a pack has of one log.
pub struct PackedChunk {
    /// `None` if compaction has left no batch there.
    pub(super) chunk: Option<BackupChunk>,
    pub(super) end: i64,
    /// Whether records are missing among its offsets.
    pub(super) has_gaps: bool,
}

/// The last bits of a pack's nonce are the number of its chunks. So a manifest shows whether it uses all of them. Packs
/// of release 0.2.0 have random bits there, and so count as partly used.
const COUNT_BITS: u32 = 16;

/// The nonce of a pack with so many chunks.
pub(super) fn nonce_of(random: i64, chunks: usize) -> i64 {
    (random << COUNT_BITS) | i64::from(u16::try_from(chunks).unwrap_or(0))
}

/// The number of chunks in the pack with this nonce.
pub(super) fn chunks_in(nonce: i64) -> usize {
    usize::try_from(nonce & ((1 << COUNT_BITS) - 1)).unwrap_or(0)
}

/// Writes a pack for the backup `number`, for a thread that may block. Returns a result for each of the first reads: those
/// that did not fit are left out.
///
/// # Errors
/// [`TierError`].
pub fn write_pack(
    bucket: &dyn Bucket,
    cluster_id: &str,
    (number, nonce): (i64, i64),
    reads: Vec<ChunkRead>,
) -> Result<Vec<Result<PackedChunk, ReadError>>, TierError> {
    let (mut content, mut results) = (Vec::new(), Vec::new());
    for ChunkRead { job, from, bound, .. } in reads {
        if content.len() as u64 >= OBJECT_BYTES {
            break;
        }
        results.push(job.run().map(|extents| {
            let bytes = extents.records.to_bytes();
            let (mut next, mut has_gaps) = (from, bytes.is_empty());
            // The read has checked them.
            for batch in Batches::new(bytes.clone()).flatten() {
                let header = batch.header();
                has_gaps |= header.base_offset > next || header.record_count <= header.last_offset_delta;
                next = header.last_offset() + 1;
            }
            let chunk = (!bytes.is_empty()).then(|| BackupChunk {
                start: from,
                end: next,
                number,
                nonce,
                position: (content.len() as u64).cast_signed(),
                bytes: (bytes.len() as u64).cast_signed(),
                crc: crc_fast::crc32_iscsi(&bytes).cast_signed(),
            });
            content.extend_from_slice(&bytes);
            PackedChunk {
                end: chunk.as_ref().map_or(bound, |chunk| chunk.end),
                chunk,
                has_gaps,
            }
        }));
    }
    let packed = results.iter_mut().flatten();
    let chunks = Vec::from_iter(packed.filter_map(|packed| packed.chunk.as_mut()));
    let nonce = nonce_of(nonce, chunks.len());
    chunks.into_iter().for_each(|chunk| chunk.nonce = nonce);
    if !content.is_empty() {
        let name = format!("{}/{}", packs_folder(cluster_id), pack_name(number, nonce));
        bucket.put(&name, content.into())?;
    }
    Ok(results)
}
