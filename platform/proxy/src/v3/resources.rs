//! The cluster, its brokers, topics and partitions, and their configs.

use klamm_client::admin::{ConfigChange, ConfigEntry, ConfigResource, ConfigSource};
use klamm_client::{Admin, BrokerAddress, PartitionMetadata, TopicMetadata};
use klamm_protocol::Str;
use serde_json::{Value, json};

use super::links::Links;
use crate::failure::{NOT_FOUND, ProxyError};
use crate::request::{BufferedRequest, JsonObject, missing, number, wrong};
use crate::response::{self, HandlerResult};
use crate::topics;

/// Handles a request for a path below that of the cluster.
pub(crate) async fn serve(
    request: &BufferedRequest,
    path: &[&str],
    admin: &Admin,
    links: &Links,
) -> HandlerResult {
    let one = |resource: Value| response::json(200, &resource);
    let (resource, owner) = match *path {
        ["topics", name, last, ..] if last.starts_with("configs") => {
            (Some(ConfigResource::Topic(name.into())), 2)
        }
        ["brokers", id, last, ..] if last.starts_with("configs") => {
            (Some(ConfigResource::Broker(number(id)?)), 2)
        }
        [last, ..] if last.starts_with("broker-configs") => (Some(ConfigResource::AllBrokers), 0),
        _ => (None, 0),
    };
    if let Some(resource) = resource {
        return configs(request, path.split_at(owner), &resource, admin, links).await;
    }
    match (request.head.method.as_str(), path) {
        ("GET", []) => one(cluster(admin, links).await?),
        ("GET", ["brokers"] | ["brokers", _]) => {
            let metadata = admin.cluster().refresh(Some(&[]), false).await?;
            let Some(id) = path.get(1) else {
                let data = metadata.brokers.values().map(|known| broker(known, links));
                return links.list("KafkaBroker", path, data.collect());
            };
            let found = metadata.brokers.get(&number(id)?);
            one(broker(
                found.ok_or_else(|| ProxyError::new(NOT_FOUND, format!("there is no broker {id}")))?,
                links,
            ))
        }
        ("GET", ["topics"]) => {
            let topics = admin.topics().await?;
            let shown = topics.iter().filter(|(_, known)| !known.is_internal);
            links.list(
                "KafkaTopic",
                path,
                shown
                    .map(|(name, known)| topic_json(name, known, links))
                    .collect(),
            )
        }
        ("POST", ["topics"]) => create(request, admin, links).await,
        ("GET", &["topics", name]) => one(topic_json(name, &admin.topic(&name.into()).await?, links)),
        ("PATCH", &["topics", name]) => {
            let count = request
                .object()?
                .int("partitions_count")?
                .ok_or_else(|| missing("partitions_count"))?;
            let name = Str::from(name);
            admin.create_partitions(&name, count).await?;
            let mut topic_body = topic_json(&name, &admin.topic(&name).await?, links);
            topic_body["partitions_count"] = count.into();
            one(topic_body)
        }
        ("DELETE", &["topics", name]) => {
            for (_, result) in admin.delete_topics(&[name.into()]).await? {
                result?;
            }
            response::done()
        }
        ("GET", &["topics", name, "partitions"]) => {
            let known = admin.topic(&name.into()).await?;
            let data = known
                .partitions
                .iter()
                .map(|(id, known)| partition(name, *id, known, links));
            links.list("KafkaPartition", path, data.collect())
        }
        ("GET", &["topics", name, "partitions", id]) => {
            let (id, known) = topics::find(admin, &name.into(), id).await?;
            one(partition(name, id, &known, links))
        }
        _ => Err(request.no_such_route()),
    }
}

pub(crate) async fn cluster(admin: &Admin, links: &Links) -> Result<Value, ProxyError> {
    let controller = admin
        .cluster()
        .refresh(Some(&[]), false)
        .await?
        .controller_id
        .to_string();
    let members = vec![
        ("controller", links.to(&["brokers", &controller])),
        ("acls", links.to(&["acls"])),
        ("brokers", links.to(&["brokers"])),
        ("broker_configs", links.to(&["broker-configs"])),
        ("consumer_groups", links.to(&["consumer-groups"])),
        ("topics", links.to(&["topics"])),
        (
            "partition_reassignments",
            links.to(&["topics", "-", "partitions", "-", "reassignment"]),
        ),
    ];
    Ok(links.resource("KafkaCluster", &[], members))
}

fn broker(metadata: &BrokerAddress, links: &Links) -> Value {
    let (id, (host, port)) = (
        metadata.id.to_string(),
        metadata.address.rsplit_once(':').unwrap_or_default(),
    );
    let members = vec![
        ("broker_id", metadata.id.into()),
        ("host", host.trim_matches(['[', ']']).into()),
        ("port", port.parse::<u16>().ok().into()),
        ("rack", metadata.rack.as_deref().into()),
        ("configs", links.to(&["brokers", &id, "configs"])),
        (
            "partition_replicas",
            links.to(&["brokers", &id, "partition-replicas"]),
        ),
    ];
    links.resource("KafkaBroker", &["brokers", &id], members)
}

fn topic(name: &str, is_internal: bool, (count, copies): (Value, Value), links: &Links) -> Value {
    let members = vec![
        ("topic_name", name.into()),
        ("is_internal", is_internal.into()),
        ("partitions_count", count),
        ("replication_factor", copies),
        ("partitions", links.to(&["topics", name, "partitions"])),
        ("configs", links.to(&["topics", name, "configs"])),
        (
            "partition_reassignments",
            links.to(&["topics", name, "partitions", "-", "reassignment"]),
        ),
    ];
    links.resource("KafkaTopic", &["topics", name], members)
}

fn topic_json(name: &str, metadata: &TopicMetadata, links: &Links) -> Value {
    let copies = metadata
        .partitions
        .values()
        .next()
        .map_or(0, |first| first.replicas.len());
    topic(
        name,
        metadata.is_internal,
        (metadata.partitions.len().into(), copies.into()),
        links,
    )
}

async fn create(request: &BufferedRequest, admin: &Admin, links: &Links) -> HandlerResult {
    let (new, only_validate) = topics::create(admin, request.object()?).await?;
    if !only_validate && let Ok(metadata) = admin.topic(&new.name).await {
        return response::json(201, &topic_json(&new.name, &metadata, links));
    }
    // The brokers' defaults are not known here: Confluent's proxy returns 0 for them.
    let size = (
        new.partitions.unwrap_or(0).into(),
        new.replication_factor.unwrap_or(0).into(),
    );
    response::json(
        if only_validate { 200 } else { 201 },
        &topic(&new.name, false, size, links),
    )
}

fn partition(topic: &str, id: i32, metadata: &PartitionMetadata, links: &Links) -> Value {
    let leader = (metadata.leader >= 0).then(|| links.to(&["brokers", &metadata.leader.to_string()]));
    let below = |last| links.to(&["topics", topic, "partitions", &id.to_string(), last]);
    let members = vec![
        ("topic_name", topic.into()),
        ("partition_id", id.into()),
        ("leader", leader.into()),
        ("replicas", below("replicas")),
        ("reassignment", below("reassignment")),
    ];
    links.resource(
        "KafkaPartition",
        &["topics", topic, "partitions", &id.to_string()],
        members,
    )
}

/// The configs of a resource. The path has the steps to their owner, and then the others.
async fn configs(
    request: &BufferedRequest,
    (owner, rest): (&[&str], &[&str]),
    resource: &ConfigResource,
    admin: &Admin,
    links: &Links,
) -> HandlerResult {
    let body = request.object()?;
    let changes = match (request.head.method.as_str(), rest) {
        ("GET", [list @ ("configs" | "broker-configs"), name @ ..]) if name.len() < 2 => {
            let (kind, own) = match resource {
                ConfigResource::Topic(name) => ("KafkaTopicConfig", ("topic_name", Value::from(&**name))),
                ConfigResource::Broker(id) => ("KafkaBrokerConfig", ("broker_id", Value::from(*id))),
                _ => ("KafkaClusterConfig", ("config_type", Value::from("BROKER"))),
            };
            let all = admin.configs_with_synonyms(resource).await?;
            let asked_for = all
                .iter()
                .filter(|(entry, _)| name.iter().all(|name| entry.name == *name));
            let mut data = Vec::from_iter(asked_for.map(|(entry, synonyms)| {
                let path = [owner, &[*list, &entry.name]].concat();
                links.resource(kind, &path, config(entry, synonyms, own.clone()))
            }));
            return match (name, data.len()) {
                ([name], 0) => Err(ProxyError::new(NOT_FOUND, format!("there is no config {name}"))),
                ([_], _) => response::json(200, &data.remove(0)),
                _ => links.list(kind, &[owner, rest].concat(), data),
            };
        }
        ("PUT", &["configs" | "broker-configs", name]) => vec![change(name, &body)?],
        ("DELETE", &["configs" | "broker-configs", name]) => vec![ConfigChange::Unset(name.into())],
        ("POST", ["configs:alter" | "broker-configs:alter"]) => {
            if body.flag("validate_only")? == Some(true) {
                return Err(wrong("validate_only", "false: it is not supported for configs"));
            }
            let mut changes = Vec::new();
            for text in body.list("data")? {
                let one = JsonObject::of(text, "an element of data")?;
                changes.push(change(&one.text("name")?.ok_or_else(|| missing("name"))?, &one)?);
            }
            changes
        }
        _ => return Err(request.no_such_route()),
    };
    admin.alter_configs(resource, &changes).await?;
    response::done()
}

fn change(name: &str, request: &JsonObject<'_>) -> Result<ConfigChange, ProxyError> {
    match (request.text("operation")?.as_deref(), request.word("value")) {
        (Some("DELETE"), _) => Ok(ConfigChange::Unset(name.into())),
        (Some("SET") | None, Some(value)) => Ok(ConfigChange::Set(name.into(), Str::from(&*value))),
        (Some("SET") | None, None) => Err(missing("value")),
        (Some(_), _) => Err(wrong("operation", "SET or DELETE")),
    }
}

fn config<'a>(
    entry: &ConfigEntry,
    synonyms: &[ConfigEntry],
    owner: (&'a str, Value),
) -> Vec<(&'a str, Value)> {
    let synonym = |one: &ConfigEntry| json!({ "name": &*one.name, "value": one.value.as_deref(), "source": source(one) });
    vec![
        owner,
        ("name", entry.name.as_str().into()),
        ("value", entry.value.as_deref().into()),
        ("is_default", (entry.source == ConfigSource::Default).into()),
        ("is_read_only", entry.is_read_only.into()),
        ("is_sensitive", entry.is_sensitive.into()),
        ("source", source(entry).into()),
        ("synonyms", synonyms.iter().map(synonym).collect()),
    ]
}

fn source(entry: &ConfigEntry) -> &'static str {
    match entry.source {
        ConfigSource::Topic => "DYNAMIC_TOPIC_CONFIG",
        ConfigSource::Broker => "DYNAMIC_BROKER_CONFIG",
        ConfigSource::AllBrokers => "DYNAMIC_DEFAULT_BROKER_CONFIG",
        ConfigSource::File => "STATIC_BROKER_CONFIG",
        ConfigSource::Default => "DEFAULT_CONFIG",
        _ => "UNKNOWN",
    }
}
