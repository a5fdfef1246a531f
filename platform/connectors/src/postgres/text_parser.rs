//! [`TextParser`]: converts a value in PostgreSQL's text format to a Connect value.
//!
//! Each connector chooses the parser for a column, because each has the schemas of the Java connector that it replaces.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use bytes::Bytes;
use klamm_connect_runtime::data::Value;
use klamm_formats::{decimal, postgres_time};

use super::geometry::Shape;

/// Object ids of PostgreSQL's own types; they never change.
pub(crate) mod oid {
    #![allow(missing_docs, reason = "named as in pg_type")]
    pub(crate) const BOOL: u32 = 16;
    pub(crate) const BYTEA: u32 = 17;
    pub(crate) const CHAR: u32 = 18;
    pub(crate) const NAME: u32 = 19;
    pub(crate) const INT8: u32 = 20;
    pub(crate) const INT2: u32 = 21;
    pub(crate) const INT4: u32 = 23;
    pub(crate) const TEXT: u32 = 25;
    pub(crate) const OID: u32 = 26;
    pub(crate) const JSON: u32 = 114;
    pub(crate) const XML: u32 = 142;
    pub(crate) const CIDR: u32 = 650;
    pub(crate) const POINT: u32 = 600;
    pub(crate) const LSEG: u32 = 601;
    pub(crate) const PATH: u32 = 602;
    pub(crate) const BOX: u32 = 603;
    pub(crate) const POLYGON: u32 = 604;
    pub(crate) const LINE: u32 = 628;
    pub(crate) const CIRCLE: u32 = 718;
    pub(crate) const FLOAT4: u32 = 700;
    pub(crate) const FLOAT8: u32 = 701;
    pub(crate) const MACADDR8: u32 = 774;
    pub(crate) const MONEY: u32 = 790;
    pub(crate) const MACADDR: u32 = 829;
    pub(crate) const INET: u32 = 869;
    pub(crate) const BPCHAR: u32 = 1042;
    pub(crate) const VARCHAR: u32 = 1043;
    pub(crate) const DATE: u32 = 1082;
    pub(crate) const TIME: u32 = 1083;
    pub(crate) const TIMESTAMP: u32 = 1114;
    pub(crate) const TIMESTAMPTZ: u32 = 1184;
    pub(crate) const INTERVAL: u32 = 1186;
    pub(crate) const TIMETZ: u32 = 1266;
    pub(crate) const BIT: u32 = 1560;
    pub(crate) const VARBIT: u32 = 1562;
    pub(crate) const NUMERIC: u32 = 1700;
    pub(crate) const UUID: u32 = 2950;
    pub(crate) const TSVECTOR: u32 = 3614;
    pub(crate) const JSONB: u32 = 3802;
    pub(crate) const INT4RANGE: u32 = 3904;
    pub(crate) const NUMRANGE: u32 = 3906;
    pub(crate) const TSRANGE: u32 = 3908;
    pub(crate) const TSTZRANGE: u32 = 3910;
    pub(crate) const DATERANGE: u32 = 3912;
    pub(crate) const INT8RANGE: u32 = 3926;
    pub(crate) const TSTZMULTIRANGE: u32 = 4534;
}

/// The unit of a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeUnit {
    Millis,
    Micros,
    Nanos,
}

impl TimeUnit {
    fn of_micros(self, us: i128) -> Option<Value> {
        let count = match self {
            TimeUnit::Millis => us.div_euclid(1000),
            TimeUnit::Micros => us,
            TimeUnit::Nanos => (us * 1000).clamp(i64::MIN.into(), i64::MAX.into()),
        };
        count.try_into().ok().map(Value::Int)
    }
}

/// A form of bytes as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Base64,
    Base64Url,
    Hex,
}

impl Encoding {
    pub(crate) fn encode(self, bytes: &[u8]) -> String {
        let digits = |byte: &u8| {
            [byte >> 4, byte & 15].map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)]))
        };
        match self {
            Encoding::Base64 => STANDARD.encode(bytes),
            Encoding::Base64Url => URL_SAFE.encode(bytes),
            Encoding::Hex => bytes.iter().flat_map(digits).collect(),
        }
    }
}

/// How to parse a value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum TextParser {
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
    /// The bytes of another reading, as text.
    Encoded(Box<TextParser>, Encoding),
    /// A decimal as text, with Debezium's words for NaN and infinity.
    DecimalText,
    /// `P1Y2M3DT4H5M6.7S`.
    IntervalText,
    /// `"a"=>"1", "b"=>NULL` as a map.
    HstoreMap,
    /// Bits, such as `0101`, as bytes; the last bit is the lowest, and leading zeros take no byte.
    Bits,
    /// Unscaled bytes, with this many digits after the point.
    Decimal(i32),
    /// A struct of scale and unscaled bytes, for columns without a declared scale.
    VariableDecimal,
    /// An [`amount`] of money with this many digits after the point, and how to parse that number.
    Money(u8, Box<TextParser>),
    /// An amount that was cast to `numeric`, or whose locale has a point, as a floating-point number.
    MoneyFloat,
    /// Days since 1970. Infinity is the highest or lowest number of 32 bits, as within PostgreSQL.
    Days,
    /// Time since midnight.
    TimeOfDay(TimeUnit),
    /// Time since 1970.
    Instant(TimeUnit),
    /// `2024-02-29T12:34:56.789Z`, with this many digits of the second.
    InstantText(usize),
    /// `12:34:56.789Z`.
    TimeText,
    /// Microseconds; a month counts as 365.25 / 12 days.
    Interval,
    /// A geometric type as a struct.
    Shape(Shape),
    /// `"a"=>"1", "b"=>NULL` as JSON.
    Hstore,
    /// `{a,b,"c d",NULL}`.
    Array(Box<TextParser>),
}

impl TextParser {
    /// Parses a value.
    ///
    /// # Errors
    /// The value, if the type cannot hold it.
    pub(crate) fn read(&self, bytes: &Bytes) -> Result<Value, String> {
        let text = || std::str::from_utf8(bytes).ok();
        let value = match self {
            TextParser::Boolean => match &bytes[..] {
                b"t" | b"1" => Some(Value::Boolean(true)),
                b"f" | b"0" => Some(Value::Boolean(false)),
                _ => None,
            },
            TextParser::Int => text().and_then(|text| text.parse().ok()).map(Value::Int),
            TextParser::Float => text().and_then(|text| text.parse().ok()).map(Value::Float),
            TextParser::Text => Value::from_utf8(bytes.clone()),
            TextParser::TextBytes => Some(Value::Bytes(bytes.clone())),
            TextParser::Bytes => unhex(bytes).map(|bytes| Value::Bytes(bytes.into())),
            TextParser::Bits => bits(bytes).map(|bytes| Value::Bytes(bytes.into())),
            TextParser::Decimal(scale) => text()
                .and_then(|text| decimal::from_text(text, *scale))
                .map(Value::Bytes),
            TextParser::VariableDecimal => text().and_then(variable_decimal),
            TextParser::Money(digits, number) => match text() {
                Some(text) => Some(number.read(&amount(text, *digits).into())?),
                None => None,
            },
            TextParser::MoneyFloat => text()
                .map(|text| text.replace(|c: char| !c.is_ascii_digit() && !['-', '.'].contains(&c), ""))
                .and_then(|number| number.parse().ok())
                .map(Value::Float),
            TextParser::Encoded(inner, encoding) => match inner.read(bytes)? {
                Value::Bytes(bytes) => Some(Value::String(encoding.encode(&bytes).into())),
                _ => None,
            },
            TextParser::DecimalText => match &bytes[..] {
                b"NaN" => Some(Value::text("NAN")),
                b"Infinity" => Some(Value::text("POSITIVE_INFINITY")),
                b"-Infinity" => Some(Value::text("NEGATIVE_INFINITY")),
                _ => Value::from_utf8(bytes.clone()),
            },
            TextParser::IntervalText => text()
                .and_then(interval_text)
                .map(|text| Value::String(text.into())),
            TextParser::HstoreMap => text()
                .and_then(hstore)
                .map(klamm_connect_runtime::convert::json::free_value),
            TextParser::Days => match &bytes[..] {
                b"infinity" => Some(Value::Int(i32::MAX.into())),
                b"-infinity" => Some(Value::Int(i32::MIN.into())),
                _ => text().and_then(postgres_time::days).map(Value::Int),
            },
            TextParser::TimeOfDay(unit) => {
                let us = text().and_then(postgres_time::time_of_day_us);
                us.and_then(|us| unit.of_micros(us.into()))
            }
            TextParser::Instant(unit) => text().and_then(|text| match postgres_time::infinity(text) {
                // Late times reach the bounds of 64 bits in nanoseconds, and none may lie beyond infinity.
                Some(number) if *unit == TimeUnit::Nanos => unit.of_micros(number.into()),
                Some(number) => Some(Value::Int(number)),
                None => unit.of_micros(postgres_time::finite_us(text)?),
            }),
            TextParser::InstantText(digits) => text().and_then(|text| instant_text(text, *digits)),
            TextParser::TimeText => text().and_then(time_text),
            TextParser::Interval => text().and_then(interval_us).map(Value::Int),
            TextParser::Shape(shape) => text().and_then(|text| shape.read(text)),
            TextParser::Hstore => text()
                .and_then(hstore)
                .map(|json| Value::String(json.to_string().into())),
            TextParser::Array(items) => return array(items, bytes),
        };
        value.ok_or_else(|| {
            let shown: String = String::from_utf8_lossy(bytes).chars().take(100).collect();
            format!("the value {shown:?} has no place in the type of its column's schema")
        })
    }
}

/// Precision and scale of a NUMERIC column; `None` if it may have any.
pub(crate) fn declared_numeric(modifier: i32) -> Option<(i32, i32)> {
    let packed = modifier.checked_sub(4).filter(|&packed| packed >= 0)?;
    // The scale is a signed 11-bit number.
    Some((packed >> 16 & 0xffff, ((packed & 0x7ff) ^ 0x400) - 0x400))
}

/// An amount of money as a plain number. Its separators, symbol and sign depend on `lc_monetary`, but every locale
/// prints all `digits` after the point: `scale(0::money::numeric)`.
pub(crate) fn amount(text: &str, digits: u8) -> String {
    let digits = usize::from(digits);
    let all: String = text.chars().filter(char::is_ascii_digit).collect();
    let all = format!("{all:0>width$}", width = digits + 1);
    let (whole, fraction) = all.split_at(all.len() - digits);
    let sign = if text.contains(['-', '(']) { "-" } else { "" };
    let point = if digits == 0 { "" } else { "." };
    format!("{sign}{whole}{point}{fraction}")
}

fn hstore(mut text: &str) -> Option<serde_json::Value> {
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
    Some(object.into())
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
    let text = &text[text.iter().take_while(|&&bit| bit == b'0').count()..];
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
    Some(Value::String(
        postgres_time::instant_iso(postgres_time::finite_us(text)?, digits).into(),
    ))
}

/// The format of Java's `DateTimeFormatter.ISO_OFFSET_TIME`: without a fraction if that is zero.
fn time_text(text: &str) -> Option<Value> {
    if text == "24:00:00+00" {
        return Some(Value::text("24:00:00Z"));
    }
    let us = postgres_time::time_of_day_us(text)?.rem_euclid(86_400_000_000);
    let text = postgres_time::instant_text(us);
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

/// Years, months, days and microseconds of `1 year 2 mons -3 days 04:05:06.789`.
fn interval(text: &str) -> Option<[i64; 4]> {
    let mut parts = [0; 4];
    let mut words = text.split_whitespace();
    while let Some(word) = words.next() {
        if word.contains(':') {
            let sign = if word.starts_with('-') { -1 } else { 1 };
            parts[3] = sign * postgres_time::time_of_day_us(word.trim_start_matches(['-', '+']))?;
            continue;
        }
        let unit = words.next()?.trim_end_matches('s');
        parts[["year", "mon", "day"].iter().position(|known| *known == unit)?] = word.parse().ok()?;
    }
    Some(parts)
}

fn interval_us(text: &str) -> Option<i64> {
    const MONTH_US: i128 = 2_629_800_000_000;
    let sum = match text {
        "infinity" => i128::MAX,
        "-infinity" => i128::MIN,
        _ => {
            let [years, months, days, us] = interval(text)?.map(i128::from);
            (years * 12 + months) * MONTH_US + days * 86_400_000_000 + us
        }
    };
    i64::try_from(sum.clamp(i64::MIN.into(), i64::MAX.into())).ok()
}

fn interval_text(text: &str) -> Option<String> {
    if text.ends_with("infinity") {
        return Some(text.to_owned());
    }
    let [years, months, days, us] = interval(text)?;
    let (hours, minutes, rest) = (us / 3_600_000_000, us / 60_000_000 % 60, us % 60_000_000);
    let sign = if rest < 0 { "-" } else { "" };
    let seconds = format!("{sign}{}.{:06}", rest.abs() / 1_000_000, rest.abs() % 1_000_000);
    let seconds = seconds.trim_end_matches('0').trim_end_matches('.');
    Some(format!("P{years}Y{months}M{days}DT{hours}H{minutes}M{seconds}S"))
}

/// Parses one dimension. PostgreSQL writes further ones as nested braces, which become text.
fn array(items: &TextParser, bytes: &Bytes) -> Result<Value, String> {
    // A schema cannot represent explicit bounds, as in `[0:1]={a,b}`.
    let start = bytes.iter().position(|&byte| byte == b'{');
    let inner = start.and_then(|start| bytes[start + 1..].strip_suffix(b"}"));
    let inner = inner.ok_or("the value is no array")?;
    let mut values = Vec::new();
    let mut item = Vec::new();
    let (mut quoted, mut was_quoted, mut depth) = (false, false, 0);
    let mut rest = inner.iter();
    let delimiter = if *items == TextParser::Shape(Shape::Box) {
        b';'
    } else {
        b','
    };
    let mut finish = |item: &mut Vec<u8>, was_quoted: &mut bool| {
        let text = Bytes::from(std::mem::take(item));
        let null = !std::mem::take(was_quoted) && text.eq_ignore_ascii_case(b"null");
        klamm_formats::meter::charge_push(&values)?;
        values.push(if null { Value::Null } else { items.read(&text)? });
        Ok::<(), String>(())
    };
    while let Some(&byte) = rest.next() {
        match byte {
            b'\\' => {
                item.extend((depth > 0).then_some(byte));
                item.extend(rest.next());
            }
            b'"' => {
                item.extend((depth > 0).then_some(byte));
                quoted = !quoted;
                was_quoted = true;
            }
            _ if byte == delimiter && !quoted && depth == 0 => finish(&mut item, &mut was_quoted)?,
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

    fn read(reading: &TextParser, text: &'static str) -> Value {
        reading.read(&Bytes::from_static(text.as_bytes())).unwrap()
    }

    #[test]
    fn values_are_read_from_their_text() {
        use TextParser::{
            Array, Bits, Boolean, Days, Float, Hstore, Instant, InstantText, Interval, Money, MoneyFloat,
            Text, TimeText, VariableDecimal,
        };
        for (reading, text, value) in [
            (Boolean, "t", Value::Boolean(true)),
            (Float, "-Infinity", Value::Float(f64::NEG_INFINITY)),
            (TextParser::Bytes, "\\x00ff", Value::Bytes(vec![0, 255].into())),
            (Bits, "100000001", Value::Bytes(vec![1, 1].into())),
            (Bits, "000000001", Value::Bytes(vec![1].into())),
            (Instant(TimeUnit::Nanos), "infinity", Value::Int(i64::MAX)),
            (Instant(TimeUnit::Nanos), "-infinity", Value::Int(i64::MIN)),
            (
                Instant(TimeUnit::Millis),
                "infinity",
                Value::Int(9_223_372_036_825_200_000),
            ),
            (
                Instant(TimeUnit::Millis),
                "294276-12-31 23:59:59",
                Value::Int(9_224_318_015_999_000),
            ),
            (
                Array(Text.into()),
                r#"{{"}\""},{b}}"#,
                Value::Array(vec![Value::text(r#"{"}\""}"#), Value::text("{b}")]),
            ),
            (
                Money(2, TextParser::Decimal(2).into()),
                "-$1,234.50",
                Value::Bytes(decimal::from_text("-1234.5", 2).unwrap()),
            ),
            (Days, "1970-01-02", Value::Int(1)),
            (Days, "infinity", Value::Int(i32::MAX.into())),
            (Days, "-infinity", Value::Int(i32::MIN.into())),
            (TextParser::DecimalText, "NaN", Value::text("NAN")),
            (
                InstantText(0),
                "0044-03-15 12:00:00+00 BC",
                Value::text("-0043-03-15T12:00:00Z"),
            ),
            (
                InstantText(0),
                "12345-03-15 12:00:00+00",
                Value::text("+12345-03-15T12:00:00Z"),
            ),
            (
                TextParser::IntervalText,
                "1 year -3 days -04:05:00.5",
                Value::text("P1Y0M-3DT-4H-5M-0.5S"),
            ),
            (Interval, "1 year 1 mon", Value::Int(34_187_400_000_000)),
            (
                TextParser::Encoded(TextParser::Bytes.into(), Encoding::Base64Url),
                "\\xfbff",
                Value::text("-_8="),
            ),
            (
                TextParser::HstoreMap,
                r#""a"=>NULL"#,
                Value::Map(vec![(Value::text("a"), Value::Null)]),
            ),
            (
                Array(Text.into()),
                "[0:0]={a}",
                Value::Array(vec![Value::text("a")]),
            ),
            (
                Instant(TimeUnit::Millis),
                "1969-12-31 23:59:59.9999",
                Value::Int(-1),
            ),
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
            (Money(2, Text.into()), "-$1,234.50", Value::text("-1234.50")),
            (Money(2, Text.into()), "(kr. 1.234,50)", Value::text("-1234.50")),
            (Money(0, Text.into()), "1.234 kr", Value::text("1234")),
            (Money(3, Text.into()), "Nu. 1.234", Value::text("1.234")),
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
        let error = TextParser::Decimal(0)
            .read(&Bytes::from_static(b"19.99"))
            .unwrap_err();
        assert!(error.contains("19.99"), "{error}");
        assert!(TextParser::Int.read(&Bytes::from_static(b"x")).is_err());
    }
}
