//! The I/O-free core of a producer: forms batches, chooses the next ones to send, and handles their results.
//!
//! Order is kept because each partition has at most one batch in flight. That one is repeated with the same sequence
//! until the broker accepts or refuses it; only then does the next one get its sequence (KIP-98). So sequences have
//! no gaps, whatever is lost on the way.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use klamm_protocol::record::{Batch, BatchBuilder, Compression, HeaderRef, add_sequence};
use klamm_protocol::{ErrorCode, Str};

use super::record::ProducerRecord;
use crate::Error;

/// Topic and partition.
pub type Place = (Str, i32);

/// The producer id and epoch from the broker, by which it recognises repeated batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Producer id.
    pub id: i64,
    /// Producer epoch.
    pub epoch: i16,
}

/// Limits and times for batches.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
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
pub enum Outcome {
    /// The batch is in the log, beginning at this offset; -1 if the broker no longer knows the offset.
    Written(i64),
    /// The result is unknown, or the broker cannot accept the batch now: repeat it.
    Again(Error),
    /// The broker refuses it.
    Refused(Error),
}

/// The result of a batch: its first offset (-1 if that is unknown), or an error. `W` stands for the senders of its records.
pub type Told<W> = (W, Result<i64, Error>);

struct Forming<W> {
    builder: BatchBuilder,
    records: i32,
    waiting: W,
    since: Duration,
}

struct Sending<W> {
    batch: Batch,
    waiting: W,
    since: Duration,
    on_its_way: bool,
    not_before: Duration,
}

struct Queue<W> {
    sending: Option<Sending<W>>,
    /// Batches in order; only the last one takes more records.
    forming: VecDeque<Forming<W>>,
    /// The sequence of the next batch, under this identity.
    sequence: Option<(Identity, i32)>,
}

impl<W> Default for Queue<W> {
    fn default() -> Self {
        Queue {
            sending: None,
            forming: VecDeque::new(),
            sequence: None,
        }
    }
}

/// The records that a producer has not delivered yet. Times count from the producer's start.
pub struct Batches<W> {
    limits: Limits,
    identity: Option<Identity>,
    queues: BTreeMap<Place, Queue<W>>,
    /// Set after a lost record in a transaction, which can then only be aborted: nothing is sent until there is a new
    /// identity.
    given_up: Option<Error>,
}

impl<W> Batches<W> {
    /// Starts without any records.
    pub fn new(limits: Limits) -> Batches<W> {
        Batches {
            limits,
            identity: None,
            queues: BTreeMap::new(),
            given_up: None,
        }
    }

    /// Adds a record to the last batch of its partition. If it needs a new batch, `begin` gives that its `W` and its time.
    /// Returns the batch's `W`, and the record's number in the batch.
    pub fn add(
        &mut self,
        place: Place,
        record: &ProducerRecord,
        timestamp_ms: i64,
        begin: impl FnOnce() -> (W, Duration),
    ) -> (&mut W, i32) {
        let queue = self.queues.entry(place).or_default();
        let fits = |batch: &Forming<W>| batch.builder.size() + record.size_bytes() <= self.limits.batch_bytes;
        if !queue.forming.back().is_some_and(fits) {
            let (waiting, since) = begin();
            queue.forming.push_back(Forming {
                builder: BatchBuilder::new(self.limits.compression),
                records: 0,
                waiting,
                since,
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

    /// Whether batches could be sent, but lack an identity.
    pub fn needs_identity(&self) -> bool {
        self.identity.is_none()
    }

    /// Sends later batches under this identity; those already in flight keep theirs.
    pub fn identify(&mut self, identity: Identity) {
        self.identity = Some(identity);
        self.given_up = None;
    }

    /// The error that stopped sending, until there is a new identity.
    pub fn given_up(&self) -> Option<&Error> {
        self.given_up.as_ref()
    }

    /// Drops all batches that are not in flight, and does not repeat those that are. Sends nothing until there is a
    /// new identity.
    pub fn give_up(&mut self, error: &Error) -> Vec<Told<W>> {
        self.given_up.get_or_insert_with(|| error.clone());
        self.identity = None;
        let mut waiting = Vec::new();
        for queue in self.queues.values_mut() {
            if let Some(sending) = queue.sending.take_if(|sending| !sending.on_its_way) {
                waiting.push(sending.waiting);
            }
            waiting.extend(queue.forming.drain(..).map(|batch| batch.waiting));
        }
        waiting
            .into_iter()
            .map(|waiting| (waiting, Err(error.clone())))
            .collect()
    }

    /// The partitions whose next batch can be sent now. With `hurry`, batches do not wait for more records.
    pub fn ready(&self, now: Duration, hurry: bool) -> Vec<Place> {
        let ready = self
            .queues
            .iter()
            .filter(|(_, queue)| self.due(queue, hurry).is_some_and(|due| due <= now));
        ready.map(|(place, _)| place.clone()).collect()
    }

    /// When the next batch can be sent, of those that cannot be sent now.
    pub fn next_due(&self, now: Duration, hurry: bool) -> Option<Duration> {
        self.queues
            .values()
            .filter_map(|queue| self.due(queue, hurry))
            .filter(|due| *due > now)
            .min()
    }

    fn due(&self, queue: &Queue<W>, hurry: bool) -> Option<Duration> {
        match &queue.sending {
            Some(sending) if sending.on_its_way => None,
            Some(sending) => Some(sending.not_before),
            None => {
                let first = queue.forming.front()?;
                let closed = queue.forming.len() > 1;
                let linger = if closed || hurry {
                    Duration::ZERO
                } else {
                    self.limits.linger
                };
                Some(first.since + linger)
            }
        }
    }

    /// Takes a partition's next batch, which is then in flight; `None` without an identity for it.
    pub fn take(&mut self, place: &Place) -> Option<Batch> {
        let identity = self.identity;
        let queue = self.queues.get_mut(place)?;
        if queue.sending.is_none() {
            let current = identity?;
            // A new identity starts again at sequence 0.
            let (_, sequence) = queue
                .sequence
                .filter(|(known, _)| *known == current)
                .unwrap_or((current, 0));
            queue.sequence = Some((current, sequence));
            let mut forming = queue.forming.pop_front()?;
            forming.builder.producer(current.id, current.epoch, sequence);
            if self.limits.transactional {
                forming.builder.transactional();
            }
            queue.sending = Some(Sending {
                batch: forming.builder.finish(),
                waiting: forming.waiting,
                since: forming.since,
                on_its_way: false,
                not_before: Duration::ZERO,
            });
        }
        let sending = queue.sending.as_mut()?;
        sending.on_its_way = true;
        Some(sending.batch.clone())
    }

    /// Takes the result of the batch in flight. Returns `None` if the batch is to be sent again.
    pub fn done(&mut self, place: &Place, outcome: Outcome, now: Duration) -> Option<Told<W>> {
        let queue = self.queues.get_mut(place)?;
        let mut sending = queue.sending.take()?;
        let error = match outcome {
            Outcome::Written(base_offset) => {
                if let Some((_, sequence)) = &mut queue.sequence {
                    *sequence = add_sequence(*sequence, sending.batch.header().record_count);
                }
                if queue.forming.is_empty() {
                    // Only the sequence has to be kept.
                    queue.forming.shrink_to_fit();
                }
                return Some((sending.waiting, Ok(base_offset)));
            }
            Outcome::Again(error) => {
                let after = now.saturating_sub(sending.since);
                if after < self.limits.delivery_timeout && self.given_up.is_none() {
                    sending.on_its_way = false;
                    sending.not_before = now + self.limits.backoff;
                    queue.sending = Some(sending);
                    return None;
                }
                // It is unknown whether the batch was written, so its sequence cannot be given to another one.
                self.identity = None;
                Error::TimedOut {
                    after,
                    last: Box::new(error),
                }
            }
            Outcome::Refused(error) => {
                // If the batch was refused for its content, nothing was written, and its sequence can be reused. If
                // it was refused for its sequence or its producer, this identity is useless.
                if error.code().is_none_or(is_about_identity) {
                    self.identity = None;
                }
                error
            }
        };
        Some((sending.waiting, Err(error)))
    }

    /// Drops batches that have waited too long for an identity.
    pub fn expire(&mut self, error: &Error, now: Duration) -> Vec<Told<W>> {
        let mut told = Vec::new();
        for queue in self.queues.values_mut() {
            while let Some(batch) = queue
                .forming
                .pop_front_if(|batch| now.saturating_sub(batch.since) >= self.limits.delivery_timeout)
            {
                told.push((batch.waiting, Err(error.clone())));
            }
        }
        told
    }

    /// Whether every record has its result.
    pub fn is_empty(&self) -> bool {
        self.queues
            .values()
            .all(|queue| queue.sending.is_none() && queue.forming.is_empty())
    }
}

fn is_about_identity(code: ErrorCode) -> bool {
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

    const IDENTITY: Identity = Identity { id: 7, epoch: 0 };

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn batches() -> Batches<u32> {
        let mut batches = Batches::new(Limits {
            compression: Compression::None,
            batch_bytes: 200,
            linger: ms(5),
            delivery_timeout: ms(1000),
            backoff: ms(100),
            transactional: false,
        });
        batches.identify(IDENTITY);
        batches
    }

    fn place() -> Place {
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
    fn add(batches: &mut Batches<u32>, place: Place, size: usize, name: u32, now: Duration) -> (u32, i32) {
        let (name, number) = batches.add(place, &record(size), 0, || (name, now));
        (*name, number)
    }

    fn lost() -> Error {
        Error::NoLeader {
            topic: "t".into(),
            partition: 0,
        }
    }

    fn refused(code: ErrorCode) -> Outcome {
        Outcome::Refused(Error::check(String::new, code, None).unwrap_err())
    }

    #[test]
    fn a_batch_leaves_when_its_linger_is_over_or_another_one_has_begun_or_in_a_hurry() {
        let mut batches = batches();
        add(&mut batches, place(), 10, 1, ms(0));
        assert!(batches.ready(ms(4), false).is_empty());
        assert_eq!(batches.next_due(ms(4), false), Some(ms(5)));
        assert_eq!(batches.ready(ms(5), false), [place()]);
        assert_eq!(batches.ready(ms(0), true), [place()]);
        add(&mut batches, place(), 150, 2, ms(1));
        assert_eq!(batches.ready(ms(1), false), [place()]);
        assert_eq!(batches.take(&place()).unwrap().header().record_count, 1);
    }

    #[test]
    fn one_batch_of_a_partition_is_on_its_way_and_it_is_sent_again_with_the_same_sequence() {
        let mut batches = batches();
        add(&mut batches, place(), 10, 1, ms(0));
        assert_eq!(add(&mut batches, place(), 10, 2, ms(0)), (1, 1));
        let first = batches.take(&place()).unwrap();
        assert_eq!((first.header().producer_id, first.header().base_sequence), (7, 0));
        add(&mut batches, place(), 10, 3, ms(6));
        assert!(
            batches.ready(ms(99), true).is_empty(),
            "the first one is on its way"
        );
        assert!(batches.done(&place(), Outcome::Again(lost()), ms(100)).is_none());
        assert!(
            batches.ready(ms(199), true).is_empty(),
            "it waits before it is sent again"
        );
        assert_eq!(batches.ready(ms(200), true), [place()]);
        assert_eq!(batches.take(&place()).unwrap().to_bytes(), first.to_bytes());
        let told = batches.done(&place(), Outcome::Written(40), ms(210));
        assert!(matches!(told, Some((1, Ok(40)))));
        assert_eq!(batches.take(&place()).unwrap().header().base_sequence, 2);
        assert!(!batches.is_empty());
        let told = batches.done(&place(), Outcome::Written(-1), ms(220));
        assert!(matches!(told, Some((3, Ok(-1)))));
        assert!(batches.is_empty());
    }

    #[test]
    fn a_sequence_is_free_again_when_the_batch_was_refused_for_its_content() {
        let mut batches = batches();
        add(&mut batches, place(), 10, 1, ms(0));
        batches.take(&place()).unwrap();
        let told = batches.done(&place(), refused(ErrorCode::MESSAGE_TOO_LARGE), ms(1));
        assert!(matches!(told, Some((1, Err(_)))));
        add(&mut batches, place(), 10, 2, ms(1));
        assert_eq!(batches.take(&place()).unwrap().header().base_sequence, 0);
    }

    #[test]
    fn after_an_unknown_end_or_a_lost_sequence_everything_goes_on_under_another_identity() {
        for (outcome, at) in [
            (Outcome::Again(lost()), ms(1000)),
            (refused(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER), ms(1)),
        ] {
            let mut batches = batches();
            add(&mut batches, place(), 10, 1, ms(0));
            batches.take(&place()).unwrap();
            assert!(batches.done(&place(), outcome, at).is_some());
            add(&mut batches, place(), 10, 2, at);
            assert!(batches.needs_identity() && batches.take(&place()).is_none());
            batches.identify(Identity { id: 8, epoch: 0 });
            let next = batches.take(&place()).unwrap();
            assert_eq!((next.header().producer_id, next.header().base_sequence), (8, 0));
        }
    }

    #[test]
    fn what_is_given_up_is_told_at_once_but_for_what_is_on_its_way_and_that_is_not_sent_again() {
        let mut batches = batches();
        add(&mut batches, place(), 10, 1, ms(0));
        batches.take(&place()).unwrap();
        add(&mut batches, place(), 10, 2, ms(0));
        add(&mut batches, ("u".into(), 0), 10, 3, ms(0));
        let told: Vec<u32> = batches.give_up(&lost()).into_iter().map(|(who, _)| who).collect();
        assert_eq!(told, [2, 3]);
        assert!(batches.given_up().is_some() && !batches.is_empty());
        let told = batches.done(&place(), Outcome::Again(lost()), ms(1));
        assert!(matches!(told, Some((1, Err(_)))) && batches.is_empty());
        batches.identify(Identity { id: 7, epoch: 1 });
        add(&mut batches, place(), 10, 4, ms(1));
        assert!(batches.given_up().is_none());
        assert_eq!(batches.take(&place()).unwrap().header().base_sequence, 0);
    }

    #[test]
    fn what_never_left_is_given_up_after_its_time() {
        let mut batches = batches();
        add(&mut batches, place(), 10, 1, ms(0));
        assert!(batches.expire(&lost(), ms(999)).is_empty());
        assert_eq!(batches.expire(&lost(), ms(1000)).len(), 1);
        assert!(batches.is_empty());
    }
}
