//! [`ClusterAccess`]: how this crate reaches a cluster, and the requests that several modules send.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use klamm_client::connection::ConnectionError;
use klamm_client::{Call, Metadata};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::backup::BackupRequest;
use klamm_protocol::messages::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData,
};
use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::messages::mirror_records::MirrorRecordsRequest;
use klamm_protocol::record::{Batch, BatchError, Batches};
use klamm_protocol::standby::decode_report;
use klamm_protocol::{ErrorCode, Message, Records, Str};

/// ListOffsets: the end of a log, and its start.
pub(crate) const LATEST: i64 = -1;
pub(crate) const EARLIEST: i64 = -2;

/// The most bytes of a Fetch.
const FETCH_BYTES: i32 = 16 << 20;
/// The most bytes of one partition in it.
pub const PARTITION_BYTES: i32 = 1 << 20;

/// One partition of a Fetch: the offset, and the maximum bytes.
pub type PartitionRead = (TopicPartition, i64, i32);

/// How often a step is tried before its error is reported, and the pause in between.
const TRIES: usize = 30;
const RETRY_MS: u64 = 100;

/// Why a step of a link has failed. Each step can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// Another process has written to the journal first.
    #[error("the state of the link has changed meanwhile")]
    Superseded,
    /// A broker has refused a request.
    #[error("{what}: {}", message.clone().unwrap_or_else(|| code.to_string()))]
    Refused {
        /// What the request was for.
        what: String,
        /// The error code.
        code: ErrorCode,
        /// The broker's message.
        message: Option<String>,
    },
    /// A broker lacks an API, as an older Kafka may.
    #[error("{0}")]
    Unsupported(String),
    /// Any other reason, for people.
    #[error("{0}")]
    Failed(String),
}

impl LinkError {
    /// The error code of a refusal.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            LinkError::Refused { code, .. } => Some(*code),
            _ => None,
        }
    }
}

impl From<klamm_client::Error> for LinkError {
    fn from(error: klamm_client::Error) -> LinkError {
        match error {
            klamm_client::Error::Connection {
                reason: ConnectionError::NotServed { .. },
                ..
            } => LinkError::Unsupported(error.to_string()),
            _ => LinkError::Failed(error.to_string()),
        }
    }
}

/// The connections to one cluster, with the client id [`CLIENT_ID`](klamm_protocol::standby::CLIENT_ID), and a clock.
pub trait ClusterAccess {
    /// Sends a request once, to a broker of the last [`metadata`](ClusterAccess::metadata) or to any.
    fn call<C: Call>(
        &self,
        broker: Option<i32>,
        request: &C,
    ) -> impl Future<Output = Result<C::Response, LinkError>>;

    /// Requests the brokers, and these topics or all. The result may have other topics too.
    fn metadata(&self, topics: Option<&[Str]>) -> impl Future<Output = Result<Arc<Metadata>, LinkError>>;

    /// Waits.
    fn pause(&self, ms: u64) -> impl Future<Output = ()>;

    /// The time, in milliseconds since 1970.
    fn now_ms(&self) -> i64;

    /// A random number.
    fn random(&self) -> u64;
}

pub(crate) fn check(
    what: impl FnOnce() -> String,
    code: ErrorCode,
    message: Option<&Str>,
) -> Result<(), LinkError> {
    match code {
        ErrorCode::NONE => Ok(()),
        code => Err(LinkError::Refused {
            what: what(),
            code,
            message: message.map(Str::to_string),
        }),
    }
}

/// Repeats a step for a few seconds while brokers refuse it with errors that pass, such as those of a new leader.
pub(crate) async fn retrying<T>(
    cluster: &impl ClusterAccess,
    step: impl AsyncFn() -> Result<T, LinkError>,
) -> Result<T, LinkError> {
    for _ in 1..TRIES {
        match step().await {
            Err(error) if error.code().is_some_and(ErrorCode::retriable) => cluster.pause(RETRY_MS).await,
            result => return result,
        }
    }
    step().await
}

/// Sends a step of the Backup API, and decodes its report.
///
/// # Errors
/// [`LinkError::Refused`] with REQUEST_TIMED_OUT if the report is not ready.
pub async fn backup_step<M: Message>(
    cluster: &impl ClusterAccess,
    broker: Option<i32>,
    (step, number): (i8, i64),
    what: &str,
) -> Result<M, LinkError> {
    let lost = Vec::new();
    request_report(cluster, broker, &BackupRequest { step, number, lost }, what).await
}

/// [`backup_step`] with a whole request.
pub(crate) async fn request_report<M: Message>(
    cluster: &impl ClusterAccess,
    broker: Option<i32>,
    request: &BackupRequest,
    what: &str,
) -> Result<M, LinkError> {
    let response = cluster.call(broker, request).await?;
    check(
        || what.to_owned(),
        response.error_code,
        response.error_message.as_ref(),
    )?;
    decode_report(response.report)
        .ok_or_else(|| LinkError::Failed(format!("{what}: the response cannot be read")))
}

/// Groups values by the leaders of their partitions.
pub(crate) fn by_leader<T>(
    metadata: &Metadata,
    items: impl IntoIterator<Item = (TopicPartition, T)>,
) -> Result<BTreeMap<i32, Vec<(TopicPartition, T)>>, LinkError> {
    let mut groups = BTreeMap::<i32, Vec<_>>::new();
    for (key, item) in items {
        groups
            .entry(leader_of(metadata, &key)?)
            .or_default()
            .push((key, item));
    }
    Ok(groups)
}

pub(crate) fn leader_of(metadata: &Metadata, (topic, partition): &TopicPartition) -> Result<i32, LinkError> {
    metadata
        .leader(topic, *partition)
        .ok_or_else(|| LinkError::Refused {
            what: format!("{topic}-{partition}"),
            code: ErrorCode::LEADER_NOT_AVAILABLE,
            message: Some("it has no leader".to_owned()),
        })
}

/// Looks up the start or the end of each partition, or its first record from a time on.
pub(crate) async fn list_offsets(
    cluster: &impl ClusterAccess,
    metadata: &Metadata,
    keys: Vec<TopicPartition>,
    timestamp: i64,
) -> Result<BTreeMap<TopicPartition, i64>, LinkError> {
    let (mut found, count) = (BTreeMap::new(), keys.len());
    for (leader, keys) in by_leader(metadata, keys.into_iter().map(|key| (key, ())))? {
        let runs = keys.chunk_by(|one, other| one.0.0 == other.0.0);
        let topics = runs.map(|run| ListOffsetsTopic {
            name: run[0].0.0.clone(),
            partitions: Vec::from_iter(run.iter().map(|(key, ())| ListOffsetsPartition {
                partition_index: key.1,
                timestamp,
                ..ListOffsetsPartition::default()
            })),
        });
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: topics.collect(),
            ..ListOffsetsRequest::default()
        };
        for topic in cluster.call(Some(leader), &request).await?.topics {
            for one in topic.partitions {
                let what = || format!("the offsets of {}-{}", topic.name, one.partition_index);
                check(what, one.error_code, None)?;
                found.insert((topic.name.detached(), one.partition_index), one.offset);
            }
        }
    }
    match found.len() == count {
        true => Ok(found),
        false => Err(LinkError::Failed("a broker has left out offsets".to_owned())),
    }
}

/// The Fetch of a `read_uncommitted` consumer. It waits this long for a first record.
pub fn fetch_request(reads: &[PartitionRead], max_wait_ms: i32) -> FetchRequest {
    let runs = reads.chunk_by(|one, other| one.0.0 == other.0.0);
    let topics = runs.map(|run| FetchTopic {
        topic: run[0].0.0.clone(),
        partitions: Vec::from_iter(run.iter().map(|(key, offset, bytes)| FetchPartition {
            partition: key.1,
            fetch_offset: *offset,
            partition_max_bytes: *bytes,
            ..FetchPartition::default()
        })),
        ..FetchTopic::default()
    });
    FetchRequest {
        max_wait_ms,
        min_bytes: i32::from(max_wait_ms > 0),
        max_bytes: FETCH_BYTES,
        topics: topics.collect(),
        ..FetchRequest::default()
    }
}

/// The partitions in the response to a [`fetch_request`].
///
/// # Errors
/// If the broker has refused it as a whole.
pub fn fetched_partitions(
    response: FetchResponse,
) -> Result<Vec<(TopicPartition, PartitionData)>, klamm_client::Error> {
    klamm_client::Error::check(|| "reading".to_owned(), response.error_code, None)?;
    let mut found = Vec::new();
    for topic in response.responses {
        let name = topic.topic.detached();
        let partitions = topic.partitions.into_iter();
        found.extend(partitions.map(|data| ((name.clone(), data.partition_index), data)));
    }
    Ok(found)
}

/// Fetches once from these offsets.
pub(crate) async fn fetch(
    cluster: &impl ClusterAccess,
    metadata: &Metadata,
    reads: Vec<(TopicPartition, i64)>,
) -> Result<Vec<(TopicPartition, Vec<Batch>)>, LinkError> {
    let mut found = Vec::new();
    for (leader, reads) in by_leader(metadata, reads)? {
        let reads = Vec::from_iter(
            reads
                .into_iter()
                .map(|(key, offset)| (key, offset, PARTITION_BYTES)),
        );
        let response = cluster.call(Some(leader), &fetch_request(&reads, 0)).await?;
        for (key, data) in fetched_partitions(response)? {
            let what = || format!("reading {}-{}", key.0, key.1);
            check(what, data.error_code, None)?;
            let batches = whole_batches(data.records.unwrap_or_default().to_bytes());
            let batches = batches.map_err(|error| LinkError::Failed(format!("{}: {error}", what())))?;
            found.push((key, batches));
        }
    }
    Ok(found)
}

fn whole_batches(bytes: Bytes) -> Result<Vec<Batch>, BatchError> {
    let batches = Batches::new(bytes);
    (batches.take_while(|batch| !matches!(batch, Err(BatchError::Truncated { .. })))).collect()
}

/// Appends a batch to the first partition of a mirror, if its log ends at the batch's offset. Deletes the records before
/// `start`.
///
/// # Errors
/// [`LinkError::Superseded`] if it ends elsewhere.
pub(crate) async fn append_at_end(
    cluster: &impl ClusterAccess,
    topic: &Str,
    batch: &Batch,
    start: i64,
) -> Result<(), LinkError> {
    let metadata = cluster.metadata(Some(std::slice::from_ref(topic))).await?;
    let leader = leader_of(&metadata, &(topic.clone(), 0))?;
    let request = MirrorRecordsRequest {
        topic_id: metadata.topics[topic].id,
        partition: 0,
        fetch_offset: batch.header().base_offset,
        log_start_offset: start,
        records: Some(Records::from(batch.to_bytes())),
    };
    let response = cluster.call(Some(leader), &request).await?;
    match response.error_code {
        ErrorCode::OFFSET_OUT_OF_RANGE => Err(LinkError::Superseded),
        code => check(
            || format!("writing to {topic}"),
            code,
            response.error_message.as_ref(),
        ),
    }
}

/// Whether the leader of a mirror's first partition is known to have no space. It then refuses even a request without records.
pub(crate) async fn is_disk_full(cluster: &impl ClusterAccess, topic: &Str) -> bool {
    let probe = async {
        let metadata = cluster.metadata(Some(std::slice::from_ref(topic))).await?;
        let leader = leader_of(&metadata, &(topic.clone(), 0))?;
        let request = MirrorRecordsRequest {
            topic_id: metadata.topics[topic].id,
            partition: 0,
            fetch_offset: -1,
            log_start_offset: -1,
            records: None,
        };
        cluster.call(Some(leader), &request).await
    };
    (probe.await).is_ok_and(|response| response.error_code == ErrorCode::KAFKA_STORAGE_ERROR)
}

/// The coordinator of a group, or with `key_type` 1 of a transactional id.
pub(crate) async fn coordinator(
    cluster: &impl ClusterAccess,
    key_type: i8,
    key: &Str,
) -> Result<i32, LinkError> {
    let request = FindCoordinatorRequest {
        key: key.clone(),
        key_type,
        ..FindCoordinatorRequest::default()
    };
    let response = cluster.call(None, &request).await?;
    let what = || format!("the coordinator of {key}");
    check(what, response.error_code, response.error_message.as_ref())?;
    Ok(response.node_id)
}
