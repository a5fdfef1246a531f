//! Brokers that are added get their share.

use klamm_balance::{Broker, Partition};
use klamm_operator::object::Kind;
use klamm_operator::plan::{ObservedState, ReportedState};
use klamm_operator::preferred_elections;
use serde_json::{Value, json};

use crate::fake_cluster::FakeCluster;
use crate::rules::{change, get, running, status_message};
use crate::{check_cluster, hikube, settle};

fn large_topic() -> Value {
    json!({ "name": "large", "partitions": 30, "replicas": 3 })
}

fn with_large_topic(seed: u64, spec: &Value) -> FakeCluster {
    let mut fake = running(seed, spec);
    let topic = json!({ "partitions": 30, "replicas": 3 });
    fake.apply(Kind::Topic, check_cluster("mine", "large", topic));
    settle(&mut fake);
    fake
}

/// How many partitions of the large topic each broker leads.
fn leaders(fake: &FakeCluster, cluster: &str) -> Vec<usize> {
    let placement = &fake.clusters[cluster].inside.topics["large"].placement;
    let led = |id: i32| placement.iter().filter(|replicas| replicas[0] == id).count();
    fake.pods(cluster).into_iter().map(led).collect()
}

#[test]
fn added_brokers_get_their_share_before_the_cluster_is_ready_whatever_fails() {
    for seed in 0..2 {
        let mut fake = with_large_topic(seed, &json!({}));
        let more = json!({ "metadata": { "name": "mine" }, "spec": { "kafka": { "replicas": 5 } } });
        fake.apply(Kind::Kafka, more);
        for _ in 0..60 {
            fake.control();
            fake.hear(false);
            let plan = fake.plan("mine");
            fake.carry_out(plan, true);
            let kafka = get(&fake, Kind::Kafka, "mine");
            let is_ready = kafka.json["status"]["observedGeneration"] == kafka.generation()
                && kafka.readiness()["status"] == "True";
            assert!(!is_ready || leaders(&fake, "mine") == [6; 5], "seed {seed}");
        }
        settle(&mut fake);
        assert_eq!(leaders(&fake, "mine"), [6; 5], "seed {seed}");
        assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "", "seed {seed}");
        change(&mut fake, &json!({ "kafka": { "replicas": 3 } }));
        assert_eq!(leaders(&fake, "mine"), [10; 3], "seed {seed}");
    }
}

#[test]
fn partitions_that_a_user_moves_afterwards_stay_where_they_are() {
    let mut fake = with_large_topic(0, &json!({}));
    change(&mut fake, &json!({ "kafka": { "replicas": 4 } }));
    let topics = &mut fake.clusters.get_mut("mine").unwrap().inside.topics;
    topics.get_mut("large").unwrap().placement.fill(vec![0, 1, 2]);
    change(
        &mut fake,
        &json!({ "kafka": { "config": { "num.partitions": 2 } } }),
    );
    assert_eq!(leaders(&fake, "mine"), [30, 0, 0, 0]);
}

#[test]
fn the_brokers_of_hikube_get_their_share_unless_an_annotation_turns_that_off() {
    for (value, expected) in [("true", [6; 5]), ("false", [10, 10, 10, 0, 0])] {
        let (mut fake, mut kafka) = (FakeCluster::new(0), hikube(json!([large_topic()])));
        kafka["metadata"]["annotations"] = json!({ "klamm/balance-new-brokers": value });
        for replicas in [3, 5] {
            kafka["spec"]["kafka"]["replicas"] = json!(replicas);
            fake.apply(Kind::HikubeKafka, kafka.clone());
            settle(&mut fake);
        }
        assert_eq!(leaders(&fake, "kafka-app"), expected);
        assert_eq!(status_message(&fake, Kind::HikubeKafka, "app"), "");
    }
}

#[test]
fn nothing_moves_where_balancing_is_turned_off_and_strimzis_field_for_it_is_taken() {
    let off = json!({ "kafka": { "config": { "klamm.balance.enable": false } } });
    let strimzi = json!({ "cruiseControl": { "autoRebalance": [{ "mode": "add-brokers" }] } });
    for (spec, expected) in [(off, [10, 10, 10, 0, 0]), (strimzi, [6; 5])] {
        let mut fake = with_large_topic(0, &spec);
        change(&mut fake, &json!({ "kafka": { "replicas": 5 } }));
        assert_eq!(leaders(&fake, "mine"), expected);
        assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "");
    }
}

#[test]
fn preferred_leaders_are_elected_only_while_brokers_come_or_go() {
    let elections = |new_brokers: Value, drained: &[i32]| {
        let mut fake = running(0, &json!({}));
        let metadata = json!({ "name": "mine-kafka", "annotations": { "klamm/new-brokers": new_brokers } });
        fake.apply(Kind::StatefulSet, json!({ "metadata": metadata }));
        let mut reported = ReportedState::default();
        let broker = Broker {
            rack: None,
            capacity_left: 0,
        };
        reported.placement.brokers = (0..3).map(|id| (id, broker.clone())).collect();
        reported.placement.drained = drained.iter().copied().collect();
        let partition = |index: i32| Partition {
            topic: "t".into(),
            index,
            replicas: vec![index, 0],
            leader: 0,
            bytes: 0,
        };
        reported.placement.partitions = [0, 2, 7].map(partition).into();
        let observed = ObservedState {
            objects: fake.objects,
            inside: Some(reported),
            ..ObservedState::default()
        };
        Vec::from_iter(preferred_elections(&observed).into_iter().map(|(_, index)| index))
    };
    assert_eq!(elections(json!("[2]"), &[]), [2]);
    assert_eq!(elections(Value::Null, &[3]), [2]);
    assert!(elections(Value::Null, &[1]).is_empty());
}
