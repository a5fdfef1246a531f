//! Decides how the copy of one partition goes on, and whether it may differ from its source. It does no I/O.
//!
//! A copy begins again with [`CopyStage::Probing`] whenever the source may have another log: after an error, a new
//! connection, or a new leader epoch.

use klamm_protocol::messages::fetch::PartitionData;
use klamm_protocol::record::BatchHeader;
use klamm_protocol::{ErrorCode, Records, Uuid};

use crate::audit::AwaitedMarker;

/// After this many empty responses, a mirror is taken to have no batch at its last offset. A tiered one may be slow.
const EMPTY_READS_MAX: u8 = 5;

/// A topic that is mirrored, with the settings of its source that the copy depends on.
#[derive(Clone, Copy, Debug, Default)]
pub struct MirrorTopic {
    /// The id of the mirror.
    pub id: Uuid,
    /// The id of its source.
    pub source_id: Uuid,
    /// Whether `cleanup.policy` has `compact`.
    pub is_compacted: bool,
    /// How long tombstones and markers stay.
    pub delete_retention_ms: i64,
    /// The limit of retention by time; `None` for no limit.
    pub retention_ms: Option<i64>,
    /// The same by size.
    pub retention_bytes: Option<i64>,
}

impl MirrorTopic {
    /// Whether the source still has every tombstone and marker that was written after `since_ms`. Half of their
    /// retention is a margin for clocks.
    fn keeps_tombstones(&self, since_ms: Option<i64>, now_ms: i64) -> bool {
        since_ms.is_some_and(|since_ms| (0..self.delete_retention_ms / 2).contains(&(now_ms - since_ms)))
    }
}

/// What a partition needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyStage {
    /// The mirror has to report its log end offset.
    Probing,
    /// The mirror's last batch has to be compared with the source's.
    Comparing,
    /// The keys of both logs have to be compared.
    NeedsAudit,
    /// That comparison runs.
    Auditing,
    /// Records are copied.
    Copying,
}

/// The copy of one partition.
#[derive(Clone, Debug)]
pub struct PartitionCopy {
    /// Its topic.
    pub mirror: MirrorTopic,
    /// What it needs next.
    pub stage: CopyStage,
    /// The mirror's log end offset.
    pub end: i64,
    /// The source's log start offset, as the mirror knows it.
    pub(crate) start: i64,
    /// Where the source goes on, if it has deleted the records from `end` on and the mirror keeps its own.
    pub(crate) resume_at: Option<i64>,
    /// The connection to the source, and the source's leader epoch, with which the last batch was compared.
    pub(crate) connection: u64,
    pub(crate) leader_epoch: i32,
    /// The last round that has copied records. A Fetch begins with the partitions that have waited longest (KIP-74).
    pub(crate) served: u64,
    /// If the last Fetch has reached the source's end: when it was sent, and the source's last stable offset, or -1.
    at_end: Option<(i64, i64)>,
    /// When this process last knew that the mirror lacks nothing.
    complete_ms: Option<i64>,
    /// Whether compaction may have removed a tombstone or a marker before it was copied.
    is_suspect: bool,
    /// The marker that an audit has missed last. The copy may still bring it.
    pub(crate) awaited_marker: Option<AwaitedMarker>,
    /// How often the mirror has returned nothing for its last offset, since its end was probed.
    empty_reads: u8,
    /// The first offset from which the mirror may lack records that its source has had, until a link takes note of it.
    pub gap_at: Option<i64>,
    /// The mirror keeps the records from here on, even if its source has deleted them.
    pub kept_from: i64,
    /// The offsets that it lacked at the last Fetch.
    pub lag: Option<i64>,
    /// When that was sent.
    pub contact_ms: i64,
    /// When a Fetch last found no lag.
    pub caught_up_ms: i64,
}

/// The batch that a log has at the mirror's last offset.
#[derive(Clone, Copy, Debug)]
pub enum LastBatch {
    /// Its header.
    Found(BatchHeader),
    /// Compaction has removed it.
    Removed,
    /// The offset is before the log's start, or beyond its end.
    OutOfRange,
    /// The response had no room for it.
    Pending,
}

/// The result of comparing the last batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// They are the same.
    Same,
    /// The logs have diverged.
    Different,
    /// Compaction has changed one of them.
    Unknown,
}

impl PartitionCopy {
    /// `stored_ms` is when an earlier process last knew that the mirror lacks nothing.
    pub fn new(mirror: MirrorTopic, stored_ms: Option<i64>, now_ms: i64) -> PartitionCopy {
        PartitionCopy {
            mirror,
            stage: CopyStage::Probing,
            end: -1,
            start: -1,
            resume_at: None,
            connection: 0,
            leader_epoch: -1,
            served: 0,
            at_end: None,
            complete_ms: None,
            // That process may have copied past a gap before it ended.
            is_suspect: mirror.is_compacted && !mirror.keeps_tombstones(stored_ms, now_ms),
            awaited_marker: None,
            empty_reads: 0,
            gap_at: None,
            kept_from: i64::MAX,
            lag: None,
            contact_ms: 0,
            caught_up_ms: 0,
        }
    }

    /// Forgets all offsets. The mirror's broker too may have crashed, and lost what it had not synced.
    pub fn reset(&mut self) {
        (self.stage, self.end, self.start, self.at_end) = (CopyStage::Probing, -1, -1, None);
        (self.resume_at, self.empty_reads) = (None, 0);
    }

    /// The offset of the next Fetch.
    pub(crate) fn fetch_offset(&self) -> i64 {
        self.resume_at.unwrap_or(self.end)
    }

    /// Called when the source has deleted the records from the mirror's end up to `start`. The mirror of a standby keeps its
    /// records, which the last complete cut needs. Any other is emptied by its next append.
    pub(crate) fn skip_to(&mut self, start: i64, now_ms: i64) {
        debug_assert!(start > self.fetch_offset(), "a copy skips only forwards");
        self.on_gap(self.end);
        // Later cuts begin at `start`, so no record before it can be outdated in them.
        self.on_empty(now_ms);
        match self.end > 0 && self.kept_from <= self.end {
            true => self.resume_at = Some(start),
            false => self.end = start,
        }
    }

    /// Called when the mirror has no records, so that none can be outdated.
    pub(crate) fn on_empty(&mut self, now_ms: i64) {
        (self.stage, self.is_suspect, self.complete_ms) = (CopyStage::Copying, false, Some(now_ms));
    }

    /// Called when a response with room for it has no batch at the mirror's last offset. A compacted mirror may end in a gap:
    ///
    /// 1. The first batch after a gap begins a new segment.
    /// 2. A full disk or a power failure keeps that batch from being written. The log now ends at the segment's base offset.
    ///
    /// There is no batch to compare then, so the copy goes on, and an audit follows.
    pub(crate) fn on_empty_read(&mut self) {
        self.empty_reads = self.empty_reads.saturating_add(1);
        if self.mirror.is_compacted && self.empty_reads >= EMPTY_READS_MAX {
            (self.stage, self.is_suspect) = (CopyStage::Copying, true);
        }
    }

    /// The same for a source that ends where its mirror does. A broker that has lost its last files goes on behind their offsets,
    /// so there is no batch to compare until the next record. The copy of a standby must not wait for that, as its cuts would.
    pub(crate) fn on_empty_source_read(&mut self) {
        self.empty_reads = self.empty_reads.saturating_add(1);
        if self.kept_from != i64::MAX && self.empty_reads >= EMPTY_READS_MAX {
            self.stage = CopyStage::Copying;
        }
    }

    /// Called before fetched records are appended.
    pub(crate) fn on_fetched(&mut self, records: &Records, now_ms: i64) {
        let is_safe = self.mirror.keeps_tombstones(self.complete_ms, now_ms);
        if has_gaps(&records.to_bytes(), self.fetch_offset()) {
            self.is_suspect |= !is_safe;
            self.on_gap(self.end);
        }
    }

    pub(crate) fn on_gap(&mut self, offset: i64) {
        self.gap_at = Some(offset.min(self.gap_at.unwrap_or(offset)));
    }

    /// The mirror's end, if its log is known to equal the source's up to there.
    pub fn verified_end(&self) -> Option<i64> {
        (self.stage == CopyStage::Copying && !self.is_suspect).then_some(self.end)
    }

    /// Called when the mirror has what a Fetch has returned, which was sent at `sent_ms`.
    pub(crate) fn on_copied(&mut self, high_watermark: i64, stable_end: i64, sent_ms: i64) {
        let is_comparable = self.end == high_watermark && stable_end <= high_watermark;
        let stable_end = if is_comparable { stable_end } else { -1 };
        self.at_end = (self.end >= high_watermark).then_some((sent_ms, stable_end));
        self.contact_ms = sent_ms;
        self.caught_up_ms = self.at_end.map_or(self.caught_up_ms, |_| sent_ms);
        self.lag = (high_watermark < i64::MAX)
            .then(|| (high_watermark - self.end).max(0))
            .or(self.lag);
        match self.at_end {
            Some(_) if self.is_suspect => self.stage = CopyStage::NeedsAudit,
            Some(_) => self.complete_ms = Some(sent_ms),
            None => {}
        }
        debug_assert!(
            self.stable_end() == -1 || self.stable_end() <= self.end,
            "the last stable offset is unknown, or within the mirror"
        );
    }

    /// The last stable offset that the mirror should have; -1 if that is not known.
    pub(crate) fn stable_end(&self) -> i64 {
        self.at_end.map_or(-1, |(_, stable_end)| stable_end)
    }

    /// Whether the last Fetch has reached the source's end.
    pub(crate) fn is_at_end(&self) -> bool {
        self.at_end.is_some()
    }

    /// Called when an audit has found no difference.
    pub(crate) fn on_audited(&mut self) {
        self.stage = CopyStage::Copying;
        if let Some((sent_ms, _)) = self.at_end {
            (self.is_suspect, self.complete_ms) = (false, Some(sent_ms));
        }
    }

    /// Whether the mirror had all that the source had at the last Fetch.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.stage == CopyStage::Copying && self.at_end.is_some() && !self.is_suspect
    }

    /// When the mirror last lacked nothing, unless it needs an audit.
    pub(crate) fn complete_ms(&self) -> Option<i64> {
        self.complete_ms.filter(|_| !self.is_suspect)
    }
}

impl LastBatch {
    /// Reads the response to a Fetch at `offset`.
    ///
    /// # Errors
    /// Why the log cannot be read there now.
    pub fn of(data: &PartitionData, offset: i64) -> Result<LastBatch, String> {
        if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
            return Ok(LastBatch::OutOfRange);
        }
        if !data.error_code.is_none() {
            return Err(format!("cannot be read: {}", data.error_code));
        }
        if data.high_watermark <= offset {
            return Err(format!(
                "ends at offset {}, before {}",
                data.high_watermark,
                offset + 1
            ));
        }
        let bytes = data.records.as_ref().map(Records::to_bytes).unwrap_or_default();
        if bytes.len() < BatchHeader::SIZE {
            return Ok(LastBatch::Pending);
        }
        match BatchHeader::decode(&bytes).map_err(|error| format!("cannot be read: {error}"))? {
            header if header.base_offset <= offset => Ok(LastBatch::Found(header)),
            _ => Ok(LastBatch::Removed),
        }
    }
}

/// Compares the batches that two logs have at the same offset. Leader epochs would not do: a disk snapshot repeats them.
pub fn compare(one: LastBatch, other: LastBatch, is_compacted: bool) -> Comparison {
    let (LastBatch::Found(one), LastBatch::Found(other)) = (one, other) else {
        return Comparison::Unknown;
    };
    let offsets = |header: &BatchHeader| (header.base_offset, header.last_offset());
    let is_whole = |header: &BatchHeader| header.record_count > header.last_offset_delta;
    let origin = |header: &BatchHeader| (header.producer_id, header.base_sequence, header.max_timestamp_ms);
    let has_same_offsets = offsets(&one) == offsets(&other);
    // A compaction also changes a batch from which it removes nothing, to write the delete horizon.
    let may_be_rewritten = is_compacted && has_same_offsets && origin(&one) == origin(&other);
    if has_same_offsets && one.crc == other.crc {
        Comparison::Same
    } else if may_be_rewritten || !is_whole(&one) || !is_whole(&other) {
        Comparison::Unknown
    } else {
        Comparison::Different
    }
}

/// Whether these batches lack a record from the offset `next` on.
fn has_gaps(mut bytes: &[u8], mut next: i64) -> bool {
    while let Ok(header) = BatchHeader::decode(bytes) {
        if header.base_offset > next || header.record_count <= header.last_offset_delta {
            return true;
        }
        next = header.last_offset().saturating_add(1);
        bytes = bytes.get(header.total_size()..).unwrap_or_default();
    }
    false
}

#[cfg(test)]
mod tests {
    use klamm_protocol::record::{Batch, BatchBuilder, Compression};

    use super::*;

    const COMPACTED: MirrorTopic = MirrorTopic {
        id: Uuid([1; 16]),
        source_id: Uuid([2; 16]),
        is_compacted: true,
        delete_retention_ms: 1_000,
        retention_ms: None,
        retention_bytes: None,
    };

    fn batch(offset: i64, offsets: i32, timestamp_ms: i64, value: &str) -> Batch {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.append(timestamp_ms, Some(b"k"), Some(value.as_bytes()));
        batch.at(offset, 0).last_offset_delta(offsets - 1);
        batch.finish()
    }

    /// Copies a batch that ends the source's log. Returns the next stage.
    fn copy(copy: &mut PartitionCopy, batch: &Batch, now_ms: i64) -> CopyStage {
        copy.on_fetched(&Records::from(batch.to_bytes()), now_ms);
        copy.end = batch.header().last_offset() + 1;
        copy.on_copied(copy.end, copy.end, now_ms);
        copy.stage
    }

    fn resumed(stored_ms: Option<i64>, now_ms: i64) -> PartitionCopy {
        let mut copy = PartitionCopy::new(COMPACTED, stored_ms, now_ms);
        (copy.stage, copy.end) = (CopyStage::Copying, 5);
        copy
    }

    #[test]
    fn last_batches_differ_unless_compaction_explains_it() {
        let found = |batch: Batch| LastBatch::Found(*batch.header());
        let own = found(batch(5, 1, 10, "a"));
        for (other, is_compacted, expected) in [
            (own, false, Comparison::Same),
            (found(batch(5, 1, 10, "b")), false, Comparison::Different),
            (found(batch(5, 1, 11, "a")), true, Comparison::Different),
            (found(batch(5, 1, 10, "b")), true, Comparison::Unknown),
            (found(batch(4, 2, 9, "b")), true, Comparison::Unknown),
            (LastBatch::Removed, true, Comparison::Unknown),
        ] {
            assert_eq!(compare(own, other, is_compacted), expected, "{other:?}");
        }
    }

    #[test]
    fn a_gap_needs_an_audit_only_if_a_tombstone_may_have_expired() {
        let mut partition = resumed(None, 0);
        partition.on_empty(0);
        assert_eq!(
            copy(&mut partition, &batch(9, 1, 0, "a"), 400),
            CopyStage::Copying
        );
        assert_eq!(
            copy(&mut partition, &batch(10, 1, 0, "a"), 5_000),
            CopyStage::Copying
        );
        assert_eq!(
            copy(&mut partition, &batch(11, 2, 0, "a"), 5_500),
            CopyStage::NeedsAudit
        );
        assert!(!partition.is_caught_up() && partition.complete_ms().is_none());
        partition.on_audited();
        assert!(partition.is_caught_up() && partition.complete_ms() == Some(5_500));
    }

    #[test]
    fn a_mirror_with_records_of_a_cut_keeps_its_end_when_the_source_has_deleted_the_next_ones() {
        for (end, kept_from, expected) in [(5, i64::MAX, 9), (5, 2, 5), (5, 5, 5), (5, -1, 5), (0, -1, 9)] {
            let mut copy = resumed(None, 0);
            (copy.end, copy.kept_from) = (end, kept_from);
            copy.skip_to(9, 0);
            assert_eq!(
                (copy.end, copy.fetch_offset(), copy.gap_at),
                (expected, 9, Some(end))
            );
        }
    }

    #[test]
    fn a_mirror_that_ends_in_a_gap_goes_on_and_is_audited() {
        let mut partition = resumed(Some(0), 0);
        partition.stage = CopyStage::Comparing;
        for _ in 0..EMPTY_READS_MAX {
            assert_eq!(partition.stage, CopyStage::Comparing);
            partition.on_empty_read();
        }
        assert_eq!(
            (partition.stage, partition.verified_end()),
            (CopyStage::Copying, None)
        );
        assert_eq!(
            copy(&mut partition, &batch(5, 1, 0, "a"), 0),
            CopyStage::NeedsAudit
        );
    }

    #[test]
    fn a_new_process_trusts_only_a_recent_note_and_no_gap() {
        for (stored_ms, offset, expected) in [
            (Some(9_900), 5, CopyStage::Copying),
            (Some(9_900), 6, CopyStage::NeedsAudit),
            (Some(9_000), 5, CopyStage::NeedsAudit),
            (Some(20_000), 5, CopyStage::NeedsAudit),
            (None, 5, CopyStage::NeedsAudit),
        ] {
            let stage = copy(&mut resumed(stored_ms, 10_000), &batch(offset, 1, 0, "a"), 10_000);
            assert_eq!(stage, expected, "{stored_ms:?}, {offset}");
        }
    }
}
