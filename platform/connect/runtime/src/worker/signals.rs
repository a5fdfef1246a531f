//! Reads a source's signals from a topic. The offset of a signal is committed together with its first effect, so a
//! crash neither loses nor repeats it.

use std::time::Duration;

use klamm_client::admin::TimeSpec;
use klamm_client::consumer::{ConsumerOptions, StartPosition};
use klamm_client::{Cluster, Consumer};
use klamm_protocol::Str;
use serde_json::{Value as Json, json};
use tokio::time::Instant;

use crate::ConnectError;
use crate::connector::{Source, SourceOffsets};

/// How often the topic is read. A busy source must not wait for it at each poll.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The topic's consumer for one task.
pub(crate) struct SignalTopic {
    cluster: Cluster,
    /// The positions that the task began with.
    committed: SourceOffsets,
    /// `None` until the topic exists.
    consumer: Option<Consumer>,
    due: Instant,
}

impl SignalTopic {
    pub(crate) fn new(cluster: Cluster, committed: SourceOffsets) -> SignalTopic {
        SignalTopic {
            cluster,
            committed,
            consumer: None,
            due: Instant::now(),
        }
    }

    /// Gives the waiting signals to the source; returns the positions to commit with its next poll.
    pub(crate) async fn deliver(&mut self, source: &mut impl Source) -> Result<SourceOffsets, ConnectError> {
        let mut read = SourceOffsets::default();
        let Some((topic, key)) = source.signal_topic().filter(|_| Instant::now() >= self.due) else {
            return Ok(read);
        };
        self.due = Instant::now() + READ_INTERVAL;
        let (topic, key) = (Str::from(topic), key.to_owned());
        if self.consumer.is_none() {
            self.consumer = self.open(&topic).await?;
        }
        let Some(consumer) = &mut self.consumer else {
            return Ok(read);
        };
        for record in consumer.poll(Duration::from_millis(1)).await? {
            let topic_id = consumer.topic_ids().get(&topic).map(ToString::to_string);
            read.set(
                partition(&topic, record.partition),
                json!({"offset": record.offset + 1, "topic_id": topic_id}),
            );
            // Connectors may share the topic.
            if record.key.as_deref() != Some(key.as_bytes()) {
                continue;
            }
            match serde_json::from_slice(record.value.as_deref().unwrap_or_default()) {
                Ok(signal) => source.signal(signal).await?,
                Err(error) => tracing::error!(
                    "the signal at offset {} of {topic} is no JSON: {error}",
                    record.offset
                ),
            }
        }
        Ok(read)
    }

    async fn open(&self, topic: &Str) -> Result<Option<Consumer>, ConnectError> {
        let metadata = self
            .cluster
            .refresh(Some(std::slice::from_ref(topic)), true)
            .await?;
        let Some(found) = metadata
            .topics
            .get(topic)
            .filter(|found| !found.partitions.is_empty())
        else {
            return Ok(None);
        };
        let start = |&number: &i32| {
            let committed = self.committed.get(&partition(topic, number));
            let is_same_topic = |offset: &&Json| {
                offset["topic_id"]
                    .as_str()
                    .is_none_or(|id| id == found.id.to_string())
            };
            let offset = committed
                .filter(is_same_topic)
                .and_then(|offset| offset["offset"].as_i64());
            (
                (topic.clone(), number),
                offset.map_or(StartPosition::Time(TimeSpec::Earliest), StartPosition::Offset),
            )
        };
        let options = ConsumerOptions {
            read_committed: true,
            start: TimeSpec::Earliest,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(&self.cluster, options);
        consumer.assign(found.partitions.keys().map(start));
        Ok(Some(consumer))
    }
}

fn partition(topic: &str, number: i32) -> Json {
    json!({"signal_topic": topic, "partition": number})
}
