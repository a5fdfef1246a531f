//! The zone after a time of day: an offset from UTC, or a name.

/// The offset of the zone whose clocks reach a time last.
const WESTMOST_MINUTES: i32 = -12 * 60;

/// The abbreviations that the time zone database or Java print, each with the offsets that it stands for, in minutes,
/// the lowest first.
const ABBREVIATIONS: [(&str, &[i32]); 52] = [
    ("ACDT", &[630]),
    ("ACST", &[570]),
    ("ADT", &[-180]),
    ("AEDT", &[660]),
    ("AEST", &[600]),
    ("AKDT", &[-480]),
    ("AKST", &[-540]),
    ("AST", &[-240, 180]),
    ("AWST", &[480]),
    ("BST", &[60]),
    ("CAT", &[120]),
    ("CDT", &[-300, -240]),
    ("CEST", &[120]),
    ("CET", &[60]),
    ("CHST", &[600]),
    ("CST", &[-360, -300, 480]),
    ("EAT", &[180]),
    ("EDT", &[-240]),
    ("EEST", &[180]),
    ("EET", &[120]),
    ("EST", &[-300]),
    ("GMT", &[0]),
    ("HDT", &[-540]),
    ("HKT", &[480]),
    ("HST", &[-600]),
    ("IDT", &[180]),
    ("IST", &[60, 120, 330]),
    ("JST", &[540]),
    ("KST", &[540]),
    ("MDT", &[-360]),
    ("MEST", &[120]),
    ("MET", &[60]),
    ("MSK", &[180]),
    ("MST", &[-420]),
    ("NDT", &[-150]),
    ("NST", &[-210]),
    ("NZDT", &[780]),
    ("NZST", &[720]),
    ("PDT", &[-420]),
    ("PKT", &[300]),
    ("PST", &[-480, 480]),
    ("SAST", &[120]),
    ("SGT", &[480]),
    ("SST", &[-660]),
    ("UT", &[0]),
    ("UTC", &[0]),
    ("WAT", &[60]),
    ("WEST", &[60]),
    ("WET", &[0]),
    ("WIB", &[420]),
    ("WIT", &[540]),
    ("WITA", &[480]),
];

/// What a text says about its zone. An offset is how far the zone is ahead of UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimeZone {
    Missing,
    Offset {
        minutes: i32,
    },
    /// A name that is unknown, or stands for several offsets.
    Ambiguous {
        westmost_minutes: i32,
    },
}

impl TimeZone {
    pub(crate) const UTC: TimeZone = TimeZone::Offset { minutes: 0 };

    const UNKNOWN: TimeZone = TimeZone::Ambiguous {
        westmost_minutes: WESTMOST_MINUTES,
    };

    /// Reads all that follows a time of day, in capitals.
    pub(crate) fn parse(text: &str) -> Option<TimeZone> {
        // After the offset, Java names the zone in brackets, JavaScript in parentheses, and Go after a space.
        let words: Vec<&str> = text.split(['[', '(']).next()?.split_whitespace().collect();
        let is_name = |word: &&str| {
            word.bytes()
                .all(|byte| byte.is_ascii_alphabetic() || b"/_".contains(&byte))
        };
        // These might belong to the time or the offset, so they cannot be skipped.
        let changes_time = |word: &&str| {
            matches!(*word, "AM" | "PM") || word.starts_with(|first: char| first.is_ascii_digit())
        };
        let offset = match words[..] {
            [] if text.trim().is_empty() => return Some(TimeZone::Missing),
            [] => return Some(TimeZone::UNKNOWN),
            [_, ref rest @ ..] if rest.iter().any(changes_time) => return None,
            ["Z", ..] => return Some(TimeZone::UTC),
            [name] if is_name(&name) => return Some(TimeZone::of_abbreviation(name)),
            _ if words.iter().all(is_name) => return Some(TimeZone::UNKNOWN),
            ["UTC" | "GMT", offset, ..] => offset,
            [offset, ..] => offset.trim_start_matches("GMT").trim_start_matches("UTC"),
        };
        offset_minutes(offset).map(|minutes| TimeZone::Offset { minutes })
    }

    /// The lowest offset that it may have.
    pub(crate) fn westmost_minutes(self) -> i32 {
        match self {
            TimeZone::Missing => WESTMOST_MINUTES,
            TimeZone::Offset { minutes } => minutes,
            TimeZone::Ambiguous { westmost_minutes } => westmost_minutes,
        }
    }

    fn of_abbreviation(name: &str) -> TimeZone {
        match ABBREVIATIONS.iter().find(|(known, _)| *known == name) {
            Some(&(_, &[minutes])) => TimeZone::Offset { minutes },
            Some(&(_, &[westmost_minutes, ..])) => TimeZone::Ambiguous { westmost_minutes },
            _ => TimeZone::UNKNOWN,
        }
    }
}

/// Reads `+01:00`, `+0100`, `+01` or `+1`.
fn offset_minutes(text: &str) -> Option<i32> {
    let (sign, digits) = match text.split_at_checked(1)? {
        ("+", digits) => (1, digits),
        ("-", digits) => (-1, digits),
        _ => return None,
    };
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "00"),
    };
    let below = |text: &str, end: i32| {
        let is_short = text.len() <= 2 && text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse().ok().filter(|number: &i32| is_short && *number < end)
    };
    Some(sign * (below(hours, 24)? * 60 + below(minutes, 60)?))
}
