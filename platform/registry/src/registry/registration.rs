//! Registering a schema.

use std::sync::Arc;

use super::{Decision, ParsedCandidate, SchemaCandidate, complaints, find, look_up, read};
use crate::error::RegistryError;
use crate::model::{CONFLUENT_VERSION, Version};
use crate::record::{Config, Mode, Record};
use crate::state::{DeletedFilter, State};
use crate::subject::{self, DEFAULT_CONTEXT};

/// Registers a schema under a subject, or finds it there. `force` skips the compatibility check.
///
/// # Errors
/// Why it is refused: because of the mode, the schema itself, or earlier versions.
pub(crate) fn register(
    state: &State,
    subject: &str,
    mut candidate: SchemaCandidate,
    normalise: bool,
    force: bool,
) -> Decision<Arc<Version>> {
    if !subject::is_valid(subject) {
        return Err(RegistryError::InvalidSubject(subject.to_owned()));
    }
    if let Some(rules) = &candidate.rule_set {
        rules.check().map_err(RegistryError::InvalidRules)?;
    }
    let requested_id = candidate.id.filter(|id| *id >= 0);
    let mode = state.mode_for(Some(subject));
    // Producers register their schema at each start, which changes nothing if the subject has it.
    if matches!(mode, Mode::ReadOnly | Mode::ReadOnlyOverride)
        && let Some(known) = unchanged(state, subject, candidate.clone(), normalise)
    {
        return Ok((known, Vec::new()));
    }
    check_mode(subject, mode, requested_id.is_some())?;
    let is_import = matches!(mode, Mode::Import | Mode::Forward);
    let config = state.config_for(Some(subject));
    let normalise = normalise || config.is_on("normalize");
    let all: Vec<_> = state.versions(subject, DeletedFilter::WithDeleted).collect();
    let present: Vec<Arc<Version>> = state.versions(subject, DeletedFilter::Present).cloned().collect();
    let next = all.last().map_or(1, |version| version.version + 1);
    if !is_import {
        inherit_defaults(&config, &mut candidate, present.last(), next);
    }
    let strict = requested_id.is_none() && config.is_not_off("validateNewSchemas");
    let read = read(state, subject, &candidate, normalise, strict)?;
    let wanted_version = candidate.version.unwrap_or(0);

    let context = subject::context_of(subject);
    let fits = |id: i32| requested_id.is_none_or(|requested| requested == id);
    if wanted_version == 0
        && let Some(known) =
            find(state, subject, &read, DeletedFilter::Present).filter(|known| fits(known.id))
    {
        return Ok((Arc::clone(known), Vec::new()));
    }
    if !is_import && !force {
        let complaints = complaints(state, &config, &read, &present);
        if !complaints.is_empty() {
            let subject = subject.to_owned();
            return Err(RegistryError::Incompatible { subject, complaints });
        }
    }
    let version = if wanted_version <= 0 { next } else { wanted_version };
    if version != next && !is_import {
        let problem = "Version is not one more than previous version";
        return Err(RegistryError::InvalidSchema(problem.to_owned()));
    }
    let known_id = state.id_of(context, read.content.guid()).filter(|id| fits(*id));
    let id = match known_id.or(requested_id) {
        Some(id) => checked_id(state, context, id, &read)?,
        None => state.max_id(context) + 1,
    };
    let registration_response = Arc::new(Version {
        subject: subject.into(),
        version,
        id,
        guid: read.content.guid(),
        content: read.content,
        deleted: false,
    });
    let records = records(state, &registration_response);
    Ok((registration_response, records))
}

/// The existing version that differs from the candidate only in `confluent:version`, unless the request names a version
/// number.
pub(crate) fn unchanged(
    state: &State,
    subject: &str,
    mut candidate: SchemaCandidate,
    normalise: bool,
) -> Option<Arc<Version>> {
    if candidate.id.is_some_and(|id| id >= 0) || candidate.version.is_some_and(|version| version != 0) {
        return None;
    }
    let latest = state.versions(subject, DeletedFilter::Present).next_back();
    inherit_defaults(&state.config_for(Some(subject)), &mut candidate, latest, 0);
    candidate.metadata = candidate.metadata.map(|metadata| metadata.without_version());
    // Registering will report errors of the schema.
    look_up(state, subject, &candidate, normalise, DeletedFilter::Present).ok()?
}

fn check_mode(subject: &str, mode: Mode, with_id: bool) -> Result<(), RegistryError> {
    let problem = match (mode, with_id) {
        (Mode::ReadOnly | Mode::ReadOnlyOverride, _) => "in read-only mode",
        (Mode::ReadWrite, true) => "not in import mode",
        (Mode::Import | Mode::Forward, false) => "not in read-write mode",
        _ => return Ok(()),
    };
    let context = subject::join(subject::context_of(subject), "");
    let message = format!("Subject {subject} in context {context} is {problem}");
    Err(RegistryError::NotPermitted(message))
}

/// Completes a schema from the previous version and the configuration.
fn inherit_defaults(
    config: &Config,
    candidate: &mut SchemaCandidate,
    previous: Option<&Arc<Version>>,
    next: i32,
) {
    let previous = previous.map(|version| &version.content);
    if candidate
        .schema
        .as_ref()
        .is_none_or(|text| text.trim().is_empty())
        && let Some(previous) = previous
    {
        candidate.schema = Some(previous.schema.to_string());
        candidate.schema_type = Some(previous.schema_type.name().to_owned());
        candidate.references = Some(previous.references.clone());
    }
    fn layered<T: Clone>(own: Option<T>, [under, over]: [Option<T>; 2], merge: fn(&T, &T) -> T) -> Option<T> {
        let layers = [under, own, over].into_iter().flatten();
        layers.reduce(|under, over| merge(&under, &over))
    }
    let metadata = candidate.metadata.take();
    let metadata = metadata.or_else(|| previous?.metadata.as_deref().cloned());
    candidate.metadata = layered(metadata, config.metadata(), |under, over| {
        under.overridden_by(over)
    });
    let rules = candidate.rule_set.take();
    let rules = rules.or_else(|| previous?.rule_set.as_deref().cloned());
    candidate.rule_set = layered(rules, config.rules(), |under, over| under.overridden_by(over));
    // If a schema's metadata has a version, set it to the right one.
    let has_version = candidate
        .metadata
        .as_ref()
        .is_some_and(|metadata| metadata.version().is_some());
    if has_version || candidate.version.is_some_and(|version| version != 0) {
        let metadata = candidate.metadata.get_or_insert_default();
        let properties = metadata.properties.get_or_insert_default();
        properties.insert(CONFLUENT_VERSION.to_owned(), next.to_string());
    }
}

fn checked_id(state: &State, context: &str, id: i32, read: &ParsedCandidate) -> Result<i32, RegistryError> {
    match state.content(context, id) {
        Some(known) if known.guid() != read.content.guid() => {
            let context = subject::join(context, "");
            let message = format!("Overwrite new schema with id {id} in context {context} is not permitted.");
            Err(RegistryError::NotPermitted(message))
        }
        _ => Ok(id),
    }
}

fn records(state: &State, version: &Version) -> Vec<Record> {
    let mut records = Vec::new();
    let context = subject::context_of(&version.subject);
    if context != DEFAULT_CONTEXT && !state.contexts().any(|known| known == context) {
        records.push(Record::Context(context.to_owned(), true));
    }
    // A soft-deleted version with the same schema is replaced, unless others refer to it.
    let deleted = state.versions(&version.subject, DeletedFilter::OnlyDeleted);
    for old in deleted.filter(|old| old.id == version.id && old.version < version.version) {
        let is_named = !state
            .referenced_by(&old.subject, old.version, DeletedFilter::WithDeleted)
            .is_empty();
        if !is_named {
            records.push(Record::Schema(old.subject.to_string(), old.version, None));
        }
    }
    let value = Some(Box::new(version.clone()));
    records.push(Record::Schema(
        version.subject.to_string(),
        version.version,
        value,
    ));
    records
}
