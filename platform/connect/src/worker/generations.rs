//! Finds the [`Generations`] of a sink's records, from the settings that a failover leaves behind.

use std::collections::BTreeMap;

use klamm_client::admin::ConfigResource;
use klamm_client::consumer::ConsumedRecord;
use klamm_client::{Admin, Cluster, Error};
use klamm_protocol::Str;
use klamm_protocol::standby::{GENERATION, REWIND};

use crate::connector::Generations;

/// A topic's last failover.
struct TopicFailover {
    generation: u64,
    /// For each partition, the end of what the old primary has too. Empty once the link is removed.
    ends: Vec<i64>,
}

impl TopicFailover {
    /// `rewind` is `GENERATION:TOPIC-ID:END@EPOCH,END@EPOCH,...`, or empty.
    fn from_settings(generation: &str, rewind: &str) -> TopicFailover {
        let generation = generation.trim().parse().unwrap_or(0);
        let parse_rewind = || {
            let partitions = rewind.rsplit(':').next()?.split(',');
            let ends = partitions.map(|partition| partition.split_once('@')?.0.parse().ok());
            Some(TopicFailover {
                generation: rewind.split_once(':')?.0.parse().ok()?,
                ends: ends.collect::<Option<_>>()?,
            })
        };
        let ends = Vec::new();
        let latest = parse_rewind().filter(|rewound| rewound.generation >= generation);
        latest.unwrap_or(TopicFailover { generation, ends })
    }

    /// A record below the cut keeps the generation under which the old primary may have written it.
    fn generation_at(&self, partition: i32, offset: i64) -> u64 {
        let end = usize::try_from(partition)
            .ok()
            .and_then(|index| self.ends.get(index));
        match end {
            Some(end) if offset < *end => self.generation.saturating_sub(1),
            _ => self.generation,
        }
    }
}

/// The failovers of a task's topics. No assignment outlasts a failover, so they are read once for each.
#[derive(Default)]
pub(super) struct GenerationCache {
    assignment: u64,
    topics: BTreeMap<Str, TopicFailover>,
}

impl GenerationCache {
    pub async fn look_up(
        &mut self,
        cluster: &Cluster,
        assignment: u64,
        records: &[&ConsumedRecord],
    ) -> Result<Generations, Error> {
        if std::mem::replace(&mut self.assignment, assignment) != assignment {
            self.topics.clear();
        }
        let mut found = Generations::default();
        for record in records {
            if !self.topics.contains_key(&record.topic) {
                let generation = read_setting(cluster, ConfigResource::AllBrokers, GENERATION).await?;
                let rewind =
                    read_setting(cluster, ConfigResource::Topic(record.topic.clone()), REWIND).await?;
                let failover = TopicFailover::from_settings(&generation, &rewind);
                self.topics.insert(record.topic.clone(), failover);
            }
            let failover = &self.topics[&record.topic];
            found.present = found.present.max(failover.generation);
            found
                .records
                .push(failover.generation_at(record.partition, record.offset));
        }
        Ok(found)
    }
}

/// Empty if it is not set, or the cluster does not show it: a worker beside Kafka needs no right to settings.
async fn read_setting(cluster: &Cluster, resource: ConfigResource, name: &'static str) -> Result<Str, Error> {
    let admin = Admin::new(cluster.clone());
    let entries = match admin
        .configs(&resource, Some(&[Str::from_static(name)]), false)
        .await
    {
        Err(error) if error.code().is_some_and(|code| !code.retriable()) => Vec::new(),
        entries => entries?,
    };
    let entry = entries.into_iter().find(|entry| *entry.name == *name);
    Ok(entry.and_then(|entry| entry.value).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_records_from_the_cut_on_have_the_new_generation() {
        for (generation, rewind, expected) in [
            ("", "", [0, 0, 0, 0]),
            ("1", "1:id:5@2,9@2", [0, 1, 0, 1]),
            ("", "2:id:5@2,9@2", [1, 2, 1, 2]),
            ("2", "1:id:5@2,9@2", [2, 2, 2, 2]),
            ("2", "", [2, 2, 2, 2]),
        ] {
            let failover = TopicFailover::from_settings(generation, rewind);
            let found = [(0, 4), (0, 5), (1, 5), (2, 0)]
                .map(|(partition, offset)| failover.generation_at(partition, offset));
            assert_eq!(found, expected, "{generation} {rewind}");
        }
    }
}
