//! The control plane's requests in flight, and what each waits for.
//!
//! A waiting request is a value in [`PendingRequests`]. The modules below know only its id. Dropping the value ends the
//! request.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use klamm_protocol::messages::describe_quorum::DescribeQuorumRequest;
use klamm_protocol::messages::remove_raft_voter::RemoveRaftVoterRequest;
use klamm_protocol::messages::txn_offset_commit::TxnOffsetCommitRequest;

use crate::api::fetch::repair::RepairRead;
use crate::api::forward::ForwardedRequest;
use crate::api::share::acknowledge::ShareAcknowledge;
use crate::api::share::fetch::ShareFetch;
use crate::api::{
    acls, add_voter, alter_configs, client_quotas, create_partitions, create_topics, delegation_tokens,
    delete_records, delete_topics, describe_log_dirs, elect_leaders, list_offsets, mirror_records,
    partition_reassignments, remove_voter, scram_credentials, unregister_broker, update_features,
};
use crate::codec::{Request, RequestContinuation, Response};
use crate::connection::Caller;
use crate::metadata::backlog::Backlog;
use crate::{ConnectionId, RequestId, gate};

/// The requests that have no response yet.
#[derive(Default)]
pub(super) struct PendingRequests {
    pub(super) waiting: BTreeMap<RequestId, (Caller, PendingState)>,
    /// The filters and audit steps that authorization applies to each response before it is sent.
    pub(super) finishing: BTreeMap<RequestId, Vec<gate::ResponseFilter>>,
    /// Requests that change something. They go on when their client is gone: the audit log records their
    /// result.
    pub(super) changing: BTreeSet<RequestId>,
    /// Requests that were forwarded to the controller on another node. Some may have their response already.
    pub(super) forwarded: Backlog<RequestId>,
    /// Requests that wait until there is a controller.
    pub(super) unsent: Vec<RequestId>,
    /// Requests that the controller on this node decides, in case another one has to.
    pub(super) kept: BTreeMap<RequestId, KeptRequest>,
    /// Commits of offsets that this broker retries for their client (`workarounds`).
    pub(super) commits: BTreeMap<RequestId, KeptCommit>,
    /// Those of them that wait for the next tick.
    pub(super) unsent_commits: Vec<RequestId>,
    /// Responses that wait until this broker has applied the metadata log up to an index.
    pub(super) ahead: BTreeSet<(u64, RequestId)>,
    /// Requests that other brokers forwarded, with the version and correlation id of the forwarding request.
    pub(super) for_others: BTreeMap<RequestId, (i16, i32)>,
}

/// What it takes to forward a request later.
pub(super) struct KeptRequest {
    pub(super) parts: Vec<Bytes>,
    pub(super) key: i16,
    pub(super) deadline_ms: u64,
    /// The number of its filters before its handler ran.
    pub(super) filters: usize,
}

/// A copy of a TxnOffsetCommit that has no response yet.
pub(super) struct KeptCommit {
    pub(super) request: TxnOffsetCommitRequest,
    pub(super) deadline_ms: u64,
    pub(super) is_forwarded: bool,
}

/// What a request waits for, with the state that it needs afterwards.
#[derive(Debug)]
pub(super) enum PendingState {
    /// A metadata change that it needs is underway (`held`). After that it waits for its logs.
    Held(Box<Request>),
    /// A job reads the keys that its settings name (`key_check`).
    Keys(Box<Request>),
    /// Its logs are being opened or synced. After that its handler is called.
    Logs(Box<Request>),
    /// The response leaves once the logs of new partitions are open.
    NewLogs(Response),
    /// A coordinator will respond.
    Coordinator,
    /// A job or a coordinator makes a list. If that is only a part: the key of the API, and the rest.
    List(Option<Box<(i16, RequestContinuation)>>),
    /// The controller will decide.
    CreateTopics(create_topics::PendingCreateTopics),
    DeleteTopics(delete_topics::PendingDeleteTopics),
    CreatePartitions(create_partitions::PendingCreatePartitions),
    AlterConfigs(alter_configs::PendingAlterConfigs),
    Acls(acls::PendingAclChange),
    Scram(scram_credentials::PendingScramChange),
    Quotas(client_quotas::PendingAlterQuotas),
    Token(delegation_tokens::PendingTokenChange),
    ElectLeaders(elect_leaders::PendingElectLeaders),
    AddVoter(add_voter::PendingAddVoter),
    RemoveVoter(remove_voter::PendingRemoveVoter),
    UpdateFeatures(update_features::PendingUpdateFeatures),
    UnregisterBroker(unregister_broker::PendingUnregisterBroker),
    Reassign(partition_reassignments::PendingReassignments),
    /// The quorum will report its state.
    Quorum(DescribeQuorumRequest),
    /// The same state decides whether this removal goes to the controller.
    VoterStates(RemoveRaftVoterRequest),
    /// It was forwarded to the controller on another node.
    Forwarded(Box<ForwardedRequest>),
    /// A commit of offsets that this broker retries.
    Commit,
    /// The response leaves once this broker has applied the metadata that it refers to.
    Metadata(Response),
    /// A forwarded request: its handler has responded, or has stored what it waits for under the same id.
    Begun,
    /// A job reads from disks.
    ListOffsets(list_offsets::PendingListOffsets),
    DescribeLogDirs(describe_log_dirs::PendingDescribeLogDirs),
    /// Followers have to delete records.
    DeleteRecords(delete_records::PendingDeleteRecords),
    /// A job reads records for the repair of another replica.
    RepairRead(Box<RepairRead>),
    ShareFetch(Box<ShareFetch>),
    ShareAcknowledge(Box<ShareAcknowledge>),
    /// A job decodes the metrics that the client has pushed.
    Report,
    Mirror(mirror_records::PendingMirrorRecords),
}

impl PendingRequests {
    /// Drops the requests of a connection that is gone, except for changes that are being decided. Returns those that
    /// are decided, with their responses.
    pub(super) fn disconnect(&mut self, connection: ConnectionId) -> Vec<(Caller, Response)> {
        let gone = self.waiting.range(connection.requests());
        let mut decided = Vec::new();
        for id in gone.map(|(id, _)| *id).collect::<Vec<_>>() {
            let Some((caller, waiting)) = self.waiting.remove(&id) else {
                continue;
            };
            self.for_others.remove(&id);
            let is_asked = self.changing.contains(&id) && !self.unsent.contains(&id);
            let left = match waiting {
                PendingState::NewLogs(response) if is_asked => {
                    decided.push((caller, response));
                    continue;
                }
                // The controller on another node has it. Here, its client's memory is not counted any more.
                PendingState::Forwarded(mut forwarded) if is_asked => {
                    forwarded.forget_request();
                    Some(PendingState::Forwarded(forwarded))
                }
                PendingState::Held(_) | PendingState::Keys(_) | PendingState::Logs(_) => None,
                waiting => is_asked.then_some(waiting),
            };
            match left {
                Some(waiting) => drop(self.waiting.insert(id, (caller, waiting))),
                None => self.forget(id),
            }
        }
        decided
    }

    /// Drops a request without a response.
    pub(super) fn forget(&mut self, id: RequestId) {
        self.finishing.remove(&id);
        self.changing.remove(&id);
        self.commits.remove(&id);
        self.kept.remove(&id);
    }

    pub(super) fn take_share_fetch(&mut self, id: RequestId) -> Option<(Caller, ShareFetch)> {
        match self.waiting.remove(&id)? {
            (caller, PendingState::ShareFetch(fetch)) => Some((caller, *fetch)),
            other => {
                self.waiting.insert(id, other);
                None
            }
        }
    }
}

impl PendingState {
    pub(super) fn share_fetch(fetch: ShareFetch) -> PendingState {
        PendingState::ShareFetch(Box::new(fetch))
    }

    pub(super) fn share_acknowledge(waiting: ShareAcknowledge) -> PendingState {
        PendingState::ShareAcknowledge(Box::new(waiting))
    }
}
