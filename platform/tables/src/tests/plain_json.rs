//! JSON that names no schema.

use bytes::Bytes;
use klamm_formats::SchemaType;
use klamm_formats::data::Value;

use super::{TestEnv, memory_folder, names, offsets, raw, read};
use crate::rows::Mode;

fn log_of(values: &[&str]) -> Vec<(Option<Bytes>, Option<Bytes>)> {
    Vec::from_iter(
        values
            .iter()
            .map(|value| (None, Some(Bytes::from(value.to_string())))),
    )
}

/// The columns and rows of these values, with a new writer for each.
fn infer(values: &[&str]) -> (String, Vec<Vec<Value>>) {
    let ((_, folder), mut env, log) = (memory_folder(), TestEnv::default(), log_of(values));
    env.infers_columns = true;
    let mut columns = String::new();
    for end in 1..=log.len() {
        columns = names(&env.write(&folder, Mode::Append, &log[..end]));
    }
    (columns, read(&folder, false).into_values().collect())
}

#[test]
fn columns_grow_with_the_members_and_another_type_gets_a_second_column() {
    let (columns, rows) = infer(&[
        "\u{feff}{\"n\": 1, \"user\": {\"name\": \"é\"}, \"tags\": [], \"none\": null}\r\n",
        r#"{"n":0.5,"user":{"vip":true},"tags":["a",null],"N":2,"_kafka":3,"_key":4,"_rest":5,"a.b":6}"#,
        r#"{"n":"many","schema":1,"payload":2}"#,
    ]);
    let first =
        "n_long long, user struct, n double, tags list, N_ long, _kafka_ long, _key_ long, _rest long";
    assert_eq!(
        columns,
        format!("{first}, a_b long, n_string string, schema long, payload long")
    );
    assert_eq!(
        rows[0],
        [
            Value::Null,
            Value::Struct(vec![Value::text("é"), Value::Null]),
            Value::Float(1.0)
        ]
    );
    let tags = Value::Array(vec![Value::text("a"), Value::Null]);
    let user = Value::Struct(vec![Value::Null, Value::Boolean(true)]);
    assert_eq!(rows[1][..4], [Value::Null, user, Value::Float(0.5), tags]);
    assert_eq!(rows[2][9], Value::text("many"));
}

/// A value without the nulls at the end of its structs.
fn trimmed(value: Value) -> Value {
    match value {
        Value::Array(items) => Value::Array(items.into_iter().map(trimmed).collect()),
        Value::Struct(mut fields) => {
            fields.truncate(
                fields
                    .iter()
                    .rposition(|field| !field.is_null())
                    .map_or(0, |last| last + 1),
            );
            Value::Struct(fields.into_iter().map(trimmed).collect())
        }
        value => value,
    }
}

#[test]
fn new_columns_at_any_depth_go_into_the_open_file() {
    let values = [
        r#"{"user":{"tags":["a","b"]},"lines":[{"parts":[[1,2],[]]},null,{"parts":null},{"parts":[[3]]}]}"#,
        r#"{"lines":[]}"#,
        r#"{"user":{}}"#,
        r#"{"user":{"id":1},"lines":[{"sku":"x","box":{"sizes":[{"w":1},null]}},{}]}"#,
        r#"{"lines":[{"box":{"sizes":[]}},{"box":{"sizes":[{"h":2}],"open":true}}],"more":[{"a":1}]}"#,
        r#"{"last":1}"#,
    ];
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    env.infers_columns = true;
    let table = env.write(&folder, Mode::Append, &log_of(&values));
    assert_eq!(table.rows.files().count(), 1);
    let trim = |rows: Vec<Vec<Value>>| Vec::from_iter(rows.into_iter().map(Value::Struct).map(trimmed));
    assert_eq!(
        trim(read(&folder, false).into_values().collect()),
        trim(infer(&values).1)
    );
}

#[test]
fn the_json_null_deletes_a_row_unless_the_table_keeps_bytes() {
    for (infers_columns, rows) in [(true, &[][..]), (false, &[1])] {
        let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
        env.infers_columns = infers_columns;
        env.write(&folder, Mode::Upsert, &[raw(0, r#"{"n":1}"#), raw(0, " null\n")]);
        assert_eq!(offsets(&folder), rows);
    }
}

#[test]
fn a_number_that_its_schema_s_double_rounds_is_also_kept_as_json() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    env.register_text(
        SchemaType::Json,
        r#"{"type":"object","properties":{"n":{"type":"number"}}}"#,
    );
    let values = [r#"{"n":0.1}"#, r#"{"n":9007199254740993}"#];
    env.write(&folder, Mode::Append, &log_of(&values));
    let rows = read(&folder, false);
    assert_eq!((rows[&0].len(), &rows[&1][1]), (1, &Value::text(values[1])));
}

#[test]
fn a_value_that_fits_no_column_is_kept_as_json() {
    let deep = format!(r#"{{"a":{}1{}}}"#, "[".repeat(40), "]".repeat(40));
    for (value, rest) in [
        (r#"{"a": [1, "b"]}"#, r#"{"a":[1,"b"]}"#),
        (r#"{"a":18446744073709551616}"#, r#"{"a":18446744073709551616}"#),
        (
            r#"{"a":{"b":1,"c":0.1234567890123456789012}}"#,
            r#"{"a":{"c":0.1234567890123456789012}}"#,
        ),
        (r#"{"a":1e999,"b":1e-999}"#, r#"{"a":1e999,"b":1e-999}"#),
        (r#"{"a":"\ud83d"}"#, r#"{"a":"\ud83d"}"#),
        (r#"{"a":{"b":[{}]}}"#, r#"{"a":{"b":[{}]}}"#),
        (&*deep, &*deep),
        ("[1]", "[1]"),
    ] {
        let (columns, rows) = infer(&[value]);
        assert!(columns.ends_with("_rest string"), "{columns}");
        assert_eq!(rows[0].last(), Some(&Value::text(rest)));
    }
}

#[test]
fn names_that_are_data_do_not_fill_the_table() {
    let members = Vec::from_iter((0..1_100).map(|at| format!(r#""m{at}":1"#))).join(",");
    let row = infer(&[&format!("{{{members}}}")]).1.remove(0);
    let Some(Value::String(rest)) = row.last() else {
        panic!("no rest")
    };
    assert!(row.len() <= 1_000);
    assert_eq!(row.len() - 1 + rest.matches(':').count(), 1_100);
}

#[test]
fn a_whole_number_gets_a_double_if_a_fraction_follows_soon() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    env.infers_columns = true;
    let table = env.write(
        &folder,
        Mode::Append,
        &log_of(&[r#"{"id":1,"price":10}"#, "no JSON", r#"{"price":9.5}"#]),
    );
    assert_eq!(
        (&*names(&table), table.rejects.rows()),
        ("id long, price double", 1)
    );
}

#[test]
fn a_table_with_bytes_suggests_the_setting_and_then_keeps_them_beside_the_columns() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    let log = log_of(&[r#"{"value":1}"#, r#"{"value":2}"#]);
    let table = env.write(&folder, Mode::Append, &log[..1]);
    assert_eq!(
        (&*names(&table), table.translator.can_infer_columns()),
        ("value binary", true)
    );
    env.infers_columns = true;
    let table = env.write(&folder, Mode::Append, &log);
    assert_eq!(
        (&*names(&table), table.translator.can_infer_columns()),
        ("value binary, value_long long", false)
    );
    assert_eq!(
        read(&folder, false)[&1],
        [Value::Bytes(r#"{"value":2}"#.into()), Value::Int(2)]
    );
}

const VISIT: &str = r#"{"type":"object","properties":{"at":{"type":"string","format":"date-time"},
    "day":{"type":"string","format":"date"},"user":{"type":"object","properties":{"id":{"type":"integer"}}}}}"#;

#[test]
fn the_subject_s_json_schema_gives_the_columns_and_undeclared_members_are_kept() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    env.register_text(SchemaType::Json, VISIT);
    let at = "1970-01-01T00:00:01Z";
    let first = format!(r#"{{"at":"{at}","user":{{"id":1,"vip":true}},"more":[2]}}"#);
    let log = log_of(&[&first, r#"{"at":5}"#, &first]);
    let table = env.write(&folder, Mode::Append, &log[..2]);
    assert_eq!(
        (&*names(&table), table.rejects.rows()),
        ("at string, day string, user struct, _rest string", 1)
    );
    env.infers_columns = true;
    assert_eq!(names(&env.write(&folder, Mode::Append, &log)), names(&table));
    let rest = Value::text(r#"{"user":{"vip":true},"more":[2]}"#);
    let row = vec![
        Value::text(at),
        Value::Null,
        Value::Struct(vec![Value::Int(1)]),
        rest,
    ];
    assert_eq!(read(&folder, false), [(0, row.clone()), (2, row)].into());
}

#[test]
fn with_the_setting_a_json_schema_s_formats_are_times() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    env.register_text(SchemaType::Json, VISIT);
    env.infers_columns = true;
    let log = log_of(&[
        r#"{"at":"1970-01-01T01:00:01+01:00","day":"1969-12-31"}"#,
        r#"{"at":"noon"}"#,
    ]);
    let table = env.write(&folder, Mode::Append, &log);
    assert_eq!(
        names(&table),
        "at timestamptz, day date, user struct, at_string string"
    );
    let rows = read(&folder, false);
    assert_eq!(
        (&rows[&0][..], &rows[&1][3]),
        (&[Value::Int(1_000_000), Value::Int(-1)][..], &Value::text("noon"))
    );
}

#[test]
fn unions_inside_unions_take_bounded_work() {
    let ((_, folder), mut env) = (memory_folder(), TestEnv::default());
    let branch = r##"{"type":"object","properties":{"left":{"$ref":"#"}}}"##;
    env.register_text(
        SchemaType::Json,
        &format!(r#"{{"oneOf":[{branch},{branch},{branch}]}}"#),
    );
    let value = format!(r#"{}{{"more":1}}{}"#, r#"{"left":"#.repeat(30), "}".repeat(30));
    env.write(&folder, Mode::Append, &log_of(&[&value]));
    let row = read(&folder, false).remove(&0).unwrap();
    assert!(matches!(row.last(), Some(Value::String(rest)) if rest.contains(r#""more":1"#)));
}

/// The warnings after a commit for each value. Another writer has to find the same ones.
fn warnings(values: &[&str]) -> String {
    let (_, folder) = memory_folder();
    let mut env = TestEnv {
        infers_columns: true,
        ..TestEnv::default()
    };
    let mut warnings = Vec::new();
    for end in 1..=values.len() {
        warnings = env
            .write(&folder, Mode::Append, &log_of(&values[..end]))
            .column_warnings;
    }
    assert_eq!(
        env.open(&folder, Mode::Append, 1).unwrap().column_warnings,
        warnings
    );
    warnings.join("; ")
}

#[test]
fn a_table_warns_if_a_column_lacks_values_of_its_field() {
    assert_eq!(
        warnings(&[r#"{"price":9.5,"_kafka":1}"#, r#"{"price":10,"Price":1}"#]),
        ""
    );
    let articles = Vec::from_iter((0..1_000).map(|number| format!(r#""a{number}":1"#)));
    let wide = format!(r#"{{"amounts":{{{}}}}}"#, articles.join(","));
    for (values, expected) in [
        (
            [r#"{"price":9007199254740993}"#, r#"{"price":9.5}"#],
            "(price_long and price)",
        ),
        (
            [r#"{"lines":[{"n":1}]}"#, r#"{"lines":[{"n":"1"}]}"#],
            "(lines.element.n and lines.element.n_string)",
        ),
        (
            [r#"{"id":1}"#, r#"{"id":12345678901234567891}"#],
            "of their member, and are only in _rest",
        ),
        ([&wide, r#"{"coupon":"spring"}"#], "no more than 1000 columns"),
    ] {
        let found = warnings(&values);
        assert!(found.contains(expected), "{found}");
    }
}
