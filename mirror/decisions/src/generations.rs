//! Hands the [`KeyGenerations`] on with the primary's role, so that a record has the same key in a sink in both clusters.
//!
//! A standby stores a copy of its primary's history, which is complete to the primary's generation. A switch or a failover
//! adds to it before the cluster opens.

use klamm_client::key_generations::{GENERATIONS_TOPIC, KeyGenerations};
use klamm_protocol::ErrorCode;

use crate::access::{ClusterAccess, LinkError, append_at_end, fetch, is_disk_full, retrying};
use crate::journal::{JOURNAL_TOPIC, create_state_topic, state_topic_end};
use crate::selection::TopicSelection;
use crate::settings::{cluster_role, topic_rewinds};
use crate::state::{Handover, LinkState};

/// How many records the topic keeps before its last one.
const KEPT_RECORDS: i64 = 4;

/// The last record of a cluster's topic.
struct StoredGenerations {
    /// The offset of the next record.
    end: i64,
    history: Option<KeyGenerations>,
}

impl StoredGenerations {
    async fn read(cluster: &impl ClusterAccess) -> Result<StoredGenerations, LinkError> {
        let end = state_topic_end(cluster, &GENERATIONS_TOPIC).await?;
        if end == 0 {
            return Ok(StoredGenerations { end, history: None });
        }
        let read_last = async || {
            let metadata = cluster.metadata(Some(&[GENERATIONS_TOPIC])).await?;
            fetch(cluster, &metadata, vec![((GENERATIONS_TOPIC, 0), end - 1)]).await
        };
        let fetched = retrying(cluster, read_last).await?;
        let batch = fetched.first().and_then(|(_, batches)| batches.first());
        let history = KeyGenerations::from_batch(batch.ok_or(LinkError::Superseded)?);
        Ok(StoredGenerations { end, history })
    }

    fn complete_to(&self) -> Option<u64> {
        self.history.as_ref().map(KeyGenerations::complete_to)
    }

    /// The history of a primary with this generation. If none is stored, its sinks go by the rewinds of `cluster`.
    async fn history_to(
        &self,
        cluster: &impl ClusterAccess,
        generation: u64,
    ) -> Result<KeyGenerations, LinkError> {
        Ok(match &self.history {
            Some(history) if history.complete_to() == generation => history.clone(),
            _ if generation == 0 => KeyGenerations::default(),
            _ => KeyGenerations::from_rewinds(generation, &topic_rewinds(cluster).await?),
        })
    }

    /// Fails with [`LinkError::Superseded`] if another process has written since this record was read.
    async fn replace(&self, cluster: &impl ClusterAccess, history: &KeyGenerations) -> Result<(), LinkError> {
        if self.history.as_ref() == Some(history) {
            return Ok(());
        }
        if self.end == 0 {
            create_state_topic(cluster, &GENERATIONS_TOPIC).await?;
        }
        let batch = history.to_batch(self.end, cluster.now_ms());
        let start = (self.end - KEPT_RECORDS).max(-1);
        retrying(cluster, async || {
            append_at_end(cluster, &GENERATIONS_TOPIC, &batch, start).await
        })
        .await
    }
}

/// Copies the primary's history. That stays the same for as long as the cluster is the primary.
pub(crate) async fn copy_generations(
    standby: &impl ClusterAccess,
    primary: &impl ClusterAccess,
    state: &LinkState,
) -> Result<(), LinkError> {
    let history = match state.peer_generation {
        0 => KeyGenerations::default(),
        generation => {
            let stored = StoredGenerations::read(primary).await?;
            stored.history_to(primary, generation).await?
        }
    };
    let stored = StoredGenerations::read(standby).await?;
    if stored.complete_to() > Some(state.generation) {
        // This link was paused, and another one has opened the cluster.
        return Err(LinkError::Superseded);
    }
    stored.replace(standby, &history).await
}

/// Whether the standby has its primary's history.
pub(crate) async fn has_generations(
    standby: &impl ClusterAccess,
    state: &LinkState,
) -> Result<bool, LinkError> {
    Ok(StoredGenerations::read(standby).await?.complete_to() == Some(state.peer_generation))
}

/// Adds a switch or a failover to the history. Call it before the topics are rewound.
///
/// A full disk does not hold the failover up. Sinks then go by the rewinds: they may repeat rows, but overwrite none.
pub(crate) async fn record_takeover(
    standby: &impl ClusterAccess,
    primary: &impl ClusterAccess,
    state: &LinkState,
    handover: &Handover,
    local_topics: &[String],
) -> Result<(), LinkError> {
    let stored = StoredGenerations::read(standby).await?;
    if stored.complete_to() >= Some(state.generation) {
        return Ok(());
    }
    let mut history = stored.history_to(standby, state.peer_generation).await?;
    add_takeover(&mut history, state.generation, handover);
    history.add_local_topics(local_topics);
    let selection = TopicSelection::excluding(local_topics).unwrap_or_default();
    if selection.has_regex() {
        history.add_local_topics(&excluded_names(standby, &selection).await?);
        // After a failover, a topic without a mirror has a new generation from its first offset on.
        if handover.is_final {
            let all_topics = |_| vec!["*".to_owned()];
            history.add_local_topics(
                &excluded_names(primary, &selection)
                    .await
                    .unwrap_or_else(all_topics),
            );
        }
    }
    let Err(error) = stored.replace(standby, &history).await else {
        return Ok(());
    };
    let is_full =
        error.code() == Some(ErrorCode::KAFKA_STORAGE_ERROR) || is_disk_full(standby, &JOURNAL_TOPIC).await;
    if is_full { Ok(()) } else { Err(error) }
}

/// How often a cluster is asked for its topics. A primary that is lost during a switch must not keep the standby closed.
const METADATA_TRIES: usize = 3;
const METADATA_PAUSE_MS: u64 = 500;

/// The readers of the history know only names and prefixes, so it gets the names that a regular expression matches.
async fn excluded_names(
    cluster: &impl ClusterAccess,
    selection: &TopicSelection,
) -> Result<Vec<String>, LinkError> {
    let mut metadata = cluster.metadata(None).await;
    for _ in 1..METADATA_TRIES {
        if metadata.is_err() {
            cluster.pause(METADATA_PAUSE_MS).await;
            metadata = cluster.metadata(None).await;
        }
    }
    let metadata = metadata?;
    let excluded = metadata.topics.keys().filter(|name| !selection.selects(name));
    Ok(excluded.map(ToString::to_string).collect())
}

fn add_takeover(history: &mut KeyGenerations, generation: u64, handover: &Handover) {
    if handover.is_final {
        for (name, topic) in &handover.topics {
            history.add_switched_topic(name, &topic.source_id, &topic.id);
        }
        history.set_complete_to(generation);
    } else {
        let ends = (handover.topics.iter()).map(|(name, topic)| (name.clone(), topic.ends.clone()));
        history.add_failover(generation, ends.collect());
    }
}

/// Keeps the keys of sinks as they are when a cluster's link is removed, and the rewinds with it. `state` is the journal's.
///
/// # Errors
/// If the cluster refuses a request.
pub async fn keep_generations(
    cluster: &impl ClusterAccess,
    state: Option<&LinkState>,
) -> Result<(), LinkError> {
    let generation = cluster_role(cluster, None).await?.generation;
    if generation == 0 {
        return Ok(());
    }
    let stored = StoredGenerations::read(cluster).await?;
    if stored.complete_to() == Some(generation) {
        return Ok(());
    }
    // A standby's generation counts its drills too.
    let follower = state.filter(|state| !state.phase.is_primary());
    let of_primary = follower.map_or(generation, |state| state.peer_generation);
    let mut history = stored.history_to(cluster, of_primary).await?;
    history.set_complete_to(generation);
    stored.replace(cluster, &history).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::HandoverTopic;

    #[test]
    fn only_a_failover_begins_a_generation() {
        let mut history = KeyGenerations::default();
        for (generation, end, is_final) in [(4, 10, true), (5, 20, false), (9, 30, true)] {
            let topic = HandoverTopic {
                ends: vec![end],
                ..HandoverTopic::default()
            };
            let handover = Handover {
                is_final,
                is_cut: true,
                topics: [("t".to_owned(), topic)].into(),
            };
            add_takeover(&mut history, generation, &handover);
            assert_eq!(history.complete_to(), generation);
        }
        let found = [0, 10, 19, 20, 30].map(|offset| history.generation_at("t", 0, offset));
        assert_eq!(found, [0, 0, 0, 5, 5]);
    }
}
