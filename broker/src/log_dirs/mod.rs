//! The log directories of this broker: which have failed, how much `space` they have, where each log is, and the
//! contents of their checkpoints. It does not know partitions, clients or requests.
//!
//! Checkpoints identify a log by topic name and partition, and a name can be reused. If a new topic got the entries of
//! a deleted one with the same name, recovery would skip records or start at a wrong offset. So a log whose name is in
//! a checkpoint is created only after a checkpoint without the name is on the disk, and after the old log has left its
//! directory.

mod disk;
mod moves;
mod progress;
mod runs;
mod space;
mod stall;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::Path;
use std::sync::Arc;

use disk::RemovedLog;
pub use disk::StrayMetrics;
pub(crate) use disk::{DiscoveredLog, Disk, SpaceState};
use klamm_protocol::ids::TopicId;
use klamm_protocol::{Str, Uuid};
use klamm_storage::log_dir::moves::InterruptedMoves;
use klamm_storage::log_dir::run::BrokerRun;
use klamm_storage::log_dir::{FoundLog, LogDir};
use klamm_storage::sys::shortage;
use klamm_storage::{IoCompletion, Log, LogKey};
pub(crate) use progress::IoQueueWatch;

use crate::IoQueueId;
use crate::context::{Context, Notification};
use crate::event::Effect;
use crate::job::{CheckpointEntry, Job, LogName, OpenLog, RemoveLog, WriteCheckpoints};

/// Logged once when a directory becomes full.
pub(crate) const NO_SPACE: &str =
    "the log directory has no room left: producers are refused until there is some";

/// All log directories of this broker, and the logs that no open partition manages.
pub(crate) struct LogDirs {
    disks: Vec<Disk>,
    /// Logs that were found at the start and that no topic has claimed.
    found: BTreeMap<LogName, DiscoveredLog>,
    /// Further logs with the same names. A disk that was offline for some time may bring old logs back.
    duplicates: BTreeMap<LogName, Vec<DiscoveredLog>>,
    /// Copies of moves that were under way before the start.
    copies: Vec<FoundLog>,
    /// The directories that a client has named for partitions that are not here yet.
    preferred_dirs: BTreeMap<LogName, IoQueueId>,
    /// Ids of directories that this broker had earlier. They are kept for ever: if a disk is not mounted, its logs must
    /// not be created again, empty.
    lost: Vec<Uuid>,
    /// During the start: whether a log that was not found may be in a missing directory.
    some_are_missing: bool,
    /// Logs that are being removed while their I/O queues still have jobs for them.
    removing: BTreeMap<LogKey, RemovedLog>,
    /// When to check the directories next.
    check_ms: u64,
    /// When the lack of file descriptors may be logged again.
    starvation_log_ms: u64,
    /// This run of the broker, once it is registered in a cluster.
    run: Option<BrokerRun>,
    /// Whether the metadata log's I/O queue hangs now, and whether it counts as hung.
    metadata_hangs: bool,
    metadata_stall: progress::StallState,
    /// Keeps the lock on the directory of the metadata log if that is not one of the log directories.
    _metadata_dir: Option<LogDir>,
}

/// The directory of a log, and its checkpoint entries; `None` if the log does not exist yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogLocation {
    pub io_queue: IoQueueId,
    pub points: Option<CheckpointEntry>,
    /// Whether the log has checkpoint entries, but its directory is gone.
    pub is_missing: bool,
}

/// The time up to which the set-aside records of a topic that is found deleted go with it. `None` in a cluster with a
/// link, which deletes mirrors itself after it has set them aside: nobody has asked to give those records up.
fn set_aside_removal_ms(cx: &Context) -> Option<i64> {
    (!cx.config.is_linked()).then_some(cx.now.unix_ms)
}

impl LogDirs {
    pub(crate) fn new(
        disks: Vec<Disk>,
        found: BTreeMap<LogName, DiscoveredLog>,
        duplicates: BTreeMap<LogName, Vec<DiscoveredLog>>,
        moves: InterruptedMoves,
        metadata_dir: Option<LogDir>,
    ) -> LogDirs {
        let some_are_missing = moves.is_any_missing || disks.iter().any(|disk| disk.failed);
        LogDirs {
            disks,
            found,
            duplicates,
            copies: moves.copies,
            preferred_dirs: BTreeMap::new(),
            lost: Vec::new(),
            some_are_missing,
            removing: BTreeMap::new(),
            check_ms: 0,
            starvation_log_ms: 0,
            run: None,
            metadata_hangs: false,
            metadata_stall: progress::StallState::default(),
            _metadata_dir: metadata_dir,
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Disk> {
        self.disks.iter()
    }

    pub(crate) fn get(&self, io_queue: IoQueueId) -> Option<&Disk> {
        self.disks.iter().find(|disk| disk.io_queue == io_queue)
    }

    pub(crate) fn disk(&mut self, io_queue: IoQueueId) -> &mut Disk {
        self.disks
            .iter_mut()
            .find(|disk| disk.io_queue == io_queue)
            .expect("every I/O queue but the metadata's has a disk")
    }

    /// The ids of the directories that this broker has or had.
    pub(crate) fn ids(&self) -> Vec<Uuid> {
        let dirs = self.disks.iter().filter_map(|disk| disk.dir.as_ref());
        let ids = dirs.map(|dir| dir.identity().directory_id);
        ids.chain(self.lost.iter().copied()).collect()
    }

    /// The cluster that the directories belonged to when this broker started.
    pub(crate) fn cluster_id(&self) -> Option<&str> {
        let mut dirs = self.disks.iter().filter_map(|disk| disk.dir.as_ref());
        dirs.find_map(|dir| dir.identity().cluster_id.as_deref())
    }

    /// The ids of the directories that have failed since the start.
    pub(crate) fn failed_ids(&self) -> Vec<Uuid> {
        let failed = self.disks.iter().filter(|disk| disk.failed);
        let dirs = failed.filter_map(|disk| disk.dir.as_ref());
        dirs.map(|dir| dir.identity().directory_id).collect()
    }

    /// The ids of the directories that have no space for records.
    fn full_ids(&self) -> Vec<Uuid> {
        let full = self.disks.iter().filter(|disk| !disk.space_state.has_space());
        full.filter_map(Disk::id).collect()
    }

    /// Whether the previous shutdown was unclean: then the ends of logs may be missing.
    pub(crate) fn was_unclean(&self, io_queue: IoQueueId) -> bool {
        let dir = self.get(io_queue).and_then(|disk| disk.dir.as_ref());
        dir.is_some_and(|dir| dir.clean_epoch().is_none())
    }

    /// Whether producers may write to a directory.
    pub(crate) fn has_space(&self, io_queue: IoQueueId) -> bool {
        self.get(io_queue).is_none_or(|disk| disk.space_state.has_space())
    }

    /// Called at startup with the ids of the directories that the metadata has for this broker.
    pub(crate) fn expect(&mut self, ids: &[Uuid]) {
        let here = self.ids();
        for id in ids.iter().filter(|id| !here.contains(id)) {
            tracing::warn!(
                directory_id = %id,
                "a log directory that this broker has had is missing, as after a replaced disk. Its partitions are copied from \
                 other replicas, so nothing needs doing unless /health reports partitions that are out of service or have no \
                 leader. For those, mount the disk. If it is lost, run `klamm cluster elect`, which shows what they may lose"
            );
            self.lost.push(*id);
            self.some_are_missing = true;
        }
    }

    /// Called once every log that the metadata assigns to this broker at startup has a directory.
    pub(crate) fn started(&mut self) {
        self.some_are_missing = false;
        self.forget_missing();
    }

    /// Writes the cluster's id into the directories that lack it.
    pub(crate) fn identify(&self, cx: &mut Context) {
        let cluster_id = cx.image.cluster_id.to_string();
        for disk in &self.disks {
            if let Some(dir) = &disk.dir
                && dir.identity().cluster_id.is_none()
            {
                cx.job(Job::Identify(disk.io_queue, dir.clone(), cluster_id.clone()));
            }
        }
    }

    /// Called when the broker is registered, and so knows all its topics. Logs that no topic owns are set aside as
    /// strays.
    pub(crate) fn on_registered(&mut self, cx: &mut Context) {
        self.identify(cx);
        let unknown = std::mem::take(&mut self.found).into_values();
        let duplicates = std::mem::take(&mut self.duplicates).into_values().flatten();
        for stray in duplicates.chain(unknown) {
            tracing::warn!(path = %stray.log.path.display(), "renamed a log of an unknown topic to -stray");
            if let Some(dir) = self.disk(stray.io_queue).dir.clone() {
                cx.job(Job::SetStray(stray.io_queue, dir, stray.log));
            }
        }
    }

    // ---- locations of logs

    /// Finds the log of a partition, or chooses a directory for a new one. A partition that `is_in_sync` had a log
    /// before the broker started. If that log is not found, it may be in a missing directory, so no new one is created.
    ///
    /// # Errors
    /// The I/O queue of its directory if that has failed, or that of the metadata log if no directory can take it.
    pub(crate) fn locate(
        &mut self,
        cx: &Context,
        topic_id: TopicId,
        name: &LogName,
        is_in_sync: bool,
    ) -> Result<LogLocation, IoQueueId> {
        let found = self.take_found(topic_id, name);
        let preferred = self.preferred_dirs.remove(name);
        let io_queue = match &found {
            Some(found) => found.io_queue,
            None if self.some_are_missing && is_in_sync => return Err(IoQueueId::METADATA),
            None if let Some(missing) = self.take_missing(topic_id, name) => return Ok(missing),
            None => self
                .choose(cx, preferred, !is_in_sync)
                .ok_or(IoQueueId::METADATA)?,
        };
        let disk = self.disk(io_queue);
        disk.partitions += 1;
        let points = found.map(|found| {
            disk.claimed(&found.log);
            disk.points(&(found.log.topic, found.log.partition))
        });
        if disk.failed {
            return Err(io_queue);
        }
        Ok(LogLocation {
            io_queue,
            points,
            is_missing: false,
        })
    }

    /// The log of a partition that was found at the start. If there are several, the one that belongs to the
    /// topic and was created last: a new log may have no checkpoint yet. Among copies, the high watermark decides.
    fn take_found(&mut self, topic_id: TopicId, name: &LogName) -> Option<DiscoveredLog> {
        let mut best = self.found.remove(name)?;
        let Some(mut duplicates) = self.duplicates.remove(name) else {
            return Some(best);
        };
        let rank = |found: &DiscoveredLog| {
            let points = self.get(found.io_queue).map(|disk| disk.points(name));
            let is_owned = found.topic_id == Some(topic_id);
            (
                is_owned,
                found.replaced_at,
                points.map(|points| points.high_watermark),
            )
        };
        for duplicate in &mut duplicates {
            if rank(duplicate) > rank(&best) {
                std::mem::swap(duplicate, &mut best);
            }
        }
        self.duplicates.insert(name.clone(), duplicates);
        Some(best)
    }

    /// Whether a directory has failed, or is missing.
    pub(crate) fn is_any_offline(&self) -> bool {
        !self.lost.is_empty() || self.disks.iter().any(|disk| disk.failed)
    }

    /// Decrements the number of partitions in a directory.
    pub(crate) fn remove_partition(&mut self, io_queue: IoQueueId) {
        self.disk(io_queue).partitions -= 1;
    }

    /// Has a job open a log. `fresh`: the log does not exist yet, and is created once nothing is left of an older log
    /// of its name.
    pub(crate) fn open(&mut self, cx: &mut Context, fresh: bool, job: OpenLog) {
        let io_queue = job.io_queue;
        if fresh && self.disk(io_queue).in_transit.remove(&job.name) {
            self.withdraw(io_queue, &job.name);
        }
        let disk = self.disk(io_queue);
        if fresh && !disk.is_free(&job.name) {
            disk.held.push(job);
            return self.release_held(cx, io_queue);
        }
        disk.taken.insert(job.name.clone());
        cx.job(Job::OpenLog(job));
    }

    /// Creates the logs whose names have become free.
    fn release_held(&mut self, cx: &mut Context, io_queue: IoQueueId) {
        let disk = self.disk(io_queue);
        let mut stale = false;
        for job in std::mem::take(&mut disk.held) {
            stale |= disk.stale.contains(&job.name);
            if disk.is_free(&job.name) {
                disk.taken.insert(job.name.clone());
                cx.job(Job::OpenLog(job));
            } else {
                disk.held.push(job);
            }
        }
        if stale && !disk.writing {
            cx.notify(Notification::CheckpointNeeded(io_queue));
        }
    }

    /// A job has opened a log, or failed to. An open log provides its own checkpoint entries. For one that could not be
    /// opened, the old entries stay: even if the log is damaged, they say how much of it was durable.
    pub(crate) fn opened(&mut self, io_queue: IoQueueId, name: &LogName, is_open: bool) {
        let disk = self.disk(io_queue);
        disk.taken.remove(name);
        if is_open {
            disk.forget_checkpoint_entry(name);
        }
    }

    /// Called when a log goes out of service. Keeps its entries in the checkpoints.
    pub(crate) fn closed(&mut self, io_queue: IoQueueId, name: LogName, points: CheckpointEntry) {
        Arc::make_mut(&mut self.disk(io_queue).unopened).insert(name, points);
    }

    /// The checkpoint entries of a log that is not open.
    pub(crate) fn checkpoint_entry_of(&mut self, io_queue: IoQueueId, name: &LogName) -> CheckpointEntry {
        self.disk(io_queue).points(name)
    }

    /// No log of this name is created before [`LogDirs::delete_unopened`] has removed the present one.
    pub(crate) fn keep_name(&mut self, io_queue: IoQueueId, name: LogName) {
        self.disk(io_queue).taken.insert(name);
    }

    /// Takes the logs that waited to be created in a directory that has failed.
    pub(crate) fn take_held(&mut self, io_queue: IoQueueId) -> Vec<LogKey> {
        let held = std::mem::take(&mut self.disk(io_queue).held);
        held.into_iter().map(|job| job.key).collect()
    }

    // ---- removing logs

    /// Frees a reserved name in a directory for a new log.
    pub(crate) fn release(&mut self, cx: &mut Context, io_queue: IoQueueId, name: &LogName) {
        self.disk(io_queue).taken.remove(name);
        self.release_held(cx, io_queue);
    }

    /// Removes a log and its files. Until its I/O queue is done, its completions go to [`LogDirs::on_io_completion`].
    pub(crate) fn delete(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        io_queue: IoQueueId,
        name: LogName,
        mut log: Log,
    ) {
        let disk = self.disk(io_queue);
        if let Some(dir) = disk.dir.clone() {
            disk.taken.insert(name.clone());
            disk.stale.insert(name.clone());
            log.delete(dir.delete_path(&name.0, key), cx.io_queue(io_queue));
            self.removing.insert(key, RemovedLog { io_queue, name, log });
        }
    }

    /// Lets the next check of each directory remove the records that were set aside from a topic.
    pub(crate) fn on_topic_deleted(&mut self, cx: &Context, topic: &str) {
        let Some(deleted_ms) = set_aside_removal_ms(cx) else {
            return;
        };
        for disk in self.disks.iter_mut().filter(|disk| !disk.failed) {
            disk.deleted_topics.insert(topic.to_owned(), deleted_ms);
        }
    }

    /// Whether the I/O queue still works on the removal of a partition's log.
    pub(crate) fn is_removing(&self, key: LogKey) -> bool {
        self.removing.contains_key(&key)
    }

    /// Handles an I/O completion for a log that is being removed. Returns any other completion to the caller.
    pub(crate) fn on_io_completion(&mut self, cx: &mut Context, done: IoCompletion) -> Option<IoCompletion> {
        let key = done.key();
        let Some(mut removing) = self.removing.remove(&key) else {
            return Some(done);
        };
        let io_queue = removing.io_queue;
        let progress = removing.log.on_done(done, cx.io_queue(io_queue));
        let offline = removing.log.offline_reason().map(str::to_owned);
        let fails_dir = progress.offline && !removing.log.is_linked();
        if removing.log.is_deleted() || offline.is_some() {
            self.release(cx, io_queue, &removing.name);
        } else {
            self.removing.insert(key, removing);
        }
        if let Some(shortage) = progress.short {
            self.retry_later(cx, io_queue, key, shortage);
        }
        if let Some(reason) = offline.filter(|_| fails_dir) {
            self.fail(cx, io_queue, &reason);
        }
        None
    }

    /// Removes the files of a log that is not open, because it is damaged or there was no space to open it.
    pub(crate) fn delete_unopened(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        io_queue: IoQueueId,
        name: LogName,
    ) {
        let disk = self.disk(io_queue);
        disk.postponed.retain(|job| job.key != key);
        if let Some(dir) = disk.working_dir() {
            disk.forget_checkpoint_entry(&name);
            disk.stale.insert(name.clone());
            disk.taken.insert(name.clone());
            cx.job(Job::RemoveLog(RemoveLog {
                io_queue,
                dir,
                name,
                key,
            }));
        }
    }

    /// Handles the result of removing the files of a log that was not open.
    pub(crate) fn on_log_removed(
        &mut self,
        cx: &mut Context,
        io_queue: IoQueueId,
        name: &LogName,
        result: io::Result<()>,
    ) {
        self.release(cx, io_queue, name);
        self.on_result(cx, io_queue, result);
    }

    /// Handles the result of setting aside a log that no topic owns.
    pub(crate) fn on_put_aside(
        &mut self,
        cx: &mut Context,
        io_queue: IoQueueId,
        log: &FoundLog,
        result: io::Result<()>,
    ) {
        match result {
            Ok(()) => {
                let name = (log.topic.clone(), log.partition);
                let disk = self.disk(io_queue);
                disk.claimed(log);
                disk.forget_checkpoint_entry(&name);
                disk.stale.insert(name);
                self.release_held(cx, io_queue);
            }
            // The next start tries again.
            Err(error) => self.on_error(cx, io_queue, &error),
        }
    }

    // ---- checkpoints

    /// Directories whose checkpoints are not being written.
    pub(crate) fn idle(&self) -> Vec<IoQueueId> {
        let idle = self.disks.iter().filter(|disk| !disk.failed && !disk.writing);
        idle.map(|disk| disk.io_queue).collect()
    }

    /// Whether no checkpoints are being written.
    pub(crate) fn all_idle(&self) -> bool {
        self.disks.iter().all(|disk| disk.failed || !disk.writing)
    }

    /// Writes the checkpoints of a directory. `open` has the entries of its open logs. `bounded` has the logs that wait
    /// for their recovery point to be written.
    pub(crate) fn write_checkpoints(
        &mut self,
        cx: &mut Context,
        io_queue: IoQueueId,
        open: Vec<(Str, i32, CheckpointEntry)>,
        bounded: Vec<(LogKey, i64)>,
        ending: ShutdownState,
    ) {
        let disk = self.disk(io_queue);
        let Some(dir) = disk.dir.clone() else { return };
        let mut hasher = DefaultHasher::new();
        (&disk.unopened, &open).hash(&mut hasher);
        let is_unchanged = disk.checkpoints_hash.replace(hasher.finish()) == Some(hasher.finish());
        let is_awaited = ending != ShutdownState::No || !disk.stale.is_empty() || !bounded.is_empty();
        // An idle broker does not sync.
        if is_unchanged && !is_awaited {
            return;
        }
        disk.writing = true;
        disk.clearing = std::mem::take(&mut disk.stale);
        cx.job(Job::WriteCheckpoints(WriteCheckpoints {
            io_queue,
            dir,
            unopened: Arc::clone(&disk.unopened),
            open,
            bounded,
            // At shutdown, logs may have been closed without a sync.
            sync_first: ending != ShutdownState::No,
            clean: match ending {
                ShutdownState::Clean(broker_epoch) => Some(broker_epoch),
                ShutdownState::No | ShutdownState::Unclean => None,
            },
        }));
    }

    /// Handles the result of writing the checkpoints. Returns the logs that waited for them, with their recovery
    /// points.
    pub(crate) fn on_checkpointed(
        &mut self,
        cx: &mut Context,
        io_queue: IoQueueId,
        result: io::Result<Vec<(LogKey, i64)>>,
    ) -> Vec<(LogKey, i64)> {
        let disk = self.disk(io_queue);
        disk.writing = false;
        let mut cleared = std::mem::take(&mut disk.clearing);
        match result {
            Ok(bounded) => {
                self.release_held(cx, io_queue);
                return bounded;
            }
            Err(error) => {
                disk.checkpoints_hash = None;
                disk.stale.append(&mut cleared);
                self.on_error(cx, io_queue, &error);
            }
        }
        Vec::new()
    }

    // ---- faults

    /// Handles the result of a job that nothing waits for.
    pub(crate) fn on_result(&mut self, cx: &mut Context, io_queue: IoQueueId, result: io::Result<()>) {
        if let Err(error) = result {
            self.on_error(cx, io_queue, &error);
        }
    }

    /// Handles a failed operation on a log directory. A lack of space or of file descriptors does not count as a disk
    /// failure.
    pub(crate) fn on_error(&mut self, cx: &mut Context, io_queue: IoQueueId, error: &io::Error) {
        match shortage(error) {
            Some(shortage) => self.on_shortage(cx, io_queue, shortage),
            None => self.fail(cx, io_queue, &error.to_string()),
        }
    }

    /// Takes a directory out of service after a disk error. The others go on.
    ///
    /// The process ends if the directory of the metadata log fails, or the last log directory.
    pub(crate) fn fail(&mut self, cx: &mut Context, io_queue: IoQueueId, reason: &str) {
        let disk = self.disk(io_queue);
        if std::mem::replace(&mut disk.failed, true) {
            return;
        }
        let (dir, path) = (disk.path.display().to_string(), disk.path.clone());
        if path == cx.config.metadata_log_dir {
            let why = format!("the log directory {dir}, which holds the metadata log, failed: {reason}");
            cx.push(Effect::Failed(why));
        } else if self.disks.iter().all(|disk| disk.failed) {
            let why = format!("the last of the log directories, {dir}, failed: {reason}");
            cx.push(Effect::Failed(why));
        } else {
            tracing::error!(
                dir,
                reason,
                "the log directory failed: what lies in it is out of service"
            );
        }
        cx.notify(Notification::DirFailed(io_queue));
    }

    /// The I/O queue of the directory that holds the metadata log, if that is one of the log directories.
    pub(crate) fn io_queue_of(&self, path: &Path) -> Option<IoQueueId> {
        let disk = self.disks.iter().find(|disk| disk.path == path);
        disk.map(|disk| disk.io_queue)
    }
}

/// Whether the broker is shutting down, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShutdownState {
    No,
    /// All logs of the directory are closed and need no recovery. Holds the broker epoch for the marker.
    Clean(i64),
    /// The next start has to recover the logs of the directory.
    Unclean,
}
