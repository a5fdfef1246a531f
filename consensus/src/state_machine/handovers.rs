//! The controller's side of [leases](crate::lease): which heartbeats renew one, and the planned changes of leaders that
//! wait until those leaders have returned theirs.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::ids::{BrokerId, TopicId};

use crate::image::{MetadataImage, NO_LEADER};
use crate::lease::lease_session_ticks;
use crate::record::MetadataRecord;
use crate::request::ControllerRequest;

/// The most requests that wait for leases.
const WAITING_MAX: usize = 100;

/// A change that may replace working leaders.
pub(super) enum PlannedChange {
    /// An election or a reassignment.
    Request {
        token: u64,
        request: Box<ControllerRequest>,
    },
    /// The periodic return of this leader's partitions to their preferred leaders.
    Balance(BrokerId),
}

impl PlannedChange {
    /// The planned change that a request asks for; `None` for a request that never waits for leases. `token` identifies
    /// the request for its response.
    pub(super) fn of(token: u64, request: &ControllerRequest) -> Option<PlannedChange> {
        PlannedChange::is_asked_by(request).then(|| PlannedChange::Request {
            token,
            request: Box::new(request.clone()),
        })
    }

    pub(super) fn is_asked_by(request: &ControllerRequest) -> bool {
        matches!(
            request,
            ControllerRequest::ElectLeaders { .. } | ControllerRequest::Reassign { .. }
        )
    }
}

struct WaitingChange {
    change: PlannedChange,
    leaders: BTreeSet<BrokerId>,
    deadline_tick: u64,
}

/// How far the recall of a lease has got.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Recall {
    Requested,
    /// A heartbeat has been denied the lease. An earlier return does not count, as a renewal may have followed it.
    Announced,
    Returned,
}

/// The changes of partition leaders in one term of the controller.
pub(super) struct Handovers {
    /// The first entry of the term. Any entry before it may have replaced any leader.
    first_index: u64,
    /// For each broker, the latest entry that has taken a partition from it.
    replaced_at: BTreeMap<BrokerId, u64>,
    recalls: BTreeMap<BrokerId, Recall>,
    waiting: Vec<WaitingChange>,
}

impl Handovers {
    pub(super) fn new(first_index: u64) -> Handovers {
        Handovers {
            first_index,
            replaced_at: BTreeMap::new(),
            recalls: BTreeMap::new(),
            waiting: Vec::new(),
        }
    }

    /// Returns whether a heartbeat may renew the lease: it is not recalled, and the broker knows of every partition
    /// that it has lost. Denying the lease tells the broker of a recall, so that counts as announced from now on.
    pub(super) fn on_heartbeat(&mut self, broker: BrokerId, metadata_index: u64) -> bool {
        self.advance_recall(broker, Recall::Requested, Recall::Announced);
        let needed_index = self.replaced_at.get(&broker).unwrap_or(&self.first_index);
        metadata_index >= *needed_index && !self.recalls.contains_key(&broker)
    }

    pub(super) fn on_lease_returned(&mut self, broker: BrokerId) {
        self.advance_recall(broker, Recall::Announced, Recall::Returned);
    }

    /// Moves the recall of a broker's lease to the stage `to`, but only if it is at the stage `from`.
    fn advance_recall(&mut self, broker: BrokerId, from: Recall, to: Recall) {
        if let Some(recall) = self.recalls.get_mut(&broker).filter(|recall| **recall == from) {
            *recall = to;
        }
    }

    /// Notes that the entries up to `index` take partitions from these leaders.
    pub(super) fn on_replaced(&mut self, leaders: BTreeSet<BrokerId>, index: u64) {
        self.replaced_at
            .extend(leaders.into_iter().map(|leader| (leader, index)));
    }

    /// Whether a planned change may replace these leaders now, because each has returned its lease. It does not wait
    /// for an inactive broker, or for one whose registration names no lease.
    pub(super) fn may_replace(&self, leaders: &BTreeSet<BrokerId>, image: &MetadataImage) -> bool {
        let brokers = leaders.iter().filter_map(|id| image.broker(*id));
        brokers
            .filter(|broker| broker.is_active() && lease_session_ticks(broker).is_some())
            .all(|broker| self.recalls.get(&broker.id) == Some(&Recall::Returned))
    }

    /// Recalls the leases of `leaders`, and keeps the change until they are back.
    pub(super) fn defer(&mut self, change: PlannedChange, leaders: BTreeSet<BrokerId>, deadline_tick: u64) {
        for leader in &leaders {
            self.recalls.entry(*leader).or_insert(Recall::Requested);
        }
        self.waiting.push(WaitingChange {
            change,
            leaders,
            deadline_tick,
        });
    }

    /// Like [`Handovers::defer`], for the return of a leader's partitions, unless that waits already. Each leader waits by
    /// itself, so that the slow follower of one holds up no other.
    pub(super) fn defer_balance(&mut self, leader: BrokerId, deadline_tick: u64) {
        let is_same =
            |waiting: &WaitingChange| matches!(waiting.change, PlannedChange::Balance(id) if id == leader);
        if !self.waiting.iter().any(is_same) {
            self.defer(PlannedChange::Balance(leader), [leader].into(), deadline_tick);
        }
    }

    /// Takes the oldest change whose leaders may be replaced now. It has to be decided again, as the image may have
    /// changed.
    pub(super) fn take_ready(&mut self, image: &MetadataImage) -> Option<PlannedChange> {
        let at = self
            .waiting
            .iter()
            .position(|waiting| self.may_replace(&waiting.leaders, image))?;
        Some(self.waiting.remove(at).change)
    }

    /// Gives up the changes that are overdue at `tick` or too many, and returns the tokens of their requests. Ends the
    /// recalls that no change needs any more. A returned lease stays back while `has_more_steps` for its broker, since each
    /// step would otherwise wait for a heartbeat.
    pub(super) fn expire(&mut self, tick: u64, has_more_steps: impl Fn(BrokerId) -> bool) -> Vec<u64> {
        let mut requests = 0;
        let is_over = |waiting: &mut WaitingChange| {
            let is_request = matches!(waiting.change, PlannedChange::Request { .. });
            requests += usize::from(is_request);
            waiting.deadline_tick <= tick || (is_request && requests > WAITING_MAX)
        };
        let expired: Vec<_> = self.waiting.extract_if(.., is_over).collect();
        for waiting in &expired {
            let is_late = |id: &&BrokerId| self.recalls.get(*id) != Some(&Recall::Returned);
            for broker in waiting.leaders.iter().filter(is_late) {
                tracing::warn!(%broker, "a planned change of leaders is given up: followers may lack records that this broker has acknowledged");
            }
        }
        self.recalls.retain(|broker, recall| {
            let is_awaited = self
                .waiting
                .iter()
                .any(|waiting| waiting.leaders.contains(broker));
            is_awaited || (*recall == Recall::Returned && has_more_steps(*broker))
        });
        let token = |waiting: WaitingChange| match waiting.change {
            PlannedChange::Request { token, .. } => Some(token),
            PlannedChange::Balance(_) => None,
        };
        expired.into_iter().filter_map(token).collect()
    }
}

/// The brokers from which these records take a partition that they lead in `image`.
pub(super) fn replaced_leaders(image: &MetadataImage, records: &[MetadataRecord]) -> BTreeSet<BrokerId> {
    let mut leaders = BTreeSet::new();
    for record in records {
        let MetadataRecord::PartitionsChanged(record) = record else {
            continue;
        };
        for changed in &record.topics {
            let topic = image.topic(TopicId(changed.topic_id));
            leaders.extend(changed.partitions.iter().filter_map(|after| {
                let before = topic?.partitions.get(usize::try_from(after.index).ok()?)?;
                (before.leader != NO_LEADER && before.leader.0 != after.partition.leader)
                    .then_some(before.leader)
            }));
        }
    }
    leaders
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: BrokerId = BrokerId(1);

    #[test]
    fn a_broker_gets_no_lease_before_it_knows_which_partitions_it_has_lost() {
        let mut handovers = Handovers::new(10);
        assert_eq!(
            [9, 10].map(|index| handovers.on_heartbeat(LEADER, index)),
            [false, true]
        );
        handovers.on_replaced([LEADER].into(), 15);
        assert_eq!(
            [14, 15].map(|index| handovers.on_heartbeat(LEADER, index)),
            [false, true]
        );
        assert!(handovers.on_heartbeat(BrokerId(2), 10));
    }

    #[test]
    fn a_lease_counts_as_returned_only_after_its_recall_and_is_renewed_once_the_change_has_expired() {
        let mut handovers = Handovers::new(0);
        handovers.defer(PlannedChange::Balance(LEADER), [LEADER].into(), 100);
        for expected in [Recall::Requested, Recall::Returned] {
            handovers.on_lease_returned(LEADER);
            handovers.expire(99, |_| false);
            assert!(handovers.recalls[&LEADER] == expected);
            assert!(!handovers.on_heartbeat(LEADER, 0));
        }
        handovers.expire(100, |_| false);
        assert!(handovers.on_heartbeat(LEADER, 0));
    }
}
