//! A share group is *dormant* once it has been unused for as long as the offsets of a consumer group are kept.
//!
//! It keeps its offsets, as in Kafka. But it has no metrics and raises no alarms, or the group of one experiment would
//! report lost records for ever.

use super::ShareGroup;

/// When a share group was last seen in use. Members that come or go raise the group's epoch, and so does a reset of its
/// offsets.
#[derive(Clone, Debug, Default)]
pub(super) struct LastUse {
    /// The group's epoch at that time.
    epoch: i32,
    unix_ms: i64,
    is_long_ago: bool,
}

impl ShareGroup {
    /// Notes that the group was in use at this time. A load passes the times of its records.
    pub(crate) fn note_use(&mut self, unix_ms: i64) {
        self.last_use = LastUse {
            epoch: self.base.epochs.group,
            unix_ms: unix_ms.max(self.last_use.unix_ms),
            is_long_ago: false,
        };
    }

    /// Decides whether the group is dormant.
    pub(crate) fn review_use(&mut self, now_ms: i64, retention_ms: i64) {
        if self.was_used_since_review() {
            self.note_use(now_ms);
        }
        self.last_use.is_long_ago = now_ms.saturating_sub(self.last_use.unix_ms) >= retention_ms;
    }

    fn was_used_since_review(&self) -> bool {
        !self.base.members.is_empty() || self.base.epochs.group != self.last_use.epoch
    }

    pub(crate) fn is_dormant(&self) -> bool {
        self.last_use.is_long_ago && !self.was_used_since_review()
    }

    /// Whether it is dormant, and has nothing to lose.
    pub(crate) fn is_expired(&self) -> bool {
        self.is_dormant() && !self.has_states() && !self.is_busy
    }
}
