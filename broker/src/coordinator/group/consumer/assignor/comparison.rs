//! Random groups that Kafka's own classes assign as well. `KLAMM_KAFKA` names a launcher of a real Kafka.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use klamm_protocol::Str;

use super::super::reconcile::TopicIdPartition;
use super::Assignor;
use super::tests::{Group, Someone};
use crate::base::random::Random;

const GROUPS: u64 = 1_500;
const STEPS: u64 = 7;

/// A running `Assign.java`.
struct Kafka {
    process: Child,
    groups: ChildStdin,
    assignments: Lines<BufReader<ChildStdout>>,
}

impl Kafka {
    fn start() -> Kafka {
        let launcher = std::env::var_os("KLAMM_KAFKA").expect("KLAMM_KAFKA names a launcher of Kafka");
        let jars = Command::new(launcher)
            .args(["classpath", "broker"])
            .output()
            .unwrap();
        assert!(jars.status.success(), "{jars:?}");
        let program = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/src/coordinator/group/consumer/assignor/Assign.java"
        );
        let mut process = Command::new("java")
            .arg("-cp")
            .arg(String::from_utf8(jars.stdout).unwrap().trim())
            .arg(program)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        Kafka {
            groups: process.stdin.take().unwrap(),
            assignments: BufReader::new(process.stdout.take().unwrap()).lines(),
            process,
        }
    }

    fn assign(&mut self, assignor: Assignor, group: &Group) -> Vec<BTreeSet<TopicIdPartition>> {
        let topics: Vec<_> = group.partitions.keys().collect();
        let number = |topic| topics.iter().position(|known| *known == topic).unwrap();
        let counts: Vec<_> = group.partitions.values().map(i32::to_string).collect();
        let mut line = format!("{} {}", assignor.name(), counts.join(","));
        for member in &group.members {
            let subscription = &group.subscriptions[member.subscription];
            let topics: Vec<_> = subscription
                .iter()
                .map(|topic| number(topic).to_string())
                .collect();
            let has = member.current.iter();
            let has: Vec<_> = has
                .map(|(topic, partition)| format!("{}-{partition}", number(topic)))
                .collect();
            let instance = member.instance.as_deref().unwrap_or("-");
            let (topics, has) = (topics.join(","), has.join(","));
            write!(line, " {}/{instance}/{topics}/{has}", member.name).unwrap();
        }
        writeln!(self.groups, "{line}").unwrap();
        let response = self.assignments.next().expect("an answer to each line").unwrap();
        let topic_partition = |text: &str| {
            let (topic, partition) = text.split_once('-')?;
            Some((
                *topics[topic.parse::<usize>().unwrap()],
                partition.parse().unwrap(),
            ))
        };
        response
            .split(' ')
            .map(|partitions| partitions.split(',').filter_map(topic_partition).collect())
            .collect()
    }
}

/// The sum of the squares of the members' partition counts: the smaller, the more even.
fn unevenness<'a>(assignment: impl Iterator<Item = &'a BTreeSet<TopicIdPartition>>) -> usize {
    assignment
        .map(|partitions| partitions.len() * partitions.len())
        .sum()
}

/// The number of partitions that have changed their owner.
fn moved<'a>(
    before: &[BTreeSet<TopicIdPartition>],
    after: impl Iterator<Item = &'a BTreeSet<TopicIdPartition>>,
) -> usize {
    let had: BTreeSet<&TopicIdPartition> = before.iter().flatten().collect();
    let gains = before.iter().zip(after);
    let taken_over = gains.map(|(before, after)| {
        let new = after.difference(before);
        new.filter(|partition| had.contains(partition)).count()
    });
    taken_over.sum()
}

#[test]
#[ignore = "needs an Apache Kafka: tests/run --all runs it"]
fn apache_kafka_assigns_random_groups_alike() {
    let mut kafka = Kafka::start();
    let mut random = Random::new(11);
    let mut below = |bound: u64| (random.next() % bound) as usize;
    for round in 0..GROUPS {
        let topics: Vec<i32> = (0..1 + below(6)).map(|_| 1 + below(9) as i32).collect();
        let mut group = Group::alike(&[], &topics);
        for _ in 0..round % 2 * 3 {
            let keys = group.partitions.keys();
            let some = keys.filter(|_| below(2) == 0).copied().collect();
            group.subscriptions.push(some);
        }
        for step in 0..STEPS {
            if below(3) == 0 && group.members.len() > 1 {
                group.members.remove(below(group.members.len() as u64));
            } else {
                let subscription = below(group.subscriptions.len() as u64);
                let mut member = Someone::new(&format!("{}-{step}", below(1_000)), subscription);
                member.instance = (below(3) == 0).then(|| Str::from(format!("i{}-{step}", below(100))));
                group.members.push(member);
            }
            group.members.sort_by(|one, other| one.name.cmp(&other.name));
            let before: Vec<_> = group
                .members
                .iter()
                .map(|member| member.current.clone())
                .collect();

            let range = kafka.assign(Assignor::Range, &group);
            let uniform = kafka.assign(Assignor::Uniform, &group);
            group.assign(Assignor::Range);
            let own = group.members.iter().map(|member| &member.current);
            assert!(own.eq(&range), "range, group {round}, step {step}");

            for (member, before) in group.members.iter_mut().zip(&before) {
                member.current = before.clone();
            }
            group.assign(Assignor::Uniform);
            let own = || group.members.iter().map(|member| &member.current);
            let our = (unevenness(own()), moved(&before, own()));
            let their = (unevenness(uniform.iter()), moved(&before, uniform.iter()));
            // Kafka may stop before a group with different subscriptions is even. Only then may ours move more.
            assert!(
                our <= their,
                "uniform, group {round}, step {step}: {our:?} beside {their:?}"
            );
        }
    }
    kafka.process.kill().unwrap();
    kafka.process.wait().unwrap();
}
