//! The partitions of a standby cluster: they are read-only, keep their records from the last complete cut on as they
//! are, and return to that cut at a failover.

use klamm_consensus::standby::RewoundRecords;
use klamm_consensus::{NO_LEADER, Topic, standby};
use klamm_protocol::standby::{ReportedReplica, ReportedTransaction};
use klamm_storage::LogKey;

use super::partition::Partition;
use super::{HostedPartition, Replicas};
use crate::context::Context;
use crate::log_dirs::LogDirs;

/// A standby applies retention itself once less than one part in this many of a disk is free.
const FREE_PARTS: u64 = 10;

/// Whether a topic belongs to this cluster alone, so that no link copies it.
pub(crate) fn is_local_topic(cx: &Context, name: &str) -> bool {
    let audit_topic = cx.config.values.find("klamm.audit.topic").0;
    name.starts_with("__") || audit_topic.is_some_and(|topic| topic == name)
}

/// How long compaction spares new records, so that the link of a standby reads them first.
pub(super) fn compaction_delay_ms(cx: &Context) -> u64 {
    match cx.config.is_linked() && !standby::is_following(&cx.image) {
        true => cx.config.standby_compaction_delay_ms(),
        false => 0,
    }
}

/// Whether a partition has a leader, and does not depend on this broker's replica.
fn is_out_of_sync(cx: &Context, key: LogKey) -> bool {
    let broker = cx.broker();
    cx.partition_state(key.topic_id, key.partition)
        .is_some_and(|state| {
            state.leader != NO_LEADER && !state.isr.contains(&broker) && !state.elr().contains(&broker)
        })
}

impl Partition {
    /// Whether this is the journal of the link or its history of failovers, which may use the reserve of a full disk.
    pub(super) fn is_link_journal(&self) -> bool {
        self.topic == "__klamm_standby" || self.topic == "__klamm_generations"
    }

    /// Applies the cluster's role. Call it when the log is opened, and when settings have changed.
    pub(super) fn follow_role(&mut self, cx: &Context) {
        let is_copied = standby::is_standby(&cx.image) && !is_local_topic(cx, &self.topic);
        self.settled_end = is_copied.then(|| match self.config.is_mirror {
            true => standby::settled_end(&cx.image, &self.topic, self.log.key().partition),
            // The link has not yet decided where this log ends.
            false => 0,
        });
        self.drill = standby::drill_mode(&cx.image).filter(|_| is_copied);
        if is_copied {
            // The link ends them, as the other cluster has decided.
            self.left_open.clear();
        }
    }

    /// Whether retention leaves this mirror to the link, which deletes what the primary had deleted at the last complete cut.
    /// While that cut is old, retention would delete its records. But a full disk would stop the copy of all topics.
    pub(super) fn keeps_cut(&self, cx: &Context, dirs: &LogDirs) -> bool {
        if self.is_held_for_drill(cx) {
            return true;
        }
        let space = || dirs.get(self.io_queue).and_then(|disk| disk.space);
        self.settled_end.is_some()
            && self.config.is_mirror
            && !self.is_tiered()
            && !standby::is_source_deleted(&cx.image, &self.topic)
            && space().is_none_or(|space| space.usable >= space.total / FREE_PARTS)
    }

    /// Whether retention has to spare this log: during a drill, and while it is rewound for a drill or a failover. The
    /// topic is no mirror then, but still holds the cut's records.
    fn is_held_for_drill(&self, cx: &Context) -> bool {
        let topic = self
            .settled_end
            .and_then(|_| cx.image.topic(self.log.key().topic_id));
        self.drill.is_some() || topic.is_some_and(|topic| standby::is_rewinding(&cx.image, topic))
    }

    /// Whether the metadata has a rewind, but not yet its leader epoch. They are separate records.
    pub(super) fn awaits_rewind(&self, cx: &Context) -> bool {
        let key = self.log.key();
        let topic = self.settled_end.and_then(|_| cx.image.topic(key.topic_id));
        let rewind = topic.and_then(|topic| standby::rewind_of(&cx.image, topic, key.partition));
        rewind.is_some_and(|(_, epoch)| self.leader_epoch < epoch)
    }

    /// Truncates the records that a rewind has made void. Call it when the log is opened, and in each new leader epoch.
    /// Returns whether there were any.
    pub(super) fn follow_rewind(&mut self, cx: &mut Context, topic: &Topic) -> bool {
        let Some((end, epoch)) = standby::rewind_of(&cx.image, topic, self.log.key().partition) else {
            return false;
        };
        let log_end = self.log.log_end_offset();
        let is_void = match self.log.log_start_offset() < log_end {
            // A log gets records of the new epoch only after it was truncated.
            true => (self.log.leader_epochs().epoch_of(log_end - 1)).is_some_and(|last| last < epoch),
            // An empty log does not show its epoch. The link waits for the replicas that are in sync, and any other one
            // learns its offsets from the leader again.
            false => standby::is_rewinding(&cx.image, topic) || is_out_of_sync(cx, self.log.key()),
        };
        let is_due = is_void && end < log_end && self.leader_epoch >= epoch;
        if !is_due {
            return false;
        }
        let now_ms = cx.now.unix_ms;
        match standby::rewound_records(&cx.image, topic) {
            RewoundRecords::OfDrill => self.discard_from(end, cx.io_queue(self.io_queue)),
            RewoundRecords::Spare => {
                self.log.keep_spare(end, now_ms);
                self.discard_from(end, cx.io_queue(self.io_queue));
            }
            _ => self.rewind(end, now_ms, cx.io_queue(self.io_queue)),
        }
        true
    }

    /// Whether a drill has ended this leader epoch. A replica that has missed several drills learns of the earlier ones from
    /// its leader.
    pub(super) fn has_drill_after(&self, cx: &Context, leader_epoch: i32) -> bool {
        let key = self.log.key();
        let topic = self.settled_end.and_then(|_| cx.image.topic(key.topic_id));
        topic.is_some_and(|topic| {
            standby::rewind_of(&cx.image, topic, key.partition).is_some_and(|(_, epoch)| leader_epoch < epoch)
                && standby::rewound_records(&cx.image, topic) != RewoundRecords::Lost
        })
    }
}

impl Replicas {
    /// Whether every record that clients have sent to this leader is committed.
    pub(crate) fn is_drained(&self, key: &LogKey) -> bool {
        let partition = self.leader(key).ok();
        partition.is_none_or(|partition| partition.high_watermark() == partition.log.log_end_offset())
    }

    /// Describes the open logs, and begins to open the others. Returns `None` until all are open or have failed.
    pub(crate) fn report_replicas(&mut self, cx: &Context) -> Option<Vec<ReportedReplica>> {
        let (mut replicas, mut unopened) = (Vec::new(), Vec::new());
        for (key, slot) in self.partitions.iter() {
            match slot {
                HostedPartition::Online(partition) => replicas.push(report_of(cx, *key, partition)),
                HostedPartition::Idle(_) | HostedPartition::Opening(_) => unopened.push(*key),
                HostedPartition::Failed(..) => {}
            }
        }
        for key in &unopened {
            self.queue_for_broker(*key);
        }
        unopened.is_empty().then_some(replicas)
    }
}

fn report_of(cx: &Context, key: LogKey, partition: &Partition) -> ReportedReplica {
    let (log, end) = (&partition.log, partition.log.log_end_offset());
    let is_committed = partition.serves()
        && !partition.config.is_mirror
        && !log.is_truncating()
        && !partition.awaits_rewind(cx)
        && partition.high_watermark() == end;
    let open = log.open_transactions().filter(|_| is_committed);
    let open = open.map(|open| ReportedTransaction {
        producer_id: open.producer_id,
        producer_epoch: open.producer_epoch,
        coordinator_epoch: open.coordinator_epoch,
    });
    ReportedReplica {
        topic_id: key.topic_id.0,
        partition: key.partition,
        // Until a truncation is done, the files may have any later offset.
        end: if log.is_truncating() { i64::MAX } else { end },
        active_base: log.segment_times().next_back().map_or(end, |(base, _)| base),
        is_committed,
        open_transactions: open.collect(),
    }
}
