//! [`TopicLimits`]: makes a query's topics accept its records where it may, and decides what happens to the other records.

use std::time::{Duration, Instant};

use klamm_client::Error;
use klamm_client::admin::{ConfigChange, ConfigEntry, ConfigSource};
use klamm_protocol::{ErrorCode, Str};
use klamm_support::clock::unix_ms;
use tokio::time::sleep;

use super::topic_configs::{TopicConfigs, value_of};
use crate::engine::Topology;
use crate::metastore::PersistentQuery;
use crate::server::error::ServerError;
use crate::server::layout::TopicLayout;
use crate::server::record_limits::{
    BYTES_MAX, CLEANUP_POLICY, INTERNAL_BYTES_MIN, MAX_MESSAGE_BYTES, RecordLimits, RecordRef, RecordShape,
    RefusedRecord, SETTINGS, TIMESTAMP_AFTER_MAX, TIMESTAMP_BEFORE_MAX, TIMESTAMP_TYPE, UNLIMITED_MS,
};

/// No record is refused by settings that were read longer ago than this.
const SETTINGS_AGE_MAX: Duration = Duration::from_secs(2);

/// The size of batches for a topic whose settings the server may not read: the `batch.size` of Java's producer.
const BLIND_BATCH_BYTES: usize = 16 << 10;

/// Internal topics take records of this many times the limit of the query's sources and sink.
const INTERNAL_FACTOR: usize = 4;

pub(crate) struct TopicLimits {
    configs: TopicConfigs,
    sink: Str,
    /// The few topics that the query writes rows to.
    topics: Vec<(Str, TopicSettings)>,
    /// Whether the sink may have other producers, for whom an operator has set the brokers' limits.
    shares_sink: bool,
    /// Whether a refused record is left out, instead of stopping the query.
    skips_refused: bool,
}

struct TopicSettings {
    /// Empty if the server may not read them.
    entries: Vec<ConfigEntry>,
    limits: RecordLimits,
    read_at: Instant,
    /// False once the brokers have rejected a change.
    may_alter: bool,
}

impl TopicLimits {
    /// Reads the topics' settings. Corrects those of internal topics, which may be from an earlier version, or follow
    /// the brokers' defaults.
    pub(crate) async fn prepare(
        configs: TopicConfigs,
        query: &PersistentQuery,
        topology: &Topology,
        layout: &TopicLayout,
    ) -> Result<TopicLimits, ServerError> {
        let sink: Str = query.sink.topic.as_str().into();
        let of_sink = TopicSettings::read(&configs, &sink).await?;
        let changelogs = layout.parts.iter().filter_map(|part| part.changelog.as_ref());
        let mut internal: Vec<&Str> = layout.through.iter().map(|(name, _)| name).collect();
        internal.extend(changelogs.map(|changelog| &changelog.name));
        let mut largest = of_sink.message_bytes();
        if !internal.is_empty() {
            for input in &topology.inputs {
                if let Some(source) = input.from.source() {
                    let of_source = TopicSettings::read(&configs, &source.topic.as_str().into()).await?;
                    largest = largest.max(of_source.message_bytes());
                }
            }
        }
        let bytes = largest.unwrap_or(0).saturating_mul(INTERNAL_FACTOR);
        let bytes = bytes.clamp(INTERNAL_BYTES_MIN, BYTES_MAX);
        let mut topics = vec![(sink.clone(), of_sink)];
        for topic in internal {
            let mut settings = TopicSettings::read(&configs, topic).await?;
            let mut needed = vec![
                (TIMESTAMP_AFTER_MAX, UNLIMITED_MS),
                (TIMESTAMP_BEFORE_MAX, UNLIMITED_MS),
            ];
            if layout.through.iter().any(|(name, _)| name == topic) {
                needed.extend([(TIMESTAMP_TYPE, "CreateTime"), (CLEANUP_POLICY, "delete")]);
            }
            settings.alter(&configs, topic, &needed).await?;
            if settings.message_bytes().is_some_and(|limit| limit < bytes) {
                let bytes = bytes.to_string();
                settings
                    .alter(&configs, topic, &[(MAX_MESSAGE_BYTES, bytes.as_str())])
                    .await?;
            }
            topics.push((topic.clone(), settings));
        }
        Ok(TopicLimits {
            configs,
            sink,
            topics,
            shares_sink: query.is_insert,
            skips_refused: !query.settings.is_on("ksql.fail.on.production.error"),
        })
    }

    /// The largest batch that all topics accept.
    pub(crate) fn batch_bytes(&self) -> usize {
        let limits = self
            .topics
            .iter()
            .map(|(_, settings)| match settings.entries.is_empty() {
                true => BLIND_BATCH_BYTES,
                false => settings.limits.bytes_max,
            });
        limits.min().unwrap_or(BYTES_MAX)
    }

    /// Decides whether to send a record. Returns its size, or else why it is skipped.
    ///
    /// # Errors
    /// [`ServerError::Refused`] if its topic would refuse it, and the query or the caller may not skip it.
    pub(crate) async fn admit(
        &mut self,
        record: &RecordRef<'_>,
        may_skip: bool,
    ) -> Result<Result<usize, String>, ServerError> {
        let shape = RecordShape::of(record);
        let settings = self.topics.iter().find(|(topic, _)| topic == record.topic);
        if settings
            .is_none_or(|(_, settings)| settings.limits.refusal(record.topic, shape, unix_ms).is_none())
        {
            return Ok(Ok(shape.bytes));
        }
        match Box::pin(self.confirm_refusal(record.topic, shape)).await? {
            None => Ok(Ok(shape.bytes)),
            Some(refused) if may_skip && self.skips_refused => Ok(Err(refused.to_string())),
            Some(refused) => Err(ServerError::Refused(Box::new(refused))),
        }
    }

    /// Checks a record against fresh settings, and lifts a limit that nobody has chosen for this topic.
    async fn confirm_refusal(
        &mut self,
        topic: &Str,
        shape: RecordShape,
    ) -> Result<Option<RefusedRecord>, Error> {
        let Some((_, settings)) = self.topics.iter_mut().find(|(name, _)| name == topic) else {
            return Ok(None);
        };
        if settings.read_at.elapsed() > SETTINGS_AGE_MAX {
            *settings = TopicSettings {
                may_alter: settings.may_alter,
                ..TopicSettings::read(&self.configs, topic).await?
            };
        }
        let Some(refused) = settings.limits.refusal(topic, shape, unix_ms) else {
            return Ok(None);
        };
        let is_inherited = settings
            .entry(refused.setting)
            .is_some_and(|entry| match self.shares_sink {
                true => entry.source == ConfigSource::Default,
                false => entry.source != ConfigSource::Topic,
            });
        let lifted = match refused.setting {
            TIMESTAMP_AFTER_MAX | TIMESTAMP_BEFORE_MAX if is_inherited => UNLIMITED_MS.to_owned(),
            // The state of one key can outgrow any multiple of a source's records.
            MAX_MESSAGE_BYTES if *topic != self.sink && shape.bytes <= BYTES_MAX => BYTES_MAX.to_string(),
            _ => return Ok(Some(refused)),
        };
        settings
            .alter(&self.configs, topic, &[(refused.setting, lifted.as_str())])
            .await?;
        Ok(settings.limits.refusal(topic, shape, unix_ms))
    }
}

impl TopicSettings {
    async fn read(configs: &TopicConfigs, topic: &Str) -> Result<TopicSettings, Error> {
        let names = SETTINGS.map(Str::from_static);
        let entries = match configs.read(topic, &names).await {
            // Not every broker may know a new topic yet. A deleted one fails the query's other requests.
            Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => Vec::new(),
            entries => entries?,
        };
        Ok(TopicSettings {
            limits: RecordLimits::new(|name| value_of(&entries, name)),
            entries,
            read_at: Instant::now(),
            may_alter: true,
        })
    }

    fn entry(&self, name: &str) -> Option<&ConfigEntry> {
        self.entries.iter().find(|entry| entry.name.as_str() == name)
    }

    fn message_bytes(&self) -> Option<usize> {
        value_of(&self.entries, MAX_MESSAGE_BYTES)?.parse().ok()
    }

    /// Sets those of the settings that the brokers know, and that have another value. If the brokers reject that, the
    /// query runs with the old limits until a record exceeds them.
    async fn alter(
        &mut self,
        configs: &TopicConfigs,
        topic: &Str,
        needed: &[(&str, &str)],
    ) -> Result<(), Error> {
        let mut changes = Vec::new();
        for (name, value) in needed {
            if value_of(&self.entries, name).is_some_and(|present| present != *value) {
                changes.push(ConfigChange::Set(
                    (*name).to_owned().into(),
                    (*value).to_owned().into(),
                ));
            }
        }
        if changes.is_empty() || !self.may_alter {
            return Ok(());
        }
        match configs.alter(topic, &changes).await {
            Ok(()) => {
                tracing::info!("{topic} now has {needed:?}, to accept a query's records")
            }
            Err(error) if error.code().is_some() && !error.retriable() => {
                tracing::warn!("cannot set {needed:?} for {topic}: {error}");
                self.may_alter = false;
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        // A broker that is asked at once may still have the old values.
        for entry in &mut self.entries {
            if let Some((_, value)) = needed.iter().find(|(name, _)| *name == entry.name.as_str()) {
                entry.value = Some((*value).to_owned().into());
            }
        }
        self.limits = RecordLimits::new(|name| value_of(&self.entries, name));
        Ok(())
    }
}

/// Waits until a topic would accept the record that has stopped a query. Each earlier attempt would only write the
/// preceding results again, and abort them.
pub(crate) async fn await_acceptance(configs: &TopicConfigs, refused: &RefusedRecord) -> Result<(), Error> {
    loop {
        sleep(SETTINGS_AGE_MAX).await;
        let limits = TopicSettings::read(configs, &refused.topic).await?.limits;
        if limits.refusal(&refused.topic, refused.shape, unix_ms).is_none() {
            return Ok(());
        }
    }
}

/// Adds advice if a broker has refused a record. That happens if the server cannot read the topic's settings, or if they
/// have just changed. The query reads them again when it restarts.
pub(crate) fn explain_refusal(error: Error) -> ServerError {
    let settings = match error.code() {
        Some(ErrorCode::MESSAGE_TOO_LARGE) => "raise max.message.bytes",
        Some(ErrorCode::RECORD_LIST_TOO_LARGE) => "raise segment.bytes",
        Some(ErrorCode::INVALID_TIMESTAMP) => {
            "raise message.timestamp.after.max.ms or message.timestamp.before.max.ms"
        }
        Some(ErrorCode::INVALID_RECORD) => "check cleanup.policy and the schema validation",
        _ => return error.into(),
    };
    ServerError::Unavailable(format!(
        "{error}: {settings} of that topic. Skipping such records with ksql.fail.on.production.error=false \
         needs DESCRIBE_CONFIGS of the topic for the SQL server"
    ))
}
