//! [`ConnectError`]: why a connector failed, and whether a retry may help.

use thiserror::Error;

/// Why a connector failed.
#[derive(Clone, Debug, Error)]
pub enum ConnectError {
    /// The settings are invalid, or do not fit the other system.
    #[error("{0}")]
    Config(String),
    /// Another system does not respond, or reports an error that is not known to concern a record or a setting. The
    /// worker retries.
    #[error("{0}")]
    Unavailable(String),
    /// A person has to act: a login, a right or a table is missing, or a source's log has a gap. The task stops.
    #[error("{0}")]
    Refused(String),
    /// A record cannot be converted, transformed or accepted. `errors.tolerance` decides about it.
    #[error("{0}")]
    Record(String),
    /// An error of the brokers.
    #[error(transparent)]
    Kafka(#[from] klamm_client::Error),
}

impl ConnectError {
    /// Whether a retry may succeed without any change here.
    pub fn is_passing(&self) -> bool {
        use klamm_client::Error;
        match self {
            ConnectError::Unavailable(_) => true,
            ConnectError::Kafka(error) => {
                error.retriable()
                    || matches!(
                        error,
                        Error::TimedOut { .. } | Error::Unreachable { .. } | Error::Closed | Error::Aborted
                    )
            }
            ConnectError::Config(_) | ConnectError::Refused(_) | ConnectError::Record(_) => false,
        }
    }
}
