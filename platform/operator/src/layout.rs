//! Which brokers a cluster has, and their ids, names, labels and ports. `brokers` builds the Kubernetes
//! objects from this.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;

use crate::declared::{DesiredState, Pool};
use crate::disks::{self, Disk};
use crate::handover::{self, HandoverStage};
use crate::http_ports::{self, HttpService, METRICS_PORT};
use crate::object::{CLUSTER, Kind, Labels, MANAGED_BY, OPERATOR, Object, ObjectId, labels};
use crate::plan::{Context, ObservedState, Plan};
use crate::templates::Template;
use crate::volumes::{self, DataVolume};
use crate::{placement, restarts};

/// The ports between controllers and between brokers. Both require a certificate from the cluster's own
/// authority.
pub(crate) const CONTROLLER_PORT: u16 = 9090;
/// The port to which brokers and this operator connect.
pub(crate) const BROKERS_PORT: u16 = 9091;

/// The annotation on StatefulSets and disks with the ids of the voters, separated by commas. They are fixed once a
/// cluster has several brokers.
pub(crate) const VOTERS: &str = "klamm/voters";
const VOTERS_MAX: usize = 3;

/// The distance between the first node ids of two pools, unless they have their ids from Strimzi.
const POOL_IDS: i32 = 100;

/// The user name under which brokers connect to each other.
pub(crate) const NODE_USER: &str = "klamm-broker";
/// The user name under which the operator connects.
pub(crate) const OPERATOR_USER: &str = "klamm-operator";

/// One broker.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// Its id.
    pub id: i32,
    /// Its pool.
    pub pool: String,
    /// Its pod.
    pub pod: String,
    /// Whether it is a voter of the metadata quorum.
    pub votes: bool,
}

/// A cluster as it is laid out.
pub(crate) struct ClusterLayout<'a> {
    /// The object that declares it.
    pub kafka: &'a Object,
    /// The Kubernetes cluster around it.
    pub context: &'a Context,
    /// Its template.
    pub template: Template,
    /// The template of each pool, by its name.
    pub pool_templates: BTreeMap<String, Template>,
    /// The volumes of each pool, by its name. The first has the metadata log.
    pub pool_volumes: BTreeMap<String, Vec<DataVolume>>,
    /// Why a declared change is not made, if one is not.
    pub refusal: Option<String>,
    /// Its desired state.
    pub declared: DesiredState,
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
    /// The stage of its handover, if it comes from Strimzi.
    pub stage: Option<HandoverStage>,
    stem: String,
}

impl<'a> ClusterLayout<'a> {
    /// Computes a cluster's layout, leaving running brokers where they are. Before brokers are removed, their
    /// partitions move to other brokers.
    ///
    /// # Errors
    /// An invalid template, or pools that do not fit the node ids that the cluster has.
    pub(crate) fn new(
        plan: &mut Plan,
        context: &'a Context,
        observed: &ObservedState,
        kafka: &'a Object,
        mut declared: DesiredState,
        image: &'a str,
    ) -> Result<ClusterLayout<'a>, String> {
        let stage = handover::stage(observed, kafka);
        let name = format!("{}{}", kafka.id.name, stage.map_or("", |_| handover::STEM_SUFFIX));
        let shared = &kafka.json["spec"]["kafka"]["template"];
        let template = Template::read(&[shared])?;
        let disks = disks::of(observed, &name);
        let (mut pool_templates, mut pool_volumes, mut refusal) = (BTreeMap::new(), BTreeMap::new(), None);
        for pool in &declared.pools {
            let of_pool = |problem: &str| format!("{}: {problem}", pool.name);
            let spec = pool_spec(observed, kafka, pool);
            let own = Template::read(&[shared, spec.map_or(&Value::Null, |spec| &spec["template"])]);
            pool_templates.insert(pool.name.clone(), own.map_err(|problem| of_pool(&problem))?);
            let mut volumes = volumes::read(&spec.unwrap_or(&kafka.json["spec"]["kafka"])["storage"])?;
            match running(observed, kafka, pool) {
                Some(pods) => refusal = disks::keep(&mut volumes, pods).map(of_pool).or(refusal),
                None => disks::resume(&mut volumes, disks.iter().filter(|disk| disk.pool == pool.name))?,
            }
            if volumes[1..].iter().any(DataVolume::asks_for_metadata) {
                let kept = format!(
                    "kraftMetadata has no effect: the metadata log stays on volume {}",
                    volumes[0].id()
                );
                declared.warnings.push(of_pool(&kept));
            }
            pool_volumes.insert(pool.name.clone(), volumes);
        }
        let spans = spans(observed, kafka, &mut declared, &disks, stage.is_some())?;
        for (pool, span) in declared.pools.iter_mut().zip(&spans) {
            let capacity = span.end - span.start;
            if capacity < POOL_IDS && capacity < pool.replicas {
                refusal = Some(format!(
                    "{}: node id {} is that of another pool, so this one keeps {capacity} brokers: declare a new pool for more",
                    pool.name, span.end
                ));
                pool.replicas = capacity;
            }
        }
        let first_ids: Vec<i32> = spans.iter().map(|span| span.start).collect();
        let voters = voters(observed, &declared.pools, &spans, &disks)?;
        let (mut staying, mut leaving, mut sizes) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        for (pool, span) in declared.pools.iter_mut().zip(&spans) {
            let first = &span.start;
            let own = voters.iter().filter(|id| span.contains(id));
            let needed = own.max().map_or(0, |last| last - first + 1);
            if pool.replicas < needed {
                let warning = format!("{}: {needed} brokers stay, as they keep the metadata", pool.name);
                declared.warnings.push(warning);
                pool.replicas = needed;
            }
            let existing = running(observed, kafka, pool).map_or(0, |pods| pods.ordinals().end - first);
            staying.extend(*first..first + existing.min(pool.replicas));
            leaving.extend(first + pool.replicas..first + existing);
            sizes.push(existing.max(pool.replicas));
        }
        let brokers: BTreeSet<i32> = ids(&declared.pools, &first_ids, false).into_iter().collect();
        let mut waits_for = placement::drain(plan, observed, kafka, &staying, &leaving);
        declared
            .warnings
            .extend(placement::drained_by_user(observed, kafka, &staying));
        if waits_for.is_some() {
            for (pool, size) in declared.pools.iter_mut().zip(sizes) {
                pool.replicas = size;
            }
        } else if leaving.is_empty() {
            waits_for = placement::unregister(plan, observed, &kafka.id, &staying);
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
        Ok(ClusterLayout {
            kafka,
            context,
            template,
            pool_templates,
            pool_volumes,
            refusal,
            declared,
            image,
            nodes,
            brokers,
            waits_for,
            first_ids,
            stage,
            stem: name,
        })
    }

    /// Whether Strimzi's brokers still have the Services and Secrets of the cluster.
    pub(crate) fn is_beside_strimzi(&self) -> bool {
        self.stage.is_some_and(|stage| stage != HandoverStage::Done)
    }

    /// The value of the annotation [`VOTERS`].
    pub(crate) fn voters(&self) -> String {
        let voters = self.nodes.iter().filter(|node| node.votes);
        let ids: Vec<String> = voters.map(|node| node.id.to_string()).collect();
        ids.join(",")
    }

    /// The StatefulSet of a broker that runs alone, until it has restarted as one of several voters. New pods have to
    /// wait for that: they are not ready before, and no broker restarts while another is not ready.
    pub(crate) fn growing_alone<'s>(&self, observed: &'s ObservedState) -> Option<&'s Object> {
        let running: Vec<&Object> = observed
            .pools()
            .filter(|pods| pods.json["spec"]["replicas"] != 0)
            .collect();
        let [only] = running[..] else { return None };
        let has_restarted =
            only.annotation(VOTERS) == Some(&self.voters()) && !restarts::is_due(observed, only);
        (only.json["spec"]["replicas"] == 1 && self.nodes.len() > 1 && !has_restarted).then_some(only)
    }

    /// The name that its pods, disks and inner objects begin with: that of the `Kafka`, unless Strimzi has used it.
    pub(crate) fn name(&self) -> &str {
        &self.stem
    }

    /// The names that its three usual Services begin with. A cluster from Strimzi has them twice.
    pub(crate) fn service_stems(&self) -> BTreeSet<&str> {
        [self.name(), &self.kafka.id.name].into()
    }

    /// The name of a pod as others reach it.
    pub(crate) fn host(&self, pod: &str) -> String {
        format!(
            "{pod}.{}-kafka-brokers.{}.svc",
            self.name(),
            self.kafka.id.namespace
        )
    }

    /// The names and numbers of the HTTP ports that no listener may have.
    pub(crate) fn http_ports(&self) -> Vec<(&'static str, u16)> {
        let services = http_ports::STANDARD.into_iter().chain([http_ports::ADMIN]);
        let mut ports: Vec<_> = services.map(|service| service.port(self.kafka)).collect();
        if self.has_metrics_port() && ports.iter().all(|(_, port)| *port != METRICS_PORT.1) {
            ports.push(METRICS_PORT);
        }
        ports
    }

    /// The further parts for clients, unless a listener has the name or the number of their port.
    pub(crate) fn optional_services(&self) -> impl Iterator<Item = HttpService> {
        http_ports::OPTIONAL.into_iter().filter(|service| {
            let (name, port) = service.port(self.kafka);
            let mut listeners = self.declared.listeners.iter();
            listeners.all(|listener| listener.name != name && listener.port != port)
        })
    }

    /// Whether the cluster has Strimzi's port for metrics. A `Kafka` that the operator made from Hikube's has it, as one
    /// that Cozystack made.
    pub(crate) fn has_metrics_port(&self) -> bool {
        !self.kafka.json["spec"]["kafka"]["metricsConfig"].is_null()
            || !self.kafka.json["spec"]["kafkaExporter"].is_null()
            || self.kafka.label(MANAGED_BY) == Some(OPERATOR)
    }

    /// Metadata of one of its objects.
    pub(crate) fn metadata(&self, name: &str) -> ObjectMeta {
        self.kafka.child(name, self.labels())
    }

    /// The labels of its objects.
    pub(crate) fn labels(&self) -> Labels {
        let mut all = self.selector();
        all.extend(labels(&[
            ("app.kubernetes.io/name", "kafka"),
            ("app.kubernetes.io/component", "kafka"),
            ("app.kubernetes.io/instance", &self.kafka.id.name),
            (MANAGED_BY, OPERATOR),
            ("strimzi.io/kind", "Kafka"),
        ]));
        all
    }

    /// The labels that select its pods.
    pub(crate) fn selector(&self) -> Labels {
        labels(&[
            (CLUSTER, &self.kafka.id.name),
            ("strimzi.io/name", &format!("{}-kafka", self.name())),
        ])
    }
}

/// The `spec` of a pool's `KafkaNodePool`, if it has one.
fn pool_spec<'a>(observed: &'a ObservedState, kafka: &Object, pool: &Pool) -> Option<&'a Value> {
    let id = ObjectId::new(Kind::NodePool, &kafka.id.namespace, &pool.name);
    observed.objects.get(&id).map(|pool| &pool.json["spec"])
}

/// The StatefulSet of a pool, if it has one.
pub(crate) fn running<'a>(observed: &'a ObservedState, kafka: &Object, pool: &Pool) -> Option<&'a Object> {
    let name = format!("{}-{}", handover::stem(observed, &kafka.id.name), pool.name);
    observed
        .objects
        .get(&ObjectId::new(Kind::StatefulSet, &kafka.id.namespace, &name))
        .filter(|pods| !pods.is_foreign())
}

/// The node ids that Strimzi has given a pool, in order.
fn inherited(observed: &ObservedState, kafka: &Object, pool: &Pool) -> Vec<i32> {
    let existing = observed
        .objects
        .get(&ObjectId::new(Kind::NodePool, &kafka.id.namespace, &pool.name));
    let ids = existing.and_then(|existing| existing.json["status"]["nodeIds"].as_array());
    let ids = ids
        .into_iter()
        .flatten()
        .filter_map(|id| i32::try_from(id.as_i64()?).ok());
    let ids = ids.filter(|id| (0..i32::MAX - 2 * POOL_IDS).contains(id));
    BTreeSet::from_iter(ids).into_iter().collect()
}

/// The node ids that each pool may use: a hundred, or those up to the next pool's. The first is that of its StatefulSet,
/// of its disks, or the one that Strimzi gave it. A new pool gets the first hundred that none of these has, regardless of
/// the order of the pools' names.
fn spans(
    observed: &ObservedState,
    kafka: &Object,
    declared: &mut DesiredState,
    disks: &[Disk],
    inherits: bool,
) -> Result<Vec<Range<i32>>, String> {
    let hundred = |id: i32| id - id % POOL_IDS;
    let first_of = |disk: &Disk| {
        let marked = disk
            .claim
            .annotation(disks::FIRST_ID)
            .and_then(|first| first.parse().ok());
        marked
            .filter(|first| (0..=disk.node).contains(first))
            .unwrap_or(hundred(disk.node))
    };
    let mut firsts: BTreeSet<i32> = observed.pools().map(|pods| pods.ordinals().start).collect();
    firsts.extend(disks.iter().map(first_of));
    let mut used: BTreeSet<i32> = observed.pools().flat_map(Object::ordinals).collect();
    used.extend(disks.iter().map(|disk| disk.node));
    let mut known = Vec::new();
    for pool in &declared.pools {
        if pool.replicas > POOL_IDS && declared.pools.len() > 1 {
            return Err(format!(
                "{}: one of several pools has at most {POOL_IDS} brokers",
                pool.name
            ));
        }
        let of_pods = running(observed, kafka, pool).map(|pods| pods.ordinals().start);
        let of_disks = disks
            .iter()
            .filter(|disk| disk.pool == pool.name)
            .map(first_of)
            .min();
        let mut first = of_pods.or(of_disks);
        let ids = if inherits {
            inherited(observed, kafka, pool)
        } else {
            Vec::new()
        };
        // The pods of a StatefulSet have numbers without gaps.
        if ids.windows(2).any(|two| two[1] != two[0] + 1) {
            let warning = format!(
                "{}: its node ids {ids:?} have gaps, so its new brokers get others",
                pool.name
            );
            declared.warnings.push(warning);
        } else if first.is_none() && ids.iter().all(|id| !used.contains(id) && !firsts.contains(id)) {
            first = ids.first().copied();
            used.extend(ids);
        }
        firsts.extend(first);
        known.push(first);
    }
    let taken: BTreeSet<i32> = firsts.iter().chain(&used).map(|id| hundred(*id)).collect();
    let mut free = (0..)
        .map(|at| at * POOL_IDS)
        .filter(|first| !taken.contains(first));
    let own: Vec<i32> = known
        .into_iter()
        .filter_map(|first| first.or_else(|| free.next()))
        .collect();
    firsts.extend(&own);
    let span = |first: i32| {
        let next = firsts.range(first + 1..first + POOL_IDS).next();
        first..next.copied().unwrap_or(first + POOL_IDS)
    };
    Ok(own.into_iter().map(span).collect())
}

/// The node ids of the pools: the first of each, then the second of each, and so on.
fn ids(pools: &[Pool], firsts: &[i32], only_controls: bool) -> Vec<i32> {
    let pools = pools
        .iter()
        .zip(firsts)
        .filter(|(pool, _)| pool.controls || !only_controls);
    let indexed_ids =
        pools.flat_map(|(pool, first)| (0..pool.replicas).map(move |index| (index, first + index)));
    BTreeSet::from_iter(indexed_ids)
        .into_iter()
        .map(|(_, id)| id)
        .collect()
}

/// The ids of the voters. Those of a new cluster are spread over the pools, which often stand for zones.
fn voters(
    observed: &ObservedState,
    pools: &[Pool],
    spans: &[Range<i32>],
    disks: &[Disk],
) -> Result<Vec<i32>, String> {
    let firsts: &[i32] = &spans.iter().map(|span| span.start).collect::<Vec<_>>();
    let marked = observed.pools().chain(disks.iter().map(|disk| disk.claim));
    // While a single broker grows into a cluster, some objects may still name it as the only voter.
    let named = marked
        .filter_map(|object| object.annotation(VOTERS))
        .max_by_key(|named| named.len());
    let mut candidates = ids(pools, firsts, true);
    let mut voters: Vec<i32> = match named {
        Some(settled) => settled.split(',').filter_map(|id| id.parse().ok()).collect(),
        None => {
            // Disks without the annotation are from an operator that took the lowest ids.
            if !disks.is_empty() {
                candidates.sort_unstable();
            }
            // Those may lie in a pool that is not declared yet.
            let undeclared = disks
                .iter()
                .filter(|disk| pools.iter().all(|pool| pool.name != disk.pool));
            let lower = undeclared
                .map(|disk| disk.node)
                .min()
                .filter(|id| Some(id) < candidates.first());
            lower
                .into_iter()
                .chain(candidates.iter().copied())
                .take(VOTERS_MAX)
                .collect()
        }
    };
    let has_pool = |id: &i32| spans.iter().any(|span| span.contains(id));
    if let Some(id) = voters.iter().find(|id| !has_pool(id)) {
        return Err(format!(
            "node {id} keeps the metadata: declare its pool again, or delete the cluster's disks to begin anew"
        ));
    }
    if voters.len() == 1 {
        for id in [candidates, ids(pools, firsts, false)].concat() {
            if voters.len() < VOTERS_MAX && !voters.contains(&id) {
                voters.push(id);
            }
        }
    }
    Ok(voters)
}
