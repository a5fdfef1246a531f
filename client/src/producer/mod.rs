//! [`Producer`]: writes records in order and exactly once, while the broker can be reached.
//!
//! `batches` is the state machine, `partitioner` chooses partitions, `delivery` sends the batches to the brokers.

mod batches;
mod claim;
mod delivery;
mod partitioner;
mod record;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::record::{BatchBuilder, BatchHeader, Compression};
use klamm_support::clock::unix_ms;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::task::AbortHandle;

use self::batches::BatchLimits;
pub(crate) use self::batches::ProducerIdAndEpoch;
pub use self::claim::{KeyValue, WriterClaim, is_lost};
use self::delivery::{ProducerState, SharedProducer};
pub use self::partitioner::{murmur2, partition_of_key};
pub use self::record::ProducerRecord;
use crate::cluster::require_topic;
use crate::step::CallFuture;
use crate::{Cluster, Error};

/// A producer's options.
#[derive(Clone, Debug)]
pub struct ProducerOptions {
    /// The codec of batches.
    pub compression: Compression,
    /// The largest batch, in bytes before compression. A single record must also fit into the topic's
    /// `max.message.bytes`.
    pub batch_bytes: usize,
    /// How long a batch that is not full waits for more records.
    pub linger: Duration,
    /// How long the producer tries to write a record.
    pub delivery_timeout: Duration,
    /// The maximum bytes of records that are not delivered yet; [`Producer::send`] waits while the buffer is full.
    pub buffer_bytes: u32,
    /// Whether writing to an unknown topic creates it, if the broker allows that.
    pub create_topics: bool,
}

impl Default for ProducerOptions {
    fn default() -> ProducerOptions {
        ProducerOptions {
            compression: Compression::None,
            batch_bytes: 256 << 10,
            linger: Duration::from_millis(5),
            delivery_timeout: Duration::from_secs(120),
            buffer_bytes: 32 << 20,
            create_topics: true,
        }
    }
}

/// The partition and offset of an acknowledged record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordMetadata {
    /// The partition.
    pub partition: i32,
    /// -1 if an earlier attempt wrote it, its response was lost, and the broker has forgotten the offset.
    pub offset: i64,
}

/// The pending result of [`Producer::send`].
#[derive(Clone, Debug)]
pub struct Delivery {
    partition: i32,
    /// The record's number in its batch.
    number: i32,
    batch: watch::Receiver<BatchResult>,
}

/// The first offset of a batch, or its error; `None` while it is not known.
type BatchResult = Option<Result<i64, Error>>;

impl Delivery {
    fn failed(partition: i32, error: &Error) -> Delivery {
        Delivery {
            partition,
            number: 0,
            batch: watch::channel(Some(Err(error.clone()))).1,
        }
    }

    /// Waits until the record is acknowledged by every in-sync replica.
    ///
    /// # Errors
    /// [`Error::Refused`], [`Error::TimedOut`], [`Error::Closed`] if the producer was dropped.
    pub async fn written(mut self) -> Result<RecordMetadata, Error> {
        let result = self.batch.wait_for(Option::is_some).await;
        let result = result.ok().and_then(|result| result.clone());
        let offset = match result.ok_or(Error::Closed)?? {
            ..0 => -1,
            first => first.saturating_add(self.number.into()),
        };
        let partition = self.partition;
        Ok(RecordMetadata { partition, offset })
    }
}

/// The channel for a batch's result, and the buffer space that its records hold.
#[derive(Debug)]
struct BatchCompletion {
    result: watch::Sender<BatchResult>,
    buffer_space: Option<OwnedSemaphorePermit>,
}

/// Writes records. The records that one task sends to a partition keep their order.
#[derive(Debug)]
pub struct Producer {
    cluster: Cluster,
    options: ProducerOptions,
    record_bytes_max: usize,
    /// The task owns it: if the task ends, all deliveries fail.
    shared: Weak<SharedProducer>,
    task: AbortHandle,
    buffer_space: Arc<Semaphore>,
    /// For records without a key: each topic's sticky partition, and how many bytes went there.
    sticky_partitions: Mutex<BTreeMap<Str, (usize, usize)>>,
    seed: AtomicU32,
}

impl Producer {
    /// Starts a producer. It ends when it is dropped; records that were not [flushed](Producer::flush) may be lost.
    pub fn start(cluster: Cluster, options: ProducerOptions) -> Producer {
        Producer::begin(cluster, options, None)
    }

    /// Starts a transactional producer, which sends nothing before it is given a producer id and epoch.
    pub(crate) fn start_transactional(cluster: Cluster, options: ProducerOptions, id: Str) -> Producer {
        Producer::begin(cluster, options, Some(id))
    }

    fn begin(cluster: Cluster, options: ProducerOptions, transactional_id: Option<Str>) -> Producer {
        let limits = BatchLimits {
            compression: options.compression,
            batch_bytes: options.batch_bytes,
            linger: options.linger,
            delivery_timeout: options.delivery_timeout,
            backoff: Duration::from_millis(100),
            transactional: transactional_id.is_some(),
        };
        let shared = Arc::new(SharedProducer::new(limits));
        Producer {
            shared: Arc::downgrade(&shared),
            task: tokio::spawn(delivery::run(cluster.clone(), transactional_id, shared)).abort_handle(),
            buffer_space: Arc::new(Semaphore::new(
                usize::try_from(options.buffer_bytes).unwrap_or(usize::MAX),
            )),
            cluster,
            record_bytes_max: options.batch_bytes.saturating_sub(BatchHeader::SIZE),
            options,
            sticky_partitions: Mutex::default(),
            seed: AtomicU32::new(0),
        }
    }

    /// Sets the largest record, which by default has to fit into [`ProducerOptions::batch_bytes`]. A record above that
    /// gets a batch of its own. The buffer and the topic's `max.message.bytes` still apply.
    pub fn allow_records_up_to(&mut self, bytes: usize) {
        self.record_bytes_max = bytes;
    }

    /// Queues a record, after waiting for buffer space. The returned delivery need not be awaited.
    ///
    /// # Errors
    /// [`Error::RecordTooLarge`], [`Error::NoTopic`], [`Error::NoPartition`], and those of `Cluster::call` for the
    /// topic.
    pub async fn send(&self, mut record: ProducerRecord) -> Result<Delivery, Error> {
        let size = self.checked_size(record.size_bytes(), self.record_bytes_max)?;
        let partition = self.partition(&record).await?;
        let buffer_space = self.buffer_space(size).await?;
        let timestamp_ms = record.timestamp_ms.unwrap_or_else(unix_ms);
        let topic_partition = (std::mem::take(&mut record.topic), partition);
        let shared = self.shared.upgrade().ok_or(Error::Closed)?;
        let mut state = shared.state();
        if let Some(error) = state.batches.abort_error() {
            return Ok(Delivery::failed(partition, error));
        }
        let (waiting, number) = state.batches.add(topic_partition, &record, timestamp_ms, || {
            shared.changed.notify_one();
            let result = watch::Sender::new(None);
            (
                BatchCompletion {
                    result,
                    buffer_space: None,
                },
                shared.now(),
            )
        });
        match &mut waiting.buffer_space {
            Some(taken) => taken.merge(buffer_space),
            None => waiting.buffer_space = Some(buffer_space),
        }
        let batch = waiting.result.subscribe();
        Ok(Delivery {
            partition,
            number,
            batch,
        })
    }

    /// Queues a batch that has records. Returns the delivery of the last one.
    pub(crate) async fn send_batch(
        &self,
        topic_partition: TopicPartition,
        batch: BatchBuilder,
    ) -> Result<Delivery, Error> {
        assert!(!batch.is_empty(), "a broker refuses an empty batch");
        let size = self.checked_size(batch.size() - BatchHeader::SIZE, usize::MAX)?;
        let buffer_space = Some(self.buffer_space(size).await?);
        let shared = self.shared.upgrade().ok_or(Error::Closed)?;
        let mut state = shared.state();
        if let Some(error) = state.batches.abort_error() {
            return Ok(Delivery::failed(topic_partition.1, error));
        }
        let result = watch::Sender::new(None);
        let delivery = Delivery {
            partition: topic_partition.1,
            number: i32::try_from(batch.len() - 1).expect("a batch counts its records in 31 bits"),
            batch: result.subscribe(),
        };
        let completion = BatchCompletion { result, buffer_space };
        state
            .batches
            .add_batch(topic_partition, batch, completion, shared.now());
        shared.changed.notify_one();
        Ok(delivery)
    }

    fn checked_size(&self, size_bytes: usize, bytes_max: usize) -> Result<u32, Error> {
        let limit_bytes = bytes_max.min(self.options.buffer_bytes as usize);
        match u32::try_from(size_bytes) {
            Ok(size) if size_bytes <= limit_bytes => Ok(size),
            _ => Err(Error::RecordTooLarge {
                size_bytes,
                limit_bytes,
            }),
        }
    }

    async fn buffer_space(&self, bytes: u32) -> Result<OwnedSemaphorePermit, Error> {
        let space = Arc::clone(&self.buffer_space).acquire_many_owned(bytes);
        space.await.map_err(|_| Error::Closed)
    }

    /// Waits until no record is in flight, without lingering. The deliveries have the errors.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub async fn flush(&self) -> Result<(), Error> {
        self.flush_transaction().await.map(drop)
    }

    /// Like [`Producer::flush`], but returns the error that makes it necessary to abort the transaction, if there is
    /// one.
    pub(crate) async fn flush_transaction(&self) -> Result<Option<Error>, Error> {
        let (done, waiting) = oneshot::channel();
        self.change(|state| state.flushing.push(done))?;
        waiting.await.map_err(|_| Error::Closed)
    }

    /// Lets the batches that exist now leave without waiting for more records.
    pub(crate) fn stop_lingering(&self) -> Result<(), Error> {
        self.change(|state| state.batches.stop_lingering())
    }

    /// For transactions: sets the producer id and epoch of later batches.
    pub(crate) fn set_identity(&self, identity: ProducerIdAndEpoch) -> Result<(), Error> {
        self.change(|state| state.batches.set_identity(identity))
    }

    /// For transactions: sends nothing until there is a new producer id or epoch.
    pub(crate) fn abort_batches(&self) -> Result<(), Error> {
        self.change(|state| delivery::complete_batches(state.batches.abort_batches(&Error::Aborted)))
    }

    fn change(&self, change: impl FnOnce(&mut ProducerState)) -> Result<(), Error> {
        let shared = self.shared.upgrade().ok_or(Error::Closed)?;
        change(&mut shared.state());
        shared.changed.notify_one();
        Ok(())
    }

    /// Chooses a record's partition. For a record without a key, each call may give another one.
    pub(crate) async fn partition(&self, record: &ProducerRecord) -> Result<i32, Error> {
        let key = record.key.as_deref();
        self.choose_partition(&record.topic, record.partition, key, || record.size_bytes())
            .await
    }

    /// The same for anything of this size.
    pub(crate) async fn choose_partition(
        &self,
        topic: &Str,
        partition: Option<i32>,
        key: Option<&[u8]>,
        size_bytes: impl FnOnce() -> usize,
    ) -> Result<i32, Error> {
        let known = self.cluster.metadata();
        let metadata = match require_topic(&known, topic) {
            Ok(_) => known,
            Err(_) => self.wait_for_metadata(topic).await?,
        };
        let partitions = &require_topic(&metadata, topic)?.partitions;
        let count = i32::try_from(partitions.len()).unwrap_or(i32::MAX);
        match (partition, key) {
            (Some(partition), _) if partitions.contains_key(&partition) => Ok(partition),
            (Some(partition), _) => Err(Error::NoPartition {
                topic: topic.clone(),
                partition,
                count: partitions.len(),
            }),
            (None, Some(key)) if count > 0 => Ok(partition_of_key(key, count)),
            (None, None) if count > 0 => Ok(self.next_partition(topic, size_bytes(), partitions.keys())),
            _ => Err(Error::NoLeader {
                topic: topic.clone(),
                partition: 0,
            }),
        }
    }

    /// Requests a topic's metadata, and waits while the topic is being created.
    fn wait_for_metadata<'a>(&'a self, topic: &'a Str) -> CallFuture<'a, Arc<crate::Metadata>> {
        Box::pin(async move {
            let create = self.options.create_topics;
            let ask = || async {
                let metadata = self
                    .cluster
                    .refresh(Some(std::slice::from_ref(topic)), create)
                    .await?;
                match require_topic(&metadata, topic) {
                    // The previous response reported that the topic is being created.
                    Err(Error::NoTopic { .. }) if create => Error::check(
                        || format!("topic {topic}"),
                        klamm_protocol::ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                        None,
                    )?,
                    Err(error) => return Err(error),
                    Ok(_) => {}
                }
                Ok(metadata)
            };
            match self.cluster.retrying(ask).await {
                Err(Error::TimedOut { last, .. })
                    if last.code() == Some(klamm_protocol::ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) =>
                {
                    Err(Error::NoTopic { topic: topic.clone() })
                }
                result => result,
            }
        })
    }

    /// Keeps a partition until its batch is full (KIP-480, KIP-794).
    fn next_partition<'a>(&self, topic: &Str, size: usize, partitions: impl Iterator<Item = &'a i32>) -> i32 {
        let partitions: Vec<i32> = partitions.copied().collect();
        let mut sticky_partitions = self
            .sticky_partitions
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if !sticky_partitions.contains_key(topic) {
            // Spreads the first partitions of many producers.
            let start = self.seed.fetch_add(1, Ordering::Relaxed) ^ std::process::id();
            sticky_partitions.insert(topic.clone(), (usize::try_from(start).unwrap_or(0), 0));
        }
        let (at, bytes) = sticky_partitions.get_mut(topic).expect("it was put there");
        if *bytes + size > self.options.batch_bytes {
            *at = at.wrapping_add(1);
            *bytes = 0;
        }
        *bytes += size;
        partitions[*at % partitions.len()]
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.task.abort();
    }
}
