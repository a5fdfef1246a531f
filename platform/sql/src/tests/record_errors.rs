//! The reasons and hints for records that have no row.

use super::driver::Driver;
use crate::engine::{InputRecord, RecordErrorKind, hint};

fn driver() -> Driver {
    let mut driver = Driver::default();
    let create = "CREATE STREAM s (user_id INT, kind STRING) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='JSON');
                  CREATE TABLE t (id INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC='t', VALUE_FORMAT='JSON');";
    driver.run(create).unwrap();
    driver
}

#[test]
fn a_dropped_row_has_one_fault_with_its_reason() {
    let grouped = "CREATE TABLE r AS SELECT user_id, COUNT(*) FROM s WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 0 SECONDS) GROUP BY user_id;";
    let joined = "CREATE STREAM r AS SELECT id, v FROM s JOIN t ON user_id = id;";
    for (query, topic, value, reasons) in [
        (grouped, "s", r#"{"kind":"a"}"#, &[RecordErrorKind::NullKey][..]),
        (grouped, "s", r#"{"user_id":1}"#, &[RecordErrorKind::Late]),
        (grouped, "s", "{", &[RecordErrorKind::UnreadableValue]),
        (joined, "s", r#"{"kind":"a"}"#, &[RecordErrorKind::NullKey]),
        (joined, "t", r#"{"v":1}"#, &[RecordErrorKind::NullPrimaryKey]),
        (joined, "s", r#"{"user_id":1}"#, &[]),
        (
            "CREATE STREAM r AS SELECT * FROM s;",
            "s",
            r#"{"other":1}"#,
            &[RecordErrorKind::AllNull],
        ),
        (
            "CREATE STREAM r AS SELECT * FROM s PARTITION BY user_id;",
            "s",
            r#"{"kind":"a"}"#,
            &[],
        ),
        (
            "CREATE STREAM r AS SELECT 1 / user_id FROM s;",
            "s",
            r#"{"user_id":0}"#,
            &[RecordErrorKind::Expression],
        ),
    ] {
        let mut driver = driver();
        driver.run(query).unwrap();
        driver.send("s", None, Some(r#"{"user_id":1}"#), 5000);
        driver.send(topic, None, Some(value), 0);
        let found: Vec<_> = driver
            .faults
            .iter()
            .map(|record_error| record_error.reason)
            .collect();
        assert_eq!(found, reasons, "{query} with {value}");
    }
}

#[test]
fn a_hint_says_where_the_fields_are() {
    let driver = driver();
    let of = |name: &str, value: &'static str| {
        let record = InputRecord {
            value: Some(value.into()),
            ..InputRecord::default()
        };
        hint(
            RecordErrorKind::NullKey,
            &driver.metastore.catalog.sources[name],
            &record,
        )
        .unwrap_or_default()
    };
    assert_eq!(
        of("S", r#"{"kind":"a","data":{"user_id":1}}"#),
        "the field `user_id` is inside `data`"
    );
    assert!(of("S", r#"{"schema":{},"payload":{"user_id":1}}"#).contains("Connect's envelope"));
    assert!(of("S", "\0\0\0\0\u{1}").contains("try VALUE_FORMAT AVRO"));
    assert!(of("T", r#"{"id":1,"v":2}"#).starts_with("`ID` is declared as the key"));
    assert_eq!(of("S", r#"{"kind":"a","user_id":null,"data":{"user_id":1}}"#), "");
}

#[test]
fn the_processing_log_is_found_behind_other_queries() {
    let mut driver = driver();
    let create = "CREATE STREAM log (level STRING) WITH (KAFKA_TOPIC='default_ksql_processing_log', VALUE_FORMAT='JSON');
                  CREATE STREAM copied AS SELECT * FROM log;
                  CREATE STREAM again (level STRING) WITH (KAFKA_TOPIC='COPIED', VALUE_FORMAT='JSON');
                  INSERT INTO s SELECT * FROM s;";
    driver.run(create).unwrap();
    let is_fed =
        ["LOG", "COPIED", "AGAIN", "S"].map(|name| driver.metastore.is_fed_by_log(&[name.to_owned()]));
    assert_eq!(is_fed, [true, true, true, false]);
}

#[test]
fn an_outer_join_keeps_a_row_whose_join_column_is_null() {
    let within = "WITHIN 1 HOUR GRACE PERIOD 1 HOUR ON user_id = n";
    for (from, rows) in [
        ("s JOIN t ON user_id = id".to_owned(), 0),
        ("s LEFT JOIN t ON user_id = id".to_owned(), 1),
        (format!("s LEFT JOIN u {within}"), 1),
        (format!("u LEFT JOIN s {within}"), 0),
        (format!("u RIGHT JOIN s {within}"), 1),
        (format!("u FULL JOIN s {within}"), 1),
    ] {
        let mut driver = driver();
        driver
            .run("CREATE STREAM u (n INT) WITH (KAFKA_TOPIC='u', VALUE_FORMAT='JSON');")
            .unwrap();
        driver
            .run(&format!("CREATE STREAM r AS SELECT * FROM {from};"))
            .unwrap();
        driver.send("s", None, Some(r#"{"kind":"guest"}"#), 0);
        let found = driver.rows("R");
        assert_eq!((found.len(), driver.faults.len()), (rows, 1 - rows), "{from}");
        assert!(
            found
                .iter()
                .all(|row| row.starts_with("null") && row.contains("guest")),
            "{found:?}"
        );
    }
}
