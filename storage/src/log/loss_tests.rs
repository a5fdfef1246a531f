//! Logs that have lost files.

use std::path::Path;

use klamm_protocol::Uuid;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::record::{BatchBuilder, Compression};

use super::tests::{Bench, DIR, batch, options, small};
use super::*;
use crate::log_dir::losses::{KEPT_MS, LOSSES_DIR, LossKind, LossNote};
use crate::log_dir::{DirIdentity, LogDir};
use crate::repair::{LogCopy, PrefixCopy};
use crate::segment::{self, LOG};
use crate::sys::memory::{Fault, MemoryFs};
use crate::sys::{self, Mode};
use crate::{MissingStart, RecordLoss};

const END: i64 = 100;

/// The files of a closed log with 100 records, and the base offsets of its segments.
fn closed() -> (MemoryFs, Vec<i64>) {
    closed_after(batch(b"value", 1000))
}

/// The same with another first record.
fn closed_after(first: Batch) -> (MemoryFs, Vec<i64>) {
    let mut bench = Bench::new(&small());
    bench.append(vec![first]);
    bench.settle();
    for _ in 1..END {
        bench.append(vec![batch(b"value", 1000)]);
        bench.settle();
    }
    bench.log.on_checkpointed(0, &mut bench.jobs);
    bench.fs.sync_dir(Path::new("/")).unwrap();
    bench.log.close(&mut bench.jobs);
    bench.settle();
    (
        bench.fs,
        bench.log.segment_times().map(|(base, _)| base).collect(),
    )
}

fn open(fs: &MemoryFs, is_replicated: bool, clean: bool) -> Bench {
    open_tiered(fs, is_replicated, clean, 0)
}

fn open_tiered(fs: &MemoryFs, is_replicated: bool, clean: bool, tiered_end: i64) -> Bench {
    let options = OpenOptions {
        recovery_point: END,
        clean,
        ..options(&small(), &TailCache::new(1 << 20))
    };
    let expected = ExpectedLog {
        exists: true,
        end: 0,
        next_offset: END,
        knows_start: true,
        tiered_end,
        is_whole: false,
    };
    let (fs, (jobs, progress)) = (fs.kill(), Default::default());
    let log = Log::open_expecting(&fs.shared(), options, is_replicated, expected).unwrap();
    Bench {
        shared: fs.shared(),
        fs,
        log,
        jobs,
        progress,
    }
}

fn remove_segment(fs: &MemoryFs, base: i64) {
    for (name, _) in fs.list_names(Path::new(DIR)).unwrap() {
        if name.starts_with(&segment::file_name(base, ".")) {
            fs.remove(&Path::new(DIR).join(name)).unwrap();
        }
    }
}

fn log_dir(fs: &MemoryFs) -> LogDir {
    let identity = DirIdentity {
        node_id: BrokerId(1),
        cluster_id: None,
        directory_id: Uuid([7; 16]),
    };
    LogDir::open(&fs.shared(), Path::new("/data"), &identity).unwrap()
}

/// Each takes files from a log with these segments, and returns the loss.
const ACCIDENTS: [fn(&MemoryFs, &[i64]) -> RecordLoss; 6] = [
    |fs, _| {
        fs.remove_dir_all(Path::new(DIR)).unwrap();
        at_end(0)
    },
    |fs, bases| {
        bases.iter().for_each(|base| remove_segment(fs, *base));
        at_end(0)
    },
    |fs, bases| {
        remove_segment(fs, bases[bases.len() - 1]);
        at_end(bases[bases.len() - 1])
    },
    |fs, bases| {
        let last = bases[bases.len() - 1];
        let file = fs.open(&Path::new(DIR).join(segment::file_name(last, LOG)), Mode::Write);
        file.unwrap()
            .set_len(batch(b"value", 1000).size() as u64)
            .unwrap();
        at_end(last + 1)
    },
    |fs, bases| {
        remove_segment(fs, 0);
        RecordLoss {
            holes: 0..bases[1],
            tail: 0..0,
        }
    },
    |fs, bases| {
        remove_segment(fs, bases[1]);
        RecordLoss {
            holes: bases[1]..bases[2],
            tail: 0..0,
        }
    },
];

fn at_end(from: i64) -> RecordLoss {
    RecordLoss {
        holes: 0..0,
        tail: from..END,
    }
}

#[test]
fn a_replica_knows_its_loss_through_restarts_until_it_may_forget_it() {
    for (accident, clean) in ACCIDENTS.iter().flat_map(|one| [(one, true), (one, false)]) {
        let (fs, bases) = closed();
        let loss = accident(&fs, &bases);
        assert_eq!(open(&fs, true, clean).log.loss(), Some(&loss));
        let mut bench = open(&fs.power_cut(1), true, false);
        assert_eq!(bench.log.loss(), Some(&loss));
        bench.log.forget_loss(&mut bench.jobs);
        bench.settle();
        assert_eq!(
            open(&bench.fs.power_cut(2), true, false).log.loss(),
            None,
            "{loss:?}"
        );
    }
}

#[test]
fn an_only_replica_notes_its_loss_and_gives_no_offset_twice() {
    for (accident, clean) in ACCIDENTS.iter().flat_map(|one| [(one, true), (one, false)]) {
        let (fs, bases) = closed();
        let loss = accident(&fs, &bases);
        open(&fs, false, clean);
        let mut bench = open(&fs.power_cut(1), false, false);
        assert_eq!(bench.log.loss(), None);
        assert_eq!(
            bench.append(vec![batch(b"next", 1000)]).first_offset,
            END,
            "{loss:?}"
        );
        bench.settle();
        let read = bench
            .read_all(bench.log.log_start_offset(), END + 1, 1000)
            .unwrap();
        let lost: i64 = loss.ranges().map(|range| range.end - range.start).sum();
        assert_eq!(read.len() as i64, END + 1 - lost, "{loss:?}");
        let dir = log_dir(&bench.fs);
        let notes = dir.losses(1000 + KEPT_MS).unwrap();
        let notes: Vec<_> = notes
            .iter()
            .map(|note| (&*note.log, note.kind, note.offsets.clone()))
            .collect();
        assert_eq!(notes, [("t-0", LossKind::Missing, loss.ranges().next().unwrap())]);
        assert_eq!(dir.losses(1001 + KEPT_MS).unwrap(), []);
    }
}

#[test]
fn a_segment_that_the_tier_has_is_no_loss_and_the_log_starts_after_it() {
    for (missing, is_replicated) in [(0, false), (1, false), (1, true)] {
        let (fs, bases) = closed();
        remove_segment(&fs, bases[missing]);
        let bench = open_tiered(&fs, is_replicated, true, bases[2]);
        let log = &bench.log;
        assert_eq!(
            (log.loss(), log.log_start_offset(), log.log_end_offset()),
            (None, bases[missing + 1], END)
        );
        assert_eq!(log_dir(&bench.fs).losses(1000).unwrap(), []);
    }
}

#[test]
fn what_a_log_has_removed_itself_is_no_loss() {
    for seed in 0..20 {
        let (fs, bases) = closed();
        let mut bench = open(&fs, true, true);
        assert_eq!(bench.log.loss(), None);
        bench.log.delete_records_before(bases[2], &mut bench.jobs);
        if seed % 2 == 0 {
            bench.log.truncate_to(END - 30, &mut bench.jobs);
        }
        bench.settle();
        assert_eq!(
            open(&bench.fs.power_cut(seed), true, false).log.loss(),
            None,
            "seed {seed}"
        );
    }
}

#[test]
fn a_truncation_that_keeps_its_records_has_them_all_in_its_folder() {
    let (fs, bases) = closed();
    let mut bench = open(&fs, true, true);
    let from = bases[1] + 3;
    let cut: Vec<u8> = (bench.read_all(from, END, 1000).unwrap().iter())
        .flat_map(Batch::to_bytes)
        .collect();
    bench.log.truncate_and_keep(from, 1000, &mut bench.jobs);
    bench.settle();
    let fs = bench.fs.power_cut(1);
    let folder = Path::new("/data")
        .join(LOSSES_DIR)
        .join(format!("t-0.{from}.{END}.1000.truncated"));
    let names = fs.list_names(&folder).unwrap();
    let kept = names
        .iter()
        .flat_map(|(name, _)| sys::read_all(&fs, &folder.join(name), 1 << 20).unwrap());
    assert_eq!(kept.collect::<Vec<u8>>(), cut);
    assert_eq!(open(&fs, true, false).log.log_end_offset(), from);
}

#[test]
fn a_rewind_that_removes_only_markers_leaves_no_trace() {
    for (end, folders) in [(1, 0), (0, 1)] {
        let mut bench = Bench::new(&LogConfig::default());
        bench.append(vec![batch(b"lamp", 1000)]);
        bench.append(vec![klamm_protocol::record::control::end_transaction(
            1000, 7, 0, false, 0,
        )]);
        bench.settle();
        bench.log.keep_rewound(end, 1000);
        bench.log.truncate_to(end, &mut bench.jobs);
        bench.settle();
        let names = bench.fs.list_names(&Path::new("/data").join(LOSSES_DIR));
        assert_eq!(names.unwrap_or_default().len(), folders);
        assert_eq!(bench.log.log_end_offset(), end);
    }
}

#[test]
fn a_truncation_keeps_more_records_than_the_disk_has_space_to_copy() {
    let mut bench = Bench::new(&LogConfig::default());
    bench.append(vec![batch(&[7; 100_000], 1000); 40]);
    bench.settle();
    let batches = bench.read_all(10, 40, 1 << 20).unwrap();
    let cut = Vec::from_iter(batches.into_iter().flat_map(|batch| batch.to_bytes()));
    bench.fs.set_capacity(bench.fs.used() + 800_000);
    bench.log.truncate_and_keep(10, 1000, &mut bench.jobs);
    bench.settle();
    let fs = bench.fs.power_cut(1);
    let folder = Path::new("/data")
        .join(LOSSES_DIR)
        .join("t-0.10.40.1000.truncated");
    let names = fs.list_names(&folder).unwrap();
    let files = names
        .iter()
        .map(|(name, _)| sys::read_all(&fs, &folder.join(name), 1 << 20).unwrap());
    assert!(files.flatten().eq(cut));
    assert_eq!(open(&fs, true, false).log.log_end_offset(), 10);
}

/// Opens a log of which no checkpoint knows, after a kill.
fn open_killed(fs: &MemoryFs) -> Log {
    let expected = ExpectedLog {
        is_whole: true,
        ..ExpectedLog::default()
    };
    let options = options(&LogConfig::default(), &TailCache::new(1 << 20));
    Log::open_expecting(&fs.kill().shared(), options, true, expected).unwrap()
}

#[test]
fn after_a_kill_any_damage_is_a_loss_and_a_torn_write_is_none() {
    let size = batch(b"value", 1000).size();
    let written = || {
        let mut bench = Bench::new(&LogConfig::default());
        bench.append(vec![batch(b"value", 1000); 3]);
        bench.settle();
        bench.fs
    };
    let path = Path::new(DIR).join(segment::file_name(0, LOG));
    // Offset, length, format, CRC, and a record; of the middle batch and of the last one.
    for (byte, offset) in [7, 8, 9, 11, 16, 18, size - 2]
        .into_iter()
        .flat_map(|byte| [(byte, 1), (byte, 2)])
    {
        let fs = written();
        fs.flip_bit(&path, (offset * size + byte) * 8 + 2).unwrap();
        let log = open_killed(&fs);
        let tail = log.loss().map(|loss| loss.tail.start);
        assert_eq!(
            (tail, log.log_end_offset()),
            (Some(offset as i64), offset as i64),
            "byte {byte}"
        );
    }
    for torn in 0..size {
        let fs = written();
        fs.open(&path, Mode::Write)
            .unwrap()
            .set_len((2 * size + torn) as u64)
            .unwrap();
        let log = open_killed(&fs);
        assert_eq!((log.loss(), log.log_end_offset()), (None, 2), "{torn} bytes");
    }
}

#[test]
fn a_missing_or_shortened_segment_in_the_middle_of_a_compacted_log_is_a_loss() {
    for (clean, kept_batches) in [(true, None), (false, None), (true, Some(0)), (false, Some(2))] {
        let config = LogConfig {
            compact: true,
            ..small()
        };
        let mut bench = Bench::new(&config);
        for _ in 0..END {
            bench.append(vec![batch(b"value", 1000)]);
            bench.settle();
        }
        let bases: Vec<i64> = bench.log.segment_times().map(|(base, _)| base).collect();
        bench.log.close(&mut bench.jobs);
        bench.settle();
        match kept_batches {
            None => remove_segment(&bench.fs, bases[1]),
            Some(count) => {
                let file = bench.fs.open(
                    &Path::new(DIR).join(segment::file_name(bases[1], LOG)),
                    Mode::Write,
                );
                file.unwrap()
                    .set_len(count * batch(b"value", 1000).size() as u64)
                    .unwrap();
            }
        }
        let options = OpenOptions {
            recovery_point: END,
            clean,
            ..options(&config, &TailCache::new(1 << 20))
        };
        let expected = ExpectedLog {
            knows_start: true,
            ..ExpectedLog::default()
        };
        let log = Log::open_expecting(&bench.fs.kill().shared(), options, true, expected).unwrap();
        let from = bases[1] + kept_batches.unwrap_or(0).cast_signed();
        assert_eq!(log.loss().map(|loss| loss.holes.clone()), Some(from..bases[2]));
    }
}

#[test]
fn an_only_replica_goes_on_without_files_that_were_removed_while_it_was_open() {
    // A shortened file keeps its name.
    for accident in [0, 1, 2, 4, 5].map(|number| ACCIDENTS[number]) {
        let (fs, bases) = closed();
        let bench = open(&fs, false, true);
        let check = bench.log.check_presence().unwrap();
        assert_eq!(check.run(&bench.fs), None);
        let loss = accident(&bench.fs, &bases);
        let damage = check.run(&bench.fs).unwrap();
        bench.log.into_damaged(&damage).inspect(&bench.fs).unwrap();
        assert_eq!(RecordLoss::read(&bench.fs, Path::new(DIR)).unwrap(), loss);
        let bench = open(&bench.fs, false, false);
        assert_eq!(bench.log.log_end_offset(), END, "{loss:?}");
        assert_eq!(
            log_dir(&bench.fs).losses(1000).unwrap()[0].offsets,
            loss.ranges().next().unwrap()
        );
    }
}

/// A replica that goes on without its first two segments, the batches of the whole log, and its base offsets.
fn without_start() -> (Bench, Vec<Batch>, Vec<i64>) {
    lose_start(closed())
}

fn lose_start((fs, bases): (MemoryFs, Vec<i64>)) -> (Bench, Vec<Batch>, Vec<i64>) {
    let whole = open(&fs, true, true);
    let batches = whole.read_all(0, END, 1000).unwrap();
    bases[..2]
        .iter()
        .for_each(|base| remove_segment(&whole.fs, *base));
    whole.fs.sync_all(Path::new("/")).unwrap();
    let mut bench = open(&whole.fs, true, true);
    bench.log.set_missing_start(0, 0, &mut bench.jobs);
    bench.log.forget_loss(&mut bench.jobs);
    bench.settle();
    (bench, batches, bases)
}

#[test]
fn a_missing_start_outlasts_a_crash_and_ends_when_a_deletion_passes_it() {
    let (bench, _, bases) = without_start();
    let mut bench = open(&bench.fs.power_cut(1), true, false);
    let missing = |start| MissingStart::new(start, start, bases[2]);
    assert_eq!((bench.log.loss(), bench.log.missing_start()), (None, missing(0)));
    for offset in [5, bases[2]] {
        bench.log.delete_records_before(offset, &mut bench.jobs);
        bench.settle();
        bench = open(&bench.fs.power_cut(2), true, false);
        assert_eq!(
            (bench.log.missing_start(), bench.log.deleted_end()),
            (missing(offset), offset)
        );
    }
}

#[test]
fn the_downgrade_guard_of_an_earlier_release_is_no_loss() {
    let (bench, _, bases) = without_start();
    let guard = format!("0\n0 {} 0 0\nmissing-start\n", bases[2]);
    sys::replace(&bench.fs, &Path::new(DIR).join("incomplete"), guard.into()).unwrap();
    let bench = open(&bench.fs.power_cut(1), true, false);
    assert_eq!(
        (bench.log.loss(), bench.log.missing_start()),
        (None, MissingStart::new(0, 0, bases[2]))
    );
    assert!(bench.files().iter().all(|name| name != "incomplete"));
}

#[test]
fn a_crash_at_any_step_of_copying_the_start_back_keeps_the_rest_and_leaves_no_gap() {
    for call in 0.. {
        let (bench, batches, bases) = without_start();
        let mut copy = PrefixCopy::new(Path::new(DIR), (0, bases[2]), 2000, 0);
        bench
            .fs
            .fail_call(bench.fs.calls() + call, Fault::Stop { torn: 9 });
        let is_done = (batches.chunks(7)).all(|some| copy.write(&bench.fs, some).is_ok())
            && copy.splice(&bench.fs).is_ok();
        let bench = open(&bench.fs.power_cut(call), true, false);
        let start = bench.log.log_start_offset();
        assert_eq!(
            (bench.log.loss(), bench.log.missing_start()),
            (None, MissingStart::new(0, 0, start))
        );
        assert!(start <= bases[2] && bench.files().iter().all(|name| !name.ends_with(".tmp")));
        let read = bench.read_all(start, END, 1000).unwrap();
        assert!(
            read.iter()
                .map(Batch::to_bytes)
                .eq(batches[start as usize..].iter().map(Batch::to_bytes))
        );
        if is_done {
            return assert_eq!(start, 0);
        }
    }
}

#[test]
fn a_transaction_that_began_in_the_missing_start_is_open_once_that_is_back() {
    let mut first = BatchBuilder::new(Compression::None);
    first.producer(7, 0, 0).transactional();
    first.append(1000, None, Some(b"uncommitted"));
    let (mut bench, batches, bases) = lose_start(closed_after(first.finish()));
    bench.append(vec![batch(b"value", 1000)]);
    bench.settle();
    bench.log.close(&mut bench.jobs);
    bench.settle();
    let mut copy = PrefixCopy::new(Path::new(DIR), (0, bases[2]), 2000, 0);
    assert!(copy.write(&bench.fs, &batches).unwrap());
    copy.splice(&bench.fs).unwrap();
    let log = open(&bench.fs, true, false).log;
    assert_eq!((log.log_start_offset(), log.last_stable_offset(END)), (0, 0));
}

#[test]
fn the_start_is_not_copied_back_onto_a_disk_that_would_be_nearly_full() {
    let (bench, batches, bases) = without_start();
    let used = bench.fs.used();
    for (free, has_capacity) in [(4_500, false), (50_000, true)] {
        bench.fs.set_capacity(used + free);
        let mut copy = PrefixCopy::new(Path::new(DIR), (0, bases[2]), 2000, 4000);
        assert_eq!(copy.write(&bench.fs, &batches).unwrap(), has_capacity);
        assert_eq!(bench.fs.used() > used, has_capacity);
    }
}

#[test]
fn a_copy_of_the_start_brings_no_deleted_record_back() {
    for deleted_segments in [0, 2, 3] {
        let (mut bench, batches, bases) = without_start();
        let mut copy = PrefixCopy::new(Path::new(DIR), (0, bases[2]), 2000, 0);
        assert!(copy.write(&bench.fs, &batches).unwrap());
        let offset = bases[deleted_segments].max(5);
        bench.log.delete_records_before(offset, &mut bench.jobs);
        bench.settle();
        copy.splice(&bench.fs).unwrap();
        assert_eq!(open(&bench.fs, true, false).log.log_start_offset(), offset);
    }
}

#[test]
fn an_emptied_first_segment_counts_as_a_missing_one() {
    let (fs, bases) = closed();
    fs.open(&Path::new(DIR).join(segment::file_name(0, LOG)), Mode::Truncate)
        .unwrap();
    let log = open(&fs, true, true).log;
    assert_eq!(log.loss().map(|loss| loss.holes.clone()), Some(0..bases[1]));
    assert_eq!(log.log_start_offset(), bases[1]);
}

#[test]
fn a_segment_that_turns_up_again_is_no_longer_missing() {
    let (fs, _) = closed();
    let path = Path::new(DIR).join(segment::file_name(0, LOG));
    let content = sys::read_all(&fs, &path, 1 << 20).unwrap();
    remove_segment(&fs, 0);
    let fs = open(&fs, true, true).fs;
    sys::replace(&fs, &path, content.into()).unwrap();
    let bench = open(&fs, true, false);
    assert_eq!(bench.log.loss().map(|loss| loss.ranges().count()), Some(0));
    assert_eq!(bench.read_all(0, END, 1000).unwrap().len() as i64, END);
}

#[test]
fn a_whole_copy_keeps_the_old_segments_if_it_lacks_one_of_them() {
    for lacks_segment in [false, true] {
        let (fs, bases) = closed();
        let bench = open(&fs, true, true);
        let mut batches = bench.read_all(0, END, 1000).unwrap();
        batches.retain(|batch| !lacks_segment || !(bases[1]..bases[2]).contains(&batch.header().base_offset));
        let note = LossNote::new(Path::new(DIR), LossKind::Truncated, 0..END, 1000);
        let mut copy =
            LogCopy::new(Path::new(DIR), bench.log.key().topic_id, 2000, 0).keeping_old(note, false);
        copy.write(&bench.fs, &batches).unwrap();
        copy.commit(&bench.fs).unwrap();
        let folder = Path::new("/data")
            .join(LOSSES_DIR)
            .join(format!("t-0.0.{END}.1000.truncated"));
        let kept = bench.fs.list_names(&folder).map_or(0, |names| names.len());
        assert_eq!(kept, if lacks_segment { bases.len() } else { 0 });
    }
}

#[test]
fn a_copy_takes_its_first_records_from_the_old_log_up_to_a_hole() {
    for (until_segment, reached_segment) in [(1, 1), (2, 2), (3, 2)] {
        let (fs, bases) = closed();
        remove_segment(&fs, bases[2]);
        let topic_id = options(&small(), &TailCache::new(0)).key.topic_id;
        let (mut copy, mut offsets) = (LogCopy::new(Path::new(DIR), topic_id, 2000, 3), Vec::new());
        while let batches = copy.read_own(&fs, bases[until_segment]).unwrap()
            && !batches.is_empty()
        {
            offsets.extend(batches.iter().map(|batch| batch.header().base_offset));
            copy.write(&fs, &batches).unwrap();
        }
        assert_eq!(offsets, Vec::from_iter(3..bases[reached_segment]));
    }
}

#[test]
fn a_link_to_an_empty_mount_point_is_no_loss() {
    let (fs, _) = closed();
    let (volume, mount_point) = (Path::new("/volume"), Path::new("/mount"));
    fs.rename(Path::new(DIR), volume).unwrap();
    fs.create_dir(mount_point).unwrap();
    fs.symlink(mount_point, Path::new(DIR)).unwrap();
    let expected = ExpectedLog {
        exists: true,
        next_offset: END,
        ..ExpectedLog::default()
    };
    let opened = Log::open_expecting(
        &fs.shared(),
        options(&small(), &TailCache::new(0)),
        false,
        expected,
    );
    assert!(matches!(opened, Err(crate::OpenError::NotAFile { .. })));
    assert_eq!(fs.list_names(mount_point).unwrap(), []);
    fs.rename(volume, mount_point).unwrap();
    let bench = open(&fs, false, true);
    assert_eq!(bench.read_all(0, END, 1000).unwrap().len() as i64, END);
}

#[test]
fn after_a_clean_shutdown_a_hole_costs_no_later_segment_even_without_checkpoints() {
    let (fs, bases) = closed();
    remove_segment(&fs, bases[1]);
    let options = OpenOptions {
        clean: true,
        ..options(&small(), &TailCache::new(1 << 20))
    };
    let expected = ExpectedLog {
        knows_start: true,
        ..ExpectedLog::default()
    };
    let log = Log::open_expecting(&fs.kill().shared(), options, true, expected).unwrap();
    let holes = log.loss().map(|loss| loss.holes.clone());
    assert_eq!((holes, log.log_end_offset()), (Some(bases[1]..bases[2]), END));
}

/// A closed log, and a written copy that lacks its first two segments. Also returns where the copy starts.
fn with_shorter_copy() -> (MemoryFs, LogCopy, i64) {
    let (fs, bases) = closed();
    let bench = open(&fs, true, true);
    let batches = bench.read_all(bases[2], END, 1000).unwrap();
    let note = LossNote::new(Path::new(DIR), LossKind::Truncated, 0..END, 1000);
    let copy = LogCopy::new(Path::new(DIR), bench.log.key().topic_id, 2000, bases[2]);
    let mut copy = copy.keeping_old(note, true);
    copy.write(&bench.fs, &batches).unwrap();
    bench.fs.sync_all(Path::new("/")).unwrap();
    (bench.fs, copy, bases[2])
}

fn segment_bytes(fs: &MemoryFs, directory: &Path) -> u64 {
    let files = fs.list_dir(directory).unwrap_or_default();
    let segments = files.iter().filter(|file| file.name.ends_with(LOG));
    segments.map(|file| file.len).sum()
}

#[test]
fn a_crash_while_old_segments_are_set_aside_leaves_the_old_log_or_the_copy() {
    let folder = Path::new("/data").join(LOSSES_DIR);
    let folder = folder.join(format!("t-0.0.{END}.1000.truncated"));
    for call in 0.. {
        let (fs, copy, copy_start) = with_shorter_copy();
        let old_bytes = segment_bytes(&fs, Path::new(DIR));
        fs.fail_call(fs.calls() + call, Fault::Stop { torn: 9 });
        let is_done = copy.commit(&fs).is_ok();
        let bench = open(&fs.power_cut(call), true, false);
        let start = bench.log.log_start_offset();
        assert_eq!(
            bench.read_all(start, END, 1000).unwrap().len() as i64,
            END - start
        );
        if start != 0 || is_done {
            assert_eq!(
                (start, segment_bytes(&bench.fs, &folder)),
                (copy_start, old_bytes)
            );
        }
        if is_done {
            return;
        }
    }
}

#[test]
fn a_copy_is_given_up_if_the_old_segments_find_no_space() {
    let (fs, copy, _) = with_shorter_copy();
    fs.set_capacity(fs.used() + 3000);
    assert!(copy.commit(&fs).is_err());
    assert_eq!(fs.list_names(&Path::new("/data").join(LOSSES_DIR)).unwrap(), []);
    let bench = open(&fs, true, false);
    assert_eq!(bench.read_all(0, END, 1000).unwrap().len() as i64, END);
}

#[test]
fn after_a_crash_a_hole_costs_no_later_segment_even_without_checkpoints() {
    for is_replicated in [false, true] {
        let mut bench = Bench::new(&small());
        // Some leader epochs begin and end in the hole.
        for offset in 0..END {
            let (batches, epoch) = (vec![batch(b"value", 1000)], i32::try_from(offset / 10).unwrap());
            bench.log.append(batches, epoch, 1000, &mut bench.jobs).unwrap();
            bench.settle();
        }
        let bases: Vec<i64> = bench.log.segment_times().map(|(base, _)| base).collect();
        remove_segment(&bench.fs, bases[1]);
        let expected = ExpectedLog {
            knows_start: true,
            ..ExpectedLog::default()
        };
        let mut fs = bench.fs;
        // No checkpoint comes before the second crash either.
        for _ in 0..2 {
            fs = fs.kill();
            let options = options(&small(), &TailCache::new(1 << 20));
            let log = Log::open_expecting(&fs.shared(), options, is_replicated, expected).unwrap();
            let holes = match log.loss() {
                Some(loss) => loss.holes.clone(),
                None => log_dir(&fs).losses(1000).unwrap()[0].offsets.clone(),
            };
            assert_eq!((holes, log.log_end_offset()), (bases[1]..bases[2], END));
        }
    }
}

#[test]
fn a_tiered_hole_costs_no_later_segment_without_checkpoints() {
    let (fs, bases) = closed();
    remove_segment(&fs, bases[1]);
    let expected = ExpectedLog {
        knows_start: true,
        tiered_end: bases[2],
        ..ExpectedLog::default()
    };
    let options = options(&small(), &TailCache::new(1 << 20));
    let log = Log::open_expecting(&fs.kill().shared(), options, false, expected).unwrap();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (bases[2], END));
}

#[test]
fn an_only_replica_notices_a_clean_up_by_age() {
    for is_clean_up in [true, false] {
        let (fs, bases) = closed();
        let mut bench = open(&fs, false, true);
        if is_clean_up {
            remove_segment(&bench.fs, 0);
            bench
                .fs
                .remove(&Path::new(DIR).join("partition.metadata"))
                .unwrap();
        } else {
            bench.log.delete_records_before(bases[1], &mut bench.jobs);
            bench.settle();
        }
        bench
            .fs
            .remove(&Path::new(DIR).join("leader-epoch-checkpoint"))
            .unwrap();
        let bench = open(&bench.fs, false, true);
        let notes = log_dir(&bench.fs).losses(1000).unwrap();
        let lost = notes.first().map(|note| note.offsets.clone());
        assert_eq!(lost, is_clean_up.then(|| 0..bases[1]));
    }
}

#[test]
fn an_active_segment_that_is_cut_short_under_an_open_log_is_noticed() {
    for (len, is_written_to) in [(0, false), (0, true), (70, false)] {
        let (fs, bases) = closed();
        let mut bench = open(&fs, false, true);
        let last = bases[bases.len() - 1];
        let path = Path::new(DIR).join(segment::file_name(last, LOG));
        bench.fs.open(&path, Mode::Write).unwrap().set_len(len).unwrap();
        if is_written_to {
            bench.append(vec![batch(b"value", 1000)]);
            bench.settle();
        }
        let damage = bench.log.check_presence().unwrap().run(&bench.fs).unwrap();
        assert_eq!(
            (&damage.file, damage.is_removal()),
            (&path, len == 0 && !is_written_to)
        );
        if damage.is_removal() {
            bench.log.into_damaged(&damage).inspect(&bench.fs).unwrap();
            assert_eq!(RecordLoss::read(&bench.fs, Path::new(DIR)).unwrap(), at_end(last));
            assert_eq!(open(&bench.fs, false, false).log.log_end_offset(), END);
        }
    }
}
