//! Whatever happens in between, the operator ends in the state that is declared.

#![allow(clippy::unwrap_used, reason = "a test may fail")]

mod definitions;
mod fake_cluster;
mod handover;
mod health;
mod logins;
mod mutations;
mod ownership;
mod racks;
mod refusals;
mod rules;
mod safety;
mod scaling;
mod secrets;
mod statuses;
mod strimzi;
mod volumes;

use std::collections::BTreeSet;

use fake_cluster::{FakeCluster, Fault};
use klamm_operator::object::{Kind, Object, ObjectId};
use klamm_operator::plan::Step;
use serde_json::{Value, json};

/// `KLAMM_SEEDS` asks for more.
fn seeds() -> u64 {
    std::env::var("KLAMM_SEEDS").map_or(20, |seeds| seeds.parse().unwrap())
}

fn kafka(pods: i32, settings: Value) -> Value {
    json!({
        "apiVersion": "kafka.strimzi.io/v1beta2",
        "metadata": { "name": "mine", "annotations": { "klamm/connectors": "*" } },
        "spec": {
            "kafka": {
                "replicas": pods,
                "listeners": [
                    { "name": "plain", "port": 9092, "type": "internal", "tls": false },
                    { "name": "tls", "port": 9093, "type": "internal", "tls": true, "authentication": { "type": "scram-sha-512" } },
                    { "name": "external", "port": 9094, "type": "loadbalancer", "tls": true },
                ],
                "authorization": { "type": "simple" },
                "storage": { "type": "persistent-claim", "size": "1Gi" },
                "config": settings,
            },
            "zookeeper": { "replicas": 3, "storage": { "type": "ephemeral" } },
        },
    })
}

fn check_cluster(cluster: &str, name: &str, spec: Value) -> Value {
    json!({ "metadata": { "name": name, "labels": { "strimzi.io/cluster": cluster } }, "spec": spec })
}

fn hikube(topics: Value) -> Value {
    json!({
        "apiVersion": "apps.cozystack.io/v1alpha1",
        "metadata": { "name": "app" },
        "spec": { "kafka": { "replicas": 3, "size": "1Gi" }, "zookeeper": { "replicas": 3 }, "topics": topics },
    })
}

fn connect(authentication: Value) -> Value {
    let trusted = json!({ "secretName": "mine-cluster-ca-cert", "pattern": "*.crt" });
    json!({
        "metadata": { "name": "mine", "annotations": { "strimzi.io/use-connector-resources": "true" } },
        "spec": { "bootstrapServers": "mine:9093", "tls": { "trustedCertificates": [trusted] }, "authentication": authentication },
    })
}

type Action = Box<dyn Fn(&mut FakeCluster)>;

/// What a user does, one after the other, while all else goes on.
fn acts() -> Vec<Action> {
    let apply = |kind: Kind, json: Value| -> Action { Box::new(move |fake| fake.apply(kind, json.clone())) };
    let delete = |kind: Kind, name: &'static str| -> Action {
        Box::new(move |fake| fake.delete(&ObjectId::new(kind, "default", name)))
    };
    let user = |operation: &str| {
        let rule = json!({ "resource": { "type": "topic", "name": "a" }, "operations": [operation] });
        let spec = json!({ "authentication": { "type": "scram-sha-512" }, "authorization": { "type": "simple", "acls": [rule] } });
        check_cluster("mine", "alice", spec)
    };
    vec![
        apply(
            Kind::Topic,
            check_cluster(
                "mine",
                "a",
                json!({ "partitions": 3, "config": { "retention.ms": 1000 } }),
            ),
        ),
        apply(Kind::Kafka, kafka(3, json!({ "num.partitions": 2 }))),
        apply(
            Kind::Topic,
            check_cluster("mine", "b", json!({ "partitions": 1 })),
        ),
        apply(Kind::User, user("Read")),
        apply(
            Kind::Topic,
            check_cluster(
                "mine",
                "a",
                json!({ "partitions": 6, "config": { "retention.ms": "2000" } }),
            ),
        ),
        apply(
            Kind::HikubeKafka,
            hikube(json!([{ "name": "testOrders", "partitions": 2 }, { "name": "gone", "partitions": 2 }])),
        ),
        apply(
            Kind::Connector,
            check_cluster("mine", "source", json!({ "class": "C", "config": { "a": 1 } })),
        ),
        apply(Kind::Connect, connect(Value::Null)),
        delete(Kind::Topic, "b"),
        apply(Kind::Kafka, kafka(4, json!({ "num.partitions": 5 }))),
        apply(Kind::User, user("Write")),
        apply(
            Kind::HikubeKafka,
            hikube(json!([{ "name": "testOrders", "partitions": 4 }])),
        ),
        apply(
            Kind::Connector,
            check_cluster("mine", "source", json!({ "state": "paused" })),
        ),
        apply(
            Kind::User,
            check_cluster("mine", "bob", json!({ "quotas": { "producerByteRate": 1000 } })),
        ),
        delete(Kind::User, "bob"),
        apply(Kind::Topic, check_cluster("mine", "a", json!({ "replicas": 2 }))),
        apply(Kind::Kafka, kafka(3, json!({ "num.partitions": 5 }))),
        apply(Kind::Kafka, kafka(5, json!({ "num.partitions": 5 }))),
        apply(Kind::Kafka, kafka(3, json!({ "num.partitions": 6 }))),
    ]
}

/// What must never change once it is there: authorities, and who keeps the metadata.
fn settled(fake: &FakeCluster) -> Vec<(ObjectId, String)> {
    let settled = |object: &Object| {
        let what = match object.id.kind {
            Kind::Secret if object.id.name.ends_with("-ca") => object.json["data"].to_string(),
            Kind::StatefulSet => object.annotation("klamm/voters")?.to_owned(),
            _ => return None,
        };
        Some((object.id.clone(), what))
    };
    fake.objects.values().filter_map(settled).collect()
}

const CLUSTERS: [&str; 2] = ["mine", "kafka-app"];

fn run(seed: u64) -> FakeCluster {
    let mut fake = FakeCluster::new(seed);
    let mut acts = acts().into_iter().peekable();
    // Failures go on for a while after the last act.
    let mut more = 0..150;
    while acts.peek().is_some() || more.next().is_some() {
        let before = settled(&fake);
        if fake.random.below(8) == 0 {
            fail_or_repair(&mut fake);
        }
        let (alive, in_sync) = (fake.alive("mine"), fake.in_sync("mine"));
        match fake.random.below(6) {
            0 => acts.next().into_iter().for_each(|act| act(&mut fake)),
            1 => fake.control(),
            2 => fake.hear(false),
            at => {
                let plan = fake.plan(CLUSTERS[at % 2]);
                // Clients do not wait for the operator.
                if fake.random.below(8) == 0 {
                    let name = format!("~{}", fake.random.below(1000));
                    fake.create_topic(&name, 2);
                }
                fake.carry_out(plan, true);
            }
        }
        check_stops(&fake, &alive, &in_sync);
        let after = settled(&fake);
        assert!(
            before.iter().all(|each| after.contains(each)),
            "seed {seed}: {before:?} became {after:?}"
        );
        let (pods, brokers) = (fake.pods("mine"), fake.clusters.get("mine"));
        let topics = brokers.iter().flat_map(|brokers| brokers.inside.topics.values());
        let mut placed = topics.flat_map(|topic| topic.placement.iter().flatten());
        assert!(
            placed.all(|broker| pods.contains(broker)),
            "seed {seed}: a broker went with its partitions"
        );
    }
    fake.faults.clear();
    settle(&mut fake);
    fake
}

/// A broker fails, or all are repaired.
fn fail_or_repair(fake: &mut FakeCluster) {
    let pod = format!("mine-kafka-{}", fake.random.below(4));
    let faults = [Fault::Crashes, Fault::Lags, Fault::LagsUnnoticed];
    match faults.get(fake.random.below(6)) {
        Some(fault) => _ = fake.faults.insert(pod, *fault),
        None => fake.faults.clear(),
    }
    // The Kubernetes node notices at once that a container has ended or started.
    fake.control();
}

/// A broker that a step has stopped leaves a quorum of two, and `min.insync.replicas` of one less than the replicas.
/// `alive` and `in_sync` are the brokers from before the step.
fn check_stops(fake: &FakeCluster, alive: &BTreeSet<i32>, in_sync: &BTreeSet<i32>) {
    let seed = fake.seed;
    let (left, left_in_sync) = (fake.alive("mine"), fake.in_sync("mine"));
    for stopped in alive.difference(&left) {
        assert!(
            *stopped > 2 || left.range(..3).count() >= 2,
            "seed {seed}: broker {stopped} took the quorum"
        );
    }
    for stopped in in_sync.difference(&left_in_sync) {
        let topics = fake.clusters["mine"].inside.topics.values();
        for replicas in topics
            .flat_map(|topic| &topic.placement)
            .filter(|each| each.contains(stopped))
        {
            let missing = replicas.iter().filter(|id| !left_in_sync.contains(id)).count();
            assert!(
                missing == 1,
                "seed {seed}: broker {stopped} left {left_in_sync:?} of {replicas:?} in sync"
            );
        }
    }
}

/// Kubernetes and the operator each do their work once. Returns whether there was none.
fn step(fake: &mut FakeCluster, cluster: &str) -> bool {
    let version = fake.version;
    fake.control();
    fake.hear(true);
    let plan = fake.plan(cluster);
    let is_done = plan.steps.is_empty() && fake.problems.is_empty() && fake.version == version;
    fake.carry_out(plan, false);
    is_done
}

/// Goes on without failures until there is nothing to do.
fn settle(fake: &mut FakeCluster) {
    let seed = fake.seed;
    for _ in 0..50 {
        if CLUSTERS.map(|cluster| step(fake, cluster)) == [true; 2] {
            return;
        }
    }
    fake.hear(true);
    let left = CLUSTERS.map(|cluster| fake.plan(cluster).steps);
    panic!("seed {seed}: there is always something to do: {left:#?}");
}

#[test]
fn any_order_of_events_and_failures_ends_in_the_declared_state() {
    for seed in 0..seeds() {
        let fake = run(seed);
        let (reported, registered) = (&fake.clusters["mine"].inside, &fake.clusters["mine"].registered);
        assert!(registered.iter().eq(&[0, 1, 2]), "seed {seed}: {registered:?}");
        assert!(reported.placement.drained.is_empty(), "seed {seed}");
        let topics = reported
            .topics
            .iter()
            .chain(&fake.clusters["kafka-app"].inside.topics);
        let topics: Vec<(&str, i32)> = topics
            .filter(|(name, _)| !name.starts_with('~'))
            .map(|(name, topic)| (name.as_str(), topic.partitions()))
            .collect();
        assert_eq!(topics, [("a", 6), ("testOrders", 4)], "seed {seed}");
        assert_eq!(reported.topics["a"].config["retention.ms"], "2000", "seed {seed}");
        assert!(
            reported.topics["a"]
                .placement
                .iter()
                .all(|brokers| brokers.len() == 2),
            "seed {seed}"
        );
        let acls: Vec<String> = reported.acls.iter().map(ToString::to_string).collect();
        assert_eq!(
            acls,
            ["ALLOW User:alice WRITE from * on TOPIC:LITERAL:a"],
            "seed {seed}"
        );
        assert!(
            reported.passwords.keys().eq(["alice"]) && reported.quotas.is_empty(),
            "seed {seed}"
        );
        assert_eq!(
            fake.connectors["source"].status["connector"]["state"], "PAUSED",
            "seed {seed}"
        );
        let pods = &fake.objects[&ObjectId::new(Kind::StatefulSet, "default", "mine-kafka")];
        assert_eq!(
            (&pods.json["spec"]["replicas"], pods.annotation("klamm/voters")),
            (&json!(3), Some("0,1,2")),
            "seed {seed}"
        );
        let declared = fake
            .objects
            .values()
            .filter(|object| object.id.kind.is_declared());
        for object in declared {
            let conditions = object.json["status"]["conditions"].as_array().unwrap();
            let ready = conditions.iter().find(|each| each["type"] == "Ready").unwrap();
            assert_eq!(ready["status"], "True", "seed {seed}: {} {ready}", object.id);
            assert_eq!(
                object.json["status"]["observedGeneration"],
                object.generation(),
                "seed {seed}: {}",
                object.id
            );
        }
        let kafka =
            &fake.objects[&ObjectId::new(Kind::Kafka, "default", "mine")].json["status"]["conditions"];
        assert!(
            kafka.to_string().contains("no ZooKeeper is started"),
            "seed {seed}: {kafka}"
        );
    }
}

#[test]
fn an_operator_that_is_killed_after_every_step_still_gets_there() {
    let mut fake = FakeCluster::new(0);
    for act in acts() {
        act(&mut fake);
        for cluster in CLUSTERS {
            let is_done = (0..200).any(|_| {
                let version = fake.version;
                fake.control();
                fake.hear(true);
                let mut plan = fake.plan(cluster);
                // Events change nothing that the operator sees.
                plan.steps.retain(|(_, step)| !matches!(step, Step::Event(_)));
                plan.steps.truncate(1);
                let is_done = plan.steps.is_empty() && fake.version == version;
                fake.carry_out(plan, false);
                is_done
            });
            assert!(is_done, "{:#?}", fake.plan(cluster).steps);
        }
    }
    let mut declared = fake
        .objects
        .values()
        .filter(|object| object.id.kind.is_declared());
    assert!(declared.all(|object| object.readiness()["status"] == "True"));
    // Disks stay of every broker that has ever had a pod.
    let ids =
        |fake: &FakeCluster| Vec::from_iter(fake.objects.keys().filter(|id| id.kind != Kind::Claim).cloned());
    assert_eq!(ids(&fake), ids(&run(0)));
}

#[test]
fn nothing_but_retained_disks_is_left_of_a_cluster_that_is_deleted() {
    for seed in 0..seeds() / 4 {
        let mut fake = run(seed);
        fake.delete(&ObjectId::new(Kind::Kafka, "default", "mine"));
        fake.delete(&ObjectId::new(Kind::Connect, "default", "mine"));
        fake.delete(&ObjectId::new(Kind::HikubeKafka, "default", "app"));
        for name in ["a", "alice", "source"] {
            for kind in [Kind::Topic, Kind::User, Kind::Connector] {
                fake.delete(&ObjectId::new(kind, "default", name));
            }
        }
        for round in 0..20 {
            fake.control();
            fake.hear(true);
            let plan = fake.plan(CLUSTERS[round % 2]);
            fake.carry_out(plan, false);
        }
        assert!(
            fake.objects
                .keys()
                .all(|id| id.name.starts_with("data-0-mine-kafka-")),
            "seed {seed}: {:?}",
            fake.objects.keys()
        );
    }
}

#[test]
fn the_monitor_has_the_login_for_metrics_where_the_admin_port_asks_for_one() {
    let mut fake = FakeCluster::new(0);
    let settings = json!({ "klamm.http.users": "ops:secret,other:one" });
    fake.apply(Kind::Kafka, kafka(1, settings));
    settle(&mut fake);
    let object = |kind, name: &str| &fake.objects[&ObjectId::new(kind, "default", name)];
    let login = &object(Kind::PodMonitor, "mine-kafka").json["spec"]["podMetricsEndpoints"][0]["basicAuth"];
    let reported = ["username", "password"].map(|part| {
        let secret = object(Kind::Secret, login[part]["name"].as_str().unwrap());
        secret.secret(login[part]["key"].as_str().unwrap()).unwrap()
    });
    let own = |key| object(Kind::Secret, "mine-klamm-login").secret(key).unwrap();
    assert_eq!(reported, ["klamm-metrics".to_owned(), own("metrics-password")]);
    assert_ne!(own("metrics-password"), own("password"));
    let pods = object(Kind::StatefulSet, "mine-kafka").json.to_string();
    assert!(pods.contains(r#""KLAMM_METRICS_PASSWORD_FILE","value":"/etc/klamm/login/metrics-password""#));
}

#[test]
fn the_monitor_sends_no_login_over_plain_http_to_an_admin_port_that_has_tls() {
    for (truststore, has_tls) in [("", true), ("/mnt/ca", false)] {
        let mut fake = FakeCluster::new(0);
        let settings = json!({
            "klamm.http.users": "ops:secret", "klamm.admin.listeners": "http://:9644,https://:9645",
            "klamm.http.truststore.location": truststore,
        });
        fake.apply(Kind::Kafka, kafka(1, settings));
        settle(&mut fake);
        let monitor = &fake.objects[&ObjectId::new(Kind::PodMonitor, "default", "mine-kafka")];
        let endpoint = &monitor.json["spec"]["podMetricsEndpoints"][0];
        assert_eq!(endpoint["scheme"] == "https", has_tls);
        assert_eq!(endpoint["basicAuth"].is_object(), has_tls);
    }
}
