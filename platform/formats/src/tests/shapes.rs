//! Values whose shape differs from that of their schema, or of the schema that they are written with.

use std::sync::Arc;

use super::examples::{bytes, codec, in_connect};
use crate::data::{Kind, Schema, Value};
use crate::{Codec, ConverterOptions, SchemaType, decimal, json_schema};

fn row(fields: &[(&str, Schema)]) -> Schema {
    let fields = fields.iter();
    Schema::of_fields(fields.map(|(name, schema)| ((*name).to_owned(), Arc::new(schema.clone()))))
}

fn projected(codec: &Codec, schema: &Schema, values: Vec<Value>) -> Result<String, String> {
    let mut body = Vec::new();
    codec.encode(&codec.project(schema, &Value::Struct(values))?, &mut body)?;
    Ok(codec.to_json(&body.into())?)
}

#[test]
fn an_integer_beyond_63_bits_keeps_its_digits() {
    let json = codec(
        SchemaType::Json,
        r#"{"properties":{"n":{"type":"integer"},"all":{"type":"array","items":{"type":"integer"}}}}"#,
    );
    let protobuf = codec(
        SchemaType::Protobuf,
        "syntax = 'proto3'; message M { uint64 n = 1; repeated fixed64 all = 2; }",
    );
    for text in [
        r#"{"n":1,"all":[2]}"#,
        r#"{"n":9223372036854775808,"all":[2]}"#,
        r#"{"n":1,"all":[2,18446744073709551615]}"#,
    ] {
        for codec in [&json, &protobuf] {
            assert_eq!(in_connect(codec, &bytes(codec, text).unwrap()).unwrap(), text);
        }
    }
    assert_eq!(
        in_connect(&json, br#"{"n":-1e30,"all":[1e3]}"#).unwrap(),
        r#"{"n":-1000000000000000000000000000000,"all":[1000]}"#
    );
    for wrong in [r#"{"n":1.5}"#, r#"{"n":1e9999}"#, r#"{"n":"1"}"#] {
        assert!(in_connect(&json, wrong.as_bytes()).is_err(), "{wrong}");
    }
}

#[test]
fn undeclared_members_reach_connect_as_json() {
    let object =
        r#"{"properties":{"id":{"type":"integer"},"home":{"properties":{"zip":{"type":"string"}}}}}"#;
    let json = codec(SchemaType::Json, object);
    assert_eq!(
        in_connect(&json, br#"{"id":1}"#).unwrap(),
        r#"{"id":1,"home":null}"#
    );
    assert_eq!(
        in_connect(&json, br#"{"id":1,"vip":true,"home":{"zip":"a","floor":2}}"#).unwrap(),
        r#"{"id":1,"home":{"zip":"a"},"_rest":"{\"vip\":true,\"home\":{\"floor\":2}}"}"#
    );
    let list = codec(
        SchemaType::Json,
        &format!(r#"{{"type":"array","items":{object}}}"#),
    );
    assert_eq!(
        in_connect(&list, br#"[{"vip": 1}]"#).unwrap(),
        r#""[{\"vip\":1}]""#
    );
}

#[test]
fn protobuf_fields_keep_their_numbers_when_others_come_and_go() {
    let describe = |names: &str, previous: Option<&Codec>| {
        let columns = Vec::from_iter(names.split(' ').map(|name| (name, Schema::new(Kind::String))));
        let schema = row(&[("after", row(&columns))]);
        let (codec, text) = Codec::describe_messages(&schema, ConverterOptions::default(), previous).unwrap();
        (schema, codec, text)
    };
    let (_, first, _) = describe("id email phone", None);
    let (_, second, text) = describe("id phone", Some(&first));
    assert!(
        text.contains("reserved 2;") && text.contains("phone = 3;"),
        "{text}"
    );
    assert_eq!(describe("id phone", Some(&second)).2, text);
    let (_, third, _) = describe("id", Some(&second));
    let (schema, fourth, text) = describe("fax-no id", Some(&third));
    assert!(text.contains("fax_no = 4;") && text.contains("id = 1;"), "{text}");
    let after = Value::Struct(vec![Value::text("f"), Value::text("i")]);
    assert_eq!(
        projected(&fourth, &schema, vec![after]).unwrap(),
        r#"{"after":{"id":"i","fax_no":"f"}}"#
    );
}

#[test]
fn a_value_fits_another_schema_by_its_names_or_is_refused() {
    let avro = codec(
        SchemaType::Avro,
        r#"{"type":"record","name":"R","fields":[
            {"name":"at","type":{"type":"long","logicalType":"timestamp-millis"}},
            {"name":"state","type":"string","default":"open"}, {"name":"id","type":["string","int"]},
            {"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":4,"scale":2}}]}"#,
    );
    let schema = row(&[
        ("id", Schema::new(Kind::String).optional(true)),
        ("price", Schema::decimal(3)),
        (
            "at",
            Schema::new(Kind::Int64).named("io.debezium.time.MicroTimestamp"),
        ),
        ("note", Schema::new(Kind::String).optional(true)),
    ]);
    let price = |text| Value::Bytes(decimal::from_text(text, 3).unwrap());
    let sound = vec![Value::text("a"), price("1.5"), Value::Int(2000), Value::Null];
    assert_eq!(
        projected(&avro, &schema, sound.clone()).unwrap(),
        r#"{"at":2,"state":"open","id":"a","price":"1.50"}"#
    );
    for (at, value, start) in [
        (0, Value::Null, "id: null"),
        (1, price("1.505"), "price: "),
        (1, price("100"), "price: "),
        (2, Value::Int(2001), "at: "),
        (
            3,
            Value::text("n"),
            "note: the registered schema has no such field",
        ),
    ] {
        let mut values = sound.clone();
        values[at] = value;
        let error = projected(&avro, &schema, values).unwrap_err();
        assert!(error.starts_with(start), "{error}");
    }
}

#[test]
fn the_bounds_of_a_json_schema_keep_their_digits() {
    let text =
        r#"{"items":{"minimum":-99999999999999.99,"maximum":99999999999999999999},"default":[1.5,1e-7]}"#;
    assert_eq!(json_schema::parse(text, &[]).unwrap().canonical(), text);
    let json = codec(SchemaType::Json, text);
    let is_valid = |number: &str| {
        json.encode_validated_json(&format!("[{number}]"), &mut Vec::new())
            .is_ok()
    };
    assert!(is_valid("99999999999999999999") && is_valid("-99999999999999.99"));
    assert!(!is_valid("100000000000000000000") && !is_valid("-100000000000000"));
}
