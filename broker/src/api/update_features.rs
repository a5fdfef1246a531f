//! UpdateFeatures (key 57): raises and lowers the levels of features (KIP-584).

use klamm_consensus::{ApiError, ControllerRequest, ControllerResponse, FeatureUpdate};
use klamm_protocol::messages::update_features::{
    UpdatableFeatureResult, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use klamm_protocol::{ErrorCode, Str};

use crate::RequestId;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::config::features::{Feature, FeatureEffect};
use crate::context::Context;
use crate::metadata::refusal;

/// Longer than the name of any feature. Messages repeat the name.
const NAME_BYTES_MAX: usize = 255;

/// Kinds of updates: up, down without a loss of metadata, and down at any price (KIP-778).
const UPGRADE: i8 = 1;
const UNSAFE_DOWNGRADE: i8 = 3;

/// A request that waits for the controller's decision, with the names of its features.
#[derive(Debug)]
pub(crate) struct PendingUpdateFeatures(Vec<Str>);

pub(crate) fn begin(
    cx: &mut Context,
    id: RequestId,
    request: UpdateFeaturesRequest,
) -> NextAction<PendingUpdateFeatures> {
    let mut updates = Vec::new();
    for update in request.feature_updates {
        let (name, level) = (update.feature, update.max_version_level);
        if name.len() > NAME_BYTES_MAX {
            return NextAction::respond(refused(ApiError::new(
                ErrorCode::INVALID_REQUEST,
                "No feature has such a long name.",
            )));
        }
        let may_lower = update.allow_downgrade || update.upgrade_type != UPGRADE;
        let obstacle = match (UPGRADE..=UNSAFE_DOWNGRADE).contains(&update.upgrade_type) {
            true if level == 0 && is_unknown(cx, &name) => Some(format!("Feature {name} not found.")),
            true => downgrade_error(cx, &name, level)
                .filter(|_| may_lower)
                .map(str::to_owned),
            false => Some("The controller does not support the given upgrade type.".to_owned()),
        };
        if let Some(obstacle) = obstacle {
            let message = format!("Invalid update version {level} for feature {name}. {obstacle}");
            return NextAction::respond(refused(ApiError::new(ErrorCode::INVALID_UPDATE_VERSION, message)));
        }
        updates.push(FeatureUpdate {
            name,
            level,
            may_lower,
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
    cx.send_to_controller(Waiter::Request(id), request, timeout_ms);
    NextAction::Wait(PendingUpdateFeatures(names))
}

/// Whether a feature name is unknown. The controller would treat a misspelled name as a feature that is already off.
fn is_unknown(cx: &Context, name: &str) -> bool {
    Feature::named(name).is_none() && !cx.image.features.contains_key(name)
}

/// Why a feature cannot go down to this level.
fn downgrade_error(cx: &Context, name: &str, level: i16) -> Option<&'static str> {
    let feature = Feature::named(name).filter(|feature| level < feature.level(&cx.image))?;
    (feature.effect == FeatureEffect::AlwaysOn)
        .then_some("Can't downgrade the version of this feature. It is always on.")
}

impl PendingUpdateFeatures {
    /// Builds the response from the controller's result. The controller changes all features, or none.
    pub(crate) fn on_controller_response(
        self,
        response: Result<ControllerResponse, ErrorCode>,
    ) -> UpdateFeaturesResponse {
        if !matches!(response, Ok(ControllerResponse::UpdateFeatures)) {
            return refused(refusal(response));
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

fn refused(refusal: ApiError) -> UpdateFeaturesResponse {
    let error_message = refusal.message.map(|message| {
        format!("The update failed for all features since the following feature had an error: {message}")
            .into()
    });
    UpdateFeaturesResponse {
        error_code: refusal.code,
        error_message,
        ..UpdateFeaturesResponse::default()
    }
}
