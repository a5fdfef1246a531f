//! This node's copy of the metadata log, and the messages that keep it up to date.
//!
//! A voter has the log on its disk, and runs Raft and the controller. Any other node follows the log, and has the
//! metadata only in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_client::connection::ConnectionError;
use klamm_consensus::{
    ControllerRequest, LogContent, LogEntry, LogFetchResponse, MetadataFollower, MetadataImage, MetadataNode,
    MetadataOutput, PeerRejection, PeerRequest as MetadataRequest, QuorumMessages, QuorumReplica,
    QuorumState, SnapshotChunk, SnapshotChunkRequest,
};
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::messages::nodes::{
    FetchImageRequest, FetchImageResponse, FollowMetadataRequest, FollowMetadataResponse, JoinQuorumRequest,
    MetadataEntry, QuorumMessagesRequest, QuorumMessagesResponse,
};
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_storage::IoCompletion;

use crate::base::ids::ConnectionId;
use crate::connection::Caller;
use crate::context::Context;
use crate::metadata::cluster::controller_at;
use crate::peers::{CONTROLLER_SILENCE_MS, CallPurpose, Channel, PeerRequest, PeerResponse};

/// How long Raft messages may wait for a connection. Later they are useless.
const QUORUM_TIMEOUT_MS: u64 = 1_000;
/// How long a fetch of the metadata log waits for new records, and how long its response may take at least.
const FETCH_WAIT_MS: i32 = 500;
const FETCH_TIMEOUT_MS: u64 = 1_500;
/// The longest wait that another node may ask for.
const FETCH_WAIT_MAX_MS: u64 = 1_000;
/// Most nodes that wait for new records at the same time.
const FETCHES_MAX: usize = 1_000;

/// This node's membership in the metadata quorum, as a voter or a follower.
pub(crate) struct Member {
    part: MemberRole,
    /// Fetches of other nodes that have everything and wait for new records.
    fetches: Vec<WaitingFetch>,
    /// The connections on which brokers send heartbeats, and on which voters send messages (by Raft id). A closed
    /// connection may mean that the process is gone.
    brokers: BTreeMap<ConnectionId, BrokerId>,
    voters: BTreeMap<ConnectionId, u64>,
    /// Whether anything has happened since the last [`Member::drain`].
    has_output: bool,
}

/// This node's role in the metadata quorum.
enum MemberRole {
    /// It is a voter and has the log.
    Voter(Box<MetadataNode>),
    /// It follows the log.
    Follower(Box<MetadataFollower>),
}

/// A fetch of another node that waits for new records.
struct WaitingFetch {
    caller: Caller,
    requester: (BrokerId, Uuid),
    after: u64,
    deadline_ms: u64,
}

impl Member {
    /// A voter.
    pub(crate) fn voter(metadata: MetadataNode) -> Member {
        Member::new(MemberRole::Voter(Box::new(metadata)))
    }

    /// A node without a vote.
    pub(crate) fn follower(metadata: MetadataFollower) -> Member {
        Member::new(MemberRole::Follower(Box::new(metadata)))
    }

    fn new(part: MemberRole) -> Member {
        Member {
            part,
            fetches: Vec::new(),
            brokers: BTreeMap::new(),
            voters: BTreeMap::new(),
            has_output: true,
        }
    }

    /// The state of the metadata quorum, as far as this node knows it.
    pub(crate) fn quorum(&self) -> QuorumState {
        match &self.part {
            MemberRole::Voter(node) => node.quorum(),
            MemberRole::Follower(follower) => {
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
    pub(crate) fn controller(&self) -> Option<BrokerId> {
        match &self.part {
            MemberRole::Voter(node) => node.leader(),
            MemberRole::Follower(follower) => follower.leader().0,
        }
    }

    /// The last index of the metadata log that this node has applied.
    pub(crate) fn index(&self) -> u64 {
        match &self.part {
            MemberRole::Voter(node) => node.index(),
            MemberRole::Follower(follower) => follower.index(),
        }
    }

    /// The metadata as of the last committed record that this node has.
    pub(crate) fn image(&self) -> &Arc<MetadataImage> {
        match &self.part {
            MemberRole::Voter(node) => node.image(),
            MemberRole::Follower(follower) => follower.image(),
        }
    }

    /// Submits a request to the controller on this node. [`Member::drain`] returns its response with the same `token`.
    pub(crate) fn submit(&mut self, token: u64, request: ControllerRequest, now_ms: i64) {
        match &mut self.part {
            MemberRole::Voter(node) => node.request(token, request, now_ms),
            MemberRole::Follower(_) => unreachable!("a node without a vote has no controller"),
        }
        self.has_output = true;
    }

    // ---- other brokers

    /// A broker sends its heartbeats on this connection.
    pub(crate) fn heard_from(&mut self, connection: ConnectionId, broker: BrokerId) {
        self.brokers.insert(connection, broker);
    }

    /// A connection was closed.
    pub(crate) fn disconnected(&mut self, connection: ConnectionId) {
        self.fetches
            .retain(|fetch| fetch.caller.id.connection != connection);
        if let Some(broker) = self.brokers.remove(&connection)
            && !self.brokers.values().any(|other| *other == broker)
            && let MemberRole::Voter(node) = &mut self.part
        {
            node.suspect(broker);
        }
        if let Some(raft_id) = self.voters.remove(&connection)
            && !self.voters.values().any(|other| *other == raft_id)
            && let MemberRole::Voter(node) = &mut self.part
        {
            node.is_gone(raft_id);
            self.has_output = true;
        }
    }

    // ---- the quorum

    /// Tells a voter how much real time has passed, so that a controller that may have been replaced during a pause
    /// grants no leases. See [`MetadataNode::advance_clock`].
    pub(crate) fn advance_clock(&mut self, passed_ms: u64) {
        if let MemberRole::Voter(node) = &mut self.part {
            node.advance_clock(passed_ms);
        }
    }

    /// Has to be called every [`TICK_MS`](klamm_consensus::TICK_MS).
    pub(crate) fn tick(&mut self) {
        match &mut self.part {
            MemberRole::Voter(node) => node.tick(),
            MemberRole::Follower(follower) => follower.tick(),
        }
        self.has_output = true;
    }

    /// See [`MetadataNode::is_between_steps`].
    pub(crate) fn is_between_steps(&self) -> bool {
        matches!(&self.part, MemberRole::Voter(node) if node.is_between_steps())
    }

    /// See [`MetadataNode::is_step_due`].
    pub(crate) fn is_step_due(&self) -> bool {
        matches!(&self.part, MemberRole::Voter(node) if node.is_step_due())
    }

    /// Takes the next step of a large change.
    pub(crate) fn step(&mut self) {
        if let MemberRole::Voter(node) = &mut self.part {
            node.step();
        }
        self.has_output = true;
    }

    /// Handles a completed I/O job of the metadata log.
    pub(crate) fn on_disk(&mut self, done: IoCompletion) {
        if let MemberRole::Voter(node) = &mut self.part {
            node.on_io_done(done);
        }
        self.has_output = true;
    }

    /// Hands leadership to another voter, because this node is about to stop.
    pub(crate) fn resign(&mut self) {
        if let MemberRole::Voter(node) = &mut self.part {
            node.resign();
        }
        self.has_output = true;
    }

    /// The output of the metadata node. Its messages to other nodes are sent. `None` if nothing has happened since the
    /// last call.
    pub(crate) fn drain(&mut self, cx: &mut Context) -> Option<MetadataOutput> {
        if !std::mem::take(&mut self.has_output) {
            return None;
        }
        let mut output = match &mut self.part {
            MemberRole::Voter(node) => node.drain(),
            MemberRole::Follower(follower) => follower.drain(),
        };
        for messages in std::mem::take(&mut output.messages) {
            self.send(cx, messages);
        }
        if let Some((to, metadata_request)) = output.question.take() {
            self.request_metadata(cx, to, metadata_request);
        }
        Some(output)
    }

    fn send(&mut self, cx: &mut Context, messages: QuorumMessages) {
        let (to, about) = (messages.to(), CallPurpose::Quorum(messages.to_raft_id));
        let Some(peer) = controller_at(cx, to) else {
            return;
        };
        let (leader_host, leader_port) = address(cx, self.controller().filter(|id| *id == cx.broker()));
        let request = PeerRequest::QuorumMessages(QuorumMessagesRequest {
            cluster_id: messages.cluster_id,
            from_id: messages.from_raft_id.cast_signed(),
            from_directory_id: messages.from_directory,
            to_id: messages.to_raft_id.cast_signed(),
            to_directory_id: messages.to_directory,
            messages: messages.messages,
            leader_host,
            leader_port,
        });
        let timeout_ms = cx
            .config
            .timeouts
            .quorum_request_ms
            .unwrap_or(0)
            .max(QUORUM_TIMEOUT_MS);
        cx.send((peer, Channel::Quorum), timeout_ms, request, about);
    }

    /// Handles another voter's response to Raft messages, or the failure to reach it.
    pub(crate) fn on_quorum(
        &mut self,
        raft_id: u64,
        from: BrokerId,
        response: Result<PeerResponse, ConnectionError>,
    ) {
        let MemberRole::Voter(node) = &mut self.part else {
            return;
        };
        match response {
            Ok(PeerResponse::QuorumMessages(response)) => {
                if let Some(rejection) = rejection_of(response.error_code) {
                    node.rejected(from, rejection);
                }
            }
            _ => node.is_unreachable(raft_id),
        }
        self.has_output = true;
    }

    /// Handles messages of another voter.
    pub(crate) fn receive(
        &mut self,
        cx: &mut Context,
        connection: ConnectionId,
        request: QuorumMessagesRequest,
    ) -> QuorumMessagesResponse {
        self.has_output = true;
        let messages = QuorumMessages {
            cluster_id: request.cluster_id,
            from_raft_id: request.from_id.cast_unsigned(),
            from_directory: request.from_directory_id,
            to_raft_id: request.to_id.cast_unsigned(),
            to_directory: request.to_directory_id,
            messages: request.messages,
        };
        let taken = match &mut self.part {
            MemberRole::Voter(node) => node.receive(&messages, cx.now.unix_ms),
            MemberRole::Follower(_) => Err(PeerRejection::OtherReceiver),
        };
        if taken.is_ok() {
            self.voters.insert(connection, messages.from_raft_id);
            cx.addresses
                .on_leader(messages.from(), &request.leader_host, request.leader_port);
        }
        QuorumMessagesResponse {
            error_code: taken.map_or_else(code_of, |()| ErrorCode::NONE),
        }
    }

    // ---- following the log

    fn request_metadata(&mut self, cx: &mut Context, to: BrokerId, metadata_request: MetadataRequest) {
        let cluster_id = cx.image.cluster_id.clone();
        let request = match metadata_request {
            MetadataRequest::Log { after } => PeerRequest::FollowMetadata(FollowMetadataRequest {
                cluster_id,
                node_id: cx.config.node_id,
                directory_id: Uuid::ZERO,
                index: after.cast_signed(),
                max_wait_ms: FETCH_WAIT_MS,
            }),
            MetadataRequest::Snapshot(metadata_request) => PeerRequest::FetchImage(FetchImageRequest {
                cluster_id,
                voter_id: 0,
                index: metadata_request.at.0.cast_signed(),
                term: metadata_request.at.1.cast_signed(),
                after_topic_id: metadata_request.after.map_or(Uuid::ZERO, |topic| topic.0),
            }),
            MetadataRequest::Join(member) => PeerRequest::JoinQuorum(JoinQuorumRequest {
                cluster_id,
                node_id: member.node_id.0,
                directory_id: member.directory_id,
                host: member.host,
                port: member.port,
                wants_vote: member.wants_vote,
            }),
        };
        // After a timeout, a node without a vote forgets the controller. The other half of the session is for
        // finding the next one.
        let timeout_ms = (cx.config.cluster.session_ms / 2).clamp(FETCH_TIMEOUT_MS, CONTROLLER_SILENCE_MS);
        let timeout_ms = timeout_ms.max(cx.config.timeouts.quorum_fetch_ms.unwrap_or(0));
        match controller_at(cx, to) {
            Some(peer) => cx.send(
                (peer, Channel::Metadata),
                timeout_ms,
                request,
                CallPurpose::Metadata,
            ),
            None => self.on_metadata(to, Err(ConnectionError::Closed)),
        }
    }

    /// Handles another node's response to a request for metadata.
    pub(crate) fn on_metadata(&mut self, from: BrokerId, response: Result<PeerResponse, ConnectionError>) {
        self.has_output = true;
        match (&mut self.part, response) {
            (MemberRole::Follower(follower), Ok(PeerResponse::FollowMetadata(response))) => {
                follower.on_log_response(decode_log_response(response));
            }
            (MemberRole::Follower(follower), Ok(PeerResponse::FetchImage(response))) => {
                follower.add_snapshot_chunk(&chunk(response));
            }
            (MemberRole::Voter(node), Ok(PeerResponse::FetchImage(response))) => {
                node.add_snapshot_chunk(&chunk(response))
            }
            // The quorum still has this node as a voter with its previous disk.
            (MemberRole::Voter(node), Ok(PeerResponse::JoinQuorum(response)))
                if response.error_code == ErrorCode::DUPLICATE_VOTER =>
            {
                node.rejected(from, PeerRejection::OtherSender);
            }
            (MemberRole::Follower(follower), _) => follower.unanswered(),
            // The node repeats its request.
            (MemberRole::Voter(_), _) => {}
        }
    }

    /// Returns new records of the metadata log for a node. If there are none, the request waits for
    /// [`Member::take_fetched`].
    pub(crate) fn fetch_log(
        &mut self,
        cx: &Context,
        caller: &Caller,
        request: &FollowMetadataRequest,
    ) -> Option<FollowMetadataResponse> {
        if !is_same_cluster(cx, &request.cluster_id) {
            return Some(FollowMetadataResponse {
                error_code: ErrorCode::INCONSISTENT_CLUSTER_ID,
                ..FollowMetadataResponse::default()
            });
        }
        let requester = (BrokerId(request.node_id), request.directory_id);
        let after = request.index.max(0).cast_unsigned();
        let response = self.entries_after(cx, requester, after);
        let is_ready = response.error_code != ErrorCode::NONE || !response.entries.is_empty();
        if is_ready || request.max_wait_ms <= 0 || self.fetches.len() >= FETCHES_MAX {
            return Some(response);
        }
        let wait_ms = u64::from(request.max_wait_ms.unsigned_abs()).min(FETCH_WAIT_MAX_MS);
        self.fetches.push(WaitingFetch {
            caller: caller.clone(),
            requester,
            after,
            deadline_ms: cx.now.elapsed_ms + wait_ms,
        });
        None
    }

    /// Responses for waiting nodes, with new records or because their time is over.
    pub(crate) fn take_fetched(&mut self, cx: &Context) -> Vec<(Caller, FollowMetadataResponse)> {
        let (index, now_ms) = (self.index(), cx.now.elapsed_ms);
        let is_due = |fetch: &mut WaitingFetch| fetch.after < index || fetch.deadline_ms <= now_ms;
        let due: Vec<WaitingFetch> = self.fetches.extract_if(.., is_due).collect();
        due.into_iter()
            .map(|fetch| (fetch.caller, self.entries_after(cx, fetch.requester, fetch.after)))
            .collect()
    }

    fn entries_after(
        &mut self,
        cx: &Context,
        requester: (BrokerId, Uuid),
        after: u64,
    ) -> FollowMetadataResponse {
        let MemberRole::Voter(node) = &mut self.part else {
            let (leader, term) = match &self.part {
                MemberRole::Follower(follower) => follower.leader(),
                MemberRole::Voter(_) => (None, 0),
            };
            return log_response(
                cx,
                LogFetchResponse {
                    leader,
                    term,
                    content: LogContent::NotLeader,
                },
            );
        };
        log_response(cx, node.entries_after(requester, after))
    }

    /// Returns a chunk of the metadata snapshot for a node.
    pub(crate) fn snapshot_chunk(&mut self, cx: &Context, request: &FetchImageRequest) -> FetchImageResponse {
        let MemberRole::Voter(node) = &mut self.part else {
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
        let metadata_request = SnapshotChunkRequest {
            at: (request.index.cast_unsigned(), request.term.cast_unsigned()),
            after: topic(request.after_topic_id),
        };
        let chunk = node.snapshot_chunk(request.voter_id.cast_unsigned(), metadata_request);
        self.has_output = true;
        FetchImageResponse {
            error_code: ErrorCode::NONE,
            index: chunk.at.0.cast_signed(),
            term: chunk.at.1.cast_signed(),
            after_topic_id: chunk.after.map_or(Uuid::ZERO, |topic| topic.0),
            records: chunk.records,
            next_topic_id: chunk.next.map_or(Uuid::ZERO, |topic| topic.0),
        }
    }
}

fn is_same_cluster(cx: &Context, theirs: &Str) -> bool {
    theirs.is_empty() || cx.image.cluster_id.is_empty() || *theirs == cx.image.cluster_id
}

fn code_of(rejection: PeerRejection) -> ErrorCode {
    match rejection {
        PeerRejection::OtherCluster => ErrorCode::INCONSISTENT_CLUSTER_ID,
        PeerRejection::OtherReceiver => ErrorCode::INVALID_VOTER_KEY,
        PeerRejection::OtherSender => ErrorCode::DUPLICATE_VOTER,
        PeerRejection::NoMember => ErrorCode::VOTER_NOT_FOUND,
    }
}

fn rejection_of(code: ErrorCode) -> Option<PeerRejection> {
    let all = [
        PeerRejection::OtherCluster,
        PeerRejection::OtherReceiver,
        PeerRejection::OtherSender,
        PeerRejection::NoMember,
    ];
    all.into_iter().find(|rejection| code_of(*rejection) == code)
}

fn topic(id: Uuid) -> Option<TopicId> {
    (!id.is_zero()).then_some(TopicId(id))
}

fn chunk(response: FetchImageResponse) -> SnapshotChunk {
    SnapshotChunk {
        at: (response.index.cast_unsigned(), response.term.cast_unsigned()),
        after: topic(response.after_topic_id),
        records: response.records,
        next: topic(response.next_topic_id),
    }
}

/// A controller's host and port for a message; empty without one.
fn address(cx: &Context, id: Option<BrokerId>) -> (Str, u16) {
    let peer = id.and_then(|id| controller_at(cx, id));
    peer.map(|peer| (peer.host, peer.port)).unwrap_or_default()
}

fn log_response(cx: &Context, response: LogFetchResponse) -> FollowMetadataResponse {
    let other = response
        .leader
        .filter(|_| response.content == LogContent::NotLeader);
    let (leader_host, leader_port) = address(cx, other);
    let (error_code, entries) = match response.content {
        LogContent::Entries(entries) => (ErrorCode::NONE, entries),
        LogContent::Snapshot => (ErrorCode::OFFSET_OUT_OF_RANGE, Vec::new()),
        LogContent::NotLeader => (ErrorCode::NOT_CONTROLLER, Vec::new()),
    };
    let entry = |entry: LogEntry| MetadataEntry {
        index: entry.index.cast_signed(),
        term: entry.term.cast_signed(),
        value: entry.value,
    };
    FollowMetadataResponse {
        error_code,
        leader_id: response.leader.map_or(-1, |leader| leader.0),
        leader_epoch: i32::try_from(response.term).unwrap_or(i32::MAX),
        entries: entries.into_iter().map(entry).collect(),
        leader_host,
        leader_port,
    }
}

fn decode_log_response(response: FollowMetadataResponse) -> LogFetchResponse {
    let entry = |entry: MetadataEntry| LogEntry {
        index: entry.index.cast_unsigned(),
        term: entry.term.cast_unsigned(),
        value: entry.value,
    };
    LogFetchResponse {
        leader: (response.leader_id >= 0).then_some(BrokerId(response.leader_id)),
        term: u64::from(response.leader_epoch.max(0).unsigned_abs()),
        content: match response.error_code {
            ErrorCode::NONE => LogContent::Entries(response.entries.into_iter().map(entry).collect()),
            ErrorCode::OFFSET_OUT_OF_RANGE => LogContent::Snapshot,
            _ => LogContent::NotLeader,
        },
    }
}
