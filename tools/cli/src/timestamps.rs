//! Times in command line arguments.

use chrono::{DateTime, SecondsFormat};
use klamm_support::clock::unix_ms;
use klamm_support::time::instant_ms;

/// A date or time, a number since 1970 (`1767225600`), or how long ago (`90s`, `15m`, `2h`, `7d`), as [`instant_ms`]
/// reads them; returns milliseconds since 1970.
///
/// # Errors
/// Why the text is no clear time, and what to write.
pub fn timestamp_ms(text: &str) -> Result<i64, String> {
    instant_ms(text, unix_ms()).map_err(|error| error.to_string())
}

/// Says on standard error how a time was understood, for a command that deletes or skips the records before it.
pub(crate) fn print_understood_time(ms: i64) {
    match ms > unix_ms() {
        true => eprintln!(
            "warning: {} is in the future, so all records are before it",
            iso(ms)
        ),
        false => eprintln!("klamm: the time is {} in UTC", iso(ms)),
    }
}

/// A time in UTC, as ISO 8601 writes it.
pub fn iso(ms: i64) -> String {
    let time = DateTime::from_timestamp_millis(ms).filter(|_| ms >= 0);
    time.map_or_else(
        || ms.to_string(),
        |time| time.to_rfc3339_opts(SecondsFormat::Millis, true),
    )
}

/// How long ago a time was, in the largest fitting unit.
pub(crate) fn ago(ms: i64) -> String {
    since(ms, unix_ms())
}

fn since(ms: i64, now_ms: i64) -> String {
    let seconds = now_ms.saturating_sub(ms).max(0) / 1000;
    match seconds {
        0..60 => format!("{seconds}s ago"),
        60..3_600 => format!("{}m ago", seconds / 60),
        3_600..86_400 => format!("{}h ago", seconds / 3_600),
        _ => format!("{}d ago", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn how_long_ago_is_told_in_the_largest_unit() {
        let now = 1_000_000_000;
        for (ms, expected) in [
            (999, "0s"),
            (59_999, "59s"),
            (60_000, "1m"),
            (7_200_000, "2h"),
            (-5, "0s"),
        ] {
            assert_eq!(since(now - ms, now), format!("{expected} ago"));
        }
        assert_eq!(since(now - 200_000_000, now), "2d ago");
    }
}
