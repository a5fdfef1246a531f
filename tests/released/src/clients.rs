//! Connections, producers, consumers and groups. Frozen: see the crate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use klamm_client::admin::TimeSpec;
use klamm_client::connection::ConnectionError;
use klamm_client::consumer::{ConsumedRecord, ConsumerOptions, Start, assignment};
use klamm_client::group::{GroupMetadata, GroupOptions, Introduced, Membership, Role};
use klamm_client::producer::{
    Claim, Delivery, ProducerOptions, ProducerRecord, Written, is_lost, murmur2, partition_of_key,
};
use klamm_client::transactions::TransactionOptions;
use klamm_client::{
    BrokerAddress, Cluster, Connection, Consumer, Dial, Dialing, Error, Metadata, Options, PartitionMetadata,
    Producer, Secured, SettingError, Tcp, TopicMetadata, TransactionalProducer, read_setting_file,
    read_setting_text, web,
};
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataResponse};
use klamm_protocol::record::Compression;
use klamm_protocol::{ErrorCode, Str, Uuid};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Tunnel;

impl Dial for Tunnel {
    fn dial<'a>(&'a self, address: &'a str) -> Dialing<'a> {
        Box::pin(async move { Tcp.dial(address).await })
    }
}

pub fn options(settings: &BTreeMap<String, String>) -> Result<Options, (&'static str, String)> {
    let secured = Secured::from_settings(settings).or_else(|_| Secured::unchecked());
    let secured = secured.map_err(|SettingError { setting, problem }| (setting, problem))?;
    Ok(Options {
        bootstrap: Options::default().bootstrap,
        client_id: Str::from_static("released"),
        connect_timeout: SECOND,
        request_timeout: SECOND,
        retry_timeout: SECOND,
        dial: Arc::new(secured.over(Arc::new(Tunnel))),
    })
}

pub async fn connect(options: Options, topic: Str) -> Result<Cluster, Error> {
    let cluster = Cluster::connect(options).await?;
    let _: &Options = cluster.options();
    let _: Arc<Metadata> = cluster.refresh(Some(std::slice::from_ref(&topic)), false).await?;
    let _: Option<i32> = cluster.metadata().leader("topic", 0);
    let broker: i32 = cluster.retrying(|| cluster.leader(&topic, 0)).await?;
    let _: [i32; 2] = [
        cluster.coordinator(&topic).await?,
        cluster.transaction_coordinator(&topic).await?,
    ];
    let request = MetadataRequest::default();
    let _: [MetadataResponse; 4] = [
        cluster.ask_any(&request).await?,
        cluster.ask(broker, &request).await?,
        cluster.ask_within(broker, &request, SECOND).await?,
        cluster.ask_coordinator(&topic, &request).await?,
    ];
    Ok(cluster.sibling().patient())
}

pub async fn call(address: &str, id: Str) -> Result<MetadataResponse, ConnectionError> {
    let mut connection = Connection::open(address, id.clone(), SECOND).await?;
    if connection.is_broken() {
        connection = Connection::dial(&Tunnel, address, id, SECOND).await?;
    }
    let _: i16 = connection.served().choose::<MetadataRequest>()?;
    connection.call(&MetadataRequest::default(), SECOND).await
}

pub fn metadata(name: Str, id: Uuid, error: ErrorCode) -> Metadata {
    let partition = PartitionMetadata {
        leader: 1,
        leader_epoch: 0,
        replicas: vec![1],
        isr: vec![1],
        offline: vec![],
    };
    let topic = TopicMetadata {
        error,
        id,
        is_internal: false,
        partitions: BTreeMap::from([(0, partition)]),
    };
    let broker = BrokerAddress {
        id: 1,
        address: String::new(),
        rack: None,
    };
    Metadata {
        cluster_id: None,
        controller_id: 1,
        brokers: BTreeMap::from([(1, broker)]),
        topics: BTreeMap::from([(name, Arc::new(topic))]),
    }
}

fn producing() -> ProducerOptions {
    ProducerOptions {
        compression: Compression::Zstd,
        batch_bytes: 1_usize << 16,
        linger: SECOND,
        delivery_timeout: SECOND,
        buffer_bytes: 1_u32 << 20,
        create_topics: ProducerOptions::default().create_topics,
    }
}

fn copy(consumed: ConsumedRecord) -> ProducerRecord {
    let ConsumedRecord {
        topic,
        partition,
        offset,
        timestamp_ms,
        key,
        value,
        headers,
    } = consumed;
    let _: (i64, &Option<Bytes>, &Vec<(Str, Option<Bytes>)>) = (offset, &key, &headers);
    ProducerRecord {
        topic,
        partition: Some(partition),
        key,
        value,
        headers,
        timestamp_ms: Some(timestamp_ms),
    }
}

pub async fn produce(cluster: Cluster, record: ProducerRecord) -> Result<(i32, i64), Error> {
    let _: (usize, i32, i32) = (record.size_bytes(), murmur2(b"key"), partition_of_key(b"key", 3));
    let producer = Producer::start(cluster, producing());
    let delivery: Delivery = producer.send(record).await?;
    producer.flush().await?;
    let Written { partition, offset } = delivery.written().await?;
    Ok((partition, offset))
}

pub async fn write_alone(cluster: &Cluster, topic: Str, id: &Str) -> Result<i64, bool> {
    let mut claim = Claim::make(cluster, topic, 0, id)
        .await
        .map_err(|error| is_lost(&error))?;
    claim
        .write(&[(Bytes::new(), None)], 0)
        .await
        .map_err(|error| error.is_fenced())
}

pub fn group(group: Str) -> GroupOptions {
    GroupOptions {
        group: GroupOptions::new(group).group,
        instance: None,
        session_timeout: SECOND,
        heartbeat_interval: SECOND,
        rebalance_timeout: SECOND,
        auto_commit: Some(SECOND),
    }
}

pub async fn copy_once(cluster: Cluster, name: Str) -> Result<(), Error> {
    let consuming = ConsumerOptions {
        max_wait: ConsumerOptions::default().max_wait,
        max_bytes: 1_i32 << 20,
        partition_max_bytes: 1_i32 << 20,
        read_committed: true,
        start: TimeSpec::Earliest,
    };
    let mut consumer = Consumer::new(&cluster, consuming);
    consumer.subscribe(vec![name.clone()], group(name.clone()));
    let transactions = TransactionOptions {
        id: TransactionOptions::new(name).id,
        timeout: SECOND,
    };
    let mut producer = TransactionalProducer::start(cluster, producing(), transactions).await?;
    for record in consumer.poll(SECOND).await? {
        let _: Delivery = producer.send(copy(record)).await?;
    }
    match consumer.group_metadata() {
        Some(GroupMetadata {
            group,
            generation,
            member,
            instance,
        }) if !consumer.is_rebalancing() => {
            let reader = GroupMetadata {
                group,
                generation: generation.max(0_i32),
                member,
                instance,
            };
            producer.send_offsets(&reader, &consumer.positions()).await?;
            producer.commit().await?;
        }
        _ => producer.abort().await?,
    }
    consumer.close().await
}

pub async fn steer(consumer: &mut Consumer, place: (Str, i32), start: Start) -> Result<(), Error> {
    let offset: i64 = match start {
        Start::Offset(offset) | Start::Time(TimeSpec::Since(offset)) => offset,
        Start::Time(TimeSpec::Earliest | TimeSpec::Latest) => 0,
    };
    consumer.assign([(place.clone(), Start::Offset(offset))]);
    consumer.seek(&place.0, place.1, offset);
    consumer.hold(&place, true);
    let _: (Option<i64>, bool, u64) = (
        consumer.lag(&place),
        consumer.is_at_end(),
        consumer.assignment_number(),
    );
    consumer
        .commit_offsets(&BTreeMap::from([(place, (offset, Str::from_static("note")))]))
        .await?;
    consumer.commit().await
}

pub struct Ranges(pub Vec<Str>);

impl Role for Ranges {
    type Share = assignment::Partitions;
    const KIND: Str = Str::from_static("consumer");
    const PROTOCOL: Str = Str::from_static("range");

    fn introduction(&self) -> Bytes {
        assignment::encode_subscription(&self.0)
    }

    async fn deal(&self, _: &Cluster, members: Vec<Introduced>) -> Result<Vec<(Str, Bytes)>, Error> {
        let subscriber = |Introduced {
                              member,
                              instance,
                              introduction,
                          }| assignment::Subscriber {
            member,
            instance,
            topics: assignment::subscribed_topics(introduction).unwrap_or_default(),
        };
        let subscribers: Vec<_> = members.into_iter().map(subscriber).collect();
        let shares = assignment::range(&subscribers, &BTreeMap::new()).into_iter();
        Ok(shares
            .map(|(member, share)| (member, assignment::encode_assignment(&share)))
            .collect())
    }

    fn share(bytes: Bytes) -> Option<Self::Share> {
        assignment::assigned_partitions(bytes)
    }
}

pub async fn take_part(cluster: &Cluster, options: GroupOptions, role: Ranges) -> Result<(), Error> {
    let mut membership = Membership::new(cluster, options, role);
    let _: BTreeMap<Str, Vec<i32>> = membership.join().await?;
    let _: (&GroupOptions, GroupMetadata, bool) = (
        membership.options(),
        membership.metadata(),
        membership.must_join(),
    );
    membership.commit(&BTreeMap::new()).await?;
    membership.changed().await;
    membership.rejoin();
    membership.reconnect();
    membership.leave().await?;
    membership.leave_for_good().await
}

pub async fn fetch(url: &str, file: &str) -> Result<(u16, Vec<u8>), String> {
    let _: std::io::Result<Vec<u8>> = read_setting_file(file);
    let body: String = read_setting_text(file).map_err(|error| error.to_string())?;
    let _: [Vec<u8>; 2] = [
        web::ask(url, None, None).await?,
        web::ask_as(None, url, None, Some("a=b")).await?,
    ];
    web::send(None, "POST", url, Some(&body)).await
}

/// Programs run clients in tasks, and share them between tasks.
pub fn in_tasks(cluster: Cluster, name: Str, record: ProducerRecord) -> impl Send {
    fn shared<T: Send + Sync + Clone + 'static>() {}
    shared::<Cluster>();
    shared::<Options>();
    (copy_once(cluster.clone(), name), produce(cluster, record))
}
