//! Writes the response to a Fetch, with the aborted transactions among its records.

use klamm_protocol::messages::fetch::{
    self, EpochEndOffset, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch, PartitionData,
};
use klamm_protocol::{ErrorCode, Records};
use klamm_security::quota::QuotaKey;
use klamm_storage::AbortedTransaction;

use super::session::TopicRef;
use super::{Fetch, FetchCall, HINTS_SINCE, Handler, PartitionResult, refuse};
use crate::IoQueueId;
use crate::api::leader_hints::node_endpoints;
use crate::api::next::NextAction;
use crate::codec::CONVERTED_BELOW;
use crate::connection::pipeline::{PIPELINE_WANTED, set_read_offset};
use crate::job::{Job, ReadFailure};

/// The first version with the addresses of leaders.
const ENDPOINTS_SINCE: i16 = 16;

impl Handler<'_> {
    /// Responds. For a read_committed consumer, a job first looks up aborted transactions.
    pub(super) fn respond(
        &mut self,
        call: FetchCall,
        mut outcomes: Vec<PartitionResult>,
    ) -> NextAction<Fetch> {
        if self.caller.version < CONVERTED_BELOW {
            return self.convert(call, outcomes, Vec::new());
        }
        if call.lacks_window {
            (outcomes.iter_mut()).for_each(|outcome| outcome.records = Records::default());
        }
        self.apply_throttle(&call, &mut outcomes);
        let (mut jobs, mut positions) = (Vec::new(), Vec::new());
        for (position, outcome) in outcomes.iter_mut().enumerate() {
            let job = outcome.aborted_job.take();
            if let Some(job) = job.filter(|_| !outcome.records.is_empty()) {
                jobs.push((self.io_queue_of(outcome), job.below(outcome.next_offset)));
                positions.push(position);
            }
        }
        if jobs.is_empty() {
            return self.respond_once_synced(call, outcomes);
        }
        self.cx.job(Job::find_aborted(self.caller.id, jobs));
        NextAction::Wait(Fetch::FindingAborted(call, outcomes, positions))
    }

    /// Continues the request with the aborted transactions that the job has found.
    pub(crate) fn found_aborted(
        mut self,
        fetch: Fetch,
        results: Vec<Result<Vec<AbortedTransaction>, ReadFailure>>,
    ) -> NextAction<Fetch> {
        let Fetch::FindingAborted(call, mut outcomes, positions) = fetch else {
            return NextAction::Wait(fetch);
        };
        for (position, result) in positions.into_iter().zip(results) {
            let outcome = &mut outcomes[position];
            match result {
                Ok(found) => outcome.aborted = found,
                // The log has changed in between: the client asks again.
                Err(ReadFailure::Gone) => outcome.records = Records::default(),
                Err(ReadFailure::Disk) => {
                    *outcome = PartitionResult::failed(outcome.key, ErrorCode::KAFKA_STORAGE_ERROR);
                }
            }
        }
        self.respond_once_synced(call, outcomes)
    }

    /// The I/O queue of a result's partition.
    pub(super) fn io_queue_of(&self, outcome: &PartitionResult) -> IoQueueId {
        let partition = outcome.key.and_then(|key| self.replicas.replica(&key).ok());
        partition.map_or(IoQueueId::METADATA, |partition| partition.io_queue)
    }

    /// Writes the response. In a session, it lists only partitions with changes.
    pub(super) fn write_response(
        &mut self,
        mut call: FetchCall,
        outcomes: Vec<PartitionResult>,
    ) -> NextAction<Fetch> {
        let repeated = call.repeated.take();
        let call = &call;
        let named = match self.sessions.select(call.context, &call.summaries(&outcomes)) {
            Ok(named) => named,
            Err(code) => return refuse(code),
        };
        let held_ms = match call.held_ms {
            0 if !call.is_replica => {
                let bytes: usize = outcomes.iter().map(|outcome| outcome.records.len()).sum();
                let quotas = self.cx.quotas_of(self.caller);
                quotas.charge(QuotaKey::Consumer, bytes as f64)
            }
            held_ms => held_ms,
        };
        let named = self.note_sent(call, &outcomes, named);
        let mut response = FetchResponse {
            session_id: call.context.session(),
            throttle_time_ms: i32::try_from(held_ms).unwrap_or(i32::MAX),
            ..FetchResponse::default()
        };
        if let Some(mut repeated) = repeated {
            response.responses = self.describe_repeated(&mut repeated, call, outcomes);
            self.keep_for_next_request(repeated);
            return self.respond_with_endpoints(call, response);
        }
        let mut last: Option<&TopicRef> = None;
        let partitions = call.requested.iter().zip(outcomes).zip(named);
        for ((requested, outcome), _) in partitions.filter(|(_, named)| *named) {
            if last != Some(&requested.topic) {
                let (topic, topic_id) = requested.topic.response_fields();
                response.responses.push(FetchableTopicResponse {
                    topic,
                    topic_id,
                    partitions: Vec::new(),
                });
                last = Some(&requested.topic);
            }
            let mut data = self.describe(outcome, requested.partition, call);
            if call.is_pipelined {
                set_read_offset(&mut data, requested.offset);
            }
            let topic = response.responses.last_mut().expect("a topic was just named");
            topic.partitions.push(data);
        }
        self.respond_with_endpoints(call, response)
    }

    fn respond_with_endpoints(&self, call: &FetchCall, mut response: FetchResponse) -> NextAction<Fetch> {
        if self.caller.version >= ENDPOINTS_SINCE && !call.is_replica {
            response.node_endpoints = node_endpoints!(fetch, self.cx, self.caller, response.partitions);
        }
        NextAction::respond(response)
    }

    pub(super) fn describe(
        &self,
        outcome: PartitionResult,
        partition: i32,
        call: &FetchCall,
    ) -> PartitionData {
        if let Some(key) = outcome
            .key
            .filter(|_| call.follower.is_none() && !outcome.records.is_empty())
            && let Ok(partition) = self.replicas.replica(&key)
        {
            partition.counters.fetched(outcome.records.len() as u64);
        }
        let aborted = outcome.aborted.iter().map(|aborted| fetch::AbortedTransaction {
            producer_id: aborted.producer_id,
            first_offset: aborted.first_offset,
        });
        let aborted = aborted.collect();
        let mut data = PartitionData {
            partition_index: partition,
            error_code: outcome.error,
            high_watermark: outcome.high_watermark,
            last_stable_offset: outcome.last_stable_offset,
            log_start_offset: outcome.log_start_offset,
            // Null without read_committed; an empty list means that no transaction was aborted.
            aborted_transactions: call.read_committed.then_some(aborted),
            preferred_read_replica: outcome
                .preferred_replica
                .map_or(-1, |preferred_replica| preferred_replica.0),
            // Never null, even with an error: librdkafka treats null as a malformed response.
            records: Some(outcome.records),
            ..PartitionData::default()
        };
        if let Some(key) = outcome.key.filter(|_| call.follower.is_some())
            && self
                .replicas
                .leader(&key)
                .is_ok_and(|partition| partition.takes_leader_acks(self.cx))
        {
            data.preferred_read_replica = PIPELINE_WANTED;
        }
        outcome.log_state.write_to(&mut data);
        if let Some((epoch, end_offset)) = outcome.diverging {
            data.diverging_epoch = EpochEndOffset { epoch, end_offset };
        }
        let fenced = [ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::FENCED_LEADER_EPOCH];
        // As in Kafka, a consumer gets no leader without its address. kafka-python 3 raises an error if that broker is new to it.
        let hints_since = if call.is_replica {
            HINTS_SINCE
        } else {
            ENDPOINTS_SINCE
        };
        if let Some(key) = outcome.key
            && self.caller.version >= hints_since
            && fenced.contains(&outcome.error)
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
