//! [`Graph`]: the nodes and edges of the pipeline, as the API returns them.
//!
//! Every edge has a topic at one end, and points the way that records flow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_client::{TopicMetadata, is_internal_topic};
use klamm_protocol::Str;
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeKind {
    Topic,
    Source,
    Sink,
    /// A connector of unknown direction, such as one of a Java worker that is down.
    Connector,
    Query,
    /// Copies topics from another cluster.
    Mirror,
    Group,
}

impl NodeKind {
    fn name(self) -> &'static str {
        match self {
            NodeKind::Topic => "topic",
            NodeKind::Source => "source",
            NodeKind::Sink => "sink",
            NodeKind::Connector => "connector",
            NodeKind::Query => "query",
            NodeKind::Mirror => "mirror",
            NodeKind::Group => "group",
        }
    }

    /// A topic, a group and a connector may have the same name.
    fn id(self, name: &str) -> String {
        format!("{}:{name}", self.name())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NodeState {
    Running,
    Failed,
    Paused,
    Stopped,
    /// A connector or one of its tasks has no worker, or restarts.
    Unassigned,
    /// A group without members.
    Empty,
    Rebalancing,
    /// A topic that has a partition without a leader.
    Offline,
    UnderReplicated,
    /// A topic that a connector or a query names, but that does not exist or that the visitor may not see.
    Missing,
}

/// The records that a group has not processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct NodeLag {
    pub lag: i64,
    /// Otherwise `lag` is a lower bound.
    pub is_complete: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct GraphNode {
    pub id: String,
    kind: &'static str,
    name: String,
    state: NodeState,
    /// Why it has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    #[serde(flatten)]
    pub lag: Option<NodeLag>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<serde_json::Value>,
}

impl GraphNode {
    pub(crate) fn new(kind: NodeKind, name: &str, state: NodeState) -> GraphNode {
        GraphNode {
            id: kind.id(name),
            kind: kind.name(),
            name: name.to_owned(),
            state,
            problem: None,
            lag: None,
            account: None,
        }
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct GraphEdge {
    from: String,
    to: String,
    /// Only the records that a sink rejects take this edge.
    is_dead_letters: bool,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PipelinePart {
    Connect,
    Sql,
    Groups,
    Accounts,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum GapReason {
    /// This broker runs without the part.
    Off,
    Forbidden,
    /// The part has responded with an error, or not in time.
    Failed,
    /// Only some of the part's nodes are in the graph.
    Incomplete,
}

/// A part whose nodes are missing from the graph.
#[derive(Debug, Serialize)]
pub(crate) struct Gap {
    part: PipelinePart,
    reason: GapReason,
    problem: Option<String>,
}

impl Gap {
    pub(crate) fn new(part: PipelinePart, reason: GapReason) -> Gap {
        Gap {
            part,
            reason,
            problem: None,
        }
    }

    pub(crate) fn failed(part: PipelinePart, problem: String) -> Gap {
        Gap {
            problem: Some(problem),
            ..Gap::new(part, GapReason::Failed)
        }
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct PipelineJson {
    nodes: Vec<GraphNode>,
    edges: BTreeSet<GraphEdge>,
    gaps: Vec<Gap>,
}

struct VisibleTopic {
    state: NodeState,
    is_internal: bool,
}

/// The pipeline while it is put together.
pub(crate) struct Graph {
    topics: BTreeMap<String, VisibleTopic>,
    /// By their ids.
    nodes: BTreeMap<String, GraphNode>,
    edges: BTreeSet<GraphEdge>,
    gaps: Vec<Gap>,
}

impl Graph {
    /// A graph of the topics that the visitor may see. An internal topic gets its node only with an edge.
    pub(crate) fn new(topics: &BTreeMap<Str, Arc<TopicMetadata>>) -> Graph {
        let mut graph = Graph {
            topics: BTreeMap::new(),
            nodes: BTreeMap::new(),
            edges: BTreeSet::new(),
            gaps: Vec::new(),
        };
        for (name, topic) in topics.iter().filter(|(_, topic)| topic.error.is_none()) {
            let visible = VisibleTopic {
                state: topic_state(topic),
                is_internal: is_internal_topic(name),
            };
            if !visible.is_internal {
                graph.add_node(GraphNode::new(NodeKind::Topic, name, visible.state));
            }
            graph.topics.insert(name.to_string(), visible);
        }
        graph
    }

    pub(crate) fn has_topic(&self, name: &str) -> bool {
        self.topics.contains_key(name)
    }

    /// Whether the topic is visible, and not internal.
    pub(crate) fn has_user_topic(&self, name: &str) -> bool {
        self.topics.get(name).is_some_and(|topic| !topic.is_internal)
    }

    pub(crate) fn user_topics(&self) -> impl Iterator<Item = &str> {
        let topics = self.topics.iter().filter(|(_, topic)| !topic.is_internal);
        topics.map(|(name, _)| name.as_str())
    }

    pub(crate) fn add_node(&mut self, node: GraphNode) {
        self.nodes.insert(node.id.clone(), node);
    }

    pub(crate) fn nodes_mut(&mut self) -> impl Iterator<Item = &mut GraphNode> {
        self.nodes.values_mut()
    }

    pub(crate) fn add_gap(&mut self, gap: Gap) {
        self.gaps.push(gap);
    }

    pub(crate) fn add_input(&mut self, reader: &GraphNode, topic: &str) {
        let from = self.topic_node(topic);
        self.add_edge(from, reader.id.clone(), false);
    }

    pub(crate) fn add_output(&mut self, writer: &GraphNode, topic: &str) {
        let to = self.topic_node(topic);
        self.add_edge(writer.id.clone(), to, false);
    }

    pub(crate) fn add_dead_letters(&mut self, sink: &GraphNode, topic: &str) {
        let to = self.topic_node(topic);
        self.add_edge(sink.id.clone(), to, true);
    }

    pub(crate) fn into_json(self) -> PipelineJson {
        PipelineJson {
            nodes: self.nodes.into_values().collect(),
            edges: self.edges,
            gaps: self.gaps,
        }
    }

    fn add_edge(&mut self, from: String, to: String, is_dead_letters: bool) {
        self.edges.insert(GraphEdge {
            from,
            to,
            is_dead_letters,
        });
    }

    /// Adds a topic's node unless it is there, and returns its id.
    fn topic_node(&mut self, name: &str) -> String {
        let state = self
            .topics
            .get(name)
            .map_or(NodeState::Missing, |topic| topic.state);
        let node = GraphNode::new(NodeKind::Topic, name, state);
        let id = node.id.clone();
        self.nodes.entry(id.clone()).or_insert(node);
        id
    }
}

fn topic_state(topic: &TopicMetadata) -> NodeState {
    let partitions = || topic.partitions.values();
    if partitions().any(|partition| partition.leader < 0) {
        NodeState::Offline
    } else if partitions().any(|partition| partition.isr.len() < partition.replicas.len()) {
        NodeState::UnderReplicated
    } else {
        NodeState::Running
    }
}
