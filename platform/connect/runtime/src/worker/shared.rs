//! [`WorkerShared`]: one worker's view of the state that all workers share. It reads that state from the internal topics, and writes changes there.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use klamm_client::producer::ProducerRecord;
use klamm_client::topic_log::{Offsets, TopicLog, has_reached};
use klamm_client::{Cluster, Producer};
use klamm_http::BrokerAuth;
use klamm_protocol::Str;
use klamm_support::clock::unix_ms;
use klamm_support::sync::lock;
use serde_json::{Value as Json, json};
use tokio::sync::watch;

use super::counts::UnsavedCounts;
use super::options::Options;
use super::providers;
use super::state::{ClusterState, RestartRequest, WorkUnit, without_owner};
use super::statuses::Statuses;
use crate::ConnectError;
use crate::connector::SourceOffsets;
use crate::settings::RawConfig;
use crate::stale_rows::{STATUS_PREFIX, StaleNotice, Telling};

/// How long a request waits until its write was read back.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(30);

/// State shared by all parts of a worker.
pub(crate) struct WorkerShared {
    pub cluster: Cluster,
    /// The sinks without an owner share their connections.
    pub sink_cluster: Cluster,
    pub options: Options,
    /// Tells whether a `connector.class` names a sink.
    pub is_sink_class: Box<dyn Fn(&str) -> bool + Send + Sync>,
    /// For the owners of connectors; `None` without a broker in this process.
    pub brokers: Option<Arc<dyn BrokerAuth>>,
    /// Its unique name for the other workers, as two may have the same address.
    pub identity: String,
    pub(super) state: Mutex<ClusterState>,
    /// How far the config and status topics were read.
    pub(super) read: watch::Sender<Offsets>,
    /// The error of the last attempt to join the group, if the worker lacks the ACL for it.
    pub(super) group_denial: watch::Sender<Option<String>>,
    /// What the units of this worker have last reported.
    pub(super) own_statuses: watch::Sender<Statuses>,
    /// One entry for each task that runs here. Lock it before `state`.
    pub(super) unsaved_counts: Mutex<BTreeMap<WorkUnit, UnsavedCounts>>,
    pub(super) writer: Producer,
    /// The offsets of each connector, read when needed.
    pub(super) positions: tokio::sync::Mutex<Option<(TopicLog, BTreeMap<String, SourceOffsets>)>>,
}

impl WorkerShared {
    pub(crate) fn state(&self) -> MutexGuard<'_, ClusterState> {
        lock(&self.state)
    }

    pub(super) fn apply(&self, record: &klamm_client::consumer::ConsumedRecord) -> Option<RestartRequest> {
        let key = std::str::from_utf8(record.key.as_ref()?).ok()?;
        let value: Option<Json> = record
            .value
            .as_ref()
            .and_then(|value| serde_json::from_slice(value).ok());
        if record.topic == self.options.settings.name {
            return self.state().apply_settings(key, value.as_ref());
        }
        self.state().apply_status(key, value.as_ref());
        None
    }

    /// Writes shared records, and waits until this worker has read them back.
    ///
    /// # Errors
    /// Those of writing the topic.
    pub(crate) async fn write_and_read_back(
        &self,
        topic: &Str,
        records: Vec<(String, Option<Json>)>,
    ) -> Result<(), ConnectError> {
        let mut deliveries = Vec::new();
        for (key, value) in records {
            let record = ProducerRecord {
                topic: topic.clone(),
                key: Some(key.into()),
                value: value.map(|value| value.to_string().into()),
                ..Default::default()
            };
            deliveries.push(self.writer.send(record).await?);
        }
        let mut ends = Offsets::new();
        for delivery in deliveries {
            let written = delivery.written().await?;
            let end = ends.entry((topic.clone(), written.partition)).or_default();
            *end = (*end).max(written.offset + 1);
        }
        let mut read = self.read.subscribe();
        let agreed = read.wait_for(|positions| has_reached(positions, &ends));
        match tokio::time::timeout(READ_BACK_TIMEOUT, agreed).await {
            Ok(_) => Ok(()),
            Err(_) => Err(ConnectError::Unavailable(format!(
                "it was written, but not read back within {READ_BACK_TIMEOUT:?}"
            ))),
        }
    }

    /// Records that a connector uses a topic.
    pub(crate) async fn record_active_topic(&self, connector: &str, task: usize, topic: &Str) {
        if self.state().topics(connector).any(|known| **known == **topic) {
            return;
        }
        let value = json!({"topic": {
            "name": &**topic, "connector": connector, "task": task, "discoverTimestamp": unix_ms(),
        }});
        let record = vec![(format!("status-topic-{topic}:connector-{connector}"), Some(value))];
        if let Err(error) = self
            .write_and_read_back(&self.options.statuses.name, record)
            .await
        {
            tracing::warn!("that {connector} uses {topic} cannot be told at present: {error}");
        }
    }

    /// Writes a notice of stale rows for the present end of a topic. It is not part of the task's transaction: a task that
    /// restarts finds its cause again.
    ///
    /// # Errors
    /// Those of the brokers.
    pub(crate) async fn publish_stale_rows(&self, topic: &Str, cause: &str) -> Result<(), ConnectError> {
        let Some(notice) = StaleNotice::at_end_of(&self.cluster, topic, cause, unix_ms()).await? else {
            return Ok(());
        };
        if let Some(notice) = notice.for_tables() {
            (notice.tell_tables(&self.cluster, &self.writer, topic, Telling::First)).await?;
        }
        let record = (format!("{STATUS_PREFIX}{topic}:{cause}"), Some(json!(notice)));
        self.write_and_read_back(&self.options.statuses.name, vec![record])
            .await
    }

    /// A connector's committed positions.
    ///
    /// # Errors
    /// Those of reading the topic.
    pub(crate) async fn positions(&self, connector: &str) -> Result<SourceOffsets, ConnectError> {
        let mut held = self.positions.lock().await;
        let (topic_log, known) = match &mut *held {
            Some(held) => held,
            None => {
                let topics = [self.options.offsets.clone()];
                let topic_log = TopicLog::open(&self.cluster, &topics).await?;
                held.insert((topic_log, BTreeMap::new()))
            }
        };
        topic_log
            .read_to_end(|record| {
                let key = record
                    .key
                    .and_then(|key| serde_json::from_slice::<(String, Json)>(&key).ok());
                let Some((connector, partition)) = key else { return };
                let offset = record.value.and_then(|value| serde_json::from_slice(&value).ok());
                known.entry(connector).or_default().replace(partition, offset);
            })
            .await?;
        Ok(known.get(connector).cloned().unwrap_or_default())
    }

    /// Replaces placeholders in settings by their secrets.
    ///
    /// # Errors
    /// [`ConnectError::Config`] if there is no such secret.
    pub(crate) fn resolved(&self, raw_config: &RawConfig) -> Result<RawConfig, ConnectError> {
        providers::resolve(&without_owner(raw_config), &self.options.defaults)
    }
}
