//! Every change of a partition goes through this module. It takes the requested change and derives the
//! consequences: a completed reassignment, eligible replicas (KIP-966), an election, epochs.

use klamm_protocol::ids::{BrokerId, TopicId};

use super::election::{LeaderKind, Responsiveness};
use crate::image::{LOSS_EPOCH_STEP, NO_LEADER, PartitionState, RarePartitionFields};
use crate::min_isr::MinIsr;

/// Which replicas may lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaderCandidates {
    /// Replicas that have all acknowledged records; the preferred replica takes priority over the current
    /// leader.
    PreferredFirst,
    /// Replicas that have all acknowledged records; the current leader takes priority.
    InSync,
    /// The same; if there is none, any replica that is alive.
    Any,
}

/// A partition and its requested change (Kafka: `PartitionChangeBuilder`).
pub(super) struct PartitionChange<'a> {
    pub(super) topic_id: TopicId,
    before: &'a PartitionState,
    min_isr: MinIsr,
    pub(super) candidates: LeaderCandidates,
    pub(super) isr: Vec<BrokerId>,
    pub(super) replicas: Vec<BrokerId>,
    pub(super) adding: Vec<BrokerId>,
    pub(super) removing: Vec<BrokerId>,
    pub(super) is_recovering: bool,
    /// A replica that may have lost the end of its log. It does not become eligible, even if it was in sync.
    pub(super) distrusted: Option<BrokerId>,
    /// A replica that has discarded its log permanently. The partition does not wait for it, even if it was the last
    /// leader.
    pub(super) given_up: Option<BrokerId>,
    /// A replica with committed records that the leader lacks. No other one is known to have them.
    pub(super) only_eligible: Option<BrokerId>,
    /// The leader gets a new epoch, so that it ignores followers' fetches from before the change.
    pub(super) fences_fetches: bool,
    /// Whether the replicas report their logs. Then a replica outside the ISR leads only if it is `chosen`.
    pub(super) compares_logs: bool,
    /// The result of comparing the logs (`election`).
    pub(super) chosen: Option<(BrokerId, LeaderKind)>,
    /// The replicas whose heartbeats are overdue. They may lack records that the leader has acknowledged with `acks=1`.
    pub(super) unresponsive: Vec<(BrokerId, Responsiveness)>,
}

impl<'a> PartitionChange<'a> {
    pub(super) fn of(before: &'a PartitionState, min_isr: MinIsr) -> PartitionChange<'a> {
        PartitionChange {
            topic_id: TopicId::default(),
            before,
            min_isr,
            candidates: LeaderCandidates::InSync,
            isr: before.isr.clone(),
            replicas: before.replicas.clone(),
            adding: before.adding().to_vec(),
            removing: before.removing().to_vec(),
            is_recovering: before.is_recovering,
            distrusted: None,
            given_up: None,
            only_eligible: None,
            fences_fetches: false,
            compares_logs: false,
            chosen: None,
            unresponsive: Vec::new(),
        }
    }

    pub(super) fn candidates(mut self, candidates: LeaderCandidates) -> PartitionChange<'a> {
        self.candidates = candidates;
        self
    }

    /// Removes a broker from the ISR.
    pub(super) fn without(mut self, broker: BrokerId) -> PartitionChange<'a> {
        self.isr.retain(|id| *id != broker);
        self
    }

    /// Builds the changed partition; `None` when nothing changes. `is_alive` returns whether a broker could lead it,
    /// apart from the state of its replica.
    pub(super) fn build(mut self, is_alive: impl Fn(BrokerId) -> bool) -> Option<PartitionState> {
        self.finish_reassignment();
        let elr = self.eligible();
        let chosen = self.elect(&elr, &is_alive);
        let mut rare_fields = self.before.rare_fields();
        let mut after = PartitionState {
            leader: NO_LEADER,
            is_recovering: self.is_recovering,
            ..self.before.clone()
        };
        rare_fields.elr = elr;
        let mut is_unclean = false;
        let mut next_epoch = self.before.leader_epoch + 1;
        if let Some((leader, found)) = chosen {
            after.leader = leader;
            rare_fields.last_leader = None;
            if found != LeaderKind::InSync {
                self.isr = vec![leader];
                // If the leader alone moves the high watermark, the others fall behind from now on.
                rare_fields.elr.retain(|id| *id != leader && self.isr_min() > 1);
            }
            if !matches!(found, LeaderKind::InSync | LeaderKind::Eligible) {
                rare_fields.elr.clear();
            }
            is_unclean = matches!(found, LeaderKind::Best | LeaderKind::Unclean);
            // A broker that is alone leads on after a crash that has lost nothing, in a new epoch as in a cluster.
            self.fences_fetches |= found == LeaderKind::Eligible;
            // A single replica has no others to compare its log with.
            let has_others = self.replicas.len() > 1;
            if is_unclean {
                after.is_recovering = has_others;
            }
            if is_unclean && (self.compares_logs || !has_others) {
                next_epoch = self.before.leader_epoch + LOSS_EPOCH_STEP;
            }
            if found == LeaderKind::Unclean && has_others {
                rare_fields.unclean_epoch = Some(next_epoch);
            }
        } else {
            let led = (self.before.leader != NO_LEADER).then_some(self.before.leader);
            let last = led.or(rare_fields.last_leader);
            rare_fields.last_leader =
                last.map(|last| self.effective_last_leader(last, &rare_fields.elr, &is_alive));
        }
        let leaves = |id: &BrokerId| !self.replicas.contains(id);
        let has_left = self.before.replicas.iter().any(leaves);
        rare_fields
            .directories
            .retain(|(id, _)| self.replicas.contains(id));
        after.isr = self.isr;
        after.replicas = self.replicas;
        after.set_rare_fields(RarePartitionFields {
            adding: self.adding,
            removing: self.removing,
            ..rare_fields
        });
        let begins_epoch =
            after.leader != self.before.leader || is_unclean || has_left || self.fences_fetches;
        if !begins_epoch && after == *self.before {
            return None;
        }
        if begins_epoch {
            after.leader_epoch = next_epoch;
        }
        after.partition_epoch += 1;
        debug_assert!(
            after.leader == NO_LEADER || after.isr.contains(&after.leader),
            "a leader is in its ISR: {after:?}"
        );
        debug_assert!(
            after
                .elr()
                .iter()
                .all(|id| after.replicas.contains(id) && *id != after.leader),
            "an eligible replica is a replica that does not lead: {after:?}"
        );
        debug_assert!(
            (after.isr.iter()).all(|id| after.replicas.contains(id) && !after.elr().contains(id)),
            "a member of the ISR is a replica, and is not in the ELR: {after:?}"
        );
        Some(after)
    }

    /// Completes a reassignment, which removes the old replicas, once all new ones are in sync. If the number of
    /// replicas shrinks, all that remain must be in sync.
    fn finish_reassignment(&mut self) {
        if self.adding.is_empty() && self.removing.is_empty() {
            return;
        }
        let kept = |ids: &[BrokerId]| {
            let kept = ids.iter().filter(|id| !self.removing.contains(id));
            kept.copied().collect::<Vec<_>>()
        };
        let (target, isr) = (kept(&self.replicas), kept(&self.isr));
        let shrinks = self.removing.len() > self.adding.len();
        let awaited = if shrinks { &target } else { &self.adding };
        if !isr.is_empty() && awaited.iter().all(|id| isr.contains(id)) {
            (self.replicas, self.isr) = (target, isr);
            self.adding.clear();
            self.removing.clear();
        }
    }

    /// The smallest ISR with which the high watermark moves. The leader does not count the replicas that a reassignment adds.
    pub(super) fn isr_min(&self) -> usize {
        let settled = self.replicas.len().saturating_sub(self.adding.len());
        self.min_isr.for_replicas(settled)
    }

    /// Replicas outside the ISR that have all acknowledged records. While the ISR is smaller than
    /// `min.insync.replicas`, the high watermark does not move, so a replica that leaves the ISR then lacks nothing.
    fn eligible(&self) -> Vec<BrokerId> {
        if let Some(only) = self.only_eligible {
            return vec![only];
        }
        if self.isr.len() >= self.isr_min() {
            return Vec::new();
        }
        let had_all = |id: &BrokerId| self.before.isr.contains(id) || self.before.elr().contains(id);
        let eligible =
            |id: &&BrokerId| had_all(id) && !self.isr.contains(id) && self.distrusted != Some(**id);
        self.replicas.iter().filter(eligible).copied().collect()
    }

    fn elect(
        &self,
        elr: &[BrokerId],
        is_alive: &impl Fn(BrokerId) -> bool,
    ) -> Option<(BrokerId, LeaderKind)> {
        let present = self.before.leader;
        let trusts_elr = self.isr.is_empty() && !self.compares_logs;
        let has_all = |id: BrokerId| self.isr.contains(&id) || (trusts_elr && elr.contains(&id));
        let may_lead = |id: &BrokerId| has_all(*id) && is_alive(*id);
        let responsiveness = |id: &&BrokerId| {
            let overdue = self.unresponsive.iter().find(|(other, _)| other == *id);
            overdue.map_or(Responsiveness::Prompt, |(_, responsiveness)| *responsiveness)
        };
        let preferred = self.replicas.first().filter(|id| {
            self.candidates == LeaderCandidates::PreferredFirst
                && responsiveness(id) != Responsiveness::Silent
        });
        let successor = || {
            self.replicas
                .iter()
                .filter(|id| may_lead(id))
                .min_by_key(responsiveness)
        };
        let mut in_order = preferred.into_iter().chain([&present]);
        if let Some(leader) = in_order.find(|id| may_lead(id)).or_else(successor) {
            let found = if self.isr.contains(leader) {
                LeaderKind::InSync
            } else {
                LeaderKind::Eligible
            };
            return Some((*leader, found));
        }
        if self.compares_logs {
            return self.chosen;
        }
        // Without logs to compare: before its crash, the last leader had at least as many records as any other replica.
        let last = self
            .before
            .last_leader()
            .or((present != NO_LEADER).then_some(present));
        let last = last.map(|last| self.effective_last_leader(last, elr, is_alive));
        let last = last.filter(|id| self.isr.is_empty() && elr.is_empty() && self.replicas.contains(id));
        let any = self
            .replicas
            .iter()
            .filter(|_| self.candidates == LeaderCandidates::Any);
        let mut rest = last.iter().chain(any);
        rest.find(|id| is_alive(**id))
            .map(|leader| (*leader, LeaderKind::Unclean))
    }

    /// The replica that counts as the last leader: `last` itself, unless it has discarded its log.
    fn effective_last_leader(
        &self,
        last: BrokerId,
        elr: &[BrokerId],
        is_alive: &impl Fn(BrokerId) -> bool,
    ) -> BrokerId {
        if self.given_up != Some(last) {
            return last;
        }
        let others = self.replicas.iter().filter(|id| **id != last);
        let best = others.min_by_key(|id| (!elr.contains(id), self.adding.contains(id), !is_alive(**id)));
        best.copied().unwrap_or(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A restored partition begins with all replicas eligible.
    #[test]
    fn replicas_stay_eligible_only_while_the_new_leader_cannot_commit_without_them() {
        let mut before = PartitionState {
            replicas: [1, 2, 3].map(BrokerId).to_vec(),
            isr: Vec::new(),
            leader: NO_LEADER,
            leader_epoch: 0,
            partition_epoch: 0,
            is_recovering: false,
            rare_fields: None,
        };
        before.set_rare_fields(RarePartitionFields {
            elr: before.replicas.clone(),
            ..RarePartitionFields::default()
        });
        let others = vec![BrokerId(1), BrokerId(3)];
        // Replicas that a reassignment adds do not count for the minimum.
        for (min_isr, adding, elr) in [
            (1, Vec::new(), Vec::new()),
            (2, Vec::new(), others.clone()),
            (2, others, Vec::new()),
        ] {
            before.set_rare_fields(RarePartitionFields {
                adding,
                ..before.rare_fields()
            });
            let after = PartitionChange::of(&before, MinIsr::Fixed(min_isr))
                .build(|id| id == BrokerId(2))
                .unwrap();
            assert_eq!((after.leader, after.is_recovering), (BrokerId(2), false));
            assert_eq!(after.isr, [BrokerId(2)]);
            assert_eq!(after.elr().to_vec(), elr);
        }
    }
}
