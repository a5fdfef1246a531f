//! The reader of times, against chrono's formatter and the time zone database.

use chrono::DateTime;
use chrono_tz::TZ_VARIANTS;

use super::*;

/// `date -d 2030-01-01T08:00Z +%s000`
const EIGHT_MS: i64 = 1_893_484_800_000;
const HOUR_MS: i64 = 3_600_000;

const WITH_OFFSET: [&str; 12] = [
    "%FT%T%:z",
    "%F %R%z",
    "%FT%T,%9f%:z",
    "%Y%m%dT%H%M%S%z",
    "%F %T%.3f %z %Z m=+0.5",
    "%Y/%m/%d %T %z",
    "%a, %d %b %Y %T %z",
    "%d %b %y %R %z",
    "%a %b %d %T %z %Y",
    "%a %b %d %Y %T GMT%z (%Z)",
    "%B %-d, %Y %-I:%M %p UTC%:z",
    "%FT%R%:z[Some/Where]",
];

const WITH_NAME: [&str; 7] = [
    "%F %T %Z",
    "%a, %d %b %Y %T %Z",
    "%d %b %y %R %Z",
    "%A, %d-%b-%y %T %Z",
    "%a %b %e %T %Z %Y",
    "%a %b %e %I:%M:%S %p %Z %Y",
    "%a %d %b %Y %I:%M:%S %p %Z",
];

const WITHOUT_ZONE: [&str; 3] = ["%FT%T", "%F %R", "%a %b %e %T %Y"];

#[test]
fn a_time_of_any_zone_is_exact_or_refused_and_never_early() {
    for (index, zone) in (0..).zip(TZ_VARIANTS) {
        // A winter and a summer of each zone, on other days and at other hours for each.
        for days in [index % 60, 180 + index % 60] {
            let ms = EIGHT_MS + days * 24 * HOUR_MS + index * 37 * 60_000;
            let time = DateTime::from_timestamp_millis(ms).unwrap().with_timezone(&zone);
            let read = |format: &str| {
                let text = time.format(format).to_string();
                let written = WrittenTime::parse(&text).unwrap_or_else(|error| panic!("{text}: {error}"));
                (written, text)
            };
            for (written, text) in WITH_OFFSET.map(read) {
                assert!(written.is_exact(), "{text}");
                assert_eq!(
                    (written.latest_ms(), instant_ms(&text, 0)),
                    (ms, Ok(ms)),
                    "{text}"
                );
            }
            for (written, text) in WITH_NAME.map(read) {
                let expected = written.is_exact().then_some(ms).ok_or(TimeError::AmbiguousZone);
                assert_eq!(instant_ms(&text, 0), expected, "{text}");
                assert!((ms..=ms + 16 * HOUR_MS).contains(&written.latest_ms()), "{text}");
            }
            for (written, text) in WITHOUT_ZONE.map(read) {
                assert!(!written.is_exact() && written.latest_ms() >= ms, "{text}");
                let as_utc = time.naive_local().and_utc().timestamp_millis();
                assert_eq!(instant_ms(&text, 0), Ok(as_utc), "{text}");
            }
        }
    }
}

#[test]
fn only_an_abbreviation_with_one_meaning_is_exact() {
    let read = |zone: &str| instant_ms(&format!("2030-01-01 08:00 {zone}"), 0);
    assert_eq!(read("PDT"), Ok(EIGHT_MS + 7 * HOUR_MS));
    assert_eq!(read("cet"), Ok(EIGHT_MS - HOUR_MS));
    assert_eq!(read("GMT-8"), Ok(EIGHT_MS + 8 * HOUR_MS));
    for zone in [
        "CST",
        "IST",
        "XYZ",
        "Europe/Paris",
        "[Europe/Paris]",
        "Pacific Time",
    ] {
        assert_eq!(read(zone), Err(TimeError::AmbiguousZone), "{zone}");
    }
    for zone in [
        "EST5EDT", "+05 30", "+24", "+0100 PM", "UTC PM", "p.m.", "UTC +2 3",
    ] {
        assert_eq!(read(zone), Err(TimeError::Invalid), "{zone}");
    }
}

#[test]
fn the_size_of_a_number_tells_its_unit_or_it_is_refused() {
    for number in [
        "1893484800",
        "1893484800000",
        "1893484800000000",
        "1893484800000000000",
    ] {
        assert_eq!(instant_ms(number, 0), Ok(EIGHT_MS), "{number}");
    }
    for ms in [0, 946_684_800_000, 99_999_999_999_999] {
        assert_eq!(instant_ms(&ms.to_string(), 7), Ok(ms));
    }
    for number in [
        "-1",
        "90",
        "2030",
        "20300101",
        "2030010108",
        "203001010800",
        "20300101080000",
        "253402300799",
        "1e30",
    ] {
        assert_eq!(instant_ms(number, 0), Err(TimeError::AmbiguousNumber), "{number}");
    }
}

#[test]
fn a_time_may_be_some_time_ago_and_is_never_before_1970() {
    let now = 1_000_000_000;
    for (text, expected) in [
        ("90s", now - 90_000),
        ("15m", now - 900_000),
        ("1h30m", now - 5_400_000),
        ("1d", now - 86_400_000),
        ("9999d", 0),
        ("2026-01-01", 1_767_225_600_000),
        ("2026-01-01T00:00:00.25Z", 1_767_225_600_250),
        ("1969-12-31T23:59:59.999Z", 0),
    ] {
        assert_eq!(instant_ms(text, now), Ok(expected), "{text}");
    }
}

#[test]
fn any_other_text_is_refused() {
    for text in [
        "",
        "h",
        "-1h",
        "1€",
        "NaN",
        "yesterday",
        "9223372036854775807d",
        "1767225600000ms",
        "2026-02-30",
        "31-01-26",
        "01/02/2026",
        "Jan 2026",
        "Jan  2 15:04:05",
        "01 Jan 99 08:00 GMT",
        "Wed, 01 Jan 2030 08:00:00 GMT",
        "2030-01-01T08:00:99Z",
        "2030-01-01 13:00 PM",
        "2030-01-01T08:00+é",
    ] {
        assert_eq!(instant_ms(text, 0), Err(TimeError::Invalid), "{text}");
    }
}

#[test]
fn a_duration_of_iso_8601_has_at_least_one_unit() {
    assert_eq!(iso_duration_ms("P1DT1H30M5S"), Some(91_805_000));
    assert_eq!(iso_duration_ms("pt2m"), Some(120_000));
    for wrong in ["P", "PT", "5m", "P1M", "PT-1S", "PT99999999999999999999S"] {
        assert_eq!(iso_duration_ms(wrong), None, "{wrong}");
    }
}
