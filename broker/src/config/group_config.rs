//! The settings of one consumer group, share group or streams group: its own where it has any, the broker's for the
//! rest.

use std::collections::BTreeMap;

use super::hints::SettingScope;
use super::table;
use super::topic_config::{check_value, is_valid_name};
use super::values::Values;

/// Kinds of groups with settings of their own, as the prefixes of those settings.
pub(crate) const CONSUMER: &str = "consumer";
#[allow(missing_docs, reason = "the same")]
pub(crate) const SHARE: &str = "share";
#[allow(missing_docs, reason = "the same")]
pub(crate) const STREAMS: &str = "streams";

/// Timeouts and intervals of a consumer, share or streams group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupTimes {
    /// How long a member may send no heartbeat.
    pub session_timeout_ms: i32,
    /// How often members send a heartbeat.
    pub heartbeat_interval_ms: i32,
    /// The shortest time between two assignments.
    pub assignment_interval_ms: i32,
}

impl GroupTimes {
    /// The times of a group of this kind whose own settings are `overrides`.
    pub fn resolve(kind: &str, values: &Values, overrides: &BTreeMap<String, String>) -> GroupTimes {
        let time = |name: &str| number(&format!("{kind}.{name}"), values, overrides);
        GroupTimes {
            session_timeout_ms: time("session.timeout.ms"),
            heartbeat_interval_ms: time("heartbeat.interval.ms"),
            assignment_interval_ms: time("assignment.interval.ms"),
        }
    }
}

/// How a streams group assigns its tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamsRules {
    /// How long the first assignment waits for more members.
    pub initial_delay_ms: u64,
    /// Standby copies of each state store.
    pub standbys: usize,
}

impl StreamsRules {
    /// The rules of a group whose own settings are `overrides`.
    pub fn resolve(values: &Values, overrides: &BTreeMap<String, String>) -> StreamsRules {
        let number = |name: &str| number(name, values, overrides);
        StreamsRules {
            initial_delay_ms: u64::try_from(number("streams.initial.rebalance.delay.ms")).unwrap_or(0),
            standbys: usize::try_from(number("streams.num.standby.replicas")).unwrap_or(0),
        }
    }
}

/// Where a share group begins in a partition that it has not read yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareReset {
    /// At the end of the log.
    Latest,
    /// At the start of the log.
    Earliest,
    /// At the first record that is at most this many milliseconds old.
    Since(i64),
}

impl ShareReset {
    /// Reads `latest`, `earliest`, or `by_duration:` with a duration of ISO 8601, as in `by_duration:P1DT2H`.
    pub fn parse(text: &str) -> Option<ShareReset> {
        match text {
            "latest" => Some(ShareReset::Latest),
            "earliest" => Some(ShareReset::Earliest),
            other => duration_ms(other.strip_prefix("by_duration:")?).map(ShareReset::Since),
        }
    }
}

/// Days, hours, minutes and seconds, as Java's `Duration` has them; none below zero.
fn duration_ms(text: &str) -> Option<i64> {
    let text = text.to_ascii_uppercase();
    let (days, time) = text.strip_prefix('P')?.split_once('T').map_or_else(
        || (text.strip_prefix('P').unwrap_or_default(), None),
        |(days, time)| (days, Some(time)),
    );
    if (days.is_empty() && time.is_none()) || time == Some("") {
        return None;
    }
    let mut total_ms = 0f64;
    let units = [
        (days, &[('D', 86_400_000f64)][..]),
        (
            time.unwrap_or_default(),
            &[('H', 3_600_000f64), ('M', 60_000f64), ('S', 1_000f64)],
        ),
    ];
    for (mut rest, units) in units {
        for (unit, unit_ms) in units {
            if let Some((number, after)) = rest.split_once(*unit) {
                let is_number =
                    !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
                total_ms += number.parse::<f64>().ok().filter(|_| is_number)? * unit_ms;
                rest = after;
            }
        }
        if !rest.is_empty() {
            return None;
        }
    }
    // A hundred years cover the whole log.
    Some(total_ms.min(3.2e12) as i64)
}

/// How a share group delivers records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareRules {
    /// How long a member may keep a record locked.
    pub lock_ms: u64,
    /// Most deliveries of one record.
    pub deliveries_max: i16,
    /// Most records of a partition that are in flight at a time.
    pub records_max: i64,
    /// Whether a member may renew its locks.
    pub renews: bool,
    /// Whether the group reads only committed records of transactions.
    pub reads_committed: bool,
    /// Where the group starts in a new partition.
    pub reset: ShareReset,
    /// Whether it has a topic for dead letters.
    pub has_dead_letters: bool,
    /// The conditions under which the group holds records back.
    pub holds: ShareHolds,
}

/// The conditions under which a share group holds records back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareHolds {
    /// A record waits for the time in its headers.
    pub delays: bool,
    /// A record waits until the earlier ones with its key are finished.
    pub orders_keys: bool,
}

impl ShareHolds {
    /// Whether any of the conditions is enabled.
    pub fn any(self) -> bool {
        self.delays || self.orders_keys
    }
}

/// The dead letters of a share group (KIP-1191).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeadLetterRules {
    /// Their topic.
    pub topic: String,
    /// Whether they include the contents of their records.
    pub copies: bool,
}

impl DeadLetterRules {
    /// The rules of a group whose own settings are `overrides`; `None` if it has no dead letters.
    pub(crate) fn resolve(overrides: &BTreeMap<String, String>) -> Option<DeadLetterRules> {
        let topic = own_value(overrides, DEAD_LETTER_TOPIC).filter(|topic| !topic.is_empty())?;
        Some(DeadLetterRules {
            topic,
            copies: own_value(overrides, DEAD_LETTER_COPIES).is_some_and(|value| value == "true"),
        })
    }
}

/// The setting of a group that names the topic for its dead letters.
pub(crate) const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
/// The setting of a group that puts the contents of its records into its dead letters.
pub(crate) const DEAD_LETTER_COPIES: &str = "errors.deadletterqueue.copy.record.enable";

impl ShareRules {
    /// The rules of a group whose own settings are `overrides`.
    pub fn resolve(values: &Values, overrides: &BTreeMap<String, String>) -> ShareRules {
        let number = |name: &str| number(name, values, overrides);
        let text = |name: &str| own_value(overrides, name);
        let is = |name, word| text(name).is_some_and(|value| value.eq_ignore_ascii_case(word));
        ShareRules {
            lock_ms: u64::try_from(number("share.record.lock.duration.ms")).unwrap_or(0),
            deliveries_max: i16::try_from(number("share.delivery.count.limit")).unwrap_or(i16::MAX),
            records_max: i64::from(number("share.partition.max.record.locks")),
            renews: !is("share.renew.acknowledge.enable", "false"),
            reads_committed: is("share.isolation.level", "read_committed"),
            reset: text("share.auto.offset.reset")
                .and_then(|reset| ShareReset::parse(&reset))
                .unwrap_or(ShareReset::Latest),
            has_dead_letters: DeadLetterRules::resolve(overrides).is_some(),
            holds: ShareHolds {
                delays: is("klamm.share.delays.enable", "true"),
                orders_keys: is("klamm.share.order", "key"),
            },
        }
    }
}

fn own_value(overrides: &BTreeMap<String, String>, name: &str) -> Option<String> {
    table::group_setting(name)?.value_in(overrides)
}

/// A numeric setting of a group. If the broker's bounds have changed since it was set, it is clamped to them.
fn number(name: &str, values: &Values, overrides: &BTreeMap<String, String>) -> i32 {
    let own = own_value(overrides, name).and_then(|value| value.parse().ok());
    let (low, high) = bounds(values, name);
    own.map_or_else(
        || values.int(&format!("group.{name}")),
        |own: i32| own.max(low).min(high),
    )
}

/// The broker's bounds for a group's setting, as in `group.consumer.min.…` and `group.consumer.max.…`.
fn bounds(values: &Values, name: &str) -> (i32, i32) {
    match name {
        "streams.initial.rebalance.delay.ms" => return (0, i32::MAX),
        "streams.num.standby.replicas" => return (0, values.int("group.streams.max.standby.replicas")),
        _ => {}
    }
    let (kind, what) = name.split_once('.').unwrap_or((name, ""));
    let bound = |which| values.int(&format!("group.{kind}.{which}.{what}"));
    (bound("min"), bound("max"))
}

/// Checks a group's settings for AlterConfigs.
///
/// # Errors
/// One sentence that names the setting, its value, and what is allowed.
pub fn check_group_configs(values: &Values, overrides: &BTreeMap<String, String>) -> Result<(), String> {
    for (name, value) in overrides {
        let setting = table::group_setting(name).ok_or_else(|| SettingScope::Group.refusal(name))?;
        let value = check_value(setting, value)?;
        if name == "share.auto.offset.reset" && ShareReset::parse(&value).is_none() {
            return Err(format!(
                "{name} cannot be {value}; allowed: latest, earliest, by_duration:PnDTnHnMnS"
            ));
        }
        if name == DEAD_LETTER_TOPIC {
            check_dead_letter_topic(values, &value)?;
        }
        if setting.broker_names.is_empty() {
            continue;
        }
        let (low, high) = bounds(values, name);
        if !value.parse().is_ok_and(|value| (low..=high).contains(&value)) {
            return Err(format!(
                "{name} cannot be {value}: this broker allows a group {low} to {high}"
            ));
        }
    }
    for kind in [CONSUMER, SHARE, STREAMS] {
        let times = GroupTimes::resolve(kind, values, overrides);
        if times.session_timeout_ms <= times.heartbeat_interval_ms {
            return Err(format!(
                "{kind}.session.timeout.ms must be greater than {kind}.heartbeat.interval.ms"
            ));
        }
    }
    Ok(())
}

/// Kafka refuses only names that begin with `__`. With any other invalid name, it loses the dead letters.
fn check_dead_letter_topic(values: &Values, topic: &str) -> Result<(), String> {
    let prefix = values.text("errors.deadletterqueue.topic.name.prefix");
    let prefix = prefix.unwrap_or_default();
    let what = match topic {
        "" => return Ok(()),
        _ if topic.starts_with("__") => "such names are for the broker's own topics".to_owned(),
        _ if !is_valid_name(topic) => "no topic can have this name".to_owned(),
        _ if !topic.starts_with(prefix) => {
            format!("it has to begin with {prefix}, as errors.deadletterqueue.topic.name.prefix says")
        }
        _ => return Ok(()),
    };
    Err(format!("{DEAD_LETTER_TOPIC} cannot be {topic}: {what}"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let pairs = pairs.iter();
        pairs
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn a_group_sets_what_the_broker_allows() {
        let fixed = map(&[("group.consumer.max.heartbeat.interval.ms", "60000")]);
        let values = Values {
            fixed: Arc::new(fixed),
            ..Values::default()
        };
        let check = |pairs| {
            check_group_configs(&values, &map(pairs))
                .err()
                .unwrap_or_default()
        };
        assert_eq!(check(&[("consumer.session.timeout.ms", "50000")]), "");
        assert_eq!(
            check(&[("consumer.session.timeout.ms", "44999")]),
            "consumer.session.timeout.ms cannot be 44999: this broker allows a group 45000 to 60000"
        );
        assert_eq!(
            check(&[("consumer.session.timeout", "1")]),
            "Unknown group config name: consumer.session.timeout. Did you mean consumer.session.timeout.ms?"
        );
        assert!(check(&[("consumer.heartbeat.interval.ms", "x")]).contains("a whole number"));
        assert_eq!(
            check(&[("consumer.heartbeat.interval.ms", "45000")]),
            "consumer.session.timeout.ms must be greater than consumer.heartbeat.interval.ms"
        );
    }

    #[test]
    fn a_group_setting_outside_the_brokers_bounds_is_clamped() {
        let own = map(&[
            ("consumer.session.timeout.ms", "90000"),
            ("consumer.heartbeat.interval.ms", "6000"),
        ]);
        let times = GroupTimes {
            session_timeout_ms: 60_000,
            heartbeat_interval_ms: 6_000,
            assignment_interval_ms: 1_000,
        };
        assert_eq!(GroupTimes::resolve(CONSUMER, &Values::default(), &own), times);
    }

    #[test]
    fn a_share_group_says_where_it_begins() {
        let parse = ShareReset::parse;
        assert_eq!(parse("earliest"), Some(ShareReset::Earliest));
        assert_eq!(parse("by_duration:PT1H30M"), Some(ShareReset::Since(5_400_000)));
        assert_eq!(parse("by_duration:P1DT0.5S"), Some(ShareReset::Since(86_400_500)));
        for wrong in [
            "none",
            "by_duration:",
            "by_duration:P",
            "by_duration:PT",
            "by_duration:PT-1H",
            "by_duration:1H",
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
        let check = |pairs| {
            check_group_configs(&Values::default(), &map(pairs))
                .err()
                .unwrap_or_default()
        };
        assert_eq!(check(&[("share.auto.offset.reset", "by_duration:PT1H")]), "");
        assert!(check(&[("share.auto.offset.reset", "none")]).contains("allowed: latest"));
        assert!(check(&[("share.isolation.level", "x")]).contains("read_committed"));
        assert_eq!(
            check(&[("share.record.lock.duration.ms", "1")]),
            "share.record.lock.duration.ms cannot be 1: this broker allows a group 15000 to 60000"
        );
    }

    #[test]
    fn a_dead_letter_topic_has_a_name_that_a_topic_can_have() {
        let check =
            |topic| check_group_configs(&Values::default(), &map(&[(DEAD_LETTER_TOPIC, topic)])).err();
        assert_eq!((check("dlq.orders"), check("")), (None, None));
        for (topic, why) in [
            ("__dlq", "the broker's own topics"),
            ("dlq.a b", "no topic can have this name"),
            ("orders", "has to begin with dlq."),
        ] {
            assert!(check(topic).is_some_and(|error| error.contains(why)), "{topic}");
        }
    }

    #[test]
    fn a_streams_group_has_as_many_copies_as_the_broker_allows() {
        let check = |value| {
            let own = map(&[("streams.num.standby.replicas", value)]);
            let refused = check_group_configs(&Values::default(), &own).err();
            (StreamsRules::resolve(&Values::default(), &own).standbys, refused)
        };
        assert_eq!(check("2"), (2, None));
        let refused = "streams.num.standby.replicas cannot be 3: this broker allows a group 0 to 2";
        assert_eq!(check("3"), (2, Some(refused.to_owned())));
        let unset = StreamsRules::resolve(&Values::default(), &map(&[]));
        assert_eq!((unset.standbys, unset.initial_delay_ms), (0, 3_000));
    }

    #[test]
    fn a_share_group_inherits_unset_settings_from_the_broker() {
        let rules = ShareRules::resolve(&Values::default(), &map(&[("share.delivery.count.limit", "3")]));
        assert_eq!(
            (rules.lock_ms, rules.deliveries_max, rules.records_max),
            (30_000, 3, 2_000)
        );
        assert!(rules.renews && !rules.reads_committed);
    }
}
