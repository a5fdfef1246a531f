//! The columns that schemas give, and how they change.

use std::sync::Arc;

use bytes::Bytes;
use klamm_formats::data::Value;
use klamm_formats::{Codec, SchemaType, frame};

use super::{TestEnv, memory_folder, names, read};
use crate::rows::Mode;

#[test]
fn compatible_changes_of_a_schema_go_on_with_old_and_new_records_mixed() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    let versions = [
        (r#"{"name":"n","type":"int"}"#, r#"{"n":1}"#),
        (
            r#"{"name":"s","type":["null","string"]},{"name":"n","type":"long"}"#,
            r#"{"n":5000000000,"s":"a"}"#,
        ),
        (
            r#"{"name":"n","type":"double"},{"name":"S","type":"int"}"#,
            r#"{"n":0.5,"S":2}"#,
        ),
        (r#"{"name":"n","type":"string"}"#, r#"{"n":"text"}"#),
        (
            r#"{"name":"_kafka","type":"boolean"},{"name":"next","type":["null","R"]}"#,
            r#"{"_kafka":true,"next":{"_kafka":false,"next":null}}"#,
        ),
    ];
    let values = versions.map(|(fields, json)| {
        let id = env.register(fields);
        env.encode(id, json)
    });
    let log = [0, 1, 0, 2, 3, 4, 1].map(|version| (None, values[version].clone()));
    for end in [2, 7] {
        let mut table = env.open(&folder, Mode::Append, 1).unwrap();
        env.feed(&mut table, &log[..end]).unwrap();
        env.commit(&mut table).unwrap();
    }
    let table = env.open(&folder, Mode::Append, 1).unwrap();
    assert_eq!(
        names(&table),
        "n_long long, s string, n double, S_ int, n_string string, _kafka_ boolean, next string"
    );
    let (rows, null) = (read(&folder, false), || Value::Null);
    assert_eq!(rows[&2], [null(), null(), Value::Float(1.0)]);
    assert_eq!(rows[&3], [null(), null(), Value::Float(0.5), Value::Int(2)]);
    assert_eq!(rows[&5][6], Value::text(r#"{"_kafka":false,"next":null}"#));
    assert_eq!(rows[&6], [null(), Value::text("a"), Value::Float(5e9)]);
    assert_eq!(rows[&4], [null(), null(), null(), null(), Value::text("text")]);
}

#[test]
fn branches_of_a_union_with_one_name_keep_their_values() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    let [a, b] = ["a", "b"].map(|space| format!(r#"{{"type":"enum","name":"{space}.Id","symbols":["X"]}}"#));
    let id = env.register(&format!(r#"{{"name":"f","type":[{a},{b}]}}"#));
    // The first symbol of the first branch, and of the second.
    let log =
        [[0, 0], [2, 0]].map(|body| (None, Some([&frame::prefix(id as i32), &body[..]].concat().into())));
    let mut table = env.open(&folder, Mode::Append, 1).unwrap();
    env.feed(&mut table, &log).unwrap();
    env.commit(&mut table).unwrap();
    let row = |first, second| vec![Value::Struct(vec![first, second])];
    let rows = [
        (0, row(Value::text("X"), Value::Null)),
        (1, row(Value::Null, Value::text("X"))),
    ];
    assert_eq!(read(&folder, false), rows.into());
}

#[test]
fn protobuf_s_times_keep_their_microseconds() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    let text = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/type/timeofday.proto";
        message R { google.protobuf.Timestamp at = 1; google.type.TimeOfDay opens = 2; }"#;
    let codec = Codec::parse(SchemaType::Protobuf, text, &[], Default::default()).unwrap();
    env.schemas.push(Arc::new(codec));
    // Two seconds and 5,999 nanoseconds; nine hours and 5,999 nanoseconds.
    let body = b"\0\x0a\x05\x08\x02\x10\xef\x2e\x12\x05\x08\x09\x20\xef\x2e";
    let log = [(None, Some([&frame::prefix(0), &body[..]].concat().into()))];
    let mut table = env.open(&folder, Mode::Append, 1).unwrap();
    env.feed(&mut table, &log).unwrap();
    env.commit(&mut table).unwrap();
    assert_eq!(names(&table), "at timestamptz, opens time");
    let row = vec![Value::Int(2_000_005), Value::Int(32_400_000_005)];
    assert_eq!(read(&folder, false), [(0, row)].into());
}

#[test]
fn properties_that_a_json_schema_does_not_declare_are_kept_as_json() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    let text = r#"{"type":"object","properties":{"id":{"type":"integer"}}}"#;
    let codec = Codec::parse(SchemaType::Json, text, &[], Default::default());
    env.schemas.push(Arc::new(codec.unwrap()));
    let value = [&frame::prefix(0)[..], br#"{"id":1,"more":2}"#].concat();
    let mut table = env.open(&folder, Mode::Append, 1).unwrap();
    env.feed(&mut table, &[(None, Some(value.into()))]).unwrap();
    env.commit(&mut table).unwrap();
    assert_eq!(
        read(&folder, false)[&0],
        [Value::Int(1), Value::text(r#"{"more":2}"#)]
    );
}

#[test]
fn a_map_with_an_empty_list_of_properties_keeps_its_members() {
    let map = Value::Map(vec![(Value::text("a"), Value::Int(1))]);
    let json = || Value::text(r#"{"a":1}"#);
    for (members, kind, expected) in [
        (r#""additionalProperties":{"type":"integer"}"#, "map", map),
        (r#""additionalProperties":true"#, "string", json()),
        (r#""patternProperties":{"^a":{}}"#, "string", json()),
    ] {
        let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
        let field = format!(r#"{{"type":"object","properties":{{}},{members}}}"#);
        let text = format!(r#"{{"type":"object","properties":{{"f":{field}}}}}"#);
        let codec = Codec::parse(SchemaType::Json, &text, &[], Default::default());
        env.schemas.push(Arc::new(codec.unwrap()));
        let value = [&frame::prefix(0)[..], br#"{"f":{"a":1}}"#].concat();
        let mut table = env.open(&folder, Mode::Append, 1).unwrap();
        env.feed(&mut table, &[(None, Some(value.into()))]).unwrap();
        env.commit(&mut table).unwrap();
        assert_eq!(names(&table), format!("f {kind}"));
        assert_eq!(read(&folder, false)[&0], [expected]);
    }
}

#[test]
fn the_mapping_of_types_never_changes() {
    let logical = |kind: &str, meaning: &str| format!(r#"{{"type":"{kind}","logicalType":"{meaning}"}}"#);
    let debezium =
        |kind: &str, name: &str| format!(r#"{{"type":"{kind}","connect.name":"io.debezium.time.{name}"}}"#);
    let long_decimal = r#"{"type":"bytes","logicalType":"decimal","precision":39,"scale":1}"#;
    let (micros, text) = (Value::Int, Value::text);
    let cases = [
        (logical("int", "time-millis"), "2", "time", micros(2_000)),
        (
            logical("long", "timestamp-millis"),
            "2",
            "timestamptz",
            micros(2_000),
        ),
        (
            logical("long", "local-timestamp-micros"),
            "2",
            "timestamp",
            micros(2),
        ),
        (logical("long", "timestamp-nanos"), "2", "long", Value::Int(2)),
        (debezium("long", "Timestamp"), "2", "timestamp", micros(2_000)),
        (
            debezium("string", "ZonedTimestamp"),
            r#""1970-01-01T01:00:01+01:00""#,
            "timestamptz",
            micros(1_000_000),
        ),
        (long_decimal.to_owned(), r#""-1.5""#, "string", text("-1.5")),
        (
            r#"{"type":"enum","name":"E","symbols":["A"]}"#.to_owned(),
            r#""A""#,
            "string",
            text("A"),
        ),
        (
            r#"{"type":"record","name":"E","fields":[]}"#.to_owned(),
            "{}",
            "boolean",
            Value::Boolean(true),
        ),
        (r#"["null","int"]"#.to_owned(), "2", "int", Value::Int(2)),
        (
            r#"["int","string"]"#.to_owned(),
            r#""a""#,
            "struct",
            Value::Struct(vec![Value::Null, text("a")]),
        ),
    ];
    for (avro, json, kind, value) in cases {
        let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
        let id = env.register(&format!(r#"{{"name":"f","type":{avro}}}"#));
        let log = [(None, env.encode(id, &format!(r#"{{"f":{json}}}"#)))];
        let mut table = env.open(&folder, Mode::Append, 1).unwrap();
        env.feed(&mut table, &log).unwrap();
        env.commit(&mut table).unwrap();
        assert_eq!(
            (names(&table), read(&folder, false)),
            (format!("f {kind}"), [(0, vec![value])].into()),
            "{avro}"
        );
    }
}

#[test]
fn a_field_with_the_name_of_the_key_s_column_keeps_its_value() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    let id = env.register(r#"{"name":"_key","type":"string"},{"name":"_key_","type":"string"}"#);
    let key = Bytes::from(r#"{"schema":{"type":"string"},"payload":"k"}"#);
    let log = [(Some(key), env.encode(id, r#"{"_key":"a","_key_":"b"}"#))];
    let mut table = env.open(&folder, Mode::Append, 1).unwrap();
    env.feed(&mut table, &log).unwrap();
    env.commit(&mut table).unwrap();
    assert_eq!(read(&folder, false)[&0], ["a", "b", "k"].map(Value::text));
    assert_eq!(names(&table), "_key_ string, _key__ string, _key string");
}
