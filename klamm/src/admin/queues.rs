//! The metrics and problems of share groups as queues. A group's coordinator reports them, like its lag (`lag/remote`).

use klamm_monitoring::health::{Findings, Problem};
use std::fmt;

use klamm_broker::control_plane::metrics::{MetricsSnapshot, QueueMetrics};
use klamm_client::admin::{QueueLimit, QueueStatus};

use super::metrics::{MetricWriter, SERIES_MAX};

/// A count that is 0 in a healthy queue, with its metric and its problem.
struct QueueCheck {
    count: fn(&QueueStatus) -> i64,
    metric: &'static str,
    help: &'static str,
    problem: Problem,
    /// Describes the problem from the group, the count and the topic.
    describe: fn(&str, i64, &str) -> String,
}

const CHECKS: [QueueCheck; 4] = [
    QueueCheck {
        count: |status| status.expired,
        metric: "klamm_share_expired_records",
        help: "Records that were deleted before a share group finished them. It returns to 0 a day after the group has passed the last one.",
        problem: Problem::JobsExpired,
        describe: |group, count, topic| {
            format!(
                "The share group {group} has lost up to {count} jobs: they were deleted from {topic} before it finished them."
            )
        },
    },
    QueueCheck {
        count: |status| status.lost_dead_letters,
        metric: "klamm_share_lost_dead_letters",
        help: "Dead letters that their topic did not take. It returns to 0 a day after the last one.",
        problem: Problem::DeadLettersLost,
        describe: |group, count, topic| {
            format!("The share group {group} could not write {count} dead letters for {topic}.")
        },
    },
    QueueCheck {
        count: |status| status.due_after_retention,
        metric: "klamm_share_records_due_after_retention",
        help: "Delayed records that their topic's retention may delete before they are due.",
        problem: Problem::JobsDueAfterRetention,
        describe: |group, count, topic| {
            format!(
                "The share group {group} waits for {count} jobs that are due after the retention of {topic}."
            )
        },
    },
    QueueCheck {
        count: |status| status.invalid_times,
        metric: "klamm_share_invalid_times",
        help: "Records whose delivery time is ambiguous or invalid. It returns to 0 a day after the last one, unless one is still held.",
        problem: Problem::JobTimesInvalid,
        describe: |group, count, topic| {
            format!(
                "The share group {group} has found {count} jobs with an ambiguous or invalid time in {topic}."
            )
        },
    },
];

/// Reports the queues that fail a check, are at a limit or are unknown.
pub(crate) fn report_problems(snapshot: &MetricsSnapshot, found: &mut Findings) {
    let queues = &snapshot.queues;
    for check in &CHECKS {
        for queue in queues.iter().filter(|queue| (check.count)(&queue.status) > 0) {
            let what = (check.describe)(&queue.group, (check.count)(&queue.status), &queue.topic);
            found.add_about(check.problem, &queue.group, what);
        }
    }
    let limited = queues
        .iter()
        .filter_map(|queue| Some((queue, queue.status.limit?)));
    for (QueueMetrics { group, topic, .. }, limit) in limited {
        let reason = match limit {
            QueueLimit::Locks => "locked jobs keep it at share.partition.max.record.locks",
            QueueLimit::Waiting => "too many jobs wait for their time or their key",
            QueueLimit::Memory => "it has used its part of the broker's memory",
        };
        found.add_about(
            Problem::QueueAtLimit,
            group,
            format!("The share group {group} gets no later jobs from a partition of {topic}: {reason}."),
        );
    }
    for group in snapshot.unknown_queues.iter() {
        found.add_about(
            Problem::QueueUnknown,
            group,
            format!("The queue of the share group {group} is unknown, so it may lose jobs unnoticed."),
        );
    }
}

pub(crate) fn write_metrics(snapshot: &MetricsSnapshot, out: &mut MetricWriter<'_>) -> fmt::Result {
    let mut queues: Vec<&QueueMetrics> = snapshot.queues.iter().collect();
    // Queues with a problem sort first, so that the limit on series drops healthy ones.
    queues.sort_by_key(|queue| (is_healthy(&queue.status), &queue.group));
    queues.truncate(SERIES_MAX);
    let by_state = queues.iter().flat_map(|queue| {
        let [group, topic] = labels(queue);
        let status = &queue.status;
        let counts = [
            ("due", status.due),
            ("delayed", status.delayed),
            ("locked", status.locked),
            ("blocked", status.blocked),
            ("unread", status.unread),
            ("dead", status.dead),
        ];
        counts.map(|(state, count)| ([group, topic, ("state", state)], count))
    });
    let help = "Records of a share group by state: due, delayed, locked, blocked by a key, unread, and dead since the \
        start of their leader.";
    out.gauges("klamm_share_records", help, by_state)?;
    let limited = queues
        .iter()
        .map(|queue| (labels(queue), i64::from(queue.status.limit.is_some())));
    let help = "1 if a limit keeps a share group from the later records of a partition.";
    out.gauges("klamm_share_at_limit", help, limited)?;
    let unknown = snapshot
        .unknown_queues
        .iter()
        .take(SERIES_MAX)
        .map(|group| ([("group", &**group)], 1_i64));
    let help = "1 for a share group with a partition whose leader has not reported its queue for a minute.";
    out.gauges("klamm_share_queue_unknown", help, unknown)?;
    let help = "Share groups whose figures were not renewed for this scrape. They have their last known figures, or none.";
    out.gauge(
        "klamm_share_groups_unreported",
        help,
        snapshot.unreported_share_groups,
    )?;
    for check in &CHECKS {
        let counts = queues
            .iter()
            .map(|queue| (labels(queue), (check.count)(&queue.status)));
        out.gauges(check.metric, check.help, counts)?;
    }
    Ok(())
}

fn is_healthy(status: &QueueStatus) -> bool {
    status.limit.is_none() && CHECKS.iter().all(|check| (check.count)(status) == 0)
}

fn labels(queue: &QueueMetrics) -> [(&'static str, &str); 2] {
    [("group", &queue.group), ("topic", &queue.topic)]
}

#[cfg(test)]
mod tests {
    use klamm_broker::control_plane::metrics::GroupMetrics;

    use super::*;

    #[test]
    fn every_problem_of_a_queue_needs_the_right_to_names() {
        let mut snapshot = MetricsSnapshot::default();
        snapshot.groups.push(GroupMetrics {
            id: "g".into(),
            state: "Stable",
            kind: "share",
            members: 1,
            lags: Vec::new(),
        });
        let counts = [
            "expired",
            "lost.dead.letters",
            "due.after.retention",
            "invalid.times",
        ];
        for entry in counts
            .map(|name| (name, "1"))
            .into_iter()
            .chain([("limit", "locks")])
        {
            snapshot.add_share_queue(0, &"t".into(), QueueStatus::from_entries([entry]), 0);
        }
        snapshot.unknown_queues.push("g".into());
        let mut found = Findings::default();
        report_problems(&snapshot, &mut found);
        assert_eq!(found.0.len(), 6);
        assert!(
            found
                .0
                .iter()
                .all(|finding| finding.subject.as_deref() == Some("g"))
        );
        snapshot.forget_names();
        report_problems(&snapshot, &mut found);
        assert_eq!(found.0.len(), 6);
    }
}
