//! [`TransactionalProducer`]: writes records and a consumer's offsets together, all or nothing (KIP-98).
//!
//! If each transaction has its own epoch in this cluster (KIP-890), a partition's first record adds it to the
//! transaction, and the end of one transaction returns the producer id and epoch for the next. Otherwise, partitions
//! and groups are added by separate requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::add_offsets_to_txn::AddOffsetsToTxnRequest;
use klamm_protocol::messages::add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnTopic};
use klamm_protocol::messages::end_txn::EndTxnRequest;
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use klamm_protocol::record::BatchBuilder;
use klamm_protocol::{ErrorCode, Str};

use crate::consumer::GroupMetadata;
use crate::producer::{Delivery, ProducerIdAndEpoch, ProducerOptions, ProducerRecord};
use crate::topic_ids::{RefusedOffset, TopicIds, check_commit};
use crate::{Call, Cluster, Error, Producer};

/// From this version on, the response to EndTxn has the producer id and epoch for the next transaction.
const EPOCH_PER_TRANSACTION_SINCE: i16 = 5;

/// A transactional producer's options.
#[derive(Clone, Debug)]
pub struct TransactionOptions {
    /// The transactional id. Of all producers with the same one, only the latest may write.
    pub id: Str,
    /// The coordinator aborts a transaction that is open for longer than this.
    pub timeout: Duration,
}

impl TransactionOptions {
    /// Options with Kafka's default timeout.
    pub fn new(id: Str) -> TransactionOptions {
        TransactionOptions {
            id,
            timeout: Duration::from_secs(60),
        }
    }
}

/// Writes transactions, one after the other. The first record or offset begins one.
///
/// ```no_run
/// # use std::collections::BTreeMap;
/// # use klamm_client::{Cluster, Consumer, Error, TransactionalProducer};
/// # use klamm_client::producer::{ProducerOptions, ProducerRecord};
/// # use klamm_client::transactions::TransactionOptions;
/// # async fn example(cluster: Cluster, consumer: &mut Consumer) -> Result<(), Error> {
/// let options = TransactionOptions::new("copier-0".into());
/// let mut producer = TransactionalProducer::start(cluster, ProducerOptions::default(), options).await?;
/// for record in consumer.poll(std::time::Duration::from_secs(1)).await? {
///     let copy = ProducerRecord { topic: "copy".into(), value: record.value, ..Default::default() };
///     producer.send(copy).await?;
/// }
/// if let Some(group) = consumer.group_metadata() {
///     producer.send_offsets(&group, &consumer.positions()).await?;
/// }
/// producer.commit().await
/// # }
/// ```
#[derive(Debug)]
pub struct TransactionalProducer {
    cluster: Cluster,
    producer: Producer,
    options: TransactionOptions,
    identity: ProducerIdAndEpoch,
    /// Whether a partition's first record adds it to the transaction, without AddPartitionsToTxn.
    adds_partitions_implicitly: bool,
    begun: bool,
    partitions: BTreeSet<TopicPartition>,
    groups: BTreeSet<Str>,
    /// See [`TransactionalProducer::set_consumed_topics`].
    topic_ids: TopicIds,
}

impl TransactionalProducer {
    /// Takes over a transactional id: aborts the open transaction of the previous producer, which can no longer
    /// write.
    ///
    /// # Errors
    /// [`Error::Refused`], for instance INVALID_TRANSACTION_TIMEOUT; those of `Cluster::call`.
    pub async fn start(
        cluster: Cluster,
        producing: ProducerOptions,
        options: TransactionOptions,
    ) -> Result<TransactionalProducer, Error> {
        let producer = Producer::start_transactional(cluster.clone(), producing, options.id.clone());
        let mut started = TransactionalProducer {
            cluster,
            producer,
            options,
            identity: ProducerIdAndEpoch { id: -1, epoch: -1 },
            adds_partitions_implicitly: false,
            begun: false,
            partitions: BTreeSet::new(),
            groups: BTreeSet::new(),
            topic_ids: TopicIds::new(),
        };
        started.init_producer_id().await?;
        Ok(started)
    }

    /// As [`Producer::allow_records_up_to`].
    pub fn allow_records_up_to(&mut self, bytes: usize) {
        self.producer.allow_records_up_to(bytes);
    }

    /// Sends a record, like [`Producer::send`]. Its delivery need not be awaited: if a record fails,
    /// [`TransactionalProducer::commit`] does too.
    ///
    /// # Errors
    /// Those of [`Producer::send`] and `Cluster::call`. The transaction can only be aborted then.
    pub async fn send(&mut self, mut record: ProducerRecord) -> Result<Delivery, Error> {
        if !self.adds_partitions_implicitly {
            let partition = self.producer.partition(&record).await?;
            record.partition = Some(partition);
            self.join((record.topic.clone(), partition)).await?;
        }
        self.begun = true;
        self.producer.send(record).await
    }

    /// Sends records that the caller has put into a batch, which costs far less than sending each. Without a partition,
    /// they go where records without a key do. Returns the delivery of the last one.
    ///
    /// # Errors
    /// Those of [`TransactionalProducer::send`].
    ///
    /// # Panics
    /// If the batch is empty.
    pub async fn send_batch(
        &mut self,
        topic: Str,
        partition: Option<i32>,
        batch: BatchBuilder,
    ) -> Result<Delivery, Error> {
        let size = batch.size();
        let partition = self
            .producer
            .choose_partition(&topic, partition, None, || size)
            .await?;
        if !self.adds_partitions_implicitly {
            self.join((topic.clone(), partition)).await?;
        }
        self.begun = true;
        self.producer.send_batch((topic, partition), batch).await
    }

    /// Adds a partition to the transaction, unless it is part of it.
    async fn join(&mut self, topic_partition: TopicPartition) -> Result<(), Error> {
        if !self.partitions.contains(&topic_partition) {
            self.begun = true;
            self.add_partition(&topic_partition).await?;
            self.partitions.insert(topic_partition);
        }
        Ok(())
    }

    /// Sends the queued records now, and does not wait for their acknowledgements. Later records linger again.
    ///
    /// A broker may sync each request of a transaction. With a long [`ProducerOptions::linger`] and this call, the caller
    /// decides which records share a sync.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub fn stop_lingering(&self) -> Result<(), Error> {
        self.producer.stop_lingering()
    }

    /// Waits until no record is in flight. The commit has their errors.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub async fn flush(&self) -> Result<(), Error> {
        self.producer.flush().await
    }

    /// Commits a group's offsets as part of the transaction.
    ///
    /// # Errors
    /// [`Error::Refused`], with ILLEGAL_GENERATION or UNKNOWN_MEMBER_ID if the group has removed the consumer. The
    /// transaction can only be aborted then.
    pub async fn send_offsets(
        &mut self,
        group_metadata: &GroupMetadata,
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<(), Error> {
        let offsets = offsets
            .iter()
            .map(|(topic_partition, offset)| (topic_partition.clone(), (*offset, Str::EMPTY)))
            .collect();
        self.send_offsets_with_metadata(group_metadata, &offsets).await
    }

    /// Like [`TransactionalProducer::send_offsets`], with the consumer's own metadata for each offset.
    ///
    /// # Errors
    /// Those of [`TransactionalProducer::send_offsets`].
    pub async fn send_offsets_with_metadata(
        &mut self,
        group_metadata: &GroupMetadata,
        offsets: &BTreeMap<TopicPartition, (i64, Str)>,
    ) -> Result<(), Error> {
        if offsets.is_empty() {
            return Ok(());
        }
        self.begun = true;
        if !self.adds_partitions_implicitly && !self.groups.contains(&group_metadata.group) {
            let request = AddOffsetsToTxnRequest {
                transactional_id: self.options.id.clone(),
                producer_id: self.identity.id,
                producer_epoch: self.identity.epoch,
                group_id: group_metadata.group.clone(),
            };
            let what = || format!("adding group {} to a transaction", group_metadata.group);
            self.call(&request, |response| Error::check(what, response.error_code, None))
                .await?;
            self.groups.insert(group_metadata.group.clone());
        }
        let request = self.offsets_request(group_metadata, offsets);
        let ask = || async {
            let response = self
                .cluster
                .call_coordinator(&group_metadata.group, &request)
                .await?;
            let mut refused = Vec::new();
            for topic in response.topics {
                let failed = topic
                    .partitions
                    .iter()
                    .filter(|partition| !partition.error_code.is_none());
                refused.extend(failed.map(|partition| RefusedOffset {
                    topic: topic.name.clone(),
                    topic_id: topic.topic_id,
                    partition: partition.partition_index,
                    code: partition.error_code,
                }));
            }
            check_commit(&self.cluster, &group_metadata.group, &self.topic_ids, refused).await
        };
        self.cluster.retrying(ask).await
    }

    /// Sets the topics that the next offsets belong to, from [`Consumer::topic_ids`](crate::Consumer::topic_ids). Sending
    /// an offset then fails with [`Error::NoTopic`] if its topic was deleted, even if another topic has the name.
    pub fn set_consumed_topics(&mut self, topic_ids: &TopicIds) {
        self.topic_ids.clone_from(topic_ids);
    }

    /// Commits the transaction, once all its records are written. Does nothing if none was begun.
    ///
    /// # Errors
    /// The first error of a record, or a refusal: abort the transaction then. After [`Error::TimedOut`] it is unknown
    /// whether it was committed; a new producer with the same id will find out.
    pub async fn commit(&mut self) -> Result<(), Error> {
        if !self.begun {
            return Ok(());
        }
        if let Some(error) = self.producer.flush_transaction().await? {
            return Err(error);
        }
        let next = self.end(true).await?;
        self.start_epoch(next.unwrap_or(self.identity))
    }

    /// Aborts the transaction.
    ///
    /// # Errors
    /// [`Error::Refused`]; [`Error::is_fenced`] is true if another producer has taken over the id; those of
    /// `Cluster::call`.
    pub async fn abort(&mut self) -> Result<(), Error> {
        if !self.begun {
            return Ok(());
        }
        self.producer.abort_batches()?;
        self.producer.flush_transaction().await?;
        match self.end(false).await {
            Ok(Some(next)) => self.start_epoch(next),
            Ok(None) => self.init_producer_id().await,
            // The coordinator knows no open transaction: none was begun there, or it timed out.
            Err(error) if error.code() == Some(ErrorCode::INVALID_TXN_STATE) => self.init_producer_id().await,
            Err(error) => Err(error),
        }
    }

    /// Sends InitProducerId. If the producer already has an id and epoch, they must still be valid.
    async fn init_producer_id(&mut self) -> Result<(), Error> {
        let request = InitProducerIdRequest {
            transactional_id: Some(self.options.id.clone()),
            transaction_timeout_ms: i32::try_from(self.options.timeout.as_millis()).unwrap_or(i32::MAX),
            producer_id: self.identity.id,
            producer_epoch: self.identity.epoch,
            ..Default::default()
        };
        let what = || format!("beginning as transactional id {}", self.options.id);
        let response = self
            .call(&request, |response| Error::check(what, response.error_code, None))
            .await?;
        let coordinator = self.cluster.transaction_coordinator(&self.options.id).await?;
        self.adds_partitions_implicitly = self
            .cluster
            .negotiated_version::<EndTxnRequest>(coordinator)
            .await?
            >= EPOCH_PER_TRANSACTION_SINCE;
        let identity = ProducerIdAndEpoch {
            id: response.producer_id,
            epoch: response.producer_epoch,
        };
        self.start_epoch(identity)
    }

    fn start_epoch(&mut self, identity: ProducerIdAndEpoch) -> Result<(), Error> {
        self.identity = identity;
        self.begun = false;
        self.partitions.clear();
        self.groups.clear();
        self.producer.set_identity(identity)
    }

    /// Ends the transaction; returns the producer id and epoch for the next one, if the response has it.
    async fn end(&self, committed: bool) -> Result<Option<ProducerIdAndEpoch>, Error> {
        let request = EndTxnRequest {
            transactional_id: self.options.id.clone(),
            producer_id: self.identity.id,
            producer_epoch: self.identity.epoch,
            committed,
        };
        let what = || {
            let verb = if committed { "committing" } else { "aborting" };
            format!("{verb} a transaction of {}", self.options.id)
        };
        let response = self
            .call(&request, |response| Error::check(what, response.error_code, None))
            .await?;
        Ok((response.producer_id >= 0).then_some(ProducerIdAndEpoch {
            id: response.producer_id,
            epoch: response.producer_epoch,
        }))
    }

    async fn add_partition(&self, (topic, partition): &TopicPartition) -> Result<(), Error> {
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.options.id.clone(),
            v3_and_below_producer_id: self.identity.id,
            v3_and_below_producer_epoch: self.identity.epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: topic.clone(),
                partitions: vec![*partition],
            }],
            ..Default::default()
        };
        let what = || format!("adding {topic}-{partition} to a transaction");
        self.call(&request, |response| {
            let topics = response.results_by_topic_v3_and_below.iter();
            let mut results = topics.flat_map(|topic| &topic.results_by_partition);
            results.try_for_each(|result| Error::check(what, result.partition_error_code, None))
        })
        .await
        .map(drop)
    }

    /// Sends a request to the transaction coordinator, and retries it until it succeeds or fails permanently.
    async fn call<C: Call>(
        &self,
        request: &C,
        check: impl Fn(&C::Response) -> Result<(), Error>,
    ) -> Result<C::Response, Error> {
        let ask = || async {
            let coordinator = self.cluster.transaction_coordinator(&self.options.id).await?;
            let response = self.cluster.call(coordinator, request).await?;
            check(&response)?;
            Ok(response)
        };
        self.cluster.retrying(ask).await
    }

    fn offsets_request(
        &self,
        group_metadata: &GroupMetadata,
        offsets: &BTreeMap<TopicPartition, (i64, Str)>,
    ) -> TxnOffsetCommitRequest {
        let mut topics: BTreeMap<&Str, Vec<_>> = BTreeMap::new();
        for ((topic, partition_index), (offset, metadata)) in offsets {
            topics
                .entry(topic)
                .or_default()
                .push(TxnOffsetCommitRequestPartition {
                    partition_index: *partition_index,
                    committed_offset: *offset,
                    committed_metadata: Some(metadata.clone()),
                    ..Default::default()
                });
        }
        let topics = topics
            .into_iter()
            .map(|(name, partitions)| TxnOffsetCommitRequestTopic {
                name: name.clone(),
                topic_id: self.topic_ids.get(name).copied().unwrap_or_default(),
                partitions,
            });
        TxnOffsetCommitRequest {
            transactional_id: self.options.id.clone(),
            group_id: group_metadata.group.clone(),
            producer_id: self.identity.id,
            producer_epoch: self.identity.epoch,
            generation_id_or_member_epoch: group_metadata.generation,
            member_id: group_metadata.member.clone(),
            group_instance_id: group_metadata.instance.clone(),
            topics: topics.collect(),
        }
    }
}
