//! The partitions that the share coordinator has state for, for one group.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::stored::share_group::{
    ShareGroupStatePartitionMetadataValue, TopicInfo, TopicPartitionsInfo,
};
use klamm_protocol::{CollectMap, ErrorCode, Str, Uuid};

use super::super::context::GroupContext;
use super::super::interface::TopicCatalog;
use super::super::records::share_states_record;
use super::super::state_task::StateTask;
use super::{ShareGroup, StateResponses};
use crate::config::{GroupTimes, StreamsRules};
use crate::coordinator::share::{StateRequest, StateResponse};

/// The maximum number of partitions in one request to the share coordinator.
const REQUEST_PARTITIONS_MAX: usize = 1_000;

/// The pause before the initialization of partitions that did not fit is retried.
const RETRY_MS: u64 = 30_000;

/// Approximate memory of a partition's state in the share coordinator, without the group's id.
const STATE_BYTES: usize = 300;

/// Partitions by topic id, with the topic's name.
type PartitionsByTopicId = BTreeMap<Uuid, (Str, BTreeSet<i32>)>;

/// The partitions for which the share coordinator has state of one group. Kafka: `ShareGroupStatePartitionMetadata`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct StatePartitions {
    /// Partitions that are being initialized or deleted. After a crash, that is repeated.
    initializing: PartitionsByTopicId,
    /// Initialized partitions, which members may read.
    initialized: PartitionsByTopicId,
    /// Topics whose state is being deleted.
    deleting: BTreeMap<Uuid, Str>,
}

impl StatePartitions {
    pub(crate) fn is_empty(&self) -> bool {
        self.initializing.is_empty() && self.initialized.is_empty()
    }

    /// The number of partitions that the share coordinator may have state for.
    pub(crate) fn count(&self) -> usize {
        let initialized = self.initialized.values().map(|(_, partitions)| partitions.len());
        let new = self.initializing.iter().map(|(topic, (_, partitions))| {
            let is_new = |partition: &&i32| !self.is_initialized(*topic, **partition);
            partitions.iter().filter(is_new).count()
        });
        initialized.chain(new).sum()
    }

    /// Every topic that the share coordinator may have state for.
    pub(crate) fn topics(&self) -> impl Iterator<Item = Uuid> {
        let all = self.initializing.keys().chain(self.initialized.keys());
        let topics: BTreeSet<Uuid> = all.copied().collect();
        topics.into_iter()
    }

    /// Partitions that members may read, by topic.
    pub(crate) fn readable(&self) -> &PartitionsByTopicId {
        &self.initialized
    }

    /// Marks a topic as being deleted: no member may read it any more. Returns its partitions.
    pub(crate) fn begin_to_delete(&mut self, topic: Uuid) -> BTreeSet<i32> {
        if let Some((name, partitions)) = self.initialized.remove(&topic) {
            for partition in partitions {
                add(&mut self.initializing, topic, &name, partition);
            }
        }
        let Some((name, partitions)) = self.initializing.get(&topic) else {
            return BTreeSet::new();
        };
        self.deleting.insert(topic, name.clone());
        partitions.clone()
    }

    /// Records that the share coordinator has deleted its state of a partition.
    pub(crate) fn deleted(&mut self, topic: Uuid, partition: i32) {
        remove(&mut self.initializing, topic, partition);
        // A member has subscribed again while the deletion was underway: the partition is initialized again.
        remove(&mut self.initialized, topic, partition);
        if !self.initializing.contains_key(&topic) {
            self.deleting.remove(&topic);
        }
    }

    /// Removes deleted topics. Returns whether there were any.
    pub(crate) fn remove_named(&mut self, names: &BTreeSet<Str>) -> bool {
        let mut any = false;
        self.deleting.retain(|_, name| !names.contains(name));
        for topics in [&mut self.initializing, &mut self.initialized] {
            topics.retain(|_, (name, _)| {
                let is_gone = names.contains(name);
                any |= is_gone;
                !is_gone
            });
        }
        any
    }

    fn partitions(&self, topic: Uuid) -> impl Iterator<Item = &BTreeSet<i32>> {
        let all = [&self.initializing, &self.initialized].into_iter();
        all.filter_map(move |topics| topics.get(&topic).map(|(_, partitions)| partitions))
    }

    /// Whether the initialization of any partition of a topic has begun.
    fn has_topic(&self, topic: Uuid) -> bool {
        self.partitions(topic).next().is_some()
    }

    /// Whether the initialization of a partition has begun.
    fn has(&self, topic: Uuid, partition: i32) -> bool {
        self.partitions(topic)
            .any(|partitions| partitions.contains(&partition))
    }

    /// Whether members may read a partition.
    fn is_initialized(&self, topic: Uuid, partition: i32) -> bool {
        let existing = self.initialized.get(&topic);
        existing.is_some_and(|(_, partitions)| partitions.contains(&partition))
    }

    /// Marks a partition as being initialized.
    pub(crate) fn begin(&mut self, topic: Uuid, name: &Str, partition: i32) {
        add(&mut self.initializing, topic, name, partition);
    }

    /// Records that the share coordinator has initialized a partition, so that members may read it.
    pub(crate) fn initialized(&mut self, topic: Uuid, partition: i32) {
        if let Some(name) = remove(&mut self.initializing, topic, partition) {
            self.deleting.remove(&topic);
            add(&mut self.initialized, topic, &name, partition);
        }
    }
}

fn add(to: &mut PartitionsByTopicId, topic: Uuid, name: &Str, partition: i32) {
    let (_, partitions) = to.entry(topic).or_insert_with(|| (name.clone(), BTreeSet::new()));
    partitions.insert(partition);
}

fn remove(from: &mut PartitionsByTopicId, topic: Uuid, partition: i32) -> Option<Str> {
    let (name, partitions) = from.get_mut(&topic)?;
    partitions.remove(&partition);
    let name = name.clone();
    if partitions.is_empty() {
        from.remove(&topic);
    }
    Some(name)
}

/// A view of the topics that has only the partitions that the share coordinator has initialized.
pub(super) struct InitializedTopics<'a> {
    pub topics: &'a dyn TopicCatalog,
    pub states: &'a StatePartitions,
}

impl TopicCatalog for InitializedTopics<'_> {
    fn id_of(&self, name: &str) -> Option<Uuid> {
        let id = self.topics.id_of(name)?;
        self.states.initialized.contains_key(&id).then_some(id)
    }

    fn name_of(&self, id: Uuid) -> Option<Str> {
        self.topics.name_of(id)
    }

    fn partition_count(&self, name: &str) -> i32 {
        let existing = self
            .topics
            .id_of(name)
            .and_then(|id| self.states.initialized.get(&id));
        existing.map_or(0, |(_, partitions)| {
            i32::try_from(partitions.len()).unwrap_or(i32::MAX)
        })
    }

    fn times_of(&self, kind: &str, group: &Str) -> GroupTimes {
        self.topics.times_of(kind, group)
    }

    fn streams_rules_of(&self, group: &Str) -> StreamsRules {
        self.topics.streams_rules_of(group)
    }
}

impl ShareGroup {
    /// Asks the share coordinator to initialize the subscribed partitions that have no state yet. `changes` is the
    /// number of topic changes so far. Returns whether there were any such partitions.
    pub(super) fn initialize(
        &mut self,
        topics: &dyn TopicCatalog,
        changes: u64,
        cx: &mut GroupContext<'_>,
    ) -> bool {
        if self.is_busy {
            return true;
        }
        let retries = self
            .retry_ms
            .take_if(|at_ms| *at_ms <= cx.now.elapsed_ms)
            .is_some();
        if self.complete_as_of == Some(changes) && !retries {
            return false;
        }
        let before = (self.states.clone(), self.added.clone());
        let mut to_initialize = Vec::new();
        for name in self.base.topic_names() {
            let Some(topic_id) = topics.id_of(name) else {
                continue;
            };
            let partitions = 0..topics.partition_count(name);
            let unseen: Vec<i32> = partitions
                .clone()
                .filter(|partition| !self.states.has(topic_id, *partition))
                .collect();
            // Partitions that are added to a known topic start at their first record, so that none is missed.
            if self.states.has_topic(topic_id) {
                self.added
                    .extend(unseen.iter().map(|partition| (topic_id, *partition)));
            }
            for partition in unseen {
                self.states.begin(topic_id, &name.into(), partition);
            }
            let missing = partitions.filter(|partition| !self.states.is_initialized(topic_id, *partition));
            to_initialize.extend(missing.take(REQUEST_PARTITIONS_MAX - to_initialize.len()).map(
                |partition| {
                    let is_added = self.added.contains(&(topic_id, partition));
                    (topic_id, partition, if is_added { 0 } else { -1 })
                },
            ));
            if to_initialize.len() == REQUEST_PARTITIONS_MAX {
                break;
            }
        }
        if to_initialize.is_empty() {
            self.complete_as_of = Some(changes);
            return false;
        }
        let mut states = Vec::with_capacity(to_initialize.len());
        for (topic_id, partition, start_offset) in to_initialize {
            let request = StateRequest::Initialize {
                state_epoch: self.base.epochs.group,
                start_offset,
            };
            states.push((self.key(topic_id, partition), request));
        }
        if !self.has_capacity_for_states(cx) {
            let group = &self.base.id;
            tracing::warn!(%group, "a share group's partitions exceed message.max.bytes or klamm.group.memory.bytes");
            (self.states, self.added) = before;
            self.retry_ms = Some(cx.now.elapsed_ms + RETRY_MS);
            self.complete_as_of = Some(changes);
            return false;
        }
        self.write_states(cx);
        self.send_state_requests(StateTask::Initialize, states, cx);
        true
    }

    /// Handles the share coordinator's responses to an initialization. Partitions that failed are retried.
    pub(super) fn initialized(&mut self, responses: &StateResponses, cx: &mut GroupContext<'_>) {
        for (key, response) in responses {
            match response.error.is_none() {
                true => {
                    self.added.remove(&(key.topic_id, key.partition));
                    self.states.initialized(key.topic_id, key.partition);
                }
                false => {
                    let (group, topic, code) = (&self.base.id, key.topic_id, response.error);
                    tracing::warn!(%group, %topic, partition = key.partition, ?code, "a share group cannot begin");
                }
            }
        }
        let is_fenced = |response: &StateResponse| response.error == ErrorCode::FENCED_STATE_EPOCH;
        if responses.iter().any(|(_, response)| is_fenced(response)) {
            // A power cut has lost the group's later epochs, but the share coordinator still has them.
            self.base.raise_epoch(cx);
        }
        self.write_states(cx);
        self.base.invalidate_topics();
        // The next assignment need not wait until the current one is old enough.
        self.base.epochs.assigned_at_ms = 0;
    }

    /// Handles the share coordinator's responses to a deletion.
    pub(super) fn deleted(&mut self, responses: &StateResponses, cx: &mut GroupContext<'_>) {
        for (key, response) in responses {
            if response.error.is_none() {
                self.states.deleted(key.topic_id, key.partition);
            }
        }
        self.complete_as_of = None;
        self.base.invalidate_topics();
        self.write_states(cx);
    }

    /// Approximate memory that the share coordinator needs for the group.
    fn states_bytes(&self) -> usize {
        self.states.count() * (STATE_BYTES + self.base.id.len())
    }

    /// Whether the partitions that it has now fit into its record, and into the memory of all groups.
    pub(super) fn has_capacity_for_states(&self, cx: &GroupContext<'_>) -> bool {
        let record = share_states_record(cx.now.unix_ms, &self.base.id, Some(&self.states.stored()));
        let more = self.states_bytes().saturating_sub(self.memory.bytes());
        cx.record_if_fits(record).is_some() && (more == 0 || self.memory.has_capacity(more))
    }

    pub(super) fn write_states(&mut self, cx: &mut GroupContext<'_>) {
        self.memory.change(self.memory.bytes(), self.states_bytes());
        let value = self.states.stored();
        cx.outbox
            .record_or_fail(share_states_record(cx.now.unix_ms, &self.base.id, Some(&value)));
    }

    /// Applies a record of the log.
    pub(crate) fn replay_states(&mut self, value: ShareGroupStatePartitionMetadataValue) {
        let partitions = |topics: Vec<TopicPartitionsInfo>| -> PartitionsByTopicId {
            let topics = topics.into_iter();
            topics
                .map(|topic| {
                    let partitions = topic.partitions.into_iter().collect();
                    (topic.topic_id, (topic.topic_name, partitions))
                })
                .collect_map()
        };
        let deleting = value.deleting_topics.into_iter();
        self.states = StatePartitions {
            initializing: partitions(value.initializing_topics),
            initialized: partitions(value.initialized_topics),
            deleting: deleting
                .map(|topic| (topic.topic_id, topic.topic_name))
                .collect_map(),
        };
        self.memory.change(self.memory.bytes(), self.states_bytes());
    }
}

impl StatePartitions {
    fn stored(&self) -> ShareGroupStatePartitionMetadataValue {
        let topics = |topics: &PartitionsByTopicId| -> Vec<TopicPartitionsInfo> {
            let topics = topics.iter();
            topics
                .map(|(topic_id, (name, partitions))| TopicPartitionsInfo {
                    topic_id: *topic_id,
                    topic_name: name.clone(),
                    partitions: partitions.iter().copied().collect(),
                })
                .collect()
        };
        let deleting = self.deleting.iter().map(|(topic_id, name)| TopicInfo {
            topic_id: *topic_id,
            topic_name: name.clone(),
        });
        ShareGroupStatePartitionMetadataValue {
            initializing_topics: topics(&self.initializing),
            initialized_topics: topics(&self.initialized),
            deleting_topics: deleting.collect(),
        }
    }
}
