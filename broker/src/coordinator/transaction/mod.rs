//! The transaction coordinator. It knows the producer of each transactional id, the partitions in its transaction, and
//! whether that is committed (KIP-98, KIP-360, KIP-890).
//!
//! Like the group coordinator, it is a pure state machine with a coordinator partition for each partition of
//! `__transaction_state`. Kafka: `TransactionCoordinator`, `TransactionStateManager`, `TransactionMetadata`.
//!
//! ```text
//!            partitions are added           EndTxn, time is up, or
//!                                           a newer producer comes            all markers are written
//!  Empty ────────────────────────► Ongoing ────────────────────────► Prepare ────────────────────────► Complete
//!                                     ▲                          Commit / Abort                     Commit / Abort
//!                                     └───────────────────────────────────────────────────────────────────┘
//! ```
//! The record of a Prepare state is the decision. Once it is committed, the markers are written, with retries until
//! every partition has its own.
//!
//! Kafka keeps a state that is not committed yet in a separate field, and refuses requests in the meantime. Here the
//! state changes at once, and responses wait: see the invariant in [`super`].

mod config;
mod id_eviction;
mod interface;
mod memory;
mod outcome_query;
mod partition;
mod records;
mod runtime;
mod state;

pub(crate) use interface::{
    AddPartitionsEntry, PartitionsByTopic, ProducerIdSource, TransactionCaller, TransactionMarkers,
    TransactionOutcome, TransactionOutput, TransactionRequest, TransactionResponse, TxnPartitionsRequest,
    TxnPartitionsResult, no_producer_id,
};
pub(crate) use outcome_query::{OutcomeQuery, outcome_in};
pub(crate) use runtime::{OpenTransactions, TransactionCoordinator};
pub(crate) use state::EPOCH_BUMP;
