//! The desired state from a `Kafka` and its `KafkaNodePool`s, parsed once. The rest of the operator sees
//! neither API versions nor fields that have no effect in Klamm.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::object::{Object, as_texts, bytes_of};

/// A cluster as it is to be.
#[derive(Clone, Debug)]
pub struct Declared {
    /// Its brokers, in groups that are alike.
    pub pools: Vec<Pool>,
    /// Where clients come in.
    pub listeners: Vec<Listener>,
    /// Settings of the brokers.
    pub settings: BTreeMap<String, String>,
    /// The super users if access rules are enabled; `None` if they are disabled.
    pub authorization: Option<Vec<String>>,
    /// The pod template: `spec.kafka.template.pod`.
    pub pod: Value,
    /// Messages about declared fields that have no effect.
    pub warnings: Vec<String>,
}

/// Brokers that are alike.
#[derive(Clone, Debug)]
pub struct Pool {
    /// `kafka` without pools.
    pub name: String,
    /// How many.
    pub replicas: i32,
    /// Whether its nodes may be controllers.
    pub controls: bool,
    /// The size of a disk; `None` for an ephemeral one.
    pub size: Option<String>,
    /// The class of the disks.
    pub class: Option<String>,
    /// The number in the name of the disk's claim.
    pub volume: i64,
    /// Whether disks go with the cluster.
    pub delete_claim: bool,
    /// Requests and limits of a pod.
    pub resources: Value,
}

/// Where clients come in.
#[derive(Clone, Debug)]
pub struct Listener {
    /// Its name.
    pub name: String,
    /// Its port.
    pub port: u16,
    /// Whether it speaks TLS.
    pub tls: bool,
    /// How clients authenticate.
    pub login: Login,
    /// How clients get to it.
    pub exposure: Exposure,
    /// The declared options for its Services and addresses.
    pub configuration: Configuration,
    /// The only peers that its NetworkPolicy admits; empty for all.
    pub peers: Vec<Value>,
}

/// The type of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposure {
    /// By the names of the pods.
    Internal,
    /// By Services inside of Kubernetes.
    ClusterIp,
    /// By ports of the Kubernetes nodes.
    NodePort,
    /// By load balancers.
    LoadBalancer,
}

/// The `configuration` of a listener.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Configuration {
    pub(crate) bootstrap: Wishes,
    pub(crate) brokers: Vec<Wishes>,
    pub(crate) class: Option<String>,
    pub(crate) external_traffic_policy: Option<String>,
    pub(crate) load_balancer_source_ranges: Option<Vec<String>>,
    /// The fields that are not applied.
    #[serde(flatten)]
    pub others: BTreeMap<String, Value>,
}

/// The declared options for one Service and its address.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Wishes {
    pub(crate) broker: Option<i32>,
    pub(crate) advertised_host: Option<String>,
    pub(crate) advertised_port: Option<u16>,
    pub(crate) alternative_names: Vec<String>,
    pub(crate) node_port: Option<u16>,
    #[serde(rename = "loadBalancerIP")]
    pub(crate) load_balancer_ip: Option<String>,
    pub(crate) annotations: BTreeMap<String, String>,
    pub(crate) labels: BTreeMap<String, String>,
}

/// How clients authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    /// Not at all.
    None,
    /// By a certificate.
    Tls,
    /// By a password, with SCRAM-SHA-512.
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
    storage: Option<Storage>,
    #[serde(default)]
    resources: Value,
    listeners: Vec<ListenerSpec>,
    #[serde(default)]
    config: BTreeMap<String, Value>,
    authorization: Option<Authorization>,
    #[serde(default)]
    template: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PoolSpec {
    replicas: i32,
    storage: Storage,
    roles: Vec<String>,
    #[serde(default)]
    resources: Value,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Storage {
    r#type: String,
    size: Option<String>,
    class: Option<String>,
    id: Option<i64>,
    #[serde(default)]
    delete_claim: bool,
    #[serde(default)]
    volumes: Vec<Storage>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListenerSpec {
    name: String,
    port: u16,
    r#type: String,
    #[serde(default)]
    tls: bool,
    authentication: Option<Typed>,
    #[serde(default)]
    configuration: Configuration,
    #[serde(default)]
    network_policy_peers: Vec<Value>,
}

#[derive(Deserialize)]
struct Typed {
    r#type: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Authorization {
    r#type: String,
    #[serde(default)]
    super_users: Vec<String>,
}

/// Fields that apply to Kafka but have no effect in Klamm, each with the reason.
const NOT_APPLIED: &[(&str, &str)] = &[
    (
        "/spec/zookeeper",
        "zookeeper: brokers keep the metadata themselves, no ZooKeeper is started",
    ),
    (
        "/spec/kafka/version",
        "kafka.version: the operator's image is the version",
    ),
    (
        "/spec/kafka/metadataVersion",
        "kafka.metadataVersion: the operator's image is the version",
    ),
    (
        "/spec/kafka/image",
        "kafka.image: clusters run the image that the operator was told",
    ),
    ("/spec/kafka/jvmOptions", "kafka.jvmOptions: there is no JVM"),
    ("/spec/kafka/jmxOptions", "kafka.jmxOptions: there is no JVM"),
    (
        "/spec/kafka/logging",
        "kafka.logging: logs are lines on standard error",
    ),
    ("/spec/kafka/rack", "kafka.rack is not served yet"),
    (
        "/spec/kafka/tieredStorage",
        "kafka.tieredStorage is not served yet",
    ),
    (
        "/spec/kafka/metricsConfig",
        "kafka.metricsConfig: metrics are at port 9644 of each pod, /metrics and /metrics/kafka",
    ),
    (
        "/spec/kafkaExporter",
        "kafkaExporter: brokers tell the lag of groups themselves",
    ),
    ("/spec/cruiseControl", "cruiseControl is not served yet"),
    ("/spec/jmxTrans", "jmxTrans: there is no JVM"),
    (
        "/spec/kafka/quotas",
        "kafka.quotas is not served: quotas are those of each KafkaUser",
    ),
    (
        "/spec/maintenanceTimeWindows",
        "maintenanceTimeWindows: renewed certificates need no restart",
    ),
    (
        "/metadata/annotations/strimzi.io~1pause-reconciliation",
        "the annotation strimzi.io/pause-reconciliation is not served: changes are applied",
    ),
];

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

/// The messages from a table of JSON pointers, for the fields that an object has.
pub(crate) fn not_applied(object: &Object, table: &[(&str, &str)]) -> impl Iterator<Item = String> {
    let has = move |pointer: &str| object.json.pointer(pointer).is_some_and(|value| !value.is_null());
    let found = table.iter().filter(move |(pointer, _)| has(pointer));
    found.map(|(_, sentence)| (*sentence).to_owned())
}

impl Declared {
    /// Reads a cluster.
    ///
    /// # Errors
    /// A message about the unsupported part. An unsupported security option is never ignored silently.
    pub fn read(kafka: &Object, pools: &[&Object]) -> Result<Declared, String> {
        let spec: KafkaSpec = kafka.spec()?;
        let brokers = spec.kafka;
        let mut warnings: Vec<String> = not_applied(kafka, NOT_APPLIED).collect();
        let settings = as_texts(&brokers.config).into_iter().filter(|(name, _)| {
            let is_own = OWN_SETTINGS.iter().any(|own| name.starts_with(own));
            if is_own {
                warnings.push(format!(
                    "kafka.config: {name} follows from the rest of the object"
                ));
            }
            !is_own
        });
        let settings = settings.collect();
        let has_pools = kafka.annotation("strimzi.io/node-pools") == Some("enabled") || !pools.is_empty();
        let pools = match (has_pools, brokers.replicas, brokers.storage) {
            (false, Some(replicas), Some(storage)) => {
                vec![Pool::new(
                    "kafka",
                    replicas,
                    true,
                    storage,
                    brokers.resources,
                    &mut warnings,
                )?]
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
                        spec.storage,
                        spec.resources,
                        &mut warnings,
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
            .map(|listener| listener.read(&mut warnings));
        let listeners = listeners.collect::<Result<Vec<_>, _>>()?;
        let authorization = match brokers.authorization {
            None => None,
            Some(rules) if rules.r#type == "simple" => Some(rules.super_users),
            Some(rules) => {
                return Err(format!(
                    "authorization of type {} is not served, simple is",
                    rules.r#type
                ));
            }
        };
        Ok(Declared {
            pools,
            listeners: listeners.into_iter().flatten().collect(),
            settings,
            authorization,
            pod: brokers.template["pod"].clone(),
            warnings,
        })
    }
}

impl ListenerSpec {
    /// `None` for an unsupported type of listener. Unsupported authentication is an error: ignoring it would
    /// leave the listener open.
    fn read(self, warnings: &mut Vec<String>) -> Result<Option<Listener>, String> {
        let name = self.name;
        let exposure = match self.r#type.as_str() {
            "internal" => Exposure::Internal,
            "cluster-ip" => Exposure::ClusterIp,
            "nodeport" => Exposure::NodePort,
            "loadbalancer" => Exposure::LoadBalancer,
            other => {
                warnings.push(format!("listener {name}: type {other} is not served yet"));
                return Ok(None);
            }
        };
        let others = self.configuration.others.keys();
        warnings.extend(others.map(|field| format!("listener {name}: configuration.{field} is not served")));
        if matches!(self.port, 9090 | 9091 | 8081 | 8083 | 8088 | 9644) {
            return Err(format!(
                "listener {name}: port {} is taken by the brokers themselves",
                self.port
            ));
        }
        let login = match self.authentication.as_ref().map(|login| login.r#type.as_str()) {
            None => Login::None,
            Some("tls") if self.tls => Login::Tls,
            Some("tls") => return Err(format!("listener {name}: authentication tls needs tls: true")),
            Some("scram-sha-512") => Login::Scram,
            Some(other) => return Err(format!("listener {name}: authentication {other} is not served")),
        };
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

impl Pool {
    fn new(
        name: &str,
        replicas: i32,
        controls: bool,
        storage: Storage,
        resources: Value,
        warnings: &mut Vec<String>,
    ) -> Result<Pool, String> {
        // A pod has one disk.
        let disk = match storage.volumes.split_first() {
            Some((first, others)) => {
                if !others.is_empty() {
                    warnings.push(format!("{name}: of several volumes, the first is used"));
                }
                first.clone()
            }
            None => storage,
        };
        let size = match disk.r#type.as_str() {
            "ephemeral" => None,
            "persistent-claim" => {
                let size = disk
                    .size
                    .ok_or_else(|| format!("{name}: its storage has no size"))?;
                bytes_of(&size).ok_or_else(|| format!("{name}: {size} is not a size like 10Gi"))?;
                Some(size)
            }
            other => return Err(format!("{name}: storage of type {other} is not served")),
        };
        Ok(Pool {
            name: name.to_owned(),
            replicas,
            controls,
            size,
            class: disk.class.filter(|class| !class.is_empty()),
            volume: disk.id.unwrap_or(0),
            delete_claim: disk.delete_claim,
            resources,
        })
    }
}

/// The name and password of the first login that a cluster has for its HTTP ports.
pub(crate) fn http_login(kafka: &Object) -> Option<(&str, &str)> {
    let users = kafka.json["spec"]["kafka"]["config"]["klamm.http.users"].as_str()?;
    users.split(',').next()?.trim().split_once(':')
}
