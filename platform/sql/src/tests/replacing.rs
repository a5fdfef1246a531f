//! CREATE OR REPLACE of a running query.

use super::driver::Driver;

const REPLACE: &str = "CREATE OR REPLACE TABLE c AS SELECT";

fn counting() -> Driver {
    let mut driver = Driver::default();
    driver
        .run("CREATE STREAM s (g INT, n INT) WITH (KAFKA_TOPIC='s', VALUE_FORMAT='JSON');")
        .unwrap();
    driver
        .run(&format!("{REPLACE} g, COUNT(*) AS c FROM s GROUP BY g;"))
        .unwrap();
    driver.run("INSERT INTO s VALUES (1, 1);").unwrap();
    driver
}

#[test]
fn a_query_with_other_conditions_and_more_columns_keeps_the_state() {
    let mut driver = counting();
    let select = "g, COUNT(*) AS c, COUNT(*) * 10 AS d FROM s WHERE n > 0 GROUP BY g HAVING COUNT(*) > 1";
    let applied = driver.run(&format!("{REPLACE} {select};")).unwrap();
    assert!(applied[0].message.contains("continues with the state"));
    driver
        .run("INSERT INTO s VALUES (1, 0); INSERT INTO s VALUES (1, 1);")
        .unwrap();
    assert_eq!(driver.rows("C"), [r#"1: {"C":1} @0"#, r#"1: {"C":2,"D":20} @0"#]);
}

#[test]
fn a_query_that_cannot_keep_the_state_is_told_why_and_how_to_go_on() {
    let cases = [
        (
            "",
            "g, COUNT(n) AS c FROM s GROUP BY g",
            "other aggregate functions",
        ),
        (
            "",
            "g, COUNT(*) AS c, SUM(n) FROM s GROUP BY g",
            "other aggregate functions",
        ),
        (
            "",
            "n AS g, COUNT(*) AS c FROM s GROUP BY n",
            "by other expressions",
        ),
        (
            "",
            "g, COUNT(*) AS c FROM s WINDOW SESSION (1 HOUR) GROUP BY g",
            "other windows",
        ),
        ("", "g, COUNT(*) AS d FROM s GROUP BY g", "renames"),
        (
            "ALTER STREAM s ADD COLUMN m INT;",
            "g, COUNT(*) AS c FROM s GROUP BY g",
            "other columns by now",
        ),
    ];
    for (before, select, why) in cases {
        let mut driver = counting();
        let error = driver.run(&format!("{before} {REPLACE} {select};")).unwrap_err();
        assert!(
            error.contains(why) && error.contains("TERMINATE CTAS_C_1;"),
            "{select}: {error}"
        );
        let applied = driver
            .run(&format!("TERMINATE CTAS_C_1; {REPLACE} {select};"))
            .unwrap();
        assert_ne!(applied[1].started.as_deref(), Some("CTAS_C_1"));
    }
}
