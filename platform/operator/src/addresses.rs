//! Where clients reach the brokers on each listener, and the Services of listeners that are not `internal`.
//!
//! Such a listener has a Service for the first connection and one for each broker, with Strimzi's names. Kubernetes
//! chooses their addresses, so the settings and certificates of brokers are written after these Services.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::declared::{Exposure, Listener, Wishes};
use crate::layout::{Layout, Node};
use crate::object::{Id, Kind, Object};
use crate::plan::Sight;

/// A host and a port. An empty host means the Kubernetes node on which the broker runs.
pub type Address = (String, u16);

/// A listener of one broker or, without a broker, the listener's bootstrap address.
pub struct Entrance<'a> {
    layout: &'a Layout<'a>,
    listener: &'a Listener,
    node: Option<&'a Node>,
}

impl Layout<'_> {
    /// See [`Entrance`].
    pub fn entrance<'a>(&'a self, listener: &'a Listener, node: Option<&'a Node>) -> Entrance<'a> {
        Entrance {
            layout: self,
            listener,
            node,
        }
    }

    /// The host names for which a pod's certificate must be valid.
    pub fn hosts(&self, sight: &Sight, node: &Node) -> Vec<String> {
        let services = [format!("{}-kafka-bootstrap", self.name()), self.name().to_owned()];
        let namespace = &self.kafka.id.namespace;
        let services = services.iter().flat_map(|name| {
            [
                name.clone(),
                format!("{name}.{namespace}"),
                format!("{name}.{namespace}.svc"),
                format!("{name}.{namespace}.svc.cluster.local"),
            ]
        });
        let own = self.host(&node.pod);
        let own = [
            format!("{own}.cluster.local"),
            own,
            "localhost".to_owned(),
            "127.0.0.1".to_owned(),
        ];
        let mut hosts: BTreeSet<String> = services.chain(own).collect();
        for listener in self.declared.listeners.iter().filter(|listener| listener.tls) {
            hosts.extend(self.entrance(listener, None).hosts(sight));
            hosts.extend(self.entrance(listener, Some(node)).hosts(sight));
        }
        hosts.into_iter().collect()
    }

    /// Those of all listeners and brokers.
    pub fn entrances(&self) -> impl Iterator<Item = Entrance<'_>> {
        self.declared.listeners.iter().flat_map(move |listener| {
            let nodes = self.nodes.iter().map(Some).chain([None]);
            nodes.map(move |node| self.entrance(listener, node))
        })
    }
}

impl Entrance<'_> {
    fn wishes(&self) -> Wishes {
        let asked = &self.listener.configuration;
        let Some(node) = self.node else {
            return asked.bootstrap.clone();
        };
        let own = asked.brokers.iter().find(|each| each.broker == Some(node.id));
        own.cloned().unwrap_or_default()
    }

    /// The name of its Service.
    pub fn name(&self) -> String {
        let (cluster, listener) = (&self.layout.kafka.id.name, &self.listener.name);
        match self.node {
            None if self.listener.exposure == Exposure::Internal => format!("{cluster}-kafka-bootstrap"),
            None => format!("{cluster}-kafka-{listener}-bootstrap"),
            // Strimzi keeps the names from the time when this was the only such listener.
            Some(node) if listener == "external" && self.listener.port == 9094 => node.pod.clone(),
            Some(node) => format!("{cluster}-{}-{listener}-{}", node.pool, node.id),
        }
    }

    /// Its own Service, if it needs one.
    pub fn service(&self) -> Option<Value> {
        let (listener, asked, wishes) = (self.listener, &self.listener.configuration, self.wishes());
        let mut spec = match listener.exposure {
            Exposure::Internal => return None,
            Exposure::ClusterIp => json!({ "type": "ClusterIP" }),
            Exposure::NodePort => {
                json!({ "type": "NodePort", "externalTrafficPolicy": asked.external_traffic_policy })
            }
            Exposure::LoadBalancer => json!({
                "type": "LoadBalancer",
                "externalTrafficPolicy": asked.external_traffic_policy,
                "loadBalancerClass": asked.class,
                "loadBalancerIP": wishes.load_balancer_ip,
                "loadBalancerSourceRanges": asked.load_balancer_source_ranges,
            }),
        };
        spec.as_object_mut()?.retain(|_, value| !value.is_null());
        let (name, port) = (format!("tcp-{}", listener.name), listener.port);
        spec["ports"] = json!([{ "name": name, "port": port, "protocol": "TCP", "targetPort": port }]);
        if let Some(port) = wishes.node_port {
            spec["ports"][0]["nodePort"] = json!(port);
        }
        spec["selector"] = self.layout.selector();
        if let Some(node) = self.node {
            spec["selector"]["statefulset.kubernetes.io/pod-name"] = json!(node.pod);
            // A broker that lags in some partitions is not ready, but still leads others.
            spec["publishNotReadyAddresses"] = json!(true);
        }
        let mut metadata = self.layout.metadata(&self.name());
        metadata["annotations"] = json!(wishes.annotations);
        for (name, value) in wishes.labels {
            metadata["labels"]
                .as_object_mut()?
                .entry(name)
                .or_insert(value.into());
        }
        Some(json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec }))
    }

    /// The address for clients; `None` until Kubernetes has chosen it.
    pub fn address(&self, sight: &Sight) -> Option<Address> {
        let (name, namespace, wishes) = (self.name(), &self.layout.kafka.id.namespace, self.wishes());
        let service = sight.objects.get(&Id::new(Kind::Service, namespace, &name));
        let host = wishes
            .advertised_host
            .or_else(|| match (self.listener.exposure, self.node) {
                (Exposure::Internal, Some(node)) => Some(self.layout.host(&node.pod)),
                (Exposure::Internal | Exposure::ClusterIp, _) => Some(format!("{name}.{namespace}.svc")),
                (Exposure::NodePort, _) => Some(String::new()),
                (Exposure::LoadBalancer, _) => {
                    let given = &service?.json["status"]["loadBalancer"]["ingress"][0];
                    given["hostname"]
                        .as_str()
                        .or(given["ip"].as_str())
                        .map(str::to_owned)
                }
            });
        let port = wishes.advertised_port.or_else(|| match self.listener.exposure {
            Exposure::NodePort => service?.json["spec"]["ports"][0]["nodePort"]
                .as_u64()?
                .try_into()
                .ok(),
            _ => Some(self.listener.port),
        });
        host.zip(port)
    }

    /// The address of a broker, unless it follows from the name of the pod and the port of the listener.
    pub fn chosen_address(&self, sight: &Sight) -> Option<Address> {
        let usual = (self.layout.host(&self.node?.pod), self.listener.port);
        self.address(sight).filter(|address| *address != usual)
    }

    /// The same as [`Entrance::address`], with the Kubernetes nodes of the brokers in place of an empty host.
    pub fn addresses(&self, sight: &Sight) -> BTreeSet<Address> {
        match self.address(sight) {
            Some((host, port)) if host.is_empty() => {
                let pods = sight.of(Kind::Pod).filter(|pod| pod.is_of_brokers());
                let nodes = pods.filter_map(|pod: &Object| pod.text("/status/hostIP"));
                nodes.map(|node| (node.to_owned(), port)).collect()
            }
            address => address.into_iter().collect(),
        }
    }

    /// The names that a certificate needs for it.
    pub fn hosts(&self, sight: &Sight) -> Vec<String> {
        let hosts = self.addresses(sight).into_iter().map(|(host, _)| host);
        hosts.chain(self.wishes().alternative_names).collect()
    }
}

/// An address as `HOST:PORT`.
pub fn written((host, port): &Address) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}
