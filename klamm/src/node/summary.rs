//! The summary that a node logs once it has started: where clients connect, where the console is, and where the data is.
//!
//! Its lines are ordinary log events, so they are JSON in a JSON log. Programs wait for lines with `listening on` and
//! `data directory`, and parse what follows, so the summary avoids these words.

use std::net::SocketAddr;
use std::path::PathBuf;

use klamm_broker::config::{BrokerConfig, Listener};

use crate::admin;
use crate::parts::PortStatus;
use crate::settings::load::LOOPBACK_LISTENER;

/// Logs the summary. `bound` has the address of each listener, by its name.
pub(crate) fn log(config: &BrokerConfig, bound: &[(String, SocketAddr)], admin_port: &PortStatus) {
    for listener in &config.listeners {
        if let Some((_, address)) = bound.iter().find(|(name, _)| *name == listener.name) {
            tracing::info!("clients connect to: {}", bootstrap_address(listener, *address));
            tracing::info!("advertised address: {}", advertised_address(listener, *address));
        }
    }
    if config.values.find("listeners").0 == Some(LOOPBACK_LISTENER) {
        tracing::info!(
            "to admit other machines: set listeners=PLAINTEXT://:9092, and add logins as in docs/operate/security.md"
        );
    }
    if config.listeners.is_empty() {
        tracing::info!("clients connect to: the brokers, as this node is only a controller");
    }
    let name = if cfg!(feature = "console") {
        "console"
    } else {
        "health and metrics"
    };
    tracing::info!("{name}: {}", admin_urls(admin_port));
    tracing::info!("data: {}", directories(config));
}

fn bootstrap_address(listener: &Listener, bound: SocketAddr) -> String {
    let (name, protocol) = (&listener.name, listener.protocol.name());
    let kind = match name == protocol {
        true => name.clone(),
        false => format!("listener {name}, {protocol}"),
    };
    match bound.ip() {
        ip if ip.is_unspecified() => {
            format!(
                "localhost:{} ({kind}), or any other address of this machine",
                bound.port()
            )
        }
        ip if ip.is_loopback() => format!("{bound} ({kind}), from this machine only"),
        _ => format!("{bound} ({kind})"),
    }
}

/// The address in Metadata. A client that cannot reach it connects at first, and then times out.
fn advertised_address(listener: &Listener, bound: SocketAddr) -> String {
    let (_, port) = listener.advertised(bound);
    match &listener.advertised_host {
        Some(host) => {
            let host = if host.contains(':') {
                format!("[{host}]")
            } else {
                host.clone()
            };
            format!("{host}:{port}, which clients must be able to reach (advertised.listeners)")
        }
        None => {
            format!("the IP address that a client has connected to, with port {port} (advertised.listeners)")
        }
    }
}

fn admin_urls(status: &PortStatus) -> String {
    let urls = |listeners: &[klamm_http::Listener]| {
        let urls = listeners.iter().cloned().map(|mut listener| {
            // A browser cannot open "every address".
            if ["", "0.0.0.0", "::"].contains(&listener.host.as_str()) {
                "localhost".clone_into(&mut listener.host);
            }
            listener.to_string()
        });
        Vec::from_iter(urls).join(", ")
    };
    match status {
        PortStatus::Open(listeners) => urls(listeners),
        PortStatus::OtherNode(listeners) => {
            format!("{}, served by another node on this machine", urls(listeners))
        }
        PortStatus::Failed => format!(
            "not available, as its port could not be opened ({})",
            admin::LISTENERS
        ),
        PortStatus::Off => format!("off, as {} is empty", admin::LISTENERS),
    }
}

/// Absolute paths, since the reader of a log rarely knows the working directory.
fn directories(config: &BrokerConfig) -> String {
    let absolute = |dir: &PathBuf| {
        std::path::absolute(dir)
            .unwrap_or_else(|_| dir.clone())
            .display()
            .to_string()
    };
    let logs = Vec::from_iter(config.log_dirs.iter().map(absolute)).join(", ");
    match config.log_dirs.contains(&config.metadata_log_dir) {
        true => logs,
        false => format!(
            "{logs}, and the metadata log in {}",
            absolute(&config.metadata_log_dir)
        ),
    }
}
