//! Debezium's `TimezoneConverter`: moves the times in a change event to another zone.
//!
//! | field | result |
//! |---|---|
//! | text with an offset | the same instant, with the zone's offset |
//! | a number for a time without a zone | the instant at which the zone's clocks show that time |
//! | `source.ts_ms`, `ts_us`, `ts_ns`, only if a rule names a field of `source` | what the zone's clocks show at that instant |

use std::collections::BTreeMap;

use chrono::{NaiveDate, NaiveTime, TimeDelta, Timelike};
use klamm_formats::time::Zone;
use klamm_support::clock::unix_ms;

use super::transformation::{Transform, TransformOptions};
use crate::ConnectError;
use crate::data::{Field, Record, Value, logical};

/// Numbers from here on, with either sign, stand for PostgreSQL's infinity.
const INFINITY: u64 = 9_223_372_036_825_200_000;

/// What the name in a rule is compared with.
#[derive(Clone, Copy, Debug)]
enum RuleScope {
    Topic,
    Table,
    Either,
}

#[derive(Debug)]
pub(crate) struct TimezoneConverter {
    zone: Zone,
    /// Whether the rules tell what to convert, and not what to leave.
    includes: bool,
    /// For each [`RuleScope`], the fields by the name of a topic or table. No field stands for all.
    rules: [BTreeMap<String, Vec<String>>; 3],
}

impl TimezoneConverter {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<TimezoneConverter, ConnectError> {
        let name = options.required("converted.timezone")?;
        let zone = parse_offset(name)
            .map(Zone::Fixed)
            .or_else(|| name.parse().ok().map(Zone::Named));
        let expected = "a zone such as Europe/Berlin or an offset such as +05:30 is wanted";
        let zone = zone.ok_or_else(|| options.fault("converted.timezone", expected))?;
        let includes = !options.list("include.list").is_empty();
        if includes && !options.list("exclude.list").is_empty() {
            return Err(options.fault("exclude.list", "it cannot be set together with include.list"));
        }
        let list = if includes { "include.list" } else { "exclude.list" };
        let mut rules: [BTreeMap<String, Vec<String>>; 3] = Default::default();
        // A prefix also counts for the rules behind it.
        let mut scope = RuleScope::Either;
        for rule in options.list(list) {
            let parts: Vec<&str> = rule.split(':').collect();
            let rest;
            (scope, rest) = match &parts[..] {
                [prefix, rest @ ..] if !rest.is_empty() && prefix.eq_ignore_ascii_case("topic") => {
                    (RuleScope::Topic, rest)
                }
                [prefix, rest @ ..] if !rest.is_empty() && prefix.eq_ignore_ascii_case("source") => {
                    (RuleScope::Table, rest)
                }
                all => (scope, all),
            };
            if rest.len() > 2 || rest.contains(&"") {
                let expected = "source:TABLE, topic:TOPIC or NAME is wanted, with or without :FIELD";
                return Err(options.fault(list, &format!("{rule}: {expected}")));
            }
            let fields = rules[scope as usize].entry(rest[0].to_owned()).or_default();
            fields.extend(rest.get(1).map(|&field| field.to_owned()));
        }
        Ok(TimezoneConverter {
            zone,
            includes,
            rules,
        })
    }

    /// The fields that the rules name for an event; `None` if the event stays as it is.
    fn named(&self, topic: &str, table: &str) -> Option<&[String]> {
        let order = [
            (RuleScope::Topic, topic),
            (RuleScope::Table, table),
            (RuleScope::Either, topic),
            (RuleScope::Either, table),
        ];
        let found = order
            .into_iter()
            .find_map(|(scope, name)| self.rules[scope as usize].get(name));
        match (found, self.includes) {
            (None, true) => None,
            (None, false) => Some(&[]),
            (Some(fields), false) if fields.is_empty() => None,
            (Some(fields), _) => Some(fields),
        }
    }

    /// Whether a field of `before`, `after` or `source` is converted.
    fn converts(&self, named: &[String], part: &str, field: &str) -> bool {
        let mut own = named
            .iter()
            .filter_map(|name| match name.split_once('.') {
                Some((first @ ("before" | "after" | "source"), rest)) => (first == part).then_some(rest),
                _ => (part != "source").then_some(name.as_str()),
            })
            .peekable();
        if part == "source" && own.peek().is_none() {
            return false;
        }
        named.is_empty() || own.any(|name| name == field) == self.includes
    }

    /// `None` for a time that is invalid, or whose result does not fit.
    fn convert(&self, part: &str, field: &Field, value: &Value) -> Option<Value> {
        let kind = match (field.schema.name.as_deref(), part) {
            (Some(name), _) => name,
            (None, "source") => field.name.as_str(),
            (None, _) => "",
        };
        let (number, per_ms) = match (kind, value) {
            ("io.debezium.time.ZonedTimestamp", Value::String(text)) if !text.ends_with("infinity") => {
                return self.timestamp(text).map(|text| Value::text(&text));
            }
            ("io.debezium.time.ZonedTime", Value::String(text)) => {
                return self.time(text).map(|text| Value::text(&text));
            }
            (_, Value::Int(number)) if number.unsigned_abs() >= INFINITY => return Some(value.clone()),
            ("io.debezium.time.Timestamp" | logical::TIMESTAMP | "ts_ms", Value::Int(number)) => (*number, 1),
            ("io.debezium.time.MicroTimestamp" | "ts_us", Value::Int(number)) => (*number, 1_000),
            ("io.debezium.time.NanoTimestamp" | "ts_ns", Value::Int(number)) => (*number, 1_000_000),
            _ => return Some(value.clone()),
        };
        let ms = number.div_euclid(per_ms);
        let shift_ms = match field.schema.name {
            Some(_) => self.zone.to_utc(ms) - ms,
            None => self.zone.offset_ms(ms),
        };
        number.checked_add(shift_ms * per_ms).map(Value::Int)
    }

    fn timestamp(&self, text: &str) -> Option<String> {
        let (date, time) = text.split_once('T')?;
        let (time, old) = parse_time(time)?;
        let local = date.parse::<NaiveDate>().ok()?.and_time(time);
        // Debezium looks the offset up as if the text had the zone's own time. For some hours around a change of the
        // clocks, that gives the other offset. The instant is right with either.
        let local_ms = local.and_utc().timestamp_millis();
        let new = (local_ms - self.zone.to_utc(local_ms)) / 1000;
        let moved = local.checked_add_signed(TimeDelta::seconds(new - old))?;
        Some(format!("{}T{}", moved.date(), time_text(moved.time(), new)))
    }

    /// A time of day has no date, so it gets the zone's present offset.
    fn time(&self, text: &str) -> Option<String> {
        let midnight = text.strip_prefix("24:00").map(|rest| format!("00:00{rest}"));
        let (time, old) = parse_time(midnight.as_deref().unwrap_or(text))?;
        let new = self.zone.offset_ms(unix_ms()) / 1000;
        Some(time_text(time + TimeDelta::seconds(new - old), new))
    }
}

impl Transform for TimezoneConverter {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let envelope = record.value.schema.clone();
        let Some(envelope) = envelope.filter(|schema| {
            schema
                .name
                .as_ref()
                .is_some_and(|name| name.ends_with(".Envelope"))
        }) else {
            return Ok(Some(record));
        };
        let table = record
            .value
            .field("source")
            .and_then(|source| source.field("table"));
        let table: &str = match table.as_ref().map(|table| &table.value) {
            Some(Value::String(table)) => table,
            _ => "",
        };
        let (Some(named), Value::Struct(parts)) = (self.named(&record.topic, table), &mut record.value.value)
        else {
            return Ok(Some(record));
        };
        for (part, values) in envelope.fields().iter().zip(parts) {
            let ("before" | "after" | "source", Value::Struct(values)) = (part.name.as_str(), values) else {
                continue;
            };
            for (field, value) in part.schema.fields().iter().zip(values) {
                if self.converts(named, &part.name, &field.name) {
                    *value = self.convert(&part.name, field, value).ok_or_else(|| {
                        let name = &field.name;
                        ConnectError::Record(format!("TimezoneConverter: {name} is no time, or out of range"))
                    })?;
                }
            }
        }
        Ok(Some(record))
    }
}

/// `Z`, `+05:30` or `+05:30:15`, in seconds.
fn parse_offset(text: &str) -> Option<i32> {
    let (sign, rest) = match text.split_at_checked(1)? {
        ("Z", "") => return Some(0),
        ("+", rest) => (1, rest),
        ("-", rest) => (-1, rest),
        _ => return None,
    };
    let time: NaiveTime = rest.parse().ok().filter(|_| matches!(rest.len(), 5 | 8))?;
    let seconds = i32::try_from(time.num_seconds_from_midnight()).ok()?;
    (seconds <= 18 * 3600).then_some(sign * seconds)
}

/// A time of day, and its offset in seconds.
fn parse_time(text: &str) -> Option<(NaiveTime, i64)> {
    let (time, offset) = text.split_at(text.find(['Z', '+', '-'])?);
    Some((time.parse().ok()?, parse_offset(offset)?.into()))
}

/// Java's `ISO_OFFSET_TIME`, whose fraction has no zeros at its end.
fn time_text(time: NaiveTime, offset: i64) -> String {
    let fraction = format!(".{:09}", time.nanosecond());
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    let (sign, minutes) = (if offset < 0 { '-' } else { '+' }, offset.abs() / 60);
    let offset = match offset.abs() % 60 {
        _ if offset == 0 => "Z".to_owned(),
        0 => format!("{sign}{:02}:{:02}", minutes / 60, minutes % 60),
        seconds => format!("{sign}{:02}:{:02}:{seconds:02}", minutes / 60, minutes % 60),
    };
    format!("{}{fraction}{offset}", time.format("%H:%M:%S"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::data::{Data, Kind, Schema};

    const HOUR_MS: i64 = 3_600_000;

    fn converter(pairs: &[(&str, &str)]) -> Result<TimezoneConverter, ConnectError> {
        let given = pairs
            .iter()
            .map(|&(name, value)| (name.to_owned(), value.to_owned()));
        TimezoneConverter::from_options(&TransformOptions::below(&given.collect(), ""))
    }

    fn converted(zone: &str, kind: &str, value: &Value) -> Option<Value> {
        let schema = Arc::new(Schema::new(Kind::Int64).named(format!("io.debezium.time.{kind}")));
        let field = Field {
            name: "at".to_owned(),
            schema,
        };
        converter(&[("converted.timezone", zone)])
            .unwrap()
            .convert("after", &field, value)
    }

    #[test]
    fn text_keeps_its_instant() {
        for (zone, old, new) in [
            (
                "+05:30",
                "2024-02-29T20:00:00.120000Z",
                "2024-03-01T01:30:00.12+05:30",
            ),
            ("UTC", "2024-01-01T00:30+01:00", "2023-12-31T23:30:00Z"),
            (
                "America/New_York",
                "2024-07-01T12:00:00Z",
                "2024-07-01T08:00:00-04:00",
            ),
            (
                "Europe/Berlin",
                "2024-03-31T01:30:00Z",
                "2024-03-31T02:30:00+01:00",
            ),
            (
                "Europe/Berlin",
                "-0043-03-15T12:00:00Z",
                "-0043-03-15T12:53:28+00:53:28",
            ),
            ("+01:00:00", "9999-12-31T23:00:00Z", "+10000-01-01T00:00:00+01:00"),
            ("+01:00", "-infinity", "-infinity"),
            ("-03:30", "01:00:00.000000001Z", "21:30:00.000000001-03:30"),
            ("+01:00", "24:00:00Z", "01:00:00+01:00"),
        ] {
            let kind = if old.find(':') == Some(2) {
                "ZonedTime"
            } else {
                "ZonedTimestamp"
            };
            assert_eq!(converted(zone, kind, &Value::text(old)), Some(Value::text(new)));
        }
        assert_eq!(
            converted("UTC", "ZonedTimestamp", &Value::text("2024-02-30T00:00:00Z")),
            None
        );
    }

    #[test]
    fn a_number_is_taken_for_the_zones_time() {
        // 02:30 on 31 March 2024 was skipped in Berlin, and on 27 October it came twice.
        let (skipped, twice) = (1_711_852_200_000, 1_729_996_200_000);
        for (kind, old, new) in [
            ("Timestamp", skipped, Some(skipped - HOUR_MS)),
            ("Timestamp", twice, Some(twice - 2 * HOUR_MS)),
            ("MicroTimestamp", -1, Some(-1 - HOUR_MS * 1_000)),
            ("NanoTimestamp", 7, Some(7 - HOUR_MS * 1_000_000)),
            ("NanoTimestamp", i64::MIN + HOUR_MS * 100_000, None),
            ("MicroTimestamp", i64::MAX, Some(i64::MAX)),
            ("MicroTime", 7, Some(7)),
            ("Date", 7, Some(7)),
        ] {
            assert_eq!(
                converted("Europe/Berlin", kind, &Value::Int(old)),
                new.map(Value::Int),
                "{kind} {old}"
            );
        }
    }

    /// An event of the table `orders`, with a time in `before.a`, `before.b`, `after.a`, `after.b` and `source.ts_ms`.
    fn event(name: &str, hours: [i64; 5]) -> Record {
        let of = |fields: &[(&str, &Schema)]| {
            Schema::of_fields(
                fields
                    .iter()
                    .map(|(name, schema)| ((*name).to_owned(), Arc::new(Schema::clone(schema)))),
            )
        };
        let time = Schema::logical(Kind::Int64, logical::TIMESTAMP);
        let row = of(&[("a", &time), ("b", &time)]);
        let source = of(&[
            ("ts_ms", &Schema::new(Kind::Int64)),
            ("table", &Schema::new(Kind::String)),
        ]);
        let schema = of(&[("before", &row), ("after", &row), ("source", &source)]).named(name);
        let [a, b, c, d, e] = hours.map(|hours| Value::Int(hours * HOUR_MS));
        let parts = [vec![a, b], vec![c, d], vec![e, Value::text("orders")]].map(Value::Struct);
        Record {
            topic: "my-shop.orders".into(),
            value: Data::new(schema.into(), Value::Struct(parts.into())),
            ..Record::default()
        }
    }

    #[test]
    fn the_rules_choose_events_and_fields() {
        let (all, none) = ([-1, -1, -1, -1, 0], [0; 5]);
        for (list, rules, expected) in [
            ("include.list", "", all),
            ("include.list", "source:other,orders", all),
            ("include.list", "topic:other,orders", none),
            ("include.list", "orders:a", [-1, 0, -1, 0, 0]),
            (
                "include.list",
                "source:orders:after.b,orders:source.ts_ms",
                [0, 0, 0, -1, 1],
            ),
            (
                "include.list",
                "source:orders:a,topic:my-shop.orders:b",
                [0, -1, 0, -1, 0],
            ),
            ("exclude.list", "source:other", all),
            ("exclude.list", "topic:my-shop.orders", none),
            ("exclude.list", "my-shop.orders:before.a", [0, -1, -1, -1, 0]),
        ] {
            let converter = converter(&[("converted.timezone", "+01:00"), (list, rules)]).unwrap();
            let apply = |name| converter.apply(event(name, none)).unwrap().unwrap();
            assert_eq!(
                apply("a.Envelope"),
                event("a.Envelope", expected),
                "{list}={rules}"
            );
            assert_eq!(apply("a.Value"), event("a.Value", none));
        }
    }

    #[test]
    fn invalid_settings_are_named() {
        for zone in ["", "Mars/Olympus", "+5", "+19:00", "é"] {
            let error = converter(&[("converted.timezone", zone)])
                .unwrap_err()
                .to_string();
            assert!(error.contains("converted.timezone"), "{error}");
        }
        for (include, exclude) in [("a:b", "c:d"), ("a:b:c", ""), ("", "source:")] {
            let pairs = [
                ("converted.timezone", "UTC"),
                ("include.list", include),
                ("exclude.list", exclude),
            ];
            assert!(converter(&pairs).unwrap_err().to_string().contains("clude.list"));
        }
    }
}
