//! [`Pipeline`]: the steps between a connector and its topic: transformations, converters, and the handling of
//! records that fail there.

use std::sync::Mutex;

use klamm_client::consumer::ConsumedRecord;
use klamm_client::producer::ProducerRecord;
use klamm_formats::frame;
use klamm_formats::meter::ValueMeter;
use klamm_monitoring::account::{Reason, RecordAccount};
use klamm_protocol::Str;
use klamm_support::clock::unix_ms;
use klamm_support::memory::value_size_check;
use klamm_support::sync::lock;
use tokio::time::Instant;

use crate::convert::{Codec, text_of};
use crate::counted_warning::CountedWarning;
use crate::data::{Data, Record, SourceNotice, Value};
use crate::invalid_text::{ReplacementCounter, has_keys_in_values};
use crate::settings::{RawConfig, Settings};
use crate::transform::Transforms;
use crate::{ConnectError, java_text};

/// The steps for a task's records.
#[derive(Debug)]
pub(crate) struct Pipeline {
    key: Codec,
    value: Codec,
    transforms: Transforms,
    /// `errors.tolerance=all`.
    pub tolerant: bool,
    /// `errors.log.enable`.
    pub logs: bool,
    logs_location: bool,
    has_keys_in_values: bool,
    /// Counts the keys and values with invalid text that a sink has read.
    pub replacements: ReplacementCounter,
    /// The records of a source's open transaction that were left out.
    uncommitted: Mutex<RecordAccount>,
    /// Has the error of a source's latest skipped record, which no position leads to.
    left_out: CountedWarning,
    dropped_truncations: CountedWarning,
}

impl Pipeline {
    /// Reads a task's settings; converters that are not set there come from the worker.
    ///
    /// # Errors
    /// [`ConnectError::Config`].
    pub(crate) fn from_settings(settings: &Settings, defaults: &RawConfig) -> Result<Pipeline, ConnectError> {
        let raw_config = settings.given();
        let converter = |role: &str| match raw_config.get(role) {
            Some(class) if !class.trim().is_empty() => Codec::from_config(raw_config, role),
            _ => Codec::from_config(defaults, role),
        };
        Ok(Pipeline {
            key: converter("key.converter")?,
            value: converter("value.converter")?,
            transforms: Transforms::from_config(raw_config)?,
            tolerant: settings.text("errors.tolerance").eq_ignore_ascii_case("all"),
            logs: settings.flag("errors.log.enable"),
            logs_location: settings.flag("errors.log.include.messages"),
            has_keys_in_values: has_keys_in_values(raw_config),
            replacements: ReplacementCounter::default(),
            uncommitted: Mutex::default(),
            left_out: CountedWarning::default(),
            dropped_truncations: CountedWarning::default(),
        })
    }

    /// Says whether the sink handles [times without a schema](crate::data::Value::Time).
    pub(crate) fn with_bare_times(mut self, keeps_bare_times: bool) -> Pipeline {
        self.transforms.keeps_bare_times = keeps_bare_times;
        self
    }

    /// Converts a record for its topic; `None` if a transformation drops it, or an error is tolerated.
    ///
    /// # Errors
    /// [`ConnectError::Record`] if errors are not tolerated; errors of an unavailable schema registry.
    pub(crate) async fn to_topic(&self, record: Record) -> Result<Option<ProducerRecord>, ConnectError> {
        let topic = record.topic.clone();
        let is_truncation = self.transforms.may_drop_truncation(&record);
        match self.converted(record).await {
            Err(ConnectError::Record(problem)) => self
                .leave_out(&topic, Reason::UNCONVERTIBLE, problem)
                .map(|()| None),
            Ok(None) => {
                if is_truncation {
                    self.dropped_truncations.add(topic.to_string());
                }
                self.count(Reason::FILTERED);
                Ok(None)
            }
            converted => converted,
        }
    }

    /// Counts and logs a source's record that cannot be written.
    ///
    /// # Errors
    /// [`ConnectError::Record`] if errors are not tolerated.
    pub(crate) fn leave_out(&self, topic: &str, reason: Reason, problem: String) -> Result<(), ConnectError> {
        let error = ConnectError::Record(problem);
        if !self.tolerant {
            return Err(error);
        }
        self.log(&format!("a record for the topic {topic}"), &error);
        self.left_out.add(format!("for the topic {topic}: {error}"));
        self.count(reason.tolerated());
        Ok(())
    }

    fn count(&self, reason: Reason) {
        let mut uncommitted = lock(&self.uncommitted);
        uncommitted.read += 1;
        uncommitted.leave_out(reason, 1, None, unix_ms());
    }

    /// The account of a source's transaction that has `written` records. The next one begins empty.
    pub(crate) fn take_account(&self, written: u64) -> RecordAccount {
        let mut account = std::mem::take(&mut *lock(&self.uncommitted));
        account.read += written;
        account.written = written;
        account
    }

    /// The warnings about a source's records that have not reached their topics.
    pub(crate) fn source_warnings(&self, now: Instant) -> impl Iterator<Item = String> + use<> {
        let left_out = self.left_out.warning(now, |records, last| {
            format!("errors.tolerance=all has left out records. Since the task started: {records}; the last was {last}")
        });
        let truncations = self.dropped_truncations.warning(now, |events, last| {
            format!(
                "a transformation has dropped truncate events, so the tables' old rows stay in the destinations. Since \
                 the task started: {events}; the last was for the topic {last}"
            )
        });
        left_out.into_iter().chain(truncations)
    }

    /// The topic of a record that is not written itself.
    pub(crate) fn topic_of(&self, record: Record) -> Str {
        self.transforms.route(record).topic
    }

    async fn converted(&self, record: Record) -> Result<Option<ProducerRecord>, ConnectError> {
        if let Some(SourceNotice::BadRow(reason)) = record.notice.as_deref() {
            return Err(ConnectError::Record(reason.clone()));
        }
        // A transformation may expand JSON. The record is valid, so `errors.tolerance` must not leave it out.
        let transformed = ValueMeter::new(value_size_check()).measure_call(|| self.transforms.apply(record));
        let too_large = |reason| ConnectError::Refused(format!("a record cannot be transformed: {reason}"));
        let Some(record) = transformed.map_err(too_large)?? else {
            return Ok(None);
        };
        let header = |(name, data): (Str, Data)| {
            let value = match &data.value {
                Value::Null => None,
                Value::Bytes(bytes) => Some(bytes.clone()),
                value if let Some(time) = java_text::time(data.schema.as_deref(), value) => Some(time.into()),
                _ => Some(text_of(&data)?.into()),
            };
            Ok::<_, ConnectError>((name, value))
        };
        let mut headers = record.headers.into_iter().map(header).collect::<Result<_, _>>()?;
        let key = self.key.write(&record.topic, &record.key, &mut headers).await;
        let value = self.value.write(&record.topic, &record.value, &mut headers).await;
        Ok(Some(ProducerRecord {
            partition: record.partition,
            key: key.map_err(|error| of_part("key", error))?,
            value: value.map_err(|error| of_part("value", error))?,
            headers,
            timestamp_ms: record.timestamp_ms,
            topic: record.topic,
        }))
    }

    /// Converts a record from its topic; `None` if a transformation drops it. `inspect` sees it before the transformations.
    ///
    /// # Errors
    /// [`ConnectError::Record`], whose reason [`failed_step`] gives; errors of an unavailable schema registry.
    pub(crate) async fn to_sink(
        &self,
        consumed: &ConsumedRecord,
        inspect: impl FnOnce(&Record),
    ) -> Result<Option<Record>, ConnectError> {
        let header = |(name, value): &(Str, Option<bytes::Bytes>)| {
            let value = match value {
                Some(bytes) => Value::from_utf8(bytes.clone()).unwrap_or_else(|| Value::Bytes(bytes.clone())),
                None => Value::Null,
            };
            (name.clone(), Data::bare(value))
        };
        let key = self.read(consumed, true).await;
        let value = self.read(consumed, false).await;
        let record = Record {
            topic: consumed.topic.clone(),
            partition: Some(consumed.partition),
            offset: consumed.offset,
            key: key.map_err(|error| of_part("key", error))?,
            value: value.map_err(|error| of_part("value", error))?,
            headers: consumed.headers.iter().map(header).collect(),
            timestamp_ms: Some(consumed.timestamp_ms).filter(|&ms| ms >= 0),
            notice: None,
        };
        inspect(&record);
        self.transforms.apply(record)
    }

    /// Converts a record's key or value.
    async fn read(&self, consumed: &ConsumedRecord, is_key: bool) -> Result<Data, ConnectError> {
        let (part, codec, bytes, header) = match is_key {
            true => ("key", &self.key, consumed.key.as_ref(), frame::KEY_HEADER),
            false => ("value", &self.value, consumed.value.as_ref(), frame::VALUE_HEADER),
        };
        let (problem, bytes) = match (codec.read(bytes, &consumed.headers, header).await, bytes) {
            (Err(ConnectError::Record(problem)), Some(bytes)) => (problem, bytes),
            (read, _) => return read,
        };
        let Some(repaired) = codec.repair_text(bytes, is_key || self.has_keys_in_values) else {
            return Err(ConnectError::Record(codec.advise(part, bytes, &problem)));
        };
        let data = match Box::pin(codec.read(Some(&repaired), &consumed.headers, header)).await {
            Err(ConnectError::Record(problem)) => {
                return Err(ConnectError::Record(codec.advise(part, &repaired, &problem)));
            }
            read => read?,
        };
        self.replacements.add(format!(
            "the {part} of record {}-{} at offset {}",
            consumed.topic, consumed.partition, consumed.offset
        ));
        Ok(data)
    }

    /// Logs that a record was left out, if the settings ask for it.
    pub(crate) fn log(&self, location: &str, error: &ConnectError) {
        if self.logs {
            let location = if self.logs_location { location } else { "a record" };
            tracing::error!("{location} is left out: {error}");
        }
    }
}

/// Why [`Pipeline::to_sink`] has failed with this problem. `is_read` says whether `inspect` was called.
pub(crate) fn failed_step(problem: &str, is_read: bool) -> Reason {
    match is_read {
        true => Reason::UNCONVERTIBLE,
        false if problem.starts_with("the key: ") => Reason::UNREADABLE_KEY,
        false => Reason::UNREADABLE_VALUE,
    }
}

fn of_part(part: &str, error: ConnectError) -> ConnectError {
    match error {
        ConnectError::Record(problem) => ConnectError::Record(format!("the {part}: {problem}")),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::common_settings::{CONNECTOR, SINK};

    fn pipeline(settings: &str) -> Pipeline {
        let settings = format!("name=n connector.class=FileStreamSink topics=t {settings}");
        let pairs = settings
            .split_whitespace()
            .map(|pair| pair.split_once('=').unwrap());
        let raw_config = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let settings = Settings::check(&[CONNECTOR, SINK], &raw_config.collect()).unwrap();
        Pipeline::from_settings(&settings, &RawConfig::new()).unwrap()
    }

    async fn read(pipeline: &Pipeline, key: &[u8], value: &[u8]) -> Result<[Value; 2], String> {
        let consumed = ConsumedRecord {
            topic: "t".into(),
            partition: 0,
            offset: 7,
            timestamp_ms: 0,
            key: Some(key.to_vec().into()),
            value: Some(value.to_vec().into()),
            headers: Vec::new(),
        };
        let record = pipeline
            .to_sink(&consumed, |_| {})
            .await
            .map_err(|error| error.to_string())?;
        Ok(record
            .map(|record| [record.key.value, record.value.value])
            .unwrap())
    }

    #[tokio::test]
    async fn invalid_text_is_replaced_and_counted_and_keys_stay_different() {
        let plain = "key.converter=StringConverter value.converter=JsonConverter value.converter.schemas.enable=false";
        for (more, value) in [
            ("", "b\u{fffd}"),
            ("pk.mode=record_value", "b\u{fffd}%ED\u{fffd}%A0\u{fffd}%BD"),
        ] {
            let pipeline = pipeline(&format!("{plain} {more}"));
            let expected = ["a\u{fffd}%FF", value].map(Value::text);
            assert_eq!(read(&pipeline, b"a\xff", br#""b\ud83d""#).await, Ok(expected));
            let warning = pipeline.replacements.warning(Instant::now()).unwrap();
            assert!(warning.ends_with("2; the last was in the value of record t-0 at offset 7"));
        }
        let with_schema = br#"{"schema": {"type": "string"}, "payload": "\udc00"}"#;
        let [_, value] = read(&pipeline(""), b"", with_schema).await.unwrap();
        assert_eq!(value, Value::text("\u{fffd}"));
    }

    #[tokio::test]
    async fn the_advice_names_the_converter_that_failed_and_one_that_fits() {
        for (key, value, advice, wrong) in [
            (
                "ann",
                "",
                "key.converter=org.apache.kafka.connect.storage.StringConverter",
                "enable=false",
            ),
            (
                "7",
                "",
                "key.converter=org.apache.kafka.connect.storage.StringConverter",
                "value.converter",
            ),
            (
                r#"{"id": 7}"#,
                "",
                "key.converter.schemas.enable=false",
                "StringConverter",
            ),
            (
                "",
                r#"{"id": 7}"#,
                "value.converter.schemas.enable=false",
                "key.converter",
            ),
            (
                "",
                "\0\0\0\0\x01",
                "value.converter to AvroConverter",
                "enable=false",
            ),
        ] {
            let error = read(&pipeline(""), key.as_bytes(), value.as_bytes())
                .await
                .unwrap_err();
            assert!(error.contains(advice) && !error.contains(wrong), "{error}");
        }
    }
}
