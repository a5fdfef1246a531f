//! Scans: jobs that read the log for a window that holds records back, without delivering anything.
//!
//! A scan reads the labels of new records, or verifies after a compaction that the waiting records still exist. A window
//! has one scan at a time, and a group only a few, so that its batches do not keep the threads from other groups. A scan
//! that fails is not retried: the next request asks for it again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_protocol::Str;
use klamm_storage::{LogKey, LogRead};

use super::shared_log::{RecordRead, SharedLog};
use super::window_scan::{ScanGoal, ScanPhase};
use super::{OpenWindow, ShareKey, SharePartitionManager, ShareWindow, WindowState};
use crate::config::ShareRules;
use crate::context::Context;
use crate::job::Job;
use crate::job::labels::{LogScan, LogScanDone, ReadLabels, ScannedRecords, ShareJob, UnlabelledRange};
use crate::replica::Replicas;

/// Most scans of one group that run at the same time.
const GROUP_SCANS_MAX: usize = 4;

/// Most bytes that a scan reads, if its first batch is not larger.
const SCAN_BYTES: usize = 256 << 10;

/// The scans of all windows.
#[derive(Default)]
pub(super) struct ScanQueue {
    groups: BTreeMap<Str, GroupScans>,
    /// The groups that may be able to start a scan.
    ready: BTreeSet<Str>,
    running: BTreeMap<u64, ShareKey>,
}

#[derive(Default)]
struct GroupScans {
    running: usize,
    queued: VecDeque<LogKey>,
}

impl ScanQueue {
    /// Whether a queued scan may be able to start.
    pub(crate) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    fn push(&mut self, (log, group): &ShareKey) {
        let group = group.detached();
        self.groups
            .entry(group.clone())
            .or_default()
            .queued
            .push_back(*log);
        self.ready.insert(group);
    }

    /// Takes the next scan that may start. It counts as running, with this number, until [`ScanQueue::finish`].
    fn pop(&mut self, number: u64) -> Option<ShareKey> {
        loop {
            let group = self.ready.first()?;
            if let Some(scans) = self.groups.get_mut(group)
                && scans.running < GROUP_SCANS_MAX
                && let Some(log) = scans.queued.pop_front()
            {
                scans.running += 1;
                self.running.insert(number, (log, group.clone()));
                return Some((log, group.clone()));
            }
            self.ready.pop_first();
        }
    }

    /// Frees a running scan's slot for the next one of its group. Returns the key of its window.
    fn finish(&mut self, number: u64) -> Option<ShareKey> {
        let (log, group) = self.running.remove(&number)?;
        let scans = self.groups.get_mut(&group)?;
        scans.running -= 1;
        if !scans.queued.is_empty() {
            self.ready.insert(group.clone());
        } else if scans.running == 0 {
            self.groups.remove(&group);
        }
        Some((log, group))
    }
}

impl SharePartitionManager {
    /// The window that members use, or else the one that was loaded for a status.
    pub(super) fn window_or_preview(&mut self, key: &ShareKey) -> Option<&mut OpenWindow> {
        match self.windows.get_mut(key) {
            Some(WindowState::Open(open)) => Some(open),
            _ => self.previews.get_mut(key)?.open.as_deref_mut(),
        }
    }

    /// Queues a scan of a window or preview. If one is queued or running already, this only raises its goal.
    pub(super) fn request_scan(&mut self, key: &ShareKey, goal: ScanGoal) {
        let Some(open) = self.window_or_preview(key) else {
            return;
        };
        open.scan.goal = open.scan.goal.max(goal);
        if open.scan.phase == ScanPhase::Idle {
            open.scan.phase = ScanPhase::Queued;
            self.scans.push(key);
        }
    }

    /// Starts a job for each queued scan whose group has a free slot. A window with nothing to read ends its scans.
    pub(super) fn start_scans(&mut self, cx: &mut Context, replicas: &Replicas) {
        while let Some(key) = self.scans.pop(self.next_request) {
            let number = self.next_request;
            self.next_request += 1;
            let scan = self.next_scan(cx, replicas, &key, number);
            // A window that was dropped and loaded again may be in the queue twice.
            let open = self
                .window_or_preview(&key)
                .filter(|open| open.scan.phase == ScanPhase::Queued);
            match (open, scan) {
                (Some(open), Some(scan)) => {
                    open.scan.phase = ScanPhase::Running(number);
                    cx.job(Job::ReadLabels(ReadLabels(ShareJob::Scan(Box::new(scan)))));
                    continue;
                }
                (Some(open), None) => open.scan.end(cx.now.elapsed_ms),
                (None, _) => {}
            }
            self.scans.finish(number);
        }
    }

    /// The records whose labels a window or a preview needs next, if it has the memory for them.
    pub(super) fn next_unlabelled(
        &self,
        key: &ShareKey,
        rules: &ShareRules,
        log_end: i64,
    ) -> Option<UnlabelledRange> {
        let unlabelled = match self.windows.get(key) {
            Some(WindowState::Open(open)) => {
                let may_grow = self.memory.may_grow(&key.1, open.runs);
                open.window
                    .unlabelled(rules)
                    .filter(|next| may_grow || next.first < open.window.end())
            }
            _ if !self.preview_memory.has_capacity(&key.1) => None,
            _ => self.previews.get(key)?.open.as_ref()?.window.unlabelled(rules),
        };
        unlabelled.filter(|next| next.first < log_end)
    }

    /// The next job for a window's goal. Labels come first, because a member may wait for them.
    fn next_scan(
        &mut self,
        cx: &Context,
        replicas: &Replicas,
        key: &ShareKey,
        number: u64,
    ) -> Option<LogScan> {
        let rules = self.rules(cx, &key.1);
        let partition = replicas.leader(&key.0).ok()?;
        let log_end = SharedLog::of(partition, &rules).end;
        let unlabelled = self.next_unlabelled(key, &rules, log_end);
        let open = self.window_or_preview(key)?;
        let unlabelled = unlabelled.filter(|_| open.scan.goal > ScanGoal::Verify);
        let offsets = match unlabelled {
            Some(next) => next.first..next.first.saturating_add(next.count),
            None => open.window.unverified()?,
        };
        let read = RecordRead {
            from: offsets.start,
            records: offsets.end - offsets.start,
            max_bytes: SCAN_BYTES,
            at_least_one: true,
        };
        let (read, aborted_job) = read.start(cx, replicas, key.0, &rules).ok()?;
        // Records that are being downloaded wake the members when they arrive.
        let is_missing = matches!(&read, LogRead::Ready(batches) if batches.records.is_empty());
        (!is_missing).then_some(LogScan {
            number,
            io_queue: partition.io_queue,
            from: offsets.start,
            read,
            aborted_job,
            unlabelled,
        })
    }

    /// Applies the result of a scan to its window, and queues the next scan.
    pub(crate) fn on_scanned(&mut self, cx: &mut Context, replicas: &Replicas, done: LogScanDone) {
        let Some(key) = self.scans.finish(done.number) else {
            return;
        };
        let rules = self.rules(cx, &key.1);
        let open = self.window_or_preview(&key);
        let Some(open) = open.filter(|open| open.scan.phase == ScanPhase::Running(done.number)) else {
            return;
        };
        let (Some(records), Ok(partition)) = (done.records, replicas.leader(&key.0)) else {
            return open.scan.end(cx.now.elapsed_ms);
        };
        open.scan.phase = ScanPhase::Queued;
        // One read of labels is enough for a member. Further scans only verify.
        if records.labels.is_some() && open.scan.goal == ScanGoal::NextLabels {
            open.scan.goal = ScanGoal::Verify;
        }
        apply_scan(&mut open.window, &rules, &records, cx.now.unix_ms);
        if let Some(labels) = &records.labels {
            self.incidents
                .note_labels(cx, &key, labels, SharedLog::of(partition, &rules).retention_ms);
        }
        self.scans.push(&key);
        if self.has_window(&key) {
            self.store_changes(cx, &key);
            self.wake(key.0);
        } else {
            self.settle_preview(&key);
        }
    }
}

fn apply_scan(window: &mut ShareWindow, rules: &ShareRules, records: &ScannedRecords, unix_ms: i64) {
    match &records.labels {
        Some(labels) => window.label(rules, (records.from, &records.batches), labels, unix_ms),
        None => window.verify(records.from, &records.batches),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_with_many_scans_does_not_delay_the_scan_of_another() {
        let mut queue = ScanQueue::default();
        for group in ["large"; 100].into_iter().chain(["small"]) {
            queue.push(&(LogKey::default(), group.into()));
        }
        let started: Vec<ShareKey> = (0..).map_while(|number| queue.pop(number)).collect();
        let groups: Vec<&str> = started.iter().map(|(_, group)| &**group).collect();
        assert_eq!(groups, ["large", "large", "large", "large", "small"]);
        queue.finish(0);
        assert_eq!((5..).map_while(|number| queue.pop(number)).count(), 1);
    }
}
