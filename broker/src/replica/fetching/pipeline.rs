//! The follower's end of a pipeline (`connection/pipeline`): which responses continue its logs, which of them are not
//! written yet, and how much of the window it can give back.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_storage::LogKey;

/// The state of one fetch session with several Fetches in flight.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    /// The numbers of Fetches that were sent, and of their responses.
    sent: u64,
    received: u64,
    /// The number of Fetches up to the latest urgent one. The leader keeps none of them.
    urgent: u64,
    /// Partitions that the leader is to send again, each with the number of Fetches before the one that says so.
    /// Responses to those still continue what was sent before.
    restarts: BTreeMap<LogKey, u64>,
    /// Partitions that a response has named without records. The next Fetch acknowledges them.
    pub named: BTreeSet<LogKey>,
    unwritten: VecDeque<UnwrittenResponse>,
    /// When the latest write was found to be done.
    progress_ms: u64,
    /// The bytes that the leader was granted, less those that are written. Negative after a batch that is larger.
    granted_bytes: i64,
    /// Whether bytes were freed since the latest Fetch. The leader may be waiting for them.
    has_freed: bool,
}

#[derive(Debug)]
struct UnwrittenResponse {
    /// The ends of its records, by partition. The first `written` of them are on the disk.
    ends: Vec<(LogKey, i64)>,
    written: usize,
    bytes: i64,
    received_ms: u64,
}

impl Pipeline {
    /// The Fetches that the leader can still fill, and those that will be replaced once their records are written.
    pub(crate) fn depth(&self) -> u64 {
        self.sent - self.received.max(self.urgent) + self.unwritten.len() as u64
    }

    /// Whether a Fetch is needed to replace an earlier one, or to open the window.
    pub(crate) fn needs_fetch(&self, depth: u64) -> bool {
        self.has_freed || self.depth() < depth
    }

    /// Notes that the next Fetch makes the leader send a partition again.
    pub(crate) fn restart(&mut self, key: LogKey) {
        self.restarts.insert(key, self.sent);
    }

    pub(crate) fn is_restarting(&self, key: LogKey) -> bool {
        self.restarts.contains_key(&key)
    }

    /// Counts a Fetch, and returns the bytes that it adds to the leader's window.
    pub(crate) fn on_fetch(&mut self, window_bytes: usize, is_urgent: bool) -> i32 {
        self.sent += 1;
        if is_urgent {
            self.on_urgent();
        }
        let missing = i64::try_from(window_bytes)
            .unwrap_or(i64::MAX)
            .saturating_sub(self.granted_bytes);
        let grant = i32::try_from(missing.max(0)).unwrap_or(i32::MAX);
        self.granted_bytes += i64::from(grant);
        self.has_freed = false;
        grant
    }

    /// Notes that the leader keeps none of the Fetches so far.
    pub(crate) fn on_urgent(&mut self) {
        self.urgent = self.sent;
    }

    /// Counts a response, before its partitions are taken.
    pub(crate) fn on_response(&mut self) {
        self.restarts.retain(|_, earlier| *earlier > self.received);
        self.received += 1;
        assert!(self.received <= self.sent, "every response has a Fetch");
    }

    /// Keeps a response's `bytes` out of the window until the logs have reached `ends`.
    pub(crate) fn await_writes(&mut self, ends: Vec<(LogKey, i64)>, bytes: usize, now_ms: u64) {
        self.unwritten.push_back(UnwrittenResponse {
            ends,
            written: 0,
            bytes: i64::try_from(bytes).unwrap_or(i64::MAX),
            received_ms: now_ms,
        });
    }

    /// Since when the oldest response has waited for a write, without any other one finishing.
    pub(crate) fn stalled_since_ms(&self) -> Option<u64> {
        Some(self.unwritten.front()?.received_ms.max(self.progress_ms))
    }

    /// Restarts the wait for the oldest response.
    pub(crate) fn keep_waiting(&mut self, now_ms: u64) {
        self.progress_ms = now_ms;
    }

    /// Frees the oldest response and returns the ends of its records, if all are written or the disk has stalled for
    /// `patience_ms`.
    pub(crate) fn pop_written(
        &mut self,
        is_written: impl Fn(LogKey, i64) -> bool,
        (now_ms, patience_ms): (u64, u64),
    ) -> Option<Vec<(LogKey, i64)>> {
        let is_overdue = now_ms >= self.stalled_since_ms()? + patience_ms;
        let oldest = self.unwritten.front_mut()?;
        let pending = oldest.ends[oldest.written..].iter();
        let done = pending.take_while(|(key, end)| is_written(*key, *end)).count();
        oldest.written += done;
        if oldest.written < oldest.ends.len() && !is_overdue {
            return None;
        }
        if oldest.written == oldest.ends.len() {
            self.progress_ms = now_ms;
        }
        let oldest = self.unwritten.pop_front()?;
        self.granted_bytes -= oldest.bytes;
        self.has_freed = true;
        Some(oldest.ends)
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::Uuid;
    use klamm_protocol::ids::TopicId;

    use super::*;

    const KEY: LogKey = LogKey {
        topic_id: TopicId(Uuid([7; 16])),
        partition: 0,
    };

    #[test]
    fn the_window_opens_by_what_is_written_also_after_a_batch_that_is_larger() {
        let mut pipeline = Pipeline::default();
        assert_eq!([0; 3].map(|_| pipeline.on_fetch(100, false)), [100, 0, 0]);
        for (end, bytes) in [(1, 30), (2, 500)] {
            pipeline.on_response();
            pipeline.await_writes(vec![(KEY, end)], bytes, 0);
        }
        assert!(!pipeline.needs_fetch(3));
        for (written, grant) in [(1, 30), (2, 500)] {
            assert!(pipeline.pop_written(|_, end| end <= written, (1, 200)).is_some());
            assert!(pipeline.pop_written(|_, end| end <= written, (1, 200)).is_none());
            assert!(pipeline.needs_fetch(3));
            assert_eq!(pipeline.on_fetch(100, false), grant);
        }
    }

    #[test]
    fn a_restart_holds_from_the_response_to_its_own_fetch_on() {
        let mut pipeline = Pipeline::default();
        pipeline.on_fetch(100, false);
        pipeline.on_fetch(100, false);
        pipeline.restart(KEY);
        pipeline.on_fetch(100, true);
        assert_eq!(pipeline.depth(), 0, "the leader keeps none of them");
        let is_restarting = [0; 3].map(|_| {
            pipeline.on_response();
            pipeline.is_restarting(KEY)
        });
        assert_eq!(is_restarting, [true, true, false]);
    }

    #[test]
    fn a_response_is_given_up_only_when_no_write_finishes() {
        let mut pipeline = Pipeline::default();
        pipeline.await_writes(vec![(KEY, 1)], 1, 0);
        pipeline.await_writes(vec![(KEY, 2)], 1, 0);
        let mut pops_at = |now_ms| pipeline.pop_written(|_, end| end == 1, (now_ms, 200)).is_some();
        assert_eq!([150, 300, 350].map(&mut pops_at), [true, false, true]);
    }
}
