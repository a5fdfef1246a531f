//! `klamm group lag`: of one group by partition, or of all groups.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_client::Admin;
use klamm_client::admin::{GroupDescription, GroupListing, QueueStatus};
use klamm_client::record_times::LogPosition;
use klamm_monitoring::lag::{
    GroupProgress, LagCause, LeaderTimeouts, PartitionProgress, ages_at_positions_s, group_progress,
    lag_causes, progress_of_groups, unnamed_lag_causes,
};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::group::{SHARE, listed_groups};
use super::group_queue::COUNTS_WITHIN;
use super::report::in_words;
use super::unseen::{RESPONSE_TIMEOUT, Unseen};
use super::{Failure, Format, Table};

/// How long the records for the lag in seconds may take, for all groups together.
const AGES_WITHIN: Duration = Duration::from_secs(10);

const TIMEOUTS: LeaderTimeouts = LeaderTimeouts::new(RESPONSE_TIMEOUT, COUNTS_WITHIN);

/// For how many groups the causes are requested at once.
const GROUPS_AT_ONCE: usize = 32;

/// For how many partitions the cause is explained below the table.
const EXPLAINED_MAX: usize = 5;

const UNDATED_REASONS: &str =
    "their oldest record has no timestamp, you may not read it, or it did not come in time";

const HIDDEN_TOPICS: &str = "you may not see all of its topics, or its members could not be described";

/// Shows a group's lag in each partition. Fails after that if a lag is unknown.
pub(crate) async fn show_group(
    admin: &Admin,
    group: &GroupDescription,
    format: Format,
) -> Result<(), Failure> {
    let progress = group_progress(admin, group, TIMEOUTS).await?;
    let ages_s = read_ages_s(admin, vec![&progress]).await;
    let causes = lag_causes(admin.cluster(), &group.group, &progress, RESPONSE_TIMEOUT).await;
    let readers = readers(group);
    let mut table = Table::new(&[
        "topic",
        "partition",
        "committed",
        "end",
        "lag",
        "lag_seconds",
        "client",
        "cause",
    ]);
    for (topic_partition @ (topic, partition), at) in &progress.partitions {
        table.row([
            json!(&**topic),
            json!(partition),
            json!(at.committed),
            json!(at.end),
            json!(at.lag()),
            json!(lag_seconds(topic_partition, at, &ages_s)),
            json!(readers.get(topic_partition).map(|clients| clients.join(","))),
            json!(causes.get(topic_partition).map(LagCause::name)),
        ]);
    }
    table.show(format)?;
    if format == Format::Table {
        explain(&group.group, &causes);
    }
    let partitions = progress.partitions.iter();
    let undated =
        partitions.filter(|(key, at)| at.lag().is_some() && lag_seconds(key, at, &ages_s).is_none());
    if let count @ 1.. = undated.count() {
        eprintln!("warning: partitions without a lag in seconds: {count}\n{UNDATED_REASONS}");
    }
    let mut unseen = Unseen::default();
    if progress.has_hidden_partitions {
        unseen.add(lag_of(&group.group), HIDDEN_TOPICS);
    }
    // A share group has no position in a partition before its first fetch there.
    let lacks_offset =
        |at: &PartitionProgress| at.end.is_none() || (at.next.is_none() && &*group.kind != SHARE);
    let missing = progress.partitions.iter().filter(|(_, at)| lacks_offset(at));
    unseen
        .add_partitions(admin, missing.map(|(key, _)| key.clone()).collect())
        .await;
    unseen.check()
}

/// Shows the lag of each group, the largest first. Fails after that if a lag is not whole.
pub(crate) async fn show_all(admin: &Admin, format: Format) -> Result<(), Failure> {
    let mut unseen = Unseen::default();
    let groups = listed_groups(admin, &mut unseen).await?;
    let all = progress_of_groups(admin, &groups, TIMEOUTS).await?;
    let mut missing = BTreeSet::new();
    for (group, progress) in groups.iter().zip(&all) {
        match progress {
            Err(error) => unseen.add(lag_of(&group.group), error),
            Ok(progress) if progress.is_complete() => {}
            Ok(progress) => {
                unseen.add(
                    lag_of(&group.group),
                    "it is incomplete; `klamm group lag GROUP` shows what is missing",
                );
                let without_end = progress.partitions.iter().filter(|(_, at)| at.end.is_none());
                missing.extend(without_end.map(|(key, _)| key.clone()));
            }
        }
    }
    let mut rows = Vec::from_iter(
        groups
            .iter()
            .zip(all.iter().map(|progress| progress.as_ref().ok())),
    );
    rows.sort_by_cached_key(|(_, progress)| Reverse(progress.map(total)));
    let complete = rows.iter().filter_map(|(_, progress)| *progress);
    let complete: Vec<&GroupProgress> = complete.filter(|progress| progress.is_complete()).collect();
    let ages_s = read_ages_s(admin, complete).await;
    let causes = main_causes(admin, &rows).await;
    let mut undated = 0;
    let mut table = Table::with_sum(
        &["group", "state", "topics", "lag", "lag_seconds", "cause"],
        "lag",
    );
    for (group, progress) in rows {
        let partitions = progress.iter().flat_map(|progress| progress.partitions.keys());
        let topics: BTreeSet<&str> = partitions.map(|(topic, _)| &**topic).collect();
        let mut oldest_s = None;
        if let Some(progress) = progress.filter(|progress| progress.is_complete()) {
            oldest_s = oldest_seconds(progress, &ages_s);
            undated += usize::from(oldest_s.is_none());
        }
        let row = [
            json!(&*group.group),
            json!(&*group.state),
            json!(topics),
            json!(progress.map(total)),
            json!(oldest_s),
            json!(causes.get(&group.group).map(LagCause::name)),
        ];
        table.row_with_sum(row, progress.is_some_and(GroupProgress::is_complete));
    }
    table.show(format)?;
    if undated > 0 {
        eprintln!("warning: groups without a lag in seconds: {undated}\n{UNDATED_REASONS}");
    }
    unseen.add_partitions(admin, missing).await;
    unseen.check()
}

/// Says on standard error what each cause means, and what to do.
fn explain(group: &str, causes: &BTreeMap<TopicPartition, LagCause>) {
    let mut sorted = Vec::from_iter(causes);
    sorted.sort_by_key(|(_, cause)| *cause);
    let mut lines = Vec::from_iter(sorted.into_iter().map(|(partition, cause)| {
        format!(
            "{}: {} {}",
            cause.name(),
            cause.description(partition),
            cause.advice(group, partition)
        )
    }));
    lines.dedup();
    for line in lines.into_iter().take(EXPLAINED_MAX) {
        eprintln!("klamm: note: {}", in_words(&line.into()));
    }
}

/// The cause that explains most of each group's lag, as far as the coordinators tell in time.
async fn main_causes(
    admin: &Admin,
    groups: &[(&GroupListing, Option<&GroupProgress>)],
) -> BTreeMap<Str, LagCause> {
    let deadline = Instant::now() + RESPONSE_TIMEOUT;
    let mut found = BTreeMap::new();
    for round in groups.chunks(GROUPS_AT_ONCE) {
        let time_limit = deadline.saturating_duration_since(Instant::now());
        let mut requests = JoinSet::new();
        for (group, progress) in round {
            let Some(progress) = progress.filter(|_| !time_limit.is_zero()).cloned() else {
                continue;
            };
            let cluster = admin.cluster().clone();
            let id = group.group.clone();
            requests.spawn(async move {
                let causes = unnamed_lag_causes(&cluster, &id, &progress, time_limit).await;
                Some((id, causes.into_values().min()?))
            });
        }
        found.extend(requests.join_all().await.into_iter().flatten());
    }
    found
}

fn lag_of(group: &str) -> String {
    format!("the lag of group {}", group.escape_debug())
}

/// The sum of the lags that are known.
fn total(progress: &GroupProgress) -> i64 {
    progress
        .partitions
        .values()
        .filter_map(PartitionProgress::lag)
        .sum()
}

/// The ages of records, in seconds.
type RecordAges = BTreeMap<LogPosition, i64>;

/// Reads the next records of all these groups together, so that each leader gets a few large requests.
async fn read_ages_s(admin: &Admin, groups: Vec<&GroupProgress>) -> RecordAges {
    let mut positions = Vec::new();
    for (topic_partition, at) in groups.iter().flat_map(|group| &group.partitions) {
        if counted_seconds(at).is_none() && at.end.is_some() {
            positions.extend(
                at.next
                    .map(|next| LogPosition::new(topic_partition.clone(), next)),
            );
        }
    }
    ages_at_positions_s(admin.cluster(), positions, AGES_WITHIN).await
}

/// The lag in seconds, where it needs no record.
fn counted_seconds(at: &PartitionProgress) -> Option<i64> {
    let due_age_s = at.queue.as_ref().and_then(QueueStatus::due_age_s);
    at.lag().filter(|lag| *lag == 0).or(due_age_s)
}

/// The age of a partition's next record, if it is known.
fn lag_seconds(topic_partition: &TopicPartition, at: &PartitionProgress, ages_s: &RecordAges) -> Option<i64> {
    counted_seconds(at).or_else(|| {
        ages_s
            .get(&LogPosition::new(topic_partition.clone(), at.next?))
            .copied()
    })
}

/// The largest of those ages, if all are known.
fn oldest_seconds(progress: &GroupProgress, ages_s: &RecordAges) -> Option<i64> {
    let mut partitions = progress.partitions.iter();
    partitions.try_fold(0, |oldest_s: i64, (key, at)| {
        Some(oldest_s.max(lag_seconds(key, at, ages_s)?))
    })
}

/// The client ids that read each partition. Only a share group has several.
fn readers(group: &GroupDescription) -> BTreeMap<TopicPartition, Vec<&str>> {
    let mut readers: BTreeMap<TopicPartition, Vec<&str>> = BTreeMap::new();
    for member in &group.members {
        for (topic, partitions) in &member.partitions {
            for partition in partitions {
                let clients = readers.entry((topic.clone(), *partition)).or_default();
                if !clients.contains(&&*member.client_id) {
                    clients.push(&member.client_id);
                }
            }
        }
    }
    readers
}
