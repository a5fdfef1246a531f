//! Tiered partitions: the schedule of their checks, their jobs, and their requests to the controller.
//!
//! `leading` decides what a leader does, and `compacting` when it compacts. `offsets` has the reads, `cache` the
//! downloads, `dropped` the end of a tier, and `owner` the right to write to the bucket. A broker without a bucket and
//! without tiered partitions has no deadline here.

mod cache;
mod compacting;
mod dropped;
mod leading;
pub(super) mod offsets;
mod owner;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use klamm_consensus::{ControllerRequest, MetadataDelta, PartitionTier, TIER_CHANGES_MAX, TierChange};
use klamm_storage::LogKey;
use klamm_storage::backup::inheriting_bucket;
use klamm_storage::tier::{Bucket, CompactionProgress, Tier, TierError, folder};

pub(super) use self::cache::BlockCache;
use self::dropped::DroppedTiers;
use self::leading::TierLeader;
use self::owner::BucketOwnership;
use super::partition::{PartitionTierState, name};
use super::throttle::{RateLimit, RateLimiter};
use super::{Partition, Replicas};
use crate::base::deadlines::{Deadlines, earliest};
use crate::base::ids::Waiter;
use crate::base::leaf_mutex::LeafMutex;
use crate::base::limits::{TIER_READS_AT_ONCE, TIER_WRITES_AT_ONCE};
use crate::base::work_budget::BackgroundTask;
use crate::context::Context;
use crate::job::Job;
use crate::job::tier::{MaintenanceResult, Outcome, Task, TierDone, TierJob};

/// How long the controller may take, and when a proposal is repeated.
const PROPOSAL_MS: u64 = 2_000;

/// The first pause of a partition after a failed job. It doubles up to the interval of the tier's work.
const BACKOFF_MS: u64 = 250;

/// How often quotas and the cache are checked while they hold something.
const CHECK_MS: u64 = 100;

/// The least time between two lines in the log about failures.
const WARNING_MS: u64 = 10_000;

/// How long a failure is reported if no job follows. Retries come sooner.
const FAILURE_MS: u64 = 180_000;

/// The metrics of tiered storage on this broker.
#[derive(Clone, Debug, Default)]
pub struct TierMetrics {
    /// Bytes of batches in the bucket, of the partitions that this broker leads.
    pub bytes: u64,
    /// Bytes of their closed segments that wait for an upload.
    pub lag_bytes: u64,
    /// The longest time that any partition has been waiting to upload a segment, in milliseconds.
    pub lag_ms: u64,
    /// Bytes that were uploaded.
    pub uploaded_bytes: u64,
    /// Bytes that were downloaded.
    pub downloaded_bytes: u64,
    /// Memory of downloaded blocks.
    pub cache_bytes: usize,
    /// Jobs that have failed.
    pub failures: u64,
    /// The latest failure; `None` if a job of its partition has succeeded since, or if it is minutes ago.
    pub failure: Option<String>,
}

/// This broker's schedule and jobs for one tiered partition.
#[derive(Default)]
struct TierWork {
    due_ms: u64,
    /// The number of its running job.
    job: Option<u64>,
    is_queued: bool,
    /// Whether it is among [`TierManager::dirty`].
    is_dirty: bool,
    failures: u32,
    /// The leader's state, with the leader epoch and the id of the tier that it is valid for.
    leading: Option<((i32, Option<i64>), TierLeader)>,
    /// Whether the replica should restart its log at the tier's end, and the earliest time for that.
    joins: bool,
    join_ms: u64,
    /// No check of the bucket begins before this time; `u64::MAX` while one runs.
    check_ms: u64,
    /// Its [`TierMetrics::bytes`] and [`TierMetrics::lag_bytes`].
    bytes: (u64, u64),
    /// The end of the first segment that waits for an upload, and since when it is the first.
    waits: Option<(i64, u64)>,
}

/// Schedules the work of all tiered partitions on this broker (Kafka: `RemoteLogManager`).
#[derive(Default)]
pub(super) struct TierManager {
    bucket: Option<Arc<dyn Bucket>>,
    owner: Option<BucketOwnership>,
    work: BTreeMap<LogKey, TierWork>,
    due: Deadlines<LogKey>,
    /// Partitions that wait for one of [`TIER_WRITES_AT_ONCE`].
    queue: VecDeque<LogKey>,
    writes: usize,
    /// Partitions that wait for their compaction. A compaction is running while `compaction_turn` has a clone.
    dirty: VecDeque<LogKey>,
    compaction_turn: Arc<()>,
    /// The cache of downloaded blocks. The shards read from it.
    cache: LeafMutex<BlockCache>,
    /// Changes to propose to the controller, by partition and the id of its tier.
    proposals: BTreeMap<(LogKey, i64), TierChange>,
    is_proposing: bool,
    dropped: DroppedTiers,
    /// When to check the dropped tiers and the cache, and when the quotas.
    maintenance_ms: u64,
    throttled_ms: Option<u64>,
    uploaded: RateLimiter,
    downloaded: RateLimiter,
    next_job: u64,
    metrics: TierMetrics,
    /// The partition and the time of the latest failure.
    failed: LogKey,
    failed_ms: u64,
    next_warning_ms: u64,
}

/// A bucket whose operations all fail. It is used if the broker has a tiered partition, but no bucket is configured.
struct NoBucket;

impl NoBucket {
    fn error<T>() -> Result<T, TierError> {
        Err(TierError::Other(
            "this broker has no klamm.storage.url".to_owned(),
        ))
    }
}

impl Bucket for NoBucket {
    fn put(&self, _: &str, _: Bytes) -> Result<(), TierError> {
        NoBucket::error()
    }

    fn get(&self, _: &str, _: Range<u64>) -> Result<Bytes, TierError> {
        NoBucket::error()
    }

    fn list(&self, _: &str, _: &str) -> Result<Vec<String>, TierError> {
        NoBucket::error()
    }

    fn delete(&self, _: &str) -> Result<(), TierError> {
        NoBucket::error()
    }
}

/// The rate limit for uploads or downloads. Unlike for replication, the excess is not capped, as no traffic is exempt.
fn quota(rate: u64) -> RateLimit {
    RateLimit {
        rate,
        window_ms: u64::MAX,
    }
}

impl TierManager {
    pub(crate) fn cache(&self) -> LeafMutex<BlockCache> {
        self.cache.clone()
    }

    fn bucket(&self) -> Arc<dyn Bucket> {
        self.bucket.clone().unwrap_or_else(|| Arc::new(NoBucket))
    }

    fn open(&self, cx: &Context, key: LogKey, tier: &PartitionTier) -> Tier {
        Tier {
            bucket: inheriting_bucket(self.bucket(), cx.image.backups.origins(key, tier.id)),
            folder: folder(&cx.image.cluster_id, key, tier.id),
            pointer: tier.pointer,
        }
    }

    fn is_used(&self) -> bool {
        self.bucket.is_some() || !self.work.is_empty()
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        let maintenance_ms = self.is_used().then_some(self.maintenance_ms);
        let owner_ms = self.owner.as_ref().and_then(BucketOwnership::next_deadline_ms);
        earliest([self.due.first_ms(), self.throttled_ms, maintenance_ms, owner_ms])
    }

    /// True even without a bucket: then the write fails, and the error alerts the operator.
    fn may_write(&self) -> bool {
        let owner = self.owner.as_ref();
        owner.is_none_or(|owner| owner.may_write() && !owner.is_writing())
    }

    /// Schedules a check of a partition by this time.
    fn schedule_check(&mut self, key: LogKey, due_ms: u64) -> &mut TierWork {
        let work = self.work.entry(key).or_insert_with(|| TierWork {
            due_ms: u64::MAX,
            ..TierWork::default()
        });
        if due_ms < work.due_ms {
            self.due.remove(work.due_ms, key);
            self.due.insert(due_ms, key);
            work.due_ms = due_ms;
        }
        work
    }

    /// Schedules a follower to restart its log at the tier's end. The follower is behind that offset, and its leader no
    /// longer has the records on its disk or need not send them.
    pub(crate) fn join(&mut self, key: LogKey, now_ms: u64) {
        self.schedule_check(key, now_ms).joins = true;
    }

    fn begin(&mut self, cx: &mut Context, key: LogKey, task: Task) -> u64 {
        let number = self.next_job;
        self.next_job += 1;
        cx.job(Job::Tier(Box::new(TierJob { key, number, task })));
        number
    }

    fn count<T>(&mut self, cx: &Context, key: LogKey, result: Result<T, TierError>) -> Option<T> {
        // The successes of other partitions must not hide one that keeps failing.
        self.metrics.failure.take_if(|_| key == self.failed);
        if let Err(error) = &result {
            (self.metrics.failure, self.failed) = (Some(error.to_string()), key);
            self.metrics.failures += 1;
            self.failed_ms = cx.now.elapsed_ms;
            if cx.now.elapsed_ms >= self.next_warning_ms {
                self.next_warning_ms = cx.now.elapsed_ms + WARNING_MS;
                let partition = cx.image.topic(key.topic_id).map(|topic| name(&topic.name, key));
                tracing::warn!(partition, %error, "a call to the tier has failed, and is repeated later");
            }
        }
        result.ok()
    }

    fn count_uploaded(&mut self, cx: &Context, bytes: u64) {
        let limit = quota(cx.config.tier.copy_rate);
        self.uploaded.add(
            usize::try_from(bytes).unwrap_or(usize::MAX),
            limit,
            cx.now.elapsed_ms,
        );
        self.metrics.uploaded_bytes += bytes;
    }

    /// Ends the job of a partition. Returns its work, unless that belongs to another job by now, and when to try again.
    fn end(
        &mut self,
        cx: &Context,
        (key, number): (LogKey, u64),
        has_failed: bool,
    ) -> Option<(&mut TierWork, u64)> {
        let work = self.work.get_mut(&key).filter(|work| work.job == Some(number))?;
        work.job = None;
        work.failures = if has_failed {
            work.failures.saturating_add(1)
        } else {
            0
        };
        let pause_ms = match work.failures {
            0 => 0,
            failures => (BACKOFF_MS << (failures - 1).min(20)).min(cx.config.tier.interval_ms),
        };
        let due_ms = cx.now.elapsed_ms + pause_ms;
        Some((self.schedule_check(key, due_ms), due_ms))
    }
}

impl Partition {
    /// Takes its tier from the metadata.
    fn adopt_tier(&mut self, cx: &Context, key: LogKey) {
        let requested_start = self.tier.as_ref().map_or((-1, 0), |tier| tier.requested_start);
        let before = self.tier.take();
        self.tier = cx.image.tiers.get(&key).map(|tier| {
            let committed = **tier;
            let same = before.filter(|before| before.committed.id == committed.id);
            Box::new(PartitionTierState {
                committed,
                requested_start,
                seen_end: same.map_or(0, |same| same.seen_end),
            })
        });
    }
}

impl Replicas {
    /// Call before the first event. Returns the bucket that writes only while this cluster owns its prefix.
    pub(crate) fn set_bucket(&mut self, bucket: Arc<dyn Bucket>) -> Arc<dyn Bucket> {
        let owner = self.tiers.owner.insert(BucketOwnership::new(bucket));
        self.tiers.bucket = Some(owner.guarded.clone());
        self.tiers.bucket()
    }

    /// The state of this cluster's claim on the bucket; `None` without a bucket.
    pub(crate) fn bucket_owner(&mut self) -> Option<&mut BucketOwnership> {
        self.tiers.owner.as_mut()
    }

    /// Whether uploads and deletions may begin.
    pub(crate) fn may_write_to_bucket(&mut self, cx: &mut Context) -> bool {
        if let Some(owner) = &mut self.tiers.owner {
            owner.poll(cx);
        }
        self.tiers.may_write()
    }

    /// Whether another cluster, or another copy of this one, owns the prefix in the bucket.
    pub(crate) fn bucket_has_other_owner(&self) -> bool {
        matches!(&self.tiers.owner, Some(owner) if owner.is_refused())
    }

    /// The tier's metrics; `None` if this broker does not use tiered storage.
    pub(crate) fn tier_metrics(&self, cx: &Context) -> Option<TierMetrics> {
        let mut metrics = self.tiers.is_used().then(|| self.tiers.metrics.clone())?;
        for work in self.tiers.work.values() {
            metrics.bytes += work.bytes.0;
            metrics.lag_bytes += work.bytes.1;
            let lag_ms = work.waits.map_or(0, |(_, since_ms)| cx.now.elapsed_ms - since_ms);
            metrics.lag_ms = metrics.lag_ms.max(lag_ms);
        }
        metrics
            .failure
            .take_if(|_| cx.now.elapsed_ms > self.tiers.failed_ms + FAILURE_MS);
        if let Some(owner) = &self.tiers.owner {
            let failure = owner.refusal(cx).or(metrics.failure.take());
            metrics.failure = failure.or_else(|| owner.failure().map(str::to_owned));
        }
        metrics.cache_bytes = self.tiers.cache.lock().bytes;
        Some(metrics)
    }

    /// Attaches the tier to a partition whose log was just opened, before it serves requests.
    pub(super) fn attach_tier(cx: &Context, key: LogKey, partition: &mut Partition) {
        partition.adopt_tier(cx, key);
        if let Some(state) = partition
            .tier
            .as_ref()
            .and(cx.partition_state(key.topic_id, key.partition))
        {
            partition.follow_metadata(state, cx.broker(), cx.now.elapsed_ms);
        }
    }

    /// Call before the roles change: a new leader compares its log with the last pointer of its predecessor.
    pub(super) fn apply_tiers(&mut self, cx: &mut Context, delta: &MetadataDelta) {
        if let Some(owner) = &mut self.tiers.owner {
            owner.has_written |= !delta.tiers.is_empty();
        }
        for key in delta.tiers.keys().copied() {
            if let Ok(partition) = self.partitions.online_mut(&key) {
                partition.adopt_tier(cx, key);
                self.shard_of_mut(&key).recent.note(key);
                self.tiers.schedule_check(key, cx.now.elapsed_ms);
            }
        }
    }

    /// Called when the role or the settings of a partition have changed.
    pub(super) fn review_tier(&mut self, cx: &Context, key: LogKey) {
        let partition = self.partitions.online(&key);
        if partition.is_ok_and(Partition::is_tiered) {
            self.tiers.schedule_check(key, cx.now.elapsed_ms);
        }
    }

    /// DeleteRecords for a partition with a tier: the disk follows once the controller has committed the new start.
    /// Returns whether it has one.
    pub(super) fn delete_tiered(&mut self, cx: &Context, key: LogKey, offset: i64) -> bool {
        let partition = self.partitions.online_mut(&key).ok();
        let Some(partition) = partition else { return false };
        let requested_start = (partition.leader_epoch, partition.requested_start().max(offset));
        let Some(tier) = &mut partition.tier else {
            return false;
        };
        tier.requested_start = requested_start;
        self.tiers.schedule_check(key, cx.now.elapsed_ms);
        true
    }

    /// Does the work that is due, and starts jobs up to the concurrency limits.
    pub(crate) fn poll_tiers(&mut self, cx: &mut Context) {
        if !self.tiers.is_used() {
            return;
        }
        let (now_ms, may_write) = (cx.now.elapsed_ms, self.may_write_to_bucket(cx));
        if self.tiers.maintenance_ms <= now_ms {
            self.tiers.maintenance_ms = now_ms.saturating_add(cx.config.tier.interval_ms);
            self.tiers.cache.lock().expire(now_ms);
            self.tiers.update_dropped(cx);
        }
        while cx.budget.has_capacity(BackgroundTask::Tiers)
            && let Some(key) = self.tiers.due.pop_due(now_ms)
        {
            cx.budget.charge(BackgroundTask::Tiers, 1);
            self.check_tier(cx, key);
            self.begin_check(cx, key);
        }
        self.tiers.throttled_ms = None;
        self.begin_tier_compaction(cx);
        if may_write {
            self.begin_writes(cx);
        }
        self.begin_loads(cx);
        let tiers = &mut self.tiers;
        if !tiers.is_proposing && !tiers.proposals.is_empty() {
            let changes = std::iter::from_fn(|| tiers.proposals.pop_first().map(|(_, change)| change));
            let request = ControllerRequest::AlterTiers {
                broker_id: cx.broker(),
                broker_epoch: cx.broker_epoch,
                changes: changes.take(TIER_CHANGES_MAX).collect(),
            };
            tiers.is_proposing = true;
            cx.send_to_controller(Waiter::Tiers, request, PROPOSAL_MS);
        }
    }

    /// Called when the request to the controller has ended, with or without a response. The metadata shows what was
    /// committed.
    pub(crate) fn on_tiers_decided(&mut self) {
        self.tiers.is_proposing = false;
    }

    fn check_tier(&mut self, cx: &mut Context, key: LogKey) {
        let now = cx.now;
        let partition = self.partitions.online_mut(&key).ok();
        let partition = partition.filter(|partition| partition.is_tiered());
        let (Some(partition), Some(work)) = (partition, self.tiers.work.get_mut(&key)) else {
            self.tiers.work.remove(&key);
            return;
        };
        work.due_ms = u64::MAX;
        let due_ms = now.elapsed_ms.saturating_add(cx.config.tier.interval_ms);
        let work = self.tiers.schedule_check(key, due_ms);
        let local_start = partition.log.log_start_offset();
        if local_start == partition.log.log_end_offset() {
            // The active segment has only deleted records.
            partition
                .log
                .close_segment(now.unix_ms, cx.io_queue(partition.io_queue));
        }
        partition
            .log
            .delete_records_before(local_start, cx.io_queue(partition.io_queue));
        if !partition.leads() {
            (work.leading, work.bytes, work.waits) = (None, (0, 0), None);
            // The leader does not repeat a start that this replica had to refuse.
            if partition.follow_log_start(cx.io_queue(partition.io_queue)) {
                partition.on_deleted(cx, key);
                self.shard_of_mut(&key).on_start_moved(key);
            }
            return self.begin_joining(cx, key);
        }
        let pointer = partition.pointer().copied();
        let epochs = (
            partition.leader_epoch,
            partition.tier.as_ref().map(|tier| tier.committed.id),
        );
        if work.leading.as_ref().is_none_or(|(known, _)| *known != epochs) {
            // The result of a job from an earlier epoch is ignored.
            (work.leading, work.job) = (Some((epochs, TierLeader::new(pointer.as_ref()))), None);
        }
        let (_, leading) = work.leading.as_mut().expect("it was just set");
        let step = leading.step(cx, partition);
        let local = pointer.map(|pointer| leading.local_start(cx, partition, &pointer));
        if let Some(pointer) = &pointer {
            leading.plan_sweep(cx, pointer);
            let is_dirty =
                step.is_none() && !work.is_dirty && leading.compacting.due(cx, partition).is_some();
            work.is_dirty |= is_dirty;
            if step.is_none()
                && work.job.is_none()
                && !work.is_queued
                && leading.has_task(cx, partition, pointer)
            {
                work.is_queued = true;
                self.tiers.queue.push_back(key);
            }
            self.tiers.dirty.extend(is_dirty.then_some(key));
            let work = self.tiers.schedule_check(key, due_ms);
            let (lag_bytes, waiting) = leading::lag(partition, pointer, now.unix_ms);
            work.bytes = (pointer.size_bytes(), lag_bytes);
            let known = work.waits.filter(|(end, _)| Some(*end) == waiting);
            work.waits = known.or(waiting.map(|end| (end, now.elapsed_ms)));
        }
        if let Some(step) = step {
            let tier = partition.tier.as_ref();
            let known = tier.map_or((-1, -1), |tier| (tier.committed.id, tier.committed.version));
            let leader_epoch = partition.leader_epoch;
            let change = TierChange {
                key,
                leader_epoch,
                known,
                step,
            };
            self.tiers.proposals.insert((key, known.0), change);
            self.tiers.schedule_check(key, now.elapsed_ms + PROPOSAL_MS);
        }
        if let Some((start, closes)) = local {
            if closes {
                partition
                    .log
                    .close_segment(now.unix_ms, cx.io_queue(partition.io_queue));
            }
            let start = start
                .min(partition.high_watermark())
                .min(partition.deletable_end());
            // The partition is online, as just seen.
            let _ = self.delete_local_records(cx, key, start);
            self.review_replicas(cx, key);
        }
    }

    /// Finds out whether this broker's bucket has the tier, if the disk keeps records until that is known.
    fn begin_check(&mut self, cx: &mut Context, key: LogKey) {
        let (Ok(partition), Some(work)) = (self.partitions.online(&key), self.tiers.work.get_mut(&key))
        else {
            return;
        };
        let Some(tier) = &partition.tier else { return };
        let kept_from = partition.deletable_end().max(partition.log.log_start_offset());
        if kept_from >= tier.committed.pointer.end {
            return;
        }
        let check_ms = work.check_ms;
        if cx.now.elapsed_ms < check_ms {
            self.tiers.schedule_check(key, check_ms);
            return;
        }
        work.check_ms = u64::MAX;
        let task = Task::Check(self.tiers.open(cx, key, &tier.committed), tier.committed.id);
        self.tiers.begin(cx, key, task);
    }

    /// Begins the compaction that has waited longest, unless one is under way.
    fn begin_tier_compaction(&mut self, cx: &Context) {
        let tiers = &mut self.tiers;
        while Arc::strong_count(&tiers.compaction_turn) == 1
            && let Some(key) = tiers.dirty.pop_front()
        {
            let Some(work) = tiers.work.get_mut(&key) else {
                continue;
            };
            work.is_dirty = false;
            // If its first step cannot be queued now, the next check of the partition finds it.
            if let (Ok(partition), Some((_, leading))) = (self.partitions.online(&key), &mut work.leading)
                && let Some(pointer) = leading.compacting.begin(cx, partition, &tiers.compaction_turn)
                && work.job.is_none()
                && !work.is_queued
                && leading.has_task(cx, partition, &pointer)
            {
                work.is_queued = true;
                tiers.queue.push_back(key);
            }
        }
    }

    fn begin_writes(&mut self, cx: &mut Context) {
        let (tiers, now_ms) = (&mut self.tiers, cx.now.elapsed_ms);
        while tiers.writes < TIER_WRITES_AT_ONCE && !tiers.queue.is_empty() {
            if tiers.uploaded.wait_ms(quota(cx.config.tier.copy_rate), now_ms) > 0 {
                tiers.throttled_ms = Some(now_ms + CHECK_MS);
                return;
            }
            let key = tiers.queue.pop_front().expect("it is not empty");
            let partition = self
                .partitions
                .online(&key)
                .ok()
                .filter(|partition| partition.leads());
            let tier = partition.and_then(|partition| partition.tier.as_ref());
            let tier = tier.map(|tier| tiers.open(cx, key, &tier.committed));
            let Some(work) = tiers.work.get_mut(&key).filter(|work| work.is_queued) else {
                continue;
            };
            work.is_queued = false;
            if let (Some(partition), Some(tier), Some(((_, id), leading))) =
                (partition, tier, &mut work.leading)
                && *id == partition.tier.as_ref().map(|tier| tier.committed.id)
                && let Some(task) = leading.task(cx, partition, tier)
            {
                work.job = Some(tiers.next_job);
                tiers.writes += 1;
                tiers.begin(cx, key, task);
            }
        }
    }

    fn begin_loads(&mut self, cx: &mut Context) {
        let (tiers, now_ms) = (&mut self.tiers, cx.now.elapsed_ms);
        while tiers.cache.lock().has_queued() {
            if tiers.downloaded.wait_ms(quota(cx.config.tier.fetch_rate), now_ms) > 0 {
                tiers.throttled_ms = Some(now_ms + CHECK_MS);
                return;
            }
            if !tiers
                .cache
                .lock()
                .has_capacity(cx.config.tier.cache_bytes, now_ms)
            {
                tiers.throttled_ms = Some(now_ms + CHECK_MS);
                return;
            }
            let load = (tiers.cache.lock().begin(tiers.next_job, TIER_READS_AT_ONCE))
                .map(|load| (load.source, load.offsets.start, load.place.clone()));
            let Some(((key, id, generation), offset, location)) = load else {
                return;
            };
            match cx
                .image
                .tiers
                .get(&key)
                .filter(|tier| tier.id == id && tier.pointer.end > offset)
            {
                Some(tier) if offset >= tier.pointer.start => {
                    let location = location.filter(|_| generation == tier.pointer.generation);
                    let task = Task::Load(tiers.open(cx, key, tier), offset, location);
                    tiers.begin(cx, key, task);
                }
                // The partition was deleted after the download was queued.
                _ => _ = tiers.cache.lock().end(tiers.next_job, None, 0, now_ms),
            }
        }
    }

    /// Whether a replica has to start at the tier's end before it leads.
    fn must_join(cx: &Context, key: LogKey, partition: &Partition) -> bool {
        let state = cx.partition_state(key.topic_id, key.partition);
        !partition.leads()
            && state.is_some_and(|state| state.leader == cx.broker() && partition.lacks_tier(state))
    }

    fn begin_joining(&mut self, cx: &mut Context, key: LogKey) {
        let (Ok(partition), Some(work)) = (self.partitions.online(&key), self.tiers.work.get_mut(&key))
        else {
            return;
        };
        let Some(tier) = &partition.tier else { return };
        work.joins &= partition.log.log_end_offset() < tier.committed.pointer.end;
        let joins = work.joins || Replicas::must_join(cx, key, partition);
        if joins && work.job.is_none() && cx.now.elapsed_ms >= work.join_ms {
            work.job = Some(self.tiers.next_job);
            let task = Task::Join(self.tiers.open(cx, key, &tier.committed));
            self.tiers.begin(cx, key, task);
        }
    }

    /// Empties a replica that lacks the tier's end, which then goes on from there.
    fn start_at_tier(&mut self, cx: &mut Context, key: LogKey, end: i64, producers: Option<Bytes>) {
        let shard = self.shard_of_mut(&key);
        let Ok(partition) = shard.partitions.online_mut(&key) else {
            return;
        };
        let will_lead = Replicas::must_join(cx, key, partition);
        let is_needed = match partition.pointer() {
            Some(pointer) if will_lead => pointer.end == end,
            Some(_) => !partition.leads() && partition.log.log_end_offset() < end,
            None => false,
        };
        if !is_needed {
            return;
        }
        let name = name(&partition.topic, key);
        tracing::info!(partition = %name, offset = end, "the replica starts at the end of the tier");
        partition.log.start_at_tier(end, producers);
        partition.truncate_fully_and_start_at(end, cx.io_queue(partition.io_queue));
        partition.left_open.clear();
        shard.fetching.log_moved(key);
        if let Some(state) = cx
            .partition_state(key.topic_id, key.partition)
            .filter(|_| will_lead)
            .cloned()
        {
            // Resetting the epoch makes the partition begin the current leader epoch now.
            partition.leader_epoch = -1;
            partition.follow_metadata(&state, cx.broker(), cx.now.elapsed_ms);
            self.changed_role(cx, key, true);
            self.take_role(cx, key, &state);
        }
    }

    /// Handles the result of a job. Returns the partition if readers may find more in it now.
    pub(crate) fn on_tier_job(&mut self, cx: &mut Context, done: TierDone) -> Option<LogKey> {
        let TierDone { key, number, .. } = done;
        self.on_read_faults(cx, done.faults);
        let (tiers, config, now_ms) = (&mut self.tiers, cx.config.tier, cx.now.elapsed_ms);
        match done.outcome {
            Outcome::Loaded(result) => {
                let block = tiers.count(cx, key, result);
                let bytes = block.as_ref().map_or(0, |block| block.size_bytes());
                tiers.downloaded.add(bytes, quota(config.fetch_rate), now_ms);
                tiers.metrics.downloaded_bytes += bytes as u64;
                if tiers.cache.lock().end(number, block, config.cache_bytes, now_ms) {
                    self.shard_of_mut(&key).wake_readers(key);
                    return Some(key);
                }
            }
            Outcome::MarkRead(result) => tiers.owner.as_mut()?.on_read(cx, result),
            Outcome::MarkWritten(result) => tiers.owner.as_mut()?.on_written(cx, result),
            Outcome::Removed(id, result) => {
                let is_empty = tiers.count(cx, key, result);
                tiers.on_removed(cx, (key, id), is_empty);
            }
            Outcome::Checked(id, result) => {
                let seen_end = tiers.count(cx, key, result);
                let due_ms = seen_end.map_or(now_ms.saturating_add(config.interval_ms), |_| now_ms);
                tiers.schedule_check(key, due_ms).check_ms = due_ms;
                let tier = self.partitions.online_mut(&key).ok()?.tier.as_mut()?;
                if tier.committed.id == id {
                    tier.seen_end = seen_end?;
                }
            }
            Outcome::Joined(result) => {
                let joined = tiers.count(cx, key, result);
                let (work, due_ms) = tiers.end(cx, (key, number), joined.is_none())?;
                (work.joins, work.join_ms) = (work.joins && joined.is_none(), due_ms);
                let (end, producers) = joined?;
                self.start_at_tier(cx, key, end, producers);
            }
            Outcome::Compacted(running, result) => {
                tiers.writes -= 1;
                let stepped = tiers.count(cx, key, result);
                match &stepped {
                    Some(CompactionProgress::Going(bytes)) => tiers.count_uploaded(cx, *bytes),
                    Some(CompactionProgress::Done(uploaded)) => {
                        tiers.count_uploaded(cx, uploaded.size_bytes())
                    }
                    Some(CompactionProgress::NotBefore(_)) | None => {}
                }
                let (work, due_ms) = tiers.end(cx, (key, number), stepped.is_none())?;
                let ((_, leading), partition) =
                    work.leading.as_mut().zip(self.partitions.online(&key).ok())?;
                leading.pause_ms = due_ms;
                leading.uploaded = leading.compacting.on_step(cx, partition, running, stepped);
            }
            Outcome::Upkeep(result) => {
                tiers.writes -= 1;
                let upkept = tiers.count(cx, key, result);
                if let Some(MaintenanceResult::Uploaded(uploaded)) = &upkept {
                    tiers.count_uploaded(cx, uploaded.size_bytes());
                }
                let (work, due_ms) = tiers.end(cx, (key, number), upkept.is_none())?;
                let (_, leading) = work.leading.as_mut()?;
                leading.pause_ms = due_ms;
                match upkept {
                    None => leading.on_failed(cx),
                    Some(MaintenanceResult::Nothing) => {
                        leading.pause_ms = now_ms.saturating_add(config.interval_ms)
                    }
                    Some(MaintenanceResult::Uploaded(uploaded)) => leading.uploaded = Some(uploaded),
                    Some(MaintenanceResult::Trimmed(trimmed)) => leading.trimmed = Some(trimmed),
                    Some(MaintenanceResult::Swept(after)) => leading.on_swept(after),
                }
            }
        }
        None
    }
}
