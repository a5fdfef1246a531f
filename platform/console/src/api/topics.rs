//! Topics: the list, one of them, create, empty and delete.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use axum::Extension;
use axum::extract::{Json, Path, Query};
use axum::http::StatusCode;
use klamm_client::admin::{ListedOffset, NewTopic, TimeSpec};
use klamm_client::{Admin, Error, TopicMetadata, is_internal_topic};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{CollectMap, Str};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::cluster;
use super::live_brokers::{LiveBrokers, TIMEOUT};
use super::markers::MarkerCache;
use super::merge::Range;
use super::page::Page;
use super::transactions::Isolation;
use crate::access::Visitor;
use crate::failure::ApiError;

/// For how many partitions a response looks up offsets.
const OFFSETS_MAX: usize = 2000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Sort {
    #[default]
    Name,
    /// The largest first.
    Size,
}

/// The parameters of the list besides the page.
#[derive(Debug, Deserialize)]
pub(crate) struct ListParams {
    /// Whether to include internal topics.
    #[serde(default)]
    internal: bool,
    #[serde(default)]
    sort: Sort,
}

pub(crate) async fn list(
    visitor: Visitor,
    Extension(markers): Extension<MarkerCache>,
    Query(page): Query<Page>,
    Query(params): Query<ListParams>,
) -> Result<Json<Value>, ApiError> {
    let admin = &visitor.admin;
    let topics = admin.topics().await?;
    let is_wanted = |name: &Str| (params.internal || !is_internal_topic(name)) && page.has(name);
    let all = || topics.iter().map(|(name, topic)| (name, &**topic));
    let found = || all().filter(|(name, _)| is_wanted(name));
    let mut rows: Vec<(&Str, &TopicMetadata)> = match params.sort {
        Sort::Name => page.of(found()).collect(),
        Sort::Size => found().collect(),
    };
    let topic_partitions = rows
        .iter()
        .map(|(name, topic)| ((*name).clone(), topic.partitions.keys().copied().collect()));
    // Without a leader, or if the visitor may not see them, offsets and sizes are left out.
    let sizes = cluster::sizes(admin, &topic_partitions.collect_map())
        .await
        .unwrap_or_default();
    if params.sort == Sort::Size {
        rows.sort_by_cached_key(|(name, _)| Reverse(sizes.get(*name).copied()));
        rows = page.of(rows).collect();
    }
    let topic_partitions = rows
        .iter()
        .flat_map(|(name, topic)| partitions_with_leader(name, topic));
    let topic_partitions: Vec<TopicPartition> = topic_partitions.take(OFFSETS_MAX + 1).collect();
    let ranges = match topic_partitions.len() {
        ..=OFFSETS_MAX => ranges(admin, &topic_partitions).await.unwrap_or_default(),
        _ => BTreeMap::new(),
    };
    let counts = counts(admin, &markers, &ranges).await;
    let rows = rows.iter().map(|(name, topic)| {
        let partitions = || topic.partitions.values();
        let behind = partitions().filter(|partition| partition.isr.len() < partition.replicas.len());
        json!({
            "name": &***name,
            "is_internal": is_internal_topic(name),
            "partitions": topic.partitions.len(),
            "replicas": partitions().map(|partition| partition.replicas.len()).max(),
            "under_replicated": behind.count(),
            "without_leader": partitions().filter(|partition| partition.leader < 0).count(),
            "offsets": counts.get(*name).map(|count| count.offsets),
            "records": counts.get(*name).map(|count| count.records),
            "has_all_records": counts.get(*name).is_some_and(|count| count.partitions == topic.partitions.len()),
            "bytes": sizes.get(*name),
            "has_all_bytes": sizes.contains_key(*name) && has_all_replicas(admin, topic),
        })
    });
    let rows: Vec<Value> = rows.collect();
    Ok(Json(
        json!({ "topics": rows, "count": found().count(), "rows": page.rows() }),
    ))
}

/// Whether each replica is on a working disk of an active broker. Only those report their size.
fn has_all_replicas(admin: &Admin, topic: &TopicMetadata) -> bool {
    let metadata = admin.cluster().metadata();
    let is_active = |broker: &i32| metadata.brokers.contains_key(broker);
    let mut partitions = topic.partitions.values();
    partitions.all(|partition| partition.offline.is_empty() && partition.replicas.iter().all(is_active))
}

/// The start and end offsets of these partitions, where their leaders respond.
async fn ranges(
    admin: &Admin,
    topic_partitions: &[TopicPartition],
) -> Result<BTreeMap<TopicPartition, Range>, Error> {
    Ok(ranges_in(&LiveBrokers::of(admin).await?, topic_partitions).await)
}

async fn ranges_in(
    live_brokers: &LiveBrokers<'_>,
    topic_partitions: &[TopicPartition],
) -> BTreeMap<TopicPartition, Range> {
    let starts = live_brokers.offsets(topic_partitions, TimeSpec::Earliest).await;
    let ends = live_brokers.offsets(topic_partitions, TimeSpec::Latest).await;
    let ranges = ends.into_iter().filter_map(|(topic_partition, end)| {
        let range = starts.get(&topic_partition)?.offset.zip(end.offset)?;
        Some((topic_partition, range))
    });
    ranges.collect()
}

/// The number of offsets and records between a topic's start and its end.
#[derive(Default)]
struct RecordCount {
    /// The partitions that were counted.
    partitions: usize,
    offsets: i64,
    /// The offsets without the markers of transactions.
    records: i64,
}

async fn counts(
    admin: &Admin,
    markers: &MarkerCache,
    ranges: &BTreeMap<TopicPartition, Range>,
) -> BTreeMap<Str, RecordCount> {
    let marked = markers.within(admin.cluster(), ranges).await;
    let mut counts: BTreeMap<Str, RecordCount> = BTreeMap::new();
    for (topic_partition, range) in ranges {
        let count = counts.entry(topic_partition.0.clone()).or_default();
        count.partitions += 1;
        count.offsets += range.1 - range.0;
        count.records += marked.records(topic_partition, *range);
    }
    counts
}

/// The partitions that have a leader.
pub(crate) fn partitions_with_leader(
    name: &Str,
    topic: &TopicMetadata,
) -> impl Iterator<Item = TopicPartition> {
    let partitions_with_leader = topic
        .partitions
        .iter()
        .filter(|(_, partition)| partition.leader >= 0);
    partitions_with_leader.map(|(partition, _)| (name.clone(), *partition))
}

type Offsets = BTreeMap<TopicPartition, ListedOffset>;

/// The first and end offsets of partitions.
pub(crate) async fn bounds(
    admin: &Admin,
    topic_partitions: &[TopicPartition],
    isolation: Isolation,
) -> Result<(Offsets, Offsets), Error> {
    let look_up = async |spec| {
        let request = topic_partitions
            .iter()
            .map(|topic_partition| (topic_partition.clone(), spec))
            .collect();
        admin
            .list_offsets(&request, isolation == Isolation::ReadCommitted)
            .await
    };
    Ok((
        look_up(TimeSpec::Earliest).await?,
        look_up(TimeSpec::Latest).await?,
    ))
}

/// The first offset on the leader's disk and the last one in the bucket, of these partitions of a topic. `None` if it is
/// not tiered, or if the visitor may not see its settings.
async fn tiers(
    live_brokers: &LiveBrokers<'_>,
    name: &Str,
    topic_partitions: &[TopicPartition],
) -> Option<[Offsets; 2]> {
    let configs = timeout(TIMEOUT, live_brokers.admin.topic_configs(std::iter::once(name)));
    let configs = configs.await.ok()?.ok()?;
    let mut entries = configs.get(name)?.as_ref().ok()?.iter();
    let entry = entries.find(|entry| &*entry.name == "remote.storage.enable")?;
    if !entry.value.as_deref()?.trim().eq_ignore_ascii_case("true") {
        return None;
    }
    Some([
        live_brokers
            .offsets(topic_partitions, TimeSpec::EARLIEST_LOCAL)
            .await,
        live_brokers
            .offsets(topic_partitions, TimeSpec::LATEST_TIERED)
            .await,
    ])
}

pub(crate) async fn show(
    visitor: Visitor,
    Extension(markers): Extension<MarkerCache>,
    Path(name): Path<String>,
) -> Result<Json<Value>, ApiError> {
    let (admin, name) = (&visitor.admin, Str::from(name));
    let topic = admin.topic(&name).await?;
    let topic_partitions: Vec<TopicPartition> =
        partitions_with_leader(&name, &topic).take(OFFSETS_MAX).collect();
    // Offsets are optional: the rest of the page is useful without them, for instance to visitors that may
    // not read the topic.
    let (tiers, ranges) = match LiveBrokers::of(admin).await {
        Ok(live_brokers) => (
            tiers(&live_brokers, &name, &topic_partitions).await,
            ranges_in(&live_brokers, &topic_partitions).await,
        ),
        Err(_) => (None, BTreeMap::new()),
    };
    let counts = counts(admin, &markers, &ranges).await;
    let all = BTreeMap::from([(name.clone(), topic.partitions.keys().copied().collect())]);
    let sizes = cluster::sizes(admin, &all).await.unwrap_or_default();
    let range = |partition: i32| ranges.get(&(name.clone(), partition));
    let in_tier =
        |which: usize, partition: i32| tiers.as_ref()?[which].get(&(name.clone(), partition))?.offset;
    let partitions = topic.partitions.iter().map(|(&id, partition)| {
        json!({
            "partition": id,
            "leader": (partition.leader >= 0).then_some(partition.leader),
            "replicas": partition.replicas,
            "in_sync": partition.isr,
            "start": range(id).map(|range| range.0),
            "end": range(id).map(|range| range.1),
            "local_start": in_tier(0, id),
            "tiered_end": in_tier(1, id).map(|last| last + 1),
        })
    });
    Ok(Json(json!({
        "name": &*name,
        "is_internal": is_internal_topic(&name),
        "is_tiered": tiers.is_some(),
        "bytes": sizes.get(&name),
        "has_all_bytes": sizes.contains_key(&name) && has_all_replicas(admin, &topic),
        "records": counts.get(&name).map(|count| count.records),
        "partitions": partitions.collect::<Vec<_>>(),
    })))
}

/// A topic to create.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CreateTopicBody {
    name: String,
    partitions: Option<i32>,
    replicas: Option<i16>,
    #[serde(default)]
    settings: BTreeMap<String, String>,
}

pub(crate) async fn create(
    visitor: Visitor,
    Json(request): Json<CreateTopicBody>,
) -> Result<(StatusCode, Json<Value>), ApiError> {
    let setting = |(name, value): (&String, &String)| (name.as_str().into(), value.as_str().into());
    let topic = NewTopic {
        name: request.name.as_str().into(),
        partitions: request.partitions,
        replication_factor: request.replicas,
        configs: request.settings.iter().map(setting).collect(),
        ..NewTopic::default()
    };
    for (_, result) in visitor.admin.create_topics(&[topic], false).await? {
        result?;
    }
    Ok((StatusCode::CREATED, Json(json!({ "name": request.name }))))
}

/// A number of partitions.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AddPartitionsBody {
    count: i32,
}

pub(crate) async fn add_partitions(
    visitor: Visitor,
    Path(name): Path<String>,
    Json(request): Json<AddPartitionsBody>,
) -> Result<Json<Value>, ApiError> {
    let topic = name.as_str().into();
    visitor.admin.create_partitions(&topic, request.count).await?;
    Ok(Json(json!({ "name": name, "partitions": request.count })))
}

/// Deletes all records, and keeps the topic with its settings and offsets.
pub(crate) async fn empty(visitor: Visitor, Path(name): Path<String>) -> Result<Json<Value>, ApiError> {
    let (admin, topic) = (&visitor.admin, Str::from(name));
    let partitions = admin.topic(&topic).await?.partitions;
    // A partition without a leader would leave the work half done.
    for &partition in partitions.keys() {
        admin.cluster().leader(&topic, partition).await?;
    }
    for &partition in partitions.keys() {
        admin.delete_records(&topic, partition, -1).await?;
    }
    Ok(Json(json!({ "name": &*topic })))
}

pub(crate) async fn delete(visitor: Visitor, Path(name): Path<String>) -> Result<Json<Value>, ApiError> {
    for (_, result) in visitor.admin.delete_topics(&[name.as_str().into()]).await? {
        result?;
    }
    Ok(Json(json!({ "name": name })))
}
