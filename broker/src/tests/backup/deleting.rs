//! Removed records leave the bucket, and a full bucket is pruned.

use super::*;

const SECRET: &str = "a-secret";

fn has_secret() -> bool {
    let has_it = |object: &bytes::Bytes| object.windows(SECRET.len()).any(|part| part == SECRET.as_bytes());
    bucket().contents().objects.values().any(has_it)
}

fn trim(harness: &mut Harness, partition_index: i32, offset: i64) {
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: "t".into(),
            partitions: vec![DeleteRecordsPartition {
                partition_index,
                offset,
            }],
        }],
        timeout_ms: 1_000,
    };
    let deleted = expect_response!(DeleteRecords, harness.call(2, &request));
    assert_eq!(deleted.topics[0].partitions[0].low_watermark, offset);
}

/// Lets the retention pass twice. Every backup has to be readable as long as it is listed.
fn expire(harness: &mut Harness, partitions: i32) {
    for _ in 0..2 * RETENTION_MS / INTERVAL_MS {
        harness.pass_ms(INTERVAL_MS);
        for name in names() {
            let logs = Manifest::read(&*bucket(), &name).unwrap().logs;
            assert!(logs.is_empty() || logs.len() == usize::try_from(partitions).unwrap());
            logs.iter().for_each(|log| drop(read(&name, log.key()).unwrap()));
        }
    }
}

#[test]
fn deleted_records_leave_a_pack_that_they_share_with_a_quiet_partition() {
    // The deleted chunk is the first in its pack, and then the last.
    for deleted in [0, 1] {
        let mut harness = broker(2, &[]);
        put(&mut harness, deleted, SECRET, Some("1"));
        put(&mut harness, 1 - deleted, "quiet", Some("1"));
        sync(&mut harness);
        assert_eq!(objects("/packs/"), 1);
        trim(&mut harness, deleted, 1);
        harness.pass_ms(RETENTION_MS / 2);
        assert!(has_secret(), "an older backup still has it");
        expire(&mut harness, 2);
        assert!(!has_secret());
        let quiet = read(&names().pop().unwrap(), key(&harness, 1 - deleted));
        assert_eq!(quiet.unwrap(), [("quiet".to_owned(), true)]);
    }
}

#[test]
fn deleted_records_leave_a_chunk_that_has_later_ones() {
    let mut harness = broker(1, &[]);
    put(&mut harness, 0, SECRET, Some("1"));
    put(&mut harness, 0, "later", Some("1"));
    sync(&mut harness);
    trim(&mut harness, 0, 1);
    expire(&mut harness, 1);
    assert_eq!((has_secret(), keys(&harness)), (false, vec!["later".to_owned()]));
}

#[test]
fn the_value_of_a_deleted_key_leaves_the_backup_of_a_compacted_log() {
    let mut harness = broker(1, &COMPACTED);
    put(&mut harness, 0, "a", Some(SECRET));
    put(&mut harness, 0, "a", None);
    sync(&mut harness);
    assert!(has_secret());
    harness.pass_ms(1_000);
    put(&mut harness, 0, "b", Some("1"));
    expire(&mut harness, 1);
    assert_eq!((has_secret(), keys(&harness)), (false, vec!["b".to_owned()]));
}

#[test]
fn expired_backups_are_deleted_while_the_bucket_takes_no_new_one() {
    let mut harness = broker(1, &[]);
    put(&mut harness, 0, SECRET, Some("1"));
    sync(&mut harness);
    trim(&mut harness, 0, 1);
    put(&mut harness, 0, "a", Some("1"));
    sync(&mut harness);
    let last = names().pop().unwrap();
    bucket().contents().is_full = true;
    put(&mut harness, 0, "b", Some("1"));
    let mut harness = restart(harness);
    harness.pass_ms(2 * RETENTION_MS);
    assert_eq!((names(), has_secret()), (vec![last], false));
    assert_eq!(keys(&harness), ["a"]);
    bucket().contents().is_full = false;
    harness.pass_ms(2 * INTERVAL_MS);
    assert_eq!(keys(&harness), ["a", "b"]);
    assert_eq!(ask(&mut harness, backup::DESCRIBE).error_message, None);
}

#[test]
fn older_backups_stay_while_the_newest_lacks_an_object_and_no_new_one_succeeds() {
    let mut harness = broker(1, &[]);
    put(&mut harness, 0, "a", Some("1"));
    sync(&mut harness);
    let whole = names().pop().unwrap();
    put(&mut harness, 0, "b", Some("1"));
    sync(&mut harness);
    let objects = Vec::from_iter(bucket().contents().objects.keys().cloned());
    let lost = objects.iter().rfind(|name| name.contains("/packs/")).unwrap();
    bucket().contents().objects.remove(lost);
    bucket().contents().is_full = true;
    put(&mut harness, 0, "c", Some("1"));
    let mut harness = restart(harness);
    harness.pass_ms(2 * RETENTION_MS);
    assert_eq!(read(&whole, key(&harness, 0)).unwrap().len(), 1);
}
