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

use crate::data::{Data, Kind, Schema, Value, logical};
use crate::decimal;

/// How many schemas are cached for each direction. More schemas at once only take more time.
const SCHEMAS_MAX: usize = 1000;

/// A schema, and its text.
type Written = (Arc<Schema>, Arc<str>);

/// Encodes and decodes JSON.
#[derive(Debug)]
pub struct JsonConverter {
    /// `schemas.enable`.
    schemas: bool,
    /// `decimal.format=NUMERIC`: decimals as numbers instead of base64.
    decimals_as_numbers: bool,
    /// `replace.null.with.default`: also for nullable values.
    defaults_for_null: bool,
    /// Texts of schemas, by address. The `Arc` in the value prevents another schema from getting the same address.
    written: Mutex<HashMap<usize, Written>>,
    read: Mutex<HashMap<String, Arc<Schema>>>,
}

impl JsonConverter {
    /// A converter with the default settings, except for `schemas.enable`.
    pub fn new(schemas: bool) -> JsonConverter {
        JsonConverter {
            schemas,
            decimals_as_numbers: false,
            defaults_for_null: false,
            written: Mutex::default(),
            read: Mutex::default(),
        }
    }

    /// Sets how decimals and nulls are written.
    pub fn with(mut self, decimals_as_numbers: bool, defaults_for_null: bool) -> JsonConverter {
        self.decimals_as_numbers = decimals_as_numbers;
        self.defaults_for_null = defaults_for_null;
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

    /// Decodes a value.
    ///
    /// # Errors
    /// If it is not JSON, or lacks the schema that `schemas.enable` requires.
    pub fn read(&self, bytes: Option<&[u8]>) -> Result<Data, String> {
        let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) else {
            return Ok(Data::default());
        };
        if !self.schemas {
            let json: Json = serde_json::from_slice(bytes).map_err(|error| format!("no JSON: {error}"))?;
            return Ok(Data::bare(free_value(json)));
        }
        let envelope: Envelope<'_> = serde_json::from_slice(bytes).map_err(|error| {
            format!(
                "JsonConverter with schemas.enable wants {{\"schema\": ..., \"payload\": ...}} and nothing else: \
                 {error}. Set schemas.enable=false for JSON without schemas"
            )
        })?;
        let payload: Json =
            serde_json::from_str(envelope.payload.get()).map_err(|error| format!("no JSON: {error}"))?;
        let Some(schema) = self.schema(envelope.schema.get())? else {
            return Ok(Data::bare(free_value(payload)));
        };
        let value = self.typed_value(&schema, payload)?;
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

    pub(crate) fn value(
        &self,
        schema: Option<&Schema>,
        value: &Value,
        out: &mut Vec<u8>,
    ) -> Result<(), String> {
        match (value, schema.map(|schema| &schema.kind)) {
            (Value::Null, _) => {
                match schema {
                    Some(schema)
                        if (self.defaults_for_null || !schema.optional) && schema.default.is_some() =>
                    {
                        let default = schema.default.as_ref().unwrap_or(&Value::Null);
                        return self.value(Some(schema), default, out);
                    }
                    Some(schema) if !schema.optional => {
                        return Err("null where the schema allows none".to_owned());
                    }
                    _ => {}
                }
                out.extend(b"null");
            }
            (Value::Boolean(value), None | Some(Kind::Boolean)) => out.extend(value.to_string().as_bytes()),
            (Value::Int(value), None | Some(Kind::Int8 | Kind::Int16 | Kind::Int32 | Kind::Int64)) => {
                integer(*value, out);
            }
            (Value::Int(value), Some(Kind::Float32 | Kind::Float64)) => {
                out.extend(format!("{value}.0").as_bytes());
            }
            (Value::Float(value), Some(Kind::Float32)) => {
                #[allow(
                    clippy::cast_possible_truncation,
                    reason = "the schema says that it has no more digits"
                )]
                float(f64::from(*value as f32), &(*value as f32), out);
            }
            (Value::Float(value), None | Some(Kind::Float64)) => float(*value, value, out),
            (Value::String(value), None | Some(Kind::String)) => text(value, out),
            (Value::Bytes(value), None | Some(Kind::Bytes)) => match schema {
                Some(schema) if self.decimals_as_numbers && schema.is(logical::DECIMAL) => {
                    let scale = schema.parameter("scale").and_then(|scale| scale.parse().ok());
                    out.extend(decimal::to_text(value, scale.unwrap_or(0)).as_bytes());
                }
                _ => {
                    out.push(b'"');
                    out.extend(BASE64.encode(value).as_bytes());
                    out.push(b'"');
                }
            },
            (Value::Array(values), kind) => {
                let items = match kind {
                    Some(Kind::Array(items)) => Some(&**items),
                    None => None,
                    Some(other) => return Err(misfit(value, other)),
                };
                out.push(b'[');
                for (n, value) in values.iter().enumerate() {
                    if n > 0 {
                        out.push(b',');
                    }
                    self.value(items, value, out)?;
                }
                out.push(b']');
            }
            (Value::Map(entries), kind) => self.map(entries, kind, out)?,
            (Value::Struct(values), Some(Kind::Struct(fields))) if fields.len() == values.len() => {
                out.push(b'{');
                for (n, (field, value)) in fields.iter().zip(values).enumerate() {
                    if n > 0 {
                        out.push(b',');
                    }
                    text(&field.name, out);
                    out.push(b':');
                    self.value(Some(&field.schema), value, out)
                        .map_err(|error| format!("field {}: {error}", field.name))?;
                }
                out.push(b'}');
            }
            (value, Some(kind)) => return Err(misfit(value, kind)),
            (Value::Struct(_), None) => return Err("a struct without a schema".to_owned()),
        }
        Ok(())
    }

    /// An object if the keys are text, otherwise a list of pairs.
    fn map(&self, entries: &[(Value, Value)], kind: Option<&Kind>, out: &mut Vec<u8>) -> Result<(), String> {
        let (keys, values) = match kind {
            Some(Kind::Map(keys, values)) => (Some(&**keys), Some(&**values)),
            None => (None, None),
            Some(other) => return Err(format!("a map where the schema wants {}", other.name())),
        };
        let object = match keys {
            Some(keys) => keys.kind == Kind::String && !keys.optional,
            None => entries.iter().all(|(key, _)| matches!(key, Value::String(_))),
        };
        out.push(if object { b'{' } else { b'[' });
        for (n, (key, value)) in entries.iter().enumerate() {
            if n > 0 {
                out.push(b',');
            }
            if !object {
                out.push(b'[');
            }
            self.value(keys, key, out)?;
            out.push(if object { b':' } else { b',' });
            self.value(values, value, out)?;
            if !object {
                out.push(b']');
            }
        }
        out.push(if object { b'}' } else { b']' });
        Ok(())
    }

    fn schema(&self, text: &str) -> Result<Option<Arc<Schema>>, String> {
        if text == "null" {
            return Ok(None);
        }
        let mut read = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(schema) = read.get(text) {
            return Ok(Some(Arc::clone(schema)));
        }
        let json: Json = serde_json::from_str(text).map_err(|error| format!("no JSON: {error}"))?;
        let schema = Arc::new(self.parse_schema(&json)?);
        if read.len() >= SCHEMAS_MAX {
            read.clear();
        }
        read.insert(text.to_owned(), Arc::clone(&schema));
        Ok(Some(schema))
    }

    fn parse_schema(&self, json: &Json) -> Result<Schema, String> {
        let kind = json["type"].as_str().ok_or("a schema without \"type\"")?;
        let nested = |name: &str| {
            let schema = json
                .get(name)
                .ok_or_else(|| format!("a schema of {kind} without \"{name}\""))?;
            self.parse_schema(schema).map(Arc::new)
        };
        let kind = match kind {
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
                let fields = json["fields"].as_array().ok_or("a struct without \"fields\"")?;
                let field = |json: &Json| {
                    let name = json["field"]
                        .as_str()
                        .ok_or("a field without \"field\"")?
                        .to_owned();
                    let schema = Arc::new(self.parse_schema(json)?);
                    Ok::<_, String>(crate::data::Field { name, schema })
                };
                Kind::Struct(fields.iter().map(field).collect::<Result<_, _>>()?)
            }
            other => return Err(format!("a schema of the unknown type {other:?}")),
        };
        let mut schema = Schema::new(kind).optional(json["optional"].as_bool().unwrap_or(false));
        schema.name = json["name"].as_str().map(str::to_owned);
        schema.version = json["version"]
            .as_i64()
            .and_then(|version| i32::try_from(version).ok());
        schema.doc = json["doc"].as_str().map(str::to_owned);
        if let Some(parameters) = json["parameters"].as_object() {
            let parameter =
                |(name, value): (&String, &Json)| Some((name.clone(), value.as_str()?.to_owned()));
            schema.parameters = parameters.iter().filter_map(parameter).collect();
        }
        if let Some(default) = json.get("default").filter(|default| !default.is_null()) {
            schema.default = Some(self.typed_value(&schema, default.clone())?);
        }
        Ok(schema)
    }

    pub(super) fn typed_value(&self, schema: &Schema, json: Json) -> Result<Value, String> {
        let misfit = |json: &Json| format!("{json} where the schema wants {}", schema.kind.name());
        Ok(match (&schema.kind, json) {
            (_, Json::Null) => match &schema.default {
                Some(default) if self.defaults_for_null || !schema.optional => default.clone(),
                _ if schema.optional => Value::Null,
                _ => return Err("null where the schema allows none".to_owned()),
            },
            (Kind::Boolean, Json::Bool(value)) => Value::Boolean(value),
            (Kind::Int8 | Kind::Int16 | Kind::Int32 | Kind::Int64, json) => {
                Value::Int(json.as_i64().ok_or_else(|| misfit(&json))?)
            }
            (Kind::Float32 | Kind::Float64, json) => {
                Value::Float(json.as_f64().ok_or_else(|| misfit(&json))?)
            }
            (Kind::String, Json::String(value)) => Value::String(value.into()),
            (Kind::Bytes, Json::String(value)) => Value::Bytes(
                BASE64
                    .decode(&value)
                    .map_err(|_| "bytes that are no base64")?
                    .into(),
            ),
            (Kind::Bytes, Json::Number(value)) if schema.is(logical::DECIMAL) => {
                let scale = schema.parameter("scale").and_then(|scale| scale.parse().ok());
                let unscaled = decimal::from_text(&value.to_string(), scale.unwrap_or(0));
                Value::Bytes(unscaled.ok_or("a decimal with more digits than its schema allows")?)
            }
            (Kind::Array(items), Json::Array(values)) => {
                let values = values.into_iter().map(|value| self.typed_value(items, value));
                Value::Array(values.collect::<Result<_, _>>()?)
            }
            (Kind::Map(_, values), Json::Object(entries)) => {
                let entry = |(key, value): (String, Json)| {
                    Ok::<_, String>((Value::String(key.into()), self.typed_value(values, value)?))
                };
                Value::Map(entries.into_iter().map(entry).collect::<Result<_, _>>()?)
            }
            (Kind::Map(keys, values), Json::Array(entries)) => {
                let entry = |pair: Json| match pair {
                    Json::Array(mut pair) if pair.len() == 2 => {
                        let value = pair.pop().unwrap_or_default();
                        let key = pair.pop().unwrap_or_default();
                        Ok((self.typed_value(keys, key)?, self.typed_value(values, value)?))
                    }
                    other => Err(format!("{other} where an entry of a map should be")),
                };
                Value::Map(entries.into_iter().map(entry).collect::<Result<_, _>>()?)
            }
            (Kind::Struct(fields), Json::Object(mut members)) => {
                let value = |field: &crate::data::Field| {
                    let json = members.remove(&field.name).unwrap_or_default();
                    self.typed_value(&field.schema, json)
                        .map_err(|error| format!("field {}: {error}", field.name))
                };
                Value::Struct(fields.iter().map(value).collect::<Result<_, _>>()?)
            }
            (_, json) => return Err(misfit(&json)),
        })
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

/// Decodes JSON without a schema.
pub fn free_value(json: Json) -> Value {
    match json {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Boolean(value),
        Json::Number(number) => match number.as_i64() {
            Some(value) => Value::Int(value),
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

fn misfit(value: &Value, kind: &Kind) -> String {
    format!("{} where the schema wants {}", value.kind(), kind.name())
}

fn integer(value: i64, out: &mut Vec<u8>) {
    serde_json::to_writer(out, &value).expect("a vector takes everything");
}

/// Prints a number like Java: always with a fraction or an exponent. JSON has no form for NaN and infinity.
fn float(value: f64, shortest: &dyn std::fmt::Debug, out: &mut Vec<u8>) {
    use std::io::Write;
    let written = if value.is_nan() {
        write!(out, "\"NaN\"")
    } else if value.is_infinite() {
        write!(out, "\"{}Infinity\"", if value < 0.0 { "-" } else { "" })
    } else {
        let text = format!("{shortest:?}");
        // Rust omits the sign of a positive exponent like Java, but writes a small e and no fraction.
        match text.split_once('e') {
            Some((digits, exponent)) if digits.contains('.') => write!(out, "{digits}E{exponent}"),
            Some((digits, exponent)) => write!(out, "{digits}.0E{exponent}"),
            None => write!(out, "{text}"),
        }
    };
    written.expect("a vector takes everything");
}

/// Escapes text like Jackson.
pub(crate) fn text(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    let mut plain_from = 0;
    let mut bytes = text.as_bytes();
    // Most texts have nothing to escape. Without a branch, the compiler checks many bytes at once.
    let special = |byte: u8| (byte < 32) | (byte == b'"') | (byte == b'\\');
    if !bytes.iter().fold(false, |found, &byte| found | special(byte)) {
        out.extend(bytes);
        bytes = b"";
    }
    for (at, &byte) in bytes.iter().enumerate() {
        let escape: Option<&[u8]> = match byte {
            b'"' => Some(b"\\\""),
            b'\\' => Some(b"\\\\"),
            b'\n' => Some(b"\\n"),
            b'\r' => Some(b"\\r"),
            b'\t' => Some(b"\\t"),
            8 => Some(b"\\b"),
            12 => Some(b"\\f"),
            0..32 => None,
            _ => continue,
        };
        out.extend(&bytes[plain_from..at]);
        plain_from = at + 1;
        match escape {
            Some(escape) => out.extend(escape),
            None => out.extend(format!("\\u{byte:04X}").as_bytes()),
        }
    }
    out.extend(&bytes[plain_from..]);
    out.push(b'"');
}

/// The JSON form of a value, for the worker's own records: offsets, settings.
pub fn to_json(value: &Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Boolean(value) => (*value).into(),
        Value::Int(value) => (*value).into(),
        Value::Float(value) => (*value).into(),
        Value::String(value) => Json::String(value.to_string()),
        Value::Bytes(value) => Json::String(BASE64.encode(value)),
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
        let fault = |values| {
            converter
                .write(&Data::new(users(), Value::Struct(values)))
                .unwrap_err()
        };
        let price = Value::Bytes(vec![1].into());
        assert_eq!(
            fault(vec![Value::text("x"), Value::Null, price.clone()]),
            "field id: text where the schema wants int32"
        );
        assert!(fault(vec![Value::Null, Value::Null, price]).starts_with("field id: null"));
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
