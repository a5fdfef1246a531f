//! The connections to other brokers: one for each [`Channel`] and shard. It carries one request at a time, or a
//! pipeline of a follower or of Raft.

mod attempt;
mod channel;
mod connection;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use klamm_client::connection::ConnectionError;
use klamm_protocol::ids::BrokerId;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use self::attempt::ConnectAttempt;
use self::channel::PeerChannel;
use self::connection::PeerConnection;
use super::event_sink::EventSink;
use super::lock::lock;
use super::node_dialers::NodeDialers;
use crate::Event;
use crate::base::limits::{IN_FLIGHT_MAX, SHARDS_MAX};
use crate::config::NodeClientSettings;
use crate::peers::{Channel, PeerCall};

/// The maximum number of requests that wait for a connection. Further ones fail at once, and out of order, so a
/// follower's pipeline has to fit.
const WAITING_MAX: usize = IN_FLIGHT_MAX;

/// How long opening a connection may take, even if the request waits less. Not longer, since a name may get another
/// address meanwhile.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// The request queues of the control plane and the quorum, or of one shard. The number is a
/// [side connection](PeerCall::side_connection).
type ChannelQueues = Mutex<BTreeMap<(BrokerId, Channel, Option<u64>), mpsc::Sender<PeerCall>>>;

/// A queue of requests for each channel to each broker, served by a task.
pub(super) struct Peers {
    /// The control plane's queues, then those of each shard.
    queues: Vec<ChannelQueues>,
    pub(super) dialers: NodeDialers,
    /// Unreachable nodes that have already been logged.
    unreachable_nodes: Mutex<BTreeSet<BrokerId>>,
}

impl Peers {
    pub(super) fn new(dialers: NodeDialers) -> Peers {
        Peers {
            queues: std::iter::repeat_with(Mutex::default)
                .take(1 + SHARDS_MAX)
                .collect(),
            dialers,
            unreachable_nodes: Mutex::default(),
        }
    }

    /// Logs that a node cannot be reached, once until it is reached again.
    fn log_reachability(&self, call: &PeerCall, address: &str, opened: Result<(), &ConnectionError>) {
        let mut unreachable_nodes = lock(&self.unreachable_nodes);
        match opened {
            Ok(()) => drop(unreachable_nodes.remove(&call.to.id)),
            Err(error) if unreachable_nodes.insert(call.to.id) => {
                tracing::warn!("node {} is not reached at {address}: {error}", call.to.id);
            }
            Err(_) => {}
        }
    }

    /// Opens a connection for a request.
    async fn open(
        &self,
        settings: &NodeClientSettings,
        call: &PeerCall,
        address: &str,
        attempt: &mut ConnectAttempt<PeerConnection, ConnectionError>,
    ) -> Result<PeerConnection, ConnectionError> {
        let within = Duration::from_millis(call.timeout_ms);
        let (connector, to) = (
            self.dialers.dialer(settings, call.channel).await,
            address.to_owned(),
        );
        let dial = PeerConnection::dial(connector, to, within.max(CONNECT_TIMEOUT));
        let what = "the greeting";
        let opened = attempt
            .wait(address, within, PeerConnection::is_broken, dial)
            .await;
        let opened = opened.unwrap_or(Err(ConnectionError::Silent { what, within }));
        self.log_reachability(call, address, opened.as_ref().map(drop));
        opened
    }

    /// Sends a request from a task of `runtime`. The reply arrives as an [`Event::Reply`].
    pub(super) fn send(self: &Arc<Self>, call: PeerCall, runtime: &Handle, to: &Arc<impl EventSink>) {
        let mut queues = lock(&self.queues[call.shard().map_or(0, |shard| 1 + shard.index())]);
        let key = (call.to.id, call.channel, call.side_connection());
        let line = queues.entry(key).or_insert_with(|| {
            let (line, calls) = mpsc::channel(WAITING_MAX);
            runtime.spawn(PeerChannel::new(call.channel, calls, self, to).serve());
            line
        });
        if let Err(refused) = line.try_send(call) {
            let (to, call) = (Arc::clone(to), refused.into_inner());
            // From a task, not from here: the state machine may send again at once.
            runtime.spawn(async move { to.submit(Event::Reply(call.reply(Err(ConnectionError::Closed)))) });
        }
    }
}
