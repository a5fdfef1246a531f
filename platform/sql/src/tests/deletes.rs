//! DELETE FROM makes a query forget a key, or is refused.

use super::driver::Driver;
use crate::engine::{KeyAction, KeyRequest};
use crate::language::{self, Statement};
use crate::value::{Value, encode_row};

fn with_query(statement: &str) -> Driver {
    let mut driver = Driver::default();
    let sources = "CREATE STREAM s (k INT KEY, v INT) WITH (KAFKA_TOPIC='s', FORMAT='JSON');
                   CREATE STREAM other (k INT KEY, w INT) WITH (KAFKA_TOPIC='other', FORMAT='JSON');
                   CREATE TABLE t (k INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC='t', FORMAT='JSON');
                   CREATE TABLE u (k INT PRIMARY KEY, w INT) WITH (KAFKA_TOPIC='u', FORMAT='JSON');";
    driver.run(sources).unwrap();
    driver.run(statement).unwrap();
    driver
}

fn send(driver: &mut Driver, topic: &str, key: i32, v: i32, time_ms: i64) {
    driver.send(
        topic,
        Some(&key.to_string()),
        Some(&format!(r#"{{"v": {v}}}"#)),
        time_ms,
    );
}

/// Leaves only the records that the table `r` gets from here on.
fn forget_rows(driver: &mut Driver) {
    driver.written.remove("R");
}

#[test]
fn an_aggregate_begins_anew_with_a_deleted_key_and_keeps_the_others() {
    let mut driver = with_query("CREATE TABLE r AS SELECT k, COLLECT_LIST(v) AS vs FROM s GROUP BY k;");
    send(&mut driver, "s", 1, 10, 5);
    send(&mut driver, "s", 2, 20, 6);
    forget_rows(&mut driver);
    driver
        .run("DELETE FROM r WHERE k = 1; DELETE FROM r WHERE 3 = r.k;")
        .unwrap();
    send(&mut driver, "s", 1, 11, 7);
    send(&mut driver, "s", 2, 21, 8);
    assert_eq!(
        driver.rows("R"),
        ["1: null @5", r#"1: {"VS":[11]} @7"#, r#"2: {"VS":[20,21]} @8"#]
    );
}

#[test]
fn a_key_of_several_columns_is_found_in_any_order() {
    let mut driver = with_query("CREATE TABLE r AS SELECT v, k, COUNT(*) AS n FROM s GROUP BY k, v;");
    send(&mut driver, "s", 1, 2, 0);
    send(&mut driver, "s", 2, 1, 0);
    forget_rows(&mut driver);
    driver.run("DELETE FROM r WHERE v = 2 AND k = 1;").unwrap();
    assert_eq!(driver.rows("R"), [r#"{"K":1,"V":2}: null @0"#]);
}

#[test]
fn a_group_that_having_hides_is_forgotten_without_a_tombstone() {
    let mut driver =
        with_query("CREATE TABLE r AS SELECT k, SUM(v) AS n FROM s GROUP BY k HAVING SUM(v) > 10;");
    send(&mut driver, "s", 1, 10, 0);
    driver.run("DELETE FROM r WHERE k = 1;").unwrap();
    send(&mut driver, "s", 1, 1, 0);
    assert_eq!(driver.rows("R"), [""; 0]);
}

#[test]
fn all_windows_of_a_key_are_forgotten() {
    let select = "CREATE TABLE r AS SELECT k, SUM(v) AS n FROM s WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 2 SECONDS) GROUP BY k";
    let changes = [
        "1 from 0: null @500",
        "1 from 1000: null @1500",
        r#"1 from 1000: {"N":4} @1600"#,
        r#"3 from 9000: {"N":0} @9000"#,
    ];
    let finals = [r#"2 from 0: {"N":8} @500"#, r#"1 from 1000: {"N":4} @1600"#];
    for (emit, expected) in [("CHANGES", &changes[..]), ("FINAL", &finals[..])] {
        let mut driver = with_query(&format!("{select} EMIT {emit};"));
        for (key, v, time_ms) in [(1, 1, 500), (2, 8, 500), (1, 2, 1500)] {
            send(&mut driver, "s", key, v, time_ms);
        }
        forget_rows(&mut driver);
        driver.run("DELETE FROM r WHERE k = 1;").unwrap();
        send(&mut driver, "s", 1, 4, 1600);
        send(&mut driver, "s", 3, 0, 9000);
        assert_eq!(driver.rows("R"), expected, "{emit}");
    }
}

#[test]
fn a_filter_of_a_table_forgets_its_copy_of_the_row() {
    let mut driver = with_query("CREATE TABLE r AS SELECT * FROM t WHERE v > 0;");
    send(&mut driver, "t", 1, 1, 5);
    driver.run("DELETE FROM r WHERE k = 1;").unwrap();
    send(&mut driver, "t", 1, 0, 6);
    assert_eq!(driver.rows("R"), [r#"1: {"V":1} @5"#, "1: null @5"]);
}

#[test]
fn a_row_is_written_again_as_the_state_has_it() {
    let mut driver = with_query("CREATE TABLE r AS SELECT v, COUNT(*) AS n FROM t GROUP BY v;");
    send(&mut driver, "t", 1, 7, 5);
    let sink = driver.metastore.queries.values().next().unwrap().sink.clone();
    driver.apply_request(
        &KeyRequest::new(KeyAction::Rewrite, &sink, &[Value::Integer(7)]),
        "R",
    );
    send(&mut driver, "t", 2, 7, 6);
    assert_eq!(
        driver.rows("R"),
        [r#"7: {"N":1} @5"#, r#"7: {"N":1} @5"#, r#"7: {"N":2} @6"#]
    );
}

#[test]
fn a_struct_key_is_named_as_a_whole_or_by_its_fields() {
    let driver = with_query(
        "CREATE TABLE r (k STRUCT<a BIGINT, b STRING> PRIMARY KEY, v INT) WITH (KAFKA_TOPIC='r', FORMAT='JSON');",
    );
    for condition in ["k->b = 'x' AND k->a = 1", "k = STRUCT(a := 1, b := 'x')"] {
        let parsed = language::statements(&format!("DELETE FROM r WHERE {condition};")).unwrap();
        let Statement::Delete { table, filter } = &parsed[0].statement else {
            panic!("it is a DELETE");
        };
        let (_, key) = crate::delete::target(&driver.metastore.catalog, table, filter.as_ref(), 0).unwrap();
        let expected = Value::Struct([Value::BigInt(1), Value::text("x")].into());
        assert_eq!(encode_row(&key), encode_row(&[expected]), "{condition}");
    }
}

#[test]
fn what_cannot_be_deleted_rightly_is_refused() {
    let count = "CREATE TABLE r AS SELECT k, COUNT(*) AS n FROM s GROUP BY k;";
    let whole_key = "as in WHERE K = ...";
    for (setup, delete, reason) in [
        (count, "r", whole_key),
        (count, "r WHERE k > 1", whole_key),
        (count, "r WHERE k = 1 OR k = 2", whole_key),
        (count, "r WHERE k = 1 AND k = 2", whole_key),
        (count, "r WHERE k = 1 AND n = 1", whole_key),
        (count, "r WHERE k = NULL", "is NULL"),
        (count, "s WHERE k = 1", "it is a stream"),
        (count, "missing WHERE k = 1", "unknown table"),
        (&format!("{count} PAUSE ALL;"), "r WHERE k = 1", "is paused"),
        (
            &format!(
                "{count} CREATE TABLE alias (k INT PRIMARY KEY, n BIGINT) WITH (KAFKA_TOPIC='R', FORMAT='JSON');"
            ),
            "alias WHERE k = 1",
            "the query of another table",
        ),
        (
            "CREATE SOURCE TABLE r (k INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC='r', FORMAT='JSON');",
            "r WHERE k = 1",
            "read-only table",
        ),
        (
            "CREATE TABLE r AS SELECT v, COUNT(*) FROM t GROUP BY v;",
            "r WHERE v = 1",
            "aggregates the rows of a table",
        ),
        (
            "CREATE TABLE r AS SELECT t.k AS k, v, w FROM t JOIN u ON t.k = u.k;",
            "r WHERE k = 1",
            "joins the rows of other tables",
        ),
        (
            "CREATE TABLE r AS SELECT v, COUNT(*) FROM s JOIN other WITHIN 1 HOUR ON s.k = other.k GROUP BY v;",
            "r WHERE v = 1",
            "a join between streams",
        ),
    ] {
        let refusal = with_query(setup)
            .run(&format!("DELETE FROM {delete};"))
            .unwrap_err();
        assert!(refusal.contains(reason), "{delete}: {refusal}");
    }
}

#[test]
fn a_delete_waits_for_each_query_after_those_before_it() {
    let driver = with_query(
        "CREATE STREAM a AS SELECT * FROM s; CREATE STREAM b AS SELECT * FROM a; CREATE STREAM unrelated AS SELECT * FROM a;
         CREATE TABLE r AS SELECT a.k, COUNT(*) FROM a JOIN b WITHIN 1 HOUR ON a.k = b.k GROUP BY a.k;",
    );
    let upstream = driver
        .metastore
        .queries_upstream_of(driver.metastore.source("R").unwrap(), |_, _| true);
    assert_eq!(
        Vec::from_iter(upstream.iter().map(|query| &query.into)),
        ["A", "B", "R"]
    );
}
