//! Samples of the last hours, for charts without Prometheus.
//!
//! Sampling starts with the first request, and stops some time after the last one: without requests for charts, there
//! are no samples.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::request::Parts;
use axum::response::Json;
use klamm_broker::server::BrokerMetrics;
use klamm_protocol::Str;
use klamm_support::sync::lock;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::admin::Sources;

const INTERVAL: Duration = Duration::from_secs(15);

/// Three hours.
const SAMPLES_MAX: usize = 720;

/// How many groups a sample has: those with the largest lag.
const GROUPS_MAX: usize = 100;

/// Sampling stops after this time without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// The samples; clones share them.
#[derive(Clone, Default)]
pub(crate) struct History(Arc<Mutex<HistoryState>>);

#[derive(Default)]
struct HistoryState {
    samples: VecDeque<Sample>,
    /// The time and lag of each group's samples.
    lags: BTreeMap<Str, VecDeque<(i64, u64)>>,
    last_request: Option<Instant>,
    sampling: Option<JoinHandle<()>>,
}

/// Time in milliseconds since 1970; records and bytes from producers, and bytes to consumers, since the broker's
/// start; the lag of all groups, in records.
type Sample = (i64, u64, u64, u64, u64);

impl History {
    fn inner(&self) -> MutexGuard<'_, HistoryState> {
        lock(&self.0)
    }

    /// Stops sampling. Called when the admin port closes.
    pub(crate) fn stop(&self) {
        if let Some(sampling) = self.inner().sampling.take() {
            sampling.abort();
        }
    }

    /// Starts sampling, if it is not running.
    fn ensure_sampling(&self, sources: &Sources) {
        let mut inner = self.inner();
        inner.last_request = Some(Instant::now());
        if inner.sampling.as_ref().is_none_or(JoinHandle::is_finished) {
            inner.sampling = Some(tokio::spawn(sample(self.clone(), sources.clone())));
        }
    }

    /// Adds a sample; `false` when there was no request for a long time.
    fn take(&self, figures: &BrokerMetrics) -> bool {
        let mut inner = self.inner();
        let is_wanted = inner
            .last_request
            .is_some_and(|requested| requested.elapsed() < IDLE_TIMEOUT);
        if is_wanted {
            inner.take(figures);
        } else {
            // Later samples would follow after a gap, so remove the old ones.
            *inner = HistoryState::default();
        }
        is_wanted
    }
}

async fn sample(history: History, sources: Sources) {
    while history.take(&sources.cluster_figures().await) {
        sleep(INTERVAL).await;
    }
}

impl HistoryState {
    fn take(&mut self, figures: &BrokerMetrics) {
        let (now_ms, moved) = (figures.now_ms, &figures.snapshot.moved);
        let groups = figures.snapshot.groups.iter();
        let mut lags: Vec<(u64, &Str)> = groups
            .map(|group| (group.lags.iter().map(|lag| lag.records).sum(), &group.id))
            .collect();
        let all = lags.iter().map(|(lag, _)| lag).sum();
        let counts = (moved.produced_records, moved.produced_bytes, moved.fetched_bytes);
        self.samples
            .push_back((now_ms, counts.0, counts.1, counts.2, all));
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }
        lags.sort_unstable_by(|a, b| b.cmp(a));
        for (lag, group) in lags.into_iter().take(GROUPS_MAX) {
            self.lags
                .entry(group.clone())
                .or_default()
                .push_back((now_ms, lag));
        }
        let first_ms = self.samples.front().map_or(now_ms, |sample| sample.0);
        self.lags.retain(|_, lags| {
            while lags.front().is_some_and(|(at, _)| *at < first_ms) {
                lags.pop_front();
            }
            !lags.is_empty()
        });
    }
}

#[derive(Deserialize)]
pub(crate) struct HistoryQuery {
    group: Option<String>,
}

/// Responds with the samples of the whole broker, or of one group's lag.
pub(crate) async fn get_history(
    State((history, sources)): State<(History, Sources)>,
    Query(query): Query<HistoryQuery>,
    head: Parts,
) -> Json<Value> {
    history.ensure_sampling(&sources);
    let inner = history.inner();
    Json(match query.group {
        Some(group) => {
            let is_seen = sources.viewers.sees_group(&head, &group);
            let samples = inner.lags.get(&Str::from(group)).filter(|_| is_seen);
            json!({ "columns": ["time", "lag_records"], "samples": samples })
        }
        None => {
            let columns = [
                "time",
                "produced_records",
                "produced_bytes",
                "fetched_bytes",
                "lag_records",
            ];
            json!({ "columns": columns, "samples": inner.samples })
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_samples_are_kept() {
        let mut inner = HistoryState::default();
        for n in 0..SAMPLES_MAX + 10 {
            let mut figures = BrokerMetrics {
                now_ms: i64::try_from(n).unwrap(),
                ..BrokerMetrics::default()
            };
            figures.snapshot.moved.produced_records = 7;
            inner.take(&figures);
        }
        assert_eq!(inner.samples.len(), SAMPLES_MAX);
        assert_eq!(inner.samples[0], (10, 7, 0, 0, 0));
    }
}
