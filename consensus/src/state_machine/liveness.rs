//! What Raft's own traffic says about the sessions of brokers: whether the previous controller has crashed or is only
//! silent.

use klamm_protocol::ids::BrokerId;

use super::MetadataStateMachine;
use crate::controller::{BrokerSessions, FenceCause};
use crate::lease::lease_session_ticks;
use crate::quorum::node_of;
use crate::tick::TICK_MS;

/// The last leader other than this node. Its broker has sent its heartbeats to no other node.
pub(super) struct PreviousLeader {
    node: BrokerId,
    /// The tick of its latest message.
    heard: u64,
    /// Whether its connection has closed since.
    is_gone: bool,
}

impl MetadataStateMachine {
    /// Called after the messages of a member. Notes the time if that member is the quorum's leader, or was the last
    /// one: any message shows that its node is alive.
    pub(super) fn note_leader_contact(&mut self, raft_id: u64) {
        let node = node_of(raft_id);
        let has_led = self
            .previous_leader
            .as_ref()
            .is_some_and(|leader| leader.node == node);
        if has_led || self.quorum.leader().0 == Some(raft_id) {
            self.previous_leader = Some(PreviousLeader {
                node,
                heard: self.ticks,
                is_gone: false,
            });
        }
    }

    /// Called when the connection of a member has closed. If it was the previous leader, it has probably crashed, so
    /// its broker's session ends soon: from now on if this node leads already, and otherwise once it takes office.
    pub(super) fn note_member_gone(&mut self, raft_id: u64) {
        let node = node_of(raft_id);
        if let Some(leader) = self.previous_leader.as_mut().filter(|leader| leader.node == node) {
            leader.is_gone = true;
        }
        // `LeadershipLost` marks the previous leader's broker until its first heartbeat to this controller.
        if let Some(leading) = &mut self.leading
            && leading.sessions.fence_cause(node) == FenceCause::LeadershipLost
        {
            leading.sessions.suspect(node, FenceCause::ConnectionClosed);
        }
    }

    /// Shortens the first session that a new controller gives the broker of the previous leader. Its node has been
    /// silent for a while or has closed its connection, and a full session would delay the failover of its partitions.
    pub(super) fn inherit_session(&self, sessions: &mut BrokerSessions) {
        match &self.previous_leader {
            Some(leader) if leader.is_gone => sessions.suspect(leader.node, FenceCause::ConnectionClosed),
            Some(leader) => {
                // Other voters may have heard it for longer. Their votes prove only this much silence.
                let proven_ticks = self.quorum.timeouts.leader_ticks as u64;
                sessions.backdate(leader.node, proven_ticks.min(self.ticks - leader.heard));
            }
            None => {}
        }
    }

    /// Whether no other controller can have been elected yet. A voter gives no vote for `leader_ticks` after a
    /// heartbeat, and a majority has accepted one within that time.
    pub(super) fn is_confirmed_leader(&self) -> bool {
        let loyal_ms = self.quorum.timeouts.leader_ticks as u64 * TICK_MS;
        self.quorum
            .confirmed_ms_ago()
            .is_some_and(|ago_ms| ago_ms < loyal_ms)
    }

    /// Lengthens the sessions of brokers whose settings give them longer leases than this controller's would.
    pub(super) fn cover_leases(&mut self) {
        let Some(leading) = &mut self.leading else { return };
        for broker in leading.decided.brokers() {
            if let Some(ticks) = lease_session_ticks(broker) {
                leading.sessions.cover_leases(broker.id, ticks);
            }
        }
    }
}
