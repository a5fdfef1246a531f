//! The groups in the pipeline. Their lag is that of the list of groups, so that both pages show the same figure.
//!
//! A sink and a query each read in a group of their own. Such a group gives its lag to that node, and gets none itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::timeout;

use super::graph::{Gap, GapReason, Graph, GraphNode, NodeKind, NodeLag, NodeState, PipelinePart};
use crate::access::Visitor;
use crate::api::groups::lag_sums;
use crate::api::live_brokers::LiveBrokers;
use crate::api::markers::MarkerCache;
use crate::failure::ApiError;

/// The lag has a shorter limit of its own, after which it returns what it has. This one ends a request that hangs.
const LIST_TIME_LIMIT: Duration = Duration::from_secs(30);

struct ListedGroup {
    group: String,
    state: String,
    topics: BTreeSet<String>,
    lag: NodeLag,
}

/// The groups that the visitor may see.
#[derive(Default)]
pub(crate) struct GroupReaders {
    by_name: BTreeMap<String, ListedGroup>,
    gap: Option<Gap>,
}

pub(crate) async fn list(visitor: &Visitor, markers: &MarkerCache) -> GroupReaders {
    let gap = match timeout(LIST_TIME_LIMIT, read_groups(visitor, markers)).await {
        Ok(Ok(readers)) => return readers,
        Ok(Err(error)) => Gap::failed(PipelinePart::Groups, error.message),
        Err(_) => Gap::new(PipelinePart::Groups, GapReason::Incomplete),
    };
    GroupReaders {
        gap: Some(gap),
        ..GroupReaders::default()
    }
}

async fn read_groups(visitor: &Visitor, markers: &MarkerCache) -> Result<GroupReaders, ApiError> {
    let live_brokers = LiveBrokers::of(&visitor.admin).await?;
    let (groups, has_all) = live_brokers.groups().await?;
    let lags = lag_sums(&visitor.admin, markers, &groups, None).await?;
    let mut readers = GroupReaders::default();
    for (group, sum) in groups.iter().zip(lags) {
        let Some(sum) = sum else { continue };
        let listed = ListedGroup {
            group: group.group.to_string(),
            state: group.state.to_string(),
            lag: NodeLag {
                lag: sum.records,
                is_complete: sum.is_complete(),
            },
            topics: sum.topics,
        };
        readers.by_name.insert(listed.group.clone(), listed);
    }
    if !has_all || readers.by_name.len() < groups.len() {
        readers.gap = Some(Gap::new(PipelinePart::Groups, GapReason::Incomplete));
    }
    Ok(readers)
}

impl GroupReaders {
    /// Removes the group of a sink or a query that reads these topics, and returns its lag. The lag is `None` if the
    /// group has no position yet, and incomplete if it has none in one of the topics.
    pub(crate) fn take_lag(&mut self, group: &str, topics: &BTreeSet<String>) -> Option<NodeLag> {
        let group = self
            .by_name
            .remove(group)
            .filter(|group| !group.topics.is_empty())?;
        Some(NodeLag {
            lag: group.lag.lag,
            is_complete: group.lag.is_complete && topics.is_subset(&group.topics),
        })
    }

    /// Adds the groups that no sink or query has taken, if they read a topic that is not internal.
    pub(crate) fn add_rest(self, graph: &mut Graph) {
        for mut group in self.by_name.into_values() {
            group.topics.retain(|topic| graph.has_user_topic(topic));
            if group.topics.is_empty() {
                continue;
            }
            let state = match group.state.as_str() {
                "Stable" => NodeState::Running,
                "Empty" | "Dead" => NodeState::Empty,
                _ => NodeState::Rebalancing,
            };
            let mut node = GraphNode::new(NodeKind::Group, &group.group, state);
            node.lag = Some(group.lag);
            for topic in &group.topics {
                graph.add_input(&node, topic);
            }
            graph.add_node(node);
        }
        if let Some(gap) = self.gap {
            graph.add_gap(gap);
        }
    }
}
