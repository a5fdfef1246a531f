//! What the broker does only for a bug of a client library. Without each, a cell of the clients' matrix
//! (`tests/clients/events`) is worse than with Kafka, whose slower timing hides the bug.
//!
//! | module | client | versions seen | public report |
//! |---|---|---|---|
//! | `lost_controller` | librdkafka | 2.16 | [librdkafka #3848](https://github.com/confluentinc/librdkafka/issues/3848) |
//! | `offset_commits` | kafka-python | 2.3 | none found |
//! | `stop_delay` | librdkafka, kafka-python | 2.16, 3.0 | [librdkafka #5511](https://github.com/confluentinc/librdkafka/issues/5511) |
//! | `stuck_producers` | librdkafka | 2.16 | the same, and [#5456](https://github.com/confluentinc/librdkafka/issues/5456) |

mod lost_controller;
mod offset_commits;
pub(crate) mod stop_delay;
pub(super) mod stuck_producers;

use crate::codec::Request;
use crate::connection::Caller;
use crate::control_plane::ControlPlane;
use crate::metadata::brokers::OWN_CLIENT;

impl ControlPlane {
    /// Shows an authorized request to the workarounds that follow transactions. Klamm's own client needs none.
    pub(super) fn note_for_workarounds(&mut self, caller: &Caller, request: &Request) {
        self.keep_commit(caller, request);
        let now_ms = self.cx.now.elapsed_ms;
        let connection = caller.id.connection;
        let (software, _) = self.old_clients.software(connection);
        if matches!(request, Request::EndTxn(_) | Request::TxnOffsetCommit(_)) && software != OWN_CLIENT {
            self.registration.stop_delay.on_transaction(now_ms);
        }
        self.stuck_producers
            .on_request(now_ms, connection, software, request);
    }
}
