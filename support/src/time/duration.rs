//! Durations, in the spellings of ISO 8601, Go and Python.

use chrono::NaiveTime;

const SECOND_MS: f64 = 1_000.0;
const MINUTE_MS: f64 = 60.0 * SECOND_MS;
const HOUR_MS: f64 = 60.0 * MINUTE_MS;
const DAY_MS: f64 = 24.0 * HOUR_MS;

/// Reads a number of milliseconds, or a duration as ISO 8601, Python or Go print it. It may be negative.
pub fn duration_ms(text: &str) -> Option<i64> {
    let ms = number(text)
        .or_else(|| iso_ms(text))
        .or_else(|| timedelta_ms(text))
        .or_else(|| go_duration_ms(text))?;
    Some(ms.round() as i64)
}

/// Reads an ISO 8601 duration that is not negative, such as `P1DT2H3M4.5S`, in any case. Months and years are refused,
/// as they have no fixed length.
pub fn iso_duration_ms(text: &str) -> Option<i64> {
    whole_ms(iso_ms(text)?)
}

/// Reads how long ago a time is. Smaller units are left out: `1767225600000ms` is more likely a time since 1970.
pub(super) fn ago_ms(text: &str) -> Option<i64> {
    let units = [("d", DAY_MS), ("h", HOUR_MS), ("m", MINUTE_MS), ("s", SECOND_MS)];
    whole_ms(sum_of_units(text, &units).filter(|_| !text.is_empty() && !text.contains('-'))?)
}

pub(super) fn number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

fn whole_ms(ms: f64) -> Option<i64> {
    (0.0..i64::MAX as f64).contains(&ms).then(|| ms.round() as i64)
}

fn iso_ms(text: &str) -> Option<f64> {
    let text = text.to_ascii_uppercase();
    let text = text.strip_prefix('P').filter(|rest| rest.len() > 1)?;
    let (days, time) = text.split_once('T').unwrap_or((text, ""));
    let days_ms = sum_of_units(days, &[("W", 7.0 * DAY_MS), ("D", DAY_MS)])?;
    Some(days_ms + sum_of_units(time, &[("H", HOUR_MS), ("M", MINUTE_MS), ("S", SECOND_MS)])?)
}

/// `1h2m3.5s`.
fn go_duration_ms(text: &str) -> Option<f64> {
    let units = [
        ("d", DAY_MS),
        ("h", HOUR_MS),
        ("m", MINUTE_MS),
        ("s", SECOND_MS),
        ("ms", 1.0),
        ("µs", 1e-3),
        ("us", 1e-3),
        ("ns", 1e-6),
    ];
    sum_of_units(text, &units).filter(|_| !text.is_empty())
}

/// Python's `2 days, 1:02:03.500000`.
fn timedelta_ms(text: &str) -> Option<f64> {
    let with_days = text.split_once(" days, ").or_else(|| text.split_once(" day, "));
    let (days, time) = with_days.unwrap_or(("0", text));
    let time = NaiveTime::parse_from_str(time, "%H:%M:%S%.f").ok()?;
    Some(number(days)? * DAY_MS + (time - NaiveTime::MIN).num_milliseconds() as f64)
}

/// The milliseconds of a series of numbers, each followed by one of these units.
fn sum_of_units(mut text: &str, units: &[(&str, f64)]) -> Option<f64> {
    let mut sum_ms = 0.0;
    while !text.is_empty() {
        let (count, rest) = text.split_at(text.find(char::is_alphabetic)?);
        let (unit, rest) = rest.split_at(
            rest.find(|next: char| !next.is_alphabetic())
                .unwrap_or(rest.len()),
        );
        let (_, unit_ms) = units.iter().find(|(name, _)| *name == unit)?;
        sum_ms += number(count)? * unit_ms;
        text = rest;
    }
    Some(sum_ms)
}
