//! Closes all logs when the broker stops, so that the next start need not recover them:
//!
//! 1. Every log is closed: written, synced, its time index sealed. Nothing is appended any more.
//! 2. The checkpoints are written, and then the marker of a clean shutdown.
//!
//! Failed directories are skipped. A disk that hangs would delay this for ever: the driver decides how long to wait.

use std::collections::BTreeSet;

use klamm_storage::LogKey;

use crate::IoQueueId;
use crate::context::Context;
use crate::event::Effect;
use crate::log_dirs::ShutdownState;
use crate::replica::maintenance::ShutdownPhase;
use crate::replica::{HostedPartition, Replicas};

/// Up to this many logs are synced one by one. If there are more, the whole file system is synced instead.
const SYNCED_ONE_BY_ONE_MAX: usize = 32;

impl Replicas {
    /// Closes every log. [`Effect::Stopped`] follows when that is done.
    pub(crate) fn close(&mut self, cx: &mut Context) {
        let slots = self.partitions.iter();
        let online = slots.filter(|(_, slot)| matches!(slot, HostedPartition::Online(_)));
        let keys: BTreeSet<LogKey> = online.map(|(key, _)| *key).collect();
        self.closing = ShutdownPhase::Logs {
            keys: keys.clone(),
            synced: keys.len() <= SYNCED_ONE_BY_ONE_MAX,
        };
        for key in keys {
            self.close_log(cx, key);
        }
        self.continue_shutdown(cx);
    }

    /// Wakes the waiting Fetch requests, so that they get their responses before the broker stops.
    pub(crate) fn wake_fetches(&mut self) {
        for shard in self.partitions.shards_mut() {
            shard.idle_turns.lock().close();
            let fetches = shard.fetches.drain();
            shard.wake_fetches(fetches);
        }
    }

    /// Whether the next start may skip recovery for all logs of a directory. Logs that were never opened are as clean
    /// as they were at this start. Nothing has closed the files of failed logs, so they are not clean.
    fn is_recovered(&self, io_queue: IoQueueId) -> bool {
        let dir = self.dirs.get(io_queue).and_then(|disk| disk.dir.as_ref());
        let was_clean = dir.is_some_and(|dir| dir.clean_epoch().is_some());
        let waits = |slot: &HostedPartition| match slot {
            HostedPartition::Idle(location) => {
                location.io_queue == io_queue && location.points.is_some() && !was_clean
            }
            HostedPartition::Failed(failed, _) => *failed == io_queue,
            // The log may have failed without its shard having reported that yet.
            HostedPartition::Online(partition) => {
                partition.io_queue == io_queue && partition.log.is_offline()
            }
            HostedPartition::Opening(_) => false,
        };
        (was_clean || self.has_begun) && !self.partitions.iter().any(|(_, slot)| waits(slot))
    }

    /// The broker epoch to write into the clean shutdown marker. A broker that has not registered uses its previous
    /// epoch.
    fn last_epoch(&self, cx: &Context, io_queue: IoQueueId) -> i64 {
        let dir = self.dirs.get(io_queue).and_then(|disk| disk.dir.as_ref());
        let previous = dir.and_then(|dir| dir.clean_epoch());
        previous
            .filter(|_| cx.broker_epoch < 0)
            .unwrap_or(cx.broker_epoch)
    }

    pub(super) fn close_log(&mut self, cx: &mut Context, key: LogKey) {
        let synced = !matches!(self.closing, ShutdownPhase::Logs { synced: false, .. });
        if let Some(HostedPartition::Online(partition)) = self.partitions.get_mut(&key) {
            let jobs = cx.io_queue(partition.io_queue);
            if synced {
                partition.log.close(jobs);
            } else {
                partition.log.close_unsynced(jobs);
            }
        }
        self.on_maybe_closed(cx, key);
    }

    /// Called when a log may have been closed or removed: it may be the last one that shutdown waits for.
    pub(super) fn on_maybe_closed(&mut self, cx: &mut Context, key: LogKey) {
        let ShutdownPhase::Logs { keys, .. } = &mut self.closing else {
            return;
        };
        let busy = match self.partitions.get(&key) {
            Some(HostedPartition::Online(partition)) => {
                !partition.log.is_closed() && !partition.log.is_offline()
            }
            _ => false,
        };
        if !busy && keys.remove(&key) && keys.is_empty() {
            self.continue_shutdown(cx);
        }
    }

    /// Goes on to the next step of the shutdown if the current one is done.
    pub(super) fn continue_shutdown(&mut self, cx: &mut Context) {
        match &self.closing {
            ShutdownPhase::Logs { keys, .. } if keys.is_empty() && self.partitions.opening() == 0 => {
                if !self.dirs.all_idle() || self.moves.switching().is_some() {
                    return;
                }
                self.closing = ShutdownPhase::Checkpoints;
                for io_queue in self.dirs.idle() {
                    // Without the marker, the next start recovers the logs that this run did not.
                    let ending = match self.is_recovered(io_queue) {
                        true => ShutdownState::Clean(self.last_epoch(cx, io_queue)),
                        false => ShutdownState::Unclean,
                    };
                    self.write_checkpoints(cx, io_queue, ending);
                }
                self.continue_shutdown(cx);
            }
            ShutdownPhase::Checkpoints if self.dirs.all_idle() => {
                self.closing = ShutdownPhase::Done;
                cx.push(Effect::Stopped);
            }
            ShutdownPhase::No
            | ShutdownPhase::Logs { .. }
            | ShutdownPhase::Checkpoints
            | ShutdownPhase::Done => {}
        }
    }
}
