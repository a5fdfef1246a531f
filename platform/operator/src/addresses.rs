//! Where clients reach the brokers on each listener, and the Services of listeners that are not `internal`.
//!
//! Such a listener has a Service for the first connection and one for each broker, with Strimzi's names. Kubernetes
//! chooses their addresses, so the settings and certificates of brokers are written after these Services.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Service, ServiceSpec};

use crate::declared::{Exposure, Listener, ServiceOverrides};
use crate::layout::{ClusterLayout, Node};
use crate::object::{Kind, Object, ObjectId};
use crate::plan::{DEFAULT_DOMAIN, ObservedState};
use crate::templates::service_port;

/// The port at which clients reach a Gateway, unless the listener advertises another.
const GATEWAY_PORT: u16 = 443;

/// A host and a port. An empty host means the Kubernetes node on which the broker runs.
pub(crate) type Address = (String, u16);

/// A listener of one broker or, without a broker, the listener's bootstrap address.
pub(crate) struct Endpoint<'a> {
    layout: &'a ClusterLayout<'a>,
    pub listener: &'a Listener,
    pub node: Option<&'a Node>,
}

impl ClusterLayout<'_> {
    /// The endpoint of a listener on one broker or, without a broker, its bootstrap endpoint.
    pub(crate) fn endpoint<'a>(&'a self, listener: &'a Listener, node: Option<&'a Node>) -> Endpoint<'a> {
        Endpoint {
            layout: self,
            listener,
            node,
        }
    }

    /// The names of the Services that it has regardless of its listeners.
    pub(crate) fn default_services(&self) -> Vec<String> {
        let inner = self.service_stems().into_iter();
        let inner =
            inner.flat_map(|stem| ["bootstrap", "brokers"].map(|suffix| format!("{stem}-kafka-{suffix}")));
        inner.chain([self.kafka.id.name.clone()]).collect()
    }

    /// The host names for which a pod's certificate must be valid.
    pub(crate) fn hosts(&self, observed: &ObservedState, node: &Node) -> Vec<String> {
        let mut hosts = BTreeSet::from(["localhost".to_owned(), "127.0.0.1".to_owned()]);
        let mut in_domain = vec![self.host(&node.pod)];
        for name in self.default_services() {
            let in_namespace = format!("{name}.{}", self.kafka.id.namespace);
            in_domain.push(format!("{in_namespace}.svc"));
            hosts.extend([name, in_namespace]);
        }
        for host in in_domain {
            // Clusters with a domain of their own often resolve the default domain as well.
            hosts.extend([&*self.context.domain, DEFAULT_DOMAIN].map(|domain| format!("{host}.{domain}")));
            hosts.insert(host);
        }
        for listener in self.declared.listeners.iter().filter(|listener| listener.tls) {
            hosts.extend(self.endpoint(listener, None).hosts(observed));
            hosts.extend(self.endpoint(listener, Some(node)).hosts(observed));
        }
        hosts.into_iter().collect()
    }

    /// The endpoints of all listeners and brokers.
    pub(crate) fn endpoints(&self) -> impl Iterator<Item = Endpoint<'_>> {
        self.declared.listeners.iter().flat_map(move |listener| {
            let nodes = self.nodes.iter().map(Some).chain([None]);
            nodes.map(move |node| self.endpoint(listener, node))
        })
    }
}

impl Endpoint<'_> {
    /// The name that Strimzi gives a broker's pod. Addresses keep it when a cluster is handed over.
    fn strimzi_pod_name(&self, node: &Node) -> String {
        format!("{}-{}-{}", self.layout.kafka.id.name, node.pool, node.id)
    }

    /// Its declared options, with the templates of its listener filled in.
    pub(crate) fn overrides(&self) -> ServiceOverrides {
        let mut own = self.declared_overrides();
        own.host.take_if(|_| !self.listener.is_routed());
        own
    }

    fn declared_overrides(&self) -> ServiceOverrides {
        let requested = &self.listener.configuration;
        let Some(node) = self.node else {
            return requested.bootstrap.clone();
        };
        let own = requested.brokers.iter().find(|each| each.broker == Some(node.id));
        let mut own = own.cloned().unwrap_or_default();
        let fill = |text: &String| {
            text.replace("{nodeId}", &node.id.to_string())
                .replace("{nodePodName}", &self.strimzi_pod_name(node))
        };
        own.advertised_host = own
            .advertised_host
            .or(requested.advertised_host_template.as_ref().map(fill));
        own.host = own.host.or(requested.host_template.as_ref().map(fill));
        for (given, template) in [
            (
                &mut own.metadata.annotations,
                &requested.per_broker_annotations_template,
            ),
            (&mut own.metadata.labels, &requested.per_broker_labels_template),
        ] {
            if given.is_empty() {
                given.extend(
                    template
                        .iter()
                        .map(|(name, text)| (name.clone(), fill(text).into())),
                );
            }
        }
        own
    }

    /// The name of its Service.
    pub(crate) fn name(&self) -> String {
        let (cluster, listener) = (&self.layout.kafka.id.name, &self.listener.name);
        match self.node {
            None if self.listener.exposure == Exposure::Internal => format!("{cluster}-kafka-bootstrap"),
            None => format!("{cluster}-kafka-{listener}-bootstrap"),
            // Strimzi keeps the names from the time when this was the only such listener.
            Some(node) if listener == "external" && self.listener.port == 9094 => self.strimzi_pod_name(node),
            Some(node) => format!("{cluster}-{}-{listener}-{}", node.pool, node.id),
        }
    }

    /// Its own Service, if it needs one.
    pub(crate) fn service(&self) -> Option<Service> {
        let (listener, requested, overrides) = (
            self.listener,
            self.listener.configuration.clone(),
            self.overrides(),
        );
        let mut metadata = self.layout.metadata(&self.name());
        let mut port = service_port(&format!("tcp-{}", listener.name), listener.port);
        port.node_port = overrides.node_port.map(i32::from);
        let mut spec = ServiceSpec {
            ports: Some(vec![port]),
            external_ips: overrides.external_ips,
            ip_families: requested.ip_families,
            ip_family_policy: requested.ip_family_policy,
            publish_not_ready_addresses: requested
                .publish_not_ready_addresses
                .filter(|publishes| *publishes),
            ..ServiceSpec::default()
        };
        match listener.exposure {
            Exposure::Internal => return None,
            Exposure::ClusterIp => {}
            Exposure::NodePort => {
                spec.type_ = Some("NodePort".to_owned());
                spec.external_traffic_policy = requested.external_traffic_policy;
            }
            Exposure::LoadBalancer => {
                spec.type_ = Some("LoadBalancer".to_owned());
                spec.external_traffic_policy = requested.external_traffic_policy;
                spec.load_balancer_class = requested.class;
                spec.load_balancer_ip = overrides.load_balancer_ip;
                spec.load_balancer_source_ranges = requested.load_balancer_source_ranges;
                spec.allocate_load_balancer_node_ports = requested.allocate_load_balancer_node_ports;
                metadata.finalizers = requested.finalizers;
            }
        }
        let selector = spec.selector.insert(self.layout.selector());
        let mut template = &self.layout.template.external_bootstrap_service;
        if let Some(node) = self.node {
            selector.insert("statefulset.kubernetes.io/pod-name".to_owned(), node.pod.clone());
            // A broker that catches up after its start is not ready, but already leads some partitions.
            spec.publish_not_ready_addresses = Some(true);
            template = &self.layout.pool_templates[&node.pool].per_pod_service;
        }
        let mut service = template.service(metadata, spec);
        // Otherwise, its route gets them.
        if !listener.is_routed() {
            service.metadata = overrides.metadata.onto(service.metadata);
        }
        Some(service)
    }

    /// The address for clients; `None` until Kubernetes has chosen it.
    pub(crate) fn address(&self, observed: &ObservedState) -> Option<Address> {
        let (name, namespace, overrides) = (self.name(), &self.layout.kafka.id.namespace, self.overrides());
        let service = observed
            .objects
            .get(&ObjectId::new(Kind::Service, namespace, &name));
        let domain = match self.listener.configuration.use_service_dns_domain {
            true => format!(".{}", self.layout.context.domain),
            false => String::new(),
        };
        let host = overrides.advertised_host.or(overrides.host).or_else(|| {
            match (self.listener.exposure, self.node) {
                (Exposure::Internal, Some(node)) => Some(self.layout.host(&node.pod) + &domain),
                (Exposure::Internal | Exposure::ClusterIp, _) => {
                    Some(format!("{name}.{namespace}.svc{domain}"))
                }
                (Exposure::NodePort, _) => Some(String::new()),
                (Exposure::LoadBalancer, _) => {
                    let given = &service?.json["status"]["loadBalancer"]["ingress"][0];
                    given["hostname"]
                        .as_str()
                        .or(given["ip"].as_str())
                        .map(str::to_owned)
                }
            }
        });
        let port = overrides
            .advertised_port
            .or_else(|| match self.listener.exposure {
                Exposure::NodePort => service?.json["spec"]["ports"][0]["nodePort"]
                    .as_u64()?
                    .try_into()
                    .ok(),
                _ if self.listener.is_routed() => Some(GATEWAY_PORT),
                _ => Some(self.listener.port),
            });
        host.zip(port)
    }

    /// The address of a broker, unless it follows from the name of the pod and the port of the listener.
    pub(crate) fn chosen_address(&self, observed: &ObservedState) -> Option<Address> {
        let default = (self.layout.host(&self.node?.pod), self.listener.port);
        self.address(observed).filter(|address| *address != default)
    }

    /// The same as [`Endpoint::address`], with the Kubernetes nodes of the brokers in place of an empty host.
    pub(crate) fn addresses(&self, observed: &ObservedState) -> BTreeSet<Address> {
        match self.address(observed) {
            Some((host, port)) if host.is_empty() => {
                let pods = observed.of(Kind::Pod).filter(|pod| pod.is_of_brokers());
                let nodes = pods.filter_map(|pod: &Object| pod.text("/status/hostIP"));
                nodes.map(|node| (node.to_owned(), port)).collect()
            }
            address => address.into_iter().collect(),
        }
    }

    /// The names that a certificate needs for it.
    pub(crate) fn hosts(&self, observed: &ObservedState) -> Vec<String> {
        let hosts = self.addresses(observed).into_iter().map(|(host, _)| host);
        let overrides = self.overrides();
        hosts
            .chain(overrides.host)
            .chain(overrides.alternative_names)
            .collect()
    }
}

/// An address as `HOST:PORT`.
pub(crate) fn written((host, port): &Address) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}
