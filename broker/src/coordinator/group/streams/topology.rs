//! The topology of a streams application: the topics that its subtopologies read and write. They determine its tasks,
//! and the topics that the broker creates for it. Kafka: `InternalTopicManager`.

use std::collections::{BTreeMap, BTreeSet};

use klamm_consensus::NewTopic;
use klamm_protocol::messages::streams_group_heartbeat as sent;
use klamm_protocol::stored::streams_group::{
    CopartitionGroup, KeyValue, StreamsGroupTopologyValue, Subtopology, TopicInfo,
};
use klamm_protocol::{ErrorCode, Str};

use super::super::heartbeat::{HeartbeatError, invalid};
use crate::base::limits::{STREAMS_TASKS_MAX, SUBTOPOLOGY_ID_BYTES_MAX, TOPOLOGY_NAMES_MAX};
use crate::config::is_valid_name;
use crate::metadata::internal_topics::is_internal;

/// Approximate memory of a subtopology or topic in a [`Topology`], apart from texts.
const NAME_BYTES: usize = 300;

/// The maximum number of names in a status message.
const LISTED_MAX: usize = 20;

/// Kafka's status codes for problems with the topics.
const MISSING_SOURCE_TOPICS: i8 = 1;
const INCORRECTLY_PARTITIONED_TOPICS: i8 = 2;
const MISSING_INTERNAL_TOPICS: i8 = 3;

/// The number of partitions of a topic; 0 if it does not exist.
type PartitionCountFn<'a> = &'a dyn Fn(&str) -> i32;

/// The topology of a group.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::coordinator::group) struct Topology {
    /// The topology in its stored form. Subtopologies are sorted by name.
    pub value: StreamsGroupTopologyValue,
    /// The topics that it reads, each with its subtopology.
    readers: BTreeMap<Str, Str>,
    /// Its changelogs.
    changelogs: BTreeSet<Str>,
}

/// A subtopology that can run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlannedSubtopology {
    pub name: Str,
    /// The number of its tasks.
    pub tasks: i32,
    /// Whether its tasks have state, and so may have standbys.
    pub is_stateful: bool,
}

/// Why a topology cannot run yet.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct TopologyNotReady {
    /// Kafka's status code for the reason.
    pub status: i8,
    /// The reason as text.
    pub detail: String,
    /// Topics that the broker has to create.
    pub missing: Vec<NewTopic>,
}

impl TopologyNotReady {
    fn new(status: i8, detail: String) -> TopologyNotReady {
        TopologyNotReady {
            status,
            detail,
            missing: Vec::new(),
        }
    }
}

impl Topology {
    /// A topology from the log.
    pub(crate) fn new(mut value: StreamsGroupTopologyValue) -> Topology {
        sort(&mut value.subtopologies);
        let mut readers = BTreeMap::new();
        let mut changelogs = BTreeSet::new();
        for subtopology in &value.subtopologies {
            let read = inputs(subtopology).map(|topic| (topic.clone(), subtopology.subtopology_id.clone()));
            readers.extend(read);
            changelogs.extend(
                subtopology
                    .state_changelog_topics
                    .iter()
                    .map(|log| log.name.clone()),
            );
        }
        Topology {
            value,
            readers,
            changelogs,
        }
    }

    /// Whether it reads or writes this topic.
    pub(crate) fn has(&self, topic: &str) -> bool {
        self.readers.contains_key(topic) || self.changelogs.contains(topic)
    }

    /// The subtopology that reads this topic.
    pub(crate) fn reader(&self, topic: &str) -> Option<&Str> {
        self.readers.get(topic)
    }

    /// The name of a subtopology, if there is one.
    pub(crate) fn subtopology_id(&self, name: &str) -> Option<&Str> {
        let subtopologies = &self.value.subtopologies;
        let at = subtopologies.binary_search_by(|subtopology| (*subtopology.subtopology_id).cmp(name));
        at.ok().map(|at| &subtopologies[at].subtopology_id)
    }

    /// The topics that it reads.
    pub(crate) fn input_topics(&self) -> impl Iterator<Item = &Str> {
        self.readers.keys()
    }

    /// All its topics.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &Str> {
        self.readers.keys().chain(&self.changelogs)
    }

    /// Computes the tasks of each subtopology.
    ///
    /// # Errors
    /// A topic is missing, or the partition counts do not fit together.
    pub(crate) fn plan(
        &self,
        count: PartitionCountFn<'_>,
    ) -> Result<Vec<PlannedSubtopology>, TopologyNotReady> {
        let subtopologies = &self.value.subtopologies;
        let mut internal = repartition_counts(subtopologies, count);
        let sources = subtopologies
            .iter()
            .flat_map(|subtopology| &subtopology.source_topics);
        let absent = sources.filter(|topic| !internal.contains_key(topic.as_str()) && count(topic) == 0);
        let absent: BTreeSet<&str> = absent.map(Str::as_str).collect();
        if !absent.is_empty() {
            let detail = format!(
                "Source topics {} are missing.",
                abbreviated_list(absent.into_iter())
            );
            return Err(TopologyNotReady::new(MISSING_SOURCE_TOPICS, detail));
        }
        copartition(subtopologies, &mut internal, count)?;
        let planned = |topic: &str| internal.get(topic).copied().unwrap_or_else(|| count(topic));
        let mut runs = Vec::with_capacity(subtopologies.len());
        let mut required = Vec::new();
        for subtopology in subtopologies {
            let tasks = inputs(subtopology).map(|topic| planned(topic)).max().unwrap_or(0);
            runs.push(PlannedSubtopology {
                name: subtopology.subtopology_id.clone(),
                tasks,
                is_stateful: !subtopology.state_changelog_topics.is_empty(),
            });
            let repartitioned = subtopology.repartition_source_topics.iter();
            required.extend(repartitioned.map(|topic| (topic, planned(&topic.name))));
            // A table may use the topic that it reads as its changelog.
            let changelogs = subtopology.state_changelog_topics.iter();
            let changelogs = changelogs.filter(|log| tasks > 0 && !self.readers.contains_key(&log.name));
            required.extend(changelogs.map(|log| (log, tasks)));
        }
        if runs
            .iter()
            .map(|subtopology| subtopology.tasks as usize)
            .sum::<usize>()
            > STREAMS_TASKS_MAX
        {
            let detail = format!("The application would have more than {STREAMS_TASKS_MAX} tasks.");
            return Err(TopologyNotReady::new(INCORRECTLY_PARTITIONED_TOPICS, detail));
        }
        check_internal_topics(&required, count)?;
        Ok(runs)
    }
}

/// The topics that a subtopology reads.
fn inputs(subtopology: &Subtopology) -> impl Iterator<Item = &Str> {
    let repartitioned = subtopology
        .repartition_source_topics
        .iter()
        .map(|topic| &topic.name);
    subtopology.source_topics.iter().chain(repartitioned)
}

/// Joins the first few of these names for a message.
fn abbreviated_list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let mut names: Vec<&str> = names.take(LISTED_MAX + 1).collect();
    if names.len() > LISTED_MAX {
        names[LISTED_MAX] = "...";
    }
    names.join(", ")
}

/// The number of partitions of each repartition topic: its own if the application sets one, or the largest number among
/// the topics from which its records may come. 0 if that depends on itself.
fn repartition_counts<'a>(
    subtopologies: &'a [Subtopology],
    count: PartitionCountFn<'_>,
) -> BTreeMap<&'a str, i32> {
    let all = subtopologies
        .iter()
        .flat_map(|subtopology| &subtopology.repartition_source_topics);
    let mut internal: BTreeMap<&str, i32> =
        all.map(|topic| (topic.name.as_str(), topic.partitions)).collect();
    let mut readers: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, subtopology) in subtopologies.iter().enumerate() {
        for topic in inputs(subtopology) {
            readers.entry(topic.as_str()).or_default().push(index);
        }
    }
    let known_counts = readers.keys().map(|topic| {
        let known_counts = internal.get(topic).copied();
        (known_counts.unwrap_or_else(|| count(topic)), *topic)
    });
    let mut known_counts: Vec<(i32, &str)> = known_counts
        .filter(|(known_counts, _)| *known_counts > 0)
        .collect();
    known_counts.sort_unstable_by(|one, other| other.cmp(one));
    // The largest number comes first, so that the first number that reaches a subtopology is its largest.
    let mut is_reached = vec![false; subtopologies.len()];
    for (number, topic) in known_counts {
        let mut open = vec![topic];
        while let Some(topic) = open.pop() {
            for index in readers.get(topic).into_iter().flatten() {
                if std::mem::replace(&mut is_reached[*index], true) {
                    continue;
                }
                for written in &subtopologies[*index].repartition_sink_topics {
                    if let Some(unknown) = internal
                        .get_mut(written.as_str())
                        .filter(|known_counts| **known_counts == 0)
                    {
                        *unknown = number;
                        open.push(written.as_str());
                    }
                }
            }
        }
    }
    internal
}

/// Gives copartitioned topics the same number of partitions.
///
/// # Errors
/// Their fixed partition counts differ.
fn copartition<'a>(
    subtopologies: &'a [Subtopology],
    internal: &mut BTreeMap<&'a str, i32>,
    count: PartitionCountFn<'_>,
) -> Result<(), TopologyNotReady> {
    let set = subtopologies
        .iter()
        .flat_map(|subtopology| &subtopology.repartition_source_topics);
    let set = set.filter(|topic| topic.partitions > 0);
    let set: BTreeMap<&str, i32> = set.map(|topic| (topic.name.as_str(), topic.partitions)).collect();
    for subtopology in subtopologies {
        for group in &subtopology.copartition_groups {
            let topics = copartitioned_topics(subtopology, group);
            let fixed = topics
                .iter()
                .filter_map(|topic| match internal.contains_key(topic) {
                    true => set.get(topic).map(|set| (*topic, *set)),
                    false => Some((*topic, count(topic))),
                });
            let fixed: Vec<(&str, i32)> = fixed.collect();
            let number = match fixed.first() {
                Some((_, first)) if fixed.iter().all(|(_, number)| number == first) => *first,
                Some(_) => {
                    let fixed: Vec<String> =
                        fixed.iter().map(|(t, number)| format!("{t}={number}")).collect();
                    let fixed = abbreviated_list(fixed.iter().map(String::as_str));
                    let detail =
                        format!("Topics that are joined have different numbers of partitions: {fixed}.");
                    return Err(TopologyNotReady::new(INCORRECTLY_PARTITIONED_TOPICS, detail));
                }
                None => topics.iter().map(|topic| internal[topic]).max().unwrap_or(0),
            };
            for topic in topics {
                if let Some(planned) = internal.get_mut(topic) {
                    *planned = number;
                }
            }
        }
    }
    Ok(())
}

/// The topics of a copartition group.
fn copartitioned_topics<'a>(subtopology: &'a Subtopology, group: &CopartitionGroup) -> Vec<&'a str> {
    let at = |index: &i16| usize::try_from(*index).unwrap_or(usize::MAX);
    let sources = group.source_topics.iter();
    let sources = sources.filter_map(|index| subtopology.source_topics.get(at(index)));
    let internal = group.repartition_source_topics.iter();
    let internal = internal.filter_map(|index| subtopology.repartition_source_topics.get(at(index)));
    let internal = internal.map(|topic| &topic.name);
    sources.chain(internal).map(Str::as_str).collect()
}

/// Checks the application's internal topics.
fn check_internal_topics(
    required: &[(&TopicInfo, i32)],
    count: PartitionCountFn<'_>,
) -> Result<(), TopologyNotReady> {
    let present = required
        .iter()
        .map(|(topic, partitions)| (*topic, *partitions, count(&topic.name)));
    let (absent, present): (Vec<_>, Vec<_>) = present.partition(|(_, _, present)| *present == 0);
    let wrong = present
        .iter()
        .filter(|(_, partitions, present)| partitions != present);
    let wrong = wrong.map(|(topic, partitions, present)| {
        format!("{} has {present} partitions instead of {partitions}", topic.name)
    });
    let wrong: Vec<String> = wrong.take(LISTED_MAX + 1).collect();
    if !wrong.is_empty() {
        let detail = format!(
            "Internal topics do not fit: {}.",
            abbreviated_list(wrong.iter().map(String::as_str))
        );
        return Err(TopologyNotReady::new(INCORRECTLY_PARTITIONED_TOPICS, detail));
    }
    if absent.is_empty() {
        return Ok(());
    }
    let names = absent.iter().map(|(topic, _, _)| topic.name.as_str());
    let missing = absent.iter().map(|(topic, partitions, _)| NewTopic {
        name: topic.name.clone(),
        partitions: *partitions,
        replication_factor: match topic.replication_factor {
            0 => -1,
            set => set,
        },
        configs: topic
            .topic_configs
            .iter()
            .map(|config| (config.key.clone(), Some(config.value.clone())))
            .collect(),
        ..NewTopic::default()
    });
    Err(TopologyNotReady {
        status: MISSING_INTERNAL_TOPICS,
        detail: format!("Internal topics are missing: {}.", abbreviated_list(names)),
        missing: missing.collect(),
    })
}

/// Validates the topology that a member has sent, and converts it to its stored form.
///
/// # Errors
/// STREAMS_INVALID_TOPOLOGY, or INVALID_REQUEST for subscriptions by pattern.
pub(super) fn validate_topology(
    topology: &sent::Topology,
) -> Result<StreamsGroupTopologyValue, HeartbeatError> {
    let pairs = |pairs: &[sent::KeyValue]| {
        let pairs = pairs.iter().map(|pair| KeyValue {
            key: pair.key.clone(),
            value: pair.value.clone(),
        });
        pairs.collect()
    };
    let topics = |topics: &[sent::TopicInfo]| {
        let topics = topics.iter().map(|topic| TopicInfo {
            name: topic.name.clone(),
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            topic_configs: pairs(&topic.topic_configs),
        });
        topics.collect()
    };
    let subtopologies = topology.subtopologies.iter().map(|subtopology| Subtopology {
        subtopology_id: subtopology.subtopology_id.clone(),
        source_topics: subtopology.source_topics.clone(),
        source_topic_regex: subtopology.source_topic_regex.clone(),
        state_changelog_topics: topics(&subtopology.state_changelog_topics),
        repartition_sink_topics: subtopology.repartition_sink_topics.clone(),
        repartition_source_topics: topics(&subtopology.repartition_source_topics),
        copartition_groups: subtopology
            .copartition_groups
            .iter()
            .map(|group| CopartitionGroup {
                source_topics: group.source_topics.clone(),
                source_topic_regex: group.source_topic_regex.clone(),
                repartition_source_topics: group.repartition_source_topics.clone(),
            })
            .collect(),
    });
    let mut subtopologies: Vec<Subtopology> = subtopologies.collect();
    sort(&mut subtopologies);
    if subtopologies
        .iter()
        .any(|subtopology| !subtopology.source_topic_regex.is_empty())
    {
        return Err(invalid(
            "Regular expressions for source topics are not supported.",
        ));
    }
    match validation_error(&subtopologies) {
        Some(problem) => Err(HeartbeatError(ErrorCode::STREAMS_INVALID_TOPOLOGY, Some(problem))),
        None => Ok(StreamsGroupTopologyValue {
            epoch: topology.epoch,
            subtopologies,
        }),
    }
}

fn sort(subtopologies: &mut [Subtopology]) {
    subtopologies.sort_by(|one, other| one.subtopology_id.cmp(&other.subtopology_id));
}

/// Why a topology is invalid, regardless of which topics exist.
fn validation_error(subtopologies: &[Subtopology]) -> Option<String> {
    if count_names(subtopologies) > TOPOLOGY_NAMES_MAX {
        return Some(format!(
            "A topology may have {TOPOLOGY_NAMES_MAX} subtopologies and topics together."
        ));
    }
    if subtopologies
        .iter()
        .any(|subtopology| subtopology.subtopology_id.len() > SUBTOPOLOGY_ID_BYTES_MAX)
    {
        return Some(format!(
            "The id of a subtopology may have {SUBTOPOLOGY_ID_BYTES_MAX} bytes."
        ));
    }
    if let Some(pair) = subtopologies
        .windows(2)
        .find(|pair| pair[0].subtopology_id == pair[1].subtopology_id)
    {
        return Some(format!(
            "Two subtopologies are called {}.",
            pair[0].subtopology_id
        ));
    }
    for subtopology in subtopologies {
        let changelogs = subtopology.state_changelog_topics.iter();
        let topics = inputs(subtopology).chain(&subtopology.repartition_sink_topics);
        for topic in topics.chain(changelogs.clone().map(|log| &log.name)) {
            if is_internal(topic) {
                return Some(format!(
                    "A topology cannot use {topic}, which belongs to the broker."
                ));
            }
            if !is_valid_name(topic) {
                return Some(format!("{topic:?} is no name of a topic."));
            }
        }
        if let Some(log) = changelogs.clone().find(|log| log.partitions != 0) {
            return Some(format!(
                "The number of partitions of changelog {} cannot be set.",
                log.name
            ));
        }
        if let Some(topic) = subtopology
            .repartition_source_topics
            .iter()
            .find(|topic| topic.partitions < 0)
        {
            return Some(format!(
                "Repartition topic {} has fewer than 0 partitions.",
                topic.name
            ));
        }
        let is_complete = |group: &CopartitionGroup| {
            group.source_topics.len() + group.repartition_source_topics.len()
                == copartitioned_topics(subtopology, group).len()
        };
        if !subtopology.copartition_groups.iter().all(is_complete) {
            return Some(format!(
                "Copartition groups of {} have topics that it lacks.",
                subtopology.subtopology_id
            ));
        }
    }
    let counts = repartition_counts(subtopologies, &|_| 1);
    let unknown = counts.iter().find(|(_, count)| **count == 0);
    unknown.map(|(topic, _)| format!("The number of partitions of repartition topic {topic} cannot be told."))
}

fn count_names(subtopologies: &[Subtopology]) -> usize {
    let names = subtopologies.iter().map(|subtopology| {
        let groups = subtopology.copartition_groups.iter();
        let joined =
            groups.map(|group| 1 + group.source_topics.len() + group.repartition_source_topics.len());
        let topics = subtopology
            .repartition_source_topics
            .iter()
            .chain(&subtopology.state_changelog_topics);
        let configured = topics.map(|topic| 1 + topic.topic_configs.len());
        1 + subtopology.source_topics.len()
            + subtopology.repartition_sink_topics.len()
            + configured.sum::<usize>()
            + joined.sum::<usize>()
    });
    names.sum()
}

/// Approximate memory of a topology whose record has this size.
pub(super) fn memory_bytes(value: &StreamsGroupTopologyValue, record_bytes: usize) -> usize {
    record_bytes + NAME_BYTES * count_names(&value.subtopologies)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(words: &str) -> Vec<Str> {
        words.split_whitespace().map(Str::from).collect()
    }

    /// Topics such as `a b=4`: the second one has its own number of partitions.
    fn infos(words: &str) -> Vec<sent::TopicInfo> {
        let infos = words.split_whitespace().map(|word| {
            let (name, partitions) = word.split_once('=').unwrap_or((word, "0"));
            sent::TopicInfo {
                name: name.into(),
                partitions: partitions.parse().unwrap(),
                ..Default::default()
            }
        });
        infos.collect()
    }

    /// `reads` topics of others and `rereads` its own repartition topics; all of them are joined if it `joins`.
    fn subtopology_id(
        name: &str,
        reads: &str,
        rereads: &str,
        writes: &str,
        changelogs: &str,
        joins: bool,
    ) -> sent::Subtopology {
        let group = sent::CopartitionGroup {
            source_topics: (0..texts(reads).len() as i16).collect(),
            repartition_source_topics: (0..texts(rereads).len() as i16).collect(),
            ..Default::default()
        };
        sent::Subtopology {
            subtopology_id: name.into(),
            source_topics: texts(reads),
            repartition_source_topics: infos(rereads),
            repartition_sink_topics: texts(writes),
            state_changelog_topics: infos(changelogs),
            copartition_groups: joins.then_some(group).into_iter().collect(),
            ..Default::default()
        }
    }

    /// The plan of a topology for topics such as `a=3 b=4`.
    #[track_caller]
    fn check(subtopologies: Vec<sent::Subtopology>, topics: &str, expected: &str) {
        let counts: BTreeMap<&str, i32> = topics
            .split_whitespace()
            .map(|word| word.split_once('=').unwrap())
            .map(|(name, count)| (name, count.parse().unwrap()))
            .collect();
        let topology = sent::Topology {
            epoch: 0,
            subtopologies,
        };
        let shown = match validate_topology(&topology) {
            Err(HeartbeatError(code, message)) => format!("{}: {}", code.name(), message.unwrap_or_default()),
            Ok(value) => match Topology::new(value).plan(&|name| counts.get(name).copied().unwrap_or(0)) {
                Ok(parts) => {
                    let parts = parts
                        .iter()
                        .map(|subtopology| format!("{}={}", subtopology.name, subtopology.tasks));
                    parts.collect::<Vec<_>>().join(" ")
                }
                Err(not_ready) => {
                    let missing = not_ready.missing.iter();
                    let missing = missing.map(|topic| format!(" {}={}", topic.name, topic.partitions));
                    format!(
                        "{} {}{}",
                        not_ready.status,
                        not_ready.detail,
                        missing.collect::<String>()
                    )
                }
            },
        };
        assert_eq!(shown, expected);
    }

    /// Words are repartitioned, and counted in a table.
    fn word_count() -> Vec<sent::Subtopology> {
        vec![
            subtopology_id("1", "", "words", "", "counts", false),
            subtopology_id("0", "lines", "", "words", "", false),
        ]
    }

    #[test]
    fn internal_topics_follow_those_that_the_application_reads() {
        check(word_count(), "", "1 Source topics lines are missing.");
        let missing = "3 Internal topics are missing: words, counts. words=4 counts=4";
        check(word_count(), "lines=4", missing);
        check(
            word_count(),
            "lines=4 words=4",
            "3 Internal topics are missing: counts. counts=4",
        );
        check(word_count(), "lines=4 words=4 counts=4", "0=4 1=4");
        let grown = "2 Internal topics do not fit: words has 4 partitions instead of 6, counts has 4 partitions \
                     instead of 6.";
        check(word_count(), "lines=6 words=4 counts=4", grown);
    }

    #[test]
    fn a_repartition_topic_has_the_largest_number_of_partitions_that_leads_to_it() {
        // `b` comes back to the part that writes it.
        let subtopologies = || {
            vec![
                subtopology_id("0", "x", "b", "a", "", false),
                subtopology_id("1", "y", "a", "b", "", false),
                subtopology_id("2", "", "c=7", "d", "", false),
                subtopology_id("3", "", "d", "c", "", false),
            ]
        };
        check(subtopologies(), "x=2 y=5 a=5 b=5 c=7 d=7", "0=5 1=5 2=7 3=7");
        let mut circle = subtopologies();
        circle.truncate(2);
        circle
            .iter_mut()
            .for_each(|subtopology| subtopology.source_topics.clear());
        let refused =
            "STREAMS_INVALID_TOPOLOGY: The number of partitions of repartition topic a cannot be told.";
        check(circle, "", refused);
    }

    #[test]
    fn topics_that_are_joined_have_equally_many_partitions() {
        check(
            vec![subtopology_id("0", "x y", "", "", "", true)],
            "x=2 y=2",
            "0=2",
        );
        let different = "2 Topics that are joined have different numbers of partitions: x=2, y=3.";
        check(
            vec![subtopology_id("0", "x y", "", "", "", true)],
            "x=2 y=3",
            different,
        );
        let with_inner = |own| {
            vec![
                subtopology_id("0", "x", own, "", "", true),
                subtopology_id("1", "y", "", "a", "", false),
            ]
        };
        check(
            with_inner("a"),
            "x=2 y=9",
            "3 Internal topics are missing: a. a=2",
        );
        let different = "2 Topics that are joined have different numbers of partitions: x=2, a=3.";
        check(with_inner("a=3"), "x=2 y=9", different);
        let inner_alone = vec![
            subtopology_id("0", "", "a b", "", "", true),
            subtopology_id("1", "y", "", "a", "", false),
            subtopology_id("2", "z", "", "b", "", false),
        ];
        check(
            inner_alone,
            "y=2 z=4",
            "3 Internal topics are missing: a, b. a=4 b=4",
        );
    }

    #[test]
    fn a_topology_that_can_never_run_is_refused() {
        for (subtopology, message) in [
            (
                subtopology_id("0", "__consumer_offsets", "", "", "", false),
                "A topology cannot use __consumer_offsets, which belongs to the broker.",
            ),
            (
                subtopology_id("0", "x/y", "", "", "", false),
                "\"x/y\" is no name of a topic.",
            ),
            (
                subtopology_id("0", "x", "", "", "log=3", false),
                "The number of partitions of changelog log cannot be set.",
            ),
            (
                subtopology_id("0", "x", "a=-1", "", "", false),
                "Repartition topic a has fewer than 0 partitions.",
            ),
        ] {
            check(
                vec![subtopology],
                "",
                &format!("STREAMS_INVALID_TOPOLOGY: {message}"),
            );
        }
        let twice = vec![
            subtopology_id("0", "x", "", "", "", false),
            subtopology_id("0", "y", "", "", "", false),
        ];
        check(
            twice,
            "",
            "STREAMS_INVALID_TOPOLOGY: Two subtopologies are called 0.",
        );
        let many: Vec<String> = (0..6_000).map(|number| format!("t{number}")).collect();
        let many = subtopology_id("0", &many.join(" "), "", "", "", false);
        check(
            vec![many],
            "",
            "STREAMS_INVALID_TOPOLOGY: A topology may have 5000 subtopologies and topics together.",
        );
        let wide = "2 The application would have more than 20000 tasks.";
        check(vec![subtopology_id("0", "x", "", "", "", false)], "x=20001", wide);
    }

    #[test]
    fn a_table_may_have_the_topic_that_it_reads_as_its_changelog() {
        check(vec![subtopology_id("0", "x", "", "", "x", false)], "x=3", "0=3");
    }
}
