//! Takes cuts for the link of a standby cluster: the steps of a backup, without uploads and without a manifest.
//!
//! The broker that the link asks takes the others through *prepare*, *hold* and *release*. So producers wait for one round
//! trip inside this cluster, however far the standby is. Nothing is written to the metadata. Instead, every broker that is
//! not fenced takes part, and the cut fails if one of them has no session, or newer metadata than the one that was asked.
//! It also fails without a partition, unless the request names that one as optional, in [`BackupRequest::lost`].

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use klamm_client::connection::ConnectionError;
use klamm_consensus::standby::is_standby;
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::messages::backup::{
    BackupRequest, BackupResponse, CUT_HOLD, CUT_PREPARE, CUT_RELEASE, LostPartition,
};
use klamm_protocol::standby::{CutReport, CutReportPartition, CutReportTopic, decode_report, encode_report};
use klamm_storage::LogKey;

use super::uploads::named;
use crate::base::limits::BACKUP_HOLD_MS;
use crate::context::{Context, CutHolder};
use crate::metadata::brokers::peer;
use crate::metadata::cluster::has_session;
use crate::metadata::internal_topics::is_internal;
use crate::peers::{CallPurpose, Channel, PeerRequest, PeerResponse};
use crate::replica::{Replicas, is_local_topic};

/// How long a broker may take to respond, and how long a cut waits for its link.
const TIMEOUT_MS: u64 = 5_000;

/// The most cuts at a time.
const CUTS_MAX: usize = 8;

/// The report of a step, or its error code and the reason.
pub(super) type StepResult = Result<Bytes, (ErrorCode, String)>;

fn failed(reason: impl Into<String>) -> (ErrorCode, String) {
    (ErrorCode::KAFKA_STORAGE_ERROR, reason.into())
}

/// The cuts in progress, by the numbers that their links have chosen.
#[derive(Default)]
pub(crate) struct LinkCuts {
    /// Those that this broker was asked for.
    attempts: BTreeMap<i64, CutAttempt>,
    /// Those for which it holds its high watermarks, each with its deadline.
    held: BTreeMap<i64, (u64, CutReport)>,
}

struct CutAttempt {
    deadline_ms: u64,
    step: i8,
    /// The partitions that the cut may lack.
    optional: Vec<LostPartition>,
    brokers: BTreeSet<BrokerId>,
    /// The brokers that have not done the step.
    missing: BTreeSet<BrokerId>,
    cut_ms: i64,
    reports: Vec<CutReport>,
    /// The first failure. After a hold, the brokers are released all the same.
    failure: Option<String>,
    result: Option<StepResult>,
}

impl CutAttempt {
    fn record(&mut self, from: BrokerId, result: Result<Bytes, String>) {
        self.missing.remove(&from);
        let report = result.and_then(|bytes| match self.step {
            CUT_RELEASE => {
                (decode_report(bytes).map(Some)).ok_or_else(|| "its report cannot be read".to_owned())
            }
            _ => Ok(None),
        });
        match report {
            Ok(report) => self.reports.extend(report),
            Err(reason) => _ = self.failure.get_or_insert(format!("broker {from}: {reason}")),
        }
    }
}

impl LinkCuts {
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        let held = self.held.values().map(|(deadline_ms, _)| *deadline_ms);
        let attempts = self.attempts.values().map(|attempt| attempt.deadline_ms);
        held.chain(attempts).min()
    }

    /// Drops the cuts whose next step is overdue.
    pub(crate) fn expire(&mut self, cx: &mut Context, replicas: &mut Replicas) {
        let now_ms = cx.now.elapsed_ms;
        self.attempts.retain(|_, attempt| attempt.deadline_ms > now_ms);
        self.held.retain(|_, (deadline_ms, _)| *deadline_ms > now_ms);
        if self.held.is_empty() {
            replicas.release_watermarks(cx, CutHolder::Link);
        }
    }

    /// Handles a link's request for a cut. The link repeats it until the cut is taken.
    pub(super) fn take(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        request: &BackupRequest,
    ) -> StepResult {
        let number = request.number;
        if !self.attempts.contains_key(&number) {
            if self.attempts.len() >= CUTS_MAX {
                return Err(failed("too many cuts are being taken"));
            }
            let attempt = CutAttempt {
                deadline_ms: cx.now.elapsed_ms + TIMEOUT_MS,
                step: CUT_PREPARE,
                optional: request.lost.clone(),
                brokers: unfenced(cx),
                missing: BTreeSet::new(),
                cut_ms: 0,
                reports: Vec::new(),
                failure: None,
                result: None,
            };
            let attempt = self.send_step(cx, replicas, number, attempt);
            self.advance(cx, replicas, number, attempt);
        }
        let result = (self.attempts.get_mut(&number)).and_then(|attempt| attempt.result.take());
        if result.is_some() {
            self.attempts.remove(&number);
        }
        result.unwrap_or_else(|| {
            Err((
                ErrorCode::REQUEST_TIMED_OUT,
                "a broker does not respond".to_owned(),
            ))
        })
    }

    /// Handles a broker's response to a step.
    pub(crate) fn on_reply(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        (number, step): (i64, i8),
        (from, response): (BrokerId, Result<PeerResponse, ConnectionError>),
    ) {
        let Some(mut attempt) = self.attempts.remove(&number) else {
            return;
        };
        if attempt.step == step && attempt.missing.contains(&from) {
            let result = match response {
                Ok(PeerResponse::Backup(BackupResponse {
                    error_code: ErrorCode::NONE,
                    report,
                    ..
                })) => Ok(report),
                Ok(PeerResponse::Backup(refusal)) => {
                    Err(refusal.error_message.unwrap_or_default().to_string())
                }
                Ok(_) => Err("it has responded to another request".to_owned()),
                Err(error) => Err(error.to_string()),
            };
            attempt.record(from, result);
        }
        self.advance(cx, replicas, number, attempt);
    }

    fn advance(&mut self, cx: &mut Context, replicas: &mut Replicas, number: i64, mut attempt: CutAttempt) {
        while attempt.missing.is_empty() && attempt.result.is_none() {
            attempt.step = match (attempt.step, &attempt.failure) {
                (CUT_PREPARE, None) => {
                    attempt.cut_ms = cx.now.unix_ms;
                    CUT_HOLD
                }
                (CUT_HOLD, _) => CUT_RELEASE,
                (_, failure) => {
                    let whole = failure.clone().map_or_else(|| join(cx, &attempt), Err);
                    attempt.result = Some(whole.map(|cut| encode_report(&cut)).map_err(failed));
                    break;
                }
            };
            attempt = self.send_step(cx, replicas, number, attempt);
        }
        self.attempts.insert(number, attempt);
    }

    fn send_step(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        number: i64,
        mut attempt: CutAttempt,
    ) -> CutAttempt {
        let step = attempt.step;
        let lost = attempt.optional.clone();
        let request = BackupRequest { step, number, lost };
        attempt.missing = attempt.brokers.clone();
        for id in attempt.brokers.clone() {
            if id == cx.broker() {
                let result = self.respond(cx, replicas, &request);
                attempt.record(id, result.map_err(|(_, reason)| reason));
            } else if let Some(to) = peer(cx, id) {
                let (request, purpose) = (
                    PeerRequest::Backup(request.clone()),
                    CallPurpose::Cut(number, step),
                );
                cx.send((to, Channel::Backup), TIMEOUT_MS, request, purpose);
            } else {
                attempt.record(id, Err("it has no address".to_owned()));
            }
        }
        attempt
    }

    /// Does a step for the broker that takes the cut.
    pub(super) fn respond(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        request: &BackupRequest,
    ) -> StepResult {
        let BackupRequest { step, number, .. } = *request;
        if step == CUT_RELEASE {
            let held = self.held.remove(&number);
            self.expire(cx, replicas);
            let (_, report) = held.ok_or_else(|| failed("it has waited too long for the next step"))?;
            return Ok(encode_report(&report));
        }
        let report = own_report(cx, replicas, &log_keys(&request.lost)).map_err(failed)?;
        if step == CUT_HOLD {
            if self.held.len() >= CUTS_MAX {
                return Err(failed("too many cuts are being taken"));
            }
            Replicas::hold_watermarks(cx, CutHolder::Link);
            self.held
                .insert(number, (cx.now.elapsed_ms + BACKUP_HOLD_MS, report));
        }
        Ok(Bytes::new())
    }
}

fn unfenced(cx: &Context) -> BTreeSet<BrokerId> {
    let brokers = cx.image.brokers().filter(|broker| !broker.fenced);
    brokers.map(|broker| broker.id).chain([cx.broker()]).collect()
}

fn log_keys(partitions: &[LostPartition]) -> BTreeSet<LogKey> {
    let keys = partitions.iter().map(|one| LogKey {
        topic_id: TopicId(one.topic_id),
        partition: one.partition,
    });
    keys.collect()
}

/// The offsets of the partitions that this broker leads.
fn own_report(
    cx: &Context,
    replicas: &mut Replicas,
    optional: &BTreeSet<LogKey>,
) -> Result<CutReport, String> {
    if !has_session(cx) {
        return Err("it has no session with the controller".to_owned());
    }
    let (cuts, unready) = replicas.cut(cx);
    if let Some(key) = unready.iter().find(|key| !optional.contains(key)) {
        return Err(named(cx, *key, "it is not available"));
    }
    let (mut is_final, mut topics) = (is_standby(&cx.image), Vec::new());
    for of_topic in cuts.chunk_by(|(one, _), (other, _)| one.topic_id == other.topic_id) {
        let topic = (cx.image.topic(of_topic[0].0.topic_id)).expect("a cut has the topics of the image");
        if is_final && (is_internal(&topic.name) || !is_local_topic(cx, &topic.name)) {
            is_final = of_topic.iter().all(|(key, _)| replicas.is_drained(key));
        }
        let partitions = of_topic.iter().map(|(key, (leader_epoch, cut))| {
            let (start, stable, end) = cut.map_or((0, 0, 0), |cut| (cut.start, cut.stable, cut.end));
            CutReportPartition {
                partition: key.partition,
                leader_epoch: *leader_epoch,
                start,
                stable,
                end,
            }
        });
        topics.push(CutReportTopic {
            name: Default::default(),
            topic_id: topic.id.0,
            partitions: partitions.collect(),
        });
    }
    Ok(CutReport {
        cut_ms: cx.now.unix_ms,
        metadata_index: cx.metadata_index.cast_signed(),
        is_final,
        topics,
    })
}

/// Joins the reports of all brokers. A leader that was replaced shows by its epoch.
fn join(cx: &Context, attempt: &CutAttempt) -> Result<CutReport, String> {
    let is_ahead = |report: &CutReport| report.metadata_index > cx.metadata_index.cast_signed();
    if attempt.reports.iter().any(is_ahead) || !unfenced(cx).is_subset(&attempt.brokers) {
        return Err("the cluster's metadata has changed meanwhile".to_owned());
    }
    let mut reported = BTreeMap::new();
    for topic in attempt.reports.iter().flat_map(|report| &report.topics) {
        let topic_id = TopicId(topic.topic_id);
        let key = |one: &CutReportPartition| (topic_id, one.partition, one.leader_epoch);
        reported.extend(topic.partitions.iter().map(|one| (key(one), one)));
    }
    let optional = log_keys(&attempt.optional);
    let mut topics = Vec::new();
    for topic in cx.image.topics() {
        let topic_id = topic.id;
        let mut partitions = Vec::new();
        for (partition, state) in (0..).zip(&topic.partitions) {
            let key = LogKey { topic_id, partition };
            match reported.get(&(topic_id, partition, state.leader_epoch)) {
                Some(found) => partitions.push((*found).clone()),
                None if optional.contains(&key) => {}
                None => return Err(named(cx, key, "it has no leader, or a new one")),
            }
        }
        topics.push(CutReportTopic {
            name: topic.name.clone(),
            topic_id: topic.id.0,
            partitions,
        });
    }
    Ok(CutReport {
        cut_ms: attempt.cut_ms,
        metadata_index: -1,
        is_final: attempt.reports.iter().all(|report| report.is_final),
        topics,
    })
}
