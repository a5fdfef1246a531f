//! Limits on the work that a short statement can cause.

use std::sync::Arc;

use super::driver::Driver;
use crate::engine::{InputRecord, MemoryStore, RecordErrorKind, Task, TaskOutput, Topology};

fn driver() -> Driver {
    let mut driver = Driver::default();
    let create = "CREATE STREAM s (id INT KEY, n INT, t STRUCT<a INT, b INT>) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='JSON');";
    driver.run(create).unwrap();
    driver
}

#[test]
fn columns_without_names_get_free_ones_up_to_the_bound() {
    let mut driver = driver();
    let mut select = |what: &str| {
        driver
            .run(&format!("CREATE STREAM wide AS SELECT {what} FROM s;"))
            .map(|_| driver.metastore.catalog.sources["WIDE"].value.len())
    };
    let many = |what: &str, count: usize| vec![what; count].join(", ");
    let refused = Err("There are more than 4096 columns".to_owned());
    assert_eq!(select(&format!("*, {}", many("n + 1", 4094))), refused);
    assert_eq!(select(&format!("id, {}", many("t->*", 2048))), refused);
    assert_eq!(select(&format!("*, {}", many("n + 1", 4093))), Ok(4095));
    let columns = &driver.metastore.catalog.sources["WIDE"].value;
    assert_eq!(columns.last().unwrap().name, "KSQL_COL_4092");
    driver
        .run("CREATE STREAM fields AS SELECT id, n + 1, t->a, t->*, n + 2 FROM s;")
        .unwrap();
    let columns = driver.metastore.catalog.sources["FIELDS"].value.iter();
    let names: Vec<_> = columns.map(|column| column.name.as_str()).collect();
    assert_eq!(names, ["KSQL_COL_0", "A", "A_1", "B", "KSQL_COL_1"]);
}

#[test]
fn types_that_double_with_each_statement_have_a_bound() {
    let mut driver = driver();
    driver.run("CREATE TYPE t0 AS STRUCT<a INT, b INT>;").unwrap();
    let mut next = |at: usize| {
        let before = at - 1;
        driver.run(&format!("CREATE TYPE t{at} AS STRUCT<a t{before}, b t{before}>;"))
    };
    let refused = (1..100).find_map(|at| next(at).err());
    assert_eq!(refused.unwrap(), "A type has more than 10000 parts");
}

#[test]
fn a_key_too_large_for_a_store_costs_only_its_record() {
    let mut driver = driver();
    driver
        .run(
            "CREATE TABLE c AS SELECT LPAD('', n, 'x') AS k, COUNT(*) AS c FROM s GROUP BY LPAD('', n, 'x');",
        )
        .unwrap();
    driver.send("s", None, Some(r#"{"n": 70000}"#), 0);
    driver.send("s", None, Some(r#"{"n": 2}"#), 0);
    assert_eq!(driver.rows("C"), [r#""xx": {"C":1} @0"#]);
    assert_eq!(
        driver.faults,
        [RecordErrorKind::TooLarge.with("Skipping a record whose key has more than 32000 bytes")]
    );
}

/// The topology of a query over the streams `s` and `r`, and the tables `t` and `u`.
fn topology_of(statement: &str) -> Arc<Topology> {
    let mut driver = driver();
    let others = "CREATE STREAM r (id INT KEY, n INT) WITH (KAFKA_TOPIC='r', VALUE_FORMAT='JSON');
        CREATE TABLE t (id INT PRIMARY KEY, n INT) WITH (KAFKA_TOPIC='t', VALUE_FORMAT='JSON');
        CREATE TABLE u (id INT PRIMARY KEY, n INT) WITH (KAFKA_TOPIC='u', VALUE_FORMAT='JSON');";
    driver.run(&format!("{others} {statement};")).unwrap();
    Arc::new(Topology::new(
        &driver.metastore.queries.values().next().unwrap().plan.root,
    ))
}

/// A record whose time is its value `n`.
fn record(key: i32, n: i64) -> InputRecord {
    InputRecord {
        timestamp: n,
        key: Some(key.to_be_bytes().to_vec().into()),
        value: Some(format!(r#"{{"n":{n}}}"#).into()),
        ..InputRecord::default()
    }
}

#[test]
fn a_table_function_with_many_results_fails_its_task_when_memory_is_short() {
    let topology = topology_of("CREATE STREAM e AS SELECT id, EXPLODE(GENERATE_SERIES(1, n)) AS e FROM s");
    let mut state = MemoryStore::default();
    let mut task = Task::new(topology, 1, &mut state).with_memory_check(|_| Err("full".into()));
    let mut process = |n| task.process(0, &record(0, n), Default::default(), 0, &mut state);
    assert_eq!(process(1).failure, None);
    let done = process(10_000);
    assert_eq!(
        done.failure.as_deref(),
        Some("the results of one record do not fit: full")
    );
    assert!(done.outputs.is_empty());
}

#[test]
fn windows_and_joins_return_a_large_output_in_parts_also_across_restarts() {
    const COUNT: usize = 3000;
    let joined =
        "STREAM o AS SELECT a.id, b.n FROM s a JOIN r b WITHIN 1 HOUR GRACE PERIOD 1 HOUR ON a.id = b.id";
    let unmatched = "STREAM o AS SELECT a.id, b.n FROM s a LEFT JOIN r b WITHIN 1 SECOND GRACE PERIOD 0 SECONDS ON a.id = b.id";
    let closed = "TABLE o AS SELECT id, COUNT(*) AS c FROM s WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 0 SECONDS) GROUP BY id EMIT FINAL";
    let referred = "TABLE o AS SELECT t.id, u.n FROM t JOIN u ON t.n = u.id";
    for (query, many_topic, keys, last_topic) in [
        (joined, "s", 1, "r"),
        (unmatched, "s", i32::MAX, "r"),
        (closed, "s", i32::MAX, "s"),
        (referred, "t", i32::MAX, "u"),
    ] {
        let topology = topology_of(&format!("CREATE {query}"));
        let input_of = |topic: &str| {
            let mut inputs = topology.inputs.iter();
            inputs
                .position(|input| input.from.source().is_some_and(|source| source.topic == topic))
                .unwrap()
        };
        let mut state = MemoryStore::default();
        let mut task = Task::new(Arc::clone(&topology), 1, &mut state);
        for number in (0..).take(COUNT) {
            let done = task.process(
                input_of(many_topic),
                &record(number % keys, 0),
                Default::default(),
                0,
                &mut state,
            );
            for output in done.outputs {
                let TaskOutput::Repartition {
                    repartition, value, ..
                } = output
                else {
                    panic!("{query} has an early result");
                };
                let subscription = InputRecord {
                    value: Some(value.into()),
                    ..InputRecord::default()
                };
                let input = topology.reader_of(repartition).unwrap();
                task.process(input, &subscription, Default::default(), 0, &mut state);
            }
        }
        let done = task.process(
            input_of(last_topic),
            &record(0, 5000),
            Default::default(),
            5000,
            &mut state,
        );
        let mut parts = vec![done.outputs.len()];
        while task.is_unfinished() {
            task.prepare_commit(&mut state);
            task = Task::new(Arc::clone(&topology), 1, &mut state);
            parts.push(task.resume(5000, &mut state).outputs.len());
        }
        assert_eq!(parts.iter().sum::<usize>(), COUNT, "{query}");
        assert!(parts.iter().all(|rows| *rows <= 1024), "{query}: {parts:?}");
    }
}

#[test]
fn a_row_from_the_far_future_closes_no_window() {
    let mut driver = driver();
    let count =
        "SELECT id, COUNT(*) AS c FROM s WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 0 SECONDS) GROUP BY id";
    driver
        .run(&format!("CREATE TABLE c AS {count} EMIT FINAL;"))
        .unwrap();
    for time_ms in [10, 4_070_908_800_000, 20, 1000] {
        driver.send("s", Some("1"), Some(r#"{"n": 1}"#), time_ms);
    }
    assert_eq!(driver.rows("C"), [r#"1 from 0: {"C":2} @20"#]);
    assert_eq!(driver.faults, []);
}

#[test]
fn a_table_function_stops_when_the_rows_of_a_record_are_too_large() {
    let mut driver = Driver::default();
    let create = "CREATE STREAM s (n INT, text VARCHAR) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='DELIMITED');
                  CREATE STREAM e AS SELECT text, EXPLODE(GENERATE_SERIES(1, n)) AS e FROM s;";
    driver.run(create).unwrap();
    let topology = Topology::new(&driver.metastore.queries.values().next().unwrap().plan.root);
    let mut state = MemoryStore::default();
    let mut task = Task::new(topology.into(), 1, &mut state);
    let mut explode = |count: usize| {
        let record = InputRecord {
            value: Some(format!("{count},{}", "x".repeat(1 << 20)).into()),
            ..InputRecord::default()
        };
        let done = task.process(0, &record, Default::default(), 0, &mut state);
        (done.outputs.len(), done.faults)
    };
    let error = RecordErrorKind::TooLarge.with("Skipping rows: those of one record have more than 256 MiB");
    assert_eq!(explode(10_000), (256, vec![error]));
    assert_eq!(explode(200), (200, vec![]));
}
