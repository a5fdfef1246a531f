//! Counts for metrics: requests and their times, errors, bytes on sockets.
//!
//! Every request is counted here, so a count is one atomic addition. Only errors take a lock.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use klamm_protocol::ErrorCode;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::lock::lock;
use super::spans::PARTS;
use crate::ProduceStage;
use crate::codec::{Response, SERVED, row_of};

/// Upper bounds of the histogram's buckets, in microseconds.
pub const BOUNDS_US: [u64; 14] = [
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 5_000_000,
    30_000_000,
];

/// The request, error and byte counters of a broker.
pub(super) struct Meters {
    /// By row of the router's table.
    apis: [Meter; SERVED.len()],
    /// By row and error code.
    errors: Mutex<BTreeMap<(usize, ErrorCode), u64>>,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    /// Notified by each response with OFFSET_OUT_OF_RANGE.
    pub(super) out_of_range: Notify,
}

struct Meter {
    /// One bucket for each of [`BOUNDS_US`], and one for longer times.
    within: [AtomicU64; BOUNDS_US.len() + 1],
    parts_us: [AtomicU64; PARTS.len()],
}

/// The latencies of one API's completed requests.
#[derive(Clone, Debug)]
pub struct RequestLatencies {
    /// Kafka's name of the API.
    pub api: &'static str,
    /// Requests in each bucket: up to each of [`BOUNDS_US`] but over the one before; the last bucket is for longer
    /// times.
    pub within: [u64; BOUNDS_US.len() + 1],
    /// Microseconds that they spent in each of the [`PARTS`].
    pub parts_us: [u64; PARTS.len()],
}

/// How often responses of an API contained an error.
#[derive(Clone, Debug)]
pub struct ErrorCount {
    /// Kafka's name of the API.
    pub api: &'static str,
    /// Kafka's name of the error.
    pub error: &'static str,
    /// How often it was returned.
    pub count: u64,
}

/// The times of one request.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestTiming {
    received: Instant,
    /// Row of the router's table; `None` if the API is not supported.
    row: Option<u16>,
    /// Microseconds between arrival and handling.
    begun_us: u32,
    /// The same for each [`ProduceStage`]; `u32::MAX` if the request has not passed it.
    appended_us: u32,
    written_us: u32,
    responded_us: u32,
}

impl RequestTiming {
    /// Starts the timing of a request that has just arrived.
    pub(super) fn new(received: Instant) -> RequestTiming {
        RequestTiming {
            received,
            row: None,
            begun_us: 0,
            appended_us: u32::MAX,
            written_us: u32::MAX,
            responded_us: 0,
        }
    }

    /// Notes that a state machine gets the request.
    pub(super) fn begin(&mut self, key: i16, now: Instant) {
        self.row = row_of(key).and_then(|row| u16::try_from(row).ok());
        self.begun_us = self.since(now);
        self.responded_us = self.begun_us;
    }

    /// Notes that a Produce has reached a stage. With several batches, the one that is written last counts.
    pub(super) fn reach(&mut self, stage: ProduceStage, now: Instant) {
        match stage {
            ProduceStage::Appended => self.appended_us = self.since(now),
            ProduceStage::Written => self.written_us = self.since(now),
        }
    }

    /// Notes that the response is ready.
    pub(super) fn mark_responded(&mut self, now: Instant) {
        self.responded_us = self.since(now);
    }

    /// Kafka's name of the API; empty if it is not supported.
    pub(super) fn api(&self) -> &'static str {
        self.row.map_or("", |row| SERVED[usize::from(row)].name)
    }

    /// Microseconds in each of the [`PARTS`], for a response that is sent `now`.
    pub(super) fn parts_us(&self, now: Instant) -> [u32; PARTS.len()] {
        // A stage that the request has not passed takes no time.
        let written_us = self.written_us.min(self.responded_us);
        let appended_us = self.appended_us.min(written_us);
        [
            self.begun_us,
            appended_us.saturating_sub(self.begun_us),
            written_us - appended_us,
            self.responded_us - written_us,
            self.since(now).saturating_sub(self.responded_us),
        ]
    }

    fn since(&self, now: Instant) -> u32 {
        let since = now.duration_since(self.received);
        u32::try_from(since.as_micros()).unwrap_or(u32::MAX)
    }
}

impl Default for Meters {
    fn default() -> Meters {
        Meters {
            apis: std::array::from_fn(|_| Meter {
                within: std::array::from_fn(|_| AtomicU64::new(0)),
                parts_us: Default::default(),
            }),
            errors: Mutex::default(),
            received_bytes: AtomicU64::new(0),
            out_of_range: Notify::new(),
            sent_bytes: AtomicU64::new(0),
        }
    }
}

impl Meters {
    /// Records the latency of a request whose response is being sent.
    pub(super) fn record_sent(&self, timing: &RequestTiming, now: Instant) {
        let Some(row) = timing.row else { return };
        let meter = &self.apis[usize::from(row)];
        let took_us = timing.since(now);
        let bound = BOUNDS_US.partition_point(|bound| *bound < u64::from(took_us));
        let add = |meter: &AtomicU64, us: u32| meter.fetch_add(u64::from(us), Ordering::Relaxed);
        add(&meter.within[bound], 1);
        for (part, us) in meter.parts_us.iter().zip(timing.parts_us(now)) {
            add(part, us);
        }
    }

    /// Counts the errors in a response.
    pub(super) fn note_errors(&self, timing: &RequestTiming, response: &Response) {
        let Some(row) = timing.row else { return };
        let mut found: BTreeMap<(usize, ErrorCode), u64> = BTreeMap::new();
        response.errors(&mut |code| *found.entry((usize::from(row), code)).or_default() += 1);
        if !found.is_empty() {
            let mut errors = lock(&self.errors);
            for (key, count) in found {
                *errors.entry(key).or_default() += count;
                if key.1 == ErrorCode::OFFSET_OUT_OF_RANGE {
                    self.out_of_range.notify_one();
                }
            }
        }
    }

    pub(super) fn received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Bytes of received requests, and of sent responses.
    pub(super) fn bytes(&self) -> (u64, u64) {
        let get = |meter: &AtomicU64| meter.load(Ordering::Relaxed);
        (get(&self.received_bytes), get(&self.sent_bytes))
    }

    /// The latencies of completed requests, by API; only APIs with such requests.
    pub(super) fn latencies(&self) -> Vec<RequestLatencies> {
        let get = |meter: &AtomicU64| meter.load(Ordering::Relaxed);
        let completed = SERVED
            .iter()
            .zip(&self.apis)
            .map(|(row, meter)| RequestLatencies {
                api: row.name,
                within: meter.within.each_ref().map(get),
                parts_us: meter.parts_us.each_ref().map(get),
            });
        completed
            .filter(|completed| completed.within.iter().any(|count| *count > 0))
            .collect()
    }

    /// Errors in responses so far.
    pub(super) fn errors(&self) -> Vec<ErrorCount> {
        let errors = lock(&self.errors);
        let errors = errors.iter().map(|((row, code), count)| ErrorCount {
            api: SERVED[*row].name,
            error: code.name(),
            count: *count,
        });
        errors.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use klamm_protocol::messages::heartbeat::HeartbeatResponse;

    use super::*;

    #[test]
    fn a_request_counts_once_with_the_time_of_each_part_of_its_way() {
        let meters = Meters::default();
        let received = Instant::now();
        let after = |ms| received + Duration::from_millis(ms);
        let mut timing = RequestTiming::new(received);
        timing.begin(12, after(1));
        timing.mark_responded(after(21));
        let response = Response::from(HeartbeatResponse {
            error_code: ErrorCode::REBALANCE_IN_PROGRESS,
            ..HeartbeatResponse::default()
        });
        meters.note_errors(&timing, &response);
        meters.record_sent(&timing, after(321));
        let completed = meters.latencies();
        assert_eq!(completed.len(), 1, "others were not asked");
        let heartbeat = &completed[0];
        assert_eq!(heartbeat.api, "Heartbeat");
        assert_eq!(heartbeat.parts_us, [1_000, 20_000, 0, 0, 300_000]);
        assert_eq!(heartbeat.within[10], 1, "321 ms lie between 250 and 500 ms");
        assert_eq!(heartbeat.within.iter().sum::<u64>(), 1);
        let errors = meters.errors();
        assert_eq!(errors.len(), 1);
        assert_eq!((errors[0].error, errors[0].count), ("REBALANCE_IN_PROGRESS", 1));
    }

    #[test]
    fn the_parts_of_a_produce_add_up_whatever_stages_it_passes() {
        let received = Instant::now();
        let after = |us| received + Duration::from_micros(us);
        let parts = |stages: &[(ProduceStage, u64)]| {
            let mut timing = RequestTiming::new(received);
            timing.begin(0, after(1));
            for (stage, us) in stages {
                timing.reach(*stage, after(*us));
            }
            timing.mark_responded(after(10));
            timing.parts_us(after(15))
        };
        let (appended, written) = (ProduceStage::Appended, ProduceStage::Written);
        assert_eq!(
            parts(&[(appended, 3), (written, 4), (written, 6)]),
            [1, 2, 3, 4, 5]
        );
        assert_eq!(parts(&[(appended, 3)]), [1, 2, 7, 0, 5], "there is no follower");
        assert_eq!(parts(&[(written, 3), (appended, 4)]), [1, 2, 0, 7, 5]);
        assert_eq!(parts(&[(appended, 11), (written, 12)]), [1, 9, 0, 0, 5]);
    }

    #[test]
    fn what_is_not_served_is_no_request() {
        let meters = Meters::default();
        let now = Instant::now();
        let mut timing = RequestTiming::new(now);
        timing.begin(9999, now);
        meters.record_sent(&timing, now);
        assert!(meters.latencies().is_empty());
    }
}
