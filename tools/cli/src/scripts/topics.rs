//! `kafka-topics`.

use std::io::{self, Write};

use clap::ArgGroup;
use klamm_client::admin::{ConfigSource, NewTopic, Resource};
use klamm_client::{Admin, Error, TopicMetadata};
use klamm_protocol::{ErrorCode, Str};
use regex::Regex;

use super::{PATIENCE, Server};
use crate::{Failure, assignment};

/// Arguments of `kafka-topics`.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = ArgGroup::new("action").required(true).args(["list", "describe", "create", "alter", "delete"]))]
pub struct Topics {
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
    /// Replicas of each partition; the broker's default.replication.factor by default.
    #[arg(long, value_name = "NUMBER", conflicts_with = "alter", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// A configuration of a new topic; may be given several times.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "alter", value_parser = assignment)]
    config: Vec<(String, String)>,
    /// Leave an existing topic unchanged.
    #[arg(long)]
    if_not_exists: bool,
    /// Do not fail if there is no such topic.
    #[arg(long)]
    if_exists: bool,
    /// Leave out internal topics.
    #[arg(long)]
    exclude_internal: bool,
    /// Describe only the partitions that have a replica out of sync.
    #[arg(long)]
    under_replicated_partitions: bool,
    /// Describe only the partitions that have no leader.
    #[arg(long)]
    unavailable_partitions: bool,
}

impl Topics {
    /// Runs `kafka-topics`.
    pub async fn run(self) -> Result<(), Failure> {
        let wanted = self.topic.as_deref().unwrap_or(".*");
        let admin = self.server.admin(1, PATIENCE).await?;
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
            ..NewTopic::default()
        };
        match admin
            .create_topics(&[topic], false)
            .await?
            .into_iter()
            .try_for_each(|(_, done)| done)
        {
            Err(error) if self.if_not_exists && error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {
                Ok(())
            }
            Err(error) => Err(error.into()),
            Ok(()) => Ok(writeln!(io::stdout(), "Created topic {name}.")?),
        }
    }

    async fn describe(&self, admin: &Admin, name: Str, topic: &TopicMetadata) -> Result<(), Failure> {
        let shows_all = !self.under_replicated_partitions && !self.unavailable_partitions;
        if shows_all {
            let configs = admin.configs(&Resource::Topic(name.clone()), None, false).await?;
            let configs = configs
                .iter()
                .filter(|entry| entry.source != ConfigSource::Default);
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
                listed(configs),
            )?;
        }
        for (index, partition) in &topic.partitions {
            let is_shown = shows_all
                || self.under_replicated_partitions && partition.isr.len() < partition.replicas.len()
                || self.unavailable_partitions && partition.leader < 0;
            let leader = if partition.leader < 0 {
                "none".to_owned()
            } else {
                partition.leader.to_string()
            };
            let (replicas, isr) = (listed(&partition.replicas), listed(&partition.isr));
            if is_shown {
                writeln!(
                    io::stdout(),
                    "\tTopic: {name}\tPartition: {index}\tLeader: {leader}\tReplicas: {replicas}\tIsr: {isr}"
                )?;
            }
        }
        Ok(())
    }
}

/// Reads `--topic` as Kafka does: it has to match a whole name, and a comma separates alternatives.
fn pattern(topic: &str) -> Result<Regex, Failure> {
    let alternatives = topic.replace(',', "|").replace(' ', "");
    let alternatives = alternatives.trim_matches(['"', '\'']);
    // Alone first, so that `a)|(b` cannot escape the anchors.
    let pattern = Regex::new(alternatives).and_then(|_| Regex::new(&format!("^(?:{alternatives})$")));
    pattern.map_err(|error| Failure::Said(format!("--topic {topic}: {error}")))
}

fn listed(elements: impl IntoIterator<Item = impl ToString>) -> String {
    let texts: Vec<String> = elements.into_iter().map(|each| each.to_string()).collect();
    texts.join(",")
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
