//! A broker's requests to other brokers, sent as in the server's shell: each channel to a broker is a line
//! with its own connection, and one request in flight, or a pipeline.

use std::collections::{BTreeMap, VecDeque};

use klamm_broker::peers::{PeerCall, PeerReply, PeerRequest, PeerResponse};
use klamm_client::connection::{ConnectionError, ConnectionStateMachine, HandshakeStep};
use klamm_protocol::messages::backup::HOLD;

use crate::event::{HostEvent, Segment};
use crate::ids::{HostId, LinkId, PeerChannelId};
use crate::network::{LinkOpener, LinkState};
use crate::settings;
use crate::world::World;

/// All lines of one broker.
#[derive(Default)]
pub(crate) struct Peers(BTreeMap<PeerChannelId, PeerChannel>);

#[derive(Default)]
struct PeerChannel {
    /// Requests with their numbers; the first ones are in flight.
    calls: VecDeque<(u64, PeerCall)>,
    /// When bytes last arrived, or a request last ended.
    progress_us: u64,
    next_number: u64,
    connection: Option<Connection>,
}

struct Connection {
    link: LinkId,
    core: ConnectionStateMachine<()>,
    state: State,
    /// The versions of the requests in flight.
    sent: VecDeque<i16>,
}

/// The state of a line's connection.
#[derive(Clone, Copy)]
enum State {
    Opening,
    Greeting,
    Open,
}

impl Peers {
    /// Adds a request; returns the event for its timeout.
    pub(crate) fn push(&mut self, call: PeerCall) -> HostEvent {
        let id = (call.to.id, call.channel, call.shard(), call.side_connection());
        let line = self.0.entry(id).or_default();
        let number = line.next_number;
        line.next_number += 1;
        line.calls.push_back((number, call));
        HostEvent::PeerOverdue(id, number)
    }

    /// The connections that are open.
    pub(crate) fn links(&self) -> impl Iterator<Item = LinkId> {
        let connections = self.0.values().filter_map(|line| line.connection.as_ref());
        connections.map(|connection| connection.link)
    }

    /// Sends the requests whose turn has come.
    pub(crate) fn begin(&mut self, from: HostId, world: &mut World) -> Vec<PeerReply> {
        let lines = self.0.values_mut();
        lines.filter_map(|line| line.begin(from, world)).collect()
    }

    /// Data has arrived on a connection.
    pub(crate) fn arrived(&mut self, world: &mut World, link: LinkId) -> Vec<PeerReply> {
        let mut lines = self.0.values_mut();
        let line = lines.find(|line| line.connection.as_ref().is_some_and(|open| open.link == link));
        let Some(line) = line else { return Vec::new() };
        line.progress_us = world.now_us;
        let mut replies = Vec::new();
        while line.connection.is_some()
            && let Some(response) = line.go_on(world).transpose()
        {
            replies.extend(line.finish(world, response));
        }
        replies
    }

    /// How much longer a request may take, as its line has made progress since it was queued. The server starts a timeout
    /// when the request's turn comes. Between distant brokers that matters: after a long queue, no request would have
    /// the time to open a connection.
    pub(crate) fn extension_us(&self, world: &World, id: PeerChannelId, number: u64) -> Option<u64> {
        let line = self.0.get(&id)?;
        let at = line.calls.iter().position(|(waiting, _)| *waiting == number)?;
        let is_extended =
            id.1.carries_records() || id.1.is_pipelined() || (at == 0 && world.network.distance.is_some());
        let is_sent = line.connection.as_ref().is_some_and(|open| at < open.sent.len());
        let call = &line.calls[at].1;
        let extended_ms = if is_extended { call.timeout_ms } else { 0 };
        let least_ms = if is_sent {
            call.response_timeout_ms_min()
        } else {
            0
        };
        let left_us = (line.progress_us + extended_ms.max(least_ms) * 1000).saturating_sub(world.now_us);
        (left_us > 0).then_some(left_us)
    }

    /// A request has timed out. If it was in flight, later responses would be matched to the wrong requests, so the
    /// connection is closed.
    pub(crate) fn overdue(&mut self, world: &mut World, id: PeerChannelId, number: u64) -> Vec<PeerReply> {
        let Some(line) = self.0.get_mut(&id) else {
            return Vec::new();
        };
        match line.calls.iter().position(|(waiting, _)| *waiting == number) {
            Some(0) => line.finish(world, Err(ConnectionError::Closed)),
            Some(_) if id.1.is_pipelined() => line.finish(world, Err(ConnectionError::Closed)),
            Some(at) => {
                let late = line.calls.remove(at).into_iter();
                late.map(|(_, call)| call.reply(Err(ConnectionError::Closed)))
                    .collect()
            }
            None => Vec::new(),
        }
    }
}

impl PeerChannel {
    /// Sends the requests whose turn has come, or opens a connection for them.
    fn begin(&mut self, from: HostId, world: &mut World) -> Option<PeerReply> {
        let (_, call) = self.calls.front()?;
        match &mut self.connection {
            None => {
                let (to, for_nodes) = settings::host_at(call.to.port);
                let is_former = |(host, name): &(HostId, &str)| *host == to && *call.to.host == **name;
                if for_nodes && world.former_names.iter().any(is_former) {
                    // Nothing responds there, so the request times out.
                    return None;
                }
                self.connection = Some(Connection {
                    link: world.connect(LinkOpener::Broker(from), to, for_nodes),
                    core: ConnectionStateMachine::new("klamm-broker".into()),
                    state: State::Opening,
                    sent: VecDeque::new(),
                });
                None
            }
            Some(open) if matches!(open.state, State::Open) => {
                let most = if call.channel.is_pipelined() {
                    usize::MAX
                } else {
                    1
                };
                while let Some((_, call)) = self.calls.get(open.sent.len()).filter(|_| open.sent.len() < most)
                {
                    let (version, parts) = match call.request.encode(&mut open.core, ()) {
                        Ok(encoded) => encoded,
                        Err(error) => {
                            return self
                                .calls
                                .remove(open.sent.len())
                                .map(|(_, call)| call.reply(Err(error)));
                        }
                    };
                    if open.sent.is_empty() && call.response_timeout_ms_min() > 0 {
                        self.progress_us = world.now_us;
                    }
                    open.sent.push_back(version);
                    // A backup's cut can only tear if whole transactions fit between the brokers' instants.
                    if matches!(&call.request, PeerRequest::Backup(request) if request.step == HOLD)
                        && world.random.chance(50)
                    {
                        world.stall(open.link);
                    }
                    world.send_to_server(open.link, Segment::Bytes(parts.concat().into()));
                }
                None
            }
            Some(_) => None,
        }
    }

    /// Reads received data; returns the response to the first request once it is complete.
    fn go_on(&mut self, world: &mut World) -> Result<Option<PeerResponse>, ConnectionError> {
        let open = self.connection.as_mut().expect("something arrived on it");
        match (world.network.state(open.link), open.state) {
            (LinkState::Closed, _) => return Err(ConnectionError::Closed),
            (LinkState::Open, State::Opening) => {
                let question = open.core.greet()?;
                open.state = State::Greeting;
                world.send_to_server(open.link, Segment::Bytes(question.concat().into()));
            }
            _ => {}
        }
        let Some(frame) = world.network.take_frame(open.link) else {
            return Ok(None);
        };
        match open.state {
            State::Greeting => {
                match open.core.greeted(frame)? {
                    HandshakeStep::Request(again) => {
                        world.send_to_server(open.link, Segment::Bytes(again.concat().into()));
                    }
                    HandshakeStep::Done => open.state = State::Open,
                }
                Ok(None)
            }
            State::Open => {
                let version = open.sent.pop_front().ok_or(ConnectionError::Closed)?;
                open.core.on_response(&frame)?;
                let (_, call) = self.calls.front().expect("it was sent");
                call.request.decode_response(version, frame).map(Some)
            }
            State::Opening => Err(ConnectionError::Closed),
        }
    }

    /// Completes the first request. After an error, the connection is closed, and the rest of a pipeline fails too.
    fn finish(
        &mut self,
        world: &mut World,
        response: Result<PeerResponse, ConnectionError>,
    ) -> Vec<PeerReply> {
        if response.is_err()
            && let Some(broken) = self.connection.take()
        {
            world.hang_up(broken.link);
        }
        self.progress_us = world.now_us;
        let count = match self.calls.front() {
            Some((_, call)) if response.is_err() && call.channel.is_pipelined() => self.calls.len(),
            first => usize::from(first.is_some()),
        };
        let ended = self.calls.drain(..count);
        ended.map(|(_, call)| call.reply(response.clone())).collect()
    }
}

/// The text of a reply, for the trace.
pub(crate) fn describe(reply: &PeerReply) -> String {
    let response = match &reply.response {
        Ok(response) => format!("{response:?}"),
        Err(error) => error.to_string(),
    };
    format!(
        "{:?} {} of broker {}: {response}",
        reply.channel, reply.id, reply.from.0
    )
}

#[cfg(test)]
mod tests {
    use klamm_broker::peers::{Channel, Peer};
    use klamm_protocol::ids::BrokerId;
    use klamm_protocol::messages::write_txn_markers::WriteTxnMarkersRequest;

    use super::*;
    use crate::host::Host;
    use crate::run::Run;
    use crate::world::SharedWorld;

    const TIMEOUT_MS: u64 = 1_000;

    /// A run with three started brokers.
    fn three_brokers(seed: u64) -> Run {
        let shared = SharedWorld::new(seed, false);
        let hosts = (0..3).map(|id| Host::new(id, shared.clone())).collect();
        let mut run = Run::of(shared, hosts);
        while !run.hosts.iter().all(|host| host.is_listening()) {
            assert!(run.step());
        }
        run
    }

    fn send_request(run: &mut Run, from: HostId, to: HostId, channel: Channel, id: u64) {
        let to = Peer {
            id: BrokerId(i32::try_from(to).unwrap()),
            host: "127.0.0.1".into(),
            port: settings::port(to),
        };
        let request = PeerRequest::WriteTxnMarkers(WriteTxnMarkersRequest::default());
        run.hosts[from].send_to_peer(PeerCall {
            to,
            channel,
            pooled_connection: None,
            id,
            timeout_ms: TIMEOUT_MS,
            request,
        });
    }

    /// Waits for `count` replies to one broker; returns for each whether it is a response.
    fn replies(run: &mut Run, to: HostId, count: usize) -> Vec<(u64, bool)> {
        while run.hosts[to].replies.len() < count {
            assert!(run.step());
        }
        let replies = run.hosts[to].replies.drain(..);
        replies.map(|reply| (reply.id, reply.response.is_ok())).collect()
    }

    #[test]
    fn brokers_respond_to_each_other() {
        let mut run = three_brokers(1);
        for (id, to) in [(7, 1), (8, 2)] {
            send_request(&mut run, 0, to, Channel::Coordinator, id);
        }
        let mut received = replies(&mut run, 0, 2);
        received.sort_unstable();
        assert_eq!(received, [(7, true), (8, true)]);
    }

    #[test]
    fn a_way_back_that_is_cut_fails_its_requests_alone_and_until_it_is_whole() {
        let mut run = three_brokers(2);
        run.shared.borrow().set_cut(1, 0, true);
        send_request(&mut run, 0, 1, Channel::Coordinator, 1);
        send_request(&mut run, 0, 2, Channel::Coordinator, 2);
        assert_eq!(replies(&mut run, 0, 2), [(2, true), (1, false)]);
        run.shared.borrow().set_cut(1, 0, false);
        send_request(&mut run, 0, 1, Channel::Coordinator, 3);
        assert_eq!(replies(&mut run, 0, 1), [(3, true)]);
    }

    #[test]
    fn a_channel_keeps_its_order_and_channels_have_none_among_them() {
        let mut orders = std::collections::BTreeSet::new();
        for seed in 0..20 {
            let mut run = three_brokers(seed);
            send_request(&mut run, 0, 1, Channel::Coordinator, 1);
            send_request(&mut run, 0, 1, Channel::Coordinator, 2);
            send_request(&mut run, 0, 1, Channel::Controller, 3);
            let order: Vec<u64> = replies(&mut run, 0, 3).iter().map(|reply| reply.0).collect();
            let place = |id| order.iter().position(|reply| *reply == id);
            assert!(place(1) < place(2), "seed {seed}: {order:?}");
            orders.insert(order);
        }
        assert!(orders.len() > 1, "seeds differ in the order: {orders:?}");
    }
}
