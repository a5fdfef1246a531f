//! Finds out that the cluster goes on without this node, when no metadata arrives that could say so.
//!
//! A voter that hears no leader sends no heartbeats, so its session ends. Either the quorum is down: then no partition
//! gets another leader, and the broker has to go on serving. Or only this node is cut off, as behind a firewall: then
//! it is fenced, and other brokers lead its partitions. To tell which, it asks the other voters whether they have a
//! leader.

use klamm_client::connection::ConnectionError;
use klamm_protocol::messages::nodes::FollowMetadataRequest;
use klamm_storage::bug::PlantedBug;

use crate::CloseReason;
use crate::codec::Request;
use crate::context::Context;
use crate::control_plane::ControlPlane;
use crate::event::Effect;
use crate::lease::lease_session_ms;
use crate::metadata::cluster::{controller_at, has_session, is_alone};
use crate::peers::{CallPurpose, Channel, PeerRequest, PeerResponse};

/// How long a voter's response may take.
const TIMEOUT_MS: u64 = 500;
/// The pause between two probes.
const PAUSE_MS: u64 = 200;

/// The state of the probes that ask other voters for their leader.
#[derive(Default)]
pub(super) struct IsolationProbe {
    /// When the next probe is due; `u64::MAX` while one is in flight.
    next_ms: u64,
    /// Selects the voter to ask. It stays the same while that voter names a leader.
    turn: usize,
    /// Since when that voter names a leader, while this node knows none.
    since_ms: Option<u64>,
}

impl IsolationProbe {
    fn probe(&mut self, cx: &mut Context) {
        // A member without a vote never forgets its last leader.
        let voters = cx.image.voters.iter();
        let others = voters.filter(|voter| !voter.is_learner && voter.node_id != cx.broker());
        let other = others.cycle().nth(self.turn);
        let Some(peer) = other.and_then(|voter| controller_at(cx, voter.node_id)) else {
            return;
        };
        // Every response names the leader. The log's first entries are not served, so it has nothing else.
        let request = PeerRequest::FollowMetadata(FollowMetadataRequest {
            cluster_id: cx.image.cluster_id.clone(),
            node_id: cx.config.node_id,
            ..FollowMetadataRequest::default()
        });
        self.next_ms = u64::MAX;
        cx.send(
            (peer, Channel::Controller),
            TIMEOUT_MS,
            request,
            CallPurpose::Isolation,
        );
    }
}

/// The age of the latest heartbeat that renewed this broker's session; 0 if it sends none yet, or needs none.
fn unheard_ms(cx: &Context) -> u64 {
    match is_alone(cx) {
        true => 0,
        false => (cx.now.elapsed_ms + cx.config.cluster.session_ms).saturating_sub(cx.session_ends_ms),
    }
}

impl ControlPlane {
    /// Asks another voter, if that is due. A new session ends the isolation.
    pub(super) fn check_isolation(&mut self) {
        if has_session(&self.cx) && std::mem::take(&mut self.cx.is_cut_off) {
            tracing::info!("this broker has a session with the controller again, and serves clients");
        }
        if !self.may_be_cut_off() {
            self.isolation.since_ms = None;
        } else if self.isolation.next_ms <= self.cx.now.elapsed_ms {
            self.isolation.probe(&mut self.cx);
        }
    }

    /// Whether this broker's heartbeats get their responses. Its session lasts much longer.
    pub(super) fn reaches_controller(&self) -> bool {
        unheard_ms(&self.cx) <= lease_session_ms(&self.cx.config.cluster)
    }

    /// Whether this broker has lacked a session for longer than a change of the controller takes.
    pub(super) fn has_lost_controller(&self) -> bool {
        let cluster = &self.cx.config.cluster;
        unheard_ms(&self.cx) > cluster.session_ms + lease_session_ms(cluster)
    }

    fn may_be_cut_off(&self) -> bool {
        !self.cx.is_cut_off && !has_session(&self.cx) && self.controller.active().is_none()
    }

    /// Handles another voter's response to a probe, or the failure to reach it.
    pub(super) fn on_isolation(&mut self, response: Result<PeerResponse, ConnectionError>) {
        let now_ms = self.cx.now.elapsed_ms;
        self.isolation.next_ms = now_ms + PAUSE_MS;
        let leader = match response {
            Ok(PeerResponse::FollowMetadata(response)) => response.leader_id,
            _ => -1,
        };
        if leader < 0 || leader == self.cx.config.node_id || !self.may_be_cut_off() {
            self.isolation.since_ms = None;
            self.isolation.turn = (self.isolation.turn + 1) % self.cx.image.voters.len().max(1);
            return;
        }
        // The quorum may just have returned. A node that is not cut off hears its new leader within a few heartbeats.
        if now_ms - *self.isolation.since_ms.get_or_insert(now_ms)
            <= lease_session_ms(&self.cx.config.cluster)
        {
            return;
        }
        tracing::error!(
            "node {leader} is the active controller, and this node does not hear from it: it sends clients to other brokers \
             until it does. Check the firewall before the controllers' listeners, and controller.quorum.voters"
        );
        self.cx.is_cut_off = !PlantedBug::IgnoredIsolation.is_on();
        for (id, connection) in &self.connections {
            if !self.cx.config.cluster.is_for_nodes(&connection.listener) {
                self.cx.push(Effect::Close(*id, CloseReason::Shutdown));
            }
        }
    }

    /// Whether the cluster goes on while this node's disk hangs. It cannot store new metadata, so it would go on naming
    /// itself as the leader of partitions that it has given up.
    fn is_left_behind(&self) -> bool {
        let cx = &self.cx;
        self.replicas.dirs().is_metadata_stalled(cx)
            && has_session(cx)
            && self
                .controller
                .active()
                .is_some_and(|active| active != cx.broker())
            && (cx.image.brokers()).any(|broker| broker.is_active() && broker.id != cx.broker())
    }

    /// Whether a request closes its connection, as if this broker were down. A broker that is cut off only tells
    /// clients the addresses of the others.
    pub(super) fn should_disconnect(&self, listener: &str, request: &Request) -> bool {
        if matches!(request, Request::Metadata(_) | Request::FindCoordinator(_)) && self.is_left_behind() {
            return !self.cx.config.cluster.is_for_nodes(listener);
        }
        self.cx.is_cut_off
            && !self.cx.config.cluster.is_for_nodes(listener)
            && !matches!(
                request,
                Request::ApiVersions(_)
                    | Request::UnsupportedApiVersions
                    | Request::Metadata(_)
                    | Request::DescribeCluster(_)
            )
    }
}
