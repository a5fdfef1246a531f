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
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::middleware::map_request_with_state;
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use klamm_broker::HealthQuery;
use klamm_broker::server::{BrokerMetrics, HealthEntries, HealthSource, Observer};
use klamm_client::Options;
use klamm_http::{CachedValue, ListWork, PlatformService, WorkStatus, origin};
use klamm_monitoring::health::{Findings, HealthList, Silence};
use klamm_monitoring::lag::LagCause;
use klamm_monitoring::{LAG_CAUSES_RESOURCE, PROBLEMS_RESOURCE};
use klamm_support::clock::unix_ms;
use klamm_support::sync::lock;
use serde_json::{Value, json};
use tokio::sync::SetOnce;
use tokio::time::{sleep, timeout};

use self::accounts::{PartAccounts, TaskAccount};
pub(crate) use self::health::cluster::AdminPeers;
use self::health::cluster::{HealthReport, NODE_PATH, PeerHealth};
use self::health::node_signature::{NodeKeys, now_seconds};
use self::health::replicas::{FragileTopics, GrowthWatch, topics_without_spare};
use self::health::settings::{SettingsDifference, SettingsWatch};
use self::health::slow_writes::WriteWatch;
use self::health::voters::VoterWatch;
use self::health::{Observations, readiness};
use self::lag::remote::OtherBrokers;
use self::metrics::history::History;
use self::metrics::kafka_names::KafkaNames;
use self::metrics::partitions::PartitionMetrics;
use self::metrics::process::IdleMeter;
use self::metrics::{HealthMetrics, history, traffic};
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

// The broker and the commands share no crate that could have these numbers.
const _: () =
    assert!(HealthQuery::PROBLEMS == PROBLEMS_RESOURCE && HealthQuery::LAG_CAUSES == LAG_CAUSES_RESOURCE);

/// The sources of the figures: the broker and the parts in this process, and other brokers for the lag of its groups.
#[derive(Clone)]
struct Sources {
    observer: Observer,
    parts: Arc<[ListWork]>,
    others: OtherBrokers,
    voters: VoterWatch,
    settings: SettingsWatch,
    writes: Arc<Mutex<WriteWatch>>,
    growth: Arc<Mutex<GrowthWatch>>,
    mirrors: MirrorReports,
    hold: PrimaryHold,
    viewers: Viewers,
    idle_meter: IdleMeter,
}

/// The admin port of this broker; `options` connect to all brokers of its cluster. Readiness is not reported before
/// `ports_opened` is set. The second result gives the same health to clients of the broker, also if the port stays closed.
pub(crate) fn part(
    observer: Observer,
    viewers: Viewers,
    parts: Arc<[ListWork]>,
    options: Options,
    peers: AdminPeers,
    hold: PrimaryHold,
    ports_opened: Arc<SetOnce<()>>,
) -> (PlatformService, HealthSource) {
    let sources = Sources {
        voters: VoterWatch::new(observer.clone(), options.clone()),
        settings: SettingsWatch::new(options.clone()),
        writes: Arc::new(Mutex::new(WriteWatch::new(unix_ms()))),
        growth: Arc::default(),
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
    let for_clients = (cached.clone(), sources.clone());
    let source: HealthSource =
        Arc::new(move |query| -> HealthEntries { Box::pin(respond_to_client(for_clients.clone(), query)) });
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
    (part, source)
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
            lock(&sources.writes).observe(&figures);
            sources
                .others
                .complete(&mut figures, &sources.observer.image())
                .await
        };
        let others = async {
            if is_urgent {
                let node = sources.observer.standing().0.node_id;
                let mut report =
                    HealthReport::of_node(String::new(), node, HealthList::default(), Vec::new());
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
        let work = work();
        let accounts = accounts::of_services();
        let mut found = Findings::default();
        health::check_process(None, &work, unix_ms(), &mut found);
        PartAccounts::sum(&accounts, unix_ms()).add_losses(&mut found, unix_ms());
        let health = HealthMetrics {
            findings: HealthList::new(found.0, &[]),
            ..HealthMetrics::default()
        };
        std::future::ready(text_response(metrics::text(None, work, accounts, health)))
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

    /// Whether a scrape gets the series with names.
    fn scrapes_names(&self, head: &Parts) -> bool {
        let with_names = self.viewers.sees_names(head);
        if !with_names {
            self.viewers.warn_once();
        }
        with_names
    }

    /// Judges the node by these figures, and by what it has seen before. It asks no other node.
    fn judge(
        &self,
        figures: BrokerMetrics,
        mirrors: MirrorStatus,
        settings: Option<SettingsDifference>,
        with_names: bool,
    ) -> JudgedNode {
        let config = self.observer.standing().0;
        let image = self.observer.image();
        let observed = Observations {
            silences: health::silences(&image, figures.now_ms),
            lag_causes: self.others.lag_causes(),
            fragile_topics: FragileTopics {
                single_replica: lock(&self.growth).single_replica_topics(
                    &figures.snapshot,
                    &config,
                    figures.now_ms,
                ),
                without_spare: topics_without_spare(&config, &image),
            },
            slow_writes: lock(&self.writes).observe(&figures),
            settings,
        };
        let (figures, work) = self.show(figures, with_names);
        let mut found = health::of_node(&figures, &work, &observed);
        mirrors.problems(&mut found);
        for finding in &mut found.0 {
            finding.nodes = vec![config.node_id];
        }
        let snapshot = &figures.snapshot;
        let health = NodeHealth {
            is_ready: snapshot.is_registered,
            is_broker: !snapshot.is_only_controller,
            backup_unchecked_ms: snapshot.backup.as_ref().and_then(|backup| backup.unchecked_ms),
            found,
            accounts: self.accounts(&mirrors, with_names),
        };
        JudgedNode {
            figures,
            work,
            mirrors,
            health,
        }
    }

    /// Judges the node after it has asked the others for what only they know.
    async fn judge_in_cluster(&self, with_names: bool) -> JudgedNode {
        let image = self.observer.image();
        let own = self.observer.standing().0.node_id;
        let figures = async { (self.mirror_status(with_names).await, self.cluster_figures().await) };
        let ((mirrors, figures), settings) = tokio::join!(figures, self.settings.compare(&image, own));
        self.judge(figures, mirrors, settings, with_names)
    }

    fn silences(&self) -> Vec<Silence> {
        health::silences(&self.observer.image(), unix_ms())
    }

    /// The findings of this node, with the losses that it knows.
    fn list(&self, health: &NodeHealth) -> HealthList {
        let mut found = health.found.clone();
        PartAccounts::sum(&health.accounts, unix_ms()).add_losses(&mut found, unix_ms());
        HealthList::new(found.0, &self.silences())
    }

    /// One scrape with the names of Kafka's exporters.
    async fn kafka_text(&self, head: &Parts) -> String {
        let (figures, _) = self.show(self.cluster_figures().await, self.scrapes_names(head));
        let config = self.observer.standing().0;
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

    /// Adds a list to a response, without the positions of records that the caller may not read.
    fn with_list(&self, head: &Parts, mut response: Value, list: HealthList) -> Json<Value> {
        let mut list = list.shortened();
        for loss in list.all_mut().filter_map(|finding| finding.loss.as_mut()) {
            accounts::hide_position(loss, &|topic| self.viewers.reads_topic(head, topic));
        }
        response["problems"] = json!(list.problems);
        response["silenced"] = json!(list.silenced);
        response["notes"] = json!(list.notes);
        Json(response)
    }

    fn health_response(&self, head: &Parts, health: &NodeHealth) -> Json<Value> {
        let mut response = json!({ "ready": health.is_ready, "role": role(health.is_broker) });
        if let Some(unchecked_ms) = health.backup_unchecked_ms {
            response["backup_unchecked_seconds"] = json!(unchecked_ms / 1000);
        }
        self.with_list(head, response, self.list(health))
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
    let with_names = sources.scrapes_names(&head);
    let JudgedNode {
        figures,
        work,
        mirrors,
        health,
    } = sources.judge_in_cluster(with_names).await;
    let mut silences = sources.silences();
    silences.retain(|silence| with_names || silence.subject.is_none());
    let judged = HealthMetrics {
        findings: sources.list(&health),
        silences,
        lag_causes: sources.others.lag_causes(),
    };
    let own = metrics::text(Some((figures, mirrors)), work, health.accounts, judged);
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
    let health = sources
        .judge(figures, MirrorStatus::default(), None, with_names)
        .health;
    let status = if health.is_ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (status, sources.health_response(&head, &health)).into_response()
}

/// One response of `/health` without names, and one with them.
type HealthCache = [CachedValue<NodeHealth>; 2];

#[derive(Clone)]
struct NodeHealth {
    is_ready: bool,
    is_broker: bool,
    backup_unchecked_ms: Option<u64>,
    /// Without the losses.
    found: Findings,
    accounts: Vec<TaskAccount>,
}

/// A node's health, and the figures that it follows from.
struct JudgedNode {
    figures: BrokerMetrics,
    work: Vec<WorkStatus>,
    mirrors: MirrorStatus,
    health: NodeHealth,
}

/// Responds with the same problems as the readiness check, but always with status 200.
async fn get_health(State((cached, sources)): State<(HealthCache, Sources)>, head: Parts) -> Json<Value> {
    let own = own_health(&cached, &sources, sources.viewers.sees_names(&head)).await;
    sources.health_response(&head, &own)
}

async fn own_health(cached: &HealthCache, sources: &Sources, with_names: bool) -> NodeHealth {
    let look = async { Ok(sources.judge_in_cluster(with_names).await.health) };
    let cached = &cached[usize::from(with_names)];
    cached.expire_older_than(HEALTH_AGE_MAX).await;
    let Ok(health) = cached.get::<Infallible>(look).await;
    health
}

/// A judgement waits for other nodes, so its duration would keep it in the cache for longer than its cost demands.
const HEALTH_AGE_MAX: Duration = Duration::from_secs(5);

/// Scripts act on the exit codes of commands, so those get a fresher judgement than a probe does.
const CLIENT_HEALTH_AGE_MAX: Duration = Duration::from_secs(2);

/// Responds to a client of the broker, which has checked its rights.
async fn respond_to_client(
    (cached, sources): (HealthCache, Sources),
    query: HealthQuery,
) -> Vec<(String, String)> {
    cached[usize::from(true)]
        .expire_older_than(CLIENT_HEALTH_AGE_MAX)
        .await;
    let health = own_health(&cached, &sources, true).await;
    match query {
        HealthQuery::Problems(_) => {
            let findings = sources.list(&health).shortened().into_all();
            let entries = findings.map(|mut finding| {
                if let Some(loss) = &mut finding.loss {
                    accounts::hide_position(loss, &|_| false);
                }
                (finding.name.clone(), finding.into_short_json())
            });
            entries.collect()
        }
        HealthQuery::LagCauses(group) => {
            let causes = sources.others.lag_causes();
            let entries = causes.get(&group).into_iter().flatten().map(|one| {
                let mut cause = one.cause.clone();
                // The client looks the id up with its own rights.
                if let LagCause::OpenTransaction { transactional_id, .. } = &mut cause {
                    *transactional_id = None;
                }
                (
                    LagCause::entry_name(one.topic_id.0, one.partition.1),
                    json!(cause).to_string(),
                )
            });
            entries.collect()
        }
    }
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
    sources.with_list(
        &head,
        report.heading(),
        report.list(&sources.silences(), unix_ms()),
    )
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
    let NodeHealth { found, accounts, .. } = own_health(cached, sources, with_names).await;
    let findings = HealthList::new(found.0, &sources.silences()).shortened();
    let node = sources.observer.standing().0.node_id;
    HealthReport::of_node(
        sources.observer.image().cluster_id.to_string(),
        node,
        findings,
        accounts,
    )
}

/// A node's role in messages for people. A broker that is also a controller is called a broker.
pub(crate) fn role(is_broker: bool) -> &'static str {
    if is_broker { "broker" } else { "controller" }
}
