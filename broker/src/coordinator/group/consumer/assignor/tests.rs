//! What both assignors promise, in examples and in random groups.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::{Str, Uuid};

use super::super::reconcile::TopicIdPartition;
use super::{Assignor, GroupSpec, MemberSpec};
use crate::base::random::Random;

thread_local! {
    /// How often the least loaded member of a subscription was looked up.
    pub(super) static LOOKS: Cell<usize> = const { Cell::new(0) };
}

fn topic(number: u8) -> Uuid {
    Uuid([number; 16])
}

/// A member: its name, the index of its subscription, and its current partitions.
pub(super) struct Someone {
    pub name: Str,
    pub instance: Option<Str>,
    pub subscription: usize,
    pub current: BTreeSet<TopicIdPartition>,
}

pub(super) struct Group {
    pub members: Vec<Someone>,
    pub subscriptions: Vec<BTreeSet<Uuid>>,
    pub partitions: BTreeMap<Uuid, i32>,
}

impl Group {
    /// Members that all subscribe to topics with these numbers of partitions.
    pub(crate) fn alike(names: &[&'static str], partitions: &[i32]) -> Group {
        let partitions: BTreeMap<Uuid, i32> = (1..).map(topic).zip(partitions.iter().copied()).collect();
        let members = names.iter().map(|name| Someone::new(name, 0));
        Group {
            members: members.collect(),
            subscriptions: vec![partitions.keys().copied().collect()],
            partitions,
        }
    }

    pub(crate) fn assign(&mut self, assignor: Assignor) {
        let task = GroupSpec {
            candidates: self
                .members
                .iter()
                .map(|member| MemberSpec {
                    member_id: &member.name,
                    instance_id: member.instance.as_ref(),
                    subscription: member.subscription,
                    current: &member.current,
                })
                .collect(),
            subscriptions: self.subscriptions.clone(),
            partitions: self.partitions.clone(),
        };
        let assignments = task.assign(assignor);
        assert_eq!(assignments, task.assign(assignor), "the same comes of the same");
        for (member, assignments) in self.members.iter_mut().zip(assignments) {
            member.current = assignments;
        }
    }

    /// Each subscribed partition has one owner, and that owner subscribes to it.
    fn check(&self) {
        let mut left: BTreeSet<TopicIdPartition> = BTreeSet::new();
        for member in &self.members {
            for topic in &self.subscriptions[member.subscription] {
                left.extend((0..self.partitions[topic]).map(|number| (*topic, number)));
            }
        }
        for member in &self.members {
            for partition in &member.current {
                assert!(
                    left.remove(partition),
                    "{partition:?} is given once, to somebody who wants it"
                );
                assert!(self.subscriptions[member.subscription].contains(&partition.0));
            }
        }
        assert!(left.is_empty(), "{left:?} is given to nobody");
    }

    fn loads(&self) -> Vec<usize> {
        self.members.iter().map(|member| member.current.len()).collect()
    }

    fn shown(&self) -> String {
        let members = self.members.iter().map(|member| {
            let partitions = member.current.iter();
            let partitions: Vec<_> = partitions
                .map(|(topic, number)| format!("{}-{number}", topic.0[0]))
                .collect();
            format!("{}: {}", member.name, partitions.join(" "))
        });
        members.collect::<Vec<_>>().join(", ")
    }
}

impl Someone {
    pub(crate) fn new(name: &str, subscription: usize) -> Someone {
        Someone {
            name: name.into(),
            instance: None,
            subscription,
            current: BTreeSet::new(),
        }
    }
}

#[test]
fn range_cuts_each_topic_into_blocks_static_members_first() {
    let mut group = Group::alike(&["a", "b", "c"], &[5, 2]);
    group.assign(Assignor::Range);
    assert_eq!(group.shown(), "a: 1-0 1-1 2-0, b: 1-2 1-3 2-1, c: 1-4");
    group.members[2].instance = Some("z".into());
    group.assign(Assignor::Range);
    assert_eq!(group.shown(), "a: 1-2 1-3 2-1, b: 1-4, c: 1-0 1-1 2-0");
    // A member does not count for a topic that it does not subscribe to.
    group.subscriptions.push([topic(2)].into());
    group.members[2].subscription = 1;
    group.assign(Assignor::Range);
    assert_eq!(group.shown(), "a: 1-0 1-1 1-2 2-1, b: 1-3 1-4, c: 2-0");
}

#[test]
fn uniform_moves_no_more_than_it_takes() {
    let mut group = Group::alike(&["a"], &[5]);
    group.assign(Assignor::Uniform);
    group.members.push(Someone::new("b", 0));
    group.members.push(Someone::new("c", 0));
    group.assign(Assignor::Uniform);
    assert_eq!(group.shown(), "a: 1-0 1-1, b: 1-2, c: 1-3 1-4");
    group.members.remove(0);
    group.assign(Assignor::Uniform);
    assert_eq!(group.shown(), "b: 1-0 1-2, c: 1-1 1-3 1-4");
}

#[test]
fn subscriptions_that_come_to_the_same_topics_count_as_one() {
    let mut group = Group::alike(&["a", "c"], &[4, 4]);
    group.assign(Assignor::Uniform);
    group.subscriptions.push(group.subscriptions[0].clone());
    group.members.insert(1, Someone::new("b", 1));
    group.assign(Assignor::Uniform);
    assert_eq!(group.shown(), "a: 1-0 1-1 1-2, b: 1-3 2-3, c: 2-0 2-1 2-2");
}

/// Everybody else waits for it.
#[test]
fn a_thousand_different_subscriptions_are_not_looked_through_for_each_partition() {
    let mut group = Group::alike(&[], &[3_000, 1]);
    let all = group.subscriptions[0].clone();
    for member in 0..1_000 {
        // Each member also has a topic of its own.
        let mut own = [0; 16];
        own[..8].copy_from_slice(&(1_000_u64 + member).to_be_bytes());
        group.partitions.insert(Uuid(own), 0);
        group.subscriptions.push(&all | &[Uuid(own)].into());
        group
            .members
            .push(Someone::new(&member.to_string(), group.subscriptions.len() - 1));
    }
    for assignor in [Assignor::Uniform, Assignor::Range, Assignor::Uniform] {
        LOOKS.set(0);
        group.assign(assignor);
        group.check();
        assert!(LOOKS.get() < 100_000, "{} looks", LOOKS.get());
    }
    assert!(group.loads().iter().all(|load| (3..=4).contains(load)));
}

#[test]
fn the_work_of_an_assignment_grows_with_the_partitions_that_move_and_not_with_their_square() {
    let mut group = Group::alike(&["first"], &[3_000, 1]);
    group.assign(Assignor::Uniform);
    group.subscriptions.push([topic(1)].into());
    let joining = (0..1_000).map(|member| Someone::new(&member.to_string(), member % 2));
    group.members.extend(joining);
    LOOKS.set(0);
    group.assign(Assignor::Uniform);
    group.check();
    assert!(LOOKS.get() < 30_000, "{} looks", LOOKS.get());
    assert!(group.loads().iter().all(|load| (2..=3).contains(load)));
}

#[test]
fn random_groups_are_assigned_whole_and_evenly() {
    let mut random = Random::new(5);
    let mut below = |bound: u64| (random.next() % bound) as usize;
    for round in 0..2_000 {
        let topics: Vec<i32> = (0..1 + below(6)).map(|_| below(9) as i32).collect();
        let mut group = Group::alike(&[], &topics);
        let is_alike = round % 2 == 0;
        if !is_alike {
            for _ in 0..below(4) {
                let some = group
                    .partitions
                    .keys()
                    .filter(|_| below(2) == 0)
                    .copied()
                    .collect();
                group.subscriptions.push(some);
            }
        }
        for step in 0..8 {
            match below(3) {
                0 if !group.members.is_empty() => {
                    drop(group.members.remove(below(group.members.len() as u64)))
                }
                _ => {
                    let subscription = below(group.subscriptions.len() as u64);
                    group.members.push(Someone::new(&format!("{step}"), subscription));
                }
            }
            group.members.sort_by(|one, other| one.name.cmp(&other.name));
            let before: Vec<BTreeSet<TopicIdPartition>> =
                group.members.iter().map(|one| one.current.clone()).collect();
            group.assign(Assignor::Uniform);
            group.check();
            if group.subscriptions.len() == 1 && !group.members.is_empty() {
                let loads = group.loads();
                assert!(
                    loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1,
                    "{loads:?}"
                );
                // A member gives up partitions only until it has its fair share.
                for (member, before) in group.members.iter().zip(&before) {
                    let lost = before.difference(&member.current).count();
                    assert!(lost == 0 || member.current.is_subset(before), "{}", group.shown());
                }
            }
            let settled = group.shown();
            group.assign(Assignor::Uniform);
            assert_eq!(group.shown(), settled, "nothing moves where nothing has changed");
            if below(4) == 0 {
                group.assign(Assignor::Range);
                group.check();
            }
        }
    }
}
