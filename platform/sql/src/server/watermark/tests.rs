use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use klamm_client::admin::CommittedOffset;
use klamm_client::consumer::ConsumedRecord;
use klamm_protocol::Str;

use super::closing_limit::{IDLE_MS, OVERDUE_MS};
use super::dataflow::{Dataflow, InputOrder, OrderPlan};
use super::progress::{OrderStamp, ProgressSnapshot};
use super::reorder_buffer::{BufferKeys, ReorderBuffer, SortPosition};
use super::{InputProgress, InputSorter, SortedInput, Stage, WriterOrder};
use crate::engine::{InputRecord, MemoryStore, Topology};
use crate::language;
use crate::metastore::Metastore;
use crate::server::partition_group::{NO_TIME_MS, PartitionGroup};
use crate::settings::Settings;
use crate::tests::SeededRng;
use crate::value::{Value, encode_row};

const SOURCES: &str = "
    CREATE STREAM a (k VARCHAR KEY, g VARCHAR, v INT) WITH (KAFKA_TOPIC='a', VALUE_FORMAT='JSON');
    CREATE STREAM b (k VARCHAR KEY, g VARCHAR, v INT) WITH (KAFKA_TOPIC='b', VALUE_FORMAT='JSON');
    CREATE TABLE t (k VARCHAR PRIMARY KEY, g VARCHAR) WITH (KAFKA_TOPIC='t', VALUE_FORMAT='JSON');";
const COPY: &str = "CREATE STREAM s AS SELECT * FROM a;";
const REKEY: &str = "CREATE STREAM s AS SELECT g AS k, v FROM a PARTITION BY g;";
const WINDOWS: &str =
    "CREATE TABLE r AS SELECT k, COUNT(*) FROM s WINDOW TUMBLING (SIZE 1 SECOND) GROUP BY k EMIT FINAL;";
const REGROUP: &str = "CREATE TABLE r AS SELECT g, COUNT(*) FROM t GROUP BY g;";

const FOREIGN: &str = "
    CREATE TABLE u (k VARCHAR PRIMARY KEY, g VARCHAR) WITH (KAFKA_TOPIC='u', VALUE_FORMAT='JSON');
    CREATE TABLE r AS SELECT t.k, u.g FROM t JOIN u ON t.g = u.k;";

/// The clock at a test's start. Small event times are long past by then.
const NOW_MS: i64 = 1_000_000_000;
const ALLOWANCE_MS: i64 = 30_000;

/// The first task of a stage with one input, in the last statement's query. All topics have two partitions.
struct TestTask {
    topology: Topology,
    plan: Arc<OrderPlan>,
    topic: Str,
    sorter: InputSorter,
    state: MemoryStore,
    snapshot: ProgressSnapshot,
    /// How old each snapshot is when it arrives.
    latency_ms: i64,
}

impl TestTask {
    fn new(statements: &[&str], part: usize) -> TestTask {
        let mut metastore = Metastore::default();
        let mut started = None;
        let text = [SOURCES, &statements.concat()].concat();
        for parsed in language::statements(&text).unwrap() {
            started = metastore
                .apply(&parsed.statement, &parsed.text, &Settings::default(), 0)
                .unwrap()
                .started;
        }
        let query = &metastore.queries[&started.unwrap()];
        let dataflow = Dataflow::new(&Stage::of_query(query), &metastore);
        let partitions: BTreeMap<_, _> = dataflow.topics().into_iter().map(|topic| (topic, 2)).collect();
        let plan = Arc::new(dataflow.order_plan(part, &partitions));
        let topic = plan.orders.keys().next().cloned().unwrap_or_default();
        let mut sorter = InputSorter::new(PartitionGroup::new([(topic.clone(), 0)]), |_| None);
        sorter.set_plan(&plan);
        TestTask {
            topology: Topology::new(&query.plan.root),
            plan,
            topic,
            sorter,
            state: MemoryStore::default(),
            snapshot: ProgressSnapshot::default(),
            latency_ms: 0,
        }
    }

    fn fetch(&mut self, key: Bytes, timestamp_ms: i64) {
        self.fetch_value(key, None, timestamp_ms);
    }

    fn fetch_value(&mut self, key: Bytes, value: Option<Bytes>, timestamp_ms: i64) {
        let end = self.snapshot.ends.entry((self.topic.clone(), 0)).or_default();
        self.sorter.partition_group.push(ConsumedRecord {
            topic: self.topic.clone(),
            partition: 0,
            offset: *end,
            timestamp_ms,
            key: Some(key),
            value,
            headers: Vec::new(),
        });
        *end += 1;
        self.sorter.partition_group.set_positions(|_| Some(*end));
        self.sorter.buffer_fetched(&mut self.state);
    }

    /// Sets the stream time and the lag of a task upstream.
    fn upstream(&mut self, partition: i32, time_ms: i64, lag: i64) -> &mut InputProgress {
        let stage = &self.plan.levels[0][0];
        let input = (stage.topics[0].clone(), partition);
        self.snapshot.ends.insert(input.clone(), 100);
        let group = self.snapshot.groups.entry(stage.group.clone()).or_default();
        group.entry(input).or_default().insert(InputProgress {
            stream_time_ms: Some(time_ms),
            is_ordered: true,
            ..InputProgress::starting_at(100 - lag)
        })
    }

    /// Runs a round in which the task has an open window. Returns the offsets that it processes.
    fn run(&mut self, elapsed_ms: i64) -> Vec<i64> {
        let now_ms = NOW_MS + elapsed_ms;
        self.sorter.prepare_commit(Some(0), &mut self.state);
        self.sorter.begin_probe();
        self.snapshot.requested_at_ms = now_ms - self.latency_ms;
        self.sorter.observe(&self.snapshot, now_ms);
        let mut offsets = Vec::new();
        while let Some(next) = self.sorter.pop(&mut self.state) {
            if let SortedInput::Record(timed) = next {
                self.sorter.advance_stream_time(
                    &self.topology,
                    0,
                    timed.time_ms,
                    Some(timed.time_ms),
                    now_ms,
                );
                offsets.push(timed.record.offset);
            }
        }
        offsets
    }
}

#[test]
fn records_wait_for_a_task_with_a_backlog_and_their_offsets_stay_uncommitted() {
    let mut task = TestTask::new(&[REKEY, WINDOWS], 0);
    for time_ms in [50, 90, 10] {
        task.fetch("k".into(), time_ms);
    }
    task.sorter.begin_probe();
    assert_eq!(
        task.sorter.waits_for(),
        Some(&task.topic),
        "even without a snapshot"
    );
    task.upstream(0, 90, 0);
    task.upstream(1, 20, 5);
    assert_eq!(task.run(0), [2]);
    assert!(task.run(OVERDUE_MS).is_empty());
    assert_eq!(task.sorter.progress(0).processed, 0);
    assert_eq!(task.sorter.progress(0).position, 3);
    task.fetch("k".into(), 60);
    task.upstream(1, 60, 0);
    assert_eq!(task.run(OVERDUE_MS), [0, 3, 1]);
}

#[test]
fn windows_stay_open_for_a_slower_partition_until_it_is_idle() {
    let mut task = TestTask::new(&[REKEY, WINDOWS], 0);
    task.fetch("k".into(), 9000);
    task.upstream(0, 9000, 0);
    for round in 0..3 {
        task.upstream(1, 500 + round, 0);
        task.run(round * IDLE_MS);
        assert_eq!(task.sorter.delayed_rows().from_ms, Some(500 + round));
        assert_eq!(task.sorter.watermark_ms(), Some(500 + round));
        assert_eq!(task.sorter.waits_for(), Some(&task.topic));
    }
    task.run(2 * IDLE_MS + ALLOWANCE_MS / 2);
    assert_eq!(task.sorter.delayed_rows().from_ms, Some(9000));
    assert_eq!(task.sorter.waits_for(), None);
}

#[test]
fn an_idle_partition_is_not_credited_with_the_future_of_another() {
    let mut task = TestTask::new(&[REKEY, WINDOWS], 0);
    let future_ms = NOW_MS + 45 * 60_000;
    task.fetch("k".into(), future_ms);
    task.upstream(0, future_ms, 0);
    task.upstream(1, NOW_MS, 0);
    for (elapsed_ms, limit_ms) in [(0, NOW_MS), (8000, NOW_MS), (ALLOWANCE_MS + 8000, NOW_MS + 8000)] {
        task.run(elapsed_ms);
        assert_eq!(task.sorter.delayed_rows().from_ms, Some(limit_ms));
    }
}

#[test]
fn windows_wait_for_a_producer_that_uploads_every_ten_seconds() {
    for start_ms in [NOW_MS, 0] {
        let mut task = TestTask::new(&[REKEY, WINDOWS], 0);
        for elapsed_ms in (0..40_000).step_by(1000) {
            let uploaded_ms = start_ms + elapsed_ms / 10_000 * 10_000;
            task.fetch("k".into(), start_ms + elapsed_ms);
            task.upstream(0, start_ms + elapsed_ms, 0);
            task.upstream(1, uploaded_ms, 0);
            task.run(elapsed_ms);
            assert_eq!(task.sorter.delayed_rows().from_ms, Some(uploaded_ms));
        }
    }
}

#[test]
fn windows_wait_while_all_producers_are_between_two_uploads() {
    for start_ms in [NOW_MS, 0] {
        let mut task = TestTask::new(&[REKEY, WINDOWS], 0);
        for elapsed_ms in (0..40_000).step_by(1000) {
            let uploaded_ms = start_ms + elapsed_ms / 10_000 * 10_000;
            if elapsed_ms % 10_000 == 0 {
                task.fetch("k".into(), uploaded_ms + 5000);
            }
            task.upstream(0, uploaded_ms + 5000, 0);
            task.upstream(1, uploaded_ms, 0);
            task.run(elapsed_ms);
            assert_eq!(task.sorter.delayed_rows().from_ms, Some(uploaded_ms));
        }
    }
}

#[test]
fn a_slow_snapshot_makes_no_partition_idle() {
    let mut task = TestTask::new(&[REKEY, WINDOWS], 0);
    task.fetch("k".into(), 9000);
    task.upstream(0, 9000, 0);
    task.upstream(1, 500, 0);
    task.run(0);
    for (latency_ms, limit_ms) in [(2 * ALLOWANCE_MS, 500), (0, 9000)] {
        task.latency_ms = latency_ms;
        task.run(2 * ALLOWANCE_MS);
        assert_eq!(task.sorter.delayed_rows().from_ms, Some(limit_ms));
    }
}

#[test]
fn a_partition_is_not_idle_while_its_task_leaves_records_unread() {
    let mut task = TestTask::new(&[REKEY, WINDOWS], 0);
    task.fetch("k".into(), 9000);
    task.upstream(0, 9000, 0);
    task.upstream(1, 500, 0);
    task.run(0);
    let input = (task.plan.levels[0][0].topics[0].clone(), 1);
    task.snapshot.ends.insert(input, 105);
    task.run(2 * ALLOWANCE_MS);
    task.sorter.tick(NOW_MS + 2 * ALLOWANCE_MS);
    assert_eq!(task.sorter.delayed_rows().from_ms, Some(500));
}

#[test]
fn a_join_in_one_task_keeps_its_windows_open_for_the_slower_stream() {
    let join = "CREATE STREAM s AS SELECT a.k AS k, b.v FROM a LEFT JOIN b WITHIN 1 SECOND GRACE PERIOD 0 SECONDS ON a.k = b.k;";
    let mut task = TestTask::new(&[join], 0);
    let mut sorter = InputSorter::new(PartitionGroup::new([("a".into(), 0), ("b".into(), 0)]), |_| None);
    sorter.set_plan(&task.plan);
    for (topic, timestamp_ms) in [("b", NOW_MS - 9000), ("a", NOW_MS)] {
        sorter.partition_group.push(ConsumedRecord {
            topic: topic.into(),
            partition: 0,
            offset: 0,
            timestamp_ms,
            key: None,
            value: None,
            headers: Vec::new(),
        });
    }
    sorter.partition_group.set_unfetched(|_| Some(0));
    sorter.prepare_commit(Some(0), &mut task.state);
    let mut closed_after = |elapsed_ms, fetched_after_ms| {
        sorter.set_checked(Some(NOW_MS + fetched_after_ms));
        sorter.tick(NOW_MS + elapsed_ms);
        let inputs = std::iter::from_fn(|| sorter.pop(&mut task.state));
        let times = inputs.filter_map(|input| match input {
            SortedInput::Time(time_ms) => Some(time_ms),
            SortedInput::Record(_) => None,
        });
        Vec::from_iter(times)
    };
    assert_eq!(closed_after(0, 0), [NOW_MS - 9000]);
    assert!(closed_after(10_000, 10_000).is_empty());
    // The node has stalled since its last Fetch, so the slower stream may have new records.
    assert!(closed_after(ALLOWANCE_MS, 10_000).is_empty());
    assert_eq!(closed_after(ALLOWANCE_MS, ALLOWANCE_MS), [NOW_MS]);
}

#[test]
fn a_join_by_a_foreign_key_sorts_its_subscriptions_and_responses() {
    for (part, order, passed_topic) in [
        (0, InputOrder::ByVersion, Some("t")),
        (1, InputOrder::BySubscriber, None),
    ] {
        let task = TestTask::new(&[FOREIGN], part);
        assert!(task.plan.sorts);
        assert_eq!(task.plan.orders[&task.topic], order);
        assert_eq!(task.plan.passed_topic.as_deref(), passed_topic);
        assert_eq!(task.plan.levels[0][0].topics, [Str::from_static("t")]);
    }
}

#[test]
fn the_responses_for_one_version_keep_their_order_whichever_release_has_written_them() {
    let mut reader = TestTask::new(&[FOREIGN], 0);
    // The keys of 0.4.0 lack the writer's partition.
    for (key, hash, time_ms, is_ahead) in [
        ("x\0\0\0\0", 1, 5000, true),
        ("x", 1, 10, false),
        ("x", 2, 20, false),
    ] {
        let response = encode_row(&[
            Value::Struct([Value::text("x")].into()),
            Value::Struct([Value::BigInt(hash), Value::Null].into()),
            Value::Null,
        ]);
        let key = OrderStamp { time_ms, is_ahead }.prepend_to(key.as_bytes());
        reader.fetch_value(key, Some(response.into()), time_ms);
    }
    assert_eq!(reader.run(0), [2, 0, 1]);
    reader.sorter.prepare_commit(None, &mut reader.state);
    assert_eq!(reader.state.into_entries().count(), 0);
}

#[test]
fn a_subscription_without_a_time_takes_that_of_the_last_row_and_not_of_a_tombstone() {
    let mut writer = TestTask::new(&[FOREIGN], 0);
    writer.topic = "t".into();
    writer.sorter = InputSorter::new(PartitionGroup::new([(writer.topic.clone(), 0)]), |_| None);
    writer.sorter.set_plan(&writer.plan);
    let left = writer.topology.foreign_key_inputs().unwrap().left;
    for (merged_ms, row_ms, stamp_ms) in [
        (10, Some(10), 10),
        (NOW_MS, None, NOW_MS),
        (NO_TIME_MS, Some(i64::MAX), 10),
    ] {
        writer.fetch("x".into(), merged_ms);
        assert!(writer.sorter.pop(&mut writer.state).is_some());
        writer
            .sorter
            .advance_stream_time(&writer.topology, left, merged_ms, row_ms, NOW_MS);
        assert_eq!(writer.sorter.stamp().unwrap().time_ms, stamp_ms);
    }
}

#[test]
fn rows_from_the_future_let_no_record_overtake_a_slower_one_and_leave_under_steady_traffic() {
    const ROUNDS: i64 = 60;
    let latest = "CREATE TABLE r AS SELECT k, LATEST_BY_OFFSET(v) FROM s GROUP BY k;";
    for mut rng in SeededRng::seeds(20) {
        let mut task = TestTask::new(&[REKEY, latest], 0);
        task.sorter.tick(NOW_MS);
        task.fetch("k".into(), 0);
        let mut futures_ms = Vec::new();
        let mut released_ms = Vec::new();
        for round in 1..=ROUNDS {
            if round < ROUNDS - 3 && rng.below(2) == 0 {
                futures_ms.push(2 * NOW_MS + round);
                task.fetch("k".into(), 2 * NOW_MS + round);
            }
            task.sorter.begin_probe();
            // Each round writes two records after the probe's start. The first arrives only with the next probe.
            task.fetch("k".into(), 10 * round + 1);
            task.fetch("k".into(), 10 * (round - 1));
            task.sorter.observe(&task.snapshot, NOW_MS);
            while let Some(SortedInput::Record(timed)) = task.sorter.pop(&mut task.state) {
                released_ms.push(timed.time_ms);
                if rng.below(3) == 0 {
                    task.sorter.prepare_commit(None, &mut task.state);
                }
            }
            let progress = task.sorter.progress(0);
            assert!(progress.position - progress.processed <= 9, "{progress:?}");
            assert!(progress.processed <= released_ms.len() as i64, "{progress:?}");
        }
        let (future, present): (Vec<i64>, Vec<i64>) =
            released_ms.iter().partition(|time_ms| **time_ms > NOW_MS);
        assert!(present.is_sorted(), "{present:?}");
        assert_eq!(present.len() as i64, 2 * ROUNDS);
        assert_eq!(future, futures_ms);
    }
}

#[test]
fn a_busy_key_loses_the_time_of_its_row_from_the_future() {
    let mut task = TestTask::new(&[REGROUP], 0);
    task.sorter.tick(NOW_MS);
    task.fetch("busy".into(), 2 * NOW_MS);
    let mut released_ms = Vec::new();
    for round in 1..=4 {
        task.sorter.begin_probe();
        task.fetch("other".into(), round);
        task.fetch("busy".into(), round);
        task.sorter.observe(&task.snapshot, NOW_MS);
        released_ms.clear();
        while let Some(SortedInput::Record(timed)) = task.sorter.pop(&mut task.state) {
            released_ms.push(timed.time_ms);
        }
    }
    assert_eq!(released_ms, [3, 3]);
}

#[test]
fn a_record_with_the_time_of_its_key_s_future_row_overtakes_no_slower_one() {
    let mut task = TestTask::new(&[REGROUP], 0);
    task.sorter.tick(NOW_MS);
    let mut offsets = Vec::new();
    // The second record of each round arrives after the probe's start.
    for (time_ms, slower_ms) in [(2 * NOW_MS, 1), (3, 2)] {
        task.fetch("ahead".into(), time_ms);
        task.sorter.begin_probe();
        task.fetch("slower".into(), slower_ms);
        task.sorter.observe(&task.snapshot, NOW_MS);
        while let Some(SortedInput::Record(timed)) = task.sorter.pop(&mut task.state) {
            offsets.push(timed.record.offset);
        }
    }
    assert_eq!(offsets, [1, 3, 0, 2]);
}

#[test]
fn a_table_s_future_row_is_in_the_progress_for_0_4_0_and_holds_up_no_other_key_after_a_restart() {
    let join = "CREATE STREAM j AS SELECT s.k AS k, t.g FROM s JOIN t ON s.k = t.k;";
    let mut task = TestTask::new(&[COPY, join], 0);
    task.topic = "t".into();
    let restart = |task: &mut TestTask, progress| {
        task.sorter = InputSorter::new(PartitionGroup::new([(task.topic.clone(), 0)]), |_| progress);
        task.sorter.set_plan(&task.plan);
        task.sorter.open(&mut task.state);
    };
    restart(&mut task, None);
    task.sorter.partition_group.push(ConsumedRecord {
        topic: task.topic.clone(),
        partition: 0,
        offset: 0,
        timestamp_ms: 2 * NOW_MS,
        key: Some("ahead".into()),
        value: None,
        headers: Vec::new(),
    });
    task.sorter.partition_group.pull_back_future(0, NOW_MS);
    task.sorter.partition_group.set_unfetched(|_| Some(0));
    task.sorter.buffer_fetched(&mut task.state);
    task.snapshot.ends.insert((task.topic.clone(), 0), 1);
    task.sorter.prepare_commit(None, &mut task.state);
    let progress = task.sorter.progress(0);
    assert_eq!(progress.latest_ms, Some(2 * NOW_MS));
    restart(&mut task, Some(progress));
    task.fetch("ahead".into(), 1);
    task.fetch("other".into(), 2);
    task.upstream(0, 2, 0);
    task.upstream(1, 2, 0);
    assert_eq!(task.run(0), [2, 0, 1]);
}

#[test]
fn a_record_with_unfinished_output_does_not_count_as_processed() {
    let mut task = TestTask::new(&[COPY], 0);
    task.fetch("k".into(), 1);
    task.fetch("k".into(), 2);
    task.sorter.partition_group.set_unfetched(|_| Some(0));
    assert!(task.sorter.pop(&mut task.state).is_some() && task.sorter.pop(&mut task.state).is_some());
    for (is_unfinished, processed) in [(true, 1), (false, 2)] {
        task.sorter.set_unfinished(is_unfinished);
        task.sorter.prepare_commit(None, &mut task.state);
        assert_eq!(task.sorter.progress(0).processed, processed);
        assert_eq!(task.sorter.progress(0).position, 2);
    }
}

#[test]
fn other_partitions_close_windows_behind_a_rekey_and_not_behind_a_filter() {
    for (statement, watermark_ms) in [(REKEY, 9000), (COPY, 500)] {
        let mut task = TestTask::new(&[statement, WINDOWS], 0);
        task.fetch("k".into(), 500);
        task.upstream(0, 500, 0);
        task.upstream(1, 9000, 0);
        for round in 0..4 {
            task.run(round * ALLOWANCE_MS / 2);
        }
        assert_eq!(task.sorter.watermark_ms(), Some(watermark_ms), "{statement}");
    }
}

#[test]
fn the_overdue_row_of_an_idle_join_holds_windows_only_for_a_while() {
    let join = "CREATE STREAM s AS SELECT a.k AS k, b.v FROM a LEFT JOIN b WITHIN 1 SECOND GRACE PERIOD 0 SECONDS ON a.k = b.k;";
    for (held_ms, final_ms) in [(500, 9000), (8500, 8500)] {
        let mut task = TestTask::new(&[join, WINDOWS], 0);
        task.fetch("k".into(), 9000);
        task.upstream(0, 9000, 0);
        task.upstream(1, held_ms, 0).held_ms = Some(held_ms);
        for (now_ms, limit_ms) in [(0, held_ms), (OVERDUE_MS - 1, held_ms), (OVERDUE_MS, final_ms)] {
            task.run(now_ms);
            assert_eq!(task.sorter.delayed_rows().from_ms, Some(limit_ms));
        }
    }
}

#[test]
fn a_tombstone_or_a_row_from_the_future_delays_only_its_own_key() {
    let now_ms = 1000;
    for (merged_ms, row_ms) in [(now_ms, None), (5000, Some(5000))] {
        let mut writer = TestTask::new(&[REGROUP], 1);
        let mut reader = TestTask::new(&[REGROUP], 0);
        let table = writer
            .topology
            .inputs
            .iter()
            .position(|input| input.part == 1)
            .unwrap();
        for (key, merged_ms, row_ms) in [
            (b"x", 10, Some(10)),
            (b"x", merged_ms, row_ms),
            (b"x", 20, Some(20)),
            (b"y", 30, Some(30)),
        ] {
            writer
                .sorter
                .advance_stream_time(&writer.topology, table, merged_ms, row_ms, now_ms);
            reader.fetch(writer.sorter.stamp().unwrap().prepend_to(key), merged_ms);
        }
        assert_eq!(
            writer.sorter.stamp(),
            Some(OrderStamp {
                time_ms: 30,
                is_ahead: false
            })
        );
        assert_eq!(reader.run(now_ms), [0, 3, 1, 2]);
        reader.sorter.prepare_commit(None, &mut reader.state);
        assert_eq!(reader.state.into_entries().count(), 0);
    }
}

#[test]
fn a_row_from_the_future_does_not_delay_the_changes_that_a_slower_task_makes_to_its_group() {
    let mut reader = TestTask::new(&[REGROUP], 0);
    for (partition, time_ms, is_ahead) in [(1, 5000, true), (0, 20, false), (1, 30, false), (0, 40, false)] {
        let stamp = Some(OrderStamp { time_ms, is_ahead });
        let key = WriterOrder { partition, stamp }.record_key(Some(b"x"));
        reader.fetch(key.unwrap(), time_ms);
    }
    assert_eq!(reader.run(0), [1, 3, 0, 2]);
}

#[test]
fn a_restart_after_a_row_from_the_future_neither_delays_nor_reorders_the_later_rows() {
    let latest = "CREATE TABLE r AS SELECT g, LATEST_BY_OFFSET(v) FROM a GROUP BY g;";
    let mut writer = TestTask::new(&[latest], 1);
    let inputs = &writer.topology.inputs;
    let stream = inputs.iter().position(|input| input.part == 1).unwrap();
    for (row_ms, time_ms, is_ahead) in [
        (70_000, 70_000, true),
        (900, 900, false),
        (80_000, 80_000, true),
        (800, 900, false),
        (850, 900, false),
        (950, 950, false),
    ] {
        let committed = writer.sorter.progress(0);
        let partitions = PartitionGroup::new([(writer.topic.clone(), 0)]);
        writer.sorter = InputSorter::new(partitions, |_| Some(committed));
        writer.sorter.set_plan(&writer.plan);
        writer
            .sorter
            .advance_stream_time(&writer.topology, stream, row_ms, Some(row_ms), 1000);
        assert_eq!(writer.sorter.stamp(), Some(OrderStamp { time_ms, is_ahead }));
    }
}

#[test]
fn an_aggregate_without_windows_sorts_only_behind_a_rekey() {
    let latest = "CREATE TABLE r AS SELECT k, LATEST_BY_OFFSET(v) FROM s GROUP BY k;";
    for more in ["", "TERMINATE ALL;", "INSERT INTO s SELECT * FROM b;"] {
        assert!(!TestTask::new(&[COPY, more, latest], 0).plan.sorts, "{more}");
    }
    let task = TestTask::new(&[REKEY, latest], 0);
    assert!(task.plan.sorts);
    assert_eq!(task.plan.orders[&task.topic], InputOrder::ByTime);
}

#[test]
fn a_large_buffer_leaves_further_records_in_the_topic_until_a_watermark_comes() {
    let mut task = TestTask::new(&[REKEY, WINDOWS], 0);
    let key = Bytes::from(vec![0; 32 << 10]);
    for time_ms in 0..600 {
        task.fetch(key.clone(), time_ms);
    }
    assert!(task.sorter.partition_group.has_records() && !task.sorter.can_buffer());
    task.run(0);
    assert!(task.sorter.can_buffer());
}

#[test]
fn progress_counts_only_with_its_own_offset() {
    let progress = InputProgress::starting_at(7);
    let decode = |offset| {
        InputProgress::decode(&CommittedOffset {
            offset,
            leader_epoch: -1,
            metadata: progress.encode(),
        })
    };
    assert_eq!(decode(7), Some(progress));
    assert_eq!(decode(3), None);
}

#[test]
fn the_reorder_buffer_is_a_priority_queue_across_commits_and_restarts() {
    let value_of = |offset: i64| {
        Bytes::from(
            offset
                .to_string()
                .repeat(if offset % 97 == 0 { 150_000 } else { 300 }),
        )
    };
    for mut rng in SeededRng::seeds(10) {
        let mut state = MemoryStore::default();
        let mut buffer = ReorderBuffer::default();
        let mut model = BTreeSet::new();
        for offset in 0..500 {
            match rng.below(20) {
                0 => buffer.save(&mut state),
                1 => {
                    buffer.save(&mut state);
                    buffer = ReorderBuffer::open(BufferKeys::Main, &mut state);
                }
                2..12 => {
                    let position = SortPosition {
                        time_ms: rng.below(50) - 5,
                        input: 0,
                        offset,
                    };
                    buffer.push(
                        position,
                        InputRecord {
                            value: Some(value_of(offset)),
                            ..InputRecord::default()
                        },
                        &mut state,
                    );
                    model.insert(position);
                }
                _ => {
                    let found = buffer
                        .pop(&mut state)
                        .map(|(position, record)| (position, record.value));
                    assert_eq!(
                        found,
                        model
                            .pop_first()
                            .map(|first| (first, Some(value_of(first.offset))))
                    );
                }
            }
            assert_eq!(usize::try_from(buffer.count()), Ok(model.len()));
        }
        buffer.save(&mut state);
        buffer.clear(&mut state);
        assert_eq!(state.into_entries().count(), 0);
    }
}
