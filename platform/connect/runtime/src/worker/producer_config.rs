//! A source's producer and the topics that it creates: `producer.override.*` and `topic.creation.*`. Pure.

use std::time::Duration;

use klamm_client::admin::NewTopic;
use klamm_client::producer::ProducerOptions;
use klamm_client::transactions::TransactionOptions;
use klamm_protocol::Str;
use klamm_protocol::record::Compression;

use crate::ConnectError;
use crate::names::{ConfigFinding, SupportLevel};
use crate::pattern::Regex;
use crate::settings::{RawConfig, Settings, below};

/// Smaller batches only cost requests.
const BATCH_BYTES_MIN: usize = 16 << 10;

/// The broker may sync each batch of a transaction, so batches should be full. A commit sends the others at once.
const LINGER: Duration = Duration::from_millis(100);

/// The options of a task's producer, and its largest record in bytes.
pub(crate) fn producer(settings: &Settings, id: Str) -> (ProducerOptions, TransactionOptions, usize) {
    let configured = |name: &str| settings.optional(name).map(|_| settings.count(name));
    let (mut producing, mut transactions) = (ProducerOptions::default(), TransactionOptions::new(id));
    producing.linger = LINGER;
    let codec = settings
        .text("producer.override.compression.type")
        .to_ascii_lowercase();
    producing.compression = Compression::from_name(&codec).unwrap_or_default();
    if let Some(bytes) = configured("producer.override.batch.size") {
        // A batch above the topic's limit would fail, although each of its records fits.
        producing.batch_bytes = bytes.clamp(BATCH_BYTES_MIN, producing.batch_bytes);
    }
    if let Some(ms) = configured("producer.override.transaction.timeout.ms") {
        transactions.timeout = Duration::from_millis(ms as u64);
    }
    let record_bytes = configured("producer.override.max.request.size");
    let buffer_bytes = record_bytes.map_or(0, |bytes| u32::try_from(bytes).unwrap_or(u32::MAX));
    producing.buffer_bytes = producing.buffer_bytes.max(buffer_bytes);
    (producing, transactions, record_bytes.unwrap_or(usize::MAX))
}

/// The names below `topic.creation.` that no group reads.
pub(crate) fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
    let groups = || listed(raw_config.get("topic.creation.groups")).chain(["default"]);
    let finding = |name: String| {
        let is_of = |group| {
            name.strip_prefix(group)
                .is_some_and(|rest: &str| rest.starts_with('.'))
        };
        let (verdict, reason) = match &*name {
            "groups" | "enable" => return None,
            "default.include" | "default.exclude" => (
                SupportLevel::WithoutEffect,
                "the default group has all other topics",
            ),
            _ if groups().any(is_of) => return None,
            _ => (
                SupportLevel::Unknown,
                "it is ignored; topic.creation.groups does not name its group",
            ),
        };
        Some(ConfigFinding::new(name, verdict, reason).below("topic.creation."))
    };
    below(raw_config, "topic.creation.")
        .into_keys()
        .filter_map(finding)
        .collect()
}

/// How topics are created (KIP-158). The first group that matches a topic counts; `default` is the last.
#[derive(Debug)]
pub(crate) struct TopicGroups(Vec<TopicGroup>);

#[derive(Debug)]
struct TopicGroup {
    /// `None` for all topics.
    include: Option<Vec<Regex>>,
    exclude: Vec<Regex>,
    topic: NewTopic,
}

impl TopicGroups {
    /// # Errors
    /// [`ConnectError::Config`].
    pub(crate) fn from_config(raw_config: &RawConfig) -> Result<TopicGroups, ConnectError> {
        let names = listed(raw_config.get("topic.creation.groups")).filter(|name| *name != "default");
        let default = TopicGroup::from_config(raw_config, "default", &NewTopic::default())?;
        let groups = names.map(|name| TopicGroup::from_config(raw_config, name, &default.topic));
        let mut groups = groups.collect::<Result<Vec<_>, _>>()?;
        groups.push(default);
        Ok(TopicGroups(groups))
    }

    /// The topic to create; `None` if the settings leave that to the broker.
    pub(crate) fn topic(&self, name: &Str) -> Option<NewTopic> {
        let matches = |patterns: &[Regex]| patterns.iter().any(|pattern| pattern.is_match(name));
        let is_meant =
            |group: &&TopicGroup| group.include.as_deref().is_none_or(matches) && !matches(&group.exclude);
        let topic = &self.0.iter().find(is_meant)?.topic;
        let is_described =
            topic.partitions.is_some() || topic.replication_factor.is_some() || !topic.configs.is_empty();
        is_described.then(|| NewTopic {
            name: name.clone(),
            ..topic.clone()
        })
    }
}

impl TopicGroup {
    /// As in Kafka, a group inherits only the numbers of partitions and replicas.
    fn from_config(
        raw_config: &RawConfig,
        name: &str,
        default: &NewTopic,
    ) -> Result<TopicGroup, ConnectError> {
        let prefix = format!("topic.creation.{name}.");
        let mut own = below(raw_config, &prefix);
        let fault =
            |setting: &str, reason: &str| ConnectError::Config(format!("{prefix}{setting}: {reason}"));
        let mut patterns = |setting: &str| {
            let texts = own.remove(setting).filter(|_| name != "default");
            let texts: Vec<&str> = listed(texts.as_ref()).collect();
            crate::pattern::whole_list(&texts).map_err(|error| fault(setting, &error))
        };
        let (include, exclude) = (patterns("include")?, patterns("exclude")?);
        let mut number = |setting: &str, inherited: Option<i32>| match own.remove(setting) {
            Some(text) if !text.trim().is_empty() => match text.trim().parse::<i16>() {
                Ok(number) => Ok((number > 0).then_some(number.into())),
                Err(_) => Err(fault(setting, "a number up to 32767 is wanted")),
            },
            _ => Ok(inherited),
        };
        let partitions = number("partitions", default.partitions)?;
        let replicas = number("replication.factor", default.replication_factor.map(i32::from))?;
        let configs = own
            .iter()
            .map(|(name, value)| (name.as_str().into(), value.trim().into()));
        Ok(TopicGroup {
            include: (name != "default").then_some(include),
            exclude,
            topic: NewTopic {
                partitions,
                replication_factor: replicas.and_then(|count| i16::try_from(count).ok()),
                configs: configs.collect(),
                ..NewTopic::default()
            },
        })
    }
}

fn listed(text: Option<&String>) -> impl Iterator<Item = &str> {
    crate::settings::items(text.map_or("", String::as_str))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_group_that_matches_describes_a_topic() {
        let raw_config = [
            ("groups", "keyed"),
            ("default.partitions", "3"),
            ("default.retention.ms", "5"),
            ("keyed.include", "shop\\..*"),
            ("keyed.exclude", ".*log"),
            ("keyed.cleanup.policy", "compact"),
        ];
        let raw_config = raw_config.map(|(name, value)| (format!("topic.creation.{name}"), value.to_owned()));
        let groups = TopicGroups::from_config(&raw_config.into()).unwrap();
        for (name, config, value) in [
            ("shop.users", "cleanup.policy", "compact"),
            ("shop.log", "retention.ms", "5"),
        ] {
            let topic = groups.topic(&name.into()).unwrap();
            assert_eq!((topic.partitions, topic.replication_factor), (Some(3), None));
            assert_eq!(topic.configs, [(config.into(), value.into())]);
        }
        assert!(
            TopicGroups::from_config(&RawConfig::new())
                .unwrap()
                .topic(&"t".into())
                .is_none()
        );
    }
}
