//! Writes columns with a registered schema. Fields are matched by name, in any letter case. A value that has no
//! matching field in the schema is an error, and is never dropped.

use bytes::Bytes;
use klamm_formats::data::{self, Kind, Schema, logical};
use klamm_formats::json::raw;
use klamm_formats::mapping::{SchemaMapping, mark};
use klamm_formats::{Codec, SchemaType, ValueError, decimal};
use smallvec::SmallVec;

use super::column::{Column, RecordSide, error_message, index_of_name, index_of_name_near, type_of};
use super::decode::{field_names, is_plain_json};
use super::infer::entry_type;
use super::json::{self, TimeFormat};
use crate::types::Type;
use crate::value::{Value, decimal_from_double, round_half_up};

/// Encodes a row as the body of a value, which follows the schema's id.
///
/// # Errors
/// Names a value that does not fit the schema.
pub(crate) fn write(
    codec: &Codec,
    row: &[Value],
    columns: &[Column],
    is_unwrapped: bool,
) -> Result<Vec<u8>, String> {
    write_side(RecordSide::Value, codec, row, columns, is_unwrapped, Vec::new())
}

/// Encodes a row as the body of a key or a value, and appends it to `out`.
///
/// # Errors
/// Names a value that does not fit the schema.
pub(crate) fn write_side(
    side: RecordSide,
    codec: &Codec,
    row: &[Value],
    columns: &[Column],
    is_unwrapped: bool,
    mut out: Vec<u8>,
) -> Result<Vec<u8>, String> {
    let mapping = codec.mapping();
    let writer = ColumnEncoder {
        mapping,
        has_zeros: codec.language() == SchemaType::Protobuf,
        side,
    };
    if is_plain_json(codec, columns) {
        let value = if is_unwrapped {
            row[0].clone()
        } else {
            Value::Struct(row.into())
        };
        let mut text = Vec::new();
        writer
            .json(mapping.root(), &value, &type_of(columns, is_unwrapped), &mut text)
            .map_err(error_message)?;
        codec
            .encode_json(&String::from_utf8_lossy(&text), &mut out)
            .map_err(error_message)?;
        return Ok(out);
    }
    let value = match is_unwrapped {
        true => writer.value(mapping.root(), &row[0], &columns[0].ty),
        false => {
            let provided = columns
                .iter()
                .zip(row)
                .map(|(column, value)| (column.name.as_str(), value, &column.ty));
            writer.record(mapping.root(), provided)
        }
    };
    value
        .and_then(|value| codec.encode(&value, &mut out))
        .map_err(error_message)?;
    Ok(out)
}

/// Returns a required field of the schema that none of these columns fills.
pub(crate) fn missing_required_field<'a>(mapping: &'a SchemaMapping, columns: &[Column]) -> Option<&'a str> {
    let fields = mapping.resolve(mapping.root()).fields().iter();
    let needed = fields.filter(|field| !field.schema.optional && field.schema.default.is_none());
    let mut names = needed.map(|field| field.name.as_str());
    names.find(|name| index_of_name(name, columns.iter().map(|column| column.name.as_str())).is_none())
}

/// A column or a field of a STRUCT.
type NamedValue<'a> = (&'a str, &'a Value, &'a Type);

struct ColumnEncoder<'a> {
    mapping: &'a SchemaMapping,
    /// Protobuf has no NULL in arrays and maps. As in ksqlDB, it becomes the zero of its type.
    has_zeros: bool,
    side: RecordSide,
}

impl ColumnEncoder<'_> {
    fn value(&self, type_ref: &Schema, value: &Value, ty: &Type) -> Result<data::Value, ValueError> {
        let mut data = data::Value::Null;
        self.put(type_ref, value, ty, &mut data).map(|()| data)
    }

    /// Writes the converted value into `into`. For a value that needs no conversion, returning it instead would be most
    /// of the work.
    fn put(
        &self,
        type_ref: &Schema,
        value: &Value,
        ty: &Type,
        into: &mut data::Value,
    ) -> Result<(), ValueError> {
        use data::Value as Data;
        match (&type_ref.kind, value) {
            (Kind::Boolean, Value::Boolean(value)) => *into = Data::Boolean(*value),
            (Kind::Int32, Value::Integer(number)) => *into = Data::Int((*number).into()),
            (Kind::Int64, Value::BigInt(number)) if !type_ref.has(mark::UNSIGNED) => {
                *into = Data::Int(*number)
            }
            (Kind::Float32 | Kind::Float64, Value::Double(number)) => *into = Data::Float(*number),
            (Kind::String, Value::Text(text)) => *into = Data::text(text),
            (Kind::Bytes, Value::Bytes(bytes)) => *into = Data::Bytes(Bytes::copy_from_slice(bytes)),
            _ => *into = self.converted(type_ref, value, ty)?,
        }
        Ok(())
    }

    fn converted(&self, type_ref: &Schema, value: &Value, ty: &Type) -> Result<data::Value, ValueError> {
        use data::Value as Data;
        let schema = self.mapping.resolve(type_ref);
        let wrong = || type_mismatch(value, ty, schema.kind.name());
        Ok(match (&schema.kind, value, ty) {
            (_, Value::Null, _) if type_ref.optional => Data::Null,
            (_, Value::Null, _) if self.has_zeros => zero_value(schema),
            // Substituting the default would give this row the same key as other rows.
            (_, Value::Null, _) if self.side == RecordSide::Key => return Err(wrong()),
            // As in Connect's model, a field that cannot be NULL takes its default.
            (_, Value::Null, _) => type_ref.default.clone().ok_or_else(wrong)?,
            (Kind::Struct(_), Value::Struct(values), Type::Struct(fields)) => {
                let provided = fields
                    .iter()
                    .zip(&**values)
                    .map(|(field, value)| (field.name.as_str(), value, &field.ty));
                self.record(schema, provided)?
            }
            (Kind::Struct(_), ..) if schema.has(mark::UNION) => {
                convert_to_union(schema, |schema| self.value(schema, value, ty))
                    .ok_or_else(|| type_mismatch(value, ty, "a union of other types"))?
            }
            (_, Value::Time(_) | Value::Timestamp(_), _) if schema.units_per_ms() > 1 => {
                let count = value
                    .as_i64()
                    .and_then(|ms| ms.checked_mul(schema.units_per_ms()));
                Data::Int(count.ok_or("the time is out of the range of its field")?)
            }
            (Kind::Int64, Value::Date(_), _) => return Err(wrong()),
            (Kind::Int8 | Kind::Int16 | Kind::Int32 | Kind::Int64, ..) => {
                match value.as_i64().ok_or_else(wrong)? {
                    number @ ..0 if schema.has(mark::UNSIGNED) => {
                        return Err(format!("the schema has no place for {number}").into());
                    }
                    number => Data::Int(number),
                }
            }
            (Kind::Float64, ..) => {
                let is_exact = |number: &f64| {
                    decimal_from_double(*number).is_some_and(|digits| Value::decimal(digits) == *value)
                };
                Data::Float(value.as_double().filter(is_exact).ok_or_else(wrong)?)
            }
            (Kind::String, ..) if schema.has(mark::JSON) => {
                let mut text = Vec::new();
                json::write(&mut text, value, ty, TimeFormat::Numbers);
                Data::from_utf8(text.into()).ok_or_else(wrong)?
            }
            (_, Value::Decimal(number), Type::Decimal(digits)) => {
                let number = round_half_up(number, digits.scale);
                let unscaled = |scale| {
                    let bytes = decimal::at_scale(&number, scale).map(Data::Bytes);
                    bytes.ok_or_else(|| format!("the schema has too few decimal places for {number}"))
                };
                match schema.is(logical::VARIABLE_DECIMAL) {
                    true => Data::Struct(vec![
                        Data::Int(digits.scale.into()),
                        unscaled(digits.scale.cast_signed())?,
                    ]),
                    false => unscaled(schema.scale().ok_or_else(wrong)?)?,
                }
            }
            (Kind::Array(items), Value::Array(values), Type::Array(element)) => {
                Data::Array(convert_each(values.iter(), |value| {
                    self.value(items, value, element)
                })?)
            }
            (Kind::Map(of_keys, of_values), Value::Map(entries), Type::Map(keys, values)) => {
                let key =
                    |key: &Value| match (&of_keys.kind, key.as_text().and_then(|text| text.parse().ok())) {
                        (Kind::Int32 | Kind::Int64, Some(number)) => {
                            self.value(of_keys, &Value::BigInt(number), &Type::BigInt)
                        }
                        _ => self.value(of_keys, key, keys),
                    };
                Data::Map(convert_each(entries.iter(), |(name, value)| {
                    Ok((key(name)?, self.value(of_values, value, values)?))
                })?)
            }
            // A map may be stored as an array of entries, and a column may declare either.
            (Kind::Array(items), Value::Map(entries), Type::Map(keys, values)) => {
                let ty = entry_type((**keys).clone(), (**values).clone());
                let one = |(key, value): (&Value, &Value)| {
                    self.value(items, &Value::Struct([key.clone(), value.clone()].into()), &ty)
                };
                Data::Array(convert_each(entries.iter(), one)?)
            }
            (Kind::Map(keys, values), Value::Array(entries), Type::Array(element)) => {
                let schema = Schema::of_fields([
                    ("key".to_owned(), keys.clone()),
                    ("value".to_owned(), values.clone()),
                ]);
                Data::Map(convert_each(entries.iter(), |entry| {
                    match self.value(&schema, entry, element)? {
                        Data::Struct(mut parts) => Ok((parts.remove(0), parts.remove(0))),
                        _ => Err(wrong()),
                    }
                })?)
            }
            _ => return Err(wrong()),
        })
    }

    /// Writes JSON with the schema's field names, but otherwise as queries write it with their own schemas, so that a
    /// key has the same bytes.
    fn json(&self, schema: &Schema, value: &Value, ty: &Type, out: &mut Vec<u8>) -> Result<(), ValueError> {
        let schema = self.mapping.resolve(schema);
        let mut members = Vec::new();
        match (&schema.kind, value, ty) {
            (Kind::Array(items), Value::Array(values), Type::Array(element)) => {
                out.push(b'[');
                for (index, value) in values.iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    self.json(items, value, element, out)
                        .map_err(|error| error.at_index(index))?;
                }
                out.push(b']');
                return Ok(());
            }
            (Kind::Map(_, own), Value::Map(entries), Type::Map(_, ty)) => {
                members.extend(
                    entries
                        .iter()
                        .map(|(key, value)| (key.as_text().unwrap_or_default(), own, value, &**ty)),
                );
            }
            (Kind::Struct(own), Value::Struct(values), Type::Struct(fields)) if !schema.has(mark::UNION) => {
                for (field, value) in fields.iter().zip(&**values) {
                    let own = &own[index_of_name(&field.name, field_names(schema))
                        .ok_or_else(|| missing_field_error(&field.name))?];
                    if !(value.is_null() && own.schema.has(mark::ABSENT)) {
                        members.push((own.name.as_str(), &own.schema, value, &field.ty));
                    }
                }
            }
            _ => {
                json::write(out, value, ty, TimeFormat::Numbers);
                return Ok(());
            }
        }
        out.push(b'{');
        for (index, (name, schema, value, ty)) in members.into_iter().enumerate() {
            out.extend((index > 0).then_some(b','));
            raw::write_string(out, name);
            out.push(b':');
            self.json(schema, value, ty, out)
                .map_err(|error| error.at(name))?;
        }
        out.push(b'}');
        Ok(())
    }

    fn record<'g>(
        &self,
        schema: &Schema,
        provided: impl Iterator<Item = NamedValue<'g>> + Clone,
    ) -> Result<data::Value, ValueError> {
        let schema = self.mapping.resolve(schema);
        if schema.has(mark::UNION)
            && provided
                .clone()
                .any(|(name, ..)| index_of_name(name, field_names(schema)).is_none())
        {
            let found = convert_to_union(schema, |schema| self.record(schema, provided.clone()));
            return found.ok_or_else(|| "no record of the union takes the STRUCT".into());
        }
        let fields = schema.fields();
        let mut values = data::nulls(fields.len());
        // A zeroed `Vec` would come from `calloc`, which bypasses the allocator's cache for this thread.
        let mut is_provided: SmallVec<bool, 128> = std::iter::repeat_n(false, fields.len()).collect();
        for (near, (name, value, ty)) in provided.enumerate() {
            let Some(index) = index_of_name_near(near, name, field_names(schema)) else {
                self.member(schema, (name, value, ty), &mut values, &mut is_provided)?;
                continue;
            };
            self.put(&fields[index].schema, value, ty, &mut values[index])
                .map_err(|error| error.at(&fields[index].name))?;
            is_provided[index] = true;
        }
        if schema.has(mark::UNION) && values.iter().filter(|value| !value.is_null()).count() > 1 {
            return Err("a union takes one of its fields, and the row has several".into());
        }
        for (index, field) in fields
            .iter()
            .enumerate()
            .filter(|(index, _)| !is_provided[*index])
        {
            match &field.schema.default {
                Some(default) => values[index] = default.clone(),
                None if field.schema.optional => {}
                None => {
                    return Err(ValueError::from("the field has no column and no default").at(&field.name));
                }
            }
        }
        Ok(data::Value::Struct(values))
    }

    /// A column may name a member of a `oneof` directly.
    fn member(
        &self,
        schema: &Schema,
        provided: NamedValue,
        values: &mut [data::Value],
        is_provided: &mut [bool],
    ) -> Result<(), ValueError> {
        let (name, value, ty) = provided;
        let groups = schema
            .fields()
            .iter()
            .zip(values.iter_mut().zip(is_provided))
            .filter(|(group, _)| group.schema.has(mark::ONE_OF));
        for (group, (slot, is_provided)) in groups {
            let Some(index) = index_of_name(name, field_names(&group.schema)) else {
                continue;
            };
            if !std::mem::replace(is_provided, true) {
                *slot = zero_value(&group.schema);
            }
            if let data::Value::Struct(set) = slot {
                let member = &group.schema.fields()[index];
                return self
                    .put(&member.schema, value, ty, &mut set[index])
                    .map_err(|error| error.at(&member.name));
            }
        }
        Err(missing_field_error(name))
    }
}

/// Builds the struct that represents a union, using the first branch that accepts the value.
fn convert_to_union(
    union: &Schema,
    convert: impl Fn(&Schema) -> Result<data::Value, ValueError>,
) -> Option<data::Value> {
    let mut branches = union.fields().iter().enumerate();
    let (index, value) = branches.find_map(|(index, field)| Some((index, convert(&field.schema).ok()?)))?;
    let mut values = vec![data::Value::Null; union.fields().len()];
    values[index] = value;
    Some(data::Value::Struct(values))
}

fn convert_each<T, U>(
    items: impl Iterator<Item = T>,
    convert: impl Fn(T) -> Result<U, ValueError>,
) -> Result<Vec<U>, ValueError> {
    items
        .enumerate()
        .map(|(index, item)| convert(item).map_err(|error| error.at_index(index)))
        .collect()
}

fn zero_value(schema: &Schema) -> data::Value {
    match &schema.kind {
        Kind::Boolean => data::Value::Boolean(false),
        Kind::Float32 | Kind::Float64 => data::Value::Float(0.0),
        Kind::String => data::Value::text(""),
        Kind::Bytes => data::Value::Bytes(Bytes::new()),
        Kind::Struct(fields) => data::Value::Struct(vec![data::Value::Null; fields.len()]),
        _ => data::Value::Int(0),
    }
}

fn missing_field_error(name: &str) -> ValueError {
    format!("Schema from Schema Registry misses field with name: {name}").into()
}

fn type_mismatch(value: &Value, ty: &Type, kind: &str) -> ValueError {
    let name = if value.is_null() { "NULL" } else { ty.base_name() };
    format!("the schema has {kind} where the row has {name}").into()
}
