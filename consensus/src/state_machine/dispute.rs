//! Handles a dispute: this voter's log conflicts with the leader's, because one of them was restored from a backup.
//!
//! The voter stops responding to that leader. A leader without a majority then steps down, and the next election
//! decides. If the leader stays, the voter exits with advice for the operator, and keeps its disk. The voter *gives
//! way* in one situation only: it may be from a backup itself, and its committed entries contradict a majority of the
//! same voters. It then sets its directories aside, and joins as an empty node.
//!
//! It cannot keep its partitions then: they may have other records under the same leader epochs and producer ids.

use std::collections::BTreeSet;

use klamm_protocol::ids::BrokerId;
use klamm_storage::log_dir::set_aside::KEEP_FILE;

use super::MetadataStateMachine;
use crate::applied::MetadataFailure;
use crate::download::{SnapshotChunkRequest, SnapshotDownload};
use crate::image::{MetadataImage, PartitionState};
use crate::quorum::{LogConflict, MessagePurpose, node_of};
use crate::snapshot::SnapshotChunk;

/// A leader has a majority if its heartbeats arrive in this many ticks. One without steps down within ten heartbeats.
const HEARTBEATS: u64 = 30;
/// A node exits with advice for the operator if its dispute is not decided within this many ticks.
const UNDECIDED_TICKS: u64 = 1_200;
/// A node that has had a leader for this many ticks was not restored from a backup. A restored node has a leader only
/// for a moment, until the conflict shows.
const LED_TICKS: u64 = 100;

/// Evidence that this node has taken part in its cluster, and is not a backup that has just been started.
pub(super) struct Participation {
    /// The first index that the log lacked at the start.
    next_index: u64,
    /// The ticks with a leader, and without a dispute.
    led_ticks: u64,
    /// This process has taken part, or an earlier one has left [`KEEP_FILE`].
    is_live: bool,
}

impl Participation {
    pub(super) fn new(next_index: u64) -> Participation {
        Participation {
            next_index,
            led_ticks: 0,
            is_live: false,
        }
    }
}

/// An outcome of a dispute that the next start has to know. The node writes it to a file, and then exits.
pub(crate) enum DisputeOutcome {
    /// The node sets its directories aside, and joins as an empty node.
    GivesWay,
    /// The node keeps its data, and exits with this advice. Without the file, it would look like a backup after a
    /// supervisor restarts it.
    Stays(String),
}

impl DisputeOutcome {
    pub(crate) fn failure(&self) -> MetadataFailure {
        match self {
            DisputeOutcome::GivesWay => MetadataFailure::GivesWay,
            DisputeOutcome::Stays(advice) => MetadataFailure::Forgotten(advice.clone()),
        }
    }
}

/// A conflict with one leader.
pub(super) struct LogDispute {
    conflict: LogConflict,
    /// The leader's Raft id, and its term.
    leader: u64,
    term: u64,
    /// The tick at which the dispute began.
    since: u64,
    /// The number of ticks in which a heartbeat of that term has arrived, and the last such tick.
    heartbeats: (u64, u64),
    /// Downloads the leader's image, once the leader has shown that it has a majority. The image names the voters of
    /// that majority.
    download: Option<SnapshotDownload>,
}

impl LogDispute {
    /// The next request for the leader's image, if one is due.
    pub(super) fn question(&mut self) -> Option<(BrokerId, SnapshotChunkRequest)> {
        self.download.as_mut()?.question()
    }

    fn admits(&self, from: u64, purpose: MessagePurpose, term: u64) -> bool {
        let is_leader = from == self.leader;
        match (self.conflict, purpose) {
            (_, MessagePurpose::Response) | (LogConflict::Diverged, MessagePurpose::Vote) => true,
            // The other log must not be elected again.
            (LogConflict::Diverged, _) => !is_leader,
            // Only the leader is known to have the entries that were committed with this node's acknowledgement.
            (LogConflict::Forgotten, MessagePurpose::Campaign) => is_leader,
            (LogConflict::Forgotten, MessagePurpose::Vote) => false,
            // The leader of a later term finds out again where this log ends.
            (LogConflict::Forgotten, MessagePurpose::Heartbeat | MessagePurpose::Leading) => term > self.term,
        }
    }
}

impl MetadataStateMachine {
    /// Whether a member's message may be passed on to Raft.
    pub(super) fn admits(&mut self, from: u64, message: &[u8]) -> bool {
        // Before a node knows its cluster, it may have committed the empty entries of other leaders.
        let is_member = self.directory_of(from).is_some();
        match self.quorum.conflict(message) {
            Some((conflict, term)) if is_member || conflict == LogConflict::Forgotten => {
                self.dispute_with(from, term, conflict);
            }
            _ => {}
        }
        let Some(dispute) = &mut self.dispute else {
            return self.dispute_outcome.is_none();
        };
        let Some((purpose, term)) = MessagePurpose::of(message) else {
            return false;
        };
        if (from, purpose) == (dispute.leader, MessagePurpose::Heartbeat) && term >= dispute.term {
            if term > dispute.term && dispute.conflict == LogConflict::Diverged {
                (dispute.term, dispute.heartbeats) = (term, (0, 0));
            }
            if term == dispute.term && dispute.heartbeats.1 != self.ticks {
                dispute.heartbeats = (dispute.heartbeats.0 + 1, self.ticks);
            }
        }
        dispute.admits(from, purpose, term)
    }

    fn dispute_with(&mut self, leader: u64, term: u64, conflict: LogConflict) {
        let is_known =
            |dispute: &LogDispute| term < dispute.term || (dispute.leader, dispute.term) == (leader, term);
        if self.dispute_outcome.is_some() || self.dispute.as_ref().is_some_and(is_known) {
            return;
        }
        tracing::warn!(leader = %node_of(leader),
            "this node's metadata log does not fit the leader's: one of them is from a backup"
        );
        self.dispute = Some(LogDispute {
            conflict,
            leader,
            term,
            since: self.ticks,
            heartbeats: (0, 0),
            download: None,
        });
        // Without a leader, this node's broker does not register, and serves nothing from its own metadata.
        self.quorum.is_gone(leader);
    }

    /// Makes this node keep its data in any dispute. Call it if an earlier process has left [`KEEP_FILE`].
    pub(crate) fn keep_data(&mut self) {
        self.participation.is_live = true;
    }

    /// Ends a dispute that is decided.
    pub(super) fn tick_dispute(&mut self) {
        let participation = &mut self.participation;
        participation.is_live |=
            participation.led_ticks > LED_TICKS || self.applied.at().index >= participation.next_index;
        let Some(dispute) = &mut self.dispute else {
            participation.led_ticks += u64::from(self.quorum.leader().0.is_some());
            return;
        };
        let has_majority = dispute.heartbeats.0 >= HEARTBEATS;
        if self.applied.at().term > dispute.term {
            self.dispute = None;
        } else if self.ticks - dispute.since > UNDECIDED_TICKS {
            self.end_dispute("no majority of the voters agrees");
        } else if has_majority && dispute.conflict == LogConflict::Forgotten {
            // This node's image is outdated, so it cannot tell which records only its log directories have.
            self.end_dispute("the leader counts on those entries");
        } else if has_majority {
            let leader = node_of(dispute.leader);
            dispute
                .download
                .get_or_insert_with(|| SnapshotDownload::new(leader))
                .tick();
        }
    }

    /// Adds a chunk of the leader's image, if a dispute waits for one. Returns whether it does.
    pub(super) fn on_disputed_chunk(&mut self, chunk: &SnapshotChunk) -> bool {
        let Some(dispute) = &mut self.dispute else {
            return false;
        };
        match dispute.download.as_mut().map(|download| download.take(chunk)) {
            None => return false,
            Some(Err(failure)) => self.fail(failure),
            Some(Ok(false)) => {}
            Some(Ok(true)) => {
                let (theirs, _) = dispute.download.take().expect("it is there").finish();
                self.decide_dispute(&theirs);
            }
        }
        true
    }

    /// Decides a dispute with a leader that has a majority. `theirs` is that leader's image.
    fn decide_dispute(&mut self, theirs: &MetadataImage) {
        if voters_of(theirs) != voters_of(self.image()) {
            self.end_dispute("the leader counts other voters than this node");
        } else if let Some(name) = partition_at_risk(self.image(), self.formation.node_id) {
            self.end_dispute(&format!("too few other replicas of {name} are in sync"));
        } else if self.participation.is_live {
            self.end_dispute(&format!(
                "it was part of the running cluster, which the file {KEEP_FILE} records"
            ));
        } else {
            (self.dispute, self.dispute_outcome) = (None, Some(DisputeOutcome::GivesWay));
        }
    }

    /// Stops the node with advice for the operator.
    fn end_dispute(&mut self, obstacle: &str) {
        let Some(LogDispute { conflict, .. }) = self.dispute.take() else {
            return;
        };
        let dispute_outcome = DisputeOutcome::Stays(advice(conflict, obstacle));
        if conflict == LogConflict::Diverged && self.participation.is_live {
            self.dispute_outcome = Some(dispute_outcome);
        } else {
            self.fail(dispute_outcome.failure());
        }
    }
}

/// The Raft ids of the members with a vote.
fn voters_of(image: &MetadataImage) -> BTreeSet<u64> {
    let voters = image.voters.iter().filter(|voter| !voter.is_learner);
    voters.map(|voter| voter.raft_id).collect()
}

/// The name of a partition whose committed records the cluster could lose if this node discards its data.
fn partition_at_risk(image: &MetadataImage, node: BrokerId) -> Option<String> {
    let voters = voters_of(image).len();
    let is_alone = |partition: &PartitionState| {
        let whole = partition.isr.iter().chain(partition.elr()).copied();
        is_needed(node, &whole.chain(partition.last_leader()).collect(), voters)
    };
    image.topics().find_map(|topic| {
        let index = topic.partitions.iter().position(is_alone)?;
        Some(format!("{}-{index}", topic.name))
    })
}

/// Whether the node is one of `holders`, and these are so few that all of them could discard their data. A whole
/// minority of the voters may do that at once.
fn is_needed(node: BrokerId, holders: &BTreeSet<BrokerId>, voters: usize) -> bool {
    let minority = (voters.saturating_sub(1) / 2).max(1);
    holders.contains(&node) && holders.len() <= minority
}

fn advice(conflict: LogConflict, obstacle: &str) -> String {
    let (what, keep) = match conflict {
        LogConflict::Diverged => (
            "voters were restored from backups of another time, and the leader's log contradicts this node's",
            "To keep this node's state: stop the others, run `klamm cluster recover` on this node's directory, and start \
             them with empty log directories",
        ),
        LogConflict::Forgotten => (
            "its log ends before entries that it had acknowledged, as if it was restored from a backup",
            "To keep this node's partitions: restart the active controller (`klamm cluster` names it) while all other voters \
             run, and then start this node",
        ),
    };
    format!(
        "{what}. It does not join by itself, as {obstacle}. {keep}. To go on without its data: start this node with empty \
         log directories. It then copies its partitions from their other in-sync replicas. Only for topics that stay offline, \
         set unclean.leader.election.enable=true, which gives up the records that this node alone had"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_does_not_count_on_holders_that_may_give_way_with_it() {
        let needs_first = |holders: &[i32], voters| {
            is_needed(
                BrokerId(1),
                &holders.iter().copied().map(BrokerId).collect(),
                voters,
            )
        };
        assert!(needs_first(&[1], 3) && needs_first(&[1, 2], 5));
        assert!(!needs_first(&[1, 2], 3) && !needs_first(&[1, 2, 3], 5) && !needs_first(&[2], 5));
    }
}
