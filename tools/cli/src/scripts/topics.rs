//! `kafka-topics`.

use std::collections::BTreeMap;
use std::io::{self, Write};

use clap::ArgGroup;
use klamm_client::admin::{ConfigResource, ConfigSource, NewTopic};
use klamm_client::{Admin, Error, TopicMetadata};
use klamm_protocol::messages::describe_topic_partitions::{DescribeTopicPartitionsRequest, TopicRequest};
use klamm_protocol::{ErrorCode, Str};
use regex::Regex;
use tokio::time::{Instant, sleep};

use super::java::joined;
use super::server::{JAVA_START, PAUSE, Server};
use crate::{Failure, assignment};

/// Arguments of `kafka-topics`.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = ArgGroup::new("action").required(true).args(["list", "describe", "create", "alter", "delete"]))]
pub(crate) struct Topics {
    #[command(flatten)]
    server: Server,
    /// List topics.
    #[arg(long)]
    list: bool,
    /// Show partitions and configurations.
    #[arg(long)]
    describe: bool,
    /// Create a topic.
    #[arg(long, requires = "topic")]
    create: bool,
    /// Add partitions.
    #[arg(long, requires_all = ["topic", "partitions"])]
    alter: bool,
    /// Delete topics.
    #[arg(long, requires = "topic")]
    delete: bool,
    /// The name of a topic; except with --create, a regular expression.
    #[arg(long)]
    topic: Option<String>,
    /// Number of partitions; the broker's num.partitions by default.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Number of replicas per partition; the broker's default.replication.factor by default.
    #[arg(long, value_name = "NUMBER", conflicts_with = "alter", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// The replica assignment of each partition, such as 1:2,2:3.
    #[arg(long, value_name = "ID:ID,...", conflicts_with_all = ["alter", "partitions", "replication_factor"])]
    replica_assignment: Option<String>,
    /// A configuration of a new topic; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "alter", value_parser = assignment)]
    config: Vec<(String, String)>,
    /// Do not fail if the topic already exists.
    #[arg(long)]
    if_not_exists: bool,
    /// Do not fail if there is no such topic.
    #[arg(long)]
    if_exists: bool,
    /// Exclude Kafka's internal topics.
    #[arg(long)]
    exclude_internal: bool,
    /// Describe only the partitions that have a replica out of sync.
    #[arg(long)]
    under_replicated_partitions: bool,
    /// Describe only the partitions that have no leader.
    #[arg(long)]
    unavailable_partitions: bool,
    /// Describe only the partitions that have fewer replicas in sync than min.insync.replicas.
    #[arg(long)]
    under_min_isr_partitions: bool,
    /// Describe only the partitions that have exactly min.insync.replicas in sync.
    #[arg(long)]
    at_min_isr_partitions: bool,
    /// Describe only the topics that have configurations, without their partitions.
    #[arg(long)]
    topics_with_overrides: bool,
}

impl Topics {
    /// Runs `kafka-topics`.
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let ended = self.act().await;
        // Scripts look for words such as "already exists" on standard output.
        if let Err(Failure::Cluster(error)) = &ended {
            writeln!(io::stdout(), "Error while executing topic command : {error}")?;
        }
        ended
    }

    async fn act(&self) -> Result<(), Failure> {
        let wanted = self.topic.as_deref().unwrap_or(".*");
        let admin = self.server.admin().await?;
        if self.create {
            return self.create(&admin, wanted).await;
        }
        let pattern = pattern(wanted)?;
        let mut topics = admin.topics().await?;
        topics.retain(|name, topic| pattern.is_match(name) && !(topic.is_internal && self.exclude_internal));
        if topics.is_empty() && self.topic.is_some() && !self.list && !self.if_exists {
            return Err(Error::NoTopic { topic: wanted.into() }.into());
        }
        for (name, topic) in topics {
            if self.list {
                writeln!(io::stdout(), "{name}")?;
            } else if self.describe {
                self.describe(&admin, name, &topic).await?;
            } else if self.delete {
                admin
                    .delete_topics(&[name])
                    .await?
                    .into_iter()
                    .try_for_each(|(_, done)| done)?;
            } else if let Some(count) = self.partitions {
                admin.create_partitions(&name, count).await?;
            }
        }
        Ok(())
    }

    async fn create(&self, admin: &Admin, name: &str) -> Result<(), Failure> {
        let configs = self.config.iter();
        let topic = NewTopic {
            name: name.into(),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            configs: configs
                .map(|(name, value)| (name.trim().into(), value.trim().into()))
                .collect(),
            assignment: self
                .replica_assignment
                .as_deref()
                .map(replicas)
                .transpose()?
                .unwrap_or_default(),
        };
        let deadline = Instant::now() + JAVA_START;
        loop {
            let created = admin.create_topics(std::slice::from_ref(&topic), false).await?;
            let Err(error) = created.into_iter().try_for_each(|(_, done)| done) else {
                return Ok(writeln!(io::stdout(), "Created topic {name}.")?);
            };
            match error.code() {
                Some(ErrorCode::TOPIC_ALREADY_EXISTS) if self.if_not_exists => return Ok(()),
                // The other brokers of a compose file may be about to join.
                Some(ErrorCode::INVALID_REPLICATION_FACTOR) if Instant::now() < deadline => {
                    sleep(PAUSE).await
                }
                _ => return Err(error.into()),
            }
        }
    }

    async fn describe(&self, admin: &Admin, name: Str, topic: &TopicMetadata) -> Result<(), Failure> {
        let shows_all = !(self.under_replicated_partitions
            || self.unavailable_partitions
            || self.under_min_isr_partitions
            || self.at_min_isr_partitions);
        let mut configs = admin
            .configs(&ConfigResource::Topic(name.clone()), None, false)
            .await?;
        let min_isr = configs.iter().find(|entry| &*entry.name == "min.insync.replicas");
        let min_isr: usize = min_isr
            .and_then(|entry| entry.value.as_ref()?.parse().ok())
            .unwrap_or(1);
        configs.retain(|entry| entry.source != ConfigSource::Default);
        if shows_all && !(self.topics_with_overrides && configs.is_empty()) {
            let configs = configs.iter();
            let configs =
                configs.map(|entry| format!("{}={}", entry.name, entry.value.as_deref().unwrap_or("null")));
            writeln!(
                io::stdout(),
                "Topic: {name}\tTopicId: {}\tPartitionCount: {}\tReplicationFactor: {}\tConfigs: {}",
                topic.id,
                topic.partitions.len(),
                topic
                    .partitions
                    .values()
                    .next()
                    .map_or(0, |first| first.replicas.len()),
                joined(configs, ","),
            )?;
        }
        if self.topics_with_overrides {
            return Ok(());
        }
        let eligible = eligible_replicas(admin, &name).await;
        for (index, partition) in &topic.partitions {
            let in_sync = partition.isr.len();
            let is_shown = shows_all
                || self.under_replicated_partitions && in_sync < partition.replicas.len()
                || self.unavailable_partitions && partition.leader < 0
                || self.under_min_isr_partitions && (partition.leader < 0 || in_sync < min_isr)
                || self.at_min_isr_partitions && in_sync == min_isr;
            let leader = if partition.leader < 0 {
                "none".to_owned()
            } else {
                partition.leader.to_string()
            };
            let (replicas, isr) = (joined(&partition.replicas, ","), joined(&partition.isr, ","));
            let eligible = eligible
                .get(index)
                .map_or("Elr: N/A\tLastKnownElr: N/A", String::as_str);
            if is_shown {
                writeln!(
                    io::stdout(),
                    "\tTopic: {name}\tPartition: {index}\tLeader: {leader}\tReplicas: {replicas}\tIsr: {isr}\t{eligible}"
                )?;
            }
        }
        Ok(())
    }
}

/// The columns about eligible leaders (KIP-966) by partition, as far as the cluster reports them.
async fn eligible_replicas(admin: &Admin, name: &Str) -> BTreeMap<i32, String> {
    let mut request = DescribeTopicPartitionsRequest {
        topics: vec![TopicRequest { name: name.clone() }],
        ..Default::default()
    };
    let mut columns = BTreeMap::new();
    while let Ok(response) = admin.cluster().call_any(&request).await {
        let before = columns.len();
        for partition in response.topics.into_iter().flat_map(|topic| topic.partitions) {
            let [now, last] = [partition.eligible_leader_replicas, partition.last_known_elr]
                .map(|ids| joined(ids.unwrap_or_default(), ","));
            columns.insert(
                partition.partition_index,
                format!("Elr: {now}\tLastKnownElr: {last}"),
            );
        }
        request.cursor = response.next_cursor;
        if request.cursor.is_none() || columns.len() == before {
            break;
        }
    }
    columns
}

/// Reads `--replica-assignment`.
fn replicas(text: &str) -> Result<Vec<Vec<i32>>, Failure> {
    let partitions = text
        .split(',')
        .map(|ids| ids.split(':').map(|id| id.trim().parse().ok()).collect());
    let wrong = || {
        Failure::Message(format!(
            "--replica-assignment {text}: ids such as 1:2,2:3 are expected"
        ))
    };
    partitions.collect::<Option<_>>().ok_or_else(wrong)
}

/// Reads `--topic` as Kafka does: it has to match a whole name, and a comma separates alternatives.
fn pattern(topic: &str) -> Result<Regex, Failure> {
    let alternatives = topic.replace(',', "|").replace(' ', "");
    let alternatives = alternatives.trim_matches(['"', '\'']);
    crate::pattern::whole(alternatives)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_a_pattern_for_whole_names() {
        let matched = |topic| ["a", "ab", "b"].map(|name| pattern(topic).unwrap().is_match(name));
        assert_eq!(matched("a"), [true, false, false]);
        assert_eq!(matched("'a, b'"), [true, false, true]);
        assert_eq!(matched("a.*"), [true, true, false]);
        assert!(pattern("a)|(b").is_err());
    }
}
