//! RemoveRaftVoter (key 81): the controller removes a voter, for instance one whose disk is lost (KIP-853).

use klamm_client::admin::{ClusterState, Departure, FORCED_REMOVAL, VoterState};
use klamm_consensus::{ControllerRequest, ControllerResponse};
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::describe_quorum::QuorumPartitionData;
use klamm_protocol::messages::remove_raft_voter::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};

use crate::RequestId;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::context::Context;
use crate::metadata::refusal;

/// How long the change may take while its client waits.
const TIMEOUT_MS: u64 = 10_000;

/// A request that waits for the controller's decision.
#[derive(Debug)]
pub(crate) struct PendingRemoveVoter;

/// `quorum` is the state on this node. Only the active controller has that of the voters; any other node gets its refusal.
pub(crate) fn begin(
    cx: &mut Context,
    id: RequestId,
    request: &RemoveRaftVoterRequest,
    quorum: &QuorumPartitionData,
) -> NextAction<PendingRemoveVoter> {
    let is_forced = request.cluster_id.as_deref() == Some(FORCED_REMOVAL);
    let named = request.cluster_id.as_ref();
    if !is_forced && named.is_some_and(|named| *named != cx.image.cluster_id) {
        return NextAction::respond(RemoveRaftVoterResponse {
            error_code: ErrorCode::INCONSISTENT_CLUSTER_ID,
            ..RemoveRaftVoterResponse::default()
        });
    }
    let mut cluster = ClusterState::default();
    cluster.voters = VoterState::of_quorum(quorum);
    if !is_forced
        && cluster.voters.is_some()
        && let Err(refusal) = cluster.check(Departure::RemoveVoter(request.voter_id))
    {
        // Kafka times out here too, as it cannot commit the change.
        return NextAction::respond(RemoveRaftVoterResponse {
            error_code: ErrorCode::REQUEST_TIMED_OUT,
            error_message: Some(format!("The voter stays, since {refusal}.").into()),
            ..RemoveRaftVoterResponse::default()
        });
    }
    let request = ControllerRequest::RemoveVoter {
        node_id: BrokerId(request.voter_id),
        directory_id: request.voter_directory_id,
    };
    cx.send_to_controller(Waiter::Request(id), request, TIMEOUT_MS);
    NextAction::Wait(PendingRemoveVoter)
}

impl PendingRemoveVoter {
    /// Builds the response from the controller's result.
    pub(crate) fn on_controller_response(
        self,
        response: Result<ControllerResponse, ErrorCode>,
    ) -> RemoveRaftVoterResponse {
        match response {
            Ok(ControllerResponse::RemoveVoter) => RemoveRaftVoterResponse::default(),
            other => {
                let refusal = refusal(other);
                RemoveRaftVoterResponse {
                    error_code: refusal.code,
                    error_message: refusal.message,
                    ..RemoveRaftVoterResponse::default()
                }
            }
        }
    }
}
