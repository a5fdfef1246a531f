//! Which keys are the same, and what Debezium's events do to their rows.

use std::sync::Arc;

use bytes::Bytes;
use klamm_formats::data::Value;
use klamm_formats::{Codec, SchemaType, frame};

use super::{TestEnv, memory_folder, names, raw, read};
use crate::data_file::ParquetReader;
use crate::index::{DeletedPositions, Index};
use crate::index_entry::{ExpectedRow, IndexEntry, KeyChange};
use crate::rows::Mode;

#[test]
fn debezium_s_envelope_is_opened_and_a_key_stays_the_same_under_another_schema() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    let keys = ["int", "long"].map(|kind| env.register(&format!(r#"{{"name":"id","type":"{kind}"}}"#)));
    let row = r#"{"type":"record","name":"V","fields":[{"name":"city","type":"string"}]}"#;
    let source = r#"{"type":"record","name":"io.debezium.connector.postgresql.Source","fields":[]}"#;
    let envelope = env.register(&format!(
        r#"{{"name":"before","type":["null",{row}]}},{{"name":"after","type":["null","V"]}},
           {{"name":"source","type":{source}}},{{"name":"op","type":"string"}}"#
    ));
    let change = |key: usize, id: i32, op: &str, after: &str| {
        let value = format!(r#"{{"before":null,"after":{after},"source":{{}},"op":"{op}"}}"#);
        (
            env.encode(keys[key], &format!(r#"{{"id":{id}}}"#)),
            env.encode(envelope, &value),
        )
    };
    let log = [
        change(0, 9, "r", r#"{"city":"Ulm"}"#),
        (None, change(0, 0, "t", "null").1),
        change(0, 1, "c", r#"{"city":"Graz"}"#),
        change(0, 2, "c", r#"{"city":"Linz"}"#),
        change(0, 3, "c", r#"{"city":"Wels"}"#),
        change(1, 1, "u", r#"{"city":"Wien"}"#),
        change(1, 2, "d", "null"),
        (change(0, 3, "d", "null").0, None),
        (None, change(0, 0, "c", r#"{"city":"Bern"}"#).1),
    ];
    let mut table = env.open(&folder, Mode::Upsert, 1).unwrap();
    for end in [4, 9] {
        env.feed(&mut table, &log[..end]).unwrap();
        env.commit(&mut table).unwrap();
    }
    assert_eq!(names(&table), "city string, _key struct");
    let only = (5, vec![Value::text("Wien"), Value::Struct(vec![Value::Int(1)])]);
    assert_eq!(read(&folder, false), [only].into());
    assert_eq!(Vec::from_iter(read(&folder, true).into_keys()), [8]);
}

#[test]
fn a_key_stays_the_same_whatever_happens_to_its_subject_or_schema() {
    for lacks_subjects in [false, true] {
        let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
        let [value, key] = [(); 2].map(|()| env.register(r#"{"name":"n","type":"int"}"#));
        let encode = |id, n: i32| env.encode(id, &format!(r#"{{"n":{n}}}"#));
        let log = [(1, true), (2, true), (1, true), (2, false), (1, true)]
            .map(|(n, has_value)| (encode(key, n), encode(value, n).filter(|_| has_value)));
        let offsets = |wants_rejects| Vec::from_iter(read(&folder, wants_rejects).into_keys());
        let restart = |env: &mut TestEnv, end: usize| {
            let mut table = env.open(&folder, Mode::Upsert, 1).unwrap();
            env.feed(&mut table, &log[..end]).unwrap();
            env.commit(&mut table).unwrap();
        };
        env.lacks_subjects = lacks_subjects;
        restart(&mut env, 2);
        env.lacks_subjects = !lacks_subjects;
        restart(&mut env, 4);
        assert_eq!(offsets(false), [2]);
        env.schemas.pop();
        restart(&mut env, 5);
        let expected = if lacks_subjects {
            (vec![4], vec![])
        } else {
            (vec![2], vec![4])
        };
        assert_eq!((offsets(false), offsets(true)), expected);
    }
}

#[test]
fn a_key_stays_the_same_when_its_fields_are_reordered_or_renamed() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    let field = |name: &str| format!(r#"{{"name":"{name}","type":["null","int"],"default":null}}"#);
    let [first, reordered, wider, renamed, both] = ["a b", "b a", "new b a", "c a", "a b c"]
        .map(|names| env.register(&Vec::from_iter(names.split(' ').map(field)).join(",")));
    let record = |id, key: &str| (env.encode(id, key), env.encode(first, "{}"));
    let log = [
        record(first, r#"{"a":1,"b":2}"#),
        record(first, r#"{"a":2,"b":1}"#),
        record(first, r#"{"a":3,"b":4}"#),
        record(first, r#"{"a":5,"b":6}"#),
        record(reordered, r#"{"a":1,"b":2}"#),
        (record(wider, r#"{"a":3,"b":4}"#).0, None),
        record(wider, r#"{"a":1,"b":2}"#),
        record(renamed, r#"{"a":2,"c":1}"#),
        record(renamed, r#"{"a":5,"c":6}"#),
        record(both, r#"{"a":5,"b":6,"c":7}"#),
    ];
    for (end, rows) in [
        (4, &[0, 1, 2, 3][..]),
        (5, &[1, 2, 3, 4]),
        (7, &[1, 3, 6]),
        (10, &[6, 7, 8]),
    ] {
        let mut table = env.open(&folder, Mode::Upsert, 1).unwrap();
        env.feed(&mut table, &log[..end]).unwrap();
        env.commit(&mut table).unwrap();
        assert_eq!(Vec::from_iter(read(&folder, false).into_keys()), rows);
    }
    assert_eq!(Vec::from_iter(read(&folder, true).into_keys()), [9]);
}

#[test]
fn a_decimal_key_stays_the_same_under_another_scale() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    let [whole, cents] = [0, 2].map(|scale| {
        let kind = format!(r#"{{"type":"bytes","logicalType":"decimal","precision":12,"scale":{scale}}}"#);
        env.register(&format!(r#"{{"name":"id","type":{kind}}}"#))
    });
    let log = [(whole, "100"), (whole, "7"), (cents, "1.00"), (cents, "7.00")].map(|(schema, id)| {
        let key = env.encode(schema, &format!(r#"{{"id":"{id}"}}"#));
        (key.clone(), key)
    });
    let mut table = env.open(&folder, Mode::Upsert, 1).unwrap();
    env.feed(&mut table, &log).unwrap();
    env.commit(&mut table).unwrap();
    assert_eq!(Vec::from_iter(read(&folder, false).into_keys()), [0, 2, 3]);
}

#[test]
fn an_unchanged_value_of_a_renamed_column_is_null_and_is_reported() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    let mark = "__debezium_unavailable_value";
    let log = [("old", "large"), ("new", mark)].map(|(name, text)| {
        let id = env.register(&format!(r#"{{"name":"{name}","type":"string"}}"#));
        (raw(0, "").0, env.encode(id, &format!(r#"{{"{name}":"{text}"}}"#)))
    });
    let mut table = env.open(&folder, Mode::Upsert, 1).unwrap();
    env.feed(&mut table, &log).unwrap();
    env.commit(&mut table).unwrap();
    assert!(read(&folder, false)[&1].is_empty());
    assert!(table.state.difference().unwrap().contains("lacks a large value"));
}

#[test]
fn the_ids_of_rows_never_change() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    let mut table = env.open(&folder, Mode::Upsert, 1).unwrap();
    env.feed(&mut table, &[raw(0, "a")]).unwrap();
    env.commit(&mut table).unwrap();
    let mut ids = Vec::new();
    let reader = ParquetReader::open(&table.rows.folder, &table.rows.files().next().unwrap().object).unwrap();
    reader.column(7, &mut |_, id| ids.push(id)).unwrap();
    assert_eq!(
        ids,
        [Value::Bytes(Bytes::from_static(
            b"\x0e\xa7\xca\x89\x92\xc5\x8e\xe6\x3d\x62\xd8\xae"
        ))]
    );
}

#[test]
fn an_index_on_the_disk_finds_keys_in_every_block() {
    let scratch = tempfile::tempdir().unwrap();
    let mut index = Index::new(Some(scratch.path().to_owned()));
    let entries =
        (0..10_000).map(|position: u32| IndexEntry::new(u128::from(2 * position + 2) << 32, position));
    index
        .add_file("a", 10_000, entries.collect(), DeletedPositions::default())
        .unwrap();
    (0..21_000)
        .step_by(3)
        .for_each(|id| index.note(KeyChange::deletion(id << 32, 0, ExpectedRow::Any)));
    index.settle(None, false).unwrap();
    let expected = Vec::from_iter((0..10_000).filter(|position| position % 3 == 2));
    assert_eq!(Vec::from_iter(index.take_deletes(false)), [("a", expected)]);
    assert_eq!(scratch.path().read_dir().unwrap().count(), 0);
}

#[test]
fn a_key_that_does_not_fit_the_schema_it_names_is_rejected_only_with_upserts() {
    for (mode, rows, rejects) in [(Mode::Upsert, 2, 2), (Mode::Append, 4, 0)] {
        let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
        let id = env.register(r#"{"name":"n","type":"int"}"#);
        let keys: [&[u8]; 4] = [
            b"\0\0\0\0\x09\x02",
            b"\0\0\0\0\0",
            br#"{"n":1}"#,
            br#"{"schema":null,"payload":1}"#,
        ];
        let log = keys.map(|key| (Some(Bytes::from_static(key)), env.encode(id, r#"{"n":1}"#)));
        let mut table = env.open(&folder, mode, 1).unwrap();
        env.feed(&mut table, &log).unwrap();
        env.commit(&mut table).unwrap();
        assert_eq!((table.rows.rows(), table.rejects.rows()), (rows, rejects));
    }
}

#[test]
fn keys_in_json_and_protobuf_differ_in_what_columns_leave_out_and_not_in_their_schema() {
    let json = r#"{"type":"object","properties":{"a":{"type":"integer"}}}"#;
    let wider = r#"{"type":"object","properties":{"new":{"type":"string"},"a":{"type":"integer"}}}"#;
    let proto = r#"syntax = "proto3"; message K { int32 a = 1; }"#;
    let later = r#"syntax = "proto3"; message Other {} message K { string new = 3; int32 a = 1; }"#;
    // The third key is the first, in the second schema.
    let in_json: [&[u8]; 3] = [br#"{"a":1,"b":1}"#, br#"{"a":1,"b":2}"#, br#"{ "b": 1, "a": 1 }"#];
    let in_proto: [&[u8]; 3] = [
        b"\0\x08\x01\x10\x01",
        b"\0\x08\x01\x10\x02",
        b"\x02\x02\x08\x01\x10\x01",
    ];
    for (language, schemas, keys) in [
        (SchemaType::Json, [json, wider], in_json),
        (SchemaType::Protobuf, [proto, later], in_proto),
    ] {
        let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
        let parse = |text| Arc::new(Codec::parse(language, text, &[], Default::default()).unwrap());
        env.schemas = schemas.map(parse).into();
        let log = [1, 0, 2].map(|at: usize| {
            let key = Bytes::from([&frame::prefix(at as i32 / 2), keys[at]].concat());
            (Some(key.clone()), Some(key))
        });
        let mut table = env.open(&folder, Mode::Upsert, 1).unwrap();
        env.feed(&mut table, &log).unwrap();
        env.commit(&mut table).unwrap();
        assert_eq!(Vec::from_iter(read(&folder, false).into_keys()), [0, 2]);
    }
}
