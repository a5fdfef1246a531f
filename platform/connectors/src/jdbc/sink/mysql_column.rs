//! Writes a value for the type of its column in MySQL or MariaDB, and chooses the types of new columns. Pure.
//!
//! A strict mode refuses values that are too long or too large. This file refuses those that the server would change
//! in any mode. Numbers have no quotes, since the server compares text with a number as doubles.

use klamm_connect_runtime::data::{Data, Kind, Schema, Value, logical, nearest_double};
use klamm_formats::decimal;

use super::zones::TimeZones;
use crate::mysql::{bytes_literal, literal};
use crate::sinks::evolution::ColumnProfile;
use crate::sinks::row::{
    DAY_NS, LISTED_MICROS, LISTED_NANOS, LogicalValue, SECOND_NS, VARIABLE_DECIMAL, float_text, json_of,
    unscaled, zoned_ns,
};
use crate::sinks::type_family::TypeFamily;

/// The start of the text in the error of [`same_key_or_error`].
pub(crate) const ANOTHER_KEY: &str = "another key ";

/// An index of InnoDB has 3,072 bytes, and a character takes four.
const KEY_CHARACTERS_MAX: usize = 768;

/// The highest scale of MySQL's DECIMAL.
const SCALE_MAX: i32 = 30;

/// A column.
#[derive(Clone, Debug)]
pub(crate) struct Column {
    /// The type's name in lower case, such as `decimal`.
    name: String,
    /// What follows in parentheses: lengths, digits, or the members of an ENUM or SET.
    arguments: Vec<String>,
    is_required: bool,
    /// Whether the session may have another time zone than UTC.
    pub has_local_session: bool,
}

impl Column {
    /// Reads a type as SHOW COLUMNS has it, such as `decimal(10,2) unsigned` or `enum('a','b')`.
    pub(crate) fn parse(sql_type: &str, is_required: bool) -> Column {
        let (name, rest) = sql_type.split_at(sql_type.find([' ', '(']).unwrap_or(sql_type.len()));
        let mut letters = rest.strip_prefix('(').unwrap_or("").chars().peekable();
        let (mut arguments, mut argument, mut is_quoted) = (Vec::new(), String::new(), false);
        while let Some(letter) = letters.next() {
            match letter {
                '\'' if is_quoted && letters.peek() == Some(&'\'') => argument.extend(letters.next()),
                '\'' => is_quoted = !is_quoted,
                '\\' => argument.extend(letters.next().map(|escaped| match escaped {
                    'n' => '\n',
                    'r' => '\r',
                    '0' => '\0',
                    other => other,
                })),
                ',' | ')' if !is_quoted => arguments.push(std::mem::take(&mut argument)),
                _ => argument.push(letter),
            }
        }
        Column {
            name: name.to_ascii_lowercase(),
            arguments,
            is_required,
            has_local_session: false,
        }
    }

    /// The members of an ENUM or SET.
    pub(crate) fn labels(&self) -> &[String] {
        match self.name.as_str() {
            "enum" | "set" => &self.arguments,
            _ => &[],
        }
    }

    /// `None` for a type whose values are neither numbers, flags nor times.
    pub(crate) fn profile(&self) -> Option<ColumnProfile> {
        let unit_ns = || 10_i128.pow(9 - u32::from(self.argument(0).min(6)));
        Some(match self.name.as_str() {
            "tinyint" | "smallint" => ColumnProfile::exact(TypeFamily::SmallInteger),
            "mediumint" | "int" | "bigint" | "decimal" => ColumnProfile::exact(TypeFamily::Number),
            "float" | "double" => ColumnProfile::float(self.name == "double"),
            "date" => ColumnProfile::time(TypeFamily::Timestamp, DAY_NS),
            "datetime" | "timestamp" => ColumnProfile::time(TypeFamily::Timestamp, unit_ns()),
            "time" => ColumnProfile::time(TypeFamily::TimeOfDay, unit_ns()),
            _ => return None,
        })
    }

    /// The seconds since 1970, if the column is a TIMESTAMP. Text without an offset is in UTC.
    pub(crate) fn instant_s(&self, data: &Data) -> Option<i64> {
        if self.name != "timestamp" {
            return None;
        }
        let ns = match (
            LogicalValue::from_value(data.schema.as_deref(), &data.value),
            &data.value,
        ) {
            (Some(LogicalValue::Instant(ns)), _) => ns,
            (Some(LogicalValue::Date(days)), _) => i128::from(days) * DAY_NS,
            (None, Value::String(text)) => ["", "Z", "T00:00Z"]
                .iter()
                .find_map(|end| zoned_ns(&format!("{}{end}", text.trim())))?,
            _ => return None,
        };
        // The server refuses a year that is this far off, and the bound keeps sums from overflowing.
        i64::try_from(ns.div_euclid(SECOND_NS).clamp(-1 << 36, 1 << 36)).ok()
    }

    /// Whether it has a collation.
    pub(crate) fn is_text(&self) -> bool {
        self.name.ends_with("char") || self.name.ends_with("text")
    }

    fn argument(&self, at: usize) -> u8 {
        self.arguments
            .get(at)
            .and_then(|number| number.parse().ok())
            .unwrap_or(0)
    }

    /// A value in SQL.
    ///
    /// # Errors
    /// If the column would hold another value.
    pub(crate) fn sql(&self, data: &Data, zones: TimeZones) -> Result<String, String> {
        let (schema, value) = (data.schema.as_deref(), &data.value);
        let name = schema.and_then(|schema| schema.name.as_deref()).unwrap_or("");
        let number =
            |scale: i32| unscaled(schema, value, scale).map(|digits| decimal::to_text(&digits, scale));
        match (self.name.as_str(), value) {
            ("timestamp", Value::Null) if self.is_required => {
                Err("the column is NOT NULL, and would get the present time".to_owned())
            }
            (_, Value::Null) => Ok("NULL".to_owned()),
            ("tinyint" | "smallint" | "mediumint" | "int" | "bigint", _) => number(0),
            ("decimal", _) => number(self.argument(1).into()),
            ("float" | "double", _) => self.float(schema, value),
            ("year", _) => year(LogicalValue::from_value(schema, value), number(0)?),
            // Debezium's bytes begin with the last bits.
            ("bit", Value::Bytes(bytes)) if name == "io.debezium.data.Bits" => bits(bytes.iter().rev()),
            ("bit", Value::Bytes(bytes)) => bits(bytes.iter()),
            ("bit", Value::Boolean(_) | Value::Int(0..)) => number(0),
            ("bit", _)
                if value
                    .as_big_number()
                    .is_some_and(|text| text.parse::<u64>().is_ok()) =>
            {
                number(0)
            }
            ("bit", _) => Err("bits are wanted: a boolean, a number from 0 on, or bytes".to_owned()),
            ("timestamp", _) if self.has_local_session && self.instant_s(data).is_some() => {
                let utc = literal(&self.time(schema, value, zones)?);
                Ok(format!("CONVERT_TZ({utc},'+00:00',@@session.time_zone)"))
            }
            ("date" | "time" | "datetime" | "timestamp", _) => {
                self.time(schema, value, zones).map(|text| literal(&text))
            }
            ("json", Value::String(text)) => Ok(literal(text)),
            ("json", _) => json_of(schema, value).map(|json| literal(&json)),
            ("vector", Value::Array(items)) => vector(items),
            (kind, _)
                if is_spatial(kind)
                    || kind == "vector"
                    || kind.ends_with("binary")
                    || kind.ends_with("blob") =>
            {
                let bytes = match (value, LogicalValue::from_value(schema, value)) {
                    (Value::Bytes(bytes), None) if name == "io.debezium.data.Bits" => {
                        bytes.iter().rev().copied().collect()
                    }
                    (Value::Bytes(bytes), None) => bytes.to_vec(),
                    _ if is_spatial(kind) => geometry(data).ok_or("a struct with wkb and srid is wanted")?,
                    _ => text(schema, value, zones)?.into_bytes(),
                };
                match kind == "binary" && bytes.len() != usize::from(self.argument(0)) {
                    true => Err(format!(
                        "it has {} bytes, and the column has always {}",
                        bytes.len(),
                        self.argument(0)
                    )),
                    false => Ok(bytes_literal(&bytes)),
                }
            }
            ("enum" | "set", _) => self
                .members(text(schema, value, zones)?)
                .map(|text| literal(&text)),
            // As in all of SQL, spaces at the end of a CHAR do not count.
            ("char", _) => Ok(literal(text(schema, value, zones)?.trim_end_matches(' '))),
            _ => Ok(literal(&text(schema, value, zones)?)),
        }
    }

    fn float(&self, schema: Option<&Schema>, value: &Value) -> Result<String, String> {
        let text = match (value, LogicalValue::from_value(schema, value)) {
            (Value::Int(number), _) => number.to_string(),
            (Value::Float(number), _) => float_text(schema, *number),
            (Value::String(text), _) => text.trim().to_owned(),
            (_, Some(LogicalValue::Decimal(text))) => text,
            _ => return Err(format!("{} is no number", value.kind())),
        };
        let given = text.parse::<f64>().unwrap_or(f64::NAN);
        // A FLOAT is equal only to the double with all its digits.
        let kept = |number: f64| match self.name.as_str() {
            "float" => f64::from(number as f32),
            _ => number,
        };
        let stored = kept(given);
        // FLOAT(M,D) and DOUBLE(M,D) round to D digits, without a note.
        let digits = usize::from(self.argument(1));
        if self.arguments.len() == 2 && format!("{given:.digits$}").parse().map(kept) != Ok(stored) {
            return Err(format!(
                "{text:.60} is no number with at most {digits} digits after the point"
            ));
        }
        match stored.is_finite() && (stored != 0.0 || given == 0.0) {
            true => Ok(format!("{stored:e}")),
            false => Err(format!(
                "a {} cannot hold {text:.60}",
                self.name.to_ascii_uppercase()
            )),
        }
    }

    /// A date or time, cut to the unit of the column. MySQL would round it, even into the next year.
    fn time(&self, schema: Option<&Schema>, value: &Value, zones: TimeZones) -> Result<String, String> {
        let name = schema.and_then(|schema| schema.name.as_deref()).unwrap_or("");
        let meaning = match (value, LogicalValue::from_value(schema, value)) {
            // A TIMESTAMP is an instant.
            (_, Some(meaning)) if self.name == "timestamp" => meaning,
            (_, Some(meaning)) => zones.local(meaning, name),
            (Value::Int(us), _) if name == "io.debezium.time.MicroDuration" => {
                LogicalValue::Time(i128::from(*us) * 1000)
            }
            (Value::String(text), _) => match zoned_ns(text) {
                Some(ns) => LogicalValue::Instant(ns),
                None => return self.cut(text.trim().trim_end_matches('Z')),
            },
            _ => {
                return Err(
                    "a number without a unit is no time; timestamp.fields.list takes microseconds".to_owned(),
                );
            }
        };
        match (self.name.as_str(), meaning) {
            ("time", LogicalValue::Instant(ns)) => {
                self.cut(&LogicalValue::Time(ns.rem_euclid(DAY_NS)).text())
            }
            (_, meaning) => self.cut(&meaning.text()),
        }
    }

    /// Accepts only unambiguous dates and times, and cuts them to the column's precision. The server guesses at other
    /// forms: it takes `12:10:05` for a day in 2012, and `2024` for 20 minutes.
    fn cut(&self, text: &str) -> Result<String, String> {
        let shape: String = text
            .chars()
            .map(|letter| if letter.is_ascii_digit() { '0' } else { letter })
            .collect();
        let clock = match self.name.as_str() {
            "time" => Some(shape.trim_start_matches('-')),
            _ if shape == "0000-00-00" => return Ok(text.to_owned()),
            _ => shape
                .strip_prefix("0000-00-00")
                .and_then(|rest| rest.strip_prefix([' ', 'T'])),
        };
        let is_clock = |clock: &str| {
            let (whole, fraction) = clock.split_once('.').unwrap_or((clock, ""));
            let parts: Vec<&str> = whole.split(':').collect();
            (parts.len() == 3 || parts.len() == 2 && fraction.is_empty())
                && parts
                    .iter()
                    .all(|part| !part.is_empty() && part.bytes().all(|byte| byte == b'0'))
                && fraction.bytes().all(|byte| byte == b'0')
        };
        if !clock.is_some_and(is_clock) {
            return Err(format!(
                "{text:.60} is no {} of MySQL",
                self.name.to_ascii_uppercase()
            ));
        }
        let length = match (self.name.as_str(), text.find('.'), usize::from(self.argument(0))) {
            ("date", ..) => "0000-00-00".len(),
            (_, Some(point), 0) => point,
            (_, Some(point), digits) => text.len().min(point + 1 + digits),
            (_, None, _) => text.len(),
        };
        Ok(text[..length].to_owned())
    }

    /// The server would take a number for the position of a member, and `A` for `a`.
    fn members(&self, text: String) -> Result<String, String> {
        // SHOW COLUMNS has a question mark for a character of four bytes.
        let is_member = |name: &str| {
            let shown = name.replace(|letter: char| letter.len_utf8() == 4, "?");
            self.arguments
                .iter()
                .any(|member| member == name || *member == shown)
        };
        let fits = match self.name.as_str() {
            "set" => text.is_empty() || text.split(',').all(is_member),
            _ => is_member(&text),
        };
        match fits {
            true => Ok(text),
            false => Err(format!("{text:.60} is not among the column's members")),
        }
    }
}

fn is_spatial(kind: &str) -> bool {
    kind.starts_with("geom") || ["point", "linestring", "polygon"].contains(&kind.trim_start_matches("multi"))
}

/// A value as text; structs, maps and arrays as JSON.
fn text(schema: Option<&Schema>, value: &Value, zones: TimeZones) -> Result<String, String> {
    let name = schema.and_then(|schema| schema.name.as_deref()).unwrap_or("");
    match (value, LogicalValue::from_value(schema, value)) {
        (_, Some(meaning)) => Ok(zones.local(meaning, name).text()),
        (Value::String(text), _) => Ok(text.to_string()),
        (Value::Float(number), _) => Ok(float_text(schema, *number)),
        (Value::Bytes(bytes), _) => {
            String::from_utf8(bytes.to_vec()).map_err(|_| "these bytes are no text".to_owned())
        }
        _ => json_of(schema, value),
    }
}

/// The server would take 24 for 2024. Polling gives a year as its first day.
fn year(meaning: Option<LogicalValue>, number: String) -> Result<String, String> {
    let text = match meaning {
        Some(meaning) => meaning.text(),
        None => number,
    };
    let year = text.trim_end_matches("-01-01");
    match year.parse::<u16>() {
        Ok(0 | 1901..=2155) => Ok(year.to_owned()),
        _ => Err(format!("{text:.60} is no year from 1901 to 2155")),
    }
}

/// A number from its bytes, the highest first.
fn bits<'a>(mut bytes: impl Iterator<Item = &'a u8>) -> Result<String, String> {
    let number = bytes.try_fold(0u64, |number, byte| {
        Some(number.checked_mul(256)? + u64::from(*byte))
    });
    Ok(number.ok_or("it has more than 64 bits")?.to_string())
}

/// The server's own form: floats of four bytes, lowest byte first.
fn vector(items: &[Value]) -> Result<String, String> {
    let mut bytes = Vec::new();
    for item in items {
        let number = match item {
            Value::Float(number) => *number as f32,
            Value::Int(number) => *number as f32,
            _ => nearest_double(item).map_or(f32::NAN, |number| number as f32),
        };
        if !number.is_finite() {
            return Err("a vector has only finite numbers".to_owned());
        }
        bytes.extend(number.to_le_bytes());
    }
    Ok(bytes_literal(&bytes))
}

/// The server's own form of one of Debezium's geometries: the SRID, and then WKB.
fn geometry(data: &Data) -> Option<Vec<u8>> {
    let srid = match data.field("srid").map(|srid| srid.value) {
        Some(Value::Int(srid)) => u32::try_from(srid).ok()?,
        _ => 0,
    };
    let Value::Bytes(wkb) = data.field("wkb")?.value else {
        return None;
    };
    Some([&srid.to_le_bytes()[..], &wkb[..]].concat())
}

/// Rewrites a value from [`Column::sql`] for an expression that is stored with a table.
///
/// The server prints such an expression, and parses that text whenever it opens the table. It does not always print
/// the escapes of a string, so text could become SQL. It prints bytes in hexadecimal.
pub(crate) fn stored_expression(value: &str) -> String {
    let is_plain = |text: &str| {
        text.bytes()
            .all(|byte| matches!(byte, b' '..=b'~') && byte != b'\'')
    };
    let bytes = match value.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')) {
        Some(text) if !is_plain(text) => bytes_literal(text.replace("''", "'").as_bytes()),
        _ => match value.strip_prefix("_utf8mb4 ") {
            Some("X''") => return "''".to_owned(),
            Some(bytes) => bytes.to_owned(),
            None => return value.to_owned(),
        },
    };
    format!("CONVERT({bytes} USING utf8mb4)")
}

/// The first assignment of ON DUPLICATE KEY UPDATE, for the quoted columns of a key. It assigns to `first`,
/// which must not be generated.
///
/// That clause takes the row that collides in any unique index and by any collation, and has no condition. So unless
/// the row has exactly this key, the assignment casts text to a number, which a strict mode refuses. The text depends
/// on the row, or the server would cast it in advance.
pub(crate) fn same_key_or_error(key: &[String], first: &str) -> String {
    let same = |name: &String| format!("CAST({name} AS BINARY)<=>CAST(VALUES({name}) AS BINARY)");
    let same = Vec::from_iter(key.iter().map(same));
    format!(
        "{first}=IF(IF({},1,CAST(CONCAT_WS('','{ANOTHER_KEY}',LENGTH({first})) AS SIGNED)),VALUES({first}),{first})",
        same.join(" AND ")
    )
}

/// The type of a column for a value and others like it. `key_columns` is the size of the primary key, if the column is
/// part of it: a key needs a length, and a collation that tells `a` from `A`.
pub(crate) fn type_of(data: &Data, key_columns: Option<usize>) -> String {
    let schema = data.schema.as_deref();
    let name = schema.and_then(|schema| schema.name.as_deref()).unwrap_or("");
    let sql_type = match (name, schema.map(|schema| &schema.kind), &data.value) {
        (logical::DECIMAL | VARIABLE_DECIMAL, ..) => {
            let scale = schema.and_then(|schema| schema.parameter("scale")?.parse::<i32>().ok());
            return format!("DECIMAL(65,{})", scale.unwrap_or(SCALE_MAX).clamp(0, SCALE_MAX));
        }
        ("io.debezium.data.Bits", ..)
            if let Some(length @ 1..=64) =
                schema.and_then(|schema| schema.parameter("length")?.parse::<u8>().ok()) =>
        {
            return format!("BIT({length})");
        }
        (logical::DATE | "io.debezium.time.Date", ..) => "DATE",
        (logical::TIME | "io.debezium.time.Time", ..) => "TIME(3)",
        ("io.debezium.time.MicroTime" | "io.debezium.time.NanoTime", ..) => "TIME(6)",
        (logical::TIMESTAMP | "io.debezium.time.Timestamp", ..) => "DATETIME(3)",
        // TIMESTAMP ends in 2038.
        (
            LISTED_MICROS
            | LISTED_NANOS
            | "io.debezium.time.MicroTimestamp"
            | "io.debezium.time.NanoTimestamp"
            | "io.debezium.time.ZonedTimestamp",
            ..,
        ) => "DATETIME(6)",
        ("io.debezium.data.Json", ..) => "JSON",
        ("io.debezium.data.Uuid", ..) => "CHAR(36)",
        (_, Some(Kind::Int8 | Kind::Boolean), _) | (_, None, Value::Boolean(_)) => "TINYINT",
        (_, Some(Kind::Int16), _) => "SMALLINT",
        (_, Some(Kind::Int32), _) => "INT",
        (_, Some(Kind::Int64), _) | (_, None, Value::Int(_)) => "BIGINT",
        (_, Some(Kind::Float32), _) => "FLOAT",
        (_, Some(Kind::Float64), _) | (_, None, Value::Float(_)) => "DOUBLE",
        (_, None, value) if value.as_big_number().is_some() => return format!("DECIMAL(65,{SCALE_MAX})"),
        (_, Some(Kind::Bytes), _) | (_, None, Value::Bytes(_)) => "LONGBLOB",
        (_, Some(Kind::Array(_) | Kind::Map(..) | Kind::Struct(_)), _)
        | (_, None, Value::Map(_) | Value::Array(_)) => "JSON",
        _ => "LONGTEXT",
    };
    let length = key_columns.map(|columns| KEY_CHARACTERS_MAX / columns.max(1));
    match (sql_type, length) {
        ("LONGTEXT", Some(length)) => format!("VARCHAR({length}) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"),
        ("LONGTEXT", None) => "LONGTEXT CHARACTER SET utf8mb4".to_owned(),
        ("LONGBLOB", Some(length)) => format!("VARBINARY({length})"),
        _ => sql_type.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chrono_tz::Tz;
    use klamm_connect_runtime::convert::json::free_value;
    use serde_json::json;

    use super::*;

    fn written(sql_type: &str, data: &Data) -> Option<String> {
        let zones = TimeZones {
            times: Tz::Europe__Paris,
            dates: Tz::UTC,
        };
        Column::parse(sql_type, true).sql(data, zones).ok()
    }

    #[test]
    fn a_column_gets_the_given_value_or_none() {
        for (sql_type, value, expected) in [
            (
                "bigint(20) unsigned",
                json!("18446744073709551615"),
                Some("18446744073709551615"),
            ),
            ("int", json!(1.5), None),
            ("int", json!("1; --"), None),
            ("decimal(10,2)", json!(10.755), None),
            ("float", json!(0.5), Some("5e-1")),
            ("float", json!(1e-60), None),
            ("double", json!("NaN"), None),
            ("double(10,2)", json!(10.75), Some("1.075e1")),
            ("double(10,2)", json!(10.755), None),
            ("float(5,0) unsigned", json!(0.5), None),
            ("time", json!("10:30"), Some("'10:30'")),
            ("time", json!("10.30:00"), None),
            ("year(4)", json!(24), None),
            ("bit(8)", json!("1"), None),
            ("binary(2)", json!("a"), None),
            ("varchar(5)", json!(7), Some("'7'")),
            ("enum('a','it''s, (b)')", json!("it's, (b)"), Some("'it''s, (b)'")),
            ("enum('a','b')", json!(2), None),
            ("set('a','b')", json!("a,B"), None),
            (
                "datetime",
                json!("2024-12-31 23:59:59.9"),
                Some("'2024-12-31 23:59:59'"),
            ),
            (
                "datetime(1)",
                json!("2024-01-01T02:00:00.19+02:00"),
                Some("'2024-01-01 00:00:00.1'"),
            ),
            ("date", json!("12:10:05"), None),
            ("date", json!(20240101), None),
            ("time", json!("2024-01-01"), None),
            ("timestamp", json!(null), None),
        ] {
            let found = written(sql_type, &Data::bare(free_value(value.clone())));
            assert_eq!(found.as_deref(), expected, "{value} for {sql_type}");
        }
    }

    #[test]
    fn a_stored_expression_has_no_text_that_needs_an_escape() {
        for (text, expected) in [
            ("a b", "'a b'"),
            ("", "''"),
            ("'", "CONVERT(X'27' USING utf8mb4)"),
            ("\\0'", "CONVERT(X'5c3027' USING utf8mb4)"),
            ("é\n", "CONVERT(X'c3a90a' USING utf8mb4)"),
        ] {
            assert_eq!(stored_expression(&literal(text)), expected);
        }
        assert_eq!(stored_expression(&bytes_literal(b"'")), "X'27'");
    }

    #[test]
    fn logical_values_follow_the_type_of_their_column() {
        for (sql_type, name, value, expected) in [
            (
                "datetime",
                logical::TIMESTAMP,
                Value::Int(999),
                Some("'1970-01-01 01:00:00'"),
            ),
            (
                "timestamp(3)",
                logical::TIMESTAMP,
                Value::Int(1999),
                Some("'1970-01-01 00:00:01.999'"),
            ),
            (
                "datetime",
                "io.debezium.time.Timestamp",
                Value::Int(i64::MAX),
                None,
            ),
            ("date", logical::DATE, Value::Int(-719_528), None),
            ("year", logical::DATE, Value::Int(365), Some("1971")),
            ("year", logical::DATE, Value::Int(366), None),
            (
                "time(1)",
                "io.debezium.time.MicroTime",
                Value::Int(-1_500_000),
                Some("'-00:00:01.5'"),
            ),
            (
                "bit(9)",
                "io.debezium.data.Bits",
                Value::Bytes(vec![2, 1].into()),
                Some("258"),
            ),
        ] {
            let data = Data::new(Arc::new(Schema::logical(Kind::Int64, name)), value);
            assert_eq!(
                written(sql_type, &data).as_deref(),
                expected,
                "{name} for {sql_type}"
            );
        }
    }
}
