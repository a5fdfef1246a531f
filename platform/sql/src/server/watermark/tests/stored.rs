use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use klamm_client::admin::CommittedOffset;

use super::super::InputProgress;
use super::super::reorder_buffer::{BufferKeys, ReorderBuffer, SortPosition};
use crate::engine::{
    DecodedRecord, InputRecord, MemoryStore, RowOrigin, StateStore, Task, Topology, Watermark,
};
use crate::language;
use crate::metastore::Metastore;
use crate::settings::Settings;
use crate::tests::SeededRng;
use crate::value::{Value, encode_row};

/// Whether a count by key and second takes a row of partition 1, whose time is 100. The task starts anew, and first gets
/// a watermark of 9000 with these times of its partitions.
fn counts(timestamp: i64, partitions_ms: &[i64], state: &mut MemoryStore) -> bool {
    let mut metastore = Metastore::default();
    let text = "CREATE STREAM a (k INT KEY, v INT) WITH (KAFKA_TOPIC='a', FORMAT='JSON');
        CREATE TABLE r AS SELECT k, COUNT(*) FROM a WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 0 SECONDS) GROUP BY k;";
    for parsed in language::statements(text).unwrap() {
        metastore
            .apply(&parsed.statement, &parsed.text, &Settings::default(), 0)
            .unwrap();
    }
    let topology = Arc::new(Topology::new(&metastore.queries["CTAS_R_0"].plan.root));
    let mut task = Task::new(topology, 1, state);
    task.set_watermark(Watermark {
        time_ms: 9000,
        expiry_ms: i64::MAX,
        partitions_ms: Some(partitions_ms.into()),
        expects_delayed_rows: false,
    });
    task.close_windows(0, 9000, 0, state);
    task.set_origin(RowOrigin {
        partition: Some(1),
        time_ms: 100,
        is_exempt: false,
        ..RowOrigin::default()
    });
    let record = InputRecord {
        timestamp,
        key: Some("1".into()),
        value: Some(r#"{"v": 1}"#.into()),
        ..InputRecord::default()
    };
    let result = task.process(0, &record, DecodedRecord::default(), 0, state);
    task.prepare_commit(state);
    assert_eq!(result.outputs.len() + result.faults.len(), 1);
    result.faults.is_empty()
}

#[test]
fn a_window_that_an_earlier_release_has_closed_stays_closed_for_an_idle_partition() {
    let mut state = MemoryStore::default();
    // The progress of the aggregate, as 0.5.0 stores it.
    state.put(
        vec![0xff, 1],
        Some(encode_row(&[5000, 0, i64::MIN, i64::MIN].map(Value::BigInt))),
    );
    for (timestamp, is_counted) in [(4999, false), (5000, true), (4999, false), (6000, true)] {
        assert_eq!(counts(timestamp, &[9000, 100], &mut state), is_counted);
    }
}

#[test]
fn a_window_that_all_partitions_have_closed_stays_closed_for_an_added_one() {
    let mut state = MemoryStore::default();
    assert!(counts(9000, &[9000], &mut state));
    assert!(!counts(8999, &[9000, 100], &mut state));
}

#[test]
fn a_time_in_the_future_that_an_earlier_release_has_committed_makes_no_row_late() {
    let committed = CommittedOffset {
        offset: 7,
        leader_epoch: -1,
        metadata: r#"{"processed":7,"position":7,"latestMs":null,"streamTimeMs":90000,"greatestPresentMs":50,"heldMs":null}"#.into(),
    };
    assert_eq!(
        InputProgress::decode(&committed).unwrap().partition_ms(),
        Some(50)
    );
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
