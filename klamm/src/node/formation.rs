//! Keeps a new node from forming a cluster of its own while its settings name another controller. Kafka's nodes find
//! each other by `controller.quorum.bootstrap.servers` (KIP-853), and Klamm's only by `controller.quorum.voters`.

use std::net::{IpAddr, ToSocketAddrs, UdpSocket};

use klamm_broker::config::{BrokerConfig, Listener};
use klamm_storage::log_dir::METADATA_DIR;

const BOOTSTRAP_SERVERS: &str = "controller.quorum.bootstrap.servers";
/// Bitnami's image passes this variable to `kafka-storage format --initial-controllers`.
const INITIAL_CONTROLLERS: &str = "KAFKA_INITIAL_CONTROLLERS";

/// Checks a node before its start. One that has formed its cluster already only gets a warning.
///
/// # Errors
/// The setting that names another controller, and what to do.
pub(crate) fn check(config: &BrokerConfig) -> Result<(), String> {
    let Some(named) = config
        .cluster
        .is_alone()
        .then(|| other_controller(config))
        .flatten()
    else {
        return Ok(());
    };
    // A node with metadata has formed its cluster. An unreadable directory passes too, as the start reports that error.
    if config
        .metadata_log_dir
        .join(METADATA_DIR)
        .try_exists()
        .unwrap_or(true)
    {
        tracing::warn!("{named}, but this node is a cluster of its own, with its own topics and records");
        return Ok(());
    }
    Err(format!(
        "{named}, which does not resolve to this node alone, and this node would be a cluster of its own: list all \
         controllers in controller.quorum.voters as id@host:port. For a single node, remove that setting"
    ))
}

/// The first setting that names another controller, as the beginning of a sentence.
fn other_controller(config: &BrokerConfig) -> Option<String> {
    let initial = std::env::var(INITIAL_CONTROLLERS).unwrap_or_default();
    let own_prefix = format!("{}@", config.node_id);
    if let Some(other) = entries(&initial).find(|entry| !entry.starts_with(&own_prefix)) {
        return Some(format!("{INITIAL_CONTROLLERS} names {other}"));
    }
    let is_own = |address: &str| {
        let Some((host, Ok(port))) = address.rsplit_once(':').map(|(host, port)| (host, port.parse())) else {
            return false;
        };
        let host = host.trim_matches(['[', ']']);
        let cluster = &config.cluster;
        cluster
            .voters
            .iter()
            .any(|own| own.host == host && own.port == port)
            || cluster
                .controller_listeners
                .iter()
                .any(|listener| leads_to(listener, host, port))
    };
    let other = entries(config.values.find(BOOTSTRAP_SERVERS).0?).find(|address| !is_own(address))?;
    Some(format!("{BOOTSTRAP_SERVERS} names {other}"))
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

/// Whether an address leads to this listener and to no other machine. One name may stand for all controllers.
fn leads_to(listener: &Listener, host: &str, port: u16) -> bool {
    let is_advertised = listener
        .advertised_host
        .as_ref()
        .is_some_and(|own| own.eq_ignore_ascii_case(host));
    if is_advertised && listener.advertised_port == Some(port) {
        return true;
    }
    let named = resolve(host);
    let is_bound = |ip: &IpAddr| {
        listener.host.is_empty()
            || resolve(&listener.host)
                .iter()
                .any(|own| own.is_unspecified() || own == ip)
    };
    // `localhost` may have an IPv6 address on a machine without IPv6.
    let is_local = |ip: &IpAddr| ip.is_loopback() || UdpSocket::bind((*ip, 0)).is_ok();
    // A name with several addresses of this machine may also stand for controllers that listen on the other ones.
    let ipv4_count = named.iter().filter(|ip| ip.is_ipv4()).count();
    let is_shared = ipv4_count > 1 && named.iter().any(|ip| ip.is_ipv4() && !is_bound(ip));
    port == listener.port && named.iter().any(is_bound) && named.iter().all(is_local) && !is_shared
}

/// The addresses of a host; none if the lookup fails.
fn resolve(host: &str) -> Vec<IpAddr> {
    let addresses = (host, 0).to_socket_addrs().into_iter().flatten();
    addresses.map(|address| address.ip()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::from_overrides;

    #[test]
    fn a_new_node_starts_alone_only_if_the_bootstrap_controller_is_itself() {
        for (listener, bootstrap, starts) in [
            (":9093", "", true),
            (":9093", "localhost:9093", true),
            ("0.0.0.0:9093", "127.0.0.1:9093", true),
            ("127.0.0.1:9093", "localhost:9093", true),
            ("[::1]:9093", "[::1]:9093", true),
            (":9193", "localhost:9093", false),
            ("127.0.0.2:9093", "127.0.0.1:9093", false),
            (":9093", "localhost", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let settings = [
                format!("listeners=PLAINTEXT://:9092,CONTROLLER://{listener}"),
                format!("{BOOTSTRAP_SERVERS}={bootstrap}"),
                format!("log.dirs={}", dir.path().display()),
            ];
            let config = klamm_broker::config::load(&from_overrides(&settings).unwrap(), None)
                .unwrap()
                .config;
            assert_eq!(check(&config).is_ok(), starts, "{settings:?}");
            std::fs::create_dir(dir.path().join(METADATA_DIR)).unwrap();
            assert_eq!(check(&config), Ok(()), "an existing directory, {settings:?}");
        }
    }
}
