//! The checkpoints of a log directory, and the job that writes them.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use klamm_protocol::Str;
use klamm_protocol::ids::TopicId;
use klamm_storage::LogKey;
use klamm_storage::log_dir::{Checkpoint, LogDir};

use crate::IoQueueId;

/// The topic and partition that a log's directory is named after.
pub(crate) type LogName = (String, i32);

/// The checkpoint entries of one log; 0 where there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct CheckpointEntry {
    pub recovery_point: i64,
    pub log_start_offset: i64,
    pub high_watermark: i64,
    /// No record from here on was acknowledged before it was committed.
    pub acknowledged_end: i64,
    pub compacted_to: i64,
    /// The [`topic_tag`] of the log's topic. An earlier release has left none.
    pub topic: i64,
}

/// A positive number that stands for a topic's id in the checkpoints.
pub(crate) fn topic_tag(id: TopicId) -> i64 {
    (u128::from_be_bytes(id.0.0) >> 65) as i64 | 1
}

impl CheckpointEntry {
    /// The offset after the last record that the checkpoints know of.
    pub(crate) fn next_offset(&self) -> i64 {
        self.recovery_point.max(self.high_watermark)
    }

    /// Whether a log of this topic has had records. After a crash, an entry may be that of a deleted topic of the same
    /// name.
    pub(crate) fn proves_records(&self, topic_id: TopicId, is_clean: bool) -> bool {
        self.next_offset() > 0 && (self.topic == topic_tag(topic_id) || (self.topic == 0 && is_clean))
    }
}

/// A job that writes the checkpoints of a log directory.
pub struct WriteCheckpoints {
    pub(crate) io_queue: IoQueueId,
    pub(crate) dir: Arc<LogDir>,
    /// The entries of logs that are not open yet.
    pub(crate) unopened: Arc<BTreeMap<LogName, CheckpointEntry>>,
    /// The entries of open logs: topic, partition and points.
    pub(crate) open: Vec<(Str, i32, CheckpointEntry)>,
    /// Logs that wait for their recovery point to be written.
    pub(crate) bounded: Vec<(LogKey, i64)>,
    /// Whether the directory has to be synced before the entries are true.
    pub(crate) sync_first: bool,
    /// The broker epoch for the marker of a clean shutdown.
    pub(crate) clean: Option<i64>,
}

impl WriteCheckpoints {
    /// Returns the recovery points that are on the disk now, for the logs that wait for them.
    pub(super) fn write(self) -> io::Result<Vec<(LogKey, i64)>> {
        let unopened = self.unopened.iter();
        let unopened = unopened.map(|((topic, partition), points)| (topic.as_str(), *partition, points));
        let open = self.open.iter();
        let open = open.map(|(topic, partition, points)| (&**topic, *partition, points));
        let points = unopened.chain(open);
        let dir = &self.dir;
        if self.sync_first {
            dir.sync_all()?;
        }
        let which = |of: fn(&CheckpointEntry) -> i64| {
            let points = points.clone();
            points.map(move |(topic, partition, points)| (topic, partition, of(points)))
        };
        let topics = which(|points| points.topic).filter(|(_, _, tag)| *tag > 0);
        dir.write_checkpoint(Checkpoint::Topic, topics)?;
        dir.write_checkpoint(Checkpoint::RecoveryPoint, which(|points| points.recovery_point))?;
        let starts = which(|points| points.log_start_offset).filter(|(_, _, offset)| *offset > 0);
        dir.write_checkpoint(Checkpoint::LogStart, starts)?;
        dir.write_checkpoint(Checkpoint::Replication, which(|points| points.high_watermark))?;
        let compacted = which(|points| points.compacted_to).filter(|(_, _, offset)| *offset > 0);
        dir.write_checkpoint(Checkpoint::Cleaner, compacted)?;
        let uncommitted = points.filter(|(_, _, points)| points.acknowledged_end > points.high_watermark);
        dir.write_acknowledged_ends(
            uncommitted.map(|(topic, partition, points)| (topic, partition, points.acknowledged_end)),
        )?;
        if let Some(broker_epoch) = self.clean {
            dir.mark_clean(broker_epoch)?;
        }
        Ok(self.bounded)
    }
}
