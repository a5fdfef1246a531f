//! Kafka's scripts, as far as compose files use them to check health and to create topics. The binary runs one if it
//! is called by that name: the container image has the links.
//!
//! Options and standard output are those of the originals. Errors are in this program's own words.

mod topics;

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Parser, Subcommand};
use klamm_client::{Admin, Error};
use klamm_protocol::messages;
use klamm_protocol::messages::api_versions::ApiVersionsRequest;
use tokio::time::{Instant, sleep};

use crate::{Access, Failure, connect};

/// Kafka's `default.api.timeout.ms`. Compose files start a script beside its broker, and count on this wait.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(250);

/// Scripts that are not served, and the command to use instead.
const REFUSED: [(&str, &str); 4] = [
    ("kafka-configs", "config"),
    ("kafka-console-consumer", "consume"),
    ("kafka-console-producer", "produce"),
    ("kafka-consumer-groups", "group"),
];

#[derive(Debug, Parser)]
#[command(multicall = true)]
enum Script {
    /// Create, list, describe, grow and delete topics.
    KafkaTopics(topics::Topics),
    /// Show the API versions of each broker.
    KafkaBrokerApiVersions(Server),
    /// Show the cluster's id.
    #[command(subcommand)]
    KafkaCluster(OfCluster),
    /// Wait for brokers, as Confluent's utility does.
    #[command(subcommand)]
    Cub(Cub),
}

#[derive(Debug, Subcommand)]
enum OfCluster {
    /// Show the cluster's id.
    ClusterId(Server),
}

#[derive(Debug, Subcommand)]
enum Cub {
    /// Wait until a cluster has enough brokers.
    KafkaReady {
        #[command(flatten)]
        server: Server,
        /// How many.
        expected_brokers: usize,
        /// The longest wait, in seconds.
        timeout: u32,
    },
}

#[derive(Debug, clap::Args)]
struct Server {
    /// HOST:PORT of a broker, several separated by commas.
    #[arg(long, short, alias = "bootstrap_broker_list", value_name = "HOST:PORT")]
    bootstrap_server: String,
    /// Settings of a Kafka client for TLS and the login.
    #[arg(long, short, value_name = "FILE")]
    command_config: Option<PathBuf>,
}

/// Runs the script that the first of a program's `arguments` names; `None` if it names none.
pub fn run_script(mut arguments: impl Iterator<Item = OsString>) -> Option<Result<(), String>> {
    let program = arguments.next()?;
    let name = Path::new(&program).file_name()?.to_str()?;
    let name = name.strip_suffix(".sh").unwrap_or(name);
    if let Some((_, instead)) = REFUSED.iter().find(|(refused, _)| *refused == name) {
        return Some(Err(format!("{name} is not served: see `klamm {instead} --help`")));
    }
    if !Script::has_subcommand(name) {
        return None;
    }
    let script = Script::parse_from([name.into()].into_iter().chain(arguments));
    Some(crate::run(script.run()))
}

impl Script {
    async fn run(self) -> Result<(), Failure> {
        match self {
            Script::KafkaTopics(topics) => topics.run().await,
            Script::KafkaBrokerApiVersions(server) => {
                api_versions(&server.admin(1, Duration::ZERO).await?).await
            }
            Script::KafkaCluster(OfCluster::ClusterId(server)) => {
                let cluster = server.admin(1, PATIENCE).await?.describe_cluster().await?;
                Ok(writeln!(io::stdout(), "Cluster ID: {}", cluster.cluster_id)?)
            }
            Script::Cub(Cub::KafkaReady {
                server,
                expected_brokers,
                timeout,
            }) => server
                .admin(expected_brokers, Duration::from_secs(timeout.into()))
                .await
                .map(drop),
        }
    }
}

impl Server {
    /// The addresses without the names of listeners, which Java's client allows: `PLAINTEXT://kafka:9092`.
    fn addresses(&self) -> String {
        let addresses = self.bootstrap_server.split(',');
        let addresses =
            addresses.map(|each| each.split_once("://").map_or(each, |(_, address)| address).trim());
        addresses.collect::<Vec<_>>().join(",")
    }

    /// Connects once the cluster answers and has this many brokers.
    async fn admin(&self, brokers: usize, patience: Duration) -> Result<Admin, Failure> {
        let deadline = Instant::now() + patience;
        let access = Access {
            command_config: self.command_config.clone(),
        };
        loop {
            let failure = match connect(&self.addresses(), &access).await {
                Ok(cluster) => match cluster.metadata().brokers.len() {
                    found if found >= brokers => return Ok(Admin::new(cluster)),
                    found => Failure::Said(format!("{found} of {brokers} brokers have joined the cluster")),
                },
                Err(failure @ Failure::Cluster(Error::Address(_))) => return Err(failure),
                Err(failure) => failure,
            };
            if Instant::now() >= deadline {
                return Err(failure);
            }
            sleep(PAUSE).await;
        }
    }
}

/// A broker that does not answer is no failure: a health check may run where an advertised address leads nowhere.
async fn api_versions(admin: &Admin) -> Result<(), Failure> {
    let request = ApiVersionsRequest {
        client_software_name: "klamm".into(),
        client_software_version: env!("CARGO_PKG_VERSION").into(),
        ..Default::default()
    };
    for (id, broker) in &admin.cluster().metadata().brokers {
        let told = match admin.cluster().ask(*id, &request).await {
            Ok(answer) => {
                let apis = answer.api_keys.iter();
                let apis: Vec<String> = apis
                    .map(|api| versions(api.api_key, api.min_version, api.max_version))
                    .collect();
                format!("(\n\t{}\n)", apis.join(",\n\t"))
            }
            Err(error) => format!("ERROR: {error}"),
        };
        let rack = broker.rack.as_deref().unwrap_or("null");
        writeln!(
            io::stdout(),
            "{} (id: {id} rack: {rack}) -> {told}",
            broker.address
        )?;
    }
    Ok(())
}

fn versions(key: i16, min: i16, max: i16) -> String {
    let range = if min == max {
        max.to_string()
    } else {
        format!("{min} to {max}")
    };
    match messages::api(key) {
        Some(api) => format!("{}({key}): {range} [usable: {max}]", api.name),
        None => format!("UNKNOWN({key}): {range}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_name_of_the_binary_runs_no_script() {
        for name in ["/usr/bin/klamm", "kafka", "help", ""] {
            assert_eq!(
                run_script([name.into(), "kafka-topics".into()].into_iter()),
                None,
                "{name}"
            );
        }
        let refused = run_script(["/opt/kafka/bin/kafka-configs.sh".into()].into_iter());
        assert!(refused.unwrap().unwrap_err().contains("klamm config"));
    }

    #[test]
    fn an_address_may_name_its_listener() {
        let line = ["cub", "kafka-ready", "-b", "PLAINTEXT://a:1, b:2", "1", "20"];
        let Script::Cub(Cub::KafkaReady { server, .. }) = Script::parse_from(line) else {
            panic!("another script")
        };
        assert_eq!(server.addresses(), "a:1,b:2");
    }
}
