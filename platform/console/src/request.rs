//! What the HTTP server has found out about a request.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::http::request::Parts;
use klamm_http::Peer;

/// Without an address from the server, no visitor is trusted.
pub(crate) fn peer(head: &Parts) -> Peer {
    let nowhere = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
    head.extensions.get().copied().unwrap_or(Peer {
        address: nowhere,
        reached: nowhere.ip(),
        has_tls: false,
    })
}
