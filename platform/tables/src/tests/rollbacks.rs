//! A table that returns to a cut ends like one that has never seen the later records.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{RETENTION_MS, TestEnv, memory_folder, offsets, raw, read, record};
use crate::rows::Mode;

#[test]
fn after_rollbacks_a_table_has_the_rows_and_rejects_of_its_topic() {
    for (seed, mode) in (0..8).zip([Mode::Append, Mode::Upsert].into_iter().cycle()) {
        println!("seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let (_, folder) = memory_folder();
        let mut env = TestEnv::default();
        let mut log = Vec::new();
        for round in 0..3 {
            for _ in 0..8 {
                for _ in 0..3 {
                    let (key, value) = raw(random.random_range(0..12), &format!("round {round}"));
                    log.push((
                        key.filter(|_| random.random_bool(0.9)),
                        value.filter(|_| random.random_bool(0.7)),
                    ));
                }
                env.write(&folder, mode, &log);
            }
            log.truncate(log.len() - random.random_range(1..12));
            let cut = log.len() as i64;
            let mut table = env.open(&folder, mode, 1).unwrap();
            assert!(table.roll_back(&[cut], &[cut - 6], &mut env).unwrap());
            env.commit(&mut table).unwrap();
            // The files of the snapshot that it has returned to are deleted.
            env.now_ms += 2 * RETENTION_MS;
            env.write(&folder, mode, &log);
            let (_, expected) = memory_folder();
            TestEnv::default().write(&expected, mode, &log);
            for wants_rejects in [false, true] {
                assert_eq!(read(&folder, wants_rejects), read(&expected, wants_rejects));
            }
        }
    }
}

#[test]
fn a_rollback_gives_up_no_row_that_the_topic_cannot_replace() {
    let (_, folder) = memory_folder();
    let mut env = TestEnv::default();
    let mut table = env.write(
        &folder,
        Mode::Upsert,
        &[raw(1, "deleted in the topic"), raw(2, "a"), raw(3, "b")],
    );
    assert!(!table.roll_back(&[2], &[1], &mut env).unwrap());
    env.commit(&mut table).unwrap();
    assert_eq!(offsets(&folder), [0, 1, 2]);
}

#[test]
fn each_partition_returns_to_its_own_end() {
    let (_, folder) = memory_folder();
    let mut env = TestEnv::default();
    let mut table = env.open(&folder, Mode::Append, 1).unwrap();
    for (partition, offset) in [(0, 0), (0, 1), (1, 5), (1, 6)] {
        let mut record = record(offset, raw(1, "a"));
        record.partition = partition;
        table.apply(&record, &mut env).unwrap();
    }
    table.progress.offsets = vec![2, 7];
    env.commit(&mut table).unwrap();
    assert!(table.roll_back(&[1, 6], &[0, 0], &mut env).unwrap());
    env.commit(&mut table).unwrap();
    assert_eq!(offsets(&folder), [0, 5]);
    assert_eq!(table.rows.metadata.snapshots[1].summary["operation"], "overwrite");
}
