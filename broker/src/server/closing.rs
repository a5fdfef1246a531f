//! Why connections are closed. Each reason is counted, and logged at most every [`LOG_INTERVAL`] for each peer.
//! Requests for APIs that are not supported are counted and logged for each API.

#![allow(
    clippy::disallowed_types,
    reason = "the shell has a clock and shares its counters between threads"
)]

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use klamm_protocol::messages::APIS;
use klamm_security::repeats::RepeatFilter;

use super::lock::lock;
use crate::CloseReason;
use crate::codec::{FrameError, ResponseError};
use crate::login::LoginFailure;

/// The minimum time between two log lines about the same peer and API.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of pairs of peer and API whose last log line is remembered.
const SUBJECTS_MAX: usize = 1024;

/// The counter of requests with an API key that Kafka does not define.
const UNKNOWN: &str = "unknown";

/// Why no further frame can be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("the client closed the connection")]
    Closed,
    #[error("the client closed the connection in the middle of a request")]
    Truncated,
    #[error("the first bytes announce a request of {0} bytes{hint}", hint = hint(*.0))]
    Length(i32),
    #[error("a request of {size} bytes is larger than socket.request.max.bytes ({limit}){hint}", hint = hint(*.size))]
    TooLarge { size: i32, limit: usize },
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// Guesses from a frame length which protocol the client speaks instead of Kafka's.
fn hint(length: i32) -> &'static str {
    match length.to_be_bytes() {
        [0x16, 0x03, ..] => ": this looks like TLS, and the listener is plaintext",
        [b'G', b'E', b'T', b' '] | [b'P', b'O', b'S', b'T'] | [b'H', b'E', b'A', b'D'] => {
            ": this looks like HTTP"
        }
        _ => "",
    }
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum DisconnectReason {
    #[error("{0}")]
    Read(#[from] ReadError),
    #[error("{0}")]
    Refused(Box<FrameError>),
    #[error("an answer cannot be sent: {0}")]
    Unsendable(#[from] ResponseError),
    #[error("sending failed: {0}")]
    Send(std::io::Error),
    #[error("no request came within connections.max.idle.ms")]
    Idle,
    #[error("the rest of a request did not arrive for 30 s")]
    HalfFrame,
    #[error("a request came slower than 64 KiB/s while others waited for memory")]
    SlowSender,
    #[error("the client read nothing of an answer for 60 s")]
    SlowReader,
    #[error("the client read its answers too slowly while others needed their memory")]
    Unread,
    #[error("there are already max.connections connections")]
    TooMany,
    #[error("there are already max.connections.per.ip connections from this address")]
    TooManyOfIp,
    #[error("the controller's listener has too many connections, in all or from this address")]
    TooManyNodes,
    #[error("this address opens connections faster than its quota of connection_creation_rate")]
    TooOften,
    #[error(
        "there are as many connections as the process has descriptors or memory for: raise its limit of open files, or of memory"
    )]
    NoDescriptors,
    #[error("a produce request with acks=0 failed")]
    UnacknowledgedProduceFailed,
    #[error(
        "only nodes may send this request, and its user lacks CLUSTER_ACTION: add a node's user to super.users"
    )]
    NoNode,
    #[error("another broker did not answer a relayed request")]
    RelayFailed,
    #[error("a partition of a relayed share session has another leader")]
    RelayMisrouted,
    #[error("the TLS handshake failed: {0}")]
    Tls(String),
    #[error("the TLS handshake failed: the client's certificate {certificate} is rejected: {reason}")]
    Certificate { certificate: Box<str>, reason: Box<str> },
    #[error("{0}")]
    Login(LoginFailure),
    /// Nodes do not renew a login, and connect again.
    #[error("the login of a node has ended")]
    NodeLoginEnded,
    #[error("the login took longer than 30 s")]
    LoginTime,
    #[error("too many connections have not logged in yet, and no address has more of them than this one")]
    TooManyLogins,
    #[error("the broker shuts down")]
    Shutdown,
    /// This broker is cut off from the controller, cannot finish a request, or wakes a stuck producer.
    #[error("the client has to connect again")]
    MustReconnect,
}

/// Names of the counters, by [`DisconnectReason::kind`].
const KINDS: [&str; 19] = [
    "by_client",
    "truncated",
    "bad_length",
    "io_error",
    "unsupported",
    "undecodable",
    "unencodable",
    "idle",
    "half_frame",
    "slow_sender",
    "slow_reader",
    "too_many",
    "acks_0_failed",
    "shutdown",
    "tls",
    "login",
    "too_often",
    "relay",
    "no_node",
];

impl DisconnectReason {
    /// Index of its counter.
    fn kind(&self) -> usize {
        match self {
            DisconnectReason::Read(ReadError::Closed) => 0,
            DisconnectReason::Read(ReadError::Truncated) => 1,
            DisconnectReason::Read(ReadError::Length(_) | ReadError::TooLarge { .. }) => 2,
            DisconnectReason::Read(ReadError::Io(_)) | DisconnectReason::Send(_) => 3,
            DisconnectReason::Refused(refusal) if matches!(**refusal, FrameError::Unsupported { .. }) => 4,
            DisconnectReason::Refused(_) => 5,
            DisconnectReason::Unsendable(_) => 6,
            DisconnectReason::Idle | DisconnectReason::NodeLoginEnded => 7,
            DisconnectReason::HalfFrame => 8,
            DisconnectReason::SlowSender => 9,
            DisconnectReason::SlowReader | DisconnectReason::Unread => 10,
            DisconnectReason::TooMany
            | DisconnectReason::TooManyOfIp
            | DisconnectReason::TooManyNodes
            | DisconnectReason::NoDescriptors => 11,
            DisconnectReason::UnacknowledgedProduceFailed => 12,
            DisconnectReason::Shutdown | DisconnectReason::MustReconnect => 13,
            DisconnectReason::Tls(_) | DisconnectReason::Certificate { .. } => 14,
            DisconnectReason::Login(_) | DisconnectReason::LoginTime | DisconnectReason::TooManyLogins => 15,
            DisconnectReason::TooOften => 16,
            DisconnectReason::RelayFailed | DisconnectReason::RelayMisrouted => 17,
            DisconnectReason::NoNode => 18,
        }
    }

    /// The index in [`DisconnectLog::refused`], if the request was for an API that is not supported.
    fn refused_api(&self) -> Option<usize> {
        match self {
            DisconnectReason::Refused(refusal) => match **refusal {
                FrameError::Unsupported { key, .. } => {
                    let known = APIS.binary_search_by_key(&key, |api| api.key);
                    Some(known.unwrap_or(APIS.len()))
                }
                FrameError::Undecodable { .. } => None,
            },
            _ => None,
        }
    }

    /// Whether this is a normal close that needs no warning: the client left or was idle, or the broker stops.
    fn is_ordinary(&self) -> bool {
        matches!(self.kind(), 0 | 3 | 7 | 13)
    }
}

impl From<CloseReason> for DisconnectReason {
    fn from(reason: CloseReason) -> DisconnectReason {
        match reason {
            CloseReason::UnacknowledgedProduceFailed => DisconnectReason::UnacknowledgedProduceFailed,
            CloseReason::NoNode => DisconnectReason::NoNode,
            CloseReason::RelayFailed => DisconnectReason::RelayFailed,
            // At a real shutdown the driver closes connections itself, and they send the responses that are ready. A
            // state machine that acts as if it were down gives none.
            CloseReason::Shutdown => DisconnectReason::MustReconnect,
        }
    }
}

/// Counts closed connections by reason, and logs them.
pub(super) struct DisconnectLog {
    counts: [AtomicU64; KINDS.len()],
    /// Requests that were not supported, by index in [`APIS`]; the last counter is for unknown keys.
    refused: [AtomicU64; APIS.len() + 1],
    logged: Mutex<BTreeMap<LogSubject, LastLogged>>,
    /// Rejected certificates are logged one by one: many clients may share an address.
    certificates: Mutex<RepeatFilter>,
    began: Instant,
}

/// The subject of a log line: a peer, and the unsupported API.
type LogSubject = (IpAddr, Option<usize>);

struct LastLogged {
    at: Instant,
    suppressed: u64,
}

impl Default for DisconnectLog {
    fn default() -> DisconnectLog {
        DisconnectLog {
            counts: std::array::from_fn(|_| AtomicU64::new(0)),
            refused: std::array::from_fn(|_| AtomicU64::new(0)),
            logged: Mutex::default(),
            certificates: Mutex::default(),
            began: Instant::now(),
        }
    }
}

impl DisconnectLog {
    /// Counts and logs a closed connection. `software` is the client's library, as its ApiVersions named it.
    pub(super) fn note(&self, address: SocketAddr, software: Option<&str>, close_reason: &DisconnectReason) {
        self.counts[close_reason.kind()].fetch_add(1, Ordering::Relaxed);
        let api = close_reason.refused_api();
        if let Some(api) = api {
            self.refused[api].fetch_add(1, Ordering::Relaxed);
        }
        if close_reason.is_ordinary() {
            tracing::debug!(peer = %address, "connection ended: {close_reason}");
            return;
        }
        let admitted = match close_reason {
            DisconnectReason::Certificate { certificate, .. } => {
                let now_ms = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
                lock(&self.certificates).admit(&format!("{} {certificate}", address.ip()), now_ms)
            }
            _ => self.may_log((address.ip(), api), Instant::now()),
        };
        if let Some(suppressed) = admitted {
            let software = software.map_or(String::new(), |software| format!(", {software}"));
            let more = match suppressed {
                0 => String::new(),
                suppressed => format!(" ({suppressed} more since the last line)"),
            };
            tracing::warn!("closed a connection from {address}: {close_reason}{software}{more}");
        }
    }

    /// Whether this subject may be logged now; if so, returns how many lines were suppressed since the last
    /// one.
    fn may_log(&self, subject: LogSubject, now: Instant) -> Option<u64> {
        let mut subjects = self.logged.lock().expect("nothing panics while it is held");
        if let Some(known) = subjects.get_mut(&subject) {
            if now.duration_since(known.at) < LOG_INTERVAL {
                known.suppressed += 1;
                return None;
            }
            known.at = now;
            return Some(std::mem::take(&mut known.suppressed));
        }
        if subjects.len() >= SUBJECTS_MAX {
            subjects.retain(|_, known| now.duration_since(known.at) < LOG_INTERVAL);
            if subjects.len() >= SUBJECTS_MAX {
                return None;
            }
        }
        subjects.insert(
            subject,
            LastLogged {
                at: now,
                suppressed: 0,
            },
        );
        Some(0)
    }

    /// How many connections ended for each reason so far.
    pub(super) fn counts(&self) -> Vec<(&'static str, u64)> {
        let counts = self.counts.iter().map(|count| count.load(Ordering::Relaxed));
        KINDS.into_iter().zip(counts).collect()
    }

    /// How many requests of each API were not supported so far; only APIs with such requests.
    pub(super) fn refused(&self) -> Vec<(&'static str, u64)> {
        let names = APIS.iter().map(|api| api.name).chain([UNKNOWN]);
        let counts = self.refused.iter().map(|count| count.load(Ordering::Relaxed));
        names.zip(counts).filter(|(_, count)| *count > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_told_about_once_in_ten_seconds_and_what_was_left_out_is_counted() {
        let disconnects = DisconnectLog::default();
        let (one, other) = ("192.0.2.1".parse().unwrap(), "192.0.2.2".parse().unwrap());
        let start = Instant::now();
        let may_log = |ip, api, seconds| disconnects.may_log((ip, api), start + Duration::from_secs(seconds));
        assert_eq!(may_log(one, None, 0), Some(0));
        assert_eq!(may_log(one, None, 9), None);
        assert_eq!(may_log(other, None, 9), Some(0));
        assert_eq!(may_log(one, Some(3), 9), Some(0), "an API is another matter");
        assert_eq!(may_log(one, None, 10), Some(1));
    }

    #[test]
    fn clients_from_many_addresses_fill_neither_the_log_nor_the_memory() {
        let disconnects = DisconnectLog::default();
        let now = Instant::now();
        let from = |n: u32| IpAddr::from(n.to_be_bytes());
        let logged = (0..5000).filter(|n| disconnects.may_log((from(*n), None), now).is_some());
        assert_eq!(logged.count(), SUBJECTS_MAX);
        assert_eq!(
            disconnects.may_log((from(9999), None), now + LOG_INTERVAL),
            Some(0)
        );
    }

    #[test]
    fn requests_that_are_not_served_are_counted_by_api_and_unknown_keys_together() {
        let disconnects = DisconnectLog::default();
        let peer = ([192, 0, 2, 1], 4711).into();
        for key in [24, 24, 3, 9999, -1, i16::MAX] {
            let refusal = FrameError::Unsupported {
                key,
                version: 99,
                client_id: None,
            };
            disconnects.note(peer, None, &DisconnectReason::Refused(Box::new(refusal)));
        }
        disconnects.note(peer, None, &DisconnectReason::Idle);
        let expected = [("Metadata", 1), ("AddPartitionsToTxn", 2), (UNKNOWN, 3)];
        assert_eq!(disconnects.refused(), expected);
        assert!(disconnects.counts().contains(&("unsupported", 6)));
        assert!(disconnects.counts().contains(&("idle", 1)));
    }
}
