//! `KafkaTopic`: keeps what these objects declare, and reverts changes to it that are made by other means. All else is
//! left alone: other settings, topics without such an object, and the topic of one with `strimzi.io/managed: "false"`.
//!
//! A mirror belongs to the program that copies it, such as the link of a standby. The operator does not delete it, and
//! changes nothing that follows its source.

use std::collections::{BTreeMap, BTreeSet};

use klamm_balance::Goal;
use klamm_client::admin::{MIRROR_SOURCE, is_same_config_value};
use klamm_protocol::CollectMap;
use klamm_protocol::standby::is_mirror_setting;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::object::{Kind, Object, PAUSED, to_kafka_strings};
use crate::ownership::{self, DeclaredNames};
use crate::plan::{Change, ObservedState, ObservedTopic, Plan, ReportedState};
use crate::status::Readiness;
use crate::{placement, refusals};

/// The beginnings of the settings that a mirror does not get from its source.
const NOT_MIRRORED: [&str; 4] = [
    "follower.replication.throttled.",
    "leader.replication.throttled.",
    "local.retention.",
    "remote.",
];

/// Follows the reason why a topic cannot be deleted.
const KEEP_ADVICE: &str = ". To delete only this object, set its annotation strimzi.io/managed to false";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    partitions: Option<i32>,
    replicas: Option<i32>,
    config: BTreeMap<String, Value>,
}

/// The topic that an object is about.
pub(crate) fn name_of(topic: &Object) -> &str {
    let reported = topic
        .text("/status/topicName")
        .or_else(|| topic.text("/spec/topicName"));
    reported.unwrap_or(&topic.id.name)
}

/// Plans the changes to topics; `brokers` are those of the cluster, `None` if there is no cluster.
pub(crate) fn plan(plan: &mut Plan, observed: &ObservedState, brokers: Option<&BTreeSet<i32>>) {
    let (mut topics, unmanaged): (Vec<&Object>, _) =
        observed.of(Kind::Topic).partition(|topic| is_managed(topic));
    for topic in unmanaged {
        if topic.is_leaving() {
            plan.release(topic);
            continue;
        }
        // Without these, it may name another topic once it is managed again.
        plan.disown(topic);
        let more = json!({ "topicName": null, "topicId": null });
        plan.tell(observed, topic, Readiness::Unmanaged, &[], more);
    }
    // Of several objects for one topic, the oldest counts.
    topics.sort_by_key(|topic| (topic.text("/metadata/creationTimestamp"), &topic.id.name));
    let mut taken = BTreeSet::new();
    for topic in topics {
        if topic.is_leaving() {
            match brokers {
                Some(_) => delete(plan, observed, topic),
                None => plan.release(topic),
            }
            continue;
        }
        let (ready, more) = match taken.insert(name_of(topic)) {
            _ if topic.is_marked(PAUSED) => (Readiness::Paused, Value::Null),
            true => plan_topic(plan, observed, topic, brokers),
            false => (
                Readiness::No(format!("another KafkaTopic is about {} too", name_of(topic))),
                Value::Null,
            ),
        };
        plan.tell(observed, topic, ready, &[], more);
    }
}

fn is_managed(topic: &Object) -> bool {
    let managed = topic.annotation("strimzi.io/managed");
    !managed.is_some_and(|value| value.trim().eq_ignore_ascii_case("false"))
}

fn is_mirror(topic: &ObservedTopic) -> bool {
    let source = topic.config.get(MIRROR_SOURCE.as_str());
    source.is_some_and(|source| !source.is_empty())
}

/// Whether the operator may change a setting of this topic.
fn may_change(topic: &ObservedTopic, setting: &str) -> bool {
    match is_mirror(topic) {
        true => NOT_MIRRORED.iter().any(|prefix| setting.starts_with(prefix)),
        false => !is_mirror_setting(setting),
    }
}

/// Why an object that names another topic than before is refused.
fn renaming(topic: &Object) -> Option<String> {
    let name = name_of(topic);
    (topic.text("/spec/topicName").unwrap_or(&topic.id.name) != name)
        .then(|| format!("the topic is {name}, and cannot get another name"))
}

/// Deletes the topic of a deleted object, and then removes the object's finalizer.
fn delete(plan: &mut Plan, observed: &ObservedState, topic: &Object) {
    let name = name_of(topic);
    let mut staying = observed
        .of(Kind::Topic)
        .filter(|other| !other.is_leaving() && is_managed(other));
    if staying.any(|other| name_of(other) == name) {
        return plan.release(topic);
    }
    // If the brokers cannot be queried, the topic may still exist.
    let Some(reported) = &observed.inside else {
        return plan.tell_undeleted(observed, topic, Some("the cluster does not answer"), KEEP_ADVICE);
    };
    match renaming(topic) {
        // A standby keeps the mirror of a deleted topic, so that the deletion can be undone.
        _ if reported.topics.get(name).is_none_or(is_mirror) => plan.release(topic),
        // The user may take this for the object of the other topic.
        Some(problem) => {
            let advice = "name it again to delete it, or set strimzi.io/managed to false to keep it";
            plan.tell(
                observed,
                topic,
                Readiness::No(format!("{problem}: {advice}")),
                &[],
                Value::Null,
            );
        }
        None => {
            plan.change(&topic.id, Change::DeleteTopic(name.to_owned()));
            plan.tell_undeleted(observed, topic, None, KEEP_ADVICE);
        }
    }
}

fn plan_topic(
    plan: &mut Plan,
    observed: &ObservedState,
    topic: &Object,
    brokers: Option<&BTreeSet<i32>>,
) -> (Readiness, Value) {
    // The status names no topic yet: the refused field may be the one with its name.
    if let Some(refusal) = refusals::refusal(observed, topic) {
        return (Readiness::No(refusal), Value::Null);
    }
    let name = name_of(topic);
    let status = json!({ "topicName": name });
    let read = topic
        .spec()
        .and_then(|spec: Spec| Ok((to_kafka_strings(&spec.config)?, spec)));
    let (config, spec) = match read {
        Ok(read) => read,
        Err(problem) => return (Readiness::No(problem), status),
    };
    let Some(brokers) = brokers else {
        return (
            Readiness::No("there is no Kafka of the name in its label strimzi.io/cluster".to_owned()),
            status,
        );
    };
    if let Some(problem) = renaming(topic) {
        return (Readiness::No(problem), status);
    }
    if let Some(setting) = config.keys().find(|setting| is_mirror_setting(setting)) {
        let problem = format!("config: Klamm sets {setting} itself, so leave it out");
        return (Readiness::No(problem), status);
    }
    let Some(reported) = &observed.inside else {
        return (
            Readiness::Soon("the cluster does not answer yet".to_owned()),
            status,
        );
    };
    let existing = reported.topics.get(name);
    let changeable = existing.into_iter().flat_map(|existing| {
        existing
            .config
            .keys()
            .filter(move |setting| may_change(existing, setting))
    });
    let owned = ownership::owned(topic, changeable.cloned().collect());
    if !(plan.claim(topic, &config.keys().cloned().collect(), &owned) && plan.hold(topic)) {
        return (Readiness::Soon("it is being made".to_owned()), status);
    }
    let Some(existing) = existing else {
        let create = Change::CreateTopic {
            name: name.to_owned(),
            partitions: spec.partitions,
            replicas: spec.replicas,
            config,
        };
        plan.change(&topic.id, create);
        return (Readiness::Soon("it is being made".to_owned()), status);
    };
    let status = json!({ "topicName": name, "topicId": existing.id });
    let ready = resize(plan, topic, &spec, reported, existing, brokers)
        .unwrap_or_else(|| configure(plan, topic, &config, existing, &owned));
    (ready, status)
}

/// Plans to set the `declared` settings, and to unset the `owned` ones that are no longer declared.
fn configure(
    plan: &mut Plan,
    topic: &Object,
    declared: &BTreeMap<String, String>,
    existing: &ObservedTopic,
    owned: &DeclaredNames,
) -> Readiness {
    let differing = declared.iter().filter(|(setting, value)| {
        let present = existing.config.get(*setting);
        present.is_none_or(|present| !is_same_config_value(present, value))
    });
    let (changeable, mirrored): (Vec<_>, Vec<_>) =
        differing.partition(|(setting, _)| may_change(existing, setting));
    let mut config: BTreeMap<String, Option<String>> = changeable
        .into_iter()
        .map(|(setting, value)| (setting.clone(), Some(value.clone())))
        .collect_map();
    let dropped = owned.iter().filter(|setting| !declared.contains_key(*setting));
    config.extend(dropped.map(|setting| (setting.clone(), None)));
    if !config.is_empty() {
        let name = name_of(topic).to_owned();
        plan.change(&topic.id, Change::Configure { name, config });
        return Readiness::Soon("its configuration changes".to_owned());
    }
    match mirrored.first() {
        Some((setting, _)) => Readiness::No(format!(
            "it is a mirror, whose settings follow its source: change {setting} there"
        )),
        None => Readiness::Yes,
    }
}

/// Plans changes of the partition count and replication factor; `None` when both match the declaration.
fn resize(
    plan: &mut Plan,
    topic: &Object,
    spec: &Spec,
    reported: &ReportedState,
    existing: &ObservedTopic,
    brokers: &BTreeSet<i32>,
) -> Option<Readiness> {
    let name = name_of(topic);
    let partitions = spec.partitions.unwrap_or(existing.partitions());
    if partitions > existing.partitions() && is_mirror(existing) {
        let problem = "it is a mirror, whose partitions follow its source: add them there";
        return Some(Readiness::No(problem.to_owned()));
    }
    if partitions > existing.partitions() {
        let name = name.to_owned();
        plan.change(&topic.id, Change::AddPartitions { name, partitions });
        return Some(Readiness::Soon("it gets more partitions".to_owned()));
    }
    if partitions < existing.partitions() {
        return Some(Readiness::No(format!(
            "it has {} partitions, and they cannot become fewer",
            existing.partitions()
        )));
    }
    let copies = usize::try_from(spec.replicas?)
        .ok()
        .filter(|copies| *copies > 0)?;
    if copies > brokers.len() {
        let problem = format!(
            "{copies} replicas need as many brokers, and there are {}",
            brokers.len()
        );
        return Some(Readiness::No(problem));
    }
    if !existing.is_moving && existing.placement.iter().all(|replicas| replicas.len() == copies) {
        return None;
    }
    let begun = placement::begin(plan, &topic.id, reported, Goal::Replicas(name, copies));
    Some(Readiness::Soon(match begun {
        Ok(()) => "its replicas move".to_owned(),
        Err(problem) => format!("its replicas cannot move yet: {problem}"),
    }))
}
