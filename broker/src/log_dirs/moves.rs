//! What the log directories track for moves: the preferred directory of a new log, and the names and checkpoint entries
//! of a log that changes its directory.

use klamm_storage::log_dir::FoundLog;

use crate::IoQueueId;
use crate::base::limits::DIRECTORY_WISHES_MAX;
use crate::context::{Context, Notification};
use crate::job::{CheckpointEntry, LogName};
use crate::log_dirs::{Disk, LogDirs};

impl Disk {
    /// Whether the directory gets no more partitions (KIP-1066).
    pub(crate) fn is_cordoned(&self, cx: &Context) -> bool {
        cx.config.cordoned_log_dirs.contains(&self.path) && cx.image.has_cordons()
    }
}

impl LogDirs {
    /// Records the preferred directory for a partition that this broker does not have yet. A restart forgets it, as in
    /// Kafka.
    pub(crate) fn prefer_dir(&mut self, name: LogName, io_queue: IoQueueId) {
        if self.preferred_dirs.len() >= DIRECTORY_WISHES_MAX && !self.preferred_dirs.contains_key(&name) {
            self.preferred_dirs.pop_first();
        }
        self.preferred_dirs.insert(name, io_queue);
    }

    /// The directory for a new log. A cordoned one is chosen only if no other works: the controller may have assigned
    /// the replica before the cordon.
    ///
    /// A log that `is_copied` from a leader has an unknown size, so it avoids disks with less than half of the most free space.
    /// Plans of moves rely on that.
    pub(super) fn choose(
        &self,
        cx: &Context,
        preferred: Option<IoQueueId>,
        is_copied: bool,
    ) -> Option<IoQueueId> {
        let working = self.disks.iter().filter(|disk| !disk.failed);
        let usable = |disk: &Disk| disk.space.map_or(0, |space| space.usable);
        let open = working.clone().filter(|disk| !disk.is_cordoned(cx));
        let roomiest = open.map(usable).max().unwrap_or(0);
        let best = working.min_by_key(|disk| {
            let is_full = !disk.space_state.has_space();
            let is_short = is_copied && usable(disk) < roomiest / 2;
            (
                disk.is_cordoned(cx),
                is_full,
                Some(disk.io_queue) != preferred,
                is_short,
                disk.partitions,
            )
        });
        best.map(|disk| disk.io_queue)
    }

    /// Takes the unfinished copies that were found at startup.
    pub(crate) fn take_copies(&mut self) -> Vec<FoundLog> {
        std::mem::take(&mut self.copies)
    }

    /// Moves a partition from one directory's count to the other's.
    pub(crate) fn count_moved(&mut self, from: IoQueueId, to: IoQueueId) {
        self.remove_partition(from);
        self.disk(to).partitions += 1;
    }

    /// Whether no other log of this name is in a directory, or on its way in or out.
    pub(crate) fn is_vacant(&self, io_queue: IoQueueId, name: &LogName) -> bool {
        self.get(io_queue).is_some_and(|disk| disk.is_vacant(name))
    }

    /// Puts the entries of a log that is about to arrive into the checkpoints. Without them, a start right after the
    /// move would bring back deleted records, and take damage for a torn write.
    pub(crate) fn announce(&mut self, io_queue: IoQueueId, name: &LogName, points: CheckpointEntry) {
        self.closed(io_queue, name.clone(), points);
        self.disk(io_queue).stale.insert(name.clone());
        self.disk(io_queue).in_transit.remove(name);
    }

    /// Keeps the entries of a log whose switch has failed: its source may become the log again.
    pub(crate) fn keep_in_transit(&mut self, io_queue: IoQueueId, name: &LogName, points: CheckpointEntry) {
        self.closed(io_queue, name.clone(), points);
        self.disk(io_queue).in_transit.insert(name.clone());
    }

    /// Whether the announced entries are on the disk. If not, asks for that.
    pub(crate) fn is_announced(&mut self, cx: &mut Context, io_queue: IoQueueId, name: &LogName) -> bool {
        let disk = self.disk(io_queue);
        if !disk.writing && !disk.starved && !disk.is_free(name) && disk.is_vacant(name) {
            cx.notify(Notification::CheckpointNeeded(io_queue));
        }
        disk.is_free(name)
    }

    /// Removes the checkpoint entries of a log that has left a directory, or whose move to it was cancelled.
    pub(crate) fn withdraw(&mut self, io_queue: IoQueueId, name: &LogName) {
        let disk = self.disk(io_queue);
        disk.forget_checkpoint_entry(name);
        disk.stale.insert(name.clone());
    }

    /// No log of this name may be created in a directory until [`LogDirs::release`].
    pub(crate) fn reserve(&mut self, io_queue: IoQueueId, name: &LogName) {
        self.disk(io_queue).taken.insert(name.clone());
    }
}
