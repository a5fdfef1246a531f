//! DescribeConfigs (key 32): the settings of a topic, a group, client metrics or this broker, with their sources and
//! documentation.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::admin::QueueResource;
use klamm_consensus::{ApiError, ConfigResource};
use klamm_protocol::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult, DescribeConfigsResponse,
    DescribeConfigsResult, DescribeConfigsSynonym,
};
use klamm_protocol::{ErrorCode, Str};

use crate::api::broker_loggers::{self, BROKER_LOGGER};
use crate::api::metadata::is_valid_name;
use crate::api::share::queue_status;
use crate::config::{
    DescribedConfig, Source, describe_all_brokers, describe_broker, describe_client_metrics, describe_group,
    describe_topic,
};
use crate::context::Context;
use crate::replica::Replicas;

const MIN_ISR: &str = "min.insync.replicas";
use crate::share::SharePartitionManager;

pub(crate) fn respond(
    cx: &mut Context,
    replicas: &Replicas,
    shares: &mut SharePartitionManager,
    version: i16,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let (synonyms, documentation) = (request.include_synonyms, request.include_documentation);
    let results = request.resources.into_iter().map(|resource| {
        let keys = resource.configuration_keys.iter().flatten();
        let keys: BTreeSet<&str> = keys.map(|key| &**key).collect();
        // An empty list asks for all settings, as null does.
        let requested = |name: &str| keys.is_empty() || keys.contains(name);
        let described = match resource.resource_type {
            BROKER_LOGGER => broker_loggers::describe(cx, &resource.resource_name).map(|mut loggers| {
                loggers.retain(|logger| requested(&logger.name));
                loggers
            }),
            QueueResource::TYPE => {
                queue_status::describe(cx, replicas, shares, &resource.resource_name).map_err(ApiError::code)
            }
            _ => describe(cx, &resource).map(|settings| {
                let settings = settings
                    .into_iter()
                    .filter(|described| requested(&described.name));
                settings
                    .map(|described| result(described, version, synonyms, documentation))
                    .collect()
            }),
        };
        let (configs, refusal) = match described {
            Ok(configs) => (configs, None),
            Err(refusal) => (Vec::new(), Some(refusal)),
        };
        DescribeConfigsResult {
            error_code: refusal.as_ref().map_or(ErrorCode::NONE, |refusal| refusal.code),
            error_message: Some(refusal.and_then(|refusal| refusal.message).unwrap_or_default()),
            resource_type: resource.resource_type,
            resource_name: resource.resource_name,
            configs,
        }
    });
    DescribeConfigsResponse {
        results: results.collect(),
        ..DescribeConfigsResponse::default()
    }
}

/// The settings of a topic that sets `overrides` itself. `safe_min_isr` is that of its first partition.
pub(crate) fn of_topic(
    cx: &Context,
    overrides: &BTreeMap<String, String>,
    safe_min_isr: usize,
) -> Vec<DescribedConfig> {
    let mut described = describe_topic(&cx.config.values, overrides);
    if !overrides.contains_key(MIN_ISR) {
        describe_default(cx, &mut described, MIN_ISR, safe_min_isr);
    }
    described.sort_by_key(|described| described.setting.name);
    described
}

/// Shows the value in force of a setting whose default follows the cluster, unless the brokers have one.
fn describe_default(cx: &Context, described: &mut [DescribedConfig], name: &str, value: usize) {
    let config = described.iter_mut().find(|config| config.setting.name == name);
    if let Some(config) = config.filter(|_| cx.config.values.set(name).is_none()) {
        config.value = Some(value.to_string());
        for synonym in &mut config.synonyms {
            synonym.value.clone_from(&config.value);
        }
    }
}

fn describe(cx: &Context, resource: &DescribeConfigsResource) -> Result<Vec<DescribedConfig>, ApiError> {
    let name = &resource.resource_name;
    let this = cx.config.node_id;
    match ConfigResource::from_parts(resource.resource_type, name) {
        Some(ConfigResource::Topic(name)) => {
            let Some(topic) = cx.image.topic_by_name(&name) else {
                return Err(match is_valid_name(&name) {
                    true => ApiError::code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
                    false => {
                        let message = format!("{name} is no topic's name");
                        ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message)
                    }
                });
            };
            let safe_min_isr = topic.partitions[0].safe_min_isr();
            Ok(of_topic(
                cx,
                &cx.overrides(&ConfigResource::Topic(name)),
                safe_min_isr,
            ))
        }
        Some(ConfigResource::Broker(None)) => Ok(describe_all_brokers(&cx.config.values)),
        // The id must have its plain spelling. Otherwise `1`, `01` and `001` would each get all settings.
        Some(ConfigResource::Broker(Some(_))) if **name == *this.to_string() => {
            let mut described = describe_broker(&cx.config.values);
            let factor = cx.image.default_replication_factor();
            describe_default(cx, &mut described, "default.replication.factor", factor);
            describe_default(cx, &mut described, MIN_ISR, klamm_consensus::safe_min_isr(factor));
            Ok(described)
        }
        // As in Kafka, the group need not exist.
        Some(group @ ConfigResource::Group(_)) if !name.is_empty() => {
            Ok(describe_group(&cx.config.values, &cx.overrides(&group)))
        }
        Some(metrics @ ConfigResource::ClientMetrics(_)) if !name.is_empty() => {
            Ok(describe_client_metrics(&cx.overrides(&metrics)))
        }
        _ => Err(ApiError::new(
            ErrorCode::INVALID_REQUEST,
            format!(
                "this is broker {this}, which describes topics, groups and itself, not resource {name:?} of type {}",
                resource.resource_type
            ),
        )),
    }
}

fn result(
    described: DescribedConfig,
    version: i16,
    synonyms: bool,
    documentation: bool,
) -> DescribeConfigsResourceResult {
    let setting = described.setting;
    let synonyms = if synonyms { described.synonyms } else { Vec::new() };
    DescribeConfigsResourceResult {
        name: described.name,
        value: described.value.map(Str::from),
        read_only: described.read_only,
        // Version 0 has no field for the source, only this one.
        is_default: version == 0 && described.source == Source::Default,
        config_source: described.source as i8,
        is_sensitive: setting.is_sensitive(),
        synonyms: synonyms
            .into_iter()
            .map(|synonym| DescribeConfigsSynonym {
                name: synonym.name.into(),
                value: synonym.value.map(Str::from),
                source: synonym.source as i8,
            })
            .collect(),
        config_type: setting.kind as i8,
        documentation: documentation.then(|| setting.doc.into()),
    }
}
