//! The small files beside the metadata log: `image`, so that a start does not replay the log from its beginning, and
//! `quorum-state`, the vote.
//!
//! An image also travels to another node, in chunks of metadata records ([`SnapshotChunk`]).
//!
//! Both files are replaced as a whole. Their format is ordinary record batches, with the CRC and bounds of every log:
//!
//! | file | records |
//! |---|---|
//! | `quorum-state` | one: a version (int16) and [`QuorumState`] |
//! | `image` | a version (int16) and [`SnapshotHeader`]; then the metadata records that give the image when they are replayed on an empty one |

use std::ops::Bound;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use klamm_protocol::derive::Message;
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::record::{BatchBuilder, Batches, Compression};
use klamm_protocol::{Decoder, Encoder, Message, Str};

use crate::image::{Broker, ConfigResource, MetadataDelta, MetadataImage, PartitionState, Topic, Voter};
use crate::quorum::{LogPosition, Vote};
use crate::record::{
    BrokerRegistered, ClusterFormed, ConfigRecord, ConfigsChanged, EndpointRecord, FeatureRangeRecord,
    FeatureRecord, FeaturesChanged, MAX_RECORD_BYTES, MetadataRecord, PartitionRecord, ProducerIdsAllocated,
    ReplicaDirectoryRecord, TopicCreated, TopicDeleted, VoterRecord,
};
use crate::replay::replay;

/// The size of a snapshot's batches, and of the chunks that are sent. Small in tests, so that there are several.
const BATCH_BYTES: usize = if cfg!(test) { 1024 } else { 1024 * 1024 };
/// The largest batch, in bytes: the largest record after an almost full batch.
pub(crate) const MAX_BATCH_BYTES: usize = 2 * MAX_RECORD_BYTES;
const VERSION: i16 = 0;

/// The vote of a node.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub(crate) struct QuorumState {
    /// The Raft id of the node.
    pub(crate) raft_id: i64,
    /// The highest term seen.
    pub(crate) term: i64,
    /// The candidate that got the vote in it; 0 for none.
    pub(crate) candidate: i64,
    /// Entries up to this index were committed and durable when this file was written. If one of them is
    /// missing or damaged, the node must not start.
    pub(crate) durable_index: i64,
    /// Whether the node is joining the quorum, and has no vote yet.
    #[field(versions = "0+", tag = 0, tagged = "0+", default = "false")]
    pub(crate) wants_vote: bool,
}

/// The first record of a snapshot.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub(crate) struct SnapshotHeader {
    /// The last entry that the snapshot covers.
    pub(crate) index: i64,
    /// That entry's term.
    pub(crate) term: i64,
    /// The number of records that follow.
    pub(crate) records: i64,
}

/// Why a file cannot be read. It was replaced as a whole, so the disk has damaged it.
#[derive(Debug, thiserror::Error)]
#[error("{file}: {reason}")]
pub struct FileError {
    /// The file's name.
    pub file: &'static str,
    /// The kind of damage.
    pub reason: String,
}

pub(crate) const STATE_FILE: &str = "quorum-state";
pub(crate) const IMAGE_FILE: &str = "image";

/// The contents of `quorum-state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SavedState {
    /// The Raft id of the node.
    pub(crate) raft_id: u64,
    pub(crate) vote: Vote,
    /// The log holds at least the entries up to this index.
    pub(crate) durable_index: u64,
    /// See [`FormationConfig::wants_vote`](crate::state_machine::FormationConfig).
    pub(crate) wants_vote: bool,
}

/// Encodes `quorum-state`.
pub(crate) fn encode_state(state: SavedState) -> Bytes {
    let state = QuorumState {
        raft_id: state.raft_id.cast_signed(),
        term: state.vote.term.cast_signed(),
        candidate: state.vote.candidate.cast_signed(),
        durable_index: state.durable_index.cast_signed(),
        wants_vote: state.wants_vote,
    };
    let mut batch = BatchBuilder::new(Compression::None);
    batch.append(0, None, Some(&versioned(&state)));
    batch.finish().to_bytes()
}

/// Decodes `quorum-state`.
///
/// # Errors
/// When it is damaged.
pub(crate) fn decode_state(content: Bytes) -> Result<SavedState, FileError> {
    let error = |reason: String| FileError {
        file: STATE_FILE,
        reason,
    };
    let values = values(content).map_err(error)?;
    let [value] = &values[..] else {
        return Err(error(format!("{} records instead of one", values.len())));
    };
    let state: QuorumState = unversioned(value).map_err(error)?;
    Ok(SavedState {
        raft_id: state.raft_id.cast_unsigned(),
        vote: Vote {
            term: state.term.cast_unsigned(),
            candidate: state.candidate.cast_unsigned(),
        },
        durable_index: state.durable_index.cast_unsigned(),
        wants_vote: state.wants_vote,
    })
}

/// Encodes `image`.
pub(crate) fn encode_image(image: &MetadataImage, origin: LogPosition) -> Bytes {
    let records = snapshot_records(image, None).map(|(_, record)| record.encode());
    encode_records(records.collect(), origin)
}

/// Encodes a large image one chunk at a time. The thread that writes `image` also syncs the log, so Raft would wait if
/// that thread encoded all of it.
pub(crate) struct ImageEncoder {
    image: Arc<MetadataImage>,
    pub(crate) at: LogPosition,
    records: Vec<Bytes>,
    after: Option<TopicId>,
    pub(crate) is_done: bool,
}

impl ImageEncoder {
    pub(crate) fn new(image: Arc<MetadataImage>, at: LogPosition) -> ImageEncoder {
        ImageEncoder {
            image,
            at,
            records: Vec::new(),
            after: None,
            is_done: false,
        }
    }

    pub(crate) fn encode_chunk(&mut self) {
        if !self.is_done {
            let chunk = chunk_after(&self.image, self.at, self.after);
            self.records.extend(chunk.records);
            self.after = chunk.next;
            self.is_done = chunk.next.is_none();
        }
    }

    /// The same bytes as [`encode_image`] gives.
    pub(crate) fn finish(self) -> Bytes {
        assert!(self.is_done, "a snapshot has all topics");
        encode_records(self.records, self.at)
    }
}

fn encode_records(records: Vec<Bytes>, origin: LogPosition) -> Bytes {
    let header = SnapshotHeader {
        index: origin.index.cast_signed(),
        term: origin.term.cast_signed(),
        records: i64::try_from(records.len()).unwrap_or(i64::MAX),
    };
    let mut out = BytesMut::new();
    let mut batch = BatchBuilder::new(Compression::None);
    let mut offset = 0;
    for value in std::iter::once(versioned(&header)).chain(records) {
        if !batch.is_empty() && batch.size() + value.len() > BATCH_BYTES {
            let full = std::mem::replace(&mut batch, BatchBuilder::new(Compression::None)).finish();
            offset = full.header().last_offset() + 1;
            out.extend_from_slice(&full.to_bytes());
        }
        if batch.is_empty() {
            batch.at(offset, 0);
        }
        batch.append(0, None, Some(&value));
    }
    out.extend_from_slice(&batch.finish().to_bytes());
    out.freeze()
}

/// A chunk of an image, for a node that is far behind.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotChunk {
    /// The index and term of the last entry that the image covers.
    pub at: (u64, u64),
    /// The last topic of the chunk before; `None` for the first chunk.
    pub after: Option<TopicId>,
    /// Metadata records. All chunks together give the image when they are replayed on an empty one.
    pub records: Vec<Bytes>,
    /// The last topic of this chunk, to request the next one; `None` for the last chunk.
    pub next: Option<TopicId>,
}

/// The chunk after a topic, or the first one. Costs little, however large the image is.
pub(crate) fn chunk_after(image: &MetadataImage, at: LogPosition, after: Option<TopicId>) -> SnapshotChunk {
    let mut chunk = SnapshotChunk {
        at: (at.index, at.term),
        after,
        records: Vec::new(),
        next: None,
    };
    let mut bytes = 0;
    for (topic, record) in snapshot_records(image, after) {
        if bytes >= BATCH_BYTES && chunk.next.is_some() {
            return chunk;
        }
        let value = record.encode();
        bytes += value.len();
        chunk.records.push(value);
        chunk.next = topic;
    }
    chunk.next = None;
    chunk
}

/// Decodes `image`: the image, and its position in the log.
///
/// # Errors
/// When it is damaged.
pub(crate) fn decode_image(content: Bytes) -> Result<(MetadataImage, LogPosition), FileError> {
    let error = |reason: String| FileError {
        file: IMAGE_FILE,
        reason,
    };
    let values = values(content).map_err(error)?;
    let (first, rest) = values
        .split_first()
        .ok_or_else(|| error("it is empty".to_owned()))?;
    let header: SnapshotHeader = unversioned(first).map_err(error)?;
    if i64::try_from(rest.len()) != Ok(header.records) {
        return Err(error(format!(
            "{} records instead of {}",
            rest.len(),
            header.records
        )));
    }
    let mut image = MetadataImage::default();
    let mut delta = MetadataDelta::default();
    for value in rest {
        let record = MetadataRecord::decode(value.clone()).map_err(|e| error(e.to_string()))?;
        replay(&mut image, &mut delta, &record).map_err(|e| error(e.to_string()))?;
    }
    let origin = LogPosition {
        index: header.index.cast_unsigned(),
        term: header.term.cast_unsigned(),
    };
    Ok((image, origin))
}

fn versioned<M: Message>(message: &M) -> Bytes {
    let mut body = Encoder::new();
    message
        .encode(&mut body, VERSION)
        .expect("numbers fit everywhere");
    let mut value = BytesMut::with_capacity(2 + body.len());
    value.put_i16(VERSION);
    value.extend_from_slice(&body.finish_contiguous());
    value.freeze()
}

fn unversioned<M: Message>(value: &Bytes) -> Result<M, String> {
    let mut input = Decoder::new(value.clone());
    let version = input.i16().map_err(|e| e.to_string())?;
    M::decode(&mut input, version).map_err(|e| e.to_string())
}

/// The values of all records in a file.
fn values(content: Bytes) -> Result<Vec<Bytes>, String> {
    let mut values = Vec::new();
    for batch in Batches::new(content) {
        let batch = batch.map_err(|e| e.to_string())?;
        for record in batch.records(MAX_BATCH_BYTES).map_err(|e| e.to_string())? {
            let record = record.map_err(|e| e.to_string())?;
            values.push(record.value.ok_or("a record without a value")?);
        }
    }
    Ok(values)
}

/// [`records_after`], and before them the deleted topics. Only the nodes of this cluster need those; a backup does not.
fn snapshot_records(
    image: &MetadataImage,
    after: Option<TopicId>,
) -> impl Iterator<Item = (Option<TopicId>, MetadataRecord)> {
    let deleted = after.is_none().then(|| image.deleted.iter().flat_map(deletion));
    let deleted = deleted.into_iter().flatten().map(|record| (None, record));
    deleted.chain(records_after(image, after))
}

/// Records that note a topic as deleted. It is created without partitions and deleted again, since a node of an earlier
/// release refuses a snapshot with a type of record that it does not know.
fn deletion(id: TopicId) -> [MetadataRecord; 2] {
    let created = TopicCreated {
        topic_id: id.0,
        name: "deleted".into(),
        ..TopicCreated::default()
    };
    [created.into(), TopicDeleted { topic_id: id.0 }.into()]
}

/// Records that rebuild the image when they are replayed on an empty one. With `after`, returns one record for each
/// later topic, with the topic's id. With `None`, the records of everything but topics come first.
pub(crate) fn records_after(
    image: &MetadataImage,
    after: Option<TopicId>,
) -> impl Iterator<Item = (Option<TopicId>, MetadataRecord)> {
    let rest = if after.is_none() {
        rest_of(image)
    } else {
        Vec::new()
    };
    let bound = after.map_or(Bound::Unbounded, Bound::Excluded);
    let topics = image.topics.range((bound, Bound::Unbounded));
    let topics = topics.map(|(id, topic)| (Some(*id), created(image, topic).into()));
    rest.into_iter().map(|record| (None, record)).chain(topics)
}

/// Records of everything but topics.
fn rest_of(image: &MetadataImage) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    if !image.cluster_id.is_empty() {
        records.push(formed(image).into());
    }
    if image.features_epoch > 0 {
        let (features, epoch) = (Vec::new(), image.features_epoch);
        records.push(FeaturesChanged { features, epoch }.into());
    }
    records.extend(
        image
            .brokers()
            .map(|broker| MetadataRecord::from(registered(broker))),
    );
    for (resource, configs) in image.configured() {
        if !matches!(resource, ConfigResource::Topic(_)) {
            records.push(
                ConfigsChanged {
                    resource_type: resource.resource_type(),
                    resource_name: resource.name(),
                    configs: config_records(configs.iter()),
                }
                .into(),
            );
        }
    }
    records.extend(image.security.records());
    records.extend(image.tiers.records());
    records.extend(image.backups.inherited().into_iter().map(MetadataRecord::from));
    records.extend(image.backups.record().map(MetadataRecord::from));
    if image.next_producer_id > 0 {
        let next_producer_id = image.next_producer_id;
        records.push(
            ProducerIdsAllocated {
                broker_id: -1,
                broker_epoch: -1,
                next_producer_id,
            }
            .into(),
        );
    }
    records
}

fn registered(broker: &Broker) -> BrokerRegistered {
    let endpoints = broker.endpoints.iter().map(|e| EndpointRecord {
        name: e.name.clone(),
        host: e.host.clone(),
        port: i32::from(e.port),
        security_protocol: e.security_protocol,
    });
    BrokerRegistered {
        broker_id: broker.id.0,
        incarnation: broker.incarnation,
        epoch: broker.epoch,
        endpoints: endpoints.collect(),
        rack: broker.rack.clone(),
        directory_ids: broker.directory_ids.clone(),
        clean: true,
        fenced: broker.fenced,
        stopping: broker.stopping,
        lost_directory_ids: broker.lost_directory_ids.clone(),
        features: broker
            .features
            .iter()
            .map(|(name, (min, max))| FeatureRangeRecord {
                name: name.clone(),
                min: *min,
                max: *max,
            })
            .collect(),
        full_directory_ids: broker.full_directory_ids.clone(),
        log_paths: broker.log_paths.clone(),
        cordoned_paths: broker.cordoned_paths.clone(),
    }
}

fn formed(image: &MetadataImage) -> ClusterFormed {
    ClusterFormed {
        cluster_id: image.cluster_id.clone(),
        voters: image.voters.iter().map(voter_record).collect(),
        features: feature_records((*image.features).clone()),
    }
}

/// Levels of features as records.
pub(crate) fn feature_records(levels: impl IntoIterator<Item = (Str, i16)>) -> Vec<FeatureRecord> {
    let record = |(name, level)| FeatureRecord { name, level };
    levels.into_iter().map(record).collect()
}

pub(crate) fn voter_record(voter: &Voter) -> VoterRecord {
    VoterRecord {
        raft_id: voter.raft_id.cast_signed(),
        node_id: voter.node_id.0,
        directory_id: voter.directory_id,
        host: voter.host.clone(),
        port: i32::from(voter.port),
        is_learner: voter.is_learner,
    }
}

fn created(image: &MetadataImage, topic: &Topic) -> TopicCreated {
    let configs = image.configs(&ConfigResource::Topic(topic.name.clone()));
    TopicCreated {
        topic_id: topic.id.0,
        name: topic.name.clone(),
        partitions: topic.partitions.iter().map(partition_record).collect(),
        configs: config_records(configs.into_iter().flat_map(|c| c.iter())),
        follows_cluster: image.following.contains(&topic.id),
        keeps_factor: image.lowered.contains(&topic.id),
    }
}

pub(crate) fn partition_record(partition: &PartitionState) -> PartitionRecord {
    let ids = |brokers: &[BrokerId]| brokers.iter().map(|id| id.0).collect();
    let directories = partition
        .rare_fields
        .iter()
        .flat_map(|rare_fields| &rare_fields.directories);
    PartitionRecord {
        replicas: ids(&partition.replicas),
        isr: ids(&partition.isr),
        leader: partition.leader.0,
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
        recovering: partition.is_recovering,
        elr: ids(partition.elr()),
        last_leader: partition.last_leader().map_or(-1, |id| id.0),
        unclean_epoch: partition.unclean_epoch().unwrap_or(-1),
        adding: ids(partition.adding()),
        removing: ids(partition.removing()),
        directories: directories
            .map(|(broker, directory)| ReplicaDirectoryRecord {
                broker_id: broker.0,
                directory_id: *directory,
            })
            .collect(),
    }
}

/// Settings as records.
pub(crate) fn config_records<'a>(configs: impl Iterator<Item = (&'a Str, &'a Str)>) -> Vec<ConfigRecord> {
    configs
        .map(|(name, value)| ConfigRecord {
            name: name.clone(),
            value: Some(value.clone()),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use klamm_protocol::Uuid;

    use super::*;

    #[test]
    fn a_snapshot_has_the_deleted_topics_and_a_backup_has_none() {
        let id = TopicId(Uuid([7; 16]));
        let mut image = MetadataImage::default();
        image.deleted.push(id);
        let (read, _) = decode_image(encode_image(&image, LogPosition { index: 1, term: 1 })).unwrap();
        assert!(read.was_topic_deleted(id) && read == image);
        assert_eq!(image.records().count(), 0);
    }
}
