//! Tests of the sign-on's decisions. `tests/clients/console/test_sign_on.py` runs the whole flow.

use std::collections::BTreeMap;

use klamm_security::Secret;
use serde_json::{Value, json};

use super::config::SignOnConfig;
use super::flow::{self, Claims, ProviderMetadata, SignInAttempt, SignInError};
use super::sessions::{ProviderGrant, RecordCipher, SessionRecord, SessionTable, SignOnSession};

const ISSUER: &str = "https://id.example/shop";
const HOUR_MS: i64 = 3_600_000;

/// Reads valid settings with some changes. All names lack `klamm.console.`.
fn read(changes: &[(&str, &str)]) -> Result<Option<SignOnConfig>, String> {
    let usual = [
        ("url", "https://klamm.example/"),
        ("oidc.issuer", ISSUER),
        ("oidc.client.id", "console"),
        ("oidc.client.secret", "secret"),
        ("session.max.age.ms", "3600000"),
        ("authorizer.class.name", "StandardAuthorizer"),
    ];
    let settings: BTreeMap<&str, &str> = usual.iter().chain(changes).copied().collect();
    SignOnConfig::read(|name| settings.get(name.trim_start_matches("klamm.console.")).copied())
}

fn config(changes: &[(&str, &str)]) -> SignOnConfig {
    read(changes).unwrap().unwrap()
}

fn claims(value: Value) -> Claims {
    serde_json::from_value(value).unwrap()
}

fn attempt(return_path: &str) -> SignInAttempt {
    SignInAttempt::new(Secret::new("seed"), return_path)
}

#[test]
fn a_missing_or_invalid_setting_is_named() {
    for (change, named) in [
        (("oidc.issuer", ""), "oidc.issuer"),
        (("oidc.issuer", "id.example"), "oidc.issuer"),
        (
            (
                "oidc.issuer",
                "https://id.example/.well-known/openid-configuration",
            ),
            "oidc.issuer",
        ),
        (("oidc.client.id", ""), "oidc.client.id"),
        (("url", ""), "console.url"),
        (("url", "https://example.com/klamm"), "console.url"),
        (("url", "https://ann@example.com"), "console.url"),
        (("oidc.client.secret", ""), "session.key"),
        (("session.key", "short"), "session.key"),
        (("oidc.claim.check", "@.hd =="), "oidc.claim.check"),
        (("authorizer.class.name", ""), "oidc.claim.check"),
        (("allow.everyone.if.no.acl.found", "true"), "oidc.claim.check"),
        (("oidc.issuer", "https://accounts.google.com"), "oidc.claim.check"),
    ] {
        let problem = read(&[change]).unwrap_err();
        assert!(problem.contains(named), "{change:?}: {problem}");
    }
    assert!(
        read(&[("oidc.issuer", ""), ("oidc.client.id", "")])
            .unwrap()
            .is_none()
    );
}

#[test]
fn claims_default_to_those_of_the_brokers_and_openid_is_always_requested() {
    let config = config(&[
        ("sasl.oauthbearer.sub.claim.name", "upn"),
        ("klamm.oauthbearer.groups.claim.name", "teams"),
        ("oidc.groups.claim", "roles"),
        ("oidc.scopes", "profile, groups"),
    ]);
    assert_eq!(
        [
            config.user_rules.jwt.principal_claim,
            config.user_rules.jwt.groups_claim,
            config.scopes
        ],
        ["upn", "roles", "openid profile groups"]
    );
}

#[test]
fn a_discovery_document_needs_the_issuer_and_keeps_tls() {
    let parse = |name: &str, value: &str| {
        let mut document = json!({
            "issuer": ISSUER,
            "authorization_endpoint": "https://id.example/auth?tenant=1",
            "token_endpoint": "https://id.example/token",
            "jwks_uri": "https://id.example/keys",
        });
        document[name] = value.into();
        ProviderMetadata::parse(&document, ISSUER)
    };
    let metadata = parse("issuer", "https://id.example/shop/").unwrap();
    let url = attempt("/").authorization_url(&config(&[]), &metadata);
    assert!(
        url.starts_with("https://id.example/auth?tenant=1&response_type=code&"),
        "{url}"
    );
    assert!(!url.contains(attempt("/").verifier().reveal()) && !url.contains("seed"));
    for (name, value) in [
        ("issuer", "https://id.example/other"),
        ("token_endpoint", "http://id.example/token"),
        ("jwks_uri", "file:///keys"),
        ("authorization_endpoint", "javascript:void(0)"),
    ] {
        assert!(parse(name, value).unwrap_err().contains(name), "{value}");
    }
}

#[test]
fn only_a_page_of_the_console_is_a_return_path() {
    for own in ["/", "/topics/shop.orders?filter=a%3D1&from=//x", "/sql"] {
        let attempt = attempt(own);
        let resumed = SignInAttempt::resume(&attempt.cookie_value(), attempt.state().reveal());
        assert_eq!(resumed.unwrap().return_path, own);
    }
    let long = format!("/topics/{}", "a".repeat(2000));
    for foreign in [
        "",
        "https://other.example/",
        "//other.example",
        "/\\other.example",
        "@other.example",
        ".other.example",
        "/topics/\r\na: b",
        "/sign-on/start",
        long.as_str(),
    ] {
        assert_eq!(attempt(foreign).return_path, "/", "{foreign}");
    }
}

#[test]
fn a_token_has_to_be_for_this_attempt_and_this_client() {
    let attempt = attempt("/");
    assert!(SignInAttempt::resume(&attempt.cookie_value(), attempt.nonce().reveal()).is_none());
    let nonce = attempt.nonce().reveal().to_owned();
    for (token, is_valid) in [
        (json!({ "nonce": nonce, "aud": "console" }), true),
        (
            json!({ "nonce": nonce, "aud": ["console", "api"], "azp": "console" }),
            true,
        ),
        (json!({ "nonce": nonce, "aud": ["console", "api"] }), false),
        (json!({ "nonce": nonce, "aud": "console", "azp": "other" }), false),
        (
            json!({ "nonce": nonce, "aud": "console", "azp": ["other"] }),
            false,
        ),
        (json!({ "nonce": "other", "aud": "console" }), false),
        (json!({ "aud": "console" }), false),
    ] {
        let result = attempt.check_token(&claims(token.clone()), &config(&[]));
        assert_eq!(result.is_ok(), is_valid, "{token}");
    }
}

#[test]
fn a_user_needs_a_verified_address_and_all_groups() {
    let config = config(&[("oidc.name.claim", "email")]);
    let user = |token: Value| flow::user_of(&claims(token), &config);
    assert_eq!(
        user(json!({ "email": "a@b", "email_verified": true, "groups": ["ops"] }))
            .unwrap()
            .groups,
        ["ops"]
    );
    for unverified in [json!(false), json!("false"), Value::Null] {
        assert!(user(json!({ "email": "a@b", "email_verified": unverified })).is_err());
    }
    let overage = json!({ "email": "a@b", "_claim_names": { "groups": "src1" } });
    assert_eq!(user(overage), Err(SignInError::TooManyGroups));
}

#[test]
fn the_spelling_of_a_claim_changes_no_check() {
    for (email, groups) in [("$.email", "$.groups"), ("['email']", "$['groups']")] {
        let config = config(&[("oidc.name.claim", email), ("oidc.groups.claim", groups)]);
        let user = |token: Value| flow::user_of(&claims(token), &config);
        assert!(user(json!({ "email": "a@b", "email_verified": true })).is_ok());
        assert!(user(json!({ "email": "a@b", "email_verified": false })).is_err());
        let overage = json!({ "email": "a@b", "_claim_names": { "groups": "src1" } });
        assert_eq!(user(overage), Err(SignInError::TooManyGroups));
    }
}

#[test]
fn user_info_is_needed_unless_the_token_lists_the_groups() {
    let is_complete = |token: Value| flow::is_complete(&claims(token), &config(&[]));
    assert!(is_complete(json!({ "sub": "ann", "groups": "ops" })));
    assert!(is_complete(json!({ "sub": "ann", "groups": [] })));
    assert!(!is_complete(json!({ "sub": "ann" })));
    assert!(!is_complete(json!({ "groups": ["ops"] })));
}

#[test]
fn user_info_says_whether_the_address_of_the_token_is_verified() {
    let config = config(&[("oidc.name.claim", "email")]);
    for (email, is_verified, signs_in) in [("a@b", true, true), ("a@b", false, false), ("c@d", true, false)] {
        let mut token = claims(json!({ "sub": "1", "email": "a@b", "groups": ["ops"] }));
        assert!(!flow::is_complete(&token, &config));
        let user_info = json!({ "sub": "1", "email": email, "email_verified": is_verified });
        flow::add_user_info(&mut token, user_info).unwrap();
        assert_eq!(flow::user_of(&token, &config).is_ok(), signs_in, "{token:?}");
    }
}

#[test]
fn a_claim_can_be_required_as_at_the_listeners() {
    for setting in ["oidc.claim.check", "klamm.oauthbearer.claim.check"] {
        let config = config(&[(setting, "@.hd == 'shop.example'"), ("authorizer.class.name", "")]);
        let signs_in = |token: Value| flow::user_of(&claims(token), &config).is_ok();
        assert!(signs_in(json!({ "sub": "1", "hd": "shop.example" })));
        assert!(!signs_in(json!({ "sub": "1", "hd": "other.example" })));
        assert!(!signs_in(json!({ "sub": "1" })));
    }
}

#[test]
fn user_info_only_completes_the_token_of_its_own_subject() {
    let mut token = claims(json!({ "sub": "1", "name": "ann" }));
    assert!(flow::add_user_info(&mut token, json!({ "sub": "2", "groups": ["admins"] })).is_err());
    flow::add_user_info(
        &mut token,
        json!({ "sub": "1", "name": "bob", "groups": ["ops"] }),
    )
    .unwrap();
    assert_eq!(
        token,
        claims(json!({ "sub": "1", "name": "ann", "groups": ["ops"] }))
    );
}

/// Begins a session in a table, and returns its record.
fn begin(table: &mut SessionTable, id: &str, user: &str, now_ms: i64) -> SessionRecord {
    let session = SignOnSession {
        id: id.to_owned(),
        user: user.to_owned(),
        ..SignOnSession::default()
    };
    let record = table.begin(session, now_ms).unwrap();
    table.apply(record.clone(), now_ms);
    record
}

#[test]
fn a_session_has_a_longest_age_which_a_lower_setting_shortens() {
    let record = begin(&mut SessionTable::new(HOUR_MS), "a", "ann", 1000);
    for (max_age_ms, expires_ms) in [
        (HOUR_MS, 1000 + HOUR_MS),
        (2 * HOUR_MS, 1000 + HOUR_MS),
        (5000, 6000),
    ] {
        let mut table = SessionTable::new(max_age_ms);
        table.apply(record.clone(), 2000);
        assert!(table.find("a", expires_ms - 1).is_some());
        assert!(table.find("a", expires_ms).is_none());
        table.expire(expires_ms);
        assert!(table.is_empty());
    }
}

#[test]
fn a_session_lasts_as_long_as_its_latest_grant() {
    let session = |id: &str, expires_ms, refresh_token| SignOnSession {
        id: id.to_owned(),
        grant: Some(ProviderGrant::new(1000, expires_ms, refresh_token)),
        ..SignOnSession::default()
    };
    let mut table = SessionTable::new(HOUR_MS);
    let last = table.begin(session("last", 5000, None), 1000).unwrap();
    let first = table.begin(session("a", 5000, Some("one")), 1000).unwrap();
    let renewed = table.begin(session("a", 9000, Some("two")), 1000).unwrap();
    for record in [last, first.clone(), renewed, first] {
        table.apply(record, 1000);
    }
    assert!(table.find("last", 4999).is_some() && table.find("last", 5000).is_none());
    let found = table.find("a", 9000).unwrap();
    assert!(found.is_granted(8999) && !found.is_granted(9000));
    assert_eq!(
        [6999, 7000].map(|now_ms| found.due_refresh_token(now_ms)),
        [None, Some("two")]
    );
}

#[test]
fn no_order_or_repetition_of_records_brings_a_session_back() {
    let mut first = SessionTable::new(HOUR_MS);
    let began = begin(&mut first, "a", "ann", 9000);
    let other = begin(&mut first, "b", "bob", 9000);
    // The clock of the node that ends the session is behind.
    for ended in [first.end("a", 5000).unwrap(), first.end_user("ann", 5000)] {
        for records in [[&began, &ended, &began], [&ended, &began, &began]] {
            let mut table = SessionTable::new(HOUR_MS);
            table.apply(other.clone(), 9000);
            for record in records {
                table.apply(record.clone(), 9000);
                table.expire(9000);
            }
            assert!(table.find("a", 9000).is_none(), "{records:?}");
            begin(&mut table, "c", "ann", 6000);
            let ids = Vec::from_iter(table.list(9000).iter().map(|session| session.id.clone()));
            assert_eq!(ids, ["c", "b"]);
        }
    }
}

#[test]
fn a_user_with_many_sessions_loses_only_its_own_oldest() {
    let mut table = SessionTable::new(HOUR_MS);
    begin(&mut table, "bob", "bob", 1);
    for number in 1..=60 {
        begin(&mut table, &number.to_string(), "ann", number);
    }
    let valid = ["bob", "10", "11", "60"].map(|id| table.find(id, 100).is_some());
    assert_eq!(valid, [true, false, true, true]);
}

#[test]
fn a_record_from_the_far_future_locks_no_user_out() {
    let mut table = SessionTable::new(HOUR_MS);
    let (user, up_to_ms) = ("ann".to_owned(), i64::MAX);
    table.apply(SessionRecord::UserEnded { user, up_to_ms }, 1000);
    begin(&mut table, "a", "ann", 1000);
    assert!(table.find("a", 1000).is_some());
}

#[test]
fn only_the_same_key_opens_an_unchanged_record() {
    let record = begin(&mut SessionTable::new(HOUR_MS), "a", "annabelle", 1000);
    let cipher = RecordCipher::new(&config(&[]));
    let sealed = cipher.seal(&record);
    assert_eq!(RecordCipher::new(&config(&[])).open(&sealed), Some(record));
    assert!(!String::from_utf8_lossy(&sealed).contains("annabelle"));
    for change in [
        ("oidc.client.secret", "other"),
        ("oidc.issuer", "https://other.example"),
    ] {
        assert_eq!(RecordCipher::new(&config(&[change])).open(&sealed), None);
    }
    for at in 0..sealed.len() {
        let mut changed = sealed.clone();
        changed[at] ^= 1;
        assert_eq!([cipher.open(&changed), cipher.open(&sealed[..at])], [None, None]);
    }
}
