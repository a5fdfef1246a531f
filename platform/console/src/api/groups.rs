//! Consumer groups: the list, members and lag of one group, and resetting its offsets.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Extension;
use axum::extract::{Json, Path, Query};
use klamm_client::admin::{GroupListing, OffsetTarget, QueueLimit, QueueStatus, TimeSpec};
use klamm_client::{Admin, Error, is_internal_group};
use klamm_monitoring::lag::{
    GroupProgress, LeaderTimeouts, PartitionProgress, ages_s, group_progress, lag_causes, progress_in_topic,
};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::dates;
use super::live_brokers::{LiveBrokers, TIMEOUT};
use super::markers::{MarkerCache, MarkerOffsets};
use super::page::Page;
use crate::access::Visitor;
use crate::failure::ApiError;

/// The lag of many groups is read in rounds of this many, which bounds its memory. Each group costs up to four requests.
const GROUPS_PER_ROUND: usize = 500;

/// No round begins after this time. The response then says that it lacks groups.
const ROUNDS_WITHIN: Duration = Duration::from_secs(15);

/// How long the records for the lag in seconds may take.
const AGES_WITHIN: Duration = Duration::from_secs(2);

const TIMEOUTS: LeaderTimeouts = LeaderTimeouts::new(TIMEOUT, Duration::from_millis(500));

/// Groups whose members share records (KIP-932).
const SHARE: &str = "share";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Sort {
    #[default]
    Name,
    /// The largest first.
    Lag,
}

/// The parameters of the list besides the page.
#[derive(Debug, Deserialize)]
pub(crate) struct ListParams {
    #[serde(default)]
    sort: Sort,
    /// Whether to include internal groups. The default includes them.
    internal: Option<bool>,
}

pub(crate) async fn list(
    visitor: Visitor,
    Extension(markers): Extension<MarkerCache>,
    Query(page): Query<Page>,
    Query(params): Query<ListParams>,
) -> Result<Json<Value>, ApiError> {
    let live_brokers = LiveBrokers::of(&visitor.admin).await?;
    let (mut groups, has_all) = live_brokers.groups().await?;
    groups.retain(|group| page.has(&group.group));
    let is_internal = |group: &GroupListing| is_internal_group(&group.group);
    let internal_count = groups.iter().filter(|group| is_internal(group)).count();
    if params.internal == Some(false) {
        groups.retain(|group| !is_internal(group));
    }
    let count = groups.len();
    if params.sort == Sort::Name {
        groups = page.of(groups).collect();
    }
    let mut lags = lag_sums(&visitor.admin, &markers, &groups, None).await?;
    lags.resize_with(groups.len(), || None);
    let is_complete = has_all
        && lags
            .iter()
            .all(|lag| lag.as_ref().is_some_and(LagSum::is_complete));
    let sum: i64 = lags.iter().flatten().map(|lag| lag.records).sum();
    let mut rows: Vec<_> = groups.into_iter().zip(lags).collect();
    if params.sort == Sort::Lag {
        rows.sort_by_key(|(_, lag)| Reverse(lag.as_ref().map(|lag| lag.records)));
        rows = page.of(rows).collect();
    }
    let rows = rows.iter().map(|(group, lag)| {
        json!({
            "group": &*group.group,
            "state": &*group.state,
            "kind": &*group.kind,
            "is_internal": is_internal(group),
            "topics": lag.iter().flat_map(|lag| &lag.topics).collect::<Vec<_>>(),
            "lag": lag.as_ref().map(|lag| lag.records),
            "is_complete": lag.as_ref().is_some_and(LagSum::is_complete),
        })
    });
    Ok(Json(json!({
        "groups": rows.collect::<Vec<_>>(),
        "count": count,
        "internal_count": internal_count,
        "rows": page.rows(),
        "lag": (params.sort == Sort::Lag).then_some(sum),
        "is_complete": is_complete,
    })))
}

/// The lag of a group in all its partitions, or in those of one topic.
pub(crate) struct LagSum {
    pub topics: BTreeSet<String>,
    pub records: i64,
    has_all_ends: bool,
    has_hidden_partitions: bool,
}

impl LagSum {
    fn of(lag: &GroupLag) -> LagSum {
        let topics = BTreeSet::from_iter(lag.partitions.iter().map(|row| &*row.topic_partition.0));
        LagSum {
            topics: topics.into_iter().map(str::to_owned).collect(),
            records: total(&lag.partitions),
            has_all_ends: is_known(&lag.partitions),
            has_hidden_partitions: lag.has_hidden_partitions,
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.has_all_ends && !self.has_hidden_partitions
    }
}

/// The lag of a group.
struct GroupLag {
    partitions: Vec<PartitionLag>,
    /// Whether it may have partitions that the visitor cannot see.
    has_hidden_partitions: bool,
}

impl GroupLag {
    fn of(progress: &GroupProgress, marked: &MarkerOffsets) -> GroupLag {
        let partitions = progress
            .partitions
            .iter()
            .map(|(topic_partition, at)| PartitionLag {
                topic_partition: topic_partition.clone(),
                records: at
                    .share_lag
                    .or_else(|| Some(marked.records(topic_partition, (at.next?, at.end?)))),
            });
        GroupLag {
            partitions: partitions.collect(),
            has_hidden_partitions: progress.has_hidden_partitions,
        }
    }

    fn is_complete(&self) -> bool {
        !self.has_hidden_partitions && is_known(&self.partitions)
    }
}

/// The lag in a partition; `None` while its end is unknown.
struct PartitionLag {
    topic_partition: TopicPartition,
    records: Option<i64>,
}

fn total(lag: &[PartitionLag]) -> i64 {
    lag.iter().filter_map(|row| row.records).sum()
}

fn is_known(lag: &[PartitionLag]) -> bool {
    lag.iter().all(|row| row.records.is_some())
}

/// The lag of each group; `None` where the visitor may not see it. The list ends early if the time runs out.
pub(crate) async fn lag_sums(
    admin: &Admin,
    markers: &MarkerCache,
    groups: &[GroupListing],
    only_topic: Option<&Str>,
) -> Result<Vec<Option<LagSum>>, Error> {
    let last_start = Instant::now() + ROUNDS_WITHIN;
    let mut sums = Vec::new();
    for round in groups.chunks(GROUPS_PER_ROUND) {
        if Instant::now() >= last_start {
            break;
        }
        let all = progress_in_topic(admin, round, only_topic, TIMEOUTS).await?;
        let marked = markers_behind(admin, markers, all.iter().flatten().collect()).await;
        for progress in all {
            sums.push(
                progress
                    .ok()
                    .map(|progress| LagSum::of(&GroupLag::of(&progress, &marked))),
            );
        }
    }
    Ok(sums)
}

/// The transaction markers that these groups have not passed. They are no records, and so no lag.
async fn markers_behind(admin: &Admin, markers: &MarkerCache, groups: Vec<&GroupProgress>) -> MarkerOffsets {
    let mut ranges = BTreeMap::new();
    for group in groups {
        for (topic_partition, at) in &group.partitions {
            if let Some((next, end)) = at.next.zip(at.end) {
                let (first, _) = ranges.entry(topic_partition.clone()).or_insert((next, end));
                *first = next.min(*first);
            }
        }
    }
    markers.within(admin.cluster(), &ranges).await
}

pub(crate) async fn show(
    visitor: Visitor,
    Extension(markers): Extension<MarkerCache>,
    Path(name): Path<String>,
) -> Result<Json<Value>, ApiError> {
    let (admin, group) = (&visitor.admin, Str::from(name));
    let described = admin.group(&group).await?;
    let described = described.ok_or_else(|| ApiError::missing(format!("there is no group {group}")))?;
    let progress = group_progress(admin, &described, TIMEOUTS).await?;
    let mut readers = BTreeMap::new();
    for member in &described.members {
        for (topic, partitions) in &member.partitions {
            let topic_partitions = partitions.iter().map(|partition| (topic.clone(), *partition));
            readers.extend(topic_partitions.map(|topic_partition| (topic_partition, &*member.member)));
        }
    }
    let lag = GroupLag::of(&progress, &markers_behind(admin, &markers, vec![&progress]).await);
    let rows: Vec<(&PartitionLag, &PartitionProgress)> =
        lag.partitions.iter().zip(progress.partitions.values()).collect();
    let waiting = rows.iter().filter(|(row, _)| row.records > Some(0));
    let waiting = waiting.filter_map(|(row, at)| Some((row.topic_partition.clone(), at.next?)));
    let ages_s = ages_s(admin.cluster(), waiting.collect(), AGES_WITHIN).await;
    let causes = lag_causes(admin.cluster(), &group, &progress, TIMEOUT).await;
    let members = described.members.iter().map(|member| {
        json!({
            "member": &*member.member,
            "instance": member.instance.as_deref(),
            "client": &*member.client_id,
            "host": &*member.host,
            "partitions": member.partitions.values().map(Vec::len).sum::<usize>(),
        })
    });
    let partitions = rows.iter().map(|(row, at)| {
        let topic_partition = &row.topic_partition;
        let queue = at.queue.as_ref();
        let cause = causes.get(topic_partition).filter(|_| row.records > Some(0));
        let age_s = queue
            .and_then(QueueStatus::due_age_s)
            .or(ages_s.get(topic_partition).copied());
        json!({
            "topic": &*topic_partition.0,
            "partition": topic_partition.1,
            "committed": at.committed,
            "end": at.end,
            "lag": row.records,
            "lag_seconds": age_s.or(row.records.filter(|lag| *lag == 0)),
            "cause": cause.map(|cause| cause.name()),
            "cause_description": cause.map(|cause| cause.description(topic_partition)),
            "advice": cause.map(|cause| cause.advice(&group, topic_partition)),
            "queue": queue.map(queue_json),
            "member": readers.get(topic_partition),
        })
    });
    let partitions: Vec<Value> = partitions.collect();
    Ok(Json(json!({
        "group": &*described.group,
        "state": &*described.state,
        "kind": &*described.kind,
        "assignor": &*described.assignor,
        "coordinator": described.coordinator,
        "members": members.collect::<Vec<_>>(),
        "partitions": partitions,
        "lag": total(&lag.partitions),
        "is_complete": lag.is_complete(),
    })))
}

fn queue_json(queue: &QueueStatus) -> Value {
    json!({
        "due": queue.due,
        "delayed": queue.delayed,
        "locked": queue.locked,
        "blocked": queue.blocked,
        "unread": queue.unread,
        "dead": queue.dead,
        "limit": queue.limit.map(QueueLimit::name),
    })
}

/// Groups with committed offsets or assigned partitions in a topic.
pub(crate) async fn of_topic(
    visitor: Visitor,
    Extension(markers): Extension<MarkerCache>,
    Path(name): Path<String>,
) -> Result<Json<Value>, ApiError> {
    let (admin, topic) = (&visitor.admin, Str::from(name));
    admin.topic(&topic).await?;
    let live_brokers = LiveBrokers::of(admin).await?;
    let (groups, has_all) = live_brokers.groups().await?;
    let lags = lag_sums(admin, &markers, &groups, Some(&topic)).await?;
    let left_out = groups.len() - lags.len();
    let is_complete = has_all && left_out == 0 && lags.iter().all(Option::is_some);
    let rows = groups.iter().zip(lags).filter_map(|(group, lag)| {
        let lag = lag.filter(|lag| !lag.topics.is_empty())?;
        Some(json!({ "group": &*group.group, "state": &*group.state, "lag": lag.records, "is_complete": lag.has_all_ends }))
    });
    let rows: Vec<Value> = rows.collect();
    Ok(Json(
        json!({ "groups": rows, "left_out": left_out, "is_complete": is_complete }),
    ))
}

/// A new position for a group: exactly one of the first three, for one partition, one topic, or all that it has read.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Reset {
    to: Option<String>,
    to_offset: Option<i64>,
    to_time: Option<Value>,
    topic: Option<String>,
    partition: Option<i32>,
}

impl Reset {
    fn target(&self) -> Result<OffsetTarget, ApiError> {
        match (self.to.as_deref(), self.to_offset, &self.to_time) {
            (Some("start"), None, None) => Ok(OffsetTarget::Time(TimeSpec::Earliest)),
            (Some("end"), None, None) => Ok(OffsetTarget::Time(TimeSpec::Latest)),
            (None, Some(offset @ 0..), None) => Ok(OffsetTarget::Offset(offset)),
            (None, None, Some(time)) => Ok(OffsetTarget::Time(TimeSpec::Since(dates::time_ms(time)?))),
            _ => {
                let message = "one of to (start or end), to_offset and to_time is required";
                Err(ApiError::bad_request(message))
            }
        }
    }
}

/// The result that a reset would have.
pub(crate) async fn plan_reset(
    visitor: Visitor,
    Path(name): Path<String>,
    Query(reset): Query<Reset>,
) -> Result<Json<Value>, ApiError> {
    let (admin, group) = (&visitor.admin, Str::from(name));
    let (before, after) = reset_offsets(admin, &group, &kind(admin, &group).await?, &reset).await?;
    Ok(reset_json(&before, &after))
}

pub(crate) async fn reset(
    visitor: Visitor,
    Path(name): Path<String>,
    Json(reset): Json<Reset>,
) -> Result<Json<Value>, ApiError> {
    let (admin, group) = (&visitor.admin, Str::from(name));
    let kind = kind(admin, &group).await?;
    let (before, after) = reset_offsets(admin, &group, &kind, &reset).await?;
    match &*kind {
        SHARE => admin.begin_share_group(&group, &after).await?,
        _ => admin.commit(&group, &after).await?,
    }
    Ok(reset_json(&before, &after))
}

type Offsets = BTreeMap<TopicPartition, i64>;

/// The kind of a group; empty if it does not exist yet.
async fn kind(admin: &Admin, group: &Str) -> Result<Str, Error> {
    let described = admin.group(group).await?;
    Ok(described.map(|described| described.kind).unwrap_or_default())
}

/// The committed offsets of a group, or the start offsets of a share group.
async fn positions(admin: &Admin, group: &Str, kind: &str) -> Result<Offsets, Error> {
    if kind == SHARE {
        let positions = admin.share_positions(group).await?.into_iter();
        return Ok(positions
            .map(|(topic_partition, at)| (topic_partition, at.start_offset))
            .collect());
    }
    let committed = admin.committed(group).await?.into_iter();
    Ok(committed
        .map(|(topic_partition, at)| (topic_partition, at.offset))
        .collect())
}

/// The offsets before and after.
async fn reset_offsets(
    admin: &Admin,
    group: &Str,
    kind: &str,
    reset: &Reset,
) -> Result<(Offsets, Offsets), ApiError> {
    let target = reset.target()?;
    let before = positions(admin, group, kind).await?;
    let topic_partitions = match &reset.topic {
        None if reset.partition.is_some() => {
            return Err(ApiError::bad_request("a partition needs a topic"));
        }
        None => admin.still_there(before.keys().cloned().collect()).await?,
        Some(topic) => {
            let name = Str::from(topic.as_str());
            let mut partitions = admin.topic(&name).await?.partitions;
            if let Some(chosen) = reset.partition {
                partitions.retain(|partition, _| *partition == chosen);
                if partitions.is_empty() {
                    return Err(ApiError::missing(format!(
                        "topic {name} has no partition {chosen}"
                    )));
                }
            }
            let topic_partition = |partition| (name.clone(), partition);
            partitions.into_keys().map(topic_partition).collect()
        }
    };
    if topic_partitions.is_empty() {
        let message = format!("group {group} has no committed offsets: specify a topic");
        return Err(ApiError::missing(message));
    }
    let after = admin.targets(&topic_partitions, target).await?;
    Ok((before, after))
}

fn reset_json(before: &Offsets, after: &Offsets) -> Json<Value> {
    let rows = after.iter().map(|(topic_partition, after)| {
        json!({ "topic": &*topic_partition.0, "partition": topic_partition.1, "before": before.get(topic_partition), "after": after })
    });
    Json(json!({ "partitions": rows.collect::<Vec<_>>() }))
}

pub(crate) async fn delete(visitor: Visitor, Path(name): Path<String>) -> Result<Json<Value>, ApiError> {
    visitor.admin.delete_group(&name.as_str().into()).await?;
    Ok(Json(json!({ "group": name })))
}
