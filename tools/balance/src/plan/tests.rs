//! Plans for small clusters, whose results are known.

mod random;

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use super::*;
use crate::placement::Broker;

/// Brokers from 0 on in these racks, and partitions with their sizes in GiB.
fn cluster(racks: &[&'static str], partitions: impl IntoIterator<Item = (Vec<i32>, u64)>) -> Placement {
    let broker = |rack: &&'static str| Broker {
        rack: (!rack.is_empty()).then(|| (*rack).into()),
        capacity_left: u64::MAX,
    };
    let partition = |(index, (replicas, size)): (i32, (Vec<i32>, u64))| Partition {
        topic: "t".into(),
        index,
        leader: replicas[0],
        replicas,
        bytes: size << 30,
    };
    Placement {
        brokers: (0..).zip(racks.iter().map(broker)).collect(),
        drained: BTreeSet::new(),
        partitions: (0..).zip(partitions).map(partition).collect(),
    }
}

/// Carries a plan out; returns how many replicas were copied.
fn apply(placement: &mut Placement, goal: Goal) -> usize {
    let moves = plan(placement, goal).unwrap();
    for one in &moves {
        let partition = &mut placement.partitions[one.partition.index as usize];
        (partition.replicas, partition.leader) = (one.to.clone(), one.to[0]);
    }
    moves.iter().map(|one| one.added().count()).sum()
}

fn sums(placement: &Placement, of: impl Fn(&Partition, i32) -> u64) -> Vec<u64> {
    let sum = |id: &i32| {
        placement
            .partitions
            .iter()
            .map(|partition| of(partition, *id))
            .sum()
    };
    placement.brokers.keys().map(sum).collect()
}

#[test]
fn a_new_broker_gets_its_share_and_nothing_else_is_copied() {
    let mut placement = cluster(
        &[""; 4],
        (0..12).map(|n| (vec![n % 3, (n + 1) % 3, (n + 2) % 3], 1)),
    );
    assert_eq!(apply(&mut placement, Goal::Drain), 0);
    assert_eq!(apply(&mut placement, Goal::Balance(1)), 9);
    assert_eq!(
        sums(&placement, |one, id| one.replicas.contains(&id).into()),
        [9; 4]
    );
    assert_eq!(sums(&placement, |one, id| (one.leader == id).into()), [3; 4]);
}

#[test]
fn one_topic_gets_fewer_or_more_replicas_and_keeps_its_leaders() {
    let mut placement = cluster(&["a", "a", "b", "c"], [(vec![0, 1, 2, 3], 1), (vec![1, 3], 1)]);
    placement.partitions[1].topic = "other".into();
    placement.drained.insert(3);
    for (desired, copied, replicas) in [(2, 0, &[0, 2][..]), (1, 0, &[0]), (3, 2, &[0, 2, 1])] {
        assert_eq!(apply(&mut placement, Goal::Replicas("t", desired)), copied);
        assert_eq!(placement.partitions[0].replicas, replicas);
        assert_eq!(placement.partitions[1].replicas, [1, 3]);
    }
}

#[test]
fn bytes_count_and_not_only_partitions() {
    let mut placement = cluster(
        &[""; 2],
        [(vec![0], 100), (vec![0], 100), (vec![1], 0), (vec![1], 0)],
    );
    // A large partition moves, and an empty one moves the other way.
    assert_eq!(apply(&mut placement, Goal::Balance(1)), 2);
    assert_eq!(sums(&placement, |one, id| (one.leader == id).into()), [2, 2]);
    assert_eq!(
        sums(&placement, |one, id| u64::from(one.leader == id)
            * (one.bytes >> 30)),
        [100, 100]
    );
}

#[test]
fn no_broker_gets_more_than_its_capacity() {
    let mut placement = cluster(&[""; 2], (0..10).map(|_| (vec![0], 2)));
    placement.brokers.get_mut(&1).unwrap().capacity_left = 5 << 30;
    assert_eq!(apply(&mut placement.clone(), Goal::Balance(1)), 2);
    placement.drained.insert(0);
    assert!(
        plan(&placement, Goal::Drain)
            .unwrap_err()
            .contains("no broker has room")
    );
}

#[test]
fn a_broker_that_is_down_keeps_its_replicas_until_it_is_drained() {
    let mut placement = cluster(&[""; 2], [(vec![0, 7], 1)]);
    assert!(plan(&placement, Goal::Balance(1)).unwrap().is_empty());
    assert!(
        placement
            .check_running()
            .unwrap_err()
            .contains("broker 7 is down")
    );
    placement.drained.insert(7);
    assert_eq!(placement.check_running(), Ok(()));
    assert_eq!(plan(&placement, Goal::Drain).unwrap()[0].to, [0, 1]);
    placement.drained.insert(1);
    assert!(
        plan(&placement, Goal::Drain)
            .unwrap_err()
            .contains("add a broker first")
    );
}

#[test]
fn dead_brokers_are_drained_one_after_the_other_or_at_once() {
    for steps in [&[&[7][..], &[8]][..], &[&[7, 8]]] {
        let partitions = [vec![0, 1, 7], vec![2, 8, 3], vec![1, 7, 8]];
        let mut placement = cluster(&["a", "b", "a", "b"], partitions.map(|replicas| (replicas, 1)));
        let mut copied = 0;
        for ids in steps {
            placement.drained.extend(*ids);
            copied += apply(&mut placement, Goal::Drain);
            // The controller would not elect a dead broker.
            (placement.partitions.iter_mut())
                .for_each(|one| one.leader = *one.replicas.iter().min().unwrap());
        }
        assert_eq!(copied, 4);
        assert_eq!(
            sums(&placement, |one, id| one.replicas.contains(&id).into())
                .iter()
                .sum::<u64>(),
            9
        );
    }
}

#[test]
fn a_replica_avoids_the_rack_of_one_that_is_down() {
    let mut placement = cluster(&["a", "b", "c", "b"], [(vec![0, 3, 7], 1), (vec![1], 50)]);
    placement.drained.insert(3);
    let down_racks = BTreeMap::from([(7, Some("c".into()))]);
    let moves = plan_with_racks(&placement, &down_racks, Goal::Drain).unwrap();
    assert_eq!(moves[0].to, [0, 1, 7]);
}

#[test]
fn a_new_broker_gets_replicas_while_another_is_down() {
    let placement = cluster(&[""; 3], (0..6).map(|n| (vec![n % 2, 1 - n % 2, 7], 0)));
    let moves = plan_with_racks(&placement, &BTreeMap::from([(7, None)]), Goal::Balance(1)).unwrap();
    assert_eq!(moves.iter().flat_map(Move::added).collect::<Vec<_>>(), [2; 4]);
    assert!(moves.iter().all(|one| one.to[2] == 7));
}

#[test]
fn a_partition_without_a_leader_holds_up_no_other() {
    let mut placement = cluster(&[""; 2], [(vec![0, 7], 1), (vec![7], 1)]);
    placement.partitions[1].leader = -1;
    placement.drained.insert(7);
    assert_eq!(apply(&mut placement, Goal::Drain), 1);
    assert_eq!(
        plan(&placement, Goal::Drain).unwrap_err(),
        "t-1 has no leader to copy it from"
    );
    assert!(plan(&placement, Goal::Balance(1)).is_ok());
}

#[test]
fn a_partition_does_not_shrink_to_a_broker_that_is_down() {
    let placement = cluster(&[""; 1], [(vec![0, 7, 8], 1)]);
    assert!(
        plan(&placement, Goal::Replicas("t", 2))
            .unwrap_err()
            .contains("is down")
    );
    assert_eq!(plan(&placement, Goal::Replicas("t", 1)).unwrap()[0].to, [0]);
}

#[test]
fn a_broker_with_one_huge_partition_gets_less_of_the_other_topics() {
    let small = (0..30).map(|n| (vec![n % 3], 1));
    let mut placement = cluster(&[""; 3], small.chain([(vec![0], 15)]));
    placement.partitions[30].topic = "huge".into();
    apply(&mut placement, Goal::Balance(1));
    let gib = sums(&placement, |one, id| {
        u64::from(one.leader == id) * (one.bytes >> 30)
    });
    assert!(gib.iter().all(|gib| (13..=18).contains(gib)), "{gib:?}");
    assert!(plan(&placement, Goal::Balance(1)).unwrap().is_empty());
}

#[test]
fn brokers_that_only_share_partitions_in_threes_get_many_successors() {
    let racks = ["a", "b", "c", "a", "b", "c", "a", "b", "c"];
    let replicas = |n: i32| (0..3).map(|k| n % 9 / 3 * 3 + (n + k) % 3).collect();
    let mut placement = cluster(&racks, (0..180).map(|n| (replicas(n), 0)));
    assert!(apply(&mut placement, Goal::Balance(1)) < 180);
    assert_eq!(
        sums(&placement, |one, id| one.replicas.contains(&id).into()),
        [60; 9]
    );
    assert_eq!(sums(&placement, |one, id| (one.leader == id).into()), [20; 9]);
    for leader in 0..9 {
        let inherited = sums(&placement, |one, id| (one.replicas[..2] == [leader, id]).into());
        assert!(inherited.iter().all(|count| *count <= 7), "{inherited:?}");
    }
    assert!(plan(&placement, Goal::Balance(1)).unwrap().is_empty());
}

#[test]
fn any_cluster_is_drained_spread_over_its_racks_and_at_rest_after_one_plan() {
    let racks = ["a", "a", "b", "b", "b", "c", "c"];
    for seed in 0..200 {
        let draw = |n: u64, below: u64| {
            BuildHasherDefault::<DefaultHasher>::default().hash_one((seed, n, below)) % below
        };
        let partition = |n| {
            (
                (0..=draw(n, 3)).map(|k| (draw(n, 5) + k) as i32).collect(),
                draw(n, 9).pow(2),
            )
        };
        let mut placement = cluster(&racks, (0..draw(0, 80)).map(partition));
        placement.drained.insert(draw(0, 7) as i32);
        let before = placement.clone();
        apply(&mut placement, Goal::Balance(2));
        for (was, now) in before.partitions.iter().zip(&placement.partitions) {
            let spread: BTreeSet<&str> = now.replicas.iter().map(|id| racks[*id as usize]).collect();
            assert_eq!(
                (now.replicas.len(), spread.len()),
                (was.replicas.len().max(2), now.replicas.len()),
                "seed {seed}"
            );
            assert!(
                now.replicas.iter().all(|id| !placement.drained.contains(id)),
                "seed {seed}"
            );
        }
        assert!(
            plan(&placement, Goal::Balance(2)).unwrap().is_empty(),
            "seed {seed}"
        );
    }
}
