//! What the metadata says about a standby cluster ([the design](../../docs/internals/decisions/standby.md)).

use std::fmt;

use klamm_protocol::Str;
use klamm_protocol::standby::{
    DRILL, DrillMode, GENERATION, LINK, PEER, PROBE, REWIND, REWINDING, SETTLED, SOURCE_DELETED, STANDBY,
    SWITCH_STEP,
};

use crate::image::{ConfigResource, MetadataImage, Topic};

/// The rewind of a topic, as the controller stores it: `GENERATION:TOPIC-ID:END@EPOCH,END@EPOCH,...`. In each partition, the
/// records from that end on are void if they are from before that leader epoch.
///
/// The setting stays, as a replica may be away for any time. The id keeps it from harming a topic that gets a copy of the
/// settings.
pub(crate) struct TopicRewind<'a> {
    pub generation: u64,
    pub topic: &'a Topic,
    pub partitions: Vec<(i64, i32)>,
}

impl fmt::Display for TopicRewind<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let partitions = self
            .partitions
            .iter()
            .map(|(end, epoch)| format!("{end}@{epoch}"));
        let partitions = Vec::from_iter(partitions).join(",");
        write!(out, "{}:{}:{partitions}", self.generation, self.topic.id.0)
    }
}

fn cluster_setting<'a>(image: &'a MetadataImage, name: &str) -> Option<&'a Str> {
    image.configs(&ConfigResource::Broker(None))?.get(name)
}

fn topic_setting<'a>(image: &'a MetadataImage, topic: &Str, name: &str) -> Option<&'a Str> {
    image.configs(&ConfigResource::Topic(topic.clone()))?.get(name)
}

/// Whether the cluster is read-only: it follows another one, or is about to.
pub fn is_standby(image: &MetadataImage) -> bool {
    cluster_setting(image, STANDBY).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// The number of the last failover that the cluster knows of; 0 if there was none.
pub fn generation(image: &MetadataImage) -> u64 {
    let value = cluster_setting(image, GENERATION);
    value.and_then(|value| value.trim().parse().ok()).unwrap_or(0)
}

/// The last step of a switch that has made the cluster read-only or writable.
pub(crate) fn switch_step(image: &MetadataImage) -> Option<i64> {
    cluster_setting(image, SWITCH_STEP)?.trim().parse().ok()
}

/// Whether the cluster follows another one, or is failing over. A primary that is read-only for a switch does not.
pub fn is_following(image: &MetadataImage) -> bool {
    is_standby(image) && switch_step(image).is_none()
}

/// The mode of a standby's drill, if one runs.
pub fn drill_mode(image: &MetadataImage) -> Option<DrillMode> {
    let value = cluster_setting(image, DRILL).filter(|_| is_following(image))?;
    [DrillMode::Preparing, DrillMode::Open, DrillMode::Discarding]
        .into_iter()
        .find(|mode| mode.as_str() == value.trim())
}

/// The id of the cluster's standby, or of its primary.
pub(crate) fn peer(image: &MetadataImage) -> Option<&Str> {
    cluster_setting(image, PEER)
}

/// The definition of the cluster's link, which includes passwords.
pub fn link(image: &MetadataImage) -> Option<&Str> {
    cluster_setting(image, LINK)
}

/// The request to try the way from a primary to its standby, if one waits. It may include a password.
pub fn pending_probe(image: &MetadataImage) -> Option<&Str> {
    cluster_setting(image, PROBE)
}

/// The offset below which no failover changes a partition of a standby.
pub fn settled_end(image: &MetadataImage, topic: &Str, partition: i32) -> i64 {
    let ends = topic_setting(image, topic, SETTLED);
    let end = ends.and_then(|ends| ends.split(',').nth(usize::try_from(partition).ok()?));
    end.and_then(|end| end.parse().ok()).unwrap_or(0)
}

/// Whether the link has found that the primary has deleted the source of a mirror.
pub fn is_source_deleted(image: &MetadataImage, topic: &Str) -> bool {
    topic_setting(image, topic, SETTLED).is_some_and(|value| **value == *SOURCE_DELETED)
}

/// The generation of a topic's last rewind, and the text for its partitions.
pub(crate) fn stored_rewind<'a>(image: &'a MetadataImage, topic: &Topic) -> Option<(u64, &'a str)> {
    let (generation, rest) = topic_setting(image, &topic.name, REWIND)?.split_once(':')?;
    let (id, partitions) = rest.split_once(':')?;
    (id.parse().ok() == Some(topic.id.0)).then_some((generation.parse().ok()?, partitions))
}

/// Whether nothing but markers was written to a topic since its last rewind: the failover has not opened the cluster yet, or
/// the link has not begun to copy.
pub fn is_rewinding(image: &MetadataImage, topic: &Topic) -> bool {
    stored_rewind(image, topic).is_some_and(|(rewound, _)| {
        let settled = topic_setting(image, &topic.name, SETTLED);
        rewound > generation(image) || settled.is_some_and(|value| **value == *REWINDING)
    })
}

/// The end to which a partition was last rewound, and the leader epoch that began there.
pub fn rewind_of(image: &MetadataImage, topic: &Topic, partition: i32) -> Option<(i64, i32)> {
    let (_, partitions) = stored_rewind(image, topic)?;
    let own = partitions.split(',').nth(usize::try_from(partition).ok()?)?;
    let (end, epoch) = own.split_once('@')?;
    end.parse().ok().zip(epoch.parse().ok())
}

/// What the records are that a topic's last rewind has made void.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewoundRecords {
    /// A failover has lost them.
    Lost,
    /// A drill has made room for its test clients. The primary has them, and the link copies them again.
    Spare,
    /// The test clients of a drill may have written them.
    OfDrill,
}

fn is_mirror(image: &MetadataImage, topic: &Topic) -> bool {
    topic_setting(image, &topic.name, "klamm.mirror.source").is_some_and(|source| !source.is_empty())
}

/// Tells the rewinds of a drill from those of a failover, also for a replica that was down during the drill.
pub fn rewound_records(image: &MetadataImage, topic: &Topic) -> RewoundRecords {
    let rewound = stored_rewind(image, topic).map_or(0, |(rewound, _)| rewound);
    let present = generation(image);
    match drill_mode(image) {
        Some(DrillMode::Discarding) if rewound >= present => RewoundRecords::OfDrill,
        Some(_) => RewoundRecords::Spare,
        // A drill ends one generation after its last rewind.
        None if present.checked_sub(1) == Some(rewound)
            && rewound > 0
            && is_following(image)
            && is_mirror(image, topic) =>
        {
            RewoundRecords::OfDrill
        }
        None => RewoundRecords::Lost,
    }
}

/// The end of a partition when a switch or a failover made this cluster the primary; `None` if it is no such primary.
pub fn takeover_end(image: &MetadataImage, topic: &Topic, partition: i32) -> Option<i64> {
    let (end, _) = rewind_of(image, topic, partition)?;
    (!is_standby(image) && !is_mirror(image, topic)).then_some(end)
}
