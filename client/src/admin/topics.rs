//! Topics: list, describe, create, delete, add partitions, delete records.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use klamm_protocol::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use klamm_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::messages::delete_topics::DeleteTopicsRequest;
use klamm_protocol::messages::describe_cluster::DescribeClusterRequest;
use klamm_protocol::{ErrorCode, Str};

use super::{Admin, by_topic};
use crate::cluster::require_topic;
use crate::step::CallFuture;
use crate::{Error, TopicMetadata};

/// How long the cluster may take for a change.
const CHANGE_TIMEOUT_MS: i32 = 30_000;

/// A topic to be created.
#[derive(Clone, Debug, Default)]
pub struct NewTopic {
    /// Its name.
    pub name: Str,
    /// The number of partitions; `None` for the broker's default.
    pub partitions: Option<i32>,
    /// Replicas of each partition; `None` for the broker's default.
    pub replication_factor: Option<i16>,
    /// The brokers of partitions 0, 1, ...; if set, leave the two numbers `None`.
    pub assignment: Vec<Vec<i32>>,
    /// Configurations that differ from the broker's.
    pub configs: Vec<(Str, Str)>,
}

impl Admin {
    /// All topics by name.
    ///
    /// # Errors
    /// Those of `Cluster::call`.
    pub async fn topics(&self) -> Result<BTreeMap<Str, Arc<TopicMetadata>>, Error> {
        Ok(self.cluster.refresh(None, false).await?.topics.clone())
    }

    /// One topic.
    ///
    /// # Errors
    /// [`Error::NoTopic`], those of `Cluster::call`.
    pub async fn topic(&self, name: &Str) -> Result<TopicMetadata, Error> {
        let ask = || async {
            let metadata = self
                .cluster
                .refresh(Some(std::slice::from_ref(name)), false)
                .await?;
            require_topic(&metadata, name).cloned()
        };
        self.cluster.retrying(ask).await
    }

    /// Creates topics. With `only_validate`, only checks whether they could be created.
    ///
    /// # Errors
    /// Those of `Cluster::call`; the inner results have the error of each topic.
    pub fn create_topics<'a>(
        &'a self,
        topics: &'a [NewTopic],
        only_validate: bool,
    ) -> CallFuture<'a, Vec<(Str, Result<(), Error>)>> {
        Box::pin(async move {
            let request = CreateTopicsRequest {
                topics: topics.iter().map(creatable).collect(),
                timeout_ms: CHANGE_TIMEOUT_MS,
                validate_only: only_validate,
            };
            let response = self.cluster.call_any(&request).await?;
            let results = response.topics.into_iter().map(|topic| {
                let what = || format!("creating topic {}", topic.name);
                let result = Error::check(what, topic.error_code, topic.error_message.as_ref());
                (topic.name, result)
            });
            Ok(results.collect())
        })
    }

    /// Creates a topic unless it exists. Without a replication factor it gets three replicas, or one for each broker if
    /// there are fewer. Brokers that are down count, where the cluster names them and takes replicas for them.
    ///
    /// # Errors
    /// [`Error::Refused`], those of `Cluster::call`.
    pub fn create_replicated(&self, mut topic: NewTopic) -> CallFuture<'_, ()> {
        Box::pin(async move {
            let (mut copies, fewest) = match topic.replication_factor {
                Some(copies) => (copies, copies),
                None => {
                    let running = self.cluster.refresh(Some(&[]), false).await?.brokers.len();
                    let request = DescribeClusterRequest {
                        include_fenced_brokers: true,
                        ..Default::default()
                    };
                    // Kafka before 4.0 cannot list fenced brokers.
                    let all = self.cluster.call_any(&request).await;
                    let all = all.map_or(0, |response| response.brokers.len());
                    let copies = |brokers: usize| i16::try_from(brokers.clamp(1, 3)).unwrap_or(1);
                    (copies(all.max(running)), copies(running))
                }
            };
            // On a single broker, Klamm gives a topic without a factor more replicas when the cluster grows.
            let mut leaves_factor = topic.replication_factor.is_none() && copies == 1;
            loop {
                topic.replication_factor = (!leaves_factor).then_some(copies);
                let created = self
                    .create_topics(std::slice::from_ref(&topic), false)
                    .await?
                    .pop();
                let Some((_, Err(error))) = created else {
                    return Ok(());
                };
                match error.code() {
                    Some(ErrorCode::TOPIC_ALREADY_EXISTS) => return Ok(()),
                    Some(ErrorCode::INVALID_REPLICATION_FACTOR) if leaves_factor => leaves_factor = false,
                    // A broker that is down may be drained.
                    Some(ErrorCode::INVALID_REPLICATION_FACTOR) if copies > fewest => copies -= 1,
                    _ => return Err(error),
                }
            }
        })
    }

    /// Deletes topics and their records.
    ///
    /// # Errors
    /// Those of `Cluster::call`; the inner results have [`Error::NoTopic`] or another error of each topic.
    pub fn delete_topics<'a>(&'a self, names: &'a [Str]) -> CallFuture<'a, Vec<(Str, Result<(), Error>)>> {
        Box::pin(async move {
            let request = DeleteTopicsRequest {
                topic_names: names.to_vec(),
                timeout_ms: CHANGE_TIMEOUT_MS,
                ..Default::default()
            };
            let response = self.cluster.call_any(&request).await?;
            let results = response.responses.into_iter().map(|topic| {
                let name = topic.name.unwrap_or_default();
                let result = match topic.error_code {
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => Err(Error::NoTopic { topic: name.clone() }),
                    code => Error::check(
                        || format!("deleting topic {name}"),
                        code,
                        topic.error_message.as_ref(),
                    ),
                };
                (name, result)
            });
            Ok(results.collect())
        })
    }

    /// Raises a topic's number of partitions to `count`.
    ///
    /// # Errors
    /// [`Error::Refused`], for instance if that is not an increase; those of `Cluster::call`.
    pub fn create_partitions<'a>(&'a self, name: &'a Str, count: i32) -> CallFuture<'a, ()> {
        Box::pin(async move {
            let topic = CreatePartitionsTopic {
                name: name.clone(),
                count,
                assignments: None,
            };
            let request = CreatePartitionsRequest {
                topics: vec![topic],
                timeout_ms: CHANGE_TIMEOUT_MS,
                validate_only: false,
            };
            let response = self.cluster.call_any(&request).await?;
            for result in response.results {
                let what = || format!("changing the partitions of topic {name}");
                Error::check(what, result.error_code, result.error_message.as_ref())?;
            }
            Ok(())
        })
    }

    /// Deletes the records of a partition before an offset, -1 for all of them. Returns the first remaining offset.
    ///
    /// # Errors
    /// [`Error::Refused`] with OFFSET_OUT_OF_RANGE if `before` is beyond the end; those of `Cluster::call`.
    pub async fn delete_records(&self, topic: &Str, partition: i32, before: i64) -> Result<i64, Error> {
        let offset = DeleteRecordsPartition {
            partition_index: partition,
            offset: before,
        };
        let topics = by_topic([(topic.clone(), offset)]);
        let topics = topics
            .into_iter()
            .map(|(name, partitions)| DeleteRecordsTopic { name, partitions });
        let request = DeleteRecordsRequest {
            topics: topics.collect(),
            timeout_ms: CHANGE_TIMEOUT_MS,
        };
        let ask = || async {
            let leader = self.cluster.leader(topic, partition).await?;
            let response = self.cluster.call(leader, &request).await?;
            let results = response.topics.into_iter().flat_map(|topic| topic.partitions);
            let mut first = before;
            for result in results {
                let what = || match before {
                    -1 => format!("deleting the records of {topic}-{partition}"),
                    _ => format!("deleting records of {topic}-{partition} before {before}"),
                };
                let message = match result.error_code {
                    ErrorCode::POLICY_VIOLATION => Some(self.why_records_stay(topic).await),
                    _ => None,
                };
                self.check_leader(topic, Error::check(what, result.error_code, message.as_ref()))
                    .await?;
                first = result.low_watermark;
            }
            Ok(first)
        };
        self.cluster.retrying(ask).await
    }

    /// The cause of a POLICY_VIOLATION from DeleteRecords, whose response has no message.
    async fn why_records_stay(&self, topic: &Str) -> Str {
        let configs = self
            .topic_configs(std::iter::once(topic))
            .await
            .unwrap_or_default();
        let mut entries = configs.into_values().flatten().flatten();
        let policy = entries.find(|entry| &*entry.name == "cleanup.policy");
        let policy = policy.and_then(|entry| entry.value);
        Str::from_static(match policy.map(|policy| policy.contains("delete")) {
            Some(false) => {
                "the topic's cleanup.policy lacks delete. Set cleanup.policy=compact,delete together with retention.ms=-1 and \
                 retention.bytes=-1, so that retention deletes nothing else"
            }
            Some(true) => "the cluster is a standby, which deletes records only after its primary",
            None => "either the topic's cleanup.policy lacks delete, or the cluster is a standby",
        })
    }

    /// Returns the result. If the error says that the leader has changed, refreshes the metadata first.
    pub(super) async fn check_leader<T>(&self, topic: &Str, result: Result<T, Error>) -> Result<T, Error> {
        if result.as_ref().is_err_and(Error::retriable) {
            self.cluster
                .refresh(Some(std::slice::from_ref(topic)), false)
                .await?;
        }
        result
    }
}

fn creatable(topic: &NewTopic) -> CreatableTopic {
    let assigned = !topic.assignment.is_empty();
    let assignment = |(partition_index, broker_ids): (i32, &Vec<i32>)| CreatableReplicaAssignment {
        partition_index,
        broker_ids: broker_ids.clone(),
    };
    CreatableTopic {
        name: topic.name.clone(),
        num_partitions: topic.partitions.filter(|_| !assigned).unwrap_or(-1),
        replication_factor: topic.replication_factor.filter(|_| !assigned).unwrap_or(-1),
        assignments: (0..).zip(&topic.assignment).map(assignment).collect(),
        configs: topic
            .configs
            .iter()
            .map(|(name, value)| CreatableTopicConfig {
                name: name.clone(),
                value: Some(value.clone()),
            })
            .collect(),
    }
}
