//! Changes many partitions, as far as the budget of a step goes. `backlog` keeps the rest for the next step.

use std::sync::Arc;

use klamm_protocol::Uuid;
use klamm_protocol::ids::BrokerId;
use klamm_storage::LogKey;

use super::backlog::{PendingSweep, Sweep};
use super::partition::{LeaderCandidates, PartitionChange};
use super::{BrokerSessions, DecisionBuilder, ReplicaPolicy, is_alive};
use crate::image::{Broker, MetadataImage, NO_LEADER, PartitionState, Topic};

/// Which partitions to visit, and what to assume meanwhile.
pub(super) struct SweepScope<'a> {
    /// Those with a replica on one of these brokers; `None` for all.
    pub(super) brokers: Option<&'a [BrokerId]>,
    /// Overrides whether one broker counts as alive.
    pub(super) assumed: Option<(BrokerId, bool)>,
}

impl<'a> SweepScope<'a> {
    pub(super) fn of(brokers: &'a [BrokerId]) -> SweepScope<'a> {
        SweepScope {
            brokers: Some(brokers),
            assumed: None,
        }
    }

    const ALL: SweepScope<'static> = SweepScope {
        brokers: None,
        assumed: None,
    };
}

impl DecisionBuilder<'_> {
    /// Continues the backlog until the budget is spent. Departures come first, since clients wait for those.
    pub(super) fn continue_backlog(&mut self) {
        self.continue_departures();
        while !self.budget.is_spent() && !self.sessions.backlog.sweeps.is_empty() {
            self.continue_sweep(0);
        }
    }

    /// Adds a sweep unless it is under way, and takes its first step.
    pub(super) fn begin_sweep(&mut self, sweep: Sweep) {
        if self.sessions.backlog.add_sweep(sweep) {
            self.continue_sweep(self.sessions.backlog.sweeps.len() - 1);
        }
    }

    /// Continues the sweep at this position of the backlog. If it does not end, it moves behind the others.
    fn continue_sweep(&mut self, at: usize) {
        // It stays in the backlog meanwhile, for `assuming_backlog_done`.
        let pending = &self.sessions.backlog.sweeps[at];
        let sweep = pending.sweep.clone();
        let mut cursor = pending.cursor;
        let is_done = match &sweep {
            Sweep::Leaderless(broker) => self.elect_leaderless(*broker, &mut cursor),
            Sweep::LostDirectories { broker, lost } => self.lose_directories(*broker, lost, &mut cursor),
            Sweep::Reports(broker) => self.continue_reports(*broker),
            Sweep::FindImbalance => self.find_imbalance(&mut cursor),
            Sweep::Balance(leader) => self.balance(*leader, &mut cursor),
        };
        self.sessions.backlog.sweeps.remove(at);
        if !is_done {
            self.sessions
                .backlog
                .sweeps
                .push_back(PendingSweep { sweep, cursor });
        }
    }

    /// Decides as if the brokers' records were written that the backlog has yet to write. Otherwise a broker could join
    /// ISRs as fast as it is taken out of them. `decide` must not change a broker.
    pub(super) fn assuming_backlog_done<T>(&mut self, decide: impl FnOnce(&mut Self) -> T) -> T {
        let recorded = self.image.brokers.clone();
        let brokers = &mut self.image.brokers;
        let mut assume = |id: BrokerId, change: &dyn Fn(&mut Broker)| {
            if let Some(broker) = brokers.get_mut(&id) {
                change(Arc::make_mut(broker));
            }
        };
        for id in self.sessions.backlog.leaving() {
            assume(id, &|broker| broker.stopping = true);
        }
        for pending in &self.sessions.backlog.sweeps {
            if let Sweep::LostDirectories { broker, lost } = &pending.sweep {
                assume(*broker, &|broker| broker.lost_directory_ids.extend(lost));
            }
        }
        let result = decide(self);
        self.image.brokers = recorded;
        result
    }

    /// Changes the partitions after `cursor` that `concerns` selects, and elects leaders where needed. Returns whether it
    /// has reached the end before the budget was spent.
    pub(super) fn sweep(
        &mut self,
        scope: &SweepScope<'_>,
        cursor: &mut Option<LogKey>,
        mut concerns: impl FnMut(&Self, LogKey, &PartitionState) -> bool,
        change: impl Fn(PartitionChange<'_>) -> PartitionChange<'_>,
    ) -> bool {
        self.record_changed();
        let mut changed = Vec::new();
        let is_done = self.assuming_backlog_done(|draft| {
            let image = draft.image.clone();
            let keys: Box<dyn Iterator<Item = LogKey> + '_> = match scope.brokers {
                Some(brokers) => Box::new(image.keys_on_after(brokers, *cursor)),
                None => Box::new(image.keys_after(*cursor)),
            };
            let mut current: Option<&Arc<Topic>> = None;
            let mut policy: Option<ReplicaPolicy> = None;
            for key in keys {
                if draft.budget.is_spent() {
                    return false;
                }
                *cursor = Some(key);
                if current.is_none_or(|topic| topic.id != key.topic_id) {
                    current = image.topic(key.topic_id);
                    policy = None;
                }
                let topic = current.expect("the index lists existing partitions");
                let before = &topic.partitions[key.partition.unsigned_abs() as usize];
                if !concerns(draft, key, before) {
                    draft.budget.charge_look();
                    continue;
                }
                draft.budget.charge_changes(1);
                let policy = *policy.get_or_insert_with(|| draft.policy(topic));
                let wanted = change(draft.change(topic.id, before, policy));
                let is_alive = |id| match scope.assumed {
                    Some((assumed, alive)) if assumed == id => alive,
                    _ => is_alive(&image, before, id),
                };
                changed.extend(
                    wanted
                        .build(is_alive)
                        .map(|after| (topic.id, key.partition, after)),
                );
            }
            true
        });
        self.record_partitions(&changed);
        is_done
    }

    fn elect_leaderless(&mut self, broker: Option<BrokerId>, cursor: &mut Option<LogKey>) -> bool {
        let scope = match broker {
            Some(_) => SweepScope::of(broker.as_slice()),
            None => SweepScope::ALL,
        };
        self.image.leaderless_count() == 0
            || self.sweep(
                &scope,
                cursor,
                |_, _, partition| partition.leader == NO_LEADER,
                |change| change,
            )
    }

    fn lose_directories(&mut self, id: BrokerId, lost: &[Uuid], cursor: &mut Option<LogKey>) -> bool {
        let broker = self
            .image
            .broker(id)
            .expect("its sweeps end with its registration");
        let only = (broker.directory_ids.len() == 1).then(|| broker.directory_ids[0]);
        // If a follower's directory is not known, it leaves the ISR wherever other members remain; it returns by
        // itself if its replica was not lost. A leader knows which replicas it has lost, and resigns from those.
        let is_done = self.sweep(
            &SweepScope::of(&[id]),
            cursor,
            |_, _, partition| match partition.directory_of(id).or(only) {
                Some(directory) => lost.contains(&directory),
                None => partition.leader != id && partition.isr.iter().any(|member| *member != id),
            },
            |mut change| {
                // It leaves the ELR too if another replica is in sync. Only then may it copy the log anew.
                change.distrusted = change.isr.iter().any(|member| *member != id).then_some(id);
                change.without(id)
            },
        );
        if is_done {
            self.change_broker(id, |record| {
                for directory in lost {
                    if !record.lost_directory_ids.contains(directory) {
                        record.lost_directory_ids.push(*directory);
                    }
                }
            });
        }
        is_done
    }

    fn find_imbalance(&mut self, cursor: &mut Option<LogKey>) -> bool {
        let mut leaders = Vec::new();
        let note = |draft: &Self, key: LogKey, partition: &PartitionState| {
            if may_return(&draft.image, draft.sessions, key, partition) {
                leaders.push(partition.leader);
            }
            false
        };
        let is_done =
            self.image.displaced_count() == 0 || self.sweep(&SweepScope::ALL, cursor, note, |change| change);
        self.sessions.backlog.imbalanced.extend(leaders);
        is_done
    }

    fn balance(&mut self, leader: BrokerId, cursor: &mut Option<LogKey>) -> bool {
        self.sweep(
            &SweepScope::of(&[leader]),
            cursor,
            |draft, key, partition| {
                partition.leader == leader && may_return(&draft.image, draft.sessions, key, partition)
            },
            |change| change.candidates(LeaderCandidates::PreferredFirst),
        )
    }
}

/// Whether a partition can return from its leader to the preferred one.
fn may_return(
    image: &MetadataImage,
    sessions: &BrokerSessions,
    key: LogKey,
    partition: &PartitionState,
) -> bool {
    partition.replicas.first().is_some_and(|id| {
        ![*id, NO_LEADER].contains(&partition.leader)
            && partition.isr.contains(id)
            && !sessions.has_missing_start(key, *id)
            && image
                .broker(*id)
                .is_some_and(|broker| broker.is_active() && broker.has_capacity(partition.directory_of(*id)))
    })
}
