//! Tokens of a provider made here: each rule refuses a violation, whatever the other rules say.

use jsonwebtoken::{EncodingKey, Header, encode};
use serde_json::json;

use super::*;

const NOW_MS: i64 = 1_700_000_000_000;
const NOW: i64 = NOW_MS / 1000;

/// A provider with one key.
struct Provider {
    key: EncodingKey,
    algorithm: Algorithm,
    jwk: Value,
}

impl Provider {
    fn new(id: &str) -> Provider {
        use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
        let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
        let key = EncodingKey::from_ec_der(pair.to_pkcs8v1().unwrap().as_ref());
        let mut jwk = Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap();
        jwk.common.key_id = Some(id.into());
        Provider {
            key,
            algorithm: Algorithm::ES256,
            jwk: serde_json::to_value(jwk).unwrap(),
        }
    }

    fn keys(&self) -> JwtKeys {
        JwtKeys::parse(
            json!({ "keys": [{"kty": "future"}, self.jwk] })
                .to_string()
                .as_bytes(),
        )
        .unwrap()
    }

    fn sign(&self, claims: &Value) -> String {
        let mut header = Header::new(self.algorithm);
        header.kid = self.jwk["kid"].as_str().map(str::to_owned);
        encode(&header, claims, &self.key).unwrap()
    }
}

fn claims() -> Value {
    json!({
        "sub": "alice", "iat": NOW - 10, "exp": NOW + 60, "iss": "https://id.example.org", "aud": ["kafka", "x"],
        "scope": "read write", "realm_access": { "roles": ["ops", "dev"] },
    })
}

fn rules() -> JwtRules {
    JwtRules {
        issuers: vec!["https://id.example.org".into()],
        audiences: vec!["kafka".into()],
        groups_claim: "realm_access.roles".into(),
        ..JwtRules::default()
    }
}

#[test]
fn a_good_token_names_its_user_groups_and_end() {
    let provider = Provider::new("one");
    let good = provider.keys().check(&provider.sign(&claims()), &rules(), NOW_MS);
    let expected = Claims {
        principal: "alice".into(),
        groups: vec!["ops".into(), "dev".into()],
        expires_ms: (NOW + 60) * 1000,
    };
    assert_eq!(good, Ok(expected));
    let scopes = JwtRules {
        groups_claim: "scope".into(),
        ..rules()
    };
    let good = provider
        .keys()
        .check(&provider.sign(&claims()), &scopes, NOW_MS)
        .unwrap();
    assert_eq!(good.groups, ["read", "write"]);
}

#[test]
fn each_rule_refuses_what_breaks_it() {
    let provider = Provider::new("one");
    let check = |name: &str, value: Value| {
        let mut claims = claims();
        claims[name] = value;
        provider
            .keys()
            .check(&provider.sign(&claims), &rules(), NOW_MS)
            .map(|_| ())
    };
    assert_eq!(check("exp", json!(NOW - 29)), Ok(()), "clocks may differ");
    assert_eq!(check("exp", json!(NOW - 30)), Err(JwtError::Expired));
    assert_eq!(check("nbf", json!(NOW + 31)), Err(JwtError::Early));
    assert_eq!(
        check("iss", json!("https://id.example.com")),
        Err(JwtError::Issuer)
    );
    assert_eq!(check("iss", Value::Null), Err(JwtError::Issuer));
    assert_eq!(check("aud", json!("kafkaesque")), Err(JwtError::Audience));
    assert_eq!(check("aud", json!("kafka")), Ok(()));
    for (name, value) in [
        ("exp", Value::Null),
        ("exp", json!("tomorrow")),
        ("exp", json!(-1)),
        ("iat", Value::Null),
        ("sub", json!(" ")),
        ("sub", json!(7)),
        ("scope", json!([1])),
    ] {
        assert_eq!(
            check(name, value.clone()),
            Err(JwtError::Claim(name.into())),
            "{name} {value}"
        );
    }
}

#[test]
fn a_foreign_signature_or_none_is_refused_with_every_combination_of_rules() {
    // CVE-2026-33557 and later ones: a setting that relaxes one check must not relax another.
    let (provider, stranger) = (Provider::new("one"), Provider::new("one"));
    let keys = provider.keys();
    let good = provider.sign(&claims());
    let (message, _) = good.rsplit_once('.').unwrap();
    let unsigned = |header: &str| {
        let header = BASE64URL.encode(header);
        format!("{header}.{}.", message.split('.').nth(1).unwrap())
    };
    for bits in 0..4 {
        let mut rules = rules();
        if bits & 1 != 0 {
            rules.issuers.clear();
        }
        if bits & 2 != 0 {
            rules.audiences.clear();
        }
        assert!(keys.check(&good, &rules, NOW_MS).is_ok());
        let foreign = stranger.sign(&claims());
        assert_eq!(keys.check(&foreign, &rules, NOW_MS), Err(JwtError::Signature));
        assert_eq!(
            JwtKeys::default().check(&good, &rules, NOW_MS),
            Err(JwtError::UnknownKey("one".into()))
        );
        for token in [
            unsigned(r#"{"alg":"none"}"#),
            unsigned(r#"{"alg":"None","kid":"one"}"#),
            unsigned(r#"{"alg":"ES256","kid":"one"}"#),
            unsigned(r#"{"alg":"HS256","kid":"one"}"#),
            format!("{message}."),
            format!("{message}.AAAA"),
            message.to_owned(),
            good[1..].to_owned(),
            String::new(),
        ] {
            assert!(keys.check(&token, &rules, NOW_MS).is_err(), "{token}");
        }
    }
}

#[test]
fn a_public_key_is_never_taken_for_a_shared_secret() {
    let provider = Provider::new("one");
    let secret = BASE64URL.decode(provider.jwk["x"].as_str().unwrap()).unwrap();
    let mut header = Header::new(Algorithm::HS256);
    header.kid = Some("one".into());
    let forged = encode(&header, &claims(), &EncodingKey::from_secret(&secret).unwrap()).unwrap();
    assert_eq!(
        provider.keys().check(&forged, &rules(), NOW_MS),
        Err(JwtError::Algorithm)
    );
    let shared = json!({ "keys": [{ "kty": "oct", "kid": "one", "k": "c2VjcmV0", "alg": "HS256" }] });
    assert_eq!(
        JwtKeys::parse(shared.to_string().as_bytes()).err(),
        Some(JwksError::NoKey)
    );
    assert_eq!(JwtKeys::parse(b"<html>").err(), Some(JwksError::Malformed));
}

#[test]
fn unsigned_tokens_are_a_thing_of_their_own() {
    let part = |value: &Value| BASE64URL.encode(value.to_string());
    let token = format!("{}.{}.", part(&json!({"alg": "none"})), part(&claims()));
    assert_eq!(
        check_unsigned(&token, &rules(), NOW_MS).unwrap().principal,
        "alice"
    );
    assert_eq!(
        check_unsigned(&token, &rules(), NOW_MS + 99_000),
        Err(JwtError::Expired)
    );
    let signed = Provider::new("one").sign(&claims());
    assert_eq!(
        check_unsigned(&signed, &rules(), NOW_MS),
        Err(JwtError::Malformed)
    );
}

#[test]
fn groups_and_names_are_found_where_keycloak_and_auth0_put_them() {
    let provider = Provider::new("one");
    let mut claims = claims();
    claims["groups"] = json!(["leads", "ops", "leads"]);
    claims["resource_access"] =
        json!({ "kafka": { "roles": ["writers"] }, "shop.eu": { "roles": ["readers"] } });
    claims["https://example.org/roles"] = json!(["admins"]);
    claims["user"] = json!({ "name": "ann" });
    for (path, groups) in [
        ("groups", &["leads", "ops"][..]),
        ("resource_access.kafka.roles", &["writers"]),
        ("resource_access.shop.eu.roles", &["readers"]),
        ("resource_access.other.roles", &[]),
        ("https://example.org/roles", &["admins"]),
    ] {
        let rules = JwtRules {
            groups_claim: path.into(),
            principal_claim: "user.name".into(),
            ..rules()
        };
        let found = provider
            .keys()
            .check(&provider.sign(&claims), &rules, NOW_MS)
            .unwrap();
        assert_eq!(found.groups, groups, "{path}");
        assert_eq!(found.principal, "ann");
    }
}

#[test]
fn es512_is_checked_with_a_key_on_its_curve() {
    use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
    let generate = || EcdsaKeyPair::generate(&ECDSA_P521_SHA512_FIXED_SIGNING).unwrap();
    let pair = generate();
    let (x, y) = pair.public_key().as_ref()[1..].split_at(66);
    let jwk = json!({ "kty": "EC", "crv": "P-521", "alg": "ES512", "x": BASE64URL.encode(x), "y": BASE64URL.encode(y) });
    let keys = JwtKeys::parse(json!({ "keys": [jwk] }).to_string().as_bytes()).unwrap();
    let check = |pair: &EcdsaKeyPair, header: Value| {
        let signed = [header, claims()]
            .map(|part| BASE64URL.encode(part.to_string()))
            .join(".");
        let signature = pair.sign(&aws_lc_rs::rand::SystemRandom::new(), signed.as_bytes());
        let token = format!("{signed}.{}", BASE64URL.encode(signature.unwrap()));
        keys.check(&token, &rules(), NOW_MS)
            .map(|claims| claims.principal)
    };
    assert_eq!(check(&pair, json!({ "alg": "ES512" })), Ok("alice".into()));
    assert_eq!(
        check(&generate(), json!({ "alg": "ES512" })),
        Err(JwtError::Signature)
    );
    assert_eq!(check(&pair, json!({ "alg": "ES256" })), Err(JwtError::Algorithm));
    assert_eq!(
        check(&pair, json!({ "alg": "ES512", "crit": ["x"] })),
        Err(JwtError::Malformed)
    );
}

/// Claims like those of a Kubernetes service account, and some more.
fn verify_account(rules: &TokenRules) -> Result<Claims, JwtError> {
    let provider = Provider::new("one");
    let claims = json!({
        "sub": "system:serviceaccount:shop:till", "exp": NOW + 60, "iat": NOW, "aud": ["kafka"], "level": 9, "empty": "",
        "kubernetes.io": {"namespace": "shop", "serviceaccount": {"name": "till"}},
        "roles": {"client-roles": {"kafka": ["ops", "dev"]}}, "teams": "red team, blue", "emails": ["a@shop"],
    });
    Ok(provider
        .keys()
        .verify(&provider.sign(&claims), rules, NOW_MS)?
        .claims)
}

#[test]
fn a_claim_may_be_named_by_a_json_path() {
    let groups = |path: &str| {
        assert_eq!(check_claim_path(path), Ok(()));
        let mut rules = TokenRules::new(JwtRules::default());
        rules.jwt.groups_claim = path.into();
        rules.groups_delimiter = Some(",".into());
        verify_account(&rules).unwrap().groups
    };
    for path in [
        "$.roles.client-roles.kafka",
        "$.roles.client-roles.kafka[*]",
        "$['roles'][\"client-roles\"].kafka",
        "['roles'].['client-roles'].['kafka']",
    ] {
        assert_eq!(groups(path), ["ops", "dev"], "{path}");
    }
    assert_eq!(groups("$.teams"), ["red team", "blue"]);
    assert_eq!(groups("emails[0]"), ["a@shop"]);
    for path in ["$..roles", "$.roles.*.kafka", "$.roles[?(@.a)]", "['roles", "$."] {
        assert!(check_claim_path(path).is_err(), "{path}");
    }
}

#[test]
fn a_name_may_have_a_prefix_and_a_fallback_and_a_token_may_need_a_type() {
    let mut rules = TokenRules::new(JwtRules::default());
    rules.jwt.principal_claim = "['kubernetes.io'].serviceaccount.name".into();
    rules.principal_prefix = "pod-".into();
    rules.fallback_claim = Some("sub".into());
    rules.fallback_prefix = "other-".into();
    assert_eq!(verify_account(&rules).unwrap().principal, "pod-till");
    rules.jwt.principal_claim = "empty".into();
    assert_eq!(
        verify_account(&rules).unwrap().principal,
        "other-system:serviceaccount:shop:till"
    );
    rules.requires_bearer_type = true;
    assert_eq!(verify_account(&rules), Err(JwtError::Claim("typ".into())));
}

#[test]
fn a_condition_on_claims_admits_only_the_tokens_that_meet_it() {
    let verify = |condition: &str| {
        let mut rules = TokenRules::new(JwtRules::default());
        rules.claim_check = Some(ClaimCheck::parse(condition).unwrap());
        verify_account(&rules).map(drop)
    };
    for (condition, holds) in [
        (
            "@.['kubernetes.io'] && @.['kubernetes.io'].['namespace'] in ['x', 'shop']",
            true,
        ),
        ("'ops' in @.roles.client-roles.kafka && \"x\" nin @.aud", true),
        ("'x' nin @.missing", false),
        ("'kafka' in @.sub", false),
        (
            "@.level>7 && @.level <= 9 && @.level != 8 && @.level == '9'",
            true,
        ),
        ("@.level nin [1, 9]", false),
        ("@.missing < 1", false),
        ("@.sub =~ /SYSTEM:.+/i", true),
        ("@.sub =~ /system|x/", false),
        ("!@.missing && !@.empty && @.sub", true),
        ("@.sub || @.missing && @.missing", true),
        ("(@.sub || @.missing) && @.missing", false),
        ("!(@.level == 9)", false),
        ("@.missing != 'guest'", false),
        ("@.missing nin ['guest']", false),
        ("@.missing == @.absent", false),
        ("!(@.missing == 'guest')", false),
        ("!(@.missing =~ /guest/)", false),
        ("!@.missing || @.missing != 'guest'", true),
        ("!(@.missing && @.missing == 'guest')", true),
        ("@.missing == null && @.sub != null", true),
    ] {
        assert_eq!(verify(condition).is_ok(), holds, "{condition}");
    }
    assert_eq!(
        verify("@.sub && @.level == 1"),
        Err(JwtError::Claim("$['level']".into()))
    );
    let deep = "(".repeat(10_000);
    for condition in [
        "",
        "@.a = 1",
        "@.a.length() > 1",
        "@.a anyof [1]",
        "'a'",
        "(@.a",
        "@.a =~ /a)|(b/",
        &deep,
    ] {
        assert!(ClaimCheck::parse(condition).is_err(), "{condition:.20}");
    }
}

/// The user of some claims, whose name is `email`, or else `sub`.
fn identify(claims: &Value) -> Result<TokenUser, JwtError> {
    let mut rules = TokenRules::new(JwtRules::default());
    rules.jwt.principal_claim = "$.email".into();
    rules.fallback_claim = Some("sub".into());
    rules.identify(claims.as_object().unwrap())
}

#[test]
fn a_name_that_the_provider_doubts_or_that_is_no_text_is_refused() {
    for flag in ["email_verified", "xms_edov"] {
        let user = |value: &Value| identify(&json!({ "sub": "1", "email": "a@b", flag: value }));
        for verified in [json!(true), json!("true"), json!("1")] {
            assert_eq!(user(&verified).unwrap().name, "a@b", "{flag}: {verified}");
        }
        assert_eq!(user(&Value::Null), Err(JwtError::UnverifiedAddress));
        for doubted in [
            json!(false),
            json!("false"),
            json!("0"),
            json!(0),
            json!([true]),
            json!(""),
        ] {
            assert_eq!(user(&doubted), Err(JwtError::Claim(flag.into())), "{doubted}");
        }
        assert_eq!(identify(&json!({ "sub": "1", flag: false })).unwrap().name, "1");
    }
    let in_a_list = identify(&json!({ "sub": "1", "email": ["a@b"] }));
    assert_eq!(in_a_list, Err(JwtError::Claim("$.email".into())));
}

#[test]
fn groups_are_complete_only_if_the_token_lists_them_without_doubt() {
    for (claim, groups, has_all_groups) in [
        (json!([]), &[][..], true),
        (json!(["Domain Admins"]), &["Domain Admins"], true),
        (json!("ops"), &["ops"], true),
        (json!("Former Admins"), &["Former Admins"], false),
        (json!("ops,dev"), &["ops,dev"], false),
        (json!(""), &[], false),
        (Value::Null, &[], false),
    ] {
        let user = identify(&json!({ "sub": "1", "groups": claim })).unwrap();
        assert_eq!(user.groups, groups, "{claim}");
        assert_eq!(user.has_all_groups, has_all_groups, "{claim}");
    }
    for (name, value) in [
        ("groups", json!({ "ops": true })),
        ("groups", json!([7])),
        ("_claim_names", json!({ "groups": "src1" })),
        ("hasgroups", json!(true)),
    ] {
        let refusal = identify(&json!({ "sub": "1", name: value }));
        assert_eq!(refusal, Err(JwtError::Claim(name.into())));
    }
    assert!(identify(&json!({ "sub": "1", "_claim_names": { "address": "src1" } })).is_ok());
}

#[test]
fn a_user_with_unknown_groups_has_the_denials_of_all_groups_and_the_rights_of_none() {
    use crate::acl::{Acl, AclDecision, AclRules, Operation, PatternType, Permission, ResourceType};
    let acl = |principal: &str, permission, topic: &str| Acl {
        resource_type: ResourceType::Topic,
        pattern: PatternType::Literal,
        name: topic.into(),
        principal: principal.into(),
        host: "*".into(),
        operation: Operation::Write,
        permission,
    };
    let mut acls = AclRules::default();
    acls.insert(acl("User:1", Permission::Allow, "pay"));
    acls.insert(acl("User:1", Permission::Allow, "news"));
    acls.insert(acl("Group:ops", Permission::Allow, "logs"));
    acls.insert(acl("Group:guests", Permission::Deny, "pay"));
    let writes = |acls: &AclRules, claims: Value| {
        let (user, host) = (identify(&claims).unwrap().identity(), [127, 0, 0, 1].into());
        ["pay", "news", "logs"].map(|topic| {
            let decision = acls.authorize(
                user.principals(),
                host,
                Operation::Write,
                ResourceType::Topic,
                topic,
            );
            matches!(decision, AclDecision::Allowed(_))
        })
    };
    assert_eq!(
        writes(&acls, json!({ "sub": "1", "groups": [] })),
        [true, true, false]
    );
    assert_eq!(writes(&acls, json!({ "sub": "1" })), [false, true, false]);
    acls.remove(&acl("Group:guests", Permission::Deny, "pay"));
    assert_eq!(writes(&acls, json!({ "sub": "1" })), [true, true, false]);
}

#[test]
fn only_google_has_two_spellings_of_its_issuer() {
    let provider = Provider::new("one");
    for (host, is_accepted) in [("accounts.google.com", true), ("id.example.org", false)] {
        let (mut claims, mut rules) = (claims(), rules());
        claims["iss"] = host.into();
        rules.issuers = vec![format!("https://{host}")];
        let checked = provider.keys().check(&provider.sign(&claims), &rules, NOW_MS);
        assert_eq!(checked.is_ok(), is_accepted, "{host}");
    }
}

#[test]
fn neither_a_delimiter_nor_another_claim_for_the_address_removes_a_doubt() {
    let mut rules = TokenRules::new(JwtRules::default());
    rules.groups_delimiter = Some(",".into());
    let user = |claims: Value| rules.identify(claims.as_object().unwrap());
    for (groups, has_all_groups) in [
        ("staff, guests", true),
        ("staff guests", false),
        ("[\"guests\"]", false),
    ] {
        let user = user(json!({ "sub": "1", "groups": groups })).unwrap();
        assert_eq!(user.has_all_groups, has_all_groups, "{groups}");
    }
    let unverified = user(json!({ "sub": "a@b", "email": "A@b", "email_verified": false }));
    assert_eq!(unverified, Err(JwtError::Claim("email_verified".into())));
}
