//! What a ShareFetch reads. The window chooses the records first, and only their batches are read. While a job reads
//! them, the member has a *claim* on the window, so that other members do not read the same batches in vain.

use klamm_protocol::Str;

use super::shared_log::SharedLog;
use super::window::ReadPlan;
use super::window_scan::ScanGoal;
use super::{ShareKey, SharePartitionManager, WindowState, WindowUnavailable};
use crate::base::limits::RUNS_OF_WINDOW;
use crate::base::work_budget::BackgroundTask;
use crate::context::Context;

/// A claim ends after this time, because its request may wait for another partition whose disk hangs. Claims only save
/// work: two members that read the same records still acquire different ones.
const CLAIM_MS: u64 = 1_000;

/// A member for which a job reads the next records of a window.
pub(super) struct ReadClaim {
    member: Str,
    until_ms: u64,
    /// Whether another member has found the window claimed, and may be waiting.
    is_contended: bool,
}

impl SharePartitionManager {
    /// Whether a group has a window for a partition, and so a start offset.
    pub(crate) fn has_window(&self, key: &ShareKey) -> bool {
        matches!(self.windows.get(key), Some(WindowState::Open(_)))
    }

    /// Chooses up to `wanted` records for a member. Returns `None` if it can get none now.
    ///
    /// # Errors
    /// Why the window cannot be read.
    pub(crate) fn plan_read(
        &mut self,
        cx: &mut Context,
        key: &ShareKey,
        log: &SharedLog,
        member: &Str,
        wanted: i64,
    ) -> Result<Option<ReadPlan>, WindowUnavailable> {
        self.open(cx, key, log.leader_epoch)?;
        self.follow_log(cx, key, log);
        let rules = self.rules(cx, &key.1);
        let Some(WindowState::Open(open)) = self.windows.get_mut(key) else {
            return Ok(None);
        };
        if let Some(claim) = &mut open.claim
            && claim.member != *member
            && claim.until_ms > cx.now.elapsed_ms
        {
            claim.is_contended = true;
            return Ok(None);
        }
        cx.budget
            .charge(BackgroundTask::Shares, open.runs / RUNS_OF_WINDOW);
        // Released records are delivered even if the window may not grow, because only that makes a window smaller.
        let may_grow = self.memory.may_grow(&key.1, open.runs);
        let end = if may_grow {
            log.end
        } else {
            log.end.min(open.window.end())
        };
        let plan = open.window.plan_read(&rules, wanted, end);
        let planned = plan.map_or(0, |plan| plan.records);
        if planned == 0
            && let Some(limit) = open.limit(&rules, log, may_grow, cx.now.elapsed_ms)
        {
            self.incidents.note_limit(cx, key, limit);
        }
        // A scan inflates whole batches, so one for a few records waits until members have nothing else.
        if planned < wanted
            && let Some(unlabelled) = open.window.unlabelled(&rules)
            && unlabelled.first < end
            && (planned == 0 || unlabelled.count >= wanted.min(rules.records_max / 2))
        {
            self.request_scan(key, ScanGoal::NextLabels);
        }
        Ok(plan)
    }

    /// Applies what retention and compaction have done to the log of a window. Deleted records are archived and counted
    /// as expired. Waiting records that compaction may have removed get a scan.
    pub(super) fn follow_log(&mut self, cx: &mut Context, key: &ShareKey, log: &SharedLog) {
        let Some(WindowState::Open(open)) = self.windows.get_mut(key) else {
            return;
        };
        open.on_compaction(log);
        let has_unverified = open.window.has_unverified();
        // A change walks over all runs several times, and the log's start seldom moves.
        let deleted = open.window.start()..log.start;
        if !deleted.is_empty() {
            let expired = self.change(cx, key, |window, _| window.on_log_start_offset(log.start));
            self.incidents
                .note_expired(cx, key, expired.unwrap_or(0), &deleted);
        }
        if has_unverified {
            self.request_scan(key, ScanGoal::Verify);
        }
    }

    /// Keeps other members from reading a window until [`end_claim`](Self::end_claim).
    pub(crate) fn claim(&mut self, cx: &Context, key: &ShareKey, member: &Str) {
        if let Some(WindowState::Open(open)) = self.windows.get_mut(key) {
            open.claim = Some(ReadClaim {
                member: member.clone(),
                until_ms: cx.now.elapsed_ms + CLAIM_MS,
                is_contended: open.claim.as_ref().is_some_and(|claim| claim.is_contended),
            });
        }
    }

    /// Ends a member's claim, if it has one. If another member has found the window claimed, this wakes the partition's
    /// readers.
    pub(crate) fn end_claim(&mut self, key: &ShareKey, member: &Str) {
        if let Some(WindowState::Open(open)) = self.windows.get_mut(key)
            && let Some(claim) = open.claim.take_if(|claim| claim.member == *member)
            && claim.is_contended
        {
            self.wake(key.0);
        }
    }
}
