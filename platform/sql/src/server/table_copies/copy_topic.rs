//! The records of a table's compacted copy. Each partition has the records of the same partition of the table's topic, in
//! their order, and each transaction ends with the copier's progress.
//!
//! ```text
//! key 0            the progress, as JSON
//! key 1, a key     the record's value and headers, and a last header: i64 offset | i64 timestamp | u8 is_tombstone | u32 generation
//! ```
//!
//! If the table's topic loses its last records, as in an unclean election, other records get their offsets. Those belong
//! to the next *generation*.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use bytes::{Buf, BufMut, Bytes};
use klamm_client::consumer::ConsumedRecord;
use klamm_client::producer::ProducerRecord;
use klamm_client::{Admin, Cluster, Error};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{ErrorCode, Str};
use serde::{Deserialize, Serialize};

use crate::server::topic_reads::{find_topic, read_ranges};

const PROGRESS_KEY: &[u8] = &[0];
const ROW_PREFIX: u8 = 1;
const ORIGIN_HEADER: Str = Str::from_static("klamm.origin");

/// How far one partition is copied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CopyProgress {
    /// The id of the table's topic.
    pub topic_id: String,
    /// The id of the topic that this record was written to.
    pub copy_id: String,
    /// The records before this offset were gone when the copy began.
    pub first_offset: i64,
    /// Covers the later offsets that were deleted before they were copied.
    pub hole: Option<Range<i64>>,
    pub next_offset: i64,
    /// For each generation but the last, the offset from which the topic has lost its records.
    pub cuts: Vec<i64>,
}

impl CopyProgress {
    /// Whether the copy is one of the topic with this id, and not of an earlier one with its name. After a failover to a
    /// standby, both topics have other ids, but the same offsets.
    pub(super) fn belongs_to(&self, topic_id: &str, copy_id: &str) -> bool {
        self.topic_id == topic_id || self.copy_id != copy_id
    }

    pub(super) fn generation(&self) -> u32 {
        u32::try_from(self.cuts.len()).unwrap_or(u32::MAX)
    }

    /// Notes that the copier goes on at this offset.
    pub(super) fn move_to(&mut self, offset: i64) {
        if offset < self.next_offset {
            self.cuts.push(offset);
        }
        self.next_offset = offset;
    }

    /// Notes offsets that the topic has deleted before the copier came to them.
    pub(super) fn skip(&mut self, offsets: Range<i64>) {
        if self.next_offset == 0 {
            self.first_offset = offsets.end;
        } else {
            self.hole = self.hole.take().into_iter().chain([offsets]).reduce(cover);
        }
    }

    /// Covers those of these offsets that the copier has not seen.
    pub(super) fn unseen(&self, offsets: &Range<i64>) -> Option<Range<i64>> {
        let unseen = [0..self.first_offset, self.next_offset..i64::MAX];
        let unseen = unseen.into_iter().chain(self.hole.clone());
        let shared = unseen.map(|unseen| unseen.start.max(offsets.start)..unseen.end.min(offsets.end));
        shared.filter(|shared| !shared.is_empty()).reduce(cover)
    }

    /// Whether the topic has lost this record of the copy, so that its offset may be that of another one.
    pub(super) fn is_lost(&self, original: &OriginalRecord) -> bool {
        let mut later_cuts = self.cuts.iter().skip(original.generation as usize);
        later_cuts.any(|cut| *cut <= original.record.offset)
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

fn cover(one: Range<i64>, other: Range<i64>) -> Range<i64> {
    one.start.min(other.start)..one.end.max(other.end)
}

/// A record of the table's topic.
#[derive(Debug, PartialEq)]
pub(super) struct OriginalRecord {
    pub record: ConsumedRecord,
    pub generation: u32,
}

/// Returns the copy of a record; `None` if it has no key, and so is no row.
///
/// Compaction removes a tombstone in the end. In a topic with several partitions, that would bring back the key's row in
/// another partition, so the copy has an empty value there.
pub(super) fn to_copy(original: OriginalRecord, copy: &Str, partitions: i32) -> Option<ProducerRecord> {
    let OriginalRecord { record, generation } = original;
    let key = [&[ROW_PREFIX], &record.key?[..]].concat();
    let mut origin = Vec::new();
    origin.put_i64(record.offset);
    origin.put_i64(record.timestamp_ms);
    origin.put_u8(record.value.is_none().into());
    origin.put_u32(generation);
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
pub(super) fn to_original(mut record: ConsumedRecord, topic: &Str) -> Option<OriginalRecord> {
    let key = record.key.filter(|key| key.first() == Some(&ROW_PREFIX))?;
    let mut origin = record.headers.pop()?.1?;
    let offset = origin.try_get_i64().ok()?;
    let timestamp_ms = origin.try_get_i64().ok()?;
    let is_tombstone = origin.try_get_u8().ok()? != 0;
    let generation = origin.try_get_u32().ok()?;
    let record = ConsumedRecord {
        topic: topic.clone(),
        partition: record.partition,
        offset,
        timestamp_ms,
        key: Some(key.slice(1..)),
        value: record.value.filter(|_| !is_tombstone),
        headers: record.headers,
    };
    Some(OriginalRecord { record, generation })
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

/// Deletes a copy, if it exists.
pub(crate) async fn delete_copy(admin: &Admin, copy: &Str) -> Result<(), Error> {
    if find_topic(admin, copy).await?.is_none() {
        return Ok(());
    }
    for (_, deleted) in admin.delete_topics(std::slice::from_ref(copy)).await? {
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
            let original = || OriginalRecord {
                record: record.clone(),
                generation: 3,
            };
            let copy = to_copy(original(), &"copy".into(), partitions).unwrap();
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
            assert_eq!(to_original(stored, &record.topic), Some(original()));
        }
    }

    #[test]
    fn a_copy_knows_the_offsets_that_it_lacks() {
        let mut progress = CopyProgress::default();
        progress.skip(0..10);
        progress.move_to(20);
        assert_eq!(progress.unseen(&(10..20)), None);
        assert_eq!(progress.unseen(&(5..20)), Some(5..10));
        assert_eq!(progress.unseen(&(10..25)), Some(20..25));
        progress.skip(20..30);
        progress.move_to(40);
        assert_eq!(progress.unseen(&(10..40)), Some(20..30));
        assert_eq!(progress.unseen(&(30..40)), None);
    }

    #[test]
    fn only_the_records_behind_a_later_cut_are_lost() {
        let mut progress = CopyProgress::default();
        for offset in [1000, 500, 800, 700] {
            progress.move_to(offset);
        }
        for (generation, offset, is_lost) in [
            (0, 499, false),
            (0, 500, true),
            (1, 699, false),
            (1, 700, true),
            (2, 995, false),
        ] {
            let record = ConsumedRecord {
                topic: "t".into(),
                partition: 0,
                offset,
                timestamp_ms: 0,
                key: None,
                value: None,
                headers: Vec::new(),
            };
            assert_eq!(
                progress.is_lost(&OriginalRecord { record, generation }),
                is_lost,
                "{offset}"
            );
        }
    }

    #[test]
    fn a_copy_outlasts_a_failover_but_not_its_topic() {
        let progress = CopyProgress {
            topic_id: "topic".to_owned(),
            copy_id: "copy".to_owned(),
            ..CopyProgress::default()
        };
        assert!(progress.belongs_to("topic", "copy"));
        assert!(progress.belongs_to("mirrored topic", "mirrored copy"));
        assert!(!progress.belongs_to("later topic", "copy"));
    }
}
