//! Manages the mirror topics: creates a mirror for each topic of the other cluster, gives it the settings
//! that the topic has there, and opens mirrors for producers.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use klamm_client::admin::{ConfigChange, ConfigEntry, ConfigResource, MIRROR_SOURCE, NewTopic, TimeSpec};
use klamm_client::{Admin, Error, Metadata, TopicMetadata};
use klamm_mirror_decisions::{Comparison, LastBatch, MirrorTopic, PARTITION_BYTES, TopicSelection, compare};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::standby::{REWINDING, SETTLED, SOURCE_DELETED};
use klamm_protocol::{ErrorCode, Str, Uuid};
use serde_json::{Value, json};

use super::connections::Connections;
use super::output::inform;
use super::reader::{offsets, partitions_of};
use super::settings;
use super::state::{MirrorState, opened_key, own_retention_key, settings_key};

/// The most topics in one CreateTopics request.
const CREATED_AT_ONCE: usize = 50;

/// Topics in which a cluster keeps its own state, although its metadata does not call them internal.
const OWN_PREFIXES: [&str; 4] = [
    "__klamm_",
    "__remote_log_metadata",
    "__amazon_msk_canary",
    "__strimzi",
];

/// A topic's result from DescribeConfigs.
type DescribeConfigsResult = Result<Vec<ConfigEntry>, Error>;

/// The mirrors, by name.
pub type Mirrors = BTreeMap<Str, MirrorTopic>;

/// The mirrors of one cluster.
pub struct Topics {
    /// The cluster that is copied from.
    pub source: Admin,
    /// The cluster that has the mirrors.
    pub destination: Admin,
    selection: TopicSelection,
    /// Whether the mirrors are about to be opened.
    is_switch: bool,
    /// Whether a topic with records may become a mirror.
    pub adopts_prefixes: bool,
    /// Whether the destination is a standby.
    pub is_linked: bool,
    /// Whether changes are only validated. A mirror that would be created then has the id zero.
    pub is_dry_run: bool,
    /// Whether all chosen mirrors keep their own retention, and not only those with that entry in the state.
    pub keeps_retention: bool,
    /// The mirrors, as they were last found.
    pub mirrors: Mirrors,
    /// A hash of the ids, partitions and settings of the source's topics, as they were last read.
    pub source_digest: Option<u64>,
    /// The ids of topics here that have had records, and of those that have been mirrors.
    with_records: BTreeSet<Uuid>,
    once_mirrors: BTreeSet<Uuid>,
    /// The mirrors that `klamm mirror` copies back to the other cluster, each with the id of that copy.
    copies_back: BTreeMap<Uuid, Uuid>,
    /// The settings that this cluster has refused, by mirror, name and value, each with the reason.
    refused: BTreeMap<(Uuid, Str, Str), String>,
}

/// What keeps the mirrors from being like their sources.
#[derive(Default)]
pub struct TopicFindings {
    /// Why each of these topics is not mirrored.
    pub missing: BTreeMap<Str, String>,
    /// Those of them that are ordinary topics here: they were opened for producers, or created independently.
    pub ordinary: BTreeSet<Str>,
    /// Those whose sources were deleted and created again.
    pub replaced: BTreeMap<Str, ReplacedMirror>,
    /// Lines about retention and deleted topics, which block nothing.
    pub warnings: BTreeSet<String>,
    /// A line for each setting that the destination does not accept.
    pub refused_settings: BTreeSet<String>,
    /// The topics that are tiered only in the other cluster.
    pub untiered: Vec<String>,
    /// The mirrors with fewer replicas than their sources, although there are brokers for more.
    pub less_replicated: Vec<String>,
    /// The topics of programs that no mirror copies, as their names begin with two underscores.
    pub left_out: Vec<String>,
}

/// A mirror whose source has given its name to another topic.
pub struct ReplacedMirror {
    /// The mirror's own id.
    pub id: Uuid,
    /// The id of that other topic.
    pub successor: Uuid,
    /// Tiered records cannot be set aside.
    pub is_tiered: bool,
}

/// A topic of the other cluster.
struct SourceTopic {
    name: Str,
    /// The value of [`MIRROR_SOURCE`] in its mirror.
    mark: Str,
    metadata: TopicMetadata,
    described: Vec<ConfigEntry>,
}

impl SourceTopic {
    /// # Errors
    /// Why the topic cannot be followed now. A switch must not pass over it.
    fn read(
        cluster: &str,
        name: &Str,
        topic: &TopicMetadata,
        described: Option<DescribeConfigsResult>,
    ) -> Result<SourceTopic, String> {
        let what = || format!("topic {name} in the other cluster");
        Error::check(what, topic.error, None).map_err(in_words)?;
        let described =
            described.ok_or_else(|| format!("{}: its settings are missing in the response", what()))?;
        Ok(SourceTopic {
            name: name.clone(),
            mark: format!("{cluster}/{}", topic.id).into(),
            metadata: topic.clone(),
            described: described.map_err(in_words)?,
        })
    }

    fn partitions(&self) -> i32 {
        i32::try_from(self.metadata.partitions.len()).unwrap_or(i32::MAX)
    }

    /// Whether it has taken the name of the topic with this mark. Kafka before 2.8 has no ids, and an upgrade adds them.
    fn replaces(&self, mark: &str) -> bool {
        let both = mark.rsplit_once('/').zip(self.mark.rsplit_once('/'));
        both.is_some_and(|((old_cluster, old), (cluster, new))| {
            let is_known = |id: &str| id.parse::<Uuid>().is_ok_and(|id| id != Uuid::ZERO);
            old_cluster == cluster && old != new && is_known(old) && is_known(new)
        })
    }

    /// Whether it is itself a mirror of the topic with this id.
    fn is_mirror_of(&self, id: Uuid) -> bool {
        let source = mark(&self.described).and_then(|mark| mark.rsplit_once('/'));
        source.is_some_and(|(_, source_id)| source_id.parse().ok() == Some(id))
    }

    /// Notes what a mirror does not get from its source, and will lack once it takes its place.
    fn note_differences(
        &self,
        mirror_replicas: Option<usize>,
        is_mirror_tiered: bool,
        brokers: usize,
        findings: &mut TopicFindings,
    ) {
        if is_tiered(&self.described) && !is_mirror_tiered {
            findings.untiered.push(self.name.to_string());
        }
        if mirror_replicas.is_some() && mirror_replicas < replicas(&self.metadata).min(Some(brokers)) {
            findings.less_replicated.push(self.name.to_string());
        }
    }

    fn new_mirror(&self, has_setting: impl Fn(&str) -> bool) -> NewTopic {
        let configs = settings::own(&self.described)
            .into_iter()
            .filter(|(setting, _)| has_setting(setting));
        NewTopic {
            name: self.name.clone(),
            partitions: Some(self.partitions()),
            configs: configs.chain([(MIRROR_SOURCE, self.mark.clone())]).collect(),
            ..NewTopic::default()
        }
    }
}

impl Topics {
    /// Has no mirrors yet. `is_switch` says whether they are about to be opened.
    pub fn new(source: Admin, destination: Admin, selection: TopicSelection, is_switch: bool) -> Topics {
        Topics {
            source,
            destination,
            selection,
            is_switch,
            adopts_prefixes: false,
            is_linked: false,
            is_dry_run: false,
            keeps_retention: false,
            mirrors: BTreeMap::new(),
            source_digest: None,
            with_records: BTreeSet::new(),
            once_mirrors: BTreeSet::new(),
            copies_back: BTreeMap::new(),
            refused: BTreeMap::new(),
        }
    }

    /// Whether the user has asked for all topics, apart from excluded ones.
    pub(crate) fn wants_all(&self) -> bool {
        self.selection.included().next().is_none()
    }

    /// The topics that the user has chosen.
    pub fn selection(&self) -> &TopicSelection {
        &self.selection
    }

    /// The partitions that the sources of the mirrors have.
    pub fn partitions(&self) -> Vec<TopicPartition> {
        let there = self.source.cluster().metadata();
        let topics = self
            .mirrors
            .keys()
            .filter_map(|name| there.topics.get_key_value(name));
        topics
            .flat_map(|(name, topic)| partitions_of(name, topic))
            .collect()
    }

    /// Whether the mirror with this id follows neither the retention nor the deletions of its source.
    pub fn has_own_retention(&self, id: Uuid, state: &MirrorState) -> bool {
        self.keeps_retention || !self.is_linked && state.get::<bool>(&own_retention_key(id)).is_some()
    }

    /// Forgets a mirror that the link may have emptied. If it could not be deleted, it can become a mirror again.
    pub(crate) fn forget_mirror(&mut self, id: Uuid) {
        self.mirrors.retain(|_, mirror| mirror.id != id);
        self.once_mirrors.remove(&id);
        self.with_records.remove(&id);
    }

    /// Finds the topics of the other cluster, creates missing mirrors and partitions, and copies changed settings.
    ///
    /// # Errors
    /// If one of the clusters does not respond.
    pub async fn follow(&mut self, state: &MirrorState) -> Result<TopicFindings, Error> {
        let mut findings = TopicFindings::default();
        let there = self.source.cluster().refresh(None, false).await?;
        let originals = self.originals(&there, &mut findings).await?;
        self.source_digest = Some(digest_of(&originals));
        let mut here = self.destination.cluster().refresh(None, false).await?;
        let new = Vec::from_iter(
            originals
                .iter()
                .filter(|original| !here.topics.contains_key(&original.name)),
        );
        if !new.is_empty() {
            self.create(&new, &mut findings).await?;
            here = self.destination.cluster().refresh(None, false).await?;
        }
        let chosen = here.topics.keys().filter(|name| self.selection.selects(name));
        let mut present = self.destination.topic_configs(chosen).await?;
        if self.is_linked {
            self.follow_unset(&originals, &here, &mut present, state).await?;
        }
        let defaults = match self.is_dry_run {
            true => broker_settings(&self.destination, &here).await,
            false => Vec::new(),
        };
        let default_replicas = settings::effective(&defaults, "default.replication.factor");
        let default_replicas = default_replicas.and_then(|factor| factor.parse().ok());
        let default_retention = settings::default_retention(&defaults);
        self.mirrors.clear();
        for original in &originals {
            let name = &original.name;
            let followed = match (here.topics.get(name), present.remove(name)) {
                (Some(topic), Some(Ok(described))) => {
                    original.note_differences(
                        replicas(topic),
                        is_tiered(&described),
                        here.brokers.len(),
                        &mut findings,
                    );
                    self.follow_one(original, topic, &described, state, &mut findings)
                        .await
                }
                (_, Some(Err(error))) => Err(in_words(error)),
                (None, _) if self.is_dry_run && !findings.missing.contains_key(name) => {
                    original.note_differences(default_replicas, false, here.brokers.len(), &mut findings);
                    if self.keeps_retention {
                        let shorter =
                            settings::shorter_retention(name, &original.described, &default_retention);
                        findings.refused_settings.extend(shorter);
                    }
                    Ok(settings::mirror_topic(
                        Uuid::ZERO,
                        original.metadata.id,
                        &original.described,
                    ))
                }
                _ => Err(format!("the mirror of topic {name} does not exist yet")),
            };
            match followed {
                Ok(mirror) => _ = self.mirrors.insert(name.clone(), mirror),
                Err(why) => _ = findings.missing.entry(name.clone()).or_insert(why),
            }
        }
        let cluster = there.cluster_id.as_deref().unwrap_or_default();
        for (name, described) in present
            .iter()
            .filter(|(name, _)| !there.topics.contains_key(*name))
        {
            let described = described.as_deref().unwrap_or_default();
            if mark(described).and_then(|source| source.split('/').next()) == Some(cluster) {
                let noted = self.note_deletion(name, described, true).await;
                findings.warnings.extend(noted.err().map(in_words));
                let advice = match self.is_linked {
                    true => format!(
                        "Its mirror stays for a week, or until a switch or a failover sets it aside: `klamm mirror --from STANDBY \
                         --topic {name} --switch` at the primary copies it back, `klamm topic delete {name} --execute` deletes it"
                    ),
                    false => format!(
                        "Its mirror keeps the records: `klamm topic delete {name} --execute` deletes it, `klamm mirror --switch \
                         --topic {name}` opens it"
                    ),
                };
                (findings.warnings)
                    .insert(format!("topic {name} was deleted in the other cluster. {advice}"));
            }
        }
        Ok(findings)
    }

    /// Takes back the settings that were unset in the source, and updates `present`. Notes which ones the source has now.
    async fn follow_unset(
        &self,
        originals: &[SourceTopic],
        here: &Metadata,
        present: &mut BTreeMap<Str, DescribeConfigsResult>,
        state: &MirrorState,
    ) -> Result<(), Error> {
        let defaults = settings::inherited_values(present.values().flatten());
        let mut notes = Vec::new();
        for original in originals {
            let name = &original.name;
            let is_mirror =
                matches!(present.get(name), Some(Ok(described)) if mark(described) == Some(&original.mark));
            let Some(topic) = here.topics.get(name).filter(|_| is_mirror) else {
                continue;
            };
            let copied = state.get(&settings_key(topic.id)).unwrap_or_default();
            let changes = settings::plan_unset(&original.described, &copied, &defaults);
            if !changes.is_empty() {
                // After a refusal the note stays, as the change may be valid once the other settings have followed.
                if self
                    .try_settings(&ConfigResource::Topic(name.clone()), &changes)
                    .await?
                    .is_some()
                {
                    continue;
                }
                present.extend(self.destination.topic_configs(std::iter::once(name)).await?);
            }
            let names = Vec::from_iter(settings::own(&original.described).keys().map(Str::to_string));
            notes.push((settings_key(topic.id), (!names.is_empty()).then(|| json!(names))));
        }
        state.write(notes).await;
        Ok(())
    }

    /// Tells the brokers of a standby whether the source of a mirror is gone. They leave retention to the link otherwise.
    async fn note_deletion(
        &self,
        name: &Str,
        described: &[ConfigEntry],
        is_deleted: bool,
    ) -> Result<(), Error> {
        let is_noted =
            settings::effective(described, SETTLED).is_some_and(|value| **value == *SOURCE_DELETED);
        let change = match is_deleted {
            _ if !self.is_linked || is_noted == is_deleted => return Ok(()),
            true => ConfigChange::Set(SETTLED.into(), SOURCE_DELETED.into()),
            false => ConfigChange::Unset(SETTLED.into()),
        };
        (self
            .destination
            .alter_configs(&ConfigResource::Topic(name.clone()), &[change]))
        .await
    }

    /// The chosen topics of the other cluster.
    async fn originals(
        &self,
        there: &Metadata,
        findings: &mut TopicFindings,
    ) -> Result<Vec<SourceTopic>, Error> {
        let wanted = Vec::from_iter(there.topics.iter().filter(|(name, topic)| {
            // As a mirror, the record of who owns the Iceberg tables would keep this cluster from writing its own.
            let is_own = topic.is_internal || name.starts_with("__") || **name == "_klamm-tables";
            !is_own && self.selection.selects(name)
        }));
        let left_out = there.topics.iter().filter(|(name, topic)| {
            !topic.is_internal
                && name.starts_with("__")
                && self.selection.selects(name)
                && !OWN_PREFIXES.iter().any(|own| name.starts_with(own))
        });
        findings.left_out = left_out.map(|(name, _)| name.to_string()).collect();
        let mut described = self
            .source
            .topic_configs(wanted.iter().map(|(name, _)| *name))
            .await?;
        let (cluster, mut originals) = (there.cluster_id.as_deref().unwrap_or_default(), Vec::new());
        for name in self.selection.included() {
            let is_named = self.selection.names(name) && self.selection.selects(name);
            if is_named && !wanted.iter().any(|(wanted, _)| ***wanted == *name) {
                let why = format!("topic {name} is not in the other cluster, or is internal");
                findings.missing.insert(name.into(), why);
            }
        }
        for (name, topic) in wanted {
            match SourceTopic::read(cluster, name, topic, described.remove(name)) {
                Ok(original) => originals.push(original),
                Err(why) => drop(findings.missing.insert(name.clone(), why)),
            }
        }
        Ok(originals)
    }

    /// Creates mirrors. One whose settings are refused is created without them, and gets the others later.
    async fn create(&self, originals: &[&SourceTopic], findings: &mut TopicFindings) -> Result<(), Error> {
        for some in originals.chunks(CREATED_AT_ONCE) {
            let mut pending = some.to_vec();
            for has_settings in [true, false] {
                let has_setting = |setting: &str| {
                    has_settings && !(self.keeps_retention && settings::is_retention(setting))
                };
                let new = Vec::from_iter(pending.iter().map(|original| original.new_mirror(has_setting)));
                let mut again = BTreeSet::new();
                for (name, result) in self.destination.create_topics(&new, self.is_dry_run).await? {
                    match result {
                        Err(error) if has_settings && is_refused_setting(&error) => _ = again.insert(name),
                        Err(error) => drop(findings.missing.insert(name, in_words(error))),
                        Ok(()) => {}
                    }
                }
                pending.retain(|original| again.contains(&original.name));
                if pending.is_empty() {
                    break;
                }
                for original in pending.iter().filter(|_| self.is_dry_run) {
                    self.find_refused_settings(original, findings).await?;
                }
            }
        }
        Ok(())
    }

    /// For a dry run: validates a new mirror with each setting alone.
    async fn find_refused_settings(
        &self,
        original: &SourceTopic,
        findings: &mut TopicFindings,
    ) -> Result<(), Error> {
        for (setting, value) in settings::own(&original.described) {
            let new = [original.new_mirror(|other| *other == *setting)];
            for (name, result) in self.destination.create_topics(&new, true).await? {
                let refusal = result.err().filter(is_refused_setting);
                let line =
                    refusal.map(|error| refused_setting_line(&name, &setting, &value, &error.to_string()));
                findings.refused_settings.extend(line);
            }
        }
        Ok(())
    }

    /// Checks that a topic here is the right mirror, and gives it the partitions and the settings of its source.
    async fn follow_one(
        &mut self,
        original: &SourceTopic,
        topic: &TopicMetadata,
        described: &[ConfigEntry],
        state: &MirrorState,
        findings: &mut TopicFindings,
    ) -> Result<MirrorTopic, String> {
        let name = &original.name;
        match mark(described) {
            Some(found) if *found == original.mark => {}
            Some(found) if original.replaces(found) && original.is_mirror_of(topic.id) => {
                self.copies_back.insert(topic.id, original.metadata.id);
                return Err(format!(
                    "topic {name} is being copied back. Its mirror stays as it is until `klamm mirror --switch` has opened it in the \
                     other cluster"
                ));
            }
            Some(_) if self.follow_copy_back(original, topic).await.map_err(in_words)? => {
                inform(&format!(
                    "topic {name} was copied back, and its mirror follows it again"
                ));
            }
            Some(found) if original.replaces(found) => {
                let replaced = ReplacedMirror {
                    id: topic.id,
                    successor: original.metadata.id,
                    is_tiered: is_tiered(described),
                };
                let advice = match self.is_linked && !replaced.is_tiered {
                    true => "The link has yet to set its mirror aside".to_owned(),
                    false => format!(
                        "Save what you need of its mirror. After `klamm topic delete {name} --execute`, the new topic is copied"
                    ),
                };
                findings.replaced.insert(name.clone(), replaced);
                return Err(format!(
                    "topic {name} was deleted and created anew in the other cluster. {advice}"
                ));
            }
            Some(_) => {
                return Err(format!(
                    "topic {name} is a mirror of another topic; if that was deleted and created anew, delete the mirror"
                ));
            }
            None if self.is_linked
                && settings::effective(described, SETTLED).is_some_and(|value| **value == *REWINDING) =>
            {
                return Err(format!("the old mirror of topic {name} is being set aside"));
            }
            None if self.adopt(original, topic, state).await.map_err(in_words)? => {
                self.report_change(&format!(
                    "topic {name} was here already and empty, and is a mirror now"
                ));
            }
            None if self.adopt_prefix(original, topic).await.map_err(in_words)? => {
                self.report_change(&format!(
                    "topic {name} has the beginning of its source, and is a mirror now"
                ));
            }
            None => {
                findings.ordinary.insert(name.clone());
                let hint = match (self.is_switch, self.adopts_prefixes) {
                    (_, true) => ". Its records are not the beginning of its source's",
                    (true, false) => "",
                    (false, false) => {
                        ". If its records are the beginning of its source's, --adopt copies only the rest"
                    }
                };
                return Err(format!("topic {name} is here already, and is not a mirror{hint}"));
            }
        }
        // Another process may have created it.
        findings.missing.remove(name);
        self.once_mirrors.insert(topic.id);
        if topic.partitions.len() < original.metadata.partitions.len() && !self.is_dry_run {
            let grown = self
                .destination
                .create_partitions(name, original.partitions())
                .await;
            grown.map_err(in_words)?;
        }
        self.note_deletion(name, described, false)
            .await
            .map_err(in_words)?;
        let copied = self
            .copy_settings(original, topic, described, state, findings)
            .await;
        copied.map_err(in_words)?;
        Ok(settings::mirror_topic(
            topic.id,
            original.metadata.id,
            &original.described,
        ))
    }

    fn report_change(&self, line: &str) {
        if !self.is_dry_run {
            inform(line);
        }
    }

    async fn alter_configs(&self, topic: &ConfigResource, changes: &[ConfigChange]) -> Result<(), Error> {
        match self.is_dry_run {
            true => self.destination.validate_configs(topic, changes).await,
            false => self.destination.alter_configs(topic, changes).await,
        }
    }

    async fn has_records(&mut self, name: &Str, topic: &TopicMetadata) -> Result<bool, Error> {
        if !self.with_records.contains(&topic.id) && is_written(&self.destination, name, topic).await? {
            self.with_records.insert(topic.id);
        }
        Ok(self.with_records.contains(&topic.id))
    }

    /// Makes an ordinary topic the mirror, if it never had a record and was not opened by a switch. Returns whether it did.
    async fn adopt(
        &mut self,
        original: &SourceTopic,
        topic: &TopicMetadata,
        state: &MirrorState,
    ) -> Result<bool, Error> {
        let name = &original.name;
        if self.once_mirrors.contains(&topic.id)
            || topic.partitions.len() > original.metadata.partitions.len()
            || self.has_records(name, topic).await?
        {
            return Ok(false);
        }
        // Not every switch leaves a note, so producers are only locked out if there is something to copy. And a worker
        // that reads an empty topic of definitions would run the copied ones beside those of the other cluster.
        if !self.is_switch
            && (has_definitions(name) || !is_written(&self.source, name, &original.metadata).await?)
        {
            return Ok(false);
        }
        state.load().await?;
        if state.get::<Value>(&opened_key(topic.id)).is_some() {
            self.once_mirrors.insert(topic.id);
            return Ok(false);
        }
        let (resource, set) = (
            ConfigResource::Topic(name.clone()),
            ConfigChange::Set(MIRROR_SOURCE, original.mark.clone()),
        );
        self.alter_configs(&resource, &[set]).await?;
        if !self.is_dry_run && self.has_records(name, topic).await? {
            // A producer was quicker.
            return open(&self.destination, name).await.map(|()| false);
        }
        Ok(true)
    }

    /// Makes an ordinary topic the mirror, if the user wants that and its source has the last batch of each partition.
    /// Returns whether it did. The copy compares them again, so it finds a record that a producer adds meanwhile.
    async fn adopt_prefix(&self, original: &SourceTopic, topic: &TopicMetadata) -> Result<bool, Error> {
        // The source may be a mirror of this topic, and a switch may have opened it while this process ran.
        if !self.adopts_prefixes
            || mark(&original.described).is_some()
            || self.once_mirrors.contains(&topic.id)
            || topic.partitions.len() > original.metadata.partitions.len()
        {
            return Ok(false);
        }
        self.mark_if_prefix(original, topic).await
    }

    /// Lets a mirror follow the topic that was made of it, if that has got all its records. Returns whether it did.
    async fn follow_copy_back(&self, original: &SourceTopic, topic: &TopicMetadata) -> Result<bool, Error> {
        let is_copy = self.copies_back.get(&topic.id) == Some(&original.metadata.id);
        Ok(is_copy && self.mark_if_prefix(original, topic).await?)
    }

    /// Makes a topic the mirror of `original`, if that has the last batch of each partition. Returns whether it did.
    async fn mark_if_prefix(&self, original: &SourceTopic, topic: &TopicMetadata) -> Result<bool, Error> {
        let name = &original.name;
        let keys = partitions_of(name, topic);
        let starts = offsets(&self.destination, &keys, TimeSpec::Earliest).await?;
        let ends = offsets(&self.destination, &keys, TimeSpec::Latest).await?;
        let clusters =
            [&self.source, &self.destination].map(|admin| Connections::new(admin.cluster().clone()));
        for (key, end) in ends.iter().filter(|(key, end)| starts.get(*key) != Some(*end)) {
            let mut last = [LastBatch::Pending; 2];
            for (cluster, last) in clusters.iter().zip(&mut last) {
                for (_, data) in cluster.fetch(vec![(key.clone(), end - 1, PARTITION_BYTES)]).await {
                    *last = LastBatch::of(&data?, end - 1).unwrap_or(LastBatch::Pending);
                }
            }
            if compare(last[0], last[1], false) != Comparison::Same {
                return Ok(false);
            }
        }
        let set = ConfigChange::Set(MIRROR_SOURCE, original.mark.clone());
        self.alter_configs(&ConfigResource::Topic(name.clone()), &[set])
            .await?;
        Ok(true)
    }

    /// Gives a mirror the settings that its source has now, and notes those that it does not get.
    async fn copy_settings(
        &mut self,
        original: &SourceTopic,
        topic: &TopicMetadata,
        described: &[ConfigEntry],
        state: &MirrorState,
        findings: &mut TopicFindings,
    ) -> Result<(), Error> {
        let name = &original.name;
        let mut plan = settings::plan(&original.described, described, true);
        if self.is_linked {
            // A standby deletes only what its primary has deleted, whatever the policy is.
            plan.follow_policy();
        }
        if !plan.withheld.is_empty() && !self.has_records(name, topic).await? {
            plan = settings::plan(&original.described, described, false);
        }
        if self.has_own_retention(topic.id, state) {
            plan.keep_retention();
            let shorter = settings::shorter_retention(name, &original.described, described);
            findings.refused_settings.extend(shorter);
        }
        let key_of = |change: &ConfigChange| match change {
            ConfigChange::Set(setting, value) => Some((topic.id, setting.clone(), value.clone())),
            _ => None,
        };
        let is_new =
            |change: &&ConfigChange| key_of(change).is_none_or(|key| !self.refused.contains_key(&key));
        let mut pending = Vec::from_iter(plan.changes.iter().filter(is_new).cloned());
        let resource = ConfigResource::Topic(name.clone());
        if !pending.is_empty() && self.try_settings(&resource, &pending).await?.is_some() {
            // Twice, as a setting may only be valid after another one.
            for is_last in [false, true] {
                for change in std::mem::take(&mut pending) {
                    match self
                        .try_settings(&resource, std::slice::from_ref(&change))
                        .await?
                    {
                        Some(reason) if is_last => {
                            self.refused.extend(key_of(&change).map(|key| (key, reason)))
                        }
                        Some(_) => pending.push(change),
                        None => {}
                    }
                }
            }
        }
        let refused = plan.changes.iter().filter_map(key_of).filter_map(|key| {
            let reason = self.refused.get(&key)?;
            Some(refused_setting_line(name, &key.1, &key.2, reason))
        });
        let withheld = plan.withheld.iter().map(|setting| {
            format!(
                "the mirror {name} keeps records longer than its source. To change that: klamm config set --topic {name} {setting}"
            )
        });
        findings.refused_settings.extend(refused);
        findings.warnings.extend(withheld);
        Ok(())
    }

    /// Changes settings. Returns the reason if the cluster does not accept one of them.
    async fn try_settings(
        &self,
        topic: &ConfigResource,
        changes: &[ConfigChange],
    ) -> Result<Option<String>, Error> {
        match self.alter_configs(topic, changes).await {
            Err(error) if is_refused_setting(&error) => Ok(Some(in_words(error))),
            result => result.map(|()| None),
        }
    }
}

fn refused_setting_line(topic: &str, setting: &str, value: &str, reason: &str) -> String {
    format!("topic {topic} is mirrored without its setting {setting}={value}: {reason}")
}

fn replicas(topic: &TopicMetadata) -> Option<usize> {
    topic.partitions.values().map(|one| one.replicas.len()).min()
}

/// The settings of one broker; none if the user may not see them.
async fn broker_settings(admin: &Admin, metadata: &Metadata) -> Vec<ConfigEntry> {
    let Some(&broker) = metadata.brokers.keys().next() else {
        return Vec::new();
    };
    let entries = admin.configs(&ConfigResource::Broker(broker), None, false).await;
    entries.unwrap_or_default()
}

fn digest_of(originals: &[SourceTopic]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for original in originals {
        (
            &original.mark,
            original.partitions(),
            settings::own(&original.described),
        )
            .hash(&mut hasher);
    }
    hasher.finish()
}

/// Whether a topic has the usual name of one that defines connectors or SQL queries.
pub fn has_definitions(name: &str) -> bool {
    name.ends_with("configs") || name.ends_with("_command_topic")
}

pub(super) fn is_tiered(described: &[ConfigEntry]) -> bool {
    settings::effective(described, "remote.storage.enable")
        .is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

fn in_words(error: Error) -> String {
    error.to_string()
}

fn is_refused_setting(error: &Error) -> bool {
    error.code() == Some(ErrorCode::INVALID_CONFIG)
}

/// Whether a topic has ever had a record.
async fn is_written(admin: &Admin, name: &Str, topic: &TopicMetadata) -> Result<bool, Error> {
    let ends = offsets(admin, &partitions_of(name, topic), TimeSpec::Latest).await?;
    Ok(ends.values().any(|end| *end > 0))
}

/// The source of a mirror topic; `None` for an ordinary topic.
fn mark(described: &[ConfigEntry]) -> Option<&Str> {
    settings::effective(described, &MIRROR_SOURCE).filter(|mark| !mark.is_empty())
}

/// The ids of the chosen mirrors in a cluster, by name.
pub async fn mirrors_of(
    destination: &Admin,
    selection: &TopicSelection,
) -> Result<BTreeMap<Str, Uuid>, Error> {
    let (topics, mut mirrors) = (destination.topics().await?, BTreeMap::new());
    let chosen = topics
        .keys()
        .filter(|name| selection.selects(name) && !name.starts_with("__"));
    for (name, described) in destination.topic_configs(chosen).await? {
        if let Some(topic) = topics.get(&name)
            && mark(&described?).is_some()
        {
            mirrors.insert(name, topic.id);
        }
    }
    Ok(mirrors)
}

/// Lets producers write to a mirror. From then on it is an ordinary topic.
pub async fn open(destination: &Admin, name: &Str) -> Result<(), Error> {
    let topic = ConfigResource::Topic(name.clone());
    destination
        .alter_configs(&topic, &[ConfigChange::Unset(MIRROR_SOURCE)])
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_that_the_other_cluster_does_not_describe_is_a_problem() {
        let problem = |error, described| {
            let topic = TopicMetadata {
                error,
                id: Uuid::default(),
                is_internal: false,
                partitions: BTreeMap::new(),
            };
            SourceTopic::read("theirs", &"orders".into(), &topic, described).err()
        };
        assert_eq!(problem(ErrorCode::NONE, Some(Ok(Vec::new()))), None);
        for why in [
            problem(ErrorCode::LEADER_NOT_AVAILABLE, Some(Ok(Vec::new()))),
            problem(ErrorCode::NONE, None),
        ] {
            assert!(why.is_some_and(|why| why.contains("topic orders in the other cluster")));
        }
    }
}
