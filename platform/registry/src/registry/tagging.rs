//! Requests that change the tags of a schema, which registers a new version.

use std::sync::Arc;

use serde::Deserialize;

use super::registration::{register, unchanged};
use super::{Decision, SchemaCandidate, parse_stored, read};
use crate::error::RegistryError;
use crate::model::{CONFLUENT_VERSION, Metadata, RuleSet, Version};
use crate::state::{DeletedFilter, State};
use crate::tags::{self, Tagged};

/// The members about tags in a request with a schema.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Tagging {
    schema_tags_to_add: Option<Vec<Tagged>>,
    schema_tags_to_remove: Option<Vec<Tagged>>,
    /// Whether the schema gets the tags of the subject's latest version.
    propagate_schema_tags: Option<bool>,
}

impl Tagging {
    fn changes(&self) -> [&[Tagged]; 2] {
        [&self.schema_tags_to_add, &self.schema_tags_to_remove]
            .map(|list| list.as_deref().unwrap_or_default())
    }

    /// Whether the schema stays as it was sent.
    pub(crate) fn is_empty(&self) -> bool {
        self.changes().iter().all(|list| list.is_empty()) && self.propagate_schema_tags != Some(true)
    }

    /// Registers the schema with its tags, or finds it. As in Confluent's registry, a request that adds or removes tags
    /// makes a version each time.
    pub(crate) fn register(
        &self,
        state: &State,
        subject: &str,
        candidate: SchemaCandidate,
        normalise: bool,
        force: bool,
    ) -> Decision<Arc<Version>> {
        let candidate = self.apply(state, subject, candidate)?;
        if self.propagate_schema_tags == Some(true)
            && let Some(known) = unchanged(state, subject, candidate.clone(), normalise)
        {
            return Ok((known, Vec::new()));
        }
        register(state, subject, candidate, normalise, force)
    }

    /// The schema with its tags.
    pub(crate) fn apply(
        &self,
        state: &State,
        subject: &str,
        mut candidate: SchemaCandidate,
    ) -> Result<SchemaCandidate, RegistryError> {
        let previous = state.version(subject, -1, DeletedFilter::Present);
        if let Some(previous) =
            previous.filter(|_| self.propagate_schema_tags == Some(true) && candidate.schema.is_some())
        {
            let new = read(state, subject, &candidate, false, false)?.parsed;
            let text =
                parse_stored(state, subject, &previous.content).and_then(|old| tags::propagate(&old, &new));
            candidate.schema = Some(text.map_err(RegistryError::InvalidSchema)?);
        }
        let [added, removed] = self.changes();
        if !added.is_empty() || !removed.is_empty() {
            candidate.schema = Some(changed(state, subject, &candidate, added, removed)?);
            candidate.version.get_or_insert(-1);
        }
        Ok(candidate)
    }
}

/// A request for a copy of a version with other tags, metadata or rules.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Retagging {
    new_version: Option<i32>,
    tags_to_add: Option<Vec<Tagged>>,
    tags_to_remove: Option<Vec<Tagged>>,
    metadata: Option<Metadata>,
    rule_set: Option<RuleSet>,
    rules_to_merge: Option<RuleSet>,
    rules_to_remove: Option<Vec<String>>,
}

impl Retagging {
    /// The schema to register under `subject`.
    pub(crate) fn of(
        &self,
        state: &State,
        subject: &str,
        version: &Version,
    ) -> Result<SchemaCandidate, RegistryError> {
        let content = &version.content;
        let metadata = self.metadata.as_ref().or(content.metadata.as_deref());
        let mut metadata = metadata.cloned().unwrap_or_default();
        // Registering puts the right number there.
        let properties = metadata.properties.get_or_insert_default();
        properties.insert(CONFLUENT_VERSION.to_owned(), "0".to_owned());
        let mut candidate = SchemaCandidate {
            schema: Some(content.schema.to_string()),
            schema_type: Some(content.schema_type.name().to_owned()),
            references: Some(content.references.clone()),
            metadata: Some(metadata),
            rule_set: self.rules(state, subject)?,
            id: None,
            version: self.new_version,
        };
        let [added, removed] =
            [&self.tags_to_add, &self.tags_to_remove].map(|list| list.as_deref().unwrap_or_default());
        candidate.schema = Some(changed(state, subject, &candidate, added, removed)?);
        Ok(candidate)
    }

    /// Rules are merged into those of the latest version.
    fn rules(&self, state: &State, subject: &str) -> Result<Option<RuleSet>, RegistryError> {
        if self.rules_to_merge.is_none() && self.rules_to_remove.is_none() {
            return Ok(self.rule_set.clone());
        }
        if self.rule_set.is_some() {
            let problem = "ruleSet should be omitted if specifying rulesToMerge or rulesToRemove";
            return Err(RegistryError::InvalidRules(problem.to_owned()));
        }
        let latest = state.version(subject, -1, DeletedFilter::Present);
        let layers = [
            latest.and_then(|latest| latest.content.rule_set.as_deref()),
            self.rules_to_merge.as_ref(),
        ];
        let mut rules = layers
            .into_iter()
            .flatten()
            .cloned()
            .reduce(|under, over| under.overridden_by(&over));
        let removed = std::collections::BTreeSet::from_iter(self.rules_to_remove.iter().flatten());
        if let Some(set) = &mut rules {
            for list in [
                &mut set.migration_rules,
                &mut set.domain_rules,
                &mut set.encoding_rules,
            ]
            .into_iter()
            .flatten()
            {
                list.retain(|rule| rule.name.as_ref().is_none_or(|name| !removed.contains(name)));
            }
        }
        Ok(rules)
    }
}

fn changed(
    state: &State,
    subject: &str,
    candidate: &SchemaCandidate,
    added: &[Tagged],
    removed: &[Tagged],
) -> Result<String, RegistryError> {
    let parsed = read(state, subject, candidate, false, false)?.parsed;
    let changed = tags::change(&parsed, added, removed).map_err(RegistryError::InvalidSchema)?;
    match changed.unmatched {
        Some(path) => Err(RegistryError::InvalidSchema(format!(
            "No matching path '{path}' found in the schema"
        ))),
        None => Ok(changed.text),
    }
}
