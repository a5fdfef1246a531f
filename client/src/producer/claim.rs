//! [`WriterClaim`]: the right to be a partition's only writer, until another node claims it.
//!
//! A platform service that keeps its state in a topic reads it to the end, decides, and writes. If two nodes do so at
//! the same time, only one may succeed. A claim gets a new epoch for the same producer id. After its first write, the
//! partition's leader refuses every write with an earlier epoch, however late it arrives. So the nodes need no leader
//! of their own, and no election when one of them dies: a node that has lost its claim makes a new one, reads, and
//! decides again.

use bytes::Bytes;
use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::record::{BatchBuilder, Compression, add_sequence};
use klamm_protocol::{ErrorCode, Records, Str};

use super::batches::ProducerIdAndEpoch;
use crate::step::CallFuture;
use crate::{Cluster, Error};

/// Kafka's key type of transactional ids.
const TRANSACTION: i8 = 1;

/// Required in the request, although no transaction is ever begun.
const TRANSACTION_TIMEOUT_MS: i32 = 60_000;

/// The right to write a partition alone.
#[derive(Debug)]
pub struct WriterClaim {
    cluster: Cluster,
    topic: Str,
    partition: i32,
    identity: ProducerIdAndEpoch,
    sequence: i32,
}

/// A key and a value; without a value, the key is deleted.
pub type KeyValue = (Bytes, Option<Bytes>);

impl WriterClaim {
    /// Takes the claim from its present holder. Every writer of the partition uses the same `transactional_id`. The
    /// claim takes effect with its first write, so write something before relying on what you read.
    ///
    /// # Errors
    /// Those of `Cluster::call`.
    pub fn make<'a>(
        cluster: &'a Cluster,
        topic: Str,
        partition: i32,
        transactional_id: &'a Str,
    ) -> CallFuture<'a, WriterClaim> {
        Box::pin(async move {
            let ask = async || {
                let request = FindCoordinatorRequest {
                    key: transactional_id.clone(),
                    key_type: TRANSACTION,
                    ..Default::default()
                };
                let found = cluster.call_any(&request).await?;
                let what = || format!("the coordinator of {transactional_id}");
                Error::check(what, found.error_code, found.error_message.as_ref())?;
                if !cluster.metadata().brokers.contains_key(&found.node_id) {
                    cluster.refresh(Some(&[]), false).await?;
                }
                let request = InitProducerIdRequest {
                    transactional_id: Some(transactional_id.clone()),
                    transaction_timeout_ms: TRANSACTION_TIMEOUT_MS,
                    ..Default::default()
                };
                let response = cluster.call(found.node_id, &request).await?;
                Error::check_coordinator(|| format!("claiming {transactional_id}"), response.error_code)?;
                Ok(ProducerIdAndEpoch {
                    id: response.producer_id,
                    epoch: response.producer_epoch,
                })
            };
            Ok(WriterClaim {
                identity: cluster.retrying(ask).await?,
                cluster: cluster.clone(),
                topic,
                partition,
                sequence: 0,
            })
        })
    }

    /// Writes records, all or none, and returns the offset of the first once all in-sync replicas have them. If a
    /// response is lost, the request is repeated; the broker writes the records once.
    ///
    /// # Errors
    /// [`is_lost`] returns whether another node holds the claim now. Make a new claim after every error, except when
    /// the broker refuses the records themselves: it is unknown whether they were written.
    pub fn write<'a>(&'a mut self, records: &'a [KeyValue], unix_ms: i64) -> CallFuture<'a, i64> {
        Box::pin(async move {
            let mut builder = BatchBuilder::new(Compression::None);
            for (key, value) in records {
                builder.append(unix_ms, Some(key), value.as_deref());
            }
            builder.producer(self.identity.id, self.identity.epoch, self.sequence);
            let batch = builder.finish();
            let send = async || {
                let leader = self.cluster.leader(&self.topic, self.partition).await?;
                let partition = PartitionProduceData {
                    index: self.partition,
                    records: Some(Records::from_parts(batch.parts().to_vec())),
                };
                let request = ProduceRequest {
                    transactional_id: None,
                    acks: -1,
                    timeout_ms: i32::try_from(self.cluster.options().request_timeout.as_millis())
                        .unwrap_or(i32::MAX),
                    topic_data: vec![TopicProduceData {
                        name: self.topic.clone(),
                        partition_data: vec![partition],
                        ..Default::default()
                    }],
                };
                let response = self.cluster.call(leader, &request).await?;
                let responses = response
                    .responses
                    .iter()
                    .flat_map(|topic| &topic.partition_responses);
                let Some(response) = responses.into_iter().next() else {
                    return Err(Error::NoLeader {
                        topic: self.topic.clone(),
                        partition: self.partition,
                    });
                };
                let what = || format!("writing to {}-{}", self.topic, self.partition);
                Error::check(what, response.error_code, response.error_message.as_ref())?;
                Ok(response.base_offset)
            };
            let sent = self.cluster.retrying(async || {
                let sent = send().await;
                if sent.as_ref().is_err_and(Error::retriable) {
                    // Ignore a failed refresh: the next attempt then fails like this one.
                    let _ = self
                        .cluster
                        .refresh(Some(std::slice::from_ref(&self.topic)), false)
                        .await;
                }
                sent
            });
            let offset = sent.await?;
            self.sequence = add_sequence(self.sequence, i32::try_from(records.len()).unwrap_or(i32::MAX));
            Ok(offset)
        })
    }
}

/// Whether a write failed because another node has made a claim since, or because the broker has forgotten this one.
pub fn is_lost(error: &Error) -> bool {
    let code = match error {
        Error::TimedOut { last, .. } => last.code(),
        error => error.code(),
    };
    matches!(
        code,
        Some(
            ErrorCode::INVALID_PRODUCER_EPOCH
                | ErrorCode::PRODUCER_FENCED
                | ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
                | ErrorCode::UNKNOWN_PRODUCER_ID
                | ErrorCode::INVALID_PRODUCER_ID_MAPPING
        )
    )
}
