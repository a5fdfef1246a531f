//! What the leader of one partition has acknowledged before its followers have it (`acks=1`), and when it may do so.
//! `unreplicated` ends the waits of the Produces.

use std::collections::VecDeque;

use klamm_protocol::ids::BrokerId;
use klamm_storage::bug::PlantedBug;

use crate::context::Context;
use crate::metadata::cluster::is_alone;
use crate::replica::followers::with_view;
use crate::replica::partition::Partition;
use crate::shard_report::ReplicaEvent;

/// When batches have waited this long without progress, further ones are refused. Their producers are not idempotent, so
/// each retry would add a copy to the log.
const STALL_MS: u64 = 5_000;
/// For this long after a batch with `acks=1`, checkpoints say that the log's end may be acknowledged.
pub(super) const IN_USE_MS: u64 = 600_000;

/// Written batches wait for a high watermark that stands still.
#[derive(Clone, Copy, Debug)]
struct AckStall {
    high_watermark: i64,
    since_ms: u64,
}

/// What one replica has promised to producers with `acks=1`.
#[derive(Debug, Default)]
pub(crate) struct LeaderAcks {
    /// The ends of their batches that are not acknowledged yet, and of the latest one that is.
    waiting_ends: VecDeque<i64>,
    acknowledged_end: i64,
    /// [`IN_USE_MS`] after the latest batch.
    in_use_until_ms: u64,
    stall: Option<AckStall>,
    /// In this partition epoch, the leader wants an ISR that may end its leadership.
    handover_epoch: Option<i32>,
}

impl LeaderAcks {
    /// The state after a restart, from the checkpoint.
    pub(crate) fn recovered(acknowledged_end: i64) -> LeaderAcks {
        LeaderAcks {
            acknowledged_end,
            ..LeaderAcks::default()
        }
    }

    /// A truncation below this offset loses acknowledged records.
    pub(crate) fn acknowledged_end(&self) -> i64 {
        self.acknowledged_end
    }

    /// Whether written batches wait for the high watermark or for a lease.
    pub(crate) fn has_waiting_batches(&self) -> bool {
        self.stall.is_some()
    }

    /// Called when the log has lost its records from `end` on. Other records will get their offsets.
    pub(crate) fn truncate(&mut self, end: i64) {
        self.waiting_ends.retain(|waiting| *waiting <= end);
        self.stall = None;
        self.acknowledged_end = self.acknowledged_end.min(end);
    }
}

impl Partition {
    /// Notes a batch with `acks=1` that ends at `end`. Returns the offset up to which such batches are acknowledged.
    pub(super) fn request_leader_ack(&mut self, cx: &mut Context, end: i64) -> i64 {
        let was_in_use = self.takes_leader_acks(cx);
        let acks = &mut self.leader_acks;
        acks.in_use_until_ms = cx.now.elapsed_ms + IN_USE_MS;
        if acks.waiting_ends.back().is_none_or(|last| *last < end) {
            acks.waiting_ends.push_back(end);
        }
        // From now on, the checkpoint has to say that the log's end may be acknowledged.
        if !was_in_use && self.takes_leader_acks(cx) {
            cx.emit(ReplicaEvent::CheckpointDue);
        }
        self.advance_leader_acks(cx)
    }

    /// Whether this leader is likely to acknowledge further records that its followers lack.
    pub(crate) fn takes_leader_acks(&self, cx: &Context) -> bool {
        self.leads() && self.replicas > 1 && cx.now.elapsed_ms < self.leader_acks.in_use_until_ms
    }

    /// Whether a batch with `acks=1` would wait in vain: this leader may not acknowledge alone, and earlier batches
    /// have waited `STALL_MS` for a high watermark that stands still.
    pub(super) fn are_leader_acks_stalled(&self, cx: &Context) -> bool {
        self.leader_acks.stall.is_some_and(|stall| {
            stall.high_watermark == self.high_watermark()
                && cx.now.elapsed_ms >= stall.since_ms + STALL_MS
                && !self.cannot_be_replaced(cx)
        })
    }

    /// Counts the waiting batches with `acks=1` as acknowledged as far as that is safe, and returns that offset. It is
    /// the written end if no other broker can become leader, and otherwise the high watermark. If written batches still
    /// wait, this notes since when.
    pub(super) fn advance_leader_acks(&mut self, cx: &Context) -> i64 {
        self.end_abandoned_handover(cx);
        let written = self.written();
        let end = match self.cannot_be_replaced(cx) || PlantedBug::IgnoredLease.is_on() {
            true => written,
            false => self.high_watermark(),
        };
        let acks = &mut self.leader_acks;
        while let Some(batch_end) = acks.waiting_ends.pop_front_if(|waiting| *waiting <= end) {
            acks.acknowledged_end = acks.acknowledged_end.max(batch_end);
        }
        let is_waiting = acks.waiting_ends.front().is_some_and(|first| *first <= written);
        acks.stall
            .take_if(|stall| !is_waiting || stall.high_watermark != end);
        if is_waiting {
            acks.stall.get_or_insert(AckStall {
                high_watermark: end,
                since_ms: cx.now.elapsed_ms,
            });
        }
        end
    }

    /// A handover is off if its ISR is neither requested nor wanted any more, as when the new replica has died.
    fn end_abandoned_handover(&mut self, cx: &Context) {
        if self.leader_acks.handover_epoch.is_some()
            && !self.followers.has_pending_isr()
            && with_view(cx, |view| self.desired_isr((cx.broker(), cx.broker_epoch), view)).is_none()
        {
            self.leader_acks.handover_epoch = None;
        }
    }

    /// Whether no other broker can become the leader now: there is none, or this broker has a lease and is not handing
    /// the partition over.
    fn cannot_be_replaced(&self, cx: &Context) -> bool {
        let has_lease = cx.lease.is_some_and(|lease| lease.holds_at(cx.now));
        let hands_over = self.leader_acks.handover_epoch == Some(self.partition_epoch);
        self.replicas == 1 || (has_lease && !hands_over) || is_alone(cx)
    }

    /// Whether every follower that could be elected has all acknowledged records.
    pub(super) fn is_drained(&self, cx: &Context) -> bool {
        let end = self.leader_acks.acknowledged_end;
        end <= self.high_watermark() || with_view(cx, |view| self.followers.min_end_offset(end, view)) >= end
    }

    /// Whether the members of an ISR have all acknowledged records.
    pub(super) fn is_drained_to(&self, isr: &[(BrokerId, i64)]) -> bool {
        let end = self.leader_acks.acknowledged_end;
        let mut ends = isr.iter().filter_map(|(id, _)| self.followers.end_offset_of(*id));
        end <= self.high_watermark() || ends.all(|follower_end| follower_end >= end)
    }

    /// Returns whether the leader may request this ISR now. If the ISR can end its leadership, as in the last step of a
    /// reassignment, this begins a handover: `acks=1` then waits for the high watermark, and the members need all
    /// acknowledged records first. Each of their fetches repeats the attempt.
    pub(super) fn prepare_isr_change(&mut self, cx: &Context, isr: &[(BrokerId, i64)]) -> bool {
        let key = self.log.key();
        let is_member = |broker: &BrokerId| isr.iter().any(|(id, _)| id == broker);
        let moves_away = cx
            .partition_state(key.topic_id, key.partition)
            .is_some_and(|state| {
                state.removing().contains(&cx.broker()) && state.adding().iter().all(is_member)
            });
        // A request whose response got lost is repeated as it was.
        if (is_member(&cx.broker()) && !moves_away)
            || self.followers.has_pending_isr()
            || PlantedBug::IgnoredLease.is_on()
        {
            return true;
        }
        self.leader_acks.handover_epoch = Some(self.partition_epoch);
        self.is_drained_to(isr)
    }
}
