//! `klamm group queue`.

use std::time::Duration;

use klamm_client::Admin;
use klamm_client::admin::{QueueLimit, QueueStatus};
use klamm_monitoring::lag::ages_s;
use klamm_protocol::Str;
use serde_json::json;

use super::{Failure, Format, Table};

/// How long the leaders may take to count the records, and then to send the oldest ones.
pub(crate) const COUNTS_WITHIN: Duration = Duration::from_secs(10);

/// Shows a share group's records by state, for each partition.
pub(crate) async fn show(admin: &Admin, group: &Str, format: Format) -> Result<(), Failure> {
    let positions = admin.share_positions(group).await?;
    let queues = admin.share_queues(group, &positions, COUNTS_WITHIN).await;
    // Where the leader gives no age, the timestamp of the record at the start offset tells it.
    let without_age = positions.iter().filter(|(topic_partition, _)| {
        queues
            .get(*topic_partition)
            .is_some_and(|queue| queue.due_age_s().is_none())
    });
    let starts =
        without_age.map(|(topic_partition, position)| (topic_partition.clone(), position.start_offset));
    let ages_s = ages_s(admin.cluster(), starts.collect(), COUNTS_WITHIN).await;
    let mut table = Table::new(&[
        "topic",
        "partition",
        "due",
        "delayed",
        "locked",
        "blocked",
        "unread",
        "dead",
        "due_seconds",
        "limit",
    ]);
    let mut total = QueueStatus::default();
    for (topic_partition @ (topic, partition), queue) in &queues {
        total.merge(*queue);
        table.row([
            json!(&**topic),
            json!(partition),
            json!(queue.due),
            json!(queue.delayed),
            json!(queue.locked),
            json!(queue.blocked),
            json!(queue.unread),
            json!(queue.dead),
            json!(queue.due_age_s().or(ages_s.get(topic_partition).copied())),
            json!(queue.limit.map(QueueLimit::name)),
        ]);
    }
    table.show(format)?;
    print_warnings(&total);
    let missing = positions
        .into_keys()
        .filter(|topic_partition| !queues.contains_key(topic_partition));
    // A group keeps its positions in deleted topics, and those partitions are not missing.
    let missing = admin.still_there(missing.collect()).await?;
    match missing.first() {
        None => Ok(()),
        Some((topic, partition)) => Err(Failure::Message(format!(
            "{} partitions are missing, such as {topic}-{partition}\ntheir leaders are down, or are not Klamm",
            missing.len()
        ))),
    }
}

fn print_warnings(total: &QueueStatus) {
    let warnings = [
        (
            total.expired,
            "jobs that were deleted before the group finished them",
        ),
        (
            total.lost_dead_letters,
            "records that the dead-letter topic rejected",
        ),
        (
            total.due_after_retention,
            "jobs that are due after their topic's retention",
        ),
        (total.invalid_times, "jobs with an ambiguous or invalid time"),
    ];
    for (count, what) in warnings.into_iter().filter(|(count, _)| *count > 0) {
        eprintln!("warning: {what}: {count}");
    }
}
