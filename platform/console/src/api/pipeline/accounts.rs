//! The accounts in the pipeline: the records that each part has read, written and left out, from the admin port's
//! `/health/accounts`. That route is asked with all rights, and the visitor gets the accounts of the nodes in its graph.

use std::collections::{BTreeMap, BTreeSet};

use axum::Router;
use axum::http::Method;
use klamm_http::User;
use klamm_protocol::Str;
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use serde_json::Value;

use super::graph::{Gap, GapReason, Graph, GraphNode, NodeKind, NodeState, PipelinePart};
use crate::access::Visitor;
use crate::api::parts::{items, service_json};

/// The bit of READ in the operations that Metadata reports for a topic.
const READ: i32 = 1 << 3;

/// The routes that the console is served beside.
#[derive(Clone)]
pub(crate) struct AdminRoutes(Router);

impl AdminRoutes {
    pub(crate) fn new(routes: Router) -> AdminRoutes {
        AdminRoutes(routes.layer(axum::Extension(User("klamm-console".into()))))
    }
}

/// Null where the console runs without an admin port.
pub(crate) async fn list(visitor: &Visitor, AdminRoutes(routes): &AdminRoutes) -> Value {
    let listed = service_json(Some(routes), Method::GET, "/health/accounts", None).await;
    let mut listed = listed.unwrap_or_default();
    let losses = items(&listed["parts"]).flat_map(|part| items(&part["account"]["left_out"]));
    let topics = losses.filter_map(|loss| loss["latest"]["topic"].as_str());
    let readable = readable_topics(visitor, topics.map(Str::from).collect()).await;
    for part in items_mut(&mut listed, "parts") {
        for loss in items_mut(&mut part["account"], "left_out") {
            let topic = loss["latest"]["topic"].as_str();
            if !topic.is_some_and(|topic| readable.contains(topic)) {
                loss["latest"] = Value::Null;
            }
        }
    }
    listed
}

/// Adds a node for each cluster that visible topics mirror, and gives the nodes their accounts.
pub(crate) fn add(graph: &mut Graph, listed: &Value) {
    let mut accounts = BTreeMap::new();
    for part in items(&listed["parts"]) {
        let (Some(kind), Some(name)) = (part["part"].as_str(), part["name"].as_str()) else {
            continue;
        };
        accounts.insert(format!("{kind}:{name}"), &part["account"]);
        let topics = items(&part["topics"]).filter_map(Value::as_str);
        let topics = Vec::from_iter(topics.filter(|topic| graph.has_user_topic(topic)));
        if kind == "mirror" && !topics.is_empty() {
            let node = GraphNode::new(NodeKind::Mirror, name, NodeState::Running);
            topics.iter().for_each(|topic| graph.add_output(&node, topic));
            graph.add_node(node);
        }
    }
    for node in graph.nodes_mut() {
        node.account = accounts.remove(&node.id).cloned();
    }
    if listed["is_complete"] == false {
        graph.add_gap(Gap::new(PipelinePart::Accounts, GapReason::Incomplete));
    }
}

fn items_mut<'a>(object: &'a mut Value, field: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    let array = object.get_mut(field).and_then(Value::as_array_mut);
    array.into_iter().flatten()
}

/// Those of the topics that the visitor may read.
async fn readable_topics(visitor: &Visitor, topics: BTreeSet<Str>) -> BTreeSet<String> {
    if topics.is_empty() {
        return BTreeSet::new();
    }
    let topic = |name| MetadataRequestTopic {
        name: Some(name),
        ..Default::default()
    };
    let request = MetadataRequest {
        topics: Some(topics.into_iter().map(topic).collect()),
        allow_auto_topic_creation: false,
        include_topic_authorized_operations: true,
        ..Default::default()
    };
    let response = visitor.admin.cluster().call_any(&request).await;
    let topics = response.into_iter().flat_map(|response| response.topics);
    let readable =
        topics.filter(|topic| topic.error_code.is_none() && topic.topic_authorized_operations & READ != 0);
    readable
        .filter_map(|topic| Some(topic.name?.to_string()))
        .collect()
}
