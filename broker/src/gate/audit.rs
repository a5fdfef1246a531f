//! Logs in the audit log who changed what, and with what result. [`RequestContext`](super::RequestContext) logs denials of everything
//! else.

use std::sync::Arc;

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::alter_client_quotas::EntityData;
use klamm_protocol::messages::create_acls::AclCreation;
use klamm_protocol::messages::delete_acls::DeleteAclsMatchingAcl;
use klamm_security::acl::{Operation, PatternType, Permission, ResourceType};

use crate::codec::{Request, Response};
use crate::connection::Caller;
use crate::{ConnectionInfo, codec};

/// Most changes of one request that get a line each; the rest are counted.
const LINES_MAX: usize = 1000;

/// The limit for refused changes. It is lower, as a client can cause those at no cost.
const REFUSED_MAX: usize = 100;

/// Bytes of a name in a line.
const NAME_MAX: usize = 250;

/// The changes that a request asks for, kept until its response is known.
#[derive(Debug)]
pub(crate) struct PendingAudit {
    writer: AuditWriter,
    requested: Vec<String>,
}

impl PendingAudit {
    /// `None` if the request changes nothing.
    pub(crate) fn new(caller: &Caller, request: &Request) -> Option<PendingAudit> {
        let requested = requested(request)?;
        let writer = AuditWriter {
            connection: Arc::clone(&caller.connection),
            client_id: truncate_name(caller.client_id.as_deref().unwrap_or_default()).to_owned(),
            request: codec::name_of(request),
            logged: 0,
            refused: 0,
            others: 0,
        };
        Some(PendingAudit { writer, requested })
    }

    /// Logs each change with its result.
    pub(super) fn log(self, response: &Response) {
        let PendingAudit {
            mut writer,
            requested,
        } = self;
        log_changes(&mut writer, response, requested);
        if writer.others > 0 {
            let others = writer.others;
            tracing::info!(target: "klamm.audit", request = writer.request, others, "one request asked for more");
        }
    }
}

/// Writes the lines of one request.
#[derive(Debug)]
struct AuditWriter {
    connection: Arc<ConnectionInfo>,
    client_id: String,
    request: &'static str,
    logged: usize,
    refused: usize,
    /// The number of changes that got no line because of the limits.
    others: usize,
}

impl AuditWriter {
    fn line(&mut self, result: ErrorCode, what: impl FnOnce() -> String) {
        let (logged, most) = match result.is_none() {
            true => (&mut self.logged, LINES_MAX),
            false => (&mut self.refused, REFUSED_MAX),
        };
        if *logged == most {
            self.others += 1;
            return;
        }
        *logged += 1;
        tracing::info!(
            target: "klamm.audit",
            principal = &**self.connection.identity.principal(),
            host = %self.connection.peer.ip(),
            client_id = self.client_id,
            request = self.request,
            what = what(),
            result = result.name(),
            "{}",
            match result {
                ErrorCode::NONE => "changed",
                // The controller may still decide it.
                ErrorCode::REQUEST_TIMED_OUT => "perhaps changed",
                _ => "not changed",
            }
        );
    }
}

/// The parts of a request that its response does not repeat.
fn requested(request: &Request) -> Option<Vec<String>> {
    let nothing = Some(Vec::new());
    match request {
        Request::CreateTopics(request) if !request.validate_only => nothing,
        Request::CreatePartitions(request) if !request.validate_only => nothing,
        Request::AlterConfigs(request) if !request.validate_only => nothing,
        Request::IncrementalAlterConfigs(request) if !request.validate_only => nothing,
        Request::AlterClientQuotas(request) if !request.validate_only => nothing,
        Request::DeleteTopics(_)
        | Request::DeleteRecords(_)
        | Request::DeleteGroups(_)
        | Request::DeleteAcls(_)
        | Request::AlterUserScramCredentials(_)
        | Request::AlterPartitionReassignments(_)
        | Request::ElectLeaders(_)
        | Request::CreateDelegationToken(_)
        | Request::RenewDelegationToken(_)
        | Request::ExpireDelegationToken(_) => nothing,
        Request::CreateAcls(request) => {
            // The response has the same number of results, in this order.
            let acls = request.creations.iter().take(LINES_MAX);
            Some(acls.map(acl).collect())
        }
        Request::OffsetDelete(request) => Some(vec![named_resource("offsets of group", &request.group_id)]),
        Request::AddRaftVoter(request) => Some(vec![format!("voter {}", request.voter_id)]),
        Request::UnregisterBroker(request) => Some(vec![format!("broker {}", request.broker_id)]),
        Request::UpdateFeatures(request) if !request.validate_only => Some(vec!["feature levels".to_owned()]),
        Request::RemoveRaftVoter(request) => Some(vec![format!("voter {}", request.voter_id)]),
        _ => None,
    }
}

fn log_changes(writer: &mut AuditWriter, response: &Response, requested: Vec<String>) {
    match response {
        Response::CreateTopics(reply) => {
            for one in &reply.topics {
                writer.line(one.error_code, || named_resource("topic", &one.name));
            }
        }
        Response::DeleteTopics(reply) => {
            for one in &reply.responses {
                writer.line(one.error_code, || match &one.name {
                    Some(name) => named_resource("topic", name),
                    None => format!("topic with id {}", one.topic_id),
                });
            }
        }
        Response::CreatePartitions(reply) => {
            for one in &reply.results {
                writer.line(one.error_code, || {
                    named_resource("partitions of topic", &one.name)
                });
            }
        }
        Response::DeleteRecords(reply) => {
            for topic in &reply.topics {
                for one in &topic.partitions {
                    let what = || partition("records of", &topic.name, one.partition_index);
                    writer.line(one.error_code, what);
                }
            }
        }
        Response::DeleteGroups(reply) => {
            for one in &reply.results {
                writer.line(one.error_code, || named_resource("group", &one.group_id));
            }
        }
        Response::AlterConfigs(reply) => {
            for one in &reply.responses {
                writer.line(one.error_code, || settings(one.resource_type, &one.resource_name));
            }
        }
        Response::IncrementalAlterConfigs(reply) => {
            for one in &reply.responses {
                writer.line(one.error_code, || settings(one.resource_type, &one.resource_name));
            }
        }
        Response::AlterClientQuotas(reply) => {
            for one in &reply.entries {
                writer.line(one.error_code, || quotas(&one.entity));
            }
        }
        Response::AlterUserScramCredentials(reply) => {
            for one in &reply.results {
                writer.line(one.error_code, || named_resource("login of user", &one.user));
            }
        }
        Response::CreateAcls(reply) => {
            let mut requested = requested.into_iter();
            for one in &reply.results {
                writer.line(one.error_code, || requested.next().unwrap_or_default());
            }
        }
        Response::DeleteAcls(reply) => {
            for found in &reply.filter_results {
                if !found.error_code.is_none() {
                    writer.line(found.error_code, || "access rules".to_owned());
                }
                for one in &found.matching_acls {
                    writer.line(one.error_code, || acl(&rule(one)));
                }
            }
        }
        Response::AlterPartitionReassignments(reply) => {
            if !reply.error_code.is_none() {
                writer.line(reply.error_code, || "replicas".to_owned());
            }
            for topic in &reply.responses {
                for one in &topic.partitions {
                    let what = || partition("replicas of", &topic.name, one.partition_index);
                    writer.line(one.error_code, what);
                }
            }
        }
        Response::ElectLeaders(reply) => {
            for topic in &reply.replica_election_results {
                for one in &topic.partition_result {
                    let what = || partition("leader of", &topic.topic, one.partition_id);
                    writer.line(one.error_code, what);
                }
            }
        }
        Response::CreateDelegationToken(reply) => {
            writer.line(reply.error_code, || {
                named_resource("token of user", &reply.principal_name)
            });
        }
        Response::RenewDelegationToken(reply) => writer.line(reply.error_code, || "token".to_owned()),
        Response::ExpireDelegationToken(reply) => writer.line(reply.error_code, || "token".to_owned()),
        Response::OffsetDelete(reply) => writer.line(reply.error_code, || requested.concat()),
        Response::AddRaftVoter(reply) => writer.line(reply.error_code, || requested.concat()),
        Response::UnregisterBroker(reply) => writer.line(reply.error_code, || requested.concat()),
        Response::UpdateFeatures(reply) => writer.line(reply.error_code, || requested.concat()),
        Response::RemoveRaftVoter(reply) => writer.line(reply.error_code, || requested.concat()),
        _ => {}
    }
}

/// A name, cut to the length that a line has for it.
fn truncate_name(name: &str) -> &str {
    &name[..name.floor_char_boundary(NAME_MAX)]
}

fn named_resource(kind: &str, name: &str) -> String {
    format!("{kind} {}", truncate_name(name))
}

fn partition(what: &str, topic: &str, index: i32) -> String {
    format!("{what} {}-{index}", truncate_name(topic))
}

/// A resource whose settings were changed, from Kafka's number for its type.
fn settings(resource_type: i8, name: &str) -> String {
    let kind = match resource_type {
        2 => "settings of topic",
        4 => "settings of broker",
        8 => "log levels of broker",
        16 => "settings of client metrics",
        32 => "settings of group",
        _ => "settings of",
    };
    named_resource(kind, name)
}

fn quotas(entity: &[EntityData]) -> String {
    // An entity has at most two parts; one with more was refused.
    let parts = entity.iter().take(2).map(|part| {
        let name = part.entity_name.as_deref().unwrap_or("*");
        format!(" {} {}", truncate_name(&part.entity_type), truncate_name(name))
    });
    format!("quotas of{}", parts.collect::<String>())
}

fn acl(rule: &AclCreation) -> String {
    let permission = Permission::from_number(rule.permission_type).map_or("?", Permission::name);
    let operation = Operation::from_number(rule.operation).map_or("?", Operation::name);
    let resource = ResourceType::from_number(rule.resource_type).map_or("?", ResourceType::name);
    let pattern = PatternType::from_number(rule.resource_pattern_type).map_or("?", PatternType::name);
    let (principal, host, name) = (
        truncate_name(&rule.principal),
        truncate_name(&rule.host),
        truncate_name(&rule.resource_name),
    );
    format!("access rule {permission} {principal} {operation} {resource} {pattern} {name} from {host}")
}

fn rule(found: &DeleteAclsMatchingAcl) -> AclCreation {
    AclCreation {
        resource_type: found.resource_type,
        resource_name: found.resource_name.clone(),
        resource_pattern_type: found.pattern_type,
        principal: found.principal.clone(),
        host: found.host.clone(),
        operation: found.operation,
        permission_type: found.permission_type,
    }
}
