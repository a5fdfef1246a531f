//! Hikube's `Kafka` (apps.cozystack.io). The operator expands it to a Strimzi `Kafka` and a `KafkaTopic` for
//! each topic, as Cozystack does. The other modules handle those objects.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::new_brokers::BALANCE_NEW_BROKERS;
use crate::object::{CLUSTER, MANAGED_BY, OPERATOR, Object};

#[derive(Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    external: bool,
    tls: Option<Tls>,
    topics: Vec<Topic>,
    kafka: Brokers,
    zookeeper: Value,
}

impl Default for Spec {
    fn default() -> Spec {
        Spec {
            external: false,
            tls: None,
            topics: Vec::new(),
            kafka: Brokers::default(),
            zookeeper: Value::Null,
        }
    }
}

#[derive(Deserialize)]
struct Tls {
    enabled: Option<bool>,
}

#[derive(Deserialize)]
struct Topic {
    name: String,
    #[serde(default)]
    partitions: i32,
    #[serde(default)]
    replicas: i32,
    #[serde(default)]
    config: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Brokers {
    replicas: i32,
    resources: Value,
    resources_preset: String,
    size: String,
    storage_class: String,
}

impl Default for Brokers {
    fn default() -> Brokers {
        Brokers {
            replicas: 3,
            resources: Value::Null,
            resources_preset: "small".to_owned(),
            size: "10Gi".to_owned(),
            storage_class: String::new(),
        }
    }
}

/// The Strimzi objects that a Hikube `Kafka` expands to.
///
/// # Errors
/// A message about the invalid field.
pub(crate) fn expand(kafka: &Object) -> Result<Vec<Value>, String> {
    let spec: Spec = kafka.spec()?;
    let name = kafka.cluster().unwrap_or_default();
    let (cpu, memory) = size_of(&spec.kafka.resources_preset)
        .ok_or_else(|| format!("resourcesPreset {} is not known", spec.kafka.resources_preset))?;
    let requested = |what: &str, default: &str| match &spec.kafka.resources[what] {
        Value::Null => json!(default),
        value => value.clone(),
    };
    let resources = json!({ "cpu": requested("cpu", cpu), "memory": requested("memory", memory) });
    let mut listeners = vec![
        json!({ "name": "plain", "port": 9092, "type": "internal", "tls": false }),
        json!({ "name": "tls", "port": 9093, "type": "internal", "tls": true }),
    ];
    if spec.external {
        let tls = spec.tls.and_then(|tls| tls.enabled).unwrap_or(true);
        listeners.push(json!({ "name": "external", "port": 9094, "type": "loadbalancer", "tls": tls }));
    }
    let replicas = spec.kafka.replicas;
    let copies = replicas.clamp(1, 3);
    let in_sync = if copies == 1 { 1 } else { 2 };
    let mut storage = json!({ "type": "persistent-claim", "size": spec.kafka.size, "deleteClaim": true });
    if !spec.kafka.storage_class.is_empty() {
        storage["class"] = json!(spec.kafka.storage_class);
    }
    let metadata = |name: &str, labels: Value| {
        json!({
            "name": name,
            "namespace": kafka.id.namespace,
            "labels": labels,
            "ownerReferences": kafka.as_owner(),
        })
    };
    let mut requested = json!({
        "kafka": {
            "replicas": replicas,
            "listeners": listeners,
            "config": {
                "default.replication.factor": copies,
                "min.insync.replicas": in_sync,
                "offsets.topic.replication.factor": copies,
                "transaction.state.log.replication.factor": copies,
                "transaction.state.log.min.isr": in_sync,
            },
            "storage": storage,
            "resources": { "requests": { "memory": resources["memory"] }, "limits": resources },
        },
    });
    if !spec.zookeeper.is_null() {
        // This causes a warning in the generated object's status, which is copied to this object's status.
        requested["zookeeper"] = json!({ "replicas": 1, "storage": { "type": "ephemeral" } });
    }
    let mut made = vec![json!({
        "apiVersion": "kafka.strimzi.io/v1beta2",
        "kind": "Kafka",
        "metadata": metadata(&name, json!({ (MANAGED_BY): OPERATOR })),
        "spec": requested,
    })];
    if let Some(value) = kafka.annotation(BALANCE_NEW_BROKERS) {
        made[0]["metadata"]["annotations"] = json!({ BALANCE_NEW_BROKERS: value });
    }
    let mut named = BTreeMap::new();
    for topic in spec.topics {
        if let Some(other) = named.insert(kebab(&topic.name), topic.name.clone()) {
            return Err(format!(
                "the topics {other} and {} would have one KafkaTopic: declare one of them as a KafkaTopic of your own",
                topic.name
            ));
        }
        let mut requested = json!({ "topicName": topic.name, "config": topic.config });
        for (field, value) in [("partitions", topic.partitions), ("replicas", topic.replicas)] {
            if value > 0 {
                requested[field] = json!(value);
            }
        }
        let labels = json!({ (MANAGED_BY): OPERATOR, (CLUSTER): name });
        made.push(json!({
            "apiVersion": "kafka.strimzi.io/v1beta2",
            "kind": "KafkaTopic",
            "metadata": metadata(&format!("{name}-{}", kebab(&topic.name)), labels),
            "spec": requested,
        }));
    }
    Ok(made)
}

/// Converts a topic's name to a Kubernetes name: `testOrders` becomes `test-orders`.
fn kebab(name: &str) -> String {
    let mut kebab = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !kebab.is_empty() && !kebab.ends_with('-') {
            kebab.push('-');
        }
        kebab.push(if c.is_ascii_alphanumeric() {
            c.to_ascii_lowercase()
        } else {
            '-'
        });
    }
    kebab.trim_matches('-').to_owned()
}

/// Processors and memory of Cozystack's presets (operations/resource-presets.md there).
fn size_of(preset: &str) -> Option<(&'static str, &'static str)> {
    let (series, size) = match preset {
        "nano" | "micro" | "small" => ("t1", preset),
        "medium" => ("c1", "small"),
        "large" => ("c1", "medium"),
        "xlarge" => ("c1", "large"),
        "2xlarge" => ("c1", "xlarge"),
        _ => preset.split_once('.')?,
    };
    let sizes = [
        ("nano", "250m"),
        ("micro", "500m"),
        ("small", "1"),
        ("medium", "2"),
        ("large", "4"),
        ("xlarge", "8"),
        ("2xlarge", "16"),
        ("4xlarge", "32"),
    ];
    let at = sizes.iter().position(|(name, _)| *name == size)?;
    let memory = [
        "128Mi", "256Mi", "512Mi", "1Gi", "2Gi", "4Gi", "8Gi", "16Gi", "32Gi", "64Gi", "128Gi", "256Gi",
    ];
    let more = match series {
        "t1" => 0,
        "c1" => 1,
        "s1" | "u1" | "m1" => ["s1", "u1", "m1"].iter().position(|each| *each == series)? + 2,
        _ => return None,
    };
    Some((sizes[at].1, memory[at + more]))
}
