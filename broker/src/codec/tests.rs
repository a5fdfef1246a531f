//! How the codec treats requests of every API, generated from their schemas.

use bytes::Bytes;
use klamm_protocol::messages::api;
use klamm_protocol::messages::fetch::{FetchResponse, FetchableTopicResponse, PartitionData};
use klamm_protocol::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopic, ListOffsetsTopicResponse,
};
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::{Field, Str, StructSchema, Type, Uuid, frame};

use super::*;
use crate::base::limits::{REQUEST_ELEMENTS_MAX, RESPONSE_BYTES_MAX};
use crate::connection::Connection;

/// Writes a struct in which every list has `count` elements that are all the same, except those inside of lists.
fn write(body: &StructSchema, version: i16, flexible: bool, count: usize, out: &mut Encoder) {
    let here = |field: &&Field| field.versions.contains(version) && !field.tagged.contains(version);
    for field in body.fields.iter().filter(here) {
        if matches!(field.ty, Type::Struct(_)) && field.nullable.contains(version) {
            out.is_present(false);
        } else {
            write_value(&field.ty, version, flexible, count, out);
        }
    }
    if flexible {
        out.unsigned_varint(0);
    }
}

fn write_value(ty: &Type, version: i16, flexible: bool, count: usize, out: &mut Encoder) {
    match ty {
        Type::Bool | Type::Int8 => out.i8(0),
        Type::Int16 | Type::Uint16 => out.i16(0),
        Type::Int32 | Type::Uint32 => out.i32(0),
        Type::Int64 | Type::Float64 => out.i64(0),
        Type::Uuid => out.uuid(klamm_protocol::Uuid::ZERO),
        Type::String => out.string(flexible, &Str::from("x")).unwrap(),
        Type::Bytes | Type::Records => out.byte_string(flexible, &Bytes::new()).unwrap(),
        Type::Array(element) => {
            out.length(flexible, Some(count)).unwrap();
            (0..count).for_each(|_| write_value(element, version, flexible, 1, out));
        }
        Type::Struct(body) => write(body, version, flexible, count, out),
    }
}

/// Requests in which it is an error to name a thing twice, or that are bounded by the bytes of their records.
const MAY_REPEAT: &[&str] = &[
    "Produce",
    "CreateTopics",
    "DeleteTopics",
    "CreatePartitions",
    "AlterConfigs",
    "IncrementalAlterConfigs",
    "AlterPartitionReassignments",
    "CreateAcls",
    "DeleteAcls",
    "DescribeClientQuotas",
    "AlterClientQuotas",
    "DescribeUserScramCredentials",
    "AlterUserScramCredentials",
    "UpdateFeatures",
];

/// Otherwise a client that does not read its responses could hold any amount of uncounted memory.
#[test]
fn small_batches_are_copied_into_a_response_and_count_as_its_memory() {
    let of = |batches: usize, bytes: usize| {
        let parts = vec![Bytes::from(vec![0; bytes]); batches];
        let data = PartitionData {
            records: Some(Records::from_parts(parts)),
            ..Default::default()
        };
        let topic = FetchableTopicResponse {
            partitions: vec![data],
            ..Default::default()
        };
        let outbound = Outbound {
            version: 11,
            correlation_id: 0,
            response: Response::Fetch(FetchResponse {
                responses: vec![topic],
                ..Default::default()
            }),
        };
        outbound.lent_bytes()
    };
    assert_eq!(of(10_000, 70), 0);
    assert_eq!(of(10, 70_000), 700_000);
}

#[test]
fn repeated_names_in_a_request_are_handled_once() {
    for row in SERVED.iter().filter(|row| !MAY_REPEAT.contains(&row.name)) {
        let schema = api(row.key).unwrap().request;
        for version in row.min..=row.max {
            let length_of = |count| {
                let mut out = Encoder::new();
                let header = RequestHeader {
                    api_key: row.key,
                    api_version: version,
                    ..RequestHeader::default()
                };
                let header_version = frame::request_header_version(row.key, version).unwrap();
                header.encode_version(&mut out, header_version).unwrap();
                write(
                    schema.body,
                    version,
                    schema.flexible.contains(version),
                    count,
                    &mut out,
                );
                let inbound = decode(out.finish_contiguous()).unwrap();
                format!("{:?}", inbound.request).len()
            };
            assert_eq!(length_of(1), length_of(300), "{} version {version}", row.name);
        }
    }
}

#[test]
fn a_request_with_too_many_elements_is_refused() {
    let request = |count: i32| ListOffsetsRequest {
        topics: vec![ListOffsetsTopic {
            name: "t".into(),
            partitions: (0..count)
                .map(|partition_index| ListOffsetsPartition {
                    partition_index,
                    ..Default::default()
                })
                .collect(),
        }],
        ..Default::default()
    };
    let read = |count| {
        let parts = frame::encode_request(2, 1, 5, None, &request(count)).unwrap();
        decode(Bytes::from(parts.concat()).slice(4..))
    };
    let most = i32::try_from(REQUEST_ELEMENTS_MAX).unwrap() - 1;
    assert!(read(most).is_ok());
    assert!(matches!(read(most + 1), Err(FrameError::Undecodable { .. })));
}

#[test]
fn a_response_beyond_the_limit_is_not_sent_and_its_further_chunks_are_not_handled() {
    let name = Str::from("x".repeat(30_000));
    let response = |topics| {
        let topic = ListOffsetsTopicResponse {
            name: name.clone(),
            partitions: Vec::new(),
        };
        Outbound {
            version: 1,
            correlation_id: 5,
            response: Response::from(ListOffsetsResponse {
                topics: vec![topic; topics],
                ..Default::default()
            }),
        }
    };
    let is_refused = |outbound: &Outbound| matches!(encode(outbound), Err(ResponseError::TooLarge { .. }));
    assert!(is_refused(&response(RESPONSE_BYTES_MAX / name.len() + 1)));

    let topics = (0..10_000).map(|n| ListOffsetsTopic {
        name: format!("topic-{n}").into(),
        partitions: Vec::new(),
    });
    let request = ListOffsetsRequest {
        topics: topics.collect(),
        ..Default::default()
    };
    let mut connection = Connection::default();
    let frame = frame::encode_request(2, 1, 5, None, &request).unwrap().concat();
    connection.receive(Bytes::from(frame).slice(4..));
    let (sequence, frame) = connection.begin().unwrap();
    connection.cut(sequence, decode(frame).unwrap());
    assert!(connection.respond(sequence, Some(response(2_000))).is_some());
    assert!(connection.respond(sequence, Some(response(2_000))).is_none());
    assert!(is_refused(&connection.leave().unwrap().1.unwrap()));
}

/// Every response to a list of things: whole, and put together from chunks.
#[test]
fn the_joined_responses_to_chunks_equal_the_response_to_the_whole_request() {
    for version in 1..=11 {
        for count in [1_usize, 1_999, 2_000, 6_001] {
            let topics = (0..count).map(|n| ListOffsetsTopic {
                name: format!("topic-{n}").into(),
                partitions: Vec::new(),
            });
            let request = ListOffsetsRequest {
                topics: topics.collect(),
                ..Default::default()
            };
            let response = |request: &ListOffsetsRequest| {
                let topics = request.topics.iter().map(|topic| ListOffsetsTopicResponse {
                    name: topic.name.clone(),
                    partitions: vec![ListOffsetsPartitionResponse::default()],
                });
                Outbound {
                    version,
                    correlation_id: 5,
                    response: Response::from(ListOffsetsResponse {
                        throttle_time_ms: if version > 1 { 3 } else { 0 },
                        topics: topics.collect(),
                    }),
                }
            };
            let whole = encode(&response(&request)).unwrap().concat();

            let mut connection = Connection::default();
            let frame = frame::encode_request(2, version, 5, None, &request)
                .unwrap()
                .concat();
            connection.receive(Bytes::from(frame).slice(4..));
            let (sequence, frame) = connection.begin().unwrap();
            let mut chunks = 0_usize;
            let mut next = Some(connection.cut(sequence, decode(frame).unwrap()));
            while let Some(Inbound {
                request: Request::ListOffsets(chunk),
                ..
            }) = next
            {
                assert!(connection.leave().is_none());
                chunks += 1;
                next = connection.respond(sequence, Some(response(&chunk)));
            }
            let (_, joined) = connection.leave().unwrap();
            assert_eq!(
                encode(&joined.unwrap()).unwrap().concat(),
                whole,
                "version {version}, {count} topics"
            );
            assert_eq!(chunks, count.div_ceil(2_000).max(1));
        }
    }
}

#[test]
fn the_table_is_sorted_by_key_and_each_version_range_is_valid() {
    assert!(SERVED.windows(2).all(|pair| pair[0].key < pair[1].key));
    assert!(SERVED.iter().all(|row| row.min <= row.max));
}

#[test]
fn only_api_versions_gets_a_response_in_an_unknown_version() {
    let frame = |key: i16, version: i16| {
        let mut frame = [key.to_be_bytes(), version.to_be_bytes()].concat();
        frame.extend(7i32.to_be_bytes());
        frame.extend(*b"whatever a later header holds");
        Bytes::from(frame)
    };
    for version in [99, -1] {
        let inbound = decode(frame(API_VERSIONS, version)).unwrap();
        assert_eq!(
            (inbound.header.api_version, inbound.header.correlation_id),
            (0, 7)
        );
        assert!(matches!(inbound.request, Request::UnsupportedApiVersions));
    }
    assert!(matches!(
        decode(frame(9999, 0)),
        Err(FrameError::Unsupported {
            key: 9999,
            version: 0,
            ..
        })
    ));
    assert!(matches!(
        decode(Bytes::from_static(b"\0")),
        Err(FrameError::Unsupported { key: -1, .. })
    ));
}
#[test]
fn a_refusal_names_the_api_what_is_served_and_the_client() {
    let frame = |key: i16, version: i16, client_id: &str| {
        let mut frame = [key.to_be_bytes(), version.to_be_bytes()].concat();
        frame.extend(7i32.to_be_bytes());
        frame.extend(i16::try_from(client_id.len()).unwrap().to_be_bytes());
        frame.extend(client_id.bytes());
        decode(frame.into()).unwrap_err().to_string()
    };
    assert_eq!(
        frame(3, 99, "me"),
        "Metadata version 99, API key 3 is not supported, versions 0 to 13 are, client id \"me\""
    );
    assert_eq!(
        frame(4, 0, "a\nb"),
        "LeaderAndIsr version 0, API key 4 is not supported, client id \"a\\nb\""
    );
    assert_eq!(
        frame(9999, 3, "x"),
        "unknown API key 9999, version 3 is not supported, client id \"x\""
    );
    let long = frame(4, 0, &"x".repeat(30_000));
    assert!(long.len() < 300, "a client does not fill the log: {}", long.len());
}

#[test]
fn an_id_is_the_same_topic_whatever_name_is_beside_it() {
    let topics = [(1, "a"), (1, "b"), (0, "a"), (0, "b")].map(|(id, name)| MetadataRequestTopic {
        topic_id: Uuid([id; 16]),
        name: Some(name.into()),
    });
    let mut request = Request::Metadata(MetadataRequest {
        topics: Some(topics.into()),
        ..Default::default()
    });
    request.join_repeats();
    assert!(
        matches!(request, Request::Metadata(MetadataRequest { topics: Some(left), .. }) if left.len() == 3)
    );
}

#[test]
fn groups_of_every_newer_kind_are_described_one_at_a_time() {
    for key in [69, 77, 89, 90] {
        let version = served(key).unwrap().max;
        let mut out = Encoder::new();
        let header = RequestHeader {
            api_key: key,
            api_version: version,
            ..RequestHeader::default()
        };
        header.encode_version(&mut out, 2).unwrap();
        // Two groups, then the flags of the request and no tagged fields. The offsets' request names no topics.
        let body: &[u8] = match key {
            89 => b"\x03\x02a\x02b\0\0\0",
            90 => b"\x03\x02a\0\0\x02b\0\0\0",
            _ => b"\x03\x02a\x02b\0\0",
        };
        out.raw(&Bytes::from_static(body));
        let (_, left) = chunks::cut(decode(out.finish_contiguous()).unwrap());
        assert!(left.is_some(), "key {key}");
    }
}
