//! Settings of topics and brokers, with their documentation.

use std::collections::BTreeMap;

use axum::extract::{Json, Path};
use klamm_client::admin::{ConfigChange, ConfigResource};
use klamm_client::{Admin, Error};
use serde_json::{Value, json};

use crate::access::Visitor;
use crate::failure::ApiError;

pub(crate) async fn of_topic(visitor: Visitor, Path(name): Path<String>) -> Result<Json<Value>, ApiError> {
    Ok(Json(
        described(&visitor.admin, &ConfigResource::Topic(name.into())).await?,
    ))
}

pub(crate) async fn of_broker(visitor: Visitor, Path(id): Path<i32>) -> Result<Json<Value>, ApiError> {
    Ok(Json(
        described(&visitor.admin, &ConfigResource::Broker(id)).await?,
    ))
}

async fn described(admin: &Admin, resource: &ConfigResource) -> Result<Value, Error> {
    let settings = admin.configs(resource, None, true).await?;
    let settings = settings.iter().map(|setting| {
        json!({
            "name": &*setting.name,
            "value": setting.value.as_deref(),
            "source": setting.source.name(),
            "is_own": setting.source.is_set_for(resource),
            "is_read_only": setting.is_read_only,
            "is_secret": setting.is_sensitive,
            "meaning": setting.documentation.as_deref(),
        })
    });
    Ok(json!({ "settings": settings.collect::<Vec<_>>() }))
}

/// Sets values; null returns to the default.
pub(crate) async fn change_topic(
    visitor: Visitor,
    Path(name): Path<String>,
    Json(changes): Json<BTreeMap<String, Option<String>>>,
) -> Result<Json<Value>, ApiError> {
    let changes = changes.into_iter().map(|(name, value)| match value {
        Some(value) => ConfigChange::Set(name.into(), value.into()),
        None => ConfigChange::Unset(name.into()),
    });
    let resource = ConfigResource::Topic(name.into());
    visitor
        .admin
        .alter_configs(&resource, &changes.collect::<Vec<_>>())
        .await?;
    Ok(Json(described(&visitor.admin, &resource).await?))
}
