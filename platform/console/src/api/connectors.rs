//! Creates connectors. Unlike a change of settings, this never replaces one that has the name.

use axum::extract::{Json, State};
use axum::http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::parts::call_service;
use super::state::ApiState;
use crate::access::Visitor;
use crate::failure::ApiError;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Created {
    name: String,
    settings: Value,
}

pub(crate) async fn create(
    visitor: Visitor,
    State(shared): State<ApiState>,
    Json(Created { name, settings }): Json<Created>,
) -> Result<(StatusCode, Json<Value>), ApiError> {
    visitor.may_use_services(true)?;
    let body = json!({ "name": name, "config": settings });
    call_service(
        shared.parts.connect.as_ref(),
        Method::POST,
        "/connectors",
        Some(body),
    )
    .await?;
    Ok((StatusCode::CREATED, Json(json!({ "name": name }))))
}
