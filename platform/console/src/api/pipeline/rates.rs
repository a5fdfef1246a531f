//! The records per second that some topics have got in about the last minute, on all brokers.
//!
//! The rate is the growth of the end offsets, which [`RateSamples`] remembers between requests. Before there is a sample
//! that old, the records' timestamps tell where a partition ended a minute ago. They cannot serve for longer, because a
//! query or a connector that works through a backlog writes records with old timestamps.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use axum::Extension;
use axum::extract::{Json, Query};
use klamm_client::admin::TimeSpec;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{Str, Uuid};
use klamm_support::clock::unix_ms;
use klamm_support::sync::lock;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::access::Visitor;
use crate::api::live_brokers::LiveBrokers;
use crate::api::markers::MarkerCache;
use crate::failure::ApiError;

const WINDOW_MS: i64 = 60_000;

/// A partition gets a sample at most this often, and loses all of them if it gets none for two windows.
const SAMPLE_INTERVAL_MS: i64 = 10_000;
const SAMPLE_AGE_MAX_MS: i64 = 2 * WINDOW_MS;

/// The topics and the partitions of one request. Further partitions make their topics' rates incomplete.
const TOPICS_MAX: usize = 100;
const PARTITIONS_MAX: usize = 5000;

/// The samples are cleared when more partitions have some.
const SAMPLED_PARTITIONS_MAX: usize = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct EndSample {
    time_ms: i64,
    offset: i64,
}

/// The recent end offsets of partitions, by topic id and partition, the oldest first. Clones share them. A visitor gets
/// a rate only for a partition whose end the brokers have told that visitor.
#[derive(Clone, Default)]
pub(crate) struct RateSamples(Arc<Mutex<SamplesByPartition>>);

type SamplesByPartition = BTreeMap<(Uuid, i32), VecDeque<EndSample>>;

#[derive(Debug, Deserialize)]
pub(crate) struct RateParams {
    /// Names, separated by commas.
    #[serde(default)]
    topics: String,
}

pub(crate) async fn show(
    visitor: Visitor,
    Extension(markers): Extension<MarkerCache>,
    Extension(samples): Extension<RateSamples>,
    Query(params): Query<RateParams>,
) -> Result<Json<Value>, ApiError> {
    let names: BTreeSet<&str> = params.topics.split(',').filter(|name| !name.is_empty()).collect();
    if names.len() > TOPICS_MAX {
        return Err(ApiError::bad_request(format!(
            "at most {TOPICS_MAX} topics are measured at once"
        )));
    }
    let names: Vec<Str> = names.into_iter().map(Str::from).collect();
    let cluster = visitor.admin.cluster();
    let live_brokers = LiveBrokers::of(&visitor.admin).await?;
    let metadata = cluster.refresh(Some(&names), false).await?;
    let mut topics = BTreeMap::new();
    let mut topic_partitions: Vec<TopicPartition> = Vec::new();
    for name in &names {
        if let Some(topic) = metadata.topics.get(name).filter(|topic| topic.error.is_none()) {
            topic_partitions.extend(topic.partitions.keys().map(|id| (name.clone(), *id)));
            topics.insert(name.clone(), Arc::clone(topic));
        }
    }
    topic_partitions.truncate(PARTITIONS_MAX);

    let now_ms = unix_ms();
    let since = TimeSpec::Since(now_ms - WINDOW_MS);
    let firsts = live_brokers.offsets(&topic_partitions, since).await;
    let ends = live_brokers.offsets(&topic_partitions, TimeSpec::Latest).await;
    let (mut ranges, mut spans_ms) = (BTreeMap::new(), BTreeMap::new());
    for (topic_partition, end) in ends {
        let (name, partition) = &topic_partition;
        let (Some(topic), Some(first), Some(end)) =
            (topics.get(name), firsts.get(&topic_partition), end.offset)
        else {
            continue;
        };
        let now = EndSample {
            time_ms: now_ms,
            offset: end,
        };
        let start = samples.window_start((topic.id, *partition), now, first.offset.unwrap_or(end));
        spans_ms.insert(topic_partition.clone(), now_ms - start.time_ms);
        ranges.insert(topic_partition, (start.offset, end));
    }
    let marked = markers.within(cluster, &ranges).await;
    let rows = topics.iter().map(|(name, topic)| {
        let rate = |partition: &i32| {
            let topic_partition = (name.clone(), *partition);
            let records = marked.records(&topic_partition, *ranges.get(&topic_partition)?);
            Some(records as f64 * 1000.0 / *spans_ms.get(&topic_partition)? as f64)
        };
        let rates: Vec<f64> = topic.partitions.keys().filter_map(rate).collect();
        json!({
            "name": &**name,
            "records_per_second": rates.iter().fold(0.0, |sum, rate| sum + rate),
            "is_complete": rates.len() == topic.partitions.len(),
        })
    });
    Ok(Json(json!({ "topics": rows.collect::<Vec<_>>() })))
}

impl RateSamples {
    /// Notes a partition's end, and returns an end that is at least a window older. `first_recent` is the first offset
    /// with a timestamp in the window.
    fn window_start(&self, partition: (Uuid, i32), now: EndSample, first_recent: i64) -> EndSample {
        let mut all = lock(&self.0);
        if all.len() > SAMPLED_PARTITIONS_MAX {
            all.clear();
        }
        let samples = all.entry(partition).or_default();
        let age_ms = |sample: &EndSample| now.time_ms - sample.time_ms;
        while samples.get(1).is_some_and(|next| age_ms(next) >= WINDOW_MS) {
            samples.pop_front();
        }
        // A start that is too young or too high is from before the clock was set back, or the log was truncated.
        let is_usable = |start: &EndSample| {
            (WINDOW_MS..=SAMPLE_AGE_MAX_MS).contains(&age_ms(start)) && start.offset <= now.offset
        };
        let start = samples.front().copied().filter(is_usable).unwrap_or_else(|| {
            let by_timestamps = EndSample {
                time_ms: now.time_ms - WINDOW_MS,
                offset: first_recent.min(now.offset),
            };
            *samples = VecDeque::from([by_timestamps]);
            by_timestamps
        });
        if samples
            .back()
            .is_some_and(|last| age_ms(last) >= SAMPLE_INTERVAL_MS)
        {
            samples.push_back(now);
        }
        start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_tell_the_start_only_until_a_sample_does() {
        let samples = RateSamples::default();
        let start = |time_s: i64, offset, first_recent| {
            let time_ms = time_s * 1000;
            let start =
                samples.window_start((Uuid::default(), 0), EndSample { time_ms, offset }, first_recent);
            (start.time_ms / 1000, start.offset)
        };
        assert_eq!(start(100, 50, 20), (40, 20));
        // These records have old timestamps, and count all the same.
        assert_eq!(start(130, 500, 500), (40, 20));
        assert_eq!(start(165, 900, 900), (100, 50));
        assert_eq!(start(195, 900, 900), (130, 500));
        // The samples are too old, and then the log is truncated.
        assert_eq!(start(1000, 990, 950), (940, 950));
        assert_eq!(start(1005, 700, 700), (945, 700));
    }
}
