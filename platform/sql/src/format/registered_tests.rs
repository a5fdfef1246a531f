//! Columns and rows of formats whose schemas are in a registry.

use klamm_formats::{Codec, ConverterOptions, SchemaType};

use super::{Column, RecordSide, avro, columns_of, decode, encode, infer, json, json_schema, protobuf};
use crate::types::{DecimalDigits, TYPE_NODES_MAX, Type};
use crate::value::Value;

fn codec(language: SchemaType, text: &str) -> Codec {
    Codec::parse(language, text, &[], ConverterOptions::default()).unwrap()
}

fn columns(codec: &Codec) -> Vec<Column> {
    columns_of(
        &infer::root_type(codec.mapping()).unwrap().in_upper_case(),
        RecordSide::Value,
        false,
    )
}

fn shown(codec: &Codec) -> String {
    let shown: Vec<String> = columns(codec).iter().map(ToString::to_string).collect();
    shown.join(", ").replace('`', "")
}

fn structure<const N: usize>(fields: [(&str, Type); N]) -> Type {
    Type::structure(fields.map(|(name, ty)| (name.to_owned(), ty)))
}

/// Writes a row, given in JSON, with the columns that the schema has in SQL. It must read back.
fn written(codec: &Codec, row: &str) -> Result<Vec<u8>, String> {
    let columns = columns(codec);
    let row = json::read_row(row.as_bytes(), &columns, false).unwrap();
    let bytes = encode::write(codec, &row, &columns, false)?;
    assert_eq!(
        decode::read(codec, &bytes.clone().into(), &columns, false),
        Ok(row)
    );
    Ok(bytes)
}

/// The column V, with a declared type, of a value that is given in JSON.
fn declared(codec: &Codec, value: &str, ty: Type) -> Result<String, String> {
    let (mut body, columns) = (Vec::new(), [Column::new("V", ty)]);
    codec.encode_json(value, &mut body).unwrap();
    let row = decode::read(codec, &body.into(), &columns, false)?;
    Ok(String::from_utf8(json::write_row(&row, &columns, true)).unwrap())
}

fn avro_of(ty: &str) -> Codec {
    codec(
        SchemaType::Avro,
        &format!(r#"{{"type":"record","name":"R","fields":[{{"name":"v","type":{ty}}}]}}"#),
    )
}

#[test]
fn columns_and_rows_come_back_from_the_schemas_that_are_made_for_them() {
    let all = structure([
        ("A", Type::Integer),
        ("B", Type::Decimal(DecimalDigits::new(6, 2))),
        ("C", Type::map(Type::String, Type::Double)),
        ("D", Type::array(structure([("X", Type::array(Type::BigInt))]))),
        ("E", Type::Timestamp),
        ("F", Type::Date),
        ("G", Type::Time),
        ("H", Type::Bytes),
        ("I", Type::String),
    ]);
    let own = columns_of(&all, RecordSide::Value, false);
    let row = r#"{"a":-3,"b":-12.5,"c":{"k":1.5},"d":[{"x":[0,-7]}],"e":-1500,"f":19000,"g":3600001,"h":"AP8=","i":"x"}"#;
    for codec in [
        codec(
            SchemaType::Avro,
            &avro::schema(&own, false, RecordSide::Value, "S", None),
        ),
        codec(SchemaType::Json, &json_schema::schema(&own, false)),
        codec(
            SchemaType::Protobuf,
            &protobuf::schema(
                &own,
                RecordSide::Value,
                Some("shop.Row"),
                protobuf::NullRepresentation::Optional,
            ),
        ),
    ] {
        assert_eq!(columns(&codec), own);
        written(&codec, row).unwrap();
    }
    assert_eq!(
        json_schema::schema(&own[..1], true),
        r#"{"oneOf":[{"type":"null"},{"type":"integer","connect.type":"int32"}]}"#
    );
}

#[test]
fn a_key_of_avro_is_a_plain_value_or_a_record_with_the_name_of_its_stream() {
    let columns = [Column::new("A", Type::String), Column::new("B", Type::Integer)];
    let row = [Value::text("x"), Value::Integer(1)];
    for (count, name, bytes) in [
        (1, "\"string\"", &[2, b'x'][..]),
        (2, "My2ndStreamKey", &[2, 2, b'x', 2, 2]),
    ] {
        let (columns, row, is_unwrapped) = (&columns[..count], &row[..count], count == 1);
        let text = avro::schema(columns, is_unwrapped, RecordSide::Key, "MY_2ND_STREAM", None);
        assert!(text.contains(name), "{text}");
        let codec = codec(SchemaType::Avro, &text);
        assert_eq!(encode::write(&codec, row, columns, is_unwrapped).unwrap(), bytes);
        assert_eq!(
            decode::read(&codec, &bytes.to_vec().into(), columns, is_unwrapped).unwrap(),
            row
        );
    }
}

/// Another text would get another id, which is part of a key's bytes.
#[test]
fn the_schema_in_avro_has_the_text_that_releases_register() {
    let all = structure([
        ("A", Type::Decimal(DecimalDigits::new(70, 2))),
        ("B", Type::map(Type::String, Type::array(Type::Date))),
        ("C", Type::array(structure([("T", Type::Time)]))),
        ("D", Type::Timestamp),
    ]);
    let field = |name: &str, ty: &str| format!(r#"{{"name":"{name}","type":["null",{ty}],"default":null}}"#);
    let record = |name: &str, fields: &[String], more: &str| {
        let fields = fields.join(",");
        format!(r#"{{"type":"record","name":"{name}","namespace":"n","fields":[{fields}]{more}}}"#)
    };
    let dates = r#"{"type":"array","items":["null",{"type":"int","logicalType":"date"}]}"#;
    let entry = [field("key", r#""string""#), field("value", dates)];
    let entry = record("R_B", &entry, r#","connect.internal.type":"MapEntry""#);
    let item = record(
        "R_C",
        &[field("T", r#"{"type":"int","logicalType":"time-millis"}"#)],
        "",
    );
    let fields = [
        field(
            "A",
            r#"{"type":"bytes","logicalType":"decimal","precision":70,"scale":2}"#,
        ),
        field("B", &format!(r#"{{"type":"array","items":{entry}}}"#)),
        field("C", &format!(r#"{{"type":"array","items":["null",{item}]}}"#)),
        field("D", r#"{"type":"long","logicalType":"timestamp-millis"}"#),
    ];
    let columns = columns_of(&all, RecordSide::Key, false);
    assert_eq!(
        avro::schema(&columns, false, RecordSide::Key, "S", Some("n.R")),
        record("R", &fields, "")
    );
    let is_unwrapped = [Column::new("A", Type::BigInt)];
    assert_eq!(
        avro::schema(&is_unwrapped, true, RecordSide::Value, "S", None),
        r#"["null","long"]"#
    );
}

#[test]
fn records_in_avro_whose_paths_give_the_same_name_get_a_number() {
    let inner = |ty| structure([("X", ty)]);
    let all = structure([
        ("A", structure([("B", inner(Type::Integer))])),
        ("A_B", inner(Type::String)),
    ]);
    let own = columns_of(&all, RecordSide::Value, false);
    let text = avro::schema(&own, false, RecordSide::Value, "S", Some("R"));
    assert!(
        text.contains(r#""R_A_B""#) && text.contains(r#""R_A_B2""#),
        "{text}"
    );
    assert_eq!(columns(&codec(SchemaType::Avro, &text)), own);
}

#[test]
fn a_key_of_protobuf_has_unpacked_arrays_and_null_is_zero() {
    let columns = [
        Column::new("A", Type::array(Type::Integer)),
        Column::new("B", Type::Decimal(DecimalDigits::new(4, 2))),
        Column::new("C", Type::BigInt),
        Column::new("D", Type::Date),
    ];
    let mut row = json::read_row(br#"{"a":[7,null],"b":1}"#, &columns, false).unwrap();
    let bytes = encode::write(
        &protobuf::codec(&columns, protobuf::NullRepresentation::Zero).unwrap(),
        &row,
        &columns,
        false,
    )
    .unwrap();
    assert_eq!(bytes, [0, 8, 7, 8, 0, 0x12, 7, 10, 1, 100, 16, 4, 24, 2]);
    let registered = protobuf::schema(
        &columns,
        RecordSide::Key,
        None,
        protobuf::NullRepresentation::Zero,
    );
    assert!(!registered.contains('['), "{registered}");
    (row[0], row[2]) = (
        Value::array([Value::Integer(7), Value::Integer(0)]),
        Value::BigInt(0),
    );
    assert_eq!(
        decode::read(
            &codec(SchemaType::Protobuf, &registered),
            &bytes.into(),
            &columns,
            false
        ),
        Ok(row)
    );
}

#[test]
fn of_a_short_schema_with_very_many_parts_the_first_columns_are_read() {
    let doubled = (1..40).map(|n| format!("message A{n} {{ int32 n = 1; A{0} a = 2; A{0} b = 3; }}", n + 1));
    let file = format!(
        "syntax = 'proto3'; {} message A40 {{}}",
        doubled.collect::<String>()
    );
    let columns = columns(&codec(SchemaType::Protobuf, &file));
    assert_eq!(columns[0], Column::new("N", Type::Integer));
    assert!(
        columns
            .iter()
            .all(|column| column.ty.fits(&mut { TYPE_NODES_MAX }))
    );
}

#[test]
fn a_column_of_another_type_gets_the_same_value_or_an_error_with_its_path() {
    let cents = Type::Decimal(DecimalDigits::new(4, 2));
    let micros = r#"{"type":"long","logicalType":"timestamp-micros"}"#;
    let entries = r#"{"type":"array","items":{"type":"record","name":"E","fields":[{"name":"key","type":"string"},{"name":"value","type":"int"}]}}"#;
    for (schema, value, ty, read) in [
        ("\"long\"", "7", Type::String, Some("\"7\"")),
        ("\"long\"", "7", cents.clone(), Some("7.00")),
        ("\"long\"", "7", Type::Boolean, None),
        ("\"long\"", "2147483648", Type::Integer, None),
        ("\"float\"", "0.1", Type::String, Some("\"0.1\"")),
        ("\"double\"", "1.5", Type::BigInt, None),
        ("\"string\"", "\"yes\"", Type::Boolean, None),
        ("\"string\"", "\"1.5\"", Type::Integer, None),
        ("\"bytes\"", "\"MQ==\"", cents, None),
        (
            r#"{"type":"enum","name":"E","symbols":["A"]}"#,
            "\"A\"",
            Type::Integer,
            None,
        ),
        (micros, "2500", Type::Timestamp, Some("2")),
        (micros, "2500", Type::BigInt, Some("2500")),
        (
            r#"{"type":"long","connect.name":"io.debezium.time.MicroTimestamp"}"#,
            "2500",
            Type::Timestamp,
            Some("2"),
        ),
        (
            entries,
            r#"[{"key":"a","value":1}]"#,
            Type::map(Type::String, Type::Integer),
            Some(r#"{"a":1}"#),
        ),
        (
            r#"["null","R"]"#,
            r#"{"v":{"v":null}}"#,
            structure([("V", structure([("GONE", Type::Date)]))]),
            Some(r#"{"V":{"GONE":null}}"#),
        ),
    ] {
        match (
            declared(&avro_of(schema), &format!("{{\"v\":{value}}}"), ty),
            read,
        ) {
            (Err(error), None) => assert!(error.ends_with(", path: $.V"), "{error}"),
            (found, read) => assert_eq!(found.as_deref().ok(), read, "{schema} {found:?}"),
        }
    }
}

#[test]
fn a_union_of_several_types_is_a_struct_with_a_field_for_each() {
    let codec = avro_of(
        r#"["null","string",{"type":"record","name":"geo.Point","fields":[{"name":"x","type":"int"}]}]"#,
    );
    assert_eq!(shown(&codec), "V STRUCT<STRING STRING, POINT STRUCT<X INTEGER>>");
    let own = columns(&codec).remove(0).ty;
    let read = |value: &str, ty: &Type| declared(&codec, &format!("{{\"v\":{value}}}"), ty.clone()).unwrap();
    assert_eq!(read("null", &own), "null");
    assert_eq!(read("\"a\"", &own), r#"{"STRING":"a","POINT":null}"#);
    assert_eq!(read(r#"{"x":1}"#, &own), r#"{"STRING":null,"POINT":{"X":1}}"#);
    // A column may also have the type of one branch.
    assert_eq!(read("\"a\"", &Type::String), r#""a""#);
    assert_eq!(
        read(r#"{"x":1}"#, &structure([("X", Type::Integer)])),
        r#"{"X":1}"#
    );
}

#[test]
fn avro_has_the_bytes_that_the_owner_of_the_schema_writes() {
    let schema = codec(
        SchemaType::Avro,
        r#"{"type":"record","name":"shop.Item","fields":[{"name":"id","type":"int"},
        {"name":"size","type":{"type":"enum","name":"Size","symbols":["S","L"]}},
        {"name":"note","type":["string","null"]},{"name":"v","type":["null","string","long"]},
        {"name":"price","type":{"type":"fixed","name":"P","size":3,"logicalType":"decimal","precision":5,"scale":2}},
        {"name":"tags","type":{"type":"map","values":"int"}}]}"#,
    );
    let row = r#"{"id":1,"size":"L","v":{"long":3},"price":-0.02,"tags":{"a":1}}"#;
    assert_eq!(
        written(&schema, row).unwrap(),
        [2, 2, 2, 4, 6, 0xff, 0xff, 0xfe, 2, 2, b'a', 2, 0]
    );
    let refused = |from, to| written(&schema, &row.replace(from, to)).unwrap_err();
    assert_eq!(
        refused(":1,", ":null,"),
        "the schema has int32 where the row has NULL, path: $.id"
    );
    assert!(refused("\"L\"", "\"XL\"").contains("no symbol XL"));
    assert!(refused("3}", "3,\"string\":\"a\"}").contains("several"));
}

#[test]
fn a_column_needs_a_field_and_a_field_without_a_column_has_its_default() {
    let schema = codec(
        SchemaType::Avro,
        r#"{"type":"record","name":"R","fields":[{"name":"a","type":"int"},{"name":"b","type":"float","default":0},
        {"name":"c","type":{"type":"array","items":"int"},"default":[]},{"name":"d","type":"bytes","default":"x"},
        {"name":"e","type":["null","int"]}]}"#,
    );
    let [a, e, f] = ["A", "E", "F"].map(|name| [Column::new(name, Type::Integer)]);
    let write = |columns| encode::write(&schema, &[Value::Integer(1)], columns, false);
    assert_eq!(write(&a), Ok(vec![2, 0, 0, 0, 0, 0, 2, b'x', 0]));
    let a_and_b = [a[0].clone(), Column::new("B", Type::Double)];
    let with_null = |a| encode::write(&schema, &[a, Value::Null], &a_and_b, false);
    assert_eq!(with_null(Value::Integer(1)), write(&a));
    let key = encode::write_side(
        RecordSide::Key,
        &schema,
        &[Value::Integer(1), Value::Null],
        &a_and_b,
        false,
        Vec::new(),
    );
    assert!(key.unwrap_err().contains("the row has NULL, path: $.b"));
    assert!(with_null(Value::Null).unwrap_err().contains("the row has NULL"));
    assert!(write(&f).unwrap_err().contains("misses field with name: F"));
    assert_eq!(
        [&a, &e].map(|columns| encode::missing_required_field(schema.mapping(), columns)),
        [None, Some("a")]
    );
}

#[test]
fn json_has_the_names_of_the_schema_and_no_null_that_it_forbids() {
    let schema = codec(
        SchemaType::Json,
        r#"{"type":"object","required":["userId"],"properties":{"userId":{"type":"integer"},"name":{"type":"string"},
        "at":{"type":"array","items":{"type":"object","properties":{"x":{"type":["number","null"]}}}}}}"#,
    );
    assert_eq!(
        written(&schema, r#"{"USERID":1,"AT":[{}]}"#).unwrap(),
        br#"{"userId":1,"at":[{"x":null}]}"#
    );
    assert!(
        written(&schema, "{}")
            .unwrap_err()
            .ends_with("allows none, path: $.userId")
    );
}

#[test]
fn references_enums_choices_and_untyped_properties_are_columns() {
    let schema = codec(
        SchemaType::Json,
        r##"{"type":"object","definitions":{"A":{"type":"object","properties":{"zip":{"type":"string"}}}},
        "properties":{"at":{"oneOf":[{"type":"null"},{"$ref":"#/definitions/A"}]},"size":{"enum":["S","L"]},"any":{},
        "v":{"oneOf":[{"type":"integer"},{"type":"string"}]},"next":{"$ref":"#"}}}"##,
    );
    let short = |text: String| text.replace("IO.CONFLUENT.CONNECT.JSON.ONEOF.FIELD.", "");
    assert_eq!(
        short(shown(&schema)),
        "AT STRUCT<ZIP STRING>, SIZE STRING, ANY STRING, V STRUCT<0 BIGINT, 1 STRING>, NEXT STRING"
    );
    let choices = columns(&schema).remove(3).ty;
    assert_eq!(
        short(declared(&schema, r#"{"v":"a"}"#, choices).unwrap()),
        r#"{"0":null,"1":"a"}"#
    );
    assert_eq!(declared(&schema, r#"{"v":7}"#, Type::String).unwrap(), r#""7""#);
}

#[test]
fn protobuf_has_the_numbers_and_encodings_of_the_schema() {
    let file = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
        message A { sint32 id = 7; E e = 8; google.protobuf.Timestamp at = 9; google.protobuf.BoolValue b = 10;
                    repeated uint32 n = 11; map<string, int64> m = 12; } enum E { X = 0; Y = 1; }"#;
    let schema = codec(SchemaType::Protobuf, file);
    let row = r#"{"id":-1,"e":"Y","at":1000,"b":true,"n":[5],"m":{"k":2}}"#;
    let bytes = [
        0, 0x38, 1, 0x40, 1, 0x4a, 2, 8, 1, 0x52, 2, 8, 1, 0x5a, 1, 5, 0x62, 5, 10, 1, b'k', 16, 2,
    ];
    assert_eq!(written(&schema, row).unwrap(), bytes);
    assert!(
        written(&schema, &row.replace("[5]", "[-5]"))
            .unwrap_err()
            .ends_with("path: $.n[0]")
    );
}

#[test]
fn a_oneof_is_a_struct_whose_members_may_also_be_declared_as_columns() {
    let schema = codec(
        SchemaType::Protobuf,
        "syntax = 'proto3'; message A { int32 id = 1; oneof by { string w = 2; uint64 v = 3; } }",
    );
    assert_eq!(shown(&schema), "BY_0 STRUCT<W STRING, V BIGINT>, ID INTEGER");
    assert_eq!(
        written(&schema, r#"{"by_0":{"v":7},"id":0}"#).unwrap(),
        [0, 0x18, 7]
    );
    let flat = [Column::new("W", Type::String), Column::new("V", Type::BigInt)];
    assert_eq!(
        encode::write(&schema, &[Value::Null, Value::BigInt(7)], &flat, false).unwrap(),
        [0, 0x18, 7]
    );
    assert_eq!(declared(&schema, r#"{"v":7}"#, Type::BigInt).unwrap(), "7");
    let most = r#"{"v":18446744073709551615}"#;
    assert!(
        declared(&schema, most, Type::BigInt)
            .unwrap_err()
            .contains("too large")
    );
    assert_eq!(
        declared(&schema, most, Type::Decimal(DecimalDigits::new(20, 0))).unwrap(),
        "18446744073709551615"
    );
}

#[test]
fn a_message_for_one_value_may_be_declared_as_a_struct_or_as_text() {
    let file = "syntax = 'proto3'; import 'google/protobuf/timestamp.proto'; message A { google.protobuf.Timestamp v = 1; }";
    let (schema, value) = (
        codec(SchemaType::Protobuf, file),
        r#"{"v":{"seconds":1,"nanos":2}}"#,
    );
    assert_eq!(declared(&schema, value, Type::BigInt).unwrap(), "1000");
    assert_eq!(
        declared(&schema, value, structure([("NANOS", Type::Integer)])).unwrap(),
        r#"{"NANOS":2}"#
    );
    let schema = codec(
        SchemaType::Protobuf,
        "syntax = 'proto3'; message A { repeated int32 v = 1; }",
    );
    assert_eq!(
        declared(&schema, r#"{"v":[1]}"#, Type::String).unwrap(),
        r#""[1]""#
    );
}

#[test]
fn each_column_decides_how_its_message_is_read_and_other_fields_need_not_be_valid() {
    let file = "syntax = 'proto3'; import 'google/protobuf/timestamp.proto'; import 'google/protobuf/wrappers.proto';
        import 'google/type/date.proto'; message A { google.type.Date born = 1; google.protobuf.Int64Value n = 2;
        google.protobuf.Timestamp at = 3; float f = 4; bytes b = 5; double d = 6; }";
    let (schema, mut body) = (codec(SchemaType::Protobuf, file), Vec::new());
    let value = r#"{"born":{},"n":{"value":7},"at":{"seconds":1},"f":0.1,"b":"AP8=","d":3.0}"#;
    schema.encode_json(value, &mut body).unwrap();
    let at = structure([("SECONDS", Type::BigInt)]);
    let all = structure([
        ("N", Type::String),
        ("AT", at),
        ("F", Type::Double),
        ("B", Type::String),
        ("D", Type::BigInt),
    ]);
    let columns = columns_of(&all, RecordSide::Value, false);
    let row = decode::read(&schema, &body.into(), &columns, false).unwrap();
    assert_eq!(
        json::write_row(&row, &columns, false),
        br#"{"N":"7","AT":{"SECONDS":1},"F":0.1,"B":"AP8=","D":3}"#
    );
}

#[test]
fn a_json_schema_of_connect_says_what_its_values_mean() {
    let of = |property| {
        codec(
            SchemaType::Json,
            &format!(r#"{{"properties":{{"v":{property}}}}}"#),
        )
    };
    let decimal = of(
        r#"{"type":"string","title":"org.apache.kafka.connect.data.Decimal","connect.type":"bytes","connect.parameters":{"scale":"2"}}"#,
    );
    assert_eq!(
        declared(
            &decimal,
            r#"{"v":"1234"}"#,
            Type::Decimal(DecimalDigits::new(10, 2))
        )
        .unwrap(),
        "-26588.24"
    );
    let micros = of(r#"{"type":"integer","title":"io.debezium.time.MicroTimestamp"}"#);
    assert_eq!(declared(&micros, r#"{"v":2500}"#, Type::Timestamp).unwrap(), "2");
}

#[test]
fn a_key_in_json_has_the_order_and_the_numbers_of_its_columns() {
    let schema = codec(
        SchemaType::Json,
        r#"{"properties":{"b":{"type":"integer"},"a":{"type":"number"},"c":{"type":["string","null"]}}}"#,
    );
    let columns = [Column::new("A", Type::Double), Column::new("B", Type::Integer)];
    let bytes = encode::write(
        &schema,
        &[Value::Double(12_345_678.0), Value::Integer(2)],
        &columns,
        false,
    );
    assert_eq!(bytes.unwrap(), br#"{"a":1.2345678E7,"b":2}"#);
}

#[test]
fn protobuf_without_a_registry_takes_any_name() {
    let columns = [Column::new("a-b", structure([("1", Type::Integer)]))];
    let codec = super::RowCodec::new(
        &super::Format::new(super::FormatKind::PlainProtobuf),
        &columns,
        RecordSide::Value,
    );
    let row = [Value::Struct([Value::Integer(7)].into())];
    assert_eq!(codec.write(&row).unwrap().unwrap(), [10, 2, 8, 7]);
    assert_eq!(codec.read(&[10, 2, 8, 7]).unwrap(), row);
}

#[test]
fn choices_at_the_root_and_records_within_themselves_keep_their_values() {
    let read = |codec: &Codec, value| {
        let (mut body, columns) = (Vec::new(), columns(codec));
        codec.encode_json(value, &mut body).unwrap();
        let row = decode::read(codec, &body.into(), &columns, false).unwrap();
        String::from_utf8(json::write_row(&row, &columns, false)).unwrap()
    };
    let choices =
        r#"{"oneOf":[{"properties":{"a":{"type":"integer"}}},{"properties":{"b":{"type":"integer"}}}]}"#;
    assert!(read(&codec(SchemaType::Json, choices), r#"{"b":2}"#).ends_with(r#"FIELD.1":{"B":2}}"#));
    assert_eq!(
        read(&avro_of(r#"["null","R"]"#), r#"{"v":{"v":null}}"#),
        r#"{"V":"{\"v\":null}"}"#
    );
}
