//! Mirrors: records of another cluster keep their offsets, and no producer writes until the switch.

use klamm_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::messages::mirror_records::MirrorRecordsRequest;
use klamm_protocol::record::{BatchBuilder, Compression, control};
use klamm_protocol::{ErrorCode, Records, Uuid};

use super::log::{fetch, fetched, partitions_of, produce, values};
use super::{Harness, batch, expect_response};

/// A broker with a mirror of one partition.
fn broker() -> Harness {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, &[("klamm.mirror.source", "cluster/topic")]);
    harness
}

/// A batch at an offset, as another cluster has it, with one record for each value.
fn at(offset: i64, producer: Option<i64>, values: &[&str]) -> Records {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.at(offset, 9);
    if let Some(id) = producer {
        batch.producer(id, 0, 0).transactional();
    }
    for value in values {
        batch.append(1_700_000_000_000, None, Some(value.as_bytes()));
    }
    Records::from(batch.finish().to_bytes())
}

/// Copies records that were fetched from `from` on. Returns the error and the end of the log.
fn copy(harness: &mut Harness, (from, start): (i64, i64), records: Option<Records>) -> (ErrorCode, i64) {
    let request = MirrorRecordsRequest {
        topic_id: harness.state_machines.node.topic_id("t").0,
        partition: 0,
        fetch_offset: from,
        log_start_offset: start,
        records,
    };
    let response = expect_response!(MirrorRecords, harness.call(0, &request));
    (response.error_code, response.log_end_offset)
}

/// The first offset, and the next one for readers of committed records.
fn ends(harness: &mut Harness) -> [i64; 2] {
    [-2, -1].map(|timestamp| {
        let partition = ListOffsetsPartition {
            timestamp,
            ..Default::default()
        };
        let request = ListOffsetsRequest {
            isolation_level: 1,
            topics: vec![ListOffsetsTopic {
                name: "t".into(),
                partitions: vec![partition],
            }],
            ..Default::default()
        };
        expect_response!(ListOffsets, harness.call(5, &request)).topics[0].partitions[0].offset
    })
}

/// Changes settings of the topic `t`, or without a name those of the cluster. An empty value removes one.
pub(super) fn alter(harness: &mut Harness, name: &str, settings: &[(&str, &str)]) -> ErrorCode {
    let configs = settings.iter().map(|(name, value)| AlterableConfig {
        name: (*name).into(),
        config_operation: i8::from(value.is_empty()),
        value: (!value.is_empty()).then(|| (*value).into()),
    });
    let request = IncrementalAlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: if name.is_empty() { 4 } else { 2 },
            resource_name: name.into(),
            configs: configs.collect(),
        }],
        validate_only: false,
    };
    let response = expect_response!(IncrementalAlterConfigs, harness.call(1, &request));
    response.responses[0].error_code
}

fn switch(harness: &mut Harness) {
    assert_eq!(
        alter(harness, "t", &[("klamm.mirror.source", "")]),
        ErrorCode::NONE
    );
}

/// A standby that has seen one failover, and whose mirror is empty at offset 900.
fn trimmed_standby() -> Harness {
    let mut harness = broker();
    let role = [("klamm.standby", "true"), ("klamm.standby.generation", "1")];
    assert_eq!(alter(&mut harness, "", &role), ErrorCode::NONE);
    assert_eq!(copy(&mut harness, (900, 900), None), (ErrorCode::NONE, 900));
    harness
}

#[test]
fn an_empty_log_follows_a_rewind_that_a_restart_has_interrupted() {
    for (rewind, settled) in [("2:5", ""), ("1:5", "rewinding")] {
        let mut harness = trimmed_standby().restart_slowly();
        let settings = [("klamm.mirror.rewind", rewind), ("klamm.mirror.settled", settled)];
        assert_eq!(alter(&mut harness, "t", &settings), ErrorCode::NONE);
        assert_eq!(ends(&mut harness.restart()), [5, 5], "{rewind}");
    }
}

#[test]
fn an_empty_log_keeps_the_offsets_that_it_has_reached_after_a_rewind() {
    let mut harness = trimmed_standby();
    let settings = [
        ("klamm.mirror.rewind", "1:5"),
        ("klamm.mirror.settled", "rewinding"),
    ];
    assert_eq!(alter(&mut harness, "t", &settings), ErrorCode::NONE);
    assert_eq!(
        alter(&mut harness, "t", &[("klamm.mirror.settled", "")]),
        ErrorCode::NONE
    );
    assert_eq!(copy(&mut harness, (700, 700), None), (ErrorCode::NONE, 700));
    assert_eq!(ends(&mut harness.restart()), [700, 700]);
}

#[test]
fn only_the_mirror_with_the_named_id_is_set_aside() {
    let mut harness = trimmed_standby();
    copy(&mut harness, (900, 900), Some(at(900, None, &["a"])));
    let own = harness.state_machines.node.topic_id("t").0;
    for (id, code, expected) in [
        (Uuid([7; 16]), ErrorCode::INVALID_CONFIG, [900, 901]),
        (own, ErrorCode::NONE, [0, 0]),
    ] {
        let rewind = format!("replaced:{id}");
        assert_eq!(
            alter(&mut harness, "t", &[("klamm.mirror.rewind", &rewind)]),
            code
        );
        assert_eq!(ends(&mut harness), expected);
    }
}

fn write(harness: &mut Harness) -> (ErrorCode, i64) {
    let response = partitions_of(harness.call(9, &produce(-1, &[(0, batch(&["own"]))])));
    (response[0].error_code, response[0].base_offset)
}

#[test]
fn records_keep_their_offsets_and_are_copied_once() {
    let mut harness = broker();
    let none = ErrorCode::NONE;
    assert_eq!(
        copy(&mut harness, (-1, 0), None),
        (ErrorCode::OFFSET_OUT_OF_RANGE, 0)
    );
    assert_eq!(
        copy(&mut harness, (0, 0), Some(at(0, None, &["a", "b"]))),
        (none, 2)
    );
    // Offsets 2 to 4 were compacted away.
    assert_eq!(copy(&mut harness, (2, 0), Some(at(5, None, &["c"]))), (none, 6));
    let again = copy(&mut harness, (2, 0), Some(at(5, None, &["c"])));
    assert_eq!(
        again,
        (ErrorCode::OFFSET_OUT_OF_RANGE, 6),
        "an answer that was lost"
    );
    let overlapping = copy(&mut harness, (6, 0), Some(at(4, None, &["x"])));
    assert_eq!(overlapping, (ErrorCode::INVALID_RECORD, 6));
    let mut harness = harness.restart();
    assert_eq!(copy(&mut harness, (6, 0), None), (none, 6));
    assert_eq!(
        values(&fetched(harness.call(11, &fetch(0, 0, 1)))),
        ["a", "b", "c"]
    );
}

#[test]
fn a_mirror_begins_where_the_other_log_begins() {
    let mut harness = broker();
    // Records before 103 were deleted; the first batch has 100 to 104.
    let first = at(100, None, &["a", "b", "c", "d", "e"]);
    assert_eq!(
        copy(&mut harness, (103, 103), Some(first)),
        (ErrorCode::NONE, 105)
    );
    assert_eq!(ends(&mut harness), [103, 105]);
    // Everything has expired there since.
    assert_eq!(copy(&mut harness, (900, 900), None), (ErrorCode::NONE, 900));
    assert_eq!(ends(&mut harness), [900, 900]);
    let elsewhere = copy(&mut harness, (950, 900), Some(at(950, None, &["x"])));
    assert_eq!(elsewhere, (ErrorCode::OFFSET_OUT_OF_RANGE, 900));
}

#[test]
fn producers_wait_for_the_switch_and_then_no_record_of_the_other_cluster_comes() {
    let mut harness = broker();
    copy(&mut harness, (0, 0), Some(at(0, None, &["a"])));
    assert_eq!(write(&mut harness).0, ErrorCode::POLICY_VIOLATION);
    switch(&mut harness);
    assert_eq!(write(&mut harness), (ErrorCode::NONE, 1));
    let late = copy(&mut harness, (2, 0), Some(at(2, None, &["b"])));
    assert_eq!(late, (ErrorCode::POLICY_VIOLATION, 2));
}

#[test]
fn markers_end_transactions_and_the_switch_aborts_the_open_ones() {
    let mut harness = broker();
    copy(&mut harness, (0, 0), Some(at(0, Some(7), &["a"])));
    assert_eq!(ends(&mut harness), [0, 0]);
    let mut marker = control::end_transaction(5, 7, 0, true, 3);
    marker.assign(1, 9);
    copy(&mut harness, (1, 0), Some(Records::from(marker.to_bytes())));
    assert_eq!(ends(&mut harness), [0, 2]);
    copy(&mut harness, (2, 0), Some(at(2, Some(8), &["b"])));
    let mut harness = harness.restart();
    harness.pass_ms(1_000);
    assert_eq!(
        copy(&mut harness, (3, 0), None),
        (ErrorCode::NONE, 3),
        "no marker of its own"
    );
    switch(&mut harness);
    assert_eq!(ends(&mut harness), [0, 4]);
}

/// A log knows producers by their ids. One of this cluster must not be taken for one of the other.
#[test]
fn a_cluster_with_a_mirror_gives_out_ids_that_no_other_cluster_does() {
    let id = |harness: &mut Harness| {
        let request = InitProducerIdRequest {
            transactional_id: None,
            ..Default::default()
        };
        let response = expect_response!(InitProducerId, harness.call(4, &request));
        assert_eq!(response.error_code, ErrorCode::NONE);
        response.producer_id
    };
    let mut harness = Harness::new(&[]);
    assert!(id(&mut harness) < 1 << 40);
    harness.create_topic("t", 1, &[("klamm.mirror.source", "cluster/topic")]);
    let first = id(&mut harness);
    assert!(first >= 1 << 40);
    harness.create_topic("u", 1, &[("klamm.mirror.source", "cluster/other")]);
    assert_eq!(id(&mut harness), first + 1);
}

#[test]
fn a_request_begins_one_segment_at_most_with_a_gap_in_its_offsets() {
    let mut harness = broker();
    let far = (0..3).map(|number| at(number << 31, None, &["a"]).to_bytes());
    let far = Records::from_parts(far.collect());
    assert_eq!(copy(&mut harness, (0, 0), Some(far)), (ErrorCode::NONE, 1));
}
