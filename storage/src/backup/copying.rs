//! Extends the backup of one log up to a *cut*, the log's offsets at the instant of the backup. Decides which parts of
//! the last backup are reused, and what is uploaded next.
//!
//! | log | bulk | chunks |
//! |---|---|---|
//! | tiered | the partition's tier | the rest |
//! | compacted | none | all of it |
//! | any other | a tier of the backup's own | the rest |

use std::sync::Arc;

use super::manifest::{BackupChunk, LogBackup, NONCE_BITS, OWN_TIER};
use super::pack::{ChunkRead, PackedChunk};
use crate::tier::upload::OBJECT_BYTES;
use crate::tier::{Bucket, Tier, TierPointer, UploadJob, UploadResult};
use crate::{Log, LogKey, ReadError};

/// The largest chunk with several batches.
const CHUNK_BYTES: usize = 4 << 20;

/// Once a log has this many chunks, their records move into the backup's own tier, however small they are. A restore
/// downloads each chunk separately.
const CHUNKS_MAX: usize = 8;

/// A compacted log is uploaded again when its chunks have twice its size, and this much more.
const SLACK_BYTES: u64 = 64 << 10;

/// A log at the instant of a backup.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogCut {
    /// The log start offset, over both tiers.
    pub start: i64,
    /// The first offset on the disk.
    pub local_start: i64,
    /// The last stable offset.
    pub stable: i64,
    /// The high watermark.
    pub end: i64,
    /// The leader's epoch.
    pub leader_epoch: i32,
    /// The id and the pointer of its tier.
    pub tier: Option<(i64, TierPointer)>,
    /// Whether its topic is compacted.
    pub is_compacted: bool,
}

/// Where the next upload goes.
pub struct UploadDestination<'a> {
    /// The bucket.
    pub bucket: &'a Arc<dyn Bucket>,
    /// The cluster.
    pub cluster_id: &'a str,
    /// The name of the log's topic.
    pub topic: &'a str,
    /// A random number.
    pub nonce: u64,
    /// Milliseconds since 1970.
    pub now_ms: i64,
}

/// What a log needs next.
#[allow(clippy::large_enum_variant, reason = "it is taken apart at once")]
pub enum BackupStep {
    /// Nothing: its backup has reached the cut.
    Done,
    /// This upload, and then [`LogBackupWriter::on_uploaded`].
    Upload(UploadJob),
    /// A chunk, and then [`LogBackupWriter::on_packed`].
    Chunk(ChunkRead),
}

/// Backs up one log step by step, up to its cut. The log has to be [kept](Log::set_kept) from the cut on.
pub struct LogBackupWriter {
    cut: LogCut,
    number: i64,
    /// Invariant: it is a correct backup of the log up to its end, after each step.
    backup: LogBackup,
    /// Whether it has chunks of a compacted log from an earlier cut. A compaction since then may have removed the
    /// tombstones and markers that belong to them. That shows as a gap in the later offsets.
    has_older_chunks: bool,
    has_merged: bool,
    /// Whether the records may go into a tier of the backup's own.
    has_own_tier: bool,
}

impl LogBackup {
    /// The backup of a log that has no records from `start` on.
    pub fn empty(key: LogKey, start: i64) -> LogBackup {
        LogBackup {
            topic_id: key.topic_id.0,
            partition: key.partition,
            start,
            end: start,
            last_epoch: -1,
            tier_id: OWN_TIER,
            ..LogBackup::default()
        }
    }

    /// Whether the backup `number` should upload the log again, because its chunks have records that DeleteRecords or
    /// compaction has removed since. That happens at most once in `period` backups, as the log may be large.
    pub fn is_due_for_rewrite(&self, log: &Log, cut: &LogCut, number: i64, period: i64) -> bool {
        let Some(first) = self.chunks.first() else {
            return false;
        };
        let straddles = |chunk: &BackupChunk| chunk.start < cut.start && cut.start < chunk.end;
        let is_trimmed = self.chunks.iter().any(straddles);
        let is_compacted = cut.is_compacted
            && log.compacted_to() > first.start
            && self.chunk_bytes() > bytes_between(log, 0, self.end);
        // Each log has periods of its own, so that the uploads are spread out.
        let shift = i64::from(crc_fast::crc32_iscsi(&self.topic_id.0)) + i64::from(self.partition);
        let period_of = |number: i64| number.saturating_add(shift) / period.max(1);
        let is_old = |chunk: &BackupChunk| period_of(chunk.number) < period_of(number);
        (is_trimmed || is_compacted) && self.chunks.iter().any(is_old)
    }
}

fn epoch_before(log: &Log, end: i64) -> i32 {
    log.leader_epochs().epoch_of(end - 1).unwrap_or(-1)
}

/// About the bytes of the batches between two offsets.
fn bytes_between(log: &Log, from: i64, to: i64) -> u64 {
    let parts = log.summaries().map(|segment| {
        let inside = (segment.end.min(to) - segment.start.max(from)).max(0);
        let all = (segment.end - segment.start).max(1);
        u128::from(segment.bytes) * u128::from(inside.unsigned_abs()) / u128::from(all.unsigned_abs())
    });
    u64::try_from(parts.sum::<u128>()).unwrap_or(u64::MAX)
}

impl LogBackupWriter {
    /// Begins the backup `number`. Reuses the part of the previous backup, `before`, that still matches the log.
    pub fn new(log: &Log, cut: LogCut, before: Option<&LogBackup>, number: i64) -> LogBackupWriter {
        // The same epoch at the same offset means the same records before it. An unclean election or a power cut breaks that.
        let agrees = |end: i64, epoch: i32| end <= cut.end && epoch >= 0 && epoch_before(log, end) == epoch;
        let mut backup = LogBackup::empty(log.key(), cut.start);
        let has_own_tier = cut.tier.is_none() && !cut.is_compacted;
        let (tier_id, mut pointer) = cut.tier.unwrap_or((OWN_TIER, TierPointer::at(cut.start)));
        if let Some(before) = before {
            let old = before.pointer();
            let is_own = has_own_tier && before.tier_id == OWN_TIER && !old.is_empty();
            let keeps_tier = is_own && agrees(old.end, old.last_epoch);
            if keeps_tier {
                (pointer, backup.tier_since) = (old, before.tier_since);
                backup.start = before.start.max(cut.start);
            }
            let follows = old.is_empty() || keeps_tier || (tier_id != OWN_TIER && tier_id == before.tier_id);
            let is_bloated = cut.is_compacted && before.chunk_bytes() > 2 * log.size_bytes() + SLACK_BYTES;
            if follows && !is_bloated && agrees(before.end, before.last_epoch) {
                backup.start = before.start.max(cut.start);
                (backup.end, backup.chunks) = (before.end, before.chunks.clone());
            }
        }
        backup.tier_id = tier_id;
        let mut copying = LogBackupWriter {
            cut,
            number,
            backup,
            has_older_chunks: false,
            has_merged: false,
            has_own_tier,
        };
        copying.point_at(log, pointer.without_before(copying.backup.start));
        copying.has_older_chunks = cut.is_compacted && !copying.backup.chunks.is_empty();
        copying
    }

    /// The backup so far.
    pub fn backup(&self) -> &LogBackup {
        &self.backup
    }

    /// The bytes of its batches, as far as they are known without the bucket.
    pub fn size_bytes(&self, log: &Log) -> u64 {
        match self.has_own_tier {
            true => bytes_between(log, self.backup.start, self.backup.end),
            false => self.backup.pointer().size_bytes() + self.backup.chunk_bytes(),
        }
    }

    fn point_at(&mut self, log: &Log, pointer: TierPointer) {
        self.backup.set_pointer(pointer);
        if pointer.is_empty() {
            self.backup.tier_since = 0;
        }
        self.backup.chunks.retain(|chunk| chunk.end > pointer.end);
        self.end_at(log, self.backup.end.max(pointer.end));
    }

    fn end_at(&mut self, log: &Log, end: i64) {
        (self.backup.end, self.backup.last_epoch) = (end, epoch_before(log, end));
    }

    /// The next step.
    ///
    /// # Errors
    /// [`ReadError`] if the log no longer has the records.
    pub fn next_copy(&mut self, log: &Log, to: &UploadDestination<'_>) -> Result<BackupStep, ReadError> {
        if let Some(job) = self.upload(log, to) {
            return Ok(BackupStep::Upload(job));
        }
        // A tiered log may lack offsets between its tier and its disk.
        if self.backup.end < self.cut.local_start {
            self.end_at(log, self.cut.local_start);
        }
        if self.backup.end >= self.cut.end {
            return Ok(BackupStep::Done);
        }
        if !std::mem::replace(&mut self.has_merged, true) {
            self.merge(log);
        }
        let (from, bound) = (self.backup.end, self.cut.end);
        let job = log.read_kept(from, bound, CHUNK_BYTES)?;
        let bytes = bytes_between(log, from, bound).min(CHUNK_BYTES as u64);
        Ok(BackupStep::Chunk(ChunkRead {
            job,
            from,
            bytes,
            bound,
        }))
    }

    fn upload(&self, log: &Log, to: &UploadDestination<'_>) -> Option<UploadJob> {
        let (pointer, stable) = (self.backup.pointer(), self.cut.stable);
        // An upload begins at the log start offset at the earliest, which may have risen since the cut.
        let is_possible = self.has_own_tier && (log.log_start_offset()..stable).contains(&pointer.end);
        let is_due = || {
            self.backup.chunks.len() >= CHUNKS_MAX || bytes_between(log, pointer.end, stable) >= OBJECT_BYTES
        };
        if !is_possible || !is_due() {
            return None;
        }
        let tier = Tier {
            bucket: Arc::clone(to.bucket),
            folder: self.backup.folder(to.cluster_id),
            pointer,
        };
        let nonce = (self.number.unsigned_abs() << NONCE_BITS) | (to.nonce >> (u64::BITS - NONCE_BITS));
        log.upload(tier, to.topic, stable, (self.cut.leader_epoch, nonce), to.now_ms)
    }

    /// Drops the last chunks that are no larger than all chunks after them together, so that they are uploaded again as
    /// one. Then `n` backups of a slow log leave about `log n` chunks. One chunk never spans two segments.
    fn merge(&mut self, log: &Log) {
        let end = self.backup.end;
        let bases = log.segment_times().map(|(base_offset, _)| base_offset);
        let base_offset = bases.take_while(|base_offset| *base_offset <= end).last();
        let floor = base_offset.unwrap_or(end).max(self.cut.local_start);
        let mut bytes = bytes_between(log, end, self.cut.end).max(1);
        while let Some(last) = self.backup.chunks.last() {
            let (start, size) = (last.start, last.bytes.unsigned_abs());
            // Allow 50 % more, as the sizes are estimates.
            let is_small = size <= bytes + bytes / 2 && size + bytes <= CHUNK_BYTES as u64;
            if !is_small || start < floor.max(log.compacted_to()) {
                return;
            }
            bytes += size;
            self.backup.chunks.pop();
            self.end_at(log, start.max(self.backup.pointer().end));
        }
    }

    /// The upload of [`BackupStep::Upload`] is done; `None` if it found no batch.
    pub fn on_uploaded(&mut self, log: &Log, uploaded: Option<&UploadResult>) {
        let before = self.backup.pointer();
        let Some(pointer) = uploaded.and_then(|uploaded| before.with(uploaded)) else {
            self.has_own_tier = false;
            return;
        };
        if before.is_empty() {
            self.backup.tier_since = self.number;
        }
        self.point_at(log, pointer);
    }

    /// The chunk of [`BackupStep::Chunk`] is in the bucket.
    pub fn on_packed(&mut self, log: &Log, packed: PackedChunk) {
        if packed.has_gaps && std::mem::take(&mut self.has_older_chunks) {
            self.backup.chunks.clear();
            return self.end_at(log, self.backup.pointer().end);
        }
        self.backup.chunks.extend(packed.chunk);
        self.end_at(log, packed.end);
    }
}
