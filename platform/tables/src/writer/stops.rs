//! Decides when a table stops, since going on would give readers wrong rows. `klamm table sync --accept-differences` ends
//! each stop.

use super::TableWriter;
use crate::rows::Mode;
use crate::stale_rows::StaleNotice;
use crate::status_log::{self, TableStatus};
use crate::table::Table;

impl TableWriter<'_> {
    /// A connector's notice that the source has lost rows which the table may have, and what that means.
    fn stale_notice(&self, table: &Table) -> Option<(StaleNotice, String)> {
        let status_log = self.node.status_log.borrow();
        let notice = status_log.stale_notices.get(&*self.spec.topic)?;
        if self.spec.mode != Mode::Upsert || notice.topic_id != self.spec.topic_id {
            return None;
        }
        let first_offsets = Some(&*table.state.first_offsets).filter(|offsets| !offsets.is_empty());
        let message = notice.message(first_offsets.unwrap_or(table.began_offsets()))?;
        Some((notice.clone(), message))
    }

    /// The offsets that the table must not pass: up to them, it is equal to an earlier state of its source.
    pub(super) fn stop_offsets(&self, table: &Table) -> Option<Vec<i64>> {
        self.stale_notice(table).map(|(notice, _)| notice.offsets)
    }

    pub(super) fn has_stopped_reading(&self, table: &Table) -> bool {
        let has_reached = |ends: Vec<i64>| status_log::distance(&table.progress.offsets, &ends) == 0;
        table.has_refused_truncate() || self.stop_offsets(table).is_some_and(has_reached)
    }

    /// Why the committed rows differ from the source. A connector's notice says best what has happened.
    pub(super) fn inconsistency(&self, table: &Table) -> Option<String> {
        let stale = self
            .stale_notice(table)
            .filter(|_| table.rows.rows() > 0 || self.has_stopped_reading(table));
        (stale.map(|(_, message)| message)).or_else(|| table.state.difference().map(str::to_owned))
    }

    /// Whether a table that was written again may lack rows of the one that it is to replace.
    pub(super) fn lacks_rows_of_predecessor(&self, table: &Table) -> bool {
        let status_log = self.node.status_log.borrow();
        let previous = status_log.predecessor(&TableStatus::of(self.spec));
        let Some(previous) = previous.filter(|previous| previous.rows > 0) else {
            return false;
        };
        let progress = &table.progress;
        let has_lost_records = status_log::distance(&previous.began_offsets, table.began_offsets()) > 0
            || progress.missed > progress.compacted;
        // Compaction leaves the first offset as it is. With upserts, it removes only rows that are replaced anyway.
        let previous_count = previous.rows + previous.rejects - previous.rewound;
        let has_fewer_records = [previous.mode, self.spec.mode] == [Mode::Append; 2]
            && progress.account.read.cast_signed() < previous_count;
        has_lost_records || has_fewer_records
    }
}
