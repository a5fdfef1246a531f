//! Decimals, dates and times, as they are stored and as queries give them. Pure.

use std::fmt::{self, Write};

use klamm_formats::time::days;

use super::byte_reader::{ByteReader, ParseResult};

pub(crate) const DAY_US: i64 = 86_400_000_000;

/// A decimal has nine digits in four bytes, and those that are left over in this many.
const LEFT_OVER_BYTES: [usize; 9] = [0, 1, 1, 2, 2, 3, 3, 4, 4];

pub(crate) fn decimal_bytes(digits: u8, scale: u8) -> usize {
    let bytes = |digits: u8| usize::from(digits / 9) * 4 + LEFT_OVER_BYTES[usize::from(digits % 9)];
    bytes(digits.saturating_sub(scale)) + bytes(scale)
}

/// The first bit is set unless the number is negative. A negative one has all other bits inverted.
pub(crate) fn decimal(bytes: &[u8], digits: u8, scale: u8) -> ParseResult<String> {
    let is_negative = ByteReader(bytes).byte()? < 0x80;
    let mut plain: Vec<u8> = bytes
        .iter()
        .map(|byte| if is_negative { !byte } else { *byte })
        .collect();
    plain[0] ^= 0x80;
    let whole = usize::from(digits.saturating_sub(scale));
    let nines = usize::from(scale / 9) + whole / 9;
    let groups = [whole % 9]
        .into_iter()
        .chain(std::iter::repeat_n(9, nines))
        .chain([usize::from(scale % 9)]);
    let (mut input, mut all) = (ByteReader(&plain), String::with_capacity(usize::from(digits)));
    for width in groups.filter(|width| *width > 0) {
        let _ = write!(
            all,
            "{:0width$}",
            input.uint_be(*LEFT_OVER_BYTES.get(width).unwrap_or(&4))?
        );
    }
    let (whole, fraction) = all.split_at(whole.min(all.len()));
    let whole = whole.trim_start_matches('0');
    let is_negative = is_negative && all.bytes().any(|digit| digit != b'0');
    let (sign, zero) = (
        if is_negative { "-" } else { "" },
        if whole.is_empty() { "0" } else { "" },
    );
    Ok([sign, zero, whole, if scale > 0 { "." } else { "" }, fraction].concat())
}

/// A date, with its time if it has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DateTime {
    /// Microseconds since 1970.
    Valid(i64),
    Zero(ZeroDate),
}

/// A date whose month or day is zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ZeroDate {
    year: u16,
    month: u8,
    day: u8,
    time_us: i64,
}

impl fmt::Display for ZeroDate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04}-{:02}-{:02}", self.year, self.month, self.day)?;
        match self.time_us {
            0 => Ok(()),
            us => write!(f, " {}", time_text(us)),
        }
    }
}

/// `12:34:56.000001`, for a time that is not negative.
pub(crate) fn time_text(us: i64) -> String {
    let (seconds, fraction) = (us / 1_000_000, us % 1_000_000);
    format!(
        "{:02}:{:02}:{:02}.{fraction:06}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    )
}

fn of_parts(year: u64, month: u64, day: u64, time_us: i64) -> ParseResult<DateTime> {
    if month == 0 || day == 0 {
        return Ok(DateTime::Zero(ZeroDate {
            year: year as u16,
            month: month as u8,
            day: day as u8,
            time_us,
        }));
    }
    let days = days(year.min(99_999) as i64, month as u32, day as u32);
    let days = days.ok_or_else(|| format!("the day {year:04}-{month:02}-{day:02} does not exist"))?;
    Ok(DateTime::Valid(days * DAY_US + time_us))
}

fn clock_us(hours: u64, minutes: u64, seconds: u64) -> i64 {
    (((hours * 60 + minutes) * 60 + seconds) * 1_000_000) as i64
}

/// Two digits of a second take a byte.
pub(crate) fn fraction_bytes(digits: u8) -> usize {
    usize::from(digits.div_ceil(2))
}

fn fraction_us(number: u64, bytes: usize) -> i64 {
    (number * 100_u64.pow(3 - bytes as u32)) as i64
}

/// `year 15 bits · month 4 · day 5`, lowest byte first.
pub(crate) fn date(mut input: ByteReader<'_>) -> ParseResult<DateTime> {
    let number = input.uint_le(3)?;
    of_parts(number >> 9, number >> 5 & 15, number & 31, 0)
}

/// `hours 12 bits · minutes 6 · seconds 6 · fraction`, as one signed number plus half of its range. The old format is
/// the decimal number HHMMSS.
pub(crate) fn time(mut input: ByteReader<'_>, digits: Option<u8>) -> ParseResult<i64> {
    let Some(bytes) = digits.map(fraction_bytes) else {
        let number = (input.uint_le(3)? as i64) << 40 >> 40;
        let all = number.unsigned_abs();
        return Ok(number.signum() * clock_us(all / 10_000, all / 100 % 100, all % 100));
    };
    let number = input.uint_be(3 + bytes)? as i64 - (0x80_0000 << (8 * bytes));
    let (whole, fraction) = (
        number.unsigned_abs() >> (8 * bytes),
        number.unsigned_abs() & ((1 << (8 * bytes)) - 1),
    );
    Ok(number.signum() * (clock_us(whole >> 12, whole >> 6 & 63, whole & 63) + fraction_us(fraction, bytes)))
}

/// `sign 1 bit · year * 13 + month 17 · day 5 · hours 5 · minutes 6 · seconds 6`, and the fraction. The old format is the
/// decimal number YYYYMMDDHHMMSS.
pub(crate) fn date_time(mut input: ByteReader<'_>, digits: Option<u8>) -> ParseResult<DateTime> {
    let Some(bytes) = digits.map(fraction_bytes) else {
        let number = input.uint_le(8)?;
        let pair = |binlog: u32| number / 100_u64.pow(binlog) % 100;
        return of_parts(
            number / 10_000_000_000,
            pair(4),
            pair(3),
            clock_us(pair(2), pair(1), pair(0)),
        );
    };
    let whole = input.uint_be(5)? & 0x7f_ffff_ffff;
    let time_us =
        clock_us(whole >> 12 & 31, whole >> 6 & 63, whole & 63) + fraction_us(input.uint_be(bytes)?, bytes);
    of_parts((whole >> 22) / 13, (whole >> 22) % 13, whole >> 17 & 31, time_us)
}

/// Seconds since 1970, and the fraction. Zero stands for the date of zeros.
pub(crate) fn timestamp(mut input: ByteReader<'_>, digits: Option<u8>) -> ParseResult<DateTime> {
    let us = match digits.map(fraction_bytes) {
        None => clock_us(0, 0, input.uint_le(4)?),
        Some(bytes) => clock_us(0, 0, input.uint_be(4)?) + fraction_us(input.uint_be(bytes)?, bytes),
    };
    Ok(match us {
        0 => DateTime::Zero(ZeroDate::default()),
        us => DateTime::Valid(us),
    })
}

/// `-838:59:59.5`; the seconds may be missing.
pub(crate) fn time_of_text(text: &str) -> Option<i64> {
    let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let (text, fraction) = text.split_once('.').unwrap_or((text, ""));
    let mut parts = text
        .split(':')
        .map(|part| part.parse::<u16>().ok().map(u64::from));
    let whole = clock_us(parts.next()??, parts.next()??, parts.next().unwrap_or(Some(0))?);
    let mut digits = fraction.chars().chain(std::iter::repeat('0')).take(6);
    let fraction = digits.try_fold(0, |us, digit| Some(us * 10 + i64::from(digit.to_digit(10)?)))?;
    Some(sign * (whole + fraction))
}

/// `2024-02-29`, which a time may follow.
pub(crate) fn date_time_of_text(text: &str) -> ParseResult<DateTime> {
    let (date, time) = text.split_once([' ', 'T']).unwrap_or((text, "0:0"));
    let mut parts = date
        .split('-')
        .map(|part| part.parse::<u16>().ok().map(u64::from));
    match (
        parts.next().flatten(),
        parts.next().flatten(),
        parts.next().flatten(),
        time_of_text(time),
    ) {
        (Some(year), Some(month), Some(day), Some(time_us)) => of_parts(year, month, day, time_us),
        _ if text == "0" => Ok(DateTime::Zero(ZeroDate::default())),
        _ => Err(format!("{text:.40} is no date")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_in_the_format_from_before_mysql_5_6_keep_their_sign_and_their_hours() {
        let stored = (-8_385_959_i32).to_le_bytes();
        assert_eq!(time(ByteReader(&stored), None).ok(), time_of_text("-838:59:59"));
        let stored = 20_240_229_123_456_u64.to_le_bytes();
        assert_eq!(
            date_time(ByteReader(&stored), None),
            date_time_of_text("2024-02-29 12:34:56")
        );
        assert!(date_time_of_text("2023-02-30").is_err());
    }
}
