//! The records of a table's compacted copy. Each partition has the records of the same partition of the table's topic, in
//! their order, and each transaction ends with the copier's progress.
//!
//! ```text
//! key 0            the progress, as JSON
//! key 1, a key     the record's value and headers, and a last header: i64 offset | i64 timestamp | u8 is_tombstone
//! ```

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::{Buf, BufMut, Bytes};
use klamm_client::consumer::ConsumedRecord;
use klamm_client::producer::ProducerRecord;
use klamm_client::{Admin, Cluster, Error};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{ErrorCode, Str};
use serde::{Deserialize, Serialize};

use crate::server::names::copy_topic;
use crate::server::topic_reads::read_ranges;

const PROGRESS_KEY: &[u8] = &[0];
const ROW_PREFIX: u8 = 1;
const ORIGIN_HEADER: Str = Str::from_static("klamm.origin");

/// How far one partition is copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CopyProgress {
    /// The id of the table's topic.
    pub topic_id: String,
    /// The id of the topic that this record was written to.
    pub copy_id: String,
    /// The copier has missed no record from this offset on.
    pub complete_from: i64,
    pub next_offset: i64,
}

impl CopyProgress {
    /// Whether the copy is one of the topic with this id, and not of an earlier one with its name. After a failover to a
    /// standby, both topics have other ids, but the same offsets.
    pub(super) fn belongs_to(&self, topic_id: &str, copy_id: &str) -> bool {
        self.topic_id == topic_id || self.copy_id != copy_id
    }

    pub(super) fn to_record(&self, copy: &Str, partition: i32) -> ProducerRecord {
        ProducerRecord {
            topic: copy.clone(),
            partition: Some(partition),
            key: Some(Bytes::from_static(PROGRESS_KEY)),
            value: Some(serde_json::to_vec(self).unwrap_or_default().into()),
            ..Default::default()
        }
    }
}

/// Returns the copy of a record; `None` if it has no key, and so is no row.
///
/// Compaction removes a tombstone in the end. In a topic with several partitions, that would bring back the key's row in
/// another partition, so the copy has an empty value there.
pub(super) fn to_copy(record: ConsumedRecord, copy: &Str, partitions: i32) -> Option<ProducerRecord> {
    let key = [&[ROW_PREFIX], &record.key?[..]].concat();
    let mut origin = Vec::new();
    origin.put_i64(record.offset);
    origin.put_i64(record.timestamp_ms);
    origin.put_u8(record.value.is_none().into());
    let mut headers = record.headers;
    headers.push((ORIGIN_HEADER, Some(origin.into())));
    Some(ProducerRecord {
        topic: copy.clone(),
        partition: Some(record.partition),
        key: Some(key.into()),
        value: record.value.or_else(|| (partitions > 1).then(Bytes::new)),
        headers,
        timestamp_ms: None,
    })
}

/// Returns the record of the table's topic that a record of its copy stands for, if there is one.
pub(super) fn to_original(mut record: ConsumedRecord, topic: &Str) -> Option<ConsumedRecord> {
    let key = record.key.filter(|key| key.first() == Some(&ROW_PREFIX))?;
    let mut origin = record.headers.pop()?.1?;
    let offset = origin.try_get_i64().ok()?;
    let timestamp_ms = origin.try_get_i64().ok()?;
    let is_tombstone = origin.try_get_u8().ok()? != 0;
    Some(ConsumedRecord {
        topic: topic.clone(),
        partition: record.partition,
        offset,
        timestamp_ms,
        key: Some(key.slice(1..)),
        value: record.value.filter(|_| !is_tombstone),
        headers: record.headers,
    })
}

/// Returns the progress of the partitions that have any. `ends` are last stable offsets of the copy.
pub(super) async fn read_progress(
    cluster: &Cluster,
    mut ends: BTreeMap<TopicPartition, i64>,
) -> Result<BTreeMap<i32, CopyProgress>, Error> {
    let mut found = BTreeMap::new();
    // Usually only a marker follows the progress, but aborted transactions may do so too.
    let mut span = 2_i64;
    while !ends.is_empty() {
        let ranges = ends
            .iter()
            .map(|(partition, end)| (partition.clone(), (end - span).max(0)..*end));
        let keep = |record: ConsumedRecord| {
            if record.key.as_deref() == Some(PROGRESS_KEY)
                && let Ok(progress) = serde_json::from_slice(record.value.as_deref().unwrap_or_default())
            {
                found.insert(record.partition, progress);
            }
            ControlFlow::Continue(())
        };
        read_ranges(cluster, ranges.collect(), keep).await?;
        ends.retain(|(_, partition), end| *end > span && !found.contains_key(partition));
        span = span.saturating_mul(32);
    }
    Ok(found)
}

/// The number of partitions and the id of a topic; `None` if it does not exist.
pub(super) async fn find_topic(admin: &Admin, topic: &Str) -> Result<Option<(i32, String)>, Error> {
    match admin.topic(topic).await {
        Ok(found) => Ok(Some((
            i32::try_from(found.partitions.len()).unwrap_or(i32::MAX),
            found.id.to_string(),
        ))),
        Err(Error::NoTopic { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Deletes the copy of a topic, if it has one.
pub(crate) async fn delete_copy(admin: &Admin, topic: &str) -> Result<(), Error> {
    let copy = copy_topic(topic);
    if find_topic(admin, &copy).await?.is_none() {
        return Ok(());
    }
    for (_, deleted) in admin.delete_topics(&[copy]).await? {
        match deleted {
            // Another node was faster.
            Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {}
            Err(Error::NoTopic { .. }) => {}
            deleted => deleted?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_comes_back_from_its_copy_as_it_was() {
        for (value, partitions, is_compacted_away) in
            [(Some(""), 1, false), (None, 1, true), (None, 2, false)]
        {
            let record = ConsumedRecord {
                topic: "t".into(),
                partition: 0,
                offset: 7,
                timestamp_ms: 1234,
                key: Some(Bytes::new()),
                value: value.map(Bytes::from),
                headers: vec![(ORIGIN_HEADER, None)],
            };
            let copy = to_copy(record.clone(), &"copy".into(), partitions).unwrap();
            assert_eq!(copy.value.is_none(), is_compacted_away);
            let stored = ConsumedRecord {
                topic: copy.topic,
                partition: 0,
                offset: 0,
                timestamp_ms: 0,
                key: copy.key,
                value: copy.value,
                headers: copy.headers,
            };
            assert_eq!(to_original(stored, &record.topic), Some(record));
        }
    }

    #[test]
    fn a_copy_outlasts_a_failover_but_not_its_topic() {
        let progress = CopyProgress {
            topic_id: "topic".to_owned(),
            copy_id: "copy".to_owned(),
            complete_from: 0,
            next_offset: 1,
        };
        assert!(progress.belongs_to("topic", "copy"));
        assert!(progress.belongs_to("mirrored topic", "mirrored copy"));
        assert!(!progress.belongs_to("later topic", "copy"));
    }
}
