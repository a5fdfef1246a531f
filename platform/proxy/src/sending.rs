//! Passes records to the producer, and retries those that failed because of another record or a deleted topic.
//!
//! Records of many requests share a batch, and a broker refuses a whole batch for one bad record. Nothing of it is
//! stored then, so each of its records is sent again in a batch of its own.

use std::collections::BTreeSet;
use std::time::Instant;

use klamm_client::producer::{Delivery, ProducerRecord, RecordMetadata};
use klamm_client::{Error, Producer};
use klamm_protocol::ErrorCode;

use crate::callers::Session;
use crate::failure::{KAFKA_RETRIABLE, ProxyError};
use crate::limits;

/// How many records one request retries at a time. Other requests retry theirs in between.
const RETRIES_IN_FLIGHT_MAX: usize = 64;

/// A record in flight.
pub(crate) struct PendingRecord {
    record: ProducerRecord,
    delivery: Result<Delivery, Error>,
}

/// A record, and how one attempt to write it has ended.
pub(crate) struct SendAttempt {
    record: ProducerRecord,
    result: Result<RecordMetadata, Error>,
}

/// Gives a record to the producer. Its topic has `count` partitions.
pub(crate) async fn send(session: &Session, record: ProducerRecord, count: i32) -> PendingRecord {
    send_with(&session.producer, session, record, count).await
}

async fn send_with(
    producer: &Producer,
    session: &Session,
    record: ProducerRecord,
    count: i32,
) -> PendingRecord {
    let mut placed = record.clone();
    if placed.partition.is_none() && placed.key.is_none() {
        placed.partition = session.sticky_partition(&placed.topic, placed.size_bytes(), count);
    }
    let delivery = producer.send(placed).await;
    PendingRecord { record, delivery }
}

impl PendingRecord {
    pub(crate) async fn end(self) -> SendAttempt {
        let result = match self.delivery {
            Ok(delivery) => delivery.written().await,
            Err(error) => Err(error),
        };
        let record = self.record;
        SendAttempt { record, result }
    }
}

impl SendAttempt {
    /// Whether the record is not stored, and the cause may be another record, or a deleted topic that a write creates again.
    pub(crate) fn should_retry(&self) -> bool {
        matches!(
            self.result,
            Err(Error::NoTopic { .. }
                | Error::Refused {
                    code: ErrorCode::INVALID_RECORD
                        | ErrorCode::INVALID_TIMESTAMP
                        | ErrorCode::MESSAGE_TOO_LARGE
                        | ErrorCode::RECORD_LIST_TOO_LARGE,
                    ..
                })
        )
    }
}

/// The final results of one request's records, which are all for one topic.
pub(crate) async fn settle(
    session: &Session,
    attempts: Vec<SendAttempt>,
) -> Vec<Result<RecordMetadata, ProxyError>> {
    let result = |attempt: &SendAttempt| attempt.result.clone().map_err(ProxyError::from);
    let mut results: Vec<_> = attempts.iter().map(result).collect();
    if attempts.iter().any(SendAttempt::should_retry) {
        Box::pin(repeat(session, &attempts, &mut results)).await;
    }
    results
}

async fn repeat(
    session: &Session,
    attempts: &[SendAttempt],
    results: &mut [Result<RecordMetadata, ProxyError>],
) {
    let retriable = |why: &str| {
        let message = format!("the record's batch was refused, and {why}");
        ProxyError::new(KAFKA_RETRIABLE, message)
    };
    let (mut again, mut later_keys) = (Vec::new(), BTreeSet::new());
    for (index, attempt) in attempts.iter().enumerate().rev() {
        let key = attempt.record.key.as_deref();
        if attempt.result.is_ok() {
            later_keys.extend(key);
        } else if attempt.should_retry() {
            if key.is_some_and(|key| later_keys.contains(key)) {
                // Compaction would keep the older value.
                results[index] = Err(retriable("a later record with its key is already written"));
            } else {
                again.push(index);
            }
        }
    }
    again.reverse();
    let began = Instant::now();
    let count = session.partitions(&attempts[0].record.topic, None).await;
    for indexes in again.chunks(RETRIES_IN_FLIGHT_MAX) {
        let count = if began.elapsed() < limits::DELIVERY {
            count.clone()
        } else {
            Err(retriable("no time was left to send it alone: send it again"))
        };
        let mut sent = Vec::new();
        for &index in indexes {
            match &count {
                Ok(count) => {
                    let record = attempts[index].record.clone();
                    sent.push((
                        index,
                        send_with(&session.unbatched, session, record, *count).await,
                    ));
                }
                Err(failure) => results[index] = Err(failure.clone()),
            }
        }
        for (index, sending) in sent {
            results[index] = sending.end().await.result.map_err(ProxyError::from);
        }
    }
}
