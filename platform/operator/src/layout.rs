//! Which brokers a cluster has, and their ids, names, labels and ports. `brokers` builds the Kubernetes
//! objects from this.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::declared::{Declared, Pool};
use crate::object::{CLUSTER, Id, Kind, MANAGED_BY, OPERATOR, Object};
use crate::plan::{Plan, Sight};
use crate::{placement, pods};

/// The ports between controllers and between brokers. Both require a certificate from the cluster's own
/// authority.
pub const CONTROLLER_PORT: u16 = 9090;
/// Brokers, and this operator, come in here.
pub const BROKERS_PORT: u16 = 9091;
/// The ports of the platform parts, and that of metrics and the console.
pub const HTTP_PORTS: [(&str, u16); 4] = [
    ("registry", 8081),
    ("connect", 8083),
    ("sql", 8088),
    ("admin", 9644),
];

/// The annotation with the ids of the voters, separated by commas. They are fixed once a cluster has several
/// brokers.
pub const VOTERS: &str = "klamm/voters";
const VOTERS_MAX: usize = 3;

/// The distance between the first node ids of two pools.
const POOL_IDS: i32 = 100;

/// The user names under which brokers connect to each other, and under which the operator connects.
pub const NODE_USER: &str = "klamm-broker";
/// See above.
pub const OPERATOR_USER: &str = "klamm-operator";

/// One broker.
#[derive(Clone, Debug)]
pub struct Node {
    /// Its id.
    pub id: i32,
    /// Its pool.
    pub pool: String,
    /// Its pod.
    pub pod: String,
    /// Whether it keeps the metadata.
    pub votes: bool,
}

/// A cluster as it is laid out.
pub struct Layout<'a> {
    /// The object that declares it.
    pub kafka: &'a Object,
    /// Its desired state.
    pub declared: Declared,
    /// The brokers' container image.
    pub image: &'a str,
    /// Its brokers.
    pub nodes: Vec<Node>,
    /// Those of them that stay.
    pub brokers: BTreeSet<i32>,
    /// The condition that the cluster waits for before it matches its declaration.
    pub waits_for: Option<String>,
    /// The first node id of each pool.
    pub first_ids: Vec<i32>,
}

impl<'a> Layout<'a> {
    /// Computes a cluster's layout, leaving running brokers where they are. Before brokers are removed, their
    /// partitions move to other brokers.
    pub fn new(
        plan: &mut Plan,
        sight: &Sight,
        kafka: &'a Object,
        mut declared: Declared,
        image: &'a str,
    ) -> Layout<'a> {
        let name = &kafka.id.name;
        let running = |pool: &Pool| {
            let pods = format!("{name}-{}", pool.name);
            sight
                .objects
                .get(&Id::new(Kind::StatefulSet, &kafka.id.namespace, &pods))
        };
        let number = |pool: &Pool, pointer: &str| {
            let number = running(pool)?.json.pointer(pointer)?.as_i64()?;
            i32::try_from(number).ok()
        };
        let first_id = |pool: &Pool| number(pool, "/spec/ordinals/start");
        // A new pool gets the first hundred ids that no other pool has, regardless of the order of their
        // names.
        let taken: Vec<i32> = declared.pools.iter().filter_map(first_id).collect();
        let mut free = (0..)
            .map(|at| at * POOL_IDS)
            .filter(|first| !taken.contains(first));
        let firsts = declared
            .pools
            .iter()
            .filter_map(|pool| first_id(pool).or_else(|| free.next()));
        let first_ids: Vec<i32> = firsts.collect();
        let ids = |pools: &[Pool], only_controls: bool| -> Vec<i32> {
            let pools = pools.iter().zip(&first_ids);
            let pools = pools.filter(|(pool, _)| pool.controls || !only_controls);
            pools
                .flat_map(|(pool, first)| *first..*first + pool.replicas)
                .collect()
        };
        // While a single broker grows into a cluster, some StatefulSets may still name it as the only voter.
        let named = declared
            .pools
            .iter()
            .filter_map(|pool| running(pool)?.annotation(VOTERS));
        let mut voters: Vec<i32> = match named.max_by_key(|named| named.len()) {
            Some(settled) => settled.split(',').filter_map(|id| id.parse().ok()).collect(),
            None => ids(&declared.pools, true).into_iter().take(VOTERS_MAX).collect(),
        };
        if voters.len() == 1 {
            for id in [ids(&declared.pools, true), ids(&declared.pools, false)].concat() {
                if voters.len() < VOTERS_MAX && !voters.contains(&id) {
                    voters.push(id);
                }
            }
        }
        let (mut staying, mut leaving, mut sizes) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        for (pool, first) in declared.pools.iter_mut().zip(&first_ids) {
            let own = voters
                .iter()
                .filter(|id| (*first..*first + POOL_IDS).contains(id));
            let needed = own.max().map_or(0, |last| last - first + 1);
            if pool.replicas < needed {
                let warning = format!("{}: {needed} brokers stay, as they keep the metadata", pool.name);
                declared.warnings.push(warning);
                pool.replicas = needed;
            }
            let there = number(pool, "/spec/replicas").unwrap_or(0);
            staying.extend(*first..first + there.min(pool.replicas));
            leaving.extend(first + pool.replicas..first + there);
            sizes.push(there.max(pool.replicas));
        }
        let brokers: BTreeSet<i32> = ids(&declared.pools, false).into_iter().collect();
        let mut waits_for = placement::drain(plan, sight, &kafka.id, &staying, &leaving);
        if waits_for.is_some() {
            for (pool, size) in declared.pools.iter_mut().zip(sizes) {
                pool.replicas = size;
            }
        } else if leaving.is_empty() {
            waits_for = placement::unregister(plan, sight, &kafka.id);
        }
        let mut nodes = Vec::new();
        for (pool, first) in declared.pools.iter().zip(&first_ids) {
            nodes.extend((*first..*first + pool.replicas).map(|id| Node {
                id,
                pool: pool.name.clone(),
                pod: format!("{name}-{}-{id}", pool.name),
                votes: voters.contains(&id),
            }));
        }
        Layout {
            kafka,
            declared,
            image,
            nodes,
            brokers,
            waits_for,
            first_ids,
        }
    }

    /// The value of the annotation [`VOTERS`].
    pub fn voters(&self) -> String {
        let voters = self.nodes.iter().filter(|node| node.votes);
        let ids: Vec<String> = voters.map(|node| node.id.to_string()).collect();
        ids.join(",")
    }

    /// The StatefulSet of a broker that runs alone, until it has restarted as one of several voters. New pods have to
    /// wait for that: they are not ready before, and a StatefulSet restarts no pod while another is not ready.
    pub fn growing_alone<'s>(&self, sight: &'s Sight) -> Option<&'s Object> {
        let pools = sight.of(Kind::StatefulSet).filter(|pods| pods.is_of_brokers());
        let running: Vec<&Object> = pools.filter(|pods| pods.json["spec"]["replicas"] != 0).collect();
        let [only] = running[..] else { return None };
        let has_restarted = only.annotation(VOTERS) == Some(&self.voters()) && !pods::is_rolling(only);
        (only.json["spec"]["replicas"] == 1 && self.nodes.len() > 1 && !has_restarted).then_some(only)
    }

    /// The name that other objects begin with.
    pub fn name(&self) -> &str {
        &self.kafka.id.name
    }

    /// The name of a pod as others reach it.
    pub fn host(&self, pod: &str) -> String {
        format!(
            "{pod}.{}-kafka-brokers.{}.svc",
            self.name(),
            self.kafka.id.namespace
        )
    }

    /// Metadata of one of its objects.
    pub fn metadata(&self, name: &str) -> Value {
        json!({
            "name": name,
            "namespace": self.kafka.id.namespace,
            "labels": self.labels(),
            "ownerReferences": self.kafka.as_owner(),
        })
    }

    /// The labels of its objects.
    pub fn labels(&self) -> Value {
        json!({
            "app.kubernetes.io/name": "kafka",
            "app.kubernetes.io/component": "kafka",
            "app.kubernetes.io/instance": self.name(),
            (MANAGED_BY): OPERATOR,
            (CLUSTER): self.name(),
            "strimzi.io/kind": "Kafka",
            "strimzi.io/name": format!("{}-kafka", self.name()),
        })
    }

    /// The labels that select its pods.
    pub fn selector(&self) -> Value {
        json!({ (CLUSTER): self.name(), "strimzi.io/name": format!("{}-kafka", self.name()) })
    }
}
