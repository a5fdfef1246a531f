//! UnregisterBroker (key 64): the controller forgets a broker that is gone for good (KIP-631).

use klamm_consensus::{ApiError, ControllerRequest, ControllerResponse};
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};

use crate::RequestId;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::context::Context;
use crate::metadata::refusal;

/// How long the change may take while its client waits.
const TIMEOUT_MS: u64 = 10_000;

/// A request that waits for the controller's decision.
#[derive(Debug)]
pub(crate) struct PendingUnregisterBroker;

pub(crate) fn begin(
    cx: &mut Context,
    id: RequestId,
    request: &UnregisterBrokerRequest,
) -> NextAction<PendingUnregisterBroker> {
    let broker_id = BrokerId(request.broker_id);
    // A running broker would lose all its partitions, only to register again.
    if cx.image.broker(broker_id).is_some_and(|broker| !broker.fenced) {
        let message = format!("Broker {broker_id} is running: stop it first.");
        return NextAction::respond(refused(ApiError::new(ErrorCode::INVALID_REQUEST, message)));
    }
    cx.send_to_controller(
        Waiter::Request(id),
        ControllerRequest::UnregisterBroker { broker_id },
        TIMEOUT_MS,
    );
    NextAction::Wait(PendingUnregisterBroker)
}

impl PendingUnregisterBroker {
    /// Builds the response from the controller's result.
    pub(crate) fn on_controller_response(
        self,
        response: Result<ControllerResponse, ErrorCode>,
    ) -> UnregisterBrokerResponse {
        match response {
            Ok(ControllerResponse::UnregisterBroker) => UnregisterBrokerResponse::default(),
            other => refused(refusal(other)),
        }
    }
}

fn refused(refusal: ApiError) -> UnregisterBrokerResponse {
    UnregisterBrokerResponse {
        error_code: refusal.code,
        error_message: refusal.message,
        throttle_time_ms: 0,
    }
}
