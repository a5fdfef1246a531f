//! Takes partitions out of service: when their disk fails or has no room, or when their log is damaged. All others go
//! on.

use std::io;

use klamm_protocol::ErrorCode;
use klamm_storage::LogKey;

use crate::LaneId;
use crate::context::{Context, News};
use crate::job::{Looked, Trouble};
use crate::replica::partition::name;
use crate::replica::{Replicas, Slot, Why};

/// Logged for a damaged log.
const OUT_OF_SERVICE: &str = "the log is damaged, and its partition out of service: restore its directory from a copy, \
                              or delete the topic";

impl Replicas {
    pub(super) fn take_out_of_service(&mut self, cx: &mut Context, key: LogKey, lane: LaneId, why: Why) {
        self.partitions.insert(key, Slot::Failed(lane, why));
        self.fetching.stop(key);
        self.isrs.resign(key);
        cx.tell(News::Resigned(key));
        self.abandon(cx, key, ErrorCode::KAFKA_STORAGE_ERROR);
        self.on_maybe_closed(cx, key);
    }

    /// Handles problems that reads have found in logs and disks.
    pub fn on_read_troubles(&mut self, cx: &mut Context, troubles: Vec<(LogKey, Trouble)>) {
        for (key, trouble) in troubles {
            let Some(Slot::Online(partition)) = self.partitions.get(&key) else {
                continue;
            };
            let lane = partition.lane;
            match trouble {
                Trouble::Disk(reason) => self.dirs.fail(cx, lane, &reason),
                Trouble::Damaged(error) => {
                    let partition_name = name(&partition.topic, key);
                    let (log_name, points) = (partition.log_name(key), partition.points());
                    self.dirs.closed(lane, log_name, points);
                    self.on_damaged(cx, key, lane, &partition_name, &error);
                }
            }
        }
    }

    pub(super) fn on_damaged(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        lane: LaneId,
        partition: &str,
        error: &str,
    ) {
        tracing::error!(%partition, %error, OUT_OF_SERVICE);
        self.take_out_of_service(cx, key, lane, Why::Damage);
    }

    /// A log directory failed: all its partitions go out of service.
    pub fn on_dir_failed(&mut self, cx: &mut Context, lane: LaneId) {
        for key in self.dirs.take_held(lane) {
            if !self.discarded.remove(&key) {
                self.take_out_of_service(cx, key, lane, Why::Disk);
            }
        }
        let lies_there = |slot: &Slot| match slot {
            Slot::Online(_) | Slot::Idle(_) => slot.lane() == lane,
            Slot::Failed(failed, why) => *failed == lane && *why != Why::Disk,
            Slot::Opening(_) => false,
        };
        let slots = self.partitions.iter().filter(|(_, slot)| lies_there(slot));
        let keys: Vec<LogKey> = slots.map(|(key, _)| *key).collect();
        for key in keys {
            self.take_out_of_service(cx, key, lane, Why::Disk);
        }
        self.go_on_closing(cx);
    }

    // ---- a full disk, or no descriptors

    /// Retries the work that a shortage has interrupted in a directory.
    pub(super) fn retry(&mut self, cx: &mut Context, lane: LaneId) {
        for key in self.dirs.retry(cx, lane) {
            if let Some(Slot::Online(partition)) = self.partitions.get_mut(&key) {
                partition.log.retry(cx.lane(lane));
            }
        }
        for job in self.dirs.take_postponed(lane) {
            if !matches!(self.partitions.get(&job.key), Some(Slot::Failed(_, Why::Room))) {
                continue;
            }
            self.partitions.insert(job.key, Slot::Opening(lane));
            let leader = cx.leader_of(job.key.topic_id, job.key.partition);
            if leader.is_some_and(|(leader, _)| leader == cx.broker()) {
                cx.tell(News::Leads(job.key));
            }
            self.dirs.open(cx, true, job);
        }
    }

    /// Part of a directory's reserve was freed.
    pub fn on_reserve_given(&mut self, cx: &mut Context, lane: LaneId, result: io::Result<()>) {
        match result {
            Ok(()) => self.retry(cx, lane),
            Err(error) => self.dirs.on_error(cx, lane, &error),
        }
    }

    /// The check of a directory is done: it has room or not, or it has failed.
    pub fn on_looked_after(&mut self, cx: &mut Context, lane: LaneId, looked: io::Result<Looked>) {
        let Some(was_out) = self.dirs.on_looked_after(cx, lane, looked) else {
            return;
        };
        self.retry(cx, lane);
        if was_out {
            cx.tell(News::DirHasRoom(lane));
        }
    }
}
