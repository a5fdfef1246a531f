//! Forwards a request to the node that holds its consumer instance, so that a load balancer may choose any node.
//!
//! No table records where an instance is. A node queries all of its peers at [`HOLDS`], without a login, with a digest
//! of the cluster id, the user and the instance. Only the peer that holds the instance gets the request, with the
//! caller's credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Once};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use http_body_util::Full;
use klamm_client::Cluster;
use klamm_http::Listener;
use klamm_support::sync::lock;
use klamm_support::web::Client;
use klamm_support::{Tcp, outbound};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::config::Peers;
use crate::failure::{BUSY, ProxyError};
use crate::request::BufferedRequest;
use crate::response::{self, HandlerResult};

/// The path at which a node reports whether it holds the instance `?id=DIGEST`.
pub(crate) const HOLDS: &str = "/_klamm/holds";

/// The `Via` header of a forwarded request. Such a request is not forwarded again, and does not count as coming from
/// the peer's machine.
const VIA: &str = "1.1 klamm-proxy";

/// How long the peers have to report that they hold an instance.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// A peer that is silent for this long counts as dead, as its instances do in their groups.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The header with a random number of the node that sends a query.
const ASKER: &str = "klamm-asker";

pub(crate) fn is_forwarded(request: &BufferedRequest) -> bool {
    request.header(header::VIA) == Some(VIA)
}

/// A peer that holds an instance.
pub(crate) struct OwningPeer {
    listener: Listener,
    client: Client,
}

/// Finds the peer that holds an instance.
pub(crate) struct PeerFinder {
    peers: Peers,
    /// Files with the authorities of peers, beside those of the operating system.
    trusted: Vec<PathBuf>,
    /// The value of [`ASKER`], since a node is among its own peers.
    node: HeaderValue,
    /// Since when each peer has left all queries without a response. The empty name stands for the list of peers.
    silent_since: Mutex<BTreeMap<String, Instant>>,
}

impl PeerFinder {
    pub(crate) fn new(peers: Peers, truststore: Option<PathBuf>) -> PeerFinder {
        PeerFinder {
            trusted: peers.trusted.iter().cloned().chain(truststore).collect(),
            peers,
            node: RandomState::new().hash_one(0).into(),
            silent_since: Mutex::default(),
        }
    }

    pub(crate) fn has_peers(&self) -> bool {
        !self.peers.listed.is_empty() || self.peers.of_brokers.is_some()
    }

    /// Whether a query at [`HOLDS`] is from this node.
    pub(crate) fn is_own_query(&self, headers: &HeaderMap) -> bool {
        headers.get(ASKER) == Some(&self.node)
    }

    /// The other node that holds the instance with this digest.
    ///
    /// # Errors
    /// If a peer that may hold it has only just stopped responding.
    pub(crate) async fn holder(&self, id: &str) -> Result<Option<OwningPeer>, ProxyError> {
        let mut pending = BTreeSet::from([String::new()]);
        let find = async {
            let mut queries = JoinSet::new();
            let listeners = listeners(&self.peers).await;
            pending = listeners.iter().map(Listener::to_string).collect();
            for listener in listeners {
                let url = listener.to_string();
                let query = holds(
                    self.trusted.clone(),
                    listener,
                    format!("{HOLDS}?id={id}"),
                    self.node.clone(),
                );
                queries.spawn(async move { (url, query.await) });
            }
            while let Some(Ok((url, holder))) = queries.join_next().await {
                pending.remove(&url);
                lock(&self.silent_since).remove(&url);
                if holder.is_some() {
                    return holder;
                }
            }
            None
        };
        if let Ok(holder) = timeout(PEER_TIMEOUT, Box::pin(find)).await {
            if holder.is_none() {
                lock(&self.silent_since).clear();
            }
            return Ok(holder);
        }
        let mut silent_since = lock(&self.silent_since);
        silent_since.retain(|url, _| pending.contains(url));
        for url in pending {
            silent_since.entry(url).or_insert_with(Instant::now);
        }
        match silent_since.values().any(|since| since.elapsed() < SILENCE_MAX) {
            true => Err(ProxyError::new(
                BUSY,
                "a node that may hold this instance does not respond: try again",
            )),
            false => Ok(None),
        }
    }
}

async fn listeners(peers: &Peers) -> Vec<Listener> {
    let mut all = Vec::new();
    for listener in &peers.listed {
        // A certificate is for the name.
        if listener.tls {
            all.push(listener.clone());
        } else if let Ok(found) = tokio::net::lookup_host((listener.host.as_str(), listener.port)).await {
            let at = |address: SocketAddr| Listener {
                host: address.ip().to_string(),
                ..listener.clone()
            };
            all.extend(found.map(at));
        }
    }
    if let Some((options, own)) = &peers.of_brokers
        && let Ok(cluster) = Cluster::connect(options.clone()).await
    {
        let metadata = cluster.metadata();
        let hosts = metadata
            .brokers
            .values()
            .filter_map(|broker| broker.address.rsplit_once(':'));
        let hosts: BTreeSet<&str> = hosts.map(|(host, _)| host.trim_matches(['[', ']'])).collect();
        all.extend(hosts.into_iter().map(|host| Listener {
            host: host.to_owned(),
            ..own.clone()
        }));
    }
    all
}

async fn holds(
    trusted: Vec<PathBuf>,
    listener: Listener,
    path_and_query: String,
    node: HeaderValue,
) -> Option<OwningPeer> {
    let url = listener.to_string();
    let client = match url.strip_prefix("http://") {
        Some(address) => Client::new(address.to_owned(), Arc::new(Tcp)),
        None => {
            let trusted = tokio::task::spawn_blocking(move || outbound::authorities_with(&trusted));
            Client::of(&url.parse().ok()?, Some(trusted.await.ok()?)).ok()?
        }
    };
    let reply = client
        .stream(
            Request::get(path_and_query)
                .header(ASKER, node)
                .body(Full::default())
                .ok()?,
        )
        .await;
    let reply = reply.inspect_err(|problem| {
        static WARNING: Once = Once::new();
        tracing::debug!("the peer {url} cannot be asked: {problem}");
        // A peer that is down holds no instance, but this one runs.
        if problem.contains("certificate") {
            WARNING.call_once(|| {
                tracing::warn!("REST proxy: the instances of {url} are not found from here, and may be created twice: {problem}");
            });
        }
    });
    // Another program may respond to every path with success.
    let has_it = reply
        .ok()?
        .headers()
        .get(header::VIA)
        .is_some_and(|via| via == VIA);
    has_it.then_some(OwningPeer { listener, client })
}

/// Whether the network can read what is sent to a peer.
fn is_exposed(peer: &Listener) -> bool {
    !peer.tls && !peer.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// The response at [`HOLDS`].
pub(crate) fn holds_response(is_held: bool) -> HandlerResult {
    let mut reply = response::done()?;
    if is_held {
        reply
            .headers_mut()
            .insert(header::VIA, HeaderValue::from_static(VIA));
    }
    Ok(reply)
}

impl OwningPeer {
    /// Redirects the client to this peer, for a login that cannot be forwarded.
    pub(crate) fn redirect(&self, request: &BufferedRequest) -> HandlerResult {
        let path = request.head.uri.path_and_query().map_or("", |path| path.as_str());
        let mut reply = response::empty(StatusCode::TEMPORARY_REDIRECT)?;
        if let Ok(location) = format!("{}{path}", self.listener).parse() {
            reply.headers_mut().insert(header::LOCATION, location);
        }
        Ok(reply)
    }

    pub(crate) async fn forward(&self, original: &BufferedRequest) -> HandlerResult {
        if original.has_tls()
            && original.header(header::AUTHORIZATION).is_some()
            && is_exposed(&self.listener)
        {
            let message = format!(
                "the node {} holds this instance, and a login that came with TLS is not passed on without: list the \
                 peers with https, in klamm.proxy.peers or --peers",
                self.listener
            );
            return Err(ProxyError::new(BUSY, message));
        }
        let mut request = Request::new(Full::new(original.body.clone()));
        *request.method_mut() = original.head.method.clone();
        *request.uri_mut() = original
            .head
            .uri
            .path_and_query()
            .cloned()
            .map(Into::into)
            .unwrap_or_default();
        let headers = request.headers_mut();
        for name in [header::AUTHORIZATION, header::ACCEPT, header::CONTENT_TYPE] {
            for value in original.head.headers.get_all(&name) {
                headers.append(&name, value.clone());
            }
        }
        headers.insert(header::VIA, HeaderValue::from_static(VIA));
        let reply = self.client.stream(request).await.map_err(|problem| {
            let at = &self.listener;
            ProxyError::new(
                BUSY,
                format!("the node {at} holds this instance, and does not answer: {problem}"),
            )
        })?;
        Ok(reply.map(|body| response::without_length(Body::new(body))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_exposed_only_by_plain_http_to_another_machine() {
        let peers = klamm_http::parse_listeners(
            "http://10.0.0.1:1,http://b:1,https://b:1,http://127.0.0.1:1,http://[::1]:1",
        );
        let exposed = Vec::from_iter(peers.unwrap().iter().map(is_exposed));
        assert_eq!(exposed, [true, true, false, false, false]);
    }
}
