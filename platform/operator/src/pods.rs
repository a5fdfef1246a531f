//! The parts that the pods of brokers and of Connect's workers share.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde_json::{Value, json};

use crate::object::{Id, Object};
use crate::plan::Sight;

/// The fields of `template.pod` that are applied.
const OF_TEMPLATE: [&str; 6] = [
    "affinity",
    "tolerations",
    "imagePullSecrets",
    "priorityClassName",
    "topologySpreadConstraints",
    "securityContext",
];

/// A pod with one container, within Kubernetes' standard "restricted". `template` is the user's `template.pod`.
pub fn spec(mut container: Value, volumes: &[Value], selector: &Value, template: &Value) -> Value {
    container["securityContext"] =
        json!({ "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } });
    if container["resources"].is_null() {
        container["resources"] = json!({});
    }
    let mut pod = json!({
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": 60,
        "securityContext": {
            "runAsNonRoot": true, "runAsUser": 1000, "runAsGroup": 1000,
            "fsGroup": 1000, "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": { "type": "RuntimeDefault" },
        },
        "topologySpreadConstraints": [{
            "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": { "matchLabels": selector },
        }],
        "containers": [container],
        "volumes": volumes,
    });
    for field in OF_TEMPLATE.into_iter().filter(|field| !template[field].is_null()) {
        pod[field] = template[field].clone();
    }
    pod
}

/// A probe that fails after `patience` failed checks in a row.
pub fn probe(port: &str, path: &str, patience: i32) -> Value {
    json!({
        "httpGet": { "path": path, "port": port, "scheme": "HTTP" },
        "periodSeconds": 5, "timeoutSeconds": 5, "failureThreshold": patience,
    })
}

/// A variable with a field of its pod.
pub fn field(name: &str, path: &str) -> Value {
    json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": path } } })
}

/// A PodDisruptionBudget under which Kubernetes evicts one of the selected pods at a time.
pub fn budget(metadata: &Value, selector: &Value) -> Value {
    json!({
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": metadata,
        "spec": { "maxUnavailable": 1, "selector": { "matchLabels": selector } },
    })
}

/// Whether a StatefulSet may still restart pods for its latest change.
pub fn is_rolling(pods: &Object) -> bool {
    let status = &pods.json["status"];
    status["observedGeneration"] != pods.generation() || status["currentRevision"] != status["updateRevision"]
}

/// Why a StatefulSet is not ready; `None` if it is.
pub fn unready(sight: &Sight, id: &Id) -> Option<String> {
    let Some(pods) = sight.objects.get(id) else {
        return Some(format!("{} is being made", id.name));
    };
    let number = |pointer: &str| pods.json.pointer(pointer).and_then(Value::as_i64).unwrap_or(0);
    let (wanted, ready) = (number("/spec/replicas"), number("/status/readyReplicas"));
    if number("/status/observedGeneration") < pods.generation() || ready < wanted {
        return Some(format!("{ready} of {wanted} pods of {} are ready", id.name));
    }
    is_rolling(pods).then(|| format!("{} is being restarted, one pod after the other", id.name))
}

/// In the format of `server.properties`.
pub fn as_properties(settings: &BTreeMap<String, String>) -> String {
    let mut text = String::new();
    for (name, value) in settings {
        let value = value.replace('\\', "\\\\").replace('\n', "\\n");
        writeln!(text, "{name}={value}").expect("a String takes everything");
    }
    text
}
