//! How the control plane handles the [`ControlEvent`]s that shards send it.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::fetch::FetchResponse;

use crate::api::fetch::repair::RepairFetch;
use crate::api::next::NextAction;
use crate::codec::served;
use crate::connection::old_clients::Sender;
use crate::control_plane::ControlPlane;
use crate::control_plane::requests::PendingState;
use crate::coordinator::transaction::{EPOCH_BUMP, TxnPartitionsRequest};
use crate::shard_report::ControlEvent;

impl ControlPlane {
    pub(super) fn on_control_event(&mut self, control_event: ControlEvent) {
        match control_event {
            ControlEvent::Replicas(news) => self.replicas.on_news(&mut self.cx, news),
            ControlEvent::AddPartitionsToTxn(beginning) => {
                let request = TxnPartitionsRequest {
                    transactional_id: beginning.transactional_id,
                    producer_id: beginning.producer_id,
                    producer_epoch: beginning.producer_epoch,
                    partitions: beginning.partitions,
                    verify_only: !beginning.adds,
                    version: if beginning.adds { EPOCH_BUMP } else { 0 },
                };
                self.coordinators
                    .add_to_transaction(&mut self.cx, beginning.parts, request);
            }
            ControlEvent::MarkerWritten { number, code } => {
                self.coordinators.on_marker(&mut self.cx, number, code)
            }
            ControlEvent::Repair(fetch) => {
                let (caller, request) = *fetch;
                let next = match RepairFetch::of(&self.cx, &caller, &request) {
                    Some(asked) => asked.begin(&mut self.cx, &mut self.replicas, &caller),
                    // The sender has stopped being a replica since the shard checked.
                    None => NextAction::respond(FetchResponse {
                        error_code: ErrorCode::NOT_LEADER_OR_FOLLOWER,
                        ..FetchResponse::default()
                    }),
                };
                self.apply_next(
                    caller,
                    next.map(|lending| PendingState::RepairRead(Box::new(lending))),
                );
            }
            ControlEvent::OldRequest(sender) => self.count_old_request(&sender),
            ControlEvent::Converted(sender, price) => self.old_clients.converted(&sender, price, self.cx.now),
        }
    }

    /// Counts a request that Kafka 4.0 would refuse, and logs its client once an hour.
    pub(super) fn count_old_request(&mut self, sender: &Sender) {
        let noted = self.old_clients.note(sender, self.cx.now);
        if let Some(connection) = self
            .connections
            .get(&sender.connection)
            .filter(|_| noted.should_log)
        {
            tracing::info!(
                "client {:?} at {} sends {} version {}, which Kafka 4 would refuse (told once an hour)",
                noted.used.client,
                connection.peer,
                served(sender.key).map_or("requests in", |row| row.name),
                sender.version,
            );
        }
    }
}
