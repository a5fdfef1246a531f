//! What the leader of a tiered partition does next: retention, the next pointer, and the next job.
//!
//! Everything follows from the committed pointer, so a proposal that is lost, refused or repeated needs no handling.
//! The order keeps records safe: an object is written, then its pointer is committed, and only then does the disk lose
//! the segment. The log start offset is committed first, and objects below it are deleted much later.

use klamm_consensus::TierStep;
use klamm_storage::tier::{Tier, TierPointer, TierRetention, TrimResult, UploadResult};
use klamm_storage::{Log, SegmentSummary};

use super::compacting::{CompactionScheduler, holds_uploads};
use crate::config::{TopicConfig, TopicTier};
use crate::context::Context;
use crate::job::tier::Task;
use crate::replica::Partition;

/// The leader's state for a tiered partition, in one leader epoch.
#[derive(Default)]
pub(super) struct TierLeader {
    /// Results of jobs that are not committed yet.
    pub uploaded: Option<Box<UploadResult>>,
    pub trimmed: Option<Box<TrimResult>>,
    /// No job begins before this time.
    pub pause_ms: u64,
    /// When retention may again query the bucket, expire the whole tier, and close a segment. Each of these triggers
    /// another check of the partition, so without a pause a producer with old timestamps would keep them running.
    trim_ms: u64,
    expire_ms: u64,
    close_ms: u64,
    /// An upload that began at or below this offset may have left an unused object behind. A new leader assumes that
    /// for all offsets.
    orphans_up_to: Option<i64>,
    /// Where the latest upload began.
    attempted: Option<i64>,
    sweep: Option<ObjectSweep>,
    /// The start, the end and the generation of the tier at the last sweep.
    swept: (i64, i64, i32),
    pub compacting: CompactionScheduler,
    latest: LastJob,
}

/// The kind of the latest job, as far as the next one depends on it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum LastJob {
    Trim,
    Compact,
    #[default]
    Other,
}

/// A walk through the partition's folder that deletes unused objects.
struct ObjectSweep {
    at_ms: u64,
    /// The latest backup that may refer to more than `pointer` does.
    backup: i64,
    /// The pointer when the sweep was planned. Later readers need only objects that it refers to.
    pointer: TierPointer,
    below: i64,
    after: String,
}

fn after_interval_ms(cx: &Context) -> u64 {
    cx.now.elapsed_ms.saturating_add(cx.config.tier.interval_ms)
}

fn since_ms(now_ms: i64, age_ms: Option<u64>) -> i64 {
    age_ms.map_or(i64::MIN, |age_ms| now_ms.saturating_sub_unsigned(age_ms))
}

/// A timestamp in the future must not keep a segment on the disk.
fn written_ms(segment: &SegmentSummary) -> i64 {
    segment.newest_ms.min(segment.modified_ms)
}

/// Each segment, with the bytes of the later ones.
fn segments(log: &Log) -> impl Iterator<Item = (SegmentSummary, u64)> {
    log.summaries().scan(log.size_bytes(), |later, segment| {
        *later -= segment.bytes;
        Some((segment, *later))
    })
}

/// The bytes on the disk that the tier lacks.
fn untiered_bytes(log: &Log, pointer: &TierPointer) -> u64 {
    let untiered = log.summaries().filter(|segment| segment.end > pointer.end);
    untiered.map(|segment| segment.bytes).sum()
}

/// The limits of `retention.ms` and `retention.bytes` for both tiers together.
fn total_retention(partition: &Partition, now_ms: i64) -> TierRetention {
    let config: &TopicConfig = &partition.config;
    // The records of a drill must not push those of the cut out.
    let applied = |limit: Option<u64>| limit.filter(|_| config.cleanup_delete && partition.drill.is_none());
    TierRetention {
        since_ms: since_ms(now_ms, applied(config.retention_ms)),
        bytes: applied(config.retention_bytes).unwrap_or(u64::MAX),
    }
}

/// The retention limits for the bucket alone. Bytes that both tiers have count once.
fn tier_retention(partition: &Partition, pointer: &TierPointer, now_ms: i64) -> TierRetention {
    let total = total_retention(partition, now_ms);
    // For a partly uploaded segment, the size of the rest is unknown. Counting too few bytes only makes retention keep
    // more.
    let mut untiered = partition
        .log
        .summaries()
        .filter(|segment| segment.end > pointer.end);
    let first = untiered.next().filter(|first| first.start >= pointer.end);
    let local: u64 = first
        .into_iter()
        .chain(untiered)
        .map(|segment| segment.bytes)
        .sum();
    TierRetention {
        bytes: total.bytes.saturating_sub(local),
        ..total
    }
}

/// The segments that exceed local retention, whether they are uploaded or not.
fn locally_expired(log: &Log, tier: TopicTier, now_ms: i64) -> impl Iterator<Item = SegmentSummary> {
    let since_ms = since_ms(now_ms, tier.local_retention_ms);
    let bytes = tier.local_retention_bytes.unwrap_or(u64::MAX);
    let locally_expired =
        segments(log).take_while(move |(segment, later)| written_ms(segment) < since_ms || *later >= bytes);
    locally_expired
        .map(|(segment, _)| segment)
        .filter(move |_| tier.copies)
}

/// The end offset of the closed segments that are due for an upload, and since when the first one that the tier lacks
/// has been due.
fn due(partition: &Partition, pointer: &TierPointer, now_ms: i64) -> Option<(i64, i64)> {
    let tier = partition.config.tier.filter(|tier| tier.copies)?;
    let since_ms = since_ms(now_ms, tier.copy_lag_ms);
    let bytes = tier.copy_lag_bytes.unwrap_or(u64::MAX);
    let is_due = |(segment, later): &(SegmentSummary, u64)| {
        !segment.is_active
            && (tier.copy_lag_ms == Some(0) || written_ms(segment) <= since_ms || *later >= bytes)
    };
    let mut due = segments(&partition.log)
        .take_while(is_due)
        .filter(|(segment, _)| segment.end > pointer.end);
    let first = due.next()?.0;
    Some((due.last().map_or(first.end, |(last, _)| last.end), first.end))
}

/// The bytes that the tier lacks, and the end of the first segment that is due for an upload.
pub(super) fn lag(partition: &Partition, pointer: &TierPointer, now_ms: i64) -> (u64, Option<i64>) {
    let due = due(partition, pointer, now_ms);
    let active = partition
        .log
        .summaries()
        .last()
        .filter(|last| last.is_active && last.end > pointer.end);
    let closed = untiered_bytes(&partition.log, pointer) - active.map_or(0, |active| active.bytes);
    (due.map_or(0, |_| closed), due.map(|(_, first_end)| first_end))
}

impl TierLeader {
    /// The state of a newly elected leader.
    pub(crate) fn new(pointer: Option<&TierPointer>) -> TierLeader {
        TierLeader {
            orphans_up_to: pointer.map(|pointer| pointer.end),
            ..TierLeader::default()
        }
    }

    /// Where the log on the disk should start, and whether to close its active segment so that it can be deleted.
    pub(crate) fn local_start(
        &mut self,
        cx: &Context,
        partition: &Partition,
        pointer: &TierPointer,
    ) -> (i64, bool) {
        let (mut start, mut closes) = (pointer.start, false);
        let locally_expired = partition
            .config
            .tier
            .map(|tier| locally_expired(&partition.log, tier, cx.now.unix_ms));
        for segment in locally_expired.into_iter().flatten() {
            closes = segment.is_active && cx.now.elapsed_ms >= self.close_ms;
            if segment.end <= pointer.end {
                start = start.max(segment.end);
            }
        }
        if holds_uploads(cx, partition) && cx.now.elapsed_ms >= self.close_ms {
            let last = partition.log.summaries().last();
            closes |= last.is_some_and(|last| last.is_active && last.start < partition.precompaction_end());
        }
        if closes {
            self.close_ms = after_interval_ms(cx);
        }
        (start, closes)
    }

    /// The change that the controller should commit, if any.
    pub(crate) fn step(&mut self, cx: &Context, partition: &Partition) -> Option<TierStep> {
        let local = partition.log.log_start_offset();
        let now_ms = cx.retention_unix_ms();
        let committed = match (&partition.tier, partition.config.tier) {
            (None, None) => return None,
            (None, Some(_)) => {
                let offsets = local..partition.log.log_end_offset();
                return Some(TierStep::Point(TierPointer::first(offsets)));
            }
            (Some(_), None) => return Some(TierStep::Drop),
            (Some(tier), Some(_)) => tier.committed.pointer,
        };
        let settled = self
            .uploaded
            .take_if(|uploaded| committed.with(uploaded).is_none());
        if settled.is_some_and(|uploaded| !committed.ends_with(&uploaded)) {
            self.orphans_up_to = self.orphans_up_to.max(self.attempted);
        }
        self.trimmed
            .take_if(|trimmed| committed.trimmed(trimmed) == committed);
        let trimmed = self
            .trimmed
            .as_ref()
            .map_or(committed, |trimmed| committed.trimmed(trimmed));
        let uploaded = self.uploaded.as_ref().and_then(|uploaded| trimmed.with(uploaded));
        let mut next = uploaded
            .unwrap_or(trimmed)
            .without_before(partition.requested_start());
        // This needs no bucket, so expired segments leave the disk while the store is down.
        if cx.now.elapsed_ms >= self.expire_ms && next.is_expired(tier_retention(partition, &next, now_ms)) {
            let total = total_retention(partition, now_ms);
            let is_expired = |(segment, later): &(SegmentSummary, u64)| {
                segment.end <= partition.high_watermark()
                    && (segment.end <= next.end
                        || segment.newest_ms < total.since_ms
                        || *later >= total.bytes)
            };
            let expired = segments(&partition.log).take_while(is_expired).last();
            let end = expired.map_or(local, |(segment, _)| segment.end);
            if next.start < next.end.max(end) {
                next = next.without_before(next.end.max(end));
                self.expire_ms = after_interval_ms(cx);
            }
        }
        (next != committed).then_some(TierStep::Point(next))
    }

    /// Plans a sweep if the last one may have left something.
    pub(crate) fn plan_sweep(&mut self, cx: &Context, pointer: &TierPointer) {
        let is_replaced = pointer.generation > self.swept.2;
        let has_garbage = is_replaced
            || pointer.start > self.swept.0
            || (self.orphans_up_to.is_some() && pointer.end > self.swept.1);
        if self.sweep.is_none() && has_garbage {
            self.sweep = Some(ObjectSweep {
                at_ms: cx.now.elapsed_ms.saturating_add(cx.config.tier.delete_delay_ms()),
                backup: cx.image.backups.state.begun,
                pointer: *pointer,
                below: match is_replaced {
                    true => pointer.end,
                    false => self
                        .orphans_up_to
                        .map_or(0, |orphans_up_to| orphans_up_to.saturating_add(1)),
                },
                after: String::new(),
            });
            self.orphans_up_to
                .take_if(|orphans_up_to| *orphans_up_to < pointer.end);
            self.swept = (pointer.start, pointer.end, pointer.generation);
        }
    }

    /// Handles the end of a step of the sweep.
    pub(crate) fn on_swept(&mut self, after: Option<String>) {
        self.sweep = self
            .sweep
            .take()
            .zip(after)
            .map(|(sweep, after)| ObjectSweep { after, ..sweep });
    }

    /// Handles a failed job. A sweep is restarted later with the pointer of that time, so that it delays no upload. A
    /// trim is postponed too, as the upload may remove the cause of its failure.
    pub(crate) fn on_failed(&mut self, cx: &Context) {
        if self.latest == LastJob::Trim {
            self.trim_ms = self
                .pause_ms
                .saturating_add(cx.config.tier.interval_ms.saturating_mul(2));
        }
        let now_ms = cx.now.elapsed_ms;
        self.orphans_up_to = self.orphans_up_to.max(self.attempted);
        if let Some(sweep) = self.sweep.take_if(|sweep| sweep.at_ms <= now_ms) {
            self.orphans_up_to = self
                .orphans_up_to
                .max(Some(sweep.below - 1).filter(|orphans_up_to| *orphans_up_to >= 0));
            self.swept = (0, 0, 0);
        }
    }

    /// Whether [`TierLeader::task`] would return a task.
    pub(crate) fn has_task(&self, cx: &Context, partition: &Partition, pointer: &TierPointer) -> bool {
        cx.now.elapsed_ms >= self.pause_ms
            && self.uploaded.is_none()
            && self.trimmed.is_none()
            && (self.retention(cx, partition, pointer).is_some()
                || self.due_sweep(cx).is_some()
                || self.compacting.running.is_some()
                || upload_bound(cx, partition, pointer) > pointer.end)
    }

    fn retention(&self, cx: &Context, partition: &Partition, pointer: &TierPointer) -> Option<TierRetention> {
        let retention = (cx.now.elapsed_ms >= self.trim_ms)
            .then(|| tier_retention(partition, pointer, cx.retention_unix_ms()));
        retention.filter(|retention| pointer.needs_trim(*retention))
    }

    fn due_sweep(&self, cx: &Context) -> Option<&ObjectSweep> {
        self.sweep
            .as_ref()
            .filter(|sweep| sweep.at_ms <= cx.now.elapsed_ms && !cx.keeps_backup(sweep.backup))
    }

    /// The next work for the bucket.
    pub(crate) fn task(&mut self, cx: &mut Context, partition: &Partition, tier: Tier) -> Option<Task> {
        let (pointer, latest) = (tier.pointer, std::mem::take(&mut self.latest));
        if let Some(retention) = self.retention(cx, partition, &pointer) {
            (self.trim_ms, self.latest) = (after_interval_ms(cx), LastJob::Trim);
            return Some(Task::Trim(tier, retention));
        }
        if let Some(sweep) = self.due_sweep(cx) {
            let pointer = sweep.pointer;
            return Some(Task::Sweep(
                Tier { pointer, ..tier },
                sweep.after.clone(),
                sweep.below,
            ));
        }
        let (bound, attempt) = (
            upload_bound(cx, partition, &pointer),
            (partition.leader_epoch, cx.random.next()),
        );
        let has_turn = latest != LastJob::Compact || bound <= pointer.end;
        if let Some(running) = self.compacting.running.take_if(|_| has_turn) {
            self.latest = LastJob::Compact;
            return Some(Task::Compact(running, tier, attempt.1));
        }
        let job = partition
            .log
            .upload(tier, &partition.topic, bound, attempt, cx.now.unix_ms)?;
        self.attempted = Some(pointer.end.max(partition.log.log_start_offset()));
        Some(Task::Upload(Box::new(job)))
    }
}

/// The offset up to which records may be uploaded: they have to be synced here, and their transactions have to be
/// complete.
fn upload_bound(cx: &Context, partition: &Partition, pointer: &TierPointer) -> i64 {
    let due = due(partition, pointer, cx.now.unix_ms).filter(|_| !holds_uploads(cx, partition));
    let end = due.map_or(0, |(end, _)| end);
    end.min(partition.last_stable_offset())
        .min(partition.settled_end.unwrap_or(i64::MAX))
        .min(partition.log.recovery_point())
}
