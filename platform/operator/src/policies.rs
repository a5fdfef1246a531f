//! NetworkPolicies: which pods may connect to which ports of brokers and of Connect's workers.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use crate::layout::{BROKERS_PORT, CONTROLLER_PORT, Layout};
use crate::object::{Labels, OPERATOR};

/// The policy of a cluster's brokers.
pub fn of_brokers(layout: &Layout) -> Value {
    let listeners = &layout.declared.listeners;
    let own = own(&layout.selector());
    let mut rules = vec![rule(&[CONTROLLER_PORT], &own[..1]), rule(&[BROKERS_PORT], &own)];
    rules.extend(
        listeners
            .iter()
            .map(|listener| rule(&[listener.port], &listener.peers)),
    );
    // The HTTP ports read and write records too, so they must not be a way around `networkPolicyPeers`.
    let mut peers: Vec<Value> = listeners
        .iter()
        .flat_map(|listener| listener.peers.clone())
        .collect();
    if !peers.is_empty() {
        peers.extend(own);
    }
    let http: Vec<u16> = layout.http_ports().map(|(_, port)| port).collect();
    rules.push(rule(&http, &peers));
    let name = format!("{}-network-policy-kafka", layout.kafka.id.name);
    policy(&layout.metadata(&name), &layout.selector(), &rules)
}

/// A policy by which only the selected pods themselves and the operator reach their port.
pub fn closed(metadata: &ObjectMeta, selector: &Labels, port: u16) -> Value {
    policy(metadata, selector, &[rule(&[port], &own(selector))])
}

/// The selected pods, and the operator.
fn own(selector: &Labels) -> [Value; 2] {
    let operator = json!({ "app.kubernetes.io/name": OPERATOR });
    [
        json!({ "podSelector": { "matchLabels": selector } }),
        json!({ "podSelector": { "matchLabels": operator }, "namespaceSelector": {} }),
    ]
}

/// Without peers, the ports are open to all.
fn rule(ports: &[u16], peers: &[Value]) -> Value {
    let ports: Value = ports
        .iter()
        .map(|port| json!({ "port": port, "protocol": "TCP" }))
        .collect();
    match peers {
        [] => json!({ "ports": ports }),
        _ => json!({ "ports": ports, "from": peers }),
    }
}

fn policy(metadata: &ObjectMeta, selector: &Labels, rules: &[Value]) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": metadata,
        "spec": { "podSelector": { "matchLabels": selector }, "policyTypes": ["Ingress"], "ingress": rules },
    })
}
