//! [`KeyGenerations`]: which records have offsets that a failover has used again.
//!
//! A failover gives the offsets after its cut to new records, and a sink may have written the lost ones. So a key that is made
//! of topic, partition and offset also has a *generation*. Within one, an offset has only one record.
//!
//! The link of a standby stores the history in [`GENERATIONS_TOPIC`], and hands it on with the primary's role. A link of 0.4.0
//! stores none. Its cluster has only the settings of its last rewind, which [`KeyGenerations::from_rewinds`] reads.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::record::{Batch, BatchBuilder, Batches, Compression, INFLATE_LIMIT_BYTES};
use klamm_protocol::{Str, Uuid};
use serde::{Deserialize, Serialize};

use crate::admin::TimeSpec;
use crate::{Admin, Cluster, Error};

/// The topic whose last record has a cluster's [`KeyGenerations`].
pub const GENERATIONS_TOPIC: Str = Str::from_static("__klamm_generations");

/// The key of each record, which names the format of its value.
const FORMAT: &[u8] = b"generations-1";

/// With more ends than these, the oldest failover is forgotten. That takes about 10 MB of JSON.
const ENDS_MAX: usize = 1_000_000;

/// The failovers of a cluster and of the primaries before it. Drills and planned switches are not among them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyGenerations {
    /// The value of `klamm.standby.generation` up to which this history is complete.
    complete_to: u64,
    /// The generation of the records before all `failovers`.
    first: u64,
    /// Oldest first.
    failovers: Vec<FailoverCut>,
    /// The topics that a switch has given another id since the last failover, by name.
    switched: BTreeMap<String, SwitchedTopic>,
    /// The topics that a link has left out: names, or prefixes with a `*`.
    local_topics: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FailoverCut {
    generation: u64,
    /// By topic, where each partition has ended. One that is not listed has ended at 0.
    ends: BTreeMap<String, Vec<i64>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SwitchedTopic {
    id: String,
    first_id: String,
}

impl FailoverCut {
    fn end_of(&self, topic: &str, partition: i32) -> i64 {
        let index = usize::try_from(partition).ok();
        let end = index.and_then(|index| self.ends.get(topic)?.get(index));
        end.copied().unwrap_or(0)
    }
}

/// The generation and the ends in a value of `klamm.mirror.rewind`: `GENERATION:TOPIC-ID:END@EPOCH,END@EPOCH,...`.
pub fn parse_rewind(rewind: &str) -> Option<(u64, Vec<i64>)> {
    let generation = rewind.split_once(':')?.0.parse().ok()?;
    let partitions = rewind.rsplit(':').next()?.split(',');
    let ends = partitions.map(|partition| partition.split_once('@')?.0.parse::<i64>().ok());
    Some((generation, ends.collect::<Option<Vec<i64>>>()?))
}

impl KeyGenerations {
    /// The generations of a cluster that has stored no history, from each topic's name and its `klamm.mirror.rewind`.
    /// The settings do not tell a switch from a failover, and show only the last one.
    pub fn from_rewinds(generation: u64, rewinds: &BTreeMap<String, String>) -> KeyGenerations {
        if generation == 0 {
            return KeyGenerations::default();
        }
        let ends = rewinds.iter().filter_map(|(topic, rewind)| {
            let (rewound, ends) = parse_rewind(rewind)?;
            (rewound == generation).then(|| (topic.clone(), ends))
        });
        let mut generations = KeyGenerations {
            first: generation - 1,
            ..KeyGenerations::default()
        };
        generations.add_failover(generation, ends.collect());
        generations
    }

    /// Begins a generation at these ends, by topic. The old primary may have had further records in any partition.
    pub fn add_failover(&mut self, generation: u64, ends: BTreeMap<String, Vec<i64>>) {
        debug_assert!(generation > self.present(), "a generation is used once");
        self.failovers.push(FailoverCut { generation, ends });
        self.switched.clear();
        self.complete_to = generation;
        let count_ends = |failovers: &[FailoverCut]| -> usize {
            let topics = failovers.iter().flat_map(|failover| failover.ends.values());
            topics.map(Vec::len).sum()
        };
        while self.failovers.len() > 1 && count_ends(&self.failovers) > ENDS_MAX {
            self.first = self.failovers.remove(0).generation;
        }
    }

    /// Notes that a switch has moved a topic to a cluster in which it has another id.
    pub fn add_switched_topic(&mut self, topic: &str, old_id: &str, new_id: &str) {
        let before = self.switched.remove(topic).filter(|before| before.id == old_id);
        let switched = SwitchedTopic {
            id: new_id.to_owned(),
            first_id: before.map_or_else(|| old_id.to_owned(), |before| before.first_id),
        };
        self.switched.insert(topic.to_owned(), switched);
    }

    /// Notes topics that each cluster has for itself: names, or prefixes with a `*`.
    pub fn add_local_topics(&mut self, patterns: &[String]) {
        self.local_topics.extend(patterns.iter().cloned());
    }

    /// The value of `klamm.standby.generation` up to which this history is complete. It does not hold in a cluster with a
    /// higher one.
    pub fn complete_to(&self) -> u64 {
        self.complete_to
    }

    /// Notes that the cluster has got this generation without a failover.
    pub fn set_complete_to(&mut self, generation: u64) {
        self.complete_to = generation;
    }

    /// Whether this history holds for a topic. One that no link copies has other records in each cluster, also after a switch.
    pub fn covers(&self, topic: &str) -> bool {
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => topic.starts_with(prefix),
            None => pattern == topic,
        };
        !topic.starts_with("__") && !self.local_topics.iter().any(matches)
    }

    /// The generation of new records.
    pub fn present(&self) -> u64 {
        self.failovers.last().map_or(self.first, |last| last.generation)
    }

    /// The generation of a record. It stays the same for as long as the topic has the record.
    pub fn generation_at(&self, topic: &str, partition: i32, offset: i64) -> u64 {
        let mut failovers = self.failovers.iter();
        let begun = failovers.rfind(|failover| failover.end_of(topic, partition) <= offset);
        begun.map_or(self.first, |failover| failover.generation)
    }

    /// Where the last failover has ended a partition; `None` if there was none.
    pub fn last_cut(&self, topic: &str, partition: i32) -> Option<i64> {
        self.failovers.last().map(|last| last.end_of(topic, partition))
    }

    /// The id that the topic with this name and id had before the switches since the last failover.
    pub fn first_id(&self, topic: &str, id: Uuid) -> Uuid {
        let id_text = id.to_string();
        let switched = self.switched.get(topic).filter(|switched| switched.id == id_text);
        (switched.and_then(|switched| switched.first_id.parse().ok())).unwrap_or(id)
    }

    /// The batch that stores this history at an offset of [`GENERATIONS_TOPIC`].
    ///
    /// # Panics
    /// Never: maps with texts as keys can be written as JSON.
    pub fn to_batch(&self, offset: i64, now_ms: i64) -> Batch {
        let value = serde_json::to_vec(self).expect("all keys are texts");
        let mut batch = BatchBuilder::new(Compression::Lz4);
        batch.at(offset, 0);
        batch.append(now_ms, Some(FORMAT), Some(&value));
        batch.finish()
    }

    /// The history in such a batch; `None` if it has an unknown format.
    pub fn from_batch(batch: &Batch) -> Option<KeyGenerations> {
        let record = batch.records(INFLATE_LIMIT_BYTES).ok()?.next()?.ok()?;
        let value = record.value.filter(|_| record.key.as_deref() == Some(FORMAT))?;
        serde_json::from_slice(&value).ok()
    }

    /// Reads the history of a cluster; `None` if it has none.
    ///
    /// # Errors
    /// [`Error::Refused`] without the right to read [`GENERATIONS_TOPIC`]; those of `Cluster::call`.
    pub async fn read(cluster: &Cluster) -> Result<Option<KeyGenerations>, Error> {
        let wanted = [((GENERATIONS_TOPIC, 0), TimeSpec::Latest)].into();
        let ends = match Admin::new(cluster.clone()).offsets(&wanted).await {
            Err(Error::NoTopic { .. }) => return Ok(None),
            ends => ends?,
        };
        let end = ends.values().find_map(|end| end.offset);
        match end {
            Some(end) if end > 0 => Box::pin(cluster.retrying(|| fetch_history(cluster, end - 1))).await,
            _ => Ok(None),
        }
    }
}

async fn fetch_history(cluster: &Cluster, offset: i64) -> Result<Option<KeyGenerations>, Error> {
    // The first batch comes whole, whatever the limits are.
    let request = FetchRequest {
        max_bytes: 1,
        topics: vec![FetchTopic {
            topic: GENERATIONS_TOPIC,
            partitions: vec![FetchPartition {
                fetch_offset: offset,
                partition_max_bytes: 1,
                ..FetchPartition::default()
            }],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let topic = GENERATIONS_TOPIC;
    cluster.refresh(Some(std::slice::from_ref(&topic)), false).await?;
    let leader = cluster.leader(&topic, 0).await?;
    let response = cluster.call(leader, &request).await?;
    let what = || format!("reading {topic}");
    Error::check(what, response.error_code, None)?;
    for data in response.responses.into_iter().flat_map(|found| found.partitions) {
        Error::check(what, data.error_code, None)?;
        if let Some(Ok(batch)) = Batches::new(data.records.unwrap_or_default().to_bytes()).next() {
            return Ok(KeyGenerations::from_batch(&batch));
        }
    }
    // A new leader has not committed the record yet.
    Err(Error::NoLeader { topic, partition: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ends(ends: &[i64]) -> BTreeMap<String, Vec<i64>> {
        [("t".to_owned(), ends.to_vec())].into()
    }

    #[test]
    fn a_record_keeps_its_generation_through_later_switches_and_failovers() {
        let mut generations = KeyGenerations::default();
        generations.set_complete_to(4);
        assert_eq!((generations.present(), generations.last_cut("t", 0)), (0, None));
        generations.add_failover(5, ends(&[10, 3]));
        generations.set_complete_to(6);
        generations.add_failover(10, ends(&[20, 3]));
        let stored = KeyGenerations::from_batch(&generations.to_batch(0, 0)).unwrap();
        let records = [(0, 9), (0, 10), (0, 19), (0, 20), (1, 2), (1, 3), (2, 0)];
        let found = records.map(|(partition, offset)| stored.generation_at("t", partition, offset));
        assert_eq!(found, [0, 5, 5, 10, 0, 10, 10]);
        assert_eq!(stored.generation_at("new", 0, 0), 10);
        assert_eq!((stored.complete_to(), stored.last_cut("t", 0)), (10, Some(20)));
    }

    #[test]
    fn a_history_has_a_bounded_size_and_uses_no_generation_again() {
        let mut generations = KeyGenerations::default();
        for generation in [1, 2] {
            generations.add_failover(generation, ends(&vec![5; ENDS_MAX]));
        }
        assert_eq!(generations.failovers.len(), 1);
        assert_eq!(
            [4, 5].map(|offset| generations.generation_at("t", 0, offset)),
            [1, 2]
        );
    }

    #[test]
    fn a_topic_keeps_its_first_id_through_switches_unless_it_is_created_again() {
        let [a, b, c] = ["a", "b", "c"].map(|letter| format!("{letter:A<22}"));
        let id = |text: &String| text.parse::<Uuid>().unwrap();
        let mut generations = KeyGenerations::default();
        generations.add_switched_topic("t", &a, &b);
        assert_eq!(generations.first_id("t", id(&b)), id(&a));
        assert_eq!(generations.first_id("t", id(&c)), id(&c));
        generations.add_switched_topic("t", &b, &c);
        assert_eq!(generations.first_id("t", id(&c)), id(&a));
        generations.add_switched_topic("t", &b, &a);
        assert_eq!(generations.first_id("t", id(&a)), id(&b));
    }

    #[test]
    fn a_history_does_not_cover_the_topics_that_no_link_copies() {
        let mut generations = KeyGenerations::default();
        generations.add_local_topics(&["tmp-*".to_owned(), "audit".to_owned()]);
        let topics = ["tmp-1", "audit", "__own", "audits", "tmp"];
        assert_eq!(
            topics.map(|topic| generations.covers(topic)),
            [false, false, false, true, true]
        );
    }
}
