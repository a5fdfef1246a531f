//! The StatefulSet controller and the Kubernetes nodes: pods and disks come and go, and brokers fail.

use std::collections::BTreeSet;

use klamm_operator::object::{Kind, MANAGED_BY, OPERATOR, Object, ObjectId, checksum};
use serde_json::{Value, json};

use super::FakeCluster;

/// What is wrong with a broker, whichever pod it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Its container ends whenever it starts.
    Crashes,
    /// It runs and votes, but does not catch up with its partitions.
    Lags,
    /// The same, and its probe has not noticed yet.
    LagsUnnoticed,
}

/// The node ids that a StatefulSet asks for.
pub(crate) fn ordinals(pool: &Object) -> std::ops::Range<i32> {
    let number = |value: &Value| i32::try_from(value.as_i64().unwrap_or(0)).unwrap();
    let first = number(&pool.json["spec"]["ordinals"]["start"]);
    first..first + number(&pool.json["spec"]["replicas"])
}

fn node_id(pod: &Object) -> i32 {
    pod.id.name.rsplit_once('-').unwrap().1.parse().unwrap()
}

fn is_ready(pod: &Object) -> bool {
    !pod.is_leaving() && pod.readiness()["status"] == "True"
}

impl FakeCluster {
    /// The brokers of a cluster that run.
    pub(crate) fn alive(&self, cluster: &str) -> BTreeSet<i32> {
        self.brokers(cluster, |_, fault| fault != Some(Fault::Crashes))
    }

    /// The brokers of a cluster that have every record of their partitions.
    pub(crate) fn in_sync(&self, cluster: &str) -> BTreeSet<i32> {
        self.brokers(cluster, |pod, fault| is_ready(pod) && fault.is_none())
    }

    fn brokers(&self, cluster: &str, counts: impl Fn(&Object, Option<Fault>) -> bool) -> BTreeSet<i32> {
        let pods = self.objects.values().filter(|pod| {
            pod.id.kind == Kind::Pod
                && !pod.is_leaving()
                && pod.is_of_brokers()
                && pod.label(MANAGED_BY) == Some(OPERATOR)
                && pod.cluster().as_deref() == Some(cluster)
                && counts(pod, self.faults.get(&pod.id.name).copied())
        });
        pods.map(node_id).collect()
    }

    /// Takes each pod of a StatefulSet one step further: it is made, it becomes ready, or it is gone.
    pub(super) fn control_pool(&mut self, pool: &Object) {
        let revision = checksum(&pool.json["spec"]["template"]);
        let is_own = |pod: &&Object| {
            pod.id.kind == Kind::Pod && pod.id.name.rsplit_once('-').unwrap().0 == pool.id.name
        };
        let before: Vec<Object> = self.objects.values().filter(is_own).cloned().collect();
        for pod in before
            .iter()
            .filter(|pod| pod.is_leaving() || !ordinals(pool).contains(&node_id(pod)))
        {
            self.remove(&pod.id);
        }
        let (mut ready, mut pods) = (0, Vec::new());
        for id in ordinals(pool) {
            let pod = self.run_pod(pool, id, &revision);
            ready += i32::from(is_ready(&pod));
            pods.push(pod);
        }
        // A `Parallel` StatefulSet looks at no pod below the one that it replaces.
        let is_outdated = |pod: &Object| pod.label("controller-revision-hash") != Some(&revision);
        if pool.text("/spec/updateStrategy/type") != Some("OnDelete")
            && let Some(pod) = pods.iter().rev().find(|pod| is_outdated(pod) || !is_ready(pod))
            && is_outdated(pod)
        {
            self.delete(&pod.id);
        }
        let status = json!({
            "observedGeneration": pool.generation(), "readyReplicas": ready, "replicas": pods.len(),
            "currentRevision": if pods.iter().any(is_outdated) { "older" } else { &revision },
            "updateRevision": revision,
        });
        self.set_status(&pool.id, status);
    }

    fn run_pod(&mut self, pool: &Object, id: i32, revision: &str) -> Object {
        let name = format!("{}-{id}", pool.id.name);
        let own = ObjectId::new(Kind::Pod, "default", &name);
        let is_new = !self.objects.contains_key(&own);
        if is_new {
            let mut metadata = pool.json["spec"]["template"]["metadata"].clone();
            metadata["name"] = json!(name);
            metadata["labels"]["controller-revision-hash"] = json!(revision);
            metadata["ownerReferences"] = pool.as_owner();
            self.apply(Kind::Pod, json!({ "metadata": metadata }));
            for claim in pool.json["spec"]["volumeClaimTemplates"]
                .as_array()
                .into_iter()
                .flatten()
            {
                self.make_disk(pool, &name, claim.clone());
            }
        }
        let fault = self.faults.get(&name).copied();
        let is_ready = !is_new && matches!(fault, None | Some(Fault::LagsUnnoticed));
        let state = if fault == Some(Fault::Crashes) {
            "waiting"
        } else {
            "running"
        };
        let status = json!({
            "conditions": [{
                "type": "Ready", "status": if is_ready { "True" } else { "False" },
                "lastTransitionTime": "1970-01-01T00:00:00Z",
            }],
            "containerStatuses": [{
                "name": pool.json["spec"]["template"]["spec"]["containers"][0]["name"], "state": { state: {} },
            }],
        });
        self.set_status(&own, status);
        self.objects[&own].clone()
    }

    fn make_disk(&mut self, pool: &Object, pod: &str, mut claim: Value) {
        let name = format!("{}-{pod}", claim["metadata"]["name"].as_str().unwrap());
        if !self
            .objects
            .contains_key(&ObjectId::new(Kind::Claim, "default", &name))
        {
            claim["metadata"]["name"] = json!(name);
            if pool.text("/spec/persistentVolumeClaimRetentionPolicy/whenDeleted") == Some("Delete") {
                claim["metadata"]["ownerReferences"] = pool.as_owner();
            }
            self.apply(Kind::Claim, claim);
        }
    }

    fn set_status(&mut self, id: &ObjectId, status: Value) {
        if self.objects[id].json["status"] != status {
            self.apply(
                id.kind,
                json!({ "metadata": { "name": id.name }, "status": status }),
            );
        }
    }
}
