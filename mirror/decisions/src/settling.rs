//! Raises `klamm.mirror.settled`, below which a mirror may be compacted and tiered. No failover can truncate it further.
//!
//! The bound is the last stable offset of the stored cut. A transaction that is open there may commit in the primary, and be aborted
//! by the failover. But a tiered mirror may have to copy more than its disk holds before the next cut is complete. It is then
//! settled *ahead*, up to that cut, and a failover before it opens the mirror as it is.

use std::collections::BTreeMap;

use klamm_protocol::Str;
use klamm_protocol::messages::describe_log_dirs::DescribeLogDirsRequest;
use klamm_protocol::standby::SETTLED;

use crate::absent::PARTITIONS_MAX;
use crate::access::{ClusterAccess, LATEST, LinkError, list_offsets};
use crate::settings::{TopicSettings, alter_topics, listed, topic_settings};
use crate::state::CutTopic;

/// A disk is short of space once less than one part in this many is free. A full one uploads nothing.
const FREE_PARTS: i64 = 4;

/// The topics of a cut, by name.
pub(crate) type CutTopics = BTreeMap<String, CutTopic>;

/// Settles the compacted and the tiered mirrors of the stored cut.
pub(crate) async fn settle_stored(standby: &impl ClusterAccess, topics: &CutTopics) -> Result<(), LinkError> {
    let mut mirrors = unsettled_mirrors(standby, topics).await?;
    mirrors.retain(|_, mirror| mirror.is_compacted || mirror.is_tiered);
    raise_bounds(standby, topics, &mirrors).await
}

/// Settles tiered mirrors up to the oldest cut that waits. A stored cut loses their consistency by that. So with one, it is done only for
/// a mirror that still lacks records, on a disk that is short of space.
pub(crate) async fn settle_ahead(
    standby: &impl ClusterAccess,
    topics: &CutTopics,
    has_stored_cut: bool,
) -> Result<(), LinkError> {
    let mut due = BTreeMap::new();
    for (name, mirror) in unsettled_mirrors(standby, topics).await? {
        if mirror.is_tiered && (!has_stored_cut || needs_space(standby, &name, &topics[&name]).await?) {
            due.insert(name, mirror);
        }
    }
    raise_bounds(standby, topics, &due).await
}

/// The mirrors of these topics whose bounds are lower than their last stable offsets.
async fn unsettled_mirrors(
    standby: &impl ClusterAccess,
    topics: &CutTopics,
) -> Result<BTreeMap<String, TopicSettings>, LinkError> {
    let metadata = standby.metadata(None).await?;
    let names = metadata
        .topics
        .keys()
        .filter(|name| topics.contains_key(&***name));
    let mut mirrors = topic_settings(standby, &Vec::from_iter(names.cloned())).await?;
    mirrors.retain(|name, mirror| {
        let both = topics.get(name).zip(mirror.source.as_ref());
        both.is_some_and(|(topic, (_, id))| {
            *id == topic.id
                && topic.stable.len() <= PARTITIONS_MAX
                && raised_bounds(topic, mirror) != mirror.settled
        })
    });
    Ok(mirrors)
}

/// A bound never falls: it tells a failover what may be in the tier.
fn raised_bounds(topic: &CutTopic, mirror: &TopicSettings) -> Vec<i64> {
    let indexes = 0..topic.stable.len().max(mirror.settled.len());
    let bounds = indexes.filter_map(|index| topic.stable.get(index).max(mirror.settled.get(index)));
    bounds.copied().collect()
}

async fn raise_bounds(
    standby: &impl ClusterAccess,
    topics: &CutTopics,
    mirrors: &BTreeMap<String, TopicSettings>,
) -> Result<(), LinkError> {
    let changes = mirrors.iter().map(|(name, mirror)| {
        let bounds = listed(&raised_bounds(&topics[name], mirror));
        (name.clone(), vec![(SETTLED, Some(bounds))])
    });
    let error = alter_topics(standby, &Vec::from_iter(changes)).await?.pop();
    error.map_or(Ok(()), |(_, error)| Err(error))
}

/// Whether a mirror has not reached the ends of `topic`, and a broker with one of its replicas is short of space.
async fn needs_space(standby: &impl ClusterAccess, name: &str, topic: &CutTopic) -> Result<bool, LinkError> {
    let name = Str::from(name);
    let metadata = standby.metadata(Some(std::slice::from_ref(&name))).await?;
    let Some(mirror) = metadata.topics.get(&name) else {
        return Ok(false);
    };
    let keys = mirror.partitions.keys().map(|index| (name.clone(), *index));
    let own_ends = list_offsets(standby, &metadata, keys.collect(), LATEST).await?;
    if own_ends.values().zip(&topic.ends).all(|(own, end)| own >= end) {
        return Ok(false);
    }
    let request = DescribeLogDirsRequest {
        topics: Some(Vec::new()),
    };
    for broker in metadata.brokers.keys() {
        if mirror
            .partitions
            .values()
            .any(|one| one.replicas.contains(broker))
        {
            let disks = standby.call(Some(*broker), &request).await?.results;
            if (disks.iter()).any(|disk| (0..disk.total_bytes / FREE_PARTS).contains(&disk.usable_bytes)) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
