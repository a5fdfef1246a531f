//! The topics of a query: its inputs, and internal ones.

use std::collections::BTreeMap;

use klamm_client::admin::{CommittedOffset, NewTopic, TimeSpec};
use klamm_client::{Admin, Cluster, Error};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{ErrorCode, Str};

use super::error::ServerError;
use super::names::{group_id, internal_prefix, repartition_topic};
use super::record_limits::{
    CLEANUP_POLICY, INTERNAL_BYTES_MIN, MAX_MESSAGE_BYTES, SEGMENT_BYTES, TIMESTAMP_AFTER_MAX,
    TIMESTAMP_BEFORE_MAX, TIMESTAMP_TYPE, UNLIMITED_MS,
};
use super::saved_offsets::{self, OffsetsTopic};
use super::store::DELETE_RETENTION_MS;
use super::topic_reads::describe_topic;
use super::watermark::InputProgress;
use crate::engine::{InputOrigin, Topology};
use crate::language::SourceKind;
use crate::metastore::PersistentQuery;

/// The topics that a topology reads and writes.
#[derive(Clone, Debug)]
pub(crate) struct TopicLayout {
    pub parts: Vec<Subtopology>,
    /// The repartition topics, each with its number of partitions.
    pub through: Vec<(Str, i32)>,
    pub offsets_topic: OffsetsTopic,
    /// The ids of the topics that it reads.
    pub topic_ids: BTreeMap<Str, String>,
    /// The partition counts of the sources that it reads by key, in place or through a repartition.
    keyed_sources: BTreeMap<Str, i32>,
}

/// The topics of a sub-topology. All have the same number of partitions, and there is one task for each partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subtopology {
    pub partitions: i32,
    /// The exception: the partitions that were added to the only topic of a single task. That task has the state of
    /// all keys, so it reads these too.
    added_partitions: i32,
    /// Each topic with the indexes of the inputs that read it. Tables come first, so that a stream's row joins with
    /// table rows of the same timestamp.
    pub topics: Vec<(Str, Vec<usize>)>,
    /// `None` if the sub-topology is stateless.
    pub changelog: Option<Changelog>,
}

#[derive(Clone, Debug)]
pub(crate) struct Changelog {
    pub name: Str,
    /// Distinguishes the topic from an earlier one with the same name.
    pub id: String,
}

/// Returns the number of partitions of each sub-topology.
///
/// # Errors
/// Fails if two joined topics have different numbers of partitions.
pub(crate) async fn partition_counts(admin: &Admin, topology: &Topology) -> Result<Vec<i32>, ServerError> {
    let mut counts: Vec<Option<(String, i32)>> = vec![None; topology.parts];
    for input in &topology.inputs {
        let InputOrigin::Source(source) = &input.from else {
            continue;
        };
        let topic = admin.topic(&source.topic.as_str().into()).await?;
        let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        match &counts[input.part] {
            Some((name, known)) if *known != count => {
                return Err(ServerError::Message(format!(
                    "Can't join `{name}` with `{0}` since the number of partitions don't match. `{name}` partitions = {known}; `{0}` partitions = {count}. Please repartition either one so that the number of partitions match.",
                    source.name
                )));
            }
            Some(_) => {}
            none @ None => {
                let _ = none;
                counts[input.part] = Some((source.name.clone(), count));
            }
        }
    }
    let most = counts
        .iter()
        .flatten()
        .map(|(_, count)| *count)
        .max()
        .unwrap_or(1);
    Ok(counts
        .into_iter()
        .map(|count| count.map_or(most, |(_, count)| count))
        .collect())
}

/// Returns the ids of the topics that a topology's sources have, by name.
pub(crate) async fn source_topic_ids(
    admin: &Admin,
    topology: &Topology,
) -> Result<BTreeMap<String, String>, ServerError> {
    let mut ids = BTreeMap::new();
    for input in &topology.inputs {
        if let Some(source) = input.from.source() {
            let (_, id) = describe_topic(admin, &source.topic.as_str().into()).await?;
            ids.insert(source.topic.clone(), id);
        }
    }
    Ok(ids)
}

/// Only closed segments are compacted or deleted, so those of internal topics are smaller than usual.
const INTERNAL_SEGMENT_BYTES: &str = "67108864";

/// Whatever the brokers' defaults are, a repartition topic keeps each record and its timestamp until it is processed.
const REPARTITION_CONFIGS: [(&str, &str); 4] = [
    (CLEANUP_POLICY, "delete"),
    (TIMESTAMP_TYPE, "CreateTime"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
];

/// Returns a topic with settings that allow any timestamp, which rows may have.
pub(crate) fn with_any_timestamps(mut topic: NewTopic) -> NewTopic {
    let limits = [TIMESTAMP_AFTER_MAX, TIMESTAMP_BEFORE_MAX];
    topic
        .configs
        .extend(limits.map(|name| (name.into(), UNLIMITED_MS.into())));
    topic
}

/// Whether the brokers have rejected a new topic's settings. Those before Kafka 3.6 do not know the limits of
/// timestamps, and a hosted Kafka may forbid some values.
pub(crate) fn are_settings_rejected(created: &Result<(), ServerError>) -> bool {
    let codes = [ErrorCode::INVALID_CONFIG, ErrorCode::POLICY_VIOLATION].map(Some);
    matches!(created, Err(ServerError::Client(error)) if codes.contains(&error.code()))
}

/// Creates an internal topic, unless it exists. Returns its name.
pub(crate) async fn create_internal(
    admin: &Admin,
    name: String,
    partitions: i32,
    configs: &[(&'static str, &str)],
) -> Result<Str, ServerError> {
    let mut all = BTreeMap::from([(SEGMENT_BYTES, INTERNAL_SEGMENT_BYTES)]);
    all.extend(configs.iter().copied());
    let configs = all
        .into_iter()
        .map(|(name, value)| (name.into(), value.to_owned().into()));
    let plain = NewTopic {
        name: name.as_str().into(),
        partitions: Some(partitions),
        configs: configs.collect(),
        ..Default::default()
    };
    let mut tolerant = with_any_timestamps(plain.clone());
    let bytes = INTERNAL_BYTES_MIN.to_string();
    tolerant.configs.push((MAX_MESSAGE_BYTES.into(), bytes.into()));
    let mut created = create_replicated(admin, tolerant).await;
    if are_settings_rejected(&created) {
        created = create_replicated(admin, plain).await;
    }
    created.map(|()| name.into())
}

/// Creates a topic of this server, unless it exists: with three replicas, or one per broker if there are fewer.
pub(crate) async fn create_replicated(admin: &Admin, topic: NewTopic) -> Result<(), ServerError> {
    let name = topic.name.clone();
    let topic = NewTopic {
        replication_factor: None,
        ..topic
    };
    admin.create_replicated(topic).await?;
    describe_topic(admin, &name).await.map(drop)
}

/// Creates a topic, unless it exists.
pub(crate) async fn create(admin: &Admin, topic: NewTopic) -> Result<(), ServerError> {
    let name = topic.name.clone();
    for (_, created) in admin.create_topics(&[topic], false).await? {
        match created {
            Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {}
            created => created?,
        }
    }
    // Kafka responds before all its brokers know the topic.
    describe_topic(admin, &name).await.map(drop)
}

/// Returns the name of a sub-topology's changelog topic. The name includes the version of the encoding in
/// `engine::state`.
pub(crate) fn changelog_name(query: &str, part: usize) -> String {
    format!("{}State-{part}-v2-changelog", internal_prefix(query))
}

/// Rejects a query that has committed offsets but no changelog topic, because it would resume without its state.
async fn check_state(admin: &Admin, topology: &Topology, id: &str) -> Result<(), ServerError> {
    let refusal = |why: String| cannot_continue(id, &why);
    // A query creates its changelog topics before it commits an offset.
    let has_run = has_offsets(admin, id).await?;
    for part in (0..topology.parts).filter(|part| topology.has_state(*part)) {
        let first_version: Str = format!("{}State-{part}-changelog", internal_prefix(id)).into();
        match admin.topic(&first_version).await {
            Ok(_) => {
                return Err(refusal(format!(
                    "its state in {first_version} has the encoding of an earlier version"
                )));
            }
            Err(Error::NoTopic { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        if has_run {
            let name: Str = changelog_name(id, part).into();
            match describe_topic(admin, &name).await {
                Ok(_) => {}
                Err(ServerError::Client(Error::NoTopic { .. })) => {
                    return Err(refusal(format!(
                        "it has offsets, but the topic {name} with its state is missing"
                    )));
                }
                Err(failure) => return Err(failure),
            }
        }
    }
    Ok(())
}

/// Whether a query has offsets in its group, or has saved some.
async fn has_offsets(admin: &Admin, query: &str) -> Result<bool, Error> {
    let is_committed = !admin.committed(&group_id(query)).await?.is_empty();
    Ok(is_committed || saved_offsets::exist(admin, query).await?)
}

fn cannot_continue(query: &str, why: &str) -> ServerError {
    ServerError::Message(format!(
        "{why}: run TERMINATE {query}; and create the query again"
    ))
}

/// Whether a sub-topology reads only one source, by key, and began when that had one partition.
async fn began_with_one_task(
    admin: &Admin,
    topology: &Topology,
    query: &PersistentQuery,
    input: usize,
) -> Result<bool, ServerError> {
    let part = topology.inputs[input].part;
    if !topology.reads_by_key(input) || topology.inputs.iter().filter(|other| other.part == part).count() > 1
    {
        return Ok(false);
    }
    // The commands of earlier versions lack the fact.
    match admin.topic(&changelog_name(&query.id, part).into()).await {
        Err(Error::NoTopic { .. }) => Ok(query.facts.reads_one_partition),
        changelog => Ok(changelog?.partitions.len() == 1),
    }
}

impl Subtopology {
    /// The partitions that a task reads.
    pub(crate) fn inputs_of(&self, task: i32) -> impl Iterator<Item = TopicPartition> {
        let of_partition = move |partition| {
            self.topics
                .iter()
                .map(move |(topic, _)| (topic.clone(), partition))
        };
        (task..=task + self.added_partitions).flat_map(of_partition)
    }

    /// The entry of `topics` for an index into [`Subtopology::inputs_of`].
    pub(crate) fn topic_of(&self, input: usize) -> &(Str, Vec<usize>) {
        &self.topics[input % self.topics.len()]
    }

    /// The task that reads a partition.
    pub(crate) fn task_of(&self, partition: i32) -> i32 {
        if self.added_partitions > 0 { 0 } else { partition }
    }

    /// Records the partition count of one of the sub-topology's topics. An internal topic keeps its count when a source
    /// gets more partitions.
    fn count(&mut self, topic: &Str, partitions: i32) -> Result<(), ServerError> {
        match self.topics.first() {
            Some((first, _)) if self.partitions != partitions => Err(ServerError::Message(format!(
                "{first} has {} partitions and {topic} has {partitions}, so keys no longer meet their state: terminate the query and create it again",
                self.partitions
            ))),
            _ => {
                self.partitions = partitions;
                Ok(())
            }
        }
    }
}

impl TopicLayout {
    /// Finds the topics of a query, and creates internal ones.
    pub(crate) async fn prepare(
        cluster: &Cluster,
        topology: &Topology,
        query: &PersistentQuery,
    ) -> Result<TopicLayout, ServerError> {
        let id = query.id.as_str();
        let admin = Admin::new(cluster.clone());
        let partitions = partition_counts(&admin, topology).await?;
        check_state(&admin, topology, id).await?;
        let mut layout = TopicLayout {
            parts: vec![Subtopology::default(); topology.parts],
            through: Vec::new(),
            offsets_topic: saved_offsets::create_topic(&admin, id).await?,
            topic_ids: BTreeMap::new(),
            keyed_sources: BTreeMap::new(),
        };
        for (number, repartition) in topology.repartitions.iter().enumerate() {
            let count = topology
                .reader_of(number)
                .map_or(1, |at| partitions[topology.inputs[at].part]);
            let name = repartition_topic(id, &repartition.name).to_string();
            let name = create_internal(&admin, name, count, &REPARTITION_CONFIGS).await?;
            let (count, _) = describe_topic(&admin, &name).await?;
            layout.through.push((name, count));
        }
        for (at, input) in topology.inputs.iter().enumerate() {
            let (name, count) = match &input.from {
                InputOrigin::Source(source) => (source.topic.as_str().into(), partitions[input.part]),
                InputOrigin::Repartition(number) => layout.through[*number].clone(),
            };
            let (_, topic_id) = describe_topic(&admin, &name).await?;
            layout.topic_ids.insert(name.clone(), topic_id);
            let source = input.from.source();
            if topology.reads_by_key(at)
                || source.is_some_and(|source| query.repartitioned_sources.contains(&source.name))
            {
                layout.keyed_sources.insert(name.clone(), count);
            }
            let part = &mut layout.parts[input.part];
            if count > 1 && began_with_one_task(&admin, topology, query, at).await? {
                part.added_partitions = count - 1;
            }
            part.count(&name, count - part.added_partitions)?;
            match part.topics.iter_mut().find(|(known, _)| *known == name) {
                Some((_, inputs)) => inputs.push(at),
                None if input.is_table => part.topics.insert(0, (name, vec![at])),
                None => part.topics.push((name, vec![at])),
            }
        }
        let deletions = DELETE_RETENTION_MS.to_string();
        let configs = [(CLEANUP_POLICY, "compact"), ("delete.retention.ms", &deletions)];
        for (at, part) in layout
            .parts
            .iter_mut()
            .enumerate()
            .filter(|(at, _)| topology.has_state(*at))
        {
            let name = changelog_name(id, at);
            let name = create_internal(&admin, name, part.partitions, &configs).await?;
            let (count, id) = describe_topic(&admin, &name).await?;
            part.count(&name, count)?;
            part.changelog = Some(Changelog { name, id });
        }
        Ok(layout)
    }

    /// Returns the number of partitions of each sub-topology.
    pub(crate) fn partitions(&self) -> Vec<i32> {
        self.parts.iter().map(|part| part.partitions).collect()
    }

    /// Returns the index of the sub-topology that reads a topic.
    pub(crate) fn part_of(&self, topic: &Str) -> Option<usize> {
        self.parts
            .iter()
            .position(|part| part.topics.iter().any(|(name, _)| name == topic))
    }

    /// Whether a topic is one of the query's repartition topics.
    pub(crate) fn is_repartition(&self, topic: &Str) -> bool {
        self.through.iter().any(|(name, _)| name == topic)
    }

    /// Checks that the partition counts are unchanged.
    ///
    /// # Errors
    /// Fails if a topic has gained partitions.
    pub(crate) async fn check_unchanged(&self, admin: &Admin) -> Result<(), ServerError> {
        for part in &self.parts {
            for (topic, _) in &part.topics {
                if describe_topic(admin, topic).await?.0 != part.partitions + part.added_partitions {
                    return Err(ServerError::Unavailable(format!(
                        "{topic} has another number of partitions"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Checks that the query knows all partitions of the keyed sources that a transaction has read. Call it before the
    /// commit. Otherwise the query could find a key's older records in an added partition after its newer ones.
    ///
    /// # Errors
    /// Fails if such a topic has gained partitions.
    pub(crate) async fn check_keyed_sources(
        &self,
        admin: &Admin,
        is_read: impl Fn(&Str) -> bool,
    ) -> Result<(), ServerError> {
        for (topic, count) in &self.keyed_sources {
            if is_read(topic) && admin.topic(topic).await?.partitions.contains_key(count) {
                return Err(ServerError::Unavailable(format!(
                    "{topic} has got more partitions"
                )));
            }
        }
        Ok(())
    }

    /// Fixes the offsets at which a query starts or continues, so that they outlast its group.
    pub(crate) async fn set_start(
        &self,
        cluster: &Cluster,
        topology: &Topology,
        query: &PersistentQuery,
    ) -> Result<(), ServerError> {
        let admin = Admin::new(cluster.clone());
        // A partition that was added later is read from its first record.
        if !has_offsets(&admin, &query.id).await? {
            // Another node may have committed the first transaction meanwhile.
            if self.has_processed(cluster, query).await? && !has_offsets(&admin, &query.id).await? {
                let why = "it has state, but its offsets have expired or were deleted, so it would count records twice";
                return Err(cannot_continue(&query.id, why));
            }
            self.commit_first_offsets(&admin, topology, query).await?;
        }
        saved_offsets::copy(cluster, &query.id).await
    }

    /// Whether the internal topics show that a query has processed records of its present sources.
    async fn has_processed(&self, cluster: &Cluster, query: &PersistentQuery) -> Result<bool, Error> {
        let first_ids = &query.facts.topic_ids;
        let is_replaced =
            |(topic, id): (&Str, &String)| first_ids.get(topic.as_str()).is_some_and(|first| first != id);
        if self.topic_ids.iter().any(is_replaced) {
            return Ok(false);
        }
        let mut topics = self.through.clone();
        for part in &self.parts {
            topics.extend(
                part.changelog
                    .iter()
                    .map(|changelog| (changelog.name.clone(), part.partitions)),
            );
        }
        let mut partitions = Vec::new();
        for (topic, count) in topics {
            partitions.extend((0..count).map(|partition| (topic.clone(), partition)));
        }
        saved_offsets::have_committed_records(cluster, &partitions).await
    }

    /// Commits the first offsets of a new query: tables and internal topics begin with their first record, streams
    /// with new records unless the user wants all.
    async fn commit_first_offsets(
        &self,
        admin: &Admin,
        topology: &Topology,
        query: &PersistentQuery,
    ) -> Result<(), ServerError> {
        let group = &group_id(&query.id);
        let mut requested = BTreeMap::new();
        for (topic, inputs) in self.parts.iter().flat_map(|part| &part.topics) {
            let stream = |at: &usize| matches!(&topology.inputs[*at].from, InputOrigin::Source(source) if source.kind == SourceKind::Stream);
            if query.settings.starts_at_earliest() || !inputs.iter().all(stream) {
                continue;
            }
            let (count, id) = describe_topic(admin, topic).await?;
            // The offsets were deleted with an earlier topic of this name. All of this one is newer than the query.
            if query
                .facts
                .topic_ids
                .get(topic.as_str())
                .is_some_and(|first| *first != id)
            {
                continue;
            }
            for partition in 0..count {
                requested.insert((topic.clone(), partition), TimeSpec::Latest);
            }
        }
        if requested.is_empty() {
            return Ok(());
        }
        let found = admin.offsets(&requested).await?.into_iter();
        // Meanwhile, another node may have committed its end offsets and responded to the statement. Committing these
        // later offsets would skip what the client has written since.
        if !admin.committed(group).await?.is_empty() {
            return Ok(());
        }
        let start_at = |offset| CommittedOffset {
            offset,
            leader_epoch: -1,
            metadata: InputProgress::starting_at(offset).encode(),
        };
        let offsets =
            found.filter_map(|(topic_partition, found)| Some((topic_partition, start_at(found.offset?))));
        match admin.commit_whole(group, &offsets.collect()).await {
            // Another node has done it already.
            Err(error) if error.code() == Some(ErrorCode::UNKNOWN_MEMBER_ID) => Ok(()),
            committed => Ok(committed?),
        }
    }
}
