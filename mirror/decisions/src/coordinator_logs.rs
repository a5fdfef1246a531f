//! [`CoordinatorLogs`]: the progress of groups and the decisions about transactions, as they were at a cut.
//!
//! A coordinator's memory is ahead of its committed log, so only the log up to the cut shows them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use klamm_protocol::decided_commits::DecidedCommits;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::record::control::ControlRecord;
use klamm_protocol::record::{Batch, INFLATE_LIMIT_BYTES};
use klamm_protocol::standby::CutReportTopic;
use klamm_protocol::stored::offsets::{OffsetCommitKey, OffsetCommitValue};
use klamm_protocol::{Decoder, Message, Str, Uuid};

use crate::share_states::{FINISHED_RUNS_MAX, SHARE_STATE, ShareStates};
use crate::state::{Cut, GroupOffsets};

pub(crate) const CONSUMER_OFFSETS: &str = "__consumer_offsets";
const TRANSACTION_STATE: &str = "__transaction_state";

/// A group, a topic and a partition.
type OffsetKey = (String, String, i32);

/// An offset and its metadata.
type OffsetValue = (i64, String);

/// What was read of the partitions of the coordinators' topics.
#[derive(Default)]
pub(crate) struct CoordinatorLogs(BTreeMap<TopicPartition, CoordinatorLog>);

#[derive(Default)]
struct CoordinatorLog {
    topic_id: Uuid,
    /// The next offset, and the end of the cut.
    position: i64,
    end: i64,
    /// The time of that cut, and of the last one up to which the log was read.
    cut_ms: i64,
    current_ms: Option<i64>,
    /// After a gap, the time since which tombstones and markers have to be kept, or the reader may have missed one.
    gap_since_ms: Option<i64>,
    decided: DecidedCommits,
    shares: ShareStates,
    groups: BTreeMap<String, Arc<GroupOffsets>>,
    /// The offsets in open transactions, by key and producer, each with the offset of its record.
    pending: BTreeMap<OffsetKey, BTreeMap<i64, (i64, OffsetValue)>>,
}

fn decoded<M: Message>(version: i16, bytes: Bytes) -> Result<M, String> {
    M::decode(&mut Decoder::new(bytes), version).map_err(|error| error.to_string())
}

fn set_offset(groups: &mut BTreeMap<String, Arc<GroupOffsets>>, key: OffsetKey, value: Option<OffsetValue>) {
    let (group, topic, partition) = key;
    let offsets = Arc::make_mut(groups.entry(group.clone()).or_default());
    let of_topic = offsets.entry(topic.clone()).or_default();
    match value {
        Some(value) => of_topic.insert(partition, value),
        None => of_topic.remove(&partition),
    };
    if of_topic.is_empty() {
        offsets.remove(&topic);
    }
    if offsets.is_empty() {
        groups.remove(&group);
    }
}

impl CoordinatorLog {
    fn note_if_current(&mut self) {
        if self.position >= self.end {
            self.current_ms = Some(self.cut_ms);
        }
    }

    fn apply(&mut self, batch: &Batch, topic: &str) -> Result<(), String> {
        let header = batch.header();
        if header.is_control() {
            if let Ok(ControlRecord::EndTransaction { commit, .. }) = ControlRecord::of(batch) {
                self.end_transaction(header.producer_id, commit);
            }
            return Ok(());
        }
        for record in batch
            .records(INFLATE_LIMIT_BYTES)
            .map_err(|error| error.to_string())?
        {
            let record = record.map_err(|error| error.to_string())?;
            let mut key = record.key.unwrap_or_default();
            if topic == SHARE_STATE {
                (self.shares.apply_record(key, record.value)).map_err(|error| error.to_string())?;
                continue;
            }
            if topic == TRANSACTION_STATE {
                (self.decided.apply(&key, record.value)).map_err(|error| error.to_string())?;
                continue;
            }
            if !matches!(key.try_get_i16(), Ok(0 | 1)) {
                continue;
            }
            let key: OffsetCommitKey = decoded(0, key)?;
            let key = (key.group.to_string(), key.topic.to_string(), key.partition);
            let value = record.value.map(|mut value| {
                let value: OffsetCommitValue = decoded(value.try_get_i16().unwrap_or(-1), value)?;
                Ok::<_, String>((value.offset, value.metadata.to_string()))
            });
            match value.transpose()? {
                Some(value) if header.is_transactional() => {
                    let at = header.base_offset + i64::from(record.offset_delta);
                    (self.pending.entry(key).or_default()).insert(header.producer_id, (at, value));
                }
                value => {
                    // The later record wins, whenever the transaction commits.
                    self.pending.remove(&key);
                    set_offset(&mut self.groups, key, value);
                }
            }
        }
        Ok(())
    }

    fn end_transaction(&mut self, producer_id: i64, commits: bool) {
        let groups = &mut self.groups;
        self.pending.retain(|key, by_producer| {
            if let Some((at, value)) = by_producer.remove(&producer_id).filter(|_| commits) {
                by_producer.retain(|_, (other, _)| *other > at);
                set_offset(groups, key.clone(), Some(value));
            }
            !by_producer.is_empty()
        });
        debug_assert!(
            (self.pending.values()).all(|by_producer| !by_producer.contains_key(&producer_id)),
            "a transaction that has ended has no pending offset"
        );
    }
}

impl CoordinatorLogs {
    /// Sets the ends up to which the logs have to be read, for a cut that was requested at `cut_ms`.
    pub(crate) fn aim_at(&mut self, topics: &[CutReportTopic], cut_ms: i64) {
        let mut before = std::mem::take(&mut self.0);
        for topic in (topics.iter()).filter(|topic| CoordinatorLogs::topics().contains(&topic.name)) {
            for partition in &topic.partitions {
                let key = (topic.name.detached(), partition.partition);
                let range = partition.start..=partition.end;
                let known = (before.remove(&key))
                    .filter(|log| log.topic_id == topic.topic_id && range.contains(&log.position));
                let mut log = known.unwrap_or_else(|| CoordinatorLog {
                    topic_id: topic.topic_id,
                    position: partition.start,
                    ..CoordinatorLog::default()
                });
                log.end = partition.end;
                log.cut_ms = cut_ms;
                log.note_if_current();
                self.0.insert(key, log);
            }
        }
    }

    /// The partitions that are not read up to the cut, each with its next offset.
    pub(crate) fn reads(&self) -> Vec<(TopicPartition, i64)> {
        let behind = self.0.iter().filter(|(_, log)| log.position < log.end);
        behind.map(|(key, log)| (key.clone(), log.position)).collect()
    }

    /// The topics that are read.
    pub(crate) fn topics() -> [Str; 3] {
        [CONSUMER_OFFSETS, TRANSACTION_STATE, SHARE_STATE].map(Str::from_static)
    }

    /// Takes the batches that a Fetch has returned. Returns whether they have no gap. After one, compaction may have removed
    /// records of the cut, so that another cut is needed.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub(crate) fn apply(&mut self, key: &TopicPartition, batches: &[Batch]) -> Result<bool, String> {
        let Some(log) = self.0.get_mut(key) else {
            return Ok(true);
        };
        let mut is_whole = true;
        for batch in batches {
            let header = batch.header();
            if log.position >= log.end {
                break;
            }
            is_whole &= header.base_offset <= log.position && header.record_count > header.last_offset_delta;
            if !is_whole {
                log.gap_since_ms = log.gap_since_ms.or(log.current_ms);
            }
            if header.base_offset < log.end {
                let applied = log.apply(batch, &key.0);
                applied.map_err(|error| {
                    format!("{}-{} at offset {}: {error}", key.0, key.1, header.base_offset)
                })?;
            }
            log.position = (header.last_offset() + 1).min(log.end);
        }
        log.note_if_current();
        Ok(is_whole)
    }

    /// Takes the next batches of a log that ends with its cut, and that no compaction changes meanwhile.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub(crate) fn apply_stored(&mut self, key: &TopicPartition, batches: &[Batch]) -> Result<(), String> {
        let log = self.0.entry(key.clone()).or_default();
        batches.iter().try_for_each(|batch| {
            let offset = batch.header().base_offset;
            (log.apply(batch, &key.0))
                .map_err(|error| format!("{}-{} at offset {offset}: {error}", key.0, key.1))
        })
    }

    /// The topics whose gaps [`CoordinatorLogs::review_gaps`] has yet to review.
    pub(crate) fn topics_with_gaps(&self) -> Vec<Str> {
        let with_gaps = self.0.iter().filter(|(_, log)| log.gap_since_ms.is_some());
        let mut topics = Vec::from_iter(with_gaps.map(|(key, _)| key.0.clone()));
        topics.dedup();
        topics
    }

    /// Forgets the logs whose gaps may have had a tombstone or a marker, so that they are read again. In the others, compaction has
    /// only removed records that later ones replace. Half of a topic's `delete_retention_ms` is a margin for clocks.
    pub(crate) fn review_gaps(&mut self, delete_retention_ms: impl Fn(&str) -> i64, now_ms: i64) {
        self.0.retain(|(topic, _), log| {
            let is_recent =
                |since_ms: i64| (0..delete_retention_ms(topic) / 2).contains(&(now_ms - since_ms));
            log.gap_since_ms.take().is_none_or(is_recent)
        });
    }

    /// Adds the decisions and the offsets to a cut, with those of the transactions that are committed but lack markers.
    pub(crate) fn complete(&self, cut: &mut Cut) {
        cut.committing = self.0.values().flat_map(|log| log.decided.producers()).collect();
        for log in self.0.values() {
            cut.groups.extend(log.groups.clone());
            for (key, by_producer) in &log.pending {
                let committed =
                    (by_producer.iter()).filter(|(producer_id, _)| cut.committing.contains(*producer_id));
                if let Some((_, value)) = committed.map(|(_, pending)| pending).max() {
                    set_offset(&mut cut.groups, key.clone(), Some(value.clone()));
                }
            }
        }
        let names =
            (cut.topics.iter()).filter_map(|(name, topic)| Some((topic.id.parse().ok()?, name.clone())));
        let names = BTreeMap::from_iter(names);
        let mut runs_left = FINISHED_RUNS_MAX;
        for log in self.0.values() {
            log.shares.add_to_cut(cut, &names, &mut runs_left);
        }
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::Encoder;
    use klamm_protocol::record::control::end_transaction;
    use klamm_protocol::record::{BatchBuilder, Compression};
    use klamm_protocol::standby::CutReportPartition;

    use super::*;

    const KEY: TopicPartition = (Str::from_static(CONSUMER_OFFSETS), 0);

    fn encoded(prefix: i16, message: &impl Message, version: i16) -> Vec<u8> {
        let mut out = Encoder::new();
        message.encode(&mut out, version).unwrap();
        [&prefix.to_be_bytes()[..], &out.finish().concat()].concat()
    }

    /// Each word is a record: `5` commits that offset, `t5` does so in a transaction, `commit` and `abort` end it, and `-`
    /// was removed by compaction.
    fn batches(log: &str) -> Vec<Batch> {
        let records = (0..).zip(log.split(' ')).filter(|(_, word)| *word != "-");
        let batches = records.map(|(at, word)| {
            let mut batch = match word.trim_start_matches('t').parse() {
                Ok(offset) => {
                    let (group, topic, partition) = ("g".into(), "t".into(), 0);
                    let key = encoded(
                        1,
                        &OffsetCommitKey {
                            group,
                            topic,
                            partition,
                        },
                        0,
                    );
                    let value = OffsetCommitValue {
                        offset,
                        ..OffsetCommitValue::default()
                    };
                    let mut batch = BatchBuilder::new(Compression::None);
                    if word.starts_with('t') {
                        batch.producer(7, 0, 0).transactional();
                    }
                    batch.append(0, Some(&key), Some(&encoded(3, &value, 3)));
                    batch.finish()
                }
                Err(_) => end_transaction(0, 7, 0, word == "commit", 0),
            };
            batch.assign(at, 0);
            batch
        });
        batches.collect()
    }

    /// Reads up to a cut. Returns the group's offset, unless there was a gap.
    fn offset_at(logs: &mut CoordinatorLogs, log: &str, end: i64) -> Option<i64> {
        logs.aim_at(
            &[CutReportTopic {
                name: KEY.0,
                topic_id: Uuid::ZERO,
                partitions: vec![CutReportPartition {
                    end,
                    ..CutReportPartition::default()
                }],
            }],
            0,
        );
        let mut unread = batches(log);
        let from = logs.reads().first().map_or(end, |(_, from)| *from);
        unread.retain(|batch| batch.header().base_offset >= from);
        logs.apply(&KEY, &unread).unwrap().then_some(())?;
        let mut cut = Cut::default();
        logs.complete(&mut cut);
        Some(cut.groups.get("g").map_or(-1, |offsets| offsets["t"][&0].0))
    }

    #[test]
    fn an_offset_counts_once_its_transaction_is_committed_below_the_cut() {
        let (mut logs, log) = (CoordinatorLogs::default(), "1 t2 commit t3 abort t4 5 commit");
        let offsets = Vec::from_iter((0..=8).flat_map(|end| offset_at(&mut logs, log, end)));
        assert_eq!(offsets, [-1, 1, 1, 2, 2, 2, 2, 5, 5]);
    }

    #[test]
    fn a_cut_that_compaction_has_overtaken_is_dropped() {
        let mut logs = CoordinatorLogs::default();
        assert_eq!(offset_at(&mut logs, "- - 3", 2), None);
        assert_eq!(offset_at(&mut logs, "- - 3", 3), Some(3));
    }

    #[test]
    fn a_log_is_read_again_only_if_a_marker_in_its_gap_may_have_expired() {
        for (now_ms, expected) in [(499, Some(6)), (500, None)] {
            let mut logs = CoordinatorLogs::default();
            assert_eq!(offset_at(&mut logs, "1 2", 2), Some(2));
            assert_eq!(offset_at(&mut logs, "- - - - 5", 5), None);
            assert_eq!(logs.topics_with_gaps(), [KEY.0]);
            logs.review_gaps(|_| 1_000, now_ms);
            assert_eq!(offset_at(&mut logs, "- - - - 5 6", 6), expected);
            assert_eq!(offset_at(&mut logs, "- - - - - 6 7", 7), Some(7));
        }
    }
}
