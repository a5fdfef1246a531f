//! [`KnownNodes`]: the sentinels or cluster nodes that a task can ask for the masters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_support::sync::lock;

/// How often a task that writes looks for new nodes.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

const NODES_MAX: usize = 100;
const DEPLOYMENTS_MAX: usize = 1000;

/// The nodes that were discovered from each list of configured ones. They outlive a task: a long failover restarts it,
/// and the configured node may be the one that has died.
static DISCOVERED: Mutex<BTreeMap<Deployment, KnownNodes>> = Mutex::new(BTreeMap::new());

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Deployment {
    configured: Vec<String>,
    /// Each master of a sentinel has its own set of sentinels.
    master_name: Option<String>,
}

#[derive(Clone)]
pub(crate) struct KnownNodes {
    deployment: Deployment,
    /// `HOST:PORT` each, the configured ones first.
    nodes: Vec<String>,
    /// The ids that Redis has given them; empty if it tells none.
    ids: BTreeSet<String>,
}

impl KnownNodes {
    /// Starts with the nodes that an earlier task of this process has discovered from the same settings, or
    /// else with the configured ones.
    pub(crate) fn new(configured: &[String], master_name: Option<&str>) -> KnownNodes {
        debug_assert!(!configured.is_empty(), "an address has a host");
        let deployment = Deployment {
            configured: configured.to_vec(),
            master_name: master_name.map(str::to_owned),
        };
        let discovered = lock(&DISCOVERED);
        discovered
            .get(&deployment)
            .cloned()
            .unwrap_or_else(|| KnownNodes {
                deployment,
                nodes: configured.to_vec(),
                ids: BTreeSet::new(),
            })
    }

    pub(crate) fn all(&self) -> &[String] {
        &self.nodes
    }

    /// Checks that a node belongs to the known deployment, since the address of a dead node may have gone to
    /// another one. `ids` are those of the node and its peers. One known id among them is enough, and without
    /// ids there is no check.
    ///
    /// A configured node always passes. If it has only unknown peers, their ids replace the known ones.
    pub(crate) fn admit(&mut self, node: &str, ids: &BTreeSet<String>) -> Result<(), ConnectError> {
        if ids.is_empty() || self.ids.is_empty() || !self.ids.is_disjoint(ids) {
            return Ok(());
        }
        if !self
            .deployment
            .configured
            .iter()
            .any(|configured| configured == node)
        {
            return Err(ConnectError::Unavailable(format!(
                "Redis at {node} belongs to another deployment now"
            )));
        }
        // The configured name leads to a new deployment, unless the node has just not met its peers yet.
        if ids.len() > 1 {
            self.ids.clone_from(ids);
        }
        Ok(())
    }

    /// Replaces the discovered nodes and their ids, and keeps them for later tasks of this process.
    pub(crate) fn update(&mut self, found: &[String], ids: BTreeSet<String>) {
        self.ids = ids;
        self.nodes.clone_from(&self.deployment.configured);
        for node in found {
            if self.nodes.len() < NODES_MAX && !self.nodes.contains(node) {
                self.nodes.push(node.clone());
            }
        }
        let mut discovered = lock(&DISCOVERED);
        if discovered.len() >= DEPLOYMENTS_MAX {
            discovered.pop_first();
        }
        discovered.insert(self.deployment.clone(), self.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_configured_node_leads_to_another_deployment() {
        let ids = |letters: &str| letters.chars().map(String::from).collect::<BTreeSet<_>>();
        let configured = ["named:1".to_owned()];
        KnownNodes::new(&configured, None).update(&["found:1".to_owned()], ids("ab"));
        let mut known = KnownNodes::new(&configured, None);
        for (node, letters, is_admitted) in [
            ("found:1", "xy", false),
            ("named:1", "n", true),
            ("found:1", "bc", true),
            ("named:1", "xy", true),
            ("found:1", "ab", false),
        ] {
            assert_eq!(
                known.admit(node, &ids(letters)).is_ok(),
                is_admitted,
                "{node} {letters}"
            );
        }
    }
}
