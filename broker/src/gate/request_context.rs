//! The client of a request, and what the access rules allow it.

use std::net::IpAddr;

use klamm_protocol::ids::TopicId;
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_security::Identity;
use klamm_security::acl::{AclRules, CLUSTER, Operation, ResourceType};

use crate::audit::AccessRequest;
use crate::codec::Request;
use crate::config::AuthorizerConfig;
use crate::connection::Caller;
use crate::context::Context;
use crate::{ConnectionInfo, codec};

/// The client of a request, with the access rules that apply to it.
#[derive(Clone)]
pub(crate) struct RequestContext<'a> {
    pub(super) cx: &'a Context,
    pub(super) version: i16,
    authorizer: &'a AuthorizerConfig,
    rules: &'a AclRules,
    identity: Identity,
    host: IpAddr,
    /// Kafka's name for the API of the request.
    request: &'static str,
}

/// The client of a request that is being handled, kept to complete the response.
#[derive(Debug)]
pub(crate) struct ClientIdentity {
    identity: Identity,
    host: IpAddr,
    version: i16,
    request: &'static str,
}

impl ClientIdentity {
    /// The same client with the current rules; `None` if there is no authorizer any more.
    pub(super) fn resume<'a>(&self, cx: &'a Context) -> Option<RequestContext<'a>> {
        Some(RequestContext {
            cx,
            version: self.version,
            authorizer: cx.config.security.authorizer.as_ref()?,
            rules: &cx.image.security.acls,
            identity: self.identity.clone(),
            host: self.host,
            request: self.request,
        })
    }
}

impl<'a> RequestContext<'a> {
    /// The client of a request; `None` without an authorizer, when every client may do everything.
    pub(crate) fn new(cx: &'a Context, caller: &Caller) -> Option<RequestContext<'a>> {
        Some(RequestContext {
            cx,
            version: caller.version,
            authorizer: cx.config.security.authorizer.as_ref()?,
            rules: &cx.image.security.acls,
            identity: caller.connection.identity.clone(),
            host: caller.connection.peer.ip(),
            request: "",
        })
    }

    pub(super) fn for_request(mut self, request: &Request) -> RequestContext<'a> {
        self.request = codec::name_of(request);
        self
    }

    pub(super) fn keep(&self) -> ClientIdentity {
        ClientIdentity {
            identity: self.identity.clone(),
            host: self.host,
            version: self.version,
            request: self.request,
        }
    }

    fn is_super(&self) -> bool {
        self.authorizer.is_super(&self.identity)
    }

    /// Whether the client may change how a user logs in. For a super user, only super users may.
    pub(super) fn may_alter_credentials(&self, user: &str) -> bool {
        let principal = format!("User:{user}");
        self.is_super() || self.authorizer.super_users.iter().all(|one| **one != *principal)
    }

    fn is_authorized(&self, operation: Operation, resource_type: ResourceType, name: &str) -> bool {
        if self.is_super() || self.identity.has_grant(operation, resource_type, name) {
            return true;
        }
        let access = AccessRequest {
            principal: self.identity.principal(),
            host: self.host,
            operation,
            resource_type,
            name,
        };
        if let Some(is_allowed) = self.cx.audit.known(self.rules, &access) {
            return is_allowed;
        }
        let client = (self.identity.principals(), self.host);
        let is_allowed = self
            .authorizer
            .rules_allow(self.rules, client, operation, (resource_type, name));
        self.cx.audit.remember(&access, is_allowed);
        is_allowed
    }

    /// Whether the client may do this. A denial is logged.
    pub(crate) fn may(&self, operation: Operation, resource_type: ResourceType, name: &str) -> bool {
        let is_allowed = self.is_authorized(operation, resource_type, name);
        if is_allowed {
            tracing::debug!(
                target: "kafka.authorizer.logger",
                "{} may {operation} {resource_type} {name:?} from {} for {}",
                self.identity,
                self.host,
                self.request
            );
        } else {
            self.log_denial(operation, resource_type, name);
        }
        is_allowed
    }

    /// Like [`may`](Self::may), but returns Kafka's error code for a denial.
    pub(super) fn require(
        &self,
        operation: Operation,
        resource_type: ResourceType,
        name: &str,
    ) -> Result<(), ErrorCode> {
        match resource_type {
            _ if self.may(operation, resource_type, name) => Ok(()),
            ResourceType::Topic => Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
            ResourceType::Group => Err(ErrorCode::GROUP_AUTHORIZATION_FAILED),
            ResourceType::TransactionalId => Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
            _ => Err(ErrorCode::CLUSTER_AUTHORIZATION_FAILED),
        }
    }

    /// A member of a group may only name topics that it may describe.
    pub(super) fn require_seen<'n>(
        &self,
        topics: impl IntoIterator<Item = &'n Str>,
    ) -> Result<(), ErrorCode> {
        (topics.into_iter()).try_for_each(|name| self.require(Operation::Describe, ResourceType::Topic, name))
    }

    /// Like [`may`](Self::may), without logging a denial: another right may be enough, or the thing is only left out of
    /// a list.
    pub(super) fn may_quietly(&self, operation: Operation, resource_type: ResourceType, name: &str) -> bool {
        self.is_authorized(operation, resource_type, name)
    }

    /// Whether the client may write to at least one topic.
    pub(super) fn may_write_anywhere(&self) -> bool {
        let (write, topic) = (Operation::Write, ResourceType::Topic);
        let response = || {
            self.rules
                .authorize_any(self.identity.principals(), self.host, write, topic)
        };
        self.is_super() || self.authorizer.allows(&response())
    }

    fn log_denial(&self, operation: Operation, resource_type: ResourceType, name: &str) {
        let Some(left_out) = self.cx.audit.may_log_denial(self.cx.now.elapsed_ms) else {
            return;
        };
        tracing::info!(
            target: "kafka.authorizer.logger",
            principal = &**self.identity.principal(),
            host = %self.host,
            operation = operation.name(),
            resource = resource_type.name(),
            name,
            request = self.request,
            left_out,
            "denied: the principal lacks this right"
        );
    }

    pub(super) fn cluster(&self, operation: Operation) -> bool {
        self.may(operation, ResourceType::Cluster, CLUSTER)
    }

    pub(super) fn cluster_quietly(&self, operation: Operation) -> bool {
        self.may_quietly(operation, ResourceType::Cluster, CLUSTER)
    }

    pub(super) fn topic(&self, operation: Operation, name: &str) -> bool {
        self.may(operation, ResourceType::Topic, name)
    }

    pub(super) fn topic_quietly(&self, operation: Operation, name: &str) -> bool {
        self.may_quietly(operation, ResourceType::Topic, name)
    }

    pub(super) fn group(&self, operation: Operation, name: &str) -> bool {
        self.may(operation, ResourceType::Group, name)
    }

    pub(super) fn transaction(&self, operation: Operation, id: &str) -> bool {
        self.may(operation, ResourceType::TransactionalId, id)
    }

    /// Whether the client may do this with a topic, given by name or id. Ids are no secret: an unknown one passes, and
    /// the handler reports it.
    pub(super) fn topic_or_id(&self, operation: Operation, name: &str, id: Uuid) -> bool {
        if id.is_zero() {
            return self.topic(operation, name);
        }
        match self.cx.image.topic(TopicId(id)) {
            Some(topic) => self.topic(operation, &topic.name),
            None => true,
        }
    }

    /// Whether a Fetch may read a topic. `None` is a topic that does not exist, which the handler reports.
    pub(crate) fn may_read(&self, name: Option<&Str>, is_replica: bool) -> bool {
        if is_replica {
            return self.cluster(Operation::ClusterAction);
        }
        name.is_none_or(|name| self.topic(Operation::Read, name))
    }

    /// The operations that the client may do with a resource, as a bit field by operation number (KIP-430).
    pub(super) fn operations(&self, resource_type: ResourceType, name: &str) -> i32 {
        let (all, requested) = match resource_type {
            ResourceType::Topic => (TOPIC_OPERATIONS, Operation::ALL),
            ResourceType::Group => (GROUP_OPERATIONS, Operation::ALL),
            _ => (CLUSTER_OPERATIONS, Operation::ALL),
        };
        let bits = requested
            .iter()
            .filter(|operation| all & (1 << operation.number()) != 0);
        bits.filter(|operation| self.may_quietly(**operation, resource_type, name))
            .fold(0, |bits, operation| bits | 1 << operation.number())
    }
}

/// Kafka's error message for a denial, for responses that have a field for one.
pub(super) fn message(code: ErrorCode) -> Option<Str> {
    Some(Str::from_static(match code {
        ErrorCode::TOPIC_AUTHORIZATION_FAILED => "Topic authorization failed.",
        ErrorCode::GROUP_AUTHORIZATION_FAILED => "Group authorization failed.",
        _ => "Cluster authorization failed.",
    }))
}

/// Whether a client may create this topic.
pub(crate) fn may_create(cx: &Context, client: &ConnectionInfo, name: &str) -> bool {
    let Some(authorizer) = &cx.config.security.authorizer else {
        return true;
    };
    let rules = &cx.image.security.acls;
    let may = |resource| authorizer.permits(rules, client, Operation::Create, resource);
    may((ResourceType::Cluster, CLUSTER)) || may((ResourceType::Topic, name))
}

/// The operations on a topic without any denial, as a bit field by operation number (KIP-430): READ, WRITE, CREATE,
/// DELETE, ALTER, DESCRIBE, DESCRIBE_CONFIGS and ALTER_CONFIGS.
pub(crate) const TOPIC_OPERATIONS: i32 = 3576;

/// The operations on the cluster: CREATE, ALTER, DESCRIBE, CLUSTER_ACTION, DESCRIBE_CONFIGS, ALTER_CONFIGS and
/// IDEMPOTENT_WRITE.
pub(crate) const CLUSTER_OPERATIONS: i32 = 8096;

/// The value if the request did not ask for the operations.
pub(crate) const OPERATIONS_OMITTED: i32 = i32::MIN;

/// The operations on a group: READ, DELETE, DESCRIBE, DESCRIBE_CONFIGS and ALTER_CONFIGS.
const GROUP_OPERATIONS: i32 = 3400;
