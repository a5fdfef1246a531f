//! Statements like those of users.

use super::driver::Driver;
use crate::language::STACK_BYTES;

const EVENTS: &str = "
    -- A stream from a topic.
    CREATE STREAM user_events (
        user_id BIGINT,
        event_type VARCHAR,
        data VARCHAR,
        timestamp VARCHAR
    ) WITH (
        kafka_topic='events',
        value_format='JSON'
    );

    -- Logins alone.
    CREATE STREAM login_events AS
    SELECT user_id, data, timestamp
    FROM user_events
    WHERE event_type = 'user_login';

    -- All that a user did.
    CREATE TABLE user_activity AS
    SELECT
        user_id,
        COUNT(*) as event_count,
        COLLECT_LIST(event_type) as event_types,
        MAX(timestamp) as last_activity
    FROM user_events
    GROUP BY user_id;";

/// Users with more than ten logins in an hour.
const SUSPICIOUS: &str = "suspicious_activity AS
    SELECT
        user_id,
        COUNT(*) as login_count,
        WINDOWEND as window_end
    FROM login_events
    WINDOW TUMBLING (SIZE 1 HOUR)
    GROUP BY user_id
    HAVING COUNT(*) > 10;";

fn event(driver: &mut Driver, user: i32, kind: &str, at: i64) {
    let value = format!(
        r#"{{"user_id": {user}, "event_type": "{kind}", "data": {{"n": 1}}, "timestamp": "t{at:02}"}}"#
    );
    driver.send("events", None, Some(&value), at);
}

/// Logins are filtered, users counted, and a user with many logins in an hour is found.
#[test]
fn events_are_filtered_counted_and_watched_by_the_hour() {
    let mut driver = Driver::default();
    driver.run(EVENTS).unwrap();
    let error = driver.run(&format!("CREATE STREAM {SUSPICIOUS}")).unwrap_err();
    assert_eq!(
        error,
        "Invalid result type. Your SELECT query produces a TABLE. Please use CREATE TABLE AS SELECT statement instead."
    );
    driver.run(&format!("CREATE TABLE {SUSPICIOUS}")).unwrap();
    for at in 1..=12 {
        event(&mut driver, 123, "user_login", at);
    }
    event(&mut driver, 456, "user_login", 13);
    for at in 14..=16 {
        event(&mut driver, 123, "purchase", at);
    }
    assert_eq!(driver.rows("LOGIN_EVENTS").len(), 13);
    assert_eq!(
        driver.rows("LOGIN_EVENTS")[0],
        r#"null: {"USER_ID":123,"DATA":"{\"n\":1}","TIMESTAMP":"t01"} @1"#
    );
    let activity = driver.rows("USER_ACTIVITY");
    let last = activity.last().unwrap();
    assert!(
        last.starts_with(r#"123: {"EVENT_COUNT":15,"EVENT_TYPES":["user_login","#),
        "{last}"
    );
    assert!(
        last.ends_with(r#""purchase"],"LAST_ACTIVITY":"t16"} @16"#),
        "{last}"
    );
    assert_eq!(
        driver.rows("SUSPICIOUS_ACTIVITY"),
        [
            r#"123 from 0: {"LOGIN_COUNT":11,"WINDOW_END":3600000} @11"#,
            r#"123 from 0: {"LOGIN_COUNT":12,"WINDOW_END":3600000} @12"#,
        ]
    );
    assert_eq!(driver.faults, []);
}

/// Trees are processed by recursion, on threads with this much stack.
#[test]
fn the_deepest_expressions_that_are_taken_fit_on_the_stack() {
    let run = || {
        let mut driver = Driver::default();
        driver.run(
            "CREATE STREAM s (a INT, b BOOLEAN) WITH (kafka_topic='s', value_format='JSON', partitions=1);",
        )?;
        let long = vec!["a"; 500].join(" + ");
        let deep = format!("{}a{}", "ABS(".repeat(30), ")".repeat(30));
        driver.run(&format!(
            "CREATE STREAM t AS SELECT {long} AS long, {deep} AS deep FROM s WHERE {}b;",
            "NOT ".repeat(500)
        ))?;
        driver.send("s", None, Some(r#"{"a": 1, "b": true}"#), 0);
        assert_eq!(driver.rows("T"), [r#"null: {"LONG":500,"DEEP":1} @0"#]);
        Ok::<_, String>(())
    };
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run);
    thread.unwrap().join().unwrap().unwrap();
}

#[test]
fn a_row_is_in_a_bounded_number_of_windows() {
    let mut driver = Driver::default();
    driver.run(EVENTS).unwrap();
    let hop = |advance| {
        format!(
            "CREATE TABLE hops AS SELECT user_id, COUNT(*) AS n FROM user_events
             WINDOW HOPPING (SIZE 1 DAY, ADVANCE BY {advance}) GROUP BY user_id;"
        )
    };
    let error = driver.run(&hop("1 MILLISECOND")).unwrap_err();
    assert!(error.contains("86400000 windows"), "{error}");
    driver.run(&hop("1 MINUTE")).unwrap();
}

/// The window after the last one would begin after the end of time.
#[test]
fn a_record_with_the_last_timestamp_is_in_its_windows() {
    let mut driver = Driver::default();
    driver.run(EVENTS).unwrap();
    driver
        .run(
            "CREATE TABLE hourly AS SELECT user_id, COUNT(*) AS n FROM user_events
             WINDOW TUMBLING (SIZE 1 HOUR) GROUP BY user_id;",
        )
        .unwrap();
    driver.send("events", None, Some(r#"{"user_id": 1}"#), i64::MAX);
    let rows = driver.rows("HOURLY");
    assert!(matches!(&rows[..], [row] if row.contains(r#""N":1"#)), "{rows:?}");
}

/// Each level has four times the parts of the one within.
#[test]
fn a_short_statement_with_a_gigantic_type_is_refused_at_once() {
    let mut driver = Driver::default();
    driver.run(EVENTS).unwrap();
    let nested = (0..20).fold("ARRAY[1]".to_owned(), |inner, _| {
        format!("TRANSFORM({inner}, x => STRUCT(a := x, b := x, c := x, d := x))")
    });
    let error = driver.run(&format!(
        "CREATE STREAM big AS SELECT {nested} AS x FROM user_events;"
    ));
    let error = error.unwrap_err();
    assert!(error.contains("more than 10000 parts"), "{error}");
}

/// Other statements wait for them.
#[test]
fn values_that_need_much_computation_are_refused() {
    let mut driver = Driver::default();
    driver.run(EVENTS).unwrap();
    let series = "GENERATE_SERIES(1, 10000)";
    let work = format!("REDUCE({series}, 0, (s, x) => REDUCE({series}, s, (t, y) => t + y))");
    let insert = format!("INSERT INTO user_events (user_id) VALUES ({work});");
    let error = driver.run(&insert).unwrap_err();
    assert!(error.contains("too much computation"), "{error}");
}
