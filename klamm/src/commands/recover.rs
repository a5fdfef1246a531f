//! `klamm cluster recover`: makes a cluster of a stopped survivor, when the majority of the voters is lost for good.
//!
//! `klamm_consensus::QuorumRecovery` does the work; this module has the arguments and the messages.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use clap::{ArgMatches, Args, Command, FromArgMatches};
use klamm_consensus::QuorumRecovery;
use klamm_protocol::Uuid;
use klamm_protocol::ids::{BrokerId, TopicPartition};
use klamm_storage::log_dir::{self, LOCK_FILE};
use klamm_storage::sys::{Fs, RealFs};
use klamm_support::clock::unix_ms;

/// Recover the metadata quorum from one stopped voter, after a majority of the voters is permanently lost
#[derive(Debug, Args)]
pub(crate) struct Recover {
    /// The surviving voter's metadata log directory.
    directory: PathBuf,

    /// The voters whose disks are lost. All others keep their replicas. Of three voters, the other two need not be named.
    #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
    lost: Vec<i32>,

    /// Another voter whose disk has survived, if all the rest have to be lost. It keeps its replicas, and leaves the quorum.
    #[arg(long, value_name = "NODE", conflicts_with = "lost")]
    keep: Vec<i32>,

    /// Apply the change. The default is a dry run that shows what may be lost.
    #[arg(long)]
    execute: bool,
}

impl Recover {
    /// Adds the command to `klamm cluster`. Its other commands are in a crate that knows no data directory.
    pub(crate) fn add_to(klamm: Command) -> Command {
        let recover = Recover::augment_args(Command::new("recover"));
        klamm.mut_subcommand("cluster", |cluster| cluster.subcommand(recover))
    }

    /// The arguments, if the command line is this command.
    pub(crate) fn of(klamm: &ArgMatches) -> Option<Recover> {
        let own = klamm
            .subcommand_matches("cluster")?
            .subcommand_matches("recover")?;
        Recover::from_arg_matches(own).ok()
    }

    /// Runs the command.
    ///
    /// # Errors
    /// Why the directory cannot be recovered.
    pub(crate) fn run(&self) -> Result<(), String> {
        let (dir, output) = (&self.directory, self.directory.display());
        let meta = log_dir::read_meta(&RealFs, dir).map_err(|error| format!("{output}: {error}"))?;
        let id = meta.and_then(|meta| meta.get("directory.id")?.parse::<Uuid>().ok());
        let id = id.ok_or_else(|| {
            format!("{output} is not a log directory: name the first of the survivor's log.dirs")
        })?;
        if self.execute {
            self.check_owner()?;
        }
        let _lock = RealFs
            .lock(&dir.join(LOCK_FILE))
            .map_err(|error| match error.kind() {
                ErrorKind::WouldBlock => format!("a node runs on {output}: stop it first"),
                _ => format!("cannot lock {output}: {error}"),
            })?;
        let (plan, kept) = self.plan(id)?;
        print_plan(&plan, &kept);
        if !self.execute {
            println!(
                "Nothing was changed. If those voters are permanently lost, stop all other nodes and add --execute."
            );
            return Ok(());
        }
        plan.carry_out(&RealFs)
            .map_err(|error| format!("{output}: {error}. Remove the cause, and run the command again"))?;
        println!(
            "Done. Start node {} with its usual settings, and the lost nodes with empty directories.",
            plan.node_id
        );
        for node in kept {
            println!(
                "Start node {node} with the directories that it has, and then: klamm cluster add-voter {node}"
            );
        }
        Ok(())
    }

    /// Returns the plan, and the other voters that keep their replicas. A voter's data is given up only if the arguments
    /// name it as lost, or if the command would be needless had it survived.
    fn plan(&self, directory_id: Uuid) -> Result<(QuorumRecovery, Vec<BrokerId>), String> {
        let plan = |kept: &[BrokerId]| {
            QuorumRecovery::plan(&RealFs, &self.directory, directory_id, kept)
                .map_err(|error| error.to_string())
        };
        let mut kept: Vec<BrokerId> = self.keep.iter().copied().map(BrokerId).collect();
        let unnamed = plan(&kept)?;
        let others = listed(&unnamed.lost);
        if self.lost.is_empty() {
            if unnamed.could_keep_more {
                return Err(format!(
                    "some of the nodes {others} may have survived: name those whose disks are lost with --lost NODE,... \
                     The others keep their replicas"
                ));
            }
            return Ok((unnamed, kept));
        }
        if let Some(id) = self
            .lost
            .iter()
            .find(|id| !unnamed.lost.contains(&BrokerId(**id)))
        {
            return Err(format!(
                "--lost {id}: the other members of the quorum are the nodes {others}"
            ));
        }
        kept.extend(unnamed.lost.iter().filter(|id| !self.lost.contains(&id.0)));
        Ok((plan(&kept)?, kept))
    }

    /// Checks that the current user owns the directory. The node could not use another user's files.
    fn check_owner(&self) -> Result<(), String> {
        let me = rustix::process::geteuid().as_raw();
        match std::fs::metadata(&self.directory).map_or(me, |metadata| metadata.uid()) {
            owner if owner != me && me == 0 => Err(format!(
                "{} belongs to user {owner}: run the command with sudo -u '#{owner}'",
                self.directory.display()
            )),
            _ => Ok(()),
        }
    }
}

fn listed(nodes: &[BrokerId]) -> String {
    Vec::from_iter(nodes.iter().map(ToString::to_string)).join(", ")
}

fn print_plan(plan: &QuorumRecovery, kept: &[BrokerId]) {
    println!("Node {} becomes the only voter.", plan.node_id);
    if !plan.lost.is_empty() {
        println!("Removed, with all their replicas: nodes {}.", listed(&plan.lost));
    }
    if !kept.is_empty() {
        println!("Kept, with all their replicas: nodes {}.", listed(kept));
    }
    if let Some(written_ms) = plan.written_ms {
        let seconds = unix_ms().saturating_sub(written_ms).max(0) / 1000;
        println!("The last change of the metadata that it knows is {seconds} s old.");
    }
    println!("If the others continued without it, their later records, topics, settings and ACLs are lost.");
    println!(
        "{} partitions have a surviving replica that was in sync.",
        plan.whole
    );
    print_partitions(
        "continue without their newest records, as no surviving replica was in sync",
        &plan.behind,
    );
    print_partitions("have no surviving replica, and stay offline", &plan.gone);
}

fn print_partitions(fate: &str, partitions: &[TopicPartition]) {
    if !partitions.is_empty() {
        println!("{} partitions {fate}:", partitions.len());
    }
    for of_topic in partitions.chunk_by(|one, other| one.0 == other.0) {
        let indexes: Vec<String> = of_topic.iter().map(|(_, index)| index.to_string()).collect();
        println!("  {}: {}", of_topic[0].0, indexes.join(", "));
    }
}
