//! Schemas as people write them.

use std::sync::Arc;

use crate::data::{Kind, Schema, Value, logical};
use crate::json::JsonConverter;
use crate::plain::PlainSchema;
use crate::{Codec, ConverterOptions, SchemaType};

pub(super) fn codec(language: SchemaType, text: &str) -> Codec {
    Codec::parse(language, text, &[], ConverterOptions::default()).unwrap()
}

pub(super) fn bytes(codec: &Codec, json: &str) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    codec.encode_json(json, &mut out)?;
    Ok(out)
}

/// A body as a sink with Kafka's JsonConverter writes it.
pub(super) fn in_connect(codec: &Codec, body: &[u8]) -> Result<String, String> {
    let (schema, value) = codec.decode(&body.to_vec().into())?;
    let mut plain = PlainSchema::new(codec.mapping(), schema);
    let data = plain.convert((codec.mapping(), schema), value, body, codec.undeclared(body))?;
    let json = JsonConverter::new(false).with(true, false).write(&data)?;
    Ok(String::from_utf8(json.unwrap().into()).unwrap())
}

#[test]
fn a_row_has_the_avro_schema_that_confluents_converter_gives_it() {
    let field = |name: &str, schema: Schema| (name.to_owned(), Arc::new(schema));
    let schema = Schema::of_fields([
        field("id", Schema::new(Kind::Int32)),
        field("small", Schema::new(Kind::Int16).optional(true)),
        field("price", Schema::decimal(2)),
        field(
            "at",
            Schema::logical(Kind::Int64, logical::TIMESTAMP).optional(true),
        ),
    ]);
    let schema = Arc::new(schema.named("users"));
    let text = |language| {
        Codec::describe(language, &schema, ConverterOptions::default())
            .unwrap()
            .1
    };
    assert_eq!(
        text(SchemaType::Avro),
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
    let json = r#"{"type":"object","title":"users","properties":{"id":{"type":"integer","connect.type":"int32","connect.index":0}"#;
    assert!(text(SchemaType::Json).starts_with(json));
}

#[test]
fn maps_with_other_keys_than_text_come_back_from_avro() {
    let map = |keys| {
        Arc::new(Schema::new(Kind::Map(
            Schema::new(keys).into(),
            Schema::new(Kind::Boolean).into(),
        )))
    };
    let schema = Arc::new(Schema::of_fields([
        ("a".to_owned(), map(Kind::Int32)),
        ("b".to_owned(), map(Kind::Int64)),
    ]));
    let (_, text) = Codec::describe(SchemaType::Avro, &schema, ConverterOptions::default()).unwrap();
    let avro = codec(SchemaType::Avro, &text);
    assert_eq!(avro.mapping().tree(avro.mapping().root()).unwrap(), *schema);
    let body = bytes(&avro, r#"{"a":[{"key":1,"value":true}],"b":{"2":false}}"#).unwrap();
    assert_eq!(
        in_connect(&avro, &body).unwrap(),
        r#"{"a":[[1,true]],"b":[[2,false]]}"#
    );
}

const ORDER: &str = r#"{"type":"record","name":"shop.Order","fields":[
    {"name":"size","type":{"type":"enum","name":"Size","symbols":["S","L"]},"default":"L"},
    {"name":"note","type":["null","string"],"default":null},{"name":"by","type":["null","string","long"]},
    {"name":"items","type":{"type":"array","items":{"type":"record","name":"Item","fields":[
        {"name":"price","type":{"type":"fixed","name":"P","size":3,"logicalType":"decimal","precision":5,"scale":2}}]}},"default":[]}]}"#;

#[test]
fn people_write_avro_as_plain_json_or_as_avros_own() {
    let avro = codec(SchemaType::Avro, ORDER);
    let body = [2, 2, 2, b'a', 4, 6, 2, 0xff, 0xff, 0xfe, 0];
    let plain = r#"{"size":"L","note":"a","by":3,"items":[{"price":"-0.02"}]}"#;
    assert_eq!(avro.to_json(&body.to_vec().into()).unwrap(), plain);
    for json in [
        plain,
        "\u{feff}{\"note\":{\"string\":\"a\"},\"by\":{\"long\":3},\"items\":[{\"price\":-2e-2}]}\r\n",
    ] {
        assert_eq!(bytes(&avro, json).unwrap(), body, "{json}");
    }
    assert_eq!(bytes(&avro, "{}").unwrap(), [2, 0, 0, 0]);
    assert_eq!(
        in_connect(&avro, &body).unwrap(),
        r#"{"size":"L","note":"a","by":{"string":null,"long":3},"items":[{"price":-0.02}]}"#
    );
}

#[test]
fn a_wrong_value_is_an_error_with_its_path() {
    let avro = codec(SchemaType::Avro, ORDER);
    for (json, message) in [
        (
            r#"{"items":[{"price":1},{"price":1.005}]}"#,
            "items[1].price: 1.005 is no decimal with at most 2",
        ),
        (
            r#"{"items":[{"price":100000}]}"#,
            "items[0].price: 4 bytes where the schema wants 3",
        ),
        (r#"{"items":[{}]}"#, "items[0].price: it is missing"),
        (r#"{"size":"XL"}"#, "size: the enum has no symbol XL"),
        (r#"{"size":null}"#, "size: null where"),
        (r#"{"notes":"a"}"#, "notes: the schema has no such field"),
        (r#"{"by":1.5}"#, "by: 1.5 fits none"),
        ("{", "no JSON"),
    ] {
        let fault = bytes(&avro, json).unwrap_err();
        assert!(fault.starts_with(message), "{json}: {fault}");
    }
    let fault = in_connect(&avro, &[2, 0, 0, 4, 0, 0, 1, 0]).unwrap_err();
    assert!(fault.starts_with("items[1].price: 3 bytes are wanted"), "{fault}");
}

#[test]
fn many_nulls_are_read_but_few_bytes_never_become_very_many_values() {
    let sparse = codec(SchemaType::Avro, r#"{"type":"array","items":["null","int"]}"#);
    let body = bytes(&sparse, &format!("[{}1]", "null,".repeat(5000))).unwrap();
    assert!(matches!(sparse.decode(&body.into()), Ok((_, Value::Array(values))) if values.len() == 5001));
    let nulls = codec(SchemaType::Avro, r#"{"type":"array","items":"null"}"#);
    assert!(
        in_connect(&nulls, &[0xfe, 0xff, 0xff, 0xff, 0x7f, 0])
            .unwrap_err()
            .contains("more values")
    );
}

#[test]
fn a_record_that_contains_itself_is_read_to_a_limit_and_is_json_in_connect() {
    let avro = r#"{"type":"record","name":"L","fields":[{"name":"next","type":["null","L"]}]}"#;
    let json = r##"{"title":"L","properties":{"next":{"anyOf":[{"$ref":"#"},{"$ref":"#"}]}}}"##;
    let protobuf = "syntax = 'proto3'; message L { L next = 1; }";
    let check = move || {
        for (language, text) in [
            (SchemaType::Avro, avro),
            (SchemaType::Json, json),
            (SchemaType::Protobuf, protobuf),
        ] {
            let codec = codec(language, text);
            let nested = |depth| format!("{}{{}}{}", "{\"next\":".repeat(depth), "}".repeat(depth));
            let body = bytes(&codec, &nested(20)).unwrap();
            assert_eq!(
                codec.to_json(&body.clone().into()).unwrap().matches('{').count(),
                21
            );
            let plain = in_connect(&codec, &body).unwrap();
            assert!(plain.matches(r#"{\"next\":"#).count() >= 19, "{plain}");
            assert!(bytes(&codec, &nested(5000)).is_err());
        }
        assert!(
            in_connect(&codec(SchemaType::Avro, avro), &[2; 100_000])
                .unwrap_err()
                .contains("nested")
        );
    };
    std::thread::Builder::new()
        .stack_size(2 << 20)
        .spawn(check)
        .unwrap()
        .join()
        .unwrap();
}

#[test]
fn a_oneof_is_a_struct_unless_it_is_flattened() {
    let imports = [(
        "mood.proto",
        "syntax = 'proto3'; enum Mood { BAD = 0; GOOD = 1; }",
    )];
    let text = "syntax = 'proto3'; import 'mood.proto'; import 'google/protobuf/wrappers.proto'; message First {}
        message Visit { Mood mood = 1; oneof by { string name = 2; uint32 id = 3; } google.protobuf.BoolValue ok = 4; }";
    for (flattens_one_ofs, json) in [
        (false, r#"{"by_0":{"name":null,"id":7},"mood":"GOOD","ok":false}"#),
        (true, r#"{"mood":"GOOD","name":null,"id":7,"ok":false}"#),
    ] {
        let options = ConverterOptions {
            flattens_one_ofs,
            ..ConverterOptions::default()
        };
        let codec = Codec::parse(SchemaType::Protobuf, text, &imports, options).unwrap();
        assert_eq!(
            in_connect(&codec, &[2, 2, 0x08, 1, 0x18, 7, 0x22, 0]).unwrap(),
            json
        );
        assert!(in_connect(&codec, &[2, 2, 0x12, 99]).is_err());
    }
}

#[test]
fn people_see_and_write_every_digit_of_protobuf() {
    let text = "syntax = 'proto3'; import 'google/protobuf/timestamp.proto';
        message A { uint64 n = 1; google.protobuf.Timestamp at = 2; oneof by { bool a = 3; bool b = 4; } float f = 5; }";
    let codec = codec(SchemaType::Protobuf, text);
    let json = r#"{"n":18446744073709551615,"at":{"seconds":1,"nanos":1},"b":false,"f":0.1}"#;
    assert_eq!(codec.to_json(&bytes(&codec, json).unwrap().into()).unwrap(), json);
    for wrong in [r#"{"a":true,"b":true}"#, r#"{"n":-1}"#, r#"{"f":1e39}"#] {
        assert!(bytes(&codec, wrong).is_err(), "{wrong}");
    }
}

#[test]
fn no_property_of_a_json_schema_is_left_out() {
    let text = r##"{"allOf":[{"$ref":"base.json"},{"properties":{"at":{"$ref":"#/$defs/an%20address"},"size":{"enum":["S","L"]},
        "id":{"type":["integer","string"]},"more":{"type":"object"},"counts":{"type":"object","additionalProperties":{"type":"integer"}},
        "pay":{"oneOf":[{"properties":{"card":{"type":"string"}}},{"properties":{"iban":{"type":"string"}}}]}}}],
        "$defs":{"an address":{"type":"object","properties":{"zip":{"type":"string"}}}}}"##;
    let base = [(
        "base.json",
        r#"{"type":"object","required":["n"],"properties":{"n":{"type":"number"}}}"#,
    )];
    let codec = Codec::parse(SchemaType::Json, text, &base, ConverterOptions::default()).unwrap();
    let json = r#"{"n":1.5,"at":{"zip":"1"},"size":"S","id":"x","more":{"a":[1]},"counts":{"a":1},"pay":{"iban":"i"}}"#;
    let read = in_connect(&codec, json.as_bytes())
        .unwrap()
        .replace("io.confluent.connect.json.OneOf.field.", "");
    assert_eq!(
        read,
        r#"{"n":1.5,"at":{"zip":"1"},"size":"S","id":{"0":null,"1":"x"},"more":"{\"a\":[1]}","counts":{"a":1},"pay":{"0":null,"1":{"iban":"i"}}}"#
    );
    let mut again = Vec::new();
    codec
        .encode(&codec.decode(&json.into()).unwrap().1, &mut again)
        .unwrap();
    assert_eq!(again, json.as_bytes());
    assert!(bytes(&codec, "{}").unwrap_err().starts_with("n: it is missing"));
    assert!(
        bytes(&codec, r#"{"n":1,"size":null}"#)
            .unwrap_err()
            .starts_with("size: null")
    );
    assert!(
        bytes(&codec, r#"{"n":"yes"}"#)
            .unwrap_err()
            .starts_with("n: \"yes\" where")
    );
}

#[test]
fn an_envelope_keeps_every_digit_of_a_decimal_also_behind_a_byte_order_mark() {
    let schema =
        r#"{"type":"bytes","name":"org.apache.kafka.connect.data.Decimal","parameters":{"scale":"2"}}"#;
    let text = format!("\u{feff}{{\"schema\":{schema},\"payload\":12345678901234567890.12}}");
    let data = JsonConverter::new(true).read(Some(text.as_bytes())).unwrap();
    let written = JsonConverter::new(false).with(true, false).write(&data).unwrap();
    assert_eq!(written.unwrap(), "12345678901234567890.12");
}

#[test]
fn short_schemas_never_become_very_large_ones() {
    let nested = (0..9).fold(r#"{"type":"int8","default":1}"#.to_owned(), |items, _| {
        format!(
            r#"{{"type":"array","items":{items},"default":[{}null]}}"#,
            "null,".repeat(11)
        )
    });
    let fault = JsonConverter::new(true).read(Some(
        format!(r#"{{"schema":{nested},"payload":null}}"#).as_bytes(),
    ));
    assert!(fault.unwrap_err().contains("more values"));

    let properties = |each: &str| Vec::from_iter((0..1500).map(|n| format!(r#""p{n}":{each}"#))).join(",");
    let (outer, inner) = (properties(r##"{"allOf":[{"$ref":"#/d"}]}"##), properties("{}"));
    let codec = codec(
        SchemaType::Json,
        &format!(r#"{{"properties":{{{outer}}},"d":{{"properties":{{{inner}}}}}}}"#),
    );
    let mapping = codec.mapping();
    let fields = mapping.resolve(mapping.root()).fields().iter();
    assert!(
        fields
            .map(|field| mapping.resolve(&field.schema).fields().len())
            .sum::<usize>()
            < 200_000
    );
}

#[test]
fn properties_of_choices_and_of_several_descriptions_are_kept() {
    let of = |name| format!(r#"{{"properties":{{"{name}":{{"type":"integer"}}}}}}"#);
    let (b, c, x, y) = (of("b"), of("c"), of("x"), of("y"));
    let text = format!(
        r#"{{"properties":{{"d":{x}}},"allOf":[{{"properties":{{"d":{y}}}}}],"oneOf":[{b}],"then":{c}}}"#
    );
    let read = in_connect(&codec(SchemaType::Json, &text), br#"{"d":{"x":1,"y":2},"c":3}"#);
    assert_eq!(read.unwrap(), r#"{"d":"{\"x\":1,\"y\":2}","b":null,"c":3}"#);
}

#[test]
fn options_need_no_import_and_any_message_of_a_file_can_be_written() {
    let text = "syntax = 'proto3'; package shop; import 'confluent/type/decimal.proto'; message A {}
        message B { message C { confluent.type.Decimal c = 1 [(tool.rule) = 1, (confluent.field_meta) = {params: [{key: 'scale', value: '2'}]}]; } }";
    let file = codec(SchemaType::Protobuf, text);
    let mut body = Vec::new();
    file.choose("B.C")
        .unwrap()
        .encode(&Value::Struct(vec![Value::Bytes(vec![5].into())]), &mut body)
        .unwrap();
    assert_eq!(body[..3], [4, 2, 0]);
    assert_eq!(in_connect(&file, &body).unwrap(), r#"{"c":0.05}"#);
    assert!(file.choose("shop.A").is_ok() && file.choose("confluent.type.Decimal").is_err());
}
