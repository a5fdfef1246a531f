//! The mirror's own connections to the brokers of a cluster. Unlike those of [`Cluster`], they carry many requests at
//! once, and tell when one was replaced: the broker behind it may have restarted with another log.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use klamm_client::admin::TimeSpec;
use klamm_client::connection::ConnectionError;
use klamm_client::{Admin, Call, Cluster, Connection, Error, Metadata};
use klamm_mirror_decisions::{CopyAccess, LinkError, PartitionRead, fetch_request, fetched_partitions};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResponse};
use klamm_protocol::messages::describe_producers::{DescribeProducersRequest, DescribeProducersResponse};
use klamm_protocol::messages::fetch::PartitionData;
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::messages::mirror_records::{MirrorRecordsRequest, MirrorRecordsResponse};
use klamm_support::clock::unix_ms;
use tokio::task::JoinSet;

use super::bounds::MirrorBounds;

/// How long a Fetch waits for new records. The brokers of a cluster are read in rounds, so it is short.
const WAIT_MS: i32 = 100;
/// The timeout of an append to a mirror: longer than its broker waits for replicas.
const APPEND_TIMEOUT: Duration = Duration::from_secs(40);
/// The connections to each broker for appends. A broker handles the appends of one connection one after the other.
const APPEND_CONNECTIONS: usize = 8;

/// The results of requests, by partition.
pub(crate) type PartitionResults<T> = Vec<(TopicPartition, Result<T, Error>)>;

/// The connections to one cluster. Clones share them.
#[derive(Clone)]
pub struct Connections {
    pub cluster: Cluster,
    /// By address and index.
    open: Arc<Mutex<BTreeMap<(String, usize), BrokerConnection>>>,
    serial: Arc<AtomicU64>,
}

/// A connection to one broker.
#[derive(Clone)]
pub struct BrokerConnection {
    /// No other connection to the cluster has it; never 0.
    pub serial: u64,
    address: String,
    connection: Connection,
    timeout: Duration,
}

impl Connections {
    pub fn new(cluster: Cluster) -> Connections {
        Connections {
            cluster,
            open: Arc::default(),
            serial: Arc::new(AtomicU64::new(1)),
        }
    }

    /// One of the connections to a broker.
    pub async fn to(&self, broker: i32, index: usize) -> Result<BrokerConnection, Error> {
        let metadata = self.cluster.metadata();
        let known = metadata.brokers.get(&broker);
        let address = known.ok_or(Error::NoBroker { id: broker })?.address.clone();
        let key = (address.clone(), index);
        let open = || self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let found = open().get(&key).cloned();
        if let Some(found) = found.filter(|found| !found.connection.is_broken()) {
            return Ok(found);
        }
        let options = self.cluster.options();
        let (client_id, within) = (options.client_id.clone(), options.connect_timeout);
        let dialed = Connection::dial(&*options.dial, &address, client_id, within).await;
        let opened = BrokerConnection {
            serial: self.serial.fetch_add(1, Ordering::Relaxed),
            connection: dialed.map_err(|reason| connection_error(&address, reason))?,
            address,
            timeout: options.request_timeout,
        };
        open().insert(key, opened.clone());
        Ok(opened)
    }

    fn leader(&self, (topic, partition): &TopicPartition) -> Result<i32, Error> {
        let leader = self.cluster.metadata().leader(topic, *partition);
        leader.ok_or_else(|| Error::NoLeader {
            topic: topic.clone(),
            partition: *partition,
        })
    }

    /// Fetches once from the leader of each partition.
    pub async fn fetch(&self, reads: Vec<PartitionRead>) -> PartitionResults<PartitionData> {
        let (mut results, mut by_leader) = (Vec::new(), BTreeMap::<i32, Vec<PartitionRead>>::new());
        for read in reads {
            match self.leader(&read.0) {
                Ok(leader) => by_leader.entry(leader).or_default().push(read),
                Err(error) => results.push((read.0, Err(error))),
            }
        }
        for (leader, reads) in by_leader {
            match async { self.to(leader, 0).await?.fetch(&reads).await }.await {
                Ok(found) => results.extend(found.into_iter().map(|(key, data)| (key, Ok(data)))),
                Err(error) => results.extend(reads.into_iter().map(|read| (read.0, Err(error.clone())))),
            }
        }
        results
    }

    /// Sends all requests at once, each to the leader of its partition.
    pub async fn append(
        &self,
        requests: Vec<(TopicPartition, MirrorRecordsRequest)>,
    ) -> PartitionResults<MirrorRecordsResponse> {
        let (mut results, mut groups) = (Vec::new(), BTreeMap::<(i32, usize), Vec<_>>::new());
        for (index, (key, request)) in requests.into_iter().enumerate() {
            match self.leader(&key) {
                Ok(leader) => {
                    let group = groups.entry((leader, index % APPEND_CONNECTIONS));
                    group.or_default().push((key, request));
                }
                Err(error) => results.push((key, Err(error))),
            }
        }
        let mut tasks = JoinSet::new();
        for ((leader, index), requests) in groups {
            tasks.spawn(self.clone().append_on(leader, index, requests));
        }
        results.extend(tasks.join_all().await.into_iter().flatten());
        results
    }

    async fn append_on(
        self,
        leader: i32,
        index: usize,
        requests: Vec<(TopicPartition, MirrorRecordsRequest)>,
    ) -> PartitionResults<MirrorRecordsResponse> {
        let (connection, mut calls) = (self.to(leader, index).await, JoinSet::new());
        for (key, request) in requests {
            let connection = connection.clone();
            calls.spawn(async move {
                let response = async { connection?.call(&request, APPEND_TIMEOUT).await };
                (key, response.await)
            });
        }
        calls.join_all().await
    }
}

impl BrokerConnection {
    async fn call<C: Call>(&self, request: &C, within: Duration) -> Result<C::Response, Error> {
        let response = self.connection.call(request, within).await;
        response.map_err(|reason| connection_error(&self.address, reason))
    }

    /// Fetches as a `read_uncommitted` consumer does. The broker fills its response in the order of `reads`.
    pub async fn fetch(
        &self,
        reads: &[PartitionRead],
    ) -> Result<Vec<(TopicPartition, PartitionData)>, Error> {
        fetched_partitions(self.call(&fetch_request(reads, WAIT_MS), self.timeout).await?)
    }

    /// What this broker knows of these topics now.
    pub async fn metadata(&self, mut topics: Vec<Str>) -> Result<Metadata, Error> {
        topics.sort();
        topics.dedup();
        let topics = topics.into_iter().map(|name| MetadataRequestTopic {
            name: Some(name),
            ..MetadataRequestTopic::default()
        });
        let request = MetadataRequest {
            topics: Some(topics.collect()),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let response = self.call(&request, self.timeout).await?;
        let mut metadata = Metadata::default();
        metadata.learn(response, true);
        Ok(metadata)
    }
}

/// The connections of a round with one broker of the source.
pub(crate) struct RoundAccess {
    source: Admin,
    connection: BrokerConnection,
    destination: Connections,
    bounds: Arc<MirrorBounds>,
}

impl RoundAccess {
    pub(crate) async fn connect(
        source: &Connections,
        leader: i32,
        destination: Connections,
        bounds: Arc<MirrorBounds>,
    ) -> Result<RoundAccess, Error> {
        let connection = source.to(leader, 0).await?;
        Ok(RoundAccess {
            source: Admin::new(source.cluster.clone()),
            connection,
            destination,
            bounds,
        })
    }
}

fn for_round<T>(results: PartitionResults<T>) -> klamm_mirror_decisions::PartitionResults<T> {
    let results = results.into_iter();
    results
        .map(|(key, result)| (key, result.map_err(LinkError::from)))
        .collect()
}

impl CopyAccess for RoundAccess {
    fn connection(&self) -> u64 {
        self.connection.serial
    }

    async fn fetch_source(
        &self,
        reads: &[PartitionRead],
    ) -> Result<Vec<(TopicPartition, PartitionData)>, LinkError> {
        Ok(self.connection.fetch(reads).await?)
    }

    async fn source_metadata(&self, topics: Vec<Str>) -> Result<Metadata, LinkError> {
        Ok(self.connection.metadata(topics).await?)
    }

    async fn describe_configs(
        &self,
        request: &DescribeConfigsRequest,
    ) -> Result<DescribeConfigsResponse, LinkError> {
        Ok(self.connection.call(request, self.connection.timeout).await?)
    }

    async fn source_starts(
        &self,
        keys: Vec<TopicPartition>,
    ) -> Result<BTreeMap<TopicPartition, i64>, LinkError> {
        let wanted = BTreeMap::from_iter(keys.into_iter().map(|key| (key, TimeSpec::Earliest)));
        let found = self.source.offsets(&wanted).await?.into_iter();
        Ok(found
            .map(|(key, found)| (key, found.offset.unwrap_or(0)))
            .collect())
    }

    async fn fetch_mirrors(
        &self,
        reads: Vec<PartitionRead>,
    ) -> klamm_mirror_decisions::PartitionResults<PartitionData> {
        for_round(self.destination.fetch(reads).await)
    }

    async fn append(
        &self,
        mut requests: Vec<(TopicPartition, MirrorRecordsRequest)>,
    ) -> klamm_mirror_decisions::PartitionResults<MirrorRecordsResponse> {
        // To a mirror with a start, its source seems to have deleted the records before it. So the request for its end
        // moves it there, unless it is further already.
        for (key, request) in &mut requests {
            if let Some(&start) = self.bounds.starts.get(key) {
                request.fetch_offset = if request.fetch_offset < 0 {
                    start
                } else {
                    request.fetch_offset
                };
                request.log_start_offset = request.log_start_offset.max(start);
            }
        }
        for_round(self.destination.append(requests).await)
    }

    async fn describe_producers(
        &self,
        key: &TopicPartition,
        request: &DescribeProducersRequest,
    ) -> Result<DescribeProducersResponse, LinkError> {
        let connection = self.destination.to(self.destination.leader(key)?, 0).await?;
        Ok(connection.call(request, connection.timeout).await?)
    }

    fn now_ms(&self) -> i64 {
        unix_ms()
    }
}

fn connection_error(address: &str, reason: ConnectionError) -> Error {
    let address = address.to_owned();
    Error::Connection { address, reason }
}
