//! Connect's schemas, values and converters. Frozen: see the crate.

use std::sync::Arc;

use bytes::Bytes;
use klamm_connect::convert::json::{JsonConverter, free_value, to_json};
use klamm_connect::convert::{Converter, text_of};
use klamm_connect::data::{Data, Field, Kind, Record, Schema, Value, logical};
use klamm_connect::settings::Given;
use klamm_connect::{ConnectError, decimal};
use klamm_protocol::Str;

pub fn schema() -> Schema {
    let price = Field {
        name: "price".to_owned(),
        schema: Arc::new(Schema::decimal(2).optional(true)),
    };
    let times = [logical::DATE, logical::TIME, logical::TIMESTAMP];
    let times =
        Schema::of_fields(times.map(|name| (name.to_owned(), Arc::new(Schema::logical(Kind::Int64, name)))));
    let times = Field {
        name: "times".to_owned(),
        schema: Arc::new(times.named("Times").versioned(1).with("zone", "UTC")),
    };
    Schema {
        kind: Kind::Struct(vec![price, times]),
        optional: false,
        name: Some("Sale".to_owned()),
        version: Some(1_i32),
        doc: Some(String::new()),
        parameters: vec![(String::new(), String::new())],
        default: Some(Value::default()),
    }
}

pub fn kinds(schema: &Schema) -> Vec<&'static str> {
    let _: (&[Field], Option<usize>) = (schema.fields(), schema.position("price"));
    let _: (Option<&str>, bool) = (schema.parameter("scale"), schema.is(logical::DECIMAL));
    match &schema.kind {
        Kind::Int8 | Kind::Int16 | Kind::Int32 | Kind::Int64 | Kind::Float32 | Kind::Float64 => {
            vec!["number"]
        }
        Kind::Boolean | Kind::String | Kind::Bytes => vec![schema.kind.name()],
        Kind::Array(item) => kinds(item),
        Kind::Map(key, value) => [kinds(key), kinds(value)].concat(),
        Kind::Struct(fields) => fields.iter().flat_map(|field| kinds(&field.schema)).collect(),
    }
}

pub fn text(value: &Value) -> String {
    match value {
        Value::Null => format!("{} {}", value.kind(), value.is_null()),
        Value::Boolean(flag) => bool::to_string(flag),
        Value::Int(number) => i64::to_string(number),
        Value::Float(number) => f64::to_string(number),
        Value::String(text) => Str::to_string(text),
        Value::Bytes(bytes) => decimal::to_text(bytes, 2),
        Value::Array(items) | Value::Struct(items) => items.iter().map(text).collect(),
        Value::Map(entries) => entries
            .iter()
            .map(|(key, value)| text(key) + &text(value))
            .collect(),
    }
}

pub fn record(topic: Str) -> Record {
    let price = decimal::from_text("1.50", 2).map_or(Value::Null, Value::Bytes);
    let value = Data {
        schema: Some(Arc::new(schema())),
        value: Value::Struct(vec![price, Value::Null]),
    };
    let header = Data::bare(Value::from_utf8(Bytes::new()).unwrap_or_default());
    Record {
        topic: topic.clone(),
        partition: Some(0_i32),
        offset: Record::default().offset,
        key: Data::new(Arc::new(const { Schema::new(Kind::String) }), Value::text("key")),
        value: value.field("price").unwrap_or(value),
        headers: vec![(topic, header)],
        timestamp_ms: Some(0_i64),
    }
}

pub async fn convert(given: &Given, data: &Data) -> Result<String, ConnectError> {
    let converter = Converter::of(given, "value")?;
    let _: &str = match &converter {
        Converter::Json(_) | Converter::JsonSchema(_) => "JSON",
        Converter::Avro(_) | Converter::Protobuf(_) | Converter::Bytes => "binary",
        Converter::Text => "text",
        Converter::Number(kind) => kind.name(),
    };
    let bytes: Option<Bytes> = converter.write("topic", data).await?;
    text_of(&converter.read(bytes.as_ref()).await?)
}

pub fn through_json(data: &Data) -> Result<Value, String> {
    let converter = JsonConverter::new(true).with(true, false);
    let bytes: Option<Bytes> = converter.write(data)?;
    Ok(free_value(to_json(&converter.read(bytes.as_deref())?.value)))
}
