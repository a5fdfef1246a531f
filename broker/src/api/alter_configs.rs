//! AlterConfigs (key 33) and IncrementalAlterConfigs (key 44): the controller decides, and brokers follow the metadata
//! that it publishes. Only a broker knows its own listeners, so it checks its own settings first ([`check_own`]), and
//! the keys that they name ([`key_change`]).

use std::collections::BTreeMap;

use klamm_consensus::{
    ApiError, ConfigEdit, ConfigEdits, ConfigOp, ConfigResource, ControllerRequest, ControllerResponse,
};
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::{alter_configs, incremental_alter_configs};
use klamm_protocol::{ErrorCode, Str};

use crate::RequestId;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::codec::{Request, Response};
use crate::config::keys::is_tls_setting_of;
use crate::config::{BrokerConfig, check_broker_config};
use crate::context::Context;
use crate::gate::{Authorization, DeniedEntries, ResponseFilter};
use crate::metadata::refusal;

/// How long the controller may take. The request has no timeout of its own (Kafka: `request.timeout.ms`).
const TIMEOUT_MS: u64 = 30_000;

/// One resource of a request: its name and type as the client sent them, and the change or why it is refused.
struct RequestedResource {
    resource_type: i8,
    name: Str,
    edit: Result<ConfigEdit, ApiError>,
}

/// The response for one resource.
#[derive(Debug)]
struct ResourceResult {
    resource_type: i8,
    name: Str,
    refusal: Option<ApiError>,
}

/// Which of the two APIs it is.
#[derive(Clone, Copy, Debug)]
enum AlterKind {
    Replace,
    Incremental,
}

/// A request that waits for the controller's decision.
#[derive(Debug)]
pub(crate) struct PendingAlterConfigs {
    kind: AlterKind,
    resources: Vec<ConfigResource>,
    /// Resources that were refused before the request went to the controller.
    altered: Vec<ResourceResult>,
}

/// A change of this broker's TLS, whose keys have to be read before the controller gets it.
pub(crate) struct KeyChange {
    /// The settings after the change.
    pub config: BrokerConfig,
    /// The listeners that it concerns.
    pub listeners: Vec<String>,
}

/// Takes this broker out of a request if its new settings contradict each other, and adds the refusal to the response.
pub(crate) fn check_own(cx: &Context, request: Request) -> Authorization {
    let contradiction = own_change(cx, &request).and_then(|change| {
        let changed = Vec::from_iter(change.changed.iter().map(String::as_str));
        cx.config.check_own(&change.settings, &changed).err()
    });
    refuse_broker(cx.broker(), request, contradiction)
}

/// Another broker whose keys a request sets while it runs. Only that broker can read them.
pub(crate) fn keys_of_other(cx: &Context, request: &Request) -> Option<BrokerId> {
    let runs_elsewhere = |kind: i8, name: &Str| match ConfigResource::from_parts(kind, name) {
        Some(ConfigResource::Broker(Some(id))) if id != cx.broker() => cx
            .image
            .broker(id)
            .is_some_and(|broker| broker.is_active())
            .then_some(id),
        _ => None,
    };
    let is_store = |name: &Str, value: &Option<Str>| {
        value.is_some() && (name.contains("ssl.key") || name.contains("ssl.truststore"))
    };
    match request {
        Request::AlterConfigs(request) => (request.resources.iter())
            .filter(|one| one.configs.iter().any(|set| is_store(&set.name, &set.value)))
            .find_map(|one| runs_elsewhere(one.resource_type, &one.resource_name)),
        Request::IncrementalAlterConfigs(request) => (request.resources.iter())
            .filter(|one| {
                let mut configs = one.configs.iter();
                configs.any(|set| {
                    let is_deleted = matches!(
                        ConfigOp::from_number(set.config_operation),
                        Some(ConfigOp::Delete)
                    );
                    !is_deleted && is_store(&set.name, &set.value)
                })
            })
            .find_map(|one| runs_elsewhere(one.resource_type, &one.resource_name)),
        _ => None,
    }
}

/// Takes such a broker out of the request. Kafka refuses every setting of another broker.
pub(crate) fn refuse_other(cx: &Context, other: BrokerId, request: Request) -> Authorization {
    let message = format!(
        "Unexpected broker id, expected {}, but received {other}: only that broker can check its keys, so send it the request",
        cx.broker()
    );
    refuse_broker(other, request, Some(message))
}

/// The change that a request makes to this broker's TLS. Setting the same path again counts, as its file may be new.
pub(crate) fn key_change(cx: &Context, request: &Request) -> Option<KeyChange> {
    let change = own_change(cx, request)?;
    let concerns = |listener: &String| change.named.iter().any(|name| is_tls_setting_of(listener, name));
    let listeners = Vec::from_iter(cx.config.keys().into_keys().filter(concerns));
    (!listeners.is_empty()).then(|| KeyChange {
        config: cx.config.with_own(&change.settings),
        listeners,
    })
}

/// The result of checking a [`KeyChange`], in the form in which a job returns it: a response with the refusal, if any.
pub(crate) fn key_verdict(checked: Result<(), String>) -> Response {
    let refused = checked.err().map(|reason| ResourceResult {
        resource_type: ConfigResource::Broker(None).resource_type(),
        name: Str::EMPTY,
        refusal: Some(ApiError::new(ErrorCode::INVALID_REQUEST, reason)),
    });
    describe(AlterKind::Replace, Vec::from_iter(refused))
}

/// Takes this broker out of a request if the [`key_verdict`] has a refusal, and adds that to the response.
pub(crate) fn apply_key_verdict(cx: &Context, request: Request, verdict: Response) -> Authorization {
    let Response::AlterConfigs(verdict) = verdict else {
        unreachable!("a verdict is a response of AlterConfigs");
    };
    let refusal = verdict
        .responses
        .first()
        .and_then(|one| one.error_message.as_ref());
    refuse_broker(cx.broker(), request, refusal.map(|message| message.to_string()))
}

/// Takes a broker out of a request if there is a `refusal` or the broker is named twice, and adds that to the response.
fn refuse_broker(broker: BrokerId, mut request: Request, refusal: Option<String>) -> Authorization {
    let own = ConfigResource::Broker(Some(broker));
    let is_own = |kind, name: &Str| ConfigResource::from_parts(kind, name).as_ref() == Some(&own);
    let refusal = match &mut request {
        Request::AlterConfigs(request) => remove_refused(
            &mut request.resources,
            |one| is_own(one.resource_type, &one.resource_name),
            |_| refusal,
        )
        .map(|(one, message)| (one.resource_name, message)),
        Request::IncrementalAlterConfigs(request) => remove_refused(
            &mut request.resources,
            |one| is_own(one.resource_type, &one.resource_name),
            |_| refusal,
        )
        .map(|(one, message)| (one.resource_name, message)),
        _ => None,
    };
    let Some((name, message)) = refusal else {
        return Authorization::Allow(request);
    };
    let refused = ResourceResult {
        resource_type: own.resource_type(),
        name,
        refusal: Some(ApiError::new(ErrorCode::INVALID_REQUEST, message)),
    };
    let denied_entries = match request {
        Request::AlterConfigs(_) => DeniedEntries::AlterConfigs(vec![refused.replaced()]),
        _ => DeniedEntries::IncrementalAlterConfigs(vec![refused.edited()]),
    };
    Authorization::Filter(request, ResponseFilter::Add(denied_entries))
}

/// Removes this broker's resource if `check` refuses it. If it is there twice, all copies go: the controller must not
/// get one that was not checked.
fn remove_refused<R>(
    resources: &mut Vec<R>,
    is_own: impl Fn(&R) -> bool,
    check: impl FnOnce(&R) -> Option<String>,
) -> Option<(R, String)> {
    let mut own = resources.iter().filter(|one| is_own(one));
    let message = match (own.next()?, own.next()) {
        (only, None) => check(only)?,
        _ => "Each resource must appear at most once.".to_owned(),
    };
    let taken: Vec<R> = resources.extract_if(.., |one| is_own(one)).collect();
    Some((taken.into_iter().next()?, message))
}

/// What a request does to the dynamic settings of this broker.
struct OwnChange {
    /// All of them, afterwards.
    settings: BTreeMap<String, String>,
    /// Those that the request sets or removes.
    named: Vec<String>,
    /// Those of them that differ from the settings that the request starts from.
    changed: Vec<String>,
}

/// `None` if the request is not about this broker. Invalid names and values are left to the controller.
fn own_change(cx: &Context, request: &Request) -> Option<OwnChange> {
    let own = ConfigResource::Broker(Some(cx.broker()));
    let is_own = |kind, name: &Str| ConfigResource::from_parts(kind, name).as_ref() == Some(&own);
    match request {
        Request::AlterConfigs(request) => {
            let mut resources = request.resources.iter();
            let resource = resources.find(|one| is_own(one.resource_type, &one.resource_name))?;
            let steps = resource.configs.iter().map(|one| (&one.name, one.value.as_ref()));
            let mut change = apply_steps(BTreeMap::new(), steps)?;
            change.named.extend(cx.overrides(&own).into_keys());
            Some(change)
        }
        Request::IncrementalAlterConfigs(request) => {
            let mut resources = request.resources.iter();
            let resource = resources.find(|one| is_own(one.resource_type, &one.resource_name))?;
            let configs = resource.configs.iter();
            let steps = configs.filter_map(|one| match ConfigOp::from_number(one.config_operation)? {
                ConfigOp::Set => Some((&one.name, one.value.as_ref())),
                ConfigOp::Delete => Some((&one.name, None)),
                ConfigOp::Append | ConfigOp::Subtract => None,
            });
            apply_steps(cx.overrides(&own), steps)
        }
        _ => None,
    }
}

/// A step without a value deletes a setting.
fn apply_steps<'a>(
    mut settings: BTreeMap<String, String>,
    steps: impl Iterator<Item = (&'a Str, Option<&'a Str>)>,
) -> Option<OwnChange> {
    let (mut named, mut changed) = (Vec::new(), Vec::new());
    for (name, value) in steps {
        let before = match value {
            Some(value) => {
                check_broker_config(name, value, true).ok()?;
                settings.insert(name.to_string(), value.to_string())
            }
            None => settings.remove(&**name),
        };
        if before.as_deref() != value.map(|value| &**value) {
            changed.push(name.to_string());
        }
        named.push(name.to_string());
    }
    Some(OwnChange {
        settings,
        named,
        changed,
    })
}

/// Handles AlterConfigs.
pub(crate) fn replace(
    cx: &mut Context,
    id: RequestId,
    request: alter_configs::AlterConfigsRequest,
) -> NextAction<PendingAlterConfigs> {
    let resources = request.resources.into_iter().map(|resource| {
        let pairs = resource.configs.into_iter();
        let pairs = pairs.map(|config| (config.name, config.value)).collect();
        RequestedResource {
            resource_type: resource.resource_type,
            name: resource.resource_name,
            edit: Ok(ConfigEdit::Replace(pairs)),
        }
    });
    alter(
        cx,
        id,
        AlterKind::Replace,
        resources.collect(),
        request.validate_only,
    )
}

/// Handles IncrementalAlterConfigs.
pub(crate) fn edit(
    cx: &mut Context,
    id: RequestId,
    request: incremental_alter_configs::IncrementalAlterConfigsRequest,
) -> NextAction<PendingAlterConfigs> {
    let resources = request.resources.into_iter().map(|resource| {
        let edits: Result<Vec<_>, i8> = resource
            .configs
            .into_iter()
            .map(|config| {
                let number = config.config_operation;
                let operation = ConfigOp::from_number(number).ok_or(number)?;
                Ok((config.name, operation, config.value))
            })
            .collect();
        let unknown = |number| {
            ApiError::new(
                ErrorCode::INVALID_REQUEST,
                format!("there is no operation {number} on a setting"),
            )
        };
        RequestedResource {
            resource_type: resource.resource_type,
            name: resource.resource_name,
            edit: edits.map(ConfigEdit::Incremental).map_err(unknown),
        }
    });
    alter(
        cx,
        id,
        AlterKind::Incremental,
        resources.collect(),
        request.validate_only,
    )
}

fn alter(
    cx: &mut Context,
    id: RequestId,
    kind: AlterKind,
    resources: Vec<RequestedResource>,
    validate_only: bool,
) -> NextAction<PendingAlterConfigs> {
    let mut altered = Vec::new();
    let mut edits = Vec::new();
    for RequestedResource {
        resource_type,
        name,
        edit,
    } in resources
    {
        let edit = edit.and_then(|edit| {
            let resource = ConfigResource::from_parts(resource_type, &name).ok_or_else(|| {
                let message = format!("resource {name:?} of type {resource_type} has no settings here");
                ApiError::new(ErrorCode::INVALID_REQUEST, message)
            })?;
            Ok(ConfigEdits { resource, edit })
        });
        match edit {
            Ok(edit) => edits.push(edit),
            Err(refusal) => altered.push(ResourceResult {
                resource_type,
                name,
                refusal: Some(refusal),
            }),
        }
    }
    if edits.is_empty() {
        return NextAction::Respond(describe(kind, altered));
    }
    let resources = edits.iter().map(|edit| edit.resource.clone()).collect();
    let request = ControllerRequest::AlterConfigs { edits, validate_only };
    cx.send_to_controller(Waiter::Request(id), request, TIMEOUT_MS);
    NextAction::Wait(PendingAlterConfigs {
        kind,
        resources,
        altered,
    })
}

impl PendingAlterConfigs {
    /// Builds the response from the controller's result.
    pub(crate) fn on_controller_response(self, response: Result<ControllerResponse, ErrorCode>) -> Response {
        let results = match response {
            Ok(ControllerResponse::AlterConfigs(results)) => results,
            other => {
                let refusal = refusal(other);
                let resources = self.resources.into_iter();
                resources
                    .map(|resource| (resource, Err(refusal.clone())))
                    .collect()
            }
        };
        let mut altered = self.altered;
        altered.extend(results.into_iter().map(|(resource, result)| ResourceResult {
            resource_type: resource.resource_type(),
            name: resource.name(),
            refusal: result.err(),
        }));
        describe(self.kind, altered)
    }
}

fn describe(kind: AlterKind, altered: Vec<ResourceResult>) -> Response {
    let altered = altered.into_iter();
    match kind {
        AlterKind::Replace => {
            let response = alter_configs::AlterConfigsResponse {
                responses: altered.map(ResourceResult::replaced).collect(),
                ..Default::default()
            };
            response.into()
        }
        AlterKind::Incremental => {
            let response = incremental_alter_configs::IncrementalAlterConfigsResponse {
                responses: altered.map(ResourceResult::edited).collect(),
                ..Default::default()
            };
            response.into()
        }
    }
}

impl ResourceResult {
    fn replaced(self) -> alter_configs::AlterConfigsResourceResponse {
        alter_configs::AlterConfigsResourceResponse {
            error_code: self.code(),
            error_message: self.message(),
            resource_type: self.resource_type,
            resource_name: self.name,
        }
    }

    fn edited(self) -> incremental_alter_configs::AlterConfigsResourceResponse {
        incremental_alter_configs::AlterConfigsResourceResponse {
            error_code: self.code(),
            error_message: self.message(),
            resource_type: self.resource_type,
            resource_name: self.name,
        }
    }

    fn code(&self) -> ErrorCode {
        self.refusal
            .as_ref()
            .map_or(ErrorCode::NONE, |refusal| refusal.code)
    }

    fn message(&self) -> Option<Str> {
        self.refusal.as_ref().and_then(|refusal| refusal.message.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_copy_of_the_brokers_own_resource_passes_unchecked() {
        let left = |mut resources: Vec<&'static str>| {
            let refuse_bad = |one: &&str| (*one == "own bad").then(String::new);
            remove_refused(&mut resources, |one| one.starts_with("own"), refuse_bad);
            resources
        };
        assert_eq!(left(vec!["topic", "own good"]), ["topic", "own good"]);
        assert_eq!(left(vec!["own bad", "topic"]), ["topic"]);
        assert_eq!(left(vec!["own bad", "topic", "own bad"]), ["topic"]);
        assert_eq!(left(vec!["own good", "topic", "own bad"]), ["topic"]);
    }
}
