//! [`TopicProducer`]: writes the records of one topic, up to the size that the topic's `max.message.bytes` allows.
//!
//! Small records share batches. A larger one is sent alone, and the broker decides whether it fits: the limit applies to
//! the batch after compression, and a user may lack the right to read it.

use std::time::Duration;

use bytes::Bytes;
use klamm_client::admin::ConfigResource;
use klamm_client::producer::{Delivery, ProducerOptions, ProducerRecord};
use klamm_client::{Admin, Cluster, Error, Producer};
use klamm_protocol::record::{BatchHeader, Compression};
use klamm_protocol::{ErrorCode, Str};

use crate::Failure;

/// The largest batch of several records. By default, topics accept it.
const SHARED_BATCH_BYTES_MAX: usize = 1 << 20;

/// The records in shared batches that may wait for their acknowledgement.
const UNACKNOWLEDGED_BYTES_MAX: u32 = 8 << 20;

/// The default of `socket.request.max.bytes`. It bounds a record where the topic's limit cannot.
const REQUEST_BYTES_DEFAULT: usize = 100 << 20;

/// The largest record for any topic. It keeps a batch well below the 2 GiB that its format can express.
const RECORD_BYTES_MAX: usize = 1 << 30;

const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes records to one topic. Those of a partition keep their order.
pub(crate) struct TopicProducer {
    topic: Str,
    limit: BatchLimit,
    shared_batches: Producer,
    /// A second producer, since its buffer has to hold the largest record, and small records must not fill that much.
    large_records: Producer,
}

/// A record that was accepted for sending.
pub(crate) enum SentRecord {
    Pending(Delivery),
    Acknowledged,
}

/// Why a record was not sent.
pub(crate) enum SendError {
    /// The topic does not take a record of this size. [`TopicProducer::size_problem`] explains it.
    TooLarge,
    /// The topic lacks the record's partition.
    NoPartition(Error),
    Failed(Failure),
}

impl TopicProducer {
    /// Reads the topic's limit. The first record creates the topic, if the broker allows that.
    pub(crate) async fn start(cluster: &Cluster, topic: &str, compression: Compression) -> TopicProducer {
        let limit = BatchLimit::read(cluster, topic, compression).await;
        let start = |buffer_bytes| {
            let options = ProducerOptions {
                compression,
                batch_bytes: limit.shared_batch_bytes(),
                buffer_bytes,
                delivery_timeout: DELIVERY_TIMEOUT,
                ..Default::default()
            };
            Producer::start(cluster.patient(), options)
        };
        // It holds one record at a time, and `send` bounds that.
        let mut large_records = start(u32::MAX);
        large_records.allow_records_up_to(usize::MAX);
        TopicProducer {
            topic: topic.into(),
            shared_batches: start(UNACKNOWLEDGED_BYTES_MAX),
            large_records,
            limit,
        }
    }

    /// A record whose key, value and headers have more bytes than this is refused without asking the broker.
    pub(crate) fn record_bytes_max(&self) -> usize {
        self.limit.record_bytes_max()
    }

    /// Sends a record. For a large one, this waits for the acknowledgement, so that no later record is written if the
    /// broker refuses it.
    pub(crate) async fn send(&self, record: ProducerRecord) -> Result<SentRecord, SendError> {
        if BatchHeader::SIZE + record.size_bytes() <= self.limit.shared_batch_bytes() {
            return Ok(SentRecord::Pending(self.shared_batches.send(record).await?));
        }
        let bytes = content_bytes(&record);
        if bytes > self.record_bytes_max() {
            return Err(SendError::TooLarge);
        }
        // The record must not overtake the earlier ones.
        self.flush().await?;
        let delivery = self.large_records.send(record).await?;
        self.large_records.flush().await?;
        match delivery.written().await {
            Ok(_) => Ok(SentRecord::Acknowledged),
            Err(error) if error.code() == Some(ErrorCode::MESSAGE_TOO_LARGE) => Err(SendError::TooLarge),
            // A broker closes the connection when a request is too large, and says nothing.
            Err(Error::TimedOut { last, .. }) if matches!(*last, Error::Connection { .. }) => {
                Err(SendError::Failed(Failure::Message(format!(
                    "a record of {bytes} bytes was not acknowledged: {last}\n\
                     if the broker runs, its socket.request.max.bytes may be less than that"
                ))))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until no record is in flight. Each [`SentRecord`] has its own result.
    pub(crate) async fn flush(&self) -> Result<(), Error> {
        self.shared_batches.flush().await
    }

    /// Explains [`SendError::TooLarge`], as the end of a sentence about the record, with advice on a second line.
    pub(crate) fn size_problem(&self) -> String {
        let topic = &self.topic;
        let advice = match self.limit.topic_exists {
            true => format!("raise it: `klamm config set --topic {topic} max.message.bytes=BYTES`"),
            false => format!(
                "create it with a higher one: `klamm topic create {topic} --config max.message.bytes=BYTES`"
            ),
        };
        match self.limit.topic_bytes {
            Some(bytes) if bytes > RECORD_BYTES_MAX => {
                format!("is too large: this command writes records of up to {RECORD_BYTES_MAX} bytes")
            }
            Some(bytes) => {
                format!("is too large for topic {topic}, whose max.message.bytes is {bytes}\n{advice}")
            }
            None => format!(
                "is too large for the max.message.bytes of topic {topic}, or for the {REQUEST_BYTES_DEFAULT} bytes that \
                 this command sends to a topic whose settings it may not read"
            ),
        }
    }
}

impl SentRecord {
    /// Waits until every in-sync replica has the record.
    pub(crate) async fn written(self) -> Result<(), Error> {
        match self {
            SentRecord::Pending(delivery) => delivery.written().await.map(drop),
            SentRecord::Acknowledged => Ok(()),
        }
    }
}

impl From<Error> for SendError {
    fn from(error: Error) -> SendError {
        match error {
            Error::NoPartition { .. } => SendError::NoPartition(error),
            error => SendError::Failed(error.into()),
        }
    }
}

/// The bytes of a record's key, value and headers. Without compression, its batch is larger.
fn content_bytes(record: &ProducerRecord) -> usize {
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = record
        .headers
        .iter()
        .map(|(name, value)| name.len() + length(value));
    length(&record.key) + length(&record.value) + headers.sum::<usize>()
}

/// The largest batch of several records for a topic, in bytes before compression.
pub(crate) async fn batch_bytes(cluster: &Cluster, topic: &str, compression: Compression) -> usize {
    BatchLimit::read(cluster, topic, compression)
        .await
        .shared_batch_bytes()
}

/// A topic's limit for a batch, and what it means for records with this compression.
#[derive(Clone, Copy)]
struct BatchLimit {
    /// `max.message.bytes`; `None` if the user may not read it.
    topic_bytes: Option<usize>,
    topic_exists: bool,
    compression: Compression,
}

impl BatchLimit {
    async fn read(cluster: &Cluster, topic: &str, compression: Compression) -> BatchLimit {
        let admin = Admin::new(cluster.clone());
        let describe = async |resource, name| {
            let names = [Str::from_static(name)];
            admin.configs(&resource, Some(&names), false).await
        };
        let mut entries = describe(ConfigResource::Topic(topic.into()), "max.message.bytes").await;
        let topic_exists =
            !matches!(&entries, Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        // A topic that the first record creates gets the broker's limit.
        let broker = cluster.metadata().controller_id;
        if !topic_exists && broker >= 0 {
            entries = describe(ConfigResource::Broker(broker), "message.max.bytes").await;
        }
        let value = entries.ok().and_then(|mut entries| entries.pop()?.value);
        BatchLimit {
            topic_bytes: value.and_then(|value| value.parse().ok()),
            topic_exists,
            compression,
        }
    }

    fn shared_batch_bytes(self) -> usize {
        let bytes = self.topic_bytes.unwrap_or(usize::MAX).min(SHARED_BATCH_BYTES_MAX);
        match self.compression {
            Compression::None => bytes,
            // Records that cannot be compressed grow a little.
            _ => bytes.saturating_sub(bytes / 64 + 64),
        }
    }

    fn record_bytes_max(self) -> usize {
        let bytes = match (self.topic_bytes, self.compression) {
            (Some(bytes), Compression::None) => bytes,
            (bytes, _) => bytes.unwrap_or(0).max(REQUEST_BYTES_DEFAULT),
        };
        bytes.min(RECORD_BYTES_MAX)
    }
}
