//! The settings of the group coordinator, with Kafka's defaults.

use super::consumer::assignor::Assignor;
use crate::config::{BrokerConfig, GroupTimes};

/// Settings of the group coordinator, each with its name in Kafka.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupCoordinatorConfig {
    /// Partitions of `__consumer_offsets`. This decides which of them stores a group, so it has to be the number that
    /// the topic was created with. `offsets.topic.num.partitions`.
    pub partitions: i32,
    /// The shortest session that a member may ask for. `group.min.session.timeout.ms`.
    pub session_timeout_min_ms: i32,
    /// The longest session that a member may ask for. `group.max.session.timeout.ms`.
    pub session_timeout_max_ms: i32,
    /// How long an empty group waits for more members after its first. `group.initial.rebalance.delay.ms`.
    pub initial_rebalance_delay_ms: u64,
    /// The most members that a group may have. `group.max.size`.
    pub group_size_max: usize,
    /// How long a new member may wait for its first generation. It cannot send heartbeats yet, and every rebalance
    /// would wait for a client that has given up. Five minutes as in Kafka, not a setting.
    pub new_member_join_timeout_ms: u64,
    /// How long the offsets of an unused group are kept. `offsets.retention.minutes`.
    pub offsets_retention_ms: i64,
    /// How often to look for expired offsets. `offsets.retention.check.interval.ms`.
    pub offsets_retention_check_interval_ms: u64,
    /// The most characters (UTF-16 code units, as Java counts) of an offset's metadata.
    /// `offset.metadata.max.bytes`.
    pub offset_metadata_max: usize,
    /// The largest batch that `__consumer_offsets` accepts (its `max.message.bytes`). It limits the records, and so the
    /// metadata that a member may send.
    pub batch_bytes_max: usize,
    /// Most memory for the subscriptions, topologies and assignments of all groups. `klamm.group.memory.bytes`.
    pub memory_bytes_max: usize,
    /// Groups of the consumer protocol.
    pub consumer: ConsumerConfig,
    /// Share groups.
    pub share: ShareConfig,
    /// Streams groups.
    pub streams: StreamsConfig,
}

/// Settings of streams groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamsConfig {
    /// Timeouts and intervals, as for consumer groups. `group.streams.session.timeout.ms` and others.
    pub times: GroupTimes,
    /// The most members that a group may have. `group.streams.max.size`.
    pub size_max: usize,
    /// The largest lag of a state store with which its task may run there at once. Members get this value.
    /// `group.streams.acceptable.recovery.lag`.
    pub acceptable_recovery_lag: i64,
    /// How often members report the offsets of their state stores. `group.streams.task.offset.interval.ms`.
    pub task_offset_interval_ms: i32,
}

impl Default for StreamsConfig {
    fn default() -> StreamsConfig {
        StreamsConfig {
            times: ConsumerConfig::default().times,
            size_max: i32::MAX as usize,
            acceptable_recovery_lag: 10_000,
            task_offset_interval_ms: 60_000,
        }
    }
}

/// Settings of share groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShareConfig {
    /// Timeouts and intervals, as for consumer groups. `group.share.session.timeout.ms` and others.
    pub times: GroupTimes,
    /// The most members that a group may have. `group.share.max.size`.
    pub size_max: usize,
}

impl Default for ShareConfig {
    fn default() -> ShareConfig {
        ShareConfig {
            times: ConsumerConfig::default().times,
            size_max: 200,
        }
    }
}

/// Settings of groups of the consumer protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConsumerConfig {
    /// Timeouts and intervals of a group until its first request. From then on, the current configuration applies.
    /// `group.consumer.session.timeout.ms` and others.
    pub times: GroupTimes,
    /// The most members that a group may have. `group.consumer.max.size`.
    pub size_max: usize,
    /// Assignors that members may choose. The first is the default. `group.consumer.assignors`.
    pub assignors: Vec<Assignor>,
    /// Whether a classic group with members can switch to this protocol, and back. `group.consumer.migration.policy`.
    pub upgrades: bool,
    #[allow(missing_docs, reason = "the same, the other way")]
    pub downgrades: bool,
    /// How often regular expressions are matched again even if no topic has changed.
    /// `group.consumer.regex.refresh.interval.ms`.
    pub regex_refresh_ms: u64,
}

impl ConsumerConfig {
    /// The assignor of members that do not choose one.
    pub(crate) fn default_assignor(&self) -> Assignor {
        self.assignors.first().copied().unwrap_or(Assignor::Uniform)
    }

    /// Whether members may choose an assignor.
    pub(crate) fn knows_assignor(&self, name: &str) -> bool {
        self.assignors.iter().any(|assignor| assignor.name() == name)
    }
}

impl From<&BrokerConfig> for ConsumerConfig {
    fn from(broker: &BrokerConfig) -> ConsumerConfig {
        let group = &broker.group.consumer;
        let assignors = group.assignors.iter().filter_map(|name| Assignor::named(name));
        ConsumerConfig {
            times: group.times,
            size_max: group.max_size,
            assignors: assignors.collect(),
            upgrades: group.upgrades,
            downgrades: group.downgrades,
            regex_refresh_ms: group.regex_refresh_interval_ms,
        }
    }
}

impl Default for ConsumerConfig {
    fn default() -> ConsumerConfig {
        ConsumerConfig {
            times: GroupTimes {
                session_timeout_ms: 45_000,
                heartbeat_interval_ms: 5_000,
                assignment_interval_ms: 1_000,
            },
            size_max: i32::MAX as usize,
            assignors: vec![Assignor::Uniform, Assignor::Range],
            upgrades: true,
            downgrades: true,
            regex_refresh_ms: 600_000,
        }
    }
}

impl From<&BrokerConfig> for GroupCoordinatorConfig {
    fn from(broker: &BrokerConfig) -> GroupCoordinatorConfig {
        GroupCoordinatorConfig {
            partitions: broker.offsets.topic_num_partitions,
            session_timeout_min_ms: broker.group.min_session_timeout_ms,
            session_timeout_max_ms: broker.group.max_session_timeout_ms,
            initial_rebalance_delay_ms: u64::try_from(broker.group.initial_rebalance_delay_ms).unwrap_or(0),
            group_size_max: broker.group.max_size,
            offsets_retention_ms: i64::try_from(broker.offsets.retention_ms).unwrap_or(i64::MAX),
            offsets_retention_check_interval_ms: broker.offsets.retention_check_interval_ms,
            offset_metadata_max: broker.offsets.metadata_max_bytes,
            batch_bytes_max: broker.topic_defaults.max_message_bytes as usize,
            memory_bytes_max: broker.group.memory_bytes,
            consumer: broker.into(),
            share: ShareConfig {
                times: broker.group.share.times,
                size_max: broker.group.share.max_size,
            },
            streams: StreamsConfig {
                times: broker.group.streams.times,
                size_max: broker.group.streams.max_size,
                acceptable_recovery_lag: broker.group.streams.acceptable_recovery_lag,
                task_offset_interval_ms: broker.group.streams.task_offset_interval_ms,
            },
            ..GroupCoordinatorConfig::default()
        }
    }
}

impl Default for GroupCoordinatorConfig {
    fn default() -> GroupCoordinatorConfig {
        GroupCoordinatorConfig {
            partitions: 50,
            session_timeout_min_ms: 6_000,
            session_timeout_max_ms: 1_800_000,
            initial_rebalance_delay_ms: 3_000,
            group_size_max: i32::MAX as usize,
            new_member_join_timeout_ms: 300_000,
            offsets_retention_ms: 7 * 24 * 3_600_000,
            offsets_retention_check_interval_ms: 600_000,
            offset_metadata_max: 4_096,
            batch_bytes_max: 1_048_588,
            memory_bytes_max: 256 << 20,
            consumer: ConsumerConfig::default(),
            share: ShareConfig::default(),
            streams: StreamsConfig::default(),
        }
    }
}

/// The partition of `__consumer_offsets` that stores a group.
///
/// Kafka: `Utils.abs(groupId.hashCode()) % partitions`, with Java's hash over UTF-16 code units; the absolute value
/// of the smallest number is 0 there.
pub(crate) fn partition_of_key(group: &str, partitions: i32) -> i32 {
    let hash = group.encode_utf16().fold(0i32, |hash, unit| {
        hash.wrapping_mul(31).wrapping_add(i32::from(unit))
    });
    hash.checked_abs().unwrap_or(0) % partitions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_those_of_the_broker() {
        assert_eq!(
            GroupCoordinatorConfig::from(&BrokerConfig::default()),
            GroupCoordinatorConfig::default()
        );
    }

    #[test]
    fn a_group_is_stored_in_the_same_partition_as_in_kafka() {
        // Read off a running Kafka 4.4 with 50 partitions. The hash of "simple" is below zero.
        for (group, partition) in [("g", 3), ("j", 6), ("", 0), ("simple", 26)] {
            assert_eq!(partition_of_key(group, 50), partition, "{group:?}");
        }
        // "polygenelubricants".hashCode() is i32::MIN in Java, whose absolute value is not a number.
        assert_eq!(partition_of_key("polygenelubricants", 50), 0);
    }
}
