//! Ends hanging transactions: transactions that are open in a log, but unknown to their coordinator. A power failure
//! causes one if it loses a marker that was not synced, or the coordinator's records. read_committed consumers would
//! never get past such a transaction. Kafka leaves this to an operator (KIP-664).
//!
//! A transaction that is open when its log is opened must also be known to its coordinator, once the coordinator has
//! loaded its own log; otherwise it hangs. If the coordinator still knows the decision, the broker writes the lost
//! marker again. If not, the broker aborts the transaction, so that uncommitted records never become visible.
//!
//! The coordinator may have the transaction open, and only lack the record that added this partition. It then aborts
//! the whole transaction, because a commit of the other partitions would not be atomic.
//!
//! A single broker reads its own coordinator before any producer can go on. A cluster uses `outcome_checks`.

use klamm_client::connection::ConnectionError;
use klamm_storage::{LogKey, ProducerState};

use crate::context::Context;
use crate::coordinator::Coordinators;
use crate::coordinator::outcome_checks::HangingTransaction;
use crate::coordinator::transaction::{EPOCH_BUMP, TransactionMarkers, TransactionOutcome};
use crate::metadata::cluster::is_alone;
use crate::metadata::internal_topics::TRANSACTION_STATE;
use crate::peers::PeerResponse;
use crate::replica::{Marker, Replicas};

impl Coordinators {
    /// Notes the transactions that are open when a partition's log is opened.
    pub(super) fn find_hanging(&mut self, cx: &Context, replicas: &mut Replicas, key: LogKey) {
        let open_at_load = replicas.take_left_open(key);
        if !is_alone(cx) {
            let suspects = match replicas.leader(&key) {
                // After a crash, this replica may have copied a hanging transaction from the previous leader.
                Ok(partition) if replicas.dirs().was_unclean(partition.io_queue) => {
                    partition.log.open_transactions().collect()
                }
                _ => open_at_load,
            };
            suspects
                .into_iter()
                .for_each(|open| self.outcome_checks.push(cx, key, open));
        } else if !open_at_load.is_empty() {
            self.open_at_load.push((key, open_at_load));
            // The coordinator may already be loaded.
            self.transactions.host.coordinator_mut();
        }
    }

    /// Handles a coordinator's response about a transaction that may hang. If the check shows that it does, this writes
    /// its marker.
    pub(crate) fn on_transaction_outcomes(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        response: Result<PeerResponse, ConnectionError>,
    ) {
        if let Some(HangingTransaction { key, open, commit }) =
            self.outcome_checks.on_response(cx, replicas, response)
            && let Some(topic) = cx.image.topic(key.topic_id).map(|topic| topic.name.clone())
        {
            let marker = replacement_marker(&topic, key, &open, commit);
            self.deliveries
                .write_once(cx, replicas, &mut self.groups, &marker, &(topic, key.partition));
        }
    }

    /// Ends the transactions that no coordinator knows, once all coordinators are loaded. No producer can begin a
    /// transaction before that.
    pub(super) fn end_hanging(&mut self, cx: &mut Context, replicas: &mut Replicas) {
        let has_coordinator = cx.image.topic_by_name(TRANSACTION_STATE).is_some();
        if self.open_at_load.is_empty()
            || (has_coordinator && !self.transactions.host.coordinator().are_all_active())
        {
            return;
        }
        for (key, open_at_load) in std::mem::take(&mut self.open_at_load) {
            let Some(topic) = cx.image.topic(key.topic_id).map(|topic| topic.name.clone()) else {
                continue;
            };
            for open in open_at_load {
                let coordinator = self.transactions.host.coordinator();
                let outcome = coordinator.outcome_of(&open, &topic, key.partition);
                if outcome == Some(TransactionOutcome::Pending) || !is_still_open(replicas, key, &open) {
                    continue;
                }
                if outcome == Some(TransactionOutcome::PartitionLost) {
                    self.transactions
                        .host
                        .coordinator_mut()
                        .abort_incomplete(cx.now, &open);
                }
                let commit = outcome == Some(TransactionOutcome::Ended { commit: true });
                let marker = replacement_marker(&topic, key, &open, commit);
                let markers = TransactionMarkers {
                    transactional_id: None,
                    producer_id: marker.producer_id,
                    producer_epoch: marker.producer_epoch,
                    commit,
                    coordinator_epoch: marker.coordinator_epoch,
                    version: EPOCH_BUMP,
                    partitions: [(topic.clone(), [key.partition].into())].into(),
                };
                self.deliveries.deliver(cx, replicas, &mut self.groups, markers);
            }
        }
    }
}

/// Logs that a transaction hangs, and returns the marker that ends it.
fn replacement_marker(topic: &str, key: LogKey, open: &ProducerState, commit: bool) -> Marker {
    tracing::warn!(
        topic,
        partition = key.partition,
        producer_id = open.producer_id,
        commit,
        "a transaction has lost its end, and gets another"
    );
    Marker {
        producer_id: open.producer_id,
        // Fence the producer. If it continued, it could commit the rest of the transaction without the aborted records.
        producer_epoch: open.producer_epoch.saturating_add(1),
        commit,
        coordinator_epoch: open.coordinator_epoch.max(0),
        epoch_bumped: true,
    }
}

fn is_still_open(replicas: &Replicas, key: LogKey, open: &ProducerState) -> bool {
    let producer_state = replicas
        .leader(&key)
        .ok()
        .and_then(|partition| partition.log.producer(open.producer_id));
    producer_state.is_some_and(|producer_state| producer_state.transaction_start == open.transaction_start)
}
