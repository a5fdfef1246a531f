//! Reads a value of a registered schema into columns, with ksqlDB's coercions. A column gets the field with its name, in
//! any letter case; without one it is NULL.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use klamm_formats::data::{self, Kind, Schema, logical};
use klamm_formats::json::undeclared::REST;
use klamm_formats::json::{JsonConverter, ONE_OF, raw, show};
use klamm_formats::mapping::{SchemaMapping, mark};
use klamm_formats::meter::{ChargeRefused, charge_items};
use klamm_formats::protobuf::{self, MessageShape};
use klamm_formats::{Codec, SchemaType, ValueError, decimal};
use klamm_protocol::CollectMap;

use super::column::{Column, error_message, index_of_name, index_of_name_near};
use super::json;
use crate::types::Type;
use crate::value::{Row, Value, decimal_from_double, double_text, round_half_up};

/// Decodes the body of a key or value to a row. A STRING column named [`REST`] gets what a JSON Schema does not declare.
///
/// # Errors
/// Names a value that cannot be decoded, or whose type differs from its column's.
pub(crate) fn read(
    codec: &Codec,
    body: &Bytes,
    columns: &[Column],
    is_unwrapped: bool,
) -> Result<Row, String> {
    let mut row = read_declared(codec, body, columns, is_unwrapped)?;
    if codec.language() == SchemaType::Json
        && !is_unwrapped
        && let Some(at) = (columns.iter())
            .position(|column| column.name.eq_ignore_ascii_case(REST) && column.ty == Type::String)
        && row[at].is_null()
        && let Some(rest) = codec.undeclared(body)
    {
        charge_items::<u8>(rest.len())?;
        row[at] = Value::text(rest);
    }
    Ok(row)
}

fn read_declared(codec: &Codec, body: &Bytes, columns: &[Column], is_unwrapped: bool) -> Result<Row, String> {
    // JSON carries its own member names, so columns may also read members that the schema does not describe.
    if is_plain_json(codec, columns) {
        return json::read_row(body, columns, is_unwrapped);
    }
    let (mapping, decoded) = match codec.messages() {
        // The columns determine whether a timestamp is one value or a STRUCT. Only the fields that columns name have to
        // be valid.
        Some(messages) => (
            messages.mapping(MessageShape::GroupedLiteral),
            messages.decode_named(MessageShape::GroupedLiteral, body),
        ),
        None => (codec.mapping(), codec.decode(body)),
    };
    let (schema, value) = decoded.map_err(error_message)?;
    let language = codec.language();
    ColumnDecoder { mapping, language }.row(schema, &value, columns, is_unwrapped)
}

/// Whether the schema's values can be read as plain JSON for these columns, without consulting the schema.
pub(super) fn is_plain_json(codec: &Codec, columns: &[Column]) -> bool {
    codec.is_plain_json() && !columns.iter().any(|column| has_choices(&column.name, &column.ty))
}

/// Reads the columns from the payload of a Connect `JsonConverter` envelope. Returns `None` if there is no envelope, or
/// if the columns declare the envelope themselves.
pub(crate) fn read_envelope(
    converter: &JsonConverter,
    bytes: &[u8],
    columns: &[Column],
    is_unwrapped: bool,
) -> Option<Result<Row, String>> {
    let members = bytes
        .strip_prefix("\u{feff}".as_bytes())
        .unwrap_or(bytes)
        .trim_ascii_start()
        .strip_prefix(b"{")?;
    let first = members.trim_ascii_start();
    first
        .strip_prefix(br#""schema""#)
        .or(first.strip_prefix(br#""payload""#))?;
    let is_envelope = |name: &str| {
        ["schema", "payload"]
            .iter()
            .any(|part| part.eq_ignore_ascii_case(name))
    };
    let is_declared = match columns {
        [
            Column {
                ty: Type::Struct(fields),
                ..
            },
        ] if is_unwrapped => fields.iter().any(|field| is_envelope(&field.name)),
        [
            Column {
                ty: Type::String | Type::Map(..),
                ..
            },
        ] if is_unwrapped => true,
        _ => columns.iter().any(|column| is_envelope(&column.name)),
    };
    if is_declared {
        return None;
    }
    let members =
        raw::members(klamm_formats::json::text_of(bytes).ok()?).filter(|members| members.len() == 2)?;
    let [schema, payload] = [
        raw::member_of(&members, "schema")?,
        raw::member_of(&members, "payload")?,
    ];
    if schema == "null" {
        return Some(json::read_row(payload.as_bytes(), columns, is_unwrapped));
    }
    let data = match converter.read(Some(bytes)) {
        Ok(data) => data,
        Err(error) => return raw::member_of(&raw::members(schema)?, "type").map(|_| Err(error)),
    };
    let schema = data.schema?;
    let mapping = SchemaMapping::plain(schema);
    Some(
        ColumnDecoder {
            mapping: &mapping,
            language: SchemaType::Json,
        }
        .row(mapping.root(), &data.value, columns, is_unwrapped),
    )
}

/// Whether a column or field stands for a choice of a JSON Schema, or has one inside.
fn has_choices(name: &str, ty: &Type) -> bool {
    name.get(..ONE_OF.len())
        .is_some_and(|name| name.eq_ignore_ascii_case(ONE_OF))
        || match ty {
            Type::Array(inner) | Type::Map(_, inner) => has_choices("", inner),
            Type::Struct(fields) => fields.iter().any(|field| has_choices(&field.name, &field.ty)),
            _ => false,
        }
}

struct ColumnDecoder<'a> {
    mapping: &'a SchemaMapping,
    language: SchemaType,
}

impl ColumnDecoder<'_> {
    /// Whether values are coerced as in JSON: a STRING column accepts any value, and a numeric column accepts a number
    /// in text.
    fn is_lenient(&self) -> bool {
        self.language != SchemaType::Avro
    }

    fn row(
        &self,
        schema: &Schema,
        value: &data::Value,
        columns: &[Column],
        is_unwrapped: bool,
    ) -> Result<Row, String> {
        if !is_unwrapped {
            let expected = columns.iter().map(|column| (column.name.as_str(), &column.ty));
            return self.fields(schema, value, expected).map_err(error_message);
        }
        let Column { name, ty } = &columns[0];
        // If such a key were converted to its JSON text, it would match no other key.
        if !self.is_lenient()
            && *ty == Type::String
            && !self.mapping.resolve(schema).has(mark::UNION)
            && matches!(value, data::Value::Struct(_))
        {
            return Err(format!(
                "a struct is no STRING: declare {name} as a STRUCT of its fields"
            ));
        }
        let value = self.value(schema, value, ty).map_err(|error| match (value, ty) {
            (_, Type::Struct(_)) => error_message(error),
            (data::Value::Struct(_), _) => {
                format!(
                    "{}: declare {name} as a STRUCT of its fields",
                    error_message(error)
                )
            }
            _ => error_message(error),
        });
        Ok(vec![value?])
    }

    fn fields<'w>(
        &self,
        schema: &Schema,
        value: &data::Value,
        expected: impl Iterator<Item = (&'w str, &'w Type)> + Clone,
    ) -> Result<Row, ValueError> {
        let schema = self.mapping.resolve(schema);
        charge_items::<Value>(expected.size_hint().0)?;
        let found = |name: &str, ty, found: Option<(&Schema, &data::Value)>| match found {
            Some((schema, value)) => self.value(schema, value, ty).map_err(|error| error.at(name)),
            None => Ok(Value::Null),
        };
        match (&schema.kind, value) {
            (_, data::Value::Null) => Ok(expected.map(|_| Value::Null).collect()),
            (Kind::Struct(_), data::Value::Struct(values)) => {
                // The columns may name the fields of the record in a union's branch, instead of the branches.
                if let Some((branch, value)) = active_branch(schema, values) {
                    let knows = |schema, name| {
                        index_of_name(name, field_names(self.mapping.resolve(schema))).is_some()
                    };
                    let mut expected_names = expected.clone().map(|(name, _)| name);
                    if !expected_names.clone().any(|name| knows(schema, name))
                        || expected_names.any(|name| knows(branch, name) && !knows(schema, name))
                    {
                        return self.fields(branch, value, expected);
                    }
                }
                let mut row = Row::with_capacity(expected.size_hint().0);
                for (index, (name, ty)) in expected.enumerate() {
                    let field = find_field(schema, values, name, index);
                    match field.and_then(|(schema, value)| convert_primitive(schema, value, ty)) {
                        Some(value) => row.push(value),
                        None => row.push(found(name, ty, field)?),
                    }
                }
                Ok(row)
            }
            (Kind::Map(_, of_values), data::Value::Map(entries)) => {
                let keys = entries.iter().map(|(key, _)| {
                    if let data::Value::String(key) = key {
                        &**key
                    } else {
                        ""
                    }
                });
                let entry =
                    |name| index_of_name(name, keys.clone()).map(|index| (&**of_values, &entries[index].1));
                expected.map(|(name, ty)| found(name, ty, entry(name))).collect()
            }
            _ => Err(format!("a record is wanted, and this is {}", value.kind()).into()),
        }
    }

    fn value(&self, schema: &Schema, value: &data::Value, ty: &Type) -> Result<Value, ValueError> {
        use data::Value as Data;
        let schema = self.mapping.resolve(schema);
        charge_column(value, ty)?;
        let misfit = || ValueError::from(format!("{} is no {}", value.kind(), ty.base_name()));
        Ok(match (value, &schema.kind, ty) {
            (Data::Null, ..) => Value::Null,
            (Data::String(text), _, _) if schema.has(mark::JSON) => json::read_value(text, ty)?,
            (Data::String(text), _, Type::String) => Value::text(text.as_str()),
            (Data::String(text), _, _) if ty.is_number() && self.is_lenient() => {
                json::read_value(&serde_json::Value::from(text.as_str()).to_string(), ty)?
            }
            (Data::Int(number), ..) => convert_integer(*number, schema, ty)?,
            (Data::BigNumber(digits), ..) => json::read_value(digits, ty)?,
            (Data::Boolean(value), _, Type::Boolean) => Value::Boolean(*value),
            (Data::Boolean(value), _, Type::String) => Value::text(value.to_string()),
            (Data::Float(number), kind, _) => {
                convert_float(*number, kind, ty, self.is_lenient()).ok_or_else(misfit)?
            }
            (Data::Bytes(bytes), _, Type::Bytes) => Value::Bytes(bytes[..].into()),
            (Data::Bytes(bytes), _, Type::String) if self.is_lenient() => Value::text(match schema.scale() {
                Some(scale) => decimal::checked_text(bytes, scale)?,
                None => STANDARD.encode(bytes),
            }),
            (Data::Bytes(bytes), _, Type::Double) if let Some(scale) = schema.scale() => Value::Double(
                decimal::checked_text(bytes, scale)?
                    .parse()
                    .map_err(|_| misfit())?,
            ),
            (Data::Bytes(bytes), ..) => convert_decimal(bytes, schema.scale().ok_or_else(misfit)?, ty)?,
            (Data::Struct(_) | Data::Map(_), _, Type::Struct(expected)) => {
                let expected = expected.iter().map(|field| (field.name.as_str(), &field.ty));
                Value::Struct(self.fields(schema, value, expected)?.into())
            }
            (Data::Struct(parts), ..)
                if self.language == SchemaType::Protobuf
                    && let Some(single) = protobuf::single_value(schema, parts) =>
            {
                let (schema, value) = single?;
                self.value(&schema, &value, ty)?
            }
            (Data::Struct(values), ..) if let Some((branch, value)) = active_branch(schema, values) => {
                self.value(branch, value, ty)?
            }
            (Data::Struct(parts), ..) if schema.is(logical::VARIABLE_DECIMAL) => match &parts[..] {
                [Data::Int(scale), Data::Bytes(bytes)] => {
                    convert_decimal(bytes, (*scale).try_into().map_err(|_| misfit())?, ty)?
                }
                _ => return Err(misfit()),
            },
            (Data::Array(values), Kind::Array(items), Type::Array(element)) => {
                let one = |(index, value)| {
                    self.value(items, value, element)
                        .map_err(|error| error.at_index(index))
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
            (Data::Struct(_) | Data::Array(_) | Data::Map(_), _, Type::String) => {
                let text = show(self.mapping, schema, value, 1 << 16)?;
                charge_items::<u8>(text.len())?;
                Value::text(text)
            }
            _ => return Err(misfit()),
        })
    }
}

/// Charges the copy of a value for a column, without the values within it.
fn charge_column(value: &data::Value, ty: &Type) -> Result<(), ChargeRefused> {
    let count = match value {
        data::Value::String(text) => return charge_items::<u8>(text.len()),
        data::Value::Bytes(bytes) => return charge_items::<u8>(bytes.len()),
        data::Value::Array(elements) => elements.len(),
        data::Value::Map(entries) => entries.len(),
        _ => return Ok(()),
    };
    match ty {
        Type::Map(..) => json::charge_map(count),
        _ => json::charge_array(count),
    }
}

/// The fast path of [`ColumnDecoder::value`] for the most common values, which avoids its large stack frame and result.
/// Returns `None` for all other values. Only the schema of a struct can be a reference, so this function resolves none.
fn convert_primitive(schema: &Schema, value: &data::Value, ty: &Type) -> Option<Value> {
    use data::Value as Data;
    match (value, ty) {
        (Data::Null, _) => Some(Value::Null),
        (Data::Int(..0), _) if schema.has(mark::UNSIGNED) => None,
        (Data::Int(number), Type::BigInt) => Some(Value::BigInt(*number)),
        (Data::Int(number), Type::Integer) => i32::try_from(*number).ok().map(Value::Integer),
        (Data::String(text), Type::String) if !schema.has(mark::JSON) => Some(Value::text(text.as_str())),
        _ => None,
    }
}

pub(super) fn field_names(schema: &Schema) -> impl Iterator<Item = &str> + Clone {
    schema.fields().iter().map(|field| field.name.as_str())
}

/// The field with a name, which is probably at the index `near`. A column may also name a member of a `oneof` directly.
fn find_field<'a>(
    schema: &'a Schema,
    values: &'a [data::Value],
    name: &str,
    near: usize,
) -> Option<(&'a Schema, &'a data::Value)> {
    if let Some(index) = index_of_name_near(near, name, field_names(schema)) {
        return Some((&schema.fields()[index].schema, values.get(index)?));
    }
    let groups = schema.fields().iter().zip(values);
    groups
        .take_while(|(group, _)| group.schema.has(mark::ONE_OF))
        .find_map(|(group, value)| match value {
            data::Value::Struct(values) => find_field(&group.schema, values, name, 0),
            _ => None,
        })
}

/// The branch that has the value, if the struct stands for a union.
fn active_branch<'a>(schema: &'a Schema, values: &'a [data::Value]) -> Option<(&'a Schema, &'a data::Value)> {
    let mut branches = schema
        .fields()
        .iter()
        .zip(values)
        .take_while(|_| schema.has(mark::UNION));
    branches
        .find(|(_, value)| !value.is_null())
        .map(|(field, value)| (&*field.schema, value))
}

fn map<T>(
    entries: &[T],
    entry: impl Fn(&T) -> Result<(Value, Value), ValueError>,
) -> Result<Value, ValueError> {
    let entries = entries
        .iter()
        .enumerate()
        .map(|(index, one)| entry(one).map_err(|error| error.at_index(index)));
    Ok(Value::Map(Arc::new(entries.try_collect_map()?)))
}

fn convert_integer(number: i64, schema: &Schema, ty: &Type) -> Result<Value, ValueError> {
    let wide = match number < 0 && schema.has(mark::UNSIGNED) {
        true => i128::from(number.cast_unsigned()),
        false => i128::from(number),
    };
    let too_large = |_| format!("{wide} is too large for {}", ty.base_name());
    let ms = || number.div_euclid(schema.units_per_ms());
    Ok(match ty {
        Type::Integer => Value::Integer(wide.try_into().map_err(too_large)?),
        Type::BigInt => Value::BigInt(wide.try_into().map_err(too_large)?),
        Type::Double => Value::Double(wide as f64),
        Type::Decimal(digits) => Value::decimal(round_half_up(&wide.into(), digits.scale)),
        Type::String => Value::text(wide.to_string()),
        Type::Date => Value::Date(wide.try_into().map_err(too_large)?),
        Type::Time => Value::Time(ms().try_into().map_err(too_large)?),
        Type::Timestamp => Value::Timestamp(ms()),
        _ => return Err(format!("a whole number is no {}", ty.base_name()).into()),
    })
}

fn convert_float(number: f64, kind: &Kind, ty: &Type, is_lenient: bool) -> Option<Value> {
    // A float has fewer digits than the double with its value.
    let short = || match kind {
        Kind::Float32 => (number as f32).to_string().parse().unwrap_or(number),
        _ => number,
    };
    Some(match ty {
        Type::Double => Value::Double(if is_lenient { short() } else { number }),
        Type::Integer | Type::BigInt
            if is_lenient && number.fract() == 0.0 && number.abs() < i64::MAX as f64 =>
        {
            convert_integer(number as i64, &Schema::new(Kind::Int64), ty).ok()?
        }
        Type::String => Value::text(double_text(short())),
        Type::Decimal(digits) => Value::decimal(round_half_up(&decimal_from_double(short())?, digits.scale)),
        _ => return None,
    })
}

fn convert_decimal(unscaled: &[u8], scale: i32, ty: &Type) -> Result<Value, ValueError> {
    match ty {
        Type::Decimal(digits) => Ok(Value::decimal(round_half_up(
            &decimal::number(unscaled, scale)?,
            digits.scale,
        ))),
        _ => Err(format!("a decimal is no {}", ty.base_name()).into()),
    }
}
