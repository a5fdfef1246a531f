//! A failback: the old primary learns of a failover, returns to where the clusters have parted, and follows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_client::{Metadata, TopicMetadata};
use klamm_protocol::messages::backup::REPLICAS;
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::list_transactions::ListTransactionsRequest;
use klamm_protocol::standby::{REWIND, REWINDING, ReplicasReport, SETTLED};
use klamm_protocol::{ErrorCode, Str, Uuid};

use crate::absent::PARTITIONS_MAX;
use crate::access::{ClusterAccess, LinkError, backup_step, check, retrying};
use crate::divergence::without_diverged;
use crate::groups::may_have_members;
use crate::journal::LinkJournal;
use crate::rewinds::check_truncated;
use crate::settings::{CopiedTopics, SOURCE, alter_topics, cluster_role, listed, set_role, topic_settings};
use crate::state::{Handover, HandoverTopic, LinkNotes, LinkPhase, LinkState};

/// How long a demotion waits for brokers that are down, in seconds. Without them, it copies more again.
const REPLICAS_WAIT_SECONDS: usize = 60;

/// Members of groups learn with their next heartbeat that they have lost their partitions. By default that takes up to five seconds, and
/// they must get no record of the new primary before.
const HEARTBEAT_WAIT_MS: i64 = 7_000;

/// The end of each replica's log and the base offset of its active segment, by topic, partition and broker.
type ReplicaEnds = BTreeMap<(Uuid, i32, i32), (i64, i64)>;

/// Makes the old primary read-only, and hands it the rest. `definition` is that of its link.
pub(crate) async fn announce(
    new: &impl ClusterAccess,
    old: &impl ClusterAccess,
    announced: &LinkJournal,
    handover: &Handover,
    definition: &str,
) -> Result<(), LinkError> {
    let state = &announced.state;
    let role = cluster_role(old, None).await?;
    role.check_linked(state)?;
    if role.generation > state.generation {
        return Ok(());
    }
    // This comes first, as it needs no partition.
    set_role(old, true, state.generation, Some(definition)).await?;
    let journal = LinkJournal::read(old).await?;
    let end = journal.as_ref().map_or(0, |journal| journal.end);
    let notes = LinkNotes {
        knows_origins: journal
            .as_ref()
            .is_some_and(|journal| journal.state.notes.knows_origins),
        excluded_topics: state.notes.excluded_topics.clone(),
        drill_generations: state.notes.drill_generations,
        ..LinkNotes::default()
    };
    let before = journal.map(|journal| journal.state);
    let before = before.filter(|before| before.cluster_id == state.peer_id);
    if before
        .as_ref()
        .is_some_and(|before| before.generation >= state.generation)
    {
        return Ok(());
    }
    let common = retrying(old, async || without_diverged(new, old, handover).await).await?;
    let own = before.map(|before| before.own).unwrap_or_default();
    let demoted = LinkState {
        cluster_id: state.peer_id.clone(),
        peer_id: state.cluster_id.clone(),
        is_peer_klamm: true,
        generation: state.generation,
        peer_generation: state.generation,
        phase: LinkPhase::Demoting(Arc::new(common)),
        copied: &state.copied - &own,
        own,
        notes,
        ..LinkState::default()
    };
    LinkJournal::begin(old, end, demoted).await.map(drop)
}

/// Sets aside what the new primary lacks, makes the topics its mirrors, and aborts the open transactions.
pub(crate) async fn demote(
    old: &impl ClusterAccess,
    state: &LinkState,
    handover: &Handover,
    local_topics: &[String],
) -> Result<(), LinkError> {
    let metadata = old.metadata(None).await?;
    let copied = CopiedTopics::without(local_topics);
    let names = Vec::from_iter(
        metadata
            .topics
            .keys()
            .filter(|name| copied.contains(name))
            // The link reports that such a topic is no mirror.
            .filter(|name| metadata.topics[*name].partitions.len() <= PARTITIONS_MAX)
            .cloned(),
    );
    let settings = topic_settings(old, &names).await?;
    let is_compacted = |name: &str| settings.get(name).is_some_and(|topic| topic.is_compacted);
    // A primary that had stopped has compacted nothing beyond the cut.
    let at_risk = names
        .iter()
        .filter(|name| !handover.is_final && is_compacted(name));
    let replicas = replica_ends(old, &metadata, &Vec::from_iter(at_risk)).await;
    let mut common_ends = BTreeMap::new();
    let changes = names.iter().map(|name| {
        let (topic, parted) = (&metadata.topics[name], handover.topics.get(&**name));
        let common = parted.filter(|parted| parted.source_id == topic.id.to_string());
        if parted.is_some() {
            common_ends.insert(
                name.clone(),
                common.map(|common| common.ends.clone()).unwrap_or_default(),
            );
        }
        let ends = match common {
            Some(common) if !handover.is_final && is_compacted(name) => {
                uncompacted_ends(topic, common, &replicas)
            }
            Some(common) => common.ends.clone(),
            // The topic was created after the cut.
            None => vec![0],
        };
        let changes = vec![
            (REWIND, Some(format!("{}:{}", state.generation, listed(&ends)))),
            (
                SOURCE,
                parted.map(|parted| format!("{}/{}", state.peer_id, parted.id)),
            ),
            (SETTLED, Some(REWINDING.to_owned())),
        ];
        (name.to_string(), changes)
    });
    let changes = Vec::from_iter(changes);
    for (name, error) in alter_topics(old, &changes).await? {
        // A topic with tiered records beyond the cut stays as it is. The link reports that it is no mirror.
        let lasting = [ErrorCode::POLICY_VIOLATION, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION];
        if !error.code().is_some_and(|code| lasting.contains(&code)) {
            return Err(error);
        }
        common_ends.remove(&*name);
    }
    // An empty log does not show whether it was rewound, so a replica relies on the setting. That must go before the copy begins.
    retrying(old, async || check_truncated(old, &common_ends).await).await?;
    let changes = names.iter().map(|name| (name.to_string(), vec![(SETTLED, None)]));
    let errors = alter_topics(old, &Vec::from_iter(changes)).await?.into_iter();
    let mut errors = errors.map(|(_, error)| error);
    if let Some(error) = errors.find(|error| error.code() != Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)) {
        return Err(error);
    }
    retrying(old, async || abort_transactions(old).await).await?;
    if may_have_members(old).await {
        let left_ms = (state.phase_ms + HEARTBEAT_WAIT_MS - old.now_ms()).clamp(0, HEARTBEAT_WAIT_MS);
        old.pause(left_ms.cast_unsigned()).await;
    }
    Ok(())
}

/// Where the partitions of a compacted topic end. If a replica may have removed a value for a record that the new primary
/// lacks, truncating would leave neither. Such a partition is copied again from its beginning.
fn uncompacted_ends(topic: &TopicMetadata, common: &HandoverTopic, replicas: &ReplicaEnds) -> Vec<i64> {
    let ends = topic.partitions.iter().zip(&common.ends).enumerate();
    let ends = ends.map(|(at, ((partition, state), end))| {
        let stable = common.stable.get(at).copied().unwrap_or(0);
        let is_safe = state.replicas.iter().all(|broker| {
            let found = replicas.get(&(topic.id, *partition, *broker));
            found.is_some_and(|(log_end, active_base)| log_end <= end || *active_base <= stable)
        });
        if is_safe { *end } else { 0 }
    });
    ends.collect()
}

/// Asks the brokers with replicas of these topics. Those that do not respond in time are left out.
async fn replica_ends(old: &impl ClusterAccess, metadata: &Metadata, topics: &[&Str]) -> ReplicaEnds {
    let partitions = topics
        .iter()
        .flat_map(|name| metadata.topics[*name].partitions.values());
    let mut missing = BTreeSet::from_iter(partitions.flat_map(|state| state.replicas.clone()));
    let mut ends = ReplicaEnds::new();
    for second in 0..REPLICAS_WAIT_SECONDS {
        if second > 0 && !missing.is_empty() {
            old.pause(1_000).await;
            // A broker that has just started gets its address.
            let _ = old.metadata(Some(&[])).await;
        }
        for broker in missing.clone() {
            if let Ok(report) = backup_step::<ReplicasReport>(old, Some(broker), (REPLICAS, 0), "").await {
                let replicas = report.replicas.iter();
                ends.extend(
                    replicas.map(|one| ((one.topic_id, one.partition, broker), (one.end, one.active_base))),
                );
                missing.remove(&broker);
            }
        }
    }
    ends
}

/// Fences the producers with open transactions. After a failback, one could otherwise commit its offsets without its
/// records. Succeeds only when no transaction is left.
pub(crate) async fn abort_transactions(old: &impl ClusterAccess) -> Result<(), LinkError> {
    let request = ListTransactionsRequest {
        state_filters: ["Ongoing", "PrepareCommit", "PrepareAbort"].map(Str::from).into(),
        ..ListTransactionsRequest::default()
    };
    let mut awaited = None;
    for &broker in old.metadata(Some(&[])).await?.brokers.keys() {
        let response = old.call(Some(broker), &request).await?;
        check(|| "listing transactions".to_owned(), response.error_code, None)?;
        for open in response.transaction_states {
            let fence = InitProducerIdRequest {
                transactional_id: Some(open.transactional_id.clone()),
                transaction_timeout_ms: 1,
                ..InitProducerIdRequest::default()
            };
            // The next list shows whether it has worked.
            old.call(Some(broker), &fence).await?;
            awaited = Some(format!("transaction {}", open.transactional_id));
        }
    }
    let reason = Str::from_static("it has not ended yet");
    awaited.map_or(Ok(()), |name| {
        check(|| name, ErrorCode::REQUEST_TIMED_OUT, Some(&reason))
    })
}
