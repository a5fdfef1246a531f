//! The part of Java's `SimpleDateFormat` that settings use, in UTC.

use crate::postgres::time::{civil_from_days, instant_us};

const DAY_MS: i64 = 86_400_000;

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

    /// Parses a time; `None` if the text does not match the pattern.
    pub fn read(&self, text: &str) -> Option<i64> {
        let mut fields = [1970, 1, 1, 0, 0, 0, 0];
        let mut offset = "+00".to_owned();
        let mut rest = text;
        for (at, part) in self.0.iter().enumerate() {
            match part {
                Part::Text(text) => rest = rest.strip_prefix(text.as_str())?,
                Part::Field(letter, width) => {
                    if let Some(place) = "yMdHmsS".find(*letter) {
                        // Without a separator, the number of digits is fixed.
                        let joined = matches!(self.0.get(at + 1), Some(Part::Field(next, _)) if "yMdHmsS".contains(*next));
                        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
                        let digits = if joined { digits.min(*width) } else { digits };
                        let (number, after) = rest.split_at(digits);
                        *fields.get_mut(place)? = number.parse().ok()?;
                        rest = after;
                    } else {
                        let length = rest.find(|c: char| c.is_whitespace()).unwrap_or(rest.len());
                        let (zone, after) = rest.split_at(length);
                        offset = match zone {
                            "Z" | "UTC" | "GMT" => "+00".to_owned(),
                            zone if zone.len() == 5 && !zone.contains(':') => {
                                format!("{}:{}", &zone[..3], &zone[3..])
                            }
                            zone => zone.to_owned(),
                        };
                        rest = after;
                    }
                }
            }
        }
        let [year, month, day, hour, minute, second, ms] = fields;
        let text = format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}.{ms:03}{offset}");
        rest.is_empty()
            .then(|| instant_us(&text))
            .flatten()
            .map(|us| us.div_euclid(1000))
    }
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
}
