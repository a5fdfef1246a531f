//! [`PartServer`]: the HTTP ports of one part, which fail over between the nodes of a cluster on one machine.
//!
//! Nodes with the same voters, listeners and logins compete for a *claim*: an abstract Unix socket with a name made of
//! these. Like a port, it belongs to a network namespace, and ends with its process. The node with the claim opens the
//! ports. The others connect to the claim, and wake when it closes. So no node waits for the port of another cluster or
//! program, and a port that required a login never passes to a node that requires none.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use klamm_broker::config::ClusterConfig;
use klamm_client::producer::murmur2;
use klamm_http::{Admission, HttpServer, Listener, OpenError, PlatformService, Settings};
use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// The pause before a claim or a port is tried again.
const PAUSE: Duration = Duration::from_millis(100);

/// How often the ports are tried after a claim has closed. A process that ends may close them a little later.
const TRIES: usize = 30;

/// A name that all nodes of a cluster derive before they know the cluster id; `None` for a node that shares no ports.
pub(crate) fn cluster_name(cluster: &ClusterConfig, is_console_open: bool) -> Option<String> {
    let voters = cluster.voters.iter();
    let mut voters = Vec::from_iter(voters.map(|voter| format!("{}:{}", voter.host, voter.port)));
    voters.sort_unstable();
    (cluster.is_broker && !voters.is_empty()).then(|| format!("{voters:?} {is_console_open}"))
}

/// Every user of the machine can read this name, so it includes the users' names but not their passwords.
fn claim_name(cluster: &str, settings: &Settings, admission: &Admission) -> String {
    let wants_certificates = settings.tls.as_ref().is_some_and(|tls| tls.truststore.is_some());
    let brokers = admission.brokers.as_ref();
    let logins = (
        &settings.users,
        brokers.is_some_and(|brokers| brokers.has_acls()),
        wants_certificates,
        brokers.is_some(),
    );
    let ports = format!("{:?} {logins:?}", settings.listeners);
    let [cluster, ports] = [cluster, &ports].map(|text| murmur2(text.as_bytes()));
    format!("\0klamm-{cluster:08x}-{ports:08x}")
}

/// A part, and the settings of its HTTP listeners.
pub(crate) struct PartConfig {
    pub admission: Admission,
    pub settings: Settings,
    pub part: PlatformService,
    /// The name of the setting with the listeners.
    pub setting: &'static str,
}

/// Whether a part's ports are open.
#[derive(Clone, Debug)]
pub(crate) enum PortStatus {
    /// The listeners have their real ports, also where the setting says 0.
    Open(Vec<Listener>),
    /// Another node of the cluster has the claim.
    OtherNode(Vec<Listener>),
    /// The reason is in the log.
    Failed,
    /// The part has no listener.
    Off,
}

/// The HTTP server of a part. It has its ports, waits for them, or has none. The part's queries and connectors run in
/// all three cases.
pub(crate) struct PartServer {
    /// The status at the start of the node.
    pub first_status: PortStatus,
    served: JoinHandle<Option<BoundServer>>,
    close: Box<dyn FnOnce() + Send>,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
}

/// The server, and its claim if it needs one.
type BoundServer = (HttpServer, Option<UnixListener>);

impl PartServer {
    /// Opens the ports now, or once the node of `cluster` that has them has ended. A failure is logged.
    pub(crate) async fn open(mut requested: PartConfig, cluster: Option<&str>) -> PartServer {
        let close = std::mem::replace(&mut requested.part.close, Box::new(|| ()));
        let stop = std::mem::replace(&mut requested.part.stop, Box::pin(std::future::ready(())));
        let listeners = &requested.settings.listeners;
        let output = Vec::from_iter(listeners.iter().map(ToString::to_string)).join(",");
        let cluster = cluster.filter(|_| listeners.iter().any(|listener| listener.port != 0));
        // A console with single sign-on must not pass to a node that has none.
        let sign_on =
            if (requested.admission.sessions.as_ref()).is_some_and(|sessions| sessions.has_sign_in_page()) {
                " sign-on"
            } else {
                ""
            };
        let cluster = cluster.map(|cluster| format!("{cluster}{sign_on}"));
        let name = cluster.map(|cluster| claim_name(&cluster, &requested.settings, &requested.admission));
        let first_status;
        let served = match name.map(|name| (UnixListener::bind(&name), name)) {
            Some((Err(error), name)) if error.kind() == io::ErrorKind::AddrInUse => {
                tracing::info!(
                    "{}: another node of this cluster serves {output}; this one takes over when that ends",
                    requested.part.name
                );
                first_status = PortStatus::OtherNode(listeners.clone());
                tokio::spawn(async move {
                    let claim = wait_for(&name).await;
                    Some((requested.serve(TRIES).await?, Some(claim)))
                })
            }
            // Where Unix sockets are forbidden, the first node keeps the ports to itself.
            claim => {
                let claim = claim.and_then(|(claim, _)| claim.ok());
                let served = requested.serve(1).await.map(|server| (server, claim));
                first_status = match &served {
                    Some((server, _)) => PortStatus::Open(server.listeners().to_vec()),
                    None => PortStatus::Failed,
                };
                tokio::spawn(std::future::ready(served))
            }
        };
        PartServer {
            first_status,
            served,
            close,
            stop,
        }
    }

    /// Releases the ports for the next node, and stops the part cleanly.
    pub(crate) async fn stop(self) {
        self.served.abort();
        let served = self.served.await.ok().flatten();
        (self.close)();
        if let Some((server, claim)) = served {
            drop(claim);
            server.stop().await;
        }
        self.stop.await;
    }
}

/// Returns once this node has the claim.
async fn wait_for(name: &str) -> UnixListener {
    loop {
        // The holder never accepts the connection: it breaks when the claim closes.
        if let Ok(mut holder) = UnixStream::connect(name).await {
            let _ = holder.read_u8().await;
        }
        sleep(PAUSE).await;
        if let Ok(claim) = UnixListener::bind(name) {
            return claim;
        }
    }
}

impl PartConfig {
    async fn serve(self, mut tries: usize) -> Option<HttpServer> {
        loop {
            let part = PlatformService {
                limits: crate::process::memory_limit::fitted(self.part.limits.clone()),
                probes: self.part.probes,
                open_token: self.part.open_token.clone(),
                work: Arc::clone(&self.part.work),
                ..PlatformService::new(self.part.name, self.part.router.clone(), self.part.refuse)
            };
            tries -= 1;
            match HttpServer::open_with(self.admission.clone(), self.settings.clone(), part).await {
                Ok(server) => return Some(server),
                Err(OpenError::InUse { .. }) if tries > 0 => sleep(PAUSE).await,
                Err(error) => {
                    let (name, setting) = (self.part.name, self.setting);
                    tracing::warn!("{name}: not started, as {error}; {setting} chooses where it listens");
                    return None;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::{IpAddr, SocketAddr};

    use klamm_client::Options;
    use klamm_http::acl::Operation;
    use klamm_http::{BrokerAuth, Credential, LoginFuture, Resource, Users};
    use klamm_security::Identity;

    use super::*;

    struct NoUsers {
        has_acls: bool,
    }

    impl BrokerAuth for NoUsers {
        fn log_in(&self, _: Credential, _: SocketAddr) -> LoginFuture<'_> {
            Box::pin(async { None })
        }

        fn allow(&self, _: &Identity, _: IpAddr, _: Operation, _: Resource<'_>) -> bool {
            false
        }

        fn name(&self, _: &Identity, _: IpAddr, _: Operation, _: Resource<'_>) -> bool {
            false
        }

        fn is_super(&self, _: &Identity) -> bool {
            false
        }

        fn has_acls(&self) -> bool {
            self.has_acls
        }

        fn options(&self, _: Identity, _: IpAddr, _: &'static str) -> Options {
            Options::default()
        }
    }

    #[test]
    fn ports_pass_only_between_nodes_that_ask_for_the_same_logins() {
        let name = |users: Option<&str>, has_acls: Option<bool>| {
            let settings = Settings {
                users: users.map(|users| Users::parse(users).unwrap()),
                ..Settings::default()
            };
            let admission = Admission {
                brokers: has_acls.map(|has_acls| Arc::new(NoUsers { has_acls }) as _),
                ..Admission::default()
            };
            claim_name("voters", &settings, &admission)
        };
        let locked = name(Some("a:secret"), None);
        let names = [
            name(None, None),
            locked.clone(),
            name(None, Some(false)),
            name(None, Some(true)),
        ];
        assert_eq!(BTreeSet::from(names).len(), 4);
        assert_eq!(name(Some("a:other"), None), locked);
    }
}
