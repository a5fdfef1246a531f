//! The part of Java's `SimpleDateFormat` that settings use, in UTC.

use crate::clock::unix_ms;
use crate::postgres::time::{civil_from_days, days_from_civil};

const DAY_MS: i64 = 86_400_000;

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];

#[derive(Clone, Debug, PartialEq)]
enum Part {
    /// A letter, and how often it is repeated.
    Field(char, usize),
    Text(String),
}

/// A pattern such as `yyyy-MM-dd'T'HH:mm:ss.SSSX`.
#[derive(Clone, Debug, PartialEq)]
pub struct DateFormat(Vec<Part>);

impl DateFormat {
    /// Parses a pattern.
    ///
    /// # Errors
    /// The unsupported letter.
    pub fn of(pattern: &str) -> Result<DateFormat, String> {
        let mut parts: Vec<Part> = Vec::new();
        let mut quoted = false;
        for c in pattern.chars() {
            match (c, parts.last_mut()) {
                ('\'', _) => quoted = !quoted,
                (c, Some(Part::Field(last, count))) if !quoted && c == *last => *count += 1,
                (c, _) if !quoted && c.is_ascii_alphabetic() => {
                    if !"yMdHmsSXZz".contains(c) {
                        return Err(format!("the letter {c} is not served"));
                    }
                    parts.push(Part::Field(c, 1));
                }
                (c, Some(Part::Text(text))) => text.push(c),
                (c, _) => parts.push(Part::Text(c.to_string())),
            }
        }
        Ok(DateFormat(parts))
    }

    /// Formats a time.
    pub fn write(&self, ms: i64) -> String {
        let (days, rest) = (ms.div_euclid(DAY_MS), ms.rem_euclid(DAY_MS));
        let (year, month, day) = civil_from_days(days);
        let mut out = String::new();
        for part in &self.0 {
            match part {
                Part::Text(text) => out.push_str(text),
                Part::Field(letter, width) => {
                    let number = match letter {
                        'y' if *width == 2 => year % 100,
                        'y' => year,
                        'M' if *width >= 3 => {
                            let name = MONTHS[usize::try_from(month - 1).unwrap_or(0)];
                            out.push_str(if *width == 3 { &name[..3] } else { name });
                            continue;
                        }
                        'M' => month,
                        'd' => day,
                        'H' => rest / 3_600_000,
                        'm' => rest / 60_000 % 60,
                        's' => rest / 1000 % 60,
                        'S' => rest % 1000,
                        'X' => {
                            out.push('Z');
                            continue;
                        }
                        'Z' => {
                            out.push_str("+0000");
                            continue;
                        }
                        _ => {
                            out.push_str("UTC");
                            continue;
                        }
                    };
                    out.push_str(&format!("{number:0width$}"));
                }
            }
        }
        out
    }

    /// Parses a time; `None` if the text does not match the pattern, or names no time of the calendar.
    pub fn read(&self, text: &str) -> Option<i64> {
        self.read_in(civil_from_days(unix_ms().div_euclid(DAY_MS)).0, text)
    }

    fn read_in(&self, this_year: i64, text: &str) -> Option<i64> {
        let mut fields = [1970, 1, 1, 0, 0, 0, 0];
        let mut offset_minutes = 0;
        let mut rest = text;
        for (at, part) in self.0.iter().enumerate() {
            let (letter, width) = match part {
                Part::Text(text) => {
                    rest = rest.strip_prefix(text.as_str())?;
                    continue;
                }
                Part::Field(letter, width) => (*letter, *width),
            };
            let Some(place) = "yMdHmsS".find(letter) else {
                (offset_minutes, rest) = zone(rest)?;
                continue;
            };
            if letter == 'M' && width >= 3 {
                (fields[place], rest) = month(rest)?;
                continue;
            }
            // Without a separator, the number of digits is fixed.
            let joined =
                matches!(self.0.get(at + 1), Some(Part::Field(next, _)) if "yMdHmsS".contains(*next));
            let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
            let (digits, after) = rest.split_at(if joined { digits.min(width) } else { digits });
            let number = i64::from(digits.parse::<u32>().ok()?);
            fields[place] = match (letter, digits.len()) {
                // As in Java: within 80 years before and 20 years after the present.
                ('y', 2) if width <= 2 => this_year - 80 + (number - this_year + 80).rem_euclid(100),
                ('y', ..=2 | 7..) => return None,
                ('S', 4..) => digits[..3].parse().ok()?,
                _ => number,
            };
            rest = after;
        }
        let [year, month, day, hour, minute, second, ms] = fields;
        let days = days_from_civil(year, month, day);
        let exists = civil_from_days(days) == (year, month, day) && hour < 24 && minute < 60 && second < 60;
        let seconds = (hour * 60 + minute - offset_minutes) * 60 + second;
        (rest.is_empty() && exists).then(|| days * DAY_MS + seconds * 1000 + ms)
    }
}

/// The number of the month whose English name begins the text, and the text after it.
fn month(text: &str) -> Option<(i64, &str)> {
    let after = |name: &str| {
        text.split_at_checked(name.len())
            .filter(|(own, _)| own.eq_ignore_ascii_case(name))
    };
    (1..)
        .zip(MONTHS)
        .find_map(|(number, name)| Some((number, after(name).or_else(|| after(&name[..3]))?.1)))
}

/// The minutes of `Z`, `UTC`, `+02`, `-0330` or `GMT+02:00` at the start of the text, and the text after it.
fn zone(text: &str) -> Option<(i64, &str)> {
    let named = ["Z", "UTC", "GMT"]
        .iter()
        .find_map(|name| text.strip_prefix(name));
    let text = named.unwrap_or(text);
    let Some(digits) = text.strip_prefix(['+', '-']) else {
        return named.map(|rest| (0, rest));
    };
    let (hours, rest) = two_digits(digits)?;
    let (minutes, rest) = two_digits(rest.strip_prefix(':').unwrap_or(rest)).unwrap_or((0, rest));
    let sign = if text.starts_with('-') { -1 } else { 1 };
    (hours < 24 && minutes < 60).then_some((sign * (hours * 60 + minutes), rest))
}

fn two_digits(text: &str) -> Option<(i64, &str)> {
    let (digits, rest) = text.split_at_checked(2)?;
    Some((
        digits
            .parse()
            .ok()
            .filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()))?,
        rest,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_and_read_as_in_java() {
        let ms = 1_709_210_096_789;
        for (pattern, text) in [
            ("yyyyMMdd", "20240229"),
            ("yyyy-MM-dd'T'HH:mm:ss.SSSX", "2024-02-29T12:34:56.789Z"),
            ("dd/MM/yy HH:mm Z", "29/02/24 12:34 +0000"),
        ] {
            assert_eq!(DateFormat::of(pattern).unwrap().write(ms), text);
        }
        let format = DateFormat::of("yyyy-MM-dd'T'HH:mm:ss.SSSX").unwrap();
        assert_eq!(format.read("2024-02-29T12:34:56.789Z"), Some(ms));
        assert_eq!(format.read("2024-02-29T14:34:56.789+02:00"), Some(ms));
        assert_eq!(
            DateFormat::of("yyyyMMddHH").unwrap().read("2024022912"),
            Some(1_709_208_000_000)
        );
        assert_eq!(format.read("2024-02-29"), None);
        assert!(DateFormat::of("EEE").is_err());
    }

    #[test]
    fn only_times_of_the_calendar_are_read() {
        let iso = DateFormat::of("yyyy-MM-dd HH:mm:ss.SSS").unwrap();
        for (pattern, text, expected) in [
            ("dd/MM/yy", "29/02/24", Some("2024-02-29 00:00:00.000")),
            ("yyMMdd", "460101", Some("1946-01-01 00:00:00.000")),
            ("yyMMdd", "450101", Some("2045-01-01 00:00:00.000")),
            ("dd/MM/yyyy", "29/02/24", None),
            ("yyyy-MM-dd", "2024-02-31", None),
            ("yyyy-MM-dd", "2023-02-29", None),
            ("yyyy-MM-dd", "2024-13-01", None),
            ("yyyy-MM-dd", "4000000000-01-01", None),
            ("HH:mm", "25:00", None),
            ("d MMM yyyy", "1 sep 2024", Some("2024-09-01 00:00:00.000")),
            ("ss.SSSSSS", "01.000999", Some("1970-01-01 00:00:01.000")),
            ("HH:mmZ']'", "05:00+0130]", Some("1970-01-01 03:30:00.000")),
            ("HH z", "05 GMT-02:00", Some("1970-01-01 07:00:00.000")),
            ("HH z", "05 +1é1", None),
            ("HH z", "05 abé1", None),
            ("HH z", "05 CET", None),
        ] {
            let ms = DateFormat::of(pattern).unwrap().read_in(2026, text);
            assert_eq!(ms.map(|ms| iso.write(ms)).as_deref(), expected, "{text}");
        }
        assert_eq!(DateFormat::of("MMM MMMM").unwrap().write(0), "Jan January");
    }
}
