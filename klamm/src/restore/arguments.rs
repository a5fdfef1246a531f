//! The command line of `klamm restore`.

use klamm_cli::{ClusterArgs, timestamp_ms};

use crate::config_loader::SettingsArgs;

/// Arguments of `klamm restore`.
#[derive(Debug, clap::Args)]
pub struct Restore {
    /// The bucket with the backups; by default klamm.storage.url. Its keys come from the settings, as for a broker.
    #[arg(long, value_name = "URL")]
    pub(super) from: Option<String>,

    /// Only show the backups.
    #[arg(long, conflicts_with_all = ["topic", "ticket", "download", "at_ms"])]
    pub(super) list: bool,

    /// A name from --list, or a cluster id for that cluster's newest backup. By default the newest one.
    #[arg(long, value_name = "NAME")]
    pub(super) backup: Option<String>,

    /// Use the newest backup that is not later than this: 2026-01-31T12:00:00+01:00 (UTC without a zone), or how long ago,
    /// as in 90m, 2h or 3d.
    #[arg(long = "at", value_name = "TIME", value_parser = timestamp_ms, conflicts_with = "ticket")]
    pub(super) at_ms: Option<i64>,

    /// For a cluster of several nodes: all of them need the same one. Without it, the command prints one.
    #[arg(long, conflicts_with_all = ["backup", "topic"])]
    pub(super) ticket: Option<String>,

    /// Only print a ticket, for nodes that restore at their start with KLAMM_RESTORE="--ticket TICKET".
    #[arg(long, conflicts_with_all = ["list", "ticket", "topic"])]
    pub(super) new_ticket: bool,

    /// The node ids of all brokers, comma-separated. By default those of the voters.
    #[arg(long, value_name = "IDS", value_delimiter = ',', conflicts_with = "topic")]
    pub(super) brokers: Vec<i32>,

    /// Download all records, so that the new cluster does not depend on the old one's objects.
    #[arg(long, conflicts_with = "topic")]
    pub(super) download: bool,

    /// Go on without the records of objects that are missing or damaged, and name them.
    #[arg(long, conflicts_with = "list")]
    pub(super) skip_damaged: bool,

    /// Let the connectors run. By default they are paused, so that a copy does not write to the source cluster's databases.
    #[arg(long, conflicts_with = "list")]
    pub(super) run_connectors: bool,

    /// Switch retention by time off for all topics with records, so that the broker does not delete those that have expired
    /// since the backup.
    #[arg(long, conflicts_with_all = ["list", "topic"])]
    pub(super) keep_expired: bool,

    /// Bring only this topic into the running cluster at --bootstrap, from the newest backup that has it.
    #[arg(long, value_name = "NAME")]
    pub(super) topic: Option<String>,

    /// The name that the topic gets; by default its own. No topic may have it yet.
    #[arg(long = "as", value_name = "NAME", requires = "topic")]
    pub(super) new_name: Option<String>,

    /// Whether the restore is part of a node's start, and not a user's command.
    #[arg(skip)]
    pub(super) is_at_start: bool,

    #[command(flatten)]
    pub(super) connection: ClusterArgs,

    #[command(flatten)]
    pub(super) settings: SettingsArgs,
}
