//! Checks that the primary reaches its standby, which it first has to do after a switch or a failover.
//!
//! Only the standby's brokers know the addresses and logins, and only the primary's can try them. So a *probe* takes two steps:
//! from the command to the standby, and from there to the primary. In each, the sender sets [`PROBE`] in the cluster, whose broker with
//! the lowest id responds in [`PROBE_RESULT`].

use std::time::Duration;

use klamm_client::admin::{ConfigChange, ConfigResource};
use klamm_client::{Admin, Cluster, Options};
use klamm_mirror_decisions::{ClusterAccess, LinkError};
use klamm_protocol::standby::{PROBE, PROBE_RESULT};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::access::ClientAccess;
use super::broker_check::is_klamm;
use super::definition::{ClusterEndpoint, LinkDefinition};

/// How long the primary tries, how long the standby waits for that, and how long the command waits.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
const RELAY_TIMEOUT: Duration = Duration::from_secs(20);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(35);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Serialize, Deserialize)]
struct ProbeRequest {
    id: u64,
    task: ProbeTask,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ProbeTask {
    /// For a standby: pass the probe on to the primary.
    Relay,
    /// For a primary: log in at each broker of this cluster.
    Connect(ClusterEndpoint),
}

#[derive(Serialize, Deserialize)]
struct ProbeResponse {
    id: u64,
    outcome: ProbeOutcome,
}

/// What a probe has found.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProbeOutcome {
    /// The primary reaches every broker of the standby.
    Reached,
    /// Why the primary does not reach the standby.
    Failed(String),
    /// Why the standby could not ask the primary.
    NotRelayed(String),
}

/// Has the primary of this standby try the way back.
pub async fn probe_way_back(standby: &ClientAccess) -> Result<ProbeOutcome, LinkError> {
    send_probe(standby, ProbeTask::Relay, COMMAND_TIMEOUT).await
}

async fn send_probe(
    cluster: &ClientAccess,
    task: ProbeTask,
    limit: Duration,
) -> Result<ProbeOutcome, LinkError> {
    let admin = &Admin::new(cluster.cluster().await?);
    let id = cluster.random();
    let request = ConfigChange::Set(PROBE.into(), json!(ProbeRequest { id, task }).to_string().into());
    admin
        .alter_configs(&ConfigResource::AllBrokers, &[request])
        .await?;
    let outcome = timeout(limit, await_response(admin, id)).await;
    let cleanup = [PROBE, PROBE_RESULT].map(|name| ConfigChange::Unset(name.into()));
    admin.alter_configs(&ConfigResource::AllBrokers, &cleanup).await?;
    outcome.unwrap_or_else(|_| Ok(ProbeOutcome::Failed("no broker has tried it in time".to_owned())))
}

async fn await_response(admin: &Admin, id: u64) -> Result<ProbeOutcome, LinkError> {
    loop {
        sleep(POLL_INTERVAL).await;
        for entry in (admin.configs(&ConfigResource::AllBrokers, Some(&[PROBE_RESULT.into()]), false)).await?
        {
            if let Ok(response) = serde_json::from_str::<ProbeResponse>(&entry.value.unwrap_or_default())
                && response.id == id
            {
                return Ok(response.outcome);
            }
        }
    }
}

/// Responds to a probe of the way from a primary to its standby. `options` connect to the broker's own cluster, `probe` is the value
/// of `klamm.standby.link.probe`, and `definition` that of `klamm.standby.link`.
///
/// # Errors
/// If the probe cannot be read, or the response cannot be stored.
pub async fn respond_to_probe(options: Options, probe: &str, definition: Option<&str>) -> Result<(), String> {
    // The parser's message could quote a password.
    let ProbeRequest { id, task } =
        serde_json::from_str(probe).map_err(|_| format!("{PROBE} cannot be read"))?;
    let outcome = match task {
        ProbeTask::Relay => (relay_probe(definition).await)
            .unwrap_or_else(|error| ProbeOutcome::NotRelayed(without_secrets(&error))),
        ProbeTask::Connect(standby) => try_brokers(&standby).await,
    };
    let changes = [
        ConfigChange::Unset(PROBE.into()),
        ConfigChange::Set(
            PROBE_RESULT.into(),
            json!(ProbeResponse { id, outcome }).to_string().into(),
        ),
    ];
    let own = Admin::new(
        Cluster::connect(options)
            .await
            .map_err(|error| error.to_string())?,
    );
    (own.alter_configs(&ConfigResource::AllBrokers, &changes).await).map_err(|error| error.to_string())
}

async fn relay_probe(definition: Option<&str>) -> Result<ProbeOutcome, LinkError> {
    let definition = definition.and_then(|text| serde_json::from_str::<LinkDefinition>(text).ok());
    let definition = definition.ok_or_else(|| LinkError::Failed("this cluster has no link".to_owned()))?;
    let primary = ClientAccess::to(definition.peer);
    send_probe(&primary, ProbeTask::Connect(definition.own), RELAY_TIMEOUT).await
}

async fn try_brokers(standby: &ClusterEndpoint) -> ProbeOutcome {
    let attempt = async {
        let cluster = ClientAccess::to(standby.clone()).cluster().await?;
        is_klamm(&cluster, "the standby").await
    };
    match timeout(ATTEMPT_TIMEOUT, attempt).await {
        Ok(Ok(_)) => ProbeOutcome::Reached,
        Ok(Err(error)) => ProbeOutcome::Failed(without_secrets(&error)),
        Err(_) => ProbeOutcome::Failed(format!("{} does not respond", standby.bootstrap)),
    }
}

/// An error's message may quote the settings of a login, and the result of a probe is no secret setting.
fn without_secrets(error: &LinkError) -> String {
    klamm_security::redact::message(&error.to_string()).into_owned()
}
