//! DescribeAcls, CreateAcls and DeleteAcls (keys 29 to 31): the access rules. Without an authorizer there are none, and
//! clients get SECURITY_DISABLED (KIP-140). The gate has already checked the client's rights.

use std::sync::Arc;

use klamm_consensus::security::{SecurityRequest, SecurityResponse};
use klamm_consensus::{ApiError, ControllerRequest, ControllerResponse, MetadataImage};
use klamm_protocol::messages::create_acls::{
    AclCreation, AclCreationResult, CreateAclsRequest, CreateAclsResponse,
};
use klamm_protocol::messages::delete_acls::{
    DeleteAclsFilter, DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse,
};
use klamm_protocol::messages::describe_acls::{
    AclDescription, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};
use klamm_protocol::{ErrorCode, Str};
use klamm_security::acl::{Acl, AclFilter, NameFilter, Operation, PatternType, Permission, ResourceType};

use crate::RequestId;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::codec::Response;
use crate::context::Context;
use crate::metadata::refusal;

/// Kafka's wording, which users search for.
const DISABLED_HERE: &str = "No Authorizer is configured on the broker";
const DISABLED: &str = "No Authorizer is configured.";

const TIMEOUT_MS: u64 = 30_000;

/// Filter values: any, and every rule that applies to a name.
const ANY: i8 = 1;
const MATCH: i8 = 2;

pub(crate) fn is_off(cx: &Context) -> bool {
    cx.config.security.authorizer.is_none()
}

/// Handles DescribeAcls.
pub(crate) fn describe(
    image: &MetadataImage,
    is_off: bool,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    if is_off {
        return DescribeAclsResponse {
            error_code: ErrorCode::SECURITY_DISABLED,
            error_message: Some(Str::from(DISABLED_HERE)),
            ..DescribeAclsResponse::default()
        };
    }
    let filter = DeleteAclsFilter {
        resource_type_filter: request.resource_type_filter,
        resource_name_filter: request.resource_name_filter,
        pattern_type_filter: request.pattern_type_filter,
        principal_filter: request.principal_filter,
        host_filter: request.host_filter,
        operation: request.operation,
        permission_type: request.permission_type,
    };
    let mut response = DescribeAclsResponse::default();
    match read_filter(&filter) {
        Err(refused) => (response.error_code, response.error_message) = (refused.code, refused.message),
        Ok(filter) => {
            // Rules are sorted by pattern, so the rules of one resource are adjacent.
            let acls = image.security.acls.iter();
            for acl in acls.filter(|acl| filter.selects(acl)) {
                let (resource_type, pattern_type) = (acl.resource_type.number(), acl.pattern.number());
                let is_same = |last: &&mut DescribeAclsResource| {
                    last.resource_type == resource_type
                        && last.pattern_type == pattern_type
                        && *last.resource_name == *acl.name
                };
                let description = AclDescription {
                    principal: (&*acl.principal).into(),
                    host: (&*acl.host).into(),
                    operation: acl.operation.number(),
                    permission_type: acl.permission.number(),
                };
                match response.resources.last_mut().filter(is_same) {
                    Some(resource) => resource.acls.push(description),
                    None => response.resources.push(DescribeAclsResource {
                        resource_type,
                        resource_name: (&*acl.name).into(),
                        pattern_type,
                        acls: vec![description],
                    }),
                }
            }
        }
    }
    response
}

/// A request that waits for the controller's decision.
#[derive(Debug)]
pub(crate) enum PendingAclChange {
    Create(Vec<AclCreationResult>),
    /// The results so far, and the indexes of those that the controller has to fill in.
    Delete(Vec<DeleteAclsFilterResult>, Vec<usize>),
}

/// Handles CreateAcls. Each rule succeeds or fails on its own.
pub(crate) fn create(
    cx: &mut Context,
    id: RequestId,
    request: &CreateAclsRequest,
) -> NextAction<PendingAclChange> {
    if is_off(cx) {
        let refused = |_: &_| AclCreationResult {
            error_code: ErrorCode::SECURITY_DISABLED,
            error_message: Some(Str::from(DISABLED)),
        };
        let results = request.creations.iter().map(refused).collect();
        return NextAction::respond(created(results));
    }
    let mut acls = Vec::new();
    let mut results = Vec::with_capacity(request.creations.len());
    for creation in &request.creations {
        results.push(match read_acl(creation) {
            Ok(acl) => {
                acls.push(acl);
                AclCreationResult::default()
            }
            Err(message) => AclCreationResult {
                error_code: ErrorCode::INVALID_REQUEST,
                error_message: Some(Str::from(message)),
            },
        });
    }
    let request = ControllerRequest::Security(SecurityRequest::CreateAcls(acls));
    cx.send_to_controller(Waiter::Request(id), request, TIMEOUT_MS);
    NextAction::Wait(PendingAclChange::Create(results))
}

/// Handles DeleteAcls. The response lists the removed rules for each filter.
pub(crate) fn delete(
    cx: &mut Context,
    id: RequestId,
    request: &DeleteAclsRequest,
) -> NextAction<PendingAclChange> {
    if is_off(cx) {
        let refused = |_: &_| refused(ErrorCode::SECURITY_DISABLED, Some(Str::from(DISABLED)));
        let filter_results = request.filters.iter().map(refused).collect();
        return NextAction::respond(deleted(filter_results));
    }
    let mut filters = Vec::new();
    let mut filter_results = Vec::with_capacity(request.filters.len());
    let mut positions = Vec::new();
    for (position, filter) in request.filters.iter().enumerate() {
        filter_results.push(match read_filter(filter) {
            Ok(filter) => {
                filters.push(filter);
                positions.push(position);
                DeleteAclsFilterResult {
                    error_message: None,
                    ..DeleteAclsFilterResult::default()
                }
            }
            Err(wrong) => refused(wrong.code, wrong.message),
        });
    }
    let request = ControllerRequest::Security(SecurityRequest::DeleteAcls(filters));
    cx.send_to_controller(Waiter::Request(id), request, TIMEOUT_MS);
    NextAction::Wait(PendingAclChange::Delete(filter_results, positions))
}

impl PendingAclChange {
    /// Builds the response from the controller's result.
    pub(crate) fn on_controller_response(self, response: Result<ControllerResponse, ErrorCode>) -> Response {
        match (self, response) {
            (PendingAclChange::Create(results), Ok(ControllerResponse::Security(_))) => {
                created(results).into()
            }
            (PendingAclChange::Create(mut results), other) => {
                let refused = refusal(other);
                for result in results.iter_mut().filter(|result| result.error_code.is_none()) {
                    (result.error_code, result.error_message) = (refused.code, refused.message.clone());
                }
                created(results).into()
            }
            (
                PendingAclChange::Delete(mut results, positions),
                Ok(ControllerResponse::Security(SecurityResponse::DeletedAcls(gone))),
            ) => {
                for (position, acls) in positions.into_iter().zip(gone) {
                    results[position].matching_acls = acls.iter().map(|acl| matching(acl)).collect();
                }
                deleted(results).into()
            }
            (PendingAclChange::Delete(mut results, positions), other) => {
                let ApiError { code, message } = refusal(other);
                for position in positions {
                    results[position] = refused(code, message.clone());
                }
                deleted(results).into()
            }
        }
    }
}

fn created(results: Vec<AclCreationResult>) -> CreateAclsResponse {
    CreateAclsResponse {
        results,
        ..CreateAclsResponse::default()
    }
}

fn deleted(filter_results: Vec<DeleteAclsFilterResult>) -> DeleteAclsResponse {
    DeleteAclsResponse {
        filter_results,
        ..DeleteAclsResponse::default()
    }
}

fn refused(error_code: ErrorCode, error_message: Option<Str>) -> DeleteAclsFilterResult {
    DeleteAclsFilterResult {
        error_code,
        error_message,
        ..DeleteAclsFilterResult::default()
    }
}

fn matching(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl {
        // Kafka sends null here, though the field's default is the empty string.
        error_message: None,
        resource_type: acl.resource_type.number(),
        resource_name: (&*acl.name).into(),
        pattern_type: acl.pattern.number(),
        principal: (&*acl.principal).into(),
        host: (&*acl.host).into(),
        operation: acl.operation.number(),
        permission_type: acl.permission.number(),
        ..DeleteAclsMatchingAcl::default()
    }
}

fn text(text: &Str) -> Arc<str> {
    Arc::from(&**text)
}

/// The rule that a request asks for, or why it is invalid.
fn read_acl(creation: &AclCreation) -> Result<Acl, String> {
    let unknown = |what: &str| format!("The {what} of an ACL to create has to be a definite one");
    let acl = Acl {
        resource_type: ResourceType::from_number(creation.resource_type)
            .ok_or_else(|| unknown("resource type"))?,
        pattern: PatternType::from_number(creation.resource_pattern_type)
            .ok_or_else(|| unknown("pattern type"))?,
        name: text(&creation.resource_name),
        principal: text(&creation.principal),
        host: text(&creation.host),
        operation: Operation::from_number(creation.operation).ok_or_else(|| unknown("operation"))?,
        permission: Permission::from_number(creation.permission_type)
            .ok_or_else(|| unknown("permission type"))?,
    };
    acl.check().map_err(|error| error.to_string())?;
    Ok(acl)
}

fn read_filter(filter: &DeleteAclsFilter) -> Result<AclFilter, ApiError> {
    fn definite<T>(number: i8, from: impl Fn(i8) -> Option<T>) -> Result<Option<T>, ApiError> {
        let unknown = || ApiError::new(ErrorCode::INVALID_REQUEST, "The filter holds an unknown element");
        if number == ANY {
            Ok(None)
        } else {
            from(number).map(Some).ok_or_else(unknown)
        }
    }
    let name = filter.resource_name_filter.as_ref().map(text);
    let name = match (filter.pattern_type_filter, name) {
        (ANY, None) | (MATCH, None) => NameFilter::Anything,
        (ANY, Some(name)) => NameFilter::Named(name),
        (MATCH, Some(name)) => NameFilter::Covers(name),
        (number, name) => match (definite(number, PatternType::from_number)?, name) {
            (Some(pattern), Some(name)) => NameFilter::Pattern(pattern, name),
            (Some(pattern), None) => NameFilter::Type(pattern),
            (None, _) => NameFilter::Anything,
        },
    };
    Ok(AclFilter {
        resource_type: definite(filter.resource_type_filter, ResourceType::from_number)?,
        name,
        principal: filter.principal_filter.as_ref().map(text),
        host: filter.host_filter.as_ref().map(text),
        operation: definite(filter.operation, Operation::from_number)?,
        permission: definite(filter.permission_type, Permission::from_number)?,
    })
}
