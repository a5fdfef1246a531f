//! Bits that flip, and files that are missing.

use super::checks::*;
use super::*;

fn read_all(fs: &MemoryFs, path: &Path) -> Option<Vec<u8>> {
    crate::sys::read_all(fs, path, usize::MAX).ok()
}

/// Whether the checksum of a batch covers a bit of a `.log` file.
fn is_in_crc(name: &str, bit: usize, content: &[Batch]) -> bool {
    let base_offset = segment::offset_of(&name[..24], LOG).unwrap();
    let mut position = 0;
    for batch in content
        .iter()
        .filter(|batch| batch.header().base_offset >= base_offset)
    {
        if bit / 8 < position + batch.size() {
            return bit / 8 >= position + 21;
        }
        position += batch.size();
    }
    false
}

#[test]
fn a_flipped_bit_in_what_a_compaction_left_never_gives_a_record_that_was_not_written() {
    let mut flipped = 0;
    for seed in seeds(60) {
        let mut schedule = torn(seed, Left::Swap);
        let files = schedule.fs.list_dir(Path::new(DIR)).unwrap();
        let half_done = [segment::SWAP, segment::CLEANED];
        let left = |name: &str| half_done.iter().any(|suffix| name.ends_with(suffix));
        // The swap file and the others in turn.
        let left: Vec<_> = files.iter().filter(|file| left(&file.name)).collect();
        if let Some(file) = left.get(flipped % left.len().max(1)) {
            flipped += 1;
            let bit = schedule.random.below(usize::try_from(file.len).unwrap() * 8);
            schedule
                .fs
                .flip_bit(&Path::new(DIR).join(&file.name), bit)
                .unwrap();
            let context = format!("seed {seed}, bit {bit} of {}", file.name);
            let is_swap = file.name.ends_with(segment::SWAP);
            match schedule.open(false) {
                Ok(()) => {
                    let bench = schedule.bench.as_ref().unwrap();
                    match bench.read_all(bench.log.log_start_offset(), i64::MAX, 1000) {
                        Ok(found) => {
                            let is_known = |batch: &Batch| {
                                schedule.content.iter().any(|known| known.body() == batch.body())
                            };
                            assert!(found.iter().all(is_known), "{context}: an invented batch");
                            // Beyond the recovery point, or where a bound hides it, a damaged batch is a torn write.
                            let end = bench.log.log_end_offset();
                            let is_bounded = files
                                .iter()
                                .any(|file| file.name == crate::files::RECOVERY_BOUND_FILE);
                            let recovery_point = if is_bounded { 0 } else { schedule.checkpoint.0 };
                            let promised = schedule.synced.min(recovery_point);
                            assert!(end >= promised, "{context}: ends at {end}");
                        }
                        Err(error) => assert!(is_swap, "{context}: {error}"),
                    }
                }
                Err(OpenError::Corrupt { .. }) => assert!(is_swap, "{context}"),
                Err(error) => panic!("{context}: {error}"),
            }
        }
    }
    assert!(flipped > 20);
}

#[test]
fn a_flipped_bit_never_gives_a_record_that_was_not_written() {
    for (seed, clean) in seeds(20).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut schedule = Schedule::new(seed);
        schedule.open(false).unwrap();
        schedule.run(80);
        schedule.settle();
        schedule.with_log(|log, jobs| log.flush(jobs));
        schedule.settle();
        schedule.take_checkpoint();
        if seed % 3 > 0 {
            // Without its bound, the checkpoint counts for all of the log.
            schedule.settle();
        }
        schedule.fs = schedule.fs.kill();
        let files = schedule.fs.list_dir(Path::new(DIR)).unwrap();
        let is_bounded = files
            .iter()
            .any(|file| file.name == crate::files::RECOVERY_BOUND_FILE);
        let content = schedule.content.clone();
        let durable: Vec<&Batch> = content
            .iter()
            .filter(|batch| batch.header().last_offset() >= schedule.start)
            .collect();
        for file in files.iter().filter(|file| file.len > 0) {
            let bit = schedule.random.below(usize::try_from(file.len).unwrap() * 8);
            let path = Path::new(DIR).join(&file.name);
            let is_log = file.name.ends_with(LOG);
            if is_log && is_bounded {
                // The checkpoint does not record how much of it was durable.
                continue;
            }
            if schedule.fs.flip_bit(&path, bit).is_err() {
                // Recovery from an earlier flip has removed or shortened the file.
                continue;
            }
            let flipped = read_all(&schedule.fs, &path).unwrap();
            let context = format!("seed {seed}, clean {clean}, bit {bit} of {}", file.name);
            match schedule.open(clean) {
                Ok(()) => {
                    let bench = schedule.bench.as_ref().unwrap();
                    match bench.read_all(bench.log.log_start_offset(), i64::MAX, 1000) {
                        Ok(found) => {
                            let is_known =
                                |batch: &Batch| content.iter().any(|known| known.body() == batch.body());
                            assert!(found.iter().all(is_known), "{context}: an invented batch");
                            // Below the recovery point, recovery does not check the bytes outside the CRC.
                            assert!(
                                found.len() >= durable.len()
                                    || (is_log && !is_in_crc(&file.name, bit, &content)),
                                "{context}: {} of {} batches",
                                found.len(),
                                durable.len()
                            );
                            if !is_log {
                                check_reads(bench, &found, &context);
                                assert_eq!(bench.log.log_end_offset(), schedule.synced, "{context}");
                                check_committed(bench, &found, &context);
                            }
                        }
                        Err(error) => assert!(is_log, "{context}: {error}"),
                    }
                }
                Err(OpenError::Corrupt { .. }) => {
                    let named = is_log || file.name == "partition.metadata";
                    assert!(named, "{context}: a sidecar is no reason to refuse a log");
                }
                Err(error) => panic!("{context}: {error}"),
            }
            // Opens the log again for the next round, to repair what was not rebuilt.
            schedule.bench = None;
            if read_all(&schedule.fs, &path).as_ref() == Some(&flipped) {
                schedule.fs.flip_bit(&path, bit).unwrap();
            }
        }
    }
}

#[test]
fn missing_sidecars_are_made_again() {
    for seed in seeds(20) {
        let mut schedule = Schedule::new(seed);
        schedule.open(false).unwrap();
        schedule.run(80);
        schedule.settle();
        schedule.with_log(|log, jobs| log.flush(jobs));
        schedule.settle();
        schedule.take_checkpoint();
        schedule.note_progress();
        let files = schedule.fs.list_dir(Path::new(DIR)).unwrap();
        // Most segments have no index of aborted transactions, so recovery notices a missing one only if
        // other indexes are missing too.
        let is_told = |name: &str| !name.ends_with(LOG) && !name.ends_with(TXN_INDEX);
        for file in files.iter().filter(|file| is_told(&file.name)) {
            schedule.fs = schedule.fs.kill();
            if !schedule.fs.exists(&Path::new(DIR).join(&file.name)).unwrap() {
                continue;
            }
            schedule.fs.remove(&Path::new(DIR).join(&file.name)).unwrap();
            if let Some(base_offset) = segment::offset_of(&file.name, INDEX) {
                let path = Path::new(DIR).join(segment::file_name(base_offset, TXN_INDEX));
                ignore_not_found(schedule.fs.remove(&path)).unwrap();
            }
            schedule.crash_and_check(End::Kill);
        }
        assert_eq!(schedule.log().key(), key());
    }
}
