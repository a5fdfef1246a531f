//! [`Admin`]: reads and changes the state of a cluster.
//!
//! Operations on several topics or groups return one result each, in the order of the arguments. Retriable
//! errors (a leader that moves, a coordinator that is loading) are retried up to
//! [`Options::retry_timeout`](crate::Options).

mod configs;
mod departure;
mod dir_details;
mod group_description;
mod groups;
mod offsets;
mod own_rights;
mod quotas;
mod reassignments;
mod security;
mod share_groups;
mod share_position;
mod share_queues;
mod streams_groups;
mod topics;
mod transactions;

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_protocol::messages::add_raft_voter::AddRaftVoterRequest;
use klamm_protocol::messages::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use klamm_protocol::messages::describe_cluster::{
    DescribeClusterRequest, DescribeClusterResponse, OldClients,
};
use klamm_protocol::messages::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResult};
use klamm_protocol::messages::describe_quorum::{self, DescribeQuorumRequest, QuorumPartitionData};
use klamm_protocol::messages::remove_raft_voter::RemoveRaftVoterRequest;
use klamm_protocol::{ErrorCode, Str, Uuid};

pub use self::configs::{
    CleanupPolicy, ConfigChange, ConfigEntry, ConfigResource, ConfigSource, MIRROR_SOURCE,
    is_same_config_value,
};
pub use self::departure::{
    ClusterState, Departure, DepartureRefused, FORCED_REMOVAL, QuorumShortage, VoterState, VoterStates,
};
pub use self::dir_details::{DIR_DETAILS, DirDetails};
pub use self::group_description::{GroupDescription, GroupMember};
pub use self::groups::{CommittedOffset, GroupListing};
pub use self::offsets::{ListedOffset, OffsetTarget, TimeSpec};
pub use self::own_rights::AuthorizedOperations;
pub use self::security::NewPassword;
pub use self::share_position::SharePosition;
pub use self::share_queues::{QueueLimit, QueueResource, QueueStatus};
pub use self::topics::NewTopic;
pub use self::transactions::{
    AbortError, OpenPartition, TransactionFilter, TransactionReport, TransactionState, TransactionStatus,
    UnseenSource,
};
use crate::connection::ConnectionError;
use crate::{Cluster, Error};

/// The name of the metadata log in DescribeQuorum (Kafka: `Topic.CLUSTER_METADATA_TOPIC_NAME`).
const METADATA_TOPIC: Str = Str::from_static("__cluster_metadata");

/// How often a change of the quorum is tried while its leader changes, and the pause between two tries.
const ATTEMPTS_MAX: u32 = 50;
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Whether to retry a change of the quorum after this error code. Counts the attempt, and sleeps before it.
async fn should_retry(tries: &mut u32, code: ErrorCode) -> bool {
    let is_passing = [ErrorCode::NOT_CONTROLLER, ErrorCode::REQUEST_TIMED_OUT].contains(&code);
    if !is_passing || *tries >= ATTEMPTS_MAX {
        return false;
    }
    *tries += 1;
    tokio::time::sleep(RETRY_BACKOFF).await;
    true
}

/// The request for the state of the metadata quorum.
pub fn quorum_request() -> DescribeQuorumRequest {
    DescribeQuorumRequest {
        topics: vec![describe_quorum::TopicData {
            topic_name: METADATA_TOPIC,
            partitions: vec![describe_quorum::PartitionData::default()],
        }],
    }
}

/// Admin operations; clones share the cluster's connections.
#[derive(Clone, Debug)]
pub struct Admin {
    cluster: Cluster,
}

impl Admin {
    /// An admin client for this cluster.
    pub fn new(cluster: Cluster) -> Admin {
        Admin { cluster }
    }

    /// The cluster.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Id, controller and brokers.
    ///
    /// # Errors
    /// Those of `Cluster::call`.
    pub async fn describe_cluster(&self) -> Result<DescribeClusterResponse, Error> {
        let response = self.cluster.call_any(&DescribeClusterRequest::default()).await?;
        let what = || "describing the cluster".to_owned();
        Error::check(what, response.error_code, response.error_message.as_ref())?;
        Ok(response)
    }

    /// The metadata quorum: its leader, and the end of each voter's log (KIP-595). `None` from brokers that have no
    /// quorum, as before Kafka 3.3, or that do not describe it.
    ///
    /// # Errors
    /// Those of `Cluster::call`.
    pub async fn quorum(&self) -> Result<Option<QuorumPartitionData>, Error> {
        let what = || "asking for the metadata quorum".to_owned();
        let request = quorum_request();
        let response = match self.cluster.call_any(&request).await {
            Err(Error::Connection {
                reason: ConnectionError::NotServed { .. },
                ..
            }) => return Ok(None),
            response => response?,
        };
        Error::check(what, response.error_code, response.error_message.as_ref())?;
        let partition = response
            .topics
            .into_iter()
            .flat_map(|topic| topic.partitions)
            .next();
        if let Some(partition) = &partition {
            Error::check(what, partition.error_code, partition.error_message.as_ref())?;
        }
        Ok(partition)
    }

    /// Adds a controller as a voter of the metadata quorum. It must already follow the metadata log, and
    /// becomes a voter once it has caught up.
    ///
    /// # Errors
    /// Those of `Cluster::call`; `DUPLICATE_VOTER` if the node votes already.
    pub async fn add_voter(&self, node: i32) -> Result<(), Error> {
        let mut tries = 0;
        loop {
            let quorum = self.quorum().await?.unwrap_or_default();
            // Brokers that are not controllers follow the log too, without a directory of their own.
            let mut observers = quorum.observers.iter();
            let member = observers.find(|one| one.replica_id == node && !one.replica_directory_id.is_zero());
            let request = AddRaftVoterRequest {
                cluster_id: None,
                timeout_ms: 10_000,
                voter_id: node,
                voter_directory_id: member.map_or(Uuid::ZERO, |member| member.replica_directory_id),
                ..AddRaftVoterRequest::default()
            };
            let response = self.cluster.call_any(&request).await?;
            if should_retry(&mut tries, response.error_code).await {
                continue;
            }
            if response.error_code == ErrorCode::DUPLICATE_VOTER && tries > 0 {
                // An earlier try succeeded, and its response was lost.
                return Ok(());
            }
            let what = || format!("giving a vote to node {node}");
            return Error::check(what, response.error_code, response.error_message.as_ref());
        }
    }

    /// Removes a voter from the metadata quorum. The active controller first hands over its leadership, so
    /// this may take a moment.
    ///
    /// # Errors
    /// Those of `Cluster::call`; `VOTER_NOT_FOUND` if the node has no vote; `REQUEST_TIMED_OUT` if most other voters are down.
    pub async fn remove_voter(&self, node: i32) -> Result<(), Error> {
        self.remove_voter_of(None, node).await
    }

    /// Like [`Admin::remove_voter`], even if the quorum then has no majority until other voters are back.
    ///
    /// # Errors
    /// Those of [`Admin::remove_voter`]; `INCONSISTENT_CLUSTER_ID` from Kafka.
    pub async fn force_voter_removal(&self, node: i32) -> Result<(), Error> {
        self.remove_voter_of(Some(FORCED_REMOVAL.into()), node).await
    }

    async fn remove_voter_of(&self, cluster_id: Option<Str>, node: i32) -> Result<(), Error> {
        let quorum = self.quorum().await?.unwrap_or_default();
        let mut voters = quorum.current_voters.iter();
        let voter = voters.find(|voter| voter.replica_id == node);
        let request = RemoveRaftVoterRequest {
            cluster_id,
            voter_id: node,
            voter_directory_id: voter.map_or(Uuid::ZERO, |voter| voter.replica_directory_id),
        };
        let mut tries = 0;
        loop {
            let response = self.cluster.call_any(&request).await?;
            if should_retry(&mut tries, response.error_code).await {
                continue;
            }
            if response.error_code == ErrorCode::VOTER_NOT_FOUND && tries > 0 {
                // An earlier try removed it, and its response was lost.
                return Ok(());
            }
            let what = || format!("removing the voter {node}");
            return Error::check(what, response.error_code, response.error_message.as_ref());
        }
    }

    /// The replicas in each broker's log directories, by broker id.
    ///
    /// # Errors
    /// Those of `Cluster::call`; an error of a single directory is in its `error_code`.
    pub async fn log_dirs(&self) -> Result<BTreeMap<i32, Vec<DescribeLogDirsResult>>, Error> {
        let metadata = self.cluster.refresh(Some(&[]), false).await?;
        let mut log_dirs = BTreeMap::new();
        for &broker in metadata.brokers.keys() {
            let response = self
                .cluster
                .call(broker, &DescribeLogDirsRequest { topics: None })
                .await?;
            let what = || format!("the log directories of broker {broker}");
            Error::check(what, response.error_code, None)?;
            log_dirs.insert(broker, response.results);
        }
        Ok(log_dirs)
    }

    /// Clients with protocol versions that Kafka 4.0 refuses, by broker id. Brokers without such a count are left
    /// out.
    ///
    /// # Errors
    /// Those of `Cluster::call`.
    pub async fn old_clients(&self) -> Result<BTreeMap<i32, OldClients>, Error> {
        let metadata = self.cluster.refresh(Some(&[]), false).await?;
        let request = DescribeClusterRequest {
            include_old_clients: true,
            ..DescribeClusterRequest::default()
        };
        let mut old_clients = BTreeMap::new();
        for &broker in metadata.brokers.keys() {
            let response = self.cluster.call(broker, &request).await?;
            let what = || format!("the old clients of broker {broker}");
            Error::check(what, response.error_code, response.error_message.as_ref())?;
            old_clients.extend(response.old_clients.map(|seen| (broker, seen)));
        }
        Ok(old_clients)
    }

    /// The APIs, versions and features of one of the brokers.
    ///
    /// # Errors
    /// Those of `Cluster::call`.
    pub async fn api_versions(&self) -> Result<ApiVersionsResponse, Error> {
        let request = ApiVersionsRequest {
            client_software_name: "klamm".into(),
            client_software_version: env!("CARGO_PKG_VERSION").into(),
            ..Default::default()
        };
        let response = self.cluster.call_any(&request).await?;
        Error::check(|| "asking for API versions".to_owned(), response.error_code, None)?;
        Ok(response)
    }
}

/// Partitions grouped by topic, as most requests list them.
fn by_topic<P>(
    partitions: impl IntoIterator<Item = (klamm_protocol::Str, P)>,
) -> BTreeMap<klamm_protocol::Str, Vec<P>> {
    let mut topics: BTreeMap<_, Vec<P>> = BTreeMap::new();
    for (topic, partition) in partitions {
        topics.entry(topic).or_default().push(partition);
    }
    topics
}
