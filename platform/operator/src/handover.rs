//! The stages of a cluster's handover from Strimzi ([docs/operate/strimzi.md](../../../docs/operate/strimzi.md)).
//!
//! The `Kafka` stays the same object. Its new brokers start beside Strimzi's, so their pods, disks and selectors have
//! other names, which begin with the [`stem`]. `mirror` copies the records. Secrets and Services keep their names.
//!
//! Invariant: the operator changes no object of Strimzi before the user has requested that and Strimzi's pods are gone.
//! It never changes or deletes one of Strimzi's pods or disks.

use serde_json::{Value, json};

use crate::object::{CLUSTER, Kind, Labels, MANAGED_BY, OPERATOR, Object, ObjectId, labels};
use crate::plan::{ObservedState, Plan};

/// The annotation with which a user requests a stage: `mirror`, `switch` or `skip-copy`.
pub(crate) const REQUESTED_STAGE: &str = "klamm/from-strimzi";
/// The annotation on the StatefulSets and disks of the new brokers with the furthest stage that they have seen.
const RECORD: &str = "klamm/handover";
/// What the stem of a cluster from Strimzi adds to its name.
pub(crate) const STEM_SUFFIX: &str = "-klamm";

/// The stages, in the order in which a record of one replaces that of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HandoverStage {
    /// The user has not requested a handover.
    Untouched,
    /// Strimzi serves the clients, and the new brokers get its records.
    Mirroring,
    /// The user wants no further copy, and Strimzi's pods are still there.
    Skipping,
    /// The last records are being copied.
    Switching,
    /// The switch has succeeded, and Strimzi's pods are still there.
    Copied,
    /// The user has gone back to Strimzi after the switch had begun. Opened mirrors cannot follow it again.
    Withdrawn,
    /// The cluster is this operator's.
    Done,
}

const RECORDED: [(HandoverStage, &str); 4] = [
    (HandoverStage::Switching, "switching"),
    (HandoverStage::Copied, "copied"),
    (HandoverStage::Withdrawn, "withdrawn"),
    (HandoverStage::Done, "done"),
];

/// The stage of a cluster; `None` if Strimzi has not run it.
pub(crate) fn stage(observed: &ObservedState, kafka: &Object) -> Option<HandoverStage> {
    let has_stem = stem(observed, &kafka.id.name) != kafka.id.name;
    let recorded = recorded(observed);
    let has_traces = left_by_strimzi(observed, "Kafka").any(|object| object.id.kind != Kind::Secret);
    if recorded == Some(HandoverStage::Done) || has_stem && !has_traces {
        return Some(HandoverStage::Done);
    }
    if !has_stem && (!has_traces || stage_holders(observed).next().is_some()) {
        return None;
    }
    let runs = runs(observed, "Kafka");
    let switch = ObjectId::new(Kind::Pod, &kafka.id.namespace, &helper(&kafka.id.name, "switch"));
    let has_switched = observed.objects.get(&switch).is_some_and(has_succeeded);
    Some(match (kafka.annotation(REQUESTED_STAGE), recorded) {
        (Some("skip-copy"), _) if runs => HandoverStage::Skipping,
        (Some("skip-copy"), _) => HandoverStage::Done,
        (Some("switch"), Some(HandoverStage::Copied)) if runs => HandoverStage::Copied,
        (Some("switch"), Some(HandoverStage::Copied)) => HandoverStage::Done,
        (Some("switch"), Some(HandoverStage::Switching)) if has_switched => HandoverStage::Copied,
        (Some("switch"), None | Some(HandoverStage::Switching)) => HandoverStage::Switching,
        (_, Some(_)) => HandoverStage::Withdrawn,
        (Some("mirror"), None) => HandoverStage::Mirroring,
        (_, None) => HandoverStage::Untouched,
    })
}

/// The name that the pods, disks and inner Services of a cluster's brokers begin with, once it has any of them.
pub(crate) fn stem(observed: &ObservedState, cluster: &str) -> String {
    let (stem, label) = (
        format!("{cluster}{STEM_SUFFIX}"),
        format!("{cluster}{STEM_SUFFIX}-kafka"),
    );
    let mut own = stage_holders(observed).chain(observed.of(Kind::Service));
    match own.any(|object| object.label("strimzi.io/name") == Some(&label)) {
        true => stem,
        false => cluster.to_owned(),
    }
}

/// The name of an object that helps to copy a cluster's records.
pub(crate) fn helper(cluster: &str, job: &str) -> String {
    format!("{cluster}{STEM_SUFFIX}-{job}")
}

/// The labels that select the pod which copies a cluster's records.
pub(crate) fn helper_selector(cluster: &str) -> Labels {
    labels(&[
        (CLUSTER, cluster),
        ("strimzi.io/name", &helper(cluster, "mirror")),
    ])
}

/// The objects that carry the recorded stage, so that it lasts as long as the brokers' data.
fn stage_holders(observed: &ObservedState) -> impl Iterator<Item = &Object> {
    observed.pools().chain(observed.of(Kind::Claim))
}

/// The furthest stage that was recorded.
pub(crate) fn recorded(observed: &ObservedState) -> Option<HandoverStage> {
    let words = stage_holders(observed).filter_map(|object| object.annotation(RECORD));
    let stages = words.filter_map(|word| RECORDED.iter().find(|(_, known)| *known == word));
    stages.map(|(stage, _)| *stage).max()
}

/// Records a stage that later rounds depend on.
pub(crate) fn record(plan: &mut Plan, observed: &ObservedState, owner_id: &ObjectId, stage: HandoverStage) {
    let Some((_, word)) = RECORDED.iter().find(|(known, _)| *known == stage) else {
        return;
    };
    for object in
        stage_holders(observed).filter(|each| each.annotation(RECORD) != Some(word) && !each.is_leaving())
    {
        plan.patch(
            owner_id,
            object,
            json!({ "metadata": { "annotations": { RECORD: word } } }),
        );
    }
}

/// The pods, disks, Services and Secrets that Strimzi has made for a resource of this kind.
fn left_by_strimzi<'a>(observed: &'a ObservedState, kind: &'a str) -> impl Iterator<Item = &'a Object> {
    let kinds = [Kind::Pod, Kind::Claim, Kind::Service, Kind::Secret];
    let found = observed
        .objects
        .values()
        .filter(move |each| kinds.contains(&each.id.kind));
    found.filter(move |object| object.belongs_to_strimzi() && object.label("strimzi.io/kind") == Some(kind))
}

/// Whether Strimzi has pods for a resource of this kind. Those of a `Kafka` include its topic and user operators.
pub(crate) fn runs(observed: &ObservedState, kind: &str) -> bool {
    left_by_strimzi(observed, kind).any(|object| object.id.kind == Kind::Pod)
}

/// Whether Strimzi has pods for the `Kafka` that are not terminating.
pub(crate) fn stays(observed: &ObservedState) -> bool {
    left_by_strimzi(observed, "Kafka").any(|object| object.id.kind == Kind::Pod && !object.is_leaving())
}

/// Whether the workers of a `KafkaConnect` are still Strimzi's. They keep their state in topics, so nothing is copied.
pub(crate) fn holds_connect(observed: &ObservedState) -> bool {
    let mut left = left_by_strimzi(observed, "KafkaConnect");
    let is_asked = |connect: &Object| connect.annotation(REQUESTED_STAGE) == Some("switch");
    runs(observed, "KafkaConnect")
        || left.any(|object| object.id.kind == Kind::Service)
            && !observed.of(Kind::Connect).all(is_asked)
            && observed
                .of(Kind::StatefulSet)
                .all(|set| set.is_of_brokers() || set.belongs_to_bridge())
}

/// Whether the pods of a `KafkaBridge` are still Strimzi's.
pub(crate) fn holds_bridge(observed: &ObservedState) -> bool {
    let is_asked = |bridge: &Object| bridge.annotation(REQUESTED_STAGE) == Some("switch");
    runs(observed, "KafkaBridge")
        || left_by_strimzi(observed, "KafkaBridge").any(|object| object.id.kind == Kind::Service)
            && !observed.of(Kind::Bridge).all(is_asked)
            && !observed.of(Kind::StatefulSet).any(Object::belongs_to_bridge)
}

/// Whether the program of a pod has exited successfully. A sidecar may still run.
fn has_succeeded(pod: &Object) -> bool {
    // The program in an older image also ends with 0 when its pod is deleted or evicted.
    if pod.is_leaving() || pod.text("/status/phase") == Some("Failed") {
        return false;
    }
    let containers = pod.json["status"]["containerStatuses"].as_array();
    let mut containers = containers.into_iter().flatten();
    containers.any(|each| each["name"] == "mirror" && each["state"]["terminated"]["exitCode"] == 0)
}

impl Plan {
    /// Makes an object of Strimzi the operator's own, and makes this further `change` to it.
    pub(crate) fn adopt(&mut self, owner_id: &ObjectId, object: &Object, mut change: Value) {
        change["metadata"]["labels"][MANAGED_BY] = OPERATOR.into();
        // Null unless the change has owners: Strimzi's may be a pool, whose deletion would take the object along.
        change["metadata"]["ownerReferences"] = change["metadata"]["ownerReferences"].take();
        self.patch(owner_id, object, change);
    }

    /// The same as [`Plan::want`], but an object of Strimzi with that name is adopted first. So a Service keeps its
    /// addresses.
    pub(crate) fn apply_or_adopt(
        &mut self,
        observed: &ObservedState,
        owner_id: &ObjectId,
        desired: Object,
    ) -> bool {
        let Some(existing) = observed
            .objects
            .get(&desired.id)
            .filter(|existing| existing.belongs_to_strimzi())
        else {
            return self.want(observed, owner_id, desired);
        };
        let mut change = json!({});
        // An apply removes no port that another program has written.
        if let (Some(ports), Some(own)) = (
            existing.json["spec"]["ports"].as_array(),
            desired.json["spec"]["ports"].as_array(),
        ) {
            let kept = ports
                .iter()
                .filter(|port| own.iter().any(|own| own["port"] == port["port"]));
            let kept: Vec<&Value> = kept.collect();
            change["spec"]["ports"] = if kept.is_empty() { json!(own) } else { json!(kept) };
        }
        self.adopt(owner_id, existing, change);
        false
    }
}
