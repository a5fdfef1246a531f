//! Reads the values of rows, from an event or from a query, into one form. Pure.
//!
//! ```text
//! event  table id 6 · flags 2 · in version 2: extra · columns · bitmap: present · for an update: another · images
//! image  after a partial update: options, bitmap: JSON as differences · bitmap: NULL, of those present · values
//! ```

use std::borrow::Cow;
use std::net::{Ipv4Addr, Ipv6Addr};

use bytes::Bytes;
use klamm_connect_runtime::data::Value;

use super::byte_reader::{ByteReader, ParseResult, bit, inflated};
use super::charset::CharsetDecoder;
use super::definition::{Column, Type};
use super::event::{Event, kind};
use super::gtid::uuid;
use super::json::JsonDocument;
use super::numbers::{self, DateTime};
use super::table_map::{LoggedColumn, StorageType};
use crate::mysql::quoted;

/// In the result of a query, this byte precedes text in its column's own character set. No text in UTF-8 has it.
pub(crate) const UNCONVERTED: u8 = 0xff;

/// A column's value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Cell {
    /// Null, an integer, a float, text or bytes. Bits are bytes, highest first, and a time is microseconds.
    Plain(Value),
    /// An integer above the highest one with a sign.
    Large(u64),
    Decimal(String),
    Moment(DateTime),
    /// Text of a key that other bytes also stand for, and its own bytes.
    AmbiguousText(String, Bytes),
    /// Text of a column in UTF-8 that is not valid, such as surrogates.
    InvalidUtf8(Bytes),
    /// Text that is not valid in another character set: with replacement characters, and as it is stored.
    InvalidText(String, Bytes),
    /// Other invalid text, with replacement characters.
    Replaced(String),
}

/// How the text of a column is decoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TextDecoder {
    charset: CharsetDecoder,
    /// Whether different bytes have to become different cells.
    is_key: bool,
}

impl TextDecoder {
    pub(crate) fn new(column: &Column, is_key: bool) -> TextDecoder {
        TextDecoder {
            charset: CharsetDecoder::for_charset(&column.charset),
            is_key,
        }
    }
}

/// A value in an event, not yet decoded.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum RawValue<'a> {
    /// `binlog_row_image` has left it out.
    Absent,
    Null,
    Whole(&'a [u8]),
    /// The JSON before a partial update, and the differences.
    Changed(&'a [u8], &'a [u8]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Insert,
    Update,
    Delete,
}

/// The id under which a table map describes the table of an event.
pub(crate) fn table_id(event: &Event) -> ParseResult<u64> {
    ByteReader(&event.body).uint_le(6)
}

/// An event with rows.
pub(crate) struct RowsEvent {
    pub operation: Operation,
    is_partial: bool,
    /// The columns in the first image of a row, and in the second one of an update.
    present: [Bytes; 2],
    pub images: Bytes,
}

impl RowsEvent {
    pub(crate) fn parse(event: &Event, columns: usize) -> ParseResult<RowsEvent> {
        let operation = match event.kind {
            23 | 30 | 166 | 169 => Operation::Insert,
            25 | 32 | 168 | 171 => Operation::Delete,
            _ => Operation::Update,
        };
        let mut input = ByteReader(&event.body);
        input.take(8)?;
        if !matches!(event.kind, 23..=25 | 166..=168) {
            let extra = input.uint_le(2)? as usize;
            input.take(extra.saturating_sub(2))?;
        }
        if input.packed()? != columns as u64 {
            return Err("its rows have other columns than its table map".to_owned());
        }
        let first = input.take(columns.div_ceil(8))?;
        let second = if operation == Operation::Update {
            input.take(first.len())?
        } else {
            first
        };
        Ok(RowsEvent {
            operation,
            is_partial: event.kind == kind::PARTIAL_UPDATE,
            present: [first, second].map(|bitmap| event.body.slice_ref(bitmap)),
            images: if event.kind >= 166 {
                inflated(input.0)?.into()
            } else {
                event.body.slice_ref(input.0)
            },
        })
    }

    /// Reads the next row from `input`, which is within `images`. Only an update fills the second image.
    pub(crate) fn next<'a>(
        &self,
        input: &mut ByteReader<'a>,
        columns: &[LoggedColumn],
        images: &mut [Vec<RawValue<'a>>; 2],
    ) -> ParseResult<()> {
        let ([first, second], left) = (images, input.0.len());
        image(input, columns, &self.present[0], first)?;
        if self.operation == Operation::Update {
            let is_json = |column: &LoggedColumn| matches!(column.stored, StorageType::Json(_));
            let partial = match self.is_partial && input.packed()? & 1 == 1 {
                true => input.take(
                    columns
                        .iter()
                        .filter(|column| is_json(column))
                        .count()
                        .div_ceil(8),
                )?,
                false => &[],
            };
            image(input, columns, &self.present[1], second)?;
            let mut documents = 0;
            for ((column, before), after) in columns.iter().zip(&*first).zip(second) {
                *after = match (*before, *after, is_json(column) && bit(partial, documents)) {
                    (RawValue::Whole(before), RawValue::Whole(differences), true) => {
                        RawValue::Changed(before, differences)
                    }
                    (_, RawValue::Whole(_), true) => RawValue::Absent,
                    // It has not changed.
                    (before, RawValue::Absent, _) => before,
                    (_, after, _) => after,
                };
                documents += usize::from(is_json(column));
            }
        }
        if input.0.len() == left {
            return Err("its rows have no columns".to_owned());
        }
        Ok(())
    }
}

fn image<'a>(
    input: &mut ByteReader<'a>,
    columns: &[LoggedColumn],
    present: &[u8],
    out: &mut Vec<RawValue<'a>>,
) -> ParseResult<()> {
    let count = (0..columns.len()).filter(|at| bit(present, *at)).count();
    let (nulls, mut seen) = (input.take(count.div_ceil(8))?, 0);
    out.clear();
    for (at, column) in columns.iter().enumerate() {
        if !bit(present, at) {
            out.push(RawValue::Absent);
            continue;
        }
        out.push(if bit(nulls, seen) {
            RawValue::Null
        } else {
            RawValue::Whole(value(input, column.stored)?)
        });
        seen += 1;
    }
    Ok(())
}

fn value<'a>(input: &mut ByteReader<'a>, stored: StorageType) -> ParseResult<&'a [u8]> {
    let size = match stored {
        StorageType::Char(most) | StorageType::VarChar(most) => {
            return input.counted(1 + usize::from(most > 255));
        }
        StorageType::Blob(size)
        | StorageType::Json(size)
        | StorageType::Geometry(size)
        | StorageType::Vector(size) => {
            return input.counted(size);
        }
        StorageType::Int(size) | StorageType::Enum(size) | StorageType::Set(size) => size,
        StorageType::Year => 1,
        StorageType::Date => 3,
        StorageType::Float => 4,
        StorageType::Double | StorageType::DateTime(None) => 8,
        StorageType::Decimal(digits, scale) => numbers::decimal_bytes(digits, scale),
        StorageType::Bit(bits) => bits.div_ceil(8) as usize,
        StorageType::Time(digits) => 3 + digits.map_or(0, numbers::fraction_bytes),
        StorageType::Timestamp(digits) => 4 + digits.map_or(0, numbers::fraction_bytes),
        StorageType::DateTime(Some(digits)) => 5 + numbers::fraction_bytes(digits),
    };
    input.take(size)
}

fn text(text: String) -> Cell {
    Cell::Plain(Value::String(text.into()))
}

fn unsigned(number: u64) -> Cell {
    i64::try_from(number).map_or(Cell::Large(number), |number| Cell::Plain(Value::Int(number)))
}

impl Cell {
    pub(crate) const NULL: Cell = Cell::Plain(Value::Null);

    /// Decodes a value, whose bytes are within `images`.
    pub(crate) fn of_log(
        raw: RawValue<'_>,
        images: &Bytes,
        logged: &LoggedColumn,
        column: &Column,
        decoding: TextDecoder,
    ) -> ParseResult<Cell> {
        let (bytes, differences) = match raw {
            RawValue::Absent | RawValue::Null => return Ok(Cell::NULL),
            RawValue::Whole(bytes) => (bytes, &[][..]),
            RawValue::Changed(before, differences) => (before, differences),
        };
        let mut input = ByteReader(bytes);
        let label = |at: usize| {
            column
                .labels
                .get(at)
                .map(String::as_str)
                .ok_or("its value is none of its labels")
        };
        Ok(match logged.stored {
            StorageType::Int(size) if column.unsigned => unsigned(input.uint_le(size)?),
            StorageType::Int(size) => Cell::Plain(Value::Int(
                (input.uint_le(size)? as i64) << (64 - 8 * size) >> (64 - 8 * size),
            )),
            StorageType::Float => Cell::Plain(Value::Float(f32::from_bits(input.uint_le(4)? as u32).into())),
            StorageType::Double => Cell::Plain(Value::Float(f64::from_bits(input.uint_le(8)?))),
            StorageType::Decimal(digits, scale) => Cell::Decimal(numbers::decimal(bytes, digits, scale)?),
            StorageType::Year => unsigned(
                input
                    .uint_le(1)
                    .map(|year| if year == 0 { 0 } else { 1900 + year })?,
            ),
            StorageType::Date => Cell::Moment(numbers::date(input)?),
            StorageType::Time(digits) => Cell::Plain(Value::Int(numbers::time(input, digits)?)),
            StorageType::DateTime(digits) => Cell::Moment(numbers::date_time(input, digits)?),
            StorageType::Timestamp(digits) => Cell::Moment(numbers::timestamp(input, digits)?),
            // Zero stands for a value that the server could not accept.
            StorageType::Enum(size) => match input.uint_le(size)? as usize {
                0 => text(String::new()),
                number => text(label(number - 1)?.to_owned()),
            },
            StorageType::Set(size) => {
                let members = (0..8 * size).filter(|at| bit(bytes, *at)).map(label);
                text(members.collect::<Result<Vec<_>, _>>()?.join(","))
            }
            StorageType::Json(_) => {
                let (mut document, mut out) = (JsonDocument::parse(bytes)?, String::new());
                document.apply(differences)?;
                document.write(&mut out);
                let has_own = |bytes: &[u8]| bytes.windows(3).any(|three| three == "\u{fffd}".as_bytes());
                match out.contains('\u{fffd}') && !has_own(bytes) && !has_own(differences) {
                    true => Cell::Replaced(out),
                    false => text(out),
                }
            }
            _ => {
                let bytes = match bytes {
                    [0, plain @ ..] if logged.is_compressed => images.slice_ref(plain),
                    [_, ..] if logged.is_compressed => inflated(bytes)?.into(),
                    _ => images.slice_ref(bytes),
                };
                Cell::of_string(bytes, logged.stored, column, decoding)?
            }
        })
    }

    /// Decodes text in its column's character set.
    fn of_text(bytes: Bytes, column: &Column, decoding: TextDecoder) -> ParseResult<Cell> {
        let charset = decoding.charset;
        match charset.decode(&bytes) {
            Some(Cow::Owned(decoded)) if decoding.is_key && charset.has_duplicate_code(&bytes) => {
                Ok(Cell::AmbiguousText(decoded, bytes))
            }
            Some(Cow::Owned(decoded)) => Ok(text(decoded)),
            Some(Cow::Borrowed(_)) => Ok(Cell::Plain(Value::from_utf8(bytes).unwrap_or_default())),
            None if charset == CharsetDecoder::Utf8 => Ok(Cell::InvalidUtf8(bytes)),
            None => match charset.decode_with_replacement(&bytes) {
                Some((replaced, _)) => Ok(Cell::InvalidText(replaced, bytes)),
                None => Err(format!(
                    "its text cannot be read in the character set {}; convert the column to utf8mb4, or name it in \
                     column.exclude.list",
                    column.charset
                )),
            },
        }
    }

    fn of_string(
        mut bytes: Bytes,
        stored: StorageType,
        column: &Column,
        decoding: TextDecoder,
    ) -> ParseResult<Cell> {
        if column.kind.is_string() && !column.is_binary() {
            return Cell::of_text(bytes, column, decoding);
        }
        // The log leaves out the zeros at the end.
        if let StorageType::Char(size) = stored
            && bytes.len() < size as usize
        {
            let mut padded = bytes.to_vec();
            padded.resize(size as usize, 0);
            bytes = padded.into();
        }
        Ok(
            match (
                column.kind,
                <[u8; 16]>::try_from(&bytes[..]),
                <[u8; 4]>::try_from(&bytes[..]),
            ) {
                (Type::Uuid, Ok(id), _) => text(uuid(&id)),
                (Type::Inet6, Ok(address), _) => text(Ipv6Addr::from(address).to_string()),
                (Type::Inet4, _, Ok(address)) => text(Ipv4Addr::from(address).to_string()),
                _ => Cell::Plain(Value::Bytes(bytes)),
            },
        )
    }

    /// Reads a value of a query that has the column as [`selected`] or [`selected_key`] gives it.
    pub(crate) fn of_query(bytes: Bytes, column: &Column, decoding: TextDecoder) -> ParseResult<Cell> {
        if column.is_binary()
            || matches!(
                column.kind,
                Type::Bit | Type::Point | Type::Geometry | Type::Vector
            )
        {
            return Ok(Cell::Plain(Value::Bytes(bytes)));
        }
        let Ok(raw_text) = std::str::from_utf8(&bytes) else {
            return match column.kind {
                _ if bytes[0] == UNCONVERTED && has_lossy_conversion(column) => {
                    Cell::of_text(bytes.slice(1..), column, decoding)
                }
                kind if kind.is_string() && column.charset.starts_with("utf8") => {
                    Ok(Cell::InvalidUtf8(bytes))
                }
                kind if kind.is_string() || kind == Type::Json => {
                    Ok(Cell::Replaced(String::from_utf8_lossy(&bytes).into_owned()))
                }
                _ => Err("its text is not UTF-8".to_owned()),
            };
        };
        let cell = match column.kind {
            Type::Float => raw_text
                .parse::<f64>()
                .ok()
                .map(|number| Cell::Plain(Value::Float((number as f32).into()))),
            Type::Double => raw_text
                .parse()
                .ok()
                .map(|number| Cell::Plain(Value::Float(number))),
            Type::Decimal => Some(Cell::Decimal(raw_text.to_owned())),
            Type::Date | Type::DateTime | Type::Timestamp => {
                Some(Cell::Moment(numbers::date_time_of_text(raw_text)?))
            }
            Type::Time => numbers::time_of_text(raw_text).map(|us| Cell::Plain(Value::Int(us))),
            // The server shortens addresses in a way of its own.
            Type::Inet6 => raw_text
                .parse::<Ipv6Addr>()
                .ok()
                .map(|address| text(address.to_string())),
            kind if kind.width().is_some() || kind == Type::Year => {
                let signed = raw_text
                    .parse()
                    .ok()
                    .map(|number| Cell::Plain(Value::Int(number)));
                signed.or_else(|| raw_text.parse().ok().map(Cell::Large))
            }
            _ => Value::from_utf8(bytes.clone()).map(Cell::Plain),
        };
        cell.ok_or_else(|| format!("the value {raw_text:.100} is not of its type"))
    }
}

/// The expression that gives a column's value as the log has it. The server prints only six digits of a FLOAT, fills
/// numbers with ZEROFILL, and turns invalid text into `?`.
pub(crate) fn selected(column: &Column) -> String {
    let name = quoted(&column.name);
    match column.kind {
        Type::Float | Type::Double => format!("{name} * 1e0"),
        Type::Decimal if column.unsigned => format!("{name} + 0"),
        _ if has_lossy_conversion(column) => {
            let restored = format!("CONVERT(CONVERT({name} USING utf8mb4) USING {})", column.charset);
            unconverted_unless(
                &name,
                &format!("CAST({restored} AS BINARY) = CAST({name} AS BINARY)"),
            )
        }
        _ => name,
    }
}

/// Like [`selected`], for a column of a key. Its text is decoded as that of the log is, so that a row has one key.
pub(crate) fn selected_key(column: &Column) -> String {
    match has_lossy_conversion(column) {
        true => unconverted_unless(&quoted(&column.name), "FALSE"),
        false => selected(column),
    }
}

/// The expression for a column's own bytes, or for its text in UTF-8 if a condition holds. CAST and CONCAT would return
/// NULL for a value that is longer than a packet.
fn unconverted_unless(name: &str, condition: &str) -> String {
    format!(
        "IF(LENGTH({name}) >= @@max_allowed_packet OR {condition}, CONVERT({name} USING utf8mb4), \
         CONCAT(X'{UNCONVERTED:X}', CAST({name} AS BINARY)))"
    )
}

/// Whether the server may turn a column's text into `?` on its way to UTF-8, while Klamm can decode all of it.
pub(crate) fn has_lossy_conversion(column: &Column) -> bool {
    let decoder = CharsetDecoder::for_charset(&column.charset);
    column.kind.is_string()
        && column.charset != "latin1"
        && !matches!(decoder, CharsetDecoder::Utf8 | CharsetDecoder::Unknown)
}
