//! Converts between days since 1970 and dates.

use chrono::{Datelike, Days, NaiveDate};

/// The milliseconds of a day.
pub const DAY_MS: i64 = 86_400_000;

const EPOCH: NaiveDate = NaiveDate::from_ymd_opt(1970, 1, 1).expect("that day exists");

// The Gregorian calendar repeats every 400 years. Timestamps reach much further than chrono's years, so chrono gets
// only the remainder.
const CYCLE_YEARS: i64 = 400;
const CYCLE_DAYS: i64 = 146_097;

/// The day of a timestamp, counted from 1970.
pub fn day_of(timestamp: i64) -> i32 {
    let day = timestamp.div_euclid(DAY_MS);
    i32::try_from(day).unwrap_or(if day < 0 { i32::MIN } else { i32::MAX })
}

/// The milliseconds since midnight.
pub fn time_of(timestamp: i64) -> i32 {
    i32::try_from(timestamp.rem_euclid(DAY_MS)).expect("a day has fewer milliseconds")
}

/// Year, month and day of a day counted from 1970.
pub fn civil(days: i64) -> (i64, u32, u32) {
    let within = Days::new(days.rem_euclid(CYCLE_DAYS).cast_unsigned());
    let date = EPOCH + within;
    let year = i64::from(date.year()) + days.div_euclid(CYCLE_DAYS) * CYCLE_YEARS;
    (year, date.month(), date.day())
}

/// The day, counted from 1970; `None` if the month has no such day.
pub fn days(year: i64, month: u32, day: u32) -> Option<i64> {
    if !(-999_999_999..=999_999_999).contains(&year) {
        return None;
    }
    let date = NaiveDate::from_ymd_opt(year.rem_euclid(CYCLE_YEARS).try_into().ok()?, month, day)?;
    Some((date - EPOCH).num_days() + year.div_euclid(CYCLE_YEARS) * CYCLE_DAYS)
}

/// The number of days in a month.
pub(crate) fn month_length(year: i64, month: u32) -> u32 {
    (28..=31)
        .rfind(|day| days(year, month, *day).is_some())
        .unwrap_or(31)
}
