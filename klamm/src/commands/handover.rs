//! `klamm take-over` and `klamm give-back`: change the owner of a data directory between Kafka and Klamm.
//!
//! `klamm_handover` does the work; this module has the arguments, the settings and the messages.

use std::collections::BTreeMap;
use std::fmt;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use klamm_broker::api::api_versions::first_features;
use klamm_broker::config::{
    BrokerConfig, ClientMetricsConfig, Values, check_broker_config, check_group_configs, check_topic_configs,
};
use klamm_consensus::ConfigResource;
use klamm_consensus::random::Random;
use klamm_handover::{DirectorySummary, GiveBack, KafkaLock, TakeOver, release};
use klamm_storage::log_dir;
use klamm_storage::sys::{Fs, RealFs};
use klamm_support::clock::unix_ms;

use super::restore::RequiredSettings;
use crate::node::seed;
use crate::settings::load::{Container, SettingsArgs, load};

/// Arguments of `klamm take-over` and `klamm give-back`.
#[derive(Debug, clap::Args)]
pub(crate) struct Handover {
    /// The broker's server.properties, or its data directory if it has only one.
    #[arg(value_name = "DIR|FILE")]
    path: PathBuf,

    /// Apply the change. The default is a dry run.
    #[arg(long)]
    yes: bool,
}

/// The log directories of a node.
struct Directories {
    /// The directory with the metadata log.
    first: PathBuf,
    others: Vec<PathBuf>,
}

impl Directories {
    fn of(config: &BrokerConfig) -> Result<Directories, String> {
        let first = &config.metadata_log_dir;
        let (firsts, others): (Vec<_>, Vec<_>) =
            config.log_dirs.iter().cloned().partition(|dir| dir == first);
        // Kafka would start on a directory that Klamm owns, because it checks only log.dirs for foreign files.
        if firsts.is_empty() {
            return Err(format!(
                "metadata.log.dir names {}, which is not in log.dirs. Such a Kafka cannot be taken over in place: follow it \
                 with `klamm mirror`",
                first.display()
            ));
        }
        Ok(Directories {
            first: first.clone(),
            others,
        })
    }

    fn iter(&self) -> impl Iterator<Item = &PathBuf> {
        std::iter::once(&self.first).chain(&self.others)
    }

    /// Locks all directories, as Kafka does.
    fn lock(&self, change: bool) -> Result<Vec<KafkaLock>, String> {
        let mut locks = Vec::new();
        for directory in self.iter() {
            let lock = KafkaLock::take(directory, change).map_err(|error| match error.kind() {
                ErrorKind::WouldBlock => format!(
                    "a Kafka runs on {}: stop it first, with SIGTERM, and wait until it has exited",
                    directory.display()
                ),
                _ => format!("cannot lock {}: {error}", directory.display()),
            })?;
            locks.extend(lock);
        }
        Ok(locks)
    }

    /// Checks that the current user owns the directories. Its broker could not use another user's files.
    fn check_owner(&self, command: &str, path: &Path) -> Result<(), String> {
        let me = rustix::process::geteuid().as_raw();
        for directory in self.iter() {
            let owner = std::fs::metadata(directory).map_or(me, |metadata| metadata.uid());
            if owner != me {
                return Err(format!(
                    "{} belongs to user {owner}, and this is user {me}: sudo -u '#{owner}' klamm {command} {} --yes",
                    directory.display(),
                    path.display()
                ));
            }
        }
        Ok(())
    }
}

impl fmt::Display for Directories {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.first.display())?;
        self.others
            .iter()
            .try_for_each(|dir| write!(f, ", {}", dir.display()))
    }
}

/// Log directories, and the settings of the broker that will own them.
struct HandoverTarget {
    directories: Directories,
    config: BrokerConfig,
    /// What the broker will say at its start about the settings that it ignores.
    warnings: Vec<String>,
    /// The command that starts Klamm there.
    start: String,
}

impl HandoverTarget {
    /// The broker has to accept the file: its errors are reported now, not at the start.
    fn find(path: &Path) -> Result<HandoverTarget, String> {
        let is_file = path.is_file();
        let written = SettingsArgs::in_file(is_file.then(|| path.to_owned()));
        let loaded = load(&written, &Container::from_environment())?;
        let (config, warnings) = (loaded.config, loaded.warnings);
        if is_file {
            return Ok(HandoverTarget {
                directories: Directories::of(&config)?,
                config,
                warnings,
                start: format!("klamm {}", path.display()),
            });
        }
        if !path.is_dir() {
            return Err(format!("there is no directory {}", path.display()));
        }
        let node_id = log_dir::read_meta(&RealFs, path).ok().flatten();
        let node_id = node_id
            .and_then(|meta| meta.get("node.id").cloned())
            .unwrap_or_default();
        Ok(HandoverTarget {
            directories: Directories {
                first: path.to_owned(),
                others: Vec::new(),
            },
            config,
            warnings,
            start: format!(
                "klamm --override log.dirs={} --override node.id={node_id}",
                path.display()
            ),
        })
    }

    fn check(&self, resource: &ConfigResource, name: &str, value: &str) -> Result<(), String> {
        check_config(&self.config.values, resource, name, value)
    }
}

/// Checks whether Klamm would accept a setting from a client too.
fn check_config(values: &Values, resource: &ConfigResource, name: &str, value: &str) -> Result<(), String> {
    let one = || BTreeMap::from([(name.to_owned(), value.to_owned())]);
    match resource {
        ConfigResource::Topic(_) => check_topic_configs(values, &one()),
        ConfigResource::Group(_) => check_group_configs(values, &one()),
        ConfigResource::Broker(id) => check_broker_config(name, value, id.is_some()),
        ConfigResource::ClientMetrics(_) => match ClientMetricsConfig::read(&one()) {
            Ok(_) => Ok(()),
            Err((_, problem)) => Err(problem),
        },
    }
}

/// Carries out `klamm take-over`.
///
/// # Errors
/// Why the directory cannot be taken over.
pub(crate) fn take_over(arguments: &Handover) -> Result<(), String> {
    let target = HandoverTarget::find(&arguments.path)?;
    let check = |resource: &ConfigResource, name: &str, value: &str| target.check(resource, name, value);
    let directories = &target.directories;
    let _locks = match log_dir::is_kafkas(&RealFs, &directories.first) {
        Ok(true) => directories.lock(arguments.yes)?,
        _ => Vec::new(),
    };
    let plan = TakeOver::plan(
        &RealFs,
        &directories.first,
        &directories.others,
        &check,
        first_features(),
        &mut Random::new(seed()),
    );
    let plan = plan.map_err(|error| error.to_string())?;
    println!("{}", summarize(directories, &plan.found));
    let required = RequiredSettings {
        needs_authorizer: plan.found.acls > 0,
        has_users: plan.found.users > 0,
        has_tiers: false,
    };
    for warning in target
        .warnings
        .iter()
        .map(String::as_str)
        .chain(required.unmet(&target.config))
    {
        println!("Warning: {warning}");
    }
    let owner = directories.check_owner("take-over", &arguments.path);
    let path = arguments.path.display();
    if !arguments.yes {
        if let Err(reason) = owner {
            println!("Warning: {reason}");
        }
        println!("Nothing was changed. To take it over: klamm take-over {path} --yes");
        return Ok(());
    }
    owner?;
    plan.carry_out(&RealFs).map_err(|error| error.to_string())?;
    println!("{directories} is Klamm's now. To start it: {}", target.start);
    println!("To roll back, once it is stopped: klamm give-back {path} --yes");
    Ok(())
}

/// Takes over the directory of a broker that is about to start, if it is Kafka's.
///
/// # Errors
/// Why the directory cannot be taken over.
pub(crate) fn take_over_at_start(config: &BrokerConfig) -> Result<(), String> {
    let is_kafkas = |dir: &PathBuf| log_dir::is_kafkas(&RealFs, dir).unwrap_or(false);
    if !config.log_dirs.iter().any(is_kafkas) {
        return Ok(());
    }
    let directories = Directories::of(config)?;
    let check = |resource: &ConfigResource, name: &str, value: &str| {
        check_config(&config.values, resource, name, value)
    };
    let _locks = directories.lock(true)?;
    let plan = TakeOver::plan(
        &RealFs,
        &directories.first,
        &directories.others,
        &check,
        first_features(),
        &mut Random::new(seed()),
    );
    let plan = plan.map_err(|error| error.to_string())?;
    let node_id = plan.found.node_id;
    if node_id != config.node_id {
        return Err(format!(
            "{directories} belongs to node {node_id}, and this is node {}: set node.id={node_id}",
            config.node_id
        ));
    }
    for line in summarize(&directories, &plan.found).lines() {
        tracing::info!("taking over: {line}");
    }
    plan.carry_out(&RealFs).map_err(|error| error.to_string())
}

/// Carries out `klamm give-back`.
///
/// # Errors
/// Why the directory cannot be given back.
pub(crate) fn give_back(arguments: &Handover) -> Result<(), String> {
    let target = HandoverTarget::find(&arguments.path)?;
    let check = |resource: &ConfigResource, name: &str, value: &str| target.check(resource, name, value);
    let (directories, path) = (&target.directories, arguments.path.display());
    let fs: Arc<dyn Fs> = Arc::new(RealFs);
    let plan = GiveBack::plan(
        &fs,
        &directories.first,
        &directories.others,
        &check,
        &mut Random::new(seed()),
        unix_ms(),
    );
    let plan = plan.map_err(|error| error.to_string())?;
    let (topics, partitions) = plan.counts();
    println!(
        "{directories}: {topics} topics with {partitions} partitions go to Kafka, with all that belongs to them"
    );
    if !arguments.yes {
        println!("Nothing was changed. To give it back: klamm give-back {path} --yes");
        return Ok(());
    }
    directories.check_owner("give-back", &arguments.path)?;
    plan.carry_out(&*fs).map_err(|error| error.to_string())?;
    println!(
        "{directories} is Kafka's now. Start Kafka {} or a newer one on it, with node.id={}",
        release(plan.metadata_version()),
        plan.node_id()
    );
    Ok(())
}

/// Lists what Klamm takes over, and what it does not.
fn summarize(directories: &Directories, found: &DirectorySummary) -> String {
    let count = |count: usize, one: &str| match count {
        1 => format!("1 {one}"),
        _ => format!("{count} {one}s"),
    };
    let mut lines = vec![
        format!(
            "{directories}: node {} of cluster {}, Kafka {} (metadata.version {})",
            found.node_id,
            found.cluster_id,
            release(found.metadata_version),
            found.metadata_version
        ),
        "Migrated in place:".to_owned(),
        format!(
            "  {} with {}",
            count(found.topics, "topic"),
            count(found.partitions, "partition")
        ),
        match &found.census {
            Some(census) => format!(
                "  {} with committed offsets; {}, {} open",
                count(census.groups, "group"),
                count(census.transactional_ids, "transactional id"),
                count(census.open_transactions, "transaction")
            ),
            None => "  groups with committed offsets, and transactional ids".to_owned(),
        },
        format!(
            "  {}, {}, {}, {}",
            count(found.users, "user"),
            count(found.acls, "ACL"),
            count(found.quotas, "quota"),
            count(found.tokens, "delegation token")
        ),
    ];
    if !found.left.is_empty() {
        lines.push("Not migrated, and kept for a rollback:".to_owned());
        lines.extend(found.left.iter().map(|left| format!("  {left}")));
    }
    lines.join("\n")
}
