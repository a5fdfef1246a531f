//! [`ApiError`]: an error response.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use klamm_client::Error;
use klamm_client::connection::ConnectionError;
use klamm_monitoring::Advice;
use klamm_protocol::ErrorCode;
use serde_json::json;

/// A status, a message for the user, and Kafka's name of the error, if there is one.
#[derive(Debug)]
pub(crate) struct ApiError {
    pub status: StatusCode,
    pub message: String,
    code: Option<ErrorCode>,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> ApiError {
        ApiError {
            status,
            message: message.into(),
            code: None,
        }
    }

    /// There are too many requests.
    pub(crate) fn busy() -> ApiError {
        let message = "other requests are running: try again in a moment";
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    /// The request is invalid.
    pub(crate) fn bad_request(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, message)
    }

    /// The resource does not exist.
    pub(crate) fn missing(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::NOT_FOUND, message)
    }

    /// An error of the cluster, with this advice on a second line.
    pub(crate) fn with_advice(error: &Error, advice: Option<&str>) -> ApiError {
        let reason = match error {
            Error::TimedOut { last, .. } => &**last,
            error => error,
        };
        let code = reason.code();
        ApiError {
            status: code.map_or_else(|| status_of(reason), status_of_code),
            message: match advice {
                Some(advice) => format!("{error}\n{advice}"),
                None => error.to_string(),
            },
            code,
        }
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> ApiError {
        ApiError::with_advice(&error, Advice::of(&error).and_then(|advice| advice.general))
    }
}

fn status_of(error: &Error) -> StatusCode {
    match error {
        Error::NoTopic { .. } | Error::NoPartition { .. } => StatusCode::NOT_FOUND,
        Error::RecordTooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
        Error::Connection { reason, .. } | Error::Unreachable { reason, .. } if is_refused_login(reason) => {
            StatusCode::UNAUTHORIZED
        }
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// Whether the broker refused the name and password.
pub(crate) fn is_refused_login(reason: &ConnectionError) -> bool {
    matches!(reason, ConnectionError::Connect(error) if error.kind() == std::io::ErrorKind::PermissionDenied)
}

fn status_of_code(code: ErrorCode) -> StatusCode {
    use ErrorCode as Code;
    match code {
        Code::TOPIC_AUTHORIZATION_FAILED
        | Code::GROUP_AUTHORIZATION_FAILED
        | Code::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        | Code::CLUSTER_AUTHORIZATION_FAILED => StatusCode::FORBIDDEN,
        Code::UNKNOWN_TOPIC_OR_PARTITION | Code::GROUP_ID_NOT_FOUND => StatusCode::NOT_FOUND,
        Code::TOPIC_ALREADY_EXISTS | Code::NON_EMPTY_GROUP | Code::UNKNOWN_MEMBER_ID => StatusCode::CONFLICT,
        code if code.retriable() => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::BAD_REQUEST,
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let code = self.code.map(|code| code.to_string());
        (self.status, Json(json!({ "error": self.message, "code": code }))).into_response()
    }
}
