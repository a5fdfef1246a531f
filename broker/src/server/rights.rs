//! [`Rights`]: the access rules for users of platform parts, which have no connection of their own.

use std::net::IpAddr;
use std::sync::Arc;

use klamm_security::Identity;
use klamm_security::acl::{Operation, ResourceType};

use super::driver::Driver;

/// The access rules of a running broker. Asking them takes no lock of the core.
#[derive(Clone)]
pub struct Rights(pub(super) Arc<Driver>);

impl Rights {
    /// Whether a user may do this from an address. Without an authorizer, every user may do everything.
    pub fn allow(
        &self,
        user: &str,
        from: IpAddr,
        operation: Operation,
        (resource_type, name): (ResourceType, &str),
    ) -> bool {
        let (config, image) = (self.0.config(), self.0.image());
        let Some(authorizer) = &config.security.authorizer else {
            return true;
        };
        let identity = Identity::user(user);
        let rules = &image.security.acls;
        authorizer.is_super(&identity)
            || authorizer.allows(&rules.ask(identity.principals(), from, operation, resource_type, name))
    }
}
