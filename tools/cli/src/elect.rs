//! `klamm cluster elect`: gives all partitions that wait for a lost broker or disk a leader, by unclean elections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_client::Admin;
use klamm_client::admin::{ConfigChange, ConfigResource, ConfigSource};
use klamm_protocol::Str;
use klamm_protocol::messages::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use serde_json::json;

use super::{ExecuteArgs, Failure, Format, StopSignals, Table};

const UNCLEAN_ELECTION: i8 = 1;
const UNCLEAN_SETTING: Str = Str::from_static("unclean.leader.election.enable");
const TIMEOUT_MS: i32 = 10_000;

/// The ways to go on when all replicas of a partition are lost.
pub(crate) const WITHOUT_REPLICA: &str = "delete the topic, or start an empty broker with the lost one's id and run `klamm cluster elect --execute`, which loses its records";

/// How often, and with which pause, the command looks whether the partitions have leaders.
const POLLS: u32 = 100;
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// A partition without a leader.
#[derive(Debug, Default)]
struct LeaderlessPartition {
    /// The running brokers that have its log, and the size of each.
    candidates: BTreeMap<i32, i64>,
    /// The running brokers that lack its log, or cannot open it.
    without_log: Vec<i32>,
    /// The brokers that do not run.
    down: Vec<i32>,
}

type LeaderlessPartitions = BTreeMap<(Str, i32), LeaderlessPartition>;

impl LeaderlessPartition {
    /// Whether a broker runs that could lead it.
    fn can_be_led(&self) -> bool {
        !self.candidates.is_empty() || !self.without_log.is_empty()
    }

    /// What an election may lose, in words.
    fn loss(&self) -> String {
        let absent = Vec::from_iter(self.without_log.iter().chain(&self.down).map(i32::to_string));
        match (self.candidates.is_empty(), absent.len()) {
            _ if !self.can_be_led() => "nothing: no replica runs, so it stays without a leader".to_owned(),
            (true, _) => "all records".to_owned(),
            (false, 0) => "the records in segments that the new leader has lost".to_owned(),
            (false, 1) => format!("the records that only broker {} has", absent[0]),
            (false, _) => format!("the records that only the brokers {} have", absent.join(", ")),
        }
    }
}

/// Shows the partitions without a leader, and what each may lose. With `--execute`, elects their leaders. `topics` selects
/// some; empty means all.
pub(crate) async fn run(
    admin: &Admin,
    topics: &[String],
    confirm: &ExecuteArgs,
    format: Format,
) -> Result<(), Failure> {
    let partitions = leaderless(admin, topics).await?;
    let mut table = Table::new(&[
        "topic",
        "partition",
        "candidates",
        "largest_bytes",
        "down",
        "may_lose",
    ]);
    for ((topic, index), partition) in &partitions {
        table.row([
            json!(&**topic),
            json!(index),
            json!(Vec::from_iter(partition.candidates.keys())),
            json!(partition.candidates.values().max()),
            json!(partition.down),
            json!(partition.loss()),
        ]);
    }
    if partitions.is_empty() && format == Format::Table {
        println!("all partitions have a leader");
        return Ok(());
    }
    table.show(format)?;
    if partitions.is_empty() {
        return Ok(());
    }
    if !confirm.execute {
        ExecuteArgs::print_dry_run_note("elected");
        return Ok(());
    }
    elect(admin, &partitions).await?;
    let left = leaderless(admin, topics).await?;
    match left.first_key_value() {
        None => eprintln!("klamm: all {} partitions have a leader again", partitions.len()),
        Some(((topic, index), _)) => {
            return Err(Failure::Message(format!(
                "{} partitions still have no leader, such as {topic}-{index}: start one of their brokers, or see its /health. If all their disks are lost, {WITHOUT_REPLICA}",
                left.len()
            )));
        }
    }
    Ok(())
}

async fn leaderless(admin: &Admin, topics: &[String]) -> Result<LeaderlessPartitions, Failure> {
    let (all, log_dirs) = (admin.topics().await?, admin.log_dirs().await?);
    if let Some(unknown) = topics
        .iter()
        .find(|name| !all.keys().any(|known| **known == ***name))
    {
        return Err(Failure::Message(format!("there is no topic {unknown}")));
    }
    let mut sizes = BTreeMap::new();
    for (broker, dirs) in &log_dirs {
        for topic in dirs.iter().flat_map(|dir| &dir.topics) {
            for log in topic
                .partitions
                .iter()
                .filter(|log| !log.is_future_key && log.partition_size >= 0)
            {
                sizes.insert((*broker, &topic.name, log.partition_index), log.partition_size);
            }
        }
    }
    let mut found = LeaderlessPartitions::new();
    let is_selected = |name: &Str| topics.is_empty() || topics.iter().any(|topic| **topic == **name);
    for (name, topic) in all.iter().filter(|(name, _)| is_selected(name)) {
        for (index, state) in &topic.partitions {
            let size = |broker: i32| sizes.get(&(broker, name, *index)).copied();
            // Only the broker itself knows that the disk of its only replica is gone.
            let lacks_only_log = state.replicas == [state.leader] && size(state.leader).is_none();
            if state.leader >= 0 && !(lacks_only_log && is_offline(admin, state.leader, name, *index).await?)
            {
                continue;
            }
            let partition = found.entry((name.clone(), *index)).or_default();
            for &broker in &state.replicas {
                match size(broker) {
                    Some(bytes) => _ = partition.candidates.insert(broker, bytes),
                    None if log_dirs.contains_key(&broker) => partition.without_log.push(broker),
                    None => partition.down.push(broker),
                }
            }
        }
    }
    Ok(found)
}

/// Whether a broker that leads a partition according to the others says that it has no leader.
async fn is_offline(admin: &Admin, broker: i32, topic: &Str, index: i32) -> Result<bool, Failure> {
    let request = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic {
            name: Some(topic.clone()),
            ..MetadataRequestTopic::default()
        }]),
        allow_auto_topic_creation: false,
        ..MetadataRequest::default()
    };
    let response = admin.cluster().call(broker, &request).await?;
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(partitions.any(|partition| partition.partition_index == index && partition.leader_id < 0))
}

async fn elect(admin: &Admin, partitions: &LeaderlessPartitions) -> Result<(), Failure> {
    let partitions = || partitions.iter().filter(|(_, partition)| partition.can_be_led());
    let mut by_topic: BTreeMap<&Str, Vec<i32>> = BTreeMap::new();
    partitions().for_each(|((topic, index), _)| by_topic.entry(topic).or_default().push(*index));
    let topics = by_topic.into_iter().map(|(topic, partitions)| TopicPartitions {
        topic: topic.clone(),
        partitions,
    });
    let request = ElectLeadersRequest {
        election_type: UNCLEAN_ELECTION,
        topic_partitions: Some(topics.collect()),
        timeout_ms: TIMEOUT_MS,
    };
    let code = admin.cluster().call_any(&request).await?.error_code;
    if !code.is_none() {
        return Err(Failure::Message(format!(
            "the cluster refuses the elections: {}",
            code.name()
        )));
    }
    // A broker starts its only replica of a partition empty when the topic's setting is switched on.
    let is_lost = |one: &LeaderlessPartition| {
        one.candidates.is_empty() && one.down.is_empty() && one.without_log.len() == 1
    };
    let lost: BTreeSet<&Str> = (partitions().filter(|(_, one)| is_lost(one)))
        .map(|((topic, _), _)| topic)
        .collect();
    // A signal waits until the settings are changed: a request that is given up could overtake its undoing.
    let mut signals = StopSignals::listen()?;
    let mut undo = BTreeMap::new();
    let mut outcome = allow_unclean(admin, lost, &mut undo).await;
    if outcome.is_ok() {
        let awaited: BTreeSet<_> = partitions().map(|(key, _)| key).collect();
        outcome = tokio::select! {
            waited = wait_for_leaders(admin, &awaited) => waited,
            () = signals.next() => Err(Failure::Message("stopped before all partitions had a leader".to_owned())),
        };
    }
    tokio::select! {
        () = restore_settings(admin, &mut undo) => {}
        () = signals.again() => {}
    }
    if undo.is_empty() {
        return outcome;
    }
    let commands = Vec::from_iter(undo.iter().map(|(topic, change)| restore_command(topic, change)));
    Err(Failure::Message(format!(
        "unclean elections may still be switched on. To restore the settings, run:\n{}",
        commands.join("\n")
    )))
}

/// Tries each change of `undo`, and leaves those in it that are not made.
async fn restore_settings(admin: &Admin, undo: &mut BTreeMap<Str, ConfigChange>) {
    for (topic, change) in undo.clone() {
        let resource = ConfigResource::Topic(topic.clone());
        match admin.alter_configs(&resource, &[change]).await {
            Ok(()) => _ = undo.remove(&topic),
            Err(error) => eprintln!("klamm: cannot restore the setting of {topic}: {error}"),
        }
    }
}

fn restore_command(topic: &str, change: &ConfigChange) -> String {
    match change {
        ConfigChange::Set(name, value) => format!("klamm config set --topic {topic} {name}={value}"),
        _ => format!("klamm config unset --topic {topic} {UNCLEAN_SETTING}"),
    }
}

/// Switches unclean elections on for these topics, and adds to `undo` what restores their settings.
async fn allow_unclean(
    admin: &Admin,
    topics: BTreeSet<&Str>,
    undo: &mut BTreeMap<Str, ConfigChange>,
) -> Result<(), Failure> {
    for topic in topics {
        let resource = ConfigResource::Topic(topic.clone());
        let entries = admin.configs(&resource, Some(&[UNCLEAN_SETTING]), false).await?;
        let own = entries
            .into_iter()
            .find(|entry| entry.source == ConfigSource::Topic);
        let before = match own.and_then(|entry| entry.value) {
            Some(value) => ConfigChange::Set(UNCLEAN_SETTING, value),
            None => ConfigChange::Unset(UNCLEAN_SETTING),
        };
        undo.insert(topic.clone(), before);
        for value in ["false", "true"] {
            let change = ConfigChange::Set(UNCLEAN_SETTING, value.into());
            admin.alter_configs(&resource, &[change]).await?;
        }
    }
    Ok(())
}

/// Returns when these partitions have leaders, or the time is over.
async fn wait_for_leaders(admin: &Admin, awaited: &BTreeSet<&(Str, i32)>) -> Result<(), Failure> {
    for _ in 0..POLLS {
        if !leaderless(admin, &[])
            .await?
            .keys()
            .any(|key| awaited.contains(key))
        {
            break;
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
    Ok(())
}
