//! Elects the leader of a partition whose ISR is empty, by comparing the logs that its replicas report (the unclean
//! recovery of KIP-966). `docs/internals/decisions/elections.md` has the reasons.
//!
//! | the partition has | the controller waits for | the leader is |
//! |---|---|---|
//! | an eligible replica that has kept running | nothing | that one |
//! | an eligible replica that has restarted | the others, for a moment | the best log that extends its log |
//! | no eligible replica | all replicas | the best log that extends the last leader's |
//! | a best log that lacks only its first segments | all replicas | that log, until one that has them has caught up |
//! | a best log that lacks segments which another one would give up | an operator | that log |

use std::cmp::Reverse;

use klamm_protocol::ids::BrokerId;

use crate::image::PartitionState;
use crate::reports::{LogSummary, ReportedLog};

/// Which kind of replica becomes leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaderKind {
    InSync,
    Eligible,
    /// The replica has more records than an eligible replica, which may therefore have lost records unnoticed.
    BeyondEligible,
    /// No replica has more, but a crash of all may have lost acknowledged records.
    Best,
    /// Another replica may have acknowledged records that this one lacks.
    Unclean,
}

/// What the controller knows of a replica's log during an election.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReplicaLogStatus<'a> {
    Log(&'a LogSummary),
    /// Its broker runs, and cannot open the log.
    Unavailable,
    /// Its broker runs, and has not reported yet.
    Awaited,
    /// Its broker is fenced or stopping.
    Absent,
}

/// How long the controller has waited since the first report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ElectionWait {
    /// Brokers that were started together may not have registered yet.
    Briefly,
    /// Running brokers may still be recovering their logs.
    ForAbsent,
    ForAll,
}

/// Chooses the next leader; `None` while only waiting is safe. `statuses` are in the order of the replicas, without
/// those of brokers that are not registered.
pub(super) fn choose(
    partition: &PartitionState,
    statuses: &[(BrokerId, ReplicaLogStatus<'_>)],
    waited: ElectionWait,
    allows_unclean: bool,
) -> Option<(BrokerId, LeaderKind)> {
    let logs = statuses.iter().filter_map(|(id, status)| match status {
        ReplicaLogStatus::Log(log) => Some((*id, *log)),
        _ => None,
    });
    let logs: Vec<ReportedLog<'_>> = logs.collect();
    let any = |is_it: fn(&ReplicaLogStatus<'_>) -> bool| statuses.iter().any(|(_, status)| is_it(status));
    let is_awaited =
        waited < ElectionWait::ForAll && any(|status| matches!(status, ReplicaLogStatus::Awaited));
    let eligible = || {
        logs.iter()
            .copied()
            .filter(|(id, _)| partition.elr().contains(id))
    };
    if let Some((id, _)) = eligible().find(|(_, log)| log.is_proven) {
        return Some((id, LeaderKind::Eligible));
    }
    if is_awaited {
        return None;
    }
    if let Some((id, base)) = best(eligible()) {
        if waited == ElectionWait::Briefly && any(|status| matches!(status, ReplicaLogStatus::Absent)) {
            return None;
        }
        // A log with an earlier start would bring deleted records back.
        let is_better = |(_, log): &ReportedLog<'_>| {
            log.extends(base) && log.end > base.end && log.start >= base.start && !log.has_holes()
        };
        return Some(match best(logs.iter().copied().filter(is_better)) {
            Some((better, _)) => (better, LeaderKind::BeyondEligible),
            None => (latest_start((id, base), eligible()).0, LeaderKind::Eligible),
        });
    }
    let has_reported = |(id, status): &(BrokerId, ReplicaLogStatus<'_>)| {
        matches!(status, ReplicaLogStatus::Log(_)) || partition.adding().contains(id)
    };
    let (id, log) = best_of_all(partition, &logs)?;
    // Followers copy the leader's holes too.
    let drops_records =
        (logs.iter()).any(|(_, other)| other.has_any_of(&log.holes) && !other.keeps_start_under(log));
    match partition.elr().is_empty() && statuses.iter().all(has_reported) && !drops_records {
        true => Some((id, LeaderKind::Best)),
        false => allows_unclean.then_some((id, LeaderKind::Unclean)),
    }
}

/// The best log when none is known to have all committed records.
fn best_of_all<'a>(partition: &PartitionState, logs: &[ReportedLog<'a>]) -> Option<ReportedLog<'a>> {
    // Only committed records are deleted, so a log that ends before another one starts lacks some.
    let start = logs.iter().map(|(_, log)| log.start).max()?;
    let recent = || logs.iter().copied().filter(|(_, log)| log.end >= start);
    // The newest records count more than an old segment.
    let holed = logs.iter().filter(|(_, log)| log.has_holes());
    let holed = holed.map(|(_, log)| log.rank()).max();
    let whole = || recent().filter(|(_, log)| !log.has_holes() && Some(log.rank()) >= holed);
    // A crash can only have shortened the last leader's log. A log that diverges from the remaining part has no
    // committed records after the divergence, even if its epoch is higher.
    let last = whole().find(|(id, _)| Some(*id) == partition.last_leader());
    let extending = whole().filter(|(_, log)| last.is_none_or(|(_, last)| log.extends(last)));
    let least_holed = || {
        recent().min_by_key(|(_, log)| {
            let missing = log.holes.end.saturating_sub(log.holes.start);
            (Reverse(log.rank()), !log.lacks_only_start(), missing)
        })
    };
    let found = best(extending).or_else(least_holed)?;
    Some(latest_start(found, logs.iter().copied()))
}

/// Among the logs that differ from the given one only in their start offset, picks the one that starts last, so that no
/// deleted records come back.
fn latest_start<'a>(
    (id, log): ReportedLog<'a>,
    logs: impl Iterator<Item = ReportedLog<'a>>,
) -> ReportedLog<'a> {
    let erased = logs.filter(|(_, other)| {
        !other.has_holes() && other.end == log.end && other.start > log.start && log.extends(other)
    });
    erased.max_by_key(|(_, other)| other.start).unwrap_or((id, log))
}

/// The log with the highest rank. A tie goes to the first one, which keeps partitions with their preferred leaders.
fn best<'a>(logs: impl Iterator<Item = ReportedLog<'a>>) -> Option<ReportedLog<'a>> {
    logs.min_by_key(|(_, log)| Reverse(log.rank()))
}

/// How recently the controller has heard from a broker, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Responsiveness {
    Prompt,
    /// It has missed two heartbeats, or has sent none to this controller yet.
    Late,
    /// It has missed all heartbeats of the session that its leases rely on.
    Silent,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::{NO_LEADER, RarePartitionFields};

    fn log(epochs: &[(i32, i64)], end: i64) -> LogSummary {
        LogSummary {
            start: epochs.first().map_or(end, |first| first.1),
            end,
            epochs: epochs.to_vec(),
            ..LogSummary::default()
        }
    }

    /// Brokers 1, 2 and 3 report these logs. Broker 1 was the last leader.
    fn elect(
        elr: &[i32],
        statuses: [ReplicaLogStatus<'_>; 3],
        waited: ElectionWait,
        unclean: bool,
    ) -> Option<(i32, LeaderKind)> {
        let replicas = [1, 2, 3].map(BrokerId);
        let mut partition = PartitionState::new(replicas.to_vec(), Vec::new(), NO_LEADER);
        partition.set_rare_fields(RarePartitionFields {
            elr: elr.iter().copied().map(BrokerId).collect(),
            last_leader: Some(BrokerId(1)),
            ..RarePartitionFields::default()
        });
        let statuses: Vec<_> = replicas.into_iter().zip(statuses).collect();
        choose(&partition, &statuses, waited, unclean).map(|(id, found)| (id.0, found))
    }

    fn after_power_cut(logs: [LogSummary; 3]) -> i32 {
        let (id, found) = elect(
            &[],
            logs.each_ref().map(ReplicaLogStatus::Log),
            ElectionWait::Briefly,
            false,
        )
        .unwrap();
        assert_eq!(found, LeaderKind::Best);
        id
    }

    #[test]
    fn the_highest_epoch_leads_and_then_the_highest_end() {
        let short = || log(&[(0, 0)], 10);
        assert_eq!(after_power_cut([short(), short(), log(&[(0, 0)], 20)]), 3);
        assert_eq!(
            after_power_cut([short(), log(&[(0, 0), (1, 15)], 16), log(&[(0, 0)], 20)]),
            2
        );
        assert_eq!(after_power_cut([log(&[], 0), short(), short()]), 2);
        assert_eq!(after_power_cut([short(), short(), short()]), 1);
    }

    /// Broker 2 led in epoch 6 and committed nothing. Broker 1 then committed records of epoch 5, without one of its own.
    #[test]
    fn a_higher_epoch_that_contradicts_the_last_leader_does_not_lead() {
        let logs = [
            log(&[(5, 0)], 16),
            log(&[(5, 0), (6, 11)], 20),
            log(&[(5, 0)], 12),
        ];
        assert_eq!(after_power_cut(logs), 1);
    }

    #[test]
    fn a_log_that_retention_has_emptied_beats_an_old_one_and_a_whole_log_one_with_holes() {
        let old = || log(&[(0, 0)], 50);
        assert_eq!(after_power_cut([old(), log(&[], 100), old()]), 2);
        let holed = || LogSummary {
            holes: 0..20,
            ..log(&[(0, 20)], 50)
        };
        assert_eq!(after_power_cut([holed(), holed(), old()]), 3);
        assert_eq!(after_power_cut([log(&[], 0), holed(), log(&[], 0)]), 2);
    }

    #[test]
    fn a_log_with_holes_leads_only_if_no_other_has_their_records_or_a_person_allows_it() {
        let holed = |holes: std::ops::Range<i64>| LogSummary {
            start: if holes.start == 0 { holes.end } else { 0 },
            holes,
            ..log(&[(0, 0)], 100)
        };
        assert_eq!(after_power_cut([holed(0..60), holed(0..20), holed(0..40)]), 2);
        assert_eq!(after_power_cut([holed(20..40), holed(20..40), holed(20..40)]), 1);
        for logs in [
            [holed(20..40), holed(40..60), holed(60..80)],
            [holed(0..20), holed(0..20), log(&[(0, 0)], 30)],
        ] {
            let statuses = logs.each_ref().map(ReplicaLogStatus::Log);
            assert_eq!(elect(&[], statuses, ElectionWait::ForAll, false), None);
            assert_eq!(
                elect(&[], statuses, ElectionWait::ForAll, true),
                Some((1, LeaderKind::Unclean))
            );
        }
    }

    #[test]
    fn the_longest_log_leads_without_its_start_if_the_others_can_keep_theirs() {
        let trimmed = |start, end| LogSummary {
            start: 0,
            holes: LogSummary::missing_start(start),
            ..log(&[(1, start)], end)
        };
        let whole = |end| log(&[(0, 0), (1, 10)], end);
        assert_eq!(after_power_cut([whole(90), trimmed(40, 100), whole(40)]), 2);
        assert_eq!(after_power_cut([trimmed(20, 90), trimmed(40, 100), whole(95)]), 2);
        assert_eq!(after_power_cut([trimmed(40, 100), whole(100), whole(90)]), 2);
        let holed = LogSummary {
            holes: 50..60,
            ..whole(100)
        };
        // It ends before the leader starts, has not reached the leader's epoch, or has to copy the leader's log.
        for other in [whole(39), log(&[(0, 0)], 90), holed] {
            let logs = [other, trimmed(40, 100), whole(90)];
            let statuses = logs.each_ref().map(ReplicaLogStatus::Log);
            assert_eq!(elect(&[], statuses, ElectionWait::ForAll, false), None);
            assert_eq!(
                elect(&[], statuses, ElectionWait::ForAll, true),
                Some((2, LeaderKind::Unclean))
            );
        }
    }

    #[test]
    fn a_replica_that_has_missed_a_deletion_does_not_lead() {
        let stale = || log(&[(0, 0)], 100);
        assert_eq!(after_power_cut([stale(), log(&[(0, 60)], 100), stale()]), 2);
        assert_eq!(after_power_cut([stale(), stale(), log(&[], 100)]), 3);
    }

    #[test]
    fn without_an_eligible_replica_all_are_awaited_unless_a_person_allows_otherwise() {
        let (short, long) = (log(&[(0, 0)], 10), log(&[(0, 0)], 20));
        for third in [ReplicaLogStatus::Absent, ReplicaLogStatus::Unavailable] {
            let statuses = [ReplicaLogStatus::Log(&short), ReplicaLogStatus::Log(&long), third];
            assert_eq!(elect(&[], statuses, ElectionWait::ForAll, false), None);
            assert_eq!(elect(&[3], statuses, ElectionWait::ForAll, false), None);
            assert_eq!(
                elect(&[3], statuses, ElectionWait::Briefly, true),
                Some((2, LeaderKind::Unclean))
            );
        }
        let statuses = [
            ReplicaLogStatus::Log(&short),
            ReplicaLogStatus::Awaited,
            ReplicaLogStatus::Absent,
        ];
        assert_eq!(elect(&[], statuses, ElectionWait::ForAbsent, true), None);
    }

    #[test]
    fn an_eligible_replica_that_has_restarted_is_compared_with_the_others() {
        let (short, long) = (log(&[(0, 0)], 10), log(&[(0, 0)], 20));
        let statuses = [
            ReplicaLogStatus::Log(&short),
            ReplicaLogStatus::Log(&long),
            ReplicaLogStatus::Absent,
        ];
        assert_eq!(elect(&[1], statuses, ElectionWait::Briefly, false), None);
        assert_eq!(
            elect(&[1], statuses, ElectionWait::ForAbsent, false),
            Some((2, LeaderKind::BeyondEligible))
        );
        assert_eq!(
            elect(&[1, 2], statuses, ElectionWait::ForAbsent, false),
            Some((2, LeaderKind::Eligible))
        );
        let diverged = log(&[(0, 0), (1, 5)], 20);
        let statuses = [
            ReplicaLogStatus::Log(&short),
            ReplicaLogStatus::Log(&diverged),
            ReplicaLogStatus::Unavailable,
        ];
        assert_eq!(
            elect(&[1], statuses, ElectionWait::Briefly, false),
            Some((1, LeaderKind::Eligible))
        );
        let running = LogSummary {
            is_proven: true,
            ..short
        };
        let statuses = [
            ReplicaLogStatus::Log(&running),
            ReplicaLogStatus::Awaited,
            ReplicaLogStatus::Absent,
        ];
        assert_eq!(
            elect(&[1], statuses, ElectionWait::Briefly, false),
            Some((1, LeaderKind::Eligible))
        );
    }
}
