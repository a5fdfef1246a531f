//! The status of a group's queue in a partition, for operators.
//!
//! A group without members has no window, but that is when its queue matters most. If it holds records back or has
//! lost some, the leader loads a *preview*: a window that is scanned like any other, but delivers and stores nothing. An
//! administrator may change the offsets of such a group, so a preview is never used for members, and is kept only for a
//! while.

use klamm_client::admin::{QueueLimit, QueueStatus};

use super::shared_log::SharedLog;
use super::window_scan::ScanGoal;
use super::{OpenWindow, ShareKey, SharePartitionManager, WindowState};
use crate::base::limits::SHARE_PREVIEWS_MAX;
use crate::config::{ShareHolds, ShareRules};
use crate::context::Context;
use crate::coordinator::share::{StateRequest, StateResponse};

/// For how long a preview is kept.
const PREVIEW_MS: u64 = 300_000;

/// For how long after its scans a window counts as fully read. Otherwise a busy one never would.
const COUNTED_MS: u64 = 100;

/// Busy members use up their locks all the time. That is reported only when none has got a record for this long.
const STALLED_MS: u64 = 5_000;

pub(super) struct WindowPreview {
    source: PreviewSource,
    until_ms: u64,
    /// The number of the request that loads it.
    request: u64,
    /// `None` while it is being loaded.
    pub open: Option<Box<OpenWindow>>,
    /// Its unfinished records that are deleted. They become incidents when a member's window finds them gone.
    expired: i64,
}

/// A preview is loaded again when one of these changes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct PreviewSource {
    leader_epoch: i32,
    start_offset: i64,
    holds: ShareHolds,
}

impl PreviewSource {
    /// Whether the status needs a preview, because offsets alone do not tell it. For a group that holds records back,
    /// that is so with any unfinished record. For another group, only if the log has deleted records after its start
    /// offset: some of those may have been finished.
    fn needs_window(&self, log: &SharedLog) -> bool {
        self.start_offset < if self.holds.any() { log.end } else { log.start }
    }
}

impl SharePartitionManager {
    /// The status of a group whose start offset at the share coordinator is `start_offset`. Starts the scans that make
    /// the next status complete.
    pub(crate) fn status(
        &mut self,
        cx: &mut Context,
        key: &ShareKey,
        log: &SharedLog,
        start_offset: i64,
    ) -> QueueStatus {
        let rules = self.rules(cx, &key.1);
        self.follow_log(cx, key, log);
        let source = PreviewSource {
            leader_epoch: log.leader_epoch,
            start_offset,
            holds: rules.holds,
        };
        if !self.has_window(key) {
            self.update_preview(cx, key, log, source);
        }
        // Without a loaded window or preview, the status is estimated from the offsets.
        let mut status = self.window_status(cx, key, log, &rules).unwrap_or_else(|| {
            let mut status = QueueStatus::default();
            let unfinished = (log.end - start_offset.max(log.start)).max(0);
            status.is_counting = source.needs_window(log)
                && (self.previews.contains_key(key)
                    || self.abandoned.contains_key(key)
                    || matches!(self.windows.get(key), Some(WindowState::Loading(..))));
            if rules.holds.any() {
                status.unread = unfinished;
                status.due_age_ms = (status.is_counting || unfinished == 0).then_some(0);
            } else {
                status.due = unfinished;
            }
            if !status.is_counting {
                status.expired = (log.start - start_offset).max(0);
            }
            status
        });
        status.expired += self.previews.get(key).map_or(0, |preview| preview.expired);
        self.incidents.add_to(&mut status, key, cx.now.elapsed_ms);
        status
    }

    /// The status from a group's window or preview; `None` if neither is loaded. If records are still unread or
    /// unverified, it marks the status as counting and requests scans.
    fn window_status(
        &mut self,
        cx: &Context,
        key: &ShareKey,
        log: &SharedLog,
        rules: &ShareRules,
    ) -> Option<QueueStatus> {
        let now_ms = cx.now.elapsed_ms;
        let runs = self.window_or_preview(key)?.runs;
        let is_preview = !self.has_window(key);
        let may_grow = is_preview || self.memory.may_grow(&key.1, runs);
        let is_cut_short = is_preview && !self.preview_memory.has_capacity(&key.1);
        let has_unlabelled = self.next_unlabelled(key, rules, log.end).is_some();
        let open = self.window_or_preview(key)?;
        let mut status = open.window.status(log.end, log.retention_ms, cx.now.unix_ms);
        status.limit = open.limit(rules, log, may_grow, now_ms);
        if is_cut_short && status.unread > 0 && status.due == 0 {
            // The unread records may have been due for long.
            status.due_age_ms = None;
        }
        status.is_counting = (has_unlabelled || open.window.has_unverified())
            && open
                .scan
                .counted_ms
                .is_none_or(|counted_ms| counted_ms + COUNTED_MS <= now_ms);
        if status.is_counting {
            self.request_scan(key, ScanGoal::AllLabels);
        }
        Some(status)
    }

    /// Brings a preview up to the present, or starts to load one if it is needed.
    fn update_preview(&mut self, cx: &Context, key: &ShareKey, log: &SharedLog, source: PreviewSource) {
        if let Some(preview) = self
            .previews
            .get_mut(key)
            .filter(|preview| preview.source == source)
        {
            if let Some(open) = &mut preview.open {
                preview.expired += open.window.on_log_start_offset(log.start);
                open.on_compaction(log);
                open.window.advance_clock(cx.now.unix_ms);
            }
            return self.settle_preview(key);
        }
        self.drop_preview(key);
        let is_in_use = self.windows.contains_key(key) || self.abandoned.contains_key(key);
        if is_in_use || !source.needs_window(log) || self.previews.len() >= SHARE_PREVIEWS_MAX {
            return;
        }
        let key = (key.0, key.1.detached());
        let leader_epoch = log.leader_epoch;
        let request = self.queue_state_request(&key, StateRequest::Read { leader_epoch });
        // A read may repeat a write that was in doubt, so members have to wait for it as for an abandoned write.
        self.abandoned.insert(key.clone(), (request, leader_epoch));
        let until_ms = cx.now.elapsed_ms + PREVIEW_MS;
        self.preview_deadlines.insert(until_ms, key.clone());
        self.previews.insert(
            key,
            WindowPreview {
                source,
                until_ms,
                request,
                open: None,
                expired: 0,
            },
        );
    }

    /// Handles a response of the share coordinator, if it is for a preview.
    pub(super) fn on_preview_state(
        &mut self,
        cx: &Context,
        key: &ShareKey,
        request: u64,
        response: &StateResponse,
    ) {
        let rules = self.rules(cx, &key.1);
        let Some(preview) = self
            .previews
            .get_mut(key)
            .filter(|preview| preview.request == request)
        else {
            return;
        };
        if !response.error.is_none() || response.state.start_offset < 0 {
            return self.drop_preview(key);
        }
        let open = OpenWindow::restore(&response.state, preview.source.leader_epoch, &rules);
        self.incidents.follow_state_epoch(key, open.epochs.state);
        preview.open = Some(Box::new(open));
        self.settle_preview(key);
    }

    /// Treats the changes of a preview as stored, since it never writes them. That frees the records that waited behind
    /// a deleted one with their key. It also charges the preview's new size to its memory.
    pub(super) fn settle_preview(&mut self, key: &ShareKey) {
        if let Some(open) = self
            .previews
            .get_mut(key)
            .and_then(|preview| preview.open.as_mut())
        {
            open.window.take_unsaved();
            open.window.stored();
            self.preview_memory
                .resize(&key.1, &mut open.runs, open.window.size_in_runs());
        }
    }

    pub(super) fn drop_preview(&mut self, key: &ShareKey) {
        let Some(preview) = self.previews.remove(key) else {
            return;
        };
        self.preview_deadlines.remove(preview.until_ms, key.clone());
        if let Some(mut open) = preview.open {
            self.incidents.follow_state_epoch(key, open.epochs.state);
            self.preview_memory.resize(&key.1, &mut open.runs, 0);
        }
    }
}

impl OpenWindow {
    /// The limit that keeps members from getting further records, if any. `may_grow` says whether the window has memory
    /// left. A lack of locks counts only once no member has got a record for `STALLED_MS`.
    pub(super) fn limit(
        &self,
        rules: &ShareRules,
        log: &SharedLog,
        may_grow: bool,
        now_ms: u64,
    ) -> Option<QueueLimit> {
        let has_later_records = self.window.end() < log.end;
        let is_stalled = self
            .acquired_ms
            .is_none_or(|acquired_ms| acquired_ms + STALLED_MS <= now_ms);
        if has_later_records && !may_grow {
            Some(QueueLimit::Memory)
        } else if has_later_records && self.window.is_schedule_full() {
            Some(QueueLimit::Waiting)
        } else if is_stalled && self.window.lacks_locks(rules, log.end) {
            Some(QueueLimit::Locks)
        } else {
            None
        }
    }
}
