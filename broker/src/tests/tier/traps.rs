//! Faults that other tiered logs have had.

use klamm_protocol::messages::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};

use super::*;
use crate::job::JobKind;

/// The numbers of the records that one Fetch gets.
fn numbers_at(harness: &mut Harness, offset: i64) -> Vec<i64> {
    let read = values(&fetched(harness.call(11, &fetch(offset, 500, 1))));
    read.iter().map(|value| value[..4].parse().unwrap()).collect()
}

/// The records 0 and 1 in one object, 2 and 3 in another, and none on the disk.
fn two_objects() -> Harness {
    let mut harness = brief();
    for numbers in [0..2, 2..4] {
        fill(&mut harness, numbers);
        harness.pass_ms(3_000);
    }
    assert_eq!((offsets(&mut harness), objects()), ([0, 4, 3, 4], 2));
    harness
}

#[test]
fn an_earlier_leaders_upload_that_overlaps_later_ones_neither_moves_the_log_start_nor_stays() {
    let mut harness = brief();
    bucket().contents().mishaps.push_back(BucketFault::Late);
    fill(&mut harness, 0..4);
    while !bucket().contents().mishaps.is_empty() {
        harness.pass_ms(10);
    }
    let mut harness = harness.restart();
    fill(&mut harness, 4..10);
    harness.pass_ms(CLAIM_MS + 3_000);
    let committed = objects();
    bucket().land();
    assert_eq!(
        (offsets(&mut harness), objects()),
        ([0, 10, 9, 10], committed + 1)
    );
    assert_eq!(delete_before(&mut harness, 2), 2);
    assert_eq!(read_all(&mut harness), Vec::from_iter(2..10));
    assert_eq!(delete_before(&mut harness, 10), 10);
    harness.pass_ms(2 * SWEEP_MS);
    assert_eq!((offsets(&mut harness), objects()), ([10, 10, -1, 10], 0));
}

#[test]
fn an_upload_that_hangs_without_an_error_shows_in_the_age_of_the_lag() {
    let mut harness = brief();
    harness.hanging = Some(Vec::new());
    fill(&mut harness, 0..4);
    harness.pass_ms(20_000);
    let lagging = figures(&harness);
    assert!(lagging.lag_ms >= 18_000 && lagging.failures == 0, "{lagging:?}");
    assert_eq!(offsets(&mut harness), [0, 0, -1, 0]);
    end_hanging(&mut harness);
    harness.pass_ms(3_000);
    assert_eq!(
        (offsets(&mut harness), figures(&harness).lag_ms),
        ([0, 4, 3, 4], 0)
    );
}

#[test]
fn a_log_that_moves_to_another_disk_keeps_the_end_of_its_tier() {
    let mut harness = broker(&[], &[("local.retention.bytes", "1000000")]);
    fill(&mut harness, 0..11);
    harness.pass_ms(2_000);
    let uploaded_bytes = figures(&harness).uploaded_bytes;
    for path in ["/a", "/b", "/a"] {
        let topics = vec![AlterReplicaLogDirTopic {
            name: "t".into(),
            partitions: vec![0],
        }];
        let dirs = vec![AlterReplicaLogDir {
            path: path.into(),
            topics,
        }];
        harness.call(2, &AlterReplicaLogDirsRequest { dirs });
        harness.pass_ms(3_000);
        assert!(harness.names(path).contains(&"t-0".to_owned()), "{path}");
        assert_eq!(offsets(&mut harness), [0, 6, 8, 9]);
    }
    assert_eq!(figures(&harness).uploaded_bytes, uploaded_bytes);
    fill(&mut harness, 11..20);
    harness.pass_ms(3_000);
    assert_eq!(offsets(&mut harness), [0, 15, 17, 18]);
    assert_eq!(read_all(&mut harness), Vec::from_iter(0..20));
}

#[test]
fn a_fetch_gets_several_tiered_partitions_and_only_its_first_batch_exceeds_its_limit() {
    let mut harness = brief();
    let (now_ms, value) = (harness.now.unix_ms, "x".repeat(300_000));
    (0..2).for_each(|partition| write_at(&mut harness, partition, now_ms, &value));
    harness.pass_ms(3_000);
    assert_eq!((offsets(&mut harness), objects()), ([0, 1, 0, 1], 2));
    let mut batches = |max_bytes, partition_max_bytes| {
        let mut request = fetch(0, 0, 1);
        request.max_bytes = max_bytes;
        request.topics[0].partitions = Vec::from([0, 1].map(|partition| FetchPartition {
            partition,
            partition_max_bytes,
            ..Default::default()
        }));
        let response = fetched(harness.call(11, &request)).responses.remove(0).partitions;
        Vec::from_iter(
            response
                .iter()
                .map(|one| one.records.as_ref().unwrap().len() / value.len()),
        )
    };
    // This one asks for both blocks.
    batches(1 << 20, 1 << 20);
    assert_eq!(batches(1 << 20, 1 << 20), [1, 1]);
    for (max_bytes, partition_max_bytes) in [(400_000, 1 << 20), (1_000, 1 << 20), (1 << 20, 1_000)] {
        assert_eq!(batches(max_bytes, partition_max_bytes), [1, 0], "{max_bytes}");
    }
}

#[test]
fn a_look_up_by_time_calls_the_store_on_threads_that_serve_nothing_else() {
    let mut harness = two_objects();
    harness.job_kinds.clear();
    let calls = bucket().contents().calls;
    assert_eq!(offset(&mut harness, 1), 0);
    assert!(bucket().contents().calls > calls);
    assert!(harness.job_kinds.iter().eq([&JobKind::TierLookUp]));
}

#[test]
fn a_fetch_right_after_a_start_waits_for_its_download_and_gets_no_error_to_retry_at_once() {
    let mut harness = two_objects().restart();
    harness.hanging = Some(Vec::new());
    let first = harness.send(11, &fetch(0, 500, 1));
    harness.pass_ms(490);
    assert!(harness.take_response(first).is_none());
    harness.pass_ms(20);
    assert!(harness.first_records(first).is_empty());
    let second = harness.send(11, &fetch(0, 500, 1));
    end_hanging(&mut harness);
    assert!(!harness.first_records(second).is_empty());
}

#[test]
fn readers_that_push_each_others_blocks_out_of_the_cache_all_get_their_records() {
    let mut harness = broker(
        &[("klamm.storage.cache.bytes", "4194304")],
        &[("local.retention.ms", "500")],
    );
    fill(&mut harness, 0..48);
    harness.pass_ms(3_000);
    for turn in 0..6 {
        for offset in (turn..48).step_by(6) {
            // A download waits for a while if the cache is full of blocks that other readers have begun.
            (0..5)
                .find(|_| !numbers_at(&mut harness, offset).is_empty())
                .unwrap();
            assert_eq!(numbers_at(&mut harness, offset)[0], offset);
        }
    }
    let figures = figures(&harness);
    assert!(figures.downloaded_bytes > figures.bytes, "{figures:?}");
}

#[test]
fn a_slow_reader_of_more_partitions_than_the_cache_holds_downloads_each_block_once() {
    let mut harness = broker(&[("klamm.storage.cache.bytes", "4194304")], &[]);
    delete_topic(&mut harness);
    let tiered = [("remote.storage.enable", "true"), ("local.retention.ms", "500")];
    harness.create_topic("t", 20, &tiered);
    let (now_ms, value) = (harness.now.unix_ms, "x".repeat(700_000));
    (0..20).for_each(|partition| write_at(&mut harness, partition, now_ms, &value));
    harness.pass_ms(3_000);
    let mut unread = Vec::from_iter(0..20);
    for _ in 0..25 {
        let mut request = fetch(0, 0, 1);
        request.max_bytes = 1 << 20;
        request.topics[0].partitions = Vec::from_iter(unread.iter().map(|&partition| FetchPartition {
            partition,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        }));
        for topic in fetched(harness.call(11, &request)).responses {
            let read = topic
                .partitions
                .iter()
                .filter(|one| !one.records.as_ref().unwrap().is_empty());
            read.for_each(|one| unread.retain(|partition| *partition != one.partition_index));
        }
        harness.pass_ms(3_000);
    }
    let figures = figures(&harness);
    assert!(
        unread.is_empty() && figures.downloaded_bytes < figures.bytes * 21 / 20,
        "{unread:?} {figures:?}"
    );
}

#[test]
fn the_other_objects_are_read_when_the_newest_one_is_lost_with_the_index() {
    let mut harness = two_objects();
    bucket().contents().objects.pop_last();
    assert_eq!([0, 1].map(|offset| numbers_at(&mut harness, offset)[0]), [0, 1]);
    assert_eq!(error_at(&mut harness, 2), ErrorCode::KAFKA_STORAGE_ERROR);
}

#[test]
fn the_gaps_of_a_log_that_was_once_compacted_are_skipped_in_the_tier() {
    let once = [
        ("remote.storage.enable", "false"),
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "0"),
        ("segment.bytes", "1048576"),
    ];
    let mut harness = broker(&[], &[]);
    delete_topic(&mut harness);
    harness.create_topic("t", 1, &once);
    for (number, key) in "axxxxxbxxx".bytes().enumerate() {
        let value = format!("{number:04}{}", "x".repeat(300_000));
        let mut batch = BatchBuilder::new(Compression::None);
        batch.append(harness.now.unix_ms, Some(&[key]), Some(value.as_bytes()));
        harness.call(9, &produce(-1, &[(0, batch.finish().to_bytes().into())]));
    }
    harness.pass_ms(60_000);
    let tiered = [
        ("cleanup.policy", "delete"),
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "500"),
    ];
    set(&mut harness, &tiered).unwrap();
    harness.pass_ms(5_000);
    assert_eq!(offsets(&mut harness), [0, 10, 9, 10]);
    let firsts = Vec::from_iter((0..10).map(|offset| numbers_at(&mut harness, offset)[0]));
    assert_eq!(firsts, [0, 6, 6, 6, 6, 6, 6, 8, 8, 9]);
}

#[test]
fn a_reader_whose_object_is_deleted_during_its_download_goes_on_at_the_log_start() {
    let mut harness = two_objects();
    harness.hanging = Some(Vec::new());
    assert!(values(&fetched(harness.call(11, &fetch(0, 0, 1)))).is_empty());
    let download = harness.hanging.take();
    assert_eq!(delete_before(&mut harness, 2), 2);
    harness.pass_ms(SWEEP_MS);
    assert_eq!(objects(), 1);
    harness.hanging = download;
    end_hanging(&mut harness);
    assert_eq!(error_at(&mut harness, 0), ErrorCode::OFFSET_OUT_OF_RANGE);
    assert_eq!(read_all(&mut harness), [2, 3]);
}

#[test]
fn the_tier_is_read_while_the_disk_is_full_and_grows_again_once_there_is_space() {
    let mut harness = two_objects();
    harness.disk.set_capacity(harness.disk.used());
    let mut batch = BatchBuilder::new(Compression::None);
    batch.append(harness.now.unix_ms, None, Some(&vec![0; 900_000]));
    let response = partitions_of(harness.call(9, &produce(-1, &[(0, batch.finish().to_bytes().into())])));
    assert_eq!(response[0].error_code, ErrorCode::KAFKA_STORAGE_ERROR);
    assert_eq!(read_all(&mut harness), Vec::from_iter(0..4));
    harness.disk.set_capacity(1 << 40);
    harness.pass_ms(5_000);
    fill(&mut harness, 4..6);
    harness.pass_ms(3_000);
    assert_eq!(offsets(&mut harness), [0, 6, 5, 6]);
    assert_eq!(read_all(&mut harness), Vec::from_iter(0..6));
}

#[test]
fn a_start_knows_a_tier_of_many_objects_without_a_call() {
    let mut harness = brief();
    for _ in 0..30 {
        let now_ms = harness.now.unix_ms;
        write_at(&mut harness, 0, now_ms, "small");
        harness.pass_ms(3_000);
    }
    let calls = bucket().contents().calls;
    let mut harness = harness.restart();
    assert_eq!((offsets(&mut harness), objects()), ([0, 30, 29, 30], 30));
    assert_eq!(bucket().contents().calls, calls);
}

#[test]
fn an_upload_whose_pointer_a_crash_has_prevented_is_repeated_without_another_write() {
    let mut harness = brief();
    harness.hanging = Some(Vec::new());
    fill(&mut harness, 0..3);
    harness.pass_ms(3_000);
    for job in harness.hanging.take().unwrap() {
        drop(job.run(&harness.fs));
    }
    assert_eq!((offsets(&mut harness), objects()), ([0, 0, -1, 0], 1));
    let mut harness = harness.restart();
    harness.pass_ms(SWEEP_MS);
    assert_eq!((offsets(&mut harness), objects()), ([0, 3, 2, 3], 1));
    assert_eq!(read_all(&mut harness), [0, 1, 2]);
}

#[test]
fn a_deletion_that_has_failed_is_repeated() {
    let mut harness = two_objects();
    assert_eq!(delete_before(&mut harness, 2), 2);
    harness.pass_ms(2_000);
    bucket().contents().is_down = true;
    harness.pass_ms(SWEEP_MS);
    assert!(objects() == 2 && figures(&harness).failures > 0);
    bucket().contents().is_down = false;
    harness.pass_ms(SWEEP_MS);
    assert_eq!((objects(), read_all(&mut harness)), (1, vec![2, 3]));
}

#[test]
fn the_lag_has_each_closed_segment_that_the_bucket_lacks_and_never_the_active_one() {
    let mut harness = broker(&[], &[]);
    bucket().contents().is_down = true;
    let mut lag_after = |numbers| {
        fill(&mut harness, numbers);
        harness.pass_ms(2_000);
        figures(&harness).lag_bytes
    };
    let lags = [0..3, 3..4, 4..6, 6..7].map(&mut lag_after);
    bucket().contents().is_down = false;
    assert_eq!(lag_after(7..8), 0);
    let segment = figures(&harness).bytes / 2;
    assert_eq!(
        (lags, offsets(&mut harness)),
        ([0, segment, segment, 2 * segment], [0, 0, 5, 6])
    );
}
