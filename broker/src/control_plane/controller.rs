//! Requests for the active controller: those of this broker's clients, which need not know where it is, and those of
//! other nodes' clients if it is on this one.

use std::sync::Arc;

use bytes::Bytes;
use klamm_client::connection::ConnectionError;
use klamm_consensus::QuorumState;
use klamm_protocol::ErrorCode;
use klamm_protocol::messages::nodes::{ForwardRequest, ForwardResponse};
use klamm_security::Identity;

use super::requests::{KeptRequest, PendingRequests, PendingState};
use crate::api::forward::{self, ForwardedRequest};
use crate::api::next::NextAction;
use crate::api::{describe_quorum, remove_voter};
use crate::codec::{Outbound, Request, Response};
use crate::connection::{Caller, Splitter};
use crate::control_plane::ControlPlane;
use crate::event::Effect;
use crate::metadata::cluster::{controller_at, is_alone};
use crate::metadata::remote;
use crate::peers::{CallPurpose, Channel, PeerResponse};
use crate::{ConnectionInfo, RequestId, codec};

impl ControlPlane {
    /// Whether this node is the active controller.
    pub(super) fn is_controller(&self) -> bool {
        self.controller.active() == Some(self.cx.broker())
    }

    /// Forwards a client's request to the active controller. Returns it if this node has to handle it.
    pub(super) fn forward(&mut self, caller: Caller, request: Request) -> Option<(Caller, Request)> {
        if self.is_controller() && is_alone(&self.cx) {
            return Some((caller, request));
        }
        let Some((key, parts)) = forward::encode(&caller, &request) else {
            return Some((caller, request));
        };
        let deadline_ms = self.cx.now.elapsed_ms.saturating_add(forward::TIMEOUT_MS);
        if self.is_controller() {
            self.keep_for_successor(caller.id, key, parts, deadline_ms);
            return Some((caller, request));
        }
        let PendingRequests {
            forwarded, waiting, ..
        } = &mut self.requests;
        forwarded.retain(|id| matches!(waiting.get(id), Some((_, PendingState::Forwarded(_)))));
        if !forwarded.admit(caller.id, caller.bytes) {
            // Its handler responds with NOT_CONTROLLER, and clients retry that.
            return Some((caller, request));
        }
        let forwarded = ForwardedRequest {
            parts,
            request,
            key,
            deadline_ms,
        };
        self.send_forwarded(caller, forwarded);
        None
    }

    fn keep_for_successor(&mut self, id: RequestId, key: i16, parts: Vec<Bytes>, deadline_ms: u64) {
        let kept = KeptRequest {
            parts,
            key,
            deadline_ms,
            filters: self.requests.finishing.get(&id).map_or(0, Vec::len),
        };
        self.requests.kept.insert(id, kept);
    }

    /// Called when the controller on this node has lost its office over a request, as after a pause. Kafka's clients
    /// never see that, since their broker retries. Returns the caller if the request has to fail all the same.
    pub(super) fn pass_to_successor(&mut self, caller: Caller) -> Option<Caller> {
        let id = caller.id;
        if let Some((version, correlation_id)) = self.requests.for_others.remove(&id) {
            let response = ForwardResponse {
                error_code: ErrorCode::NOT_CONTROLLER,
                ..ForwardResponse::default()
            };
            let outbound = Outbound {
                version,
                correlation_id,
                response: response.into(),
            };
            self.requests.forget(id);
            self.cx.push(Effect::Response(id, outbound));
            return None;
        }
        let kept = self.requests.kept.remove(&id);
        let Some(kept) = kept.filter(|_| self.connections.contains_key(&id.connection)) else {
            return Some(caller);
        };
        let Ok(inbound) = codec::decode(Bytes::from(kept.parts.concat()).slice(4..)) else {
            return Some(caller);
        };
        // The filters of the handler's first run belong to a response that does not come.
        if let Some(filters) = self.requests.finishing.get_mut(&id) {
            filters.truncate(kept.filters);
        }
        let forwarded = ForwardedRequest {
            parts: kept.parts,
            request: inbound.request,
            key: kept.key,
            deadline_ms: kept.deadline_ms,
        };
        let waiting = PendingState::Forwarded(Box::new(forwarded));
        self.requests.waiting.insert(id, (caller, waiting));
        self.requests.unsent.push(id);
        None
    }

    fn send_forwarded(&mut self, caller: Caller, forwarded: ForwardedRequest) {
        let id = caller.id;
        let controller = self.controller.active();
        match controller.and_then(|controller| controller_at(&self.cx, controller)) {
            Some(peer) => {
                let connection = &caller.connection;
                let host = connection.peer.ip().to_string();
                let identity = &connection.identity;
                let request = remote::forward(identity, &host, &connection.listener, &forwarded.parts);
                let way = (peer, Channel::Forward);
                self.cx
                    .send(way, forward::TIMEOUT_MS, request, CallPurpose::Forwarded(id));
            }
            None => self.requests.unsent.push(id),
        }
        let waiting = PendingState::Forwarded(Box::new(forwarded));
        self.requests.waiting.insert(id, (caller, waiting));
    }

    /// Retries requests that found no controller. After their deadline this node handles them, which gives the error
    /// code that their API has for this.
    pub(super) fn find_controller(&mut self) {
        for id in std::mem::take(&mut self.requests.unsent) {
            let Some((caller, PendingState::Forwarded(forwarded))) = self.requests.waiting.remove(&id) else {
                continue;
            };
            if forwarded.deadline_ms <= self.cx.now.elapsed_ms {
                self.begin(caller, forwarded.request);
            } else if self.is_controller() {
                self.keep_for_successor(id, forwarded.key, forwarded.parts, forwarded.deadline_ms);
                self.begin(caller, forwarded.request);
            } else {
                self.send_forwarded(caller, *forwarded);
            }
        }
    }

    /// Handles the response of the controller on another node to a forwarded request.
    pub(super) fn on_forwarded(&mut self, id: RequestId, reply: Result<PeerResponse, ConnectionError>) {
        let Some((caller, mut waiting)) = self.requests.waiting.remove(&id) else {
            return;
        };
        if let (PendingState::Forwarded(forwarded), Ok(PeerResponse::Forward(reply))) = (&mut waiting, &reply)
            && reply.error_code != ErrorCode::NOT_CONTROLLER
        {
            // If this response is of no use, a retry would get the same.
            forwarded.deadline_ms = 0;
        }
        if let PendingState::Forwarded(forwarded) = &waiting
            && let Ok(PeerResponse::Forward(reply)) = reply
            && reply.error_code == ErrorCode::NONE
            && let Ok(response) = Response::decode(forwarded.key, caller.version, reply.response)
        {
            let index = reply.metadata_index.max(0).cast_unsigned();
            if index <= self.cx.metadata_index {
                return self.respond(&caller, response);
            }
            self.requests.ahead.insert((index, id));
            self.requests
                .waiting
                .insert(id, (caller, PendingState::Metadata(response)));
            return;
        }
        if !self.connections.contains_key(&id.connection) {
            // The client is gone. Only the audit log still needed the result, which is unknown.
            return self.requests.forget(id);
        }
        self.requests.waiting.insert(id, (caller, waiting));
        self.requests.unsent.push(id);
    }

    /// Sends the responses that waited for this broker to apply the metadata up to `index`.
    pub(super) fn on_metadata_index(&mut self, index: u64) {
        while let Some((wanted, id)) = self.requests.ahead.first().copied()
            && wanted <= index
        {
            self.requests.ahead.pop_first();
            if let Some((caller, PendingState::Metadata(response))) = self.requests.waiting.remove(&id) {
                self.respond(&caller, response);
            }
        }
    }

    /// The quorum has reported its state for a DescribeQuorum or a RemoveRaftVoter.
    pub(super) fn on_described(&mut self, id: RequestId, state: QuorumState) {
        match self.requests.waiting.remove(&id) {
            Some((caller, PendingState::Quorum(request))) => {
                let response = describe_quorum::respond(&self.cx, state, caller.version, request);
                self.respond(&caller, response.into());
            }
            Some((caller, PendingState::VoterStates(request))) => {
                let quorum = describe_quorum::quorum(&self.cx, state, 0);
                let next = remove_voter::begin(&mut self.cx, id, &request, &quorum);
                self.apply_next(caller, next.map(PendingState::RemoveVoter));
            }
            _ => {}
        }
    }

    // ---- requests of other nodes

    /// Handles a forwarded request as if its client had sent it here. The broker that forwarded it has checked the
    /// client's rights.
    pub(super) fn begin_forwarded(
        &mut self,
        outer: &Caller,
        request: ForwardRequest,
    ) -> NextAction<PendingState> {
        let refuse = |error_code| {
            NextAction::respond(ForwardResponse {
                error_code,
                ..ForwardResponse::default()
            })
        };
        let Ok(inbound) = codec::decode(request.request) else {
            return refuse(ErrorCode::UNSUPPORTED_VERSION);
        };
        if !self.is_controller() && !matches!(inbound.request, Request::TxnOffsetCommit(_)) {
            return refuse(ErrorCode::NOT_CONTROLLER);
        }
        // No broker forwards these, and they need a connection: it splits them, or brings back the rest of a response.
        if matches!(inbound.request, Request::Metadata(_)) || Splitter::takes(&inbound) {
            return refuse(ErrorCode::INVALID_REQUEST);
        }
        let principals = request.principals.iter().map(|name| Arc::from(&**name));
        let identity = Identity::of_principals(principals.collect());
        let connection = ConnectionInfo {
            listener: Arc::from(&*request.listener),
            peer: match request.client_host.parse() {
                Ok(ip) => std::net::SocketAddr::new(ip, 0),
                Err(_) => outer.connection.peer,
            },
            identity: match request.is_by_token {
                true => identity.by_token(),
                false => identity,
            },
            ..ConnectionInfo::clone(&outer.connection)
        };
        let caller = Caller::new(outer.id, inbound.header, inbound.cost.bytes, Arc::new(connection));
        let outer = (outer.version, outer.correlation_id);
        self.requests.for_others.insert(caller.id, outer);
        self.begin(caller, inbound.request);
        NextAction::Wait(PendingState::Begun)
    }

    /// Wraps the response to a forwarded request.
    pub(super) fn wrap(&self, outbound: &Outbound) -> ForwardResponse {
        match codec::encode(outbound) {
            Ok(parts) => ForwardResponse {
                error_code: ErrorCode::NONE,
                metadata_index: self.cx.metadata_index.cast_signed(),
                response: Bytes::from(parts.concat()).slice(4..),
            },
            Err(error) => {
                tracing::error!(%error, "an answer to another broker's client cannot be sent");
                ForwardResponse {
                    error_code: ErrorCode::UNKNOWN_SERVER_ERROR,
                    ..ForwardResponse::default()
                }
            }
        }
    }
}
