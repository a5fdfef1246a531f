//! Lists and aborts transactions, also those that their coordinator has forgotten (KIP-664).
//!
//! A transaction hangs if a partition has it open, no coordinator has that partition in an unfinished transaction of
//! the producer, and the partition still has it open afterwards. A coordinator learns of a partition before the first record
//! arrives there, and forgets it after the marker, so this order of requests needs no limit on the transaction's age.

mod abort;
mod coordinators;
mod partitions;
mod status;

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::list_transactions::ListTransactionsRequest;

use self::coordinators::of_producers;
use self::partitions::{OpenPartitions, open_transactions};
pub use self::status::{
    AbortError, OpenPartition, TransactionFilter, TransactionReport, TransactionState, TransactionStatus,
    UnseenSource,
};
use super::Admin;
use crate::Error;
use crate::cluster::require_topic;
use crate::step::CallFuture;

impl Admin {
    /// The transactions that match the filter. It looks for hanging ones in `topics`, or in all topics if that is empty.
    /// A list has only the transactions with a partition in those topics.
    ///
    /// # Errors
    /// [`Error::NoTopic`]; a refusal for the id of the filter; those of `Cluster::call_any`. A broker that does not respond
    /// is part of the report.
    pub fn transactions<'a>(
        &'a self,
        filter: &'a TransactionFilter,
        topics: &'a [Str],
    ) -> CallFuture<'a, TransactionReport> {
        Box::pin(async move {
            let mut unseen = Vec::new();
            let partitions = self.partitions_of(topics).await?;
            let mut open = open_transactions(&self.cluster, partitions, &mut unseen).await;
            let mut transactions = self.coordinated(filter, &mut open, &mut unseen).await?;
            assign_partitions(&mut transactions, &mut open);
            let suspects = self.still_open(open, &mut unseen).await?;
            if !suspects.is_empty() {
                transactions.extend(self.uncoordinated(suspects, &mut unseen).await?);
            }
            if *filter == TransactionFilter::Open {
                transactions.retain(|one| one.state.is_open());
            }
            if matches!(filter, TransactionFilter::Open | TransactionFilter::All) && !topics.is_empty() {
                transactions.retain(|one| one.partitions.keys().any(|(topic, _)| topics.contains(topic)));
            }
            Ok(TransactionReport { transactions, unseen })
        })
    }

    async fn partitions_of(&self, topics: &[Str]) -> Result<BTreeSet<TopicPartition>, Error> {
        let named = Some(topics).filter(|topics| !topics.is_empty());
        let metadata = self.cluster.refresh(named, false).await?;
        for topic in topics {
            require_topic(&metadata, topic)?;
        }
        let chosen = (metadata.topics.iter()).filter(|(name, _)| topics.is_empty() || topics.contains(name));
        let partitions = chosen.flat_map(|(name, topic)| {
            let indexes = topic.partitions.keys();
            indexes.map(|index| (name.clone(), *index))
        });
        Ok(partitions.collect())
    }

    /// What the coordinators have for this filter. Removes the producers from `open` that the filter excludes.
    async fn coordinated(
        &self,
        filter: &TransactionFilter,
        open: &mut OpenPartitions,
        unseen: &mut Vec<UnseenSource>,
    ) -> Result<Vec<TransactionStatus>, Error> {
        let request = match filter {
            TransactionFilter::Id(id) => {
                let found = coordinators::describe(&self.cluster, id).await?;
                let producer = found.as_ref().map(|one| one.producer_id);
                open.retain(|(producer_id, _), _| Some(*producer_id) == producer);
                return Ok(Vec::from_iter(found));
            }
            TransactionFilter::Producer(producer) => {
                open.retain(|(producer_id, _), _| producer_id == producer);
                of_producers([*producer])
            }
            TransactionFilter::All => ListTransactionsRequest::default(),
            TransactionFilter::Open => ListTransactionsRequest {
                state_filters: TransactionState::UNFINISHED.map(Str::from_static).into(),
                ..Default::default()
            },
        };
        coordinators::list(&self.cluster, &request, unseen).await
    }

    /// Those of these transactions that have not ended since they were seen.
    async fn still_open(
        &self,
        mut suspects: OpenPartitions,
        unseen: &mut Vec<UnseenSource>,
    ) -> Result<OpenPartitions, Error> {
        if suspects.is_empty() {
            return Ok(suspects);
        }
        let partitions = BTreeSet::from_iter(suspects.keys().map(|(_, partition)| partition.clone()));
        // A follower responds too, and may lack the marker.
        let topics = Vec::from_iter(super::by_topic(partitions.iter().cloned()).into_keys());
        self.cluster.refresh(Some(&topics), false).await?;
        let latest = open_transactions(&self.cluster, partitions, unseen).await;
        suspects.retain(|key, open| {
            latest
                .get(key)
                .is_some_and(|now| now.first_offset == open.first_offset)
        });
        Ok(suspects)
    }

    /// Checks the open transactions that were in no coordinator's list, and returns one for each producer and state.
    async fn uncoordinated(
        &self,
        mut suspects: OpenPartitions,
        unseen: &mut Vec<UnseenSource>,
    ) -> Result<Vec<TransactionStatus>, Error> {
        let request = of_producers(suspects.keys().map(|(producer_id, _)| *producer_id));
        let (mut known, doubts) = coordinators::find_producers(self, request).await?;
        assign_partitions(&mut known, &mut suspects);
        let suspects = self.still_open(suspects, unseen).await?;
        let topics = BTreeSet::from_iter(suspects.keys().map(|(_, (topic, _))| topic.clone()));
        let mirrors = self.mirror_marks(&topics, unseen).await?;
        let mut found = BTreeMap::new();
        let mut has_doubt = false;
        for ((producer_id, partition), open) in suspects {
            let owner = known.iter().find(|one| one.producer_id == producer_id);
            let state = match mirrors.get(&partition.0) {
                Some(true) => TransactionState::Mirrored,
                Some(false) if owner.is_some() || doubts.is_empty() => TransactionState::Hanging,
                Some(false) => {
                    has_doubt = true;
                    TransactionState::Unknown
                }
                None => TransactionState::Unknown,
            };
            // The source of a mirror may have given the same number to another producer.
            let owner = owner.filter(|_| state != TransactionState::Mirrored);
            let status = found
                .entry((producer_id, state.clone()))
                .or_insert_with(|| TransactionStatus {
                    id: owner.and_then(|owner| owner.id.clone()),
                    producer_id,
                    producer_epoch: open.producer_epoch,
                    state,
                    coordinator: owner.and_then(|owner| owner.coordinator),
                    started_ms: None,
                    timeout_ms: owner.and_then(|owner| owner.timeout_ms),
                    partitions: BTreeMap::new(),
                });
            status.partitions.insert(partition, Some(open));
        }
        if has_doubt {
            unseen.extend(doubts);
        }
        Ok(found.into_values().collect())
    }

    /// Whether each topic is a mirror. A topic whose settings cannot be read is missing.
    async fn mirror_marks(
        &self,
        topics: &BTreeSet<Str>,
        unseen: &mut Vec<UnseenSource>,
    ) -> Result<BTreeMap<Str, bool>, Error> {
        let mut marks = BTreeMap::new();
        for (topic, entries) in self.topic_configs(topics.iter()).await? {
            match entries {
                Ok(entries) => drop(marks.insert(topic, super::configs::marks_mirror(&entries))),
                Err(error) => unseen.push(UnseenSource::new(format!("the settings of {topic}"), error)),
            }
        }
        Ok(marks)
    }
}

/// Moves each open partition into the unfinished transaction that has it.
fn assign_partitions(transactions: &mut [TransactionStatus], open: &mut OpenPartitions) {
    for transaction in transactions.iter_mut().filter(|one| one.state.is_open()) {
        for (partition, slot) in &mut transaction.partitions {
            *slot = open.remove(&(transaction.producer_id, partition.clone()));
        }
    }
}
