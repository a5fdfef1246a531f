//! NetworkPolicies: which pods may connect to which ports of brokers and of Connect's workers.

use k8s_openapi::api::networking::v1::{
    NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::declared::Listener;
use crate::handover::helper_selector;
use crate::health::container_port;
use crate::http_ports::ADMIN;
use crate::layout::{BROKERS_PORT, CONTROLLER_PORT, ClusterLayout};
use crate::object::{CLUSTER, Kind, Labels, OPERATOR, labels, parse};
use crate::plan::ObservedState;
use crate::pods::selecting;

/// The policy of a cluster's brokers.
pub(crate) fn broker_policy(layout: &ClusterLayout, observed: &ObservedState) -> NetworkPolicy {
    let listeners = &layout.declared.listeners;
    let own = own(layout.selector());
    let mut inner = own.to_vec();
    if layout.is_beside_strimzi() {
        inner.push(peer(helper_selector(&layout.kafka.id.name)));
    }
    let mut rules = vec![rule(&[CONTROLLER_PORT], &own[..1]), rule(&[BROKERS_PORT], &inner)];
    rules.extend(
        listeners
            .iter()
            .map(|listener| rule(&[listener.port], &peers(listener))),
    );
    // The HTTP ports read and write records too, so they must not be a way around `networkPolicyPeers`.
    let mut peers: Vec<NetworkPolicyPeer> = listeners.iter().flat_map(peers).collect();
    if !peers.is_empty() {
        peers.extend(own);
    }
    let open = layout
        .optional_services()
        .filter(|service| service.is_open(layout.kafka));
    let open = open.map(|service| service.port(layout.kafka));
    let http = layout.http_ports().into_iter().chain(open);
    let mut http: Vec<u16> = http.map(|(_, port)| port).collect();
    // Until a broker has restarted with another admin port, the operator has to ask it at the old one.
    let brokers = observed.of(Kind::Pod).filter(|pod| pod.is_of_brokers());
    for (_, port) in brokers.filter_map(|pod| container_port(pod, ADMIN.name)) {
        if !http.contains(&port) {
            http.push(port);
        }
    }
    rules.push(rule(&http, &peers));
    let name = format!("{}-network-policy-kafka", layout.name());
    policy(layout.metadata(&name), layout.selector(), rules)
}

/// A policy that admits the pod which copies a cluster's records to Strimzi's brokers.
pub(crate) fn mirror_policy(metadata: ObjectMeta, cluster: &str) -> NetworkPolicy {
    let brokers = labels(&[
        (CLUSTER, cluster),
        ("strimzi.io/name", &format!("{cluster}-kafka")),
    ]);
    policy(
        metadata,
        brokers,
        vec![rule(&[BROKERS_PORT], &[peer(helper_selector(cluster))])],
    )
}

/// A policy by which only the selected pods themselves and the operator reach their port.
pub(crate) fn closed(metadata: ObjectMeta, selector: Labels, port: u16) -> NetworkPolicy {
    policy(metadata, selector.clone(), vec![rule(&[port], &own(selector))])
}

/// The peers of a listener. `declared` refuses an invalid peer. Here it would become a peer that Kubernetes refuses,
/// and never an empty list, which would admit all.
fn peers(listener: &Listener) -> Vec<NetworkPolicyPeer> {
    listener
        .peers
        .iter()
        .map(|peer| parse("peer", peer).unwrap_or_default())
        .collect()
}

/// The selected pods, and the operator.
fn own(selector: Labels) -> [NetworkPolicyPeer; 2] {
    let operator = NetworkPolicyPeer {
        namespace_selector: Some(LabelSelector::default()),
        ..peer(labels(&[("app.kubernetes.io/name", OPERATOR)]))
    };
    [peer(selector), operator]
}

fn peer(selector: Labels) -> NetworkPolicyPeer {
    NetworkPolicyPeer {
        pod_selector: Some(selecting(selector)),
        ..NetworkPolicyPeer::default()
    }
}

/// Without peers, the ports are open to all.
fn rule(ports: &[u16], peers: &[NetworkPolicyPeer]) -> NetworkPolicyIngressRule {
    let port = |port: &u16| NetworkPolicyPort {
        port: Some(IntOrString::Int((*port).into())),
        protocol: Some("TCP".to_owned()),
        end_port: None,
    };
    NetworkPolicyIngressRule {
        ports: Some(ports.iter().map(port).collect()),
        from: (!peers.is_empty()).then(|| peers.to_vec()),
    }
}

fn policy(metadata: ObjectMeta, selector: Labels, rules: Vec<NetworkPolicyIngressRule>) -> NetworkPolicy {
    NetworkPolicy {
        metadata,
        spec: Some(NetworkPolicySpec {
            pod_selector: Some(selecting(selector)),
            policy_types: Some(vec!["Ingress".to_owned()]),
            ingress: Some(rules),
            egress: None,
        }),
    }
}
