//! `io.confluent.connect.json.JsonSchemaConverter`: JSON, with its schemas in a schema registry.
//!
//! Schemas are mapped as in that converter: details that JSON Schema cannot express go into properties that
//! begin with `connect.`.

use std::sync::Arc;

use bytes::Bytes;
use klamm_registry::Json;

use super::json::JsonConverter;
use super::schemas::{Imports, Language, Schemas, framed};
use crate::ConnectError;
use crate::data::{Data, Field, Kind, Schema, logical};
use crate::settings::{Setting, Settings, Type};

/// Its own settings.
pub const SETTINGS: &[Setting] = &[Setting::new(
    "decimal.format",
    Type::Text,
    "BASE64",
    "Whether decimals are base64 or numbers.",
)
.one_of(&["BASE64", "NUMERIC"])];

/// How deep schemas may be nested.
const DEPTH_MAX: usize = 64;

/// Converts either keys or values.
#[derive(Debug)]
pub struct JsonSchemaConverter {
    schemas: Schemas<JsonSchema>,
    values: JsonConverter,
}

/// The language.
#[derive(Debug)]
struct JsonSchema {
    decimals_as_numbers: bool,
}

impl JsonSchemaConverter {
    /// A converter for keys or values.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an invalid address.
    pub fn new(settings: &Settings, is_key: bool) -> Result<JsonSchemaConverter, ConnectError> {
        let decimals_as_numbers = settings.text("decimal.format").eq_ignore_ascii_case("NUMERIC");
        let language = JsonSchema { decimals_as_numbers };
        Ok(JsonSchemaConverter {
            schemas: Schemas::new(language, settings, is_key)?,
            values: JsonConverter::new(false).with(decimals_as_numbers, true),
        })
    }

    /// Encodes a key or value for a topic; `None` for a tombstone.
    ///
    /// # Errors
    /// [`ConnectError::Record`] if it has no schema, or the registry refuses that; errors of the registry.
    pub async fn write(&self, topic: &str, data: &Data) -> Result<Option<Bytes>, ConnectError> {
        if data.value.is_null() {
            return Ok(None);
        }
        let schema = data
            .schema
            .as_ref()
            .ok_or_else(|| ConnectError::Record("a value without a schema has no JSON schema".to_owned()))?;
        let pair = self.schemas.for_topic(topic, schema).await?;
        let mut value = Vec::new();
        let written = self.values.value(Some(schema), &data.value, &mut value);
        written.map_err(ConnectError::Record)?;
        Ok(Some(framed(pair.id, &value)))
    }

    /// Decodes a key or value.
    ///
    /// # Errors
    /// As [`JsonSchemaConverter::write`].
    pub async fn read(&self, bytes: Option<&Bytes>) -> Result<Data, ConnectError> {
        let Some(bytes) = bytes else {
            return Ok(Data::default());
        };
        let (pair, value) = self.schemas.of(bytes).await?;
        let json = serde_json::from_slice(&value);
        let json = json.map_err(|error| ConnectError::Record(format!("no JSON: {error}")))?;
        let value = self
            .values
            .typed_value(&pair.connect, json)
            .map_err(ConnectError::Record)?;
        Ok(Data::new(Arc::clone(&pair.connect), value))
    }
}

impl Language for JsonSchema {
    type Parsed = ();
    const NAME: &'static str = "JSON";

    fn read(&self, text: &str, _: &Imports) -> Result<((), Schema), String> {
        let json = Json::parse(text).map_err(|error| error.to_string())?;
        Ok(((), connect_type(&json, 0)?))
    }

    fn write(&self, schema: &Schema) -> Result<((), String), String> {
        Ok(((), self.json_type(schema, None)?.to_string()))
    }
}

fn text(text: &str) -> Json {
    Json::String(text.to_owned())
}

fn object(members: Vec<(&str, Json)>) -> Json {
    let members = members.into_iter().map(|(name, value)| (name.to_owned(), value));
    Json::Object(members.collect())
}

impl JsonSchema {
    /// The form of a schema, or of the field with this index.
    fn json_type(&self, schema: &Schema, index: Option<usize>) -> Result<Json, String> {
        let mut members = Vec::new();
        let is_decimal = schema.is(logical::DECIMAL);
        let (kind, connect) = match &schema.kind {
            Kind::Int8 => ("integer", "int8"),
            Kind::Int16 => ("integer", "int16"),
            Kind::Int32 => ("integer", "int32"),
            Kind::Int64 => ("integer", "int64"),
            Kind::Float32 => ("number", "float32"),
            Kind::Float64 => ("number", "float64"),
            Kind::Boolean => ("boolean", ""),
            Kind::String => ("string", ""),
            Kind::Bytes if is_decimal && self.decimals_as_numbers => ("number", "bytes"),
            Kind::Bytes => ("string", "bytes"),
            Kind::Array(_) => ("array", ""),
            Kind::Map(..) => ("object", "map"),
            Kind::Struct(_) => ("object", ""),
        };
        members.push(("type", text(kind)));
        if let Some(name) = &schema.name {
            members.push(("title", text(name)));
        }
        match &schema.kind {
            Kind::Array(items) => members.push(("items", self.json_type(items, None)?)),
            Kind::Map(keys, values) if keys.kind == Kind::String => {
                members.push(("additionalProperties", self.json_type(values, None)?));
            }
            Kind::Map(..) => return Err("a map whose keys are not text has no JSON schema".to_owned()),
            Kind::Struct(fields) => {
                let fields = fields.iter().enumerate();
                let property = |(at, field): (usize, &Field)| {
                    Ok((field.name.clone(), self.json_type(&field.schema, Some(at))?))
                };
                let properties = fields.map(property).collect::<Result<_, String>>()?;
                members.push(("properties", Json::Object(properties)));
            }
            _ => {}
        }
        if let Some(doc) = &schema.doc {
            members.push(("description", text(doc)));
        }
        if !connect.is_empty() {
            members.push(("connect.type", text(connect)));
        }
        if let Some(version) = schema.version {
            members.push(("connect.version", Json::Number(version.into())));
        }
        if !schema.parameters.is_empty() {
            let parameters = schema.parameters.iter();
            let parameters = parameters.map(|(name, value)| (name.clone(), text(value)));
            members.push(("connect.parameters", Json::Object(parameters.collect())));
        }
        let index = index.map(|index| ("connect.index", Json::Number(index.into())));
        if schema.optional {
            let either = vec![object(vec![("type", text("null"))]), object(members)];
            members = vec![("oneOf", Json::Array(either))];
        }
        members.extend(index);
        Ok(object(members))
    }
}

/// Connect's form of a schema.
fn connect_type(json: &Json, depth: usize) -> Result<Schema, String> {
    if depth > DEPTH_MAX {
        return Err("it is nested too deep".to_owned());
    }
    let is_null = |part: &&Json| part.text_of("type") == Some("null");
    if let Some(parts) = json.get("oneOf").or(json.get("anyOf")).and_then(Json::elements) {
        let others: Vec<&Json> = parts.iter().filter(|part| !is_null(part)).collect();
        return match others[..] {
            [only] => Ok(connect_type(only, depth + 1)?.optional(others.len() < parts.len())),
            _ => Err("a union of several types is not supported".to_owned()),
        };
    }
    let missing = || "a part without \"type\" is not supported".to_owned();
    let kinds = json.get("type").ok_or_else(missing)?;
    let kinds = kinds.elements().unwrap_or(std::slice::from_ref(kinds));
    let mut others = kinds.iter().filter_map(Json::text).filter(|kind| *kind != "null");
    let kind = others.next().ok_or_else(missing)?;
    let connect = json.text_of("connect.type").unwrap_or_default();
    let inner = |name: &str| {
        let inner = json
            .get(name)
            .ok_or_else(|| format!("{kind} without \"{name}\" is not supported"))?;
        connect_type(inner, depth + 1).map(Arc::new)
    };
    let kind = match (kind, connect) {
        ("boolean", _) => Kind::Boolean,
        ("integer", "int8") => Kind::Int8,
        ("integer", "int16") => Kind::Int16,
        ("integer", "int32") => Kind::Int32,
        ("integer", _) => Kind::Int64,
        ("number" | "string", "bytes") => Kind::Bytes,
        ("number", "float32") => Kind::Float32,
        ("number", _) => Kind::Float64,
        ("string", _) => Kind::String,
        ("array", _) => Kind::Array(inner("items")?),
        ("object", "map") => Kind::Map(
            Arc::new(Schema::new(Kind::String)),
            inner("additionalProperties")?,
        ),
        ("object", _) => Kind::Struct(fields(json, depth)?),
        (kind, _) => return Err(format!("the type {kind} is not supported")),
    };
    let mut schema = Schema::new(kind).optional(kinds.len() > 1);
    schema.name = json.text_of("title").map(str::to_owned);
    schema.doc = json.text_of("description").map(str::to_owned);
    schema.version = match json.get("connect.version") {
        Some(Json::Number(version)) => version.as_i64().and_then(|version| i32::try_from(version).ok()),
        _ => None,
    };
    let parameters = json
        .get("connect.parameters")
        .and_then(Json::members)
        .unwrap_or_default();
    let parameters = parameters.iter();
    let parameters = parameters.filter_map(|(name, value)| Some((name.clone(), value.text()?.to_owned())));
    schema.parameters = parameters.collect();
    Ok(schema)
}

/// The fields of an object, in the order that Connect gave them. In a schema that others wrote, fields that
/// are not required may be missing.
fn fields(json: &Json, depth: usize) -> Result<Vec<Field>, String> {
    let properties = json.get("properties").and_then(Json::members).unwrap_or_default();
    let required = json.get("required").and_then(Json::elements).unwrap_or_default();
    let mut found = Vec::with_capacity(properties.len());
    for (name, property) in properties {
        let index = match property.get("connect.index") {
            Some(Json::Number(index)) => index.as_u64(),
            _ => None,
        };
        let mut schema = connect_type(property, depth + 1)?;
        let is_required = required.iter().any(|one| one.text() == Some(name));
        schema.optional |= index.is_none() && !is_required;
        let field = Field {
            name: name.clone(),
            schema: Arc::new(schema),
        };
        found.push((index.unwrap_or(u64::MAX), field));
    }
    found.sort_by_key(|(index, _)| *index);
    Ok(found.into_iter().map(|(_, field)| field).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::Value;

    const LANGUAGE: JsonSchema = JsonSchema {
        decimals_as_numbers: true,
    };

    #[test]
    fn a_schema_comes_back_from_json_schema() {
        let field = |name: &str, schema: Schema| (name.to_owned(), Arc::new(schema));
        let schema = Schema::of_fields([
            field("id", Schema::new(Kind::Int32)),
            field("b", Schema::decimal(2).optional(true)),
            field(
                "a",
                Schema::new(Kind::Map(
                    Arc::new(Schema::new(Kind::String)),
                    Arc::new(Schema::new(Kind::Array(Arc::new(Schema::new(Kind::Float64))))),
                )),
            ),
            field("at", Schema::logical(Kind::Int64, logical::TIMESTAMP)),
        ])
        .named("users");
        let ((), text) = LANGUAGE.write(&schema).unwrap();
        assert!(text.starts_with(r#"{"type":"object","title":"users","properties":{"id":{"type":"integer","connect.type":"int32","connect.index":0}"#), "{text}");
        assert_eq!(LANGUAGE.read(&text, &Imports::new()).unwrap().1, schema);
    }

    #[test]
    fn of_a_schema_by_others_only_what_is_required_must_be_there() {
        let text = r#"{"type":"object","properties":{"name":{"type":"string"},"age":{"type":"integer"},"note":{"type":["null","string"]}},
                       "required":["name"]}"#;
        let schema = LANGUAGE.read(text, &Imports::new()).unwrap().1;
        let values = JsonConverter::new(false).with(true, true);
        let read = |json: serde_json::Value| values.typed_value(&schema, json);
        let ada = read(serde_json::json!({"name": "Ada"})).unwrap();
        assert_eq!(
            ada,
            Value::Struct(vec![Value::text("Ada"), Value::Null, Value::Null])
        );
        assert!(read(serde_json::json!({"age": 3})).is_err());
        assert!(
            LANGUAGE
                .read(
                    r#"{"type":"object","properties":{"a":{"$ref":"b.json"}}}"#,
                    &Imports::new()
                )
                .is_err()
        );
    }
}
