//! Reads the time in a record's field, for `timestamp.extractor=RecordField`. Pure.

use chrono::{NaiveDate, NaiveTime};
use klamm_connect_runtime::data::{Data, Value};

use crate::sinks::row::{LogicalValue, SECOND_NS};

/// Milliseconds since 1970; `None` if the value is no time.
pub(crate) fn time_ms(data: &Data) -> Option<i64> {
    let ms = match (
        LogicalValue::from_value(data.schema.as_deref(), &data.value),
        &data.value,
    ) {
        (Some(LogicalValue::Instant(ns)), _) => ns.div_euclid(SECOND_NS / 1000).try_into().ok()?,
        (Some(LogicalValue::Date(days)), _) => days.checked_mul(86_400_000)?,
        (None, Value::Int(ms)) => return Some(*ms),
        (None, Value::String(text)) => return iso_ms(text),
        _ => return None,
    };
    // The years from 1 to 9999.
    (-62_135_596_800_000..253_402_300_800_000)
        .contains(&ms)
        .then_some(ms)
}

/// Reads a date of ISO 8601 with an optional time and offset, as Joda-Time does. Without an offset, it is UTC.
fn iso_ms(text: &str) -> Option<i64> {
    let (date, time) = text.split_once(['T', 't', ' ']).unwrap_or((text, "00"));
    let date = NaiveDate::parse_from_str(date, "%Y-%m-%d")
        .ok()
        .filter(|_| date.find('-') == Some(4))?;
    let (clock, offset) = time.split_at(time.find(['Z', 'z', '+', '-']).unwrap_or(time.len()));
    let (clock, fraction) = clock.split_once(['.', ',']).unwrap_or((clock, ""));
    // Joda-Time would read a fraction after the minutes as a part of a minute.
    if !fraction.bytes().all(|digit| digit.is_ascii_digit()) || !fraction.is_empty() && clock.len() != 8 {
        return None;
    }
    let offset_s = match offset.split_at(offset.len().min(1)) {
        ("" | "Z" | "z", "") => 0,
        ("+", digits) => seconds(digits)?,
        ("-", digits) => -seconds(digits)?,
        _ => return None,
    };
    let utc_s = date.and_time(NaiveTime::MIN).and_utc().timestamp() + seconds(clock)? - offset_s;
    Some(utc_s * 1000 + format!("{fraction:0<3.3}").parse::<i64>().ok()?)
}

/// Reads `02`, `0230`, `02:30` or `02:30:15`.
fn seconds(text: &str) -> Option<i64> {
    let digits = text.replace(':', "");
    let is_paired = text
        .split(':')
        .all(|part| !part.is_empty() && part.len().is_multiple_of(2));
    if !is_paired || digits.len() > 6 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let number: i64 = format!("{digits:0<6}").parse().ok()?;
    let [hours, minutes, seconds] = [number / 10_000, number / 100 % 100, number % 100];
    // PostgreSQL and ISO 8601 have 24:00:00, and a minute may have a leap second.
    (hours <= 24 && minutes < 60 && seconds <= 60).then_some(hours * 3600 + minutes * 60 + seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_an_offset_gives_the_same_instant() {
        let noon_ms = 1_726_142_400_000;
        for (text, expected) in [
            ("2024-09-12T14:00:00+0200", Some(noon_ms)),
            ("2024-09-12T14:00:00.5+02:00", Some(noon_ms + 500)),
            ("2024-09-12 14:00:00,123456+02", Some(noon_ms + 123)),
            ("2024-09-12T08:30-0330", Some(noon_ms)),
            ("2024-09-12T12Z", Some(noon_ms)),
            ("2024-09-12", Some(noon_ms - 12 * 3_600_000)),
            ("2024-09-12T14:00:00+200", None),
            ("2024-09-12T14:00:00+9900", None),
            ("2024-09-12T99:00:00", None),
            ("2024-09-31T00:00:00Z", None),
        ] {
            assert_eq!(iso_ms(text), expected, "{text}");
        }
    }
}
