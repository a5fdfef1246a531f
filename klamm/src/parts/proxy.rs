//! The REST proxy beside the broker: its settings, and one server for each dialect.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use klamm_broker::config::BrokerConfig;
use klamm_broker::server::{Pipe, Server};
use klamm_handover::PROXY_MARK;
use klamm_http::{Listener, PlatformService, Settings, parse_listeners};
use klamm_proxy::{Access, Config, Dialect, OptionsFactory, Peers, ProtobufJson};
use klamm_registry::Schemas;
use klamm_storage::log_dir::META_FILE;

use super::{BrokerUsers, client_options};

pub(crate) const CLIENT_ID: &str = "klamm-proxy";
pub(crate) const LISTENERS: &str = "klamm.proxy.listeners";
const STRIMZI_LISTENERS: &str = "klamm.proxy.strimzi.listeners";

/// The proxies of a broker.
pub(crate) struct ProxyPlan {
    /// Each with the name of its setting.
    pub listeners: Vec<(Settings, &'static str)>,
    pub origins: Vec<String>,
    peers: Vec<Listener>,
    /// The brokers' trust store, since a key store often lacks its authority.
    truststore: Option<PathBuf>,
    creates_topics: bool,
    instance_timeout: Duration,
    protobuf_json: ProtobufJson,
    /// The directories that get the [`PROXY_MARK`].
    marked: Vec<PathBuf>,
}

/// Whether the log directories are new, or were made by a release with the proxy.
fn is_recent(config: &BrokerConfig) -> bool {
    let has = |file| config.log_dirs.iter().any(|dir| dir.join(file).exists());
    has(PROXY_MARK) || !has(META_FILE)
}

/// Whether a setting's default port stays closed. With log directories from before the proxy, the user may run
/// Confluent's proxy on that port.
pub(crate) fn is_port_withheld(config: &BrokerConfig, setting: &'static str) -> bool {
    setting == LISTENERS && config.values.set(setting).is_none() && !is_recent(config)
}

/// Reads the settings. Call it before the broker opens its directories.
pub(crate) fn plan(
    config: &BrokerConfig,
    settings: impl Fn(&'static str) -> Result<Settings, String>,
) -> Result<ProxyPlan, String> {
    let values = &config.values;
    let text = |name| values.find(name).0.unwrap_or_default();
    let mut listeners = Vec::new();
    for name in [LISTENERS, STRIMZI_LISTENERS] {
        let settings = settings(name)?;
        if settings.listeners.is_empty() || !config.cluster.is_broker {
            continue;
        }
        if !is_port_withheld(config, name) {
            listeners.push((settings, name));
        } else {
            tracing::info!(
                "REST proxy: off, as the data directory is from an earlier release, Kafka or a backup; \
                 {name}={} turns it on",
                text(name)
            );
        }
    }
    let origins = text("klamm.proxy.cors.origins").split(',');
    let peers = parse_listeners(text("klamm.proxy.peers"));
    let timeout_ms = text("klamm.proxy.instance.timeout.ms").parse();
    Ok(ProxyPlan {
        listeners,
        origins: origins
            .filter(|origin| !origin.is_empty())
            .map(str::to_owned)
            .collect(),
        peers: peers.map_err(|problem| format!("klamm.proxy.peers: {problem}"))?,
        truststore: values.find("ssl.truststore.location").0.map(PathBuf::from),
        creates_topics: config.auto_create_topics,
        instance_timeout: Duration::from_millis(
            timeout_ms.map_err(|error| format!("klamm.proxy.instance.timeout.ms: {error}"))?,
        ),
        protobuf_json: match text("klamm.proxy.protobuf.json").eq_ignore_ascii_case("standard") {
            true => ProtobufJson::Standard,
            false => ProtobufJson::Fields,
        },
        marked: if is_recent(config) {
            config.log_dirs.clone()
        } else {
            Vec::new()
        },
    })
}

impl ProxyPlan {
    /// The proxies, for the users of `brokers` if the broker has any.
    pub(crate) fn start(
        &self,
        server: &Server,
        brokers: &BrokerUsers,
        schemas: &Schemas,
    ) -> Vec<(Settings, PlatformService, &'static str)> {
        for mark in self
            .marked
            .iter()
            .map(|dir| dir.join(PROXY_MARK))
            .filter(|mark| !mark.exists())
        {
            // The broker reports a directory that fails.
            let _ = std::fs::write(mark, "");
        }
        let for_callers = |pipe: Pipe| -> OptionsFactory {
            Arc::new(move |ip| client_options(&pipe.for_client_at(ip), CLIENT_ID))
        };
        let access = Access {
            brokers: brokers.clone(),
            anonymous: server.part_pipes().anonymous.map(for_callers),
        };
        let is_alone = server.observer().standing().0.cluster.is_alone();
        let start = |(settings, name): &(Settings, &'static str)| {
            // Passwords are passed on, so TLS is preferred.
            let shared = settings
                .listeners
                .iter()
                .filter(|listener| is_reachable(listener));
            let shared = shared.min_by_key(|listener| !listener.tls);
            let shared = shared.filter(|_| self.peers.is_empty() && !is_alone);
            let config = Config {
                dialect: if *name == LISTENERS {
                    Dialect::Confluent
                } else {
                    Dialect::Strimzi
                },
                access: access.clone(),
                schemas: schemas.clone(),
                peers: Peers {
                    listed: self.peers.clone(),
                    of_brokers: shared
                        .map(|listener| (client_options(&server.pipe(), CLIENT_ID), listener.clone())),
                    trusted: settings.tls.as_ref().map(|tls| tls.keystore.clone()),
                },
                creates_topics: self.creates_topics,
                instance_timeout: self.instance_timeout,
                consumer_defaults: Vec::new(),
            };
            (
                settings.clone(),
                klamm_proxy::part(config, self.protobuf_json, self.truststore.clone()),
                *name,
            )
        };
        self.listeners.iter().map(start).collect()
    }
}

/// Whether other nodes with the same setting can be expected at the listener's port.
fn is_reachable(listener: &Listener) -> bool {
    let is_local = listener.host == "localhost" || listener.host == "::1" || listener.host == "127.0.0.1";
    listener.port != 0 && !is_local
}
