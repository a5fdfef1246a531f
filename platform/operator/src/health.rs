//! Why pods do not serve, for the status of their objects: in the words of Kubernetes while a container does not run,
//! and then in those of the pod's own health.

use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

use crate::object::{Kind, Object, ObjectId};
use crate::plan::{Context, ObservedState, SyncState};

/// The existing pods of a StatefulSet that are not being deleted.
pub(crate) fn pods_of<'a>(observed: &'a ObservedState, set: &'a Object) -> impl Iterator<Item = &'a Object> {
    let pods = set.ordinals().filter_map(move |ordinal| {
        let name = format!("{}-{ordinal}", set.id.name);
        observed
            .objects
            .get(&ObjectId::new(Kind::Pod, &set.id.namespace, &name))
    });
    pods.filter(|pod| !pod.is_leaving())
}

/// The container of a pod that has a port of this name, and the port's number.
pub(crate) fn container_port<'a>(pod: &'a Object, name: &str) -> Option<(&'a Value, u16)> {
    let mut containers = pod.json["spec"]["containers"].as_array()?.iter();
    containers.find_map(|container| {
        let port = container["ports"]
            .as_array()?
            .iter()
            .find(|port| port["name"] == name)?;
        Some((container, port["containerPort"].as_u64()?.try_into().ok()?))
    })
}

/// Whether a pod is in its Services.
pub(crate) fn is_ready(pod: &Object) -> bool {
    !pod.is_leaving() && pod.readiness()["status"] == "True"
}

/// Whether a pod is not ready, or its broker reports that it is not in sync.
pub(crate) fn is_impaired(context: &Context, pod: &Object) -> bool {
    let sync = context.sync.get(&pod.id.name);
    !is_ready(pod) || matches!(sync, Some(SyncState::Behind | SyncState::Unregistered))
}

/// Why a StatefulSet does not serve as it should; `None` if it does.
pub(crate) fn unready_reason(context: &Context, observed: &ObservedState, id: &ObjectId) -> Option<String> {
    let Some(set) = observed.objects.get(id) else {
        return Some(format!("{} is being made", id.name));
    };
    let number = |pointer: &str| set.json.pointer(pointer).and_then(Value::as_i64).unwrap_or(0);
    let (desired, ready) = (number("/spec/replicas"), number("/status/readyReplicas"));
    let detail = first_reason(context, observed, set);
    if number("/status/observedGeneration") < set.generation() || ready < desired {
        let summary = format!("{ready} of {desired} pods of {} are ready", id.name);
        return Some(explained(summary, detail));
    }
    detail
}

/// The same for a StatefulSet that restarts its pods itself. `is_applied` says whether it has its latest declaration.
pub(crate) fn rollout_reason(
    context: &Context,
    observed: &ObservedState,
    id: &ObjectId,
    is_applied: bool,
) -> Option<String> {
    let set = observed.objects.get(id);
    let is_rolling =
        set.is_some_and(|set| set.json["status"]["currentRevision"] != set.json["status"]["updateRevision"]);
    if is_applied && !is_rolling {
        return unready_reason(context, observed, id);
    }
    let detail = set.and_then(|set| first_reason(context, observed, set));
    Some(explained(format!("{} is being changed", id.name), detail))
}

/// A summary, with the detail after it if there is one.
pub(crate) fn explained(summary: String, detail: Option<String>) -> String {
    match detail {
        Some(detail) => format!("{summary}: {detail}"),
        None => summary,
    }
}

fn first_reason(context: &Context, observed: &ObservedState, set: &Object) -> Option<String> {
    let has_problem = |pod: &&Object| is_impaired(context, pod) || context.health.contains_key(&pod.id.name);
    let impaired: Vec<&Object> = pods_of(observed, set).filter(has_problem).collect();
    // A pod that is missing or cannot start is often why the others are not ready.
    let stopped = impaired.iter().filter(|pod| start_reason(context, pod).is_some());
    creation_reason(context, set)
        .or_else(|| stopped.chain(&impaired).find_map(|pod| pod_reason(context, pod)))
}

/// The StatefulSet if it lacks a pod, and its pods that are pending for no known reason. Kubernetes explains these only
/// in events.
pub(crate) fn unexplained<'a>(
    observed: &'a ObservedState,
    set: &'a Object,
) -> impl Iterator<Item = &'a Object> {
    let lacks_pod = set.ordinals().any(|ordinal| {
        let name = format!("{}-{ordinal}", set.id.name);
        let id = ObjectId::new(Kind::Pod, &set.id.namespace, &name);
        !observed.objects.contains_key(&id)
    });
    let is_pending =
        |pod: &&Object| pod.text("/status/phase") == Some("Pending") && container_reason(pod).is_none();
    lacks_pod
        .then_some(set)
        .into_iter()
        .chain(pods_of(observed, set).filter(is_pending))
}

/// Why a StatefulSet cannot create a pod or its claim, such as a quota or an admission policy.
pub(crate) fn creation_reason(context: &Context, set: &Object) -> Option<String> {
    latest_warning(context, set).map(|event| event["message"].as_str().unwrap_or_default().to_owned())
}

/// The latest event of an object, if it is a warning. A later event of progress makes a warning obsolete.
fn latest_warning<'a>(context: &'a Context, object: &Object) -> Option<&'a Value> {
    let is_warning = |event: &&Value| event["type"] == "Warning";
    let second = |event: &Value| {
        let times = [
            &event["lastTimestamp"],
            &event["series"]["lastObservedTime"],
            &event["eventTime"],
        ];
        let time = times
            .into_iter()
            .find_map(|time| time.as_str()?.parse::<Timestamp>().ok());
        time.map(Timestamp::as_second)
    };
    // The pod's condition says whether it still lacks a node.
    let events = context.events.get(&object.id)?.iter();
    let events = events.filter(|event| event["reason"] != "FailedScheduling");
    events
        .max_by_key(|event| (second(event), is_warning(event)))
        .filter(is_warning)
}

/// Why a pod does not run, by its status or else by its events.
fn start_reason(context: &Context, pod: &Object) -> Option<String> {
    container_reason(pod).or_else(|| {
        let event = latest_warning(context, pod)?;
        let (reason, message) = (event["reason"].as_str()?, event["message"].as_str()?);
        Some(format!("cannot start ({reason}): {message}"))
    })
}

/// What is known to be wrong with a pod, after its name.
pub(crate) fn pod_reason(context: &Context, pod: &Object) -> Option<String> {
    let name = &pod.id.name;
    if let Some(reason) = start_reason(context, pod) {
        return Some(format!("pod {name} {reason}"));
    }
    let summary = match context.sync.get(name) {
        Some(SyncState::Behind) => format!("pod {name} has replicas that are not in sync"),
        Some(SyncState::Unregistered) => format!("pod {name} is not in the cluster"),
        Some(SyncState::Unknown(error)) => return Some(format!("pod {name} cannot be asked: {error}")),
        Some(SyncState::InSync | SyncState::NoneToSpare(_)) => return None,
        None => return Some(format!("pod {name}: {}", context.health.get(name)?)),
    };
    Some(explained(summary, context.health.get(name).cloned()))
}

/// Why a container of the pod does not run, unless it is only being started.
fn container_reason(pod: &Object) -> Option<String> {
    let list = |name: &str| pod.json["status"][name].as_array().into_iter().flatten();
    let is_unscheduled = |each: &&Value| each["type"] == "PodScheduled" && each["status"] == "False";
    if let Some(condition) = list("conditions").find(is_unscheduled) {
        return Some(format!("has no node: {}", condition["message"].as_str()?));
    }
    let mut stopped = list("containerStatuses").filter(|each| each["state"]["running"].is_null());
    stopped.find_map(|container| {
        let waiting = &container["state"]["waiting"];
        let ends = ["state", "lastState"].map(|state| &container[state]["terminated"]);
        let end = ends.into_iter().find(|end| !end["exitCode"].is_null());
        match (waiting["reason"].as_str(), end) {
            (None | Some("CrashLoopBackOff"), Some(end)) => {
                let reason = end["reason"].as_str().unwrap_or("Error");
                let summary = format!("has ended with status {} ({reason})", end["exitCode"]);
                // The end of the container's log.
                let last_line = end["message"].as_str().and_then(|log| log.trim().lines().last());
                Some(explained(summary, last_line.map(str::to_owned)))
            }
            (None | Some("ContainerCreating" | "PodInitializing"), _) => None,
            (Some(reason), _) => {
                let message = waiting["message"].as_str().map(str::to_owned);
                Some(explained(format!("cannot start ({reason})"), message))
            }
        }
    })
}
