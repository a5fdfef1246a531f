//! [`AccessChecker`]: the access rules for users of platform parts, which have no connection of their own.

use std::net::IpAddr;
use std::sync::Arc;

use klamm_security::Identity;
use klamm_security::acl::{Operation, ResourceType};

use super::driver::Driver;

/// Checks the access rules of a running broker, without locking the control plane.
#[derive(Clone)]
pub struct AccessChecker(pub(super) Arc<Driver>);

impl AccessChecker {
    /// Whether there is an authorizer.
    pub fn has_acls(&self) -> bool {
        self.0.config().security.authorizer.is_some()
    }

    /// Whether a user may write to at least one topic.
    pub fn writes_anywhere(&self, identity: &Identity, from: IpAddr) -> bool {
        let (config, image) = (self.0.config(), self.0.image());
        let (rules, principals) = (&image.security.acls, identity.principals());
        config.security.authorizer.as_ref().is_none_or(|authorizer| {
            authorizer.is_super(identity)
                || authorizer.allows(&rules.authorize_any(
                    principals,
                    from,
                    Operation::Write,
                    ResourceType::Topic,
                ))
        })
    }

    /// Whether there is an authorizer, and this is one of its super users.
    pub fn is_super(&self, identity: &Identity) -> bool {
        let config = self.0.config();
        let authorizer = config.security.authorizer.as_ref();
        authorizer.is_some_and(|authorizer| authorizer.is_super(identity))
    }

    /// Whether there is an authorizer, and a rule gives a user exactly this right.
    pub fn name(
        &self,
        identity: &Identity,
        from: IpAddr,
        operation: Operation,
        resource: (ResourceType, &str),
    ) -> bool {
        let (config, image) = (self.0.config(), self.0.image());
        let rules = &image.security.acls;
        config.security.authorizer.is_some() && rules.names(identity.principals(), from, operation, resource)
    }

    /// Whether a user may do this from an address. Without an authorizer, every user may do everything.
    pub fn permit(
        &self,
        identity: &Identity,
        from: IpAddr,
        operation: Operation,
        (resource_type, name): (ResourceType, &str),
    ) -> bool {
        let (config, image) = (self.0.config(), self.0.image());
        let Some(authorizer) = &config.security.authorizer else {
            return true;
        };
        let rules = &image.security.acls;
        authorizer.is_super(identity)
            || authorizer.rules_allow(
                rules,
                (identity.principals(), from),
                operation,
                (resource_type, name),
            )
    }
}
