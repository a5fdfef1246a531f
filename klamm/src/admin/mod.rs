//! The admin port: HTTP for operators, about the broker in this process.
//!
//! `/metrics` (`metrics`) is for Prometheus, `/health/live` and `/health/ready` are for the orchestrator and the load
//! balancer, `/health/in-sync` is for rolling restarts, `/health` (`health`) and `/health/cluster` (`health/cluster`) for
//! people, `/health/accounts` (`accounts`) for what the parts did with their records, `/history` (`history`, `traffic`) for charts. No request changes anything. `viewer` decides which callers see names.

pub(crate) mod accounts;
mod debug;
pub(crate) mod health;
mod keys;
mod lag;
mod metrics;
mod queues;
mod standby;
#[cfg(feature = "tables")]
pub(crate) mod tables;
mod viewer;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::map_request_with_state;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use klamm_broker::server::{BrokerMetrics, Observer};
use klamm_client::Options;
use klamm_http::{CachedValue, ListWork, PlatformService, WorkStatus, origin};
use klamm_support::clock::unix_ms;
use serde_json::{Value, json};
use tokio::sync::SetOnce;
use tokio::time::{sleep, timeout};

use self::accounts::{PartAccounts, TaskAccount};
pub(crate) use self::health::cluster::AdminPeers;
use self::health::cluster::{HealthReport, NODE_PATH, PeerHealth};
use self::health::node_signature::{NodeKeys, now_seconds};
use self::health::readiness;
use self::health::voters::VoterWatch;
use self::lag::remote::OtherBrokers;
use self::metrics::history::History;
use self::metrics::kafka_names::KafkaNames;
use self::metrics::partitions::PartitionMetrics;
use self::metrics::process::IdleMeter;
use self::metrics::{history, traffic};
use self::standby::{MirrorReports, MirrorStatus};
pub(crate) use self::viewer::Viewers;
use crate::primary_hold::PrimaryHold;

/// The setting with the listeners.
pub(crate) const LISTENERS: &str = "klamm.admin.listeners";

/// The port of the JMX exporter, at which Strimzi's PodMonitor scrapes `/metrics`.
const EXPORTER_PORT: &str = ":9404";

/// How often a node looks for losses of its groups, even if nobody asks for metrics or health.
const GROUP_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The pause after such a check is this many times as long as the check, and at least a second.
const GROUP_CHECK_PAUSE_FACTOR: u32 = 100;

/// The sources of the figures: the broker and the parts in this process, and other brokers for the lag of its groups.
#[derive(Clone)]
struct Sources {
    observer: Observer,
    parts: Arc<[ListWork]>,
    others: OtherBrokers,
    voters: VoterWatch,
    mirrors: MirrorReports,
    hold: PrimaryHold,
    viewers: Viewers,
    idle_meter: IdleMeter,
}

/// The admin port of this broker; `options` connect to all brokers of its cluster. Readiness is not reported before
/// `ports_opened` is set.
pub(crate) fn part(
    observer: Observer,
    viewers: Viewers,
    parts: Arc<[ListWork]>,
    options: Options,
    peers: AdminPeers,
    hold: PrimaryHold,
    ports_opened: Arc<SetOnce<()>>,
) -> PlatformService {
    let sources = Sources {
        voters: VoterWatch::new(observer.clone(), options.clone()),
        observer,
        parts,
        others: OtherBrokers::new(options),
        mirrors: MirrorReports::default(),
        hold,
        viewers,
        idle_meter: IdleMeter::default(),
    };
    let debug = debug::router(sources.observer.clone(), sources.viewers.clone());
    let history = History::default();
    let charts = Router::new()
        .route("/history", get(history::get_history))
        .with_state((history.clone(), sources.clone()));
    let traffic = Router::new()
        .route("/history/traffic", get(traffic::get_traffic))
        .with_state((traffic::Traffic::start(sources.observer.clone()), sources.clone()));
    let cached = HealthCache::default();
    let peers = PeerHealth::new(peers);
    let cluster = Router::new()
        .route("/health/cluster", get(get_cluster_health))
        .route("/health/accounts", get(get_accounts))
        .with_state((cached.clone(), peers.clone(), sources.clone()));
    let checking = tokio::spawn(check_groups(sources.clone(), peers));
    let health = Router::new()
        .route("/health", get(get_health))
        .route(NODE_PATH, get(get_node_health))
        .with_state((cached, sources.clone()))
        .merge(cluster);
    let router = Router::new()
        .route("/health/ready", get(get_readiness))
        .route(
            "/health/in-sync",
            readiness::in_sync(sources.observer.clone(), sources.voters.clone()),
        )
        .route_layer(map_request_with_state(ports_opened, wait_for_ports));
    #[cfg(feature = "tables")]
    let router = router.route("/health/tables", get(get_tables));
    let router = router
        .route("/metrics", get(get_metrics))
        .route("/metrics/kafka", get(get_kafka_metrics))
        .route("/health/standby", get(get_standby))
        .route("/health/live", get(get_liveness))
        .with_state(sources)
        .merge(health)
        .merge(debug)
        .merge(traffic)
        .merge(charts);
    let mut part = PlatformService::new("admin", router, refuse);
    part.probes = &["/health/live", "/health/in-sync", NODE_PATH];
    part.stop = Box::pin(async move {
        history.stop();
        checking.abort();
    });
    part
}

/// A consumer whose records were deleted skips them and commits, and then nothing shows its loss any more. So this looks as
/// soon as a client asks for such an offset, and has the other nodes look too, as any of them may coordinate its group.
async fn check_groups(sources: Sources, peers: PeerHealth) {
    loop {
        let is_urgent = timeout(GROUP_CHECK_INTERVAL, sources.observer.out_of_range())
            .await
            .is_ok();
        let began = tokio::time::Instant::now();
        let own = async {
            let mut figures = sources.observer.figures().await;
            sources
                .others
                .complete(&mut figures, &sources.observer.image())
                .await
        };
        let others = async {
            if is_urgent {
                let node = sources.observer.standing().0.node_id;
                let mut report = HealthReport::of_node(String::new(), node, Vec::new(), Vec::new());
                peers
                    .complete(&mut report, &sources.observer.image(), false)
                    .await;
            }
        };
        let took = async {
            own.await;
            began.elapsed()
        };
        let (took, ()) = tokio::join!(took, others);
        sleep((took * GROUP_CHECK_PAUSE_FACTOR).clamp(Duration::from_secs(1), GROUP_CHECK_INTERVAL)).await;
    }
}

/// Adds `/metrics` to a part that runs without a broker, and so without an admin port.
pub(crate) fn with_metrics(mut part: PlatformService) -> PlatformService {
    let work = Arc::clone(&part.work);
    let tell = get(move || {
        std::future::ready(text_response(metrics::text(
            None,
            work(),
            accounts::of_services(),
        )))
    });
    part.router = part.router.route("/metrics", tell);
    part
}

impl Sources {
    /// Returns the figures and the work of the parts. Removes the named entries unless `with_names` is set.
    fn show(&self, mut figures: BrokerMetrics, with_names: bool) -> (BrokerMetrics, Vec<WorkStatus>) {
        if with_names {
            return (figures, self.parts.iter().flat_map(|list| list()).collect());
        }
        figures.snapshot.forget_names();
        // Client ids, connectors and queries are often named after their topics.
        figures.clients.clear();
        (figures, Vec::new())
    }

    /// The data for one scrape.
    async fn scrape(&self, head: &Parts) -> (BrokerMetrics, Vec<WorkStatus>) {
        let with_names = self.viewers.sees_names(head);
        if !with_names {
            self.viewers.warn_once();
        }
        self.show(self.cluster_figures().await, with_names)
    }

    /// One scrape with the names of Kafka's exporters.
    async fn kafka_text(&self, head: &Parts) -> String {
        let (figures, config) = (self.scrape(head).await.0, self.observer.standing().0);
        let snapshot = &figures.snapshot;
        let mut partitions = PartitionMetrics::default();
        if !snapshot.lacks_names && !snapshot.is_only_controller {
            partitions = PartitionMetrics::gather(snapshot, &config, self.others.cluster().await).await;
        }
        let own = snapshot
            .image()
            .and_then(|image| image.brokers().find(|own| own.id.0 == config.node_id));
        let address = own.and_then(|own| own.endpoints.first());
        let broker = address.map(|address| (config.node_id, format!("{}:{}", address.host, address.port)));
        let idle = self.idle_meter.read();
        KafkaNames {
            figures,
            partitions,
            broker,
            idle,
        }
        .text()
    }

    /// The accounts that this node knows. They have names, so there are none without `with_names`.
    fn accounts(&self, mirrors: &MirrorStatus, with_names: bool) -> Vec<TaskAccount> {
        if !with_names {
            return Vec::new();
        }
        let mut all = accounts::of_services();
        #[cfg(feature = "tables")]
        all.extend(tables::accounts());
        all.extend_from_slice(&mirrors.accounts);
        all.extend(self.others.group_accounts());
        all
    }

    /// Removes the positions of records that the caller may not read from a list of problems.
    fn hide_positions(&self, head: &Parts, health: &mut Value) {
        let problems = health["problems"].as_array_mut().into_iter().flatten();
        for loss in problems.filter_map(|problem| problem.get_mut("loss")) {
            accounts::hide_position(loss, &|topic| self.viewers.reads_topic(head, topic));
        }
    }

    fn with_losses(&self, head: &Parts, NodeHealth { mut health, accounts }: NodeHealth) -> Json<Value> {
        if let Some(problems) = health["problems"].as_array_mut() {
            PartAccounts::sum(&accounts, unix_ms()).add_problems(problems, unix_ms());
        }
        self.hide_positions(head, &mut health);
        Json(health)
    }

    async fn mirror_status(&self, with_names: bool) -> MirrorStatus {
        let image = self.observer.image();
        let mut status = self.mirrors.status(&image, &self.others, with_names).await;
        status.is_unconfirmed = self.hold.applies(&image);
        status.is_assumed = self.hold.is_assumed(&image);
        status
    }

    async fn cluster_figures(&self) -> BrokerMetrics {
        klamm_http::renew_keys().await;
        let mut figures = self.observer.figures().await;
        let image = self.observer.image();
        let ((), voters) = tokio::join!(self.others.complete(&mut figures, &image), self.voters.recent());
        figures.snapshot.voters = voters;
        figures
    }
}

fn refuse(status: StatusCode, sentence: &str) -> Response {
    (status, Json(json!({ "error": sentence }))).into_response()
}

async fn get_metrics(State(sources): State<Sources>, head: Parts) -> Response {
    let (figures, work) = sources.scrape(&head).await;
    let mirrors = sources.mirror_status(false).await;
    let accounts = sources.accounts(&mirrors, !figures.snapshot.lacks_names);
    let own = metrics::text(Some((figures, mirrors)), work, accounts);
    match origin::host(&head.uri, &head.headers).is_some_and(|host| host.ends_with(EXPORTER_PORT)) {
        true => text_response(own.trim_end_matches("# EOF\n").to_owned() + &sources.kafka_text(&head).await),
        false => text_response(own),
    }
}

/// Responds with the metrics for dashboards that were made for Kafka.
async fn get_kafka_metrics(State(sources): State<Sources>, head: Parts) -> Response {
    text_response(sources.kafka_text(&head).await)
}

fn text_response(text: String) -> Response {
    ([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response()
}

#[cfg(feature = "tables")]
async fn get_tables(State(sources): State<Sources>, head: Parts) -> Json<Value> {
    let may_read = |topic: &str| sources.viewers.reads_topic(&head, topic);
    Json(tables::json(sources.viewers.sees_names(&head), &may_read))
}

async fn get_standby(State(sources): State<Sources>, head: Parts) -> Json<Value> {
    let status = sources.mirror_status(sources.viewers.sees_names(&head)).await;
    Json(json!({ "link": status.json() }))
}

/// Any response proves liveness: it needs a running thread and the lock around the control plane.
async fn get_liveness(State(sources): State<Sources>) -> Response {
    sources.observer.touch();
    Json(json!({ "live": true })).into_response()
}

/// The admin port opens first, and a caller that finds the node ready may use the registry, SQL, Connect or the proxy next.
async fn wait_for_ports(State(ports_opened): State<Arc<SetOnce<()>>>, request: Request) -> Request {
    ports_opened.wait().await;
    request
}

async fn get_readiness(State(sources): State<Sources>, head: Parts) -> Response {
    // Readiness must not wait for other brokers.
    let figures = sources.observer.figures().await;
    let with_names = sources.viewers.sees_names(&head);
    let (is_ready, Json(health)) = tell(sources.show(figures, with_names));
    let accounts = sources.accounts(&MirrorStatus::default(), with_names);
    let health = sources.with_losses(&head, NodeHealth { health, accounts });
    let status = if is_ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (status, health).into_response()
}

/// One response of `/health` without names, and one with them.
type HealthCache = [CachedValue<NodeHealth>; 2];

#[derive(Clone)]
struct NodeHealth {
    /// Without the losses.
    health: Value,
    accounts: Vec<TaskAccount>,
}

/// Responds with the same problems as the readiness check, but always with status 200.
async fn get_health(State((cached, sources)): State<(HealthCache, Sources)>, head: Parts) -> Json<Value> {
    let own = own_health(&cached, &sources, sources.viewers.sees_names(&head)).await;
    sources.with_losses(&head, own)
}

async fn own_health(cached: &HealthCache, sources: &Sources, with_names: bool) -> NodeHealth {
    let look = async {
        let mirrors = sources.mirror_status(with_names).await;
        let (_, Json(mut health)) = tell(sources.show(sources.cluster_figures().await, with_names));
        if let Some(problems) = health["problems"].as_array_mut() {
            mirrors.problems(&mut |name, what, advice| {
                problems.push(json!({ "name": name, "problem": what, "advice": advice }));
            });
        }
        let accounts = sources.accounts(&mirrors, with_names);
        Ok(NodeHealth { health, accounts })
    };
    let Ok(health) = cached[usize::from(with_names)].get::<Infallible>(look).await;
    health
}

/// With `peers=false`, it has only the problems of this node.
async fn get_cluster_health(
    State((cached, peers, sources)): State<(HealthCache, PeerHealth, Sources)>,
    head: Parts,
) -> Json<Value> {
    let with_names = sources.viewers.sees_names(&head);
    let mut report = own_report(&cached, &sources, with_names).await;
    let mut pairs = head.uri.query().unwrap_or_default().split('&');
    if !pairs.any(|pair| pair == "peers=false") {
        peers
            .complete(&mut report, &sources.observer.image(), with_names)
            .await;
    }
    let mut health = report.json(unix_ms());
    sources.hide_positions(&head, &mut health);
    Json(health)
}

/// Responds with the account of each part of the cluster. A mirror also has its `topics`.
async fn get_accounts(
    State((cached, peers, sources)): State<(HealthCache, PeerHealth, Sources)>,
    head: Parts,
) -> Json<Value> {
    let with_names = sources.viewers.sees_names(&head);
    let mut report = own_report(&cached, &sources, with_names).await;
    let image = sources.observer.image();
    peers.complete(&mut report, &image, with_names).await;
    let may_read = |topic: &str| sources.viewers.reads_topic(&head, topic);
    let mut parts = report.accounts(unix_ms()).json(unix_ms(), &may_read);
    for mirror in parts.iter_mut().filter(|one| one["part"] == "mirror") {
        let topics = standby::mirrors_of(&image, mirror["name"].as_str().unwrap_or_default());
        mirror["topics"] = json!(topics);
    }
    Json(json!({ "parts": parts, "is_complete": report.is_complete(), "names_hidden": !with_names }))
}

/// Responds to another node of the cluster. The port asks for no login here, so the signature decides.
async fn get_node_health(State((cached, sources)): State<(HealthCache, Sources)>, head: Parts) -> Response {
    let query = head.uri.query().unwrap_or_default();
    let with_names = NodeKeys::of(&sources.observer.image()).verify(query, now_seconds());
    match with_names {
        Some(with_names) => Json(own_report(&cached, &sources, with_names).await).into_response(),
        None => refuse(
            StatusCode::FORBIDDEN,
            "this path is for the nodes of the cluster: use /health",
        ),
    }
}

async fn own_report(cached: &HealthCache, sources: &Sources, with_names: bool) -> HealthReport {
    let NodeHealth { mut health, accounts } = own_health(cached, sources, with_names).await;
    let problems = health["problems"].take();
    let (image, node) = (sources.observer.image(), sources.observer.standing().0.node_id);
    let problems = serde_json::from_value(problems).expect("a problem has a name, a description and advice");
    HealthReport::of_node(image.cluster_id.to_string(), node, problems, accounts)
}

fn tell((figures, work): (BrokerMetrics, Vec<WorkStatus>)) -> (bool, Json<Value>) {
    let problems = health::problems(&figures, &work);
    let is_ready = problems.iter().all(|problem| !problem.keeps_clients_out);
    let problems: Vec<_> = problems
        .iter()
        .map(|problem| json!({ "name": problem.name, "problem": problem.what, "advice": problem.advice }))
        .collect();
    let role = role(!figures.snapshot.is_only_controller);
    let mut health = json!({ "ready": is_ready, "role": role, "problems": problems });
    if let Some(unchecked_ms) = figures.snapshot.backup.and_then(|backup| backup.unchecked_ms) {
        health["backup_unchecked_seconds"] = json!(unchecked_ms / 1000);
    }
    (is_ready, Json(health))
}

/// A node's role in messages for people. A broker that is also a controller is called a broker.
pub(crate) fn role(is_broker: bool) -> &'static str {
    if is_broker { "broker" } else { "controller" }
}
