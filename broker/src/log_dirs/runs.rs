//! What the log directories know of the broker's previous run, and keep for the next one: whether a crash can have lost
//! acknowledged records (`klamm.run`), and which logs were there.

use klamm_consensus::SyncedRun;
use klamm_protocol::ids::TopicId;
use klamm_storage::log_dir::run::BrokerRun;

use crate::IoQueueId;
use crate::context::Context;
use crate::job::{Job, LogName};
use crate::log_dirs::{Disk, LogDirs, LogLocation};
use crate::metadata::cluster::is_alone;

impl Disk {
    /// The broker epoch of the previous run, if the directory has lost nothing that this run wrote.
    pub(crate) fn lossless_epoch(&self) -> Option<i64> {
        let cached = self.previous_run.as_ref().filter(|previous| previous.is_cached);
        let clean = self.dir.as_ref().and_then(|dir| dir.clean_epoch());
        clean.max(cached.map(|previous| previous.run.broker_epoch))
    }

    /// Whether the directory has served before, and cannot show that it has kept all writes.
    pub(crate) fn may_have_lost(&self) -> bool {
        self.previous_run.is_some() && self.lossless_epoch().is_none()
    }
}

/// The value that all directories have, if they agree.
fn common_value<T: PartialEq>(mut values: impl Iterator<Item = Option<T>>) -> Option<T> {
    let first = values.next()??;
    values
        .all(|other| other.as_ref() == Some(&first))
        .then_some(first)
}

impl LogDirs {
    fn opened_disks(&self) -> impl Iterator<Item = &Disk> {
        self.disks.iter().filter(|disk| disk.dir.is_some())
    }

    fn lossless_epoch(&self) -> Option<i64> {
        common_value(self.opened_disks().map(Disk::lossless_epoch))
    }

    /// Whether a single node has crashed. Its partitions then get new leader epochs, as they would by an election.
    fn has_crashed_alone(&self, cx: &Context) -> bool {
        is_alone(cx) && self.opened_disks().any(|disk| self.was_unclean(disk.io_queue))
    }

    /// The broker epoch of the previous run if that has lost nothing, and otherwise -1.
    pub(crate) fn previous_epoch(&self, cx: &Context) -> i64 {
        let lossless = self.lossless_epoch().filter(|_| !self.has_crashed_alone(cx));
        lossless.unwrap_or(-1)
    }

    /// The topics of which a crash has lost no record: those that the previous run synced before acknowledging, or all
    /// after a kill. `None` unless the directories are those of that run.
    pub(crate) fn synced_run(&self, cx: &Context) -> Option<SyncedRun> {
        if let Some(broker_epoch) = self.lossless_epoch().filter(|_| self.has_crashed_alone(cx)) {
            return Some(SyncedRun {
                broker_epoch,
                topics: None,
            });
        }
        let runs = self
            .opened_disks()
            .map(|disk| Some(&disk.previous_run.as_ref()?.run));
        let run = common_value(runs)?;
        Some(SyncedRun {
            broker_epoch: run.broker_epoch,
            topics: run.synced.clone(),
        })
    }

    /// Whether these directories have served in a cluster before.
    pub(crate) fn has_run_before(&self) -> bool {
        self.disks.iter().any(|disk| disk.previous_run.is_some())
    }

    /// The current run, as the directories should record it.
    pub(crate) fn run(&self) -> Option<&BrokerRun> {
        self.run.as_ref()
    }

    /// Has all directories record this run.
    pub(crate) fn set_run(&mut self, cx: &mut Context, run: BrokerRun) {
        self.run = Some(run);
        self.write_runs(cx);
    }

    /// Writes the run into the directories that have another one.
    pub(crate) fn write_runs(&mut self, cx: &mut Context) {
        let Some(run) = &self.run else { return };
        for disk in &mut self.disks {
            if let Some(dir) = disk.working_dir()
                && disk.run.as_ref() != Some(run)
                && !std::mem::replace(&mut disk.is_writing_run, true)
            {
                disk.run = Some(run.clone());
                cx.job(Job::WriteRun(disk.io_queue, dir, run.clone()));
            }
        }
    }

    /// Handles the result of recording the run in a directory. If space or descriptors ran out, the directory's next
    /// check retries.
    pub(crate) fn on_run_written(
        &mut self,
        cx: &mut Context,
        io_queue: IoQueueId,
        result: std::io::Result<()>,
    ) {
        let disk = self.disk(io_queue);
        disk.is_writing_run = false;
        match result {
            Ok(()) => self.write_runs(cx),
            Err(error) => {
                disk.run = None;
                self.on_error(cx, io_queue, &error);
            }
        }
    }

    /// The location of a log that has records according to a directory's checkpoints, but was found in no directory. It
    /// keeps its entries until it is opened, so that no restart forgets the loss.
    pub(super) fn take_missing(&mut self, topic_id: TopicId, name: &LogName) -> Option<LogLocation> {
        let has_had = |disk: &&mut Disk| {
            let is_clean = disk.dir.as_ref().is_some_and(|dir| dir.clean_epoch().is_some());
            disk.missing.contains(name) && disk.points(name).proves_records(topic_id, is_clean)
        };
        let disks = self.disks.iter_mut().filter(has_had);
        let disk = disks.max_by_key(|disk| disk.points(name).next_offset())?;
        disk.missing.remove(name);
        disk.partitions += 1;
        Some(LogLocation {
            io_queue: disk.io_queue,
            points: Some(disk.points(name)),
            is_missing: true,
        })
    }

    /// Drops the remaining checkpoint entries without a log. They belong to logs that the broker has removed itself.
    pub(super) fn forget_missing(&mut self) {
        for disk in &mut self.disks {
            for name in std::mem::take(&mut disk.missing) {
                disk.forget_checkpoint_entry(&name);
                disk.stale.insert(name);
            }
        }
    }
}
