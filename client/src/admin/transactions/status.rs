//! What the coordinators and the partitions say about transactions.

use std::collections::BTreeMap;

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use thiserror::Error;

use crate::Error;

/// Which transactions to look for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionFilter {
    /// Those that have not ended.
    Open,
    /// Those, and the latest one of every other transactional id.
    All,
    /// Those of this transactional id.
    Id(Str),
    /// Those of this producer id. A hanging transaction may have no transactional id.
    Producer(i64),
}

/// The state of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransactionState {
    /// The state at its coordinator, by Kafka's name, such as `Ongoing` or `CompleteCommit`.
    Coordinated(Str),
    /// It is open in partitions, and no coordinator will end it (KIP-664).
    Hanging,
    /// It is open in a mirror topic, and its coordinator is in the source cluster.
    Mirrored,
    /// It is open in partitions, and a coordinator that may know it was not seen.
    Unknown,
}

impl TransactionState {
    pub(super) const ONGOING: &str = "Ongoing";

    /// A coordinator's states in which markers are still missing.
    pub(super) const UNFINISHED: [&str; 4] = [
        Self::ONGOING,
        "PrepareCommit",
        "PrepareAbort",
        "PrepareEpochFence",
    ];

    /// The name for users.
    pub fn name(&self) -> &str {
        match self {
            TransactionState::Coordinated(name) => name,
            TransactionState::Hanging => "Hanging",
            TransactionState::Mirrored => "Mirrored",
            TransactionState::Unknown => "Unknown",
        }
    }

    pub(super) fn is_open(&self) -> bool {
        match self {
            TransactionState::Coordinated(name) => Self::UNFINISHED.contains(&&**name),
            _ => true,
        }
    }
}

/// One transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct TransactionStatus {
    /// The transactional id; `None` if no coordinator has named the producer.
    pub id: Option<Str>,
    /// The producer's id.
    pub producer_id: i64,
    /// The producer's epoch.
    pub producer_epoch: i16,
    /// Its state.
    pub state: TransactionState,
    /// The broker that coordinates the transactional id.
    pub coordinator: Option<i32>,
    /// When it began, in milliseconds since 1970.
    pub started_ms: Option<i64>,
    /// The producer's `transaction.timeout.ms`.
    pub timeout_ms: Option<i32>,
    /// Its partitions. One has `None` if it has no record of the transaction, or was not seen.
    pub partitions: BTreeMap<TopicPartition, Option<OpenPartition>>,
}

/// An open transaction in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenPartition {
    /// The offset of its first record. Consumers with `read_committed` wait there.
    pub first_offset: i64,
    /// The timestamp of its latest record, in milliseconds since 1970.
    pub last_timestamp_ms: Option<i64>,
    pub(super) producer_epoch: i16,
    pub(super) coordinator_epoch: i32,
}

/// A coordinator or a partition whose transactions may be missing.
#[derive(Clone, Debug, PartialEq)]
pub struct UnseenSource {
    /// Such as `orders-0`.
    pub name: String,
    /// Why it was not seen.
    pub cause: String,
    /// Whether the cause is a missing right.
    pub is_denied: bool,
}

impl UnseenSource {
    pub(super) fn new(name: impl Into<String>, cause: impl ToString) -> UnseenSource {
        UnseenSource {
            name: name.into(),
            cause: cause.to_string(),
            is_denied: false,
        }
    }
}

/// The result of a search for transactions.
#[derive(Clone, Debug, Default)]
pub struct TransactionReport {
    /// Those of coordinators by transactional id, and then the others by producer id.
    pub transactions: Vec<TransactionStatus>,
    /// Empty if the list is complete.
    pub unseen: Vec<UnseenSource>,
}

/// Why a transaction is not aborted.
#[derive(Clone, Debug, Error)]
pub enum AbortError {
    /// Neither a coordinator nor a partition has named the producer.
    #[error("no such transaction was found")]
    NotFound,
    /// The transaction has its outcome, or the producer has begun none.
    #[error("the producer has no transaction that can be aborted: its state is {0}")]
    NotOngoing(Str),
    /// The producer is alive, and has moved on since the report.
    #[error("nothing was aborted, since the transaction has ended and its producer has begun another")]
    Superseded,
    /// Its marker has to come from the source.
    #[error("the transaction is in a mirror topic: abort it in the source cluster")]
    Mirrored,
    /// A marker might abort a part of a transaction that goes on to commit.
    #[error("nothing was aborted, since a coordinator that was not seen may still commit the transaction")]
    Unverified,
    /// The cluster has refused a request, or does not respond.
    #[error(transparent)]
    Cluster(#[from] Error),
}
