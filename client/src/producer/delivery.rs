//! A producer's task: sends batches to the brokers, and reports the results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceData,
};
use klamm_protocol::record::Batch;
use klamm_protocol::{ErrorCode, Records, Str};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::BatchCompletion;
use super::batches::{BatchLimits, BatchOutcome, CompletedBatch, ProducerIdAndEpoch, RecordAccumulator};
use crate::{Cluster, Error};

/// The size of the requests that a broker gets at once. They have at least one batch.
const IN_FLIGHT_BYTES_MAX: usize = 8 << 20;

/// The batches of one request: at most one for each partition.
type RequestBatches = Vec<(TopicPartition, Batch)>;

/// The first request for one broker.
#[derive(Default)]
struct BrokerRequest {
    bytes: usize,
    batches: RequestBatches,
}

enum JobResult {
    /// A broker's responses: the results of the batches sent to it, in their order.
    Sent(Option<i32>, Vec<(TopicPartition, BatchOutcome)>),
    Identity(Result<ProducerIdAndEpoch, Error>),
}

/// The state that a producer shares with its task. Senders add their records to the batches themselves, so the task
/// works once for each batch and not for each record.
pub(super) struct SharedProducer {
    began: Instant,
    state: Mutex<ProducerState>,
    /// Wakes the task when it has more to do.
    pub changed: Notify,
}

pub(super) struct ProducerState {
    pub batches: RecordAccumulator<BatchCompletion>,
    /// Each waits until nothing is in flight, and then gets the error that stopped sending, if there is one.
    pub flushing: Vec<oneshot::Sender<Option<Error>>>,
}

impl SharedProducer {
    pub(crate) fn new(limits: BatchLimits) -> SharedProducer {
        SharedProducer {
            began: Instant::now(),
            state: Mutex::new(ProducerState {
                batches: RecordAccumulator::new(limits),
                flushing: Vec::new(),
            }),
            changed: Notify::new(),
        }
    }

    /// The time since the producer's start.
    pub(crate) fn now(&self) -> Duration {
        self.began.elapsed()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, ProducerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct SenderTask {
    cluster: Cluster,
    /// If set, the coordinator assigns the producer id and epoch, and one failed record makes all others
    /// fail.
    transactional_id: Option<Str>,
    jobs: JoinSet<JobResult>,
    /// Brokers with requests in flight. Each gets no others until it has responded to all; meanwhile the next ones fill up.
    busy: BTreeSet<Option<i32>>,
    is_init_in_flight: bool,
    /// The backoff after an error: no InitProducerId is sent before this time.
    init_not_before: Duration,
}

/// Runs until the producer is dropped, which aborts it.
pub(super) async fn run(cluster: Cluster, transactional_id: Option<Str>, shared: Arc<SharedProducer>) {
    let mut delivering = SenderTask {
        cluster,
        transactional_id,
        jobs: JoinSet::new(),
        busy: BTreeSet::new(),
        is_init_in_flight: false,
        init_not_before: Duration::ZERO,
    };
    loop {
        let wake = delivering.send(&mut shared.state(), shared.now());
        tokio::select! {
            () = shared.changed.notified() => {}
            Some(finished) = delivering.jobs.join_next() => match finished {
                Ok(finished) => delivering.finish(finished, &mut shared.state().batches, shared.now()),
                Err(error) => std::panic::resume_unwind(error.into_panic()),
            },
            () = sleep_until(shared.began + wake.unwrap_or_default()), if wake.is_some() => {}
        }
    }
}

impl SenderTask {
    /// Sends the batches that are due. Returns the next time at which work is due without a new batch or a response.
    fn send(
        &mut self,
        ProducerState { batches, flushing }: &mut ProducerState,
        now: Duration,
    ) -> Option<Duration> {
        if batches.is_empty() {
            for done in flushing.drain(..) {
                // The caller may have stopped waiting.
                let _ = done.send(batches.abort_error().cloned());
            }
            return None;
        }
        let flush_now = !flushing.is_empty();
        let ready = batches.ready(now, flush_now);
        if !ready.is_empty() {
            if batches.needs_identity() && self.transactional_id.is_none() {
                self.start_init_producer_id(now);
            }
            self.start_requests(ready, batches, now, flush_now);
        }
        // Batches that are due but unsent wait for a busy broker or for the producer id. That response wakes the task.
        let next_init = Some(self.init_not_before).filter(|at| *at > now);
        batches
            .next_due(now, flush_now)
            .into_iter()
            .chain(next_init)
            .min()
    }

    fn start_requests(
        &mut self,
        ready: Vec<TopicPartition>,
        batches: &mut RecordAccumulator<BatchCompletion>,
        now: Duration,
        flush_now: bool,
    ) {
        let metadata = self.cluster.metadata();
        let mut requests: BTreeMap<Option<i32>, BrokerRequest> = BTreeMap::new();
        for topic_partition in ready {
            let leader = metadata.leader(&topic_partition.0, topic_partition.1);
            let request = requests.entry(leader).or_default();
            if self.busy.contains(&leader) || request.bytes >= IN_FLIGHT_BYTES_MAX {
                continue;
            }
            if let Some(batch) = batches.take(&topic_partition) {
                request.bytes += batch.size();
                request.batches.push((topic_partition, batch));
            }
        }
        for (leader, first) in requests {
            if first.batches.is_empty() {
                continue;
            }
            let pipeline = with_following_requests(first, batches, now, flush_now);
            self.busy.insert(leader);
            let (cluster, transactional_id) = (self.cluster.clone(), self.transactional_id.clone());
            self.jobs.spawn(async move {
                let outcomes = produce(&cluster, transactional_id, leader, pipeline).await;
                JobResult::Sent(leader, outcomes)
            });
        }
    }

    fn start_init_producer_id(&mut self, now: Duration) {
        if self.is_init_in_flight || self.init_not_before > now {
            return;
        }
        self.is_init_in_flight = true;
        let cluster = self.cluster.clone();
        self.jobs
            .spawn(async move { JobResult::Identity(identity(&cluster).await) });
    }

    fn finish(
        &mut self,
        finished: JobResult,
        batches: &mut RecordAccumulator<BatchCompletion>,
        now: Duration,
    ) {
        match finished {
            JobResult::Identity(Ok(identity)) => {
                self.is_init_in_flight = false;
                batches.set_identity(identity);
            }
            JobResult::Identity(Err(error)) => {
                self.is_init_in_flight = false;
                self.init_not_before = now + Duration::from_millis(100);
                complete_batches(batches.expire(&error, now));
            }
            JobResult::Sent(broker, outcomes) => {
                self.busy.remove(&broker);
                for (topic_partition, outcome) in outcomes {
                    let completed = batches.done(&topic_partition, outcome, now);
                    if let Some((_, Err(error))) = &completed
                        && self.transactional_id.is_some()
                    {
                        complete_batches(batches.abort_batches(error));
                    }
                    complete_batches(completed);
                }
            }
        }
    }
}

/// Adds the requests that can follow a broker's first one before its response.
fn with_following_requests(
    first: BrokerRequest,
    batches: &mut RecordAccumulator<BatchCompletion>,
    now: Duration,
    flush_now: bool,
) -> Vec<RequestBatches> {
    let mut bytes = first.bytes;
    let mut requests = Vec::new();
    let mut last = first.batches;
    while !last.is_empty() {
        let mut next = RequestBatches::new();
        for (topic_partition, _) in &last {
            if bytes < IN_FLIGHT_BYTES_MAX
                && batches.can_follow(topic_partition, now, flush_now)
                && let Some(batch) = batches.take(topic_partition)
            {
                bytes += batch.size();
                next.push((topic_partition.clone(), batch));
            }
        }
        requests.push(std::mem::replace(&mut last, next));
    }
    requests
}

/// Reports the batches' results to the senders of their records.
pub(super) fn complete_batches(completed: impl IntoIterator<Item = CompletedBatch<BatchCompletion>>) {
    for (waiting, result) in completed {
        waiting.result.send_replace(Some(result));
    }
}

async fn identity(cluster: &Cluster) -> Result<ProducerIdAndEpoch, Error> {
    let request = InitProducerIdRequest {
        transactional_id: None,
        // Has no meaning without a transactional id, but must be positive.
        transaction_timeout_ms: i32::MAX,
        ..Default::default()
    };
    let response = cluster.call_any(&request).await?;
    // The code names the cluster, but since Kafka 2.8 the right to write to any topic is enough.
    let denial = (response.error_code == ErrorCode::CLUSTER_AUTHORIZATION_FAILED)
        .then(|| Str::from_static("The principal lacks the right WRITE on the topic"));
    Error::check(
        || "asking for a producer id".to_owned(),
        response.error_code,
        denial.as_ref(),
    )?;
    Ok(ProducerIdAndEpoch {
        id: response.producer_id,
        epoch: response.producer_epoch,
    })
}

/// Sends requests to one broker, and returns a result for each of their batches, in order.
async fn produce(
    cluster: &Cluster,
    transactional_id: Option<Str>,
    leader: Option<i32>,
    pipeline: Vec<RequestBatches>,
) -> Vec<(TopicPartition, BatchOutcome)> {
    let mut outcomes = Vec::new();
    let Some(leader) = leader else {
        // Refresh the metadata to find the leader; the batches are sent again.
        for batches in pipeline {
            for (topic_partition, _) in batches {
                let found = cluster.leader(&topic_partition.0, topic_partition.1).await;
                let error = found.err().unwrap_or_else(|| no_leader(&topic_partition));
                outcomes.push((topic_partition, outcome_of(error)));
            }
        }
        return outcomes;
    };
    let timeout_ms = i32::try_from(cluster.options().request_timeout.as_millis()).unwrap_or(i32::MAX);
    let mut requests = Vec::new();
    for batches in &pipeline {
        requests.push(ProduceRequest {
            transactional_id: transactional_id.clone(),
            acks: -1,
            timeout_ms,
            topic_data: topic_data(batches),
        });
    }
    match cluster.call_pipelined(leader, &requests).await {
        Ok(responses) => {
            for (batches, response) in pipeline.into_iter().zip(responses) {
                outcomes.extend(outcomes_in(response, batches));
            }
        }
        Err(error) => {
            for (topic_partition, _) in pipeline.into_iter().flatten() {
                outcomes.push((topic_partition, outcome_of(error.clone())));
            }
        }
    }
    let stale: Vec<TopicPartition> = outcomes
        .iter()
        .filter(|(_, outcome)| matches!(outcome, BatchOutcome::Retry(_)))
        .map(|(topic_partition, _)| topic_partition.clone())
        .collect();
    refresh(cluster, &stale).await;
    outcomes
}

fn topic_data(batches: &[(TopicPartition, Batch)]) -> Vec<TopicProduceData> {
    let mut topics: BTreeMap<&Str, Vec<_>> = BTreeMap::new();
    for ((topic, index), batch) in batches {
        topics.entry(topic).or_default().push(PartitionProduceData {
            index: *index,
            records: Some(Records::from_parts(batch.parts().to_vec())),
        });
    }
    let topic_data = topics.into_iter().map(|(name, partition_data)| TopicProduceData {
        name: name.clone(),
        partition_data,
        ..Default::default()
    });
    topic_data.collect()
}

/// The result of each batch of a request.
fn outcomes_in(response: ProduceResponse, batches: RequestBatches) -> Vec<(TopicPartition, BatchOutcome)> {
    let mut outcomes_by_partition: BTreeMap<TopicPartition, BatchOutcome> = BTreeMap::new();
    for topic in response.responses {
        for partition in topic.partition_responses {
            let topic_partition = (topic.name.clone(), partition.index);
            let outcome = outcome(&topic_partition, &partition);
            outcomes_by_partition.insert(topic_partition, outcome);
        }
    }
    let mut outcomes = Vec::new();
    for (topic_partition, _) in batches {
        let outcome = outcomes_by_partition
            .remove(&topic_partition)
            .unwrap_or_else(|| outcome_of(no_leader(&topic_partition)));
        outcomes.push((topic_partition, outcome));
    }
    outcomes
}

fn no_leader((topic, partition): &TopicPartition) -> Error {
    Error::NoLeader {
        topic: topic.clone(),
        partition: *partition,
    }
}

/// Refreshes the metadata, and ignores a failure: the next attempt then fails like this one.
async fn refresh(cluster: &Cluster, topic_partitions: &[TopicPartition]) {
    let topics: BTreeSet<_> = topic_partitions.iter().map(|(topic, _)| topic.clone()).collect();
    if !topics.is_empty() {
        let topics: Vec<_> = topics.into_iter().collect();
        let _ = cluster.refresh(Some(&topics), false).await;
    }
}

fn outcome(topic_partition: &TopicPartition, response: &PartitionProduceResponse) -> BatchOutcome {
    let what = || format!("writing to {}-{}", topic_partition.0, topic_partition.1);
    match Error::check(what, response.error_code, response.error_message.as_ref()) {
        Ok(()) => BatchOutcome::Written(response.base_offset),
        // An earlier attempt succeeded, but so many batches followed that the broker has forgotten its offset.
        Err(_) if response.error_code == ErrorCode::DUPLICATE_SEQUENCE_NUMBER => BatchOutcome::Written(-1),
        Err(error) => outcome_of(error),
    }
}

fn outcome_of(error: Error) -> BatchOutcome {
    if error.retriable() {
        BatchOutcome::Retry(error)
    } else {
        BatchOutcome::Refused(error)
    }
}
