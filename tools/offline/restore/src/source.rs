//! The batches of a log as the bucket has them, and a way past the objects that it has lost.

use std::ops::Range;
use std::sync::Arc;

use klamm_protocol::record::Batch;
use klamm_storage::backup::{BackupChunk, BackupReader, LogBackup, TierOrigin, inheriting_bucket};
use klamm_storage::tier::{Bucket, Tier, TierError};

/// Reads a log's tier, and then its chunks. A call that has failed can be repeated.
pub(crate) struct BackupSource<'a> {
    bucket: &'a Arc<dyn Bucket>,
    cluster_id: &'a str,
    log: &'a LogBackup,
    origins: &'a [TierOrigin],
    /// Keeps its position in the tier's index between reads.
    tier_reader: Option<BackupReader<'a>>,
    /// The log with no tier, for reading one chunk at a time.
    chunk_log: LogBackup,
    next: i64,
}

impl<'a> BackupSource<'a> {
    pub(crate) fn new(
        bucket: &'a Arc<dyn Bucket>,
        cluster_id: &'a str,
        (log, origins): (&'a LogBackup, &'a [TierOrigin]),
        from: i64,
    ) -> BackupSource<'a> {
        let mut chunk_log = log.clone();
        chunk_log.tier_pointer.clear();
        chunk_log.start = 0;
        BackupSource {
            bucket,
            cluster_id,
            log,
            origins,
            tier_reader: None,
            chunk_log,
            next: from,
        }
    }

    /// The next batches, which may be none; `None` at the end.
    pub(crate) fn read(&mut self) -> Result<Option<Vec<Batch>>, TierError> {
        let tier_end = self.log.pointer().end;
        if self.next < tier_end {
            let new = || BackupReader::new(self.bucket, self.cluster_id, (self.log, self.origins), self.next);
            let Some(batches) = self.tier_reader.get_or_insert_with(new).read()? else {
                self.next = tier_end;
                return Ok(Some(Vec::new()));
            };
            if let Some(last) = batches.last() {
                self.next = last.header().last_offset() + 1;
            }
            return Ok(Some(batches));
        }
        let Some(chunk) = self.chunk() else {
            return Ok(None);
        };
        self.chunk_log.chunks = vec![chunk.clone()];
        let batches =
            BackupReader::new(self.bucket, self.cluster_id, (&self.chunk_log, &[]), self.next).read()?;
        self.next = chunk.end;
        Ok(Some(batches.unwrap_or_default()))
    }

    fn chunk(&self) -> Option<&'a BackupChunk> {
        let log: &'a LogBackup = self.log;
        let read = log.chunks.partition_point(|chunk| chunk.end <= self.next);
        log.chunks.get(read)
    }

    /// Leaves out what [`BackupSource::read`] cannot read, and returns its offsets.
    pub(crate) fn skip(&mut self) -> Range<i64> {
        let start = self.next;
        self.next = match start < self.log.pointer().end {
            true => self.after_lost_block(),
            false => self.chunk().map_or(self.log.end, |chunk| chunk.end),
        };
        self.tier_reader = None;
        start..self.next
    }

    fn after_lost_block(&self) -> i64 {
        let tier = Tier {
            bucket: inheriting_bucket(Arc::clone(self.bucket), self.origins),
            folder: self.log.folder(self.cluster_id),
            pointer: self.log.pointer(),
        };
        match tier.locate(self.next) {
            Ok(topic_partition) => topic_partition.offsets().end,
            // A part of the index is lost.
            Err(_) => first_found(self.next..tier.pointer.end, |offset| tier.locate(offset).is_ok()),
        }
    }
}

/// The offsets of a log's tier that no object in the bucket covers, by their names. It downloads nothing.
pub(crate) fn unlisted(
    bucket: &dyn Bucket,
    cluster_id: &str,
    (log, origins): (&LogBackup, &[TierOrigin]),
) -> Result<Vec<Range<i64>>, TierError> {
    let offsets_of = |name: &String| {
        let mut parts = name.split('-').map(|part| part.parse::<i64>().ok());
        let offsets = (parts.next()??, parts.next()??);
        (!name.ends_with(".tmp")).then_some(offsets)
    };
    let (own, mut covered) = (log.folder(cluster_id), Vec::new());
    for folder in origins.iter().map(|origin| &*origin.folder).chain([&*own]) {
        let mut names = bucket.list(folder, "")?;
        while let Some(last) = names.last() {
            covered.extend(names.iter().filter_map(offsets_of));
            names = bucket.list(folder, last)?;
        }
    }
    covered.sort_unstable();
    let (pointer, mut gaps) = (log.pointer(), Vec::new());
    let mut next = pointer.start.max(log.start);
    for (start, end) in covered.into_iter().chain([(pointer.end, pointer.end)]) {
        gaps.push(next..start.min(pointer.end));
        next = next.max(end);
    }
    gaps.retain(|gap| !gap.is_empty());
    Ok(gaps)
}

/// The first offset after the start that `is_found`, or else the end. Steps double, so few are tried.
fn first_found(offsets: Range<i64>, is_found: impl Fn(i64) -> bool) -> i64 {
    let (mut lost, mut found, mut step) = (offsets.start, offsets.end, 1_i64);
    while found - lost > 1 {
        let offset = lost + step.min((found - lost) / 2);
        match is_found(offset) {
            true => found = offset,
            false => (lost, step) = (offset, step.saturating_mul(2)),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_ends_at_the_first_offset_behind_a_lost_page() {
        for first in 11..=300 {
            assert_eq!(first_found(10..300, |offset| offset >= first), first);
        }
        assert_eq!(first_found(0..i64::MAX, |_| false), i64::MAX);
    }
}
