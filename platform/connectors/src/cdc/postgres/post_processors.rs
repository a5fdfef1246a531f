//! The settings of Debezium's `ReselectColumnsPostProcessor`, the only one of its `post.processors`. Pure.

use klamm_connect_runtime::names::{ConfigFinding, NameRule, SupportLevel, USE_KAFKA_CONNECT, is_class};
use klamm_connect_runtime::pattern::RegexList;
use klamm_connect_runtime::settings::{RawConfig, Setting, SettingTables, Settings, Type, items};
use klamm_connect_runtime::{ConnectError, names};

use crate::cdc::options::patterns;

pub(crate) const CLASS: &str = "io.debezium.processors.reselect.ReselectColumnsPostProcessor";

const INCLUDED: &str = "reselect.columns.include.list";
const EXCLUDED: &str = "reselect.columns.exclude.list";

const SETTINGS: SettingTables = &[&[
    Setting::required("type", Type::Class, "The processor's class."),
    Setting::new(
        INCLUDED,
        Type::List,
        "",
        "Patterns of the columns to read again, matched with schema.table:column.",
    ),
    Setting::new(EXCLUDED, Type::List, "", "Patterns of columns not to read again."),
    Setting::new(
        "reselect.unavailable.values",
        Type::Boolean,
        "true",
        "Whether to read a large value that an update did not change.",
    ),
    Setting::new(
        "reselect.null.values",
        Type::Boolean,
        "true",
        "Whether to read a column that is null.",
    ),
    Setting::new(
        "reselect.use.event.key",
        Type::Boolean,
        "false",
        "Whether to find the row by the record's key, and not by the table's.",
    ),
    Setting::new(
        "reselect.error.handling.mode",
        Type::Text,
        "warn",
        "Whether a row that cannot be read ends the task.",
    )
    .one_of(&["warn", "fail"]),
]];

const NAMES: &[NameRule] = &[NameRule::without_effect(
    "reselect.cache.*",
    "each value is read from its table",
)];

/// The settings of one processor.
#[derive(Debug)]
pub(crate) struct ReselectOptions {
    included: RegexList,
    excluded: RegexList,
    pub unavailable_values: bool,
    pub null_values: bool,
    pub uses_event_key: bool,
    pub fails: bool,
}

impl ReselectOptions {
    /// The processors of a connector. Without any, it reads each large value that a change lacks.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an invalid setting.
    pub(crate) fn from_config(raw_config: &RawConfig) -> Result<Vec<ReselectOptions>, ConnectError> {
        let mut all = Vec::new();
        // A stored connector runs without a processor that is refused.
        for (prefix, own) in processors(raw_config).filter(|(_, own)| is_reselect(own)) {
            let settings = Settings::check(SETTINGS, &own)
                .map_err(|error| ConnectError::Config(format!("{prefix}*: {error}")))?;
            let list = |name| patterns(&format!("{prefix}{name}"), &settings.list(name)).map(RegexList::from);
            all.push(ReselectOptions {
                included: list(INCLUDED)?,
                excluded: list(EXCLUDED)?,
                unavailable_values: settings.flag("reselect.unavailable.values"),
                null_values: settings.flag("reselect.null.values"),
                uses_event_key: settings.flag("reselect.use.event.key"),
                fails: settings
                    .text("reselect.error.handling.mode")
                    .eq_ignore_ascii_case("fail"),
            });
        }
        if all.is_empty() {
            all.push(ReselectOptions {
                included: Vec::new().into(),
                excluded: Vec::new().into(),
                unavailable_values: true,
                null_values: false,
                uses_event_key: false,
                fails: false,
            });
        }
        Ok(all)
    }

    /// Whether the lists choose `SCHEMA.TABLE:COLUMN`. As in Debezium, an include list overrules an exclude list.
    pub(crate) fn selects(&self, column: &str) -> bool {
        match self.included.is_empty() {
            true => !self.excluded.is_match(column),
            false => self.included.is_match(column),
        }
    }
}

/// A finding for each setting of a processor, also for the supported ones: no table has their names.
pub(crate) fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
    let mut findings = Vec::new();
    for (prefix, own) in processors(raw_config) {
        if !is_reselect(&own) {
            let reason = format!("{prefix}type has to be {CLASS}. {USE_KAFKA_CONNECT}");
            findings.push(ConfigFinding::new(
                "post.processors",
                SupportLevel::Refused,
                reason,
            ));
            continue;
        }
        let unsupported = names::review(SETTINGS, &[NAMES], &own);
        let supported = own
            .keys()
            .filter(|name| unsupported.iter().all(|found| found.name != **name));
        let supported =
            Vec::from_iter(supported.map(|name| ConfigFinding::new(name, SupportLevel::Served, "")));
        findings.extend(
            unsupported
                .into_iter()
                .chain(supported)
                .map(|found| found.below(&prefix)),
        );
    }
    findings
}

/// The prefix of each processor's settings, and these without it. Older versions of Debezium have the shorter prefix.
fn processors(raw_config: &RawConfig) -> impl Iterator<Item = (String, RawConfig)> {
    let listed = raw_config.get("post.processors").map_or("", String::as_str);
    items(listed).map(move |name| {
        let mut prefix = format!("post.processors.{name}.");
        if !raw_config.keys().any(|key| key.starts_with(&prefix)) {
            prefix = format!("{name}.");
        }
        let mut own = RawConfig::new();
        for (key, value) in raw_config {
            own.extend(
                key.strip_prefix(&prefix)
                    .map(|key| (key.to_owned(), value.clone())),
            );
        }
        (prefix, own)
    })
}

fn is_reselect(own: &RawConfig) -> bool {
    own.get("type").is_some_and(|class| is_class(class.trim(), CLASS))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(prefix: &str, settings: &[(&str, &str)]) -> RawConfig {
        let mut raw_config = RawConfig::from([("post.processors".to_owned(), "p".to_owned())]);
        raw_config.extend(
            settings
                .iter()
                .map(|(name, value)| (format!("{prefix}{name}"), (*value).to_owned())),
        );
        raw_config
    }

    #[test]
    fn a_processor_has_debeziums_defaults_under_both_prefixes() {
        for prefix in ["p.", "post.processors.p."] {
            let given = config(
                prefix,
                &[("type", CLASS), (INCLUDED, "s.t:a.*"), (EXCLUDED, "s.t:ab")],
            );
            let options = ReselectOptions::from_config(&given).unwrap().remove(0);
            assert!(
                options.unavailable_values
                    && options.null_values
                    && !options.uses_event_key
                    && !options.fails
            );
            assert!(options.selects("S.T:AB") && !options.selects("s.t:b"));
            assert!(
                review(&given)
                    .iter()
                    .all(|found| found.verdict == SupportLevel::Served)
            );
        }
    }

    #[test]
    fn another_class_and_an_invalid_value_are_refused() {
        let other = config("p.", &[("type", "com.example.Own")]);
        assert!(review(&other)[0].refuses());
        assert!(!ReselectOptions::from_config(&other).unwrap()[0].null_values);
        let invalid = config("p.", &[("type", CLASS), ("reselect.error.handling.mode", "skip")]);
        let error = ReselectOptions::from_config(&invalid).unwrap_err().to_string();
        assert!(error.contains("one of warn, fail"), "{error}");
    }
}
