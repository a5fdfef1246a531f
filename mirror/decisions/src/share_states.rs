//! The progress of share groups: reads it from `__share_group_state`, and gives a standby the finished records.
//!
//! One record that waits keeps a group's start offset back, while any number of later ones are finished. A cut has those in the
//! metadata of the start offset: a JSON list of run lengths, of unfinished and finished records in turn.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use klamm_protocol::messages::{read_share_group_state_summary as summary, write_share_group_state as write};
use klamm_protocol::stored::share_state::{
    ShareSnapshotKey, ShareSnapshotValue, ShareUpdateValue, StateBatch,
};
use klamm_protocol::{DecodeError, Decoder, ErrorCode, Message, Str, Uuid};

use crate::access::{ClusterAccess, LinkError, check};
use crate::state::{Cut, GroupOffsets, Handover};

pub(crate) const SHARE_STATE: &str = "__share_group_state";

/// The types of keys.
const SNAPSHOT: i16 = 0;
const UPDATE: i16 = 1;

/// The delivery states of finished records.
const ACKNOWLEDGED: i8 = 2;
const ARCHIVED: i8 = 4;

/// The most runs of finished records in a cut, which has to fit into the journal. A failover repeats the others.
pub(crate) const FINISHED_RUNS_MAX: usize = 500_000;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SharePartitionKey {
    group: String,
    topic_id: Uuid,
    partition: i32,
}

/// How far one group is in one partition.
struct ShareProgress {
    snapshot_epoch: i32,
    /// Negative while the group has not decided where it begins.
    start_offset: i64,
    /// The end of each run of finished records, by its first offset. No two of them touch.
    finished: BTreeMap<i64, i64>,
}

/// What was read of one partition of the topic.
#[derive(Default)]
pub(crate) struct ShareStates(BTreeMap<SharePartitionKey, ShareProgress>);

impl ShareProgress {
    fn add_batches(&mut self, batches: &[StateBatch]) {
        for batch in batches {
            if matches!(batch.delivery_state, ACKNOWLEDGED | ARCHIVED)
                && batch.first_offset <= batch.last_offset
            {
                self.add_run(batch.first_offset..batch.last_offset.saturating_add(1));
            }
        }
        while let Some(oldest) = self.finished.first_entry()
            && *oldest.get() <= self.start_offset
        {
            oldest.remove();
        }
    }

    fn add_run(&mut self, mut run: Range<i64>) {
        while let Some((&first, &end)) = self.finished.range(..=run.end).next_back()
            && end >= run.start
        {
            self.finished.remove(&first);
            run = run.start.min(first)..run.end.max(end);
        }
        self.finished.insert(run.start, run.end);
    }

    /// The metadata of the start offset, with the first `count` runs.
    fn run_lengths(&self, count: usize) -> String {
        let mut lengths = Vec::new();
        let mut position = self.start_offset;
        for (&first, &end) in self.finished.iter().take(count) {
            let first = first.max(position);
            lengths.extend([first - position, end - first]);
            position = end;
        }
        serde_json::json!(lengths).to_string()
    }
}

impl ShareStates {
    pub(crate) fn apply_record(&mut self, mut key: Bytes, value: Option<Bytes>) -> Result<(), DecodeError> {
        let Ok(key_type @ (SNAPSHOT | UPDATE)) = key.try_get_i16() else {
            return Ok(());
        };
        let key = ShareSnapshotKey::decode(&mut Decoder::new(key), 0)?;
        let key = SharePartitionKey {
            group: key.group_id.to_string(),
            topic_id: key.topic_id,
            partition: key.partition,
        };
        let Some(mut value) = value else {
            self.0.remove(&key);
            return Ok(());
        };
        let version = value.try_get_i16().unwrap_or(-1);
        if key_type == SNAPSHOT {
            let snapshot = ShareSnapshotValue::decode(&mut Decoder::new(value), version)?;
            let mut progress = ShareProgress {
                snapshot_epoch: snapshot.snapshot_epoch,
                start_offset: snapshot.start_offset,
                finished: BTreeMap::new(),
            };
            progress.add_batches(&snapshot.state_batches);
            self.0.insert(key, progress);
        } else if let Some(progress) = self.0.get_mut(&key) {
            let update = ShareUpdateValue::decode(&mut Decoder::new(value), version)?;
            if update.snapshot_epoch == progress.snapshot_epoch {
                progress.start_offset = progress.start_offset.max(update.start_offset);
                progress.add_batches(&update.state_batches);
            }
        }
        Ok(())
    }

    /// Adds the progress in the topics with these names to a cut that has its consumer groups.
    pub(crate) fn add_to_cut(&self, cut: &mut Cut, names: &BTreeMap<Uuid, String>, runs_left: &mut usize) {
        for (key, progress) in &self.0 {
            // A state may outlive its group, whose name a consumer group can then take.
            let is_in_use = progress.start_offset >= 0 && !cut.groups.contains_key(&key.group);
            let Some(topic) = names.get(&key.topic_id).filter(|_| is_in_use) else {
                continue;
            };
            let count = progress.finished.len().min(*runs_left);
            *runs_left -= count;
            let offsets = Arc::make_mut(cut.share_groups.entry(key.group.clone()).or_default());
            let of_topic = offsets.entry(topic.clone()).or_default();
            of_topic.insert(
                key.partition,
                (progress.start_offset, progress.run_lengths(count)),
            );
        }
    }
}

/// The finished records below `log_end`, from the metadata of a start offset. The cuts of Kafka and of release 0.3.0 have none.
fn finished_runs(start_offset: i64, metadata: &str, log_end: i64) -> Vec<Range<i64>> {
    let lengths: Vec<i64> = serde_json::from_str(metadata).unwrap_or_default();
    let mut runs = Vec::new();
    let mut position = start_offset;
    for &[unfinished, finished] in lengths.as_chunks::<2>().0 {
        let first = position.saturating_add(unfinished);
        position = first.saturating_add(finished).min(log_end);
        if first < position {
            runs.push(first..position);
        }
    }
    runs
}

/// Gives a share group its finished records. It has just got these start offsets, which are all in the `handover`.
pub(crate) async fn restore_finished(
    cluster: &impl ClusterAccess,
    group: &Str,
    offsets: &GroupOffsets,
    handover: &Handover,
) -> Result<(), LinkError> {
    for (name, partitions) in offsets {
        let topic = &handover.topics[name];
        for (partition, log_end) in (0..).zip(&topic.ends) {
            let runs = (partitions.get(&partition))
                .map(|(start, metadata)| finished_runs(*start, metadata, *log_end));
            if let Some(runs) = runs.filter(|runs| !runs.is_empty()) {
                let key = SharePartitionKey {
                    group: group.to_string(),
                    topic_id: topic.id.parse().unwrap_or_default(),
                    partition,
                };
                write_finished(cluster, &key, &runs).await?;
            }
        }
    }
    Ok(())
}

async fn write_finished(
    cluster: &impl ClusterAccess,
    key: &SharePartitionKey,
    runs: &[Range<i64>],
) -> Result<(), LinkError> {
    let (coordinator, state) = find_state(cluster, key).await?;
    let count: i64 = runs.iter().map(|run| run.end - run.start).sum();
    let batches = runs.iter().map(|run| write::StateBatch {
        first_offset: run.start,
        last_offset: run.end - 1,
        delivery_state: ACKNOWLEDGED,
        delivery_count: 1,
    });
    let change = write::PartitionData {
        partition: key.partition,
        state_epoch: state.state_epoch,
        leader_epoch: state.leader_epoch,
        start_offset: state.start_offset,
        delivery_complete_count: i32::try_from(count).unwrap_or(i32::MAX),
        state_batches: batches.collect(),
    };
    let request = write::WriteShareGroupStateRequest {
        group_id: Str::from(&*key.group),
        topics: vec![write::WriteStateData {
            topic_id: key.topic_id,
            partitions: vec![change],
        }],
    };
    let response = cluster.call(Some(coordinator), &request).await?;
    let what = || format!("storing the finished records of share group {}", key.group);
    let mut results = response.results.iter().flat_map(|topic| &topic.partitions);
    results.try_for_each(|one| check(what, one.error_code, one.error_message.as_ref()))
}

/// The share coordinator of a state, and the state's epochs. The client's versions of FindCoordinator know no such coordinator, so
/// this asks each of them.
async fn find_state(
    cluster: &impl ClusterAccess,
    key: &SharePartitionKey,
) -> Result<(i32, summary::PartitionResult), LinkError> {
    let request = summary::ReadShareGroupStateSummaryRequest {
        group_id: Str::from(&*key.group),
        topics: vec![summary::ReadStateSummaryData {
            topic_id: key.topic_id,
            partitions: vec![summary::PartitionData {
                partition: key.partition,
                leader_epoch: 0,
            }],
        }],
    };
    let metadata = cluster.metadata(Some(&[Str::from_static(SHARE_STATE)])).await?;
    let topic = metadata.topics.get(SHARE_STATE);
    let partitions = topic.into_iter().flat_map(|topic| topic.partitions.values());
    for &broker in BTreeSet::from_iter(partitions.map(|one| one.leader)).range(0..) {
        let response = cluster.call(Some(broker), &request).await?;
        let mut results = response.results.into_iter().flat_map(|topic| topic.partitions);
        if let Some(state) = results.find(|one| one.error_code == ErrorCode::NONE) {
            return Ok((broker, state));
        }
    }
    Err(LinkError::Refused {
        what: format!("reading the state of share group {}", key.group),
        code: ErrorCode::COORDINATOR_NOT_AVAILABLE,
        message: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finished_records_are_joined_and_kept_between_the_start_offset_and_the_log_end() {
        let mut progress = ShareProgress {
            snapshot_epoch: 0,
            start_offset: 5,
            finished: BTreeMap::new(),
        };
        let available = 0;
        let batches = [
            (0, 1, ACKNOWLEDGED),
            (3, 6, ACKNOWLEDGED),
            (7, 9, available),
            (20, 29, ACKNOWLEDGED),
            (10, 14, ARCHIVED),
            (15, 21, ACKNOWLEDGED),
            (40, 49, ACKNOWLEDGED),
        ];
        progress.add_batches(
            &batches.map(|(first_offset, last_offset, delivery_state)| StateBatch {
                first_offset,
                last_offset,
                delivery_state,
                delivery_count: 1,
            }),
        );
        let restored = |count, log_end| finished_runs(5, &progress.run_lengths(count), log_end);
        assert_eq!(restored(9, 100), [5..7, 10..30, 40..50]);
        assert_eq!(restored(2, 100), [5..7, 10..30]);
        assert_eq!(restored(9, 25), [5..7, 10..25]);
        assert!(finished_runs(5, "", 100).is_empty());
    }
}
