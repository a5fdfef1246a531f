//! The setting that an unknown name probably means.
//!
//! A setting with the same meaning comes before one that is spelt alike: a topic's name for `log.retention.ms` is
//! `retention.ms`, though `local.retention.ms` is only three letters away.

use super::setting::Setting;
use super::table;

/// Up to this many wrong letters, a name counts as misspelled.
pub(super) const TYPOS_MAX: usize = 3;

/// No setting has a longer name.
const NAME_BYTES_MAX: usize = 100;

/// Units of time at the end of a name, each with its word.
const TIME_UNITS: [(&str, &str); 5] = [
    (".ms", "milliseconds"),
    (".seconds", "seconds"),
    (".minutes", "minutes"),
    (".hours", "hours"),
    (".days", "days"),
];

/// Names that clients, other servers and earlier releases of Kafka have for a setting of the broker. A topic's or a
/// group's setting takes those of the broker's setting that it overrides.
const ALIASES: &[(&str, &str)] = &[
    ("advertised.host.name", "advertised.listeners"),
    ("advertised.port", "advertised.listeners"),
    ("auto.create.topics", "auto.create.topics.enable"),
    ("allow.auto.create.topics", "auto.create.topics.enable"),
    ("compression.codec", "compression.type"),
    ("host.name", "listeners"),
    ("max.request.size", "message.max.bytes"),
    ("min.isr", "min.insync.replicas"),
    ("partitions", "num.partitions"),
    ("port", "listeners"),
    ("replication.factor", "default.replication.factor"),
    ("sasl.mechanism", "sasl.enabled.mechanisms"),
    ("sasl.mechanisms", "sasl.enabled.mechanisms"),
    ("sasl.password", "klamm.users"),
    ("sasl.username", "klamm.users"),
    ("security.protocol", "listener.security.protocol.map"),
    ("ssl.ca.location", "ssl.truststore.location"),
    ("ssl.certificate.location", "ssl.keystore.location"),
    ("ssl.key.location", "ssl.keystore.location"),
];

/// What a setting belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SettingScope {
    Broker,
    Topic,
    Group,
    ClientMetrics,
}

/// A name, and the setting that has its meaning.
#[derive(Clone, Copy)]
struct Synonym {
    name: &'static str,
    setting: &'static str,
}

impl SettingScope {
    /// Says that there is no such setting, with a hint if there is one.
    pub(crate) fn refusal(self, name: &str) -> String {
        let refusal = match self {
            SettingScope::Broker => format!("there is no broker setting {name}"),
            SettingScope::Topic => format!("Unknown topic config name: {name}"),
            SettingScope::Group => format!("Unknown group config name: {name}"),
            SettingScope::ClientMetrics => format!("Unknown client metrics configuration: {name}"),
        };
        match (self.meant(name), owner(name)) {
            (Some(meant), _) => format!("{refusal}. Did you mean {meant}?{}", unit_note(name, meant)),
            (None, Some(owner)) => format!("{refusal}. It is a setting of {owner}"),
            (None, None) => refusal,
        }
    }

    /// The setting with the same meaning as an unknown name, or else the one that it is a misspelling of.
    pub(crate) fn meant(self, name: &str) -> Option<&'static str> {
        if name.len() > NAME_BYTES_MAX {
            return None;
        }
        let name = name.to_ascii_lowercase().replace(['_', '-'], ".");
        if let Some(setting) = self.same_meaning(&name) {
            return Some(setting);
        }
        // The right name of something else is no misspelling.
        if owner(&name).is_some() {
            return None;
        }
        // The difference in length rules most names out without the slow comparison.
        let synonyms = self.synonyms().into_iter();
        let near = synonyms.filter(|known| known.name.len().abs_diff(name.len()) <= TYPOS_MAX);
        let typos = near.map(|known| (distance(known.name, &name), known));
        // Any two short words are only a few letters apart.
        let typos = typos.filter(|(typos, known)| *typos <= TYPOS_MAX.min(known.name.len() / 3));
        typos
            .min_by_key(|(typos, _)| *typos)
            .map(|(_, known)| known.setting)
    }

    /// The setting that has this name, another scope's name for the same thing, or one of them with another prefix or
    /// unit. The name is in lower case, with dots.
    pub(crate) fn same_meaning(self, name: &str) -> Option<&'static str> {
        let prefixes: &[&str] = match self {
            SettingScope::Group => &["consumer.", "share.", "streams.", "klamm.", "klamm.share."],
            SettingScope::Broker => &["log.", "klamm."],
            SettingScope::Topic | SettingScope::ClientMetrics => &["klamm."],
        };
        // Most names of a broker are those of a topic after `log.`, so people expect that of all.
        let short = name.strip_prefix("log.").unwrap_or(name);
        let is_short_for = |known: &str| {
            known == short
                || prefixes
                    .iter()
                    .any(|prefix| known.strip_prefix(prefix) == Some(name))
        };
        let has_other_unit = |known: &str| match split_unit(known) {
            (stem, Some(_)) => stem == split_unit(name).0 || stem == split_unit(short).0,
            (_, None) => false,
        };
        let synonyms = self.synonyms();
        let find = |fits: &dyn Fn(&str) -> bool| synonyms.iter().find(|known| fits(known.name));
        let found = find(&|known| known == name)
            .or_else(|| find(&is_short_for))
            .or_else(|| find(&has_other_unit));
        found.map(|known| known.setting)
    }

    /// The names of its settings, and then the other names for them.
    fn synonyms(self) -> Vec<Synonym> {
        let settings: Vec<&Setting> = match self {
            SettingScope::Broker => table::broker_settings().collect(),
            SettingScope::Topic => table::TOPIC.iter().collect(),
            SettingScope::Group => table::GROUP.iter().collect(),
            SettingScope::ClientMetrics => table::CLIENT_METRICS.iter().collect(),
        };
        let synonym = |name: &'static str, setting: &'static str| Synonym { name, setting };
        let own = settings.iter().filter(|setting| !setting.internal);
        let mut synonyms = Vec::from_iter(own.map(|setting| synonym(setting.name, setting.name)));
        if self == SettingScope::Broker {
            let overrides = table::TOPIC.iter().chain(table::GROUP);
            synonyms
                .extend(overrides.filter_map(|other| Some(synonym(other.name, other.broker_names.first()?))));
            synonyms.extend(ALIASES.iter().map(|(alias, setting)| synonym(alias, setting)));
        }
        for setting in settings {
            for of_broker in setting.broker_names {
                let aliases = ALIASES.iter().filter(|(_, meant)| meant == of_broker);
                synonyms.push(synonym(of_broker, setting.name));
                synonyms.extend(aliases.map(|(alias, _)| synonym(alias, setting.name)));
            }
        }
        synonyms
    }
}

/// What has a setting of this name.
pub(super) fn owner(name: &str) -> Option<&'static str> {
    (table::topic_setting(name).map(|_| "a topic"))
        .or_else(|| table::group_setting(name).map(|_| "a group"))
        .or_else(|| table::broker_setting(name).map(|_| "a broker"))
}

/// A sentence after a space if the two names have different units, so that the value is not copied. Otherwise empty.
pub(super) fn unit_note(name: &str, meant: &str) -> String {
    match (split_unit(name).1, split_unit(meant).1) {
        (Some(written), Some(unit)) if written != unit => format!(" Its value is in {unit}."),
        _ => String::new(),
    }
}

/// A name without its unit of time, and the word for that unit.
fn split_unit(name: &str) -> (&str, Option<&'static str>) {
    let mut units = TIME_UNITS.iter();
    let found = units.find_map(|(suffix, word)| Some((name.strip_suffix(suffix)?, Some(*word))));
    found.unwrap_or((name, None))
}

/// How many letters two names differ by (Levenshtein), for "did you mean".
pub(super) fn distance(left: &str, right: &str) -> usize {
    let right: Vec<char> = right.chars().take(200).collect();
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (i, a) in left.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, b) in right.iter().enumerate() {
            let substitute = diagonal + usize::from(a != *b);
            diagonal = row[j + 1];
            row[j + 1] = substitute.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[right.len()]
}

#[cfg(test)]
mod tests {
    use super::SettingScope::{Broker, ClientMetrics, Group, Topic};
    use super::*;

    #[test]
    fn a_name_of_another_scope_leads_to_the_setting_with_its_meaning() {
        for (scope, settings) in [(Topic, table::TOPIC), (Group, table::GROUP)] {
            for setting in settings.iter().filter(|setting| !setting.internal) {
                for name in setting.broker_names {
                    assert_eq!(scope.meant(name), Some(setting.name), "{name}");
                }
                if let Some(name) = setting.broker_names.first() {
                    assert_eq!(Broker.meant(setting.name), Some(*name));
                }
            }
        }
        for (alias, setting) in ALIASES {
            assert!(table::broker_setting(setting).is_some(), "{setting}");
            assert_eq!(Broker.meant(alias), Some(*setting));
        }
    }

    #[test]
    fn the_same_meaning_comes_before_a_similar_spelling() {
        for (scope, name, meant) in [
            (Topic, "log.retention.ms", Some("retention.ms")),
            (Topic, "log.retention.byte", Some("retention.bytes")),
            (Topic, "retention.days", Some("retention.ms")),
            (Topic, "retention", Some("retention.ms")),
            (Topic, "RETENTION_MS", Some("retention.ms")),
            (Topic, "local.retention.sm", Some("local.retention.ms")),
            (Topic, "max.request.size", Some("max.message.bytes")),
            (Topic, "num.partitions", None),
            (Broker, "retention.hours", Some("log.retention.hours")),
            (Broker, "log.retention.hour", Some("log.retention.hours")),
            (Broker, "log.segment.ms", Some("log.roll.ms")),
            (Broker, "local.retention.ms", Some("log.local.retention.ms")),
            (Broker, "memory.bytes", Some("klamm.memory.bytes")),
            (Broker, "klamm.table", None),
            (Broker, "opts", None),
            (Group, "session.timeout.ms", Some("consumer.session.timeout.ms")),
            (Group, "auto.offset.reset", Some("share.auto.offset.reset")),
            (ClientMetrics, "interval", Some("interval.ms")),
        ] {
            assert_eq!(scope.meant(name), meant, "{name}");
        }
    }

    #[test]
    fn a_refusal_names_another_unit_and_another_owner() {
        assert_eq!(
            Topic.refusal("log.retention.hours"),
            "Unknown topic config name: log.retention.hours. Did you mean retention.ms? Its value is in milliseconds."
        );
        assert_eq!(
            Broker.refusal("remote.storage.enable"),
            "there is no broker setting remote.storage.enable. It is a setting of a topic"
        );
    }
}
