//! Restores of a small backup, from a store that fails and onto a disk that loses power.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use klamm_consensus::FirstVoter;
use klamm_consensus::record::{ConfigRecord, MetadataRecord, PartitionRecord, TopicCreated};
use klamm_protocol::Uuid;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::record::control::end_transaction;
use klamm_protocol::record::{Batch, BatchBuilder, Batches, Compression};
use klamm_storage::backup::{BackupChunk, BackupName, LogBackup, Manifest};
use klamm_storage::sys::memory::{Fault, MemoryFs};
use klamm_storage::sys::{self, Fs};
use klamm_storage::tier::memory::MemoryBucket;
use klamm_storage::tier::{Bucket, TierError};

use crate::{
    Backup, Clock, NewCluster, NewNode, RestoreAttempt, RestoreError, RestoreSummary, Store,
    UnfinishedRestore,
};

/// A store and its clock. Time passes in pauses, and while bytes are on the line.
#[derive(Default)]
struct FlakyLink {
    bucket: MemoryBucket,
    now_ms: AtomicU64,
    throttles_until_ms: AtomicU64,
    /// 0 for a line without a limit.
    bytes_per_ms: AtomicU64,
    gets: AtomicU64,
}

impl Clock for FlakyLink {
    fn now_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed)
    }

    fn pause(&self, ms: u64, _: &TierError) {
        self.now_ms.fetch_add(ms, Ordering::Relaxed);
    }
}

impl Bucket for FlakyLink {
    fn put(&self, name: &str, content: Bytes) -> Result<(), TierError> {
        self.bucket.put(name, content)
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, TierError> {
        const LIMIT_MS: u64 = 20_000;
        self.gets.fetch_add(1, Ordering::Relaxed);
        if self.now_ms() < self.throttles_until_ms.load(Ordering::Relaxed) {
            return Err(TierError::Throttled("the store answers 503 SlowDown".to_owned()));
        }
        let ms = (range.end - range.start).checked_div(self.bytes_per_ms.load(Ordering::Relaxed));
        let ms = ms.unwrap_or(0);
        self.now_ms.fetch_add(ms.min(LIMIT_MS), Ordering::Relaxed);
        match ms > LIMIT_MS {
            true => Err(TierError::Other("the store does not answer".to_owned())),
            false => self.bucket.get(name, range),
        }
    }

    fn list(&self, folder: &str, after: &str) -> Result<Vec<String>, TierError> {
        self.bucket.list(folder, after)
    }

    fn delete(&self, name: &str) -> Result<(), TierError> {
        self.bucket.delete(name)
    }
}

fn store(line: &Arc<FlakyLink>) -> Arc<Store> {
    Arc::new(Store::new(line.clone(), line.clone()))
}

fn name() -> BackupName {
    "old.1.1000".parse().unwrap()
}

fn pack(topic: i64, chunk: i64) -> String {
    format!("old/backup/packs/{topic:020}-{chunk:016x}")
}

fn record(key: &str, value: &str, producer_id: Option<i64>) -> Batch {
    let mut batch = BatchBuilder::new(Compression::None);
    if let Some(producer_id) = producer_id {
        batch.producer(producer_id, 0, 0).transactional();
    }
    batch.append(500, Some(key.as_bytes()), Some(value.as_bytes()));
    batch.finish()
}

/// Stores a topic with one partition on broker 1. Every two batches are a pack.
fn add(line: &FlakyLink, manifest: &mut Manifest, topic: &str, mut batches: Vec<Batch>) {
    let number = u8::try_from(manifest.logs.len() + 1).unwrap();
    let mut log = LogBackup {
        topic_id: Uuid([number; 16]),
        tier_id: -1,
        ..LogBackup::default()
    };
    for (nonce, batches) in (0..).zip(batches.chunks_mut(2)) {
        let (start, mut content) = (log.end, Vec::new());
        for batch in batches {
            batch.assign(log.end, 0);
            content.extend_from_slice(&batch.to_bytes());
            log.end += 1;
        }
        log.chunks.push(BackupChunk {
            start,
            end: log.end,
            number: number.into(),
            nonce,
            position: 0,
            bytes: content.len().try_into().unwrap(),
            crc: crc32c::crc32c(&content).cast_signed(),
        });
        line.put(&pack(number.into(), nonce), content.into()).unwrap();
    }
    let created = TopicCreated {
        topic_id: log.topic_id,
        name: topic.into(),
        partitions: vec![PartitionRecord {
            replicas: vec![1],
            ..PartitionRecord::default()
        }],
        configs: vec![ConfigRecord {
            name: "segment.bytes".into(),
            value: Some("2000".into()),
        }],
        ..TopicCreated::default()
    };
    manifest.metadata.push(MetadataRecord::from(created).encode());
    manifest.logs.push(log);
}

/// In `t`, producer 7 aborts offset 0 at 2, and commits offset 4 at 5. Producers 8 and 9 have open transactions.
fn backed_up() -> Arc<FlakyLink> {
    let (line, mut manifest, value) = (FlakyLink::default(), Manifest::default(), "v".repeat(600));
    let of = |producer_id| record("k", &value, producer_id);
    let end = |commits| end_transaction(500, 7, 0, commits, 0);
    let mut batches = vec![
        of(Some(7)),
        of(None),
        end(false),
        of(None),
        of(Some(7)),
        end(true),
    ];
    batches.extend([Some(8), None, Some(9), None, None, None].map(of));
    add(&line, &mut manifest, "t", batches);
    add(&line, &mut manifest, "u", [None; 4].map(of).into());
    let connector = record(
        "connector-sink",
        r#"{"properties":{"connector.class":"Sink"}}"#,
        None,
    );
    add(&line, &mut manifest, "connect-configs", vec![connector]);
    manifest.write(&line, &name()).unwrap();
    Arc::new(line)
}

fn node() -> NewNode {
    NewNode {
        id: BrokerId(1),
        log_dirs: ["/a", "/b"].map(PathBuf::from).into(),
        metadata_dir: "/a".into(),
        threads: 1,
    }
}

fn cluster(nonce: u64) -> NewCluster {
    let voter = FirstVoter {
        node_id: BrokerId(1),
        host: "".into(),
        port: 0,
    };
    NewCluster {
        nonce,
        voters: vec![voter],
        brokers: vec![1],
        download_bytes: u64::MAX,
    }
}

fn open(line: &Arc<FlakyLink>) -> Backup {
    let backup = Backup::open_in(&store(line), name());
    backup.and_then(Backup::pause_connectors).unwrap()
}

fn restore(fs: &MemoryFs, backup: &Backup, nonce: u64) -> Result<RestoreSummary, RestoreError> {
    node().attempt(&fs.shared(), backup, &cluster(nonce), &RestoreAttempt::default())
}

/// The bytes of the segments in each log's directory.
fn logs(fs: &MemoryFs) -> BTreeMap<&'static str, Vec<u8>> {
    let bytes_in = |directory: &Path| {
        let names = fs.list_names(directory).unwrap().into_iter();
        let segments = names.filter(|(name, _)| name.ends_with(".log"));
        segments
            .flat_map(|(name, _)| sys::read_all(fs, &directory.join(name), 1 << 20).unwrap())
            .collect()
    };
    let directories = ["/a/t-0", "/b/u-0", "/a/connect-configs-0"];
    directories.map(|path| (path, bytes_in(Path::new(path)))).into()
}

fn uninterrupted(line: &Arc<FlakyLink>) -> MemoryFs {
    let fs = MemoryFs::new();
    restore(&fs, &open(line), 1).unwrap();
    fs
}

#[test]
fn a_restore_that_is_killed_or_loses_power_at_any_call_ends_with_the_same_logs() {
    let line = backed_up();
    let whole = uninterrupted(&line);
    let (calls, expected) = (whole.calls(), logs(&whole));
    for (call, seed) in (0..calls).flat_map(|call| (0..3).map(move |seed| (call, seed))) {
        let fs = MemoryFs::new();
        fs.fail_call(call, Fault::Stop { torn: 100 });
        let _ = restore(&fs, &open(&line), 1);
        let fs = if seed == 0 { fs.kill() } else { fs.power_cut(seed) };
        fs.clear_fault();
        match restore(&fs, &open(&line), 1) {
            // The first attempt had finished.
            Err(RestoreError::NotEmpty(_)) => assert!(fs.exists(Path::new("/a/klamm-metadata")).unwrap()),
            result => assert!(result.is_ok(), "call {call}, seed {seed}: {result:?}"),
        }
        assert_eq!(UnfinishedRestore::find(&fs, Path::new("/a")).unwrap(), None);
        assert!(logs(&fs) == expected, "call {call}, seed {seed}");
    }
}

#[test]
fn every_lost_object_is_named_and_only_its_log_is_downloaded_again() {
    let (line, fs) = (backed_up(), MemoryFs::new());
    let objects = line.bucket.contents().objects.clone();
    line.delete(&pack(1, 1)).unwrap();
    line.put(&pack(1, 4), vec![0; objects[&pack(1, 4)].len()].into())
        .unwrap();
    let backup = open(&line);
    assert!(restore(&fs, &backup, 1).is_err());
    let losses: Vec<String> = backup.losses().iter().map(ToString::to_string).collect();
    let expected = [
        format!("t-0, offsets 2 to 3: {} is missing", pack(1, 1)),
        format!("t-0, offsets 8 to 9: {} is damaged at position 0", pack(1, 4)),
    ];
    assert_eq!(losses, expected);

    line.bucket.contents().objects = objects;
    let expected = logs(&uninterrupted(&line));
    line.delete(&pack(2, 0)).unwrap();
    restore(&fs, &open(&line), 1).unwrap();
    assert!(logs(&fs) == expected);
}

#[test]
fn a_lost_abort_marker_does_not_show_its_records_and_later_offsets_stay() {
    let (line, fs) = (backed_up(), MemoryFs::new());
    line.delete(&pack(1, 1)).unwrap();
    let attempt = RestoreAttempt {
        accepts_losses: true,
        ..RestoreAttempt::default()
    };
    node()
        .attempt(&fs.shared(), &open(&line), &cluster(1), &attempt)
        .unwrap();
    let batches = |fs| -> Vec<Batch> {
        Batches::new(logs(fs)["/a/t-0"].clone().into())
            .flatten()
            .collect()
    };
    let whole = uninterrupted(&backed_up());
    let (found, whole) = (batches(&fs), batches(&whole));
    assert_eq!(found.len(), whole.len());
    assert!(found[2].header().is_control() && found[2].body() == whole[2].body());
    assert_eq!(
        (found[3].header().base_offset, found[3].header().record_count),
        (3, 0)
    );
    assert!((4..whole.len()).all(|at| found[at].to_bytes() == whole[at].to_bytes()));
}

#[test]
fn another_restore_replaces_an_unfinished_one_but_no_other_files() {
    let (line, fs) = (backed_up(), MemoryFs::new());
    line.delete(&pack(2, 0)).unwrap();
    assert!(restore(&fs, &open(&line), 1).is_err());
    let meta = Path::new("/b/meta.properties");
    let own = sys::read_all(&fs, meta, 1_000).unwrap();
    sys::replace(&fs, meta, "cluster.id=other".into()).unwrap();
    let backup = open(&backed_up());
    assert!(matches!(restore(&fs, &backup, 2), Err(RestoreError::NotEmpty(_))));
    sys::replace(&fs, meta, own.into()).unwrap();
    assert_eq!(
        restore(&fs, &backup, 2).unwrap().cluster_id,
        cluster(2).id(&backup)
    );
    assert!(matches!(restore(&fs, &backup, 2), Err(RestoreError::NotEmpty(_))));
}

#[test]
fn a_store_that_throttles_is_asked_less_and_less_often_and_is_not_taken_for_damaged() {
    let line = backed_up();
    line.throttles_until_ms.store(120_000, Ordering::Relaxed);
    let backup = open(&line);
    assert!(line.gets.load(Ordering::Relaxed) < 30);

    line.throttles_until_ms.store(u64::MAX, Ordering::Relaxed);
    let attempt = RestoreAttempt {
        accepts_losses: true,
        ..RestoreAttempt::default()
    };
    let failed = node().attempt(&MemoryFs::new().shared(), &backup, &cluster(1), &attempt);
    assert!(failed.unwrap_err().to_string().contains("SlowDown"));
    assert_eq!(backup.losses(), []);
}

#[test]
fn requests_shrink_until_a_slow_line_carries_them_in_time() {
    let (line, content) = (Arc::new(FlakyLink::default()), Bytes::from(vec![7; 4 << 20]));
    line.put("f/o", content.clone()).unwrap();
    let store = store(&line);
    for bytes_per_ms in [0, 2] {
        line.bytes_per_ms.store(bytes_per_ms, Ordering::Relaxed);
        assert!(store.get("f/o", 0..4 << 20).unwrap() == content);
    }
}

#[test]
fn nodes_that_choose_differently_are_different_clusters() {
    let line = backed_up();
    let (paused, running) = (open(&line), Backup::open(line, name()).unwrap());
    let tiering = NewCluster {
        download_bytes: 0,
        ..cluster(1)
    };
    assert_ne!(cluster(1).id(&paused), cluster(1).id(&running));
    assert_ne!(cluster(1).id(&paused), tiering.id(&paused));
}
