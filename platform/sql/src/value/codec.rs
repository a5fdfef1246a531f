//! Encodes rows as bytes, for state stores and internal topics.
//!
//! ```text
//! row     u8 version (1), varint count, then the values
//! value   u8 kind, then: nothing for NULL, false and true; zigzag varint for INTEGER, BIGINT, DATE, TIME, TIMESTAMP;
//!         8 bytes little-endian for DOUBLE; varint length and bytes for text (also that of a DECIMAL) and BYTES;
//!         varint count and values for ARRAY and STRUCT; varint count and pairs for MAP
//! ```
//! A row that was written before its stream got more columns is shorter; readers use NULL for the others.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;

use bigdecimal::BigDecimal;

use super::{Row, Value};

const VERSION: u8 = 1;

/// The kinds of values that have others in them.
const ARRAY: u8 = 12;
const STRUCT: u8 = 14;

/// How deep values may be nested.
const DEPTH_MAX: usize = 64;

/// Encodes a row.
pub(crate) fn encode_row(row: &[Value]) -> Vec<u8> {
    encode_parts(&[], row)
}

/// Encodes the concatenation of two slices as one row.
pub(crate) fn encode_parts(first: &[Value], second: &[Value]) -> Vec<u8> {
    let length = first.len() + second.len();
    let mut out = Vec::with_capacity(16 + length * 8);
    out.push(VERSION);
    count(&mut out, length);
    first
        .iter()
        .chain(second)
        .for_each(|value| encode(&mut out, value));
    out
}

/// Decodes a row; `None` if the bytes are invalid.
pub(crate) fn decode_row(bytes: &[u8]) -> Option<Row> {
    let mut input = bytes;
    if take(&mut input, 1)? != [VERSION] {
        return None;
    }
    let row = values(&mut input, 0)?;
    input.is_empty().then_some(row)
}

/// What a repartition topic carries of a row. It is encoded as a row of two STRUCTs, an ARRAY with a third, and the
/// window's bounds if there are any, but without copying the rows into such values.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RowChange<R> {
    pub key: Option<R>,
    pub row: Option<R>,
    /// `None` if unknown.
    pub before: Option<Option<R>>,
    pub window: Option<(i64, i64)>,
}

pub(crate) fn encode_change(change: &RowChange<&[Value]>) -> Vec<u8> {
    let nested = |out: &mut Vec<u8>, row: Option<&[Value]>| match row {
        Some(row) => {
            out.push(STRUCT);
            count(out, row.len());
            row.iter().for_each(|value| encode(out, value));
        }
        None => encode(out, &Value::Null),
    };
    let mut out = Vec::with_capacity(128);
    out.push(VERSION);
    count(&mut out, if change.window.is_some() { 5 } else { 3 });
    nested(&mut out, change.key);
    nested(&mut out, change.row);
    match change.before {
        Some(before) => {
            out.push(ARRAY);
            count(&mut out, 1);
            nested(&mut out, before);
        }
        None => encode(&mut out, &Value::Null),
    }
    if let Some((start, end)) = change.window {
        encode(&mut out, &Value::BigInt(start));
        encode(&mut out, &Value::BigInt(end));
    }
    out
}

/// `None` if the bytes are invalid.
pub(crate) fn decode_change(bytes: &[u8]) -> Option<RowChange<Row>> {
    let nested = |input: &mut &[u8], depth| match take(input, 1)? {
        [0] => Some(None),
        [STRUCT] => values(input, depth).map(Some),
        _ => None,
    };
    let [VERSION, length @ (3 | 5), input @ ..] = bytes else {
        return None;
    };
    let input = &mut &*input;
    let (key, row) = (nested(input, 1)?, nested(input, 1)?);
    let before = match take(input, 1)? {
        [0] => None,
        [ARRAY] if take_varint(input)? == 1 => Some(nested(input, 2)?),
        _ => return None,
    };
    let window = match length {
        5 => Some((decode(input, 1)?.as_i64()?, decode(input, 1)?.as_i64()?)),
        _ => None,
    };
    input.is_empty().then_some(RowChange {
        key,
        row,
        before,
        window,
    })
}

fn varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn count(out: &mut Vec<u8>, count: usize) {
    varint(out, count as u64);
}

fn signed(out: &mut Vec<u8>, number: i64) {
    varint(out, ((number << 1) ^ (number >> 63)).cast_unsigned());
}

fn bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    count(out, bytes.len());
    out.extend_from_slice(bytes);
}

fn encode(out: &mut Vec<u8>, value: &Value) {
    match value {
        Value::Null => out.push(0),
        Value::Boolean(false) => out.push(1),
        Value::Boolean(true) => out.push(2),
        Value::Integer(number) => {
            out.push(3);
            signed(out, i64::from(*number));
        }
        Value::BigInt(number) => {
            out.push(4);
            signed(out, *number);
        }
        Value::Double(number) => {
            out.push(5);
            out.extend_from_slice(&number.to_le_bytes());
        }
        Value::Decimal(number) => {
            out.push(6);
            bytes(out, number.to_plain_string().as_bytes());
        }
        Value::Text(text) => {
            out.push(7);
            bytes(out, text.as_bytes());
        }
        Value::Bytes(content) => {
            out.push(8);
            bytes(out, content);
        }
        Value::Date(days) => {
            out.push(9);
            signed(out, i64::from(*days));
        }
        Value::Time(at) => {
            out.push(10);
            signed(out, i64::from(*at));
        }
        Value::Timestamp(at) => {
            out.push(11);
            signed(out, *at);
        }
        Value::Array(elements) | Value::Struct(elements) => {
            out.push(if matches!(value, Value::Array(_)) {
                ARRAY
            } else {
                STRUCT
            });
            count(out, elements.len());
            elements.iter().for_each(|element| encode(out, element));
        }
        Value::Map(entries) => {
            out.push(13);
            count(out, entries.len());
            for (key, value) in &**entries {
                encode(out, key);
                encode(out, value);
            }
        }
    }
}

fn take<'a>(input: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (taken, rest) = input.split_at_checked(length)?;
    *input = rest;
    Some(taken)
}

fn take_varint(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = take(input, 1)?[0];
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn take_signed(input: &mut &[u8]) -> Option<i64> {
    let number = take_varint(input)?;
    Some((number >> 1).cast_signed() ^ -((number & 1).cast_signed()))
}

fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_varint(input)?).ok()?;
    take(input, length)
}

fn take_text<'a>(input: &mut &'a [u8]) -> Option<&'a str> {
    std::str::from_utf8(take_bytes(input)?).ok()
}

fn values(input: &mut &[u8], depth: usize) -> Option<Vec<Value>> {
    let count = usize::try_from(take_varint(input)?).ok()?;
    // Every value takes at least a byte.
    input.get(..count)?;
    let mut found = Vec::from_iter((0..count).map(|_| Value::Null));
    for value in &mut found {
        // Most columns of a repartitioned row are NULL.
        match input.strip_prefix(&[0]) {
            Some(rest) => *input = rest,
            None => *value = decode(input, depth + 1)?,
        }
    }
    Some(found)
}

fn entries(input: &mut &[u8], depth: usize) -> Option<BTreeMap<Value, Value>> {
    let mut entries = BTreeMap::new();
    for _ in 0..take_varint(input)? {
        let key = decode(input, depth + 1)?;
        entries.insert(key, decode(input, depth + 1)?);
    }
    Some(entries)
}

fn decode(input: &mut &[u8], depth: usize) -> Option<Value> {
    if depth > DEPTH_MAX {
        return None;
    }
    Some(match take(input, 1)?[0] {
        0 => Value::Null,
        1 => Value::Boolean(false),
        2 => Value::Boolean(true),
        3 => Value::Integer(take_signed(input)?.try_into().ok()?),
        4 => Value::BigInt(take_signed(input)?),
        5 => Value::Double(f64::from_le_bytes(take(input, 8)?.try_into().ok()?)),
        6 => Value::decimal(BigDecimal::from_str(take_text(input)?).ok()?),
        7 => Value::text(take_text(input)?),
        8 => Value::Bytes(take_bytes(input)?.into()),
        9 => Value::Date(take_signed(input)?.try_into().ok()?),
        10 => Value::Time(take_signed(input)?.try_into().ok()?),
        11 => Value::Timestamp(take_signed(input)?),
        ARRAY => Value::Array(values(input, depth)?.into()),
        STRUCT => Value::Struct(values(input, depth)?.into()),
        13 => Value::Map(Arc::new(entries(input, depth)?)),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_has_the_bytes_of_its_nested_rows_and_reads_back() {
        let (key, row) = (vec![Value::text("k")], vec![Value::Null, Value::BigInt(-3)]);
        let nested = |row: &Option<Row>| {
            row.as_ref()
                .map_or(Value::Null, |row| Value::Struct(row[..].into()))
        };
        for choice in 0..24 {
            let change = RowChange {
                key: (choice & 1 == 0).then(|| key.clone()),
                row: (choice & 2 == 0).then(|| row.clone()),
                window: (choice & 4 == 0).then_some((5, i64::MAX)),
                before: [None, Some(None), Some(Some(row.clone()))][choice / 8].clone(),
            };
            let before = change.before.as_ref();
            let before = before.map_or(Value::Null, |before| Value::array([nested(before)]));
            let mut values = vec![nested(&change.key), nested(&change.row), before];
            values.extend(
                change
                    .window
                    .into_iter()
                    .flat_map(<[i64; 2]>::from)
                    .map(Value::BigInt),
            );
            let bytes = encode_change(&RowChange {
                key: change.key.as_deref(),
                row: change.row.as_deref(),
                before: change.before.as_ref().map(Option::as_deref),
                window: change.window,
            });
            assert_eq!(bytes, encode_row(&values));
            assert_eq!(decode_change(&bytes), Some(change));
            assert!((0..bytes.len()).all(|end| decode_change(&bytes[..end]).is_none()));
        }
    }

    #[test]
    fn a_row_reads_back_and_no_part_of_it_does() {
        let entries = [
            (Value::text("k"), Value::Integer(-1)),
            (Value::text("l"), Value::Null),
        ];
        let row = vec![
            Value::Null,
            Value::Boolean(true),
            Value::Integer(i32::MIN),
            Value::BigInt(i64::MAX),
            Value::Double(-0.5),
            Value::decimal("-12.50".parse().unwrap()),
            Value::text("né"),
            Value::Bytes([1, 2].into()),
            Value::Date(-3),
            Value::Time(4),
            Value::Timestamp(i64::MIN),
            Value::array([Value::Struct([Value::Boolean(false)].into())]),
            Value::Map(Arc::new(entries.into())),
        ];
        let bytes = encode_row(&row);
        assert_eq!(decode_row(&bytes).unwrap(), row);
        for end in 0..bytes.len() {
            assert!(decode_row(&bytes[..end]).is_none(), "{end} bytes");
        }
        // A large count without values must not allocate memory.
        assert!(decode_row(&[1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f]).is_none());
    }
}
