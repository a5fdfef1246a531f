//! Statements that would lose or mix up data, and the topics that statements get.

use super::driver::Driver;
use crate::upgrade::command_rules;

const DAY_MS: i64 = 86_400_000;

fn driver() -> Driver {
    let mut driver = Driver::default();
    let create = |name, topic| {
        format!("CREATE STREAM {name} (k INT KEY, v INT) WITH (KAFKA_TOPIC='{topic}', FORMAT='JSON');")
    };
    let all = [
        create("s", "s"),
        create("trial", "s"),
        create("system", "_schemas"),
    ];
    driver.run(&all.concat()).unwrap();
    driver.run("CREATE STREAM made AS SELECT * FROM s;").unwrap();
    driver
}

#[test]
fn a_guard_refuses_a_new_statement_and_not_a_stored_one() {
    let replace = |name, columns, topic| {
        format!(
            "CREATE OR REPLACE STREAM {name} (k INT KEY, {columns}) WITH (KAFKA_TOPIC='{topic}', FORMAT='JSON');"
        )
    };
    for (statement, why) in [
        (
            "DROP STREAM trial DELETE TOPIC;",
            "Found other data sources (S) using topic s",
        ),
        (
            "DROP STREAM system DELETE TOPIC;",
            "Cannot delete read-only topic: _schemas",
        ),
        (
            "INSERT INTO system SELECT * FROM s;",
            "Cannot insert into read-only topic",
        ),
        (
            "CREATE STREAM c WITH (KAFKA_TOPIC='__consumer_offsets') AS SELECT * FROM s;",
            "read-only topic",
        ),
        (
            "CREATE TABLE t WITH (RETENTION_MS=1) AS SELECT k, COUNT(*) FROM s GROUP BY k;",
            "Non-windowed tables",
        ),
        (
            "CREATE STREAM c WITH (CLEANUP_POLICY='compact') AS SELECT * FROM s;",
            "is 'delete' here",
        ),
        (
            "CREATE STREAM c AS SELECT * FROM s LIMIT 5;",
            "don't support LIMIT",
        ),
        ("INSERT INTO made SELECT * FROM s LIMIT 5;", "don't support LIMIT"),
        (
            "CREATE STREAM c AS SELECT * FROM s WHERE ABS(v * NULL) > 0;",
            "(V * null). Arithmetic with null",
        ),
        (&replace("s", "v INT", "other"), "differ in its topic"),
        (&replace("s", "v STRING", "s"), "differ in its columns"),
        (&replace("made", "v INT", "MADE"), "writes to `MADE`"),
    ] {
        let mut driver = driver();
        let refused = driver.run(statement).unwrap_err();
        assert!(refused.contains(why), "{refused}");
        driver.metastore.rules = command_rules(Some(3));
        if !(why.contains("LIMIT") || why.contains("Arithmetic")) {
            assert_eq!(driver.run(statement).unwrap_err(), refused);
            driver.metastore.rules = command_rules(Some(2));
        }
        driver.run(statement).unwrap();
    }
    let mut driver = driver();
    assert!(
        driver
            .run("INSERT INTO system VALUES (1, 1);")
            .unwrap_err()
            .contains("read-only topic")
    );
    driver.run(&replace("s", "v INT, w INT", "s")).unwrap();
    let dropped = driver
        .run("DROP STREAM made; DROP STREAM trial; DROP STREAM s DELETE TOPIC;")
        .unwrap();
    assert_eq!(dropped[2].delete_topic.as_ref().unwrap().topic, "s");
}

#[test]
fn a_result_keeps_its_records_as_long_as_its_source_or_its_windows() {
    let topic = |statement: &str, source_days: i64| {
        let topic = driver().run(statement).unwrap().remove(0).topic.unwrap();
        let retention_ms = topic.retention_with(Some((source_days * DAY_MS).max(-1)));
        (topic.policy, retention_ms.map(|ms| ms.div_euclid(DAY_MS)))
    };
    let table = |window| format!("CREATE TABLE t AS SELECT k, COUNT(*) FROM s {window} GROUP BY k;");
    let long = table("WINDOW TUMBLING (SIZE 1 DAY, RETENTION 900 DAYS)");
    assert_eq!(
        topic("CREATE STREAM c AS SELECT * FROM s;", 365),
        ("delete", Some(365))
    );
    assert_eq!(
        topic(
            "CREATE STREAM c WITH (RETENTION_MS=86400000) AS SELECT * FROM s;",
            365
        ),
        ("delete", Some(1))
    );
    assert_eq!(topic(&table(""), 365), ("compact", None));
    assert_eq!(
        topic(&table("WINDOW SESSION (1 HOUR)"), 365),
        ("compact,delete", Some(365))
    );
    assert_eq!(topic(&long, 365), ("compact,delete", Some(900)));
    assert_eq!(topic(&long, 1000), ("compact,delete", Some(1000)));
    assert_eq!(topic(&long, -1), ("compact,delete", Some(-1)));
}
