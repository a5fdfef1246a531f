//! The cluster's metadata as one immutable value, and the difference between two of them.
//!
//! An image never changes: replay makes a new one, which shares all unchanged parts (persistent maps, an `Arc` per
//! topic, broker and set of settings). So a clone is cheap, and a reader can keep a consistent image as long as it
//! likes.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::{CollectMap, Str, Uuid};
use klamm_storage::LogKey;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use crate::backup::BackupsImage;
use crate::deleted::DeletedTopics;
use crate::security::SecurityImage;
use crate::tiers::{PartitionTier, TiersImage};

/// The leader of a partition that has none.
pub const NO_LEADER: BrokerId = BrokerId(-1);

/// An election among replicas that may all lack committed records raises the leader epoch by this much. So two
/// epochs that are closer have no such loss between them.
pub const LOSS_EPOCH_STEP: i32 = klamm_storage::LeaderEpochs::LOSS_STEP;

/// Settings that differ from the defaults, by Kafka's names.
pub type Configs = BTreeMap<Str, Str>;

/// The cluster's metadata after some committed record.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct MetadataImage {
    /// 22 characters; empty until the first leader has formed the cluster.
    pub cluster_id: Str,
    /// The members of the metadata quorum.
    pub voters: Arc<Vec<Voter>>,
    /// Features and the levels they are finalized at. One that was turned off stays here, with level 0.
    pub features: Arc<BTreeMap<Str, i16>>,
    /// How often levels have changed. Clients use it to tell which of two brokers' lists is newer.
    pub features_epoch: i64,
    /// The first producer id that is not allocated yet.
    pub next_producer_id: i64,
    /// Access rules, credentials, quotas and tokens.
    pub security: SecurityImage,
    /// The partitions' tiers in the bucket.
    pub tiers: TiersImage,
    /// The progress of backups, and the tiers inherited from a restore.
    pub backups: BackupsImage,
    pub(crate) topics: RedBlackTreeMapSync<TopicId, Arc<Topic>>,
    pub(crate) deleted: DeletedTopics,
    /// The topics that [follow the cluster](crate::growth).
    pub(crate) following: RedBlackTreeSetSync<TopicId>,
    /// The topics of parts that do not, because somebody has lowered their replication factor.
    pub(crate) lowered: RedBlackTreeSetSync<TopicId>,
    /// The number of partitions of all topics.
    pub(crate) partition_count: usize,
    pub(crate) index: crate::partition_index::PartitionIndex,
    pub(crate) revisions: crate::revisions::TopicRevisions,
    pub(crate) topics_by_name: RedBlackTreeMapSync<Str, Arc<Topic>>,
    /// Names with a `.` or `_`, by their name in metrics (`.` becomes `_`).
    pub(crate) names_by_metric: RedBlackTreeMapSync<Str, Str>,
    pub(crate) brokers: RedBlackTreeMapSync<BrokerId, Arc<Broker>>,
    pub(crate) configs: RedBlackTreeMapSync<ConfigResource, Arc<Configs>>,
}

/// A topic with all its partitions.
#[derive(Clone, Debug, PartialEq)]
pub struct Topic {
    /// Identifies the topic, even after another topic reuses its name.
    pub id: TopicId,
    /// Unique among existing topics.
    pub name: Str,
    /// Partition `i` has index `i`; there is at least one.
    pub partitions: Vec<PartitionState>,
}

/// A partition's replicas and leader.
#[derive(Clone, Debug, PartialEq)]
pub struct PartitionState {
    /// The replicas, the preferred leader first. During a reassignment, those that stay come before those that go.
    pub replicas: Vec<BrokerId>,
    /// The in-sync replicas. Empty when no replica with all acknowledged records is alive.
    pub isr: Vec<BrokerId>,
    /// The leader, or [`NO_LEADER`].
    pub leader: BrokerId,
    /// Increases when the leader changes, even to no leader, and when a replica leaves the assignment.
    pub leader_epoch: i32,
    /// Rises with every change of any field.
    pub partition_epoch: i32,
    /// An unclean leader was elected, and has not reported its recovery yet (by AlterPartition).
    pub is_recovering: bool,
    /// Fields that few partitions use; `None` when all are empty.
    pub(crate) rare_fields: Option<Box<RarePartitionFields>>,
}

/// Fields that few partitions use.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RarePartitionFields {
    pub(crate) elr: Vec<BrokerId>,
    pub(crate) last_leader: Option<BrokerId>,
    pub(crate) unclean_epoch: Option<i32>,
    pub(crate) adding: Vec<BrokerId>,
    pub(crate) removing: Vec<BrokerId>,
    pub(crate) directories: Vec<(BrokerId, Uuid)>,
}

/// The replicas of a topic without a chosen factor, if the cluster has as many brokers.
pub const SAFE_REPLICAS: usize = 3;

/// The safe default of `min.insync.replicas` for so many replicas: the partition takes records while one of them is down.
pub fn safe_min_isr(replicas: usize) -> usize {
    if replicas > 2 { 2 } else { 1 }
}

impl PartitionState {
    /// The `min.insync.replicas` of this partition, unless a setting says otherwise.
    ///
    /// A stored ELR may name the one of two replicas that has left the ISR. That replica can be elected, so the leader
    /// must not commit records alone then.
    pub fn safe_min_isr(&self) -> usize {
        match self.leader != NO_LEADER && !self.elr().is_empty() {
            true => 2,
            false => safe_min_isr(self.replicas.len().saturating_sub(self.adding().len())),
        }
    }

    /// Whether `id` is in the ISR, and the partition could accept records without it: another replica is in sync, and
    /// enough brokers are active to have `isr_min` in sync soon.
    pub fn can_spare(&self, id: BrokerId, isr_min: usize, image: &MetadataImage) -> bool {
        let is_active = |other: &&BrokerId| {
            **other != id && image.broker(**other).is_some_and(|broker| broker.is_active())
        };
        self.isr.contains(&id)
            && self.isr.len() > 1
            && self.replicas.iter().filter(is_active).count() >= isr_min
    }

    /// A partition without any of the rare fields.
    pub fn new(replicas: Vec<BrokerId>, isr: Vec<BrokerId>, leader: BrokerId) -> PartitionState {
        PartitionState {
            replicas,
            isr,
            leader,
            leader_epoch: 0,
            partition_epoch: 0,
            is_recovering: false,
            rare_fields: None,
        }
    }

    /// Eligible leader replicas: outside the ISR, but with all acknowledged records (KIP-966).
    pub fn elr(&self) -> &[BrokerId] {
        self.rare_fields
            .as_ref()
            .map_or(&[], |rare_fields| &rare_fields.elr)
    }

    /// The last leader of a partition that has none.
    pub fn last_leader(&self) -> Option<BrokerId> {
        self.rare_fields.as_ref()?.last_leader
    }

    /// The latest leader epoch that began with an unclean election. Its leader may lack committed records of earlier epochs.
    pub fn unclean_epoch(&self) -> Option<i32> {
        self.rare_fields.as_ref()?.unclean_epoch
    }

    /// Replicas that a reassignment adds.
    pub fn adding(&self) -> &[BrokerId] {
        self.rare_fields
            .as_ref()
            .map_or(&[], |rare_fields| &rare_fields.adding)
    }

    /// Replicas that a reassignment removes, once those that it adds are in sync.
    pub fn removing(&self) -> &[BrokerId] {
        self.rare_fields
            .as_ref()
            .map_or(&[], |rare_fields| &rare_fields.removing)
    }

    /// Whether a reassignment is in progress.
    pub fn is_reassigning(&self) -> bool {
        !self.adding().is_empty() || !self.removing().is_empty()
    }

    /// The log directory of a broker's replica, if the broker has reported it. A broker with a single
    /// directory need not report it.
    pub fn directory_of(&self, broker: BrokerId) -> Option<Uuid> {
        let directories = &self.rare_fields.as_ref()?.directories;
        let own = directories.iter().find(|(id, _)| *id == broker);
        own.map(|(_, directory)| *directory)
    }

    pub(crate) fn rare_fields(&self) -> RarePartitionFields {
        self.rare_fields.as_deref().cloned().unwrap_or_default()
    }

    pub(crate) fn set_rare_fields(&mut self, rare_fields: RarePartitionFields) {
        self.rare_fields = (rare_fields != RarePartitionFields::default()).then(|| Box::new(rare_fields));
    }
}

/// A registered broker.
#[derive(Clone, Debug, PartialEq)]
pub struct Broker {
    /// Its node id.
    pub id: BrokerId,
    /// Identifies one run of its process.
    pub incarnation: Uuid,
    /// Rises with every registration.
    pub epoch: i64,
    /// Its advertised listeners.
    pub endpoints: Vec<Endpoint>,
    /// Its rack.
    pub rack: Option<Str>,
    /// Its log directories.
    pub directory_ids: Vec<Uuid>,
    /// Log directories that have failed on this broker. Their replicas are offline until the broker restarts.
    pub lost_directory_ids: Vec<Uuid>,
    /// Log directories without space for records.
    pub full_directory_ids: Vec<Uuid>,
    /// Its `log.dirs`; empty if it has not reported them.
    pub log_paths: Vec<Str>,
    /// The `cordoned.log.dirs` that it was started with.
    pub cordoned_paths: Vec<Str>,
    /// Fenced brokers lead no partition, and clients do not see them.
    pub fenced: bool,
    /// The broker is shutting down: it leads no partition and joins no ISR.
    pub stopping: bool,
    /// Supported levels of features, lowest and highest.
    pub features: BTreeMap<Str, (i16, i16)>,
}

impl Broker {
    /// Whether the broker is active: neither fenced nor shutting down.
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.stopping
    }

    /// Whether a replica's log directory has space for records. If the directory is not known (`None`), all directories
    /// must have space.
    #[inline]
    pub fn has_capacity(&self, directory: Option<Uuid>) -> bool {
        match directory {
            Some(directory) => !self.full_directory_ids.contains(&directory),
            None => self.full_directory_ids.is_empty(),
        }
    }
}

/// A listener of a broker, as advertised.
#[derive(Clone, Debug, PartialEq)]
pub struct Endpoint {
    /// The listener's name.
    pub name: Str,
    /// The advertised host.
    pub host: Str,
    /// The advertised port.
    pub port: u16,
    /// Kafka's number of the security protocol: 0 PLAINTEXT, 1 SSL, 2 SASL_PLAINTEXT, 3 SASL_SSL.
    pub security_protocol: i16,
}

/// A member of the metadata quorum.
#[derive(Clone, Debug, PartialEq)]
pub struct Voter {
    /// Its node id.
    pub node_id: BrokerId,
    /// Incarnation << 32 | node id + 1: a wiped disk never votes again under its old id.
    pub raft_id: u64,
    /// The directory that holds its metadata log.
    pub directory_id: Uuid,
    /// Where the other voters reach it; empty for a single voter.
    pub host: Str,
    /// The port there.
    pub port: u16,
    /// Whether it is a learner: it follows the log, but has no vote yet.
    pub is_learner: bool,
}

/// A resource that has settings.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfigResource {
    /// A topic, by name.
    Topic(Str),
    /// One broker, or every broker (`None`): the cluster-wide default.
    Broker(Option<BrokerId>),
    /// A group, by name; it need not exist.
    Group(Str),
    /// One subscription to client metrics, by name (KIP-714).
    ClientMetrics(Str),
}

impl ConfigResource {
    /// Kafka's number of the kind of resource.
    pub fn resource_type(&self) -> i8 {
        match self {
            ConfigResource::Topic(_) => 2,
            ConfigResource::Broker(_) => 4,
            ConfigResource::Group(_) => 32,
            ConfigResource::ClientMetrics(_) => 16,
        }
    }

    /// Its name in requests; empty for the cluster-wide broker default.
    pub fn name(&self) -> Str {
        match self {
            ConfigResource::Topic(name)
            | ConfigResource::Group(name)
            | ConfigResource::ClientMetrics(name) => name.clone(),
            ConfigResource::Broker(None) => Str::EMPTY,
            ConfigResource::Broker(Some(id)) => Str::from(id.to_string()),
        }
    }

    /// The resource with this type and name; `None` for an unknown type, or a broker whose name is not an id.
    pub fn from_parts(resource_type: i8, name: &Str) -> Option<ConfigResource> {
        match resource_type {
            2 => Some(ConfigResource::Topic(name.clone())),
            4 if name.is_empty() => Some(ConfigResource::Broker(None)),
            4 => name
                .parse()
                .ok()
                .map(|id| ConfigResource::Broker(Some(BrokerId(id)))),
            16 => Some(ConfigResource::ClientMetrics(name.clone())),
            32 => Some(ConfigResource::Group(name.clone())),
            _ => None,
        }
    }
}

impl MetadataImage {
    /// A topic by id.
    #[inline]
    pub fn topic(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.get(&id)
    }

    /// Whether a topic is known to be deleted. Only the latest deletions are remembered, and they are searched one by one.
    pub fn was_topic_deleted(&self, id: TopicId) -> bool {
        self.topic(id).is_none() && self.deleted.contains(id)
    }

    /// A topic by name.
    #[inline]
    pub fn topic_by_name(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics_by_name.get(name)
    }

    /// Every topic, by name.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics_by_name.values()
    }

    /// The topics whose names come after `name`; without one, all.
    pub fn topics_after<'a>(&'a self, name: Option<&'a Str>) -> impl Iterator<Item = &'a Arc<Topic>> {
        let range = (name.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.topics_by_name.range::<Str, _>(range).map(|(_, topic)| topic)
    }

    /// How many partitions all topics have together.
    pub fn partition_count(&self) -> usize {
        self.partition_count
    }

    /// How many topics there are.
    pub fn topic_count(&self) -> usize {
        self.topics.size()
    }

    /// A broker.
    #[inline]
    pub fn broker(&self, id: BrokerId) -> Option<&Arc<Broker>> {
        self.brokers.get(&id)
    }

    /// Every registered broker, by id.
    pub fn brokers(&self) -> impl Iterator<Item = &Arc<Broker>> {
        self.brokers.values()
    }

    /// The settings of a resource that differ from the defaults; `None` when none does.
    pub fn configs(&self, resource: &ConfigResource) -> Option<&Arc<Configs>> {
        self.configs.get(resource)
    }

    /// Every resource with settings of its own.
    pub fn configured(&self) -> impl Iterator<Item = (&ConfigResource, &Arc<Configs>)> {
        self.configs.iter()
    }

    /// The subscriptions to clients' metrics: their names and settings.
    pub fn client_metrics(&self) -> impl Iterator<Item = (&Str, &Arc<Configs>)> {
        // They come last in the order of resources.
        let all = self.configs.range(ConfigResource::ClientMetrics(Str::EMPTY)..);
        all.filter_map(|(resource, configs)| match resource {
            ConfigResource::ClientMetrics(name) => Some((name, configs)),
            _ => None,
        })
    }

    /// An existing topic that would have the same name in metrics as `name`.
    pub(crate) fn colliding_topic(&self, name: &str) -> Option<&Str> {
        self.names_by_metric.get(&*metric_name(name)?)
    }
}

/// The name in metrics, if `name` has a `.` or `_`; `None` for other names, which never collide.
pub(crate) fn metric_name(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}

/// A change of one item. At least one of the two is set.
#[derive(Clone, Debug, PartialEq)]
pub struct ImageChange<T> {
    /// `None` if the item is new.
    pub before: Option<Arc<T>>,
    /// `None` if the item was removed.
    pub after: Option<Arc<T>>,
}

/// The delta between two images. A topic that was created and deleted in between is left out.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct MetadataDelta {
    /// The cluster was formed.
    pub formed: bool,
    /// Topics, by id. A topic that was deleted and created again with the same name gives two changes.
    pub topics: BTreeMap<TopicId, ImageChange<Topic>>,
    /// Brokers.
    pub brokers: BTreeMap<BrokerId, ImageChange<Broker>>,
    /// Settings.
    pub configs: BTreeMap<ConfigResource, ImageChange<Configs>>,
    /// The partitions' tiers in the bucket.
    pub tiers: BTreeMap<LogKey, ImageChange<PartitionTier>>,
}

impl MetadataDelta {
    /// The difference between any two images, however far apart.
    pub(crate) fn between(before: &MetadataImage, after: &MetadataImage) -> MetadataDelta {
        MetadataDelta {
            formed: before.cluster_id.is_empty() && !after.cluster_id.is_empty(),
            topics: differences(&before.topics, &after.topics),
            brokers: differences(&before.brokers, &after.brokers),
            configs: differences(&before.configs, &after.configs),
            tiers: differences(&before.tiers.live, &after.tiers.live),
        }
    }

    /// Topics that were created.
    pub fn created_topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics
            .values()
            .filter(|c| c.before.is_none())
            .filter_map(|c| c.after.as_ref())
    }

    /// Topics that were deleted.
    pub fn deleted_topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics
            .values()
            .filter(|c| c.after.is_none())
            .filter_map(|c| c.before.as_ref())
    }

    /// Topics that exist in both and differ: before, after.
    pub fn changed_topics(&self) -> impl Iterator<Item = (&Arc<Topic>, &Arc<Topic>)> {
        self.topics
            .values()
            .filter_map(|c| c.before.as_ref().zip(c.after.as_ref()))
    }

    /// Whether nothing changed.
    pub fn is_empty(&self) -> bool {
        !self.formed
            && self.topics.is_empty()
            && self.brokers.is_empty()
            && self.configs.is_empty()
            && self.tiers.is_empty()
    }
}

fn differences<K: Ord + Clone, T: PartialEq>(
    before: &RedBlackTreeMapSync<K, Arc<T>>,
    after: &RedBlackTreeMapSync<K, Arc<T>>,
) -> BTreeMap<K, ImageChange<T>> {
    let same = |a: &Arc<T>, b: &Arc<T>| Arc::ptr_eq(a, b) || a == b;
    let gone = before.iter().filter(|(key, _)| after.get(*key).is_none());
    let gone = gone.map(|(key, value)| (key, Some(value), None));
    let there = after
        .iter()
        .map(|(key, value)| (key, before.get(key), Some(value)));
    let changed = there.filter(|(_, before, after)| before.zip(*after).is_none_or(|(a, b)| !same(a, b)));
    let changes = gone.chain(changed).map(|(key, before, after)| {
        let change = ImageChange {
            before: before.cloned(),
            after: after.cloned(),
        };
        (key.clone(), change)
    });
    changes.collect_map()
}

/// Adds a change to those noted before. An item that is back at its first value counts as unchanged.
pub(crate) fn note<K: Ord, T: PartialEq>(
    changes: &mut BTreeMap<K, ImageChange<T>>,
    key: K,
    before: Option<Arc<T>>,
    after: Option<Arc<T>>,
) {
    let first = match changes.remove(&key) {
        Some(earlier) => earlier.before,
        None => before,
    };
    if first != after {
        changes.insert(key, ImageChange { before: first, after });
    }
}
