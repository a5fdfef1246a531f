//! The desired state from a `Kafka` and its `KafkaNodePool`s, parsed once. `templates` parses their templates, and
//! `fields` reports what is not supported.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use klamm_protocol::CollectMap;
use serde::Deserialize;
use serde_json::Value;

use crate::custom_listeners::CustomLogin;
use crate::http_ports::ADMIN_LISTENERS;
use crate::object::{Object, parse, to_kafka_strings};
use crate::templates::Metadata;
use crate::{oauth, volumes};

/// The desired state of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct DesiredState {
    /// Its brokers, in groups that are alike.
    pub pools: Vec<Pool>,
    /// The listeners for clients.
    pub listeners: Vec<Listener>,
    /// Settings of the brokers.
    pub settings: BTreeMap<String, String>,
    /// The super users if access rules are enabled; `None` if they are disabled.
    pub authorization: Option<Vec<String>>,
    /// Messages about declared settings and pools that have no effect.
    pub warnings: Vec<String>,
}

/// A pool of brokers with the same configuration. Of several disks, it describes the one with the metadata log.
#[derive(Clone, Debug)]
pub(crate) struct Pool {
    /// `kafka` without pools.
    pub name: String,
    /// The number of brokers.
    pub replicas: i32,
    /// Whether its nodes may be controllers.
    pub controls: bool,
    /// Whether the disks are deleted with the cluster.
    pub delete_claim: bool,
    /// Requests and limits of a pod.
    pub resources: Value,
}

/// A listener for clients.
#[derive(Clone, Debug)]
pub(crate) struct Listener {
    /// Its name.
    pub name: String,
    /// Its port.
    pub port: u16,
    /// Whether it speaks TLS.
    pub tls: bool,
    /// How clients authenticate.
    pub login: Login,
    /// How the listener is exposed to clients.
    pub exposure: Exposure,
    /// The declared options for its Services and addresses.
    pub configuration: Configuration,
    /// The only peers that its NetworkPolicy admits; empty for all.
    pub peers: Vec<Value>,
}

/// The type of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exposure {
    /// By the names of the pods.
    Internal,
    /// By Services inside of Kubernetes. With the type `tlsroute`, a Gateway leads to those.
    ClusterIp,
    /// By ports of the Kubernetes nodes.
    NodePort,
    /// By load balancers.
    LoadBalancer,
}

/// The `configuration` of a listener.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Configuration {
    pub(crate) bootstrap: ServiceOverrides,
    pub(crate) brokers: Vec<ServiceOverrides>,
    pub(crate) class: Option<String>,
    pub(crate) external_traffic_policy: Option<String>,
    pub(crate) load_balancer_source_ranges: Option<Vec<String>>,
    pub(crate) allocate_load_balancer_node_ports: Option<bool>,
    pub(crate) finalizers: Option<Vec<String>>,
    pub(crate) ip_families: Option<Vec<String>>,
    pub(crate) ip_family_policy: Option<String>,
    pub(crate) publish_not_ready_addresses: Option<bool>,
    pub(crate) use_service_dns_domain: bool,
    pub(crate) advertised_host_template: Option<String>,
    pub(crate) per_broker_annotations_template: BTreeMap<String, String>,
    pub(crate) per_broker_labels_template: BTreeMap<String, String>,
    pub(crate) broker_cert_chain_and_key: Option<OwnCertificate>,
    pub(crate) parent_refs: Vec<Value>,
    pub(crate) host_template: Option<String>,
}

/// The declared options for one Service and its address.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ServiceOverrides {
    pub(crate) broker: Option<i32>,
    pub(crate) host: Option<String>,
    pub(crate) advertised_host: Option<String>,
    pub(crate) advertised_port: Option<u16>,
    pub(crate) alternative_names: Vec<String>,
    pub(crate) node_port: Option<u16>,
    #[serde(rename = "loadBalancerIP")]
    pub(crate) load_balancer_ip: Option<String>,
    #[serde(rename = "externalIPs")]
    pub(crate) external_ips: Option<Vec<String>>,
    #[serde(flatten)]
    pub(crate) metadata: Metadata,
}

/// A Secret of the user with the certificate of a listener, and the names of the two texts in it.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OwnCertificate {
    pub secret_name: String,
    pub certificate: String,
    pub key: String,
}

/// How clients authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Login {
    /// Not at all.
    None,
    /// By a certificate.
    Tls,
    /// By SASL: with SCRAM-SHA-512, unless the settings give the listener other mechanisms.
    Scram,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KafkaSpec {
    kafka: Brokers,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Brokers {
    replicas: Option<i32>,
    storage: Option<Value>,
    #[serde(default)]
    resources: Value,
    listeners: Vec<ListenerSpec>,
    #[serde(default)]
    config: BTreeMap<String, Value>,
    authorization: Option<Authorization>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PoolSpec {
    replicas: i32,
    storage: Value,
    roles: Vec<String>,
    #[serde(default)]
    resources: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListenerSpec {
    name: String,
    port: u16,
    r#type: String,
    #[serde(default)]
    tls: bool,
    authentication: Option<Authentication>,
    #[serde(default)]
    configuration: Configuration,
    #[serde(default)]
    network_policy_peers: Vec<Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Authentication {
    r#type: String,
    #[serde(default)]
    sasl: bool,
    #[serde(default)]
    listener_config: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Authorization {
    r#type: String,
    #[serde(default)]
    super_users: Vec<String>,
}

/// Prefixes of the settings that the operator derives from the rest of the object. Strimzi refuses the same
/// ones.
const OWN_SETTINGS: &[&str] = &[
    "listeners",
    "advertised.",
    "listener.",
    "inter.broker.listener.name",
    "control",
    "node.id",
    "broker.id",
    "process.roles",
    "log.dir",
    "zookeeper.",
    "authorizer.",
    "super.user",
    "ssl.",
    "sasl.",
    "security.",
    "klamm.admin.",
    "metadata.log.dir",
];

/// The settings with those prefixes that users may set all the same: that of the admin port, and those that Strimzi
/// allows.
const EXCEPTIONS: &[&str] = &[
    ADMIN_LISTENERS,
    "ssl.enabled.protocols",
    "ssl.cipher.suites",
    "ssl.protocol",
    "ssl.secure.random.implementation",
    "sasl.server.max.receive.size",
];

impl DesiredState {
    /// Reads a cluster.
    ///
    /// # Errors
    /// A message about the unsupported part. An unsupported security option is never ignored silently.
    pub(crate) fn read(kafka: &Object, pools: &[&Object]) -> Result<DesiredState, String> {
        let spec: KafkaSpec = kafka.spec()?;
        let brokers = spec.kafka;
        let mut warnings = Vec::new();
        let settings = to_kafka_strings(&brokers.config)?
            .into_iter()
            .filter(|(name, _)| {
                let is_own =
                    OWN_SETTINGS.iter().any(|own| name.starts_with(own)) && !EXCEPTIONS.contains(&&**name);
                if is_own {
                    warnings.push(format!(
                        "kafka.config: {name} follows from the rest of the object"
                    ));
                }
                !is_own
            });
        let mut settings = settings.collect_map();
        let has_pools = kafka.annotation("strimzi.io/node-pools") == Some("enabled") || !pools.is_empty();
        let pools = match (has_pools, brokers.replicas, brokers.storage) {
            (false, Some(replicas), Some(storage)) => {
                vec![Pool::new("kafka", replicas, true, &storage, brokers.resources)?]
            }
            (false, ..) => {
                return Err(
                    "there is no KafkaNodePool, and spec.kafka has no replicas and storage".to_owned(),
                );
            }
            (true, ..) => {
                let mut read = Vec::new();
                for pool in pools {
                    let spec: PoolSpec = pool.spec().map_err(|problem| format!("{}: {problem}", pool.id))?;
                    let has = |role: &str| spec.roles.iter().any(|each| each == role);
                    if !has("broker") {
                        let name = &pool.id.name;
                        warnings.push(format!(
                            "{name}: brokers keep the metadata themselves, this pool has no pods"
                        ));
                        continue;
                    }
                    let controls = has("controller");
                    read.push(Pool::new(
                        &pool.id.name,
                        spec.replicas,
                        controls,
                        &spec.storage,
                        if spec.resources.is_null() {
                            brokers.resources.clone()
                        } else {
                            spec.resources
                        },
                    )?);
                }
                // If no pool with brokers has the controller role, all of them get it.
                if !read.iter().any(|pool| pool.controls) {
                    read.iter_mut().for_each(|pool| pool.controls = true);
                }
                read
            }
        };
        if pools.iter().all(|pool| pool.replicas < 1) {
            return Err("there are no brokers".to_owned());
        }
        let listeners = brokers
            .listeners
            .into_iter()
            .map(|listener| listener.read(&mut settings));
        let listeners = listeners.collect::<Result<Vec<_>, _>>()?;
        for listener in listeners.iter().flatten() {
            settings.extend(oauth::settings(kafka, &listener.name));
        }
        let authorization = match brokers.authorization {
            None => None,
            Some(rules) if rules.r#type == "simple" => Some(rules.super_users),
            Some(rules) => {
                return Err(format!(
                    "authorization of type {} is not supported, simple is",
                    rules.r#type
                ));
            }
        };
        Ok(DesiredState {
            pools,
            listeners: listeners.into_iter().flatten().collect(),
            settings,
            authorization,
            warnings,
        })
    }
}

impl ListenerSpec {
    /// `None` for a type of listener that `fields` refuses. Unsupported authentication is an error: ignoring it
    /// would leave the listener open. Adds those `settings` that it declares itself.
    fn read(mut self, settings: &mut BTreeMap<String, String>) -> Result<Option<Listener>, String> {
        let name = self.name;
        let exposure = match self.r#type.as_str() {
            "internal" => Exposure::Internal,
            "cluster-ip" | "tlsroute" => Exposure::ClusterIp,
            "nodeport" => Exposure::NodePort,
            "loadbalancer" => Exposure::LoadBalancer,
            _ => return Ok(None),
        };
        match self.r#type == "tlsroute" {
            true if self.configuration.parent_refs.is_empty() => {
                return Err(format!(
                    "listener {name}: the type tlsroute needs configuration.parentRefs"
                ));
            }
            true => {}
            // `fields` refuses them, but a cluster may already run with them.
            false => self.configuration.parent_refs.clear(),
        }
        let login = match self
            .authentication
            .as_ref()
            .map(|login| (login.r#type.as_str(), login))
        {
            None => Login::None,
            Some(("custom", login)) => {
                let login = CustomLogin::read(login.sasl, self.tls, &login.listener_config);
                let login =
                    login.map_err(|problem| format!("listener {name}: authentication custom: {problem}"))?;
                let own = login.settings.iter();
                settings.extend(
                    own.map(|(setting, value)| (format!("listener.name.{name}.{setting}"), value.clone())),
                );
                if login.has_sasl { Login::Scram } else { Login::Tls }
            }
            Some(("tls", _)) if self.tls => Login::Tls,
            Some(("tls", _)) => return Err(format!("listener {name}: authentication tls needs tls: true")),
            Some(("scram-sha-512" | "oauth", _)) => Login::Scram,
            Some((other, _)) => {
                return Err(format!(
                    "listener {name}: authentication {other} is not supported"
                ));
            }
        };
        for peer in &self.network_policy_peers {
            parse::<NetworkPolicyPeer>(&format!("listener {name}: networkPolicyPeers"), peer)?;
        }
        Ok(Some(Listener {
            name,
            port: self.port,
            tls: self.tls,
            login,
            exposure,
            configuration: self.configuration,
            peers: self.network_policy_peers,
        }))
    }
}

impl Listener {
    /// Whether it has the type `tlsroute`.
    pub(crate) fn is_routed(&self) -> bool {
        !self.configuration.parent_refs.is_empty()
    }
}

impl Pool {
    fn new(
        name: &str,
        replicas: i32,
        controls: bool,
        storage: &Value,
        resources: Value,
    ) -> Result<Pool, String> {
        let disk = volumes::read(storage)
            .map_err(|problem| format!("{name}: {problem}"))?
            .remove(0);
        Ok(Pool {
            name: name.to_owned(),
            replicas,
            controls,
            delete_claim: disk.delete_claim,
            resources,
        })
    }
}

/// The names of the Secrets with the certificates that a `Kafka` gives its listeners.
pub(crate) fn user_secrets(kafka: &Object) -> impl Iterator<Item = &str> {
    let listeners = kafka.json["spec"]["kafka"]["listeners"]
        .as_array()
        .into_iter()
        .flatten();
    listeners.filter_map(|listener| listener["configuration"]["brokerCertChainAndKey"]["secretName"].as_str())
}

/// The free-form settings in a `Kafka`, whose values may name Secrets.
pub(crate) fn free_settings(kafka: &Object) -> impl Iterator<Item = &Value> {
    let brokers = &kafka.json["spec"]["kafka"];
    let listeners = brokers["listeners"].as_array().into_iter().flatten();
    listeners
        .map(|listener| &listener["authentication"]["listenerConfig"])
        .chain([&brokers["config"]])
}

/// The name and password of the first login that a cluster has for its HTTP ports, unless it has a placeholder.
pub(crate) fn http_login(kafka: &Object) -> Option<(&str, &str)> {
    let users = kafka.json["spec"]["kafka"]["config"]["klamm.http.users"].as_str()?;
    let first = users.split(',').next().filter(|first| !first.contains("${"))?;
    first.trim().split_once(':')
}
