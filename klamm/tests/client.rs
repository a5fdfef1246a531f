//! Our own client with a running broker: every operation once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::running::{Broker, PATIENCE};
use bytes::Bytes;
use klamm_client::admin::{ConfigChange, ConfigResource, ConfigSource, NewTopic, TimeSpec};
use klamm_client::consumer::{ConsumedRecord, ConsumerOptions, GroupOptions, StartPosition};
use klamm_client::producer::{ProducerOptions, ProducerRecord, partition_of_key};
use klamm_client::transactions::TransactionOptions;
use klamm_client::{Admin, Cluster, Consumer, Error, Options, Producer, TransactionalProducer};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::leave_group::{LeaveGroupRequest, MemberIdentity};
use klamm_protocol::record::Compression;
use klamm_protocol::{ErrorCode, Str};

/// Groups start without waiting for more members.
const AT_ONCE: &[&str] = &["group.initial.rebalance.delay.ms=0"];

async fn cluster(broker: &Broker) -> Cluster {
    let options = Options {
        bootstrap: broker.address.to_string(),
        ..Default::default()
    };
    Cluster::connect(options).await.unwrap()
}

async fn create(admin: &Admin, name: &'static str, partitions: i32) -> Str {
    let topic = NewTopic {
        name: name.into(),
        partitions: Some(partitions),
        ..Default::default()
    };
    for (name, result) in admin.create_topics(&[topic], false).await.unwrap() {
        result.unwrap_or_else(|error| panic!("{name}: {error}"));
    }
    name.into()
}

/// Writes records "0", "1", ... with the same keys and timestamps, and waits for all acknowledgements.
async fn write(cluster: &Cluster, topic: &Str, count: usize, compression: Compression) {
    let options = ProducerOptions {
        compression,
        ..Default::default()
    };
    let producer = Producer::start(cluster.clone(), options);
    let mut deliveries = Vec::new();
    for n in 0..count {
        let text = Bytes::from(n.to_string());
        let record = ProducerRecord {
            topic: topic.clone(),
            key: Some(text.clone()),
            value: Some(text),
            headers: vec![("n".into(), None)],
            timestamp_ms: Some(i64::try_from(n).unwrap()),
            ..Default::default()
        };
        deliveries.push(producer.send(record).await.unwrap());
    }
    producer.flush().await.unwrap();
    for delivery in deliveries {
        assert!(delivery.written().await.unwrap().offset >= 0);
    }
}

/// Polls until there are `count` records; then a little longer, to check that there are no more.
async fn read(consumer: &mut Consumer, count: usize) -> Vec<ConsumedRecord> {
    let mut records = Vec::new();
    while records.len() < count {
        let polled = consumer.poll(PATIENCE).await.unwrap();
        assert!(!polled.is_empty(), "{} of {count} records came", records.len());
        records.extend(polled);
    }
    records.extend(consumer.poll(Duration::from_millis(50)).await.unwrap());
    assert_eq!(records.len(), count);
    records
}

fn numbers(records: &[ConsumedRecord]) -> BTreeSet<usize> {
    let number =
        |record: &ConsumedRecord| String::from_utf8(record.value.as_ref().unwrap().to_vec()).unwrap();
    records
        .iter()
        .map(|record| number(record).parse().unwrap())
        .collect()
}

fn everywhere(topic: &Str, partitions: i32, start: StartPosition) -> Vec<(TopicPartition, StartPosition)> {
    (0..partitions)
        .map(|partition| ((topic.clone(), partition), start))
        .collect()
}

#[tokio::test]
async fn what_is_written_in_every_codec_is_read_back_in_order_with_key_headers_and_time() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let admin = Admin::new(cluster.clone());
    use Compression::{Gzip, Lz4, None, Snappy, Zstd};
    for (name, codec) in [("a", None), ("b", Gzip), ("c", Snappy), ("d", Lz4), ("e", Zstd)] {
        let topic = create(&admin, name, 3).await;
        write(&cluster, &topic, 1000, codec).await;
        let mut consumer = Consumer::new(&cluster, ConsumerOptions::default());
        consumer.assign(everywhere(&topic, 3, StartPosition::Time(TimeSpec::Earliest)));
        let records = read(&mut consumer, 1000).await;
        assert!(consumer.is_at_end());
        assert_eq!(numbers(&records), (0..1000).collect());
        let mut last = BTreeMap::new();
        for record in &records {
            let key = record.key.as_ref().unwrap();
            assert_eq!(record.partition, partition_of_key(key, 3));
            assert_eq!(record.headers, [("n".into(), Option::None)]);
            let before = last.insert(record.partition, (record.offset, record.timestamp_ms));
            let before = before.unwrap_or((-1, -1));
            assert_eq!(record.offset, before.0 + 1);
            assert!(record.timestamp_ms > before.1);
        }
    }
}

#[tokio::test]
async fn reading_begins_at_an_offset_or_a_time_and_at_the_end_where_no_record_is_so_late() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let topic = create(&Admin::new(cluster.clone()), "t", 1).await;
    write(&cluster, &topic, 100, Compression::None).await;
    for (start, first) in [
        (StartPosition::Offset(40), 40),
        (StartPosition::Time(TimeSpec::Since(70)), 70),
        (StartPosition::Time(TimeSpec::Since(1000)), 100),
        (StartPosition::Time(TimeSpec::Latest), 100),
    ] {
        let mut consumer = Consumer::new(&cluster, ConsumerOptions::default());
        consumer.assign(everywhere(&topic, 1, start));
        let records = match 100 - first {
            0 => consumer.poll(Duration::from_millis(300)).await.unwrap(),
            count => read(&mut consumer, count).await,
        };
        assert_eq!(numbers(&records), (first..100).collect(), "{start:?}");
    }
}

#[tokio::test]
async fn a_reader_that_waits_gets_what_is_written_meanwhile() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let topic = create(&Admin::new(cluster.clone()), "t", 2).await;
    let mut consumer = Consumer::new(&cluster, ConsumerOptions::default());
    consumer.assign(everywhere(&topic, 2, StartPosition::Time(TimeSpec::Earliest)));
    assert!(consumer.poll(Duration::from_millis(10)).await.unwrap().is_empty());
    let (records, ()) = tokio::join!(
        read(&mut consumer, 10),
        write(&cluster, &topic, 10, Compression::None)
    );
    assert_eq!(numbers(&records), (0..10).collect());
}

/// Replaces the topic `t` by one with 50 records.
async fn create_again(cluster: &Cluster, partitions: i32) {
    let admin = Admin::new(cluster.clone());
    for (_, result) in admin.delete_topics(&["t".into()]).await.unwrap() {
        result.unwrap();
    }
    let topic = create(&admin, "t", partitions).await;
    cluster.refresh(None, false).await.unwrap();
    write(cluster, &topic, 50, Compression::None).await;
}

#[tokio::test]
async fn a_reader_learns_that_its_topic_was_created_again_and_skips_nothing() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let topic = create(&Admin::new(cluster.clone()), "t", 1).await;
    write(&cluster, &topic, 20, Compression::None).await;
    let options = ConsumerOptions {
        start: TimeSpec::Earliest,
        ..Default::default()
    };
    let mut with_old_metadata = Consumer::new(&cluster, options.clone());
    let mut consumer = Consumer::new(&cluster, options);
    consumer.assign(everywhere(&topic, 1, StartPosition::Offset(0)));
    read(&mut consumer, 20).await;
    create_again(&cluster, 1).await;

    let error = consumer.poll(PATIENCE).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::INCONSISTENT_TOPIC_ID));
    assert_eq!(numbers(&read(&mut consumer, 50).await), (0..50).collect());
    with_old_metadata.assign(everywhere(&topic, 1, StartPosition::Offset(45)));
    assert_eq!(
        numbers(&read(&mut with_old_metadata, 5).await),
        (45..50).collect()
    );
}

#[tokio::test]
async fn a_member_commits_no_old_offset_to_a_topic_that_was_created_again() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let topic = create(&Admin::new(cluster.clone()), "t", 1).await;
    write(&cluster, &topic, 20, Compression::None).await;
    let mut consumer = member(&cluster, &topic);
    read(&mut consumer, 20).await;
    create_again(&cluster, 2).await;

    let transactions = TransactionOptions::new(Str::from("copy"));
    let mut producer =
        TransactionalProducer::start(cluster.clone(), ProducerOptions::default(), transactions)
            .await
            .unwrap();
    producer.set_consumed_topics(consumer.topic_ids());
    let sent = producer
        .send_offsets(&consumer.group_metadata().unwrap(), &consumer.positions())
        .await;
    assert!(matches!(sent, Err(Error::NoTopic { .. })), "{sent:?}");
    producer.abort().await.unwrap();
    consumer.commit().await.unwrap();
    assert_eq!(numbers(&read(&mut consumer, 50).await), (0..50).collect());
}

fn member(cluster: &Cluster, topic: &Str) -> Consumer {
    let options = ConsumerOptions {
        start: TimeSpec::Earliest,
        ..Default::default()
    };
    let mut consumer = Consumer::new(cluster, options);
    consumer.subscribe(vec![topic.clone()], group());
    consumer
}

fn group() -> GroupOptions {
    GroupOptions {
        heartbeat_interval: Duration::from_millis(100),
        ..GroupOptions::new("g".into())
    }
}

#[tokio::test]
async fn a_group_goes_on_where_it_committed_also_after_the_broker_started_again() {
    let mut broker = Broker::start(AT_ONCE);
    let data = {
        let cluster = cluster(&broker).await;
        let admin = Admin::new(cluster.clone());
        let topic = create(&admin, "t", 3).await;
        write(&cluster, &topic, 50, Compression::Lz4).await;
        let mut consumer = member(&cluster, &topic);
        assert_eq!(numbers(&read(&mut consumer, 50).await), (0..50).collect());
        consumer.commit().await.unwrap();
        let committed = admin.committed(&"g".into()).await.unwrap();
        let ends = committed.values().map(|committed| committed.offset).sum::<i64>();
        assert_eq!((committed.len(), ends), (3, 50));

        let group = admin.group(&"g".into()).await.unwrap().unwrap();
        assert_eq!(
            (&*group.state, &*group.assignor, group.members.len()),
            ("Stable", "range", 1)
        );
        assert_eq!(group.members[0].partitions[&topic], [0, 1, 2]);
        consumer.close().await.unwrap();
        let left = admin.group(&"g".into()).await.unwrap().unwrap();
        assert_eq!((&*left.state, left.members.len()), ("Empty", 0));
        broker.take_data()
    };
    broker.terminate();
    assert_eq!(broker.ended(), Some(0));
    let broker = Broker::start_in(data, AT_ONCE);
    let cluster = cluster(&broker).await;
    let topic = Str::from("t");
    let mut consumer = member(&cluster, &topic);
    assert!(
        consumer
            .poll(Duration::from_millis(500))
            .await
            .unwrap()
            .is_empty()
    );
    write(&cluster, &topic, 7, Compression::None).await;
    assert_eq!(numbers(&read(&mut consumer, 7).await), (0..7).collect());
    consumer.close().await.unwrap();
}

/// Polls until the member has `count` partitions.
async fn owns(consumer: &mut Consumer, count: usize) {
    let polling = async {
        while consumer.positions().len() != count {
            assert!(consumer.poll(Duration::from_millis(50)).await.unwrap().is_empty());
        }
    };
    let result = tokio::time::timeout(PATIENCE, polling).await;
    assert!(
        result.is_ok(),
        "{count} partitions, instead of {:?}",
        consumer.positions()
    );
}

#[tokio::test]
async fn a_start_after_a_crash_says_when_the_logs_are_recovered() {
    let mut broker = Broker::start(&[]);
    create(&Admin::new(cluster(&broker).await), "t", 3).await;
    let data = broker.take_data();
    drop(broker);
    let broker = Broker::start_in(data, &[]);
    let told = "recovered 3 logs in ";
    if !broker.log.iter().any(|line| line.contains(told)) {
        broker.next_line_with(told);
    }
}

#[tokio::test]
async fn members_of_a_group_share_the_partitions_and_one_that_leaves_hands_its_own_over() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let topic = create(&Admin::new(cluster.clone()), "t", 4).await;
    let (mut first, mut second) = (member(&cluster, &topic), member(&cluster, &topic));
    tokio::join!(owns(&mut first, 2), owns(&mut second, 2));
    second.close().await.unwrap();
    owns(&mut first, 4).await;
    first.close().await.unwrap();
}

#[tokio::test]
async fn a_member_that_subscribes_anew_stays_the_member_it_was_also_on_its_way_into_the_group() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let admin = Admin::new(cluster.clone());
    let (before, after) = (create(&admin, "t", 2).await, create(&admin, "u", 4).await);
    let mut first = member(&cluster, &before);
    owns(&mut first, 2).await;
    let known = first.group_metadata().unwrap().member;
    first.subscribe(vec![after.clone()], group());
    owns(&mut first, 4).await;
    assert_eq!(first.group_metadata().unwrap().member, known);
    // The group waits for the first member, which does not poll, while the second one changes its topics.
    let mut second = member(&cluster, &before);
    assert!(second.poll(Duration::from_millis(100)).await.unwrap().is_empty());
    second.subscribe(vec![after], group());
    tokio::join!(owns(&mut first, 2), owns(&mut second, 2));
}

#[tokio::test]
async fn a_member_reads_a_topic_that_is_created_after_it_has_joined() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let mut reader = member(&cluster, &"later".into());
    assert!(reader.poll(Duration::from_millis(500)).await.unwrap().is_empty());
    create(&Admin::new(cluster.clone()), "later", 2).await;
    owns(&mut reader, 2).await;
}

#[tokio::test]
async fn a_poll_ends_in_its_time_while_the_group_waits_for_a_member() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let topic = create(&Admin::new(cluster.clone()), "t", 2).await;
    let mut first = member(&cluster, &topic);
    owns(&mut first, 2).await;
    // The group waits for the first member, which does not poll.
    let mut second = member(&cluster, &topic);
    let wait = Duration::from_millis(100);
    for _ in 0..3 {
        let polled = tokio::time::timeout(Duration::from_secs(20), second.poll(wait)).await;
        assert_eq!(polled.expect("in its time").unwrap(), []);
        assert!(second.positions().is_empty());
    }
    // A member that waits can leave.
    let closed = tokio::time::timeout(Duration::from_secs(20), second.close()).await;
    closed.expect("at once").unwrap();
    let mut third = member(&cluster, &topic);
    tokio::join!(owns(&mut first, 1), owns(&mut third, 1));
}

#[tokio::test]
async fn topics_are_created_described_enlarged_and_deleted() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let admin = Admin::new(cluster.clone());
    let topic = create(&admin, "t", 2).await;
    let described = admin.topic(&topic).await.unwrap();
    assert_eq!(described.partitions.len(), 2);
    assert!(described.partitions[&0].leader >= 0);
    let again = NewTopic {
        name: topic.clone(),
        ..Default::default()
    };
    let results = admin.create_topics(&[again], false).await.unwrap();
    let code = results[0].1.as_ref().unwrap_err().code();
    assert_eq!(code, Some(ErrorCode::TOPIC_ALREADY_EXISTS));
    let checked = NewTopic {
        name: "u".into(),
        ..Default::default()
    };
    admin.create_topics(&[checked], true).await.unwrap()[0]
        .1
        .as_ref()
        .unwrap();

    admin.create_partitions(&topic, 5).await.unwrap();
    let fewer = admin.create_partitions(&topic, 1).await.unwrap_err();
    assert_eq!(fewer.code(), Some(ErrorCode::INVALID_PARTITIONS));
    assert_eq!(admin.topic(&topic).await.unwrap().partitions.len(), 5);
    assert_eq!(admin.topics().await.unwrap().keys().collect::<Vec<_>>(), [&topic]);

    let results = admin.delete_topics(&[topic.clone(), "v".into()]).await.unwrap();
    assert!(results[0].1.is_ok());
    assert!(matches!(results[1].1, Err(Error::NoTopic { .. })));
    assert!(matches!(admin.topic(&topic).await, Err(Error::NoTopic { .. })));
    assert!(admin.topics().await.unwrap().is_empty());
}

#[tokio::test]
async fn records_are_deleted_up_to_an_offset_and_readers_go_on_behind_it() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let admin = Admin::new(cluster.clone());
    let topic = create(&admin, "t", 1).await;
    write(&cluster, &topic, 10, Compression::None).await;
    assert_eq!(admin.delete_records(&topic, 0, 4).await.unwrap(), 4);
    let beyond = admin.delete_records(&topic, 0, 11).await.unwrap_err();
    assert_eq!(beyond.code(), Some(ErrorCode::OFFSET_OUT_OF_RANGE));
    let options = ConsumerOptions {
        start: TimeSpec::Earliest,
        ..Default::default()
    };
    let mut consumer = Consumer::new(&cluster, options);
    consumer.assign(everywhere(&topic, 1, StartPosition::Offset(0)));
    assert_eq!(numbers(&read(&mut consumer, 6).await), (4..10).collect());
    assert_eq!(admin.delete_records(&topic, 0, -1).await.unwrap(), 10);
}

#[tokio::test]
async fn configurations_are_set_read_with_their_source_and_unset() {
    let broker = Broker::start(AT_ONCE);
    let admin = Admin::new(cluster(&broker).await);
    let topic = create(&admin, "t", 1).await;
    let resource = ConfigResource::Topic(topic);
    let name = Str::from("retention.ms");
    let change = ConfigChange::Set(name.clone(), "1234567".into());
    let read = async || {
        let names = [name.clone()];
        let mut entries = admin.configs(&resource, Some(&names), true).await.unwrap();
        let entry = entries.pop().unwrap();
        assert!(entry.documentation.is_some_and(|words| !words.is_empty()));
        (entry.value.unwrap().to_string(), entry.source)
    };
    let (default, source) = read().await;
    assert_eq!(source, ConfigSource::Default);
    admin.alter_configs(&resource, &[change]).await.unwrap();
    assert_eq!(read().await, ("1234567".into(), ConfigSource::Topic));
    admin
        .alter_configs(&resource, &[ConfigChange::Unset(name.clone())])
        .await
        .unwrap();
    assert_eq!(read().await, (default, ConfigSource::Default));

    let nonsense = ConfigChange::Set(name.clone(), "much".into());
    let refused = admin.alter_configs(&resource, &[nonsense]).await.unwrap_err();
    assert_eq!(refused.code(), Some(ErrorCode::INVALID_CONFIG));
    let none = admin
        .configs(&ConfigResource::Topic("u".into()), None, false)
        .await;
    assert_eq!(
        none.unwrap_err().code(),
        Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    );
    let id = *admin.cluster().metadata().brokers.keys().next().unwrap();
    let of_broker = admin
        .configs(&ConfigResource::Broker(id), None, false)
        .await
        .unwrap();
    let listeners = of_broker
        .iter()
        .find(|entry| &*entry.name == "listeners")
        .unwrap();
    assert_eq!(listeners.source, ConfigSource::File);
}

#[tokio::test]
async fn a_member_whose_commit_is_refused_joins_again_without_a_heartbeat() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let topic = create(&Admin::new(cluster.clone()), "t", 1).await;
    write(&cluster, &topic, 5, Compression::None).await;
    let mut consumer = member(&cluster, &topic);
    let without_heartbeats = GroupOptions {
        session_timeout: Duration::from_secs(1800),
        heartbeat_interval: Duration::from_secs(600),
        auto_commit: None,
        ..group()
    };
    consumer.subscribe(vec![topic], without_heartbeats);
    read(&mut consumer, 5).await;
    let identity = consumer.group_metadata().unwrap();
    let removal = LeaveGroupRequest {
        group_id: identity.group.clone(),
        members: vec![MemberIdentity {
            member_id: identity.member,
            ..Default::default()
        }],
        ..Default::default()
    };
    cluster.call_coordinator(&identity.group, &removal).await.unwrap();

    let refused = consumer.commit().await.unwrap_err();
    assert_eq!(refused.code(), Some(ErrorCode::UNKNOWN_MEMBER_ID));
    assert!(consumer.is_rebalancing());
    read(&mut consumer, 5).await;
    consumer.commit().await.unwrap();
}

#[tokio::test]
async fn a_group_is_listed_moved_while_it_is_empty_and_deleted() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let admin = Admin::new(cluster.clone());
    let topic = create(&admin, "t", 1).await;
    write(&cluster, &topic, 5, Compression::None).await;
    let group = Str::from("g");
    assert_eq!(admin.group(&group).await.unwrap(), None);
    let mut consumer = member(&cluster, &topic);
    read(&mut consumer, 5).await;
    let place = (topic.clone(), 0);
    let offsets = BTreeMap::from([(place.clone(), 3)]);
    let refused = admin.commit(&group, &offsets).await.unwrap_err();
    assert_eq!(refused.code(), Some(ErrorCode::UNKNOWN_MEMBER_ID));
    let refused = admin.delete_group(&group).await.unwrap_err();
    assert_eq!(refused.code(), Some(ErrorCode::NON_EMPTY_GROUP));
    consumer.close().await.unwrap();

    admin.commit(&group, &offsets).await.unwrap();
    assert_eq!(admin.committed(&group).await.unwrap()[&place].offset, 3);
    let listed = admin.groups().await.unwrap();
    assert_eq!(
        (&*listed[0].group, &*listed[0].state, listed.len()),
        ("g", "Empty", 1)
    );
    admin.delete_group(&group).await.unwrap();
    assert!(admin.groups().await.unwrap().is_empty());
    assert!(admin.committed(&group).await.unwrap().is_empty());
    let gone = admin.delete_group(&group).await.unwrap_err();
    assert_eq!(gone.code(), Some(ErrorCode::GROUP_ID_NOT_FOUND));
}

#[tokio::test]
async fn a_producer_creates_its_topic_only_where_it_may_and_knows_its_partitions() {
    let broker = Broker::start(&["num.partitions=2"]);
    let cluster = cluster(&broker).await;
    write(&cluster, &"made".into(), 3, Compression::None).await;
    let record = |topic: &str, partition| ProducerRecord {
        topic: topic.to_owned().into(),
        partition,
        ..Default::default()
    };
    let options = ProducerOptions {
        create_topics: false,
        ..Default::default()
    };
    let producer = Producer::start(cluster.clone(), options);
    assert!(matches!(
        producer.send(record("other", None)).await,
        Err(Error::NoTopic { .. })
    ));
    let beyond = producer.send(record("made", Some(2))).await;
    assert!(matches!(beyond, Err(Error::NoPartition { count: 2, .. })));
    let topics = Admin::new(cluster).topics().await.unwrap();
    assert_eq!(topics.keys().map(|name| &**name).collect::<Vec<_>>(), ["made"]);
}

#[tokio::test]
async fn who_serves_what_and_where_it_lies_is_told() {
    let broker = Broker::start(AT_ONCE);
    let admin = Admin::new(cluster(&broker).await);
    let described = admin.describe_cluster().await.unwrap();
    assert_eq!(described.brokers.len(), 1);
    assert_eq!(
        admin.cluster().metadata().cluster_id.as_ref(),
        Some(&described.cluster_id)
    );
    create(&admin, "t", 3).await;
    let dirs = admin.log_dirs().await.unwrap();
    let dirs: Vec<_> = dirs.values().flatten().collect();
    let of_t = dirs
        .iter()
        .flat_map(|dir| &dir.topics)
        .find(|topic| &*topic.name == "t");
    assert_eq!(of_t.unwrap().partitions.len(), 3);
    let versions = admin.api_versions().await.unwrap();
    assert!(versions.api_keys.iter().any(|api| api.api_key == 18));
}

#[tokio::test]
async fn an_address_without_a_listener_is_reported_at_once() {
    let free = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let options = Options {
        bootstrap: free.to_string(),
        ..Default::default()
    };
    let error = Cluster::connect(options).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
    assert!(
        error
            .to_string()
            .starts_with(&format!("no broker answers at {free}: ")),
        "{error}"
    );
}

async fn transactional(cluster: &Cluster, id: &'static str) -> TransactionalProducer {
    let options = TransactionOptions::new(id.into());
    let started = TransactionalProducer::start(cluster.clone(), ProducerOptions::default(), options);
    started.await.unwrap()
}

fn numbered(topic: &Str, n: usize) -> ProducerRecord {
    ProducerRecord {
        topic: topic.clone(),
        key: Some(n.to_string().into()),
        value: Some(n.to_string().into()),
        ..Default::default()
    }
}

async fn committed(cluster: &Cluster, topic: &Str, partitions: i32, count: usize) -> BTreeSet<usize> {
    let options = ConsumerOptions {
        read_committed: true,
        ..Default::default()
    };
    let mut consumer = Consumer::new(cluster, options);
    consumer.assign(everywhere(
        topic,
        partitions,
        StartPosition::Time(TimeSpec::Earliest),
    ));
    numbers(&read(&mut consumer, count).await)
}

#[tokio::test]
async fn the_many_batches_of_a_transaction_keep_their_order() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let topic = create(&Admin::new(cluster.clone()), "t", 1).await;
    let producing = ProducerOptions {
        batch_bytes: 200,
        ..Default::default()
    };
    let transactions = TransactionOptions::new("x".into());
    let started = TransactionalProducer::start(cluster.pooled(), producing, transactions);
    let mut producer = started.await.unwrap();
    for round in 0..3 {
        let mut deliveries = Vec::new();
        for n in 0..100 {
            deliveries.push(producer.send(numbered(&topic, round * 100 + n)).await.unwrap());
        }
        producer.commit().await.unwrap();
        // Each earlier transaction has a marker.
        for (offset, delivery) in (i64::try_from(round * 101).unwrap()..).zip(deliveries) {
            assert_eq!(delivery.written().await.unwrap().offset, offset);
        }
    }
    assert_eq!(committed(&cluster, &topic, 1, 300).await, (0..300).collect());
}

#[tokio::test]
async fn readers_of_committed_records_see_whole_transactions_and_nothing_of_aborted_ones() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let topic = create(&Admin::new(cluster.clone()), "t", 3).await;
    let mut producer = transactional(&cluster, "x").await;
    for round in 0..20 {
        for n in 0..10 {
            producer.send(numbered(&topic, round * 10 + n)).await.unwrap();
        }
        if round % 3 == 2 {
            producer.abort().await.unwrap();
        } else {
            producer.commit().await.unwrap();
        }
    }
    producer.commit().await.unwrap();
    let expected: BTreeSet<usize> = (0..200).filter(|n| n / 10 % 3 != 2).collect();
    assert_eq!(committed(&cluster, &topic, 3, expected.len()).await, expected);
}

#[tokio::test]
async fn who_starts_with_the_same_id_fences_the_one_before_and_aborts_what_it_left_open() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let topic = create(&Admin::new(cluster.clone()), "t", 1).await;
    let mut first = transactional(&cluster, "x").await;
    first
        .send(numbered(&topic, 0))
        .await
        .unwrap()
        .written()
        .await
        .unwrap();
    let mut second = transactional(&cluster, "x").await;
    second.send(numbered(&topic, 1)).await.unwrap();
    second.commit().await.unwrap();
    let fenced = first.commit().await.unwrap_err();
    assert!(fenced.is_fenced(), "{fenced}");
    let fenced = first.abort().await.unwrap_err();
    assert!(fenced.is_fenced(), "{fenced}");
    assert_eq!(committed(&cluster, &topic, 1, 1).await, [1].into());
}

#[tokio::test]
async fn positions_of_a_reader_count_with_the_transaction_they_are_in() {
    let broker = Broker::start(AT_ONCE);
    let cluster = cluster(&broker).await;
    let topic = create(&Admin::new(cluster.clone()), "t", 1).await;
    write(&cluster, &topic, 10, Compression::None).await;
    let copy = create(&Admin::new(cluster.clone()), "copy", 1).await;
    let mut producer = transactional(&cluster, "x").await;
    // The first attempt is aborted, and starts again at the group's committed offset.
    for (abort, left) in [(true, 10), (false, 10), (false, 0)] {
        let mut group = GroupOptions::new("g".into());
        group.auto_commit = None;
        let options = ConsumerOptions {
            start: TimeSpec::Earliest,
            ..Default::default()
        };
        let mut reader = Consumer::new(&cluster, options);
        reader.subscribe(vec![topic.clone()], group);
        let records = match left {
            0 => {
                owns(&mut reader, 1).await;
                reader.poll(Duration::from_millis(500)).await.unwrap()
            }
            left => read(&mut reader, left).await,
        };
        assert_eq!(records.len(), left);
        for record in records {
            let record = ProducerRecord {
                topic: copy.clone(),
                value: record.value,
                ..Default::default()
            };
            producer.send(record).await.unwrap();
        }
        let group = reader.group_metadata().unwrap();
        producer.send_offsets(&group, &reader.positions()).await.unwrap();
        if abort {
            producer.abort().await.unwrap();
        } else {
            producer.commit().await.unwrap();
        }
        reader.close().await.unwrap();
    }
    assert_eq!(committed(&cluster, &copy, 1, 10).await, (0..10).collect());
}

#[tokio::test]
async fn a_transaction_that_lost_a_record_can_only_be_aborted() {
    let broker = Broker::start(&["message.max.bytes=2000"]);
    let cluster = cluster(&broker).await;
    let topic = create(&Admin::new(cluster.clone()), "t", 1).await;
    let mut producer = transactional(&cluster, "x").await;
    let mut large = numbered(&topic, 1);
    large.value = Some(vec![b'1'; 5000].into());
    let lost = producer.send(large).await.unwrap().written().await.unwrap_err();
    assert_eq!(lost.code(), Some(ErrorCode::MESSAGE_TOO_LARGE));
    let later = producer
        .send(numbered(&topic, 2))
        .await
        .unwrap()
        .written()
        .await
        .unwrap_err();
    assert_eq!(later.code(), Some(ErrorCode::MESSAGE_TOO_LARGE));
    assert!(producer.commit().await.is_err());
    producer.abort().await.unwrap();
    producer.send(numbered(&topic, 3)).await.unwrap();
    producer.commit().await.unwrap();
    assert_eq!(committed(&cluster, &topic, 1, 1).await, [3].into());
}
