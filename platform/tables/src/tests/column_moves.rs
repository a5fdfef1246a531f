//! A field whose type changes keeps its values in the column with its name.

use klamm_formats::data::Value;
use klamm_formats::{SchemaType, decimal};

use super::{TestEnv, memory_folder, names, raw, read};
use crate::rows::Mode;

#[test]
fn whole_numbers_move_to_the_column_of_fractions_wherever_the_commits_fall() {
    let values = [
        (0, r#"{"price":10,"lines":[{"kg":1}]}"#),
        (1, r#"{"price":20}"#),
        (2, r#"{"price":30}"#),
        (1, r#"{"price":21}"#),
        (3, r#"{"price":9.5,"lines":[{"kg":0.5}]}"#),
        (4, r#"{"price":40}"#),
    ];
    let log = values.map(|(key, value)| raw(key, value));
    for mode in [Mode::Append, Mode::Upsert] {
        for ends in [&[1, 6][..], &[3, 4, 5, 6], &[3, 6]] {
            let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
            env.infers_columns = true;
            for end in ends {
                assert!(env.write(&folder, mode, &log[..*end]).column_warnings.is_empty());
            }
            let table = env.open(&folder, mode, 1).unwrap();
            assert_eq!(names(&table), "price_long long, lines list, price double");
            let rows = read(&folder, false);
            let mut prices = vec![10.0, 20.0, 30.0, 21.0, 9.5, 40.0];
            prices.retain(|price| mode == Mode::Append || *price != 20.0);
            let found = rows.values().map(|row| [row[0].clone(), row[2].clone()]);
            assert!(found.eq(prices.into_iter().map(|price| [Value::Null, Value::Float(price)])));
            let line = Value::Struct(vec![Value::Null, Value::Float(1.0)]);
            assert_eq!(rows[&0][1], Value::Array(vec![line]));
        }
    }
}

#[test]
fn a_number_passes_each_wider_decimal() {
    let ((_, folder), mut env, mut log) = (memory_folder(), TestEnv::default(), Vec::new());
    let with_scale =
        |scale| format!(r#"{{"type":"bytes","logicalType":"decimal","precision":9,"scale":{scale}}}"#);
    let kinds = [
        r#""int""#.to_owned(),
        with_scale(1),
        with_scale(3),
        r#""int""#.to_owned(),
    ];
    for (kind, json) in kinds.iter().zip(["1", "2.5", "3.125", "4"]) {
        let id = env.register(&format!(r#"{{"name":"n","type":{kind}}}"#));
        log.push((None, env.encode(id, &format!(r#"{{"n":{json}}}"#))));
        env.write(&folder, Mode::Append, &log);
    }
    let table = env.open(&folder, Mode::Append, 1).unwrap();
    assert_eq!(names(&table), "n_int int, n_decimal decimal, n decimal");
    let texts = read(&folder, false).into_values().map(|row| match &row[..] {
        [Value::Null, Value::Null, Value::Bytes(unscaled)] => decimal::to_text(unscaled, 3),
        other => panic!("{other:?}"),
    });
    assert_eq!(Vec::from_iter(texts), ["1.000", "2.500", "3.125", "4.000"]);
}

#[test]
fn after_a_migration_and_its_snapshot_the_column_with_the_name_has_the_values() {
    let ((_, folder), mut env, mut log) = (memory_folder(), TestEnv::default(), Vec::new());
    for (kind, json, columns) in [
        ("long", "1700000000", "v long"),
        ("string", r#""2023-11-14""#, "v_long long, v string"),
        ("long", "19675", "v long, v_string string"),
    ] {
        let id = env.register(&format!(
            r#"{{"name":"before","type":["null",{{"type":"record","name":"V","fields":[{{"name":"v","type":"{kind}"}}]}}]}},
               {{"name":"after","type":["null","V"]}},{{"name":"op","type":"string"}},
               {{"name":"source","type":{{"type":"record","name":"io.debezium.Source","fields":[]}}}}"#
        ));
        let event = format!(r#"{{"before":null,"after":{{"v":{json}}},"source":{{}},"op":"r"}}"#);
        log.push((raw(0, "").0, env.encode(id, &event)));
        assert_eq!(names(&env.write(&folder, Mode::Upsert, &log)), columns);
    }
    assert_eq!(read(&folder, false), [(2, vec![Value::Int(19675)])].into());
}

#[test]
fn an_integer_beyond_63_bits_is_text_in_a_second_column() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    let id = env.register_text(SchemaType::Json, r#"{"properties":{"hash":{"type":"integer"}}}"#);
    let large = r#"{"hash":9223372036854775808}"#;
    let log = [
        (None, env.encode(id, r#"{"hash":1}"#)),
        (None, env.encode(id, large)),
        raw(0, large),
    ];
    assert_eq!(
        names(&env.write(&folder, Mode::Append, &log)),
        "hash long, hash_string string"
    );
    let wide = vec![Value::Null, Value::text("9223372036854775808")];
    assert_eq!(
        read(&folder, false),
        [(0, vec![Value::Int(1)]), (1, wide.clone()), (2, wide)].into()
    );
}
