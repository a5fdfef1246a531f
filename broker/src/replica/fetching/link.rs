//! What a fetcher has measured of the link to its leader, and what follows from that: how many Fetches it keeps in
//! flight, and how many bytes.

use crate::replica::leader_acks::IN_USE_MS;

/// Most Fetches that wait at the leader. With this many, a record waits a sixteenth of a round trip for one.
const DEPTH_MAX: u64 = 16;
/// How long the leader's wish for a pipeline lasts. It repeats the wish for as long after a batch, so a shorter time would
/// only make the pipeline end and begin again.
const WANTED_MS: u64 = IN_USE_MS;
/// The longest pause between two Fetches of a pipeline that have something to acknowledge.
const GAP_MS_MAX: u64 = 10;

/// A link counts as slower than it did after this many slow probes in a row. Half as many are enough if they took
/// [`DISTANT_MS`], which a busy machine hardly explains.
const PROBES: u64 = 8;
const DISTANT_MS: u64 = 8;
/// The pause between such probes, once the link has been measured.
const RETRY_MS: u64 = 2_000;
/// The time until a round trip is checked again. It doubles with each check.
const CHECK_MS_MIN: u64 = 1_000;
const CHECK_MS_MAX: u64 = 32_000;

const FIRST_WINDOW_BYTES: usize = 1 << 20;
const WINDOW_BYTES_MIN: usize = 256 << 10;
/// The window shrinks if a response travels for longer than this. All partitions of the fetcher wait behind a response,
/// also those that are in sync.
const SLOW_RESPONSE_MS: u64 = 1_000;

/// The round trip of a link, and the bytes that it carries promptly.
#[derive(Debug)]
pub(super) struct LinkEstimate {
    /// The shortest recent time from a request to its response. 0 for a link that is too fast for a pipeline.
    round_trip_ms: u64,
    /// The probes since that was last confirmed, and the fastest of them.
    slow_probes: u64,
    slow_ms: u64,
    /// When the next probe is due, and the time between checks; 0 until the link has been measured.
    probe_ms: u64,
    check_ms: u64,
    window_bytes: usize,
    /// Set while the leader asks for a pipeline.
    wanted_until_ms: Option<u64>,
}

impl Default for LinkEstimate {
    fn default() -> LinkEstimate {
        LinkEstimate {
            round_trip_ms: 0,
            slow_probes: 0,
            slow_ms: u64::MAX,
            probe_ms: 0,
            check_ms: 0,
            window_bytes: FIRST_WINDOW_BYTES,
            wanted_until_ms: None,
        }
    }
}

impl LinkEstimate {
    /// How many Fetches to keep in flight: one more for each millisecond of the round trip.
    pub(crate) fn depth(&self) -> u64 {
        match self.is_pipeline_wanted() {
            true => DEPTH_MAX,
            false => (self.round_trip_ms + 1).min(DEPTH_MAX),
        }
    }

    pub(crate) fn is_pipeline_wanted(&self) -> bool {
        self.wanted_until_ms.is_some()
    }

    /// Notes whether a response has asked for a pipeline.
    pub(crate) fn on_wish(&mut self, wants_pipeline: bool, now_ms: u64) {
        self.wanted_until_ms = match wants_pipeline {
            true => Some(now_ms + WANTED_MS),
            false => self.wanted_until_ms.filter(|until_ms| now_ms < *until_ms),
        };
    }

    /// The least time between two Fetches of a pipeline. Without it, a burst of records would use up all at once, and
    /// they would travel as a bunch from then on.
    pub(crate) fn gap_ms(&self) -> u64 {
        (self.round_trip_ms / DEPTH_MAX).min(GAP_MS_MAX)
    }

    /// Most bytes of records that may be on their way or unwritten.
    pub(crate) fn window_bytes(&self, most: usize) -> usize {
        self.window_bytes.min(most)
    }

    pub(crate) fn is_probe_due(&self, now_ms: u64) -> bool {
        now_ms >= self.probe_ms
    }

    /// No further probe is due until this one returns, or would have timed out.
    pub(crate) fn on_probe_sent(&mut self, timeout_at_ms: u64) {
        self.probe_ms = timeout_at_ms;
    }

    /// A probe got no response. The next connection sends another one.
    pub(crate) fn on_probe_lost(&mut self) {
        self.probe_ms = 0;
    }

    /// Takes the time of a Fetch that had no reason to wait, and carried no records.
    pub(crate) fn on_probe(&mut self, took_ms: u64, now_ms: u64) {
        if took_ms <= 2 * self.round_trip_ms {
            self.check_ms *= 2;
            return self.confirm(took_ms.min(self.round_trip_ms), now_ms);
        }
        self.slow_probes += 1;
        self.slow_ms = self.slow_ms.min(took_ms);
        if self.slow_probes
            >= if self.slow_ms < DISTANT_MS {
                PROBES
            } else {
                PROBES / 2
            }
        {
            self.check_ms = 0;
            return self.confirm(self.slow_ms, now_ms);
        }
        self.probe_ms = now_ms + RETRY_MS.min(self.check_ms);
    }

    /// Takes the time of any other Fetch. It may have waited for records, so it can only lower the round trip.
    pub(crate) fn on_fetch(&mut self, took_ms: u64, now_ms: u64) {
        if took_ms <= self.round_trip_ms {
            self.confirm(took_ms, now_ms);
        }
    }

    fn confirm(&mut self, round_trip_ms: u64, now_ms: u64) {
        // Load only makes a link look slower, so a fast one needs no early check.
        let least_ms = if round_trip_ms == 0 {
            CHECK_MS_MAX
        } else {
            CHECK_MS_MIN
        };
        self.check_ms = self.check_ms.clamp(least_ms, CHECK_MS_MAX);
        (self.round_trip_ms, self.probe_ms) = (round_trip_ms, now_ms + self.check_ms);
        (self.slow_probes, self.slow_ms) = (0, u64::MAX);
    }

    /// Adapts the window to a response with `bytes` of records. It has taken at least `travel_ms`, not counting its wait
    /// at the leader.
    pub(crate) fn on_records(&mut self, bytes: usize, travel_ms: u64, most: usize) {
        let window_bytes = self.window_bytes(most);
        if travel_ms < SLOW_RESPONSE_MS / 2 {
            self.window_bytes = window_bytes.saturating_add(bytes);
        } else if travel_ms > SLOW_RESPONSE_MS && bytes >= WINDOW_BYTES_MIN / 2 {
            self.window_bytes = (window_bytes / 2).max(WINDOW_BYTES_MIN);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers probes as they become due, until `end_ms`. Returns their number.
    fn probe(link: &mut LinkEstimate, took_ms: u64, (mut now_ms, end_ms): (u64, u64)) -> usize {
        let mut count = 0;
        while now_ms < end_ms {
            if link.is_probe_due(now_ms) {
                now_ms += took_ms;
                link.on_probe(took_ms, now_ms);
                count += 1;
            }
            now_ms += 1;
        }
        count
    }

    #[test]
    fn the_depth_follows_the_round_trip() {
        for (round_trip_ms, probes, depth, gap_ms) in [(0, 1, 1, 0), (2, 8, 3, 0), (40, 4, 16, 2)] {
            let mut link = LinkEstimate::default();
            assert_eq!(probe(&mut link, round_trip_ms, (0, 500)), probes);
            assert_eq!((link.depth(), link.gap_ms()), (depth, gap_ms));
            link.on_fetch(540, 600);
            assert_eq!(link.depth(), depth, "a wait for records says nothing");
            link.on_fetch(0, 600);
            assert_eq!(link.depth(), 1);
        }
    }

    #[test]
    fn a_fast_link_has_a_pipeline_for_ten_minutes_after_the_leader_has_asked() {
        let mut link = LinkEstimate::default();
        let depths =
            [(false, 0), (true, 1_000), (false, 600_999), (false, 601_000)].map(|(wants, now_ms)| {
                link.on_wish(wants, now_ms);
                link.depth()
            });
        assert_eq!(depths, [1, 16, 16, 1]);
    }

    #[test]
    fn a_fast_link_counts_as_slow_only_after_many_seconds_without_a_fast_response() {
        let mut link = LinkEstimate::default();
        link.on_probe(0, 0);
        probe(&mut link, 3, (0, 40_000));
        link.on_fetch(0, 40_000);
        probe(&mut link, 3, (40_000, 80_000));
        assert_eq!(link.depth(), 1);
        probe(&mut link, 3, (80_000, 90_000));
        assert_eq!(link.depth(), 4);
    }

    #[test]
    fn the_window_settles_where_a_response_travels_for_about_a_second() {
        let most = 10 << 20;
        for (bytes_per_ms, range) in [
            (1 << 20, most..=most),
            (2_000, 1_000_000..=2_100_000),
            (10, 256 << 10..=256 << 10),
        ] {
            let mut link = LinkEstimate::default();
            for _ in 0..20 {
                let bytes = link.window_bytes(most);
                link.on_records(bytes, (bytes / bytes_per_ms) as u64, most);
            }
            assert!(range.contains(&link.window_bytes(most)), "{link:?}");
        }
    }
}
