//! Converts between Avro's binary encoding, which [`super::datum`] documents, and the model's values. The conversion
//! walks the Avro schema and the corresponding Connect schema in parallel.

use bytes::Bytes;

use super::datum::{DatumReader, put_bytes, put_count, put_long};
use super::to_model::non_null_branches;
use super::{Kind as Avro, NodeId, Primitive, UNION};
use crate::data::{Kind, Schema, Value};
use crate::error::{DecodeBudget, ValueError};
use crate::mapping::SchemaMapping;
use crate::meter::{charged_nulls, charged_text};

/// A decimal is padded to the size of its `fixed` type, up to this many bytes.
const FIXED_BYTES_MAX: usize = 1 << 16;

pub(crate) fn decode(
    schema: &super::Schema,
    mapping: &SchemaMapping,
    bytes: Bytes,
) -> Result<Value, ValueError> {
    let budget = DecodeBudget::for_bytes(bytes.len());
    let mut reader = DatumReader {
        schema,
        bytes,
        budget,
    };
    let mut value = Value::Null;
    read(
        &mut reader,
        mapping,
        (schema.root(), mapping.root()),
        0,
        &mut value,
    )?;
    Ok(reader.finish(value)?)
}

/// Decodes a value into `into`, which must be null. Returning each field through the call stack would take longer than
/// decoding it.
fn read(
    reader: &mut DatumReader,
    mapping: &SchemaMapping,
    (id, schema): (NodeId, &Schema),
    depth: usize,
    into: &mut Value,
) -> Result<(), ValueError> {
    let avro = reader.schema;
    let id = match &avro.node(id).kind {
        Avro::Union(branches) => {
            let position = reader.read_index(branches.len(), "branch")?;
            if is_union(schema) && !avro.node(branches[position]).is_null() {
                reader.budget.take(schema.fields().len(), depth)?;
                let at = non_null_branches(avro, &branches[..position]).count();
                let mut values = charged_nulls(schema.fields().len())?;
                let branch = (branches[position], &*schema.fields()[at].schema);
                read(reader, mapping, branch, depth + 1, &mut values[at])?;
                *into = Value::Struct(values);
                return Ok(());
            }
            branches[position]
        }
        _ => id,
    };
    reader.budget.take(1, depth)?;
    match &avro.node(id).kind {
        Avro::Primitive(Primitive::Null) => {}
        Avro::Primitive(Primitive::Boolean) => *into = Value::Boolean(reader.boolean()?),
        Avro::Primitive(Primitive::Int) => *into = Value::Int(reader.int()?),
        Avro::Primitive(Primitive::Long) => *into = Value::Int(reader.long()?),
        Avro::Primitive(Primitive::Float) => *into = Value::Float(reader.float()?),
        Avro::Primitive(Primitive::Double) => *into = Value::Float(reader.double()?),
        Avro::Primitive(Primitive::Bytes) => *into = Value::Bytes(reader.sized()?),
        Avro::Primitive(Primitive::String) => *into = Value::String(reader.text()?),
        Avro::Fixed(size) => *into = Value::Bytes(reader.take(i64::from(*size))?),
        Avro::Enum { symbols, .. } => {
            *into = charged_text(&symbols[reader.read_index(symbols.len(), "symbol")?])?
        }
        kind => *into = read_compound(reader, mapping, (kind, mapping.resolve(schema)), depth)?,
    }
    Ok(())
}

/// An array, a map or a record.
fn read_compound(
    reader: &mut DatumReader,
    mapping: &SchemaMapping,
    (kind, schema): (&Avro, &Schema),
    depth: usize,
) -> Result<Value, ValueError> {
    let inner = |reader: &mut DatumReader, id, schema: &Schema| {
        let mut value = Value::Null;
        read(reader, mapping, (id, schema), depth + 1, &mut value).map(|()| value)
    };
    Ok(match (kind, &schema.kind) {
        (Avro::Array(id), Kind::Array(items)) => Value::Array(
            reader.blocks(|reader, at| inner(reader, *id, items).map_err(|error| error.at_index(at)))?,
        ),
        (Avro::Array(id), Kind::Map(keys, values)) => {
            let [key, value] = entry_types(reader.schema, *id)?;
            Value::Map(reader.blocks(|reader, at| {
                let mut part = |id, schema| inner(reader, id, schema).map_err(|error| error.at_index(at));
                Ok::<_, ValueError>((part(key, keys)?, part(value, values)?))
            })?)
        }
        (Avro::Map(id), Kind::Map(_, values)) => Value::Map(reader.blocks(|reader, _| {
            let key = reader.text()?;
            let value = inner(reader, *id, values).map_err(|error| error.at(&key))?;
            Ok::<_, ValueError>((Value::String(key), value))
        })?),
        (Avro::Record { fields, .. }, Kind::Struct(own)) => {
            let mut values = charged_nulls(fields.len().min(own.len()))?;
            for ((field, own), into) in fields.iter().zip(own).zip(&mut values) {
                read(reader, mapping, (field.schema, &own.schema), depth + 1, into)
                    .map_err(|error| error.at(&field.name))?;
            }
            Value::Struct(values)
        }
        (kind, own) => return Err(format!("the schema has {} for {}", kind.name(), own.name()).into()),
    })
}

/// Whether a schema represents a union. A record may have the same name, but it appears in a union only as a reference.
fn is_union(schema: &Schema) -> bool {
    schema.is(UNION) && !schema.fields().is_empty()
}

fn entry_types(avro: &super::Schema, id: NodeId) -> Result<[NodeId; 2], ValueError> {
    super::to_model::map_entry_types(avro, id).ok_or_else(|| "the array has no entries of a map".into())
}

pub(crate) fn encode(
    avro: &super::Schema,
    mapping: &SchemaMapping,
    value: &Value,
    out: &mut Vec<u8>,
) -> Result<(), ValueError> {
    Writer { avro, mapping, out }.any(avro.root(), mapping.root(), value)
}

struct Writer<'a> {
    avro: &'a super::Schema,
    mapping: &'a SchemaMapping,
    out: &'a mut Vec<u8>,
}

impl Writer<'_> {
    fn any(&mut self, id: NodeId, schema: &Schema, value: &Value) -> Result<(), ValueError> {
        let avro = self.avro;
        let value = match &schema.default {
            Some(default) if value.is_null() && !schema.optional => default,
            _ => value,
        };
        let Avro::Union(branches) = &avro.node(id).kind else {
            return self.plain(id, schema, value);
        };
        let (at, schema, value) = match value {
            Value::Struct(values) if is_union(schema) => {
                let mut set = schema
                    .fields()
                    .iter()
                    .zip(values)
                    .enumerate()
                    .filter(|(_, (_, value))| !value.is_null());
                match (set.next(), set.next()) {
                    (Some((at, (field, value))), None) => (at, &*field.schema, value),
                    (None, _) => (0, schema, &Value::Null),
                    _ => return Err("a union takes one of its fields, and several have a value".into()),
                }
            }
            _ => (0, schema, value),
        };
        let mut positions = (0..branches.len())
            .filter(|position| avro.node(branches[*position]).is_null() == value.is_null());
        let position = positions
            .nth(at)
            .ok_or_else(|| type_mismatch(value, "a union of other types"))?;
        put_count(position, self.out);
        self.plain(branches[position], schema, value)
    }

    fn plain(&mut self, id: NodeId, schema: &Schema, value: &Value) -> Result<(), ValueError> {
        let (kind, out) = (&self.avro.node(id).kind, &mut *self.out);
        match (kind, &self.mapping.resolve(schema).kind, value) {
            (Avro::Primitive(primitive), _, value) => return put_primitive(*primitive, value, out),
            (Avro::Fixed(size), _, Value::Bytes(bytes)) => {
                let size = usize::try_from(*size).unwrap_or(0);
                if schema.scale().is_some() && (bytes.len()..FIXED_BYTES_MAX).contains(&size) {
                    let sign = if bytes.first().is_some_and(|byte| *byte >= 0x80) {
                        0xff
                    } else {
                        0
                    };
                    out.resize(out.len() + size - bytes.len(), sign);
                } else if bytes.len() != size {
                    return Err(format!("{} bytes where the schema wants {size}", bytes.len()).into());
                }
                out.extend(bytes);
            }
            (Avro::Enum { symbols, .. }, _, Value::String(text)) => {
                let position = symbols.iter().position(|symbol| **symbol == **text);
                put_count(
                    position.ok_or_else(|| format!("the enum has no symbol {text}"))?,
                    out,
                );
            }
            (Avro::Array(id), Kind::Array(items), Value::Array(values)) => {
                return self.block(values, |writer, value| writer.any(*id, items, value));
            }
            (Avro::Array(id), Kind::Map(keys, values), Value::Map(entries)) => {
                let Avro::Record { fields, .. } = &self.avro.node(*id).kind else {
                    return Err(type_mismatch(value, "array"));
                };
                return self.block(entries, |writer, (key, value)| {
                    writer.any(fields[0].schema, keys, key)?;
                    writer.any(fields[1].schema, values, value)
                });
            }
            (Avro::Map(id), Kind::Map(_, values), Value::Map(entries)) => {
                return self.block(entries, |writer, (key, value)| {
                    put_primitive(Primitive::String, key, writer.out)?;
                    writer.any(*id, values, value)
                });
            }
            (Avro::Record { fields, .. }, Kind::Struct(own), Value::Struct(values))
                if values.len() == fields.len() =>
            {
                for ((field, own), value) in fields.iter().zip(own).zip(values) {
                    self.any(field.schema, &own.schema, value)
                        .map_err(|error| error.at(&field.name))?;
                }
            }
            _ => return Err(type_mismatch(value, kind.name())),
        }
        Ok(())
    }

    fn block<T>(
        &mut self,
        items: &[T],
        put: impl Fn(&mut Self, &T) -> Result<(), ValueError>,
    ) -> Result<(), ValueError> {
        if !items.is_empty() {
            put_count(items.len(), self.out);
        }
        for (at, item) in items.iter().enumerate() {
            put(self, item).map_err(|error| error.at_index(at))?;
        }
        self.out.push(0);
        Ok(())
    }
}

fn put_primitive(primitive: Primitive, value: &Value, out: &mut Vec<u8>) -> Result<(), ValueError> {
    match (primitive, value) {
        (Primitive::Null, Value::Null) => {}
        (Primitive::Boolean, Value::Boolean(value)) => out.push(u8::from(*value)),
        (Primitive::Int, Value::Int(number)) if i32::try_from(*number).is_err() => {
            return Err(format!("{number} does not fit into 32 bits").into());
        }
        (Primitive::Int | Primitive::Long, Value::Int(number)) => put_long(*number, out),
        (Primitive::Float, Value::Float(number)) => out.extend(crate::data::to_f32(*number)?.to_le_bytes()),
        (Primitive::Double, Value::Float(number)) => out.extend(number.to_le_bytes()),
        (Primitive::Bytes, Value::Bytes(bytes)) => put_bytes(bytes, out),
        (Primitive::String, Value::String(text)) => put_bytes(text.as_bytes(), out),
        _ => return Err(type_mismatch(value, primitive.name())),
    }
    Ok(())
}

fn type_mismatch(value: &Value, expected: &str) -> ValueError {
    format!("{} where the schema wants {expected}", value.kind()).into()
}
