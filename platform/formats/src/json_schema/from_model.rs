//! Describes a schema of the model in JSON Schema, as Confluent's converter does. What JSON Schema cannot say goes into
//! properties that begin with `connect.`.

use crate::data::{Kind, Schema};
use crate::json::{Json, ONE_OF};

pub(crate) fn from_model(schema: &Schema, has_numeric_decimals: bool) -> Result<Json, String> {
    JsonSchemaBuilder { has_numeric_decimals }.any(schema, None)
}

struct JsonSchemaBuilder {
    has_numeric_decimals: bool,
}

impl JsonSchemaBuilder {
    /// A schema, or that of the field with this index.
    fn any(&self, schema: &Schema, index: Option<usize>) -> Result<Json, String> {
        let mut choices = Vec::from_iter(schema.optional.then(|| Json::object([("type", "null".into())])));
        let mut members = if schema.is(ONE_OF) {
            for field in schema.fields() {
                choices.push(Json::object(self.plain(&field.schema)?));
            }
            vec![("oneOf", Json::Array(choices))]
        } else if schema.optional {
            choices.push(Json::object(self.plain(schema)?));
            vec![("oneOf", Json::Array(choices))]
        } else {
            self.plain(schema)?
        };
        members.extend(index.map(|index| ("connect.index", Json::Number(index.into()))));
        Ok(Json::object(members))
    }

    fn plain(&self, schema: &Schema) -> Result<Vec<(&'static str, Json)>, String> {
        let (kind, connect) = match &schema.kind {
            Kind::Int8 | Kind::Int16 | Kind::Int32 | Kind::Int64 => ("integer", Some(schema.kind.name())),
            Kind::Float32 => ("number", Some("float32")),
            Kind::Float64 => ("number", Some("float64")),
            Kind::Bytes if schema.scale().is_some() && self.has_numeric_decimals => ("number", Some("bytes")),
            Kind::Bytes => ("string", Some("bytes")),
            Kind::Boolean | Kind::String | Kind::Array(_) => (schema.kind.name(), None),
            Kind::Map(..) => ("object", Some("map")),
            Kind::Struct(_) => ("object", None),
        };
        let mut members = vec![("type", kind.into())];
        members.extend(schema.name.as_deref().map(|name| ("title", name.into())));
        match &schema.kind {
            Kind::Array(items) => members.push(("items", self.any(items, None)?)),
            Kind::Map(keys, values) if keys.kind == Kind::String => {
                members.push(("additionalProperties", self.any(values, None)?));
            }
            Kind::Map(..) => return Err("a map whose keys are not text has no JSON schema".to_owned()),
            Kind::Struct(fields) => {
                let mut properties = Vec::with_capacity(fields.len());
                for (at, field) in fields.iter().enumerate() {
                    properties.push((field.name.clone(), self.any(&field.schema, Some(at))?));
                }
                members.push(("properties", Json::Object(properties)));
            }
            _ => {}
        }
        members.extend(schema.doc.as_deref().map(|doc| ("description", doc.into())));
        members.extend(connect.map(|connect| ("connect.type", connect.into())));
        members.extend(
            schema
                .version
                .map(|version| ("connect.version", Json::Number(version.into()))),
        );
        if !schema.parameters.is_empty() {
            let parameters = schema
                .parameters
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_str().into()));
            members.push(("connect.parameters", Json::object(parameters)));
        }
        Ok(members)
    }
}
