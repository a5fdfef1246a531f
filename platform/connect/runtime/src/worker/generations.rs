//! Finds the [`Generations`] of a sink's records: in the history that the link of a standby keeps, or without one in the
//! settings that a failover leaves behind.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_client::admin::ConfigResource;
use klamm_client::consumer::ConsumedRecord;
use klamm_client::key_generations::{GENERATIONS_TOPIC, KeyGenerations, parse_rewind};
use klamm_client::{Admin, Cluster, Error};
use klamm_protocol::standby::{GENERATION, REWIND};
use klamm_protocol::{ErrorCode, Str};

use crate::connector::Generations;

/// The generations of a topic in a cluster without a history. Either setting may be empty.
fn from_settings(topic: &str, generation: &str, rewind: &str) -> KeyGenerations {
    let of_cluster: u64 = generation.trim().parse().unwrap_or(0);
    let of_rewind = parse_rewind(rewind).map_or(0, |(generation, _)| generation);
    let rewinds = [(topic.to_owned(), rewind.to_owned())].into();
    KeyGenerations::from_rewinds(of_cluster.max(of_rewind), &rewinds)
}

/// The generations of a task's topics. No assignment outlasts a failover, so they are read once for each.
#[derive(Default)]
pub(super) struct GenerationCache {
    assignment: u64,
    /// The cluster's history, once it was read. It is empty if the cluster has none.
    history: Option<Arc<KeyGenerations>>,
    topics: BTreeMap<Str, Arc<KeyGenerations>>,
}

impl GenerationCache {
    pub(crate) async fn look_up(
        &mut self,
        cluster: &Cluster,
        assignment: u64,
        records: &[&ConsumedRecord],
    ) -> Result<Generations, Error> {
        if std::mem::replace(&mut self.assignment, assignment) != assignment {
            self.history = None;
            self.topics.clear();
        }
        let mut found = Generations::default();
        for record in records {
            if !self.topics.contains_key(&record.topic) {
                let generations = Box::pin(self.read_topic(cluster, &record.topic)).await?;
                self.topics.insert(record.topic.clone(), generations);
            }
            let generations = &self.topics[&record.topic];
            found.present = found.present.max(generations.present());
            found
                .records
                .push(generations.generation_at(&record.topic, record.partition, record.offset));
        }
        found.history = records
            .first()
            .map(|first| Arc::clone(&self.topics[&first.topic]));
        Ok(found)
    }

    async fn read_topic(&mut self, cluster: &Cluster, topic: &Str) -> Result<Arc<KeyGenerations>, Error> {
        let generation = read_setting(cluster, ConfigResource::AllBrokers, GENERATION).await?;
        let rewind = read_setting(cluster, ConfigResource::Topic(topic.clone()), REWIND).await?;
        let of_settings = from_settings(topic, &generation, &rewind);
        if of_settings.complete_to() > 0 && self.history.is_none() {
            self.history = Some(Arc::new(read_history(cluster).await?));
        }
        let holds = |history: &Arc<KeyGenerations>| {
            history.complete_to() >= of_settings.complete_to() && history.covers(topic)
        };
        let history = self.history.clone().filter(holds);
        Ok(history.unwrap_or_else(|| Arc::new(of_settings)))
    }
}

/// A worker without the right to the topic goes on with the generations that the settings give.
async fn read_history(cluster: &Cluster) -> Result<KeyGenerations, Error> {
    match KeyGenerations::read(cluster).await {
        Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => {
            tracing::warn!(
                "the worker may not read {GENERATIONS_TOPIC}, so a switch to a standby changes the keys that are made of offsets"
            );
            Ok(KeyGenerations::default())
        }
        history => Ok(history?.unwrap_or_default()),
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
    fn without_a_history_only_records_from_the_cut_on_have_the_new_generation() {
        for (generation, rewind, expected) in [
            ("", "", [0, 0, 0, 0]),
            ("1", "1:id:5@2,9@2", [0, 1, 0, 1]),
            ("", "2:id:5@2,9@2", [1, 2, 1, 2]),
            ("2", "1:id:5@2,9@2", [2, 2, 2, 2]),
            ("2", "", [2, 2, 2, 2]),
        ] {
            let generations = from_settings("t", generation, rewind);
            let found = [(0, 4), (0, 5), (1, 5), (2, 0)]
                .map(|(partition, offset)| generations.generation_at("t", partition, offset));
            assert_eq!(found, expected, "{generation} {rewind}");
        }
    }
}
