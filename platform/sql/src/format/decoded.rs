//! Reads a value of a registered schema into columns, with ksqlDB's coercions. A column gets the field with its name, in
//! any letter case; without one it is NULL.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use klamm_formats::data::{self, Kind, Schema, logical};
use klamm_formats::json::{ONE_OF, show};
use klamm_formats::mapping::{Mapping, mark};
use klamm_formats::protobuf::Shape;
use klamm_formats::{Codec, Fault, SchemaType, decimal};

use super::column::{Column, place_near, place_of, said};
use super::json;
use crate::types::Type;
use crate::value::{Row, Value, decimal_from_double, double_text, rounded};

/// The columns of the body of a key or value.
///
/// # Errors
/// Names a value that cannot be decoded, or has another type than its column.
pub fn read(codec: &Codec, body: &Bytes, columns: &[Column], alone: bool) -> Result<Row, String> {
    let mapped = || {
        let (schema, value) = codec.decode(body).map_err(said)?;
        let has_json = codec.language() != SchemaType::Avro;
        Reader {
            mapping: codec.mapping(),
            has_json,
        }
        .row(schema, &value, columns, alone)
    };
    match codec.language() {
        // JSON has its own names, so columns may also take members that the schema does not describe.
        SchemaType::Json if !columns.iter().any(|column| has_choices(&column.ty)) => {
            json::read_row(body, columns, alone).or_else(|fault| mapped().map_err(|_| fault))
        }
        // A STRUCT may be declared for a message that otherwise stands for one value.
        SchemaType::Protobuf => mapped().or_else(|fault| literal(codec, body, columns).ok_or(fault)),
        _ => mapped(),
    }
}

fn literal(codec: &Codec, mut body: &[u8], columns: &[Column]) -> Option<Row> {
    let messages = codec.messages()?;
    let kind = messages.kind(&mut body).ok()?;
    let (schema, value) = messages.decode(Shape::Literal, kind, body).ok()?;
    Reader {
        mapping: messages.mapping(Shape::Literal),
        has_json: true,
    }
    .row(schema, &value, columns, false)
    .ok()
}

/// Whether a type has a STRUCT for the choices of a JSON Schema.
fn has_choices(ty: &Type) -> bool {
    match ty {
        Type::Array(inner) | Type::Map(_, inner) => has_choices(inner),
        Type::Struct(fields) => fields.iter().any(|field| {
            field
                .name
                .get(..ONE_OF.len())
                .is_some_and(|name| name.eq_ignore_ascii_case(ONE_OF))
                || has_choices(&field.ty)
        }),
        _ => false,
    }
}

struct Reader<'a> {
    mapping: &'a Mapping,
    /// Whether a STRING takes a struct, an array or a map as its JSON.
    has_json: bool,
}

impl Reader<'_> {
    fn row(
        &self,
        schema: &Schema,
        value: &data::Value,
        columns: &[Column],
        alone: bool,
    ) -> Result<Row, String> {
        if !alone {
            let wanted = columns.iter().map(|column| (column.name.as_str(), &column.ty));
            return self.fields(schema, value, wanted).map_err(said);
        }
        let Column { name, ty } = &columns[0];
        let value = self.value(schema, value, ty).map_err(|fault| match (value, ty) {
            (_, Type::Struct(_)) => said(fault),
            (data::Value::Struct(_), _) => {
                format!("{}: declare {name} as a STRUCT of its fields", said(fault))
            }
            _ => said(fault),
        });
        Ok(vec![value?])
    }

    fn fields<'w>(
        &self,
        schema: &Schema,
        value: &data::Value,
        wanted: impl Iterator<Item = (&'w str, &'w Type)> + Clone,
    ) -> Result<Row, Fault> {
        let schema = self.mapping.resolve(schema);
        let found = |name: &str, ty, found: Option<(&Schema, &data::Value)>| match found {
            Some((schema, value)) => self.value(schema, value, ty).map_err(|fault| fault.at(name)),
            None => Ok(Value::Null),
        };
        match (&schema.kind, value) {
            (_, data::Value::Null) => Ok(wanted.map(|_| Value::Null).collect()),
            (Kind::Struct(_), data::Value::Struct(values)) => {
                // The columns may be those of the record in a union's branch, and not the branches.
                if let Some((branch, value)) = branch(schema, values) {
                    let knows = |schema, name| place_of(name, names(self.mapping.resolve(schema))).is_some();
                    let mut wanted_names = wanted.clone().map(|(name, _)| name);
                    if !wanted_names.clone().any(|name| knows(schema, name))
                        || wanted_names.any(|name| knows(branch, name) && !knows(schema, name))
                    {
                        return self.fields(branch, value, wanted);
                    }
                }
                let one = |(at, (name, ty))| found(name, ty, field(schema, values, name, at));
                wanted.enumerate().map(one).collect()
            }
            (Kind::Map(_, of_values), data::Value::Map(entries)) => {
                let keys = entries.iter().map(|(key, _)| {
                    if let data::Value::String(key) = key {
                        &**key
                    } else {
                        ""
                    }
                });
                let entry = |name| place_of(name, keys.clone()).map(|at| (&**of_values, &entries[at].1));
                wanted.map(|(name, ty)| found(name, ty, entry(name))).collect()
            }
            _ => Err(format!("a record is wanted, and this is {}", value.kind()).into()),
        }
    }

    fn value(&self, schema: &Schema, value: &data::Value, ty: &Type) -> Result<Value, Fault> {
        use data::Value as Data;
        let schema = self.mapping.resolve(schema);
        let misfit = || Fault::from(format!("{} is no {}", value.kind(), ty.base_name()));
        Ok(match (value, &schema.kind, ty) {
            (Data::Null, ..) => Value::Null,
            (Data::String(text), _, _) if schema.has(mark::JSON) => json::read_value(text, ty)?,
            (Data::String(text), _, Type::String) => Value::text(text.as_str()),
            (Data::String(text), _, _) if ty.is_number() && self.has_json => {
                json::read_value(&serde_json::Value::from(text.as_str()).to_string(), ty)?
            }
            (Data::Int(number), ..) => whole(*number, schema, ty)?,
            (Data::Boolean(value), _, Type::Boolean) => Value::Boolean(*value),
            (Data::Boolean(value), _, Type::String) => Value::text(value.to_string()),
            (Data::Float(number), kind, _) => real(*number, kind, ty).ok_or_else(misfit)?,
            (Data::Bytes(bytes), _, Type::Bytes) => Value::Bytes(bytes[..].into()),
            (Data::Bytes(bytes), ..) => exact(bytes, schema.scale().ok_or_else(misfit)?, ty)?,
            (Data::Struct(_) | Data::Map(_), _, Type::Struct(wanted)) => {
                let wanted = wanted.iter().map(|field| (field.name.as_str(), &field.ty));
                Value::Struct(self.fields(schema, value, wanted)?.into())
            }
            (Data::Struct(values), ..) if let Some((branch, value)) = branch(schema, values) => {
                self.value(branch, value, ty)?
            }
            (Data::Struct(parts), ..) if schema.is(logical::VARIABLE_DECIMAL) => match &parts[..] {
                [Data::Int(scale), Data::Bytes(bytes)] => {
                    exact(bytes, (*scale).try_into().map_err(|_| misfit())?, ty)?
                }
                _ => return Err(misfit()),
            },
            (Data::Array(values), Kind::Array(items), Type::Array(element)) => {
                let one = |(at, value)| {
                    self.value(items, value, element)
                        .map_err(|fault| fault.at_index(at))
                };
                Value::Array(values.iter().enumerate().map(one).collect::<Result<_, _>>()?)
            }
            (Data::Map(entries), Kind::Map(of_keys, of_values), Type::Map(keys, values)) => {
                map(entries, |(key, value)| {
                    Ok((
                        self.value(of_keys, key, keys)?,
                        self.value(of_values, value, values)?,
                    ))
                })?
            }
            // A map may be stored as an array of entries, and a column may declare either.
            (Data::Array(entries), Kind::Array(items), Type::Map(keys, values)) => map(entries, |entry| {
                let mut parts = self
                    .fields(items, entry, [("KEY", &**keys), ("VALUE", &**values)].into_iter())?
                    .into_iter();
                Ok((parts.next().unwrap_or_default(), parts.next().unwrap_or_default()))
            })?,
            (Data::Map(entries), Kind::Map(keys, values), Type::Array(_)) => {
                let entry = Schema::of_fields([
                    ("key".to_owned(), Arc::clone(keys)),
                    ("value".to_owned(), Arc::clone(values)),
                ]);
                let entries = entries
                    .iter()
                    .map(|(key, value)| Data::Struct(vec![key.clone(), value.clone()]));
                self.value(
                    &Schema::new(Kind::Array(entry.into())),
                    &Data::Array(entries.collect()),
                    ty,
                )?
            }
            (Data::Struct(_) | Data::Array(_) | Data::Map(_), _, Type::String) if self.has_json => {
                Value::text(show(self.mapping, schema, value, 1 << 16)?)
            }
            _ => return Err(misfit()),
        })
    }
}

pub(super) fn names(schema: &Schema) -> impl Iterator<Item = &str> + Clone {
    schema.fields().iter().map(|field| field.name.as_str())
}

/// The field with a name, which is probably at the index `near`. A column may also name a member of a `oneof` directly.
fn field<'a>(
    schema: &'a Schema,
    values: &'a [data::Value],
    name: &str,
    near: usize,
) -> Option<(&'a Schema, &'a data::Value)> {
    if let Some(at) = place_near(near, name, names(schema)) {
        return Some((&schema.fields()[at].schema, values.get(at)?));
    }
    let groups = schema.fields().iter().zip(values);
    groups
        .take_while(|(group, _)| group.schema.has(mark::ONE_OF))
        .find_map(|(group, value)| match value {
            data::Value::Struct(values) => field(&group.schema, values, name, 0),
            _ => None,
        })
}

/// The branch that has the value, if the struct stands for a union.
fn branch<'a>(schema: &'a Schema, values: &'a [data::Value]) -> Option<(&'a Schema, &'a data::Value)> {
    let mut branches = schema
        .fields()
        .iter()
        .zip(values)
        .take_while(|_| schema.has(mark::UNION));
    branches
        .find(|(_, value)| !value.is_null())
        .map(|(field, value)| (&*field.schema, value))
}

fn map<T>(entries: &[T], entry: impl Fn(&T) -> Result<(Value, Value), Fault>) -> Result<Value, Fault> {
    let entries = entries
        .iter()
        .enumerate()
        .map(|(at, one)| entry(one).map_err(|fault| fault.at_index(at)));
    Ok(Value::Map(Arc::new(
        entries.collect::<Result<BTreeMap<_, _>, _>>()?,
    )))
}

/// How many of a time's units make one of SQL's milliseconds.
pub(super) fn units_per_ms(schema: &Schema) -> i64 {
    let units = schema
        .parameter(mark::UNITS_PER_MS)
        .and_then(|units| units.parse().ok());
    match schema.name.as_deref() {
        Some("io.debezium.time.MicroTime" | "io.debezium.time.MicroTimestamp") => 1_000,
        Some("io.debezium.time.NanoTime" | "io.debezium.time.NanoTimestamp") => 1_000_000,
        _ => units.unwrap_or(1).max(1),
    }
}

fn whole(number: i64, schema: &Schema, ty: &Type) -> Result<Value, Fault> {
    let wide = match number < 0 && schema.has(mark::UNSIGNED) {
        true => i128::from(number.cast_unsigned()),
        false => i128::from(number),
    };
    let too_large = |_| format!("{wide} is too large for {}", ty.base_name());
    let ms = || number.div_euclid(units_per_ms(schema));
    Ok(match ty {
        Type::Integer => Value::Integer(wide.try_into().map_err(too_large)?),
        Type::BigInt => Value::BigInt(wide.try_into().map_err(too_large)?),
        Type::Double => Value::Double(wide as f64),
        Type::Decimal(digits) => Value::decimal(rounded(&wide.into(), digits.scale)),
        Type::String => Value::text(wide.to_string()),
        Type::Date => Value::Date(wide.try_into().map_err(too_large)?),
        Type::Time => Value::Time(ms().try_into().map_err(too_large)?),
        Type::Timestamp => Value::Timestamp(ms()),
        _ => return Err(format!("a whole number is no {}", ty.base_name()).into()),
    })
}

fn real(number: f64, kind: &Kind, ty: &Type) -> Option<Value> {
    // A float has fewer digits than the double with its value.
    let short = || match kind {
        Kind::Float32 => (number as f32).to_string().parse().unwrap_or(number),
        _ => number,
    };
    Some(match ty {
        Type::Double => Value::Double(number),
        Type::String => Value::text(double_text(short())),
        Type::Decimal(digits) => Value::decimal(rounded(&decimal_from_double(short())?, digits.scale)),
        _ => return None,
    })
}

fn exact(unscaled: &[u8], scale: i32, ty: &Type) -> Result<Value, Fault> {
    match ty {
        Type::Decimal(digits) => Ok(Value::decimal(rounded(
            &decimal::number(unscaled, scale)?,
            digits.scale,
        ))),
        _ => Err(format!("a decimal is no {}", ty.base_name()).into()),
    }
}
