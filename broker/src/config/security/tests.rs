//! Settings as users write them, and the broker's messages about missing ones.

use super::super::load::load;
use super::super::values::{Assignment, Origin};
use super::*;

fn configure(pairs: &[(&str, &str)]) -> Result<SecurityConfig, String> {
    let assignments: Vec<Assignment> = pairs
        .iter()
        .map(|(name, value)| Assignment {
            name: (*name).to_owned(),
            value: (*value).to_owned(),
            origin: Origin::CommandLine,
        })
        .collect();
    let words = |errors: Vec<_>| {
        errors
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("\n")
    };
    load(&assignments, None)
        .map(|loaded| loaded.config.security)
        .map_err(words)
}

const SSL: (&str, &str) = ("listeners", "SSL://:9093");
const SASL: (&str, &str) = ("listeners", "SASL_PLAINTEXT://:9094");
const PLAIN: &str =
    "org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=\"wonderland\";";

#[test]
fn a_listener_has_its_own_settings_or_those_of_all() {
    let config = configure(&[
        ("listeners", "SSL://:9093,OUTSIDE://:9095"),
        ("listener.security.protocol.map", "SSL:SSL,OUTSIDE:SASL_SSL"),
        ("ssl.keystore.location", "/keys/a.jks"),
        ("ssl.keystore.password", "secret"),
        ("ssl.client.auth", "required"),
        ("ssl.truststore.location", "/keys/trust.pem"),
        ("listener.name.outside.ssl.keystore.location", "/keys/b.p12"),
        ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
        (
            "listener.name.outside.sasl.enabled.mechanisms",
            "PLAIN,SCRAM-SHA-512",
        ),
        ("listener.name.outside.plain.sasl.jaas.config", PLAIN),
    ])
    .unwrap();
    let file = |listener: &str| match &config.tls[listener].key {
        KeySource::Store(StoreSource::File(path, _)) => path.to_str().unwrap().to_owned(),
        other => panic!("{other:?}"),
    };
    assert_eq!(
        (file("SSL"), file("OUTSIDE")),
        ("/keys/a.jks".into(), "/keys/b.p12".into())
    );
    // A client that logs in needs a certificate only if its own listener requires one.
    assert_eq!(config.tls["SSL"].client_auth, ClientAuth::Required);
    assert_eq!(config.tls["OUTSIDE"].client_auth, ClientAuth::None);
    let sasl = &config.sasl["OUTSIDE"];
    assert_eq!(
        sasl.mechanisms,
        [Mechanism::Plain, Mechanism::Scram(ScramHash::Sha512)]
    );
    assert!(sasl.plain_users["alice"].is("wonderland"));
    assert!(!format!("{config:?}").contains("wonderland") && !format!("{config:?}").contains("secret"));
}

#[test]
fn a_missing_security_setting_is_reported_with_its_remedy() {
    let keys = ("ssl.keystore.location", "/k");
    let scram = ("sasl.enabled.mechanisms", "SCRAM-SHA-256");
    let plain = ("sasl.enabled.mechanisms", "PLAIN");
    let oauth = ("sasl.enabled.mechanisms", "OAUTHBEARER");
    let jwks = ("sasl.oauthbearer.jwks.endpoint.url", "https://id/keys");
    let authorizer = ("authorizer.class.name", AUTHORIZER);
    let cases: &[(&[(&str, &str)], &str)] = &[
        (&[SSL], "klamm tls new"),
        (&[SSL, keys, ("ssl.keystore.key", "x")], "remove one"),
        (&[SSL, ("ssl.keystore.key", "x")], "go together"),
        (
            &[SSL, keys, ("ssl.client.auth", "required")],
            "ssl.truststore.location",
        ),
        (&[SSL, keys, ("ssl.principal.mapping.rules", "x")], "is no rule"),
        (&[SASL], "Kafka's default, Kerberos"),
        (
            &[SASL, ("sasl.enabled.mechanisms", "DIGEST-MD5")],
            "PLAIN, SCRAM-SHA-256",
        ),
        (&[SASL, plain], "user_alice"),
        (&[SASL, oauth], "JWKS"),
        (&[SASL, oauth, jwks], "expected.audience"),
        (&[SASL, scram, ("klamm.users", "alice:secret")], "[name=alice"),
        (
            &[("authorizer.class.name", "com.example.Mine")],
            "cannot be loaded",
        ),
        (&[authorizer, ("super.users", "admin")], "User:admin"),
    ];
    for (pairs, words) in cases {
        let error = configure(pairs).unwrap_err();
        assert!(error.contains(words), "{pairs:?}: {error}");
    }
    assert!(configure(&[SASL, scram]).is_ok());
}

#[test]
fn plain_users_come_from_settings_and_from_the_jaas_file() {
    let file = "KafkaServer { a.PlainLoginModule required user_b=\"builder\"; };";
    let plain = ("sasl.enabled.mechanisms", "PLAIN");
    let config = configure(&[SASL, plain, ("klamm.jaas.file.content", file)]).unwrap();
    assert!(config.sasl["SASL_PLAINTEXT"].plain_users["b"].is("builder"));
    let users = "SCRAM-SHA-256=[name=a,password=\"x y\"]; SCRAM-SHA-512=[name=b,password=z,iterations=8192]";
    let users = configure(&[("klamm.users", users)]).unwrap().first_users;
    assert_eq!((users[0].name.as_str(), users[0].iterations), ("a", 4096));
    assert!(users[0].password.is("x y"));
    assert_eq!((users[1].hash, users[1].iterations), (ScramHash::Sha512, 8192));
}

#[test]
fn super_users_may_have_commas_in_their_names_and_old_authorizers_are_ours() {
    let config = configure(&[
        ("authorizer.class.name", "kafka.security.authorizer.AclAuthorizer"),
        ("super.users", "User:CN=a,O=b; User:admin"),
        ("allow.everyone.if.no.acl.found", "true"),
    ])
    .unwrap();
    let expected = AuthorizerConfig {
        super_users: vec!["User:CN=a,O=b".into(), "User:admin".into()],
        allow_everyone: true,
        reserved_topics: ReservedTopics::default(),
        has_peers: false,
    };
    assert_eq!(config.authorizer, Some(expected));
    assert!(config.warnings[0].contains("gone since Kafka 4.0"));
}

#[test]
fn unsigned_tokens_need_an_explicit_setting() {
    let oauth = ("sasl.enabled.mechanisms", "OAUTHBEARER");
    let config = configure(&[SASL, oauth, ("klamm.oauthbearer.unsigned", "true")]).unwrap();
    assert_eq!(
        config.sasl["SASL_PLAINTEXT"].oauth.as_ref().unwrap().jwks_url,
        None
    );
    assert!(config.warnings[0].contains("can log in as anybody"));
}

#[test]
fn a_node_is_a_client_of_its_own_listeners_on_other_nodes() {
    let own = "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"node\" password=\"tunnel\" \
               user_node=\"tunnel\";";
    let nodes = [
        ("controller.quorum.voters", "1@a:9093,2@b:9093,3@c:9093"),
        (
            "listeners",
            "PLAINTEXT://:9092,BROKERS://:9091,CONTROLLER://:9093",
        ),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,BROKERS:SASL_PLAINTEXT,CONTROLLER:SSL",
        ),
        ("inter.broker.listener.name", "BROKERS"),
        ("ssl.keystore.location", "/keys/node.pem"),
        ("listener.name.controller.ssl.truststore.location", "/keys/ca.pem"),
        ("sasl.enabled.mechanisms", "PLAIN"),
    ];
    let with = |more: &[(&str, &str)]| configure(&[&nodes, more].concat());
    let login = ("listener.name.brokers.plain.sasl.jaas.config", own);
    let by_plain = ("sasl.mechanism.inter.broker.protocol", "PLAIN");
    let ways = with(&[login, by_plain]).unwrap().nodes;
    assert_eq!(ways.brokers.0["sasl.username"], "node");
    assert_eq!(ways.brokers.0["security.protocol"], "SASL_PLAINTEXT");
    assert_eq!(ways.controllers.0["ssl.truststore.location"], "/keys/ca.pem");
    assert!(!format!("{ways:?}").contains("tunnel"));

    let users_alone = ("listener.name.brokers.plain.sasl.jaas.config", PLAIN);
    for (more, words) in [
        (&[login][..], "nodes log in to each other by GSSAPI"),
        (&[users_alone, by_plain], "needs username="),
    ] {
        let error = with(more).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn an_open_controller_beside_a_listener_with_logins_gets_a_warning() {
    let warnings = |listeners| {
        let config = configure(&[
            ("listeners", listeners),
            ("controller.listener.names", "CONTROLLER"),
            (
                "listener.security.protocol.map",
                "OPEN:PLAINTEXT,LOCKED:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
            ),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
        ]);
        config.unwrap().warnings.concat()
    };
    assert!(warnings("LOCKED://:9092,CONTROLLER://:9093").contains("CONTROLLER asks for no login"));
    assert_eq!(warnings("LOCKED://:9092,CONTROLLER://127.0.0.1:9093"), "");
    assert_eq!(warnings("OPEN://:9092,CONTROLLER://:9093"), "");
}

#[test]
fn an_open_controller_whose_protocol_nobody_has_chosen_is_refused() {
    let outcome = |listeners| {
        configure(&[
            ("listeners", listeners),
            ("controller.listener.names", "CONTROLLER"),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
        ])
    };
    let refusal = outcome("SASL_PLAINTEXT://:9092,CONTROLLER://:9093").unwrap_err();
    assert!(refusal.contains("add CONTROLLER:PLAINTEXT"), "{refusal}");
    assert!(outcome("SASL_PLAINTEXT://:9092,CONTROLLER://localhost:9093").is_ok());
    assert!(outcome("PLAINTEXT://:9092,CONTROLLER://:9093").is_ok());
}

const STRIMZI: &str = "oauth.jwks.endpoint.uri='https://id/keys' oauth.valid.issuer.uri='https://id'";

/// The settings of a listener for OAUTHBEARER with these JAAS options.
fn with_options(options: &str, more: &[(&str, &str)]) -> Result<SecurityConfig, String> {
    let jaas = format!("a.OAuthBearerLoginModule required {options};");
    let own = [
        SASL,
        ("sasl.enabled.mechanisms", "OAUTHBEARER"),
        ("listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config", &jaas),
    ];
    configure(&[&own[..], more].concat())
}

#[test]
fn strimzi_s_options_apply_with_its_handler_or_without_kafka_s_url() {
    let options =
        format!("{STRIMZI} oauth.check.audience=true oauth.client.id=kafka oauth.username.claim=name");
    let kafka = [
        ("sasl.oauthbearer.jwks.endpoint.url", "https://other/keys"),
        ("sasl.oauthbearer.expected.issuer", "other"),
        ("sasl.oauthbearer.expected.audience", "other"),
    ];
    let handler = [(
        "listener.name.sasl_plaintext.oauthbearer.sasl.server.callback.handler.class",
        "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler",
    )];
    let oauth = |config: &SecurityConfig| config.sasl["SASL_PLAINTEXT"].oauth.clone().unwrap();
    for more in [Vec::new(), [&kafka[..], &handler[..]].concat()] {
        let config = with_options(&options, &more).unwrap();
        assert!(config.warnings.is_empty(), "{:?}", config.warnings);
        let oauth = oauth(&config);
        assert_eq!(oauth.jwks_url.as_deref(), Some("https://id/keys"));
        assert_eq!(oauth.refresh_ms, 300_000);
        assert_eq!(oauth.rules.issuers, ["https://id"]);
        assert_eq!(oauth.rules.audiences, ["kafka"]);
        assert_eq!(oauth.rules.principal_claim, "name");
    }
    let config = with_options(&options, &kafka).unwrap();
    assert_eq!(oauth(&config).rules.principal_claim, "sub");
    assert!(config.warnings.concat().contains("ignores oauth.username.claim"));
    assert!(
        with_options("", &handler)
            .unwrap_err()
            .contains("oauth.jwks.endpoint.uri")
    );
}

#[test]
fn an_option_of_strimzi_that_cannot_work_is_refused_by_name() {
    for option in [
        "oauth.introspection.endpoint.uri='https://id/ask'",
        "oauth.access.token.is.jwt=false",
        "oauth.check.audience=true",
        "oauth.check.access.token.type=maybe",
        "oauth.valid.issuer.uri=''",
        "oauth.groups.claim='$..roles'",
        "oauth.fallback.username.claim=id",
        "oauth.custom.claim.check='@.a.length() > 1'",
        "oauth.read.timeout.seconds=soon",
    ] {
        let error = with_options(&format!("{STRIMZI} {option}"), &[]).unwrap_err();
        assert!(error.contains(option.split('=').next().unwrap()), "{error}");
    }
    let config = with_options(
        &format!("{STRIMZI} oauth.fail.fast=false oauth.user.claim=x"),
        &[],
    )
    .unwrap();
    assert_eq!(config.warnings.len(), 1);
    assert!(config.warnings[0].contains("ignores oauth.user.claim"));
}
