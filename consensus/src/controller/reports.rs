//! Acts on the brokers' reports about their replicas: removes unreliable replicas from the ISR, and elects a leader for
//! a leaderless partition once its logs can be compared.

use klamm_protocol::ids::BrokerId;
use klamm_storage::LogKey;

use super::backlog::Sweep;
use super::election::{ElectionWait, LeaderKind, ReplicaLogStatus, choose};
use super::{DecisionBuilder, is_alive};
use crate::image::{NO_LEADER, PartitionState};
use crate::reports::{REPORTS_MAX, ReplicaReport, ReplicaState};

/// The most reports of one broker that wait for their step. Its heartbeats repeat those that do not fit.
const WAITING_REPORTS_MAX: usize = 2 * REPORTS_MAX;

impl DecisionBuilder<'_> {
    pub(super) fn take_reports(&mut self, broker: BrokerId, reports: Vec<ReplicaReport>) {
        if reports.is_empty() {
            return;
        }
        let waiting = self.sessions.backlog.reports.entry(broker).or_default();
        let capacity_left = REPORTS_MAX.min(WAITING_REPORTS_MAX - waiting.len());
        waiting.extend(reports.into_iter().take(capacity_left));
        self.begin_sweep(Sweep::Reports(broker));
    }

    /// Acts on a broker's waiting reports as far as the budget goes. Returns whether none is left.
    pub(super) fn continue_reports(&mut self, broker: BrokerId) -> bool {
        let mut waiting = self.sessions.backlog.reports.remove(&broker).unwrap_or_default();
        self.assuming_backlog_done(|draft| {
            while let Some(report) = waiting.pop_front_if(|_| !draft.budget.is_spent()) {
                draft.budget.charge_changes(1);
                let key = report.key;
                if let Some(after) = draft.take_report(broker, report) {
                    draft.sessions.end_election(key);
                    draft.changed.insert((key.topic_id, key.partition), after);
                }
            }
        });
        self.record_changed();
        if waiting.is_empty() {
            return true;
        }
        self.sessions.backlog.reports.insert(broker, waiting);
        false
    }

    /// The partition after a report; `None` if it stays as it is.
    fn take_report(&mut self, broker: BrokerId, report: ReplicaReport) -> Option<PartitionState> {
        let topic = self.image.topic(report.key.topic_id).cloned()?;
        let before = self.partition(&topic, report.key.partition);
        let before = before.filter(|partition| partition.replicas.contains(&broker))?;
        let policy = self.policy(&topic);
        let mut change = self.change(topic.id, &before, policy);
        let is_current = report.partition_epoch == before.partition_epoch;
        let (is_in_sync, has_leader) = (before.isr.contains(&broker), before.leader != NO_LEADER);
        match report.state {
            // The report may be outdated: a node whose disk hangs cannot store newer metadata.
            ReplicaState::Unavailable if before.can_spare(broker, change.isr_min(), &self.image) => {
                change = change.without(broker);
            }
            ReplicaState::Log(log) if has_leader && log.has_holes() => {
                self.sessions.note_missing_start(report.key, broker);
                return None;
            }
            _ if !is_current => return None,
            // A replica whose disk is gone copies the log again, once no election can depend on it.
            ReplicaState::Unavailable if has_leader && !is_in_sync => change.distrusted = Some(broker),
            ReplicaState::Incomplete => {
                // A fetch from before the loss would bring the replica back into the ISR.
                change.fences_fetches = has_leader;
                change.distrusted = Some(broker);
                change.given_up = (!change.compares_logs).then_some(broker);
                change = change.without(broker);
            }
            ReplicaState::AheadOfLeader if has_leader && before.leader != broker => {
                let (topic, partition, leader) = (&*topic.name, report.key.partition, before.leader);
                tracing::error!(
                    "broker {leader} leads {topic}-{partition} and lacks committed records that broker {broker} has: \
                     the partition gets another leader"
                );
                change.isr.clear();
                change.only_eligible = Some(broker);
            }
            state @ (ReplicaState::Log(_) | ReplicaState::Unavailable) if !has_leader => {
                let log = match state {
                    ReplicaState::Log(log) => Some(log),
                    _ => None,
                };
                let reporter = (broker, self.image.broker(broker)?.epoch);
                (self.sessions).note_log(report.key, before.partition_epoch, reporter, log);
                change.chosen = Some(self.compare_logs(report.key, &before, policy.allows_unclean, None)?);
            }
            _ => return None,
        }
        let distrusted = change.distrusted;
        change.build(|id| Some(id) != distrusted && is_alive(&self.image, &before, id))
    }

    /// Chooses the next leader of a leaderless partition, from the reports so far. `waited` overrides the time that has
    /// really passed.
    pub(super) fn compare_logs(
        &self,
        key: LogKey,
        partition: &PartitionState,
        allows_unclean: bool,
        waited: Option<ElectionWait>,
    ) -> Option<(BrokerId, LeaderKind)> {
        let election = self.sessions.election(key, partition.partition_epoch)?;
        let status = |id: &BrokerId| {
            let broker = self.image.broker(*id)?;
            let status = match election.log_of((*id, broker.epoch)) {
                _ if !broker.is_active() => ReplicaLogStatus::Absent,
                None => ReplicaLogStatus::Awaited,
                Some(Some(log)) if is_alive(&self.image, partition, *id) => ReplicaLogStatus::Log(log),
                Some(_) => ReplicaLogStatus::Unavailable,
            };
            Some((*id, status))
        };
        let statuses: Vec<_> = partition.replicas.iter().filter_map(status).collect();
        let waited = waited.unwrap_or_else(|| self.sessions.waited(election));
        choose(partition, &statuses, waited, allows_unclean)
    }
}
