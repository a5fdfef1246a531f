//! This broker's traffic in the last hours, in total and by topic, for charts without Prometheus.
//!
//! Sampling starts with the process, because operators open a chart only after something has happened. It reads only
//! this broker's counters. `history` also queries other brokers, and so starts with its first request.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::request::Parts;
use axum::response::Json;
use klamm_broker::server::{BrokerMetrics, Observer};
use klamm_protocol::Str;
use klamm_support::clock::unix_ms;
use klamm_support::sync::lock;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::admin::Sources;

const INTERVAL: Duration = Duration::from_secs(15);

/// Three hours.
const SAMPLES_MAX: usize = 720;

/// How many topics have samples: those with the most bytes.
const TOPICS_MAX: usize = 100;

/// The samples; clones share them. Sampling ends with the last clone.
#[derive(Clone)]
pub(crate) struct Traffic(Arc<TrafficState>);

struct TrafficState {
    samples: Mutex<Samples>,
    sampling: JoinHandle<()>,
}

impl Drop for TrafficState {
    fn drop(&mut self) {
        self.sampling.abort();
    }
}

#[derive(Default)]
struct Samples {
    all: VecDeque<Sample>,
    topics: BTreeMap<Str, VecDeque<Sample>>,
}

/// Time in milliseconds since 1970; records and bytes from producers, and bytes to consumers, since the broker's start.
type Sample = (i64, u64, u64, u64);

impl Traffic {
    pub(crate) fn start(observer: Observer) -> Traffic {
        let mut samples = Samples::default();
        samples.all.push_back((unix_ms(), 0, 0, 0));
        Traffic(Arc::new_cyclic(|shared| TrafficState {
            samples: Mutex::new(samples),
            sampling: tokio::spawn(sample(shared.clone(), observer)),
        }))
    }
}

async fn sample(shared: Weak<TrafficState>, observer: Observer) {
    loop {
        sleep(INTERVAL).await;
        let figures = observer.figures().await;
        let Some(shared) = shared.upgrade() else { return };
        lock(&shared.samples).take(&figures);
    }
}

/// The present sample of the broker, or of a topic.
fn present(figures: &BrokerMetrics, topic: Option<&str>) -> Sample {
    let moved = match topic {
        None => figures.snapshot.moved,
        Some(name) => {
            let topic = figures.snapshot.topics.iter().find(|topic| &*topic.name == name);
            topic.map(|topic| topic.moved).unwrap_or_default()
        }
    };
    (
        figures.now_ms,
        moved.produced_records,
        moved.produced_bytes,
        moved.fetched_bytes,
    )
}

fn push(samples: &mut VecDeque<Sample>, sample: Sample) {
    if samples.len() == SAMPLES_MAX {
        samples.pop_front();
    }
    samples.push_back(sample);
}

impl Samples {
    fn take(&mut self, figures: &BrokerMetrics) {
        let topics = figures.snapshot.topics.iter();
        let topics = topics.map(|topic| (topic.moved.produced_bytes + topic.moved.fetched_bytes, topic));
        let mut busy: Vec<_> = topics.filter(|(bytes, _)| *bytes > 0).collect();
        busy.sort_by_key(|(bytes, _)| Reverse(*bytes));
        let idle = self.idle();
        let mut before = std::mem::take(&mut self.topics);
        for (_, topic) in busy.into_iter().take(TOPICS_MAX) {
            let mut samples = before.remove(&topic.name).unwrap_or_else(|| idle.clone());
            let moved = topic.moved;
            push(
                &mut samples,
                (
                    figures.now_ms,
                    moved.produced_records,
                    moved.produced_bytes,
                    moved.fetched_bytes,
                ),
            );
            self.topics.insert(topic.name.clone(), samples);
        }
        push(&mut self.all, present(figures, None));
    }

    /// The history of a topic that has no samples: it had no traffic, unless it was beyond the limit of topics.
    fn idle(&self) -> VecDeque<Sample> {
        let last = self.all.back().filter(|_| self.topics.len() < TOPICS_MAX);
        last.map(|last| (last.0, 0, 0, 0)).into_iter().collect()
    }

    fn of(&self, topic: Option<&str>) -> VecDeque<Sample> {
        let Some(name) = topic else {
            return self.all.clone();
        };
        let samples = self.topics.get(&Str::from(name));
        samples.cloned().unwrap_or_else(|| self.idle())
    }
}

#[derive(Deserialize)]
pub(crate) struct TrafficQuery {
    topic: Option<String>,
}

/// Responds with the samples of the whole broker or of one topic, followed by the current values.
pub(crate) async fn get_traffic(
    State((traffic, sources)): State<(Traffic, Sources)>,
    Query(query): Query<TrafficQuery>,
    head: Parts,
) -> Json<Value> {
    let topic = query.topic.as_deref();
    let present = present(&sources.observer.figures().await, topic);
    let mut samples = lock(&traffic.0.samples).of(topic);
    // A rate over a very short interval would be noise.
    if samples.len() > 1 && samples.back().is_some_and(|last| present.0 - last.0 < 5000) {
        samples.pop_back();
    }
    samples.push_back(present);
    let is_seen = topic.is_none_or(|topic| sources.viewers.sees_topic(&head, topic));
    let columns = ["time", "produced_records", "produced_bytes", "fetched_bytes"];
    Json(json!({ "columns": columns, "samples": is_seen.then_some(samples) }))
}

#[cfg(test)]
mod tests {
    use klamm_broker::control_plane::metrics::TopicMetrics;

    use super::*;

    #[test]
    fn a_topic_begins_at_zero_and_only_the_last_samples_are_kept() {
        let mut samples = Samples::default();
        let mut figures = BrokerMetrics::default();
        figures.snapshot.topics = vec![TopicMetrics {
            name: "t".into(),
            ..TopicMetrics::default()
        }];
        samples.take(&figures);
        figures.now_ms = 15;
        figures.snapshot.topics[0].moved.produced_bytes = 7;
        samples.take(&figures);
        assert_eq!(samples.of(Some("t")), [(0, 0, 0, 0), (15, 0, 7, 0)]);
        assert_eq!(samples.of(Some("other")), [(15, 0, 0, 0)]);
        for _ in 0..SAMPLES_MAX {
            samples.take(&figures);
        }
        assert_eq!(
            [None, Some("t")].map(|topic| samples.of(topic).len()),
            [SAMPLES_MAX; 2]
        );
    }
}
