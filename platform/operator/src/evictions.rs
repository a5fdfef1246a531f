//! Keeps Kubernetes from evicting a broker while another is not in sync.
//!
//! A PodDisruptionBudget counts ready pods, and a broker that falls behind stays ready. So this module lists such a pod
//! in the budget's `status.disruptedPods`, where Kubernetes counts it as unavailable. Unlike a change of `maxUnavailable`,
//! that conflicts with no Helm release, and it expires after two minutes if the operator is gone.

use k8s_openapi::jiff::Timestamp;
use serde_json::{Map, Value, json};

use crate::health;
use crate::object::Object;
use crate::plan::{Context, ObservedState, Plan, Step, SyncState};
use crate::status::timestamp;

/// The age at which an entry is written again: half of the time for which Kubernetes counts it.
const RENEWAL_MS: i64 = 60_000;

/// A younger entry stays. The API server may have written it, for an eviction that the pod does not show yet.
const AGE_MIN_MS: i64 = 5_000;

/// Plans the entries of the `budget` for the brokers of the `pools`.
pub(crate) fn plan(
    plan: &mut Plan,
    context: &Context,
    observed: &ObservedState,
    budget: &Object,
    pools: &[&Object],
) {
    if pools.iter().map(|pool| pool.ordinals().len()).sum::<usize>() < 2 {
        return;
    }
    let mut changes = Map::new();
    let pods = || pools.iter().flat_map(|pool| health::pods_of(observed, pool));
    let sync_of = |pod: &Object| context.sync.get(&pod.id.name);
    // The kubelet may still reach a broker that cannot be asked, and it may be behind. A pod is listed before it is
    // ready: with a full disk, it gets ready without being in sync.
    let is_missing = |pod: &Object| {
        matches!(sync_of(pod), Some(SyncState::Unknown(_))) || health::is_impaired(context, pod)
    };
    // The brokers may lack a voter although all pods look well. One entry then uses up the budget.
    let stand_in = pods().find(|pod| matches!(sync_of(pod), Some(SyncState::NoneToSpare(_))));
    let stand_in = stand_in.filter(|_| !pods().any(is_missing));
    for pod in pods() {
        let listed = budget.json["status"]["disruptedPods"][&pod.id.name].as_str();
        let listed = listed.and_then(|since| since.parse::<Timestamp>().ok());
        let age_ms = listed.map(|since| observed.now_ms - since.as_millisecond());
        if is_missing(pod) || stand_in.is_some_and(|stand_in| stand_in.id == pod.id) {
            if age_ms.is_none_or(|age_ms| age_ms >= RENEWAL_MS) {
                changes.insert(pod.id.name.clone(), json!(timestamp(observed.now_ms)));
            }
        } else if age_ms.is_some_and(|age_ms| age_ms >= AGE_MIN_MS) {
            changes.insert(pod.id.name.clone(), Value::Null);
        }
    }
    if !changes.is_empty() {
        plan.add(&budget.id, Step::Status(json!({ "disruptedPods": changes })));
    }
}

/// Whether a budget has entries, which have to be renewed or removed soon.
pub(crate) fn has_entries(budget: &Object) -> bool {
    let entries = budget.json["status"]["disruptedPods"].as_object();
    entries.is_some_and(|entries| !entries.is_empty())
}
