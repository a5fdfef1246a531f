//! Limits for the number of connections, and for how often an address opens one.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use klamm_security::quota::{QuotaKey, QuotaLedger};
use tokio::task::{self, AbortHandle};

use super::closing::DisconnectReason;
use super::driver::Driver;
use super::lock::lock;
use super::rates::ConnectionRates;
use crate::base::limits::{
    BROKER_CONNECTIONS_MAX, CONNECTION_BYTES, CONTROLLER_CONNECTIONS_MAX, GUESTS_MAX,
    THROTTLED_CONNECTIONS_MAX,
};
use crate::config::BrokerConfig;
use crate::state_memory::{EntryQuota, MemoryLedger, MemoryShare};

/// Counts connections by address.
#[derive(Default)]
pub(super) struct ConnectionQuotas {
    inside: Mutex<ConnectionCounts>,
    pub(super) rates: ConnectionRates,
}

#[derive(Default)]
struct ConnectionCounts {
    clients: usize,
    brokers: usize,
    nodes: usize,
    pipes: usize,
    memory: EntryQuota,
    by_origin: BTreeMap<ConnectionOrigin, usize>,
    /// Connections beyond the limits, the oldest first.
    guests: VecDeque<AbortHandle>,
    /// The same for the addresses of other nodes. Clients that retry would displace a follower before its first Fetch.
    node_guests: VecDeque<AbortHandle>,
    /// The addresses from which followers have fetched, the latest last.
    follower_addresses: VecDeque<IpAddr>,
    /// The recent connection rate of each address that has a quota.
    opened: QuotaLedger,
    /// Connections beyond that quota, which are closed after a delay; the oldest first.
    held: VecDeque<AbortHandle>,
}

/// Connections of other nodes that are accepted even if clients have taken all descriptors for connections. The broker
/// keeps descriptors in reserve for them.
const NODES_RESERVED: usize = 16;

/// How many addresses of followers are remembered.
const FOLLOWER_ADDRESSES_MAX: usize = 256;

/// Where a connection comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ConnectionOrigin {
    /// A listener for clients.
    Client(IpAddr),
    /// A follower, beyond the limits for clients (KIP-402). Within those, it counts as a client.
    Broker(IpAddr),
    /// The inter-broker listener, beyond those limits. Clients may use it too, so it gets half of the brokers' share.
    BrokerListener(IpAddr),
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
            ConnectionOrigin::Broker(_) | ConnectionOrigin::BrokerListener(_) => &mut self.brokers,
            ConnectionOrigin::Node(_) => &mut self.nodes,
            ConnectionOrigin::Pipe => &mut self.pipes,
        }
    }

    fn charge_memory(&mut self) {
        self.memory
            .set_count(self.clients + self.brokers + self.nodes + self.pipes);
    }

    /// The descriptors that are left for connections of clients, open ones included. Each needs memory too.
    fn descriptors(&self, config: &BrokerConfig) -> usize {
        let others = self.pipes
            + self.nodes.saturating_sub(NODES_RESERVED)
            + self.brokers.max(brokers_reserved(config));
        let possible = config.connections_possible.min(self.memory.entries_max());
        possible.saturating_sub(others)
    }
}

/// The descriptors that clients leave for other brokers.
fn brokers_reserved(config: &BrokerConfig) -> usize {
    match config.cluster.is_alone() {
        true => 0,
        false => (config.connections_possible / 8).min(BROKER_CONNECTIONS_MAX),
    }
}

impl ConnectionQuotas {
    pub(super) fn new(ledger: &MemoryLedger) -> ConnectionQuotas {
        let quotas = ConnectionQuotas::default();
        lock(&quotas.inside).memory =
            ledger.new_quota(MemoryShare::Connections, usize::MAX, CONNECTION_BYTES);
        quotas
    }

    /// Counts a connection, unless there are too many. `max.connections` applies to clients alone.
    pub(super) fn enter(
        self: &Arc<Self>,
        origin: ConnectionOrigin,
        config: &BrokerConfig,
    ) -> Result<ConnectionPermit, DisconnectReason> {
        let limits = &config.network;
        let mut inside = lock(&self.inside);
        let is_reserved = match origin {
            ConnectionOrigin::Node(_) => inside.nodes < NODES_RESERVED,
            ConnectionOrigin::Broker(_) => inside.brokers < brokers_reserved(config),
            ConnectionOrigin::BrokerListener(_) => inside.brokers < brokers_reserved(config) / 2,
            ConnectionOrigin::Client(_) | ConnectionOrigin::Pipe => false,
        };
        if inside.clients >= inside.descriptors(config) && !is_reserved {
            return Err(DisconnectReason::NoDescriptors);
        }
        let count_of = |origin| inside.by_origin.get(&origin).copied().unwrap_or(0);
        let of_origin = count_of(origin);
        match origin {
            ConnectionOrigin::Client(_) if inside.clients >= limits.max_connections => {
                return Err(DisconnectReason::TooMany);
            }
            ConnectionOrigin::Broker(_) if inside.brokers >= BROKER_CONNECTIONS_MAX => {
                return Err(DisconnectReason::TooMany);
            }
            ConnectionOrigin::BrokerListener(_) if inside.brokers >= BROKER_CONNECTIONS_MAX / 2 => {
                return Err(DisconnectReason::TooMany);
            }
            ConnectionOrigin::Client(ip)
            | ConnectionOrigin::Broker(ip)
            | ConnectionOrigin::BrokerListener(ip) => {
                let origins = [
                    ConnectionOrigin::Client(ip),
                    ConnectionOrigin::Broker(ip),
                    ConnectionOrigin::BrokerListener(ip),
                ];
                let of_ip: usize = origins.into_iter().map(count_of).sum();
                let special = limits.max_connections_per_ip_overrides.get(&ip.to_string());
                if of_ip >= special.copied().unwrap_or(limits.max_connections_per_ip) {
                    return Err(DisconnectReason::TooManyOfIp);
                }
            }
            ConnectionOrigin::Node(_) => {
                let most =
                    (config.connections_possible / 4).clamp(2 * NODES_RESERVED, CONTROLLER_CONNECTIONS_MAX);
                if inside.nodes >= most || of_origin >= most / 2 {
                    return Err(DisconnectReason::TooManyNodes);
                }
            }
            ConnectionOrigin::Pipe => {}
        }
        inside.by_origin.insert(origin, of_origin + 1);
        *inside.count(origin) += 1;
        inside.charge_memory();
        let gate = Arc::clone(self);
        Ok(ConnectionPermit { gate, origin })
    }

    /// The number of client connections that the broker would still accept, and their maximum.
    pub(super) fn places(&self, config: &BrokerConfig) -> (usize, usize) {
        let inside = lock(&self.inside);
        let most = inside.descriptors(config).min(config.network.max_connections);
        (most.saturating_sub(inside.clients), most)
    }

    /// How long an address that opens connections faster than its quota allows has to wait (KIP-612); 0 if it need not.
    pub(super) fn wait_ms(&self, ip: IpAddr, driver: &Driver) -> u64 {
        let Some(limit) = driver.image().security.quotas.connections(ip) else {
            return 0;
        };
        let key = QuotaKey::Connection;
        let at_once = driver.config().security.bursts.seconds(key);
        let now_ms = driver.clock.elapsed_ms();
        let opened = &mut lock(&self.inside).opened;
        let wait_ms = opened.wait_ms(key, &limit, now_ms, at_once);
        if wait_ms == 0 {
            opened.charge(key, limit, 1.0, now_ms, at_once);
        }
        wait_ms
    }

    /// Notes the task that serves a connection beyond the limits.
    pub(super) fn add_guest(&self, ip: IpAddr, task: AbortHandle, config: &BrokerConfig) {
        let mut inside = lock(&self.inside);
        // Each shard of each follower connects at once, and they must not displace each other during their logins.
        let node_guests_max = brokers_reserved(config)
            .saturating_sub(inside.brokers)
            .max(GUESTS_MAX);
        match inside.follower_addresses.contains(&ip)
            || inside.by_origin.contains_key(&ConnectionOrigin::Node(ip))
        {
            true => add(&mut inside.node_guests, node_guests_max, task),
            false => add(&mut inside.guests, GUESTS_MAX, task),
        }
    }

    /// Remembers the address of a follower.
    pub(super) fn note_follower(&self, ip: IpAddr) {
        let addresses = &mut lock(&self.inside).follower_addresses;
        addresses.retain(|known| *known != ip);
        if addresses.len() == FOLLOWER_ADDRESSES_MAX {
            addresses.pop_front();
        }
        addresses.push_back(ip);
    }

    pub(super) fn has_follower_at(&self, ip: IpAddr) -> bool {
        lock(&self.inside).follower_addresses.contains(&ip)
    }

    /// Keeps later guests from displacing the connection that this task serves.
    pub(super) fn remove_guest(&self, id: task::Id) {
        let mut inside = lock(&self.inside);
        inside.guests.retain(|guest| guest.id() != id);
        inside.node_guests.retain(|guest| guest.id() != id);
    }

    /// Notes the task that keeps a connection beyond its address's quota open.
    pub(super) fn add_held(&self, task: AbortHandle) {
        add(&mut lock(&self.inside).held, THROTTLED_CONNECTIONS_MAX, task);
    }
}

/// Adds a task, and aborts the oldest if there are `most` already.
fn add(tasks: &mut VecDeque<AbortHandle>, most: usize, task: AbortHandle) {
    tasks.retain(|task| !task.is_finished());
    if tasks.len() >= most
        && let Some(oldest) = tasks.pop_front()
    {
        oldest.abort();
    }
    tasks.push_back(task);
}

/// One counted connection; dropping it frees its slot.
pub(super) struct ConnectionPermit {
    gate: Arc<ConnectionQuotas>,
    origin: ConnectionOrigin,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut inside = lock(&self.gate.inside);
        *inside.count(self.origin) -= 1;
        inside.charge_memory();
        if let Some(count) = inside.by_origin.get_mut(&self.origin) {
            *count -= 1;
            if *count == 0 {
                inside.by_origin.remove(&self.origin);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_borrow_memory_while_it_is_free() {
        let ledger = MemoryLedger::new(crate::state_memory::MemoryLimit(Some(1 << 20)));
        let (gate, config) = (ConnectionQuotas::new(&ledger), BrokerConfig::default());
        assert_eq!(gate.places(&config), (64, 64));
        let _groups = ledger.meter_of(MemoryShare::Groups).new_charge(1 << 19);
        assert_eq!(gate.places(&config), (32, 32));
    }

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
        assert!(matches!(
            gate.enter(one, &limits),
            Err(DisconnectReason::TooManyOfIp)
        ));
        let _second = gate.enter(two, &limits).unwrap();
        let _third = gate.enter(two, &limits).unwrap();
        assert!(matches!(
            gate.enter(three, &limits),
            Err(DisconnectReason::TooMany)
        ));
        let pipe = gate.enter(ConnectionOrigin::Pipe, &limits);
        assert!(pipe.is_ok(), "what comes from inside takes no place from clients");
        drop(pipe);
        limits.connections_possible = 3;
        assert!(matches!(
            gate.enter(three, &limits),
            Err(DisconnectReason::NoDescriptors)
        ));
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

    #[test]
    fn brokers_are_admitted_beyond_the_limit_for_clients_but_not_beyond_their_own() {
        let (gate, ip) = (
            Arc::new(ConnectionQuotas::default()),
            IpAddr::from([192, 0, 2, 1]),
        );
        let mut limits = BrokerConfig {
            connections_possible: 100_000,
            ..BrokerConfig::default()
        };
        limits.network.max_connections = 3;
        let flood = |origin| {
            (0..2_000)
                .filter_map(|_| gate.enter(origin, &limits).ok())
                .collect::<Vec<_>>()
        };
        let held = [
            ConnectionOrigin::Client(ip),
            ConnectionOrigin::BrokerListener(ip),
            ConnectionOrigin::Broker(ip),
        ]
        .map(flood);
        assert_eq!(
            held.each_ref().map(Vec::len),
            [3, BROKER_CONNECTIONS_MAX / 2, BROKER_CONNECTIONS_MAX / 2]
        );
    }

    #[tokio::test]
    async fn of_the_connections_beyond_the_limits_the_oldest_makes_place() {
        let gate = ConnectionQuotas::default();
        let [client, follower] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        gate.note_follower(follower);
        let mut config = BrokerConfig::default();
        config.cluster.votes = false;
        let spared: Vec<_> = (0..2 * GUESTS_MAX)
            .map(|_| tokio::spawn(std::future::pending::<()>()))
            .inspect(|guest| gate.add_guest(follower, guest.abort_handle(), &config))
            .collect();
        let guests: Vec<_> = (0..GUESTS_MAX + 2)
            .map(|_| tokio::spawn(std::future::pending::<()>()))
            .inspect(|guest| gate.add_guest(client, guest.abort_handle(), &config))
            .collect();
        for (number, guest) in guests.into_iter().enumerate() {
            if number < 2 {
                assert!(guest.await.unwrap_err().is_cancelled());
            } else {
                assert!(!guest.is_finished());
                guest.abort();
            }
        }
        assert!(
            !spared.iter().any(|guest| guest.is_finished()),
            "neither clients nor other shards displace a follower"
        );
    }
}
