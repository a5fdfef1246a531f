//! When a consumer, share or streams group gets a new target assignment, and how that is stored.
//!
//! There are three epochs. The group epoch rises with every change that affects assignments. The assignment epoch is
//! the group epoch that the current assignment was made for. A member's epoch is the assignment epoch that it has
//! reached.

use klamm_protocol::{ErrorCode, Str};

use super::consumer::MemoryAccount;
use super::context::GroupContext;
use super::sessions::CurrentAssignment;
use crate::config::GroupTimes;
use crate::coordinator::encoding::EncodedRecord;

/// The epoch of a group, and of its assignment, before its first member.
pub(super) const FIRST_EPOCH: i32 = 1;

/// The minimum interval between two assignments of a group is one millisecond for this many bytes of its memory,
/// whatever its settings say. Other clients wait while an assignment is computed, and this limits one group to about a
/// tenth of the time.
const BYTES_PER_PAUSE_MS: usize = 30_000;

/// The epochs of a group, and the age of its assignment.
#[derive(Clone, Debug)]
pub(super) struct GroupEpochs {
    pub group: i32,
    /// The group epoch that the targets of the members were made for.
    pub assignment: i32,
    /// When the assignment was made, in milliseconds since 1970. 0 if the next one need not wait.
    pub assigned_at_ms: i64,
    /// The minimum time until the next assignment, derived from the cost of the last one.
    pause_ms: i32,
}

impl GroupEpochs {
    /// The epochs of a group whose assignment is up to date in `epoch`.
    pub(crate) fn at(epoch: i32) -> GroupEpochs {
        GroupEpochs {
            group: epoch,
            assignment: epoch,
            assigned_at_ms: 0,
            pause_ms: 0,
        }
    }

    /// Whether the assignment is out of date.
    pub(crate) fn is_assignment_stale(&self) -> bool {
        self.group > self.assignment
    }

    /// Whether the assignment is old enough to be replaced.
    pub(crate) fn may_assign(&self, times: &GroupTimes, cx: &GroupContext<'_>) -> bool {
        let age_ms = cx.now.unix_ms.saturating_sub(self.assigned_at_ms);
        let interval_ms = times.assignment_interval_ms.max(self.pause_ms);
        // The clock may have been set back.
        self.assigned_at_ms == 0 || !(0..i64::from(interval_ms)).contains(&age_ms)
    }

    /// Whether a new assignment has to be made now.
    pub(crate) fn is_due(&self, times: &GroupTimes, cx: &GroupContext<'_>) -> bool {
        self.is_assignment_stale() && self.may_assign(times, cx)
    }

    /// Writes the `targets` of a new assignment, all or none, if there is memory for `more_bytes`. Returns whether it
    /// did. The caller gives the members their targets then, and writes the assignment epoch.
    ///
    /// # Errors
    /// UNKNOWN_SERVER_ERROR: a target is too large to be stored.
    pub(crate) fn assign(
        &mut self,
        group: &Str,
        memory: &mut MemoryAccount,
        more_bytes: usize,
        targets: &mut dyn Iterator<Item = (&Str, EncodedRecord)>,
        cx: &mut GroupContext<'_>,
    ) -> Result<bool, ErrorCode> {
        // An attempt that fails waits for the interval too.
        self.assigned_at_ms = cx.now.unix_ms;
        self.pause_ms = i32::try_from((memory.bytes() + more_bytes) / BYTES_PER_PAUSE_MS).unwrap_or(i32::MAX);
        if !memory.admit_assignment(group, more_bytes) {
            return Ok(false);
        }
        let mut records = Vec::new();
        for (member, record) in targets {
            let Some(record) = cx.record_if_fits(record) else {
                tracing::warn!(%group, %member, "assignment is too large");
                return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
            };
            records.push(record);
        }
        records.into_iter().for_each(|record| cx.outbox.record(record));
        self.assignment = self.group;
        Ok(true)
    }

    /// Lets the next assignment happen at once after a load, because a crash may have come between two records of an
    /// assignment.
    pub(crate) fn on_loaded(&mut self) {
        if self.is_assignment_stale() {
            self.assigned_at_ms = 0;
        }
    }

    /// Handles the departure of the last member: there is nothing to assign, and the next member need not wait.
    pub(crate) fn on_empty(&mut self, memory: &mut MemoryAccount) {
        memory.release();
        (self.assignment, self.assigned_at_ms) = (self.group, 0);
    }

    /// Kafka's name for the state of a group whose members have these current assignments.
    pub(crate) fn state_name<'a, K: 'a, V: 'a>(
        &self,
        mut assignments: impl ExactSizeIterator<Item = &'a CurrentAssignment<K, V>>,
    ) -> &'static str {
        if assignments.len() == 0 {
            "Empty"
        } else if self.is_assignment_stale() {
            "Assigning"
        } else if assignments.all(|current| current.has_reached(self.assignment)) {
            "Stable"
        } else {
            "Reconciling"
        }
    }
}
