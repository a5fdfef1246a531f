//! `io.confluent.connect.avro.AvroConverter`: Avro, with its schemas in a schema registry.
//!
//! Schemas are mapped as in that converter. Connect's types without an equivalent in Avro are recorded in properties
//! that begin with `connect.`, so that they are the same when they are read back.

use std::sync::Arc;

use bytes::Bytes;
use klamm_registry::Json;
use klamm_registry::avro::datum::{self, Datum};
use klamm_registry::avro::{self, Kind as AvroKind, Name, NodeId, Primitive};

use super::schemas::{Imports, Language, Schemas, framed};
use crate::ConnectError;
use crate::data::{Data, Field, Kind, Schema, Value, logical};
use crate::settings::{Setting, Settings, Type};

/// Its own settings.
pub const SETTINGS: &[Setting] = &[Setting::new(
    "enhanced.avro.schema.support",
    Type::Boolean,
    "false",
    "Enums are always converted to text.",
)
.one_of(&["false"])];

/// The namespace for types without a name.
const NAMESPACE: &str = "io.confluent.connect.avro";

/// A struct for a union of several types: exactly one of its fields has a value.
const UNION: &str = "io.confluent.connect.avro.Union";

/// The precision for decimals, as Connect's have none.
const PRECISION: i32 = 64;

/// Converts either keys or values.
#[derive(Debug)]
pub struct AvroConverter(Schemas<Avro>);

/// The language.
#[derive(Debug)]
struct Avro;

impl Language for Avro {
    type Parsed = avro::Schema;
    const NAME: &'static str = "AVRO";

    fn read(&self, text: &str, _: &Imports) -> Result<(avro::Schema, Schema), String> {
        let avro = avro::parse(text, &[], false).map_err(|error| error.to_string())?;
        let connect = connect_type(&avro, avro.root(), false, None, &mut Vec::new())?;
        Ok((avro, connect))
    }

    fn write(&self, schema: &Schema) -> Result<(avro::Schema, String), String> {
        let text = avro_type(schema)?.to_string();
        let avro = avro::parse(&text, &[], true);
        let avro = avro.map_err(|error| format!("the schema is no Avro: {error}"))?;
        let text = avro.canonical();
        Ok((avro, text))
    }
}

impl AvroConverter {
    /// A converter for keys or values.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an invalid address.
    pub fn new(settings: &Settings, is_key: bool) -> Result<AvroConverter, ConnectError> {
        Schemas::new(Avro, settings, is_key).map(AvroConverter)
    }

    /// Encodes a key or value for a topic; `None` for a tombstone.
    ///
    /// # Errors
    /// [`ConnectError::Record`] if it has no form in Avro, or the registry refuses its schema;
    /// [`ConnectError::Unavailable`] if the registry does not answer.
    pub async fn write(&self, topic: &str, data: &Data) -> Result<Option<Bytes>, ConnectError> {
        if data.value.is_null() {
            return Ok(None);
        }
        let schema = data
            .schema
            .as_ref()
            .ok_or_else(|| ConnectError::Record("a value without a schema has no Avro".to_owned()))?;
        let pair = self.0.for_topic(topic, schema).await?;
        let datum = datum_of(schema, &data.value).map_err(ConnectError::Record)?;
        let value = datum::write(&pair.parsed, &datum).map_err(ConnectError::Record)?;
        Ok(Some(framed(pair.id, &value)))
    }

    /// Decodes a key or value.
    ///
    /// # Errors
    /// As [`AvroConverter::write`].
    pub async fn read(&self, bytes: Option<&Bytes>) -> Result<Data, ConnectError> {
        let Some(bytes) = bytes else {
            return Ok(Data::default());
        };
        let (pair, value) = self.0.of(bytes).await?;
        let datum = datum::read(&pair.parsed, value).map_err(ConnectError::Record)?;
        let value = value_of(&pair.parsed, pair.parsed.root(), &pair.connect, datum);
        Ok(Data::new(Arc::clone(&pair.connect), value))
    }
}

/// The text of a schema in Avro, and each of its values encoded.
pub(crate) fn avro_values<'a>(
    schema: &Schema,
    values: impl Iterator<Item = &'a Value>,
) -> Result<(String, Vec<Vec<u8>>), String> {
    let (parsed, text) = Avro.write(schema)?;
    let values = values.map(|value| datum::write(&parsed, &datum_of(schema, value)?));
    Ok((text, values.collect::<Result<_, _>>()?))
}

type Members = Vec<(String, Json)>;

fn text(text: &str) -> Json {
    Json::String(text.to_owned())
}

fn member(name: &str, value: Json) -> (String, Json) {
    (name.to_owned(), value)
}

/// The Avro form of a schema. A nullable type is a union, in which the type of the default must be first.
fn avro_type(schema: &Schema) -> Result<Json, String> {
    if schema.is(UNION) {
        let null = schema.optional.then(|| text("null"));
        let branches = schema.fields().iter().map(|field| plain_type(&field.schema));
        return Ok(Json::Array(
            null.map(Ok)
                .into_iter()
                .chain(branches)
                .collect::<Result<_, _>>()?,
        ));
    }
    let plain = plain_type(schema)?;
    Ok(match (schema.optional, &schema.default) {
        (false, _) => plain,
        (true, None) => Json::Array(vec![text("null"), plain]),
        (true, Some(_)) => Json::Array(vec![plain, text("null")]),
    })
}

fn plain_type(schema: &Schema) -> Result<Json, String> {
    let name = schema.name.as_deref();
    let mut members = Members::new();
    let simple = match &schema.kind {
        Kind::Int8 | Kind::Int16 | Kind::Int32 => "int",
        Kind::Int64 => "long",
        Kind::Float32 => "float",
        Kind::Float64 => "double",
        Kind::Boolean => "boolean",
        Kind::String => "string",
        Kind::Bytes => "bytes",
        Kind::Array(_) => "array",
        Kind::Map(keys, _) if has_text_keys(keys) => "map",
        Kind::Map(..) => "array",
        Kind::Struct(_) => "record",
    };
    members.push(member("type", text(simple)));
    match &schema.kind {
        Kind::Bytes if schema.is(logical::DECIMAL) => {
            members.push(member("scale", Json::Number(scale(schema).into())));
            members.push(member("precision", Json::Number(PRECISION.into())));
        }
        Kind::Array(items) => members.push(member("items", avro_type(items)?)),
        Kind::Map(keys, values) if has_text_keys(keys) => members.push(member("values", avro_type(values)?)),
        Kind::Map(keys, values) => {
            let fields = vec![avro_field("key", keys)?, avro_field("value", values)?];
            let mut entry = record(name.unwrap_or("io.confluent.connect.avro.MapEntry"), fields);
            if name.is_some() {
                entry.push(member("connect.internal.type", text("MapEntry")));
            }
            members.push(member("items", Json::Object(entry)));
        }
        Kind::Struct(fields) => {
            let fields = fields.iter().map(|field| avro_field(&field.name, &field.schema));
            let fields = fields.collect::<Result<_, _>>()?;
            members = record(name.unwrap_or("io.confluent.connect.avro.ConnectDefault"), fields);
        }
        _ => {}
    }
    if let Some(doc) = &schema.doc {
        members.push(member("connect.doc", text(doc)));
    }
    if let Some(version) = schema.version {
        members.push(member("connect.version", Json::Number(version.into())));
    }
    if !schema.parameters.is_empty() {
        let parameters = schema
            .parameters
            .iter()
            .map(|(name, value)| member(name, text(value)));
        members.push(member("connect.parameters", Json::Object(parameters.collect())));
    }
    if let Some(default) = schema.default.as_ref().and_then(default_of) {
        members.push(member("connect.default", default));
    }
    if let Some(name) = name {
        members.push(member("connect.name", text(name)));
    }
    match schema.kind {
        Kind::Int8 => members.push(member("connect.type", text("int8"))),
        Kind::Int16 => members.push(member("connect.type", text("int16"))),
        _ => {}
    }
    let meaning = match name {
        Some(logical::DECIMAL) => Some("decimal"),
        Some(logical::DATE) => Some("date"),
        Some(logical::TIME) => Some("time-millis"),
        Some(logical::TIMESTAMP) => Some("timestamp-millis"),
        _ => None,
    };
    members.extend(meaning.map(|meaning| member("logicalType", text(meaning))));
    Ok(match members.len() {
        1 => text(simple),
        _ => Json::Object(members),
    })
}

fn record(full_name: &str, fields: Vec<Json>) -> Members {
    let name = Name::new(full_name, None);
    let mut members = vec![member("type", text("record")), member("name", text(&name.simple))];
    members.extend(
        name.namespace
            .map(|namespace| member("namespace", text(&namespace))),
    );
    members.push(member("fields", Json::Array(fields)));
    members
}

fn avro_field(name: &str, schema: &Schema) -> Result<Json, String> {
    let mut members = vec![member("name", text(name)), member("type", avro_type(schema)?)];
    match schema.default.as_ref() {
        Some(default) => members.extend(default_of(default).map(|default| member("default", default))),
        None if schema.optional => members.push(member("default", Json::Null)),
        None => {}
    }
    Ok(Json::Object(members))
}

/// The Avro form of a default value: bytes are text, with one character for each. Composite values have none.
fn default_of(value: &Value) -> Option<Json> {
    Some(match value {
        Value::Boolean(value) => Json::Bool(*value),
        Value::Int(number) => Json::Number((*number).into()),
        Value::Float(number) => Json::Number(serde_json::Number::from_f64(*number)?),
        Value::String(value) => text(value),
        Value::Bytes(bytes) => Json::String(bytes.iter().map(|&byte| char::from(byte)).collect()),
        Value::Null | Value::Array(_) | Value::Map(_) | Value::Struct(_) => return None,
    })
}

fn has_text_keys(keys: &Schema) -> bool {
    keys.kind == Kind::String && !keys.optional
}

fn scale(schema: &Schema) -> i32 {
    schema
        .parameter("scale")
        .and_then(|scale| scale.parse().ok())
        .unwrap_or(0)
}

/// Converts a value to the schema from [`avro_type`].
fn datum_of(schema: &Schema, value: &Value) -> Result<Datum, String> {
    let null = value.is_null();
    if schema.is(UNION) {
        let first = usize::from(schema.optional);
        if null && schema.optional {
            return Ok(Datum::Union(0, Box::new(Datum::Null)));
        }
        let Value::Struct(values) = value else {
            return Err(format!("{} is none of several types", value.kind()));
        };
        let chosen = values.iter().position(|value| !value.is_null());
        let chosen = chosen.ok_or("none of the types of a union has a value")?;
        let inner = plain_datum(&schema.fields()[chosen].schema, &values[chosen])?;
        return Ok(Datum::Union(first + chosen, Box::new(inner)));
    }
    if !schema.optional {
        return plain_datum(schema, schema.default.as_ref().filter(|_| null).unwrap_or(value));
    }
    let (of_null, of_value) = if schema.default.is_some() { (1, 0) } else { (0, 1) };
    Ok(if null {
        Datum::Union(of_null, Box::new(Datum::Null))
    } else {
        Datum::Union(of_value, Box::new(plain_datum(schema, value)?))
    })
}

fn plain_datum(schema: &Schema, value: &Value) -> Result<Datum, String> {
    Ok(match (&schema.kind, value) {
        (Kind::Int8 | Kind::Int16 | Kind::Int32 | Kind::Int64, Value::Int(number)) => Datum::Whole(*number),
        (Kind::Float32 | Kind::Float64, Value::Float(number)) => Datum::Real(*number),
        (Kind::Boolean, Value::Boolean(value)) => Datum::Boolean(*value),
        (Kind::String, Value::String(value)) => Datum::Text(value.clone()),
        (Kind::Bytes, Value::Bytes(bytes)) => Datum::Bytes(bytes.clone()),
        (Kind::Array(items), Value::Array(values)) => Datum::Array(
            values
                .iter()
                .map(|value| datum_of(items, value))
                .collect::<Result<_, _>>()?,
        ),
        (Kind::Map(keys, items), Value::Map(entries)) if has_text_keys(keys) => {
            let entry = |(key, value): &(Value, Value)| match key {
                Value::String(key) => Ok((key.clone(), datum_of(items, value)?)),
                other => Err(format!(
                    "{} is no text, and the map has text as keys",
                    other.kind()
                )),
            };
            Datum::Map(entries.iter().map(entry).collect::<Result<_, _>>()?)
        }
        (Kind::Map(keys, items), Value::Map(entries)) => {
            let entry = |(key, value): &(Value, Value)| {
                Ok::<_, String>(Datum::Record(vec![datum_of(keys, key)?, datum_of(items, value)?]))
            };
            Datum::Array(entries.iter().map(entry).collect::<Result<_, _>>()?)
        }
        (Kind::Struct(fields), Value::Struct(values)) => {
            let field = |(field, value): (&Field, &Value)| {
                datum_of(&field.schema, value).map_err(|problem| format!("{}: {problem}", field.name))
            };
            Datum::Record(fields.iter().zip(values).map(field).collect::<Result<_, _>>()?)
        }
        (kind, value) => return Err(format!("{} is no {}", value.kind(), kind.name())),
    })
}

/// The Connect form of an Avro type. `inside` has the surrounding records, as Connect's schemas cannot be recursive.
fn connect_type(
    avro: &avro::Schema,
    id: NodeId,
    optional: bool,
    default: Option<&Json>,
    inside: &mut Vec<NodeId>,
) -> Result<Schema, String> {
    let node = avro.node(id);
    if inside.contains(&id) {
        return Err("a type that holds itself has no schema in Connect".to_owned());
    }
    let mut inner = |id| connect_type(avro, id, false, None, inside).map(Arc::new);
    let property = |name: &str| {
        node.properties
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value)
    };
    let logical_type = property("logicalType").and_then(Json::text).unwrap_or_default();
    let mut schema = match &node.kind {
        AvroKind::Union(branches) => return connect_union(avro, branches, default, inside),
        AvroKind::Fixed(_) | AvroKind::Primitive(Primitive::Bytes) if logical_type == "decimal" => {
            let scale = match property("scale") {
                Some(Json::Number(scale)) => scale.as_i64().and_then(|scale| i32::try_from(scale).ok()),
                _ => None,
            };
            Schema::decimal(scale.unwrap_or(0))
        }
        AvroKind::Fixed(_) | AvroKind::Primitive(Primitive::Bytes) => Schema::new(Kind::Bytes),
        AvroKind::Primitive(primitive) => match (primitive, logical_type) {
            (Primitive::Int, "date") => Schema::logical(Kind::Int32, logical::DATE),
            (Primitive::Int, "time-millis") => Schema::logical(Kind::Int32, logical::TIME),
            (Primitive::Long, "timestamp-millis") => Schema::logical(Kind::Int64, logical::TIMESTAMP),
            (Primitive::Int, _) => Schema::new(match property("connect.type").and_then(Json::text) {
                Some("int8") => Kind::Int8,
                Some("int16") => Kind::Int16,
                _ => Kind::Int32,
            }),
            (Primitive::Long, _) => Schema::new(Kind::Int64),
            (Primitive::Float, _) => Schema::new(Kind::Float32),
            (Primitive::Double, _) => Schema::new(Kind::Float64),
            (Primitive::Boolean, _) => Schema::new(Kind::Boolean),
            (Primitive::Null, _) => return Err("null alone has no schema in Connect".to_owned()),
            _ => Schema::new(Kind::String),
        },
        AvroKind::Enum { .. } => Schema::new(Kind::String),
        AvroKind::Array(items) => match map_entry(avro, *items) {
            Some([keys, values]) => Schema::new(Kind::Map(inner(keys)?, inner(values)?)),
            None => Schema::new(Kind::Array(inner(*items)?)),
        },
        AvroKind::Map(values) => Schema::new(Kind::Map(Schema::new(Kind::String).into(), inner(*values)?)),
        AvroKind::Record { fields, .. } => {
            inside.push(id);
            let fields = fields.iter().map(|field| {
                let schema = connect_type(avro, field.schema, false, field.default.as_ref(), inside)?;
                Ok((field.name.clone(), Arc::new(schema)))
            });
            let fields = fields.collect::<Result<Vec<_>, String>>()?;
            inside.pop();
            Schema::of_fields(fields)
        }
    };
    schema.optional = optional;
    schema.doc = property("connect.doc").and_then(Json::text).map(str::to_owned);
    if let Some(Json::Number(version)) = property("connect.version") {
        schema.version = version.as_i64().and_then(|version| i32::try_from(version).ok());
    }
    for (name, value) in property("connect.parameters")
        .and_then(Json::members)
        .unwrap_or_default()
    {
        if schema.parameter(name).is_none() {
            schema
                .parameters
                .push((name.clone(), value.text().unwrap_or_default().to_owned()));
        }
    }
    let own = node.name.as_ref().map(Name::full);
    let own = own.filter(|name| name != &format!("{NAMESPACE}.ConnectDefault"));
    let named = property("connect.name").and_then(Json::text).map(str::to_owned);
    schema.name = named.or(own).or(schema.name);
    schema.default = default
        .or(property("connect.default"))
        .and_then(|default| connect_default(&schema.kind, default));
    Ok(schema)
}

/// A union of null and one other type is that type, but optional. A union of several types is a struct with a field
/// for each.
fn connect_union(
    avro: &avro::Schema,
    branches: &[NodeId],
    default: Option<&Json>,
    inside: &mut Vec<NodeId>,
) -> Result<Schema, String> {
    let others: Vec<NodeId> = branches
        .iter()
        .copied()
        .filter(|branch| !is_null(avro, *branch))
        .collect();
    let optional = others.len() < branches.len();
    if let ([one], true) = (&others[..], optional) {
        return connect_type(
            avro,
            *one,
            true,
            default.filter(|default| **default != Json::Null),
            inside,
        );
    }
    let fields = others.into_iter().map(|branch| {
        let node = avro.node(branch);
        let name = node
            .name
            .as_ref()
            .map_or(node.kind.name(), |name| name.simple.as_str());
        Ok((
            name.to_owned(),
            Arc::new(connect_type(avro, branch, true, None, inside)?),
        ))
    });
    let fields = fields.collect::<Result<Vec<_>, String>>()?;
    Ok(Schema::of_fields(fields).named(UNION).optional(optional))
}

fn is_null(avro: &avro::Schema, id: NodeId) -> bool {
    avro.node(id).kind == AvroKind::Primitive(Primitive::Null)
}

/// The types of key and value, if a record is an entry of a map whose keys are not text.
fn map_entry(avro: &avro::Schema, id: NodeId) -> Option<[NodeId; 2]> {
    let node = avro.node(id);
    let AvroKind::Record { fields, .. } = &node.kind else {
        return None;
    };
    let is_entry = node
        .name
        .as_ref()
        .is_some_and(|name| name.full() == format!("{NAMESPACE}.MapEntry"))
        || node
            .properties
            .contains(&member("connect.internal.type", text("MapEntry")));
    match &fields[..] {
        [key, value] if is_entry => Some([key.schema, value.schema]),
        _ => None,
    }
}

fn connect_default(kind: &Kind, default: &Json) -> Option<Value> {
    Some(match (kind, default) {
        (Kind::Boolean, Json::Bool(value)) => Value::Boolean(*value),
        (Kind::Int8 | Kind::Int16 | Kind::Int32 | Kind::Int64, Json::Number(number)) => {
            Value::Int(number.as_i64()?)
        }
        (Kind::Float32 | Kind::Float64, Json::Number(number)) => Value::Float(number.as_f64()?),
        (Kind::String, Json::String(value)) => Value::text(value),
        (Kind::Bytes, Json::String(value)) => {
            let bytes: Option<Vec<u8>> = value.chars().map(|letter| u8::try_from(letter).ok()).collect();
            Value::Bytes(bytes?.into())
        }
        _ => return None,
    })
}

/// Converts a value to the schema from [`connect_type`].
fn value_of(avro: &avro::Schema, id: NodeId, schema: &Schema, datum: Datum) -> Value {
    let node = avro.node(id);
    match (&node.kind, datum) {
        (_, Datum::Null) => Value::Null,
        (AvroKind::Union(branches), Datum::Union(place, inner)) => {
            let branch = branches[place];
            if !schema.is(UNION) || is_null(avro, branch) {
                return value_of(avro, branch, schema, *inner);
            }
            // Null has no field in the struct.
            let nulls = branches[..place]
                .iter()
                .filter(|branch| is_null(avro, **branch))
                .count();
            let mut values = vec![Value::Null; schema.fields().len()];
            if let Some(field) = schema.fields().get(place - nulls) {
                values[place - nulls] = value_of(avro, branch, &field.schema, *inner);
            }
            Value::Struct(values)
        }
        (AvroKind::Enum { symbols, .. }, Datum::Whole(place)) => {
            let symbol = usize::try_from(place).ok().and_then(|place| symbols.get(place));
            Value::text(symbol.map_or("", String::as_str))
        }
        (_, Datum::Boolean(value)) => Value::Boolean(value),
        (_, Datum::Whole(number)) => Value::Int(number),
        (_, Datum::Real(number)) => Value::Float(number),
        (_, Datum::Bytes(bytes)) => Value::Bytes(bytes),
        (_, Datum::Text(value)) => Value::String(value),
        (AvroKind::Array(items), Datum::Array(values)) => match &schema.kind {
            Kind::Map(keys, of_values) => {
                let [key_id, value_id] = map_entry(avro, *items).unwrap_or_default();
                let entry = |datum| match datum {
                    Datum::Record(mut parts) if parts.len() == 2 => {
                        let value = parts
                            .pop()
                            .map(|value| value_of(avro, value_id, of_values, value));
                        let key = parts.pop().map(|key| value_of(avro, key_id, keys, key));
                        Some((key?, value?))
                    }
                    _ => None,
                };
                Value::Map(values.into_iter().filter_map(entry).collect())
            }
            Kind::Array(of_items) => {
                let values = values
                    .into_iter()
                    .map(|value| value_of(avro, *items, of_items, value));
                Value::Array(values.collect())
            }
            _ => Value::Null,
        },
        (AvroKind::Map(items), Datum::Map(entries)) => match &schema.kind {
            Kind::Map(_, of_values) => {
                let entry = |(key, value)| (Value::String(key), value_of(avro, *items, of_values, value));
                Value::Map(entries.into_iter().map(entry).collect())
            }
            _ => Value::Null,
        },
        (AvroKind::Record { fields, .. }, Datum::Record(values)) => {
            let fields = fields.iter().zip(schema.fields()).zip(values);
            let value = |((field, of), value): ((&avro::Field, &Field), Datum)| {
                value_of(avro, field.schema, &of.schema, value)
            };
            Value::Struct(fields.map(value).collect())
        }
        // Cannot happen: `datum::read` returns only the types above.
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn there_and_back(schema: Schema, value: &Value) -> (String, Data) {
        let avro = avro::parse(&avro_type(&schema).unwrap().to_string(), &[], true).unwrap();
        let bytes = datum::write(&avro, &datum_of(&schema, value).unwrap()).unwrap();
        let back = connect_type(&avro, avro.root(), false, None, &mut Vec::new()).unwrap();
        let datum = datum::read(&avro, bytes.into()).unwrap();
        let value = value_of(&avro, avro.root(), &back, datum);
        (avro.canonical(), Data::new(Arc::new(back), value))
    }

    #[test]
    fn a_row_has_the_schema_that_confluent_s_converter_gives_it() {
        let field = |name: &str, schema: Schema| (name.to_owned(), Arc::new(schema));
        let schema = Schema::of_fields([
            field("id", Schema::new(Kind::Int32)),
            field("small", Schema::new(Kind::Int16).optional(true)),
            field("price", Schema::decimal(2)),
            field(
                "at",
                Schema::logical(Kind::Int64, logical::TIMESTAMP).optional(true),
            ),
        ])
        .named("users");
        let value = Value::Struct(vec![
            Value::Int(1),
            Value::Null,
            Value::Bytes(Bytes::from_static(&[7, 207])),
            Value::Int(1500),
        ]);
        let (text, back) = there_and_back(schema.clone(), &value);
        assert_eq!(
            text,
            concat!(
                r#"{"type":"record","name":"users","fields":[{"name":"id","type":"int"},"#,
                r#"{"name":"small","type":["null",{"type":"int","connect.type":"int16"}],"default":null},"#,
                r#"{"name":"price","type":{"type":"bytes","scale":2,"precision":64,"connect.version":1,"#,
                r#""connect.parameters":{"scale":"2"},"connect.name":"org.apache.kafka.connect.data.Decimal","#,
                r#""logicalType":"decimal"}},"#,
                r#"{"name":"at","type":["null",{"type":"long","connect.version":1,"#,
                r#""connect.name":"org.apache.kafka.connect.data.Timestamp","logicalType":"timestamp-millis"}],"#,
                r#""default":null}],"connect.name":"users"}"#,
            )
        );
        assert_eq!(back, Data::new(Arc::new(schema), value));
    }

    #[test]
    fn values_of_all_kinds_come_back_as_they_went() {
        let of = |kind| Arc::new(Schema::new(kind));
        let numbers = of(Kind::Map(of(Kind::Int32), of(Kind::Float32)));
        let one = |value| Value::Map(vec![(Value::Int(1), value)]);
        let cases = [
            (Schema::new(Kind::Int8), Value::Int(-1)),
            (Schema::new(Kind::Boolean).optional(true), Value::Boolean(true)),
            (Schema::new(Kind::Bytes), Value::Bytes(Bytes::from_static(b"a"))),
            (
                Schema::new(Kind::Array(of(Kind::String))),
                Value::Array(vec![Value::text("a")]),
            ),
            (
                Schema::new(Kind::Map(of(Kind::String), of(Kind::Int64))),
                Value::Map(vec![(Value::text("a"), Value::Int(1))]),
            ),
            (Schema::clone(&numbers), one(Value::Float(0.5))),
            (
                Schema::of_fields([
                    (
                        "int".to_owned(),
                        Arc::new(Schema::new(Kind::Int32).optional(true)),
                    ),
                    (
                        "string".to_owned(),
                        Arc::new(Schema::new(Kind::String).optional(true)),
                    ),
                ])
                .named(UNION)
                .optional(true),
                Value::Struct(vec![Value::Null, Value::text("a")]),
            ),
        ];
        for (schema, value) in cases {
            let (_, back) = there_and_back(schema.clone(), &value);
            assert_eq!(back, Data::new(Arc::new(schema), value));
        }
    }

    #[test]
    fn enums_and_defaults_are_read_and_what_holds_itself_is_an_error() {
        let read = |text: &str| {
            let avro = avro::parse(text, &[], true).unwrap();
            connect_type(&avro, avro.root(), false, None, &mut Vec::new())
        };
        let schema = read(
            r#"{"type":"record","name":"n.R","fields":[{"name":"a","type":{"type":"enum","name":"E","symbols":["A"]}},
               {"name":"b","type":["int","null"],"default":3}]}"#,
        );
        let schema = schema.unwrap();
        assert_eq!(schema.name.as_deref(), Some("n.R"));
        assert_eq!(schema.fields()[0].schema.kind, Kind::String);
        assert_eq!(schema.fields()[1].schema.default, Some(Value::Int(3)));
        let list = r#"{"type":"record","name":"L","fields":[{"name":"next","type":["null","L"]}]}"#;
        assert!(read(list).unwrap_err().contains("holds itself"));
    }
}
