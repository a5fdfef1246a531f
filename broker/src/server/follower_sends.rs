//! Tries to send records to the followers before their producer gets a response for `acks=1`.
//!
//! Both have tasks of their own, which run in any order. But bytes in a socket reach the follower even if this process
//! is paused right after the response (`docs/internals/decisions/leases.md`). So the response waits until each
//! follower's connection that has work has had a turn. It never waits for a follower itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use super::lock::lock;
use super::mailboxes::Mailbox;
use crate::ConnectionId;
use crate::codec::Outbound;

/// The connections of a node's followers, and the responses that wait for them.
#[derive(Default)]
pub(super) struct FollowerSends {
    has_had_follower: AtomicBool,
    /// Whether a producer has used `acks=1` since. Until then, nothing here takes the lock.
    is_needed: AtomicBool,
    state: Mutex<FollowerConnections>,
}

#[derive(Default)]
struct FollowerConnections {
    open: BTreeSet<ConnectionId>,
    /// Those that have a response to send, or a queued Fetch that may get one.
    busy: BTreeMap<ConnectionId, BusyConnection>,
}

struct BusyConnection {
    wake: Arc<Notify>,
    /// Whether it has got a response since its turn began.
    has_news: bool,
    /// They wait for its next turn.
    held: Vec<Arc<HeldResponses>>,
}

/// Responses to producers. Dropping them delivers them.
#[derive(Default)]
pub(super) struct HeldResponses(Vec<HeldResponse>);

struct HeldResponse {
    mailbox: Arc<Mailbox>,
    sequence: u64,
    response: Outbound,
}

impl HeldResponses {
    pub(super) fn push(&mut self, mailbox: Arc<Mailbox>, sequence: u64, response: Outbound) {
        self.0.push(HeldResponse {
            mailbox,
            sequence,
            response,
        });
    }
}

impl Drop for HeldResponses {
    fn drop(&mut self) {
        for held in self.0.drain(..) {
            held.mailbox.respond(held.sequence, Some(held.response));
        }
    }
}

impl FollowerSends {
    pub(super) fn is_needed(&self) -> bool {
        self.is_needed.load(Ordering::Relaxed)
    }

    /// Called for each Produce with `acks=1`.
    pub(super) fn on_leader_ack(&self) {
        if !self.is_needed() && self.has_had_follower.load(Ordering::Relaxed) {
            self.is_needed.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn add(&self, id: ConnectionId) {
        lock(&self.state).open.insert(id);
        self.has_had_follower.store(true, Ordering::Relaxed);
    }

    /// Called when a follower's connection ends. Nothing waits for it any more.
    pub(super) fn remove(&self, id: ConnectionId) {
        let mut state = lock(&self.state);
        state.open.remove(&id);
        state.busy.remove(&id);
    }

    /// Called after a follower's connection has got a response.
    pub(super) fn on_response(&self, id: ConnectionId, wake: &Arc<Notify>) {
        let state = &mut *lock(&self.state);
        if state.open.contains(&id) {
            let new = || BusyConnection {
                wake: Arc::clone(wake),
                has_news: true,
                held: Vec::new(),
            };
            state.busy.entry(id).or_insert_with(new).has_news = true;
        }
    }

    /// Delivers the responses once each busy connection has had a further turn.
    pub(super) fn hold(&self, responses: HeldResponses) {
        let responses = Arc::new(responses);
        for connection in lock(&self.state).busy.values_mut() {
            connection.held.push(Arc::clone(&responses));
            connection.wake.notify_one();
        }
    }

    /// Returns the responses that wait for this turn of a connection. Pass them to [`FollowerSends::end_turn`].
    pub(super) fn begin_turn(&self, id: ConnectionId) -> Vec<Arc<HeldResponses>> {
        let mut state = lock(&self.state);
        let Some(connection) = state.busy.get_mut(&id) else {
            return Vec::new();
        };
        connection.has_news = false;
        std::mem::take(&mut connection.held)
    }

    /// `has_more`: the connection's time slice has ended before its work.
    pub(super) fn end_turn(&self, id: ConnectionId, held: Vec<Arc<HeldResponses>>, has_more: bool) {
        drop(held);
        if has_more {
            return;
        }
        let mut state = lock(&self.state);
        let is_done = |connection: &BusyConnection| !connection.has_news && connection.held.is_empty();
        if state.busy.get(&id).is_some_and(is_done) {
            state.busy.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::produce::ProduceResponse;

    use super::*;
    use crate::codec::Response;

    const FIRST: ConnectionId = ConnectionId(1);
    const SECOND: ConnectionId = ConnectionId(2);

    fn with_followers(busy: &[ConnectionId]) -> FollowerSends {
        let sends = FollowerSends::default();
        for id in [FIRST, SECOND] {
            sends.add(id);
        }
        for id in busy {
            sends.on_response(*id, &Arc::default());
        }
        sends
    }

    /// Holds a response, and returns a function that says whether it has arrived since.
    fn acknowledge(sends: &FollowerSends) -> impl Fn() -> bool + use<> {
        let producer = Arc::<Mailbox>::default();
        let response = Outbound {
            version: 9,
            correlation_id: 0,
            response: Response::Produce(ProduceResponse::default()),
        };
        let mut held = HeldResponses::default();
        held.push(Arc::clone(&producer), 0, response);
        sends.hold(held);
        move || {
            let mut responses = Default::default();
            producer.take(false, &mut responses, |_, _, _| {});
            !responses.is_empty()
        }
    }

    fn take_turn(sends: &FollowerSends, id: ConnectionId) {
        sends.end_turn(id, sends.begin_turn(id), false);
    }

    #[test]
    fn a_response_waits_for_a_turn_of_each_busy_connection_and_for_no_idle_one() {
        let sends = with_followers(&[FIRST, SECOND]);
        let has_arrived = acknowledge(&sends);
        take_turn(&sends, FIRST);
        assert!(!has_arrived());
        take_turn(&sends, SECOND);
        assert!(has_arrived());
        assert!(acknowledge(&sends)());
    }

    #[test]
    fn a_turn_that_has_begun_before_does_not_count() {
        let sends = with_followers(&[FIRST]);
        let held = sends.begin_turn(FIRST);
        let has_arrived = acknowledge(&sends);
        sends.end_turn(FIRST, held, false);
        assert!(!has_arrived());
        take_turn(&sends, FIRST);
        assert!(has_arrived());
    }

    #[test]
    fn nothing_waits_for_a_connection_that_has_ended() {
        let sends = with_followers(&[FIRST]);
        let has_arrived = acknowledge(&sends);
        sends.remove(FIRST);
        assert!(has_arrived());
        sends.on_response(FIRST, &Arc::default());
        assert!(acknowledge(&sends)());
    }
}
