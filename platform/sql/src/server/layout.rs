//! The topics of a query: its inputs, and internal ones.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use klamm_client::admin::{NewTopic, TimeSpec};
use klamm_client::{Admin, Cluster, Error};
use klamm_protocol::{ErrorCode, Str};
use tokio::time::sleep;

use super::failure::Failure;
use super::names::{group_of, internal_prefix};
use super::store::DELETIONS_KEPT_MS;
use crate::engine::{From, Topology};
use crate::language::SourceKind;

/// The topics that a topology reads and writes.
#[derive(Clone, Debug)]
pub struct Layout {
    pub parts: Vec<Part>,
    /// The topics between parts, with their numbers of partitions.
    pub through: Vec<(Str, i32)>,
}

/// The topics of a part. All have the same number of partitions, and each partition is a task.
#[derive(Clone, Debug, Default)]
pub struct Part {
    pub partitions: i32,
    /// Each topic with the inputs that read it. Tables come first, so that a row of a stream finds those of its own time.
    pub topics: Vec<(Str, Vec<usize>)>,
    /// `None` if the part has no state.
    pub changelog: Option<Changelog>,
}

#[derive(Clone, Debug)]
pub struct Changelog {
    pub name: Str,
    /// Distinguishes the topic from an earlier one with the same name.
    pub id: String,
}

/// The number of partitions of each part of a topology.
///
/// # Errors
/// If two topics whose rows are joined have different numbers.
async fn partitions(admin: &Admin, topology: &Topology) -> Result<Vec<i32>, Failure> {
    let mut counts: Vec<Option<(String, i32)>> = vec![None; topology.parts];
    for input in &topology.inputs {
        let From::Source(source) = &input.from else {
            continue;
        };
        let topic = admin.topic(&source.topic.as_str().into()).await?;
        let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        match &counts[input.part] {
            Some((name, known)) if *known != count => {
                return Err(Failure::Said(format!(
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

/// # Errors
/// Those of [`partitions`] and of `Cluster::ask`.
pub async fn check(cluster: &Cluster, topology: &Topology) -> Result<(), Failure> {
    partitions(&Admin::new(cluster.clone()), topology).await.map(drop)
}

/// Allows records of any time, like the sources may have. Brokers before Kafka 3.6 do not know it, and allow them.
const ANY_TIME: (&str, i64) = ("message.timestamp.after.max.ms", i64::MAX);

/// Only closed segments are compacted or deleted, so they are smaller than usual.
const SEGMENTS: (&str, &str) = ("segment.bytes", "67108864");

/// Creates an internal topic, unless it exists. Returns its name.
async fn create_internal(
    admin: &Admin,
    name: String,
    partitions: i32,
    configs: &[(&'static str, &str)],
) -> Result<Str, Failure> {
    let topic = |configs: Vec<(Str, Str)>| NewTopic {
        name: name.as_str().into(),
        partitions: Some(partitions),
        configs,
        ..Default::default()
    };
    let configs = configs
        .iter()
        .map(|&(name, value)| (name.into(), value.to_owned().into()));
    let configs: Vec<(Str, Str)> = configs.chain([(SEGMENTS.0.into(), SEGMENTS.1.into())]).collect();
    let any_time = (ANY_TIME.0.into(), ANY_TIME.1.to_string().into());
    match create_safely(admin, topic([configs.clone(), vec![any_time]].concat())).await {
        Err(Failure::Client(error)) if error.code() == Some(ErrorCode::INVALID_CONFIG) => {
            create_safely(admin, topic(configs)).await?;
        }
        created => created?,
    }
    Ok(name.into())
}

/// Creates a topic of this server, unless it exists: with three replicas, or one per broker if there are fewer.
pub async fn create_safely(admin: &Admin, topic: NewTopic) -> Result<(), Failure> {
    let name = topic.name.clone();
    let topic = NewTopic {
        replication_factor: None,
        ..topic
    };
    admin.create_replicated(topic).await?;
    look_up(admin, &name).await.map(drop)
}

/// Creates a topic, unless it exists.
pub async fn create(admin: &Admin, topic: NewTopic) -> Result<(), Failure> {
    let name = topic.name.clone();
    for (_, created) in admin.create_topics(&[topic], false).await? {
        match created {
            Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {}
            created => created?,
        }
    }
    // Kafka answers before its brokers know the topic.
    look_up(admin, &name).await.map(drop)
}

/// The number of partitions and the id of a topic that exists, though not every broker may know it yet.
async fn look_up(admin: &Admin, topic: &Str) -> Result<(i32, String), Failure> {
    let deadline = Instant::now() + Duration::from_secs(5);
    loop {
        match admin.topic(topic).await {
            Ok(found) => {
                return Ok((
                    i32::try_from(found.partitions.len()).unwrap_or(i32::MAX),
                    found.id.to_string(),
                ));
            }
            Err(Error::NoTopic { .. }) if Instant::now() < deadline => sleep(Duration::from_millis(50)).await,
            Err(error) => return Err(error.into()),
        }
    }
}

/// The changelog topic of a part. Its name has the version of the encoding in `engine::state`.
fn changelog_name(query: &str, part: usize) -> String {
    format!("{}State-{part}-v2-changelog", internal_prefix(query))
}

/// Refuses a query that would continue at its offsets without the state that belongs to them.
async fn check_state(admin: &Admin, topology: &Topology, id: &str) -> Result<(), Failure> {
    let refusal =
        |why: String| Failure::Said(format!("{why}: run TERMINATE {id}; and create the query again"));
    // A query creates its changelog topics before it commits an offset.
    let has_run = !admin.committed(&group_of(id)).await?.is_empty();
    for part in (0..topology.parts).filter(|part| topology.remembers(*part)) {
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
            match look_up(admin, &name).await {
                Ok(_) => {}
                Err(Failure::Client(Error::NoTopic { .. })) => {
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

impl Part {
    /// Takes the number of partitions of one of its topics. An internal topic keeps its own when a source gets more.
    fn count(&mut self, topic: &Str, partitions: i32) -> Result<(), Failure> {
        match self.topics.first() {
            Some((first, _)) if self.partitions != partitions => Err(Failure::Said(format!(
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

impl Layout {
    /// Finds the topics of a query, and creates internal ones.
    pub async fn prepare(cluster: &Cluster, topology: &Topology, id: &str) -> Result<Layout, Failure> {
        let admin = Admin::new(cluster.clone());
        let partitions = partitions(&admin, topology).await?;
        check_state(&admin, topology, id).await?;
        let prefix = internal_prefix(id);
        let mut layout = Layout {
            parts: vec![Part::default(); topology.parts],
            through: Vec::new(),
        };
        for (number, repartition) in topology.repartitions.iter().enumerate() {
            let reader = topology
                .inputs
                .iter()
                .find(|input| matches!(input.from, From::Repartition(at) if at == number));
            let count = reader.map_or(1, |input| partitions[input.part]);
            let name = format!("{prefix}{}", repartition.name);
            let name = create_internal(&admin, name, count, &[("retention.ms", "-1")]).await?;
            let (count, _) = look_up(&admin, &name).await?;
            layout.through.push((name, count));
        }
        for (at, input) in topology.inputs.iter().enumerate() {
            let (name, count) = match &input.from {
                From::Source(source) => (source.topic.as_str().into(), partitions[input.part]),
                From::Repartition(number) => layout.through[*number].clone(),
            };
            let part = &mut layout.parts[input.part];
            part.count(&name, count)?;
            match part.topics.iter_mut().find(|(known, _)| *known == name) {
                Some((_, inputs)) => inputs.push(at),
                None if input.from.is_table() => part.topics.insert(0, (name, vec![at])),
                None => part.topics.push((name, vec![at])),
            }
        }
        let deletions = DELETIONS_KEPT_MS.to_string();
        let configs = [("cleanup.policy", "compact"), ("delete.retention.ms", &deletions)];
        for (at, part) in layout
            .parts
            .iter_mut()
            .enumerate()
            .filter(|(at, _)| topology.remembers(*at))
        {
            let name = changelog_name(id, at);
            let name = create_internal(&admin, name, part.partitions, &configs).await?;
            let (count, id) = look_up(&admin, &name).await?;
            part.count(&name, count)?;
            part.changelog = Some(Changelog { name, id });
        }
        Ok(layout)
    }

    /// The number of partitions of each part.
    pub fn partitions(&self) -> Vec<i32> {
        self.parts.iter().map(|part| part.partitions).collect()
    }

    /// The part that reads a topic.
    pub fn part_of(&self, topic: &Str) -> Option<usize> {
        self.parts
            .iter()
            .position(|part| part.topics.iter().any(|(name, _)| name == topic))
    }

    /// # Errors
    /// If a topic has got more partitions.
    pub async fn check_unchanged(&self, admin: &Admin) -> Result<(), Failure> {
        for part in &self.parts {
            for (topic, _) in &part.topics {
                if look_up(admin, topic).await?.0 != part.partitions {
                    return Err(Failure::Away(format!("{topic} has another number of partitions")));
                }
            }
        }
        Ok(())
    }

    /// Commits the first offsets of a new query: tables and internal topics begin with their first record, streams
    /// with new records unless the user wants all.
    pub async fn set_start(
        &self,
        cluster: &Cluster,
        topology: &Topology,
        group: &Str,
        earliest: bool,
    ) -> Result<(), Failure> {
        let admin = Admin::new(cluster.clone());
        // A partition that was added later is read from its first record.
        if !admin.committed(group).await?.is_empty() {
            return Ok(());
        }
        let mut wanted = BTreeMap::new();
        for (topic, inputs) in self.parts.iter().flat_map(|part| &part.topics) {
            let stream = |at: &usize| matches!(&topology.inputs[*at].from, From::Source(source) if source.kind == SourceKind::Stream);
            if earliest || !inputs.iter().all(stream) {
                continue;
            }
            let count = admin.topic(topic).await?.partitions.len();
            for partition in 0..i32::try_from(count).unwrap_or(i32::MAX) {
                wanted.insert((topic.clone(), partition), TimeSpec::Latest);
            }
        }
        if wanted.is_empty() {
            return Ok(());
        }
        let found = admin.offsets(&wanted).await?.into_iter();
        // Another node may have committed its ends and answered the statement meanwhile. These later ones would skip
        // what the client has written since.
        if !admin.committed(group).await?.is_empty() {
            return Ok(());
        }
        let offsets = found.filter_map(|(place, found)| Some((place, found.offset?)));
        match admin.commit(group, &offsets.collect()).await {
            // Another node has done it already.
            Err(error) if error.code() == Some(ErrorCode::UNKNOWN_MEMBER_ID) => Ok(()),
            committed => Ok(committed?),
        }
    }
}
