//! A partition's log as a share group sees it: its bounds, and reads within them, for members and for scans.

use klamm_protocol::ErrorCode;
use klamm_storage::{AbortedJob, LogKey, LogRead};

use crate::config::ShareRules;
use crate::context::Context;
use crate::replica::{CompactionProgress, Partition, ReadPurpose, Replicas};

/// What a group's window has to know about its log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SharedLog {
    pub leader_epoch: i32,
    pub start: i64,
    /// The offset up to which the group may read.
    pub end: i64,
    /// `None` if records are not deleted for their age.
    pub retention_ms: Option<u64>,
    pub compaction: CompactionProgress,
}

impl SharedLog {
    pub(crate) fn of(partition: &Partition, rules: &ShareRules) -> SharedLog {
        SharedLog {
            leader_epoch: partition.leader_epoch,
            start: partition.start_offset(),
            end: match rules.reads_committed {
                true => partition.last_stable_offset(),
                false => partition.high_watermark(),
            },
            retention_ms: partition
                .config
                .retention_ms
                .filter(|_| partition.config.cleanup_delete),
            compaction: partition.compaction_progress(),
        }
    }
}

/// A read of the batches that have this many records from an offset on. It includes the markers after them, which would
/// otherwise stay behind as lag when the last member leaves.
pub(crate) struct RecordRead {
    pub from: i64,
    pub records: i64,
    pub max_bytes: usize,
    /// Whether the first batch is read even if it is larger.
    pub at_least_one: bool,
}

impl RecordRead {
    /// Reads from memory, or returns a job. Also returns the job that finds aborted transactions, if one is needed.
    pub(crate) fn start(
        &self,
        cx: &Context,
        replicas: &Replicas,
        key: LogKey,
        rules: &ShareRules,
    ) -> Result<(LogRead, Option<AbortedJob>), ErrorCode> {
        let partition = replicas.leader(&key)?;
        let log_end = SharedLog::of(partition, rules).end;
        // A read from memory has no limit in records, so it ends with the batch of the last record.
        let shard = replicas.shard_of(&key);
        let end = shard
            .end_in_memory((key, partition), self.from, self.records)
            .map_or(log_end, |end| end.min(log_end));
        let (read, aborted_job) = shard.read(
            cx,
            (key, partition),
            self.from..end,
            (self.max_bytes, self.at_least_one),
            ReadPurpose::of(rules.reads_committed),
        )?;
        let read = match read {
            LogRead::Job(job) => LogRead::Job(job.copied_for_records(self.records)),
            ready @ LogRead::Ready(_) => ready,
        };
        Ok((read, aborted_job))
    }
}
