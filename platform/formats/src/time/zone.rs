//! [`Zone`]: time zones by name, abbreviation or offset.

use chrono::{DateTime, Offset, TimeZone};
use chrono_tz::{OffsetName, Tz};

use super::calendar::DAY_MS;

/// A time zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Zone {
    /// Seconds to the east of UTC.
    Fixed(i32),
    /// A zone whose offset may change.
    Named(Tz),
}

/// Abbreviations that Java knows, with their zones.
const ABBREVIATIONS: [(&str, &str); 22] = [
    ("ACT", "Australia/Darwin"),
    ("AEST", "Australia/Sydney"),
    ("AKST", "America/Anchorage"),
    ("BST", "Europe/London"),
    ("CDT", "America/Chicago"),
    ("CEST", "Europe/Paris"),
    ("CET", "Europe/Paris"),
    ("CST", "America/Chicago"),
    ("CTT", "Asia/Shanghai"),
    ("EDT", "America/New_York"),
    ("EET", "Europe/Bucharest"),
    ("EST", "America/New_York"),
    ("HST", "Pacific/Honolulu"),
    ("IST", "Asia/Kolkata"),
    ("JST", "Asia/Tokyo"),
    ("MDT", "America/Denver"),
    ("MSK", "Europe/Moscow"),
    ("MST", "America/Denver"),
    ("NST", "Pacific/Auckland"),
    ("PDT", "America/Los_Angeles"),
    ("PST", "America/Los_Angeles"),
    ("SST", "Pacific/Guadalcanal"),
];

/// What `SimpleDateFormat` prints for UTC with `zzzz`.
pub(crate) const UTC_FULL_NAME: &str = "Coordinated Universal Time";

/// To `SimpleDateFormat`, an abbreviation such as PST is a fixed offset, and not the zone with its summer time.
pub(crate) fn fixed_abbreviation(text: &str) -> Option<Zone> {
    let hours = match text.to_ascii_uppercase().as_str() {
        "PST" => -8,
        "PDT" | "MST" => -7,
        "MDT" | "CST" => -6,
        "CDT" | "EST" => -5,
        "EDT" => -4,
        "WET" => 0,
        "WEST" | "CET" => 1,
        "CEST" | "EET" => 2,
        "EEST" => 3,
        "JST" => 9,
        _ => return None,
    };
    Some(Zone::Fixed(hours * 3600))
}

impl Zone {
    /// No offset.
    pub const UTC: Zone = Zone::Fixed(0);

    /// Parses `Z`, `UTC`, `GMT+2`, `+0200`, `+02:00`, `Europe/Berlin`, `PST`.
    pub fn parse(text: &str) -> Option<Zone> {
        if matches!(text, "Z" | "z" | "UTC" | "GMT" | "UT") {
            return Some(Zone::UTC);
        }
        let offset = text
            .strip_prefix("UTC")
            .or_else(|| text.strip_prefix("GMT"))
            .unwrap_or(text);
        if let Some(seconds) = parse_offset(offset) {
            return Some(Zone::Fixed(seconds));
        }
        let short = ABBREVIATIONS
            .iter()
            .find(|(short, _)| short.eq_ignore_ascii_case(text));
        let name = short.map_or(text, |(_, name)| name);
        name.parse().ok().map(Zone::Named)
    }

    /// The offset to the east of UTC in milliseconds, at a UTC time.
    pub fn offset_ms(self, utc: i64) -> i64 {
        let seconds = match self {
            Zone::Fixed(seconds) => seconds,
            Zone::Named(zone) => match DateTime::from_timestamp_millis(utc) {
                Some(at) => zone
                    .offset_from_utc_datetime(&at.naive_utc())
                    .fix()
                    .local_minus_utc(),
                None => 0,
            },
        };
        i64::from(seconds) * 1000
    }

    /// Converts a UTC time to local time.
    pub fn to_local(self, utc: i64) -> i64 {
        utc.saturating_add(self.offset_ms(utc))
    }

    /// Converts a local time to UTC. If it occurs twice, takes the first; if it was skipped, moves it on by the gap.
    pub fn to_utc(self, local: i64) -> i64 {
        let before = self.offset_ms(local.saturating_sub(DAY_MS));
        let early = local.saturating_sub(before);
        if self.offset_ms(early) == before {
            return early;
        }
        let after = self.offset_ms(local.saturating_add(DAY_MS));
        let late = local.saturating_sub(after);
        if self.offset_ms(late) == after {
            late
        } else {
            early
        }
    }

    /// The abbreviation in use at a UTC time.
    pub(crate) fn short_name(self, utc: i64) -> String {
        match (self, DateTime::from_timestamp_millis(utc)) {
            (Zone::Named(zone), Some(at)) => {
                let offset = zone.offset_from_utc_datetime(&at.naive_utc());
                offset.abbreviation().unwrap_or(zone.name()).to_owned()
            }
            _ => self.name(),
        }
    }

    /// A name that [`Zone::parse`] accepts.
    pub fn name(self) -> String {
        match self {
            Zone::Fixed(0) => "UTC".to_owned(),
            Zone::Fixed(seconds) => offset_text(seconds, ":"),
            Zone::Named(zone) => zone.name().to_owned(),
        }
    }
}

/// An offset such as `+0200`, with `between` between hours and minutes.
pub(crate) fn offset_text(seconds: i32, between: &str) -> String {
    let sign = if seconds < 0 { '-' } else { '+' };
    let minutes = seconds.abs() / 60;
    format!("{sign}{:02}{between}{:02}", minutes / 60, minutes % 60)
}

/// Parses `+2`, `+02`, `+0200` and `+02:00` to seconds.
pub(crate) fn parse_offset(text: &str) -> Option<i32> {
    let sign = match text.as_bytes().first()? {
        b'+' => 1,
        b'-' => -1,
        _ => return None,
    };
    let digits = text[1..].replacen(':', "", 1);
    if digits.is_empty() || digits.len() > 4 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let (hours, minutes) = digits.split_at(digits.len().min(2));
    let hours: i32 = hours.parse().ok().filter(|&hours| hours <= 18)?;
    let minutes: i32 = if minutes.is_empty() {
        0
    } else {
        minutes.parse().ok().filter(|&minutes| minutes < 60)?
    };
    Some(sign * (hours * 3600 + minutes * 60))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_times_lead_back_to_utc_also_where_clocks_change() {
        let zone = Zone::parse("America/Los_Angeles").unwrap();
        for hours in 0..24 * 400 {
            let utc = 1_500_000_000_000 + hours * 3_600_000;
            let back = zone.to_utc(zone.to_local(utc));
            // An hour that occurs twice is converted to its first occurrence.
            assert!(back == utc || back == utc - 3_600_000, "{utc}");
        }
        assert_eq!(zone.short_name(1_526_075_913_000), "PDT");
    }

    #[test]
    fn zones_have_names_abbreviations_and_offsets() {
        let offset = |text| Zone::parse(text).map(|zone| zone.offset_ms(0) / 60_000);
        let cases = [
            ("UTC", 0),
            ("+0230", 150),
            ("-08:00", -480),
            ("GMT+2", 120),
            ("PST", -480),
        ];
        for (text, minutes) in cases {
            assert_eq!(offset(text), Some(minutes), "{text}");
        }
        assert_eq!(offset("Nowhere/At_All"), None);
        assert_eq!(offset("+"), None);
    }
}
