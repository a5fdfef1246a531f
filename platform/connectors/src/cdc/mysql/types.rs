//! Maps columns to Debezium's schemas, and their values to those of the schemas. Pure.

use std::sync::Arc;

use bytes::Bytes;
use klamm_connect_runtime::data::{Kind, Schema, Value, logical};
use klamm_formats::decimal;
use klamm_formats::postgres_time::instant_iso;
use klamm_formats::time::{civil, days};

use super::byte_reader::{ByteReader, ParseResult};
use super::definition::{Column, Literal, Type};
use super::numbers::{DAY_US, DateTime, time_text};
use super::rows::{Cell, TextDecoder};
use crate::cdc::inexact_key::{InexactValue, KeyLoss};
use crate::cdc::types::{DecimalMode, TypeMapping, geometric, semantic};
use crate::postgres::geometry::Shape;
use crate::postgres::text_parser::{Encoding, TimeUnit};

/// `bigint.unsigned.handling.mode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum UnsignedMode {
    /// Like `Long`, but a number that would become negative is an error.
    #[default]
    Unset,
    /// The same 64 bits with a sign, so a number from 2^63 on is negative.
    Long,
    Precise,
}

/// How the values of MySQL and MariaDB are mapped.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MappingModes {
    pub mapping: TypeMapping,
    pub unsigned: UnsignedMode,
    /// `enable.time.adjuster`: whether the years up to 100 are taken for abbreviations.
    pub adjusts_years: bool,
}

/// How a cell becomes a value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Conversion {
    Same,
    Boolean,
    Bits,
    Decimal(i32),
    Encoded(Encoding),
    Days,
    Time(TimeUnit),
    Instant(TimeUnit),
    /// `2024-02-29T12:34:56.789Z`, with this many digits of the second.
    Zoned(usize),
    Point,
    Geometry,
    Vector,
}

impl MappingModes {
    /// A column's schema, and how its cells become values. `is_boolean` is for TinyIntOneToBooleanConverter.
    pub(crate) fn field(&self, column: &Column, is_boolean: bool) -> (Arc<Schema>, Conversion) {
        let (schema, reading) = match is_boolean {
            true => (Schema::new(Kind::Boolean), Conversion::Boolean),
            false => self.of_type(column),
        };
        let mut schema = schema.optional(!column.required);
        schema.default = default(column)
            .and_then(|cell| self.value(cell, reading, column).ok())
            .filter(|value| !value.is_null());
        (Arc::new(schema), reading)
    }

    fn of_type(&self, column: &Column) -> (Schema, Conversion) {
        let same = |kind| (Schema::new(kind), Conversion::Same);
        let named = |kind, name| (semantic(kind, name), Conversion::Same);
        let length = column.length.unwrap_or(0);
        let decimal = |digits: u32, scale: u32| {
            (
                Schema::decimal(scale as i32).with(logical::PRECISION, digits.to_string()),
                Conversion::Decimal(scale as i32),
            )
        };
        match (column.kind, column.unsigned) {
            (Type::TinyInt, false) => same(Kind::Int8),
            (Type::TinyInt, true) | (Type::SmallInt, false) => same(Kind::Int16),
            (Type::SmallInt, true) | (Type::MediumInt, _) | (Type::Int, false) => same(Kind::Int32),
            (Type::BigInt, true) if self.unsigned == UnsignedMode::Precise => decimal(20, 0),
            (Type::Int | Type::BigInt, _) => same(Kind::Int64),
            (Type::Float, _) if column.scale.is_none() => same(Kind::Float32),
            (Type::Float | Type::Double, _) => same(Kind::Float64),
            (Type::Decimal, _) => match self.mapping.decimals {
                DecimalMode::Precise => decimal(length, column.scale.unwrap_or(0)),
                DecimalMode::Double => same(Kind::Float64),
                DecimalMode::Text => same(Kind::String),
            },
            (Type::Bit, _) if length == 1 => (Schema::new(Kind::Boolean), Conversion::Boolean),
            (Type::Bit, _) => (
                semantic(Kind::Bytes, "data.Bits").with("length", length.to_string()),
                Conversion::Bits,
            ),
            (Type::Year, _) => named(Kind::Int32, "time.Year"),
            (Type::Date, _) => (self.mapping.date(), Conversion::Days),
            (Type::Time, _) => {
                let (schema, unit) = self.mapping.time(length as i32);
                (schema, Conversion::Time(unit))
            }
            (Type::DateTime, _) => {
                let (schema, unit) = self.mapping.timestamp(length as i32);
                (schema, Conversion::Instant(unit))
            }
            (Type::Timestamp, _) => (
                semantic(Kind::String, "time.ZonedTimestamp"),
                Conversion::Zoned(length as usize),
            ),
            _ if column.is_binary() => match self.mapping.binary {
                None => same(Kind::Bytes),
                Some(encoding) => (Schema::new(Kind::String), Conversion::Encoded(encoding)),
            },
            (Type::Char | Type::VarChar | Type::Text | Type::Inet4 | Type::Inet6, _) => same(Kind::String),
            (Type::Enum | Type::Set, _) => {
                let name = if column.kind == Type::Enum {
                    "data.Enum"
                } else {
                    "data.EnumSet"
                };
                let labels: Vec<String> = column
                    .labels
                    .iter()
                    .map(|label| label.replace(',', "\\,"))
                    .collect();
                (
                    semantic(Kind::String, name).with("allowed", labels.join(",")),
                    Conversion::Same,
                )
            }
            (Type::Json, _) => named(Kind::String, "data.Json"),
            (Type::Uuid, _) => named(Kind::String, "data.Uuid"),
            (Type::Point, _) => (geometric(Shape::Point), Conversion::Point),
            (Type::Geometry, _) => (geometric(Shape::Polygon), Conversion::Geometry),
            (Type::Vector, _) => {
                let items = Kind::Array(Arc::new(Schema::new(Kind::Float32)));
                (semantic(items, "data.FloatVector"), Conversion::Vector)
            }
        }
    }

    /// Converts a cell to a value. The error names the setting that could represent the value.
    pub(crate) fn value(&self, cell: Cell, reading: Conversion, column: &Column) -> ParseResult<Value> {
        let unscaled = |text: &str, scale| {
            unscaled(text, scale)
                .map(Value::Bytes)
                .ok_or_else(|| format!("{text:.100} is no decimal of its scale"))
        };
        Ok(match (cell, reading) {
            (Cell::Moment(DateTime::Zero(_)), _) if !column.required => Value::Null,
            (Cell::Moment(moment), reading) => {
                let us = match moment {
                    DateTime::Valid(us) => self.adjusted(us),
                    DateTime::Zero(_) => 0,
                };
                match reading {
                    Conversion::Days => Value::Int(us.div_euclid(DAY_US)),
                    Conversion::Instant(TimeUnit::Millis) => Value::Int(us.div_euclid(1000)),
                    Conversion::Zoned(digits) => Value::String(instant_iso(us, digits).into()),
                    _ => Value::Int(us),
                }
            }
            (Cell::Decimal(text), Conversion::Decimal(scale)) => unscaled(&text, scale)?,
            (Cell::Decimal(text), _) if self.mapping.decimals == DecimalMode::Text => {
                Value::String(text.into())
            }
            (Cell::Decimal(text), _) => Value::Float(text.parse().map_err(|_| "it is no number")?),
            (Cell::Large(number), Conversion::Decimal(_)) => unscaled(&number.to_string(), 0)?,
            (Cell::Large(_), _) if self.unsigned == UnsignedMode::Unset => {
                return Err("its value is 2^63 or more. bigint.unsigned.handling.mode=precise can hold it, and with long it \
                    becomes negative".to_owned());
            }
            (Cell::Large(number), _) => Value::Int(number as i64),
            (Cell::Plain(Value::Int(number)), Conversion::Decimal(_)) => unscaled(&number.to_string(), 0)?,
            (Cell::Plain(Value::Int(number)), Conversion::Boolean) => Value::Boolean(number != 0),
            (Cell::Plain(Value::Int(us)), Conversion::Time(TimeUnit::Millis))
                if (0..=DAY_US).contains(&us) =>
            {
                Value::Int(us / 1000)
            }
            (Cell::Plain(Value::Int(_)), Conversion::Time(TimeUnit::Millis)) => {
                return Err("its value is no time of a day; time.precision.mode=adaptive_time_microseconds can hold it".to_owned());
            }
            (Cell::Plain(Value::Bytes(bytes)), reading) => of_bytes(bytes, reading)?,
            (Cell::Plain(value), _) => value,
            (Cell::AmbiguousText(text, _), _) => Value::String(text.into()),
            (Cell::InvalidUtf8(_) | Cell::InvalidText(..) | Cell::Replaced(_), _) => {
                return Err(format!(
                    "its text is not valid in the character set {}, and replacement characters could give two rows one \
                     key; convert the column to utf8mb4",
                    column.charset
                ));
            }
        })
    }

    /// `None` unless other cells of the column may become the same value as this one.
    pub(crate) fn inexact(&self, cell: &Cell, reading: Conversion, column: &Column) -> Option<InexactValue> {
        let (loss, text) = match (cell, reading) {
            // The lowest other TIMESTAMP is a second later.
            (Cell::Moment(DateTime::Zero(_)), Conversion::Zoned(_)) if column.required => return None,
            (Cell::Moment(DateTime::Zero(date)), _) => (KeyLoss::ZeroDate, date.to_string()),
            (Cell::Moment(DateTime::Valid(us)), _) if self.adjusted(*us) != *us => {
                (KeyLoss::Century, instant_iso(*us, 6))
            }
            (Cell::Moment(DateTime::Valid(us)), Conversion::Instant(TimeUnit::Millis)) if us % 1000 != 0 => {
                (KeyLoss::Microseconds, instant_iso(*us, 6))
            }
            (Cell::Plain(Value::Int(us)), Conversion::Time(TimeUnit::Millis)) if us % 1000 > 0 => {
                (KeyLoss::Microseconds, time_text(*us))
            }
            (Cell::Decimal(text), _) if self.mapping.decimals == DecimalMode::Double => {
                return InexactValue::of_decimal(text);
            }
            (Cell::Plain(Value::Int(number)), Conversion::Boolean) if !(0..=1).contains(number) => {
                (KeyLoss::Boolean, number.to_string())
            }
            (Cell::AmbiguousText(_, bytes), _) => (KeyLoss::DuplicateCharacter, hex::encode_upper(bytes)),
            _ => return None,
        };
        Some(InexactValue { loss, text })
    }

    fn adjusted(&self, us: i64) -> i64 {
        if !self.adjusts_years {
            return us;
        }
        let (year, month, day) = civil(us.div_euclid(DAY_US));
        let century = match year {
            0..70 => 2000,
            70..100 => 1900,
            _ => return us,
        };
        days(year + century, month, day).map_or(us, |days| days * DAY_US + us.rem_euclid(DAY_US))
    }
}

/// Most decimals fit 128 bits, which is far quicker than numbers of any size.
fn unscaled(text: &str, scale: i32) -> Option<Bytes> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let small = [whole, fraction].concat().parse::<i128>().ok();
    let Some(number) = small.filter(|_| fraction.len() as i32 == scale) else {
        return decimal::from_text(text, scale);
    };
    let same_bits = if number < 0 {
        number.leading_ones()
    } else {
        number.leading_zeros()
    };
    Some(Bytes::copy_from_slice(
        &number.to_be_bytes()[(same_bits as usize - 1) / 8..],
    ))
}

fn of_bytes(bytes: Bytes, reading: Conversion) -> ParseResult<Value> {
    Ok(match reading {
        Conversion::Boolean => Value::Boolean(bytes.iter().any(|byte| *byte != 0)),
        Conversion::Bits => Value::Bytes(bytes.iter().rev().copied().collect()),
        Conversion::Encoded(encoding) => Value::String(encoding.encode(&bytes).into()),
        Conversion::Vector => {
            let (items, _) = bytes.as_chunks::<4>();
            Value::Array(
                items
                    .iter()
                    .map(|item| Value::Float(f32::from_le_bytes(*item).into()))
                    .collect(),
            )
        }
        // The id of the reference system, and then well-known binary: byte order 1, type 4, coordinates.
        Conversion::Point | Conversion::Geometry => {
            let mut input = ByteReader(&bytes);
            let system = input.uint_le(4)? as i32;
            let system = if system == 0 {
                Value::Null
            } else {
                Value::Int(system.into())
            };
            let wkb = Value::Bytes(bytes.slice(4..));
            if reading == Conversion::Geometry {
                return Ok(Value::Struct(vec![wkb, system, Value::Null]));
            }
            input.take(5)?;
            let mut coordinate = || input.uint_le(8).map(|bits| Value::Float(f64::from_bits(bits)));
            Value::Struct(vec![coordinate()?, coordinate()?, wkb, system])
        }
        _ => Value::Bytes(bytes),
    })
}

/// A default as the column stores it; `None` for one that only the server can compute.
fn default(column: &Column) -> Option<Cell> {
    let is_moment = matches!(column.kind, Type::DateTime | Type::Timestamp);
    let mut bytes = match (column.default.as_ref()?, column.kind) {
        (Literal::Now, _) if is_moment => return Some(Cell::Moment(DateTime::Valid(0))),
        (Literal::Now | Literal::Computed, _)
        | (_, Type::Json | Type::Point | Type::Geometry | Type::Vector) => return None,
        (Literal::Bytes(bytes), kind) if kind.width().is_some() => ByteReader(bytes)
            .uint_be(bytes.len())
            .ok()?
            .to_string()
            .into_bytes(),
        (Literal::Bytes(bytes), _) => bytes.clone(),
        (Literal::Text(text), Type::Bit) => text.parse::<u64>().ok()?.to_be_bytes().to_vec(),
        (Literal::Text(text), Type::Decimal) => {
            let scale = column.scale? as i32;
            decimal::to_text(&decimal::from_text(text.trim(), scale)?, scale).into_bytes()
        }
        (Literal::Text(text), Type::Enum) => column
            .labels
            .iter()
            .find(|label| label.eq_ignore_ascii_case(text))?
            .clone()
            .into_bytes(),
        (Literal::Text(text), _) => text.clone().into_bytes(),
    };
    let length = column.length.unwrap_or(0) as usize;
    match column.kind {
        Type::Char if column.is_binary() => bytes.resize(length, 0),
        Type::Bit => {
            bytes.reverse();
            bytes.resize(length.div_ceil(8), 0);
            bytes.reverse();
        }
        _ => {}
    }
    Cell::of_query(bytes.into(), column, TextDecoder::new(column, false)).ok()
}
