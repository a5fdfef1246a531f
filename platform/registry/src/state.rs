//! [`State`]: the result of all records in the topic. Every node reads the same records in the same order, so all
//! have the same state.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use klamm_protocol::CollectMap;
use serde::Serialize;

use crate::error::RegistryError;
use crate::model::{Guid, SchemaContent, Version};
use crate::record::{Config, DeletedSubject, HighestIds, Mode, Record};
use crate::subject::{self, DEFAULT_CONTEXT, GLOBAL_CONTEXT};
use crate::texts::SchemaTexts;

/// The memory of a version or a setting in all indexes, apart from its texts.
const ENTRY_BYTES: usize = 512;

/// References, metadata, rules and settings take about this many times the size of their JSON.
const TIMES_JSON: usize = 4;

/// A subject and a version's number.
pub(crate) type VersionKey = (Arc<str>, i32);

/// Which versions to include.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeletedFilter {
    /// Only existing ones.
    Present,
    /// All.
    WithDeleted,
    /// Only soft-deleted ones.
    OnlyDeleted,
}

impl DeletedFilter {
    /// The filter for the parameters `deleted` and `deletedOnly`.
    pub(crate) fn of(deleted: bool, only: bool) -> DeletedFilter {
        match (deleted, only) {
            (_, true) => DeletedFilter::OnlyDeleted,
            (true, false) => DeletedFilter::WithDeleted,
            (false, false) => DeletedFilter::Present,
        }
    }

    /// Whether the filter includes a version.
    pub(crate) fn includes(self, deleted: bool) -> bool {
        match self {
            DeletedFilter::Present => !deleted,
            DeletedFilter::WithDeleted => true,
            DeletedFilter::OnlyDeleted => deleted,
        }
    }
}

/// The entry of [`HighestIds`] that holds for all contexts. A restore writes it, as the old cluster may have begun contexts
/// after the backup.
const ALL_CONTEXTS: &str = "*";

/// The schemas of one context.
#[derive(Clone, Debug, Default)]
struct Context {
    /// The versions with each id.
    ids: BTreeMap<i32, Vec<VersionKey>>,
    /// The id of each schema.
    guids: BTreeMap<Guid, i32>,
    /// The highest id ever given.
    max_id: i32,
}

/// The whole state of a registry.
#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    /// The versions of each subject in the order of their numbers.
    subjects: BTreeMap<Arc<str>, Vec<Arc<Version>>>,
    contexts: BTreeMap<String, Context>,
    /// Contexts in use, except the default one.
    named_contexts: BTreeSet<String>,
    configs: BTreeMap<Option<String>, Config>,
    modes: BTreeMap<Option<String>, Mode>,
    /// The schemas, by context and id, that refer to a version.
    referenced_by: BTreeMap<VersionKey, BTreeSet<(String, i32)>>,
    texts: SchemaTexts,
    /// The approximate memory of everything but `texts`.
    entry_bytes: usize,
}

impl State {
    /// Applies the next record.
    ///
    /// # Errors
    /// Why the record is ignored. All nodes ignore it.
    pub(crate) fn apply(&mut self, record: Record) -> Result<(), String> {
        match record {
            Record::Schema(subject, version, Some(value)) => return self.put(&subject, version, *value),
            Record::Schema(subject, version, None) => self.forget(&subject, version),
            Record::Config(subject, value) => {
                put_or_remove(&mut self.configs, subject, value, &mut self.entry_bytes)
            }
            Record::Mode(subject, value) => {
                put_or_remove(&mut self.modes, subject, value, &mut self.entry_bytes)
            }
            Record::DeleteSubject(DeletedSubject { subject, version }) => {
                for known in self.subjects.get_mut(subject.as_str()).into_iter().flatten() {
                    if known.version <= version && !known.deleted {
                        Arc::make_mut(known).deleted = true;
                    }
                }
            }
            Record::ClearSubject(subject) => {
                let within = self.within(subject.as_deref());
                let deleted = within.iter().flat_map(|subject| {
                    let versions = self.versions(subject, DeletedFilter::OnlyDeleted);
                    versions.map(move |version| (Arc::clone(subject), version.version))
                });
                for (subject, version) in deleted.collect::<Vec<_>>() {
                    self.forget(&subject, version);
                }
            }
            Record::Context(context, true) => {
                self.named_contexts.insert(context);
            }
            Record::Context(context, false) => {
                self.named_contexts.remove(&context);
            }
            Record::Ids(HighestIds { ids }) => {
                for (context, id) in ids {
                    let context = self.contexts.entry(context).or_default();
                    context.max_id = context.max_id.max(id);
                }
            }
        }
        Ok(())
    }

    /// Its approximate memory.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.entry_bytes + self.texts.total_bytes()
    }

    /// Checks that a decision adds no entry to a state that has reached `capacity_bytes`. Deletions always pass.
    ///
    /// # Errors
    /// [`RegistryError::NotPermitted`], which names the setting.
    pub(crate) fn check_memory(
        &self,
        records: &[Record],
        capacity_bytes: usize,
    ) -> Result<(), RegistryError> {
        let adds_entry = |record: &Record| match record {
            Record::Schema(_, _, Some(version)) => !version.deleted,
            Record::Config(scope @ Some(_), Some(_)) => !self.configs.contains_key(scope),
            Record::Mode(scope @ Some(_), Some(_)) => !self.modes.contains_key(scope),
            _ => false,
        };
        if self.memory_bytes() < capacity_bytes || !records.iter().any(adds_entry) {
            return Ok(());
        }
        Err(RegistryError::NotPermitted(format!(
            "The schemas fill their {} MiB of the memory limit: delete some permanently, or raise {}",
            capacity_bytes >> 20,
            klamm_support::memory::SETTING
        )))
    }

    fn put(&mut self, subject: &str, number: i32, mut version: Version) -> Result<(), String> {
        let context = subject::context_of(subject);
        if let Some(known) = self.content(context, version.id)
            && known.schema != version.content.schema
        {
            return Err(format!(
                "version {number} of {subject}: its id {} belongs to another schema",
                version.id
            ));
        }
        self.forget(subject, number);
        let name = match self.subjects.get_key_value(subject) {
            Some((name, _)) => Arc::clone(name),
            None => subject.into(),
        };
        version.subject = Arc::clone(&name);
        version.version = number;
        version.content.schema = self.texts.add_version(&version.content.schema);
        self.entry_bytes += version_bytes(&version);
        let in_context = self.contexts.entry(context.to_owned()).or_default();
        in_context.max_id = in_context.max_id.max(version.id);
        in_context.guids.insert(version.guid, version.id);
        in_context
            .ids
            .entry(version.id)
            .or_default()
            .push((Arc::clone(&name), number));
        for target in references(subject, &version.content) {
            let schemas = self.referenced_by.entry(target).or_default();
            schemas.insert((context.to_owned(), version.id));
        }
        let versions = self.subjects.entry(name).or_default();
        let position = versions.partition_point(|known| known.version < number);
        versions.insert(position, Arc::new(version));
        Ok(())
    }

    fn forget(&mut self, subject: &str, number: i32) {
        let Some(versions) = self.subjects.get_mut(subject) else {
            return;
        };
        let Ok(position) = versions.binary_search_by_key(&number, |known| known.version) else {
            return;
        };
        let version = versions.remove(position);
        self.texts.remove_version(&version.content.schema);
        self.entry_bytes -= version_bytes(&version);
        if versions.is_empty() {
            self.subjects.remove(subject);
        }
        let context = subject::context_of(subject);
        let Some(in_context) = self.contexts.get_mut(context) else {
            return;
        };
        if let Some(versions) = in_context.ids.get_mut(&version.id) {
            versions.retain(|(known, version)| (&**known, *version) != (subject, number));
            if !versions.is_empty() {
                return;
            }
        }
        in_context.ids.remove(&version.id);
        in_context.guids.remove(&version.guid);
        for target in references(subject, &version.content) {
            if let Some(schemas) = self.referenced_by.get_mut(&target) {
                schemas.remove(&(context.to_owned(), version.id));
                if schemas.is_empty() {
                    self.referenced_by.remove(&target);
                }
            }
        }
    }

    /// The versions of a subject.
    pub(crate) fn versions(
        &self,
        subject: &str,
        filter: DeletedFilter,
    ) -> impl DoubleEndedIterator<Item = &Arc<Version>> {
        let versions = self.subjects.get(subject).map(Vec::as_slice).unwrap_or_default();
        versions
            .iter()
            .filter(move |version| filter.includes(version.deleted))
    }

    /// A version of a subject; -1 is the latest that is not deleted.
    pub(crate) fn version(&self, subject: &str, number: i32, filter: DeletedFilter) -> Option<&Arc<Version>> {
        if number < 0 {
            return self.versions(subject, DeletedFilter::Present).next_back();
        }
        let versions = self.subjects.get(subject)?;
        let position = versions
            .binary_search_by_key(&number, |known| known.version)
            .ok()?;
        Some(&versions[position]).filter(|version| filter.includes(version.deleted))
    }

    /// The same; if no context is named, in any context with such a subject.
    pub(crate) fn version_anywhere(
        &self,
        subject: &str,
        number: i32,
        filter: DeletedFilter,
    ) -> Option<&Arc<Version>> {
        self.scopes_of(subject)
            .find_map(|subject| self.version(&subject, number, filter))
    }

    /// The subject itself; for one of the default context, also those with the same name in all others.
    pub(crate) fn scopes_of(&self, subject: &str) -> impl Iterator<Item = String> {
        let (context, name) = subject::split(subject);
        let others = (context == DEFAULT_CONTEXT).then_some(&self.named_contexts);
        let others = others.into_iter().flatten();
        let others = others.map(move |context| subject::join(context, name));
        std::iter::once(subject.to_owned()).chain(others)
    }

    /// Whether a subject, or any subject of a context, has such versions.
    pub(crate) fn has(&self, subject: &str, filter: DeletedFilter) -> bool {
        if subject::split(subject).1.is_empty() && !self.subjects.contains_key(subject) {
            let within = self.within(Some(subject));
            return within.iter().any(|subject| self.has_versions(subject, filter));
        }
        self.has_versions(subject, filter)
    }

    fn has_versions(&self, subject: &str, filter: DeletedFilter) -> bool {
        self.versions(subject, filter).next().is_some()
    }

    /// One subject, all subjects of a context, or all.
    pub(crate) fn within(&self, scope: Option<&str>) -> Vec<Arc<str>> {
        let subjects = self.subjects.keys();
        let Some(scope) = scope else {
            return subjects
                .filter(|subject| subject::context_of(subject) == DEFAULT_CONTEXT)
                .cloned()
                .collect();
        };
        match subject::split(scope) {
            (GLOBAL_CONTEXT, "") => subjects.cloned().collect(),
            (context, "") => {
                let inside = subjects.filter(|subject| subject::context_of(subject) == context);
                inside.cloned().collect()
            }
            _ => subjects.filter(|subject| ***subject == *scope).cloned().collect(),
        }
    }

    /// Subjects with a prefix; a leading `:*:` means every context.
    pub(crate) fn with_prefix(&self, prefix: &str) -> Vec<&Arc<str>> {
        if let Some(name) = prefix.strip_prefix(subject::ANY_CONTEXT) {
            let all = self.subjects.keys();
            return all
                .filter(|subject| subject::split(subject).1.starts_with(name))
                .collect();
        }
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let from = self.subjects.range::<str, _>(from);
        from.map(|(subject, _)| subject)
            .take_while(|subject| subject.starts_with(prefix))
            .collect()
    }

    /// The schema with this id.
    pub(crate) fn content(&self, context: &str, id: i32) -> Option<&SchemaContent> {
        let (subject, version) = self.contexts.get(context)?.ids.get(&id)?.first()?;
        Some(
            &self
                .version(subject, *version, DeletedFilter::WithDeleted)?
                .content,
        )
    }

    /// The id of a schema.
    pub(crate) fn id_of(&self, context: &str, guid: Guid) -> Option<i32> {
        self.contexts.get(context)?.guids.get(&guid).copied()
    }

    /// The versions with this id.
    pub(crate) fn versions_of(&self, context: &str, id: i32) -> impl Iterator<Item = &Arc<Version>> {
        let versions = self
            .contexts
            .get(context)
            .and_then(|context| context.ids.get(&id));
        let versions = versions.into_iter().flatten();
        versions.filter_map(|(subject, version)| self.version(subject, *version, DeletedFilter::WithDeleted))
    }

    /// The context to look up an id in: that of the subject, or the first in which a subject of this name has the id.
    pub(crate) fn context_with(&self, id: i32, subject: Option<&str>) -> Option<String> {
        let subject = subject.unwrap_or_default();
        let (context, name) = subject::split(subject);
        let has = |context: &str| self.versions_of(context, id).next().is_some();
        if context == DEFAULT_CONTEXT && !name.is_empty() {
            let of_name = |scope: &String| {
                self.versions_of(subject::context_of(scope), id)
                    .any(|version| *version.subject == **scope)
            };
            if let Some(scope) = self.scopes_of(subject).find(of_name) {
                return Some(subject::context_of(&scope).to_owned());
            }
        }
        has(context).then(|| context.to_owned())
    }

    /// The highest id ever given in a context.
    pub(crate) fn max_id(&self, context: &str) -> i32 {
        let of = |name: &str| self.contexts.get(name).map_or(0, |context| context.max_id);
        of(context).max(of(ALL_CONTEXTS))
    }

    /// The highest ids of all contexts.
    pub(crate) fn ids(&self) -> HighestIds {
        let ids = self.contexts.iter();
        let ids = ids.map(|(name, context)| (name.clone(), context.max_id));
        HighestIds {
            ids: ids.collect_map(),
        }
    }

    /// Names of all contexts.
    pub(crate) fn contexts(&self) -> impl Iterator<Item = &str> {
        std::iter::once(DEFAULT_CONTEXT).chain(self.named_contexts.iter().map(String::as_str))
    }

    /// The schemas, by context and id, that refer to a version; soft-deleted ones only with that filter.
    pub(crate) fn referenced_by(
        &self,
        subject: &str,
        version: i32,
        filter: DeletedFilter,
    ) -> Vec<(String, i32)> {
        let schemas = self.referenced_by.get(&(Arc::from(subject), version));
        let schemas = schemas.into_iter().flatten();
        let is_meant = |(context, id): &&(String, i32)| {
            self.versions_of(context, *id)
                .any(|version| filter.includes(version.deleted))
        };
        schemas.filter(is_meant).cloned().collect()
    }

    /// Resolves an alias. Returns any other subject unchanged.
    pub(crate) fn resolve_alias(&self, raw: &str) -> String {
        let subject = subject::normalise(raw);
        match self.config(Some(&subject)).and_then(Config::alias) {
            Some(alias) => subject::resolve_reference(&subject, alias),
            None => subject,
        }
    }

    /// The aliases that begin with a prefix, by the subjects that they stand for.
    pub(crate) fn aliases(&self, prefix: &str) -> BTreeMap<String, Vec<&str>> {
        let begins = |alias: &str| match prefix.strip_prefix(subject::ANY_CONTEXT) {
            Some(name) => subject::split(alias).1.starts_with(name),
            None => {
                let ((context, name), own) = (subject::split(prefix), subject::split(alias));
                own.0 == context && own.1.starts_with(name)
            }
        };
        let mut aliases: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for (alias, config) in &self.configs {
            if let (Some(alias), Some(target)) = (alias, config.alias())
                && begins(alias)
            {
                aliases
                    .entry(subject::resolve_reference(alias, target))
                    .or_default()
                    .push(alias);
            }
        }
        aliases
    }

    /// The configuration of exactly this subject or context, or of all.
    pub(crate) fn config(&self, scope: Option<&str>) -> Option<&Config> {
        self.configs.get(&scope.map(str::to_owned))
    }

    /// The mode of exactly this subject or context, or of all.
    pub(crate) fn mode(&self, scope: Option<&str>) -> Option<Mode> {
        self.modes.get(&scope.map(str::to_owned)).copied()
    }

    /// Subjects with a mode of their own inside a scope.
    pub(crate) fn modes_within(&self, scope: Option<&str>) -> Vec<String> {
        let context = scope.map_or(DEFAULT_CONTEXT, subject::context_of);
        let modes = self.modes.keys().flatten();
        modes
            .filter(|name| context == GLOBAL_CONTEXT || subject::context_of(name) == context)
            .cloned()
            .collect()
    }

    /// The effective configuration of a subject: its own, completed by that of its context or the global one.
    pub(crate) fn config_for(&self, subject: Option<&str>) -> Config {
        let mut found = Config::default();
        let inherited = outer_scopes(subject).find_map(|scope| self.config(scope.as_deref()));
        for config in [inherited, subject.and_then(|_| self.config(subject))] {
            found.0.extend(config.cloned().unwrap_or_default().0);
        }
        let default = || crate::config::DEFAULT_LEVEL.into();
        found
            .0
            .entry(crate::config::LEVEL.to_owned())
            .or_insert_with(default);
        found
    }

    /// The effective mode of a subject.
    pub(crate) fn mode_for(&self, subject: Option<&str>) -> Mode {
        let own = subject.and_then(|_| self.mode(subject));
        own.or_else(|| outer_scopes(subject).find_map(|scope| self.mode(scope.as_deref())))
            .unwrap_or(Mode::ReadWrite)
    }
}

/// The scopes from which a subject inherits: its context, or the global settings of the default one, then the global
/// context.
fn outer_scopes(subject: Option<&str>) -> impl Iterator<Item = Option<String>> {
    let context = subject.map_or(DEFAULT_CONTEXT, subject::context_of);
    let own = (context != DEFAULT_CONTEXT).then(|| subject::join(context, ""));
    let global = Some(subject::join(GLOBAL_CONTEXT, ""));
    [own, global].into_iter()
}

/// The versions that a schema refers to.
fn references(subject: &str, content: &SchemaContent) -> Vec<VersionKey> {
    let references = content.references.iter();
    let target = |reference: &crate::model::Reference| {
        let target = subject::resolve_reference(subject, &reference.subject);
        (Arc::from(target), reference.version)
    };
    references.map(target).collect()
}

/// The memory of a version without its schema's text.
fn version_bytes(version: &Version) -> usize {
    let content = &version.content;
    entry_bytes(&(
        &*version.subject,
        &content.references,
        &content.metadata,
        &content.rule_set,
    ))
}

fn entry_bytes(entry: &impl Serialize) -> usize {
    ENTRY_BYTES + TIMES_JSON * serde_json::to_vec(entry).map_or(0, |json| json.len())
}

/// Changes a setting, and keeps `total_bytes` in step.
fn put_or_remove<K: Ord + Serialize, V: Serialize>(
    map: &mut BTreeMap<K, V>,
    key: K,
    value: Option<V>,
    total_bytes: &mut usize,
) {
    let bytes_of = |value: &V| entry_bytes(&(&key, value));
    *total_bytes += value.as_ref().map_or(0, bytes_of);
    *total_bytes -= map.get(&key).map_or(0, bytes_of);
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(subject: &str, version: i32, id: i32, schema: &str) -> Record {
        let content = SchemaContent {
            schema: schema.into(),
            ..Default::default()
        };
        let value = Version {
            subject: subject.into(),
            version,
            id,
            guid: content.guid(),
            content,
            deleted: false,
        };
        Record::Schema(subject.into(), version, Some(Box::new(value)))
    }

    fn state(records: impl IntoIterator<Item = Record>) -> State {
        let mut state = State::default();
        for record in records {
            state.apply(record).unwrap();
        }
        state
    }

    fn numbers(state: &State, subject: &str, filter: DeletedFilter) -> Vec<i32> {
        state
            .versions(subject, filter)
            .map(|version| version.version)
            .collect()
    }

    #[test]
    fn subjects_contexts_and_ids_share_one_text_until_the_last_is_deleted() {
        let text = "x".repeat(80_000);
        let subjects = [("a", 1), ("b", 1), ("c", 2), (":.other:a", 1)];
        let mut state = state(subjects.map(|(subject, id)| version(subject, 1, id, &text)));
        let first = Arc::clone(&state.content(".", 1).unwrap().schema);
        for (subject, _) in subjects {
            let stored = state.version(subject, 1, DeletedFilter::Present).unwrap();
            assert!(Arc::ptr_eq(&stored.content.schema, &first));
            assert!((80_000..84_000).contains(&state.memory_bytes()));
            state.apply(Record::Schema(subject.into(), 1, None)).unwrap();
        }
        assert_eq!((state.memory_bytes(), Arc::strong_count(&first)), (0, 1));
    }

    #[test]
    fn a_full_registry_refuses_new_entries_and_allows_deletions() {
        let mode = |subject: &str| Record::Mode(Some(subject.into()), Some(Mode::ReadWrite));
        let mut state = state([version("a", 1, 1, &"x".repeat(2_000)), mode("a")]);
        let passes = |state: &State, record| state.check_memory(&[record], 2_000).is_ok();
        assert!(!passes(&state, version("b", 1, 2, "y")) && !passes(&state, mode("b")));
        let deletion = Record::Schema("a".into(), 1, None);
        assert!(passes(&state, mode("a")) && passes(&state, deletion.clone()));
        state.apply(deletion).unwrap();
        assert!(passes(&state, version("b", 1, 2, "y")));
    }

    #[test]
    fn a_deleted_subject_is_there_for_those_that_ask_for_it() {
        let deleted = DeletedSubject {
            subject: "a".into(),
            version: 2,
        };
        let mut state = state([
            version("a", 1, 1, "x"),
            version("a", 2, 2, "y"),
            Record::DeleteSubject(deleted),
            version("a", 3, 3, "z"),
        ]);
        assert_eq!(numbers(&state, "a", DeletedFilter::Present), [3]);
        assert_eq!(numbers(&state, "a", DeletedFilter::OnlyDeleted), [1, 2]);
        assert!(
            state.content(".", 1).is_some(),
            "records with its id can still be read"
        );
        state.apply(Record::Schema("a".into(), 1, None)).unwrap();
        assert!(state.content(".", 1).is_none());
        assert_eq!(state.max_id("."), 3);
    }

    #[test]
    fn an_id_is_never_given_to_another_schema_even_when_nothing_is_left_of_its_own() {
        let mut state = state([version("a", 1, 7, "x"), Record::Schema("a".into(), 1, None)]);
        assert_eq!(state.max_id("."), 7);
        let after_compaction = self::state([Record::Ids(state.ids())]);
        assert_eq!(after_compaction.max_id("."), 7);
        state.apply(version("a", 1, 8, "x")).unwrap();
        assert!(state.apply(version("b", 1, 8, "y")).is_err());
        assert!(!state.has("b", DeletedFilter::WithDeleted));
    }

    #[test]
    fn what_a_subject_does_not_set_comes_from_its_context_and_from_all() {
        let config = |level: &str| Some(Config([(crate::config::LEVEL.to_owned(), level.into())].into()));
        let level = |state: &State, subject: &str| {
            state.config_for(Some(subject)).0[crate::config::LEVEL]
                .as_str()
                .unwrap()
                .to_owned()
        };
        let mut state = state([
            Record::Config(None, config("FULL")),
            Record::Config(Some(":.x:".into()), config("NONE")),
            Record::Mode(Some("a".into()), Some(Mode::ReadOnly)),
        ]);
        assert_eq!(level(&state, "a"), "FULL");
        assert_eq!(level(&state, ":.x:a"), "NONE");
        assert_eq!(level(&state, ":.y:a"), "BACKWARD");
        state
            .apply(Record::Config(Some(":.__GLOBAL:".into()), config("FORWARD")))
            .unwrap();
        assert_eq!(level(&state, ":.y:a"), "FORWARD");
        assert_eq!(state.mode_for(Some("a")), Mode::ReadOnly);
        assert_eq!(state.mode_for(Some("b")), Mode::ReadWrite);
    }
}
