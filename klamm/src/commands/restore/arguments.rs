//! The command line of `klamm restore`.

use klamm_cli::{ClusterArgs, timestamp_ms};
use klamm_mirror_shell::findings::MissingKind;

use crate::settings::load::SettingsArgs;

/// Arguments of `klamm restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct Restore {
    /// The bucket with the backups; by default klamm.storage.url. Its credentials come from the settings, as for a broker.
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

    /// Names the backup and the new cluster id, for a cluster of several nodes. Without it, the command prints a ticket to
    /// give to every node.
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

    /// Skip the records of missing or damaged objects, and list their offsets.
    #[arg(long, conflicts_with = "list")]
    pub(super) skip_damaged: bool,

    /// Let the connectors run. By default they are paused, so that a copy does not write to the source cluster's databases.
    #[arg(long, conflicts_with = "list")]
    pub(super) run_connectors: bool,

    /// Switch retention by time off for all topics with records, so that the broker does not delete those that have expired
    /// since the backup.
    #[arg(long, conflicts_with_all = ["list", "topic"])]
    pub(super) keep_expired: bool,

    /// Restore only this topic into the running cluster at --bootstrap, from the newest backup that has it: a name, a prefix
    /// with a final *, or a regular expression. May be given several times.
    #[arg(long, value_name = "PATTERN")]
    pub(super) topic: Vec<String>,

    /// Leave out the topics that match, although --topic selects them. May be given several times.
    #[arg(long = "exclude-topic", value_name = "PATTERN", requires = "topic")]
    pub(super) excluded_topics: Vec<String>,

    /// Restore a topic although it would lack the offsets of some groups, some settings, or an authorizer. Comma-separated.
    #[arg(
        long,
        value_name = "KIND",
        requires = "topic",
        value_delimiter = ',',
        ignore_case = true
    )]
    #[arg(value_parser = MissingKind::parser(&[MissingKind::Groups, MissingKind::Acls, MissingKind::Settings]))]
    pub(super) accept_missing: Vec<MissingKind>,

    /// Only show what would be restored, and what would be missing.
    #[arg(long, conflicts_with_all = ["list", "new_ticket"])]
    pub(super) dry_run: bool,

    /// Restore the topic under this name, which must be unused.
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
