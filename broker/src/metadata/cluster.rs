//! The broker's requests to the active controller, on whichever node that is.
//!
//! A request to the controller on this node goes to the quorum's state machine (`quorum`); any other goes over the
//! network.

use std::collections::BTreeMap;

use klamm_client::connection::ConnectionError;
use klamm_consensus::{ApiError, ControllerResponse, REPORTS_FEATURE, TICK_MS};
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::broker_registration::Feature;

use crate::base::deadlines::Deadlines;
use crate::base::ids::Waiter;
use crate::context::{Context, ToController};
use crate::event::{Event, ToQuorum};
use crate::metadata::backlog::Backlog;
use crate::metadata::remote;
use crate::peers::{CallPurpose, Channel, HEARTBEAT_SILENCE_MS, Peer, PeerRequest, PeerResponse};

/// Every broker since 0.5.0 registers it, and controllers refuse one of Klamm that does not.
const LOSS_EPOCHS_FEATURE: &str = "klamm.loss.epochs";

/// Whether a registration has the features of a Klamm before 0.5.0. One with only Kafka's features shows no release, and is
/// judged by those, as in Kafka.
pub(crate) fn is_of_old_release(features: &[Feature]) -> bool {
    features.iter().any(|feature| feature.name.starts_with("klamm."))
        && features
            .iter()
            .all(|feature| &*feature.name != LOSS_EPOCHS_FEATURE)
}

/// Klamm's own features that every broker registers.
pub(crate) const COMMON_FEATURES: [&str; 2] = [REPORTS_FEATURE, LOSS_EPOCHS_FEATURE];

/// Sends requests to the active controller, and matches its responses to their waiters.
pub(crate) struct ControllerChannel {
    /// The active controller, as the quorum last reported it.
    active: Option<BrokerId>,
    /// The latest controller that it has reported.
    last_active: Option<BrokerId>,
    next_token: u64,
    /// The waiters for responses of the controller, with their deadlines, by token.
    in_flight: BTreeMap<u64, (Waiter, u64)>,
    by_deadline: Deadlines<u64>,
    /// The token of the latest heartbeat to another node, and that node.
    remote_heartbeat: Option<(u64, BrokerId)>,
    /// Clients' requests that the controller on this node has not responded to, including those that have timed out.
    backlog: Backlog<u64>,
}

impl ControllerChannel {
    pub(crate) fn new(active: Option<BrokerId>) -> ControllerChannel {
        ControllerChannel {
            active,
            last_active: active,
            next_token: 0,
            in_flight: BTreeMap::new(),
            by_deadline: Deadlines::default(),
            remote_heartbeat: None,
            backlog: Backlog::default(),
        }
    }

    /// The active controller, if this node knows it.
    pub(crate) fn active(&self) -> Option<BrokerId> {
        self.active
    }

    /// Returns the waiter of a heartbeat that is still at an earlier controller. That one may hang, and its successor
    /// has to hear from this broker within a session timeout.
    pub(crate) fn set_active(&mut self, active: Option<BrokerId>) -> Option<Waiter> {
        self.active = active;
        let active = active?;
        self.last_active = Some(active);
        let (token, _) = self.remote_heartbeat.take_if(|(_, to)| *to != active)?;
        self.take_waiter(token)
    }

    /// Sends a request to the active controller. `client_bytes` is the size of the client's request that it stands for.
    /// Returns the waiter with a refusal if no controller is reachable, or if the backlog is full.
    pub(crate) fn call(
        &mut self,
        cx: &mut Context,
        outgoing: ToController,
        client_bytes: Option<usize>,
    ) -> Option<(Waiter, ControllerResponse)> {
        let token = self.next_token;
        self.next_token += 1;
        let mut deadline_ms = outgoing.deadline_ms;
        if cx.config.cluster.votes && self.active.is_none_or(|active| active == cx.broker()) {
            if client_bytes.is_some_and(|bytes| !self.backlog.admit(token, bytes)) {
                let refusal = ApiError::new(
                    ErrorCode::REQUEST_TIMED_OUT,
                    "Too many requests wait for the controller.",
                );
                return Some((outgoing.waiter, ControllerResponse::Refused(refusal)));
            }
            cx.pass(Event::ToQuorum(ToQuorum::Decide(token, outgoing.request)));
        } else {
            // A client's request is forwarded as a whole, with its principal (`control_plane/controller`). Here, that
            // has failed.
            let controller = match outgoing.waiter {
                // A node without a vote forgets the controller after one slow fetch of the metadata.
                Waiter::Heartbeat => self.last_active,
                _ => self.active.filter(|_| client_bytes.is_none()),
            };
            let peer = controller.and_then(|controller| controller_at(cx, controller));
            let Some((peer, request)) = peer.zip(remote::request(outgoing.request)) else {
                return Some((outgoing.waiter, not_controller()));
            };
            let channel = match request {
                PeerRequest::Forward(_) => Channel::Forward,
                _ => Channel::Controller,
            };
            let timeout_ms = outgoing.deadline_ms.saturating_sub(cx.now.elapsed_ms).max(1);
            if matches!(outgoing.waiter, Waiter::Heartbeat) {
                // A slow response still renews the session, and the next heartbeat would only queue up behind it.
                deadline_ms += HEARTBEAT_SILENCE_MS;
                self.remote_heartbeat = Some((token, peer.id));
            }
            cx.send(
                (peer, channel),
                timeout_ms,
                request,
                CallPurpose::Controller(token),
            );
        }
        self.in_flight.insert(token, (outgoing.waiter, deadline_ms));
        self.by_deadline.insert(deadline_ms, token);
        None
    }

    /// Takes the waiter for the response to `token`; `None` if it has timed out.
    pub(crate) fn on_response(&mut self, token: u64) -> Option<Waiter> {
        self.backlog.remove(&token);
        self.take_waiter(token)
    }

    fn take_waiter(&mut self, token: u64) -> Option<Waiter> {
        let (waiter, deadline_ms) = self.in_flight.remove(&token)?;
        self.by_deadline.remove(deadline_ms, token);
        Some(waiter)
    }

    /// Takes the waiters whose deadline has passed.
    pub(crate) fn expire(&mut self, now_ms: u64) -> Vec<Waiter> {
        let due: Vec<u64> = self.by_deadline.due(now_ms).copied().collect();
        due.into_iter()
            .filter_map(|token| self.take_waiter(token))
            .collect()
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.by_deadline.first_ms()
    }
}

/// The response of a controller on another node. A failed request is not repeated here: the controller may have done
/// it.
pub(crate) fn remote_response(reply: Result<PeerResponse, ConnectionError>) -> ControllerResponse {
    let response = reply.ok().and_then(remote::response);
    response.unwrap_or_else(not_controller)
}

/// The controller's time, if its response has that.
pub(crate) fn controller_time(response: &PeerResponse) -> Option<i64> {
    match response {
        PeerResponse::BrokerHeartbeat(response) if response.unix_ms >= 0 => Some(response.unix_ms),
        _ => None,
    }
}

fn not_controller() -> ControllerResponse {
    ControllerResponse::Refused(ApiError::code(ErrorCode::NOT_CONTROLLER))
}

/// Whether this node is the only one in the cluster.
pub(crate) fn is_alone(cx: &Context) -> bool {
    cx.config.cluster.is_alone() && cx.image.brokers().nth(1).is_none()
}

/// Whether this broker's session with the controller may still be valid. A broker that is alone needs none.
pub(crate) fn has_session(cx: &Context) -> bool {
    cx.now.elapsed_ms <= cx.session_ends_ms || is_alone(cx)
}

/// The time between two ticks of the quorum, in milliseconds. It is longer if there are no other nodes.
pub(crate) fn tick_ms(cx: &Context) -> u64 {
    match is_alone(cx) {
        true => 2 * TICK_MS,
        false => TICK_MS,
    }
}

/// The address of a controller, for other nodes.
pub(crate) fn controller_at(cx: &Context, id: BrokerId) -> Option<Peer> {
    cx.addresses.of(&cx.config, &cx.image, id)
}
