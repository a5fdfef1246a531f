//! What a request costs the broker: the time and the allocations of `ControlPlane::handle`, which also runs the shards.
//! Sockets, decoding, encoding and disks are left out.
//!
//! `cargo bench -p klamm -p klamm-sim --bench core`

use std::time::Duration;

use bytes::Bytes;
use criterion::{Criterion, criterion_group, criterion_main};

use klamm_protocol::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use klamm_protocol::messages::heartbeat::HeartbeatRequest;
use klamm_protocol::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use klamm_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_protocol::{Decoder, Message, Records, Str, frame};
use klamm_sim::price::memory::CountingAllocator;
use klamm_sim::price::{Broker, MeasuredCost};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const PARTITIONS: i32 = 5_000;

fn encode<M: Message>(version: i16, request: &M) -> Bytes {
    let key = M::SCHEMA.key.expect("a request has a key");
    let parts = frame::encode_request(key, version, 1, Some(&Str::from("bench")), request);
    Bytes::from(parts.expect("the version can say it").concat()).slice(4..)
}

fn decode_response<Q: Message, A: Message>(broker: &Broker, version: i16) -> A {
    let key = Q::SCHEMA.key.expect("a request has a key");
    let mut input = Decoder::new(broker.response.slice(4..));
    frame::decode_response_header::<A>(&mut input, key, version).expect("an answer has a header");
    A::decode(&mut input, version).expect("the answer is one")
}

/// A broker with a topic of many partitions.
fn broker() -> Broker {
    let mut broker = Broker::new(1);
    let create = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: "bench".into(),
            num_partitions: PARTITIONS,
            replication_factor: 1,
            ..Default::default()
        }],
        timeout_ms: 60_000,
        ..Default::default()
    };
    broker.call(encode(5, &create));
    broker
}

fn produce() -> Bytes {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.append(1_700_000_000_000, None, Some(&[7; 100]));
    let request = ProduceRequest {
        acks: 1,
        timeout_ms: 1_000,
        topic_data: vec![TopicProduceData {
            name: "bench".into(),
            partition_data: vec![PartitionProduceData {
                index: 0,
                records: Some(Records::from(batch.finish().to_bytes())),
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    encode(9, &request)
}

fn fetch(session_id: i32, session_epoch: i32, partitions: i32) -> Bytes {
    let partition = |partition| FetchPartition {
        partition,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let topic = FetchTopic {
        topic: "bench".into(),
        partitions: (0..partitions).map(partition).collect(),
        ..Default::default()
    };
    let request = FetchRequest {
        session_id,
        session_epoch,
        topics: Vec::from_iter((partitions > 0).then_some(topic)),
        ..Default::default()
    };
    encode(12, &request)
}

/// A session of so many partitions, and then the requests of a consumer that has read everything.
fn fetches(partitions: i32) -> impl FnMut(&mut Broker) -> MeasuredCost {
    let (mut id, mut epoch) = (0, 0);
    move |broker| {
        if id == 0 {
            broker.call(fetch(0, 0, partitions));
            id = decode_response::<FetchRequest, FetchResponse>(broker, 12).session_id;
            assert_ne!(id, 0, "the broker keeps a session");
        }
        epoch += 1;
        broker.call(fetch(id, epoch, 0))
    }
}

/// A member of a group that has its assignment.
fn member(broker: &mut Broker) -> (Str, i32) {
    let join = JoinGroupRequest {
        group_id: "members".into(),
        session_timeout_ms: 30_000,
        rebalance_timeout_ms: 30_000,
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol {
            name: "range".into(),
            metadata: Bytes::from_static(b"topics"),
        }],
        ..Default::default()
    };
    broker.call(encode(3, &join));
    let joined: JoinGroupResponse = decode_response::<JoinGroupRequest, _>(broker, 3);
    let sync = SyncGroupRequest {
        group_id: "members".into(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        assignments: vec![SyncGroupRequestAssignment {
            member_id: joined.member_id.clone(),
            assignment: Bytes::from_static(b"partitions"),
        }],
        ..Default::default()
    };
    broker.call(encode(3, &sync));
    (joined.member_id, joined.generation_id)
}

/// Times the request that `send` makes, and prints how often it allocates.
fn measure(
    c: &mut Criterion,
    name: &str,
    broker: &mut Broker,
    mut send: impl FnMut(&mut Broker) -> MeasuredCost,
) {
    c.bench_function(name, |bencher| {
        bencher.iter_custom(|times| (0..times).map(|_| send(broker).decided.0).sum::<Duration>());
    });
    let allocations: usize = (0..1_000).map(|_| send(broker).decided.1).sum();
    println!("{name:<24}allocations: {:.1}", allocations as f64 / 1_000.0);
}

fn core(c: &mut Criterion) {
    let mut broker = broker();
    let empty = [1, 100, PARTITIONS];
    for partitions in empty {
        let name = format!("fetch, session of {partitions}");
        measure(c, &name, &mut broker, fetches(partitions));
    }
    let (member_id, generation) = member(&mut broker);
    let heartbeat = encode(
        3,
        &HeartbeatRequest {
            group_id: "members".into(),
            generation_id: generation,
            member_id: member_id.clone(),
            ..Default::default()
        },
    );
    measure(c, "heartbeat", &mut broker, |broker| {
        broker.call(heartbeat.clone())
    });
    let commit = encode(
        7,
        &OffsetCommitRequest {
            group_id: "members".into(),
            generation_id_or_member_epoch: generation,
            member_id,
            topics: vec![OffsetCommitRequestTopic {
                name: "bench".into(),
                partitions: vec![OffsetCommitRequestPartition::default()],
                ..Default::default()
            }],
            ..Default::default()
        },
    );
    measure(c, "commit", &mut broker, |broker| broker.call(commit.clone()));
    let produce = produce();
    measure(c, "produce", &mut broker, |broker| broker.call(produce.clone()));
}

criterion_group!(benches, core);
criterion_main!(benches);
