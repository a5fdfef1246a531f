//! A real log and a bucket in memory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::record::{BatchBuilder, Batches, Compression};

use super::memory::{BucketFault, MemoryBucket};
use super::*;
use crate::sys::Fs;
use crate::sys::memory::MemoryFs;
use crate::{
    Log, LogConfig, LogKey, OpenFiles, OpenOptions, ProducerCheck, TailCache, TimestampLookup, io_queue,
};

pub(super) const KEEP_ALL: TierRetention = TierRetention {
    since_ms: i64::MIN,
    bytes: u64::MAX,
};

pub(super) struct Bench {
    fs: Arc<dyn Fs>,
    pub log: Log,
    pub bucket: Arc<MemoryBucket>,
    pub tier: Tier,
    pub nonce: u64,
}

/// The record at an offset. Its timestamps rise, but not steadily.
fn batch(offset: i64) -> klamm_protocol::record::Batch {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.producer(7, 0, i32::try_from(offset).unwrap());
    batch.append(
        timestamp(offset),
        None,
        Some(&[offset.to_be_bytes(); 40].concat()),
    );
    batch.finish()
}

fn timestamp(offset: i64) -> i64 {
    1_000 + offset * 10 + (offset * 37) % 100
}

impl Bench {
    /// Each block gets one batch.
    pub(crate) fn new(records: i64) -> Bench {
        let fs = MemoryFs::new().shared();
        let options = OpenOptions {
            key: LogKey::default(),
            directory: PathBuf::from("/t-0"),
            config: LogConfig::default(),
            tail: TailCache::new(1 << 20),
            open_files: Arc::new(OpenFiles::new(64)),
            recovery_point: 0,
            log_start_offset: 0,
            compacted_to: 0,
            clean: false,
            now_ms: 0,
        };
        let bucket = Arc::new(MemoryBucket::default());
        let mut bench = Bench {
            log: Log::open(&fs, options).unwrap(),
            fs,
            tier: Tier {
                bucket: bucket.clone(),
                folder: "f".to_owned(),
                pointer: TierPointer::at(0),
            },
            bucket,
            nonce: 0,
        };
        if records > 0 {
            bench.with(|log, jobs| _ = log.append((0..records).map(batch).collect(), 0, 0, jobs).unwrap());
        }
        bench.log.set_config(LogConfig {
            segment_bytes: 1_000,
            ..LogConfig::default()
        });
        bench
    }

    pub(crate) fn with(&mut self, change: impl FnOnce(&mut Log, &mut Vec<crate::IoJob>)) {
        let mut jobs = Vec::new();
        change(&mut self.log, &mut jobs);
        while !jobs.is_empty() {
            for done in io_queue::run(&self.fs, std::mem::take(&mut jobs)) {
                self.log.on_done(done, &mut jobs);
            }
        }
    }

    fn try_upload(&mut self, bound: i64) -> Result<UploadResult, UploadError> {
        self.nonce += 1;
        let job = self.log.upload(self.tier.clone(), "t", bound, (0, self.nonce), 0);
        job.unwrap().run().map(Option::unwrap)
    }

    pub(crate) fn upload(&mut self, bound: i64) {
        let uploaded = self.try_upload(bound).unwrap();
        self.tier.pointer = self.tier.pointer.with(&uploaded).unwrap();
        assert_eq!(
            TierPointer::decode(&self.tier.pointer.encode()),
            Some(self.tier.pointer)
        );
    }

    #[track_caller]
    fn assert_has(&self, offset: i64) {
        let block = self.tier.block(self.tier.locate(offset).unwrap()).unwrap();
        let read = block.read(offset, i64::MAX, 0, true).records.to_bytes();
        let found = Batches::new(read).next().unwrap().unwrap();
        assert_eq!(
            (found.header().base_offset, found.body()),
            (offset, batch(offset).body())
        );
    }

    pub(crate) fn sweep(&self) -> usize {
        let mut after = Some(String::new());
        while let Some(name) = after {
            after = self.tier.sweep(&name, i64::MAX).unwrap();
        }
        self.bucket.contents().objects.len()
    }
}

#[test]
fn an_index_of_three_levels_finds_every_offset_and_time_while_its_start_moves() {
    const RECORDS: i64 = 5_000;
    let mut bench = Bench::new(RECORDS);
    (1..=10).for_each(|part| bench.upload(part * RECORDS / 10));
    assert!(bench.tier.root().unwrap().iter().any(|entry| entry.level == 2));
    assert!(bench.tier.pointer.root.len < 12_000);
    for (start, objects) in [(0, 10), (63, 10), (1_234, 8), (4_096, 2), (4_999, 1)] {
        bench.tier.pointer = bench.tier.pointer.without_before(start);
        assert_eq!(bench.sweep(), objects);
        let trimmed = bench.tier.trim(KEEP_ALL).unwrap();
        bench.tier.pointer = bench.tier.pointer.trimmed(&trimmed);
        assert!(!bench.tier.pointer.needs_trim(KEEP_ALL));
        assert_eq!(
            bench.tier.pointer.size_bytes(),
            (RECORDS - start).unsigned_abs() * batch(0).size() as u64
        );
        for offset in (start..RECORDS).step_by(97) {
            bench.assert_has(offset);
            let ms = timestamp(offset) - 3;
            let found = bench.tier.find(TimestampLookup::AtOrAfter(ms)).unwrap();
            assert_eq!(
                found.map(|found| found.offset),
                (start..RECORDS).find(|at| timestamp(*at) >= ms)
            );
        }
        let latest = bench.tier.find(TimestampLookup::MaxTimestamp).unwrap().unwrap();
        assert_eq!(Some(latest.timestamp_ms), (start..RECORDS).map(timestamp).max());
    }
}

#[test]
fn retention_stops_at_the_first_block_that_it_keeps() {
    let mut bench = Bench::new(300);
    bench.upload(300);
    let size = batch(0).size() as u64;
    for (since_ms, bytes) in [
        (timestamp(100), u64::MAX),
        (0, 50 * size),
        (timestamp(200), 150 * size + 1),
    ] {
        let retention = TierRetention { since_ms, bytes };
        assert!(bench.tier.pointer.needs_trim(retention));
        let stays = |at: &i64| timestamp(*at) >= since_ms && (299 - at).unsigned_abs() * size < bytes;
        let trimmed = bench.tier.pointer.trimmed(&bench.tier.trim(retention).unwrap());
        assert_eq!(Some(trimmed.start), (0..300).find(stays));
        assert!(!trimmed.needs_trim(retention));
    }
}

#[test]
fn failed_uploads_count_for_nothing_and_are_deleted_but_one_that_may_be_committed_stays() {
    let mut bench = Bench::new(30);
    for fault in [BucketFault::Unanswered, BucketFault::Late] {
        bench.bucket.contents().mishaps.push_back(fault);
        assert!(bench.try_upload(20).is_err());
    }
    let of_old_leader = bench.try_upload(15).unwrap();
    bench.upload(10);
    assert_eq!(bench.tier.pointer.with(&of_old_leader), None);
    assert_eq!(bench.tier.pointer.size_bytes(), 10 * batch(0).size() as u64);
    let pending = bench.try_upload(30).unwrap();
    bench.bucket.land();
    assert_eq!(bench.sweep(), 2);
    bench.tier.pointer = bench.tier.pointer.with(&pending).unwrap();
    (0..30).for_each(|offset| bench.assert_has(offset));
}

#[test]
fn a_wrong_byte_in_an_object_is_an_error_or_is_never_read() {
    let mut bench = Bench::new(2);
    bench.upload(2);
    let (name, content) = bench.bucket.contents().objects.pop_first().unwrap();
    let trailer = 2 * 40 + 2 + 4;
    assert!(content.ends_with(b"\0\x01KLMT"));
    for at in 0..content.len() - trailer {
        let mut damaged = content.to_vec();
        damaged[at] ^= 4;
        bench
            .bucket
            .contents()
            .objects
            .insert(name.clone(), damaged.into());
        let read = |offset| bench.tier.block(bench.tier.locate(offset)?);
        let error = read(0).and(read(1)).and(bench.tier.producers()).unwrap_err();
        assert!(
            error.to_string().contains(&name) && error.to_string().contains("damaged"),
            "{error}"
        );
    }
}

#[test]
fn an_upload_replaces_a_damaged_or_lost_newest_object_if_the_disk_has_its_records() {
    // The earlier objects, the position of a wrong byte from the end, the local start, and whether uploads go on.
    for (earlier, wrong, local, recovers) in [
        (1, Some(90), 10, true),
        (1, None, 10, true),
        (1, Some(90), 11, false),
        (0, Some(90), 0, true),
        // This may be another bucket.
        (0, None, 0, false),
    ] {
        let mut bench = Bench::new(40);
        (0..earlier).for_each(|_| bench.upload(10));
        bench.upload(20);
        bench.with(|log, jobs| _ = log.delete_records_before(local, jobs));
        let (name, content) = bench.bucket.contents().objects.pop_last().unwrap();
        if let Some(from_end) = wrong {
            let mut damaged = content.to_vec();
            damaged[content.len() - from_end] ^= 1;
            bench
                .bucket
                .contents()
                .objects
                .insert(name.clone(), damaged.into());
        }
        let uploaded = bench.try_upload(30);
        assert_eq!(uploaded.is_ok(), recovers, "{earlier} {wrong:?} {local}");
        let Ok(uploaded) = uploaded else { continue };
        bench.tier.pointer = bench.tier.pointer.with(&uploaded).unwrap();
        bench.upload(40);
        assert_eq!(bench.sweep(), earlier + 2);
        (0..40).for_each(|offset| bench.assert_has(offset));
        assert_eq!(bench.tier.pointer.size_bytes(), 40 * batch(0).size() as u64);
    }
}

#[test]
fn an_upload_takes_damaged_producers_from_the_disk_and_replaces_nothing_after_a_passing_failure() {
    let mut bench = Bench::new(30);
    bench.upload(10);
    bench.upload(20);
    let mishaps = [
        BucketFault::Refused,
        BucketFault::Nothing,
        BucketFault::Nothing,
        BucketFault::Flipped,
    ];
    bench.bucket.contents().mishaps.extend(mishaps);
    bench.upload(21);
    assert_eq!((bench.tier.pointer.generation, bench.sweep()), (0, 3));
    let mut replica = Bench::new(0);
    let producers = bench.tier.producers().unwrap();
    replica.with(|log, jobs| {
        log.start_at_tier(21, producers);
        log.truncate_fully_and_start_at(21, jobs);
    });
    let retry = replica.log.check_producer(batch(17).header());
    assert!(matches!(
        retry,
        Ok(ProducerCheck::Duplicate { base_offset: 17, .. })
    ));
}

#[test]
fn a_pointer_of_version_1_is_read() {
    let mut bench = Bench::new(3);
    bench.upload(3);
    let mut bytes = bench.tier.pointer.encode()[..150].to_vec();
    bytes[1] = 1;
    assert_eq!(TierPointer::decode(&bytes), Some(bench.tier.pointer));
}

#[test]
fn a_damaged_batch_is_not_uploaded() {
    let mut bench = Bench::new(3);
    let file = bench.fs.open(
        Path::new("/t-0/00000000000000000000.log"),
        crate::sys::Mode::Write,
    );
    file.unwrap()
        .write_at(500, &[Bytes::from_static(b"wrong")])
        .unwrap();
    let error = bench.try_upload(3).unwrap_err();
    assert!(
        matches!(error, UploadError::Log(crate::ReadError::Damaged { .. })),
        "{error}"
    );
    assert_eq!(bench.sweep(), 0);
}

#[test]
fn a_replica_that_starts_at_the_tiers_end_knows_a_retry_even_if_the_leader_had_no_snapshot() {
    let mut leader = Bench::new(20);
    leader.tier.pointer = TierPointer::at(8);
    leader.upload(9);
    leader.upload(10);
    let mut replica = Bench::new(2);
    let producers = leader.tier.producers().unwrap();
    replica.with(|log, jobs| {
        log.start_at_tier(10, producers);
        log.truncate_fully_and_start_at(10, jobs);
    });
    let check = |offset| replica.log.check_producer(batch(offset).header());
    assert!(matches!(
        check(6),
        Ok(ProducerCheck::Duplicate { base_offset: 6, .. })
    ));
    assert_eq!(check(10), Ok(ProducerCheck::New));
    assert!(check(11).is_err());
}

#[test]
fn a_directory_is_a_bucket_once_it_exists() {
    let fs = MemoryFs::new().shared();
    let bucket = DirectoryBucket::new(Arc::clone(&fs), PathBuf::from("/bucket"));
    assert_eq!(
        probe_bucket(&bucket, 1).unwrap_err(),
        "cannot write: there is no directory /bucket"
    );
    fs.create_dir(Path::new("/bucket")).unwrap();
    assert_eq!(probe_bucket(&bucket, 1), Ok(()));
    assert_eq!(remove_some(&bucket, "trial-0000000000000001"), Ok(true));
}
