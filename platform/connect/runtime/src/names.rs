//! Classifies each setting of the Java connector that Klamm replaces: it is supported, without effect, or refused.
//!
//! The names in a table of [`Setting`](crate::settings::Setting)s are supported. A table of [`NameRule`]s covers the
//! Java connector's other settings. [`review`] compares a config with both. The worker rejects a new config with a
//! refused setting. A stored connector keeps running and shows its [`ConfigFinding`]s in the status, unless it would
//! lose or expose data.

use crate::ConnectError;
use crate::settings::{RawConfig, SettingTables};

/// How far the worker supports a setting, ordered from harmless to harmful.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SupportLevel {
    /// The setting is supported: it behaves as in the Java connector.
    Served,
    /// The result is the same without the setting. Config validation reports why.
    WithoutEffect,
    /// The Java connector does not know the setting either. The status has a warning.
    Unknown,
    /// New settings with it are refused. A stored connector runs without it, and its status has a warning.
    Refused,
    /// As [`SupportLevel::Refused`], but a stored connector fails: without it, data would be lost or exposed.
    Unsafe,
}

/// A rule that gives several setting names one [`SupportLevel`]. The names are separated by white space, and `*`
/// matches any text.
#[derive(Clone, Copy, Debug)]
pub struct NameRule {
    names: &'static str,
    verdict: SupportLevel,
    reason: &'static str,
    accepted: &'static [&'static str],
}

impl NameRule {
    const fn new(names: &'static str, verdict: SupportLevel, reason: &'static str) -> NameRule {
        NameRule {
            names,
            verdict,
            reason,
            accepted: &[],
        }
    }

    /// A rule for supported names that no table of settings can list, like `column.mask.with.*.chars`.
    pub const fn served(names: &'static str) -> NameRule {
        NameRule::new(names, SupportLevel::Served, "")
    }

    /// Names without which the result is the same. `reason` says why.
    pub const fn without_effect(names: &'static str, reason: &'static str) -> NameRule {
        NameRule::new(names, SupportLevel::WithoutEffect, reason)
    }

    /// Names that are not supported. `instead` says what to do.
    pub const fn refused(names: &'static str, instead: &'static str) -> NameRule {
        NameRule::new(names, SupportLevel::Refused, instead)
    }

    /// Names that are not supported, and without which data would be lost or exposed. `instead` says what to do.
    pub const fn unsafe_to_ignore(names: &'static str, instead: &'static str) -> NameRule {
        NameRule::new(names, SupportLevel::Unsafe, instead)
    }

    /// Accepts these values, in any case: they ask for what Klamm does anyway.
    #[must_use]
    pub const fn unless(mut self, accepted: &'static [&'static str]) -> NameRule {
        self.accepted = accepted;
        self
    }

    /// The names and patterns that the rule covers.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.names.split_whitespace()
    }

    fn finding(&self, name: &str, value: &str) -> Option<ConfigFinding> {
        let is_accepted = |accepted: &&str| accepted.eq_ignore_ascii_case(value);
        if self.verdict == SupportLevel::Served || value.is_empty() || self.accepted.iter().any(is_accepted) {
            return None;
        }
        // The value is never quoted, since it may be a secret.
        let reason = match self.accepted {
            [] => self.reason.to_owned(),
            accepted => format!("{} (accepted: {})", self.reason, accepted.join(", ")),
        };
        Some(ConfigFinding::new(name, self.verdict, reason))
    }
}

/// A setting in a config that is not supported, with the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigFinding {
    /// The setting.
    pub name: String,
    /// What the worker does about it.
    pub verdict: SupportLevel,
    /// Why, or what to do instead.
    pub reason: String,
}

impl ConfigFinding {
    /// A finding about a setting.
    pub fn new(name: impl Into<String>, verdict: SupportLevel, reason: impl Into<String>) -> ConfigFinding {
        ConfigFinding {
            name: name.into(),
            verdict,
            reason: reason.into(),
        }
    }

    /// Whether new settings with it are refused.
    pub fn refuses(&self) -> bool {
        self.verdict >= SupportLevel::Refused
    }

    /// Prepends `prefix` to the setting's name, for a finding in a nested config.
    #[must_use]
    pub fn below(mut self, prefix: &str) -> ConfigFinding {
        self.name.insert_str(0, prefix);
        self
    }
}

impl std::fmt::Display for ConfigFinding {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let what = match self.verdict {
            SupportLevel::Served => "is supported",
            SupportLevel::WithoutEffect => "has no effect",
            SupportLevel::Unknown => "is unknown",
            SupportLevel::Refused | SupportLevel::Unsafe => "is not supported",
        };
        write!(out, "{} {what}: {}", self.name, self.reason)
    }
}

/// A catch-all rule that accepts every setting name.
pub(crate) const ANY: &[NameRule] = &[NameRule::served("*")];

/// The advice for a class, a database or a feature that Klamm lacks.
pub const USE_KAFKA_CONNECT: &str = crate::settings::USE_KAFKA_CONNECT;

/// Returns a finding for each unsupported setting in a config. A rule in `names` with the exact name takes precedence
/// over `tables`, which take precedence over the first rule whose pattern matches. An empty value counts as not set.
pub fn review(tables: SettingTables, names: &[&[NameRule]], raw_config: &RawConfig) -> Vec<ConfigFinding> {
    let rows = || names.iter().copied().flatten();
    let settings = || tables.iter().copied().flatten().map(|setting| setting.name);
    let finding = |(name, value): (&String, &String)| {
        let row = match rows().find(|row| row.names().any(|known| known == name)) {
            None if settings().any(|known| known == name) => return None,
            None => rows().find(|row| row.names().any(|pattern| matches(pattern, name))),
            spelled_out => spelled_out,
        };
        match row {
            Some(row) => row.finding(name, value.trim()),
            None => Some(unknown(name, settings().chain(rows().flat_map(NameRule::names)))),
        }
    };
    raw_config.iter().filter_map(finding).collect()
}

/// Checks that a stored connector can run without losing or exposing data.
///
/// # Errors
/// [`ConnectError::Config`] with each unsafe setting.
pub(crate) fn admit(findings: &[ConfigFinding]) -> Result<(), ConnectError> {
    let harmful = findings
        .iter()
        .filter(|finding| finding.verdict == SupportLevel::Unsafe);
    let harmful: Vec<String> = harmful.map(ConfigFinding::to_string).collect();
    if harmful.is_empty() {
        return Ok(());
    }
    Err(ConnectError::Config(format!(
        "{}. The connector would lose or expose data, so it stops and keeps its position",
        harmful.join("; ")
    )))
}

/// Whether a configured class name refers to `class`: by its full name, or without any package, as Kafka Connect
/// allows.
pub fn is_class(raw_config: &str, class: &str) -> bool {
    raw_config == class || class.rsplit('.').next() == Some(raw_config)
}

fn matches(pattern: &str, name: &str) -> bool {
    let mut parts = pattern.split('*');
    let (first, last) = (parts.next().unwrap_or(""), parts.next_back());
    let middle = last.and_then(|last| name.strip_prefix(first)?.strip_suffix(last));
    middle
        .and_then(|middle| parts.try_fold(middle, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}

fn unknown(name: &str, known: impl Iterator<Item = &'static str>) -> ConfigFinding {
    // The edit distance takes time for each pair of letters, and no known name is this long.
    let lower: String = name.chars().take(100).flat_map(char::to_lowercase).collect();
    let nearest = known
        .map(|known| (strsim::levenshtein(&lower, known), known))
        .min();
    let hides = |known: &str| known.ends_with(".exclude.list") || known == "column.include.list";
    if let Some((_, meant)) = nearest.filter(|(distance, known)| *distance <= 2 && hides(known)) {
        let reason = format!("it would hide nothing; the nearest known name is {meant}");
        return ConfigFinding::new(name, SupportLevel::Unsafe, reason);
    }
    let reason = match nearest.filter(|(distance, _)| *distance <= lower.len() / 3) {
        Some((_, nearest)) => format!("it is ignored; the nearest known name is {nearest}"),
        None => "it is ignored".to_owned(),
    };
    ConfigFinding::new(name, SupportLevel::Unknown, reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{Setting, Type};

    const SETTINGS: &[Setting] = &[Setting::new("ssl.mode", Type::Text, "", "How.")];
    const NAMES: &[NameRule] = &[
        NameRule::served("mask.*.salt.*"),
        NameRule::without_effect("queue.size buffer.size", "there is no queue"),
        NameRule::refused("ssl.*", "use ssl.mode").unless(&["false"]),
        NameRule::unsafe_to_ignore("hide", "use mask"),
    ];

    fn found(name: &str, value: &str) -> Vec<ConfigFinding> {
        review(
            &[SETTINGS],
            &[NAMES],
            &[(name.to_owned(), value.to_owned())].into(),
        )
    }

    #[test]
    fn each_name_gets_one_verdict() {
        for (name, value, verdict) in [
            ("ssl.mode", "x", None),
            ("mask.a.salt.b.c", "x", None),
            ("mask.a.b", "x", Some(SupportLevel::Unknown)),
            ("buffer.size", "1", Some(SupportLevel::WithoutEffect)),
            ("ssl.key", "x", Some(SupportLevel::Refused)),
            ("ssl.key", " FALSE ", None),
            ("hide", "x", Some(SupportLevel::Unsafe)),
            ("hide", "", None),
        ] {
            assert_eq!(
                found(name, value).pop().map(|finding| finding.verdict),
                verdict,
                "{name}"
            );
        }
    }

    #[test]
    fn an_unknown_name_suggests_the_nearest() {
        assert!(found("SSL_mode", "x")[0].to_string().ends_with("is ssl.mode"));
        assert_eq!(
            found("colour", "x")[0].to_string(),
            "colour is unknown: it is ignored"
        );
    }

    #[test]
    fn only_an_unsafe_name_stops_a_stored_connector() {
        assert!(admit(&found("ssl.key", "x")).is_ok());
        let error = admit(&found("hide", "secret")).unwrap_err().to_string();
        assert!(error.starts_with("hide is not supported") && !error.contains("secret"));
    }
}
