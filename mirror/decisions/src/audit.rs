//! Compares the last value of each key in a mirror and in its source. Each side compacts at its own time, so their
//! records may differ, but these values must not. They do if a tombstone or a marker was removed before it was copied.
//!
//! A link sets a mirror aside that differs, so an audit must not report a difference that a further copy would end. A leader that
//! has just started shows such ones, while its high watermark is behind its log:
//!
//! 1. Offset 7 has a record of a transaction, and offset 8 its marker. The leader restarts with a high watermark of 8.
//! 2. Its snapshot of producers has no open transaction, so it reports a last stable offset of 8 too.
//! 3. The mirror has all that can be read, and a transaction that is open at offset 7.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::OnceLock;

use klamm_client::consumer::ConsumedRecord;
use klamm_protocol::Uuid;
use klamm_protocol::ids::TopicPartition;

use crate::access::LinkError;

/// The most keys in memory, about 140 MB. A partition with more is read several times, for a part of its keys each.
const KEYS_MAX: usize = 3_000_000;

/// The indexes of the two logs in [`LastValues`].
const MIRROR: usize = 0;
const SOURCE: usize = 1;

/// A key's last record in each log: its offset, or -1 if it has no value, and a hash of its content.
#[derive(Clone, Copy)]
struct LastValues {
    offsets: [i64; 2],
    hashes: [u32; 2],
}

const NO_VALUES: LastValues = LastValues {
    offsets: [-1; 2],
    hashes: [0; 2],
};

/// One of the two logs of an audit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditedLog {
    /// The copy.
    Mirror,
    /// The original.
    Source,
}

/// How an audit reads a partition in both clusters.
pub trait AuditAccess {
    /// Adds the committed records of a log to `keys`, while they have room. Returns the offset that it has reached: at the
    /// end, that is the last stable offset.
    fn read_committed(
        &self,
        log: AuditedLog,
        key: &TopicPartition,
        keys: &mut AuditedKeys,
    ) -> impl Future<Output = Result<i64, LinkError>>;

    /// The log start offset.
    fn log_start(
        &self,
        log: AuditedLog,
        key: &TopicPartition,
    ) -> impl Future<Output = Result<i64, LinkError>>;

    /// The source's latest offset by ListOffsets. Unlike a Fetch, that fails until a new leader's high watermark has passed all
    /// records that it had at its election (KIP-207). With `None`, an audit trusts the offsets of a Fetch.
    fn source_end(&self, _key: &TopicPartition) -> impl Future<Output = Result<Option<i64>, LinkError>> {
        std::future::ready(Ok(None))
    }
}

/// The last values of the keys in one part of an audit.
pub struct AuditedKeys {
    seed: u64,
    /// It has the keys whose hash has the remainder `part.0` when divided by `part.1`.
    part: (u64, u64),
    /// The mirror's end, once it is read. All further records are the source's.
    mirror_end: Option<i64>,
    keys: HashMap<u64, LastValues>,
}

impl AuditedKeys {
    fn new(seed: u64, part: (u64, u64)) -> AuditedKeys {
        AuditedKeys {
            seed,
            part,
            mirror_end: None,
            keys: HashMap::new(),
        }
    }

    /// Takes the next record of the log that is being read. Returns whether there is room for more.
    pub fn add_record(&mut self, record: &ConsumedRecord) -> bool {
        let log = if self.mirror_end.is_some() { SOURCE } else { MIRROR };
        let key = record.key.as_ref().map(|key| self.hash_of(key));
        let Some(key) = key.filter(|key| key % self.part.1 == self.part.0) else {
            return true;
        };
        let content = self.hash_of((record.timestamp_ms, &record.value));
        let last = self.keys.entry(key).or_insert(NO_VALUES);
        last.offsets[log] = record.value.as_ref().map_or(-1, |_| record.offset);
        last.hashes[log] = content as u32;
        // A record from the mirror's end on will be copied, and replace the key's value.
        let is_uncopied = self.mirror_end.is_some_and(|end| record.offset >= end);
        if is_uncopied || last.offsets == NO_VALUES.offsets {
            self.keys.remove(&key);
        }
        self.keys.len() < KEYS_MAX
    }

    fn hash_of(&self, value: impl Hash) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one((self.seed, value))
    }

    /// The first offset from `start` on whose record is the last of its key in only one log.
    fn first_difference(&self, start: i64) -> Option<i64> {
        let differing = self.keys.values().filter_map(|last| {
            let value =
                |log: usize| (last.offsets[log] >= start).then_some((last.offsets[log], last.hashes[log]));
            let offsets = last.offsets.into_iter().filter(|offset| *offset >= start);
            offsets.min().filter(|_| value(MIRROR) != value(SOURCE))
        });
        differing.min()
    }
}

/// One audit of a partition, to whose mirror nothing is appended meanwhile.
pub struct PartitionAudit {
    pub(crate) key: TopicPartition,
    pub(crate) mirror_id: Uuid,
    /// The last stable offset that the mirror should have; -1 if that is not known.
    pub(crate) stable_end: i64,
    /// The mirror's log end offset.
    pub(crate) mirror_end: i64,
    /// Whether the copy has reached the source's end. Otherwise the audit only lets the copy go on, and another one follows.
    pub(crate) is_at_end: bool,
    /// The marker that an earlier audit has missed, and the one that the next audit has to look for.
    pub(crate) awaited_marker: Option<AwaitedMarker>,
    pub(crate) missed_marker: OnceLock<AwaitedMarker>,
}

/// The marker of a transaction that has ended in the source, and is open in the mirror.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AwaitedMarker {
    /// The first offset of the transaction.
    first_offset: i64,
    /// If the source still has the marker, it is before this offset.
    source_end: i64,
}

/// How a mirror differs from its source.
enum LogDifference {
    /// The transaction that begins at this offset has ended only in the source.
    OpenTransaction(i64),
    /// The record at this offset is the last of its key in only one log.
    LastValue(i64),
}

/// The error of an audit that cannot tell yet whether a marker will be copied.
fn missing_marker(first_offset: i64) -> LinkError {
    LinkError::Failed(format!(
        "the mirror waits for the marker of the transaction at offset {first_offset}"
    ))
}

impl PartitionAudit {
    /// Returns how the mirror differs, if it does. `seed` is a random number.
    ///
    /// # Errors
    /// If one of the logs cannot be read, or if only a later audit can tell.
    pub async fn find_difference(
        &self,
        access: &impl AuditAccess,
        seed: u64,
    ) -> Result<Option<String>, LinkError> {
        // A compaction while a log is read can look like a difference.
        if self.compare_logs(access, seed).await?.is_none() {
            return Ok(None);
        }
        // Once this has succeeded, the source shows every record for which it may have compacted another away.
        let source_end = access.source_end(&self.key).await?;
        let partition = self.key.1;
        match self.compare_logs(access, !seed).await? {
            None => Ok(None),
            Some(LogDifference::OpenTransaction(offset)) => {
                self.check_marker_is_gone(offset, source_end)?;
                Ok(Some(format!(
                    "the transaction at offset {offset} of partition {partition} never ends in the mirror: the other cluster \
                     has compacted its marker away"
                )))
            }
            Some(LogDifference::LastValue(offset)) => Ok(Some(format!(
                "the key at offset {offset} of partition {partition} has another value in the other cluster, or none. That \
                 cluster has lost records, or has compacted a tombstone or a marker away before it was copied"
            ))),
        }
    }

    /// A marker is gone if an earlier audit has missed it too, and the copy has since passed all offsets that it could have.
    fn check_marker_is_gone(&self, first_offset: i64, source_end: Option<i64>) -> Result<(), LinkError> {
        let is_gone = (self.awaited_marker).is_some_and(|marker| {
            marker.first_offset == first_offset && marker.source_end <= self.mirror_end
        });
        let Some(source_end) = source_end.filter(|_| !is_gone) else {
            return Ok(());
        };
        self.missed_marker.get_or_init(|| AwaitedMarker {
            first_offset,
            source_end,
        });
        Err(missing_marker(first_offset))
    }

    async fn compare_logs(
        &self,
        access: &impl AuditAccess,
        seed: u64,
    ) -> Result<Option<LogDifference>, LinkError> {
        let mut parts = vec![(0, 1)];
        while let Some(part) = parts.pop() {
            let mut table = AuditedKeys::new(seed, part);
            let end = access
                .read_committed(AuditedLog::Mirror, &self.key, &mut table)
                .await?;
            table.mirror_end = Some(end);
            let mut source_end = end;
            if table.keys.len() < KEYS_MAX {
                source_end = access
                    .read_committed(AuditedLog::Source, &self.key, &mut table)
                    .await?;
            }
            if table.keys.len() >= KEYS_MAX {
                parts.extend((0..4).map(|index| (part.0 + index * part.1, 4 * part.1)));
                continue;
            }
            if end < self.stable_end {
                return Ok(Some(LogDifference::OpenTransaction(end)));
            }
            // Without the source's last stable offset, the mirror would pass although it still lacks the marker.
            let is_still_open = (self.awaited_marker).is_some_and(|marker| marker.first_offset == end);
            if is_still_open && self.is_at_end && self.stable_end == -1 {
                return Err(missing_marker(end));
            }
            let source_start = access.log_start(AuditedLog::Source, &self.key).await?;
            let mirror_start = access.log_start(AuditedLog::Mirror, &self.key).await?;
            if let Some(offset) = table.first_difference(source_start.max(mirror_start)) {
                // A leader that was replaced lacks the last records. If the source has lost them, the next round finds that.
                if source_end < end {
                    return Err(LinkError::Failed("its source ends before it".to_owned()));
                }
                return Ok(Some(LogDifference::LastValue(offset)));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each log has an `OFFSET:KEY=VALUE` for each record, or `OFFSET:KEY` for a tombstone. The mirror ends at 10.
    fn difference(mirror: &str, source: &str, start: i64) -> Option<i64> {
        let mut table = AuditedKeys::new(7, (0, 1));
        for (mirror_end, records) in [(None, mirror), (Some(10), source)] {
            table.mirror_end = mirror_end;
            for record in records.split_whitespace() {
                let (offset, rest) = record.split_once(':').unwrap();
                let mut fields = rest.split('=').map(|field| field.to_owned().into());
                let record = ConsumedRecord {
                    topic: "t".into(),
                    partition: 0,
                    offset: offset.parse().unwrap(),
                    timestamp_ms: 0,
                    key: fields.next(),
                    value: fields.next(),
                    headers: Vec::new(),
                };
                table.add_record(&record);
            }
        }
        table.first_difference(start)
    }

    #[test]
    fn logs_that_only_compaction_or_retention_tells_apart_are_the_same() {
        assert_eq!(difference("0:a=1 1:b=1 2:a=2 3:b", "2:a=2", 0), None);
        assert_eq!(difference("2:a=2", "0:a=1 1:b=1 2:a=2 3:b", 0), None);
        assert_eq!(difference("0:a=1 1:b=1", "10:a=2 11:b 12:c=1", 0), None);
        assert_eq!(difference("0:a=1 1:b=1", "1:b=1", 1), None);
    }

    #[test]
    fn a_missed_tombstone_and_a_lost_record_are_found() {
        assert_eq!(difference("0:a=1 1:b=1 3:b=2", "3:b=2", 0), Some(0));
        assert_eq!(difference("4:a=1 5:a", "4:a=1", 0), Some(4));
        assert_eq!(difference("4:a=1", "4:a=2", 0), Some(4));
        assert_eq!(difference("4:a=1 5:a=2", "4:a=1 5:b=1", 0), Some(4));
    }
}
