//! What operators see of a share group's queue.

use klamm_client::admin::{QueueLimit, QueueResource, QueueStatus};
use klamm_protocol::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResult,
};

use super::holding::{DELAYS, ORDER, first_records, group_with, produce_with};
use super::*;

const HOUR_MS: u64 = 3_600_000;

fn describe(harness: &mut Harness, name: &str) -> DescribeConfigsResult {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: QueueResource::TYPE,
            resource_name: name.to_owned().into(),
            configuration_keys: None,
        }],
        ..Default::default()
    };
    expect_response!(DescribeConfigs, harness.call(4, &request))
        .results
        .remove(0)
}

/// The group's status, once the leader has counted.
pub(super) fn status(harness: &mut Harness, start_offset: i64) -> QueueStatus {
    for _ in 0..50 {
        let result = describe(harness, &format!("t:0:{start_offset}:{GROUP}"));
        let entries = result
            .configs
            .iter()
            .map(|entry| (&*entry.name, entry.value.as_deref().unwrap()));
        let status = QueueStatus::from_entries(entries);
        if result.error_code.is_none() && !status.is_counting {
            return status;
        }
        harness.pass_ms(20);
    }
    panic!("the leader does not finish counting");
}

fn states(status: QueueStatus) -> [i64; 6] {
    [
        status.due,
        status.delayed,
        status.locked,
        status.blocked,
        status.unread,
        status.dead,
    ]
}

#[test]
fn each_record_is_counted_in_its_state_also_without_members_and_after_a_crash() {
    let mut harness = group_with(DELAYS, "true");
    set(&mut harness, ORDER, "key");
    produce_with(
        &mut harness,
        &[("a", HOUR_MS), ("a", 0), ("b", 0), ("c", 0), ("d", 0), ("d", 0)],
    );
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(2, 4, 1)]);
    assert_eq!(
        acquired(fetch(&mut harness, "one", 1, &[(2, 2, ACCEPT), (3, 3, REJECT)])),
        []
    );
    produce_with(&mut harness, &[("e", 0), ("f", 0), ("g", 0), ("h", HOUR_MS)]);
    assert_eq!(states(status(&mut harness, 0)), [3, 2, 1, 2, 0, 1]);
    fetch(&mut harness, "one", -1, &[]);
    assert_eq!(states(status(&mut harness, 0)), [4, 2, 0, 2, 0, 1]);
    let crashed_ms = harness.now.unix_ms;
    let mut harness = harness.restart();
    // A new harness has its clock at the beginning, before the records' timestamps.
    harness.now.unix_ms = crashed_ms;
    assert_eq!(states(status(&mut harness, 0)), [4, 2, 0, 2, 0, 0]);
    assert_eq!(first_records(&mut harness), [(4, 4, 2), (6, 8, 1)]);
}

#[test]
fn a_record_ages_only_once_it_is_due() {
    let mut harness = group_with(DELAYS, "true");
    produce_with(&mut harness, &[("", 10_000)]);
    let due_ms = harness.now.unix_ms + 10_000;
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), []);
    harness.pass_ms(5_000);
    let early = status(&mut harness, 0);
    assert_eq!((early.lag(), early.due_age_ms), (0, Some(0)));
    harness.pass_ms(8_000);
    let late = status(&mut harness, 0);
    assert_eq!(
        (late.lag(), late.due_age_ms),
        (1, Some(harness.now.unix_ms - due_ms))
    );
    assert_eq!(acquired(fetch(&mut harness, "one", 1, &[])), [(0, 0, 1)]);
    assert_eq!(acquired(fetch(&mut harness, "one", 2, &[(0, 0, ACCEPT)])), []);
    assert_eq!(status(&mut harness, 1).due_age_ms, Some(0));
}

#[test]
fn records_that_retention_will_delete_and_has_deleted_are_reported() {
    for has_member in [true, false] {
        let mut harness = harness_with(&[("log.retention.check.interval.ms", "1000")]);
        set(&mut harness, DELAYS, "true");
        join(&mut harness, "one");
        produce_with(&mut harness, &[("", HOUR_MS), ("", 0), ("", HOUR_MS)]);
        assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(1, 1, 1)]);
        fetch(
            &mut harness,
            "one",
            if has_member { 1 } else { -1 },
            &[(1, 1, ACCEPT)],
        );
        assert_eq!(status(&mut harness, 0).due_after_retention, 0);
        set_on(&mut harness, (2, "t"), "retention.ms", "8000");
        let before = status(&mut harness, 0);
        assert_eq!([before.due_after_retention, before.expired], [2, 0]);
        harness.pass_ms(60_000);
        let after = status(&mut harness, 0);
        assert_eq!(
            [after.delayed, after.due_after_retention, after.expired],
            [0, 0, 2]
        );
        assert_eq!(acquired(fetch(&mut harness, "two", 0, &[])), []);
        assert_eq!(status(&mut harness, 3).expired, 2, "each is counted once");
    }
}

#[test]
fn an_invalid_time_holds_its_record_and_is_counted_once_however_often_it_is_read() {
    let mut harness = group_with(DELAYS, "true");
    let mut batch = BatchBuilder::new(Compression::None);
    for time in ["2200-01-01T09:00", "soon", "2200-01-01T09:00+0100", "0"] {
        batch.append_with_headers(
            harness.now.unix_ms,
            None,
            None,
            &[("klamm.deliver.at", Some(time.as_bytes()))],
        );
    }
    produce_records(&mut harness, batch.finish().to_bytes().into());
    for deliveries in [1, 2] {
        assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(3, 3, deliveries)]);
        fetch(&mut harness, "one", -1, &[]);
        let status = status(&mut harness, 0);
        assert_eq!(
            [status.invalid_times, status.delayed, status.due_after_retention],
            [2, 3, 2]
        );
    }
}

#[test]
fn a_group_at_a_limit_says_so() {
    let mut harness = group_with(DELAYS, "true");
    produce_with(&mut harness, &vec![("", HOUR_MS); 10_000]);
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), []);
    assert_eq!(status(&mut harness, 0).limit, None, "no record is held up yet");
    produce_with(&mut harness, &[("", 0)]);
    let full = status(&mut harness, 0);
    assert_eq!((full.limit, full.unread), (Some(QueueLimit::Waiting), 1));

    set(&mut harness, DELAYS, "false");
    assert_eq!(acquired(fetch(&mut harness, "one", 1, &[])), [(0, 1_999, 1)]);
    assert_eq!(status(&mut harness, 0).limit, None, "the member may just be busy");
    harness.pass_ms(5_000);
    let stalled = status(&mut harness, 0);
    assert_eq!(
        (stalled.limit, states(stalled)),
        (Some(QueueLimit::Locks), [8_001, 0, 2_000, 0, 0, 0])
    );
}

#[test]
fn a_wrong_name_of_a_queue_gets_an_error() {
    let mut harness = harness();
    for name in ["", "t:0:0", "t:x:0:g", "t:0:-1:g"] {
        assert_eq!(
            describe(&mut harness, name).error_code,
            ErrorCode::INVALID_REQUEST,
            "{name}"
        );
    }
    assert_eq!(
        describe(&mut harness, "other:0:0:g").error_code,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
    );
    assert_eq!(status(&mut harness, i64::MAX), QueueStatus::default());
}

#[test]
fn a_record_does_not_age_behind_a_delayed_one_with_its_key() {
    let mut harness = group_with(DELAYS, "true");
    set(&mut harness, ORDER, "key");
    produce_with(&mut harness, &[("a", 10_000), ("a", 0)]);
    let due_ms = harness.now.unix_ms + 10_000;
    harness.pass_ms(11_000);
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(0, 0, 1)]);
    assert_eq!(
        acquired(fetch(&mut harness, "one", 1, &[(0, 0, ACCEPT)])),
        [(1, 1, 1)]
    );
    assert_eq!(
        status(&mut harness, 1).due_age_ms,
        Some(harness.now.unix_ms - due_ms)
    );
}

#[test]
fn accepted_records_of_a_stopped_group_do_not_count_as_expired() {
    let mut harness = harness_with(&[("log.retention.check.interval.ms", "1000")]);
    join(&mut harness, "one");
    produce_with(&mut harness, &[("", 0); 5]);
    assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(0, 4, 1)]);
    fetch(&mut harness, "one", -1, &[(1, 4, ACCEPT)]);
    set_on(&mut harness, (2, "t"), "retention.ms", "1000");
    harness.pass_ms(60_000);
    assert_eq!(status(&mut harness, 0).expired, 1);
}

#[test]
fn a_group_that_starts_anew_has_no_incidents() {
    // As after a reset of its offsets, and as for a new group of the same name.
    for start_offset in [0, -1] {
        let mut harness = group_with(DELAYS, "false");
        produce(&mut harness, &["work"]);
        fetch(&mut harness, "one", 0, &[]);
        fetch(&mut harness, "one", -1, &[(0, 0, REJECT)]);
        assert_eq!(status(&mut harness, 1).dead, 1);
        let request = initialize::InitializeShareGroupStateRequest {
            group_id: GROUP.into(),
            topics: vec![initialize::InitializeStateData {
                topic_id: harness.state_machines.node.topic_id("t").0,
                partitions: vec![initialize::PartitionData {
                    partition: 0,
                    state_epoch: 100,
                    start_offset,
                }],
            }],
        };
        harness.call(0, &request);
        assert_eq!(acquired(fetch(&mut harness, "one", 0, &[])), [(0, 0, 1)]);
        assert_eq!(status(&mut harness, 0).dead, 0);
    }
}
