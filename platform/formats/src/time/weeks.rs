//! [`WeekFields`]: finds the day that a text names by its week. As in the United States, a week begins on Sunday, and the
//! first week of a year or a month is the one with its first day.

use super::calendar::{civil, days};

/// The fields of `SimpleDateFormat` that count in weeks, as they were parsed.
#[derive(Default)]
pub(crate) struct WeekFields {
    /// `Y`: the year of the week's Saturday.
    pub has_week_year: bool,
    /// `w`
    pub week_of_year: Option<i64>,
    /// `W`
    pub week_of_month: Option<i64>,
    /// `F`: 2 for the second Monday of a month.
    pub weekday_of_month: Option<i64>,
    /// `u` or `E`: from 1 for Monday to 7 for Sunday.
    pub weekday: Option<i64>,
}

impl WeekFields {
    /// The day, counted from 1970, for a text without a day of the month. `None` if there is no such week.
    pub(crate) fn day(&self, year: i64, month: Option<u32>) -> Option<i64> {
        let since_sunday = self.weekday.map_or(0, |weekday| weekday % 7);
        // A week year without a week or a month means its first week.
        let has_only_week_year = self.has_week_year && month.is_none();
        if let Some(week) = self.week_of_year.or(has_only_week_year.then_some(1)) {
            let sunday = sunday_of_week(days(year, 1, 1)?, week);
            // A week belongs to the year of its Saturday.
            let (week_year, ..) = civil(sunday + 6);
            return (week_year == year).then_some(sunday + since_sunday);
        }
        let month = month.unwrap_or(1);
        let first = days(year, month, 1)?;
        let is_in_month =
            |day| matches!(civil(day), (its_year, its_month, _) if its_year == year && its_month == month);
        if let Some(week) = self.week_of_month {
            let sunday = sunday_of_week(first, week);
            return (is_in_month(sunday) || is_in_month(sunday + 6)).then_some(sunday + since_sunday);
        }
        if self.weekday.is_none() && self.weekday_of_month.is_none() {
            return Some(first);
        }
        let first_such_weekday = first + (since_sunday - days_since_sunday(first)).rem_euclid(7);
        let day = first_such_weekday + 7 * (self.weekday_of_month.unwrap_or(1) - 1);
        is_in_month(day).then_some(day)
    }
}

fn days_since_sunday(day: i64) -> i64 {
    // 1970 began on a Thursday.
    (day + 4).rem_euclid(7)
}

/// The start of a week, where week 1 is the one with `first_day`.
fn sunday_of_week(first_day: i64, week: i64) -> i64 {
    first_day - days_since_sunday(first_day) + 7 * (week - 1)
}
