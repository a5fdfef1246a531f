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

/// The result for a record's sender: its offset, or an error. `W` identifies the sender.
pub type Told<W> = (W, Result<i64, Error>);

struct Forming<W> {
    builder: BatchBuilder,
    waiting: Vec<W>,
    since: Duration,
}

struct Sending<W> {
    batch: Batch,
    waiting: Vec<W>,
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

    /// Adds a record to the batch of its partition.
    pub fn add(&mut self, place: Place, record: &ProducerRecord, unix_ms: i64, waiting: W, now: Duration) {
        let Limits {
            batch_bytes,
            compression,
            ..
        } = self.limits;
        let queue = self.queues.entry(place).or_default();
        let full = |batch: &&mut Forming<W>| batch.builder.size() + record.size_bytes() <= batch_bytes;
        if queue.forming.back_mut().filter(full).is_none() {
            queue.forming.push_back(Forming {
                builder: BatchBuilder::new(compression),
                waiting: Vec::new(),
                since: now,
            });
        }
        let batch = queue.forming.back_mut().expect("one was put there");
        let headers: Vec<HeaderRef<'_>> = record
            .headers
            .iter()
            .map(|(name, value)| (&**name, value.as_deref()))
            .collect();
        let timestamp_ms = record.timestamp_ms.unwrap_or(unix_ms);
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        batch
            .builder
            .append_with_headers(timestamp_ms, key, value, &headers);
        batch.waiting.push(waiting);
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
                waiting.extend(sending.waiting);
            }
            waiting.extend(queue.forming.drain(..).flat_map(|batch| batch.waiting));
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

    /// When the next batch can be sent.
    pub fn next_due(&self, hurry: bool) -> Option<Duration> {
        self.queues
            .values()
            .filter_map(|queue| self.due(queue, hurry))
            .min()
    }

    fn due(&self, queue: &Queue<W>, hurry: bool) -> Option<Duration> {
        match &queue.sending {
            Some(sending) if sending.on_its_way => None,
            Some(sending) => Some(sending.not_before),
            None => {
                let first = queue.forming.front()?;
                let closed = queue.forming.len() > 1 || first.builder.size() >= self.limits.batch_bytes;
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

    /// Handles the result of the batch in flight; returns the results for its records.
    pub fn done(&mut self, place: &Place, outcome: Outcome, now: Duration) -> Vec<Told<W>> {
        let Some(queue) = self.queues.get_mut(place) else {
            return Vec::new();
        };
        let Some(mut sending) = queue.sending.take() else {
            return Vec::new();
        };
        let error = match outcome {
            Outcome::Written(base_offset) => {
                if let Some((_, sequence)) = &mut queue.sequence {
                    *sequence = add_sequence(*sequence, sending.batch.header().record_count);
                }
                let offset = |i: i64| if base_offset < 0 { -1 } else { base_offset + i };
                if queue.forming.is_empty() {
                    // Only the sequence has to be kept.
                    queue.forming.shrink_to_fit();
                }
                return (0..)
                    .zip(sending.waiting)
                    .map(|(i, waiting)| (waiting, Ok(offset(i))))
                    .collect();
            }
            Outcome::Again(error) => {
                let after = now.saturating_sub(sending.since);
                if after < self.limits.delivery_timeout && self.given_up.is_none() {
                    sending.on_its_way = false;
                    sending.not_before = now + self.limits.backoff;
                    queue.sending = Some(sending);
                    return Vec::new();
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
        sending
            .waiting
            .into_iter()
            .map(|waiting| (waiting, Err(error.clone())))
            .collect()
    }

    /// Drops batches that have waited too long for an identity.
    pub fn expire(&mut self, error: &Error, now: Duration) -> Vec<Told<W>> {
        let mut told = Vec::new();
        for queue in self.queues.values_mut() {
            while let Some(batch) = queue
                .forming
                .pop_front_if(|batch| now.saturating_sub(batch.since) >= self.limits.delivery_timeout)
            {
                told.extend(
                    batch
                        .waiting
                        .into_iter()
                        .map(|waiting| (waiting, Err(error.clone()))),
                );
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
        batches.add(place(), &record(10), 0, 1, ms(0));
        assert!(batches.ready(ms(4), false).is_empty());
        assert_eq!(batches.next_due(false), Some(ms(5)));
        assert_eq!(batches.ready(ms(5), false), [place()]);
        assert_eq!(batches.ready(ms(0), true), [place()]);
        batches.add(place(), &record(150), 0, 2, ms(1));
        assert_eq!(batches.ready(ms(1), false), [place()]);
        assert_eq!(batches.take(&place()).unwrap().header().record_count, 1);
    }

    #[test]
    fn one_batch_of_a_partition_is_on_its_way_and_it_is_sent_again_with_the_same_sequence() {
        let mut batches = batches();
        batches.add(place(), &record(10), 0, 1, ms(0));
        batches.add(place(), &record(10), 0, 2, ms(0));
        let first = batches.take(&place()).unwrap();
        assert_eq!((first.header().producer_id, first.header().base_sequence), (7, 0));
        batches.add(place(), &record(10), 0, 3, ms(6));
        assert!(
            batches.ready(ms(99), true).is_empty(),
            "the first one is on its way"
        );
        assert!(batches.done(&place(), Outcome::Again(lost()), ms(100)).is_empty());
        assert!(
            batches.ready(ms(199), true).is_empty(),
            "it waits before it is sent again"
        );
        assert_eq!(batches.ready(ms(200), true), [place()]);
        assert_eq!(batches.take(&place()).unwrap().to_bytes(), first.to_bytes());
        let told = batches.done(&place(), Outcome::Written(40), ms(210));
        let told: Vec<_> = told
            .into_iter()
            .map(|(who, offset)| (who, offset.unwrap()))
            .collect();
        assert_eq!(told, [(1, 40), (2, 41)]);
        assert_eq!(batches.take(&place()).unwrap().header().base_sequence, 2);
        assert!(!batches.is_empty());
        assert_eq!(
            batches.done(&place(), Outcome::Written(-1), ms(220))[0]
                .1
                .as_ref()
                .unwrap(),
            &-1
        );
        assert!(batches.is_empty());
    }

    #[test]
    fn a_sequence_is_free_again_when_the_batch_was_refused_for_its_content() {
        let mut batches = batches();
        batches.add(place(), &record(10), 0, 1, ms(0));
        batches.take(&place()).unwrap();
        assert!(
            batches.done(&place(), refused(ErrorCode::MESSAGE_TOO_LARGE), ms(1))[0]
                .1
                .is_err()
        );
        batches.add(place(), &record(10), 0, 2, ms(1));
        assert_eq!(batches.take(&place()).unwrap().header().base_sequence, 0);
    }

    #[test]
    fn after_an_unknown_end_or_a_lost_sequence_everything_goes_on_under_another_identity() {
        for (outcome, at) in [
            (Outcome::Again(lost()), ms(1000)),
            (refused(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER), ms(1)),
        ] {
            let mut batches = batches();
            batches.add(place(), &record(10), 0, 1, ms(0));
            batches.take(&place()).unwrap();
            assert_eq!(batches.done(&place(), outcome, at).len(), 1);
            batches.add(place(), &record(10), 0, 2, at);
            assert!(batches.needs_identity() && batches.take(&place()).is_none());
            batches.identify(Identity { id: 8, epoch: 0 });
            let next = batches.take(&place()).unwrap();
            assert_eq!((next.header().producer_id, next.header().base_sequence), (8, 0));
        }
    }

    #[test]
    fn what_is_given_up_is_told_at_once_but_for_what_is_on_its_way_and_that_is_not_sent_again() {
        let mut batches = batches();
        batches.add(place(), &record(10), 0, 1, ms(0));
        batches.take(&place()).unwrap();
        batches.add(place(), &record(10), 0, 2, ms(0));
        batches.add(("u".into(), 0), &record(10), 0, 3, ms(0));
        let told: Vec<u32> = batches.give_up(&lost()).into_iter().map(|(who, _)| who).collect();
        assert_eq!(told, [2, 3]);
        assert!(batches.given_up().is_some() && !batches.is_empty());
        let told = batches.done(&place(), Outcome::Again(lost()), ms(1));
        assert!(told[0].0 == 1 && told[0].1.is_err() && batches.is_empty());
        batches.identify(Identity { id: 7, epoch: 1 });
        batches.add(place(), &record(10), 0, 4, ms(1));
        assert!(batches.given_up().is_none());
        assert_eq!(batches.take(&place()).unwrap().header().base_sequence, 0);
    }

    #[test]
    fn what_never_left_is_given_up_after_its_time() {
        let mut batches = batches();
        batches.add(place(), &record(10), 0, 1, ms(0));
        assert!(batches.expire(&lost(), ms(999)).is_empty());
        assert_eq!(batches.expire(&lost(), ms(1000)).len(), 1);
        assert!(batches.is_empty());
    }
}
