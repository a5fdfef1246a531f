//! The state of one window's scans: what they are for, and whether one is queued or running. `scans` runs them.

/// What the scans of a window are for. Each goal includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ScanGoal {
    /// Verify the waiting records.
    #[default]
    Verify,
    /// Read some more labels, for a member.
    NextLabels,
    /// Read as many labels as the window can take, for a status.
    AllLabels,
}

/// The scans of one window.
#[derive(Default)]
pub(super) struct WindowScan {
    pub phase: ScanPhase,
    pub goal: ScanGoal,
    /// When the scans for [`ScanGoal::AllLabels`] last ended.
    pub counted_ms: Option<u64>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ScanPhase {
    #[default]
    Idle,
    Queued,
    /// The job with this number runs.
    Running(u64),
}

impl WindowScan {
    pub(crate) fn is_running(&self) -> bool {
        matches!(self.phase, ScanPhase::Running(_))
    }

    /// Ends the window's scans and resets their goal. A queue's status needs the labels of all records, so the end
    /// of such scans is noted as the time of its counts.
    pub(crate) fn end(&mut self, now_ms: u64) {
        self.phase = ScanPhase::Idle;
        if std::mem::take(&mut self.goal) == ScanGoal::AllLabels {
            self.counted_ms = Some(now_ms);
        }
    }
}
