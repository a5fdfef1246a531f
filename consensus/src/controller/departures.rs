//! Takes brokers out of the ISRs: when they are fenced, shut down, start again, or are unregistered.
//!
//! The broker's own record comes after those of its partitions (see `backlog`). So no fenced broker is ever in an ISR.

use klamm_protocol::Uuid;
use klamm_protocol::ids::BrokerId;
use klamm_storage::LogKey;

use super::DecisionBuilder;
use super::backlog::Departure;
use super::sweeps::SweepScope;
use crate::reports::{COMMIT_SYNC_FEATURE, SyncedRun};

/// What a broker may have lost of the records that it acknowledged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PossibleLoss<'a> {
    Nothing,
    /// The ends of its logs, except in the topics that its previous run synced before it acknowledged, and the partitions
    /// without another replica if it synced its commits.
    Unsynced(Option<&'a SyncedRun>),
}

/// The end of a broker's registration.
pub(super) struct EndedRun<'a> {
    pub(super) broker: BrokerId,
    /// `None` if the broker is unregistered.
    pub(super) next_incarnation: Option<Uuid>,
    pub(super) lost: PossibleLoss<'a>,
    pub(super) has_set_logs_aside: bool,
    /// The next incarnation can lead at once.
    pub(super) is_ready: bool,
}

impl DecisionBuilder<'_> {
    /// Begins to take a broker out of all ISRs. It is fenced or stopping once it is in none.
    pub(super) fn depart(&mut self, id: BrokerId, departure: Departure) {
        self.sessions.backlog.add_departure(id, departure);
        self.continue_departures();
    }

    /// Takes all departing brokers out together. A partition then changes once, and gets no leader that is about to go.
    pub(super) fn continue_departures(&mut self) {
        loop {
            self.record_departed();
            let brokers: Vec<BrokerId> = self.sessions.backlog.departures.keys().copied().collect();
            if brokers.is_empty() {
                self.sessions.backlog.departure_cursor = None;
                return;
            }
            if self.budget.is_spent() {
                return;
            }
            let loads = || brokers.iter().map(|id| self.image.broker_load(*id));
            // If one step cannot do all, the partitions whose leader is gone come first.
            let only_led = loads().any(|load| load.leaders > 0)
                && loads().map(|load| load.in_sync).sum::<usize>() > self.budget.changes();
            let departs = |id: &BrokerId| brokers.binary_search(id).is_ok();
            let mut cursor = self.sessions.backlog.departure_cursor;
            let is_from_start = cursor.is_none();
            let is_at_end = self.sweep(
                &SweepScope::of(&brokers),
                &mut cursor,
                |_, _, partition| {
                    departs(&partition.leader) || (!only_led && partition.isr.iter().any(departs))
                },
                |mut change| {
                    change.isr.retain(|id| !departs(id));
                    change
                },
            );
            // Even a pass over no partitions costs something, so that the loop ends.
            self.budget.charge_look();
            self.sessions.backlog.departure_cursor = cursor.filter(|_| !is_at_end);
            if is_from_start && is_at_end && !only_led {
                // A whole pass has left none of them in an ISR.
                brokers.iter().for_each(|id| self.record_departure(*id));
            }
        }
    }

    /// Writes the records of the departing brokers that have no partition left.
    fn record_departed(&mut self) {
        let departing = self.sessions.backlog.departures.keys().copied();
        let has_left = |id: &BrokerId| {
            let load = self.image.broker_load(*id);
            load.in_sync == 0 && load.leaders == 0
        };
        for id in departing.filter(has_left).collect::<Vec<_>>() {
            self.record_departure(id);
        }
    }

    fn record_departure(&mut self, id: BrokerId) {
        let is_stopping = self.sessions.backlog.departures.remove(&id) == Some(Departure::Stopping);
        self.change_broker(id, |record| {
            record.fenced |= !is_stopping;
            record.stopping = !record.fenced;
        });
    }

    /// Changes the partitions of a broker whose registration ends. Returns whether it is done; if not, the request has to be
    /// decided again.
    pub(super) fn end_run(&mut self, run: &EndedRun<'_>) -> bool {
        let key = (run.broker, run.next_incarnation);
        let mut progress = *self.sessions.backlog.replacements.entry(key).or_default();
        if run.has_set_logs_aside
            && !progress.has_given_up
            && self.give_up_replicas(run.broker, &mut progress.cursor)
        {
            progress.has_given_up = true;
            progress.cursor = None;
        }
        let is_done = (progress.has_given_up || !run.has_set_logs_aside)
            && self.remove_from_isrs(run, &mut progress.cursor);
        self.sessions.backlog.replacements.insert(key, progress);
        self.is_unfinished |= !is_done;
        is_done
    }

    /// Removes a broker from every ISR. Where it may have lost records, it leaves the eligible replicas too. If it is
    /// ready, it can still lead, in a new epoch, the partitions that have no other candidate.
    fn remove_from_isrs(&mut self, run: &EndedRun<'_>, cursor: &mut Option<LogKey>) -> bool {
        let id = run.broker;
        let has_crashed = run.lost != PossibleLoss::Nothing;
        let load = self.image.broker_load(id);
        if !has_crashed && (run.is_ready || load.in_sync + load.leaders == 0) {
            return true;
        }
        let previous_registration = self.image.broker(id);
        let has_synced_commits =
            previous_registration.is_some_and(|broker| broker.features.contains_key(COMMIT_SYNC_FEATURE));
        let scope = SweepScope {
            brokers: Some(std::slice::from_ref(&id)),
            assumed: Some((id, run.is_ready)),
        };
        self.sweep(
            &scope,
            cursor,
            |_, _, partition| {
                partition.leader == id
                    || partition.isr.contains(&id)
                    || (has_crashed && partition.elr().contains(&id))
            },
            |mut change| {
                let is_synced = matches!(run.lost, PossibleLoss::Unsynced(Some(synced))
                    if synced.has(change.topic_id) || (has_synced_commits && change.replicas.len() == 1));
                change.distrusted = (has_crashed && !is_synced).then_some(id);
                change.without(id)
            },
        )
    }

    /// Gives up the replicas of a broker that has set its logs aside, so that no partition waits for them. Unlike a
    /// disk that is not mounted, they never return.
    ///
    /// The next leader may truncate records from the other replicas. A voter's replicas are older than the logs that
    /// were set aside, so the records survive in those logs. A broker that is no voter may have newer records, and the
    /// operator has to decide.
    fn give_up_replicas(&mut self, id: BrokerId, cursor: &mut Option<LogKey>) -> bool {
        let voters = self.image.voters.iter().filter(|voter| !voter.is_learner);
        let voters: Vec<BrokerId> = voters.map(|voter| voter.node_id).chain([id]).collect();
        let scope = SweepScope {
            brokers: Some(std::slice::from_ref(&id)),
            assumed: Some((id, false)),
        };
        self.sweep(
            &scope,
            cursor,
            |_, _, partition| partition.replicas.iter().all(|other| voters.contains(other)),
            |mut change| {
                (change.distrusted, change.given_up) = (Some(id), Some(id));
                change.without(id)
            },
        )
    }
}
