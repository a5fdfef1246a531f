//! AVRO: converts rows to Avro values, and schemas to columns, like ksqlDB.
//!
//! The schemas are in a registry, which only the server can access. So this format's codec uses the bytes of internal
//! topics, and the server converts to and from Avro when it reads and writes records.

use std::collections::BTreeMap;
use std::sync::Arc;

use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::BigInt;
use klamm_registry::Json;
use klamm_registry::avro::datum::Datum;
use klamm_registry::avro::{Kind, Node, NodeId, Primitive, Schema};

use super::column::{Column, Side, place_of, within};
use crate::expression::Fault;
use crate::types::{Digits, PARTS_MAX, Type};
use crate::value::{Row, Value, double_text, rounded};

/// The name of ksqlDB's record for rows.
const ROW: &str = "KsqlDataSourceSchema";

/// The namespace of ksqlDB's records.
const NAMESPACE: &str = "io.confluent.ksql.avro_schemas";

/// The precision of a decimal whose schema has none.
const PRECISION: u32 = 64;

/// Converts a value to columns. A column gets the field with its name, in any case; without one it is NULL.
///
/// # Errors
/// Names a column whose value has another type.
pub fn row(schema: &Schema, datum: Datum, columns: &[Column], alone: bool) -> Result<Row, Fault> {
    if alone {
        let Column { name, ty } = &columns[0];
        let hint = |fault| match schema.record_name() {
            Some(_) if !matches!(ty, Type::Struct(_)) => {
                format!("{fault}: declare {name} as a STRUCT of its fields")
            }
            _ => fault,
        };
        return Ok(vec![value(schema, schema.root(), datum, ty).map_err(hint)?]);
    }
    let names = columns.iter().map(|column| (column.name.as_str(), &column.ty));
    fields(schema, schema.root(), datum, names)
}

fn fields<'a>(
    schema: &Schema,
    id: NodeId,
    datum: Datum,
    wanted: impl Iterator<Item = (&'a str, &'a Type)> + Clone,
) -> Result<Vec<Value>, Fault> {
    match (&schema.node(id).kind, datum) {
        (Kind::Union(branches), Datum::Union(place, inner)) => {
            if !is_by_branch(schema, branches, place, wanted.clone().map(|(name, _)| name)) {
                return fields(schema, branches[place], *inner, wanted);
            }
            let (own, mut inner) = (branch_name(schema, branches[place]), Some(*inner));
            let one = |(name, ty): (&str, &Type)| match inner.take_if(|_| name.eq_ignore_ascii_case(own)) {
                Some(datum) => value(schema, branches[place], datum, ty)
                    .map_err(|fault| within(format_args!(".{name}"), &fault)),
                None => Ok(Value::Null),
            };
            wanted.map(one).collect()
        }
        (Kind::Record { fields, .. }, Datum::Record(values)) => {
            let mut values: Vec<Option<Datum>> = values.into_iter().map(Some).collect();
            let one = |(name, ty): (&str, &Type)| {
                let Some(at) = place_of(name, fields.iter().map(|field| field.name.as_str())) else {
                    return Ok(Value::Null);
                };
                let datum = values[at].take().unwrap_or(Datum::Null);
                value(schema, fields[at].schema, datum, ty)
                    .map_err(|fault| within(format_args!(".{name}"), &fault))
            };
            wanted.map(one).collect()
        }
        (Kind::Primitive(Primitive::Null), _) => Ok(wanted.map(|_| Value::Null).collect()),
        (kind, _) => Err(format!("a record is wanted, and this is {}", kind.name())),
    }
}

/// The branches of a union besides null.
pub(super) fn present(schema: &Schema, branches: &[NodeId]) -> impl Iterator<Item = NodeId> + Clone {
    let is_present = |id: &NodeId| !matches!(schema.node(*id).kind, Kind::Primitive(Primitive::Null));
    branches.iter().copied().filter(is_present)
}

/// A union of several types is a STRUCT with a field for each, as in Connect's converter. This is the field's name.
pub(super) fn branch_name(schema: &Schema, id: NodeId) -> &str {
    let node = schema.node(id);
    node.name.as_ref().map_or(node.kind.name(), |name| &name.simple)
}

/// Whether these are names for the branches of a union, and not for the fields of the record in the branch at `place`.
fn is_by_branch<'a>(
    schema: &Schema,
    branches: &[NodeId],
    place: usize,
    mut names: impl Iterator<Item = &'a str> + Clone,
) -> bool {
    let present = present(schema, branches);
    let is_branch = |name: &str| {
        present
            .clone()
            .any(|id| branch_name(schema, id).eq_ignore_ascii_case(name))
    };
    let is_field = |name: &str| match &schema.node(branches[place]).kind {
        Kind::Record { fields, .. } => fields.iter().any(|field| field.name.eq_ignore_ascii_case(name)),
        _ => false,
    };
    present.clone().count() > 1
        && names.clone().any(is_branch)
        && !names.any(|name| is_field(name) && !is_branch(name))
}

/// The scale of a decimal; `None` for other types.
pub(super) fn scale_of(node: &Node) -> Option<u32> {
    let has = |name, wanted| property(node, name).and_then(Json::text) == Some(wanted);
    let is_decimal =
        has("logicalType", "decimal") || has("connect.name", "org.apache.kafka.connect.data.Decimal");
    is_decimal.then(|| number_or(node, "scale", 0))
}

/// How many of a time's units make one of SQL's milliseconds.
pub(super) fn units_per_ms(node: &Node) -> i64 {
    match property(node, "logicalType").and_then(Json::text) {
        Some(meaning) if meaning.ends_with("-micros") => 1_000,
        Some(meaning) if meaning.ends_with("-nanos") => 1_000_000,
        _ => 1,
    }
}

fn property<'a>(node: &'a Node, name: &str) -> Option<&'a Json> {
    let found = node.properties.iter().find(|(known, _)| known == name);
    found.map(|(_, value)| value)
}

fn number(node: &Node, name: &str) -> Option<u32> {
    match property(node, name)? {
        Json::Number(number) => number.as_u64().and_then(|number| u32::try_from(number).ok()),
        _ => None,
    }
}

fn value(schema: &Schema, id: NodeId, datum: Datum, ty: &Type) -> Result<Value, Fault> {
    let node = schema.node(id);
    Ok(match (&node.kind, datum, ty) {
        (_, Datum::Null, _) => Value::Null,
        (Kind::Union(_), Datum::Union(_, inner), _) if matches!(*inner, Datum::Null) => Value::Null,
        (Kind::Union(_) | Kind::Record { .. }, datum, Type::Struct(wanted)) => {
            let wanted = wanted.iter().map(|field| (field.name.as_str(), &field.ty));
            Value::Struct(fields(schema, id, datum, wanted)?.into())
        }
        (Kind::Union(branches), Datum::Union(place, inner), _) => value(schema, branches[place], *inner, ty)?,
        (Kind::Enum { symbols, .. }, Datum::Whole(place), Type::String) => {
            let symbol = usize::try_from(place).ok().and_then(|place| symbols.get(place));
            symbol.map_or(Value::Null, |symbol| Value::text(symbol.as_str()))
        }
        (_, Datum::Boolean(value), Type::Boolean) => Value::Boolean(value),
        (Kind::Primitive(_), Datum::Whole(number), Type::Time | Type::Timestamp) => {
            whole(number.div_euclid(units_per_ms(node)), ty)?
        }
        (Kind::Primitive(_), Datum::Whole(number), ty) => whole(number, ty)?,
        (_, Datum::Boolean(value), Type::String) => Value::text(value.to_string()),
        // A float has fewer digits than the double with its value.
        (Kind::Primitive(Primitive::Float), Datum::Real(number), Type::String) => {
            Value::text(double_text((number as f32).to_string().parse().unwrap_or(number)))
        }
        (_, Datum::Real(number), Type::String) => Value::text(double_text(number)),
        (_, Datum::Real(number), Type::Double) => Value::Double(number),
        (_, Datum::Text(text), Type::String) => Value::text(text.as_str()),
        (_, Datum::Bytes(bytes), Type::Bytes) => Value::Bytes(bytes[..].into()),
        (_, Datum::Bytes(bytes), Type::Decimal(digits)) => {
            let scale = scale_of(node).ok_or("bytes that are no decimal")?;
            let number = BigDecimal::new(BigInt::from_signed_bytes_be(&bytes), i64::from(scale));
            Value::decimal(rounded(&number, digits.scale))
        }
        (Kind::Array(items), Datum::Array(values), Type::Array(element)) => {
            let values = values.into_iter().enumerate().map(|(at, datum)| {
                value(schema, *items, datum, element).map_err(|fault| within(format_args!("[{at}]"), &fault))
            });
            Value::Array(values.collect::<Result<_, _>>()?)
        }
        // Maps with nullable keys are arrays of entries.
        (Kind::Array(items), Datum::Array(entries), Type::Map(keys, values)) => {
            let entry = |datum| {
                let parts = [("KEY", &**keys), ("VALUE", &**values)];
                let mut parts = fields(schema, *items, datum, parts.into_iter())?.into_iter();
                Ok((parts.next().unwrap_or_default(), parts.next().unwrap_or_default()))
            };
            let entries = entries
                .into_iter()
                .map(entry)
                .collect::<Result<BTreeMap<_, _>, Fault>>();
            Value::Map(Arc::new(entries?))
        }
        (Kind::Map(items), Datum::Map(entries), Type::Map(_, values)) => {
            let entry = |(key, datum): (klamm_protocol::Str, Datum)| {
                Ok((Value::text(key.as_str()), value(schema, *items, datum, values)?))
            };
            let entries = entries
                .into_iter()
                .map(entry)
                .collect::<Result<BTreeMap<_, _>, Fault>>();
            Value::Map(Arc::new(entries?))
        }
        (kind, _, ty) => return Err(format!("{} is no {}", kind.name(), ty.base_name())),
    })
}

fn number_or(node: &Node, name: &str, otherwise: u32) -> u32 {
    number(node, name).unwrap_or(otherwise)
}

fn whole(number: i64, ty: &Type) -> Result<Value, Fault> {
    let narrow =
        || i32::try_from(number).map_err(|_| format!("{number} is too large for {}", ty.base_name()));
    Ok(match ty {
        Type::Integer => Value::Integer(narrow()?),
        Type::BigInt => Value::BigInt(number),
        #[allow(clippy::cast_precision_loss, reason = "as ksqlDB widens whole numbers")]
        Type::Double => Value::Double(number as f64),
        Type::String => Value::text(number.to_string()),
        Type::Date => Value::Date(narrow()?),
        Type::Time => Value::Time(narrow()?),
        Type::Timestamp => Value::Timestamp(number),
        _ => return Err(format!("a whole number is no {}", ty.base_name())),
    })
}

/// The schema for columns. All values may be null, except a key that stands alone. `stream` names the record of a key.
pub fn schema(columns: &[Column], alone: bool, side: Side, stream: &str, full_name: Option<&str>) -> String {
    let name = match (full_name, side) {
        (Some(name), _) => name.to_owned(),
        (None, Side::Key) => format!("{NAMESPACE}.{}", key_name(stream)),
        (None, Side::Value) => format!("{NAMESPACE}.{ROW}"),
    };
    let fields = || columns.iter().map(|column| (column.name.as_str(), &column.ty));
    let schema = match (alone, side) {
        (true, Side::Key) => plain_type(&columns[0].ty, &name),
        (true, Side::Value) => avro_type(&columns[0].ty, &name),
        (false, _) => record(&name, fields()),
    };
    schema.to_string()
}

/// `MY_STREAM` becomes `MyStreamKey`, as in ksqlDB.
fn key_name(stream: &str) -> String {
    let mut name = String::new();
    for word in stream.split(|c: char| !c.is_ascii_alphanumeric()) {
        let mut letters = word.chars();
        name.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        name.extend(letters.map(|letter| letter.to_ascii_lowercase()));
    }
    // A name cannot begin with a digit.
    let digit = name.starts_with(|first: char| first.is_ascii_digit());
    format!("{}{name}Key", if digit { "_" } else { "" })
}

fn text(text: &str) -> Json {
    Json::String(text.to_owned())
}

fn object(members: impl IntoIterator<Item = (&'static str, Json)>) -> Json {
    let members = members.into_iter().map(|(name, value)| (name.to_owned(), value));
    Json::Object(members.collect())
}

fn record<'a>(name: &str, fields: impl Iterator<Item = (&'a str, &'a Type)>) -> Json {
    let field = |(field, ty): (&str, &Type)| {
        let ty = avro_type(ty, &format!("{name}_{field}"));
        object([("name", text(field)), ("type", ty), ("default", Json::Null)])
    };
    let (namespace, simple) = name.rsplit_once('.').unwrap_or(("", name));
    object([
        ("type", text("record")),
        ("name", text(simple)),
        ("namespace", text(namespace)),
        ("fields", Json::Array(fields.map(field).collect())),
    ])
}

/// `name` is for nested records.
fn avro_type(ty: &Type, name: &str) -> Json {
    Json::Array(vec![text("null"), plain_type(ty, name)])
}

fn plain_type(ty: &Type, name: &str) -> Json {
    let logical = |base, meaning| object([("type", text(base)), ("logicalType", text(meaning))]);
    match ty {
        Type::Boolean => text("boolean"),
        Type::Integer => text("int"),
        Type::BigInt => text("long"),
        Type::Double => text("double"),
        Type::String => text("string"),
        Type::Bytes => text("bytes"),
        Type::Date => logical("int", "date"),
        Type::Time => logical("int", "time-millis"),
        Type::Timestamp => logical("long", "timestamp-millis"),
        Type::Decimal(digits) => object([
            ("type", text("bytes")),
            ("logicalType", text("decimal")),
            ("precision", Json::Number(digits.precision.into())),
            ("scale", Json::Number(digits.scale.into())),
        ]),
        Type::Array(element) => object([("type", text("array")), ("items", avro_type(element, name))]),
        Type::Map(keys, values) => {
            let entry = [("key", &**keys), ("value", &**values)];
            object([
                ("type", text("array")),
                ("items", record(name, entry.into_iter())),
            ])
        }
        Type::Struct(fields) => record(name, fields.iter().map(|field| (field.name.as_str(), &field.ty))),
    }
}

/// Converts a row to a value of its [`schema`].
pub fn datum(columns: &[Column], row: &[Value], alone: bool, side: Side) -> Datum {
    if alone {
        return match (one(&row[0], &columns[0].ty), side) {
            (Datum::Union(_, plain), Side::Key) => *plain,
            (datum, _) => datum,
        };
    }
    let values = row.iter().zip(columns);
    Datum::Record(values.map(|(value, column)| one(value, &column.ty)).collect())
}

fn one(value: &Value, ty: &Type) -> Datum {
    let plain = match (value, ty) {
        (Value::Boolean(value), _) => Datum::Boolean(*value),
        (Value::Double(number), _) => Datum::Real(*number),
        (Value::Text(text), _) => Datum::Text((&**text).into()),
        (Value::Bytes(bytes), _) => Datum::Bytes(bytes.to_vec().into()),
        (Value::Decimal(number), Type::Decimal(digits)) => {
            let (unscaled, _) = rounded(number, digits.scale).into_bigint_and_exponent();
            Datum::Bytes(unscaled.to_signed_bytes_be().into())
        }
        (Value::Array(values), Type::Array(element)) => {
            Datum::Array(values.iter().map(|value| one(value, element)).collect())
        }
        (Value::Map(entries), Type::Map(keys, values)) => {
            let entry = |(key, value)| Datum::Record(vec![one(key, keys), one(value, values)]);
            Datum::Array(entries.iter().map(entry).collect())
        }
        (Value::Struct(values), Type::Struct(fields)) => {
            let values = values.iter().zip(&**fields);
            Datum::Record(values.map(|(value, field)| one(value, &field.ty)).collect())
        }
        (value, _) => match value.as_i64() {
            Some(number) => Datum::Whole(number),
            None => return Datum::Union(0, Box::new(Datum::Null)),
        },
    };
    Datum::Union(1, Box::new(plain))
}

/// The type of a schema, with its names. Fields whose type SQL does not have are left out, as well as those after the
/// first [`PARTS_MAX`] parts: a short schema can have billions.
pub fn root_type(schema: &Schema) -> Option<Type> {
    let mut way = Way {
        inside: Vec::new(),
        left: PARTS_MAX,
    };
    type_of(schema, schema.root(), &mut way)
}

/// The way through a schema.
struct Way {
    /// The surrounding records: a recursive type cannot be a column.
    inside: Vec<NodeId>,
    /// How many more parts the columns may have.
    left: usize,
}

fn type_of(schema: &Schema, id: NodeId, way: &mut Way) -> Option<Type> {
    let node = schema.node(id);
    way.left = way.left.checked_sub(1)?;
    if way.inside.contains(&id) {
        return None;
    }
    let meaning = property(node, "logicalType")
        .and_then(Json::text)
        .unwrap_or_default();
    Some(match &node.kind {
        Kind::Fixed(_) | Kind::Primitive(Primitive::Bytes) if meaning == "decimal" => {
            let scale = number_or(node, "scale", 0);
            Type::Decimal(Digits::new(
                number_or(node, "precision", PRECISION).max(scale),
                scale,
            ))
        }
        Kind::Fixed(_) | Kind::Primitive(Primitive::Bytes) => Type::Bytes,
        Kind::Primitive(Primitive::Boolean) => Type::Boolean,
        Kind::Primitive(Primitive::Int) => match meaning {
            "date" => Type::Date,
            "time-millis" => Type::Time,
            _ => Type::Integer,
        },
        Kind::Primitive(Primitive::Long) if meaning == "timestamp-millis" => Type::Timestamp,
        Kind::Primitive(Primitive::Long) => Type::BigInt,
        Kind::Primitive(Primitive::Float | Primitive::Double) => Type::Double,
        Kind::Primitive(Primitive::String) | Kind::Enum { .. } => Type::String,
        Kind::Primitive(Primitive::Null) => return None,
        Kind::Union(branches) => match present(schema, branches).collect::<Vec<_>>()[..] {
            [] => return None,
            [one] => return type_of(schema, one, way),
            ref several => {
                let field =
                    |id: &NodeId| Some((branch_name(schema, *id).to_owned(), type_of(schema, *id, way)?));
                Type::structure(several.iter().filter_map(field))
            }
        },
        Kind::Map(values) => Type::map(Type::String, type_of(schema, *values, way)?),
        Kind::Array(items) => match (type_of(schema, *items, way)?, &schema.node(*items).name) {
            (Type::Struct(fields), Some(_)) if is_entry(schema, *items, &fields) => {
                Type::map(fields[0].ty.clone(), fields[1].ty.clone())
            }
            (element, _) => Type::array(element),
        },
        Kind::Record { fields, .. } => {
            way.inside.push(id);
            let fields = fields.iter().filter_map(|field| {
                let ty = type_of(schema, field.schema, way)?;
                Some((field.name.clone(), ty))
            });
            let found = Type::structure(fields.collect::<Vec<_>>());
            way.inside.pop();
            found
        }
    })
}

/// Whether a record is an entry of a map, as written by [`schema`] and Connect's converter.
fn is_entry(schema: &Schema, id: NodeId, fields: &[crate::types::Field]) -> bool {
    let node = schema.node(id);
    let marked = property(node, "connect.internal.type").is_some()
        || node
            .name
            .as_ref()
            .is_some_and(|name| name.simple.starts_with(ROW) || name.simple == "MapEntry");
    marked
        && matches!(fields, [key, value] if key.name.eq_ignore_ascii_case("key") && value.name.eq_ignore_ascii_case("value") && key.ty == Type::String)
}

#[cfg(test)]
mod tests {
    use klamm_registry::avro::{datum, parse};

    use super::*;

    fn inferred(schema: &Schema) -> Vec<Column> {
        crate::format::columns_of(&root_type(schema).unwrap().in_upper_case(), Side::Value, false)
    }

    #[test]
    fn rows_come_back_from_avro_and_columns_from_their_schema() {
        let decimal = Type::Decimal(Digits::new(4, 2));
        let columns: Vec<Column> = [
            ("A", Type::Integer),
            ("B", decimal),
            ("C", Type::map(Type::String, Type::BigInt)),
            (
                "D",
                Type::structure([("X".to_owned(), Type::array(Type::String))]),
            ),
            ("E", Type::Timestamp),
            ("F", Type::Double),
        ]
        .into_iter()
        .map(|(name, ty)| Column::new(name, ty))
        .collect();
        let row = vec![
            Value::Integer(-3),
            Value::decimal("12.50".parse().unwrap()),
            Value::Map(Arc::new([(Value::text("k"), Value::BigInt(1))].into())),
            Value::Struct([Value::array([Value::text("y"), Value::Null])].into()),
            Value::Timestamp(1500),
            Value::Null,
        ];
        let schema = parse(&super::schema(&columns, false, Side::Value, "S", None), &[], true).unwrap();
        let bytes = datum::write(&schema, &super::datum(&columns, &row, false, Side::Value)).unwrap();
        let read = datum::read(&schema, bytes.into()).unwrap();
        assert_eq!(super::row(&schema, read, &columns, false), Ok(row));
        assert_eq!(inferred(&schema), columns);
    }

    #[test]
    fn of_a_short_schema_with_very_many_parts_the_first_columns_are_read() {
        let doubled = (1..30).fold(r#"{"type":"record","name":"A0","fields":[]}"#.to_owned(), |inner, n| {
            let again = n - 1;
            format!(r#"{{"type":"record","name":"A{n}","fields":[{{"name":"a","type":{inner}}},{{"name":"b","type":"A{again}"}}]}}"#)
        });
        let text = format!(
            r#"{{"type":"record","name":"R","fields":[{{"name":"n","type":"int"}},{{"name":"x","type":{doubled}}}]}}"#
        );
        let columns = inferred(&parse(&text, &[], true).unwrap());
        assert_eq!(columns[0], Column::new("N", Type::Integer));
        assert!(columns.iter().all(|column| column.ty.fits(&mut { PARTS_MAX })));
    }

    #[test]
    fn a_key_is_a_plain_value_or_a_record_with_the_name_of_its_stream() {
        let columns = [Column::new("A", Type::String), Column::new("B", Type::Integer)];
        let row = [Value::text("x"), Value::Integer(1)];
        for count in [1, 2] {
            let (columns, row) = (&columns[..count], &row[..count]);
            let text = super::schema(columns, count == 1, Side::Key, "MY_2ND_STREAM", None);
            assert!(
                text == "\"string\"" || text.contains(r#""name":"My2ndStreamKey""#),
                "{text}"
            );
            let schema = parse(&text, &[], true).unwrap();
            let key = super::datum(columns, row, count == 1, Side::Key);
            let bytes = datum::write(&schema, &key).unwrap();
            let read = datum::read(&schema, bytes.into()).unwrap();
            assert_eq!(super::row(&schema, read, columns, count == 1).unwrap(), row);
        }
    }

    #[test]
    fn fields_are_found_by_name_in_any_case_and_a_wrong_type_is_named() {
        let schema = r#"{"type":"record","name":"R","fields":[{"name":"id","type":"long"},{"name":"more","type":"string"}]}"#;
        let schema = parse(schema, &[], true).unwrap();
        let record = || Datum::Record(vec![Datum::Whole(7), Datum::Text("x".into())]);
        let read = |ty| {
            super::row(
                &schema,
                record(),
                &[Column::new("ID", ty), Column::new("GONE", Type::Date)],
                false,
            )
        };
        assert_eq!(read(Type::BigInt), Ok(vec![Value::BigInt(7), Value::Null]));
        assert_eq!(read(Type::String), Ok(vec![Value::text("7"), Value::Null]));
        assert!(read(Type::Boolean).unwrap_err().ends_with("path: $.ID"));
    }

    #[test]
    fn a_union_of_several_types_is_a_struct_with_a_field_for_each() {
        let point = r#"{"type":"record","name":"geo.Point","fields":[{"name":"x","type":"int"}]}"#;
        let text = format!(
            r#"{{"type":"record","name":"R","fields":[{{"name":"v","type":["null","string",{point}]}}]}}"#
        );
        let schema = parse(&text, &[], true).unwrap();
        let columns = inferred(&schema);
        assert_eq!(
            columns[0].to_string(),
            "`V` STRUCT<`STRING` STRING, `POINT` STRUCT<`X` INTEGER>>"
        );
        let read = |place, datum, columns: &[Column]| {
            let record = Datum::Record(vec![Datum::Union(place, Box::new(datum))]);
            let row = super::row(&schema, record, columns, false).unwrap();
            String::from_utf8(crate::format::json::write_row(&row, columns, true)).unwrap()
        };
        let (text, point) = (
            || Datum::Text("a".into()),
            || Datum::Record(vec![Datum::Whole(1)]),
        );
        assert_eq!(read(0, Datum::Null, &columns), "null");
        assert_eq!(read(1, text(), &columns), r#"{"STRING":"a","POINT":null}"#);
        assert_eq!(read(2, point(), &columns), r#"{"STRING":null,"POINT":{"X":1}}"#);
        // A column may also have the type of one branch.
        assert_eq!(read(1, text(), &[Column::new("V", Type::String)]), r#""a""#);
        let flat = Type::structure([("X".to_owned(), Type::Integer)]);
        assert_eq!(read(2, point(), &[Column::new("V", flat)]), r#"{"X":1}"#);
    }

    #[test]
    fn the_index_of_a_symbol_is_no_number_and_plain_bytes_are_no_decimal() {
        let read = |schema, datum, ty| {
            super::row(
                &parse(schema, &[], true).unwrap(),
                datum,
                &[Column::new("A", ty)],
                true,
            )
        };
        assert!(
            read(
                r#"{"type":"enum","name":"E","symbols":["A"]}"#,
                Datum::Whole(0),
                Type::Integer
            )
            .is_err()
        );
        assert!(
            read(
                r#""bytes""#,
                Datum::Bytes("1".into()),
                Type::Decimal(Digits::new(4, 2))
            )
            .is_err()
        );
    }

    #[test]
    fn microseconds_are_not_read_as_milliseconds() {
        let schema = parse(r#"{"type":"long","logicalType":"timestamp-micros"}"#, &[], true).unwrap();
        let read = |ty| super::row(&schema, Datum::Whole(2500), &[Column::new("A", ty)], true);
        assert_eq!(read(Type::Timestamp), Ok(vec![Value::Timestamp(2)]));
        assert_eq!(read(Type::BigInt), Ok(vec![Value::BigInt(2500)]));
    }
}
