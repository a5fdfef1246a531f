//! The topics in which the schema registry, Connect and SQL keep their state, by their default names.
//!
//! Any client may create such a topic by naming it, and retention would then delete schemas, connectors and queries. So
//! the controller gives a new one the settings that it needs, refuses others, and repairs those of an older one. A
//! mirror is exempt, as its settings follow its source.

use klamm_protocol::{ErrorCode, Str};

use crate::api_error::ApiError;
use crate::controller::MIRROR_SOURCE;
use crate::image::{ConfigResource, Configs, MetadataImage};

const POLICY: &str = "cleanup.policy";
const RETENTION: [&str; 2] = ["retention.bytes", "retention.ms"];

/// What a topic needs to keep its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateTopic {
    /// The last record of each key counts.
    Table,
    /// The same, and the order of different keys counts too, so it has one partition.
    OrderedTable,
    /// Every record counts.
    Log,
}

const NAMED: [(&str, StateTopic); 12] = [
    ("_klamm-tables", StateTopic::OrderedTable),
    ("_schemas", StateTopic::Table),
    ("_confluent-ksql-default__command_topic", StateTopic::Log),
    ("connect-configs", StateTopic::OrderedTable),
    ("connect-offsets", StateTopic::Table),
    ("connect-status", StateTopic::Table),
    ("connect-cluster-configs", StateTopic::OrderedTable),
    ("connect-cluster-offsets", StateTopic::Table),
    ("connect-cluster-status", StateTopic::Table),
    ("klamm-connect-configs", StateTopic::OrderedTable),
    ("klamm-connect-offsets", StateTopic::Table),
    ("klamm-connect-status", StateTopic::Table),
];

/// Whether this is the changelog of a query of Klamm's SQL. Those of ksqlDB have other names, and some need retention.
fn is_changelog(name: &str) -> bool {
    name.starts_with("_confluent-ksql-default_query_")
        && name.contains("-State-")
        && name.ends_with("-v2-changelog")
}

/// Whether one of the platform's parts keeps its state in this topic.
pub(crate) fn is_topic_of_a_part(name: &str) -> bool {
    name.starts_with("__klamm_") || is_changelog(name) || NAMED.iter().any(|(known, _)| *known == name)
}

fn is_mirror(configs: &Configs) -> bool {
    configs
        .get(MIRROR_SOURCE)
        .is_some_and(|source| !source.is_empty())
}

impl StateTopic {
    /// The kind of state topic with this name and these topic-level settings; `None` for any other topic.
    pub(crate) fn of(name: &str, configs: &Configs) -> Option<StateTopic> {
        let named = NAMED.iter().find(|(known, _)| *known == name);
        let found = named.map(|(_, kind)| *kind);
        found
            .or(is_changelog(name).then_some(StateTopic::Table))
            .filter(|_| !is_mirror(configs))
    }

    /// The settings of a new topic.
    pub(crate) fn settings(self) -> &'static [(&'static str, &'static str)] {
        match self {
            StateTopic::Table | StateTopic::OrderedTable => &[(POLICY, "compact")],
            StateTopic::Log => &[
                (POLICY, "delete"),
                ("retention.bytes", "-1"),
                ("retention.ms", "-1"),
            ],
        }
    }

    /// The settings that stop the loss of state; none if the topic is safe. They delete nothing: turning compaction on
    /// is left to the component that owns the topic. A broker default does not count, as it can change.
    fn repairs(self, configs: &Configs) -> Vec<(&'static str, &'static str)> {
        let is = |name: &str, wanted: &str| configs.get(name).is_some_and(|value| value.trim() == wanted);
        let mut needed = match self {
            StateTopic::Log => self.settings().to_vec(),
            _ if is(POLICY, "compact") => Vec::new(),
            _ => RETENTION.map(|name| (name, "-1")).to_vec(),
        };
        needed.retain(|(name, wanted)| !is(name, wanted));
        needed
    }

    /// Refuses a change of these settings that leaves the state unsafe.
    pub(crate) fn check(self, name: &str, configs: &Configs, changed: &[&str]) -> Result<(), ApiError> {
        let is_concerned = changed
            .iter()
            .any(|name| *name == POLICY || RETENTION.contains(name));
        if !is_concerned || self.repairs(configs).is_empty() {
            return Ok(());
        }
        let needed = self
            .settings()
            .iter()
            .map(|(name, value)| format!("{name}={value}"));
        let message = format!(
            "Topic {name} holds the state of the schema registry, Connect or SQL, which these settings would delete. \
             It needs {}.",
            Vec::from_iter(needed).join(", ")
        );
        Err(ApiError::new(ErrorCode::INVALID_CONFIG, message))
    }
}

/// The existing topics with a default name, with their own settings and their numbers of partitions.
fn existing(image: &MetadataImage) -> impl Iterator<Item = (&'static str, StateTopic, Configs, usize)> {
    NAMED.into_iter().filter_map(|(name, kind)| {
        let partitions = image.topic_by_name(name)?.partitions.len();
        let configs = image.configs(&ConfigResource::Topic(Str::from_static(name)));
        let configs = configs.map(|configs| Configs::clone(configs)).unwrap_or_default();
        Some((name, kind, configs, partitions))
    })
}

/// The settings that the controller has to set, by topic.
pub(crate) fn repairs(image: &MetadataImage) -> Vec<(&'static str, Vec<(&'static str, &'static str)>)> {
    let own = existing(image).filter(|(_, _, configs, _)| !is_mirror(configs));
    let needed = own.map(|(name, kind, configs, _)| (name, kind.repairs(&configs)));
    needed.filter(|(_, settings)| !settings.is_empty()).collect()
}

/// The topics that may lose their state and that the controller cannot repair, each with the reason.
pub fn at_risk(image: &MetadataImage) -> Vec<String> {
    let risks = existing(image).filter_map(|(name, kind, configs, partitions)| {
        if kind == StateTopic::OrderedTable && partitions > 1 {
            return Some(format!("{name} has {partitions} partitions instead of one"));
        }
        let is_unsafe = is_mirror(&configs) && !kind.repairs(&configs).is_empty();
        is_unsafe.then(|| format!("{name} is a mirror with retention"))
    });
    risks.collect()
}
