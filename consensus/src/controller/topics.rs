//! Topics and partitions: create, delete, add.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::{CollectMap, ErrorCode, Str, Uuid};

use super::collision::COLLISION;
use super::placement::without_full_brokers;
use super::{DecisionBuilder, MAX_PARTITIONS_PER_REQUEST, invalid_request};
use crate::api_error::ApiError;
use crate::image::{ConfigResource, Configs, MetadataImage, PartitionState};
use crate::record::{PartitionsAdded, TopicCreated, TopicDeleted};
use crate::request::{
    ControllerResponse, CreatedTopic, DeletedTopic, NewPartitions, NewTopic, TopicRef, repeated,
};
use crate::snapshot::{config_records, partition_record};
use crate::state_topics::StateTopic;

/// The longest topic name, in bytes: with the partition's number appended, it must be a valid file name.
const MAX_NAME_LENGTH: usize = 249;
const KRAFT_TOPIC: &str = "__cluster_metadata";

impl DecisionBuilder<'_> {
    pub(super) fn create_topics(&mut self, topics: Vec<NewTopic>, validate_only: bool) -> ControllerResponse {
        let twice = repeated(topics.iter().map(|t| t.name.clone()));
        let once: Vec<NewTopic> = topics.into_iter().filter(|t| !twice.contains(&t.name)).collect();
        let mut results = Vec::with_capacity(once.len() + twice.len());
        let requested: i64 = once.iter().map(|t| i64::from(self.partitions_of(t)).max(1)).sum();
        for topic in once {
            let result = if requested > MAX_PARTITIONS_PER_REQUEST {
                let message = "Excessively large number of partitions per request.";
                Err(ApiError::new(ErrorCode::POLICY_VIOLATION, message))
            } else {
                self.create_topic(&topic)
            };
            let result = result.map(|mut created| {
                // A topic that was only validated has no id.
                created.id = if validate_only {
                    TopicId::default()
                } else {
                    created.id
                };
                created
            });
            results.push((topic.name, result));
        }
        results.extend(
            twice
                .into_iter()
                .map(|name| (name, Err(invalid_request("Duplicate topic name.")))),
        );
        ControllerResponse::CreateTopics(results)
    }

    /// The number of partitions that a new topic asks for, before any check.
    fn partitions_of(&self, topic: &NewTopic) -> i32 {
        match topic.partitions {
            _ if !topic.assignments.is_empty() => i32::try_from(topic.assignments.len()).unwrap_or(i32::MAX),
            -1 => self.defaults.partitions,
            partitions => partitions.max(0),
        }
    }

    fn create_topic(&mut self, topic: &NewTopic) -> Result<CreatedTopic, ApiError> {
        if topic.name == KRAFT_TOPIC {
            return Err(invalid_request(format!(
                "Creation of internal topic {KRAFT_TOPIC} is prohibited."
            )));
        }
        check_topic_name(&topic.name)?;
        let name = topic.name.detached();
        if self.image.topic_by_name(&name).is_some() {
            let message = format!("Topic '{name}' already exists.");
            return Err(ApiError::new(ErrorCode::TOPIC_ALREADY_EXISTS, message));
        }
        // Differs from Kafka, which lets two topics of one request collide with each other.
        if let Some(other) = self.image.colliding_topic(&name) {
            let message = format!("Topic '{name}' {COLLISION}{other}");
            return Err(ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message));
        }
        let mut configs = self.check_new_configs(&name, &topic.configs)?;
        self.protect_new(&name, &mut configs)?;
        let state = StateTopic::of(&name, &configs);
        if state == Some(StateTopic::OrderedTable) && self.partitions_of(topic) > 1 {
            let message = format!(
                "Topic {name} holds the connectors in the order of their changes: it needs one partition."
            );
            return Err(ApiError::new(ErrorCode::INVALID_PARTITIONS, message));
        }
        let internal = self.rules.internal_topics();
        if !internal.iter().any(|(internal, _)| name == *internal) {
            self.check_partition_count(self.partitions_of(topic))?;
        }
        let partitions = self.place_new_topic(topic)?;
        let created = CreatedTopic {
            id: self.free_topic_id(),
            partitions: i32::try_from(partitions.len()).unwrap_or(i32::MAX),
            replication_factor: replication_factor(&partitions[0].replicas),
            configs,
        };
        self.record(TopicCreated {
            topic_id: created.id.0,
            name,
            partitions: partitions.iter().map(partition_record).collect(),
            configs: config_records(created.configs.iter()),
            follows_cluster: topic.assignments.is_empty() && self.replication_factor_of(topic).is_none(),
            keeps_factor: false,
        });
        self.switch_producer_id_region(&created.configs);
        Ok(created)
    }

    /// Checks whether the cluster may have this many more partitions. A request of 50 bytes can create 10,000, and every node
    /// keeps them in memory.
    fn check_partition_count(&self, added: i32) -> Result<(), ApiError> {
        let (present, most) = (self.image.partition_count(), self.rules.partitions_max());
        let fitting = self.rules.partitions_in_memory_max(self.image.brokers().count());
        if present + usize::try_from(added).unwrap_or(0) <= most.min(fitting) {
            return Ok(());
        }
        let message = match most <= fitting {
            true => format!("The cluster has {present} partitions, and klamm.max.partitions allows {most}."),
            false => format!(
                "The cluster has {present} partitions, and its memory limit allows {fitting}. Raise that limit \
                 (klamm.memory.bytes), or set klamm.max.partitions."
            ),
        };
        Err(ApiError::new(ErrorCode::POLICY_VIOLATION, message))
    }

    fn check_new_configs(&self, name: &Str, configs: &[(Str, Option<Str>)]) -> Result<Configs, ApiError> {
        let without: Vec<&str> = configs
            .iter()
            .filter(|(_, v)| v.is_none())
            .map(|(n, _)| &**n)
            .collect();
        if !without.is_empty() {
            let message = format!(
                "Null value not supported for topic configs: {}",
                without.join(",")
            );
            return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
        }
        let resource = ConfigResource::Topic(name.clone());
        // A setting that occurs twice gets its last value.
        let mut configs: Configs = configs
            .iter()
            .filter_map(|(n, v)| Some((n.detached(), self.rules.normalize(&resource, n, v.as_ref()?))))
            .collect_map();
        for (name, value) in StateTopic::of(name, &configs).map_or(&[][..], StateTopic::settings) {
            configs
                .entry(Str::from_static(name))
                .or_insert(Str::from_static(value));
        }
        let changed: Vec<&str> = configs.keys().map(|n| &**n).collect();
        self.check_configs(&resource, &configs, &changed)?;
        Ok(configs)
    }

    fn place_new_topic(&mut self, topic: &NewTopic) -> Result<Vec<PartitionState>, ApiError> {
        if !topic.assignments.is_empty() {
            return self.assigned_partitions(topic);
        }
        if topic.replication_factor < -1 || topic.replication_factor == 0 {
            let message = "Replication factor must be larger than 0, or -1 to use the default value.";
            return Err(ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message));
        }
        if topic.partitions < -1 || topic.partitions == 0 {
            let message = "Number of partitions was set to an invalid non-positive value.";
            return Err(ApiError::new(ErrorCode::INVALID_PARTITIONS, message));
        }
        match self.replication_factor_of(topic) {
            Some(factor) => self.place(&[], self.partitions_of(topic), factor),
            None => self.place_safely(self.partitions_of(topic)),
        }
    }

    /// The factor that the client or a setting has chosen for a topic without assignments.
    fn replication_factor_of(&self, topic: &NewTopic) -> Option<i16> {
        match topic.replication_factor {
            -1 => self.chosen_replication_factor(),
            factor => Some(factor),
        }
    }

    /// The partitions that the client assigned itself.
    fn assigned_partitions(&self, topic: &NewTopic) -> Result<Vec<PartitionState>, ApiError> {
        if topic.replication_factor != -1 {
            return Err(invalid_request(
                "A manual partition assignment was specified, but replication factor was not set to -1.",
            ));
        }
        if topic.partitions != -1 {
            return Err(invalid_request(
                "A manual partition assignment was specified, but numPartitions was not set to -1.",
            ));
        }
        let mut partitions = BTreeMap::new();
        let mut replication_factor = None;
        for (index, brokers) in &topic.assignments {
            if partitions.contains_key(index) {
                let message = format!("Found multiple manual partition assignments for partition {index}");
                return Err(bad_assignment(message));
            }
            self.check_assignment(brokers, replication_factor)?;
            self.check_uncordoned(brokers, &[])?;
            replication_factor = Some(brokers.len());
            partitions.insert(*index, assigned_partition(&self.image, *index, brokers)?);
        }
        if !partitions
            .keys()
            .copied()
            .eq(0..i32::try_from(partitions.len()).unwrap_or(i32::MAX))
        {
            return Err(bad_assignment(
                "partitions should be a consecutive 0-based integer sequence",
            ));
        }
        Ok(partitions.into_values().collect())
    }

    fn free_topic_id(&mut self) -> TopicId {
        loop {
            let id = TopicId(self.random.uuid());
            if self.image.topic(id).is_none() {
                return id;
            }
        }
    }

    pub(super) fn delete_topics(&mut self, topics: Vec<TopicRef>) -> ControllerResponse {
        let named = |t: &TopicRef| t.name.clone();
        let names_twice = repeated(topics.iter().filter_map(named));
        let ids_twice = repeated(topics.iter().map(|t| t.id).filter(|id| !id.0.is_zero()));
        let by_id: BTreeSet<TopicId> = topics
            .iter()
            .filter(|t| named(t).is_none())
            .map(|t| t.id)
            .collect();
        let mut handled = BTreeSet::new();
        let mut results = Vec::with_capacity(topics.len());
        for topic in topics {
            let (name, id) = (named(&topic), topic.id);
            if !handled.insert((name.clone(), id)) {
                continue;
            }
            let refused = |refusal| DeletedTopic {
                name: name.clone(),
                id,
                result: Err(refusal),
            };
            results.push(match &name {
                Some(_) if !id.0.is_zero() => refused(invalid_request(
                    "You may not specify both topic name and topic id.",
                )),
                None if id.0.is_zero() => {
                    refused(invalid_request("Neither topic name nor id were specified."))
                }
                Some(name) if names_twice.contains(name) => refused(invalid_request("Duplicate topic name.")),
                None if ids_twice.contains(&id) => refused(invalid_request("Duplicate topic id.")),
                Some(name) => self.delete_by_name(name, &by_id),
                None => self.delete_by_id(id),
            });
        }
        ControllerResponse::DeleteTopics(results)
    }

    fn delete_by_name(&mut self, name: &Str, by_id: &BTreeSet<TopicId>) -> DeletedTopic {
        let Some(id) = self.image.topic_by_name(name).map(|topic| topic.id) else {
            let message = "This server does not host this topic-partition.";
            let refusal = ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message);
            return DeletedTopic {
                name: Some(name.clone()),
                id: TopicId(Uuid::ZERO),
                result: Err(refusal),
            };
        };
        let result = if by_id.contains(&id) {
            Err(invalid_request(
                "The provided topic name maps to an ID that was already supplied.",
            ))
        } else {
            self.delete_by_id(id).result
        };
        DeletedTopic {
            name: Some(name.clone()),
            id,
            result,
        }
    }

    fn delete_by_id(&mut self, id: TopicId) -> DeletedTopic {
        let Some(name) = self.image.topic(id).map(|topic| topic.name.clone()) else {
            let refusal = ApiError::new(
                ErrorCode::UNKNOWN_TOPIC_ID,
                "This server does not host this topic ID.",
            );
            return DeletedTopic {
                name: None,
                id,
                result: Err(refusal),
            };
        };
        let result = self.check_deletable(&name);
        if result.is_ok() {
            self.record(TopicDeleted { topic_id: id.0 });
        }
        DeletedTopic {
            name: Some(name),
            id,
            result,
        }
    }

    pub(super) fn create_partitions(&mut self, topics: Vec<NewPartitions>) -> ControllerResponse {
        let twice = repeated(topics.iter().map(|t| t.name.clone()));
        let once: Vec<NewPartitions> = topics.into_iter().filter(|t| !twice.contains(&t.name)).collect();
        let added: i64 = once
            .iter()
            .filter_map(|t| {
                let present = i64::try_from(self.image.topic_by_name(&t.name)?.partitions.len()).ok()?;
                Some((i64::from(t.count) - present).max(0))
            })
            .sum();
        let mut results = Vec::with_capacity(once.len() + twice.len());
        for topic in once {
            let result = if added > MAX_PARTITIONS_PER_REQUEST {
                let message = "Excessively large number of additional partitions per request.";
                Err(ApiError::new(ErrorCode::POLICY_VIOLATION, message))
            } else {
                self.add_partitions(&topic)
            };
            results.push((topic.name, result));
        }
        results.extend(
            twice
                .into_iter()
                .map(|name| (name, Err(invalid_request("Duplicate topic name.")))),
        );
        ControllerResponse::CreatePartitions(results)
    }

    fn add_partitions(&mut self, request: &NewPartitions) -> Result<(), ApiError> {
        let topic = self
            .image
            .topic_by_name(&request.name)
            .cloned()
            .ok_or_else(|| ApiError::code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION))?;
        let present = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        let copies = topic.partitions[0].replicas.len();
        if request.count <= present {
            let message = if request.count == present {
                format!("Topic already has {present} partition(s).")
            } else {
                let (name, count) = (&request.name, request.count);
                format!(
                    "The topic {name} currently has {present} partition(s); {count} would not be an increase."
                )
            };
            return Err(ApiError::new(ErrorCode::INVALID_PARTITIONS, message));
        }
        self.check_growable(&topic.name)?;
        let configs = self.image.configs(&ConfigResource::Topic(request.name.clone()));
        if StateTopic::of(&request.name, configs.map_or(&Configs::new(), |configs| configs)).is_some() {
            let message = format!(
                "Topic {} holds the state of the schema registry, Connect or SQL. With more partitions, its keys would \
                 move, and old values would win over new ones.",
                request.name
            );
            return Err(ApiError::new(ErrorCode::INVALID_PARTITIONS, message));
        }
        let added = request.count - present;
        self.check_partition_count(added)?;
        let partitions = match &request.assignments {
            None => self.place(
                &topic.partitions,
                added,
                replication_factor(&topic.partitions[0].replicas),
            )?,
            Some(assignments) if i32::try_from(assignments.len()) != Ok(added) => {
                return Err(bad_assignment(format!(
                    "Attempted to add {added} additional partition(s), but only {} assignment(s) were specified.",
                    assignments.len()
                )));
            }
            Some(assignments) => {
                let mut partitions = Vec::with_capacity(assignments.len());
                for (index, brokers) in (present..).zip(assignments) {
                    self.check_assignment(brokers, Some(copies))?;
                    self.check_uncordoned(brokers, &[])?;
                    partitions.push(assigned_partition(&self.image, index, brokers)?);
                }
                partitions
            }
        };
        self.record(PartitionsAdded {
            topic_id: topic.id.0,
            partitions: partitions.iter().map(partition_record).collect(),
        });
        Ok(())
    }

    /// Checks whether a partition may be assigned to these brokers; `copies` is the number of replicas of the
    /// partitions before it.
    pub(super) fn check_assignment(
        &self,
        brokers: &[BrokerId],
        copies: Option<usize>,
    ) -> Result<(), ApiError> {
        if brokers.is_empty() {
            return Err(bad_assignment(
                "The manual partition assignment includes an empty replica list.",
            ));
        }
        let mut sorted = brokers.to_vec();
        sorted.sort_unstable();
        for (i, broker) in sorted.iter().enumerate() {
            if self.image.broker(*broker).is_none() {
                return Err(bad_assignment(format!(
                    "The manual partition assignment includes broker {broker}, but no such broker is registered."
                )));
            }
            if i > 0 && sorted[i - 1] == *broker {
                return Err(bad_assignment(format!(
                    "The manual partition assignment includes the broker {broker} more than once."
                )));
            }
        }
        match copies {
            Some(copies) if copies != brokers.len() => Err(bad_assignment(format!(
                "The manual partition assignment includes a partition with {} replica(s), but this is not consistent \
                 with previous partitions, which have {copies} replica(s).",
                brokers.len()
            ))),
            _ => Ok(()),
        }
    }
}

/// Checks a topic's name (Kafka: `Topic.validate`).
///
/// # Errors
/// INVALID_TOPIC_EXCEPTION.
pub(super) fn check_topic_name(name: &str) -> Result<(), ApiError> {
    let wrong = if name.is_empty() {
        "the empty string is not allowed".to_owned()
    } else if name == "." || name == ".." {
        format!("'{name}' is not allowed")
    } else if name.len() > MAX_NAME_LENGTH {
        format!("the length of '{name}' is longer than the max allowed length {MAX_NAME_LENGTH}")
    } else if !name
        .bytes()
        .all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
    {
        format!("'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'")
    } else {
        return Ok(());
    };
    let message = format!("Topic name is invalid: {wrong}");
    Err(ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message))
}

fn bad_assignment(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message)
}

/// A partition on checked brokers. The active ones with room form the ISR, and the first of them leads.
fn assigned_partition(
    image: &MetadataImage,
    index: i32,
    brokers: &[BrokerId],
) -> Result<PartitionState, ApiError> {
    let active = |id: &&BrokerId| image.broker(**id).is_some_and(|b| b.is_active());
    let isr: Vec<BrokerId> = brokers.iter().filter(active).copied().collect();
    let Some(leader) = isr.first().copied() else {
        return Err(bad_assignment(format!(
            "All brokers specified in the manual partition assignment for partition {index} are fenced or in \
             controlled shutdown."
        )));
    };
    Ok(without_full_brokers(
        image,
        PartitionState::new(brokers.to_vec(), isr, leader),
    ))
}

fn replication_factor<T>(replicas: &[T]) -> i16 {
    i16::try_from(replicas.len()).unwrap_or(i16::MAX)
}
