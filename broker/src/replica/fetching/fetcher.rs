//! The state of one fetch session with one leader: which partitions it has, which of them pause, and which Fetches are
//! in flight. It knows no logs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_storage::LogKey;
use klamm_storage::bug::PlantedBug;

use super::catch_up::CatchUp;
use super::link::LinkEstimate;
use super::pipeline::Pipeline;
use super::turns::ThrottleTurns;
use crate::base::deadlines::{Deadlines, earliest};
use crate::base::limits::IN_FLIGHT_MAX;

/// How long a fetch waits for records to be written. After that, it leaves out the partitions that are not done.
pub(super) const WRITING_MS: u64 = 200;
/// The same if they are synced too. The records of other partitions would wait for that sync, and then for their own.
const SYNCING_MS: u64 = 40;
/// The pause for a partition after an error.
pub(super) const BACKOFF_MS: u64 = 100;
/// Most Fetches of a pipeline in flight, urgent ones included. The connection needs slots for probes too.
pub(super) const PIPELINED_MAX: usize = IN_FLIGHT_MAX - 8;
/// How long a pipeline waits for a Fetch that can carry the acknowledgement of a partition without new records.
const NAMED_WAIT_MS: u64 = 1_000;

/// The partitions that are fetched from one leader.
#[derive(Default)]
pub(super) struct ReplicaFetcher {
    /// The id of the fetch session, and the epoch of its next request. With epoch 0, that is a full one, and ends the
    /// session with this id.
    pub session: i32,
    pub epoch: i32,
    /// Whether the leader has refused the latest session.
    pub lacks_session: bool,
    /// The offset at which each partition's next response begins; `None` if the session does not have the partition.
    pub fetch_offsets: BTreeMap<LogKey, Option<i64>>,
    /// Partitions that the next request has to name.
    pub stale: BTreeSet<LogKey>,
    /// Partitions to remove from the session.
    pub forgotten_partitions: BTreeSet<LogKey>,
    /// Partitions with records that are not written yet, and how long to wait for them.
    pub writing: BTreeSet<LogKey>,
    writing_by_ms: u64,
    /// Until then, a DeleteRecords at the leader may wait for a log start that is being synced here.
    pub deleting_until_ms: u64,
    /// Partitions that pause after an error, and until when. When a leader hands over, all of them pause at once.
    pub delayed: BTreeSet<(LogKey, u64)>,
    /// The same pauses, ordered by their end time.
    delays: Deadlines<(LogKey, u64)>,
    /// Whether the connection to the leader broke and the leader has not responded since. Only valid while there are
    /// partitions to fetch from it: otherwise no request would notice that the leader is back.
    pub is_lost: bool,
    /// The requests without a reply, the oldest first. Without a pipeline, only those that are ignored share it.
    pub in_flight: VecDeque<SentFetch>,
    /// Whether obsolete Fetches may wait at the leader. An urgent one has to end their waits.
    pub has_obsolete: bool,
    /// Whether the leader has had no news for a while.
    pub is_idle: bool,
    /// Whether a single Fetch with a long wait is in flight, and no urgent one has followed it.
    pub is_waiting_long: bool,
    /// When the latest request was sent, and when the latest response arrived.
    pub sent_ms: u64,
    pub received_ms: u64,
    /// No request is sent before this time.
    pub retry_ms: u64,
    /// Set while the session keeps several Fetches in flight.
    pub pipeline: Option<Box<Pipeline>>,
    pub link: LinkEstimate,
    pub turns: ThrottleTurns,
    pub catch_up: CatchUp,
}

/// A Fetch in flight.
pub(super) struct SentFetch {
    pub purpose: FetchPurpose,
    pub sent_ms: u64,
    /// Its `max_wait_ms`.
    pub wait_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FetchPurpose {
    /// It begins a session, and names all partitions.
    Full,
    /// It continues the session.
    Incremental,
    /// It has no session and no partitions, and measures the round trip.
    Probe,
    /// Its response does not matter: its session was dropped, or it only has to reach the leader.
    Ignored,
}

impl ReplicaFetcher {
    pub(crate) fn forget(&mut self, key: LogKey) {
        self.leave_session(key);
        self.fetch_offsets.remove(&key);
        self.writing.remove(&key);
        self.turns.forget(key);
        self.catch_up.forget(key);
        for (_, until_ms) in self.delayed.extract_if((key, 0)..=(key, u64::MAX), |_| true) {
            self.delays.remove(until_ms, (key, until_ms));
        }
    }

    /// Removes a partition from the session. Responses that still have it are ignored.
    #[cold]
    pub(crate) fn leave_session(&mut self, key: LogKey) {
        if self.fetch_offsets.get_mut(&key).and_then(Option::take).is_some() {
            self.forgotten_partitions.insert(key);
        }
        self.stale.remove(&key);
        self.turns.leave(key);
    }

    /// In a pipeline: the offset at which the next response continues a partition. `None` if responses for it do not
    /// count now.
    pub(crate) fn continues_at(&self, key: LogKey) -> Option<i64> {
        let pipeline = self.pipeline.as_ref()?;
        let offset = self.fetch_offsets.get(&key).copied().flatten();
        offset.filter(|_| !pipeline.is_restarting(key))
    }

    /// Whether the session has no partitions.
    pub(crate) fn is_empty(&self) -> bool {
        self.fetch_offsets.values().all(Option::is_none)
    }

    /// Whether it sends nothing before a response has arrived.
    pub(crate) fn is_waiting(&self) -> bool {
        self.pipeline.is_none() && !self.in_flight.is_empty() && !self.must_interrupt()
    }

    #[inline]
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        if self.must_interrupt() {
            return Some(0);
        }
        if let Some(pipeline) = &self.pipeline {
            let stalled_ms = pipeline.stalled_since_ms().map(|since_ms| since_ms + WRITING_MS);
            return earliest([stalled_ms, self.delays.first_ms(), self.next_pipelined_ms()]);
        }
        if !self.in_flight.is_empty() || self.fetch_offsets.is_empty() {
            return None;
        }
        let by_ms = match self.writing.is_empty() {
            true => self.retry_ms,
            false => self.writing_by_ms.max(self.retry_ms),
        };
        Some(by_ms.min(self.next_delay_end_ms()))
    }

    /// When the pipeline sends its next Fetch; `None` if it needs none, or has to wait for a response.
    pub(crate) fn next_pipelined_ms(&self) -> Option<u64> {
        let pipeline = self.pipeline.as_ref()?;
        if self.epoch == 0 || self.in_flight.len() >= PIPELINED_MAX {
            return None;
        }
        let has_news = !self.stale.is_empty() || !self.forgotten_partitions.is_empty();
        match has_news || pipeline.needs_fetch(self.link.depth()) {
            true => Some(self.sent_ms + self.link.gap_ms()),
            false => (!pipeline.named.is_empty()).then_some(self.sent_ms + NAMED_WAIT_MS),
        }
    }

    /// When the next pause of a partition ends.
    pub(crate) fn next_delay_end_ms(&self) -> u64 {
        self.delays.first_ms().unwrap_or(u64::MAX)
    }

    /// Drops the session. The next request is a full one, which is sent once no other is in flight.
    #[cold]
    pub(crate) fn reset_session(&mut self, at_ms: u64) {
        (self.epoch, self.retry_ms) = (0, at_ms);
        self.is_idle = false;
        self.has_obsolete |= self.pipeline.take().is_some() && !self.in_flight.is_empty();
        for sent in self
            .in_flight
            .iter_mut()
            .filter(|sent| sent.purpose != FetchPurpose::Probe)
        {
            sent.purpose = FetchPurpose::Ignored;
        }
        self.forgotten_partitions.clear();
        self.fetch_offsets
            .values_mut()
            .for_each(|requested| *requested = None);
        let keys = self.fetch_offsets.keys().copied();
        self.stale = keys.filter(|key| !self.turns.is_waiting(*key)).collect();
        for key in &self.writing {
            self.stale.remove(key);
        }
        for (key, _) in &self.delayed {
            self.stale.remove(key);
        }
    }

    /// Drops the session after the connection has failed, and with it all Fetches in flight.
    pub(crate) fn on_lost(&mut self, at_ms: u64) {
        self.reset_session(at_ms);
        (self.is_lost, self.session) = (true, 0);
        self.turns.on_leader_lost();
    }

    /// Waits until the partition's records are written. A pipeline goes on without the partition meanwhile.
    #[inline]
    pub(crate) fn write(&mut self, key: LogKey, now_ms: u64) {
        if self.pipeline.is_some() {
            self.leave_session(key);
        } else if PlantedBug::EarlyFetch.is_on() {
            self.stale.insert(key);
            return;
        }
        if self.writing.is_empty() {
            self.writing_by_ms = now_ms + WRITING_MS;
        }
        self.turns.leave(key);
        self.writing.insert(key);
    }

    /// Shortens the wait that [`write`](Self::write) began, if the records are also synced. Otherwise a slow sync would
    /// delay the next Fetch of all other partitions.
    pub(crate) fn expect_sync(&mut self, now_ms: u64) {
        self.writing_by_ms = self.writing_by_ms.min(now_ms + SYNCING_MS);
    }

    /// Whether the fetcher is about to stop waiting for a write.
    pub(crate) fn is_write_overdue(&self, now_ms: u64) -> bool {
        match &self.pipeline {
            Some(pipeline) => {
                (pipeline.stalled_since_ms()).is_some_and(|since_ms| now_ms >= since_ms + WRITING_MS)
            }
            None => !self.writing.is_empty() && self.in_flight.is_empty() && now_ms >= self.writing_by_ms,
        }
    }

    /// Waits for the writes as if they had just begun.
    pub(crate) fn keep_waiting(&mut self, now_ms: u64) {
        match &mut self.pipeline {
            Some(pipeline) => pipeline.keep_waiting(now_ms),
            None => self.writing_by_ms = now_ms + WRITING_MS,
        }
    }

    /// Pauses a partition.
    #[cold]
    pub(crate) fn delay(&mut self, key: LogKey, until_ms: u64) {
        if self.fetch_offsets.contains_key(&key) {
            self.leave_session(key);
            self.delayed.insert((key, until_ms));
            self.delays.insert(until_ms, (key, until_ms));
        }
    }

    pub(crate) fn end_delays(&mut self, now_ms: u64) {
        while let Some((key, until_ms)) = self.delays.pop_due(now_ms) {
            self.delayed.remove(&(key, until_ms));
            self.stale.insert(key);
        }
    }

    /// Without a pipeline: whether a request can be sent now.
    pub(crate) fn is_ready(&mut self, now_ms: u64) -> bool {
        if !self.in_flight.is_empty() || self.fetch_offsets.is_empty() || now_ms < self.retry_ms {
            return false;
        }
        if !self.writing.is_empty() {
            if now_ms < self.writing_by_ms {
                return false;
            }
            for key in &self.writing {
                if let Some(requested) = self.fetch_offsets.get_mut(key)
                    && requested.take().is_some()
                {
                    self.forgotten_partitions.insert(*key);
                }
            }
        }
        true
    }
}
