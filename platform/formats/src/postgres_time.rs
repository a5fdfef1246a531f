//! Converts dates and times in PostgreSQL's text format (DateStyle ISO) to numbers.

use crate::time;

/// Seconds of a day.
const DAY_SECONDS: i64 = 86_400;
const DAY_US: i128 = 86_400_000_000;

/// Converts `2024-02-29` or `0044-03-15 BC` to days since 1970.
pub fn days(text: &str) -> Option<i64> {
    let (text, before_christ) = match text.strip_suffix(" BC") {
        Some(text) => (text, true),
        None => (text, false),
    };
    let mut parts = text.splitn(3, '-');
    let mut part = || parts.next()?.parse::<i64>().ok();
    let (year, month, day) = (part()?, part()?, part()?);
    let year = if before_christ { 1 - year } else { year };
    time::days(year, month.try_into().ok()?, day.try_into().ok()?)
}

/// Converts `12:34:56.789` to microseconds since midnight; with an offset, to UTC.
pub fn time_of_day_us(text: &str) -> Option<i64> {
    let (text, offset_seconds) = match text.rfind(['+', '-']) {
        Some(at) => (&text[..at], offset_seconds(&text[at..])?),
        None => (text, 0),
    };
    let (text, fraction) = text.split_once('.').unwrap_or((text, ""));
    let mut parts = text.splitn(3, ':');
    let mut part = || parts.next()?.parse::<i64>().ok();
    let seconds = part()? * 3600 + part()? * 60 + part()?;
    let digits: String = fraction.chars().chain("000000".chars()).take(6).collect();
    Some((seconds - offset_seconds) * 1_000_000 + digits.parse::<i64>().ok()?)
}

/// Converts `+02`, `-03:30` or `+01:02:03` to seconds.
fn offset_seconds(text: &str) -> Option<i64> {
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let mut seconds = 0;
    for (part, factor) in text[1..].split(':').zip([3600, 60, 1]) {
        seconds += part.parse::<i64>().ok()? * factor;
    }
    Some(sign * seconds)
}

/// The number of PostgreSQL's JDBC driver for `infinity` or `-infinity`. It is the same in every unit.
pub fn infinity(text: &str) -> Option<i64> {
    match text {
        "infinity" => Some(9_223_372_036_825_200_000),
        "-infinity" => Some(-9_223_372_036_832_400_000),
        _ => None,
    }
}

/// Converts `2024-02-29 12:34:56.789+00` to microseconds since 1970. Without an offset, it is UTC.
pub fn instant_us(text: &str) -> Option<i64> {
    infinity(text).or_else(|| finite_us(text)?.try_into().ok())
}

/// The same for finite times. PostgreSQL counts from 2000, so its last 30 years need more than 64 bits.
pub fn finite_us(text: &str) -> Option<i128> {
    let (text, before_christ) = match text.strip_suffix(" BC") {
        Some(text) => (text, " BC"),
        None => (text, ""),
    };
    let (date, time) = text.split_once([' ', 'T'])?;
    let days = days(&format!("{date}{before_christ}"))?;
    Some(i128::from(days) * DAY_US + i128::from(time_of_day_us(time)?))
}

/// `2024-02-29 12:34:56.789000+00`, which PostgreSQL accepts with and without a time zone in the column's type.
pub fn instant_text(us: i64) -> String {
    let (seconds, fraction) = (us.div_euclid(1_000_000), us.rem_euclid(1_000_000));
    let (days, seconds) = (seconds.div_euclid(DAY_SECONDS), seconds.rem_euclid(DAY_SECONDS));
    let (year, month, day) = time::civil(days);
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    let (year, era) = if year > 0 { (year, "") } else { (1 - year, " BC") };
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}.{fraction:06}+00{era}")
}

/// The text of ranges of `timestamptz`, as a session in UTC prints it. Each bound stands between quotes, which an array
/// escapes.
pub fn ranges_in_utc(text: &str) -> String {
    let in_utc = |chunk: &str| {
        let bound = chunk.trim_end_matches(['"', '\\']);
        let us = finite_us(bound)?;
        let days = i64::try_from(us.div_euclid(DAY_US)).ok()?;
        let clock = instant_text(i64::try_from(us.rem_euclid(DAY_US)).ok()?);
        let clock = clock
            .split([' ', '+'])
            .nth(1)?
            .trim_end_matches('0')
            .trim_end_matches('.');
        let (year, month, day) = time::civil(days);
        let (year, era) = if year > 0 { (year, "") } else { (1 - year, " BC") };
        let end = &chunk[bound.len()..];
        Some(format!("{year:04}-{month:02}-{day:02} {clock}+00{era}{end}"))
    };
    let chunks = text.split_inclusive('"');
    chunks
        .map(|chunk| in_utc(chunk).unwrap_or_else(|| chunk.to_owned()))
        .collect()
}

/// `2024-02-29T12:34:56.789Z`, with this many digits of the second. As in Java, 1 BC is the year 0.
pub fn instant_iso(us: impl Into<i128>, digits: usize) -> String {
    let us = us.into();
    let (days, rest) = (us.div_euclid(DAY_US) as i64, us.rem_euclid(DAY_US) as i64);
    let (year, month, day) = time::civil(days);
    let sign = match year {
        ..0 => "-",
        0..=9999 => "",
        _ => "+",
    };
    let length = if digits == 0 { 8 } else { 9 + digits.min(6) };
    let time = &instant_text(rest)["1970-01-01 ".len()..][..length];
    format!("{sign}{:04}-{month:02}-{day:02}T{time}Z", year.abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_the_same_text_in_every_time_zone() {
        for (text, expected) in [
            (
                r#"["2024-03-01 00:30:00.5+01",infinity)"#,
                r#"["2024-02-29 23:30:00.5+00",infinity)"#,
            ),
            (
                r#"{"(,\"0044-03-15 12:34:08+00:34:08 BC\")",empty}"#,
                r#"{"(,\"0044-03-15 12:00:00+00 BC\")",empty}"#,
            ),
        ] {
            assert_eq!(ranges_in_utc(text), expected);
        }
    }

    #[test]
    fn dates_and_times_are_numbers_since_1970() {
        for (text, expected) in [
            ("1970-01-01", 0),
            ("2000-02-29", 11_016),
            ("1969-12-31", -1),
            ("0001-01-01 BC", -719_528),
        ] {
            assert_eq!(days(text), Some(expected), "{text}");
        }
        for (text, expected) in [
            ("1970-01-01 00:00:01.5", 1_500_000),
            ("1970-01-01 02:00:00+02", 0),
            ("1969-12-31 23:59:59.999999+00", -1),
            ("1970-01-01 00:00:00-03:30", 12_600_000_000),
        ] {
            assert_eq!(instant_us(text), Some(expected), "{text}");
        }
        assert_eq!(time_of_day_us("24:00:00"), Some(86_400_000_000));
        for bad in ["", "x", "2024", "2024-13-01", "2024-01-01"] {
            assert_eq!(instant_us(bad), None, "{bad}");
        }
    }

    #[test]
    fn an_instant_reads_back_from_its_text() {
        for us in [
            0,
            -1,
            1_709_210_096_789_000,
            -62_135_596_800_000_001,
            253_402_300_799_999_999,
        ] {
            assert_eq!(instant_us(&instant_text(us)), Some(us));
        }
    }
}
