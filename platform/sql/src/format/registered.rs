//! Writes rows with a schema that another application has registered. Fields are matched by name, in any letter case.
//! A value for which the schema has no place is an error, never left out.

use bytes::Bytes;
use klamm_registry::avro::datum::{self, Datum};
use klamm_registry::avro::{Kind, NodeId, Primitive, Schema};
use klamm_registry::{Decoder, Json};
use prost_reflect::prost::Message;
use prost_reflect::{DynamicMessage, Kind as ProtoKind, MapKey, MessageDescriptor, Value as Proto};

use super::column::{Column, place_of, type_of, within};
use super::json::{self, Times};
use super::{avro, json_schema, protobuf};
use crate::expression::Fault;
use crate::types::{Field, Type};
use crate::value::{Value, rounded};

/// The type of a schema's values, with its names; `None` if SQL has none for it.
pub fn root_type(schema: &Decoder) -> Option<Type> {
    match schema {
        Decoder::Avro(schema) => avro::root_type(schema),
        Decoder::Json(schema) => json_schema::root_type(schema),
        Decoder::Protobuf(messages) => json_schema::root_type(&messages.json_schema()?),
    }
}

/// Whether a schema of this type has a place for every value of another type.
pub fn takes(schema: &Type, ty: &Type) -> bool {
    match (schema, ty) {
        (Type::Struct(known), Type::Struct(fields)) => {
            let places = places(fields, known.iter().map(|field| field.name.as_str()));
            places.is_ok_and(|places| {
                fields
                    .iter()
                    .zip(places)
                    .all(|(field, at)| takes(&known[at].ty, &field.ty))
            })
        }
        (Type::Array(known), Type::Array(ty)) | (Type::Map(_, known), Type::Map(_, ty)) => takes(known, ty),
        _ => schema == ty || (schema, ty) == (&Type::BigInt, &Type::Integer),
    }
}

/// The bytes that follow the schema's id.
///
/// # Errors
/// Names a value that does not fit the schema.
pub fn write(schema: &Decoder, row: &[Value], columns: &[Column], alone: bool) -> Result<Vec<u8>, Fault> {
    let ty = type_of(columns, alone);
    let value = if alone {
        row[0].clone()
    } else {
        Value::Struct(row.into())
    };
    match schema {
        Decoder::Avro(schema) => datum::write(schema, &to_avro(schema, schema.root(), &value, &ty)?),
        Decoder::Json(schema) => {
            let mut out = Vec::new();
            to_json(&mut out, schema, schema, &value, &ty)?;
            Ok(out)
        }
        Decoder::Protobuf(messages) => {
            let first = messages.first().ok_or("the schema has no message")?;
            // 0 names the first message of the file.
            Ok([vec![0], to_message(first, &value, &ty)?.encode_to_vec()].concat())
        }
    }
}

fn no_place(value: &Value, ty: &Type, kind: &str) -> Fault {
    let name = if value.is_null() { "NULL" } else { ty.base_name() };
    format!("the schema has {kind} where the row has {name}")
}

/// For each field of a row, the index of the schema's field with its name.
fn places<'a>(fields: &[Field], names: impl Iterator<Item = &'a str> + Clone) -> Result<Vec<usize>, Fault> {
    let missing = |field: &Field| {
        format!(
            "Schema from Schema Registry misses field with name: {}",
            field.name
        )
    };
    let place = |field: &Field| place_of(&field.name, names.clone()).ok_or_else(|| missing(field));
    fields.iter().map(place).collect()
}

fn to_avro(schema: &Schema, id: NodeId, value: &Value, ty: &Type) -> Result<Datum, Fault> {
    let node = schema.node(id);
    let wrong = || no_place(value, ty, node.kind.name());
    Ok(match (&node.kind, value, ty) {
        (Kind::Union(branches), ..) => to_branch(schema, branches, value, ty)?,
        (Kind::Primitive(Primitive::Null), Value::Null, _) => Datum::Null,
        (Kind::Primitive(Primitive::Boolean), Value::Boolean(value), _) => Datum::Boolean(*value),
        (_, Value::Time(_) | Value::Timestamp(_), _) if avro::units_per_ms(node) > 1 => {
            return Err(no_place(value, ty, "another unit of time"));
        }
        (Kind::Primitive(Primitive::Long), Value::Date(_), _) => return Err(wrong()),
        (Kind::Primitive(Primitive::Int | Primitive::Long), ..) => {
            Datum::Whole(value.as_i64().ok_or_else(wrong)?)
        }
        (Kind::Primitive(Primitive::Float | Primitive::Double), Value::Double(number), _) => {
            Datum::Real(*number)
        }
        (Kind::Primitive(Primitive::String), Value::Text(text), _) => Datum::Text((&**text).into()),
        (Kind::Enum { symbols, .. }, Value::Text(text), _) => {
            let place = (0..).zip(symbols).find(|(_, symbol)| **symbol == **text);
            Datum::Whole(place.ok_or_else(|| format!("the enum has no symbol {text}"))?.0)
        }
        (Kind::Primitive(Primitive::Bytes) | Kind::Fixed(_), Value::Bytes(bytes), _) => {
            Datum::Bytes(Bytes::copy_from_slice(bytes))
        }
        (Kind::Primitive(Primitive::Bytes) | Kind::Fixed(_), Value::Decimal(number), _) => {
            let scaled = rounded(number, avro::scale_of(node).ok_or_else(wrong)?);
            if scaled != **number {
                return Err(format!("the schema has too few decimal places for {number}"));
            }
            let mut bytes = scaled.into_bigint_and_exponent().0.to_signed_bytes_le();
            if let Kind::Fixed(size) = node.kind {
                let sign = if bytes.last().is_some_and(|byte| *byte >= 0x80) {
                    0xff
                } else {
                    0
                };
                // No record is longer.
                let size = usize::try_from(size).unwrap_or(0).min(1 << 20);
                bytes.resize(bytes.len().max(size), sign);
            }
            Datum::Bytes(bytes.into_iter().rev().collect())
        }
        (Kind::Array(items), Value::Array(values), Type::Array(element)) => {
            let values = values.iter().map(|value| to_avro(schema, *items, value, element));
            Datum::Array(values.collect::<Result<_, _>>()?)
        }
        (Kind::Array(items), Value::Map(entries), Type::Map(keys, values)) => {
            let ty = Type::structure([
                ("key".to_owned(), (**keys).clone()),
                ("value".to_owned(), (**values).clone()),
            ]);
            let entry = |(key, value): (&Value, &Value)| {
                to_avro(
                    schema,
                    *items,
                    &Value::Struct([key.clone(), value.clone()].into()),
                    &ty,
                )
            };
            Datum::Array(entries.iter().map(entry).collect::<Result<_, _>>()?)
        }
        (Kind::Map(items), Value::Map(entries), Type::Map(_, values)) => {
            let entry = |(key, value): (&Value, &Value)| {
                Ok((
                    key.as_text().ok_or_else(wrong)?.into(),
                    to_avro(schema, *items, value, values)?,
                ))
            };
            Datum::Map(entries.iter().map(entry).collect::<Result<_, Fault>>()?)
        }
        (Kind::Record { fields, .. }, Value::Struct(values), Type::Struct(given)) => {
            let places = places(given, fields.iter().map(|field| field.name.as_str()))?;
            let one = |(at, field): (usize, &klamm_registry::avro::Field)| {
                let own = places.iter().position(|place| *place == at);
                let datum = match own {
                    Some(own) => to_avro(schema, field.schema, &values[own], &given[own].ty),
                    None => default_of(schema, field.schema, field.default.as_ref())
                        .ok_or_else(|| "the field has no column and no default".to_owned()),
                };
                datum.map_err(|fault| within(format_args!(".{}", field.name), &fault))
            };
            Datum::Record(fields.iter().enumerate().map(one).collect::<Result<_, _>>()?)
        }
        _ => return Err(wrong()),
    })
}

/// The value of a field that no column names: its default, or else null if it may be.
fn default_of(schema: &Schema, id: NodeId, default: Option<&Json>) -> Option<Datum> {
    let default = default.unwrap_or(&Json::Null);
    Some(match (&schema.node(id).kind, default) {
        (Kind::Union(branches), _) => branches.iter().enumerate().find_map(|(place, id)| {
            Some(Datum::Union(
                place,
                Box::new(default_of(schema, *id, Some(default))?),
            ))
        })?,
        (Kind::Primitive(Primitive::Null), Json::Null) => Datum::Null,
        (Kind::Primitive(Primitive::Boolean), Json::Bool(value)) => Datum::Boolean(*value),
        (Kind::Primitive(Primitive::Int | Primitive::Long), Json::Number(number)) => {
            Datum::Whole(number.as_i64()?)
        }
        (Kind::Primitive(Primitive::Float | Primitive::Double), Json::Number(number)) => {
            Datum::Real(number.as_f64()?)
        }
        (Kind::Primitive(Primitive::String), Json::String(text)) => Datum::Text(text.as_str().into()),
        // Each character stands for one byte.
        (Kind::Primitive(Primitive::Bytes) | Kind::Fixed(_), Json::String(text)) => {
            let bytes: Option<Vec<u8>> = text.chars().map(|c| u8::try_from(c).ok()).collect();
            Datum::Bytes(bytes?.into())
        }
        (Kind::Enum { symbols, .. }, Json::String(text)) => {
            Datum::Whole(i64::try_from(symbols.iter().position(|symbol| symbol == text)?).ok()?)
        }
        (Kind::Array(items), Json::Array(values)) => {
            let values = values.iter().map(|value| default_of(schema, *items, Some(value)));
            Datum::Array(values.collect::<Option<Vec<_>>>()?)
        }
        (Kind::Map(items), Json::Object(members)) => {
            let mut entries = Vec::new();
            for (key, value) in members {
                entries.push((key.as_str().into(), default_of(schema, *items, Some(value))?));
            }
            Datum::Map(entries)
        }
        (Kind::Record { fields, .. }, Json::Object(_)) => {
            let values = fields.iter().map(|field| {
                // The default of a record within a record could contain itself.
                let own = field
                    .default
                    .as_ref()
                    .filter(|own| !matches!(own, Json::Object(_) | Json::Array(_)));
                default_of(schema, field.schema, default.get(&field.name).or(own))
            });
            Datum::Record(values.collect::<Option<Vec<_>>>()?)
        }
        _ => return None,
    })
}

/// A field of a schema that needs a value, and that none of these columns names.
pub fn unfilled<'a>(schema: &'a Decoder, columns: &[Column]) -> Option<&'a str> {
    let is_unnamed = |name: &str| place_of(name, columns.iter().map(|column| column.name.as_str())).is_none();
    match schema {
        Decoder::Avro(schema) => {
            let Kind::Record { fields, .. } = &schema.node(schema.root()).kind else {
                return None;
            };
            let needed = fields
                .iter()
                .filter(|field| default_of(schema, field.schema, field.default.as_ref()).is_none());
            needed
                .map(|field| field.name.as_str())
                .find(|name| is_unnamed(name))
        }
        Decoder::Json(schema) => {
            let required = json_schema::resolved(schema, schema)
                .get("required")?
                .elements()?;
            required
                .iter()
                .filter_map(Json::text)
                .find(|name| is_unnamed(name))
        }
        Decoder::Protobuf(_) => None,
    }
}

/// Chooses the branch of a union: the one that a STRUCT names, or else the first that takes the value.
fn to_branch(schema: &Schema, branches: &[NodeId], value: &Value, ty: &Type) -> Result<Datum, Fault> {
    let names = branches.iter().map(|id| avro::branch_name(schema, *id));
    let into = |place: usize, value, ty| {
        Ok(Datum::Union(
            place,
            Box::new(to_avro(schema, branches[place], value, ty)?),
        ))
    };
    if let (Value::Struct(values), Type::Struct(fields)) = (value, ty)
        && avro::present(schema, branches).count() > 1
        && let Ok(places) = places(fields, names)
    {
        let mut set = (0..values.len()).filter(|at| !values[*at].is_null());
        return match (set.next(), set.next()) {
            (Some(at), None) => into(places[at], &values[at], &fields[at].ty),
            (None, _) => to_branch(schema, branches, &Value::Null, ty),
            _ => Err("a union takes one of its fields, and the row has several".to_owned()),
        };
    }
    let is_null = |place: &usize| {
        matches!(
            schema.node(branches[*place]).kind,
            Kind::Primitive(Primitive::Null)
        )
    };
    let mut found = Err(no_place(value, ty, "a union of other types"));
    for place in (0..branches.len()).filter(|place| is_null(place) == value.is_null()) {
        found = found.or_else(|_| into(place, value, ty));
    }
    found
}

/// Whether a schema of JSON has this type, or does not say.
fn allows(schema: &Json, wanted: &str) -> bool {
    let kinds = schema
        .get("type")
        .map(|kind| kind.elements().unwrap_or(std::slice::from_ref(kind)));
    let is_it =
        |kind: &Json| kind.text() == Some(wanted) || (kind.text(), wanted) == (Some("number"), "integer");
    kinds.is_none_or(|kinds| kinds.iter().any(is_it))
}

fn allows_null(root: &Json, schema: &Json) -> bool {
    let choices = schema
        .get("oneOf")
        .or(schema.get("anyOf"))
        .and_then(Json::elements);
    let mut choices = choices.unwrap_or(std::slice::from_ref(schema)).iter();
    choices.any(|choice| allows(json_schema::resolved(root, choice), "null"))
}

fn to_json(out: &mut Vec<u8>, root: &Json, schema: &Json, value: &Value, ty: &Type) -> Result<(), Fault> {
    let own = json_schema::resolved(root, schema);
    let fits = match ty {
        _ if value.is_null() => allows_null(root, schema),
        Type::Boolean => allows(own, "boolean"),
        Type::Double | Type::Decimal(_) => allows(own, "number"),
        Type::String | Type::Bytes => allows(own, "string"),
        Type::Array(_) => allows(own, "array"),
        Type::Map(..) | Type::Struct(_) => allows(own, "object"),
        Type::Integer | Type::BigInt | Type::Date | Type::Time | Type::Timestamp => allows(own, "integer"),
    };
    if !fits {
        return Err(no_place(value, ty, "another type"));
    }
    let mut members = Vec::new();
    match (value, ty, own.get("items"), own.get("additionalProperties")) {
        (Value::Array(values), Type::Array(element), Some(items), _) => {
            out.push(b'[');
            for (at, value) in values.iter().enumerate() {
                out.extend((at > 0).then_some(b','));
                to_json(out, root, items, value, element)?;
            }
            out.push(b']');
            return Ok(());
        }
        (Value::Map(entries), Type::Map(_, ty), _, Some(inner)) => {
            members.extend(
                entries
                    .iter()
                    .map(|(key, value)| (key.as_text().unwrap_or_default(), inner, value, &**ty)),
            );
        }
        (Value::Struct(values), Type::Struct(fields), ..) => {
            let properties = own.get("properties").and_then(Json::members).unwrap_or_default();
            let places = places(fields, properties.iter().map(|(name, _)| name.as_str()))?;
            for ((value, field), place) in values.iter().zip(&**fields).zip(places) {
                let (name, inner) = &properties[place];
                if !value.is_null() || allows_null(root, inner) {
                    members.push((name.as_str(), inner, value, &field.ty));
                }
            }
            let required = own.get("required").and_then(Json::elements).unwrap_or_default();
            let is_missing = |wanted: &&str| members.iter().all(|(name, ..)| name != wanted);
            if let Some(name) = required.iter().filter_map(Json::text).find(is_missing) {
                return Err(format!("the schema requires a value for {name}"));
            }
        }
        _ => {
            json::write(out, value, ty, Times::Numbers);
            return Ok(());
        }
    }
    out.push(b'{');
    for (at, (name, inner, value, ty)) in members.into_iter().enumerate() {
        out.extend((at > 0).then_some(b','));
        crate::json::write_string(out, name);
        out.push(b':');
        to_json(out, root, inner, value, ty).map_err(|fault| within(format_args!(".{name}"), &fault))?;
    }
    out.push(b'}');
    Ok(())
}

fn to_message(kind: MessageDescriptor, value: &Value, ty: &Type) -> Result<DynamicMessage, Fault> {
    let (Value::Struct(values), Type::Struct(given)) = (value, ty) else {
        return match (kind.full_name(), ty) {
            ("google.protobuf.Timestamp", Type::Timestamp)
            | ("google.type.Date", Type::Date)
            | ("google.type.TimeOfDay", Type::Time)
            | ("confluent.type.Decimal", Type::Decimal(_)) => {
                let field = protobuf::write_row(std::slice::from_ref(value), &[Column::new("", ty.clone())]);
                let mut message = DynamicMessage::new(kind);
                // The message follows the byte with the number of its field.
                message
                    .merge_length_delimited(&field[1..])
                    .map_err(|error| error.to_string())?;
                Ok(message)
            }
            (name, _) if name.starts_with("google.protobuf.") && name.ends_with("Value") => {
                let wrapper = Type::structure([("value".to_owned(), ty.clone())]);
                to_message(kind, &Value::Struct([value.clone()].into()), &wrapper)
            }
            _ => Err(no_place(value, ty, "a message")),
        };
    };
    let fields: Vec<_> = kind.fields().collect();
    let places = places(given, fields.iter().map(|field| field.name()))?;
    let mut message = DynamicMessage::new(kind);
    for ((value, given), place) in values.iter().zip(&**given).zip(places) {
        let (field, kind) = (&fields[place], fields[place].kind());
        let made = match (value, &given.ty, kind.as_message().filter(|_| field.is_map())) {
            (Value::Null, ..) => continue,
            (Value::Array(values), Type::Array(element), _) => {
                let values = values.iter().map(|value| to_proto(&kind, value, element));
                values.collect::<Result<_, _>>().map(Proto::List)
            }
            (Value::Map(entries), Type::Map(_, ty), Some(entry)) => {
                let kind = entry.map_entry_value_field().kind();
                let key = |key: &Value| MapKey::String(key.as_text().unwrap_or_default().to_owned());
                let entries = entries
                    .iter()
                    .map(|(name, value)| Ok((key(name), to_proto(&kind, value, ty)?)));
                entries.collect::<Result<_, _>>().map(Proto::Map)
            }
            (value, ty, _) => to_proto(&kind, value, ty),
        };
        let set = made.and_then(|made| {
            let set = message.try_set_field(field, made);
            set.map_err(|_| no_place(value, &given.ty, "another type"))
        });
        set.map_err(|fault| within(format_args!(".{}", field.name()), &fault))?;
    }
    Ok(message)
}

fn to_proto(kind: &ProtoKind, value: &Value, ty: &Type) -> Result<Proto, Fault> {
    use ProtoKind as K;
    let whole = value.as_i64();
    let made = match (kind, value) {
        // An element cannot be NULL: it gets the default of its type.
        (_, Value::Null) => Some(Proto::default_value(kind)),
        (K::Message(kind), _) => Some(Proto::Message(to_message(kind.clone(), value, ty)?)),
        (K::Bool, Value::Boolean(value)) => Some(Proto::Bool(*value)),
        (K::Double, Value::Double(number)) => Some(Proto::F64(*number)),
        (K::Float, Value::Double(number)) => Some(Proto::F32(*number as f32)),
        (K::String, Value::Text(text)) => Some(Proto::String(text.to_string())),
        (K::Bytes, Value::Bytes(bytes)) => Some(Proto::Bytes(Bytes::copy_from_slice(bytes))),
        (K::Enum(symbols), Value::Text(text)) => symbols
            .get_value_by_name(text)
            .map(|symbol| Proto::EnumNumber(symbol.number())),
        (K::Int32 | K::Sint32 | K::Sfixed32, _) => {
            whole.and_then(|whole| whole.try_into().ok()).map(Proto::I32)
        }
        (K::Int64 | K::Sint64 | K::Sfixed64, _) => whole.map(Proto::I64),
        (K::Uint32 | K::Fixed32, _) => whole.and_then(|whole| whole.try_into().ok()).map(Proto::U32),
        (K::Uint64 | K::Fixed64, _) => whole.and_then(|whole| whole.try_into().ok()).map(Proto::U64),
        _ => None,
    };
    made.ok_or_else(|| no_place(value, ty, &format!("{kind:?}")))
}

#[cfg(test)]
mod tests {
    use klamm_registry::Messages;

    use super::*;
    use crate::format::{Side, columns_of};

    fn in_avro(text: &str) -> Decoder {
        Decoder::Avro(klamm_registry::avro::parse(text, &[], true).unwrap())
    }

    /// Writes a row, given in JSON, with the columns that the schema has in SQL. It must read back.
    fn written(schema: &Decoder, row: &str) -> Result<Vec<u8>, Fault> {
        let columns = columns_of(&root_type(schema).unwrap().in_upper_case(), Side::Value, false);
        let row = json::read_row(row.as_bytes(), &columns, false).unwrap();
        let bytes = write(schema, &row, &columns, false)?;
        let read = match schema {
            Decoder::Avro(schema) => avro::row(
                schema,
                datum::read(schema, bytes.clone().into())?,
                &columns,
                false,
            ),
            Decoder::Json(_) => json::read_row(&bytes, &columns, false),
            Decoder::Protobuf(messages) => protobuf::read_row(&messages.json(&bytes)?, &columns),
        };
        assert_eq!(read, Ok(row));
        Ok(bytes)
    }

    #[test]
    fn avro_has_the_bytes_that_the_owner_of_the_schema_writes() {
        let schema = in_avro(
            r#"{"type":"record","name":"shop.Item","fields":[{"name":"id","type":"int"},
            {"name":"size","type":{"type":"enum","name":"Size","symbols":["S","L"]}},
            {"name":"note","type":["string","null"]},{"name":"v","type":["null","string","long"]},
            {"name":"price","type":{"type":"fixed","name":"P","size":3,"logicalType":"decimal","precision":5,"scale":2}},
            {"name":"tags","type":{"type":"map","values":"int"}}]}"#,
        );
        let row = r#"{"id":1,"size":"L","v":{"long":3},"price":-0.02,"tags":{"a":1}}"#;
        assert_eq!(
            written(&schema, row).unwrap(),
            [2, 2, 2, 4, 6, 0xff, 0xff, 0xfe, 2, 2, b'a', 2, 0]
        );
        let refused = |from, to| written(&schema, &row.replace(from, to)).unwrap_err();
        assert_eq!(
            refused(":1,", ":null,"),
            "the schema has int where the row has NULL, path: $.id"
        );
        assert!(refused("\"L\"", "\"XL\"").contains("no symbol XL"));
        assert!(refused("3}", "3,\"string\":\"a\"}").contains("several"));
    }

    #[test]
    fn a_column_needs_a_field_and_a_field_without_a_column_has_its_default() {
        let schema = in_avro(
            r#"{"type":"record","name":"R","fields":[{"name":"a","type":"int"},{"name":"b","type":"int","default":2}]}"#,
        );
        let with = |name| {
            write(
                &schema,
                &[Value::Integer(1)],
                &[Column::new(name, Type::Integer)],
                false,
            )
        };
        assert_eq!(with("A"), Ok(vec![2, 4]));
        assert!(with("C").unwrap_err().contains("misses field with name: C"));
    }

    #[test]
    fn json_has_the_names_of_the_schema_and_no_null_that_it_forbids() {
        let schema = r#"{"type":"object","required":["userId"],"properties":{"userId":{"type":"integer"},
            "name":{"type":"string"},"at":{"type":"array","items":{"type":"object","properties":{"x":{"type":["number","null"]}}}}}}"#;
        let schema = Decoder::Json(Json::parse(schema).unwrap());
        assert_eq!(
            written(&schema, r#"{"USERID":1,"AT":[{}]}"#).unwrap(),
            br#"{"userId":1,"at":[{"x":null}]}"#
        );
        assert!(
            written(&schema, "{}")
                .unwrap_err()
                .contains("requires a value for userId")
        );
    }

    #[test]
    fn protobuf_has_the_numbers_and_encodings_of_the_schema() {
        let file = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
            message A { sint32 id = 7; E e = 8; google.protobuf.Timestamp at = 9; google.protobuf.BoolValue b = 10;
                        repeated uint32 n = 11; map<string, int64> m = 12; } enum E { X = 0; Y = 1; }"#;
        let schema = Decoder::Protobuf(Messages::parse(file).unwrap());
        let row = r#"{"id":-1,"e":"Y","at":1000,"b":true,"n":[5],"m":{"k":2}}"#;
        let bytes = [
            0, 0x38, 1, 0x40, 1, 0x4a, 2, 8, 1, 0x52, 2, 8, 1, 0x5a, 1, 5, 0x62, 5, 10, 1, b'k', 16, 2,
        ];
        assert_eq!(written(&schema, row).unwrap(), bytes);
        assert!(
            written(&schema, &row.replace("[5]", "[-5]"))
                .unwrap_err()
                .ends_with("path: $.n")
        );
    }

    #[test]
    fn a_default_has_the_type_of_its_field_and_a_field_without_one_needs_a_column() {
        let schema = in_avro(
            r#"{"type":"record","name":"R","fields":[{"name":"a","type":"int"},{"name":"b","type":"float","default":0},
            {"name":"c","type":{"type":"array","items":"int"},"default":[]},{"name":"d","type":"bytes","default":"x"},
            {"name":"e","type":["null","int"]}]}"#,
        );
        let [a, e] = ["A", "E"].map(|name| [Column::new(name, Type::Integer)]);
        assert_eq!(
            write(&schema, &[Value::Integer(1)], &a, false),
            Ok(vec![2, 0, 0, 0, 0, 0, 2, b'x', 0])
        );
        assert_eq!((unfilled(&schema, &a), unfilled(&schema, &e)), (None, Some("a")));
    }
}
