//! Which callers of the admin port see the names of topics, groups, clients, connectors and queries.
//!
//! Access rules hide topics from clients, so metrics and health must not name them to every caller of the port.
//!
//! | caller | sees |
//! |---|---|
//! | a user of the port, such as one of `klamm.metrics.users` | all names |
//! | a user of the brokers, also in a session of the console | all names if that user may describe the cluster, which shows them in Kafka too |
//! | on this machine | all names |
//! | any other | all names if `User:ANONYMOUS` may describe the cluster from that address |

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::http::request::Parts;
use klamm_broker::server::AccessChecker;
use klamm_http::{Account, MonitoringOnly, Peer, User, origin};
use klamm_security::acl::{CLUSTER, Operation, ResourceType};

/// Decides which callers see names, by the access rules; without an authorizer, every caller sees everything.
#[derive(Clone)]
pub(crate) struct Viewers {
    rights: AccessChecker,
    has_warned: Arc<AtomicBool>,
}

impl Viewers {
    pub(crate) fn new(rights: AccessChecker) -> Viewers {
        Viewers {
            rights,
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

    /// Whether the caller may read a topic, and so may know the position of one of its records.
    pub(crate) fn reads_topic(&self, head: &Parts, topic: &str) -> bool {
        let resource = (ResourceType::Topic, topic);
        if head.extensions.get::<User>().is_some() {
            return head.extensions.get::<MonitoringOnly>().is_none();
        }
        if let Some(account) = head.extensions.get::<Account>() {
            return account.may(Operation::Read, resource);
        }
        head.extensions.get::<Peer>().is_some_and(|peer| {
            let from = peer.address.ip().to_canonical();
            self.rights.allow("ANONYMOUS", from, Operation::Read, resource)
        })
    }

    /// An alert about lag is silent without its series, so the log says why they are missing.
    pub(crate) fn warn_once(&self) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "a scrape from another machine gets no series of topics, groups and clients, as it has no right to \
                 their names: set klamm.metrics.users, or run `klamm acl allow ANONYMOUS describe --cluster --host ADDRESS`"
            );
        }
    }

    fn describes(&self, head: &Parts, resource: (ResourceType, &str)) -> bool {
        if head.extensions.get::<User>().is_some() {
            return true;
        }
        let Some(peer) = head.extensions.get::<Peer>() else {
            return false;
        };
        let from = peer.address.ip().to_canonical();
        if let Some(account) = head.extensions.get::<Account>() {
            return account.may(Operation::Describe, resource);
        }
        origin::is_local(from, &head.uri, &head.headers)
            || self
                .rights
                .allow("ANONYMOUS", from, Operation::Describe, resource)
    }
}
