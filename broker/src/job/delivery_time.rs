//! Reads the headers that say when a share group may deliver a record.
//!
//! | header | the record is due |
//! |---|---|
//! | `klamm.deliver.at` | at this time: a number since 1970, or a date and a time with a zone |
//! | `klamm.deliver.after.ms` | this long after its timestamp: milliseconds, or a duration with its units |
//!
//! Programs fill them with whatever their language prints, and [`klamm_support::time`] reads that. A record whose time
//! is unclear is never delivered early: it may be late, or be held for good.

use klamm_support::time::{WrittenTime, duration_ms};

const HEADER_PREFIX: &str = "klamm.deliver.";

/// No spelling of a time is longer.
const VALUE_BYTES_MAX: usize = 200;

/// A number for a time from the year 2286 on probably has a digit too many.
const IMPLAUSIBLE_FROM_MS: i64 = 10_000_000_000_000;

/// What a header says. Times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryTime {
    Exact(i64),
    /// A time without a known offset from UTC, in the last zone that reaches it.
    Ambiguous(i64),
    /// A number for a time that is centuries away.
    Implausible(i64),
    Invalid,
}

impl DeliveryTime {
    /// Reads a header of a record with this timestamp. Returns `None` if the header is about something else, or
    /// is null, which is how a producer says that the record has no delay.
    pub(crate) fn of_header(name: &str, value: Option<&[u8]>, timestamp_ms: i64) -> Option<DeliveryTime> {
        let (prefix, kind) = name.split_at_checked(HEADER_PREFIX.len())?;
        if !prefix.eq_ignore_ascii_case(HEADER_PREFIX) {
            return None;
        }
        let value = Some(value?).filter(|value| value.len() <= VALUE_BYTES_MAX);
        let text = value.and_then(|value| std::str::from_utf8(value).ok());
        // A JSON serializer adds quotes.
        let text = text.unwrap_or_default().trim().trim_matches('"');
        let time = if kind.eq_ignore_ascii_case("at") {
            DeliveryTime::at(text)
        } else if kind.eq_ignore_ascii_case("after.ms") && timestamp_ms >= 0 {
            duration_ms(text).map(|delay_ms| DeliveryTime::Exact(timestamp_ms.saturating_add(delay_ms)))
        } else {
            None
        };
        Some(time.unwrap_or(DeliveryTime::Invalid))
    }

    fn at(text: &str) -> Option<DeliveryTime> {
        // Kafka's number for "no timestamp".
        if text == "-1" {
            return Some(DeliveryTime::Exact(0));
        }
        let time = WrittenTime::parse(text).ok()?;
        Some(match time.latest_ms() {
            due_ms if !time.is_exact() => DeliveryTime::Ambiguous(due_ms),
            due_ms @ IMPLAUSIBLE_FROM_MS.. if text.parse::<f64>().is_ok() => {
                DeliveryTime::Implausible(due_ms)
            }
            due_ms => DeliveryTime::Exact(due_ms),
        })
    }

    /// When the record is due. With an invalid time, it never is.
    pub(crate) fn due_ms(self) -> i64 {
        match self {
            DeliveryTime::Exact(due_ms)
            | DeliveryTime::Ambiguous(due_ms)
            | DeliveryTime::Implausible(due_ms) => due_ms,
            DeliveryTime::Invalid => i64::MAX,
        }
    }

    /// What is wrong with the header, and what follows from that.
    pub(crate) fn problem(self) -> Option<&'static str> {
        match self {
            DeliveryTime::Exact(_) => None,
            DeliveryTime::Ambiguous(_) => Some(
                "a delivery time has no clear offset from UTC, so its record waits until that time has come in every zone \
                 that may be meant",
            ),
            DeliveryTime::Implausible(_) => Some("a delivery time is a number that is read as after 2285"),
            DeliveryTime::Invalid => {
                Some("a delivery time is invalid, so its record is held and not delivered")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DeliveryTime::{self, Ambiguous, Exact, Implausible, Invalid};

    /// `date -d 2030-01-01T08:00Z +%s000`
    const EIGHT_MS: i64 = 1_893_484_800_000;

    #[track_caller]
    fn check(name: &str, expected: DeliveryTime, values: &[&str]) {
        for value in values {
            let time = DeliveryTime::of_header(name, Some(value.as_bytes()), 7);
            assert_eq!(time, Some(expected), "{value}");
        }
    }

    #[test]
    fn the_usual_spellings_of_a_time_are_understood() {
        let python = [
            "2030-01-01T09:00:00+01:00",
            "2030-01-01 09:00:00+01:00",
            "2030-01-01T09:00:00+0100",
            "2030-01-01 08:00:00 UTC",
            "Tue, 01 Jan 2030 03:00:00 -0500",
            "1893484800000.0",
            "1893484800.0",
        ];
        let java = [
            "2030-01-01T08:00:00Z",
            "2030-01-01T08:00Z",
            "2030-01-01T13:30+05:30",
            "2030-01-01T09:00+01:00[Europe/Paris]",
            "2030-01-01T08:00Z[UTC]",
            "Tue Jan 01 08:00:00 UTC 2030",
            "Tue, 1 Jan 2030 08:00:00 GMT",
            "1893484800000",
            "1.8934848E12",
        ];
        let go = [
            "2030-01-01 08:00:00 +0000 UTC",
            "2030-01-01 09:00:00.000000001 +0100 CET m=+3600.000012",
            "Tue Jan  1 08:00:00 UTC 2030",
            "01 Jan 30 01:00 -0700",
            "Tue, 01 Jan 2030 01:00:00 PDT",
            "1893484800",
            "1893484800000000",
            "1893484800000000000",
        ];
        let javascript = [
            "2030-01-01T08:00:00.000Z",
            "\"2030-01-01T08:00:00.000Z\"",
            "Tue Jan 01 2030 09:00:00 GMT+0100 (Central European Standard Time)",
        ];
        let others = [
            "2030-01-01 09:00:00+01",
            "20300101T080000Z",
            "2030-01-01 09:00:00 GMT +0100",
            " 2030-01-01t08:00:00z\r\n",
        ];
        for spellings in [&python[..], &java, &go, &javascript, &others] {
            check("klamm.deliver.at", Exact(EIGHT_MS), spellings);
        }
        check(
            "Klamm.Deliver.At",
            Exact(EIGHT_MS + 500),
            &["2030-01-01T08:00:00.5Z", "1893484800.5"],
        );
        check(
            "klamm.deliver.at",
            Exact(0),
            &["0", "-1", "1970-01-01T01:00:00+01:00"],
        );
    }

    #[test]
    fn the_usual_spellings_of_a_delay_are_understood() {
        let name = "klamm.deliver.after.ms";
        check(
            name,
            Exact(5_400_007),
            &["5400000", "5400000.0", "5.4e+06", "PT1H30M", "1h30m0s", "1:30:00"],
        );
        check(
            name,
            Exact(86_400_507),
            &["P1DT0.5S", "24h0m0.5s", "1 day, 0:00:00.500000"],
        );
        check(name, Exact(i64::MAX), &["9223372036854775807"]);
        check(name, Exact(2), &["-5", "-5ms"]);
    }

    #[test]
    fn any_other_value_is_ambiguous_or_invalid() {
        let at = "klamm.deliver.at";
        const HOUR_MS: i64 = 3_600_000;
        let local = ["2030-01-01T08:00:00", "2030-01-01 08:00", "2030-01-01 08:00 XYZ"];
        check(at, Ambiguous(EIGHT_MS + 12 * HOUR_MS), &local);
        check(
            at,
            Ambiguous(EIGHT_MS + 6 * HOUR_MS),
            &["Tue Jan 01 08:00:00 CST 2030"],
        );
        check(at, Ambiguous(EIGHT_MS + 4 * HOUR_MS), &["2030-01-01"]);
        check(at, Implausible(EIGHT_MS * 10), &["18934848000000"]);
        check(
            at,
            Invalid,
            &[
                "",
                "noon",
                "NaN",
                "01/02/2030",
                "30-01-01T08:00Z",
                "2030-02-30T08:00Z",
            ],
        );
        check(
            at,
            Invalid,
            &[
                "60000",
                "-60000",
                "1e30",
                "253402300799",
                "203001010800",
                "20300101080000",
            ],
        );
        check(
            "klamm.deliver.after.ms",
            Invalid,
            &["", "inf", "P1M", "PT", "1,000", "5 fortnights", "1:30"],
        );
        check("klamm.deliver.after", Invalid, &["1000"]);
        assert_eq!(DeliveryTime::of_header(at, Some(b"\xff"), 7), Some(Invalid));
        assert_eq!(DeliveryTime::of_header(at, None, 7), None);
        assert_eq!(
            DeliveryTime::of_header("klamm.deliver.after.ms", Some(b"1"), -1),
            Some(Invalid)
        );
        assert_eq!(DeliveryTime::of_header("other", Some(b"1"), 7), None);
    }
}
