//! The parts that the pods of brokers and of Connect's workers share.

use std::collections::BTreeMap;
use std::fmt::Write;

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{
    Affinity, Capabilities, Container, ContainerPort, EnvVar, EnvVarSource, HTTPGetAction,
    ObjectFieldSelector, PodAffinityTerm, PodAntiAffinity, PodSecurityContext, PodSpec, PodTemplateSpec,
    Probe, SeccompProfile, SecretVolumeSource, SecurityContext, TopologySpreadConstraint, Volume,
    VolumeMount, WeightedPodAffinityTerm,
};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::Value;

use crate::object::{Labels, parse};
use crate::plan::Context;
use crate::templates::Template;

/// Where certificates lie in a broker's pod.
pub(crate) const CERTIFICATES: &str = "/etc/klamm/certificates";

/// The user and group of the image.
const USER_ID: i64 = 1000;

/// Pods that are alike, before the user's template is added.
pub(crate) struct PodGroup<'a> {
    pub context: &'a Context,
    pub template: &'a Template,
    /// Their labels.
    pub labels: Labels,
    /// The labels of the pods that these are spread away from.
    pub peers: Labels,
    /// A text that changes with their settings, so that they restart.
    pub settings: &'a str,
    pub container: Container,
    pub volumes: Vec<Volume>,
}

impl PodGroup<'_> {
    /// Their StatefulSet. `spec` has the fields that differ between brokers and workers.
    ///
    /// # Errors
    /// If the template has a volume that is not supported.
    pub(crate) fn stateful_set(
        self,
        metadata: ObjectMeta,
        spec: StatefulSetSpec,
    ) -> Result<StatefulSet, String> {
        let template = self.template;
        let of_pods = ObjectMeta {
            labels: Some(self.labels.clone()),
            annotations: Some([("klamm/settings".to_owned(), self.settings.to_owned())].into()),
            ..ObjectMeta::default()
        };
        let spec = StatefulSetSpec {
            pod_management_policy: Some("Parallel".to_owned()),
            template: PodTemplateSpec {
                metadata: Some(template.pod.metadata.onto(of_pods)),
                spec: Some(self.spec()?),
            },
            ..spec
        };
        Ok(StatefulSet {
            metadata: template
                .pod_set
                .metadata
                .onto(template.statefulset.metadata.onto(metadata)),
            spec: Some(spec),
            status: None,
        })
    }

    /// A pod with one container, within Kubernetes' standard "restricted" unless the template says otherwise.
    ///
    /// # Errors
    /// If the template has a volume that is not supported.
    pub(crate) fn spec(mut self) -> Result<PodSpec, String> {
        let (pod, added) = (self.template.pod.clone(), self.template.container.clone());
        self.volumes.extend(pod.volumes);
        self.volumes.iter().try_for_each(check_volume)?;
        let variables = self.container.env.get_or_insert_default();
        for variable in added.env {
            if variables.iter().all(|own| own.name != variable.name) {
                variables.push(variable);
            }
        }
        self.container
            .volume_mounts
            .get_or_insert_default()
            .extend(added.volume_mounts);
        // The status of the user's object quotes the end of a failed container's log.
        self.container.termination_message_policy = Some("FallbackToLogsOnError".to_owned());
        self.container.security_context = added.security_context.or(Some(SecurityContext {
            allow_privilege_escalation: Some(false),
            capabilities: Some(Capabilities {
                drop: Some(vec!["ALL".to_owned()]),
                add: None,
            }),
            ..SecurityContext::default()
        }));
        let across_machines = TopologySpreadConstraint {
            max_skew: 1,
            topology_key: "kubernetes.io/hostname".to_owned(),
            when_unsatisfiable: "ScheduleAnyway".to_owned(),
            label_selector: Some(selecting(self.peers.clone())),
            ..TopologySpreadConstraint::default()
        };
        Ok(PodSpec {
            affinity: pod
                .affinity
                .or(Some(across("topology.kubernetes.io/zone", self.peers))),
            topology_spread_constraints: pod.topology_spread_constraints.or(Some(vec![across_machines])),
            security_context: pod.security_context.or(Some(unprivileged(self.context))),
            termination_grace_period_seconds: pod.termination_grace_period_seconds.or(Some(60)),
            enable_service_links: Some(pod.enable_service_links),
            tolerations: pod.tolerations,
            priority_class_name: pod.priority_class_name,
            scheduler_name: pod.scheduler_name,
            image_pull_secrets: pod.image_pull_secrets,
            dns_policy: pod.dns_policy,
            dns_config: pod.dns_config,
            host_aliases: pod.host_aliases,
            host_users: pod.host_users,
            containers: vec![self.container],
            volumes: Some(self.volumes),
            ..PodSpec::default()
        })
    }
}

/// The right to write a resource of Strimzi must not give access to the files of a Kubernetes node.
fn check_volume(volume: &Volume) -> Result<(), String> {
    let is_served = volume.secret.is_some()
        || volume.config_map.is_some()
        || volume.empty_dir.is_some()
        || volume.persistent_volume_claim.is_some()
        || volume.csi.is_some()
        || volume.image.is_some();
    is_served.then_some(()).ok_or_else(|| {
        format!(
            "volume {}: only secret and configMap, emptyDir, persistentVolumeClaim, csi and image are supported",
            volume.name
        )
    })
}

/// Keeps pods apart by a label of the Kubernetes nodes. Not a second spread constraint: the scheduler ignores all of
/// those on a machine without the label.
pub(crate) fn across(label: &str, peers: Labels) -> Affinity {
    let apart = WeightedPodAffinityTerm {
        weight: 100,
        pod_affinity_term: PodAffinityTerm {
            topology_key: label.to_owned(),
            label_selector: Some(selecting(peers)),
            ..PodAffinityTerm::default()
        },
    };
    Affinity {
        pod_anti_affinity: Some(PodAntiAffinity {
            preferred_during_scheduling_ignored_during_execution: Some(vec![apart]),
            required_during_scheduling_ignored_during_execution: None,
        }),
        ..Affinity::default()
    }
}

fn unprivileged(context: &Context) -> PodSecurityContext {
    let user = (!context.assigns_user_ids).then_some(USER_ID);
    PodSecurityContext {
        run_as_non_root: Some(true),
        run_as_user: user,
        run_as_group: user,
        fs_group: user,
        fs_group_change_policy: Some("OnRootMismatch".to_owned()),
        seccomp_profile: Some(SeccompProfile {
            type_: "RuntimeDefault".to_owned(),
            localhost_profile: None,
        }),
        ..PodSecurityContext::default()
    }
}

/// `labels`, and Strimzi's label for a component, by which its alerts find the brokers. Only pods get it, since the labels
/// of a StatefulSet's disks cannot be changed.
pub(crate) fn of_component(mut labels: Labels, component: &str) -> Labels {
    labels.insert("strimzi.io/component-type".to_owned(), component.to_owned());
    labels
}

/// Selects the pods that have these labels.
pub(crate) fn selecting(labels: Labels) -> LabelSelector {
    LabelSelector {
        match_labels: Some(labels),
        match_expressions: None,
    }
}

/// A probe that fails after `failure_threshold` failed checks in a row, unless the `declared` one has other numbers.
///
/// # Errors
/// If the declared probe is invalid.
pub(crate) fn probe(
    port: &str,
    path: &str,
    failure_threshold: i32,
    declared: &Value,
) -> Result<Probe, String> {
    let declared: Probe = parse("probe", declared)?;
    Ok(Probe {
        http_get: Some(HTTPGetAction {
            path: Some(path.to_owned()),
            port: IntOrString::String(port.to_owned()),
            scheme: Some("HTTP".to_owned()),
            ..HTTPGetAction::default()
        }),
        // The API server does not store a zero.
        initial_delay_seconds: declared.initial_delay_seconds.filter(|seconds| *seconds > 0),
        period_seconds: declared.period_seconds.or(Some(5)),
        timeout_seconds: declared.timeout_seconds.or(Some(5)),
        success_threshold: declared.success_threshold,
        failure_threshold: declared.failure_threshold.or(Some(failure_threshold)),
        ..Probe::default()
    })
}

/// The same probe for a port with or without TLS.
pub(crate) fn with_scheme(mut probe: Probe, tls: bool) -> Probe {
    if let Some(request) = probe.http_get.as_mut().filter(|_| tls) {
        request.scheme = Some("HTTPS".to_owned());
    }
    probe
}

/// A port of a container.
pub(crate) fn port(name: &str, port: u16) -> ContainerPort {
    ContainerPort {
        name: Some(name.to_owned()),
        container_port: port.into(),
        protocol: Some("TCP".to_owned()),
        ..ContainerPort::default()
    }
}

/// A variable with a field of its pod.
pub(crate) fn field(name: &str, path: &str) -> EnvVar {
    let field = ObjectFieldSelector {
        field_path: path.to_owned(),
        api_version: None,
    };
    EnvVar {
        name: name.to_owned(),
        value: None,
        value_from: Some(EnvVarSource {
            field_ref: Some(field),
            ..EnvVarSource::default()
        }),
    }
}

/// A volume with the files of a Secret.
pub(crate) fn secret_volume(name: &str, secret: String) -> Volume {
    Volume {
        name: name.to_owned(),
        secret: Some(SecretVolumeSource {
            secret_name: Some(secret),
            ..SecretVolumeSource::default()
        }),
        ..Volume::default()
    }
}

/// Where a volume lies in a container.
pub(crate) fn mount(name: &str, path: &str) -> VolumeMount {
    VolumeMount {
        name: name.to_owned(),
        mount_path: path.to_owned(),
        ..VolumeMount::default()
    }
}

/// Mounts a volume in the container of a pod, and sets the variable by which the program finds it.
pub(crate) fn attach(pods: &mut PodTemplateSpec, volume: Volume, path: &str, variable: &str, value: &str) {
    let pod = pods.spec.get_or_insert_default();
    for container in &mut pod.containers {
        let mounts = container.volume_mounts.get_or_insert_default();
        mounts.push(mount(&volume.name, path));
    }
    pod.volumes.get_or_insert_default().push(volume);
    set_variable(pods, variable, value);
}

/// Sets a variable in the container of a pod, in place of a declared one.
pub(crate) fn set_variable(pods: &mut PodTemplateSpec, variable: &str, value: &str) {
    for container in &mut pods.spec.get_or_insert_default().containers {
        let variables = container.env.get_or_insert_default();
        variables.retain(|declared| declared.name != variable);
        variables.push(EnvVar {
            name: variable.to_owned(),
            value: Some(value.to_owned()),
            value_from: None,
        });
    }
}

/// A PodDisruptionBudget under which Kubernetes evicts one of the selected pods at a time, unless the template has
/// another number.
pub(crate) fn budget(metadata: ObjectMeta, selector: Labels, template: &Template) -> PodDisruptionBudget {
    let requested = &template.pod_disruption_budget;
    PodDisruptionBudget {
        metadata: requested.metadata.onto(metadata),
        spec: Some(PodDisruptionBudgetSpec {
            max_unavailable: Some(IntOrString::Int(requested.max_unavailable.unwrap_or(1))),
            selector: Some(selecting(selector)),
            ..PodDisruptionBudgetSpec::default()
        }),
        status: None,
    }
}

/// Formats settings as in `server.properties`.
pub(crate) fn as_properties(settings: &BTreeMap<String, String>) -> String {
    let mut text = String::new();
    for (name, value) in settings {
        let value = value.replace('\\', "\\\\").replace('\n', "\\n");
        writeln!(text, "{name}={value}").expect("a String takes everything");
    }
    text
}
