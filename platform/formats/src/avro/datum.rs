//! [`Datum`]: a value in Avro's binary encoding, which cannot be read without its schema.
//!
//! ```text
//! null               nothing
//! boolean            u8: 0 or 1
//! int, long          zigzag: the sign in the lowest bit; 7 bits a byte, the lowest first, the highest bit says that more follow
//! float, double      4 or 8 bytes, little-endian
//! bytes, string      long length, then the bytes
//! fixed              its bytes
//! enum               int index of the symbol
//! union              long index of the branch, then its value
//! array, map blocks, each: long count, then the items; a negative count is followed by the block's bytes as a
//!                    long; a count of 0 ends them. An item of a map is a string and a value
//! record             its fields
//! ```

use bytes::{Buf, Bytes};
use klamm_protocol::Str;

use super::{Kind, NodeId, Primitive, Schema};
use crate::error::DecodeBudget;
use crate::meter::{charge_items, charge_push};

/// A decoded Avro value.
#[derive(Clone, Debug, PartialEq)]
pub enum Datum {
    /// A value of the type `null`.
    Null,
    /// A `boolean`.
    Boolean(bool),
    /// An `int`, a `long`, or the index of an enum's symbol.
    Whole(i64),
    /// A `float` or a `double`.
    Real(f64),
    /// A `bytes` or `fixed` value.
    Bytes(Bytes),
    /// A `string`.
    Text(Str),
    /// An `array`.
    Array(Vec<Datum>),
    /// A `map`.
    Map(Vec<(Str, Datum)>),
    /// A `record`, with its fields in the schema's order.
    Record(Vec<Datum>),
    /// A `union`: the index of the branch, and its value.
    Union(usize, Box<Datum>),
}

/// Decodes exactly one value.
///
/// # Errors
/// If the bytes do not fit the schema.
pub(crate) fn read(schema: &Schema, bytes: Bytes) -> Result<Datum, String> {
    let budget = DecodeBudget::for_bytes(bytes.len());
    let mut reader = DatumReader {
        schema,
        bytes,
        budget,
    };
    let datum = reader.datum(schema.root(), 0)?;
    reader.finish(datum)
}

/// Decodes Avro values from the front of a buffer.
pub(super) struct DatumReader<'a> {
    pub schema: &'a Schema,
    pub bytes: Bytes,
    pub budget: DecodeBudget,
}

impl DatumReader<'_> {
    pub(crate) fn finish<T>(self, value: T) -> Result<T, String> {
        match self.bytes.len() {
            0 => Ok(value),
            left => Err(format!("{left} bytes are left after the value")),
        }
    }

    /// Reads the index of a union branch or an enum symbol, and checks that it is below `count`.
    pub(crate) fn read_index(&mut self, count: usize, of: &str) -> Result<usize, String> {
        let position = self.long()?;
        let known = usize::try_from(position)
            .ok()
            .filter(|position| *position < count);
        known.ok_or_else(|| format!("the schema has no {of} at place {position}"))
    }

    fn datum(&mut self, id: NodeId, depth: usize) -> Result<Datum, String> {
        self.budget.take(1, depth)?;
        let schema = self.schema;
        Ok(match &schema.node(id).kind {
            Kind::Primitive(primitive) => self.primitive(*primitive)?,
            Kind::Fixed(size) => Datum::Bytes(self.take(i64::from(*size))?),
            Kind::Enum { symbols, .. } => Datum::Whole(self.read_index(symbols.len(), "symbol")? as i64),
            Kind::Union(branches) => {
                let position = self.read_index(branches.len(), "branch")?;
                charge_items::<Datum>(1)?;
                Datum::Union(position, Box::new(self.datum(branches[position], depth)?))
            }
            Kind::Array(items) => Datum::Array(self.blocks(|reader, _| reader.datum(*items, depth + 1))?),
            Kind::Map(values) => {
                Datum::Map(self.blocks(|reader, _| {
                    Ok::<_, String>((reader.text()?, reader.datum(*values, depth + 1)?))
                })?)
            }
            Kind::Record { fields, .. } => {
                charge_items::<Datum>(fields.len())?;
                let mut values = Vec::with_capacity(fields.len());
                for field in fields {
                    values.push(self.datum(field.schema, depth + 1)?);
                }
                Datum::Record(values)
            }
        })
    }

    fn primitive(&mut self, primitive: Primitive) -> Result<Datum, String> {
        Ok(match primitive {
            Primitive::Null => Datum::Null,
            Primitive::Boolean => Datum::Boolean(self.boolean()?),
            Primitive::Int => Datum::Whole(self.int()?),
            Primitive::Long => Datum::Whole(self.long()?),
            Primitive::Float => Datum::Real(self.float()?),
            Primitive::Double => Datum::Real(self.double()?),
            Primitive::Bytes => Datum::Bytes(self.sized()?),
            Primitive::String => Datum::Text(self.text()?),
        })
    }

    pub(crate) fn boolean(&mut self) -> Result<bool, String> {
        match self.take(1)?[0] {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(format!("{other} is neither true nor false")),
        }
    }

    pub(crate) fn int(&mut self) -> Result<i64, String> {
        let number = self.long()?;
        i32::try_from(number).map_err(|_| format!("{number} is no int"))?;
        Ok(number)
    }

    pub(crate) fn float(&mut self) -> Result<f64, String> {
        Ok(self.take(4)?.get_f32_le().into())
    }

    pub(crate) fn double(&mut self) -> Result<f64, String> {
        Ok(self.take(8)?.get_f64_le())
    }

    /// Reads length-prefixed bytes.
    pub(crate) fn sized(&mut self) -> Result<Bytes, String> {
        let length = self.long()?;
        self.take(length)
    }

    pub(crate) fn take(&mut self, length: i64) -> Result<Bytes, String> {
        match usize::try_from(length) {
            Ok(length) if length <= self.bytes.len() => Ok(self.bytes.split_to(length)),
            _ => Err(format!(
                "{length} bytes are wanted, and {} are left",
                self.bytes.len()
            )),
        }
    }

    pub(crate) fn long(&mut self) -> Result<i64, String> {
        let mut found = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self
                .bytes
                .try_get_u8()
                .map_err(|_| "the bytes end within a number")?;
            found |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok((found >> 1).cast_signed() ^ -(found & 1).cast_signed());
            }
        }
        Err("a number has more than 64 bits".to_owned())
    }

    pub(crate) fn text(&mut self) -> Result<Str, String> {
        let bytes = self.sized()?;
        std::str::from_utf8(&bytes).map_err(|_| "a string is no UTF-8")?;
        Ok(Str::from_utf8_lossy(bytes))
    }

    /// The items of an array or map; `item` gets the index too.
    pub(crate) fn blocks<T, E: From<String>>(
        &mut self,
        mut item: impl FnMut(&mut Self, usize) -> Result<T, E>,
    ) -> Result<Vec<T>, E> {
        let mut all = Vec::new();
        loop {
            let mut count = self.long()?;
            if count == 0 {
                return Ok(all);
            }
            if count < 0 {
                self.long()?;
                count = count
                    .checked_neg()
                    .ok_or_else(|| "a block has no such count".to_owned())?;
            }
            for _ in 0..count {
                charge_push(&all).map_err(String::from)?;
                all.push(item(self, all.len())?);
            }
        }
    }
}

/// Encodes a value.
///
/// # Errors
/// If it does not fit the schema.
pub fn write(schema: &Schema, datum: &Datum) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    put(schema, schema.root(), datum, &mut out)?;
    Ok(out)
}

fn put(schema: &Schema, id: NodeId, datum: &Datum, out: &mut Vec<u8>) -> Result<(), String> {
    let kind = &schema.node(id).kind;
    match (kind, datum) {
        (Kind::Primitive(Primitive::Null), Datum::Null) => {}
        (Kind::Primitive(Primitive::Boolean), Datum::Boolean(value)) => out.push(u8::from(*value)),
        (Kind::Primitive(Primitive::Int), Datum::Whole(number)) if i32::try_from(*number).is_ok() => {
            put_long(*number, out);
        }
        (Kind::Primitive(Primitive::Long), Datum::Whole(number)) => put_long(*number, out),
        (Kind::Enum { symbols, .. }, Datum::Whole(position))
            if usize::try_from(*position).is_ok_and(|position| position < symbols.len()) =>
        {
            put_long(*position, out);
        }
        #[allow(clippy::cast_possible_truncation, reason = "a float has no more digits")]
        (Kind::Primitive(Primitive::Float), Datum::Real(number)) => {
            out.extend((*number as f32).to_le_bytes());
        }
        (Kind::Primitive(Primitive::Double), Datum::Real(number)) => out.extend(number.to_le_bytes()),
        (Kind::Primitive(Primitive::Bytes), Datum::Bytes(bytes)) => put_bytes(bytes, out),
        (Kind::Primitive(Primitive::String), Datum::Text(text)) => put_bytes(text.as_bytes(), out),
        (Kind::Fixed(size), Datum::Bytes(bytes)) if usize::try_from(*size) == Ok(bytes.len()) => {
            out.extend(bytes);
        }
        (Kind::Union(branches), Datum::Union(position, value)) if *position < branches.len() => {
            put_count(*position, out);
            put(schema, branches[*position], value, out)?;
        }
        (Kind::Array(items), Datum::Array(values)) => {
            if !values.is_empty() {
                put_count(values.len(), out);
            }
            for value in values {
                put(schema, *items, value, out)?;
            }
            out.push(0);
        }
        (Kind::Map(items), Datum::Map(entries)) => {
            if !entries.is_empty() {
                put_count(entries.len(), out);
            }
            for (key, value) in entries {
                put_bytes(key.as_bytes(), out);
                put(schema, *items, value, out)?;
            }
            out.push(0);
        }
        (Kind::Record { fields, .. }, Datum::Record(values)) if fields.len() == values.len() => {
            for (field, value) in fields.iter().zip(values) {
                put(schema, field.schema, value, out)
                    .map_err(|problem| format!("{}: {problem}", field.name))?;
            }
        }
        _ => return Err(format!("the value is no {}", kind.name())),
    }
    Ok(())
}

pub(super) fn put_long(number: i64, out: &mut Vec<u8>) {
    let mut left = (number << 1 ^ number >> 63).cast_unsigned();
    while left > 0x7f {
        out.push(u8::try_from(left & 0x7f).unwrap_or(0) | 0x80);
        left >>= 7;
    }
    out.push(u8::try_from(left).unwrap_or(0));
}

pub(super) fn put_count(count: usize, out: &mut Vec<u8>) {
    put_long(i64::try_from(count).unwrap_or(i64::MAX), out);
}

pub(super) fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    put_count(bytes.len(), out);
    out.extend(bytes);
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;

    const ALL: &str = r#"{"type":"record","name":"R","fields":[
        {"name":"a","type":"boolean"},{"name":"b","type":"int"},{"name":"c","type":"long"},
        {"name":"d","type":"float"},{"name":"e","type":"double"},{"name":"f","type":"bytes"},
        {"name":"g","type":{"type":"fixed","name":"F","size":2}},
        {"name":"h","type":{"type":"enum","name":"E","symbols":["A","B"]}},
        {"name":"i","type":{"type":"array","items":"string"}},{"name":"j","type":{"type":"map","values":"int"}},
        {"name":"k","type":["null","R"]}]}"#;

    fn value(inner: Datum) -> Datum {
        Datum::Record(vec![
            Datum::Boolean(true),
            Datum::Whole(-65),
            Datum::Whole(i64::MIN),
            Datum::Real(0.5),
            Datum::Real(-1.25),
            Datum::Bytes(Bytes::from_static(b"\x00\xff")),
            Datum::Bytes(Bytes::from_static(b"ab")),
            Datum::Whole(1),
            Datum::Array(vec![Datum::Text("x".into()), Datum::Text("".into())]),
            Datum::Map(vec![("k".into(), Datum::Whole(7))]),
            inner,
        ])
    }

    #[test]
    fn values_of_all_types_are_read_as_they_were_written() {
        let schema = parse(ALL, &[], true).unwrap();
        let inner = value(Datum::Union(0, Box::new(Datum::Null)));
        let outer = value(Datum::Union(1, Box::new(inner)));
        let bytes = write(&schema, &outer).unwrap();
        assert_eq!(bytes[..3], [1, 0x81, 0x01]);
        assert_eq!(read(&schema, bytes.clone().into()), Ok(outer));
        for end in 0..bytes.len() {
            assert!(read(&schema, bytes[..end].to_vec().into()).is_err(), "{end}");
        }
    }

    #[test]
    fn few_bytes_never_become_many_values() {
        let nulls = parse(r#"{"type":"array","items":"null"}"#, &[], true).unwrap();
        // A block of 2^40 nulls.
        let mut bytes = Vec::new();
        put_long(1 << 40, &mut bytes);
        bytes.push(0);
        assert!(read(&nulls, bytes.into()).unwrap_err().contains("more values"));
        let list = r#"{"type":"record","name":"L","fields":[{"name":"next","type":["null","L"]}]}"#;
        let list = parse(list, &[], true).unwrap();
        assert!(
            read(&list, vec![2; 100_000].into())
                .unwrap_err()
                .contains("nested")
        );
        // Blocks may also give their size in bytes.
        assert_eq!(
            read(&nulls, vec![1, 0, 0].into()),
            Ok(Datum::Array(vec![Datum::Null]))
        );
    }
}
