//! Classifies each setting of Kafka Connect's worker: it is supported, without effect, or refused. Pure.

use crate::names::{self, ConfigFinding, NameRule, SupportLevel};
use crate::settings::RawConfig;

const USERS: &str = "require logins with --users or klamm.http.users, and remove the variable";

/// The first row that matches counts.
const NAMES: &[NameRule] = &[
    NameRule::served(
        "group.id config.storage.topic offset.storage.topic status.storage.topic config.storage.replication.factor \
         offset.storage.replication.factor status.storage.replication.factor offset.storage.partitions \
         status.storage.partitions key.converter key.converter.* value.converter value.converter.* config.providers \
         config.providers.* rest.advertised.host.name rest.advertised.port rest.port program.path file.directories \
         secrets.directory aws.roles.enable take.over java.worker.url",
    ),
    NameRule::unsafe_to_ignore("rest.extension.classes", USERS),
    NameRule::unsafe_to_ignore(
        "ssl.client.auth listeners.https.ssl.client.auth",
        "require client certificates with --truststore or klamm.http.truststore.location, and remove the variable",
    )
    .unless(&["none"]),
    NameRule::refused("listeners.https.*", "use --keystore or klamm.http.keystore.location"),
    NameRule::refused("rest.host.name", "use --listen or klamm.connect.listeners"),
    NameRule::without_effect(
        "plugin.path plugin.discovery",
        "the connectors are built in; Java's plugins need Kafka Connect itself",
    ),
    NameRule::without_effect(
        "offset.flush.* exactly.once.source.support",
        "every source commits its offsets with its records",
    ),
    NameRule::without_effect(
        "inter.worker.* rest.advertised.listener connect.protocol scheduled.rebalance.max.delay.ms worker.*.ms",
        "every worker takes changes, and computes its own share",
    ),
    NameRule::without_effect(
        "log4j.* metric* internal.*.converter* config.storage.partitions client.id client.dns.lookup metadata.* *.ms \
         *.buffer.bytes",
        "it only tunes Java's worker",
    ),
    NameRule::without_effect(
        "port port.* service.host service.port service.port.*",
        "Kubernetes sets it for a service named connect",
    ),
    NameRule::refused("header.converter", "headers are text or JSON").unless(&[
        "org.apache.kafka.connect.storage.SimpleHeaderConverter",
        "org.apache.kafka.connect.storage.StringConverter",
    ]),
    NameRule::refused(
        "topic.creation.enable topic.tracking.enable topic.tracking.allow.reset",
        "it cannot be turned off",
    )
    .unless(&["true"]),
    NameRule::refused(
        "connector.client.config.override.policy",
        "a connector may choose its group and tune its producer, but never has another login or cluster",
    )
    .unless(&["All"]),
    NameRule::refused("consumer.auto.offset.reset", "set consumer.override.auto.offset.reset in the connector")
        .unless(&["earliest"]),
    NameRule::refused("consumer.isolation.level", "sinks read committed records only").unless(&["read_committed"]),
    NameRule::without_effect(
        "*.bootstrap.servers *.security.protocol *.sasl.* *.ssl.*",
        "connectors use the worker's cluster and login",
    ),
    NameRule::refused(
        "producer.* consumer.* admin.listeners admin.*",
        "set producer.override.* or consumer.override.* in the connector",
    ),
    NameRule::refused("config.storage.* offset.storage.* status.storage.*", "create the topic with that setting"),
    NameRule::refused(
        "access.control.* response.http.headers.config",
        "add headers in a proxy in front of the worker",
    ),
];

/// `klamm connect` reads these before it connects.
const STANDALONE: &[NameRule] = &[NameRule::served(
    "bootstrap.servers listeners security.protocol sasl.* ssl.*",
)];

const IN_BROKER: &[NameRule] = &[
    NameRule::unsafe_to_ignore(
        "bootstrap.servers",
        "the worker in a broker uses that broker's cluster; remove the variable, or run klamm connect",
    ),
    NameRule::refused(
        "listeners",
        "the worker in a broker listens on klamm.connect.listeners",
    ),
    NameRule::without_effect(
        "security.protocol sasl.* ssl.*",
        "the worker in a broker needs no connection",
    ),
];

/// The findings about a worker's settings.
pub(crate) fn review(raw_config: &RawConfig, is_in_broker: bool) -> Vec<ConfigFinding> {
    let own = if is_in_broker { IN_BROKER } else { STANDALONE };
    let mut findings = names::review(&[], &[own, NAMES], raw_config);
    for client in ["producer", "consumer", "admin"] {
        let name = format!("{client}.bootstrap.servers");
        let servers = raw_config.get(&name).filter(|servers| !servers.is_empty());
        if servers.is_some_and(|servers| Some(servers) != raw_config.get("bootstrap.servers")) {
            findings.retain(|finding| finding.name != name);
            let reason = "connectors use the worker's cluster; run a worker for the other one";
            findings.push(ConfigFinding::new(name, SupportLevel::Unsafe, reason));
        }
    }
    for role in ["key.converter", "value.converter"] {
        // Unlike a connector, a worker has a converter of its own without naming one.
        let mut with_class = raw_config.clone();
        with_class
            .entry(role.to_owned())
            .or_insert_with(|| "JsonConverter".to_owned());
        findings.extend(crate::convert::review(&with_class, role));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::SupportLevel::{Refused, Unknown, Unsafe, WithoutEffect};

    #[test]
    fn each_name_of_a_worker_gets_a_verdict() {
        for (name, is_in_broker, expected) in [
            ("group.id", true, None),
            ("bootstrap.servers", false, None),
            ("bootstrap.servers", true, Some(Unsafe)),
            ("rest.extension.classes", false, Some(Unsafe)),
            ("ssl.client.auth", false, Some(Unsafe)),
            ("ssl.truststore.location", false, None),
            ("consumer.bootstrap.servers", false, Some(Unsafe)),
            ("consumer.sasl.mechanism", false, Some(WithoutEffect)),
            ("producer.interceptor.classes", false, Some(Refused)),
            ("plugin.path", true, Some(WithoutEffect)),
            ("gruop.id", true, Some(Unknown)),
        ] {
            let finding = review(&[(name.to_owned(), "x".to_owned())].into(), is_in_broker).pop();
            assert_eq!(finding.map(|finding| finding.verdict), expected, "{name}");
        }
    }
}
