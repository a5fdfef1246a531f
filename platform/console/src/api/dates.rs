//! Dates and times in ISO 8601, in place of the numbers that a schema stores them as, and the times in requests.
//!
//! This works on the JSON text, so everything else in it stays as it is, digit by digit.

use std::ops::Range;

use klamm_formats::Codec;
use klamm_formats::data::{Kind, Schema, logical};
use klamm_formats::json::{JsonConverter, ONE_OF, raw};
use klamm_formats::mapping::{SchemaMapping, mark};
use klamm_formats::protobuf::MessageShape;
use klamm_formats::time::{DAY_MS, date_text, days, time_text};
use klamm_support::clock::unix_ms;
use klamm_support::time::{WrittenTime, instant_ms};
use serde_json::Value;

use crate::failure::ApiError;

/// How deep dates are looked for. Each level passes over its text once more.
const DEPTH_MAX: usize = 32;

/// The days from the year 1 to the year 9999. A number outside of them is more likely a placeholder than a date.
const DAYS: Range<i64> = -719_162..2_932_897;

const DAY_SECONDS: i64 = DAY_MS / 1000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum TemporalType {
    Date,
    /// With the number of digits after the seconds.
    Time(u32),
    /// A timestamp in UTC.
    Instant(u32),
    /// A timestamp without a time zone.
    Local(u32),
}

/// A date, a time of day, or both, which a filter compares.
#[derive(Clone, Copy)]
pub(crate) struct DateTime {
    pub has_date: bool,
    pub has_time: bool,
    /// Since 1970 in UTC, or since midnight.
    pub nanos: i128,
}

impl DateTime {
    /// Reads a [date](WrittenTime::parse_date), a month or a time of day. Missing parts at the end are the earliest, and a
    /// missing zone is UTC.
    pub(crate) fn parse(text: &str) -> Option<DateTime> {
        let (time, has_date) = match text.as_bytes() {
            [_, _, b':', ..] => (WrittenTime::parse_date(&format!("1970-01-01T{text}"))?, false),
            [_, _, _, _, b'-', _, _] => (WrittenTime::parse_date(&format!("{text}-01"))?, true),
            _ => (WrittenTime::parse_date(text)?, true),
        };
        Some(DateTime {
            has_date,
            has_time: time.has_time_of_day(),
            nanos: time.utc_ns()?,
        })
    }
}

/// Reads a time in a request as the commands do. It may be a number or a text. Returns milliseconds since 1970.
pub(crate) fn time_ms(time: &Value) -> Result<i64, ApiError> {
    let text = time.as_str().map_or_else(|| time.to_string(), str::to_owned);
    instant_ms(&text, unix_ms()).map_err(|error| ApiError::bad_request(error.to_string()))
}

/// The JSON of a registered schema's value, with its dates as text; `None` if it has none.
pub(crate) fn of_schema(codec: &Codec, mut body: &[u8], json: &str) -> Option<String> {
    let Some(messages) = codec.messages() else {
        return replaced(codec.mapping(), codec.mapping().root(), json);
    };
    let kind = messages.kind(&mut body).ok()?;
    replaced(
        messages.mapping(MessageShape::Literal),
        messages.schema(MessageShape::Literal, kind.full_name())?,
        json,
    )
}

/// Like [`of_schema`], for the payload in the envelope of Connect's JsonConverter.
pub(crate) fn of_envelope(converter: &JsonConverter, content: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(content).ok()?;
    if !text.contains("org.apache.kafka.connect.data.") && !text.contains("io.debezium.time.") {
        return None;
    }
    let schema = converter.read(Some(content)).ok()?.schema?;
    let payload = raw::member_of(&raw::members(text.trim())?, "payload")?;
    replaced(&SchemaMapping::default(), &schema, payload)
}

fn replaced(mapping: &SchemaMapping, schema: &Schema, json: &str) -> Option<String> {
    let mut found = Vec::new();
    find(mapping, schema, json.trim(), 0, &mut found);
    let (mut text, mut from) = (String::new(), 0);
    for (written, date) in &found {
        // Each part is a slice of the whole text, and they come in its order.
        let at = written.as_ptr().addr().checked_sub(json.as_ptr().addr())?;
        text.extend([json.get(from..at)?, "\"", date, "\""]);
        from = at + written.len();
    }
    (!found.is_empty()).then(|| text + &json[from..])
}

fn find<'a>(
    mapping: &SchemaMapping,
    schema: &Schema,
    json: &'a str,
    depth: usize,
    found: &mut Vec<(&'a str, String)>,
) {
    let schema = mapping.resolve(schema);
    if let Some(date) = date(schema, json) {
        return found.push((json, date));
    }
    if depth == DEPTH_MAX {
        return;
    }
    let mut within = |schema: &Schema, json: &'a str| find(mapping, schema, json, depth + 1, found);
    let members = || raw::members(json).unwrap_or_default();
    let elements = || raw::elements(json).unwrap_or_default();
    match &schema.kind {
        Kind::Array(items) => elements().into_iter().for_each(|item| within(items, item)),
        Kind::Map(_, values) => {
            members().into_iter().for_each(|(_, value)| within(values, value));
            for entry in elements() {
                let named = raw::members(entry).and_then(|entry| raw::member_of(&entry, "value"));
                if let Some(value) = named.or_else(|| raw::elements(entry)?.pop()) {
                    within(values, value);
                }
            }
        }
        // The text does not name its branch, so only one may fit it.
        Kind::Struct(branches) if schema.has(mark::UNION) || schema.is(ONE_OF) => {
            let members = members();
            let mut fitting = branches
                .iter()
                .filter(|branch| fits(mapping.resolve(&branch.schema), json, &members));
            if let (Some(branch), None) = (fitting.next(), fitting.next()) {
                within(&branch.schema, json);
            }
        }
        Kind::Struct(fields) => {
            // Members mostly come in the order of the fields.
            let mut next = 0;
            for (name, value) in members() {
                if let Some(at) = (next..fields.len())
                    .chain(0..next)
                    .find(|at| fields[*at].name == name)
                {
                    within(&fields[at].schema, value);
                    next = at + 1;
                }
            }
        }
        _ => {}
    }
}

fn fits(schema: &Schema, json: &str, members: &[(std::borrow::Cow<str>, &str)]) -> bool {
    match &schema.kind {
        Kind::Array(_) => json.starts_with('['),
        Kind::Map(..) => json.starts_with(['{', '[']),
        Kind::Struct(_) => {
            json.starts_with('{') && members.iter().all(|(name, _)| schema.position(name).is_some())
        }
        Kind::Boolean | Kind::String | Kind::Bytes => false,
        _ => json.parse::<f64>().is_ok(),
    }
}

fn temporal_type(schema: &Schema) -> Option<TemporalType> {
    Some(
        match schema.parameter(mark::AVRO_TIME).or(schema.name.as_deref())? {
            logical::DATE | "io.debezium.time.Date" => TemporalType::Date,
            logical::TIME | "io.debezium.time.Time" => TemporalType::Time(3),
            "time-micros" | "io.debezium.time.MicroTime" => TemporalType::Time(6),
            "io.debezium.time.NanoTime" => TemporalType::Time(9),
            logical::TIMESTAMP => TemporalType::Instant(3),
            "timestamp-micros" => TemporalType::Instant(6),
            "timestamp-nanos" => TemporalType::Instant(9),
            "local-timestamp-millis" | "io.debezium.time.Timestamp" => TemporalType::Local(3),
            "local-timestamp-micros" | "io.debezium.time.MicroTimestamp" => TemporalType::Local(6),
            "local-timestamp-nanos" | "io.debezium.time.NanoTimestamp" => TemporalType::Local(9),
            _ => return None,
        },
    )
}

fn date(schema: &Schema, json: &str) -> Option<String> {
    let Some(temporal_type) = temporal_type(schema) else {
        return of_message(schema.name.as_deref()?, json);
    };
    let number: i64 = json.parse().ok()?;
    let (TemporalType::Time(digits) | TemporalType::Instant(digits) | TemporalType::Local(digits)) =
        temporal_type
    else {
        return day(number);
    };
    let unit = 10_i64.pow(digits);
    text(temporal_type, number.div_euclid(unit), number.rem_euclid(unit))
}

/// Protobuf has messages for dates. A field that is absent is 0.
fn of_message(name: &str, json: &str) -> Option<String> {
    let name = name.strip_prefix("google.")?;
    let members = raw::members(json)?;
    let number = |name: &str| raw::member_of(&members, name).map_or(Some(0), |text| text.parse::<i64>().ok());
    let below = |name: &str, end: i64| number(name).filter(|number| (0..end).contains(number));
    match name {
        "protobuf.Timestamp" => text(
            TemporalType::Instant(9),
            number("seconds")?,
            below("nanos", 1_000_000_000)?,
        ),
        "type.Date" => {
            let [month, date] = ["month", "day"].map(|name| u32::try_from(number(name)?).ok());
            day(days(below("year", 10_000)?, month?, date?)?)
        }
        "type.TimeOfDay" => {
            let seconds = (below("hours", 24)? * 60 + below("minutes", 60)?) * 60 + below("seconds", 60)?;
            text(TemporalType::Time(9), seconds, below("nanos", 1_000_000_000)?)
        }
        _ => None,
    }
}

fn day(days: i64) -> Option<String> {
    Some(date_text(
        i32::try_from(days).ok().filter(|_| DAYS.contains(&days))?,
    ))
}

/// All values of a field have the same number of digits, so that they line up.
fn text(temporal_type: TemporalType, seconds: i64, fraction: i64) -> Option<String> {
    let (days, seconds) = (seconds.div_euclid(DAY_SECONDS), seconds.rem_euclid(DAY_SECONDS));
    let time = time_text(i32::try_from(seconds * 1000).ok()?);
    let (date, digits, zone) = match temporal_type {
        TemporalType::Time(digits) if days == 0 => (String::new(), digits, ""),
        TemporalType::Instant(digits) => (day(days)? + "T", digits, "Z"),
        TemporalType::Local(digits) => (day(days)? + "T", digits, ""),
        _ => return None,
    };
    Some(format!(
        "{date}{time}.{fraction:0width$}{zone}",
        width = digits as usize
    ))
}

#[cfg(test)]
mod tests {
    use klamm_formats::{ConverterOptions, SchemaType};

    use super::*;

    fn row(language: SchemaType, schema: &str, json: &str) -> Option<String> {
        let codec = Codec::parse(language, schema, &[], ConverterOptions::default()).unwrap();
        let mut body = Vec::new();
        codec.encode_json(json, &mut body).unwrap();
        of_schema(&codec, &body, &codec.to_json(&body.clone().into()).unwrap())
    }

    #[test]
    fn each_logical_type_of_avro_keeps_all_its_digits() {
        for (kind, name, number, expected) in [
            ("int", "date", "19782", Some("2024-02-29")),
            ("int", "date", "2147483647", None),
            ("int", "time-millis", "3600010", Some("01:00:00.010")),
            ("int", "time-millis", "-1", None),
            ("long", "time-micros", "86399999999", Some("23:59:59.999999")),
            ("long", "timestamp-millis", "-1", Some("1969-12-31T23:59:59.999Z")),
            ("long", "timestamp-millis", "9223372036854775807", None),
            (
                "long",
                "timestamp-micros",
                "1709210096000001",
                Some("2024-02-29T12:34:56.000001Z"),
            ),
            (
                "long",
                "timestamp-nanos",
                "1709210096000000001",
                Some("2024-02-29T12:34:56.000000001Z"),
            ),
            (
                "long",
                "local-timestamp-millis",
                "0",
                Some("1970-01-01T00:00:00.000"),
            ),
            ("long", "unknown", "0", None),
        ] {
            let kind = format!(r#"{{"type":"{kind}","logicalType":"{name}"}}"#);
            let schema = format!(
                r#"{{"type":"record","name":"R","fields":[{{"name":"n","type":"long"}},{{"name":"a","type":["null","string",{kind}]}},
                    {{"name":"m","type":{{"type":"map","values":{{"type":"array","items":{kind}}}}}}}]}}"#
            );
            let json = |value: &str| format!(r#"{{"n":{number},"a":{value},"m":{{"k":[{value}]}}}}"#);
            let expected = expected.map(|date| json(&format!("\"{date}\"")));
            assert_eq!(row(SchemaType::Avro, &schema, &json(number)), expected, "{name}");
        }
    }

    #[test]
    fn a_number_that_may_be_another_branch_of_its_union_stays_a_number() {
        let schema = r#"["long", {"type":"int","logicalType":"date"}]"#;
        assert_eq!(row(SchemaType::Avro, schema, "5"), None);
    }

    #[test]
    fn protobuf_has_messages_for_dates() {
        let schema = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/type/date.proto";
            message M { google.protobuf.Timestamp at = 1; google.type.Date day = 2; }"#;
        let json = r#"{"at":{"seconds":60},"day":{"year":2024,"month":2,"day":29}}"#;
        let expected = r#"{"at":"1970-01-01T00:01:00.000000000Z","day":"2024-02-29"}"#;
        assert_eq!(row(SchemaType::Protobuf, schema, json).as_deref(), Some(expected));
    }

    #[test]
    fn an_envelope_names_its_dates_in_its_schema() {
        let envelope = r#"{"schema": {"type": "struct", "fields": [{"field": "n", "type": "int64"},
            {"field": "at", "type": "int64", "name": "io.debezium.time.MicroTimestamp"}]}, "payload": {"at": 1, "n": 1}}"#;
        let shown = of_envelope(&JsonConverter::new(true), envelope.as_bytes());
        assert_eq!(
            shown.as_deref(),
            Some(r#"{"at": "1970-01-01T00:00:00.000001", "n": 1}"#)
        );
    }
}
