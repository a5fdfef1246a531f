//! Starts the platform parts, beside the broker or alone.
//!
//! A part is a crate that uses Kafka's protocol and does not depend on the broker. It returns a [`PlatformService`] for a
//! cluster, and has an entry in [`PART_DEFINITIONS`]; listeners, TLS, users, connections to the broker and the end are the
//! same for all. Beside the broker, a part connects through a pipe inside the process; alone, over TCP. Each part has
//! a Cargo feature with its name, and a row in `features`.

mod dialer;
mod features;
mod part_server;
pub(crate) mod port_listeners;
mod port_users;
#[cfg(feature = "proxy")]
mod proxy;
#[cfg(feature = "registry")]
mod schemas;
#[cfg_attr(
    not(any(feature = "registry", feature = "sql", feature = "connect")),
    allow(dead_code, reason = "no part can run alone")
)]
mod standalone;
mod standalone_admission;
#[cfg(feature = "proxy")]
pub(crate) mod standalone_proxy;
mod standby;
#[cfg(feature = "tables")]
mod tables;
mod users;

use std::path::PathBuf;
use std::sync::Arc;

pub(crate) use features::missing_command;
use klamm_broker::config::BrokerConfig;
use klamm_broker::server::{Pipe, Server};
use klamm_client::Options;
use klamm_http::{
    ActingUser, Admission, BrokerAuth, Limits, OpenAddresses, PlatformService, SessionAuth, Settings,
    parse_listeners,
};
use klamm_protocol::Str;
use klamm_protocol::standby::CLIENT_ID;
pub(crate) use part_server::PortStatus;
#[cfg(feature = "proxy")]
pub(crate) use proxy::is_port_withheld;
#[cfg(any(feature = "registry", feature = "connect"))]
pub(crate) use standalone::StandaloneArgs;
#[cfg(feature = "sql")]
pub(crate) use standalone::StatefulArgs;
#[cfg(any(feature = "registry", feature = "sql", feature = "connect"))]
pub(crate) use standalone::run as run_standalone;
use tokio::sync::SetOnce;

use self::part_server::{PartConfig, PartServer};
use self::port_users::PortUsers;
use crate::admin;
use crate::primary_hold::PrimaryHold;

/// The users of the broker in this process; `None` if a part does not use them.
type BrokerUsers = Option<Arc<dyn BrokerAuth>>;

/// A part that this binary includes.
pub(crate) struct PartDefinition {
    /// The client id of its connections.
    client_id: &'static str,
    /// The setting with its listeners.
    listeners: &'static str,
    /// As whom it works when it runs alone.
    acting: ActingUser,
    /// Creates it for a cluster. Only SQL uses the directory, for its state.
    part: fn(BrokerUsers, Options, PathBuf) -> PlatformService,
}

/// The schema registry.
#[cfg(feature = "registry")]
pub(crate) const REGISTRY: PartDefinition = PartDefinition {
    client_id: "klamm-registry",
    listeners: "klamm.registry.listeners",
    acting: ActingUser::Caller,
    part: |_, options, _| klamm_registry::part(options),
};

/// Streaming SQL.
#[cfg(feature = "sql")]
pub(crate) const SQL: PartDefinition = PartDefinition {
    client_id: "klamm-sql",
    listeners: "klamm.sql.listeners",
    acting: ActingUser::Process,
    part: klamm_sql::part,
};

/// Connect.
#[cfg(feature = "connect")]
pub(crate) const CONNECT: PartDefinition = PartDefinition {
    client_id: "klamm-connect",
    listeners: "klamm.connect.listeners",
    acting: ActingUser::Process,
    part: |brokers, options, _| klamm_connect::part(brokers, options),
};

/// All parts.
const PART_DEFINITIONS: &[PartDefinition] = &[
    #[cfg(feature = "registry")]
    REGISTRY,
    #[cfg(feature = "sql")]
    SQL,
    #[cfg(feature = "connect")]
    CONNECT,
];

/// The parts to start, with their listeners.
pub(crate) struct PartsPlan {
    admin: Settings,
    admin_peers: admin::AdminPeers,
    /// Whether `klamm.http.keystore.location` is set.
    has_own_keystore: bool,
    parts: Vec<(&'static PartDefinition, Settings)>,
    #[cfg(feature = "proxy")]
    proxies: proxy::ProxyPlan,
    #[cfg(feature = "tables")]
    tables: Option<tables::TablesPlan>,
    /// The most connections of each part.
    connections: usize,
    state_dir: PathBuf,
    is_broker: bool,
    /// See [`part_server::cluster_name`].
    cluster: Option<String>,
    /// `klamm.console.open`.
    is_console_open: bool,
    #[cfg(feature = "console")]
    sign_on: Option<klamm_console::SignOnConfig>,
    #[cfg(feature = "console")]
    sessions: klamm_console::SessionConfig,
}

/// Reads which parts to start, and their settings.
///
/// # Errors
/// An invalid setting.
pub(crate) fn plan(config: &BrokerConfig, in_container: bool) -> Result<PartsPlan, String> {
    let values = &config.values;
    for warning in features::missing_settings(values) {
        tracing::warn!("{warning}");
    }
    let set = |name| values.find(name).0.filter(|value| !value.is_empty());
    let users = PortUsers::read(config)?;
    let settings = |name| {
        Ok::<_, String>(Settings {
            users: users.of_parts.clone(),
            ..port_listeners::read(config, name, in_container)?
        })
    };
    let mut parts = Vec::new();
    for definition in PART_DEFINITIONS {
        let settings = settings(definition.listeners)?;
        if !settings.listeners.is_empty() && config.cluster.is_broker {
            parts.push((definition, settings));
        }
    }
    let admin = Settings {
        users: users.of_admin_port.clone(),
        ..settings(admin::LISTENERS)?
    };
    let is_console_open = set("klamm.console.open").is_some_and(|value| value == "true");
    let peers = parse_listeners(set("klamm.admin.peers").unwrap_or_default());
    let stores = [
        "klamm.http.keystore.location",
        "klamm.http.truststore.location",
        "ssl.truststore.location",
    ];
    // Other nodes may show the same key.
    let shared_key = admin
        .tls
        .as_ref()
        .filter(|tls| tls.store_password.is_none() && set(stores[0]).is_none());
    let fixed = admin.listeners.iter().filter(|listener| listener.port != 0);
    let admin_peers = admin::AdminPeers {
        listed: peers.map_err(|problem| format!("klamm.admin.peers: {problem}"))?,
        // Problems have the names of topics and groups, so TLS is preferred.
        own: fixed.min_by_key(|listener| !listener.tls).cloned(),
        trusted: (stores.into_iter().filter_map(set).map(PathBuf::from))
            .chain(shared_key.map(|tls| tls.keystore.clone()))
            .collect(),
    };
    Ok(PartsPlan {
        admin,
        admin_peers,
        has_own_keystore: set("klamm.http.keystore.location").is_some(),
        parts,
        #[cfg(feature = "proxy")]
        proxies: proxy::plan(config, settings)?,
        #[cfg(feature = "tables")]
        tables: tables::plan(config, settings)?,
        connections: Limits::default().connections,
        state_dir: config.log_dirs[0].join(klamm_handover::SQL_STATE_DIR),
        is_broker: config.cluster.is_broker,
        cluster: part_server::cluster_name(&config.cluster, is_console_open),
        is_console_open,
        #[cfg(feature = "console")]
        sessions: klamm_console::SessionConfig::read(
            |name| values.find(name).0,
            users.of_admin_port.is_some(),
        )?,
        // A node that is only a controller cannot read the topic with the sessions.
        #[cfg(feature = "console")]
        sign_on: klamm_console::SignOnConfig::read(|name| {
            values.find(name).0.filter(|_| config.cluster.is_broker)
        })?,
    })
}

/// The admission of a port. One that gives all rights to everybody ignores the credentials of Kafka users, since those
/// could only take rights away.
fn admission_of(port: &Settings, of_broker: &Admission) -> Admission {
    let checks_logins = |brokers: &Arc<dyn BrokerAuth>| {
        brokers.has_acls() || port.users.is_some() || !of_broker.open.are_all()
    };
    Admission {
        brokers: of_broker.brokers.clone().filter(checks_logins),
        ..of_broker.clone()
    }
}

/// The HTTP servers of a running broker: its admin port, and the parts.
pub(crate) struct Parts {
    servers: Vec<PartServer>,
    /// The admin port, which also has the console.
    pub admin_port: PortStatus,
    link: standby::StoppableTask,
    /// Keeps the check of the role running, also without a part: other brokers and separate workers rely on it.
    hold: PrimaryHold,
    /// See [`features::watch_topics`].
    warner: Option<tokio::task::JoinHandle<()>>,
    #[cfg(feature = "tables")]
    tables: Option<tables::RunningTables>,
}

impl PartsPlan {
    /// The settings of each HTTP server.
    fn servers(&self) -> impl Iterator<Item = &Settings> {
        let all = self.parts.iter().map(|(_, settings)| settings);
        #[cfg(feature = "proxy")]
        let all = all.chain(self.proxies.listeners.iter().map(|(settings, _)| settings));
        all.chain(Some(&self.admin).filter(|admin| !admin.listeners.is_empty()))
    }

    /// Limits the connections of all parts by the available descriptors: `share` gets the wanted number, and returns
    /// the allowed one. Each part has its own limit, so none can use up those of another.
    pub(crate) fn share_connections(&mut self, share: impl FnOnce(usize) -> usize) {
        let servers = self.servers().count();
        let all = share(servers * self.connections);
        self.connections = (all / servers.max(1)).max(1);
    }

    /// Whether there is a key store for HTTP, but only listeners without TLS.
    fn has_unused_keystore(&self) -> bool {
        let mut listeners = self.servers().flat_map(|settings| &settings.listeners);
        self.has_own_keystore && !listeners.any(|listener| listener.tls)
    }

    /// Opens the listeners. If one fails, that is logged, and the others and the broker continue.
    pub(crate) async fn start(self, server: &Server) -> Parts {
        if self.has_unused_keystore() {
            tracing::warn!(
                "klamm.http.keystore.location is set, but no HTTP port uses TLS: its listener has to say https, \
                 as in klamm.admin.listeners=https://:9644"
            );
        }
        let has_logins = server.logins().exist();
        if self.is_console_open && has_logins {
            tracing::warn!("klamm.console.open has no effect, as the broker has logins or ACLs");
        }
        // Stored queries and connectors keep their owners, whatever the settings are now.
        let owners: BrokerUsers = Some(Arc::new(users::Users::of(server)));
        let brokers = owners.clone().filter(|_| has_logins && self.is_broker);
        let of_broker = Admission {
            brokers: brokers.clone(),
            open: OpenAddresses(server.open_addresses()),
            ..Admission::default()
        };
        let pipe = server.pipe();
        let hold = PrimaryHold::start(server.observer(), client_options(&pipe, CLIENT_ID));
        let connections = self.connections;
        // The broker uses the same registry that clients reach over HTTP, so the schemas are in memory once.
        #[cfg(feature = "registry")]
        let registry = klamm_registry::Schemas::of(client_options(&pipe, REGISTRY.client_id));
        #[cfg(feature = "registry")]
        server.set_schema_registry(Arc::new(schemas::RegisteredSchemas(registry.named())));
        let start = |(definition, settings): (&'static PartDefinition, Settings)| {
            let part = match definition.listeners {
                #[cfg(feature = "registry")]
                listeners if listeners == REGISTRY.listeners => registry.part(),
                listeners => {
                    let (owners, state_dir) = (owners.clone(), self.state_dir.clone());
                    let options = client_options(&pipe, definition.client_id);
                    let own_dir = (listeners == "klamm.sql.listeners").then(|| state_dir.clone());
                    let start = move || (definition.part)(owners.clone(), options.clone(), state_dir.clone());
                    let source = standby::RoleSource {
                        observer: server.observer(),
                        hold: (listeners == "klamm.connect.listeners").then(|| hold.clone()),
                    };
                    standby::paused_in_standby(source, own_dir, start)
                }
            };
            (settings, part, definition.listeners)
        };
        let parts: Vec<(Settings, PlatformService, &'static str)> =
            self.parts.into_iter().map(start).collect();
        #[cfg(all(feature = "sql", feature = "connect"))]
        let parts = with_connect_for_sql(parts);
        let work = parts.iter().map(|(_, part, _)| Arc::clone(&part.work)).collect();
        let ports_opened = Arc::new(SetOnce::new());
        let (admin, health) = admin::part(
            server.observer(),
            admin::Viewers::new(server.rights(), has_logins),
            work,
            client_options(&pipe, "klamm-admin"),
            self.admin_peers,
            hold.clone(),
            Arc::clone(&ports_opened),
        );
        server.set_health_source(health);
        #[cfg(not(feature = "console"))]
        let sessions: Option<Arc<dyn SessionAuth>> = None;
        #[cfg(feature = "console")]
        let (admin, sessions) = {
            use klamm_console::{AccessPolicy, AnonymousWriters, ConsoleSessions, SignOn};
            let writers = match (has_logins, self.is_console_open) {
                (true, _) => AnonymousWriters::Nobody,
                (false, false) => AnonymousWriters::ThisMachine,
                (false, true) => AnonymousWriters::Everybody,
            };
            let brokers = brokers.clone();
            // A standby refuses the console's client id a new topic, but needs the one for its sessions.
            let options = client_options(&pipe, "klamm-sign-on");
            let access = console_access(server, &parts);
            let has_sessions = self.sign_on.is_some() || (brokers.is_some() && access.users.is_some());
            let sessions = owners.clone().filter(|_| has_sessions).map(|users| {
                let start = |config| SignOn::start(config, Arc::clone(&users), options.clone());
                let sign_on = self.sign_on.map(start);
                ConsoleSessions::new(self.sessions, sign_on, users, options)
            });
            let policy = AccessPolicy { brokers, writers };
            let router = klamm_console::router(sessions.clone(), policy, access, admin.router);
            let sessions = sessions.map(|sessions| Arc::new(sessions) as Arc<dyn SessionAuth>);
            (PlatformService { router, ..admin }, sessions)
        };
        let admin = (self.admin, admin, admin::LISTENERS);
        let admin = Some(admin).filter(|(settings, ..)| !settings.listeners.is_empty());
        let mut servers = Vec::new();
        let mut admin_port = PortStatus::Off;
        for (settings, mut part, setting) in admin.into_iter().chain(parts) {
            part.limits.connections = part.limits.connections.min(connections);
            let admission = match setting {
                // Its probes, metrics without names and sign-in page are for everybody.
                admin::LISTENERS => Admission {
                    serves_strangers: true,
                    sessions: sessions.clone(),
                    ..of_broker.clone()
                },
                _ => admission_of(&settings, &of_broker),
            };
            let requested = PartConfig {
                admission,
                settings: port_users::admit_programs(settings, setting),
                part,
                setting,
            };
            let opened = PartServer::open(requested, self.cluster.as_deref()).await;
            if setting == admin::LISTENERS {
                admin_port = opened.first_status.clone();
            }
            servers.push(opened);
        }
        #[cfg(feature = "proxy")]
        for (settings, mut part, setting) in self.proxies.start(server, &brokers, &registry) {
            part.limits.connections = part.limits.connections.min(connections);
            let requested = PartConfig {
                // Consumer instances belong to their users, so credentials always count.
                admission: Admission {
                    origins: self.proxies.origins.clone(),
                    ..of_broker.clone()
                },
                settings,
                part,
                setting,
            };
            servers.push(PartServer::open(requested, self.cluster.as_deref()).await);
        }
        ports_opened.set(()).expect("only this line sets it");
        #[cfg(feature = "tables")]
        let tables = self.tables.map(|planned| {
            let port = tables::CatalogAccess {
                admission: of_broker,
                connections,
                cluster: self.cluster,
            };
            planned.start(
                server,
                client_options(&pipe, "klamm-tables"),
                registry.clone(),
                port,
                hold.clone(),
            )
        });
        let link = standby::keep_link(server.observer(), client_options(&pipe, CLIENT_ID), move || {
            #[cfg(feature = "registry")]
            registry.reload();
        });
        Parts {
            link,
            hold,
            servers,
            admin_port,
            warner: features::watch_topics(server.observer()),
            #[cfg(feature = "tables")]
            tables,
        }
    }
}

/// Lets SQL's statements about connectors reach Connect, if both run.
#[cfg(all(feature = "sql", feature = "connect"))]
fn with_connect_for_sql(
    mut parts: Vec<(Settings, PlatformService, &str)>,
) -> Vec<(Settings, PlatformService, &str)> {
    let connect = parts.iter().find(|(.., of)| *of == CONNECT.listeners);
    let connect = connect.map(|(port, part, _)| (port.clone(), part.router.clone()));
    let sql = parts.iter_mut().find(|(.., of)| *of == SQL.listeners);
    if let (Some((port, router)), Some((own_port, sql, _))) = (connect, sql) {
        sql.router =
            klamm_sql::ConnectClient::beside(router, &port, own_port).attached_to(sql.router.clone());
    }
    parts
}

/// How the console connects to the cluster: each user with their own rights.
#[cfg(feature = "console")]
fn console_access(
    server: &Server,
    parts: &[(Settings, PlatformService, &str)],
) -> klamm_console::ClusterOptions {
    let for_visitors = |pipe: Pipe| -> klamm_console::OptionsFactory {
        Arc::new(move |ip| client_options(&pipe.for_client_at(ip), "klamm-console"))
    };
    let router = |listeners| {
        let part = parts.iter().find(|(_, _, of)| *of == listeners);
        part.map(|(_, part, _)| part.router.clone())
    };
    let pipes = server.part_pipes();
    klamm_console::ClusterOptions {
        anonymous: pipes.anonymous.map(for_visitors),
        users: pipes.users.map(for_visitors),
        is_controller: !server.observer().standing().0.cluster.is_broker,
        registry: Some(client_options(&server.pipe(), "klamm-console")),
        parts: klamm_console::Parts {
            connect: router("klamm.connect.listeners"),
            sql: router("klamm.sql.listeners"),
        },
    }
}

/// The client options with which a part connects to the cluster through a pipe.
pub(crate) fn client_options(pipe: &Pipe, client_id: &'static str) -> Options {
    Options {
        bootstrap: pipe.address(),
        client_id: Str::from_static(client_id),
        dial: Arc::new(dialer::InProcessDialer::new(pipe.clone())),
        ..Default::default()
    }
}

impl Parts {
    /// Ends the parts cleanly. Call it before the broker stops.
    pub(crate) async fn stop(self) {
        self.link.stop().await;
        if let Some(warner) = self.warner {
            warner.abort();
            drop(warner.await);
        }
        #[cfg(feature = "tables")]
        if let Some(tables) = self.tables {
            tables.stop().await;
        }
        for door in self.servers {
            door.stop().await;
        }
        drop(self.hold);
    }
}
