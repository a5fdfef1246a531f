//! `org.apache.kafka.connect.json.JsonConverter`: values as JSON, with or without their schema.
//!
//! ```text
//! {"schema": {"type": "struct", "fields": [...], "optional": false, "name": "users"}, "payload": {"id": 1}}
//! ```

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde_json::Value as Json;

use super::dialect::{DecimalFormat, Dialect};
use super::number::lossless_double;
use super::raw;
use super::schemaless::read_schemaless;
use super::write::write_string as text;
use crate::data::{Data, Field, Kind, Schema, Value};
use crate::error::DecodeBudget;
use crate::mapping::SchemaMapping;
use crate::meter::{charge_bytes, charge_items};

/// How deep a schema may be nested.
const DEPTH_MAX: usize = 64;

/// How many schemas are cached for each direction. More schemas at once only take more time.
const SCHEMAS_MAX: usize = 1000;

/// A schema, and its text.
type CachedSchema = (Arc<Schema>, Arc<str>);

/// Encodes and decodes JSON.
#[derive(Debug)]
pub struct JsonConverter {
    /// `schemas.enable`.
    schemas: bool,
    dialect: Dialect,
    /// Always empty, because Connect's schemas contain no references.
    mapping: SchemaMapping,
    /// Texts of schemas, by address. The `Arc` in the value prevents another schema from getting the same address.
    written: Mutex<HashMap<usize, CachedSchema>>,
    read: Mutex<HashMap<String, Arc<Schema>>>,
}

impl JsonConverter {
    /// A converter with the default settings, except for `schemas.enable`.
    pub fn new(schemas: bool) -> JsonConverter {
        JsonConverter {
            schemas,
            dialect: Dialect::CONNECT,
            mapping: SchemaMapping::default(),
            written: Mutex::default(),
            read: Mutex::default(),
        }
    }

    /// Sets how decimals and nulls are written.
    pub fn with(mut self, decimals_as_numbers: bool, defaults_for_null: bool) -> JsonConverter {
        self.dialect.decimals = if decimals_as_numbers {
            DecimalFormat::Number
        } else {
            DecimalFormat::Base64
        };
        self.dialect.replaces_null = defaults_for_null;
        self
    }

    /// Encodes a value; null without a schema gives `None`.
    ///
    /// # Errors
    /// If the value does not fit its schema.
    pub fn write(&self, data: &Data) -> Result<Option<Bytes>, String> {
        if data.schema.is_none() && data.value.is_null() {
            return Ok(None);
        }
        let mut out = Vec::with_capacity(256);
        if self.schemas {
            out.extend(b"{\"schema\":");
            match &data.schema {
                Some(schema) => out.extend(self.schema_text(schema).as_bytes()),
                None => out.extend(b"null"),
            }
            out.extend(b",\"payload\":");
        }
        self.value(data.schema.as_deref(), &data.value, &mut out)?;
        if self.schemas {
            out.push(b'}');
        }
        Ok(Some(out.into()))
    }

    /// Whether these bytes lack the schema and payload that `schemas.enable` requires.
    pub fn lacks_envelope(&self, bytes: &[u8]) -> bool {
        self.schemas && serde_json::from_slice::<Envelope<'_>>(raw::strip_bom(bytes)).is_err()
    }

    /// Decodes a value.
    ///
    /// # Errors
    /// If it is not JSON, or lacks the schema that `schemas.enable` requires.
    pub fn read(&self, bytes: Option<&[u8]>) -> Result<Data, String> {
        let Some(bytes) = bytes.map(raw::strip_bom).filter(|bytes| !bytes.is_empty()) else {
            return Ok(Data::default());
        };
        if !self.schemas {
            return read_schemaless(bytes).map(Data::bare);
        }
        let envelope: Envelope<'_> = serde_json::from_slice(bytes).map_err(|error| {
            format!(
                "JsonConverter with schemas.enable wants {{\"schema\": ..., \"payload\": ...}} and nothing else: \
                 {error}. Set schemas.enable=false for JSON without schemas"
            )
        })?;
        let payload = envelope.payload.get();
        let Some(schema) = self.schema(envelope.schema.get())? else {
            return read_schemaless(payload.as_bytes()).map(Data::bare);
        };
        let value = super::read::read(self.dialect, &self.mapping, &schema, payload)?;
        Ok(Data::new(schema, value))
    }

    fn schema_text(&self, schema: &Arc<Schema>) -> Arc<str> {
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        let address = Arc::as_ptr(schema).addr();
        if let Some((_, text)) = written.get(&address) {
            return Arc::clone(text);
        }
        if written.len() >= SCHEMAS_MAX {
            written.clear();
        }
        let mut text = Vec::new();
        self.schema_json(schema, None, &mut text);
        let text: Arc<str> = String::from_utf8_lossy(&text).into();
        written.insert(address, (Arc::clone(schema), Arc::clone(&text)));
        text
    }

    /// The members are in the order of Kafka's converter, so that equal records have equal bytes.
    fn schema_json(&self, schema: &Schema, field: Option<&str>, out: &mut Vec<u8>) {
        out.extend(b"{\"type\":\"");
        out.extend(schema.kind.name().as_bytes());
        out.push(b'"');
        match &schema.kind {
            Kind::Array(items) => {
                out.extend(b",\"items\":");
                self.schema_json(items, None, out);
            }
            Kind::Map(keys, values) => {
                out.extend(b",\"keys\":");
                self.schema_json(keys, None, out);
                out.extend(b",\"values\":");
                self.schema_json(values, None, out);
            }
            Kind::Struct(fields) => {
                out.extend(b",\"fields\":[");
                for (n, field) in fields.iter().enumerate() {
                    if n > 0 {
                        out.push(b',');
                    }
                    self.schema_json(&field.schema, Some(&field.name), out);
                }
                out.push(b']');
            }
            _ => {}
        }
        out.extend(format!(",\"optional\":{}", schema.optional).as_bytes());
        if let Some(name) = &schema.name {
            out.extend(b",\"name\":");
            text(name, out);
        }
        if let Some(version) = schema.version {
            out.extend(format!(",\"version\":{version}").as_bytes());
        }
        if let Some(doc) = &schema.doc {
            out.extend(b",\"doc\":");
            text(doc, out);
        }
        if !schema.parameters.is_empty() {
            out.extend(b",\"parameters\":{");
            for (n, (name, value)) in schema.parameters.iter().enumerate() {
                if n > 0 {
                    out.push(b',');
                }
                text(name, out);
                out.push(b':');
                text(value, out);
            }
            out.push(b'}');
        }
        if let Some(default) = &schema.default {
            out.extend(b",\"default\":");
            let before = out.len();
            if self.value(Some(schema), default, out).is_err() {
                out.truncate(before);
                out.extend(b"null");
            }
        }
        if let Some(field) = field {
            out.extend(b",\"field\":");
            text(field, out);
        }
        out.push(b'}');
    }

    /// Appends a value without an envelope.
    ///
    /// # Errors
    /// As [`JsonConverter::write`].
    pub fn value(&self, schema: Option<&Schema>, value: &Value, out: &mut Vec<u8>) -> Result<(), String> {
        Ok(super::write::write(
            self.dialect,
            &self.mapping,
            schema,
            value,
            out,
        )?)
    }

    fn schema(&self, text: &str) -> Result<Option<Arc<Schema>>, String> {
        if text == "null" {
            return Ok(None);
        }
        let mut read = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(schema) = read.get(text) {
            return Ok(Some(Arc::clone(schema)));
        }
        let schema = Arc::new(self.parse_schema(text, 0, &mut DecodeBudget::for_bytes(text.len()))?);
        // This also fails after an earlier refusal, which may have left the schema incomplete.
        charge_bytes(text.len())?;
        if read.len() >= SCHEMAS_MAX {
            read.clear();
        }
        read.insert(text.to_owned(), Arc::clone(&schema));
        Ok(Some(schema))
    }

    fn parse_schema(&self, json: &str, depth: usize, budget: &mut DecodeBudget) -> Result<Schema, String> {
        if depth > DEPTH_MAX {
            return Err(format!(
                "a schema that is nested more than {DEPTH_MAX} levels deep"
            ));
        }
        charge_items::<Schema>(1)?;
        let members = raw::members(json).unwrap_or_default();
        let member = |name: &str| raw::member_of(&members, name);
        let string = |name: &str| Some(raw::string(member(name)?)?.into_owned());
        let kind = string("type").ok_or("a schema without \"type\"")?;
        let mut nested = |name: &str| {
            let schema = member(name).ok_or_else(|| format!("a schema of {kind} without \"{name}\""))?;
            self.parse_schema(schema, depth + 1, budget).map(Arc::new)
        };
        let kind = match kind.as_str() {
            "int8" => Kind::Int8,
            "int16" => Kind::Int16,
            "int32" => Kind::Int32,
            "int64" => Kind::Int64,
            "float" => Kind::Float32,
            "double" => Kind::Float64,
            "boolean" => Kind::Boolean,
            "string" => Kind::String,
            "bytes" => Kind::Bytes,
            "array" => Kind::Array(nested("items")?),
            "map" => Kind::Map(nested("keys")?, nested("values")?),
            "struct" => {
                let fields = member("fields").and_then(raw::elements);
                let fields = fields.ok_or("a struct without \"fields\"")?;
                let field = |json: &&str| {
                    let name = raw::members(json)
                        .and_then(|members| raw::string(raw::member_of(&members, "field")?));
                    let name = name.ok_or("a field without \"field\"")?.into_owned();
                    let schema = Arc::new(self.parse_schema(json, depth + 1, budget)?);
                    Ok::<_, String>(Field { name, schema })
                };
                Kind::Struct(fields.iter().map(field).collect::<Result<_, _>>()?)
            }
            other => return Err(format!("a schema of the unknown type {other:?}")),
        };
        let mut schema = Schema::new(kind).optional(member("optional") == Some("true"));
        schema.name = string("name");
        schema.version = member("version").and_then(|version| version.parse().ok());
        schema.doc = string("doc");
        for (name, value) in member("parameters").and_then(raw::members).unwrap_or_default() {
            schema
                .parameters
                .extend(raw::string(value).map(|value| (name.into_owned(), value.into_owned())));
        }
        if let Some(default) = member("default").filter(|default| *default != "null") {
            schema.default = Some(super::read::read_with_budget(
                budget,
                self.dialect,
                &self.mapping,
                &schema,
                default,
            )?);
        }
        Ok(schema)
    }
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<'a> {
    #[serde(borrow)]
    schema: &'a serde_json::value::RawValue,
    #[serde(borrow)]
    payload: &'a serde_json::value::RawValue,
}

/// Converts JSON that is parsed already. That may have rounded its numbers, so records need [`read_schemaless`].
pub fn free_value(json: Json) -> Value {
    match json {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Boolean(value),
        Json::Number(number) => match number.as_i64() {
            Some(value) => Value::Int(value),
            None if number.is_u64() => Value::BigNumber(number.to_string().into()),
            None => Value::Float(number.as_f64().unwrap_or(f64::NAN)),
        },
        Json::String(value) => Value::String(value.into()),
        Json::Array(values) => Value::Array(values.into_iter().map(free_value).collect()),
        Json::Object(entries) => {
            let entry = |(key, value): (String, Json)| (Value::String(key.into()), free_value(value));
            Value::Map(entries.into_iter().map(entry).collect())
        }
    }
}

/// The JSON form of a value, for the worker's own records: offsets, settings. A number beyond 64 bits becomes text.
pub fn to_json(value: &Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Boolean(value) => (*value).into(),
        Value::Int(value) | Value::Time(_, value) => (*value).into(),
        Value::Float(value) => (*value).into(),
        Value::String(value) => Json::String(value.to_string()),
        Value::Bytes(value) => Json::String(BASE64.encode(value)),
        Value::BigNumber(number) => {
            let whole = number.parse::<u64>().ok().map(Json::from);
            whole
                .or_else(|| lossless_double(number).map(Json::from))
                .unwrap_or_else(|| number.as_str().into())
        }
        Value::Array(values) | Value::Struct(values) => Json::Array(values.iter().map(to_json).collect()),
        Value::Map(entries) => {
            let entry = |(key, value): &(Value, Value)| match key {
                Value::String(key) => (key.to_string(), to_json(value)),
                other => (to_json(other).to_string(), to_json(value)),
            };
            Json::Object(entries.iter().map(entry).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(converter: &JsonConverter, data: &Data) -> String {
        String::from_utf8(converter.write(data).unwrap().unwrap().to_vec()).unwrap()
    }

    fn users() -> Arc<Schema> {
        let fields = [
            ("id".to_owned(), Arc::new(Schema::new(Kind::Int32))),
            (
                "name".to_owned(),
                Arc::new(Schema::new(Kind::String).optional(true)),
            ),
            (
                "price".to_owned(),
                Arc::new(Schema::decimal(2).with("connect.decimal.precision", "10")),
            ),
        ];
        Arc::new(Schema::of_fields(fields).named("users"))
    }

    #[test]
    fn a_struct_is_written_as_kafkas_converter_writes_it() {
        let value = Value::Struct(vec![
            Value::Int(1),
            Value::Null,
            Value::Bytes(vec![7, 207].into()),
        ]);
        let data = Data::new(users(), value);
        let expected = concat!(
            r#"{"schema":{"type":"struct","fields":[{"type":"int32","optional":false,"field":"id"},"#,
            r#"{"type":"string","optional":true,"field":"name"},{"type":"bytes","optional":false,"#,
            r#""name":"org.apache.kafka.connect.data.Decimal","version":1,"#,
            r#""parameters":{"scale":"2","connect.decimal.precision":"10"},"field":"price"}],"#,
            r#""optional":false,"name":"users"},"payload":{"id":1,"name":null,"price":"B88="}}"#,
        );
        assert_eq!(written(&JsonConverter::new(true), &data), expected);
        let plain = JsonConverter::new(false).with(true, true);
        assert_eq!(written(&plain, &data), r#"{"id":1,"name":null,"price":19.99}"#);
    }

    #[test]
    fn what_was_written_reads_back() {
        let value = Value::Struct(vec![
            Value::Int(1),
            Value::text("ü\"\n\u{1}"),
            Value::Bytes(vec![7, 207].into()),
        ]);
        let data = Data::new(users(), value);
        for decimals_as_numbers in [false, true] {
            let converter = JsonConverter::new(true).with(decimals_as_numbers, true);
            let bytes = converter.write(&data).unwrap().unwrap();
            let read = converter.read(Some(&bytes)).unwrap();
            assert_eq!(read.value, data.value);
            assert_eq!(read.schema.unwrap().fields().len(), 3);
        }
        assert_eq!(JsonConverter::new(true).read(None).unwrap(), Data::default());
        assert_eq!(JsonConverter::new(true).write(&Data::default()).unwrap(), None);
    }

    #[test]
    fn a_value_that_does_not_fit_its_schema_is_an_error_that_names_the_field() {
        let converter = JsonConverter::new(true);
        let error = |values| {
            converter
                .write(&Data::new(users(), Value::Struct(values)))
                .unwrap_err()
        };
        let price = Value::Bytes(vec![1].into());
        assert_eq!(
            error(vec![Value::text("x"), Value::Null, price.clone()]),
            "id: text where the schema wants int32"
        );
        assert!(error(vec![Value::Null, Value::Null, price]).starts_with("id: null"));
        for bad in [
            "{}",
            "{\"schema\":null,\"payload\":1,\"more\":2}",
            "[",
            "{\"schema\":{},\"payload\":1}",
        ] {
            assert!(converter.read(Some(bad.as_bytes())).is_err(), "{bad}");
        }
    }

    #[test]
    fn numbers_with_fraction_look_as_in_java() {
        for (value, kind, expected) in [
            (1.0, Kind::Float64, "1.0"),
            (0.1, Kind::Float32, "0.1"),
            (1e20, Kind::Float64, "1.0E20"),
            (f64::NAN, Kind::Float64, "\"NaN\""),
        ] {
            let data = Data::new(Arc::new(Schema::new(kind)), Value::Float(value));
            assert_eq!(written(&JsonConverter::new(false), &data), expected);
        }
    }
}
