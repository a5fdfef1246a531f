//! The commands for a running cluster, of Klamm or any other broker with Kafka's protocol.
//!
//! Each noun has a file. `klamm_client` has the protocol; these files have the arguments, and print the answers for
//! people (`--format table`) or programs (`--format json`) with `sheet`.

mod acl;
mod api_versions;
mod bench;
mod cluster;
mod command;
mod config;
mod consume;
mod failure;
mod group;
mod mirror;
mod moves;
mod produce;
mod quota;
#[cfg(feature = "registry")]
mod schema;
mod sheet;
mod signals;
#[cfg(feature = "sql")]
mod sql;
#[cfg(feature = "sql")]
mod sql_editor;
mod tls;
mod top;
mod topic;
mod user;
mod when;

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::connection::ConnectionError;
use klamm_client::{Admin, Cluster, Dial, Error, Options, Secured, Tcp};
use klamm_protocol::Str;
use serde_json::json;

pub use self::api_versions::ServedApi;
pub use self::command::Command;
pub use self::failure::Failure;
pub use self::sheet::Format;
use self::sheet::{Sheet, Table};
pub use self::signals::Stops;

/// The address of the cluster.
#[derive(Debug, clap::Args)]
pub struct At {
    /// HOST:PORT of a broker, several separated by commas. The first one that answers lists all others.
    #[arg(
        long,
        global = true,
        visible_alias = "bootstrap-server",
        value_name = "HOST:PORT",
        env = "KLAMM_BOOTSTRAP",
        default_value = "127.0.0.1:9092"
    )]
    bootstrap: String,

    #[command(flatten)]
    access: Access,
}

/// The login at the cluster.
#[derive(Debug, clap::Args)]
pub struct Access {
    /// Settings of a Kafka client for TLS and the login, such as security.protocol and sasl.jaas.config.
    #[arg(long, global = true, value_name = "FILE", env = "KLAMM_COMMAND_CONFIG")]
    command_config: Option<PathBuf>,
}

impl Access {
    /// Opens the connections.
    pub fn dial(&self) -> Result<Arc<dyn Dial>, Failure> {
        let Some(file) = &self.command_config else {
            return Ok(Arc::new(Tcp));
        };
        let settings = klamm_client::properties::read(file).map_err(Failure::Said)?;
        let settings = settings.into_iter().map(|set| (set.name, set.value)).collect();
        let secured = Secured::from_settings(&settings);
        let secured = secured.map_err(|error| Failure::Said(format!("{}: {error}", file.display())))?;
        Ok(Arc::new(secured))
    }
}

impl At {
    /// The address as given.
    pub fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    /// Opens the connections.
    pub fn dial(&self) -> Result<Arc<dyn Dial>, Failure> {
        self.access.dial()
    }

    /// Connects to the cluster.
    async fn cluster(&self) -> Result<Cluster, Failure> {
        connect(&self.bootstrap, &self.access).await
    }

    /// Connects to the cluster, for admin operations.
    async fn admin(&self) -> Result<Admin, Failure> {
        Ok(Admin::new(self.cluster().await?))
    }
}

/// The format of the answer.
#[derive(Debug, clap::Args)]
pub struct Shown {
    /// The format of the answer.
    #[arg(long, global = true, value_name = "FORMAT", value_enum, default_value_t = Format::Table)]
    format: Format,
}

impl Shown {
    /// The chosen format.
    pub fn format(&self) -> Format {
        self.format
    }
}

/// An option for commands that delete or move something: like Kafka's `kafka-consumer-groups --reset-offsets`, they
/// only show the result by default.
#[derive(Debug, clap::Args)]
pub struct Look {
    /// Make the change, instead of only showing it.
    #[arg(long)]
    execute: bool,
}

impl Look {
    /// Prints that nothing was `done` ("deleted", "moved"), and how to do it, to standard error.
    fn tell(done: &str) {
        eprintln!("klamm: nothing was {done}; add --execute to do it");
    }
}

async fn connect(bootstrap: &str, access: &Access) -> Result<Cluster, Failure> {
    let options = Options {
        bootstrap: bootstrap.to_owned(),
        dial: access.dial()?,
        // Shorter than the default, as a user is waiting.
        retry_timeout: Duration::from_secs(10),
        ..Default::default()
    };
    Cluster::connect(options).await.map_err(|error| match error {
        // A listener that asks for a login answers ApiVersions, and closes the connection at any other request.
        Error::Connection {
            reason: ConnectionError::Closed,
            ..
        } if access.command_config.is_none() => Failure::Said(format!("{error}\n{LOGIN}")),
        error => error.into(),
    })
}

const LOGIN: &str = "it may ask for a login: name a file with security.protocol=SASL_PLAINTEXT or SASL_SSL, \
                     sasl.mechanism, sasl.username and sasl.password by --command-config";

/// Runs a command. If the reader closes the pipe (`| head`), that counts as success.
///
/// # Errors
/// The error, and advice, one sentence per line.
pub fn run(command: impl Future<Output = Result<(), Failure>>) -> Result<(), String> {
    // Boxed, so that the runtime and each command are compiled only once: this saves 0.7 MB of the binary.
    let command: Pin<Box<dyn Future<Output = Result<(), Failure>>>> = Box::pin(command);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .enable_time()
        .build();
    let runtime = runtime.map_err(|error| format!("cannot start: {error}"))?;
    match runtime.block_on(command) {
        Err(failure) if !failure.is_closed_pipe() => Err(failure.in_words()),
        _ => Ok(()),
    }
}

/// Prints the successful results, then fails with the first error.
fn show_results(
    columns: &'static [&'static str; 2],
    results: impl IntoIterator<Item = (Str, Result<&'static str, Error>)>,
    format: Format,
) -> Result<(), Failure> {
    let mut table = Table::new(columns);
    let mut failed = None;
    for (name, result) in results {
        match result {
            Ok(word) => table.row([json!(&*name), json!(word)]),
            Err(error) => failed = failed.or(Some(error)),
        }
    }
    if !table.is_empty() {
        table.show(format)?;
    }
    failed.map_or(Ok(()), |error| Err(error.into()))
}

/// `NAME=VALUE`; the value may be empty.
fn assignment(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("NAME=VALUE is expected".to_owned()),
    }
}
