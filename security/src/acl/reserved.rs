//! The topics in which the platform's parts keep their state, such as the passwords of connectors and the console's sign-outs.
//!
//! An ACL for all topics is meant for the records of applications. So a rule opens a reserved topic only if its name or prefix
//! includes the topic's *stem*: the beginning that shows that the rule's author has meant this part.

use super::types::{Operation, ResourceType};

/// Every topic with one of these prefixes is reserved. Each has its stem.
const PREFIXES: [(&str, &str); 2] = [
    ("__klamm_", "__klamm_"),
    // SQL copies the topics of tables there, and an ACL that denies such a topic does not name its copy.
    ("_confluent-ksql-default_query_copy-", "_confluent-ksql-"),
];

/// Single topics, each with its stem.
const NAMED: [(&str, &str); 12] = [
    ("_schemas", "_schemas"),
    ("_klamm-tables", "_klamm-"),
    ("_confluent-ksql-default__command_topic", "_confluent-ksql-"),
    ("connect-configs", "connect-"),
    ("connect-offsets", "connect-"),
    ("connect-status", "connect-"),
    ("connect-cluster-configs", "connect-"),
    ("connect-cluster-offsets", "connect-"),
    ("connect-cluster-status", "connect-"),
    ("klamm-connect-configs", "klamm-connect"),
    ("klamm-connect-offsets", "klamm-connect"),
    ("klamm-connect-status", "klamm-connect"),
];

/// How the config topics of separate workers usually end, as in `docker-connect-configs`. No broker is told their names.
const CONFIG_ENDINGS: [&str; 3] = ["connect-configs", "connect-cluster-configs", "connect_configs"];

/// The reserved topics: those with default names, and those that an operator has named.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReservedTopics {
    extra: Vec<String>,
}

impl ReservedTopics {
    /// Reserves the `extra` topics too. The stem of each is its whole name.
    pub fn with(extra: Vec<String>) -> ReservedTopics {
        ReservedTopics { extra }
    }

    /// Whether a topic is reserved.
    pub fn contains(&self, topic: &str) -> bool {
        self.stem(topic).is_some()
    }

    /// The stem that an allowing rule needs for this operation; `None` if Kafka's rules decide.
    ///
    /// A wildcard still shows a reserved topic and its settings. Otherwise a mirror would leave it out without an error.
    pub fn guard<'a>(
        &self,
        operation: Operation,
        resource_type: ResourceType,
        name: &'a str,
    ) -> Option<&'a str> {
        let only_looks = matches!(operation, Operation::Describe | Operation::DescribeConfigs);
        // It has no secret, and a sink that cannot read it stores records under other keys after a standby's switch.
        let is_public = operation == Operation::Read && name == "__klamm_generations";
        if resource_type != ResourceType::Topic || only_looks || is_public {
            return None;
        }
        self.stem(name)
    }

    fn stem<'a>(&self, topic: &'a str) -> Option<&'a str> {
        let named = NAMED.into_iter().find(|(name, _)| *name == topic);
        let by_prefix = || {
            PREFIXES
                .into_iter()
                .find(|(prefix, _)| topic.starts_with(*prefix))
        };
        let by_ending = || {
            let mut beginnings = CONFIG_ENDINGS
                .iter()
                .filter_map(|ending| topic.strip_suffix(ending));
            Some(&topic[..beginnings.next()?.len() + "connect".len()])
        };
        named
            .or_else(by_prefix)
            .map(|(_, stem)| stem)
            .or_else(by_ending)
            .or_else(|| self.extra.iter().any(|name| name == topic).then_some(topic))
    }
}
