//! Applies committed records to the image. The same records give the same image, on every node and at every
//! start.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::{CollectMap, Str};
use klamm_storage::LogKey;

use crate::image::{
    Broker, ConfigResource, Configs, Endpoint, ImageChange, MetadataDelta, MetadataImage, PartitionState,
    RarePartitionFields, Topic, Voter, metric_name, note,
};
use crate::record::{
    BrokerChanged, BrokerRegistered, ClusterFormed, ConfigRecord, ConfigsChanged, FeaturesChanged,
    MetadataRecord, PartitionRecord, PartitionsAdded, PartitionsChanged, QUORUM_LEARNS, QUORUM_REMOVED,
    QUORUM_VOTES, QuorumChanged, TopicCreated, VoterRecord,
};
use crate::replay_error::ReplayError;
use crate::revisions::{SpareTopics, TopicRevisions};

/// Applies one record to the image and notes in `delta` what it changed.
///
/// # Errors
/// All of [`ReplayError`]; the image is unchanged then.
pub fn replay(
    image: &mut MetadataImage,
    delta: &mut MetadataDelta,
    record: &MetadataRecord,
) -> Result<(), ReplayError> {
    match record {
        MetadataRecord::RaftEntry(_) => Ok(()),
        MetadataRecord::ClusterFormed(r) => form_cluster(image, delta, r),
        MetadataRecord::QuorumChanged(r) => change_quorum(image, r),
        MetadataRecord::BrokerRegistered(r) => register_broker(image, delta, r),
        MetadataRecord::BrokerChanged(r) => change_broker(image, delta, r),
        MetadataRecord::BrokerUnregistered(r) => unregister_broker(image, delta, BrokerId(r.broker_id)),
        MetadataRecord::TopicCreated(r) => create_topic(image, delta, r),
        MetadataRecord::TopicDeleted(r) => delete_topic(image, delta, TopicId(r.topic_id)),
        MetadataRecord::PartitionsAdded(r) => add_partitions(image, delta, r),
        MetadataRecord::PartitionsChanged(r) => {
            change_partitions(image, delta, r, &mut SpareTopics::default(), None)
        }
        MetadataRecord::FeaturesChanged(r) => {
            change_features(image, r);
            Ok(())
        }
        MetadataRecord::ConfigsChanged(r) => change_configs(image, delta, r),
        MetadataRecord::ProducerIdsAllocated(r) => {
            image.next_producer_id = r.next_producer_id;
            Ok(())
        }
        MetadataRecord::TiersChanged(r) => image.tiers.change(delta, r),
        MetadataRecord::BackupChanged(r) => {
            image.backups.change(r);
            Ok(())
        }
        MetadataRecord::TiersInherited(r) => {
            image.backups.inherit(r);
            Ok(())
        }
        MetadataRecord::AclsChanged(r) => image.security.change_acls(r),
        MetadataRecord::ScramChanged(r) => image.security.change_scram(r),
        MetadataRecord::QuotasChanged(r) => image.security.change_quotas(r),
        MetadataRecord::TokensChanged(r) => {
            image.security.change_tokens(r);
            Ok(())
        }
    }
}

/// Like [`replay`], for a caller that applies one record after another. A change of a large topic then costs only what it
/// changes.
pub(crate) fn replay_reusing(
    image: &mut MetadataImage,
    delta: &mut MetadataDelta,
    record: &MetadataRecord,
    spares: &mut SpareTopics,
    revisions: Option<&mut TopicRevisions>,
) -> Result<(), ReplayError> {
    match record {
        MetadataRecord::PartitionsChanged(r) => change_partitions(image, delta, r, spares, revisions),
        _ => replay(image, delta, record),
    }
}

fn form_cluster(
    image: &mut MetadataImage,
    delta: &mut MetadataDelta,
    r: &ClusterFormed,
) -> Result<(), ReplayError> {
    if !image.cluster_id.is_empty() {
        return Err(ReplayError::FormedTwice);
    }
    image.cluster_id = r.cluster_id.detached();
    image.voters = Arc::new(r.voters.iter().map(voter).collect::<Result<_, _>>()?);
    image.features = Arc::new(
        r.features
            .iter()
            .map(|f| (f.name.detached(), f.level))
            .collect_map(),
    );
    delta.formed = true;
    Ok(())
}

fn voter(r: &VoterRecord) -> Result<Voter, ReplayError> {
    Ok(Voter {
        node_id: BrokerId(r.node_id),
        raft_id: r.raft_id.cast_unsigned(),
        directory_id: r.directory_id,
        host: r.host.detached(),
        port: u16::try_from(r.port).map_err(|_| ReplayError::Port(r.port))?,
        is_learner: r.is_learner,
    })
}

fn change_quorum(image: &mut MetadataImage, r: &QuorumChanged) -> Result<(), ReplayError> {
    let changed = voter(&r.voter)?;
    let mut voters = Vec::clone(&image.voters);
    voters.retain(|voter| voter.raft_id != changed.raft_id);
    match r.change {
        QUORUM_VOTES | QUORUM_LEARNS => voters.push(changed),
        QUORUM_REMOVED => {}
        change => {
            let raft_id = r.voter.raft_id;
            return Err(ReplayError::Quorum { raft_id, change });
        }
    }
    voters.sort_by_key(|voter| (voter.node_id, voter.raft_id));
    image.voters = Arc::new(voters);
    Ok(())
}

fn register_broker(
    image: &mut MetadataImage,
    delta: &mut MetadataDelta,
    r: &BrokerRegistered,
) -> Result<(), ReplayError> {
    let mut endpoints = Vec::with_capacity(r.endpoints.len());
    for e in &r.endpoints {
        endpoints.push(Endpoint {
            name: e.name.detached(),
            host: e.host.detached(),
            port: u16::try_from(e.port).map_err(|_| ReplayError::Port(e.port))?,
            security_protocol: e.security_protocol,
        });
    }
    let id = BrokerId(r.broker_id);
    let broker = Arc::new(Broker {
        id,
        incarnation: r.incarnation,
        epoch: r.epoch,
        endpoints,
        rack: r.rack.as_ref().map(Str::detached),
        directory_ids: r.directory_ids.clone(),
        lost_directory_ids: r.lost_directory_ids.clone(),
        full_directory_ids: r.full_directory_ids.clone(),
        log_paths: r.log_paths.iter().map(Str::detached).collect(),
        cordoned_paths: r.cordoned_paths.iter().map(Str::detached).collect(),
        fenced: r.fenced,
        stopping: r.stopping,
        features: r
            .features
            .iter()
            .map(|f| (f.name.detached(), (f.min, f.max)))
            .collect_map(),
    });
    let before = image.brokers.get(&id).cloned();
    if before.is_some() && !r.clean {
        begin_leader_epochs(image, delta, id);
    }
    image.brokers.insert_mut(id, Arc::clone(&broker));
    note(&mut delta.brokers, id, before, Some(broker));
    Ok(())
}

fn change_broker(
    image: &mut MetadataImage,
    delta: &mut MetadataDelta,
    r: &BrokerChanged,
) -> Result<(), ReplayError> {
    let id = BrokerId(r.broker_id);
    let before = image.brokers.get(&id).cloned().ok_or(ReplayError::NoBroker(id))?;
    let mut broker = Broker::clone(&before);
    broker.fenced = r.fenced;
    broker.stopping = r.stopping;
    broker.lost_directory_ids.clone_from(&r.lost_directory_ids);
    broker.full_directory_ids.clone_from(&r.full_directory_ids);
    let broker = Arc::new(broker);
    image.brokers.insert_mut(id, Arc::clone(&broker));
    note(&mut delta.brokers, id, Some(before), Some(broker));
    Ok(())
}

fn unregister_broker(
    image: &mut MetadataImage,
    delta: &mut MetadataDelta,
    id: BrokerId,
) -> Result<(), ReplayError> {
    let before = image.brokers.get(&id).cloned().ok_or(ReplayError::NoBroker(id))?;
    image.brokers.remove_mut(&id);
    note(&mut delta.brokers, id, Some(before), None);
    Ok(())
}

/// Version 0 of a registration also implies this: a leader that may have lost the end of its logs begins a new leader
/// epoch (KIP-101, KIP-320).
fn begin_leader_epochs(image: &mut MetadataImage, delta: &mut MetadataDelta, leader: BrokerId) {
    let led: Vec<Arc<Topic>> = image
        .topics()
        .filter(|topic| topic.partitions.iter().any(|p| p.leader == leader))
        .cloned()
        .collect();
    for topic in led {
        let mut changed = Topic::clone(&topic);
        for partition in changed.partitions.iter_mut().filter(|p| p.leader == leader) {
            partition.leader_epoch += 1;
            partition.partition_epoch += 1;
        }
        put_topic(image, delta, Some(topic), changed);
    }
}

fn create_topic(
    image: &mut MetadataImage,
    delta: &mut MetadataDelta,
    r: &TopicCreated,
) -> Result<(), ReplayError> {
    let id = TopicId(r.topic_id);
    if image.topic(id).is_some() || image.topic_by_name(&r.name).is_some() {
        return Err(ReplayError::TopicExists(r.name.detached()));
    }
    let name = r.name.detached();
    let topic = Topic {
        id,
        name: name.clone(),
        partitions: r.partitions.iter().map(partition).collect(),
    };
    if let Some(metric) = metric_name(&name) {
        image.names_by_metric.insert_mut(Str::from(metric), name.clone());
    }
    image.on_topic_created(&topic, r);
    put_topic(image, delta, None, topic);
    if !r.configs.is_empty() {
        edit_configs(image, delta, ConfigResource::Topic(name), &r.configs);
    }
    Ok(())
}

fn delete_topic(
    image: &mut MetadataImage,
    delta: &mut MetadataDelta,
    id: TopicId,
) -> Result<(), ReplayError> {
    let topic = image.topic(id).cloned().ok_or(ReplayError::NoTopic(id))?;
    image.topics.remove_mut(&id);
    image.following.remove_mut(&id);
    image.lowered.remove_mut(&id);
    image.deleted.push(id);
    image.tiers.drop_topic(delta, id);
    image.partition_count -= topic.partitions.len();
    image.index.update_topic(id, &topic.partitions, &[]);
    image.topics_by_name.remove_mut(&topic.name);
    if let Some(metric) = metric_name(&topic.name) {
        image.names_by_metric.remove_mut(&*metric);
    }
    let resource = ConfigResource::Topic(topic.name.clone());
    if let Some(configs) = image.configs.get(&resource).cloned() {
        image.configs.remove_mut(&resource);
        note(&mut delta.configs, resource, Some(configs), None);
    }
    note(&mut delta.topics, id, Some(topic), None);
    Ok(())
}

fn add_partitions(
    image: &mut MetadataImage,
    delta: &mut MetadataDelta,
    r: &PartitionsAdded,
) -> Result<(), ReplayError> {
    let id = TopicId(r.topic_id);
    let topic = image.topic(id).cloned().ok_or(ReplayError::NoTopic(id))?;
    let mut changed = Topic::clone(&topic);
    changed.partitions.extend(r.partitions.iter().map(partition));
    put_topic(image, delta, Some(topic), changed);
    Ok(())
}

fn change_partitions(
    image: &mut MetadataImage,
    delta: &mut MetadataDelta,
    r: &PartitionsChanged,
    spares: &mut SpareTopics,
    mut revisions: Option<&mut TopicRevisions>,
) -> Result<(), ReplayError> {
    // The whole record is checked first, so that an error leaves the image unchanged.
    let mut positions = Vec::with_capacity(r.topics.len());
    for topic in &r.topics {
        let id = TopicId(topic.topic_id);
        let count = image.topic(id).ok_or(ReplayError::NoTopic(id))?.partitions.len();
        let checked = topic.partitions.iter().map(|changed| {
            let at = usize::try_from(changed.index).ok().filter(|at| *at < count);
            at.ok_or(ReplayError::NoPartition(id, changed.index))
        });
        positions.push(checked.collect::<Result<Vec<usize>, _>>()?);
    }
    for (topic, positions) in r.topics.iter().zip(positions) {
        let id = TopicId(topic.topic_id);
        let before = image.topic(id).cloned().expect("it was checked above");
        let mut after = spares.copy_of(&before);
        for (changed, at) in topic.partitions.iter().zip(&positions) {
            let key = LogKey {
                topic_id: id,
                partition: changed.index,
            };
            let old = std::mem::replace(&mut after.partitions[*at], partition(&changed.partition));
            image.index.update(key, Some(&old), Some(&after.partitions[*at]));
        }
        if positions
            .iter()
            .all(|at| before.partitions[*at] == after.partitions[*at])
        {
            continue;
        }
        image.on_replicas_changed(&before, &after, &positions);
        let after = store_topic(image, after);
        if let Some(revisions) = &mut revisions {
            revisions.note(&before, &after, &positions);
        }
        spares.keep(&before, &after, positions);
        // `note` would compare all partitions. Their epochs only rise, so the topic is not back at an earlier value.
        let change = delta.topics.entry(id).or_insert(ImageChange {
            before: Some(before),
            after: None,
        });
        change.after = Some(after);
    }
    Ok(())
}

fn change_features(image: &mut MetadataImage, r: &FeaturesChanged) {
    let mut features = BTreeMap::clone(&image.features);
    features.extend(r.features.iter().map(|f| (f.name.detached(), f.level)));
    image.features_epoch = r.epoch;
    image.features = Arc::new(features);
}

fn change_configs(
    image: &mut MetadataImage,
    delta: &mut MetadataDelta,
    r: &ConfigsChanged,
) -> Result<(), ReplayError> {
    let resource = ConfigResource::from_parts(r.resource_type, &r.resource_name.detached())
        .ok_or_else(|| ReplayError::Resource(r.resource_type, r.resource_name.detached()))?;
    edit_configs(image, delta, resource, &r.configs);
    Ok(())
}

fn edit_configs(
    image: &mut MetadataImage,
    delta: &mut MetadataDelta,
    resource: ConfigResource,
    edits: &[ConfigRecord],
) {
    let before = image.configs.get(&resource).cloned();
    let mut configs: Configs = before.as_deref().cloned().unwrap_or_else(BTreeMap::new);
    apply_edits(&mut configs, edits);
    let after = (!configs.is_empty()).then(|| Arc::new(configs));
    match &after {
        Some(configs) => image.configs.insert_mut(resource.clone(), Arc::clone(configs)),
        None => {
            image.configs.remove_mut(&resource);
        }
    }
    note(&mut delta.configs, resource, before, after);
}

/// Sets the settings that have a value, and removes the others.
pub(crate) fn apply_edits(configs: &mut Configs, edits: &[ConfigRecord]) {
    for edit in edits {
        match &edit.value {
            Some(value) => configs.insert(edit.name.detached(), value.detached()),
            None => configs.remove(&*edit.name),
        };
    }
}

fn put_topic(image: &mut MetadataImage, delta: &mut MetadataDelta, before: Option<Arc<Topic>>, topic: Topic) {
    let known = before.as_ref().map_or(&[][..], |before| &before.partitions);
    image.partition_count -= known.len();
    image.partition_count += topic.partitions.len();
    image.index.update_topic(topic.id, known, &topic.partitions);
    let topic = store_topic(image, topic);
    note(&mut delta.topics, topic.id, before, Some(topic));
}

fn store_topic(image: &mut MetadataImage, topic: Topic) -> Arc<Topic> {
    let topic = Arc::new(topic);
    image.topics.insert_mut(topic.id, Arc::clone(&topic));
    image
        .topics_by_name
        .insert_mut(topic.name.clone(), Arc::clone(&topic));
    topic
}

fn partition(r: &PartitionRecord) -> PartitionState {
    let brokers = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect();
    let mut partition = PartitionState {
        replicas: brokers(&r.replicas),
        isr: brokers(&r.isr),
        leader: BrokerId(r.leader),
        leader_epoch: r.leader_epoch,
        partition_epoch: r.partition_epoch,
        is_recovering: r.recovering,
        rare_fields: None,
    };
    partition.set_rare_fields(RarePartitionFields {
        elr: brokers(&r.elr),
        last_leader: (r.last_leader >= 0).then_some(BrokerId(r.last_leader)),
        unclean_epoch: (r.unclean_epoch >= 0).then_some(r.unclean_epoch),
        adding: brokers(&r.adding),
        removing: brokers(&r.removing),
        directories: r
            .directories
            .iter()
            .map(|d| (BrokerId(d.broker_id), d.directory_id))
            .collect(),
    });
    partition
}
