//! The Cargo feature of each platform part, and the messages about a part that this binary was built without.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_broker::config::Values;
use klamm_broker::server::Observer;
use klamm_consensus::image::ConfigResource;
use tokio::task::JoinHandle;

/// Each check of the metadata scans all topics with settings of their own, so changes are batched for this long.
const DEBOUNCE: Duration = Duration::from_secs(1);

/// A platform part, by the name of its feature.
struct Feature {
    name: &'static str,
    is_built: bool,
    /// The commands that exist only with it.
    commands: &'static [&'static str],
    /// The settings that switch it on, or change it.
    settings: &'static [&'static str],
    /// The topic settings that switch it on.
    topic_settings: &'static [&'static str],
}

const FEATURES: &[Feature] = &[
    Feature {
        name: "registry",
        is_built: cfg!(feature = "registry"),
        commands: &["registry", "schema"],
        settings: &["klamm.registry.listeners"],
        topic_settings: &[],
    },
    Feature {
        name: "sql",
        is_built: cfg!(feature = "sql"),
        commands: &["sql", "sql-server"],
        settings: &["klamm.sql.listeners"],
        topic_settings: &[],
    },
    Feature {
        name: "connect",
        is_built: cfg!(feature = "connect"),
        commands: &["connect"],
        settings: &["klamm.connect.listeners"],
        topic_settings: &[],
    },
    Feature {
        name: "console",
        is_built: cfg!(feature = "console"),
        commands: &[],
        settings: &["klamm.console.open", "klamm.console.oidc.issuer"],
        topic_settings: &[],
    },
    Feature {
        name: "operator",
        is_built: cfg!(feature = "operator"),
        commands: &["operator"],
        settings: &[],
        topic_settings: &[],
    },
    Feature {
        name: "proxy",
        is_built: cfg!(feature = "proxy"),
        commands: &["proxy"],
        settings: &["klamm.proxy.listeners", "klamm.proxy.strimzi.listeners"],
        topic_settings: &[],
    },
    Feature {
        name: "tables",
        is_built: cfg!(feature = "tables"),
        commands: &["table"],
        settings: &[
            "klamm.table.url",
            "klamm.table.listeners",
            "klamm.table.catalog.url",
        ],
        topic_settings: &["klamm.table"],
    },
    // Opening a bucket in a cloud names this feature, and fails.
    Feature {
        name: "cloud",
        is_built: cfg!(feature = "cloud"),
        commands: &[],
        settings: &[],
        topic_settings: &[],
    },
];

fn missing() -> impl Iterator<Item = &'static Feature> {
    FEATURES.iter().filter(|feature| !feature.is_built)
}

/// The error for a command of a part that this binary lacks.
pub(crate) fn missing_command(command: &str) -> Option<String> {
    missing().find_map(|feature| feature.refusal_of(command))
}

/// A warning for each setting that needs a part that this binary lacks. The broker starts all the same, as it does when
/// a part's port is taken: one file of settings serves both builds.
pub(super) fn missing_settings(values: &Values) -> Vec<String> {
    let set = |name: &str| values.set(name).map(|(value, _)| value);
    missing()
        .flat_map(|feature| feature.warnings(feature.settings, set))
        .collect()
}

/// Warns once of each topic that needs a missing part. Such a setting is not refused, as another broker of the cluster
/// may have the part. `None` if there is no such setting to watch.
pub(super) fn watch_topics(observer: Observer) -> Option<JoinHandle<()>> {
    missing().find(|feature| !feature.topic_settings.is_empty())?;
    Some(tokio::spawn(async move {
        let (mut changes, mut reported) = (observer.changes(), BTreeSet::new());
        loop {
            let warnings = missing_topic_settings(&observer);
            for warning in warnings.difference(&reported) {
                tracing::warn!("{warning}");
            }
            reported = warnings;
            if changes.changed().await.is_err() {
                return;
            }
            tokio::time::sleep(DEBOUNCE).await;
        }
    }))
}

fn missing_topic_settings(observer: &Observer) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();
    for (resource, configs) in observer.image().configured() {
        let ConfigResource::Topic(topic) = resource else {
            continue;
        };
        let set = |name: &str| configs.get(name).map(|value| &**value);
        let own = missing().flat_map(|feature| feature.warnings(feature.topic_settings, set));
        warnings.extend(own.map(|warning| format!("topic {topic}: {warning}")));
    }
    warnings
}

impl Feature {
    fn refusal_of(&self, command: &str) -> Option<String> {
        let is_own = self.commands.contains(&command);
        is_own.then(|| format!("`klamm {command}` is not available: {}", self.advice()))
    }

    fn warnings<'a>(&self, settings: &[&str], set: impl Fn(&str) -> Option<&'a str>) -> Vec<String> {
        // A setting that switches a part off does not need the part.
        let is_on = |value: &str| !["", "false", "off"].contains(&&*value.trim().to_lowercase());
        let asking = settings.iter().filter(|name| set(name).is_some_and(is_on));
        asking
            .map(|name| format!("{name} has no effect: {}", self.advice()))
            .collect()
    }

    fn advice(&self) -> String {
        let name = self.name;
        format!("this binary was built without the Cargo feature `{name}`; build it with `--features {name}`")
    }
}

#[cfg(test)]
mod tests {
    use klamm_broker::config::table;

    use super::*;

    #[test]
    fn a_command_or_setting_of_a_missing_part_names_its_feature() {
        let sql = &FEATURES[1];
        let advice = "this binary was built without the Cargo feature `sql`; build it with `--features sql`";
        assert_eq!(
            sql.refusal_of("sql-server"),
            Some(format!("`klamm sql-server` is not available: {advice}"))
        );
        assert_eq!(sql.refusal_of("topic"), None);
        let warned = [format!("klamm.sql.listeners has no effect: {advice}")];
        assert_eq!(sql.warnings(sql.settings, |_| Some("http://:8088")), warned);
        for off in [None, Some(" "), Some("False"), Some("off")] {
            assert!(sql.warnings(sql.settings, |_| off).is_empty(), "{off:?}");
        }
    }

    #[test]
    fn the_table_has_every_feature_and_only_real_settings() {
        let manifest = include_str!("../../Cargo.toml");
        let default = manifest.lines().find_map(|line| line.strip_prefix("default = "));
        let names: Vec<_> = FEATURES.iter().map(|feature| feature.name).collect();
        assert_eq!(default, Some(&*format!("{names:?}")));
        for name in FEATURES.iter().flat_map(|feature| feature.settings) {
            assert!(table::broker_setting(name).is_some(), "{name}");
        }
    }
}
