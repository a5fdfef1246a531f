//! Creates and deletes topics, and reads and sets the sources of mirrors.

use klamm_client::admin::MIRROR_SOURCE;
use klamm_mirror_decisions::{ClusterAccess, LinkError};
use klamm_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use klamm_protocol::messages::delete_topics::DeleteTopicsRequest;
use klamm_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use klamm_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::messages::mirror_records::MirrorRecordsRequest;
use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_protocol::{ErrorCode, Records, Str, Uuid};

use super::access::SimAccess;
use super::bank::{COUNTS, checked};

/// How long the link keeps the mirror of a deleted topic.
pub(super) const DELETED_KEPT_MS: i64 = 8_000;

/// The resource type of a topic's settings.
const TOPIC: i8 = 2;

pub(super) async fn create_topic(
    access: &SimAccess,
    name: &str,
    source: Option<String>,
) -> Result<(), LinkError> {
    let segment_ms = if name == COUNTS {
        100 << (access.random() % 7)
    } else {
        60_000
    };
    let policy = if name == COUNTS { "compact" } else { "delete" };
    let configs = [
        ("segment.ms", Some(segment_ms.to_string())),
        ("cleanup.policy", Some(policy.to_owned())),
        ("klamm.mirror.source", source),
    ];
    let configs = configs.into_iter().filter(|(_, value)| value.is_some());
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: 1,
        replication_factor: access.site(|site| site.hosts.len()) as i16,
        assignments: Vec::new(),
        configs: Vec::from_iter(configs.map(|(name, value)| CreatableTopicConfig {
            name: name.into(),
            value: value.map(Str::from),
        })),
    };
    let request = CreateTopicsRequest {
        topics: vec![topic],
        timeout_ms: 5_000,
        validate_only: false,
    };
    match access.call(None, &request).await?.topics[0].error_code {
        ErrorCode::TOPIC_ALREADY_EXISTS => Ok(()),
        code => checked(code, name),
    }
}

pub(super) async fn delete_topic(access: &SimAccess, name: &str) -> Result<(), LinkError> {
    let request = DeleteTopicsRequest {
        topics: Vec::new(),
        topic_names: vec![name.into()],
        timeout_ms: 5_000,
    };
    match access.call(None, &request).await?.responses[0].error_code {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => Ok(()),
        code => checked(code, name),
    }
}

/// Appends a record to the mirror with this id that its source does not have, unless the link has replaced that mirror.
pub(super) async fn append_foreign_record(
    access: &SimAccess,
    name: &str,
    topic_id: Uuid,
) -> Result<(), LinkError> {
    let metadata = access.metadata(None).await?;
    if (metadata.topics.get(name)).is_some_and(|topic| topic.id != topic_id) {
        return Ok(());
    }
    let leader = Some(access.leader(name).await?);
    let mut request = MirrorRecordsRequest {
        topic_id,
        partition: 0,
        fetch_offset: -1,
        log_start_offset: -1,
        records: None,
    };
    request.fetch_offset = access.call(leader, &request).await?.log_end_offset;
    let mut batch = BatchBuilder::new(Compression::None);
    batch.at(request.fetch_offset.max(0), 0);
    batch.append(access.now_ms(), None, Some(b"foreign"));
    request.records = Some(Records::from(batch.finish().to_bytes()));
    checked(access.call(leader, &request).await?.error_code, name)
}

/// The value of a topic's setting, unless it is empty.
pub(super) async fn topic_setting(
    access: &SimAccess,
    name: &Str,
    setting: Str,
) -> Result<Option<Str>, LinkError> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: name.clone(),
            configuration_keys: Some(vec![setting]),
        }],
        ..DescribeConfigsRequest::default()
    };
    let result = access.call(None, &request).await?.results.remove(0);
    checked(result.error_code, name)?;
    Ok(result
        .configs
        .into_iter()
        .find_map(|config| config.value)
        .filter(|value| !value.is_empty()))
}

pub(super) async fn set_mirror_source(
    access: &SimAccess,
    name: &Str,
    source: String,
) -> Result<(), LinkError> {
    let request = IncrementalAlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: TOPIC,
            resource_name: name.clone(),
            configs: vec![AlterableConfig {
                name: MIRROR_SOURCE,
                config_operation: 0,
                value: Some(source.into()),
            }],
        }],
        validate_only: false,
    };
    checked(access.call(None, &request).await?.responses[0].error_code, name)
}
