//! The problems that `klamm top` shows, from `/health/cluster`.

use std::collections::{BTreeMap, BTreeSet};

use klamm_security::Secret;
use klamm_support::web;
use serde_json::{Value, json};

use crate::unseen::Unseen;
use crate::{Report, Table};

/// What the admin ports say about their cluster.
#[derive(Default)]
pub(crate) struct ClusterProblems {
    /// The nodes that report each problem, by its name and description.
    problems: BTreeMap<(String, String), BTreeSet<i64>>,
    /// By part, name and reason. A node alone may know only some of a loss, so the largest count is kept.
    losses: BTreeMap<[String; 3], Value>,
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

/// The sentence of a loss, and its latest record.
fn loss_description(problem: &Value) -> String {
    let sentence = problem["problem"].as_str().unwrap_or_default();
    let latest = &problem["loss"]["latest"];
    match latest["topic"].as_str() {
        Some(topic) => format!(
            "{sentence} The latest is {topic}-{} at offset {}.",
            latest["partition"], latest["offset"]
        ),
        None => sentence.to_owned(),
    }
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
        // The report has a line of its own about hidden names.
        for problem in list(&report["problems"])
            .iter()
            .filter(|one| one["name"] != "KlammNamesHidden")
        {
            if let Some(loss) = problem.get("loss") {
                let key = ["part", "name", "reason"].map(|field| text(&loss[field]));
                let known = self.losses.entry(key).or_default();
                if loss["count"].as_u64() > known["loss"]["count"].as_u64() {
                    known.clone_from(problem);
                }
                continue;
            }
            let nodes = self
                .problems
                .entry((text(&problem["name"]), text(&problem["problem"])))
                .or_default();
            nodes.extend(list(&problem["nodes"]).iter().filter_map(Value::as_i64));
        }
    }

    fn has_port(&self, id: i64) -> bool {
        self.ids.values().any(|known| *known == id)
    }

    /// The admin ports of all nodes that have responded.
    pub(crate) fn urls(&self) -> impl Iterator<Item = &String> {
        self.ids.keys()
    }

    /// Whether the node with this `HOST:PORT` reports a problem; `None` if it gave no list.
    pub(crate) fn concern(&self, address: &str) -> Option<bool> {
        if self.unlisted.iter().any(|url| super::address_of(url) == address) {
            return None;
        }
        let id = self.ids.iter().find(|(url, _)| super::address_of(url) == address);
        let mut reporters = self.problems.values();
        // A loss is one of the cluster, and only warns if it is tolerated.
        let has_loss = self.losses.values().any(|one| one["loss"]["kind"] != "tolerated");
        Some(has_loss || reporters.any(|nodes| id.is_none_or(|(_, id)| nodes.contains(id))))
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
        let mut table = Table::new(&["problem", "nodes", "description"]);
        for ((name, description), nodes) in &self.problems {
            table.row([json!(name), json!(nodes), json!(description)]);
        }
        for one in self.losses.values() {
            table.row([
                one["name"].clone(),
                one["nodes"].clone(),
                json!(loss_description(one)),
            ]);
        }
        report.table("problems", table);
    }
}
