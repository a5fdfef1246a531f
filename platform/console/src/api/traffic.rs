//! The records of the last hour, in the whole cluster or in one topic.
//!
//! A broker counts only its own traffic, and no request of Kafka's protocol returns those counters. So the figures come
//! from offsets that are looked up by time. They are the same at every broker, and need no samples.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use axum::Extension;
use axum::extract::{Json, Query};
use klamm_client::admin::{ListedOffset, TimeSpec};
use klamm_client::is_internal_topic;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_support::clock::unix_ms;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::live_brokers::LiveBrokers;
use super::markers::MarkerCache;
use crate::access::Visitor;
use crate::failure::ApiError;

const STEPS: usize = 12;
const STEP_MS: i64 = 5 * 60_000;

/// With more partitions, or after this time, nothing is counted: each step may read an index of each partition.
const PARTITIONS_MAX: usize = 1000;
const COUNT_TIME_LIMIT: Duration = Duration::from_secs(10);

/// How many of the busiest topics are named.
const TOPICS_MAX: usize = 5;

#[derive(Debug, Deserialize)]
pub(crate) struct QueryParams {
    /// All topics but the internal ones by default.
    topic: Option<String>,
}

pub(crate) async fn show(
    visitor: Visitor,
    Extension(markers): Extension<MarkerCache>,
    Query(params): Query<QueryParams>,
) -> Result<Json<Value>, ApiError> {
    let admin = &visitor.admin;
    let live_brokers = LiveBrokers::of(admin).await?;
    let mut topic_partitions: Vec<TopicPartition> = Vec::new();
    if let Some(name) = params.topic.map(Str::from) {
        let partitions = admin.topic(&name).await?.partitions;
        topic_partitions.extend(partitions.into_keys().map(|id| (name.clone(), id)));
    } else {
        for (name, topic) in admin.topics().await? {
            if !is_internal_topic(&name) {
                topic_partitions.extend(topic.partitions.keys().map(|id| (name.clone(), *id)));
            }
        }
    }
    let now_ms = unix_ms();
    let mut times: Vec<i64> = (0..)
        .map(|back| now_ms - back * STEP_MS)
        .take(STEPS + 1)
        .collect();
    times.reverse();
    let step_offsets = match topic_partitions.len() {
        ..=PARTITIONS_MAX => timeout(
            COUNT_TIME_LIMIT,
            step_offsets(&live_brokers, &topic_partitions, &times[..STEPS]),
        )
        .await
        .ok(),
        _ => None,
    };
    let Some(step_offsets) = step_offsets else {
        return Ok(Json(
            json!({ "step_ms": STEP_MS, "samples": [], "topics": [], "is_complete": false }),
        ));
    };
    let ranges = step_offsets
        .iter()
        .map(|(topic_partition, at)| (topic_partition.clone(), (at[0], at[STEPS])));
    let marked = markers.within(admin.cluster(), &ranges.collect()).await;
    let mut samples: Vec<(i64, i64)> = times[1..].iter().map(|time| (*time, 0)).collect();
    let mut topics: BTreeMap<&Str, i64> = BTreeMap::new();
    for (topic_partition, at) in &step_offsets {
        for (step, sample) in samples.iter_mut().enumerate() {
            let records = marked.records(topic_partition, (at[step], at[step + 1]));
            sample.1 += records;
            *topics.entry(&topic_partition.0).or_default() += records;
        }
    }
    let mut topics: Vec<_> = topics.into_iter().filter(|(_, records)| *records > 0).collect();
    topics.sort_by_key(|(_, records)| Reverse(*records));
    let topics = topics.into_iter().take(TOPICS_MAX);
    let topics = topics.map(|(name, records)| json!({ "name": &**name, "records": records }));
    Ok(Json(json!({
        "step_ms": STEP_MS,
        "samples": samples,
        "topics": topics.collect::<Vec<_>>(),
        "is_complete": step_offsets.len() == topic_partitions.len(),
    })))
}

/// Each partition's first offset since each of these times, and then its end. Unreachable partitions are left out.
async fn step_offsets(
    live_brokers: &LiveBrokers<'_>,
    topic_partitions: &[TopicPartition],
    times: &[i64],
) -> BTreeMap<TopicPartition, [i64; STEPS + 1]> {
    let ends = live_brokers
        .offsets(topic_partitions, TimeSpec::Latest)
        .await
        .into_iter();
    let mut step_offsets: BTreeMap<TopicPartition, [i64; STEPS + 1]> = ends
        .filter_map(|(topic_partition, end)| Some((topic_partition, [end.offset?; STEPS + 1])))
        .collect();
    let mut firsts: BTreeMap<TopicPartition, ListedOffset> = BTreeMap::new();
    for (step, &time) in times.iter().enumerate() {
        // The previous result still applies if it found no record, or one that is late enough.
        let is_due = |topic_partition: &&TopicPartition| {
            let first = firsts.get(*topic_partition);
            first.is_none_or(|first| first.offset.is_some() && first.timestamp_ms < time)
        };
        let due: Vec<TopicPartition> = step_offsets.keys().filter(is_due).cloned().collect();
        let found = live_brokers.offsets(&due, TimeSpec::Since(time)).await;
        for lost in due
            .iter()
            .filter(|topic_partition| !found.contains_key(*topic_partition))
        {
            step_offsets.remove(lost);
        }
        firsts.extend(found);
        for (topic_partition, at) in &mut step_offsets {
            if let Some(offset) = firsts.get(topic_partition).and_then(|first| first.offset) {
                at[step] = offset.min(at[STEPS]);
            }
        }
    }
    step_offsets
}
