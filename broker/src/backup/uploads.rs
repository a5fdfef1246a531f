//! Uploads the partitions of this broker up to a backup's cut. Decides which log comes next, and which small logs share
//! one object (a pack).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use klamm_storage::LogKey;
use klamm_storage::backup::{
    BackupReport, BackupStep, LogBackup, LogBackupWriter, LogCut, Manifest, PackedChunk, SkippedPartition,
    UploadDestination,
};
use klamm_storage::tier::{Bucket, UploadResult};

use super::retention::rewrite_period;
use crate::base::limits::{BACKUP_KEPT_MS, TIER_WRITES_AT_ONCE};
use crate::base::work_budget::BackgroundTask;
use crate::context::Context;
use crate::job::Job;
use crate::job::backup::{BackupJob, Task};
use crate::replica::{Partition, PartitionCut, Replicas};

/// The most logs in one pack.
const PACK_LOGS_MAX: usize = 1_000;

/// The backup fails after this many failed jobs in a row.
const FAILURES_MAX: u32 = 2 * TIER_WRITES_AT_ONCE as u32;

/// A log is left out after this many failed reads.
const READS_MAX: u32 = 4;

/// The pause after a failed job.
const PAUSE_MS: u64 = 250;

/// The parts of the logs that are already in the bucket.
pub(super) struct UploadedState<'a> {
    pub base: Option<&'a Manifest>,
    pub progress: &'a BTreeMap<LogKey, LogBackup>,
}

/// The uploads of one backup on this broker.
pub(super) struct BackupUploads {
    number: i64,
    /// The logs that are uploaded as a whole, since the bucket has lost objects of them.
    pub lost: BTreeSet<LogKey>,
    /// How often reading the next records of a log from the disk has failed.
    unreadable: BTreeMap<LogKey, u32>,
    /// The logs that have not reached their cut.
    open: BTreeMap<LogKey, (LogCut, Option<Box<LogBackupWriter>>)>,
    /// The unfinished logs that have no running job.
    queue: VecDeque<LogKey>,
    running: usize,
    /// Failed jobs since the last one that succeeded, and the latest reason.
    failures: (u32, String),
    pause_ms: u64,
    kept_ms: Option<u64>,
    report: BackupReport,
    bytes: u64,
}

/// The partition, if its log is still the one of the cut.
fn unchanged<'a>(replicas: &'a Replicas, key: LogKey, cut: &LogCut) -> Option<&'a Partition> {
    let partition = replicas.leader(&key).ok()?;
    (partition.leader_epoch == cut.leader_epoch && (partition.log.is_kept() || !cut.is_compacted))
        .then_some(partition)
}

pub(super) fn named(cx: &Context, key: LogKey, what: impl std::fmt::Display) -> String {
    let topic = cx
        .image
        .topic(key.topic_id)
        .map_or("a deleted topic", |topic| &*topic.name);
    format!("partition {} of {topic}: {what}", key.partition)
}

impl BackupUploads {
    /// Pins the segments of the logs. Nothing is uploaded before [`BackupUploads::advance_all`].
    pub(crate) fn new(
        cx: &mut Context,
        replicas: &mut Replicas,
        number: i64,
        (cuts, unready): (Vec<(LogKey, PartitionCut)>, Vec<LogKey>),
    ) -> BackupUploads {
        let mut uploads = BackupUploads {
            number,
            lost: BTreeSet::new(),
            unreadable: BTreeMap::new(),
            open: BTreeMap::new(),
            queue: VecDeque::new(),
            running: 0,
            failures: (0, String::new()),
            pause_ms: 0,
            kept_ms: Some(cx.now.elapsed_ms + BACKUP_KEPT_MS),
            report: BackupReport::default(),
            bytes: 0,
        };
        let left_out = unready
            .into_iter()
            .map(|key| SkippedPartition::new(key, "it is not available on its leader"));
        uploads.report.left_out.extend(left_out);
        for (key, (leader_epoch, cut)) in cuts {
            let Some(cut) = cut else {
                uploads.report.logs.push(LogBackup::empty(key, 0));
                uploads.report.leader_epochs.push(leader_epoch);
                continue;
            };
            replicas.keep_log(cx, key, true);
            uploads.open.insert(key, (cut, None));
            match cut.is_compacted {
                true => uploads.queue.push_front(key),
                false => uploads.queue.push_back(key),
            }
        }
        uploads
    }

    pub(crate) fn free_logs(&self, cx: &mut Context, replicas: &mut Replicas) {
        for key in self.open.keys() {
            replicas.keep_log(cx, *key, false);
        }
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        let has_work = !self.queue.is_empty() && self.running < TIER_WRITES_AT_ONCE;
        has_work.then_some(self.pause_ms)
    }

    /// Begins the next jobs. Returns the report and its bytes of batches once all logs have reached the cut.
    ///
    /// # Errors
    /// The reason why the logs cannot reach the cut.
    pub(crate) fn advance_all(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        bucket: &Arc<dyn Bucket>,
        uploaded_state: &UploadedState<'_>,
    ) -> Result<Option<(BackupReport, u64)>, String> {
        let now_ms = cx.now.elapsed_ms;
        if self.failures.0 >= FAILURES_MAX {
            return Err(std::mem::take(&mut self.failures.1));
        }
        if self.kept_ms.take_if(|until_ms| *until_ms <= now_ms).is_some() {
            for (key, _) in self.open.iter().filter(|(_, (cut, _))| !cut.is_compacted) {
                replicas.keep_log(cx, *key, false);
            }
        }
        while self.next_deadline_ms().is_some_and(|due_ms| due_ms <= now_ms)
            && cx.budget.has_capacity(BackgroundTask::Backup)
        {
            cx.budget.charge(BackgroundTask::Backup, PACK_LOGS_MAX);
            self.step(cx, replicas, bucket, uploaded_state)?;
        }
        Ok(self
            .open
            .is_empty()
            .then(|| (std::mem::take(&mut self.report), self.bytes)))
    }

    fn step(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        bucket: &Arc<dyn Bucket>,
        uploaded_state: &UploadedState<'_>,
    ) -> Result<(), String> {
        let (image, mut reads, mut tasks) = (Arc::clone(&cx.image), Vec::new(), Vec::new());
        let (mut filled, period) = (0.0, rewrite_period(cx));
        for _ in 0..PACK_LOGS_MAX {
            if self.running + tasks.len() >= TIER_WRITES_AT_ONCE || filled >= 1.0 {
                break;
            }
            let Some(key) = self.queue.pop_front() else {
                break;
            };
            let (cut, copying) = self.open.get_mut(&key).expect("a log in the queue is open");
            let partition =
                unchanged(replicas, key, cut).ok_or_else(|| named(cx, key, "its leader has changed"))?;
            if self.unreadable.get(&key).is_some_and(|reads| *reads >= READS_MAX) {
                self.report
                    .left_out
                    .push(SkippedPartition::new(key, "its leader cannot read its log"));
                self.open.remove(&key);
                replicas.keep_log(cx, key, false);
                continue;
            }
            let log = &partition.log;
            let copying = copying.get_or_insert_with(|| {
                let is_reusable = |base: &&LogBackup| !base.is_due_for_rewrite(log, cut, self.number, period);
                let in_base = || uploaded_state.base?.log(key).filter(is_reusable);
                let before = uploaded_state.progress.get(&key).or_else(in_base);
                let before = before.filter(|_| !self.lost.contains(&key));
                Box::new(LogBackupWriter::new(log, *cut, before, self.number))
            });
            let to = UploadDestination {
                bucket,
                cluster_id: &image.cluster_id,
                topic: &partition.topic,
                nonce: cx.random.next(),
                now_ms: cx.now.unix_ms,
            };
            match copying
                .next_copy(log, &to)
                .map_err(|error| named(cx, key, error))?
            {
                BackupStep::Upload(job) => tasks.push(Task::Upload(key, Box::new(job))),
                BackupStep::Chunk(read) => {
                    filled += read.share();
                    reads.push((key, read));
                }
                BackupStep::Done => {
                    self.bytes += copying.size_bytes(log);
                    self.report.logs.push(copying.backup().clone());
                    self.report.leader_epochs.push(cut.leader_epoch);
                    self.open.remove(&key);
                    replicas.keep_log(cx, key, false);
                }
            }
        }
        if !reads.is_empty() {
            let nonce = cx.random.next().cast_signed();
            tasks.push(Task::Pack(image.cluster_id.to_string(), nonce, reads));
        }
        for task in tasks {
            self.running += 1;
            let (bucket, serial) = (Arc::clone(bucket), self.number);
            cx.job(Job::Backup(Box::new(BackupJob { bucket, serial, task })));
        }
        Ok(())
    }

    pub(crate) fn on_uploaded(
        &mut self,
        cx: &Context,
        replicas: &Replicas,
        progress: &mut BTreeMap<LogKey, LogBackup>,
        key: LogKey,
        result: Result<Option<Box<UploadResult>>, String>,
    ) {
        self.running -= 1;
        self.queue.push_front(key);
        match result {
            Ok(uploaded) => self.advance(replicas, progress, key, |copying, partition| {
                copying.on_uploaded(&partition.log, uploaded.as_deref());
            }),
            Err(reason) => self.on_failed(cx, named(cx, key, reason)),
        }
    }

    /// Called when the bucket has lost an object of a log. The whole log is then uploaded again. If that has begun
    /// already, the attempt fails: with a store that keeps nothing, it would never end.
    pub(crate) fn on_lost(&mut self, cx: &Context, key: LogKey, reason: &str) {
        self.running -= 1;
        let reason = named(cx, key, reason);
        tracing::warn!(
            reason,
            "the bucket has lost an object of a backup, so the partition is uploaded again"
        );
        if let Some((_, copying)) = self.open.get_mut(&key) {
            *copying = None;
        }
        self.queue.push_front(key);
        if !self.lost.insert(key) {
            self.failures = (FAILURES_MAX, reason);
        }
    }

    /// Called when the records of an upload could not be read from the disk.
    pub(crate) fn on_unreadable(&mut self, cx: &Context, key: LogKey, reason: &str) {
        self.running -= 1;
        self.queue.push_front(key);
        self.note_unreadable(cx, key, reason);
    }

    fn note_unreadable(&mut self, cx: &Context, key: LogKey, reason: &str) {
        let reads = self.unreadable.entry(key).or_default();
        *reads += 1;
        if *reads == READS_MAX {
            tracing::warn!(
                reason = named(cx, key, reason),
                "the backup goes on without a partition"
            );
        }
        self.pause_ms = cx.now.elapsed_ms + PAUSE_MS;
    }

    pub(crate) fn on_packed(
        &mut self,
        cx: &Context,
        replicas: &Replicas,
        progress: &mut BTreeMap<LogKey, LogBackup>,
        keys: Vec<LogKey>,
        result: Result<Vec<Result<PackedChunk, String>>, String>,
    ) {
        self.running -= 1;
        let (results, failure) = match result {
            Ok(results) => (results, None),
            Err(reason) => (Vec::new(), Some(reason)),
        };
        for (key, result) in keys.iter().zip(results) {
            match result {
                Ok(packed) => self.advance(replicas, progress, *key, |copying, partition| {
                    copying.on_packed(&partition.log, packed);
                }),
                Err(reason) => self.note_unreadable(cx, *key, &reason),
            }
        }
        // A log that has begun goes on first, so that it is pinned no longer than necessary.
        keys.into_iter().for_each(|key| self.queue.push_front(key));
        if let Some(reason) = failure {
            self.on_failed(cx, reason);
        }
    }

    /// If the log has changed, nothing happens here, and its next step fails.
    fn advance(
        &mut self,
        replicas: &Replicas,
        progress: &mut BTreeMap<LogKey, LogBackup>,
        key: LogKey,
        change: impl FnOnce(&mut LogBackupWriter, &Partition),
    ) {
        self.failures.0 = 0;
        self.unreadable.remove(&key);
        if let Some((cut, Some(copying))) = self.open.get_mut(&key)
            && let Some(partition) = unchanged(replicas, key, cut)
        {
            change(copying, partition);
            progress.insert(key, copying.backup().clone());
        }
    }

    fn on_failed(&mut self, cx: &Context, reason: String) {
        self.failures = (self.failures.0 + 1, reason);
        self.pause_ms = cx.now.elapsed_ms + PAUSE_MS;
    }
}
