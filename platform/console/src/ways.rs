//! The console's connection options for the cluster, for its visitors, and the platform parts in this
//! process.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use klamm_client::Options;
use klamm_http::Brokers;

/// Returns the connection options for a visitor with this address.
pub type Way = Arc<dyn Fn(IpAddr) -> Options + Send + Sync>;

/// How to connect to the cluster. If both of the first two are missing, the console says what to configure.
#[derive(Clone, Default)]
pub struct Ways {
    /// Without a login.
    pub anonymous: Option<Way>,
    /// With a name and a password, to a listener with SASL.
    pub users: Option<Way>,
    /// Whether this node is only a controller, and so has neither kind of connection.
    pub is_controller: bool,
    /// For the schema registry, which reads the topic with the schemas once for all visitors.
    pub registry: Option<Options>,
    /// The other parts on this broker.
    pub parts: Parts,
}

impl fmt::Debug for Ways {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (anonymous, users) = (self.anonymous.is_some(), self.users.is_some());
        write!(f, "Ways(anonymous: {anonymous}, users: {users})")
    }
}

/// Who may use the console.
#[derive(Clone, Default)]
pub struct Admission {
    /// With these, a user who has signed in also uses Connect, SQL and the registry, with that user's rights.
    pub brokers: Option<Arc<dyn Brokers>>,
    /// Who may change things without a login.
    pub writers: Writers,
}

impl fmt::Debug for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Admission({:?})", self.writers)
    }
}

/// The visitors who may change things without a login.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Writers {
    /// None; those on this machine may look.
    #[default]
    Nobody,
    /// Those on this machine.
    ThisMachine,
    /// All who use an address, or a host name that no foreign name server can give.
    Everybody,
}

/// The routers of the parts on this broker.
#[derive(Clone, Debug, Default)]
pub struct Parts {
    /// Kafka Connect's REST interface.
    pub connect: Option<Router>,
    /// ksqlDB's.
    pub sql: Option<Router>,
}
