//! Settings: each is declared once in a table, which gives its check, default and documentation, and its description
//! in the REST interface.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_protocol::CollectMap;
use serde_json::{Value as Json, json};

use crate::ConnectError;

/// The advice for a class, a database or a feature that Klamm lacks.
pub const USE_KAFKA_CONNECT: &str = "Klamm lacks this; Kafka Connect itself runs against Klamm, with any plugin (docs/use/connect.md#java-plugins)";

/// A config before validation: setting names and their values as text.
pub type RawConfig = BTreeMap<String, String>;

/// The type of a setting (Kafka: `ConfigDef.Type`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    /// `true` or `false`.
    Boolean,
    /// A whole number.
    Number,
    /// Text.
    Text,
    /// Several texts, separated by commas.
    List,
    /// Text that is never shown.
    Password,
    /// The name of a Java class, for which Klamm has a replacement.
    Class,
}

impl Type {
    fn name(self) -> &'static str {
        match self {
            Type::Boolean => "BOOLEAN",
            Type::Number => "LONG",
            Type::Text => "STRING",
            Type::List => "LIST",
            Type::Password => "PASSWORD",
            Type::Class => "CLASS",
        }
    }
}

/// The definition of a setting (Kafka: `ConfigDef.ConfigKey`).
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The name, as in Kafka or in the Java connector.
    pub name: &'static str,
    /// The type of its value.
    pub kind: Type,
    /// The default; `None` if a value is required. Empty text means no value.
    pub default: Option<&'static str>,
    /// The allowed values, in any case; empty if all are allowed.
    pub allowed: &'static [&'static str],
    /// The lowest number allowed.
    pub least: i64,
    /// The highest number allowed.
    pub most: i64,
    /// Its documentation.
    pub doc: &'static str,
}

impl Setting {
    /// A required setting.
    pub const fn required(name: &'static str, kind: Type, doc: &'static str) -> Setting {
        Setting {
            name,
            kind,
            default: None,
            allowed: &[],
            least: i64::MIN,
            most: i64::MAX,
            doc,
        }
    }

    /// A setting with a default.
    pub const fn new(name: &'static str, kind: Type, default: &'static str, doc: &'static str) -> Setting {
        let mut setting = Setting::required(name, kind, doc);
        setting.default = Some(default);
        setting
    }

    /// Restricts the allowed values.
    pub const fn one_of(mut self, allowed: &'static [&'static str]) -> Setting {
        self.allowed = allowed;
        self
    }

    /// Sets the lowest allowed number.
    pub const fn at_least(mut self, least: i64) -> Setting {
        self.least = least;
        self
    }

    /// Sets the highest allowed number.
    pub const fn at_most(mut self, most: i64) -> Setting {
        self.most = most;
        self
    }

    /// Why a value is invalid; `None` if it is valid.
    fn fault(&self, value: &str) -> Option<String> {
        let name = self.name;
        match self.kind {
            Type::Boolean if !["true", "false"].contains(&value.to_ascii_lowercase().as_str()) => {
                return Some(format!(
                    "Invalid value {value} for configuration {name}: true or false is wanted"
                ));
            }
            Type::Number if !value.is_empty() => match value.parse::<i64>() {
                Ok(number) if number < self.least => {
                    let least = self.least;
                    return Some(format!(
                        "Invalid value {value} for configuration {name}: Value must be at least {least}"
                    ));
                }
                Ok(number) if number > self.most => {
                    let most = self.most;
                    return Some(format!(
                        "Invalid value {value} for configuration {name}: Value must be no more than {most}"
                    ));
                }
                Ok(_) => {}
                Err(_) => {
                    return Some(format!(
                        "Invalid value {value} for configuration {name}: Not a number of type LONG"
                    ));
                }
            },
            _ => {}
        }
        let known = |allowed: &&str| allowed.eq_ignore_ascii_case(value);
        (!self.allowed.is_empty() && !self.allowed.iter().any(known)).then(|| {
            let allowed: Vec<&str> = self
                .allowed
                .iter()
                .copied()
                .filter(|allowed| !allowed.is_empty())
                .collect();
            let expected = match allowed[..] {
                [] => "no value".to_owned(),
                _ => format!("one of {}", allowed.join(", ")),
            };
            let value = if self.kind == Type::Password {
                "[hidden]"
            } else {
                value
            };
            let fault = format!("Invalid value {value} for configuration {name}: {expected} is wanted");
            match self.kind {
                Type::Class => format!("{fault}. {USE_KAFKA_CONNECT}"),
                _ => fault,
            }
        })
    }
}

/// The tables that apply to one connector.
pub type SettingTables = &'static [&'static [Setting]];

/// The settings of the tables, each once. A later table may repeat a setting, to give it other bounds.
pub(crate) fn rows(tables: SettingTables) -> Vec<&'static Setting> {
    let mut rows: Vec<&Setting> = Vec::new();
    for setting in tables.iter().copied().flatten() {
        match rows.iter_mut().find(|known| known.name == setting.name) {
            Some(known) => *known = setting,
            None => rows.push(setting),
        }
    }
    rows
}

/// Settings that were checked against their tables.
#[derive(Clone, Debug)]
pub struct Settings {
    tables: SettingTables,
    given: RawConfig,
}

impl Settings {
    /// Checks all settings. Names that are in no table are left to [`names`](crate::names).
    ///
    /// # Errors
    /// [`ConnectError::Config`] with all errors.
    pub fn check(tables: SettingTables, raw_config: &RawConfig) -> Result<Settings, ConnectError> {
        let faults: Vec<String> = faults(tables, raw_config).into_values().flatten().collect();
        if !faults.is_empty() {
            return Err(ConnectError::Config(faults.join("; ")));
        }
        Ok(Settings {
            tables,
            given: raw_config.clone(),
        })
    }

    /// The raw config that these settings were validated from.
    pub fn given(&self) -> &RawConfig {
        &self.given
    }

    fn find(&self, name: &str) -> Option<&'static Setting> {
        let mut known = self.tables.iter().copied().flatten();
        known.rfind(|setting| setting.name == name)
    }

    /// Whether a table has the setting.
    pub fn knows(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// The value of a setting; empty if it is not set.
    ///
    /// # Panics
    /// If no table has the setting.
    pub fn text(&self, name: &str) -> &str {
        let setting = self
            .find(name)
            .unwrap_or_else(|| panic!("no table has the setting {name}"));
        match self.given.get(name) {
            Some(value) => value.trim(),
            None => setting.default.unwrap_or(""),
        }
    }

    /// The value of a setting; `None` if it is not set.
    pub fn optional(&self, name: &str) -> Option<&str> {
        Some(self.text(name)).filter(|value| !value.is_empty())
    }

    /// Whether a setting is `true`.
    pub fn flag(&self, name: &str) -> bool {
        self.text(name).eq_ignore_ascii_case("true")
    }

    /// The value of a setting as a number; 0 if it is not set.
    pub fn number(&self, name: &str) -> i64 {
        self.text(name).parse().unwrap_or(0)
    }

    /// The value of a setting as a count; 0 if the number is negative.
    pub fn count(&self, name: &str) -> usize {
        usize::try_from(self.number(name)).unwrap_or(0)
    }

    /// The value of a setting in milliseconds, as a duration.
    pub fn millis(&self, name: &str) -> Duration {
        Duration::from_millis(u64::try_from(self.number(name)).unwrap_or(0))
    }

    /// The value of a setting as a comma-separated list.
    pub fn list(&self, name: &str) -> Vec<&str> {
        items(self.text(name)).collect()
    }
}

/// The values of a list.
pub fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|value| !value.is_empty())
}

/// The errors by setting. Every setting of the tables has an entry.
pub(crate) fn faults(tables: SettingTables, raw_config: &RawConfig) -> BTreeMap<&'static str, Vec<String>> {
    let fault = |setting: &Setting| match (raw_config.get(setting.name), setting.default) {
        (Some(value), _) => setting.fault(value.trim()),
        (None, Some(_)) => None,
        (None, None) => Some(format!(
            "Missing required configuration \"{}\" which has no default value.",
            setting.name
        )),
    };
    rows(tables)
        .into_iter()
        .map(|setting| (setting.name, fault(setting).into_iter().collect()))
        .collect()
}

/// The response to `PUT /connector-plugins/{class}/config/validate`. `more` has errors that only the connector can
/// find.
pub(crate) fn validation(
    class: &str,
    tables: SettingTables,
    raw_config: &RawConfig,
    more: &BTreeMap<String, Vec<String>>,
) -> Json {
    let faults = faults(tables, raw_config);
    let mut configs = Vec::new();
    let mut count = 0;
    for (order, setting) in (1..).zip(rows(tables)) {
        let mut errors = faults.get(setting.name).cloned().unwrap_or_default();
        errors.extend(more.get(setting.name).into_iter().flatten().cloned());
        count += usize::from(!errors.is_empty());
        let value = raw_config
            .get(setting.name)
            .map(String::as_str)
            .or(setting.default);
        let value = match (setting.kind, value) {
            (Type::Password, Some(value)) if !value.is_empty() => Json::from("[hidden]"),
            (_, value) => Json::from(value),
        };
        configs.push(json!({
            "definition": definition(setting, order),
            "value": {
                "name": setting.name, "value": value, "recommended_values": setting.allowed, "errors": errors,
                "visible": true,
            },
        }));
    }
    for (name, errors) in more
        .iter()
        .filter(|(name, _)| !faults.contains_key(name.as_str()))
    {
        count += 1;
        let mut definition = definition(&Setting::new("", Type::Text, "", ""), -1);
        definition["name"] = name.as_str().into();
        definition["display_name"] = name.as_str().into();
        // The setting is in no table, so its value may be a secret.
        let value =
            json!({"name": name, "value": null, "recommended_values": [], "errors": errors, "visible": true});
        configs.push(json!({"definition": definition, "value": value}));
    }
    json!({"name": class, "error_count": count, "groups": ["Common"], "configs": configs})
}

/// A setting's description in the REST interface.
pub(crate) fn definition(setting: &Setting, order: i32) -> Json {
    json!({
        "name": setting.name,
        "type": setting.kind.name(),
        "required": setting.default.is_none(),
        "default_value": setting.default.filter(|default| !default.is_empty()),
        "importance": if setting.default.is_none() { "HIGH" } else { "MEDIUM" },
        "documentation": setting.doc,
        "group": "Common",
        "order": order,
        "width": "MEDIUM",
        "display_name": setting.name,
        "dependents": [],
    })
}

/// Returns the settings that begin with `prefix`, with the prefix removed: with `value.converter.`,
/// `value.converter.schemas.enable` becomes `schemas.enable`.
pub fn below(raw_config: &RawConfig, prefix: &str) -> RawConfig {
    let below = raw_config.range(prefix.to_owned()..);
    let below = below.map_while(|(name, value)| Some((name.strip_prefix(prefix)?.to_owned(), value.clone())));
    below.collect_map()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[Setting] = &[
        Setting::required("url", Type::Text, "Where."),
        Setting::new("mode", Type::Text, "", "How.").one_of(&["", "bulk", "incrementing"]),
        Setting::new("poll.ms", Type::Number, "5000", "When.").at_least(1),
        Setting::new("secret", Type::Password, "", "What."),
    ];

    fn config_of(raw_config: &[(&str, &str)]) -> RawConfig {
        raw_config
            .iter()
            .map(|&(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    #[test]
    fn every_fault_is_named_at_once() {
        let error = Settings::check(&[TABLE], &config_of(&[("mode", "x"), ("poll.ms", "0")])).unwrap_err();
        let error = error.to_string();
        for part in ["\"url\"", "mode: one of", "at least 1"] {
            assert!(error.contains(part), "{error}");
        }
        let settings = Settings::check(&[TABLE], &config_of(&[("url", " a , b,"), ("more", "1")])).unwrap();
        assert_eq!(settings.list("url"), ["a", "b"]);
        assert_eq!(settings.millis("poll.ms"), Duration::from_secs(5));
        assert_eq!(settings.optional("mode"), None);
    }

    #[test]
    fn a_validation_counts_settings_with_faults_and_hides_passwords() {
        let more = [("url".to_owned(), vec!["no such host".to_owned()])].into();
        let response = validation("x", &[TABLE], &config_of(&[("url", "u"), ("secret", "s")]), &more);
        assert_eq!(response["error_count"], 1);
        assert_eq!(response["configs"][0]["value"]["errors"][0], "no such host");
        assert_eq!(response["configs"][3]["value"]["value"], "[hidden]");
    }

    #[test]
    fn a_refused_class_points_to_kafka_connect_and_a_refused_secret_is_not_repeated() {
        const NARROW: &[Setting] = &[
            Setting::new("class", Type::Class, "", "Which.").one_of(&["", "a.B"]),
            Setting::new("key", Type::Password, "", "None.").one_of(&[""]),
        ];
        let error = Settings::check(&[NARROW], &config_of(&[("class", "c.B"), ("key", "s3cret")]))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("one of a.B is wanted") && error.contains(USE_KAFKA_CONNECT),
            "{error}"
        );
        assert!(
            error.contains("key: no value") && !error.contains("s3cret"),
            "{error}"
        );
    }

    #[test]
    fn settings_below_a_prefix_lose_it() {
        let raw_config = config_of(&[("a.b", "1"), ("a.b.c", "2"), ("a.c", "3")]);
        assert_eq!(
            below(&raw_config, "a.b."),
            [("c".to_owned(), "2".to_owned())].into()
        );
    }
}
