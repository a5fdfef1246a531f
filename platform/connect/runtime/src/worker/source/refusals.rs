//! Leaves out the records that a broker refuses, for a source with `errors.tolerance=all` (KIP-779).
//!
//! A refusal aborts the whole transaction, and concerns a batch, not one record. So a task that has had one keeps the
//! records of each poll until they are written. After a refusal, it tries them one by one in transactions that it aborts,
//! and then writes those that have passed.

use klamm_client::admin::NewTopic;
use klamm_client::producer::{Delivery, ProducerRecord};
use klamm_client::{Admin, Error, check_topic_name};
use klamm_monitoring::account::Reason;
use klamm_protocol::{ErrorCode, Str};

use super::{OutgoingItem, SourceWriter};
use crate::ConnectError;
use crate::worker::topic_limits::TopicLimits;

/// Whether a broker has refused a record for its content. A broker that refuses all writes, as on a standby, has another
/// error.
pub(in crate::worker) fn is_record_refusal(error: &Error) -> bool {
    matches!(
        error.code(),
        Some(
            ErrorCode::MESSAGE_TOO_LARGE
                | ErrorCode::RECORD_LIST_TOO_LARGE
                | ErrorCode::INVALID_RECORD
                | ErrorCode::INVALID_TIMESTAMP
        )
    )
}

/// A source's record names its topic, so a refusal of the topic is one of the record.
pub(super) fn is_record_or_topic_refusal(error: &Error) -> bool {
    is_record_refusal(error)
        || matches!(
            error.code(),
            Some(ErrorCode::INVALID_TOPIC_EXCEPTION | ErrorCode::TOPIC_AUTHORIZATION_FAILED)
        )
}

/// Tells a refusal of a record from the errors that end the attempt.
fn refusal_in<T>(result: Result<T, ConnectError>) -> Result<Result<T, Error>, ConnectError> {
    match result {
        Err(ConnectError::Kafka(error)) if is_record_or_topic_refusal(&error) => Ok(Err(error)),
        result => result.map(Ok),
    }
}

/// A refusal, with the index of the first item that may have caused it.
struct BatchRefusal {
    first_suspect: usize,
    error: Error,
}

/// Waits for records, each with its index.
async fn first_refusal(
    deliveries: &mut Vec<(usize, Delivery)>,
) -> Result<Option<BatchRefusal>, ConnectError> {
    let mut failures = Vec::new();
    for (index, delivery) in deliveries.drain(..) {
        failures.extend(delivery.written().await.err().map(|error| (index, error)));
    }
    let Some((first_suspect, first_error)) = failures.first().cloned() else {
        return Ok(None);
    };
    // The other batches of the transaction may fail only because this one has.
    let mut errors = failures.into_iter().map(|(_, error)| error);
    let error = errors.find(is_record_or_topic_refusal).ok_or(first_error)?;
    Ok(Some(BatchRefusal { first_suspect, error }))
}

impl SourceWriter<'_> {
    /// Prepares a topic for its first record. If the task tolerates errors, returns why the topic takes none.
    pub(super) async fn prepare_or_refuse_topic(
        &mut self,
        topic: &Str,
    ) -> Result<Option<String>, ConnectError> {
        if !self.pipeline.tolerant {
            return self.prepare_topic(topic).await.map(|()| None);
        }
        if let Err(error) = check_topic_name(topic) {
            return Ok(Some(error.to_string()));
        }
        if let Err(denial) = self.check_write_right(topic) {
            // An owner whose login has ended has no right at all, which is no fault of a record.
            let owner = self.context.shared.owner(&self.context.settings)?;
            if owner.is_some_and(|owner| owner.check_login().is_err()) {
                return Err(denial);
            }
            return Ok(Some(denial.to_string()));
        }
        if let Some(error) = self.name_refusal(topic).await? {
            return Ok(Some(error.to_string()));
        }
        let prepared = refusal_in(self.prepare_topic(topic).await)?;
        Ok(prepared.err().map(|error| error.to_string()))
    }

    /// Why a missing topic cannot have its name, such as `a_b` beside `a.b`. A producer is not told that, and would wait for
    /// the topic until its time is up.
    async fn name_refusal(&self, topic: &Str) -> Result<Option<Error>, ConnectError> {
        if TopicLimits::read(&self.context.shared.cluster, topic)
            .await
            .is_some()
        {
            return Ok(None);
        }
        let new = NewTopic {
            name: topic.clone(),
            ..NewTopic::default()
        };
        let admin = Admin::new(self.cluster.clone());
        let validated = admin.create_topics(&[new], true).await?;
        let mut errors = validated.into_iter().filter_map(|(_, result)| result.err());
        Ok(errors.find(|error| error.code() == Some(ErrorCode::INVALID_TOPIC_EXCEPTION)))
    }

    /// Writes the items of a poll, which are all that the transaction has, without the records that a broker refuses.
    pub(super) async fn write_accepted(&mut self, mut items: Vec<OutgoingItem>) -> Result<(), ConnectError> {
        let mut shares_batches = true;
        while let Some(refusal) = self.try_write(&items, shares_batches).await? {
            self.abort().await?;
            let count = items.len();
            for item in items.split_off(refusal.first_suspect) {
                if let OutgoingItem::Record(record) = &item
                    && let Err(error) = self.probe(record).await?
                {
                    self.pipeline
                        .leave_out(&record.topic, Reason::REFUSED, error.to_string())?;
                    self.abort().await?;
                    continue;
                }
                items.push(item);
            }
            self.abort().await?;
            // Each record passes alone, so a batch has exceeded a limit that the task does not know.
            if items.len() == count && !std::mem::take(&mut shares_batches) {
                return Err(refusal.error.into());
            }
        }
        Ok(())
    }

    /// Writes items, and waits until the brokers have all.
    async fn try_write(
        &mut self,
        items: &[OutgoingItem],
        shares_batches: bool,
    ) -> Result<Option<BatchRefusal>, ConnectError> {
        let mut deliveries = Vec::new();
        for (index, item) in items.iter().enumerate() {
            let is_notice = matches!(item, OutgoingItem::StaleNotice { .. });
            // For a notice, the topic's end has to be after the earlier records.
            if is_notice || !shares_batches {
                self.producer.flush().await?;
                if let Some(refusal) = first_refusal(&mut deliveries).await? {
                    return Ok(Some(refusal));
                }
            }
            match item {
                OutgoingItem::StaleNotice { topic, cause } => self.publish_notice(topic, cause).await?,
                OutgoingItem::Record(record) => match refusal_in(self.write(record.clone()).await)? {
                    Ok(delivery) => deliveries.push((index, delivery)),
                    Err(error) => {
                        let first_suspect = deliveries.first().map_or(index, |(first, _)| *first);
                        return Ok(Some(BatchRefusal { first_suspect, error }));
                    }
                },
            }
        }
        self.producer.flush().await?;
        first_refusal(&mut deliveries).await
    }

    /// Writes a record in a batch of its own. The inner error is the broker's refusal.
    async fn probe(&mut self, record: &ProducerRecord) -> Result<Result<(), Error>, ConnectError> {
        let written = async {
            let delivery = self.producer.send(record.clone()).await?;
            self.producer.flush().await?;
            delivery.written().await.map(drop)
        };
        refusal_in(written.await.map_err(ConnectError::from))
    }

    async fn abort(&mut self) -> Result<(), ConnectError> {
        self.producer.abort().await?;
        self.memory.release();
        self.sent = 0;
        Ok(())
    }
}
