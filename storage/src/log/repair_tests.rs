//! Damage in a log that other replicas have too: it is found, never served, and repaired from another one.

use std::path::{Path, PathBuf};

use klamm_protocol::record::control::end_transaction;
use klamm_protocol::record::{BatchBuilder, Compression};

use super::tests::*;
use super::*;
use crate::ReadError;
use crate::repair::{DamagedLog, LogCopy, RepairAction, read_valid_batches};
use crate::segment::{INDEX, LOG, TIME_INDEX, TXN_INDEX, file_name};
use crate::sys::memory::{Fault, MemoryFs};
use crate::sys::{self, Fs, Mode};

const BATCHES: i64 = 24;

fn config(compact: bool) -> LogConfig {
    LogConfig {
        segment_bytes: 700,
        index_interval_bytes: 100,
        compact,
        ..LogConfig::default()
    }
}

/// Three segments, in three leader epochs, with a transaction that is aborted in the first.
fn replica(config: &LogConfig) -> Bench {
    let mut bench = Bench::new(config);
    bench.log.set_replicated(true);
    for number in 0..BATCHES {
        let mut builder = BatchBuilder::new(Compression::None);
        if matches!(number, 1 | 2) {
            builder.producer(7, 0, i32::from(number == 2));
            builder.transactional();
        }
        builder.append(1000 + number, Some(&[u8::from(number % 2 == 0)]), Some(b"value"));
        let batch = match number {
            4 => end_transaction(1004, 7, 0, false, 0),
            _ => builder.finish(),
        };
        let epoch = i32::try_from(number / 10 * 2).unwrap();
        bench
            .log
            .append(vec![batch], epoch, 1000, &mut bench.jobs)
            .unwrap();
        bench.settle();
    }
    bench.log.on_high_watermark(BATCHES);
    bench.forget_tail();
    assert_eq!(bench.log.segment_count(), 3);
    bench
}

fn path(base_offset: i64, suffix: &str) -> PathBuf {
    Path::new(DIR).join(file_name(base_offset, suffix))
}

fn content(fs: &MemoryFs, path: &Path) -> Vec<u8> {
    sys::read_all(fs, path, usize::MAX).unwrap()
}

fn damage_of(error: ReadError) -> LogDamage {
    match error {
        ReadError::Damaged { file, offset, reason } => LogDamage { file, offset, reason },
        other => panic!("{other}"),
    }
}

/// Scrubs a log in small steps. Returns the bytes that were checked.
fn scrub(log: &Log) -> Result<u64, LogDamage> {
    let (mut cursor, mut all) = (None, 0);
    while let Some(job) = log.scrub(cursor, 150) {
        let (next, bytes) = job.run().map_err(damage_of)?;
        (cursor, all) = (Some(next), all + bytes);
    }
    Ok(all)
}

/// Returns whether the other replica had what was needed.
fn patch_from(log: &mut DamagedLog, fs: &MemoryFs, other: &MemoryFs) -> bool {
    loop {
        let from = match log.inspect(fs).unwrap() {
            RepairAction::Batches(from) => from,
            need => return need == RepairAction::Nothing,
        };
        let lent = read_valid_batches(other, Path::new(DIR), from, 1000).unwrap();
        let batches: Vec<Batch> = lent
            .into_iter()
            .map(|bytes| Batch::parse(bytes).unwrap())
            .collect();
        if !log.patch(fs, &batches).unwrap() {
            return false;
        }
    }
}

fn open(
    fs: &MemoryFs,
    config: &LogConfig,
    recovery_point: i64,
    end: Option<i64>,
) -> Result<Bench, OpenError> {
    let options = OpenOptions {
        recovery_point,
        ..options(config, &TailCache::new(0))
    };
    Ok(Bench {
        log: Log::open_replica(&fs.shared(), options, end)?,
        fs: fs.clone(),
        shared: fs.shared(),
        jobs: Vec::new(),
        progress: Vec::new(),
    })
}

fn repair(bench: Bench, damage: &LogDamage, other: &Bench) -> Option<Bench> {
    let (config, recovery_point) = (bench.log.config().clone(), bench.log.recovery_point());
    let mut log = bench.log.into_damaged(damage);
    patch_from(&mut log, &bench.fs, &other.fs)
        .then(|| open(&bench.fs, &config, recovery_point, Some(log.end())).unwrap())
}

fn all(bench: &Bench) -> Vec<Batch> {
    bench.read_all(0, i64::MAX, 1000).unwrap()
}

/// One bit of each byte of a file, and another one in the next byte.
fn bits(fs: &MemoryFs, path: &Path) -> impl Iterator<Item = usize> + use<> {
    (0..content(fs, path).len()).map(|byte| byte * 8 + byte % 7)
}

#[test]
fn a_flipped_bit_in_any_byte_of_a_segment_is_found_is_never_served_and_is_repaired() {
    for config in [config(false), config(true)] {
        let other = replica(&config);
        assert_eq!(scrub(&other.log), Ok(other.log.size_bytes()));
        let right = all(&other);
        for base_offset in other.log.segments.keys().step_by(2) {
            let path = path(*base_offset, LOG);
            for bit in bits(&other.fs, &path) {
                let context = format!("bit {bit} of {}, compact {}", path.display(), config.compact);
                let bench = replica(&config);
                bench.fs.flip_bit(&path, bit).unwrap();
                for (offset, batch) in (0..).zip(&right) {
                    if let Ok(found) = bench.read_all(offset, offset + 1, 1) {
                        assert_eq!(found, std::slice::from_ref(batch), "{context}");
                    }
                }
                assert!(bench.read_all(0, i64::MAX, 1000).is_err(), "{context}");
                let damage = scrub(&bench.log).expect_err(&context);
                let bench = repair(bench, &damage, &other).expect(&context);
                assert_eq!(content(&bench.fs, &path), content(&other.fs, &path), "{context}");
                assert_eq!(scrub(&bench.log), Ok(other.log.size_bytes()), "{context}");
            }
        }
    }
}

#[test]
fn a_flipped_bit_in_an_index_is_found_and_the_index_is_built_again() {
    let other = replica(&config(false));
    for suffix in [INDEX, TIME_INDEX, TXN_INDEX] {
        let path = path(0, suffix);
        for bit in bits(&other.fs, &path) {
            let bench = replica(&config(false));
            bench.fs.flip_bit(&path, bit).unwrap();
            let Err(damage) = scrub(&bench.log) else {
                // Kafka may index a later batch of the same append, and a low stable offset only prolongs a search.
                let is_harmless =
                    (suffix == INDEX && bit / 8 % 8 == 3) || (suffix == TXN_INDEX && bit / 8 == 33);
                assert!(is_harmless, "bit {bit} of {suffix}");
                continue;
            };
            assert_eq!(damage.file, path);
            let bench = repair(bench, &damage, &other).unwrap();
            assert_eq!(
                content(&bench.fs, &path),
                content(&other.fs, &path),
                "bit {bit} of {suffix}"
            );
        }
    }
}

#[test]
fn what_recovery_refuses_is_repaired_and_what_it_does_not_see_the_scrubber_finds() {
    let config = config(false);
    let synced = || {
        let mut bench = replica(&config);
        bench.log.flush(&mut bench.jobs);
        bench.settle();
        bench.log.on_checkpointed(BATCHES, &mut bench.jobs);
        bench.settle();
        bench
    };
    let (other, mut refused) = (synced(), 0);
    let epochs = Path::new(DIR).join(crate::files::EPOCHS_FILE);
    for path in [path(other.log.active().0, LOG), epochs] {
        for bit in bits(&other.fs, &path) {
            let fs = synced().fs.kill();
            fs.flip_bit(&path, bit).unwrap();
            let mut opened = open(&fs, &config, BATCHES, None);
            if let Err(OpenError::Corrupt { file, offset, reason }) = opened {
                refused += 1;
                let mut log = DamagedLog::unopened(
                    Path::new(DIR),
                    &LogDamage { file, offset, reason },
                    false,
                    BATCHES,
                );
                assert!(
                    patch_from(&mut log, &fs, &other.fs),
                    "bit {bit} of {}",
                    path.display()
                );
                opened = open(&fs, &config, BATCHES, None);
            }
            let mut bench = opened.unwrap_or_else(|error| panic!("bit {bit}: {error}"));
            if let Err(damage) = scrub(&bench.log) {
                bench = repair(bench, &damage, &other).unwrap();
            }
            assert_eq!(all(&bench), all(&other), "bit {bit} of {}", path.display());
            assert_eq!(bench.log.leader_epochs(), other.log.leader_epochs(), "bit {bit}");
        }
    }
    assert!(refused > 100, "{refused}");
}

#[test]
fn two_replicas_that_are_damaged_at_different_places_repair_each_other() {
    let (right, path) = (replica(&config(false)), path(0, LOG));
    let [mut first, mut second] = [8, 400].map(|byte| {
        let bench = replica(&config(false));
        bench.fs.flip_bit(&path, byte * 8).unwrap();
        let damage = scrub(&bench.log).unwrap_err();
        (bench.log.into_damaged(&damage), bench.fs)
    });
    assert!(
        !patch_from(&mut second.0, &second.1, &first.1),
        "the other cannot read past its damage"
    );
    assert!(patch_from(&mut first.0, &first.1, &second.1));
    assert!(patch_from(&mut second.0, &second.1, &first.1));
    for (_, fs) in [first, second] {
        assert_eq!(content(&fs, &path), content(&right.fs, &path));
    }
}

#[test]
fn a_lost_block_and_a_lost_end_are_repaired() {
    let (other, path) = (replica(&config(false)), path(0, LOG));
    let harms: [fn(&dyn sys::File); 2] = [
        |file| file.write_at(100, &[vec![0; 300].into()]).unwrap(),
        |file| file.set_len(100).unwrap(),
    ];
    for harm in harms {
        let bench = replica(&config(false));
        harm(&*bench.fs.open(&path, Mode::Write).unwrap());
        // The log believes in the old length, and the file is shorter.
        let damage = scrub(&bench.log).unwrap_err();
        assert_eq!(all(&repair(bench, &damage, &other).unwrap()), all(&other));
    }
}

#[test]
fn a_replica_with_other_records_at_the_same_offsets_changes_nothing() {
    let mut other = replica(&config(false));
    let last = all(&other).pop().unwrap();
    other.log.truncate_to(BATCHES - 1, &mut other.jobs);
    other.settle();
    // A producer has sent its batch again, to the next leader.
    other.log.append(vec![last], 5, 1000, &mut other.jobs).unwrap();
    other.settle();
    let bench = replica(&config(false));
    let (fs, path) = (bench.fs.clone(), path(bench.log.active().0, LOG));
    fs.flip_bit(&path, content(&fs, &path).len() * 8 - 20).unwrap();
    let (before, damage) = (content(&fs, &path), scrub(&bench.log).unwrap_err());
    assert!(repair(bench, &damage, &other).is_none());
    assert_eq!(content(&fs, &path), before);
}

#[test]
fn compaction_and_truncation_report_damage_and_remove_nothing() {
    let mut bench = replica(&config(true));
    // The offset of the first batch.
    bench.fs.flip_bit(&path(0, LOG), 7 * 8 + 2).unwrap();
    let failed = bench.log.compact(2000, BATCHES, 1 << 20).unwrap().run();
    assert_eq!(LogDamage::of(&failed.err().unwrap()).unwrap().file, path(0, LOG));
    bench.log.on_compaction_failed(true);
    let before = content(&bench.fs, &path(0, LOG));
    bench.log.truncate_to(1, &mut bench.jobs);
    bench.settle();
    assert_eq!(bench.log.damage().unwrap().file, path(0, LOG));
    assert_eq!(content(&bench.fs, &path(0, LOG)), before);
}

#[test]
fn neither_compaction_nor_truncation_trusts_a_damaged_index_of_aborted_transactions() {
    let index = path(0, TXN_INDEX);
    let mut bench = replica(&config(true));
    // The producer's id.
    bench.fs.flip_bit(&index, 9 * 8).unwrap();
    bench.log.set_replicated(false);
    let failed = bench.log.compact(2000, BATCHES, 1 << 20).unwrap().run();
    assert_eq!(LogDamage::of(&failed.err().unwrap()).unwrap().file, index);
    bench.log.on_compaction_failed(true);
    bench.log.set_replicated(true);
    bench.log.truncate_to(6, &mut bench.jobs);
    bench.settle();
    assert_eq!(bench.log.damage().unwrap().file, index);
}

#[test]
fn a_crash_at_any_point_of_a_whole_copy_leaves_the_old_log_or_the_new_one() {
    let config = config(true);
    let mut other = replica(&config);
    let old = all(&other);
    let compacted = other.log.compact(2000, BATCHES, 1 << 20).unwrap().run().unwrap();
    other.log.on_compacted(compacted, &mut other.jobs);
    other.settle();
    let new = all(&other);
    assert!(new.len() < old.len());
    let mut copied = 0;
    for call in 0.. {
        let mut bench = replica(&config);
        bench.log.flush(&mut bench.jobs);
        bench.settle();
        bench.log.on_checkpointed(BATCHES, &mut bench.jobs);
        bench.settle();
        let fs = bench.fs;
        fs.sync_all(Path::new("/")).unwrap();
        fs.fail_call(fs.calls() + call, Fault::Stop { torn: 30 });
        let mut copy = LogCopy::new(Path::new(DIR), key().topic_id, 300, 0);
        let written = new.chunks(5).try_for_each(|batches| copy.write(&fs, batches));
        let is_done =
            written.and_then(|()| copy.commit(&fs)).is_ok() && open(&fs, &config, 0, Some(BATCHES)).is_ok();
        let bench = open(&fs.power_cut(call), &config, BATCHES, None).unwrap();
        let found = all(&bench);
        assert!(found == new || (found == old && !is_done), "call {call}");
        assert!(
            !bench.files().iter().any(|name| name.contains("copy")),
            "call {call}"
        );
        let is_aborted = |batch: &Batch| batch.header().is_transactional();
        assert!(
            !bench.read_committed(0, BATCHES).iter().any(is_aborted),
            "call {call}"
        );
        copied += usize::from(found == new);
        if is_done {
            break;
        }
    }
    assert!(copied > 10, "{copied}");
}

#[test]
fn compaction_keeps_committed_records_whatever_the_index_of_aborted_transactions_says() {
    // The markers of the committed and of the aborted transaction: in the compacted segment, or behind it.
    for (commit, abort) in [(1, 5), (1, 11), (9, 13)] {
        let mut bench = Bench::new(&config(true));
        bench.log.set_replicated(true);
        for number in 0..=abort.max(10) {
            let mut builder = BatchBuilder::new(Compression::None);
            if number == 0 || number == abort - 1 {
                builder.producer(7, 0, i32::from(number > 0));
                builder.transactional();
            }
            builder.append(1000, Some(&[u8::from(number == 0)]), Some(b"value"));
            let batch = match number == commit || number == abort {
                true => end_transaction(1000, 7, 0, number == commit, 0),
                false => builder.finish(),
            };
            bench.log.append(vec![batch], 0, 1000, &mut bench.jobs).unwrap();
            bench.settle();
        }
        bench.log.on_high_watermark(bench.log.written_end());
        bench.forget_tail();
        let committed = all(&bench).remove(0);
        let index = path(
            *bench.log.segments.range(..=abort).next_back().unwrap().0,
            TXN_INDEX,
        );
        // The first offset of the only entry.
        let file = bench.fs.open(&index, Mode::Write).unwrap();
        file.write_at(10, &[vec![0; 8].into()]).unwrap();
        assert_eq!(scrub(&bench.log).unwrap_err().file, index, "{commit}, {abort}");
        match bench
            .log
            .compact(2000, bench.log.written_end(), 1 << 20)
            .unwrap()
            .run()
        {
            Ok(compacted) => bench.log.on_compacted(compacted, &mut bench.jobs),
            Err(error) => assert_eq!(LogDamage::of(&error).unwrap().file, index),
        }
        bench.settle();
        assert_eq!(all(&bench)[0], committed, "{commit}, {abort}");
    }
}

#[test]
fn a_restart_during_a_repair_truncates_nothing() {
    let (config, other) = (config(false), replica(&config(false)));
    let bench = replica(&config);
    let (fs, path) = (bench.fs, path(bench.log.active().0, LOG));
    fs.flip_bit(&path, 65 * 8).unwrap();
    let damage = scrub(&bench.log).unwrap_err();
    assert!(matches!(
        bench.log.into_damaged(&damage).inspect(&fs),
        Ok(RepairAction::Batches(_))
    ));
    let fs = fs.power_cut(0);
    let Err(OpenError::Corrupt { file, offset, reason }) = open(&fs, &config, 0, None) else {
        panic!("the damage was taken for a torn write");
    };
    let mut log = DamagedLog::unopened(Path::new(DIR), &LogDamage { file, offset, reason }, false, 0);
    assert!(patch_from(&mut log, &fs, &other.fs));
    let bench = open(&fs, &config, 0, None).unwrap();
    assert_eq!(all(&bench), all(&other));
    assert!(!bench.files().iter().any(|name| name.contains("repair")));
}

#[test]
fn a_copy_never_fills_the_disk() {
    let bench = replica(&config(true));
    let (batches, used, files) = (all(&bench), bench.fs.used(), bench.files());
    let mut copy = LogCopy::new(Path::new(DIR), key().topic_id, 300, 0);
    bench.fs.set_capacity(used + bench.log.size_bytes());
    assert!(!copy.has_capacity(&bench.fs, &batches[..1]).unwrap());
    bench.fs.set_capacity(used * 3);
    assert!(copy.has_capacity(&bench.fs, &batches[..5]).unwrap());
    copy.write(&bench.fs, &batches[..5]).unwrap();
    // Other logs have grown.
    bench.fs.set_capacity(bench.fs.used() + batches[5].size() as u64);
    assert!(!copy.has_capacity(&bench.fs, &batches[5..6]).unwrap());
    assert_eq!(bench.files(), files);
}

#[test]
fn without_the_file_that_the_damage_names_all_indexes_are_built_again() {
    let (config, other) = (config(false), replica(&config(false)));
    for suffix in [INDEX, TIME_INDEX, TXN_INDEX] {
        let (bench, path) = (replica(&config), path(0, suffix));
        bench.fs.flip_bit(&path, 7 * 8).unwrap();
        let index = scrub(&bench.log).unwrap_err().index_to_remove().unwrap();
        let fs = bench.fs.kill();
        fs.remove(&index).unwrap();
        let bench = open(&fs, &config, BATCHES, None).unwrap();
        assert_eq!(content(&bench.fs, &path), content(&other.fs, &path), "{suffix}");
    }
}

#[test]
fn the_scrubber_names_the_offset_of_a_damaged_batch() {
    let bench = replica(&config(false));
    let first = bench.read_all(0, 3, 1000).unwrap();
    let last_byte = first.iter().map(Batch::size).sum::<usize>() - 1;
    bench.fs.flip_bit(&path(0, LOG), last_byte * 8).unwrap();
    assert_eq!(scrub(&bench.log).unwrap_err().offset, 2);
}
