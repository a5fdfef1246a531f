//! Watches the API server, and has one worker for each cluster. It caches the watched objects in memory, so
//! that workers need not fetch them.

mod cache;
mod cluster_client;
mod generator;
mod kube_client;
mod pod_client;
mod restarter;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cache::ObjectCache;
use futures_util::StreamExt;
use klamm_support::sync::lock;
use kube::api::{Api, ApiResource, DynamicObject};
use kube::runtime::{WatchStreamExt, watcher};
use kube_client::{KubeClient, built_in, resource, trim_pod};
pub use restarter::keep_restarting;
use tokio::sync::{Notify, Semaphore, mpsc};

use crate::object::{CLUSTER, Kind, Object, ObjectId};
use crate::plan::Context;

/// How the operator is started.
#[derive(Clone, Debug)]
pub struct Options {
    /// The image that brokers run.
    pub image: String,
    /// The only namespace to watch; `None` for all.
    pub namespace: Option<String>,
}

/// A cluster: its namespace and name.
type ClusterKey = (String, String);

/// Shared by watches and workers.
struct SharedState {
    store: Mutex<ObjectCache>,
    changed: mpsc::UnboundedSender<ClusterKey>,
    /// See [`ROUNDS_MAX`].
    permits: Semaphore,
}

/// The maximum number of clusters reconciled at once, and of objects in one page of a list. Both bound the
/// memory at a start.
const ROUNDS_MAX: usize = 4;
const PAGE_SIZE: u32 = 25;

/// The pause between two checks for the custom resource definitions, while they are missing.
const PAUSE: Duration = Duration::from_secs(10);

/// Works until the process ends.
///
/// # Errors
/// When the API server cannot be found, or its settings are invalid.
pub async fn run(options: Options) -> Result<(), String> {
    let client = kube::Client::try_default()
        .await
        .map_err(|error| error.to_string())?;
    let (changed, mut changes) = mpsc::unbounded_channel();
    let shared = Arc::new(SharedState {
        store: Mutex::default(),
        changed,
        permits: Semaphore::new(ROUNDS_MAX),
    });
    let mut resources = BTreeMap::new();
    while !resources.contains_key(&Kind::Kafka) {
        resources = discover_resources(&client).await?;
        if !resources.contains_key(&Kind::Kafka) {
            tracing::warn!(
                "the API server has no kind Kafka of kafka.strimzi.io: apply packaging/kubernetes/crds.yaml"
            );
            tokio::time::sleep(PAUSE).await;
        }
    }
    // Wait for all initial lists: with a partial view, the operator would plan needless changes.
    let (listed, mut lists) = mpsc::channel(resources.len());
    for (kind, resource) in &resources {
        let api = match &options.namespace {
            Some(namespace) => Api::namespaced_with(client.clone(), namespace, resource),
            None => Api::all_with(client.clone(), resource),
        };
        tokio::spawn(watch(
            Arc::clone(&shared),
            *kind,
            resource.clone(),
            api,
            listed.clone(),
        ));
    }
    for _ in 0..resources.len() {
        lists.recv().await;
    }
    tracing::info!(
        "operator: {} clusters are known",
        shared.lock().ids(Kind::Kafka).len()
    );
    let context = context(&client).await?;
    resources.extend(
        kube_client::discover_routes(&client)
            .await?
            .map(|routes| (Kind::TlsRoute, routes)),
    );
    let kube_client = Arc::new(KubeClient::new(client, resources));
    let mut workers: BTreeMap<ClusterKey, (Arc<Notify>, tokio::task::JoinHandle<()>)> = BTreeMap::new();
    while let Some(key) = changes.recv().await {
        if !shared.lock().has(&key) {
            if let Some((_, task)) = workers.remove(&key) {
                task.abort();
            }
            continue;
        }
        let start = || {
            let wake = Arc::new(Notify::new());
            let work = worker::run(
                Arc::clone(&shared),
                Arc::clone(&kube_client),
                key.clone(),
                options.image.clone(),
                context.clone(),
                Arc::clone(&wake),
            );
            (wake, tokio::spawn(work))
        };
        let worker = workers.entry(key.clone()).or_insert_with(start);
        // Restart a worker that has panicked, so that its cluster is still reconciled.
        if worker.1.is_finished() {
            *worker = start();
        }
        worker.0.notify_one();
    }
    Ok(())
}

/// Waits until a file has content. Kubernetes writes a pod's rack there, once the operator has annotated the pod.
pub async fn await_file(path: &Path) {
    tracing::info!("operator: waiting for {}", path.display());
    while !std::fs::read(path).is_ok_and(|bytes| !bytes.is_empty()) {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Finds out how this Kubernetes cluster differs from others.
async fn context(client: &kube::Client) -> Result<Context, String> {
    let groups = client
        .list_api_groups()
        .await
        .map_err(|error| error.to_string())?;
    let mut context = Context {
        assigns_user_ids: groups
            .groups
            .iter()
            .any(|group| group.name == "security.openshift.io"),
        ..Context::default()
    };
    // Strimzi's variable, for an operator that runs outside of the cluster.
    let given = std::env::var("KUBERNETES_SERVICE_DNS_DOMAIN").ok();
    match given.filter(|domain| !domain.is_empty()) {
        Some(domain) => context.domain = domain,
        None => context.find_domain(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()),
    }
    Ok(context)
}

/// The kinds that the API server has, in the versions in which it serves them.
async fn discover_resources(client: &kube::Client) -> Result<BTreeMap<Kind, ApiResource>, String> {
    let mut discover_resources = BTreeMap::new();
    for kind in Kind::WATCHED {
        let api = kind.api();
        if !kind.is_declared() && kind != Kind::PodMonitor {
            discover_resources.insert(kind, built_in(kind));
            continue;
        }
        // The operator handles this kind only if a CRD defines it; Cozystack serves it from its own API
        // server.
        let definitions = ApiResource {
            group: "apiextensions.k8s.io".to_owned(),
            version: "v1".to_owned(),
            api_version: "apiextensions.k8s.io/v1".to_owned(),
            kind: "CustomResourceDefinition".to_owned(),
            plural: "customresourcedefinitions".to_owned(),
        };
        let definitions: Api<DynamicObject> = Api::all_with(client.clone(), &definitions);
        let name = format!("{}.{}", api.plural, api.group);
        let Some(definition) = definitions
            .get_opt(&name)
            .await
            .map_err(|error| error.to_string())?
        else {
            continue;
        };
        let versions = definition.data["spec"]["versions"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        let is_served = |version: &&&str| {
            versions
                .iter()
                .any(|each| each["name"] == **version && each["served"] == true)
        };
        if let Some(version) = api.versions.iter().find(is_served) {
            discover_resources.insert(kind, resource(kind, version));
        }
    }
    Ok(discover_resources)
}

/// Watches the objects of a kind, and keeps the cache up to date.
async fn watch(
    shared: Arc<SharedState>,
    kind: Kind,
    resource: ApiResource,
    api: Api<DynamicObject>,
    listed: mpsc::Sender<()>,
) {
    let mut config = watcher::Config::default().page_size(PAGE_SIZE);
    if !kind.is_declared() {
        // Also the objects of Strimzi: they show which clusters are not this operator's.
        config = config.labels(CLUSTER);
    }
    let mut events = watcher(api, config).default_backoff().boxed();
    let object = |mut reported: DynamicObject| {
        // Drop the managed fields, which take more memory than the object itself.
        reported.metadata.managed_fields = None;
        let mut json = serde_json::to_value(reported).ok()?;
        if kind == Kind::Pod {
            json = trim_pod(&json);
        }
        json["apiVersion"] = resource.api_version.clone().into();
        json["kind"] = resource.kind.clone().into();
        Object::new(kind, json)
    };
    let mut listing = BTreeSet::new();
    while let Some(event) = events.next().await {
        match event {
            Ok(watcher::Event::Apply(reported)) => object(reported)
                .into_iter()
                .for_each(|reported| shared.upsert(&reported)),
            Ok(watcher::Event::Delete(reported)) => object(reported)
                .into_iter()
                .for_each(|reported| shared.forget(&reported.id)),
            Ok(watcher::Event::Init) => listing.clear(),
            Ok(watcher::Event::InitApply(reported)) => {
                if let Some(reported) = object(reported) {
                    listing.insert(reported.id.clone());
                    shared.upsert(&reported);
                }
            }
            Ok(watcher::Event::InitDone) => {
                let known = shared.lock().ids(kind);
                known
                    .iter()
                    .filter(|id| !listing.contains(*id))
                    .for_each(|id| shared.forget(id));
                let _ = listed.try_send(());
            }
            Err(error) => tracing::warn!("operator: {} cannot be watched: {error}", resource.plural),
        }
    }
}

impl SharedState {
    fn lock(&self) -> std::sync::MutexGuard<'_, ObjectCache> {
        lock(&self.store)
    }

    fn notify(&self, clusters: impl IntoIterator<Item = ClusterKey>) {
        for key in clusters {
            // The receiver is gone when the process ends.
            let _ = self.changed.send(key);
        }
    }

    fn upsert(&self, object: &Object) {
        self.notify(self.lock().upsert(object));
    }

    fn forget(&self, id: &ObjectId) {
        self.notify(self.lock().forget(id));
    }
}
