//! Sorts ClickHouse's errors by their number: this record, a setting, or retry. Pure.

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::RetryHint;
use klamm_connect_runtime::login::Login;
use klamm_connect_runtime::long_text::shortened;

const UNKNOWN_TABLE: u32 = 60;
const TIMEOUT_EXCEEDED: u32 = 159;
const MEMORY_LIMIT_EXCEEDED: u32 = 241;
const TOO_MANY_PARTS: u32 = 252;

/// Errors of the login.
const LOGIN_ERRORS: &[u32] = &[192, 193, 194, 195, 516];

/// Errors of the connector's settings or the table's definition.
#[rustfmt::skip]
const SETTING_ERRORS: &[u32] = &[
    // The user's rights.
    291, 497,
    // The database; unknown and forbidden settings.
    81, 115, 452, 472,
    // Statements that the server or the table's engine does not support.
    36, 43, 44, 46, 47, 48, 50, 62, 524,
];

/// Errors of a single value or row.
#[rustfmt::skip]
const ROW_ERRORS: &[u32] = &[
    // CANNOT_PARSE_: text, escape, quoted string, assertion, date, time, number, UUID, domain, bool, IPv4, IPv6.
    6, 25, 26, 27, 38, 41, 72, 376, 441, 467, 675, 676,
    // Types, ranges, nulls, enumerations, constraints.
    53, 69, 70, 117, 321, 349, 407, 469, 632, 691,
    // Sizes and forms of strings, arrays, tuples and maps.
    120, 128, 130, 131, 190, 563,
    // A column's expression divides by zero, or calls throwIf.
    153, 395,
];

/// Errors that are known to clear by themselves, or when the server's operator acts.
#[rustfmt::skip]
const RETRIABLE: &[u32] = &[
    // Connections, timeouts, cancelled queries, an unknown outcome.
    3, 23, 24, 32, 95, 96, 159, 160, 203, 209, 210, 236, 279, 297, 319, 341, 394, 473, 677, 696, 735,
    // Load: memory, quotas, queries, parts, threads, connections.
    173, 201, 202, 241, 252, 364, 439, 574, 692, 700, 745, 749, 762, 776, 777, 778,
    // Disks and object stores.
    74, 75, 76, 107, 204, 243, 294, 425, 499, 500,
    // Read-only servers and tables, replicas, Keeper.
    164, 225, 242, 244, 254, 265, 285, 286, 289, 369, 415, 416, 517, 519, 571, 667, 904, 999,
];

/// The number of the first error in a text.
fn code(response: &str) -> Option<u32> {
    let (_, rest) = response.split_once("Code: ")?;
    rest.split(|letter: char| !letter.is_ascii_digit())
        .next()?
        .parse()
        .ok()
}

/// An error response of the server, or of a proxy before it.
#[derive(Debug)]
pub(crate) struct ServerError {
    status: u16,
    code: Option<u32>,
    message: String,
}

impl ServerError {
    /// The error in a response. Once the server has sent its status, it can only append an error to the body.
    pub(crate) fn from_response(status: u16, response: &str) -> Option<ServerError> {
        let is_error = |line: &&str| {
            let line = line.trim_start_matches(['{', ' ', '\t']);
            (line.starts_with("Code: ") || line.starts_with("\"exception\"")) && line.contains("Exception")
        };
        let message = match status {
            200 => response.lines().find(is_error)?,
            _ => response,
        };
        Some(ServerError {
            status,
            code: code(message),
            message: message.trim().to_owned(),
        })
    }

    pub(crate) fn is_unknown_table(&self) -> bool {
        self.code == Some(UNKNOWN_TABLE)
    }

    /// Whether a materialized view has failed. The table may have stored the rows by then.
    fn is_in_view(&self) -> bool {
        self.message.contains("while pushing to view")
    }

    /// Whether the insert exceeds `max_partitions_per_insert_block`. A table that is behind with its merges gives the same code.
    pub(crate) fn has_too_many_partitions(&self) -> bool {
        self.code == Some(TOO_MANY_PARTS) && self.message.contains("Too many partitions")
    }

    /// How the failed insert may be retried.
    pub(crate) fn retry_hint(&self) -> RetryHint {
        match self.code {
            // A smaller insert may succeed, but some of the table's partitions may have their rows already.
            Some(MEMORY_LIMIT_EXCEEDED | TIMEOUT_EXCEEDED) => RetryHint::MaybeTooLarge,
            None if matches!(self.status, 408 | 502 | 504) => RetryHint::MaybeTooLarge,
            _ if self.is_in_view() => RetryHint::Unchanged,
            _ if self.status == 413 || self.has_too_many_partitions() => RetryHint::TooLarge,
            _ => RetryHint::Unchanged,
        }
    }

    /// Classifies the error of an insert.
    pub(crate) fn for_insert(&self) -> ConnectError {
        let reason = format!(
            "ClickHouse says: {} (status {})",
            shortened(&self.message),
            self.status
        );
        match self.code {
            // The view's definition is at fault. Each retry could add the rows to the table once more.
            Some(code) if self.is_in_view() && !RETRIABLE.contains(&code) => ConnectError::Refused(reason),
            Some(code) if ROW_ERRORS.contains(&code) => ConnectError::Record(reason),
            // Some versions report a label that an Enum lacks as a bad argument.
            Some(_) if self.message.contains("Unknown element") => ConnectError::Record(reason),
            Some(code) if SETTING_ERRORS.contains(&code) => ConnectError::Refused(reason),
            Some(code) if LOGIN_ERRORS.contains(&code) => Login::Connector.refusal(reason),
            None if matches!(self.status, 401 | 403) => Login::Connector.refusal(reason),
            _ => ConnectError::Unavailable(reason),
        }
    }

    /// Classifies the error of a statement that carries no records. No record can be at fault, so an error
    /// that would blame one stops the task.
    pub(crate) fn for_query(&self) -> ConnectError {
        match self.for_insert() {
            ConnectError::Record(reason) => ConnectError::Refused(reason),
            error => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_that_has_worked_is_retried() {
        let error =
            ServerError::from_response(403, "Code: 516. DB::Exception: Authentication failed").unwrap();
        klamm_connect_runtime::login::assert_is_refusal(Login::Connector, || error.for_query());
    }

    #[test]
    fn only_an_insert_that_has_stored_nothing_is_split() {
        for (status, text, expected) in [
            (413, "", RetryHint::TooLarge),
            (
                500,
                "Code: 252. Too many partitions for single INSERT block",
                RetryHint::TooLarge,
            ),
            (
                500,
                "Code: 252. Too many partitions: while pushing to view v",
                RetryHint::Unchanged,
            ),
            (500, "Code: 252. Too many parts (3000)", RetryHint::Unchanged),
            (
                500,
                "Code: 241. Query memory limit exceeded",
                RetryHint::MaybeTooLarge,
            ),
            (504, "", RetryHint::MaybeTooLarge),
        ] {
            assert_eq!(
                ServerError::from_response(status, text).unwrap().retry_hint(),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn errors_are_sorted_by_whom_they_concern_whatever_the_status() {
        let sorted =
            |status, text| match ServerError::from_response(status, text).map(|error| error.for_insert()) {
                None => "none",
                Some(ConnectError::Record(_)) => "record",
                Some(ConnectError::Unavailable(_)) => "retry",
                Some(_) => "stop",
            };
        for (status, text, expected) in [
            (400, "Code: 27. DB::Exception: Cannot parse", "record"),
            (
                500,
                "Code: 395. DB::Exception: Value passed to 'throwIf'",
                "record",
            ),
            (
                500,
                "Code: 469, e.displayText() = DB::Exception: Constraint",
                "record",
            ),
            (
                400,
                "Code: 6. DB::Exception: Cannot parse: while pushing to view default.v",
                "stop",
            ),
            (500, "Code: 243. DB::Exception: Cannot reserve 1.00 MiB", "retry"),
            (404, "Code: 81. DB::Exception: Database", "stop"),
            (500, "Code: 16. DB::Exception: No such column", "retry"),
            (502, "bad gateway", "retry"),
            (429, "", "retry"),
            (
                200,
                "\r\n__exception__\r\nCode: 252. DB::Exception: Too many parts",
                "retry",
            ),
            (
                200,
                "{\"exception\": \"Code: 241. DB::Exception: Memory\"}",
                "retry",
            ),
            (200, "id\tInt8\t\t\tCode: 1 is an Exception\n", "none"),
            (200, "", "none"),
        ] {
            assert_eq!(sorted(status, text), expected, "{text}");
        }
    }
}
