//! [`RecordLimits`]: which records a topic accepts, by its settings.
//!
//! A record that a broker refuses aborts its whole transaction. So a query checks each record before it sends it.

use std::fmt::{self, Display, Formatter};

use bytes::Bytes;
use klamm_protocol::Str;
use klamm_protocol::record::{BatchBuilder, BatchHeader};

pub(crate) const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
pub(crate) const SEGMENT_BYTES: &str = "segment.bytes";
pub(crate) const CLEANUP_POLICY: &str = "cleanup.policy";
pub(crate) const TIMESTAMP_TYPE: &str = "message.timestamp.type";
pub(crate) const TIMESTAMP_AFTER_MAX: &str = "message.timestamp.after.max.ms";
pub(crate) const TIMESTAMP_BEFORE_MAX: &str = "message.timestamp.before.max.ms";
const KEY_VALIDATION: &str = "confluent.key.schema.validation";
const VALUE_VALIDATION: &str = "confluent.value.schema.validation";

/// The settings that [`RecordLimits::new`] reads.
pub(crate) const SETTINGS: [&str; 8] = [
    MAX_MESSAGE_BYTES,
    SEGMENT_BYTES,
    CLEANUP_POLICY,
    TIMESTAMP_TYPE,
    TIMESTAMP_AFTER_MAX,
    TIMESTAMP_BEFORE_MAX,
    KEY_VALIDATION,
    VALUE_VALIDATION,
];

/// The value of a timestamp's limit that allows any time.
pub(crate) const UNLIMITED_MS: &str = "9223372036854775807";

/// The upper bound of a record, whatever a topic allows. No row is larger.
pub(crate) const BYTES_MAX: usize = 64 << 20;

/// The least `max.message.bytes` of internal topics. Their records can be several times as large as a source's: they
/// repeat the key, and may have a row's previous version too.
pub(crate) const INTERNAL_BYTES_MIN: usize = 8 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordLimits {
    /// The largest batch.
    pub bytes_max: usize,
    /// The setting that `bytes_max` comes from.
    bytes_setting: &'static str,
    after_ms_max: i64,
    before_ms_max: i64,
    is_compacted: bool,
    validates_keys: bool,
    validates_values: bool,
}

/// A record that a query is about to write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordRef<'a> {
    pub topic: &'a Str,
    /// `None` for any.
    pub partition: Option<i32>,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: &'a [(Str, Option<Bytes>)],
    /// `None` for the present time.
    pub timestamp_ms: Option<i64>,
}

/// The properties of a record that decide whether a topic accepts it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordShape {
    /// The size of a batch that has only this record.
    pub bytes: usize,
    /// `None` for the present time.
    timestamp_ms: Option<i64>,
    has_key: bool,
    key_lacks_schema: bool,
    value_lacks_schema: bool,
}

/// A record that a topic does not accept.
#[derive(Clone, Debug)]
pub(crate) struct RefusedRecord {
    pub topic: Str,
    pub shape: RecordShape,
    /// The topic's setting that is in the way.
    pub setting: &'static str,
    /// Describes the record, as in "a record without a key".
    pub description: String,
}

impl RecordShape {
    pub(crate) fn of(record: &RecordRef<'_>) -> RecordShape {
        let lacks_schema = |bytes: Option<&[u8]>, header: &str| {
            let mut headers = record.headers.iter();
            bytes.is_some_and(|bytes| !matches!(bytes, [0 | 1, _, _, _, _, ..]))
                && !headers.any(|(name, _)| name.as_str() == header)
        };
        // The two lengths of a header take ten bytes at most.
        let headers = record.headers.iter();
        let headers = headers.map(|(name, value)| name.len() + value.as_ref().map_or(0, Bytes::len) + 10);
        RecordShape {
            bytes: BatchHeader::SIZE
                + BatchBuilder::record_size(record.key, record.value)
                + headers.sum::<usize>(),
            timestamp_ms: record.timestamp_ms,
            has_key: record.key.is_some(),
            key_lacks_schema: lacks_schema(record.key, "__key_schema_id"),
            value_lacks_schema: lacks_schema(record.value, "__value_schema_id"),
        }
    }
}

impl RecordLimits {
    /// A setting without a value limits nothing. The broker then decides, because a guess could drop a row that the
    /// topic accepts.
    pub(crate) fn new<'a>(value_of: impl Fn(&str) -> Option<&'a str>) -> RecordLimits {
        let bytes = |name: &str| {
            value_of(name)
                .and_then(|value| value.parse().ok())
                .unwrap_or(BYTES_MAX)
        };
        let keeps_timestamps = value_of(TIMESTAMP_TYPE) != Some("LogAppendTime");
        let limit_ms = |name: &str| {
            let value = value_of(name).filter(|_| keeps_timestamps);
            value.and_then(|value| value.parse().ok()).unwrap_or(i64::MAX)
        };
        let bytes_setting = match bytes(SEGMENT_BYTES) < bytes(MAX_MESSAGE_BYTES).min(BYTES_MAX) {
            true => SEGMENT_BYTES,
            false => MAX_MESSAGE_BYTES,
        };
        RecordLimits {
            bytes_max: bytes(bytes_setting).min(BYTES_MAX),
            bytes_setting,
            after_ms_max: limit_ms(TIMESTAMP_AFTER_MAX),
            before_ms_max: limit_ms(TIMESTAMP_BEFORE_MAX),
            is_compacted: value_of(CLEANUP_POLICY).is_some_and(|policy| policy.contains("compact")),
            validates_keys: value_of(KEY_VALIDATION) == Some("true"),
            validates_values: value_of(VALUE_VALIDATION) == Some("true"),
        }
    }

    /// Returns why the topic would refuse a record. Calls `now_ms` only if timestamps are limited.
    pub(crate) fn refusal(
        &self,
        topic: &Str,
        shape: RecordShape,
        now_ms: impl Fn() -> i64,
    ) -> Option<RefusedRecord> {
        let limits_times = self.after_ms_max < i64::MAX || self.before_ms_max < i64::MAX;
        let timestamp_ms = shape.timestamp_ms.filter(|ms| limits_times && *ms >= 0);
        let ahead_ms = timestamp_ms.map_or(0, |ms| ms.saturating_sub(now_ms()));
        let dated = || format!("a record with the timestamp {}", timestamp_ms.unwrap_or(0));
        let (setting, description) = if shape.bytes > self.bytes_max {
            let description = format!(
                "a record of {} bytes (the limit is {})",
                shape.bytes, self.bytes_max
            );
            (self.bytes_setting, description)
        } else if self.is_compacted && !shape.has_key {
            (CLEANUP_POLICY, "a record without a key".to_owned())
        } else if self.validates_keys && shape.key_lacks_schema {
            (KEY_VALIDATION, "a key without the id of a schema".to_owned())
        } else if self.validates_values && shape.value_lacks_schema {
            (VALUE_VALIDATION, "a value without the id of a schema".to_owned())
        } else if ahead_ms > self.after_ms_max {
            (TIMESTAMP_AFTER_MAX, dated())
        } else if -ahead_ms > self.before_ms_max {
            (TIMESTAMP_BEFORE_MAX, dated())
        } else {
            return None;
        };
        Some(RefusedRecord {
            topic: topic.clone(),
            shape,
            setting,
            description,
        })
    }
}

impl Display for RefusedRecord {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let verb = match self.setting {
            CLEANUP_POLICY | KEY_VALIDATION | VALUE_VALIDATION => "change",
            _ => "raise",
        };
        write!(
            out,
            "{} refuses {}: {verb} {} of that topic",
            self.topic, self.description, self.setting
        )
    }
}

#[cfg(test)]
mod tests {
    use klamm_client::producer::ProducerRecord;

    use super::*;

    const NOW_MS: i64 = 1_000_000;

    fn refusing_setting(settings: &[(&str, &str)], record: &ProducerRecord) -> Option<&'static str> {
        let value_of = |name: &str| {
            settings
                .iter()
                .find(|(known, _)| *known == name)
                .map(|(_, value)| *value)
        };
        let shape = RecordShape::of(&RecordRef {
            topic: &record.topic,
            partition: record.partition,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &record.headers,
            timestamp_ms: record.timestamp_ms,
        });
        let refusal = RecordLimits::new(value_of).refusal(&record.topic, shape, || NOW_MS);
        refusal.map(|refusal| refusal.setting)
    }

    #[test]
    fn each_setting_refuses_only_the_records_beyond_it() {
        let plain = ProducerRecord {
            key: Some(Bytes::from_static(b"\0\0\0\0\x01key")),
            value: Some(Bytes::from_static(b"\0\0\0\0\x01value")),
            timestamp_ms: Some(NOW_MS),
            ..ProducerRecord::default()
        };
        let changed = |change: fn(&mut ProducerRecord)| {
            let mut record = plain.clone();
            change(&mut record);
            record
        };
        let large = changed(|record| record.value = Some(vec![0; 200].into()));
        for (setting, value, refused) in [
            (MAX_MESSAGE_BYTES, "200", large.clone()),
            (SEGMENT_BYTES, "200", large),
            (
                CLEANUP_POLICY,
                "compact,delete",
                changed(|record| record.key = None),
            ),
            (
                KEY_VALIDATION,
                "true",
                changed(|record| record.key = Some("plain".into())),
            ),
            (
                VALUE_VALIDATION,
                "true",
                changed(|record| record.value = Some("{}".into())),
            ),
            (
                TIMESTAMP_AFTER_MAX,
                "0",
                changed(|record| record.timestamp_ms = Some(NOW_MS + 1)),
            ),
            (
                TIMESTAMP_AFTER_MAX,
                "9",
                changed(|record| record.timestamp_ms = Some(i64::MAX)),
            ),
            (
                TIMESTAMP_BEFORE_MAX,
                "0",
                changed(|record| record.timestamp_ms = Some(NOW_MS - 1)),
            ),
        ] {
            assert_eq!(refusing_setting(&[(setting, value)], &refused), Some(setting));
            assert_eq!(refusing_setting(&[(setting, value)], &plain), None, "{setting}");
            assert_eq!(refusing_setting(&[], &refused), None, "{setting}");
        }
        let future = changed(|record| record.timestamp_ms = Some(i64::MAX));
        let by_broker = [(TIMESTAMP_AFTER_MAX, "0"), (TIMESTAMP_TYPE, "LogAppendTime")];
        assert_eq!(refusing_setting(&by_broker, &future), None);
        assert_eq!(
            refusing_setting(&[(TIMESTAMP_AFTER_MAX, UNLIMITED_MS)], &future),
            None
        );
        let tombstone = changed(|record| record.value = None);
        assert_eq!(refusing_setting(&[(VALUE_VALIDATION, "true")], &tombstone), None);
    }
}
