//! What a leader knows about its followers: how far each has copied, and which of them hold back the high watermark
//! (Kafka: `Replica`, `PartitionState`; KIP-497).

use klamm_consensus::PartitionState;
use klamm_protocol::Uuid;
use klamm_protocol::ids::BrokerId;
use klamm_storage::bug::PlantedBug;

use crate::context::Context;

/// A follower whose disk is full leaves the ISR after this time, if it lacks records: it will not get them soon.
const FULL_LAG_MS: u64 = 1_000;

/// The followers of one partition; empty if this broker has the only replica, or does not lead.
#[derive(Debug, Default)]
pub(crate) struct Followers {
    all: Vec<Follower>,
    /// The ISR that the leader has requested from the controller.
    pending_isr: Option<PendingIsr>,
    /// While the leader stops: a follower that ends before this offset is out of sync, however recently it has caught up.
    required_offset: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct PendingIsr {
    isr: Vec<BrokerId>,
    partition_epoch: i32,
    /// The response got lost. The controller may have made the change, so exactly the same ISR is requested again.
    is_response_lost: bool,
}

/// The state of a follower's replica, as its fetch reports it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FollowerPosition {
    /// The follower's broker epoch; -1 before its first fetch.
    pub broker_epoch: i64,
    /// Its log start offset, -1 before its first fetch.
    pub start: i64,
    /// The offset that it fetches, which is its log end offset; -1 before its first fetch.
    pub end: i64,
    /// The log directory that it is in.
    pub directory: Uuid,
}

#[derive(Clone, Copy, Debug)]
struct Follower {
    id: BrokerId,
    /// The follower's position as of its latest fetch.
    position: FollowerPosition,
    /// The leader's log end offset at that fetch, and the time of the fetch.
    leader_end: i64,
    fetched_ms: u64,
    /// In a pipeline: an end of the leader's log that is on its way to the follower, and when it was the end.
    sent_all: Option<(i64, u64)>,
    /// When the follower was last caught up with the leader.
    caught_up_ms: Option<u64>,
    in_sync: bool,
    /// Whether it is in the ELR, so that a clean election may choose it.
    is_eligible: bool,
    /// Whether the follower is repairing its log, and has not fetched since it began.
    is_damaged: bool,
}

/// The cluster state that a leader needs to decide which followers are in sync.
#[derive(Clone, Copy)]
pub(crate) struct ClusterView<'a> {
    pub now_ms: u64,
    /// `replica.lag.time.max.ms`.
    pub lag_ms: u64,
    /// See [`Context::holds_watermarks`].
    pub is_held: bool,
    /// See [`syncs_lone_commits`].
    pub syncs_lone_commits: bool,
    /// The epoch of a broker if it is active: neither fenced nor shutting down.
    pub epoch_of: &'a dyn Fn(BrokerId) -> Option<i64>,
    /// Whether a broker has space for records in a log directory.
    pub has_space: &'a dyn Fn(BrokerId, Uuid) -> bool,
}

impl ClusterView<'_> {
    /// Whether a follower's broker is active, and has fetched since it started.
    fn is_present(&self, follower: &Follower) -> bool {
        (self.epoch_of)(follower.id) == Some(follower.position.broker_epoch)
    }

    /// Whether a follower's log directory has space for records.
    fn has_space(&self, follower: &Follower) -> bool {
        (self.has_space)(follower.id, follower.position.directory)
    }

    /// Whether a follower has caught up within the last `most_ms`.
    fn is_recent(&self, follower: &Follower, most_ms: u64) -> bool {
        self.now_ms.saturating_sub(follower.caught_up_ms.unwrap_or(0)) <= most_ms
    }
}

/// Calls `read` with the current state of the cluster.
pub(crate) fn with_view<T>(cx: &Context, read: impl FnOnce(ClusterView<'_>) -> T) -> T {
    let epoch_of = |id| {
        let broker = cx.image.broker(id).filter(|broker| broker.is_active())?;
        Some(broker.epoch)
    };
    let has_space = |id, directory: Uuid| {
        let directory = Some(directory).filter(|directory| *directory != Uuid::ZERO);
        let broker = cx.image.broker(id);
        broker.is_none_or(|broker| broker.has_capacity(directory))
    };
    read(ClusterView {
        now_ms: cx.now.elapsed_ms,
        lag_ms: cx.config.cluster.replica_lag_ms,
        is_held: cx.holds_watermarks,
        syncs_lone_commits: cx.syncs_lone_commits(),
        epoch_of: &epoch_of,
        has_space: &has_space,
    })
}

impl Followers {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Applies the metadata. In a new leader epoch nothing is known about the followers: members of the ISR count as
    /// caught up for now.
    pub(crate) fn follow(&mut self, state: &PartitionState, own: BrokerId, is_new_epoch: bool, now_ms: u64) {
        self.required_offset.take_if(|_| is_new_epoch);
        let before = std::mem::take(&mut self.all);
        let known = |id: BrokerId| before.iter().find(|follower| follower.id == id && !is_new_epoch);
        let others = state.replicas.iter().filter(|id| **id != own);
        self.all = others
            .map(|id| {
                let in_sync = state.isr.contains(id);
                let is_eligible = state.elr().contains(id);
                let new = Follower {
                    id: *id,
                    position: FollowerPosition {
                        broker_epoch: -1,
                        start: -1,
                        end: -1,
                        directory: Uuid::ZERO,
                    },
                    leader_end: -1,
                    fetched_ms: 0,
                    sent_all: None,
                    caught_up_ms: in_sync.then_some(now_ms),
                    in_sync,
                    is_eligible,
                    is_damaged: false,
                };
                match known(*id).copied() {
                    // A follower that has left the ISR rejoins only after a new fetch: its disk may have failed since
                    // its last one.
                    Some(known) if known.in_sync && !in_sync => Follower {
                        position: FollowerPosition {
                            end: -1,
                            ..known.position
                        },
                        ..new
                    },
                    known => Follower {
                        in_sync,
                        is_eligible,
                        ..known.unwrap_or(new)
                    },
                }
            })
            .collect();
        self.pending_isr
            .take_if(|pending_isr| is_new_epoch || pending_isr.partition_epoch < state.partition_epoch);
    }

    /// Called when this broker stops leading the partition.
    pub(crate) fn clear(&mut self) {
        *self = Followers::default();
    }

    pub(crate) fn is_in_sync(&self, id: BrokerId) -> bool {
        self.all
            .iter()
            .any(|follower| follower.id == id && follower.in_sync)
    }

    /// The offset of a follower's latest fetch; `None` for any other broker.
    pub(crate) fn end_offset_of(&self, id: BrokerId) -> Option<i64> {
        let follower = self.all.iter().find(|follower| follower.id == id)?;
        Some(follower.position.end)
    }

    /// Limits the ISR to the followers that have reached `offset`, if an in-sync one has.
    pub(crate) fn require_offset(&mut self, offset: i64) {
        let has_reached = |follower: &Follower| follower.in_sync && follower.position.end >= offset;
        self.required_offset = self.all.iter().any(has_reached).then_some(offset);
    }

    /// Whether a follower is behind the offset that `require_offset` has set, so that it may not be in the ISR.
    fn lacks_required(&self, follower: &Follower) -> bool {
        self.required_offset
            .is_some_and(|offset| follower.position.end < offset)
    }

    pub(crate) fn has_pending_isr(&self) -> bool {
        self.pending_isr.is_some()
    }

    /// Whether a follower is in sync, or has shown in this leader epoch that its log agrees up to `offset`.
    pub(crate) fn has_reached(&self, id: BrokerId, broker_epoch: i64, offset: i64) -> bool {
        let has_shown =
            |position: FollowerPosition| position.broker_epoch == broker_epoch && position.end >= offset;
        self.all
            .iter()
            .any(|follower| follower.id == id && (follower.in_sync || has_shown(follower.position)))
    }

    /// Called when the leader has written records after `end`. A follower that was caught up starts to lag only now.
    /// Its latest fetch of the partition may be long ago, as a fetch session does not repeat unchanged partitions.
    pub(crate) fn on_leader_appended(&mut self, end: i64, now_ms: u64) {
        for follower in self
            .all
            .iter_mut()
            .filter(|follower| follower.position.end == end)
        {
            follower.caught_up_ms = Some(now_ms);
        }
    }

    /// Called when a pipeline has sent a follower all records as of `now_ms`, which end at `end`. That proves nothing by itself. But
    /// its acknowledgements trail by a round trip, so under load none reaches the end as of the previous one.
    pub(crate) fn on_sent_all(&mut self, id: BrokerId, end: i64, now_ms: u64) {
        if let Some(follower) = self.all.iter_mut().find(|follower| follower.id == id) {
            follower.sent_all.get_or_insert((end, now_ms));
        }
    }

    /// Records a follower's fetch. `leader_end` is the end of what it can fetch now. Returns whether the follower
    /// belongs to this partition.
    pub(crate) fn fetched(
        &mut self,
        id: BrokerId,
        position: FollowerPosition,
        leader_end: i64,
        now_ms: u64,
    ) -> bool {
        let Some(follower) = self.all.iter_mut().find(|follower| follower.id == id) else {
            return false;
        };
        // A follower also counts as caught up if it has everything that existed at its previous fetch. A busy leader is
        // always ahead.
        if position.end >= leader_end {
            follower.caught_up_ms = Some(now_ms);
        } else if position.end >= follower.leader_end && follower.leader_end >= 0 {
            follower.caught_up_ms = follower.caught_up_ms.max(Some(follower.fetched_ms));
        }
        if let Some((_, sent_ms)) = follower.sent_all.take_if(|(end, _)| position.end >= *end) {
            follower.caught_up_ms = follower.caught_up_ms.max(Some(sent_ms));
        }
        follower.position = position;
        follower.is_damaged = false;
        follower.leader_end = leader_end;
        follower.fetched_ms = now_ms;
        true
    }

    /// Called when a follower begins to repair its log. It leaves the ISR at once, and then no longer holds back the
    /// high watermark.
    pub(crate) fn damaged(&mut self, id: BrokerId) {
        if let Some(follower) = self.all.iter_mut().find(|follower| follower.id == id) {
            (follower.is_damaged, follower.position.end, follower.caught_up_ms) = (true, -1, None);
        }
    }

    /// The smallest end among the replicas that count for the high watermark: `own_end` of the leader, the ISR, and the
    /// ISR that was requested. Followers that are about to join count too, since otherwise the high watermark would
    /// stay ahead of them.
    pub(crate) fn min_end_offset(&self, own_end: i64, view: ClusterView<'_>) -> i64 {
        let pending_isr = |id: BrokerId| {
            self.pending_isr
                .as_ref()
                .is_some_and(|pending_isr| pending_isr.isr.contains(&id))
        };
        let joins = |follower: &Follower| {
            let recently = view.now_ms.saturating_sub(view.lag_ms);
            follower
                .caught_up_ms
                .is_some_and(|at_ms| at_ms >= recently && at_ms > 0)
                && !self.lacks_required(follower)
                && view.is_present(follower)
                && view.has_space(follower)
        };
        let counted = self.all.iter().filter(|_| !PlantedBug::EarlyWatermark.is_on());
        let counted =
            counted.filter(|follower| follower.in_sync || pending_isr(follower.id) || joins(follower));
        counted
            .map(|follower| follower.position.end)
            .fold(own_end, i64::min)
    }

    /// The in-sync followers that lack records below `own_end`, each with the time since it last had all.
    pub(crate) fn delays_ms(&self, own_end: i64, now_ms: u64) -> impl Iterator<Item = (BrokerId, u64)> {
        let behind = self
            .all
            .iter()
            .filter(move |follower| follower.in_sync && follower.position.end < own_end);
        behind.filter_map(move |follower| Some((follower.id, now_ms.saturating_sub(follower.caught_up_ms?))))
    }

    /// The smallest log start offset among this leader's own and those of the followers that are alive, or that a clean
    /// election may choose when they return.
    pub(crate) fn min_start_offset(&self, own_start: i64, view: ClusterView<'_>) -> i64 {
        let counts = |follower: &&Follower| {
            follower.in_sync || follower.is_eligible || (view.epoch_of)(follower.id).is_some()
        };
        self.all
            .iter()
            .filter(counts)
            .map(|follower| follower.position.start)
            .fold(own_start, i64::min)
    }

    /// The in-sync follower that a consumer should read from `offset` on: of those that `is_near` accepts, the one with
    /// the most records, then the one that caught up last (Kafka: `RackAwareReplicaSelector`).
    pub(crate) fn nearest(&self, offset: i64, is_near: impl Fn(BrokerId) -> bool) -> Option<BrokerId> {
        let has_it = |follower: &&Follower| {
            let log = follower.position.start..=follower.position.end;
            follower.in_sync && log.contains(&offset) && is_near(follower.id)
        };
        let near = self.all.iter().filter(has_it);
        let best = near.max_by_key(|follower| (follower.position.end, follower.caught_up_ms, follower.id));
        best.map(|follower| follower.id)
    }

    /// The ISR as it should be, with broker epochs; `None` if it is right. A follower joins once it has everything
    /// below the high watermark and up to the start of this leader's epoch, if its disk has space. It leaves once it
    /// has lagged for too long, and does not join in that state: the high watermark may be standing still.
    pub(crate) fn desired_isr(
        &self,
        own: (BrokerId, i64),
        own_end: i64,
        high_watermark: i64,
        epoch_start: i64,
        view: ClusterView<'_>,
    ) -> Option<Vec<(BrokerId, i64)>> {
        if let Some(pending_isr) = &self.pending_isr {
            let epoch_of = |id: &BrokerId| match self.all.iter().find(|follower| follower.id == *id) {
                Some(follower) => (*id, follower.position.broker_epoch),
                None => own,
            };
            return pending_isr
                .is_response_lost
                .then(|| pending_isr.isr.iter().map(epoch_of).collect());
        }
        let belongs = |follower: &Follower| {
            if follower.is_damaged || self.lacks_required(follower) {
                return false;
            }
            let most_ms = match view.has_space(follower) {
                true => view.lag_ms,
                false => view.lag_ms.min(FULL_LAG_MS),
            };
            let keeps_up = follower.position.end == own_end || view.is_recent(follower, most_ms);
            if follower.in_sync {
                return keeps_up;
            }
            let has_all = follower.position.end >= high_watermark.max(epoch_start) && keeps_up;
            (has_all || PlantedBug::EarlyJoin.is_on())
                && view.is_present(follower)
                && view.has_space(follower)
        };
        if self
            .all
            .iter()
            .all(|follower| belongs(follower) == follower.in_sync)
        {
            return None;
        }
        let members = self.all.iter().filter(|follower| belongs(follower));
        let members = members.map(|follower| (follower.id, follower.position.broker_epoch));
        Some(std::iter::once(own).chain(members).collect())
    }

    /// The ISR to which a leader hands over when its disk is full: the in-sync followers with space. `None` if there
    /// are none, or if one of them still has to fetch the leader's last records.
    pub(crate) fn successors(&self, own_end: i64, view: ClusterView<'_>) -> Option<Vec<(BrokerId, i64)>> {
        let can_lead = |follower: &&Follower| {
            follower.in_sync
                && view.is_present(follower)
                && view.has_space(follower)
                && (follower.position.end >= own_end || view.is_recent(follower, FULL_LAG_MS))
        };
        let successors: Vec<&Follower> = self.all.iter().filter(can_lead).collect();
        let is_ready =
            self.pending_isr.is_none() && successors.iter().all(|follower| follower.position.end >= own_end);
        let isr = successors
            .iter()
            .map(|follower| (follower.id, follower.position.broker_epoch));
        (is_ready && !successors.is_empty()).then(|| isr.collect())
    }

    /// The ISR to which a leader hands over when it lacks the segments before `own_start`: the in-sync followers whose
    /// logs start first. It has no others, since the controller might elect one of those. `None` if none starts earlier.
    pub(crate) fn starting_before(
        &self,
        own_start: i64,
        view: ClusterView<'_>,
    ) -> Option<Vec<(BrokerId, i64)>> {
        let able = self.all.iter().filter(|follower| {
            (follower.in_sync && !follower.is_damaged && (0..own_start).contains(&follower.position.start))
                && view.is_present(follower)
                && view.has_space(follower)
        });
        let first = able.clone().map(|follower| follower.position.start).min()?;
        let best = able.filter(|follower| follower.position.start == first);
        let isr = best.map(|follower| (follower.id, follower.position.broker_epoch));
        self.pending_isr.is_none().then(|| isr.collect())
    }

    /// The offset below which all followers have reported that they lack the records; -1 while one has not fetched.
    pub(crate) fn reported_start(&self) -> i64 {
        let starts = self.all.iter().map(|follower| follower.position.start);
        starts.min().unwrap_or(i64::MAX)
    }

    /// The in-sync followers that could lead at once, with broker epochs; none while the ISR is being changed.
    pub(crate) fn eligible_successors(&self, view: ClusterView<'_>) -> Vec<(BrokerId, i64)> {
        let able = self.all.iter().filter(|_| self.pending_isr.is_none());
        let able =
            able.filter(|follower| follower.in_sync && !follower.is_damaged && view.has_space(follower));
        able.filter_map(|follower| Some((follower.id, (view.epoch_of)(follower.id)?)))
            .collect()
    }

    /// Records that the leader has requested this ISR from the controller.
    pub(crate) fn set_pending_isr(&mut self, isr: Vec<BrokerId>, partition_epoch: i32) {
        self.pending_isr = Some(PendingIsr {
            isr,
            partition_epoch,
            is_response_lost: false,
        });
    }

    /// Called when the controller's response got lost, or was an error that leaves the state of the ISR unknown.
    pub(crate) fn on_response_lost(&mut self) {
        if let Some(pending_isr) = &mut self.pending_isr {
            pending_isr.is_response_lost = true;
        }
    }

    /// Called when the controller has refused the change, or there was nothing to change.
    pub(crate) fn refused(&mut self) {
        self.pending_isr = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAG_MS: u64 = 100;

    fn ids<const N: usize>(ids: [i32; N]) -> Vec<BrokerId> {
        ids.map(BrokerId).to_vec()
    }

    fn led_by_1(isr: &[i32]) -> (Followers, PartitionState) {
        let isr = isr.iter().map(|id| BrokerId(*id)).collect();
        let state = PartitionState::new(ids([1, 2, 3]), isr, BrokerId(1));
        let mut followers = Followers::default();
        followers.follow(&state, BrokerId(1), true, 1_000);
        (followers, state)
    }

    /// A follower with a log from 0 on fetches from `end`.
    fn fetches(
        followers: &mut Followers,
        (id, broker_epoch): (i32, i64),
        end: i64,
        leader_end: i64,
        now_ms: u64,
    ) -> bool {
        let position = FollowerPosition {
            broker_epoch,
            start: 0,
            end,
            directory: directory(id),
        };
        followers.fetched(BrokerId(id), position, leader_end, now_ms)
    }

    fn position(now_ms: u64) -> ClusterView<'static> {
        ClusterView {
            now_ms,
            is_held: false,
            syncs_lone_commits: true,
            lag_ms: LAG_MS,
            epoch_of: &|id| Some(if id == BrokerId(2) { 7 } else { 8 }),
            has_space: &|_, _| true,
        }
    }

    /// The only log directory of a broker.
    fn directory(id: i32) -> Uuid {
        Uuid([id as u8; 16])
    }

    #[test]
    fn the_slowest_in_sync_replica_holds_the_high_watermark() {
        let (mut followers, _) = led_by_1(&[1, 2, 3]);
        assert_eq!(
            followers.min_end_offset(50, position(1_000)),
            -1,
            "nobody has fetched yet"
        );
        assert!(fetches(&mut followers, (2, 7), 40, 50, 1_001));
        assert!(fetches(&mut followers, (3, 7), 30, 50, 1_001));
        assert!(
            !fetches(&mut followers, (4, 7), 10, 50, 1_001),
            "none of this partition's"
        );
        assert_eq!(followers.min_end_offset(50, position(1_002)), 30);
        assert_eq!(
            followers.min_end_offset(20, position(1_002)),
            20,
            "the leader may be the slowest"
        );
    }

    #[test]
    fn a_follower_that_keeps_up_with_a_busy_leader_joins_and_counts_from_then_on() {
        let (mut followers, state) = led_by_1(&[1, 2]);
        fetches(&mut followers, (2, 7), 100, 100, 1_001);
        fetches(&mut followers, (3, 8), 60, 100, 1_002);
        assert_eq!(
            followers.min_end_offset(100, position(1_002)),
            100,
            "it is far behind and holds nobody"
        );
        assert_eq!(
            followers.desired_isr((BrokerId(1), 5), 100, 100, 0, position(1_002)),
            None
        );
        // The follower has everything that existed at its previous fetch, though more has arrived since.
        fetches(&mut followers, (3, 8), 100, 120, 1_010);
        fetches(&mut followers, (2, 7), 120, 120, 1_010);
        assert_eq!(
            followers.min_end_offset(120, position(1_010)),
            100,
            "it is about to join"
        );
        let wanted = followers
            .desired_isr((BrokerId(1), 5), 120, 100, 0, position(1_010))
            .unwrap();
        assert_eq!(wanted, [(BrokerId(1), 5), (BrokerId(2), 7), (BrokerId(3), 8)]);
        followers.set_pending_isr(ids([1, 2, 3]), state.partition_epoch);
        assert_eq!(
            followers.desired_isr((BrokerId(1), 5), 120, 100, 0, position(1_010)),
            None,
            "one question at a time"
        );
        assert_eq!(
            followers.min_end_offset(120, position(5_000)),
            100,
            "what was asked for may be granted already"
        );
    }

    #[test]
    fn a_follower_in_a_pipeline_stays_in_sync_while_it_acknowledges_what_was_sent() {
        let own = (BrokerId(1), 5);
        for (acknowledges, stays) in [(true, true), (false, false)] {
            let (mut followers, _) = led_by_1(&[1, 2]);
            // A record each millisecond, whose acknowledgement takes ten.
            for end in 10..500 {
                let now_ms = 1_000 + end as u64;
                followers.on_sent_all(BrokerId(2), end, now_ms);
                let written = if acknowledges { end - 10 } else { 0 };
                fetches(&mut followers, (2, 7), written, end, now_ms);
                assert_eq!(followers.min_end_offset(end, position(now_ms)), written);
            }
            assert_eq!(
                followers.desired_isr(own, 499, 0, 0, position(1_499)).is_none(),
                stays
            );
        }
    }

    #[test]
    fn a_follower_that_is_silent_for_too_long_leaves() {
        let (mut followers, mut state) = led_by_1(&[1, 2, 3]);
        fetches(&mut followers, (2, 7), 50, 50, 1_090);
        let own = (BrokerId(1), 5);
        assert_eq!(
            followers.desired_isr(own, 60, 0, 0, position(1_100)),
            None,
            "it has its time"
        );
        let wanted = followers.desired_isr(own, 60, 0, 0, position(1_101)).unwrap();
        assert_eq!(wanted, [own, (BrokerId(2), 7)]);
        // Until the controller has agreed, it still counts.
        followers.set_pending_isr(ids([1, 2]), 0);
        assert_eq!(followers.min_end_offset(60, position(1_101)), -1);
        state.isr = ids([1, 2]);
        state.partition_epoch = 1;
        followers.follow(&state, BrokerId(1), false, 1_102);
        assert_eq!(followers.min_end_offset(60, position(1_102)), 50);
    }

    #[test]
    fn a_consumer_is_sent_to_the_near_in_sync_follower_with_the_most_records() {
        let (mut followers, _) = led_by_1(&[1, 2, 3]);
        let anywhere = |_: BrokerId| true;
        assert_eq!(
            followers.nearest(0, anywhere),
            None,
            "nothing is known of them yet"
        );
        fetches(&mut followers, (2, 7), 50, 60, 1_001);
        fetches(&mut followers, (3, 8), 40, 60, 1_001);
        assert_eq!(followers.nearest(10, anywhere), Some(BrokerId(2)));
        assert_eq!(followers.nearest(10, |id| id == BrokerId(3)), Some(BrokerId(3)));
        assert_eq!(followers.nearest(51, anywhere), None, "none of them has it");
        let cut = FollowerPosition {
            broker_epoch: 7,
            start: 20,
            end: 50,
            directory: directory(2),
        };
        followers.fetched(BrokerId(2), cut, 60, 1_002);
        assert_eq!(
            followers.nearest(10, anywhere),
            Some(BrokerId(3)),
            "the other has deleted it"
        );
        let (mut followers, _) = led_by_1(&[1, 3]);
        fetches(&mut followers, (2, 7), 50, 60, 1_001);
        assert_eq!(followers.nearest(10, anywhere), None, "it is not in sync");
    }

    #[test]
    fn a_full_leader_hands_over_to_followers_with_space_and_all_records() {
        let (mut followers, _) = led_by_1(&[1, 2, 3]);
        fetches(&mut followers, (2, 7), 50, 50, 1_001);
        fetches(&mut followers, (3, 8), 40, 50, 1_001);
        assert_eq!(
            followers.successors(50, position(1_002)),
            None,
            "3 is about to get the rest"
        );
        let full =
            |id| move |broker: BrokerId, location: Uuid| (broker, location) != (BrokerId(id), directory(id));
        let (full_2, full_3) = (full(2), full(3));
        let view = ClusterView {
            has_space: &full_3,
            ..position(1_002)
        };
        assert_eq!(followers.successors(50, view), Some(vec![(BrokerId(2), 7)]));
        let view = ClusterView {
            has_space: &full_2,
            ..position(1_002)
        };
        assert_eq!(
            followers.successors(50, view),
            None,
            "3 alone has room, and not all records yet"
        );
        fetches(&mut followers, (3, 8), 50, 50, 1_003);
        assert_eq!(followers.successors(50, view), Some(vec![(BrokerId(3), 8)]));
        let all_full = ClusterView {
            has_space: &|_, _| false,
            ..position(1_003)
        };
        assert_eq!(followers.successors(50, all_full), None);
    }

    #[test]
    fn a_leader_without_its_first_segments_hands_over_to_the_most_complete_followers() {
        let (mut followers, _) = led_by_1(&[1, 2, 3]);
        let starts = |followers: &mut Followers, (id, broker_epoch), start| {
            let at = FollowerPosition {
                broker_epoch,
                start,
                end: 100,
                directory: directory(id),
            };
            followers.fetched(BrokerId(id), at, 100, 1_001);
            (
                followers.starting_before(50, position(1_002)),
                followers.reported_start(),
            )
        };
        assert_eq!(starts(&mut followers, (2, 7), 50), (None, -1));
        assert_eq!(starts(&mut followers, (3, 8), 60), (None, 50));
        assert_eq!(
            starts(&mut followers, (2, 7), 30),
            (Some(vec![(BrokerId(2), 7)]), 30)
        );
        assert_eq!(
            starts(&mut followers, (3, 8), 0),
            (Some(vec![(BrokerId(3), 8)]), 0)
        );
    }

    #[test]
    fn a_follower_without_space_does_not_join_and_leaves_soon_if_it_lacks_records() {
        let (mut followers, _) = led_by_1(&[1, 2]);
        let own = (BrokerId(1), 5);
        let position = |now_ms| ClusterView {
            lag_ms: 30_000,
            has_space: &|_, _| false,
            ..position(now_ms)
        };
        fetches(&mut followers, (2, 7), 50, 50, 1_000);
        fetches(&mut followers, (3, 8), 50, 50, 1_000);
        assert_eq!(
            followers.desired_isr(own, 50, 50, 0, position(9_000)),
            None,
            "2 lacks nothing"
        );
        followers.on_leader_appended(50, 9_000);
        assert_eq!(
            followers.desired_isr(own, 60, 50, 0, position(9_000 + FULL_LAG_MS)),
            None
        );
        let wanted = followers.desired_isr(own, 60, 50, 0, position(9_001 + FULL_LAG_MS));
        assert_eq!(wanted, Some(vec![own]));
    }

    #[test]
    fn a_fenced_broker_neither_joins_the_isr_nor_holds_back_the_high_watermark() {
        let (mut followers, _) = led_by_1(&[1, 2]);
        fetches(&mut followers, (2, 7), 100, 100, 1_001);
        fetches(&mut followers, (3, 8), 100, 100, 1_001);
        let view = ClusterView {
            epoch_of: &|id| (id != BrokerId(3)).then_some(7),
            ..position(1_001)
        };
        fetches(&mut followers, (2, 7), 110, 110, 1_002);
        assert_eq!(followers.min_end_offset(110, view), 110);
        assert_eq!(followers.desired_isr((BrokerId(1), 5), 110, 90, 0, view), None);
    }
}
