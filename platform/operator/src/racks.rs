//! `spec.kafka.rack`: gives each broker its rack, from a label of its Kubernetes node or from a variable.
//!
//! A pod cannot read the labels of its node without a right for the whole Kubernetes cluster. So the operator copies the
//! label into an annotation of the pod, and an init container holds the broker back until that is there.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    Container, DownwardAPIVolumeFile, DownwardAPIVolumeSource, NodeSelectorRequirement, NodeSelectorTerm,
    ObjectFieldSelector, PodSpec, PodTemplateSpec, TopologySpreadConstraint, Volume,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use serde::Deserialize;
use serde_json::json;

use crate::layout::ClusterLayout;
use crate::object::{Kind, Object, ObjectId, parse};
use crate::plan::{Context, ObservedState, Plan, Step};
use crate::pods;
use crate::templates::Template;

/// The annotation on a pod with its rack.
pub(crate) const RACK: &str = "klamm/rack";
/// The annotation on a pod with the name of the label that its rack comes from.
const LABEL: &str = "klamm/rack-label";
/// Where the init container sees the rack.
const FOLDER: &str = "/etc/klamm/rack";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    r#type: Option<String>,
    topology_key: Option<String>,
    env_var_name: Option<String>,
}

/// Adds the declared rack, if there is one, to the pods of a pool.
///
/// # Errors
/// If the declaration is invalid.
pub(crate) fn add(
    layout: &ClusterLayout,
    template: &Template,
    pods: &mut PodTemplateSpec,
) -> Result<(), String> {
    let declared = &layout.kafka.json["spec"]["kafka"]["rack"];
    let (false, Some(pod)) = (declared.is_null(), &mut pods.spec) else {
        return Ok(());
    };
    let spec: Spec = parse("spec.kafka.rack", declared)?;
    let variable = match (spec.r#type.as_deref(), spec.topology_key, spec.env_var_name) {
        (Some("environment-variable"), _, Some(variable)) if !variable.is_empty() => variable,
        (None | Some("topology-label"), Some(label), _) if !label.is_empty() => {
            if template.pod.affinity.is_none() {
                pod.affinity = Some(pods::across(&label, layout.selector()));
            }
            if template.pod.topology_spread_constraints.is_none() {
                spread_voters(layout, &label, pod);
            }
            require(&label, pod);
            let annotations = pods
                .metadata
                .get_or_insert_default()
                .annotations
                .get_or_insert_default();
            annotations.insert(LABEL.to_owned(), label);
            await_annotation(pod)
        }
        _ => {
            return Err(
                "spec.kafka.rack needs topologyKey, or the type environment-variable and envVarName"
                    .to_owned(),
            );
        }
    };
    let command = pod.containers[0].command.get_or_insert_default();
    command.extend(["--override".to_owned(), format!("broker.rack=$({variable})")]);
    Ok(())
}

/// Brokers that are spread evenly can still have two of three voters in one rack.
fn spread_voters(layout: &ClusterLayout, label: &str, pod: &mut PodSpec) {
    let voters = layout.nodes.iter().filter(|node| node.votes);
    let voters = LabelSelectorRequirement {
        key: "statefulset.kubernetes.io/pod-name".to_owned(),
        operator: "In".to_owned(),
        values: Some(voters.map(|node| node.pod.clone()).collect()),
    };
    let constraints = pod.topology_spread_constraints.get_or_insert_default();
    // Kubernetes takes one constraint for a label.
    if constraints.iter().all(|each| each.topology_key != label) {
        constraints.push(TopologySpreadConstraint {
            max_skew: 1,
            topology_key: label.to_owned(),
            // A voter's disk may tie it to a rack that another voter has.
            when_unsatisfiable: "ScheduleAnyway".to_owned(),
            label_selector: Some(LabelSelector {
                match_expressions: Some(vec![voters]),
                match_labels: None,
            }),
            ..TopologySpreadConstraint::default()
        });
    }
}

/// Keeps a pod away from Kubernetes nodes without the label.
fn require(label: &str, pod: &mut PodSpec) {
    let nodes = pod
        .affinity
        .get_or_insert_default()
        .node_affinity
        .get_or_insert_default();
    let required = nodes
        .required_during_scheduling_ignored_during_execution
        .get_or_insert_default();
    if required.node_selector_terms.is_empty() {
        required.node_selector_terms.push(NodeSelectorTerm::default());
    }
    // One matching term admits a node, so each needs the requirement.
    for term in &mut required.node_selector_terms {
        term.match_expressions
            .get_or_insert_default()
            .push(NodeSelectorRequirement {
                key: label.to_owned(),
                operator: "Exists".to_owned(),
                values: None,
            });
    }
}

/// Makes the broker start once its pod has [`RACK`]. Returns the name of the variable with its value.
fn await_annotation(pod: &mut PodSpec) -> String {
    let (variable, field) = ("POD_RACK", format!("metadata.annotations['{RACK}']"));
    let broker = &mut pod.containers[0];
    broker
        .env
        .get_or_insert_default()
        .push(pods::field(variable, &field));
    let command = [
        "/usr/bin/klamm".to_owned(),
        "operator".to_owned(),
        format!("--only-await={FOLDER}/rack"),
    ];
    pod.init_containers = Some(vec![Container {
        name: "rack".to_owned(),
        image: broker.image.clone(),
        command: Some(command.into()),
        resources: broker.resources.clone(),
        security_context: broker.security_context.clone(),
        volume_mounts: Some(vec![pods::mount("klamm-rack", FOLDER)]),
        ..Container::default()
    }]);
    let file = DownwardAPIVolumeFile {
        path: "rack".to_owned(),
        field_ref: Some(ObjectFieldSelector {
            field_path: field,
            api_version: None,
        }),
        ..DownwardAPIVolumeFile::default()
    };
    pod.volumes.get_or_insert_default().push(Volume {
        name: "klamm-rack".to_owned(),
        downward_api: Some(DownwardAPIVolumeSource {
            items: Some(vec![file]),
            default_mode: None,
        }),
        ..Volume::default()
    });
    variable.to_owned()
}

/// The pods that wait for their rack, each with the name of its Kubernetes node and of the label.
pub(crate) fn waiting(observed: &ObservedState) -> impl Iterator<Item = (&Object, &str, &str)> {
    let pods = observed
        .of(Kind::Pod)
        .filter(|pod| pod.annotation(RACK).is_none() && !pod.is_leaving());
    pods.filter_map(|pod| Some((pod, pod.text("/spec/nodeName")?, pod.annotation(LABEL)?)))
}

/// Gives pods their racks. Returns the reason why one gets none, if any.
pub(crate) fn plan(
    plan: &mut Plan,
    context: &Context,
    observed: &ObservedState,
    owner_id: &ObjectId,
) -> Option<String> {
    let mut problem = None;
    for (pod, machine, label) in waiting(observed) {
        let Some(labels) = context.machines.get(machine) else {
            continue;
        };
        let Some(rack) = labels.get(label).filter(|rack| !rack.is_empty()) else {
            problem = Some(format!(
                "spec.kafka.rack: node {machine} of {} has no value for {label}",
                pod.id.name
            ));
            continue;
        };
        // The uid refuses the change for a new pod of the same name, which may be on another node.
        let metadata = json!({ "uid": pod.json["metadata"]["uid"], "annotations": { RACK: rack } });
        plan.add(
            owner_id,
            Step::Patch(pod.id.clone(), json!({ "metadata": metadata })),
        );
    }
    problem
}

/// A warning if the loss of one rack would cost the quorum, although there are racks for all voters.
pub(crate) fn voter_rack_warning(observed: &ObservedState, layout: &ClusterLayout) -> Option<String> {
    let (mut voters, mut racks) = (BTreeMap::<&str, usize>::new(), BTreeSet::new());
    for node in &layout.nodes {
        let pod = observed
            .objects
            .get(&ObjectId::new(Kind::Pod, &layout.kafka.id.namespace, &node.pod))?;
        let rack = pod.annotation(RACK)?;
        racks.insert(rack);
        *voters.entry(rack).or_default() += usize::from(node.votes);
    }
    let all: usize = voters.values().sum();
    let (rack, count) = voters
        .into_iter()
        .find(|(_, count)| *count > 1 && racks.len() >= all)?;
    Some(format!(
        "rack {rack} has {count} of the {all} controllers: the cluster stops if it is lost"
    ))
}
