//! What a task is told about event time: its [`Watermark`], and the [`RowOrigin`] of each record. The manual has the
//! rules, in docs/use/sql.md.
//!
//! Under a GROUP BY on the key, the windows of an idle partition stay open behind the watermark. A key may have rows in
//! that partition and in an active one, which closes its windows. So while a partition is behind, each key that loses
//! a window gets a mark, and the window cannot begin again:
//!
//! ```text
//! key     0 6, the record's key
//! value   the time at which its latest window has closed
//! ```

use std::sync::Arc;

use super::state::{StateStore, time_at, time_bytes};
use crate::function::by_offset::SortedRow;

pub(super) const CLOSED_KEY_PREFIX: [u8; 2] = [0, 6];

/// Whether a row is from the future. Such a row moves no time, or the rows of the present would be late behind it.
pub(crate) fn is_ahead_of_clock(time_ms: i64, now_ms: i64) -> bool {
    time_ms > now_ms
}

/// The time of a table's row, which a stored row and a change make together. A stored time in the future gives way to the
/// present, or joins would find none of the row's later versions.
pub(super) fn latest_time(stored_ms: i64, change_ms: i64, now_ms: i64) -> i64 {
    if is_ahead_of_clock(stored_ms, now_ms) && !is_ahead_of_clock(change_ms, now_ms) {
        return change_ms;
    }
    stored_ms.max(change_ms)
}

/// The source partition that a stream's row comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RowOrigin {
    /// `None` if several tasks have mixed the rows, so that only their times order them.
    pub partition: Option<i32>,
    /// That partition's time at this row; `i64::MIN` if it is unknown.
    pub time_ms: i64,
    /// Whether that time cannot make the row late.
    pub is_exempt: bool,
    /// See [`copied_from`](super::copied_from).
    pub copied_from: Option<i32>,
    /// `None` unless the task sorts its input.
    pub sorted: Option<SortedRow>,
}

/// The origin of the rows of a single partition.
impl Default for RowOrigin {
    fn default() -> RowOrigin {
        RowOrigin {
            partition: Some(0),
            time_ms: i64::MIN,
            is_exempt: true,
            copied_from: None,
            sorted: None,
        }
    }
}

/// The time up to which a task may close windows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Watermark {
    pub time_ms: i64,
    /// The time up to which a join of streams may remove rows. An idle partition holds it back, since that partition's
    /// producer may still upload their matches.
    pub expiry_ms: i64,
    /// Under a GROUP BY on the key, the time of each source partition. It is empty until they are known.
    pub partitions_ms: Option<Arc<[i64]>>,
    /// Whether an outer join or EMIT FINAL in another task emits rows with old times.
    pub expects_delayed_rows: bool,
}

/// No limit: the rows' own times close windows. That is right for a task whose only source is one partition.
impl Default for Watermark {
    fn default() -> Watermark {
        Watermark {
            time_ms: i64::MAX,
            expiry_ms: i64::MAX,
            partitions_ms: None,
            expects_delayed_rows: false,
        }
    }
}

impl Watermark {
    pub(crate) fn is_limited(&self) -> bool {
        self.time_ms < i64::MAX
    }

    /// The partition whose time closes the windows of this row, if the watermark alone does not.
    pub(super) fn closing_partition(&self, origin: RowOrigin) -> Option<i32> {
        let partitions_ms = self.partitions_ms.as_ref()?;
        let is_known = |partition: &i32| partitions_ms.is_empty() || self.partition_ms(*partition).is_some();
        origin.partition.filter(is_known)
    }

    /// The time that all source partitions have reached, as far as their own windows wait for them.
    pub(super) fn slowest_ms(&self) -> i64 {
        match &self.partitions_ms {
            Some(partitions_ms) => partitions_ms.iter().copied().min().unwrap_or(i64::MIN),
            None => i64::MAX,
        }
    }

    /// Whether a window of this partition has to stay open at a time that the watermark has passed.
    pub(super) fn keeps_open(&self, partition: Option<i32>, time_ms: i64) -> bool {
        let is_unknown = self.partitions_ms.as_ref().is_some_and(|all| all.is_empty());
        is_unknown
            || partition
                .and_then(|partition| self.partition_ms(partition))
                .is_some_and(|own_ms| own_ms < time_ms)
    }

    /// Whether a partition that was behind this time has moved since an earlier watermark.
    pub(super) fn has_moved_behind(&self, earlier: &Watermark, time_ms: i64) -> bool {
        match (&earlier.partitions_ms, &self.partitions_ms) {
            (Some(before), Some(now)) if before.len() == now.len() => {
                let mut both = before.iter().zip(now.iter());
                both.any(|(before_ms, now_ms)| *before_ms < time_ms && before_ms != now_ms)
            }
            _ => true,
        }
    }

    fn partition_ms(&self, partition: i32) -> Option<i64> {
        let index = usize::try_from(partition).ok()?;
        self.partitions_ms.as_ref()?.get(index).copied()
    }
}

/// The time at which the latest window of an encoded key has closed, if it has a mark.
pub(super) fn closed_ms(key: &[u8], state: &mut dyn StateStore) -> Option<i64> {
    time_at(&state.get(&[&CLOSED_KEY_PREFIX, key].concat())?, 8)
}

/// Marks the key of a closed window. `window_key` is an encoded key, followed by the window's bounds.
pub(super) fn mark_closed(window_key: &[u8], time_ms: i64, state: &mut dyn StateStore) {
    let key = &window_key[..window_key.len().saturating_sub(16)];
    if closed_ms(key, state) < Some(time_ms) {
        state.put(
            [&CLOSED_KEY_PREFIX, key].concat(),
            Some(time_bytes(time_ms).into()),
        );
    }
}
