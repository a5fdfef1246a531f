//! When a group counts as behind, for the health and for the metrics.

use klamm_broker::control_plane::metrics::{GroupLag, GroupMetrics, MetricsSnapshot};
use klamm_broker::server::BrokerMetrics;
use klamm_monitoring::health::{Findings, Problem};

use super::causes::{GroupCauses, main_cause};

/// The problem that a lag is, if any. Without a member that reads the topic, it may be meant.
pub(crate) fn problem_of(
    snapshot: &MetricsSnapshot,
    group: &GroupMetrics,
    lag: &GroupLag,
    now_ms: i64,
) -> Option<Problem> {
    let has_left =
        (snapshot.memberships.get(&group.id)).is_some_and(|members| members.left_topics.contains(&lag.topic));
    let problem = if group.members == 0 || has_left {
        Problem::ConsumersStopped
    } else {
        Problem::ConsumersBehind
    };
    (now_ms - lag.oldest_ms? > problem.limit_ms()).then_some(problem)
}

/// Whether members read the topic, and are too far behind.
pub(crate) fn is_behind(figures: &BrokerMetrics, group: &GroupMetrics, lag: &GroupLag) -> bool {
    problem_of(&figures.snapshot, group, lag, figures.now_ms) == Some(Problem::ConsumersBehind)
}

/// How many groups have such a lag.
pub(crate) fn groups_behind(figures: &BrokerMetrics) -> usize {
    let groups = figures.snapshot.groups.iter();
    groups
        .filter(|group| group.lags.iter().any(|lag| is_behind(figures, group, lag)))
        .count()
}

/// Reports each group with its worst topic, the one that is furthest behind first.
pub(crate) fn report_problems(figures: &BrokerMetrics, causes: &GroupCauses, found: &mut Findings) {
    let snapshot = &figures.snapshot;
    let groups = snapshot.groups.iter().filter(|_| !snapshot.lacks_names);
    let mut worst = Vec::from_iter(groups.filter_map(|group| {
        let lags = group.lags.iter();
        let lags = lags.filter_map(|lag| {
            Some((
                problem_of(snapshot, group, lag, figures.now_ms)?,
                lag.oldest_ms?,
                lag,
            ))
        });
        Some((
            group,
            lags.min_by_key(|(problem, written_ms, _)| (problem.definition().severity, *written_ms))?,
        ))
    }));
    worst.sort_by_key(|(_, (_, written_ms, _))| *written_ms);
    for (group, (problem, written_ms, lag)) in worst {
        let minutes = (figures.now_ms - written_ms) / 60_000;
        let details = snapshot.lag_details(group, lag);
        let bound = if details.unknown_partitions > 0 {
            "at least "
        } else {
            ""
        };
        let mut what = format!(
            "The group {} is {minutes} minutes and {bound}{} records behind in {}.",
            group.id, lag.records, lag.topic
        );
        let main = main_cause(causes, &group.id, &lag.topic);
        if let Some(main) = main {
            what += &format!(" {}", main.cause.description(&main.partition));
        }
        if let uncommitted @ 1.. = details.records_without_commit {
            what += &format!(" Partitions without a commit have {uncommitted} of them.");
        }
        if let undated @ 1.. = details.undated_partitions {
            what += &format!(" Partitions that were not read, and may be further behind: {undated}.");
        }
        let finding = found.add_about(problem, &group.id, what);
        if let Some(main) = main {
            finding.cause = Some(main.cause.name().to_owned());
            finding.advise(main.cause.advice(&group.id, &main.partition));
        }
    }
}
