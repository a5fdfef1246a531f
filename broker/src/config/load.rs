//! Turns properties into a [`BrokerConfig`]: checks each of them, and reports all mistakes at once.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::broker_config::BrokerConfig;
use super::features::{FIRST_LEVELS, first_levels};
use super::hints::{self, SettingScope};
use super::setting::{Support, UpdateMode};
use super::table;
use super::unknown;
use super::values::{Assignment, Origin, Values};

/// A valid configuration, and messages about it.
#[derive(Debug)]
pub struct LoadedConfig {
    /// The broker's settings.
    pub config: BrokerConfig,
    /// One sentence for each property that is known but has no effect.
    pub notices: Vec<String>,
    /// One sentence for each property that is unknown or probably misspelled.
    pub warnings: Vec<String>,
}

/// A property that keeps the broker from starting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{name}: {problem}", origin.as_ref().map(|origin| format!("{origin}: ")).unwrap_or_default())]
pub struct ConfigError {
    /// Where it was set; `None` if a default causes the problem.
    pub origin: Option<Origin>,
    /// Name of the property.
    pub name: String,
    /// What is wrong and what is allowed.
    pub problem: String,
}

/// Checks properties. Of two with the same name, the later one wins.
///
/// `hostname` replaces a missing host of a listener: the machine's name, as in Kafka, or `None` for the address that a
/// client has connected to.
///
/// # Errors
/// All invalid properties, in their order.
pub fn load(assignments: &[Assignment], hostname: Option<&str>) -> Result<LoadedConfig, Vec<ConfigError>> {
    let mut last: BTreeMap<&str, &Assignment> = BTreeMap::new();
    for assignment in assignments {
        last.insert(&assignment.name, assignment);
    }
    let mut errors = Vec::new();
    let mut notices = Vec::new();
    let mut warnings = Vec::new();
    let mut fixed = BTreeMap::new();
    for assignment in assignments.iter().filter(|assignment| {
        last.get(assignment.name.as_str())
            .is_some_and(|last| std::ptr::eq(*last, *assignment))
    }) {
        match check_property(assignment) {
            PropertyCheck::Keep(value) => {
                fixed.insert(assignment.name.clone(), value);
            }
            PropertyCheck::KeepWithNotice { value, notice } => {
                fixed.insert(assignment.name.clone(), value);
                notices.push(notice);
            }
            PropertyCheck::DropWithWarning(warning) => warnings.push(warning),
            PropertyCheck::Invalid(problem) => errors.push(ConfigError {
                origin: Some(assignment.origin.clone()),
                name: assignment.name.clone(),
                problem,
            }),
        }
    }
    // As in Kafka, setting one of these two names sets the other (Kafka: `KafkaConfig.populateSynonyms`).
    for (name, other) in [("node.id", "broker.id"), ("broker.id", "node.id")] {
        if let Some(id) = fixed.get(name).filter(|_| !fixed.contains_key(other)).cloned() {
            fixed.insert(other.to_owned(), id);
        }
    }
    let fault = |name: &str, problem: String| ConfigError {
        origin: last.get(name).map(|assignment| assignment.origin.clone()),
        name: name.to_owned(),
        problem,
    };
    let values = Values {
        fixed: Arc::new(fixed),
        ..Values::default()
    };
    errors.extend(
        contradictions(&values)
            .into_iter()
            .map(|(name, problem)| fault(name, problem)),
    );
    let strays = unknown::of_no_listener(&values).into_iter();
    errors.extend(strays.map(|(name, problem)| fault(&name, problem)));
    // Kafka refuses to start. Files that start a released broker have to start this one.
    let protocols = "group.coordinator.rebalance.protocols";
    if !values.list(protocols).iter().any(|word| word == "classic") {
        warnings.push(format!(
            "{protocols} lacks classic, but that protocol cannot be switched off"
        ));
    }
    let config = match BrokerConfig::from_values(values, hostname) {
        Ok(config) => {
            warnings.extend(config.security.warnings.iter().cloned());
            Some(config)
        }
        Err(error) => {
            errors.push(fault(error.property, error.problem));
            None
        }
    };
    match config {
        Some(config) if errors.is_empty() => Ok(LoadedConfig {
            config,
            notices,
            warnings,
        }),
        _ => Err(errors),
    }
}

enum PropertyCheck {
    Keep(String),
    KeepWithNotice { value: String, notice: String },
    DropWithWarning(String),
    Invalid(String),
}

fn check_property(assignment: &Assignment) -> PropertyCheck {
    let Some(setting) = table::scoped_setting(&assignment.name) else {
        return unknown(assignment);
    };
    let name = &assignment.name;
    let value = assignment.value.trim();
    // Files switch a setting off with an empty value if null is its default.
    if value.is_empty() && setting.default.is_none() {
        return PropertyCheck::DropWithWarning(format!("{name} is empty and counts as not set"));
    }
    if matches!(assignment.origin, Origin::Environment(_)) && value.contains(char::REPLACEMENT_CHARACTER) {
        return PropertyCheck::Invalid("its value is not UTF-8".to_owned());
    }
    let value = match setting.normalize(value) {
        Ok(value) => value,
        Err(invalid) => {
            let shown = if setting.is_sensitive() {
                "the value"
            } else {
                value
            };
            return PropertyCheck::Invalid(format!("{shown} is not a value of it; {invalid}"));
        }
    };
    let is_default = setting.default == Some(value.as_str());
    match setting.support {
        Support::Served => PropertyCheck::Keep(value),
        // This setting works for a single listener, though not for all of them.
        _ if setting.name == "sasl.jaas.config" && name != setting.name => PropertyCheck::Keep(value),
        _ if is_default => PropertyCheck::Keep(value),
        Support::Inert(why) => PropertyCheck::KeepWithNotice {
            value,
            notice: format!("{name} is set, but it changes nothing: {why}"),
        },
        Support::Refused(why) => {
            PropertyCheck::Invalid(format!("{why}. Remove the line to start without it"))
        }
    }
}

/// Names that are not in the table.
fn unknown(assignment: &Assignment) -> PropertyCheck {
    let name = assignment.name.as_str();
    if !assignment.value.trim().is_empty() && unknown::is_about_security(name, &assignment.value) {
        return PropertyCheck::Invalid(unknown::refusal(name));
    }
    if name.starts_with("listener.name.") {
        return PropertyCheck::DropWithWarning(format!(
            "{name} is ignored: it is no setting that one listener can have"
        ));
    }
    let hint = match (SettingScope::Broker.meant(name), hints::owner(name)) {
        (Some(meant), _) => format!("did you mean {meant}?{}", hints::unit_note(name, meant)),
        (None, Some(owner)) => format!("it is ignored, as only {owner} has it"),
        (None, None) => "it is ignored".to_owned(),
    };
    PropertyCheck::DropWithWarning(format!(
        "{}: there is no setting {name}; {hint}",
        assignment.origin
    ))
}

/// Values that are valid, but contradict each other.
fn contradictions(values: &Values) -> Vec<(&'static str, String)> {
    let mut found = Vec::new();
    if values.list("process.roles").is_empty() {
        found.push((
            "process.roles",
            "it names no role: use broker,controller".to_owned(),
        ));
    }
    if (1..1024).contains(&values.long("queued.max.request.bytes")) {
        let problem = "no request can be read with less than 1024 bytes; the default is 33554432";
        found.push(("queued.max.request.bytes", problem.to_owned()));
    }
    found.extend(first_levels(values).err().map(|problem| (FIRST_LEVELS, problem)));
    let id = if values.set("node.id").is_some() {
        "node.id"
    } else {
        "broker.id"
    };
    if values.set("node.id").is_some()
        && values
            .set("broker.id")
            .is_some_and(|(value, _)| Some(value) != values.text("node.id"))
    {
        found.push((
            "broker.id",
            "it differs from node.id; remove one of them".to_owned(),
        ));
    }
    let node = values.set(id).map_or("1", |(value, _)| value).to_owned();
    if node.starts_with('-') {
        found.push((
            id,
            format!("{node} is not a value of it; allowed: a whole number of at least 0"),
        ));
    }
    let bounds = [
        ("group.min.session.timeout.ms", "group.max.session.timeout.ms"),
        (
            "group.consumer.min.session.timeout.ms",
            "group.consumer.session.timeout.ms",
        ),
        (
            "group.consumer.session.timeout.ms",
            "group.consumer.max.session.timeout.ms",
        ),
        (
            "group.consumer.min.heartbeat.interval.ms",
            "group.consumer.heartbeat.interval.ms",
        ),
        (
            "group.consumer.heartbeat.interval.ms",
            "group.consumer.max.heartbeat.interval.ms",
        ),
        (
            "group.share.min.session.timeout.ms",
            "group.share.session.timeout.ms",
        ),
        (
            "group.share.session.timeout.ms",
            "group.share.max.session.timeout.ms",
        ),
        (
            "group.share.min.heartbeat.interval.ms",
            "group.share.heartbeat.interval.ms",
        ),
        (
            "group.share.heartbeat.interval.ms",
            "group.share.max.heartbeat.interval.ms",
        ),
        (
            "group.streams.min.session.timeout.ms",
            "group.streams.session.timeout.ms",
        ),
        (
            "group.streams.session.timeout.ms",
            "group.streams.max.session.timeout.ms",
        ),
        (
            "group.streams.min.heartbeat.interval.ms",
            "group.streams.heartbeat.interval.ms",
        ),
        (
            "group.streams.heartbeat.interval.ms",
            "group.streams.max.heartbeat.interval.ms",
        ),
        (
            "group.streams.num.standby.replicas",
            "group.streams.max.standby.replicas",
        ),
        (
            "group.share.min.record.lock.duration.ms",
            "group.share.record.lock.duration.ms",
        ),
        (
            "group.share.record.lock.duration.ms",
            "group.share.max.record.lock.duration.ms",
        ),
        (
            "group.share.delivery.count.limit",
            "group.share.max.delivery.count.limit",
        ),
        (
            "group.share.partition.max.record.locks",
            "group.share.max.partition.max.record.locks",
        ),
    ];
    for (low, high) in bounds {
        if values.long(low) > values.long(high) {
            found.push((low, format!("it must not be greater than {high}")));
        }
    }
    found
}

/// Checks a broker setting for AlterConfigs, for one broker or for all.
///
/// # Errors
/// One sentence for the client.
pub fn check_broker_config(name: &str, value: &str, one_broker: bool) -> Result<(), String> {
    let setting = table::scoped_setting(name).ok_or_else(|| SettingScope::Broker.refusal(name))?;
    match setting.dynamic {
        UpdateMode::ReadOnly => {
            return Err(format!(
                "Cannot update these configs dynamically: [{name}]. Set it in the broker's file or with --override, and restart the broker"
            ));
        }
        UpdateMode::PerBroker if !one_broker => {
            return Err(format!(
                "Cannot update these configs at default cluster level, broker id must be specified: [{name}]"
            ));
        }
        _ => {}
    }
    let value = setting
        .normalize(value)
        .map_err(|invalid| format!("Invalid value {value} for configuration {name}: {invalid}"))?;
    match setting.support {
        Support::Refused(why) if setting.default != Some(&value) => {
            Err(format!("{name} cannot be set: {why}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::values::Source;
    use super::*;

    fn line(line: usize, name: &str, value: &str) -> Assignment {
        let origin = Origin::File {
            file: "server.properties".into(),
            line,
        };
        Assignment {
            name: name.into(),
            value: value.into(),
            origin,
        }
    }

    fn errors(lines: &[Assignment]) -> Vec<String> {
        load(lines, None)
            .unwrap_err()
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn every_mistake_is_reported_with_its_line_and_the_allowed_values() {
        let lines = [
            line(3, "num.partitions", "many"),
            line(7, "log.cleanup.policy", "wipe"),
            line(9, "node.id", "1"),
            line(11, "log.retention.hours", "0"),
        ];
        assert_eq!(
            errors(&lines),
            [
                "server.properties:3: num.partitions: many is not a value of it; \
                 allowed: a whole number of at least 1",
                "server.properties:7: log.cleanup.policy: wipe is not a value of it; \
                 allowed: a comma-separated list of: compact, delete",
                "server.properties:11: log.retention.hours: 0 is not a value of it; \
                 allowed: a whole number of 32 bits, but not 0",
            ]
        );
    }

    #[test]
    fn unsupported_security_settings_keep_the_broker_from_starting() {
        let cases = [
            ("authorizer.class.name", "com.example.Authorizer"),
            ("sasl.kerberos.service.name", "kafka"),
            ("listener.name.sasl_plain.ssl.engine.factory.class", "org.apache"),
            ("remote.log.storage.system.enable", "true"),
        ];
        for (name, value) in cases {
            let message = errors(&[line(5, name, value)]).join("\n");
            assert!(
                message.contains(name) && message.contains(":5:"),
                "{name}: {message}"
            );
        }
        let message = errors(&[line(5, "listeners", "SASL_SSL://:9092")]).join("\n");
        assert!(message.contains("ssl.keystore.location"), "{message}");
        let defaults = [
            line(1, "authorizer.class.name", ""),
            line(2, "ssl.client.auth", "none"),
            line(3, "ssl.keystore.location", ""),
            line(4, "security.inter.broker.protocol", "PLAINTEXT"),
        ];
        assert!(load(&defaults, None).is_ok());
    }

    #[test]
    fn inert_settings_are_reported_once_and_unknown_names_are_no_error() {
        let lines = [
            line(1, "num.io.threads", "16"),
            line(2, "num.network.threads", "3"),
            line(3, "num.partition", "3"),
            line(4, "confluent.license.topic", "x"),
        ];
        let loaded = load(&lines, None).unwrap();
        assert_eq!(
            loaded.notices,
            ["num.io.threads is set, but it changes nothing: threads are not sized by hand here"]
        );
        assert_eq!(
            loaded.warnings,
            [
                "server.properties:3: there is no setting num.partition; did you mean num.partitions?",
                "server.properties:4: there is no setting confluent.license.topic; it is ignored",
            ]
        );
    }

    #[test]
    fn first_levels_name_features_and_stay_within_their_bounds() {
        let refusal = |value| errors(&[line(1, "klamm.features", value)]).concat();
        assert!(refusal("shares.version=0").contains("shares.version is no feature"));
        assert!(refusal("metadata.version=6").contains("from 7 to 33"));
        assert!(refusal("share.version").contains("write share.version=LEVEL"));
    }

    #[test]
    fn a_notice_reports_that_the_classic_protocol_stays_on() {
        let name = "group.coordinator.rebalance.protocols";
        let warnings = |value| load(&[line(1, name, value)], None).unwrap().warnings.concat();
        assert!(warnings("consumer").contains("cannot be switched off"));
        assert_eq!(warnings("consumer, classic"), "");
    }

    #[test]
    fn request_memory_that_lets_no_request_in_is_refused() {
        let memory = |bytes| [line(1, "queued.max.request.bytes", bytes)];
        assert!(errors(&memory("1023"))[0].contains("no request can be read"));
        for bytes in ["-1", "0", "1024"] {
            assert!(load(&memory(bytes), None).is_ok(), "{bytes}");
        }
    }

    #[test]
    fn the_last_of_two_lines_wins() {
        let command_line = Assignment {
            name: "node.id".into(),
            value: "3".into(),
            origin: Origin::CommandLine,
        };
        let loaded = load(
            &[line(1, "node.id", "x"), line(2, "node.id", "2"), command_line],
            None,
        )
        .unwrap();
        assert_eq!(loaded.config.node_id, 3);
    }

    #[test]
    fn a_single_node_is_broker_controller_and_only_voter() {
        let quickstart = [
            line(1, "process.roles", "broker,controller"),
            line(2, "node.id", "1"),
            line(3, "controller.quorum.voters", "1@localhost:9093"),
            line(4, "listeners", "PLAINTEXT://:9092,CONTROLLER://:9093"),
            line(5, "inter.broker.listener.name", "PLAINTEXT"),
            line(
                6,
                "advertised.listeners",
                "PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093",
            ),
            line(7, "controller.listener.names", "CONTROLLER"),
            line(8, "log.dirs", "/var/a, /var/b"),
            line(9, "offsets.topic.replication.factor", "1"),
        ];
        let config = load(&quickstart, Some("box")).unwrap().config;
        let id = config.values.find("broker.id");
        assert_eq!(id, (Some("1"), Source::Static), "an old name for node.id");
        assert_eq!(config.listeners.len(), 1);
        assert_eq!(config.listeners[0].advertised_host.as_deref(), Some("localhost"));
        assert_eq!(config.log_dirs.len(), 2);
        assert!(errors(&[line(1, "process.roles", "controller")])[0].contains("broker,controller"));
        assert!(errors(&[line(1, "controller.quorum.voters", "2@a:1")])[0].contains("this is node 1"));
    }

    #[test]
    fn only_dynamic_settings_can_be_altered() {
        assert!(check_broker_config("message.max.bytes", "5", false).is_ok());
        assert!(
            check_broker_config("sasl.kerberos.kinit.cmd", "x", false)
                .unwrap_err()
                .contains("broker id must be specified")
        );
        assert!(
            check_broker_config("num.partitions", "5", true)
                .unwrap_err()
                .starts_with("Cannot update these configs dynamically: [num.partitions]")
        );
        assert!(
            check_broker_config("message.max.bytes", "x", true)
                .unwrap_err()
                .contains("at least 0")
        );
        assert!(
            check_broker_config("sasl.kerberos.kinit.cmd", "x", true)
                .unwrap_err()
                .contains("Kerberos")
        );
    }
}
