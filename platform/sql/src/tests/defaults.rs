//! The defaults and limits of new queries. The queries of earlier releases keep theirs.

use super::driver::Driver;
use crate::engine::RecordErrorKind;
use crate::metastore::CommandRules;
use crate::upgrade::command_rules;

const HOUR_MS: i64 = 3_600_000;

fn with_query(rules: CommandRules, statement: &str) -> Driver {
    let mut driver = Driver::default();
    driver.metastore.rules = rules;
    for name in ["a", "b"] {
        let create =
            format!("CREATE STREAM {name} (k INT KEY, v INT) WITH (KAFKA_TOPIC='{name}', FORMAT='JSON');");
        driver.run(&create).unwrap();
    }
    driver.run(statement).unwrap();
    driver.metastore.rules = CommandRules::default();
    driver
}

fn faults(driver: &Driver) -> Vec<RecordErrorKind> {
    driver.faults.iter().map(|fault| fault.reason).collect()
}

#[test]
fn the_default_grace_period_is_a_day() {
    let windows =
        "CREATE OR REPLACE TABLE r AS SELECT k, COUNT(*) FROM a WINDOW TUMBLING (SIZE 10 HOURS) GROUP BY k;";
    let join = "CREATE OR REPLACE STREAM r AS SELECT a.k, a.v FROM a JOIN b WITHIN 5 HOURS ON a.k = b.k;";
    for (statement, last_ms) in [(windows, 24 * HOUR_MS - 1), (join, 24 * HOUR_MS)] {
        for (rules, longer_ms) in [
            (CommandRules::default(), 10 * HOUR_MS),
            (command_rules(Some(5)), 0),
            (command_rules(Some(4)), 10 * HOUR_MS),
        ] {
            let mut driver = with_query(rules, statement);
            driver.run(statement).unwrap();
            for (later_ms, expected) in [(0, vec![]), (1, vec![RecordErrorKind::Late])] {
                driver.send(
                    "a",
                    Some("1"),
                    Some(r#"{"v": 1}"#),
                    last_ms + longer_ms + later_ms,
                );
                driver.send("a", Some("1"), Some(r#"{"v": 1}"#), 0);
                assert_eq!(faults(&driver), expected, "{statement} {rules:?}");
            }
        }
    }
}

#[test]
fn a_retention_and_emit_final_shorten_the_default_grace_period() {
    for (rules, window, emit, grace_ms) in [
        (CommandRules::default(), "SIZE 1 DAY", "CHANGES", 24 * HOUR_MS),
        (
            CommandRules::default(),
            "SIZE 1 DAY, RETENTION 30 HOURS",
            "CHANGES",
            6 * HOUR_MS,
        ),
        (
            CommandRules::default(),
            "SIZE 1 DAY, RETENTION 1 DAY",
            "CHANGES",
            0,
        ),
        (CommandRules::default(), "SIZE 1 DAY", "FINAL", 30_000),
        (command_rules(Some(5)), "SIZE 1 DAY", "FINAL", 0),
        (command_rules(Some(4)), "SIZE 1 DAY", "FINAL", 0),
    ] {
        let create = format!(
            "CREATE TABLE r AS SELECT k, COUNT(*) FROM a WINDOW TUMBLING ({window}) GROUP BY k EMIT {emit};"
        );
        let mut driver = with_query(rules, &create);
        for (later_ms, expected) in [(-1, vec![]), (0, vec![RecordErrorKind::Late])] {
            driver.send(
                "a",
                Some("1"),
                Some(r#"{"v": 1}"#),
                24 * HOUR_MS + grace_ms + later_ms,
            );
            driver.send("a", Some("1"), Some(r#"{"v": 1}"#), 0);
            assert_eq!(faults(&driver), expected, "{create} {rules:?}");
        }
    }
}

#[test]
fn a_collection_has_all_values_or_counts_those_that_it_leaves_out() {
    for (rules, setting, function, dropped) in [
        (CommandRules::default(), "", "COLLECT_LIST(v)", 0),
        (CommandRules::default(), "", "LATEST_BY_OFFSET(v, 1002)", 0),
        (CommandRules::default(), "", "HISTOGRAM(CAST(v AS STRING))", 2),
        (
            CommandRules::default(),
            "SET 'ksql.functions.collect_set.limit'='3';",
            "COLLECT_SET(v)",
            999,
        ),
        (command_rules(Some(4)), "", "COLLECT_LIST(v)", 2),
    ] {
        let size = if function.starts_with("HISTOGRAM") {
            format!("MAP_KEYS({function})")
        } else {
            function.to_owned()
        };
        let create =
            format!("{setting} CREATE TABLE r AS SELECT k, ARRAY_LENGTH({size}) AS n FROM a GROUP BY k;");
        let mut driver = with_query(rules, &create);
        for v in 0..1002 {
            driver.send("a", Some("1"), Some(&format!(r#"{{"v": {v}}}"#)), 0);
        }
        assert_eq!(
            driver.rows("R").pop().unwrap(),
            format!(r#"1: {{"N":{}}} @0"#, 1002 - dropped)
        );
        assert_eq!(
            faults(&driver),
            vec![RecordErrorKind::TooLarge; dropped],
            "{function}"
        );
    }
}

#[test]
fn a_limit_that_cuts_merged_sessions_short_is_counted() {
    let mut driver = with_query(
        CommandRules::default(),
        "SET 'ksql.functions.collect_set.limit'='1';
         CREATE TABLE r AS SELECT k, COLLECT_SET(v) FROM a WINDOW SESSION (1 SECOND) GROUP BY k;",
    );
    for (v, time_ms) in [(1, 0), (2, 2000), (1, 1000)] {
        driver.send("a", Some("1"), Some(&format!(r#"{{"v": {v}}}"#)), time_ms);
    }
    assert_eq!(faults(&driver), [RecordErrorKind::TooLarge]);
}

#[test]
fn a_new_aggregate_has_a_record_cache() {
    let count = "TABLE r AS SELECT k, COUNT(*) FROM a GROUP BY k";
    let finals = "TABLE r AS SELECT k, COUNT(*) FROM a WINDOW TUMBLING (SIZE 1 HOUR) GROUP BY k EMIT FINAL";
    let set = |bytes| format!("SET 'cache.max.bytes.buffering'='{bytes}';");
    for (rules, setting, query, expected) in [
        (CommandRules::default(), String::new(), count, 10_000_000),
        (CommandRules::default(), set(0), count, 0),
        (CommandRules::default(), String::new(), finals, 0),
        (CommandRules::default(), set(5), "STREAM r AS SELECT * FROM a", 0),
        (command_rules(Some(5)), String::new(), count, 0),
        (command_rules(Some(5)), set(5), count, 5),
    ] {
        let create = format!("{setting} CREATE OR REPLACE {query};");
        let mut driver = with_query(rules, &create);
        driver.run(&create).unwrap();
        let replacement = driver.metastore.queries.values().next().unwrap();
        assert_eq!(
            replacement.plan.cache_bytes(&replacement.settings),
            expected,
            "{create} {rules:?}"
        );
    }
}

#[test]
fn protobuf_keeps_null_unless_its_query_is_older() {
    let option = |name| format!(", VALUE_PROTOBUF_NULLABLE_REPRESENTATION='{name}'");
    for (rules, option, average) in [
        (CommandRules::default(), String::new(), "5.0"),
        (CommandRules::default(), option("optional"), "5.0"),
        (CommandRules::default(), option("WRAPPER"), "5.0"),
        (command_rules(Some(5)), String::new(), "2.5"),
    ] {
        let create = format!(
            "CREATE OR REPLACE STREAM p WITH (VALUE_FORMAT='PROTOBUF_NOSR'{option}) AS SELECT * FROM a;"
        );
        let mut driver = with_query(rules, &create);
        driver.run(&create).unwrap();
        driver
            .run("CREATE TABLE r WITH (VALUE_FORMAT='JSON') AS SELECT k, AVG(v) AS n FROM p GROUP BY k;")
            .unwrap();
        for v in ["10", "0", "null", "null"] {
            driver.send("a", Some("1"), Some(&format!(r#"{{"v": {v}}}"#)), 0);
        }
        assert_eq!(
            driver.rows("R").pop().unwrap(),
            format!(r#"1: {{"N":{average}}} @0"#),
            "{create}"
        );
    }
}
