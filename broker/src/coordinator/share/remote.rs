//! Requests to the share coordinators of other brokers. States of one group that need the same API travel together.

use std::collections::BTreeSet;

use klamm_client::connection::ConnectionError;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::{ErrorCode, Str};

use super::rpc::{join_requests, peer_request, state_responses};
use super::{StateKey, StateRequest, StateResponse};
use crate::base::limits::PART_ELEMENTS;
use crate::context::Context;
use crate::coordinator::remote::TIMEOUT_MS;
use crate::coordinator::request_batches::{BatchEntry, RequestBatches};
use crate::metadata::brokers::peer;
use crate::peers::{ConnectionPool, PeerRequest, PeerResponse, PooledConnection};

/// A request for one state, with its number in the router.
pub(crate) struct RemoteStateRequest {
    pub number: u64,
    pub key: StateKey,
    pub request: StateRequest,
}

impl BatchEntry for RemoteStateRequest {
    const POOL: ConnectionPool = ConnectionPool::ShareStates;
    type Key = StateKey;

    fn ordering_key(&self) -> &StateKey {
        &self.key
    }
}

/// How the request with this number has ended.
pub(crate) struct RemoteOutcome {
    pub number: u64,
    pub response: StateResponse,
    /// Whether it was sent and got no response, so that it may still arrive.
    pub is_in_doubt: bool,
}

/// The requests that wait for a connection or for their response.
#[derive(Default)]
pub(crate) struct RemoteStates(RequestBatches<RemoteStateRequest>);

impl RemoteStates {
    pub(crate) fn push(&mut self, coordinator: BrokerId, request: RemoteStateRequest) {
        self.0.push(coordinator, request);
    }

    /// Sends the requests that may leave. Returns those whose coordinator has no known address.
    pub(crate) fn send_ready(&mut self, cx: &mut Context) -> Vec<RemoteOutcome> {
        let mut failed = Vec::new();
        while let Some(connection) = self.0.next_ready() {
            match peer(cx, connection.broker) {
                Some(peer) => cx.send_batch(peer, connection, TIMEOUT_MS, self.begin_batch(connection)),
                None => failed.extend(self.fail_waiting(connection.broker)),
            }
        }
        failed
    }

    /// Joins the oldest request with those that fit it.
    fn begin_batch(&mut self, connection: PooledConnection) -> PeerRequest {
        let mut joined = None;
        let mut keys = BTreeSet::new();
        let mut offset_ranges = 0;
        self.0.begin(connection, |entry| {
            // A response has one result for each state.
            if offset_ranges > PART_ELEMENTS || !keys.insert(entry.key.clone()) {
                return false;
            }
            if let StateRequest::Write(change) = &entry.request {
                offset_ranges += change.batches.len();
            }
            let request = peer_request(&entry.key, &entry.request, &Str::EMPTY);
            if let Some(first) = &mut joined {
                return join_requests(first, request);
            }
            joined = Some(request);
            true
        });
        joined.expect("the oldest entry always joins")
    }

    /// Takes a coordinator's response, or the failure to reach it.
    pub(crate) fn on_response(
        &mut self,
        connection: PooledConnection,
        response: Result<PeerResponse, ConnectionError>,
    ) -> Vec<RemoteOutcome> {
        let has_failed = response.is_err();
        let mut responses = state_responses(response);
        let outcomes = self.0.finish(connection).into_iter().map(|sent| {
            let response = responses.remove(&(sent.key.topic_id, sent.key.partition));
            RemoteOutcome {
                number: sent.number,
                response: response.unwrap_or_else(|| ErrorCode::COORDINATOR_NOT_AVAILABLE.into()),
                is_in_doubt: has_failed,
            }
        });
        let mut outcomes: Vec<_> = outcomes.collect();
        if has_failed {
            outcomes.extend(self.fail_waiting(connection.broker));
        }
        outcomes
    }

    /// Empties the queue of a coordinator that is out of reach. Their retries may find another one.
    fn fail_waiting(&mut self, coordinator: BrokerId) -> impl Iterator<Item = RemoteOutcome> {
        self.0
            .take_waiting(coordinator)
            .into_iter()
            .map(|unsent| RemoteOutcome {
                number: unsent.number,
                response: ErrorCode::COORDINATOR_NOT_AVAILABLE.into(),
                is_in_doubt: false,
            })
    }
}
