//! A Kubernetes cluster with brokers inside, as far as the operator can tell: objects, controllers and a Kafka, moved on by a seed.

mod pods;

use std::collections::{BTreeMap, BTreeSet};

use klamm_balance::{Broker, Partition};
use klamm_operator::object::{Kind, Object, ObjectId};
use klamm_operator::plan::{
    Change, Context, ObservedConnector, ObservedState, ObservedTopic, Plan, ReportedState, Step,
};
use klamm_operator::reconcile;
use klamm_operator::secrets::{CertificateAndKey, DAY_MS, SecretGenerator};
pub(crate) use pods::Fault;
use serde_json::{Value, json};

/// Numbers from a seed (splitmix64).
#[derive(Clone)]
pub(crate) struct Random(pub u64);

impl Random {
    /// One below `end`.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        usize::try_from(klamm_protocol::split_mix(&mut self.0) % end as u64).unwrap()
    }
}

/// Makes certificates that are one line: `|END|KEY OF THE SIGNER|HOSTS`.
#[derive(Clone)]
struct CountingGenerator(u32);

/// One that this key has signed.
pub(crate) fn certificate(signer: &str, hosts: &[String], now_ms: i64, days: i64) -> String {
    format!("|{}|{signer}|{hosts:?}\n", now_ms + days * DAY_MS)
}

/// The end and the signer of a certificate.
fn read(certificate: &str) -> (i64, &str) {
    let fields: Vec<&str> = certificate.split('|').collect();
    (fields[1].parse().unwrap(), fields[2])
}

impl SecretGenerator for CountingGenerator {
    fn authority(
        &mut self,
        _: &str,
        key: Option<&str>,
        now_ms: i64,
        days: i64,
    ) -> Result<CertificateAndKey, String> {
        let key = key.map_or_else(|| self.password(), str::to_owned);
        let certificate = certificate(&key, &[], now_ms, days);
        Ok(CertificateAndKey { certificate, key })
    }

    fn store(&mut self, _: &str, certificates: &str, key: Option<&str>, password: &str) -> Option<Vec<u8>> {
        Some(format!("{password}{}{certificates}", key.unwrap_or_default()).into())
    }

    fn ends_ms(&self, pair: &CertificateAndKey) -> Option<i64> {
        Some(read(&pair.certificate).0)
    }

    fn issue(
        &mut self,
        by: &CertificateAndKey,
        _: &str,
        hosts: &[String],
        now_ms: i64,
        days: i64,
    ) -> Result<CertificateAndKey, String> {
        let (certificate, key) = (certificate(&by.key, hosts, now_ms, days), self.password());
        Ok(CertificateAndKey { certificate, key })
    }

    fn password(&mut self) -> String {
        self.0 += 1;
        format!("<secret {}>", self.0)
    }
}

/// The brokers of one cluster.
#[derive(Clone, Default)]
pub(crate) struct Brokers {
    /// What they know. Its `placement` has the brokers that run and the marks, and no partitions.
    pub inside: ReportedState,
    /// Brokers that have run, and were not unregistered since.
    pub registered: BTreeSet<i32>,
    /// Moves under way: topic, partition, and its brokers afterwards.
    moves: Vec<(String, usize, Vec<i32>)>,
}

impl Brokers {
    /// What they tell the operator.
    fn tell(&self) -> ReportedState {
        let mut reported = self.inside.clone();
        for (name, topic) in &mut reported.topics {
            topic.is_moving = self.moves.iter().any(|(moving, ..)| moving == name);
            let partitions = (0..).zip(&topic.placement).map(|(index, replicas)| Partition {
                topic: name.clone().into(),
                index,
                replicas: replicas.clone(),
                leader: replicas[0],
                bytes: 0,
            });
            reported.placement.partitions.extend(partitions);
        }
        reported
    }

    /// These brokers run from now on, and the moves under way arrive.
    fn run(&mut self, ids: &BTreeSet<i32>) {
        let broker = Broker {
            rack: None,
            capacity_left: u64::MAX,
        };
        self.inside.placement.brokers = ids.iter().map(|id| (*id, broker.clone())).collect();
        self.registered.extend(ids);
        for (name, partition, to) in self.moves.drain(..) {
            self.inside.topics.get_mut(&name).unwrap().placement[partition] = to;
        }
    }
}

/// All of it.
#[derive(Clone)]
pub(crate) struct FakeCluster {
    /// What the API server has.
    pub objects: BTreeMap<ObjectId, Object>,
    /// What the operator has heard of that.
    heard: BTreeMap<ObjectId, Object>,
    /// The brokers of each cluster.
    pub clusters: BTreeMap<String, Brokers>,
    /// The cluster of the latest plan.
    planned: String,
    /// The events that were recorded.
    pub events: Vec<Value>,
    /// What Connect knows.
    pub connectors: BTreeMap<String, ObservedConnector>,
    /// What went wrong in the last round, by the object that it was for.
    pub problems: BTreeMap<ObjectId, String>,
    /// The image that the operator was started with.
    pub image: &'static str,
    /// How its Kubernetes differs from others.
    pub context: Context,
    /// What is wrong with brokers, by the names of their pods.
    pub faults: BTreeMap<String, Fault>,
    /// The clock.
    pub now_ms: i64,
    /// What it was made with.
    pub seed: u64,
    /// Counts the changes to objects.
    pub version: u64,
    mint: CountingGenerator,
    /// Chance.
    pub random: Random,
}

impl FakeCluster {
    /// An empty one.
    pub(crate) fn new(seed: u64) -> FakeCluster {
        FakeCluster {
            objects: BTreeMap::new(),
            heard: BTreeMap::new(),
            clusters: BTreeMap::new(),
            planned: String::new(),
            events: Vec::new(),
            connectors: BTreeMap::new(),
            problems: BTreeMap::new(),
            image: "klamm",
            context: Context::default(),
            faults: BTreeMap::new(),
            now_ms: 0,
            seed,
            version: 0,
            mint: CountingGenerator(0),
            random: Random(seed),
        }
    }

    /// Makes an object, or gives it these fields.
    pub(crate) fn apply(&mut self, kind: Kind, mut desired: Value) {
        desired["metadata"]["namespace"] = json!("default");
        let id = ObjectId::new(kind, "default", desired["metadata"]["name"].as_str().unwrap());
        self.version += 1;
        let mut json = match self.objects.get(&id) {
            Some(existing) => existing.json.clone(),
            None => {
                json!({ "metadata": { "uid": format!("uid-{}", self.version), "creationTimestamp": format!("{:05}", self.version) } })
            }
        };
        let before = json["spec"].clone();
        merge(&mut json, desired);
        if json["spec"] != before {
            json["metadata"]["generation"] = json!(json["metadata"]["generation"].as_i64().unwrap_or(0) + 1);
        }
        json["metadata"]["resourceVersion"] = json!(self.version.to_string());
        self.objects.insert(id, Object::new(kind, json).unwrap());
    }

    /// Makes an object, or gives it this `spec` and no other fields there.
    pub(crate) fn replace(&mut self, kind: Kind, desired: Value) {
        let id = ObjectId::new(kind, "default", desired["metadata"]["name"].as_str().unwrap());
        if let Some(existing) = self
            .objects
            .get_mut(&id)
            .filter(|existing| existing.json["spec"] != desired["spec"])
        {
            existing.json["spec"].take();
        }
        self.apply(kind, desired);
    }

    /// Whether a certificate is valid now, by one of the trusted authorities that is valid too.
    pub(crate) fn verifies(&self, shown: &str, trusted: &str) -> bool {
        let (ends_ms, signer) = read(shown);
        trusted
            .lines()
            .map(read)
            .any(|(until_ms, key)| key == signer && self.now_ms < ends_ms.min(until_ms))
    }

    /// Asks an object to go.
    pub(crate) fn delete(&mut self, id: &ObjectId) {
        let Some(existing) = self.objects.get(id) else {
            return;
        };
        match existing.finalizers().is_empty() && id.kind != Kind::Pod {
            true => self.remove(id),
            false => self.apply(
                id.kind,
                json!({ "metadata": { "name": id.name, "deletionTimestamp": "now" } }),
            ),
        }
    }

    fn remove(&mut self, id: &ObjectId) {
        self.version += 1;
        self.objects.remove(id);
    }

    /// What Kubernetes does by itself: pods become ready, and what belongs to nothing goes.
    pub(crate) fn control(&mut self) {
        let objects: Vec<Object> = self.objects.values().cloned().collect();
        let lives = |uid: &Value| {
            objects
                .iter()
                .any(|object| object.json["metadata"]["uid"] == *uid)
        };
        // A StatefulSet may have replaced a pod since `objects` was taken.
        let is_present = |fake: &FakeCluster, object: &Object| {
            let existing = fake.objects.get(&object.id);
            existing
                .is_some_and(|existing| existing.json["metadata"]["uid"] == object.json["metadata"]["uid"])
        };
        for object in &objects {
            if !is_present(self, object) {
                continue;
            }
            let mut owners = object.json["metadata"]["ownerReferences"]
                .as_array()
                .into_iter()
                .flatten();
            let is_done = object.is_leaving() && object.finalizers().is_empty();
            if is_done || owners.any(|owner| !lives(&owner["uid"])) {
                match is_done {
                    true => self.remove(&object.id),
                    false if !object.is_leaving() => self.delete(&object.id),
                    false => {}
                }
            } else if object.json["spec"]["type"] == "LoadBalancer" && object.json["status"].is_null() {
                let name = &object.id.name;
                let status =
                    json!({ "loadBalancer": { "ingress": [{ "hostname": format!("{name}.example") }] } });
                self.apply(
                    Kind::Service,
                    json!({ "metadata": { "name": name }, "status": status }),
                );
            } else if object.id.kind == Kind::StatefulSet {
                self.control_pool(object);
            }
        }
        let names = objects
            .iter()
            .filter(|object| object.id.kind == Kind::StatefulSet);
        for name in names.filter_map(Object::cluster) {
            let ids = self.alive(&name);
            self.clusters.entry(name).or_default().run(&ids);
        }
    }

    /// The operator hears of some changes; of all with `everything`.
    pub(crate) fn hear(&mut self, everything: bool) {
        let ids: Vec<ObjectId> = self.objects.keys().chain(self.heard.keys()).cloned().collect();
        for id in ids {
            if everything || self.random.below(2) == 0 {
                match self.objects.get(&id) {
                    Some(object) => _ = self.heard.insert(id, object.clone()),
                    None => _ = self.heard.remove(&id),
                }
            }
        }
    }

    /// What the operator would do now for a cluster.
    pub(crate) fn plan(&mut self, cluster: &str) -> Plan {
        // The operator reads pods anew before it restarts one.
        let pods = self.objects.iter().filter(|(id, _)| id.kind == Kind::Pod);
        let own = self
            .heard
            .iter()
            .filter(|(id, _)| id.kind != Kind::Pod)
            .chain(pods)
            .filter(|(_, object)| object.cluster().as_deref() == Some(cluster));
        let mut objects: BTreeMap<ObjectId, Object> =
            own.map(|(id, object)| (id.clone(), object.clone())).collect();
        // It also reads the Secrets that objects name, which may be those of another cluster, and that of the bucket.
        let given = objects.values().filter(|object| object.id.kind.is_declared());
        let given: String = given.map(|connect| connect.json["spec"].to_string()).collect();
        let storage = format!("{cluster}-kafka-storage");
        let secrets = self
            .heard
            .iter()
            .filter(|(id, _)| id.kind == Kind::Secret && (given.contains(&id.name) || id.name == storage));
        objects.extend(secrets.map(|(id, secret)| (id.clone(), secret.clone())));
        let runs = objects
            .values()
            .any(|object| object.json["status"]["readyReplicas"].as_i64() > Some(0));
        cluster.clone_into(&mut self.planned);
        let observed = ObservedState {
            objects,
            inside: self.clusters.get(cluster).filter(|_| runs).map(Brokers::tell),
            connectors: runs.then(|| self.connectors.clone()),
            problems: self.problems.clone(),
            now_ms: self.now_ms,
            has_pod_monitors: true,
        };
        self.context.behind = &self.alive(cluster) - &self.in_sync(cluster);
        let mut plan = reconcile(&self.context, &observed, cluster, self.image, &mut self.mint);
        let is_recorded = |event: &Value| {
            self.events
                .iter()
                .any(|each| each["metadata"] == event["metadata"])
        };
        plan.steps
            .retain(|(_, step)| !matches!(step, Step::Event(event) if is_recorded(event)));
        plan
    }

    /// Executes a plan. With `faulty`, steps fail, and the operator is killed between two of them.
    pub(crate) fn carry_out(&mut self, plan: Plan, faulty: bool) {
        self.problems.clear();
        for (owner_id, step) in plan.steps {
            if faulty && self.random.below(20) == 0 {
                // A new process hears of everything first.
                self.problems.clear();
                self.clusters
                    .values_mut()
                    .flat_map(|brokers| brokers.inside.passwords.values_mut())
                    .for_each(|version| *version = None);
                return self.hear(true);
            }
            match faulty && self.random.below(5) == 0 {
                true => _ = self.problems.insert(owner_id, "it failed".to_owned()),
                false => self.take(&owner_id, step),
            }
        }
    }

    fn take(&mut self, owner_id: &ObjectId, step: Step) {
        match step {
            Step::Create(object) if self.objects.contains_key(&object.id) => {}
            Step::Apply(object) if self.is_outdated(&object) => {}
            Step::Create(object) | Step::Apply(object) => {
                self.apply(object.id.kind, object.json);
                let strategy = &self.objects[&object.id].json["spec"]["updateStrategy"];
                assert!(
                    strategy["type"] != "OnDelete" || strategy["rollingUpdate"].is_null(),
                    "the API server refuses {strategy}"
                );
            }
            Step::Delete(id) => self.delete(&id),
            Step::Status(status) if self.objects.contains_key(owner_id) => {
                self.apply(
                    owner_id.kind,
                    json!({ "metadata": { "name": owner_id.name }, "status": status }),
                );
            }
            Step::Patch(id, mut change) => {
                let (version, uid) = (&change["metadata"]["resourceVersion"], &change["metadata"]["uid"]);
                if self.objects.get(&id).is_some_and(|existing| {
                    version == existing.version() || *uid == existing.json["metadata"]["uid"]
                }) {
                    change["metadata"]["name"] = json!(id.name);
                    self.apply(id.kind, change);
                }
            }
            Step::Status(_) => {}
            Step::Event(event) => self.events.push(event),
            Step::Change(change) => self.change(&self.planned.clone(), change),
        }
    }

    /// Whether a change names a version that its object no longer has.
    fn is_outdated(&self, change: &Object) -> bool {
        let existing = self.objects.get(&change.id).map(Object::version);
        !change.version().is_empty() && existing != Some(change.version())
    }

    /// The brokers of a cluster whose pods are to run.
    pub(crate) fn pods(&self, cluster: &str) -> Vec<i32> {
        let pools = self.objects.values().filter(|object| {
            object.id.kind == Kind::StatefulSet
                && object.is_of_brokers()
                && object.cluster().as_deref() == Some(cluster)
        });
        pools.flat_map(pods::ordinals).collect()
    }

    /// A client creates a topic with a partition for every broker, without the operator.
    pub(crate) fn create_topic(&mut self, name: &str, replicas: i32) {
        let create = Change::CreateTopic {
            name: name.to_owned(),
            partitions: Some(5),
            replicas: Some(replicas),
            config: BTreeMap::new(),
        };
        self.change("mine", create);
    }

    fn change(&mut self, cluster: &str, change: Change) {
        let brokers = self.clusters.entry(cluster.to_owned()).or_default();
        let reported = &mut brokers.inside;
        let running = reported.placement.brokers.keys().copied();
        let targets: Vec<i32> = running
            .filter(|id| !reported.placement.drained.contains(id))
            .collect();
        match change {
            Change::CreateTopic {
                name,
                partitions,
                replicas,
                config,
            } => {
                self.version += 1;
                let copies = usize::try_from(replicas.unwrap_or(3)).unwrap();
                if copies > targets.len() {
                    return;
                }
                let topic = ObservedTopic {
                    id: self.version.to_string(),
                    placement: spread(0..partitions.unwrap_or(1), copies, &targets),
                    is_moving: false,
                    config,
                };
                reported.topics.entry(name).or_insert(topic);
            }
            Change::AddPartitions { name, partitions } => {
                let Some(topic) = reported.topics.get_mut(&name) else {
                    return;
                };
                if topic.placement[0].len() > targets.len() {
                    return;
                }
                let more = spread(topic.partitions()..partitions, topic.placement[0].len(), &targets);
                topic.placement.extend(more);
            }
            Change::Move { name, replicas } => {
                let Some(topic) = reported.topics.get_mut(&name) else {
                    return;
                };
                for (partition, to) in replicas {
                    let partition = usize::try_from(partition).unwrap();
                    let existing = &mut topic.placement[partition];
                    let added: Vec<i32> = to.iter().copied().filter(|id| !existing.contains(id)).collect();
                    existing.extend(added);
                    brokers.moves.push((name.clone(), partition, to));
                }
            }
            Change::Configure { name, config } => {
                let Some(topic) = reported.topics.get_mut(&name) else {
                    return;
                };
                for (setting, value) in config {
                    match value {
                        Some(value) => _ = topic.config.insert(setting, value),
                        None => _ = topic.config.remove(&setting),
                    }
                }
            }
            Change::DeleteTopic(name) => {
                reported.topics.remove(&name);
                brokers.moves.retain(|(moving, ..)| *moving != name);
            }
            Change::Drain(id) => _ = reported.placement.drained.insert(id),
            Change::Undrain(id) => _ = reported.placement.drained.remove(&id),
            Change::Unregister(id) => {
                assert!(
                    !reported.placement.brokers.contains_key(&id),
                    "seed {}: broker {id} runs",
                    self.seed
                );
                brokers.registered.remove(&id);
                reported.placement.drained.remove(&id);
            }
            Change::SetPassword { user, version, .. } => _ = reported.passwords.insert(user, Some(version)),
            Change::DeletePassword(user) => _ = reported.passwords.remove(&user),
            Change::Allow(acls) => {
                reported.acls.extend(acls);
                reported.acls.sort();
                reported.acls.dedup();
            }
            Change::Revoke(acls) => reported.acls.retain(|acl| !acls.contains(acl)),
            Change::SetQuotas { user, quotas } => {
                let own = reported.quotas.entry(user.clone()).or_default();
                for (quota, value) in quotas {
                    match value {
                        Some(value) => _ = own.insert(quota, value),
                        None => _ = own.remove(&quota),
                    }
                }
                reported.quotas.retain(|_, quotas| !quotas.is_empty());
            }
            Change::CreateConnector { name, config, state } => {
                let status = json!({ "connector": { "state": state }, "tasks": [] });
                self.connectors
                    .entry(name)
                    .or_insert(ObservedConnector { config, status });
            }
            Change::PutConnector { name, config } => {
                let status = json!({ "connector": { "state": "RUNNING" }, "tasks": [] });
                self.connectors.insert(name, ObservedConnector { config, status });
            }
            Change::Steer { name, verb } => {
                let state = match verb {
                    "pause" => "PAUSED",
                    "stop" => "STOPPED",
                    _ => "RUNNING",
                };
                if let Some(connector) = self.connectors.get_mut(&name) {
                    connector.status["connector"]["state"] = json!(state);
                }
            }
            Change::DeleteConnector(name) => _ = self.connectors.remove(&name),
        }
    }
}

/// Brokers of new partitions.
fn spread(partitions: std::ops::Range<i32>, copies: usize, brokers: &[i32]) -> Vec<Vec<i32>> {
    let broker = |at: usize| brokers[at % brokers.len()];
    let partitions = partitions.map(|partition| usize::try_from(partition).unwrap());
    partitions
        .map(|first| (first..first + copies).map(broker).collect())
        .collect()
}

/// As a JSON merge patch does it.
fn merge(into: &mut Value, from: Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            for (name, value) in from {
                match value {
                    Value::Null => _ = into.remove(&name),
                    value => merge(into.entry(name).or_insert(Value::Null), value),
                }
            }
        }
        (into, from) => *into = from,
    }
}
