//! [`PgError`]: errors of a connection to PostgreSQL.

use std::fmt;

use thiserror::Error;

use crate::ConnectError;

/// An error message of the server.
#[derive(Clone, Debug, Default)]
pub struct Said {
    /// SQLSTATE, five letters and digits.
    pub code: String,
    /// The message.
    pub message: String,
    /// Details.
    pub detail: Option<String>,
    /// A hint.
    pub hint: Option<String>,
    /// The beginning of the statement.
    pub sql: Option<String>,
}

impl fmt::Display for Said {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (SQLSTATE {})", self.message, self.code)?;
        for more in [&self.detail, &self.hint].into_iter().flatten() {
            write!(f, ". {}", more.trim_end_matches('.'))?;
        }
        match &self.sql {
            Some(sql) => write!(f, ", to: {sql}"),
            None => Ok(()),
        }
    }
}

/// Why an operation failed.
#[derive(Clone, Debug, Error)]
pub enum PgError {
    /// The server cannot be reached.
    #[error("PostgreSQL at {place} cannot be reached: {reason}")]
    Unreachable {
        /// Host, port and database.
        place: String,
        /// The reason.
        reason: String,
    },
    /// The connection broke.
    #[error("the connection to PostgreSQL at {place} is lost: {reason}")]
    Lost {
        /// Host, port and database.
        place: String,
        /// The reason.
        reason: String,
    },
    /// The server refused a statement.
    #[error("PostgreSQL says: {0}")]
    Said(Box<Said>),
    /// The server requires an unsupported feature.
    #[error("{0}")]
    Unserved(String),
}

impl PgError {
    /// The SQLSTATE, if the server refused a statement.
    pub fn code(&self) -> Option<&str> {
        match self {
            PgError::Said(said) => Some(&said.code),
            _ => None,
        }
    }

    /// Whether a retry may succeed: the server is starting, stopping or overloaded, or another transaction was in the
    /// way.
    pub fn is_passing(&self) -> bool {
        match self {
            PgError::Unreachable { .. } | PgError::Lost { .. } => true,
            // A lock or a replication slot is held by another session.
            PgError::Said(said) if ["55P03", "55006"].contains(&&*said.code) => true,
            PgError::Said(said) => ["08", "40", "53", "57", "58"].contains(&said.code.get(..2).unwrap_or("")),
            PgError::Unserved(_) => false,
        }
    }
}

impl From<PgError> for ConnectError {
    fn from(error: PgError) -> ConnectError {
        if error.is_passing() {
            ConnectError::Unavailable(error.to_string())
        } else {
            ConnectError::Refused(error.to_string())
        }
    }
}
