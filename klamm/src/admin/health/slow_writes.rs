//! Notices that producers wait for a disk that is busy with syncs. Such a disk does not hang, and keeps up with its background syncs.

use std::collections::VecDeque;
use std::path::PathBuf;

use klamm_broker::server::{BrokerMetrics, PARTS};
use klamm_monitoring::health::{Findings, Problem};

/// The figures are compared with the latest sample that is at least this old.
const WINDOW_MS: i64 = 10_000;

/// Fewer requests than these may all have waited for one slow sync.
const REQUESTS_MIN: u64 = 10;

/// The least time between two samples.
const SAMPLE_MS: i64 = 1_000;

/// A disk is busy if its syncs take more than this part of the time. The background syncs alone take at most a quarter.
const BUSY_PARTS: u64 = 3;

/// The long waits of producers, and the disks that were busy meanwhile.
pub(crate) struct SlowWrites {
    mean_wait_ms: u64,
    dirs: Vec<PathBuf>,
}

/// Counters since the start.
#[derive(Default)]
struct WriteSample {
    at_ms: i64,
    requests: u64,
    /// The time that these requests have waited for their commit.
    wait_us: u64,
    /// In the order of [`BrokerMetrics::disks`].
    sync_us: Vec<u64>,
}

impl WriteSample {
    fn of(figures: &BrokerMetrics) -> WriteSample {
        let produce = figures.latencies.iter().find(|one| one.api == "Produce");
        let parts = produce
            .into_iter()
            .flat_map(|one| PARTS.into_iter().zip(one.parts_us));
        WriteSample {
            at_ms: figures.now_ms,
            requests: produce.map_or(0, |one| one.within.iter().sum()),
            wait_us: parts
                .filter(|(part, _)| matches!(*part, "disk" | "replicas"))
                .map(|(_, us)| us)
                .sum(),
            sync_us: figures.disks.iter().map(|disk| disk.syncs.1).collect(),
        }
    }
}

/// The recent samples, oldest first.
pub(crate) struct WriteWatch(VecDeque<WriteSample>);

impl WriteWatch {
    pub(crate) fn new(started_ms: i64) -> WriteWatch {
        let first = WriteSample {
            at_ms: started_ms,
            ..WriteSample::default()
        };
        WriteWatch([first].into())
    }

    /// Takes a sample, and says whether writes have been slow of late.
    pub(crate) fn observe(&mut self, figures: &BrokerMetrics) -> Option<SlowWrites> {
        let now = WriteSample::of(figures);
        while self
            .0
            .get(1)
            .is_some_and(|next| now.at_ms - next.at_ms >= WINDOW_MS)
        {
            self.0.pop_front();
        }
        let before = &self.0[0];
        let window_us = now.at_ms.abs_diff(before.at_ms) * 1_000;
        let requests = now.requests.saturating_sub(before.requests);
        let mean_wait_ms = now.wait_us.saturating_sub(before.wait_us) / requests.max(1) / 1_000;
        let is_lasting = requests >= REQUESTS_MIN && now.at_ms - before.at_ms >= WINDOW_MS;
        let is_busy = |at: usize| {
            now.sync_us[at].saturating_sub(before.sync_us.get(at).copied().unwrap_or(0)) * BUSY_PARTS
                > window_us
        };
        let busy = figures.disks.iter().enumerate().filter(|(at, _)| is_busy(*at));
        let dirs = Vec::from_iter(busy.filter_map(|(_, disk)| disk.path.clone()));
        if self
            .0
            .back()
            .is_none_or(|last| now.at_ms - last.at_ms >= SAMPLE_MS)
        {
            self.0.push_back(now);
        }
        (is_lasting && mean_wait_ms > Problem::DiskSaturated.limit_ms().unsigned_abs())
            .then_some(SlowWrites { mean_wait_ms, dirs })
    }
}

pub(crate) fn report_problems(slow: Option<&SlowWrites>, found: &mut Findings) {
    let Some(SlowWrites { mean_wait_ms, dirs }) = slow else {
        return;
    };
    for dir in dirs {
        let dir = dir.display();
        let what = format!(
            "The disk of {dir} is busy with syncs, and producers with acks=all wait {mean_wait_ms} ms on average."
        );
        found.add_about(Problem::DiskSaturated, dir, what);
    }
}

#[cfg(test)]
mod tests {
    use klamm_broker::server::{DiskMetrics, RequestLatencies};

    use super::*;

    #[test]
    fn long_waits_count_only_beside_a_busy_disk_and_end_with_it() {
        let mut watch = WriteWatch::new(0);
        // The totals of seconds, requests, seconds of waiting and seconds of syncs.
        let looks = [
            ((20, 100, 1, 19), 0),
            ((40, 200, 301, 20), 0),
            ((60, 300, 601, 39), 1),
            ((80, 400, 602, 40), 0),
        ];
        for ((seconds, requests, wait_s, sync_s), expected) in looks {
            let produce = RequestLatencies {
                api: "Produce",
                within: std::array::from_fn(|bucket| if bucket == 0 { requests } else { 0 }),
                parts_us: [0, 0, 0, wait_s * 1_000_000, 0],
            };
            let disk = DiskMetrics {
                path: Some("/data".into()),
                queued_bytes: 0,
                writes: (0, 0),
                syncs: (0, sync_s * 1_000_000),
            };
            let figures = BrokerMetrics {
                now_ms: seconds * 1_000,
                latencies: vec![produce],
                disks: vec![disk],
                ..BrokerMetrics::default()
            };
            let mut found = Findings::default();
            report_problems(watch.observe(&figures).as_ref(), &mut found);
            assert_eq!(found.0.len(), expected, "after {seconds} s");
        }
    }
}
