//! Messages between the members: who may send them, and what it means if another member rejects this one's.

use klamm_protocol::ids::BrokerId;
use klamm_protocol::{Str, Uuid};

use super::MetadataStateMachine;
use crate::applied::MetadataFailure;
use crate::peers::{PeerRejection, QuorumMessages};
use crate::quorum::{node_of, raft_id};
use crate::recovery::is_retired;

/// Ticks between two log lines of a node that is waiting to join the quorum.
const WARNING_TICKS: u64 = 600;

impl MetadataStateMachine {
    /// A voter's connection closed.
    pub(crate) fn is_gone(&mut self, raft_id: u64) {
        self.note_member_gone(raft_id);
        self.quorum.is_gone(raft_id);
        self.follow_quorum();
    }

    /// Takes messages from another voter.
    pub(crate) fn receive(&mut self, messages: &QuorumMessages) -> Result<(), PeerRejection> {
        self.check_identity(messages)?;
        for message in &messages.messages {
            if self.admits(messages.from_raft_id, message) {
                self.quorum.step(message);
            }
        }
        self.note_leader_contact(messages.from_raft_id);
        self.follow_quorum();
        self.heard_from(messages.from_raft_id);
        Ok(())
    }

    /// Checks that sender and receiver are the expected members. A node with a wiped disk has another
    /// directory id. It has lost its vote, so it must neither vote nor be counted.
    fn check_identity(&mut self, messages: &QuorumMessages) -> Result<(), PeerRejection> {
        let (ours, theirs) = (self.cluster_id(), &messages.cluster_id);
        if !ours.is_empty() && !theirs.is_empty() && ours != theirs {
            return Err(PeerRejection::OtherCluster);
        }
        let is_member = self.directory_of(messages.from_raft_id) == Some(messages.from_directory);
        if !is_member && is_retired(self.image(), messages.from_directory) {
            return Err(PeerRejection::OtherSender);
        }
        let (own, directory) = (self.formation.raft_id, self.formation.directory_id);
        let is_named = messages.to_directory == directory;
        if is_named && messages.to() == self.formation.node_id && messages.to_raft_id > own {
            self.adopt(messages.to_raft_id);
        }
        let is_meant = messages.to_directory.is_zero() || is_named;
        if messages.to_raft_id != self.formation.raft_id || !is_meant {
            return Err(PeerRejection::OtherReceiver);
        }
        let (sender, directory) = (messages.from_raft_id, messages.from_directory);
        let is_formed = !self.applied.image().cluster_id.is_empty();
        let voters = &self.applied.image().voters;
        match voters.iter().find(|voter| voter.raft_id == sender) {
            // The sender was a learner, so it cannot have forgotten a vote: it may join again with its new
            // disk.
            Some(known) if known.directory_id != directory && known.is_learner => {
                return Err(PeerRejection::NoMember);
            }
            Some(known) if known.directory_id != directory => return Err(PeerRejection::OtherSender),
            // Only a leader knows all members for sure; other nodes may be behind. But every node knows when a first
            // voter has left permanently. If this node responded, empty nodes would hear from all first voters, and
            // form a second cluster.
            None if is_formed && (self.quorum.is_leader() || sender == raft_id(node_of(sender), 0)) => {
                return Err(PeerRejection::NoMember);
            }
            _ => {}
        }
        if !is_formed {
            self.directories.insert(sender, directory);
            if self.formation.cluster_id.is_none() && !theirs.is_empty() {
                self.formation.cluster_id = Some(theirs.clone());
            }
        }
        Ok(())
    }

    /// The directory of a member, once the cluster is formed.
    pub(super) fn directory_of(&self, raft_id: u64) -> Option<Uuid> {
        let voters = &self.applied.image().voters;
        let voter = voters.iter().find(|voter| voter.raft_id == raft_id);
        voter.map(|voter| voter.directory_id)
    }

    fn cluster_id(&self) -> &Str {
        let known = &self.applied.image().cluster_id;
        match &self.formation.cluster_id {
            Some(named) if known.is_empty() => named,
            _ => known,
        }
    }

    /// Another voter rejects this node's messages: it knows another directory or incarnation.
    pub(crate) fn rejected(&mut self, by: BrokerId, rejection: PeerRejection) {
        match rejection {
            PeerRejection::OtherSender if self.began_empty => self.await_replacement(by),
            PeerRejection::OtherSender => {
                let (own, directory) = (self.formation.node_id, self.formation.directory_id);
                let reason = format!(
                    "node {by} does not accept its log directory {directory}: another one has taken its place, or the \
                     cluster was recovered without it. If the node has run without this disk mounted, keep its \
                     partitions: `klamm cluster remove-voter {own}`, start this node, `klamm cluster add-voter {own}`. \
                     Start this node with empty log directories only if its partitions have other replicas"
                );
                self.fail(MetadataFailure::Forgotten(reason));
            }
            PeerRejection::NoMember => self.is_not_member = true,
            // This node knows only the first voters, from its settings, and the quorum has changed since. The
            // leader will send the changes.
            PeerRejection::OtherReceiver if self.applied.image().cluster_id.is_empty() => {
                self.is_not_member = true
            }
            _ if self.ticks >= self.next_warning => {
                self.next_warning = self.ticks + WARNING_TICKS;
                tracing::warn!(node = %by, reason = %rejection, "messages to a voter of the quorum are refused")
            }
            _ => {}
        }
    }

    /// This node's disk was replaced. It has forgotten its votes, so it asks to join under a new Raft id.
    fn await_replacement(&mut self, by: BrokerId) {
        // The response may be older than this node's admission.
        if !self.image().cluster_id.is_empty() {
            return;
        }
        self.is_not_member = true;
        if self.ticks >= self.next_warning {
            self.next_warning = self.ticks + WARNING_TICKS;
            let own = self.formation.node_id;
            tracing::warn!(
                "this node's disk is empty, but node {by} knows it with another log directory. After a replaced disk, just wait: \
                 this node joins again within seconds if a majority of the voters runs without it, and no other process is node \
                 {own}. If this warning goes on although both hold, run `klamm cluster remove-voter {own}`. If the majority is \
                 lost for good, or the cluster was recovered without this directory, see \
                 docs/operate/accidents.md#when-the-majority-is-lost"
            );
        }
    }

    /// Takes the messages for other voters.
    pub(crate) fn take_messages(&mut self) -> Vec<QuorumMessages> {
        let messages = self.quorum.take_messages().into_iter();
        let envelope = |(to_raft_id, messages): (u64, _)| QuorumMessages {
            cluster_id: self.cluster_id().clone(),
            from_raft_id: self.formation.raft_id,
            from_directory: self.formation.directory_id,
            to_raft_id,
            to_directory: self.directory_of(to_raft_id).unwrap_or_default(),
            messages,
        };
        messages.map(envelope).collect()
    }
}
