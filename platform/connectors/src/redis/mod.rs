//! Redis: `com.redis.kafka.connect.RedisSinkConnector`, and
//! `com.github.jcustenborder.kafka.connect.redis.RedisSinkConnector`, which only writes keys and values.
//!
//! Strings, hashes and JSON are written under the record's key, so a repeated record changes nothing. In streams,
//! lists and sets, records are added; after a crash, a stream or list may have a record twice, unless
//! `redis.exactly.once` is set. `layout` turns records into commands, `servers` finds the master for each key, with
//! `sentinel` or `cluster`, `writer` sends the commands there, and `resp` is the protocol.

mod address;
mod cluster;
mod discovery;
mod errors;
mod layout;
mod login;
mod resp;
mod sentinel;
mod servers;
mod settings;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{Batch, BatchPolicy, Sink, TruncateHandling};
use klamm_connect_runtime::data::Record;
use klamm_connect_runtime::http::host_port_text;
use klamm_connect_runtime::names::{ConfigFinding, NameRule};
use klamm_connect_runtime::placeholder::PlaceholderHandling;
use klamm_connect_runtime::settings::{RawConfig, Setting, Settings};
use klamm_connect_runtime::tls::{ClientIdentity, TcpDialer, Tls, encrypted};
use klamm_security::tls::ServerCheck;
use klamm_support::Dial;

use self::address::{Address, Topology};
use self::layout::{CommandBuilder, RedisType};
use self::servers::ServerPool;
use self::writer::{RedisWriter, ReplicaWait};

/// The sink of Redis Inc.
pub(crate) struct Redis(RedisWriter);

impl Sink for Redis {
    const CLASS: &'static str = "com.redis.kafka.connect.RedisSinkConnector";
    const SETTINGS: &'static [Setting] = settings::SETTINGS;
    const NAMES: &'static [NameRule] = settings::NAMES;
    const PLACEHOLDERS: PlaceholderHandling = PlaceholderHandling::Rejects;

    fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
        crate::sinks::review_value(raw_config, "redis.uri", Address::of_uri)
            .into_iter()
            .collect()
    }

    async fn start(settings: &Settings) -> Result<Redis, ConnectError> {
        let mut address = match settings.optional("redis.uri") {
            Some(uri) => Address::of_uri(uri)?,
            None => Address::from_host_ports(vec![host_port_text(
                settings.text("redis.host"),
                settings.number("redis.port"),
            )]),
        };
        if let Some(user) = settings.optional("redis.username") {
            user.clone_into(&mut address.user);
        }
        if let Some(password) = settings.optional("redis.password") {
            password.clone_into(&mut address.password);
        }
        settings
            .text("redis.sentinel.username")
            .clone_into(&mut address.sentinel_user);
        settings
            .text("redis.sentinel.password")
            .clone_into(&mut address.sentinel_password);
        let layout = CommandBuilder::from_settings(settings);
        // In the other types, a repeated record changes nothing.
        let once = settings.flag("redis.exactly.once")
            && matches!(layout.redis_type, RedisType::Stream | RedisType::List);
        let is_atomic = settings.flag("redis.multiexec");
        if settings.flag("redis.cluster") {
            if once || is_atomic {
                let problem =
                    "redis.exactly.once and redis.multiexec need all keys on one server, so no redis.cluster";
                return Err(ConnectError::Config(problem.to_owned()));
            }
            address.topology = Topology::Cluster;
        }
        let dial: Arc<dyn Dial> = if settings.flag("redis.tls") || address.is_encrypted {
            let check = if settings.flag("redis.insecure") {
                ServerCheck::Nothing
            } else {
                address.check
            };
            let [certificate, key, password] =
                ["redis.key.cert", "redis.key.file", "redis.key.password"].map(|name| settings.text(name));
            let tls = Tls::new(
                check,
                settings.optional("redis.cacert"),
                ClientIdentity::from_files(certificate, key, password).as_ref(),
            );
            Arc::new(tls.map_err(ConnectError::Config)?)
        } else {
            Arc::new(TcpDialer)
        };
        let time_limit = Duration::from_secs(settings.number("redis.timeout").unsigned_abs());
        let replica_wait = match settings.given().contains_key("redis.wait.replicas") {
            true => ReplicaWait::Configured {
                count: settings.number("redis.wait.replicas"),
                timeout_ms: settings.number("redis.wait.timeout"),
            },
            false => ReplicaWait::AllConnected,
        };
        Ok(Redis(RedisWriter {
            servers: ServerPool::start(address, dial, time_limit).await?,
            layout,
            logs: once.then(|| format!("klamm:batches:{}", settings.text("name"))),
            is_atomic,
            replica_wait,
        }))
    }

    fn batching(&self) -> Option<BatchPolicy> {
        // Redis serves no other client while a script runs.
        let short = BatchPolicy {
            records_max: 2000,
            ..BatchPolicy::AT_ONCE
        };
        self.0.logs.is_some().then_some(short)
    }

    fn truncate_handling(&self) -> TruncateHandling {
        self.0.layout.redis_type.truncate_handling()
    }

    fn status_warning(&self) -> Option<String> {
        self.0.servers.warning()
    }

    async fn put(&mut self, records: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        self.0.put(records, batch).await
    }
}

/// The community's sink: writes each record as a key with its value.
pub(crate) struct RedisCache(RedisWriter);

impl Sink for RedisCache {
    const CLASS: &'static str = "com.github.jcustenborder.kafka.connect.redis.RedisSinkConnector";
    const SETTINGS: &'static [Setting] = settings::CACHE_SETTINGS;
    const NAMES: &'static [NameRule] = settings::CACHE_NAMES;
    const PLACEHOLDERS: PlaceholderHandling = PlaceholderHandling::Rejects;

    async fn start(settings: &Settings) -> Result<RedisCache, ConnectError> {
        let dial: Arc<dyn Dial> = if settings.flag("redis.ssl.enabled") {
            let stores = [
                ("ssl.truststore.location", "redis.ssl.truststore.path"),
                ("ssl.truststore.password", "redis.ssl.truststore.password"),
                ("ssl.keystore.location", "redis.ssl.keystore.path"),
                ("ssl.keystore.password", "redis.ssl.keystore.password"),
            ];
            let raw_config =
                |(name, own): (&str, &str)| Some((name.to_owned(), settings.optional(own)?.to_owned()));
            encrypted(stores.into_iter().filter_map(raw_config), "redis.")?
        } else {
            Arc::new(TcpDialer)
        };
        let host_ports = address::host_ports("redis.hosts", settings.text("redis.hosts"), address::PORT)?;
        let is_cluster = settings.text("redis.client.mode").eq_ignore_ascii_case("Cluster");
        let address = Address {
            topology: if is_cluster {
                Topology::Cluster
            } else {
                Topology::Single
            },
            user: settings.text("redis.username").to_owned(),
            password: settings.text("redis.password").to_owned(),
            database: settings.count("redis.database"),
            ..Address::from_host_ports(host_ports)
        };
        Ok(RedisCache(RedisWriter {
            servers: ServerPool::start(address, dial, settings.millis("redis.operation.timeout.ms")).await?,
            layout: CommandBuilder::KEYS_AND_VALUES,
            logs: None,
            is_atomic: false,
            replica_wait: ReplicaWait::AllConnected,
        }))
    }

    fn truncate_handling(&self) -> TruncateHandling {
        self.0.layout.redis_type.truncate_handling()
    }

    fn status_warning(&self) -> Option<String> {
        self.0.servers.warning()
    }

    async fn put(&mut self, records: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        self.0.put(records, batch).await
    }
}
