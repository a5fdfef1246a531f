//! [`TopicLimits`]: which records a topic refuses.
//!
//! A record that a broker refuses aborts the source's transaction with all other records. So a task that tolerates errors
//! looks for such a record before it sends it, which is far cheaper than finding it afterwards.

use klamm_client::admin::ConfigResource;
use klamm_client::producer::{ProducerOptions, ProducerRecord};
use klamm_client::{Admin, Cluster};
use klamm_protocol::Str;
use klamm_protocol::record::{BatchBuilder, BatchHeader, Compression, HeaderRef};

/// The settings of a topic that concern single records. An unknown one is `None`, and refuses nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicLimits {
    batch_bytes_max: Option<usize>,
    needs_keys: bool,
    before_ms_max: Option<i64>,
    after_ms_max: Option<i64>,
}

impl TopicLimits {
    /// `None` if the topic does not exist yet, or the worker may not describe it.
    pub(crate) async fn read(cluster: &Cluster, topic: &Str) -> Option<TopicLimits> {
        let resource = ConfigResource::Topic(topic.clone());
        let admin = Admin::new(cluster.clone());
        let entries = admin.configs(&resource, None, false).await.ok()?;
        Some(TopicLimits::from_config(|name| {
            let entry = entries.iter().find(|entry| entry.name.as_str() == name)?;
            entry.value.as_deref()
        }))
    }

    fn from_config<'a>(config: impl Fn(&str) -> Option<&'a str>) -> TopicLimits {
        let checks_times = config("message.timestamp.type") != Some("LogAppendTime");
        let span = |name: &str| config(name).filter(|_| checks_times)?.parse().ok();
        TopicLimits {
            batch_bytes_max: config("max.message.bytes").and_then(|bytes| bytes.parse().ok()),
            needs_keys: config("cleanup.policy").is_some_and(|policy| policy.contains("compact")),
            before_ms_max: span("message.timestamp.before.max.ms"),
            after_ms_max: span("message.timestamp.after.max.ms"),
        }
    }

    /// How many bytes of records may share a batch, if the producer's own batches could be too large for the topic.
    pub(crate) fn shared_bytes_max(&self, options: &ProducerOptions) -> Option<usize> {
        let bytes_max = self
            .batch_bytes_max
            .filter(|bytes| *bytes < options.batch_bytes)?;
        Some(bytes_max.saturating_sub(BatchHeader::SIZE))
    }

    /// Why the topic would refuse a record.
    pub(crate) fn refusal(&self, record: &ProducerRecord, codec: Compression, now_ms: i64) -> Option<String> {
        if self.needs_keys && record.key.is_none() {
            return Some("it has no key, which a compacted topic needs".to_owned());
        }
        if let Some(ms) = record.timestamp_ms {
            if self
                .before_ms_max
                .is_some_and(|most| now_ms.saturating_sub(ms) > most)
            {
                return Some(format!(
                    "its timestamp {ms} exceeds message.timestamp.before.max.ms"
                ));
            }
            if self
                .after_ms_max
                .is_some_and(|most| ms.saturating_sub(now_ms) > most)
            {
                return Some(format!(
                    "its timestamp {ms} exceeds message.timestamp.after.max.ms"
                ));
            }
        }
        let bytes_max = self
            .batch_bytes_max
            .filter(|bytes| BatchHeader::SIZE + record.size_bytes() > *bytes)?;
        let bytes = batch_bytes(record, codec);
        (bytes > bytes_max)
            .then(|| format!("it takes {bytes} bytes, and the topic's max.message.bytes is {bytes_max}"))
    }
}

/// The size of a batch with this record alone. The limit applies after compression.
fn batch_bytes(record: &ProducerRecord, codec: Compression) -> usize {
    let headers = record.headers.iter();
    let headers: Vec<HeaderRef<'_>> = headers.map(|(name, value)| (&**name, value.as_deref())).collect();
    let mut builder = BatchBuilder::new(codec);
    builder.append_with_headers(0, record.key.as_deref(), record.value.as_deref(), &headers);
    builder.finish().size()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(config: &[(&str, &'static str)]) -> TopicLimits {
        TopicLimits::from_config(|name| Some(config.iter().find(|(known, _)| *known == name)?.1))
    }

    #[test]
    fn a_record_is_refused_exactly_where_a_broker_refuses_it() {
        let limits = limits(&[("max.message.bytes", "1000")]);
        let is_refused = |bytes, codec| {
            let record = ProducerRecord {
                value: Some(vec![0; bytes].into()),
                ..ProducerRecord::default()
            };
            limits.refusal(&record, codec, 0).is_some()
        };
        // The batch's header takes 61 bytes, and the record's 9.
        assert!(!is_refused(930, Compression::None));
        assert!(is_refused(931, Compression::None));
        assert!(!is_refused(50_000, Compression::Zstd));
        assert_eq!(limits.shared_bytes_max(&ProducerOptions::default()), Some(939));
    }

    #[test]
    fn a_topic_may_need_keys_and_recent_timestamps() {
        let record = ProducerRecord {
            timestamp_ms: Some(100),
            ..ProducerRecord::default()
        };
        let after = ("message.timestamp.after.max.ms", "99");
        for (config, expected) in [
            (&[("cleanup.policy", "delete")][..], false),
            (&[("cleanup.policy", "compact,delete")], true),
            (&[after], true),
            (&[after, ("message.timestamp.type", "LogAppendTime")], false),
        ] {
            let refusal = limits(config).refusal(&record, Compression::None, 0);
            assert_eq!(refusal.is_some(), expected, "{config:?}");
        }
    }
}
