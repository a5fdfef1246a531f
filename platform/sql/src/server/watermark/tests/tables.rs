//! The model judges the rows of tables, and the versions that joins find. Its answers are those of a batch query.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::SimCluster;
use super::model::{Upload, row_at};
use super::rules::{SEEDS, number, pick};
use super::scenario::{KEYS, Scenario, table_rows, value_of};
use crate::tests::SeededRng;

fn assert_settled(cluster: &SimCluster, results: &[&str]) {
    assert!(
        cluster.state_keys().all(|key| key[0] > 0 || key[1] > 5),
        "a reorder buffer has left entries"
    );
    assert_eq!(cluster.faults(results), []);
}

/// The values of a column in a table's topic, without those of strays.
fn column(cluster: &SimCluster, topic: &str, name: &str) -> BTreeSet<i64> {
    let values = table_rows(cluster, topic)
        .into_iter()
        .map(|row| number(&row, name));
    values.filter(|value| *value >= 0).collect()
}

/// The ids that a pull query finds, without those of strays.
fn pulled_ids(cluster: &SimCluster, table: &str, rng: &mut SeededRng) -> BTreeSet<i64> {
    let rows = cluster.pull(table, rng).into_iter().filter_map(value_of);
    rows.map(|row| number(&row, "ID")).filter(|id| *id >= 0).collect()
}

/// For each group, the id that `choose` takes of the rows of the stream `a`, which are in the order of their ids.
fn chosen_ids(
    uploads: &[Upload],
    group_of: fn(&Upload) -> i64,
    choose: fn(i64, i64) -> i64,
) -> BTreeSet<i64> {
    let of_group = |group| {
        let rows = uploads
            .iter()
            .filter(|row| row.topic == "a" && group_of(row) == group);
        rows.map(|row| row.id).reduce(choose)
    };
    (0..KEYS).filter_map(of_group).collect()
}

const DERIVED_STREAMS: &str = "
    CREATE STREAM s AS SELECT g, id FROM a PARTITION BY g;
    CREATE STREAM f AS SELECT k, g, id FROM a WHERE g >= 0;
    CREATE STREAM ff AS SELECT * FROM f;";

#[test]
fn the_latest_row_of_a_key_is_that_of_the_latest_time() {
    for mut rng in SeededRng::seeds(2 * SEEDS) {
        let mut scenario = Scenario::in_order(&["a"], &mut rng);
        let uploads = scenario.uploads.clone();
        scenario.add_future_rows("a", &mut rng);
        let (stream, group) = pick(
            &[
                ("a", "k"),
                ("a", "g"),
                ("s", "g"),
                ("f", "k"),
                ("f", "g"),
                ("ff", "k"),
            ],
            &mut rng,
        );
        let topic = if stream == "a" {
            "a".to_owned()
        } else {
            stream.to_uppercase()
        };
        let key = if stream == "s" { "g" } else { "k" };
        let statements = format!(
            "{DERIVED_STREAMS}
             CREATE TABLE r AS SELECT {group}, LATEST_BY_OFFSET(id) AS id, EARLIEST_BY_OFFSET(id) AS first FROM {stream} GROUP BY {group};
             CREATE TABLE declared (k BIGINT PRIMARY KEY, id BIGINT) WITH (KAFKA_TOPIC='{topic}', FORMAT='JSON');
             CREATE TABLE copy AS SELECT * FROM declared;"
        );
        let mut cluster = scenario.run(&statements, "", &mut rng);
        assert_settled(&cluster, &["R", "COPY"]);
        if rng.below(2) == 0 {
            cluster.run("TERMINATE ALL;");
        }
        let [group_of, key_of] = [group, key].map(|name| match name {
            "k" => (|upload| upload.k) as fn(&Upload) -> i64,
            _ => |upload: &Upload| upload.g,
        });
        assert_eq!(
            column(&cluster, "R", "ID"),
            chosen_ids(&uploads, group_of, i64::max)
        );
        assert_eq!(
            column(&cluster, "R", "FIRST"),
            chosen_ids(&uploads, group_of, i64::min)
        );
        assert_eq!(
            column(&cluster, "COPY", "ID"),
            chosen_ids(&uploads, key_of, i64::max)
        );
        for table in ["DECLARED", "COPY"] {
            assert_eq!(
                pulled_ids(&cluster, table, &mut rng),
                column(&cluster, "COPY", "ID"),
                "{table}"
            );
        }
    }
}

#[test]
fn the_later_offset_of_a_partition_wins_whatever_the_times_are() {
    for mut rng in SeededRng::seeds(2 * SEEDS) {
        let mut scenario = Scenario::with_trouble(&["a"], &mut rng);
        scenario.uploads.iter_mut().zip(0..).for_each(|(upload, id)| {
            upload.id = id;
            upload.partition = upload.k as i32 % scenario.partitions;
        });
        let stream = pick(&["a", "f", "ff"], &mut rng);
        let topic = if stream == "a" {
            "a".to_owned()
        } else {
            stream.to_uppercase()
        };
        let statements = format!(
            "{DERIVED_STREAMS}
             CREATE TABLE r AS SELECT k, LATEST_BY_OFFSET(id) AS id, EARLIEST_BY_OFFSET(id) AS first FROM {stream} GROUP BY k;
             CREATE TABLE declared (k BIGINT PRIMARY KEY, id BIGINT) WITH (KAFKA_TOPIC='{topic}', FORMAT='JSON');
             CREATE TABLE copy AS SELECT * FROM declared;"
        );
        let cluster = scenario.run(&statements, "", &mut rng);
        let [first, last] =
            [i64::min, i64::max].map(|choose| chosen_ids(&scenario.uploads, |row| row.k, choose));
        assert_eq!(column(&cluster, "R", "ID"), last);
        assert_eq!(column(&cluster, "R", "FIRST"), first);
        assert_eq!(column(&cluster, "COPY", "ID"), last);
        for table in ["DECLARED", "COPY"] {
            assert_eq!(
                pulled_ids(&cluster, table, &mut rng),
                column(&cluster, "COPY", "ID"),
                "{table}"
            );
        }
        assert_settled(&cluster, &["R", "COPY"]);
    }
}

#[test]
fn copies_and_sums_of_a_table_have_the_latest_row_of_each_key() {
    for mut rng in SeededRng::seeds(SEEDS) {
        let mut scenario = Scenario::in_order(&["t"], &mut rng);
        // These must not make the other rows of their partitions seem later.
        scenario.add_future_rows("t", &mut rng);
        let statements = "
            CREATE TABLE copy AS SELECT k, id FROM t WHERE id >= 0;
            CREATE TABLE sums AS SELECT g, SUM(id) AS id FROM t WHERE id >= 0 GROUP BY g HAVING COUNT(*) > 0;";
        let cluster = scenario.run(statements, "", &mut rng);
        let rows = Vec::from_iter((0..KEYS).filter_map(|k| row_at(&scenario.uploads, "t", k, i64::MAX)));
        assert_eq!(
            column(&cluster, "COPY", "ID"),
            rows.iter().map(|row| row.id).collect()
        );
        let sums = (0..KEYS).filter_map(|g| sum(rows.iter().filter(|row| row.g == g)));
        assert_eq!(column(&cluster, "SUMS", "ID"), sums.collect());
        assert_settled(&cluster, &["COPY", "SUMS"]);
    }
}

fn sum<'a>(rows: impl Iterator<Item = &'a Upload>) -> Option<i64> {
    rows.map(|row| row.id).reduce(|a, b| a + b)
}

/// The rows of the stream `b` up to a time.
fn rows_until(all: &[Upload], time_ms: i64) -> impl Iterator<Item = &Upload> {
    all.iter()
        .filter(move |row| row.topic == "b" && row.time_ms <= time_ms)
}

/// The id that a key has in a table at a time.
type Version = fn(&[Upload], i64, i64) -> Option<i64>;

const OF_TABLE: Version = |all, k, time_ms| Some(row_at(all, "t", k, time_ms)?.id);
const LATEST_BY_KEY: Version = |all, k, time_ms| Some(row_at(all, "b", k, time_ms)?.id);
const SUM_BY_GROUP: Version = |all, g, time_ms| sum(rows_until(all, time_ms).filter(|row| row.g == g));

/// The statements that make a table `v`, with its versions.
const TABLES: [(&str, Version); 13] = [
    ("", OF_TABLE),
    ("CREATE TABLE v AS SELECT k, id FROM t;", OF_TABLE),
    (
        "CREATE TABLE v AS SELECT k, LATEST_BY_OFFSET(id) AS id FROM b GROUP BY k;",
        LATEST_BY_KEY,
    ),
    (
        "CREATE TABLE v AS SELECT g AS k, SUM(id) AS id FROM b GROUP BY g;",
        SUM_BY_GROUP,
    ),
    (
        "CREATE TABLE w AS SELECT g AS k, SUM(id) AS id FROM b GROUP BY g; CREATE TABLE v AS SELECT * FROM w;",
        SUM_BY_GROUP,
    ),
    (
        "CREATE STREAM f AS SELECT * FROM b WHERE g >= 0; CREATE TABLE v AS SELECT k, SUM(id) AS id FROM f GROUP BY k;",
        |all, k, time_ms| sum(rows_until(all, time_ms).filter(|row| row.k == k)),
    ),
    (
        "CREATE STREAM f AS SELECT * FROM b WHERE g >= 0; CREATE TABLE v AS SELECT g AS k, SUM(id) AS id FROM f GROUP BY g;",
        SUM_BY_GROUP,
    ),
    (
        "CREATE STREAM f AS SELECT * FROM b PARTITION BY g; CREATE TABLE v AS SELECT g AS k, SUM(id) AS id FROM f GROUP BY g;",
        SUM_BY_GROUP,
    ),
    (
        "CREATE STREAM f AS SELECT k, id FROM b WHERE g >= 0;
         CREATE TABLE v (k BIGINT PRIMARY KEY, id BIGINT) WITH (KAFKA_TOPIC='F', FORMAT='JSON');",
        LATEST_BY_KEY,
    ),
    (
        "CREATE STREAM f AS SELECT g, id FROM b PARTITION BY g;
         CREATE TABLE v (k BIGINT PRIMARY KEY, id BIGINT) WITH (KAFKA_TOPIC='F', FORMAT='JSON');",
        |all, g, time_ms| Some(rows_until(all, time_ms).filter(|row| row.g == g).last()?.id),
    ),
    (
        "CREATE TABLE v AS SELECT g AS k, SUM(id) AS id FROM t GROUP BY g HAVING COUNT(*) > 0;",
        |all, g, time_ms| {
            let rows = Vec::from_iter((0..KEYS).filter_map(|k| row_at(all, "t", k, time_ms)));
            sum(rows.iter().filter(|row| row.g == g))
        },
    ),
    (
        "CREATE TABLE v AS SELECT t.k AS k, t.id * 1000 + u.id AS id FROM t JOIN u ON t.k = u.k;",
        |all, k, time_ms| Some(row_at(all, "t", k, time_ms)?.id * 1000 + row_at(all, "u", k, time_ms)?.id),
    ),
    (
        "CREATE TABLE v AS SELECT t.k AS k, t.id * 1000 + u.id AS id FROM t JOIN u ON t.g = u.k;",
        |all, k, time_ms| {
            let left = row_at(all, "t", k, time_ms)?;
            Some(left.id * 1000 + row_at(all, "u", left.g, time_ms)?.id)
        },
    ),
];

#[test]
fn a_row_of_a_stream_meets_the_table_as_it_was_at_its_time() {
    for mut rng in SeededRng::seeds(4 * SEEDS) {
        let mut scenario = Scenario::in_order(&["a", "a", "b", "t", "u"], &mut rng);
        let uploads = scenario.uploads.clone();
        for topic in ["a", "b", "t"] {
            if rng.below(2) == 0 {
                scenario.add_future_rows(topic, &mut rng);
            }
        }
        let (create, version) = pick(&TABLES, &mut rng);
        let table = if create.is_empty() { "t" } else { "v" };
        let stream = pick(&["a", "s"], &mut rng);
        let column = pick(&["k", "g"], &mut rng);
        let statements = format!(
            "{create} CREATE STREAM s AS SELECT k, g, id FROM a PARTITION BY g;
             CREATE STREAM r AS SELECT l.{column}, l.id AS id, x.id AS other FROM {stream} l LEFT JOIN {table} x ON l.{column} = x.k;"
        );
        let cluster = scenario.run(&statements, "", &mut rng);
        let results = cluster.records("R").map(|record| value_of(record).unwrap());
        let mut found = Vec::from_iter(results.map(|row| (number(&row, "ID"), number(&row, "OTHER"))));
        found.sort_unstable();
        let count = scenario.uploads.iter().filter(|row| row.topic == "a").count();
        assert_eq!(found.len(), count, "each row is joined once");
        found.retain(|(id, _)| *id >= 0);
        let expected = uploads.iter().filter(|row| row.topic == "a").map(|row| {
            let key = if column == "k" { row.k } else { row.g };
            (row.id, version(&uploads, key, row.time_ms).unwrap_or(-1))
        });
        assert_eq!(found, Vec::from_iter(expected));
        assert_settled(&cluster, &["R", "V", "W"]);
    }
}

#[test]
fn a_change_from_the_future_hides_no_later_change_of_its_key() {
    for mut rng in SeededRng::seeds(2 * SEEDS) {
        let mut scenario = Scenario::in_order(&["a", "t"], &mut rng);
        scenario.is_backlog = false;
        scenario.is_staggered = false;
        scenario.is_prompt = true;
        for upload in &mut scenario.uploads {
            upload.partition = upload.k as i32 % scenario.partitions;
            upload.time_ms = upload.clock_ms + pick(&[0, 0, 0, 0, 0, 0, 2000, 30 * 60_000], &mut rng);
        }
        let (create, table) = pick(
            &[("", "t"), ("CREATE TABLE v AS SELECT k, id FROM t;", "v")],
            &mut rng,
        );
        let statements = format!(
            "{create} CREATE STREAM r AS SELECT a.k, a.id AS id, x.id AS other FROM a LEFT JOIN {table} x ON a.k = x.k;"
        );
        let cluster = scenario.run(&statements, "", &mut rng);
        let results = cluster.records("R").filter_map(value_of);
        let found = BTreeMap::from_iter(results.map(|row| (number(&row, "ID"), number(&row, "OTHER"))));
        for (at, row) in scenario.uploads.iter().enumerate() {
            let is_change = |change: &&Upload| change.topic == "t" && change.k == row.k;
            let previous = scenario.uploads[..at].iter().rfind(is_change);
            // A change from the future may take effect at any time until the next one.
            let mut later = scenario.uploads[at..].iter().filter(is_change);
            let is_certain = [previous, later.next()]
                .iter()
                .flatten()
                .all(|change| !change.is_ahead());
            if row.topic == "a" && !row.is_ahead() && is_certain {
                let expected = previous.filter(|change| !change.is_deletion);
                let written = &scenario.uploads[..=at];
                assert_eq!(
                    found[&row.id],
                    expected.map_or(-1, |change| change.id),
                    "{written:?}"
                );
            }
        }
        assert_settled(&cluster, &["R", "V"]);
    }
}
