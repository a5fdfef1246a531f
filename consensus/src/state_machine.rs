//! The metadata node's state machine, which does no I/O. This file has its state, and applies what Raft has committed.
//! Read on in `leader`, which decides requests, and in `messages`, which handles the messages of other members.
//!
//! There are two images. The applied one has everything committed, and is published to brokers. A leader also has the
//! decided one, which includes its proposals, and decides requests against that. A leader's proposals are committed in
//! order or not at all, so the applied image catches up with the decided one.

mod catch_up;
mod contact;
mod dispute;
mod formation;
mod handovers;
mod leader;
mod liveness;
mod messages;
mod step_queue;
mod steps;

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::ids::BrokerId;
use klamm_protocol::{ErrorCode, Uuid};

use crate::api_error::ApiError;
use crate::applied::{AppliedImage, MetadataFailure, PublishedImage};
use crate::controller::Controller;
use crate::download::{ServedSnapshots, SnapshotDownload};
use crate::image::{MetadataImage, Voter};
use crate::output::PeerRequest;
use crate::quorum::{
    ElectionTimeouts, LogEntry, LogPosition, Quorum, QuorumError, QuorumMembers, RaftStartState, Vote,
};
use crate::random::Random;
use crate::request::ControllerResponse;
use crate::tick::TICK_MS;
use catch_up::ObserverState;
pub(crate) use contact::LastContact;
pub(crate) use dispute::DisputeOutcome;
use dispute::{LogDispute, Participation};
pub(crate) use formation::FormationConfig;
use formation::formed_by;
use leader::LeaderState;

/// The state on disk when the node starts.
#[derive(Debug, Default)]
pub(crate) struct RecoveredState {
    pub(crate) vote: Vote,
    /// Entries up to this index are committed.
    pub(crate) committed: u64,
    /// The position of `image` in the log.
    pub(crate) origin: LogPosition,
    pub(crate) image: MetadataImage,
    /// The entries after `origin`.
    pub(crate) entries: Vec<LogEntry>,
}

pub(crate) struct MetadataStateMachine {
    pub(crate) quorum: Quorum,
    controller: Controller,
    pub(crate) random: Random,
    pub(crate) formation: FormationConfig,
    /// Directories of the voters, from their messages before the cluster was formed.
    directories: BTreeMap<u64, Uuid>,
    pub(crate) applied: AppliedImage,
    leading: Option<LeaderState>,
    offers: ServedSnapshots,
    download: Option<SnapshotDownload>,
    /// Observers: nodes that follow the committed log but are not members of the quorum.
    followers: BTreeMap<(BrokerId, Uuid), ObserverState>,
    /// The applied index at the last check for idle metadata.
    index_at_last_check: u64,
    previous_leader: Option<liveness::PreviousLeader>,
    pub(crate) ticks: u64,
    /// The real time since the last tick.
    ms_since_tick: u64,
    /// The last tick at which partitions have returned to their preferred leaders.
    leaders_returned_at: Option<u64>,
    /// A leader has responded that this node is not a member of its quorum.
    pub(crate) is_not_member: bool,
    /// This process has started without a cluster on its disk.
    began_empty: bool,
    dispute: Option<LogDispute>,
    participation: Participation,
    pub(crate) dispute_outcome: Option<DisputeOutcome>,
    /// The tick from which this node may log again that it is waiting to join the quorum.
    next_warning: u64,
    /// The tick of this node's last request to join.
    pub(crate) join_requested_at: u64,
    /// The image comes from a snapshot that is not durable yet.
    installed: bool,
    responses: Vec<(u64, ControllerResponse)>,
    failure: Option<MetadataFailure>,
    failed: bool,
}

/// Why the state machine cannot start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error(transparent)]
    Quorum(#[from] QuorumError),
    #[error(transparent)]
    Failure(#[from] MetadataFailure),
}

impl MetadataStateMachine {
    /// Starts from the state on disk. A single voter leads at once, and forms its cluster if there is none.
    pub(crate) fn start(
        saved: RecoveredState,
        formation: FormationConfig,
        controller: Controller,
        mut random: Random,
    ) -> Result<MetadataStateMachine, StartError> {
        let first_members = saved.first_members();
        let rules = controller.rules();
        let ticks = |ms: Option<u64>| usize::try_from(ms?.div_ceil(TICK_MS)).ok();
        let start = RaftStartState {
            timeouts: ElectionTimeouts::new(
                ticks(rules.quorum_fetch_timeout_ms()),
                ticks(rules.quorum_election_timeout_ms()),
            ),
            raft_id: formation.raft_id,
            vote: saved.vote,
            votes: 0,
            applied: saved.origin.index,
            origin: saved.origin,
            members: members_of(first_members.as_ref().unwrap_or(&formation.voters)),
            entries: saved.entries,
            committed: saved.committed,
        };
        let own = Random::new(random.draw());
        let quorum = Quorum::start(start, own)?;
        let mut state_machine = MetadataStateMachine {
            participation: Participation::new(quorum.next_index()),
            quorum,
            controller,
            random,
            directories: BTreeMap::from([(formation.raft_id, formation.directory_id)]),
            formation,
            applied: AppliedImage::new(saved.image, saved.origin),
            leading: None,
            offers: ServedSnapshots::default(),
            download: None,
            followers: BTreeMap::new(),
            index_at_last_check: 0,
            previous_leader: None,
            ticks: 0,
            ms_since_tick: 0,
            leaders_returned_at: None,
            is_not_member: false,
            began_empty: first_members.is_none(),
            dispute: None,
            dispute_outcome: None,
            next_warning: 0,
            join_requested_at: 0,
            installed: false,
            responses: Vec::new(),
            failure: None,
            failed: false,
        };
        state_machine.follow_quorum();
        match state_machine.failure.take() {
            Some(failure) => Err(failure.into()),
            None => Ok(state_machine),
        }
    }

    pub(crate) fn advance_clock(&mut self, passed_ms: u64) {
        self.ms_since_tick = self.ms_since_tick.saturating_add(passed_ms);
        self.quorum.advance_clock(passed_ms);
    }

    pub(crate) fn tick(&mut self) {
        self.ticks += 1;
        self.quorum.tick();
        let passed_ms = std::mem::take(&mut self.ms_since_tick);
        self.run_periodic_tasks(passed_ms);
        self.tick_catch_up();
        self.tick_dispute();
        self.follow_quorum();
    }

    /// Call when the log up to `index` is durable.
    pub(crate) fn log_is_durable(&mut self, index: u64) {
        self.quorum.log_is_durable(index);
        self.follow_quorum();
    }

    /// Call when the vote with this number is durable.
    pub(crate) fn vote_is_durable(&mut self, number: u64) {
        self.quorum.vote_is_durable(number);
        self.follow_quorum();
    }

    /// Call when the snapshot of [`MetadataStateMachine::installed`] is durable.
    pub(crate) fn snapshot_is_durable(&mut self) {
        self.installed = false;
        self.quorum.snapshot_is_durable();
        self.follow_quorum();
    }

    /// Applies what the quorum has decided: the leader, committed entries, a snapshot.
    ///
    /// The order matters. A node that lost the leadership does not know whether an index still holds its own
    /// proposal. So it first refuses all waiting requests, and applies entries after that.
    pub(crate) fn follow_quorum(&mut self) {
        if self.failed {
            return;
        }
        let (_, term) = self.quorum.leader();
        if self
            .leading
            .as_ref()
            .is_some_and(|l| l.term != term || !self.quorum.is_leader())
        {
            self.stop_leading(&ApiError::code(ErrorCode::NOT_CONTROLLER));
        }
        let entries = self.quorum.take_committed();
        // An earlier release restored a backup as a snapshot at entry 1 of term 1. Empty nodes that elect a leader
        // among themselves create an entry at the same position. So they need a later snapshot, like the nodes that
        // join a newly formed cluster.
        let is_restored =
            self.applied.at() == LogPosition { index: 1, term: 1 } && self.applied.image().voters.len() == 1;
        let was_formed = !self.applied.image().cluster_id.is_empty() && !is_restored;
        let displaced = self.image().displaced_count();
        if let Err(failure) = self.applied.apply(&entries) {
            return self.fail(failure);
        }
        if self.image().displaced_count() < displaced {
            self.leaders_returned_at = Some(self.ticks);
        }
        let partitions = self.image().partition_count();
        self.quorum.keep_entries_for(partitions);
        if self.formation.wants_vote && self.votes() {
            self.formation.wants_vote = false;
        }
        if !was_formed && !self.applied.image().cluster_id.is_empty() {
            // The log does not list the members before that entry, so a later member needs a snapshot. The entries
            // after it stay for other members: only entries show that a member's log has diverged, a snapshot does not.
            let is_alone = self.image().voters.len() == 1;
            let first = entries
                .iter()
                .find(|entry| !is_alone && formed_by(entry).is_some());
            let index = first.map_or(self.applied.at().index, |entry| entry.index);
            self.quorum.forget_up_to(index);
        }
        if self.leading.is_none() && self.quorum.is_leader() {
            self.begin_leading(term);
        }
        self.form();
        self.send_responses();
        match self.quorum.offered_by() {
            Some(leader) if self.download.as_ref().is_none_or(|d| d.from() != leader) => {
                self.download = Some(SnapshotDownload::new(leader));
            }
            _ => {}
        }
    }

    /// Stops the node: it decides and applies nothing more, and fails all waiting requests with an error that means
    /// "outcome unknown".
    pub(crate) fn fail(&mut self, failure: MetadataFailure) {
        if self.failed {
            return;
        }
        self.stop_leading(&failed());
        self.failed = true;
        self.failure = Some(failure);
    }

    /// Whether this node has failed. It writes nothing then.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed
    }

    /// The request to another node, if one is due.
    pub(crate) fn question(&mut self) -> Option<(BrokerId, PeerRequest)> {
        if self.failed {
            return None;
        }
        let disputed = self.dispute.as_mut().and_then(LogDispute::question);
        if let Some((to, request)) = disputed.or_else(|| self.download.as_mut()?.question()) {
            return Some((to, PeerRequest::Snapshot(request)));
        }
        let (to, member) = self.join_request()?;
        Some((to, PeerRequest::Join(member)))
    }

    /// Whether the image comes from a snapshot that is not durable yet. Until it is, the log is not written.
    pub(crate) fn installed(&self) -> bool {
        self.installed
    }

    pub(crate) fn image(&self) -> &Arc<MetadataImage> {
        self.applied.image()
    }

    /// The members as of the last applied entry. If that is before the entry that formed the cluster, they are the first
    /// voters: Raft applies the changes in the log to them.
    pub(crate) fn members(&self) -> QuorumMembers {
        if self.image().cluster_id.is_empty() {
            let first = self.quorum.entries_from(0).iter().find_map(formed_by);
            return members_of(&first.unwrap_or_default());
        }
        members_of(&self.image().voters)
    }

    /// Whether this node is a voter, as of the last applied entry.
    fn votes(&self) -> bool {
        let mut voters = self.applied.image().voters.iter();
        voters.any(|voter| voter.raft_id == self.formation.raft_id && !voter.is_learner)
    }

    /// The last entry in the image.
    pub(crate) fn applied_at(&self) -> LogPosition {
        self.applied.at()
    }

    pub(crate) fn take_responses(&mut self) -> Vec<(u64, ControllerResponse)> {
        std::mem::take(&mut self.responses)
    }

    pub(crate) fn take_published(&mut self) -> Vec<PublishedImage> {
        self.applied.take_published()
    }

    pub(crate) fn take_failure(&mut self) -> Option<MetadataFailure> {
        self.failure.take()
    }
}

fn failed() -> ApiError {
    ApiError::new(
        ErrorCode::UNKNOWN_SERVER_ERROR,
        "The metadata log of this node has failed.",
    )
}

fn members_of(voters: &[Voter]) -> QuorumMembers {
    let ids = |learners: bool| {
        let ids = voters.iter().filter(|voter| voter.is_learner == learners);
        ids.map(|voter| voter.raft_id).collect()
    };
    QuorumMembers {
        voters: ids(false),
        learners: ids(true),
    }
}
