//! Refuses names that Kubernetes would not take, or that collide with the operator's own. Kubernetes itself would
//! report some of them only in the events of a StatefulSet that makes no pods.

use std::collections::BTreeSet;

use crate::declared::Exposure;
use crate::handover::STEM_SUFFIX;
use crate::http_ports;
use crate::layout::{BROKERS_PORT, CONTROLLER_PORT, ClusterLayout, NODE_USER, OPERATOR_USER};

/// The longest name of a Service.
const LABEL_MAX: usize = 63;
/// The pods of a StatefulSet have a label with its name, a hyphen and a hash of up to ten letters.
const STATEFUL_SET_MAX: usize = LABEL_MAX - 11;
/// The longest name of a container's port.
const PORT_NAME_MAX: usize = 15;

/// The suffixes of the Secrets that the operator makes for a cluster.
const SECRETS: [&str; 9] = [
    "-cluster-ca",
    "-cluster-ca-cert",
    "-clients-ca",
    "-clients-ca-cert",
    "-kafka-brokers",
    "-kafka-metrics",
    "-klamm-login",
    "-klamm-mirror",
    "-klamm-secrets",
];

/// Checks the names and ports of a cluster.
///
/// # Errors
/// The first that cannot be used, with the reason.
pub(crate) fn check_cluster(layout: &ClusterLayout) -> Result<(), String> {
    http_ports::check(layout.kafka)?;
    let own = [
        ("replication", BROKERS_PORT),
        ("brokers", BROKERS_PORT),
        ("ctrlplane", CONTROLLER_PORT),
        ("controller", CONTROLLER_PORT),
    ];
    let mut taken: Vec<(&str, u16)> = own.into_iter().chain(layout.http_ports()).collect();
    for listener in &layout.declared.listeners {
        let (name, port) = (listener.name.as_str(), listener.port);
        if !is_label(name)
            || name.len() > PORT_NAME_MAX
            || !name.contains(char::is_alphabetic)
            || name.contains("--")
        {
            return Err(format!(
                "listener {name}: its name needs a letter, and has at most {PORT_NAME_MAX} small letters, digits and hyphens"
            ));
        }
        if let Some((other, at)) = taken.iter().find(|(other, at)| *other == name || *at == port) {
            return Err(format!(
                "listener {name}: its name or port is that of {other} at port {at}"
            ));
        }
        taken.push((name, port));
    }
    for pool in &layout.declared.pools {
        check_stateful_set(&format!("{}-{}", layout.name(), pool.name))?;
    }
    let mut routed = layout.endpoints().filter(|each| each.listener.is_routed());
    if let Some(endpoint) = routed.find(|each| each.overrides().host.is_none_or(|host| host.is_empty())) {
        let needed = match endpoint.node {
            Some(node) => format!("hostTemplate, or a host for broker {}", node.id),
            None => "bootstrap.host".to_owned(),
        };
        return Err(format!(
            "listener {}: the type tlsroute needs {needed}",
            endpoint.listener.name
        ));
    }
    let shared = layout.default_services();
    let exposed = layout
        .endpoints()
        .filter(|each| each.listener.exposure != Exposure::Internal);
    let mut services = BTreeSet::new();
    for name in shared.into_iter().chain(exposed.map(|endpoint| endpoint.name())) {
        check("Service", &name, LABEL_MAX)?;
        if let Some(name) = services.replace(name) {
            return Err(format!(
                "two Services would have the name {name}: rename a listener or a pool"
            ));
        }
    }
    Ok(())
}

/// Checks the name of a StatefulSet.
///
/// # Errors
/// The reason why it would have no pods.
pub(crate) fn check_stateful_set(name: &str) -> Result<(), String> {
    check("StatefulSet", name, STATEFUL_SET_MAX)
}

/// Checks the name of a `KafkaUser`.
///
/// # Errors
/// If the user would have the rights of the brokers, or a Secret of the cluster.
pub(crate) fn check_user(name: &str, cluster: &str) -> Result<(), String> {
    let is_secret = name.strip_prefix(cluster).is_some_and(|suffix| {
        SECRETS.contains(&suffix)
            || suffix
                .strip_prefix(STEM_SUFFIX)
                .is_some_and(|rest| rest.starts_with("-kafka-"))
    });
    match is_secret || [NODE_USER, OPERATOR_USER].contains(&name) {
        true => Err(format!("the cluster uses the name {name} itself")),
        false => Ok(()),
    }
}

fn check(kind: &str, name: &str, length_max: usize) -> Result<(), String> {
    if name.len() > length_max {
        return Err(format!(
            "the name of {kind} {name} is too long: it has {} characters, and Kubernetes takes {length_max}",
            name.len()
        ));
    }
    match is_label(name) {
        true => Ok(()),
        false => Err(format!(
            "the name of {kind} {name} may have only small letters, digits and hyphens"
        )),
    }
}

/// Whether a name can be one part of a host name.
fn is_label(name: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-';
    name.chars().all(is_allowed) && name.trim_matches('-') == name
}
