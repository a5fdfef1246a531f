//! A failover: returns the mirrors to a cut, ends their transactions as a restore does, and commits the groups' offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use klamm_client::Metadata;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::backup::REPLICAS;
use klamm_protocol::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use klamm_protocol::standby::{REWIND, ReplicasReport, SETTLED};
use klamm_protocol::{ErrorCode, Str};

use crate::absent::PARTITIONS_MAX;
use crate::access::{
    ClusterAccess, EARLIEST, LATEST, LinkError, backup_step, by_leader, check, list_offsets, retrying,
};
use crate::deleted::has_deleted_source;
use crate::groups::{present_offsets, restore_groups};
use crate::journal::LinkJournal;
use crate::schema_ids::{SCHEMAS_TOPIC, skip_schema_ids};
use crate::settings::{
    CopiedTopics, SOURCE, TopicSettings, alter_topics, check_rewound, listed, topic_settings,
};
use crate::state::{AbsentTopics, Cut, CutTopic, Handover, HandoverTopic, LinkState};

/// Records that expire within this time count as expired, as clocks differ.
const CLOCK_SKEW_MS: i64 = 60_000;

/// What a failover would do.
#[derive(Clone, Debug, Default)]
pub struct FailoverPlan {
    /// Where the logs end.
    pub handover: Handover,
    /// By topic, how many copied offsets are beyond that.
    pub set_aside: BTreeMap<String, i64>,
    /// The partitions from which records were deleted after the cut: all of them, or some that a group had not read by then.
    pub incomplete: Vec<String>,
    /// The topics that it leaves empty or missing, as the primary has deleted them and created them again after the cut.
    pub replaced: Vec<String>,
    /// The topics of the cut that will be missing, as an operator has deleted their mirrors.
    pub missing: Vec<String>,
    /// The mirrors of topics that were deleted or excluded before the cut. They are opened as they are.
    pub outdated: Vec<String>,
    /// The mirrors of deleted topics that are set aside instead, after [`FailoverPlan::leave_out_deleted`].
    pub deleted: Vec<String>,
    /// Those that stay read-only mirrors, as tiered records cannot be set aside.
    pub deleted_tiered: Vec<String>,
    /// The mirrors whose sources may be deleted, each with whether it is tiered.
    pub(crate) without_source: BTreeMap<String, bool>,
    /// The partitions that the cut lacks. Their mirrors are opened as they are.
    pub absent: AbsentTopics,
    /// The partitions that keep their records beyond the cut: some of those may be tiered, or the topic has too many partitions.
    pub ahead: Vec<String>,
    /// The topics with an Iceberg table that may no longer have all its rows. A standby writes tables of its own.
    pub partial_tables: Vec<String>,
    /// Why no failover to the cut is possible.
    pub refusal: Option<String>,
    /// The mirrors that lack the first records of the cut.
    pub(crate) late_starts: Vec<LateStart>,
}

/// A mirror that begins later than its source did at the cut.
#[derive(Clone, Debug)]
pub(crate) struct LateStart {
    key: TopicPartition,
    missing: Range<i64>,
    retention_ms: Option<i64>,
}

/// [`plan_log_ends`] for a cut that lacks no partition.
///
/// # Errors
/// If a partition of the standby does not serve.
pub async fn plan_failover(
    standby: &impl ClusterAccess,
    state: &LinkState,
    keeps_all: bool,
) -> Result<FailoverPlan, LinkError> {
    plan_log_ends(standby, state, &AbsentTopics::new(), keeps_all).await
}

/// Plans a failover or a drill, and changes nothing. Mirrors end at the last cut; with `keeps_all` or without a
/// consistent cut, they end where they are. The plan lists what would be set aside or missing, or has a `refusal`.
///
/// # Errors
/// If a partition of the standby does not serve.
pub async fn plan_log_ends(
    standby: &impl ClusterAccess,
    state: &LinkState,
    absent: &AbsentTopics,
    keeps_all: bool,
) -> Result<FailoverPlan, LinkError> {
    let metadata = standby.metadata(None).await?;
    let mut mirrors = topic_settings(standby, &Vec::from_iter(metadata.topics.keys().cloned())).await?;
    mirrors.retain(|_, topic| {
        topic
            .source
            .as_ref()
            .is_some_and(|(cluster, _)| *cluster == state.peer_id)
    });
    let topics = (metadata.topics.iter()).filter(|(name, _)| mirrors.contains_key(&***name));
    let keys = (topics.clone())
        .flat_map(|(name, topic)| topic.partitions.keys().map(|index| (name.clone(), *index)));
    let keys = Vec::from_iter(keys);
    let starts = list_offsets(standby, &metadata, keys.clone(), EARLIEST).await?;
    let ends = list_offsets(standby, &metadata, keys, LATEST).await?;
    let cut = state.cut.as_deref().filter(|cut| cut.is_consistent && !keeps_all);
    let mut plan = FailoverPlan::default();
    if state.cut.is_none() && !keeps_all {
        plan.refusal = Some("no cut is complete yet".to_owned());
    }
    plan.absent.clone_from(absent);
    plan.outdated = Vec::from_iter(
        state
            .deleted_topics
            .iter()
            .filter(|name| mirrors.contains_key(*name))
            .cloned(),
    );
    plan.replaced = cut.iter().flat_map(|cut| cut.replaced.clone()).collect();
    (plan.handover.is_cut, plan.handover.is_final) = (cut.is_some(), cut.is_some_and(|cut| cut.is_final));
    for (name, topic) in topics {
        let settings = &mirrors[&**name];
        let source_id = (settings.source.clone()).map_or_else(String::new, |(_, id)| id);
        // A Kafka cluster that has lost its topics looks as if it had deleted them, so an operator can keep their mirrors.
        if (state.is_peer_klamm || !keeps_all) && has_deleted_source(state, absent, name, settings) {
            plan.without_source.insert(name.to_string(), settings.is_tiered);
        }
        let own = |offsets: &BTreeMap<(Str, i32), i64>| {
            Vec::from_iter(
                topic
                    .partitions
                    .keys()
                    .map(|index| offsets[&(name.clone(), *index)]),
            )
        };
        let (own_starts, own_ends) = (own(&starts), own(&ends));
        let is_partial = |mode: &str| {
            own_starts.iter().any(|start| *start > 0) || (settings.is_compacted && mode == "append")
        };
        plan.partial_tables.extend(
            settings
                .table
                .as_deref()
                .is_some_and(is_partial)
                .then(|| name.to_string()),
        );
        let at_cut = cut
            .filter(|_| !state.deleted_topics.contains(&**name))
            .map(|cut| {
                let found = cut.topics.get(&**name).filter(|topic| topic.id == source_id);
                found.cloned().unwrap_or_default()
            });
        let kept = match &at_cut {
            Some(at_cut) => plan.choose_ends(name, at_cut, settings, &own_ends),
            None => own_ends.clone(),
        };
        let stable = at_cut.map(|topic| topic.stable).unwrap_or_default();
        for (partition, end) in kept.iter().enumerate() {
            let beyond = own_ends[partition] - own_starts[partition].max(*end);
            if beyond > 0 {
                *plan.set_aside.entry(name.to_string()).or_default() += beyond;
            }
            let key = (name.clone(), i32::try_from(partition).unwrap_or(i32::MAX));
            if cut.is_some_and(|cut| lacks_needed_records(cut, &key, own_starts[partition], *end)) {
                plan.incomplete.push(format!("{name}-{partition}"));
            }
            let missing = cut.map_or(-1, |cut| cut.start_of(&key))..own_starts[partition];
            // A tiered mirror applies its own retention, which by size deletes at other offsets than the primary's.
            if missing.start >= 0 && !missing.is_empty() && !(settings.is_tiered && settings.has_size_limit) {
                let retention_ms = settings.retention_ms;
                plan.late_starts.push(LateStart {
                    key,
                    missing,
                    retention_ms,
                });
            }
        }
        let topic = HandoverTopic {
            id: topic.id.to_string(),
            source_id,
            ends: kept,
            stable,
        };
        plan.handover.topics.insert(name.to_string(), topic);
    }
    for (name, topic) in cut.iter().flat_map(|cut| &cut.topics) {
        let mirror = plan.handover.topics.get(name);
        if mirror.is_some_and(|mirror| mirror.source_id == topic.id) || absent.contains_key(name) {
            continue;
        }
        if plan.handover.is_final || (mirror.is_none() && !is_deleted(standby, name).await?) {
            plan.refusal = Some(format!("topic {name} of the cut has no mirror"));
        } else if mirror.is_some() {
            plan.replaced.push(name.clone());
        } else {
            plan.missing.push(name.clone());
        }
    }
    Ok(plan)
}

impl FailoverPlan {
    /// Whether the cluster will be as the primary was at one instant.
    pub fn is_consistent(&self) -> bool {
        let exceptions = [&self.incomplete, &self.replaced, &self.missing, &self.ahead];
        self.handover.is_cut && self.absent.is_empty() && exceptions.iter().all(|names| names.is_empty())
    }

    /// Takes the mirrors of deleted topics out of the plan, so that those topics do not return. Excluded topics stay in it.
    pub fn leave_out_deleted(&mut self, journal: &LinkJournal) {
        let mut deleted = std::mem::take(&mut self.without_source);
        let copied = CopiedTopics::without(&journal.state.notes.excluded_topics);
        deleted.retain(|name, _| copied.contains(name));
        self.handover.topics.retain(|name, _| !deleted.contains_key(name));
        self.set_aside.retain(|name, _| !deleted.contains_key(name));
        self.outdated.retain(|name| !deleted.contains_key(name));
        self.partial_tables.retain(|name| !deleted.contains_key(name));
        for (name, is_tiered) in deleted {
            match is_tiered {
                true => self.deleted_tiered.push(name),
                false => self.deleted.push(name),
            }
        }
    }

    /// Why a switch would bring a deleted topic back. Unlike a failover, it can wait for an operator.
    pub fn switch_refusal(&self) -> Option<String> {
        let name = self.deleted_tiered.first()?;
        Some(format!(
            "topic {name} was deleted, and its tiered mirror cannot be set aside. Save what you need of it, and run `klamm topic \
             delete {name} --execute` in the standby"
        ))
    }

    /// Decides where the partitions of one mirror end. A partition that was added after the cut ends at 0.
    fn choose_ends(
        &mut self,
        name: &str,
        at_cut: &CutTopic,
        settings: &TopicSettings,
        own_ends: &[i64],
    ) -> Vec<i64> {
        let mut ends = Vec::new();
        for index in 0..own_ends.len().max(at_cut.ends.len()) {
            let own_end = own_ends.get(index).copied();
            let cut_end = at_cut.ends.get(index).copied().unwrap_or(0);
            let is_tiered_beyond = settings.is_tiered && settings.settled.get(index) > Some(&cut_end);
            if (self.absent.get(name)).is_some_and(|absent| absent.partitions.contains(&index)) {
                ends.extend(own_end);
            } else if own_end < Some(cut_end) {
                self.refusal = Some(format!(
                    "the mirror {name} has lost records of the cut. After `klamm topic delete {name} --execute`, the other topics \
                     can fail over"
                ));
                ends.extend(own_end);
            } else if own_end > Some(cut_end) && (is_tiered_beyond || own_ends.len() > PARTITIONS_MAX) {
                self.ahead.push(format!("{name}-{index}"));
                ends.extend(own_end);
            } else {
                ends.push(cut_end);
            }
        }
        ends
    }
}

/// Asks the controller, with an empty change of settings. The metadata of a broker may lack a new mirror.
async fn is_deleted(standby: &impl ClusterAccess, topic: &str) -> Result<bool, LinkError> {
    match alter_topics(standby, &[(topic.to_owned(), Vec::new())])
        .await?
        .pop()
    {
        Some((_, error)) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => Ok(true),
        Some((_, error)) => Err(error),
        None => Ok(false),
    }
}

/// Why a switch would lose records: the reversed link deletes those that the new primary lacks. Expired ones do not count.
pub(crate) async fn lost_by_switch(
    primary: &impl ClusterAccess,
    plan: &FailoverPlan,
) -> Result<Option<String>, LinkError> {
    for LateStart {
        key,
        missing,
        retention_ms,
    } in &plan.late_starts
    {
        let mut first = missing.start;
        if let Some(retention_ms) = retention_ms {
            let since_ms = (primary.now_ms() + CLOCK_SKEW_MS)
                .saturating_sub(*retention_ms)
                .max(0);
            let metadata = primary.metadata(Some(std::slice::from_ref(&key.0))).await?;
            first = list_offsets(primary, &metadata, vec![key.clone()], since_ms).await?[key];
        }
        if (0..missing.end).contains(&first) {
            let ((topic, partition), last) = (key, missing.end - 1);
            return Ok(Some(format!(
                "the mirror {topic}-{partition} lacks offsets {first} to {last}, which the primary has. `klamm topic delete \
                 {topic} --execute` in the standby has it copied again"
            )));
        }
    }
    Ok(None)
}

/// Whether a mirror that begins at `start` lacks all records of the cut, which ends at `end`, or some that a group needs.
fn lacks_needed_records(cut: &Cut, key: &TopicPartition, start: i64, end: i64) -> bool {
    let deleted = cut.start_of(key).max(0)..start.min(end);
    let groups = cut.groups.values().chain(cut.share_groups.values());
    let mut offsets = groups.filter_map(|offsets| Some(offsets.get(&*key.0)?.get(&key.1)?.0));
    !deleted.is_empty() && (start > end || offsets.any(|offset| offset < deleted.end))
}

/// Prepares a standby for its clients. It stays read-only.
pub(crate) async fn promote(
    standby: &impl ClusterAccess,
    state: &LinkState,
    handover: &Handover,
    local_topics: &[String],
) -> Result<(), LinkError> {
    // One change truncates a topic and ends its mirror, so that no late append of a link comes in between.
    let changes = handover.topics.iter().map(|(name, topic)| {
        let rewind = format!("{}:{}", state.generation, listed(&topic.ends));
        let mut changes = vec![(SETTLED, None)];
        changes.extend((topic.ends.len() <= PARTITIONS_MAX).then_some((REWIND, Some(rewind))));
        changes.extend((**name != *SCHEMAS_TOPIC).then_some((SOURCE, None)));
        (name.clone(), changes)
    });
    let errors = alter_topics(standby, &Vec::from_iter(changes)).await?.into_iter();
    let mut errors = errors.map(|(_, error)| error);
    // An operator may delete a topic that holds the failover up.
    if let Some(error) = errors.find(|error| error.code() != Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)) {
        return Err(error);
    }
    let mut handover = handover.clone();
    let metadata = standby.metadata(None).await?;
    handover
        .topics
        .retain(|name, _| metadata.topics.contains_key(&**name));
    if handover.topics.contains_key(&*SCHEMAS_TOPIC) {
        open_schemas(standby, state.generation, handover.is_final).await?;
    }
    let cut = match &state.cut {
        Some(cut) => Arc::clone(cut),
        // The groups keep what they have from `klamm mirror`, or from this cluster's time as the primary.
        None => Arc::new(retrying(standby, async || present_offsets(standby).await).await?),
    };
    let committing = if handover.is_cut {
        &cut.committing
    } else {
        &BTreeSet::new()
    };
    retrying(standby, async || {
        end_transactions(standby, &handover, committing).await
    })
    .await?;
    restore_groups(standby, &cut, &handover, local_topics).await
}

/// Ends the mirror of the registry's topic. Unless the old primary had stopped, it may have given out further ids.
async fn open_schemas(
    standby: &impl ClusterAccess,
    generation: u64,
    is_final: bool,
) -> Result<(), LinkError> {
    let settings = topic_settings(standby, &[SCHEMAS_TOPIC]).await?;
    if !is_final && settings.values().any(|topic| topic.source.is_some()) {
        // Otherwise the rewind would truncate the new record too.
        retrying(standby, async || {
            check_rewound(standby, &SCHEMAS_TOPIC, generation).await
        })
        .await?;
        retrying(standby, async || skip_schema_ids(standby).await).await?;
    }
    let error = alter_topics(standby, &[(SCHEMAS_TOPIC.to_string(), vec![(SOURCE, None)])])
        .await?
        .pop();
    error.map_or(Ok(()), |(_, error)| Err(error))
}

/// Writes a marker for each open transaction. Succeeds only when every leader has none left, and has committed its log.
async fn end_transactions(
    standby: &impl ClusterAccess,
    handover: &Handover,
    committing: &BTreeSet<i64>,
) -> Result<(), LinkError> {
    let metadata = standby.metadata(None).await?;
    let mut awaited = None;
    for (leader, keys) in by_leader(&metadata, partitions_of(&metadata, handover))? {
        let what = format!("broker {leader}");
        let report: ReplicasReport = backup_step(standby, Some(leader), (REPLICAS, 0), &what).await?;
        let replicas = report.replicas.iter().filter(|replica| replica.is_committed);
        let replicas =
            BTreeMap::from_iter(replicas.map(|replica| ((replica.topic_id, replica.partition), replica)));
        let mut markers = Vec::new();
        for ((name, partition), topic_id) in keys {
            let open = replicas
                .get(&(topic_id, partition))
                .map(|replica| &replica.open_transactions);
            if open.is_none_or(|open| !open.is_empty()) {
                awaited = Some(format!("{name}-{partition}"));
            }
            markers.extend(open.into_iter().flatten().map(|open| WritableTxnMarker {
                producer_id: open.producer_id,
                // This fences the producer.
                producer_epoch: open.producer_epoch.saturating_add(1),
                transaction_result: committing.contains(&open.producer_id),
                topics: vec![WritableTxnMarkerTopic {
                    name: name.clone(),
                    partition_indexes: vec![partition],
                }],
                coordinator_epoch: open.coordinator_epoch.max(0),
                ..WritableTxnMarker::default()
            }));
        }
        if !markers.is_empty() {
            let response = standby
                .call(Some(leader), &WriteTxnMarkersRequest { markers })
                .await?;
            for topic in response.markers.iter().flat_map(|marker| &marker.topics) {
                let what = || format!("ending a transaction in topic {}", topic.name);
                (topic.partitions.iter()).try_for_each(|one| check(what, one.error_code, None))?;
            }
        }
    }
    let reason = Str::from_static("its replicas have not confirmed its end");
    awaited.map_or(Ok(()), |name| {
        check(|| name, ErrorCode::REQUEST_TIMED_OUT, Some(&reason))
    })
}

/// The partitions of a handover, each with the id of its topic.
fn partitions_of(metadata: &Metadata, handover: &Handover) -> Vec<((Str, i32), klamm_protocol::Uuid)> {
    let mut keys = Vec::new();
    for (name, topic) in &handover.topics {
        let id = metadata
            .topics
            .get(&**name)
            .map(|known| known.id)
            .unwrap_or_default();
        keys.extend(
            (0..)
                .zip(&topic.ends)
                .map(|(partition, _)| ((Str::from(&**name), partition), id)),
        );
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::GroupOffsets;

    #[test]
    fn a_partition_ends_at_the_cut_unless_it_is_absent_or_tiered_beyond_it() {
        let at_cut = CutTopic {
            ends: vec![10; 3],
            ..CutTopic::default()
        };
        let settings = TopicSettings {
            is_tiered: true,
            settled: vec![10, 10, 15],
            ..TopicSettings::default()
        };
        let mut plan = FailoverPlan::default();
        plan.absent
            .entry("t".to_owned())
            .or_default()
            .partitions
            .insert(1);
        assert_eq!(
            plan.choose_ends("t", &at_cut, &settings, &[20; 4]),
            [10, 20, 20, 0]
        );
        assert_eq!(plan.ahead, ["t-2"]);
        assert_eq!(plan.refusal, None);
        plan.choose_ends("t", &at_cut, &settings, &[9, 20, 20]);
        assert!(plan.refusal.is_some());
    }

    #[test]
    fn deleted_records_count_if_a_group_had_not_read_them() {
        let topic = CutTopic {
            starts: vec![10],
            ..CutTopic::default()
        };
        let offsets = GroupOffsets::from([("t".to_owned(), [(0, (60, String::new()))].into())]);
        let cut = Cut {
            topics: [("t".to_owned(), topic)].into(),
            groups: [("g".to_owned(), Arc::new(offsets))].into(),
            ..Cut::default()
        };
        let lacks = |start| lacks_needed_records(&cut, &("t".into(), 0), start, 100);
        assert_eq!(
            [10, 60, 61, 100, 400].map(lacks),
            [false, false, true, true, true]
        );
    }
}
