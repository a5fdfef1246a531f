//! `/health/in-sync`: whether any one node of the cluster may stop. For a probe of Kubernetes: whether this broker belongs in a
//! Service.
//!
//! A probe says so by a parameter. Stored manifests may lack it, and all their pods would leave the Service together. So the
//! kubelet's `User-Agent` counts too.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::extract::{RawQuery, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{MethodRouter, get};
use klamm_broker::cluster_state;
use klamm_broker::control_plane::metrics::{DirState, MetricsSnapshot};
use klamm_broker::server::Observer;
use klamm_client::admin::Departure;
use klamm_monitoring::health::Problem;
use klamm_support::clock::unix_ms;
use serde_json::json;
use tokio::time::Instant;

use super::replicas::topics_without_spare;
use super::silences;
use super::voters::VoterWatch;

/// Whether the broker has got through its start.
#[derive(Clone, Default)]
struct StartLatch(Arc<AtomicBool>);

impl StartLatch {
    /// A broker is ready once it has caught up, so that a drain waits for it. With a full disk it may never catch up,
    /// and clients must reach it to delete topics. Falling behind later changes nothing: it still leads and serves.
    fn is_ready(&self, snapshot: &MetricsSnapshot) -> bool {
        if !snapshot.is_registered {
            return false;
        }
        if partitions_behind(snapshot) == 0 || snapshot.dirs.iter().any(|dir| dir.state == DirState::Full) {
            self.0.store(true, Ordering::Relaxed);
        }
        self.0.load(Ordering::Relaxed)
    }
}

fn partitions_behind(snapshot: &MetricsSnapshot) -> usize {
    snapshot.topics.iter().map(|topic| topic.behind).sum()
}

/// The handler of `/health/in-sync`.
pub(crate) fn in_sync<S>(observer: Observer, voters: VoterWatch) -> MethodRouter<S> {
    get(get_in_sync).with_state((observer, voters, StartLatch::default()))
}

async fn get_in_sync(
    State((observer, voters, latch)): State<(Observer, VoterWatch, StartLatch)>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    let snapshot = observer.figures().await.snapshot;
    let is_ready = latch.is_ready(&snapshot);
    let agent = headers.get(header::USER_AGENT);
    let is_probe = query.as_deref() == Some("probe=readiness")
        || agent.is_some_and(|agent| agent.as_bytes().starts_with(b"kube-probe/"));
    let mut response =
        json!({ "registered": snapshot.is_registered, "partitions_behind": partitions_behind(&snapshot) });
    let mut succeeds = is_ready;
    if !is_probe {
        let refusal = match snapshot.is_registered {
            true => stop_refusal(&observer, &voters).await,
            false => Some("this node has not joined its cluster".to_owned()),
        };
        succeeds = refusal.is_none();
        if let Some(reason) = refusal {
            response["reason"] = reason.into();
        }
    }
    let status = match succeeds {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, Json(response)).into_response()
}

/// Why no node may stop now.
async fn stop_refusal(observer: &Observer, voters: &VoterWatch) -> Option<String> {
    let asked = Instant::now();
    let voters = voters.call().await;
    let (config, image) = (observer.standing().0, observer.image());
    let state = cluster_state(&config, &image, voters, asked.elapsed());
    if let Err(refusal) = state.check(Departure::Stop) {
        return Some(refusal.to_string());
    }
    let name = Problem::NoReplicaToSpare.name();
    let silences = silences(&image, unix_ms());
    let mut topics = topics_without_spare(&config, &image);
    topics.retain(|topic| !silences.iter().any(|silence| silence.covers(name, Some(topic))));
    // This path asks for no login, so it names no topic.
    (!topics.is_empty()).then(|| {
        format!(
            "{} topics need all their replicas for min.insync.replicas, so any stop makes them refuse writes. `klamm cluster` names \
             them. Lower that setting, or accept it with `klamm cluster silence {name} --for 1h`",
            topics.len()
        )
    })
}

#[cfg(test)]
mod tests {
    use klamm_broker::control_plane::metrics::{LogDirMetrics, TopicMetrics};
    use klamm_broker::server::BrokerMetrics;

    use super::*;

    fn snapshot(is_registered: bool, behind: usize, state: DirState) -> MetricsSnapshot {
        let mut snapshot = BrokerMetrics::default().snapshot;
        snapshot.is_registered = is_registered;
        snapshot.topics = vec![TopicMetrics {
            behind,
            ..TopicMetrics::default()
        }];
        snapshot.dirs = vec![LogDirMetrics {
            path: "/data".into(),
            state,
            partitions: 1,
            space: None,
        }];
        snapshot
    }

    #[test]
    fn a_broker_is_ready_from_its_catching_up_for_as_long_as_it_is_registered() {
        let latch = StartLatch::default();
        let states = [(false, 0), (true, 2), (true, 0), (true, 2), (false, 2), (true, 2)];
        let ready = states
            .map(|(is_registered, behind)| latch.is_ready(&snapshot(is_registered, behind, DirState::Good)));
        assert_eq!(ready, [false, false, true, true, false, true]);
    }

    #[test]
    fn a_broker_with_a_full_disk_is_ready_without_catching_up() {
        let latch = StartLatch::default();
        assert!(!latch.is_ready(&snapshot(false, 2, DirState::Full)));
        assert!(latch.is_ready(&snapshot(true, 2, DirState::Full)));
        assert!(latch.is_ready(&snapshot(true, 2, DirState::Good)));
    }
}
