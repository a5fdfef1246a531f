//! Which log directories hang, and which replicas that blocks.

use klamm_protocol::Uuid;

use crate::IoQueueId;
use crate::context::Context;
use crate::log_dirs::{Disk, LogDirs};

impl Disk {
    /// Whether this disk hangs.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stall.is_on()
    }
}

impl LogDirs {
    /// Called when the quorum has found that the metadata log's I/O queue hangs, or has resumed.
    pub(crate) fn on_metadata_stall(&mut self, hangs: bool) {
        self.metadata_hangs = hangs;
    }

    /// Updates the stall state of all directories from the I/O queues that hang now.
    pub(crate) fn watch(&mut self, cx: &Context, hung: &[IoQueueId]) {
        let now_ms = cx.now.elapsed_ms;
        let metadata_dir = &cx.config.metadata_log_dir;
        for disk in &mut self.disks {
            let hangs = hung.contains(&disk.io_queue) && !disk.failed;
            let is_known = self.metadata_stall.is_on() && disk.path == *metadata_dir;
            disk.stall.update(hangs, now_ms, &disk.path, is_known);
        }
        let is_known = (self.disks.iter()).any(|disk| disk.is_stalled() && disk.path == *metadata_dir);
        (self.metadata_stall).update(self.metadata_hangs, now_ms, metadata_dir, is_known);
    }

    /// Whether this node may not learn of changes, because it cannot write its metadata log.
    pub(crate) fn is_metadata_stalled(&self, cx: &Context) -> bool {
        let is_its = |disk: &Disk| disk.is_stalled() && disk.path == cx.config.metadata_log_dir;
        self.metadata_stall.is_on() || (cx.config.cluster.votes && self.disks.iter().any(is_its))
    }

    /// The directories whose replicas block their partitions. If the metadata log hangs, these are all directories.
    pub(crate) fn stalled(&self, cx: &Context) -> impl Iterator<Item = &Disk> {
        let all = self.is_metadata_stalled(cx);
        self.disks.iter().filter(move |disk| all || disk.is_stalled())
    }

    /// The ids of the directories that take no records now: they are full, or hang. Their replicas join no ISR.
    pub(crate) fn blocked_ids(&self, cx: &Context) -> Vec<Uuid> {
        let mut ids = self.full_ids();
        ids.extend(
            self.stalled(cx)
                .filter(|disk| disk.space_state.has_space())
                .filter_map(Disk::id),
        );
        ids
    }
}
