//! The controller: turns a request and the image into records and a response. Error codes and messages are
//! Kafka's (`ReplicationControlManager`, `ConfigurationControlManager`, `ControllerApis` of 4.4).
//!
//! The controller changes no state. A decision carries the image as it will be once its records are applied,
//! so the next decision can build on records that are not committed yet. The broker has checked the client's
//! permission before.
//!
//! A decision has a budget. Work beyond it waits in the `backlog`, and large requests are cut into `parts`.

mod backlog;
mod brokers;
mod collision;
mod configs;
mod cordon;
mod departures;
mod election;
mod features;
mod growth;
mod partition;
mod parts;
mod placement;
mod protected;
mod replicas;
mod reports;
mod rewind;
mod security;
mod sessions;
mod sweeps;
#[cfg(test)]
mod tests;
mod tiers;
mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) use backlog::{Departure, StepBudget, Sweep};
pub use collision::hide_colliding_topic;
use election::Responsiveness;
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::{ErrorCode, Str};
use klamm_storage::bug::PlantedBug;
use partition::{LeaderCandidates, PartitionChange};
pub(crate) use parts::RequestParts;
pub(crate) use sessions::{BrokerSessions, FenceCause};

use crate::api_error::ApiError;
use crate::image::{ConfigResource, Configs, MetadataDelta, MetadataImage, PartitionState, Topic};
use crate::min_isr::MinIsr;
use crate::random::Random;
use crate::record::{ChangedPartitionRecord, ChangedTopicRecord, MetadataRecord, PartitionsChanged};
use crate::replay::replay_reusing;
use crate::reports::REPORTS_FEATURE;
use crate::request::{ControllerRequest, ControllerResponse};
use crate::snapshot::partition_record;

/// Partitions that one request may create (Kafka: MAX_RECORDS_PER_USER_OP).
pub(crate) const MAX_PARTITIONS_PER_REQUEST: i64 = 10_000;
/// Producer ids in a block (Kafka: ProducerIdsBlock.PRODUCER_ID_BLOCK_SIZE).
pub(crate) const PRODUCER_ID_BLOCK: i32 = 1_000;
/// The setting that makes a topic a mirror of one in another cluster.
pub const MIRROR_SOURCE: &str = "klamm.mirror.source";
/// The cluster-wide setting with the ids of the drained brokers.
pub const DRAINED_BROKERS: &str = "klamm.drained.brokers";
/// Producer ids in a region. Every cluster begins in the first one.
pub const PRODUCER_ID_REGION: i64 = 1 << 40;
/// How many regions there are.
const PRODUCER_ID_REGIONS: u64 = 1 << 22;
/// One record changes at most this many partitions, some 500 KB. A larger change takes several records, each complete
/// in itself.
const PARTITIONS_PER_RECORD: usize = 5_000;
/// The longest value of a setting, in bytes.
pub(crate) const MAX_CONFIG_VALUE_BYTES: usize = 32_767;

/// The broker's table of settings, restricted to topics and brokers.
pub trait ConfigRules: Send + Sync {
    /// Whether the setting is a list. Clients can append to and subtract from lists only.
    fn is_list(&self, resource: &ConfigResource, name: &str) -> bool;

    /// The setting's value where the resource has none of its own, as text; `None` for a setting without a default.
    fn default_value(&self, resource: &ConfigResource, name: &str) -> Option<String>;

    /// Checks whether the resource may have these settings. `changed` names those that differ from before.
    ///
    /// # Errors
    /// The error for the client: INVALID_CONFIG for a topic, INVALID_REQUEST for a broker.
    fn check(&self, resource: &ConfigResource, configs: &Configs, changed: &[&str]) -> Result<(), ApiError>;

    /// A value in the form in which it is stored. An invalid one stays as it is, so that [`ConfigRules::check`] refuses it.
    fn normalize(&self, _resource: &ConfigResource, _name: &str, value: &Str) -> Str {
        value.detached()
    }

    /// Whether Klamm keeps its own state in this setting. A client that replaces all settings does not know of it, so it
    /// stays unless the client names it.
    fn is_managed(&self, _resource: &ConfigResource, _name: &str) -> bool {
        false
    }

    /// Whether this node's own settings give a broker's setting a value.
    fn is_set(&self, _name: &str) -> bool {
        true
    }

    /// The level of a feature that the metadata has no record of.
    fn unrecorded_level(&self, _feature: &str) -> i16 {
        0
    }

    /// Whether this node is a broker too.
    fn is_broker(&self) -> bool {
        false
    }

    /// The internal topics, each with its intended number of replicas.
    fn internal_topics(&self) -> Vec<(&'static str, i16)> {
        Vec::new()
    }

    /// The settings that a protected internal topic has to keep, `None` for one that it must not have. Empty for every
    /// other topic. A protected topic is not deleted, and gets no more partitions.
    fn fixed_configs(&self, _topic: &str) -> &'static [(&'static str, Option<&'static str>)] {
        &[]
    }

    /// Whether a topic has the state of one of the platform's parts, and is protected from deletion.
    fn is_reserved(&self, _topic: &str) -> bool {
        false
    }

    /// The most partitions that all topics may have together. Internal topics are created even beyond it.
    fn partitions_max(&self) -> usize {
        usize::MAX
    }

    /// Like [`ConfigRules::partitions_max`], by the memory of a cluster with this many brokers.
    fn partitions_in_memory_max(&self, _brokers: usize) -> usize {
        usize::MAX
    }

    /// How often partitions return to their preferred leaders, in milliseconds; `None` for never.
    fn leader_balance_ms(&self) -> Option<u64> {
        Some(300_000)
    }

    /// How many partitions one step of a large change may change.
    fn step_partitions(&self) -> usize {
        1_000
    }

    /// `controller.quorum.fetch.timeout.ms`, if it is set.
    fn quorum_fetch_timeout_ms(&self) -> Option<u64> {
        None
    }

    /// `controller.quorum.election.timeout.ms`, if it is set.
    fn quorum_election_timeout_ms(&self) -> Option<u64> {
        None
    }
}

/// Defaults for topics whose request does not specify them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicDefaults {
    /// `num.partitions`.
    pub partitions: i32,
    /// `default.replication.factor`.
    pub replication_factor: i16,
}

/// The result of one request.
#[derive(Debug)]
pub(crate) struct ControllerDecision {
    /// The records to commit, in this order.
    pub records: Vec<MetadataRecord>,
    /// The response, to be sent once the records are committed.
    pub response: ControllerResponse,
    /// The image with the records applied.
    pub image: MetadataImage,
}

/// The result of one request, as far as a budget went.
pub(crate) struct StepDecision {
    pub(crate) decision: ControllerDecision,
    /// The records have to be committed, and the request decided again. The response means nothing.
    pub(crate) is_unfinished: bool,
}

/// The part of the metadata node that decides requests.
pub(crate) struct Controller {
    rules: Arc<dyn ConfigRules>,
    defaults: TopicDefaults,
}

impl Controller {
    /// A controller with the broker's settings.
    pub(crate) fn new(rules: Arc<dyn ConfigRules>, defaults: TopicDefaults) -> Controller {
        Controller { rules, defaults }
    }

    /// See [`ConfigRules::leader_balance_ms`].
    pub(crate) fn leader_balance_ms(&self) -> Option<u64> {
        self.rules.leader_balance_ms()
    }

    /// See [`ConfigRules::step_partitions`].
    pub(crate) fn step_partitions(&self) -> usize {
        self.rules.step_partitions().max(1)
    }

    /// The node's rules for settings.
    pub(crate) fn rules(&self) -> &dyn ConfigRules {
        &*self.rules
    }

    /// Decides one request. `next_index` is the Raft index that the first record will have.
    #[cfg(test)]
    pub(crate) fn decide(
        &self,
        image: &MetadataImage,
        sessions: &mut BrokerSessions,
        request: ControllerRequest,
        next_index: u64,
        random: &mut Random,
    ) -> ControllerDecision {
        let mut budget = StepBudget::UNLIMITED;
        let step = self.decide_step(image, sessions, request, next_index, random, &mut budget);
        step.decision
    }

    /// Decides one request as far as the budget goes, and charges it for the sweeps.
    pub(crate) fn decide_step(
        &self,
        image: &MetadataImage,
        sessions: &mut BrokerSessions,
        request: ControllerRequest,
        next_index: u64,
        random: &mut Random,
        budget: &mut StepBudget,
    ) -> StepDecision {
        let mut draft = self.draft(image, sessions, next_index, random, budget);
        let (response, validate_only) = match request {
            ControllerRequest::RegisterBroker(registration) => {
                // Before the broker applies retention.
                draft.repair_state_topics();
                (draft.register_broker(registration), false)
            }
            ControllerRequest::Heartbeat(heartbeat) => (draft.heartbeat(heartbeat), false),
            ControllerRequest::UnregisterBroker { broker_id } => (draft.unregister_broker(broker_id), false),
            other => draft.assuming_backlog_done(|draft| draft.decide_request(other)),
        };
        let is_unfinished = draft.is_unfinished && !validate_only;
        let decision = match validate_only {
            true => ControllerDecision {
                records: Vec::new(),
                response,
                image: image.clone(),
            },
            false => draft.finish(response),
        };
        StepDecision {
            decision,
            is_unfinished,
        }
    }

    /// Decides a task that no request has asked for.
    pub(crate) fn decide_task(
        &self,
        image: &MetadataImage,
        sessions: &mut BrokerSessions,
        task: ControllerTask,
        next_index: u64,
        random: &mut Random,
        budget: &mut StepBudget,
    ) -> (Vec<MetadataRecord>, MetadataImage) {
        let mut draft = self.draft(image, sessions, next_index, random, budget);
        match task {
            ControllerTask::ContinueBacklog => draft.continue_backlog(),
            ControllerTask::Grow => {
                draft.assuming_backlog_done(DecisionBuilder::grow);
                draft.repair_state_topics();
            }
        }
        draft.record_changed();
        (draft.records, draft.image)
    }

    fn draft<'a>(
        &'a self,
        image: &MetadataImage,
        sessions: &'a mut BrokerSessions,
        next_index: u64,
        random: &'a mut Random,
        budget: &'a mut StepBudget,
    ) -> DecisionBuilder<'a> {
        DecisionBuilder {
            image: image.clone(),
            changed: BTreeMap::new(),
            records: Vec::new(),
            first_index: next_index,
            sessions,
            rules: &*self.rules,
            defaults: self.defaults,
            random,
            budget,
            is_unfinished: false,
        }
    }
}

/// The controller's own tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ControllerTask {
    /// Take a step of the work in the backlog.
    ContinueBacklog,
    /// Give internal topics, and those that follow the cluster, their missing replicas.
    Grow,
}

/// A decision under construction: each part of a request sees the changes of the parts before it.
struct DecisionBuilder<'a> {
    image: MetadataImage,
    /// Changed partitions. One record is written for all of them at the end, because applying a record makes a new
    /// version of each topic in it.
    changed: BTreeMap<(TopicId, i32), PartitionState>,
    records: Vec<MetadataRecord>,
    first_index: u64,
    sessions: &'a mut BrokerSessions,
    rules: &'a dyn ConfigRules,
    defaults: TopicDefaults,
    random: &'a mut Random,
    budget: &'a mut StepBudget,
    /// See [`StepDecision::is_unfinished`].
    is_unfinished: bool,
}

/// A topic's settings that concern its replicas.
#[derive(Clone, Copy)]
struct ReplicaPolicy {
    /// The `min.insync.replicas` of the topic or of all brokers.
    min_isr: Option<usize>,
    /// `unclean.leader.election.enable`.
    allows_unclean: bool,
}

const MIN_ISR: &str = "min.insync.replicas";
const UNCLEAN: &str = "unclean.leader.election.enable";

impl DecisionBuilder<'_> {
    /// Decides a request that changes no broker. Returns the response, and whether the request was only to be validated.
    fn decide_request(&mut self, request: ControllerRequest) -> (ControllerResponse, bool) {
        match request {
            ControllerRequest::RegisterBroker(_)
            | ControllerRequest::Heartbeat(_)
            | ControllerRequest::UnregisterBroker { .. } => unreachable!("these change brokers"),
            ControllerRequest::AlterIsr {
                broker_id,
                broker_epoch,
                changes,
            } => (self.alter_isr(broker_id, broker_epoch, changes), false),
            ControllerRequest::AssignDirectories {
                broker_id,
                broker_epoch,
                replicas,
            } => (self.assign_directories(broker_id, broker_epoch, replicas), false),
            ControllerRequest::AlterTiers {
                broker_id,
                broker_epoch,
                changes,
            } => (self.alter_tiers(broker_id, broker_epoch, &changes), false),
            ControllerRequest::AlterBackup { broker_id, state } => {
                (self.alter_backup(broker_id, state), false)
            }
            ControllerRequest::ElectLeaders { election, partitions } => {
                (self.elect_leaders(election, partitions), false)
            }
            ControllerRequest::Reassign {
                may_resize,
                partitions,
            } => (self.reassign(may_resize, partitions), false),
            ControllerRequest::JoinQuorum(_) | ControllerRequest::RemoveVoter { .. } => {
                unreachable!("the state machine handles what depends on the quorum")
            }
            ControllerRequest::UpdateFeatures {
                updates,
                validate_only,
            } => (self.update_features(&updates), validate_only),
            ControllerRequest::CreateTopics {
                topics,
                validate_only,
            } => (self.create_topics(topics, validate_only), validate_only),
            ControllerRequest::DeleteTopics { topics } => (self.delete_topics(topics), false),
            ControllerRequest::CreatePartitions {
                topics,
                validate_only,
            } => (self.create_partitions(topics), validate_only),
            ControllerRequest::AlterConfigs { edits, validate_only } => {
                (self.alter_configs(edits), validate_only)
            }
            ControllerRequest::Security(request) => (self.change_security(request), false),
            ControllerRequest::AllocateProducerIds {
                broker_id,
                broker_epoch,
            } => (self.allocate_producer_ids(broker_id, broker_epoch), false),
        }
    }

    fn finish(mut self, response: ControllerResponse) -> ControllerDecision {
        self.record_changed();
        ControllerDecision {
            records: self.records,
            response,
            image: self.image,
        }
    }

    fn record(&mut self, record: impl Into<MetadataRecord>) {
        self.record_changed();
        let record = record.into();
        let spares = &mut self.sessions.spare_topics;
        replay_reusing(
            &mut self.image,
            &mut MetadataDelta::default(),
            &record,
            spares,
            None,
        )
        .expect("a record is decided against the very image it is applied to");
        self.records.push(record);
    }

    /// The Raft index that the next record will have.
    fn next_index(&self) -> u64 {
        self.first_index + self.records.len() as u64
    }

    /// Starts an empty change of a partition.
    fn change<'p>(
        &self,
        topic_id: TopicId,
        before: &'p PartitionState,
        policy: ReplicaPolicy,
    ) -> PartitionChange<'p> {
        let min_isr =
            (policy.min_isr).map_or_else(|| MinIsr::of_replicas(&self.image, before), MinIsr::Fixed);
        let mut change = PartitionChange::of(before, min_isr).candidates(policy.candidates());
        let heard = before
            .replicas
            .iter()
            .map(|id| (*id, self.sessions.responsiveness(*id)));
        change.unresponsive = heard
            .filter(|(_, heard)| *heard != Responsiveness::Prompt)
            .collect();
        // No report comes from a broker without the feature: it has not started since a restore, or a recovery has given
        // it up. The broker of a single-node cluster sends no heartbeats.
        let mut brokers = before.replicas.iter().filter_map(|id| self.image.broker(*id));
        change.compares_logs = before.replicas.len() > before.adding().len() + 1
            && self.image.brokers.size() > 1
            && !PlantedBug::UncomparedLogs.is_on()
            && brokers.all(|broker| broker.features.contains_key(REPORTS_FEATURE));
        change.topic_id = topic_id;
        change
    }

    /// A partition, with the changes that this request has made so far.
    fn partition(&self, topic: &Topic, index: i32) -> Option<PartitionState> {
        let changed = self.changed.get(&(topic.id, index));
        let recorded = || topic.partitions.get(usize::try_from(index).ok()?);
        changed.or_else(recorded).cloned()
    }

    fn record_changed(&mut self) {
        if !self.changed.is_empty() {
            let changed = std::mem::take(&mut self.changed).into_iter();
            let changed: Vec<_> = changed
                .map(|((topic, index), after)| (topic, index, after))
                .collect();
            self.record_partitions(&changed);
        }
    }

    /// Writes the changed partitions, which are ordered by topic.
    fn record_partitions(&mut self, changed: &[(TopicId, i32, PartitionState)]) {
        for some in changed.chunks(PARTITIONS_PER_RECORD) {
            let topics = some.chunk_by(|(a, _, _), (b, _, _)| a == b);
            let topics = topics.map(|partitions| ChangedTopicRecord {
                topic_id: partitions[0].0.0,
                partitions: partitions
                    .iter()
                    .map(|(_, index, partition)| ChangedPartitionRecord {
                        index: *index,
                        partition: partition_record(partition),
                    })
                    .collect(),
            });
            let topics = topics.collect();
            self.record(PartitionsChanged { topics });
        }
    }

    /// The cluster-wide dynamic value of a broker setting.
    fn cluster_default(&self, name: &str) -> Option<&Str> {
        self.image.configs(&ConfigResource::Broker(None))?.get(name)
    }

    /// `default.replication.factor`, if this node sets it.
    fn chosen_replication_factor(&self) -> Option<i16> {
        let is_set = self.rules.is_set("default.replication.factor");
        is_set.then_some(self.defaults.replication_factor)
    }

    fn policy(&self, topic: &Topic) -> ReplicaPolicy {
        let resource = ConfigResource::Topic(topic.name.clone());
        let own = |name: &str| self.image.configs(&resource)?.get(name);
        let dynamic = |name: &str| own(name).or_else(|| self.cluster_default(name));
        let unclean = dynamic(UNCLEAN).map(ToString::to_string);
        ReplicaPolicy {
            min_isr: dynamic(MIN_ISR).map(|value| value.parse().unwrap_or(1)),
            allows_unclean: (unclean.or_else(|| self.rules.default_value(&resource, UNCLEAN)))
                .is_some_and(|value| value == "true")
                || PlantedBug::UncleanLeader.is_on(),
        }
    }
}

impl ReplicaPolicy {
    fn candidates(self) -> LeaderCandidates {
        if self.allows_unclean {
            LeaderCandidates::Any
        } else {
            LeaderCandidates::InSync
        }
    }
}

/// Whether a broker can lead a partition, apart from the state of its replica: the broker is active, and has not lost
/// the replica's directory.
fn is_alive(image: &MetadataImage, partition: &PartitionState, id: BrokerId) -> bool {
    image.broker(id).is_some_and(|broker| {
        let only = (broker.directory_ids.len() == 1).then(|| broker.directory_ids[0]);
        let directory = partition.directory_of(id).or(only);
        broker.is_active()
            && !directory.is_some_and(|directory| broker.lost_directory_ids.contains(&directory))
    })
}

fn invalid_request(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::INVALID_REQUEST, message)
}
