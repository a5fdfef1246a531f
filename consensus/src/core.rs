//! The metadata node without its disk: decides requests, proposes their records, and answers once these are committed
//! and applied.
//!
//! There are two images. The applied one has everything committed, and is published to brokers. A leader also has the
//! decided one, which includes its proposals, and decides requests against that. A leader's proposals are committed
//! in order or not at all, so the applied image catches up with the decided one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use klamm_protocol::ids::BrokerId;
use klamm_protocol::{ErrorCode, Str, Uuid};

use crate::applied::{Applied, MetadataFailure, Published, apply};
use crate::controller::{Controller, Decision, SAFE_DEFAULTS, SAFE_REPLICAS, Sessions, Task};
use crate::download::{Download, Offers, SnapshotQuestion};
use crate::follower::{LogAnswer, LogContent};
use crate::image::{ConfigResource, MetadataDelta, MetadataImage, Voter};
use crate::output::Question;
use crate::peers::{QuorumMessages, Rejection};
use crate::quorum::{LogEntry, Members, Origin, Quorum, QuorumError, Start, Vote, node_of};
use crate::random::Random;
use crate::record::{
    ClusterFormed, ConfigRecord, ConfigsChanged, FeatureRecord, MAX_RECORD_BYTES, MetadataRecord,
};
use crate::recovery::is_retired;
use crate::refusal::Refusal;
use crate::replay::replay;
use crate::request::{ControllerRequest, ControllerResponse};
use crate::snapshot::{SnapshotPiece, voter_record};

/// The time between two ticks, in milliseconds.
pub const TICK_MS: u64 = 50;

/// The maximum number of requests that may wait for their records to be committed. The next constant limits
/// their bytes.
const MAX_WAITING: usize = 10_000;
const MAX_WAITING_BYTES: usize = 64 * 1024 * 1024;
/// The leader forgets an observer after this many ticks without a request (Kafka: five minutes).
const FOLLOWER_TICKS: u64 = 6_000;
/// Ticks between two rounds of unclean elections (Kafka: `unclean.leader.election.interval.ms`, five minutes).
const UNCLEAN_TICKS: u64 = 6_000;
/// Ticks between two checks whether internal topics have all their replicas.
const GROW_TICKS: u64 = 200;
/// The metadata counts as quiet after this many ticks without an entry.
const QUIET_TICKS: u64 = 100;
/// Ticks between two log lines of a node that waits to be let in.
const WARNING_TICKS: u64 = 600;
/// Bytes of entries in one response to an observer.
const FOLLOW_BYTES: usize = 1024 * 1024;

/// How to form the cluster, if that was not done yet.
#[derive(Clone, Debug)]
pub(crate) struct Formation {
    pub(crate) cluster_id: Option<Str>,
    /// This node.
    pub(crate) node_id: BrokerId,
    pub(crate) raft_id: u64,
    pub(crate) directory_id: Uuid,
    /// Where other voters reach this node; `None` if they cannot.
    pub(crate) address: Option<(Str, u16)>,
    /// The node has joined the quorum to become a voter, and repeats that request until it is one.
    pub(crate) wants_vote: bool,
    /// The first voters of the cluster, in their first incarnation.
    pub(crate) voters: Vec<Voter>,
    pub(crate) features: Vec<(Str, i16)>,
    /// A broker is fenced after this many ticks without a heartbeat.
    pub(crate) session_ticks: u64,
}

/// The state on disk when the node starts.
#[derive(Debug, Default)]
pub(crate) struct Saved {
    pub(crate) vote: Vote,
    /// Entries up to this index are committed.
    pub(crate) committed: u64,
    /// The position of `image` in the log.
    pub(crate) origin: Origin,
    pub(crate) image: MetadataImage,
    /// The log behind `origin`.
    pub(crate) entries: Vec<LogEntry>,
}

pub(crate) struct Core {
    pub(crate) quorum: Quorum,
    controller: Controller,
    pub(crate) random: Random,
    pub(crate) formation: Formation,
    /// Directories of the voters, from their messages before the cluster was formed.
    directories: BTreeMap<u64, Uuid>,
    pub(crate) applied: Applied,
    leading: Option<Leading>,
    offers: Offers,
    download: Option<Download>,
    /// Observers: nodes that follow the committed log but are not members of the quorum.
    followers: BTreeMap<(BrokerId, Uuid), Follower>,
    /// The applied index at the last multiple of [`QUIET_TICKS`].
    index_at_last_look: u64,
    /// The last leader other than this node.
    led_before: Option<BrokerId>,
    pub(crate) ticks: u64,
    /// A leader has answered that this node is not a member of its quorum.
    pub(crate) is_disowned: bool,
    /// This process has started without a cluster on its disk.
    began_empty: bool,
    /// The tick from which this node may log again that it waits to be let in.
    next_warning: u64,
    /// The tick at which this node last asked to join.
    pub(crate) asked_to_join: u64,
    /// The image comes from a snapshot that is not durable yet.
    installed: bool,
    answers: Vec<(u64, ControllerResponse)>,
    failure: Option<MetadataFailure>,
    failed: bool,
}

/// An observer, as the leader knows it from its requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Follower {
    pub(crate) index: u64,
    pub(crate) heard: LastContact,
}

/// When a leader last heard from another node, in ticks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LastContact {
    pub(crate) last: u64,
    /// The last time that the node had all committed entries.
    pub(crate) caught_up: Option<u64>,
}

impl LastContact {
    fn again(&mut self, now: u64, is_caught_up: bool) {
        self.last = now;
        self.caught_up = is_caught_up.then_some(now).or(self.caught_up);
    }
}

/// The state of a leader, for one term.
struct Leading {
    term: u64,
    /// The tick at which it began.
    since: u64,
    /// The last tick at which each member was answering this leader.
    answered: BTreeMap<u64, u64>,
    /// The image with all proposals applied.
    decided: MetadataImage,
    sessions: Sessions,
    /// The other members, by Raft id.
    heard: BTreeMap<u64, LastContact>,
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
}

/// An answer to be sent once `index` is applied, if this node still leads then.
struct Waiting {
    index: u64,
    bytes: usize,
    token: u64,
    response: ControllerResponse,
}

/// Why the core cannot start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error(transparent)]
    Quorum(#[from] QuorumError),
    #[error(transparent)]
    Failure(#[from] MetadataFailure),
}

impl Core {
    /// Starts from the state on disk. A single voter leads at once, and forms its cluster if there is none.
    pub(crate) fn start(
        saved: Saved,
        formation: Formation,
        controller: Controller,
        mut random: Random,
    ) -> Result<Core, StartError> {
        let start = Start {
            raft_id: formation.raft_id,
            vote: saved.vote,
            votes: 0,
            applied: saved.origin.index,
            origin: saved.origin,
            members: members_at_start(&saved, &formation),
            entries: saved.entries,
            committed: saved.committed,
        };
        let own = Random::new(random.draw());
        let mut core = Core {
            quorum: Quorum::start(start, own)?,
            controller,
            random,
            directories: BTreeMap::from([(formation.raft_id, formation.directory_id)]),
            formation,
            applied: Applied::new(saved.image, saved.origin),
            leading: None,
            offers: Offers::default(),
            download: None,
            followers: BTreeMap::new(),
            index_at_last_look: 0,
            led_before: None,
            ticks: 0,
            is_disowned: false,
            began_empty: false,
            next_warning: 0,
            asked_to_join: 0,
            installed: false,
            answers: Vec::new(),
            failure: None,
            failed: false,
        };
        core.follow_quorum();
        core.began_empty = core.image().cluster_id.is_empty();
        match core.failure.take() {
            Some(failure) => Err(failure.into()),
            None => Ok(core),
        }
    }

    /// Takes a request; the answer carries `token`.
    pub(crate) fn request(&mut self, token: u64, request: ControllerRequest) {
        // This heartbeat may wait for a busy controller, so count it now: the broker must not be fenced
        // because of that wait.
        if let (ControllerRequest::Heartbeat(heartbeat), Some(leading)) = (&request, &mut self.leading)
            && let Some(broker) = leading.decided.broker(heartbeat.broker_id)
            && broker.epoch == heartbeat.broker_epoch
        {
            leading.sessions.heard_from(heartbeat.broker_id);
        }
        let busy = |l: &Leading| l.waiting.len() >= MAX_WAITING || l.waiting_bytes >= MAX_WAITING_BYTES;
        let refusal = if self.failed {
            failed()
        } else if !self.quorum.takes_proposals() || !self.is_formed() {
            Refusal::code(ErrorCode::NOT_CONTROLLER)
        } else if self.leading.as_ref().is_some_and(busy) {
            Refusal::new(
                ErrorCode::REQUEST_TIMED_OUT,
                "Too many requests wait for the metadata log.",
            )
        } else {
            return self.decide(token, request);
        };
        self.answers.push((token, ControllerResponse::Refused(refusal)));
    }

    fn is_formed(&self) -> bool {
        self.leading
            .as_ref()
            .is_some_and(|leading| !leading.decided.cluster_id.is_empty())
    }

    fn decide(&mut self, token: u64, request: ControllerRequest) {
        match &request {
            ControllerRequest::JoinQuorum(member) => return self.join_quorum(token, member),
            ControllerRequest::RemoveVoter {
                node_id,
                directory_id,
            } => {
                return self.remove_voter(token, *node_id, *directory_id);
            }
            _ => {}
        }
        let leading = self.leading.as_mut().expect("it takes proposals, so it leads");
        let next_index = self.quorum.next_index();
        let Decision {
            records,
            response,
            image,
        } = self.controller.decide(
            &leading.decided,
            &mut leading.sessions,
            request,
            next_index,
            &mut self.random,
        );
        let values: Vec<_> = records.iter().map(MetadataRecord::encode).collect();
        if values.iter().any(|value| value.len() > MAX_RECORD_BYTES) {
            let refusal = Refusal::new(
                ErrorCode::POLICY_VIOLATION,
                "The request asks for too much at once.",
            );
            self.answers.push((token, ControllerResponse::Refused(refusal)));
            return;
        }
        for value in &values {
            assert!(
                self.quorum.propose(value),
                "a leader without a limit on what waits takes every proposal"
            );
        }
        leading.decided = image;
        self.wait(token, values.iter().map(|value| value.len()).sum(), response);
    }

    /// Holds an answer back until every proposal that it is based on is committed. This applies to answers
    /// without records too: the controller must not report that a topic exists while a crash may still remove
    /// it.
    pub(crate) fn wait(&mut self, token: u64, bytes: usize, response: ControllerResponse) {
        let Some(leading) = &mut self.leading else {
            let response = ControllerResponse::Refused(Refusal::code(ErrorCode::NOT_CONTROLLER));
            return self.answers.push((token, response));
        };
        leading.waiting_bytes += bytes;
        leading.waiting.push_back(Waiting {
            index: self.quorum.next_index() - 1,
            bytes,
            token,
            response,
        });
        self.follow_quorum();
    }

    pub(crate) fn tick(&mut self) {
        self.ticks += 1;
        let (now, leads) = (self.ticks, self.quorum.is_leader());
        self.followers
            .retain(|_, follower| leads && now - follower.heard.last < FOLLOWER_TICKS);
        self.quorum.tick();
        self.work();
        self.forget_entries_if_alone();
        self.offers.tick();
        if let Some(download) = &mut self.download {
            download.tick();
        }
        self.follow_quorum();
    }

    /// Applied entries stay in memory for nodes that lag. A node that is alone frees them once nothing changes any more. If it
    /// did so while entries come, a new node would never find the entries after its snapshot.
    fn forget_entries_if_alone(&mut self) {
        if self.ticks.is_multiple_of(QUIET_TICKS) {
            let index = self.applied.at().index;
            let is_quiet = std::mem::replace(&mut self.index_at_last_look, index) == index;
            if is_quiet && self.image().voters.len() == 1 && self.followers.is_empty() {
                self.quorum.forget_up_to(index);
            }
        }
    }

    /// Runs a leader's periodic tasks.
    fn work(&mut self) {
        let Some(leading) = self
            .leading
            .as_mut()
            .filter(|_| self.quorum.takes_proposals() && !self.failed)
        else {
            return;
        };
        leading.sessions.tick();
        // A single broker runs with its controller in one process, and sends no heartbeats. A broker whose
        // settings name other voters does send them, and after a crash it cannot register before its old
        // session has ended.
        if self.formation.voters.len() == 1 && leading.decided.brokers().nth(1).is_none() {
            leading.sessions.heard_from(self.formation.node_id);
        }
        // One at a time: each decision builds on the one before.
        while let Some(broker) = self.leading.as_ref().and_then(|l| l.sessions.overdue(&l.decided)) {
            tracing::warn!(%broker, "the broker does not show itself and is fenced");
            self.run(Task::Fence(broker));
        }
        self.record_own_address();
        if self.ticks.is_multiple_of(GROW_TICKS) {
            self.run(Task::Grow);
        }
        let balance_ms = self.controller.leader_balance_ms();
        if balance_ms.is_some_and(|ms| self.ticks.is_multiple_of(ms / TICK_MS)) {
            self.run(Task::Balance);
        }
        if self.ticks.is_multiple_of(UNCLEAN_TICKS) {
            self.run(Task::ElectUncleanly);
        }
    }

    fn run(&mut self, task: Task) {
        let Some(leading) = &mut self.leading else {
            return;
        };
        let next_index = self.quorum.next_index();
        let (records, image) = self.controller.decide_task(
            &leading.decided,
            &mut leading.sessions,
            task,
            next_index,
            &mut self.random,
        );
        leading.decided = image;
        for record in records {
            assert!(
                self.quorum.propose(&record.encode()),
                "a leader takes every proposal"
            );
        }
    }

    /// A broker's connection closed: it is fenced soon, unless it sends a heartbeat on another one.
    pub(crate) fn suspect(&mut self, broker: BrokerId) {
        if let Some(leading) = &mut self.leading {
            leading.sessions.suspect(broker);
        }
    }

    /// A voter's connection closed.
    pub(crate) fn is_gone(&mut self, raft_id: u64) {
        self.quorum.is_gone(raft_id);
        self.follow_quorum();
    }

    /// Takes messages from another voter.
    pub(crate) fn receive(&mut self, messages: &QuorumMessages) -> Result<(), Rejection> {
        self.check_identity(messages)?;
        // Before a node knows its cluster, it may have committed the empty entries of other leaders.
        let is_member = self.directory_of(messages.from_raft_id).is_some();
        for message in &messages.messages {
            if is_member && self.quorum.contradicts(message) {
                self.fail(diverged());
                return Ok(());
            }
            self.quorum.step(message);
        }
        self.follow_quorum();
        if let Some(leading) = &mut self.leading
            && let Some(index) = self.quorum.matched_index(messages.from_raft_id)
        {
            let heard = leading.heard.entry(messages.from_raft_id).or_default();
            heard.again(self.ticks, index >= self.quorum.committed_index());
            if self.quorum.is_active(messages.from_raft_id) {
                leading.answered.insert(messages.from_raft_id, self.ticks);
            }
        }
        Ok(())
    }

    /// Checks that sender and receiver are the expected members. A node with a wiped disk has another
    /// directory id. It has lost its vote, so it must neither vote nor be counted.
    fn check_identity(&mut self, messages: &QuorumMessages) -> Result<(), Rejection> {
        let (ours, theirs) = (self.cluster_id(), &messages.cluster_id);
        if !ours.is_empty() && !theirs.is_empty() && ours != theirs {
            return Err(Rejection::OtherCluster);
        }
        let is_member = self.directory_of(messages.from_raft_id) == Some(messages.from_directory);
        if !is_member && is_retired(self.image(), messages.from_directory) {
            return Err(Rejection::OtherSender);
        }
        let (own, directory) = (self.formation.raft_id, self.formation.directory_id);
        let is_named = messages.to_directory == directory;
        if is_named && messages.to() == self.formation.node_id && messages.to_raft_id > own {
            self.adopt(messages.to_raft_id);
        }
        let is_meant = messages.to_directory.is_zero() || is_named;
        if messages.to_raft_id != self.formation.raft_id || !is_meant {
            return Err(Rejection::OtherReceiver);
        }
        let (sender, directory) = (messages.from_raft_id, messages.from_directory);
        let is_formed = !self.applied.image().cluster_id.is_empty();
        let voters = &self.applied.image().voters;
        match voters.iter().find(|voter| voter.raft_id == sender) {
            // The sender was a learner, so it cannot have forgotten a vote: it may join again with its new
            // disk.
            Some(known) if known.directory_id != directory && known.is_learner => {
                return Err(Rejection::NoMember);
            }
            Some(known) if known.directory_id != directory => return Err(Rejection::OtherSender),
            // Only a leader knows all members for sure; other nodes may be behind.
            None if is_formed && self.quorum.is_leader() => return Err(Rejection::NoMember),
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
    fn directory_of(&self, raft_id: u64) -> Option<Uuid> {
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
    pub(crate) fn rejected(&mut self, by: BrokerId, rejection: Rejection) {
        match rejection {
            Rejection::OtherSender if self.began_empty => self.await_replacement(by),
            Rejection::OtherSender => {
                let (own, directory) = (self.formation.node_id, self.formation.directory_id);
                let reason = format!(
                    "node {by} does not accept its log directory {directory}: another one has taken its place, or the \
                     cluster was recovered without it. Start this node with empty log directories. If another one has \
                     taken its place and this one is to count again: `klamm cluster remove-voter {own}`, start this \
                     node, `klamm cluster add-voter {own}`"
                );
                self.fail(MetadataFailure::Forgotten(reason));
            }
            Rejection::NoMember => self.is_disowned = true,
            // This node knows only the first voters, from its settings, and the quorum has changed since. The
            // leader will send the changes.
            Rejection::OtherReceiver if self.applied.image().cluster_id.is_empty() => self.is_disowned = true,
            _ => {
                tracing::warn!(node = %by, reason = %rejection, "messages to a voter of the quorum are refused")
            }
        }
    }

    /// This node's disk was replaced. It has forgotten its votes, so it asks to join under a new Raft id.
    fn await_replacement(&mut self, by: BrokerId) {
        // The answer may be older than this node's admission.
        if !self.image().cluster_id.is_empty() {
            return;
        }
        self.is_disowned = true;
        if self.ticks >= self.next_warning {
            self.next_warning = self.ticks + WARNING_TICKS;
            let own = self.formation.node_id;
            tracing::warn!(
                "node {by} knows another log directory of this node, whose disk is empty. It joins anew once a majority of \
                 the voters runs without it, and no other process is node {own}. If it does not, `klamm cluster \
                 remove-voter {own}` lets it in. If the majority is lost for good, run `klamm cluster recover` on a survivor"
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

    /// Call when the snapshot of [`Core::installed`] is durable.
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
        let (leader, term) = self.quorum.leader();
        if let Some(leader) = leader
            .map(node_of)
            .filter(|leader| *leader != self.formation.node_id)
        {
            self.led_before = Some(leader);
        }
        if self
            .leading
            .as_ref()
            .is_some_and(|l| l.term != term || !self.quorum.is_leader())
        {
            self.stop_leading(&Refusal::code(ErrorCode::NOT_CONTROLLER));
        }
        if self.quorum.has_forgotten() {
            let reason = "its log ends before entries that it had acknowledged".to_owned();
            return self.fail(MetadataFailure::Forgotten(reason));
        }
        let entries = self.quorum.take_committed();
        let was_formed = !self.applied.image().cluster_id.is_empty();
        if let Err(failure) = self.applied.apply(&entries) {
            return self.fail(failure);
        }
        if self.formation.wants_vote && self.votes() {
            self.formation.wants_vote = false;
        }
        if !was_formed && !self.applied.image().cluster_id.is_empty() {
            // The log does not list the members before this entry, so a later member needs a snapshot.
            self.quorum.forget_up_to(self.applied.at().index);
        }
        if self.leading.is_none() && self.quorum.is_leader() {
            self.begin_leading(term);
        }
        self.form();
        self.answer();
        match self.quorum.offered_by() {
            Some(leader) if self.download.as_ref().is_none_or(|d| d.from() != leader) => {
                self.download = Some(Download::new(leader));
            }
            _ => {}
        }
    }

    fn begin_leading(&mut self, term: u64) {
        // The log of a new leader has every committed entry, and all its other entries will be committed too.
        let mut decided = MetadataImage::clone(self.applied.image());
        for entry in self.quorum.entries_from(self.applied.at().index + 1) {
            if let Err(failure) = apply(&mut decided, &mut MetadataDelta::default(), &entry) {
                return self.fail(failure);
            }
        }
        let mut sessions = Sessions::new(&decided, self.formation.session_ticks);
        // The last leader has probably crashed, and its broker with it: end that session soon.
        self.led_before
            .into_iter()
            .for_each(|node| sessions.suspect(node));
        self.leading = Some(Leading {
            term,
            since: self.ticks,
            answered: BTreeMap::new(),
            decided,
            sessions,
            heard: BTreeMap::new(),
            waiting: VecDeque::new(),
            waiting_bytes: 0,
        });
    }

    fn stop_leading(&mut self, refusal: &Refusal) {
        let waiting = self.leading.take().map(|leading| leading.waiting);
        for waiting in waiting.into_iter().flatten() {
            let response = ControllerResponse::Refused(refusal.clone());
            self.answers.push((waiting.token, response));
        }
    }

    /// Forms the cluster, once every first voter has sent a message. At that time each of them has an empty disk, so
    /// the first entry can record the directory that it votes with.
    fn form(&mut self) {
        let Some(leading) = self.leading.as_mut().filter(|l| l.decided.cluster_id.is_empty()) else {
            return;
        };
        let mut voters = self.formation.voters.clone();
        for voter in &mut voters {
            let Some(directory) = self.directories.get(&voter.raft_id) else {
                return;
            };
            voter.directory_id = *directory;
        }
        let named = self.formation.cluster_id.clone();
        let record = MetadataRecord::from(ClusterFormed {
            cluster_id: named.unwrap_or_else(|| Str::from(self.random.uuid().to_string())),
            voters: voters.iter().map(voter_record).collect(),
            features: self
                .formation
                .features
                .iter()
                .map(|(name, level)| FeatureRecord {
                    name: name.clone(),
                    level: *level,
                })
                .collect(),
        });
        let rules = self.controller.rules();
        let is_safe = voters.len() >= SAFE_REPLICAS && !rules.is_set(SAFE_DEFAULTS);
        if is_safe && rules.is_broker() {
            leading.sessions.gather();
        }
        // The setting comes first, so that no change of the leader leaves the cluster without it.
        for record in is_safe.then(safe_defaults).into_iter().chain([record]) {
            let formed = replay(&mut leading.decided, &mut MetadataDelta::default(), &record);
            assert!(
                formed.is_ok() && self.quorum.propose(&record.encode()),
                "a leader that has just begun takes proposals"
            );
        }
        self.follow_quorum();
    }

    fn answer(&mut self) {
        let Some(leading) = &mut self.leading else {
            return;
        };
        let applied = self.applied.at().index;
        while let Some(done) = leading.waiting.pop_front_if(|w| w.index <= applied) {
            leading.waiting_bytes -= done.bytes;
            self.answers.push((done.token, done.response));
        }
    }

    /// Stops the node: it decides and applies nothing more, and answers all waiting requests with an error
    /// that means "outcome unknown".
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

    /// The question to another node, if one is due.
    pub(crate) fn question(&mut self) -> Option<(BrokerId, Question)> {
        if self.failed {
            return None;
        }
        if let Some((to, question)) = self.download.as_mut().and_then(Download::question) {
            return Some((to, Question::Snapshot(question)));
        }
        let (to, member) = self.asks_to_join()?;
        Some((to, Question::Join(member)))
    }

    /// Handles a piece of the snapshot that this node is fetching.
    pub(crate) fn take_piece(&mut self, piece: &SnapshotPiece) {
        let Some(download) = self.download.as_mut().filter(|_| !self.failed && !self.installed) else {
            return;
        };
        match download.take(piece) {
            Err(failure) => return self.fail(failure),
            Ok(false) => return,
            Ok(true) => {}
        }
        let (image, origin) = self.download.take().expect("it is there").finish();
        if self.quorum.install(origin, &members_of(&image.voters)) {
            self.applied.replace(image, origin);
            self.installed = true;
        }
        self.follow_quorum();
    }

    /// Returns a piece of the newest image, or of the one that the asking node has begun to fetch.
    pub(crate) fn give_piece(&mut self, asker: u64, question: SnapshotQuestion) -> SnapshotPiece {
        self.quorum.on_snapshot_progress(asker);
        self.offers
            .piece(question, (self.applied.image(), self.applied.at()))
    }

    /// The response to an observer: the committed entries after `after`.
    pub(crate) fn entries_after(&mut self, asker: (BrokerId, Uuid), after: u64) -> LogAnswer {
        let (leader, term) = self.quorum.leader();
        let content = if !self.quorum.is_leader() {
            LogContent::AskLeader
        } else if let Some(entries) = self.quorum.committed_after(after, FOLLOW_BYTES) {
            let follower = self.followers.entry(asker).or_default();
            follower.index = after;
            follower.heard.again(self.ticks, entries.is_empty());
            LogContent::Entries(entries)
        } else {
            LogContent::Snapshot
        };
        LogAnswer {
            leader: leader.map(node_of),
            term,
            content,
        }
    }

    /// The observers: nodes that follow the committed log but are not members.
    pub(crate) fn followers(&self) -> impl Iterator<Item = (BrokerId, Uuid, Follower)> + '_ {
        let followers = self.followers.iter();
        followers.map(|((node, directory), follower)| (*node, *directory, *follower))
    }

    /// When this leader last heard from a member. The leader itself is always caught up.
    pub(crate) fn heard(&self, raft_id: u64) -> Option<LastContact> {
        let leading = self.leading.as_ref()?;
        let own = LastContact {
            last: self.ticks,
            caught_up: Some(self.ticks),
        };
        match raft_id == self.formation.raft_id {
            true => Some(own),
            false => leading.heard.get(&raft_id).copied(),
        }
    }

    /// For how many ticks this leader has not heard from a member.
    pub(crate) fn silent_ticks(&self, raft_id: u64) -> u64 {
        let since = self.leading.as_ref().map_or(self.ticks, |leading| leading.since);
        self.ticks - self.heard(raft_id).map_or(since, |heard| heard.last)
    }

    /// For how many ticks a member has not answered this leader. One that cannot be reached may still be heard.
    pub(crate) fn unanswered_ticks(&self, raft_id: u64) -> u64 {
        let leading = self.leading.as_ref().filter(|_| raft_id != self.quorum.raft_id());
        leading.map_or(0, |leading| {
            self.ticks - leading.answered.get(&raft_id).unwrap_or(&leading.since)
        })
    }

    /// Whether the image comes from a snapshot that is not durable yet. Until it is, the log is not written.
    pub(crate) fn installed(&self) -> bool {
        self.installed
    }

    pub(crate) fn image(&self) -> &Arc<MetadataImage> {
        self.applied.image()
    }

    pub(crate) fn decided_mut(&mut self) -> &mut MetadataImage {
        &mut self.leading.as_mut().expect("it leads").decided
    }

    /// The members as of the last applied entry.
    pub(crate) fn members(&self) -> Members {
        members_of(&self.applied.image().voters)
    }

    /// Whether this node is a voter, as of the last applied entry.
    fn votes(&self) -> bool {
        let mut voters = self.applied.image().voters.iter();
        voters.any(|voter| voter.raft_id == self.formation.raft_id && !voter.is_learner)
    }

    /// Whether this node is one of the cluster's first voters.
    pub(crate) fn is_first_voter(&self) -> bool {
        let voters = &self.formation.voters;
        voters.iter().any(|voter| voter.node_id == self.formation.node_id)
    }

    /// The image with all proposals applied, while this node leads.
    pub(crate) fn decided(&self) -> &MetadataImage {
        self.leading.as_ref().map_or(self.applied.image(), |l| &l.decided)
    }

    /// The last entry in the image.
    pub(crate) fn applied_at(&self) -> Origin {
        self.applied.at()
    }

    pub(crate) fn take_answers(&mut self) -> Vec<(u64, ControllerResponse)> {
        std::mem::take(&mut self.answers)
    }

    pub(crate) fn take_published(&mut self) -> Vec<Published> {
        self.applied.take_published()
    }

    pub(crate) fn take_failure(&mut self) -> Option<MetadataFailure> {
        self.failure.take()
    }
}

fn safe_defaults() -> MetadataRecord {
    let all = ConfigResource::Broker(None);
    MetadataRecord::from(ConfigsChanged {
        resource_type: all.resource_type(),
        resource_name: all.name(),
        configs: vec![ConfigRecord {
            name: SAFE_DEFAULTS.into(),
            value: Some("true".into()),
        }],
    })
}

fn failed() -> Refusal {
    Refusal::new(
        ErrorCode::UNKNOWN_SERVER_ERROR,
        "The metadata log of this node has failed.",
    )
}

fn diverged() -> MetadataFailure {
    let advice = "the voters were restored from backups of different times, and the leader's log contradicts this node's. \
                  To keep this node's state: stop the others, run `klamm cluster recover` on this node's directory, and \
                  start them with empty log directories. To keep the leader's: start this node with empty log directories, \
                  and set unclean.leader.election.enable=true for topics that stay offline";
    MetadataFailure::Forgotten(advice.to_owned())
}

/// The members at the beginning of the log: from the image, else from the entry that formed the cluster, else from
/// the settings.
fn members_at_start(saved: &Saved, formation: &Formation) -> Members {
    if !saved.image.cluster_id.is_empty() {
        return members_of(&saved.image.voters);
    }
    let mut image = MetadataImage::default();
    for entry in &saved.entries {
        let record = MetadataRecord::decode(entry.value.clone());
        if let Ok(record @ MetadataRecord::ClusterFormed(_)) = record
            && replay(&mut image, &mut MetadataDelta::default(), &record).is_ok()
        {
            return members_of(&image.voters);
        }
    }
    members_of(&formation.voters)
}

fn members_of(voters: &[Voter]) -> Members {
    let ids = |learners: bool| {
        let ids = voters.iter().filter(|voter| voter.is_learner == learners);
        ids.map(|voter| voter.raft_id).collect()
    };
    Members {
        voters: ids(false),
        learners: ids(true),
    }
}
