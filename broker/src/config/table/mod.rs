//! The table of settings: one row for each property of a Kafka 4.4 broker and of a topic. Help texts, error messages,
//! DescribeConfigs and the documentation all use it.

mod client_metrics;
mod cluster;
mod group;
mod groups;
mod log;
mod network;
mod operations;
mod own;
mod reason;
mod remote;
mod security;
mod share;
mod topic;
mod topics;
mod transactions;

pub(super) use cluster::BY_RACK;

use super::setting::Setting;

/// The broker's settings in sections, each with its title.
pub const BROKER: &[(&str, &[Setting])] = &[
    ("Listeners and connections", network::SETTINGS),
    ("Logs", log::SETTINGS),
    ("Topics", topics::SETTINGS),
    ("Consumer groups", groups::SETTINGS),
    ("Nodes and metadata", cluster::SETTINGS),
    ("Transactions", transactions::SETTINGS),
    ("Share groups and streams groups", share::SETTINGS),
    ("Security", security::SETTINGS),
    ("Metrics and quotas", operations::SETTINGS),
    ("Tiered storage", remote::SETTINGS),
    ("Klamm's own", own::SETTINGS),
];

/// The settings of a topic.
pub const TOPIC: &[Setting] = topic::SETTINGS;

/// The settings of a group.
pub const GROUP: &[Setting] = group::SETTINGS;

/// The settings of a subscription to clients' metrics.
pub const CLIENT_METRICS: &[Setting] = client_metrics::SETTINGS;

/// All of the broker's settings, section by section.
pub(crate) fn broker_settings() -> impl Iterator<Item = &'static Setting> {
    BROKER.iter().flat_map(|(_, settings)| settings.iter())
}

/// A broker's setting by its name.
pub fn broker_setting(name: &str) -> Option<&'static Setting> {
    broker_settings().find(|setting| setting.name == name)
}

/// The setting of a name that may be for a single listener (`listener.name.NAME.setting`), or for a mechanism of it
/// (`listener.name.NAME.mechanism.setting`).
pub fn scoped_setting(name: &str) -> Option<&'static Setting> {
    let Some(scoped) = name.strip_prefix("listener.name.") else {
        return broker_setting(name);
    };
    // One pass over the table, however many dots a client puts into the name.
    let ends_it = |setting: &&Setting| {
        scoped
            .strip_suffix(setting.name)
            .is_some_and(|scope| scope.ends_with('.'))
    };
    let candidates = broker_settings()
        .filter(ends_it)
        .filter(|setting| setting.is_scoped());
    candidates.max_by_key(|setting| setting.name.len())
}

/// A topic's setting by its name.
pub(crate) fn topic_setting(name: &str) -> Option<&'static Setting> {
    TOPIC.iter().find(|setting| setting.name == name)
}

/// A group's setting by its name.
pub(crate) fn group_setting(name: &str) -> Option<&'static Setting> {
    GROUP.iter().find(|setting| setting.name == name)
}

/// A setting of client metrics by its name.
pub(crate) fn client_metrics_setting(name: &str) -> Option<&'static Setting> {
    CLIENT_METRICS.iter().find(|setting| setting.name == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_default_passes_its_own_check_and_every_row_is_explained() {
        for setting in broker_settings().chain(TOPIC).chain(GROUP).chain(CLIENT_METRICS) {
            if let Some(default) = setting.default {
                assert_eq!(
                    setting.normalize(default).as_deref(),
                    Ok(default),
                    "{}",
                    setting.name
                );
            }
            assert!(setting.doc.ends_with('.'), "{} has no sentence", setting.name);
        }
    }

    #[test]
    fn a_name_for_one_listener_ends_in_a_setting_whatever_comes_before() {
        let found = |name: &str| scoped_setting(&format!("listener.name.{name}")).map(|setting| setting.name);
        assert_eq!(found("in.plain.sasl.jaas.config"), Some("sasl.jaas.config"));
        assert_eq!(found("ssl.keystore.type"), None, "it names no listener");
        // A search for each dot would take minutes.
        let dots = ".".repeat(5_000_000);
        assert_eq!(
            found(&format!("x{dots}ssl.keystore.type")),
            Some("ssl.keystore.type")
        );
    }

    /// The operator and `klamm mirror` cannot import this table, and know a topic's managed settings by their names.
    #[test]
    fn what_klamm_sets_itself_is_marked_as_managed() {
        for setting in broker_settings().chain(TOPIC).chain(GROUP) {
            assert!(
                setting.is_managed || !setting.doc.starts_with("Set by "),
                "{}",
                setting.name
            );
        }
        for setting in TOPIC {
            assert_eq!(
                setting.is_managed,
                klamm_protocol::standby::is_mirror_setting(setting.name)
            );
        }
    }

    #[test]
    fn names_are_unique_and_topics_point_at_brokers_settings() {
        let names: Vec<_> = broker_settings().map(|setting| setting.name).collect();
        assert_eq!(names.len(), names.iter().collect::<BTreeSet<_>>().len());
        for setting in TOPIC.iter().chain(GROUP) {
            for name in setting.broker_names {
                assert!(
                    broker_setting(name).is_some(),
                    "{} points at {name}",
                    setting.name
                );
            }
        }
    }

    /// Kafka 4.4 knows 379 settings of a broker and 38 of a topic. Two more are read by its authorizer alone, and three
    /// can only be set while it runs.
    #[test]
    fn all_settings_of_kafka_4_4_are_here() {
        let own = |setting: &&Setting| setting.name.starts_with("klamm.");
        assert_eq!(broker_settings().filter(|setting| !own(setting)).count(), 379 + 5);
        let kafkas = TOPIC.iter().filter(|setting| !own(setting) && !setting.foreign);
        assert_eq!(kafkas.count(), 38);
    }
}
