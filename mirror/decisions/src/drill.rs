//! A drill opens the standby at its last cut for test clients, and then discards what they have written.
//!
//! ```text
//!  Requested ──▶ Preparing ──▶ Opening ──▶ Open ──▶ Discarding ──▶ Closing
//!                   G+1                    command      G+2          G+3
//! ```
//!
//! It begins as a failover that is not announced, and ends with the rewind of a failback. The cluster stays a standby, so
//! its parts stay paused, and the journal keeps the cut. Each stage can be repeated. The generations keep a link that was
//! paused in one stage from changing the cluster in a later one. The link's phase waits until the drill has ended.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::messages::delete_topics::DeleteTopicsRequest;
use klamm_protocol::standby::{DrillMode, REWIND, REWINDING, SETTLED};
use klamm_protocol::{ErrorCode, Str};

use crate::absent::PARTITIONS_MAX;
use crate::access::{ClusterAccess, LATEST, LinkError, check, list_offsets, retrying};
use crate::demote::abort_transactions;
use crate::groups::{present_offsets, restore_groups};
use crate::journal::LinkJournal;
use crate::promote::{FailoverPlan, plan_log_ends, promote};
use crate::rewinds::check_truncated;
use crate::settings::{
    CopiedTopics, SOURCE, SettingChanges, alter_topics, await_role, listed, set_drill, topic_settings,
};
use crate::state::{Cut, DrillPlan, DrillStage, HandoverTopic, LinkContext, LinkPhase, LinkState};

/// Asks the link to begin a drill, unless one runs.
///
/// # Errors
/// If the cluster does not follow.
pub async fn request_drill(standby: &impl ClusterAccess) -> Result<LinkJournal, LinkError> {
    LinkJournal::request_change(standby, |state| match (&state.phase, &state.notes.drill) {
        (LinkPhase::Following, None) => {
            state.failure = None;
            state.notes.drill = Some(DrillStage::Requested);
            Ok(())
        }
        (LinkPhase::Following, Some(stage)) if stage.is_ending() => {
            Err(LinkError::Failed("the last drill has not ended yet".to_owned()))
        }
        (LinkPhase::Following, Some(_)) => Ok(()),
        (phase, _) => Err(LinkError::Failed(format!(
            "a drill needs a standby that follows, and the link is in the phase \"{}\"",
            phase.name()
        ))),
    })
    .await
}

/// Asks the link to end its drill, if one runs.
///
/// # Errors
/// If the cluster has no link.
pub async fn request_drill_end(standby: &impl ClusterAccess) -> Result<LinkJournal, LinkError> {
    LinkJournal::request_change(standby, |state| {
        begin_discarding(state);
        Ok(())
    })
    .await
}

/// Turns a drill towards its end, from any stage.
pub(crate) fn begin_discarding(state: &mut LinkState) {
    let was_open = matches!(
        state.notes.drill,
        Some(DrillStage::Opening(_) | DrillStage::Open(_))
    );
    state.notes.drill = match state.notes.drill.take() {
        Some(DrillStage::Requested) => None,
        Some(DrillStage::Preparing(plan) | DrillStage::Opening(plan) | DrillStage::Open(plan)) => {
            next_generation(state);
            Some(DrillStage::Discarding { plan, was_open })
        }
        ending => ending,
    };
}

fn next_generation(state: &mut LinkState) {
    state.generation += 1;
    state.notes.drill_generations += 1;
}

/// What a failover would do after it has ended the journal's drill; `None` while the topics are mirrors, as without a drill.
pub fn plan_after_drill(journal: &LinkJournal) -> Option<FailoverPlan> {
    let plan = journal.state.notes.drill.as_ref()?.stored_plan()?;
    Some(FailoverPlan {
        handover: plan.handover.clone(),
        incomplete: plan.incomplete.clone(),
        absent: journal.state.notes.absent.clone(),
        replaced: journal
            .state
            .cut
            .iter()
            .flat_map(|cut| cut.replaced.clone())
            .collect(),
        ..FailoverPlan::default()
    })
}

/// Does the work of the drill's stage, and writes the next one. An open drill waits for a command.
pub(crate) async fn advance_drill(
    own: &impl ClusterAccess,
    journal: &mut LinkJournal,
    cx: &LinkContext,
    excluded_topics: &[String],
) -> Result<(), LinkError> {
    // Test clients write to excluded topics too. Only those that the brokers write keep their new records.
    let mut broker_topics = cx.local_topics.clone();
    broker_topics.retain(|pattern| !excluded_topics.contains(pattern));
    let mut state = journal.state.clone();
    state.notes.drill = match &journal.state.notes.drill {
        None | Some(DrillStage::Open(_)) => return Ok(()),
        Some(DrillStage::Requested) => {
            let decide =
                async || plan_log_ends(own, &journal.state, &journal.state.notes.absent, false).await;
            let failover = retrying(own, decide).await?;
            state.failure = drill_refusal(&failover);
            if state.failure.is_some() {
                None
            } else {
                next_generation(&mut state);
                Some(DrillStage::Preparing(Arc::new(
                    plan_drill(own, failover, cx, &broker_topics).await?,
                )))
            }
        }
        Some(DrillStage::Preparing(plan)) => {
            // The rewinds need the generation from before the drill.
            switch_mode(
                own,
                state.generation.saturating_sub(1),
                Some(DrillMode::Preparing),
            )
            .await?;
            promote(own, &state, &plan.handover, &cx.local_topics).await?;
            Some(DrillStage::Opening(Arc::clone(plan)))
        }
        Some(DrillStage::Opening(plan)) => {
            switch_mode(own, state.generation, Some(DrillMode::Open)).await?;
            Some(DrillStage::Open(Arc::clone(plan)))
        }
        Some(DrillStage::Discarding { plan, was_open }) => {
            // Before it has opened, the records after the cut are the primary's, and have to be kept.
            let mode = if *was_open {
                DrillMode::Discarding
            } else {
                DrillMode::Preparing
            };
            switch_mode(own, state.generation, Some(mode)).await?;
            discard_writes(own, journal, plan, &broker_topics).await?;
            next_generation(&mut state);
            Some(DrillStage::Closing)
        }
        Some(DrillStage::Closing) => {
            switch_mode(own, state.generation, None).await?;
            None
        }
    };
    debug_assert!(state.cut == journal.state.cut, "a drill keeps the cut");
    journal.write(own, state).await
}

/// Why no drill can begin with this plan: no failover could, or the drill's end could not return a mirror to the cut. A drill
/// would also stop the new copy of a topic, of which the standby has no usable mirror meanwhile.
pub fn drill_refusal(failover: &FailoverPlan) -> Option<String> {
    if failover.refusal.is_some() {
        return failover.refusal.clone();
    }
    if let Some((name, _)) = failover.absent.iter().find(|(_, topic)| topic.is_copied_again) {
        return Some(format!(
            "topic {name} is being copied again, as its mirror differed. `klamm standby sync` waits for that"
        ));
    }
    let oversized = (failover.handover.topics.iter()).find(|(_, topic)| topic.ends.len() > PARTITIONS_MAX);
    let name = oversized.map(|(name, _)| name).or(failover.ahead.first())?;
    Some(format!("the mirror {name} cannot return to the last cut"))
}

async fn switch_mode(
    own: &impl ClusterAccess,
    generation: u64,
    mode: Option<DrillMode>,
) -> Result<(), LinkError> {
    set_drill(own, generation, mode).await?;
    await_role(own, |role| role.generation >= generation).await;
    Ok(())
}

/// Adds the ends of the standby's own topics to the plan of a failover, as test clients can write to those too.
async fn plan_drill(
    own: &impl ClusterAccess,
    failover: FailoverPlan,
    cx: &LinkContext,
    broker_topics: &[String],
) -> Result<DrillPlan, LinkError> {
    let metadata = own.metadata(None).await?;
    let of_clients = CopiedTopics::without(broker_topics);
    let copied = CopiedTopics::without(&cx.local_topics);
    let is_own = |name: &str| of_clients.contains(name) && !failover.handover.topics.contains_key(name);
    let topics = metadata.topics.iter().filter(|(name, _)| is_own(name));
    let keys = topics.flat_map(|(name, topic)| topic.partitions.keys().map(|index| (name.clone(), *index)));
    let mut own_ends = BTreeMap::<String, Vec<i64>>::new();
    for ((topic, _), end) in list_offsets(own, &metadata, keys.collect(), LATEST).await? {
        own_ends.entry(topic.to_string()).or_default().push(end);
    }
    let mut own_offsets = retrying(own, async || present_offsets(own).await).await?;
    for groups in [&mut own_offsets.groups, &mut own_offsets.share_groups] {
        groups.retain(|_, offsets| {
            Arc::make_mut(offsets).retain(|topic, _| own_ends.contains_key(topic) && !copied.contains(topic));
            !offsets.is_empty()
        });
    }
    Ok(DrillPlan {
        handover: failover.handover,
        incomplete: failover.incomplete,
        own_ends,
        own_offsets,
    })
}

/// Returns topics, transactions and groups to the beginning of the drill, and makes the topics mirrors again.
async fn discard_writes(
    own: &impl ClusterAccess,
    journal: &LinkJournal,
    plan: &DrillPlan,
    broker_topics: &[String],
) -> Result<(), LinkError> {
    let state = &journal.state;
    // The rewind has to remove these markers too.
    retrying(own, async || abort_transactions(own).await).await?;
    let mirror_ends = plan
        .handover
        .topics
        .iter()
        .map(|(name, topic)| (name, &topic.ends));
    let ends = mirror_ends.chain(&plan.own_ends);
    let ends = BTreeMap::from_iter(ends.map(|(name, ends)| (Str::from(&**name), ends.clone())));
    let rewinds = ends.iter().map(|(name, ends)| {
        let mut changes = vec![
            (REWIND, Some(format!("{}:{}", state.generation, listed(ends)))),
            (SETTLED, Some(REWINDING.to_owned())),
        ];
        let mirror = plan.handover.topics.get(&**name);
        changes
            .extend(mirror.map(|mirror| (SOURCE, Some(format!("{}/{}", state.peer_id, mirror.source_id)))));
        (name.to_string(), changes)
    });
    alter_existing_topics(own, rewinds.collect()).await?;
    retrying(own, async || check_truncated(own, &ends).await).await?;
    let rewound = ends.keys().map(|name| (name.to_string(), vec![(SETTLED, None)]));
    alter_existing_topics(own, rewound.collect()).await?;
    // A coordinator may have learned late that the drill is over.
    retrying(own, async || abort_transactions(own).await).await?;
    let metadata = own.metadata(None).await?;
    let of_clients = CopiedTopics::without(broker_topics);
    let is_new = |name: &&Str| of_clients.contains(name) && !ends.contains_key(*name);
    delete_test_topics(
        own,
        &Vec::from_iter(metadata.topics.keys().filter(is_new).cloned()),
    )
    .await?;
    let mut handover = plan.handover.clone();
    for (name, ends) in &plan.own_ends {
        let topic = HandoverTopic {
            ends: ends.clone(),
            ..HandoverTopic::default()
        };
        handover.topics.insert(name.clone(), topic);
    }
    handover
        .topics
        .retain(|name, _| metadata.topics.contains_key(&**name));
    let cut = with_own_offsets(
        state.cut.as_deref().cloned().unwrap_or_default(),
        &plan.own_offsets,
    );
    restore_groups(own, &cut, &handover, broker_topics).await
}

/// Adds the standby's own offsets to a cut. As in a failover, the cut decides whether a group is a share group.
fn with_own_offsets(mut cut: Cut, own: &Cut) -> Cut {
    for (name, offsets) in &own.groups {
        if !cut.share_groups.contains_key(name) {
            Arc::make_mut(cut.groups.entry(name.clone()).or_default()).extend(offsets.as_ref().clone());
        }
    }
    for (name, offsets) in &own.share_groups {
        if !cut.groups.contains_key(name) {
            Arc::make_mut(cut.share_groups.entry(name.clone()).or_default()).extend(offsets.as_ref().clone());
        }
    }
    cut
}

/// An operator may delete a topic that holds the end of a drill up.
async fn alter_existing_topics(
    own: &impl ClusterAccess,
    changes: Vec<(String, SettingChanges)>,
) -> Result<(), LinkError> {
    let mut errors = alter_topics(own, &changes)
        .await?
        .into_iter()
        .map(|(_, error)| error);
    let error = errors.find(|error| error.code() != Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    error.map_or(Ok(()), Err)
}

/// Deletes the topics that were created during the drill. No test client has written to a mirror among them.
async fn delete_test_topics(own: &impl ClusterAccess, names: &[Str]) -> Result<(), LinkError> {
    let mut topics = topic_settings(own, names).await?;
    topics.retain(|_, topic| topic.source.is_none());
    if topics.is_empty() {
        return Ok(());
    }
    let request = DeleteTopicsRequest {
        topics: Vec::new(),
        topic_names: topics.into_keys().map(Str::from).collect(),
        timeout_ms: 5_000,
    };
    // With delete.topic.enable=false they stay, as the standby has to follow again.
    let harmless = [
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode::TOPIC_DELETION_DISABLED,
    ];
    let results = own.call(None, &request).await?.responses.into_iter();
    for result in results.filter(|result| !harmless.contains(&result.error_code)) {
        let what = || format!("deleting topic {}", result.name.as_deref().unwrap_or_default());
        check(what, result.error_code, result.error_message.as_ref())?;
    }
    Ok(())
}
