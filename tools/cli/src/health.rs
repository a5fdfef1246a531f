//! Shows the nodes' findings. `klamm top`, `klamm cluster` and `klamm storage` judge nothing themselves.

use std::collections::BTreeSet;

use klamm_client::Cluster;
use klamm_monitoring::health::{Finding, HealthList, ProblemArea, broker_health};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::timestamps::iso;
use crate::unseen::{RESPONSE_TIMEOUT, Unseen};
use crate::{Failure, Report, Table};

/// What the brokers say about their cluster, through Kafka's protocol.
#[derive(Default)]
pub(crate) struct BrokerFindings {
    pub list: HealthList,
    /// The brokers that have no list for this user.
    without_list: BTreeSet<i32>,
    /// The brokers that have not responded, each with the cause.
    silent: Vec<(i32, String)>,
}

impl BrokerFindings {
    /// Asks all brokers at once.
    pub(crate) async fn read(cluster: &Cluster) -> BrokerFindings {
        let mut requests = JoinSet::new();
        // A broker asks others before it responds, which would hold up later requests on the same connection.
        let own = cluster.sibling();
        for &id in cluster.metadata().brokers.keys() {
            let own = own.clone();
            requests.spawn(async move { (id, timeout(RESPONSE_TIMEOUT, broker_health(&own, id)).await) });
        }
        let mut responses = requests.join_all().await;
        responses.sort_by_key(|(id, _)| *id);
        let mut all = BrokerFindings::default();
        for (id, response) in responses {
            match response {
                Ok(Ok(Some(list))) => all.list.merge(list),
                Ok(Ok(None)) => drop(all.without_list.insert(id)),
                Ok(Err(error)) => all.silent.push((id, error.to_string())),
                Err(_) => all.silent.push((id, "no response in time".to_owned())),
            }
        }
        all
    }

    /// Adds the findings to a report.
    pub(crate) fn show(&self, report: &mut Report) {
        if !self.without_list.is_empty() {
            report.fact("problems_not_reported_by", json!(self.without_list));
        }
        if self.without_list.is_empty() || self.list.all().next().is_some() {
            show_list(&self.list, report);
        }
    }

    /// Fails if a problem of this area counts, or if something was not seen.
    pub(crate) fn check(self, area: ProblemArea, mut unseen: Unseen) -> Result<(), Failure> {
        for (id, cause) in self.silent {
            unseen.add(format!("broker {id}"), cause);
        }
        let failing = self
            .list
            .problems
            .iter()
            .filter(|finding| finding.fails_area(area));
        let names = BTreeSet::from_iter(failing.map(|finding| finding.name.as_str()));
        if names.is_empty() {
            return unseen.check();
        }
        unseen.check_after(Err(Failure::Message(format!(
            "problems: {}",
            Vec::from_iter(names).join(", ")
        ))))
    }
}

/// Adds the table of problems, and those of silenced problems and of notes if there are any.
pub(crate) fn show_list(list: &HealthList, report: &mut Report) {
    report.table("problems", table_of(&list.problems));
    if !list.silenced.is_empty() {
        let mut table = Table::new(&["problem", "subject", "silenced_until", "description"]);
        for finding in &list.silenced {
            table.row([
                json!(finding.name),
                json!(finding.subject),
                json!(finding.silenced_until_ms.map(iso)),
                json!(description(finding)),
            ]);
        }
        report.table("silenced", table);
    }
    if !list.notes.is_empty() {
        report.table("notes", table_of(&list.notes));
    }
}

/// The worst come first.
fn table_of(findings: &[Finding]) -> Table {
    let mut sorted = Vec::from_iter(findings);
    sorted.sort_by_key(|finding| finding.severity);
    let mut table = Table::new(&["problem", "severity", "subject", "nodes", "description", "advice"]);
    for finding in sorted {
        table.row([
            json!(finding.name),
            json!(finding.severity),
            json!(finding.subject),
            json!(finding.nodes),
            json!(description(finding)),
            json!(finding.advice),
        ]);
    }
    table
}

/// With the latest record of a loss.
fn description(finding: &Finding) -> String {
    let latest = finding.loss.as_ref().map(|loss| &loss["latest"]);
    match latest.and_then(|latest| Some((latest["topic"].as_str()?, latest))) {
        Some((topic, latest)) => format!(
            "{} The latest is {topic}-{} at offset {}.",
            finding.description, latest["partition"], latest["offset"]
        ),
        None => finding.description.clone(),
    }
}
