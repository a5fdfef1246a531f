//! Produce (key 0): appends record batches and responds when they are acknowledged.
//!
//! The steps of a request, in order. The connection's task parses and checks its bytes (`codec/produced`).
//! [`Handler::begin`] looks up each topic once and has the logs of its partitions opened. `prepare` gives batches to a
//! job that converts or checks them as their topics require. `verify_transaction` has the transaction coordinator
//! verify batches that begin a transaction. Then the request is [`Produce::Ready`]. Requests of one connection do these
//! steps concurrently, but [`Handler::append`] appends them in the order in which they were sent.
//! [`Produce::acknowledged`] responds once every batch is as durable as `acks` asks. Each partition succeeds or fails
//! on its own.
//!
//! A request waits while its logs are being opened, instead of failing. A producer may have several batches in flight.
//! If the first were refused and the next appended, they would stay out of order: a log without state for a producer
//! accepts any sequence number (KIP-360).

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::ids::TopicId;
use klamm_protocol::messages::produce::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, PartitionProduceResponse, ProduceResponse,
    TopicProduceResponse,
};
use klamm_protocol::record::{Batch, ValidatedBatch, legacy};
use klamm_protocol::{CollectMap, ErrorCode, Str};
use klamm_storage::LogKey;

use crate::CloseReason;
use crate::api::leader_hints::node_endpoints;
use crate::api::next::NextAction;
use crate::base::limits::EXTRA_PARTITIONS_MAX;
use crate::base::small_list::SmallList;
use crate::codec::produced::{
    BATCHES_SINCE, BatchRejection, ProduceCall, ProducePartition, ProducedRecords, transactional_producer,
};
use crate::connection::Caller;
use crate::connection::old_clients::Conversion;
use crate::context::Context;
use crate::event::{Effect, ProduceStage};
use crate::job::Job;
use crate::job::prepare::{PreparedBatch, TopicRules, UnpreparedBatch};
use crate::metadata::internal_topics::is_internal;
use crate::replica::{AppendResult, ReplicaShard};
use crate::shard_report::{ControlEvent, TransactionStart};
use crate::waiting::{WaitLimit, WaitTarget};

pub(crate) const KEY: i16 = 0;

/// The first version that names topics by id (KIP-516).
const TOPIC_IDS_SINCE: i16 = 13;
/// The first version that adds partitions to a transaction without an AddPartitionsToTxn (KIP-890).
const ADDED_SINCE: i16 = 12;
/// The first version whose clients know TRANSACTION_ABORTABLE.
const ABORTABLE_SINCE: i16 = 11;
/// The first version whose responses name the right leader to a client that asked another broker (KIP-951).
const HINTS_SINCE: i16 = 10;

/// The shortest timeout for a write, even if the request asks for less. Kafka starts its timeout after its
/// own log has the batches, so a timeout of 0 works there for a topic with one replica. It has to work here
/// too.
const WRITE_MS_MIN: u64 = 1_000;

/// Partitions by the name of their topic.
type PartitionsByTopic = BTreeMap<Str, BTreeSet<i32>>;

/// The state of a waiting Produce.
#[derive(Debug)]
pub(crate) enum Produce {
    /// Its logs are being opened.
    Opening(PendingProduce),
    /// A job converts or checks its batches.
    Preparing(PendingProduce),
    /// The transaction coordinator checks whether these partitions are in the transaction.
    Verifying(PendingProduce, PartitionsByTopic),
    /// Earlier requests of its connection have to be appended first.
    Ready(PendingProduce),
    /// The batches are appended but not acknowledged. The list says which partition entries of the response are theirs:
    /// the position of the topic, then that of the partition.
    Appended(ProduceResponse, SmallList<(LogKey, usize, usize)>),
}

/// A Produce request between its steps.
#[derive(Debug)]
pub(crate) struct PendingProduce {
    transactional_id: Option<Str>,
    acks: i16,
    timeout_ms: i32,
    topics: SmallList<ProduceTopic>,
}

/// One topic of a request. It is looked up once; all later steps use its id.
#[derive(Debug)]
struct ProduceTopic {
    /// The name in the request; empty from version 13 on.
    name: Str,
    id: TopicId,
    found: Result<(TopicId, Str), ErrorCode>,
    partitions: Vec<ProducePartition>,
}

impl ProduceTopic {
    /// Its partitions; none if the topic does not exist.
    fn keys(&self) -> impl Iterator<Item = LogKey> {
        let found = self.found.as_ref().ok().map(|(id, _)| *id);
        let partitions = self.partitions.iter();
        partitions.filter_map(move |partition| {
            Some(LogKey {
                topic_id: found?,
                partition: partition.index,
            })
        })
    }
}

/// The state that a Produce needs, and its sender.
pub(crate) struct Handler<'a> {
    pub cx: &'a mut Context,
    pub replicas: &'a mut ReplicaShard,
    pub caller: &'a Caller,
}

impl Handler<'_> {
    pub(crate) fn begin(mut self, request: ProduceCall) -> NextAction<Produce> {
        if self.caller.version < BATCHES_SINCE {
            self.count_inline_conversions(&request);
        }
        let topics = request.topics.into_iter().map(|topic| ProduceTopic {
            found: self.find(&topic.name, topic.id),
            name: topic.name,
            id: topic.id,
            partitions: topic.partitions,
        });
        let mut call = PendingProduce {
            transactional_id: request.transactional_id,
            acks: request.acks,
            timeout_ms: request.timeout_ms,
            topics: topics.collect(),
        };
        let batches: usize = call.topics.iter().map(|topic| topic.partitions.len()).sum();
        if batches > EXTRA_PARTITIONS_MAX && batches > EXTRA_PARTITIONS_MAX + self.cx.image.partition_count()
        {
            refuse_all(&mut call, ErrorCode::INVALID_REQUEST);
            return NextAction::Wait(Produce::Ready(call));
        }
        let unopened = self
            .replicas
            .unopened(call.topics.iter().flat_map(ProduceTopic::keys));
        if !unopened.is_empty() {
            let timeout_ms = u64::try_from(call.timeout_ms).unwrap_or(0);
            self.replicas
                .wait_until_open(self.cx, self.caller.id, unopened, timeout_ms);
            return NextAction::Wait(Produce::Opening(call));
        }
        self.prepare(call)
    }

    fn find(&self, name: &Str, id: TopicId) -> Result<(TopicId, Str), ErrorCode> {
        let image = &self.cx.image;
        let found = if self.caller.version >= TOPIC_IDS_SINCE {
            image.topic(id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?
        } else {
            let found = image.topic_by_name(name);
            found.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?
        };
        // Kafka makes an exception for one client id. But a record that a coordinator cannot read stops it for good.
        if is_internal(&found.name) {
            return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
        }
        Ok((found.id, found.name.clone()))
    }

    /// Continues the request after a wait.
    pub(crate) fn resume(mut self, produce: Produce) -> NextAction<Produce> {
        match produce {
            Produce::Opening(call) => self.prepare(call),
            _ => NextAction::Wait(produce),
        }
    }

    /// Gives a job the batches that need long work before they can be appended.
    fn prepare(&mut self, mut call: PendingProduce) -> NextAction<Produce> {
        let batches = self.take_unprepared(&mut call);
        if batches.is_empty() {
            return self.verify_transaction(call);
        }
        self.cx.job(Job::prepare(self.caller.id, batches));
        NextAction::Wait(Produce::Preparing(call))
    }

    /// Takes the batches that need a job out of the request. An error entry replaces each until the job returns it.
    fn take_unprepared(&self, call: &mut PendingProduce) -> Vec<UnpreparedBatch> {
        let mut batches = Vec::new();
        for (topic_at, topic) in call.topics.iter_mut().enumerate() {
            let Ok((topic_id, _)) = topic.found else { continue };
            for (partition_at, partition) in topic.partitions.iter_mut().enumerate() {
                let key = LogKey {
                    topic_id,
                    partition: partition.index,
                };
                let (Ok(found), Ok(produced)) = (self.replicas.leader(&key), &partition.batch) else {
                    continue;
                };
                if is_too_large(produced, found.config.max_message_bytes as usize) {
                    partition.batch = Err(ErrorCode::MESSAGE_TOO_LARGE.into());
                    continue;
                }
                let trusts = !self.cx.config.validate_compressed;
                let Some(rules) = TopicRules::of(&found.config, &found.topic, produced, trusts) else {
                    if let ProducedRecords::Unread(batch) = produced {
                        partition.batch =
                            Ok(ProducedRecords::Batch(ValidatedBatch::unchecked(batch.clone())));
                    }
                    continue;
                };
                let absent = Err(ErrorCode::UNKNOWN_SERVER_ERROR.into());
                if let Ok(produced) = std::mem::replace(&mut partition.batch, absent) {
                    batches.push(UnpreparedBatch {
                        place: (topic_at, partition_at),
                        produced,
                        rules,
                    });
                }
            }
        }
        batches
    }

    /// Continues the request with the batches that the job has prepared.
    pub(crate) fn prepared(mut self, produce: Produce, prepared: Vec<PreparedBatch>) -> NextAction<Produce> {
        let Produce::Preparing(mut call) = produce else {
            return NextAction::Wait(produce);
        };
        for one in prepared {
            let (topic, partition) = one.place;
            call.topics[topic].partitions[partition].batch = one.into_validated().map(ProducedRecords::Batch);
        }
        self.verify_transaction(call)
    }

    /// Has the coordinator verify batches that begin a transaction in their partition. Without a coordinator that knows
    /// of it, the transaction would never end (KIP-890). This is the last step before the append, so that little can
    /// change in between.
    fn verify_transaction(&mut self, mut call: PendingProduce) -> NextAction<Produce> {
        let batches = call.topics.iter().flat_map(|topic| &topic.partitions);
        let headers = batches.filter_map(ProducePartition::ready).map(Batch::header);
        let (transactional_id, producer_id, producer_epoch) =
            match transactional_producer(call.transactional_id.as_ref(), headers) {
                Ok(Some(producer)) => producer,
                Ok(None) => return NextAction::Wait(Produce::Ready(call)),
                Err(code) => {
                    refuse_all(&mut call, code);
                    return NextAction::Wait(Produce::Ready(call));
                }
            };
        let partitions = match self.must_verify() {
            true => self.beginning(&call),
            false => PartitionsByTopic::new(),
        };
        if partitions.is_empty() {
            return NextAction::Wait(Produce::Ready(call));
        }
        let beginning = TransactionStart {
            parts: vec![self.caller.id],
            transactional_id,
            producer_id,
            producer_epoch,
            partitions: partitions.clone(),
            adds: self.caller.version >= ADDED_SINCE,
        };
        self.cx
            .emit(ControlEvent::AddPartitionsToTxn(Box::new(beginning)));
        NextAction::Wait(Produce::Verifying(call, partitions))
    }

    /// Whether a transactional batch has to belong to a transaction that its coordinator knows.
    fn must_verify(&self) -> bool {
        self.caller.version >= ADDED_SINCE || self.cx.config.transactions.verify
    }

    /// The partitions in which batches of the request begin a transaction.
    fn beginning(&mut self, call: &PendingProduce) -> PartitionsByTopic {
        let mut beginning = PartitionsByTopic::new();
        let now_ms = self.cx.now.unix_ms;
        for topic in &call.topics {
            for (key, requested) in topic.keys().zip(&topic.partitions) {
                let (Ok(partition), Some(batch)) = (self.replicas.leader_mut(&key), requested.ready()) else {
                    continue;
                };
                if batch.header().is_transactional() && partition.begins_transaction(batch.header(), now_ms) {
                    let name = partition.topic.clone();
                    beginning.entry(name).or_default().insert(requested.index);
                }
            }
        }
        beginning
    }

    /// Handles the coordinator's response: the partitions that are not in the transaction. Their batches are refused.
    pub(crate) fn on_transaction_verified(
        self,
        produce: Produce,
        missing: Result<PartitionsByTopic, ErrorCode>,
    ) -> NextAction<Produce> {
        let Produce::Verifying(mut call, requested) = produce else {
            return NextAction::Wait(produce);
        };
        let version = self.caller.version;
        let (refused, code) = match missing {
            Ok(missing) if version >= ABORTABLE_SINCE => (missing, ErrorCode::TRANSACTION_ABORTABLE),
            Ok(missing) => (missing, ErrorCode::INVALID_TXN_STATE),
            Err(ErrorCode::PRODUCER_FENCED) => (requested, ErrorCode::INVALID_PRODUCER_EPOCH),
            // As in Kafka, older clients get a code that makes them retry: they do not expect this one here.
            Err(ErrorCode::CONCURRENT_TRANSACTIONS) if version < ADDED_SINCE => {
                (requested, ErrorCode::NOT_ENOUGH_REPLICAS)
            }
            Err(ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) => {
                (requested, ErrorCode::NOT_ENOUGH_REPLICAS)
            }
            Err(code) => (requested, code),
        };
        for topic in &mut call.topics {
            let name = topic.found.as_ref().ok().map(|(_, name)| name);
            let Some(indexes) = name.and_then(|name| refused.get(name)) else {
                continue;
            };
            let partitions = topic.partitions.iter_mut();
            for partition in partitions.filter(|partition| indexes.contains(&partition.index)) {
                let batch = partition.ready();
                if batch.is_some_and(|batch| batch.header().is_transactional()) {
                    partition.batch = Err(code.into());
                }
            }
        }
        NextAction::Wait(Produce::Ready(call))
    }

    /// Assigns offsets and appends.
    pub(crate) fn append(self, call: PendingProduce) -> NextAction<Produce> {
        let must_verify = self.must_verify();
        let mut response = ProduceResponse::default();
        let mut positions = SmallList::new();
        let mut levels: SmallList<(LogKey, WaitTarget)> = SmallList::new();
        let mut failed = false;
        // As in Kafka, the response leaves out a topic without partitions.
        let topics = call.topics.into_iter();
        let topics = topics.filter(|topic| !topic.partitions.is_empty());
        for (topic_at, topic) in topics.enumerate() {
            let mut responses = Vec::with_capacity(topic.partitions.len());
            for (partition_at, partition) in topic.partitions.into_iter().enumerate() {
                let key = topic.found.as_ref().map(|(topic_id, _)| LogKey {
                    topic_id: *topic_id,
                    partition: partition.index,
                });
                let appended = key.map_err(|code| BatchRejection::from(*code)).and_then(|key| {
                    let (cx, batch) = (&mut *self.cx, partition.batch);
                    let appended = self
                        .replicas
                        .append_produced(cx, key, batch, call.acks, must_verify)?;
                    Ok((key, appended))
                });
                let mut reply = match appended {
                    Ok((key, appended)) => {
                        if let Some(level) = appended.waits_for {
                            levels.push((key, level));
                            positions.push((key, topic_at, partition_at));
                        }
                        success(&appended)
                    }
                    Err(rejected) => {
                        failed |= rejected.code != ErrorCode::NONE;
                        let mut reply = refusal(&rejected);
                        if let Ok(key) = key
                            && self.caller.version >= HINTS_SINCE
                        {
                            reply.current_leader = self.leader_hint(key, rejected.code);
                        }
                        reply
                    }
                };
                reply.index = partition.index;
                responses.push(reply);
            }
            response.responses.push(TopicProduceResponse {
                name: topic.name,
                topic_id: topic.id.0,
                partition_responses: responses,
            });
        }
        if failed {
            response.node_endpoints =
                node_endpoints!(produce, self.cx, self.caller, response.partition_responses);
        }
        if call.acks == 0 {
            return match failed {
                true => NextAction::Close(CloseReason::UnacknowledgedProduceFailed),
                false => NextAction::NoResponse,
            };
        }
        if levels.is_empty() {
            return NextAction::respond(response);
        }
        let timeout_ms = u64::try_from(call.timeout_ms).unwrap_or(0).max(WRITE_MS_MIN);
        let id = self.caller.id;
        let wait_limit = WaitLimit {
            deadline_ms: Some(self.cx.now.elapsed_ms.saturating_add(timeout_ms)),
            connection: Some(id.connection),
        };
        self.replicas.wait(id, levels, wait_limit);
        self.cx.push(Effect::Reached(id.whole(), ProduceStage::Appended));
        NextAction::Wait(Produce::Appended(response, positions))
    }

    /// The current leader, for a client that has sent its request to the wrong broker (KIP-951).
    fn leader_hint(&self, key: LogKey, code: ErrorCode) -> LeaderIdAndEpoch {
        let known = match code {
            ErrorCode::NOT_LEADER_OR_FOLLOWER => self.cx.leader_of(key.topic_id, key.partition),
            _ => None,
        };
        known.map_or_else(LeaderIdAndEpoch::default, |(leader_id, leader_epoch)| {
            LeaderIdAndEpoch {
                leader_id: leader_id.0,
                leader_epoch,
            }
        })
    }

    /// Counts the message sets that the connection's task has converted.
    fn count_inline_conversions(&mut self, request: &ProduceCall) {
        let mut conversion = Conversion::default();
        for partition in request.topics.iter().flat_map(|topic| &topic.partitions) {
            if let Some(batch) = partition.ready() {
                conversion.add(Conversion {
                    records: u64::try_from(batch.header().record_count).unwrap_or(0),
                    bytes: batch.size() as u64,
                    us: 0,
                });
            }
        }
        self.cx.count_conversion(self.caller, KEY, conversion);
    }
}

impl Produce {
    /// Builds the response. All batches are acknowledged, except those for the partitions in `failed`.
    pub(crate) fn acknowledged(self, failed: Vec<(LogKey, ErrorCode)>) -> NextAction<Produce> {
        let Produce::Appended(mut response, positions) = self else {
            return NextAction::Wait(self);
        };
        let failed: BTreeMap<LogKey, ErrorCode> = failed.into_iter().collect_map();
        for (key, topic, partition) in positions {
            if let Some(code) = failed.get(&key) {
                let reply = &mut response.responses[topic].partition_responses[partition];
                *reply = PartitionProduceResponse {
                    index: reply.index,
                    ..refusal(&(*code).into())
                };
            }
        }
        NextAction::respond(response)
    }
}

/// Checks the size before anything is inflated. A compressed message set may become smaller as a batch.
fn is_too_large(produced: &ProducedRecords, most_bytes: usize) -> bool {
    match produced {
        ProducedRecords::Batch(ValidatedBatch { batch, .. }) | ProducedRecords::Unread(batch) => {
            batch.size() > most_bytes
        }
        ProducedRecords::Set(set) => set.len() > most_bytes && !legacy::is_plain(set),
    }
}

#[cold]
fn refuse_all(call: &mut PendingProduce, code: ErrorCode) {
    for partition in call.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.batch = Err(code.into());
    }
}

fn success(appended: &AppendResult) -> PartitionProduceResponse {
    PartitionProduceResponse {
        base_offset: appended.placed.base_offset,
        log_append_time_ms: appended.placed.log_append_time_ms,
        log_start_offset: appended.log_start_offset,
        ..PartitionProduceResponse::default()
    }
}

fn refusal(rejected: &BatchRejection) -> PartitionProduceResponse {
    // The records have no messages of their own; the batch's message applies.
    let record_errors = rejected.records.iter().map(|index| BatchIndexAndErrorMessage {
        batch_index: *index,
        batch_index_error_message: None,
    });
    PartitionProduceResponse {
        error_code: rejected.code,
        base_offset: -1,
        log_append_time_ms: -1,
        // With -1, Java's producer retries until its timeout. 0 says that no deletion of records is the cause.
        log_start_offset: match rejected.code {
            ErrorCode::UNKNOWN_PRODUCER_ID => 0,
            _ => -1,
        },
        record_errors: record_errors.collect(),
        error_message: rejected.message.as_deref().map(Str::from),
        ..PartitionProduceResponse::default()
    }
}
