//! [`Error`]: the errors of this client's operations.

use std::time::Duration;

use klamm_protocol::{ErrorCode, Str};
use thiserror::Error;

use crate::connection::ConnectionError;

/// Why an operation failed.
#[derive(Clone, Debug, Error)]
pub enum Error {
    /// An invalid address.
    #[error("{0:?} is no address of a broker: HOST:PORT is one, such as 127.0.0.1:9092")]
    Address(String),
    /// No broker responds at the given addresses.
    #[error("no broker answers at {addresses}: {reason}")]
    Unreachable {
        /// The addresses that were tried.
        addresses: String,
        /// The error of the last one.
        reason: ConnectionError,
    },
    /// The connection to a broker failed.
    #[error("broker at {address}: {reason}")]
    Connection {
        /// The broker's address.
        address: String,
        /// The error.
        reason: ConnectionError,
    },
    /// The broker responded with an error code.
    #[error("{what}: {} ({code})", message_text(.message.as_deref(), *.code))]
    Refused {
        /// The operation.
        what: String,
        /// The error code.
        code: ErrorCode,
        /// The broker's message, if there is one.
        message: Option<String>,
    },
    /// The topic does not exist.
    #[error("topic {topic} does not exist")]
    NoTopic {
        /// Its name.
        topic: Str,
    },
    /// The partition does not exist.
    #[error("topic {topic} has no partition {partition}: it has {count}, counted from 0")]
    NoPartition {
        /// The topic.
        topic: Str,
        /// The requested partition.
        partition: i32,
        /// The topic's number of partitions.
        count: usize,
    },
    /// The partition has no leader at present.
    #[error("partition {topic}-{partition} has no leader at present")]
    NoLeader {
        /// The topic.
        topic: Str,
        /// The partition.
        partition: i32,
    },
    /// No broker has this id.
    #[error("broker {id} is not in the cluster")]
    NoBroker {
        /// Its id.
        id: i32,
    },
    /// All retries failed.
    #[error("given up after {after:?}: {last}")]
    TimedOut {
        /// The time spent on them.
        after: Duration,
        /// The last error.
        last: Box<Error>,
    },
    /// A record is larger than a batch may be.
    #[error("a record of {size_bytes} bytes is more than the {limit_bytes} bytes that a batch may have")]
    RecordTooLarge {
        /// The record's size.
        size_bytes: usize,
        /// The largest batch.
        limit_bytes: usize,
    },
    /// Fetched records are damaged.
    #[error("records of {topic}-{partition} at offset {offset} cannot be read: {reason}")]
    Records {
        /// The topic.
        topic: Str,
        /// The partition.
        partition: i32,
        /// The offset of the damage.
        offset: i64,
        /// A description of the defect.
        reason: String,
    },
    /// The record belongs to a transaction that was aborted.
    #[error("the transaction was aborted")]
    Aborted,
    /// The producer or consumer was closed.
    #[error("it was closed")]
    Closed,
}

impl Error {
    /// Turns an error code in a response into a result.
    ///
    /// # Errors
    /// [`Error::Refused`] for every code except NONE.
    pub fn check(what: impl FnOnce() -> String, code: ErrorCode, message: Option<&Str>) -> Result<(), Error> {
        if code.is_none() {
            return Ok(());
        }
        Err(Error::Refused {
            what: what(),
            code,
            message: message
                .map(|message| message.to_string())
                .filter(|message| !message.is_empty()),
        })
    }

    /// [`Error::check`] for a coordinator's response that has no message.
    pub(crate) fn check_coordinator(what: impl FnOnce() -> String, code: ErrorCode) -> Result<(), Error> {
        Error::check(
            what,
            code,
            coordinator_message(code).map(Str::from_static).as_ref(),
        )
    }

    /// The broker's error code, if it sent one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Error::Refused { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Whether another producer with the same transactional id has fenced this one, which must then stop.
    pub fn is_fenced(&self) -> bool {
        let code = match self {
            Error::TimedOut { last, .. } => last.code(),
            error => error.code(),
        };
        matches!(
            code,
            Some(
                ErrorCode::PRODUCER_FENCED
                    | ErrorCode::INVALID_PRODUCER_EPOCH
                    | ErrorCode::INVALID_PRODUCER_ID_MAPPING
            )
        )
    }

    /// Whether a group has refused a member's commit, because its partitions may belong to other members by now.
    pub fn is_rebalance(&self) -> bool {
        matches!(
            self.code(),
            Some(
                ErrorCode::REBALANCE_IN_PROGRESS
                    | ErrorCode::UNKNOWN_MEMBER_ID
                    | ErrorCode::ILLEGAL_GENERATION
            )
        )
    }

    /// Whether a broker has refused the login of a connection, or does not offer its mechanism.
    pub fn is_denied_connection(&self) -> bool {
        matches!(self, Error::Unreachable { reason: ConnectionError::Connect(error), .. }
            if error.kind() == std::io::ErrorKind::PermissionDenied)
    }

    /// Whether a retry may succeed.
    pub fn retriable(&self) -> bool {
        match self {
            Error::Connection { reason, .. } => reason.retriable(),
            Error::Refused { code, .. } => code.retriable(),
            Error::NoLeader { .. } | Error::NoBroker { .. } => true,
            _ => false,
        }
    }
}

/// What the code of a coordinator means, if its name does not say. Kafka's coordinators have no policies.
pub(crate) fn coordinator_message(code: ErrorCode) -> Option<&'static str> {
    (code == ErrorCode::POLICY_VIOLATION).then_some(klamm_protocol::standby::READ_ONLY_REASON)
}

fn message_text(message: Option<&str>, code: ErrorCode) -> String {
    let message_text = message.unwrap_or(code.meaning());
    message_text.trim_end().trim_end_matches('.').to_owned()
}
