//! The metrics and problems of a standby's link and of `klamm mirror`, from their reports in a topic. A cluster without
//! a link or a mirror reads nothing.

use klamm_monitoring::health::{Findings, Problem};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use klamm_consensus::standby::{is_standby, link};
use klamm_consensus::{ConfigResource, MIRROR_SOURCE, MetadataImage};
use klamm_mirror_decisions::{CUT_SECONDS_MAX, MirrorProgress};
use klamm_mirror_shell::ProgressReader;
use klamm_mirror_shell::copy::progress::LINK_REPORT;
use klamm_support::clock::unix_ms;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::accounts::{PartKind, TaskAccount};
use super::lag::remote::OtherBrokers;

/// How long a request waits for new reports. After that it shows the older ones.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The accepted time since the last contact.
const CONTACT_SECONDS_MAX: f64 = 30.0;

/// Reads the reports. Clones share what was read.
#[derive(Clone, Default)]
pub(crate) struct MirrorReports(Arc<Mutex<ProgressReader>>);

/// The state of a cluster's link and mirrors.
#[derive(Clone, Debug, Default)]
pub(crate) struct MirrorStatus {
    now_ms: i64,
    is_standby: bool,
    has_link: bool,
    /// Whether this broker's connectors and tables wait for the confirmation that its cluster is the primary.
    pub is_unconfirmed: bool,
    /// Whether they run without that confirmation, as the wait has timed out.
    pub is_assumed: bool,
    /// Says which topics the standby lacks while it copies them again.
    copied_again: Option<String>,
    link: Option<MirrorProgress>,
    /// The reports of `klamm mirror` about the clusters of which there still are mirrors.
    mirrors: Vec<MirrorProgress>,
    /// The account of the link and of each of these, under the id of its source.
    pub accounts: Vec<TaskAccount>,
}

/// The ids of the clusters that topics mirror.
fn mirrored_clusters(image: &MetadataImage) -> BTreeSet<&str> {
    let topics = (image.configured()).filter(|(resource, _)| matches!(resource, ConfigResource::Topic(_)));
    let sources = topics.filter_map(|(_, configs)| configs.get(MIRROR_SOURCE)?.rsplit_once('/'));
    sources.map(|(cluster, _)| cluster).collect()
}

/// The topics that mirror the cluster with this id.
pub(crate) fn mirrors_of<'a>(image: &'a MetadataImage, cluster: &str) -> Vec<&'a str> {
    let topics = image
        .configured()
        .filter_map(|(resource, configs)| match resource {
            ConfigResource::Topic(name) => Some((&**name, configs)),
            _ => None,
        });
    let is_copy = |source: &str| source.rsplit_once('/').is_some_and(|(id, _)| id == cluster);
    let copies =
        topics.filter(|(_, configs)| configs.get(MIRROR_SOURCE).is_some_and(|source| is_copy(source)));
    copies.map(|(name, _)| name).collect()
}

impl MirrorReports {
    /// Without `with_names`, the status has no names of topics, groups and users.
    pub(crate) async fn status(
        &self,
        image: &MetadataImage,
        brokers: &OtherBrokers,
        with_names: bool,
    ) -> MirrorStatus {
        let mut status = MirrorStatus {
            now_ms: unix_ms(),
            is_standby: is_standby(image),
            has_link: link(image).is_some(),
            ..MirrorStatus::default()
        };
        let mut sources = mirrored_clusters(image);
        if sources.is_empty() && !status.has_link {
            return status;
        }
        let mut reader = self.0.lock().await;
        if let Some(cluster) = brokers.cluster().await {
            let _ = tokio::time::timeout(READ_TIMEOUT, reader.read(&cluster)).await;
        }
        status.link = reader.of_link().filter(|_| status.has_link).cloned();
        status.copied_again = (status.link.as_ref().and_then(MirrorProgress::copied_again)).map(|line| {
            let without_names = line.split_once(':').filter(|_| !with_names);
            without_names.map_or(line, |(sentence, _)| sentence).to_owned()
        });
        sources.retain(|source| status.link.as_ref().is_none_or(|link| link.source_id != *source));
        status.mirrors = sources
            .iter()
            .filter_map(|source| reader.of_mirror(source).cloned())
            .collect();
        let link = status.link.iter().map(|report| (LINK_REPORT, report));
        let mirrors = status.mirrors.iter().map(|report| (&*report.source_id, report));
        for (name, report) in link.chain(mirrors) {
            let records = reader.account(name).cloned().unwrap_or_default();
            let account = TaskAccount::whole(PartKind::Mirror, report.source_id.clone(), records);
            status.accounts.push(account);
        }
        for report in (status.link.iter_mut().chain(&mut status.mirrors)).filter(|_| !with_names) {
            report.problems.fill("its log says what is wrong".to_owned());
            report.topics.clear();
            report.warnings.clear();
        }
        status
    }
}

impl MirrorStatus {
    fn following(&self) -> impl Iterator<Item = &MirrorProgress> {
        self.link
            .iter()
            .chain(&self.mirrors)
            .filter(|report| report.follows())
    }

    fn longest(&self, seconds: fn(&MirrorProgress, i64) -> f64) -> f64 {
        self.following()
            .map(|report| seconds(report, self.now_ms))
            .fold(0.0, f64::max)
    }

    fn cut_seconds(&self) -> Option<f64> {
        self.link.as_ref()?.cut_seconds(self.now_ms)
    }

    fn is_announcing(&self) -> bool {
        (self.link.as_ref()).is_some_and(|link| link.phase.as_deref() == Some("announcing"))
    }

    /// The metrics, each with its name and description.
    pub(crate) fn gauges(&self) -> [(&'static str, &'static str, f64); 9] {
        let sum = |of: fn(&MirrorProgress) -> i64| self.following().map(of).sum::<i64>() as f64;
        [
            (
                "klamm_mirror_lag_records",
                "Offsets that the mirrors of a standby or of klamm mirror lacked at the last contact.",
                sum(|report| report.lag_records),
            ),
            (
                "klamm_mirror_lag_seconds",
                "The time since the mirrors last had all records of their source.",
                self.longest(MirrorProgress::lag_seconds),
            ),
            (
                "klamm_mirror_contact_seconds",
                "The time since the source of the mirrors has last responded.",
                self.longest(MirrorProgress::contact_seconds),
            ),
            (
                "klamm_mirror_problems",
                "Problems that keep mirrors from being copied.",
                sum(|report| report.problems.len() as i64),
            ),
            (
                "klamm_standby",
                "1 if the cluster is a standby.",
                f64::from(self.is_standby),
            ),
            (
                "klamm_standby_cut_age_seconds",
                "The age of the standby's recovery point, its last complete cut: a failover loses what came after it. -1 without one.",
                self.cut_seconds().unwrap_or(-1.0),
            ),
            (
                "klamm_standby_failover_unannounced",
                "1 after a failover, until the old primary is read-only.",
                f64::from(self.is_announcing()),
            ),
            (
                "klamm_standby_primary_unconfirmed",
                "1 until a primary that has started is confirmed in that role.",
                f64::from(self.is_unconfirmed || self.is_assumed),
            ),
            (
                "klamm_standby_topics_incomplete",
                "1 while the standby lacks topics that it copies again.",
                f64::from(self.copied_again.is_some()),
            ),
        ]
    }

    pub(crate) fn problems(&self, found: &mut Findings) {
        let is_drill = self.link.as_ref().is_some_and(MirrorProgress::is_drill);
        for progress in self.following() {
            let (contact, lag) = (
                progress.contact_seconds(self.now_ms),
                progress.lag_seconds(self.now_ms),
            );
            let what = match progress.problems.first() {
                _ if progress.report_seconds(self.now_ms) > CONTACT_SECONDS_MAX => {
                    "nothing copies them".to_owned()
                }
                Some(problem) => problem.clone(),
                // The age of the cut reports a drill.
                None if progress.is_drill() => continue,
                None if contact > CONTACT_SECONDS_MAX => "that cluster does not respond".to_owned(),
                None if lag * 1_000.0 > Problem::MirrorBehind.limit_ms() as f64 => {
                    format!("they lack {} records", progress.lag_records)
                }
                None => continue,
            };
            let advice = match progress.phase {
                Some(_) => "`klamm standby` lists the problems of the link.",
                None => {
                    "Run `klamm mirror`, which prints its problems. `klamm mirror --switch` ends the mirrors."
                }
            };
            let source = &progress.source_id;
            let what = format!("The mirrors of cluster {source} are {lag:.0} seconds behind: {what}.");
            found
                .add_about(Problem::MirrorBehind, source, what)
                .advise(advice);
        }
        if self.is_standby && self.cut_seconds().is_none_or(|seconds| seconds > CUT_SECONDS_MAX) {
            let what = match self.cut_seconds() {
                Some(seconds) => {
                    format!(
                        "The recovery point of this standby, its last complete cut, is {seconds:.0} seconds old."
                    )
                }
                None => "This standby has no complete cut, so no consistent failover is possible.".to_owned(),
            };
            let finding = found.add(Problem::StandbyCutOld, what);
            if is_drill {
                finding.advise("A drill runs, so nothing is copied. `klamm standby drill end` ends it.");
            }
        }
        if let Some(line) = &self.copied_again {
            found.add(
                Problem::StandbyTopicsIncomplete,
                format!("This standby lacks records: {line}."),
            );
        }
        if self.is_announcing() {
            found.add(
                Problem::FailoverUnannounced,
                "The old primary does not know of the failover, and takes records if it runs.".to_owned(),
            );
        }
        if self.is_unconfirmed || self.is_assumed {
            let what = match self.is_assumed {
                true => {
                    "Connectors and tables run, although the standby has not confirmed this primary. If it has taken over, sinks overwrite its newer rows."
                }
                false => {
                    "Connectors and tables wait, as the standby may have taken over while this primary was away."
                }
            };
            found.add(Problem::PrimaryUnconfirmed, what.to_owned());
        }
    }

    /// The link, for the console; null without one.
    pub(crate) fn json(&self) -> Value {
        let report = self.link.clone().unwrap_or_default();
        let follows = self.link.as_ref().filter(|link| link.follows());
        json!(self.has_link.then(|| json!({
            "role": if self.is_standby { "standby" } else { "primary" },
            "phase": report.phase,
            "other_cluster": report.source_id,
            "lag_records": follows.filter(|link| !link.is_drill()).map(|link| link.lag_records),
            "lag_seconds": follows.map(|link| link.lag_seconds(self.now_ms)),
            "last_contact_seconds": follows.map(|link| link.contact_seconds(self.now_ms)),
            "cut_age_seconds": self.cut_seconds(),
            "topics": follows.map_or(&[][..], |link| &link.topics),
            "problems": report.problems,
            "warnings": report.warnings,
        })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(status: &MirrorStatus) -> Vec<String> {
        let mut found = Findings::default();
        status.problems(&mut found);
        found.0.into_iter().map(|finding| finding.name).collect()
    }

    #[test]
    fn a_link_that_has_stopped_reporting_falls_behind() {
        let mut status = MirrorStatus {
            now_ms: 1_000,
            is_standby: true,
            has_link: true,
            link: Some(MirrorProgress {
                phase: Some("following".to_owned()),
                cut_ms: Some(0),
                ..MirrorProgress::default()
            }),
            ..MirrorStatus::default()
        };
        assert_eq!(problems(&status), [""; 0]);
        status.now_ms = 61_000;
        assert_eq!(problems(&status), ["KlammMirrorBehind", "KlammStandbyCutOld"]);
        status.is_standby = false;
        status.link.as_mut().unwrap().phase = Some("announcing".to_owned());
        assert_eq!(problems(&status), ["KlammFailoverUnannounced"]);
        status.link = None;
        status.is_unconfirmed = true;
        assert_eq!(problems(&status), ["KlammPrimaryUnconfirmed"]);
        status.is_unconfirmed = false;
        status.is_assumed = true;
        assert_eq!(problems(&status), ["KlammPrimaryUnconfirmed"]);
        status.is_assumed = false;
        status.copied_again = Some(String::new());
        assert_eq!(problems(&status), ["KlammStandbyTopicsIncomplete"]);
    }
}
