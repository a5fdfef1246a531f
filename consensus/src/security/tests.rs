//! Decisions about security survive the log and a snapshot unchanged.

use klamm_protocol::ErrorCode;
use klamm_security::acl::{Operation, PatternType, Permission, ResourceType};
use klamm_security::quota::EntityName;

use super::*;
use crate::controller::BrokerSessions;
use crate::image::{MetadataDelta, MetadataImage};
use crate::random::Random;
use crate::record::MetadataRecord;
use crate::replay::replay;
use crate::request::{ControllerRequest, ControllerResponse};
use crate::tests::controller;

/// Decides requests one after the other, and applies their records after encoding and decoding them.
#[derive(Default)]
struct Log {
    image: MetadataImage,
    records: usize,
}

impl Log {
    fn submit(&mut self, request: SecurityRequest) -> ControllerResponse {
        let request = ControllerRequest::Security(request);
        let decision = controller().decide(
            &self.image,
            &mut BrokerSessions::new(&self.image, 1),
            request,
            1,
            &mut Random::new(7),
        );
        for record in &decision.records {
            let record = MetadataRecord::decode(record.encode()).unwrap();
            replay(&mut self.image, &mut MetadataDelta::default(), &record).unwrap();
        }
        assert_eq!(self.image, decision.image);
        self.records += decision.records.len();
        decision.response
    }

    fn done(&mut self, request: SecurityRequest) {
        assert_eq!(
            self.submit(request),
            ControllerResponse::Security(SecurityResponse::Done)
        );
    }
}

fn acl(name: &str, user: &str) -> Acl {
    Acl {
        resource_type: ResourceType::Topic,
        pattern: PatternType::Prefixed,
        name: name.into(),
        principal: format!("User:{user}").into(),
        host: "10.0.0.0/8".into(),
        operation: Operation::Read,
        permission: Permission::Allow,
    }
}

fn named(name: &str) -> AclFilter {
    AclFilter {
        name: klamm_security::acl::NameFilter::Named(name.into()),
        ..AclFilter::default()
    }
}

fn token(id: &str, expires_ms: i64) -> Token {
    Token {
        id: id.into(),
        owner: "User:a".into(),
        requester: "User:b".into(),
        renewers: vec!["User:r".into()],
        issued_ms: 1,
        max_ms: 99,
        expires_ms,
    }
}

fn credential(hash: ScramHash) -> ScramCredential {
    ScramCredential::new(hash, "wonderland", b"salt", 4096)
}

#[test]
fn a_late_request_for_first_users_undoes_no_change_and_no_deletion() {
    let mut log = Log::default();
    let hash = ScramHash::Sha256;
    let set = |user: &'static str, password: Option<&str>| ScramChange {
        user: user.into(),
        hash,
        credential: password.map(|password| ScramCredential::new(hash, password, b"salt", 1)),
    };
    let first = |users: &[&'static str]| {
        let changes = users.iter().map(|user| set(user, Some("first")));
        SecurityRequest::AlterScram(changes.chain([ScramChange::only_new()]).collect())
    };
    log.submit(first(&["ann", "bob"]));
    log.submit(SecurityRequest::AlterScram(vec![
        set("ann", Some("changed")),
        set("bob", None),
    ]));
    log.submit(first(&["ann", "bob", "eve"]));
    let has = |user, password| {
        log.image
            .security
            .scram(user, hash)
            .map(|known| known.is_for(hash, password))
    };
    assert_eq!(
        [has("ann", "changed"), has("bob", "first"), has("eve", "first")],
        [Some(true), None, Some(true)]
    );
}

#[test]
fn security_metadata_survives_a_snapshot() {
    let mut log = Log::default();
    log.done(SecurityRequest::CreateAcls(
        (0..1500).map(|n| acl(&n.to_string(), "a")).collect(),
    ));
    let change = |hash| ScramChange {
        user: "alice".into(),
        hash,
        credential: Some(credential(hash)),
    };
    let deletion = ScramChange {
        credential: None,
        ..change(ScramHash::Sha256)
    };
    for change in [change(ScramHash::Sha256), deletion] {
        log.submit(SecurityRequest::AlterScram(vec![change]));
    }
    log.submit(SecurityRequest::AlterScram(vec![
        change(ScramHash::Sha256),
        change(ScramHash::Sha512),
    ]));
    let of = |user: Option<EntityName>, ip: Option<EntityName>| QuotaEntity {
        user,
        client_id: None,
        ip,
    };
    log.done(SecurityRequest::AlterQuotas(vec![
        (of(Some(EntityName::Default), None), QuotaKey::Request, Some(12.5)),
        (
            of(Some(EntityName::Named("a".into())), None),
            QuotaKey::Producer,
            Some(1e9),
        ),
        (
            of(None, Some(EntityName::Named("10.0.0.1".into()))),
            QuotaKey::Connection,
            Some(5.0),
        ),
    ]));
    log.done(SecurityRequest::PutToken(token("t", 50)));
    let mut image = MetadataImage::default();
    for record in log.image.security.records() {
        let record = MetadataRecord::decode(record.encode()).unwrap();
        replay(&mut image, &mut MetadataDelta::default(), &record).unwrap();
    }
    assert_eq!(image, log.image);
    assert_eq!(image.security.acls.len(), 1500);
    assert_eq!(
        image
            .security
            .scram("alice", ScramHash::Sha512)
            .unwrap()
            .iterations,
        4096
    );
    assert_eq!(image.security.token("t").unwrap().expires_ms, 50);
}

#[test]
fn a_rule_that_is_there_is_no_error_and_costs_no_record() {
    let mut log = Log::default();
    log.done(SecurityRequest::CreateAcls(vec![acl("x", "a"), acl("x", "a")]));
    log.done(SecurityRequest::CreateAcls(vec![acl("x", "a")]));
    assert_eq!((log.image.security.acls.len(), log.records), (1, 1));
}

#[test]
fn each_filter_lists_its_removed_rules_and_too_many_remove_nothing() {
    let mut log = Log::default();
    log.done(SecurityRequest::CreateAcls(vec![
        acl("x", "a"),
        acl("x", "b"),
        acl("y", "a"),
    ]));
    let ControllerResponse::Security(SecurityResponse::DeletedAcls(deleted)) =
        log.submit(SecurityRequest::DeleteAcls(vec![
            named("x"),
            named("x"),
            named("z"),
        ]))
    else {
        panic!("another answer")
    };
    assert_eq!(deleted.iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 0]);
    assert_eq!(log.image.security.acls.len(), 1);
    for part in 0..2 {
        log.done(SecurityRequest::CreateAcls(
            (0..6000)
                .map(|n| acl(&n.to_string(), &part.to_string()))
                .collect(),
        ));
    }
    let refused = log.submit(SecurityRequest::DeleteAcls(vec![AclFilter::default()]));
    let ControllerResponse::Refused(refusal) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(refusal.code, ErrorCode::INVALID_REQUEST);
    assert_eq!(log.image.security.acls.len(), 12_001);
    let refused = log.submit(SecurityRequest::DeleteAcls(vec![named("z"); 1_000]));
    assert!(
        matches!(refused, ControllerResponse::Refused(_)),
        "it would stop Raft for too long"
    );
}

#[test]
fn credentials_quotas_and_tokens_can_be_added_and_removed() {
    let mut log = Log::default();
    let mut empty = MetadataImage::default();
    empty.security.deleted_users.insert_mut("a".into());
    let scram = |credential| {
        SecurityRequest::AlterScram(vec![ScramChange {
            user: "a".into(),
            hash: ScramHash::Sha256,
            credential,
        }])
    };
    let altered = |results| ControllerResponse::Security(SecurityResponse::AlteredScram(results));
    assert_eq!(
        log.submit(scram(Some(credential(ScramHash::Sha256)))),
        altered(vec![Ok(())])
    );
    assert_eq!(log.submit(scram(None)), altered(vec![Ok(())]));
    let ControllerResponse::Security(SecurityResponse::AlteredScram(results)) = log.submit(scram(None))
    else {
        panic!("another answer")
    };
    assert_eq!(
        results[0].as_ref().unwrap_err().code,
        ErrorCode::RESOURCE_NOT_FOUND
    );
    let quota = |value| {
        let entity = QuotaEntity {
            client_id: Some(EntityName::Default),
            ..QuotaEntity::default()
        };
        SecurityRequest::AlterQuotas(vec![(entity, QuotaKey::Consumer, value)])
    };
    log.done(quota(Some(1.0)));
    log.done(quota(None));
    log.done(SecurityRequest::PutToken(token("t", 50)));
    log.done(SecurityRequest::PutToken(token("t", 60)));
    assert_eq!(log.image.security.tokens().count(), 1);
    log.done(SecurityRequest::RemoveTokens(vec!["t".into()]));
    assert_eq!(log.image, empty);
}

#[test]
fn the_changes_of_a_user_are_whole_and_its_tokens_end_with_its_last_credential() {
    use ScramHash::{Sha256, Sha512};
    let mut log = Log::default();
    let change = |hash, is_set: bool| ScramChange {
        user: "a".into(),
        hash,
        credential: is_set.then(|| credential(hash)),
    };
    let mut of_another = token("other", 50);
    of_another.owner = "User:b".into();
    log.done(SecurityRequest::PutToken(of_another));
    log.done(SecurityRequest::PutToken(token("t", 50)));
    let mut alter = |changes: &[ScramChange]| {
        log.submit(SecurityRequest::AlterScram(changes.to_vec()));
        let security = &log.image.security;
        (security.scram_users().count(), security.tokens().count())
    };
    assert_eq!(alter(&[change(Sha256, false), change(Sha512, true)]), (0, 2));
    assert_eq!(alter(&[change(Sha256, true)]), (1, 2));
    assert_eq!(alter(&[change(Sha256, false), change(Sha512, true)]), (1, 2));
    assert_eq!(alter(&[change(Sha512, false)]), (0, 1));
    assert!(log.image.security.token("other").is_some());
}
