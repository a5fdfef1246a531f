//! Protects committed records when a replica has lost some. A replica whose log has lost records reports that to the
//! controller before it does anything else. A follower that has committed records which its leader lacks does not
//! silently truncate them.

use std::ops::Range;

use klamm_consensus::{NO_LEADER, PartitionState};
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::fetch::PartitionData;
use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_storage::bug::PlantedBug;
use klamm_storage::{IoJob, RecordLoss};

use crate::replica::log_state::ReplicaLogState;
use crate::replica::partition::{Partition, has_source};

/// Each batch skips up to two billion offsets.
const SKIPPING_BATCHES_MAX: usize = 1_000;

/// A new leader needs a moment to learn the high watermark. A follower fetches this many times before it concludes that
/// the leader lacks records.
const SHORT_RESPONSES_MAX: u32 = 30;

/// Whether a replica's log is known to have all committed records, and the state of its recovery if it has lost some.
#[derive(Debug, Default)]
pub(crate) struct LogIntegrity {
    /// The replica has been in the ISR since its log was opened, and has refused no leader's truncation since.
    pub is_proven: bool,
    /// The controller has stopped relying on its incomplete log.
    is_discounted: bool,
    /// Offsets that its log has lost, and that it has not copied from a leader yet.
    lost: Option<Box<RecordLoss>>,
    /// The leader has shown that the batches after this epoch have a corrupt leader epoch. They are truncated when the
    /// log's loss is handled.
    pub last_sound_epoch: Option<i32>,
    /// It has fetched in this leader epoch before it knew of its loss. Such a fetch may still bring it into the ISR.
    pub fetched_in_epoch: Option<i32>,
    /// Its log has a hole, and has to be copied anew from this offset. It fetches there first, to see what the leader
    /// has: the metadata may name a leader that is dead, or has lost records too.
    pub copies_from: Option<i64>,
    /// The leader has responded to that fetch, so the copy can begin. With `true`, the leader lacks records of this log.
    pub copy_keeps_old: Option<bool>,
    /// The records before the hole that the leader lacks, if the copy can begin with them.
    pub own_prefix: Option<OwnPrefix>,
    /// The leader's latest response shows that this compacted log has to be copied anew (`fetching/outdated`).
    pub is_outdated: bool,
    /// How often the leader has responded with fewer records than this replica knows to be committed.
    short_responses: u32,
    /// Set while the replica refuses to truncate its log for the current leader.
    pub refusal: Option<TruncationRefusal>,
}

/// The first records of a log with a hole, up to where the log of its leader starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnPrefix {
    pub start: i64,
    pub end: i64,
    /// This log's leader epoch at `end`. If the leader's first batch has it too, both logs had the same records before.
    pub epoch: i32,
    /// An unclean election may have replaced later records of this log.
    pub is_unclean: bool,
}

/// Why a follower refuses to truncate its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TruncationRefusal {
    /// The leader has committed no other records at the follower's offsets, so another election loses nothing.
    LeaderIsBehind,
    /// Both have committed records at the same offsets. Only an operator can choose.
    Diverged,
}

impl LogIntegrity {
    /// Whether the controller counts on this replica to have all committed records, or may be about to.
    pub(crate) fn is_relied_on(&self, state: &PartitionState, broker: BrokerId) -> bool {
        let may_join = state.leader != NO_LEADER && self.fetched_in_epoch == Some(state.leader_epoch);
        may_join || state.isr.contains(&broker) || state.elr().contains(&broker)
    }

    /// Counts a response of a leader that lacks records. Returns whether it is too early to conclude that it will stay so.
    pub(crate) fn waits_for_leader(&mut self) -> bool {
        self.short_responses = self.short_responses.saturating_add(1);
        self.short_responses <= SHORT_RESPONSES_MAX
    }

    /// Called when a leader epoch begins.
    pub(crate) fn on_new_epoch(&mut self) {
        (self.refusal, self.short_responses, self.is_outdated) = (None, 0, false);
    }

    pub(crate) fn wants_other_leader(&self) -> bool {
        self.refusal == Some(TruncationRefusal::LeaderIsBehind)
    }
}

impl Partition {
    /// Whether the older records of one replica can be joined with the newer ones of another. Compaction may have dropped a
    /// tombstone in one and kept its key in the other, and a tiered log gets its start from the bucket.
    pub(super) fn can_join_parts(&self) -> bool {
        !self.config.cleanup_compact && self.config.tier.is_none()
    }

    /// Returns an incomplete log to service, once that harms no other replica. Until then it neither leads nor appends.
    /// Call it before [`Partition::follow_metadata`].
    pub(super) fn review_loss(
        &mut self,
        state: &PartitionState,
        (broker, is_alone, now_ms): (BrokerId, bool, i64),
        jobs: &mut Vec<IoJob>,
    ) {
        let Some(mut loss) = self.log.loss().cloned() else {
            return;
        };
        (self.integrity.copies_from, self.integrity.short_responses) = (None, 0);
        self.integrity.copy_keeps_old = None;
        let is_relied_on = self.integrity.is_relied_on(state, broker);
        self.integrity.is_discounted |= !is_relied_on || is_alone || !has_source(state, broker);
        // Without a leader, the rest of this log may be the most complete copy, so it is kept.
        if !self.integrity.is_discounted || state.leader == NO_LEADER {
            return;
        }
        let last_sound_epoch = self.integrity.last_sound_epoch.take();
        // A lost start is no lost end. But the old segments of a compacted log have live keys.
        let lacks_only_start = self.config.tier.is_none()
            && !loss.holes.is_empty()
            && loss.holes.end <= self.log.log_start_offset();
        let start = loss.holes.start.min(self.log.deleted_end());
        // Otherwise the partition has deleted these records since.
        let is_missing = loss.holes.end == self.log.log_start_offset();
        if lacks_only_start && !self.config.cleanup_compact {
            loss.holes = 0..0;
            if is_missing {
                self.log
                    .set_missing_start(start, self.lost_end().unwrap_or(start), jobs);
            }
        } else if lacks_only_start && is_missing && state.leader == broker {
            // The election has given them up. If they turn up on a follower, it must not delete them.
            self.log.set_missing_start(start, loss.holes.end, jobs);
        }
        if state.leader == broker {
            // Resetting the epoch makes the partition begin the current leader epoch now.
            self.leader_epoch = -1;
        } else if let Some(epoch) = last_sound_epoch {
            self.truncate_to_leader((epoch, self.log.log_end_offset()), Some(now_ms), jobs);
        } else if !loss.holes.is_empty() {
            // A hole is not filled by fetching at the end.
            self.integrity.copies_from = Some(loss.holes.start.min(self.log.deleted_end()));
            return;
        }
        self.accept_loss(loss, jobs);
    }

    /// Decides how a log with a hole goes on, from the leader's response `data` to a fetch at
    /// [`LogIntegrity::copies_from`]. It follows again if the leader lacks the same first segments. Otherwise
    /// [`LogIntegrity::copy_keeps_old`] is set once the leader's log can be copied beside this one.
    #[cold]
    pub(super) fn plan_copy(
        &mut self,
        data: &PartitionData,
        unclean_epoch: Option<i32>,
        jobs: &mut Vec<IoJob>,
    ) {
        let Some((start, loss)) = self.integrity.copies_from.zip(self.log.loss().cloned()) else {
            return;
        };
        let own_start = self.log.log_start_offset();
        let lacks_committed = match data.error_code {
            ErrorCode::NONE => data.high_watermark < self.high_watermark(),
            ErrorCode::OFFSET_OUT_OF_RANGE if loss.holes.end <= own_start.min(data.log_start_offset) => {
                self.integrity.copies_from = None;
                return self.accept_loss(RecordLoss { holes: 0..0, ..loss }, jobs);
            }
            ErrorCode::OFFSET_OUT_OF_RANGE => {
                let lacks_start =
                    ReplicaLogState::read_from(data).lost_end.is_some() && data.log_start_offset > own_start;
                lacks_start || data.log_start_offset <= start
            }
            ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE => false,
            _ => return,
        };
        let is_unclean = unclean_epoch > self.log.last_epoch();
        if !lacks_committed || is_unclean || !self.integrity.waits_for_leader() {
            self.integrity.copy_keeps_old = Some(lacks_committed || is_unclean);
            let end = data.log_start_offset;
            let has_prefix = own_start < end
                && end <= loss.holes.start
                && ReplicaLogState::read_from(data).lost_end.is_some();
            self.integrity.own_prefix = (self.log.leader_epochs().epoch_of(end))
                .filter(|_| has_prefix && self.can_join_parts())
                .map(|epoch| OwnPrefix {
                    start: own_start,
                    end,
                    epoch,
                    is_unclean,
                });
        }
    }

    fn accept_loss(&mut self, loss: RecordLoss, jobs: &mut Vec<IoJob>) {
        (self.integrity.is_discounted, self.integrity.fetched_in_epoch) = (false, None);
        self.integrity.lost = Some(Box::new(loss));
        self.log.forget_loss(jobs);
    }

    /// The offset from which this follower fetches.
    pub(super) fn fetch_offset(&self) -> i64 {
        self.integrity.copies_from.unwrap_or(self.log.log_end_offset())
    }

    /// Called when the batches after `epoch` turn out to have a corrupt leader epoch. They may be committed, so the log
    /// counts as incomplete, and keeps them until the controller has stopped relying on it.
    #[cold]
    pub(super) fn on_wrong_epoch(&mut self, epoch: i32) {
        tracing::warn!(
            topic = &*self.topic,
            "a batch has a damaged leader epoch: this replica leaves the ISR, and copies it again"
        );
        self.log.suspect();
        self.integrity.is_proven = false;
        (self.integrity.last_sound_epoch, self.integrity.fetched_in_epoch) =
            (Some(epoch), Some(self.leader_epoch));
    }

    /// Call after [`Partition::follow_metadata`]. Returns the offsets that are lost for good: this replica leads
    /// without them.
    pub(super) fn take_lost(
        &mut self,
        state: &PartitionState,
        (broker, now_ms): (BrokerId, i64),
        jobs: &mut Vec<IoJob>,
    ) -> Vec<Range<i64>> {
        if self.log.loss().is_some() || !state.isr.contains(&broker) {
            return Vec::new();
        }
        self.integrity.is_proven |= self.integrity.refusal.is_none();
        let Some(mut lost) = self.integrity.lost.take().filter(|_| self.leads()) else {
            return Vec::new();
        };
        // As a follower, it may have copied a part.
        lost.tail.start = lost.tail.start.max(self.log.log_end_offset());
        // A mirror gets its offsets from another cluster.
        if !lost.tail.is_empty() && !self.config.is_mirror {
            self.skip_to(lost.tail.end, now_ms, jobs);
        }
        lost.ranges().collect()
    }

    /// Advances the log end offset to `end`. Consumers may have committed the offsets below it, and would skip new
    /// records that got them. Followers copy batches and not gaps, so the offsets are filled with empty batches, like
    /// those that compaction leaves.
    fn skip_to(&mut self, end: i64, now_ms: i64, jobs: &mut Vec<IoJob>) {
        for _ in 0..SKIPPING_BATCHES_MAX {
            let delta = i32::try_from(end - self.log.log_end_offset() - 1).unwrap_or(i32::MAX - 1);
            if delta < 0 {
                return;
            }
            let mut batch = BatchBuilder::new(Compression::None);
            batch.last_offset_delta(delta);
            let mut batch = batch.finish();
            batch.set_log_append_time(now_ms);
            if self.append(batch, now_ms, jobs).is_err() {
                return;
            }
        }
    }

    /// Why this follower must not truncate its log, which has diverged according to the leader's response `data`;
    /// `None` if it may.
    ///
    /// Every clean election keeps what is committed. So a leader whose epoch ends below this high watermark has lost
    /// records, or was elected uncleanly.
    #[cold]
    pub(super) fn truncation_refusal(
        &self,
        state: &PartitionState,
        data: &PartitionData,
    ) -> Option<TruncationRefusal> {
        let end = data.diverging_epoch.end_offset;
        let lacks_committed = end.max(self.log.log_start_offset()) < self.high_watermark();
        // A leader returns an end offset below its own log start to make a follower copy everything again.
        if !lacks_committed || end < data.log_start_offset || state.unclean_epoch() > self.log.last_epoch() {
            return None;
        }
        if PlantedBug::SilentCut.is_on() {
            return None;
        }
        // The metadata lacks the unclean elections of early releases, and a replica may have been down since one.
        let has_committed = data.high_watermark > end;
        if self.config.allows_unclean && (has_committed || state.is_recovering) {
            return None;
        }
        Some(match has_committed {
            true => TruncationRefusal::Diverged,
            false => TruncationRefusal::LeaderIsBehind,
        })
    }
}
