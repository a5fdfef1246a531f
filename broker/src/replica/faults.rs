//! Takes partitions out of service: when their disk fails or has no space, or when their log is damaged. All other
//! partitions stay in service.

use std::io;

use klamm_protocol::ErrorCode;
use klamm_storage::LogKey;
use klamm_storage::sys::shortage;

use crate::IoQueueId;
use crate::context::{Context, Notification};
use crate::job::damage::Work;
use crate::job::{DirCheck, ReadFault};
use crate::replica::hosted::LINK_FAILED;
use crate::replica::maintenance::ShutdownPhase;
use crate::replica::partition::name;
use crate::replica::{HostedPartition, OfflineReason, Replicas};

/// Logged for a damaged log that cannot be repaired.
const OUT_OF_SERVICE: &str = "the log is damaged, and its partition out of service: restore its directory from a copy, \
                              or delete the topic";

/// With each check of a log directory, the broker looks at this many partitions and segments for removed files.
const PRESENCE_WORK: usize = 1_000;

impl Replicas {
    pub(super) fn take_out_of_service(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        io_queue: IoQueueId,
        reason: OfflineReason,
    ) {
        if reason == OfflineReason::Disk {
            self.drop_repair(cx, key, false);
        }
        self.partitions
            .insert(key, HostedPartition::Failed(io_queue, reason));
        self.shard_of_mut(&key).fetching.stop(key);
        self.isrs.resign(key);
        self.reports.note(key);
        cx.notify(Notification::Resigned(key));
        self.abandon(cx, key, ErrorCode::KAFKA_STORAGE_ERROR);
        self.on_maybe_closed(cx, key);
    }

    /// Handles problems that reads have found in logs and disks.
    pub(crate) fn on_read_faults(&mut self, cx: &mut Context, faults: Vec<(LogKey, ReadFault)>) {
        for (key, fault) in faults {
            match fault {
                // The log is switching directories, so the read may have failed on either disk. The next read shows
                // which.
                ReadFault::Disk(_) if self.moves.switching() == Some(key) => {}
                ReadFault::Disk(reason) => self.on_io_error(cx, key, &reason),
                ReadFault::Damaged(damage) => self.on_open_log_damaged(cx, key, damage),
            }
        }
    }

    /// Handles an I/O error of an open log. It fails the log directory, unless the log is behind a link to another disk.
    pub(super) fn on_io_error(&mut self, cx: &mut Context, key: LogKey, error: &str) {
        let Some(HostedPartition::Online(partition)) = self.partitions.get(&key) else {
            return;
        };
        let (io_queue, log_name, points) = (partition.io_queue, partition.log_name(key), partition.points());
        let label = name(&partition.topic, key);
        if !partition.log.is_linked() || !self.stop_move(cx, key) {
            return self.dirs.fail(cx, io_queue, error);
        }
        self.dirs.closed(io_queue, log_name, points);
        self.on_link_failed(cx, key, io_queue, &label, error);
    }

    /// Handles the error of a job that has worked in the directory of an open log.
    pub(super) fn on_log_job_error(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        io_queue: IoQueueId,
        error: &io::Error,
    ) {
        match shortage(error) {
            Some(shortage) => self.dirs.on_shortage(cx, io_queue, shortage),
            None => self.on_io_error(cx, key, &error.to_string()),
        }
    }

    /// Takes a partition out of service after an I/O error behind a symbolic link to another disk. The log directory
    /// itself stays in service.
    pub(super) fn on_link_failed(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        io_queue: IoQueueId,
        partition: &str,
        error: &str,
    ) {
        tracing::error!(%partition, error, "{LINK_FAILED}");
        self.take_out_of_service(cx, key, io_queue, OfflineReason::Disk);
    }

    pub(super) fn on_damaged(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        io_queue: IoQueueId,
        partition: &str,
        error: &str,
    ) {
        tracing::error!(%partition, %error, "{OUT_OF_SERVICE}");
        self.drop_repair(cx, key, false);
        self.take_out_of_service(cx, key, io_queue, OfflineReason::Damage);
    }

    /// A log directory failed: all its partitions go out of service.
    pub(crate) fn on_dir_failed(&mut self, cx: &mut Context, io_queue: IoQueueId) {
        for key in self.dirs.take_held(io_queue) {
            if !self.discarded.remove(&key) {
                self.take_out_of_service(cx, key, io_queue, OfflineReason::Disk);
            }
        }
        let in_dir = |slot: &HostedPartition| match slot {
            HostedPartition::Online(_) | HostedPartition::Idle(_) => slot.io_queue() == io_queue,
            HostedPartition::Failed(failed, reason) => *failed == io_queue && *reason != OfflineReason::Disk,
            HostedPartition::Opening(_) => false,
        };
        let slots = self.partitions.iter().filter(|(_, slot)| in_dir(slot));
        let keys: Vec<LogKey> = slots.map(|(key, _)| *key).collect();
        for key in keys {
            self.take_out_of_service(cx, key, io_queue, OfflineReason::Disk);
        }
        self.continue_shutdown(cx);
    }

    // ---- a full disk, or no descriptors

    /// Retries the work that a shortage has interrupted in a directory.
    pub(super) fn retry(&mut self, cx: &mut Context, io_queue: IoQueueId) {
        for key in self.dirs.retry(cx, io_queue) {
            if let Some(HostedPartition::Online(partition)) = self.partitions.get_mut(&key) {
                partition.log.retry(cx.io_queue(partition.io_queue));
            }
        }
        for job in self.dirs.take_postponed(io_queue) {
            if !matches!(
                self.partitions.get(&job.key),
                Some(HostedPartition::Failed(_, OfflineReason::NoSpace))
            ) {
                continue;
            }
            self.partitions
                .insert(job.key, HostedPartition::Opening(io_queue));
            let leader = cx.leader_of(job.key.topic_id, job.key.partition);
            if leader.is_some_and(|(leader, _)| leader == cx.broker()) {
                cx.notify(Notification::Leads(job.key));
            }
            self.dirs.open(cx, true, job);
        }
    }

    /// Called when a job has freed part of a directory's reserved space.
    pub(crate) fn on_reserve_freed(&mut self, cx: &mut Context, io_queue: IoQueueId, result: io::Result<()>) {
        self.dirs.disk(io_queue).freed_ms = cx.now.elapsed_ms;
        match result {
            Ok(()) => self.retry(cx, io_queue),
            Err(error) => self.dirs.on_error(cx, io_queue, &error),
        }
    }

    /// Called when the check of a directory is done: the directory has space, is full, or has failed.
    pub(crate) fn on_dir_checked(
        &mut self,
        cx: &mut Context,
        io_queue: IoQueueId,
        checked: io::Result<DirCheck>,
    ) {
        if checked.is_ok() && matches!(self.closing, ShutdownPhase::No) {
            self.check_presence(cx, io_queue);
        }
        let Some(was_out) = self.dirs.on_dir_checked(cx, io_queue, checked) else {
            return;
        };
        self.retry(cx, io_queue);
        if was_out {
            cx.notify(Notification::DirHasSpace(io_queue));
        }
    }

    /// Checks the next open logs of a directory for segments that were removed from the disk. Such a log is reopened,
    /// and then treated like one whose segments were already missing at startup.
    fn check_presence(&mut self, cx: &mut Context, io_queue: IoQueueId) {
        let (mut checks, mut work) = (Vec::new(), 0);
        let slots = self
            .partitions
            .iter_after(self.dirs.disk(io_queue).presence_behind.take());
        for (key, slot) in slots {
            work += 1;
            // A log with a known loss is skipped: its missing records are about to be copied.
            if let HostedPartition::Online(partition) = slot
                && partition.io_queue == io_queue
                && partition.log.loss().is_none()
                && let Some(check) = partition.log.check_presence()
            {
                work += check.segments();
                checks.push((*key, check));
            }
            if work >= PRESENCE_WORK {
                self.dirs.disk(io_queue).presence_behind = Some(*key);
                break;
            }
        }
        if let Some(&(first, _)) = checks.first() {
            cx.job(Work::CheckPresence(checks).on(io_queue, first));
        }
    }
}
