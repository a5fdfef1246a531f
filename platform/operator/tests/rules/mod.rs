//! Rules for single changes: renewals, addresses, pools and Connect.

use klamm_operator::object::{Kind, Object, ObjectId};
use klamm_operator::plan::{Change, Step};
use klamm_operator::secrets::DAY_MS;
use serde_json::{Value, json};

use crate::fake_cluster::FakeCluster;
use crate::{check_cluster, connect, hikube, kafka, settle};

pub(crate) fn get<'a>(fake: &'a FakeCluster, kind: Kind, name: &str) -> &'a Object {
    &fake.objects[&ObjectId::new(kind, "default", name)]
}

/// Why an object is not ready; empty if it is.
pub(crate) fn status_message<'a>(fake: &'a FakeCluster, kind: Kind, name: &str) -> &'a str {
    let ready = get(fake, kind, name).readiness();
    match ready["status"] == "True" {
        true => "",
        false => ready["message"].as_str().unwrap(),
    }
}

pub(crate) fn text(fake: &FakeCluster, secret: &str, name: &str) -> String {
    get(fake, Kind::Secret, secret).secret(name).unwrap()
}

pub(crate) fn change(fake: &mut FakeCluster, spec: &Value) {
    fake.apply(
        Kind::Kafka,
        json!({ "metadata": { "name": "mine" }, "spec": spec }),
    );
    settle(fake);
}

/// A cluster with these further fields, and a user with a certificate.
pub(crate) fn running(seed: u64, spec: &Value) -> FakeCluster {
    let mut fake = FakeCluster::new(seed);
    fake.apply(Kind::Kafka, kafka(3, json!({})));
    fake.apply(
        Kind::User,
        check_cluster("mine", "carol", json!({ "authentication": { "type": "tls" } })),
    );
    change(&mut fake, spec);
    fake
}

/// The certificates of a broker and of a user, each with what its peer trusts.
fn handshakes(fake: &FakeCluster) -> [(String, String); 3] {
    let broker_policy = |name| text(fake, "mine-kafka-brokers", name);
    [
        (
            broker_policy("mine-kafka-0.pem"),
            text(fake, "mine-cluster-ca-cert", "ca.crt"),
        ),
        (broker_policy("mine-kafka-0.pem"), broker_policy("cluster-ca.crt")),
        (text(fake, "carol", "user.crt"), broker_policy("clients-ca.crt")),
    ]
}

#[test]
fn files_from_before_a_step_of_a_renewal_work_with_those_from_after_it() {
    for (seed, policy) in [(0, "renew-certificate"), (1, "replace-key"), (2, "replace-key")] {
        let ca = json!({ "validityDays": 12, "renewalDays": 6, "certificateExpirationPolicy": policy });
        let mut fake = running(seed, &json!({ "clusterCa": ca, "clientsCa": ca }));
        let key = text(&fake, "mine-cluster-ca", "ca.key");
        for day in 1..=17 {
            let yesterday = handshakes(&fake);
            fake.now_ms = day * DAY_MS;
            for _ in 0..4 {
                fake.hear(false);
                let plan = fake.plan("mine");
                fake.carry_out(plan, true);
            }
            settle(&mut fake);
            for (old, new) in yesterday.iter().zip(&handshakes(&fake)) {
                for (shown, trusted) in [(&old.0, &new.1), (&new.0, &old.1), (&new.0, &new.1)] {
                    assert!(
                        fake.verifies(shown, trusted),
                        "seed {seed}, day {day}: {shown} by {trusted}"
                    );
                }
            }
        }
        let trusted = text(&fake, "mine-cluster-ca-cert", "ca.crt");
        assert_eq!(trusted.lines().count(), 1, "seed {seed}");
        assert_eq!(
            trusted.contains(&key),
            policy == "renew-certificate",
            "seed {seed}"
        );
        assert_eq!(
            get(&fake, Kind::StatefulSet, "mine-kafka").generation(),
            1,
            "seed {seed}"
        );
    }
}

#[test]
fn an_annotation_renews_an_authority_and_is_removed() {
    for (secret, annotation, certificates) in [
        ("mine-cluster-ca-cert", "strimzi.io/force-renew", 1),
        ("mine-cluster-ca", "strimzi.io/force-replace", 2),
    ] {
        let mut fake = running(0, &json!({}));
        let before = text(&fake, "mine-cluster-ca-cert", "ca.crt");
        fake.now_ms = 1;
        fake.apply(
            Kind::Secret,
            json!({ "metadata": { "name": secret, "annotations": { annotation: "true" } } }),
        );
        settle(&mut fake);
        let after = text(&fake, "mine-cluster-ca-cert", "ca.crt");
        assert!(
            after != before && after.lines().count() == certificates,
            "{after}"
        );
        assert_eq!(get(&fake, Kind::Secret, secret).annotation(annotation), None);
    }
}

#[test]
fn a_policy_that_would_renew_for_ever_is_refused() {
    let fake = running(0, &json!({ "clusterCa": { "validityDays": 30 } }));
    let reported = get(&fake, Kind::Kafka, "mine").readiness().to_string();
    assert!(reported.contains("less than validityDays"), "{reported}");
}

#[test]
fn brokers_restart_with_a_new_address_only_after_their_files_have_it() {
    let mut fake = running(0, &json!({}));
    let status = json!({ "loadBalancer": { "ingress": [{ "ip": "2001:db8::1" }] } });
    fake.apply(
        Kind::Service,
        json!({ "metadata": { "name": "mine-kafka-1" }, "status": status }),
    );
    fake.hear(true);
    let restarts =
        |(_, step): &(ObjectId, Step)| matches!(step, Step::Apply(made) if made.id.kind == Kind::StatefulSet);
    assert!(!fake.plan("mine").steps.iter().any(restarts));
    settle(&mut fake);
    let settings = get(&fake, Kind::ConfigMap, "mine-kafka-settings");
    assert!(
        settings
            .text("/data/mine-kafka-1.properties")
            .unwrap()
            .contains("EXTERNAL://[2001:db8::1]:9094")
    );
    assert!(text(&fake, "mine-kafka-brokers", "mine-kafka-1.pem").contains("2001:db8::1"));
    assert_eq!(get(&fake, Kind::StatefulSet, "mine-kafka").generation(), 2);
}

#[test]
fn peers_of_a_listener_close_the_http_ports_to_others_too() {
    let peers = json!([{ "podSelector": { "matchLabels": { "app": "shop" } } }]);
    let listener = json!({ "name": "plain", "port": 9092, "type": "internal", "tls": false, "networkPolicyPeers": peers });
    let fake = running(0, &json!({ "kafka": { "listeners": [listener] } }));
    let rules = &get(&fake, Kind::NetworkPolicy, "mine-network-policy-kafka").json["spec"]["ingress"];
    assert!(
        rules
            .as_array()
            .unwrap()
            .iter()
            .all(|rule| rule["from"].is_array())
    );
    assert_eq!(
        rules[2],
        json!({ "ports": [{ "port": 9092, "protocol": "TCP" }], "from": peers })
    );
}

#[test]
fn a_new_pool_gets_free_ids_and_goes_only_once_it_is_empty() {
    let declare = |fake: &mut FakeCluster, name: &str, replicas: i32| {
        let storage = match name {
            "kafka" => json!({ "type": "persistent-claim", "size": "1Gi" }),
            _ => json!({ "type": "ephemeral" }),
        };
        let spec = json!({ "replicas": replicas, "roles": ["broker"], "storage": storage });
        fake.apply(Kind::NodePool, check_cluster("mine", name, spec));
        settle(fake);
    };
    let delete = |fake: &mut FakeCluster| {
        fake.delete(&ObjectId::new(Kind::NodePool, "default", "extra"));
        settle(fake);
    };
    let mut fake = running(0, &json!({}));
    declare(&mut fake, "kafka", 3);
    declare(&mut fake, "extra", 1);
    assert_eq!(
        get(&fake, Kind::NodePool, "extra").json["status"]["nodeIds"],
        json!([100])
    );
    delete(&mut fake);
    assert_eq!(get(&fake, Kind::Kafka, "mine").readiness()["reason"], "NotServed");
    assert!(
        get(&fake, Kind::ConfigMap, "mine-kafka-settings")
            .text("/data/mine-extra-100.properties")
            .is_some()
    );
    declare(&mut fake, "extra", 0);
    delete(&mut fake);
    assert!(fake.objects.keys().all(|id| !id.name.contains("extra")));
}

fn scale(fake: &mut FakeCluster, replicas: i32) {
    change(fake, &json!({ "kafka": { "replicas": replicas } }));
}

#[test]
fn a_broker_is_drained_and_emptied_before_its_pod_goes_and_unregistered_afterwards() {
    let mut fake = running(0, &json!({ "kafka": { "replicas": 4 } }));
    fake.create_topic("t", 3);
    fake.apply(Kind::Kafka, kafka(3, json!({})));
    let mut seen = Vec::new();
    for _ in 0..20 {
        fake.hear(true);
        let plan = fake.plan("mine");
        seen.extend(plan.steps.iter().filter_map(|(_, step)| match step {
            Step::Change(Change::Drain(3)) => Some("drain"),
            Step::Change(Change::Move { .. }) => Some("move"),
            Step::Apply(made) if made.id.kind == Kind::StatefulSet => Some("stop"),
            Step::Change(Change::Unregister(3)) => Some("unregister"),
            _ => None,
        }));
        fake.carry_out(plan, false);
        fake.control();
    }
    assert_eq!(seen, ["drain", "move", "stop", "unregister"]);
}

#[test]
fn a_broker_stays_if_a_topic_would_lose_a_replica_and_is_no_longer_drained_once_it_is_declared_again() {
    let mut fake = running(0, &json!({ "kafka": { "replicas": 4 } }));
    fake.create_topic("wide", 4);
    scale(&mut fake, 3);
    let reported = get(&fake, Kind::Kafka, "mine").readiness().to_string();
    assert!(
        reported.contains("broker 3 cannot leave yet: wide-0 needs 4 brokers"),
        "{reported}"
    );
    assert_eq!(fake.pods("mine"), [0, 1, 2, 3]);
    scale(&mut fake, 4);
    assert!(fake.clusters["mine"].inside.placement.drained.is_empty());
    scale(&mut fake, 3);
    fake.apply(
        Kind::Topic,
        check_cluster("mine", "wide", json!({ "replicas": 3 })),
    );
    settle(&mut fake);
    assert_eq!(fake.pods("mine"), [0, 1, 2]);
}

#[test]
fn a_removed_broker_that_is_declared_again_for_a_moment_is_still_unregistered() {
    let mut fake = running(0, &json!({ "kafka": { "replicas": 4 } }));
    let round = |fake: &mut FakeCluster, replicas| {
        fake.apply(Kind::Kafka, kafka(replicas, json!({})));
        fake.hear(true);
        let plan = fake.plan("mine");
        fake.carry_out(plan, false);
    };
    (0..5).for_each(|_| round(&mut fake, 3));
    assert_eq!(fake.pods("mine"), [0, 1, 2]);
    round(&mut fake, 4);
    scale(&mut fake, 3);
    assert!(fake.clusters["mine"].registered.iter().eq(&[0, 1, 2]));
}

#[test]
fn an_outdated_stateful_set_removes_no_broker() {
    let mut fake = running(0, &json!({}));
    fake.image = "klamm:next";
    let late = fake.plan("mine");
    scale(&mut fake, 4);
    fake.carry_out(late, false);
    assert_eq!(fake.pods("mine"), [0, 1, 2, 3]);
}

#[test]
fn a_single_broker_restarts_as_one_of_three_voters_before_the_others_start() {
    let mut fake = FakeCluster::new(0);
    fake.apply(Kind::Kafka, kafka(1, json!({})));
    settle(&mut fake);
    fake.apply(Kind::Kafka, kafka(3, json!({})));
    let mut seen = Vec::new();
    for _ in 0..10 {
        fake.control();
        fake.hear(true);
        let plan = fake.plan("mine");
        fake.carry_out(plan, false);
        let voters = get(&fake, Kind::StatefulSet, "mine-kafka").annotation("klamm/voters");
        seen.push(format!("{} of {}", fake.pods("mine").len(), voters.unwrap()));
    }
    seen.dedup();
    assert_eq!(seen, ["1 of 0", "1 of 0,1,2", "3 of 0,1,2"]);
}

#[test]
fn a_load_balancer_without_a_login_is_told_in_the_status_and_in_one_event() {
    let mut fake = FakeCluster::new(0);
    for external in [true, false] {
        let mut requested = hikube(json!([]));
        requested["spec"]["external"] = json!(external);
        fake.apply(Kind::HikubeKafka, requested);
        settle(&mut fake);
        let first = &get(&fake, Kind::HikubeKafka, "app").json["status"]["conditions"][0];
        assert_eq!(first["reason"] == "NoAuthentication", external, "{first}");
    }
    let mut reported = fake
        .events
        .iter()
        .filter(|event| event["involvedObject"]["name"] == "app" && event["type"] == "Warning");
    assert_eq!(
        reported.next().unwrap()["message"],
        "listener external asks for no login: any client that reaches its load balancers can read, write and delete every topic"
    );
    assert_eq!(reported.next(), None);
}

#[test]
fn each_condition_has_its_event_although_no_status_is_written_in_between() {
    let mut fake = running(0, &json!({}));
    let login = json!({ "secretName": "carol", "certificate": "user.crt", "key": "user.key" });
    fake.apply(
        Kind::Connect,
        connect(json!({ "type": "tls", "certificateAndKey": login })),
    );
    for _ in 0..10 {
        fake.control();
        fake.hear(true);
        let mut plan = fake.plan("mine");
        plan.steps.retain(|(_, step)| !matches!(step, Step::Status(_)));
        fake.carry_out(plan, false);
    }
    let events = fake.events.iter();
    let events = events.filter(|event| event["involvedObject"]["kind"] == "KafkaConnect");
    let mut reasons = Vec::from_iter(events.map(|event| &event["reason"]));
    reasons.dedup();
    assert_eq!(reasons, ["Creating", "Ready"]);
}

#[test]
fn workers_restart_when_a_secret_that_they_use_changes() {
    let mut fake = running(0, &json!({}));
    let login = json!({ "secretName": "carol", "certificate": "user.crt", "key": "user.key" });
    fake.apply(
        Kind::Connect,
        connect(json!({ "type": "tls", "certificateAndKey": login })),
    );
    settle(&mut fake);
    fake.now_ms = 350 * DAY_MS;
    settle(&mut fake);
    assert!(
        text(&fake, "mine-connect-client", "client.properties").contains(&text(&fake, "carol", "user.key"))
    );
    assert_eq!(get(&fake, Kind::StatefulSet, "mine-connect").generation(), 2);
}

#[test]
fn brokers_restart_when_the_secret_of_their_bucket_changes_and_not_when_it_is_unreadable() {
    let mut fake = running(0, &json!({}));
    // The generation of the brokers' pods, how many variables they take from the Secret, and whether there is a warning.
    let settled = |fake: &mut FakeCluster| {
        settle(fake);
        assert_eq!(status_message(fake, Kind::Kafka, "mine"), "");
        let pods = get(fake, Kind::StatefulSet, "mine-kafka");
        let variables = pods.json["spec"]
            .to_string()
            .matches("mine-kafka-storage")
            .count();
        let status = get(fake, Kind::Kafka, "mine").json["status"].to_string();
        (pods.generation(), variables, status.contains("StorageSecret"))
    };
    assert_eq!(settled(&mut fake), (1, 0, false));
    for (name, value, expected) in [
        ("KAFKA_KLAMM_STORAGE_URL", "dXJs", (2, 1, false)),
        ("AWS_SECRET_ACCESS_KEY", "b2xk", (3, 2, false)),
        ("AWS_SECRET_ACCESS_KEY", "b2xk", (3, 2, false)),
        ("AWS_SECRET_ACCESS_KEY", "bmV3", (4, 2, false)),
        (
            "KAFKA_KLAMM_STORAGE_INSTANCE_CREDENTIALS",
            "dHJ1ZQ==",
            (4, 2, true),
        ),
        ("KAFKA_SUPER_USERS", "YWxs", (4, 2, true)),
        ("KLAMM_TAKE_OVER", "dHJ1ZQ==", (4, 2, true)),
        ("KLAMM_RESTORE", "dXJs", (5, 3, true)),
    ] {
        let secret = json!({ "metadata": { "name": "mine-kafka-storage" }, "data": { name: value } });
        fake.apply(Kind::Secret, secret);
        assert_eq!(settled(&mut fake), expected, "{name}");
    }
    fake.delete(&ObjectId::new(Kind::Secret, "default", "mine-kafka-storage"));
    assert_eq!(settled(&mut fake), (5, 3, true));
}

#[test]
fn workers_get_no_files_of_a_kubernetes_node() {
    let (mut fake, mut requested) = (running(0, &json!({})), connect(Value::Null));
    requested["spec"]["template"]["pod"]["volumes"] =
        json!([{ "name": "root", "hostPath": { "path": "/" } }]);
    fake.apply(Kind::Connect, requested);
    settle(&mut fake);
    assert!(
        get(&fake, Kind::Connect, "mine")
            .readiness()
            .to_string()
            .contains("only secret and configMap")
    );
}

#[test]
fn a_connector_gets_its_class_and_its_settings_as_text() {
    let mut fake = running(0, &json!({}));
    for (name, class) in [
        ("mysql", "io.debezium.connector.mysql.MySqlConnector"),
        (
            "search",
            "io.aiven.kafka.connect.opensearch.OpenSearchSinkConnector",
        ),
    ] {
        let spec = json!({ "class": class, "config": { "max.batch.size": 100 } });
        fake.apply(Kind::Connector, check_cluster("mine", name, spec));
        settle(&mut fake);
        let config = &fake.connectors[name].config;
        assert_eq!(
            (&*config["connector.class"], &*config["max.batch.size"]),
            (class, "100")
        );
        assert_eq!(status_message(&fake, Kind::Connector, name), "");
    }
}

#[test]
fn a_connector_with_a_failed_task_can_be_stopped() {
    let mut fake = running(0, &json!({}));
    fake.apply(
        Kind::Connector,
        check_cluster("mine", "sink", json!({ "class": "C" })),
    );
    settle(&mut fake);
    fake.connectors.get_mut("sink").unwrap().status["tasks"] = json!([{ "state": "FAILED" }]);
    fake.apply(
        Kind::Connector,
        check_cluster("mine", "sink", json!({ "state": "stopped" })),
    );
    settle(&mut fake);
    assert_eq!(fake.connectors["sink"].status["connector"]["state"], "STOPPED");
}

#[test]
fn a_disk_grows_and_never_shrinks() {
    let (mut fake, name) = (running(0, &json!({})), "data-0-mine-kafka-0");
    fake.apply(
        Kind::Claim,
        check_cluster(
            "mine",
            name,
            json!({ "resources": { "requests": { "storage": "1Gi" } } }),
        ),
    );
    for size in ["5Gi", "2Gi"] {
        change(&mut fake, &json!({ "kafka": { "storage": { "size": size } } }));
        assert_eq!(
            get(&fake, Kind::Claim, name).text("/spec/resources/requests/storage"),
            Some("5Gi")
        );
    }
}

#[test]
fn a_cluster_is_not_ready_until_its_pods_run_a_new_image() {
    let mut fake = running(0, &json!({}));
    fake.image = "klamm:next";
    let plan = fake.plan("mine");
    fake.carry_out(plan, false);
    assert_eq!(get(&fake, Kind::Kafka, "mine").readiness()["status"], "False");
    settle(&mut fake);
    assert_eq!(
        get(&fake, Kind::StatefulSet, "mine-kafka").text("/spec/template/spec/containers/0/image"),
        Some("klamm:next")
    );
    assert_eq!(get(&fake, Kind::Kafka, "mine").readiness()["status"], "True");
}

#[test]
fn brokers_that_run_connect_with_its_default_topics_keep_them() {
    let mut fake = running(0, &json!({}));
    let has = |fake: &FakeCluster, name: &str| {
        get(fake, Kind::StatefulSet, "mine-kafka")
            .json
            .to_string()
            .contains(name)
    };
    assert!(has(&fake, "klamm-connect-offsets"));
    let template = json!({ "spec": { "containers": [{ "name": "kafka", "env": [] }] } });
    fake.apply(
        Kind::StatefulSet,
        json!({ "metadata": { "name": "mine-kafka" }, "spec": { "template": template } }),
    );
    fake.hear(true);
    settle(&mut fake);
    assert!(has(&fake, "POD_NAME") && !has(&fake, "klamm-connect-offsets"));
}

/// A user of the cluster `mine` who may read a topic.
fn reader(login: &str) -> Value {
    let rule = json!({ "resource": { "type": "topic", "name": "a" }, "operations": ["Read"] });
    let spec =
        json!({ "authentication": { "type": login }, "authorization": { "type": "simple", "acls": [rule] } });
    check_cluster("mine", "alice", spec)
}

#[test]
fn a_user_whose_label_changes_leaves_its_old_cluster() {
    for (seed, label) in (0..6).zip([json!("kafka-app"), Value::Null].into_iter().cycle()) {
        let mut fake = running(seed, &json!({}));
        fake.apply(Kind::HikubeKafka, hikube(json!([])));
        fake.apply(Kind::User, reader("scram-sha-512"));
        settle(&mut fake);
        let knows = |fake: &FakeCluster| {
            ["mine", "kafka-app"].map(|name| fake.clusters[name].inside.passwords.contains_key("alice"))
        };
        assert_eq!(knows(&fake), [true, false]);
        let moved = json!({ "metadata": { "name": "alice", "labels": { "strimzi.io/cluster": label } } });
        fake.apply(Kind::User, moved);
        for cluster in ["mine", "kafka-app"].repeat(6) {
            fake.hear(false);
            let plan = fake.plan(cluster);
            fake.carry_out(plan, true);
        }
        settle(&mut fake);
        assert_eq!(knows(&fake), [false, !label.is_null()], "seed {seed}");
        assert!(fake.clusters["mine"].inside.acls.is_empty(), "seed {seed}");
        let id = ObjectId::new(Kind::User, "default", "alice");
        fake.delete(&id);
        settle(&mut fake);
        assert!(
            knows(&fake) == [false; 2] && !fake.objects.contains_key(&id),
            "seed {seed}"
        );
    }
}

#[test]
fn a_user_with_another_kind_of_login_keeps_no_rule_of_the_old_one() {
    let mut fake = running(0, &json!({}));
    for (login, principal) in [("tls-external", "User:CN=alice"), ("scram-sha-512", "User:alice")] {
        fake.apply(Kind::User, reader(login));
        settle(&mut fake);
        let acls = fake.clusters["mine"].inside.acls.iter();
        assert_eq!(Vec::from_iter(acls.map(|acl| &*acl.principal)), [principal]);
    }
}
