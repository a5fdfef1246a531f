//! Kafka Connect's REST interface, and [`serve`], which serves it.
//!
//! [`Worker`]'s operations handle the requests. This module has the routes, the status codes and the lazy start: a
//! worker starts with the first request about connectors, at once if there are connectors already, or when another
//! worker has started.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use axum::extract::{Extension, Path, Query, RawPathParams, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use axum::{Json as Body, Router};
use klamm_client::admin::TimeSpec;
use klamm_client::group::GroupProtocol;
use klamm_client::{Admin, Cluster};
use klamm_formats::json::raw;
use klamm_http::audit::PendingChange;
use klamm_http::{Account, BrokerAuth, PlatformService};
use klamm_protocol::CollectMap;
use serde_json::value::RawValue;
use serde_json::{Map, Value as Json, json};
use tokio::sync::{Mutex, OnceCell};

use crate::external_worker::{ExternalWorker, FROM_WORKER_PARAM};
use crate::plugins::{Plugin, PluginList};
use crate::settings::{self, RawConfig};
use crate::worker::owner::{REQUEST, authorize};
use crate::worker::state::TargetState;
use crate::worker::{Options, RestError, Worker, WorkerMember};

/// The release of Kafka Connect with this interface.
const VERSION: &str = "4.4.0";

/// The pause between two checks for connectors or other workers. It is shorter than the session of a worker that dies.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The same for a single broker, where only a mirror can bring connectors.
const CHECK_INTERVAL_SINGLE_NODE: Duration = Duration::from_secs(30);

impl IntoResponse for RestError {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        error_response(status, &self.message)
    }
}

fn error_response(status: StatusCode, message: &str) -> Response {
    (
        status,
        Body(json!({"error_code": status.as_u16(), "message": message})),
    )
        .into_response()
}

/// The state of the REST interface. It starts the worker on demand.
struct RestServer {
    brokers: Option<Arc<dyn BrokerAuth>>,
    client: klamm_client::Options,
    options: Options,
    plugins: PluginList,
    external_worker: Option<ExternalWorker>,
    /// Why the worker cannot start with its settings.
    startup_error: Option<RestError>,
    /// `None` before the start and after the end.
    worker: Mutex<Option<Arc<Worker>>>,
    /// The same worker for metrics, which must not wait for the lock.
    started: OnceLock<Weak<Worker>>,
}

impl RestServer {
    async fn worker(&self) -> Result<Arc<Worker>, RestError> {
        let mut worker = self.worker.lock().await;
        if let Some(worker) = &*worker {
            return Ok(Arc::clone(worker));
        }
        let (brokers, client) = (self.brokers.clone(), self.client.clone());
        let (options, plugins) = (self.options.clone(), self.plugins.clone());
        let start = async move {
            let cluster = Cluster::connect(client).await?;
            Ok::<_, RestError>(Worker::start(brokers, cluster, options, plugins).await?)
        };
        let no_threads = |error| RestError::new(500, format!("the worker cannot be started: {error}"));
        let started = match self.brokers {
            Some(_) => crate::threads::run(start).await.map_err(no_threads)??,
            None => start.await?,
        };
        let started = worker.insert(Arc::new(started));
        self.started.get_or_init(|| Arc::downgrade(started));
        Ok(Arc::clone(started))
    }

    /// Whether there ever were connectors: then the topic with their settings exists.
    async fn has_connectors(&self) -> Result<bool, RestError> {
        if self.worker.lock().await.is_some() {
            return Ok(true);
        }
        self.has_topic(&Cluster::connect(self.client.clone()).await?)
            .await
    }

    /// The external worker that a request with these query parameters may consult.
    fn external_worker_for(&self, query: &[(String, String)]) -> Option<&ExternalWorker> {
        let is_from_worker = query.iter().any(|(name, _)| name == FROM_WORKER_PARAM);
        self.external_worker.as_ref().filter(|_| !is_from_worker)
    }

    async fn has_topic(&self, cluster: &Cluster) -> Result<bool, RestError> {
        let topic = &self.options.settings.name;
        let metadata = cluster.refresh(Some(std::slice::from_ref(topic)), false).await?;
        let known = metadata.topics.get(topic);
        Ok(known.is_some_and(|topic| !topic.partitions.is_empty()))
    }

    /// Whether this worker may join the group: the group has Klamm workers, or was also empty at the previous check,
    /// since its first worker may have left already. Joining a group of Java workers would lock them out.
    async fn may_join(&self, cluster: &Cluster, was_left: &mut bool) -> Result<bool, RestError> {
        let name = self.options.group.as_str().into();
        let group = Admin::new(cluster.clone()).group(&name).await?;
        let is_left = group.as_ref().is_some_and(|group| group.members.is_empty());
        let stays_left = std::mem::replace(was_left, is_left) && is_left;
        Ok(stays_left || group.is_some_and(|group| group.assignor == WorkerMember::PROTOCOL))
    }

    /// Whether the settings of connectors were copied from another cluster: a worker writes them only as a member of
    /// the group.
    async fn has_copied_connectors(&self, cluster: &Cluster) -> Result<bool, RestError> {
        let admin = Admin::new(cluster.clone());
        let wanted = [((self.options.settings.name.clone(), 0), TimeSpec::Latest)].into();
        let ends = admin.offsets(&wanted).await?;
        let has_records = ends.values().any(|end| end.offset > Some(0));
        Ok(has_records && admin.group(&self.options.group.as_str().into()).await?.is_none())
    }

    /// Starts the worker if there are connectors from before or from a mirror that was switched, or once another worker
    /// runs: this one has to take over if that one dies.
    async fn resume(&self) {
        let is_alone = self.brokers.as_ref().is_some_and(|brokers| brokers.is_alone());
        let (mut connection, mut was_new, mut was_left) = (OnceCell::new(), false, false);
        while self.startup_error.is_none() && self.worker.lock().await.is_none() {
            let look = async {
                let connect = || Cluster::connect(self.client.clone());
                let cluster = connection.get_or_try_init(connect).await?;
                if !self.has_topic(cluster).await? {
                    was_new = true;
                    return Ok(is_alone);
                }
                let topic = &self.options.settings.name;
                if Admin::new(cluster.clone()).is_mirror(topic).await? {
                    return Ok(false);
                }
                if !was_new
                    || (!is_alone && self.may_join(cluster, &mut was_left).await?)
                    || self.has_copied_connectors(cluster).await?
                {
                    self.worker().await?;
                    return Ok(false);
                }
                Ok::<_, RestError>(is_alone)
            };
            if look.await.is_ok_and(|is_idle| is_idle) {
                connection.take();
                tokio::time::sleep(CHECK_INTERVAL_SINGLE_NODE).await;
            } else {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        }
    }
}

/// Connect for a cluster. With `brokers`, a connector that one of their users creates runs with that user's rights.
pub fn serve(
    brokers: Option<Arc<dyn BrokerAuth>>,
    client: klamm_client::Options,
    options: Options,
    plugins: PluginList,
) -> PlatformService {
    options.log_findings(brokers.is_some());
    let rest = Arc::new(RestServer {
        startup_error: options.admit(brokers.is_some()).err().map(RestError::from),
        external_worker: ExternalWorker::from_options(&options),
        brokers,
        client,
        options,
        plugins,
        worker: Mutex::default(),
        started: OnceLock::new(),
    });
    let resuming = {
        let rest = Arc::clone(&rest);
        tokio::spawn(async move { rest.resume().await })
    };
    let mut part = PlatformService::new("connect", router(Arc::clone(&rest)), error_response);
    let watched = Arc::clone(&rest);
    part.work = Arc::new(move || {
        let worker = watched.started.get().and_then(Weak::upgrade);
        worker.map(|worker| worker.work()).unwrap_or_default()
    });
    part.stop = Box::pin(async move {
        resuming.abort();
        if let Some(worker) = rest.worker.lock().await.take() {
            worker.stop().await;
        }
    });
    part
}

type RestResult = Result<Response, RestError>;
type RestState = State<Arc<RestServer>>;
type NamePath = Path<String>;
type User = Option<Extension<Account>>;

fn router(rest: Arc<RestServer>) -> Router {
    Router::new()
        .route("/", get(root))
        .route("/health", get(health))
        .route("/connectors", get(list).post(create))
        .route("/connectors/{name}", get(info).delete(delete))
        .route(
            "/connectors/{name}/config",
            get(config).put(configure).patch(patch),
        )
        .route("/connectors/{name}/status", get(status))
        .route("/connectors/{name}/tasks", get(tasks))
        .route("/connectors/{name}/tasks/{task}/status", get(task_status))
        .route("/connectors/{name}/tasks/{task}/restart", post(restart_task))
        .route("/connectors/{name}/topics", get(topics))
        .route("/connectors/{name}/topics/reset", put(reset_topics))
        .route("/connectors/{name}/pause", put(pause))
        .route("/connectors/{name}/resume", put(resume))
        .route("/connectors/{name}/stop", put(stop))
        .route("/connectors/{name}/restart", post(restart))
        .route("/connectors/{name}/signal", post(signal))
        .route("/connectors/{name}/mend", post(repair))
        .route(
            "/connectors/{name}/offsets",
            get(offsets).patch(alter_offsets).delete(reset_offsets),
        )
        .route("/connector-plugins", get(plugins))
        .route("/connector-plugins/{class}/config", get(definitions))
        .route("/connector-plugins/{class}/config/validate", put(validate))
        .route_layer(from_fn_with_state(Arc::clone(&rest), reject_conflicts))
        .route_layer(from_fn_with_state(Arc::clone(&rest), guard))
        .fallback(|| async { RestError::new(404, "HTTP 404 Not Found") })
        .method_not_allowed_fallback(|| async { RestError::new(405, "HTTP 405 Method Not Allowed") })
        .with_state(rest)
}

/// Middleware that rejects every request while the worker's settings are unsafe, and rejects changes while Java workers
/// own the connectors. It forwards reads of the external worker's connectors.
async fn reject_conflicts(
    State(rest): RestState,
    user: User,
    params: RawPathParams,
    Query(query): Query<Vec<(String, String)>>,
    request: Request,
    next: Next,
) -> RestResult {
    if let Some(startup_error) = rest
        .startup_error
        .clone()
        .filter(|_| request.uri().path() != "/health")
    {
        return Err(startup_error);
    }
    let is_change = !request.method().is_safe() && request.uri().path().starts_with("/connectors");
    if is_change && let Some(reason) = rest.worker().await?.read_only_reason().await {
        return Err(RestError::new(409, reason));
    }
    let name = params.iter().find(|(key, _)| *key == "name");
    // Workers only send reads, so no query parameter may exempt a change from the check.
    let external_worker = rest.external_worker_for(if is_change { &[] } else { &query });
    if let (Some(external_worker), Some((_, name))) = (external_worker, name)
        && !(rest.has_connectors().await? && rest.worker().await?.settings(name).is_ok())
    {
        let path = request.uri().path().to_owned();
        if is_change {
            external_worker.reject_conflicts(name).await?;
        } else if sees_all(&user)
            && let Some(shown) = external_worker.show(name, &path).await?
        {
            return json_response(shown);
        }
    }
    Ok(next.run(request).await)
}

/// Whether the user may see the external worker's connectors. They have no owners, and their configs may contain
/// passwords.
fn sees_all(user: &User) -> bool {
    user.iter().all(|account| account.is_super())
}

/// Middleware that restricts a user of the brokers to that user's own connectors, and writes changes to the audit log.
async fn guard(
    State(rest): RestState,
    user: User,
    params: RawPathParams,
    request: Request,
    next: Next,
) -> RestResult {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let name = params.iter().find(|(key, _)| *key == "name");
    if let Some(account) = user.as_deref() {
        // An owner who has lost the right can still clean up.
        let is_deletion = method == Method::DELETE && path.matches('/').count() == 2;
        if !method.is_safe() && !is_deletion {
            authorize(account, &rest.options).map_err(|denial| RestError::new(403, denial))?;
        }
        if let Some((_, name)) = name
            && rest.worker().await?.hides(name, account)
        {
            return Err(RestError::unknown(name));
        }
    }
    let change = (!method.is_safe() && name.is_some())
        .then(|| PendingChange::begin(user.as_deref(), REQUEST, format!("{method} {path}")));
    let response = next.run(request).await;
    if let Some(change) = change {
        change.finish(response.status());
    }
    Ok(response)
}

fn json_response(json: Json) -> RestResult {
    Ok(Body(json).into_response())
}

fn empty_response(status: StatusCode) -> RestResult {
    Ok(status.into_response())
}

async fn root(State(rest): RestState) -> RestResult {
    let cluster = Cluster::connect(rest.client.clone()).await?;
    let id = Admin::new(cluster).describe_cluster().await?.cluster_id;
    json_response(json!({"version": VERSION, "commit": "klamm", "kafka_cluster_id": &*id}))
}

async fn health(State(rest): RestState) -> RestResult {
    let problem = match rest.worker().await {
        Ok(worker) => worker.group_denial(),
        Err(failure) => Some(failure.message),
    };
    match problem {
        None => json_response(
            json!({"status": "healthy", "message": "Worker has completed startup and is ready to handle requests."}),
        ),
        Some(message) => {
            let body = Body(json!({"status": "unhealthy", "message": message}));
            Ok((StatusCode::SERVICE_UNAVAILABLE, body).into_response())
        }
    }
}

async fn list(State(rest): RestState, user: User, Query(query): Query<Vec<(String, String)>>) -> RestResult {
    let expands = |part: &str| {
        query
            .iter()
            .any(|(name, value)| name == "expand" && value == part)
    };
    let mut all = match rest.external_worker_for(&query).filter(|_| sees_all(&user)) {
        Some(external_worker) => external_worker.list().await,
        None => Map::new(),
    };
    for parts in all.values_mut().filter_map(Json::as_object_mut) {
        parts.retain(|part, _| expands(part));
    }
    // Reading must not create topics.
    if rest.has_connectors().await? {
        let worker = rest.worker().await?;
        let mut names = worker.names();
        names.retain(|name| user.iter().all(|account| !worker.hides(name, account)));
        for name in names {
            let status = expands("status").then(|| worker.status(&name)).transpose();
            let info = expands("info").then(|| worker.info(&name)).transpose();
            // Skips connectors that were deleted meanwhile.
            let (Ok(status), Ok(info)) = (status, info) else {
                continue;
            };
            let parts = [("status", status), ("info", info)].into_iter();
            all.insert(
                name,
                parts.filter_map(|(name, part)| Some((name, part?))).collect(),
            );
        }
    }
    match query.iter().any(|(name, _)| name == "expand") {
        true => json_response(all.into()),
        false => json_response(all.into_iter().map(|(name, _)| name).collect()),
    }
}

/// Parses a request with settings. Of two members with one name the last would win, and publish what the first hides.
fn parse_request(body: &RawValue) -> Result<Json, RestError> {
    let mut objects = vec![(body.get(), true)];
    while let Some((text, is_outer)) = objects.pop() {
        let mut members = BTreeMap::new();
        for (name, value) in raw::members(text).unwrap_or_default() {
            objects.extend((is_outer && name == "config").then_some((value, false)));
            if members
                .insert(name.clone(), value)
                .is_some_and(|earlier| earlier != value)
            {
                return Err(RestError::new(400, format!("{name:.200} is set twice")));
            }
        }
    }
    serde_json::from_str(body.get()).map_err(|error| RestError::new(400, error.to_string()))
}

/// Parses settings. Values may be JSON numbers or booleans; null removes a setting.
fn parse_config(json: &Json) -> Result<BTreeMap<String, Option<String>>, RestError> {
    let wrong = || {
        RestError::new(
            400,
            "the settings of a connector are a JSON object of names and strings. PUT /connectors/NAME/config takes that object \
             alone; POST /connectors takes it as `config`, beside `name`",
        )
    };
    let setting = |(name, value): (&String, &Json)| {
        let value = match value {
            Json::Null => None,
            Json::String(text) => Some(text.clone()),
            Json::Number(_) | Json::Bool(_) => Some(value.to_string()),
            _ => return Err(wrong()),
        };
        Ok((name.clone(), value))
    };
    json.as_object()
        .ok_or_else(wrong)?
        .iter()
        .map(setting)
        .try_collect_map()
}

fn set(raw_config: BTreeMap<String, Option<String>>) -> RawConfig {
    raw_config
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect_map()
}

async fn create(State(rest): RestState, user: User, Body(body): Body<Box<RawValue>>) -> RestResult {
    let request = parse_request(&body)?;
    let settings = set(parse_config(&request["config"])?);
    let name = request["name"]
        .as_str()
        .or(settings.get("name").map(String::as_str));
    let name = name
        .ok_or_else(|| RestError::new(400, "a connector needs a name"))?
        .to_owned();
    let target = match request["initial_state"].as_str() {
        None => TargetState::Started,
        Some(state) => TargetState::from_name(&state.to_ascii_uppercase()).ok_or_else(|| {
            RestError::new(
                400,
                format!("{state} is no state: RUNNING, PAUSED or STOPPED is wanted"),
            )
        })?,
    };
    if let Some(external_worker) = &rest.external_worker {
        external_worker.reject_conflicts(&name).await?;
    }
    let worker = rest.worker().await?;
    let change = PendingChange::begin(user.as_deref(), REQUEST, format!("POST /connectors/{name}"));
    let created = worker
        .configure_as(user.as_deref(), &name, settings, Some(target))
        .await;
    let status = created.as_ref().map_or_else(|error| error.status, |_| 201);
    change.finish(StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR));
    created?;
    let place = [(
        header::LOCATION,
        format!("/connectors/{}", crate::http::escaped(&name)),
    )];
    Ok((StatusCode::CREATED, place, Body(worker.info(&name)?)).into_response())
}

async fn info(State(rest): RestState, Path(name): NamePath) -> RestResult {
    json_response(rest.worker().await?.info(&name)?)
}

async fn delete(State(rest): RestState, Path(name): NamePath) -> RestResult {
    rest.worker().await?.delete(&name).await?;
    empty_response(StatusCode::NO_CONTENT)
}

async fn config(State(rest): RestState, Path(name): NamePath) -> RestResult {
    json_response(json!(rest.worker().await?.settings(&name)?))
}

async fn configure(
    State(rest): RestState,
    user: User,
    Path(name): NamePath,
    Body(body): Body<Box<RawValue>>,
) -> RestResult {
    let request = parse_request(&body)?;
    let worker = rest.worker().await?;
    let is_new = worker
        .configure_as(user.as_deref(), &name, set(parse_config(&request)?), None)
        .await?;
    let status = if is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok((status, Body(worker.info(&name)?)).into_response())
}

async fn patch(State(rest): RestState, Path(name): NamePath, Body(body): Body<Box<RawValue>>) -> RestResult {
    let request = parse_request(&body)?;
    let worker = rest.worker().await?;
    worker.patch(&name, parse_config(&request)?).await?;
    json_response(worker.info(&name)?)
}

async fn status(State(rest): RestState, Path(name): NamePath) -> RestResult {
    json_response(rest.worker().await?.status(&name)?)
}

async fn tasks(State(rest): RestState, Path(name): NamePath) -> RestResult {
    json_response(rest.worker().await?.tasks(&name)?)
}

async fn task_status(State(rest): RestState, Path((name, task)): Path<(String, usize)>) -> RestResult {
    json_response(rest.worker().await?.task_status(&name, task)?)
}

async fn restart_task(State(rest): RestState, Path((name, task)): Path<(String, usize)>) -> RestResult {
    rest.worker()
        .await?
        .restart(&name, Some(task), true, false)
        .await?;
    empty_response(StatusCode::NO_CONTENT)
}

async fn topics(State(rest): RestState, Path(name): NamePath) -> RestResult {
    json_response(rest.worker().await?.topics(&name)?)
}

async fn reset_topics(State(rest): RestState, Path(name): NamePath) -> RestResult {
    rest.worker().await?.reset_topics(&name).await?;
    empty_response(StatusCode::OK)
}

async fn set_target_state(
    rest: &RestServer,
    name: &str,
    target: TargetState,
    status: StatusCode,
) -> RestResult {
    rest.worker().await?.aim(name, target).await?;
    empty_response(status)
}

async fn pause(State(rest): RestState, Path(name): NamePath) -> RestResult {
    set_target_state(&rest, &name, TargetState::Paused, StatusCode::ACCEPTED).await
}

async fn resume(State(rest): RestState, Path(name): NamePath) -> RestResult {
    set_target_state(&rest, &name, TargetState::Started, StatusCode::ACCEPTED).await
}

async fn stop(State(rest): RestState, Path(name): NamePath) -> RestResult {
    set_target_state(&rest, &name, TargetState::Stopped, StatusCode::NO_CONTENT).await
}

async fn restart(
    State(rest): RestState,
    Path(name): NamePath,
    Query(query): Query<BTreeMap<String, String>>,
) -> RestResult {
    let flag = |name: &str| query.get(name).is_some_and(|value| value == "true");
    let (tasks, failed) = (flag("includeTasks"), flag("onlyFailed"));
    let worker = rest.worker().await?;
    worker.restart(&name, None, tasks, failed).await?;
    match tasks || failed {
        true => Ok((StatusCode::ACCEPTED, Body(worker.status(&name)?)).into_response()),
        false => empty_response(StatusCode::NO_CONTENT),
    }
}

async fn signal(State(rest): RestState, Path(name): NamePath, Body(signal): Body<Json>) -> RestResult {
    rest.worker().await?.signal(&name, &signal).await?;
    empty_response(StatusCode::ACCEPTED)
}

async fn repair(rest: RestState, name: NamePath) -> RestResult {
    signal(rest, name, Body(json!({"type": "mend"}))).await
}

async fn offsets(State(rest): RestState, Path(name): NamePath) -> RestResult {
    json_response(rest.worker().await?.offsets(&name).await?)
}

async fn alter_offsets(
    State(rest): RestState,
    Path(name): NamePath,
    Body(request): Body<Json>,
) -> RestResult {
    let message = rest.worker().await?.move_to(&name, Some(&request)).await?;
    json_response(json!({"message": message}))
}

async fn reset_offsets(State(rest): RestState, Path(name): NamePath) -> RestResult {
    let message = rest.worker().await?.move_to(&name, None).await?;
    json_response(json!({"message": message}))
}

async fn plugins(State(rest): RestState) -> RestResult {
    let plugin = |plugin: &Plugin| json!({"class": plugin.class, "type": plugin.direction.name(), "version": env!("CARGO_PKG_VERSION")});
    json_response(rest.plugins.iter().map(plugin).collect())
}

async fn definitions(State(rest): RestState, Path(class): NamePath) -> RestResult {
    let plugin = rest.plugins.find(&class);
    let plugin = plugin.ok_or_else(|| RestError::new(404, format!("Unknown plugin {class}.")))?;
    let settings = (1..).zip(crate::settings::rows(plugin.tables));
    json_response(
        settings
            .map(|(order, setting)| settings::definition(setting, order))
            .collect(),
    )
}

async fn validate(State(rest): RestState, Path(class): NamePath, Body(request): Body<Json>) -> RestResult {
    json_response(
        rest.worker()
            .await?
            .validate(&class, &set(parse_config(&request)?))?,
    )
}
