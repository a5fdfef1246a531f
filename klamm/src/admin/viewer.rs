//! Which callers of the admin port see the names of topics, groups, clients, connectors and queries.
//!
//! Access rules hide topics from clients, so metrics and health must not name them to every caller of the port.
//!
//! | caller | sees |
//! |---|---|
//! | one of `klamm.metrics.users`, or any user if there is no authorizer | all names |
//! | any other user, also `User:ANONYMOUS` where a listener admits it | all names if that user may describe the cluster, which shows them in Kafka too |
//! | a stranger, whom no listener admits | all names if the broker has no logins, or an ACL names that right of `User:ANONYMOUS` |

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::http::request::Parts;
use klamm_broker::server::AccessChecker;
use klamm_http::{Account, MonitoringOnly, Peer, Stranger, User};
use klamm_security::Identity;
use klamm_security::acl::{CLUSTER, Operation, ResourceType};

/// Decides which callers see names, by the access rules.
#[derive(Clone)]
pub(crate) struct Viewers {
    rights: AccessChecker,
    /// Whether the broker has logins or ACLs.
    has_logins: bool,
    has_warned: Arc<AtomicBool>,
}

impl Viewers {
    pub(crate) fn new(rights: AccessChecker, has_logins: bool) -> Viewers {
        Viewers {
            rights,
            has_logins,
            has_warned: Arc::default(),
        }
    }

    pub(crate) fn sees_names(&self, head: &Parts) -> bool {
        self.describes(head, (ResourceType::Cluster, CLUSTER))
    }

    pub(crate) fn sees_group(&self, head: &Parts, group: &str) -> bool {
        self.sees_names(head) || self.describes(head, (ResourceType::Group, group))
    }

    pub(crate) fn sees_topic(&self, head: &Parts, topic: &str) -> bool {
        self.sees_names(head) || self.describes(head, (ResourceType::Topic, topic))
    }

    /// Whether the caller may read the settings of the cluster, a topic or a group.
    pub(crate) fn sees_settings(&self, head: &Parts, resource: (ResourceType, &str)) -> bool {
        head.extensions.get::<MonitoringOnly>().is_none()
            && self.may(head, Operation::DescribeConfigs, resource)
    }

    /// Whether the caller may read a topic, and so may know the position of one of its records.
    pub(crate) fn reads_topic(&self, head: &Parts, topic: &str) -> bool {
        head.extensions.get::<MonitoringOnly>().is_none()
            && self.may(head, Operation::Read, (ResourceType::Topic, topic))
    }

    /// An alert about lag is silent without its series, so the log says why they are missing.
    pub(crate) fn warn_once(&self) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "a scrape gets no series of topics, groups and clients, as it has no right to \
                 their names: set klamm.metrics.users, or run `klamm acl allow ANONYMOUS describe --cluster --host ADDRESS`"
            );
        }
    }

    fn describes(&self, head: &Parts, resource: (ResourceType, &str)) -> bool {
        self.may(head, Operation::Describe, resource)
    }

    fn may(&self, head: &Parts, operation: Operation, resource: (ResourceType, &str)) -> bool {
        if let Some(account) = head.extensions.get::<Account>() {
            return account.may(operation, resource);
        }
        if head.extensions.get::<User>().is_some() {
            return true;
        }
        let Some(peer) = head.extensions.get::<Peer>() else {
            return false;
        };
        let is_stranger = head.extensions.get::<Stranger>().is_some() && self.has_logins;
        let (anonymous, from) = (Identity::anonymous(), peer.address.ip());
        match is_stranger {
            // The nodes may be ANONYMOUS to each other, and so a super user.
            true => self.rights.name(&anonymous, from, operation, resource),
            false => self.rights.permit(&anonymous, from, operation, resource),
        }
    }
}
