//! The model judges the windows of the engine, and its joins of streams. `KLAMM_SQL_SEEDS=0..500` runs more seeds.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::cluster::SimCluster;
use super::model::{Fate, Path, Row, Upload};
use super::scenario::{Scenario, table_rows, value_of};
use crate::engine::RecordErrorKind;
use crate::tests::SeededRng;

pub(super) const SEEDS: u64 = 12;

pub(super) fn pick<T: Copy>(choices: &[T], rng: &mut SeededRng) -> T {
    choices[rng.below(choices.len() as i64) as usize]
}

pub(super) fn number(row: &Value, column: &str) -> i64 {
    row[column].as_i64().unwrap_or(-1)
}

fn late_count(cluster: &SimCluster, results: &[&str]) -> usize {
    let faults = cluster.faults(results);
    assert!(faults.iter().all(|kind| *kind == RecordErrorKind::Late));
    faults.len()
}

/// The ids in each window of `R`, by its group and start. With `is_final`, no window may be written twice.
fn windows_of(cluster: &SimCluster, is_final: bool) -> BTreeMap<(i64, i64), Vec<i64>> {
    let rows = table_rows(cluster, "R");
    assert!(
        !is_final || rows.len() == cluster.records("R").count(),
        "a final result is repeated"
    );
    let ids = |row: &Value| {
        let mut ids = Vec::from_iter(row["IDS"].as_array().unwrap().iter().filter_map(Value::as_i64));
        ids.sort_unstable();
        ids
    };
    rows.iter()
        .map(|row| ((number(row, "GRP"), number(row, "S")), ids(row)))
        .collect()
}

fn window_query(from: &str, group: &str, window: &str, condition: &str, is_final: bool) -> String {
    format!(
        "CREATE TABLE r AS SELECT {group}, AS_VALUE({group}) AS grp, WINDOWSTART AS s, COLLECT_LIST(id) AS ids FROM {from}
         WINDOW {window} {condition} GROUP BY {group} EMIT {};",
        if is_final { "FINAL" } else { "CHANGES" }
    )
}

#[test]
fn windows_count_each_row_that_is_not_late_and_close_by_the_watermark() {
    const SIZE_MS: i64 = 10_000;
    for mut rng in SeededRng::seeds(4 * SEEDS) {
        let scenario = Scenario::with_trouble(&["a"], &mut rng);
        let condition = pick(&["", "WHERE id % 3 > 0"], &mut rng);
        let earlier = match rng.below(4) {
            0 => format!("CREATE STREAM s AS SELECT k, g, id FROM a {condition};"),
            1 => format!("CREATE STREAM s AS SELECT k, g, id FROM a {condition} PARTITION BY g;"),
            _ => String::new(),
        };
        let group = pick(&["k", "g"], &mut rng);
        let advance_ms = pick(&[SIZE_MS, SIZE_MS / 2], &mut rng);
        let grace_ms = pick(&[0, 5000, 60_000], &mut rng);
        let is_final = rng.below(2) == 0;
        let window = format!(
            "HOPPING (SIZE {SIZE_MS} MILLISECONDS, ADVANCE BY {advance_ms} MILLISECONDS, GRACE PERIOD {grace_ms} MILLISECONDS)"
        );
        let query = match earlier.is_empty() {
            true => window_query("a", group, &window, condition, is_final),
            false => window_query("s", group, &window, "", is_final),
        };
        let cluster = scenario.run(&(earlier.clone() + &query), "", &mut rng);
        assert!(!cluster.sorts("R"));

        let is_keyed = group == "k" && !earlier.contains("PARTITION");
        let path = Path {
            is_direct: earlier.is_empty(),
            // Behind a filter, it is the partitions of the filter's result that keep their windows open.
            is_keyed: is_keyed && (earlier.is_empty() || scenario.is_placed),
        };
        let sources = scenario.sources(&["a"], !earlier.is_empty(), |upload| {
            condition.is_empty() || upload.id % 3 > 0
        });
        let mut windows: BTreeMap<(i64, i64), Vec<Row>> = BTreeMap::new();
        for row in &sources.rows {
            let Upload { k, g, time_ms, .. } = row.upload;
            let last_start = time_ms / advance_ms * advance_ms;
            for start in (last_start - SIZE_MS + advance_ms..=last_start).step_by(advance_ms as usize) {
                windows
                    .entry((if group == "k" { k } else { g }, start))
                    .or_default()
                    .push(*row);
            }
        }
        let mut found = windows_of(&cluster, is_final);
        // The rows that are missing from the result, and those of open windows that may be.
        let (mut missing, mut unknown) = (0, 0);
        for (window, rows) in &windows {
            let closes_ms = window.1 + SIZE_MS + grace_ms;
            let fate = |row: &Row| row.fate(closes_ms, path, &sources.rows);
            let own_ms = |time_ms: Option<i64>| time_ms.filter(|_| is_keyed).unwrap_or(i64::MAX);
            let Some(ids) = found.remove(window).or((!is_final).then(Vec::new)) else {
                let slowest_ms = if path.is_keyed {
                    rows.iter().map(|row| sources.partition_min_ms(row)).min()
                } else {
                    Some(sources.key_ms(window.0))
                };
                let is_due = sources.watermark_min_ms().min(own_ms(slowest_ms)) >= closes_ms;
                assert!(
                    !is_due || rows.iter().all(|row| fate(row) != Fate::Counts),
                    "{window:?} stays open: {rows:?}"
                );
                unknown += rows.iter().filter(|row| fate(row) != Fate::Counts).count();
                continue;
            };
            let partitions_ms = rows.iter().map(|row| sources.partition_max_ms(row));
            let latest_ms = partitions_ms.max().filter(|_| path.is_keyed);
            assert!(
                !is_final || sources.watermark_max_ms().min(own_ms(latest_ms)) >= closes_ms,
                "{window:?} has closed early"
            );
            for row in rows {
                let count = ids.iter().filter(|id| **id == row.upload.id).count();
                let allowed = match fate(row) {
                    Fate::Counts => 1..=1,
                    Fate::MayBeLate => 0..=1,
                    Fate::IsLate => 0..=0,
                };
                assert!(
                    allowed.contains(&count),
                    "{window:?} has {row:?} {count} times: {:?}",
                    fate(row)
                );
            }
            missing += rows.len() - ids.len();
        }
        assert_eq!(found, BTreeMap::new());
        assert!(
            (missing..=missing + unknown).contains(&late_count(&cluster, &["R", "J"])),
            "each late row is counted"
        );
    }
}

#[test]
fn sessions_have_the_rows_within_their_gap() {
    const GAP_MS: i64 = 6000;
    for mut rng in SeededRng::seeds(SEEDS) {
        let scenario = Scenario::in_order(&["a"], &mut rng);
        let group = pick(&["k", "g"], &mut rng);
        let is_final = rng.below(2) == 0;
        let window = format!("SESSION ({GAP_MS} MILLISECONDS, GRACE PERIOD 0 SECONDS)");
        let cluster = scenario.run(&window_query("a", group, &window, "", is_final), "", &mut rng);
        let sources = scenario.sources(&["a"], false, |_| true);
        let group_of = |row: &Row| if group == "k" { row.upload.k } else { row.upload.g };
        let mut rows = sources.rows.clone();
        rows.sort_by_key(group_of);
        let mut found = windows_of(&cluster, is_final);
        for session in
            rows.chunk_by(|a, b| group_of(a) == group_of(b) && b.upload.time_ms - a.upload.time_ms <= GAP_MS)
        {
            let last = session.last().unwrap();
            let closes_ms = last.upload.time_ms + GAP_MS + 1;
            let [own_min_ms, own_max_ms] = match group {
                "k" => [sources.partition_min_ms(last), sources.partition_max_ms(last)],
                _ => [i64::MAX; 2],
            };
            match found.remove(&(group_of(last), session[0].upload.time_ms)) {
                Some(ids) => {
                    assert_eq!(ids, Vec::from_iter(session.iter().map(|row| row.upload.id)));
                    assert!(!is_final || sources.watermark_max_ms().min(own_max_ms) >= closes_ms);
                }
                None => assert!(
                    is_final && sources.watermark_min_ms().min(own_min_ms) < closes_ms,
                    "{session:?}"
                ),
            }
        }
        assert_eq!(found, BTreeMap::new());
        assert_eq!(late_count(&cluster, &["R", "J"]), 0);
    }
}

#[test]
fn rows_of_two_streams_meet_unless_one_is_late() {
    const WITHIN_MS: i64 = 8000;
    for mut rng in SeededRng::seeds(2 * SEEDS) {
        let scenario = Scenario::with_trouble(&["a", "b"], &mut rng);
        let is_outer = rng.below(2) == 0;
        let column = pick(&["k", "g"], &mut rng);
        let grace_ms = pick(&[0, 5000], &mut rng);
        let statements = format!(
            "CREATE STREAM j AS SELECT a.k AS k, a.g AS g, a.id AS id, b.id AS other FROM a {} JOIN b
             WITHIN {WITHIN_MS} MILLISECONDS GRACE PERIOD {grace_ms} MILLISECONDS ON a.k = b.{column};
             {}",
            if is_outer { "LEFT" } else { "INNER" },
            window_query(
                "j",
                "g",
                "TUMBLING (SIZE 10 SECONDS, GRACE PERIOD 0 SECONDS)",
                "",
                false
            ),
        );
        let cluster = scenario.run(&statements, "", &mut rng);
        assert!(!cluster.sorts("J"));
        let sources = scenario.sources(&["a", "b"], false, |_| true);
        let may_be_late = |row: &Row, grace_ms: i64| row.followed_ms > row.upload.time_ms + grace_ms;
        let results = cluster.records("J").map(|record| value_of(record).unwrap());
        let results: Vec<_> = results
            .map(|row| (number(&row, "ID"), number(&row, "OTHER")))
            .collect();
        let mut found: BTreeSet<_> = results.iter().copied().collect();
        assert_eq!(found.len(), results.len(), "a result is repeated");
        let mut is_wrong = false;
        for left in sources.rows.iter().filter(|row| row.upload.topic == "a") {
            let matches = |right: &&Row| {
                let Upload {
                    topic, k, g, time_ms, ..
                } = right.upload;
                topic == "b"
                    && left.upload.k == if column == "k" { k } else { g }
                    && (time_ms - left.upload.time_ms).abs() <= WITHIN_MS
            };
            let is_unmatched = found.remove(&(left.upload.id, -1));
            for right in sources.rows.iter().filter(matches) {
                let has_met = found.remove(&(left.upload.id, right.upload.id));
                // Rule 4: the join keeps its rows for an idle partition. Only the wait of an outer join ends.
                let is_out_of_order = |row: &Row| row.partition_max_ms > row.upload.time_ms + grace_ms;
                assert!(
                    has_met || is_out_of_order(left) || is_out_of_order(right),
                    "{left:?} misses {right:?}"
                );
                assert!(
                    !is_unmatched || may_be_late(left, grace_ms) || may_be_late(right, grace_ms),
                    "{left:?} has not waited for {right:?}"
                );
                is_wrong |= !has_met || is_unmatched;
            }
            let closes_ms = left.upload.time_ms + WITHIN_MS + grace_ms + 1;
            let is_due = is_outer && sources.watermark_min_ms() >= closes_ms;
            assert!(
                is_unmatched || !is_due || sources.rows.iter().any(|row| matches(&row)),
                "{left:?} has no result"
            );
            assert!(
                !is_unmatched || is_outer && sources.watermark_max_ms() >= closes_ms,
                "{left:?} is emitted early"
            );
        }
        assert_eq!(found, BTreeSet::new());
        assert!(
            !is_wrong || late_count(&cluster, &["J"]) > 0,
            "a miss is not counted"
        );
        // Windows wait for the rows that the join holds back.
        if !sources.rows.iter().any(|row| may_be_late(row, 0)) {
            assert_eq!(
                windows_of(&cluster, false).values().flatten().count(),
                results.len()
            );
            assert_eq!(late_count(&cluster, &["R", "J"]), 0);
        }
    }
}

#[test]
fn rows_that_a_where_removes_close_no_window_even_behind_another_query() {
    for mut rng in SeededRng::seeds(SEEDS) {
        let mut scenario = Scenario::in_order(&["a"], &mut rng);
        let count = scenario.uploads.len();
        // With several partitions, a wrong time upstream ends the watermark's wait for its own.
        scenario.partitions = 1;
        scenario
            .uploads
            .iter_mut()
            .for_each(|upload| upload.partition = 0);
        scenario.add_strays("a", 45 * 60_000, &mut rng);
        let window = "TUMBLING (SIZE 10 SECONDS, GRACE PERIOD 0 SECONDS)";
        let query = window_query(
            pick(&["a", "s"], &mut rng),
            pick(&["k", "g"], &mut rng),
            window,
            "WHERE id >= 0",
            false,
        );
        let cluster = scenario.run(
            &format!("CREATE STREAM s AS SELECT * FROM a; {query}"),
            "",
            &mut rng,
        );
        assert_eq!(windows_of(&cluster, false).values().flatten().count(), count);
    }
}
