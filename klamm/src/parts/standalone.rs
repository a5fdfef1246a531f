//! `klamm registry` and similar commands: one platform part alone, with any Kafka.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use klamm_broker::config::table::broker_setting;
use klamm_cli::{ClusterArgs, Failure, StopSignals};
use klamm_client::{Options, SecureDialer};
use klamm_http::{ActingUser, Admission, HttpServer, Settings, Tls, Users, parse_listeners};
use klamm_protocol::Str;
use klamm_support::Tcp;

use super::{PartDefinition, port_users, standalone_admission};
use crate::admin;
use crate::process::logging::{LogFormat, start_logging};

/// The health checks of Connect and SQL. A container's probe has no Kafka user.
const HEALTH_PATHS: &[&str] = &["/health", "/healthcheck"];

/// Arguments of a part that runs alone.
#[derive(Debug, clap::Args)]
pub(crate) struct StandaloneArgs {
    #[command(flatten)]
    connection: ClusterArgs,

    /// The listeners, comma-separated: http://HOST:PORT or https://HOST:PORT; without a host, on every
    /// address.
    #[arg(long, value_name = "URL")]
    listen: Option<String>,

    /// PEM file with the private key and the certificate chain, for https.
    #[arg(long, value_name = "FILE")]
    keystore: Option<PathBuf>,

    /// PEM file with the CAs for mTLS; clients then need a certificate.
    #[arg(long, value_name = "FILE", requires = "keystore")]
    truststore: Option<PathBuf>,

    /// Give this process's own rights at the brokers to every client that its port admits. Otherwise, if the process has
    /// a login, each client has to log in as a Kafka user.
    #[arg(long, env = "KLAMM_SHARE_LOGIN")]
    share_login: bool,

    /// Users for basic authentication, comma-separated: NAME:PASSWORD.
    #[arg(long, value_name = "USERS", env = "KLAMM_HTTP_USERS", hide_env_values = true)]
    users: Option<String>,

    /// Users who only read /metrics and /health, written like --users.
    #[arg(
        long,
        value_name = "USERS",
        env = "KLAMM_METRICS_USERS",
        hide_env_values = true
    )]
    metrics_users: Option<String>,

    /// The memory that this process may use, as klamm.memory.bytes. 0 takes the limit of its cgroup.
    #[arg(long, value_name = "BYTES", env = "KLAMM_MEMORY_BYTES", default_value_t = 0)]
    memory_bytes: u64,

    /// The format of log lines.
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t = LogFormat::Text)]
    log_format: LogFormat,

    /// Empty for a part without state.
    #[arg(skip)]
    state_dir: PathBuf,

    #[cfg(feature = "sql")]
    #[arg(skip)]
    connect_url: Option<String>,
}

/// Arguments of a part that runs alone and has state on the disk.
#[cfg(feature = "sql")]
#[derive(Debug, clap::Args)]
pub(crate) struct StatefulArgs {
    #[command(flatten)]
    standalone: StandaloneArgs,

    /// The directory for state stores. Each node needs its own; lost state is restored from the changelog topics.
    #[arg(long, value_name = "DIR", default_value = "klamm-sql-data")]
    state_dir: PathBuf,

    /// The Connect URL for connector statements (ksqlDB's ksql.connect.url). Each caller's credentials are forwarded to it.
    #[arg(
        long,
        value_name = "URL",
        env = "KSQL_KSQL_CONNECT_URL",
        hide_env_values = true
    )]
    connect_url: Option<String>,
}

#[cfg(feature = "sql")]
impl From<StatefulArgs> for StandaloneArgs {
    fn from(arguments: StatefulArgs) -> StandaloneArgs {
        StandaloneArgs {
            state_dir: arguments.state_dir,
            connect_url: arguments.connect_url,
            ..arguments.standalone
        }
    }
}

/// Reads the part's settings from the variables of the container image that it replaces. Flags and Klamm's own
/// variables override them.
fn own_settings(setting: &str) -> Result<BTreeMap<String, String>, Failure> {
    match setting {
        #[cfg(feature = "connect")]
        listeners if listeners == super::CONNECT.listeners => {
            let options = klamm_connect::Options::from_environment();
            options
                .admit(false)
                .map_err(|error| Failure::Message(error.to_string()))?;
            Ok(options.defaults)
        }
        _ => Ok(BTreeMap::new()),
    }
}

/// Whether the user has set a flag, or its variable. The parsed arguments cannot tell that from a default.
fn is_set(flag: &str, variable: &str) -> bool {
    std::env::var_os(variable).is_some()
        || std::env::args_os().any(|word| word.to_string_lossy().starts_with(flag))
}

/// Serves a part until a signal stops it.
///
/// # Errors
/// Why it cannot start.
pub(crate) async fn run(definition: &PartDefinition, arguments: StandaloneArgs) -> Result<(), Failure> {
    let part = definition.part;
    let standalone = StandalonePart {
        client_id: definition.client_id,
        setting: definition.listeners,
        default_listeners: broker_setting(definition.listeners).and_then(|setting| setting.default),
        acting: definition.acting,
        origins: Vec::new(),
        part: Box::new(move |options, _, state_dir| part(None, options, state_dir)),
    };
    serve(standalone, arguments).await
}

/// Creates a part from the client options, its HTTP settings and the directory for its state.
type PartFactory = Box<dyn FnOnce(Options, &Settings, PathBuf) -> klamm_http::PlatformService>;

/// A part that runs without a broker in its process.
pub(super) struct StandalonePart {
    pub client_id: &'static str,
    /// The broker's setting with its listeners.
    pub setting: &'static str,
    /// Its listeners if no flag names others.
    pub default_listeners: Option<&'static str>,
    /// As whom it does the work of a request.
    pub acting: ActingUser,
    /// The web pages that may use it.
    pub origins: Vec<String>,
    pub part: PartFactory,
}

pub(super) async fn serve(standalone: StandalonePart, arguments: StandaloneArgs) -> Result<(), Failure> {
    drop(start_logging(arguments.log_format).map_err(Failure::Message)?);
    crate::process::descriptors::raise_limit();
    crate::process::memory_limit::apply(
        arguments.memory_bytes,
        standalone.client_id.strip_prefix("klamm-"),
    );
    #[cfg(feature = "registry")]
    klamm_registry::memory::use_standalone_share();
    let own = own_settings(standalone.setting)?;
    let own_text = |name: &str| {
        own.get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    };
    let listen = arguments
        .listen
        .as_deref()
        .or(own_text("listeners"))
        .or(standalone.default_listeners)
        .unwrap_or_default();
    let mut settings = Settings {
        listeners: parse_listeners(listen)
            .map_err(|problem| Failure::Message(format!("--listen: {problem}")))?,
        tls: arguments.keystore.map(|keystore| Tls {
            keystore,
            truststore: arguments.truststore,
            ..Tls::default()
        }),
        users: (arguments.users.as_deref().map(Users::parse).transpose())
            .map_err(|problem| Failure::Message(format!("--users: {problem}")))?,
    };
    if let Some(monitors) = &arguments.metrics_users {
        let users = Users::with_monitors(settings.users, monitors);
        settings.users =
            Some(users.map_err(|problem| Failure::Message(format!("--metrics-users: {problem}")))?);
    }
    let settings = port_users::admit_prometheus(settings);
    #[cfg(feature = "sql")]
    let connect = (arguments
        .connect_url
        .as_deref()
        .map(klamm_sql::ConnectClient::at)
        .transpose())
    .map_err(|problem| Failure::Message(format!("--connect-url: {problem}")))?;
    let mut signals = StopSignals::listen()?;
    let bootstrap = own_text("bootstrap.servers").filter(|_| !is_set("--bootstrap", "KLAMM_BOOTSTRAP"));
    let login = own_text("security.protocol").filter(|_| !is_set("--command-config", "KLAMM_COMMAND_CONFIG"));
    let dialer = match login {
        Some(_) => {
            Some(SecureDialer::from_settings(&own).map_err(|error| Failure::Message(error.to_string()))?)
        }
        None => arguments.connection.secure_dialer()?,
    };
    let options = Options {
        bootstrap: bootstrap.unwrap_or(arguments.connection.bootstrap()).to_owned(),
        dial: match dialer.clone() {
            Some(dialer) => Arc::new(dialer),
            None => Arc::new(Tcp),
        },
        client_id: Str::from_static(standalone.client_id),
        ..Default::default()
    };
    let mut admission = if arguments.share_login {
        Admission::default()
    } else {
        standalone_admission::of_brokers(&options, dialer, standalone.acting).await
    };
    admission.origins = standalone.origins;
    let has_kafka_users = admission.remote.is_some();
    if has_kafka_users && arguments.users.is_some() {
        return Err(Failure::Message(
            "--users: these users would get all rights of this process's login at the brokers. Remove the option, so \
             that clients log in as Kafka users, or add --share-login"
                .to_owned(),
        ));
    }
    if !has_kafka_users && arguments.users.is_none() && arguments.metrics_users.is_some() {
        return Err(Failure::Message(
            "--metrics-users needs --users, since every client then has to log in".to_owned(),
        ));
    }
    let mut part = (standalone.part)(options, &settings, arguments.state_dir);
    if has_kafka_users && standalone.acting == ActingUser::Process {
        part.probes = HEALTH_PATHS;
    }
    part.limits = crate::process::memory_limit::fitted(part.limits);
    #[cfg(feature = "sql")]
    let part = klamm_http::PlatformService {
        router: connect.unwrap_or_default().attached_to(part.router),
        ..part
    };
    let http_server = HttpServer::open_with(admission, settings, admin::with_metrics(part)).await;
    let http_server = http_server.map_err(|error| Failure::Message(error.to_string()))?;
    signals.next().await;
    tracing::info!("stopping");
    http_server.stop().await;
    Ok(())
}
