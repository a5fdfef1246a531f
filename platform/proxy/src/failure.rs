//! [`ProxyError`]: the errors of requests, with the codes of Confluent's REST Proxy.

use klamm_client::Error;
use klamm_protocol::ErrorCode;
use klamm_registry::RegistryError;

pub(crate) const BAD_REQUEST: u32 = 400;
pub(crate) const NO_LOGIN: u32 = 40101;
pub(crate) const DENIED: u32 = 40301;
pub(crate) const NOT_FOUND: u32 = 404;
pub(crate) const NO_TOPIC: u32 = 40401;
pub(crate) const NO_PARTITION: u32 = 40402;
pub(crate) const NO_INSTANCE: u32 = 40403;
pub(crate) const WRONG_METHOD: u32 = 405;
pub(crate) const NOT_ACCEPTABLE: u32 = 406;
pub(crate) const WRONG_FORMAT: u32 = 40601;
pub(crate) const REGISTRY_FAILED: u32 = 40801;
pub(crate) const NAME_TAKEN: u32 = 40902;
pub(crate) const WRONG_STATE: u32 = 40903;
pub(crate) const TOO_LARGE: u32 = 413;
pub(crate) const WRONG_MEDIA_TYPE: u32 = 415;
pub(crate) const INVALID: u32 = 422;
pub(crate) const NO_KEY_SCHEMA: u32 = 42201;
pub(crate) const NO_VALUE_SCHEMA: u32 = 42202;
pub(crate) const CONVERSION_FAILED: u32 = 42203;
pub(crate) const BAD_SETTING: u32 = 42204;
pub(crate) const BAD_SCHEMA: u32 = 42205;
pub(crate) const UNREADABLE: u32 = 42207;
pub(crate) const TOO_MANY: u32 = 429;
pub(crate) const KAFKA_FAILED: u32 = 50002;
pub(crate) const KAFKA_RETRIABLE: u32 = 50003;
pub(crate) const BUSY: u32 = 503;

/// Why a request, or one of its records, has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProxyError {
    /// Its first three digits are the HTTP status.
    pub code: u32,
    pub message: String,
}

impl ProxyError {
    pub(crate) fn new(code: u32, message: impl Into<String>) -> ProxyError {
        let message = message.into();
        ProxyError { code, message }
    }

    pub(crate) fn status(&self) -> u16 {
        let status = if self.code >= 1000 {
            self.code / 100
        } else {
            self.code
        };
        u16::try_from(status).unwrap_or(500)
    }

    /// Adds the location in the request that caused the error.
    pub(crate) fn at(self, location: &str) -> ProxyError {
        ProxyError::new(self.code, format!("{location}: {}", self.message))
    }
}

impl From<Error> for ProxyError {
    fn from(error: Error) -> ProxyError {
        let code = match &error {
            Error::NoTopic { .. } => NO_TOPIC,
            Error::NoPartition { .. } => NO_PARTITION,
            Error::RecordTooLarge { .. } => TOO_LARGE,
            Error::Records { .. } => UNREADABLE,
            Error::TimedOut { .. } | Error::Unreachable { .. } => KAFKA_RETRIABLE,
            Error::Refused { code, .. } => match *code {
                code if code.name().ends_with("AUTHORIZATION_FAILED") => DENIED,
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => NO_TOPIC,
                ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE => TOO_LARGE,
                ErrorCode::UNKNOWN_MEMBER_ID
                | ErrorCode::ILLEGAL_GENERATION
                | ErrorCode::REBALANCE_IN_PROGRESS => WRONG_STATE,
                ErrorCode::TOPIC_ALREADY_EXISTS | ErrorCode::POLICY_VIOLATION => 40002,
                code if code.retriable() => KAFKA_RETRIABLE,
                code if code.name().starts_with("INVALID_") => 40002,
                _ => KAFKA_FAILED,
            },
            error if error.retriable() => KAFKA_RETRIABLE,
            _ => KAFKA_FAILED,
        };
        ProxyError::new(code, error.to_string())
    }
}

impl From<RegistryError> for ProxyError {
    fn from(refusal: RegistryError) -> ProxyError {
        let code = match refusal.status() {
            403 => DENIED,
            404 | 422 => BAD_SCHEMA,
            _ => REGISTRY_FAILED,
        };
        ProxyError::new(code, format!("schema registry: {refusal}"))
    }
}
