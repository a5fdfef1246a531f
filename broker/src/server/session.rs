//! One connection: a task that reads frames, hands requests to the state machines in their order, and writes responses.
//!
//! The task is one loop. Each round does everything that is possible without waiting; then the task sleeps until the
//! socket, a response, free memory or a deadline wakes it. An idle connection has no buffer.

mod follower;
mod submit;

use std::cell::LazyCell;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use klamm_protocol::Str;
use submit::SplitRequests;
use tokio::io::Interest;
use tokio::time::{Instant, Sleep};

use super::clients::CounterHandle;
use super::closing::{DisconnectReason, ReadError};
use super::connection_limits::{ConnectionOrigin, ConnectionPermit};
use super::driver::Driver;
use super::fair::{Permit, PermitWaiter};
use super::frames::{FrameReader, ReadWait};
use super::io_queues::WriterSet;
use super::lock::lock;
use super::login::{RenewableLogin, with_login_context};
use super::mailboxes::{Mailbox, Responses};
use super::memory::MemoryCharge;
use super::meters::RequestTiming;
use super::relay::Relay;
use super::responses::ResponseWriter;
use super::shared::{ListenerBudgets, ServerState};
use super::socket::Socket;
use super::spans::{Span, SpanAttributes};
use super::time_slice::{TimeSlice, yield_thread};
use super::{long_work, paired};
use crate::api::api_versions::is_software_name;
use crate::base::ids::Account;
use crate::base::limits::{GATHERED_BYTES_MAX, LONG_RESPONSE_TURN, SIDE_BY_SIDE_BYTES};
use crate::base::small_list::SmallList;
use crate::codec::{Inbound, Outbound, Request, Response};
use crate::connection::{Connection, FlowState, Splitter, Timeout, Timeouts};
use crate::event::ProduceStage;
use crate::login::{LoginFailure, RenewalStep};
use crate::peers::BROKER_CLIENT_ID;
use crate::{ConnectionId, ConnectionInfo, Event, codec, relay};

/// The logger that gets a line for each request.
const REQUEST_LOGGER: &str = "kafka.request.logger";

/// The longest sleep of a connection without a deadline.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

pub(super) struct Session {
    shared: Arc<ServerState>,
    port: Arc<ListenerBudgets>,
    id: ConnectionId,
    peer: SocketAddr,
    principal: Arc<str>,
    listener: Arc<str>,
    stream: Socket,
    mailbox: Arc<Mailbox>,
    order: Connection,
    reader: FrameReader,
    writer: ResponseWriter,
    /// The requests in flight, in order.
    in_flight: VecDeque<InFlightRequest>,
    /// The writers that the latest Produce gave work to.
    writers: WriterSet,
    began: Instant,
    timeouts: Timeouts,
    /// The login, if there was one.
    renewal: Option<RenewableLogin>,
    /// Set for a client that reaches other brokers only through this one.
    relay: Option<Box<Relay>>,
    /// The peer's connection details, until its first request shows whether it is a broker that relays for a
    /// client.
    opener: Option<Box<ConnectionInfo>>,
    /// The counters of its client, once it has sent a request.
    client: Option<CounterHandle>,
    /// Name and version of the client's library, once it has sent them.
    software: Option<Box<str>>,
    /// The next chunk of a long request, with its sequence. The control plane gets it in the next round.
    chunk: Option<Box<(u64, Inbound)>>,
    /// The limit that the connection exceeds. Such a guest may only send [`GUEST_APIS`].
    exceeded_limit: Option<DisconnectReason>,
    /// Set once the follower of a registered broker has fetched on it: when its reading is reported next.
    follower_report: Option<Instant>,
    /// Counts a guest that has turned out to be a follower.
    _follower_permit: Option<Box<ConnectionPermit>>,
    /// Why the connection closes, once it does. No further request is read. Those in flight get their responses first,
    /// unless the broker has stopped.
    close_reason: Option<DisconnectReason>,
    /// How long the connection has kept its thread busy since the previous request.
    busy: Duration,
    /// Whether some of its responses count in [`UnsentResponses`](super::responses::UnsentResponses): they wait, or one
    /// is unfinished.
    has_unsent: bool,
    /// Bytes of the unfinished response when it was last counted there.
    unfinished_bytes: usize,
}

/// A request whose response is not sent yet: the memory that it holds, and its times.
struct InFlightRequest {
    charge: MemoryCharge,
    timing: RequestTiming,
    /// The attributes for its span; `None` while traces are off.
    subject: Option<Box<SpanAttributes>>,
    /// It may take long: see [`long_work`].
    is_slow: bool,
}

/// Split requests are delivered once they have this many bytes, so that the I/O queue's limit is checked in between.
const SPLIT_BYTES: usize = 64 << 10;

/// The rounds from a follower's Fetch in the socket to its written response.
const FOLLOWER_ROUNDS: usize = 4;

/// The APIs that show and change the limits of connections: Metadata, ApiVersions, DescribeConfigs, AlterConfigs,
/// IncrementalAlterConfigs, DescribeCluster.
const GUEST_APIS: [i16; 6] = [3, 18, 32, 33, 44, 60];

/// Bytes that are kept of the name and of the version of a client's library.
const SOFTWARE_MAX: usize = 64;

/// Name and version of the client's library from an ApiVersions request, for the log.
fn software(inbound: &Inbound) -> Option<Box<str>> {
    let Request::ApiVersions(request) = &inbound.request else {
        return None;
    };
    software_label(&request.client_software_name, &request.client_software_version)
}

fn software_label(name: &Str, version: &Str) -> Option<Box<str>> {
    let checked =
        |word: &Str| is_software_name(word).then(|| word[..word.len().min(SOFTWARE_MAX)].to_owned());
    Some(format!("{} {}", checked(name)?, checked(version)?).into())
}

/// Tells the state machines which client a connection belongs to.
#[cold]
fn introduce(
    driver: &Arc<Driver>,
    port: &ListenerBudgets,
    (id, mailbox): (ConnectionId, &Mailbox),
    info: ConnectionInfo,
) {
    if !port.is_for_nodes {
        *lock(&mailbox.splitter) = Some(Splitter::new(id, info.clone(), driver.sharding));
    }
    driver.submit_to(port.is_for_nodes, Event::Connected(id, info), None);
}

/// Tells the state machines that the connection has ended, even if the task is aborted or panics.
impl Drop for Session {
    fn drop(&mut self) {
        let driver = &self.shared.driver;
        driver.mailboxes.remove(self.id);
        if self.follower_report.is_some() {
            driver.follower_sends.remove(self.id);
        }
        self.shared.unsent.release(self.id);
        driver.submit_to(self.port.is_for_nodes, Event::Disconnected(self.id), None);
        driver.jobs.forget(&self.mailbox.waiter.account, self.id);
    }
}

impl Session {
    /// Registers a connection with the state machines. `exceeded_limit` is the limit that it exceeds, if any.
    pub(super) fn new(
        shared: Arc<ServerState>,
        stream: Socket,
        info: Box<ConnectionInfo>,
        renewal: Option<RenewableLogin>,
        exceeded_limit: Option<DisconnectReason>,
    ) -> Session {
        let (driver, network, now) = (&shared.driver, &shared.network, Instant::now());
        let port = Arc::clone(shared.port(&info.listener));
        let (id, mailbox) = driver.mailboxes.add(Account::of(&info));
        introduce(driver, &port, (id, &mailbox), (*info).clone());
        let start_relay = || Relay::start(Arc::clone(driver), (*info).clone(), Arc::clone(&mailbox));
        let relay = driver.config().cluster.is_tunnelled(&info).then(start_relay);
        let (memory, waiter) = (Arc::clone(&port.memory), mailbox.waiter.clone());
        Session {
            began: now,
            timeouts: Timeouts::new(network.connections_max_idle_ms.map(Duration::from_millis)),
            reader: FrameReader::new(memory, network.request_max_bytes, waiter),
            shared,
            port,
            id,
            stream,
            mailbox,
            order: Connection::default(),
            writer: ResponseWriter::default(),
            in_flight: VecDeque::new(),
            writers: WriterSet::default(),
            peer: info.peer,
            principal: Arc::clone(info.identity.principal()),
            listener: Arc::clone(&info.listener),
            software: (info.software.as_ref()).and_then(|(name, version)| software_label(name, version)),
            renewal,
            opener: relay.is_none().then_some(info),
            relay: relay.map(Box::new),
            client: None,
            chunk: None,
            exceeded_limit,
            follower_report: None,
            _follower_permit: None,
            close_reason: None,
            busy: Duration::ZERO,
            has_unsent: false,
            unfinished_bytes: 0,
        }
    }

    /// Serves the connection until it ends.
    pub(super) async fn serve(&mut self) {
        self.watch_login_source();
        // The quorum has a runtime of its own, and never waits for a worker of the clients.
        let close_reason = match (self.port.is_for_nodes, pin!(self.run())) {
            (true, work) => work.await,
            (false, work) => paired::run(work).await,
        };
        self.stream.close();
        let software = self.software.as_deref();
        self.shared.disconnects.note(self.peer, software, &close_reason);
    }

    async fn run(&mut self) -> DisconnectReason {
        let mut sleep = pin!(tokio::time::sleep(SLEEP_MAX));
        let (port, waiter) = (Arc::clone(&self.port), PermitWaiter::clone(&self.mailbox.waiter));
        // Others wait for a long response, so its chunks do not queue behind the other work of its account.
        let urgent = PermitWaiter {
            account: Account::Broker,
            ..waiter.clone()
        };
        let mut long_response: Option<(Permit, Instant)> = None;
        let mut full_turns = 0_u64;
        loop {
            let is_long = self.continues_long_response();
            long_response.take_if(|(_, since)| !is_long || self.should_yield(since.elapsed()));
            if is_long && long_response.is_none() {
                long_response = Some((port.long_response.enter(&waiter).await, Instant::now()));
            }
            let waiter = if is_long { &urgent } else { &waiter };
            // More connections give an account no more time slices: all but a few wait here, not in the runtime's
            // queue. One full slice does not count, as it may have been spent waiting for a lock.
            let place = match full_turns > 1 && !self.is_slow() {
                true => Some(port.busy.enter(waiter).await),
                false => None,
            };
            if full_turns > 0 {
                yield_thread().await;
            }
            let turned = match self.is_slow() {
                true => long_work::run(&port.threads, waiter, || self.turn()).await,
                false => self.turn(),
            };
            drop(place);
            full_turns = if matches!(turned, Ok(ReadWait::Again)) {
                full_turns + 1
            } else {
                0
            };
            let waited = match turned {
                Ok(ReadWait::Again) => Ok(()),
                Ok(wants) => {
                    // A chunk may wait for a disk or another broker, and other responses must not wait with it.
                    long_response = None;
                    self.wait(wants, sleep.as_mut()).await
                }
                Err(close_reason) => Err(close_reason),
            };
            if let Err(close_reason) = waited {
                return close_reason;
            }
        }
    }

    /// Whether a long response that has been built for this long lets the next one begin. On a busy machine all of them
    /// would, and together they would exceed the memory for responses, which closes their connections.
    fn should_yield(&self, grown: Duration) -> bool {
        grown > LONG_RESPONSE_TURN && self.shared.unsent.bytes() < SIDE_BY_SIDE_BYTES
    }

    /// Whether the next chunk needs [`ListenerBudgets::long_response`]. A request that holds the whole large slot does
    /// not: it is the only large one, and others would wait with it.
    fn continues_long_response(&self) -> bool {
        self.chunk.as_deref().is_some_and(|(_, chunk)| {
            let is_long = matches!(chunk.request, Request::Rest(_))
                || self.order.unfinished_response_bytes() >= GATHERED_BYTES_MAX;
            is_long
                && self
                    .in_flight
                    .front()
                    .is_none_or(|first| !first.charge.slot().is_some_and(Permit::is_exclusive))
        })
    }

    /// Whether a request is in flight that may take long.
    fn is_slow(&self) -> bool {
        self.order.is_amid_chunks() || self.in_flight.iter().any(|in_flight| in_flight.is_slow)
    }

    /// Runs rounds until the connection has to wait or its time slice is over. Long work gets a single round.
    fn turn(&mut self) -> Result<ReadWait, DisconnectReason> {
        let (mut turn, was_slow) = (TimeSlice::begin(), self.is_slow());
        let sends = &self.shared.driver.follower_sends;
        let leader_acks =
            (self.follower_report.is_some() && sends.is_needed()).then(|| sends.begin_turn(self.id));
        // Producers get their responses after this turn, so the follower has to have its records by then.
        let is_awaited = leader_acks.as_ref().is_some_and(|held| !held.is_empty());
        let mut owed_rounds = if is_awaited { FOLLOWER_ROUNDS } else { 0 };
        let wants = loop {
            let wants = self.round();
            owed_rounds = owed_rounds.saturating_sub(1);
            if owed_rounds > 0 && matches!(wants, Ok(ReadWait::Again)) && (was_slow || !self.is_slow()) {
                continue;
            }
            if turn.is_over() {
                break wants.map(|_| ReadWait::Again);
            }
            if was_slow || self.is_slow() || !matches!(wants, Ok(ReadWait::Again)) {
                break wants;
            }
        };
        if let Some(leader_acks) = leader_acks {
            let has_more = matches!(wants, Ok(ReadWait::Again));
            self.shared
                .driver
                .follower_sends
                .end_turn(self.id, leader_acks, has_more);
        }
        self.busy += turn.began.elapsed();
        wants
    }

    /// Does everything that is possible without waiting.
    fn round(&mut self) -> Result<ReadWait, DisconnectReason> {
        if let Some(chunk) = self.chunk.take() {
            self.submit_chunk(chunk.0, chunk.1);
        }
        let mut progress = self.take_responses()?;
        progress |= !self.order.is_idle() && self.begin_requests();
        if self.writer.waiting() > 0 {
            let written = self
                .writer
                .write(&mut self.stream)
                .map_err(DisconnectReason::Send)?;
            if written > 0 {
                self.shared.meters.sent(written);
                if let Some(client) = &self.client {
                    client.sent(written);
                }
                progress = true;
                let now = Instant::now();
                self.timeouts.on_sent(now - self.began);
                self.report_reading_follower(now);
            }
            self.charge_unsent(written)?;
        } else if self.has_unsent || self.order.unfinished_response_bytes() > 0 {
            self.charge_unsent(0)?;
        }
        if self.close_reason.is_some() {
            if self.writer.waiting() == 0 && self.is_done() {
                return Err(self.close_reason.take().unwrap_or(DisconnectReason::Shutdown));
            }
            return Ok(if progress {
                ReadWait::Again
            } else {
                ReadWait::FreeSlot
            });
        }
        if progress {
            Ok(ReadWait::Again)
        } else {
            self.read()
        }
    }

    /// Charges an unfinished response, and those that the socket did not accept, to the budget of all connections.
    fn charge_unsent(&mut self, written: usize) -> Result<(), DisconnectReason> {
        let unsent = &self.shared.unsent;
        let unfinished = self.order.unfinished_response_bytes();
        // The client cannot read an unfinished response, so its growth counts as the client's progress.
        let before = std::mem::replace(&mut self.unfinished_bytes, unfinished);
        let grown = unfinished.saturating_sub(before);
        if unfinished < before {
            // The response is finished. From now on, only what the client reads counts.
            unsent.restart(self.id, std::time::Instant::now());
        }
        if self.writer.waiting() == 0 && unfinished == 0 {
            if std::mem::take(&mut self.has_unsent) {
                unsent.release(self.id);
            }
            return Ok(());
        }
        self.has_unsent = true;
        let (bytes, now) = (self.writer.own_bytes() + unfinished, std::time::Instant::now());
        match unsent.hold(self.id, bytes, written + grown, &self.mailbox.waiter.wake, now) {
            true => Ok(()),
            false => Err(DisconnectReason::Unread),
        }
    }

    /// Reads no further request.
    #[cold]
    fn end(&mut self, close_reason: DisconnectReason) {
        self.close_reason = Some(close_reason);
        self.order.drop_queued_fetches();
        self.timeouts.restart_frame(self.began.elapsed());
    }

    /// Whether all requests that need a response before the connection closes have one.
    fn is_done(&self) -> bool {
        match self.close_reason {
            // The client sends nothing more but still waits for its responses.
            Some(DisconnectReason::Read(ReadError::Closed)) => self.order.is_idle(),
            _ => !self.order.has_begun(),
        }
    }

    /// Moves responses from the state machine to the socket's queue.
    fn take_responses(&mut self) -> Result<bool, DisconnectReason> {
        let is_charged =
            |in_flight: &InFlightRequest| in_flight.charge.bytes() > 0 || in_flight.charge.slot().is_some();
        let awaits_writes = self.in_flight.iter().any(is_charged);
        let mut responses = Responses::new();
        let closing = self
            .mailbox
            .take(awaits_writes, &mut responses, |sequence, stage, at| {
                let place = self.order.place(sequence);
                if let Some(in_flight) = place.and_then(|place| self.in_flight.get_mut(place)) {
                    in_flight.timing.reach(stage, at.into());
                    // A Produce that waits for a slow follower must not keep memory from those of other partitions.
                    if stage == ProduceStage::Written {
                        in_flight.charge.release_all();
                    }
                }
            });
        let mut progress = !responses.is_empty();
        // Most rounds have no response.
        let now = LazyCell::new(Instant::now);
        if progress {
            self.note_responses(&mut responses, *now);
        }
        while self.writer.waiting() < GATHERED_BYTES_MAX {
            let Some((_, response)) = self.order.leave() else {
                break;
            };
            progress = true;
            if let Some(in_flight) = self.in_flight.pop_front() {
                self.shared.meters.record_sent(&in_flight.timing, *now);
                if tracing::enabled!(target: REQUEST_LOGGER, tracing::Level::DEBUG) {
                    self.log_request(&in_flight.timing, *now);
                }
                self.trace(in_flight, *now);
            }
            if let Some(outbound) = &response {
                self.send(outbound, *now)?;
                if self.relay.is_some() && relay::is_misrouted(&outbound.response) {
                    self.end(DisconnectReason::RelayMisrouted);
                }
            }
        }
        match closing {
            Some(DisconnectReason::Shutdown) if self.close_reason.is_none() => {
                self.end(DisconnectReason::Shutdown)
            }
            // A user who deletes itself still gets the response.
            Some(reason @ DisconnectReason::Login(LoginFailure::Deleted)) => {
                if !matches!(self.close_reason, Some(DisconnectReason::Login(_))) {
                    self.end(reason);
                }
            }
            Some(DisconnectReason::Shutdown) | None => {}
            Some(close_reason) => return Err(close_reason),
        }
        Ok(progress)
    }

    fn note_responses(&mut self, responses: &mut Responses, now: Instant) {
        for (sequence, response) in responses.drain(..) {
            let in_flight = (self.order.place(sequence)).and_then(|place| self.in_flight.get_mut(place));
            if let Some(InFlightRequest { timing, subject, .. }) = in_flight {
                timing.mark_responded(now);
                if let Some(response) = &response {
                    self.shared.meters.note_errors(timing, &response.response);
                    if let Some(subject) = subject {
                        subject.note_error(&response.response);
                    }
                }
            }
            if let Some(chunk) = self.order.respond(sequence, response) {
                self.chunk = Some(Box::new((sequence, chunk)));
            }
        }
    }

    /// Logs a completed request, as Kafka's request logger does, but without its contents: they may be secret.
    #[cold]
    fn log_request(&self, timing: &RequestTiming, now: Instant) {
        let [waited_us, handled_us, disk_us, replicas_us, left_us] = timing.parts_us(now);
        tracing::debug!(
            target: REQUEST_LOGGER,
            api = timing.api(),
            client_id = self.client.as_ref().map_or("", CounterHandle::id),
            principal = &*self.principal,
            peer = %self.peer,
            listener = &*self.listener,
            waited_us,
            handled_us,
            disk_us,
            replicas_us,
            left_us,
            "request"
        );
    }

    /// Keeps the span of a completed request, if the request is one of those that are traced.
    fn trace(&self, in_flight: InFlightRequest, now: Instant) {
        let Some(subject) = in_flight.subject else { return };
        let (api, parts_us) = (in_flight.timing.api(), in_flight.timing.parts_us(now));
        if self.shared.driver.spans.wants(api, &subject, parts_us) {
            self.shared.driver.spans.keep(Span {
                api,
                subject: subject.named(&self.shared.driver.image()),
                client_id: self.client.as_ref().map_or("", CounterHandle::id).to_owned(),
                principal: Arc::clone(&self.principal),
                listener: Arc::clone(&self.listener),
                peer: self.peer,
                ended: std::time::SystemTime::now(),
                parts_us,
            });
        }
    }

    fn send(&mut self, outbound: &Outbound, now: Instant) -> Result<(), DisconnectReason> {
        if self.writer.waiting() == 0 {
            self.timeouts.on_first_response(now - self.began);
        }
        let response = codec::encoded(outbound)?;
        let own_bytes = response.size() - outbound.lent_bytes();
        self.writer.push(response, own_bytes);
        Ok(())
    }

    /// Hands requests to the state machine in their order. While the client does not read its responses, only a
    /// follower's acknowledgements go on.
    fn begin_requests(&mut self) -> bool {
        let (mut progress, is_read) = (false, self.writer.waiting() < GATHERED_BYTES_MAX);
        let mut split = SplitRequests::default();
        while matches!(
            self.close_reason,
            None | Some(DisconnectReason::Read(ReadError::Closed))
        ) && (is_read || self.order.next_is_pipelined())
            && !self.waits_for_io_queue()
        {
            let Some((sequence, frame)) = self.order.begin() else {
                break;
            };
            progress = true;
            if self.take_introduction(&frame) {
                let _ = self.order.respond(sequence, None);
                continue;
            }
            let bytes = frame.len();
            let to_relay = self.relay.as_ref().map(|_| frame.clone());
            let decoded = match self.port.is_for_nodes {
                true => codec::nodes::decode(frame),
                false => codec::decode(frame),
            };
            if let Ok(inbound) = &decoded
                && let Request::Fetch(request) = &inbound.request
                && request.replica_state.replica_id >= 0
                && self.follower_report.is_none()
            {
                self.admit_follower(&request.replica_state);
            }
            if let Ok(inbound) = &decoded
                && self.exceeded_limit.is_some()
                && inbound.header.client_id == Some(BROKER_CLIENT_ID)
                && self.shared.gate.has_follower_at(self.peer.ip())
            {
                // Coordinators open connections as their load grows, and their requests carry no broker epoch.
                self.admit_guest(ConnectionOrigin::BrokerListener(self.peer.ip()));
            }
            match decoded {
                Ok(inbound)
                    if self.exceeded_limit.is_some() && !GUEST_APIS.contains(&inbound.header.api_key) =>
                {
                    let _ = self.order.respond(sequence, None);
                    let reason = self.exceeded_limit.take().unwrap_or(DisconnectReason::TooMany);
                    self.end(reason);
                }
                Ok(mut inbound) => {
                    let busy = std::mem::take(&mut self.busy).as_micros();
                    inbound.cost.busy_us = u64::try_from(busy).unwrap_or(u64::MAX);
                    let place = self.order.place(sequence);
                    if let Some(in_flight) = place.and_then(|place| self.in_flight.get_mut(place)) {
                        in_flight.timing.begin(inbound.header.api_key, Instant::now());
                        in_flight.subject = self.shared.driver.spans.subject(&inbound);
                    }
                    self.count(inbound.header.client_id.as_ref(), bytes);
                    self.software = software(&inbound).or_else(|| self.software.take());
                    let Some(inbound) = self.renew(sequence, inbound) else {
                        continue;
                    };
                    if let (Some(relay), Some(frame)) = (&mut self.relay, to_relay)
                        && let Some(in_flight) = place.and_then(|place| self.in_flight.get_mut(place))
                        && relay.take(
                            &self.shared.driver,
                            sequence,
                            &inbound,
                            frame,
                            &mut in_flight.charge,
                        )
                    {
                        continue;
                    }
                    let inbound = self.order.cut(sequence, inbound);
                    self.submit(sequence, inbound, &mut split);
                    if split.bytes >= SPLIT_BYTES {
                        self.send_to_shards(&mut split);
                    }
                }
                Err(refusal) => {
                    let _ = self.order.respond(sequence, None);
                    self.end(DisconnectReason::Refused(Box::new(refusal)));
                }
            }
        }
        if is_read && let Some((sequence, fetch)) = self.order.next_fetch() {
            if let Some(in_flight) = self.in_flight.front_mut() {
                // Its time in the pipeline is no latency: the follower has sent it ahead of need.
                let now = Instant::now();
                in_flight.timing = RequestTiming::new(now);
                in_flight.timing.begin(fetch.header.api_key, now);
            }
            self.submit(sequence, fetch, &mut split);
            progress = true;
        }
        self.send_to_shards(&mut split);
        progress
    }

    /// Lets a connection beyond the limits for clients stay, if the brokers' share has capacity.
    #[cold]
    fn admit_guest(&mut self, origin: ConnectionOrigin) {
        if self.exceeded_limit.is_some()
            && let Ok(permit) = self.shared.gate.enter(origin, &self.shared.driver.config())
        {
            self.shared.gate.remove_guest(tokio::task::id());
            (self.exceeded_limit, self._follower_permit) = (None, Some(Box::new(permit)));
        }
    }

    /// Whether this is the first frame of a broker that relays. If so, the connection acts for the relayed
    /// client from now on.
    fn take_introduction(&mut self, frame: &Bytes) -> bool {
        let (driver, opener) = (&self.shared.driver, self.opener.take());
        let client =
            opener.and_then(|opener| relay::introduced(&driver.config(), &driver.image(), &opener, frame));
        let Some(client) = client else { return false };
        self.principal = Arc::clone(client.identity.principal());
        introduce(driver, &self.port, (self.id, &self.mailbox), client);
        true
    }

    /// Counts a request for its client. A connection hardly ever changes its client id.
    fn count(&mut self, id: Option<&Str>, bytes: usize) {
        let clients = &self.shared.clients;
        let client = self.client.take().filter(|client| client.is_of(id));
        let client = self.client.insert(client.unwrap_or_else(|| clients.share(id)));
        client.request(bytes);
    }

    /// Lets the connection end with the user or token of its login, also if that was deleted during the login.
    fn watch_login_source(&self) {
        if let Some((_, renewal)) = &self.renewal {
            lock(&self.mailbox.login_source).clone_from(&renewal.source);
            self.mailbox
                .close_if_login_is_deleted(&self.shared.driver.image().security);
        }
    }

    /// Returns the request, unless it renews the login or the login has expired.
    fn renew(&mut self, sequence: u64, inbound: Inbound) -> Option<Inbound> {
        let Some((terms, renewal)) = &mut self.renewal else {
            return Some(inbound);
        };
        let taken = with_login_context(&self.shared, &self.listener, |validator| {
            renewal.take(&inbound, terms, validator)
        });
        let reply = |response: Box<Response>| Outbound {
            version: inbound.header.api_version,
            correlation_id: inbound.header.correlation_id,
            response: *response,
        };
        match taken {
            RenewalStep::Pass => return Some(inbound),
            RenewalStep::Response(response) => {
                let _ = self.order.respond(sequence, Some(reply(response)));
                self.watch_login_source();
            }
            RenewalStep::End(response, failure) => {
                let _ = self.order.respond(sequence, response.map(reply));
                let is_node = inbound.header.client_id == Some(BROKER_CLIENT_ID);
                self.end(match failure {
                    LoginFailure::Expired(_) if is_node => DisconnectReason::NodeLoginEnded,
                    failure => DisconnectReason::Login(failure),
                });
            }
        }
        None
    }

    /// Whether the next request has to wait because an I/O queue has too much to write.
    fn waits_for_io_queue(&self) -> bool {
        let wake = &self.mailbox.waiter.wake;
        self.order.next_is_produce() && self.shared.driver.disks.must_wait(self.writers, wake)
    }

    fn standing(&self, wants: ReadWait) -> FlowState {
        let held = self.in_flight.iter().map(|in_flight| in_flight.charge.bytes());
        FlowState {
            unsent_bytes: self.writer.waiting(),
            held_bytes: if self.reader.has_begun() { 0 } else { held.sum() },
            is_amid_frame: self.reader.is_amid_frame(),
            // A Fetch for a pipeline begins as soon as it has arrived, so it keeps no memory while others wait.
            is_amid_large: self.reader.is_amid_large()
                && !(self.reader.is_amid_fetch() && self.order.accepts_pipelined()),
            awaits_bytes: wants == ReadWait::Readable,
            is_ending: self.close_reason.is_some(),
        }
    }

    /// How long a quota mutes the connection. A frame that has begun is still read and charged, because a
    /// half-read frame would keep memory from other connections.
    fn held_for(&self) -> Option<Duration> {
        match self.reader.has_begun() {
            true => None,
            false => self.mailbox.held_for(&self.shared.driver.clock),
        }
    }

    fn read(&mut self) -> Result<ReadWait, DisconnectReason> {
        if !self.standing(ReadWait::Again).may_read(&self.order)
            || self.waits_for_io_queue()
            || self.held_for().is_some()
            || self.shared.has_stopped_reading.load(Ordering::Relaxed)
        {
            return Ok(ReadWait::FreeSlot);
        }
        let arrived = self.reader.arrived();
        let mut frames = SmallList::new();
        let wants = match self
            .reader
            .read(&mut self.stream, self.order.free_slots(), &mut frames)
        {
            Ok(wants) => wants,
            Err(ReadError::Closed) => {
                self.end(ReadError::Closed.into());
                return Ok(ReadWait::Again);
            }
            Err(error) => return Err(error.into()),
        };
        if wants == ReadWait::Readable && self.reader.is_amid_frame() {
            self.stream.acknowledge();
        }
        if frames.is_empty() {
            if self.reader.arrived() != arrived || wants == ReadWait::Memory {
                self.timeouts.restart_frame(self.began.elapsed());
            }
            return Ok(wants);
        }
        let now = Instant::now();
        self.timeouts.on_frames(now - self.began);
        for received in frames {
            self.shared.meters.received(received.frame.len());
            self.in_flight.push_back(InFlightRequest {
                is_slow: long_work::is_long_request(&received.frame),
                charge: received.charge,
                timing: RequestTiming::new(now),
                subject: None,
            });
            self.order.receive(received.frame);
        }
        Ok(ReadWait::Again)
    }

    async fn wait(&mut self, wants: ReadWait, mut sleep: Pin<&mut Sleep>) -> Result<(), DisconnectReason> {
        // A stopped broker ends no further wait. If this connection outlived the client's others, the client would send its
        // next requests here, and kafka-python 3 raises their failure from `poll`.
        if matches!(self.close_reason, Some(DisconnectReason::Shutdown)) && self.writer.waiting() == 0 {
            return Err(DisconnectReason::Shutdown);
        }
        let now = Instant::now();
        let (standing, age) = (self.standing(wants), now - self.began);
        let delaying = (standing.awaits_bytes && self.reader.delays_others()).then(|| self.reader.arrived());
        if self.timeouts.is_too_slow(delaying, age) {
            return Err(DisconnectReason::SlowSender);
        }
        let timeout = self.timeouts.deadline(&standing, &self.order, age);
        let pauses = [timeout.map(|end| end.saturating_sub(age)), self.held_for()];
        let deadline = now + pauses.into_iter().flatten().fold(SLEEP_MAX, Duration::min);
        // A later deadline is set only when the earlier one has passed, which saves resetting the timer for each event.
        if deadline < sleep.deadline() || sleep.is_elapsed() {
            sleep.as_mut().reset(deadline);
        }
        let interest = match (wants == ReadWait::Readable, self.writer.waiting() > 0) {
            (true, true) => Some(Interest::READABLE | Interest::WRITABLE),
            (true, false) => Some(Interest::READABLE),
            (false, true) => Some(Interest::WRITABLE),
            (false, false) => None,
        };
        let wake = &self.mailbox.waiter.wake;
        let stream = &self.stream;
        tokio::select! {
            biased;
            () = wake.notified() => return Ok(()),
            ready = async { match interest {
                Some(interest) => stream.ready(interest).await,
                None => std::future::pending().await,
            }} => return ready.map_err(DisconnectReason::Send),
            () = sleep => {}
        }
        self.check_timeouts(&standing)
    }

    #[cold]
    fn check_timeouts(&mut self, standing: &FlowState) -> Result<(), DisconnectReason> {
        Err(
            match self.timeouts.passed(standing, &self.order, self.began.elapsed()) {
                None => return Ok(()),
                Some(Timeout::LastResponses) => {
                    self.close_reason.take().unwrap_or(DisconnectReason::Shutdown)
                }
                Some(Timeout::Response) => DisconnectReason::SlowReader,
                Some(Timeout::Frame) => DisconnectReason::HalfFrame,
                Some(Timeout::Idle) => DisconnectReason::Idle,
            },
        )
    }
}
