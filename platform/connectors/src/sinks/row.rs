//! A record's value as a row of named fields, and the meaning of their values, for sinks that write rows. Pure.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use chrono::{DateTime, Offset, TimeZone};
use chrono_tz::Tz;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::convert::json::JsonConverter;
use klamm_connect_runtime::data::{Data, Kind, Schema, Value, logical};
pub(crate) use klamm_formats::data::logical::VARIABLE_DECIMAL;
use klamm_formats::decimal;
use klamm_formats::json::free_value;
use klamm_formats::json::number::{EXACT_DOUBLE_MAX, lossless_double, printed_double};

/// The types of the numbers in fields that the setting `timestamp.fields.list` names.
pub(crate) const LISTED_MICROS: &str = "klamm.MicroTimestamp";
pub(crate) const LISTED_NANOS: &str = "klamm.NanoTimestamp";

/// Names and values in order.
pub(crate) type Row = Vec<(String, Data)>;

/// The fields of a struct, or of a map with text keys.
///
/// # Errors
/// [`ConnectError::Record`] for anything else.
pub(crate) fn row_of(data: &Data) -> Result<Row, ConnectError> {
    match (&data.schema, &data.value) {
        (Some(schema), Value::Struct(values)) => {
            let fields = schema.fields().iter().zip(values);
            Ok(fields
                .map(|(field, value)| {
                    (
                        field.name.clone(),
                        Data::new(Arc::clone(&field.schema), value.clone()),
                    )
                })
                .collect())
        }
        (schema, Value::Map(entries)) => {
            let values = schema.as_ref().and_then(|schema| match &schema.kind {
                Kind::Map(_, values) => Some(Arc::clone(values)),
                _ => None,
            });
            let entry = |(key, value): &(Value, Value)| match key {
                Value::String(name)
                    if let (None, Some(time)) = (schema, klamm_connect_runtime::data::typed_time(value)) =>
                {
                    Ok((name.to_string(), time))
                }
                Value::String(name) => {
                    let (schema, value) = (values.clone(), value.clone());
                    Ok((name.to_string(), Data { schema, value }))
                }
                _ => Err(ConnectError::Record(
                    "a map whose keys are no text is no row".to_owned(),
                )),
            };
            entries.iter().map(entry).collect()
        }
        (_, value) => Err(ConnectError::Record(format!(
            "a row is wanted, a struct or a map, and this is {}",
            value.kind()
        ))),
    }
}

/// One value for each name in the rows, from which the type of a new column follows. Without a schema, it is the
/// number that needs the widest type, and any value rather than null.
pub(crate) fn samples<'a>(rows: impl IntoIterator<Item = &'a Row>) -> Vec<(&'a str, &'a Data)> {
    static DOUBLE: Data = Data {
        schema: None,
        value: Value::Float(0.0),
    };
    static BIG_NUMBER: LazyLock<Data> = LazyLock::new(|| Data::bare(free_value(u64::MAX.into())));
    let mut with_large_integers = BTreeSet::new();
    let mut samples: Vec<(&str, &Data)> = Vec::new();
    for (name, data) in rows.into_iter().flatten() {
        if matches!(data.value, Value::Int(whole) if whole.unsigned_abs() > EXACT_DOUBLE_MAX) {
            with_large_integers.insert(name.as_str());
        }
        let is_double = data.value.as_big_number().and_then(lossless_double).is_some();
        let data = if is_double { &DOUBLE } else { data };
        match samples.iter_mut().find(|(known, _)| known == name) {
            None => samples.push((name, data)),
            Some((_, sample)) if sample.schema.is_none() => {
                let is_wider = match (&sample.value, &data.value) {
                    (Value::Null, _) | (Value::Int(_), Value::Float(_)) => true,
                    (Value::Int(_) | Value::Float(_), value) => value.as_big_number().is_some(),
                    _ => false,
                };
                if is_wider {
                    *sample = data;
                }
            }
            Some(_) => {}
        }
    }
    for (name, sample) in &mut samples {
        if sample.schema.is_none()
            && matches!(sample.value, Value::Float(_))
            && with_large_integers.contains(*name)
        {
            *sample = &*BIG_NUMBER;
        }
    }
    samples
}

/// The schema of an array's items, or of a map's values.
pub(crate) fn inner(schema: Option<&Schema>) -> Option<&Schema> {
    match &schema?.kind {
        Kind::Array(inner) | Kind::Map(_, inner) => Some(inner),
        _ => None,
    }
}

/// A value as JSON, with decimals as numbers. Null stays null, whatever default its schema has.
///
/// # Errors
/// If the value does not fit its schema.
pub(crate) fn json_of(schema: Option<&Schema>, value: &Value) -> Result<String, String> {
    let mut json = Vec::new();
    JsonConverter::new(false)
        .with(true, false)
        .value(schema, value, &mut json)?;
    String::from_utf8(json).map_err(|error| error.to_string())
}

pub(crate) const SECOND_NS: i128 = 1_000_000_000;
pub(crate) const DAY_NS: i128 = 86_400 * SECOND_NS;

/// The numbers for the timestamps `infinity` and `-infinity`, in every unit. Debezium also uses the bounds of 64 bits.
const INFINITY: i64 = 9_223_372_036_825_200_000;
const MINUS_INFINITY: i64 = -9_223_372_036_832_400_000;

/// Debezium's numbers for such dates. No database has these days.
const LAST_DAY: i32 = 2_146_033_979;
const FIRST_DAY: i32 = -2_147_472_691;

/// PostgreSQL's `numeric` has no larger scale. The text of a decimal grows with it.
const SCALE_MAX: u32 = 150_000;

/// The meaning of a value with a logical type of Connect or Debezium.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LogicalValue {
    Decimal(String),
    /// Days since 1970.
    Date(i64),
    /// Nanoseconds since midnight.
    Time(i128),
    /// Nanoseconds since 1970.
    Instant(i128),
    /// A timestamp after all others, or before them.
    Infinity {
        is_negative: bool,
    },
}

impl LogicalValue {
    /// `None` for other types.
    pub(crate) fn from_value(schema: Option<&Schema>, value: &Value) -> Option<LogicalValue> {
        let Some(schema) = schema else {
            return Some(LogicalValue::Decimal(value.as_big_number()?.to_owned()));
        };
        let decimal = |unscaled: &[u8], scale: i32| {
            (scale.unsigned_abs() <= SCALE_MAX)
                .then(|| LogicalValue::Decimal(decimal::to_text(unscaled, scale)))
        };
        let time = |count: i64, unit_ns: i128| LogicalValue::Time(i128::from(count) * unit_ns);
        let instant = |count: i64, unit_ns: i128| match count {
            INFINITY | MINUS_INFINITY | i64::MAX | i64::MIN => LogicalValue::Infinity {
                is_negative: count < 0,
            },
            _ => LogicalValue::Instant(i128::from(count) * unit_ns),
        };
        Some(match (schema.name.as_deref()?, value) {
            (logical::DECIMAL, Value::Bytes(unscaled)) => {
                let scale = schema.parameter("scale").and_then(|scale| scale.parse().ok());
                decimal(unscaled, scale.unwrap_or(0))?
            }
            (VARIABLE_DECIMAL, Value::Struct(parts)) => match &parts[..] {
                [Value::Int(scale), Value::Bytes(unscaled)] => {
                    decimal(unscaled, i32::try_from(*scale).ok()?)?
                }
                _ => return None,
            },
            (logical::DATE | "io.debezium.time.Date", Value::Int(days)) => match i32::try_from(*days) {
                Ok(i32::MAX | i32::MIN | LAST_DAY | FIRST_DAY) => LogicalValue::Infinity {
                    is_negative: *days < 0,
                },
                _ => LogicalValue::Date(*days),
            },
            (logical::TIME | "io.debezium.time.Time", Value::Int(ms)) => time(*ms, 1_000_000),
            ("io.debezium.time.MicroTime", Value::Int(us)) => time(*us, 1000),
            ("io.debezium.time.NanoTime", Value::Int(ns)) => time(*ns, 1),
            (logical::TIMESTAMP | "io.debezium.time.Timestamp", Value::Int(ms)) => instant(*ms, 1_000_000),
            ("io.debezium.time.MicroTimestamp" | LISTED_MICROS, Value::Int(us)) => instant(*us, 1000),
            ("io.debezium.time.NanoTimestamp" | LISTED_NANOS, Value::Int(ns)) => instant(*ns, 1),
            _ => return None,
        })
    }

    /// The text that databases read, in UTC and to the microsecond.
    pub(crate) fn text(&self) -> String {
        match self {
            LogicalValue::Decimal(text) => text.clone(),
            LogicalValue::Date(days) => dated(i128::from(*days), ""),
            LogicalValue::Time(ns) => clock(*ns),
            LogicalValue::Instant(ns) => dated(
                ns.div_euclid(DAY_NS),
                &format!(" {}", clock(ns.rem_euclid(DAY_NS))),
            ),
            LogicalValue::Infinity { is_negative: true } => "-infinity".to_owned(),
            LogicalValue::Infinity { .. } => "infinity".to_owned(),
        }
    }
}

/// The era follows the time of day.
fn dated(days: i128, time: &str) -> String {
    // No database has years near this bound, so such a date is refused there.
    let days = days.clamp(-1 << 50, 1 << 50) as i64;
    let (year, month, day) = klamm_formats::time::civil(days);
    let (year, era) = if year > 0 { (year, "") } else { (1 - year, " BC") };
    format!("{year:04}-{month:02}-{day:02}{time}{era}")
}

/// Hours do not wrap around: `24:00:00` is a time in PostgreSQL.
fn clock(ns: i128) -> String {
    let (sign, us) = (if ns < 0 { "-" } else { "" }, ns.abs() / 1000);
    let (seconds, fraction) = (us / 1_000_000, us % 1_000_000);
    format!(
        "{sign}{:02}:{:02}:{:02}.{fraction:06}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    )
}

/// The text form of a logical type of Connect or Debezium, for databases; `None` for other types.
pub(crate) fn logical_text(schema: Option<&Schema>, value: &Value) -> Option<String> {
    LogicalValue::from_value(schema, value).map(|logical| logical.text())
}

/// The shortest text that gives the same float, at the precision of its schema.
pub(crate) fn float_text(schema: Option<&Schema>, number: f64) -> String {
    match schema.map(|schema| &schema.kind) {
        _ if number.is_infinite() => format!("{}Infinity", if number < 0.0 { "-" } else { "" }),
        Some(Kind::Float32) if (number as f32).is_finite() => format!("{:?}", number as f32),
        _ => format!("{number:?}"),
    }
}

/// A value as the unscaled bytes of a number with `scale` digits after the point. Dates and times count as the
/// numbers that represent them.
///
/// # Errors
/// If it is no number, or would have to be rounded.
pub(crate) fn unscaled(schema: Option<&Schema>, value: &Value, scale: i32) -> Result<Bytes, String> {
    let text = match value {
        Value::Boolean(value) => u8::from(*value).to_string(),
        Value::Int(number) => number.to_string(),
        Value::Float(number) => float_text(schema, *number),
        Value::String(text) => text.trim().to_owned(),
        _ => logical_text(schema, value).ok_or_else(|| format!("{} is no number", value.kind()))?,
    };
    // Sums of floats are off in their last digits: 0.1 + 0.2 means 0.3. Only 15 digits of a double are decimal ones.
    let without_noise = || {
        let number = match value {
            Value::Float(number) => *number,
            _ => printed_double(value.as_big_number()?)?,
        };
        let has_spare_digits = scale > 0 && number.abs() < 10f64.powi(14 - scale);
        has_spare_digits.then(|| decimal::from_text(&format!("{number:.14e}"), scale))?
    };
    decimal::from_text(&text, scale)
        .or_else(without_noise)
        .ok_or_else(|| match scale {
            0 => format!("{text:.60} is no whole number"),
            _ => format!("{text:.60} is no number with at most {scale} digits after the point"),
        })
}

/// Reads a time with an offset, as Java's `ZonedDateTime` and PostgreSQL write it.
pub(crate) fn zoned_ns(text: &str) -> Option<i128> {
    let text = text
        .split('[')
        .next()?
        .trim()
        .to_ascii_uppercase()
        .replacen(' ', "T", 1);
    let patterns = ["%Y-%m-%dT%H:%M:%S%.f%#z", "%Y-%m-%dT%H:%M%#z"];
    let time = patterns
        .iter()
        .find_map(|pattern| DateTime::parse_from_str(&text, pattern).ok())?;
    Some(i128::from(time.timestamp()) * SECOND_NS + i128::from(time.timestamp_subsec_nanos()))
}

/// How far a zone is ahead of UTC at an instant.
pub(crate) fn offset_ns(zone: Tz, ns: i128) -> i128 {
    let seconds = i64::try_from(ns.div_euclid(SECOND_NS)).ok();
    let utc = seconds.and_then(|seconds| DateTime::from_timestamp(seconds, 0));
    let offset = utc.map_or(0, |utc| {
        zone.offset_from_utc_datetime(&utc.naive_utc())
            .fix()
            .local_minus_utc()
    });
    i128::from(offset) * SECOND_NS
}

/// The time zone that a setting names; UTC if it is empty.
///
/// # Errors
/// [`ConnectError::Config`].
pub(crate) fn zone(setting: &str, name: &str) -> Result<Tz, ConnectError> {
    let zone = if name.is_empty() { "UTC" } else { name };
    let expected = || ConnectError::Config(format!("{setting}: a name such as Europe/Paris is wanted"));
    let mut known = chrono_tz::TZ_VARIANTS.iter().copied();
    known
        .find(|known| known.name().eq_ignore_ascii_case(zone))
        .ok_or_else(expected)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(text: &str) -> Value {
        klamm_connect_runtime::convert::json::read_schemaless(text.as_bytes()).unwrap()
    }

    #[test]
    fn logical_values_are_text_that_databases_read() {
        let text = |kind, name: &str, value| logical_text(Some(&Schema::logical(kind, name)), &value);
        for (kind, name, value, expected) in [
            (Kind::Int32, logical::DATE, Value::Int(1), Some("1970-01-02")),
            (
                Kind::Int32,
                logical::TIME,
                Value::Int(1500),
                Some("00:00:01.500000"),
            ),
            (
                Kind::Int64,
                logical::TIMESTAMP,
                Value::Int(-1),
                Some("1969-12-31 23:59:59.999000"),
            ),
            (
                Kind::Int64,
                "io.debezium.time.MicroTimestamp",
                Value::Int(1),
                Some("1970-01-01 00:00:00.000001"),
            ),
            (
                Kind::Int32,
                logical::DATE,
                Value::Int(-719_528),
                Some("0001-01-01 BC"),
            ),
            (
                Kind::Int32,
                logical::TIME,
                Value::Int(86_400_000),
                Some("24:00:00.000000"),
            ),
            (
                Kind::Int64,
                "io.debezium.time.Timestamp",
                Value::Int(INFINITY),
                Some("infinity"),
            ),
            (Kind::String, "io.debezium.data.Json", Value::text("{}"), None),
        ] {
            assert_eq!(text(kind, name, value).as_deref(), expected, "{name}");
        }
        let price = Value::Bytes(vec![7, 207].into());
        assert_eq!(
            logical_text(Some(&Schema::decimal(2)), &price).as_deref(),
            Some("19.99")
        );
    }

    #[test]
    fn a_number_is_never_rounded() {
        let at = |value, scale| {
            unscaled(None, &value, scale)
                .map(|bytes| decimal::to_text(&bytes, scale))
                .ok()
        };
        for (value, scale, expected) in [
            (Value::Float(10.0), 0, Some("10")),
            (Value::Float(10.75), 0, None),
            (Value::Float(10.75), 2, Some("10.75")),
            (Value::Float(10.755), 2, None),
            (Value::Float(0.1 + 0.2), 2, Some("0.30")),
            (Value::Float(123_456_789_012_345.67), 1, None),
            (json("18446744073709551615"), 0, Some("18446744073709551615")),
            (json("1e18"), 0, Some("1000000000000000000")),
            (json("9007199254740993.0"), 0, Some("9007199254740993")),
            (json("99999999999999.99"), 2, Some("99999999999999.99")),
            (json("1.123456789012345678"), 18, Some("1.123456789012345678")),
            (json("1.000000000000000001"), 2, None),
            (json("0.10000000000000001"), 2, Some("0.10")),
            (Value::Float(f64::NAN), 0, None),
            (Value::text(" 1e2 "), 0, Some("100")),
            (Value::text("1.5"), 0, None),
            (Value::Int(1250), -2, None),
        ] {
            assert_eq!(at(value.clone(), scale).as_deref(), expected, "{value:?}");
        }
    }

    #[test]
    fn a_new_column_fits_all_values_of_its_batch() {
        let rows = [Value::Null, Value::Int(10), Value::Float(10.75), Value::Int(1)];
        let rows = rows.map(|value| vec![("price".to_owned(), Data::bare(value))]);
        assert_eq!(samples(&rows), [("price", &Data::bare(Value::Float(10.75)))]);
    }

    #[test]
    fn a_number_that_a_double_would_change_needs_a_wider_column() {
        for (number, is_wider) in [
            ("12345678901234567891", true),
            ("1.123456789012345678", true),
            ("99999999999999.99", true),
            ("9007199254740993", true),
            ("9007199254740992", false),
            ("0.10000000000000001", false),
        ] {
            let rows = ["1", number, "0.5"].map(|text| vec![("n".to_owned(), Data::bare(json(text)))]);
            assert_eq!(
                samples(&rows)[0].1.value.as_big_number().is_some(),
                is_wider,
                "{number}"
            );
        }
    }
}
