//! `klamm standby create` and `remove`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use klamm_client::admin::{ConfigChange, ConfigResource, TimeSpec};
use klamm_client::key_generations::GENERATIONS_TOPIC;
use klamm_client::{Admin, Cluster};
use klamm_mirror_decisions::{
    ASSUMED, CONFIRMED, ExpectedSource, JOURNAL_TOPIC, LinkJournal, LinkPhase, LinkState, RECEIPTS_TOPIC,
    SourceError, TopicSelection, backup_step, check_partitions, cluster_role, is_copied, keep_generations,
    remove_link_settings, set_link, set_peer, set_role,
};
use klamm_mirror_shell::access::ClientAccess;
use klamm_mirror_shell::broker_check::is_klamm;
use klamm_mirror_shell::copy::warnings::listed;
use klamm_mirror_shell::definition::{ClusterEndpoint, LinkDefinition};
use klamm_mirror_shell::findings::MissingKind;
use klamm_mirror_shell::security::WITHHELD;
use klamm_protocol::messages::backup::CREDENTIALS;
use klamm_protocol::standby::CredentialsReport;

use super::failover::await_new_cut;
use super::missing::find_uncopied;
use crate::options::{client_settings, is_relative_file};
use crate::{Access, ExecuteArgs, Failure, connect};

/// The most topics that a refusal names.
const NAMED_MAX: usize = 10;

/// How long the command tries the addresses of `--back`.
const WAY_BACK_TIMEOUT: Duration = Duration::from_secs(3);

/// How long `remove` waits for a cut that shows that the primary still has the offsets of its groups.
const NEW_CUT_TIMEOUT: Duration = Duration::from_secs(12);

/// Arguments of `klamm standby create`.
#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// The primary: HOST:PORT of a broker, or a comma-separated list.
    #[arg(long, value_name = "HOST:PORT")]
    from: String,
    /// Client properties for TLS and the login at the primary. The standby's brokers need the files that they name.
    #[arg(long, value_name = "FILE")]
    from_config: Option<PathBuf>,
    /// Where the primary reaches this cluster after a failover. By default, at the addresses that this command sees.
    #[arg(long, value_name = "HOST:PORT")]
    back: Option<String>,
    /// Client properties for the connection to --back; by default, those of --from-config.
    #[arg(long, value_name = "FILE")]
    back_config: Option<PathBuf>,
    /// Do not copy these topics: a name, a prefix with a final *, or a regular expression. May be given several times, and replaces
    /// the link's list.
    #[arg(long = "exclude-topic", value_name = "PATTERN", value_parser = topic_pattern)]
    excluded_topics: Vec<String>,
    /// Empty the link's list of excluded topics.
    #[arg(long, conflicts_with = "excluded_topics")]
    all_topics: bool,
    /// Copy a primary that has an authorizer, although this cluster has none. Every client can then read its records here.
    #[arg(long, value_name = "KIND", ignore_case = true, value_parser = MissingKind::parser(&[MissingKind::Acls]))]
    accept_missing: Vec<MissingKind>,
    /// Only check both clusters, and show what would not be copied.
    #[arg(long)]
    dry_run: bool,
}

fn topic_pattern(text: &str) -> Result<String, String> {
    let selection = TopicSelection::excluding(&[text]).map_err(|error| error.to_string())?;
    // An unset variable of a script must not leave the link with all topics, or with none.
    let mut patterns = selection.excluded().peekable();
    match patterns.peek().is_some() && patterns.all(|pattern| pattern != "*") {
        true => Ok(text.to_owned()),
        false => Err("expected a topic's name, a prefix with a final *, or a regular expression".to_owned()),
    }
}

fn refused<T>(reason: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Message(reason.into()))
}

/// The addresses of all brokers, so that a link survives the loss of the first.
fn addresses(cluster: &Cluster) -> Vec<String> {
    let metadata = cluster.metadata();
    metadata
        .brokers
        .values()
        .map(|broker| broker.address.clone())
        .collect()
}

/// Refuses a cluster that has records of its own: the command may have gone to the primary.
async fn check_empty(admin: &Admin, primary_id: &str, selection: &TopicSelection) -> Result<(), Failure> {
    let broker = ConfigResource::Broker(
        admin
            .cluster()
            .metadata()
            .brokers
            .keys()
            .next()
            .copied()
            .unwrap_or(0),
    );
    let audit = admin
        .configs(&broker, Some(&["klamm.audit.topic".into()]), false)
        .await?;
    let local_topics = Vec::from_iter(
        audit
            .iter()
            .flat_map(|entry| Some(entry.value.as_ref()?.trim().to_owned())),
    );
    let mut topics = admin.topics().await?;
    topics.retain(|name, _| is_copied(name, &local_topics) && selection.selects(name));
    let mirror_of_primary = format!("{primary_id}/");
    for (name, described) in admin.topic_configs(topics.keys()).await? {
        let source = described?
            .into_iter()
            .find(|entry| entry.name == klamm_client::admin::MIRROR_SOURCE);
        if source
            .and_then(|entry| entry.value)
            .is_some_and(|source| source.starts_with(&mirror_of_primary))
        {
            topics.remove(&name);
        }
    }
    let keys = topics
        .iter()
        .flat_map(|(name, topic)| topic.partitions.keys().map(|index| (name.clone(), *index)));
    let ends = admin
        .offsets(&keys.map(|key| (key, TimeSpec::Latest)).collect())
        .await?;
    let mut names = Vec::from_iter(
        ends.iter()
            .filter(|(_, end)| end.offset > Some(0))
            .map(|(key, _)| &*key.0),
    );
    names.dedup();
    names.truncate(NAMED_MAX);
    match names.is_empty() {
        true => Ok(()),
        false => refused(format!(
            "this cluster has records of its own, and a standby is read-only: {}\nname the standby with --bootstrap, or delete \
             these topics",
            names.join(", ")
        )),
    }
}

/// Makes the cluster a standby. If it has a link to that cluster already, replaces only the addresses, logins and excluded topics.
pub(crate) async fn create(own: &ClientAccess, arguments: CreateArgs) -> Result<(), Failure> {
    let access = Access {
        command_config: arguments.from_config.clone(),
    };
    let connected = connect(&arguments.from, &access).await;
    let there = connected.map_err(|failure| Failure::Message(format!("--from: {}", failure.in_words())))?;
    let (here, peer) = (own.cluster().await?, ClientAccess::of(there.clone()));
    if own.cluster_id == peer.cluster_id {
        return refused("--from and --bootstrap name clusters with the same id");
    }
    if !is_klamm(&here, "the standby").await? {
        return refused("a standby has to be a Klamm cluster");
    }
    let is_peer_klamm = is_klamm(&there, "the primary").await?;
    if is_peer_klamm {
        let report: CredentialsReport = backup_step(&peer, None, (CREDENTIALS, 0), "listing users").await?;
        let withheld = report.credentials.iter().filter(|one| one.keys.is_empty());
        if let Some(line) = listed(
            WITHHELD,
            BTreeSet::from_iter(withheld.map(|one| one.user.to_string())),
        ) {
            eprintln!("klamm: {line}");
        }
    }
    let (role, journal) = (cluster_role(own, None).await?, LinkJournal::read(own).await?);
    let keeps_list = role.has_link && arguments.excluded_topics.is_empty() && !arguments.all_topics;
    let excluded_topics = match &journal {
        Some(journal) if keeps_list => journal.state.notes.excluded_topics.clone(),
        _ => arguments.excluded_topics,
    };
    let selection =
        TopicSelection::excluding(&excluded_topics).or_else(|error| refused(error.to_string()))?;
    let excluded_topics = Vec::from_iter(selection.excluded().map(str::to_owned));
    let primary = Admin::new(there.clone());
    let mut topics = primary.topics().await?;
    // No pattern decides about these.
    topics.retain(|name, topic| !topic.is_internal && !name.starts_with("__klamm_"));
    for warning in selection.warnings(&Vec::from_iter(topics.keys().map(|name| &**name))) {
        eprintln!("klamm: {warning}");
    }
    find_uncopied(&primary, &Admin::new(here.clone()), is_peer_klamm)
        .await?
        .check(&arguments.accept_missing)
        .map_err(Failure::Message)?;
    let dry_run = || {
        let excluded = topics
            .keys()
            .filter(|name| !selection.selects(name))
            .map(ToString::to_string);
        listed("these topics would not be copied", excluded)
            .iter()
            .for_each(|line| println!("{line}"));
        println!("nothing was changed: run the command without --dry-run");
        Ok(())
    };
    let mut known = addresses(&there);
    known.retain(|address| !arguments.from.split(',').any(|given| given.trim() == address));
    let back_config = arguments.back_config.as_deref();
    let own_end = ClusterEndpoint::new(
        own.cluster_id.clone(),
        (arguments.back).unwrap_or_else(|| addresses(&here).join(",")),
        read_settings(back_config.or(arguments.from_config.as_deref()))?,
    );
    let peer_end = ClusterEndpoint::new(
        peer.cluster_id.clone(),
        [vec![arguments.from], known].concat().join(","),
        read_settings(arguments.from_config.as_deref())?,
    );
    let mut definition = LinkDefinition::new(own_end, peer_end, excluded_topics);
    definition.accepts_missing_acls = arguments.accept_missing.contains(&MissingKind::Acls);
    let unusable =
        |error| Failure::Message(format!("--back-config, which defaults to --from-config: {error}"));
    definition.own.options().map_err(unusable)?;
    if let Some(other) = role.peer_id.as_ref().filter(|other| **other != peer.cluster_id) {
        return refused(format!(
            "this cluster has a link to cluster {other}: `klamm standby remove` removes it"
        ));
    }
    let peer_role = match is_peer_klamm {
        true => cluster_role(&peer, None).await?,
        false => Default::default(),
    };
    if let Some(other) = peer_role
        .peer_id
        .as_ref()
        .filter(|other| **other != own.cluster_id)
    {
        return refused(format!(
            "the cluster of --from has a link to cluster {other} already, and a second standby is not supported\nif that \
             cluster is gone, run `klamm standby remove` in the cluster of --from first"
        ));
    }
    if let Some(journal) = journal.as_ref().filter(|_| role.has_link) {
        if is_peer_klamm && peer_role.peer_id.is_none() && journal.state.phase == LinkPhase::Following {
            // A primary that has lost its volume has the same id, and no link either.
            match ExpectedSource::of(journal).check_any_broker(&peer).await {
                Ok(()) | Err(SourceError::LinkRemoved) => {}
                Err(error) => return refused(error.to_string()),
            }
            if peer_role.generation != journal.state.peer_generation {
                return refused(
                    "the cluster of --from has had a failover without this one: run `klamm standby remove` here first",
                );
            }
            if !arguments.dry_run {
                set_peer(&peer, &own.cluster_id).await?;
            }
        }
        if arguments.dry_run {
            return dry_run();
        }
        LinkJournal::note_excluded(own, &definition.excluded_topics).await?;
        set_link(own, &definition.to_json()).await?;
        println!("the link has its new addresses and logins");
        if let Some(line) = listed("it excludes", definition.excluded_topics) {
            println!("{line}. A mirror of such a topic stays as it is, until you delete it");
        }
        if is_peer_klamm {
            try_way_back(definition.own).await;
        }
        return Ok(());
    }
    if role.peer_id.is_some() && peer_role.peer_id.is_some() && peer_role.has_link {
        return refused(match peer_role.is_standby {
            true => {
                "this cluster is the primary, and the cluster of --from is its standby: swap --from and --bootstrap"
            }
            false => {
                "the cluster of --from has taken over, and makes this one its standby once it reaches it: `klamm standby sync` waits \
                 for that\nif this cluster has new addresses or logins, run this command with --from and --bootstrap swapped"
            }
        });
    }
    if peer_role.has_link || peer_role.is_standby {
        return refused("the cluster of --from has a link already: run `klamm standby remove` there first");
    }
    check_empty(&Admin::new(here), &peer.cluster_id, &selection).await?;
    let mut copied = topics
        .iter()
        .filter(|(name, _)| is_copied(name, &[]) && selection.selects(name));
    copied.try_for_each(|(name, topic)| check_partitions(name, topic.partitions.len()))?;
    if arguments.dry_run {
        return dry_run();
    }
    if is_peer_klamm {
        set_peer(&peer, &own.cluster_id).await?;
    }
    set_peer(own, &peer.cluster_id).await?;
    let mut state = LinkState {
        cluster_id: own.cluster_id.clone(),
        peer_id: peer.cluster_id.clone(),
        is_peer_klamm,
        generation: role.generation.max(peer_role.generation),
        peer_generation: peer_role.generation,
        ..LinkState::default()
    };
    state
        .notes
        .excluded_topics
        .clone_from(&definition.excluded_topics);
    let journal = LinkJournal::begin(own, journal.map_or(0, |journal| journal.end), state).await?;
    set_role(own, true, journal.state.generation, Some(&definition.to_json())).await?;
    println!("this cluster is the standby of cluster {} now", peer.cluster_id);
    match is_peer_klamm {
        true => try_way_back(definition.own).await,
        false => {
            eprintln!("klamm: Kafka has no cuts, so a failover may tear transactions and repeat records")
        }
    }
    Ok(())
}

/// Tries the addresses and the login that nothing else uses before a failover. The other site may reach what this command
/// does not, and the link may still have to copy its user. So a failure is only a warning.
async fn try_way_back(back: ClusterEndpoint) {
    let access = ClientAccess::to(back);
    let error = match tokio::time::timeout(WAY_BACK_TIMEOUT, access.cluster()).await {
        Ok(Ok(_)) => return,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "it does not respond".to_owned(),
    };
    eprintln!(
        "klamm: this command does not reach this cluster in the way that the other one has to after a failover: {error}\n\
         klamm: --back and --back-config name other addresses and settings"
    );
}

/// Removes the cluster's link, and makes it writable.
pub(crate) async fn remove(own: &ClientAccess, discards_cut: bool, execute: bool) -> Result<(), Failure> {
    let (role, journal) = (cluster_role(own, None).await?, LinkJournal::read(own).await?);
    match journal.as_ref().map(|journal| &journal.state.phase) {
        None if !role.has_link && !role.is_standby && role.peer_id.is_none() => {
            if execute {
                remove_settings(own).await?;
            }
            return refused("this cluster has no link");
        }
        Some(LinkPhase::Following) => {
            println!("the topics stay mirrors, which `klamm mirror --switch` opens as they are");
            println!("the last cut goes, with its offsets of groups: to keep them, fail over first");
            println!("a primary that is Klamm gets another standby only after this command is run there too");
            println!("until then, its connectors and tables wait for this standby whenever it starts");
        }
        Some(LinkPhase::Announcing(_)) => println!("the old primary takes records again if it returns"),
        None | Some(LinkPhase::Primary) => {
            println!("the other cluster cannot take over from this one any more");
            println!("if it has taken over already, keep the link: a failback needs it");
        }
        Some(phase) if phase.copies() || *phase == LinkPhase::Resuming => {
            println!("the primary may stay read-only until this command is run there too");
        }
        Some(phase) => return refused(format!("the link is {}: wait until that has ended", phase.name())),
    }
    let cut = journal.as_ref().and_then(|journal| journal.state.cut.as_ref());
    let has_offsets = cut.is_some_and(|cut| !cut.groups.is_empty() || !cut.share_groups.is_empty());
    let is_following = journal
        .as_ref()
        .is_some_and(|journal| journal.state.phase == LinkPhase::Following);
    let groups = cut
        .iter()
        .flat_map(|cut| cut.groups.keys().chain(cut.share_groups.keys()));
    if let Some(line) =
        listed("these groups would have no offsets here", groups.cloned()).filter(|_| is_following)
    {
        println!("{line}");
    }
    if !execute {
        ExecuteArgs::print_dry_run_note("removed");
        return Ok(());
    }
    if has_offsets && !discards_cut && await_new_cut(own, NEW_CUT_TIMEOUT).await.is_err() {
        return refused(
            "nothing was removed: the primary gives no new cut, so the last one may have the only copy of the groups' offsets\n\
             `klamm standby failover` opens this cluster with them, and --discard-cut removes the link without them",
        );
    }
    if let Err(error) = keep_generations(own, journal.as_ref().map(|journal| &journal.state)).await {
        eprintln!("klamm: sinks may store earlier records under other keys from now on: {error}");
    }
    set_role(own, false, role.generation, Some("")).await?;
    let admin = Admin::new(own.cluster().await?);
    let unset = [CONFIRMED, ASSUMED].map(|setting| ConfigChange::Unset(setting.into()));
    // Without a link, these settings have no effect, so a failure does no harm.
    let _ = admin.alter_configs(&ConfigResource::AllBrokers, &unset).await;
    let present = admin.topics().await?;
    for name in [JOURNAL_TOPIC, RECEIPTS_TOPIC]
        .into_iter()
        .chain((role.generation == 0).then_some(GENERATIONS_TOPIC))
        .filter(|name| present.contains_key(name))
    {
        (admin.delete_topics(&[name]).await?.into_iter()).try_for_each(|(_, result)| result)?;
    }
    println!("the link is removed");
    remove_settings(own).await
}

async fn remove_settings(own: &ClientAccess) -> Result<(), Failure> {
    let kept = "these topics keep klamm.mirror.rewind for replicas that are not in sync. Run this command again once they are";
    if let Some(line) = listed(kept, remove_link_settings(own).await?) {
        eprintln!("klamm: {line}");
    }
    Ok(())
}

/// Reads a client's file. Paths become absolute, as brokers run in other folders.
fn read_settings(file: Option<&Path>) -> Result<BTreeMap<String, String>, Failure> {
    let Some(file) = file else {
        return Ok(BTreeMap::new());
    };
    let mut settings = client_settings(file)?;
    for (_, path) in settings
        .iter_mut()
        .filter(|(name, path)| is_relative_file(name, path))
    {
        let (given, beside) = (Path::new(path.trim()), file.with_file_name("").join(path.trim()));
        let found = std::path::absolute(if given.exists() { given } else { &beside })?;
        *path = found.to_string_lossy().into_owned();
    }
    Ok(settings)
}
