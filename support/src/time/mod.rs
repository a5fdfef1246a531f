//! The reader of times that people and programs write: in commands, in the console, and in delivery headers.
//!
//! A time is a number since 1970, or a date as ISO 8601, RFC 2822, Python, Java, Go, JavaScript or `date` print it.
//! The reader does not guess. [`instant_ms`] refuses a time that has several meanings, and [`WrittenTime::latest_ms`]
//! gives the last of them. It has no clock, and no database of time zones.

mod duration;
#[cfg(test)]
mod tests;
mod zone;

use chrono::{Datelike, NaiveDate, NaiveDateTime, NaiveTime, Timelike, Weekday};
use thiserror::Error;

pub use self::duration::{duration_ms, iso_duration_ms};
use self::zone::TimeZone;

/// No spelling of a time is longer.
const TEXT_BYTES_MAX: usize = 200;

const NS_PER_MS: i128 = 1_000_000;
const NS_PER_SECOND: i128 = 1_000_000_000;

/// The end of the year 9999 in seconds, and a day of 1978 in milliseconds.
const LAST_SECOND: f64 = 253_402_300_799.0;

/// Why a text is not one point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TimeError {
    /// It has none of the known forms.
    #[error(
        "a time is expected: 2026-01-31, 2026-01-31T12:00:00+01:00 (UTC without a zone), seconds or milliseconds since \
         1970, or how long ago: 90s, 15m, 2h, 7d"
    )]
    Invalid,
    /// It is a number whose size does not tell its unit.
    #[error(
        "this number is no clear time in seconds or milliseconds since 1970: write a date, such as \
         2026-01-31T12:00:00Z, or how long ago, such as 90s"
    )]
    AmbiguousNumber,
    /// Its zone is unknown, or has an abbreviation that several zones share.
    #[error(
        "the name of its time zone is unknown here, or has several meanings: write the offset, such as -08:00"
    )]
    AmbiguousZone,
}

/// Reads a [time](WrittenTime::parse), or how long before `now_ms` it is (`90s`, `1h30m`, `7d`). Returns milliseconds
/// since 1970. A time without a zone is in UTC.
///
/// # Errors
/// If the text is not exactly one point in time.
pub fn instant_ms(text: &str, now_ms: i64) -> Result<i64, TimeError> {
    let ms = match duration::ago_ms(text.trim()) {
        Some(ago_ms) => now_ms.saturating_sub(ago_ms),
        None => to_ms(
            WrittenTime::parse(text)?
                .utc_ns()
                .ok_or(TimeError::AmbiguousZone)?,
        ),
    };
    // As seconds, `date +%Y%m%d%H` gives a time in the next decade, before which a command would find every record.
    if ms > now_ms && is_compact_hour(text.trim()) {
        return Err(TimeError::AmbiguousNumber);
    }
    // Negative timestamps have special meanings in ListOffsets.
    Ok(ms.max(0))
}

/// A time as it was written, which may leave its offset from UTC open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrittenTime {
    /// Nanoseconds since 1970 on the clock of its zone.
    local_ns: i128,
    zone: TimeZone,
    has_time_of_day: bool,
}

impl WrittenTime {
    /// Reads a [date](WrittenTime::parse_date), or seconds, milliseconds, microseconds or nanoseconds since 1970.
    ///
    /// # Errors
    /// [`TimeError::Invalid`], [`TimeError::AmbiguousNumber`].
    pub fn parse(text: &str) -> Result<WrittenTime, TimeError> {
        let text = text.trim();
        let Some(count) = duration::number(text) else {
            return WrittenTime::parse_date(text).ok_or(TimeError::Invalid);
        };
        let ms = epoch_ms(count).filter(|_| !is_compact_date(text));
        Ok(WrittenTime {
            local_ns: i128::from(ms.ok_or(TimeError::AmbiguousNumber)?) * NS_PER_MS,
            zone: TimeZone::UTC,
            has_time_of_day: true,
        })
    }

    /// Reads a date, which a time of day and a zone may follow. `01/02/2030` is refused, as countries differ on it.
    pub fn parse_date(text: &str) -> Option<WrittenTime> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let text = normalized(text);
        let mut words: Vec<&str> = text.split_whitespace().collect();
        let weekday = words.first()?.parse::<Weekday>().ok();
        if weekday.is_some() {
            words.remove(0);
        }
        // Java's `Date` and Unix's `date` have the year last.
        if let [_, _, time, .., year] = words[..]
            && time.contains(':')
            && year.len() == 4
            && starts_with_year(year)
        {
            words[2..].rotate_right(1);
        }
        let text = words.join(" ");
        let (date, rest) = split_date(&text)?;
        if weekday.is_some_and(|weekday| weekday != date.weekday()) {
            return None;
        }
        let rest = rest.strip_prefix(['T', ' ']).unwrap_or(rest);
        let has_time_of_day = !rest.is_empty();
        let (time, zone) = match has_time_of_day {
            true => split_time_of_day(rest)?,
            false => (NaiveTime::MIN, ""),
        };
        let local = date.and_time(time).and_utc();
        Some(WrittenTime {
            local_ns: i128::from(local.timestamp()) * NS_PER_SECOND + i128::from(local.nanosecond()),
            zone: TimeZone::parse(zone)?,
            has_time_of_day,
        })
    }

    /// Whether it is more than a date.
    pub fn has_time_of_day(self) -> bool {
        self.has_time_of_day
    }

    /// Whether its offset from UTC is known.
    pub fn is_exact(self) -> bool {
        matches!(self.zone, TimeZone::Offset { .. })
    }

    /// Nanoseconds since 1970. A time without a zone is in UTC; `None` if it names a zone of unknown offset.
    pub fn utc_ns(self) -> Option<i128> {
        match self.zone {
            TimeZone::Missing => Some(self.local_ns),
            TimeZone::Offset { minutes } => Some(self.at_offset(minutes)),
            TimeZone::Ambiguous { .. } => None,
        }
    }

    /// The moment when this time has come in every zone that it may be meant for, in milliseconds since 1970.
    pub fn latest_ms(self) -> i64 {
        to_ms(self.at_offset(self.zone.westmost_minutes()))
    }

    fn at_offset(self, minutes: i32) -> i128 {
        self.local_ns - i128::from(minutes) * 60 * NS_PER_SECOND
    }
}

fn to_ms(ns: i128) -> i64 {
    i64::try_from(ns.div_euclid(NS_PER_MS)).unwrap_or(i64::MAX)
}

/// The milliseconds of a number since 1970, whose size tells its unit. Seconds begin in 2001, as a smaller number is
/// more likely a duration, an offset or a date such as 20300101. From 2286 on, they might be milliseconds.
fn epoch_ms(count: f64) -> Option<i64> {
    let ms = match count {
        0.0 => 0.0,
        1e9..1e10 => count * 1e3,
        1e10..1e15 if count > LAST_SECOND => count,
        1e15..1e18 => count / 1e3,
        1e18..1e19 => count / 1e6,
        _ => return None,
    };
    Some(ms.round() as i64)
}

/// Whether a number is also a date with a time, such as 20300101080000.
fn is_compact_date(text: &str) -> bool {
    let date = NaiveDateTime::parse_from_str(text, "%Y%m%d%H%M%S");
    text.len() == 14 && date.is_ok_and(|date| (1970..2286).contains(&date.year()))
}

/// Whether a number is also a date with an hour, such as 2030010108.
fn is_compact_hour(text: &str) -> bool {
    text.len() == 10
        && text.bytes().all(|byte| byte.is_ascii_digit())
        && is_compact_date(&format!("{text}0000"))
}

/// The text in capitals, with a point before the fraction of a second, and without commas.
fn normalized(text: &str) -> String {
    let bytes = text.as_bytes();
    let is_decimal =
        |at: usize| at >= 3 && bytes[at - 3] == b':' && bytes.get(at + 1).is_some_and(u8::is_ascii_digit);
    let letters = text.char_indices().map(|(at, letter)| match letter {
        ',' if is_decimal(at) => '.',
        ',' => ' ',
        '\u{2212}' => '-',
        _ => letter.to_ascii_uppercase(),
    });
    letters.collect()
}

fn starts_with_year(text: &str) -> bool {
    text.bytes().take_while(u8::is_ascii_digit).count() >= 4
}

/// The date at the start of a text, and the rest.
fn split_date(text: &str) -> Option<(NaiveDate, &str)> {
    let parse = |format: &str| NaiveDate::parse_and_remainder(text, format).ok();
    // Without this check, chrono would read the day of 31-01-26 as a year. Java puts a sign before five digits.
    if starts_with_year(text.strip_prefix('+').unwrap_or(text)) {
        let is_compact = text.find('T') == Some(8) && !text[..8].contains(['-', '/']);
        return match is_compact {
            true => parse("%Y%m%d"),
            false => parse("%Y-%m-%d").or_else(|| parse("%Y/%m/%d")),
        };
    }
    let Some((date, rest)) = parse("%d %B %Y").or_else(|| parse("%d-%B-%Y")) else {
        return parse("%B %d %Y").filter(|(date, _)| date.year() >= 1000);
    };
    match date.year() {
        // RFC 822 and RFC 850 have two digits. From 69 on, programs differ on the century.
        year @ 0..69 => Some((date.with_year(2000 + year)?, rest)),
        1000.. => Some((date, rest)),
        _ => None,
    }
}

/// The time of day at the start of a text, with its AM or PM, and the rest.
fn split_time_of_day(text: &str) -> Option<(NaiveTime, &str)> {
    let parse = |format: &str| NaiveTime::parse_and_remainder(text, format).ok();
    let is_compact = text.bytes().take_while(u8::is_ascii_digit).count() == 6;
    let (time, rest) = match is_compact {
        true => parse("%H%M%S%.f"),
        false => parse("%H:%M:%S%.f").or_else(|| parse("%H:%M")),
    }?;
    let rest = rest.trim_start();
    let letters = rest.bytes().take_while(u8::is_ascii_alphabetic).count();
    let hour = match (&rest[..letters], time.hour()) {
        ("AM", hour @ 1..=12) => hour % 12,
        ("PM", hour @ 1..=12) => hour % 12 + 12,
        ("AM" | "PM", _) => return None,
        _ => return Some((time, rest)),
    };
    Some((time.with_hour(hour)?, &rest[letters..]))
}
