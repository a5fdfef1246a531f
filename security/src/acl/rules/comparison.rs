//! Compares random authorization checks against Kafka's own authorizer. `KLAMM_KAFKA` names a launcher of a real Kafka.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::*;
use crate::acl::WILDCARD;

const ROUNDS: usize = 2_000;
const QUESTIONS: usize = 50;

const TYPES: [ResourceType; 2] = [ResourceType::Topic, ResourceType::Group];
const USERS: [&str; 3] = ["User:a", "User:b", "User:ab"];
const CLIENTS: [&str; 4] = ["192.0.2.1", "192.0.2.9", "10.1.2.3", "0:0:0:0:0:0:0:1"];
const HOSTS: [&str; 9] = [
    WILDCARD,
    WILDCARD,
    "192.0.2.1",
    "192.0.2.9/30",
    "10.0.0.0/8",
    "0.0.0.0/0",
    "0:0:0:0:0:0:0:1",
    "::/64",
    "some.host",
];

/// An authorization check: principal, host, operation, resource type and name; `None` means any resource.
type AclCheck = (
    &'static str,
    &'static str,
    Operation,
    ResourceType,
    Option<String>,
);

fn operation() -> impl Strategy<Value = Operation> {
    let single = Operation::ALL
        .iter()
        .copied()
        .filter(|operation| *operation != Operation::All);
    prop::sample::select(single.collect::<Vec<_>>())
}

fn rule() -> impl Strategy<Value = Acl> {
    let select = prop::sample::select::<&'static str>;
    let principals = select([&USERS[..], &[EVERYBODY]].concat());
    let names = prop_oneof![6 => "[xyz]{1,4}", 1 => Just(WILDCARD.to_owned())];
    let operations = prop_oneof![4 => operation(), 1 => Just(Operation::All)];
    let permissions = prop::sample::select(Permission::ALL);
    let patterns = (
        prop::sample::select(&TYPES[..]),
        prop::sample::select(PatternType::ALL),
    );
    (
        patterns,
        names,
        principals,
        select(HOSTS.to_vec()),
        operations,
        permissions,
    )
        .prop_map(
            |((resource_type, pattern), name, principal, host, operation, permission)| Acl {
                resource_type,
                pattern,
                name: name.into(),
                principal: principal.into(),
                host: host.into(),
                operation,
                permission,
            },
        )
}

fn question() -> impl Strategy<Value = AclCheck> {
    let names = prop_oneof![9 => "[xyz]{1,5}".prop_map(Some), 1 => Just(None)];
    let clients = (
        prop::sample::select(&USERS[..]),
        prop::sample::select(&CLIENTS[..]),
    );
    (clients, operation(), prop::sample::select(&TYPES[..]), names).prop_map(
        |((user, client), operation, resource_type, name)| {
            // Brokers ask about any resource for WRITE alone, which no other operation implies.
            let operation = if name.is_some() {
                operation
            } else {
                Operation::Write
            };
            (user, client, operation, resource_type, name)
        },
    )
}

fn decision(rules: &AclRules, (user, client, operation, resource_type, name): &AclCheck) -> char {
    let (principals, host) = ([(*user).into()], client.parse().unwrap());
    let decision = match name {
        Some(name) => rules.authorize(&principals, host, *operation, *resource_type, name),
        None => rules.authorize_any(&principals, host, *operation, *resource_type),
    };
    match decision {
        AclDecision::Allowed(_) => 'a',
        AclDecision::Denied(_) | AclDecision::NotAllowed => 'd',
        AclDecision::Uncovered => 'n',
    }
}

/// Rules and checks as `Decide.java` reads them.
fn line(rules: &BTreeSet<Acl>, questions: &[AclCheck]) -> String {
    let rules = rules.iter().map(|rule| {
        format!(
            "+ {} {} {} {} {} {} {}",
            rule.resource_type.number(),
            rule.pattern.number(),
            rule.name,
            rule.principal,
            rule.host,
            rule.operation.number(),
            rule.permission.number()
        )
    });
    let questions = questions
        .iter()
        .map(|(user, client, operation, resource_type, name)| {
            let (operation, resource_type) = (operation.number(), resource_type.number());
            let name = name.as_deref().unwrap_or_default();
            format!("? {user} {client} {operation} {resource_type} {name}")
                .trim_end()
                .to_owned()
        });
    rules.chain(questions).collect::<Vec<_>>().join("\t")
}

#[test]
#[ignore = "needs an Apache Kafka: tests/run --all runs it"]
fn apache_kafka_authorizes_random_requests_alike() {
    let launcher = std::env::var_os("KLAMM_KAFKA").expect("KLAMM_KAFKA names a launcher of Kafka");
    let jars = Command::new(launcher)
        .args(["classpath", "broker"])
        .output()
        .unwrap();
    assert!(jars.status.success(), "{jars:?}");
    let mut kafka = Command::new("java")
        .arg("-cp")
        .arg(String::from_utf8(jars.stdout).unwrap().trim())
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/src/acl/rules/Decide.java"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut asked = kafka.stdin.take().unwrap();
    let mut responses = BufReader::new(kafka.stdout.take().unwrap()).lines();
    let rounds = (
        prop::collection::btree_set(rule(), 0..25),
        prop::collection::vec(question(), QUESTIONS),
    );
    let mut runner = TestRunner::deterministic();
    for _ in 0..ROUNDS {
        let (acls, questions) = rounds.new_tree(&mut runner).unwrap().current();
        writeln!(asked, "{}", line(&acls, &questions)).unwrap();
        let mut rules = AclRules::default();
        for acl in &acls {
            rules.insert(acl.clone());
        }
        let theirs = responses.next().expect("an answer to each line").unwrap();
        assert_eq!(theirs.len(), QUESTIONS);
        for (question, theirs) in questions.iter().zip(theirs.chars()) {
            assert_eq!(decision(&rules, question), theirs, "{question:?} with {acls:#?}");
        }
    }
    drop(asked);
    assert!(kafka.wait().unwrap().success());
}
