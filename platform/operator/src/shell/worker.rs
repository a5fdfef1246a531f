//! Reconciles one cluster: plans and executes steps until none remain.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use klamm_support::clock::unix_ms;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::cluster_client::ClusterClient;
use super::generator::RandomGenerator;
use super::kube_client::KubeClient;
use super::pod_client::AdminPorts;
use super::{ClusterKey, SharedState};
use crate::object::{CLUSTER, Kind, Object, ObjectId};
use crate::plan::{Context, ObservedState, Step};
use crate::reconcile::reconcile;
use crate::secret_references::SecretReferences;
use crate::{
    accepted, authorities, client_settings, connectors, declared, evictions, preferred_elections, racks,
    restarts, storage, users,
};

/// The interval at which a worker polls the state inside its cluster when no event arrives.
const POLL_INTERVAL: Duration = Duration::from_secs(120);

/// The interval while partitions move. While an object is not ready, the time grows from this to [`PAUSE_MAX`]: the
/// object may wait for brokers, for Connect or for a user's Secret, and no watch reports these.
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The interval at which the brokers are asked between rounds. No watch reports a broker that falls behind.
const SYNC_INTERVAL: Duration = Duration::from_secs(10);

/// Events within this time are handled together. After a failure the pause grows.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// After this time a round releases its permit and continues without one: brokers that do not respond must not hold up
/// other clusters.
const PERMIT_HOLD_MAX: Duration = Duration::from_secs(2);

struct Worker {
    kube_client: Arc<KubeClient>,
    key: ClusterKey,
    image: String,
    context: Context,
    cluster_client: ClusterClient,
    /// The admin ports of the brokers in the last round.
    admin_ports: AdminPorts,
    problems: BTreeMap<ObjectId, String>,
    /// The objects for which a step of the last round has succeeded.
    served: BTreeSet<ObjectId>,
    /// The next wait for an object that is not ready.
    backoff: Duration,
}

/// Works until its task is aborted.
pub(crate) async fn run(
    shared: Arc<SharedState>,
    kube_client: Arc<KubeClient>,
    key: ClusterKey,
    image: String,
    context: Context,
    wake: Arc<Notify>,
) {
    let mut worker = Worker {
        cluster_client: ClusterClient::new(&key.0, &key.1),
        admin_ports: AdminPorts::default(),
        kube_client,
        key,
        image,
        context,
        problems: BTreeMap::new(),
        served: BTreeSet::new(),
        backoff: POLL_INTERVAL_MIN,
    };
    let mut pause = PAUSE;
    loop {
        tokio::time::sleep(pause).await;
        let wait = {
            let turn = shared.permits.acquire().await;
            // On the heap, so that an idle worker keeps no memory for it.
            let mut round = Box::pin(worker.round(&shared));
            let early = timeout(PERMIT_HOLD_MAX, &mut round).await;
            drop(turn);
            match early {
                Ok(wait) => wait,
                Err(_) => round.await,
            }
        };
        // An object whose step keeps failing must not slow down the others, which need several rounds each.
        let served = std::mem::take(&mut worker.served);
        let has_progress = served.iter().any(|id| !worker.problems.contains_key(id));
        pause = match worker.problems.is_empty() || has_progress {
            true => PAUSE,
            false => (pause * 2).min(PAUSE_MAX),
        };
        worker.idle(wait, &wake).await;
    }
}

impl Worker {
    /// Waits for an event, for a broker that falls behind or catches up, or at most for `wait`.
    async fn idle(&mut self, wait: Duration, wake: &Notify) {
        let deadline = Instant::now() + wait;
        loop {
            let until = deadline.min(Instant::now() + SYNC_INTERVAL);
            if timeout_at(until, wake.notified()).await.is_ok() {
                break;
            }
            if until == deadline {
                return;
            }
            if Box::pin(self.admin_ports.sync_states()).await != self.context.sync {
                break;
            }
        }
        self.backoff = POLL_INTERVAL_MIN;
    }

    async fn read_sync_states(&mut self, observed: &ObservedState) {
        let pools: Vec<&Object> = observed.pools().collect();
        self.admin_ports = AdminPorts::of(observed, &pools);
        self.context.sync = self.admin_ports.sync_states().await;
    }

    async fn read_routes(&mut self, observed: &mut ObservedState) {
        let routes = self.kube_client.routes(&self.key.0, &self.key.1).await;
        self.context.routes_error = routes.as_ref().err().cloned();
        let routes = routes.into_iter().flatten();
        observed
            .objects
            .extend(routes.map(|route| (route.id.clone(), route)));
    }

    /// Asks the brokers and Connect. They run with the accepted specs, so those say how to reach them.
    async fn observe_cluster(&mut self, observed: &mut ObservedState) {
        let Some(mut running) = accepted::restored(observed) else {
            return self.cluster_client.observe(&mut self.context, observed).await;
        };
        add_user_secrets(&self.kube_client, &mut running).await;
        self.cluster_client.observe(&mut self.context, &mut running).await;
        (observed.inside, observed.connectors) = (running.inside, running.connectors);
        let secrets = running
            .objects
            .into_iter()
            .filter(|(id, _)| id.kind == Kind::Secret);
        observed.objects.extend(secrets);
    }

    /// Observes, plans and executes once. Returns how long the next round can wait.
    async fn round(&mut self, shared: &SharedState) -> Duration {
        let mut observed = ObservedState {
            objects: shared.lock().of(&self.key),
            problems: self.problems.clone(),
            now_ms: unix_ms(),
            has_pod_monitors: self.kube_client.has_kind(Kind::PodMonitor),
            ..ObservedState::default()
        };
        let own = observed.objects.values().filter(|object| !object.is_foreign());
        let known: BTreeSet<ObjectId> = own.map(|object| object.id.clone()).collect();
        add_user_secrets(&self.kube_client, &mut observed).await;
        self.read_sync_states(&observed).await;
        self.observe_cluster(&mut observed).await;
        if let Err(problem) = self.read_pods_again(&mut observed).await {
            tracing::warn!("operator: the pods of {}/{}: {problem}", self.key.0, self.key.1);
            return PAUSE_MAX;
        }
        self.read_node_labels(&mut observed).await;
        let sets: Vec<&Object> = observed.of(Kind::StatefulSet).collect();
        self.context.events = self.kube_client.events(&observed, &sets).await;
        self.read_routes(&mut observed).await;
        let plan = reconcile(
            &self.context,
            &observed,
            &self.key.1,
            &self.image,
            &mut RandomGenerator,
        );
        if let Err(problem) = self.cluster_client.elect(preferred_elections(&observed)).await {
            tracing::warn!(
                "operator: the leaders of {}/{}: {problem}",
                self.key.0,
                self.key.1
            );
        }
        let mut has_more_work = !std::mem::take(&mut self.problems).is_empty();
        for (owner_id, step) in plan.steps {
            let words = step.in_words();
            let done = match step {
                Step::Change(change) => {
                    // No watch reports changes inside a cluster.
                    has_more_work = true;
                    self.cluster_client.change(change).await
                }
                step => {
                    self.kube_client
                        .take(&owner_id, step, |id| known.contains(id))
                        .await
                }
            };
            if let Err(problem) = done {
                tracing::warn!("operator: {owner_id}: {problem}");
                self.problems.insert(owner_id, problem);
                continue;
            }
            if let Some(words) = words {
                tracing::info!("operator: for {owner_id}: {words}");
            }
            self.served.insert(owner_id);
        }
        let mut topics = observed
            .inside
            .iter()
            .flat_map(|reported| reported.topics.values());
        let mut declared = observed
            .objects
            .values()
            .filter(|object| object.id.kind.is_declared());
        if has_more_work || !self.problems.is_empty() {
            Duration::ZERO
        } else if topics.any(|topic| topic.is_moving) {
            POLL_INTERVAL_MIN
        } else if declared.any(|object| object.is_leaving() || object.readiness()["status"] != "True")
            || observed.of(Kind::Budget).any(evictions::has_entries)
        {
            let longer = (self.backoff * 2).min(PAUSE_MAX);
            std::mem::replace(&mut self.backoff, longer)
        } else {
            self.cluster_client.close();
            POLL_INTERVAL
        }
    }

    /// Reads the labels of the Kubernetes nodes whose pods wait for their rack.
    async fn read_node_labels(&mut self, observed: &mut ObservedState) {
        self.context.machines.clear();
        let names: BTreeSet<String> = racks::waiting(observed)
            .map(|(_, name, _)| name.to_owned())
            .collect();
        for name in names {
            match self.kube_client.node_labels(&name).await {
                Ok(labels) => _ = self.context.machines.insert(name, labels),
                Err(problem) => {
                    let kafka = ObjectId::new(Kind::Kafka, &self.key.0, &self.key.1);
                    observed
                        .problems
                        .insert(kafka, format!("spec.kafka.rack: node {name}: {problem}"));
                }
            }
        }
    }

    /// Reads the pods and their brokers' state again before a restart. The watch may still show a broker that was just
    /// stopped as ready.
    async fn read_pods_again(&mut self, observed: &mut ObservedState) -> Result<(), String> {
        if observed.pools().any(|pool| restarts::is_due(observed, pool)) {
            let labels = format!("{CLUSTER}={}", self.key.1);
            let pods = self.kube_client.pods(&self.key.0, &labels).await?;
            observed.objects.retain(|id, _| id.kind != Kind::Pod);
            observed.objects.extend(pods);
            self.read_sync_states(observed).await;
        }
        Ok(())
    }
}

/// Adds the Secrets that users name in their objects. No watch covers these.
async fn add_user_secrets(kube_client: &KubeClient, observed: &mut ObservedState) {
    let mut desired = BTreeSet::from_iter(connectors::user_secrets(observed));
    for object in observed.objects.values() {
        let id = |name: &str| ObjectId::new(Kind::Secret, &object.id.namespace, name);
        match object.id.kind {
            Kind::Kafka => {
                desired.extend(declared::user_secrets(object).map(id));
                desired.extend(authorities::user_secrets(object));
                desired.extend(crate::oauth::user_secrets(object));
                desired.insert(storage::user_secret(object));
                desired.extend(crate::http_certificate::source(observed, object).map(|(id, _)| id));
                let references = SecretReferences::of_brokers(object);
                desired.extend(
                    declared::free_settings(object).flat_map(|settings| references.secrets(settings)),
                );
            }
            Kind::User => desired.extend(users::user_password(object).map(|(name, _)| id(name))),
            Kind::Connect | Kind::Bridge => desired.extend(client_settings::user_secrets(object)),
            _ => {}
        }
    }
    desired.retain(|id| !observed.objects.contains_key(id));
    for id in desired {
        match kube_client.get(&id).await {
            Ok(Some(secret)) => {
                observed.objects.insert(id, secret);
            }
            Ok(None) => {}
            Err(problem) => tracing::warn!("operator: {id}: {problem}"),
        }
    }
}
