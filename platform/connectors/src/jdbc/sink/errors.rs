//! Decides whether a database's error during a write concerns one row. Pure.
//!
//! A write runs the user's triggers, so it knows more errors of a row than a query does.

use klamm_connect_runtime::ConnectError;

use crate::mysql::MySqlError;
use crate::postgres::PgError;

/// The classes of SQLSTATE with which PostgreSQL reports on itself, a session or a statement. The others are about data
/// and routines, or a trigger has made them up.
const SERVER_CLASSES: &str =
    "03 08 0A 0B 0F 0L 0P 0Z 24 25 26 28 2B 2D 34 3B 3D 3F 40 42 53 54 55 57 58 72 F0 HV XX";

/// The beginnings of messages about one row, whose codes also stand for other errors.
const ROW_MESSAGES: [&str; 5] = [
    "new row violates row-level security policy",
    "string is too long for tsvector",
    "word is too long",
    "number of array dimensions",
    "stack depth limit exceeded",
];

/// MySQL's errors of a row beside those of [`MySqlError::is_row_error`].
#[rustfmt::skip]
const MYSQL_ROW_ERRORS: &[u16] = &[
    // A trigger's SIGNAL, its query with no row or too many, and its CASE without a branch.
    1643, 1644, 1172, 1242, 1329, 1339,
    // A value that does not fit a functional or multi-valued index.
    3751, 3752, 3903, 3904, 3905, 3906, 3907,
];

/// Why a transaction has failed.
#[derive(Debug)]
pub(crate) enum WriteError {
    /// A row lacks its parent, or still has children.
    ForeignKey(String),
    Other(ConnectError),
}

impl WriteError {
    /// Whether the connection is still usable after a rollback.
    pub(crate) fn is_of_row(&self) -> bool {
        matches!(
            self,
            WriteError::ForeignKey(_) | WriteError::Other(ConnectError::Record(_))
        )
    }
}

impl From<WriteError> for ConnectError {
    fn from(error: WriteError) -> ConnectError {
        match error {
            WriteError::ForeignKey(reason) => ConnectError::Record(reason),
            WriteError::Other(error) => error,
        }
    }
}

impl From<PgError> for WriteError {
    fn from(error: PgError) -> WriteError {
        let PgError::Server(server_error) = &error else {
            return WriteError::Other(error.into());
        };
        let reason = error.to_string();
        WriteError::Other(match server_error.code.as_str() {
            "23503" | "23001" => return WriteError::ForeignKey(reason),
            // The table does not support the statement. A standby refuses writes with another code.
            "0A000" => ConnectError::Refused(reason),
            "42P10" => ConnectError::Refused(format!(
                "{reason}: an upsert needs a primary key or unique index on exactly the key's columns, and cannot use one \
                 with WITHOUT OVERLAPS"
            )),
            code if error.is_row_error() || is_postgres_row_error(code, &server_error.message) => {
                ConnectError::Record(reason)
            }
            _ => error.into(),
        })
    }
}

fn is_postgres_row_error(code: &str, message: &str) -> bool {
    // A sequence has run out, for all rows.
    code != "2200H" && !SERVER_CLASSES.split(' ').any(|class| code.starts_with(class))
        || ROW_MESSAGES.iter().any(|start| message.starts_with(start))
}

impl From<MySqlError> for WriteError {
    fn from(error: MySqlError) -> WriteError {
        let MySqlError::Server(server_error) = &error else {
            return WriteError::Other(error.into());
        };
        // A trigger may choose its own number. The class 45 is reserved for its errors.
        let is_of_row = error.is_row_error()
            || server_error.state.starts_with("45")
            || MYSQL_ROW_ERRORS.contains(&server_error.code) && !error.is_passing();
        match server_error.code {
            1216 | 1217 | 1451 | 1452 => WriteError::ForeignKey(error.to_string()),
            _ if is_of_row => WriteError::Other(ConnectError::Record(error.to_string())),
            _ => WriteError::Other(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(error: WriteError) -> &'static str {
        match error {
            WriteError::ForeignKey(_) => "foreign key",
            WriteError::Other(ConnectError::Record(_)) => "row",
            WriteError::Other(ConnectError::Unavailable(_)) => "retry",
            WriteError::Other(_) => "stop",
        }
    }

    #[test]
    fn the_exception_of_a_trigger_is_the_error_of_a_row() {
        for (codes, expected) in [
            ("P0001 P0002 P0004 45000 U0001 20000 38000 22012", "row"),
            ("23503", "foreign key"),
            ("0A000 42501 42P10", "stop"),
            ("2200H 25006 40P01 53100 54000 55P03 57P01 XX001", "retry"),
        ] {
            for code in codes.split(' ') {
                let mut error = PgError::Server(Box::default());
                if let PgError::Server(server_error) = &mut error {
                    code.clone_into(&mut server_error.code);
                }
                assert_eq!(outcome(error.into()), expected, "{code}");
            }
        }
        for (code, state, expected) in [
            (1644, "45000", "row"),
            (1644, "HY000", "row"),
            (30001, "45001", "row"),
            (1644, "40001", "retry"),
            (1452, "23000", "foreign key"),
            (1142, "42000", "stop"),
        ] {
            let mut error = MySqlError::Server(Box::default());
            if let MySqlError::Server(server_error) = &mut error {
                server_error.code = code;
                state.clone_into(&mut server_error.state);
            }
            assert_eq!(outcome(error.into()), expected, "{code}");
        }
    }
}
