//! Metrics of single partitions, which dashboards for Kafka need and the broker's metrics snapshot does not have.
//!
//! They come from the metadata, and through Kafka's protocol as for kafka_exporter. That exporter is one process for a
//! cluster. Here, each metric comes from one broker, so that sums over all brokers are right: a partition's from its
//! leader, and a group's from its coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_broker::config::{BrokerConfig, TopicConfig};
use klamm_broker::control_plane::metrics::MetricsSnapshot;
use klamm_client::admin::TimeSpec;
use klamm_client::{Admin, Cluster, Error};
use klamm_consensus::{ConfigResource, MetadataImage, NO_LEADER, PartitionState};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::describe_log_dirs::{DescribableLogDirTopic, DescribeLogDirsRequest};
use klamm_protocol::{CollectMap, Str};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The most partitions with series, and the most committed offsets. A topic or a group is included whole or not at all.
const PARTITIONS_MAX: usize = 5_000;

/// The most groups whose offsets are read. Each costs a request.
const GROUPS_MAX: usize = 200;

/// How long a broker may take to respond. Prometheus waits ten seconds for a scrape.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The metrics of partitions. Those that did not arrive in time are missing.
#[derive(Default)]
pub(crate) struct PartitionMetrics {
    /// The partitions that this broker holds, and those without a leader that it reports.
    pub infos: BTreeMap<TopicPartition, PartitionInfo>,
    /// How many more there are, beyond the limit on series.
    pub left_out: usize,
    /// The number of partitions of each topic whose first partition this broker reports.
    pub counts: Vec<(Str, usize)>,
    /// The first offsets of the partitions that this broker leads.
    pub starts: BTreeMap<TopicPartition, i64>,
    /// The end offsets of the partitions that this broker leads, and of those in `committed`.
    pub ends: BTreeMap<TopicPartition, i64>,
    /// The bytes of this broker's replicas.
    pub sizes: BTreeMap<TopicPartition, i64>,
    /// The offsets of each group that this broker coordinates.
    pub committed: BTreeMap<Str, BTreeMap<TopicPartition, i64>>,
}

/// A partition in the metadata.
pub(crate) struct PartitionInfo {
    pub state: PartitionState,
    /// Whether this broker reports it for the cluster.
    pub is_reported: bool,
    pub min_isr: usize,
}

impl PartitionMetrics {
    /// Gathers the metrics for a snapshot that includes names.
    pub(crate) async fn gather(
        snapshot: &MetricsSnapshot,
        config: &BrokerConfig,
        cluster: Option<Cluster>,
    ) -> PartitionMetrics {
        let mut all = PartitionMetrics::default();
        let Some(image) = snapshot.image() else { return all };
        all.add_metadata(image, config);
        let Some(cluster) = cluster else { return all };
        let (admin, own) = (Admin::new(cluster), config.node_id);
        let led = all.infos.iter().filter(|(_, infos)| infos.state.leader.0 == own);
        let led = BTreeSet::from_iter(led.map(|(topic_partition, _)| topic_partition.clone()));
        let (sizes, committed) = tokio::join!(
            timeout(REQUEST_TIMEOUT, sizes(&admin, own, &all.infos)),
            committed(&admin, snapshot),
        );
        all.sizes = sizes.ok().and_then(Result::ok).unwrap_or_default();
        all.committed = committed;
        let mut wanted = led.clone();
        wanted.extend(all.committed.values().flat_map(BTreeMap::keys).cloned());
        (all.starts, all.ends) = tokio::join!(
            offsets(&admin, image, led, TimeSpec::Earliest),
            offsets(&admin, image, wanted, TimeSpec::Latest),
        );
        all
    }

    fn add_metadata(&mut self, image: &MetadataImage, config: &BrokerConfig) {
        let first = image.brokers().find(|broker| broker.is_active());
        let is_first = first.is_some_and(|first| first.id.0 == config.node_id);
        let is_reported = |state: &PartitionState| {
            state.leader.0 == config.node_id || (is_first && state.leader == NO_LEADER)
        };
        let is_here = |state: &PartitionState| {
            is_reported(state) || state.replicas.iter().any(|id| id.0 == config.node_id)
        };
        for topic in image.topics() {
            let count = topic.partitions.iter().filter(|state| is_here(state)).count();
            if count == 0 || self.infos.len() + count > PARTITIONS_MAX {
                self.left_out += count;
                continue;
            }
            let own = image.configs(&ConfigResource::Topic(topic.name.clone()));
            let min_isr = own.map_or(config.topic_defaults.min_insync_replicas, |own| {
                let own = own
                    .iter()
                    .map(|(name, value)| (name.to_string(), value.to_string()));
                TopicConfig::resolve(&config.values, &own.collect_map()).min_insync_replicas
            });
            let is_min_isr_set = config.is_min_isr_set(image, &topic.name);
            for (index, state) in (0..).zip(&topic.partitions).filter(|(_, state)| is_here(state)) {
                let min_isr = if is_min_isr_set {
                    min_isr as usize
                } else {
                    state.safe_min_isr()
                };
                let infos = PartitionInfo {
                    state: state.clone(),
                    is_reported: is_reported(state),
                    min_isr: min_isr.min(state.replicas.len()),
                };
                self.infos.insert((topic.name.clone(), index), infos);
            }
            if topic.partitions.first().is_some_and(is_reported) {
                self.counts.push((topic.name.clone(), topic.partitions.len()));
            }
        }
    }
}

async fn sizes(
    admin: &Admin,
    broker: i32,
    infos: &BTreeMap<TopicPartition, PartitionInfo>,
) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    let mut topics: BTreeMap<Str, Vec<i32>> = BTreeMap::new();
    for (topic, partition) in infos.keys() {
        topics.entry(topic.clone()).or_default().push(*partition);
    }
    let topics = topics
        .into_iter()
        .map(|(topic, partitions)| DescribableLogDirTopic { topic, partitions });
    let request = DescribeLogDirsRequest {
        topics: Some(topics.collect()),
    };
    let mut sizes = BTreeMap::new();
    let dirs = admin.cluster().call(broker, &request).await?.results;
    for topic in dirs.into_iter().flat_map(|dir| dir.topics) {
        for one in topic.partitions.iter().filter(|one| !one.is_future_key) {
            sizes.insert((topic.name.clone(), one.partition_index), one.partition_size);
        }
    }
    Ok(sizes)
}

async fn committed(
    admin: &Admin,
    snapshot: &MetricsSnapshot,
) -> BTreeMap<Str, BTreeMap<TopicPartition, i64>> {
    let groups = snapshot
        .groups
        .iter()
        .filter(|group| group.kind != "share" && !group.lags.is_empty());
    let mut requested = JoinSet::new();
    for group in groups.take(GROUPS_MAX) {
        let (admin, id) = (admin.clone(), group.id.clone());
        requested.spawn(async move {
            let committed = timeout(REQUEST_TIMEOUT, admin.committed(&id)).await.ok()?.ok()?;
            let offsets = committed
                .into_iter()
                .map(|(topic_partition, one)| (topic_partition, one.offset));
            Some((id, offsets.collect_map()))
        });
    }
    let mut all = requested.join_all().await.into_iter().flatten().collect_map();
    let mut count = 0;
    all.retain(|_, offsets| {
        count += offsets.len();
        count <= PARTITIONS_MAX
    });
    all
}

/// Queries each leader separately, so that a leader that does not respond hides only its own partitions.
async fn offsets(
    admin: &Admin,
    image: &MetadataImage,
    topic_partitions: BTreeSet<TopicPartition>,
    spec: TimeSpec,
) -> BTreeMap<TopicPartition, i64> {
    let mut by_leader: BTreeMap<_, BTreeMap<TopicPartition, TimeSpec>> = BTreeMap::new();
    for topic_partition in topic_partitions {
        let topic = image.topic_by_name(&topic_partition.0);
        let state = topic.and_then(|topic| topic.partitions.get(usize::try_from(topic_partition.1).ok()?));
        if let Some(state) = state.filter(|state| state.leader != NO_LEADER) {
            by_leader
                .entry(state.leader)
                .or_default()
                .insert(topic_partition, spec);
        }
    }
    let mut requested = JoinSet::new();
    for wanted in by_leader.into_values() {
        let admin = admin.clone();
        requested.spawn(async move { timeout(REQUEST_TIMEOUT, admin.offsets(&wanted)).await.ok()?.ok() });
    }
    let found = requested.join_all().await.into_iter().flatten().flatten();
    found
        .filter_map(|(topic_partition, found)| Some((topic_partition, found.offset?)))
        .collect()
}
