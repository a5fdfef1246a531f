//! Decides which records bring a snapshot of another registry here. It does no I/O.
//!
//! - A version keeps its subject, number and id. It never replaces a version that was registered here, or an id's schema.
//! - A copy follows its source when that is soft-deleted, or replaced after a permanent deletion.
//! - A copy that the source's subject no longer has is only soft-deleted, as records may still need its id.
//! - Configurations and modes follow those of the source.

use std::collections::{BTreeMap, BTreeSet};

use klamm_formats::json::Json;
use serde_json::Value;

use super::source::{RegistrySnapshot, ScopeSettings, SourceVersion};
use super::{CopiedVersions, ImportReport};
use crate::model::{SchemaContent, Version};
use crate::record::{Config, HighestIds, Mode, Record};
use crate::registry;
use crate::state::{DeletedFilter, State};
use crate::subject::{self, DEFAULT_CONTEXT};

/// The records of one plan are one batch, which has to stay below the default of `max.message.bytes`.
pub(crate) const BATCH_BYTES: usize = 256 << 10;

/// This registry gives out ids from this far above the source's, so that both can register schemas until the switch.
const ID_MARGIN: i32 = 100_000;

struct ImportPlanner<'a> {
    /// The state after `records`.
    state: State,
    records: Vec<Record>,
    /// How many more bytes of records fit. The report is complete only if it has not reached 0.
    free_bytes: usize,
    copied_earlier: &'a CopiedVersions,
    /// The versions that equal their sources, which others may therefore refer to.
    arrived: BTreeSet<(String, i32)>,
    report: ImportReport,
}

/// Plans about `bytes_max` of records. The caller plans again until there are none.
pub(crate) fn plan(
    state: &State,
    source: &RegistrySnapshot,
    copied: &CopiedVersions,
    bytes_max: usize,
) -> (ImportReport, Vec<Record>) {
    let mut planner = ImportPlanner {
        state: state.clone(),
        records: Vec::new(),
        free_bytes: bytes_max,
        copied_earlier: copied,
        arrived: BTreeSet::new(),
        report: ImportReport {
            missing: source.unread.clone(),
            copied: copied.clone(),
            ..ImportReport::default()
        },
    };
    let mut versions = Vec::from_iter(source.versions.values().flat_map(BTreeMap::values));
    versions.sort_by_key(|one| one.version.id);
    planner.report.source_ids = versions.iter().map(|one| one.version.id).collect();
    planner.reserve_ids(&versions);
    planner.copy_versions(versions);
    planner.soft_delete_absent(source);
    for (scope, settings) in &source.settings {
        planner.copy_settings(scope.as_deref(), settings);
    }
    (planner.report, planner.records)
}

impl ImportPlanner<'_> {
    /// Returns whether the record is in the plan. After one that does not fit, no other follows.
    fn add(&mut self, record: Record) -> bool {
        let bytes = match &record {
            Record::Schema(_, _, Some(version)) => serde_json::to_vec(version).map_or(0, |json| json.len()),
            Record::Config(_, Some(config)) => serde_json::to_vec(config).map_or(0, |json| json.len()),
            _ => 0,
        };
        // For the key and the record's header.
        let bytes = bytes + 512;
        if bytes > self.free_bytes && !self.records.is_empty() {
            self.free_bytes = 0;
            return false;
        }
        self.free_bytes = self.free_bytes.saturating_sub(bytes);
        let applied = self.state.apply(record.clone());
        assert!(applied.is_ok(), "a planned record applies: {applied:?}");
        self.report.written_versions += usize::from(matches!(record, Record::Schema(_, _, Some(_))));
        self.records.push(record);
        true
    }

    fn reserve_ids(&mut self, sorted_versions: &[&SourceVersion]) {
        let mut highest = BTreeMap::new();
        for SourceVersion { version, .. } in sorted_versions {
            highest.insert(subject::context_of(&version.subject), version.id);
        }
        // Without room below the largest id, there is no margin.
        highest.retain(|context, id| *id < i32::MAX / 2 && self.state.max_id(context) < *id + ID_MARGIN / 2);
        if !highest.is_empty() {
            let HighestIds { mut ids } = self.state.ids();
            ids.extend(
                highest
                    .into_iter()
                    .map(|(context, id)| (context.to_owned(), id + ID_MARGIN)),
            );
            self.add(Record::Ids(HighestIds { ids }));
        }
    }

    /// Copies each version after those that it refers to.
    fn copy_versions(&mut self, mut waiting: Vec<&SourceVersion>) {
        loop {
            let count = waiting.len();
            waiting.retain(|source| {
                let is_ready = self.free_bytes > 0 && self.absent_reference(&source.version).is_none();
                if is_ready && let Err(why) = self.copy_version(source) {
                    self.report_missing(&source.version, &why);
                }
                !is_ready
            });
            if waiting.len() == count {
                break;
            }
        }
        for SourceVersion { version, .. } in waiting {
            if let Some((subject, number)) = self.absent_reference(version) {
                self.report_missing(
                    version,
                    &format!("it refers to version {number} of {subject}, which is not copied"),
                );
            }
        }
    }

    fn absent_reference(&self, version: &Version) -> Option<(String, i32)> {
        let references = version.content.references.iter();
        let mut targets = references.map(|one| {
            (
                subject::resolve_reference(&version.subject, &one.subject),
                one.version,
            )
        });
        targets.find(|target| match target {
            (subject, ..0) => !self.state.has(subject, DeletedFilter::Present),
            _ => !self.arrived.contains(target),
        })
    }

    fn report_missing(&mut self, version: &Version, why: &str) {
        let Version {
            subject, version, id, ..
        } = version;
        self.report.missing.push(format!(
            "version {version} of subject {subject}, with the id {id}: {why}"
        ));
    }

    fn copy_version(&mut self, source: &SourceVersion) -> Result<(), String> {
        let (name, number, id) = (
            &*source.version.subject,
            source.version.version,
            source.version.id,
        );
        if !subject::is_valid(name) || number < 1 || id < 0 {
            return Err("its name, number or id is not valid here".to_owned());
        }
        let context = subject::context_of(name);
        let content = self.content_of(source)?;
        let present = self
            .state
            .version(name, number, DeletedFilter::WithDeleted)
            .cloned();
        if let Some(present) = present
            .as_ref()
            .filter(|present| present.id != id && !self.is_copy(present))
        {
            return Err(format!(
                "the destination has its own version {number}, with the id {}. Delete that version permanently",
                present.id
            ));
        }
        if present.is_none_or(|present| present.id != id || present.deleted != source.version.deleted) {
            if context != DEFAULT_CONTEXT && !self.state.contexts().any(|known| known == context) {
                self.add(Record::Context(context.to_owned(), true));
            }
            let version = Version {
                guid: content.guid(),
                content,
                ..source.version.clone()
            };
            if !self.add(Record::Schema(name.to_owned(), number, Some(Box::new(version)))) {
                return Ok(());
            }
        }
        self.arrived.insert((name.to_owned(), number));
        self.report
            .copied
            .entry(name.to_owned())
            .or_default()
            .insert(number, id);
        Ok(())
    }

    /// The schema as this registry stores it. Fails if its id has another schema here.
    fn content_of(&mut self, source: &SourceVersion) -> Result<SchemaContent, String> {
        let Version {
            subject, id, content, ..
        } = &source.version;
        let context = subject::context_of(subject);
        let known = self.state.content(context, *id);
        if known == Some(content) || known.is_none() && source.has_guid {
            return Ok(content.clone());
        }
        // Serializers find their schema by its canonical text, which other registries may not store.
        let canonical = |content: &SchemaContent| {
            let parsed = registry::parse_stored(&self.state, subject, content)?;
            Ok::<_, String>(SchemaContent {
                schema: parsed.canonical().into(),
                ..content.clone()
            })
        };
        match (known, canonical(content)) {
            (None, Ok(content)) => Ok(content),
            (None, Err(problem)) => {
                self.report.warnings.push(format!(
                    "schema {id} of subject {subject} is copied as text, as it does not parse here: {problem}"
                ));
                Ok(content.clone())
            }
            (Some(known), Ok(wanted)) if *known == wanted || canonical(known).as_ref() == Ok(&wanted) => {
                Ok(known.clone())
            }
            (Some(_), _) => {
                let owner = self.state.versions_of(context, *id).next();
                Err(format!(
                    "the destination has another schema with that id, in subject {}",
                    owner.map_or("", |owner| &owner.subject)
                ))
            }
        }
    }

    fn is_copy(&self, version: &Version) -> bool {
        let copied = self.copied_earlier.get(&*version.subject);
        copied.and_then(|copied| copied.get(&version.version)) == Some(&version.id)
    }

    /// A subject that the source does not list stays as it is, since the user may have lost a right.
    fn soft_delete_absent(&mut self, source: &RegistrySnapshot) {
        for (name, versions) in &source.versions {
            let present = self.state.versions(name, DeletedFilter::Present);
            let absent = present.filter(|one| !versions.contains_key(&one.version) && self.is_copy(one));
            for mut version in Vec::from_iter(absent.map(|one| Version::clone(one))) {
                version.deleted = true;
                self.add(Record::Schema(
                    name.clone(),
                    version.version,
                    Some(Box::new(version)),
                ));
            }
        }
    }

    fn copy_settings(&mut self, scope: Option<&str>, source: &ScopeSettings) {
        let name = scope.map_or_else(|| "the registry".to_owned(), |scope| format!("subject {scope}"));
        let key = || scope.map(str::to_owned);
        match source.config.clone().map(config_of).transpose() {
            Ok(config) if config.as_ref() == self.state.config(scope) => {}
            Ok(config) => {
                if self.state.config(scope).is_some() {
                    let line = format!("the source's configuration of {name} replaces the destination's");
                    self.report.warnings.push(line);
                }
                self.add(Record::Config(key(), config));
            }
            Err(problem) => self
                .report
                .missing
                .push(format!("the configuration of {name}: {problem}")),
        }
        if scope.is_none() && source.mode.is_none() {
            // The source knows no modes.
            return;
        }
        let mode = source
            .mode
            .as_deref()
            .map(|mode| serde_json::from_value::<Mode>(mode.into()));
        let Ok(mode) = mode.transpose() else {
            return self
                .report
                .missing
                .push(format!("the mode of {name} is not known here"));
        };
        // The registry reports READWRITE also if it has no mode.
        let mode = mode
            .filter(|mode| scope.is_some() || *mode != Mode::ReadWrite || self.state.mode(None).is_some());
        if mode != self.state.mode(scope) {
            self.add(Record::Mode(key(), mode));
        }
        if mode.is_some_and(|mode| mode != Mode::ReadWrite) {
            self.report.warnings.push(format!(
                "{name} has the mode {}, as in the source, and so takes no new schemas from producers",
                source.mode.as_deref().unwrap_or_default()
            ));
        }
    }
}

fn config_of(members: serde_json::Map<String, Value>) -> Result<Config, String> {
    let text = Value::Object(members).to_string();
    let change = Json::parse(&text).map_err(|error| error.to_string())?;
    Config::default()
        .changed(&change)
        .map_err(|_| format!("{text} is not valid here"))
}
