//! `KafkaTopic`: keeps topics as these objects declare them, and reverts changes made by other means. Topics
//! without such an object are left alone.

use std::collections::{BTreeMap, BTreeSet};

use klamm_balance::Goal;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::object::{Kind, Object, as_texts};
use crate::placement;
use crate::plan::{Change, Inside, Plan, SeenTopic, Sight};
use crate::status::Ready;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    topic_name: Option<String>,
    partitions: Option<i32>,
    replicas: Option<i32>,
    config: BTreeMap<String, Value>,
}

/// The topic that an object is about.
pub fn name_of(topic: &Object) -> &str {
    let told = topic
        .text("/status/topicName")
        .or_else(|| topic.text("/spec/topicName"));
    told.unwrap_or(&topic.id.name)
}

/// Plans the changes to topics; `brokers` are those of the cluster, `None` if there is no cluster.
pub fn plan(plan: &mut Plan, sight: &Sight, brokers: Option<&BTreeSet<i32>>) {
    let has_cluster = brokers.is_some();
    let mut topics: Vec<&Object> = sight.of(Kind::Topic).collect();
    // Of several objects for one topic, the oldest counts.
    topics.sort_by_key(|topic| (topic.text("/metadata/creationTimestamp"), &topic.id.name));
    let mut taken = BTreeSet::new();
    for topic in topics {
        let is_first = taken.insert(name_of(topic));
        if topic.is_leaving() {
            let there = sight
                .inside
                .as_ref()
                .map(|inside| inside.topics.contains_key(name_of(topic)));
            match there {
                Some(true) if is_first && has_cluster => {
                    plan.change(&topic.id, Change::DeleteTopic(name_of(topic).to_owned()));
                }
                // The brokers cannot be queried, so the topic may still exist.
                None if has_cluster => {}
                _ => plan.release(topic),
            }
            continue;
        }
        let (ready, more) = match is_first {
            true => one(plan, sight, topic, brokers),
            false => (
                Ready::No(format!("another KafkaTopic is about {} too", name_of(topic))),
                Value::Null,
            ),
        };
        plan.tell(sight, topic, ready, &[], more);
    }
}

fn one(plan: &mut Plan, sight: &Sight, topic: &Object, brokers: Option<&BTreeSet<i32>>) -> (Ready, Value) {
    let name = name_of(topic);
    let told = json!({ "topicName": name });
    let spec: Spec = match topic.spec() {
        Ok(spec) => spec,
        Err(problem) => return (Ready::No(problem), told),
    };
    let Some(brokers) = brokers else {
        return (
            Ready::No("there is no Kafka of the name in its label strimzi.io/cluster".to_owned()),
            told,
        );
    };
    if spec.topic_name.as_deref().unwrap_or(&topic.id.name) != name {
        return (
            Ready::No(format!("the topic is {name}, and cannot get another name")),
            told,
        );
    }
    let Some(inside) = &sight.inside else {
        return (Ready::Soon("the cluster does not answer yet".to_owned()), told);
    };
    if !plan.hold(topic) {
        return (Ready::Soon("it is being made".to_owned()), told);
    }
    let config = as_texts(&spec.config);
    let Some(there) = inside.topics.get(name) else {
        let create = Change::CreateTopic {
            name: name.to_owned(),
            partitions: spec.partitions,
            replicas: spec.replicas,
            config,
        };
        plan.change(&topic.id, create);
        return (Ready::Soon("it is being made".to_owned()), told);
    };
    let told = json!({ "topicName": name, "topicId": there.id });
    if let Some(ready) = resize(plan, topic, &spec, inside, there, brokers) {
        return (ready, told);
    }
    let wanted = config
        .iter()
        .filter(|(setting, value)| there.config.get(*setting) != Some(*value));
    let mut changes: BTreeMap<String, Option<String>> = wanted
        .map(|(setting, value)| (setting.clone(), Some(value.clone())))
        .collect();
    let others = there
        .config
        .keys()
        .filter(|setting| !config.contains_key(*setting));
    changes.extend(others.map(|setting| (setting.clone(), None)));
    if changes.is_empty() {
        return (Ready::Yes, told);
    }
    let name = name.to_owned();
    plan.change(
        &topic.id,
        Change::Configure {
            name,
            config: changes,
        },
    );
    (Ready::Soon("its configuration changes".to_owned()), told)
}

/// Plans changes of the partition count and replication factor; `None` when both match the declaration.
fn resize(
    plan: &mut Plan,
    topic: &Object,
    spec: &Spec,
    inside: &Inside,
    there: &SeenTopic,
    brokers: &BTreeSet<i32>,
) -> Option<Ready> {
    let name = name_of(topic);
    let partitions = spec.partitions.unwrap_or(there.partitions());
    if partitions > there.partitions() {
        let name = name.to_owned();
        plan.change(&topic.id, Change::AddPartitions { name, partitions });
        return Some(Ready::Soon("it gets more partitions".to_owned()));
    }
    if partitions < there.partitions() {
        return Some(Ready::No(format!(
            "it has {} partitions, and they cannot become fewer",
            there.partitions()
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
        return Some(Ready::No(problem));
    }
    if !there.is_moving && there.placement.iter().all(|replicas| replicas.len() == copies) {
        return None;
    }
    let begun = placement::begin(plan, &topic.id, inside, Goal::Replicas(name, copies));
    Some(Ready::Soon(match begun {
        Ok(()) => "its replicas move".to_owned(),
        Err(problem) => format!("its replicas cannot move yet: {problem}"),
    }))
}
