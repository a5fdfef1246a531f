//! Writes a value for the type of its column in PostgreSQL, and chooses the types of new columns. Pure.
//!
//! Values are quoted text, which the column's type reads. An unquoted number would be cast instead, and casts round.

use std::collections::BTreeMap;

use klamm_connect_runtime::data::{Data, Kind, Schema, Value, logical};
use klamm_formats::decimal;

use super::zones::TimeZones;
use crate::postgres::geometry::Shape;
use crate::postgres::literal;
use crate::postgres::text_parser::{declared_numeric, oid};
use crate::sinks::evolution::ColumnProfile;
use crate::sinks::row::{
    DAY_NS, LISTED_MICROS, LISTED_NANOS, LogicalValue, VARIABLE_DECIMAL, float_text, inner, json_of, unscaled,
};
use crate::sinks::type_family::TypeFamily;

/// The type of a column, or of its items. A domain counts as its base type.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Column {
    pub type_oid: u32,
    /// For `money`, its digits after the point.
    pub modifier: i32,
    pub is_array: bool,
    pub is_hstore: bool,
    /// Whether it is a type of text, also that of an extension.
    pub is_string: bool,
}

impl Column {
    /// A value in SQL.
    ///
    /// # Errors
    /// If the column would hold another value.
    pub(crate) fn sql(self, data: &Data, zones: TimeZones) -> Result<String, String> {
        let text = match &data.value {
            Value::Null => return Ok("NULL".to_owned()),
            // An array in PostgreSQL's own notation.
            Value::String(text) if self.is_array => text.to_string(),
            Value::Bytes(bytes) if self.is_array => own_notation(bytes)?,
            Value::Array(items) if self.is_array || self.is_text() => {
                self.array(inner(data.schema.as_deref()), items, zones)?
            }
            value if self.is_array => return Err(format!("{} is no array", value.kind())),
            value => self.text(data.schema.as_deref(), value, zones)?,
        };
        if text.contains('\0') {
            return Err("PostgreSQL has no text with a zero byte".to_owned());
        }
        // The text of money depends on the server's locale, in which a point may separate thousands.
        let is_amount = || match &data.value {
            Value::Array(items) => items.iter().all(|item| !is_no_number(item)),
            value => !self.is_array && !is_no_number(value),
        };
        let cast = match self.is_array {
            _ if self.type_oid != oid::MONEY || !is_amount() => "",
            true => "::numeric[]::money[]",
            false => "::numeric::money",
        };
        Ok(literal(&text) + cast)
    }

    /// `None` for a type whose values are neither numbers, flags nor times.
    pub(crate) fn profile(self) -> Option<ColumnProfile> {
        let unit_ns = || 10_i128.pow(9 - u32::try_from(self.modifier).unwrap_or(6).min(6));
        Some(match self.type_oid {
            oid::BOOL => ColumnProfile::exact(TypeFamily::Boolean),
            oid::INT2 => ColumnProfile::exact(TypeFamily::SmallInteger),
            oid::INT4 | oid::INT8 | oid::NUMERIC | oid::MONEY => ColumnProfile::exact(TypeFamily::Number),
            oid::FLOAT4 | oid::FLOAT8 => ColumnProfile::float(self.type_oid == oid::FLOAT8),
            oid::DATE => ColumnProfile::time(TypeFamily::Timestamp, DAY_NS),
            oid::TIMESTAMP | oid::TIMESTAMPTZ => ColumnProfile::time(TypeFamily::Timestamp, unit_ns()),
            oid::TIME | oid::TIMETZ => ColumnProfile::time(TypeFamily::TimeOfDay, unit_ns()),
            _ => return None,
        })
    }

    /// Whether it takes any text or any bytes.
    fn is_free_form(self) -> bool {
        self.is_string || self.type_oid == oid::BYTEA
    }

    fn is_text(self) -> bool {
        [oid::TEXT, oid::VARCHAR, oid::BPCHAR].contains(&self.type_oid)
    }

    fn is_json(self) -> bool {
        [oid::JSON, oid::JSONB].contains(&self.type_oid)
    }

    fn array(self, schema: Option<&Schema>, items: &[Value], zones: TimeZones) -> Result<String, String> {
        let item = |value: &Value| match value {
            Value::Null => Ok("NULL".to_owned()),
            Value::Array(items) if !self.is_json() => self.array(inner(schema), items, zones),
            value => Ok(quoted_item(&self.text(schema, value, zones)?)),
        };
        Ok(format!(
            "{{{}}}",
            items
                .iter()
                .map(item)
                .collect::<Result<Vec<_>, _>>()?
                .join(if self.type_oid == oid::BOX { ";" } else { "," })
        ))
    }

    /// The digits after the point, if the type has a fixed number of them.
    fn scale(self) -> Option<i32> {
        match self.type_oid {
            oid::INT2 | oid::INT4 | oid::INT8 => Some(0),
            oid::MONEY => Some(self.modifier),
            oid::NUMERIC => declared_numeric(self.modifier).map(|(_, scale)| scale),
            _ => None,
        }
    }

    fn text(self, schema: Option<&Schema>, value: &Value, zones: TimeZones) -> Result<String, String> {
        let name = schema.and_then(|schema| schema.name.as_deref()).unwrap_or("");
        if let Some(scale) = self.scale().filter(|_| !is_no_number(value)) {
            return Ok(decimal::to_text(&unscaled(schema, value, scale)?, scale));
        }
        if self.is_hstore
            && let Some(text) = hstore(schema, value)?
        {
            return Ok(text);
        }
        let no_time =
            || "a number without a unit is no time; timestamp.fields.list takes microseconds".to_owned();
        Ok(
            match (self.type_oid, value, LogicalValue::from_value(schema, value)) {
                (oid::NUMERIC | oid::FLOAT4 | oid::FLOAT8, Value::Int(number), _) => number.to_string(),
                // Debezium's words for them with decimal.handling.mode=string.
                (oid::NUMERIC | oid::FLOAT4 | oid::FLOAT8, Value::String(text), _) => match &**text {
                    "POSITIVE_INFINITY" => "Infinity".to_owned(),
                    "NEGATIVE_INFINITY" => "-Infinity".to_owned(),
                    text => text.to_owned(),
                },
                (oid::INTERVAL, Value::Int(us), _) if name == "io.debezium.time.MicroDuration" => match *us {
                    // PostgreSQL has these since version 17, and an older one refuses them.
                    i64::MAX => "infinity".to_owned(),
                    i64::MIN => "-infinity".to_owned(),
                    us => format!("{} seconds {} microseconds", us / 1_000_000, us % 1_000_000),
                },
                (
                    oid::DATE | oid::TIME | oid::TIMETZ | oid::TIMESTAMP | oid::TIMESTAMPTZ | oid::INTERVAL,
                    ..,
                ) if value.as_big_number().is_some() => return Err(no_time()),
                (oid::TIMESTAMPTZ | oid::TIMETZ, _, Some(meaning)) => in_utc(meaning),
                (_, _, Some(meaning)) if !self.is_json() => zones.local(meaning, name).text(),
                (
                    oid::DATE | oid::TIME | oid::TIMETZ | oid::TIMESTAMP | oid::TIMESTAMPTZ | oid::INTERVAL,
                    Value::Int(_) | Value::Float(_),
                    _,
                ) => return Err(no_time()),
                (_, Value::String(text), _) if name == "io.debezium.time.ZonedTimestamp" => with_era(text),
                (oid::TIMESTAMPTZ | oid::TIMETZ, Value::String(text), _) if lacks_zone(text) => {
                    format!("{text} +00")
                }
                (_, Value::String(text), _) => text.to_string(),
                (oid::BIT | oid::VARBIT, Value::Boolean(bit), _) => u8::from(*bit).to_string(),
                (oid::BIT | oid::VARBIT, Value::Bytes(bytes), _) if name == "io.debezium.data.Bits" => {
                    self.bits(bytes)
                }
                (_, Value::Struct(fields), _) if let Some(shape) = Shape::for_oid(self.type_oid) => shape
                    .text(fields)
                    .ok_or("this struct is not of the column's shape")?,
                (_, Value::Float(number), _) => float_text(schema, *number),
                (_, Value::Bytes(bytes), _) if !self.is_json() && !self.is_free_form() => {
                    own_notation(bytes)?
                }
                (_, Value::Bytes(bytes), _) if !self.is_json() => {
                    format!("\\x{}", hex::encode(bytes))
                }
                _ => json_of(schema, value)?,
            },
        )
    }

    /// Debezium's bytes begin with the last bits. They do not say how many zeros lead a `bit varying`.
    fn bits(self, bytes: &[u8]) -> String {
        let bits: String = bytes.iter().rev().map(|byte| format!("{byte:08b}")).collect();
        let width = usize::try_from(self.modifier)
            .ok()
            .filter(|_| self.type_oid == oid::BIT);
        let bits = bits.trim_start_matches('0');
        "0".repeat(width.unwrap_or(1).saturating_sub(bits.len())) + bits
    }
}

/// PostgreSQL reads or refuses these by itself: NaN, or an amount with its currency.
fn is_no_number(value: &Value) -> bool {
    match value {
        Value::Float(number) => !number.is_finite(),
        Value::String(text) => text.trim().parse::<f64>().is_err() || !text.contains(char::is_numeric),
        _ => false,
    }
}

/// With `include.unknown.datatypes`, capture sends the text of a value as bytes.
fn own_notation(bytes: &[u8]) -> Result<String, String> {
    String::from_utf8(bytes.to_vec()).map_err(|_| "its column takes no bytes".to_owned())
}

/// Converts a map, or the JSON that capture makes of an hstore. `None` for other text, which the server reads or refuses.
fn hstore(schema: Option<&Schema>, value: &Value) -> Result<Option<String>, String> {
    let json = match value {
        Value::String(text) => text.to_string(),
        Value::Map(entries) if entries.is_empty() => return Ok(Some(String::new())),
        Value::Bytes(_) => return Ok(None),
        _ => json_of(schema, value)?,
    };
    let Ok(entries) = serde_json::from_str::<BTreeMap<String, Option<String>>>(&json) else {
        return Ok(None);
    };
    let entry = |(key, value): (&String, &Option<String>)| {
        format!(
            "{}=>{}",
            quoted_item(key),
            value.as_deref().map_or("NULL".to_owned(), quoted_item)
        )
    };
    Ok(Some(Vec::from_iter(entries.iter().map(entry)).join(",")))
}

/// Quotes an item of an array or an hstore.
fn quoted_item(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

/// A time with its offset, since the session has the server's zone.
fn in_utc(meaning: LogicalValue) -> String {
    let text = match meaning {
        LogicalValue::Date(days) => LogicalValue::Instant(i128::from(days) * DAY_NS).text(),
        LogicalValue::Instant(_) | LogicalValue::Time(_) => meaning.text(),
        _ => return meaning.text(),
    };
    match text.strip_suffix(" BC") {
        Some(text) => format!("{text}+00 BC"),
        None => text + "+00",
    }
}

/// Whether a text is a date or time without a zone or an offset, which the server would read in the session's zone.
fn lacks_zone(text: &str) -> bool {
    const WORDS: &str = "january february march april may june july august september october november december \
        monday tuesday wednesday thursday friday saturday sunday";
    let text = text.trim().to_ascii_lowercase();
    // Any other word names a zone, or is a value such as `infinity`.
    let is_part_of_date = |word: &str| {
        ["", "t", "am", "pm", "bc", "ad"].contains(&word)
            || word.len() >= 3 && WORDS.split(' ').any(|known| known.starts_with(word))
    };
    // A hyphen before the time belongs to the date.
    let time_at = text.find(':').or_else(|| {
        text.find([' ', 't'])
            .filter(|_| text.starts_with(char::is_numeric))
    });
    text.contains(char::is_numeric)
        && text
            .split(|letter: char| !letter.is_alphabetic())
            .all(is_part_of_date)
        && !text.contains('+')
        && !text.contains(" -")
        && !time_at.is_some_and(|at| text[at..].contains('-'))
}

/// PostgreSQL reads no sign before a year. In ISO 8601, the year 0 is 1 BC.
fn with_era(text: &str) -> String {
    let end = text.get(1..).and_then(|rest| rest.find('-'));
    let parts = end.map(|end| text.split_at(end + 1));
    match parts.and_then(|(year, rest)| Some((year.parse::<i32>().ok()?, rest))) {
        Some((year @ ..=0, rest)) => format!("{:04}{rest} BC", 1 - i64::from(year)),
        _ => text.trim_start_matches('+').to_owned(),
    }
}

/// The type of a column for a value and others like it.
pub(crate) fn type_of(data: &Data) -> String {
    if let Some(schema) = &data.schema {
        return schema_type(schema);
    }
    match data.value {
        Value::Boolean(_) => "BOOLEAN",
        Value::Int(_) => "BIGINT",
        // JSON's numbers have any number of digits.
        Value::Float(_) | Value::BigNumber(_) => "DECIMAL",
        Value::Bytes(_) => "BYTEA",
        Value::Map(_) | Value::Array(_) => "JSONB",
        _ => "TEXT",
    }
    .to_owned()
}

fn schema_type(schema: &Schema) -> String {
    match (schema.name.as_deref().unwrap_or(""), &schema.kind) {
        (logical::DECIMAL | VARIABLE_DECIMAL, _) => "DECIMAL",
        (logical::DATE | "io.debezium.time.Date", _) => "DATE",
        (
            logical::TIME
            | "io.debezium.time.Time"
            | "io.debezium.time.MicroTime"
            | "io.debezium.time.NanoTime",
            _,
        ) => "TIME",
        (
            logical::TIMESTAMP
            | LISTED_MICROS
            | LISTED_NANOS
            | "io.debezium.time.Timestamp"
            | "io.debezium.time.MicroTimestamp"
            | "io.debezium.time.NanoTimestamp",
            _,
        ) => "TIMESTAMP",
        ("io.debezium.time.ZonedTimestamp", _) => "TIMESTAMPTZ",
        ("io.debezium.data.Json", _) => "JSONB",
        ("io.debezium.data.Uuid", _) => "UUID",
        (_, Kind::Int8 | Kind::Int16) => "SMALLINT",
        (_, Kind::Int32) => "INT",
        (_, Kind::Int64) => "BIGINT",
        (_, Kind::Float32) => "REAL",
        (_, Kind::Float64) => "DOUBLE PRECISION",
        (_, Kind::Boolean) => "BOOLEAN",
        (_, Kind::String) => "TEXT",
        (_, Kind::Bytes) => "BYTEA",
        (_, Kind::Array(items)) => return format!("{}[]", schema_type(items)),
        (_, Kind::Map(..) | Kind::Struct(_)) => "JSONB",
    }
    .to_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chrono_tz::Tz;
    use klamm_connect_runtime::convert::json::free_value;
    use serde_json::json;

    use super::*;

    fn written(type_oid: u32, modifier: i32, is_array: bool, data: Data) -> Option<String> {
        let zones = TimeZones {
            times: Tz::Europe__Paris,
            dates: Tz::UTC,
        };
        Column {
            type_oid,
            modifier,
            is_array,
            ..Column::default()
        }
        .sql(&data, zones)
        .ok()
    }

    #[test]
    fn only_a_time_without_a_zone_gets_one() {
        for text in [
            "2024-02-29",
            "2024-02-29T12:00:00.5",
            "20240229T1200",
            "Feb 29, 2024 1:00 PM",
            "12:00",
        ] {
            assert!(lacks_zone(text), "{text}");
        }
        for text in [
            "2024-02-29T12:00:00Z",
            "2024-02-29 12:00-05",
            "20240229T1200-0500",
            "2024-02-29 +02",
            "2024-02-29 12:00 Europe/Zurich",
            "-infinity",
            "",
        ] {
            assert!(!lacks_zone(text), "{text}");
        }
    }

    #[test]
    fn a_column_gets_the_given_value_or_none() {
        let cents = (10 << 16 | 2) + 4;
        for (type_oid, modifier, is_array, value, expected) in [
            (oid::INT8, -1, false, json!(10.0), Some("'10'")),
            (oid::INT8, -1, false, json!(10.75), None),
            (oid::NUMERIC, cents, false, json!(10.75), Some("'10.75'")),
            (oid::NUMERIC, cents, false, json!("10.755"), None),
            (oid::NUMERIC, cents, false, json!("NaN"), Some("'NaN'")),
            (oid::NUMERIC, -1, false, json!(10.755), Some("'10.755'")),
            (
                oid::NUMERIC,
                -1,
                false,
                json!(u64::MAX),
                Some("'18446744073709551615'"),
            ),
            (
                oid::JSONB,
                -1,
                false,
                json!([u64::MAX]),
                Some("'[18446744073709551615]'"),
            ),
            (oid::INTERVAL, -1, false, json!(u64::MAX), None),
            (oid::MONEY, 2, false, json!(1.5), Some("'1.50'::numeric::money")),
            (oid::MONEY, 0, false, json!(1.5), None),
            (
                oid::MONEY,
                3,
                true,
                json!([1.234]),
                Some(r#"'{"1.234"}'::numeric[]::money[]"#),
            ),
            (oid::DATE, -1, false, json!(20240101), None),
            (oid::TEXT, -1, true, json!([]), Some("'{}'")),
            (
                oid::TEXT,
                -1,
                true,
                json!(["NULL", null, "'\"\\"]),
                Some(r#"'{"NULL",NULL,"''\"\\"}'"#),
            ),
            (
                oid::INT4,
                -1,
                true,
                json!([[1], [null]]),
                Some(r#"'{{"1"},{NULL}}'"#),
            ),
            (oid::INT4, -1, true, json!([1.5]), None),
            (oid::JSONB, -1, false, json!([1, "a"]), Some(r#"'[1,"a"]'"#)),
            (oid::TEXT, -1, false, json!("a\0"), None),
        ] {
            let found = written(
                type_oid,
                modifier,
                is_array,
                Data::bare(free_value(value.clone())),
            );
            assert_eq!(found.as_deref(), expected, "{value}");
        }
    }

    #[test]
    fn logical_values_follow_the_type_of_their_column() {
        let zoned = "io.debezium.time.ZonedTimestamp";
        for (type_oid, name, value, expected) in [
            (
                oid::TIMESTAMP,
                logical::TIMESTAMP,
                Value::Int(0),
                "'1970-01-01 01:00:00.000000'",
            ),
            (
                oid::TIMESTAMPTZ,
                logical::TIMESTAMP,
                Value::Int(0),
                "'1970-01-01 00:00:00.000000+00'",
            ),
            (
                oid::TIMESTAMP,
                "io.debezium.time.Timestamp",
                Value::Int(0),
                "'1970-01-01 00:00:00.000000'",
            ),
            (
                oid::INTERVAL,
                "io.debezium.time.MicroDuration",
                Value::Int(i64::MIN),
                "'-infinity'",
            ),
            (
                oid::TIMESTAMPTZ,
                zoned,
                Value::text("-0043-03-15T00:00:00Z"),
                "'0044-03-15T00:00:00Z BC'",
            ),
            (oid::TIMESTAMPTZ, zoned, Value::text("-infinity"), "'-infinity'"),
            (
                oid::BIT,
                "io.debezium.data.Bits",
                Value::Bytes(vec![1, 1].into()),
                "'0100000001'",
            ),
        ] {
            let data = Data::new(Arc::new(Schema::logical(Kind::Int64, name)), value);
            assert_eq!(written(type_oid, 10, false, data).as_deref(), Some(expected));
        }
    }
}
