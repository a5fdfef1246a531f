//! [`PgError`]: errors of a connection to PostgreSQL.

use std::fmt;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::login::Login;
use thiserror::Error;

/// An error message of the server.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerError {
    /// SQLSTATE, five letters and digits.
    pub code: String,
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
    /// The beginning of the statement.
    pub sql: Option<String>,
}

impl fmt::Display for ServerError {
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
pub(crate) enum PgError {
    /// The server cannot be reached.
    #[error("PostgreSQL at {location} cannot be reached: {reason}")]
    Unreachable {
        /// Host, port and database.
        location: String,
        reason: String,
    },
    /// The connection broke.
    #[error("the connection to PostgreSQL at {location} is lost: {reason}")]
    Lost {
        /// Host, port and database.
        location: String,
        reason: String,
    },
    /// The server refused a statement.
    #[error("PostgreSQL says: {0}")]
    Server(Box<ServerError>),
    /// The server requires an unsupported feature.
    #[error("{0}")]
    Unsupported(String),
}

impl PgError {
    /// The SQLSTATE, if the server refused a statement.
    pub(crate) fn code(&self) -> Option<&str> {
        match self {
            PgError::Server(server_error) => Some(&server_error.code),
            _ => None,
        }
    }

    /// Whether it is known to pass: the server is starting, stopping, overloaded or read-only, or another transaction
    /// was in the way. The codes are those of appendix A in PostgreSQL's manual.
    pub(crate) fn is_passing(&self) -> bool {
        let server_error = match self {
            PgError::Unreachable { .. } | PgError::Lost { .. } => return true,
            PgError::Unsupported(_) => return false,
            PgError::Server(server_error) => server_error,
        };
        match server_error.code.as_str() {
            // The database was dropped.
            "57P04" => false,
            // A lock or a replication slot is held by another session.
            "55P03" | "55006" => true,
            // The server is a standby, as during a failover; or a transaction or its snapshot became too old.
            "25006" | "25P03" | "25P04" | "72000" => true,
            // Connections, rollbacks, resources, the operator's interventions, the operating system.
            code => matches!(code.get(..2), Some("08" | "40" | "53" | "57" | "58")),
        }
    }

    /// Whether it is known to concern a row or a setting. The worker retries all other errors: a standby, for instance,
    /// refuses logical replication with the general codes 0A000 and 55000 until it is promoted.
    pub(crate) fn is_permanent(&self) -> bool {
        let Some(code) = self.code() else {
            return matches!(self, PgError::Unsupported(_));
        };
        // 57P04 is a dropped database. The classes are those of the login, the database, the schema, and of
        // names, rights and syntax.
        self.is_row_error() || code == "57P04" || matches!(code.get(..2), Some("28" | "3D" | "3F" | "42"))
    }

    /// Whether the server refused a row for its values, and would take other rows.
    pub(crate) fn is_row_error(&self) -> bool {
        let PgError::Server(server_error) = self else {
            return false;
        };
        match server_error.code.as_str() {
            // A sequence has run out, for all rows.
            "2200H" => false,
            // Two keys that the column's type takes for the same; a view's check option.
            "21000" | "44000" => true,
            // The server also gives this code when it stops all writes before a wraparound of transaction ids.
            "54000" => ["index row", "row is too big"]
                .iter()
                .any(|start| server_error.message.starts_with(start)),
            // Invalid values, and constraints.
            code => matches!(code.get(..2), Some("22" | "23")),
        }
    }
}

impl From<PgError> for ConnectError {
    fn from(error: PgError) -> ConnectError {
        if error.code().is_some_and(|code| code.starts_with("28")) {
            Login::Connector.refusal(error.to_string())
        } else if error.is_permanent() {
            ConnectError::Refused(error.to_string())
        } else {
            ConnectError::Unavailable(error.to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_that_has_worked_is_retried() {
        let error = ServerError {
            code: "28P01".to_owned(),
            ..ServerError::default()
        };
        klamm_connect_runtime::login::assert_is_refusal(Login::Connector, || {
            PgError::Server(Box::new(error.clone())).into()
        });
    }

    #[test]
    fn an_error_is_retried_or_concerns_a_row_or_stops_the_task() {
        let sorted = |code: &str, message: &str| {
            let (code, message) = (code.to_owned(), message.to_owned());
            let error = PgError::Server(Box::new(ServerError {
                code,
                message,
                ..ServerError::default()
            }));
            (
                ConnectError::from(error.clone()).is_passing(),
                error.is_row_error(),
            )
        };
        for (codes, expected) in [
            (
                "08006 08P01 25006 25P03 40001 40P01 53100 53300 55P03 57014 57P01 58030",
                (true, false),
            ),
            ("21000 22001 22003 22P02 23502 23505 44000", (false, true)),
            ("0A000 2200H 54000 55000 P0001 XX001", (true, false)),
            ("28P01 3D000 42501 42P01 57P04", (false, false)),
        ] {
            for code in codes.split(' ') {
                assert_eq!(sorted(code, ""), expected, "{code}");
            }
        }
        assert_eq!(
            sorted("54000", "index row size 3000 exceeds btree version 4 maximum"),
            (false, true)
        );
    }
}
