//! A *notice of stale rows*: a source tells that its table has lost rows for which the topic gets no delete record.
//!
//! The notice passes among the source's records, so it has a position in its topic. It is never written there, as consumers
//! expect only Debezium's records. The worker writes it to the status topic of Iceberg tables, and a table with rows from
//! before that position reports that it differs from its source. `klamm-tables` has the format, in `status_log`.

use klamm_client::admin::TimeSpec;
use klamm_client::producer::ProducerRecord;
use klamm_client::{Admin, Cluster, Error, Producer};
use klamm_protocol::{ErrorCode, Str};
use serde_json::json;

use crate::data::{Record, SourceNotice};

/// The beginning of each warning of a sink about its destination.
pub(crate) const DESTINATION_DIFFERS: &str = "the destination may differ from its source";

const TABLES_TOPIC: Str = Str::from_static("_klamm-tables");

/// `None` if the record is no such notice.
pub(crate) fn cause(record: &Record) -> Option<&str> {
    match record.notice.as_deref()? {
        SourceNotice::StaleRows(cause) => Some(cause),
        SourceNotice::BadRow(_) => None,
    }
}

/// Whether any of the records is a notice.
pub(crate) fn has_notice(records: &[Record]) -> bool {
    records.iter().any(|record| cause(record).is_some())
}

/// Writes a notice for the present end of a topic, if the cluster has tables. It is not part of the task's transaction:
/// a task that restarts finds its cause again.
pub(crate) async fn publish(
    cluster: &Cluster,
    producer: &Producer,
    topic: &Str,
    cause: &str,
) -> Result<(), Error> {
    let admin = Admin::new(cluster.clone());
    let write = async {
        admin.topic(&TABLES_TOPIC).await?;
        let metadata = admin.topic(topic).await?;
        let partitions = metadata.partitions.keys();
        let requested = partitions.map(|partition| ((topic.clone(), *partition), TimeSpec::Latest));
        let ends = admin.offsets(&requested.collect()).await?;
        let offsets = Vec::from_iter(ends.values().map(|end| end.offset.unwrap_or(0)));
        let value = json!({"topic_id": metadata.id.to_string(), "offsets": offsets, "cause": cause});
        let record = ProducerRecord {
            topic: TABLES_TOPIC,
            partition: Some(0),
            key: Some(format!("{topic}@stale").into()),
            value: Some(value.to_string().into()),
            ..ProducerRecord::default()
        };
        producer.send(record).await?.written().await.map(drop)
    };
    match write.await {
        Err(Error::NoTopic { .. }) => Ok(()),
        Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
            tracing::warn!("if {topic} has an Iceberg table, that is not told that {cause}: {error}");
            Ok(())
        }
        result => result,
    }
}
