//! Topics, partitions and brokers of version 2, and the creation of topics.

use std::collections::BTreeMap;

use klamm_client::admin::{ConfigResource, NewTopic, TimeSpec};
use klamm_client::{Admin, PartitionMetadata};
use klamm_protocol::Str;
use serde_json::{Value, json};

use crate::failure::{NO_PARTITION, ProxyError};
use crate::request::{JsonObject, missing, number, wrong};
use crate::response::{self, HandlerResult};

pub(crate) fn no_partition(topic: &str, partition: i32) -> ProxyError {
    ProxyError::new(
        NO_PARTITION,
        format!("topic {topic} has no partition {partition}"),
    )
}

pub(crate) async fn names(admin: &Admin) -> HandlerResult {
    let topics = admin.topics().await?;
    let partition_json = topics.iter().filter(|(_, topic)| !topic.is_internal);
    response::v2(&partition_json.map(|(name, _)| name.as_str()).collect())
}

pub(crate) async fn brokers(admin: &Admin) -> HandlerResult {
    let metadata = admin.cluster().refresh(Some(&[]), false).await?;
    response::v2(&json!({ "brokers": Value::from_iter(metadata.brokers.keys().copied()) }))
}

pub(crate) async fn topic(admin: &Admin, name: Str) -> HandlerResult {
    let partitions = partitions_json(admin, &name).await?;
    let configs = admin
        .configs(&ConfigResource::Topic(name.clone()), None, false)
        .await?;
    let configs = configs
        .iter()
        .filter_map(|entry| Some((&*entry.name, entry.value.as_deref()?)));
    response::v2(&json!({ "name": &*name, "configs": Value::from_iter(configs), "partitions": partitions }))
}

pub(crate) async fn partitions(admin: &Admin, name: Str) -> HandlerResult {
    response::v2(&partitions_json(admin, &name).await?)
}

async fn partitions_json(admin: &Admin, name: &Str) -> Result<Value, ProxyError> {
    let topic = admin.topic(name).await?;
    Ok(topic
        .partitions
        .iter()
        .map(|(number, partition)| partition_json(*number, partition))
        .collect())
}

/// The partition that a segment of a path names.
pub(crate) async fn find(
    admin: &Admin,
    topic: &Str,
    segment: &str,
) -> Result<(i32, PartitionMetadata), ProxyError> {
    let number = number(segment)?;
    let found = admin.topic(topic).await?.partitions.remove(&number);
    Ok((number, found.ok_or_else(|| no_partition(topic, number))?))
}

pub(crate) async fn partition(admin: &Admin, topic: Str, segment: &str) -> HandlerResult {
    let (number, partition) = find(admin, &topic, segment).await?;
    response::v2(&partition_json(number, &partition))
}

fn partition_json(number: i32, partition: &PartitionMetadata) -> Value {
    let replica = |broker: &i32| {
        let (leader, in_sync) = (*broker == partition.leader, partition.isr.contains(broker));
        json!({ "broker": broker, "leader": leader, "in_sync": in_sync })
    };
    let replicas: Value = partition.replicas.iter().map(replica).collect();
    json!({ "partition": number, "leader": partition.leader, "replicas": replicas })
}

pub(crate) async fn offsets(admin: &Admin, topic: Str, segment: &str) -> HandlerResult {
    let topic_partition = (topic.clone(), find(admin, &topic, segment).await?.0);
    let mut offsets = json!({});
    for (name, spec) in [
        ("beginning_offset", TimeSpec::Earliest),
        ("end_offset", TimeSpec::Latest),
    ] {
        let found = admin
            .offsets(&BTreeMap::from([(topic_partition.clone(), spec)]))
            .await?;
        offsets[name] = found.get(&topic_partition).and_then(|found| found.offset).into();
    }
    response::v2(&offsets)
}

/// Creates the topic that a request of version 3, or of Strimzi's, describes. Returns it, and whether it was only validated.
pub(crate) async fn create(admin: &Admin, body: JsonObject<'_>) -> Result<(NewTopic, bool), ProxyError> {
    body.only(&[
        "topic_name",
        "partitions_count",
        "replication_factor",
        "replicas_assignments",
        "configs",
        "validate_only",
    ])?;
    let copies = body.int("replication_factor")?.map(i16::try_from).transpose();
    let mut topic = NewTopic {
        name: Str::from(&*body.text("topic_name")?.ok_or_else(|| missing("topic_name"))?),
        partitions: body.int("partitions_count")?,
        replication_factor: copies.map_err(|_| wrong("replication_factor", "a number of brokers"))?,
        ..NewTopic::default()
    };
    let mut assigned = BTreeMap::new();
    for text in body.list("replicas_assignments")? {
        let one = JsonObject::of(text, "an assignment")?;
        let brokers: Result<Vec<i32>, _> = one.list("broker_ids")?.into_iter().map(str::parse).collect();
        let brokers = brokers.map_err(|_| wrong("broker_ids", "an array of numbers"))?;
        assigned.insert(
            one.int("partition_id")?.ok_or_else(|| missing("partition_id"))?,
            brokers,
        );
    }
    if !assigned
        .keys()
        .copied()
        .zip(0..)
        .all(|(number, next)| number == next)
    {
        return Err(wrong("partition_id", "counted from 0, without gaps"));
    }
    topic.assignment = assigned.into_values().collect();
    for text in body.list("configs")? {
        let config = JsonObject::of(text, "a config")?;
        let name = config.text("name")?.ok_or_else(|| missing("name"))?;
        let value = config.word("value");
        topic
            .configs
            .extend(value.map(|value| (Str::from(&*name), Str::from(&*value))));
    }
    let only_validate = body.flag("validate_only")?.unwrap_or(false);
    for (_, result) in admin
        .create_topics(std::slice::from_ref(&topic), only_validate)
        .await?
    {
        result?;
    }
    Ok((topic, only_validate))
}
