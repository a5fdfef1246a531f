//! ShareFetch (key 78): a member of a share group gets records, and may acknowledge earlier ones.
//!
//! The steps of a request, in order. [`Handler::fetch`] updates the member's session and has the logs opened.
//! `apply_request_acknowledgements` applies its acknowledgements, and waits until they are stored. `read` gets
//! records for the member, and `respond_or_wait` responds or waits for some. Between steps, the request is a [`ShareFetch`].

mod read;

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::ids::TopicId;
use klamm_protocol::messages::share_fetch::{
    AcquiredRecords, LeaderIdAndEpoch, PartitionData, ShareFetchRequest, ShareFetchResponse,
    ShareFetchableTopicResponse,
};
use klamm_protocol::{ErrorCode, Records};
use klamm_security::quota::QuotaKey;
use klamm_storage::LogKey;
use read::{EmptyRounds, PartitionRead};

use super::{Handler, PartitionAcknowledgements, into_validated, member_of};
use crate::api::leader_hints::node_endpoints;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::base::work_budget::BackgroundTask;
use crate::replica::OPEN_TIMEOUT_MS;
use crate::share::{AcquiredRange, MemberKey, SessionStep, ShareKey};

/// With this mode, a member gets no more records than it asks for (KIP-1206).
const RECORD_LIMIT: i8 = 1;

/// The state of a waiting ShareFetch.
#[derive(Debug)]
pub(crate) enum ShareFetch {
    /// Its logs are being opened.
    Opening(ShareFetchCall),
    /// Its acknowledgements are being stored.
    Storing(ShareFetchCall),
    /// There are no records for it yet, or it waits for its turn to read.
    Short(ShareFetchCall),
    /// There are too many sessions. The error is sent at the end of the wait, since the client would retry at once.
    Refused(ErrorCode),
    /// A job looks up the offsets at which the group starts in these partitions.
    LookingUp(ShareFetchCall, Vec<LogKey>),
    /// A job reads what is not in memory, for the parts at these indexes.
    Reading(ShareFetchCall, Vec<PartitionRead>, Vec<usize>),
    /// A job looks up aborted transactions, for the parts at these indexes.
    FindingAborted(ShareFetchCall, Vec<PartitionRead>, Vec<usize>),
    /// A job finds the offsets that compaction has removed from batches.
    FindingGaps(ShareFetchCall, Vec<PartitionRead>),
}

/// The request, and the response so far.
#[derive(Debug)]
pub(crate) struct ShareFetchCall {
    member: MemberKey,
    step: SessionStep,
    acknowledgements: Vec<PartitionAcknowledgements>,
    /// The partitions to read, in this order.
    partitions: Vec<LogKey>,
    responses: BTreeMap<LogKey, PartitionResponse>,
    deadline_ms: u64,
    max_bytes: usize,
    records_max: i64,
    is_strict: bool,
    batch_size: i64,
    held_ms: u64,
    empty_rounds: EmptyRounds,
}

impl ShareFetchCall {
    /// The key of the window that the member's group has in this partition.
    fn share_key(&self, log: LogKey) -> ShareKey {
        let (group, _) = &self.member;
        (log, group.clone())
    }
}

/// The response for one partition.
#[derive(Debug, Default)]
struct PartitionResponse {
    error: ErrorCode,
    /// The result of the acknowledgements, if the request has any.
    acknowledged: Option<ErrorCode>,
    records: Records,
    acquired: Vec<AcquiredRange>,
}

impl Handler<'_> {
    /// Handles a ShareFetch.
    pub(crate) fn fetch(mut self, request: ShareFetchRequest) -> NextAction<ShareFetch> {
        let epoch = request.share_session_epoch;
        let partitions = || request.topics.iter().flat_map(|topic| &topic.partitions);
        let acknowledges = partitions().any(|partition| !partition.acknowledgement_batches.is_empty());
        let wants_records = request.max_wait_ms != 0
            || request.min_bytes != 0
            || request.max_bytes != 0
            || request.max_records != 0;
        if (epoch == 0 && acknowledges) || (request.is_renew_ack && wants_records) {
            return refuse(ErrorCode::INVALID_REQUEST);
        }
        let member = match member_of(request.group_id.clone(), request.member_id.clone()) {
            Ok(member) => member,
            Err(code) => return refuse(code),
        };
        let now_ms = self.cx.now.elapsed_ms;
        let max_wait_ms = u64::try_from(request.max_wait_ms).unwrap_or(0);
        let deadline_ms = now_ms.saturating_add(max_wait_ms);
        let step = match self.follow_session(&member, &request) {
            Ok(step) => step,
            Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED) => {
                let code = ErrorCode::SHARE_SESSION_LIMIT_REACHED;
                self.shares.wait(self.cx, self.caller.id, Vec::new(), deadline_ms);
                return NextAction::Wait(ShareFetch::Refused(code));
            }
            Err(code) => return refuse(code),
        };
        let quotas = self.cx.quotas_of(self.caller);
        let held_ms = quotas.wait_ms(QuotaKey::Consumer);
        let max_bytes = usize::try_from(request.max_bytes).unwrap_or(0);
        let max_bytes = max_bytes.min(quotas.portion(QuotaKey::Consumer).max(1));
        let reads = step != SessionStep::Last && wants_records && held_ms == 0;
        let call = ShareFetchCall {
            acknowledgements: acknowledgements(&request),
            partitions: match reads {
                true => self.shares.sessions.rotate_partitions(&member),
                false => Vec::new(),
            },
            responses: BTreeMap::new(),
            member,
            step,
            deadline_ms,
            max_bytes: max_bytes.min(self.cx.config.fetch_max_bytes),
            records_max: i64::from(request.max_records),
            is_strict: request.share_acquire_mode == RECORD_LIMIT,
            batch_size: i64::from(request.batch_size),
            held_ms,
            empty_rounds: EmptyRounds::default(),
        };
        let keys = call.partitions.iter().copied();
        let keys: BTreeSet<LogKey> = keys
            .chain(
                call.acknowledgements
                    .iter()
                    .map(|acknowledgements| acknowledgements.key),
            )
            .collect();
        let waiter = Waiter::Request(self.caller.id);
        let timeout_ms = max_wait_ms.max(OPEN_TIMEOUT_MS);
        let keys = keys.into_iter().collect::<Vec<_>>();
        if self.replicas.wait_until_open(self.cx, waiter, keys, timeout_ms) {
            return NextAction::Wait(ShareFetch::Opening(call));
        }
        self.apply_request_acknowledgements(call)
    }

    fn follow_session(
        &mut self,
        member: &MemberKey,
        request: &ShareFetchRequest,
    ) -> Result<SessionStep, ErrorCode> {
        let sessions = &mut self.shares.sessions;
        let most = self.cx.config.group.share.max_sessions;
        let connection = self.caller.id.connection;
        let step = sessions.step(member, request.share_session_epoch, connection, most)?;
        if step != SessionStep::Last {
            let key = |topic_id, partition| LogKey {
                topic_id: TopicId(topic_id),
                partition,
            };
            let added = request.topics.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(move |partition| key(topic.topic_id, partition.partition_index))
            });
            let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(move |partition| key(topic.topic_id, *partition))
            });
            let exist = || self.cx.image.partition_count();
            sessions.update(member, added, forgotten, exist)?;
        }
        Ok(step)
    }

    /// Continues the request after a wait.
    pub(crate) fn resume_fetch(mut self, fetch: ShareFetch) -> NextAction<ShareFetch> {
        match fetch {
            ShareFetch::Opening(call) => self.apply_request_acknowledgements(call),
            ShareFetch::Storing(call) => self.stored(call),
            ShareFetch::Short(call) => self.read(call),
            ShareFetch::Refused(error_code) => NextAction::respond(ShareFetchResponse {
                error_code,
                error_message: Some(NO_SESSION_MESSAGE.into()),
                ..ShareFetchResponse::default()
            }),
            ShareFetch::LookingUp(..)
            | ShareFetch::Reading(..)
            | ShareFetch::FindingAborted(..)
            | ShareFetch::FindingGaps(..) => NextAction::Wait(fetch),
        }
    }

    /// Applies the member's acknowledgements.
    fn apply_request_acknowledgements(mut self, mut call: ShareFetchCall) -> NextAction<ShareFetch> {
        for acknowledgements in std::mem::take(&mut call.acknowledgements) {
            let key = acknowledgements.key;
            let code = self
                .apply_acknowledgements(&call.member, acknowledgements)
                .err()
                .unwrap_or(ErrorCode::NONE);
            call.responses.entry(key).or_default().acknowledged = Some(code);
        }
        if call.step == SessionStep::Last {
            self.shares.end_session(self.cx, &call.member);
        }
        if self.shares.wait_until_stored(self.caller.id) {
            return NextAction::Wait(ShareFetch::Storing(call));
        }
        self.stored(call)
    }

    fn stored(mut self, mut call: ShareFetchCall) -> NextAction<ShareFetch> {
        for (key, code) in self.shares.take_stored(self.caller.id) {
            call.responses.entry(key).or_default().acknowledged = Some(code);
        }
        if !call.partitions.is_empty() && !self.cx.budget.has_capacity(BackgroundTask::Shares) {
            self.shares.read_again(self.caller.id);
            return NextAction::Wait(ShareFetch::Short(call));
        }
        self.read(call)
    }

    /// Responds, or waits if there are no records and time is left.
    fn respond_or_wait(&mut self, mut call: ShareFetchCall) -> NextAction<ShareFetch> {
        let has_changes =
            |response: &PartitionResponse| !response.error.is_none() || !response.acquired.is_empty();
        if call.partitions.is_empty()
            || self.cx.now.elapsed_ms >= call.deadline_ms
            || call.responses.values().any(has_changes)
        {
            return self.write_response(call);
        }
        call.empty_rounds = EmptyRounds::default();
        let partitions = call.partitions.clone();
        partitions.iter().for_each(|key| self.replicas.watch(*key));
        self.shares
            .wait(self.cx, self.caller.id, partitions, call.deadline_ms);
        NextAction::Wait(ShareFetch::Short(call))
    }

    /// Writes the response. The first one of a session lists every partition, later ones only those with changes.
    fn write_response(&mut self, mut call: ShareFetchCall) -> NextAction<ShareFetch> {
        if call.step == SessionStep::First {
            for key in &call.partitions {
                call.responses.entry(*key).or_default();
            }
        }
        let bytes: usize = call.responses.values().map(|reply| reply.records.len()).sum();
        let held_ms = match call.held_ms {
            0 => self
                .cx
                .quotas_of(self.caller)
                .charge(QuotaKey::Consumer, bytes as f64),
            held_ms => held_ms,
        };
        let rules = self.shares.rules(self.cx, &call.member.0);
        let mut response = ShareFetchResponse {
            throttle_time_ms: i32::try_from(held_ms).unwrap_or(i32::MAX),
            acquisition_lock_timeout_ms: i32::try_from(rules.lock_ms).unwrap_or(i32::MAX),
            ..ShareFetchResponse::default()
        };
        for (key, reply) in call.responses {
            let data = self.describe(key, reply);
            match response.responses.last_mut() {
                Some(topic) if topic.topic_id == key.topic_id.0 => topic.partitions.push(data),
                _ => response.responses.push(ShareFetchableTopicResponse {
                    topic_id: key.topic_id.0,
                    partitions: vec![data],
                }),
            }
        }
        response.node_endpoints = node_endpoints!(
            share_fetch,
            self.cx,
            self.caller,
            response.partitions,
            error_code | acknowledge_error_code
        );
        NextAction::respond(response)
    }

    fn describe(&self, key: LogKey, response: PartitionResponse) -> PartitionData {
        let acknowledged = response.acknowledged.unwrap_or(ErrorCode::NONE);
        let acquired = response.acquired.iter().map(|one| AcquiredRecords {
            first_offset: one.first,
            last_offset: one.last,
            delivery_count: one.deliveries,
        });
        let mut data = PartitionData {
            partition_index: key.partition,
            error_code: response.error,
            acknowledge_error_code: acknowledged,
            records: Some(response.records),
            acquired_records: acquired.collect(),
            ..PartitionData::default()
        };
        if [response.error, acknowledged].contains(&ErrorCode::NOT_LEADER_OR_FOLLOWER)
            && let Some((leader, leader_epoch)) = self.cx.leader_of(key.topic_id, key.partition)
        {
            data.current_leader = LeaderIdAndEpoch {
                leader_id: leader.0,
                leader_epoch,
            };
        }
        data
    }
}

const NO_SESSION_MESSAGE: &str = "The broker has too many share sessions (group.share.max.share.sessions), or no memory for \
                                  their partitions (klamm.memory.bytes).";

fn refuse(error_code: ErrorCode) -> NextAction<ShareFetch> {
    NextAction::respond(ShareFetchResponse {
        error_code,
        ..ShareFetchResponse::default()
    })
}

/// The acknowledgements in a request, by partition.
fn acknowledgements(request: &ShareFetchRequest) -> Vec<PartitionAcknowledgements> {
    let mut all = Vec::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let batches = partition.acknowledgement_batches.iter();
            if batches.len() == 0 {
                continue;
            }
            let batches = batches.map(|batch| {
                (
                    batch.first_offset,
                    batch.last_offset,
                    &batch.acknowledge_types[..],
                )
            });
            all.push(PartitionAcknowledgements {
                key: LogKey {
                    topic_id: TopicId(topic.topic_id),
                    partition: partition.partition_index,
                },
                into_validated: into_validated(batches, request.is_renew_ack),
            });
        }
    }
    all
}
