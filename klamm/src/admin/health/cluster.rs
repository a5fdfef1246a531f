//! `/health/cluster`: one list of the problems of all nodes, for `klamm top` and the console.
//!
//! A node asks the admin ports of the others for their own lists. A node that does not respond is named with the reason, so
//! an empty list never hides one. These requests have a `node_signature` in place of a login.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use klamm_consensus::image::MetadataImage;
use klamm_http::{CachedValue, Listener};
use klamm_monitoring::health::{Findings, HealthList, Silence};
use klamm_support::web::{StatusCode, WebError};
use klamm_support::{outbound, web};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::node_signature::{NodeKeys, SKEW_MINUTES_MAX, now_seconds};
use crate::admin::accounts::{PartAccounts, TaskAccount};

/// Where a node asks another for its own problems.
pub(crate) const NODE_PATH: &str = "/health/node";

/// How long another node may take to respond.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

const UNKNOWN_PORT: &str = "its admin port is unknown, or listens only on localhost";

/// How this node reaches the admin ports of the others.
#[derive(Default)]
pub(crate) struct AdminPeers {
    /// `klamm.admin.peers`.
    pub listed: Vec<Listener>,
    /// Without that list, each node's host is expected to have the scheme and port of this listener.
    pub own: Option<Listener>,
    /// Files with certificates to trust, beside the authorities of the operating system.
    pub trusted: Vec<PathBuf>,
}

/// The problems that one node knows of, or all nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HealthReport {
    cluster_id: String,
    /// The node that has made the report.
    node: i32,
    nodes: Vec<NodeStatus>,
    #[serde(flatten)]
    findings: HealthList,
    /// The findings have no losses yet, as those are sums over the accounts of all nodes.
    #[serde(default)]
    accounts: Vec<TaskAccount>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct NodeStatus {
    id: i32,
    /// The admin port of another node.
    url: Option<String>,
    /// Why the node's problems are missing.
    error: Option<String>,
}

/// The reports of other nodes, by URL.
type PeerReports = BTreeMap<String, Result<HealthReport, String>>;

impl HealthReport {
    pub(crate) fn of_node(
        cluster_id: String,
        node: i32,
        findings: HealthList,
        accounts: Vec<TaskAccount>,
    ) -> HealthReport {
        let nodes = vec![NodeStatus {
            id: node,
            url: None,
            error: None,
        }];
        HealthReport {
            cluster_id,
            node,
            nodes,
            findings,
            accounts,
        }
    }

    /// Whether it has the reports of all nodes that were asked.
    pub(crate) fn is_complete(&self) -> bool {
        self.nodes.iter().all(|node| node.error.is_none())
    }

    pub(crate) fn accounts(&self, now_ms: i64) -> PartAccounts {
        PartAccounts::sum(&self.accounts, now_ms)
    }

    /// The findings of all nodes, and one for each loss.
    pub(crate) fn list(&self, silences: &[Silence], now_ms: i64) -> HealthList {
        let mut found = Findings(self.findings.all().cloned().collect());
        self.accounts(now_ms).add_losses(&mut found, now_ms);
        HealthList::new(found.0, silences)
    }

    /// The keys of the response for users, beside that list.
    pub(crate) fn heading(&self) -> Value {
        json!({ "cluster_id": self.cluster_id, "node": self.node, "nodes": self.nodes })
    }

    /// Adds the reports of the cluster's other nodes, and names the `expected` nodes without one. Each has its expected URL.
    fn merge(&mut self, reports: PeerReports, expected: BTreeMap<i32, Option<String>>) {
        let mut errors = BTreeMap::new();
        for (url, report) in reports {
            match report {
                Ok(report) if report.cluster_id == self.cluster_id => self.add(url, report),
                Ok(_) => drop(errors.insert(url.clone(), format!("{url} is of another cluster"))),
                Err(error) => drop(errors.insert(url.clone(), format!("{url}: {error}"))),
            }
        }
        for (id, url) in expected {
            if self.nodes.iter().all(|node| node.id != id) {
                // A listed port that is silent does not say whose it is.
                let candidates = errors
                    .iter()
                    .filter(|(at, _)| url.as_ref().is_none_or(|url| url == *at));
                let error = Vec::from_iter(candidates.map(|(_, error)| error.as_str())).join("; ");
                let error = Some(if error.is_empty() {
                    UNKNOWN_PORT.to_owned()
                } else {
                    error
                });
                self.nodes.push(NodeStatus { id, url: None, error });
            }
        }
        self.nodes.sort_by_key(|node| node.id);
    }

    fn add(&mut self, url: String, report: HealthReport) {
        let id = report.node;
        if self.nodes.iter().any(|node| node.id == id) {
            return;
        }
        self.nodes.push(NodeStatus {
            id,
            url: Some(url),
            error: None,
        });
        self.accounts.extend(report.accounts);
        self.findings.merge(report.findings);
    }
}

/// Asks the other nodes. Clones share the responses: one set without names, and one with them.
#[derive(Clone)]
pub(crate) struct PeerHealth {
    peers: Arc<AdminPeers>,
    reports: [CachedValue<PeerReports>; 2],
}

impl PeerHealth {
    pub(crate) fn new(peers: AdminPeers) -> PeerHealth {
        PeerHealth {
            peers: Arc::new(peers),
            reports: Default::default(),
        }
    }

    /// Makes this node's report that of the cluster.
    pub(crate) async fn complete(&self, report: &mut HealthReport, image: &MetadataImage, with_names: bool) {
        let expected = self.peers.own.as_ref().filter(|_| self.peers.listed.is_empty());
        let controllers = image
            .voters
            .iter()
            .filter(|voter| !voter.is_learner)
            .map(|voter| (voter.node_id.0, Some(&voter.host)));
        let brokers = image
            .brokers()
            .map(|broker| (broker.id.0, broker.endpoints.first().map(|first| &first.host)));
        // For a node with both roles, the broker's host comes last and counts.
        let others = controllers.chain(brokers).filter(|(id, _)| *id != report.node);
        let nodes = BTreeMap::from_iter(others.map(|(id, host)| {
            // If Klamm listens only on localhost, another program may have that port at the node's address.
            let place = expected.zip(host.filter(|host| !host.is_empty()));
            let place = place.filter(|(own, host)| !is_loopback(&own.host) || is_loopback(host));
            let url = place.map(|(own, host)| {
                Listener {
                    host: host.to_string(),
                    ..own.clone()
                }
                .to_string()
            });
            (id, url)
        }));
        let listed = self.peers.listed.iter().map(Listener::to_string);
        let urls = Vec::from_iter(listed.chain(nodes.values().flatten().cloned()));
        let ask_all = async {
            let query = NodeKeys::of(image).sign(with_names, now_seconds());
            let mut requests = JoinSet::new();
            for url in urls {
                let (peers, query) = (Arc::clone(&self.peers), query.clone());
                requests.spawn(async move {
                    let report = timeout(PEER_TIMEOUT, peers.call(&url, &query)).await;
                    (
                        url,
                        report.unwrap_or_else(|_| Err("it does not respond".to_owned())),
                    )
                });
            }
            Ok(PeerReports::from_iter(requests.join_all().await))
        };
        let Ok(reports) = self.reports[usize::from(with_names)]
            .get::<Infallible>(ask_all)
            .await;
        report.merge(reports, nodes);
    }
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

impl AdminPeers {
    async fn call(&self, url: &str, query: &str) -> Result<HealthReport, String> {
        let mut trusted = None;
        if url.starts_with("https") {
            let files = self.trusted.clone();
            let read = move || outbound::authorities_with(&files);
            trusted = tokio::task::spawn_blocking(read).await.ok();
        }
        let body = web::get(None, &format!("{url}{NODE_PATH}?{query}"), trusted).await;
        let body = body.map_err(|error| match error {
            WebError::Status(StatusCode::FORBIDDEN) => format!(
                "it is of another cluster, or its clock differs by more than {SKEW_MINUTES_MAX} minutes"
            ),
            error => error.to_string(),
        })?;
        serde_json::from_slice(&body).map_err(|_| "it is no admin port".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(cluster: &str, node: i32, problems: &[&str]) -> HealthReport {
        let problem =
            |text| serde_json::from_value(json!({ "name": "N", "problem": text, "nodes": [node] })).unwrap();
        HealthReport::of_node(
            cluster.to_owned(),
            node,
            HealthList::new(problems.iter().map(problem), &[]),
            Vec::new(),
        )
    }

    #[test]
    fn each_problem_is_listed_once_and_each_node_without_a_report_is_named() {
        let mut own = report("c", 2, &["shared"]);
        let reports = [
            ("a", Ok(report("c", 1, &["shared", "of one"]))),
            ("b", Ok(report("c", 2, &["shared"]))),
            ("d", Ok(report("other", 3, &["foreign"]))),
            ("e", Err("refused".to_owned())),
        ];
        let brokers = [(1, "a"), (3, "d"), (4, "e"), (5, "b")].map(|(id, url)| (id, Some(url.to_owned())));
        own.merge(
            reports.map(|(url, report)| (url.to_owned(), report)).into(),
            brokers.into(),
        );
        let problems = Vec::from_iter(own.findings.all().map(|one| (&*one.description, &*one.nodes)));
        assert_eq!(problems, [("shared", &[1, 2][..]), ("of one", &[1])]);
        let errors = Vec::from_iter(own.nodes.iter().map(|node| node.error.as_deref()));
        assert_eq!(
            errors,
            [
                None,
                None,
                Some("d is of another cluster"),
                Some("e: refused"),
                Some(UNKNOWN_PORT)
            ]
        );
    }
}
