//! Access control lists: which principal may perform which operation on which resource, by Kafka's rules.
//!
//! [`Acl`] is one rule, as stored and described. [`AclRules`] has all rules in a form for fast checks. [`AclFilter`]
//! selects rules for DescribeAcls and DeleteAcls. The numbers of all enums are those in Kafka's protocol.

mod filter;
mod host;
mod patterns;
mod reserved;
mod rules;
mod types;

use std::fmt;
use std::sync::Arc;

pub use filter::{AclFilter, NameFilter};
pub use host::{HostError, HostRule};
pub use reserved::ReservedTopics;
pub use rules::{AclDecision, AclRules};
pub use types::{CLUSTER, EVERYBODY, Operation, PatternType, Permission, ResourceType, WILDCARD};

/// One rule, as stored and described.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    /// The type of resource.
    pub resource_type: ResourceType,
    /// How `name` matches.
    pub pattern: PatternType,
    /// The resource's name, or its beginning.
    pub name: Arc<str>,
    /// `Type:name`, as in `User:alice`.
    pub principal: Arc<str>,
    /// An address, a range of them (`10.0.0.0/8`), or `*`.
    pub host: Arc<str>,
    /// The operation.
    pub operation: Operation,
    /// Allow or deny.
    pub permission: Permission,
}

/// As in Kafka's `kafka-acls` and audit log: `TOPIC:PREFIXED:pay`.
impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} {} from {} on {}:{}:{}",
            self.permission,
            self.principal,
            self.operation,
            self.host,
            self.resource_type,
            self.pattern,
            self.name
        )
    }
}

/// Why a rule is invalid (Kafka: INVALID_REQUEST).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AclError {
    /// The resource's name is empty.
    #[error("Resource name should not be empty")]
    NoName,
    /// The name is not that of the cluster.
    #[error("The only valid name for the CLUSTER resource is {CLUSTER}")]
    NotTheCluster,
    /// The principal is not `Type:name`.
    #[error(
        "Could not parse principal from `{0}` (no colon is present separating the principal type from the principal name)"
    )]
    Principal(Arc<str>),
    /// The name has a `*` that is no wildcard.
    #[error(
        "* is a wildcard only as a whole name that is no prefix: write * for all names, or a prefix without *"
    )]
    Wildcard,
    /// The host is invalid.
    #[error(transparent)]
    Host(#[from] HostError),
}

impl Acl {
    /// Checks whether the rule is valid.
    ///
    /// # Errors
    /// The first error.
    pub fn check(&self) -> Result<(), AclError> {
        if self.name.is_empty() {
            return Err(AclError::NoName);
        }
        if self.resource_type == ResourceType::Cluster && &*self.name != CLUSTER {
            return Err(AclError::NotTheCluster);
        }
        if !self.principal.contains(':') {
            return Err(AclError::Principal(Arc::clone(&self.principal)));
        }
        HostRule::parse(&self.host)?;
        Ok(())
    }

    /// Checks a rule that a person has typed. Brokers store it in any case, as Kafka does.
    ///
    /// # Errors
    /// If a `*` looks like a wildcard and is none, so that a DENY would deny nothing. No topic has a `*` in its name.
    pub fn check_wildcard(&self) -> Result<(), AclError> {
        let is_misplaced = match &*self.name {
            "*" => self.pattern == PatternType::Prefixed,
            name => self.resource_type == ResourceType::Topic && name.contains('*'),
        };
        if is_misplaced {
            Err(AclError::Wildcard)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_created_says_why() {
        let good = Acl {
            resource_type: ResourceType::Topic,
            pattern: PatternType::Literal,
            name: "x".into(),
            principal: "User:a".into(),
            host: "*".into(),
            operation: Operation::Read,
            permission: Permission::Allow,
        };
        assert_eq!(good.check(), Ok(()));
        let broken = |change: fn(&mut Acl)| {
            let mut acl = good.clone();
            change(&mut acl);
            acl.check().unwrap_err()
        };
        assert_eq!(broken(|acl| acl.name = "".into()), AclError::NoName);
        assert_eq!(
            broken(|acl| acl.resource_type = ResourceType::Cluster),
            AclError::NotTheCluster
        );
        assert!(matches!(
            broken(|acl| acl.principal = "alice".into()),
            AclError::Principal(_)
        ));
        assert!(matches!(
            broken(|acl| acl.host = "10.0.0.0/33".into()),
            AclError::Host(_)
        ));
        assert!(matches!(broken(|acl| acl.host = "".into()), AclError::Host(_)));
    }
}
