//! The `template` of a `Kafka`, a `KafkaNodePool`, a `KafkaConnect` or a `KafkaUser`: what users add to the objects
//! that the operator makes.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Affinity, EnvVar, HostAlias, LocalObjectReference, PodDNSConfig, PodSecurityContext, SecurityContext,
    Service, ServicePort, ServiceSpec, Toleration, TopologySpreadConstraint, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::object::{MANAGED_BY, Object, ObjectId, as_texts, covers, parse};
use crate::plan::Plan;

/// The templates of all kinds. Connect's have other names for some.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Template {
    pub pod: Pod,
    #[serde(
        rename = "kafkaContainer",
        alias = "connectContainer",
        alias = "bridgeContainer"
    )]
    pub container: Container,
    pub pod_set: Resource,
    pub statefulset: Resource,
    pub pod_disruption_budget: Resource,
    pub persistent_volume_claim: Resource,
    #[serde(alias = "apiService")]
    pub bootstrap_service: Resource,
    #[serde(alias = "headlessService")]
    pub brokers_service: Resource,
    pub external_bootstrap_service: Resource,
    pub per_pod_service: Resource,
    pub external_bootstrap_route: Resource,
    pub per_pod_route: Resource,
    pub cluster_ca_cert: Resource,
    pub secret: Resource,
}

/// `template.pod`.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Pod {
    pub metadata: Metadata,
    pub affinity: Option<Affinity>,
    pub tolerations: Option<Vec<Toleration>>,
    pub topology_spread_constraints: Option<Vec<TopologySpreadConstraint>>,
    pub priority_class_name: Option<String>,
    pub scheduler_name: Option<String>,
    pub image_pull_secrets: Option<Vec<LocalObjectReference>>,
    pub security_context: Option<PodSecurityContext>,
    pub termination_grace_period_seconds: Option<i64>,
    pub dns_policy: Option<String>,
    pub dns_config: Option<PodDNSConfig>,
    pub host_aliases: Option<Vec<HostAlias>>,
    pub host_users: Option<bool>,
    pub enable_service_links: bool,
    pub volumes: Vec<Volume>,
}

/// The template of a pod's one container.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Container {
    pub env: Vec<EnvVar>,
    pub security_context: Option<SecurityContext>,
    pub volume_mounts: Vec<VolumeMount>,
}

/// The template of any other object.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Resource {
    pub metadata: Metadata,
    pub ip_families: Option<Vec<String>>,
    pub ip_family_policy: Option<String>,
    pub max_unavailable: Option<i32>,
}

/// Labels and annotations.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Metadata {
    pub labels: BTreeMap<String, Value>,
    pub annotations: BTreeMap<String, Value>,
}

impl Template {
    /// Reads templates. A part of a later one, such as `pod`, replaces that part of an earlier one.
    ///
    /// # Errors
    /// A message about the invalid field.
    pub(crate) fn read(templates: &[&Value]) -> Result<Template, String> {
        let parts = templates
            .iter()
            .filter_map(|template| template.as_object())
            .flatten();
        let parts = parts.filter(|(_, part)| !part.is_null());
        let parts: Map<String, Value> = parts.map(|(name, part)| (name.clone(), part.clone())).collect();
        parse("template", &parts.into())
    }
}

impl Resource {
    /// A Service with what this template adds.
    pub(crate) fn service(&self, metadata: ObjectMeta, mut spec: ServiceSpec) -> Service {
        spec.type_.get_or_insert_with(|| "ClusterIP".to_owned());
        spec.ip_families = spec.ip_families.or_else(|| self.ip_families.clone());
        spec.ip_family_policy = spec.ip_family_policy.or_else(|| self.ip_family_policy.clone());
        Service {
            metadata: self.metadata.onto(metadata),
            spec: Some(spec),
            status: None,
        }
    }
}

/// A port of a Service that leads to the same port of its pods.
pub(crate) fn service_port(name: &str, port: u16) -> ServicePort {
    ServicePort {
        name: Some(name.to_owned()),
        port: port.into(),
        protocol: Some("TCP".to_owned()),
        target_port: Some(IntOrString::Int(port.into())),
        ..ServicePort::default()
    }
}

impl Metadata {
    /// Adds these labels and annotations, except those by which the operator finds and steers its objects.
    pub(crate) fn onto(&self, mut metadata: ObjectMeta) -> ObjectMeta {
        for (from, to) in [
            (&self.labels, &mut metadata.labels),
            (&self.annotations, &mut metadata.annotations),
        ] {
            for (name, value) in as_texts(from) {
                if !(name.starts_with("strimzi.io/") || name.starts_with("klamm/") || name == MANAGED_BY) {
                    to.get_or_insert_default().insert(name, value);
                }
            }
        }
        metadata
    }
}

impl Plan {
    /// Adds labels and annotations to an object that the operator does not apply as a whole.
    pub(crate) fn mark(&mut self, owner_id: &ObjectId, object: &Object, metadata: &ObjectMeta) {
        let desired = json!({ "metadata": metadata });
        if !covers(&object.json, &desired) {
            self.patch(owner_id, object, desired);
        }
    }
}
