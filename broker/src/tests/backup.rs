//! Backups of a whole node, with a bucket in memory. The simulator has the cut among several nodes, and restores.

mod deleting;
mod losses;
mod owner;

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::messages::backup::{self, BackupRequest, BackupResponse};
use klamm_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::record::{BatchBuilder, Compression, INFLATE_LIMIT_BYTES};
use klamm_protocol::{ErrorCode, Records};
use klamm_storage::LogKey;
use klamm_storage::backup::{BackupName, BackupReader, LogBackup, Manifest};
use klamm_storage::tier::{Bucket, TierError};

use super::log::{delete_topic, partitions_of, produce};
use super::tier::bucket;
use super::{Harness, expect_response};
use crate::Event;

const INTERVAL_MS: u64 = 60_000;
const RETENTION_MS: u64 = 600_000;

const COMPACTED: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "100"),
    ("segment.ms", "100"),
    ("min.cleanable.dirty.ratio", "0.01"),
];

fn broker(partitions: i32, configs: &[(&str, &str)]) -> Harness {
    *bucket().contents() = Default::default();
    let mut harness = Harness::new(&[
        ("klamm.storage.url", "file:///bucket"),
        ("klamm.storage.backup", "true"),
        ("klamm.storage.backup.retention.ms", "600000"),
        ("remote.log.manager.task.interval.ms", "1000"),
        ("log.cleaner.backoff.ms", "500"),
        ("log.retention.ms", "-1"),
    ]);
    harness.create_topic("t", partitions, configs);
    harness
}

fn put(harness: &mut Harness, partition: i32, key: &str, value: Option<&str>) {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.append(
        harness.now.unix_ms,
        Some(key.as_bytes()),
        value.map(str::as_bytes),
    );
    let request = produce(-1, &[(partition, Records::from(batch.finish().to_bytes()))]);
    assert_eq!(
        partitions_of(harness.call(9, &request))[0].error_code,
        ErrorCode::NONE
    );
}

fn ask(harness: &mut Harness, step: i8) -> BackupResponse {
    expect_response!(
        Backup,
        harness.call(
            0,
            &BackupRequest {
                step,
                ..Default::default()
            }
        )
    )
}

fn sync(harness: &mut Harness) {
    let begun = ask(harness, backup::SYNC).begun;
    harness.pass_ms(100);
    let state = ask(harness, backup::DESCRIBE);
    assert!(state.finished > begun, "{state:?}");
}

/// The clock goes on.
fn restart(harness: Harness) -> Harness {
    let unix_ms = harness.now.unix_ms;
    let mut harness = harness.restart();
    harness.now.unix_ms = unix_ms;
    harness
}

/// Makes the cut of a backup whose uploads hang. The last backup must have found no change, so that its manifest is
/// loaded.
fn cut(harness: &mut Harness) {
    harness.hanging = Some(Vec::new());
    ask(harness, backup::SYNC);
}

fn go_on(harness: &mut Harness) {
    for job in harness.hanging.take().unwrap() {
        let done = job.run(&harness.fs);
        harness.event(Event::Job(done));
    }
    harness.pass_ms(1_000);
}

fn names() -> Vec<BackupName> {
    BackupName::list(&*bucket()).unwrap()
}

fn objects(part: &str) -> usize {
    bucket()
        .contents()
        .objects
        .keys()
        .filter(|name| name.contains(part))
        .count()
}

fn log_in(name: &BackupName, key: LogKey) -> LogBackup {
    Manifest::read(&*bucket(), name)
        .unwrap()
        .log(key)
        .unwrap()
        .clone()
}

fn key(harness: &Harness, partition: i32) -> LogKey {
    let topic_id = harness.state_machines.node.topic_id("t");
    LogKey { topic_id, partition }
}

/// The keys of a log in a backup, each with whether it has a value.
fn read(name: &BackupName, key: LogKey) -> Result<Vec<(String, bool)>, TierError> {
    let (log, bucket) = (log_in(name, key), bucket() as Arc<dyn Bucket>);
    let (mut reader, mut all) = (
        BackupReader::new(&bucket, &name.cluster_id, (&log, &[]), log.start),
        Vec::new(),
    );
    while let Some(batches) = reader.read()? {
        for record in batches
            .iter()
            .flat_map(|batch| batch.records(INFLATE_LIMIT_BYTES).unwrap())
        {
            let record = record.unwrap();
            all.push((
                String::from_utf8(record.key.unwrap().to_vec()).unwrap(),
                record.value.is_some(),
            ));
        }
    }
    Ok(all)
}

/// The keys of partition 0 that have a value in the newest backup.
fn keys(harness: &Harness) -> Vec<String> {
    let table = BTreeMap::from_iter(read(&names().pop().unwrap(), key(harness, 0)).unwrap());
    table
        .into_iter()
        .filter(|(_, has_value)| *has_value)
        .map(|(key, _)| key)
        .collect()
}

#[test]
fn a_broker_without_the_setting_stores_nothing() {
    *bucket().contents() = Default::default();
    let mut harness = Harness::new(&[("klamm.storage.url", "file:///bucket")]);
    harness.create_topic("t", 1, &[]);
    put(&mut harness, 0, "a", Some("1"));
    let index = harness.state_machines.node.metadata_index();
    harness.pass_ms(3 * INTERVAL_MS);
    assert_eq!(ask(&mut harness, backup::DESCRIBE).coordinator_id, -1);
    assert_eq!(
        ask(&mut harness, backup::SYNC).error_code,
        ErrorCode::POLICY_VIOLATION
    );
    assert_eq!(
        (
            bucket().contents().calls,
            harness.state_machines.node.metadata_index()
        ),
        (0, index)
    );
}

#[test]
fn small_partitions_share_an_object_and_idle_ones_cost_no_request() {
    let mut harness = broker(50, &[]);
    (0..50).for_each(|partition| put(&mut harness, partition, "a", Some("1")));
    harness.pass_ms(INTERVAL_MS + 100);
    assert_eq!((objects("/packs/"), keys(&harness)), (1, vec!["a".to_owned()]));
    harness.pass_ms(2 * RETENTION_MS);
    let calls = bucket().contents().calls;
    harness.pass_ms(2 * RETENTION_MS);
    let after = bucket().contents().calls;
    assert_eq!((after, names().len()), (calls, 1));
    assert!(ask(&mut harness, backup::DESCRIBE).lag_ms.unsigned_abs() <= INTERVAL_MS);
}

#[test]
fn a_slow_log_has_few_chunks_and_a_fast_one_a_tier() {
    let mut harness = broker(2, &[]);
    for number in 0..100 {
        put(&mut harness, 0, &format!("{number:03}"), Some("1"));
        sync(&mut harness);
    }
    let large = "x".repeat(1_000_000);
    (0..20).for_each(|_| put(&mut harness, 1, "large", Some(&large)));
    sync(&mut harness);
    let newest = names().pop().unwrap();
    let [slow, fast] = [0, 1].map(|partition| log_in(&newest, key(&harness, partition)));
    assert!(slow.chunks.len() < 8 && slow.pointer().is_empty(), "{slow:?}");
    assert_eq!((keys(&harness).len(), fast.pointer().end), (100, 18));
    assert_eq!(read(&newest, key(&harness, 1)).unwrap().len(), 20);
}

#[test]
fn a_key_stays_deleted_whose_tombstone_came_and_went_between_two_backups() {
    let mut harness = broker(1, &COMPACTED);
    put(&mut harness, 0, "a", Some("1"));
    sync(&mut harness);
    put(&mut harness, 0, "a", None);
    for _ in 0..40 {
        harness.pass_ms(1_000);
        put(&mut harness, 0, "b", Some("1"));
    }
    assert_eq!(keys(&harness), ["a"]);
    sync(&mut harness);
    let all = read(&names().pop().unwrap(), key(&harness, 0)).unwrap();
    assert!(all.iter().all(|(key, _)| key == "b"), "{all:?}");
}

#[test]
fn compaction_after_the_cut_takes_nothing_from_the_backup() {
    let mut harness = broker(1, &COMPACTED);
    harness.pass_ms(35_000);
    sync(&mut harness);
    sync(&mut harness);
    put(&mut harness, 0, "a", Some("1"));
    cut(&mut harness);
    for _ in 0..10 {
        harness.pass_ms(1_000);
        put(&mut harness, 0, "a", None);
    }
    assert_eq!(harness.compacted, []);
    go_on(&mut harness);
    assert_eq!(keys(&harness), ["a"]);
    harness.pass_ms(2_000);
    assert!(!harness.compacted.is_empty());
}

#[test]
fn records_that_are_deleted_after_the_cut_are_in_the_backup() {
    let mut harness = broker(1, &[("segment.ms", "100")]);
    sync(&mut harness);
    sync(&mut harness);
    for key in ["a", "b", "c"] {
        put(&mut harness, 0, key, Some("1"));
        harness.pass_ms(1_000);
    }
    cut(&mut harness);
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: "t".into(),
            partitions: vec![DeleteRecordsPartition {
                partition_index: 0,
                offset: 2,
            }],
        }],
        timeout_ms: 1_000,
    };
    let deleted = expect_response!(DeleteRecords, harness.call(2, &request));
    assert_eq!(deleted.topics[0].partitions[0].low_watermark, 2);
    harness.pass_ms(10);
    go_on(&mut harness);
    assert_eq!(keys(&harness), ["a", "b", "c"]);
    sync(&mut harness);
    assert_eq!(keys(&harness), ["c"]);
}

#[test]
fn a_deleted_topic_stays_restorable_for_a_time_and_then_leaves_no_object() {
    let tiered = [("remote.storage.enable", "true"), ("segment.bytes", "1048576")];
    for configs in [&tiered[..], &[]] {
        let mut harness = broker(1, configs);
        let large = "x".repeat(1_000_000);
        (0..10).for_each(|_| put(&mut harness, 0, "large", Some(&large)));
        harness.pass_ms(5_000);
        sync(&mut harness);
        let (name, key) = (names().pop().unwrap(), key(&harness, 0));
        assert!(!log_in(&name, key).pointer().is_empty());
        delete_topic(&mut harness);
        harness.pass_ms(RETENTION_MS - INTERVAL_MS);
        assert_eq!(read(&name, key).unwrap().len(), 10);
        harness.pass_ms(RETENTION_MS);
        assert_eq!((objects(""), objects("backups/")), (1, 1));
    }
}

#[test]
fn a_backup_keeps_the_objects_that_a_compaction_of_the_tier_replaces() {
    let configs = [
        ("remote.storage.enable", "true"),
        ("cleanup.policy", "compact"),
        ("local.retention.ms", "500"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    let mut harness = broker(1, &configs);
    put(&mut harness, 0, "a", Some("1"));
    harness.pass_ms(10_000);
    sync(&mut harness);
    let (name, key) = (names().pop().unwrap(), key(&harness, 0));
    let before = log_in(&name, key).pointer();
    assert_eq!(before.end, 1);
    put(&mut harness, 0, "a", None);
    harness.pass_ms(RETENTION_MS - INTERVAL_MS);
    let after = log_in(&names().pop().unwrap(), key).pointer();
    assert!(after.generation > before.generation, "{after:?}");
    assert_eq!(read(&name, key).unwrap(), [("a".to_owned(), true)]);
    harness.pass_ms(4 * RETENTION_MS);
    assert!(keys(&harness).is_empty());
    assert_eq!(objects("/00000000000000000000-00000000000000000001-"), 0);
}

#[test]
fn backups_go_on_after_the_store_was_down_or_has_lost_them() {
    let mut harness = broker(1, &[]);
    put(&mut harness, 0, "a", Some("1"));
    sync(&mut harness);
    bucket().contents().is_down = true;
    put(&mut harness, 0, "b", Some("1"));
    harness.pass_ms(5 * INTERVAL_MS);
    let state = ask(&mut harness, backup::DESCRIBE);
    assert!(state.lag_ms.unsigned_abs() >= 5 * INTERVAL_MS, "{state:?}");
    assert_eq!(state.error_message.as_deref(), Some("the store fails"));
    *bucket().contents() = Default::default();
    harness.pass_ms(INTERVAL_MS);
    assert_eq!(keys(&harness), ["a", "b"]);
    assert_eq!(ask(&mut harness, backup::DESCRIBE).error_message, None);
}

#[test]
fn any_wrong_bit_in_a_backup_is_an_error() {
    let mut harness = broker(1, &[]);
    put(&mut harness, 0, "a", Some("1"));
    sync(&mut harness);
    let (name, key) = (names().pop().unwrap(), key(&harness, 0));
    let mut whole = bucket().contents().objects.clone();
    whole.retain(|object, _| object.contains("/packs/") || object.ends_with(&name.to_string()));
    assert_eq!(whole.len(), 2);
    for (object, content) in whole {
        for at in 0..content.len() {
            let mut flipped = content.to_vec();
            flipped[at] ^= 1;
            bucket().contents().objects.insert(object.clone(), flipped.into());
            let is_noticed = Manifest::read(&*bucket(), &name).is_err() || read(&name, key).is_err();
            assert!(is_noticed, "{object} at {at}");
        }
        bucket().contents().objects.insert(object, content);
    }
}
