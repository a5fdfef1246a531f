//! [`PeerChannel`]: the task that sends the requests of one channel to one node. It submits the replies of a connection
//! in their order.

use std::future::pending;
use std::sync::{Arc, Weak};
use std::time::Duration;

use klamm_client::connection::ConnectionError;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Peers;
use super::attempt::ConnectAttempt;
use super::connection::PeerConnection;
use crate::Event;
use crate::base::limits::IN_FLIGHT_MAX;
use crate::peers::{Channel, Peer, PeerCall, PeerReply};
use crate::server::event_sink::EventSink;

/// How long a connection whose login is about to end stays open beside its successor. When the last connection of a broker
/// or a voter closes, a controller suspects that the node is down.
const RETIRED_OPEN: Duration = Duration::from_secs(10);

/// Its connection is kept until it fails, its login is about to end, or the node's address changes.
pub(super) struct PeerChannel<D> {
    channel: Channel,
    calls: mpsc::Receiver<PeerCall>,
    peers: Weak<Peers>,
    driver: Weak<D>,
    open: Option<OpenConnection>,
    attempt: ConnectAttempt<PeerConnection, ConnectionError>,
    unreached: Option<UnreachedController>,
}

struct OpenConnection {
    to: Peer,
    connection: PeerConnection,
}

/// A controller's address that accepted no connection. Each request that was queued by then would wait for that address
/// again, and delay the requests to the controller's other address.
struct UnreachedController {
    address: Peer,
    queued_calls: usize,
}

impl<D: EventSink> PeerChannel<D> {
    pub(super) fn new(
        channel: Channel,
        calls: mpsc::Receiver<PeerCall>,
        peers: &Arc<Peers>,
        driver: &Arc<D>,
    ) -> PeerChannel<D> {
        PeerChannel {
            channel,
            calls,
            peers: Arc::downgrade(peers),
            driver: Arc::downgrade(driver),
            open: None,
            attempt: ConnectAttempt::none(),
            unreached: None,
        }
    }

    /// Runs until the node stops.
    pub(super) async fn serve(mut self) {
        let in_flight_max = if self.channel.is_pipelined() {
            IN_FLIGHT_MAX
        } else {
            1
        };
        while self.driver.strong_count() > 0 {
            let in_flight = self.open.as_ref().map_or(0, |open| open.connection.in_flight());
            // A pipeline's requests go before its replies: a Fetch gives the leader its window back.
            if (1..in_flight_max).contains(&in_flight)
                && let Ok(call) = self.calls.try_recv()
            {
                self.send(call).await;
                continue;
            }
            let next_reply = async {
                match &mut self.open {
                    Some(open) => open.connection.next_reply().await,
                    None => pending().await,
                }
            };
            tokio::select! {
                // No request is sent on an idle connection that is known to be closed.
                biased;
                reply = next_reply => match reply {
                    Ok(reply) => submit(&self.driver, reply),
                    Err(error) => {
                        let failed = self.open.take().map(|open| open.connection.fail(error));
                        self.submit_failures(failed.unwrap_or_default());
                    }
                },
                call = self.calls.recv(), if in_flight < in_flight_max => match call {
                    Some(call) => self.send(call).await,
                    None => return,
                }
            }
        }
    }

    async fn send(&mut self, call: PeerCall) {
        if self.is_hopeless(&call) {
            return submit(&self.driver, call.reply(Err(ConnectionError::Closed)));
        }
        let within = Duration::from_millis(call.timeout_ms);
        match self.open.as_mut().filter(|open| open.carries(&call)) {
            Some(open) => open.connection.send(call, within),
            None => self.boxed_connect_and_send(call, within).await,
        }
    }

    /// Whether a request goes to an [`UnreachedController`]. Call it once for each request.
    fn is_hopeless(&mut self, call: &PeerCall) -> bool {
        let Some(unreached) = self
            .unreached
            .as_mut()
            .filter(|unreached| unreached.queued_calls > 0)
        else {
            return false;
        };
        unreached.queued_calls -= 1;
        unreached.address == call.to
    }

    /// The future is several kilobytes large. This keeps it out of the task, and out of the stack frame of each request.
    #[cold]
    #[inline(never)]
    fn boxed_connect_and_send(&mut self, call: PeerCall, within: Duration) -> impl Future<Output = ()> {
        Box::pin(self.connect_and_send(call, within))
    }

    async fn connect_and_send(&mut self, call: PeerCall, within: Duration) {
        if let Some(old) = self.open.take() {
            let keep_open_for = if old.to == call.to {
                RETIRED_OPEN
            } else {
                Duration::ZERO
            };
            tokio::spawn(wind_down(
                old.connection,
                keep_open_for,
                Weak::clone(&self.driver),
            ));
        }
        let began = Instant::now();
        match self.connect(&call).await {
            Ok(mut connection) => {
                let to = call.to.clone();
                connection.send(call, within.saturating_sub(began.elapsed()));
                self.open = Some(OpenConnection { to, connection });
            }
            Err(error) => {
                if self.channel.is_to_controller() && !self.channel.is_pipelined() {
                    self.unreached = Some(UnreachedController {
                        address: call.to.clone(),
                        queued_calls: self.calls.len(),
                    });
                }
                self.submit_failures(vec![call.reply(Err(error))]);
            }
        }
    }

    async fn connect(&mut self, call: &PeerCall) -> Result<PeerConnection, ConnectionError> {
        let config = self.driver.upgrade().ok_or(ConnectionError::Closed)?.config();
        let peers = self.peers.upgrade().ok_or(ConnectionError::Closed)?;
        let address = format!("{}:{}", call.to.host, call.to.port);
        (peers.open(&config.security.nodes, call, &address, &mut self.attempt)).await
    }

    /// In a pipeline, the requests that are not sent yet fail too: they rely on the responses to the earlier ones.
    #[cold]
    fn submit_failures(&mut self, mut failures: Vec<PeerReply>) {
        if self.channel.is_pipelined() && !failures.is_empty() {
            let unsent = std::iter::from_fn(|| self.calls.try_recv().ok());
            failures.extend(unsent.map(|call| call.reply(Err(ConnectionError::Closed))));
        }
        for failure in failures {
            submit(&self.driver, failure);
        }
    }
}

impl OpenConnection {
    /// A follower's Fetches belong to their connection. Raft's messages follow a voter to its next address or login.
    fn carries(&self, call: &PeerCall) -> bool {
        (call.channel == Channel::Replica && self.connection.in_flight() > 0)
            || (self.to == call.to && !self.connection.is_retired())
    }
}

/// Submits the last replies of a connection that has a successor, and then keeps it open for a while. Only Raft's
/// messages can be in flight, and their replies need no order.
async fn wind_down(mut connection: PeerConnection, keep_open_for: Duration, driver: Weak<impl EventSink>) {
    while connection.in_flight() > 0 {
        match connection.next_reply().await {
            Ok(reply) => submit(&driver, reply),
            Err(error) => {
                return connection
                    .fail(error)
                    .into_iter()
                    .for_each(|failure| submit(&driver, failure));
            }
        }
    }
    tokio::time::sleep(keep_open_for).await;
}

fn submit(driver: &Weak<impl EventSink>, reply: PeerReply) {
    if let Some(driver) = driver.upgrade() {
        driver.submit(Event::Reply(reply));
    }
}
