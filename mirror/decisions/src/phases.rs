//! Takes a link from one phase to the next.
//!
//! ```text
//!  standby:   Following ──▶ Switching ──▶ Planning ──▶ Promoting ──▶ Opening ──▶ Announcing ──▶ Primary
//!               ▲    │          │            ▲                                        │
//!               │    └──────────┼─failover───┘                                        │ writes the other journal
//!               └── Resuming ◀──┘ timeout                                             ▼
//!  old primary:                                                    Following ◀── Demoting
//! ```

use std::sync::Arc;

use crate::access::{ClusterAccess, LinkError, retrying};
use crate::deleted::remove_leftovers;
use crate::demote::{announce, demote};
use crate::drill::begin_discarding;
use crate::generations::{copy_generations, has_generations, record_takeover};
use crate::journal::LinkJournal;
use crate::promote::{FailoverPlan, lost_by_switch, plan_failover, plan_log_ends, promote};
use crate::settings::{await_role, cluster_role, fence, open};
use crate::state::{LinkContext, LinkPhase, LinkState};

/// After this long, a switch that cannot find the ends of its logs is given up. Neither cluster takes records meanwhile.
const SWITCH_PLANNING_MS: i64 = 30_000;

/// Does the work of the journal's phase, and writes the next one. While records are copied, it only ends a switch that is
/// overdue. The caller has written the journal's last record: that proves that the phase is the present one.
///
/// # Errors
/// If a cluster does not respond. The journal has to be read again then.
pub(crate) async fn advance_phase(
    own: &impl ClusterAccess,
    peer: &impl ClusterAccess,
    journal: &mut LinkJournal,
    cx: &LinkContext,
) -> Result<(), LinkError> {
    debug_assert!(!journal.has_drill(), "a phase waits until the drill has ended");
    let mut state = journal.state.clone();
    state.phase = match &journal.state.phase {
        LinkPhase::Switching { deadline_ms } if *deadline_ms <= own.now_ms() => {
            let reason = match state.is_peer_klamm {
                true => "the standby has not got the last records in time",
                false => "producers still write to the other cluster, or the standby is behind",
            };
            state.failure = Some(reason.to_owned());
            LinkPhase::Resuming
        }
        LinkPhase::Following | LinkPhase::Switching { .. } | LinkPhase::Primary => return Ok(()),
        LinkPhase::Resuming => {
            // The primary may be read-only for the switch of another standby.
            let is_own = |peer_id: String| peer_id == state.cluster_id;
            if state.is_peer_klamm && cluster_role(peer, None).await?.peer_id.is_none_or(is_own) {
                fence(peer, false, &state).await?;
            }
            LinkPhase::Following
        }
        LinkPhase::Planning { keeps_all } => {
            let is_switch = state.cut.as_ref().is_some_and(|cut| cut.is_final);
            let is_overdue = is_switch && own.now_ms() - state.phase_ms > SWITCH_PLANNING_MS;
            let decide = async || match is_switch && state.is_peer_klamm {
                true => plan_switch(own, peer, &journal.state).await,
                false => plan_log_ends(own, &journal.state, &journal.state.notes.absent, *keeps_all).await,
            };
            let mut plan = match retrying(own, decide).await {
                Err(error) if is_overdue => FailoverPlan {
                    refusal: Some(error.to_string()),
                    ..FailoverPlan::default()
                },
                plan => plan?,
            };
            plan.leave_out_deleted(journal);
            state.failure = plan.switch_refusal().filter(|_| is_switch).or(plan.refusal);
            match state.failure {
                Some(_) if is_switch => {
                    // The primary takes records again, so no failover may count on its last cut being final.
                    if let Some(cut) = &mut state.cut {
                        Arc::make_mut(cut).is_final = false;
                    }
                    LinkPhase::Resuming
                }
                Some(_) => LinkPhase::Following,
                None => {
                    state.generation += 1;
                    LinkPhase::Promoting(Arc::new(plan.handover))
                }
            }
        }
        LinkPhase::Promoting(handover) => {
            record_takeover(own, peer, &state, handover, &cx.local_topics).await?;
            promote(own, &state, handover, &cx.local_topics).await?;
            remove_leftovers(own, journal, handover).await?;
            LinkPhase::Opening(Arc::clone(handover))
        }
        LinkPhase::Opening(handover) => {
            open(own, state.generation).await?;
            await_role(own, |role| !role.is_standby).await;
            (state.cut, state.deleted_topics) = Default::default();
            match state.is_peer_klamm {
                true => LinkPhase::Announcing(Arc::clone(handover)),
                false => LinkPhase::Primary,
            }
        }
        LinkPhase::Announcing(handover) => {
            announce(own, peer, journal, handover, &cx.reverse_definition).await?;
            LinkPhase::Primary
        }
        LinkPhase::Demoting(handover) => {
            demote(own, &state, handover, &cx.local_topics).await?;
            LinkPhase::Following
        }
    };
    debug_assert!(
        is_next(&journal.state.phase, &state.phase),
        "a link skips no phase: {} follows {}",
        state.phase.name(),
        journal.state.phase.name()
    );
    debug_assert_eq!(
        state.generation != journal.state.generation,
        matches!(state.phase, LinkPhase::Promoting(_)),
        "a failover gets its generation once, with its handover"
    );
    journal.write(own, state).await
}

/// Whether the work of one phase may lead to the other. There is no way back once a handover is decided, and it stays the same.
fn is_next(before: &LinkPhase, after: &LinkPhase) -> bool {
    use LinkPhase::*;
    match (before, after) {
        (Promoting(decided), Opening(kept)) | (Opening(decided), Announcing(kept)) => decided == kept,
        (Switching { .. } | Planning { .. }, Resuming)
        | (Resuming | Planning { .. } | Demoting(_), Following)
        | (Planning { .. }, Promoting(_))
        | (Opening(_) | Announcing(_), Primary) => true,
        _ => false,
    }
}

/// Plans the failover that ends a switch. It is refused if the primary has records that the standby lacks, or takes new ones
/// again, as an operator has given the standby up. A primary that is lost by now holds up no complete standby.
async fn plan_switch(
    own: &impl ClusterAccess,
    peer: &impl ClusterAccess,
    state: &LinkState,
) -> Result<FailoverPlan, LinkError> {
    let mut plan = plan_failover(own, state, false).await?;
    if !has_generations(own, state).await? {
        copy_generations(own, peer, state).await?;
    }
    let removal = (cluster_role(peer, None).await.ok()).and_then(|role| role.check_linked(state).err());
    // This fails without the primary, but only if a mirror begins late.
    let loss = lost_by_switch(peer, &plan).await?;
    plan.refusal = plan.refusal.or(removal.map(|error| error.to_string())).or(loss);
    Ok(plan)
}

/// Begins a switch or a failover, for a command. A failover ends a drill first. Returns the journal with that phase, or with a
/// later one if a failover has begun already.
///
/// # Errors
/// If the cluster is no standby.
pub async fn request_takeover(
    standby: &impl ClusterAccess,
    phase: LinkPhase,
) -> Result<LinkJournal, LinkError> {
    let refused = |reason: &str| Err(LinkError::Failed(reason.to_owned()));
    LinkJournal::request_change(standby, |state| match state.phase {
        LinkPhase::Planning { .. } | LinkPhase::Promoting(_) | LinkPhase::Opening(_) => Ok(()),
        LinkPhase::Announcing(_) | LinkPhase::Primary => refused("this cluster is the primary"),
        LinkPhase::Demoting(_) => refused("this cluster is still becoming the standby"),
        _ if state.notes.drill.is_some() && phase.copies() => refused("a drill runs in this cluster"),
        LinkPhase::Following | LinkPhase::Switching { .. } | LinkPhase::Resuming => {
            begin_discarding(state);
            state.phase = phase.clone();
            state.failure = None;
            Ok(())
        }
    })
    .await
}
