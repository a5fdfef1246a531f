//! One log directory: whether it works, how much space it has, and what its checkpoints have to contain.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use klamm_protocol::Uuid;
use klamm_protocol::ids::TopicId;
use klamm_storage::log_dir::losses::LossNote;
use klamm_storage::log_dir::run::{BrokerRun, PreviousRun};
use klamm_storage::log_dir::{FoundLog, LogDir};
use klamm_storage::sys::Space;
use klamm_storage::{Log, LogKey};

use crate::IoQueueId;
use crate::job::{CheckpointEntry, LogName, OpenLog};
use crate::log_dirs::progress::StallState;

/// The folders of a log directory whose names end in `-stray`.
#[derive(Clone, Debug)]
pub struct StrayMetrics {
    /// The directory's path.
    pub path: PathBuf,
    /// Their number.
    pub logs: usize,
    /// Their size, as of the directory's latest check.
    pub bytes: u64,
}

/// The state of one log directory.
pub(crate) struct Disk {
    pub io_queue: IoQueueId,
    pub path: PathBuf,
    /// The open directory; `None` if its disk failed at the start.
    pub dir: Option<Arc<LogDir>>,
    /// Whether the disk failed. Then its partitions are out of service, and it gets no new ones.
    pub failed: bool,
    pub space_state: SpaceState,
    /// When a part of the reserve was last freed; `u64::MAX` while a job does that.
    pub freed_ms: u64,
    /// The size of the file system when it was last measured.
    pub space: Option<Space>,
    /// Directories on one file system have the same.
    pub device: Option<u64>,
    /// The number of partitions in it.
    pub partitions: usize,
    /// Entries of the checkpoints for logs that are not open yet.
    pub(super) unopened: Arc<BTreeMap<LogName, CheckpointEntry>>,
    /// Names that are in the checkpoints only for the leftovers of an unfinished move.
    pub in_transit: BTreeSet<LogName>,
    /// Names of logs that a job is opening or removing.
    pub(super) taken: BTreeSet<LogName>,
    /// Names of deleted logs that may still be in the checkpoints on the disk.
    pub(super) stale: BTreeSet<LogName>,
    /// Stale names, while checkpoints without them are being written.
    pub(super) clearing: BTreeSet<LogName>,
    /// Whether checkpoints are being written.
    pub(super) writing: bool,
    /// A hash of the entries in the latest checkpoints, unless writing them has failed.
    pub(super) checkpoints_hash: Option<u64>,
    /// Names of logs that were found at the start and that no topic has claimed.
    unclaimed: BTreeSet<LogName>,
    /// Logs that wait to be created until an older log of the same name is gone.
    pub(super) held: Vec<OpenLog>,
    /// Whether a job is checking the directory.
    pub(super) is_checking: bool,
    /// An operation here has failed for lack of file descriptors since the last check.
    pub(super) starved: bool,
    /// Logs with work to retry because disk space or file descriptors ran out.
    pub(super) waiting: BTreeSet<LogKey>,
    /// Logs that could not be opened because disk space or file descriptors ran out.
    pub(super) postponed: Vec<OpenLog>,
    /// During the start: names that are in the checkpoints, and have no log here.
    pub(super) missing: BTreeSet<LogName>,
    /// The run of the broker that used the directory before this start.
    pub(super) previous_run: Option<PreviousRun>,
    /// The current run, once the directory has recorded it or is recording it.
    pub(super) run: Option<BrokerRun>,
    pub(super) is_writing_run: bool,
    pub(super) stall: StallState,
    /// The losses of records that are recorded in the directory, as of its latest check.
    pub losses: Vec<LossNote>,
    /// The deleted topics whose set-aside records are still to be removed, with the times of their deletions.
    pub(super) deleted_topics: BTreeMap<String, i64>,
    /// The search for removed segments goes on after this log.
    pub presence_behind: Option<LogKey>,
}

/// How much free space a log directory has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpaceState {
    /// Enough. `held`: the reserve is allocated; otherwise that was not tried yet.
    Enough { held: bool },
    /// Not enough for producers. `halves` of the reserve are still allocated: 2, 1 or 0.
    Low { halves: u8 },
    /// Not even enough for groups and transactions.
    Exhausted,
}

/// A log that is being removed.
pub(super) struct RemovedLog {
    pub io_queue: IoQueueId,
    pub name: LogName,
    pub log: Log,
}

/// A log that was found on a disk at the start.
pub(crate) struct DiscoveredLog {
    pub io_queue: IoQueueId,
    pub log: FoundLog,
    /// The topic id that is stored with the log. Only read if several directories have a log of this name.
    pub topic_id: Option<TopicId>,
    /// When the log was created as a replacement for one in a directory that was offline. Read like `topic_id`.
    pub replaced_at: Option<u64>,
}

impl SpaceState {
    /// Whether producers may write.
    pub(crate) fn has_space(self) -> bool {
        matches!(self, SpaceState::Enough { .. })
    }

    /// Bytes of the reserve that are allocated.
    pub(super) fn held(self, reserve: u64) -> u64 {
        match self {
            SpaceState::Enough { held: true } => reserve,
            SpaceState::Low { halves } => reserve / 2 * u64::from(halves),
            SpaceState::Enough { held: false } | SpaceState::Exhausted => 0,
        }
    }
}

impl Disk {
    /// Its stray logs, if it has any.
    pub(crate) fn strays(&self) -> Option<StrayMetrics> {
        let dir = self.working_dir().filter(|dir| dir.stray_count() > 0)?;
        Some(StrayMetrics {
            path: self.path.clone(),
            logs: dir.stray_count(),
            bytes: dir.stray_bytes(),
        })
    }

    /// A directory with the contents of its checkpoints, and the names of the logs in it.
    pub(crate) fn new(
        io_queue: IoQueueId,
        path: PathBuf,
        dir: Option<LogDir>,
        points: BTreeMap<LogName, CheckpointEntry>,
        found: &BTreeSet<LogName>,
    ) -> Disk {
        let missing = points
            .keys()
            .filter(|name| !found.contains(*name))
            .cloned()
            .collect();
        Disk {
            io_queue,
            path,
            failed: dir.is_none(),
            previous_run: dir.as_ref().and_then(LogDir::previous_run),
            dir: dir.map(Arc::new),
            space_state: SpaceState::Enough { held: false },
            freed_ms: 0,
            space: None,
            partitions: 0,
            unopened: Arc::new(points),
            in_transit: BTreeSet::new(),
            taken: BTreeSet::new(),
            stale: BTreeSet::new(),
            clearing: BTreeSet::new(),
            writing: false,
            checkpoints_hash: None,
            unclaimed: BTreeSet::new(),
            held: Vec::new(),
            is_checking: false,
            starved: false,
            waiting: BTreeSet::new(),
            postponed: Vec::new(),
            missing,
            run: None,
            is_writing_run: false,
            stall: StallState::default(),
            device: None,
            losses: Vec::new(),
            deleted_topics: BTreeMap::new(),
            presence_behind: None,
        }
    }

    /// Takes the deleted topics whose logs are gone. Until then, a job may still be setting records aside.
    pub(super) fn take_deleted_topics(&mut self) -> Vec<(String, i64)> {
        let taken = &self.taken;
        let gone = self.deleted_topics.extract_if(.., |topic, _| {
            let logs = (topic.clone(), 0)..=(topic.clone(), i32::MAX);
            taken.range(logs).next().is_none()
        });
        gone.collect()
    }

    /// The id of the directory; `None` if its disk failed at the start.
    pub(crate) fn id(&self) -> Option<Uuid> {
        self.dir.as_ref().map(|dir| dir.identity().directory_id)
    }

    /// The directory, unless it has failed.
    pub(crate) fn working_dir(&self) -> Option<Arc<LogDir>> {
        self.dir.clone().filter(|_| !self.failed)
    }

    /// The checkpoints' entries for a log that is not open yet.
    pub(super) fn points(&self, name: &LogName) -> CheckpointEntry {
        self.unopened.get(name).copied().unwrap_or_default()
    }

    pub(super) fn forget_checkpoint_entry(&mut self, name: &LogName) {
        if self.unopened.contains_key(name) {
            Arc::make_mut(&mut self.unopened).remove(name);
        }
    }

    /// Adds a log that was found, whether or not a topic owns it.
    pub(crate) fn found(&mut self, log: &FoundLog) {
        self.unclaimed.insert((log.topic.clone(), log.partition));
    }

    /// Records that a topic of the cluster owns this log.
    pub(super) fn claimed(&mut self, log: &FoundLog) {
        self.unclaimed.remove(&(log.topic.clone(), log.partition));
    }

    /// Whether the directory has no older log of this name, and no job works on one.
    pub(super) fn is_vacant(&self, name: &LogName) -> bool {
        !self.taken.contains(name) && !self.unclaimed.contains(name)
    }

    /// Whether nothing is left of an older log of this name, in the directory or its checkpoints.
    pub(super) fn is_free(&self, name: &LogName) -> bool {
        self.is_vacant(name) && !self.stale.contains(name) && !self.clearing.contains(name)
    }
}
