//! [`PipelinedProducer`]: writes a worker's transactions so that the worker seldom waits for the brokers' syncs.
//!
//! A broker may sync each request of a transaction. So records stay here until their commit, until their batch is full, or
//! until they fill half of the window. The commit runs in the background, and the records of the next transaction stay until
//! it has succeeded. Both take spare memory of the pool for records; without any, the worker waits.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use klamm_client::consumer::GroupMetadata;
use klamm_client::producer::{Delivery, ProducerRecord};
use klamm_client::{Error, TopicIds, TransactionalProducer};
use klamm_protocol::ids::TopicPartition;
use klamm_support::clock::unix_ms;
use klamm_support::memory::{MemoryPermit, SQL_RECORDS};
use tokio::task::JoinHandle;

use super::active_task::OffsetCommits;
use super::unsent_batches::UnsentBatches;
use crate::server::record_limits::RecordRef;

/// The bytes of unacknowledged records that a worker may have however short memory is, unless a single record is larger.
const WINDOW_BYTES_MIN: usize = 2 << 20;

/// The most spare memory for a larger window.
const SPARE_BYTES_MAX: usize = 16 << 20;

/// Permits grow in steps of this size, so that most records do not take the pool's lock.
const STEP_BYTES: usize = 128 << 10;

/// The offsets that end a transaction.
pub(crate) struct TransactionOffsets {
    pub member: GroupMetadata,
    pub offsets: OffsetCommits,
    /// The ids of their topics, as far as the consumer knows them.
    pub topic_ids: TopicIds,
}

pub(crate) struct PipelinedProducer {
    state: ProducerState,
    unsent: UnsentBatches,
    /// The sent batches of the open transaction that may not be acknowledged yet, each with its bytes. The producer's own
    /// buffer is sized for the largest row, and the window keeps many small rows from filling it.
    in_flight: VecDeque<(Delivery, usize)>,
    /// The size of the window beyond [`WINDOW_BYTES_MIN`].
    memory: MemoryPermit,
    /// The last record that the open transaction has sent to each partition that it has named.
    last_records: BTreeMap<TopicPartition, Delivery>,
    /// When the last commit ended.
    committed_at: Instant,
}

enum ProducerState {
    Ready(Box<TransactionalProducer>),
    /// A background task has the producer.
    Committing(JoinHandle<CommitOutcome>),
    /// A commit has failed, or the runtime has ended it. Only an abort may follow.
    Failed(Option<Box<TransactionalProducer>>),
}

struct CommitOutcome {
    producer: Box<TransactionalProducer>,
    result: Result<(), Error>,
    ended_at: Instant,
}

impl PipelinedProducer {
    /// The producer's `linger` should be this long, as batches leave on demand.
    pub(crate) const LINGER: Duration = Duration::from_secs(2);

    pub(crate) fn new(producer: TransactionalProducer, batch_bytes: usize) -> PipelinedProducer {
        PipelinedProducer {
            state: ProducerState::Ready(Box::new(producer)),
            unsent: UnsentBatches::new(batch_bytes),
            in_flight: VecDeque::new(),
            memory: SQL_RECORDS.permit(),
            last_records: BTreeMap::new(),
            committed_at: Instant::now(),
        }
    }

    /// Adds a record of this size to the open transaction, or to the next one while a commit runs.
    pub(crate) async fn send(&mut self, record: &RecordRef<'_>, bytes: usize) -> Result<(), Error> {
        self.unsent
            .add(record, bytes, record.timestamp_ms.unwrap_or_else(unix_ms));
        // A running commit has the least window.
        if self.is_committing() && reserve_spare(&mut self.memory, self.unsent.bytes()) {
            return Ok(());
        }
        let spare_bytes = (2 * self.unsent.bytes()).saturating_sub(WINDOW_BYTES_MIN);
        if !reserve_spare(&mut self.memory, spare_bytes) {
            self.unsent.close();
        }
        if self.unsent.has_full() || !matches!(self.state, ProducerState::Ready(_)) {
            Box::pin(self.free_capacity()).await?;
        }
        Ok(())
    }

    /// Adds one of the few records that go with a commit. No other commit may be unfinished.
    pub(crate) async fn send_with_commit(&mut self, record: ProducerRecord) -> Result<(), Error> {
        self.state.ready()?.send(record).await.map(drop)
    }

    /// Sends the full batches, and waits for acknowledgements while the window is full. One half of it fills while the
    /// brokers sync the other.
    async fn free_capacity(&mut self) -> Result<(), Error> {
        self.finish_commit().await?;
        self.send_full_batches().await?;
        self.state.ready()?.stop_lingering()?;
        let mut bytes: usize = self.in_flight.iter().map(|(_, bytes)| bytes).sum();
        while bytes + self.unsent.bytes() > WINDOW_BYTES_MIN + self.memory.bytes()
            && let Some((oldest, oldest_bytes)) = self.in_flight.pop_front()
        {
            bytes -= oldest_bytes;
            // The commit reports a failure.
            drop(oldest.written().await);
        }
        Ok(())
    }

    async fn send_full_batches(&mut self) -> Result<(), Error> {
        let producer = self.state.ready()?;
        for batch in self.unsent.take_full() {
            let (topic, bytes) = (batch.topic, batch.records.size());
            let last = producer
                .send_batch(topic.clone(), batch.partition, batch.records)
                .await?;
            if let Some(partition) = batch.partition {
                self.last_records.insert((topic, partition), last.clone());
            }
            self.in_flight.push_back((last, bytes));
        }
        Ok(())
    }

    /// Begins to commit the open transaction in the background, and returns its last record in each partition. No other
    /// commit may be unfinished.
    pub(crate) async fn begin_commit(
        &mut self,
        offsets: TransactionOffsets,
    ) -> Result<BTreeMap<TopicPartition, Delivery>, Error> {
        self.unsent.close();
        self.send_full_batches().await?;
        let ProducerState::Ready(mut producer) =
            std::mem::replace(&mut self.state, ProducerState::Failed(None))
        else {
            panic!("a commit begins only after the previous one has succeeded");
        };
        self.in_flight.clear();
        let memory = std::mem::replace(&mut self.memory, SQL_RECORDS.permit());
        self.state = ProducerState::Committing(tokio::spawn(async move {
            let result = commit(&mut producer, &offsets).await;
            drop(memory);
            CommitOutcome {
                producer,
                result,
                ended_at: Instant::now(),
            }
        }));
        Ok(std::mem::take(&mut self.last_records))
    }

    /// Whether [`PipelinedProducer::finish_commit`] would have to wait for the commit.
    pub(crate) fn is_committing(&self) -> bool {
        matches!(&self.state, ProducerState::Committing(task) if !task.is_finished())
    }

    /// Waits until the last commit has succeeded. Returns when it ended.
    pub(crate) async fn finish_commit(&mut self) -> Result<Instant, Error> {
        self.join_commit().await?;
        self.state.ready()?;
        Ok(self.committed_at)
    }

    /// Aborts the open transaction. A commit that has begun goes on to its end first.
    pub(crate) async fn abort(&mut self) -> Result<(), Error> {
        // The transaction of a failed commit is aborted below.
        let _ = self.join_commit().await;
        self.unsent.close();
        self.unsent.take_full();
        match &mut self.state {
            ProducerState::Ready(producer) | ProducerState::Failed(Some(producer)) => producer.abort().await,
            _ => Err(Error::Closed),
        }
    }

    /// Takes the producer back from a commit. It can be cancelled.
    async fn join_commit(&mut self) -> Result<(), Error> {
        let ProducerState::Committing(task) = &mut self.state else {
            return Ok(());
        };
        let joined = task.await;
        self.state = ProducerState::Failed(None);
        let outcome = match joined {
            Ok(outcome) => outcome,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => return Err(Error::Closed),
        };
        self.committed_at = outcome.ended_at;
        self.state = match outcome.result {
            Ok(()) => ProducerState::Ready(outcome.producer),
            Err(_) => ProducerState::Failed(Some(outcome.producer)),
        };
        outcome.result
    }
}

impl Drop for PipelinedProducer {
    fn drop(&mut self) {
        if let ProducerState::Committing(task) = &self.state {
            task.abort();
        }
    }
}

impl ProducerState {
    fn ready(&mut self) -> Result<&mut TransactionalProducer, Error> {
        match self {
            ProducerState::Ready(producer) => Ok(producer),
            ProducerState::Committing(_) => panic!("no record joins a transaction that is being committed"),
            ProducerState::Failed(_) => Err(Error::Closed),
        }
    }
}

async fn commit(producer: &mut TransactionalProducer, offsets: &TransactionOffsets) -> Result<(), Error> {
    // The records are then synced at the same time as the offsets.
    producer.stop_lingering()?;
    producer.set_consumed_topics(&offsets.topic_ids);
    producer
        .send_offsets_with_metadata(&offsets.member, &offsets.offsets)
        .await?;
    producer.commit().await
}

/// Grows a permit to at least this size, if the pool can spare that. Returns whether it is that large.
fn reserve_spare(permit: &mut MemoryPermit, bytes: usize) -> bool {
    bytes <= permit.bytes()
        || bytes <= SPARE_BYTES_MAX.min(SQL_RECORDS.capacity() / 16)
            && permit.resize_if_spare(bytes.next_multiple_of(STEP_BYTES))
}
