//! The options that commands share: the cluster's address, the login, and the format of the response.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use klamm_client::connection::ConnectionError;
use klamm_client::{Admin, Cluster, Error, MskSignerFactory, Options, SecureDialer};
use klamm_protocol::CollectMap;
use klamm_support::sync::lock;
use klamm_support::{Dial, SettingError, Tcp, text};

use crate::{Failure, Format};

/// The address of the cluster.
#[derive(Debug, clap::Args)]
pub struct ClusterArgs {
    /// Bootstrap servers: HOST:PORT of a broker, or a comma-separated list.
    #[arg(
        long,
        global = true,
        visible_alias = "bootstrap-server",
        value_name = "HOST:PORT",
        env = "KLAMM_BOOTSTRAP",
        default_value = "127.0.0.1:9092"
    )]
    pub(crate) bootstrap: String,

    #[command(flatten)]
    pub(crate) access: Access,
}

/// The login at the cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct Access {
    /// Client properties file for TLS and SASL, with security.protocol, sasl.jaas.config and so on. It may also set
    /// bootstrap.servers.
    #[arg(long, global = true, value_name = "FILE", env = "KLAMM_COMMAND_CONFIG")]
    pub(crate) command_config: Option<PathBuf>,
}

impl Access {
    /// Opens the connections.
    pub(crate) fn dial(&self) -> Result<Arc<dyn Dial>, Failure> {
        Ok(match self.secure_dialer()? {
            Some(secured) => Arc::new(secured),
            None => Arc::new(Tcp),
        })
    }

    fn secure_dialer(&self) -> Result<Option<SecureDialer>, Failure> {
        let Some(file) = &self.command_config else {
            return Ok(None);
        };
        let mut settings = client_settings(file)?;
        // A profile names the file from any folder.
        for (_, path) in settings
            .iter_mut()
            .filter(|(name, path)| is_relative_file(name, path))
        {
            let beside = file.with_file_name("").join(path.trim());
            if !Path::new(path.trim()).exists() && beside.exists() {
                *path = beside.to_string_lossy().into_owned();
            }
        }
        let secured = secure_dialer(&settings);
        let secured = secured.map_err(|error| Failure::Message(format!("{}: {error}", file.display())))?;
        Ok(Some(secured))
    }
}

type Settings = BTreeMap<String, String>;

/// The dialer for a client's settings. A command runs as its user, so it may log in with the AWS credentials of its process.
pub(crate) fn secure_dialer(settings: &Settings) -> Result<SecureDialer, SettingError> {
    #[cfg(feature = "cloud")]
    let signer: MskSignerFactory = klamm_object_store::msk_signer;
    #[cfg(not(feature = "cloud"))]
    let signer: MskSignerFactory = |_| Err("an IAM login needs a build with the feature `cloud`".to_owned());
    SecureDialer::with_msk_iam(settings, signer)
}

/// The settings in a client's file. It is read once, as it may be a pipe.
pub(crate) fn client_settings(file: &Path) -> Result<Settings, Failure> {
    static READ: Mutex<BTreeMap<PathBuf, Settings>> = Mutex::new(BTreeMap::new());
    let mut read = lock(&READ);
    if !read.contains_key(file) {
        let settings = klamm_support::properties::read(file).map_err(Failure::Message)?;
        let settings = settings.into_iter().map(|set| (set.name, set.value));
        let settings = with_provided_values(&settings.collect_map());
        let settings =
            settings.map_err(|problem| Failure::Message(format!("{}: {problem}", file.display())))?;
        read.insert(file.to_owned(), settings);
    }
    Ok(read[file].clone())
}

/// Fills in the placeholders of `config.providers` in the settings of TLS and the login. Other settings may be meant for
/// a Java client, which has more providers.
fn with_provided_values(written: &Settings) -> Result<Settings, String> {
    let mut settings = written.clone();
    for (name, value) in &mut settings {
        if name.starts_with("sasl.") || name.starts_with("ssl.") {
            let resolved = klamm_support::providers::resolve(value, written);
            *value = resolved.map_err(|problem| format!("{name}: {problem}"))?;
        }
    }
    Ok(settings)
}

/// The brokers that a client's file names, by Java's setting or librdkafka's, without protocols in front.
///
/// # Errors
/// If the file tries to name brokers and fails to: the command would then act on the default cluster.
pub(crate) fn bootstrap_in(file: &Path) -> Result<Option<String>, Failure> {
    let settings = client_settings(file)?;
    let list = settings
        .get("bootstrap.servers")
        .or_else(|| settings.get("metadata.broker.list"));
    let all = list
        .into_iter()
        .flat_map(|list| list.split([',', ' ', '\t']))
        .filter(|one| !one.is_empty());
    let all: Vec<_> = all
        .map(|one| one.rsplit_once("://").map_or(one, |(_, address)| address))
        .collect();
    if !all.is_empty() {
        return Ok(Some(all.join(",")));
    }
    let is_alike = |name: &&String| {
        let letters = name
            .to_ascii_lowercase()
            .replace(|letter: char| !letter.is_ascii_alphabetic(), "");
        letters.trim_end_matches('s').ends_with("bootstrapserver")
    };
    let problem = match (list, settings.keys().find(is_alike)) {
        (Some(_), _) => "bootstrap.servers is empty".to_owned(),
        (None, Some(name)) => format!("it has {name}, but no bootstrap.servers"),
        (None, None) => return Ok(None),
    };
    Err(Failure::Message(format!(
        "{}: {problem}\nname the cluster in bootstrap.servers, or with --bootstrap HOST:PORT",
        file.display()
    )))
}

/// Whether a client's setting names a key or certificate by a relative path.
pub(crate) fn is_relative_file(name: &str, value: &str) -> bool {
    let is_path = !matches!(value.trim(), "" | "probe");
    name.starts_with("ssl.")
        && name.ends_with(".location")
        && is_path
        && Path::new(value.trim()).is_relative()
}

impl ClusterArgs {
    /// Names the cluster on standard error, after a command that deletes or moves something, or shows that it would.
    pub(crate) fn print_cluster(&self) {
        eprintln!(
            "klamm: note: this command went to the cluster at {}",
            self.bootstrap
        );
    }

    /// The address as given.
    pub fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    /// Opens the connections.
    pub fn dial(&self) -> Result<Arc<dyn Dial>, Failure> {
        self.access.dial()
    }

    /// The dialer with the TLS and the login of `--command-config`; `None` without that option.
    pub fn secure_dialer(&self) -> Result<Option<SecureDialer>, Failure> {
        self.access.secure_dialer()
    }

    /// Connects to the cluster.
    pub(crate) async fn cluster(&self) -> Result<Cluster, Failure> {
        connect(&self.bootstrap, &self.access).await
    }

    /// Connects to the cluster, for admin operations.
    pub(crate) async fn admin(&self) -> Result<Admin, Failure> {
        Ok(Admin::new(self.cluster().await?))
    }
}

/// The output format.
#[derive(Debug, clap::Args)]
pub struct FormatArgs {
    /// The output format.
    #[arg(long, global = true, value_name = "FORMAT", value_enum, default_value_t = Format::Table)]
    pub(crate) format: Format,
}

impl FormatArgs {
    /// The chosen format.
    pub fn format(&self) -> Format {
        self.format
    }
}

/// An option for commands that delete or move something: like Kafka's `kafka-consumer-groups --reset-offsets`, they
/// only show the result by default.
#[derive(Debug, clap::Args)]
pub(crate) struct ExecuteArgs {
    /// Apply the change. The default is a dry run.
    #[arg(long)]
    pub(crate) execute: bool,
}

impl ExecuteArgs {
    /// Prints that nothing was `done` ("deleted", "moved"), and how to do it, to standard error.
    pub(crate) fn print_dry_run_note(done: &str) {
        eprintln!("klamm: dry run: nothing was {done}; add --execute to apply it");
    }
}

pub(crate) async fn connect(bootstrap: &str, access: &Access) -> Result<Cluster, Failure> {
    let options = Options {
        // Shorter than the default, as a user is waiting.
        retry_timeout: Duration::from_secs(10),
        ..Options::for_command(bootstrap.to_owned(), access.dial()?)
    };
    let cluster = connect_with(options, access.command_config.is_some()).await?;
    if cluster.lacks_controller().await {
        eprintln!(
            "klamm: warning: the brokers of {bootstrap} reach no active controller, so their metadata may be old"
        );
    }
    Ok(cluster)
}

/// `has_file` says whether the user has named the settings of a login.
pub(crate) async fn connect_with(options: Options, has_file: bool) -> Result<Cluster, Failure> {
    Cluster::connect(options).await.map_err(|error| match error {
        // A listener that requires a login responds to ApiVersions, and closes the connection at any other request.
        Error::Connection {
            reason: ConnectionError::Closed,
            ..
        } if !has_file => Failure::Message(format!("{error}\n{LOGIN}")),
        error => error.into(),
    })
}

const LOGIN: &str = "it may require authentication: pass --command-config a file with security.protocol=SASL_PLAINTEXT or SASL_SSL, sasl.mechanism, sasl.username and sasl.password";

/// Whether an admin port that a node has named may get the login for the `listed` ports. A password that was given for TLS
/// is not sent without it.
pub(crate) fn may_get_login(url: &str, listed: &[String]) -> bool {
    let is_encrypted = |url: &str| url.starts_with("https:");
    is_encrypted(url) || !listed.iter().all(|url| is_encrypted(url))
}

/// The text of a file, or of standard input.
pub(crate) fn read_text(file: Option<&Path>) -> Result<String, Failure> {
    let Some(file) = file else {
        return Ok(text::read(std::io::stdin())?);
    };
    let text = std::fs::File::open(file).and_then(text::read);
    text.map_err(|error| Failure::Message(format!("cannot read {}: {error}", file.display())))
}

/// `NAME=VALUE`; the value may be empty.
pub(crate) fn assignment(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("NAME=VALUE is expected".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_takes_values_from_the_providers_that_its_file_declares() {
        let password = |value: &str| {
            let written = [
                ("config.providers", "env"),
                ("config.providers.env.class", "EnvVarConfigProvider"),
                ("basic.auth.user.info", "${env:NO_SUCH_VARIABLE}"),
                ("sasl.password", value),
            ];
            let written = written.map(|(name, value)| (name.to_owned(), value.to_owned()));
            with_provided_values(&written.into()).map(|settings| settings["sasl.password"].clone())
        };
        assert_eq!(
            password("${env:CARGO_PKG_NAME}${other:a}").unwrap(),
            "klamm-cli${other:a}"
        );
        assert!(
            password("${env:NO_SUCH_VARIABLE}")
                .unwrap_err()
                .starts_with("sasl.password: ")
        );
    }
}
