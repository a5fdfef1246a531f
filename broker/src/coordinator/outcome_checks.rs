//! Ends [hanging](super::hanging) transactions in a cluster, where their coordinators may be on any broker.
//!
//! A leader that takes over an open transaction after a restart gives it some time to end. It then asks all coordinator
//! partitions, since a log does not have the transactional id. It aborts the transaction if each has proved that it
//! still leads, and none knows it.

use std::collections::{BTreeMap, VecDeque};

use klamm_client::connection::ConnectionError;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::add_partitions_to_txn::AddPartitionsToTxnRequest;
use klamm_storage::{LogKey, ProducerState};

use crate::context::Context;
use crate::coordinator::remote::TIMEOUT_MS;
use crate::coordinator::transaction::{OutcomeQuery, TransactionOutcome, outcome_in};
use crate::metadata::brokers::peer;
use crate::metadata::internal_topics::TRANSACTION_STATE;
use crate::peers::{CallPurpose, Channel, PeerRequest, PeerResponse};
use crate::replica::Replicas;

/// The time before a transaction is checked, or checked again.
const DELAY_MS: u64 = 2_000;

/// The transactions that may hang. One is checked at a time.
#[derive(Default)]
pub(super) struct OutcomeChecks {
    queue: VecDeque<SuspectTransaction>,
    current: Option<OutcomeCheck>,
}

#[derive(Clone, Copy)]
struct SuspectTransaction {
    key: LogKey,
    open: ProducerState,
    due_ms: u64,
    /// Whether it was still open here after its coordinator had responded that it lacks this partition.
    is_incomplete: bool,
}

struct OutcomeCheck {
    suspect: SuspectTransaction,
    leader_epoch: i32,
    awaited_responses: usize,
    /// The number of coordinator partitions that have not denied knowing the transaction.
    possible_coordinators: usize,
    outcome: Option<TransactionOutcome>,
}

/// A transaction to which no coordinator will send a marker.
pub(super) struct HangingTransaction {
    pub key: LogKey,
    pub open: ProducerState,
    pub commit: bool,
}

impl OutcomeChecks {
    /// Queues an open transaction for a check, after a delay in which it may end by itself.
    pub(crate) fn push(&mut self, cx: &Context, key: LogKey, open: ProducerState) {
        let due_ms = cx.now.elapsed_ms + DELAY_MS;
        self.queue.push_back(SuspectTransaction {
            key,
            open,
            due_ms,
            is_incomplete: false,
        });
    }

    /// When the next check is due; `None` while one is running.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.queue
            .front()
            .filter(|_| self.current.is_none())
            .map(|suspect| suspect.due_ms)
    }

    /// Begins the next check, if one is due.
    pub(crate) fn tick(&mut self, cx: &mut Context, replicas: &Replicas) {
        while self.current.is_none()
            && let Some(suspect) = self
                .queue
                .pop_front_if(|suspect| suspect.due_ms <= cx.now.elapsed_ms)
        {
            self.query_coordinators(cx, replicas, suspect);
        }
    }

    /// Begins the check of a transaction: sends a query for each coordinator partition. It drops the suspect if the
    /// transaction has ended or is another cluster's, or if this broker no longer leads. If it can send no query, it
    /// queues the suspect again.
    fn query_coordinators(&mut self, cx: &mut Context, replicas: &Replicas, suspect: SuspectTransaction) {
        let (Ok(partition), Some(coordinators)) = (
            replicas.leader(&suspect.key),
            cx.image.topic_by_name(TRANSACTION_STATE),
        ) else {
            return;
        };
        let open = partition.log.producer(suspect.open.producer_id);
        let is_same = |open: &ProducerState| open.transaction_start == suspect.open.transaction_start;
        let Some(open) = open.filter(|open| is_same(open) && partition.has_own_transactions()) else {
            return;
        };
        let mut requests = BTreeMap::<BrokerId, AddPartitionsToTxnRequest>::new();
        for (coordinator_partition, state) in (0..).zip(&coordinators.partitions) {
            let query = OutcomeQuery {
                coordinator_partition,
                producer_id: open.producer_id,
                producer_epoch: open.producer_epoch,
                topic: partition.topic.clone(),
                partition: suspect.key.partition,
                aborts_incomplete: suspect.is_incomplete,
            };
            requests
                .entry(state.leader)
                .or_default()
                .transactions
                .push(query.into_entry());
        }
        let mut check = OutcomeCheck {
            suspect: SuspectTransaction { open, ..suspect },
            leader_epoch: partition.leader_epoch,
            awaited_responses: 0,
            possible_coordinators: coordinators.partitions.len(),
            outcome: None,
        };
        // This is rare, so the broker asks its own coordinator in the same way.
        for (coordinator, request) in requests {
            if let Some(peer) = peer(cx, coordinator) {
                let request = PeerRequest::AddPartitionsToTxn(request);
                cx.send(
                    (peer, Channel::Coordinator),
                    TIMEOUT_MS,
                    request,
                    CallPurpose::TransactionOutcomes,
                );
                check.awaited_responses += 1;
            }
        }
        match check.awaited_responses {
            0 => self.push(cx, suspect.key, open),
            _ => self.current = Some(check),
        }
    }

    /// Handles one broker's response. Returns the transaction if it needs a marker now.
    pub(crate) fn on_response(
        &mut self,
        cx: &Context,
        replicas: &Replicas,
        response: Result<PeerResponse, ConnectionError>,
    ) -> Option<HangingTransaction> {
        let check = self.current.as_mut()?;
        check.awaited_responses -= 1;
        if let Ok(PeerResponse::AddPartitionsToTxn(response)) = response {
            for outcome in response.results_by_transaction.iter().flat_map(outcome_in) {
                check.outcome = check.outcome.or(outcome);
                check.possible_coordinators = check
                    .possible_coordinators
                    .saturating_sub(outcome.is_none().into());
            }
        }
        let check = self.current.take_if(|check| check.awaited_responses == 0)?;
        // The coordinator knows of this partition, and will send the marker itself.
        if check.outcome == Some(TransactionOutcome::Pending) {
            return None;
        }
        let SuspectTransaction { key, open, .. } = check.suspect;
        // Records that have arrived meanwhile may be of a transaction that began after the coordinator's response.
        let is_unchanged = replicas.leader(&key).is_ok_and(|partition| {
            partition.leader_epoch == check.leader_epoch
                && partition.log.producer(open.producer_id) == Some(open)
        });
        if is_unchanged
            && check.outcome == Some(TransactionOutcome::PartitionLost)
            && !check.suspect.is_incomplete
        {
            // The coordinator's transaction lacks this partition. Ask again at once, and this time have it aborted.
            self.queue.push_front(SuspectTransaction {
                is_incomplete: true,
                due_ms: cx.now.elapsed_ms,
                ..check.suspect
            });
            return None;
        }
        // It stays in the queue until it has ended, as its marker may fail.
        self.push(cx, key, open);
        let is_decided = check.outcome.is_some() || check.possible_coordinators == 0;
        let commit = check.outcome == Some(TransactionOutcome::Ended { commit: true });
        (is_unchanged && is_decided).then_some(HangingTransaction { key, open, commit })
    }
}
