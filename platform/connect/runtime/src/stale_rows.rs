//! A *notice of stale rows*: a source tells that its table has lost rows for which the topic gets no delete record.
//!
//! The notice passes among the source's records, so it has a position in its topic. It is never written there, as consumers
//! expect only Debezium's records. The worker writes it to its own status topic, where the sinks find it, and to the status
//! topic of Iceberg tables. A table with rows from before that position reports that it differs from its source.
//! `klamm-tables` has the format, in `status_log`.
//!
//! A topic has the same offsets but another id in a standby, in a mirror, and after its restore. So a notice is
//! [moved](StaleNotice::moved_to) to each topic that takes the name.

use klamm_client::admin::{ListedOffset, TimeSpec};
use klamm_client::producer::ProducerRecord;
use klamm_client::{Admin, Cluster, Error, Producer};
use klamm_protocol::{ErrorCode, Str, Uuid};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::data::{Record, SourceNotice};
use crate::transform::is_change;

/// The cause in the notice behind a truncate event. The event is in one partition, and a sink needs its position in all.
pub(crate) const TRUNCATE_EVENT: &str =
    "its table was emptied or replaced, or a migration may have changed its keys";

/// The cause in the notice that takes the place of such an event.
pub(crate) const DROPPED_TRUNCATION: &str =
    "its table was emptied or replaced, and a transformation of the source has dropped the truncate event";

/// In the workers' status topic, a notice has the key `status-stale-TOPIC:CAUSE`.
pub(crate) const STATUS_PREFIX: &str = "status-stale-";

/// The end of a moved notice's key. Under the source's key, compaction could keep it in place of a later notice.
pub(crate) const MOVED_SUFFIX: &str = ":moved";

/// Looks up the record with the highest timestamp (KIP-734).
const MAX_TIMESTAMP: TimeSpec = TimeSpec::Since(-3);

const TABLES_TOPIC: Str = Str::from_static("_klamm-tables");

/// A notice with its position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StaleNotice {
    pub topic_id: String,
    /// The end offset of each partition at that moment.
    pub offsets: Vec<i64>,
    /// What has happened, as a clause.
    pub cause: String,
    /// When it was written, in milliseconds since 1970. Users name a notice by it.
    pub time_ms: i64,
    /// The highest timestamp in the topic at that moment. It may be from another clock.
    #[serde(default)]
    pub max_timestamp_ms: i64,
    /// How often it was moved to a topic with another id.
    #[serde(default)]
    pub moves: u32,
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
            let offsets = |which| list_offsets(&admin, topic, metadata.partitions.len(), which);
            let ends = offsets(TimeSpec::Latest).await?;
            // Kafka has this lookup only since 3.0.
            let newest = offsets(MAX_TIMESTAMP).await.unwrap_or_default();
            Ok(StaleNotice {
                topic_id: metadata.id.to_string(),
                offsets: ends.iter().map(|end| end.offset.unwrap_or(0)).collect(),
                cause: cause.to_owned(),
                time_ms: now_ms,
                max_timestamp_ms: newest.iter().map(|found| found.timestamp_ms).fold(0, i64::max),
                moves: 0,
            })
        };
        unless_out_of_reach(lookup.await, topic, cause)
    }

    /// The notice for the topic that has taken the name of its own. The records' timestamps show how much of the earlier
    /// topic that has. In one that was created again, all its offsets are 0, so it stops nothing.
    pub(crate) async fn moved_to(
        &self,
        admin: &Admin,
        topic: &Str,
        topic_id: Uuid,
        partitions: usize,
    ) -> Result<StaleNotice, Error> {
        let offsets = |which| list_offsets(admin, topic, partitions.min(self.offsets.len()), which);
        let after_ms = self.time_ms.max(self.max_timestamp_ms).saturating_add(1);
        // The ends come first, so that a record which arrives meanwhile does not count as an earlier one.
        let log_ends = offsets(TimeSpec::Latest).await?;
        let firsts = offsets(TimeSpec::Since(0)).await?;
        let later = offsets(TimeSpec::Since(after_ms)).await?;
        let found = self.offsets.iter().zip(log_ends).zip(firsts).zip(later);
        let offsets = found.map(|(((end, log_end), first), later)| {
            moved_end(*end, first.offset, later.offset.or(log_end.offset).unwrap_or(0))
        });
        Ok(StaleNotice {
            topic_id: topic_id.to_string(),
            offsets: offsets.collect(),
            moves: self.moves.saturating_add(1),
            ..self.clone()
        })
    }

    /// Whether it takes the place of a notice with the same cause. A worker may move that while the source writes this.
    pub(crate) fn replaces(&self, other: &StaleNotice) -> bool {
        (self.moves == 0 && other.moves == 0) || (self.time_ms, self.moves) >= (other.time_ms, other.moves)
    }

    /// The notice as an Iceberg table gets it. A table reads a truncate event itself. With one partition it applies the
    /// event, so an earlier notice must not stop it.
    pub(crate) fn for_tables(&self) -> Option<StaleNotice> {
        if self.cause != TRUNCATE_EVENT {
            return Some(self.clone());
        }
        (self.offsets.len() == 1).then(|| StaleNotice {
            offsets: Vec::new(),
            ..self.clone()
        })
    }

    /// Writes it for the Iceberg table of the topic. Returns false if the cluster has no tables yet.
    pub(crate) async fn tell_tables(
        &self,
        cluster: &Cluster,
        producer: &Producer,
        topic: &Str,
        telling: Telling,
    ) -> Result<bool, Error> {
        let write = async {
            Admin::new(cluster.clone()).topic(&TABLES_TOPIC).await?;
            let key = match telling {
                Telling::First => format!("{topic}@stale"),
                Telling::Repeated => format!("{topic}@repeated"),
            };
            let record = ProducerRecord {
                topic: TABLES_TOPIC,
                partition: Some(0),
                key: Some(key.into()),
                value: Some(json!(self).to_string().into()),
                ..ProducerRecord::default()
            };
            producer.send(record).await?.written().await
        };
        match write.await {
            Err(Error::NoTopic { .. }) => Ok(false),
            written => unless_out_of_reach(written, topic, &self.cause).map(|_| true),
        }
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

/// Whether tables get a notice from its source. A repeated one does not replace a later one.
#[derive(Clone, Copy)]
pub(crate) enum Telling {
    First,
    Repeated,
}

async fn list_offsets(
    admin: &Admin,
    topic: &Str,
    partitions: usize,
    which: TimeSpec,
) -> Result<Vec<ListedOffset>, Error> {
    let requested = (0..)
        .take(partitions)
        .map(|number| ((topic.clone(), number), which));
    Ok(admin.offsets(&requested.collect()).await?.into_values().collect())
}

/// A notice's `end` in a partition that has its `first` record there, and only records after the notice from `later` on.
fn moved_end(end: i64, first: Option<i64>, later: i64) -> i64 {
    if later >= end || first.is_some_and(|first| first < later) {
        end.min(later)
    } else {
        0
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notice_holds_in_another_topic_for_the_records_from_before_it() {
        for (topic, first, later, expected) in [
            ("a standby's", Some(0), 10, 10),
            ("a compacted one", Some(4), 12, 10),
            ("one whose earlier records have expired", Some(15), 15, 10),
            ("one from an older backup", Some(0), 6, 6),
            ("a new, empty one", None, 0, 0),
            ("a new, compacted one", Some(3), 3, 0),
        ] {
            assert_eq!(moved_end(10, first, later), expected, "{topic}");
        }
    }

    #[test]
    fn a_moved_notice_replaces_its_original_but_no_later_one() {
        let notice = |time_ms, moves| StaleNotice {
            time_ms,
            moves,
            ..StaleNotice::default()
        };
        assert!(notice(5, 1).replaces(&notice(5, 0)) && !notice(5, 0).replaces(&notice(5, 1)));
        assert!(notice(9, 0).replaces(&notice(5, 1)) && !notice(5, 1).replaces(&notice(9, 0)));
        assert!(notice(4, 0).replaces(&notice(5, 0)), "a clock may be set back");
    }
}
