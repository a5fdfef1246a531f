//! [`Reading`]: converts a value in PostgreSQL's text format to a value of Connect.
//!
//! The connectors choose the reading of a column, because each has the schemas of the original that it replaces.

use bytes::Bytes;

use super::time;
use crate::data::Value;
use crate::decimal;

/// Object ids of PostgreSQL's own types; they never change.
pub mod oid {
    #![allow(missing_docs, reason = "named as in pg_type")]
    pub const BOOL: u32 = 16;
    pub const BYTEA: u32 = 17;
    pub const CHAR: u32 = 18;
    pub const NAME: u32 = 19;
    pub const INT8: u32 = 20;
    pub const INT2: u32 = 21;
    pub const INT4: u32 = 23;
    pub const TEXT: u32 = 25;
    pub const OID: u32 = 26;
    pub const JSON: u32 = 114;
    pub const XML: u32 = 142;
    pub const CIDR: u32 = 650;
    pub const POINT: u32 = 600;
    pub const FLOAT4: u32 = 700;
    pub const FLOAT8: u32 = 701;
    pub const MACADDR8: u32 = 774;
    pub const MONEY: u32 = 790;
    pub const MACADDR: u32 = 829;
    pub const INET: u32 = 869;
    pub const BPCHAR: u32 = 1042;
    pub const VARCHAR: u32 = 1043;
    pub const DATE: u32 = 1082;
    pub const TIME: u32 = 1083;
    pub const TIMESTAMP: u32 = 1114;
    pub const TIMESTAMPTZ: u32 = 1184;
    pub const INTERVAL: u32 = 1186;
    pub const TIMETZ: u32 = 1266;
    pub const BIT: u32 = 1560;
    pub const VARBIT: u32 = 1562;
    pub const NUMERIC: u32 = 1700;
    pub const UUID: u32 = 2950;
    pub const TSVECTOR: u32 = 3614;
    pub const JSONB: u32 = 3802;
    pub const INT4RANGE: u32 = 3904;
    pub const NUMRANGE: u32 = 3906;
    pub const TSRANGE: u32 = 3908;
    pub const TSTZRANGE: u32 = 3910;
    pub const DATERANGE: u32 = 3912;
    pub const INT8RANGE: u32 = 3926;
}

/// The unit of a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Milliseconds.
    Millis,
    /// Microseconds.
    Micros,
    /// Nanoseconds.
    Nanos,
}

impl Unit {
    fn of_micros(self, us: i64) -> i64 {
        match self {
            Unit::Millis => us.div_euclid(1000),
            Unit::Micros => us,
            Unit::Nanos => us.saturating_mul(1000),
        }
    }
}

/// How to parse a value.
#[derive(Clone, Debug, PartialEq)]
pub enum Reading {
    /// `t` and `f`.
    Boolean,
    /// A whole number.
    Int,
    /// A number, `NaN` or `Infinity`.
    Float,
    /// Text, unchanged.
    Text,
    /// The text's bytes.
    TextBytes,
    /// `\x` and hexadecimal digits.
    Bytes,
    /// Bits, such as `0101`, as bytes; the first bit is the lowest.
    Bits,
    /// Unscaled bytes, with this many digits after the point.
    Decimal(i32),
    /// A struct of scale and unscaled bytes, for columns without a declared scale.
    VariableDecimal,
    /// An amount of money: everything except digits, sign and point is ignored.
    Money(i32),
    /// The same as a floating-point number.
    MoneyFloat,
    /// The same as text.
    MoneyText,
    /// Days since 1970.
    Days,
    /// Time since midnight.
    TimeOfDay(Unit),
    /// Time since 1970.
    Instant(Unit),
    /// `2024-02-29T12:34:56.789Z`, with this many digits of the second.
    InstantText(usize),
    /// `12:34:56.789Z`.
    TimeText,
    /// Microseconds; a month counts as 365.25 / 12 days.
    Interval,
    /// `(1,2)` as a struct of both coordinates, their well-known binary, and no reference system.
    Point,
    /// `"a"=>"1", "b"=>NULL` as JSON.
    Hstore,
    /// `{a,b,"c d",NULL}`.
    Array(Box<Reading>),
}

impl Reading {
    /// Parses a value.
    ///
    /// # Errors
    /// The value, if the type cannot hold it.
    pub fn read(&self, bytes: &Bytes) -> Result<Value, String> {
        let text = || std::str::from_utf8(bytes).ok();
        let value = match self {
            Reading::Boolean => match &bytes[..] {
                b"t" | b"1" => Some(Value::Boolean(true)),
                b"f" | b"0" => Some(Value::Boolean(false)),
                _ => None,
            },
            Reading::Int => text().and_then(|text| text.parse().ok()).map(Value::Int),
            Reading::Float => text().and_then(|text| text.parse().ok()).map(Value::Float),
            Reading::Text => Value::from_utf8(bytes.clone()),
            Reading::TextBytes => Some(Value::Bytes(bytes.clone())),
            Reading::Bytes => unhex(bytes).map(|bytes| Value::Bytes(bytes.into())),
            Reading::Bits => bits(bytes).map(|bytes| Value::Bytes(bytes.into())),
            Reading::Decimal(scale) => text()
                .and_then(|text| decimal::from_text(text, *scale))
                .map(Value::Bytes),
            Reading::VariableDecimal => text().and_then(variable_decimal),
            Reading::Money(scale) => text()
                .and_then(|text| decimal::from_text(&amount(text), *scale))
                .map(Value::Bytes),
            Reading::MoneyFloat => text()
                .and_then(|text| amount(text).parse().ok())
                .map(Value::Float),
            Reading::MoneyText => text().map(|text| Value::String(amount(text).into())),
            Reading::Days => text().and_then(time::days).map(Value::Int),
            Reading::TimeOfDay(unit) => {
                let us = text().and_then(time::time_of_day_us);
                us.map(|us| Value::Int(unit.of_micros(us)))
            }
            Reading::Instant(unit) => {
                let us = text().and_then(time::instant_us);
                us.map(|us| Value::Int(unit.of_micros(us)))
            }
            Reading::InstantText(digits) => text().and_then(|text| instant_text(text, *digits)),
            Reading::TimeText => text().and_then(time_text),
            Reading::Interval => text().and_then(interval_us).map(Value::Int),
            Reading::Point => text().and_then(point),
            Reading::Hstore => text().and_then(hstore),
            Reading::Array(items) => return array(items, bytes),
        };
        value.ok_or_else(|| {
            let shown: String = String::from_utf8_lossy(bytes).chars().take(100).collect();
            format!("the value {shown:?} has no place in the type of its column's schema")
        })
    }
}

/// Precision and scale of a NUMERIC column; `None` if it may have any.
pub fn declared_numeric(modifier: i32) -> Option<(i32, i32)> {
    let packed = modifier.checked_sub(4).filter(|&packed| packed >= 0)?;
    // The scale is a signed 11-bit number.
    Some((packed >> 16 & 0xffff, ((packed & 0x7ff) ^ 0x400) - 0x400))
}

/// Digits, sign and point of an amount of money.
fn amount(text: &str) -> String {
    let counts = |c: &char| c.is_ascii_digit() || ['-', '.'].contains(c);
    text.chars().filter(counts).collect()
}

fn point(text: &str) -> Option<Value> {
    let (x, y) = text.strip_prefix('(')?.strip_suffix(')')?.split_once(',')?;
    let (x, y): (f64, f64) = (x.parse().ok()?, y.parse().ok()?);
    // Little-endian, and a point.
    let mut binary = vec![1, 1, 0, 0, 0];
    binary.extend(x.to_le_bytes());
    binary.extend(y.to_le_bytes());
    Some(Value::Struct(vec![
        Value::Float(x),
        Value::Float(y),
        Value::Bytes(binary.into()),
        Value::Null,
    ]))
}

fn hstore(mut text: &str) -> Option<Value> {
    let mut object = serde_json::Map::new();
    while !text.is_empty() {
        let (key, rest) = hstore_word(text)?;
        let (value, rest) = match rest.strip_prefix("=>")? {
            rest if rest.starts_with("NULL") => (None, &rest[4..]),
            rest => hstore_word(rest).map(|(value, rest)| (Some(value), rest))?,
        };
        object.insert(key, value.into());
        text = rest.trim_start_matches([',', ' ']);
    }
    Some(Value::String(serde_json::Value::from(object).to_string().into()))
}

/// A word between quotes, in which a backslash precedes quotes and backslashes; and the text after it.
fn hstore_word(text: &str) -> Option<(String, &str)> {
    let text = text.strip_prefix('"')?;
    let mut word = String::new();
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '"' => return Some((word, &text[at + 1..])),
            '\\' => word.push(chars.next()?.1),
            _ => word.push(c),
        }
    }
    None
}

fn unhex(bytes: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let pairs = bytes.strip_prefix(b"\\x")?.chunks(2);
    let byte = |pair: &[u8]| u8::try_from(digit(pair[0])? << 4 | digit(*pair.get(1)?)?).ok();
    pairs.map(byte).collect()
}

fn bits(text: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = vec![0; text.len().div_ceil(8)];
    for (at, bit) in text.iter().rev().enumerate() {
        match bit {
            b'1' => bytes[at / 8] |= 1 << (at % 8),
            b'0' => {}
            _ => return None,
        }
    }
    Some(bytes)
}

fn variable_decimal(text: &str) -> Option<Value> {
    let fraction = text.split_once('.').map_or("", |(_, fraction)| fraction);
    let scale = fraction.trim_end_matches('0').len();
    let scale = i32::try_from(scale).ok()?;
    let unscaled = decimal::from_text(text, scale)?;
    Some(Value::Struct(vec![
        Value::Int(scale.into()),
        Value::Bytes(unscaled),
    ]))
}

fn instant_text(text: &str, digits: usize) -> Option<Value> {
    if text.ends_with("infinity") {
        return Some(Value::text(text));
    }
    let us = time::instant_us(text)?;
    let text = time::instant_text(us);
    let (date, time) = text.split_once(' ')?;
    let length = if digits == 0 { 8 } else { 9 + digits.min(6) };
    Some(Value::String(format!("{date}T{}Z", time.get(..length)?).into()))
}

/// The format of Java's `DateTimeFormatter.ISO_OFFSET_TIME`: without a fraction if that is zero.
fn time_text(text: &str) -> Option<Value> {
    let us = time::time_of_day_us(text)?.rem_euclid(86_400_000_000);
    let text = time::instant_text(us);
    let time = text.split_once(' ')?.1.split_once('+')?.0;
    Some(Value::String(format!("{}Z", without_zeros(time)).into()))
}

fn without_zeros(time: &str) -> &str {
    time.trim_end_matches('0')
        .trim_end_matches('.')
        .get(..)
        .filter(|kept| kept.len() >= 8)
        .unwrap_or(&time[..8])
}

/// `1 year 2 mons -3 days 04:05:06.789`.
fn interval_us(text: &str) -> Option<i64> {
    const DAY_US: f64 = 86_400e6;
    let mut sum = 0f64;
    let mut words = text.split_whitespace();
    while let Some(word) = words.next() {
        if word.contains(':') {
            let (sign, time) = match word.strip_prefix('-') {
                Some(time) => (-1, time),
                None => (1, word.strip_prefix('+').unwrap_or(word)),
            };
            #[allow(clippy::cast_precision_loss, reason = "microseconds of a few years are exact")]
            let us = (sign * time::time_of_day_us(time)?) as f64;
            sum += us;
            continue;
        }
        let count: f64 = word.parse().ok()?;
        sum += count
            * match words.next()? {
                "year" | "years" => 365.25 * DAY_US,
                "mon" | "mons" => 365.25 / 12.0 * DAY_US,
                "day" | "days" => DAY_US,
                _ => return None,
            };
    }
    #[allow(
        clippy::cast_possible_truncation,
        reason = "a float becomes the nearest number there is"
    )]
    Some(sum as i64)
}

/// Parses one dimension. PostgreSQL writes further ones as nested braces, which become text.
fn array(items: &Reading, bytes: &Bytes) -> Result<Value, String> {
    let inner = bytes
        .strip_prefix(b"{")
        .and_then(|inner| inner.strip_suffix(b"}"));
    let inner = inner.ok_or("an array with bounds of its own has no place in a schema")?;
    let mut values = Vec::new();
    let mut item = Vec::new();
    let (mut quoted, mut was_quoted, mut depth) = (false, false, 0);
    let mut rest = inner.iter();
    let mut finish = |item: &mut Vec<u8>, was_quoted: &mut bool| {
        let text = Bytes::from(std::mem::take(item));
        let null = !std::mem::take(was_quoted) && text.eq_ignore_ascii_case(b"null");
        values.push(if null { Value::Null } else { items.read(&text)? });
        Ok::<(), String>(())
    };
    while let Some(&byte) = rest.next() {
        match byte {
            b'\\' => item.extend(rest.next()),
            b'"' if depth == 0 => {
                quoted = !quoted;
                was_quoted = true;
            }
            b',' if !quoted && depth == 0 => finish(&mut item, &mut was_quoted)?,
            _ => {
                if !quoted {
                    depth += i32::from(byte == b'{') - i32::from(byte == b'}');
                }
                item.push(byte);
            }
        }
    }
    if !inner.is_empty() {
        finish(&mut item, &mut was_quoted)?;
    }
    Ok(Value::Array(values))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(reading: &Reading, text: &'static str) -> Value {
        reading.read(&Bytes::from_static(text.as_bytes())).unwrap()
    }

    #[test]
    fn values_are_read_from_their_text() {
        use Reading::{
            Array, Bits, Boolean, Days, Float, Hstore, Instant, InstantText, Interval, Money, MoneyFloat,
            MoneyText, Text, TimeText, VariableDecimal,
        };
        for (reading, text, value) in [
            (Boolean, "t", Value::Boolean(true)),
            (Float, "-Infinity", Value::Float(f64::NEG_INFINITY)),
            (Reading::Bytes, "\\x00ff", Value::Bytes(vec![0, 255].into())),
            (Bits, "100000001", Value::Bytes(vec![1, 1].into())),
            (
                Money(2),
                "-$1,234.50",
                Value::Bytes(decimal::from_text("-1234.5", 2).unwrap()),
            ),
            (Days, "1970-01-02", Value::Int(1)),
            (Instant(Unit::Millis), "1969-12-31 23:59:59.9999", Value::Int(-1)),
            (
                InstantText(6),
                "2024-02-29 12:00:00.5+00",
                Value::text("2024-02-29T12:00:00.500000Z"),
            ),
            (
                InstantText(0),
                "2024-02-29 12:00:00+00",
                Value::text("2024-02-29T12:00:00Z"),
            ),
            (TimeText, "01:00:00+02", Value::text("23:00:00Z")),
            (Interval, "1 day -00:00:01", Value::Int(86_399_000_000)),
            (MoneyFloat, "-$1,234.50", Value::Float(-1234.5)),
            (MoneyText, "-$1,234.50", Value::text("-1234.50")),
            (
                VariableDecimal,
                "10.50",
                Value::Struct(vec![Value::Int(1), Value::Bytes(vec![105].into())]),
            ),
            (Hstore, "", Value::text("{}")),
            (
                Hstore,
                r#""a"=>"1", "b \\ \" c"=>NULL"#,
                Value::text(r#"{"a":"1","b \\ \" c":null}"#),
            ),
            (Array(Text.into()), "{}", Value::Array(vec![])),
            (
                Array(Text.into()),
                r#"{a,NULL,"null","b \"c\", d"}"#,
                Value::Array(vec![
                    Value::text("a"),
                    Value::Null,
                    Value::text("null"),
                    Value::text("b \"c\", d"),
                ]),
            ),
        ] {
            assert_eq!(read(&reading, text), value, "{text}");
        }
    }

    #[test]
    fn a_value_without_a_place_is_an_error_that_shows_it() {
        let error = Reading::Decimal(0)
            .read(&Bytes::from_static(b"19.99"))
            .unwrap_err();
        assert!(error.contains("19.99"), "{error}");
        assert!(Reading::Int.read(&Bytes::from_static(b"x")).is_err());
    }
}
