//! [`TopicLog`]: reads compacted topics that store state as the last record of each key (Kafka: `KafkaBasedLog`).

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{ErrorCode, Str};

use crate::admin::{CleanupPolicy, NewTopic, TimeSpec};
use crate::consumer::{ConsumedRecord, ConsumerOptions, StartPosition};
use crate::{Admin, Cluster, Consumer, Error};

/// A topic in which a service keeps its state.
#[derive(Clone, Debug)]
pub struct InternalTopic {
    /// Its name.
    pub name: Str,
    /// The number of partitions when it is created.
    pub partitions: i32,
    /// The number of replicas; -1 for three, or one per broker if there are fewer.
    pub replication_factor: i16,
}

/// Offsets by topic and partition.
pub type Offsets = BTreeMap<TopicPartition, i64>;

/// Reads topics from the beginning, and continues with new records.
#[derive(Debug)]
pub struct TopicLog {
    consumer: Consumer,
    admin: Admin,
    topic_partitions: Vec<TopicPartition>,
}

impl TopicLog {
    /// Creates missing topics, and starts at their beginning.
    pub async fn open(cluster: &Cluster, topics: &[InternalTopic]) -> Result<TopicLog, Error> {
        let admin = Admin::new(cluster.clone());
        let mut topic_partitions = Vec::new();
        for topic in topics {
            let metadata = cluster
                .refresh(Some(std::slice::from_ref(&topic.name)), false)
                .await?;
            if metadata
                .topics
                .get(&topic.name)
                .is_none_or(|topic| topic.partitions.is_empty())
            {
                create(&admin, topic).await?;
            } else if admin.is_mirror(&topic.name).await? {
                // The connectors run in the other cluster. Here, they would do everything a second time.
                return Err(Error::Refused {
                    what: format!("topic {}", topic.name),
                    code: ErrorCode::POLICY_VIOLATION,
                    message: Some("it is a mirror, as in a standby: connectors begin here after the switch or a failover".to_owned()),
                });
            } else if let Err(error) = admin.keep_state(&topic.name, CleanupPolicy::Compact).await {
                tracing::error!("topic {} needs cleanup.policy=compact: {error}", topic.name);
            }
            let partitions = admin.topic(&topic.name).await?.partitions;
            topic_partitions.extend(
                partitions
                    .keys()
                    .map(|&partition| (topic.name.clone(), partition)),
            );
        }
        let options = ConsumerOptions {
            read_committed: true,
            start: TimeSpec::Earliest,
            ..Default::default()
        };
        let mut consumer = Consumer::new(cluster, options);
        consumer.assign(
            topic_partitions
                .iter()
                .map(|topic_partition| (topic_partition.clone(), StartPosition::Time(TimeSpec::Earliest))),
        );
        Ok(TopicLog {
            consumer,
            admin,
            topic_partitions,
        })
    }

    /// The next records; empty after `time_limit`.
    pub async fn next(&mut self, time_limit: Duration) -> Result<Vec<ConsumedRecord>, Error> {
        self.consumer.poll(time_limit).await
    }

    /// The offsets up to which it was read.
    pub fn positions(&self) -> Offsets {
        self.consumer.positions()
    }

    /// The current end offsets of the topics.
    pub async fn ends(&self) -> Result<Offsets, Error> {
        let wanted = self
            .topic_partitions
            .iter()
            .map(|topic_partition| (topic_partition.clone(), TimeSpec::Latest))
            .collect();
        let found = self.admin.offsets(&wanted).await?;
        Ok(found
            .into_iter()
            .filter_map(|(topic_partition, found)| Some((topic_partition, found.offset?)))
            .collect())
    }

    /// Reads all records up to the current end.
    pub async fn read_to_end(&mut self, mut apply: impl FnMut(ConsumedRecord)) -> Result<(), Error> {
        let ends = self.ends().await?;
        while !has_reached(&self.positions(), &ends) {
            self.next(Duration::from_millis(500))
                .await?
                .into_iter()
                .for_each(&mut apply);
        }
        Ok(())
    }
}

/// Whether everything before `ends` was read.
pub fn has_reached(positions: &Offsets, ends: &Offsets) -> bool {
    ends.iter().all(|(topic_partition, end)| {
        *end == 0
            || positions
                .get(topic_partition)
                .is_some_and(|position| position >= end)
    })
}

async fn create(admin: &Admin, topic: &InternalTopic) -> Result<(), Error> {
    let new = NewTopic {
        name: topic.name.clone(),
        partitions: Some(topic.partitions),
        replication_factor: (topic.replication_factor > 0).then_some(topic.replication_factor),
        configs: vec![("cleanup.policy".into(), "compact".into())],
        ..Default::default()
    };
    admin.create_replicated(new).await
}
