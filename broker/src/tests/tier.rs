//! Tiered topics on a whole node, with a bucket in memory.

mod compacted;
mod traps;

use std::sync::Arc;

use klamm_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::messages::fetch::FetchPartition;
use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_protocol::{ErrorCode, Records};
use klamm_storage::tier::memory::{BucketFault, MemoryBucket};

use super::log::{delete_topic, fetch, fetched, partitions_of, produce, values};
use super::transactions::{self, NEW};
use super::{Harness, expect_response};
use crate::Event;
use crate::control_plane::metrics::TierMetrics;

const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const PENDING: i64 = -6;

/// Long enough for the deletion of unused objects.
const SWEEP_MS: u64 = 25_000;

/// Long enough after a restart to find that no other cluster owns the bucket.
const CLAIM_MS: u64 = 5_000;

thread_local! {
    static BUCKET: Arc<MemoryBucket> = Arc::default();
}

/// The bucket of this test, which outlasts a restart.
pub(super) fn bucket() -> Arc<MemoryBucket> {
    BUCKET.with(Arc::clone)
}

fn objects() -> usize {
    bucket().contents().objects.len()
}

fn broker(settings: &[(&str, &str)], configs: &[(&str, &str)]) -> Harness {
    *bucket().contents() = Default::default();
    let own = [
        ("klamm.storage.url", "file:///bucket"),
        ("remote.log.manager.task.interval.ms", "1000"),
        ("log.retention.ms", "-1"),
    ];
    let mut harness = Harness::new(&[&own, settings].concat());
    let tiered = [("remote.storage.enable", "true"), ("segment.bytes", "1048576")];
    harness.create_topic("t", 2, &[&tiered, configs].concat());
    harness
}

/// A topic that keeps nothing on the disk.
fn brief() -> Harness {
    broker(&[], &[("local.retention.ms", "500")])
}

fn write_at(harness: &mut Harness, partition: i32, timestamp_ms: i64, value: &str) {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.append(timestamp_ms, None, Some(value.as_bytes()));
    let records = Records::from(batch.finish().to_bytes());
    let response = partitions_of(harness.call(9, &produce(-1, &[(partition, records)])));
    assert_eq!(response[0].error_code, ErrorCode::NONE);
}

/// Writes records of 300 KB, three to a segment. Each begins with its number.
fn fill(harness: &mut Harness, numbers: std::ops::Range<i64>) {
    for number in numbers {
        let value = format!("{number:04}{}", "x".repeat(300_000));
        write_at(harness, 0, harness.now.unix_ms, &value);
    }
}

fn offset(harness: &mut Harness, timestamp: i64) -> i64 {
    let partitions = vec![ListOffsetsPartition {
        timestamp,
        ..Default::default()
    }];
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: "t".into(),
            partitions,
        }],
        ..Default::default()
    };
    let response = expect_response!(ListOffsets, harness.call(11, &request))
        .topics
        .remove(0)
        .partitions
        .remove(0);
    assert_eq!(response.error_code, ErrorCode::NONE);
    response.offset
}

/// The log start, the local start, the last tiered offset, and the first that is not.
fn offsets(harness: &mut Harness) -> [i64; 4] {
    [EARLIEST, EARLIEST_LOCAL, LATEST_TIERED, PENDING].map(|which| offset(harness, which))
}

/// The numbers of all records of [`fill`].
fn read_all(harness: &mut Harness) -> Vec<i64> {
    let (mut next, end, mut numbers) = (offset(harness, EARLIEST), offset(harness, -1), Vec::new());
    while next < end {
        let read = values(&fetched(harness.call(11, &fetch(next, 500, 1))));
        assert!(!read.is_empty(), "nothing at {next}");
        next += read.len() as i64;
        numbers.extend(read.iter().map(|value| value[..4].parse::<i64>().unwrap()));
    }
    numbers
}

fn error_at(harness: &mut Harness, offset: i64) -> ErrorCode {
    fetched(harness.call(11, &fetch(offset, 500, 1))).responses[0].partitions[0].error_code
}

fn set(harness: &mut Harness, configs: &[(&'static str, &'static str)]) -> Result<(), String> {
    let configs = configs.iter().map(|(name, value)| AlterableConfig {
        name: (*name).into(),
        config_operation: 0,
        value: Some((*value).into()),
    });
    let request = IncrementalAlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: 2,
            resource_name: "t".into(),
            configs: configs.collect(),
        }],
        ..Default::default()
    };
    let response = expect_response!(IncrementalAlterConfigs, harness.call(1, &request))
        .responses
        .remove(0);
    match response.error_code {
        ErrorCode::NONE => Ok(()),
        ErrorCode::INVALID_CONFIG => Err(response.error_message.unwrap().to_string()),
        other => panic!("{other:?}"),
    }
}

fn delete_before(harness: &mut Harness, offset: i64) -> i64 {
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: "t".into(),
            partitions: vec![DeleteRecordsPartition {
                partition_index: 0,
                offset,
            }],
        }],
        timeout_ms: 1_000,
    };
    expect_response!(DeleteRecords, harness.call(2, &request)).topics[0].partitions[0].low_watermark
}

fn figures(harness: &Harness) -> TierMetrics {
    harness.state_machines.node.tier_metrics().unwrap()
}

fn end_hanging(harness: &mut Harness) {
    for job in harness.hanging.take().unwrap() {
        let done = job.run(&harness.fs);
        harness.event(Event::Job(done));
    }
}

#[test]
fn closed_segments_move_to_the_tier_and_are_read_from_there_also_after_a_restart() {
    let mut harness = broker(&[], &[("local.retention.bytes", "1000000")]);
    assert_eq!(offsets(&mut harness), [0, 0, -1, 0]);
    fill(&mut harness, 0..40);
    harness.pass_ms(2_000);
    assert_eq!(offsets(&mut harness), [0, 36, 38, 39]);
    let mut harness = harness.restart();
    assert_eq!(offsets(&mut harness), [0, 36, 38, 39]);
    assert_eq!(read_all(&mut harness), Vec::from_iter(0..40));
    let figures = figures(&harness);
    assert_eq!((figures.lag_bytes, figures.lag_ms, figures.failures), (0, 0, 0));
    assert!(
        figures.downloaded_bytes < figures.bytes,
        "each block once: {figures:?}"
    );
}

#[test]
fn records_in_the_tier_are_charged_to_a_fetch_by_their_size() {
    for shards in ["1", "8"] {
        let mut harness = broker(&[("klamm.shards", shards)], &[("local.retention.ms", "500")]);
        let now_ms = harness.now.unix_ms;
        for partition in [0, 0, 1, 1] {
            write_at(&mut harness, partition, now_ms, &"x".repeat(1_000));
        }
        harness.pass_ms(2 * SWEEP_MS);
        assert_eq!(offsets(&mut harness), [0, 2, 1, 2]);
        let mut request = super::fetch::fetch_of(&[("t", &[1, 0])], (0, -1));
        // This one has the blocks downloaded.
        harness.call(11, &request);
        for (max_bytes, batches) in [(1 << 20, [2, 2]), (3_500, [2, 1]), (2_500, [2, 0]), (1, [1, 0])] {
            request.max_bytes = max_bytes;
            let response = fetched(harness.call(11, &request));
            let partitions = response.responses[0].partitions.iter();
            let found = partitions.map(|data| data.records.as_ref().unwrap().len() / 1_000);
            assert_eq!(
                Vec::from_iter(found),
                batches,
                "{shards} shards, {max_bytes} bytes"
            );
        }
    }
}

#[test]
fn an_idle_partition_costs_no_calls() {
    let mut harness = brief();
    fill(&mut harness, 0..5);
    harness.pass_ms(2 * SWEEP_MS);
    assert_eq!(offsets(&mut harness), [0, 5, 4, 5]);
    let calls = bucket().contents().calls;
    harness.pass_ms(2 * SWEEP_MS);
    assert_eq!(bucket().contents().calls, calls);
}

#[test]
fn a_segment_stays_on_the_disk_until_the_bucket_has_it_and_the_lag_says_how_long() {
    let mut harness = brief();
    bucket().contents().is_down = true;
    fill(&mut harness, 0..7);
    harness.pass_ms(10_000);
    assert_eq!(offsets(&mut harness), [0, 0, -1, 0]);
    let lagging = figures(&harness);
    assert!(
        lagging.lag_ms >= 9_000 && lagging.lag_bytes > 2_100_000 && lagging.failure.is_some(),
        "{lagging:?}"
    );
    bucket().contents().is_down = false;
    bucket()
        .contents()
        .mishaps
        .extend([BucketFault::Late, BucketFault::Unanswered]);
    harness.pass_ms(5_000);
    bucket().land();
    assert_eq!((offsets(&mut harness), objects()), ([0, 7, 6, 7], 3));
    assert_eq!(
        figures(&harness).bytes,
        lagging.lag_bytes,
        "failed uploads do not count"
    );
    harness.pass_ms(SWEEP_MS);
    assert_eq!((objects(), read_all(&mut harness)), (1, Vec::from_iter(0..7)));
}

#[test]
fn a_broker_whose_bucket_lacks_the_tier_keeps_its_segments_and_says_why() {
    let mut harness = broker(&[], &[]);
    fill(&mut harness, 0..7);
    harness.pass_ms(2_000);
    let uploaded = std::mem::take(&mut bucket().contents().objects);
    let mut harness = harness.restart();
    set(&mut harness, &[("local.retention.bytes", "1")]).unwrap();
    let calls = bucket().contents().calls;
    harness.pass_ms(3_000);
    assert_eq!(offsets(&mut harness), [0, 0, 5, 6]);
    assert!(figures(&harness).failure.unwrap().contains("the same bucket"));
    let calls = bucket().contents().calls - calls;
    assert!(calls <= 3, "one read in each interval: {calls}");
    assert_eq!(delete_before(&mut harness, 1), 1);
    assert_eq!(offsets(&mut harness), [1, 1, 5, 6]);
    bucket().contents().objects = uploaded;
    harness.pass_ms(2_000);
    assert_eq!(
        (offsets(&mut harness), figures(&harness).failure),
        ([1, 6, 5, 6], None)
    );
    assert_eq!(read_all(&mut harness), Vec::from_iter(1..7));
}

#[test]
fn uploads_replace_a_lost_newest_object_from_the_disk() {
    let mut harness = broker(&[], &[]);
    for numbers in [0..4, 4..7] {
        fill(&mut harness, numbers);
        harness.pass_ms(2_000);
    }
    bucket().contents().objects.pop_last();
    // This makes a trim due, which fails too.
    assert_eq!(delete_before(&mut harness, 1), 1);
    harness.pass_ms(5_000);
    fill(&mut harness, 7..10);
    harness.pass_ms(5_000);
    set(&mut harness, &[("local.retention.bytes", "1")]).unwrap();
    harness.pass_ms(SWEEP_MS);
    assert_eq!(
        (offsets(&mut harness), figures(&harness).failure),
        ([1, 9, 8, 9], None)
    );
    assert_eq!(read_all(&mut harness), Vec::from_iter(1..10));
}

#[test]
fn a_broker_without_a_bucket_keeps_its_segments() {
    let mut harness = broker(&[], &[("local.retention.ms", "5000")]);
    fill(&mut harness, 0..7);
    harness.pass_ms(2_000);
    harness.settings.retain(|(name, _)| name != "klamm.storage.url");
    let mut harness = harness.restart();
    harness.pass_ms(8_000);
    assert_eq!(offsets(&mut harness), [0, 0, 5, 6]);
    assert!(figures(&harness).failure.unwrap().contains("klamm.storage.url"));
}

#[test]
fn retention_by_size_counts_what_both_tiers_have_once() {
    let mut harness = broker(&[], &[("retention.bytes", "3000000")]);
    fill(&mut harness, 0..8);
    harness.pass_ms(3_000);
    let mut harness = harness.restart();
    harness.pass_ms(CLAIM_MS);
    assert_eq!(offsets(&mut harness), [0, 0, 5, 6]);
    fill(&mut harness, 8..20);
    harness.pass_ms(3_000);
    assert_eq!(read_all(&mut harness), Vec::from_iter(10..20));
    assert_eq!(error_at(&mut harness, 9), ErrorCode::OFFSET_OUT_OF_RANGE);
}

#[test]
fn retention_by_time_raises_the_start_before_it_deletes_objects() {
    let mut harness = broker(&[], &[("retention.ms", "60000"), ("local.retention.ms", "500")]);
    fill(&mut harness, 0..2);
    harness.pass_ms(40_000);
    fill(&mut harness, 2..4);
    harness.pass_ms(23_000);
    assert_eq!((offsets(&mut harness), objects()), ([2, 4, 3, 4], 2));
    harness.pass_ms(SWEEP_MS);
    assert_eq!((read_all(&mut harness), objects()), (vec![2, 3], 1));
    harness.pass_ms(2 * SWEEP_MS);
    assert_eq!((offsets(&mut harness), objects()), ([4, 4, -1, 4], 0));
}

#[test]
fn expired_segments_leave_the_disk_while_the_store_is_down() {
    let mut harness = broker(&[], &[("retention.ms", "10000"), ("local.retention.ms", "500")]);
    fill(&mut harness, 0..2);
    harness.pass_ms(3_000);
    bucket().contents().is_down = true;
    fill(&mut harness, 2..6);
    harness.pass_ms(13_000);
    assert_eq!(offsets(&mut harness), [6, 6, -1, 6]);
    let key = klamm_storage::LogKey {
        topic_id: harness.state_machines.node.topic_id("t"),
        partition: 0,
    };
    assert_eq!(
        harness.state_machines.node.replica(&key).unwrap().0.size_bytes(),
        0
    );
}

#[test]
fn look_ups_by_time_cross_the_tier_and_a_timestamp_in_the_future_keeps_no_segment_on_the_disk() {
    let mut harness = brief();
    let now_ms = harness.now.unix_ms;
    for ahead_ms in [0, 600_000, 20] {
        write_at(&mut harness, 0, now_ms + ahead_ms, "old");
    }
    harness.pass_ms(3_000);
    write_at(&mut harness, 0, now_ms + 3_000, "new");
    assert_eq!(offsets(&mut harness), [0, 3, 2, 3]);
    let found = [now_ms, now_ms + 1, now_ms + 600_001, MAX_TIMESTAMP].map(|ms| offset(&mut harness, ms));
    assert_eq!(found, [0, 1, -1, 1]);
    assert_eq!(delete_before(&mut harness, 2), 2);
    let found = [now_ms, now_ms + 21, MAX_TIMESTAMP].map(|ms| offset(&mut harness, ms));
    assert_eq!(found, [2, 3, 3]);
}

#[test]
fn deleted_records_stay_deleted_in_either_tier() {
    let mut harness = broker(&[], &[("local.retention.bytes", "1000000")]);
    fill(&mut harness, 0..11);
    harness.pass_ms(2_000);
    for (start, expected) in [(2, [2, 6, 8, 9]), (7, [7, 7, 8, 9]), (10, [10, 10, -1, 10])] {
        assert_eq!(delete_before(&mut harness, start), start);
        harness = harness.restart();
        assert_eq!(offsets(&mut harness), expected);
        assert_eq!(error_at(&mut harness, start - 1), ErrorCode::OFFSET_OUT_OF_RANGE);
        assert_eq!(read_all(&mut harness), Vec::from_iter(start..11));
    }
    fill(&mut harness, 11..20);
    harness.pass_ms(SWEEP_MS);
    assert_eq!((read_all(&mut harness), objects()), (Vec::from_iter(10..20), 1));
}

#[test]
fn a_deleted_topic_leaves_no_objects_even_if_the_broker_dies_and_the_store_fails() {
    let mut harness = brief();
    fill(&mut harness, 0..5);
    harness.pass_ms(3_000);
    bucket().contents().is_down = true;
    delete_topic(&mut harness);
    let mut harness = harness.restart();
    harness.pass_ms(SWEEP_MS);
    assert!(objects() > 0);
    bucket().contents().is_down = false;
    harness.pass_ms(SWEEP_MS);
    assert_eq!(
        (
            objects(),
            harness.state_machines.node.image().tiers.dropped().size()
        ),
        (0, 0)
    );
}

#[test]
fn switching_off_needs_consent_and_switching_on_again_uploads_before_it_deletes() {
    let mut harness = broker(&[], &[("local.retention.bytes", "1000000")]);
    fill(&mut harness, 0..11);
    harness.pass_ms(2_000);
    let off = ("remote.storage.enable", "false");
    assert!(
        set(&mut harness, &[off])
            .unwrap_err()
            .contains("remote.log.delete.on.disable")
    );
    set(&mut harness, &[off, ("remote.log.delete.on.disable", "true")]).unwrap();
    assert_eq!(offsets(&mut harness), [6, 6, -1, -1]);
    bucket().contents().is_down = true;
    set(
        &mut harness,
        &[("remote.storage.enable", "true"), ("local.retention.bytes", "1")],
    )
    .unwrap();
    harness.pass_ms(3_000);
    assert_eq!(offsets(&mut harness), [6, 6, -1, 6]);
    bucket().contents().is_down = false;
    harness.pass_ms(SWEEP_MS);
    assert_eq!(offsets(&mut harness), [6, 9, 8, 9]);
    assert_eq!((read_all(&mut harness), objects()), (Vec::from_iter(6..11), 1));
}

#[test]
fn a_tier_without_copying_stays_readable() {
    let mut harness = brief();
    fill(&mut harness, 0..4);
    harness.pass_ms(3_000);
    set(
        &mut harness,
        &[("remote.log.copy.disable", "true"), ("local.retention.ms", "-2")],
    )
    .unwrap();
    fill(&mut harness, 4..9);
    harness.pass_ms(3_000);
    assert_eq!(offsets(&mut harness), [0, 4, 3, 4]);
    assert_eq!(read_all(&mut harness), Vec::from_iter(0..9));
}

#[test]
fn settings_that_do_not_fit_are_refused_by_name() {
    let mut harness = broker(&[], &[("local.retention.ms", "5000"), ("retention.bytes", "100")]);
    for (name, value) in [
        ("retention.ms", "4999"),
        ("local.retention.bytes", "-1"),
        ("remote.copy.lag.ms", "5001"),
        ("remote.log.copy.disable", "true"),
    ] {
        assert!(
            set(&mut harness, &[(name, value)]).unwrap_err().contains(name),
            "{name}"
        );
    }
    let mut plain = Harness::new(&[]);
    plain.create_topic("t", 1, &[]);
    assert!(
        set(&mut plain, &[("remote.storage.enable", "true")])
            .unwrap_err()
            .contains("klamm.storage.url")
    );
    assert!(plain.state_machines.node.tier_metrics().is_none());
}

#[test]
fn an_upload_waits_for_the_copy_lag_and_for_the_quota() {
    let quota = [("remote.log.manager.copy.max.bytes.per.second", "1000000")];
    let mut harness = broker(&quota, &[("remote.copy.lag.ms", "5000")]);
    fill(&mut harness, 0..40);
    let mut pending_after = |ms| {
        harness.pass_ms(ms);
        offset(&mut harness, PENDING)
    };
    assert_eq!(
        [4_000, 2_000, 6_000, 3_000].map(&mut pending_after),
        [0, 28, 28, 39]
    );
}

#[test]
fn a_hanging_download_delays_no_other_partition_and_serves_the_next_fetch() {
    let mut harness = brief();
    fill(&mut harness, 0..1);
    harness.pass_ms(3_000);
    let now_ms = harness.now.unix_ms;
    write_at(&mut harness, 1, now_ms, "local");
    harness.hanging = Some(Vec::new());
    let mut both = fetch(0, 500, 1);
    both.topics[0].partitions.push(FetchPartition {
        partition: 1,
        partition_max_bytes: 1_000,
        ..Default::default()
    });
    for _ in 0..3 {
        let response = fetched(harness.call(11, &both)).responses.remove(0).partitions;
        let is_empty = response
            .iter()
            .map(|one| one.records.as_ref().unwrap().is_empty());
        assert_eq!(Vec::from_iter(is_empty), [true, false]);
    }
    assert_eq!(harness.hanging.as_ref().unwrap().len(), 1);
    end_hanging(&mut harness);
    bucket().contents().is_down = true;
    assert_eq!(read_all(&mut harness), [0]);
}

#[test]
fn the_cache_is_bounded_and_a_quota_slows_downloads() {
    let settings = [
        ("klamm.storage.cache.bytes", "4194304"),
        ("remote.log.manager.fetch.max.bytes.per.second", "3000000"),
    ];
    let mut harness = broker(&settings, &[("local.retention.ms", "500")]);
    fill(&mut harness, 0..30);
    harness.pass_ms(3_000);
    let (began_ms, mut next) = (harness.now.elapsed_ms, 0);
    while next < 30 {
        next += values(&fetched(harness.call(11, &fetch(next, 0, 1)))).len() as i64;
        harness.pass_ms(10);
        assert!(figures(&harness).cache_bytes <= 4 << 20);
    }
    assert!((2_500..4_000).contains(&(harness.now.elapsed_ms - began_ms)));
    harness.pass_ms(32_000);
    assert_eq!(figures(&harness).cache_bytes, 0);
}

#[test]
fn a_damaged_download_is_an_error_and_is_tried_again() {
    let mut harness = brief();
    fill(&mut harness, 0..1);
    harness.pass_ms(3_000);
    bucket()
        .contents()
        .mishaps
        .extend([BucketFault::Nothing, BucketFault::Flipped]);
    assert_eq!(error_at(&mut harness, 0), ErrorCode::KAFKA_STORAGE_ERROR);
    assert!(figures(&harness).failure.unwrap().contains("is damaged"));
    harness.pass_ms(500);
    assert_eq!(read_all(&mut harness), [0]);
}

#[test]
fn an_open_transaction_is_not_uploaded_and_its_abort_is_known_however_late_it_comes() {
    let mut harness = broker(&[], &[("local.retention.ms", "500"), ("retention.ms", "-1")]);
    let find = FindCoordinatorRequest {
        key: "x".into(),
        key_type: 1,
        ..Default::default()
    };
    harness.call(2, &find);
    let mut producer = transactions::init(&mut harness);
    fill(&mut harness, 0..1);
    assert_eq!(
        transactions::append(&mut harness, NEW, producer, (0, 0), "aborted"),
        ErrorCode::NONE
    );
    fill(&mut harness, 2..9);
    harness.pass_ms(3_000);
    assert_eq!(offset(&mut harness, PENDING), 1);
    producer = transactions::end(&mut harness, NEW, producer, false);
    assert_eq!(
        transactions::append(&mut harness, NEW, producer, (0, 0), "committed"),
        ErrorCode::NONE
    );
    transactions::end(&mut harness, NEW, producer, true);
    harness.pass_ms(3_000);
    assert_eq!(offsets(&mut harness), [0, 12, 11, 12]);
    for (from, first_offsets) in [(0, vec![]), (1, vec![1]), (9, vec![1]), (10, vec![])] {
        let mut request = fetch(from, 500, 1);
        request.isolation_level = 1;
        let response = fetched(harness.call(11, &request))
            .responses
            .remove(0)
            .partitions
            .remove(0);
        let aborted = response.aborted_transactions.unwrap();
        assert!(!response.records.unwrap().is_empty());
        assert_eq!(
            Vec::from_iter(aborted.iter().map(|one| one.first_offset)),
            first_offsets,
            "{from}"
        );
    }
}

#[test]
fn an_old_client_gets_converted_records_from_the_tier() {
    let mut harness = brief();
    let now_ms = harness.now.unix_ms;
    write_at(&mut harness, 0, now_ms, "ancient");
    harness.pass_ms(3_000);
    assert_eq!(offset(&mut harness, EARLIEST_LOCAL), 1);
    let sequence = harness.send(3, &fetch(0, 500, 1));
    let message = harness.first_records(sequence);
    assert!(message[16] == 1 && message.ends_with(b"ancient"), "{message:?}");
}
