//! Deletions, and changes of configurations and modes.

use klamm_formats::json::Json;

use super::Decision;
use crate::config::ConfigError;
use crate::error::RegistryError;
use crate::record::{Config, DeletedSubject, Mode, Record};
use crate::state::{DeletedFilter, State};
use crate::subject::{self, GLOBAL_CONTEXT};

/// Refuses changes in a read-only mode.
fn check_writable(state: &State, scope: Option<&str>) -> Result<(), RegistryError> {
    if !matches!(state.mode_for(scope), Mode::ReadOnly | Mode::ReadOnlyOverride) {
        return Ok(());
    }
    let name = scope.unwrap_or("null");
    let context = subject::join(scope.map_or(subject::DEFAULT_CONTEXT, subject::context_of), "");
    let message = format!("Subject {name} in context {context} is in read-only mode");
    Err(RegistryError::NotPermitted(message))
}

/// Records that remove the settings of a subject, with its last version.
fn settings_of(state: &State, subject: &str) -> Vec<Record> {
    let mut records = Vec::new();
    if state.mode(Some(subject)).is_some() {
        records.push(Record::Mode(Some(subject.to_owned()), None));
    }
    if state.config(Some(subject)).is_some() {
        records.push(Record::Config(Some(subject.to_owned()), None));
    }
    records
}

/// Deletes one version; permanently only if it is soft-deleted already.
///
/// # Errors
/// If it does not exist, or cannot be deleted.
pub(crate) fn delete_version(state: &State, subject: &str, number: i32, permanent: bool) -> Decision<i32> {
    if !state.has(subject, DeletedFilter::WithDeleted) {
        return Err(RegistryError::SubjectNotFound(subject.to_owned()));
    }
    let Some(version) = state.version(subject, number, DeletedFilter::WithDeleted) else {
        return Err(RegistryError::VersionNotFound(number));
    };
    let number = version.version;
    match (version.deleted, permanent) {
        (true, false) => return Err(RegistryError::VersionSoftDeleted(subject.to_owned(), number)),
        (false, true) => return Err(RegistryError::VersionNotSoftDeleted(subject.to_owned(), number)),
        _ => {}
    }
    check_writable(state, Some(subject))?;
    let filter = if permanent {
        DeletedFilter::WithDeleted
    } else {
        DeletedFilter::Present
    };
    if !state.referenced_by(subject, number, filter).is_empty() {
        return Err(RegistryError::Referenced(subject.to_owned(), number));
    }
    if !permanent {
        let mut deleted = (**version).clone();
        deleted.deleted = true;
        let record = Record::Schema(subject.to_owned(), number, Some(Box::new(deleted)));
        return Ok((number, vec![record]));
    }
    // An id is never reused: after compaction, only this record remembers it.
    let mut records = vec![
        Record::Ids(state.ids()),
        Record::Schema(subject.to_owned(), number, None),
    ];
    if state.versions(subject, DeletedFilter::WithDeleted).count() == 1 {
        records.extend(settings_of(state, subject));
    }
    Ok((number, records))
}

/// Deletes all versions of a subject; permanently only if they are soft-deleted already.
///
/// # Errors
/// If it does not exist, or one of its versions cannot be deleted.
pub(crate) fn delete_subject(state: &State, subject: &str, permanent: bool) -> Decision<Vec<i32>> {
    if !state.has(subject, DeletedFilter::WithDeleted) {
        return Err(RegistryError::SubjectNotFound(subject.to_owned()));
    }
    if !permanent && !state.has(subject, DeletedFilter::Present) {
        return Err(RegistryError::SubjectSoftDeleted(subject.to_owned()));
    }
    check_writable(state, Some(subject))?;
    let filter = if permanent {
        DeletedFilter::WithDeleted
    } else {
        DeletedFilter::Present
    };
    let mut numbers = Vec::new();
    for version in state.versions(subject, filter) {
        let schemas = state.referenced_by(subject, version.version, filter);
        let is_named_elsewhere = schemas.iter().any(|(context, id)| {
            let mut versions = state.versions_of(context, *id);
            versions.any(|version| filter.includes(version.deleted) && *version.subject != *subject)
        });
        if is_named_elsewhere {
            return Err(RegistryError::Referenced(subject.to_owned(), version.version));
        }
        if permanent && !version.deleted {
            return Err(RegistryError::SubjectNotSoftDeleted(subject.to_owned()));
        }
        numbers.push(version.version);
    }
    if !permanent {
        let last = numbers.last().copied().unwrap_or_default();
        let deleted = DeletedSubject {
            subject: subject.to_owned(),
            version: last,
        };
        return Ok((numbers, vec![Record::DeleteSubject(deleted)]));
    }
    let mut records = vec![Record::Ids(state.ids())];
    // The last version first, as it may refer to earlier ones.
    let gone = numbers.iter().rev();
    records.extend(gone.map(|version| Record::Schema(subject.to_owned(), *version, None)));
    records.extend(settings_of(state, subject));
    Ok((numbers, records))
}

/// Deletes a context without subjects.
///
/// # Errors
/// If it has subjects.
pub(crate) fn delete_context(state: &State, context: &str) -> Decision<()> {
    if state.has(&subject::join(context, ""), DeletedFilter::WithDeleted) {
        return Err(RegistryError::ContextNotEmpty(context.to_owned()));
    }
    Ok(((), vec![Record::Context(context.to_owned(), false)]))
}

/// Changes the configuration of a subject, a context, or all.
///
/// # Errors
/// If the change is invalid.
pub(crate) fn change_config(state: &State, scope: Option<&str>, change: &Json) -> Decision<Config> {
    check_scope(scope)?;
    let current = state.config(scope).cloned().unwrap_or_default();
    let changed = current.changed(change).map_err(|invalid| match invalid {
        ConfigError::Level => RegistryError::InvalidLevel,
        ConfigError::Rules(problem) => RegistryError::InvalidRules(problem),
        ConfigError::Member(name) => {
            RegistryError::BadRequest(format!("{name} has a value that makes no sense"))
        }
    })?;
    check_writable(state, scope)?;
    let record = Record::Config(scope.map(str::to_owned), Some(changed.clone()));
    Ok((changed, vec![record]))
}

/// Removes the configuration of a subject, a context, or all; returns the old one.
///
/// # Errors
/// If a subject has none.
pub(crate) fn delete_config(state: &State, scope: Option<&str>) -> Decision<Config> {
    let config = match (state.config(scope), scope) {
        (Some(config), _) => config.clone(),
        (None, None) => state.config_for(None),
        (None, Some(subject)) => return Err(RegistryError::SubjectNotFound(subject.to_owned())),
    };
    check_writable(state, scope)?;
    Ok((config, vec![Record::Config(scope.map(str::to_owned), None)]))
}

fn check_scope(scope: Option<&str>) -> Result<(), RegistryError> {
    match scope {
        Some(scope) if !subject::is_valid_scope(scope) => {
            Err(RegistryError::InvalidSubject(scope.to_owned()))
        }
        _ => Ok(()),
    }
}

/// Changes the mode of a subject, a context, or all. IMPORT requires it to be empty, or `force`.
///
/// # Errors
/// If it is not allowed.
pub(crate) fn change_mode(state: &State, scope: Option<&str>, mode: Mode, force: bool) -> Decision<()> {
    check_scope(scope)?;
    let is_global = scope == Some(subject::join(GLOBAL_CONTEXT, "").as_str());
    if mode == Mode::Forward && !is_global {
        return Err(RegistryError::InvalidMode(
            "Forward mode only supported on global level",
        ));
    }
    let mut records = Vec::new();
    if mode == Mode::Import && state.mode_for(scope) != Mode::Import && !force {
        let subjects = state.within(scope);
        let has = |filter| subjects.iter().any(|subject| state.has(subject, filter));
        if has(DeletedFilter::Present) {
            let message = "Cannot import since found existing subjects";
            return Err(RegistryError::NotPermitted(message.to_owned()));
        }
        if has(DeletedFilter::WithDeleted) {
            records.push(Record::Ids(state.ids()));
        }
        for subject in &subjects {
            for version in state.versions(subject, DeletedFilter::WithDeleted) {
                if !state
                    .referenced_by(subject, version.version, DeletedFilter::WithDeleted)
                    .is_empty()
                {
                    return Err(RegistryError::Referenced(subject.to_string(), version.version));
                }
                records.push(Record::Schema(subject.to_string(), version.version, None));
            }
        }
    }
    records.push(Record::Mode(scope.map(str::to_owned), Some(mode)));
    Ok(((), records))
}

/// Removes the mode of a subject, a context, or all; returns the old one. `recursive` includes the modes inside.
///
/// # Errors
/// If a subject has none.
pub(crate) fn delete_mode(state: &State, scope: Option<&str>, recursive: bool) -> Decision<Mode> {
    let mode = match (state.mode(scope), scope) {
        (Some(mode), _) => mode,
        (None, None) => Mode::ReadWrite,
        (None, Some(_)) if recursive => state.mode_for(scope),
        (None, Some(subject)) => return Err(RegistryError::SubjectNotFound(subject.to_owned())),
    };
    let mut records = vec![Record::Mode(scope.map(str::to_owned), None)];
    if recursive {
        let inside = state.modes_within(scope).into_iter();
        let inside = inside.filter(|name| Some(name.as_str()) != scope);
        records.extend(inside.map(|name| Record::Mode(Some(name), None)));
    }
    Ok((mode, records))
}
