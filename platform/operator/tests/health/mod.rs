//! What the operator makes of the health of pods, and of the HTTP ports at which it reads that.

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use klamm_operator::object::{Kind, ObjectId};
use klamm_operator::plan::SyncState;
use klamm_security::tls::authority::{Authority, Validity};
use klamm_security::tls::store::read_certificates;
use serde_json::{Value, json};

use crate::fake_cluster::{FakeCluster, Fault};
use crate::rules::{change, get, running, status_message, text};
use crate::{check_cluster, connect, kafka, settle};

fn configured(config: &Value) -> FakeCluster {
    running(0, &json!({ "kafka": { "config": config } }))
}

/// The pods that the budget counts as unavailable, whatever their readiness.
fn disrupted(fake: &FakeCluster) -> Vec<&str> {
    let entries = get(fake, Kind::Budget, "mine-kafka").json["status"]["disruptedPods"].as_object();
    let entries = entries
        .into_iter()
        .flatten()
        .filter(|(_, since)| !since.is_null());
    entries.map(|(name, _)| &**name).collect()
}

fn container(fake: &FakeCluster) -> &Value {
    &get(fake, Kind::StatefulSet, "mine-kafka").json["spec"]["template"]["spec"]["containers"][0]
}

fn broker_settings(fake: &FakeCluster) -> &str {
    let files = &get(fake, Kind::ConfigMap, "mine-kafka-settings").json["data"];
    files["mine-kafka-1.properties"].as_str().unwrap()
}

fn has_port(fake: &FakeCluster, kind: Kind, name: &str, port: u16) -> bool {
    let spec = get(fake, kind, name).json["spec"].to_string();
    spec.contains(&format!("\"port\":{port}"))
}

#[test]
fn a_broker_that_is_ready_and_not_known_to_be_in_sync_holds_up_restarts() {
    for (state, words) in [
        (SyncState::Behind, "has replicas that are not in sync"),
        (SyncState::Unregistered, "is not in the cluster"),
        (
            SyncState::Unknown("refused".to_owned()),
            "cannot be asked: refused",
        ),
    ] {
        let mut fake = running(0, &json!({}));
        let uid = |fake: &FakeCluster, name| get(fake, Kind::Pod, name).json["metadata"]["uid"].clone();
        let before = ["mine-kafka-0", "mine-kafka-2"].map(|name| uid(&fake, name));
        fake.context.sync.insert("mine-kafka-0".to_owned(), state);
        fake.image = "klamm:next";
        settle(&mut fake);
        let reported = status_message(&fake, Kind::Kafka, "mine");
        assert!(
            reported.contains(&format!("pod mine-kafka-0 {words}")),
            "{reported}"
        );
        assert_eq!(uid(&fake, "mine-kafka-0"), before[0]);
        // The change may be what repairs it.
        fake.now_ms = 300_000;
        settle(&mut fake);
        assert_ne!(uid(&fake, "mine-kafka-0"), before[0]);
        assert_eq!(uid(&fake, "mine-kafka-2"), before[1]);
        fake.context.sync.clear();
        settle(&mut fake);
        assert_ne!(uid(&fake, "mine-kafka-2"), before[1]);
    }
}

#[test]
fn the_problems_of_the_cluster_are_warnings_that_do_not_change_with_each_figure() {
    let mut fake = running(0, &json!({}));
    let mut warnings = |now_ms, health: Result<Value, String>| {
        (fake.now_ms, fake.context.cluster_health) = (now_ms, Some(health));
        settle(&mut fake);
        assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "");
        let conditions = get(&fake, Kind::Kafka, "mine").json["status"]["conditions"].as_array();
        let warnings = conditions
            .unwrap()
            .iter()
            .filter(|each| each["type"] == "Warning")
            .filter(|each| each["reason"] != "NoAuthentication" && each["reason"] != "NotApplied");
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        Vec::from_iter(warnings.map(|each| text(&each["reason"]) + ": " + &text(&each["message"])))
    };
    let behind = |group: &str, records: u32| {
        let problem = format!("{group} is {records} behind.");
        Ok(json!({ "problems": [
            { "name": "KlammConsumersBehind", "problem": problem }, { "name": "KlammNamesHidden", "problem": "" },
        ] }))
    };
    assert_eq!(
        warnings(600_000, behind("g1", 7)),
        ["KlammConsumersBehind: g1 is 7 behind."]
    );
    assert_eq!(
        warnings(601_000, behind("g1", 8)),
        ["KlammConsumersBehind: g1 is 7 behind."]
    );
    assert_eq!(
        warnings(901_000, behind("g1", 9)),
        ["KlammConsumersBehind: g1 is 9 behind."]
    );
    assert_eq!(
        warnings(902_000, behind("g2", 9)),
        ["KlammConsumersBehind: g2 is 9 behind."]
    );
    let silent = json!({ "nodes": [{ "id": 1 }, { "id": 2, "error": "refused" }] });
    assert_eq!(
        warnings(903_000, Ok(silent)),
        ["ProblemsUnknown: The problems of broker 2 are missing: refused."]
    );
    assert!(warnings(904_000, Err("refused".to_owned()))[0].starts_with("ProblemsUnknown"));
    assert!(warnings(905_000, Ok(json!({ "problems": [] }))).is_empty());
}

#[test]
fn the_budget_counts_a_ready_broker_as_unavailable_for_as_long_as_it_is_behind() {
    let mut fake = running(0, &json!({}));
    fake.context
        .sync
        .insert("mine-kafka-1".to_owned(), SyncState::Behind);
    for minute in 1..4 {
        fake.now_ms = minute * 60_000;
        settle(&mut fake);
        assert_eq!(disrupted(&fake), ["mine-kafka-1"]);
        let since = get(&fake, Kind::Budget, "mine-kafka").text("/status/disruptedPods/mine-kafka-1");
        assert_eq!(since, Some(&*format!("1970-01-01T00:0{minute}:00Z")));
    }
    fake.context.sync.clear();
    settle(&mut fake);
    assert_eq!(
        disrupted(&fake),
        ["mine-kafka-1"],
        "an eviction may have written it"
    );
    fake.now_ms += 5_000;
    settle(&mut fake);
    assert_eq!(disrupted(&fake), [""; 0]);
}

#[test]
fn the_budget_counts_a_broker_that_cannot_be_asked_as_unavailable() {
    let mut fake = running(0, &json!({}));
    let state = SyncState::Unknown("timed out".to_owned());
    fake.context.sync.insert("mine-kafka-1".to_owned(), state);
    fake.now_ms = 60_000;
    settle(&mut fake);
    assert_eq!(disrupted(&fake), ["mine-kafka-1"]);
}

#[test]
fn a_status_quotes_the_health_of_a_pod() {
    let mut fake = running(0, &json!({}));
    fake.apply(Kind::Connect, connect(Value::Null));
    fake.faults.insert("mine-connect-1".to_owned(), Fault::Lags);
    fake.context
        .sync
        .insert("mine-kafka-2".to_owned(), SyncState::Behind);
    let health = [
        ("mine-connect-1", "no ACL"),
        ("mine-kafka-2", "The disk is full."),
    ];
    fake.context.health = health.map(|(pod, text)| (pod.to_owned(), text.to_owned())).into();
    settle(&mut fake);
    assert_eq!(
        status_message(&fake, Kind::Connect, "mine"),
        "2 of 3 pods of mine-connect are ready: pod mine-connect-1: no ACL"
    );
    assert_eq!(
        status_message(&fake, Kind::Kafka, "mine"),
        "pod mine-kafka-2 has replicas that are not in sync: The disk is full."
    );
}

#[test]
fn a_status_says_why_a_container_does_not_run() {
    let end =
        json!({ "terminated": { "exitCode": 2, "reason": "Error", "message": "starting\nno such key\n" } });
    let waiting = |reason| json!({ "waiting": { "reason": reason, "message": "for klamm" } });
    let pending = json!({ "type": "PodScheduled", "status": "False", "message": "too little memory" });
    for (status, words) in [
        (
            json!({ "conditions": [pending] }),
            "has no node: too little memory",
        ),
        (
            json!({ "containerStatuses": [{ "state": waiting("ErrImagePull") }] }),
            "cannot start (ErrImagePull): for klamm",
        ),
        (
            json!({ "containerStatuses": [{ "state": waiting("CrashLoopBackOff"), "lastState": end }] }),
            "has ended with status 2 (Error): no such key",
        ),
    ] {
        let mut fake = running(0, &json!({}));
        let pod = ObjectId::new(Kind::Pod, "default", "mine-kafka-1");
        fake.objects.get_mut(&pod).unwrap().json["status"] = status;
        let plan = fake.plan("mine");
        fake.carry_out(plan, false);
        let reported = status_message(&fake, Kind::Kafka, "mine");
        assert_eq!(reported, format!("pod mine-kafka-1 {words}"));
    }
}

#[test]
fn a_worker_or_a_bridge_that_is_ready_without_its_kafka_is_not_ready_in_the_status() {
    for (kind, pod) in [(Kind::Connect, "mine-connect-0"), (Kind::Bridge, "mine-bridge-0")] {
        let mut fake = running(0, &json!({}));
        fake.apply(kind, connect(Value::Null));
        fake.context
            .health
            .insert(pod.to_owned(), "wrong password".to_owned());
        settle(&mut fake);
        assert_eq!(
            status_message(&fake, kind, "mine"),
            format!("pod {pod}: wrong password")
        );
        fake.context.health.clear();
        settle(&mut fake);
        assert_eq!(status_message(&fake, kind, "mine"), "");
    }
}

fn event(kind: &str, reason: &str, second: u8) -> Value {
    json!({ "type": kind, "reason": reason, "message": "no such thing", "lastTimestamp": format!("1970-01-01T00:00:0{second}Z") })
}

/// The message of the `Kafka` after one round, in which Kubernetes does nothing.
fn message_with_events(fake: &mut FakeCluster, id: &ObjectId, events: &[Value]) -> String {
    fake.context.events = [(id.clone(), events.to_vec())].into();
    fake.hear(true);
    let plan = fake.plan("mine");
    fake.carry_out(plan, false);
    status_message(fake, Kind::Kafka, "mine").to_owned()
}

#[test]
fn a_status_quotes_the_event_of_a_pod_that_cannot_start_until_a_later_one_shows_progress() {
    let mut fake = running(0, &json!({}));
    let pod = ObjectId::new(Kind::Pod, "default", "mine-kafka-1");
    fake.objects.get_mut(&pod).unwrap().json["status"] = json!({ "phase": "Pending" });
    let failed = event("Warning", "FailedMount", 1);
    assert_eq!(
        message_with_events(
            &mut fake,
            &pod,
            &[failed.clone(), event("Normal", "Scheduled", 1)]
        ),
        "pod mine-kafka-1 cannot start (FailedMount): no such thing"
    );
    let message = message_with_events(&mut fake, &pod, &[event("Normal", "Pulling", 2), failed]);
    assert!(!message.contains("no such thing"), "{message}");
}

#[test]
fn a_status_says_why_a_pod_is_missing_and_then_advises_no_deletion() {
    let mut fake = running(0, &json!({}));
    fake.objects
        .remove(&ObjectId::new(Kind::Pod, "default", "mine-kafka-2"));
    let set = ObjectId::new(Kind::StatefulSet, "default", "mine-kafka");
    fake.objects.get_mut(&set).unwrap().json["status"]["readyReplicas"] = json!(2);
    let events = [event("Warning", "FailedCreate", 1)];
    assert_eq!(
        message_with_events(&mut fake, &set, &events),
        "2 of 3 pods of mine-kafka are ready: no such thing"
    );
    fake.objects.get_mut(&set).unwrap().json["status"]["updateRevision"] = json!("next");
    assert_eq!(
        message_with_events(&mut fake, &set, &events),
        "restarts wait until broker 2 has a pod: no such thing"
    );
}

#[test]
fn restarts_wait_while_the_brokers_can_spare_no_node() {
    let mut fake = running(0, &json!({}));
    let refusal = SyncState::NoneToSpare("voter 2 is behind".to_owned());
    fake.context.sync.insert("mine-kafka-0".to_owned(), refusal);
    let pod = ObjectId::new(Kind::Pod, "default", "mine-kafka-1");
    let annotations = &mut fake.objects.get_mut(&pod).unwrap().json["metadata"]["annotations"];
    annotations["strimzi.io/manual-rolling-update"] = json!("true");
    settle(&mut fake);
    let message = status_message(&fake, Kind::Kafka, "mine");
    assert!(
        message.starts_with("restarts wait, since voter 2 is behind"),
        "{message}"
    );
    assert_eq!(disrupted(&fake), ["mine-kafka-0"]);
    fake.context.sync.clear();
    settle(&mut fake);
    assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "");
}

#[test]
fn a_node_pool_is_ready_when_its_own_pods_are() {
    let mut fake = FakeCluster::new(0);
    fake.apply(Kind::Kafka, kafka(3, json!({})));
    for (name, replicas, roles) in [
        ("a", 3, json!(["controller", "broker"])),
        ("b", 1, json!(["broker"])),
    ] {
        let storage = json!({ "type": "persistent-claim", "size": "1Gi" });
        let spec = json!({ "replicas": replicas, "roles": roles, "storage": storage });
        fake.apply(Kind::NodePool, check_cluster("mine", name, spec));
    }
    fake.faults.insert("mine-a-1".to_owned(), Fault::Crashes);
    settle(&mut fake);
    assert_eq!(
        status_message(&fake, Kind::NodePool, "a"),
        "2 of 3 pods of mine-a are ready"
    );
    assert_eq!(status_message(&fake, Kind::NodePool, "b"), "");
    fake.faults.clear();
    settle(&mut fake);
    assert_eq!(status_message(&fake, Kind::NodePool, "a"), "");
}

#[test]
fn a_connector_says_why_connect_does_not_respond() {
    let mut fake = running(0, &json!({}));
    fake.faults = [0, 1, 2]
        .map(|id| (format!("mine-kafka-{id}"), Fault::Lags))
        .into();
    fake.context.connect_error = Some("it needs a login".to_owned());
    fake.apply(
        Kind::Connector,
        check_cluster("mine", "sink", json!({ "class": "C" })),
    );
    settle(&mut fake);
    assert!(status_message(&fake, Kind::Connector, "sink").ends_with(": it needs a login"));
}

#[test]
fn probes_services_and_the_monitor_follow_the_http_ports() {
    let config =
        json!({ "klamm.admin.listeners": "HTTPS://:9645", "klamm.connect.listeners": ["https://:8443"] });
    let mut fake = running(0, &json!({ "kafka": { "config": config }, "kafkaExporter": {} }));
    assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "");
    for probe in ["readinessProbe", "livenessProbe"] {
        assert_eq!(container(&fake)[probe]["httpGet"]["scheme"], "HTTPS");
    }
    let admin = json!({ "name": "admin", "containerPort": 9645, "protocol": "TCP" });
    assert!(container(&fake)["ports"].as_array().unwrap().contains(&admin));
    assert!(has_port(&fake, Kind::Service, "mine", 8443));
    assert!(has_port(
        &fake,
        Kind::NetworkPolicy,
        "mine-network-policy-kafka",
        9645
    ));
    for line in [
        "klamm.admin.listeners=https://:9645,https://:9404\n",
        "klamm.http.keystore.location=/etc/klamm/certificates/mine-kafka-1.pem\n",
    ] {
        assert!(broker_settings(&fake).contains(line), "{line}");
    }
    let scrape = |fake: &FakeCluster| {
        get(fake, Kind::PodMonitor, "mine-kafka").json["spec"]["podMetricsEndpoints"][0].clone()
    };
    let (scheme, tls) = (&scrape(&fake)["scheme"], &scrape(&fake)["tlsConfig"]);
    assert_eq!(scheme, "https");
    let trusted = text(&fake, tls["ca"]["secret"]["name"].as_str().unwrap(), "ca.crt");
    let certificate = text(&fake, "mine-kafka-brokers", "mine-kafka-1.pem");
    assert!(fake.verifies(&certificate, &trusted) && certificate.contains(&tls["serverName"].to_string()));

    let own = json!({ "klamm.http.keystore.location": "/mnt/own.pem" });
    change(&mut fake, &json!({ "kafka": { "config": own } }));
    assert!(broker_settings(&fake).contains("klamm.http.keystore.location=/mnt/own.pem\n"));
    assert_eq!(scrape(&fake)["tlsConfig"]["insecureSkipVerify"], true);
}

#[test]
fn the_monitor_trusts_the_certificate_that_the_user_mounts_from_a_secret() {
    let validity = Validity { now_ms: 0, days: 1 };
    let authority = Authority::new("shop", validity).unwrap();
    let issued = authority
        .issue("http", &["*.example.com".to_owned()], validity)
        .unwrap();
    let store = format!("{}{}", issued.key.reveal(), issued.certificate);
    let mut fake = running(0, &json!({}));
    let data = json!({ "tls-combined.pem": BASE64.encode(&store) });
    fake.apply(
        Kind::Secret,
        json!({ "metadata": { "name": "shop-tls" }, "data": data }),
    );
    let config = json!({ "klamm.admin.listeners": "https://:9644", "klamm.http.keystore.location": "/mnt/tls/tls-combined.pem" });
    let template = json!({
        "pod": { "volumes": [{ "name": "own", "secret": { "secretName": "shop-tls" } }] },
        "kafkaContainer": { "volumeMounts": [{ "name": "own", "mountPath": "/mnt/tls" }] },
    });
    change(
        &mut fake,
        &json!({ "kafka": { "config": config, "template": template } }),
    );
    let tls = &get(&fake, Kind::PodMonitor, "mine-kafka").json["spec"]["podMetricsEndpoints"][0]["tlsConfig"];
    let secret = json!({ "name": "mine-kafka-metrics", "key": "ca.crt" });
    assert_eq!(
        *tls,
        json!({ "ca": { "secret": secret }, "serverName": "klamm.example.com" })
    );
    let trusted = text(&fake, "mine-kafka-metrics", "ca.crt");
    let certificates = |pem: &str| read_certificates(pem.as_bytes(), None).unwrap();
    assert_eq!(certificates(&trusted), certificates(&issued.certificate));
    assert!(!trusted.contains("PRIVATE"), "{trusted}");
}

#[test]
fn the_http_ports_without_a_setting_have_tls_if_all_listeners_have() {
    let mut fake = configured(&json!({ "klamm.sql.listeners": "http://:8088", "klamm.proxy.listeners": "" }));
    assert!(!broker_settings(&fake).contains("https"));
    let listeners = json!([{ "name": "tls", "port": 9093, "type": "internal", "tls": true, "authentication": { "type": "scram-sha-512" } }]);
    change(&mut fake, &json!({ "kafka": { "listeners": listeners } }));
    for line in [
        "klamm.registry.listeners=https://:8081\n",
        "klamm.connect.listeners=https://:8083\n",
        "klamm.table.listeners=https://:8181\n",
        "klamm.sql.listeners=http://:8088\n",
        "klamm.proxy.listeners=\n",
        "klamm.http.keystore.location=/etc/klamm/certificates/mine-kafka-1.pem\n",
    ] {
        assert!(broker_settings(&fake).contains(line), "{line}");
    }
    assert_eq!(container(&fake)["readinessProbe"]["httpGet"]["scheme"], "HTTP");
}

#[test]
fn the_policy_admits_the_old_admin_port_until_all_brokers_have_restarted() {
    let mut fake = running(0, &json!({}));
    let spec = json!({ "containers": [{ "ports": [{ "name": "admin", "containerPort": 9644 }] }] });
    fake.apply(
        Kind::Pod,
        json!({ "metadata": { "name": "mine-kafka-0" }, "spec": spec }),
    );
    fake.context
        .sync
        .insert("mine-kafka-1".to_owned(), SyncState::Behind);
    change(
        &mut fake,
        &json!({ "kafka": { "config": { "klamm.admin.listeners": "http://:9645" } } }),
    );
    let admitted = |fake: &FakeCluster| {
        [9644, 9645].map(|port| has_port(fake, Kind::NetworkPolicy, "mine-network-policy-kafka", port))
    };
    assert_eq!(admitted(&fake), [true; 2]);
    fake.context.sync.clear();
    settle(&mut fake);
    assert_eq!(admitted(&fake), [false, true]);
}

#[test]
fn an_admin_port_that_the_kubelet_cannot_probe_is_refused() {
    let with_truststore = |listeners| json!({ "klamm.admin.listeners": listeners, "klamm.http.truststore.location": "/mnt/ca" });
    for listeners in ["", "http://localhost:9644", "https://:9644", "9644"] {
        let fake = configured(&with_truststore(listeners));
        assert!(status_message(&fake, Kind::Kafka, "mine").contains("klamm.admin.listeners"));
        assert_eq!(fake.pods("mine"), [0; 0]);
    }
    let fake = configured(&with_truststore("https://:9644,http://:9645"));
    assert_eq!(container(&fake)["readinessProbe"]["httpGet"]["scheme"], "HTTP");
}

#[test]
fn the_proxy_and_the_catalog_are_in_the_service_and_pass_the_policy_on_request() {
    let mut fake = running(0, &json!({}));
    let admitted = |fake: &FakeCluster| {
        [8082, 8181].map(|port| has_port(fake, Kind::NetworkPolicy, "mine-network-policy-kafka", port))
    };
    assert_eq!(
        [8082, 8181].map(|port| has_port(&fake, Kind::Service, "mine", port)),
        [true; 2]
    );
    assert_eq!(admitted(&fake), [false; 2]);
    for (names, expected) in [("catalog", [false, true]), ("proxy, catalog", [true; 2])] {
        let metadata = json!({ "name": "mine", "annotations": { "klamm/open-ports": names } });
        fake.apply(Kind::Kafka, json!({ "metadata": metadata }));
        settle(&mut fake);
        assert_eq!(admitted(&fake), expected);
    }
    let metadata = json!({ "name": "mine", "annotations": { "klamm/open-ports": "rest" } });
    fake.apply(Kind::Kafka, json!({ "metadata": metadata }));
    settle(&mut fake);
    assert!(status_message(&fake, Kind::Kafka, "mine").contains("rest is neither"));
}

#[test]
fn a_listener_keeps_a_name_or_a_port_of_the_proxy_or_the_catalog() {
    let listeners = json!([
        { "name": "proxy", "port": 9092, "type": "internal", "tls": false },
        { "name": "other", "port": 8181, "type": "internal", "tls": false },
    ]);
    let fake = running(0, &json!({ "kafka": { "listeners": listeners } }));
    assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "");
    let ports = container(&fake)["ports"].to_string();
    assert!(!ports.contains("8082") && !ports.contains("catalog"), "{ports}");
}
