//! [`StreamTime`]: the event time that a partition or task has reached.
//!
//! It is the greatest time of its rows, with one exception: a time in the future counts only until a row of the present
//! follows. So one wrong clock does not make the later rows of its partition late, and a last row can still close windows.

/// How far a right clock may be ahead of this node's.
pub const CLOCK_SKEW_MS: i64 = 5000;

#[derive(Clone, Copy, Debug, Default)]
pub struct StreamTime {
    pub time_ms: Option<i64>,
    /// Whether that time was in the future at the last row, so that it may go back.
    pub is_ahead: bool,
    /// The greatest time that it has ever had.
    pub greatest_ms: Option<i64>,
    /// The greatest time that it has had at a row of the present.
    pub greatest_present_ms: Option<i64>,
    /// The time to which it goes back.
    present_ms: Option<i64>,
}

impl StreamTime {
    pub fn restored(time_ms: Option<i64>, is_ahead: bool) -> StreamTime {
        StreamTime {
            time_ms,
            is_ahead,
            greatest_ms: time_ms,
            greatest_present_ms: time_ms,
            present_ms: None,
        }
    }

    pub fn advance(&mut self, row_ms: i64, now_ms: i64) {
        let present_end_ms = Some(now_ms.saturating_add(CLOCK_SKEW_MS));
        if self.time_ms <= present_end_ms {
            self.present_ms = self.time_ms;
        }
        self.is_ahead = Some(row_ms) > present_end_ms;
        let base_ms = if self.is_ahead {
            self.time_ms
        } else {
            self.present_ms
        };
        self.time_ms = base_ms.max(Some(row_ms));
        self.greatest_ms = self.greatest_ms.max(self.time_ms);
        if !self.is_ahead {
            self.greatest_present_ms = self.greatest_present_ms.max(self.time_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_in_the_future_counts_until_a_row_of_the_present_follows() {
        let mut time = StreamTime::default();
        for (row_ms, expected_ms) in [
            (900, 900),
            (70_000, 70_000),
            (60_000, 70_000),
            (800, 900),
            (950, 950),
        ] {
            time.advance(row_ms, 1000);
            assert_eq!(time.time_ms, Some(expected_ms));
            assert_eq!(time.is_ahead, expected_ms > 1000);
        }
        assert_eq!(time.greatest_ms, Some(70_000));
        assert_eq!(time.greatest_present_ms, Some(950));
    }
}
