//! `klamm restore` without `--topic`: fills the directories of one node, and says what to do next.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use klamm_broker::config::BrokerConfig;
use klamm_cli::iso;
use klamm_consensus::FirstVoter;
use klamm_mirror_shell::copy::warnings::listed;
use klamm_protocol::ids::BrokerId;
use klamm_restore::{Backup, NewCluster, NewNode, RestoreAttempt, RestoreSummary, Store};
use klamm_storage::backup::BackupName;
use klamm_storage::sys::{Fs, RealFs};
use klamm_support::clock::unix_ms;

use super::arguments::Restore;
use super::backups::{self, BackupSelector};
use super::required_settings::{RequiredSettings, URL, own_url};
use super::{expiry, progress, report, schema_ids, tables};

/// A partition's tiered data is downloaded up to this size, so that small topics do not become tiered ones.
const DOWNLOAD_BYTES: u64 = 1 << 20;

/// Logs that are downloaded at a time. Each has a few MiB in memory.
const THREADS: usize = 32;

/// Only a data directory that the broker has made itself opens this port by default.
const PROXY_LISTENERS: &str = "klamm.proxy.listeners";

/// Describes the node to restore, from its settings.
pub(crate) fn of(config: &BrokerConfig) -> NewNode {
    NewNode {
        id: BrokerId(config.node_id),
        log_dirs: config.log_dirs.clone(),
        metadata_dir: config.metadata_log_dir.clone(),
        threads: THREADS,
    }
}

/// Restores the node from one of `all` backups at `url`.
pub(crate) fn restore(
    arguments: &Restore,
    config: &BrokerConfig,
    (store, url): (&Arc<Store>, &str),
    all: &[BackupName],
) -> Result<(), String> {
    let fs: Arc<dyn Fs> = Arc::new(RealFs);
    let node = of(config);
    let unfinished = node.unfinished(&*fs).map_err(|error| error.to_string())?;
    let ticket = arguments.ticket.as_deref().map(read_ticket).transpose()?;
    let selector = BackupSelector {
        name: ticket.map(|(name, _)| name).or(arguments.backup.as_deref()),
        at_ms: arguments.at_ms,
    };
    let names = backups::choose(all, selector, url)?;
    // While the old cluster runs, each attempt would find a newer backup, and begin again.
    let unfinished = unfinished.filter(|earlier| match selector.at_ms {
        None => names.contains(&earlier.backup),
        Some(_) => names[0] == earlier.backup,
    });
    let name = unfinished.as_ref().map_or(&names[0], |earlier| &earlier.backup);
    if own_url(config).is_some_and(|own| own.trim_end_matches('/') != url.trim_end_matches('/'))
        && !arguments.download
    {
        return Err(format!(
            "{URL} names another bucket, so the brokers could not read old records from {url}: add --download"
        ));
    }
    let earlier_nonce = unfinished.as_ref().map(|earlier| earlier.nonce);
    let given = ticket.map(|(_, nonce)| nonce).or(earlier_nonce);
    let cluster = new_cluster(arguments, config, given.unwrap_or_else(nonce))?;
    let is_alone = config.cluster.is_alone() && cluster.brokers == [config.node_id];
    if ticket.is_none() && !is_alone && !arguments.dry_run {
        return Err(format!(
            "all nodes have to restore the same backup, as the same new cluster. Nothing was changed. Run the command on each \
             of them with\n--ticket {}",
            self::ticket(name, cluster.nonce)
        ));
    }
    let mut backup = open(arguments, store, name, all)?;
    let retention_lines = match arguments.keep_expired {
        true => expiry::suspend(&mut backup),
        false => expiry::warnings(&backup, config, unix_ms()),
    };
    let mut lines = tables::hold_back(&mut backup);
    lines.extend(schema_ids::skip(&mut backup, cluster.nonce).map_err(|error| error.to_string())?);
    let id = cluster.id(&backup);
    if let Some(named) = config.cluster_id.as_ref().filter(|named| ***named != *id) {
        return Err(format!(
            "the environment names the cluster {named}, but a restored cluster gets a new id: unset it"
        ));
    }
    // Backups that omit a partition may come from nodes that were restored before this one.
    let is_whole = |made: &BackupName| {
        let made = Backup::open_in(store, made.clone());
        !made.is_ok_and(|made| made.left_out().next().is_some())
    };
    let mut own = all.iter().rev().filter(|made| *made.cluster_id == *id);
    if arguments.is_at_start && unfinished.is_none() && own.any(is_whole) {
        let used = format!("the cluster {id} was restored with this ticket, and has made backups of its own");
        if is_alone {
            return Err(format!(
                "{used}. Get a ticket for one of those: klamm restore --new-ticket --backup {id}"
            ));
        }
        tracing::warn!("{used}: this node starts empty, and copies from the others");
        return Ok(());
    }
    let (old, time, topics) = (&name.cluster_id, iso(name.cut_ms), backup.topics.len());
    println!("Restoring cluster {old} as it was at {time}, with {topics} topics.");
    if *name != names[0] {
        let (newest, time) = (&names[0], iso(names[0].cut_ms));
        println!(
            "An earlier attempt has begun with this backup. `--backup {newest}` begins again with that of {time}."
        );
    }
    // Before the download, so that the user can begin again with other options or settings.
    lines.extend(fewer_replicas(&backup, &cluster)?);
    let required = RequiredSettings {
        needs_authorizer: backup.needs_authorizer(),
        has_users: backup.has_users(),
        has_tiers: false,
    };
    lines.extend(
        required
            .unmet(config)
            .iter()
            .map(|sentence| format!("Warning: {sentence}.")),
    );
    retention_lines
        .iter()
        .chain(&lines)
        .for_each(|line| println!("{line}"));
    report::print_left_out(&backup);
    if arguments.dry_run {
        report::print_changes(&backup);
        println!(
            "Missing or damaged objects show only in a download. {}",
            report::DRY_RUN
        );
        return Ok(());
    }
    let attempt = RestoreAttempt {
        accepts_losses: arguments.skip_damaged,
        ..RestoreAttempt::default()
    };
    let restored = progress::with_progress(&attempt.progress, "restored", || {
        node.attempt(&fs, &backup, &cluster, &attempt)
    });
    let restored = restored.map_err(|error| match report::refusal(&backup, arguments) {
        Some(refusal) if !store.has_given_up() => format!("{error}\n{refusal}"),
        _ => format!("{error}\nWhat is downloaded stays: run the command again, and it goes on."),
    })?;
    report::print_changes(&backup);
    print_next_steps(config, (&backup, url), &cluster, &restored);
    Ok(())
}

/// The warning about the topics that the new cluster has too few brokers for.
fn fewer_replicas(backup: &Backup, cluster: &NewCluster) -> Result<Option<String>, String> {
    let replicas = cluster.replicas(backup).map_err(|error| error.to_string())?;
    let lowered = backup.topics.iter().filter(|topic| {
        let mut partitions = topic
            .partitions
            .iter()
            .zip(replicas.get(&topic.name).into_iter().flatten());
        partitions.any(|(old, new)| new.len() + old.removing.len() < old.replicas.len())
    });
    let sentence = format!(
        "Warning: the replication factor of these topics is lowered to {}",
        cluster.brokers.len()
    );
    Ok(listed(&sentence, lowered.map(|topic| topic.name.to_string())))
}

fn open(
    arguments: &Restore,
    store: &Arc<Store>,
    name: &BackupName,
    all: &[BackupName],
) -> Result<Backup, String> {
    let earlier = all
        .iter()
        .rfind(|other| other.cluster_id == name.cluster_id && *other < name);
    let backup = Backup::open_in(store, name.clone()).map_err(|error| match earlier {
        Some(earlier) if !store.has_given_up() => {
            format!(
                "{error}\nThe one before it is `--backup {earlier}`, of {}.",
                iso(earlier.cut_ms)
            )
        }
        _ => error.to_string(),
    })?;
    let prepared = backup
        .read_decisions()
        .and_then(|backup| match arguments.run_connectors {
            true => Ok(backup),
            false => backup.pause_connectors(),
        });
    prepared.map_err(|error| error.to_string())
}

fn print_next_steps(
    config: &BrokerConfig,
    (backup, url): (&Backup, &str),
    cluster: &NewCluster,
    restored: &RestoreSummary,
) {
    println!(
        "Node {} of the new cluster {} has {} partitions, with {} MiB on its disks.",
        config.node_id,
        restored.cluster_id,
        restored.partitions,
        restored.bytes.div_ceil(1 << 20)
    );
    if cluster.gets_three_replicas(backup) {
        println!("Every partition has three replicas.");
    }
    if !restored.tiered.is_empty() {
        println!(
            "{} topics are tiered, and read their older records from the old cluster's objects. If that cluster still runs, \
             its retention and compaction will delete them: restore with --download instead.",
            restored.tiered.len()
        );
    }
    if backup
        .losses()
        .iter()
        .any(|loss| restored.tiered.contains(&loss.topic))
    {
        println!(
            "Warning: in a tiered topic, consumers stop at offsets that are lost from its older records. With --download, they \
             read on."
        );
    }
    let required = RequiredSettings {
        needs_authorizer: false,
        has_users: false,
        has_tiers: !restored.tiered.is_empty(),
    };
    for sentence in required.unmet(config) {
        println!("Warning: {sentence}.");
    }
    if config.cluster.is_broker && config.values.set(PROXY_LISTENERS).is_none() {
        println!("The port of the REST proxy stays closed until you set {PROXY_LISTENERS}.");
    }
    if config.cluster.is_broker && !config.tier.backs_up {
        println!("The new cluster makes no backups without {URL} and klamm.storage.backup=true.");
    }
    match own_url(config).is_none() && config.cluster.is_broker && required.has_tiers {
        true => println!("Start the node with the same settings, and with {URL}={url}."),
        false => println!("Start the node with the same settings."),
    }
}

/// A random number. The operating system seeds the standard library's hasher.
pub(crate) fn nonce() -> u64 {
    RandomState::new().hash_one(0)
}

/// A ticket is a backup's name and a random number.
pub(crate) fn ticket(name: &BackupName, nonce: u64) -> String {
    format!("{name}:{nonce:016x}")
}

fn read_ticket(ticket: &str) -> Result<(&str, u64), String> {
    let parts = ticket
        .rsplit_once(':')
        .filter(|(name, _)| name.parse::<BackupName>().is_ok());
    let read = parts.and_then(|(name, nonce)| Some((name, u64::from_str_radix(nonce, 16).ok()?)));
    read.ok_or_else(|| format!("{ticket} is no ticket: without --ticket, the command prints one"))
}

fn new_cluster(arguments: &Restore, config: &BrokerConfig, nonce: u64) -> Result<NewCluster, String> {
    let voter = |id, host: &str, port| FirstVoter {
        node_id: BrokerId(id),
        host: host.into(),
        port,
    };
    let voters: Vec<FirstVoter> = match config.cluster.is_alone() {
        true => vec![voter(config.node_id, "", 0)],
        false => config
            .cluster
            .voters
            .iter()
            .map(|one| voter(one.id, &one.host, one.port))
            .collect(),
    };
    let brokers: BTreeSet<i32> = match arguments.brokers.is_empty() {
        true => voters.iter().map(|voter| voter.node_id.0).collect(),
        false => arguments.brokers.iter().copied().collect(),
    };
    if brokers.contains(&config.node_id) != config.cluster.is_broker || brokers.iter().any(|id| *id < 0) {
        let is = if config.cluster.is_broker { "is a" } else { "is no" };
        return Err(format!(
            "node {} {is} broker: name the ids of all brokers with --brokers, on every node",
            config.node_id
        ));
    }
    Ok(NewCluster {
        nonce,
        voters,
        brokers: brokers.into_iter().collect(),
        download_bytes: if arguments.download {
            u64::MAX
        } else {
            DOWNLOAD_BYTES
        },
    })
}
