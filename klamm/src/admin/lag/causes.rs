//! Finds why a group is behind in each partition, from what its commit, its generation and the partition's last stable offset have
//! done between two looks. Pure.

use std::collections::BTreeMap;

use klamm_monitoring::lag::LagCause;
use klamm_protocol::Str;
use klamm_protocol::ids::{TopicId, TopicPartition};

use super::ages::GroupPartition;

/// A commit stands once it has not moved for three of its usual pauses, within these bounds.
const STANDING_MS_MIN: i64 = 15_000;
const STANDING_MS_MAX: i64 = 5 * 60_000;
const STANDING_PAUSES: i64 = 3;

/// A consumer that moves and is less far behind than this, or than two of its pauses, keeps up.
const KEEPING_UP_MS: i64 = 10_000;

/// Healthy consumers may commit only once a minute, so a commit that was never seen to move gets this long.
const FIRST_COMMIT_MS: i64 = 75_000;

/// One rebalance, and one to return, are an ordinary restart.
const REBALANCES_MIN: i32 = 3;

/// The cause of the lag in one partition.
#[derive(Clone, Debug)]
pub(crate) struct PartitionCause {
    pub topic_id: TopicId,
    pub partition: TopicPartition,
    pub cause: LagCause,
}

/// The known causes, by group.
pub(crate) type GroupCauses = BTreeMap<Str, Vec<PartitionCause>>;

/// The cause that explains most of a group's lag in a topic.
pub(crate) fn main_cause<'a>(
    causes: &'a GroupCauses,
    group: &Str,
    topic: &Str,
) -> Option<&'a PartitionCause> {
    let in_topic = causes.get(group)?.iter().filter(|one| one.partition.0 == *topic);
    in_topic.min_by_key(|one| &one.cause)
}

/// What one look shows of a group in a partition where records wait.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BacklogState {
    pub offset: i64,
    /// The last stable offset, if an open transaction holds it back.
    pub held_at: Option<i64>,
    /// The age of the group's oldest record in the topic.
    pub age_ms: Option<i64>,
    pub generation: i32,
    pub has_members: bool,
    pub has_left_topic: bool,
}

/// What the earlier looks have shown.
#[derive(Clone, Copy)]
struct CommitHistory {
    latest: BacklogState,
    /// When this offset was first seen, and the generation then.
    since_ms: i64,
    first_generation: i32,
    /// When this last stable offset was first seen.
    held_since_ms: i64,
    /// When the group was last seen with members.
    had_members_ms: Option<i64>,
    /// For how long the offset before this one has stood; `None` if it was never seen to move.
    pause_ms: Option<i64>,
    /// Whether it has moved while the group had no members: such clients choose their partitions themselves.
    moves_without_members: bool,
}

impl CommitHistory {
    fn begin(state: BacklogState, now_ms: i64) -> CommitHistory {
        CommitHistory {
            latest: state,
            since_ms: now_ms,
            first_generation: state.generation,
            held_since_ms: now_ms,
            had_members_ms: None,
            pause_ms: None,
            moves_without_members: false,
        }
    }

    fn advance(&mut self, state: BacklogState, now_ms: i64) {
        let before = std::mem::replace(&mut self.latest, state);
        if state.held_at != before.held_at {
            self.held_since_ms = now_ms;
            // A consumer that has waited for a transaction needs time for its next commit.
            if before
                .held_at
                .is_some_and(|held| before.offset <= held && held <= before.offset + 1)
            {
                self.since_ms = now_ms;
            }
        }
        self.had_members_ms = state.has_members.then_some(now_ms).or(self.had_members_ms);
        if state.offset != before.offset {
            self.pause_ms = Some(now_ms - self.since_ms);
            self.since_ms = now_ms;
            self.first_generation = state.generation;
            self.moves_without_members = !state.has_members && state.generation == before.generation;
        }
    }

    /// `None` while the group keeps up, or has not been watched for long enough.
    fn cause(&self, now_ms: i64) -> Option<LagCause> {
        let state = self.latest;
        let usual_ms = (self.pause_ms.unwrap_or(0) * STANDING_PAUSES).clamp(STANDING_MS_MIN, STANDING_MS_MAX);
        let stands = now_ms - self.since_ms >= usual_ms;
        let moves = self.pause_ms.is_some() && !stands;
        let rebalances = state.generation.saturating_sub(self.first_generation);
        // A consumer that crashes again and again leaves its group empty in between.
        let is_restarting = rebalances >= REBALANCES_MIN
            && self
                .had_members_ms
                .is_some_and(|seen_ms| now_ms - seen_ms < STANDING_MS_MIN);
        if !(state.has_members || is_restarting || moves && self.moves_without_members) {
            return Some(LagCause::NoMembers);
        }
        if state.has_left_topic {
            return Some(LagCause::NotSubscribed);
        }
        let keeping_up_ms = (self.pause_ms.unwrap_or(0) * 2).clamp(KEEPING_UP_MS, STANDING_MS_MAX);
        if moves && state.age_ms.is_none_or(|age_ms| age_ms < keeping_up_ms) {
            return None;
        }
        // A consumer that keeps up behind short transactions is at the last stable offset most of the time.
        let has_waited = now_ms - self.held_since_ms >= KEEPING_UP_MS
            || state.age_ms.is_some_and(|age_ms| age_ms >= KEEPING_UP_MS);
        // A commit may lie before a marker. It may also lie before aborted records, which shows only in that both stand still.
        let both_stand = stands && now_ms - self.held_since_ms >= STANDING_MS_MIN;
        if let Some(offset) = state
            .held_at
            .filter(|held| has_waited && state.offset <= *held && (*held <= state.offset + 1 || both_stand))
        {
            return Some(LagCause::OpenTransaction {
                offset,
                transactional_id: None,
            });
        }
        let may_commit_soon =
            self.pause_ms.is_none() && state.age_ms.is_some_and(|age_ms| age_ms < FIRST_COMMIT_MS);
        match rebalances {
            count @ REBALANCES_MIN.. => Some(LagCause::Rebalances { count }),
            _ if stands && !may_commit_soon => Some(LagCause::StuckAtOffset { offset: state.offset }),
            _ => moves.then_some(LagCause::Slow),
        }
    }
}

/// The histories of the partitions in which records wait.
#[derive(Default)]
pub(crate) struct CauseWatch(BTreeMap<GroupPartition, CommitHistory>);

impl CauseWatch {
    /// Forgets the partitions in which nothing waits any more.
    pub(crate) fn retain(&mut self, is_behind: impl Fn(&GroupPartition) -> bool) {
        self.0.retain(|key, _| is_behind(key));
    }

    /// Takes a look at a partition, and returns the cause of its lag.
    pub(crate) fn observe(
        &mut self,
        key: &GroupPartition,
        state: BacklogState,
        now_ms: i64,
    ) -> Option<LagCause> {
        let history = self
            .0
            .entry(key.clone())
            .or_insert(CommitHistory::begin(state, now_ms));
        history.advance(state, now_ms);
        history.cause(now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cause after looks that are ten seconds apart, each with an offset and a generation.
    fn cause_after(looks: &[(i64, i32)], change: impl Fn(&mut BacklogState)) -> Option<&'static str> {
        let key = GroupPartition {
            group: "g".into(),
            topic_id: TopicId::default(),
            partition: 0,
        };
        let mut watch = CauseWatch::default();
        let mut cause = None;
        for (number, &(offset, generation)) in (0..).zip(looks) {
            let mut state = BacklogState {
                offset,
                generation,
                age_ms: Some(600_000),
                has_members: true,
                ..BacklogState::default()
            };
            change(&mut state);
            cause = watch.observe(&key, state, number * 10_000);
        }
        cause.as_ref().map(LagCause::name)
    }

    #[test]
    fn neither_a_crash_loop_nor_the_end_of_a_transaction_changes_the_cause_for_a_moment() {
        let is_between_crashes = |state: &mut BacklogState| state.has_members = state.generation < 5;
        assert_eq!(
            cause_after(&[(5, 1), (5, 4), (5, 5)], is_between_crashes),
            Some("rebalances")
        );
        assert_eq!(
            cause_after(&[(5, 1), (5, 4), (5, 5), (5, 5)], is_between_crashes),
            Some("no_members")
        );
        let is_held_at_first =
            |state: &mut BacklogState| state.held_at = (state.generation == 1).then_some(5);
        assert_eq!(
            cause_after(&[(5, 1), (5, 1), (5, 1), (5, 2)], is_held_at_first),
            None
        );
    }

    #[test]
    fn a_commit_is_slow_stuck_or_lost_in_rebalances_by_its_history() {
        for (looks, expected) in [
            (&[(5, 1)][..], None),
            (&[(5, 1), (6, 1)], Some("slow")),
            (&[(5, 1), (5, 1), (5, 1)], Some("stuck_at_offset")),
            (&[(5, 1), (5, 2), (5, 4)], Some("rebalances")),
            (&[(5, 1), (6, 5), (7, 9)], Some("slow")),
            // It commits every 30 seconds.
            (&[(5, 1), (5, 1), (5, 1), (6, 1), (6, 1), (6, 1)], Some("slow")),
        ] {
            assert_eq!(cause_after(looks, |_| {}), expected, "{looks:?}");
        }
        assert_eq!(
            cause_after(&[(5, 1), (6, 1)], |state| state.age_ms = Some(50)),
            None
        );
    }

    #[test]
    fn an_open_transaction_is_the_cause_only_for_a_commit_that_waits_before_it() {
        for (looks, expected) in [
            (&[(100, 1)][..], Some("open_transaction")),
            (&[(99, 1)], Some("open_transaction")),
            (&[(5, 1), (6, 1)], Some("slow")),
            (&[(5, 1), (5, 1), (5, 1)], Some("open_transaction")),
            (&[(101, 1), (101, 1), (101, 1)], Some("stuck_at_offset")),
        ] {
            assert_eq!(
                cause_after(looks, |state| state.held_at = Some(100)),
                expected,
                "{looks:?}"
            );
        }
    }

    #[test]
    fn a_young_transaction_is_no_cause_until_it_has_been_seen_to_stay() {
        let behind_transaction = |looks| {
            cause_after(looks, |state| {
                state.held_at = Some(100);
                state.age_ms = Some(50);
            })
        };
        assert_eq!(behind_transaction(&[(100, 1)]), None);
        assert_eq!(
            behind_transaction(&[(100, 1), (100, 1)]),
            Some("open_transaction")
        );
    }

    #[test]
    fn a_consumer_that_commits_every_30_seconds_keeps_up() {
        let looks = [(5, 1), (5, 1), (5, 1), (6, 1), (6, 1), (6, 1)];
        for count in 1..=looks.len() {
            let cause = cause_after(&looks[..count], |state| state.age_ms = Some(29_000));
            assert_eq!(cause, None, "{count}");
        }
    }

    #[test]
    fn a_group_without_members_is_stopped_unless_its_clients_commit_without_joining() {
        let without_members = |looks| cause_after(looks, |state| state.has_members = false);
        assert_eq!(without_members(&[(5, 1)]), Some("no_members"));
        assert_eq!(without_members(&[(5, 1), (6, 3)]), Some("no_members"));
        assert_eq!(without_members(&[(5, 0), (6, 0)]), Some("slow"));
    }
}
