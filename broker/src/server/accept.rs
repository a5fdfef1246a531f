//! Listeners: binding them, and accepting connections.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use klamm_client::SettingError;
use klamm_security::Identity;
use klamm_security::quota::{Ledger, QuotaKey};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixStream};
use tokio::task::AbortHandle;

use super::certificates::{CertificateError, Certificates};
use super::closing::{Ending, RemoteEnd};
use super::driver::Driver;
use super::login;
use super::peers::Peers;
use super::session;
use super::socket::Socket;
use crate::ConnectionInfo;
use crate::config::{BrokerConfig, Listener};
use crate::login::{LoginRules, Renewal};
use crate::relay;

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
pub struct Bound {
    listeners: Vec<(String, SocketAddr, TcpListener)>,
    certificates: Certificates,
    peers: Peers,
}

impl Bound {
    /// Binds all listeners of a broker. Must be called inside a runtime.
    ///
    /// # Errors
    /// The first listener without a usable key, or whose address cannot be listened on.
    pub fn bind(config: &BrokerConfig) -> Result<Bound, BindError> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_ms = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
        let certificates = Certificates::load(&config.security, now_ms)?;
        let peers = Peers::new(&config.security.nodes)?;
        let mut listeners = Vec::with_capacity(config.listeners.len());
        // Bind the client listeners first: a pipe uses the first one.
        for listener in config
            .listeners
            .iter()
            .chain(&config.cluster.controller_listeners)
        {
            let bound = bind(listener, config.network.backlog)?;
            let address = bound.local_addr().map_err(|error| explain(listener, error))?;
            listeners.push((listener.name.clone(), address, bound));
        }
        Ok(Bound {
            listeners,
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

    pub(super) fn into_parts(self) -> (Vec<(String, TcpListener)>, Certificates, Peers) {
        let listeners = self
            .listeners
            .into_iter()
            .map(|(name, _, listener)| (name, listener));
        (listeners.collect(), self.certificates, self.peers)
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

/// Counts connections by address.
#[derive(Default)]
pub(super) struct ConnectionQuotas {
    inside: Mutex<ConnectionCounts>,
}

#[derive(Default)]
struct ConnectionCounts {
    clients: usize,
    nodes: usize,
    pipes: usize,
    by_origin: BTreeMap<ConnectionOrigin, usize>,
    /// Connections beyond the limits, the oldest first.
    guests: VecDeque<AbortHandle>,
    /// The recent connection rate of each address that has a quota.
    opened: Ledger,
    /// Connections beyond such a quota that wait to be closed, the oldest first.
    held: VecDeque<AbortHandle>,
}

/// The maximum number of guests: connections accepted beyond the limits. A guest may only send the requests
/// that change a limit. Without guests, a limit that is too low would lock out the operator too. A new guest
/// displaces the oldest.
const GUESTS_MAX: usize = 8;

/// The maximum number of over-quota connections that stay open for a while. If the broker closed them at
/// once, their clients would reconnect at once.
const HELD_MAX: usize = 100;

/// Connections of other nodes that are accepted even if clients have taken all descriptors for connections. The broker
/// keeps descriptors in reserve for them.
const NODES_RESERVED: usize = 16;

/// Most connections on a controller's listeners. One address gets half of them, so that it cannot keep the nodes out.
const NODES_MAX: usize = 4096;

/// Where a connection comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ConnectionOrigin {
    /// A listener for clients.
    Client(IpAddr),
    /// A controller's listener.
    Node(IpAddr),
    /// This process.
    Pipe,
}

impl ConnectionCounts {
    /// The counter of all connections of this kind.
    fn count(&mut self, origin: ConnectionOrigin) -> &mut usize {
        match origin {
            ConnectionOrigin::Client(_) => &mut self.clients,
            ConnectionOrigin::Node(_) => &mut self.nodes,
            ConnectionOrigin::Pipe => &mut self.pipes,
        }
    }

    /// The descriptors that are left for connections of clients, open ones included.
    fn descriptors(&self, config: &BrokerConfig) -> usize {
        let others = self.pipes + self.nodes.saturating_sub(NODES_RESERVED);
        config.connections_possible.saturating_sub(others)
    }
}

impl ConnectionQuotas {
    /// Counts a connection, unless there are too many. `max.connections` applies to clients alone.
    fn enter(
        self: &Arc<Self>,
        origin: ConnectionOrigin,
        config: &BrokerConfig,
    ) -> Result<ConnectionPermit, Ending> {
        let limits = &config.network;
        let mut inside = self.inside();
        let is_reserved = matches!(origin, ConnectionOrigin::Node(_)) && inside.nodes < NODES_RESERVED;
        if inside.clients >= inside.descriptors(config) && !is_reserved {
            return Err(Ending::NoDescriptors);
        }
        let of_origin = inside.by_origin.get(&origin).copied().unwrap_or(0);
        match origin {
            ConnectionOrigin::Client(_) if inside.clients >= limits.max_connections => {
                return Err(Ending::TooMany);
            }
            ConnectionOrigin::Client(ip) => {
                let special = limits.max_connections_per_ip_overrides.get(&ip.to_string());
                if of_origin >= special.copied().unwrap_or(limits.max_connections_per_ip) {
                    return Err(Ending::TooManyOfIp);
                }
            }
            ConnectionOrigin::Node(_) => {
                let most = (config.connections_possible / 4).clamp(2 * NODES_RESERVED, NODES_MAX);
                if inside.nodes >= most || of_origin >= most / 2 {
                    return Err(Ending::TooManyNodes);
                }
            }
            ConnectionOrigin::Pipe => {}
        }
        inside.by_origin.insert(origin, of_origin + 1);
        *inside.count(origin) += 1;
        let gate = Arc::clone(self);
        Ok(ConnectionPermit { gate, origin })
    }

    /// The number of client connections that the broker would still accept, and their maximum.
    pub(super) fn places(&self, config: &BrokerConfig) -> (usize, usize) {
        let inside = self.inside();
        let most = inside.descriptors(config).min(config.network.max_connections);
        (most.saturating_sub(inside.clients), most)
    }

    /// How long an address that opens connections faster than its quota allows has to wait (KIP-612); 0 if it need not.
    fn wait_ms(&self, ip: IpAddr, driver: &Driver) -> u64 {
        let Some(limit) = driver.image().security.quotas.connections(ip) else {
            return 0;
        };
        let key = QuotaKey::Connection;
        let at_once = driver.config().security.bursts.seconds(key);
        let now_ms = driver.now().elapsed_ms;
        let opened = &mut self.inside().opened;
        let wait_ms = opened.wait_ms(key, &limit, now_ms, at_once);
        if wait_ms == 0 {
            opened.charge(key, limit, 1.0, now_ms, at_once);
        }
        wait_ms
    }

    /// Notes the task that serves a connection beyond the limits.
    fn add_guest(&self, task: AbortHandle) {
        add(&mut self.inside().guests, GUESTS_MAX, task);
    }

    fn inside(&self) -> MutexGuard<'_, ConnectionCounts> {
        self.inside.lock().expect("nothing panics while it is held")
    }
}

/// Adds a task, and aborts the oldest if there are `most` already.
fn add(tasks: &mut VecDeque<AbortHandle>, most: usize, task: AbortHandle) {
    tasks.retain(|task| !task.is_finished());
    if tasks.len() == most
        && let Some(oldest) = tasks.pop_front()
    {
        oldest.abort();
    }
    tasks.push_back(task);
}

/// One counted connection; dropping it frees its slot.
struct ConnectionPermit {
    gate: Arc<ConnectionQuotas>,
    origin: ConnectionOrigin,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut inside = self.gate.inside();
        *inside.count(self.origin) -= 1;
        if let Some(count) = inside.by_origin.get_mut(&self.origin) {
            *count -= 1;
            if *count == 0 {
                inside.by_origin.remove(&self.origin);
            }
        }
    }
}

/// Accepts connections of one listener, for ever. Clients wait in the backlog until the broker is registered.
/// Other nodes do not wait: the broker cannot register without them.
pub(super) async fn accept(
    listener: TcpListener,
    name: String,
    driver: Arc<Driver>,
    gate: Arc<ConnectionQuotas>,
) {
    let name: Arc<str> = name.into();
    if !driver.config().cluster.is_for_nodes(&name) {
        driver.registered().await;
    }
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                admit(stream, peer, &name, &driver, &gate);
                // Unfinished logins may use half of the connections, but a login displaces another only when
                // their tasks run. Without this yield, a flood of connections could take all slots first.
                let (left, most) = gate.places(&driver.config());
                if left < most / 2 {
                    tokio::task::yield_now().await;
                }
            }
            Err(error) if is_of_the_client(&error) => {}
            Err(error) => {
                tracing::warn!("cannot accept connections for now: {error}");
                tokio::time::sleep(EXHAUSTED_PAUSE).await;
            }
        }
    }
}

/// Whether the client gave up before it was accepted.
fn is_of_the_client(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted
    )
}

fn admit(
    stream: TcpStream,
    peer: SocketAddr,
    name: &Arc<str>,
    driver: &Arc<Driver>,
    gate: &Arc<ConnectionQuotas>,
) {
    // Both calls fail only if the client is gone already.
    let Ok(local) = stream.local_addr() else { return };
    if stream.set_nodelay(true).is_err() {
        return;
    }
    let ip = peer.ip().to_canonical();
    let (origin, wait_ms) = match driver.config().cluster.is_for_nodes(name) {
        true => (ConnectionOrigin::Node(ip), 0),
        false => (ConnectionOrigin::Client(ip), gate.wait_ms(ip, driver)),
    };
    if wait_ms > 0 {
        let (address, software) = (peer, None);
        driver
            .endings
            .note(&RemoteEnd { address, software }, &Ending::TooOften);
        let held = tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            drop(stream);
        });
        return add(&mut gate.inside().held, HELD_MAX, held.abort_handle());
    }
    let arrival = Arrival::Network {
        stream,
        listener: Arc::clone(name),
        peer: SocketAddr::new(ip, peer.port()),
        local,
    };
    enter(origin, arrival, driver, gate);
}

/// A connection whose client is not known yet.
enum Arrival {
    /// From the network: the listener may require a login.
    Network {
        stream: TcpStream,
        listener: Arc<str>,
        peer: SocketAddr,
        local: SocketAddr,
    },
    /// From inside the process. The client is known, unless it has to log in.
    Pipe {
        stream: UnixStream,
        info: Box<ConnectionInfo>,
        logs_in: bool,
    },
}

type Admitted = (Socket, ConnectionInfo, Option<(LoginRules, Box<Renewal>)>);

impl Arrival {
    /// Performs the login, if the listener requires one. Logs the reason and returns `None` if it fails.
    async fn log_in(self, driver: &Arc<Driver>) -> Option<Admitted> {
        let note = |peer: SocketAddr, ending: &Ending| {
            let (address, software) = (peer, None);
            driver.endings.note(&RemoteEnd { address, software }, ending);
        };
        let (stream, listener, peer, local) = match self {
            Arrival::Pipe {
                stream,
                info,
                logs_in: false,
            } => return Some((Socket::Pipe(stream), *info, None)),
            Arrival::Pipe { stream, mut info, .. } => {
                let entered = login::enter_inside(driver, stream, &info.listener, info.peer).await;
                let entered = entered.inspect_err(|ending| note(info.peer, ending)).ok()?;
                info.identity = entered.identity;
                return Some((entered.socket, *info, entered.renewal));
            }
            Arrival::Network {
                stream,
                listener,
                peer,
                local,
            } => (stream, listener, peer, local),
        };
        let entered = login::enter(driver, stream, &listener, peer).await;
        let entered = entered.inspect_err(|ending| note(peer, ending)).ok()?;
        let software = entered.introduction;
        let info = ConnectionInfo {
            listener,
            peer,
            local,
            identity: entered.identity,
            software: software.map(|told| (told.client_software_name, told.client_software_version)),
        };
        Some((entered.socket, info, entered.renewal))
    }
}

/// Serves a connection in a task of its own; as a guest if there are too many.
fn enter(origin: ConnectionOrigin, arrival: Arrival, driver: &Arc<Driver>, gate: &Arc<ConnectionQuotas>) {
    let (pass, beyond) = match gate.enter(origin, &driver.config()) {
        Ok(pass) => (Some(pass), None),
        Err(ending) => (None, Some(ending)),
    };
    let driver = Arc::clone(driver);
    let is_guest = beyond.is_some();
    let task = tokio::spawn(async move {
        let _pass = pass;
        // On the heap, so that an established connection keeps no memory for its login.
        if let Some((socket, info, renewal)) = Box::pin(arrival.log_in(&driver)).await {
            session::serve(driver, socket, info, renewal, beyond).await;
        }
    });
    if is_guest {
        gate.add_guest(task.abort_handle());
    }
}

/// Connects to the broker from inside its process. Clients of a pipe are served like those of its listener, and may do
/// everything unless the pipe acts for a user.
#[derive(Clone)]
pub struct Pipe {
    driver: Arc<Driver>,
    gate: Arc<ConnectionQuotas>,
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
    pub(super) fn new(
        driver: Arc<Driver>,
        gate: Arc<ConnectionQuotas>,
        listener: &str,
        bound: SocketAddr,
    ) -> Pipe {
        // The client connects to the address that Metadata returns, which may not be "all addresses".
        let ip = match bound.ip() {
            IpAddr::V4(ip) if !ip.is_unspecified() => IpAddr::V4(ip),
            IpAddr::V6(ip) if !ip.is_unspecified() => IpAddr::V6(ip),
            _ => IpAddr::V4(Ipv4Addr::LOCALHOST),
        };
        Pipe {
            driver,
            gate,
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
    pub fn elsewhere(&self) -> BTreeMap<String, String> {
        let config = self.driver.config();
        let security = &config.security;
        let is_ours =
            self.identity == Identity::ourselves() && *self.listener == *config.cluster.between_brokers.name;
        match security.visitors.get(&*self.listener) {
            _ if is_ours => security.nodes.brokers.0.clone(),
            Some(settings) => settings.0.clone(),
            None => BTreeMap::new(),
        }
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
        let request = relay::introduction(&ConnectionInfo {
            listener: Arc::clone(&self.listener),
            peer: SocketAddr::new(self.peer, 0),
            local: self.local,
            identity: self.identity.clone(),
            software: None,
        });
        let parts = klamm_protocol::frame::encode_request(relay::INTRODUCTION, 0, 0, None, &request);
        Ok(parts.map_err(io::Error::other)?.concat())
    }

    /// This broker's address in its responses to clients of the pipe. A client that is directed to this
    /// address may open a pipe instead.
    pub fn address(&self) -> String {
        let config = self.driver.config();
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

    /// Opens a connection, once the broker is registered.
    ///
    /// # Errors
    /// When there are no descriptors.
    pub async fn open(&self) -> io::Result<UnixStream> {
        self.driver.registered().await;
        let (ours, theirs) = UnixStream::pair()?;
        let info = ConnectionInfo {
            listener: Arc::clone(&self.listener),
            peer: SocketAddr::new(self.peer, 0),
            local: self.local,
            identity: self.identity.clone(),
            software: None,
        };
        let arrival = Arrival::Pipe {
            stream: theirs,
            info: Box::new(info),
            logs_in: self.logs_in,
        };
        enter(ConnectionOrigin::Pipe, arrival, &self.driver, &self.gate);
        Ok(ours)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_limited_by_address_and_in_all() {
        let gate = Arc::new(ConnectionQuotas::default());
        let mut limits = BrokerConfig::default();
        limits.network.max_connections = 3;
        limits.network.max_connections_per_ip = 1;
        limits
            .network
            .max_connections_per_ip_overrides
            .insert("192.0.2.2".into(), 2);
        let [one, two, three] = [1, 2, 3].map(|last| ConnectionOrigin::Client([192, 0, 2, last].into()));
        let first = gate.enter(one, &limits).unwrap();
        assert!(matches!(gate.enter(one, &limits), Err(Ending::TooManyOfIp)));
        let _second = gate.enter(two, &limits).unwrap();
        let _third = gate.enter(two, &limits).unwrap();
        assert!(matches!(gate.enter(three, &limits), Err(Ending::TooMany)));
        let pipe = gate.enter(ConnectionOrigin::Pipe, &limits);
        assert!(pipe.is_ok(), "what comes from inside takes no place from clients");
        drop(pipe);
        limits.connections_possible = 3;
        assert!(matches!(gate.enter(three, &limits), Err(Ending::NoDescriptors)));
        drop(first);
        assert!(gate.enter(three, &limits).is_ok());
    }

    #[test]
    fn a_flood_on_one_port_keeps_neither_nodes_nor_clients_out() {
        let limits = BrokerConfig {
            connections_possible: 400,
            ..BrokerConfig::default()
        };
        let [hostile, honest] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        for (flood, passes, other) in [
            (
                ConnectionOrigin::Node(hostile),
                50,
                ConnectionOrigin::Node(honest),
            ),
            (
                ConnectionOrigin::Node(hostile),
                50,
                ConnectionOrigin::Client(honest),
            ),
            (
                ConnectionOrigin::Client(hostile),
                400,
                ConnectionOrigin::Node(honest),
            ),
        ] {
            let gate = Arc::new(ConnectionQuotas::default());
            let held: Vec<_> = (0..1000)
                .filter_map(|_| gate.enter(flood, &limits).ok())
                .collect();
            assert_eq!(held.len(), passes);
            assert!(gate.enter(other, &limits).is_ok(), "{other:?} beside {flood:?}");
        }
    }

    #[tokio::test]
    async fn of_the_connections_beyond_the_limits_the_oldest_makes_place() {
        let gate = ConnectionQuotas::default();
        let guests: Vec<_> = (0..GUESTS_MAX + 2)
            .map(|_| tokio::spawn(std::future::pending::<()>()))
            .inspect(|guest| gate.add_guest(guest.abort_handle()))
            .collect();
        for (number, guest) in guests.into_iter().enumerate() {
            if number < 2 {
                assert!(guest.await.unwrap_err().is_cancelled());
            } else {
                assert!(!guest.is_finished());
                guest.abort();
            }
        }
    }

    #[tokio::test]
    async fn a_taken_port_says_what_to_do() {
        let mut config = BrokerConfig::default();
        config.listeners[0].host = "127.0.0.1".into();
        config.listeners[0].port = 0;
        let bound = Bound::bind(&config).unwrap();
        config.listeners[0].port = bound.addresses()[0].1.port();
        let message = Bound::bind(&config).err().unwrap().to_string();
        assert!(
            message.contains("already in use") && message.contains("127.0.0.1:"),
            "{message}"
        );
    }
}
