//! Finds the topics that `--topic` and `--exclude-topic` select, each in the newest backup that has it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_cli::{Failure, iso};
use klamm_consensus::MIRROR_SOURCE;
use klamm_consensus::record::TopicCreated;
use klamm_mirror_decisions::{SelectionWarning, TopicSelection};
use klamm_mirror_shell::copy::warnings::listed;
use klamm_protocol::Uuid;
use klamm_restore::{Backup, Store};
use klamm_storage::backup::BackupName;

use super::to_failure;
use crate::commands::restore::arguments::Restore;
use crate::commands::restore::backups;
use crate::commands::restore::backups::BackupSelector;
use crate::commands::restore::required_settings::own_setting;

/// A backup that is ready to be read, and the names of the topics that come from it.
pub(crate) struct ChosenBackup {
    pub backup: Backup,
    pub topics: BTreeSet<String>,
}

/// The selected topics of a bucket.
pub(crate) struct FoundTopics {
    selection: TopicSelection,
    backups: Vec<ChosenBackup>,
    /// For each name, the topics that have had it, each with the line that offers its last backup. A producer that still runs
    /// creates a deleted topic again.
    namesakes: BTreeMap<String, Vec<(Uuid, String)>>,
}

fn refused<T>(reason: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Message(reason.into()))
}

/// Searches `all` backups at `url`. Fails if a pattern of `--topic` matches nothing.
pub(crate) fn find(
    arguments: &Restore,
    (store, url): (&Arc<Store>, &str),
    all: &[BackupName],
) -> Result<FoundTopics, Failure> {
    let selection = TopicSelection::new(&arguments.topic, &arguments.excluded_topics);
    let selection = selection.or_else(|error| refused(error.to_string()))?;
    let has_only_names = selection.included().all(|pattern| selection.names(pattern));
    let is_internal = |name: &str| name.starts_with("__");
    if selection
        .included()
        .chain(arguments.new_name.as_deref())
        .any(is_internal)
    {
        return refused("an internal topic is restored only with its whole cluster");
    }
    let selector = BackupSelector {
        name: arguments.backup.as_deref(),
        at_ms: arguments.at_ms,
    };
    let mut found = FoundTopics {
        selection,
        backups: Vec::new(),
        namesakes: BTreeMap::new(),
    };
    let mut seen = BTreeSet::new();
    for name in backups::choose(all, selector, url).map_err(Failure::Message)? {
        match Backup::open_in(store, name) {
            Ok(backup) => found.add(backup, selector.at_ms.is_some(), &mut seen),
            Err(error) if store.has_given_up() => return Err(to_failure(error)),
            // A running cluster also deletes its old backups.
            Err(error) => eprintln!("Looking in the other backups, as {error}"),
        }
        if selector.at_ms.is_some()
            && has_only_names
            && found.selection.included().all(|name| seen.contains(name))
        {
            break;
        }
    }
    let mut unmatched = Vec::new();
    for warning in found.selection.warnings(&Vec::from_iter(seen)) {
        match warning {
            SelectionWarning::IncludesNothing { pattern } if found.selection.names(&pattern) => {
                unmatched.push(format!("no backup has a topic {pattern}"));
            }
            SelectionWarning::IncludesNothing { .. } => unmatched.push(format!("{warning} in any backup")),
            _ => eprintln!("klamm: {warning}"),
        }
    }
    match unmatched.is_empty() {
        true => Ok(found),
        false => refused(unmatched.join("\n")),
    }
}

impl FoundTopics {
    /// Takes the next older backup. With `is_timed`, the user has chosen among the topics of one name.
    fn add(&mut self, backup: Backup, is_timed: bool, seen: &mut BTreeSet<String>) {
        let mut topics = BTreeSet::new();
        // Programs keep their state in the topics that begin with an underscore.
        let is_visible =
            |topic: &&TopicCreated| !topic.name.starts_with('_') || self.selection.names(&topic.name);
        for topic in backup.topics.iter().filter(is_visible) {
            let name = topic.name.to_string();
            let is_selected = match seen.insert(name.clone()) {
                true => self.selection.selects(&name),
                false => !is_timed && self.namesakes.contains_key(&name),
            };
            if !is_selected {
                continue;
            }
            let namesakes = self.namesakes.entry(name.clone()).or_default();
            topics.extend(namesakes.is_empty().then_some(name));
            if namesakes.iter().all(|(id, _)| *id != topic.topic_id) {
                let logs = backup.logs_of(topic).unwrap_or_default();
                let offsets: i64 = logs.iter().map(|log| log.end - log.start).sum();
                let (time, id) = (iso(backup.name.cut_ms), topic.topic_id);
                namesakes.push((
                    id,
                    format!(
                        "\n--backup {} ({time}: {offsets} offsets, topic id {id})",
                        backup.name
                    ),
                ));
            }
        }
        self.backups
            .extend((!topics.is_empty()).then_some(ChosenBackup { backup, topics }));
    }

    /// Leaves out the topics that a pattern matches and that the running cluster has, and prepares the backups of the others.
    pub(crate) fn choose(
        mut self,
        arguments: &Restore,
        exists: impl Fn(&str) -> bool,
    ) -> Result<Vec<ChosenBackup>, Failure> {
        if arguments.new_name.is_some() && self.namesakes.len() > 1 {
            let line = listed(
                "--as takes one topic, and these are selected",
                self.namesakes.into_keys(),
            );
            return refused(line.unwrap_or_default());
        }
        let is_skipped =
            |name: &String| arguments.new_name.is_none() && !self.selection.names(name) && exists(name);
        let skipped = self
            .namesakes
            .extract_if(.., |name, _| is_skipped(name))
            .map(|(name, _)| name);
        if let Some(line) = listed("these topics exist, and stay as they are", skipped) {
            eprintln!("klamm: {line}");
        }
        let mut refusals = Vec::new();
        for (name, namesakes) in &self.namesakes {
            let new_name = arguments.new_name.as_ref().unwrap_or(name);
            if namesakes.len() > 1 {
                let lines: String = namesakes.iter().map(|(_, line)| &**line).collect();
                refusals.push(format!(
                    "{name} was deleted and created again. Choose one of these topics by its last backup:{lines}"
                ));
            } else if exists(new_name) {
                refusals.push(format!(
                    "the topic {new_name} already exists: --as gives the restored one another name"
                ));
            }
        }
        refusals.extend(
            self.namesakes
                .is_empty()
                .then(|| "no topic is left to restore".to_owned()),
        );
        if !refusals.is_empty() {
            return refused(refusals.join("\n"));
        }
        let mut chosen = Vec::new();
        for ChosenBackup { backup, mut topics } in self.backups {
            topics.retain(|name| self.namesakes.contains_key(name));
            if !topics.is_empty() {
                let backup = prepare(arguments, backup, &topics)?;
                chosen.push(ChosenBackup { backup, topics });
            }
        }
        Ok(chosen)
    }
}

fn prepare(arguments: &Restore, backup: Backup, topics: &BTreeSet<String>) -> Result<Backup, Failure> {
    let mut backup = backup.read_decisions().map_err(to_failure)?;
    backup.limit_to(topics.iter().map(String::as_str));
    // The backup of a standby has mirrors. No other cluster will end the transactions that are open in their copies.
    let chosen = backup.topics.iter().filter(|topic| topics.contains(&*topic.name));
    for topic in Vec::from_iter(
        chosen
            .filter(|topic| own_setting(topic, MIRROR_SOURCE).is_some())
            .map(|topic| topic.topic_id),
    ) {
        backup.override_setting(topic, MIRROR_SOURCE, "");
    }
    match arguments.run_connectors {
        true => Ok(backup),
        false => backup.pause_connectors().map_err(to_failure),
    }
}
