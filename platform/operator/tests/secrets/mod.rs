//! No password has to stand in an object: the operator's own login, and `${secrets:NAMESPACE/NAME:KEY}`.

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use klamm_operator::object::{Kind, ObjectId};
use klamm_operator::plan::Step;
use serde_json::{Value, json};

use crate::fake_cluster::FakeCluster;
use crate::rules::{change, get, running, status_message, text};
use crate::{check_cluster, connect, settle};

fn set_password(fake: &mut FakeCluster, password: &str) {
    let data = json!({ "password": BASE64.encode(password) });
    fake.apply(
        Kind::Secret,
        json!({ "metadata": { "name": "shop-db" }, "data": data }),
    );
    grant(fake, "shop-db", &json!("sink"));
}

fn grant(fake: &mut FakeCluster, secret: &str, connectors: &Value) {
    let metadata = json!({ "name": secret, "annotations": { "klamm/connectors": connectors } });
    fake.apply(Kind::Secret, json!({ "metadata": metadata }));
}

fn declare_connector(fake: &mut FakeCluster, value: &str) {
    let spec = json!({ "class": "C", "config": { "url": value } });
    fake.apply(Kind::Connector, check_cluster("mine", "sink", spec));
    settle(fake);
}

/// The file that a placeholder names, at the end of a value.
fn file_of(value: &str) -> &str {
    value.rsplit(':').next().unwrap().trim_end_matches('}')
}

/// Whether a password is in anything but a Secret.
fn is_shown(fake: &FakeCluster, password: &str) -> bool {
    let others = fake
        .objects
        .values()
        .filter(|object| object.id.kind != Kind::Secret);
    format!(
        "{:?}{:?}{:?}",
        Vec::from_iter(others),
        fake.connectors,
        fake.events
    )
    .contains(password)
}

#[test]
fn a_connector_gets_its_password_as_a_file_and_restarts_with_a_new_one() {
    for (workers, own, pods) in [
        (None, "mine-klamm-secrets", "mine-kafka"),
        (
            Some(connect(Value::Null)),
            "mine-klamm-connect-secrets",
            "mine-connect",
        ),
    ] {
        let mut fake = running(0, &json!({}));
        workers
            .into_iter()
            .for_each(|workers| fake.apply(Kind::Connect, workers));
        for password in ["hunter2", "hunter3"] {
            set_password(&mut fake, password);
            declare_connector(&mut fake, "${topic} app:${secrets:default/shop-db:password}");
            assert_eq!(status_message(&fake, Kind::Connector, "sink"), "");
            let url = &fake.connectors["sink"].config["url"];
            assert!(url.starts_with("${topic} app:${mounted:shop-db."), "{url}");
            assert_eq!(text(&fake, own, file_of(url)), password);
            assert!(!is_shown(&fake, password));
        }
        let pods = get(&fake, Kind::StatefulSet, pods);
        assert!(pods.generation() == 1 && pods.json.to_string().contains(own));
        fake.delete(&ObjectId::new(Kind::Connector, "default", "sink"));
        settle(&mut fake);
        assert!(
            !fake
                .objects
                .contains_key(&ObjectId::new(Kind::Secret, "default", own))
        );
    }
}

#[test]
fn a_copy_stays_for_as_long_as_a_connector_has_it_in_its_settings() {
    let mut fake = running(0, &json!({}));
    set_password(&mut fake, "hunter2");
    declare_connector(&mut fake, "${secrets:shop-db:password}");
    set_password(&mut fake, "hunter3");
    let mut copies = Vec::new();
    for _ in 0..5 {
        fake.hear(true);
        let plan = fake.plan("mine");
        copies.extend(plan.steps.iter().filter_map(|(_, step)| match step {
            Step::Apply(secret) => Some(secret.json["data"].as_object()?.len()),
            _ => None,
        }));
        fake.carry_out(plan, false);
    }
    assert_eq!(copies, [2, 1]);
    fake.delete(&ObjectId::new(Kind::Secret, "default", "shop-db"));
    settle(&mut fake);
    assert!(status_message(&fake, Kind::Connector, "sink").contains("there is no Secret default/shop-db"));
    let file = file_of(&fake.connectors["sink"].config["url"]);
    assert_eq!(text(&fake, "mine-klamm-secrets", file), "hunter3");
}

#[test]
fn a_connector_reads_no_secret_of_another_namespace_and_no_key_of_the_cluster() {
    let mut fake = running(0, &json!({}));
    set_password(&mut fake, "hunter2");
    let data = json!({ "AWS_SECRET_ACCESS_KEY": BASE64.encode("hunter3") });
    fake.apply(
        Kind::Secret,
        json!({ "metadata": { "name": "other-kafka-storage" }, "data": data }),
    );
    for (path, words) in [
        ("other/shop-db:password", "outside of the namespace default"),
        ("default/../shop-db:password", "is not the name of a Secret"),
        ("default/shop-db:user", "there is no text \"user\""),
        ("mine-cluster-ca:ca.key", "is not copied"),
        ("mine-kafka-brokers:*.pem", "is not copied"),
        ("mine-klamm-login:password", "is not copied"),
        ("other-kafka-storage:AWS_SECRET_ACCESS_KEY", "is not copied"),
    ] {
        declare_connector(&mut fake, &format!("${{secrets:{path}}}"));
        let message = status_message(&fake, Kind::Connector, "sink");
        assert!(
            message.starts_with("config: url: ") && message.contains(words),
            "{message}"
        );
        assert!(fake.connectors.is_empty(), "{path}");
    }
    grant(&mut fake, "mine-cluster-ca-cert", &json!("sink"));
    declare_connector(&mut fake, "${secrets:mine-cluster-ca-cert:*.crt}");
    assert_eq!(status_message(&fake, Kind::Connector, "sink"), "");
}

#[test]
fn the_provider_has_the_name_that_its_workers_declare() {
    let (mut fake, mut workers) = (running(0, &json!({})), connect(Value::Null));
    workers["spec"]["config"] = json!({
        "config.providers": "k8s,secrets",
        "config.providers.k8s.class": "io.strimzi.kafka.KubernetesSecretConfigProvider",
        "config.providers.secrets.class": "org.apache.kafka.common.config.provider.FileConfigProvider",
    });
    fake.apply(Kind::Connect, workers);
    set_password(&mut fake, "hunter2");
    declare_connector(&mut fake, "${secrets:file:key} ${k8s:default/shop-db:password}");
    let url = &fake.connectors["sink"].config["url"];
    assert!(url.starts_with("${secrets:file:key} ${mounted:"), "{url}");
}

#[test]
fn brokers_take_a_setting_from_a_secret_and_restart_when_it_changes() {
    let mut fake = running(0, &json!({}));
    let config = json!({ "klamm.http.users": "ops:${secrets:default/shop-db:password}" });
    change(&mut fake, &json!({ "kafka": { "config": config } }));
    assert!(status_message(&fake, Kind::Kafka, "mine").contains("klamm.http.users: there is no Secret"));
    for (password, generation) in [("hunter2", 2), ("hunter2", 2), ("hunter3", 3)] {
        set_password(&mut fake, password);
        settle(&mut fake);
        assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "");
        assert_eq!(
            get(&fake, Kind::StatefulSet, "mine-kafka").generation(),
            generation
        );
        let settings = get(&fake, Kind::ConfigMap, "mine-kafka-settings");
        let settings = settings.text("/data/mine-kafka-0.properties").unwrap();
        assert!(settings.contains("config.providers=klamm-login\n"), "{settings}");
        let users = settings
            .lines()
            .find(|line| line.starts_with("klamm.http.users=ops:${klamm-login:"));
        assert_eq!(text(&fake, "mine-klamm-login", file_of(users.unwrap())), password);
        assert!(!is_shown(&fake, password));
    }
    let monitor = &get(&fake, Kind::PodMonitor, "mine-kafka").json["spec"]["podMetricsEndpoints"][0];
    assert_eq!(monitor["basicAuth"]["password"]["name"], "mine-kafka-metrics");
}

#[test]
fn brokers_restart_with_a_new_login_of_the_operator() {
    let mut fake = running(0, &json!({}));
    let old = text(&fake, "mine-klamm-login", "password");
    assert!(!is_shown(&fake, &old));
    fake.delete(&ObjectId::new(Kind::Secret, "default", "mine-klamm-login"));
    settle(&mut fake);
    assert_ne!(text(&fake, "mine-klamm-login", "password"), old);
    assert_eq!(get(&fake, Kind::StatefulSet, "mine-kafka").generation(), 2);
}

#[test]
fn the_password_that_prometheus_had_is_replaced_at_the_upgrade() {
    let mut fake = running(0, &json!({}));
    let old = text(&fake, "mine-klamm-login", "password");
    fake.apply(
        Kind::Secret,
        json!({ "metadata": { "name": "mine-klamm-login" }, "data": { "metrics-password": null } }),
    );
    settle(&mut fake);
    assert_ne!(text(&fake, "mine-klamm-login", "password"), old);
    assert_eq!(
        text(&fake, "mine-kafka-metrics", "password"),
        text(&fake, "mine-klamm-login", "metrics-password")
    );
    assert_eq!(get(&fake, Kind::StatefulSet, "mine-kafka").generation(), 2);
}

fn has_copy(fake: &FakeCluster, password: &str) -> bool {
    let copies = fake
        .objects
        .get(&ObjectId::new(Kind::Secret, "default", "mine-klamm-secrets"));
    copies.is_some_and(|copies| copies.json["data"].to_string().contains(&BASE64.encode(password)))
}

#[test]
fn a_connector_reads_a_secret_only_while_that_names_it() {
    let mut fake = running(0, &json!({}));
    set_password(&mut fake, "hunter2");
    for (names, is_granted) in [
        (Value::Null, false),
        (json!("sinks"), false),
        (json!("a, sink"), true),
        (json!("a"), false),
        (json!("*"), true),
    ] {
        grant(&mut fake, "shop-db", &names);
        declare_connector(&mut fake, "${secrets:shop-db:password}");
        let message = status_message(&fake, Kind::Connector, "sink");
        assert_eq!(
            message.contains("add sink to the Secret's annotation klamm/connectors"),
            !is_granted,
            "{message}"
        );
        assert_eq!(has_copy(&fake, "hunter2"), is_granted, "{names}");
    }
    let spec = json!({ "class": "C", "config": fake.connectors["sink"].config });
    fake.apply(Kind::Connector, check_cluster("mine", "other", spec));
    settle(&mut fake);
    assert!(
        status_message(&fake, Kind::Connector, "other").contains("only the operator names a mounted file")
    );
    assert!(fake.connectors.keys().eq(["sink"]));
}

#[test]
fn a_connector_of_the_last_release_keeps_its_secrets_and_gets_no_others() {
    let mut fake = running(0, &json!({}));
    set_password(&mut fake, "hunter2");
    declare_connector(&mut fake, "${secrets:shop-db:password}");
    // As release 0.5.0 leaves them.
    grant(&mut fake, "shop-db", &Value::Null);
    let metadata = json!({ "name": "mine-klamm-secrets", "annotations": { "klamm/inherited-grants": null } });
    fake.apply(Kind::Secret, json!({ "metadata": metadata }));
    let spec = get(&fake, Kind::Connector, "sink").json["spec"].clone();
    fake.apply(Kind::Connector, check_cluster("mine", "late", spec));
    settle(&mut fake);
    fake.apply(
        Kind::Secret,
        json!({ "metadata": { "name": "shop-db" }, "data": { "password": BASE64.encode("hunter3") } }),
    );
    settle(&mut fake);
    assert_eq!(status_message(&fake, Kind::Connector, "sink"), "");
    assert!(has_copy(&fake, "hunter3"));
    assert!(
        get(&fake, Kind::Connector, "sink").json["status"]
            .to_string()
            .contains("SecretNotGranted")
    );
    assert!(status_message(&fake, Kind::Connector, "late").contains("is not granted"));
    declare_connector(&mut fake, "${secrets:carol:user.key}");
    assert!(status_message(&fake, Kind::Connector, "sink").contains("Secret default/carol is not granted"));
    assert!(has_copy(&fake, "hunter3"));
    for names in [json!("sink"), Value::Null] {
        grant(&mut fake, "shop-db", &names);
        declare_connector(&mut fake, "${secrets:shop-db:password}");
    }
    assert!(!has_copy(&fake, "hunter3"));
}

#[test]
fn a_connector_runs_in_brokers_with_acls_only_while_the_kafka_names_it() {
    let allow = |fake: &mut FakeCluster, names: &str| {
        let metadata = json!({ "name": "mine", "annotations": { "klamm/connectors": names } });
        fake.apply(Kind::Kafka, json!({ "metadata": metadata }));
        settle(fake);
    };
    let state = |fake: &FakeCluster| fake.connectors["sink"].status["connector"]["state"].clone();
    let mut fake = running(0, &json!({}));
    allow(&mut fake, "other");
    declare_connector(&mut fake, "first");
    let message = status_message(&fake, Kind::Connector, "sink");
    assert!(
        message.contains("add sink to the annotation klamm/connectors"),
        "{message}"
    );
    assert!(fake.connectors.is_empty());

    allow(&mut fake, "other, sink");
    assert_eq!(state(&fake), "RUNNING");
    allow(&mut fake, "other");
    declare_connector(&mut fake, "second");
    assert_eq!(state(&fake), "STOPPED");
    assert_eq!(fake.connectors["sink"].config["url"], "first");
    allow(&mut fake, "sink");
    assert_eq!(state(&fake), "RUNNING");

    allow(&mut fake, "");
    fake.apply(Kind::Connect, connect(Value::Null));
    settle(&mut fake);
    assert_eq!(status_message(&fake, Kind::Connector, "sink"), "");
}
