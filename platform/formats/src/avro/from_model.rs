//! Describes a schema of the model in Avro, as Confluent's converter does. What Avro cannot say goes into properties
//! that begin with `connect.`, so that the schema is the same when it is read back.
//!
//! The text decides the schema's id, which is part of a record's key: the same schema must always give the same text.

use super::{NAMESPACE, Name, PRECISION, UNION};
use crate::data::{Kind, Schema, Value, logical};
use crate::json::Json;

type Members<'a> = Vec<(&'a str, Json)>;

pub(crate) fn from_model(schema: &Schema) -> Json {
    AvroSchemaBuilder::new(true).any(schema)
}

/// The text of a schema in Avro's own terms, without the properties that only Confluent's converter reads
/// (`connect.meta.data=false`). A decimal has the precision of its parameter.
pub fn without_metadata(schema: &Schema) -> String {
    AvroSchemaBuilder::new(false).any(schema).to_string()
}

/// Avro's name for the values of a type.
pub(crate) fn type_name(kind: &Kind) -> &'static str {
    match kind {
        Kind::Int8 | Kind::Int16 | Kind::Int32 => "int",
        Kind::Int64 => "long",
        Kind::Struct(_) => "record",
        other => other.name(),
    }
}

struct AvroSchemaBuilder<'a> {
    /// The records defined so far, each with its requested name. Avro allows only one definition for a name.
    records: Vec<(String, &'a Schema)>,
    has_metadata: bool,
}

impl<'a> AvroSchemaBuilder<'a> {
    fn new(has_metadata: bool) -> AvroSchemaBuilder<'a> {
        let records = Vec::new();
        AvroSchemaBuilder {
            records,
            has_metadata,
        }
    }

    /// A nullable type is a union, in which the type of the default must be first.
    fn any(&mut self, schema: &'a Schema) -> Json {
        if self.has_metadata && schema.is(UNION) {
            let null = schema.optional.then(|| "null".into());
            let branches = schema.fields().iter().map(|field| self.plain(&field.schema));
            return Json::Array(null.into_iter().chain(branches).collect());
        }
        let plain = self.plain(schema);
        match (schema.optional, schema.default.as_ref().and_then(default_of)) {
            (false, _) => plain,
            (true, None) => Json::Array(vec!["null".into(), plain]),
            (true, Some(_)) => Json::Array(vec![plain, "null".into()]),
        }
    }

    fn plain(&mut self, schema: &'a Schema) -> Json {
        let mut members = vec![("type", type_name(&schema.kind).into())];
        match &schema.kind {
            Kind::Bytes if let Some(scale) = schema.scale().filter(|_| self.has_metadata) => {
                members.push(("scale", Json::Number(scale.into())));
                members.push(("precision", Json::Number(PRECISION.max(scale).into())));
            }
            Kind::Array(items) => members.push(("items", self.any(items))),
            Kind::Map(keys, values) if keys.kind == Kind::String && !keys.optional => {
                members.push(("values", self.any(values)));
            }
            Kind::Map(keys, values) => {
                let (mut entry, is_first) =
                    self.record(schema, "MapEntry", [("key", &**keys), ("value", &**values)]);
                if schema.name.is_some() || !is_first {
                    entry.push(("connect.internal.type", "MapEntry".into()));
                }
                members = vec![("type", "array".into()), ("items", Json::object(entry))];
            }
            Kind::Struct(fields) => {
                let fields = fields.iter().map(|field| (field.name.as_str(), &*field.schema));
                members = self.record(schema, "ConnectDefault", fields).0;
            }
            _ => {}
        }
        match self.has_metadata {
            true => members.extend(properties(schema)),
            false => members.extend(logical_type(schema)),
        }
        match members.len() {
            1 => members.remove(0).1,
            _ => Json::object(members),
        }
    }

    /// Builds the JSON members of a record. Also returns whether it is the first record to request its name; later ones
    /// get a numeric suffix.
    fn record(
        &mut self,
        schema: &'a Schema,
        unnamed: &str,
        fields: impl IntoIterator<Item = (&'a str, &'a Schema)>,
    ) -> (Members<'a>, bool) {
        let expected = schema
            .name
            .clone()
            .unwrap_or_else(|| format!("{NAMESPACE}.{unnamed}"));
        let is_same = |other: &Schema| {
            (&other.kind, other.version, &other.doc, &other.parameters)
                == (&schema.kind, schema.version, &schema.doc, &schema.parameters)
        };
        let namesakes = || self.records.iter().filter(|(name, _)| *name == expected);
        let known = namesakes().position(|(_, other)| is_same(other));
        let position = known.unwrap_or_else(|| namesakes().count());
        let name = match position {
            0 => Name::new(&expected, None),
            _ => Name::new(&format!("{expected}{}", position + 1), None),
        };
        self.records.extend(known.is_none().then_some((expected, schema)));
        let mut members = vec![("type", "record".into()), ("name", Json::String(name.simple))];
        members.extend(
            name.namespace
                .map(|namespace| ("namespace", Json::String(namespace))),
        );
        let fields = fields.into_iter().map(|(name, schema)| {
            let default = schema.default.as_ref().and_then(default_of);
            let default = default.or(schema.optional.then_some(Json::Null));
            let members = [("name", name.into()), ("type", self.any(schema))];
            Json::object(
                members
                    .into_iter()
                    .chain(default.map(|default| ("default", default))),
            )
        });
        members.push(("fields", Json::Array(fields.collect())));
        (members, position == 0)
    }
}

fn properties(schema: &Schema) -> impl Iterator<Item = (&str, Json)> {
    let name = schema.name.as_deref();
    let parameters = schema
        .parameters
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str().into()));
    let is_small = matches!(schema.kind, Kind::Int8 | Kind::Int16);
    let all = [
        ("connect.doc", schema.doc.clone().map(Json::String)),
        (
            "connect.version",
            schema.version.map(|version| Json::Number(version.into())),
        ),
        (
            "connect.parameters",
            (!schema.parameters.is_empty()).then(|| Json::object(parameters)),
        ),
        ("connect.default", schema.default.as_ref().and_then(default_of)),
        ("connect.name", name.map(Json::from)),
        ("connect.type", is_small.then(|| schema.kind.name().into())),
        ("logicalType", logical_type_name(schema).map(Json::from)),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?)))
}

/// Avro's name for one of Connect's logical types.
fn logical_type_name(schema: &Schema) -> Option<&'static str> {
    match schema.name.as_deref()? {
        logical::DECIMAL => Some("decimal"),
        logical::DATE => Some("date"),
        logical::TIME => Some("time-millis"),
        logical::TIMESTAMP => Some("timestamp-millis"),
        _ => None,
    }
}

/// The members that Avro defines for a logical type. A record has none, whatever its name.
fn logical_type(schema: &Schema) -> Members<'static> {
    let Some(meaning) =
        logical_type_name(schema).filter(|_| !matches!(schema.kind, Kind::Struct(_) | Kind::Map(..)))
    else {
        return Vec::new();
    };
    let mut members = vec![("logicalType", meaning.into())];
    if let Some(scale) = schema.scale() {
        let precision = schema
            .parameter(logical::PRECISION)
            .and_then(|digits| digits.parse().ok());
        let precision = precision.unwrap_or(PRECISION).max(scale);
        members.push(("precision", Json::Number(precision.into())));
        members.push(("scale", Json::Number(scale.into())));
    }
    members
}

/// The Avro form of a default value: bytes are text, with one character for each. Composite values have none.
fn default_of(value: &Value) -> Option<Json> {
    Some(match value {
        Value::Boolean(value) => Json::Bool(*value),
        Value::Int(number) => Json::Number((*number).into()),
        Value::Float(number) => Json::Number(serde_json::Number::from_f64(*number)?),
        Value::String(value) => Json::String(value.to_string()),
        Value::Bytes(bytes) => Json::String(bytes.iter().map(|&byte| char::from(byte)).collect()),
        Value::Null
        | Value::Array(_)
        | Value::Map(_)
        | Value::Struct(_)
        | Value::BigNumber(_)
        | Value::Time(..) => return None,
    })
}
