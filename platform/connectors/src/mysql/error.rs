//! [`MySqlError`]: errors of a connection to MySQL or MariaDB.

use std::fmt;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::login::Login;
use thiserror::Error;

/// An error message of the server.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerError {
    /// The error's number, such as 1062.
    pub code: u16,
    /// SQLSTATE, five letters and digits.
    pub state: String,
    pub message: String,
    /// The beginning of the statement.
    pub sql: Option<String>,
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} (error {}, SQLSTATE {})",
            self.message, self.code, self.state
        )?;
        match &self.sql {
            Some(sql) => write!(f, ", to: {sql}"),
            None => Ok(()),
        }
    }
}

/// Why an operation failed.
#[derive(Clone, Debug, Error)]
pub(crate) enum MySqlError {
    /// The server cannot be reached.
    #[error("the database at {location} cannot be reached: {reason}")]
    Unreachable {
        /// Host and port.
        location: String,
        reason: String,
    },
    /// The connection broke.
    #[error("the connection to the database at {location} is lost: {reason}")]
    Lost {
        /// Host and port.
        location: String,
        reason: String,
    },
    /// The server refused a login or a statement.
    #[error("the database says: {0}")]
    Server(Box<ServerError>),
    /// The server requires an unsupported feature.
    #[error("{0}")]
    Unsupported(String),
}

impl MySqlError {
    /// Reads an error packet: 0xFF, the number, `#` and SQLSTATE unless it precedes the login, and the message.
    pub(super) fn of_packet(packet: &[u8]) -> MySqlError {
        let (code, rest) = match packet {
            [_, low, high, rest @ ..] => (u16::from_le_bytes([*low, *high]), rest),
            _ => (0, &[][..]),
        };
        let marked = rest.strip_prefix(b"#").and_then(|rest| rest.split_at_checked(5));
        let (state, message) = marked.unwrap_or((b"HY000", rest));
        MySqlError::Server(Box::new(ServerError {
            code,
            state: String::from_utf8_lossy(state).into_owned(),
            message: String::from_utf8_lossy(message).into_owned(),
            sql: None,
        }))
    }

    /// Adds the statement to an error of the server.
    pub(super) fn to(mut self, sql: &str) -> MySqlError {
        if let MySqlError::Server(server_error) = &mut self {
            server_error.sql = Some(sql.chars().take(500).collect());
        }
        self
    }

    /// The error's number, if the server sent it.
    pub(crate) fn code(&self) -> Option<u16> {
        match self {
            MySqlError::Server(server_error) => Some(server_error.code),
            _ => None,
        }
    }

    /// Whether it is known to pass: the server is starting, stopping, overloaded or read-only, or another transaction
    /// was in the way.
    pub(crate) fn is_passing(&self) -> bool {
        let server_error = match self {
            MySqlError::Unreachable { .. } | MySqlError::Lost { .. } => return true,
            MySqlError::Unsupported(_) => return false,
            MySqlError::Server(server_error) => server_error,
        };
        match server_error.code {
            // A packet is too large, and will be so again.
            1153 => false,
            // The disk, the memory or the connections are used up.
            1021 | 1037 | 1038 | 1041 | 1114 | 1135 | 1203 | 1226 | 1637 => true,
            // A lock is held, a row or a table has changed since the transaction began, or a commit failed.
            1020 | 1180 | 1205 | 1412 | 3101 | 3572 => true,
            // The statement or the session was killed, or took too long.
            1317 | 1927 | 1969 | 3024 | 3169 | 4031 => true,
            // The server is read-only or offline, as during a failover. 1290 is also about other options.
            1290 => server_error.message.contains("read"),
            1792 | 1836 | 3032 => true,
            // Connections, and rollbacks.
            _ => matches!(server_error.state.get(..2), Some("08" | "40")) && server_error.code != 1251,
        }
    }

    /// Whether a retry is known not to help: the error concerns a row, a setting or a gap in the binary log.
    /// The worker retries all other errors.
    pub(crate) fn is_permanent(&self) -> bool {
        let MySqlError::Server(server_error) = self else {
            return matches!(self, MySqlError::Unsupported(_));
        };
        match server_error.code {
            _ if self.is_passing() => false,
            // The host, the login method or the account is not allowed, or the password has expired.
            1130 | 1251 | 1524 | 1820 | 1862 | 3118 | 3159 | 4151 => true,
            // A variable, collation or time zone is unknown, or an option of the server forbids the statement.
            1193 | 1273 | 1290 | 1298 => true,
            // The binary log is gone or off.
            1236 | 1381 => true,
            // A table or view cannot be opened, or it or a column takes no values.
            1033 | 1168 | 1288 | 1356 | 1449 | 1471 | 1812 | 1814 | 1906 | 3105 => true,
            // The login, the database; names, rights and syntax.
            _ => self.is_row_error() || matches!(server_error.state.get(..2), Some("28" | "3D" | "42")),
        }
    }

    /// Whether the server refused a row for its values, and would take other rows.
    pub(crate) fn is_row_error(&self) -> bool {
        let MySqlError::Server(server_error) = self else {
            return false;
        };
        match server_error.code {
            // An ambiguous column, and a counter that has run out, concern all rows.
            1052 | 167 | 1467 => false,
            // A row or packet too large, a cut or missing value, wrong text, a view's check option, no partition, a
            // CHECK, an invalid geometry, JSON too deep, an invalid vector.
            1118 | 1153 | 1265 | 1300 | 1364 | 1366 | 1369 | 1411 | 1526 | 3819 | 3037 | 3157 | 3643
            | 6138 => true,
            // Text that the character set of a key cannot hold.
            1267 | 3988 => true,
            // Invalid values, and constraints.
            _ => matches!(server_error.state.get(..2), Some("22" | "23")),
        }
    }
}

impl From<MySqlError> for ConnectError {
    fn from(error: MySqlError) -> ConnectError {
        // The password or the host is not accepted.
        if matches!(error.code(), Some(1045 | 1130 | 1698)) {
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
        klamm_connect_runtime::login::assert_is_refusal(Login::Connector, || {
            MySqlError::of_packet(b"\xff\x15\x04#28000Access denied").into()
        });
    }

    #[test]
    fn an_error_is_retried_or_concerns_a_row_or_stops_the_task() {
        for (errors, expected) in [
            (
                "1030#HY000 3100#HY000 1040#08004 1053#08S01 1205#HY000 1213#40001 1290#HY000read-only",
                (true, false),
            ),
            (
                "1048#23000 1062#23000 1264#22003 1265#01000 1366#HY000 3819#HY000",
                (false, true),
            ),
            (
                "1045#28000 1142#42000 1146#42S02 1236#HY000 1290#HY000secure-file-priv",
                (false, false),
            ),
        ] {
            for error in errors.split(' ') {
                let (code, rest) = error.split_at(4);
                let packet = [
                    &[0xFF][..],
                    &code.parse::<u16>().unwrap().to_le_bytes(),
                    rest.as_bytes(),
                ]
                .concat();
                let error = MySqlError::of_packet(&packet);
                assert_eq!(
                    (
                        ConnectError::from(error.clone()).is_passing(),
                        error.is_row_error()
                    ),
                    expected,
                    "{error}"
                );
            }
        }
    }
}
