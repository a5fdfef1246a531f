//! UpdateFeatures (key 57): raises the levels of features after an upgrade of all brokers (KIP-584).
//!
//! Levels never go down: the logs may have records that only the higher level knows.

use klamm_consensus::{ControllerRequest, ControllerResponse, FeatureUpdate, Refusal};
use klamm_protocol::messages::update_features::{
    UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use klamm_protocol::{ErrorCode, Str};

use crate::RequestId;
use crate::api::next::Next;
use crate::context::Context;
use crate::ids::Waiter;
use crate::metadata::refusal;

/// Longer than the name of any feature. Messages repeat the name.
const NAME_BYTES_MAX: usize = 255;

/// A request that waits for the controller's decision, with the names of its features.
#[derive(Debug)]
pub(crate) struct Undecided(Vec<Str>);

/// Handles a request.
pub(crate) fn begin(cx: &mut Context, id: RequestId, request: UpdateFeaturesRequest) -> Next<Undecided> {
    let mut updates = Vec::new();
    for update in request.feature_updates {
        let (name, level) = (update.feature, update.max_version_level);
        if name.len() > NAME_BYTES_MAX {
            return Next::answer(refused(Refusal::new(
                ErrorCode::INVALID_REQUEST,
                "No feature has such a long name.",
            )));
        }
        if let Some(present) = cx.image.features.get(&name).filter(|present| level < **present) {
            let message = format!("The level of {name} is {present}, and levels cannot be lowered.");
            return Next::answer(refused(Refusal::new(ErrorCode::INVALID_UPDATE_VERSION, message)));
        }
        updates.push(FeatureUpdate {
            name,
            level,
            may_lower: false,
        });
    }
    let names = updates.iter().map(|update| update.name.clone()).collect();
    let (validate_only, timeout_ms) = (
        request.validate_only,
        u64::try_from(request.timeout_ms).unwrap_or(0),
    );
    let request = ControllerRequest::UpdateFeatures {
        updates,
        validate_only,
    };
    cx.ask_controller(Waiter::Request(id), request, timeout_ms);
    Next::Wait(Undecided(names))
}

impl Undecided {
    /// The controller has changed all features, or none.
    pub fn decided(self, answer: Result<ControllerResponse, ErrorCode>) -> UpdateFeaturesResponse {
        if !matches!(answer, Ok(ControllerResponse::UpdateFeatures)) {
            return refused(refusal(answer));
        }
        let result = |feature| UpdatableFeatureResult {
            feature,
            error_code: ErrorCode::NONE,
            error_message: None,
        };
        UpdateFeaturesResponse {
            error_message: None,
            results: self.0.into_iter().map(result).collect(),
            ..UpdateFeaturesResponse::default()
        }
    }
}

fn refused(refusal: Refusal) -> UpdateFeaturesResponse {
    UpdateFeaturesResponse {
        error_code: refusal.code,
        error_message: refusal.message,
        ..UpdateFeaturesResponse::default()
    }
}
