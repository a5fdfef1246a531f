//! The settings of one topic as code reads them: its own, and the broker's for the rest.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::record::Compression;

use super::hints::SettingScope;
use super::setting::{InvalidValue, Setting, Support, split_list};
use super::table;
use super::tier::TopicTier;
use super::values::{Source, Values};

/// The codec of stored batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicCompression {
    /// As the producer sent them.
    Producer,
    /// Uncompressed.
    Uncompressed,
    /// Compressed with gzip.
    Gzip,
    /// Compressed with snappy.
    Snappy,
    /// Compressed with lz4.
    Lz4,
    /// Compressed with zstd.
    Zstd,
}

/// Where the records' timestamps come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampType {
    /// The producer.
    CreateTime,
    /// The broker, at the time of the append.
    LogAppendTime,
}

/// Some replicas of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ReplicaSet {
    /// None.
    #[default]
    Nothing,
    /// All.
    All,
    /// These, by partition and broker.
    Only(BTreeSet<(i32, i32)>),
}

impl ReplicaSet {
    /// Whether a broker's replica of a partition is one of them.
    pub(crate) fn has(&self, partition: i32, broker: i32) -> bool {
        match self {
            ReplicaSet::Nothing => false,
            ReplicaSet::All => true,
            ReplicaSet::Only(replicas) => replicas.contains(&(partition, broker)),
        }
    }

    fn parse(value: &str) -> ReplicaSet {
        let replica = |item: &str| {
            let (partition, broker) = item.split_once(':')?;
            Some((partition.parse().ok()?, broker.parse().ok()?))
        };
        match value {
            "" => ReplicaSet::Nothing,
            "*" => ReplicaSet::All,
            list => ReplicaSet::Only(split_list(list).filter_map(replica).collect()),
        }
    }
}

/// How the subject of a record's schema is named (`confluent.value.subject.name.strategy`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubjectNames {
    /// `TOPIC-key` or `TOPIC-value`.
    Topic,
    /// The full name of the schema's record or message.
    Record,
    /// `TOPIC-` and that name.
    TopicAndRecord,
}

/// Kafka: `Topic.validate`. 1 to 249 letters, digits, `.`, `_` and `-`, and not a directory's own name.
pub(crate) fn is_valid_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..")
        && name.len() <= 249
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-'))
}

/// The settings of one topic. `None` means "no limit".
#[derive(Clone, Debug, PartialEq)]
pub struct TopicConfig {
    /// Whether retention deletes old segments.
    pub cleanup_delete: bool,
    /// Whether the log is compacted to the newest record of each key.
    pub cleanup_compact: bool,
    /// Codec of stored batches.
    pub compression: TopicCompression,
    /// Records between two syncs. With 1, a record is acknowledged only when it is on the disk.
    pub flush_messages: Option<u64>,
    /// Longest wait for a sync.
    pub flush_ms: Option<u64>,
    /// Bytes between two index entries.
    pub index_interval_bytes: u32,
    /// Largest batch.
    pub max_message_bytes: u32,
    /// Largest size of a batch after decompression, whenever one is decompressed.
    pub max_decompressed_bytes: u32,
    /// Where timestamps come from.
    pub timestamp_type: TimestampType,
    /// How far behind the broker's clock a record may be.
    pub timestamp_before_max_ms: u64,
    /// How far ahead of the broker's clock a record may be.
    pub timestamp_after_max_ms: u64,
    /// How long a tombstone is kept after the first compaction that sees it.
    pub delete_retention_ms: u64,
    /// A younger record is never compacted.
    pub min_compaction_lag_ms: u64,
    /// An older record is compacted soon, even if little else has changed.
    pub max_compaction_lag_ms: u64,
    /// The part of the log that has to be new before it is compacted again, in percent.
    pub min_dirty_percent: u8,
    /// The smallest ISR for writes with acks=all.
    pub min_insync_replicas: u32,
    /// Largest size of a partition.
    pub retention_bytes: Option<u64>,
    /// Largest age of a record.
    pub retention_ms: Option<u64>,
    /// Largest size of a segment.
    pub segment_bytes: u32,
    /// Largest size of an offset index.
    pub segment_index_bytes: u32,
    /// Largest age of a segment.
    pub segment_ms: u64,
    /// Leaders that slow down the copying of their partitions.
    pub throttled_leaders: ReplicaSet,
    /// Followers that copy slowly.
    pub throttled_followers: ReplicaSet,
    /// Whether the topic is a mirror of one in another cluster. Producers cannot write to it.
    pub is_mirror: bool,
    /// `unclean.leader.election.enable`.
    pub allows_unclean: bool,
    /// Whether share groups may write their dead letters to it.
    pub takes_dead_letters: bool,
    /// The subjects of the keys' schemas, if records with other keys are refused.
    pub key_schemas: Option<SubjectNames>,
    /// The subjects of the values' schemas, if records with other values are refused.
    pub value_schemas: Option<SubjectNames>,
    /// `None` unless the topic is tiered.
    pub tier: Option<TopicTier>,
}

impl TopicConfig {
    /// The settings of a topic whose own settings are `overrides`. Invalid ones are left out;
    /// [`invalid_settings`](super::invalid_settings) names them.
    pub fn resolve(values: &Values, overrides: &BTreeMap<String, String>) -> TopicConfig {
        let view = TopicValues { values, overrides };
        let policies = view.text("cleanup.policy");
        let tier = TopicTier::resolve(&|name| view.text(name));
        TopicConfig {
            cleanup_delete: split_list(&policies).any(|policy| policy == "delete"),
            cleanup_compact: split_list(&policies).any(|policy| policy == "compact"),
            tier,
            compression: match view.text("compression.type").as_str() {
                "uncompressed" => TopicCompression::Uncompressed,
                "gzip" => TopicCompression::Gzip,
                "snappy" => TopicCompression::Snappy,
                "lz4" => TopicCompression::Lz4,
                "zstd" => TopicCompression::Zstd,
                _ => TopicCompression::Producer,
            },
            flush_messages: view.limit("flush.messages"),
            flush_ms: view.limit("flush.ms"),
            index_interval_bytes: view.size("index.interval.bytes"),
            max_message_bytes: view.size("max.message.bytes"),
            max_decompressed_bytes: view.size("max.decompressed.message.bytes"),
            timestamp_type: match view.text("message.timestamp.type").as_str() {
                "LogAppendTime" => TimestampType::LogAppendTime,
                _ => TimestampType::CreateTime,
            },
            timestamp_before_max_ms: view.span("message.timestamp.before.max.ms"),
            timestamp_after_max_ms: view.span("message.timestamp.after.max.ms"),
            delete_retention_ms: view.span("delete.retention.ms"),
            min_compaction_lag_ms: view.span("min.compaction.lag.ms"),
            max_compaction_lag_ms: view.span("max.compaction.lag.ms"),
            min_dirty_percent: percent(&view.text("min.cleanable.dirty.ratio")),
            min_insync_replicas: view.size("min.insync.replicas"),
            retention_bytes: view.limit("retention.bytes"),
            retention_ms: view.limit("retention.ms"),
            segment_bytes: view.size("segment.bytes"),
            segment_index_bytes: view.size("segment.index.bytes"),
            segment_ms: view.span("segment.ms"),
            throttled_leaders: ReplicaSet::parse(&view.text("leader.replication.throttled.replicas")),
            throttled_followers: ReplicaSet::parse(&view.text("follower.replication.throttled.replicas")),
            allows_unclean: view.text("unclean.leader.election.enable") == "true",
            is_mirror: !view.text("klamm.mirror.source").is_empty(),
            takes_dead_letters: view.text("errors.deadletterqueue.group.enable") == "true",
            key_schemas: view.schemas(
                "confluent.key.schema.validation",
                "confluent.key.subject.name.strategy",
            ),
            value_schemas: view.schemas(
                "confluent.value.schema.validation",
                "confluent.value.subject.name.strategy",
            ),
        }
    }

    /// The codec for batches that the broker writes itself.
    pub fn codec(&self) -> Compression {
        match self.compression {
            TopicCompression::Producer | TopicCompression::Uncompressed => Compression::None,
            TopicCompression::Gzip => Compression::Gzip,
            TopicCompression::Snappy => Compression::Snappy,
            TopicCompression::Lz4 => Compression::Lz4,
            TopicCompression::Zstd => Compression::Zstd,
        }
    }

    /// Whether a record may be acknowledged only when it is on the disk.
    pub(crate) fn sync_before_acknowledging(&self) -> bool {
        self.flush_messages == Some(1)
    }
}

/// A fraction between 0 and 1 in whole percent. The table has checked it.
fn percent(share: &str) -> u8 {
    let share: f64 = share.parse().unwrap_or(0.5);
    (share.clamp(0.0, 1.0) * 100.0).round() as u8
}

/// Checks a topic's settings for CreateTopics and AlterConfigs.
///
/// # Errors
/// One sentence that names the setting, its value, and what is allowed.
pub fn check_topic_configs(values: &Values, overrides: &BTreeMap<String, String>) -> Result<(), String> {
    for (name, value) in overrides {
        let setting = table::topic_setting(name).ok_or_else(|| SettingScope::Topic.refusal(name))?;
        let value = check_value(setting, value)?;
        if let Support::Refused(why) = setting.support
            && setting.default != Some(value.as_str())
        {
            return Err(format!("{name} cannot be {value}: {why}"));
        }
    }
    let view = TopicValues { values, overrides };
    if view.span("min.compaction.lag.ms") > view.span("max.compaction.lag.ms") {
        return Err("min.compaction.lag.ms must not be greater than max.compaction.lag.ms".into());
    }
    TopicTier::check(&|name| view.text(name))
}

/// Checks a value against its row of the table, and returns it normalized.
///
/// # Errors
/// One sentence that names the setting, its value, and what is allowed.
pub(super) fn check_value(setting: &Setting, value: &str) -> Result<String, String> {
    let describe = |invalid: InvalidValue| {
        format!(
            "Invalid value {value} for configuration {}: {invalid}",
            setting.name
        )
    };
    setting.normalize(value).map_err(describe)
}

/// The value that a topic inherits for a setting, and its layer.
pub(crate) fn inherited(setting: &Setting, values: &Values) -> (Option<String>, Source) {
    for name in setting.broker_names {
        if let Some((value, source)) = values.set(name) {
            let value = in_topic_units(name, value);
            // A test checks that the bounds of both settings agree; this catches a difference that it misses.
            if setting.check(&value).is_ok() {
                return (Some(value), source);
            }
        }
    }
    let default = setting.broker_names.iter().find_map(|name| {
        let default = table::broker_setting(name)?.default?;
        Some(in_topic_units(name, default))
    });
    (default.or(setting.default.map(str::to_owned)), Source::Default)
}

/// Converts broker settings in hours or minutes to milliseconds. Negative times become -1, "for ever".
fn in_topic_units(broker_name: &str, value: &str) -> String {
    let factor = if broker_name.ends_with(".hours") {
        3_600_000
    } else if broker_name.ends_with(".minutes") {
        60_000
    } else if broker_name == "log.retention.ms" {
        1
    } else {
        return value.to_owned();
    };
    match value.parse::<i64>() {
        Ok(number) if number < 0 => "-1".to_owned(),
        Ok(number) => number.saturating_mul(factor).to_string(),
        Err(_) => value.to_owned(),
    }
}

struct TopicValues<'a> {
    values: &'a Values,
    overrides: &'a BTreeMap<String, String>,
}

impl TopicValues<'_> {
    fn text(&self, name: &str) -> String {
        let setting = table::topic_setting(name).expect("the table has every setting that the code reads");
        let own = setting.value_in(self.overrides);
        own.or_else(|| inherited(setting, self.values).0)
            .unwrap_or_default()
    }

    /// The subjects of schemas, if `validation` is on.
    fn schemas(&self, validation: &str, names: &str) -> Option<SubjectNames> {
        let is_on = self.text(validation) == "true";
        is_on.then(|| match self.text(names).rsplit('.').next() {
            Some("RecordNameStrategy") => SubjectNames::Record,
            Some("TopicRecordNameStrategy") => SubjectNames::TopicAndRecord,
            _ => SubjectNames::Topic,
        })
    }

    fn size(&self, name: &str) -> u32 {
        self.text(name)
            .parse()
            .expect("its bounds lie between 0 and 2147483647")
    }

    fn span(&self, name: &str) -> u64 {
        self.text(name).parse().expect("its bounds begin at 0")
    }

    /// A limit; `None` for a negative value or the largest possible one.
    fn limit(&self, name: &str) -> Option<u64> {
        let number: i64 = self.text(name).parse().expect("checked when it was set");
        if number == i64::MAX {
            None
        } else {
            u64::try_from(number).ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn values(pairs: &[(&str, &str)]) -> Values {
        Values {
            fixed: Arc::new(map(pairs)),
            ..Values::default()
        }
    }

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn milliseconds_win_over_minutes_and_minutes_over_hours() {
        let retention = |pairs: &[(&str, &str)]| TopicConfig::resolve(&values(pairs), &map(&[])).retention_ms;
        assert_eq!(retention(&[]), Some(168 * 3_600_000));
        assert_eq!(retention(&[("log.retention.hours", "2")]), Some(7_200_000));
        assert_eq!(
            retention(&[("log.retention.hours", "2"), ("log.retention.minutes", "3")]),
            Some(180_000)
        );
        assert_eq!(
            retention(&[("log.retention.ms", "5"), ("log.retention.minutes", "3")]),
            Some(5)
        );
        assert_eq!(retention(&[("log.retention.hours", "-1")]), None);
        let roll = TopicConfig::resolve(&values(&[("log.roll.hours", "1")]), &map(&[]));
        assert_eq!(roll.segment_ms, 3_600_000);
    }

    #[test]
    fn what_a_topic_sets_wins_over_the_broker() {
        let config = TopicConfig::resolve(
            &values(&[("log.segment.bytes", "2000000"), ("message.max.bytes", "7")]),
            &map(&[
                ("segment.bytes", "1048576"),
                ("cleanup.policy", "compact, delete"),
            ]),
        );
        assert_eq!((config.segment_bytes, config.max_message_bytes), (1_048_576, 7));
        assert!(config.cleanup_compact && config.cleanup_delete);
        assert_eq!(config.flush_messages, None);
        assert!(!config.sync_before_acknowledging());
    }

    #[test]
    fn defaults_are_kafkas() {
        for setting in table::TOPIC {
            let inherited = inherited(setting, &Values::default()).0;
            assert_eq!(inherited.as_deref(), setting.default, "{}", setting.name);
        }
    }

    #[test]
    fn the_error_for_a_wrong_topic_setting_names_what_is_allowed() {
        let check = |name, value| check_topic_configs(&Values::default(), &map(&[(name, value)]));
        assert_eq!(
            check("cleanup.policy", "wipe").unwrap_err(),
            "Invalid value wipe for configuration cleanup.policy: allowed: a comma-separated list of: compact, delete"
        );
        assert_eq!(
            check("retention.sm", "1").unwrap_err(),
            "Unknown topic config name: retention.sm. Did you mean retention.ms?"
        );
        assert_eq!(check("remote.storage.enable", "true"), Ok(()));
        assert!(check("min.compaction.lag.ms", "9").is_ok());
        assert!(check("flush.messages", "1").is_ok());
    }
}
