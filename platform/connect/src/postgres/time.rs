//! Converts dates and times in PostgreSQL's text format (DateStyle ISO, TimeZone UTC) to numbers.

/// Seconds of a day.
const DAY_SECONDS: i64 = 86_400;

/// A time after all others.
const INFINITY: &str = "infinity";

/// Converts `2024-02-29` or `0044-03-15 BC` to days since 1970.
pub fn days(text: &str) -> Option<i64> {
    let (text, before_christ) = match text.strip_suffix(" BC") {
        Some(text) => (text, true),
        None => (text, false),
    };
    let mut parts = text.splitn(3, '-');
    let mut part = || parts.next()?.parse::<i64>().ok();
    let (year, month, day) = (part()?, part()?, part()?);
    if !(1..=12).contains(&month) || !(1..=31).contains(&day) {
        return None;
    }
    Some(days_from_civil(
        if before_christ { 1 - year } else { year },
        month,
        day,
    ))
}

/// Years begin in March, so a leap day is the last day; every 400 years have the same number of days.
pub fn days_from_civil(year: i64, month: i64, day: i64) -> i64 {
    let year = if month <= 2 { year - 1 } else { year };
    let era = year.div_euclid(400);
    let year_of_era = year.rem_euclid(400);
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
    era * 146_097 + day_of_era - 719_468
}

/// Year, month and day of a number of days since 1970.
pub fn civil_from_days(days: i64) -> (i64, i64, i64) {
    let days = days + 719_468;
    let era = days.div_euclid(146_097);
    let day_of_era = days.rem_euclid(146_097);
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month + 2) / 5 + 1;
    let year = year_of_era + era * 400 + i64::from(month >= 10);
    (year, if month < 10 { month + 3 } else { month - 9 }, day)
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

/// Converts `2024-02-29 12:34:56.789+00` to microseconds since 1970. Without an offset, it is UTC.
pub fn instant_us(text: &str) -> Option<i64> {
    match text {
        INFINITY => return Some(9_223_372_036_825_200_000),
        "-infinity" => return Some(-9_223_372_036_832_400_000),
        _ => {}
    }
    let (text, before_christ) = match text.strip_suffix(" BC") {
        Some(text) => (text, " BC"),
        None => (text, ""),
    };
    let (date, time) = text.split_once([' ', 'T'])?;
    let days = days(&format!("{date}{before_christ}"))?;
    days.checked_mul(DAY_SECONDS * 1_000_000)?
        .checked_add(time_of_day_us(time)?)
}

/// `2024-02-29 12:34:56.789000+00`, which PostgreSQL accepts with and without a time zone in the column's type.
pub fn instant_text(us: i64) -> String {
    let (seconds, fraction) = (us.div_euclid(1_000_000), us.rem_euclid(1_000_000));
    let (days, seconds) = (seconds.div_euclid(DAY_SECONDS), seconds.rem_euclid(DAY_SECONDS));
    let (year, month, day) = civil_from_days(days);
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    let (year, era) = if year > 0 { (year, "") } else { (1 - year, " BC") };
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}.{fraction:06}+00{era}")
}

/// `2024-02-29T12:34:56.789Z`, with this many digits of the second. As in Java, 1 BC is the year 0.
pub fn instant_iso(us: i64, digits: usize) -> String {
    let (days, rest) = (
        us.div_euclid(DAY_SECONDS * 1_000_000),
        us.rem_euclid(DAY_SECONDS * 1_000_000),
    );
    let (year, month, day) = civil_from_days(days);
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
