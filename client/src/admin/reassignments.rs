//! Partition reassignments (KIP-455).

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::messages::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use klamm_protocol::messages::list_partition_reassignments::ListPartitionReassignmentsRequest;
use klamm_protocol::messages::unregister_broker::UnregisterBrokerRequest;

use super::{Admin, by_topic};
use crate::Error;

/// How long the cluster may take to begin.
const BEGIN_TIMEOUT_MS: i32 = 30_000;

impl Admin {
    /// Topics of which replicas are moving.
    ///
    /// # Errors
    /// The cluster's error, if it refuses the request.
    pub async fn moving_topics(&self) -> Result<BTreeSet<Str>, Error> {
        let request = ListPartitionReassignmentsRequest {
            timeout_ms: BEGIN_TIMEOUT_MS,
            topics: None,
        };
        let response = self.cluster.call_any(&request).await?;
        let what = || "listing moves of replicas".to_owned();
        Error::check(what, response.error_code, response.error_message.as_ref())?;
        Ok(response.topics.into_iter().map(|topic| topic.name).collect())
    }

    /// Elects the preferred leader of each of these partitions, if that replica is in sync.
    ///
    /// # Errors
    /// If the cluster refuses the whole request.
    pub async fn elect_preferred(&self, partitions: Vec<TopicPartition>) -> Result<(), Error> {
        let topics = by_topic(partitions).into_iter();
        let request = ElectLeadersRequest {
            election_type: 0,
            topic_partitions: Some(
                topics
                    .map(|(topic, partitions)| TopicPartitions { topic, partitions })
                    .collect(),
            ),
            timeout_ms: BEGIN_TIMEOUT_MS,
        };
        let response = self.cluster.call_any(&request).await?;
        Error::check(|| "electing leaders".to_owned(), response.error_code, None)
    }

    /// Unregisters a broker that has stopped permanently.
    ///
    /// # Errors
    /// Those of `Cluster::call`; `BROKER_ID_NOT_REGISTERED` if the cluster does not know it.
    pub async fn unregister_broker(&self, broker_id: i32) -> Result<(), Error> {
        let response = self
            .cluster
            .call_any(&UnregisterBrokerRequest { broker_id })
            .await?;
        let what = || format!("removing broker {broker_id}");
        Error::check(what, response.error_code, response.error_message.as_ref())
    }

    /// Starts a reassignment in a topic. Each partition comes with its new brokers, the preferred leader
    /// first.
    ///
    /// # Errors
    /// The first that the cluster refuses.
    pub async fn move_replicas(&self, topic: &Str, replicas: &BTreeMap<i32, Vec<i32>>) -> Result<(), Error> {
        let partitions = replicas
            .iter()
            .map(|(partition, replicas)| ReassignablePartition {
                partition_index: *partition,
                replicas: Some(replicas.clone()),
            });
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: BEGIN_TIMEOUT_MS,
            allow_replication_factor_change: true,
            topics: vec![ReassignableTopic {
                name: topic.clone(),
                partitions: partitions.collect(),
            }],
        };
        let response = self.cluster.call_any(&request).await?;
        let what = || format!("moving replicas of topic {topic}");
        Error::check(what, response.error_code, response.error_message.as_ref())?;
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        for partition in partitions {
            let what = || format!("moving replicas of {topic}-{}", partition.partition_index);
            Error::check(what, partition.error_code, partition.error_message.as_ref())?;
        }
        Ok(())
    }
}
