//! The levels of this broker's log, as resources of type BROKER_LOGGER in DescribeConfigs and IncrementalAlterConfigs
//! (KIP-412). They belong to this process alone: the controller has nothing to do with them, and nothing is stored.

use std::collections::BTreeSet;

use klamm_consensus::ApiError;
use klamm_protocol::messages::describe_configs::DescribeConfigsResourceResult;
use klamm_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterConfigsResourceResponse, AlterableConfig, IncrementalAlterConfigsResponse,
};
use klamm_protocol::{ErrorCode, Str};

use crate::codec::Request;
use crate::context::Context;
use crate::event::Effect;
use crate::gate::{Authorization, DeniedEntries, ResponseFilter};
use crate::loggers::{LogLevel, Loggers, ROOT};

/// Kafka's number for this type of resource.
pub(crate) const BROKER_LOGGER: i8 = 8;

/// The config source that is reported for a level (Kafka: `DYNAMIC_BROKER_LOGGER_CONFIG`).
const SOURCE: i8 = 6;

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::INVALID_REQUEST, message)
}

/// The loggers of the broker with this id, which has to be this one.
pub(crate) fn describe(cx: &Context, id: &str) -> Result<Vec<DescribeConfigsResourceResult>, ApiError> {
    if id.is_empty() {
        return Err(invalid("Broker id must not be empty"));
    }
    check_id(cx, id)?;
    let loggers = cx
        .loggers
        .all()
        .map(|(name, level)| DescribeConfigsResourceResult {
            name: name.to_owned().into(),
            value: Some(Str::from_static(level.name())),
            config_source: SOURCE,
            ..DescribeConfigsResourceResult::default()
        });
    Ok(loggers.collect())
}

fn check_id(cx: &Context, id: &str) -> Result<(), ApiError> {
    let this = cx.config.node_id;
    if id == this.to_string() {
        return Ok(());
    }
    Err(invalid(match id.parse::<i32>() {
        Ok(_) => format!("Unexpected broker id, expected {this}, but received {id}"),
        Err(_) => format!("Broker id must be an integer, but it is: {id}"),
    }))
}

/// Changes the levels that a request names. The rest of the request is for the controller.
pub(crate) fn alter(cx: &mut Context, request: Request) -> Authorization {
    let Request::IncrementalAlterConfigs(mut request) = request else {
        return Authorization::Allow(request);
    };
    let (own, others): (Vec<_>, Vec<_>) = std::mem::take(&mut request.resources)
        .into_iter()
        .partition(|resource| resource.resource_type == BROKER_LOGGER);
    request.resources = others;
    if own.is_empty() {
        return Authorization::Allow(Request::IncrementalAlterConfigs(request));
    }
    let twice = named_twice(&own);
    let mut altered = Vec::with_capacity(own.len());
    for resource in own {
        let changed = match twice.contains(&resource.resource_name) {
            true => Err(invalid("Each resource must appear at most once.")),
            false => changed(cx, &resource),
        };
        let refusal = match changed {
            Ok(loggers) => {
                if !request.validate_only {
                    adopt(cx, loggers);
                }
                None
            }
            Err(refusal) => Some(refusal),
        };
        altered.push(AlterConfigsResourceResponse {
            error_code: refusal.as_ref().map_or(ErrorCode::NONE, |refusal| refusal.code),
            error_message: refusal.and_then(|refusal| refusal.message),
            resource_type: BROKER_LOGGER,
            resource_name: resource.resource_name,
        });
    }
    if request.resources.is_empty() {
        let response = IncrementalAlterConfigsResponse {
            responses: altered,
            ..IncrementalAlterConfigsResponse::default()
        };
        return Authorization::Deny(Box::new(response.into()));
    }
    let finish = ResponseFilter::Add(DeniedEntries::IncrementalAlterConfigs(altered));
    Authorization::Filter(Request::IncrementalAlterConfigs(request), finish)
}

fn named_twice(resources: &[AlterConfigsResource]) -> BTreeSet<Str> {
    let mut names = BTreeSet::new();
    let again = resources
        .iter()
        .filter(|resource| !names.insert(&resource.resource_name));
    again.map(|resource| resource.resource_name.clone()).collect()
}

fn adopt(cx: &mut Context, loggers: Loggers) {
    if loggers != cx.loggers {
        cx.loggers = loggers;
        cx.push(Effect::Loggers(cx.loggers.clone()));
    }
}

/// The loggers after all changes of a resource, if each of them is allowed. The checks have Kafka's order and messages
/// (`ConfigAdminManager`, `RuntimeLoggerManager`).
fn changed(cx: &Context, resource: &AlterConfigsResource) -> Result<Loggers, ApiError> {
    let names: BTreeSet<&Str> = resource.configs.iter().map(|config| &config.name).collect();
    if names.len() < resource.configs.len() {
        return Err(invalid("Error due to duplicate config keys"));
    }
    let is_null = |config: &&AlterableConfig| config.value.is_none() && config.config_operation != 1;
    let nulls = resource.configs.iter().filter(is_null);
    let nulls: Vec<&str> = nulls.map(|config| &*config.name).collect();
    if !nulls.is_empty() {
        let message = format!("Null value not supported for : {}", nulls.join(", "));
        return Err(invalid(message));
    }
    check_id(cx, &resource.resource_name)?;
    let mut loggers = cx.loggers.clone();
    for config in &resource.configs {
        let level = level_of(&loggers, config)?;
        loggers.set(&config.name, level);
    }
    Ok(loggers)
}

/// The level that a change sets; `None` if it removes the logger's own.
fn level_of(loggers: &Loggers, config: &AlterableConfig) -> Result<Option<LogLevel>, ApiError> {
    let name = &config.name;
    let not_allowed = |operation: &str| {
        invalid(format!(
            "{operation} is not allowed for the BROKER_LOGGER resource"
        ))
    };
    match config.config_operation {
        0 | 1 if !loggers.has(name) => {
            let message = format!("Logger {name} does not exist!");
            Err(ApiError::new(ErrorCode::INVALID_CONFIG, message))
        }
        0 => {
            let value = config.value.as_deref().unwrap_or_default();
            let level = LogLevel::from_name(value).ok_or_else(|| {
                let valid = LogLevel::ALL.map(LogLevel::name).join(", ");
                let message = format!(
                    "Cannot set the log level of {name} to {value} as it is not a supported log level. Valid log \
                     levels are {valid}"
                );
                ApiError::new(ErrorCode::INVALID_CONFIG, message)
            })?;
            Ok(Some(level))
        }
        1 if **name == *ROOT => Err(invalid(
            "Removing the log level of the root logger is not allowed",
        )),
        1 => Ok(None),
        2 => Err(not_allowed("APPEND operation")),
        3 => Err(not_allowed("SUBTRACT operation")),
        other => Err(not_allowed(&format!("Unknown operation type {other}"))),
    }
}
