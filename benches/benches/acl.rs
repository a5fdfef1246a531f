//! The cost of one decision among 100,000 access rules, when the broker does not remember its response.
//!
//! `cargo bench -p klamm -p klamm-benches --bench acl`

use std::hint::black_box;
use std::net::IpAddr;
use std::sync::Arc;

use criterion::{Criterion, criterion_group, criterion_main};
use klamm_security::acl::{Acl, AclDecision, AclRules, Operation, PatternType, Permission, ResourceType};

/// A thousand users, each with ninety topics and ten prefixes.
fn rules() -> AclRules {
    let mut rules = AclRules::default();
    for (user, number) in (0..1_000).flat_map(|user| (0..100).map(move |number| (user, number))) {
        let (pattern, name) = match number {
            0..10 => (PatternType::Prefixed, format!("team-{user}.app-{number}.")),
            _ => (PatternType::Literal, format!("team-{user}.topic-{number}")),
        };
        rules.insert(Acl {
            resource_type: ResourceType::Topic,
            pattern,
            name: name.into(),
            principal: format!("User:user-{user}").into(),
            host: "*".into(),
            operation: Operation::Read,
            permission: Permission::Allow,
        });
    }
    rules
}

fn decisions(criterion: &mut Criterion) {
    let rules = rules();
    let (principals, host) = ([Arc::from("User:user-500")], IpAddr::from([10, 0, 0, 7]));
    let ask = |topic| rules.authorize(&principals, host, Operation::Read, ResourceType::Topic, topic);
    for (name, topic, is_allowed) in [
        ("allowed by name", "team-500.topic-42", true),
        ("allowed by prefix", "team-500.app-7.orders", true),
        ("not allowed", "team-501.topic-42", false),
    ] {
        assert_eq!(matches!(ask(topic), AclDecision::Allowed(_)), is_allowed);
        criterion.bench_function(name, |bencher| bencher.iter(|| ask(black_box(topic))));
    }
}

criterion_group!(benches, decisions);
criterion_main!(benches);
