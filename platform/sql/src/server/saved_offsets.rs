//! Keeps the offsets of a query in a compacted topic too, because brokers delete those of a group that stays empty.
//!
//! Each transaction writes its offsets there. So they match the query's state and results, however long the query is
//! paused or its nodes are down. The group's offsets take precedence while they exist, since a tool may move them.
//!
//! ```text
//! key TOPIC-PARTITION        the offset of the last transaction, as JSON
//! key copy:TOPIC-PARTITION   the group's offset when a node last started, or resumed the query
//! key account:TASK           the records that the task has read, written and left out, as JSON
//! key request:ID:PARTITION   see `key_requests`
//! ```
//!
//! The copies cover what no transaction has saved: the start of a new query, and the progress of an earlier version.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use klamm_client::admin::{CommittedOffset, TimeSpec};
use klamm_client::consumer::ConsumedRecord;
use klamm_client::producer::{ProducerOptions, ProducerRecord};
use klamm_client::{Admin, Cluster, Error, Producer};
use klamm_monitoring::account::RecordAccount;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use serde::{Deserialize, Serialize};

use super::error::ServerError;
use super::layout::create_internal;
use super::names::{group_id, offsets_topic};
use super::record_limits::{CLEANUP_POLICY, SEGMENT_BYTES};
use super::topic_reads::{describe_topic, read_ranges};
use super::watermark::InputProgress;

/// The topic is read whole, and its last segment is never compacted.
const CONFIGS: [(&str, &str); 2] = [(CLEANUP_POLICY, "compact"), (SEGMENT_BYTES, "4194304")];

const ACCOUNT_PREFIX: &str = "account:";

pub(crate) type GroupOffsets = BTreeMap<TopicPartition, CommittedOffset>;

/// Accounts by the name of their task.
pub(crate) type AccountsByTask = BTreeMap<String, RecordAccount>;

/// The topic with a query's saved offsets.
#[derive(Clone, Debug)]
pub(crate) struct OffsetsTopic {
    name: Str,
    id: String,
}

impl OffsetsTopic {
    /// The record for the transaction that has counted up to this account.
    pub(crate) fn account_record(&self, task: &str, account: &RecordAccount) -> ProducerRecord {
        ProducerRecord {
            topic: self.name.clone(),
            partition: Some(0),
            key: Some(format!("{ACCOUNT_PREFIX}{task}").into()),
            value: Some(serde_json::to_vec(account).unwrap_or_default().into()),
            ..Default::default()
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SavedOffset {
    topic: String,
    /// The offset means nothing in a later topic of the same name.
    topic_id: String,
    partition: i32,
    offset: i64,
    metadata: String,
    /// The id of the topic that this record was written to. In a mirror, all topics have other ids.
    #[serde(default)]
    offsets_topic_id: String,
}

impl SavedOffset {
    pub(crate) fn new(
        (topic, partition): &TopicPartition,
        topic_id: String,
        offset: i64,
        metadata: &Str,
    ) -> SavedOffset {
        SavedOffset {
            topic: topic.to_string(),
            topic_id,
            partition: *partition,
            offset,
            metadata: metadata.to_string(),
            offsets_topic_id: String::new(),
        }
    }

    /// The record for the transaction that commits this offset.
    pub(crate) fn into_record(self, offsets_topic: &OffsetsTopic) -> ProducerRecord {
        self.into_record_with_prefix(offsets_topic, "")
    }

    fn into_record_with_prefix(mut self, offsets_topic: &OffsetsTopic, prefix: &str) -> ProducerRecord {
        self.offsets_topic_id.clone_from(&offsets_topic.id);
        ProducerRecord {
            topic: offsets_topic.name.clone(),
            partition: Some(0),
            key: Some(format!("{prefix}{}-{}", self.topic, self.partition).into()),
            value: Some(serde_json::to_vec(&self).unwrap_or_default().into()),
            ..Default::default()
        }
    }
}

/// Creates a query's topic for offsets, unless it exists.
pub(crate) async fn create_topic(admin: &Admin, query: &str) -> Result<OffsetsTopic, ServerError> {
    let name = create_internal(admin, offsets_topic(query).to_string(), 1, &CONFIGS).await?;
    let (_, id) = describe_topic(admin, &name).await?;
    Ok(OffsetsTopic { name, id })
}

/// Whether a query has ever saved an offset, or has tried to.
pub(crate) async fn exist(admin: &Admin, query: &str) -> Result<bool, Error> {
    let topic = offsets_topic(query);
    match admin.topic(&topic).await {
        Err(Error::NoTopic { .. }) => return Ok(false),
        found => found?,
    };
    let ends = admin.offsets(&[((topic, 0), TimeSpec::Latest)].into()).await?;
    Ok(ends.values().any(|end| end.offset > Some(0)))
}

/// Copies the offsets that a query's group has now.
pub(crate) async fn copy(cluster: &Cluster, query: &str) -> Result<(), ServerError> {
    let admin = Admin::new(cluster.clone());
    let group = group_id(query);
    let ids = topic_ids(&admin, admin.committed(&group).await?.into_keys().collect()).await?;
    if ids.is_empty() {
        return Ok(());
    }
    // The offsets are read after the ids, so that none of a deleted topic gets the id of its successor.
    let committed = admin.committed(&group).await?;
    let topic = create_topic(&admin, query).await?;
    let options = ProducerOptions {
        create_topics: false,
        ..Default::default()
    };
    let producer = Producer::start(cluster.clone(), options);
    let mut deliveries = Vec::new();
    for (topic_partition, committed) in &committed {
        if let Some(id) = ids.get(&topic_partition.0) {
            let saved = SavedOffset::new(topic_partition, id.clone(), committed.offset, &committed.metadata);
            deliveries.push(
                producer
                    .send(saved.into_record_with_prefix(&topic, "copy:"))
                    .await?,
            );
        }
    }
    for delivery in deliveries {
        delivery.written().await?;
    }
    Ok(())
}

/// Returns the saved offsets of some partitions. No transaction with their offsets may be open.
pub(crate) async fn load(
    cluster: &Cluster,
    topic: &OffsetsTopic,
    wanted: BTreeSet<TopicPartition>,
) -> Result<GroupOffsets, Error> {
    let mut latest = BTreeMap::new();
    let keep = |record: ConsumedRecord| {
        let saved = serde_json::from_slice::<SavedOffset>(record.value.as_deref().unwrap_or_default());
        let saved = saved.ok().map(|saved| (record.offset, saved));
        latest.insert(record.key.as_deref().map(<[u8]>::to_vec), saved);
        ControlFlow::Continue(())
    };
    read_committed(cluster, &[(topic.name.clone(), 0)], keep).await?;
    if latest.is_empty() {
        return Ok(GroupOffsets::new());
    }
    let ids = topic_ids(&Admin::new(cluster.clone()), wanted.clone()).await?;
    let by_offset: BTreeMap<i64, SavedOffset> = latest.into_values().flatten().collect();
    let mut offsets = furthest(&Vec::from_iter(by_offset.into_values()), &ids, &topic.id);
    offsets.retain(|topic_partition, _| wanted.contains(topic_partition));
    Ok(offsets)
}

/// Returns the accounts of all tasks of a query.
pub(crate) async fn load_accounts(cluster: &Cluster, topic: &OffsetsTopic) -> Result<AccountsByTask, Error> {
    let mut latest = BTreeMap::new();
    let keep = |record: ConsumedRecord| {
        let key = str::from_utf8(record.key.as_deref().unwrap_or_default()).unwrap_or_default();
        if let Some(task) = key.strip_prefix(ACCOUNT_PREFIX) {
            latest.insert(task.to_owned(), record.value.unwrap_or_default());
        }
        ControlFlow::Continue(())
    };
    read_committed(cluster, &[(topic.name.clone(), 0)], keep).await?;
    let accounts = latest.into_iter();
    let accounts = accounts.filter_map(|(task, value)| Some((task, serde_json::from_slice(&value).ok()?)));
    Ok(accounts.collect())
}

/// Chooses between each partition's copy and the offset of its last transaction. Either may have been written later
/// than the other, and still be older. `records` are in the order of their topic, whose id is `offsets_topic_id`.
///
/// After a failover to a standby, the records have the ids of the old cluster, but the same offsets. The id in a
/// partition's last record then stands for the present topic.
fn furthest(
    records: &[SavedOffset],
    topic_ids: &BTreeMap<Str, String>,
    offsets_topic_id: &str,
) -> GroupOffsets {
    let mut last_ids = BTreeMap::new();
    for saved in records {
        last_ids.insert((&saved.topic, saved.partition), &saved.topic_id);
    }
    let progress = |committed: &CommittedOffset| {
        let position = InputProgress::decode(committed).map(|progress| progress.position);
        (committed.offset, position)
    };
    let mut offsets = GroupOffsets::new();
    for saved in records {
        let topic_partition: TopicPartition = (saved.topic.as_str().into(), saved.partition);
        let committed = CommittedOffset {
            offset: saved.offset,
            leader_epoch: -1,
            metadata: saved.metadata.as_str().into(),
        };
        let is_mirrored = saved.offsets_topic_id != offsets_topic_id
            && last_ids[&(&saved.topic, saved.partition)] == &saved.topic_id;
        if topic_ids
            .get(&topic_partition.0)
            .is_some_and(|id| is_mirrored || *id == saved.topic_id)
            && offsets.get(&topic_partition).map(progress) < Some(progress(&committed))
        {
            offsets.insert(topic_partition, committed);
        }
    }
    offsets
}

/// The ids of those of the partitions' topics that exist.
async fn topic_ids(
    admin: &Admin,
    partitions: BTreeSet<TopicPartition>,
) -> Result<BTreeMap<Str, String>, Error> {
    let topics: BTreeSet<Str> = partitions.into_iter().map(|(topic, _)| topic).collect();
    let mut ids = BTreeMap::new();
    for topic in topics {
        let id = match admin.topic(&topic).await {
            Err(Error::NoTopic { .. }) => continue,
            found => found?.id.to_string(),
        };
        ids.insert(topic, id);
    }
    Ok(ids)
}

/// Whether a transaction was ever committed to one of these partitions of internal topics.
pub(crate) async fn have_committed_records(
    cluster: &Cluster,
    partitions: &[TopicPartition],
) -> Result<bool, Error> {
    if partitions.is_empty() {
        return Ok(false);
    }
    let requested = partitions
        .iter()
        .map(|partition| (partition.clone(), TimeSpec::Earliest));
    let starts = Admin::new(cluster.clone()).offsets(&requested.collect()).await?;
    // A query deletes records from its repartition topics only after it has committed their offsets.
    let mut has_records = starts.values().any(|start| start.offset > Some(0));
    if !has_records {
        let note = |_| {
            has_records = true;
            ControlFlow::Break(())
        };
        read_committed(cluster, partitions, note).await?;
    }
    Ok(has_records)
}

/// Visits the committed records of some partitions, and waits for the transactions that are open now.
pub(crate) async fn read_committed(
    cluster: &Cluster,
    partitions: &[TopicPartition],
    visit: impl FnMut(ConsumedRecord) -> ControlFlow<()>,
) -> Result<(), Error> {
    let requested = partitions
        .iter()
        .map(|partition| (partition.clone(), TimeSpec::Latest));
    let ends = Admin::new(cluster.clone()).offsets(&requested.collect()).await?;
    let ranges = ends
        .into_iter()
        .map(|(partition, end)| (partition, 0..end.offset.unwrap_or(0)));
    read_ranges(cluster, ranges.collect(), visit).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An offset of partition 0 of the topic `t`.
    fn saved(topic_id: &str, processed: i64, position: i64) -> SavedOffset {
        let progress = InputProgress {
            position,
            ..InputProgress::starting_at(processed)
        };
        SavedOffset {
            offsets_topic_id: "here".to_owned(),
            ..SavedOffset::new(
                &("t".into(), 0),
                topic_id.to_owned(),
                processed,
                &progress.encode(),
            )
        }
    }

    /// The position at which the query continues, if the topic's id is `new`.
    fn chosen_position(records: &[SavedOffset]) -> Option<i64> {
        let ids = BTreeMap::from([("t".into(), "new".to_owned())]);
        let chosen = furthest(records, &ids, "here").into_values().next()?;
        Some(InputProgress::decode(&chosen).unwrap().position)
    }

    #[test]
    fn the_furthest_offset_of_the_present_topic_counts() {
        for (other, expected) in [
            (saved("old", 9, 9), 6),
            (saved("new", 4, 4), 6),
            (saved("new", 5, 8), 8),
            (saved("new", 7, 7), 7),
        ] {
            let mut both = [other, saved("new", 5, 6)];
            for _ in 0..2 {
                assert_eq!(chosen_position(&both), Some(expected));
                both.reverse();
            }
        }
        assert_eq!(chosen_position(&[saved("old", 9, 9)]), None);
    }

    #[test]
    fn offsets_of_the_old_cluster_count_after_a_failover() {
        let mirrored = |topic_id, offset| SavedOffset {
            offsets_topic_id: "primary".to_owned(),
            ..saved(topic_id, offset, offset)
        };
        for (records, expected) in [
            ([mirrored("a", 7), mirrored("a", 3)], Some(7)),
            // The topic was created again before the failover, or after it.
            ([mirrored("a", 7), mirrored("b", 3)], Some(3)),
            ([mirrored("a", 7), saved("new", 2, 2)], Some(2)),
            ([mirrored("a", 7), saved("old", 8, 8)], None),
            // The query has run in the standby, and is back in its first cluster.
            ([saved("new", 2, 2), mirrored("a", 7)], Some(7)),
        ] {
            assert_eq!(chosen_position(&records), expected, "{records:?}");
        }
    }
}
