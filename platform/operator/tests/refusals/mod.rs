//! A refused object changes nothing, and one that already runs with a fault goes on.

use klamm_operator::object::{Kind, ObjectId};
use klamm_operator::secrets::DAY_MS;
use serde_json::{Value, json};

use crate::fake_cluster::FakeCluster;
use crate::rules::{change, get, running, status_message, text};
use crate::{check_cluster, connect, hikube, kafka, settle};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

fn listeners(field: &str) -> Value {
    let names = json!({ "bootstrap": { "alternativeNames": ["shop.example"] } });
    json!([{ "name": "a", "port": 9092, "type": "cluster-ip", "tls": true, field: { "type": "tls" }, "configuration": names }])
}

/// The objects that the operator has made.
fn made(fake: &FakeCluster) -> Vec<(String, &str)> {
    let made = fake
        .objects
        .values()
        .filter(|object| !object.id.kind.is_declared());
    made.map(|object| (object.id.to_string(), object.version()))
        .collect()
}

fn status(fake: &FakeCluster, kind: Kind, name: &str) -> String {
    get(fake, kind, name).json["status"].to_string()
}

#[test]
fn a_refused_edit_changes_nothing_and_the_last_good_spec_renews_the_certificates() {
    let affinity = json!({ "pod": { "affinity": { "nodeAfinity": {} } } });
    let ephemeral = json!({ "type": "ephemeral" });
    for (brokers, words) in [
        (
            json!({ "listeners": listeners("authentification") }),
            "authentification is not known: is it authentication?",
        ),
        (
            json!({ "quotas": { "type": "kafka" } }),
            "spec.kafka.quotas is not supported",
        ),
        (
            json!({ "template": affinity }),
            "affinity.nodeAfinity is not known",
        ),
        (
            json!({ "listeners": [{ "name": "a", "port": 9092, "type": "internal" }] }),
            "tls is missing",
        ),
        (
            json!({ "listeners": [{ "name": "A", "port": 9092, "type": "internal", "tls": true }] }),
            "small letters",
        ),
        (json!({ "storage": ephemeral }), "storage cannot change"),
    ] {
        let mut fake = running(
            0,
            &json!({ "kafka": { "listeners": listeners("authentication") } }),
        );
        let before = fake.clone();
        fake.apply(
            Kind::Kafka,
            json!({ "metadata": { "name": "mine" }, "spec": { "kafka": { "replicas": 4 } } }),
        );
        change(&mut fake, &json!({ "kafka": brokers }));
        let message = status_message(&fake, Kind::Kafka, "mine");
        assert!(message.contains(words), "{message}");
        assert_eq!(made(&fake), made(&before), "{words}");
        fake.now_ms = 400 * DAY_MS;
        settle(&mut fake);
        let [shown, trusted] =
            ["mine-kafka-0.pem", "cluster-ca.crt"].map(|name| text(&fake, "mine-kafka-brokers", name));
        assert!(
            fake.verifies(&shown, &trusted) && shown.contains("shop.example"),
            "{words}: {shown}"
        );
    }
}

#[test]
fn a_pause_does_not_make_a_fault_acceptable() {
    let mut fake = running(0, &json!({}));
    let before = fake.clone();
    for is_paused in ["true", "false"] {
        let metadata =
            json!({ "name": "mine", "annotations": { "strimzi.io/pause-reconciliation": is_paused } });
        let spec = json!({ "kafka": { "listeners": listeners("authentification") } });
        fake.apply(Kind::Kafka, json!({ "metadata": metadata, "spec": spec }));
        settle(&mut fake);
    }
    assert!(status_message(&fake, Kind::Kafka, "mine").contains("is not known"));
    assert_eq!(made(&fake), made(&before));
}

#[test]
fn a_field_that_kubernetes_has_dropped_counts_if_kubectl_has_noted_it() {
    let mut fake = running(0, &json!({}));
    let before = fake.clone();
    let applied = json!({ "spec": { "kafka": { "authorisation": { "type": "simple" } } } });
    let metadata = json!({ "name": "mine", "annotations": { LAST_APPLIED: applied.to_string() } });
    fake.apply(
        Kind::Kafka,
        json!({ "metadata": metadata, "spec": { "kafka": { "authorization": null } } }),
    );
    settle(&mut fake);
    assert!(status_message(&fake, Kind::Kafka, "mine").contains("authorisation is not known"));
    assert_eq!(made(&fake), made(&before));
}

/// Gives a running object these fields as if release 0.5.0 had served it with them, and upgrades the operator.
fn upgrade_with(fake: &mut FakeCluster, kind: Kind, name: &str, spec: &Value) {
    let is_refused = ["quotas", "tracing", "host"]
        .iter()
        .any(|field| spec.to_string().contains(field));
    fake.apply(kind, json!({ "metadata": { "name": name }, "spec": spec }));
    let mut status = json!({ "observedGeneration": get(fake, kind, name).generation() });
    if is_refused {
        status["conditions"] = json!([{ "type": "Ready", "status": "False", "reason": "NotServed" }]);
    }
    fake.apply(kind, json!({ "metadata": { "name": name }, "status": status }));
    let without_specs =
        json!({ "metadata": { "name": "mine-kafka-settings" }, "data": { "accepted.json": null } });
    fake.apply(Kind::ConfigMap, without_specs);
    fake.image = "next";
    settle(fake);
}

fn image(fake: &FakeCluster, pods: &str) -> Value {
    get(fake, Kind::StatefulSet, pods).json["spec"]["template"]["spec"]["containers"][0]["image"].clone()
}

#[test]
fn a_cluster_that_runs_with_an_unknown_field_is_upgraded_and_takes_no_edit_that_keeps_it() {
    let mut fake = running(0, &json!({}));
    upgrade_with(
        &mut fake,
        Kind::Kafka,
        "mine",
        &json!({ "kafka": { "replica": 5 } }),
    );
    assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "");
    assert!(status(&fake, Kind::Kafka, "mine").contains("spec.kafka.replica is not known"));
    assert_eq!(image(&fake, "mine-kafka"), "next");

    change(&mut fake, &json!({ "kafka": { "replicas": 4 } }));
    assert!(status_message(&fake, Kind::Kafka, "mine").contains("spec.kafka.replica is not known"));
    assert_eq!(fake.pods("mine").len(), 3);

    change(&mut fake, &json!({ "kafka": { "replica": null } }));
    assert!(!status(&fake, Kind::Kafka, "mine").contains("not known"));
    assert_eq!(fake.pods("mine").len(), 4);
}

#[test]
fn the_warning_outlasts_crds_that_drop_the_unknown_field() {
    let mut fake = running(0, &json!({}));
    upgrade_with(
        &mut fake,
        Kind::Kafka,
        "mine",
        &json!({ "kafka": { "replica": 5 } }),
    );
    let stored = fake
        .objects
        .get_mut(&ObjectId::new(Kind::Kafka, "default", "mine"))
        .unwrap();
    stored.json["spec"]["kafka"]
        .as_object_mut()
        .unwrap()
        .remove("replica");
    settle(&mut fake);
    assert!(status(&fake, Kind::Kafka, "mine").contains("spec.kafka.replica is not known"));
    change(
        &mut fake,
        &json!({ "kafka": { "config": { "num.partitions": 2 } } }),
    );
    assert!(!status(&fake, Kind::Kafka, "mine").contains("not known"));
}

#[test]
fn a_cluster_that_runs_without_a_refused_field_is_upgraded() {
    let mut with_host = listeners("authentication");
    with_host[0]["configuration"]["bootstrap"]["host"] = json!("other.example");
    for brokers in [
        json!({ "quotas": { "type": "kafka" } }),
        json!({ "listeners": with_host }),
    ] {
        let mut fake = running(0, &json!({}));
        upgrade_with(&mut fake, Kind::Kafka, "mine", &json!({ "kafka": brokers }));
        let status = status(&fake, Kind::Kafka, "mine");
        assert!(
            status.contains("is not supported") && !status.contains("other.example"),
            "{status}"
        );
        assert_eq!(image(&fake, "mine-kafka"), "next");
    }
}

#[test]
fn the_upgrade_applies_no_misspelt_listener_that_the_last_release_has_left_out() {
    let mut fake = running(0, &json!({}));
    let mut routed = listeners("authentification");
    routed[0]["type"] = json!("tlsroute");
    routed[0]["configuration"] =
        json!({ "parentRefs": [{ "name": "a" }], "bootstrap": { "host": "a" }, "hostTemplate": "b" });
    upgrade_with(
        &mut fake,
        Kind::Kafka,
        "mine",
        &json!({ "kafka": { "listeners": routed } }),
    );
    assert!(status_message(&fake, Kind::Kafka, "mine").contains("authentification is not known"));
    assert!(fake.objects.keys().all(|id| id.name != "mine-kafka-a-bootstrap"));
}

#[test]
fn workers_that_run_without_an_unknown_or_refused_field_are_upgraded() {
    for spec in [
        json!({ "replica": 1 }),
        json!({ "tracing": { "type": "opentelemetry" } }),
    ] {
        let mut fake = running(0, &json!({}));
        fake.apply(Kind::Connect, connect(Value::Null));
        settle(&mut fake);
        upgrade_with(&mut fake, Kind::Connect, "mine", &spec);
        assert!(status(&fake, Kind::Connect, "mine").contains("IgnoredField"));
        assert_eq!(image(&fake, "mine-connect"), "next");
    }
}

#[test]
fn a_refusal_outlasts_crds_that_drop_the_unknown_field() {
    let mut fake = running(
        0,
        &json!({ "kafka": { "listeners": listeners("authentification") } }),
    );
    let stored = fake
        .objects
        .get_mut(&ObjectId::new(Kind::Kafka, "default", "mine"))
        .unwrap();
    stored.json["spec"]["kafka"]["listeners"][0]
        .as_object_mut()
        .unwrap()
        .remove("authentification");
    settle(&mut fake);
    assert!(status_message(&fake, Kind::Kafka, "mine").contains("authentification is not known"));
    assert!(fake.pods("mine").is_empty());
    change(
        &mut fake,
        &json!({ "kafka": { "listeners": listeners("authentication") } }),
    );
    assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "");
}

#[test]
fn an_edit_removes_a_login_only_if_that_is_confirmed() {
    let mut open = json!({ "kafka": { "listeners": listeners("authentication") } });
    let mut unconfirmed = running(0, &open);
    let before = unconfirmed.clone();
    open["kafka"]["listeners"][0]
        .as_object_mut()
        .unwrap()
        .remove("authentication");
    change(&mut unconfirmed, &open);
    assert!(
        status_message(&unconfirmed, Kind::Kafka, "mine").contains("removes authentication from listener")
    );
    assert_eq!(made(&unconfirmed), made(&before));
    let applied = json!({ "spec": get(&unconfirmed, Kind::Kafka, "mine").json["spec"] });
    for annotations in [
        json!({ "klamm/remove-protection": "true" }),
        json!({ LAST_APPLIED: applied.to_string() }),
    ] {
        let mut fake = unconfirmed.clone();
        fake.apply(
            Kind::Kafka,
            json!({ "metadata": { "name": "mine", "annotations": annotations } }),
        );
        settle(&mut fake);
        assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "");
    }
}

#[test]
fn authorization_goes_only_if_the_brokers_would_start_without_it() {
    let mut fake = running(0, &json!({ "kafka": { "authorization": { "type": "simple" } } }));
    let before = fake.clone();
    let metadata = json!({ "name": "mine", "annotations": { "klamm/remove-protection": "true" } });
    fake.apply(Kind::Kafka, json!({ "metadata": metadata }));
    change(&mut fake, &json!({ "kafka": { "authorization": null } }));
    assert!(status_message(&fake, Kind::Kafka, "mine").contains("klamm.acls.ignore: true"));
    assert_eq!(made(&fake), made(&before));
    change(
        &mut fake,
        &json!({ "kafka": { "config": { "klamm.acls.ignore": true } } }),
    );
    assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "");
    let settings =
        &get(&fake, Kind::ConfigMap, "mine-kafka-settings").json["data"]["mine-kafka-0.properties"];
    let settings = settings.as_str().unwrap();
    assert!(settings.contains("klamm.acls.ignore=true") && !settings.contains("authorizer.class.name"));
}

#[test]
fn a_misspelt_field_neither_makes_nor_changes_a_topic_or_a_connector() {
    let mut fake = running(0, &json!({}));
    let retention = json!({ "retention.ms": -1 });
    fake.apply(
        Kind::Topic,
        check_cluster("mine", "old", json!({ "config": retention })),
    );
    fake.apply(
        Kind::Connector,
        check_cluster("mine", "sink", json!({ "class": "C", "state": "paused" })),
    );
    settle(&mut fake);
    fake.replace(
        Kind::Topic,
        check_cluster("mine", "old", json!({ "configs": retention })),
    );
    fake.apply(
        Kind::Topic,
        check_cluster("mine", "new", json!({ "topicname": "New" })),
    );
    fake.apply(
        Kind::Connector,
        check_cluster("mine", "sink", json!({ "state": "pause" })),
    );
    settle(&mut fake);
    let topics = &fake.clusters["mine"].inside.topics;
    assert!(topics.keys().eq(["old"]) && topics["old"].config["retention.ms"] == "-1");
    assert_eq!(fake.connectors["sink"].status["connector"]["state"], "PAUSED");
    fake.replace(
        Kind::Topic,
        check_cluster("mine", "new", json!({ "topicName": "New" })),
    );
    settle(&mut fake);
    assert_eq!(status_message(&fake, Kind::Topic, "new"), "");
}

#[test]
fn a_misspelt_list_of_hikube_deletes_no_topic() {
    let (mut fake, topics) = (FakeCluster::new(0), json!([{ "name": "orders" }]));
    fake.apply(Kind::HikubeKafka, hikube(topics.clone()));
    settle(&mut fake);
    let spec = json!({ "topics": null, "topic": topics });
    fake.apply(
        Kind::HikubeKafka,
        json!({ "metadata": { "name": "app" }, "spec": spec }),
    );
    settle(&mut fake);
    assert!(status_message(&fake, Kind::HikubeKafka, "app").contains("spec.topic is not known"));
    assert!(fake.clusters["kafka-app"].inside.topics.contains_key("orders"));
}

#[test]
fn a_refused_pool_holds_up_its_whole_cluster() {
    let mut fake = FakeCluster::new(0);
    let spec = json!({ "replicas": 1, "roles": ["broker"], "storage": { "type": "ephemeral" } });
    fake.apply(Kind::NodePool, check_cluster("mine", "a", spec.clone()));
    fake.apply(Kind::Kafka, kafka(1, json!({})));
    settle(&mut fake);
    let before = fake.clone();
    fake.apply(Kind::NodePool, check_cluster("mine", "b", spec));
    fake.apply(
        Kind::NodePool,
        check_cluster("mine", "b", json!({ "roles": ["brokers"] })),
    );
    settle(&mut fake);
    assert!(status_message(&fake, Kind::Kafka, "mine").contains("KafkaNodePool default/b: spec.roles[0]"));
    assert_eq!(made(&fake), made(&before));
}
