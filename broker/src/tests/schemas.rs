//! Topics that accept only records whose schemas are registered.

use std::collections::BTreeSet;

use klamm_protocol::messages::produce::PartitionProduceResponse;
use klamm_protocol::record::{Batch, BatchBuilder, Compression};
use klamm_protocol::{ErrorCode, Records};

use super::log::{partitions_of, produce};
use super::{CLIENT, Harness};
use crate::config::SubjectNames;
use crate::job::schemas::{SchemaName, SchemaUse};
use crate::{Effect, Event, JobDone};

const OF_VALUES: &[(&str, &str)] = &[("confluent.value.schema.validation", "true")];

/// A value as a serializer writes it.
fn with_id(id: i32) -> Vec<u8> {
    [&[0], &id.to_be_bytes()[..], b"data"].concat()
}

/// Produces a batch, and responds in place of the registry if the broker queries it.
fn send(
    harness: &mut Harness,
    batch: &Batch,
    validate: impl FnOnce(&[SchemaUse]) -> Result<Vec<Option<String>>, String>,
) -> PartitionProduceResponse {
    let records = Records::from(batch.to_bytes());
    let (id, inbound) = harness.inbound(CLIENT, "test", 9, &produce(-1, &[(0, records)]));
    let mut effects = Vec::new();
    let event = Event::Request(id, inbound);
    harness.state_machines.handle(harness.now, event, &mut effects);
    let Some(Effect::Job(job)) = effects.pop() else {
        panic!("the records are read by a job, not under the lock")
    };
    let JobDone::Prepared(mut done) = job.run(&harness.fs) else {
        panic!("a job for batches")
    };
    let schemas = done.schemas();
    if !schemas.is_empty() {
        done.validate(validate(&schemas));
    }
    harness.event(Event::Job(JobDone::Prepared(done)));
    let response = harness.take_response(id.sequence).expect("it is answered");
    partitions_of(response).remove(0)
}

#[test]
fn a_batch_is_stored_only_if_the_registry_has_every_schema_that_it_names() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, OF_VALUES);
    for codec in Compression::ALL {
        let mut batch = BatchBuilder::new(codec);
        for id in [7, 8, 7, 9] {
            batch.append(1, Some(b"any key"), Some(&with_id(id)));
        }
        batch.append(1, Some(b"a tombstone"), None);
        let batch = batch.finish();
        let mut asked = BTreeSet::new();
        let response = send(&mut harness, &batch, |schemas| {
            asked.extend(schemas.iter().map(|used| used.schema));
            let of_topic =
                |used: &SchemaUse| &*used.topic == "t" && !used.is_key && used.names == SubjectNames::Topic;
            assert!(schemas.iter().all(of_topic));
            Ok(vec![None; schemas.len()])
        });
        assert_eq!(response.error_code, ErrorCode::NONE, "{codec}");
        assert_eq!(asked, [7, 8, 9].map(SchemaName::Id).into());

        let response = send(&mut harness, &batch, |schemas| {
            let verdict = |used: &SchemaUse| (used.schema == SchemaName::Id(7)).then(|| "no 7".to_owned());
            Ok(schemas.iter().map(verdict).collect())
        });
        assert_eq!(response.error_code, ErrorCode::INVALID_RECORD, "{codec}");
        assert_eq!(response.error_message.as_deref(), Some("no 7"));
        let wrong: Vec<i32> = response.record_errors.iter().map(|one| one.batch_index).collect();
        assert_eq!(wrong, [0, 2]);
    }
}

#[test]
fn a_record_without_a_schema_is_refused_without_asking_the_registry() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, OF_VALUES);
    for wrong in [
        &b""[..],
        b"text",
        b"\0\0\0\x01",
        b"\x01too short",
        b"\x02\0\0\0\x01",
    ] {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.append(1, None, Some(&with_id(1)));
        batch.append(1, None, Some(wrong));
        let response = send(&mut harness, &batch.finish(), |_| {
            panic!("the batch is refused already")
        });
        assert_eq!(response.error_code, ErrorCode::INVALID_RECORD, "{wrong:?}");
        let message = response.error_message.expect("it says why");
        assert!(message.contains("confluent.value.schema.validation"), "{message}");
        assert_eq!(response.record_errors[0].batch_index, 1);
    }
}

#[test]
fn a_schema_is_also_named_by_its_guid_and_in_a_header() {
    let mut harness = Harness::new(&[]);
    let settings = [
        ("confluent.key.schema.validation", "true"),
        (
            "confluent.key.subject.name.strategy",
            "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
        ),
    ];
    harness.create_topic("t", 1, &settings);
    let guid = [&[1], &[5; 16][..]].concat();
    let mut batch = BatchBuilder::new(Compression::None);
    batch.append(1, Some(&guid), Some(b"any value"));
    let headers: &[(&str, Option<&[u8]>)] = &[("__key_schema_id", Some(&guid))];
    batch.append_with_headers(1, Some(b"plain"), None, headers);
    let response = send(&mut harness, &batch.finish(), |schemas| {
        let [used] = schemas else {
            panic!("both name the same schema: {schemas:?}")
        };
        assert!(used.is_key && used.names == SubjectNames::TopicAndRecord);
        assert_eq!(used.schema, SchemaName::Guid([5; 16]));
        Ok(vec![None])
    });
    assert_eq!(response.error_code, ErrorCode::NONE);
}

#[test]
fn a_producer_tries_again_when_the_registry_cannot_tell() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, OF_VALUES);
    let mut batch = BatchBuilder::new(Compression::None);
    batch.append(1, None, Some(&with_id(1)));
    let response = send(&mut harness, &batch.finish(), |_| Err("no answer".to_owned()));
    assert_eq!(response.error_code, ErrorCode::REQUEST_TIMED_OUT);
    assert_eq!(response.error_message.as_deref(), Some("no answer"));
}

/// The broker keeps a list of a batch's schemas, which must not grow with the request.
#[test]
fn a_batch_with_very_many_schemas_is_refused() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, OF_VALUES);
    let mut batch = BatchBuilder::new(Compression::None);
    for id in 0..2_000 {
        batch.append(1, None, Some(&with_id(id)));
    }
    let response = send(&mut harness, &batch.finish(), |_| {
        panic!("the batch is refused already")
    });
    assert_eq!(response.error_code, ErrorCode::INVALID_RECORD);
}

/// A host without a registry must not let unchecked records pass.
#[test]
fn records_are_refused_if_no_registry_checks_their_schemas() {
    let mut harness = Harness::new(&[]);
    harness.create_topic("t", 1, OF_VALUES);
    let mut batch = BatchBuilder::new(Compression::None);
    batch.append(1, None, Some(&with_id(1)));
    let records = Records::from(batch.finish().to_bytes());
    let response = partitions_of(harness.call(9, &produce(-1, &[(0, records)])));
    assert_eq!(response[0].error_code, ErrorCode::INVALID_RECORD);
}
