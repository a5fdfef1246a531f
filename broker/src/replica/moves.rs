//! Moves partitions between the log directories of this broker (KIP-113), one after the other.
//!
//! The partition keeps its log and its role: [`klamm_storage::MoveStep`]s copy the files, and then the log switches to
//! the I/O queue of its new directory. Writes wait only during the last step and the switch. Before the switch, a move
//! can be cancelled at any moment, and only its copy has to be removed. One job runs at a time, so a directory is never
//! removed under a step.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use klamm_protocol::ErrorCode;
use klamm_storage::log_dir::FoundLog;
use klamm_storage::log_dir::moves::MovePaths;
use klamm_storage::sys::{Shortage, shortage};
use klamm_storage::{CopyProgress, Log, LogKey, MoveCopy, MoveError, MoveStep};

use crate::IoQueueId;
use crate::base::limits::{MOVE_HOLD_MS, MOVE_STEP_BYTES};
use crate::base::random::uuid;
use crate::context::{Context, Notification};
use crate::job::moves::{MoveDone, MoveJob, MoveOutcome, MoveWork};
use crate::job::{Job, LogName};
use crate::log_dirs::{Disk, LogLocation, SpaceState};
use crate::replica::maintenance::ShutdownPhase;
use crate::replica::throttle::{RateLimit, RateLimiter};
use crate::replica::{HostedPartition, OfflineReason, Replicas};

/// The pause after disk space or file descriptors ran out, or after writes were held for a switch that did not happen.
const RETRY_MS: u64 = 1_000;

/// The pause while the log is being opened, truncated or compacted.
const BUSY_MS: u64 = 50;

/// The moves of partitions between this broker's log directories.
#[derive(Default)]
pub(super) struct LogDirMoves {
    /// The moves that wait for their turn.
    waiting: BTreeMap<LogKey, LogDirMove>,
    /// The waiting moves whose target directory is not created yet.
    uncreated: BTreeSet<LogKey>,
    current: Option<ActiveMove>,
    /// Leftover directories to remove.
    leftovers: BTreeSet<(IoQueueId, PathBuf)>,
    /// The move that the running job is for, if any.
    job_for: Option<(LogKey, PathBuf)>,
    has_job: bool,
    /// Nothing begins before this time.
    pause_until_ms: Option<u64>,
    throttle: RateLimiter,
    /// When the throttle lets the next step begin.
    throttled_until_ms: Option<u64>,
}

struct LogDirMove {
    name: LogName,
    from: IoQueueId,
    to: IoQueueId,
    paths: MovePaths,
    /// Whether the directory of its copy may exist.
    is_begun: bool,
}

/// The move that is in progress.
struct ActiveMove {
    key: LogKey,
    log_move: LogDirMove,
    stage: MoveStage,
    /// `None` before the first step, and while a job has it.
    copy: Option<MoveCopy>,
    progress: Option<CopyProgress>,
    /// The log, if its partition has left the broker during the switch.
    dropped: Option<Log>,
    /// Whether the running job is a last step, but writes have resumed since it began. Files may disappear while it
    /// runs.
    is_overtaken: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MoveStage {
    Copying,
    /// Writes to the log are held, at most until this time. Its I/O queue finishes the pending jobs.
    Holding(u64),
    /// The last step runs, and the checkpoints of the target are written.
    Completing(u64),
    /// The log switches to the target directory. The move can no longer be cancelled.
    Switching,
}

/// The copy of a partition that moves, as DescribeLogDirs shows it.
pub(crate) struct FutureReplica {
    pub io_queue: IoQueueId,
    pub bytes: u64,
    pub offset_lag: i64,
}

impl LogDirMoves {
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        let held = self.current.as_ref().and_then(|current| match current.stage {
            MoveStage::Holding(until_ms) | MoveStage::Completing(until_ms) => Some(until_ms),
            MoveStage::Copying | MoveStage::Switching => None,
        });
        crate::base::deadlines::earliest([held, self.pause_until_ms, self.throttled_until_ms])
    }

    /// Whether a partition's files are being copied. A compaction would make that work useless.
    pub(crate) fn is_current(&self, key: LogKey) -> bool {
        self.current.as_ref().is_some_and(|current| current.key == key)
    }

    /// The partition whose log is between two directories. Nothing else may open or remove its files.
    pub(crate) fn switching(&self) -> Option<LogKey> {
        let current = self.current.as_ref()?;
        (current.stage == MoveStage::Switching).then_some(current.key)
    }

    /// Whether a partition has left the broker during its switch, and its log is still to be removed.
    pub(crate) fn has_dropped(&self, key: LogKey) -> bool {
        let current = self.current.as_ref();
        current.is_some_and(|current| current.key == key && current.dropped.is_some())
    }

    fn get(&self, key: LogKey) -> Option<&LogDirMove> {
        let current = self.current.as_ref().filter(|current| current.key == key);
        // During a switch, the partition's next move may be waiting.
        self.waiting
            .get(&key)
            .or(current.map(|current| &current.log_move))
    }
}

impl Replicas {
    // ---- requests

    /// Moves a partition of this broker to a working directory. Any other move of it is cancelled.
    ///
    /// # Errors
    /// KAFKA_STORAGE_ERROR if the partition is out of service, or the directory is full.
    pub(crate) fn move_to(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        name: LogName,
        to: IoQueueId,
    ) -> Result<(), ErrorCode> {
        let slot = self.partitions.get(&key).filter(|slot| !slot.is_out_of_service());
        let slot = slot.ok_or(ErrorCode::KAFKA_STORAGE_ERROR)?;
        let has_no_log = matches!(slot, HostedPartition::Idle(LogLocation { points: None, .. }));
        let from = match &self.moves.current {
            Some(current) if self.moves.switching() == Some(key) => current.log_move.to,
            _ => slot.io_queue(),
        };
        if self.moves.get(key).is_some_and(|known| known.to == to) {
            return Ok(());
        }
        if from != to && !self.dirs.has_space(to) {
            return Err(ErrorCode::KAFKA_STORAGE_ERROR);
        }
        self.cancel_move(cx, key);
        if from == to {
            return Ok(());
        }
        if has_no_log {
            self.dirs.count_moved(from, to);
            let location = LogLocation {
                io_queue: to,
                points: None,
                is_missing: false,
            };
            self.partitions.insert(key, HostedPartition::Idle(location));
            // The log is created now: a restart finds the chosen directory only if the log exists on the disk.
            self.queue_open([key]);
            return Ok(());
        }
        let dir = |io_queue| self.dirs.get(io_queue).and_then(Disk::working_dir);
        let (source, target) = dir(from).zip(dir(to)).ok_or(ErrorCode::KAFKA_STORAGE_ERROR)?;
        let paths = MovePaths::new(&source, &target, (name.0.as_str(), name.1), uuid(&mut cx.random));
        self.moves.waiting.insert(
            key,
            LogDirMove {
                name,
                from,
                to,
                paths,
                is_begun: false,
            },
        );
        self.moves.uncreated.insert(key);
        Ok(())
    }

    /// Called at startup: restarts the moves whose unfinished copies were found.
    pub(super) fn resume_moves(&mut self, cx: &mut Context) {
        for FoundLog {
            path,
            topic,
            partition,
        } in self.dirs.take_copies()
        {
            let Some(io_queue) = path.parent().and_then(|dir| self.dirs.io_queue_of(dir)) else {
                continue;
            };
            let topic_id = cx.image.topic_by_name(&topic).map(|topic| topic.id);
            let key = topic_id.map(|topic_id| LogKey { topic_id, partition });
            if let Some(key) = key.filter(|key| self.partitions.get(key).is_some()) {
                if self.partitions.is_missing(&key) {
                    // The copy may be complete. That is unknown until the missing directory is back.
                    continue;
                }
                if let Err(code) = self.move_to(cx, key, (topic, partition), io_queue) {
                    tracing::error!(path = %path.display(), %code, "the move to this log directory is given up");
                }
            }
            self.moves.leftovers.insert((io_queue, path));
        }
    }

    /// The copy of a partition, if it moves.
    pub(crate) fn future_replica(&self, key: LogKey) -> Option<FutureReplica> {
        let io_queue = self.moves.get(key)?.to;
        let current = self.moves.current.as_ref();
        let current = current.filter(|current| current.key == key && current.log_move.to == io_queue);
        let progress = current.and_then(|current| current.progress);
        let offset_lag = self.replica(&key).map_or(0, |partition| {
            let start = partition.log.log_start_offset();
            let copied = progress.map_or(start, |progress| progress.end_offset.max(start));
            (partition.log.log_end_offset() - copied).max(0)
        });
        Some(FutureReplica {
            io_queue,
            bytes: progress.map_or(0, |progress| progress.bytes),
            offset_lag,
        })
    }

    /// Gives up the move of a partition, unless its switch has begun.
    pub(super) fn cancel_move(&mut self, cx: &mut Context, key: LogKey) {
        self.moves.uncreated.remove(&key);
        let mut cancelled = self.moves.waiting.remove(&key);
        if self.moves.is_current(key) && self.moves.switching().is_none() {
            self.resume_writes(cx);
            cancelled = self.moves.current.take().map(|current| current.log_move);
        }
        if let Some(cancelled) = cancelled
            && cancelled.is_begun
        {
            self.moves.leftovers.insert((cancelled.to, cancelled.paths.copy));
        }
    }

    /// Gives up the move of a log that is about to be closed. Returns `false` during its switch, which has to end
    /// first.
    pub(super) fn stop_move(&mut self, cx: &mut Context, key: LogKey) -> bool {
        let may_stop = self.moves.switching() != Some(key);
        if may_stop {
            self.abort_move(cx, key, &"its log is out of service");
        }
        may_stop
    }

    /// Creates a log that nothing has needed yet, if a log directory is offline or may be about to be removed.
    /// Otherwise the next start would assume that the log was in that directory, and keep its partition out of service.
    pub(super) fn create_if_dir_offline(&mut self, cx: &Context, key: LogKey) {
        if (!cx.config.cordoned_log_dirs.is_empty() || self.dirs.is_any_offline())
            && let Some(HostedPartition::Idle(LogLocation { points: None, .. })) = self.partitions.get(&key)
        {
            self.queue_open([key]);
        }
    }

    /// Removes the log of a partition that has left this broker; if it is switching directories, only after the switch.
    pub(super) fn delete_log(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        io_queue: IoQueueId,
        name: LogName,
        log: Log,
    ) {
        match &mut self.moves.current {
            Some(current) if current.key == key => current.dropped = Some(log),
            _ => self.dirs.delete(cx, key, io_queue, name, log),
        }
    }

    // ---- steps

    /// Does what is due for the moves. Called after every event.
    pub(crate) fn move_logs(&mut self, cx: &mut Context) {
        let (now_ms, stops) = (cx.now.elapsed_ms, !matches!(self.closing, ShutdownPhase::No));
        self.moves.throttled_until_ms = None;
        self.moves.pause_until_ms.take_if(|until_ms| *until_ms <= now_ms);
        if let Some(MoveStage::Holding(until_ms) | MoveStage::Completing(until_ms)) = self.stage()
            && (stops || until_ms <= now_ms)
        {
            self.resume_writes(cx);
            self.moves.pause_until_ms = Some(now_ms + RETRY_MS);
        }
        while !self.moves.has_job && self.moves.pause_until_ms.is_none() {
            let continues = match self.stage() {
                Some(MoveStage::Switching) => self.switch(cx),
                _ if stops => false,
                Some(MoveStage::Holding(_) | MoveStage::Completing(_)) => self.continue_move(cx),
                Some(MoveStage::Copying) => self.prepare_directory(cx) || self.continue_move(cx),
                None => self.prepare_directory(cx) || self.begin_move(),
            };
            if !continues {
                break;
            }
        }
        // The next step may be waiting for the log's I/O queue.
        if let Some(current) = &self.moves.current {
            self.watch(current.key);
        }
    }

    fn stage(&self) -> Option<MoveStage> {
        self.moves.current.as_ref().map(|current| current.stage)
    }

    fn run(&mut self, cx: &mut Context, io_queue: IoQueueId, work: MoveWork) {
        self.moves.has_job = true;
        cx.job(Job::Move(MoveJob { io_queue, work }));
    }

    fn run_step(&mut self, cx: &mut Context, step: MoveStep) {
        if let Some(ActiveMove { key, log_move, .. }) = &self.moves.current {
            self.moves.job_for = Some((*key, log_move.paths.copy.clone()));
            self.run(cx, log_move.to, MoveWork::Step(Box::new(step)));
        }
    }

    /// Creates or removes a directory. Returns whether there was one.
    fn prepare_directory(&mut self, cx: &mut Context) -> bool {
        let dir = |io_queue| self.dirs.get(io_queue).and_then(Disk::working_dir);
        if let Some(key) = self.moves.uncreated.pop_first()
            && let Some(wanted) = self.moves.waiting.get_mut(&key)
        {
            wanted.is_begun = true;
            let (io_queue, path) = (wanted.to, wanted.paths.copy.clone());
            if let Some(dir) = dir(io_queue) {
                self.moves.job_for = Some((key, path.clone()));
                self.run(cx, io_queue, MoveWork::Create(dir, path));
            }
        } else if let Some((io_queue, path)) = self.moves.leftovers.pop_first() {
            if let Some(dir) = dir(io_queue) {
                self.run(cx, io_queue, MoveWork::Remove(dir, path));
            }
        } else {
            return false;
        }
        true
    }

    fn begin_move(&mut self) -> bool {
        let next = self.moves.waiting.pop_first();
        self.moves.current = next.map(|(key, log_move)| ActiveMove {
            key,
            log_move,
            stage: MoveStage::Copying,
            copy: None,
            progress: None,
            dropped: None,
            is_overtaken: false,
        });
        self.moves.current.is_some()
    }

    /// Takes the current move a step towards its switch. Returns `false` if it has to wait.
    fn continue_move(&mut self, cx: &mut Context) -> bool {
        let Some(ActiveMove {
            key, log_move, copy, ..
        }) = &self.moves.current
        else {
            return false;
        };
        let (key, has_space) = (*key, self.dirs.has_space(log_move.to));
        let works = self.dirs.get(log_move.to).is_some_and(|disk| !disk.failed);
        let slot = self.partitions.get(&key);
        let obstacle = match slot.filter(|slot| slot.io_queue() == log_move.from && !slot.is_out_of_service())
        {
            None => "its log is out of service",
            _ if !works => "the directory has failed",
            _ if !has_space => "the directory is full",
            Some(HostedPartition::Online(partition)) => {
                if copy.as_ref().is_none_or(|copy| partition.log.has_begun(copy)) {
                    return self.step(cx, key);
                }
                // The log was opened again, and its files may have changed.
                self.resume_writes(cx);
                self.moves
                    .current
                    .iter_mut()
                    .for_each(|current| current.copy = None);
                return true;
            }
            Some(_) => {
                self.queue_for_broker(key);
                self.moves.pause_until_ms = Some(cx.now.elapsed_ms + BUSY_MS);
                return false;
            }
        };
        self.abort_move(cx, key, &obstacle);
        true
    }

    fn step(&mut self, cx: &mut Context, key: LogKey) -> bool {
        let (Some(current), Ok(partition)) = (&mut self.moves.current, self.partitions.online_mut(&key))
        else {
            return false;
        };
        let (now_ms, LogDirMove { name, to, paths, .. }) = (cx.now.elapsed_ms, &current.log_move);
        let is_ready = partition.log.is_copyable() && self.dirs.is_vacant(*to, name);
        let mut take_copy = |log: &Log| {
            current
                .copy
                .take()
                .unwrap_or_else(|| log.begin_copy(paths.clone()))
        };
        let step = match current.stage {
            MoveStage::Completing(_) if self.dirs.is_announced(cx, *to, name) => {
                self.dirs.reserve(current.log_move.from, name);
                self.dirs.reserve(*to, name);
                current.stage = MoveStage::Switching;
                return true;
            }
            MoveStage::Completing(_) | MoveStage::Switching => return false,
            MoveStage::Holding(_) if !partition.log.stands_still() => return false,
            _ if !is_ready => None,
            MoveStage::Holding(until_ms) => {
                self.dirs.announce(*to, name, partition.points());
                self.dirs.is_announced(cx, *to, name);
                current.stage = MoveStage::Completing(until_ms);
                Some(partition.log.last_copy_step(take_copy(&partition.log)))
            }
            MoveStage::Copying => {
                let limit = RateLimit {
                    rate: cx.config.replication.log_dir_rate,
                    window_ms: 1_000,
                };
                if let wait_ms @ 1.. = self.moves.throttle.wait_ms(limit, now_ms) {
                    self.moves.throttled_until_ms = Some(now_ms + wait_ms);
                    return false;
                }
                let copy = take_copy(&partition.log);
                let (progress, most) = (
                    partition.log.copy_progress(&copy),
                    limit.rate.clamp(1, MOVE_STEP_BYTES),
                );
                current.progress = Some(progress);
                let bytes = usize::try_from(progress.missing_bytes.min(most)).unwrap_or(usize::MAX);
                self.moves.throttle.add(bytes, limit, now_ms);
                if progress.missing_bytes > most || progress.lacks_many_segments {
                    Some(partition.log.copy_step(copy, most))
                } else {
                    current.copy = Some(copy);
                    if partition.log.hold() {
                        current.stage = MoveStage::Holding(now_ms + MOVE_HOLD_MS);
                        return true;
                    }
                    None
                }
            }
        };
        match step {
            Some(step) => self.run_step(cx, step),
            None => {
                self.resume_writes(cx);
                self.moves.pause_until_ms = Some(now_ms + BUSY_MS);
            }
        }
        false
    }

    /// Resumes writes and returns the current move to the copying stage, unless its switch has begun.
    fn resume_writes(&mut self, cx: &mut Context) {
        let Some(current) = &mut self.moves.current else {
            return;
        };
        match current.stage {
            MoveStage::Copying | MoveStage::Switching => return,
            MoveStage::Holding(_) => {}
            MoveStage::Completing(_) => {
                current.is_overtaken = self.moves.has_job;
                self.dirs.withdraw(current.log_move.to, &current.log_move.name);
            }
        }
        current.stage = MoveStage::Copying;
        if let Some(HostedPartition::Online(partition)) = self.partitions.get_mut(&current.key) {
            partition.log.release(cx.io_queue(partition.io_queue));
        }
    }

    fn abort_move(&mut self, cx: &mut Context, key: LogKey, reason: &dyn std::fmt::Display) {
        if let Some(LogDirMove { paths, .. }) = self.moves.get(key) {
            let path = paths.target.display();
            tracing::error!(%path, %reason, "the move to this log directory is given up");
        }
        self.cancel_move(cx, key);
    }

    /// Starts the switch, or repeats it after a shortage.
    fn switch(&mut self, cx: &mut Context) -> bool {
        let Some(current) = &mut self.moves.current else {
            return false;
        };
        let log = match self.partitions.get(&current.key) {
            Some(HostedPartition::Online(partition)) => Some(&partition.log),
            _ => current.dropped.as_ref(),
        };
        match log.zip(current.copy.take()) {
            Some((log, copy)) => {
                let step = log.switch_step(copy);
                self.run_step(cx, step);
            }
            None => self.end_switch(cx, false),
        }
        true
    }

    // ---- results

    /// Handles the result of a move's job.
    pub(crate) fn on_moved(&mut self, cx: &mut Context, MoveDone { io_queue, outcome }: MoveDone) {
        self.moves.has_job = false;
        // The move may have been cancelled meanwhile.
        let key = self.moves.job_for.take().and_then(|(key, copy)| {
            let current = self.moves.current.as_ref().map(|current| &current.log_move);
            let mut moves = current.into_iter().chain(self.moves.waiting.get(&key));
            moves.any(|known| known.paths.copy == copy).then_some(key)
        });
        match (outcome, key) {
            (MoveOutcome::Created(Ok(())) | MoveOutcome::Removed(_, Ok(())), _) => {}
            (MoveOutcome::Created(Err(error)), key) => {
                match key {
                    Some(key) if shortage(&error) == Some(Shortage::Descriptors) => {
                        self.moves.uncreated.insert(key);
                        self.moves.pause_until_ms = Some(cx.now.elapsed_ms + RETRY_MS);
                    }
                    Some(key) => self.abort_move(cx, key, &error),
                    None => {}
                }
                self.dirs.on_error(cx, io_queue, &error);
            }
            (MoveOutcome::Removed(path, Err(error)), _) => {
                self.moves.leftovers.insert((io_queue, path));
                self.moves.pause_until_ms = Some(cx.now.elapsed_ms + RETRY_MS);
                self.dirs.on_error(cx, io_queue, &error);
            }
            (MoveOutcome::Stepped(copy, result), Some(key)) => self.on_step(cx, key, *copy, result),
            (MoveOutcome::Stepped(..), None) => {}
        }
    }

    fn on_step(&mut self, cx: &mut Context, key: LogKey, copy: MoveCopy, result: Result<(), MoveError>) {
        let Some(current) = &mut self.moves.current else {
            return;
        };
        if let Ok(partition) = self.partitions.online(&key) {
            current.progress = Some(partition.log.copy_progress(&copy));
        }
        current.copy = Some(copy);
        let is_switch = current.stage == MoveStage::Switching;
        let is_overtaken = std::mem::take(&mut current.is_overtaken);
        let is_of_target = matches!(result, Err(MoveError::Target(_)));
        let (io_queue, error) = match result {
            Ok(()) if is_switch => return self.end_switch(cx, true),
            Ok(()) => return,
            Err(MoveError::Source(error)) => (current.log_move.from, error),
            Err(MoveError::Target(error)) => (current.log_move.to, error),
        };
        // A file that is missing or short says nothing about its disk.
        let is_of_file = matches!(
            error.kind(),
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof
        );
        match shortage(&error) {
            Some(shortage) if is_switch || shortage == Shortage::Descriptors => {
                self.resume_writes(cx);
                self.moves.pause_until_ms = Some(cx.now.elapsed_ms + RETRY_MS);
                self.dirs.on_shortage(cx, io_queue, shortage);
            }
            None if is_switch => {
                self.dirs.fail(cx, io_queue, &error.to_string());
                self.end_switch(cx, false);
            }
            None if is_of_file && is_overtaken => {}
            None if is_of_target && !is_of_file => {
                self.abort_move(cx, key, &error);
                self.dirs.fail(cx, io_queue, &error.to_string());
            }
            // The move is cancelled, and removing the copy frees space. One bad sector of the source, which no client
            // may need, must not take the directory offline while it is being emptied.
            _ => self.abort_move(cx, key, &error),
        }
    }

    /// Ends the switch. If it has failed, the partition goes out of service, and the next start finds its log.
    fn end_switch(&mut self, cx: &mut Context, has_succeeded: bool) {
        let Some(ActiveMove {
            key,
            log_move,
            dropped,
            ..
        }) = self.moves.current.take()
        else {
            return;
        };
        let LogDirMove {
            name,
            from,
            to,
            paths,
            ..
        } = log_move;
        let target = self.dirs.get(to).filter(|disk| has_succeeded && !disk.failed);
        let directory = target.and_then(Disk::id);
        if has_succeeded {
            tracing::info!(path = %paths.target.display(), "the log has moved to this directory");
            self.moves.leftovers.insert((from, paths.doomed));
        }
        self.dirs.withdraw(from, &name);
        if !has_succeeded && let Ok(partition) = self.partitions.online(&key) {
            self.dirs.keep_in_transit(from, &name, partition.points());
        }
        let was_unloaded = |disk: &Disk| disk.space_state == SpaceState::Exhausted;
        let was_unloaded = self.dirs.get(from).is_some_and(was_unloaded);
        if self.partitions.get(&key).is_some() {
            self.dirs.count_moved(from, to);
        }
        self.dirs.release(cx, from, &name);
        match (self.partitions.get_mut(&key), dropped, directory) {
            (Some(HostedPartition::Online(partition)), _, Some(directory)) => {
                (partition.io_queue, partition.directory) = (to, directory);
                partition.log.release(cx.io_queue(to));
                partition.log.retry(cx.io_queue(to));
                if was_unloaded && partition.leads() {
                    cx.notify(Notification::Leads(key));
                }
                self.dirs.opened(to, &name, true);
                // The leader has to learn the new directory, which has space even if the old one was full.
                self.shard_of_mut(&key).fetching.log_moved(key);
                self.isrs.check_soon(cx.now.elapsed_ms);
            }
            (None, Some(mut log), Some(_)) => {
                log.release(cx.io_queue(to));
                self.dirs.withdraw(to, &name);
                self.dirs.delete(cx, key, to, name, log);
            }
            (slot, ..) => {
                if slot.is_some() {
                    // The failed partition is counted for the target directory, so that this directory is not marked as
                    // shut down cleanly.
                    self.take_out_of_service(cx, key, to, OfflineReason::Disk);
                }
                self.dirs.release(cx, to, &name);
            }
        }
        self.continue_shutdown(cx);
    }
}
