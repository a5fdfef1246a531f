//! AddRaftVoter (key 80): a controller that follows the metadata log gets a vote (KIP-853).
//!
//! The controller has joined the quorum without a vote by itself, and has reported its address (`api/nodes`).
//! It gets its vote once it has nearly the whole log, and no other change of the quorum is under way.
//! Otherwise the response is REQUEST_TIMED_OUT, and the client asks again.

use klamm_consensus::{ApiError, ControllerRequest, ControllerResponse, NewMember, Voter};
use klamm_protocol::ErrorCode;
use klamm_protocol::messages::add_raft_voter::{AddRaftVoterRequest, AddRaftVoterResponse};

use crate::RequestId;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::context::Context;
use crate::metadata::refusal;

/// How long the change may take while its client waits.
const TIMEOUT_MS: u64 = 10_000;

/// A request that waits for the controller's decision.
#[derive(Debug)]
pub(crate) struct PendingAddVoter;

pub(crate) fn begin(
    cx: &mut Context,
    id: RequestId,
    request: &AddRaftVoterRequest,
) -> NextAction<PendingAddVoter> {
    let member = match find(cx, request) {
        Ok(member) => member,
        Err(refusal) => return NextAction::respond(refused(refusal)),
    };
    let request = ControllerRequest::JoinQuorum(NewMember {
        node_id: member.node_id,
        directory_id: member.directory_id,
        host: member.host,
        port: member.port,
        wants_vote: true,
    });
    cx.send_to_controller(Waiter::Request(id), request, TIMEOUT_MS);
    NextAction::Wait(PendingAddVoter)
}

/// The non-voting member that the request names.
fn find(cx: &Context, request: &AddRaftVoterRequest) -> Result<Voter, ApiError> {
    let named = request.cluster_id.as_ref();
    if named.is_some_and(|named| *named != cx.image.cluster_id) {
        return Err(ApiError::code(ErrorCode::INCONSISTENT_CLUSTER_ID));
    }
    let id = request.voter_id;
    let mut members = cx.image.voters.iter().filter(|member| member.node_id.0 == id);
    match members.next() {
        Some(member) if !member.is_learner => Err(ApiError::new(
            ErrorCode::DUPLICATE_VOTER,
            format!("Node {id} votes already."),
        )),
        Some(member) if member.directory_id == request.voter_directory_id => Ok(member.clone()),
        _ => Err(ApiError::new(
            ErrorCode::REQUEST_TIMED_OUT,
            format!(
                "Node {id} does not follow the metadata log with directory {}.",
                request.voter_directory_id
            ),
        )),
    }
}

impl PendingAddVoter {
    /// Builds the response from the controller's result.
    pub(crate) fn on_controller_response(
        self,
        response: Result<ControllerResponse, ErrorCode>,
    ) -> AddRaftVoterResponse {
        match response {
            Ok(ControllerResponse::JoinQuorum) => AddRaftVoterResponse::default(),
            other => refused(refusal(other)),
        }
    }
}

fn refused(refusal: ApiError) -> AddRaftVoterResponse {
    AddRaftVoterResponse {
        error_code: refusal.code,
        error_message: refusal.message,
        ..AddRaftVoterResponse::default()
    }
}
