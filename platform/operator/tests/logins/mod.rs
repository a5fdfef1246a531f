//! Listeners of the types `oauth` and `custom`, the same logins of workers and bridges, and the console's single sign-on.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use klamm_operator::object::{Kind, ObjectId};
use klamm_security::JaasEntry;
use klamm_support::properties;
use serde_json::{Value, json};

use crate::fake_cluster::FakeCluster;
use crate::rules::{change, get, running, status_message, text};
use crate::{connect, settle};

fn pem(body: &str) -> String {
    format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n")
}

/// Sets an entry of the Secret `provider`.
fn set_entry(fake: &mut FakeCluster, key: &str, text: &str) {
    let metadata = json!({ "name": "provider", "labels": { "strimzi.io/cluster": "mine" } });
    let secret = json!({ "metadata": metadata, "data": { key: BASE64.encode(text) } });
    fake.apply(Kind::Secret, secret);
    settle(fake);
}

/// A listener with SCRAM, and one with OAuth that has these further fields.
fn listeners(more: &Value) -> Value {
    let mut oauth =
        json!({ "type": "oauth", "validIssuerUri": "https://id", "jwksEndpointUri": "https://id/keys" });
    let fields = oauth.as_object_mut().unwrap();
    fields.extend(more.as_object().unwrap().clone());
    let scram = json!({ "type": "scram-sha-512" });
    json!({ "kafka": { "listeners": [
        { "name": "scram", "port": 9093, "type": "internal", "tls": false, "authentication": scram },
        { "name": "tokens", "port": 9094, "type": "internal", "tls": true, "authentication": oauth },
    ] } })
}

fn files(fake: &FakeCluster) -> &Value {
    &get(fake, Kind::ConfigMap, "mine-kafka-settings").json["data"]
}

/// A setting as a broker reads it.
fn setting(fake: &FakeCluster, name: &str) -> Option<String> {
    let file = files(fake)["mine-kafka-0.properties"].as_str().unwrap();
    let mut settings = properties::parse("settings", file.as_bytes())
        .unwrap()
        .into_iter();
    settings.find(|each| each.name == name).map(|each| each.value)
}

fn generation(fake: &FakeCluster) -> i64 {
    get(fake, Kind::StatefulSet, "mine-kafka").generation()
}

#[test]
fn an_oauth_listener_gets_the_options_that_strimzi_writes() {
    let check = r#"@.team == "a\b""#;
    let fields = json!({
        "checkAudience": true, "clientId": "kafka", "groupsClaim": "$.realm_access.roles", "userNameClaim": "",
        "customClaimCheck": check, "jwksRefreshSeconds": 60, "checkAccessTokenType": false, "enablePlain": false,
        "disableTlsHostnameVerification": true, "maxSecondsWithoutReauthentication": 3600,
    });
    let fake = running(0, &listeners(&fields));
    assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "");
    let jaas = setting(&fake, "listener.name.tokens.oauthbearer.sasl.jaas.config").unwrap();
    let jaas = JaasEntry::parse(&jaas).unwrap();
    assert_eq!(jaas.class(), "OAuthBearerLoginModule");
    let options = jaas
        .options
        .iter()
        .map(|(name, value)| (name.as_str(), value.reveal()));
    let expected = [
        ("oauth.check.access.token.type", "false"),
        ("oauth.check.audience", "true"),
        ("oauth.client.id", "kafka"),
        ("oauth.custom.claim.check", check),
        ("oauth.groups.claim", "$.realm_access.roles"),
        ("oauth.jwks.endpoint.uri", "https://id/keys"),
        ("oauth.jwks.refresh.seconds", "60"),
        ("oauth.ssl.endpoint.identification.algorithm", ""),
        ("oauth.valid.issuer.uri", "https://id"),
    ];
    assert_eq!(Vec::from_iter(options), expected);
    let protocols = "BROKERS:SSL,CONTROLLER:SSL,SCRAM:SASL_PLAINTEXT,TOKENS:SASL_SSL";
    for (name, value) in [
        ("listener.security.protocol.map", Some(protocols)),
        ("sasl.enabled.mechanisms", Some("SCRAM-SHA-512")),
        ("listener.name.scram.sasl.enabled.mechanisms", None),
        (
            "listener.name.tokens.sasl.enabled.mechanisms",
            Some("OAUTHBEARER"),
        ),
        ("listener.name.tokens.connections.max.reauth.ms", Some("3600000")),
    ] {
        assert_eq!(setting(&fake, name).as_deref(), value, "{name}");
    }
}

#[test]
fn another_authority_restarts_no_broker_and_another_client_secret_restarts_all() {
    let mut fake = running(0, &json!({}));
    set_entry(&mut fake, "a.pem", &format!("private key\n{}", pem("first")));
    set_entry(&mut fake, "secret", "hush-1");
    let fields = json!({
        "clientId": "kafka",
        "clientSecret": { "secretName": "provider", "key": "secret" },
        "tlsTrustedCertificates": [{ "secretName": "provider", "pattern": "*.pem" }],
    });
    change(&mut fake, &listeners(&fields));
    assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "");
    let jaas = setting(&fake, "listener.name.tokens.oauthbearer.sasl.jaas.config").unwrap();
    assert!(
        jaas.contains("location=\"/etc/klamm/settings/tokens.oauth-ca.crt\""),
        "{jaas}"
    );
    let before = generation(&fake);

    set_entry(&mut fake, "b.pem", &pem("second"));
    assert_eq!(files(&fake)["tokens.oauth-ca.crt"], pem("first") + &pem("second"));
    assert_eq!(generation(&fake), before);

    set_entry(&mut fake, "secret", "hush-2");
    assert_eq!(generation(&fake), before + 1);
    let mut public = fake
        .objects
        .values()
        .filter(|object| object.id.kind != Kind::Secret);
    assert!(public.all(|object| !object.json.to_string().contains("hush")));

    fake.delete(&ObjectId::new(Kind::Secret, "default", "provider"));
    settle(&mut fake);
    assert!(status_message(&fake, Kind::Kafka, "mine").contains("provider"));
    assert_eq!(generation(&fake), before + 1);
    assert_eq!(files(&fake)["tokens.oauth-ca.crt"], pem("first") + &pem("second"));
}

#[test]
fn a_login_that_cannot_work_is_named_and_restarts_no_broker() {
    let sign_on =
        json!({ "klamm.console.oidc.issuer": "https://id", "klamm.console.oidc.client.id": "console" });
    let secret = |key: &str| json!({ "clientSecret": { "secretName": "provider", "key": key } });
    let authority =
        json!({ "tlsTrustedCertificates": [{ "secretName": "provider", "certificate": "quoted" }] });
    for (spec, words) in [
        (
            listeners(&json!({ "jwksEndpointUri": "" })),
            "needs jwksEndpointUri",
        ),
        (
            listeners(&json!({ "validIssuerUri": "" })),
            "needs validIssuerUri",
        ),
        (listeners(&json!({ "checkAudience": true })), "needs clientId"),
        (
            listeners(&json!({ "checkAudience": "yes" })),
            "authentication.checkAudience has to be true or false",
        ),
        (
            listeners(&json!({ "introspectionEndpointUri": "https://id" })),
            "introspectionEndpointUri",
        ),
        (
            listeners(&json!({ "enableOauthBearer": false })),
            "enableOauthBearer",
        ),
        (
            listeners(&json!({ "userNamePrefix": "user-" })),
            "needs userNameClaim",
        ),
        (
            listeners(&json!({ "customClaimCheck": "@.team ==" })),
            "customClaimCheck",
        ),
        (listeners(&secret("absent")), "absent"),
        (listeners(&secret("quoted")), "neither quotes"),
        (listeners(&authority), "no certificate"),
        (
            json!({ "kafka": { "config": sign_on } }),
            "needs klamm.console.url",
        ),
    ] {
        let mut fake = running(0, &json!({}));
        set_entry(&mut fake, "quoted", "a\"b");
        let before = files(&fake).clone();
        change(&mut fake, &spec);
        let reported = status_message(&fake, Kind::Kafka, "mine");
        assert!(reported.contains(words), "{words}: {reported}");
        assert!(generation(&fake) == 1 && *files(&fake) == before, "{words}");
    }
}

#[test]
fn with_single_sign_on_the_service_leads_to_the_console() {
    let console_port = |fake: &FakeCluster| {
        let ports = get(fake, Kind::Service, "mine").json["spec"]["ports"].as_array();
        let port = ports.unwrap().iter().find(|port| port["name"] == "admin");
        port.and_then(|port| port["port"].as_u64())
    };
    let mut fake = running(0, &json!({}));
    assert_eq!(console_port(&fake), None);
    let config = json!({
        "klamm.console.oidc.issuer": "https://id",
        "klamm.console.oidc.client.id": "console",
        "klamm.console.oidc.claim.check": "@.groups",
        "klamm.console.url": "https://klamm.example",
        "klamm.admin.listeners": "https://:9443",
    });
    change(&mut fake, &json!({ "kafka": { "config": config } }));
    assert_eq!(console_port(&fake), Some(9443));
    assert_eq!(setting(&fake, "klamm.console.oidc.issuer").unwrap(), "https://id");
}

const MODULE: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";

/// A listener of the type `custom` for tokens, with these further JAAS options and settings.
fn custom(options: &str, more: &Value) -> Value {
    let jaas = format!(
        "{MODULE}\n oauth.valid.issuer.uri=\"https://id\" oauth.jwks.endpoint.uri=\"https://id/keys\" {options};\n"
    );
    let mut config = json!({
        "sasl.enabled.mechanisms": "OAUTHBEARER", "oauthbearer.sasl.jaas.config": jaas,
        "oauthbearer.sasl.server.callback.handler.class": "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler",
    });
    config
        .as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    only_listener(&json!({ "type": "custom", "sasl": true, "listenerConfig": config }))
}

fn only_listener(login: &Value) -> Value {
    json!({ "kafka": { "listeners": [{ "name": "tokens", "port": 9094, "type": "internal", "tls": true, "authentication": login }] } })
}

#[test]
fn a_custom_listener_gets_its_settings_with_values_from_secrets_and_variables() {
    let mut fake = running(0, &json!({}));
    set_entry(&mut fake, "secret", "hush");
    let options = r#"oauth.client.id="${strimzienv:ID}" oauth.client.secret="${secrets:provider:secret}""#;
    change(
        &mut fake,
        &custom(options, &json!({ "oauthbearer.connections.max.reauth.ms": 3600 })),
    );
    assert_eq!(status_message(&fake, Kind::Kafka, "mine"), "");
    let jaas = setting(&fake, "listener.name.tokens.oauthbearer.sasl.jaas.config").unwrap();
    let secret = JaasEntry::parse(&jaas).unwrap().options["oauth.client.secret"].clone();
    assert!(secret.reveal().starts_with("${klamm-login:"), "{jaas}");
    for (name, value) in [
        (
            "listener.security.protocol.map",
            "BROKERS:SSL,CONTROLLER:SSL,TOKENS:SASL_SSL",
        ),
        ("listener.name.tokens.sasl.enabled.mechanisms", "OAUTHBEARER"),
        ("listener.name.tokens.connections.max.reauth.ms", "3600"),
        ("config.providers", "klamm-login,strimzienv"),
    ] {
        assert_eq!(setting(&fake, name).unwrap(), value);
    }
}

#[test]
fn a_custom_listener_for_certificates_trusts_its_own_store_or_else_the_clients_authority() {
    for (declared, used) in [
        (json!("/mnt/ca.crt"), "/mnt/ca.crt"),
        (Value::Null, "/etc/klamm/certificates/clients-ca.crt"),
    ] {
        let config = json!({ "ssl.client.auth": "required", "ssl.truststore.location": declared });
        let fake = running(
            0,
            &only_listener(&json!({ "type": "custom", "listenerConfig": config })),
        );
        assert!(
            setting(&fake, "listener.security.protocol.map")
                .unwrap()
                .ends_with("TOKENS:SSL")
        );
        assert_eq!(
            setting(&fake, "listener.name.tokens.ssl.client.auth").unwrap(),
            "required"
        );
        assert_eq!(
            setting(&fake, "listener.name.tokens.ssl.truststore.location").unwrap(),
            used
        );
    }
}

#[test]
fn a_custom_listener_that_would_be_open_or_would_not_start_is_refused() {
    let mut without_sasl = custom("", &json!({}));
    without_sasl["kafka"]["listeners"][0]["authentication"]["sasl"] = Value::Null;
    let (none, good) = (json!({}), running(0, &json!({})));
    for (spec, words) in [
        (without_sasl, "needs sasl: true"),
        (
            only_listener(&json!({ "type": "custom" })),
            "needs sasl: true, or ssl.client.auth",
        ),
        (
            custom("", &json!({ "ssl.client.auth": "require" })),
            "require is not supported",
        ),
        (
            custom("", &json!({ "ssl.clientauth": "required" })),
            "ssl.clientauth is not supported",
        ),
        (
            custom("", &json!({ "sasl.enabled.mechanisms": "GSSAPI" })),
            "GSSAPI",
        ),
        (
            custom("", &json!({ "sasl.enabled.mechanisms": "PLAIN" })),
            "PlainLoginModule",
        ),
        (
            custom(
                "",
                &json!({ "oauthbearer.sasl.server.callback.handler.class": "my.Handler" }),
            ),
            "my.Handler",
        ),
        (
            custom(
                "",
                &json!({ "oauthbearer.sasl.jaas.config": format!("{MODULE};") }),
            ),
            "needs oauth.jwks.endpoint.uri",
        ),
        (
            custom("oauth.introspection.endpoint.uri=\"https://id\"", &none),
            "introspection",
        ),
        (
            custom("oauth.check.audience=\"true\"", &none),
            "needs oauth.client.id",
        ),
        (custom("\"", &none), "JAAS"),
        (
            custom("oauth.check.audiance=\"true\"", &none),
            "no option oauth.check.audiance",
        ),
        (
            custom("", &json!({ "sasl.oauthbearer.expected.audience": "a" })),
            "the listener has Strimzi's",
        ),
        (
            only_listener(&json!({ "type": "custom", "listenerConfig": { "ssl.client.auth": "requested" } })),
            "required",
        ),
    ] {
        let mut fake = good.clone();
        change(&mut fake, &spec);
        let reported = status_message(&fake, Kind::Kafka, "mine");
        assert!(reported.contains(words), "{words}: {reported}");
        assert!(generation(&fake) == 1 && files(&fake) == files(&good), "{words}");
    }
}

/// The settings of the pods of a `KafkaConnect` or a `KafkaBridge` with this login, or else why it is not ready.
fn client_settings(
    fake: &FakeCluster,
    kind: Kind,
    login: &Value,
) -> Result<BTreeMap<String, String>, String> {
    let mut fake = fake.clone();
    fake.apply(kind, connect(login.clone()));
    settle(&mut fake);
    let secret = if kind == Kind::Connect {
        "mine-connect-client"
    } else {
        "mine-bridge-client"
    };
    match status_message(&fake, kind, "mine") {
        "" => {
            let settings =
                properties::parse("client", text(&fake, secret, "client.properties").as_bytes()).unwrap();
            Ok(BTreeMap::from_iter(
                settings.into_iter().map(|each| (each.name, each.value)),
            ))
        }
        problem => Err(problem.to_owned()),
    }
}

#[test]
fn workers_and_bridges_log_in_with_tokens() {
    let mut fake = running(0, &json!({}));
    set_entry(&mut fake, "secret", "hush");
    set_entry(&mut fake, "ca.crt", &pem("first"));
    let jaas = format!(
        r#"{MODULE} oauth.client.id="${{strimzienv:ID}}" oauth.client.secret="${{secrets:provider:secret}}";"#
    );
    let custom = |config: Value| json!({ "type": "custom", "sasl": true, "config": config });
    let oauth = json!({
        "type": "oauth", "tokenEndpointUri": "https://id/token", "clientId": "${strimzienv:ID}", "scope": "kafka",
        "clientSecret": { "secretName": "provider", "key": "secret" },
        "tlsTrustedCertificates": [{ "secretName": "provider", "certificate": "ca.crt" }],
    });
    for kind in [Kind::Connect, Kind::Bridge] {
        let login = custom(json!({ "sasl.mechanism": "OAUTHBEARER", "sasl.jaas.config": jaas }));
        let [of_custom, of_oauth] =
            [&login, &oauth].map(|login| client_settings(&fake, kind, login).unwrap());
        for settings in [&of_custom, &of_oauth] {
            assert_eq!(
                [&settings["security.protocol"], &settings["sasl.mechanism"]],
                ["SASL_SSL", "OAUTHBEARER"]
            );
            let entry = JaasEntry::parse(&settings["sasl.jaas.config"]).unwrap();
            assert_eq!(entry.text("oauth.client.secret"), Some("hush"));
        }
        assert_eq!(of_custom["config.providers"], "strimzienv");
        assert_eq!(of_oauth["https.ca.pem"], pem("first"));
    }
    for (login, words) in [
        (
            custom(json!({ "sasl.mechanism": "AWS_MSK_IAM" })),
            "sasl.mechanism has to be",
        ),
        (
            custom(json!({ "security.protocol": "PLAINTEXT" })),
            "security.protocol is not supported",
        ),
        (
            json!({ "type": "oauth", "clientId": "a" }),
            "needs accessToken, or tokenEndpointUri",
        ),
    ] {
        let problem = client_settings(&fake, Kind::Bridge, &login).unwrap_err();
        assert!(problem.contains(words), "{problem}");
    }
}
