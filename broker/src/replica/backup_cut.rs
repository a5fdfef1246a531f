//! Takes the cut for a backup or a link: the offsets of all partitions that this broker leads, at one instant.

use klamm_storage::LogKey;
use klamm_storage::backup::LogCut;
use klamm_storage::bug::PlantedBug;

use super::{HostedPartition, Replicas};
use crate::context::{Context, CutHolder};
use crate::log_dirs::LogLocation;

/// The leader epoch of a partition, and its offsets; `None` if its log does not exist yet.
pub(crate) type PartitionCut = (i32, Option<LogCut>);

impl Replicas {
    /// Returns the current offsets of the partitions that this broker leads according to the metadata, and starts to
    /// open those logs that are not open. Partitions that do not know their high watermark yet are returned separately.
    pub(crate) fn cut(&mut self, cx: &Context) -> (Vec<(LogKey, PartitionCut)>, Vec<LogKey>) {
        let (mut cuts, mut unready) = (Vec::new(), Vec::new());
        for topic in cx.image.topics() {
            let all = (0..).zip(&topic.partitions);
            for (partition, state) in all.filter(|(_, state)| state.leader == cx.broker()) {
                let topic_id = topic.id;
                let key = LogKey { topic_id, partition };
                let is_new = matches!(
                    self.get(&key),
                    Some(HostedPartition::Idle(LogLocation { points: None, .. }))
                );
                match self.cut_of(key) {
                    Some(cut) => cuts.push((key, (cut.leader_epoch, Some(cut)))),
                    None if is_new && cx.image.tiers.get(&key).is_none() => {
                        cuts.push((key, (state.leader_epoch, None)));
                    }
                    None => unready.push(key),
                }
            }
        }
        for key in &unready {
            self.queue_for_broker(*key);
        }
        (cuts, unready)
    }

    fn cut_of(&self, key: LogKey) -> Option<LogCut> {
        let partition = self.leader(&key).ok()?;
        let log = &partition.log;
        // The backup would skip records that another replica may have.
        if partition.awaits_missing_start() {
            return None;
        }
        let end = match partition.is_catching_up() {
            false => partition.high_watermark(),
            // With too few in-sync replicas, a new leader never learns how much its predecessor has acknowledged. Its
            // log has all those records, so the cut is at the log end.
            true if partition.in_sync_replicas < partition.in_sync_replicas_min() => log.log_end_offset(),
            true => return None,
        };
        let tier = partition
            .tier
            .as_ref()
            .map(|tier| (tier.committed.id, tier.committed.pointer));
        let lacks_tier = tier.is_some_and(|(_, pointer)| pointer.end > end);
        (end <= partition.written().max(partition.high_watermark()) && !log.is_truncating() && !lacks_tier)
            .then(|| LogCut {
                start: partition.start_offset().min(end),
                local_start: log.log_start_offset().min(end),
                stable: partition.last_stable_offset(),
                end,
                leader_epoch: partition.leader_epoch,
                tier,
                is_compacted: partition.config.cleanup_compact,
            })
    }

    /// Freezes the high watermarks of all partitions that this broker leads, until [`Replicas::release_watermarks`].
    pub(crate) fn hold_watermarks(cx: &mut Context, holder: CutHolder) {
        cx.cut_holders.insert(holder);
        cx.holds_watermarks = !PlantedBug::UnheldCut.is_on();
    }

    /// Lets the high watermarks advance again after [`Replicas::hold_watermarks`].
    pub(crate) fn release_watermarks(&mut self, cx: &mut Context, holder: CutHolder) {
        cx.cut_holders.remove(&holder);
        if !cx.cut_holders.is_empty() || !std::mem::take(&mut cx.holds_watermarks) {
            return;
        }
        let behind = self.partitions.iter().filter_map(|(key, slot)| match slot {
            HostedPartition::Online(partition) if partition.written() > partition.high_watermark() => {
                Some(*key)
            }
            _ => None,
        });
        for key in behind.collect::<Vec<_>>() {
            self.review_replicas(cx, key);
        }
    }

    /// Pins the segments of a log while a backup reads them, or unpins them.
    pub(crate) fn keep_log(&mut self, cx: &mut Context, key: LogKey, is_kept: bool) {
        let Some(HostedPartition::Online(partition)) = self.partitions.get_mut(&key) else {
            return;
        };
        let (was_kept, start) = (partition.log.is_kept(), partition.log.log_start_offset());
        partition.log.set_kept(is_kept);
        if was_kept && !is_kept {
            // Retention is applied now: otherwise a backup might pin the log each time that retention runs.
            let keeps_records = partition.keeps_cut(cx, &self.dirs);
            partition.retain(
                cx.retention_unix_ms(),
                keeps_records,
                cx.io_queue(partition.io_queue),
            );
            if partition.log.log_start_offset() > start {
                self.shard_of_mut(&key).on_start_moved(key);
            }
        }
    }
}
