//! Bounds the records that a follower keeps for a slow disk. A fetcher goes on without partitions whose writes take
//! long. Without a bound, it would in turn keep a response for every partition on that disk.

use klamm_storage::LogKey;

use super::fetcher::{BACKOFF_MS, ReplicaFetcher};
use crate::IoQueueId;
use crate::replica::hosted::PartitionMap;

impl ReplicaFetcher {
    /// Called before the fetcher stops waiting for a write. Pauses the partitions on the `backlogged` I/O queues, so that
    /// those on other disks can go on. Returns false if there are no others: then the fetcher has to keep waiting, which
    /// also keeps the order in which its session serves the partitions.
    #[cold]
    pub(crate) fn pause_backlogged(
        &mut self,
        partitions: &PartitionMap,
        backlogged: &[IoQueueId],
        now_ms: u64,
    ) -> bool {
        if backlogged.is_empty() {
            return true;
        }
        let (mut paused, mut has_others) = (Vec::<(LogKey, bool)>::new(), false);
        for (key, offset) in &self.fetch_offsets {
            let Ok(partition) = partitions.online(key) else {
                continue;
            };
            if !backlogged.contains(&partition.io_queue) {
                has_others = true;
            } else if offset.is_some() && !self.writing.contains(key) {
                paused.push((
                    *key,
                    partition.log.acknowledged_end() == partition.log.log_end_offset(),
                ));
            }
        }
        for (key, is_written) in paused.into_iter().filter(|_| has_others) {
            match is_written {
                true => self.delay(key, now_ms + BACKOFF_MS),
                false => self.write(key, now_ms),
            }
        }
        has_others
    }
}
