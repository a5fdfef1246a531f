//! The operator changes only what an object declares or has declared.

use klamm_operator::object::{Kind, ObjectId};
use klamm_security::acl::Permission;
use serde_json::{Value, json};

use crate::fake_cluster::FakeCluster;
use crate::rules::{change, get, running, status_message};
use crate::{check_cluster, settle};

const SOURCE: &str = "klamm.mirror.source";

fn declare(fake: &mut FakeCluster, kind: Kind, name: &str, spec: Value) {
    fake.apply(kind, check_cluster("mine", name, spec));
    settle(fake);
}

/// A client sets this in the topic `orders`.
fn set(fake: &mut FakeCluster, name: &str, value: &str) {
    let topics = &mut fake.clusters.get_mut("mine").unwrap().inside.topics;
    let config = &mut topics.get_mut("orders").unwrap().config;
    config.insert(name.to_owned(), value.to_owned());
}

fn settings(fake: &FakeCluster) -> Value {
    json!(fake.clusters["mine"].inside.topics["orders"].config)
}

/// Removes the annotation that an object of release 0.4.0 lacks.
fn as_of_older_release(fake: &mut FakeCluster, kind: Kind, name: &str) {
    let metadata = json!({ "name": name, "annotations": { "klamm/declared": null } });
    fake.apply(kind, json!({ "metadata": metadata }));
}

#[test]
fn a_topic_loses_only_the_settings_that_its_object_has_declared() {
    for seed in 0..2 {
        let mut fake = running(seed, &json!({}));
        fake.create_topic("orders", 3);
        set(&mut fake, "klamm.table", "append");
        let config = json!({ "retention.ms": 1, "segment.ms": 2 });
        fake.apply(
            Kind::Topic,
            check_cluster("mine", "orders", json!({ "config": config })),
        );
        for _ in 0..8 {
            fake.hear(false);
            let plan = fake.plan("mine");
            fake.carry_out(plan, true);
        }
        set(&mut fake, "retention.ms", "7");
        declare(
            &mut fake,
            Kind::Topic,
            "orders",
            json!({ "config": { "segment.ms": null } }),
        );
        let expected = json!({ "klamm.table": "append", "retention.ms": "1" });
        assert_eq!(settings(&fake), expected, "seed {seed}");
        // Once it is gone, the setting is free for others.
        set(&mut fake, "segment.ms", "9");
        settle(&mut fake);
        assert_eq!(settings(&fake)["segment.ms"], "9", "seed {seed}");
    }
}

#[test]
fn a_setting_that_is_dropped_during_an_upgrade_is_unset_and_one_of_klamm_stays() {
    let mut fake = running(0, &json!({}));
    declare(
        &mut fake,
        Kind::Topic,
        "orders",
        json!({ "config": { "segment.ms": 2 } }),
    );
    as_of_older_release(&mut fake, Kind::Topic, "orders");
    set(&mut fake, "klamm.mirror.rewind", "1:5");
    declare(
        &mut fake,
        Kind::Topic,
        "orders",
        json!({ "config": { "segment.ms": null } }),
    );
    assert_eq!(settings(&fake), json!({ "klamm.mirror.rewind": "1:5" }));
    declare(
        &mut fake,
        Kind::Topic,
        "orders",
        json!({ "config": { SOURCE: "a/b" } }),
    );
    assert!(status_message(&fake, Kind::Topic, "orders").contains("Klamm sets klamm.mirror.source itself"));
}

#[test]
fn a_mirror_follows_its_source_and_outlives_its_object() {
    let mut fake = running(0, &json!({}));
    fake.create_topic("orders", 3);
    set(&mut fake, SOURCE, "a/b");
    set(&mut fake, "retention.ms", "1");
    let config = json!({ "retention.ms": 1, "remote.storage.enable": true });
    declare(&mut fake, Kind::Topic, "orders", json!({ "config": config }));
    assert_eq!(status_message(&fake, Kind::Topic, "orders"), "");
    let expected = json!({ SOURCE: "a/b", "retention.ms": "1", "remote.storage.enable": "true" });
    for (spec, words) in [
        (
            json!({ "config": { "retention.ms": 2 } }),
            "change retention.ms there",
        ),
        (json!({ "partitions": 6 }), "partitions follow its source"),
    ] {
        declare(&mut fake, Kind::Topic, "orders", spec);
        assert!(
            status_message(&fake, Kind::Topic, "orders").contains(words),
            "{words}"
        );
        assert_eq!(settings(&fake), expected);
    }
    let id = ObjectId::new(Kind::Topic, "default", "orders");
    fake.delete(&id);
    settle(&mut fake);
    assert!(!fake.objects.contains_key(&id));
    assert_eq!(fake.clusters["mine"].inside.topics["orders"].partitions(), 5);
}

fn rules(operations: &[&str]) -> Value {
    let rule = json!({ "resource": { "type": "topic", "name": "a" }, "operations": operations });
    json!({ "authorization": { "type": "simple", "acls": [rule] } })
}

fn acls(fake: &FakeCluster) -> Vec<String> {
    let acls = fake.clusters["mine"].inside.acls.iter();
    acls.map(|acl| format!("{} {}", acl.operation, acl.name))
        .collect()
}

#[test]
fn a_user_keeps_what_its_object_has_never_declared_but_loses_all_rights_with_the_object() {
    let mut fake = running(0, &json!({}));
    declare(&mut fake, Kind::User, "alice", rules(&["Read"]));
    let inside = &mut fake.clusters.get_mut("mine").unwrap().inside;
    let mut by_hand = inside.acls[0].clone();
    by_hand.name = "b".into();
    inside.acls.push(by_hand);
    inside.passwords.insert("alice".to_owned(), None);
    let quotas = [("request_percentage".to_owned(), 5.0)];
    inside.quotas.insert("alice".to_owned(), quotas.clone().into());
    declare(
        &mut fake,
        Kind::User,
        "alice",
        json!({ "quotas": { "producerByteRate": 1 } }),
    );
    declare(&mut fake, Kind::User, "alice", rules(&["Write"]));
    assert_eq!(status_message(&fake, Kind::User, "alice"), "");
    assert_eq!(acls(&fake), ["WRITE a", "READ b"]);
    let inside = &mut fake.clusters.get_mut("mine").unwrap().inside;
    let [mut denied, mut of_certificate] = [0; 2].map(|_| inside.acls[1].clone());
    denied.name = "denied".into();
    denied.permission = Permission::Deny;
    of_certificate.name = "other".into();
    of_certificate.principal = "User:CN=alice".into();
    inside.acls.extend([denied, of_certificate]);
    fake.delete(&ObjectId::new(Kind::User, "default", "alice"));
    settle(&mut fake);
    let mut left = acls(&fake);
    left.sort();
    assert_eq!(left, ["READ denied", "READ other"]);
    let inside = &fake.clusters["mine"].inside;
    assert_eq!(inside.quotas["alice"], quotas.into());
    assert!(inside.passwords.contains_key("alice"));
}

#[test]
fn an_acl_and_a_password_that_are_dropped_during_an_upgrade_are_removed() {
    let mut fake = running(0, &json!({}));
    let mut spec = rules(&["Read", "Write"]);
    spec["authentication"] = json!({ "type": "scram-sha-512" });
    declare(&mut fake, Kind::User, "alice", spec);
    as_of_older_release(&mut fake, Kind::User, "alice");
    let mut spec = rules(&["Read"]);
    spec["authentication"] = Value::Null;
    declare(&mut fake, Kind::User, "alice", spec);
    assert_eq!(acls(&fake), ["READ a"]);
    assert!(fake.clusters["mine"].inside.passwords.is_empty());
    assert!(get(&fake, Kind::User, "alice").json["status"]["secret"].is_null());
}

#[test]
fn a_broker_that_a_user_has_drained_stays_drained() {
    let mut fake = running(0, &json!({ "kafka": { "replicas": 5 } }));
    fake.clusters
        .get_mut("mine")
        .unwrap()
        .inside
        .placement
        .drained
        .insert(3);
    change(&mut fake, &json!({ "kafka": { "replicas": 4 } }));
    assert!(fake.clusters["mine"].inside.placement.drained.iter().eq(&[3]));
    assert!(fake.clusters["mine"].registered.iter().eq(&[0, 1, 2, 3]));
    assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "");
    let status = get(&fake, Kind::Kafka, "mine").json["status"].to_string();
    assert!(status.contains("broker 3 was drained by hand"), "{status}");
}
