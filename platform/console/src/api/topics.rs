//! Topics: the list, one of them, create and delete.

use std::collections::BTreeMap;

use axum::extract::{Json, Path, Query};
use axum::http::StatusCode;
use klamm_client::admin::{Found, NewTopic, TimeSpec};
use klamm_client::{Admin, Error, TopicMetadata};
use klamm_protocol::Str;
use serde::Deserialize;
use serde_json::{Value, json};

use super::cluster;
use super::page::Page;
use crate::access::Visitor;
use crate::failure::Failure;

/// For how many partitions an answer looks up offsets.
const OFFSETS_MAX: usize = 2000;

/// The parameters of the list besides the page.
#[derive(Debug, Deserialize)]
pub struct Shown {
    /// Whether to include internal topics.
    #[serde(default)]
    internal: bool,
}

pub async fn list(
    visitor: Visitor,
    Query(page): Query<Page>,
    Query(shown): Query<Shown>,
) -> Result<Json<Value>, Failure> {
    let admin = &visitor.admin;
    let topics = admin.topics().await?;
    let is_wanted = |name: &Str, topic: &TopicMetadata| {
        (shown.internal || !cluster::is_internal(name, topic)) && page.has(name)
    };
    let all = || topics.iter().map(|(name, topic)| (name, &**topic));
    let found = || all().filter(|(name, topic)| is_wanted(name, topic));
    let rows: Vec<(&Str, &TopicMetadata)> = page.of(found()).collect();
    let places = rows
        .iter()
        .map(|(name, topic)| ((*name).clone(), topic.partitions.keys().copied().collect()));
    // Without a leader, or if the visitor may not see them, offsets and sizes are left out.
    let sizes = cluster::sizes(admin, &places.collect()).await.unwrap_or_default();
    let counts = counts(admin, &rows).await.unwrap_or_default();
    let rows = rows.iter().map(|(name, topic)| {
        let partitions = || topic.partitions.values();
        let behind = partitions().filter(|partition| partition.isr.len() < partition.replicas.len());
        json!({
            "name": &***name,
            "is_internal": cluster::is_internal(name, topic),
            "partitions": topic.partitions.len(),
            "replicas": partitions().map(|partition| partition.replicas.len()).max(),
            "under_replicated": behind.count(),
            "without_leader": partitions().filter(|partition| partition.leader < 0).count(),
            "offsets": counts.get(*name),
            "bytes": sizes.get(*name),
        })
    });
    let rows: Vec<Value> = rows.collect();
    Ok(Json(
        json!({ "topics": rows, "count": found().count(), "rows": page.rows() }),
    ))
}

/// The number of offsets between each topic's first record and its end; empty if there are too many partitions.
async fn counts(admin: &Admin, topics: &[(&Str, &TopicMetadata)]) -> Result<BTreeMap<Str, i64>, Error> {
    let places = topics.iter().flat_map(|(name, topic)| led(name, topic));
    let places: Vec<(Str, i32)> = places.take(OFFSETS_MAX + 1).collect();
    if places.len() > OFFSETS_MAX {
        return Ok(BTreeMap::new());
    }
    let (starts, ends) = bounds(admin, &places).await?;
    let mut counts = BTreeMap::new();
    for (place, end) in ends {
        let start = starts.get(&place).and_then(|found| found.offset);
        let count = end.offset.zip(start).map_or(0, |(end, start)| end - start);
        *counts.entry(place.0).or_insert(0) += count;
    }
    Ok(counts)
}

/// The partitions that have a leader.
pub fn led(name: &Str, topic: &TopicMetadata) -> impl Iterator<Item = (Str, i32)> {
    let led = topic
        .partitions
        .iter()
        .filter(|(_, partition)| partition.leader >= 0);
    led.map(|(partition, _)| (name.clone(), *partition))
}

type Offsets = BTreeMap<(Str, i32), Found>;

/// The first and end offsets of partitions.
pub async fn bounds(admin: &Admin, places: &[(Str, i32)]) -> Result<(Offsets, Offsets), Error> {
    let look_up = async |spec| {
        let wanted = places.iter().map(|place| (place.clone(), spec)).collect();
        admin.offsets(&wanted).await
    };
    Ok((
        look_up(TimeSpec::Earliest).await?,
        look_up(TimeSpec::Latest).await?,
    ))
}

pub async fn tell(visitor: Visitor, Path(name): Path<String>) -> Result<Json<Value>, Failure> {
    let (admin, name) = (&visitor.admin, Str::from(name));
    let topic = admin.topic(&name).await?;
    let places: Vec<(Str, i32)> = led(&name, &topic).take(OFFSETS_MAX).collect();
    // Offsets are optional: the rest of the page is useful without them, for instance to visitors that may
    // not read the topic.
    let (starts, ends) = bounds(admin, &places).await.unwrap_or_default();
    let all = BTreeMap::from([(name.clone(), topic.partitions.keys().copied().collect())]);
    let sizes = cluster::sizes(admin, &all).await.unwrap_or_default();
    let offset = |found: &Offsets, partition: i32| found.get(&(name.clone(), partition))?.offset;
    let partitions = topic.partitions.iter().map(|(&id, partition)| {
        json!({
            "partition": id,
            "leader": (partition.leader >= 0).then_some(partition.leader),
            "replicas": partition.replicas,
            "in_sync": partition.isr,
            "start": offset(&starts, id),
            "end": offset(&ends, id),
        })
    });
    Ok(Json(json!({
        "name": &*name,
        "is_internal": cluster::is_internal(&name, &topic),
        "bytes": sizes.get(&name),
        "partitions": partitions.collect::<Vec<_>>(),
    })))
}

/// A topic to create.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Wanted {
    name: String,
    partitions: Option<i32>,
    replicas: Option<i16>,
    #[serde(default)]
    settings: BTreeMap<String, String>,
}

pub async fn create(
    visitor: Visitor,
    Json(wanted): Json<Wanted>,
) -> Result<(StatusCode, Json<Value>), Failure> {
    let setting = |(name, value): (&String, &String)| (name.as_str().into(), value.as_str().into());
    let topic = NewTopic {
        name: wanted.name.as_str().into(),
        partitions: wanted.partitions,
        replication_factor: wanted.replicas,
        configs: wanted.settings.iter().map(setting).collect(),
        ..NewTopic::default()
    };
    for (_, result) in visitor.admin.create_topics(&[topic], false).await? {
        result?;
    }
    Ok((StatusCode::CREATED, Json(json!({ "name": wanted.name }))))
}

/// A number of partitions.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Raised {
    count: i32,
}

pub async fn add_partitions(
    visitor: Visitor,
    Path(name): Path<String>,
    Json(raised): Json<Raised>,
) -> Result<Json<Value>, Failure> {
    let topic = name.as_str().into();
    visitor.admin.create_partitions(&topic, raised.count).await?;
    Ok(Json(json!({ "name": name, "partitions": raised.count })))
}

pub async fn delete(visitor: Visitor, Path(name): Path<String>) -> Result<Json<Value>, Failure> {
    for (_, result) in visitor.admin.delete_topics(&[name.as_str().into()]).await? {
        result?;
    }
    Ok(Json(json!({ "name": name })))
}
