//! A voter whose log does not fit the leader's, because one of them was restored from a backup.
//!
//! The majority is right. The voter stops answering that leader. A leader that goes on has a majority without it, and
//! the voter gives way: it sets its directories aside, and joins as an empty node. Any other leader steps down, and the next
//! election decides. So a majority never gives way, and what it has committed stays.
//!
//! The voter cannot keep its partitions: they may have other records under the same leader epochs and producer ids.

use klamm_protocol::ids::BrokerId;

use super::Core;
use crate::applied::MetadataFailure;
use crate::image::{MetadataImage, PartitionState};
use crate::quorum::{Conflict, Purpose, node_of};

/// A leader has a majority if its heartbeats arrive in this many ticks. One without steps down within ten heartbeats.
const HEARTBEATS: u64 = 30;
/// A node ends with advice if its dispute is not decided within this many ticks.
const UNDECIDED_TICKS: u64 = 1_200;

/// A conflict with one leader.
pub(super) struct Dispute {
    conflict: Conflict,
    /// The leader's Raft id, and its term.
    leader: u64,
    term: u64,
    /// The tick at which the dispute began.
    since: u64,
    /// In how many ticks a heartbeat of that term has arrived, and the last of them.
    heartbeats: (u64, u64),
}

impl Dispute {
    fn admits(&self, from: u64, purpose: Purpose, term: u64) -> bool {
        let is_leader = from == self.leader;
        match (self.conflict, purpose) {
            (_, Purpose::Answer) | (Conflict::Diverged, Purpose::Vote) => true,
            // The other log must not be elected again.
            (Conflict::Diverged, _) => !is_leader,
            // Only the leader is known to have the entries that were committed with this node's acknowledgement.
            (Conflict::Forgotten, Purpose::Campaign) => is_leader,
            (Conflict::Forgotten, Purpose::Vote) => false,
            // In a later term, a leader finds out anew where this log ends.
            (Conflict::Forgotten, Purpose::Heartbeat | Purpose::Leading) => term > self.term,
        }
    }
}

impl Core {
    /// Whether Raft may have a member's message.
    pub(super) fn admits(&mut self, from: u64, message: &[u8]) -> bool {
        // Before a node knows its cluster, it may have committed the empty entries of other leaders.
        let is_member = self.directory_of(from).is_some();
        match self.quorum.conflict(message) {
            Some((conflict, term)) if is_member || conflict == Conflict::Forgotten => {
                self.dispute_with(from, term, conflict);
            }
            _ => {}
        }
        let Some(dispute) = &mut self.dispute else {
            return !self.gives_way;
        };
        let Some((purpose, term)) = Purpose::of(message) else {
            return false;
        };
        if (from, purpose) == (dispute.leader, Purpose::Heartbeat) && term >= dispute.term {
            if term > dispute.term && dispute.conflict == Conflict::Diverged {
                (dispute.term, dispute.heartbeats) = (term, (0, 0));
            }
            if term == dispute.term && dispute.heartbeats.1 != self.ticks {
                dispute.heartbeats = (dispute.heartbeats.0 + 1, self.ticks);
            }
        }
        dispute.admits(from, purpose, term)
    }

    fn dispute_with(&mut self, leader: u64, term: u64, conflict: Conflict) {
        let is_known =
            |dispute: &Dispute| term < dispute.term || (dispute.leader, dispute.term) == (leader, term);
        if self.gives_way || self.dispute.as_ref().is_some_and(is_known) {
            return;
        }
        tracing::warn!(
            leader = %node_of(leader),
            "this node's metadata log does not fit the leader's: one of them is from a backup. The majority decides"
        );
        self.dispute = Some(Dispute {
            conflict,
            leader,
            term,
            since: self.ticks,
            heartbeats: (0, 0),
        });
        // Without a leader, this node's broker does not register, and serves nothing from its own metadata.
        self.quorum.is_gone(leader);
    }

    /// Ends a dispute that is decided.
    pub(super) fn tick_dispute(&mut self) {
        let Some(dispute) = &self.dispute else { return };
        let conflict = dispute.conflict;
        if self.applied.at().term > dispute.term {
            self.dispute = None;
        } else if dispute.heartbeats.0 >= HEARTBEATS {
            self.dispute = None;
            match held_alone(self.image(), self.formation.node_id) {
                None => self.gives_way = true,
                Some(name) => self.fail(advice(
                    conflict,
                    &format!("no other replica of {name} is in sync"),
                )),
            }
        } else if self.ticks - dispute.since > UNDECIDED_TICKS {
            self.fail(advice(conflict, "no majority of the voters agrees"));
        }
    }
}

/// The name of a partition whose committed records only this node is known to have.
fn held_alone(image: &MetadataImage, node: BrokerId) -> Option<String> {
    let is_alone = |partition: &PartitionState| {
        let whole = partition.isr.iter().chain(partition.elr()).copied();
        let holders: Vec<BrokerId> = whole.chain(partition.last_leader()).collect();
        !holders.is_empty() && holders.iter().all(|id| *id == node)
    };
    image.topics().find_map(|topic| {
        let index = topic.partitions.iter().position(is_alone)?;
        Some(format!("{}-{index}", topic.name))
    })
}

fn advice(conflict: Conflict, obstacle: &str) -> MetadataFailure {
    let (what, keep) = match conflict {
        Conflict::Diverged => (
            "the voters were restored from backups of different times, and the leader's log contradicts this node's",
            "To keep this node's state: stop the others, run `klamm cluster recover` on this node's directory, and start \
             them with empty log directories",
        ),
        Conflict::Forgotten => (
            "its log ends before entries that it had acknowledged, as if it was restored from a backup",
            "To keep this node's partitions: restart the active controller while all other voters run, and then start this \
             node",
        ),
    };
    MetadataFailure::Forgotten(format!(
        "{what}. It does not join by itself, as {obstacle}. {keep}. To go on without its data: start this node with empty \
         log directories, and set unclean.leader.election.enable=true for topics that stay offline"
    ))
}
