//! The persistent queries in the pipeline, from SQL's REST interface. A stream or a table of SQL is drawn as its topic.

use std::collections::{BTreeMap, BTreeSet};

use axum::Router;
use axum::http::Method;
use serde_json::{Value, json};

use super::graph::{Graph, GraphNode, NodeKind, NodeState};
use super::readers::GroupReaders;
use crate::api::parts::{items, service_json};
use crate::failure::ApiError;

/// The responses to the three statements, in their order.
pub(crate) async fn list(sql: Option<&Router>) -> Result<Value, ApiError> {
    let statements = json!({ "ksql": "LIST STREAMS; LIST TABLES; LIST QUERIES EXTENDED;" });
    service_json(sql, Method::POST, "/ksql", Some(statements)).await
}

pub(crate) fn add(graph: &mut Graph, listed: &Value, groups: &mut GroupReaders) {
    let sources = items(&listed[0]["streams"]).chain(items(&listed[1]["tables"]));
    let topics: BTreeMap<&str, &str> = sources
        .filter_map(|source| source["name"].as_str().zip(source["topic"].as_str()))
        .collect();
    let topics_of = |names: &Value| -> BTreeSet<String> {
        let known = items(names).filter_map(|name| topics.get(name.as_str()?));
        known.map(|topic| (*topic).to_owned()).collect()
    };
    for query in items(&listed[2]["queryDescriptions"]) {
        let state = match query["state"].as_str() {
            Some("ERROR") => NodeState::Failed,
            Some("PAUSED") => NodeState::Paused,
            _ => NodeState::Running,
        };
        let mut node = GraphNode::new(NodeKind::Query, query["id"].as_str().unwrap_or_default(), state);
        node.problem = query["queryErrors"][0]["errorMessage"]
            .as_str()
            .map(str::to_owned);
        let inputs = topics_of(&query["sources"]);
        node.lag = groups.take_lag(query["consumerGroupId"].as_str().unwrap_or_default(), &inputs);
        for topic in &inputs {
            graph.add_input(&node, topic);
        }
        for topic in &topics_of(&query["sinks"]) {
            graph.add_output(&node, topic);
        }
        graph.add_node(node);
    }
}
