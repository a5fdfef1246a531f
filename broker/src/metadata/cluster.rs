//! This node's part in the metadata quorum, its requests to the active controller on whichever node that is, and the
//! metadata that it sends to other nodes.
//!
//! A voter has the metadata log itself. Any other node follows the log and has the metadata only in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_client::connection::ConnectionError;
use klamm_consensus::{
    ControllerResponse, LogAnswer, LogContent, LogEntry, MetadataFollower, MetadataImage, MetadataNode,
    MetadataOutput, Question, QuorumMessages, QuorumReplica, QuorumState, Refusal, Rejection, SnapshotPiece,
    SnapshotQuestion, TICK_MS,
};
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::messages::nodes::{
    FetchImageRequest, FetchImageResponse, FollowMetadataRequest, FollowMetadataResponse, JoinQuorumRequest,
    MetadataEntry, QuorumMessagesRequest, QuorumMessagesResponse,
};
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_storage::LaneDone;

use crate::context::{Context, ToController};
use crate::deadlines::Deadlines;
use crate::ids::Waiter;
use crate::metadata::remote;
use crate::peers::{About, Channel, Peer, PeerRequest, PeerResponse};
use crate::{ConnectionId, RequestId};

/// How long Raft messages may take. Later they are useless.
const QUORUM_TIMEOUT_MS: u64 = 1_000;
/// How long a fetch of the metadata log waits for new records, and how long its answer may take in total.
const NEWS_WAIT_MS: i32 = 500;
const NEWS_TIMEOUT_MS: u64 = 1_500;
/// The longest wait that another node may ask for.
const NEWS_WAIT_MAX_MS: u64 = 1_000;
/// Most nodes that wait for new records at the same time.
const FOLLOWERS_MAX: usize = 1_000;

/// See the module.
pub(crate) struct Cluster {
    part: Part,
    next_token: u64,
    /// The waiters for answers of the controller, with their deadlines, by token.
    asked: BTreeMap<u64, (Waiter, u64)>,
    by_deadline: Deadlines<u64>,
    /// Answers from controllers on other nodes.
    answers: Vec<(u64, ControllerResponse)>,
    /// Fetches of other nodes that have everything and wait for new records.
    followers: Vec<Follower>,
    /// The connections on which brokers send heartbeats, and on which voters send messages (by Raft id). A closed
    /// connection may mean that the process is gone.
    brokers: BTreeMap<ConnectionId, BrokerId>,
    voters: BTreeMap<ConnectionId, u64>,
    /// Whether anything has happened since the last [`Cluster::drain`].
    has_news: bool,
}

/// This node's part in the metadata log.
enum Part {
    /// It is a voter and has the log.
    Voter(Box<MetadataNode>),
    /// It follows the log.
    Follower(Box<MetadataFollower>),
}

/// A node that waits for new records.
struct Follower {
    request: RequestId,
    asker: (BrokerId, Uuid),
    after: u64,
    deadline_ms: u64,
}

impl Cluster {
    /// A voter.
    pub fn voter(metadata: MetadataNode) -> Cluster {
        Cluster::new(Part::Voter(Box::new(metadata)))
    }

    /// A node without a vote.
    pub fn follower(metadata: MetadataFollower) -> Cluster {
        Cluster::new(Part::Follower(Box::new(metadata)))
    }

    fn new(part: Part) -> Cluster {
        Cluster {
            part,
            next_token: 0,
            asked: BTreeMap::new(),
            by_deadline: Deadlines::default(),
            answers: Vec::new(),
            followers: Vec::new(),
            brokers: BTreeMap::new(),
            voters: BTreeMap::new(),
            has_news: true,
        }
    }

    /// The state of the metadata quorum, as far as this node knows it.
    pub fn quorum(&self) -> QuorumState {
        match &self.part {
            Part::Voter(node) => node.quorum(),
            Part::Follower(follower) => {
                let (leader, term) = follower.leader();
                let voters = follower.image().voters.iter();
                let known = voters
                    .filter(|voter| !voter.is_learner)
                    .map(|voter| QuorumReplica {
                        node_id: voter.node_id,
                        directory_id: voter.directory_id,
                        log_end_offset: None,
                        heard_ms_ago: None,
                        caught_up_ms_ago: None,
                    });
                QuorumState {
                    leader,
                    leader_epoch: i32::try_from(term).unwrap_or(i32::MAX),
                    high_watermark: i64::try_from(follower.index()).unwrap_or(i64::MAX),
                    voters: known.collect(),
                    observers: Vec::new(),
                }
            }
        }
    }

    /// The active controller, if this node knows it.
    pub fn controller(&self) -> Option<BrokerId> {
        match &self.part {
            Part::Voter(node) => node.leader(),
            Part::Follower(follower) => follower.leader().0,
        }
    }

    /// The last index of the metadata log that this node has applied.
    pub fn index(&self) -> u64 {
        match &self.part {
            Part::Voter(node) => node.index(),
            Part::Follower(follower) => follower.index(),
        }
    }

    /// The metadata as of the last committed record that this node has.
    pub fn image(&self) -> &Arc<MetadataImage> {
        match &self.part {
            Part::Voter(node) => node.image(),
            Part::Follower(follower) => follower.image(),
        }
    }

    // ---- requests to the controller

    /// Sends a request to the active controller.
    pub fn ask(&mut self, cx: &mut Context, asked: ToController) {
        let token = self.next_token;
        self.next_token += 1;
        self.asked.insert(token, (asked.waiter, asked.deadline_ms));
        self.by_deadline.insert(asked.deadline_ms, token);
        self.has_news = true;
        let controller = self.controller();
        if let Part::Voter(node) = &mut self.part
            && controller.is_none_or(|controller| controller == cx.broker())
        {
            return node.request(token, asked.request, cx.now.unix_ms);
        }
        let way = controller.and_then(|controller| controller_at(cx, controller));
        match way.zip(remote::request(asked.request)) {
            Some((peer, request)) => {
                let timeout_ms = asked.deadline_ms.saturating_sub(cx.now.elapsed_ms).max(1);
                let way = (peer, Channel::Controller);
                cx.send(way, timeout_ms, request, About::Controller(token));
            }
            None => self.refuse(token, ErrorCode::NOT_CONTROLLER),
        }
    }

    fn refuse(&mut self, token: u64, code: ErrorCode) {
        let response = ControllerResponse::Refused(Refusal::code(code));
        self.answers.push((token, response));
        self.has_news = true;
    }

    /// The controller on another node has answered, or could not be reached.
    pub fn on_controller(&mut self, token: u64, answer: Result<PeerResponse, ConnectionError>) {
        match answer.map(remote::response) {
            Ok(Some(response)) => self.answers.push((token, response)),
            // No retry here: the controller may have done it already.
            Ok(None) | Err(_) => self.refuse(token, ErrorCode::NOT_CONTROLLER),
        }
        self.has_news = true;
    }

    /// Takes the waiter for the answer to `token`; `None` if its time was over.
    pub fn answered(&mut self, token: u64) -> Option<Waiter> {
        let (waiter, deadline_ms) = self.asked.remove(&token)?;
        self.by_deadline.remove(deadline_ms, token);
        Some(waiter)
    }

    /// Takes the waiters whose deadline has passed.
    pub fn expire(&mut self, now_ms: u64) -> Vec<Waiter> {
        let due: Vec<u64> = self.by_deadline.due(now_ms).copied().collect();
        due.into_iter().filter_map(|token| self.answered(token)).collect()
    }

    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.by_deadline.first_ms()
    }

    // ---- other brokers

    /// A broker sends its heartbeats on this connection.
    pub fn heard_from(&mut self, connection: ConnectionId, broker: BrokerId) {
        self.brokers.insert(connection, broker);
    }

    /// A connection was closed.
    pub fn disconnected(&mut self, connection: ConnectionId) {
        self.followers
            .retain(|follower| follower.request.connection != connection);
        if let Some(broker) = self.brokers.remove(&connection)
            && !self.brokers.values().any(|other| *other == broker)
            && let Part::Voter(node) = &mut self.part
        {
            node.suspect(broker);
        }
        if let Some(raft_id) = self.voters.remove(&connection)
            && !self.voters.values().any(|other| *other == raft_id)
            && let Part::Voter(node) = &mut self.part
        {
            node.is_gone(raft_id);
            self.has_news = true;
        }
    }

    // ---- the quorum

    /// Has to be called every [`TICK_MS`].
    pub fn tick(&mut self) {
        match &mut self.part {
            Part::Voter(node) => node.tick(),
            Part::Follower(follower) => follower.tick(),
        }
        self.has_news = true;
    }

    /// The lane of the metadata log has done a job.
    pub fn on_disk(&mut self, done: LaneDone) {
        if let Part::Voter(node) = &mut self.part {
            node.on_lane_done(done);
        }
        self.has_news = true;
    }

    /// This node is about to stop: another voter has to lead.
    pub fn resign(&mut self) {
        if let Part::Voter(node) = &mut self.part {
            node.resign();
        }
        self.has_news = true;
    }

    /// The output of the metadata node. Its messages to other nodes are sent. `None` if nothing has happened since the
    /// last call.
    pub fn drain(&mut self, cx: &mut Context) -> Option<MetadataOutput> {
        if !std::mem::take(&mut self.has_news) {
            return None;
        }
        let mut output = match &mut self.part {
            Part::Voter(node) => node.drain(),
            Part::Follower(follower) => follower.drain(),
        };
        output.answers.append(&mut self.answers);
        for messages in std::mem::take(&mut output.messages) {
            self.send(cx, messages);
        }
        if let Some((to, question)) = output.question.take() {
            self.ask_about_metadata(cx, to, question);
        }
        Some(output)
    }

    fn send(&mut self, cx: &mut Context, messages: QuorumMessages) {
        let (to, about) = (messages.to(), About::Quorum(messages.to_raft_id));
        let Some(peer) = controller_at(cx, to) else {
            return;
        };
        let request = PeerRequest::QuorumMessages(QuorumMessagesRequest {
            cluster_id: messages.cluster_id,
            from_id: messages.from_raft_id.cast_signed(),
            from_directory_id: messages.from_directory,
            to_id: messages.to_raft_id.cast_signed(),
            to_directory_id: messages.to_directory,
            messages: messages.messages,
        });
        cx.send((peer, Channel::Quorum), QUORUM_TIMEOUT_MS, request, about);
    }

    /// Another voter has answered messages, or could not be reached.
    pub fn on_quorum(&mut self, raft_id: u64, from: BrokerId, answer: Result<PeerResponse, ConnectionError>) {
        let Part::Voter(node) = &mut self.part else { return };
        match answer {
            Ok(PeerResponse::QuorumMessages(answer)) => {
                if let Some(rejection) = rejection_of(answer.error_code) {
                    node.rejected(from, rejection);
                }
            }
            _ => node.is_unreachable(raft_id),
        }
        self.has_news = true;
    }

    /// Handles messages of another voter.
    pub fn receive(
        &mut self,
        cx: &Context,
        connection: ConnectionId,
        request: QuorumMessagesRequest,
    ) -> QuorumMessagesResponse {
        self.has_news = true;
        let messages = QuorumMessages {
            cluster_id: request.cluster_id,
            from_raft_id: request.from_id.cast_unsigned(),
            from_directory: request.from_directory_id,
            to_raft_id: request.to_id.cast_unsigned(),
            to_directory: request.to_directory_id,
            messages: request.messages,
        };
        let taken = match &mut self.part {
            Part::Voter(node) => node.receive(&messages, cx.now.unix_ms),
            Part::Follower(_) => Err(Rejection::OtherReceiver),
        };
        if taken.is_ok() {
            self.voters.insert(connection, messages.from_raft_id);
        }
        QuorumMessagesResponse {
            error_code: taken.map_or_else(code_of, |()| ErrorCode::NONE),
        }
    }

    // ---- following the log

    fn ask_about_metadata(&mut self, cx: &mut Context, to: BrokerId, question: Question) {
        let cluster_id = cx.image.cluster_id.clone();
        let request = match question {
            Question::Log { after } => PeerRequest::FollowMetadata(FollowMetadataRequest {
                cluster_id,
                node_id: cx.config.node_id,
                directory_id: Uuid::ZERO,
                index: after.cast_signed(),
                max_wait_ms: NEWS_WAIT_MS,
            }),
            Question::Snapshot(question) => PeerRequest::FetchImage(FetchImageRequest {
                cluster_id,
                voter_id: 0,
                index: question.at.0.cast_signed(),
                term: question.at.1.cast_signed(),
                after_topic_id: question.after.map_or(Uuid::ZERO, |topic| topic.0),
            }),
            Question::Join(member) => PeerRequest::JoinQuorum(JoinQuorumRequest {
                cluster_id,
                node_id: member.node_id.0,
                directory_id: member.directory_id,
                host: member.host,
                port: member.port,
                wants_vote: member.wants_vote,
            }),
        };
        match controller_at(cx, to) {
            Some(peer) => cx.send(
                (peer, Channel::Metadata),
                NEWS_TIMEOUT_MS,
                request,
                About::Metadata,
            ),
            None => self.on_metadata(to, Err(ConnectionError::Closed)),
        }
    }

    /// Another node has answered a request about metadata.
    pub fn on_metadata(&mut self, from: BrokerId, answer: Result<PeerResponse, ConnectionError>) {
        self.has_news = true;
        match (&mut self.part, answer) {
            (Part::Follower(follower), Ok(PeerResponse::FollowMetadata(answer))) => {
                follower.on_log_answer(log_answer(answer));
            }
            (Part::Follower(follower), Ok(PeerResponse::FetchImage(answer))) => {
                follower.take_piece(&piece(answer));
            }
            (Part::Voter(node), Ok(PeerResponse::FetchImage(answer))) => node.take_piece(&piece(answer)),
            // The quorum still has this node as a voter with its previous disk.
            (Part::Voter(node), Ok(PeerResponse::JoinQuorum(answer)))
                if answer.error_code == ErrorCode::DUPLICATE_VOTER =>
            {
                node.rejected(from, Rejection::OtherSender);
            }
            (Part::Follower(follower), _) => follower.unanswered(),
            // The node repeats its request.
            (Part::Voter(_), _) => {}
        }
    }

    /// Returns new records of the metadata log for a node. If there are none, the request waits for
    /// [`Cluster::take_told`].
    pub fn tell(
        &mut self,
        cx: &Context,
        request: RequestId,
        asked: &FollowMetadataRequest,
    ) -> Option<FollowMetadataResponse> {
        if !is_same_cluster(cx, &asked.cluster_id) {
            return Some(FollowMetadataResponse {
                error_code: ErrorCode::INCONSISTENT_CLUSTER_ID,
                ..FollowMetadataResponse::default()
            });
        }
        let asker = (BrokerId(asked.node_id), asked.directory_id);
        let after = asked.index.max(0).cast_unsigned();
        let answer = self.news(asker, after);
        let is_news = answer.error_code != ErrorCode::NONE || !answer.entries.is_empty();
        if is_news || asked.max_wait_ms <= 0 || self.followers.len() >= FOLLOWERS_MAX {
            return Some(answer);
        }
        let wait_ms = u64::from(asked.max_wait_ms.unsigned_abs()).min(NEWS_WAIT_MAX_MS);
        self.followers.push(Follower {
            request,
            asker,
            after,
            deadline_ms: cx.now.elapsed_ms + wait_ms,
        });
        None
    }

    /// Answers for waiting nodes, with new records or because their time is over.
    pub fn take_told(&mut self, cx: &Context) -> Vec<(RequestId, FollowMetadataResponse)> {
        let (index, now_ms) = (self.index(), cx.now.elapsed_ms);
        let is_due = |follower: &mut Follower| follower.after < index || follower.deadline_ms <= now_ms;
        let due: Vec<Follower> = self.followers.extract_if(.., is_due).collect();
        due.into_iter()
            .map(|follower| (follower.request, self.news(follower.asker, follower.after)))
            .collect()
    }

    fn news(&mut self, asker: (BrokerId, Uuid), after: u64) -> FollowMetadataResponse {
        let Part::Voter(node) = &mut self.part else {
            let (leader, term) = match &self.part {
                Part::Follower(follower) => follower.leader(),
                Part::Voter(_) => (None, 0),
            };
            return log_response(LogAnswer {
                leader,
                term,
                content: LogContent::AskLeader,
            });
        };
        log_response(node.entries_after(asker, after))
    }

    /// Returns a piece of the metadata snapshot for a node.
    pub fn give_piece(&mut self, cx: &Context, request: &FetchImageRequest) -> FetchImageResponse {
        let Part::Voter(node) = &mut self.part else {
            return FetchImageResponse {
                error_code: ErrorCode::NOT_CONTROLLER,
                ..FetchImageResponse::default()
            };
        };
        if !is_same_cluster(cx, &request.cluster_id) {
            return FetchImageResponse {
                error_code: ErrorCode::INCONSISTENT_CLUSTER_ID,
                ..FetchImageResponse::default()
            };
        }
        let question = SnapshotQuestion {
            at: (request.index.cast_unsigned(), request.term.cast_unsigned()),
            after: topic(request.after_topic_id),
        };
        let piece = node.give_piece(request.voter_id.cast_unsigned(), question);
        self.has_news = true;
        FetchImageResponse {
            error_code: ErrorCode::NONE,
            index: piece.at.0.cast_signed(),
            term: piece.at.1.cast_signed(),
            after_topic_id: piece.after.map_or(Uuid::ZERO, |topic| topic.0),
            records: piece.records,
            next_topic_id: piece.next.map_or(Uuid::ZERO, |topic| topic.0),
        }
    }
}

/// Whether this node is the only one in the cluster.
pub(crate) fn is_alone(cx: &Context) -> bool {
    cx.config.cluster.is_alone() && cx.image.brokers().nth(1).is_none()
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
    let known = cx.image.voters.iter().find(|voter| voter.node_id == id);
    let known = known
        .filter(|voter| !voter.host.is_empty())
        .map(|voter| (voter.host.clone(), voter.port));
    let first = || {
        let mut voters = cx.config.cluster.voters.iter();
        let voter = voters.find(|voter| voter.id == id.0)?;
        Some((Str::from(voter.host.as_str()), voter.port))
    };
    let (host, port) = known.or_else(first)?;
    Some(Peer { id, host, port })
}

fn is_same_cluster(cx: &Context, theirs: &Str) -> bool {
    theirs.is_empty() || cx.image.cluster_id.is_empty() || *theirs == cx.image.cluster_id
}

fn code_of(rejection: Rejection) -> ErrorCode {
    match rejection {
        Rejection::OtherCluster => ErrorCode::INCONSISTENT_CLUSTER_ID,
        Rejection::OtherReceiver => ErrorCode::INVALID_VOTER_KEY,
        Rejection::OtherSender => ErrorCode::DUPLICATE_VOTER,
        Rejection::NoMember => ErrorCode::VOTER_NOT_FOUND,
    }
}

fn rejection_of(code: ErrorCode) -> Option<Rejection> {
    let all = [
        Rejection::OtherCluster,
        Rejection::OtherReceiver,
        Rejection::OtherSender,
        Rejection::NoMember,
    ];
    all.into_iter().find(|rejection| code_of(*rejection) == code)
}

fn topic(id: Uuid) -> Option<TopicId> {
    (!id.is_zero()).then_some(TopicId(id))
}

fn piece(answer: FetchImageResponse) -> SnapshotPiece {
    SnapshotPiece {
        at: (answer.index.cast_unsigned(), answer.term.cast_unsigned()),
        after: topic(answer.after_topic_id),
        records: answer.records,
        next: topic(answer.next_topic_id),
    }
}

fn log_response(answer: LogAnswer) -> FollowMetadataResponse {
    let (error_code, entries) = match answer.content {
        LogContent::Entries(entries) => (ErrorCode::NONE, entries),
        LogContent::Snapshot => (ErrorCode::OFFSET_OUT_OF_RANGE, Vec::new()),
        LogContent::AskLeader => (ErrorCode::NOT_CONTROLLER, Vec::new()),
    };
    let entry = |entry: LogEntry| MetadataEntry {
        index: entry.index.cast_signed(),
        term: entry.term.cast_signed(),
        value: entry.value,
    };
    FollowMetadataResponse {
        error_code,
        leader_id: answer.leader.map_or(-1, |leader| leader.0),
        leader_epoch: i32::try_from(answer.term).unwrap_or(i32::MAX),
        entries: entries.into_iter().map(entry).collect(),
    }
}

fn log_answer(response: FollowMetadataResponse) -> LogAnswer {
    let entry = |entry: MetadataEntry| LogEntry {
        index: entry.index.cast_unsigned(),
        term: entry.term.cast_unsigned(),
        value: entry.value,
    };
    LogAnswer {
        leader: (response.leader_id >= 0).then_some(BrokerId(response.leader_id)),
        term: u64::from(response.leader_epoch.max(0).unsigned_abs()),
        content: match response.error_code {
            ErrorCode::NONE => LogContent::Entries(response.entries.into_iter().map(entry).collect()),
            ErrorCode::OFFSET_OUT_OF_RANGE => LogContent::Snapshot,
            _ => LogContent::AskLeader,
        },
    }
}
