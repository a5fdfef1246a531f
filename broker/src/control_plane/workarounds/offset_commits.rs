//! Forwards the transactional offsets of kafka-python 2 to their group's coordinator.
//!
//! That library hangs for good after any error in a TxnOffsetCommit. It also hangs when it next needs a coordinator that has once
//! closed its connection. So when a coordinator moves, the broker that gets the request retries it at the present one.

use klamm_client::connection::ConnectionError;
use klamm_protocol::{ErrorCode, frame};

use crate::codec::{Request, Response};
use crate::connection::Caller;
use crate::control_plane::ControlPlane;
use crate::control_plane::requests::{KeptCommit, PendingState};
use crate::coordinator::group::partition_of_key;
use crate::event::Effect;
use crate::metadata::cluster::controller_at;
use crate::metadata::internal_topics::CONSUMER_OFFSETS;
use crate::metadata::remote;
use crate::peers::{CallPurpose, Channel, PeerResponse};
use crate::{CloseReason, RequestId};

const KEY: i16 = 28;
/// The version of TxnOffsetCommit that kafka-python 2 sends.
const VERSION: i16 = 2;
/// The library closes its connection after 30 s without a response.
const TIMEOUT_MS: u64 = 25_000;

/// Whether a retry, at the present coordinator, can overcome an error of this response.
fn is_retriable(response: &Response) -> bool {
    let Response::TxnOffsetCommit(response) = response else {
        return false;
    };
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.any(|partition| {
        matches!(
            partition.error_code,
            ErrorCode::NOT_COORDINATOR
                | ErrorCode::COORDINATOR_NOT_AVAILABLE
                | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
                | ErrorCode::REQUEST_TIMED_OUT
        )
    })
}

impl ControlPlane {
    /// Keeps a copy of an authorized request, if it may be such a commit of kafka-python 2.
    pub(super) fn keep_commit(&mut self, caller: &Caller, request: &Request) {
        // The library names its software only on its first connection.
        if let Request::TxnOffsetCommit(request) = request
            && caller.version == VERSION
            && matches!(
                self.old_clients.software(caller.id.connection).0,
                "" | "kafka-python"
            )
        {
            let kept = KeptCommit {
                request: request.clone(),
                deadline_ms: self.cx.now.elapsed_ms + TIMEOUT_MS,
                is_forwarded: false,
            };
            self.requests.commits.insert(caller.id, kept);
        }
    }

    /// Retries a kept request in place of this response, if that can help. Otherwise the caller has to send the response.
    pub(in crate::control_plane) fn retries_commit(&mut self, caller: &Caller, response: &Response) -> bool {
        let Some(kept) = self.requests.commits.get(&caller.id) else {
            return false;
        };
        if !is_retriable(response) {
            self.requests.commits.remove(&caller.id);
            return false;
        }
        // The client never learns that the coordinator has moved, so all its commits come this way, and must not wait for a tick.
        if kept.is_forwarded || !self.forward_commit(caller) {
            self.retry_commit_later(caller.clone());
        }
        true
    }

    fn retry_commit_later(&mut self, caller: Caller) {
        self.requests.unsent_commits.push(caller.id);
        self.requests
            .waiting
            .insert(caller.id, (caller, PendingState::Commit));
    }

    /// Retries the requests that wait for a tick.
    pub(in crate::control_plane) fn retry_commits(&mut self) {
        for id in std::mem::take(&mut self.requests.unsent_commits) {
            let Some(kept) = self.requests.commits.get(&id) else {
                continue;
            };
            let (request, deadline_ms) = (kept.request.clone(), kept.deadline_ms);
            let Some((caller, _)) = self.requests.waiting.remove(&id) else {
                continue;
            };
            if deadline_ms <= self.cx.now.elapsed_ms {
                self.abandon_commit(id);
            } else if !self.forward_commit(&caller) {
                self.begin(caller, Request::TxnOffsetCommit(request));
            }
        }
    }

    /// Returns false if no other broker is the coordinator.
    fn forward_commit(&mut self, caller: &Caller) -> bool {
        let kept = (self.requests.commits.get_mut(&caller.id)).expect("only kept requests are forwarded");
        let coordinator = self.cx.image.topic_by_name(CONSUMER_OFFSETS).and_then(|topic| {
            let count = i32::try_from(topic.partitions.len()).ok()?;
            (self.cx).leader_of(topic.id, partition_of_key(&kept.request.group_id, count))
        });
        let Some((coordinator, _)) = coordinator.filter(|(leader, _)| *leader != self.cx.broker()) else {
            return false;
        };
        kept.is_forwarded = true;
        let client_id = caller.client_id.as_ref();
        let parts = frame::encode_request(KEY, VERSION, caller.correlation_id, client_id, &kept.request);
        // Only a controller's listener takes forwarded requests.
        let (Some(peer), Ok(parts)) = (controller_at(&self.cx, coordinator), parts) else {
            self.abandon_commit(caller.id);
            return true;
        };
        let connection = &caller.connection;
        let host = connection.peer.ip().to_string();
        let request = remote::forward(&connection.identity, &host, &connection.listener, &parts);
        let purpose = CallPurpose::ForwardedCommit(caller.id);
        self.cx
            .send((peer, Channel::Forward), TIMEOUT_MS, request, purpose);
        (self.requests.waiting).insert(caller.id, (caller.clone(), PendingState::Commit));
        true
    }

    /// Handles the response of the coordinator on another node.
    pub(in crate::control_plane) fn on_forwarded_commit(
        &mut self,
        id: RequestId,
        reply: Result<PeerResponse, ConnectionError>,
    ) {
        let Some((caller, _)) = self.requests.waiting.remove(&id) else {
            return;
        };
        let Ok(PeerResponse::Forward(reply)) = reply else {
            return self.retry_commit_later(caller);
        };
        match Response::decode(KEY, VERSION, reply.response) {
            Ok(response) if reply.error_code.is_none() => self.respond(&caller, response),
            _ => self.abandon_commit(id),
        }
    }

    /// Closes the connection. The library then finds the coordinator, and sends the request again.
    fn abandon_commit(&mut self, id: RequestId) {
        self.requests.forget(id);
        self.cx.push(Effect::Close(id.connection, CloseReason::Shutdown));
    }
}
