//! The pod that copies the records of Strimzi's brokers with `klamm mirror`, and the status that the user sees
//! meanwhile. `handover` says which stage a cluster is in.
//!
//! The pod enters both clusters at their replication ports, each with the certificate of that cluster's operator. So
//! the listeners and access rules of neither have to change.

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;

use crate::authorities::Authority;
use crate::certificates::renewal;
use crate::handover::{self, HandoverStage, REQUESTED_STAGE, helper, helper_selector};
use crate::layout::{BROKERS_PORT, ClusterLayout, OPERATOR_USER};
use crate::object::{CLUSTER, Kind, MANAGED_BY, OPERATOR, Object, ObjectId, labels, parse};
use crate::plan::{ObservedState, Plan, Step};
use crate::pods::{self, PodGroup};
use crate::policies;
use crate::secrets::{CertificateAndKey, SecretGenerator, secret};
use crate::status::Readiness;
use crate::templates::Template;

/// Where the pod has its two files of client settings.
const FILES: &str = "/etc/klamm/client";

/// The annotation with further kinds for the switch's `--accept-missing`.
const ACCEPT_MISSING: &str = "klamm/accept-missing";

/// Users and their rights come from resources, and a registry is no part of Strimzi's cluster.
const ALWAYS_ACCEPTED: &str = "schemas,acls,quotas,users";

/// Removes the objects of other stages.
pub(crate) fn clear(plan: &mut Plan, observed: &ObservedState, kafka: &ObjectId, stage: HandoverStage) {
    let copies = matches!(stage, HandoverStage::Mirroring | HandoverStage::Switching);
    for (kind, job, is_wanted) in [
        (Kind::Pod, "mirror", stage == HandoverStage::Mirroring),
        (
            Kind::Pod,
            "switch",
            matches!(stage, HandoverStage::Switching | HandoverStage::Copied),
        ),
        (Kind::Secret, "mirror", copies),
        (Kind::NetworkPolicy, "mirror", copies),
    ] {
        let name = helper(&kafka.name, job);
        let existing = observed
            .of(kind)
            .find(|existing| existing.id.name == name && !existing.is_leaving());
        // Kubernetes does not start an evicted pod again.
        if let Some(existing) =
            existing.filter(|existing| !is_wanted || existing.text("/status/phase") == Some("Failed"))
        {
            plan.add(kafka, Step::Delete(existing.id.clone()));
        }
    }
}

/// Plans the copy for a cluster whose new brokers are ready. Returns its status.
pub(crate) fn plan(
    plan: &mut Plan,
    observed: &ObservedState,
    layout: &ClusterLayout,
    stage: HandoverStage,
    generator: &mut dyn SecretGenerator,
) -> Readiness {
    let name = &layout.kafka.id.name;
    let (job, reason, message) = match stage {
        HandoverStage::Mirroring => (
            "mirror",
            "Mirroring",
            format!(
                "once its log says that the mirrors have caught up, stop the clients and set {REQUESTED_STAGE} to switch"
            ),
        ),
        HandoverStage::Switching => (
            "switch",
            "Switching",
            format!(
                "its log says why, if it does not end. The annotation {ACCEPT_MISSING} accepts what is missing"
            ),
        ),
        _ => {
            let advice = format!(
                "delete Strimzi's pods: kubectl delete strimzipodsets,deployments -l {CLUSTER}={name},strimzi.io/kind=Kafka"
            );
            return match stage {
                HandoverStage::Copied => Readiness::Handover(
                    "Copied",
                    format!(
                        "the mirrors are complete and open. Read the log of pod {}, which names the topics that were \
                         not copied or stay closed. Then {advice}",
                        helper(name, "switch")
                    ),
                ),
                _ => Readiness::Handover(
                    "NotCopied",
                    format!("no further record is copied. To go on, {advice}"),
                ),
            };
        }
    };
    match copy(plan, observed, layout, job, generator) {
        Ok(()) => Readiness::Handover(
            reason,
            format!("pod {} copies the records: {message}", helper(name, job)),
        ),
        Err(ready) => ready,
    }
}

fn copy(
    plan: &mut Plan,
    observed: &ObservedState,
    layout: &ClusterLayout,
    job: &str,
    generator: &mut dyn SecretGenerator,
) -> Result<(), Readiness> {
    let owner_id = &layout.kafka.id;
    let find = |kind, name: &str| {
        observed
            .objects
            .get(&ObjectId::new(kind, &owner_id.namespace, name))
    };
    let name = helper(&owner_id.name, "mirror");
    // Without a policy of Strimzi's, this one would close all other ports of its brokers.
    if find(
        Kind::NetworkPolicy,
        &format!("{}-network-policy-kafka", owner_id.name),
    )
    .is_some()
    {
        let policy = policies::mirror_policy(metadata(layout, &name), &owner_id.name);
        if let Some(policy) = Object::of(Kind::NetworkPolicy, &policy) {
            plan.want(observed, owner_id, policy);
        }
    }
    if !logins(plan, observed, layout, generator).map_err(Readiness::No)? {
        return Err(Readiness::Soon(
            "the logins of the mirror are being written".to_owned(),
        ));
    }
    if let Some(pod) = find(Kind::Pod, &helper(&owner_id.name, job)) {
        let is_outdated =
            job == "switch" && pod.annotation(ACCEPT_MISSING) != layout.kafka.annotation(ACCEPT_MISSING);
        if is_outdated && !pod.is_leaving() {
            plan.add(owner_id, Step::Delete(pod.id.clone()));
        }
        return Ok(());
    }
    // One process copies at a time, and no mirror is opened before a later round can know of that.
    let other = helper(&owner_id.name, if job == "switch" { "mirror" } else { "switch" });
    if find(Kind::Pod, &other).is_none() && (job != "switch" || handover::recorded(observed).is_some()) {
        let pod = pod(layout, job).map_err(Readiness::No)?;
        if let Some(pod) = Object::of(Kind::Pod, &pod) {
            plan.add(owner_id, Step::Create(pod));
        }
    }
    Err(Readiness::Soon(format!(
        "pod {} starts",
        helper(&owner_id.name, job)
    )))
}

/// Plans the Secret with the client settings for both clusters. Returns whether it is written.
fn logins(
    plan: &mut Plan,
    observed: &ObservedState,
    layout: &ClusterLayout,
    generator: &mut dyn SecretGenerator,
) -> Result<bool, String> {
    let owner_id = &layout.kafka.id;
    let id = |name: &str| ObjectId::new(Kind::Secret, &owner_id.namespace, name);
    let source = id(&format!("{}-cluster-operator-certs", owner_id.name));
    let theirs = observed.objects.get(&source).and_then(|found| {
        Some(CertificateAndKey {
            certificate: found.secret("cluster-operator.crt")?,
            key: found.secret("cluster-operator.key")?,
        })
    });
    let theirs = theirs.ok_or_else(|| format!("the mirror needs the certificate and key in {source}"))?;
    let authority = Authority::of(observed, "cluster").ok_or("the cluster has no authority")?;
    let own = id(&helper(&owner_id.name, "mirror"));
    let Some(annotations) = renewal(observed, &own, &authority, &json!(theirs.certificate)) else {
        return Ok(true);
    };
    let ours = generator.issue(
        &authority.signing,
        OPERATOR_USER,
        &[],
        observed.now_ms,
        authority.days,
    )?;
    let file = |login: CertificateAndKey| pods::as_properties(&authority.client_settings(login));
    let texts = [("from.properties", file(theirs)), ("to.properties", file(ours))];
    if let Some(mut made) = secret(metadata(layout, &own.name), texts) {
        made.json["metadata"]["annotations"] = annotations;
        plan.add(owner_id, Step::Apply(made));
    }
    Ok(false)
}

fn metadata(layout: &ClusterLayout, name: &str) -> ObjectMeta {
    let mut own = helper_selector(&layout.kafka.id.name);
    own.extend(labels(&[(MANAGED_BY, OPERATOR)]));
    layout.kafka.child(name, own)
}

fn pod(layout: &ClusterLayout, job: &str) -> Result<Pod, String> {
    let id = &layout.kafka.id;
    let address = |stem: &str| format!("{stem}-kafka-bootstrap.{}.svc:{BROKERS_PORT}", id.namespace);
    let mut command = vec![
        "/usr/bin/klamm".to_owned(),
        "mirror".to_owned(),
        format!("--from={}", address(&id.name)),
        format!("--from-config={FILES}/from.properties"),
        format!("--bootstrap={}", address(layout.name())),
        format!("--command-config={FILES}/to.properties"),
    ];
    let mut metadata = metadata(layout, &helper(&id.name, job));
    if job == "switch" {
        command.extend([
            "--switch".to_owned(),
            format!("--accept-missing={ALWAYS_ACCEPTED}"),
        ]);
        if let Some(kinds) = layout.kafka.annotation(ACCEPT_MISSING) {
            let each = kinds.split(',').map(str::trim).filter(|kind| !kind.is_empty());
            command.extend(each.map(|kind| format!("--accept-missing={kind}")));
            let annotations = metadata.annotations.get_or_insert_default();
            annotations.insert(ACCEPT_MISSING.to_owned(), kinds.to_owned());
        }
    }
    // Copy only what a pod needs to be admitted and to pull its image, and not the rules that spread the brokers.
    let mut template = Template::default();
    let pool = layout.declared.pools.first().ok_or("there are no brokers")?;
    let broker_policy = layout.pool_templates[&pool.name].clone();
    template.pod.image_pull_secrets = broker_policy.pod.image_pull_secrets;
    template.pod.tolerations = broker_policy.pod.tolerations;
    template.pod.security_context = broker_policy.pod.security_context;
    template.container.security_context = broker_policy.container.security_context;
    let pods = PodGroup {
        context: layout.context,
        template: &template,
        labels: helper_selector(&id.name),
        peers: helper_selector(&id.name),
        settings: "",
        container: Container {
            name: "mirror".to_owned(),
            image: Some(layout.image.to_owned()),
            command: Some(command),
            // A namespace with a ResourceQuota admits no pod without them.
            resources: Some(parse(
                "resources",
                &json!({ "requests": { "cpu": "100m", "memory": "128Mi" }, "limits": { "cpu": "2", "memory": "1Gi" } }),
            )?),
            volume_mounts: Some(vec![pods::mount("client", FILES)]),
            ..Container::default()
        },
        volumes: vec![pods::secret_volume("client", helper(&id.name, "mirror"))],
    };
    Ok(Pod {
        metadata,
        spec: Some(PodSpec {
            restart_policy: Some("OnFailure".to_owned()),
            ..pods.spec()?
        }),
        status: None,
    })
}
