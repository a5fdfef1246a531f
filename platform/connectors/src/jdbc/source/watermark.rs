//! Finds the watermark: the position up to which no more rows can appear.
//!
//! A transaction takes its number or time when it writes, and may commit after one that took a higher one. So the
//! reader notes the highest visible number, and then the transactions that write to the table. Once these have ended,
//! every row up to that number is visible or will never be.
//!
//! `postgres` and `mysql` say how each database reports its writers, and which writers it does not report.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::criteria::TableOffset;

/// The first pause while writers are waited for. It grows with the time that they have taken.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// After this time, the task's status says why no rows come.
pub(crate) const WARN_AFTER: Duration = Duration::from_secs(60);

/// The position up to which to read, or the pause before the next poll while writers have to end first.
pub(crate) type WatermarkResult = Result<TableOffset, Duration>;

/// A position that waits for writers.
#[derive(Debug)]
struct PendingWatermark {
    until: TableOffset,
    writers: BTreeSet<String>,
    since: Instant,
    /// Set once the wait has taken long.
    warning: Option<String>,
}

/// Tracks the watermark of one table or query.
#[derive(Debug, Default)]
pub(crate) struct Watermark(Option<PendingWatermark>);

impl Watermark {
    /// Takes the current end of the table and its writers; returns the position up to which to read. In a warning, `hint`
    /// follows the writers.
    ///
    /// # Errors
    /// The pause before the next poll, while writers have to end first.
    pub(crate) fn advance_watermark(
        &mut self,
        end: TableOffset,
        writers: &str,
        topic: &str,
        now: Instant,
        hint: &str,
    ) -> WatermarkResult {
        let writers: BTreeSet<String> = writers.split_whitespace().map(str::to_owned).collect();
        if writers.is_empty() {
            self.0 = None;
            return Ok(end);
        }
        if let Some(pending) = &mut self.0 {
            pending.writers.retain(|writer| writers.contains(writer));
        }
        if let Some(settled) = self.0.take_if(|pending| pending.writers.is_empty()) {
            return Ok(settled.until);
        }
        let pending = self.0.get_or_insert(PendingWatermark {
            until: end,
            writers,
            since: now,
            warning: None,
        });
        let waited = now - pending.since;
        if waited >= WARN_AFTER && pending.warning.is_none() {
            let writers = Vec::from_iter(pending.writers.iter().take(100));
            pending.warning = Some(format!(
                "new rows for {topic} wait for open transactions that may write to the table: {writers:?} {hint}"
            ));
        }
        Err(waited.max(PAUSE_MIN))
    }

    /// The warning about a wait that takes long.
    pub(crate) fn warning(&self) -> Option<String> {
        self.0.as_ref()?.warning.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_read_once_the_writers_of_their_time_have_ended() {
        let mut watermark = Watermark::default();
        let mut advance_watermark = |end, writers| {
            let end = TableOffset {
                incrementing: Some(end),
                timestamp_us: None,
            };
            watermark
                .advance_watermark(end, writers, "t", Instant::now(), "")
                .ok()?
                .incrementing
        };
        assert_eq!(advance_watermark(1, ""), Some(1));
        assert_eq!(advance_watermark(3, "a b"), None);
        assert_eq!(advance_watermark(5, "b c"), None);
        assert_eq!(
            advance_watermark(7, "c d"),
            Some(3),
            "later writers hold up only later rows"
        );
        assert_eq!(advance_watermark(9, "d"), None);
        assert_eq!(advance_watermark(11, ""), Some(11));
        assert_eq!(advance_watermark(13, "a b"), None);
        assert_eq!(advance_watermark(13, "a"), None);
        assert_eq!(
            advance_watermark(13, "b"),
            Some(13),
            "a writer that has ended once is not waited for again"
        );
    }
}
