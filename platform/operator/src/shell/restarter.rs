//! Restarts the brokers of one StatefulSet that the operator did not make, by the rule of `restarts`. The Helm chart
//! runs this beside its brokers. It has no login to them, and needs none for `/health/in-sync`.
//!
//! It also limits their `evictions`, and enlarges their disks, as the template for them in a StatefulSet cannot change.
//! And it generates the password with which they log in to each other: `helm template` would generate another each time.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_support::clock::unix_ms;
use serde_json::json;

use super::generator::RandomGenerator;
use super::kube_client::{KubeClient, built_in};
use super::pod_client::AdminPorts;
use crate::object::{Kind, Object, ObjectId, bytes_of};
use crate::plan::{Context, ObservedState, Plan, Step};
use crate::secrets::{SecretGenerator, encoded};
use crate::{evictions, health, restarts};

/// The pause between two checks of the StatefulSet.
const PAUSE: Duration = Duration::from_secs(2);

/// The annotation of a StatefulSet with the size that its disks are to have.
const DISK_SIZE: &str = "klamm/disk-size";

/// The annotation of a StatefulSet with the name of the Secret for the password between its brokers.
const NODE_SECRET: &str = "klamm/node-secret";

/// Works until the process ends. Without a `namespace`, it takes that of its pod or of the kubeconfig.
///
/// # Errors
/// When the API server cannot be found, or its settings are invalid.
pub async fn keep_restarting(stateful_set: &str, namespace: Option<&str>) -> Result<(), String> {
    let client = kube::Client::try_default()
        .await
        .map_err(|error| error.to_string())?;
    let id = ObjectId::new(
        Kind::StatefulSet,
        namespace.unwrap_or(client.default_namespace()),
        stateful_set,
    );
    let resources = [
        Kind::StatefulSet,
        Kind::Pod,
        Kind::Claim,
        Kind::Budget,
        Kind::Secret,
    ]
    .map(|kind| (kind, built_in(kind)));
    let kube_client = KubeClient::new(client, resources.into());
    let mut reported = None;
    loop {
        let state = round(&kube_client, &id).await.unwrap_or_else(Some);
        if state != reported {
            tracing::info!(
                "operator: {id}: {}",
                state.as_deref().unwrap_or("no restart is due")
            );
            reported = state;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Observes, plans and executes once. Returns what is not finished or has failed, if anything.
async fn round(kube_client: &KubeClient, id: &ObjectId) -> Result<Option<String>, String> {
    let pool = kube_client.get(id).await?.ok_or("it does not exist")?;
    let labels = pool.json["spec"]["selector"]["matchLabels"]
        .as_object()
        .into_iter()
        .flatten();
    let labels: Vec<String> = labels
        .map(|(name, value)| format!("{name}={}", value.as_str().unwrap_or_default()))
        .collect();
    let mut objects = kube_client.pods(&id.namespace, &labels.join(",")).await?;
    objects.insert(id.clone(), pool.clone());
    let observed = ObservedState {
        objects,
        now_ms: unix_ms(),
        ..ObservedState::default()
    };
    let context = Context {
        sync: AdminPorts::of(&observed, &[&pool]).sync_states().await,
        events: kube_client.events(&observed, &[&pool]).await,
        ..Context::default()
    };
    let (mut plan, mut state) = (Plan::default(), None);
    if restarts::take_over(&mut plan, id, &pool) {
        let behind = BTreeSet::new();
        state = restarts::plan(&mut plan, &context, &observed, id, &[&pool], Some(&behind));
    }
    // Readiness does not show a broker that is behind, or that this pod cannot reach.
    let state = state
        .or_else(|| health::unready_reason(&context, &observed, id))
        .or_else(|| {
            let mut ready = health::pods_of(&observed, &pool).filter(|pod| health::is_ready(pod));
            ready.find_map(|pod| health::pod_reason(&context, pod))
        });
    // A failure of one job holds up no other.
    let failures = [
        generate_password(kube_client, &pool).await,
        execute(kube_client, plan).await,
        limit_evictions(kube_client, &context, &observed, &pool).await,
        enlarge(kube_client, &pool).await,
    ];
    let failures = failures.into_iter().filter_map(Result::err);
    let states: Vec<String> = state.into_iter().chain(failures).collect();
    Ok((!states.is_empty()).then(|| states.join("; ")))
}

async fn execute(kube_client: &KubeClient, plan: Plan) -> Result<(), String> {
    for (owner_id, step) in plan.steps {
        kube_client.take(&owner_id, step, |_| true).await?;
    }
    Ok(())
}

/// Puts a password into the Secret that the annotation names, unless it has one. No broker starts before that.
async fn generate_password(kube_client: &KubeClient, pool: &Object) -> Result<(), String> {
    let Some(name) = pool.annotation(NODE_SECRET) else {
        return Ok(());
    };
    let id = ObjectId::new(Kind::Secret, &pool.id.namespace, name);
    let secret = kube_client
        .get(&id)
        .await?
        .ok_or_else(|| format!("there is no {id}"))?;
    if secret.secret("password").is_some() {
        return Ok(());
    }
    // With the version, the patch cannot replace a password that a broker has read since.
    let change = json!({
        "metadata": { "resourceVersion": secret.version() },
        "data": { "password": encoded(&RandomGenerator.password()) },
    });
    kube_client
        .take(&pool.id, Step::Patch(id, change), |_| true)
        .await
}

/// Tells the PodDisruptionBudget with the StatefulSet's name of the brokers that are not in sync.
async fn limit_evictions(
    kube_client: &KubeClient,
    context: &Context,
    observed: &ObservedState,
    pool: &Object,
) -> Result<(), String> {
    let id = ObjectId::new(Kind::Budget, &pool.id.namespace, &pool.id.name);
    let mut plan = Plan::default();
    if let Some(budget) = kube_client.get(&id).await? {
        evictions::plan(&mut plan, context, observed, &budget, &[pool]);
    }
    execute(kube_client, plan).await
}

/// Requests larger disks where the annotation names a larger size.
async fn enlarge(kube_client: &KubeClient, pool: &Object) -> Result<(), String> {
    let Some(size) = pool.annotation(DISK_SIZE) else {
        return Ok(());
    };
    for node in pool.ordinals() {
        let id = ObjectId::new(
            Kind::Claim,
            &pool.id.namespace,
            &format!("data-{}-{node}", pool.id.name),
        );
        let Some(claim) = kube_client.get(&id).await? else {
            continue;
        };
        if claim.text("/spec/resources/requests/storage").and_then(bytes_of) < bytes_of(size) {
            let change = json!({ "spec": { "resources": { "requests": { "storage": size } } } });
            let done = kube_client
                .take(&pool.id, Step::Patch(id.clone(), change), |_| true)
                .await;
            done.map_err(|problem| format!("{id} cannot grow to {size}: {problem}"))?;
        }
    }
    Ok(())
}
