//! Listeners: binding them, and accepting connections.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use klamm_client::SecureDialer;
use klamm_security::Identity;
use klamm_security::tls::KeyStores;
use klamm_support::SettingError;
use klamm_support::clock::unix_ms;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixStream};

use super::certificates::{CertificateError, Certificates};
use super::closing::DisconnectReason;
use super::connection_limits::ConnectionOrigin;
use super::login;
use super::node_dialers::{ListenerStores, NodeDialers};
use super::peers::Peers;
use super::session::Session;
use super::shared::ServerState;
use super::socket::Socket;
use super::time_slice::yield_thread;
use crate::config::{BrokerConfig, Listener};
use crate::peers::Channel;
use crate::{ConnectionInfo, relay};

/// Pause after the operating system had no descriptor or memory for a connection.
const EXHAUSTED_PAUSE: Duration = Duration::from_millis(100);

/// Why the broker cannot listen on an address.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another process uses the port.
    #[error("{address} is already in use: stop what listens there, or choose another port in listeners")]
    InUse {
        /// The address as it was written.
        address: String,
    },
    /// Ports below 1024 need a permission.
    #[error("no permission to listen on {address}: choose a port of at least 1024 in listeners")]
    NoPermission {
        /// The address as it was written.
        address: String,
    },
    /// The address is another machine's.
    #[error("{address} is no address of this machine: use one that is in listeners, or leave the host empty")]
    NotHere {
        /// The address as it was written.
        address: String,
    },
    /// The host cannot be resolved.
    #[error(
        "the host {host} in listeners cannot be resolved ({error}): use another, or leave the host empty"
    )]
    UnknownHost {
        /// The host as it was written.
        host: String,
        /// The resolver's error.
        error: io::Error,
    },
    /// The listener has no key that TLS can use.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The keys or the login for connections to other nodes are not usable.
    #[error("this node cannot speak to the others: {0}")]
    Nodes(#[from] SettingError),
    /// Anything else.
    #[error("cannot listen on {address}: {error}")]
    Other {
        /// The address as it was written.
        address: String,
        /// The operating system's error.
        error: io::Error,
    },
}

/// Listeners that are bound. They accept no connections yet.
pub struct BoundListeners {
    pub(super) listeners: Vec<(String, SocketAddr, TcpListener)>,
    /// A second socket for each listener on `localhost`, since clients may resolve that name to `::1`.
    pub(super) ipv6_loopback: Vec<(String, SocketAddr, TcpListener)>,
    pub(super) certificates: Arc<Certificates>,
    pub(super) peers: Peers,
}

impl BoundListeners {
    /// Binds all listeners of a broker. Must be called inside a runtime.
    ///
    /// # Errors
    /// The first listener without a usable key, or whose address cannot be listened on.
    pub fn bind(config: &BrokerConfig) -> Result<BoundListeners, BindError> {
        let certificates = Arc::new(Certificates::load(config, unix_ms())?);
        let peers = Peers::new(NodeDialers::new(config, certificates.clone())?);
        let mut listeners = Vec::with_capacity(config.listeners.len());
        let mut ipv6_loopback = Vec::new();
        // Bind the client listeners first: a pipe uses the first one.
        for listener in config
            .listeners
            .iter()
            .chain(&config.cluster.controller_listeners)
        {
            let bound = bind(listener, config.network.backlog)?;
            let address = bound.local_addr().map_err(|error| explain(listener, error))?;
            listeners.push((listener.name.clone(), address, bound));
            let second = SocketAddr::from((Ipv6Addr::LOCALHOST, address.port()));
            // Some machines have no IPv6.
            if listener.host.eq_ignore_ascii_case("localhost")
                && let Ok(bound) = bind_address(second, config.network.backlog)
            {
                ipv6_loopback.push((listener.name.clone(), second, bound));
            }
        }
        Ok(BoundListeners {
            listeners,
            ipv6_loopback,
            certificates,
            peers,
        })
    }

    /// Names of the listeners and the addresses they are bound to.
    pub fn addresses(&self) -> Vec<(String, SocketAddr)> {
        self.listeners
            .iter()
            .map(|(name, address, _)| (name.clone(), *address))
            .collect()
    }
}

fn bind(listener: &Listener, backlog: u32) -> Result<TcpListener, BindError> {
    if !listener.host.is_empty() {
        let address = resolve(listener)?;
        return bind_address(address, backlog).map_err(|error| explain(listener, error));
    }
    // An IPv6 socket also accepts IPv4; some machines have no IPv6.
    let everywhere = SocketAddr::from((Ipv6Addr::UNSPECIFIED, listener.port));
    match bind_address(everywhere, backlog) {
        Err(error) if !is_final(&error) => {
            let everywhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, listener.port));
            bind_address(everywhere, backlog).map_err(|error| explain(listener, error))
        }
        result => result.map_err(|error| explain(listener, error)),
    }
}

fn is_final(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied
    )
}

fn resolve(listener: &Listener) -> Result<SocketAddr, BindError> {
    let unknown = |error| BindError::UnknownHost {
        host: listener.host.clone(),
        error,
    };
    let mut addresses: Vec<SocketAddr> = (listener.host.as_str(), listener.port)
        .to_socket_addrs()
        .map_err(unknown)?
        .collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let none = || unknown(io::Error::from(io::ErrorKind::NotFound));
    addresses.first().copied().ok_or_else(none)
}

fn bind_address(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    let socket = if address.is_ipv6() {
        TcpSocket::new_v6()?
    } else {
        TcpSocket::new_v4()?
    };
    // Allows the port to be bound again at once after a restart.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(backlog)
}

fn explain(listener: &Listener, error: io::Error) -> BindError {
    let host = if listener.host.is_empty() {
        "port "
    } else {
        &listener.host
    };
    let colon = if listener.host.is_empty() { "" } else { ":" };
    let address = format!("{host}{colon}{}", listener.port);
    match error.kind() {
        io::ErrorKind::AddrInUse => BindError::InUse { address },
        io::ErrorKind::PermissionDenied => BindError::NoPermission { address },
        io::ErrorKind::AddrNotAvailable => BindError::NotHere { address },
        _ => BindError::Other { address, error },
    }
}

/// Accepts connections of one listener, for ever. Clients wait in the backlog until the broker is registered.
/// Other nodes do not wait: the broker cannot register without them.
pub(super) async fn accept(listener: TcpListener, name: Arc<str>, shared: Arc<ServerState>) {
    if !shared.port(&name).is_for_nodes {
        shared.driver.registered().await;
    }
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                admit(stream, peer, &name, &shared);
                let config = shared.driver.config();
                let pause = shared
                    .gate
                    .rates
                    .on_accepted(&name, &config, shared.driver.clock.elapsed_ms());
                if !pause.is_zero() {
                    tokio::time::sleep(pause).await;
                }
                // Unfinished logins may use half of the connections, but a login displaces another only when
                // their tasks run. Without this yield, a flood of connections could take all slots first.
                let (left, most) = shared.gate.places(&config);
                if left < most / 2 {
                    yield_thread().await;
                }
            }
            Err(error) if is_client_abort(&error) => {}
            Err(error) => {
                tracing::warn!("cannot accept connections for now: {error}");
                tokio::time::sleep(EXHAUSTED_PAUSE).await;
            }
        }
    }
}

/// Whether the client gave up before it was accepted.
fn is_client_abort(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted
    )
}

fn admit(stream: TcpStream, peer: SocketAddr, name: &Arc<str>, shared: &Arc<ServerState>) {
    // Both calls fail only if the client is gone already.
    let Ok(local) = stream.local_addr() else { return };
    if stream.set_nodelay(true).is_err() {
        return;
    }
    klamm_support::socket::bound_unsent_bytes(&stream);
    let ip = peer.ip().to_canonical();
    let (origin, wait_ms) = match shared.port(name).is_for_nodes {
        true => (ConnectionOrigin::Node(ip), 0),
        false => (
            ConnectionOrigin::Client(ip),
            shared.gate.wait_ms(ip, &shared.driver),
        ),
    };
    if wait_ms > 0 {
        shared.disconnects.note(peer, None, &DisconnectReason::TooOften);
        let held = tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            drop(stream);
        });
        return shared.gate.add_held(held.abort_handle());
    }
    let info = Box::new(ConnectionInfo {
        listener: Arc::clone(name),
        peer: SocketAddr::new(ip, peer.port()),
        local,
        identity: Identity::anonymous(),
        software: None,
    });
    enter(shared, origin, Socket::Tcp(stream), info, true);
}

/// Serves a connection in a task of its own. A connection beyond the limits is served as a guest. With `logs_in`,
/// the client first completes the TLS and SASL that its listener requires.
fn enter(
    shared: &Arc<ServerState>,
    origin: ConnectionOrigin,
    socket: Socket,
    mut info: Box<ConnectionInfo>,
    logs_in: bool,
) {
    let config = shared.driver.config();
    // If brokers share their listener with clients, only a connection's first Fetch shows that it is a follower's.
    let is_for_brokers = config.listeners.len() > 1
        && !config.cluster.is_alone()
        && *info.listener == *config.cluster.between_brokers.name;
    let entered = shared
        .gate
        .enter(origin, &config)
        .or_else(|exceeded_limit| match origin {
            ConnectionOrigin::Client(ip) if is_for_brokers => {
                shared.gate.enter(ConnectionOrigin::BrokerListener(ip), &config)
            }
            _ => Err(exceeded_limit),
        });
    let (pass, exceeded_limit) = match entered {
        Ok(pass) => (Some(pass), None),
        Err(close_reason) => (None, Some(close_reason)),
    };
    let (own, is_guest, ip) = (Arc::clone(shared), exceeded_limit.is_some(), info.peer.ip());
    let task = tokio::spawn(async move {
        let _pass = pass;
        let entered = match logs_in {
            // On the heap, so that an established connection keeps no memory for its login.
            true => Box::pin(login::enter(&own, socket, &mut info)).await,
            false => Ok((socket, None)),
        };
        match entered {
            Ok((socket, renewal)) => {
                Session::new(own, socket, info, renewal, exceeded_limit)
                    .serve()
                    .await
            }
            Err(close_reason) => own.disconnects.note(info.peer, None, &close_reason),
        }
    });
    if is_guest {
        shared.gate.add_guest(ip, task.abort_handle(), &config);
    }
}

/// Connects to the broker from inside its process. Clients of a pipe are served like those of its listener, and may do
/// everything unless the pipe acts for a user.
#[derive(Clone)]
pub struct Pipe {
    shared: Arc<ServerState>,
    listener: Arc<str>,
    local: SocketAddr,
    peer: IpAddr,
    identity: Identity,
    logs_in: bool,
}

impl std::fmt::Debug for Pipe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Pipe({})", self.address())
    }
}

impl Pipe {
    /// A pipe to the listener of this name, which is bound to this address.
    pub(super) fn new(shared: &Arc<ServerState>, listener: &str, bound: SocketAddr) -> Pipe {
        // The client connects to the address that Metadata returns, which may not be "all addresses".
        let ip = match bound.ip() {
            IpAddr::V4(ip) if !ip.is_unspecified() => IpAddr::V4(ip),
            IpAddr::V6(ip) if !ip.is_unspecified() => IpAddr::V6(ip),
            _ => IpAddr::V4(Ipv4Addr::LOCALHOST),
        };
        Pipe {
            shared: Arc::clone(shared),
            listener: listener.into(),
            local: SocketAddr::new(ip, bound.port()),
            peer: IpAddr::V4(Ipv4Addr::LOCALHOST),
            identity: Identity::ourselves(),
            logs_in: false,
        }
    }

    /// The same pipe for clients that log in by SASL first, as over the network.
    #[must_use]
    pub(super) fn for_logins(self) -> Pipe {
        Pipe {
            identity: Identity::anonymous(),
            logs_in: true,
            ..self
        }
    }

    /// The same pipe for a client at this address, which access rules may name.
    #[must_use]
    pub fn for_client_at(&self, peer: IpAddr) -> Pipe {
        Pipe { peer, ..self.clone() }
    }

    /// The settings with which a Kafka client reaches the same listener of other brokers. They contain the broker's own
    /// key and login only if this pipe is the broker's own.
    pub(crate) fn elsewhere(&self) -> BTreeMap<String, String> {
        let config = self.shared.driver.config();
        let security = &config.security;
        match security.visitors.get(&*self.listener) {
            _ if self.is_of_node(&config) => security.nodes.brokers.0.clone(),
            Some(settings) => settings.0.clone(),
            None => BTreeMap::new(),
        }
    }

    /// A dialer with the settings of [`Pipe::elsewhere`], and with the stores that this broker's listener has accepted.
    ///
    /// # Errors
    /// If the settings or the stores cannot be used.
    pub async fn dialer(&self) -> io::Result<SecureDialer> {
        let driver = &self.shared.driver;
        let config = driver.config();
        if self.is_of_node(&config) {
            return Ok(driver
                .peers
                .dialers
                .dialer(&config.security.nodes, Channel::Coordinator)
                .await);
        }
        let stores = self
            .shared
            .certificates
            .stores(&self.listener)
            .map_err(io::Error::other)?;
        let trusted = stores.map(|stores| stores.trusted().to_vec()).unwrap_or_default();
        let settings = self.elsewhere();
        // Without a trust store, this reads the system's.
        let make = move || SecureDialer::with_stores(&settings, KeyStores::new(None, trusted));
        tokio::task::spawn_blocking(make).await?.map_err(io::Error::other)
    }

    /// Whether other brokers take this pipe's clients for this node.
    fn is_of_node(&self, config: &BrokerConfig) -> bool {
        self.identity == Identity::ourselves() && *self.listener == *config.cluster.between_brokers.name
    }

    /// The same pipe with the rights of another user.
    #[must_use]
    pub fn acting_for(&self, identity: Identity) -> Pipe {
        Pipe {
            identity,
            ..self.clone()
        }
    }

    /// The first frame on a connection with this broker's own login, after which another broker serves it like a client
    /// of this pipe.
    ///
    /// # Errors
    /// If a name is too long for the protocol.
    pub fn introduction(&self) -> io::Result<Vec<u8>> {
        let request = relay::introduction(&self.info());
        let parts = klamm_protocol::frame::encode_request(relay::INTRODUCTION, 0, 0, None, &request);
        Ok(parts.map_err(io::Error::other)?.concat())
    }

    /// This broker's address in its responses to clients of the pipe. A client that is directed to this
    /// address may open a pipe instead.
    pub fn address(&self) -> String {
        let config = self.shared.driver.config();
        let own = config
            .listeners
            .iter()
            .find(|listener| *listener.name == *self.listener);
        let (host, port) = own.map_or_else(
            || (self.local.ip().to_string(), self.local.port()),
            |own| own.advertised(self.local),
        );
        if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        }
    }

    /// Waits until the broker at this address is fenced. One that is fenced already has to return first, since this
    /// node's metadata may be behind.
    pub async fn next_fencing(self, address: String) {
        let (host, port) = address.rsplit_once(':').unwrap_or_default();
        let (host, port) = (host.trim_matches(['[', ']']), port.parse());
        let driver = &self.shared.driver;
        let (mut changes, mut was_live) = (driver.changes.subscribe(), false);
        loop {
            let is_live = (driver.image().brokers())
                .filter(|broker| !broker.fenced)
                .flat_map(|broker| &broker.endpoints)
                .any(|endpoint| Ok(endpoint.port) == port && *endpoint.host == *host);
            if was_live && !is_live {
                return;
            }
            was_live = is_live;
            // No error: the sender lives in `self`.
            let _ = changes.changed().await;
        }
    }

    /// Opens a connection, once the broker is registered.
    ///
    /// # Errors
    /// When there are no descriptors.
    pub async fn open(&self) -> io::Result<UnixStream> {
        self.shared.driver.registered().await;
        let (ours, theirs) = UnixStream::pair()?;
        let (socket, info) = (Socket::Pipe(theirs), Box::new(self.info()));
        enter(&self.shared, ConnectionOrigin::Pipe, socket, info, self.logs_in);
        Ok(ours)
    }

    fn info(&self) -> ConnectionInfo {
        ConnectionInfo {
            listener: Arc::clone(&self.listener),
            peer: SocketAddr::new(self.peer, 0),
            local: self.local,
            identity: self.identity.clone(),
            software: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_taken_port_says_what_to_do() {
        let mut config = BrokerConfig::default();
        config.listeners[0].host = "127.0.0.1".into();
        config.listeners[0].port = 0;
        let bound = BoundListeners::bind(&config).unwrap();
        config.listeners[0].port = bound.addresses()[0].1.port();
        let message = BoundListeners::bind(&config).err().unwrap().to_string();
        assert!(
            message.contains("already in use") && message.contains("127.0.0.1:"),
            "{message}"
        );
    }
}
