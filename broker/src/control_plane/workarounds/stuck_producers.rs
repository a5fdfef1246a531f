//! Wakes librdkafka's transactional producers that wait for a group coordinator in vain.
//!
//! After an outage, the library can keep a destroyed connection as its group's coordinator. Its next
//! `send_offsets_to_transaction` then sends AddOffsetsToTxn, and waits until any of its connections opens or closes. Kafka's
//! slow recovery often provides that. Here, the transaction coordinator closes its connection once, and the library goes on.

use std::collections::{BTreeMap, BTreeSet};

use crate::ConnectionId;
use crate::codec::Request;

/// How long after AddOffsetsToTxn the producer counts as stuck, unless it has ended its transaction.
const STUCK_MS: u64 = 5_000;

/// Whether the name of a client's software is that of librdkafka, or of a library on top of it.
pub(super) fn is_librdkafka(software: &str) -> bool {
    software.contains("rdkafka") || software.starts_with("confluent-kafka")
}

/// The connections of librdkafka's producers to this broker as their transaction coordinator.
#[derive(Default)]
pub(in crate::control_plane) struct StuckProducers {
    /// Connections that are never closed: their producer has just started, or has ended a transaction since it reconnected.
    working: BTreeSet<ConnectionId>,
    /// When to close the others, in [`Now::elapsed_ms`](crate::Now::elapsed_ms).
    due_ms: BTreeMap<ConnectionId, u64>,
    /// No connection is due before this time.
    poll_ms: Option<u64>,
}

impl StuckProducers {
    /// Notes an authorized request. `software` is the name of its client's library.
    pub(crate) fn on_request(
        &mut self,
        now_ms: u64,
        connection: ConnectionId,
        software: &str,
        request: &Request,
    ) {
        if !is_librdkafka(software) {
            return;
        }
        match request {
            Request::InitProducerId(_) | Request::EndTxn(_) => {
                self.due_ms.remove(&connection);
                self.working.insert(connection);
            }
            Request::AddOffsetsToTxn(_) if !self.working.contains(&connection) => {
                self.due_ms.insert(connection, now_ms + STUCK_MS);
                self.poll_ms.get_or_insert(now_ms + STUCK_MS);
            }
            _ => {}
        }
    }

    /// A connection is gone.
    pub(crate) fn disconnect(&mut self, connection: ConnectionId) {
        self.working.remove(&connection);
        self.due_ms.remove(&connection);
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.poll_ms
    }

    /// Returns the connections to close.
    pub(crate) fn take_due(&mut self, now_ms: u64) -> Vec<ConnectionId> {
        if self.poll_ms.is_none_or(|poll_ms| now_ms < poll_ms) {
            return Vec::new();
        }
        let due = self.due_ms.extract_if(.., |_, due_ms| *due_ms <= now_ms);
        let due = due.map(|(connection, _)| connection).collect();
        self.poll_ms = self.due_ms.values().min().copied();
        due
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::add_offsets_to_txn::AddOffsetsToTxnRequest;
    use klamm_protocol::messages::end_txn::EndTxnRequest;
    use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;

    use super::*;

    /// Whether a connection is closed after these requests.
    fn is_closed(software: &str, requests: &[&Request]) -> bool {
        let mut producers = StuckProducers::default();
        for request in requests {
            producers.on_request(0, ConnectionId(1), software, request);
        }
        assert!(producers.take_due(STUCK_MS - 1).is_empty());
        let due = producers.take_due(STUCK_MS);
        assert_eq!(producers.next_deadline_ms(), None);
        !due.is_empty()
    }

    #[test]
    fn only_librdkafka_is_woken_and_only_in_its_first_transaction_after_a_reconnect() {
        let init = &Request::InitProducerId(InitProducerIdRequest::default());
        let add = &Request::AddOffsetsToTxn(AddOffsetsToTxnRequest::default());
        let end = &Request::EndTxn(EndTxnRequest::default());
        assert!(is_closed("librdkafka", &[add]));
        assert!(is_closed("confluent-kafka-python", &[add, add]));
        assert!(!is_closed("apache-kafka-java", &[add]));
        assert!(!is_closed("librdkafka", &[init, add]));
        assert!(!is_closed("librdkafka", &[add, end]));
        assert!(!is_closed("librdkafka", &[add, end, add]));
    }
}
