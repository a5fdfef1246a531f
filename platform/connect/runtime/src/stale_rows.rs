//! A *notice of stale rows*: a source tells that its table has lost rows for which the topic gets no delete record.
//!
//! The notice passes among the source's records, so it has a position in its topic. It is never written there, as consumers
//! expect only Debezium's records. The worker writes it to its own status topic, where the sinks find it, and to the status
//! topic of Iceberg tables. A table with rows from before that position reports that it differs from its source.
//! `klamm-tables` has the format, in `status_log`.

use klamm_client::admin::TimeSpec;
use klamm_client::producer::ProducerRecord;
use klamm_client::{Admin, Cluster, Error, Producer};
use klamm_protocol::{ErrorCode, Str};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::data::{Record, SourceNotice};
use crate::transform::is_change;

/// The beginning of each warning of a sink about its destination.
pub(crate) const DESTINATION_DIFFERS: &str = "the destination may differ from its source";

/// The cause in the notice behind a truncate event. The event is in one partition, and a sink needs its position in all.
pub(crate) const TRUNCATE_EVENT: &str = "its table was emptied or replaced";

/// The cause in the notice that takes the place of such an event.
pub(crate) const DROPPED_TRUNCATION: &str =
    "its table was emptied or replaced, and a transformation of the source has dropped the truncate event";

/// In the workers' status topic, a notice has the key `status-stale-TOPIC:CAUSE`.
pub(crate) const STATUS_PREFIX: &str = "status-stale-";

const TABLES_TOPIC: Str = Str::from_static("_klamm-tables");

/// A notice with its position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StaleNotice {
    pub topic_id: String,
    /// The end offset of each partition at that moment.
    pub offsets: Vec<i64>,
    /// What has happened, as a clause.
    pub cause: String,
    /// When it was written, in milliseconds since 1970. Users name a notice by it.
    pub time_ms: i64,
}

/// `None` if the record is no such notice.
pub(crate) fn cause(record: &Record) -> Option<&str> {
    match record.notice.as_deref()? {
        SourceNotice::StaleRows(cause) => Some(cause),
        SourceNotice::BadRow(_) => None,
    }
}

/// Whether a source's record is a truncate event. The check of the key spares nearly all records the search for a field.
pub(crate) fn is_truncation(record: &Record) -> bool {
    record.key.value.is_null() && is_change(&record.value).as_deref() == Some("t")
}

/// Whether any of the records is a notice, or gets one.
pub(crate) fn has_notice(records: &[Record]) -> bool {
    records
        .iter()
        .any(|record| cause(record).is_some() || is_truncation(record))
}

impl StaleNotice {
    /// A notice for the present end of a topic; `None` if the worker sees no such topic.
    pub(crate) async fn at_end_of(
        cluster: &Cluster,
        topic: &Str,
        cause: &str,
        now_ms: i64,
    ) -> Result<Option<StaleNotice>, Error> {
        let admin = Admin::new(cluster.clone());
        let lookup = async {
            let metadata = admin.topic(topic).await?;
            let partitions = metadata.partitions.keys();
            let requested = partitions.map(|partition| ((topic.clone(), *partition), TimeSpec::Latest));
            let ends = admin.offsets(&requested.collect()).await?;
            Ok(StaleNotice {
                topic_id: metadata.id.to_string(),
                offsets: ends.values().map(|end| end.offset.unwrap_or(0)).collect(),
                cause: cause.to_owned(),
                time_ms: now_ms,
            })
        };
        unless_out_of_reach(lookup.await, topic, cause)
    }

    /// Writes it for the Iceberg table of the topic, if the cluster has tables.
    pub(crate) async fn tell_tables(
        &self,
        cluster: &Cluster,
        producer: &Producer,
        topic: &Str,
    ) -> Result<(), Error> {
        let write = async {
            Admin::new(cluster.clone()).topic(&TABLES_TOPIC).await?;
            let value = json!({"topic_id": self.topic_id, "offsets": self.offsets, "cause": self.cause});
            let record = ProducerRecord {
                topic: TABLES_TOPIC,
                partition: Some(0),
                key: Some(format!("{topic}@stale").into()),
                value: Some(value.to_string().into()),
                ..ProducerRecord::default()
            };
            producer.send(record).await?.written().await
        };
        unless_out_of_reach(write.await, topic, &self.cause).map(drop)
    }

    /// The end offset of a partition; `None` for one that was added later.
    pub(crate) fn end_of(&self, partition: i32) -> Option<i64> {
        self.offsets.get(usize::try_from(partition).ok()?).copied()
    }

    /// A number that orders the notices of a topic.
    pub(crate) fn position(&self) -> i64 {
        self.offsets.iter().copied().fold(0, i64::saturating_add)
    }
}

/// Turns the errors about a topic that is missing or forbidden into `None`.
fn unless_out_of_reach<T>(result: Result<T, Error>, topic: &Str, cause: &str) -> Result<Option<T>, Error> {
    match result {
        Err(Error::NoTopic { .. }) => Ok(None),
        Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
            tracing::warn!("not all copies of {topic} are told that {cause}: {error}");
            Ok(None)
        }
        result => result.map(Some),
    }
}
