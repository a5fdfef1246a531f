//! Restarts the brokers whose pods are older than their template, while the cluster can spare them.
//!
//! A StatefulSet cannot be left to do that. Controllers have to start together, so it is `Parallel`, and then it stops
//! its highest pod without checking the lower ones, or other pools. So its strategy is `OnDelete`, and this module
//! deletes the pods.
//!
//! Invariant: a broker that runs is stopped only while every other is ready and in sync. The quorum and each partition
//! then lack one member, whatever `min.insync.replicas` is. The brokers decide that, in `/health/in-sync`.

use std::collections::BTreeSet;

use k8s_openapi::jiff::Timestamp;
use serde_json::json;

use crate::health;
use crate::layout::VOTERS;
use crate::object::{Kind, Object, ObjectId};
use crate::plan::{Context, ObservedState, Plan, Step, SyncState};

/// The annotation on a pod with which Strimzi's users request its restart.
const MANUAL: &str = "strimzi.io/manual-rolling-update";

/// How long a broker that has started may recover its logs and catch up, before a change restarts it.
const GRACE_PERIOD_MS: i64 = 300_000;

const FORCE: &str = "to restart a broker at once, delete its pod";

/// A broker of a StatefulSet, with its pod if that exists.
struct BrokerPod<'a> {
    id: i32,
    name: String,
    pool: &'a Object,
    pod: Option<&'a Object>,
}

/// Gives a StatefulSet the strategy `OnDelete`. Returns whether it has that already.
///
/// An apply cannot do this: it would leave the API server's default for `rollingUpdate`, and be refused.
pub(crate) fn take_over(plan: &mut Plan, owner_id: &ObjectId, pool: &Object) -> bool {
    let is_ours = pool.text("/spec/updateStrategy/type") == Some("OnDelete");
    if !is_ours {
        let strategy = json!({ "type": "OnDelete", "rollingUpdate": null });
        plan.patch(owner_id, pool, json!({ "spec": { "updateStrategy": strategy } }));
    }
    is_ours
}

/// Whether a pod of this StatefulSet has yet to restart, or may have to.
pub(crate) fn is_due(observed: &ObservedState, pool: &Object) -> bool {
    !is_observed(pool) || members(observed, pool).any(|member| member.is_outdated())
}

/// Plans the next restart in the `pools` of one cluster. Returns the reason why restarts are not finished, if any.
///
/// A broker that falls behind stays ready, so each is asked: see [`Context::sync`]. `behind` has further brokers that the
/// cluster reports as not in sync. It is `None` if the cluster does not respond. The pods in `observed`, and their
/// responses, must be no older than the last deletion of one.
pub(crate) fn plan(
    plan: &mut Plan,
    context: &Context,
    observed: &ObservedState,
    owner_id: &ObjectId,
    pools: &[&Object],
    behind: Option<&BTreeSet<i32>>,
) -> Option<String> {
    if let Some(pool) = pools.iter().find(|pool| !is_observed(pool)) {
        return Some(format!("{} is being changed", pool.id.name));
    }
    let members: Vec<BrokerPod> = pools.iter().flat_map(|pool| members(observed, pool)).collect();
    let is_pinned = |member: &BrokerPod| members.len() > 1 && member.would_lose_its_votes();
    let outdated = || {
        members
            .iter()
            .filter(|each| each.is_outdated() && !is_pinned(each))
    };
    let Some(last) = outdated().max_by_key(|member| member.id) else {
        let id = members.iter().find(|member| member.is_outdated())?.id;
        return Some(format!(
            "broker {id} is a controller on ephemeral storage, and loses its vote for a while when it restarts: delete its \
             pod while the others are ready, and `klamm cluster` lists at least three voters"
        ));
    };
    let mut missing = behind.cloned().unwrap_or_default();
    let lagging = members.iter().filter(|each| !each.is_in_sync(context));
    missing.extend(lagging.map(|each| each.id));
    // The change may repair such a broker, and restarting it costs the cluster no availability.
    let is_lost = |member: &&BrokerPod| {
        let is_the_only_one = missing.iter().eq([&member.id]);
        !member.is_running() || is_the_only_one && member.is_grace_period_over(observed.now_ms)
    };
    let next = match (outdated().find(is_lost), missing.first()) {
        (Some(lost), _) => lost,
        _ if members.len() == 1 => last,
        (None, Some(id)) => {
            let member = members.iter().find(|each| each.id == *id);
            let pod = member.and_then(|each| each.pod);
            // Deleting another pod would not help: its successor would be rejected too.
            if let Some(member) = member.filter(|_| pod.is_none())
                && let Some(reason) = health::creation_reason(context, member.pool)
            {
                return Some(format!("restarts wait until broker {id} has a pod: {reason}"));
            }
            let reason = pod.and_then(|pod| health::pod_reason(context, pod));
            let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
            return Some(format!(
                "restarts wait until broker {id} is in sync{reason}: {FORCE}"
            ));
        }
        (None, None) if behind.is_none() => {
            return Some(format!("restarts wait until the cluster answers: {FORCE}"));
        }
        (None, None) => {
            let mut states = members.iter().filter_map(|each| context.sync.get(&each.name));
            if let Some(SyncState::NoneToSpare(reason)) = states.find(|state| **state != SyncState::InSync) {
                return Some(format!("restarts wait, since {reason}: {FORCE}"));
            }
            last
        }
    };
    if let Some(pod) = next.pod.filter(|pod| !pod.is_leaving()) {
        plan.add(owner_id, Step::Delete(pod.id.clone()));
    }
    Some(format!("{} restarts", next.name))
}

/// Whether the status of a StatefulSet names the revision of its present template.
fn is_observed(pool: &Object) -> bool {
    pool.json["status"]["observedGeneration"] == pool.generation()
}

fn members<'a>(observed: &'a ObservedState, pool: &'a Object) -> impl Iterator<Item = BrokerPod<'a>> {
    pool.ordinals().map(move |id| {
        let name = format!("{}-{id}", pool.id.name);
        let pod = observed
            .objects
            .get(&ObjectId::new(Kind::Pod, &pool.id.namespace, &name));
        BrokerPod { id, name, pool, pod }
    })
}

impl BrokerPod<'_> {
    fn is_outdated(&self) -> bool {
        self.pod.is_some_and(|pod| {
            pod.label("controller-revision-hash") != self.pool.text("/status/updateRevision")
                || pod.is_marked(MANUAL)
        })
    }

    /// A voter that comes back with an empty disk has lost its votes, and joins again only through a majority of the others.
    fn would_lose_its_votes(&self) -> bool {
        let mut voters = self.pool.annotation(VOTERS).unwrap_or_default().split(',');
        self.pool.json["spec"]["volumeClaimTemplates"][0].is_null()
            && voters.any(|id| id.parse() == Ok(self.id))
    }

    fn is_in_sync(&self, context: &Context) -> bool {
        let sync = context.sync.get(&self.name);
        self.pod.is_some_and(health::is_ready)
            && sync.is_none_or(|sync| matches!(sync, SyncState::InSync | SyncState::NoneToSpare(_)))
    }

    /// Whether the broker's own container runs. A sidecar may have been added to the pod.
    fn is_running(&self) -> bool {
        let name = self.pool.text("/spec/template/spec/containers/0/name");
        let containers = self
            .pod
            .and_then(|pod| pod.json["status"]["containerStatuses"].as_array());
        let mut containers = containers.into_iter().flatten();
        containers.any(|each| each["name"].as_str() == name && !each["state"]["running"].is_null())
    }

    /// Counts from the last change of its readiness: its start, or the end of its first catching up.
    fn is_grace_period_over(&self, now_ms: i64) -> bool {
        let since = self
            .pod
            .and_then(|pod| pod.readiness()["lastTransitionTime"].as_str());
        let since = since.and_then(|since| since.parse::<Timestamp>().ok());
        since.is_some_and(|since| now_ms - since.as_millisecond() >= GRACE_PERIOD_MS)
    }
}
