//! `klamm cluster`.

mod overview;
mod silence;

use klamm_client::Admin;
use klamm_client::admin::{ClusterState, Departure, VoterState};

use self::silence::SilenceTarget;
use super::moves::{self, MoveRequest};
use super::{ClusterArgs, ExecuteArgs, Failure, FormatArgs, elect};

/// Arguments of `klamm cluster`.
#[derive(Debug, clap::Args)]
pub struct Cluster {
    #[command(flatten)]
    connection: ClusterArgs,
    #[command(flatten)]
    output: FormatArgs,
    #[command(subcommand)]
    change: Option<Change>,
}

/// Changes of the cluster.
#[derive(Debug, clap::Subcommand)]
enum Change {
    /// Reassign replicas to new brokers, or recommission drained ones.
    Add {
        /// The broker ids.
        #[arg(required = true, value_name = "BROKER", value_delimiter = ',')]
        brokers: Vec<i32>,
        #[command(flatten)]
        confirm: ExecuteArgs,
    },
    /// Decommission brokers: reassign all their replicas, and assign them no new ones.
    Drain {
        /// The broker ids; the brokers may be offline.
        #[arg(required = true, value_name = "BROKER", value_delimiter = ',')]
        brokers: Vec<i32>,
        #[command(flatten)]
        confirm: ExecuteArgs,
    },
    /// Reassign partitions until racks, topics, disk usage and leaders are balanced.
    Balance {
        /// Also raise the replication factor of partitions to at least this.
        #[arg(long, value_name = "N", default_value_t = 1)]
        replication_factor: usize,
        #[command(flatten)]
        confirm: ExecuteArgs,
    },
    /// Run an unclean leader election for offline partitions. This may lose records.
    Elect {
        /// Only the partitions of this topic; may be repeated
        #[arg(long = "topic", value_name = "NAME")]
        topics: Vec<String>,
        #[command(flatten)]
        confirm: ExecuteArgs,
    },
    /// Unregister a broker that is drained and stopped.
    Remove {
        /// The node id.
        broker: i32,
        /// Unregister it even if it still has replicas. They stay offline until you reassign them.
        #[arg(long)]
        force: bool,
    },
    /// Add a controller to the metadata quorum as a voter.
    AddVoter {
        /// The node id.
        node: i32,
    },
    /// Remove a controller from the voters of the metadata quorum.
    RemoveVoter {
        /// The node id.
        node: i32,
        /// Remove it even if most other voters are down. The cluster then has no active controller until they are back.
        #[arg(long)]
        force: bool,
    },
    /// Accept a problem for a time: it stays visible, but fails no check and raises no alert.
    Silence {
        #[command(flatten)]
        target: SilenceTarget,
        /// For how long, such as 30m, 2h or 7d.
        #[arg(long = "for", value_name = "TIME", value_parser = silence::length_ms)]
        length_ms: i64,
    },
    /// End a silence.
    Unsilence(SilenceTarget),
}

/// Runs `klamm cluster`. Without a change, it shows the problems, the brokers, the voters, the log directories, and clients with old
/// protocol versions.
///
/// # Errors
/// If a change fails, if a part of the cluster does not respond, or if a node, a disk or a replica has a problem.
pub(crate) async fn run(arguments: Cluster) -> Result<(), Failure> {
    let admin = arguments.connection.admin().await?;
    let format = arguments.output.format;
    match arguments.change {
        Some(Change::Add { brokers, confirm }) => {
            moves::run(
                &admin,
                MoveRequest::Add(brokers.into_iter().collect()),
                &confirm,
                format,
            )
            .await?
        }
        Some(Change::Drain { brokers, confirm }) => {
            moves::run(
                &admin,
                MoveRequest::Drain(brokers.into_iter().collect()),
                &confirm,
                format,
            )
            .await?
        }
        Some(Change::Balance {
            replication_factor,
            confirm,
        }) => moves::run(&admin, MoveRequest::Balance(replication_factor), &confirm, format).await?,
        Some(Change::Elect { topics, confirm }) => elect::run(&admin, &topics, &confirm, format).await?,
        Some(Change::Remove { broker, force }) => moves::remove(&admin, broker, force).await?,
        Some(Change::AddVoter { node }) => {
            admin.add_voter(node).await?;
            println!("node {node} votes");
        }
        Some(Change::RemoveVoter { node, force }) => {
            remove_voter(&admin, node, force).await?;
            println!("node {node} is no longer a voter");
        }
        Some(Change::Silence { target, length_ms }) => silence::add(&admin, &target, length_ms).await?,
        Some(Change::Unsilence(target)) => silence::remove(&admin, &target).await?,
        None => overview::show(&admin, format).await?,
    }
    Ok(())
}

async fn remove_voter(admin: &Admin, node: i32, is_forced: bool) -> Result<(), Failure> {
    let mut state = ClusterState::default();
    state.voters = admin.quorum().await?.as_ref().and_then(VoterState::of_quorum);
    match state.check(Departure::RemoveVoter(node)) {
        Ok(()) => admin.remove_voter(node).await?,
        Err(_) if is_forced => admin.force_voter_removal(node).await?,
        Err(refusal) => {
            return Err(Failure::Message(format!(
                "node {node} remains a voter, since {refusal}. Start or remove the missing voters first, or use --force"
            )));
        }
    }
    Ok(())
}
