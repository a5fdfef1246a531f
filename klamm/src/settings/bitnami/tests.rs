//! The right values are those of `libkafka.sh` in Bitnami's image 3.7.

use klamm_broker::config::{self, BrokerConfig, KeySource, StoreSource};
use klamm_security::tls::ClientAuth;

use super::*;
use crate::settings::{from_environment, keep_data};

/// The configuration for variables, written as `NAME=VALUE` without `KAFKA_`.
fn configure(variables: &[&str], root: &Path) -> Result<BrokerConfig, String> {
    let variables = variables.iter().map(|one| one.split_once('=').unwrap());
    let mut assignments =
        from_environment(variables.map(|(name, value)| (format!("KAFKA_{name}"), value.into())));
    translate(&mut assignments, None, root)?;
    keep_data(&mut assignments)?;
    let loaded = config::load(&assignments, None).map_err(|errors| errors[0].to_string())?;
    Ok(loaded.config)
}

fn mount(root: &Path, file: &str, content: &str) -> PathBuf {
    let file = root.join(file);
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(&file, content).unwrap();
    file
}

#[test]
fn each_user_gets_in_only_where_the_image_lets_it() {
    let root = tempfile::tempdir().unwrap();
    let passwords = mount(root.path(), "passwords", "\u{feff}a\\1,b\"2\r\n");
    let variables = [
        "CFG_NODE_ID=0",
        "CFG_CONTROLLER_QUORUM_VOTERS=0@a:9093,1@b:9093,2@c:9093",
        "CFG_LISTENERS=CLIENT://:9092,CONTROLLER://:9093,INTERNAL://:9094",
        "CFG_LISTENER_SECURITY_PROTOCOL_MAP=CLIENT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT,INTERNAL:SASL_PLAINTEXT",
        "CFG_INTER_BROKER_LISTENER_NAME=INTERNAL",
        "CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL=SCRAM-SHA-512",
        "CFG_SASL_MECHANISM_CONTROLLER_PROTOCOL=PLAIN",
        "CLIENT_USERS=ann, bob",
        &format!("CLIENT_PASSWORDS_FILE={}", passwords.display()),
        "INTER_BROKER_PASSWORD=tunnel",
        "CONTROLLER_PASSWORD=vote",
        "CLIENT_LISTENER_NAME=CLIENT",
        "CLIENT_SASL_MECHANISMS=PLAIN,SCRAM-SHA-512",
    ];
    let security = configure(&variables, root.path()).unwrap().security;
    let users = |listener: &str| Vec::from_iter(security.sasl[listener].plain_users.keys().cloned());
    assert_eq!(users("CLIENT"), ["ann", "bob"]);
    assert_eq!(users("INTERNAL"), ["ann", "bob", "user"]);
    assert_eq!(users("CONTROLLER"), ["controller_user"]);
    assert_eq!(security.sasl["CONTROLLER"].mechanisms.len(), 1);
    let passwords = security.sasl["CLIENT"]
        .plain_users
        .values()
        .map(|password| password.reveal());
    assert_eq!(Vec::from_iter(passwords), ["a\\1", "b\"2"]);
    let first = security.first_users.iter().map(|user| user.name.as_str());
    assert_eq!(Vec::from_iter(first), ["ann", "bob", "ann", "bob", "user"]);
    assert_eq!(security.nodes.brokers.0["sasl.password"], "tunnel");
    assert_eq!(security.nodes.controllers.0["sasl.password"], "vote");
}

#[test]
fn mounted_certificates_are_used_and_clients_need_one_by_default() {
    let root = tempfile::tempdir().unwrap();
    let store = mount(
        root.path(),
        "opt/bitnami/kafka/config/certs/kafka.keystore.jks",
        "",
    );
    for file in ["truststore.jks", "truststore.pem", "keystore.pem", "keystore.key"] {
        mount(
            root.path(),
            &format!("bitnami/kafka/config/certs/kafka.{file}"),
            file,
        );
    }
    let tls = |more: &[&str]| {
        let variables = [&["CFG_LISTENERS=SSL://:9092"], more].concat();
        configure(&variables, root.path()).unwrap().security.tls["SSL"].clone()
    };
    let usual = tls(&["CERTIFICATE_PASSWORD=secret"]);
    assert_eq!(usual.client_auth, ClientAuth::Required);
    assert_eq!(
        usual.key,
        KeySource::Store(StoreSource::File(store, usual.key_password))
    );
    let pem = tls(&[
        "TLS_TYPE=PEM",
        "TLS_CLIENT_AUTH=none",
        "TLS_SSL_CLIENT_AUTH=requested",
    ]);
    assert_eq!(pem.client_auth, ClientAuth::Requested);
    assert!(matches!(pem.key, KeySource::Inline { chain, .. } if chain == "keystore.pem"));
    assert_eq!(tls(&["CFG_SSL_CLIENT_AUTH=none"]).client_auth, ClientAuth::None);

    let leftover = [
        "LISTENERS=SSL://:9092",
        "SSL_KEYSTORE_LOCATION=store.jks",
        "CFG_NUM_PARTITIONS=2",
    ];
    let security = configure(&leftover, root.path()).unwrap().security;
    assert_eq!(security.tls["SSL"].client_auth, ClientAuth::None);
}

#[test]
fn variables_that_would_leave_the_broker_more_open_than_they_say_are_refused() {
    let root = tempfile::tempdir().unwrap();
    let sasl = "CFG_LISTENERS=SASL_PLAINTEXT://:9092";
    for (variables, words) in [
        (
            &["CLIENT_USERS=a", "CLIENT_PASSWORDS=b"][..],
            "KAFKA_CLIENT_USERS: no listener uses it",
        ),
        (
            &["TLS_CLIENT_AUTH=required"],
            "KAFKA_TLS_CLIENT_AUTH: no listener uses it",
        ),
        (&[sasl], "set KAFKA_CLIENT_USERS"),
        (&[sasl, "CLIENT_USERS=a"], "one password for each name"),
        (&[sasl, "LISTENERS=PLAINTEXT://:9092"], "remove one of them"),
        (
            &["CFG_AUTHORISER_CLASS_NAME=x"],
            "Did you mean authorizer.class.name?",
        ),
    ] {
        let refusal = configure(variables, root.path()).unwrap_err();
        assert!(refusal.contains(words), "{refusal}");
    }
    let harmless = [
        "TLS_CLIENT_AUTH=none",
        "CLIENT_USERS=",
        "TLS_SERVICE_PORT=1",
        "ZOOKEEPER_USER=a",
    ];
    assert!(configure(&harmless, root.path()).is_ok());
    mount(root.path(), "bitnami/kafka/config/server.properties", "");
    assert!(
        configure(&["ENABLE_KRAFT=yes"], root.path())
            .unwrap_err()
            .contains("is not read")
    );
}

#[test]
fn names_of_listeners_and_mechanisms_keep_their_spelling() {
    let name = name_of("LISTENER_NAME_SASL_SSL_SCRAM_SHA_256_SASL_JAAS_CONFIG");
    assert_eq!(name, "listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config");
    let name = name_of("LISTENER_NAME_SASL_SSL_CLIENT_AUTH");
    assert_eq!(name, "listener.name.sasl.ssl.client.auth");
}

#[test]
fn the_directory_of_the_image_gives_way_to_bitnamis() {
    let root = tempfile::tempdir().unwrap();
    let dirs = |variables: &[&str]| configure(variables, root.path()).unwrap().log_dirs;
    let of_image = format!("LOG_DIRS={IMAGE_DATA}");
    assert_eq!(dirs(&["CFG_LOG_DIRS=/asked", &of_image]), [Path::new("/asked")]);
    assert_eq!(
        dirs(&["CFG_LOG_DIRS=/asked", "LOG_DIRS=/other"]),
        [Path::new("/other")]
    );
    assert_eq!(dirs(&["CFG_NODE_ID=1", &of_image]), [Path::new(IMAGE_DATA)]);
    let mounted = mount(root.path(), "bitnami/kafka/data/meta.properties", "");
    assert_eq!(dirs(&["CFG_NODE_ID=1", &of_image]), [mounted.parent().unwrap()]);
}
