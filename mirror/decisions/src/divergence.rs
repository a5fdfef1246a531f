//! Finds the partitions in which an old primary has other records than the new one, below the ends of the failover. That happens
//! when it has run on an older copy of its disks, and has used offsets again.

use std::collections::BTreeMap;
use std::ops::Range;

use klamm_client::Metadata;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

use crate::access::{ClusterAccess, EARLIEST, LATEST, LinkError, fetch, leader_of, list_offsets};
use crate::partition_copy::{Comparison, LastBatch, compare};
use crate::settings::topic_settings;
use crate::state::Handover;

/// As many partitions as fit in one Fetch.
const READS_AT_ONCE: usize = 16;

/// How long to wait for the leaders of an old primary that has just started.
const LEADERS_WAIT_SECONDS: usize = 10;

/// The handover for the old primary. A partition whose last common batch differs ends at 0, so its whole log is set aside.
pub(crate) async fn without_diverged(
    new: &impl ClusterAccess,
    old: &impl ClusterAccess,
    handover: &Handover,
) -> Result<Handover, LinkError> {
    let mut common = handover.clone();
    // The link has compared the logs up to a final cut.
    if handover.is_final {
        return Ok(common);
    }
    let (new_metadata, mut old_metadata) = (new.metadata(None).await?, old.metadata(None).await?);
    let mut ends = BTreeMap::<TopicPartition, &mut i64>::new();
    for (name, topic) in &mut common.topics {
        if has_topic(&new_metadata, name, &topic.id) && has_topic(&old_metadata, name, &topic.source_id) {
            for (partition, end) in (0..).zip(&mut topic.ends) {
                ends.insert((Str::from(name.as_str()), partition), end);
            }
        }
    }
    for _ in 0..LEADERS_WAIT_SECONDS {
        if ends.keys().all(|key| leader_of(&old_metadata, key).is_ok()) {
            break;
        }
        old.pause(1_000).await;
        old_metadata = old.metadata(None).await?;
    }
    // One partition must not hold up the others. If it differs, the reversed link reports that.
    ends.retain(|key, _| leader_of(&new_metadata, key).is_ok() && leader_of(&old_metadata, key).is_ok());
    let keys = Vec::from_iter(ends.keys().cloned());
    let new_ranges = log_ranges(new, &new_metadata, &keys).await?;
    let old_ranges = log_ranges(old, &old_metadata, &keys).await?;
    let mut reads: Vec<(TopicPartition, i64)> = Vec::new();
    for (key, end) in &ends {
        let last = old_ranges[key].end.min(**end) - 1;
        if old_ranges[key].contains(&last) && new_ranges[key].contains(&last) {
            reads.push((key.clone(), last));
        }
    }
    let mut names = Vec::from_iter(reads.iter().map(|(key, _)| key.0.clone()));
    names.dedup();
    let settings = topic_settings(new, &names).await?;
    let new_batches = batches_at(new, &new_metadata, &reads).await?;
    let old_batches = batches_at(old, &old_metadata, &reads).await?;
    for (key, end) in ends {
        let is_compacted = settings.get(&*key.0).is_some_and(|topic| topic.is_compacted);
        if let (Some(one), Some(other)) = (new_batches.get(&key), old_batches.get(&key))
            && compare(*one, *other, is_compacted) == Comparison::Different
        {
            *end = 0;
        }
    }
    Ok(common)
}

fn has_topic(metadata: &Metadata, name: &str, id: &str) -> bool {
    let found = metadata.topics.get(name).map(|topic| topic.id.to_string());
    found.as_deref() == Some(id)
}

/// The offsets that can be read in each partition.
async fn log_ranges(
    cluster: &impl ClusterAccess,
    metadata: &Metadata,
    keys: &[TopicPartition],
) -> Result<BTreeMap<TopicPartition, Range<i64>>, LinkError> {
    let starts = list_offsets(cluster, metadata, keys.to_vec(), EARLIEST).await?;
    let ends = list_offsets(cluster, metadata, keys.to_vec(), LATEST).await?;
    Ok(keys
        .iter()
        .map(|key| (key.clone(), starts[key]..ends[key]))
        .collect())
}

/// The batches that have these offsets, unless compaction has removed them.
async fn batches_at(
    cluster: &impl ClusterAccess,
    metadata: &Metadata,
    reads: &[(TopicPartition, i64)],
) -> Result<BTreeMap<TopicPartition, LastBatch>, LinkError> {
    let mut found = BTreeMap::new();
    for some in reads.chunks(READS_AT_ONCE) {
        let mut fetched = BTreeMap::from_iter(fetch(cluster, metadata, some.to_vec()).await?);
        for (key, offset) in some {
            // A very large batch comes only as the first of a response.
            if fetched.get(key).is_none_or(Vec::is_empty) {
                fetched.extend(fetch(cluster, metadata, vec![(key.clone(), *offset)]).await?);
            }
            for batch in fetched.remove(key).unwrap_or_default() {
                let header = batch.header();
                if (header.base_offset..=header.last_offset()).contains(offset) {
                    found.insert(key.clone(), LastBatch::Found(*header));
                }
            }
        }
    }
    Ok(found)
}
