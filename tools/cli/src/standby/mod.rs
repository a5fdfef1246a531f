//! `klamm standby`, and the link that it creates ([docs/operate/standby.md](../../../../docs/operate/standby.md)).
//!
//! `create` stores the link's definition. A broker then runs the link with `klamm_mirror_shell`.
//! `failover`, `drill` and `status` talk to it through its journal and its reports.

mod create;
mod drill;
mod ends;
mod failover;
mod missing;
mod status;

use std::time::Duration;

use klamm_mirror_decisions::LinkError;
use klamm_mirror_shell::access::ClientAccess;
use klamm_mirror_shell::findings::MissingKind;

use crate::{ClusterArgs, ExecuteArgs, Failure, FormatArgs};

/// Arguments of `klamm standby`.
#[derive(Debug, clap::Args)]
pub struct StandbyArgs {
    #[command(flatten)]
    connection: ClusterArgs,
    #[command(flatten)]
    output: FormatArgs,
    #[command(subcommand)]
    action: Option<StandbyAction>,
}

#[derive(Debug, clap::Subcommand)]
enum StandbyAction {
    /// Make this cluster the standby of another one, or change the addresses, logins and excluded topics of its replication link.
    Create(create::CreateArgs),
    /// Show the role of this cluster, its lag, and the age of its recovery point (RPO). This is the default.
    Status,
    /// Wait until the standby has caught up with what the primary has now.
    Sync {
        /// Give up after this many seconds.
        #[arg(long, value_name = "SECONDS", default_value_t = 600)]
        timeout: u64,
    },
    /// Rehearse a failover with test clients. The primary is not affected.
    Drill {
        #[command(subcommand)]
        action: drill::DrillAction,
    },
    /// Make this cluster the primary, after the other one was lost. It is truncated to its latest recovery point.
    Failover {
        /// Keep the records after the recovery point. Transactions may be incomplete, and groups repeat records.
        #[arg(long)]
        keep_all: bool,
        #[command(flatten)]
        execute: ExecuteArgs,
    },
    /// Show each partition's end offset at the last failover, for jobs that store their own offsets.
    Ends,
    /// Swap the roles of the two clusters in a planned switchover, without losing a record.
    Switch {
        /// After this many seconds, give up and make the primary writable again.
        #[arg(long, value_name = "SECONDS", default_value_t = 60)]
        timeout: u64,
        /// Do not check that the primary reaches this cluster. Until it does, this cluster has no standby.
        #[arg(long)]
        one_way: bool,
        /// Switch although the link cannot see or copy some things of these kinds. Comma-separated.
        #[arg(long, value_name = "KIND", value_delimiter = ',', ignore_case = true)]
        #[arg(value_parser = MissingKind::parser(&missing::KINDS))]
        accept_missing: Vec<MissingKind>,
        #[command(flatten)]
        execute: ExecuteArgs,
    },
    /// Remove the replication link from this cluster.
    Remove {
        /// Remove it although the recovery point may have the only copy of the groups' offsets.
        #[arg(long, visible_alias = "discard-recovery-point")]
        discard_cut: bool,
        #[command(flatten)]
        execute: ExecuteArgs,
    },
}

impl From<LinkError> for Failure {
    fn from(error: LinkError) -> Failure {
        Failure::Message(error.to_string())
    }
}

impl StandbyArgs {
    /// Runs the command.
    ///
    /// # Errors
    /// The error, and advice, one sentence per line.
    pub fn run(self) -> Result<(), String> {
        crate::run(async move {
            let (own, format) = (
                ClientAccess::of(self.connection.cluster().await?),
                self.output.format,
            );
            if let Some(
                StandbyAction::Sync { .. } | StandbyAction::Switch { .. } | StandbyAction::Remove { .. },
            ) = self.action
            {
                drill::check_no_drill(&own).await?;
            }
            match self.action.unwrap_or(StandbyAction::Status) {
                StandbyAction::Create(arguments) => create::create(&own, arguments).await,
                StandbyAction::Drill { action } => drill::run_action(&own, action).await,
                StandbyAction::Status => status::show(&own, format).await,
                StandbyAction::Sync { timeout } => failover::sync(&own, Duration::from_secs(timeout)).await,
                StandbyAction::Failover { keep_all, execute } => {
                    failover::failover(&own, keep_all, execute.execute, format).await
                }
                StandbyAction::Ends => ends::show_ends(&own, format).await,
                StandbyAction::Switch {
                    timeout,
                    one_way,
                    accept_missing,
                    execute,
                } => {
                    failover::switch(
                        &own,
                        Duration::from_secs(timeout),
                        one_way,
                        &accept_missing,
                        execute.execute,
                    )
                    .await
                }
                StandbyAction::Remove { discard_cut, execute } => {
                    create::remove(&own, discard_cut, execute.execute).await
                }
            }
        })
    }
}
