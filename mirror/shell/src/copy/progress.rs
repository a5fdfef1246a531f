//! Publishes how far a mirror or a link is, in the topic of its notes, and reads that for status, metrics and health.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use klamm_client::{Admin, Cluster, Error};
use klamm_mirror_decisions::MirrorProgress;
use klamm_monitoring::account::RecordAccount;
use klamm_support::clock::unix_ms;
use klamm_support::sync::lock;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::reader::read_to_end;
use super::state::{MirrorState, TOPIC};

const PREFIX: &str = "progress/";

/// The name of a link's report. That of `klamm mirror` is the id of its source.
pub const LINK_REPORT: &str = "link";

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The most problems and warnings in a report.
const LINES_MAX: usize = 20;

/// The account that a copy fills in, and that its reports carry.
pub type SharedAccount = Arc<Mutex<RecordAccount>>;

#[derive(Debug, Serialize, Deserialize)]
struct Report {
    #[serde(flatten)]
    progress: MirrorProgress,
    #[serde(default)]
    account: RecordAccount,
}

/// The last report of each mirror and link of a cluster.
#[derive(Debug, Default)]
pub struct ProgressReader {
    position: i64,
    reports: BTreeMap<String, Report>,
}

impl ProgressReader {
    /// Reads what was reported since the last call.
    ///
    /// # Errors
    /// If the cluster does not respond.
    pub async fn read(&mut self, cluster: &Cluster) -> Result<(), Error> {
        let metadata = cluster.refresh(Some(&[TOPIC]), false).await?;
        if metadata
            .topics
            .get(&TOPIC)
            .is_none_or(|topic| topic.partitions.is_empty())
        {
            self.position = 0;
            return Ok(());
        }
        // The position moves with each record, as the caller may stop waiting.
        let from = self.position;
        let read = read_to_end(cluster, &(TOPIC, 0), from, |record| {
            let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
            if let Some(name) = key.strip_prefix(PREFIX)
                && let Ok(report) = serde_json::from_slice(record.value.as_deref().unwrap_or_default())
            {
                self.reports.insert(name.to_owned(), report);
            }
            self.position = record.offset + 1;
            true
        })
        .await;
        read.map(drop)
    }

    /// The report of the cluster's link.
    pub fn of_link(&self) -> Option<&MirrorProgress> {
        self.of_mirror(LINK_REPORT)
    }

    /// The report of `klamm mirror` about the cluster with this id.
    pub fn of_mirror(&self, source_id: &str) -> Option<&MirrorProgress> {
        self.reports.get(source_id).map(|report| &report.progress)
    }

    /// The account in the report of that name: [`LINK_REPORT`], or the id of a mirror's source.
    pub fn account(&self, name: &str) -> Option<&RecordAccount> {
        self.reports.get(name).map(|report| &report.account)
    }
}

/// The progress to begin with: that of an earlier process, so that a restart hides no lag and no loss.
pub async fn resumed(
    destination: &Cluster,
    name: &str,
    source_id: &str,
    account: &SharedAccount,
) -> MirrorProgress {
    let mut reader = ProgressReader::default();
    let _ = reader.read(destination).await;
    match reader.reports.remove(name) {
        Some(earlier) if earlier.progress.source_id == source_id => {
            *lock(account) = earlier.account;
            earlier.progress
        }
        _ => MirrorProgress::beginning_at(source_id, unix_ms()),
    }
}

/// Reports for ever. It runs beside the copy, which may wait long for its source.
pub async fn keep_reporting(
    destination: &Cluster,
    name: &str,
    progress: &RefCell<MirrorProgress>,
    account: &SharedAccount,
) -> Infallible {
    let state = MirrorState::silent(Admin::new(destination.sibling()));
    loop {
        let mut report = Report {
            progress: progress.borrow().clone(),
            account: lock(account).clone(),
        };
        report.progress.at_ms = unix_ms();
        shorten(&mut report.progress.problems);
        shorten(&mut report.progress.warnings);
        state
            .write(vec![(format!("{PREFIX}{name}"), Some(json!(report)))])
            .await;
        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}

/// Keeps a report small. Its last line counts the lines that are left out.
fn shorten(lines: &mut Vec<String>) {
    if lines.len() > LINES_MAX {
        let left_out = lines.split_off(LINES_MAX - 1).len();
        lines.push(format!("{left_out} more are not listed"));
    }
}
