//! DescribeClientQuotas and AlterClientQuotas (keys 48 and 49): the quotas of users, client ids and addresses
//! (KIP-546). `quota` enforces them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use klamm_consensus::security::SecurityRequest;
use klamm_consensus::{ApiError, ControllerRequest, ControllerResponse, MetadataImage};
use klamm_protocol::messages::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, AlteredEntryData, EntityData, EntryData,
};
use klamm_protocol::messages::describe_client_quotas::{
    self as describe_client_quotas, ComponentData, DescribeClientQuotasRequest, DescribeClientQuotasResponse,
    ValueData,
};
use klamm_protocol::{ErrorCode, Str};
use klamm_security::quota::{EntityFilter, EntityName, PartFilter, QuotaEntity, QuotaKey};

use crate::RequestId;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::context::Context;
use crate::metadata::refusal;

const TIMEOUT_MS: u64 = 30_000;

/// Kinds of entities that can have quotas.
const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";

/// How a filter matches one part of an entity: by name, as the default, or with any name.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

/// Handles DescribeClientQuotas.
pub(crate) fn describe(
    image: &MetadataImage,
    request: &DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let filter = match read_filter(request) {
        Ok(filter) => filter,
        Err(wrong) => {
            return DescribeClientQuotasResponse {
                error_code: wrong.code,
                error_message: wrong.message,
                entries: None,
                ..DescribeClientQuotasResponse::default()
            };
        }
    };
    let selected = image.security.quotas.select(&filter).into_iter();
    let entries = selected.map(|(entity, limits)| describe_client_quotas::EntryData {
        entity: parts(entity),
        values: limits
            .into_iter()
            .map(|(key, value)| ValueData {
                key: key.name().into(),
                value,
            })
            .collect(),
    });
    DescribeClientQuotasResponse {
        entries: Some(entries.collect()),
        ..DescribeClientQuotasResponse::default()
    }
}

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::INVALID_REQUEST, message)
}

fn read_filter(request: &DescribeClientQuotasRequest) -> Result<EntityFilter, ApiError> {
    let mut filter = EntityFilter {
        is_strict: request.strict,
        ..EntityFilter::default()
    };
    for component in &request.components {
        let kind = &*component.entity_type;
        let part = match kind {
            USER => &mut filter.user,
            CLIENT_ID => &mut filter.client_id,
            IP => &mut filter.ip,
            "" => return Err(invalid("Invalid empty entity type.")),
            other => {
                let message = format!("Unsupported entity type {other}");
                return Err(ApiError::new(ErrorCode::UNSUPPORTED_VERSION, message));
            }
        };
        if part.replace(read_part(component)?).is_some() {
            let message = format!("Entity type {kind} cannot appear more than once in the filter.");
            return Err(invalid(message));
        }
    }
    if filter.ip.is_some() && (filter.user.is_some() || filter.client_id.is_some()) {
        return Err(invalid(
            "Invalid entity filter component combination. IP filter component should not be used with user or \
             clientId filter component.",
        ));
    }
    // A strict filter without components matches no entity.
    Ok(filter)
}

fn read_part(component: &ComponentData) -> Result<PartFilter, ApiError> {
    match (component.match_type, &component.r#match) {
        (EXACT, Some(name)) => Ok(PartFilter::Named(named(&component.entity_type, name))),
        (DEFAULT, None) => Ok(PartFilter::Default),
        (ANY, None) => Ok(PartFilter::Any),
        (EXACT, None) => Err(invalid(
            "Request specified MATCH_TYPE_EXACT, but set match string to null.",
        )),
        (DEFAULT, Some(_)) => Err(invalid(
            "Request specified MATCH_TYPE_DEFAULT, but also specified a match string.",
        )),
        (ANY, Some(_)) => Err(invalid(
            "Request specified MATCH_TYPE_SPECIFIED, but also specified a match string.",
        )),
        (other, _) => Err(invalid(format!("Unknown match type {other}"))),
    }
}

/// A name in its normal form: an address can be written in several ways.
fn named(kind: &str, name: &Str) -> Arc<str> {
    match name.parse::<IpAddr>() {
        Ok(ip) if kind == IP => ip.to_canonical().to_string().into(),
        _ => Arc::from(&**name),
    }
}

fn parts(entity: &QuotaEntity) -> Vec<describe_client_quotas::EntityData> {
    let parts = [
        (USER, &entity.user),
        (CLIENT_ID, &entity.client_id),
        (IP, &entity.ip),
    ];
    let parts = parts.into_iter().filter_map(|(kind, part)| {
        Some(describe_client_quotas::EntityData {
            entity_type: kind.into(),
            entity_name: match part.as_ref()? {
                EntityName::Default => None,
                EntityName::Named(name) => Some((&**name).into()),
            },
        })
    });
    parts.collect()
}

/// The responses to a request that waits for the controller's decision.
#[derive(Debug)]
pub(crate) struct PendingAlterQuotas {
    entries: Vec<AlteredEntryData>,
}

type Change = (QuotaEntity, QuotaKey, Option<f64>);

/// Handles AlterClientQuotas. For each entity, either all changes are made or none.
pub(crate) fn alter(
    cx: &mut Context,
    id: RequestId,
    request: AlterClientQuotasRequest,
) -> NextAction<PendingAlterQuotas> {
    let mut changes: Vec<Change> = Vec::new();
    let mut seen = BTreeSet::new();
    let entries = request.entries.into_iter().map(|entry| {
        let wrong = match read_entry(&entry) {
            Ok((entity, _)) if !seen.insert(entity.clone()) => Some(invalid("Ignoring duplicate entity")),
            Ok((_, of_entity)) => {
                changes.extend(of_entity);
                None
            }
            Err(wrong) => Some(wrong),
        };
        altered(entry.entity, wrong)
    });
    let entries = entries.collect();
    if request.validate_only || changes.is_empty() {
        return NextAction::respond(respond(entries));
    }
    let request = ControllerRequest::Security(SecurityRequest::AlterQuotas(changes));
    cx.send_to_controller(Waiter::Request(id), request, TIMEOUT_MS);
    NextAction::Wait(PendingAlterQuotas { entries })
}

impl PendingAlterQuotas {
    /// Builds the response from the controller's result.
    pub(crate) fn on_controller_response(
        mut self,
        result: Result<ControllerResponse, ErrorCode>,
    ) -> AlterClientQuotasResponse {
        if !matches!(result, Ok(ControllerResponse::Security(_))) {
            let refused = refusal(result);
            for entry in self.entries.iter_mut().filter(|entry| entry.error_code.is_none()) {
                (entry.error_code, entry.error_message) = (refused.code, refused.message.clone());
            }
        }
        respond(self.entries)
    }
}

fn respond(entries: Vec<AlteredEntryData>) -> AlterClientQuotasResponse {
    AlterClientQuotasResponse {
        entries,
        ..AlterClientQuotasResponse::default()
    }
}

/// The response for one entity.
pub(crate) fn altered(entity: Vec<EntityData>, wrong: Option<ApiError>) -> AlteredEntryData {
    let (error_code, error_message) =
        wrong.map_or((ErrorCode::NONE, None), |wrong| (wrong.code, wrong.message));
    AlteredEntryData {
        error_code,
        error_message,
        entity,
    }
}

fn read_entry(entry: &EntryData) -> Result<(QuotaEntity, Vec<Change>), ApiError> {
    let mut entity = QuotaEntity::default();
    for part in &entry.entity {
        let kind = match &*part.entity_type {
            USER => &mut entity.user,
            CLIENT_ID => &mut entity.client_id,
            IP => &mut entity.ip,
            other => return Err(invalid(format!("Unhandled client quota entity type: {other}"))),
        };
        *kind = Some(match &part.entity_name {
            None => EntityName::Default,
            Some(name) => EntityName::Named(named(&part.entity_type, name)),
        });
    }
    entity.check().map_err(|wrong| invalid(wrong.to_string()))?;
    let mut keys = BTreeSet::new();
    let mut changes = Vec::with_capacity(entry.ops.len());
    for op in &entry.ops {
        if !keys.insert(&op.key) {
            return Err(invalid(format!("{} is named twice for one entity", op.key)));
        }
        if op.remove {
            // Removing a quota that this kind of entity cannot have is no error.
            changes.extend(entity.key(&op.key).map(|key| (entity.clone(), key, None)));
            continue;
        }
        let key = entity.check_limit(&op.key, op.value);
        let key = key.map_err(|wrong| invalid(wrong.to_string()))?;
        changes.push((entity.clone(), key, Some(op.value)));
    }
    Ok((entity, changes))
}
