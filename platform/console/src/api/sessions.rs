//! The sessions of the single sign-on: who has one, and ending those of a user.
//!
//! The rights are those that Kafka requires to list and to change passwords. Users need none for their own sessions.

use axum::extract::{Extension, Json, Path};
use axum::http::StatusCode;
use klamm_http::{Account, Resource};
use klamm_security::acl::{CLUSTER, Operation, ResourceType};
use serde_json::{Value, json};

use crate::access::Visitor;
use crate::failure::ApiError;
use crate::sign_on::SignOn;

const WHOLE_CLUSTER: Resource<'static> = (ResourceType::Cluster, CLUSTER);

/// The name of these requests in the audit log.
const REQUEST: &str = "Console";

pub(crate) async fn list(
    visitor: Visitor,
    sign_on: Option<Extension<SignOn>>,
) -> Result<Json<Value>, ApiError> {
    let Some(Extension(sign_on)) = sign_on else {
        return Ok(Json(json!({ "sessions": [] })));
    };
    visitor.may_use_services(false)?;
    let restricted =
        (visitor.account.as_ref()).filter(|account| !account.may(Operation::Describe, WHOLE_CLUSTER));
    let mut sessions = sign_on.sessions().list().await;
    sessions.retain(|session| restricted.is_none_or(|account| is_user(account, &session.user)));
    let sessions = sessions.iter().map(|session| {
        json!({
            "user": session.user,
            "groups": session.groups.len(),
            "began_ms": session.began_ms,
            "expires_ms": session.expires_ms,
        })
    });
    Ok(Json(json!({ "sessions": Vec::from_iter(sessions) })))
}

pub(crate) async fn end(
    visitor: Visitor,
    sign_on: Option<Extension<SignOn>>,
    Path(user): Path<String>,
) -> Result<Json<Value>, ApiError> {
    let Some(Extension(sign_on)) = sign_on else {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "this console has no single sign-on",
        ));
    };
    visitor.may_use_services(true)?;
    if let Some(account) = visitor
        .account
        .as_ref()
        .filter(|account| !is_user(account, &user))
    {
        let allowed = account.require(REQUEST, Operation::Alter, WHOLE_CLUSTER);
        allowed.map_err(|message| ApiError::new(StatusCode::FORBIDDEN, message))?;
    }
    let is_stored = sign_on.sessions().end_user(&user).await;
    if !is_stored {
        let message =
            "the sessions have ended only on this broker so far, as their topic cannot be written: try again";
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message));
    }
    Ok(Json(json!({ "user": user })))
}

fn is_user(account: &Account, user: &str) -> bool {
    account.identity().name() == user
}
