//! Decides which settings a mirror gets. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::admin::{ConfigChange, ConfigEntry, ConfigSource, is_same_config_value};
use klamm_mirror_decisions::MirrorTopic;
use klamm_protocol::{CollectMap, Str, Uuid};

const POLICY: &str = "cleanup.policy";

/// Settings that only make sense in the other cluster.
const NOT_COPIED: [&str; 5] = [
    "follower.replication.throttled.",
    "leader.replication.throttled.",
    "klamm.mirror.",
    "local.retention.",
    "remote.",
];

/// Settings that decide which records a topic accepts and keeps. A mirror gets them also from its source's brokers.
const INHERITED: [&str; 10] = [
    POLICY,
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

/// The settings that a mirror with its own retention does not follow.
const RETENTION: [&str; 2] = ["retention.bytes", "retention.ms"];

/// Settings about durability. They depend on the cluster, so a mirror keeps its own unless the source topic has some.
const DURABILITY: [&str; 4] = [
    "flush.messages",
    "flush.ms",
    "min.insync.replicas",
    "unclean.leader.election.enable",
];

/// How a mirror's settings have to change.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct SettingsPlan {
    pub changes: Vec<ConfigChange>,
    /// The defaults of the source's brokers that would delete records of the mirror sooner, as `NAME=VALUE`.
    pub withheld: Vec<String>,
}

impl SettingsPlan {
    /// Leaves the mirror's retention as it is.
    pub(crate) fn keep_retention(&mut self) {
        self.changes
            .retain(|change| !matches!(change, ConfigChange::Set(name, _) if is_retention(name)));
        self.withheld.retain(|setting| {
            !setting
                .split_once('=')
                .is_some_and(|(name, _)| is_retention(name))
        });
    }

    /// Gives the mirror its source's `cleanup.policy` in any case. A mirror that stays compacted loses records that its source keeps.
    pub(crate) fn follow_policy(&mut self) {
        self.withheld.retain(|setting| match setting.split_once('=') {
            Some((POLICY, wanted)) => {
                self.changes.push(ConfigChange::Set(POLICY.into(), wanted.into()));
                false
            }
            _ => true,
        });
    }
}

/// The value that a setting has for a topic, whether it is the topic's own or not.
pub(crate) fn effective<'a>(described: &'a [ConfigEntry], name: &str) -> Option<&'a Str> {
    described.iter().find(|entry| entry.name == name)?.value.as_ref()
}

/// The topic's own settings, except those that make no sense in another cluster.
pub(crate) fn own(described: &[ConfigEntry]) -> BTreeMap<Str, Str> {
    let own = described.iter().filter(|entry| {
        let is_copied = !NOT_COPIED.iter().any(|prefix| entry.name.starts_with(prefix));
        entry.source == ConfigSource::Topic && is_copied
    });
    own.filter_map(|entry| Some((entry.name.clone(), entry.value.clone()?)))
        .collect_map()
}

fn words(list: &str) -> BTreeSet<&str> {
    list.split(',').map(str::trim).collect()
}

/// A limit of retention; `None` for no limit.
fn limit(value: &str) -> Option<i64> {
    value.trim().parse().ok().filter(|limit| *limit >= 0)
}

/// Whether retention would delete more if a setting changed.
fn shortens(name: &str, present: &str, wanted: &str) -> bool {
    match name {
        POLICY => words(wanted).contains("delete") && !words(present).contains("delete"),
        "retention.bytes" | "retention.ms" => {
            limit(wanted).is_some_and(|wanted| limit(present).is_none_or(|present| wanted < present))
        }
        _ => false,
    }
}

pub(crate) fn is_retention(name: &str) -> bool {
    RETENTION.contains(&name)
}

/// A line for each limit by which a mirror with its own retention deletes records sooner than its source.
pub(crate) fn shorter_retention(topic: &str, source: &[ConfigEntry], mirror: &[ConfigEntry]) -> Vec<String> {
    let policy = effective(mirror, POLICY).or(effective(source, POLICY));
    let deletes = policy.is_none_or(|policy| words(policy).contains("delete"));
    let line = |name| {
        let own = effective(mirror, name)?;
        (deletes && shortens(name, effective(source, name)?, own)).then(|| {
            format!("the mirror {topic} has its own {name}={own}, and deletes records sooner than its source")
        })
    };
    RETENTION.into_iter().filter_map(line).collect()
}

/// The retention that a broker with these settings gives a new topic.
pub(crate) fn default_retention(broker: &[ConfigEntry]) -> Vec<ConfigEntry> {
    let entry = |name: &'static str, own_name: &str, factor: i64| {
        let entry = broker.iter().find(|entry| entry.name == own_name)?;
        let value = entry.value.as_ref()?.trim().parse::<i64>().ok()?;
        Some(ConfigEntry {
            name: Str::from_static(name),
            value: Some(value.saturating_mul(factor).to_string().into()),
            ..entry.clone()
        })
    };
    let time = entry("retention.ms", "log.retention.ms", 1)
        .or_else(|| entry("retention.ms", "log.retention.minutes", 60_000))
        .or_else(|| entry("retention.ms", "log.retention.hours", 3_600_000));
    time.into_iter()
        .chain(entry("retention.bytes", "log.retention.bytes", 1))
        .collect()
}

/// Compares the settings of a mirror with those of its source.
pub(crate) fn plan(source: &[ConfigEntry], mirror: &[ConfigEntry], has_records: bool) -> SettingsPlan {
    let (wanted, present, mut plan) = (own(source), own(mirror), SettingsPlan::default());
    for (name, value) in &wanted {
        if present
            .get(name)
            .is_none_or(|present| !is_same_config_value(present, value))
        {
            plan.changes.push(ConfigChange::Set(name.clone(), value.clone()));
        }
    }
    for name in present.keys().filter(|name| !wanted.contains_key(*name)) {
        if !INHERITED.contains(&&**name) && !DURABILITY.contains(&&**name) {
            plan.changes.push(ConfigChange::Unset(name.clone()));
        }
    }
    for name in INHERITED.into_iter().filter(|name| !wanted.contains_key(*name)) {
        match (effective(mirror, name), effective(source, name)) {
            (Some(present), Some(wanted)) if words(present) == words(wanted) => {}
            (Some(present), Some(wanted)) if has_records && shortens(name, present, wanted) => {
                plan.withheld.push(format!("{name}={wanted}"));
            }
            (_, Some(wanted)) => plan.changes.push(ConfigChange::Set(name.into(), wanted.clone())),
            (_, None) => {}
        }
    }
    plan
}

/// The values that the topics of a cluster inherit from its brokers, as far as these topics show them.
pub(crate) fn inherited_values<'a>(topics: impl Iterator<Item = &'a Vec<ConfigEntry>>) -> BTreeMap<Str, Str> {
    let entries = topics
        .flatten()
        .filter(|entry| entry.source != ConfigSource::Topic && INHERITED.contains(&&*entry.name));
    entries
        .filter_map(|entry| Some((entry.name.clone(), entry.value.clone()?)))
        .collect_map()
}

/// The changes for the settings that a mirror has `copied` from its source's own, and that were unset there since. [`plan`]
/// alone would take them for the choice of the mirror's operator. `defaults` are the [`inherited_values`] of its cluster.
pub(crate) fn plan_unset(
    source: &[ConfigEntry],
    copied: &BTreeSet<String>,
    defaults: &BTreeMap<Str, Str>,
) -> Vec<ConfigChange> {
    let wanted = own(source);
    let unset = copied
        .iter()
        .map(String::as_str)
        .filter(|name| !wanted.contains_key(*name));
    let changes = unset.map(|name| match effective(source, name) {
        Some(value) if INHERITED.contains(&name) && defaults.get(name) != Some(value) => {
            ConfigChange::Set(name.into(), value.clone())
        }
        _ => ConfigChange::Unset(name.into()),
    });
    changes.collect()
}

/// Describes a mirror by the settings of its source.
pub(crate) fn mirror_topic(id: Uuid, source_id: Uuid, source: &[ConfigEntry]) -> MirrorTopic {
    let limit_of = |name| limit(effective(source, name)?);
    let policy = words(effective(source, POLICY).map_or("delete", |policy| &**policy));
    let deletes = policy.contains("delete");
    MirrorTopic {
        id,
        source_id,
        is_compacted: policy.contains("compact"),
        delete_retention_ms: limit_of("delete.retention.ms").unwrap_or(0),
        retention_ms: limit_of("retention.ms").filter(|_| deletes),
        retention_bytes: limit_of("retention.bytes").filter(|_| deletes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Settings as `NAME=VALUE`; a topic's own ones begin with `!`.
    fn described(settings: &str) -> Vec<ConfigEntry> {
        let entries = settings.split_whitespace().map(|setting| {
            let (name, value) = setting
                .trim_start_matches('!')
                .split_once('=')
                .expect("a setting has a value");
            ConfigEntry {
                name: name.into(),
                value: Some(value.into()),
                source: match setting.starts_with('!') {
                    true => ConfigSource::Topic,
                    false => ConfigSource::File,
                },
                is_read_only: false,
                is_sensitive: false,
                documentation: None,
            }
        });
        entries.collect()
    }

    #[track_caller]
    fn check(source: &str, mirror: &str, has_records: bool, expected: &str) {
        let plan = plan(&described(source), &described(mirror), has_records);
        let changes = plan.changes.iter().map(|change| match change {
            ConfigChange::Set(name, value) => format!("{name}={value}"),
            ConfigChange::Unset(name) => format!("-{name}"),
            other => panic!("{other:?}"),
        });
        let withheld = plan.withheld.iter().map(|setting| format!("?{setting}"));
        assert_eq!(Vec::from_iter(changes.chain(withheld)).join(" "), expected);
    }

    #[test]
    fn a_new_mirror_gets_the_defaults_that_differ_but_none_about_durability() {
        let source = "retention.ms=5 max.message.bytes=9 cleanup.policy=compact,delete min.insync.replicas=1";
        let mirror = "retention.ms=7 max.message.bytes=9 cleanup.policy=delete,compact min.insync.replicas=2";
        check(source, mirror, false, "retention.ms=5");
    }

    #[test]
    fn a_default_never_shortens_the_retention_of_a_mirror_with_records() {
        check("retention.ms=5", "retention.ms=7", true, "?retention.ms=5");
        check(
            "retention.bytes=5",
            "retention.bytes=-1",
            true,
            "?retention.bytes=5",
        );
        check(
            "cleanup.policy=delete",
            "!cleanup.policy=compact",
            true,
            "?cleanup.policy=delete",
        );
        check("retention.ms=-1", "retention.ms=7", true, "retention.ms=-1");
        check(
            "cleanup.policy=compact",
            "cleanup.policy=delete",
            true,
            "cleanup.policy=compact",
        );
    }

    #[test]
    fn the_mirror_of_a_standby_does_not_stay_compacted() {
        let source = described("cleanup.policy=delete retention.ms=5");
        for mirror in [
            "!cleanup.policy=compact retention.ms=7",
            "cleanup.policy=compact retention.ms=7",
        ] {
            let mut plan = plan(&source, &described(mirror), true);
            plan.follow_policy();
            assert_eq!(plan.changes, [ConfigChange::Set(POLICY.into(), "delete".into())]);
            assert_eq!(plan.withheld, ["retention.ms=5"]);
        }
    }

    #[test]
    fn the_own_settings_of_a_topic_are_followed() {
        let mirror = "!retention.ms=7 !segment.ms=1 !min.insync.replicas=2 !remote.storage.enable=true";
        check("!retention.ms=5", mirror, true, "retention.ms=5 -segment.ms");
    }
}
