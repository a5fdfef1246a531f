//! The admin port: HTTP for operators, about the broker in this process.
//!
//! `/metrics` (`metrics`) is for Prometheus, `/health/live` and `/health/ready` are for the orchestrator and the load
//! balancer, `/health/in-sync` is for rolling restarts, `/health` (`health`) for people, `/history` (`history`) for
//! charts. No request changes anything.

mod elsewhere;
mod health;
mod history;
mod kafka_names;
mod metrics;
mod process;

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use klamm_broker::server::{Figures, Observer};
use klamm_client::Options;
use klamm_http::{Kept, ListWork, Part, Work};
use serde_json::{Value, json};

use elsewhere::OtherBrokers;
use history::History;

/// The setting with the listeners.
pub const LISTENERS: &str = "klamm.admin.listeners";

/// The sources of the figures: the broker and the parts in this process, and other brokers for the lag of its groups.
#[derive(Clone)]
struct Sight {
    observer: Observer,
    parts: Arc<[ListWork]>,
    others: OtherBrokers,
}

/// The admin port of this broker; `options` connect to all brokers of its cluster.
pub fn part(observer: Observer, parts: Arc<[ListWork]>, options: Options) -> Part {
    let sight = Sight {
        observer,
        parts,
        others: OtherBrokers::new(options),
    };
    let history = History::default();
    let charts = Router::new()
        .route("/history", get(history::tell))
        .with_state((history.clone(), sight.clone()));
    let health = Router::new()
        .route("/health", get(tell_health))
        .with_state((Kept::default(), sight.clone()));
    let router = Router::new()
        .route("/metrics", get(tell_metrics))
        .route("/metrics/kafka", get(tell_kafka_metrics))
        .route("/health/live", get(tell_life))
        .route("/health/ready", get(tell_readiness))
        .route("/health/in-sync", get(tell_whether_in_sync))
        .with_state(sight)
        .merge(health)
        .merge(charts);
    let mut part = Part::new("admin", router, refuse);
    part.stop = Box::pin(async move { history.stop() });
    part
}

/// Adds `/metrics` to a part that runs without a broker, and so without an admin port.
pub fn with_metrics(mut part: Part) -> Part {
    let work = Arc::clone(&part.work);
    let tell = get(move || std::future::ready(in_text(metrics::text(None, work()))));
    part.router = part.router.route("/metrics", tell);
    part
}

impl Sight {
    fn work(&self) -> Vec<Work> {
        self.parts.iter().flat_map(|list| list()).collect()
    }

    async fn look_far(&self) -> Figures {
        let mut figures = self.observer.look().await;
        self.others.complete(&mut figures).await;
        figures
    }
}

fn refuse(status: StatusCode, sentence: &str) -> Response {
    (status, Json(json!({ "error": sentence }))).into_response()
}

async fn tell_metrics(State(sight): State<Sight>) -> Response {
    in_text(metrics::text(Some(sight.look_far().await), sight.work()))
}

/// For dashboards that were made for Kafka.
async fn tell_kafka_metrics(State(sight): State<Sight>) -> Response {
    in_text(metrics::kafka_text(sight.look_far().await))
}

fn in_text(text: String) -> Response {
    ([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response()
}

/// The answer itself is the proof: it needs a running thread, and the lock around the core.
async fn tell_life(State(sight): State<Sight>) -> Response {
    sight.observer.touch();
    Json(json!({ "live": true })).into_response()
}

async fn tell_readiness(State(sight): State<Sight>) -> Response {
    // Readiness must not wait for other brokers.
    let (is_ready, health) = tell(&sight.observer.look().await, &sight.work());
    let status = if is_ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (status, health).into_response()
}

/// Whether another broker may be stopped: this one is in the cluster, and all partitions that it follows are in sync.
async fn tell_whether_in_sync(State(sight): State<Sight>) -> Response {
    let survey = sight.observer.look().await.survey;
    let behind: usize = survey.topics.iter().map(|topic| topic.behind).sum();
    let status = match survey.is_registered && behind == 0 {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    let answer = json!({ "registered": survey.is_registered, "partitions_behind": behind });
    (status, Json(answer)).into_response()
}

/// The same problems, but with status 200 in any case.
async fn tell_health(State((kept, sight)): State<(Kept<Value>, Sight)>) -> Json<Value> {
    let look = async { Ok(tell(&sight.look_far().await, &sight.work()).1.0) };
    let Ok(health) = kept.get::<Infallible>(look).await;
    Json(health)
}

fn tell(figures: &Figures, work: &[Work]) -> (bool, Json<Value>) {
    let problems = health::problems(figures, work);
    let is_ready = problems.iter().all(|problem| !problem.keeps_clients_out);
    let problems: Vec<_> = problems
        .iter()
        .map(|problem| json!({ "name": problem.name, "problem": problem.what, "advice": problem.advice }))
        .collect();
    (is_ready, Json(json!({ "ready": is_ready, "problems": problems })))
}
