//! The settings of a worker.

use klamm_client::topic_log::InternalTopic;
use klamm_protocol::{CollectMap, Str};

use super::names;
use crate::ConnectError;
use crate::names::{ConfigFinding, SupportLevel};
use crate::settings::RawConfig;

/// A worker's settings.
#[derive(Clone, Debug)]
pub struct Options {
    /// Workers with the same group share the work.
    pub group: String,
    /// `HOST:PORT` of its REST interface, which identifies it in statuses.
    pub worker: String,
    /// The topic for connectors and their tasks.
    pub settings: InternalTopic,
    /// The topic for the offsets of sources.
    pub offsets: InternalTopic,
    /// The topic for the statuses of connectors and tasks.
    pub statuses: InternalTopic,
    /// Default converters, and the providers of secrets.
    pub defaults: RawConfig,
}

impl Options {
    /// The defaults from Kafka's `connect-distributed.properties`.
    pub fn new(worker: String) -> Options {
        let topic = |name, partitions| InternalTopic {
            name: Str::from_static(name),
            partitions,
            replication_factor: -1,
        };
        Options {
            group: "connect-cluster".to_owned(),
            worker,
            settings: topic("connect-configs", 1),
            offsets: topic("connect-offsets", 25),
            statuses: topic("connect-status", 5),
            defaults: RawConfig::new(),
        }
    }

    /// Reads environment variables named like a worker's settings, as container images of Connect do:
    /// `CONNECT_CONFIG_STORAGE_TOPIC` is `config.storage.topic`.
    pub fn from_environment() -> Options {
        let variables = klamm_support::text::variables().filter_map(|(name, value)| {
            let name = name.strip_prefix("CONNECT_")?;
            // Two underscores mean one, three mean a hyphen.
            let name = name
                .replace("___", "-")
                .replace("__", "\0")
                .replace('_', ".")
                .replace('\0', "_");
            Some((name.to_lowercase(), value))
        });
        Options::of(variables.collect_map())
    }

    /// Reads a worker's settings, with Kafka's names.
    pub fn of(raw_config: RawConfig) -> Options {
        let text = |name: &str| {
            raw_config
                .get(name)
                .map(String::as_str)
                .filter(|value| !value.is_empty())
        };
        let host = text("rest.advertised.host.name")
            .map(str::to_owned)
            .unwrap_or_else(|| {
                let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
                if name.trim().is_empty() {
                    "localhost".to_owned()
                } else {
                    name.trim().to_owned()
                }
            });
        let port = text("rest.advertised.port")
            .or(text("rest.port"))
            .unwrap_or("8083");
        let mut options = Options::new(format!("{host}:{port}"));
        if let Some(group) = text("group.id") {
            group.clone_into(&mut options.group);
        }
        for (topic, name) in [
            (&mut options.settings, "config"),
            (&mut options.offsets, "offset"),
            (&mut options.statuses, "status"),
        ] {
            let number =
                |what: &str| text(&format!("{name}.storage.{what}")).and_then(|value| value.parse().ok());
            if let Some(chosen) = text(&format!("{name}.storage.topic")) {
                topic.name = chosen.into();
            }
            // The config topic needs a single partition, to keep its records in order.
            if let Some(partitions) = number("partitions").filter(|_| name != "config") {
                topic.partitions = partitions;
            }
            if let Some(copies) = number("replication.factor") {
                topic.replication_factor = i16::try_from(copies).unwrap_or(-1);
            }
        }
        options.defaults = raw_config;
        options
    }

    /// Refuses unsupported settings if ignoring them would make the worker use another cluster, or accept
    /// unauthenticated requests.
    ///
    /// # Errors
    /// [`ConnectError::Refused`] with each of them.
    pub fn admit(&self, is_in_broker: bool) -> Result<(), ConnectError> {
        let findings = names::review(&self.defaults, is_in_broker);
        let harmful = findings
            .iter()
            .filter(|finding| finding.verdict == SupportLevel::Unsafe);
        let harmful: Vec<String> = harmful.map(as_variable).collect();
        if harmful.is_empty() {
            return Ok(());
        }
        Err(ConnectError::Refused(format!(
            "Connect does not start. {}",
            harmful.join("; ")
        )))
    }

    /// Logs each setting that is not supported.
    pub(crate) fn log_findings(&self, is_in_broker: bool) {
        for finding in names::review(&self.defaults, is_in_broker) {
            match finding.verdict {
                SupportLevel::WithoutEffect => tracing::info!("{}", as_variable(&finding)),
                SupportLevel::Unsafe => tracing::error!("Connect does not start. {}", as_variable(&finding)),
                _ => tracing::warn!("{}", as_variable(&finding)),
            }
        }
    }
}

fn as_variable(finding: &ConfigFinding) -> String {
    let name = finding
        .name
        .replace('_', "__")
        .replace('-', "___")
        .replace('.', "_");
    format!("CONNECT_{}: {finding}", name.to_uppercase())
}
