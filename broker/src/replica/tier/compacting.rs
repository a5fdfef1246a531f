//! When a leader compacts its tier, and what a tier means for the compaction of the disk.
//!
//! A broker compacts one tier at a time, as the keys are in memory. The steps are jobs of the partition, in turn with
//! its uploads. Each replica also compacts its disk, but keeps tombstones and markers there until the segment leaves
//! it.

use std::sync::Arc;

use klamm_storage::tier::{CompactionPolicy, CompactionProgress, TierCompaction, TierPointer, UploadResult};

use crate::context::Context;
use crate::job::tier::RunningCompaction;
use crate::replica::Partition;
use crate::replica::followers::with_view;
use crate::replica::maintenance::key_memory_bytes;

/// After a compaction was given up, the next one waits for this many intervals. It may fail at the same object, after
/// it has copied all the earlier ones again.
const INTERVALS_AFTER_FAILURE: u64 = 100;

/// A leader's state for compacting its tier.
#[derive(Default)]
pub(super) struct CompactionScheduler {
    /// The compaction in progress, while none of its jobs runs.
    pub running: Option<Box<RunningCompaction>>,
    /// Since when its steps have been failing.
    failing_ms: Option<u64>,
    /// No compaction begins before this time.
    pause_ms: u64,
    /// With this pointer and this policy, no compaction is due before this Unix time in milliseconds.
    not_before: Option<Box<(TierPointer, CompactionPolicy, i64)>>,
}

/// `None` unless the tier is to be compacted.
fn policy(cx: &Context, partition: &Partition) -> Option<CompactionPolicy> {
    let is_written = partition.config.tier.is_some_and(|tier| tier.copies);
    let policy = partition.log.tier_compaction();
    policy.filter(|_| is_written && cx.config.log.cleaner_enable)
}

/// The smallest local log start offset of all replicas; -1 while that is unknown. An offline replica may return with
/// any start offset.
fn min_local_start(cx: &Context, partition: &Partition) -> i64 {
    let own = partition.log.log_start_offset();
    match partition.in_sync_replicas < partition.replicas {
        true => -1,
        false => with_view(cx, |view| partition.followers.min_start_offset(own, view)),
    }
}

/// Whether uploads have to wait for a compaction of the disk.
pub(super) fn holds_uploads(cx: &Context, partition: &Partition) -> bool {
    policy(cx, partition).is_some() && partition.log.compacted_to() < partition.precompaction_end()
}

impl Partition {
    /// Whether it has a tier, or is about to get one.
    pub(in crate::replica) fn is_tiered(&self) -> bool {
        self.tier.is_some() || self.config.tier.is_some()
    }

    /// The offset up to which this leader has to compact its disk before it uploads; 0 if there is none.
    ///
    /// Before the tier began, each replica dropped tombstones and markers in its own time. If this one uploaded a
    /// record that is deleted, the next leader might lack the tombstone.
    pub(in crate::replica) fn precompaction_end(&self) -> i64 {
        let pointer = self
            .pointer()
            .filter(|pointer| self.leads() && pointer.end < pointer.uneven_end);
        pointer.map_or(0, |pointer| pointer.uneven_end.min(self.log.log_end_offset()))
    }
}

impl CompactionScheduler {
    /// The policy of a compaction that should begin.
    pub(crate) fn due(&self, cx: &Context, partition: &Partition) -> Option<CompactionPolicy> {
        let (policy, pointer) = policy(cx, partition).zip(partition.pointer())?;
        let is_early = self.not_before.as_deref().is_some_and(|(seen, under, due_ms)| {
            (seen, *under) == (pointer, policy) && cx.now.unix_ms < *due_ms
        });
        let is_free = self.running.is_none() && cx.now.elapsed_ms >= self.pause_ms;
        (is_free && !is_early && pointer.is_dirty(&policy)).then_some(policy)
    }

    /// Begins a compaction if one is due, and returns the pointer that it begins with.
    pub(crate) fn begin(
        &mut self,
        cx: &Context,
        partition: &Partition,
        turn: &Arc<()>,
    ) -> Option<TierPointer> {
        let (policy, pointer) = (self.due(cx, partition)?, *partition.pointer()?);
        let memory_bytes = key_memory_bytes(cx);
        let (topic, min_local_start) = (&partition.topic, min_local_start(cx, partition));
        self.running = Some(Box::new(RunningCompaction {
            compaction: TierCompaction::new(
                topic,
                &pointer,
                policy,
                min_local_start,
                memory_bytes,
                cx.now.unix_ms,
            ),
            pointer,
            policy,
            _turn: Arc::clone(turn),
        }));
        Some(pointer)
    }

    /// Handles the end of a step; `stepped` is `None` if it has failed. Returns the change that has to be committed, if
    /// any.
    pub(crate) fn on_step(
        &mut self,
        cx: &Context,
        partition: &Partition,
        running: Box<RunningCompaction>,
        stepped: Option<CompactionProgress>,
    ) -> Option<Box<UploadResult>> {
        let (config, now_ms) = (cx.config.tier, cx.now.elapsed_ms);
        self.pause_ms = now_ms.saturating_add(config.interval_ms);
        self.failing_ms = stepped.is_none().then(|| self.failing_ms.unwrap_or(now_ms));
        let is_stuck = (self.failing_ms)
            .take_if(|since_ms| now_ms - *since_ms >= config.delete_delay_ms())
            .is_some();
        if is_stuck {
            self.pause_ms = now_ms.saturating_add(config.interval_ms.saturating_mul(INTERVALS_AFTER_FAILURE));
        }
        if is_stuck || policy(cx, partition).is_none() {
            self.failing_ms = None;
            return Some(Box::new(partition.pointer()?.without_compaction()));
        }
        match stepped {
            None | Some(CompactionProgress::Going(_)) => self.running = Some(running),
            Some(CompactionProgress::NotBefore(due_ms)) => {
                self.not_before = Some(Box::new((running.pointer, running.policy, due_ms)));
            }
            Some(CompactionProgress::Done(uploaded)) => return Some(uploaded),
        }
        None
    }
}
