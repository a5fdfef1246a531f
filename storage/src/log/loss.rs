//! Tracks committed records that a log has lost, or has to truncate.

use std::sync::Arc;

use super::{Log, LogPhase};
use crate::io_queue::{IoJob, IoWork, StoreLossJob};
use crate::log_dir::losses::{AsideFolder, AsideReason, LossKind, LossNote};
use crate::loss::RecordLoss;
use crate::missing_start::MissingStart;

/// The state of a log's loss. Few logs have one.
#[derive(Default)]
pub(super) struct LossState {
    pub(super) loss: Option<RecordLoss>,
    /// The file that records the loss is still to be removed.
    is_marked: bool,
    missing_start: Option<MissingStart>,
    /// Its file is still to be written or removed.
    is_start_unstored: bool,
    /// Where the next truncation keeps what it removes.
    pub(super) aside: Option<AsideFolder>,
}

impl Log {
    /// The records that this log lacked when it was opened, until [`Log::forget_loss`]. A restart does not end it.
    pub fn loss(&self) -> Option<&RecordLoss> {
        self.loss_state.as_ref()?.loss.as_ref()
    }

    /// Lets the log count as incomplete until [`Log::forget_loss`] or a restart: some of its batches have to be truncated.
    pub fn suspect(&mut self) {
        self.loss_state
            .get_or_insert_default()
            .loss
            .get_or_insert_default();
    }

    /// Clears the loss, once no election relies on the missing records. During a truncation, this takes effect when the
    /// truncation is done.
    pub fn forget_loss(&mut self, jobs: &mut Vec<IoJob>) {
        if let Some(loss_state) = &mut self.loss_state {
            loss_state.is_marked |= loss_state.loss.take().is_some();
            self.store_loss_if_due(jobs);
        }
    }

    /// The offsets that this log lacks before its first segment, although the partition has not deleted them. They stop
    /// counting once retention or a deletion passes them.
    pub fn missing_start(&self) -> Option<MissingStart> {
        self.loss_state.as_ref()?.missing_start
    }

    /// The offset below which the partition has deleted its records. Other replicas may delete theirs up to here, and no
    /// further.
    #[inline]
    pub fn deleted_end(&self) -> i64 {
        self.missing_start()
            .map_or(self.log_start_offset, |missing| missing.start)
    }

    /// Notes that the records from `start` up to the log's first segment are missing and not deleted, and that all replicas
    /// lack those below `lost_end`. Does nothing if the log has deleted records of that segment.
    pub fn set_missing_start(&mut self, start: i64, lost_end: i64, jobs: &mut Vec<IoJob>) {
        let is_reset = self
            .truncation
            .as_ref()
            .is_some_and(|truncation| truncation.last().1);
        if is_reset || self.segments.keys().next() == Some(&self.log_start_offset) {
            self.replace_missing_start(MissingStart::new(start, lost_end, self.log_start_offset), jobs);
        }
    }

    /// Whether the first record with this timestamp or a later one may be a missing one that another replica has.
    pub fn may_lack_timestamp(&self, timestamp_ms: i64) -> bool {
        self.missing_start().is_some_and(MissingStart::is_recoverable)
            && (self.segments.values().next()).is_some_and(|first| first.first_timestamp_ms() >= timestamp_ms)
    }

    /// Called when the partition has deleted its records below `offset`.
    pub(super) fn forget_missing_before(&mut self, offset: i64, jobs: &mut Vec<IoJob>) {
        if let Some(MissingStart { start, lost_end, end }) = self.missing_start() {
            self.replace_missing_start(MissingStart::new(start.max(offset), lost_end, end), jobs);
        }
    }

    fn replace_missing_start(&mut self, missing: Option<MissingStart>, jobs: &mut Vec<IoJob>) {
        if missing != self.missing_start() {
            let loss_state = self.loss_state.get_or_insert_default();
            (loss_state.missing_start, loss_state.is_start_unstored) = (missing, true);
            self.store_loss_if_due(jobs);
        }
    }

    pub(super) fn store_loss_if_due(&mut self, jobs: &mut Vec<IoJob>) {
        let is_idle = self.truncation.is_none() && self.phase == LogPhase::Open;
        let Some(loss_state) = self.loss_state.as_mut().filter(|_| is_idle) else {
            return;
        };
        let ends_loss = std::mem::take(&mut loss_state.is_marked);
        if std::mem::take(&mut loss_state.is_start_unstored) || ends_loss {
            let job = StoreLossJob {
                directory: Arc::clone(&self.directory),
                missing_start: loss_state.missing_start,
                ends_loss,
            };
            self.emit(IoWork::StoreLoss(Box::new(job)), jobs);
        }
    }

    /// [`Log::truncate_to`] for records that were committed: they move into the log directory's
    /// [folder of losses](crate::log_dir::losses).
    pub fn truncate_and_keep(&mut self, offset: i64, now_ms: i64, jobs: &mut Vec<IoJob>) {
        self.keep_truncated(offset, now_ms);
        self.truncate_to(offset, jobs);
    }

    /// Lets the next truncation move the records from `offset` on into that folder.
    pub fn keep_truncated(&mut self, offset: i64, now_ms: i64) {
        self.keep_for(AsideReason::Divergence, offset, now_ms);
    }

    /// [`Log::keep_truncated`] for a switch or a failover. It leaves no trace if there are only markers.
    pub fn keep_rewound(&mut self, offset: i64, now_ms: i64) {
        self.keep_for(AsideReason::Takeover, offset, now_ms);
    }

    /// [`Log::keep_rewound`] for a drill. The records go into a spare folder, which is no loss.
    pub fn keep_spare(&mut self, offset: i64, now_ms: i64) {
        self.keep_for(AsideReason::Drill, offset, now_ms);
    }

    fn keep_for(&mut self, reason: AsideReason, offset: i64, now_ms: i64) {
        let offsets = offset.max(self.log_start_offset)..self.log_end_offset;
        if !offsets.is_empty() {
            let note = LossNote::new(&self.directory.path(), LossKind::Truncated, offsets, now_ms);
            self.loss_state.get_or_insert_default().aside = Some(AsideFolder { note, reason });
        }
    }
}

impl LossState {
    pub(super) fn of(
        loss: Option<RecordLoss>,
        missing_start: Option<MissingStart>,
    ) -> Option<Box<LossState>> {
        (loss.is_some() || missing_start.is_some()).then(|| {
            Box::new(LossState {
                loss,
                missing_start,
                ..LossState::default()
            })
        })
    }
}
