//! The sources of settings: file, environment and command line, in this order.
//!
//! `bitnami` has the variables of Bitnami's image, and `data` checks that they hide no data. `zookeeper` refuses
//! settings that rely on ZooKeeper to find other brokers, and `volumes` refuses directories whose volume is not mounted.

pub(crate) mod bitnami;
mod data;
pub(crate) mod load;
mod names;
pub(crate) mod providers;
pub(crate) mod volumes;
pub(crate) mod zookeeper;

use std::path::Path;
use std::sync::Arc;

pub(crate) use data::{has_data, keep_data, keep_single_directory};
use klamm_broker::config::{Assignment, Origin, is_loopback};
use klamm_support::properties;
use klamm_support::properties::Property;
use names::setting_name;

/// Environment variables that begin with `KAFKA_`, but are for Kafka's scripts and Java.
const NOT_SETTINGS: &[&str] = &[
    "KAFKA_VERSION",
    "KAFKA_HOME",
    "KAFKA_DEBUG",
    "KAFKA_OPTS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_JMX_PORT",
    "KAFKA_JMX_HOSTNAME",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_LOG4J_LOGGERS",
    "KAFKA_LOG4J_ROOT_LOGLEVEL",
    "KAFKA_TOOLS_LOG4J_LOGLEVEL",
];

/// Parses a file in the format of `java.util.Properties`: `#` and `!` begin comments, `\` escapes and continues.
///
/// # Errors
/// A message with the file's name, and the line if possible.
pub(crate) fn from_file(path: &Path) -> Result<Vec<Assignment>, String> {
    Ok(assignments(&path.display().to_string(), properties::read(path)?))
}

fn assignments(file: &str, properties: Vec<Property>) -> Vec<Assignment> {
    let file: Arc<str> = file.into();
    let assignment = |Property { name, value, line }| Assignment {
        name,
        value,
        origin: Origin::File {
            file: Arc::clone(&file),
            line,
        },
    };
    properties.into_iter().map(assignment).collect()
}

/// Whether Kubernetes or Docker has made this variable for a service whose name begins with `kafka`.
fn is_link(variable: &str, value: &str) -> bool {
    variable.ends_with("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT")
        || (variable.contains("_PORT_") && variable.contains("_TCP"))
        || (variable.ends_with("_PORT") && value.starts_with("tcp://"))
}

/// Takes settings out of environment variables, by the rule of Kafka's container image: `KAFKA_` in front, then
/// the name in capitals with `_` for `.`, `__` for `_` and `___` for `-`. As there, `KAFKA_ADVERTISED_LISTENERS`
/// without `KAFKA_LISTENERS` opens the listeners that it names, on every address. Bitnami's `KAFKA_CFG_`
/// counts like `KAFKA_`.
pub(crate) fn from_environment(variables: impl Iterator<Item = (String, String)>) -> Vec<Assignment> {
    let mut assignments: Vec<Assignment> = variables
        .filter(|(variable, value)| !NOT_SETTINGS.contains(&variable.as_str()) && !is_link(variable, value))
        .filter_map(|(variable, value)| {
            let name = match variable.strip_prefix(bitnami::PREFIX) {
                Some(rest) => bitnami::name_of(rest),
                None => setting_name(variable.strip_prefix("KAFKA_")?),
            };
            Some(Assignment {
                name,
                value,
                origin: Origin::Environment(variable),
            })
        })
        .collect();
    // Environment variables have no order, so sort them. Kafka's own name wins over Bitnami's.
    assignments.sort_by_key(|set| (set.name.clone(), !bitnami::has_set(set)));
    let set = |name: &str| {
        assignments
            .iter()
            .rfind(|set| set.name == name && !set.value.trim().is_empty())
    };
    if set("listeners").is_none()
        && let Some(advertised) = set("advertised.listeners")
    {
        let opened = Assignment {
            name: "listeners".to_owned(),
            value: on_every_address(&advertised.value),
            origin: advertised.origin.clone(),
        };
        assignments.push(opened);
    }
    assignments
}

/// The settings for `--cluster` and `--node`: node `node` of several with these client addresses. A node whose own
/// address is on loopback listens only there, unless it is `in_container`.
///
/// # Errors
/// A description of the invalid option.
pub(crate) fn from_cluster(
    cluster: &str,
    node: usize,
    in_container: bool,
) -> Result<Vec<Assignment>, String> {
    let parsed = cluster.split(',').map(|address| {
        let (host, port) = address.trim().rsplit_once(':')?;
        let port: u16 = port.parse().ok().filter(|port| *port < u16::MAX)?;
        (!host.is_empty()).then_some((host, port))
    });
    let addresses: Vec<(&str, u16)> = parsed
        .collect::<Option<_>>()
        .ok_or_else(|| format!("--cluster {cluster} is not of the form HOST:PORT,HOST:PORT,HOST:PORT"))?;
    if let Some((host, port)) = addresses
        .iter()
        .find(|(host, port)| addresses.contains(&(*host, port + 1)))
    {
        return Err(format!(
            "--cluster: the controller at {host} needs port {}, one above its broker's: leave a gap, as in \
             localhost:9092,localhost:9192,localhost:9292",
            port + 1
        ));
    }
    let own = node.checked_sub(1).and_then(|at| addresses.get(at));
    let (host, port) = *own.ok_or_else(|| {
        let count = addresses.len();
        format!("--node {node}: the cluster has nodes 1 to {count}")
    })?;
    let bound = if is_loopback(host) && !in_container {
        host
    } else {
        ""
    };
    let voters = (1..).zip(&addresses);
    let voters = voters.map(|(id, (host, port))| format!("{id}@{host}:{}", port + 1));
    let settings = [
        ("node.id", node.to_string()),
        (
            "listeners",
            format!("PLAINTEXT://{bound}:{port},CONTROLLER://{bound}:{}", port + 1),
        ),
        ("advertised.listeners", format!("PLAINTEXT://{host}:{port}")),
        ("controller.quorum.voters", voters.collect::<Vec<_>>().join(",")),
        ("log.dirs", format!("./klamm-data-{node}")),
    ];
    let assignment = |(name, value): (&str, String)| Assignment {
        name: name.to_owned(),
        value,
        origin: Origin::CommandLine,
    };
    Ok(settings.map(assignment).into())
}

/// The directory with keys and passwords in Kafka's container image.
pub(crate) const SECRETS: &str = "/etc/kafka/secrets";

/// Reads files named by environment variables of Kafka's image: `KAFKA_SSL_KEYSTORE_FILENAME` names a file in
/// `secrets`, `KAFKA_SSL_KEYSTORE_CREDENTIALS` one that holds its password, and `KAFKA_OPTS` may name a JAAS file.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn from_secrets(
    assignments: &mut Vec<Assignment>,
    java_options: Option<&str>,
    secrets: &Path,
) -> Result<(), String> {
    let read = |file: &Path, origin: &Origin| {
        let read = klamm_support::read_setting_text(file);
        read.map_err(|error| format!("{origin}: cannot read {}: {error}", file.display()))
    };
    for set in assignments.iter_mut() {
        let file = secrets.join(set.value.trim());
        let (name, value) = match set.name.as_str() {
            "ssl.keystore.filename" => ("ssl.keystore.location", file.display().to_string()),
            "ssl.truststore.filename" => ("ssl.truststore.location", file.display().to_string()),
            "ssl.keystore.credentials" => ("ssl.keystore.password", read(&file, &set.origin)?),
            "ssl.truststore.credentials" => ("ssl.truststore.password", read(&file, &set.origin)?),
            "ssl.key.credentials" => ("ssl.key.password", read(&file, &set.origin)?),
            _ => continue,
        };
        (set.name, set.value) = (name.to_owned(), value.trim_end().to_owned());
    }
    let jaas = java_options.into_iter().flat_map(str::split_whitespace);
    let jaas = jaas
        .filter_map(|option| option.strip_prefix("-Djava.security.auth.login.config="))
        .next_back();
    if let Some(file) = jaas {
        let origin = Origin::Environment("KAFKA_OPTS".to_owned());
        match read(Path::new(file.trim_matches(['"', '\''])), &origin) {
            Ok(value) => assignments.push(Assignment {
                name: "klamm.jaas.file.content".to_owned(),
                value,
                origin,
            }),
            // The file may be for a Java program in the same shell. A listener that needs it will report an error.
            Err(problem) => tracing::warn!("{problem}"),
        }
    }
    Ok(())
}

/// `NAME://host:port` becomes `NAME://:port`; other forms are left unchanged, and refused later.
fn on_every_address(advertised: &str) -> String {
    let listeners = advertised.split(',').map(|listener| {
        let parts = listener.split_once("://").zip(listener.rsplit_once(':'));
        parts.map_or(listener.to_owned(), |((name, _), (_, port))| {
            format!("{name}://:{port}")
        })
    });
    listeners.collect::<Vec<_>>().join(",")
}

/// Parses the values of `--override NAME=VALUE`.
///
/// # Errors
/// The first invalid one.
pub(crate) fn from_overrides(overrides: &[String]) -> Result<Vec<Assignment>, String> {
    overrides
        .iter()
        .map(|text| match text.split_once('=') {
            Some((name, value)) if !name.trim().is_empty() => Ok(Assignment {
                name: name.trim().to_owned(),
                value: value.to_owned(),
                origin: Origin::CommandLine,
            }),
            _ => Err(format!("--override {text}: write it as NAME=VALUE")),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str, content: &[u8]) -> Result<Vec<Assignment>, String> {
        Ok(assignments(name, properties::parse(name, content)?))
    }

    fn pairs(assignments: &[Assignment]) -> Vec<(&str, &str, String)> {
        assignments
            .iter()
            .map(|set| (set.name.as_str(), set.value.as_str(), set.origin.to_string()))
            .collect()
    }

    #[test]
    fn a_cluster_is_named_in_one_line_that_is_the_same_for_every_node() {
        let cluster = "a:9092,b:9092,localhost:9192";
        let value = |node: usize, name: &str| {
            let settings = from_cluster(cluster, node, false).unwrap();
            let found = settings.iter().find(|set| set.name == name);
            found.unwrap().value.clone()
        };
        assert_eq!(value(2, "listeners"), "PLAINTEXT://:9092,CONTROLLER://:9093");
        assert_eq!(
            value(3, "listeners"),
            "PLAINTEXT://localhost:9192,CONTROLLER://localhost:9193"
        );
        assert_eq!(value(2, "advertised.listeners"), "PLAINTEXT://b:9092");
        for node in 1..=3 {
            let voters = value(node, "controller.quorum.voters");
            assert_eq!(voters, "1@a:9093,2@b:9093,3@localhost:9193");
        }
        for (cluster, node, words) in [
            (cluster, 4, "nodes 1 to 3"),
            (cluster, 0, "nodes 1 to 3"),
            ("a,b", 1, "HOST:PORT"),
            ("a:9092,b:9092,a:9093", 2, "leave a gap"),
        ] {
            assert!(from_cluster(cluster, node, false).unwrap_err().contains(words));
        }
    }

    #[test]
    fn a_file_is_read_as_java_reads_it_and_every_setting_knows_its_line() {
        let content = "# comment\n! comment\n\nnode.id=1\nlog.dirs = /a,\\\n    /b\n\
                       broker.rack:caf\\u00e9\n  num.partitions 3\nempty=\n";
        let assignments = parse("server.properties", content.as_bytes()).unwrap();
        assert_eq!(
            pairs(&assignments),
            [
                ("node.id", "1", "server.properties:4".into()),
                ("log.dirs", "/a,/b", "server.properties:5".into()),
                ("broker.rack", "caf\u{e9}", "server.properties:7".into()),
                ("num.partitions", "3", "server.properties:8".into()),
                ("empty", "", "server.properties:9".into()),
            ]
        );
    }

    #[test]
    fn a_wrong_escape_is_told_with_its_line_unless_it_is_in_a_comment() {
        let assignments = parse("f", b"# C:\\users\nnode.id=1\n").unwrap();
        assert_eq!(pairs(&assignments), [("node.id", "1", "f:2".into())]);
        assert!(parse("f", b"a=1\nb=\\users\n").unwrap_err().starts_with("f:2: "));
    }

    #[test]
    fn environment_variables_follow_the_rule_of_kafka_s_image() {
        let variables = [
            ("KAFKA_LOG_DIRS", "/a"),
            ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://localhost:9092"),
            ("KAFKA_LISTENERS", "PLAINTEXT://:9092"),
            ("KAFKA_A__B___C_D", "x"),
            ("KAFKA_HEAP_OPTS", "-Xmx1G"),
            ("PATH", "/bin"),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let assignments = from_environment(variables.into_iter());
        let names: Vec<_> = assignments.iter().map(|set| set.name.as_str()).collect();
        assert_eq!(
            names,
            ["a_b-c.d", "advertised.listeners", "listeners", "log.dirs"]
        );
        assert_eq!(
            assignments[3].origin.to_string(),
            "environment variable KAFKA_LOG_DIRS"
        );
    }

    #[test]
    fn advertised_listeners_alone_open_the_listeners_they_name_on_every_address() {
        let listeners = |variables: &[(&str, &str)]| {
            let variables = variables
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            let assignments = from_environment(variables);
            let last = assignments.iter().rfind(|set| set.name == "listeners");
            last.map(|set| set.value.clone())
        };
        let advertised = ("KAFKA_ADVERTISED_LISTENERS", "A://kafka:9092,B://[::1]:29092,c:1");
        assert_eq!(
            listeners(&[advertised]).as_deref(),
            Some("A://:9092,B://:29092,c:1")
        );
        let written = ("KAFKA_LISTENERS", "A://:1");
        assert_eq!(listeners(&[advertised, written]).as_deref(), Some("A://:1"));
        let empty = ("KAFKA_LISTENERS", "");
        assert_eq!(
            listeners(&[advertised, empty]),
            listeners(&[advertised]),
            "empty is not set"
        );
        assert_eq!(listeners(&[("KAFKA_ADVERTISED_LISTENERS", "")]), None);
        assert_eq!(listeners(&[("KAFKA_NODE_ID", "1")]), None);
    }

    #[test]
    fn keys_and_passwords_come_from_the_files_that_kafka_s_image_reads() {
        let secrets = tempfile::tempdir().unwrap();
        std::fs::write(secrets.path().join("password"), "secret\n").unwrap();
        std::fs::write(secrets.path().join("jaas.conf"), "KafkaServer {};").unwrap();
        let variables = [
            ("KAFKA_SSL_KEYSTORE_FILENAME", "k.jks"),
            ("KAFKA_SSL_KEY_CREDENTIALS", "password"),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut assignments = from_environment(variables.into_iter());
        let file = secrets.path().join("jaas.conf");
        let options = format!("-Xmx1G -Djava.security.auth.login.config={}", file.display());
        from_secrets(&mut assignments, Some(&options), secrets.path()).unwrap();
        let value = |name: &str| {
            assignments
                .iter()
                .find(|set| set.name == name)
                .unwrap()
                .value
                .as_str()
        };
        assert_eq!(value("ssl.key.password"), "secret");
        assert_eq!(value("klamm.jaas.file.content"), "KafkaServer {};");
        assert_eq!(
            value("ssl.keystore.location"),
            secrets.path().join("k.jks").to_str().unwrap()
        );
        let missing = [("KAFKA_SSL_KEY_CREDENTIALS".to_owned(), "nowhere".to_owned())];
        let mut assignments = from_environment(missing.into_iter());
        let error = from_secrets(&mut assignments, None, secrets.path()).unwrap_err();
        assert!(
            error.starts_with("environment variable KAFKA_SSL_KEY_CREDENTIALS: cannot read"),
            "{error}"
        );
    }

    #[test]
    fn an_override_needs_a_name_and_a_value() {
        assert!(
            from_overrides(&["node.id".into()])
                .unwrap_err()
                .contains("NAME=VALUE")
        );
        let set = from_overrides(&["a=b=c".into()]).unwrap();
        assert_eq!(pairs(&set), [("a", "b=c", "command line".into())]);
    }
}
