//! Chooses the requests that are traced, and keeps their spans until an exporter takes them.
//!
//! The broker chooses when it sends the response, so that every slow request can have a span. No request waits
//! for the exporter: a span that finds the queue full is counted and dropped. This module knows no format of
//! traces.

use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::SystemTime;

use klamm_consensus::MetadataImage;
use klamm_protocol::ids::TopicId;
use klamm_protocol::record::Batch;
use klamm_protocol::{ErrorCode, Str};
use klamm_support::sync::lock;

use crate::base::limits::{SPANS_MAX, TRACED_RECORD_BYTES};
use crate::base::random::Random;
use crate::codec::{Inbound, Request, Response};
use crate::config::TraceConfig;

/// The phases of a request's time, in order: behind earlier requests of its connection; in a state machine, in jobs, or
/// waiting for records; until the leader has written a Produce; until the in-sync followers have it; behind earlier
/// responses.
pub const PARTS: [&str; 5] = ["waiting", "handling", "disk", "replicas", "leaving"];

/// The longest name of a topic. A request may have a longer one.
const TOPIC_MAX: usize = 249;

/// APIs that wait on purpose, for records or for other members. A long time says nothing about the broker.
const WAITING_APIS: [&str; 4] = ["Fetch", "ShareFetch", "JoinGroup", "SyncGroup"];

/// Samples requests for tracing, and queues their spans for an exporter.
#[derive(Default)]
pub struct Spans {
    is_on: bool,
    /// A request is sampled if a random number of 32 bits is below this.
    threshold: AtomicU64,
    slow_us: AtomicU64,
    draws: AtomicU64,
    queue: Mutex<Vec<Span>>,
    traced: AtomicU64,
    lost: AtomicU64,
}

/// The trace span of a completed request.
#[derive(Clone, Debug)]
pub struct Span {
    /// Kafka's name of the API.
    pub api: &'static str,
    /// The attributes from the request and its response.
    pub subject: SpanAttributes,
    /// The client id, shortened.
    pub client_id: String,
    /// The user.
    pub principal: Arc<str>,
    /// The name of the listener.
    pub listener: Arc<str>,
    /// The client's address.
    pub peer: SocketAddr,
    /// When the response left.
    pub ended: SystemTime,
    /// Microseconds in each of the [`PARTS`].
    pub parts_us: [u32; PARTS.len()],
}

/// A span's attributes from a request and its response. Keys, values and secrets are not part of it.
#[derive(Clone, Debug, Default)]
pub struct SpanAttributes {
    /// The version of the API.
    pub version: i16,
    /// The number under which the client logs the request.
    pub correlation_id: i32,
    /// Bytes of the request.
    pub bytes: usize,
    /// The first topic of a Produce.
    pub topic: Option<Str>,
    topic_id: Option<TopicId>,
    /// The producer's span, if the first record of a Produce names a sampled one.
    pub parent: Option<ParentSpan>,
    /// The first error in the response.
    pub error: Option<ErrorCode>,
}

/// A span of another program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParentSpan {
    /// The id of its trace; never 0.
    pub trace_id: u128,
    /// Its own id; never 0.
    pub span_id: u64,
}

impl Spans {
    pub(super) fn new(config: &TraceConfig) -> Spans {
        let spans = Spans {
            is_on: config.endpoint.is_some(),
            ..Spans::default()
        };
        spans.configure(config);
        spans
    }

    /// Applies the settings that can change while the broker runs.
    pub(super) fn configure(&self, config: &TraceConfig) {
        self.threshold
            .store((config.ratio * 2f64.powi(32)) as u64, Relaxed);
        let slow_us = config.slow_ms.map_or(u64::MAX, |ms| ms.saturating_mul(1_000));
        self.slow_us.store(slow_us, Relaxed);
    }

    /// Extracts a span's attributes from a request; `None` while traces are off.
    pub(super) fn subject(&self, inbound: &Inbound) -> Option<Box<SpanAttributes>> {
        self.is_on.then(|| Box::new(SpanAttributes::of(inbound)))
    }

    /// Whether a completed request is traced. `api` is empty for requests that only nodes send to each other.
    pub(super) fn wants(&self, api: &str, subject: &SpanAttributes, parts_us: [u32; PARTS.len()]) -> bool {
        let took_us: u64 = parts_us.into_iter().map(u64::from).sum();
        let is_slow = took_us >= self.slow_us.load(Relaxed) && !WAITING_APIS.contains(&api);
        // Not every n-th request: with clients that repeat a cycle, that would always be the same API.
        let drawn = Random::new(self.draws.fetch_add(1, Relaxed)).next() >> 32;
        !api.is_empty() && (subject.parent.is_some() || is_slow || drawn < self.threshold.load(Relaxed))
    }

    pub(super) fn keep(&self, span: Span) {
        self.traced.fetch_add(1, Relaxed);
        let mut queue = self.queue();
        if queue.len() < SPANS_MAX {
            queue.push(span);
        } else {
            self.lose(1);
        }
    }

    /// Takes the spans that wait, the oldest first.
    pub fn take(&self) -> Vec<Span> {
        std::mem::take(&mut self.queue())
    }

    /// Counts spans that will not reach the collector.
    pub fn lose(&self, count: usize) {
        self.lost.fetch_add(count as u64, Relaxed);
    }

    /// Requests that were traced, and those of them whose spans were lost.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.traced.load(Relaxed), self.lost.load(Relaxed))
    }

    fn queue(&self) -> MutexGuard<'_, Vec<Span>> {
        lock(&self.queue)
    }
}

impl SpanAttributes {
    fn of(inbound: &Inbound) -> SpanAttributes {
        let topic = match &inbound.request {
            Request::Produce(call) => call.topics.first(),
            _ => None,
        };
        let name = topic.map(|topic| &topic.name);
        SpanAttributes {
            version: inbound.header.api_version,
            correlation_id: inbound.header.correlation_id,
            bytes: inbound.cost.bytes,
            // A copy: a slice would keep the whole frame in memory.
            topic: name
                .filter(|name| (1..=TOPIC_MAX).contains(&name.len()))
                .map(Str::detached),
            topic_id: topic.map(|topic| topic.id),
            parent: topic.and_then(|topic| ParentSpan::of(topic.partitions.first()?.ready()?)),
            error: None,
        }
    }

    pub(super) fn note_error(&mut self, response: &Response) {
        response.errors(&mut |code| self.error = self.error.or(Some(code)));
    }

    /// Adds the name of a topic that the request gave by its id.
    pub(super) fn named(mut self, image: &MetadataImage) -> SpanAttributes {
        if let Some(topic) = self.topic_id.and_then(|id| image.topic(id)) {
            self.topic = Some(topic.name.clone());
        }
        self
    }
}

impl ParentSpan {
    fn of(batch: &Batch) -> Option<ParentSpan> {
        let record = batch.records(TRACED_RECORD_BYTES).ok()?.next()?.ok()?;
        let (_, value) = record.headers.iter().rfind(|(key, _)| &**key == "traceparent")?;
        ParentSpan::parse(std::str::from_utf8(value.as_ref()?).ok()?)
    }

    /// Reads `VERSION-TRACE-SPAN-FLAGS` of W3C Trace Context; `None` unless it is valid and sampled.
    fn parse(text: &str) -> Option<ParentSpan> {
        let mut fields = text.split('-');
        let mut hex = |digits: usize| {
            let is_hex = |field: &str| {
                field
                    .bytes()
                    .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
            };
            let field = fields
                .next()
                .filter(|field| field.len() == digits && is_hex(field))?;
            u128::from_str_radix(field, 16).ok()
        };
        let (version, trace_id, span_id, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
        let span_id = u64::try_from(span_id).ok()?;
        // Later versions may have further fields.
        let is_valid = version != 0xff && (version > 0 || fields.next().is_none());
        (is_valid && trace_id != 0 && span_id != 0 && flags & 1 == 1)
            .then_some(ParentSpan { trace_id, span_id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spans(ratio: f64) -> Spans {
        Spans::new(&TraceConfig {
            endpoint: Some("http://collector".into()),
            ratio,
            slow_ms: Some(10),
        })
    }

    #[test]
    fn a_share_of_all_requests_is_traced() {
        let traced = |ratio| {
            let spans = spans(ratio);
            (0..10_000)
                .filter(|_| spans.wants("Produce", &SpanAttributes::default(), [0; 5]))
                .count()
        };
        assert_eq!((traced(0.0), traced(1.0)), (0, 10_000));
        assert!((900..1_100).contains(&traced(0.1)));
    }

    #[test]
    fn a_slow_request_is_traced_unless_it_waits_on_purpose() {
        let wants = |api, us| spans(0.0).wants(api, &SpanAttributes::default(), [us; 5]);
        assert!(wants("Produce", 2_000));
        assert!(!wants("Produce", 1_999));
        assert!(!wants("Fetch", u32::MAX));
    }

    #[test]
    fn spans_that_no_exporter_takes_are_counted_and_dropped() {
        let spans = spans(1.0);
        for _ in 0..SPANS_MAX + 3 {
            spans.keep(Span {
                api: "Produce",
                subject: SpanAttributes::default(),
                client_id: String::new(),
                principal: Arc::default(),
                listener: Arc::default(),
                peer: ([127, 0, 0, 1], 1).into(),
                ended: SystemTime::UNIX_EPOCH,
                parts_us: [0; 5],
            });
        }
        assert_eq!((spans.take().len(), spans.counts().1), (SPANS_MAX, 3));
    }

    #[test]
    fn only_a_valid_and_sampled_traceparent_is_a_parent() {
        let good = format!("00-{:032x}-{:016x}-01", 0xab, 0xcd);
        let parent = Some(ParentSpan {
            trace_id: 0xab,
            span_id: 0xcd,
        });
        assert_eq!(ParentSpan::parse(&good), parent);
        assert_eq!(ParentSpan::parse(&format!("01{}-more", &good[2..])), parent);
        let faults = [
            ("-01", "-00"),
            ("-01", ""),
            ("-01", "-01-"),
            ("ab", "00"),
            ("cd", "00"),
            ("ab", "AB"),
            ("ab", "é"),
            ("00-", "ff-"),
            ("-0", "-+"),
        ];
        for (right, wrong) in faults {
            assert_eq!(
                ParentSpan::parse(&good.replacen(right, wrong, 1)),
                None,
                "{wrong}"
            );
        }
    }
}
