//! A [`Config`]: the required compatibility of schemas, and metadata and rules to add to them.

use klamm_formats::json::Json;
use serde_json::Value;

use crate::model::{Metadata, RuleSet};
use crate::record::Config;

/// The member of a configuration with the level.
pub(crate) const LEVEL: &str = "compatibilityLevel";

/// The default level.
pub(crate) const DEFAULT_LEVEL: &str = "BACKWARD";

/// Which schemas must be able to read which data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CompatibilityLevel {
    /// The new schema reads data of earlier ones.
    pub backward: bool,
    /// Earlier schemas read data of the new one.
    pub forward: bool,
    /// All earlier versions are compared, not only the latest.
    pub transitive: bool,
}

impl CompatibilityLevel {
    /// Parses a level's name, in any case.
    pub(crate) fn parse(name: &str) -> Option<CompatibilityLevel> {
        let name = name.to_ascii_uppercase();
        let (direction, transitive) = match name.strip_suffix("_TRANSITIVE") {
            Some("NONE") => return None,
            Some(direction) => (direction, true),
            None => (name.as_str(), false),
        };
        let (backward, forward) = match direction {
            "NONE" => (false, false),
            "BACKWARD" => (true, false),
            "FORWARD" => (false, true),
            "FULL" => (true, true),
            _ => return None,
        };
        Some(CompatibilityLevel {
            backward,
            forward,
            transitive,
        })
    }
}

/// Members that can be set, besides the level.
const MEMBERS: [&str; 12] = [
    "alias",
    "aliasForDeks",
    "normalize",
    "validateFields",
    "validateNewSchemas",
    "validateRules",
    "compatibilityPolicy",
    "compatibilityGroup",
    "defaultMetadata",
    "overrideMetadata",
    "defaultRuleSet",
    "overrideRuleSet",
];

/// Why a change of a configuration is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConfigError {
    /// The level is unknown.
    Level,
    /// A rule set is invalid.
    Rules(String),
    /// A member has the wrong type.
    Member(&'static str),
}

impl Config {
    fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str().filter(|text| !text.is_empty())
    }

    fn parsed<T: serde::de::DeserializeOwned>(&self, name: &str) -> Option<T> {
        T::deserialize(self.0.get(name)?).ok()
    }

    /// The effective level.
    pub(crate) fn level(&self) -> CompatibilityLevel {
        let level = self.text(LEVEL).and_then(CompatibilityLevel::parse);
        level.unwrap_or(CompatibilityLevel {
            backward: true,
            forward: false,
            transitive: false,
        })
    }

    /// The level's name.
    pub(crate) fn level_name(&self) -> &str {
        self.text(LEVEL).unwrap_or(DEFAULT_LEVEL)
    }

    /// Whether a switch is on; the default is off.
    pub(crate) fn is_on(&self, name: &str) -> bool {
        self.0.get(name) == Some(&Value::Bool(true))
    }

    /// Whether a switch is on; the default is on.
    pub(crate) fn is_not_off(&self, name: &str) -> bool {
        self.0.get(name) != Some(&Value::Bool(false))
    }

    /// The subject that this one is an alias for.
    pub(crate) fn alias(&self) -> Option<&str> {
        self.text("alias")
    }

    /// The metadata property that groups versions: only versions with the same value are compared.
    pub(crate) fn group(&self) -> Option<&str> {
        self.text("compatibilityGroup")
    }

    /// Whether JSON schemas are compared leniently.
    pub(crate) fn is_lenient(&self) -> bool {
        self.text("compatibilityPolicy") == Some("LENIENT")
    }

    /// Default and override metadata: the schema's own metadata takes precedence over the first, but not the
    /// second.
    pub(crate) fn metadata(&self) -> [Option<Metadata>; 2] {
        ["defaultMetadata", "overrideMetadata"].map(|name| self.parsed(name))
    }

    /// Default and override rules: the schema's own rules take precedence over the first, but not the second.
    pub(crate) fn rules(&self) -> [Option<RuleSet>; 2] {
        ["defaultRuleSet", "overrideRuleSet"].map(|name| self.parsed(name))
    }

    /// Applies a change: sets its members, and removes those that are `null`.
    ///
    /// # Errors
    /// The first invalid member.
    pub(crate) fn changed(&self, change: &Json) -> Result<Config, ConfigError> {
        let mut changed = self.clone();
        let level = change.get("compatibility").or_else(|| change.get(LEVEL));
        match level {
            None => {}
            Some(Json::Null) => drop(changed.0.remove(LEVEL)),
            Some(level) => {
                let level = level
                    .text()
                    .filter(|level| CompatibilityLevel::parse(level).is_some());
                let level = level.ok_or(ConfigError::Level)?;
                changed
                    .0
                    .insert(LEVEL.to_owned(), level.to_ascii_uppercase().into());
            }
        }
        for name in MEMBERS {
            let value = match change.get(name) {
                None => continue,
                Some(Json::Null) => {
                    changed.0.remove(name);
                    continue;
                }
                Some(value) => serde_json::to_value(value).map_err(|_| ConfigError::Member(name))?,
            };
            let fits = match name {
                "alias" | "aliasForDeks" | "compatibilityGroup" => value.is_string(),
                "compatibilityPolicy" => matches!(value.as_str(), Some("STRICT" | "LENIENT")),
                "defaultMetadata" | "overrideMetadata" => {
                    serde_json::from_value::<Metadata>(value.clone()).is_ok()
                }
                "defaultRuleSet" | "overrideRuleSet" => {
                    let rules: RuleSet =
                        serde_json::from_value(value.clone()).map_err(|_| ConfigError::Member(name))?;
                    rules.check().map_err(ConfigError::Rules)?;
                    true
                }
                _ => value.is_boolean(),
            };
            if !fits {
                return Err(ConfigError::Member(name));
            }
            changed.0.insert(name.to_owned(), value);
        }
        Ok(changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_leaves_alone_what_it_does_not_name() {
        let change = |config: &Config, text: &str| config.changed(&Json::parse(text).unwrap());
        let first = change(&Config::default(), r#"{"compatibility":"full","normalize":true}"#).unwrap();
        assert_eq!(first.level_name(), "FULL");
        let second = change(&first, r#"{"alias":"a","normalize":null}"#).unwrap();
        assert_eq!((second.alias(), second.is_on("normalize")), (Some("a"), false));
        assert_eq!(second.level_name(), "FULL");
        assert_eq!(
            change(&first, r#"{"compatibility":"SOME"}"#),
            Err(ConfigError::Level)
        );
        assert_eq!(
            change(&first, r#"{"normalize":1}"#),
            Err(ConfigError::Member("normalize"))
        );
        assert!(CompatibilityLevel::parse("none_transitive").is_none());
    }
}
