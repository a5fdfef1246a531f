//! The broker's connections: requests of clients and their responses, and its own requests to other brokers.

use std::net::{Ipv4Addr, SocketAddr};

use bytes::Buf;
use klamm_broker::connection::{FlowState, Splitter};
use klamm_broker::peers::{Channel, PeerCall, PeerReply};
use klamm_broker::{ConnectionId, ConnectionInfo, RequestId, codec};

use super::{Host, Server};
use crate::event::{HostEvent, Segment, StateMachineId, ThreadId};
use crate::ids::{LinkId, PeerChannelId};
use crate::peers::{self, Peers};
use crate::settings;
use crate::world::World;

impl Host {
    /// A segment has arrived at the broker's end of a connection.
    pub fn receive(&mut self, link: LinkId, segment: Segment) {
        let for_nodes = self.shared.borrow().network.is_for_nodes(link);
        let running = self.running.as_mut();
        let Some(running) = running.filter(|running| running.listening || for_nodes) else {
            // The port is closed.
            if !matches!(segment, Segment::Close) {
                self.shared.borrow().send_to_client(link, Segment::Close);
            }
            return;
        };
        let id = ConnectionId(link.0);
        match segment {
            Segment::Open => {
                let loopback = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
                let info = ConnectionInfo {
                    listener: if for_nodes { "CONTROLLER" } else { "PLAINTEXT" }.into(),
                    peer: loopback(40_000),
                    local: loopback(settings::port(self.id)),
                    identity: klamm_security::Identity::anonymous(),
                    software: None,
                };
                let server = Server {
                    for_nodes,
                    splitter: (!for_nodes).then(|| Splitter::new(id, info.clone(), running.node.sharding())),
                    ..Server::default()
                };
                running.servers.insert(link, server);
                self.shared.borrow().send_to_client(link, Segment::Open);
                self.submit(link, for_nodes, klamm_broker::Event::Connected(id, info));
                self.run_thread(ThreadId::Connection(link));
            }
            Segment::Bytes(bytes) => {
                if let Some(server) = running.servers.get_mut(&link) {
                    server.received.extend_from_slice(&bytes);
                    self.serve(link);
                }
            }
            Segment::Close => {
                if let Some(server) = running.servers.remove(&link) {
                    self.submit(link, server.for_nodes, klamm_broker::Event::Disconnected(id));
                    self.run_thread(ThreadId::Connection(link));
                }
            }
        }
    }

    /// A segment has arrived on a connection to another broker.
    pub fn receive_from_peer(&mut self, link: LinkId) {
        self.advance_peers(|peers, world| peers.arrived(world, link));
    }

    /// Sends a request to another broker.
    pub fn send_to_peer(&mut self, call: PeerCall) {
        let after_us = call.timeout_ms * 1000;
        let Some(running) = &mut self.running else { return };
        let overdue = running.peers.push(call);
        self.schedule(after_us, overdue);
        self.advance_peers(|_, _| Vec::new());
    }

    /// Fails a request to another broker, unless its connection has made progress since its timeout began.
    pub(super) fn on_peer_overdue(&mut self, line: PeerChannelId, number: u64) {
        let running = self.running.as_ref();
        let extension_us =
            running.and_then(|running| running.peers.extension_us(&self.shared.borrow(), line, number));
        match extension_us {
            Some(after_us) => self.schedule(after_us, HostEvent::PeerOverdue(line, number)),
            None => self.advance_peers(|peers, world| peers.overdue(world, line, number)),
        }
    }

    /// Advances requests to other brokers, and passes the responses to their state machines.
    pub(super) fn advance_peers(&mut self, go_on: impl FnOnce(&mut Peers, &mut World) -> Vec<PeerReply>) {
        let Some(running) = &mut self.running else { return };
        let replies = {
            let mut world = self.shared.borrow();
            let mut replies = go_on(&mut running.peers, &mut world);
            replies.extend(running.peers.begin(self.id, &mut world));
            replies
        };
        for reply in replies {
            self.shared
                .borrow()
                .trace
                .explain(|| format!("broker {}: {}", self.id, peers::describe(&reply)));
            #[cfg(test)]
            self.replies.push(reply.clone());
            let thread = (reply.channel == Channel::Replica).then_some(ThreadId::Fetchers(reply.from));
            self.report(thread, klamm_broker::Event::Reply(reply));
        }
    }

    /// Reads received frames, as far as the connection has free slots, and starts those whose turn has come.
    pub(super) fn serve(&mut self, link: LinkId) {
        self.begin_requests(link);
        self.run_thread(ThreadId::Connection(link));
    }

    fn begin_requests(&mut self, link: LinkId) {
        loop {
            let Some(server) = self
                .running
                .as_mut()
                .and_then(|running| running.servers.get_mut(&link))
            else {
                return;
            };
            let (for_nodes, connection) = (server.for_nodes, ConnectionId(link.0));
            let request =
                |sequence, inbound| klamm_broker::Event::Request(RequestId { connection, sequence }, inbound);
            if let Some((sequence, chunk)) = server.chunk.take() {
                self.submit(link, for_nodes, request(sequence, chunk));
                continue;
            }
            while server.core.free_slots() > 0
                && FlowState::default().may_read(&server.core)
                && let Some(length) = server
                    .received
                    .first_chunk()
                    .map(|length| u32::from_be_bytes(*length) as usize)
                && server.received.len() >= 4 + length
            {
                server.received.advance(4);
                let frame = server.received.split_to(length).freeze();
                server.core.receive(frame);
            }
            let Some((sequence, frame)) = server.core.begin() else {
                if let Some((sequence, fetch)) = server.core.next_fetch() {
                    self.submit(link, for_nodes, request(sequence, fetch));
                }
                return;
            };
            let decoded = match server.for_nodes {
                true => codec::nodes::decode(frame),
                false => codec::decode(frame),
            };
            match decoded {
                Ok(inbound) => {
                    let inbound = server.core.cut(sequence, inbound);
                    self.submit(link, for_nodes, request(sequence, inbound));
                }
                Err(refusal) => return self.fail(format!("a sound request is refused: {refusal}")),
            }
        }
    }

    /// Gives an event of a connection to the quorum, or queues it for the connection's task.
    fn submit(&mut self, link: LinkId, for_nodes: bool, event: klamm_broker::Event) {
        match for_nodes {
            true => self.deliver(StateMachineId::Quorum, event),
            false => self.queue_event(ThreadId::Connection(link), None, event),
        }
    }

    pub(super) fn respond(&mut self, id: RequestId, response: Option<codec::Outbound>) {
        let link = LinkId(id.connection.0);
        let Some(running) = &mut self.running else { return };
        let Some(server) = running.servers.get_mut(&link) else {
            return;
        };
        if let Some(chunk) = server.core.respond(id.sequence, response) {
            server.chunk = Some((id.sequence, chunk));
        }
        let mut left = Vec::new();
        while let Some((_, response)) = server.core.leave() {
            left.push(response);
        }
        running.freed.push_back(link);
        for response in left.into_iter().flatten() {
            match codec::encode(&response) {
                Ok(parts) => {
                    let bytes = Segment::Bytes(parts.concat().into());
                    self.shared.borrow().send_to_client(link, bytes);
                }
                Err(error) => self.fail(format!("an answer cannot be encoded: {error}: {response:?}")),
            }
        }
    }
}
