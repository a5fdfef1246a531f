//! Kafka's rules by example, and against a model that checks every rule.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::acl::{ReservedTopics, WILDCARD};

const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

/// `allow alice READ on TOPIC:LITERAL:x`, with `*` for `User:*`, and `pay*` for a prefix.
fn acl(text: &str) -> Acl {
    let words: Vec<&str> = text.split(' ').collect();
    let [permission, principal, operation, name] = words[..] else {
        panic!("{text}")
    };
    let (pattern, name) = match name.strip_suffix(WILDCARD) {
        Some(beginning) if !beginning.is_empty() => (PatternType::Prefixed, beginning),
        _ => (PatternType::Literal, name),
    };
    Acl {
        resource_type: ResourceType::Topic,
        pattern,
        name: name.into(),
        principal: format!("User:{principal}").into(),
        host: "*".into(),
        operation: Operation::from_name(operation).unwrap(),
        permission: Permission::from_name(permission).unwrap(),
    }
}

fn rules(texts: &[&str]) -> AclRules {
    let mut rules = AclRules::default();
    for text in texts {
        assert!(rules.insert(acl(text)));
    }
    rules
}

fn ask(rules: &AclRules, question: &str) -> &'static str {
    let words: Vec<&str> = question.split(' ').collect();
    let [user, operation, name] = words[..] else {
        panic!("{question}")
    };
    let principals = [format!("User:{user}").into()];
    let operation = Operation::from_name(operation).unwrap();
    let decision = match name {
        "any" => rules.authorize_any(&principals, HOST, operation, ResourceType::Topic),
        name => rules.authorize(&principals, HOST, operation, ResourceType::Topic, name),
    };
    match decision {
        AclDecision::Allowed(_) => "allowed",
        AclDecision::Denied(_) | AclDecision::NotAllowed => "denied",
        AclDecision::Uncovered => "default",
    }
}

#[track_caller]
fn check(texts: &[&str], questions: &[(&str, &str)]) {
    let rules = rules(texts);
    for (question, expected) in questions {
        assert_eq!(ask(&rules, question), *expected, "{question} with {texts:?}");
    }
}

#[test]
fn one_rule_closes_its_resource_to_all_others_and_leaves_the_rest_to_the_default() {
    check(
        &["allow a read x"],
        &[
            ("a read x", "allowed"),
            ("b read x", "denied"),
            ("b read y", "default"),
        ],
    );
    check(&["allow a read *"], &[("b read y", "denied")]);
    check(
        &["allow a read pa*"],
        &[("b read pay", "denied"), ("b read p", "default")],
    );
}

#[test]
fn to_allow_implies_a_look_and_to_deny_implies_nothing() {
    for operation in ["read", "write", "delete", "alter"] {
        let rule = format!("allow a {operation} x");
        check(&[&rule], &[("a describe x", "allowed"), ("a create x", "denied")]);
        let rule = format!("deny a {operation} x");
        check(&["allow * all *", &rule], &[("a describe x", "allowed")]);
    }
    check(&["allow a create x"], &[("a describe x", "denied")]);
    check(
        &["allow a alter-configs x"],
        &[("a describe-configs x", "allowed"), ("a describe x", "denied")],
    );
}

#[test]
fn what_denies_comes_first_wherever_it_stands() {
    check(
        &["allow * all *", "deny a read x"],
        &[
            ("a read x", "denied"),
            ("a write x", "allowed"),
            ("b read x", "allowed"),
        ],
    );
    check(
        &["allow a all pay*", "deny * delete payroll"],
        &[("a delete payroll", "denied"), ("a delete payments", "allowed")],
    );
    check(&["allow a read x", "deny a all *"], &[("a read x", "denied")]);
}

#[test]
fn names_are_compared_by_case_and_byte() {
    check(
        &["allow a read X"],
        &[("a read x", "default"), ("A read X", "denied")],
    );
    check(
        &["allow a read ä*"],
        &[("a read äö", "allowed"), ("a read ö", "default")],
    );
}

#[test]
fn any_topic_is_one_that_no_denial_takes_away() {
    let cases: [(&[&str], &str); 8] = [
        (&["allow a write x"], "allowed"),
        (&["allow a write *", "deny a write x"], "allowed"),
        (&["allow a write x", "deny a write *"], "denied"),
        (&["allow a write x", "deny a write x"], "default"),
        (&["allow a write x*", "deny a write x"], "allowed"),
        (&["allow a write xyz", "deny a write xy*"], "default"),
        (&["allow a write xyz", "deny b write xy*"], "allowed"),
        (&["allow b write *"], "denied"),
    ];
    for (texts, expected) in cases {
        check(texts, &[("a write any", expected)]);
    }
}

#[test]
fn removing_one_rule_of_a_resource_leaves_the_others() {
    // CVE-2024-27309: the first rule made Kafka ignore the second.
    let mut rules = rules(&["allow a read x", "deny b read x", "allow * read *"]);
    assert!(rules.remove(&acl("allow a read x")));
    assert!(!rules.remove(&acl("allow a read x")));
    assert_eq!(ask(&rules, "b read x"), "denied");
    assert!(rules.remove(&acl("deny b read x")) && rules.remove(&acl("allow * read *")));
    assert!(rules.is_empty() && rules.by_principal.is_empty());
    assert_eq!(ask(&rules, "b read x"), "default");
}

#[test]
fn groups_are_asked_about_like_their_members() {
    let mut rules = rules(&["allow a read x"]);
    rules.insert(Acl {
        principal: "Group:ops".into(),
        ..acl("allow a read y")
    });
    let member = ["User:m".into(), "Group:ops".into()];
    let authorize = |name| rules.authorize(&member, HOST, Operation::Read, ResourceType::Topic, name);
    assert!(matches!(authorize("y"), AclDecision::Allowed(_)));
    assert_eq!(authorize("x"), AclDecision::NotAllowed);
}

/// Checks every rule, as Kafka's documentation describes it.
fn model(acls: &BTreeSet<Acl>, user: &str, host: IpAddr, operation: Operation, name: &str) -> &'static str {
    let covers = |acl: &&Acl| match acl.pattern {
        PatternType::Literal => &*acl.name == WILDCARD || &*acl.name == name,
        PatternType::Prefixed => name.starts_with(&*acl.name),
    };
    let concerns = |acl: &&Acl| {
        let implied: &[Operation] = match operation {
            _ if acl.permission == Permission::Deny => &[],
            Operation::Describe => &[
                Operation::Read,
                Operation::Write,
                Operation::Delete,
                Operation::Alter,
            ],
            Operation::DescribeConfigs => &[Operation::AlterConfigs],
            _ => &[],
        };
        let is_operation =
            acl.operation == Operation::All || acl.operation == operation || implied.contains(&acl.operation);
        let is_user = &*acl.principal == EVERYBODY || *acl.principal == format!("User:{user}");
        is_operation && is_user && HostRule::parse(&acl.host).unwrap().covers(host)
    };
    let covering: Vec<&Acl> = acls.iter().filter(covers).collect();
    let mut rules_for = covering.iter().copied().filter(|acl| concerns(acl));
    if rules_for.clone().any(|acl| acl.permission == Permission::Deny) {
        "denied"
    } else if rules_for.next().is_some() {
        "allowed"
    } else if covering.is_empty() {
        "default"
    } else {
        "denied"
    }
}

fn any_acl() -> impl Strategy<Value = Acl> {
    let principals = prop::sample::select(vec!["User:a", "User:b", EVERYBODY]);
    let hosts = prop::sample::select(vec!["*", "192.0.2.1", "192.0.2.0/30", "::1"]);
    let operations = prop::sample::select(Operation::ALL);
    let permissions = prop::sample::select(Permission::ALL);
    let patterns = prop::sample::select(PatternType::ALL);
    let names = prop_oneof![4 => "[xy]{1,3}", 1 => Just("*".to_owned())];
    (patterns, names, principals, hosts, operations, permissions).prop_map(
        |(pattern, name, principal, host, operation, permission)| Acl {
            resource_type: ResourceType::Topic,
            pattern,
            name: name.into(),
            principal: principal.into(),
            host: host.into(),
            operation,
            permission,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]
    #[test]
    fn decisions_are_those_of_checking_every_rule(
        acls in prop::collection::btree_set(any_acl(), 0..12),
        removed in prop::collection::vec(any::<prop::sample::Index>(), 0..4),
        questions in prop::collection::vec(("[ab]", "[xy]{0,4}", 1u8..4, prop::sample::select(Operation::ALL)), 8),
    ) {
        let mut acls = acls;
        let mut rules = AclRules::default();
        for acl in &acls {
            rules.insert(acl.clone());
        }
        for index in removed {
            if let Some(acl) = acls.iter().nth(index.index(acls.len().max(1))).cloned() {
                rules.remove(&acl);
                acls.remove(&acl);
            }
        }
        for (user, name, last, operation) in questions {
            let host = IpAddr::from([192, 0, 2, last]);
            let principals = [format!("User:{user}").into()];
            let decision = match rules.authorize(&principals, host, operation, ResourceType::Topic, &name) {
                AclDecision::Allowed(_) => "allowed",
                AclDecision::Denied(_) | AclDecision::NotAllowed => "denied",
                AclDecision::Uncovered => "default",
            };
            prop_assert_eq!(decision, model(&acls, &user, host, operation, &name));
        }
    }
}

#[test]
fn only_a_rule_with_its_stem_opens_a_reserved_topic() {
    let reserved = ReservedTopics::with(vec!["workers".to_owned()]);
    let may_read = |texts: &[&str], topic: &str| {
        let stem = reserved
            .guard(Operation::Read, ResourceType::Topic, topic)
            .unwrap();
        let rules = rules(texts);
        let decision = rules.authorize_reserved(&["User:ann".into()], HOST, Operation::Read, topic, stem);
        assert_ne!(decision, AclDecision::Uncovered);
        matches!(decision, AclDecision::Allowed(_))
    };
    for (topic, too_short, enough) in [
        ("connect-configs", "connect*", "connect-*"),
        ("docker-connect-configs", "docker-*", "docker-connect*"),
        ("__klamm_sessions", "__*", "__klamm_*"),
        (
            "_confluent-ksql-default_query_copy-salaries",
            "_confluent*",
            "_confluent-ksql-default_query_*",
        ),
        ("_schemas", "_*", "_schemas"),
        ("workers", "work*", "workers"),
    ] {
        let (broad, narrow) = (
            format!("allow ann ALL {too_short}"),
            format!("allow ann READ {enough}"),
        );
        assert!(
            !may_read(&[], topic) && !may_read(&["allow ann ALL *", &broad], topic),
            "{topic}"
        );
        assert!(may_read(&["allow ann ALL *", &narrow], topic), "{topic}");
        assert!(!may_read(&["deny * READ *", &narrow], topic), "{topic}");
    }
    assert!(!reserved.contains("connect-events") && !reserved.contains("car-connect-status"));
}
