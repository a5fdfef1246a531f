//! Errors of the SQL server.

use std::fmt::{self, Display, Formatter};

use super::record_limits::RefusedRecord;

/// Why an operation failed.
#[derive(Debug)]
pub(crate) enum ServerError {
    Client(klamm_client::Error),
    /// A service that the query needs is unavailable for now.
    Unavailable(String),
    /// A message for the user.
    Message(String),
    /// A topic's settings do not allow a record that the query has to write.
    Refused(Box<RefusedRecord>),
}

impl From<klamm_client::Error> for ServerError {
    fn from(error: klamm_client::Error) -> ServerError {
        ServerError::Client(error)
    }
}

impl From<std::io::Error> for ServerError {
    fn from(error: std::io::Error) -> ServerError {
        ServerError::Unavailable(format!("its state cannot be kept on the disk: {error}"))
    }
}

impl From<String> for ServerError {
    fn from(message: String) -> ServerError {
        ServerError::Message(message)
    }
}

impl Display for ServerError {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            ServerError::Client(error) => write!(out, "{error}"),
            ServerError::Message(message) | ServerError::Unavailable(message) => out.write_str(message),
            ServerError::Refused(refused) => write!(
                out,
                "{refused}, or skip such records with ksql.fail.on.production.error=false"
            ),
        }
    }
}
