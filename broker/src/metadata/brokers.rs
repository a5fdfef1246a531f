//! The addresses of brokers.

use klamm_consensus::{Broker, MetadataImage};
use klamm_protocol::Str;
use klamm_protocol::ids::BrokerId;

use crate::ConnectionInfo;
use crate::config::BrokerConfig;
use crate::context::Context;
use crate::metadata::unreachable_brokers::UnreachableBrokers;
use crate::peers::Peer;

/// The name of its software that `klamm_client` reports in ApiVersions.
pub(crate) const OWN_CLIENT: &str = "klamm";

/// A broker and its address for clients.
pub(crate) struct BrokerAddress {
    pub id: i32,
    pub host: Str,
    pub port: i32,
    pub rack: Option<Str>,
    pub is_fenced: bool,
}

/// The brokers that Metadata and DescribeCluster list.
pub(crate) struct BrokerList {
    /// In the order of their ids. Never empty: librdkafka would drop all its addresses, and never connect again.
    pub brokers: Vec<BrokerAddress>,
    /// The one of them that takes admin requests.
    pub controller_id: i32,
}

impl BrokerList {
    /// The list for the client of a connection. `software` is the name of its library.
    ///
    /// Klamm's own tools take a listed broker for a running one, so they are not told of fenced brokers.
    pub(crate) fn new(
        cx: &Context,
        unreachable: &UnreachableBrokers,
        connection: &ConnectionInfo,
        software: &str,
    ) -> BrokerList {
        let keeps_fenced = software != OWN_CLIENT;
        let mut brokers = registered(cx, connection);
        let is_listed = |broker: &BrokerAddress| {
            !broker.is_fenced || (keeps_fenced && unreachable.stays_listed(cx, BrokerId(broker.id)))
        };
        let own_id = cx.config.node_id;
        if brokers.iter().any(is_listed) {
            brokers.retain(is_listed);
        } else if !keeps_fenced {
            brokers.retain(|broker| broker.id == own_id);
        }
        // If all brokers have stopped, other clients keep all addresses, as any of them may be the first to return.
        if brokers.is_empty() {
            brokers.push(unregistered_self(cx, connection));
        }
        // Each broker forwards admin requests to the controller. The client is connected to this one already.
        let preferred = brokers
            .iter()
            .min_by_key(|broker| (broker.is_fenced, broker.id != own_id));
        BrokerList {
            controller_id: preferred.expect("the list is not empty").id,
            brokers,
        }
    }

    pub(crate) fn contains(&self, id: BrokerId) -> bool {
        self.brokers
            .binary_search_by_key(&id.0, |broker| broker.id)
            .is_ok()
    }
}

/// The brokers with a listener of the same name as the one that this connection uses, also the fenced ones.
pub(crate) fn registered(cx: &Context, connection: &ConnectionInfo) -> Vec<BrokerAddress> {
    let brokers = cx.image.brokers();
    brokers
        .filter_map(|broker| address(cx, connection, broker))
        .collect()
}

/// The address of a broker for the client of a connection, unless that broker is fenced or lacks the client's listener.
pub(crate) fn live_address(cx: &Context, connection: &ConnectionInfo, id: BrokerId) -> Option<BrokerAddress> {
    address(cx, connection, cx.image.broker(id)?).filter(|address| !address.is_fenced)
}

fn address(cx: &Context, connection: &ConnectionInfo, broker: &Broker) -> Option<BrokerAddress> {
    let (host, port) = if cx.config.cluster.is_tunnelled(connection) {
        (localhost(broker.id), connection.local.port())
    } else if broker.id == cx.broker() {
        own_endpoint(cx, connection)?
    } else {
        let mut endpoints = broker.endpoints.iter();
        let endpoint = endpoints.find(|endpoint| *endpoint.name == *connection.listener)?;
        (endpoint.host.clone(), endpoint.port)
    };
    Some(BrokerAddress {
        id: broker.id.0,
        host,
        port: i32::from(port),
        rack: broker.rack.clone(),
        is_fenced: cx.is_fenced(broker),
    })
}

/// The host and port that this broker advertises for the listener of a connection.
fn own_endpoint(cx: &Context, connection: &ConnectionInfo) -> Option<(Str, u16)> {
    let mut listeners = cx.config.listeners.iter();
    let listener = listeners.find(|own| *own.name == *connection.listener)?;
    let (host, port) = listener.advertised(connection.local);
    Some((Str::from(host), port))
}

/// This broker, while the metadata image has no address for it.
fn unregistered_self(cx: &Context, connection: &ConnectionInfo) -> BrokerAddress {
    let local = connection.local;
    let advertised = own_endpoint(cx, connection).filter(|_| !cx.config.cluster.is_tunnelled(connection));
    let (host, port) =
        advertised.unwrap_or_else(|| (local.ip().to_canonical().to_string().into(), local.port()));
    BrokerAddress {
        id: cx.config.node_id,
        host,
        port: i32::from(port),
        rack: cx.config.rack.as_deref().map(Str::from),
        is_fenced: true,
    }
}

/// `localhost`, with the bits of a node id as capitals. Some clients (librdkafka 2.0) take two brokers with the same
/// address for one. They compare it exactly, while resolvers and certificates ignore the case.
fn localhost(id: BrokerId) -> Str {
    let spell = |(at, letter): (usize, char)| match (id.0 >> at) & 1 {
        0 => letter,
        _ => letter.to_ascii_uppercase(),
    };
    "localhost".char_indices().map(spell).collect::<String>().into()
}

/// The address at which this broker reaches another one.
pub(crate) fn peer(cx: &Context, id: BrokerId) -> Option<Peer> {
    peer_in(&cx.image, &cx.config, id)
}

/// Like [`peer`], for callers without a [`Context`].
pub(crate) fn peer_in(image: &MetadataImage, config: &BrokerConfig, id: BrokerId) -> Option<Peer> {
    let mut endpoints = image.broker(id)?.endpoints.iter();
    let endpoint = endpoints.find(|endpoint| *endpoint.name == *config.cluster.between_brokers.name)?;
    Some(Peer {
        id,
        host: endpoint.host.clone(),
        port: endpoint.port,
    })
}
