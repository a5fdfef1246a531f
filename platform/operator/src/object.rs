//! Kubernetes objects as JSON, and the accessors that all kinds share.

use std::collections::BTreeMap;
use std::ops::Range;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use klamm_protocol::CollectMap;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The label that names an object's cluster, as Strimzi's users write it.
pub(crate) const CLUSTER: &str = "strimzi.io/cluster";

/// The label by which the operator recognises the objects that it created.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The value of [`MANAGED_BY`] on the operator's objects.
pub const OPERATOR: &str = "klamm-operator";

/// The annotation with which Strimzi's users stop the operator from changing anything for an object.
pub(crate) const PAUSED: &str = "strimzi.io/pause-reconciliation";

/// The name of the operator's finalizer.
pub(crate) const FINALIZER: &str = "klamm/operator";

/// Labels by their names.
pub(crate) type Labels = BTreeMap<String, String>;

/// The kinds that the operator reads or writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Hikube's `Kafka`, of the group apps.cozystack.io.
    HikubeKafka,
    /// Strimzi's `Kafka`.
    Kafka,
    /// `KafkaNodePool`.
    NodePool,
    /// `KafkaTopic`.
    Topic,
    /// `KafkaUser`.
    User,
    /// `KafkaConnect`.
    Connect,
    /// `KafkaConnector`.
    Connector,
    /// `StatefulSet`.
    StatefulSet,
    /// `Service`.
    Service,
    /// `ConfigMap`.
    ConfigMap,
    /// `Secret`.
    Secret,
    /// `PersistentVolumeClaim`.
    Claim,
    /// `PodDisruptionBudget`.
    Budget,
    /// `NetworkPolicy`.
    NetworkPolicy,
    /// `PodMonitor` of the Prometheus operator.
    PodMonitor,
    /// `Pod`.
    Pod,
    /// `KafkaBridge`.
    Bridge,
    /// `TLSRoute` of the Gateway API.
    TlsRoute,
}

/// The API group, versions and names of a kind.
#[derive(Clone, Copy, Debug)]
pub struct Api {
    /// The API group; empty for Kubernetes' built-in `v1` resources.
    pub group: &'static str,
    /// Versions, the preferred one first.
    pub versions: &'static [&'static str],
    /// The name in objects.
    pub kind: &'static str,
    /// The name in paths.
    pub plural: &'static str,
}

impl Kind {
    /// The kinds that the operator watches; those that users write come first. Its role only lets it list routes.
    pub const WATCHED: [Kind; 17] = [
        Kind::HikubeKafka,
        Kind::Kafka,
        Kind::NodePool,
        Kind::Topic,
        Kind::User,
        Kind::Connect,
        Kind::Connector,
        Kind::Bridge,
        Kind::StatefulSet,
        Kind::Service,
        Kind::ConfigMap,
        Kind::Secret,
        Kind::Claim,
        Kind::Budget,
        Kind::NetworkPolicy,
        Kind::PodMonitor,
        Kind::Pod,
    ];

    /// The API group, versions and names of this kind.
    pub fn api(self) -> Api {
        let strimzi = |kind, plural| Api {
            group: "kafka.strimzi.io",
            versions: &["v1beta2", "v1"],
            kind,
            plural,
        };
        let plain = |group, kind, plural| Api {
            group,
            versions: &["v1"],
            kind,
            plural,
        };
        match self {
            Kind::HikubeKafka => Api {
                group: "apps.cozystack.io",
                versions: &["v1alpha1"],
                kind: "Kafka",
                plural: "kafkas",
            },
            Kind::Kafka => strimzi("Kafka", "kafkas"),
            Kind::NodePool => strimzi("KafkaNodePool", "kafkanodepools"),
            Kind::Topic => strimzi("KafkaTopic", "kafkatopics"),
            Kind::User => strimzi("KafkaUser", "kafkausers"),
            Kind::Connect => strimzi("KafkaConnect", "kafkaconnects"),
            Kind::Connector => strimzi("KafkaConnector", "kafkaconnectors"),
            Kind::Bridge => strimzi("KafkaBridge", "kafkabridges"),
            Kind::StatefulSet => plain("apps", "StatefulSet", "statefulsets"),
            Kind::Service => plain("", "Service", "services"),
            Kind::ConfigMap => plain("", "ConfigMap", "configmaps"),
            Kind::Secret => plain("", "Secret", "secrets"),
            Kind::Claim => plain("", "PersistentVolumeClaim", "persistentvolumeclaims"),
            Kind::Budget => plain("policy", "PodDisruptionBudget", "poddisruptionbudgets"),
            Kind::NetworkPolicy => plain("networking.k8s.io", "NetworkPolicy", "networkpolicies"),
            Kind::PodMonitor => plain("monitoring.coreos.com", "PodMonitor", "podmonitors"),
            Kind::TlsRoute => plain("gateway.networking.k8s.io", "TLSRoute", "tlsroutes"),
            Kind::Pod => plain("", "Pod", "pods"),
        }
    }

    /// Whether users write objects of this kind, while the operator only reads them and updates their status.
    pub fn is_declared(self) -> bool {
        self <= Kind::Connector || self == Kind::Bridge
    }
}

/// The annotation of a `KafkaUser` with the cluster that has its password and access rules.
pub(crate) const HOME: &str = "klamm/cluster";

/// Identifies a Kubernetes object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectId {
    /// Its kind.
    pub kind: Kind,
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

impl ObjectId {
    /// Creates the id of an object.
    pub fn new(kind: Kind, namespace: &str, name: &str) -> ObjectId {
        ObjectId {
            kind,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }
}

impl std::fmt::Display for ObjectId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}/{}", self.kind.api().kind, self.namespace, self.name)
    }
}

/// An object of a known kind.
#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    /// The object's kind, namespace and name.
    pub id: ObjectId,
    /// The whole object.
    pub json: Value,
}

impl Object {
    /// An object of this kind; `None` where it has no name or namespace.
    pub fn new(kind: Kind, json: Value) -> Option<Object> {
        let text = |name: &str| json["metadata"][name].as_str();
        let id = ObjectId::new(kind, text("namespace")?, text("name")?);
        Some(Object { id, json })
    }

    /// Creates an object from a typed Kubernetes resource.
    pub(crate) fn of(kind: Kind, typed: &impl Serialize) -> Option<Object> {
        Object::new(kind, json!(typed))
    }

    /// The text at a JSON pointer.
    pub fn text(&self, pointer: &str) -> Option<&str> {
        self.json.pointer(pointer)?.as_str()
    }

    /// A label.
    pub fn label(&self, name: &str) -> Option<&str> {
        self.json["metadata"]["labels"][name].as_str()
    }

    /// An annotation.
    pub fn annotation(&self, name: &str) -> Option<&str> {
        self.json["metadata"]["annotations"][name].as_str()
    }

    /// Whether an annotation is `true`, in any letter case.
    pub(crate) fn is_marked(&self, name: &str) -> bool {
        self.annotation(name)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// The numbers of a StatefulSet's pods.
    pub(crate) fn ordinals(&self) -> Range<i32> {
        let number = |value: &Value| {
            value
                .as_i64()
                .and_then(|number| number.try_into().ok())
                .unwrap_or(0)
        };
        let first: i32 = number(&self.json["spec"]["ordinals"]["start"]);
        first..first.saturating_add(number(&self.json["spec"]["replicas"]))
    }

    /// How often its specification was changed.
    pub fn generation(&self) -> i64 {
        self.json["metadata"]["generation"].as_i64().unwrap_or(0)
    }

    /// The object's `resourceVersion`.
    pub fn version(&self) -> &str {
        self.text("/metadata/resourceVersion").unwrap_or_default()
    }

    /// Whether the object is being deleted, and waits for its finalizers.
    pub fn is_leaving(&self) -> bool {
        !self.json["metadata"]["deletionTimestamp"].is_null()
    }

    /// The finalizers that must be removed before the object is deleted.
    pub fn finalizers(&self) -> Vec<&str> {
        let list = self.json["metadata"]["finalizers"].as_array();
        list.into_iter().flatten().filter_map(Value::as_str).collect()
    }

    /// Parses the object's `spec`.
    ///
    /// # Errors
    /// A sentence about the invalid field.
    pub fn spec<T: DeserializeOwned>(&self) -> Result<T, String> {
        parse("spec", &self.json["spec"])
    }

    /// The `metadata.ownerReferences` entry for objects that are deleted together with this one.
    pub fn as_owner(&self) -> Value {
        json!([self.owner()])
    }

    fn owner(&self) -> OwnerReference {
        OwnerReference {
            api_version: self.text("/apiVersion").unwrap_or_default().to_owned(),
            kind: self.id.kind.api().kind.to_owned(),
            name: self.id.name.clone(),
            uid: self.text("/metadata/uid").unwrap_or_default().to_owned(),
            controller: Some(true),
            block_owner_deletion: Some(false),
        }
    }

    /// The metadata of an object that is deleted together with this one.
    pub(crate) fn child(&self, name: &str, labels: Labels) -> ObjectMeta {
        ObjectMeta {
            name: Some(name.to_owned()),
            namespace: Some(self.id.namespace.clone()),
            labels: Some(labels),
            owner_references: Some(vec![self.owner()]),
            ..ObjectMeta::default()
        }
    }

    /// The cluster that it belongs to: its own name for a cluster, else its label. A user whose label has changed
    /// belongs to its earlier cluster until it is removed there.
    pub fn cluster(&self) -> Option<String> {
        match self.id.kind {
            Kind::Kafka | Kind::Connect | Kind::Bridge => Some(self.id.name.clone()),
            Kind::HikubeKafka => Some(format!("kafka-{}", self.id.name)),
            Kind::User => self.annotation(HOME).or(self.label(CLUSTER)).map(str::to_owned),
            _ => self.label(CLUSTER).map(str::to_owned),
        }
    }

    /// Whether the operator created it for brokers, and not for Connect or a user.
    pub fn is_of_brokers(&self) -> bool {
        self.label("strimzi.io/kind") == Some("Kafka")
    }

    /// Whether it belongs to a `KafkaBridge`, which may have the name of a `Kafka` or a `KafkaConnect`.
    pub(crate) fn belongs_to_bridge(&self) -> bool {
        self.label("strimzi.io/kind") == Some("KafkaBridge")
    }

    /// Whether another program has made it for a cluster.
    pub(crate) fn is_foreign(&self) -> bool {
        !self.id.kind.is_declared()
            && self.label(CLUSTER).is_some()
            && self.label(MANAGED_BY) != Some(OPERATOR)
    }

    /// Whether that program is Strimzi. Its users can change the label [`MANAGED_BY`], but not this one.
    pub(crate) fn belongs_to_strimzi(&self) -> bool {
        self.is_foreign() && self.label("strimzi.io/kind").is_some()
    }

    /// Its condition `Readiness`; null without one.
    pub fn readiness(&self) -> &Value {
        let mut conditions = self.json["status"]["conditions"].as_array().into_iter().flatten();
        conditions
            .find(|each| each["type"] == "Ready")
            .unwrap_or(&Value::Null)
    }

    /// The decoded value of a Secret's entry.
    pub fn secret(&self, key: &str) -> Option<String> {
        use base64::Engine;
        let bytes = base64::prelude::BASE64_STANDARD.decode(self.json["data"][key].as_str()?);
        String::from_utf8(bytes.ok()?).ok()
    }
}

/// Labels from pairs.
pub(crate) fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect_map()
}

/// Parses a part of a user's object. A field that is null counts as left out, and so does the part itself.
///
/// # Errors
/// A sentence about the invalid field, after `what`.
pub(crate) fn parse<T: DeserializeOwned>(what: &str, part: &Value) -> Result<T, String> {
    let part = if part.is_null() {
        json!({})
    } else {
        without_nulls(part)
    };
    serde_json::from_value(part).map_err(|error| format!("{what}: {error}"))
}

/// A value without the fields that are null.
pub(crate) fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let given = fields.iter().filter(|(_, value)| !value.is_null());
            given
                .map(|(name, value)| (name.clone(), without_nulls(value)))
                .collect()
        }
        Value::Array(elements) => elements.iter().map(without_nulls).collect(),
        scalar => scalar.clone(),
    }
}

/// The same as [`as_texts`] for the settings of topics and brokers, where a list is joined with commas.
///
/// # Errors
/// The name of a setting whose value has fields.
pub(crate) fn to_kafka_strings(
    settings: &BTreeMap<String, Value>,
) -> Result<BTreeMap<String, String>, String> {
    fn text(value: &Value) -> Option<String> {
        match value {
            Value::String(text) => Some(text.clone()),
            Value::Array(elements) => Some(elements.iter().map(text).collect::<Option<Vec<_>>>()?.join(",")),
            Value::Object(_) => None,
            other => Some(other.to_string()),
        }
    }
    let texts = settings.iter().map(|(name, value)| match text(value) {
        Some(text) => Ok((name.clone(), text)),
        None => Err(format!(
            "config: {name} has to be a text, a number, a boolean or a list of them"
        )),
    });
    texts.try_collect_map()
}

/// Free-form settings as text: users write numbers and booleans with or without quotes.
pub(crate) fn as_texts(settings: &BTreeMap<String, Value>) -> BTreeMap<String, String> {
    settings
        .iter()
        .map(|(name, value)| (name.clone(), to_text(value)))
        .collect_map()
}

/// A value as text, which for a string has no quotes.
pub(crate) fn to_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// A short text that changes with a value, for an annotation.
pub fn checksum(value: &Value) -> String {
    format!("{:08x}", crc_fast::crc32_iscsi(value.to_string().as_bytes()))
}

/// Whether `existing` contains everything in `desired`. Ignores fields that the API server or other controllers have
/// added.
pub fn covers(existing: &Value, desired: &Value) -> bool {
    match (existing, desired) {
        (Value::Object(existing), Value::Object(desired)) => desired
            .iter()
            .all(|(name, value)| covers(existing.get(name).unwrap_or(&Value::Null), value)),
        (Value::Array(existing), Value::Array(desired)) => {
            existing.len() == desired.len()
                && existing
                    .iter()
                    .zip(desired)
                    .all(|(existing, desired)| covers(existing, desired))
        }
        // An empty map or list that was sent is not stored.
        (Value::Null, Value::Object(desired)) => desired.is_empty(),
        (Value::Null, Value::Array(desired)) => desired.is_empty(),
        (existing, desired) => existing == desired,
    }
}

/// The bytes of a quantity such as `10Gi` or `500M`; `None` if the text is not a quantity.
pub(crate) fn bytes_of(quantity: &str) -> Option<u128> {
    let digits = quantity
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(quantity.len());
    let (number, unit) = quantity.split_at(digits);
    let factor: u128 = match unit {
        "" => 1,
        "k" => 1_000,
        "M" => 1_000_000,
        "G" => 1_000_000_000,
        "T" => 1_000_000_000_000,
        "Ki" => 1 << 10,
        "Mi" => 1 << 20,
        "Gi" => 1 << 30,
        "Ti" => 1 << 40,
        _ => return None,
    };
    let (whole, part) = number.split_once('.').unwrap_or((number, ""));
    let part: u128 = format!("{part:0<3.3}").parse().ok()?;
    Some(whole.parse::<u128>().ok()? * factor + part * factor / 1000)
}
