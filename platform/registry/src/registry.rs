//! The registry's decisions: from the state and a request to a response and the records to write.
//!
//! Nothing here reads or writes the topic. The caller writes all records of a decision at once, and only if the state
//! is still that of the whole topic. So a check and the registration after it are one atomic step.

mod changes;
mod registration;
pub(crate) mod tagging;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub(crate) use changes::{
    change_config, change_mode, delete_config, delete_context, delete_mode, delete_subject, delete_version,
};
use klamm_formats::json::Json;
pub(crate) use registration::register;
use serde::Deserialize;

use crate::error::RegistryError;
use crate::model::{Metadata, Reference, RuleSet, SchemaContent, SchemaType, Version};
use crate::record::{Config, Record};
use crate::schema::{self, ParsedSchema};
use crate::state::{DeletedFilter, State};
use crate::subject;

/// How many schemas one schema may refer to, directly or indirectly.
pub(crate) const REFERENCES_MAX: usize = 1000;

/// How long a chain of references may be: each link takes stack, here and in the compiler for imports.
pub(crate) const REFERENCE_DEPTH_MAX: usize = 100;

/// A response, and the records that must be written before it is sent.
pub(crate) type Decision<T> = Result<(T, Vec<Record>), RegistryError>;

/// A schema from a client.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SchemaCandidate {
    /// The text.
    pub schema: Option<String>,
    /// The language; `AVRO` by default.
    pub schema_type: Option<String>,
    /// Its references.
    pub references: Option<Vec<Reference>>,
    /// Its metadata.
    pub metadata: Option<Metadata>,
    /// Its rules.
    pub rule_set: Option<RuleSet>,
    /// Its id, for the mode IMPORT.
    pub id: Option<i32>,
    /// Its version; -1 for the next.
    pub version: Option<i32>,
}

impl SchemaCandidate {
    /// `None` unless it is a JSON Schema with a number that a double would change.
    fn with_rounded_numbers(&self) -> Option<SchemaCandidate> {
        let text = self
            .schema
            .as_deref()
            .filter(|_| self.schema_type.as_deref() == Some("JSON"))?;
        let rounded = Json::parse(text).ok()?;
        (rounded != Json::parse_exact(text).ok()?).then(|| SchemaCandidate {
            schema: Some(rounded.to_string()),
            ..self.clone()
        })
    }

    fn language(&self) -> Result<SchemaType, RegistryError> {
        let Some(name) = &self.schema_type else {
            return Ok(SchemaType::Avro);
        };
        let invalid = || RegistryError::InvalidSchema(format!("Invalid schema type {name}"));
        SchemaType::parse(name).ok_or_else(invalid)
    }
}

/// A parsed schema, with the content to store.
#[derive(Clone, Debug)]
struct ParsedCandidate {
    parsed: ParsedSchema,
    content: SchemaContent,
}

/// Parses a stored schema.
///
/// # Errors
/// If a reference no longer exists, or the schema is invalid by today's rules.
pub(crate) fn parse_stored(
    state: &State,
    subject: &str,
    content: &SchemaContent,
) -> Result<ParsedSchema, String> {
    with_references(state, subject, content, |references| {
        schema::parse(content.schema_type, &content.schema, references, false)
    })
}

/// Calls `parse` with the references of a stored schema.
///
/// # Errors
/// If one is missing, or the error of `parse`.
pub(crate) fn with_references<T>(
    state: &State,
    subject: &str,
    content: &SchemaContent,
    parse: impl FnOnce(&klamm_formats::References) -> Result<T, String>,
) -> Result<T, String> {
    let references = resolve(state, subject, &content.references, DeletedFilter::WithDeleted)?;
    let references: Vec<_> = references
        .iter()
        .map(|(name, text)| (name.as_str(), &**text))
        .collect();
    parse(&references)
}

/// The texts of all references, each after those that it refers to itself.
fn resolve(
    state: &State,
    subject: &str,
    references: &[Reference],
    filter: DeletedFilter,
) -> Result<Vec<(String, Arc<str>)>, String> {
    fn add(
        state: &State,
        subject: &str,
        references: &[Reference],
        filter: DeletedFilter,
        inside: &mut Vec<String>,
        found: &mut Vec<(String, Arc<str>)>,
    ) -> Result<(), String> {
        for reference in references {
            let is_known = |name: &String| *name == reference.name;
            if inside.iter().any(is_known) || found.iter().any(|(name, _)| is_known(name)) {
                continue;
            }
            if found.len() + inside.len() >= REFERENCES_MAX {
                return Err(format!("it refers to more than {REFERENCES_MAX} schemas"));
            }
            if inside.len() >= REFERENCE_DEPTH_MAX {
                return Err(format!(
                    "its references lead on to others more than {REFERENCE_DEPTH_MAX} times"
                ));
            }
            let target = subject::resolve_reference(subject, &reference.subject);
            let version = state.version(&target, reference.version, filter).ok_or_else(|| {
                format!(
                    "No schema reference found for subject \"{target}\" and version {}",
                    reference.version
                )
            })?;
            inside.push(reference.name.clone());
            add(state, &target, &version.content.references, filter, inside, found)?;
            inside.pop();
            found.push((reference.name.clone(), Arc::clone(&version.content.schema)));
        }
        Ok(())
    }
    let mut found = Vec::new();
    add(state, subject, references, filter, &mut Vec::new(), &mut found)?;
    Ok(found)
}

/// Parses a client's schema, and converts it to the stored form.
fn read(
    state: &State,
    subject: &str,
    candidate: &SchemaCandidate,
    normalise: bool,
    strict: bool,
) -> Result<ParsedCandidate, RegistryError> {
    let text = candidate.schema.as_deref().unwrap_or_default();
    if text.trim().is_empty() {
        return Err(RegistryError::InvalidSchema("Empty schema".to_owned()));
    }
    let kind = candidate.language()?;
    let invalid = |problem: String| {
        let message = format!("Invalid schema of type {}, details: {problem}", kind.name());
        RegistryError::InvalidSchema(message)
    };
    let filter = if strict {
        DeletedFilter::Present
    } else {
        DeletedFilter::WithDeleted
    };
    let mut references = candidate.references.clone().unwrap_or_default();
    let resolved = resolve(state, subject, &references, filter).map_err(invalid)?;
    for reference in references.iter_mut().filter(|reference| reference.version < 0) {
        let target = subject::resolve_reference(subject, &reference.subject);
        let latest = state.version(&target, -1, DeletedFilter::Present);
        reference.version = latest.map_or(-1, |version| version.version);
    }
    let resolved: Vec<_> = resolved
        .iter()
        .map(|(name, text)| (name.as_str(), &**text))
        .collect();
    let mut parsed = schema::parse(kind, text, &resolved, strict).map_err(invalid)?;
    if normalise {
        parsed = schema::parse(kind, &parsed.normalised(), &resolved, false).map_err(invalid)?;
        references.sort();
        references.dedup();
    }
    let content = SchemaContent {
        schema_type: kind,
        references,
        metadata: candidate.metadata.clone().map(Box::new),
        rule_set: candidate.rule_set.clone().map(Box::new),
        schema: parsed.canonical().into(),
    };
    Ok(ParsedCandidate { parsed, content })
}

/// Whether a client's schema equals a registered one with another text: one of them may include its references, or
/// have its version in the metadata.
fn is_same(state: &State, new: &ParsedCandidate, old: &Version) -> bool {
    let (one, other) = (&new.content, &old.content);
    if one.schema_type != other.schema_type || one.rule_set != other.rule_set {
        return false;
    }
    let version = |content: &SchemaContent| {
        content
            .metadata
            .as_ref()
            .and_then(|notes| notes.version().cloned())
    };
    let plain = |content: &SchemaContent| content.metadata.as_ref().map(|notes| notes.without_version());
    let same_notes = match (version(one), version(other)) {
        (Some(one), None) if one != old.version.to_string() => false,
        (Some(_), None) | (None, Some(_)) => {
            plain(one).unwrap_or_default() == plain(other).unwrap_or_default()
        }
        _ => one.metadata == other.metadata,
    };
    if !same_notes {
        return false;
    }
    if one.references == other.references {
        return match one.schema_type {
            SchemaType::Protobuf => {
                // Release 0.2 has stored normalized schemas with the entry messages of their maps.
                let as_maps = || parse_stored(state, &old.subject, other).map(|stored| stored.normalised());
                *one.schema == *klamm_formats::protobuf::with_exponents(&other.schema)
                    || (other.schema.contains("map_entry")
                        && as_maps().is_ok_and(|text| *text == *one.schema))
            }
            _ => one.schema == other.schema,
        };
    }
    let is_written_out = one.references.is_empty() && !other.references.is_empty();
    is_written_out
        && parse_stored(state, &old.subject, other)
            .is_ok_and(|stored| stored.formatted("resolved") == new.parsed.formatted("resolved"))
}

/// The version of a subject with this schema; `None` if there is none.
///
/// # Errors
/// If the schema is invalid.
pub(crate) fn look_up(
    state: &State,
    subject: &str,
    candidate: &SchemaCandidate,
    normalise: bool,
    filter: DeletedFilter,
) -> Result<Option<Arc<Version>>, RegistryError> {
    let normalise = normalise || state.config_for(Some(subject)).is_on("normalize");
    let find_as = |candidate: &SchemaCandidate| {
        let read = read(state, subject, candidate, normalise, false)?;
        Ok::<_, RegistryError>(find(state, subject, &read, filter).cloned())
    };
    match find_as(candidate)? {
        // Releases up to 0.6 have stored long numbers as doubles, and producers still look those schemas up.
        None if let Some(rounded) = candidate.with_rounded_numbers() => find_as(&rounded),
        found => Ok(found),
    }
}

fn find<'a>(
    state: &'a State,
    subject: &str,
    read: &ParsedCandidate,
    filter: DeletedFilter,
) -> Option<&'a Arc<Version>> {
    let versions = || state.versions(subject, filter).rev();
    let id = state.id_of(subject::context_of(subject), read.content.guid());
    let by_id = id.and_then(|id| versions().find(|version| version.id == id));
    by_id.or_else(|| versions().find(|version| is_same(state, read, version)))
}

/// The incompatibilities of a schema with these versions.
///
/// # Errors
/// If the schema is invalid.
pub(crate) fn check(
    state: &State,
    subject: &str,
    candidate: &SchemaCandidate,
    normalise: bool,
    against: &[Arc<Version>],
) -> Result<Vec<String>, RegistryError> {
    let config = state.config_for(Some(subject));
    let normalise = normalise || config.is_on("normalize");
    let strict = config.is_not_off("validateNewSchemas");
    let read = read(state, subject, candidate, normalise, strict)?;
    Ok(complaints(state, &config, &read, against))
}

/// Compares with the latest of these versions, or from the latest back to the first incompatible one.
fn complaints(
    state: &State,
    config: &Config,
    new: &ParsedCandidate,
    against: &[Arc<Version>],
) -> Vec<String> {
    let level = config.level();
    if !level.backward && !level.forward {
        return Vec::new();
    }
    let group = |content: &SchemaContent| {
        let properties = content.metadata.as_ref()?.properties.as_ref()?;
        properties.get(config.group()?).cloned()
    };
    let of_group =
        |version: &&Arc<Version>| config.group().is_none() || group(&version.content) == group(&new.content);
    let count = if level.transitive { usize::MAX } else { 1 };
    for version in against.iter().rev().filter(of_group).take(count) {
        let mut complaints = match parse_stored(state, &version.subject, &version.content) {
            Ok(old) => {
                let old_version = (version.version, &version.content);
                schema::compare(&new.parsed, &old, old_version, level, config.is_lenient())
            }
            Err(problem) => vec![format!("Version {} cannot be read: {problem}", version.version)],
        };
        if !complaints.is_empty() {
            let (fields, level) = (config.is_on("validateFields"), config.level_name());
            complaints.push(format!(
                "{{validateFields: '{fields}', compatibility: '{level}'}}"
            ));
            return complaints;
        }
    }
    Vec::new()
}
