//! The rules of a data contract, such as one that encrypts a field. A registry stores them, and serializers run them.
//!
//! Klamm runs none. A record that skipped a rule could hold a secret in clear text, so each of Klamm's writers calls
//! [`check_writable`] before it uses a schema. Readers ignore rules.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// A rule of a data contract.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rule {
    /// Unique in its set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Its documentation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub doc: Option<String>,
    /// `TRANSFORM` or `CONDITION`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// When it applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    /// The executor's type.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub r#type: Option<String>,
    /// The tags of the fields that it applies to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tags: Option<BTreeSet<String>>,
    /// Its parameters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub params: Option<BTreeMap<String, String>>,
    /// Its body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expr: Option<String>,
    /// The action after success.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_success: Option<String>,
    /// The action after a failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<String>,
    /// Whether it is disabled.
    pub disabled: bool,
}

/// The rules of a data contract.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RuleSet {
    /// Rules for reading records of other versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migration_rules: Option<Vec<Rule>>,
    /// Rules for the content of records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domain_rules: Option<Vec<Rule>>,
    /// Rules for encoded records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding_rules: Option<Vec<Rule>>,
    /// Where the rules are carried out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enable_at: Option<String>,
}

impl RuleSet {
    /// Merges another one into it, which takes precedence for rules of the same name.
    #[must_use]
    pub fn overridden_by(&self, other: &RuleSet) -> RuleSet {
        fn merged(under: &Option<Vec<Rule>>, over: &Option<Vec<Rule>>) -> Option<Vec<Rule>> {
            match (under, over) {
                (Some(under), Some(over)) => {
                    let kept = under
                        .iter()
                        .filter(|rule| over.iter().all(|other| other.name != rule.name));
                    Some(kept.chain(over).cloned().collect())
                }
                (under, over) => over.clone().or_else(|| under.clone()),
            }
        }
        RuleSet {
            migration_rules: merged(&self.migration_rules, &other.migration_rules),
            domain_rules: merged(&self.domain_rules, &other.domain_rules),
            encoding_rules: merged(&self.encoding_rules, &other.encoding_rules),
            enable_at: other.enable_at.clone().or_else(|| self.enable_at.clone()),
        }
    }

    /// Checks names, types and modes.
    ///
    /// # Errors
    /// The defect of the first invalid rule.
    pub fn check(&self) -> Result<(), String> {
        const DOMAIN: &[&str] = &["WRITE", "READ", "WRITEREAD"];
        let kinds = [
            (
                &self.migration_rules,
                "Migration",
                &["UPGRADE", "DOWNGRADE", "UPDOWN"][..],
            ),
            (&self.domain_rules, "Domain", DOMAIN),
            (&self.encoding_rules, "Encoding", DOMAIN),
        ];
        let mut names = BTreeSet::new();
        for (rules, kind, modes) in kinds {
            for rule in rules.iter().flatten() {
                let Some(name) = rule.name.as_deref().filter(|name| !name.is_empty()) else {
                    return Err("Missing rule name".to_owned());
                };
                if !names.insert(name) {
                    return Err(format!("Found rule with duplicate name '{name}'"));
                }
                if rule.r#type.is_none() {
                    return Err(format!("Missing rule type of rule '{name}'"));
                }
                if !rule.mode.as_deref().is_some_and(|mode| modes.contains(&mode)) {
                    return Err(format!("{kind} rules can only be {}", modes.join(", ")));
                }
            }
        }
        Ok(())
    }

    /// The first enabled rule that has to run before a record is stored. Rules for a gateway or a server count too,
    /// since Klamm's writers pass through neither.
    fn first_write_rule(&self) -> Option<&Rule> {
        if self.enable_at.as_deref() == Some("NONE") {
            return None;
        }
        let mut rules = self.domain_rules.iter().chain(&self.encoding_rules).flatten();
        rules.find(|rule| !rule.disabled && rule.mode.as_deref() != Some("READ"))
    }
}

/// Decides whether Klamm may write records with a schema. `own` are the rules of that schema, and `configured` the
/// default and the override rules of its subject, which may be newer than the schema.
///
/// # Errors
/// Names the first rule that the records would skip, and the remedy.
pub fn check_writable(
    subject: &str,
    own: Option<&RuleSet>,
    configured: [Option<RuleSet>; 2],
) -> Result<(), String> {
    let [default, overriding] = configured;
    let layers = [default, own.cloned(), overriding].into_iter().flatten();
    let merged = layers.reduce(|under, over| under.overridden_by(&over));
    let Some(rule) = own.into_iter().chain(&merged).find_map(RuleSet::first_write_rule) else {
        return Ok(());
    };
    Err(format!(
        "the rule '{}' ({}) of the subject {subject} has to run on each record that is written, and Klamm runs no rules. \
         Write with a serializer that runs it, such as Confluent's, or disable the rule: in a new version of the schema, \
         and in the subject's defaultRuleSet or overrideRuleSet if it is there",
        rule.name.as_deref().unwrap_or_default(),
        rule.r#type.as_deref().unwrap_or_default(),
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn rules(list: &str, mode: &str, disabled: bool) -> Value {
        json!({ list: [{ "name": "hide", "type": "ENCRYPT", "mode": mode, "disabled": disabled }] })
    }

    fn check(default: &Value, own: &Value, overriding: &Value) -> Result<(), String> {
        let parse = |json: &Value| Option::<RuleSet>::deserialize(json).unwrap();
        check_writable(
            "a-value",
            parse(own).as_ref(),
            [parse(default), parse(overriding)],
        )
    }

    #[test]
    fn only_an_enabled_rule_for_writing_refuses_a_write() {
        let check = |own: Value| check(&Value::Null, &own, &Value::Null);
        for list in ["domainRules", "encodingRules"] {
            for mode in ["WRITE", "WRITEREAD"] {
                let refusal = check(rules(list, mode, false)).unwrap_err();
                assert!(
                    refusal.contains("'hide' (ENCRYPT) of the subject a-value"),
                    "{refusal}"
                );
                assert_eq!(check(rules(list, mode, true)), Ok(()));
            }
            assert_eq!(check(rules(list, "READ", false)), Ok(()));
        }
        assert_eq!(check(rules("migrationRules", "UPGRADE", false)), Ok(()));
        assert_eq!(check(Value::Null), Ok(()));
        for (environment, is_allowed) in [("NONE", true), ("CLIENT", false), ("GATEWAY", false)] {
            let mut own = rules("domainRules", "WRITE", false);
            own["enableAt"] = json!(environment);
            assert_eq!(check(own).is_ok(), is_allowed, "{environment}");
        }
    }

    #[test]
    fn a_schema_can_disable_a_default_rule_and_no_override_rule() {
        let [enabled, disabled] = [false, true].map(|disabled| rules("domainRules", "WRITE", disabled));
        assert!(check(&enabled, &Value::Null, &Value::Null).is_err());
        assert!(check(&enabled, &disabled, &Value::Null).is_ok());
        assert!(check(&Value::Null, &disabled, &enabled).is_err());
        // Serializers run the rules that the schema was registered with.
        assert!(check(&Value::Null, &enabled, &disabled).is_err());
    }
}
