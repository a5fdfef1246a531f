//! ShareAcknowledge (key 79): a member acknowledges records without fetching more.

use std::collections::BTreeMap;

use klamm_protocol::ErrorCode;
use klamm_protocol::ids::TopicId;
use klamm_protocol::messages::share_acknowledge::{
    LeaderIdAndEpoch, PartitionData, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
    ShareAcknowledgeTopicResponse,
};
use klamm_storage::LogKey;

use super::{Handler, PartitionAcknowledgements, into_validated, member_of};
use crate::api::leader_hints::node_endpoints;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::replica::OPEN_TIMEOUT_MS;
use crate::share::{MemberKey, SessionStep, rules_of};

/// The state of a waiting ShareAcknowledge.
#[derive(Debug)]
pub(crate) enum ShareAcknowledge {
    /// Its logs are being opened.
    Opening(AcknowledgeCall),
    /// Its acknowledgements are being stored.
    Storing(AcknowledgeCall),
}

/// A ShareAcknowledge request between its steps.
#[derive(Debug)]
pub(crate) struct AcknowledgeCall {
    member: MemberKey,
    is_last: bool,
    acknowledgements: Vec<PartitionAcknowledgements>,
    responses: BTreeMap<LogKey, ErrorCode>,
}

impl Handler<'_> {
    /// Handles a ShareAcknowledge.
    pub(crate) fn acknowledge(self, request: ShareAcknowledgeRequest) -> NextAction<ShareAcknowledge> {
        let epoch = request.share_session_epoch;
        let member = match member_of(request.group_id, request.member_id) {
            Ok(member) => member,
            Err(code) => return refuse(code),
        };
        if epoch == 0 {
            return refuse(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
        }
        let connection = self.caller.id.connection;
        let step = match self.shares.sessions.step(&member, epoch, connection, usize::MAX) {
            Ok(step) => step,
            Err(code) => return refuse(code),
        };
        let mut acknowledgements = Vec::new();
        for topic in &request.topics {
            for partition in &topic.partitions {
                let batches = partition.acknowledgement_batches.iter();
                let batches = batches.map(|batch| {
                    (
                        batch.first_offset,
                        batch.last_offset,
                        &batch.acknowledge_types[..],
                    )
                });
                acknowledgements.push(PartitionAcknowledgements {
                    key: LogKey {
                        topic_id: TopicId(topic.topic_id),
                        partition: partition.partition_index,
                    },
                    into_validated: into_validated(batches, request.is_renew_ack),
                });
            }
        }
        let keys: Vec<LogKey> = acknowledgements
            .iter()
            .map(|acknowledgements| acknowledgements.key)
            .collect();
        let call = AcknowledgeCall {
            member,
            is_last: step == SessionStep::Last,
            acknowledgements,
            responses: BTreeMap::new(),
        };
        let waiter = Waiter::Request(self.caller.id);
        if self
            .replicas
            .wait_until_open(self.cx, waiter, keys, OPEN_TIMEOUT_MS)
        {
            return NextAction::Wait(ShareAcknowledge::Opening(call));
        }
        self.apply(call)
    }

    /// Continues the request after a wait.
    pub(crate) fn resume_acknowledge(self, request: ShareAcknowledge) -> NextAction<ShareAcknowledge> {
        match request {
            ShareAcknowledge::Opening(call) => self.apply(call),
            ShareAcknowledge::Storing(call) => self.respond(call),
        }
    }

    fn apply(mut self, mut call: AcknowledgeCall) -> NextAction<ShareAcknowledge> {
        for acknowledgements in std::mem::take(&mut call.acknowledgements) {
            let key = acknowledgements.key;
            let code = self
                .apply_acknowledgements(&call.member, acknowledgements)
                .err()
                .unwrap_or(ErrorCode::NONE);
            call.responses.insert(key, code);
        }
        if call.is_last {
            self.shares.end_session(self.cx, &call.member);
        }
        if self.shares.wait_until_stored(self.caller.id) {
            return NextAction::Wait(ShareAcknowledge::Storing(call));
        }
        self.respond(call)
    }

    fn respond(self, mut call: AcknowledgeCall) -> NextAction<ShareAcknowledge> {
        call.responses.extend(self.shares.take_stored(self.caller.id));
        let rules = rules_of(self.cx, &call.member.0);
        let mut response = ShareAcknowledgeResponse {
            acquisition_lock_timeout_ms: i32::try_from(rules.lock_ms).unwrap_or(i32::MAX),
            ..ShareAcknowledgeResponse::default()
        };
        for (key, error_code) in call.responses {
            let mut data = PartitionData {
                partition_index: key.partition,
                error_code,
                ..PartitionData::default()
            };
            if error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER
                && let Some((leader, leader_epoch)) = self.cx.leader_of(key.topic_id, key.partition)
            {
                data.current_leader = LeaderIdAndEpoch {
                    leader_id: leader.0,
                    leader_epoch,
                };
            }
            match response.responses.last_mut() {
                Some(topic) if topic.topic_id == key.topic_id.0 => topic.partitions.push(data),
                _ => response.responses.push(ShareAcknowledgeTopicResponse {
                    topic_id: key.topic_id.0,
                    partitions: vec![data],
                }),
            }
        }
        response.node_endpoints = node_endpoints!(
            share_acknowledge,
            self.cx,
            self.caller,
            response.partitions,
            error_code
        );
        NextAction::respond(response)
    }
}

fn refuse(error_code: ErrorCode) -> NextAction<ShareAcknowledge> {
    NextAction::respond(ShareAcknowledgeResponse {
        error_code,
        ..ShareAcknowledgeResponse::default()
    })
}
