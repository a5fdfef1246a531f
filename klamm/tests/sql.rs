//! Streaming SQL with a running broker, through its REST interface.

mod sharing;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use crate::running::{Broker, PATIENCE, klamm, lines, next_with};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

const SETTINGS: &[&str] = &[
    "klamm.sql.listeners=http://127.0.0.1:0",
    "group.initial.rebalance.delay.ms=0",
];

/// For the tests that follow each change of an aggregate.
const NO_CACHE: &str = "SET 'cache.max.bytes.buffering'='0';";

const LISTENING: &str = "SQL: listening on http://";

struct Sql {
    address: String,
}

impl Sql {
    fn of(broker: &Broker) -> Sql {
        Sql::in_line(&broker.next_line_with(LISTENING))
    }

    fn in_line(line: &str) -> Sql {
        let address = line.split("http://").nth(1).unwrap().trim().to_owned();
        Sql { address }
    }

    fn post(&self, path: &str, body: &str) -> String {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        // The server itself may wait for long: for a new query to begin, or for open transactions.
        stream.set_read_timeout(Some(4 * PATIENCE)).unwrap();
        let length = body.len();
        let head = format!(
            "POST {path} HTTP/1.1\r\nHost: sql\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n"
        );
        stream
            .write_all(&[head.as_bytes(), body.as_bytes()].concat())
            .unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    /// Starts a query; returns the connection with its response.
    fn pushed(&self, query: &str) -> TcpStream {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let body = format!(r#"{{"ksql":"{query}"}}"#);
        let length = body.len();
        write!(
            stream,
            "POST /query HTTP/1.1\r\nHost: sql\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
        )
        .unwrap();
        let mut head = String::new();
        while !head.contains("queryId") {
            let mut bytes = [0; 1024];
            let count = stream.read(&mut bytes).unwrap();
            head.push_str(std::str::from_utf8(&bytes[..count]).unwrap());
        }
        stream
    }

    fn run(&self, statement: &str) -> String {
        let earliest = r#""streamsProperties":{"ksql.streams.auto.offset.reset":"earliest"}"#;
        self.post("/ksql", &format!(r#"{{"ksql":"{statement}",{earliest}}}"#))
    }

    #[track_caller]
    fn done(&self, statement: &str) {
        let response = self.run(statement);
        assert!(response.starts_with("HTTP/1.1 200"), "{statement}\n{response}");
    }

    /// The whole response to a query that ends. Streams are read from their first record.
    fn selected(&self, query: &str) -> String {
        let body = json!({ "ksql": query, "streamsProperties": { "auto.offset.reset": "earliest" } });
        self.post("/query", &body.to_string())
    }

    /// Checks that the response to a query has exactly these rows.
    #[track_caller]
    fn has_rows(&self, query: &str, wanted: &[&str]) {
        let response = self.selected(query);
        let rows = response
            .lines()
            .filter_map(|line| line.strip_prefix(r#"{"row":{"columns":"#));
        let rows: Vec<_> = rows.filter_map(|row| Some(row.rsplit_once("}}")?.0)).collect();
        assert!(
            response.starts_with("HTTP/1.1 200") && !response.contains("\"errorMessage\""),
            "{response}"
        );
        assert_eq!(rows, wanted, "{query}\n{response}");
    }

    /// Repeats EXPLAIN until the description of the query is as wanted. Waits as long as the query makes progress.
    #[track_caller]
    fn explains(&self, id: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        let (mut begun, mut read) = (Instant::now(), Value::Null);
        loop {
            let response = self.run(&format!("EXPLAIN {id};"));
            let body: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
            let query = &body[0]["queryDescription"];
            if is_wanted(query) {
                return query.clone();
            }
            if query["records"]["read"].as_u64() > read.as_u64() {
                (begun, read) = (Instant::now(), query["records"]["read"].clone());
            }
            assert!(begun.elapsed() < 2 * PATIENCE, "{response}");
        }
    }

    /// Repeats a request until the response contains this text.
    #[track_caller]
    fn gives(&self, query: &str, wanted: &str) {
        let begun = Instant::now();
        loop {
            let response = self.post("/query", &format!(r#"{{"ksql":"{query}"}}"#));
            if response.contains(wanted) {
                return;
            }
            assert!(
                begun.elapsed() < 2 * PATIENCE,
                "{query} gives no {wanted}\n{response}"
            );
        }
    }
}

#[test]
fn queries_run_on_as_records_come_and_survive_the_death_of_the_process() {
    let mut broker = Broker::start(SETTINGS);
    let sql = Sql::of(&broker);
    sql.done(
        "CREATE STREAM user_events (user_id VARCHAR, event_type VARCHAR, timestamp VARCHAR) \
         WITH (KAFKA_TOPIC='events', VALUE_FORMAT='JSON', PARTITIONS=2);",
    );
    sql.done("CREATE STREAM login_events AS SELECT * FROM user_events WHERE event_type = 'user_login';");
    sql.done(
        "CREATE TABLE user_activity AS SELECT user_id, COUNT(*) AS events, COLLECT_LIST(event_type) AS types, \
         MAX(timestamp) AS last_seen FROM user_events GROUP BY user_id;",
    );
    let windowed = "AS SELECT user_id, COUNT(*) AS events FROM user_events WINDOW TUMBLING (SIZE 1 HOUR) \
                    GROUP BY user_id HAVING COUNT(*) > 1;";
    let refused = sql.run(&format!("CREATE STREAM suspicious_activity {windowed}"));
    assert!(
        refused.contains(
            "Your SELECT query produces a TABLE. Please use CREATE TABLE AS SELECT statement instead."
        ),
        "{refused}"
    );
    sql.done(&format!("CREATE TABLE suspicious_activity {windowed}"));
    for (event, day) in [("user_login", 1), ("purchase", 2)] {
        sql.done(&format!(
            "INSERT INTO user_events VALUES ('ann', '{event}', '2026-01-0{day}');"
        ));
    }
    sql.gives(
        "SELECT * FROM login_events;",
        r#"["ann","user_login","2026-01-01"]"#,
    );
    let activity = "SELECT * FROM user_activity WHERE user_id = 'ann';";
    sql.gives(activity, r#"["ann",2,["user_login","purchase"],"2026-01-02"]"#);
    sql.gives("SELECT user_id, events FROM suspicious_activity;", r#"["ann",2]"#);

    // The shell prints results as tables, and streams rows one by one.
    let shell = Command::new(env!("CARGO_BIN_EXE_klamm"))
        .args(["sql", "--server", &format!("http://{}", sql.address)])
        .arg("SET 'auto.offset.reset'='earliest'; SHOW TABLES; SELECT user_id, events FROM user_activity")
        .output()
        .unwrap();
    let reported = String::from_utf8(shell.stdout).unwrap();
    assert!(
        shell.status.success(),
        "{reported}{}",
        String::from_utf8_lossy(&shell.stderr)
    );
    assert!(
        reported.contains("USER_ACTIVITY") && reported.ends_with("USER_ID  EVENTS\nann      2\n"),
        "{reported}"
    );

    let data = broker.take_data();
    drop(broker);
    let broker = Broker::start_in(data, SETTINGS);
    let sql = Sql::of(&broker);
    sql.gives(activity, r#"["ann",2,"#);
    sql.done("INSERT INTO user_events VALUES ('ann', 'user_logout', '2026-01-03');");
    sql.gives(
        activity,
        r#"["ann",3,["user_login","purchase","user_logout"],"2026-01-03"]"#,
    );
}

#[test]
fn a_query_that_goes_on_ends_in_good_order_with_the_broker() {
    let mut broker = Broker::start(SETTINGS);
    let sql = Sql::of(&broker);
    sql.done("CREATE STREAM s (a INT) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='JSON', PARTITIONS=1);");
    let mut response = sql.pushed("SELECT * FROM s EMIT CHANGES;");
    broker.terminate();
    let mut rest = String::new();
    response.read_to_string(&mut rest).unwrap();
    assert!(rest.contains(r#"{"finalMessage":"Query Completed"}]"#), "{rest}");
    assert_eq!(broker.ended(), Some(0));
}

/// `klamm sql-server`, which is killed when it is dropped.
struct Node {
    child: Child,
    sql: Sql,
}

impl Node {
    fn start(broker: &Broker, state: &Path) -> Node {
        Node::with_flags(broker, state, &[])
    }

    fn with_flags(broker: &Broker, state: &Path, flags: &[&str]) -> Node {
        let mut child = Command::new(env!("CARGO_BIN_EXE_klamm"))
            .env("KLAMM_BOOTSTRAP", broker.address.to_string())
            .args(["sql-server", "--listen", "http://127.0.0.1:0", "--state-dir"])
            .arg(state)
            .args(flags)
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let sql = Sql::in_line(&next_with(&lines(child.stderr.take().unwrap()), LISTENING));
        Node { child, sql }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    fn stop(mut self) {
        self.signal(Signal::TERM);
        assert!(self.child.wait().unwrap().success());
    }

    /// Waits until its tasks have read everything, and those that aggregate are in these states. The tasks of the
    /// second sub-topology only repartition.
    #[track_caller]
    fn has_tasks(&self, wanted: [&str; 2]) -> Value {
        self.sql.explains("CTAS_C_2", |query| {
            let tasks = || query["tasks"].as_array().into_iter().flatten();
            let aggregating = tasks().filter(|task| task["task"].as_str().unwrap().starts_with("0_"));
            let mut states: Vec<_> = aggregating.map(|task| task["state"].as_str().unwrap()).collect();
            states.sort_unstable();
            states == wanted && tasks().all(|task| task["lag"] == 0)
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn each_record_counts_once_while_nodes_join_die_return_and_leave() {
    let broker = Broker::start(&["klamm.sql.listeners=", SETTINGS[1]]);
    let [one, other] = ["one", "other"].map(|name| broker.data.path().join(name));
    let produce = || {
        let records: String = (0..300).map(|n| format!("k{}:{n}\n", n % 6)).collect();
        klamm(&broker, "produce s --key-separator :", &records);
    };
    let counts = |node: &Node, count: i32| {
        for key in 0..6 {
            node.sql
                .gives("SELECT * FROM c;", &json!([format!("k{key}"), count]).to_string());
        }
    };
    let first = Node::start(&broker, &one);
    first.sql.done("CREATE STREAM s (k VARCHAR KEY, n INT) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='DELIMITED', PARTITIONS=2);");
    first
        .sql
        .done("CREATE TABLE c AS SELECT k, COUNT(*) AS n FROM s GROUP BY k;");
    produce();
    counts(&first, 50);

    let second = Node::start(&broker, &other);
    produce();
    second.has_tasks(["RUNNING", "STANDBY"]);
    first.has_tasks(["RUNNING", "STANDBY"]);

    produce();
    drop(second);
    let second = Node::start(&broker, &other);
    second.has_tasks(["RUNNING", "STANDBY"]);
    counts(&second, 150);

    first.stop();
    produce();
    second.has_tasks(["RUNNING", "RUNNING"]);
    counts(&second, 200);

    // The first node's copies are a round behind.
    second.stop();
    let first = Node::start(&broker, &one);
    first.has_tasks(["RUNNING", "RUNNING"]);
    first.sql.done("CREATE OR REPLACE TABLE c AS SELECT k, COUNT(*) AS n FROM s WHERE n < 6 GROUP BY k HAVING COUNT(*) > 1;");
    produce();
    counts(&first, 201);
    let query = first.has_tasks(["RUNNING", "RUNNING"]);
    assert_eq!(query["records"]["restored"], 0, "its state is on the disk");

    first.sql.done("DROP TABLE c;");
    assert_eq!(std::fs::read_dir(one.join("queries")).unwrap().count(), 0);
}

/// The values are long, so that the state exceeds its share of a node's memory.
#[test]
#[ignore = "it takes minutes"]
fn a_large_state_stays_exact_while_busy_nodes_are_killed_frozen_and_lose_their_disks() {
    const KEYS: usize = 12_000;
    let broker = Broker::start(&["klamm.sql.listeners=", SETTINGS[1]]);
    let [one, other] = ["one", "other"].map(|name| broker.data.path().join(name));
    let records: String = (0..KEYS)
        .map(|n| format!("{n}:\"{}\"\n", "x".repeat(3000)))
        .collect();
    let produce = || klamm(&broker, "produce s --key-separator :", &records);
    let start = |state: &Path| Node::with_flags(&broker, state, &["--memory-bytes", "268435456"]);
    let first = start(&one);
    first.sql.done("CREATE STREAM s (k VARCHAR KEY, v VARCHAR) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='JSON', WRAP_SINGLE_VALUE=false, PARTITIONS=2);");
    first.sql.done(&format!(
        "{NO_CACHE} CREATE TABLE c AS SELECT k, COUNT(*) AS n, MAX(v) IS NULL AS none FROM s GROUP BY k;"
    ));
    produce();
    let query = first.has_tasks(["RUNNING", "RUNNING"]);
    let sum =
        |name: &str| query["tasks"][0][name].as_u64().unwrap() + query["tasks"][1][name].as_u64().unwrap();
    assert!(sum("memoryBytes") < 32 << 20 && sum("diskBytes") > 0, "{query}");

    produce();
    drop(first);
    let [first, second] = [&one, &other].map(|state| start(state));
    second.has_tasks(["RUNNING", "STANDBY"]);

    produce();
    first.signal(Signal::STOP);
    second.has_tasks(["RUNNING", "RUNNING"]);
    first.signal(Signal::CONT);
    second.has_tasks(["RUNNING", "STANDBY"]);

    produce();
    drop((first, second));
    std::fs::remove_dir_all(&one).unwrap();
    let first = start(&one);
    produce();
    first
        .sql
        .done("CREATE STREAM changes (k VARCHAR KEY, n BIGINT) WITH (KAFKA_TOPIC='C', VALUE_FORMAT='JSON');");
    first.sql.explains("CTAS_C_2", |query| {
        query["records"]["read"].as_u64() >= Some(KEYS as u64)
    });
    first.has_tasks(["RUNNING", "RUNNING"]);
    let changes = first.sql.post("/query", r#"{"ksql":"SELECT n FROM changes;"}"#);
    let counts = [1, 2, 3, 4, 5, 6].map(|n| changes.matches(&format!("[{n}]")).count());
    assert_eq!(counts, [KEYS, KEYS, KEYS, KEYS, KEYS, 0]);
}

#[test]
fn a_stream_meets_a_table_of_many_fetches_as_it_was_at_its_time() {
    let broker = Broker::start(SETTINGS);
    let sql = Sql::of(&broker);
    sql.done(
        "CREATE STREAM s (k VARCHAR KEY, n INT) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='JSON', PARTITIONS=1);",
    );
    sql.done("CREATE TABLE t (k VARCHAR PRIMARY KEY, v VARCHAR) WITH (KAFKA_TOPIC='t', VALUE_FORMAT='DELIMITED', PARTITIONS=1);");
    let filler: String = (0..60)
        .map(|n| format!("{n}:{}\n", "x".repeat(100_000)))
        .collect();
    klamm(
        &broker,
        "produce t --key-separator :",
        &format!("k:old\n{filler}k:new\n"),
    );
    sql.done("INSERT INTO s VALUES ('k', 1);");
    sql.done("CREATE STREAM j AS SELECT s.k, n, v FROM s JOIN t ON s.k = t.k;");
    sql.gives("SELECT * FROM j;", r#"["k",1,"new"]"#);
    let replaced = sql.post(
        "/query",
        r#"{"ksql":"SELECT k FROM t WHERE v = 'old' OR k = '59';"}"#,
    );
    assert!(
        replaced.contains(r#"["59"]"#) && !replaced.contains(r#"["k"]"#),
        "{replaced}"
    );
}

/// A broker with one replica syncs each request of a transaction.
#[test]
fn a_backlog_is_counted_once_and_each_transaction_writes_its_results_together() {
    const RECORDS: usize = 10_000;
    let broker = Broker::start(SETTINGS);
    let sql = Sql::of(&broker);
    sql.done("CREATE STREAM s (n INT) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='JSON', PARTITIONS=1);");
    let records: String = (0..RECORDS).map(|n| format!("{{\"n\":{}}}\n", n % 2)).collect();
    klamm(&broker, "produce s", &records);
    sql.done(&format!(
        "{NO_CACHE} CREATE TABLE c AS SELECT n, COUNT(*) AS total FROM s GROUP BY n;"
    ));
    sql.explains("CTAS_C_2", |query| query["records"]["written"] == RECORDS);
    for n in 0..2 {
        sql.gives(
            &format!("SELECT * FROM c WHERE n = {n};"),
            &format!("[{n},{}]", RECORDS / 2),
        );
    }

    let segment = std::fs::read(broker.data.path().join("data/C-0/00000000000000000000.log")).unwrap();
    let (mut rest, mut batches, mut markers) = (&segment[..], 0, 0);
    // Reserved space may follow the last batch.
    while let Some(length) = rest.get(8..12).filter(|length| **length != [0_u8; 4]) {
        let is_marker = rest[22] & 0x20 != 0;
        markers += usize::from(is_marker);
        batches += usize::from(!is_marker);
        rest = &rest[12 + u32::from_be_bytes(length.try_into().unwrap()) as usize..];
    }
    assert!(
        (1..=2 * markers).contains(&batches),
        "{batches} batches, {markers} markers"
    );
}

/// The query cannot finish before the late record is written: its response is too large for the buffers on its way.
#[test]
fn a_pull_query_ends_with_the_records_that_existed_when_it_began() {
    let broker = Broker::start(SETTINGS);
    let sql = Sql::of(&broker);
    sql.done("CREATE STREAM s (v VARCHAR) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='KAFKA', PARTITIONS=1);");
    klamm(
        &broker,
        "produce s",
        &format!("{}\n", "x".repeat(10_000)).repeat(1500),
    );
    let mut stream = sql.pushed("SELECT * FROM s;");
    stream.read_exact(&mut [0; 5000]).unwrap();
    klamm(&broker, "produce s", "late\n");
    let mut rest = String::new();
    stream.read_to_string(&mut rest).unwrap();
    assert_eq!(rest.matches("x\"]").count(), 1500);
    assert!(!rest.contains("late"));
}

#[test]
fn a_dry_run_shows_rows_and_faults_of_the_last_records_and_creates_nothing() {
    let broker = Broker::start(SETTINGS);
    let sql = Sql::of(&broker);
    sql.done("CREATE STREAM s (n INT) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='DELIMITED', PARTITIONS=1);");
    klamm(&broker, "produce s", "1\n2\nthree\n2\n");
    let create = "CREATE TABLE c AS SELECT n, COUNT(*) AS c FROM s GROUP BY n";
    let told = sql.explains(&format!("{create} SAMPLE 3"), |_| true);
    assert_eq!(told["sample"]["rows"], json!([[2, 2]]), "{told}");
    assert!(
        told["executionPlan"]
            .as_str()
            .unwrap()
            .contains("[ AGGREGATE ] state: COUNT of each key")
    );
    let fault = &told["sample"]["records"]["lastFault"];
    assert!(fault.as_str().unwrap().starts_with("s-0 at offset 2: "), "{told}");
    assert!(!sql.run("SHOW TABLES; SHOW TOPICS;").contains(r#""C""#));

    sql.done(&format!("{NO_CACHE} SET 'num.stream.threads'='2'; {create}"));
    sql.gives("SELECT * FROM c;", "[2,2]");
    sql.explains("CTAS_C_2", |query| {
        query["records"]["written"] == 3 && query["records"]["lastFault"] == *fault
    });
}

#[test]
fn a_query_stops_if_its_changelog_has_an_earlier_encoding_or_is_missing() {
    let broker = Broker::start(SETTINGS);
    let sql = Sql::of(&broker);
    let prefix = "_confluent-ksql-default_query_CTAS_C";
    let create = "CREATE OR REPLACE TABLE c AS SELECT k, COUNT(*) AS n FROM s GROUP BY k;";
    sql.done("CREATE STREAM s (k INT KEY, n INT) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='JSON', PARTITIONS=1);");
    sql.done("INSERT INTO s VALUES (7, 0);");
    klamm(&broker, &format!("topic create {prefix}_2-State-0-changelog"), "");
    sql.done(create);
    sql.explains("CTAS_C_2", |query| {
        query.to_string().contains("an earlier version")
    });

    sql.done(&format!("TERMINATE CTAS_C_2; {create}"));
    sql.gives("SELECT * FROM c;", "[7,1]");
    sql.done("PAUSE CTAS_C_4;");
    klamm(
        &broker,
        &format!("topic delete {prefix}_4-State-0-v2-changelog --execute"),
        "",
    );
    sql.done("RESUME CTAS_C_4;");
    sql.explains("CTAS_C_4", |query| {
        query.to_string().contains("its state is missing")
    });
}

#[test]
fn a_replacement_that_the_first_version_accepted_still_holds() {
    let broker = Broker::start(SETTINGS);
    let sql = Sql::of(&broker);
    let replace = |column: &str| format!("CREATE OR REPLACE STREAM c AS SELECT n AS {column} FROM s;");
    sql.done("CREATE STREAM s (n INT) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='JSON', PARTITIONS=1);");
    sql.done(&replace("apples"));
    let command = json!({ "statement": replace("pears") });
    klamm(
        &broker,
        "produce _confluent-ksql-default__command_topic",
        &format!("{command}\n"),
    );
    sql.explains("CSAS_C_2", |query| query.to_string().contains("PEARS"));
    assert!(sql.run(&replace("plums")).contains("Cannot upgrade query"));
}

#[test]
fn a_pull_query_sees_each_change_of_a_table_and_of_its_topic() {
    let broker = Broker::start(SETTINGS);
    let sql = Sql::of(&broker);
    klamm(&broker, "topic create t --partitions 2", "");
    sql.done(
        "CREATE TABLE t (k STRUCT<id INT> PRIMARY KEY, v STRING) WITH (KAFKA_TOPIC='t', FORMAT='JSON');",
    );
    sql.has_rows("SELECT v FROM t;", &[]);
    let produce = |lines: &str| klamm(&broker, "produce t --key-separator =", lines);
    produce("{\"id\": 1}={\"v\":\"old\"}\n");
    produce("{\"id\":1}={\"v\":\"new\"}\n{\"id\":1}=unreadable\n");
    sql.has_rows("SELECT v FROM t WHERE k->id = 1;", &[r#"["new"]"#]);
    assert!(
        sql.selected("SELECT * FROM t LIMIT 0;")
            .contains("`K` STRUCT<`ID` INTEGER> KEY, `V` STRING\"")
    );

    let value = "x".repeat(1000);
    produce(&String::from_iter(
        (2..500).map(|id| format!("{{\"id\":{id}}}={{\"v\":\"{value}\"}}\n")),
    ));
    assert_eq!(
        sql.selected("SELECT k->id FROM t;").matches("columns").count(),
        499
    );
    sql.has_rows(
        "SELECT k->id FROM t WHERE k->id > 400 LIMIT 2;",
        &["[401]", "[402]"],
    );

    klamm(&broker, "topic delete t --execute", "");
    klamm(&broker, "topic create t", "");
    produce("{\"id\":2}={\"v\":\"other\"}\n");
    sql.has_rows("SELECT v FROM t;", &[r#"["other"]"#]);
    sql.done("ALTER TABLE t ADD COLUMN w INT;");
    sql.has_rows("SELECT v, w FROM t;", &[r#"["other",null]"#]);
}

#[test]
fn a_push_query_tells_about_deletions_and_counts_without_groups() {
    let broker = Broker::start(SETTINGS);
    let sql = Sql::of(&broker);
    sql.done("CREATE TABLE t (k STRING PRIMARY KEY, v INT) WITH (KAFKA_TOPIC='t', VALUE_FORMAT='JSON', PARTITIONS=1);");
    sql.done("INSERT INTO t VALUES ('a', 1); INSERT INTO t VALUES ('b', 0); INSERT INTO t VALUES ('a', 0);");
    sql.has_rows(
        "SELECT v, k AS name FROM t WHERE v > 0 EMIT CHANGES LIMIT 2;",
        &[r#"[1,"a"]"#, r#"[null,"a"],"tombstone":true"#],
    );
    sql.has_rows("SELECT COUNT(*) FROM t EMIT CHANGES LIMIT 1;", &["[2]"]);
}

#[test]
fn a_dropped_row_is_counted_by_its_reason_and_logged_with_a_hint() {
    let broker = Broker::start(SETTINGS);
    let sql = Sql::of(&broker);
    klamm(
        &broker,
        "produce s",
        "{\"kind\":\"a\",\"data\":{\"user_id\":1}}\nnot json\n",
    );
    sql.done("CREATE STREAM s (user_id INT, kind STRING) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='JSON');");
    sql.done("CREATE TABLE c AS SELECT user_id, COUNT(*) AS n FROM s GROUP BY user_id;");
    let told = sql.explains("CTAS_C_2", |query| query["records"]["faults"] == 2);
    let sample = "s-0 at offset 0: Skipping a record whose key in GROUP BY is NULL; the field `user_id` is inside `data`";
    assert_eq!(
        told["records"]["faultsByReason"]["null_key"],
        json!({ "count": 1, "sample": sample })
    );
    sql.has_rows(
        "SELECT message->recordProcessingError->errorMessage, message->deserializationError->`topic` \
         FROM ksql_processing_log EMIT CHANGES LIMIT 2;",
        &[r#"["s-0 at offset 0: the key is NULL",null]"#, r#"[null,"s"]"#],
    );
}
