//! The operator costs neither data nor the quorum: restarts, topics that are let go, and disks.

use klamm_operator::object::{Id, Kind};
use klamm_operator::plan::Step;
use serde_json::{Value, json};

use crate::place::{Fault, Place};
use crate::rules::{change, get, running, said};
use crate::{hikube, kafka, of_cluster, settle, step};

/// The uid of each pod of the pool `kafka`.
fn uids(place: &Place) -> [Value; 3] {
    [0, 1, 2].map(|id| get(place, Kind::Pod, &format!("mine-kafka-{id}")).json["metadata"]["uid"].clone())
}

/// Which of those pods an act replaces.
fn restarted(place: &mut Place, act: impl FnOnce(&mut Place)) -> [bool; 3] {
    let before = uids(place);
    act(place);
    settle(place);
    let after = uids(place);
    [0, 1, 2].map(|at| before[at] != after[at])
}

fn pool(place: &mut Place, name: &str, replicas: i32, size: &str) {
    let storage = json!({ "type": "persistent-claim", "size": size });
    let spec = json!({ "replicas": replicas, "roles": ["broker", "controller"], "storage": storage });
    place.apply(Kind::NodePool, of_cluster("mine", name, spec));
}

fn annotate(place: &mut Place, kind: Kind, name: &str, annotations: &Value) {
    place.apply(
        kind,
        json!({ "metadata": { "name": name, "annotations": annotations } }),
    );
}

#[test]
fn no_sound_broker_restarts_while_another_is_down_or_behind() {
    for (fault, at_once) in [
        (Fault::Crashes, true),
        (Fault::Lags, false),
        (Fault::LagsUnnoticed, false),
    ] {
        for broker in 0..3 {
            let mut place = running(0, &json!({}));
            place.faults.insert(format!("mine-kafka-{broker}"), fault);
            let stopped = restarted(&mut place, |place| place.image = "klamm:next");
            assert_eq!(stopped, [0, 1, 2].map(|id| id == broker && at_once), "{fault:?}");
            let said = said(&place, Kind::Kafka, "mine");
            assert!(
                said.contains(&format!("until broker {broker} is in sync")),
                "{said}"
            );
            let stopped = restarted(&mut place, |place| place.faults.clear());
            assert_eq!(stopped, [0, 1, 2].map(|id| id != broker || !at_once), "{fault:?}");
        }
    }
}

#[test]
fn a_broker_that_does_not_catch_up_gets_the_change_after_five_minutes_if_it_is_the_only_one() {
    let mut place = running(0, &json!({}));
    place.faults = [0, 1].map(|id| (format!("mine-kafka-{id}"), Fault::Lags)).into();
    place.now_ms = 300_000;
    assert_eq!(
        restarted(&mut place, |place| place.image = "klamm:next"),
        [false; 3]
    );
    let mend = |place: &mut Place| _ = place.faults.remove("mine-kafka-0");
    assert_eq!(restarted(&mut place, mend), [false, true, false]);
}

#[test]
fn a_broker_that_is_down_in_one_pool_holds_up_the_others() {
    let mut place = running(0, &json!({}));
    pool(&mut place, "kafka", 3, "1Gi");
    pool(&mut place, "extra", 2, "1Gi");
    settle(&mut place);
    place.faults.insert("mine-extra-100".to_owned(), Fault::Crashes);
    assert_eq!(
        restarted(&mut place, |place| place.image = "klamm:next"),
        [false; 3]
    );
    place.faults.clear();
    for _ in 0..20 {
        step(&mut place, "mine");
        assert!(place.in_sync("mine").len() >= 4);
    }
    assert_eq!(said(&place, Kind::Kafka, "mine"), "");
}

#[test]
fn no_controller_on_ephemeral_storage_is_restarted() {
    let mut place = running(0, &json!({ "kafka": { "storage": { "type": "ephemeral" } } }));
    assert_eq!(
        restarted(&mut place, |place| place.image = "klamm:next"),
        [false; 3]
    );
    assert!(said(&place, Kind::Kafka, "mine").contains("broker 0 is a controller on ephemeral storage"));
}

#[test]
fn an_annotation_restarts_one_pod() {
    let mut place = running(0, &json!({}));
    let asked = json!({ "strimzi.io/manual-rolling-update": "true" });
    let ask = |place: &mut Place| annotate(place, Kind::Pod, "mine-kafka-1", &asked);
    assert_eq!(restarted(&mut place, ask), [false, true, false]);
}

#[test]
fn a_stateful_set_that_restarts_its_pods_itself_is_taken_over_before_it_is_changed() {
    let mut place = running(0, &json!({}));
    let strategy = json!({ "type": "RollingUpdate", "rollingUpdate": { "partition": 0 } });
    let released = json!({ "metadata": { "name": "mine-kafka" }, "spec": { "updateStrategy": strategy } });
    place.apply(Kind::StatefulSet, released);
    place.faults.insert("mine-kafka-0".to_owned(), Fault::Lags);
    assert_eq!(
        restarted(&mut place, |place| place.image = "klamm:next"),
        [false; 3]
    );
    let strategy = &get(&place, Kind::StatefulSet, "mine-kafka").json["spec"]["updateStrategy"];
    assert_eq!(*strategy, json!({ "type": "OnDelete" }));
}

/// Each pool's node ids, and the voters.
fn ids(place: &Place, pools: &[&str]) -> (Value, String) {
    let ids = pools
        .iter()
        .map(|name| get(place, Kind::NodePool, name).json["status"]["nodeIds"].clone());
    let voters = get(place, Kind::StatefulSet, &format!("mine-{}", pools[0])).annotation("klamm/voters");
    let mut voters: Vec<&str> = voters.unwrap().split(',').collect();
    voters.sort_unstable();
    (ids.collect(), voters.join(","))
}

#[test]
fn controllers_are_spread_over_the_pools() {
    let mut place = Place::new(0);
    ["a", "b", "c"]
        .iter()
        .for_each(|name| pool(&mut place, name, 2, "1Gi"));
    place.apply(Kind::Kafka, kafka(3, json!({})));
    settle(&mut place);
    assert_eq!(ids(&place, &["a"]).1, "0,100,200");
}

#[test]
fn node_ids_and_votes_stay_with_the_disks_of_a_cluster_that_is_deleted_and_applied_again() {
    for are_marked in [true, false] {
        let mut place = Place::new(0);
        place.apply(Kind::Kafka, kafka(3, json!({})));
        for name in ["b", "a"] {
            pool(&mut place, name, 3, "1Gi");
            settle(&mut place);
        }
        let before = ids(&place, &["a", "b"]);
        assert_eq!(before, (json!([[100, 101, 102], [0, 1, 2]]), "0,1,2".to_owned()));
        for (kind, name) in [
            (Kind::Kafka, "mine"),
            (Kind::NodePool, "a"),
            (Kind::NodePool, "b"),
        ] {
            place.delete(&Id::new(kind, "default", name));
        }
        settle(&mut place);
        assert!(place.objects.keys().all(|id| id.kind == Kind::Claim));
        place.apply(Kind::Kafka, kafka(3, json!({})));
        pool(&mut place, "a", 3, "1Gi");
        if !are_marked {
            let disks = place
                .objects
                .values_mut()
                .filter(|disk| disk.id.kind == Kind::Claim);
            disks.for_each(|disk| disk.json["metadata"]["annotations"] = json!({}));
        }
        settle(&mut place);
        assert!(said(&place, Kind::Kafka, "mine").contains("node 0 keeps the metadata"));
        assert_eq!(place.pods("mine"), [0; 0]);
        pool(&mut place, "b", 3, "1Gi");
        settle(&mut place);
        assert_eq!(ids(&place, &["a", "b"]), before);
        let disk = get(&place, Kind::Claim, "data-0-mine-a-100");
        assert_eq!(disk.annotation("klamm/voters"), Some("0,1,2"));
    }
}

#[test]
fn the_disks_of_a_pool_grow_without_those_of_a_pool_whose_name_begins_the_same() {
    let mut place = Place::new(0);
    place.apply(Kind::Kafka, kafka(3, json!({})));
    pool(&mut place, "a-1", 1, "1Gi");
    for size in ["1Gi", "5Gi"] {
        pool(&mut place, "a", 2, size);
        settle(&mut place);
    }
    let size = |name| {
        get(&place, Kind::Claim, name)
            .text("/spec/resources/requests/storage")
            .unwrap()
    };
    assert_eq!(
        ["data-0-mine-a-1", "data-0-mine-a-1-100"].map(size),
        ["5Gi", "1Gi"]
    );
}

#[test]
fn brokers_keep_their_disks_if_other_storage_is_declared() {
    for storage in [json!({ "type": "ephemeral", "id": 1 }), json!({ "id": 1 })] {
        let mut place = running(0, &json!({}));
        let declare = |place: &mut Place| change(place, &json!({ "kafka": { "storage": storage } }));
        assert_eq!(restarted(&mut place, declare), [false; 3]);
        assert!(said(&place, Kind::Kafka, "mine").contains("storage cannot change"));
    }
}

fn with_topic() -> Place {
    let mut place = running(0, &json!({}));
    place.apply(
        Kind::Topic,
        of_cluster("mine", "orders", json!({ "partitions": 1 })),
    );
    settle(&mut place);
    place
}

/// Deletes a `KafkaTopic`. Returns whether the object and the topic `orders` are still there.
fn after_deleting(place: &mut Place, name: &str) -> (bool, bool) {
    let id = Id::new(Kind::Topic, "default", name);
    place.delete(&id);
    settle(place);
    (
        place.objects.contains_key(&id),
        place.clusters["mine"].inside.topics.contains_key("orders"),
    )
}

#[test]
fn an_unmanaged_topic_is_neither_changed_nor_deleted() {
    for (value, is_kept) in [("false", true), ("False", true), ("true", false)] {
        let mut place = with_topic();
        annotate(
            &mut place,
            Kind::Topic,
            "orders",
            &json!({ "strimzi.io/managed": value }),
        );
        place.apply(
            Kind::Topic,
            of_cluster("mine", "orders", json!({ "partitions": 2 })),
        );
        settle(&mut place);
        let condition = &get(&place, Kind::Topic, "orders").json["status"]["conditions"][0];
        assert_eq!(condition["type"], if is_kept { "Unmanaged" } else { "Ready" });
        assert_eq!(
            place.clusters["mine"].inside.topics["orders"].partitions() == 1,
            is_kept
        );
        assert_eq!(after_deleting(&mut place, "orders"), (false, is_kept));
    }
}

#[test]
fn a_topic_stays_while_another_object_declares_it() {
    let mut place = with_topic();
    place.apply(
        Kind::Topic,
        of_cluster("mine", "renamed", json!({ "topicName": "orders" })),
    );
    let id = place.clusters["mine"].inside.topics["orders"].id.clone();
    assert_eq!(after_deleting(&mut place, "orders"), (false, true));
    assert_eq!(
        get(&place, Kind::Topic, "renamed").text("/status/topicId"),
        Some(&*id)
    );
    assert_eq!(after_deleting(&mut place, "renamed"), (false, false));
}

#[test]
fn an_object_that_names_another_topic_than_its_own_deletes_none() {
    let mut place = with_topic();
    place.apply(
        Kind::Topic,
        of_cluster("mine", "orders", json!({ "topicName": "other" })),
    );
    assert_eq!(after_deleting(&mut place, "orders"), (true, true));
    annotate(
        &mut place,
        Kind::Topic,
        "orders",
        &json!({ "strimzi.io/managed": "false" }),
    );
    assert_eq!(after_deleting(&mut place, "orders"), (false, true));
}

#[test]
fn the_finalizer_of_strimzi_goes_with_the_topic() {
    let mut place = with_topic();
    let finalizers = json!({ "name": "orders", "finalizers": ["strimzi.io/topic-operator"] });
    place.apply(Kind::Topic, json!({ "metadata": finalizers }));
    assert_eq!(after_deleting(&mut place, "orders"), (false, false));
}

#[test]
fn two_topics_of_hikube_do_not_share_an_object() {
    let mut place = Place::new(0);
    place.apply(
        Kind::HikubeKafka,
        hikube(json!([{ "name": "a.b" }, { "name": "a_b" }])),
    );
    settle(&mut place);
    assert!(said(&place, Kind::HikubeKafka, "app").contains("a.b and a_b"));
}

#[test]
fn nothing_changes_for_a_paused_object() {
    let mut place = with_topic();
    let changes = [
        (Kind::Kafka, "mine", json!({ "kafka": { "replicas": 4 } })),
        (Kind::Topic, "orders", json!({ "partitions": 2 })),
        (
            Kind::User,
            "carol",
            json!({ "quotas": { "producerByteRate": 1 } }),
        ),
        (Kind::Connect, "pipes", json!({ "bootstrapServers": "mine:9092" })),
        (Kind::Connector, "sink", json!({ "class": "C" })),
    ];
    for (kind, name, spec) in changes {
        place.apply(kind, of_cluster("mine", name, spec));
        annotate(
            &mut place,
            kind,
            name,
            &json!({ "strimzi.io/pause-reconciliation": "true" }),
        );
        place.hear(true);
        let plan = place.plan(if kind == Kind::Connect { name } else { "mine" });
        let is_report = |(_, step): &(Id, Step)| matches!(step, Step::Status(_) | Step::Event(_));
        assert!(plan.steps.iter().all(is_report), "{plan:#?}");
        place.carry_out(plan, false);
        let status = get(&place, kind, name).json["status"].to_string();
        assert!(status.contains("ReconciliationPaused"), "{status}");
    }
}
