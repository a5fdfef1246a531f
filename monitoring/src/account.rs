//! [`RecordAccount`]: what a source, a query, a sink, a table or a mirror has done with its records. Pure.
//!
//! Metrics, `/health`, `klamm top` and the console all read this type. A part stores its accounts with its own state, so
//! they outlast a restart. An account never has a record's content, nor an error message, which may quote one.

use std::ops::Range;

use klamm_protocol::ids::TopicPartition;
use serde::{Deserialize, Serialize};

/// How long a loss is reported after its latest record.
pub const RECENT_MS: i64 = 24 * 3_600_000;

/// Whether records that were left out are a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReasonKind {
    /// The part was told to drop them, as by a filter.
    Meant,
    /// A loss that the user has asked to tolerate.
    Tolerated,
    /// Any other loss.
    Lost,
}

impl ReasonKind {
    /// Its name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            ReasonKind::Meant => "meant",
            ReasonKind::Tolerated => "tolerated",
            ReasonKind::Lost => "lost",
        }
    }
}

/// Why records are left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reason {
    name: &'static str,
    kind: ReasonKind,
    cause: &'static str,
}

impl Reason {
    /// A WHERE or a transformation drops the records.
    pub const FILTERED: Reason = Reason::meant("filtered", "a filter has dropped them");
    /// The destination has no use for tombstones.
    pub const TOMBSTONE: Reason = Reason::meant("tombstone", "tombstones are ignored");
    /// The keys do not have the expected format.
    pub const UNREADABLE_KEY: Reason = Reason::lost("unreadable_key", "their keys cannot be read");
    /// The values do not have the expected format.
    pub const UNREADABLE_VALUE: Reason = Reason::lost("unreadable_value", "their values cannot be read");
    /// A transformation or a source's converter fails.
    pub const UNCONVERTIBLE: Reason =
        Reason::lost("unconvertible", "they cannot be converted or transformed");
    /// The topic or the other system does not take the records.
    pub const REFUSED: Reason = Reason::lost("refused", "the destination has refused them");
    /// Retention or DeleteRecords was faster than the reader. The count is one of offsets.
    pub const DELETED: Reason = Reason::lost("deleted", "they were deleted before they were read");

    /// A reason that is no loss. `cause` is a clause about several records.
    pub const fn meant(name: &'static str, cause: &'static str) -> Reason {
        Reason {
            name,
            kind: ReasonKind::Meant,
            cause,
        }
    }

    /// A reason that is a loss. `cause` is a clause about several records.
    pub const fn lost(name: &'static str, cause: &'static str) -> Reason {
        Reason {
            name,
            kind: ReasonKind::Lost,
            cause,
        }
    }

    /// The same loss, where the user has asked to tolerate it.
    pub const fn tolerated(self) -> Reason {
        Reason {
            kind: ReasonKind::Tolerated,
            ..self
        }
    }

    /// Its name in JSON and in metrics.
    pub const fn name(self) -> &'static str {
        self.name
    }
}

/// Where a record is, or was.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordPosition {
    /// Its topic.
    pub topic: String,
    /// Its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
    /// Whether it is known to be gone from its topic.
    #[serde(default)]
    pub is_deleted: bool,
}

impl RecordPosition {
    /// The position of a record that was read.
    pub fn new(topic: &str, partition: i32, offset: i64) -> RecordPosition {
        RecordPosition {
            topic: topic.to_owned(),
            partition,
            offset,
            is_deleted: false,
        }
    }
}

/// The records that were left out for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftOut {
    /// The [name](Reason::name) of the reason.
    pub reason: String,
    /// Whether they are a loss.
    pub kind: ReasonKind,
    /// The reason in words.
    pub cause: String,
    /// Their number.
    pub count: u64,
    /// When the latest was left out, in milliseconds since 1970.
    pub at_ms: i64,
    /// The latest of a loss, if it has a position in a topic.
    pub latest: Option<RecordPosition>,
}

impl LeftOut {
    /// Whether this is a loss that is still reported.
    pub fn is_recent_loss(&self, now_ms: i64) -> bool {
        self.kind != ReasonKind::Meant && now_ms.saturating_sub(self.at_ms) < RECENT_MS
    }

    /// The count and the cause, such as "has lost 2 records: their windows had closed".
    pub fn predicate(&self) -> String {
        let verb = match self.kind {
            ReasonKind::Meant => "left out",
            ReasonKind::Tolerated => "skipped",
            ReasonKind::Lost => "lost",
        };
        let noun = if self.count == 1 { "record" } else { "records" };
        format!("has {verb} {} {noun}: {}", self.count, self.cause)
    }
}

/// The records that a part or one of its tasks has read, written, and left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordAccount {
    /// Records from its input.
    pub read: u64,
    /// Records that its destination has got. A query may write more or fewer than it reads.
    pub written: u64,
    /// One entry for each reason and kind.
    pub left_out: Vec<LeftOut>,
}

impl RecordAccount {
    /// Counts records that were not written. `latest` is the position of the last one.
    pub fn leave_out(&mut self, reason: Reason, count: u64, latest: Option<RecordPosition>, now_ms: i64) {
        if count == 0 {
            return;
        }
        let entry = self.entry(reason.name, reason.kind, reason.cause);
        entry.count = entry.count.saturating_add(count);
        entry.at_ms = entry.at_ms.max(now_ms);
        entry.latest = latest.filter(|_| reason.kind != ReasonKind::Meant);
    }

    /// Counts offsets that were deleted before they were read.
    pub fn note_deleted(&mut self, partition: &TopicPartition, offsets: Range<i64>, now_ms: i64) {
        let offsets = self.uncounted_gap(partition, offsets);
        let latest = RecordPosition {
            is_deleted: true,
            ..RecordPosition::new(&partition.0, partition.1, offsets.end - 1)
        };
        let count = u64::try_from(offsets.end.saturating_sub(offsets.start)).unwrap_or(0);
        self.leave_out(Reason::DELETED, count, Some(latest), now_ms);
    }

    /// The part of a gap that the latest loss of deleted offsets does not cover. A reader that starts again at its
    /// committed offset finds the same gap again.
    pub fn uncounted_gap(&self, (topic, partition): &TopicPartition, offsets: Range<i64>) -> Range<i64> {
        let earlier = self.find(Reason::DELETED).and_then(|known| known.latest.as_ref());
        let counted = earlier.filter(|latest| {
            latest.topic == **topic && latest.partition == *partition && offsets.contains(&latest.offset)
        });
        counted.map_or(offsets.start, |latest| latest.offset + 1)..offsets.end
    }

    /// Adds the records of another task, or of a later time.
    pub fn add(&mut self, other: &RecordAccount) {
        self.read = self.read.saturating_add(other.read);
        self.written = self.written.saturating_add(other.written);
        for more in &other.left_out {
            let entry = self.entry(&more.reason, more.kind, &more.cause);
            entry.count = entry.count.saturating_add(more.count);
            if more.at_ms >= entry.at_ms {
                entry.at_ms = more.at_ms;
                entry.latest.clone_from(&more.latest);
            }
        }
    }

    /// The records that were left out for this reason.
    pub fn find(&self, reason: Reason) -> Option<&LeftOut> {
        let mut all = self.left_out.iter();
        all.find(|entry| entry.reason == reason.name && entry.kind == reason.kind)
    }

    /// The losses that are still reported.
    pub fn recent_losses(&self, now_ms: i64) -> impl Iterator<Item = &LeftOut> {
        let all = self.left_out.iter();
        all.filter(move |entry| entry.is_recent_loss(now_ms))
    }

    /// The number of records of this kind.
    pub fn count_of(&self, kind: ReasonKind) -> u64 {
        let of_kind = self.left_out.iter().filter(|entry| entry.kind == kind);
        of_kind.fold(0, |sum, entry| sum.saturating_add(entry.count))
    }

    /// The sum of all counts. Of two copies of one account, the later has the larger sum.
    pub fn total(&self) -> u64 {
        let counts = self.left_out.iter().map(|entry| entry.count);
        counts.fold(self.read.saturating_add(self.written), u64::saturating_add)
    }

    fn entry(&mut self, reason: &str, kind: ReasonKind, cause: &str) -> &mut LeftOut {
        let is_same = |entry: &LeftOut| entry.reason == reason && entry.kind == kind;
        let at = self.left_out.iter().position(is_same).unwrap_or_else(|| {
            self.left_out.push(LeftOut {
                reason: reason.to_owned(),
                kind,
                cause: cause.to_owned(),
                count: 0,
                at_ms: 0,
                latest: None,
            });
            self.left_out.len() - 1
        });
        &mut self.left_out[at]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sum_has_the_latest_record_of_each_loss_and_reports_it_for_a_day() {
        let account = |offset, at_ms| {
            let mut account = RecordAccount::default();
            account.leave_out(Reason::FILTERED, 7, None, at_ms);
            let position = RecordPosition::new("t", 0, offset);
            account.leave_out(Reason::REFUSED, 2, Some(position), at_ms);
            account
        };
        let mut sum = account(5, 2_000);
        sum.add(&account(9, 1_000));
        let losses = Vec::from_iter(sum.recent_losses(RECENT_MS + 1_999));
        assert_eq!(losses.len(), 1);
        assert_eq!(losses[0].count, 4);
        assert_eq!(losses[0].latest, Some(RecordPosition::new("t", 0, 5)));
        assert_eq!(sum.recent_losses(RECENT_MS + 2_000).count(), 0);
        assert_eq!(sum.count_of(ReasonKind::Meant), 14);
    }

    #[test]
    fn a_gap_that_is_found_again_counts_once() {
        let mut account = RecordAccount::default();
        for (partition, offsets, expected) in [(0, 2..7, 5), (0, 2..7, 5), (0, 2..9, 7), (1, 2..9, 14)] {
            account.note_deleted(&("t".into(), partition), offsets, 0);
            assert_eq!(account.count_of(ReasonKind::Lost), expected);
        }
    }
}
