//! Recovery from the files that a start may find, case by case.

use std::path::Path;

use klamm_protocol::record::control::end_transaction;
use klamm_protocol::record::{BatchBuilder, Compression};

use super::crash_tests::machine;
use super::tests::{Bench, DIR, batch, small};
use super::*;
use crate::io_queue;
use crate::segment::{self, TXN_INDEX};
use crate::sys::memory::{Fault, MemoryFs};

fn transactional(id: i64, sequence: i32) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.producer(id, 0, sequence).transactional();
    builder.append(1000, None, Some(&[7; 100]));
    builder.finish()
}

/// A batch of an aborted transaction and its marker, after `before` other batches.
fn with_aborted(bench: &mut Bench, before: usize) {
    for _ in 0..before {
        bench.append(vec![batch(&[0; 100], 1)]);
    }
    bench.settle();
    bench.append(vec![transactional(7, 0)]);
    bench.append(vec![end_transaction(1000, 7, 0, false, 0)]);
    bench.settle();
}

fn flush(bench: &mut Bench) {
    bench.log.flush(&mut bench.jobs);
    bench.settle();
}

/// Opens the log with its end as the recovery point, and checks that the one aborted record is left out.
fn hides_it(fs: MemoryFs, end: i64, clean: bool, others: usize, context: &str) {
    let mut bench = Bench::open(fs, &small(), |options| {
        (options.recovery_point, options.clean) = (end, clean);
    });
    assert_eq!(bench.log.log_end_offset(), end, "{context}");
    assert_eq!(bench.read_committed(0, end).len(), others, "{context}");
    // And after another start: the end counts as durable now.
    flush(&mut bench);
    let fs = bench.fs.power_cut(end.unsigned_abs());
    let bench = Bench::open(fs, &small(), |options| options.recovery_point = end);
    assert_eq!(bench.read_committed(0, end).len(), others, "{context}: once more");
}

#[test]
fn a_reader_gets_no_aborted_transaction_beyond_the_records_of_its_response() {
    let mut bench = Bench::new(&small());
    for producer in 0..50 {
        bench.append(vec![transactional(producer, 0)]);
        bench.append(vec![end_transaction(1000, producer, 0, false, 0)]);
        bench.settle();
    }
    let look = |below| {
        let before = bench.fs.calls();
        let job = bench.log.aborted_transactions(0, 100).unwrap();
        (job.below(below).run().unwrap().len(), bench.fs.calls() - before)
    };
    let ((few, few_calls), (all, all_calls)) = (look(4), look(100));
    assert_eq!((few, all), (2, 50));
    assert!(few_calls * 3 < all_calls, "later segments are not read");
}

#[test]
fn a_power_cut_shows_no_aborted_record_below_the_recovery_point() {
    for before in [0, 1, 5, 11, 12, 13, 14, 25] {
        for seed in 0..12 {
            let context = format!("after {before}, seed {seed}");
            let mut bench = Bench::open(machine(), &small(), |_| {});
            with_aborted(&mut bench, before);
            flush(&mut bench);
            let end = bench.log.recovery_point();
            hides_it(bench.fs.power_cut(seed), end, false, before, &context);

            // The log has rolled since; flushed again, or not.
            let mut bench = Bench::open(machine(), &small(), |_| {});
            with_aborted(&mut bench, before);
            flush(&mut bench);
            let end = bench.log.recovery_point();
            for _ in 0..seed {
                bench.append(vec![batch(&[0; 100], 1)]);
            }
            bench.settle();
            if seed % 2 == 0 {
                flush(&mut bench);
            }
            let fs = bench.fs.power_cut(seed);
            let synced = bench.log.recovery_point();
            let reopened = Bench::open(fs, &small(), |options| {
                options.recovery_point = if seed % 3 == 0 { end } else { synced };
            });
            let context = format!("{context}, rolled");
            let committed = reopened.read_committed(0, i64::MAX);
            let all = reopened.offsets().len();
            assert_eq!(committed.len(), all - 2, "{context}");

            let mut bench = Bench::open(machine(), &small(), |_| {});
            with_aborted(&mut bench, before);
            bench.log.close(&mut bench.jobs);
            bench.settle();
            let end = bench.log.recovery_point();
            let context = format!("{context}, stopped");
            hides_it(bench.fs.power_cut(seed), end, seed % 2 == 0, before, &context);
        }
    }
}

/// Entries that reached the disk without their markers belong to no transaction.
#[test]
fn an_aborted_transaction_that_is_not_in_the_log_leaves_no_entry() {
    for seed in 0..40 {
        let mut bench = Bench::open(machine(), &small(), |_| {});
        bench.append(vec![batch(&[0; 100], 1)]);
        bench.settle();
        flush(&mut bench);
        let durable = bench.log.recovery_point();
        with_aborted(&mut bench, 0);
        let mut bench = Bench::open(bench.fs.power_cut(seed), &small(), |options| {
            options.recovery_point = durable;
        });
        let found = bench.log.log_end_offset();
        // The same producer may write there, and commit.
        let sequence = i32::try_from(found - durable).unwrap().min(1);
        bench.append(vec![transactional(7, sequence)]);
        bench.append(vec![end_transaction(1000, 7, 0, found == durable + 2, 0)]);
        bench.settle();
        let committed = bench.read_committed(0, i64::MAX).len();
        let expected = if found == durable + 2 { 2 } else { 1 };
        assert_eq!(committed, expected, "seed {seed}, found {found}");
        let path = Path::new(DIR).join(segment::file_name(0, TXN_INDEX));
        let len = bench.fs.list_dir(Path::new(DIR)).unwrap();
        let len = len.iter().find(|file| path.ends_with(&file.name)).unwrap().len;
        assert_eq!(len, 34, "seed {seed}, found {found}");
    }
}

#[test]
fn a_damaged_index_of_aborted_transactions_is_made_again() {
    let whole = || {
        let mut bench = Bench::open(machine(), &small(), |_| {});
        with_aborted(&mut bench, 3);
        for _ in 0..30 {
            bench.append(vec![batch(&[0; 100], 1)]);
        }
        bench.settle();
        bench.log.close(&mut bench.jobs);
        bench.settle();
        bench
    };
    let path = Path::new(DIR).join(segment::file_name(0, TXN_INDEX));
    type LogDamage = fn(&mut Vec<u8>);
    let damages: [(&str, LogDamage); 6] = [
        ("short", |bytes| bytes.truncate(20)),
        ("with a rest", |bytes| bytes.push(0)),
        ("another version", |bytes| bytes[1] = 1),
        ("of an offset before the segment", |bytes| bytes[18] = 0x80),
        ("of an offset behind the segment", |bytes| bytes[24] = 1),
        ("twice", |bytes| bytes.extend_from_within(..)),
    ];
    for (what, damage) in damages {
        for clean in [false, true] {
            let bench = whole();
            let fs = bench.fs.kill();
            let mut bytes = crate::sys::read_all(&fs, &path, 1000).unwrap();
            assert_eq!(bytes.len(), 34);
            let right = bytes.clone();
            damage(&mut bytes);
            crate::sys::replace(&fs, &path, bytes.into()).unwrap();
            let end = bench.log.recovery_point();
            hides_it(fs.clone(), end, clean, 33, what);
            let made = crate::sys::read_all(&fs.kill(), &path, 1000).unwrap();
            assert_eq!(made, right, "{what}");
        }
    }
    // Recovery notices a missing index of aborted transactions only if other indexes are missing too, as most
    // segments have none.
    let bench = whole();
    let fs = bench.fs.kill();
    fs.remove(&path).unwrap();
    fs.remove(&path.with_extension("timeindex")).unwrap();
    hides_it(
        fs,
        bench.log.recovery_point(),
        true,
        33,
        "missing with another index",
    );
}

/// A closed log whose first segment has two aborted transactions, and which has 33 other records.
fn closed_with_two_aborted() -> Bench {
    let mut bench = Bench::open(machine(), &small(), |_| {});
    with_aborted(&mut bench, 3);
    bench.append(vec![transactional(8, 0)]);
    bench.append(vec![end_transaction(1000, 8, 0, false, 0)]);
    for _ in 0..30 {
        bench.append(vec![batch(&[0; 100], 1)]);
    }
    bench.settle();
    bench.log.close(&mut bench.jobs);
    bench.settle();
    bench
}

fn reopen(fs: &MemoryFs, end: i64) -> Bench {
    Bench::open(fs.kill(), &small(), |options| {
        options.recovery_point = end;
        options.clean = true;
    })
}

#[test]
fn a_flipped_bit_in_the_index_of_aborted_transactions_is_never_used() {
    let path = Path::new(DIR).join(segment::file_name(0, TXN_INDEX));
    for bit in (0..68).map(|byte| byte * 8 + byte % 3) {
        let closed = closed_with_two_aborted();
        let end = closed.log.recovery_point();
        let bench = reopen(&closed.fs, end);
        let right = crate::sys::read_all(&bench.fs, &path, 1000).unwrap();
        bench.fs.flip_bit(&path, bit).unwrap();
        let read = bench.log.aborted_transactions(0, end).unwrap().run();
        assert!(
            matches!(&read, Err(crate::ReadError::Damaged { file, .. }) if *file == path),
            "bit {bit}: {read:?}"
        );
        let bench = reopen(&bench.fs, end);
        assert_eq!(bench.read_committed(0, end).len(), 33, "bit {bit}");
        assert_eq!(
            crate::sys::read_all(&bench.fs, &path, 1000).unwrap(),
            right,
            "bit {bit}"
        );
    }
}

#[test]
fn an_index_of_aborted_transactions_that_has_lost_a_whole_entry_is_made_again() {
    let bench = closed_with_two_aborted();
    let path = Path::new(DIR).join(segment::file_name(0, TXN_INDEX));
    let file = bench.fs.open(&path, crate::sys::Mode::Write).unwrap();
    file.set_len(34).unwrap();
    hides_it(bench.fs.kill(), bench.log.recovery_point(), true, 33, "one entry");
}

#[test]
fn a_mark_without_the_right_checksum_gets_it_at_the_next_start() {
    let index_path = Path::new(DIR).join(segment::file_name(0, TXN_INDEX));
    let mark_path = Path::new(DIR).join(segment::file_name(0, segment::ABORTED));
    let mark_of = |index: &[u8]| {
        let len = (index.len() as u64).to_be_bytes();
        [&len[..], &crc_fast::crc32_iscsi(index).to_be_bytes()[..]].concat()
    };
    let read = |bench: &Bench, path: &Path| crate::sys::read_all(&bench.fs, path, 1000).unwrap();
    let closed = closed_with_two_aborted();
    let index = read(&closed, &index_path);
    assert_eq!(read(&closed, &mark_path), mark_of(&index));
    // 0.6.0 creates an empty mark, and leaves an existing one as it is when it appends or compacts.
    for left in [Vec::new(), mark_of(&index[..34]), mark_of(&[7; 102])] {
        let closed = closed_with_two_aborted();
        crate::sys::replace(&closed.fs, &mark_path, left.into()).unwrap();
        let bench = reopen(&closed.fs, closed.log.recovery_point());
        assert_eq!(read(&bench, &index_path), index);
        assert_eq!(read(&bench, &mark_path), mark_of(&index));
    }
}

/// The files of the log's directory.
fn content(fs: &MemoryFs) -> Vec<(String, Vec<u8>)> {
    let files = fs.list_dir(Path::new(DIR)).unwrap().into_iter();
    let read = |name: &String| crate::sys::read_all(fs, &Path::new(DIR).join(name), usize::MAX);
    files
        .map(|file| (file.name.clone(), read(&file.name).unwrap()))
        .collect()
}

#[test]
fn a_log_that_ends_before_it_starts_is_refused_as_it_is() {
    for clean in [false, true] {
        let mut bench = Bench::open(machine(), &small(), |_| {});
        for _ in 0..40 {
            bench.append(vec![batch(&[0; 100], 1)]);
        }
        bench.log.close(&mut bench.jobs);
        bench.settle();
        let fs = bench.fs.kill();
        fs.remove(&Path::new(DIR).join(crate::files::RECOVERY_BOUND_FILE))
            .unwrap();
        let before = content(&fs);
        // Changes one digit of 12.
        let opened = Bench::try_open(fs.clone(), &small(), |options| {
            (options.recovery_point, options.log_start_offset, options.clean) = (40, 72, clean);
        });
        assert!(matches!(opened, Err(OpenError::Corrupt { offset: 40, .. })));
        assert_eq!(content(&fs), before);
        // During a truncation, the checkpoints may still describe the log before it.
        let bound = Path::new(DIR).join(crate::files::RECOVERY_BOUND_FILE);
        crate::sys::replace(&fs, &bound, "0\n60\n".into()).unwrap();
        let bench = Bench::open(fs, &small(), |options| {
            (options.recovery_point, options.log_start_offset, options.clean) = (90, 72, clean);
        });
        assert_eq!(
            (bench.log.log_start_offset(), bench.log.log_end_offset()),
            (40, 40)
        );
        assert_eq!(
            bench.log.segment_count(),
            before.iter().filter(|file| file.0.ends_with(".log")).count()
        );
    }
}

/// A new log with five synced records in one segment. It still has its bound.
fn bounded() -> Bench {
    let mut bench = Bench::open(machine(), &small(), |_| {});
    for _ in 0..5 {
        bench.append(vec![batch(&[0; 100], 1)]);
    }
    bench.settle();
    flush(&mut bench);
    bench
}

#[test]
fn a_power_cut_brings_no_bound_back_that_would_show_deleted_records() {
    let checkpoints = |options: &mut OpenOptions| (options.recovery_point, options.log_start_offset) = (5, 3);
    for (seed, is_restarted) in (0..8).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut bench = bounded();
        bench.log.delete_records_before(3, &mut bench.jobs);
        bench.settle();
        if is_restarted {
            bench.log.close(&mut bench.jobs);
            bench.settle();
            bench = Bench::open(bench.fs.kill(), &small(), |options| {
                checkpoints(options);
                options.clean = true;
            });
        } else {
            bench.log.on_checkpointed(5, &mut bench.jobs);
            bench.settle();
        }
        assert!(!bench.log.is_recovery_bounded());
        let bench = Bench::open(bench.fs.power_cut(seed), &small(), checkpoints);
        assert_eq!(bench.offsets(), [3, 4], "seed {seed}, restarted: {is_restarted}");
    }
}

#[test]
fn a_removal_of_the_bound_that_was_put_off_spares_that_of_a_later_truncation() {
    let mut bench = bounded();
    bench.fs.set_out_of_descriptors(true);
    bench.log.on_checkpointed(5, &mut bench.jobs);
    bench.settle();
    assert!(bench.progress.last().unwrap().short.is_some());
    bench.fs.set_out_of_descriptors(false);
    bench.log.truncate_to(2, &mut bench.jobs);
    bench.settle();
    bench.log.retry(&mut bench.jobs);
    bench.settle();
    assert!(
        bench
            .files()
            .iter()
            .any(|name| name == crate::files::RECOVERY_BOUND_FILE)
    );
    assert!(bench.log.is_recovery_bounded());
}

#[test]
fn the_checkpointed_start_never_passes_the_recovery_point() {
    let mut bench = Bench::open(machine(), &small(), |_| {});
    for _ in 0..30 {
        bench.append(vec![batch(&[0; 100], 1)]);
    }
    bench.settle();
    flush(&mut bench);
    assert_eq!(bench.log.checkpointed_start(), 0, "the first segment tells");
    bench.log.delete_records_before(7, &mut bench.jobs);
    bench.settle();
    assert_eq!(bench.log.checkpointed_start(), 7);
    for _ in 0..5 {
        bench.append(vec![batch(&[0; 100], 1)]);
    }
    bench.settle();
    bench.log.delete_records_before(35, &mut bench.jobs);
    bench.settle();
    assert_eq!(bench.log.log_start_offset(), 35);
    assert!(bench.log.checkpointed_start() <= bench.log.recovery_point());
    // Truncates the log fully and starts anew: before, during and after, with a crash at any time.
    for offset in [1000, 500] {
        bench.log.truncate_fully_and_start_at(offset, &mut bench.jobs);
        assert!(bench.log.checkpointed_start() <= bench.log.recovery_point());
        bench.settle();
        assert_eq!(
            (bench.log.checkpointed_start(), bench.log.log_start_offset()),
            (0, offset)
        );
    }
}

#[test]
fn a_log_that_began_anew_is_flushed_segment_by_segment() {
    let mut bench = Bench::open(machine(), &small(), |_| {});
    bench.append(vec![batch(&[0; 100], 1)]);
    bench.settle();
    bench.log.truncate_fully_and_start_at(1000, &mut bench.jobs);
    bench.settle();
    for _ in 0..40 {
        bench.append(vec![batch(&[0; 100], 1)]);
        for _ in 0..20 {
            let jobs = std::mem::take(&mut bench.jobs);
            for done in io_queue::run(&bench.shared, jobs) {
                bench.log.on_done(done, &mut bench.jobs);
            }
        }
        assert!(bench.jobs.is_empty(), "a flush that never ends");
    }
    assert!(bench.log.segment_count() > 2);
}

/// Offsets are outside the CRC, so the header of the last batch is not enough to know where the log ends.
#[test]
fn an_end_that_is_not_the_recovery_point_is_not_believed_after_a_clean_stop() {
    for (end, bit) in (0..64).flat_map(|bit| [(39, bit), (40, bit)]) {
        let mut bench = Bench::open(machine(), &small(), |_| {});
        for _ in 0..end {
            bench.append(vec![batch(&[0; 100], 1)]);
        }
        bench.log.close(&mut bench.jobs);
        bench.settle();
        let fs = bench.fs.kill();
        fs.remove(&Path::new(DIR).join(crate::files::RECOVERY_BOUND_FILE))
            .unwrap();
        let files = content(&fs);
        let (name, bytes) = files.iter().rfind(|file| file.0.ends_with(".log")).unwrap();
        let last = bytes.len() - batch(&[0; 100], 1).size();
        fs.flip_bit(&Path::new(DIR).join(name), last * 8 + bit).unwrap();
        let opened = Bench::try_open(fs, &small(), |options| {
            (options.recovery_point, options.clean) = (end, true);
        });
        assert!(
            matches!(opened, Err(OpenError::Corrupt { .. })),
            "end {end}, bit {bit}"
        );
    }
}

/// The topic was compacted once. Only its leader has compacted its log, and the others copy the gaps.
#[test]
fn a_gap_that_came_from_another_replica_is_no_damage_after_a_crash() {
    let mut bench = Bench::open(machine(), &small(), |_| {});
    let copied = [0, 7, 8].map(|offset| {
        let mut copied = batch(&[0; 100], 1);
        copied.assign(offset, 0);
        copied
    });
    let appended = bench
        .log
        .append_replicated(copied.into(), true, 1000, &mut bench.jobs);
    assert_eq!(appended.unwrap().last_offset, 8);
    bench.settle();
    let bench = Bench::open(bench.fs.kill(), &small(), |_| {});
    assert_eq!(bench.log.log_end_offset(), 9);
}

/// Recovery would take the hole for a gap, and a follower would never fetch those records again.
#[test]
fn a_power_cut_leaves_no_hole_between_the_segments_of_a_compacted_log() {
    let config = LogConfig {
        compact: true,
        ..small()
    };
    for seed in 0..40 {
        let mut bench = Bench::open(machine(), &config, |_| {});
        for _ in 0..60 {
            bench.append(vec![batch(&[0; 100], 1)]);
        }
        assert!(bench.log.segment_count() > 3);
        // The log gets no report of the writes, so it asks for no flush.
        drop(io_queue::run(&bench.shared, std::mem::take(&mut bench.jobs)));
        let reopened = Bench::open(bench.fs.power_cut(seed), &config, |_| {});
        let all: Vec<i64> = (0..reopened.log.log_end_offset()).collect();
        assert_eq!(reopened.offsets(), all, "seed {seed}");
    }
}

#[test]
fn a_flushed_start_outlasts_a_crash_without_any_checkpoint() {
    for seed in 0..8 {
        let mut bench = Bench::open(machine(), &small(), |_| {});
        for _ in 0..5 {
            bench.append(vec![batch(&[0; 100], 1)]);
        }
        bench.settle();
        bench.log.delete_records_before(3, &mut bench.jobs);
        bench.log.flush_start(&mut bench.jobs);
        assert_eq!(bench.log.durable_start(), 0);
        bench.settle();
        assert_eq!(bench.log.durable_start(), 3);
        let bench = Bench::open(bench.fs.power_cut(seed), &small(), |_| {});
        assert_eq!(bench.offsets(), [3, 4], "seed {seed}");
    }
}

#[test]
fn deleted_records_leave_the_disk_with_the_active_segment() {
    let segments = |bench: &Bench| {
        let files = bench.files();
        Vec::from_iter(
            files
                .iter()
                .filter_map(|name| segment::offset_of(name, segment::LOG)),
        )
    };
    let trim = |bench: &mut Bench, offset: i64, now_ms: i64| {
        bench.log.delete_records_before(offset, &mut bench.jobs);
        bench.log.erase_deleted(now_ms, &mut bench.jobs);
        bench.log.flush_start(&mut bench.jobs);
        bench.settle();
    };
    let mut bench = bounded();
    trim(&mut bench, 5, 1_000);
    assert_eq!(segments(&bench), [5]);
    for _ in 0..2 {
        bench.append(vec![batch(&[0; 100], 1)]);
    }
    bench.settle();
    trim(&mut bench, 6, 2_000);
    assert_eq!(bench.log.segment_count(), 1, "it has just rolled");
    trim(&mut bench, 6, 61_000);
    bench.append(vec![batch(&[0; 100], 1)]);
    bench.settle();
    assert_eq!(segments(&bench), [5, 7]);
    trim(&mut bench, 7, 62_000);
    assert_eq!(segments(&bench), [7]);
    let bench = Bench::open(bench.fs.kill(), &small(), |_| {});
    assert_eq!(bench.offsets(), [7]);
}

#[test]
fn a_stored_start_hides_no_record_of_a_log_that_is_shorter_since() {
    for is_reset in [true, false] {
        let mut bench = bounded();
        bench.log.delete_records_before(4, &mut bench.jobs);
        bench.log.flush_start(&mut bench.jobs);
        bench.settle();
        if is_reset {
            bench.log.truncate_fully_and_start_at(1, &mut bench.jobs);
            bench.settle();
        } else {
            // A damaged batch beyond the recovery point ends the log.
            let (fs, path) = (
                bench.fs.kill(),
                Path::new(DIR).join(segment::file_name(0, ".log")),
            );
            fs.flip_bit(&path, (batch(&[0; 100], 1).size() + 80) * 8).unwrap();
            bench = Bench::open(fs, &small(), |_| {});
        }
        for _ in 0..4 {
            bench.append(vec![batch(&[0; 100], 1)]);
        }
        bench.settle();
        let bench = Bench::open(bench.fs.kill(), &small(), |_| {});
        assert_eq!(bench.offsets(), [1, 2, 3, 4], "reset: {is_reset}");
    }
}

/// The segment, the leader epochs and the directory. Syncs are most of the time that many logs take.
#[test]
fn a_new_log_with_unsynced_records_is_recovered_with_three_syncs() {
    let crashed = || {
        let mut bench = Bench::open(machine(), &small(), |_| {});
        for _ in 0..5 {
            bench.append(vec![batch(&[0; 100], 1)]);
        }
        bench.settle();
        bench.fs.kill()
    };
    let fs = crashed();
    let first = fs.calls();
    let last = Bench::open(fs, &small(), |_| {}).fs.calls();
    let is_sync = |call: &u64| {
        let fs = crashed();
        fs.fail_call(*call, Fault::Io);
        drop(Bench::try_open(fs.clone(), &small(), |_| {}));
        fs.struck_sync()
    };
    assert_eq!((first..last).filter(is_sync).count(), 3);
}

#[test]
fn a_removed_or_emptied_index_of_aborted_transactions_is_made_again() {
    let path = Path::new(DIR).join(segment::file_name(0, TXN_INDEX));
    for (clean, is_emptied, is_from_kafka) in
        [(true, false, false), (false, true, false), (false, false, true)]
    {
        let mut bench = Bench::open(machine(), &small(), |_| {});
        with_aborted(&mut bench, 3);
        for _ in 0..30 {
            bench.append(vec![batch(&[0; 100], 1)]);
        }
        bench.settle();
        flush(&mut bench);
        bench.log.on_checkpointed(0, &mut bench.jobs);
        bench.settle();
        let end = bench.log.recovery_point();
        if is_from_kafka {
            segment::set_aborted_mark(&bench.fs, Path::new(DIR), 0, None).unwrap();
            bench = Bench::open(bench.fs.kill(), &small(), |options| options.recovery_point = end);
        }
        let check = bench.log.check_presence().unwrap();
        assert_eq!(check.run(&bench.fs), None);
        if is_emptied {
            bench.fs.open(&path, crate::sys::Mode::Truncate).unwrap();
        } else {
            bench.fs.remove(&path).unwrap();
            assert_eq!(check.run(&bench.fs).map(|damage| damage.file), Some(path.clone()));
        }
        hides_it(bench.fs.kill(), end, clean, 33, &format!("{clean}, {is_emptied}"));
    }
}

#[test]
fn a_log_whose_indexes_are_rebuilt_before_it_turns_out_unclean_misses_no_file() {
    let mut bench = Bench::open(machine(), &small(), |_| {});
    for _ in 0..30 {
        bench.append(vec![batch(&[0; 100], 1)]);
    }
    bench.settle();
    let fs = bench.fs.kill();
    fs.remove(&Path::new(DIR).join(segment::file_name(0, segment::INDEX)))
        .unwrap();
    // As for a folder that was moved from another log directory after a clean shutdown.
    let bench = Bench::open(fs, &small(), |options| options.clean = true);
    assert_eq!(bench.log.check_presence().unwrap().run(&bench.fs), None);
}

#[test]
fn a_kill_while_the_indexes_are_rebuilt_shows_no_aborted_record() {
    for call in 0.. {
        let mut bench = Bench::open(machine(), &small(), |_| {});
        with_aborted(&mut bench, 3);
        for _ in 0..30 {
            bench.append(vec![batch(&[0; 100], 1)]);
        }
        bench.settle();
        bench.log.on_checkpointed(0, &mut bench.jobs);
        flush(&mut bench);
        let (fs, end) = (bench.fs.kill(), bench.log.recovery_point());
        // As in a segment that was copied back from another replica.
        for suffix in [segment::INDEX, segment::TIME_INDEX, TXN_INDEX, segment::ABORTED] {
            fs.remove(&Path::new(DIR).join(segment::file_name(0, suffix)))
                .unwrap();
        }
        fs.fail_call(fs.calls() + call, Fault::Stop { torn: 0 });
        let is_done = Bench::try_open(fs.clone(), &small(), |options| options.recovery_point = end).is_ok();
        fs.clear_fault();
        hides_it(fs.kill(), end, false, 33, &format!("call {call}"));
        if is_done {
            return;
        }
    }
}
