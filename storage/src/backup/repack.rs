//! Moves chunks out of packs that also hold records which no log needs any more. Otherwise one quiet partition would
//! keep the deleted records of others in the bucket for ever.
//!
//! The chunks are copied into new packs, and only the next manifest names those. Earlier backups keep the old packs,
//! which go when the last of these backups expires.

use std::collections::BTreeMap;

use super::manifest::{BackupChunk, BackupName, Manifest, pack_name, packs_folder};
use super::pack::{chunks_in, nonce_of};
use crate::tier::upload::OBJECT_BYTES;
use crate::tier::{Bucket, TierError};

/// The most packs that one backup reads, and about the most bytes. The next backup takes the rest.
const PACKS_MAX: usize = 64;
const BYTES_MAX: usize = 64 << 20;

/// The index of a log in a manifest, and that of a chunk in the log.
type ChunkIndex = (usize, usize);

impl Manifest {
    /// Copies its chunks out of partly used packs with a lower number than `below`, and refers to the copies. `name` is
    /// the name that this manifest will get. A pack that cannot be read stays: the check of the backup reports it.
    ///
    /// # Errors
    /// [`TierError`] if a new pack cannot be written.
    pub fn repack(
        &mut self,
        bucket: &dyn Bucket,
        name: &BackupName,
        below: i64,
        random: u64,
    ) -> Result<(), TierError> {
        let folder = packs_folder(&name.cluster_id);
        let (mut content, mut moved, mut read_bytes) = (Vec::new(), Vec::new(), 0);
        let mut due = self.partly_used_packs(below).take(PACKS_MAX).peekable();
        let mut serial = random;
        while let Some((pack, indexes)) = due.next() {
            let chunks = Vec::from_iter(indexes.iter().map(|(log, at)| &self.logs[*log].chunks[*at]));
            if let Some(copies) = download(bucket, &format!("{folder}/{pack}"), &chunks) {
                for (index, bytes) in indexes.into_iter().zip(copies) {
                    moved.push((index, content.len()));
                    content.extend_from_slice(&bytes);
                    read_bytes += bytes.len();
                }
            }
            let is_last = due.peek().is_none() || read_bytes >= BYTES_MAX;
            if !moved.is_empty() && (is_last || content.len() as u64 >= OBJECT_BYTES) {
                serial = serial.wrapping_add(1);
                let nonce = nonce_of(serial.cast_signed(), moved.len());
                let object = format!("{folder}/{}", pack_name(name.number, nonce));
                bucket.put(&object, std::mem::take(&mut content).into())?;
                for ((log, at), position) in moved.drain(..) {
                    let chunk = &mut self.logs[log].chunks[at];
                    (chunk.number, chunk.nonce) = (name.number, nonce);
                    chunk.position = (position as u64).cast_signed();
                }
            }
            if is_last {
                break;
            }
        }
        Ok(())
    }

    /// The packs of which it does not use every chunk, oldest first, each with the chunks that it uses.
    fn partly_used_packs(&self, below: i64) -> impl Iterator<Item = (String, Vec<ChunkIndex>)> + use<> {
        let mut packs = BTreeMap::<(i64, i64), Vec<ChunkIndex>>::new();
        for (log, backup) in self.logs.iter().enumerate() {
            for (at, chunk) in backup.chunks.iter().enumerate() {
                if chunk.number < below {
                    packs
                        .entry((chunk.number, chunk.nonce))
                        .or_default()
                        .push((log, at));
                }
            }
        }
        packs
            .into_iter()
            .filter(|((_, nonce), used)| used.len() != chunks_in(*nonce))
            .map(|((number, nonce), used)| (pack_name(number, nonce), used))
    }
}

/// Reads chunks of one pack with one call; `None` if that fails, or one of them is damaged.
fn download(bucket: &dyn Bucket, object: &str, chunks: &[&BackupChunk]) -> Option<Vec<bytes::Bytes>> {
    let end_of = |chunk: &BackupChunk| chunk.position.unsigned_abs() + chunk.bytes.unsigned_abs();
    let start = chunks.iter().map(|chunk| chunk.position.unsigned_abs()).min()?;
    let end = chunks.iter().map(|chunk| end_of(chunk)).max()?;
    let all = bucket.get(object, start..end).ok()?;
    let copies = chunks.iter().map(|chunk| {
        let from = usize::try_from(chunk.position.unsigned_abs() - start).ok()?;
        let to = usize::try_from(end_of(chunk) - start).ok()?;
        let is_sound = crc_fast::crc32_iscsi(all.get(from..to)?).cast_signed() == chunk.crc;
        is_sound.then(|| all.slice(from..to))
    });
    copies.collect()
}
