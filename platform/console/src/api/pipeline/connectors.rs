//! The connectors in the pipeline, from Connect's REST interface.
//!
//! A sink's topics come from its settings, since a sink that fails at its start has used none. A source's topics are
//! those that it has written to (KIP-558), since transformations and prefixes decide their names.

use std::collections::BTreeSet;

use axum::Router;
use axum::http::Method;
use klamm_formats::java_regex::{JavaRegex, StepLimit};
use serde_json::Value;

use super::graph::{Graph, GraphNode, NodeKind, NodeState};
use super::readers::GroupReaders;
use crate::api::parts::{encoded, items, service_json};
use crate::failure::ApiError;

/// The work for the `topics.regex` of all sinks together. Beyond it, a sink shows the topics that it has used.
const REGEX_STEPS_MAX: usize = 16 << 20;

pub(crate) struct ListedConnector {
    name: String,
    status: Value,
    settings: Value,
    used_topics: BTreeSet<String>,
}

pub(crate) async fn list(connect: Option<&Router>) -> Result<Vec<ListedConnector>, ApiError> {
    let path = "/connectors?expand=status&expand=info";
    let Value::Object(listed) = service_json(connect, Method::GET, path, None).await? else {
        return Ok(Vec::new());
    };
    let mut connectors = Vec::new();
    for (name, parts) in listed {
        let path = format!("/connectors/{}/topics", encoded(&name));
        // This fails for a connector that was deleted meanwhile, or whose Java worker is down. Its status says so.
        let used = service_json(connect, Method::GET, &path, None)
            .await
            .unwrap_or_default();
        let used = items(&used[&name]["topics"]).filter_map(Value::as_str);
        connectors.push(ListedConnector {
            used_topics: used.map(str::to_owned).collect(),
            status: parts["status"].clone(),
            settings: parts["info"]["config"].clone(),
            name,
        });
    }
    Ok(connectors)
}

pub(crate) fn add(graph: &mut Graph, connectors: &[ListedConnector], groups: &mut GroupReaders) {
    let regex_steps = StepLimit::new(REGEX_STEPS_MAX);
    for connector in connectors {
        let kind = match connector.status["type"].as_str() {
            Some("source") => NodeKind::Source,
            Some("sink") => NodeKind::Sink,
            _ => NodeKind::Connector,
        };
        let mut node = GraphNode::new(kind, &connector.name, connector.state());
        node.problem = connector.problem().map(str::to_owned);
        if kind == NodeKind::Source {
            for topic in connector.outputs(graph) {
                graph.add_output(&node, &topic);
            }
        } else {
            let inputs = connector.inputs(graph, &regex_steps);
            for topic in &inputs {
                graph.add_input(&node, topic);
            }
            let dead_letters = connector.setting("errors.deadletterqueue.topic.name");
            if let Some(topic) = dead_letters.filter(|topic| graph.has_topic(topic)) {
                graph.add_dead_letters(&node, topic);
            }
            let default_group = format!("connect-{}", connector.name);
            let group = connector.setting("consumer.override.group.id");
            node.lag = groups.take_lag(group.unwrap_or(&default_group), &inputs);
        }
        graph.add_node(node);
    }
}

impl ListedConnector {
    /// A setting, unless it is empty or only a config provider knows its value.
    fn setting(&self, name: &str) -> Option<&str> {
        let value = self.settings[name].as_str()?.trim();
        (!value.is_empty() && !value.contains("${")).then_some(value)
    }

    /// The status of the connector itself, and those of its tasks.
    fn units(&self) -> impl Iterator<Item = &Value> {
        std::iter::once(&self.status["connector"]).chain(items(&self.status["tasks"]))
    }

    /// Connect calls a connector running even if all its tasks have failed.
    fn state(&self) -> NodeState {
        match self.status["connector"]["state"].as_str() {
            _ if self.units().any(|unit| unit["state"] == "FAILED") => NodeState::Failed,
            Some("PAUSED") => NodeState::Paused,
            Some("STOPPED") => NodeState::Stopped,
            _ if self.units().all(|unit| unit["state"] == "RUNNING") => NodeState::Running,
            _ => NodeState::Unassigned,
        }
    }

    /// The first line of a failure's trace. The trace of a running connector has only warnings.
    fn problem(&self) -> Option<&str> {
        let with_state = |state: &'static str| self.units().find(move |unit| unit["state"] == state);
        let unit = with_state("FAILED").or_else(|| with_state("UNASSIGNED"))?;
        unit["trace"].as_str()?.lines().next()
    }

    fn existing_used_topics(&self, graph: &Graph) -> BTreeSet<String> {
        let existing = self.used_topics.iter().filter(|topic| graph.has_topic(topic));
        existing.cloned().collect()
    }

    fn outputs(&self, graph: &Graph) -> BTreeSet<String> {
        let mut topics = self.existing_used_topics(graph);
        if topics.is_empty() && self.setting("transforms").is_none() {
            let named = self.setting("topic").or_else(|| self.setting("kafka.topic"));
            topics.extend(named.map(str::to_owned));
        }
        topics
    }

    fn inputs(&self, graph: &Graph, regex_steps: &StepLimit) -> BTreeSet<String> {
        if let Some(list) = self.setting("topics") {
            let names = list.split(',').map(str::trim).filter(|name| !name.is_empty());
            return names.map(str::to_owned).collect();
        }
        let pattern = self.setting("topics.regex");
        let matching = pattern.and_then(|pattern| matching_topics(graph, pattern, regex_steps).ok());
        matching.unwrap_or_else(|| self.existing_used_topics(graph))
    }
}

fn matching_topics(graph: &Graph, pattern: &str, steps: &StepLimit) -> Result<BTreeSet<String>, String> {
    let charge = |count: usize| steps.charge(count);
    let pattern = JavaRegex::new(pattern, &charge)?;
    let mut topics = BTreeSet::new();
    for topic in graph.user_topics() {
        if pattern.matches(topic, &charge)? {
            topics.insert(topic.to_owned());
        }
    }
    Ok(topics)
}
