//! The I/O-free state machine of a producer: forms batches, chooses the next ones to send, and handles their results.
//!
//! Outside of transactions, order is kept because each partition has at most one batch in flight. That one is repeated with
//! the same sequence until the broker accepts or refuses it; only then does the next one get its sequence (KIP-98). So
//! sequences have no gaps, whatever is lost on the way.
//!
//! A transaction has several batches of a partition in flight, so that the broker can sync them together. If one has to be
//! repeated, so are those behind it. If one is refused, the transaction is aborted, and the next epoch starts without a gap.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use klamm_protocol::ErrorCode;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::record::{Batch, BatchBuilder, Compression, HeaderRef, add_sequence};

use super::record::ProducerRecord;
use crate::Error;

/// The most unacknowledged batches of a partition. A broker recognises duplicates only of a producer's last five.
const IN_FLIGHT_MAX: usize = 5;

/// The producer id and epoch from the broker, by which it detects duplicate batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerIdAndEpoch {
    /// Producer id.
    pub id: i64,
    /// Producer epoch.
    pub epoch: i16,
}

/// Limits and times for batches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchLimits {
    /// The codec.
    pub compression: Compression,
    /// The largest batch, in bytes before compression.
    pub batch_bytes: usize,
    /// How long a batch that is not full waits for more records.
    pub linger: Duration,
    /// The producer fails a batch this long after its first record.
    pub delivery_timeout: Duration,
    /// Pause before a batch is sent again.
    pub backoff: Duration,
    /// Whether the batches belong to transactions.
    pub transactional: bool,
}

/// The result of sending a batch.
#[derive(Clone, Debug)]
pub(crate) enum BatchOutcome {
    /// The batch is in the log, beginning at this offset; -1 if the broker no longer knows the offset.
    Written(i64),
    /// The result is unknown, or the broker cannot accept the batch now: repeat it.
    Retry(Error),
    /// The broker refuses it.
    Refused(Error),
}

/// The result of a batch: its first offset (-1 if that is unknown), or an error. `W` stands for the senders of its records.
pub(crate) type CompletedBatch<W> = (W, Result<i64, Error>);

struct OpenBatch<W> {
    builder: BatchBuilder,
    records: i32,
    waiting: W,
    since: Duration,
    /// False after [`RecordAccumulator::stop_lingering`].
    lingers: bool,
}

struct SealedBatch<W> {
    batch: Batch,
    waiting: W,
    since: Duration,
    in_flight: bool,
    not_before: Duration,
}

struct PartitionQueue<W> {
    /// The batches that have their sequences, in order.
    sending: VecDeque<SealedBatch<W>>,
    /// Batches in order; only the last one takes more records.
    forming: VecDeque<OpenBatch<W>>,
    /// The sequence of the first unacknowledged batch, with the producer id and epoch that it belongs to.
    sequence: Option<(ProducerIdAndEpoch, i32)>,
    /// The producer id of the last batch, if the broker has acknowledged that at the last attempt. A broker that does not
    /// know a producer may accept any sequence (KIP-360), so a second batch could overtake a first one that it has refused.
    acknowledged_id: Option<i64>,
}

impl<W> Default for PartitionQueue<W> {
    fn default() -> Self {
        PartitionQueue {
            sending: VecDeque::new(),
            forming: VecDeque::new(),
            sequence: None,
            acknowledged_id: None,
        }
    }
}

/// The records that a producer has not delivered yet. Times count from the producer's start.
pub(crate) struct RecordAccumulator<W> {
    limits: BatchLimits,
    identity: Option<ProducerIdAndEpoch>,
    queues: BTreeMap<TopicPartition, PartitionQueue<W>>,
    /// Set when a record of a transaction fails, so that the transaction can only be aborted. Nothing is sent until
    /// there is a new producer id or epoch.
    abort_error: Option<Error>,
}

impl<W> RecordAccumulator<W> {
    /// Starts without any records.
    pub(crate) fn new(limits: BatchLimits) -> RecordAccumulator<W> {
        RecordAccumulator {
            limits,
            identity: None,
            queues: BTreeMap::new(),
            abort_error: None,
        }
    }

    /// Adds a record to the last batch of its partition. If it needs a new batch, `begin` returns that batch's `W` and
    /// its creation time. Returns the batch's `W`, and the record's number in the batch.
    pub(crate) fn add(
        &mut self,
        topic_partition: TopicPartition,
        record: &ProducerRecord,
        timestamp_ms: i64,
        begin: impl FnOnce() -> (W, Duration),
    ) -> (&mut W, i32) {
        let queue = self.queues.entry(topic_partition).or_default();
        let fits =
            |batch: &OpenBatch<W>| batch.builder.size() + record.size_bytes() <= self.limits.batch_bytes;
        if !queue.forming.back().is_some_and(fits) {
            let (waiting, since) = begin();
            queue.forming.push_back(OpenBatch {
                builder: BatchBuilder::new(self.limits.compression),
                records: 0,
                waiting,
                since,
                lingers: true,
            });
        }
        let batch = queue.forming.back_mut().expect("one was put there");
        let headers: Vec<HeaderRef<'_>> = record
            .headers
            .iter()
            .map(|(name, value)| (&**name, value.as_deref()))
            .collect();
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        batch
            .builder
            .append_with_headers(timestamp_ms, key, value, &headers);
        batch.records += 1;
        (&mut batch.waiting, batch.records - 1)
    }

    /// Adds a batch that the caller has filled, behind all others of its partition.
    pub(crate) fn add_batch(
        &mut self,
        topic_partition: TopicPartition,
        builder: BatchBuilder,
        waiting: W,
        now: Duration,
    ) {
        let queue = self.queues.entry(topic_partition).or_default();
        queue.forming.push_back(OpenBatch {
            records: i32::try_from(builder.len()).expect("a batch counts its records in 31 bits"),
            builder,
            waiting,
            since: now,
            lingers: true,
        });
    }

    /// Makes the present batches due. They still take records until they are sent.
    pub(crate) fn stop_lingering(&mut self) {
        for queue in self.queues.values_mut() {
            if let Some(last) = queue.forming.back_mut() {
                last.lingers = false;
            }
        }
    }

    /// Whether batches are waiting for a producer id and epoch.
    pub(crate) fn needs_identity(&self) -> bool {
        self.identity.is_none()
    }

    /// Sets the producer id and epoch for later batches. Those in flight keep theirs.
    pub(crate) fn set_identity(&mut self, identity: ProducerIdAndEpoch) {
        self.identity = Some(identity);
        self.abort_error = None;
    }

    /// The error that stopped sending, until there is a new producer id or epoch.
    pub(crate) fn abort_error(&self) -> Option<&Error> {
        self.abort_error.as_ref()
    }

    /// Fails all batches that are not in flight, and does not retry those that are. Sends nothing until there is a new
    /// producer id or epoch.
    pub(crate) fn abort_batches(&mut self, error: &Error) -> Vec<CompletedBatch<W>> {
        self.abort_error.get_or_insert_with(|| error.clone());
        self.identity = None;
        let mut waiting = Vec::new();
        for queue in self.queues.values_mut() {
            for sending in std::mem::take(&mut queue.sending) {
                match sending.in_flight {
                    true => queue.sending.push_back(sending),
                    false => waiting.push(sending.waiting),
                }
            }
            waiting.extend(queue.forming.drain(..).map(|batch| batch.waiting));
        }
        waiting
            .into_iter()
            .map(|waiting| (waiting, Err(error.clone())))
            .collect()
    }

    /// The partitions whose next batch can be sent now. With `flush_now`, batches do not wait for more records.
    pub(crate) fn ready(&self, now: Duration, flush_now: bool) -> Vec<TopicPartition> {
        let ready = self
            .queues
            .iter()
            .filter(|(_, queue)| self.due(queue, flush_now).is_some_and(|due| due <= now));
        ready
            .map(|(topic_partition, _)| topic_partition.clone())
            .collect()
    }

    /// When the next batch can be sent, of those that cannot be sent now.
    pub(crate) fn next_due(&self, now: Duration, flush_now: bool) -> Option<Duration> {
        self.queues
            .values()
            .filter_map(|queue| self.due(queue, flush_now))
            .filter(|due| *due > now)
            .min()
    }

    fn due(&self, queue: &PartitionQueue<W>, flush_now: bool) -> Option<Duration> {
        match queue.sending.front() {
            Some(sending) if sending.in_flight => None,
            Some(sending) => Some(sending.not_before),
            None => self.linger_end(queue, flush_now),
        }
    }

    /// When the first batch without a sequence stops waiting for more records.
    fn linger_end(&self, queue: &PartitionQueue<W>, flush_now: bool) -> Option<Duration> {
        let first = queue.forming.front()?;
        let closed = queue.forming.len() > 1;
        let linger = if closed || flush_now || !first.lingers {
            Duration::ZERO
        } else {
            self.limits.linger
        };
        Some(first.since + linger)
    }

    /// Whether another batch of a partition can be sent right behind those that were just taken, on the same connection.
    pub(crate) fn can_follow(
        &self,
        topic_partition: &TopicPartition,
        now: Duration,
        flush_now: bool,
    ) -> bool {
        let Some((queue, identity)) = self.queues.get(topic_partition).zip(self.identity) else {
            return false;
        };
        if !self.limits.transactional || queue.acknowledged_id != Some(identity.id) {
            return false;
        }
        let is_due = self.linger_end(queue, flush_now).is_some_and(|due| due <= now);
        queue.sending.iter().any(|sending| !sending.in_flight)
            || (queue.sending.len() < IN_FLIGHT_MAX && is_due)
    }

    /// Takes a partition's next batch, which is then in flight; `None` if it needs a producer id and there is none.
    pub(crate) fn take(&mut self, topic_partition: &TopicPartition) -> Option<Batch> {
        let identity = self.identity;
        let queue = self.queues.get_mut(topic_partition)?;
        if queue.sending.iter().all(|sending| sending.in_flight) {
            let current = identity?;
            // A new producer id or epoch starts again at sequence 0.
            let (_, mut sequence) = queue
                .sequence
                .filter(|(known, _)| *known == current)
                .unwrap_or((current, 0));
            queue.sequence = Some((current, sequence));
            for earlier in &queue.sending {
                sequence = add_sequence(sequence, earlier.batch.header().record_count);
            }
            let mut forming = queue.forming.pop_front()?;
            forming.builder.producer(current.id, current.epoch, sequence);
            if self.limits.transactional {
                forming.builder.transactional();
            }
            queue.sending.push_back(SealedBatch {
                batch: forming.builder.finish(),
                waiting: forming.waiting,
                since: forming.since,
                in_flight: false,
                not_before: Duration::ZERO,
            });
            debug_assert!(
                queue.sending.len() <= IN_FLIGHT_MAX,
                "the broker can recognise each duplicate"
            );
        }
        let sending = queue.sending.iter_mut().find(|sending| !sending.in_flight)?;
        sending.in_flight = true;
        Some(sending.batch.clone())
    }

    /// Handles the result of a partition's first batch in flight. Returns `None` if the batch will be retried. Call it for
    /// all batches that were sent together before taking another one.
    pub(crate) fn done(
        &mut self,
        topic_partition: &TopicPartition,
        outcome: BatchOutcome,
        now: Duration,
    ) -> Option<CompletedBatch<W>> {
        let queue = self.queues.get_mut(topic_partition)?;
        let at = queue.sending.iter().position(|sending| sending.in_flight)?;
        if at > 0 {
            // An earlier batch will be repeated. This one is out of order, or will be recognised as a duplicate.
            queue.sending[at].in_flight = false;
            return None;
        }
        let mut sending = queue.sending.pop_front()?;
        queue.acknowledged_id = None;
        let error = match outcome {
            BatchOutcome::Written(base_offset) => {
                if let Some((identity, sequence)) = &mut queue.sequence {
                    *sequence = add_sequence(*sequence, sending.batch.header().record_count);
                    queue.acknowledged_id = Some(identity.id);
                }
                if queue.forming.is_empty() {
                    // Only the sequence has to be kept.
                    queue.forming.shrink_to_fit();
                    queue.sending.shrink_to_fit();
                }
                return Some((sending.waiting, Ok(base_offset)));
            }
            BatchOutcome::Retry(error) => {
                let after = now.saturating_sub(sending.since);
                if after < self.limits.delivery_timeout && self.abort_error.is_none() {
                    sending.in_flight = false;
                    sending.not_before = now + self.limits.backoff;
                    queue.sending.push_front(sending);
                    return None;
                }
                // It is unknown whether the batch was written, so its sequence cannot be given to another one.
                self.identity = None;
                Error::TimedOut {
                    after,
                    last: Box::new(error),
                }
            }
            BatchOutcome::Refused(error) => {
                // If the batch was refused for its content, nothing was written, and its sequence can be reused. If it
                // was refused for its sequence or its producer, the producer needs a new id.
                if error.code().is_none_or(is_producer_id_error) {
                    self.identity = None;
                }
                error
            }
        };
        Some((sending.waiting, Err(error)))
    }

    /// Fails batches that have waited too long for a producer id. If the user may not have one, no batch waits.
    pub(crate) fn expire(&mut self, error: &Error, now: Duration) -> Vec<CompletedBatch<W>> {
        let is_denied = error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
        let mut completed = Vec::new();
        for queue in self.queues.values_mut() {
            while let Some(batch) = queue.forming.pop_front_if(|batch| {
                is_denied || now.saturating_sub(batch.since) >= self.limits.delivery_timeout
            }) {
                completed.push((batch.waiting, Err(error.clone())));
            }
        }
        completed
    }

    /// Whether every record has its result.
    pub(crate) fn is_empty(&self) -> bool {
        self.queues
            .values()
            .all(|queue| queue.sending.is_empty() && queue.forming.is_empty())
    }
}

fn is_producer_id_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
            | ErrorCode::UNKNOWN_PRODUCER_ID
            | ErrorCode::INVALID_PRODUCER_EPOCH
            | ErrorCode::INVALID_PRODUCER_ID_MAPPING
            | ErrorCode::PRODUCER_FENCED
            | ErrorCode::UNKNOWN_SERVER_ERROR
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDENTITY: ProducerIdAndEpoch = ProducerIdAndEpoch { id: 7, epoch: 0 };

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn batches() -> RecordAccumulator<u32> {
        let mut batches = RecordAccumulator::new(BatchLimits {
            compression: Compression::None,
            batch_bytes: 200,
            linger: ms(5),
            delivery_timeout: ms(1000),
            backoff: ms(100),
            transactional: false,
        });
        batches.set_identity(IDENTITY);
        batches
    }

    fn topic_partition() -> TopicPartition {
        ("t".into(), 0)
    }

    fn record(size: usize) -> ProducerRecord {
        ProducerRecord {
            topic: "t".into(),
            value: Some(vec![b'x'; size].into()),
            ..Default::default()
        }
    }

    /// Adds a record; a batch that begins with it is called `name`. Returns the record's batch and its number there.
    fn add(
        batches: &mut RecordAccumulator<u32>,
        topic_partition: TopicPartition,
        size: usize,
        name: u32,
        now: Duration,
    ) -> (u32, i32) {
        let (name, number) = batches.add(topic_partition, &record(size), 0, || (name, now));
        (*name, number)
    }

    fn lost() -> Error {
        Error::NoLeader {
            topic: "t".into(),
            partition: 0,
        }
    }

    fn refused(code: ErrorCode) -> BatchOutcome {
        BatchOutcome::Refused(Error::check(String::new, code, None).unwrap_err())
    }

    #[test]
    fn a_batch_leaves_when_its_linger_is_over_or_another_one_has_begun_or_in_a_hurry() {
        let mut batches = batches();
        add(&mut batches, topic_partition(), 10, 1, ms(0));
        assert!(batches.ready(ms(4), false).is_empty());
        assert_eq!(batches.next_due(ms(4), false), Some(ms(5)));
        assert_eq!(batches.ready(ms(5), false), [topic_partition()]);
        assert_eq!(batches.ready(ms(0), true), [topic_partition()]);
        add(&mut batches, topic_partition(), 150, 2, ms(1));
        assert_eq!(batches.ready(ms(1), false), [topic_partition()]);
        assert_eq!(batches.take(&topic_partition()).unwrap().header().record_count, 1);
    }

    #[test]
    fn one_batch_of_a_partition_is_on_its_way_and_it_is_sent_again_with_the_same_sequence() {
        let mut batches = batches();
        add(&mut batches, topic_partition(), 10, 1, ms(0));
        assert_eq!(add(&mut batches, topic_partition(), 10, 2, ms(0)), (1, 1));
        let first = batches.take(&topic_partition()).unwrap();
        assert_eq!((first.header().producer_id, first.header().base_sequence), (7, 0));
        add(&mut batches, topic_partition(), 10, 3, ms(6));
        assert!(
            batches.ready(ms(99), true).is_empty(),
            "the first one is on its way"
        );
        assert!(
            batches
                .done(&topic_partition(), BatchOutcome::Retry(lost()), ms(100))
                .is_none()
        );
        assert!(
            batches.ready(ms(199), true).is_empty(),
            "it waits before it is sent again"
        );
        assert_eq!(batches.ready(ms(200), true), [topic_partition()]);
        assert_eq!(
            batches.take(&topic_partition()).unwrap().to_bytes(),
            first.to_bytes()
        );
        let completed = batches.done(&topic_partition(), BatchOutcome::Written(40), ms(210));
        assert!(matches!(completed, Some((1, Ok(40)))));
        assert_eq!(
            batches.take(&topic_partition()).unwrap().header().base_sequence,
            2
        );
        assert!(!batches.is_empty());
        let completed = batches.done(&topic_partition(), BatchOutcome::Written(-1), ms(220));
        assert!(matches!(completed, Some((3, Ok(-1)))));
        assert!(batches.is_empty());
    }

    #[test]
    fn a_sequence_is_free_again_when_the_batch_was_refused_for_its_content() {
        let mut batches = batches();
        add(&mut batches, topic_partition(), 10, 1, ms(0));
        batches.take(&topic_partition()).unwrap();
        let completed = batches.done(&topic_partition(), refused(ErrorCode::MESSAGE_TOO_LARGE), ms(1));
        assert!(matches!(completed, Some((1, Err(_)))));
        add(&mut batches, topic_partition(), 10, 2, ms(1));
        assert_eq!(
            batches.take(&topic_partition()).unwrap().header().base_sequence,
            0
        );
    }

    #[test]
    fn after_an_unknown_end_or_a_lost_sequence_everything_goes_on_under_another_identity() {
        for (outcome, at) in [
            (BatchOutcome::Retry(lost()), ms(1000)),
            (refused(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER), ms(1)),
        ] {
            let mut batches = batches();
            add(&mut batches, topic_partition(), 10, 1, ms(0));
            batches.take(&topic_partition()).unwrap();
            assert!(batches.done(&topic_partition(), outcome, at).is_some());
            add(&mut batches, topic_partition(), 10, 2, at);
            assert!(batches.needs_identity() && batches.take(&topic_partition()).is_none());
            batches.set_identity(ProducerIdAndEpoch { id: 8, epoch: 0 });
            let next = batches.take(&topic_partition()).unwrap();
            assert_eq!((next.header().producer_id, next.header().base_sequence), (8, 0));
        }
    }

    #[test]
    fn what_is_given_up_is_told_at_once_but_for_what_is_on_its_way_and_that_is_not_sent_again() {
        let mut batches = batches();
        add(&mut batches, topic_partition(), 10, 1, ms(0));
        batches.take(&topic_partition()).unwrap();
        add(&mut batches, topic_partition(), 10, 2, ms(0));
        add(&mut batches, ("u".into(), 0), 10, 3, ms(0));
        let completed: Vec<u32> = batches
            .abort_batches(&lost())
            .into_iter()
            .map(|(who, _)| who)
            .collect();
        assert_eq!(completed, [2, 3]);
        assert!(batches.abort_error().is_some() && !batches.is_empty());
        let completed = batches.done(&topic_partition(), BatchOutcome::Retry(lost()), ms(1));
        assert!(matches!(completed, Some((1, Err(_)))) && batches.is_empty());
        batches.set_identity(ProducerIdAndEpoch { id: 7, epoch: 1 });
        add(&mut batches, topic_partition(), 10, 4, ms(1));
        assert!(batches.abort_error().is_none());
        assert_eq!(
            batches.take(&topic_partition()).unwrap().header().base_sequence,
            0
        );
    }

    /// A transaction with the batches 0 to `count - 1` of one record each.
    fn transaction(count: u32) -> RecordAccumulator<u32> {
        let mut batches = batches();
        batches.limits.transactional = true;
        for name in 0..count {
            add(&mut batches, topic_partition(), 100, name, ms(0));
        }
        batches
    }

    /// Takes the batches that can be in flight together, and returns their sequences.
    fn take_all(batches: &mut RecordAccumulator<u32>) -> Vec<i32> {
        let mut taken = vec![batches.take(&topic_partition()).unwrap()];
        while batches.can_follow(&topic_partition(), ms(0), true) {
            taken.push(batches.take(&topic_partition()).unwrap());
        }
        taken.iter().map(|batch| batch.header().base_sequence).collect()
    }

    /// Returns the name of the batch that this outcome completes.
    fn respond(batches: &mut RecordAccumulator<u32>, outcome: BatchOutcome) -> Option<u32> {
        batches
            .done(&topic_partition(), outcome, ms(1))
            .map(|(name, _)| name)
    }

    #[test]
    fn only_a_transaction_has_five_batches_in_flight_and_only_once_the_broker_knows_its_producer() {
        for (is_transactional, together) in [(true, vec![1, 2, 3, 4, 5]), (false, vec![1])] {
            let mut batches = transaction(8);
            batches.limits.transactional = is_transactional;
            assert_eq!(take_all(&mut batches), [0]);
            assert_eq!(respond(&mut batches, BatchOutcome::Written(0)), Some(0));
            assert_eq!(take_all(&mut batches), together);
            assert!(batches.ready(ms(99), true).is_empty());
        }
    }

    #[test]
    fn the_batches_behind_a_repeated_one_are_repeated_in_order_whatever_their_results() {
        let mut batches = transaction(8);
        take_all(&mut batches);
        respond(&mut batches, BatchOutcome::Written(0));
        take_all(&mut batches);
        let outcomes = [
            BatchOutcome::Written(1),
            BatchOutcome::Retry(lost()),
            BatchOutcome::Written(3),
            refused(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER),
            BatchOutcome::Retry(lost()),
        ];
        let completed = outcomes.map(|outcome| respond(&mut batches, outcome));
        assert_eq!(completed, [Some(1), None, None, None, None]);
        assert!(!batches.needs_identity() && batches.ready(ms(100), true).is_empty());
        assert_eq!(batches.ready(ms(101), true), [topic_partition()]);
        assert_eq!(take_all(&mut batches), [2]);
        assert_eq!(respond(&mut batches, BatchOutcome::Written(2)), Some(2));
        assert_eq!(take_all(&mut batches), [3, 4, 5, 6, 7]);
        for name in 3..8 {
            assert_eq!(
                respond(&mut batches, BatchOutcome::Written(name.into())),
                Some(name)
            );
        }
        assert!(batches.is_empty());
    }

    #[test]
    fn after_a_refusal_in_a_transaction_each_batch_gets_a_result_and_the_next_epoch_has_no_gap() {
        let mut batches = transaction(4);
        take_all(&mut batches);
        respond(&mut batches, BatchOutcome::Written(0));
        assert_eq!(take_all(&mut batches), [1, 2, 3]);
        assert_eq!(
            respond(&mut batches, refused(ErrorCode::MESSAGE_TOO_LARGE)),
            Some(1)
        );
        assert!(batches.abort_batches(&lost()).is_empty());
        assert_eq!(respond(&mut batches, BatchOutcome::Retry(lost())), Some(2));
        let out_of_order = refused(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
        assert_eq!(respond(&mut batches, out_of_order), Some(3));
        assert!(batches.is_empty());
        batches.set_identity(ProducerIdAndEpoch { id: 7, epoch: 1 });
        add(&mut batches, topic_partition(), 100, 4, ms(0));
        assert_eq!(take_all(&mut batches), [0]);
    }

    #[test]
    fn batches_stop_lingering_on_demand_and_later_ones_linger_again() {
        let mut batches = transaction(1);
        batches.stop_lingering();
        add(&mut batches, ("u".into(), 0), 10, 1, ms(0));
        assert_eq!(batches.ready(ms(0), false), [topic_partition()]);
    }

    #[test]
    fn what_never_left_is_given_up_after_its_time() {
        let mut batches = batches();
        add(&mut batches, topic_partition(), 10, 1, ms(0));
        assert!(batches.expire(&lost(), ms(999)).is_empty());
        assert_eq!(batches.expire(&lost(), ms(1000)).len(), 1);
        assert!(batches.is_empty());
    }
}
