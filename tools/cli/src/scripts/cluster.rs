//! The scripts that health checks call: `kafka-broker-api-versions`, `kafka-cluster` and `cub`.

use std::io::{self, Write};
use std::time::Duration;

use clap::Subcommand;
use klamm_protocol::messages;
use klamm_protocol::messages::api_versions::ApiVersionsRequest;
use klamm_support::web;
use tokio::time::{Instant, sleep};

use super::server::{JAVA_START, PAUSE, Server};
use crate::Failure;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the cluster's id.
    ClusterId(Server),
    /// Show the active brokers.
    ListEndpoints(Server),
}

#[derive(Debug, Subcommand)]
pub(crate) enum CubCommand {
    /// Wait until a cluster has enough brokers.
    KafkaReady {
        #[command(flatten)]
        server: Server,
        /// How many.
        expected_brokers: usize,
        /// The longest wait, in seconds.
        timeout: u32,
    },
    /// Wait until a schema registry responds.
    SrReady {
        /// Its host.
        host: String,
        /// Its port.
        port: u16,
        /// The longest wait, in seconds.
        timeout: u32,
    },
}

impl ClusterCommand {
    /// Runs `kafka-cluster`.
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (ClusterCommand::ClusterId(server) | ClusterCommand::ListEndpoints(server)) = &self;
        let cluster = server.admin().await?.describe_cluster().await?;
        if matches!(self, ClusterCommand::ClusterId(_)) {
            return Ok(writeln!(io::stdout(), "Cluster ID: {}", cluster.cluster_id)?);
        }
        let brokers = &cluster.brokers;
        let hosts = brokers.iter().map(|broker| broker.host.len()).max().unwrap_or(0);
        let racks = brokers
            .iter()
            .filter_map(|broker| Some(broker.rack.as_ref()?.len()));
        let racks = racks.max().unwrap_or(10);
        let line = |[id, host, port, rack, state, kind]: [&str; 6]| {
            writeln!(
                io::stdout(),
                "{id:<10} {host:<hosts$} {port:<10} {rack:<racks$} {state:<10} {kind:<15}"
            )
        };
        line(["ID", "HOST", "PORT", "RACK", "STATE", "ENDPOINT_TYPE"])?;
        for broker in brokers {
            let (id, port) = (broker.broker_id.to_string(), broker.port.to_string());
            let rack = broker.rack.as_deref().unwrap_or("null");
            line([&id, &broker.host, &port, rack, "unfenced", "broker"])?;
        }
        Ok(())
    }
}

impl CubCommand {
    /// Runs `cub`.
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            CubCommand::KafkaReady {
                server,
                expected_brokers,
                timeout,
            } => {
                let (patience, settings) = (Duration::from_secs(timeout.into()), server.settings(&[])?);
                server
                    .wait_for(expected_brokers, patience, &settings)
                    .await
                    .map(drop)
            }
            CubCommand::SrReady { host, port, timeout } => {
                let deadline = Instant::now() + Duration::from_secs(timeout.into());
                let url = format!("http://{host}:{port}/config");
                while let Err(error) = web::get(None, &url, None).await {
                    if Instant::now() >= deadline {
                        return Err(Failure::Message(format!("{url}: {error}")));
                    }
                    sleep(PAUSE).await;
                }
                Ok(())
            }
        }
    }
}

/// Runs `kafka-broker-api-versions`.
///
/// A broker that does not respond is no failure: a health check may run where an advertised address leads nowhere.
pub(crate) async fn api_versions(server: &Server) -> Result<(), Failure> {
    let admin = server.wait_for(1, JAVA_START, &server.settings(&[])?).await?;
    let request = ApiVersionsRequest {
        client_software_name: "klamm".into(),
        client_software_version: env!("CARGO_PKG_VERSION").into(),
        ..Default::default()
    };
    for (id, broker) in &admin.cluster().metadata().brokers {
        let reported = match admin.cluster().call(*id, &request).await {
            Ok(response) => {
                let apis = response.api_keys.iter();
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
            "{} (id: {id} rack: {rack} isFenced: false) -> {reported}",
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
