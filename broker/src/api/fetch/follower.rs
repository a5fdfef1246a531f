//! What a leader checks before it trusts a follower's fetch: the follower's identity, and whether its log has diverged.

use klamm_protocol::ErrorCode;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::fetch::FetchRequest;
use klamm_storage::LogKey;

use super::session::RequestedPartition;
use super::{FetchCall, Handler, key_of};
use crate::context::Context;
use crate::replica::{FollowerPosition, Partition};

/// The broker that sent a request. Its epoch proves that it is the registered one; any other client that says it is a
/// replica reads only what a consumer does, and its offsets do not count.
pub(super) fn follower(cx: &Context, request: &FetchRequest) -> Option<(BrokerId, i64)> {
    let state = &request.replica_state;
    let broker = cx.image.broker(BrokerId(state.replica_id))?;
    (broker.epoch == state.replica_epoch).then_some((broker.id, broker.epoch))
}

/// The broker id and epoch that the sender of a Fetch claims to have.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicaClaim {
    id: BrokerId,
    broker_epoch: i64,
}

impl ReplicaClaim {
    pub(crate) fn of(request: &FetchRequest) -> Option<ReplicaClaim> {
        let state = &request.replica_state;
        (state.replica_id >= 0).then_some(ReplicaClaim {
            id: BrokerId(state.replica_id),
            broker_epoch: state.replica_epoch,
        })
    }

    /// Whether the sender has no replica of a partition, according to this broker's metadata. The sender may have
    /// learned of a reassignment first. Until the leader has too, compaction keeps no tombstones for the sender, so it
    /// must not copy records that those tombstones delete.
    pub(crate) fn is_unassigned(self, cx: &Context, key: LogKey) -> bool {
        let state = cx.partition_state(key.topic_id, key.partition);
        // The leader may not know of its registration either.
        let is_broker =
            || cx.image.broker(self.id).is_some() || self.broker_epoch > cx.metadata_index.cast_signed();
        state.is_some_and(|state| !state.replicas.contains(&self.id)) && is_broker()
    }

    /// Whether the broker's records before the start of the leader's log may be wrong. They are right if it may lead,
    /// or has agreed with this leader up to there. Such a broker must also keep them, as it is in the ISR or about to
    /// join.
    fn is_unproven(self, cx: &Context, key: LogKey, partition: &Partition) -> bool {
        let start = partition.log.log_start_offset();
        let state = cx.partition_state(key.topic_id, key.partition);
        !partition.followers.has_reached(self.id, self.broker_epoch, start)
            && !state.is_some_and(|state| state.isr.contains(&self.id) || state.elr().contains(&self.id))
    }
}

impl Handler<'_> {
    /// Records the offset up to which a follower has written a partition. Returns whether it counts: this broker has to
    /// lead in the follower's epoch, and their logs have to agree.
    ///
    /// A waiting Fetch can outlive its sender. Its old broker epoch must not replace that of the next process, as the
    /// controller would refuse every ISR that has it (Kafka: `Replica.updateFetchStateOrThrow`).
    pub(super) fn record_position(
        &mut self,
        (follower, broker_epoch): (BrokerId, i64),
        claim: Option<ReplicaClaim>,
        requested: &RequestedPartition,
    ) -> bool {
        let Ok(key) = key_of(self.cx, requested) else {
            return false;
        };
        if (self.cx.image.broker(follower)).is_none_or(|broker| broker.epoch != broker_epoch) {
            return false;
        }
        let agrees = self.replicas.leader(&key).is_ok_and(|partition| {
            let ends = partition.log.log_start_offset()..=partition.log.log_end_offset();
            partition.check_epoch(requested.leader_epoch).is_ok()
                && divergence(self.cx, claim, (key, partition), requested) == Ok(None)
                && ends.contains(&requested.offset)
        });
        if agrees {
            let at = FollowerPosition {
                broker_epoch,
                start: requested.log_start_offset,
                end: requested.offset,
                directory: requested.directory,
            };
            self.replicas.update_follower(self.cx, key, follower, at);
        }
        agrees
    }
}

impl FetchCall {
    /// Where the client's log diverges from this one.
    pub(super) fn diverges(
        &self,
        cx: &Context,
        key: LogKey,
        partition: &Partition,
        requested: &RequestedPartition,
    ) -> Result<Option<(i32, i64)>, ErrorCode> {
        divergence(cx, self.claim, (key, partition), requested)
    }
}

/// Where a reader's log diverges from this one: see [`Partition::diverges`].
///
/// A log forgets the epochs before its start. A follower whose last epoch is one of those may have diverged there,
/// and what it knows of producers would stay wrong after it has deleted the records. So it gets an end offset below
/// the log start, and restarts its log like any follower that is behind.
fn divergence(
    cx: &Context,
    claim: Option<ReplicaClaim>,
    (key, partition): (LogKey, &Partition),
    requested: &RequestedPartition,
) -> Result<Option<(i32, i64)>, ErrorCode> {
    let (start, epoch) = (partition.log.log_start_offset(), requested.last_fetched_epoch);
    let diverging = partition.diverges(requested.offset, epoch)?;
    let first = partition.log.leader_epochs().entries().first();
    let begins_anew = (0..start).contains(&requested.log_start_offset)
        && start <= requested.offset
        && first.is_some_and(|first| (0..first.0).contains(&epoch))
        && claim.is_some_and(|claim| claim.is_unproven(cx, key, partition));
    Ok(begins_anew.then_some((epoch, start - 1)).or(diverging))
}
