//! The problems that `klamm top` shows, from `/health/cluster`.

use std::collections::BTreeMap;

use klamm_monitoring::health::{HealthList, Problem};
use klamm_security::Secret;
use klamm_support::web;
use serde::Deserialize;
use serde_json::Value;

use crate::Report;
use crate::health::show_list;
use crate::unseen::Unseen;

/// The problems that have a word of their own in the table of brokers, the worst first.
const STATES: [(Problem, &str); 6] = [
    (Problem::LogDirFailed, "disk failed"),
    (Problem::LogDirFull, "disk full"),
    (Problem::PartitionsOutOfService, "out of service"),
    (Problem::UnderMinIsr, "under min ISR"),
    (Problem::UnderReplicated, "under-replicated"),
    (Problem::BrokerGone, "brokers missing"),
];

/// What the admin ports say about their cluster.
#[derive(Default)]
pub(crate) struct ClusterProblems {
    list: HealthList,
    /// The node behind each admin port.
    ids: BTreeMap<String, i64>,
    /// Why a node's problems are missing.
    errors: BTreeMap<i64, String>,
    /// Ports that have metrics and gave no list.
    unlisted: Vec<String>,
}

/// The list of one admin port, with or without the problems of its peers.
pub(crate) async fn request_list(
    url: &str,
    user: Option<&(String, Secret)>,
    with_peers: bool,
) -> Option<Value> {
    let url = format!("{url}/health/cluster?peers={with_peers}");
    serde_json::from_slice(&web::get(user, &url, None).await.ok()?).ok()
}

impl ClusterProblems {
    /// Adds the result of [`request_list`].
    pub(crate) fn add_list(&mut self, url: &str, list: Option<Value>) {
        match list {
            Some(report) => self.add(url, &report),
            None => self.unlisted.push(url.to_owned()),
        }
    }

    fn add(&mut self, url: &str, report: &Value) {
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        if let Some(id) = report["node"].as_i64() {
            self.ids.retain(|_, known| *known != id);
            self.ids.insert(url.to_owned(), id);
        }
        for node in list(&report["nodes"]) {
            let Some(id) = node["id"].as_i64() else { continue };
            match node["url"].as_str() {
                _ if self.has_port(id) => {}
                Some(url) => drop(self.ids.insert(url.to_owned(), id)),
                None => drop(self.errors.insert(id, text(&node["error"]))),
            }
        }
        let mut list = HealthList::deserialize(report).unwrap_or_default();
        // The report has a line of its own about hidden names.
        list.problems.retain(|finding| !finding.is(Problem::NamesHidden));
        self.list.merge(list);
    }

    fn has_port(&self, id: i64) -> bool {
        self.ids.values().any(|known| *known == id)
    }

    /// The admin ports of all nodes that have responded.
    pub(crate) fn urls(&self) -> impl Iterator<Item = &String> {
        self.ids.keys()
    }

    /// The state of the node with this `HOST:PORT`, after its rank: the worst has the lowest.
    pub(crate) fn state_of(&self, address: &str) -> (usize, &'static str) {
        if self.unlisted.iter().any(|url| super::address_of(url) == address) {
            return (STATES.len(), "not seen");
        }
        let id = self.ids.iter().find(|(url, _)| super::address_of(url) == address);
        let id = id.and_then(|(_, id)| i32::try_from(*id).ok()).unwrap_or(-1);
        let mut own = self
            .list
            .problems
            .iter()
            .filter(|finding| finding.nodes.contains(&id));
        match STATES
            .iter()
            .position(|(problem, _)| own.clone().any(|finding| finding.is(*problem)))
        {
            Some(rank) => (rank, STATES[rank].1),
            None if own.any(|finding| finding.blames(id)) => (STATES.len(), "problem"),
            None => (STATES.len() + 1, "ok"),
        }
    }

    /// The nodes without a known admin port, each with the cause.
    fn unreached(&self) -> impl Iterator<Item = (&i64, &String)> {
        self.errors.iter().filter(|(id, _)| !self.has_port(**id))
    }

    /// Adds the nodes whose problems are missing.
    pub(crate) fn add_unseen(&self, unseen: &mut Unseen) {
        for (id, error) in self.unreached() {
            unseen.add(format!("broker {id}"), error);
        }
        for url in &self.unlisted {
            unseen.add(url, "it gives no list of problems");
        }
    }

    /// Adds the problems, and the brokers that were not reached. `silent` has the ports that gave no metrics.
    pub(crate) fn show<'a>(&self, silent: impl Iterator<Item = &'a String>, report: &mut Report) {
        let mut missing = Vec::from_iter(
            self.unreached()
                .map(|(id, error)| format!("broker {id} ({error})")),
        );
        missing.extend(silent.cloned());
        missing.extend(
            self.unlisted
                .iter()
                .map(|url| format!("{url} gives no list of problems")),
        );
        if !missing.is_empty() {
            let advice = "their groups, their problems and their part of each topic's figures may be missing; --admin or klamm.admin.peers lists the admin ports";
            report.fact("not_reached", format!("{}: {advice}", missing.join(", ")));
        }
        show_list(&self.list, report);
    }
}
