//! The order of one connection's requests and responses, without socket or clock. The server and the simulator pass in
//! frames and responses, and learn which request may begin and which response may be sent.
//!
//! Kafka handles one request of a connection at a time. Here, a Produce may begin while all earlier requests in flight
//! are Produces as well. Any other request begins once every earlier response has been sent. Responses are sent in the
//! order of the requests. A long request is handled chunk by chunk, and a Fetch of a follower's `pipeline` in two steps.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Splitter;
use super::pipeline::{self, FetchPipeline};
use crate::base::limits::IN_FLIGHT_MAX;
use crate::codec::chunks::ChunkedRequest;
use crate::codec::{Inbound, Outbound, Request, Response, chunks};

/// The API keys of Produce and Fetch.
const PRODUCE: [u8; 2] = [0, 0];
const FETCH: [u8; 2] = [0, 1];

/// Whether a frame (without its length) is a Produce.
pub(crate) fn is_produce(frame: &[u8]) -> bool {
    frame.starts_with(&PRODUCE)
}

/// Whether a frame (without its length) is a Fetch.
pub(crate) fn is_fetch(frame: &[u8]) -> bool {
    frame.starts_with(&FETCH)
}

/// Requests of one connection, from the arrival of their frames to the leaving of their responses.
#[derive(Debug, Default)]
pub struct Connection {
    /// Sequence of the front of `requests`.
    first: u64,
    requests: VecDeque<PendingRequest>,
    /// How many requests from the front have begun.
    begun: usize,
    /// Set from an interruptible Fetch on, until another request begins alone.
    pipeline: Option<Box<FetchPipeline>>,
}

#[derive(Debug)]
struct PendingRequest {
    is_produce: bool,
    state: State,
}

#[derive(Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "there are few requests, and most of them become answers"
)]
enum State {
    /// Not begun: the frame.
    Waiting(Bytes),
    /// A state machine has it. For a long request, these are the remaining chunks.
    Begun(Option<Box<ChunkedRequest>>),
    /// `None`: there is nothing to send (acks=0).
    Completed(Option<Outbound>),
}

impl Connection {
    /// How many more frames may be read.
    pub fn free_slots(&self) -> usize {
        IN_FLIGHT_MAX.saturating_sub(self.requests.len())
    }

    /// Bytes of requests that have not begun.
    #[inline]
    pub(crate) fn waiting_bytes(&self) -> usize {
        let frames = self
            .requests
            .range(self.begun..)
            .map(|request| match &request.state {
                State::Waiting(frame) => frame.len(),
                _ => 0,
            });
        frames.sum()
    }

    /// Whether a request other than a Produce has begun: all later requests wait for its response.
    pub(crate) fn is_blocked(&self) -> bool {
        self.requests
            .range(..self.begun)
            .any(|request| !request.is_produce)
    }

    /// Whether a request has begun and its response has not left.
    pub(crate) fn has_begun(&self) -> bool {
        self.begun > 0
    }

    /// Whether the next request that has not begun is a Produce.
    pub(crate) fn next_is_produce(&self) -> bool {
        self.requests
            .get(self.begun)
            .is_some_and(|request| request.is_produce)
    }

    /// Whether the next request may begin as part of a follower's pipeline, if it is a Fetch.
    pub(crate) fn accepts_pipelined(&self) -> bool {
        self.pipeline
            .as_ref()
            .is_some_and(|pipeline| pipeline.accepts_fetch())
    }

    /// Whether the next request that has not begun joins a follower's pipeline.
    #[inline]
    pub(crate) fn next_is_pipelined(&self) -> bool {
        let next = self.requests.get(self.begun).map(|request| &request.state);
        matches!(next, Some(State::Waiting(frame)) if is_fetch(frame)) && self.accepts_pipelined()
    }

    /// Whether nothing waits, neither a request nor a response.
    pub fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    /// The index of a request among those whose responses have not left.
    pub fn place(&self, sequence: u64) -> Option<usize> {
        let place = usize::try_from(sequence.checked_sub(self.first)?).ok()?;
        (place < self.requests.len()).then_some(place)
    }

    /// Takes a frame (without its length).
    pub fn receive(&mut self, frame: Bytes) {
        let is_produce = is_produce(&frame);
        self.requests.push_back(PendingRequest {
            is_produce,
            state: State::Waiting(frame),
        });
    }

    /// The next request that may begin, with its sequence.
    #[inline]
    pub fn begin(&mut self) -> Option<(u64, Bytes)> {
        let next = self.begun;
        let is_produce = self.requests.get(next)?.is_produce;
        let overlaps = is_produce && self.requests.range(..next).all(|request| request.is_produce);
        if next > 0 && !overlaps && !self.next_is_pipelined() {
            return None;
        }
        if !self.next_is_pipelined() {
            self.pipeline = None;
        }
        self.begun += 1;
        match std::mem::replace(&mut self.requests[next].state, State::Begun(None)) {
            State::Waiting(frame) => Some((self.first + next as u64, frame)),
            // Invariant: all requests from index `begun` on are waiting.
            _ => unreachable!("a request begins once"),
        }
    }

    /// Notes that the state machine gets this request, and returns what to hand over: all of it, the first chunk of a
    /// long one, or the acknowledgement of a pipelined Fetch. [`Connection::next_fetch`] has the rest of that.
    pub fn cut(&mut self, sequence: u64, mut inbound: Inbound) -> Inbound {
        let mut is_interruptible = false;
        if let Request::Fetch(request) = &mut inbound.request {
            is_interruptible = pipeline::is_interruptible(request);
            pipeline::clear_internal_mark(request);
            let has_earlier = self.pipeline.is_some() && sequence > self.first;
            if has_earlier || pipeline::is_pipelined(request) {
                return (self.pipeline.get_or_insert_default()).push(sequence, inbound, has_earlier);
            }
        }
        self.pipeline = is_interruptible.then(Box::default);
        // A Produce or a Fetch is split among the shards, and never into chunks.
        if Splitter::takes(&inbound) {
            return inbound;
        }
        let (first, left) = chunks::cut(inbound);
        if let Some(PendingRequest {
            state: State::Begun(chunks),
            ..
        }) = self.request(sequence)
        {
            *chunks = left.map(Box::new);
        }
        first
    }

    /// The pipelined Fetch whose turn has come, with its sequence. Call it after requests have begun or responses have
    /// left.
    #[inline]
    pub fn next_fetch(&mut self) -> Option<(u64, Inbound)> {
        Some((self.first, self.pipeline.as_mut()?.pop(self.first)?))
    }

    /// Completes the queued Fetches of a connection that ends, without responses.
    pub(crate) fn drop_queued_fetches(&mut self) {
        let queued = self.pipeline.as_mut().map(|pipeline| pipeline.drain());
        for sequence in queued.into_iter().flatten() {
            let _ = self.respond(sequence, None);
        }
    }

    /// The chunks of a long request. Such a request begins only when it is the oldest.
    fn chunks(&self) -> Option<&ChunkedRequest> {
        match &self.requests.front()?.state {
            State::Begun(chunks) => chunks.as_deref(),
            _ => None,
        }
    }

    /// Whether a long request has begun, and has no response yet.
    pub(crate) fn is_amid_chunks(&self) -> bool {
        self.chunks().is_some()
    }

    /// Bytes of the unfinished response to a long request.
    pub(crate) fn unfinished_response_bytes(&self) -> usize {
        self.chunks().map_or(0, ChunkedRequest::response_bytes)
    }

    /// Whether further chunks of a request have to go to the state machine.
    pub(crate) fn has_chunks(&self, sequence: u64) -> bool {
        let request = self.place(sequence).map(|place| &self.requests[place]);
        matches!(request, Some(PendingRequest { state: State::Begun(Some(chunks)), .. }) if chunks.has_more())
    }

    /// Takes the state machine's response to a request, `None` if it has none (acks=0). Returns the next chunk for the
    /// state machine if the request is a long one. A response to an unknown request is dropped.
    #[must_use]
    pub fn respond(&mut self, sequence: u64, response: Option<Outbound>) -> Option<Inbound> {
        if let Some(pipeline) = &mut self.pipeline
            && let Some(Response::Fetch(fetched)) = response.as_ref().map(|outbound| &outbound.response)
        {
            pipeline.on_response(fetched);
        }
        let request = self.request(sequence)?;
        let State::Begun(chunks) = &mut request.state else {
            return None;
        };
        if let Some(Response::Part(_)) = response.as_ref().map(|response| &response.response) {
            chunks.get_or_insert_default();
        }
        let response = match (chunks.take(), response) {
            (Some(mut chunks), Some(response)) => {
                chunks.on_response(response);
                if let Some(next) = chunks.next() {
                    request.state = State::Begun(Some(chunks));
                    return Some(next);
                }
                chunks.finish()
            }
            (_, response) => response,
        };
        request.state = State::Completed(response);
        None
    }

    fn request(&mut self, sequence: u64) -> Option<&mut PendingRequest> {
        let place = self.place(sequence)?;
        self.requests.get_mut(place)
    }

    /// The oldest request, if it has its response: its sequence, and what to send. Taking it allows the requests behind
    /// it to begin.
    #[inline]
    pub fn leave(&mut self) -> Option<(u64, Option<Outbound>)> {
        if !matches!(self.requests.front()?.state, State::Completed(_)) {
            return None;
        }
        let request = self.requests.pop_front()?;
        self.begun -= 1;
        self.first += 1;
        match request.state {
            State::Completed(response) => Some((self.first - 1, response)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::frame::RequestHeader;
    use klamm_protocol::messages::api_versions::ApiVersionsResponse;
    use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
    use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};

    use super::*;
    use crate::codec::RequestCost;

    fn frame(key: u16) -> Bytes {
        Bytes::copy_from_slice(&key.to_be_bytes())
    }

    fn outbound(correlation_id: i32) -> Option<Outbound> {
        let response = Response::ApiVersions(ApiVersionsResponse::default());
        Some(Outbound {
            version: 0,
            correlation_id,
            response,
        })
    }

    fn begin_all(connection: &mut Connection) -> Vec<u64> {
        std::iter::from_fn(|| connection.begin())
            .map(|(sequence, _)| sequence)
            .collect()
    }

    fn leave_all(connection: &mut Connection) -> Vec<u64> {
        std::iter::from_fn(|| connection.leave())
            .map(|(sequence, _)| sequence)
            .collect()
    }

    #[test]
    fn produces_overlap_and_everything_else_waits_its_turn() {
        let mut connection = Connection::default();
        for key in [0, 0, 1, 0, 0] {
            connection.receive(frame(key));
        }
        assert_eq!(begin_all(&mut connection), [0, 1]);
        let _ = connection.respond(0, outbound(0));
        assert_eq!(leave_all(&mut connection), [0]);
        assert_eq!(
            begin_all(&mut connection),
            [] as [u64; 0],
            "request 1 is not answered"
        );
        let _ = connection.respond(1, None);
        assert_eq!(leave_all(&mut connection), [1]);
        assert_eq!(
            begin_all(&mut connection),
            [2],
            "a Produce does not overtake a Fetch"
        );
        let _ = connection.respond(2, outbound(2));
        assert_eq!(
            begin_all(&mut connection),
            [] as [u64; 0],
            "the answer has not left yet"
        );
        assert_eq!(leave_all(&mut connection), [2]);
        assert_eq!(begin_all(&mut connection), [3, 4]);
    }

    #[test]
    fn responses_leave_in_the_order_of_the_requests() {
        let mut connection = Connection::default();
        for _ in 0..3 {
            connection.receive(frame(0));
        }
        begin_all(&mut connection);
        let _ = connection.respond(2, outbound(2));
        let _ = connection.respond(1, outbound(1));
        assert_eq!(leave_all(&mut connection), [] as [u64; 0]);
        let _ = connection.respond(0, outbound(0));
        assert_eq!(leave_all(&mut connection), [0, 1, 2]);
        assert!(connection.is_idle());
    }

    #[test]
    fn a_connection_with_64_waiting_requests_is_not_read() {
        let mut connection = Connection::default();
        for _ in 0..IN_FLIGHT_MAX {
            assert!(connection.free_slots() > 0);
            connection.receive(frame(3));
        }
        assert_eq!(connection.free_slots(), 0);
        assert_eq!(begin_all(&mut connection), [0]);
        let _ = connection.respond(0, None);
        assert_eq!(connection.free_slots(), 0);
        assert_eq!(leave_all(&mut connection), [0]);
        assert!(connection.free_slots() > 0);
    }

    #[test]
    fn a_long_request_is_handled_chunk_by_chunk() {
        let topic = |number: usize| MetadataRequestTopic {
            name: Some(number.to_string().into()),
            ..Default::default()
        };
        let request = Request::Metadata(MetadataRequest {
            topics: Some((0..2500).map(topic).collect()),
            ..Default::default()
        });
        let header = RequestHeader {
            api_key: 3,
            api_version: 9,
            correlation_id: 1,
            client_id: None,
        };
        let mut connection = Connection::default();
        connection.receive(frame(3));
        begin_all(&mut connection);
        let cost = RequestCost::default();
        connection.cut(
            0,
            Inbound {
                header,
                request,
                cost,
            },
        );
        let response = || {
            Some(Outbound {
                version: 9,
                correlation_id: 1,
                response: MetadataResponse {
                    topics: vec![Default::default()],
                    ..Default::default()
                }
                .into(),
            })
        };
        let mut left = Vec::new();
        while connection.has_chunks(0) {
            left.push(connection.respond(0, response()).is_some());
        }
        assert_eq!(left, [true, true]);
        assert!(connection.unfinished_response_bytes() > 0);
        assert!(connection.respond(0, response()).is_none(), "all are answered");
    }

    /// Begins a pipelined Fetch that adds `grant` to the window, and names one partition with this limit. Returns the
    /// `max_wait_ms` of its acknowledgement.
    fn pipelined(connection: &mut Connection, grant: i32, partition_max_bytes: i32) -> i32 {
        let mut request = FetchRequest {
            max_wait_ms: 500,
            max_bytes: grant,
            session_epoch: 1,
            rack_id: pipeline::PIPELINED,
            topics: vec![FetchTopic {
                partitions: vec![FetchPartition {
                    partition_max_bytes,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        };
        request.replica_state.replica_id = 2;
        let inbound = Inbound {
            header: RequestHeader {
                api_key: 1,
                api_version: 17,
                correlation_id: 1,
                client_id: None,
            },
            request: Request::Fetch(request),
            cost: RequestCost::default(),
        };
        connection.receive(frame(1));
        let (sequence, _) = connection.begin().expect("it begins at once");
        let Request::Fetch(first) = connection.cut(sequence, inbound).request else {
            panic!("no Fetch")
        };
        assert!(pipeline::is_acknowledgement(&first) && first.topics.len() == 1);
        first.max_wait_ms
    }

    /// Gives the next Fetch a response with so many bytes. Returns its `max_wait_ms`, `max_bytes` and number of topics.
    fn serve_fetch(connection: &mut Connection, bytes: usize) -> Option<(i32, i32, usize)> {
        let (sequence, inbound) = connection.next_fetch()?;
        assert!(connection.next_fetch().is_none(), "one at a time");
        let mut response = FetchResponse::default();
        response.responses.resize_with(1, Default::default);
        response.responses[0].partitions.resize_with(1, Default::default);
        response.responses[0].partitions[0].records = Some(Bytes::from(vec![0; bytes]).into());
        let outbound = Outbound {
            version: 17,
            correlation_id: 1,
            response: response.into(),
        };
        let _ = connection.respond(sequence, Some(outbound));
        assert_eq!(leave_all(connection), [sequence]);
        let Request::Fetch(request) = inbound.request else {
            panic!("no Fetch")
        };
        Some((request.max_wait_ms, request.max_bytes, request.topics.len()))
    }

    #[test]
    fn pipelined_fetches_acknowledge_at_once_and_read_in_turn_within_the_window() {
        let mut connection = Connection::default();
        for grant in [1_000, 0, 0] {
            assert_ne!(pipelined(&mut connection, grant, pipeline::CONTINUE), 0);
        }
        assert_eq!(serve_fetch(&mut connection, 400), Some((500, 1_000, 0)));
        assert_eq!(serve_fetch(&mut connection, 900), Some((500, 600, 0)));
        assert_eq!(serve_fetch(&mut connection, 0), None, "the window is overdrawn");
        pipelined(&mut connection, 400, pipeline::CONTINUE);
        assert_eq!(serve_fetch(&mut connection, 100), Some((500, 100, 0)));
        assert_eq!(pipelined(&mut connection, 0, 1 << 20), 0, "a restart is urgent");
        assert_eq!(serve_fetch(&mut connection, 0), Some((0, 0, 0)));
        assert_eq!(serve_fetch(&mut connection, 0), Some((0, 0, 1)));
    }

    #[test]
    fn other_requests_wait_behind_a_pipeline_and_its_queue_ends_with_the_connection() {
        let mut connection = Connection::default();
        pipelined(&mut connection, 1, pipeline::CONTINUE);
        pipelined(&mut connection, 0, pipeline::CONTINUE);
        connection.receive(frame(0));
        connection.receive(frame(1));
        assert_eq!(begin_all(&mut connection), [] as [u64; 0]);
        connection.drop_queued_fetches();
        assert_eq!(leave_all(&mut connection), [0, 1]);
        assert!(!connection.has_begun());
    }

    #[test]
    fn a_response_to_an_unknown_request_is_dropped() {
        let mut connection = Connection::default();
        connection.receive(frame(3));
        let _ = connection.respond(0, outbound(0));
        let _ = connection.respond(7, outbound(7));
        assert_eq!(
            leave_all(&mut connection),
            [] as [u64; 0],
            "request 0 has not begun"
        );
        begin_all(&mut connection);
        let _ = connection.respond(0, outbound(0));
        let _ = connection.respond(0, outbound(1));
        assert_eq!(
            connection
                .leave()
                .map(|(_, response)| response.unwrap().correlation_id),
            Some(0)
        );
        let _ = connection.respond(0, outbound(0));
        assert!(connection.is_idle());
    }
}
