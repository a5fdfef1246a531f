//! [`Server`]: the cluster of a script, and the settings of its client.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use klamm_client::{Admin, Error, Options};
use klamm_protocol::CollectMap;
use klamm_support::properties;
use tokio::time::{Instant, sleep};

use super::java::joined;
use crate::Failure;
use crate::options::{connect_with, secure_dialer};

/// Kafka's `default.api.timeout.ms`. Compose files start a script beside its broker, and count on this wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// About the time that Java takes to start. Compose files rely on this delay where a script sends its request only
/// once.
pub(crate) const JAVA_START: Duration = Duration::from_secs(3);

/// The time between two tries.
pub(crate) const PAUSE: Duration = Duration::from_millis(250);

/// Settings of Java's clients that decide which records go where. The other unknown ones only tune them.
const REFUSED: [&str; 4] = [
    "interceptor.classes",
    "partitioner.class",
    "partitioner.ignore.keys",
    "transactional.id",
];

/// Properties by name.
#[derive(Default)]
pub(crate) struct Properties(pub BTreeMap<String, String>);

impl Properties {
    /// Those of a file, and those of the command line, which win.
    pub(crate) fn read(file: Option<&Path>, typed: &[(String, String)]) -> Result<Properties, Failure> {
        let read = file.map(properties::read).transpose().map_err(Failure::Message)?;
        let read = read.into_iter().flatten().map(|set| (set.name, set.value));
        Ok(Properties(read.chain(typed.iter().cloned()).collect_map()))
    }

    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// As in Java, any text but `true` is false.
    pub(crate) fn flag(&self, name: &str) -> Option<bool> {
        Some(self.text(name)?.trim().eq_ignore_ascii_case("true"))
    }

    /// Warns of the properties that are not among these names, which the originals ignore in silence.
    pub(crate) fn warn_of_others(&self, known: &[&str]) {
        for name in self.0.keys().filter(|name| !known.contains(&name.as_str())) {
            eprintln!(
                "klamm: the property {name} is ignored; there are {}",
                known.join(", ")
            );
        }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Server {
    /// HOST:PORT of a broker, or a comma-separated list.
    #[arg(long, short, value_name = "HOST:PORT")]
    bootstrap_server: String,
    /// Client properties file, as for TLS and SASL.
    #[arg(long, short, value_name = "FILE")]
    command_config: Option<PathBuf>,
}

impl Server {
    /// The client's settings, with those of the command line.
    pub(crate) fn settings(&self, typed: &[(String, String)]) -> Result<Properties, Failure> {
        Properties::read(self.command_config.as_deref(), typed)
    }

    /// Connects once the cluster responds.
    pub(crate) async fn admin(&self) -> Result<Admin, Failure> {
        self.wait_for(1, TIMEOUT, &self.settings(&[])?).await
    }

    /// Connects for a producer or consumer, with this client id unless the settings have one.
    pub(crate) async fn client(&self, id: &str, settings: &mut Properties) -> Result<Admin, Failure> {
        let is_set = |name: &&str| {
            settings
                .text(name)
                .is_some_and(|value| !matches!(value.trim(), "" | "false"))
        };
        if let Some(name) = REFUSED.into_iter().find(is_set) {
            return Err(Failure::Message(format!(
                "the client's setting {name} is not supported: remove it"
            )));
        }
        settings
            .0
            .entry("client.id".to_owned())
            .or_insert_with(|| id.to_owned());
        self.wait_for(1, TIMEOUT, settings).await
    }

    /// Connects once the cluster responds and has this many brokers.
    pub(crate) async fn wait_for(
        &self,
        brokers: usize,
        timeout: Duration,
        settings: &Properties,
    ) -> Result<Admin, Failure> {
        let deadline = Instant::now() + timeout;
        let secured = secure_dialer(&settings.0).map_err(|error| Failure::Message(error.to_string()))?;
        let options = Options {
            client_id: settings.text("client.id").unwrap_or("klamm").into(),
            ..Options::for_command(self.addresses(), Arc::new(secured))
        };
        loop {
            let failure = match connect_with(options.clone(), self.command_config.is_some()).await {
                Ok(cluster) => match cluster.metadata().brokers.len() {
                    found if found >= brokers => return Ok(Admin::new(cluster)),
                    found => {
                        Failure::Message(format!("{found} of {brokers} brokers have joined the cluster"))
                    }
                },
                Err(failure @ Failure::Cluster(Error::Address(_))) => return Err(failure),
                Err(failure) => failure,
            };
            if Instant::now() >= deadline || failure.is_refused_login() {
                return Err(failure);
            }
            sleep(PAUSE).await;
        }
    }

    /// The addresses without the names of listeners, which Java's client allows: `PLAINTEXT://kafka:9092`.
    fn addresses(&self) -> String {
        let addresses = self.bootstrap_server.split(',');
        let addresses =
            addresses.map(|each| each.split_once("://").map_or(each, |(_, address)| address).trim());
        joined(addresses, ",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_name_its_listener() {
        let server = Server {
            bootstrap_server: "PLAINTEXT://a:1, b:2".to_owned(),
            command_config: None,
        };
        assert_eq!(server.addresses(), "a:1,b:2");
    }
}
