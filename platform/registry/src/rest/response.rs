//! Builds JSON responses.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::error::RegistryError;
use crate::model::{SchemaContent, SchemaType, Version};

/// Media types for responses, in the order of preference.
pub(crate) const MEDIA_TYPES: [&str; 3] = [
    "application/vnd.schemaregistry.v1+json",
    "application/vnd.schemaregistry+json",
    "application/json",
];

/// The result of a handler.
pub(crate) type HandlerResult = Result<JsonBody, RegistryError>;

/// A body in JSON, or plain text.
pub(crate) struct JsonBody(String);

impl From<Value> for JsonBody {
    fn from(value: Value) -> JsonBody {
        JsonBody(value.to_string())
    }
}

/// Encodes a value as a response.
pub(crate) fn reply(value: &impl Serialize) -> HandlerResult {
    serde_json::to_string(value)
        .map(JsonBody)
        .map_err(|error| RegistryError::Store(error.to_string()))
}

/// Encodes the first of these objects as a list, up to the one that makes it longer than `max` bytes. The others are never
/// built.
pub(crate) fn reply_within(
    max: usize,
    items: impl Iterator<Item = Result<Map<String, Value>, RegistryError>>,
) -> HandlerResult {
    let mut text = "[".to_owned();
    for item in items {
        if text.len() > max {
            break;
        }
        if text.len() > 1 {
            text.push(',');
        }
        text.push_str(&reply(&item?)?.0);
    }
    text.push(']');
    Ok(JsonBody(text))
}

impl IntoResponse for JsonBody {
    fn into_response(self) -> Response {
        ([(header::CONTENT_TYPE, MEDIA_TYPES[0])], self.0).into_response()
    }
}

impl IntoResponse for RegistryError {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        if status.is_server_error() {
            tracing::warn!("schema registry: {self}");
        }
        let body = json!({ "error_code": self.code(), "message": self.to_string() });
        (status, [(header::CONTENT_TYPE, MEDIA_TYPES[0])], body.to_string()).into_response()
    }
}

/// The members of a response that describe a schema.
pub(crate) fn describe(
    content: &SchemaContent,
    with_guid: bool,
) -> Result<Map<String, Value>, RegistryError> {
    let mut members = Map::new();
    let mut put = |name: &str, value: Result<Value, serde_json::Error>| {
        let value = value.map_err(|error| RegistryError::Store(error.to_string()))?;
        members.insert(name.to_owned(), value);
        Ok::<_, RegistryError>(())
    };
    if with_guid {
        put("guid", Ok(content.guid().to_string().into()))?;
    }
    if content.schema_type != SchemaType::Avro {
        put("schemaType", Ok(content.schema_type.name().into()))?;
    }
    if !content.references.is_empty() {
        put("references", serde_json::to_value(&content.references))?;
    }
    if let Some(metadata) = &content.metadata {
        put("metadata", serde_json::to_value(metadata))?;
    }
    if let Some(rules) = &content.rule_set {
        put("ruleSet", serde_json::to_value(rules))?;
    }
    put("schema", Ok((&*content.schema).into()))?;
    Ok(members)
}

/// The members of a response that describe a version.
pub(crate) fn describe_version(
    version: &Version,
    with_guid: bool,
) -> Result<Map<String, Value>, RegistryError> {
    let mut members = describe(&version.content, with_guid)?;
    members.insert("subject".to_owned(), (&*version.subject).into());
    members.insert("version".to_owned(), version.version.into());
    members.insert("id".to_owned(), version.id.into());
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_not_built_beyond_its_bytes() {
        let built = std::cell::Cell::new(0);
        let items = || {
            (0..100).map(|n| {
                built.set(n);
                Ok(Map::from_iter([("n".to_owned(), n.into())]))
            })
        };
        assert_eq!(reply_within(10, items()).unwrap().0, r#"[{"n":0},{"n":1}]"#);
        assert!(built.get() <= 2, "{}", built.get());
        assert_eq!(reply_within(0, items().take(0)).unwrap().0, "[]");
    }
}
