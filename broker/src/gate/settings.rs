//! Access rules for changes of settings.
//!
//! Some settings make the broker read or write a resource with its own rights. Whoever sets one needs those rights too, or the
//! right to change settings would lend them. A value that is stored already is not checked, so a tool can write back what it has read.

use klamm_consensus::{ConfigOp, ConfigResource, MIRROR_SOURCE};
use klamm_protocol::messages::{alter_configs, create_topics, incremental_alter_configs};
use klamm_protocol::standby::{LINK, PROBE, REWIND};
use klamm_protocol::{ErrorCode, Str};
use klamm_security::acl::{CLUSTER, Operation, ResourceType};

use super::authorization::{Authorization, DeniedEntries, ResponseFilter};
use super::request_context::{RequestContext, message};
use crate::codec::Request;
use crate::config::{DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC};

const TABLE: &str = "klamm.table";

/// A setting that a request sets.
#[derive(Clone, Copy)]
struct NewValue<'a> {
    name: &'a str,
    value: &'a str,
}

impl<'a> NewValue<'a> {
    fn of(name: &'a Str, value: Option<&'a Str>) -> Option<NewValue<'a>> {
        Some(NewValue {
            name,
            value: value?.trim(),
        })
    }
}

/// Why a client may not change the settings of a resource.
pub(super) struct Denial {
    code: ErrorCode,
    pub message: Option<Str>,
}

/// Applies the rules to AlterConfigs.
pub(super) fn replace(
    client: &RequestContext<'_>,
    mut request: alter_configs::AlterConfigsRequest,
) -> Authorization {
    let mut denied = Vec::new();
    request.resources.retain(|one| {
        let values = (one.configs.iter()).filter_map(|one| NewValue::of(&one.name, one.value.as_ref()));
        let Err(denial) = may_alter(client, one.resource_type, &one.resource_name, values) else {
            return true;
        };
        denied.push(alter_configs::AlterConfigsResourceResponse {
            error_code: denial.code,
            error_message: denial.message,
            resource_type: one.resource_type,
            resource_name: one.resource_name.clone(),
        });
        false
    });
    let filter = ResponseFilter::Add(DeniedEntries::AlterConfigs(denied));
    Authorization::Filter(Request::AlterConfigs(request), filter)
}

/// Applies the rules to IncrementalAlterConfigs.
pub(super) fn edit(
    client: &RequestContext<'_>,
    mut request: incremental_alter_configs::IncrementalAlterConfigsRequest,
) -> Authorization {
    let mut denied = Vec::new();
    request.resources.retain(|one| {
        let values = (one.configs.iter())
            .filter(|one| ConfigOp::from_number(one.config_operation) != Some(ConfigOp::Delete))
            .filter_map(|one| NewValue::of(&one.name, one.value.as_ref()));
        let Err(denial) = may_alter(client, one.resource_type, &one.resource_name, values) else {
            return true;
        };
        denied.push(incremental_alter_configs::AlterConfigsResourceResponse {
            error_code: denial.code,
            error_message: denial.message,
            resource_type: one.resource_type,
            resource_name: one.resource_name.clone(),
        });
        false
    });
    let filter = ResponseFilter::Add(DeniedEntries::IncrementalAlterConfigs(denied));
    Authorization::Filter(Request::IncrementalAlterConfigs(request), filter)
}

/// Whether a client that may create a topic may also give it these settings.
pub(super) fn may_create_with(
    client: &RequestContext<'_>,
    topic: &create_topics::CreatableTopic,
) -> Result<(), Denial> {
    let values = (topic.configs.iter()).filter_map(|one| NewValue::of(&one.name, one.value.as_ref()));
    may_set(client, &ConfigResource::Topic(topic.name.clone()), values)
}

fn may_alter<'a>(
    client: &RequestContext<'_>,
    resource_type: i8,
    name: &Str,
    values: impl Iterator<Item = NewValue<'a>> + Clone,
) -> Result<(), Denial> {
    let resource = ConfigResource::from_parts(resource_type, name);
    let (guarded_by, name) = match resource {
        Some(ConfigResource::Topic(_)) => (ResourceType::Topic, &**name),
        Some(ConfigResource::Group(_)) => (ResourceType::Group, &**name),
        _ => (ResourceType::Cluster, CLUSTER),
    };
    (client.require(Operation::AlterConfigs, guarded_by, name)).map_err(|code| Denial {
        code,
        message: message(code),
    })?;
    resource.map_or(Ok(()), |resource| may_set(client, &resource, values))
}

/// Whether the client has the rights that the broker would use for it because of these values.
fn may_set<'a>(
    client: &RequestContext<'_>,
    resource: &ConfigResource,
    values: impl Iterator<Item = NewValue<'a>> + Clone,
) -> Result<(), Denial> {
    // Brokers and links copy settings, and may read and write every topic anyway.
    if client.cluster_quietly(Operation::ClusterAction) {
        return Ok(());
    }
    let configs = client.cx.image.configs(resource);
    let stored = |name: &str| configs?.get(name).map(|value| value.trim());
    let dead_letter_topic = (values.clone().find(|new| new.name == DEAD_LETTER_TOPIC))
        .map(|new| new.value)
        .or_else(|| stored(DEAD_LETTER_TOPIC));

    for NewValue { name, value } in values {
        let require = |operation: Operation, resource_type: ResourceType, named: &str| {
            let denial = |code| Denial {
                code,
                message: Some(lacking(name, operation, resource_type, named)),
            };
            client.require(operation, resource_type, named).map_err(denial)
        };
        let as_broker = || require(Operation::ClusterAction, ResourceType::Cluster, CLUSTER);
        match (resource, name) {
            // These are secrets, so the response must not tell whether the value is the stored one.
            (ConfigResource::Broker(_), LINK | PROBE) => as_broker()?,
            _ if value.is_empty() || stored(name) == Some(value) => {}
            (ConfigResource::Group(_), DEAD_LETTER_TOPIC) => {
                require(Operation::Write, ResourceType::Topic, value)?;
                let is_created = client.cx.config.group.share.creates_dead_letter_topics
                    && client.cx.image.topic_by_name(value).is_none();
                if is_created && !client.cluster_quietly(Operation::Create) {
                    require(Operation::Create, ResourceType::Topic, value)?;
                }
            }
            (ConfigResource::Group(_), DEAD_LETTER_COPIES) if !value.eq_ignore_ascii_case("false") => {
                if let Some(topic) = dead_letter_topic.filter(|topic| !topic.is_empty()) {
                    require(Operation::Write, ResourceType::Topic, topic)?;
                }
            }
            (ConfigResource::Topic(topic), TABLE) if !value.eq_ignore_ascii_case("off") => {
                require(Operation::Read, ResourceType::Topic, topic)?;
            }
            (ConfigResource::Topic(_), MIRROR_SOURCE) => as_broker()?,
            (ConfigResource::Topic(topic), REWIND) => require(Operation::Delete, ResourceType::Topic, topic)?,
            _ => {}
        }
    }
    Ok(())
}

fn lacking(setting: &str, operation: Operation, resource_type: ResourceType, name: &str) -> Str {
    let resource = match resource_type {
        ResourceType::Cluster => "the cluster".to_owned(),
        // A value can be longer than a message may be.
        _ => format!("the topic {name:.249}"),
    };
    format!("Setting {setting} needs {} on {resource}.", operation.name()).into()
}
