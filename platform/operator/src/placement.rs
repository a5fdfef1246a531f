//! Moves of replicas: away from brokers that leave, and for a topic that gets another number of replicas.
//!
//! `klamm_balance` plans them, as it does for `klamm cluster`. A broker leaves in four steps, each once the previous one
//! shows in the cluster:
//!
//! 1. It is marked as drained, so that it gets no new replicas.
//! 2. Its replicas move.
//! 3. Its pod is removed.
//! 4. It is unregistered, and loses the mark. Until then, the mark lets a restarted operator finish the
//!    removal.
//!
//! A user may drain a broker that stays, and the operator leaves that mark alone. It lists its own marks in an annotation
//! of the `Kafka` before it makes them.

use std::collections::{BTreeMap, BTreeSet};

use klamm_balance::Goal;
use serde_json::json;

use crate::object::{Object, ObjectId};
use crate::ownership::read_list;
use crate::plan::{Change, ObservedState, Plan, ReportedState, Step};

/// The annotation of a `Kafka` with the brokers that the operator has marked as drained, or is about to.
const LEAVING_BROKERS: &str = "klamm/leaving-brokers";

/// Whether partitions are moving, or will be once the plan is carried out.
pub(crate) fn has_moves(plan: &Plan, reported: &ReportedState) -> bool {
    let is_move = |(_, step): &(ObjectId, Step)| matches!(step, Step::Change(Change::Move { .. }));
    reported.topics.values().any(|topic| topic.is_moving) || plan.steps.iter().any(is_move)
}

/// Begins the next moves towards a goal, unless others are under way.
///
/// # Errors
/// Why nothing can move now.
pub(crate) fn begin(
    plan: &mut Plan,
    owner_id: &ObjectId,
    reported: &ReportedState,
    goal: Goal,
) -> Result<(), String> {
    // A partition that is being reassigned lists its old and its new replicas, and two plans would count on
    // the same free space.
    if has_moves(plan, reported) {
        return Ok(());
    }
    if let Some(problem) = &reported.unmeasured {
        return Err(problem.clone());
    }
    // The pod of a broker that stays will return, and its rack may need its share of the moves.
    reported.placement.check_running()?;
    let moves = klamm_balance::plan(&reported.placement, goal)?;
    let mut topics: BTreeMap<String, BTreeMap<i32, Vec<i32>>> = BTreeMap::new();
    for one in klamm_balance::first_wave(&moves) {
        let topic = topics.entry(one.partition.topic.to_string()).or_default();
        topic.insert(one.partition.index, one.to.clone());
    }
    for (name, replicas) in topics {
        plan.change(owner_id, Change::Move { name, replicas });
    }
    Ok(())
}

/// Empties the brokers that are `leaving`. Returns the reason why their pods must stay; `None` if they can be
/// removed.
///
/// Both sets have only brokers with a pod. A broker without one keeps its mark even if it is declared again:
/// otherwise nothing would unregister it if that declaration is withdrawn before its pod exists.
pub(crate) fn drain(
    plan: &mut Plan,
    observed: &ObservedState,
    kafka: &Object,
    staying: &BTreeSet<i32>,
    leaving: &BTreeSet<i32>,
) -> Option<String> {
    let Some(reported) = &observed.inside else {
        return (!leaving.is_empty()).then(|| "the cluster does not answer yet".to_owned());
    };
    let owner_id = &kafka.id;
    let listed: BTreeSet<i32> = read_list(kafka, LEAVING_BROKERS).unwrap_or_default();
    let mut drained = reported.placement.drained.clone();
    drained.retain(|id| listed.contains(id) || !staying.contains(id));
    let own = &drained | leaving;
    if own != listed {
        let list = (!own.is_empty()).then(|| json!(own).to_string());
        plan.annotate(owner_id, kafka, LEAVING_BROKERS, list);
    }
    let unmarked = leaving.difference(&drained).filter(|id| listed.contains(id));
    let marks: Vec<Change> = unmarked
        .map(|id| Change::Drain(*id))
        .chain(drained.intersection(staying).map(|id| Change::Undrain(*id)))
        .collect();
    if !marks.is_empty() || !leaving.is_subset(&drained) {
        marks.into_iter().for_each(|mark| plan.change(owner_id, mark));
        return Some("the list of drained brokers changes".to_owned());
    }
    let mut holders = reported
        .placement
        .partitions
        .iter()
        .flat_map(|each| &each.replicas);
    let id = holders.find(|id| drained.contains(id))?;
    Some(match begin(plan, owner_id, reported, Goal::Drain) {
        Ok(()) => "partitions move to the brokers that stay".to_owned(),
        Err(problem) => format!("broker {id} cannot leave yet: {problem}"),
    })
}

/// A warning about the first broker that stays, and that a user has drained.
pub(crate) fn drained_by_user(
    observed: &ObservedState,
    kafka: &Object,
    staying: &BTreeSet<i32>,
) -> Option<String> {
    let listed: BTreeSet<i32> = read_list(kafka, LEAVING_BROKERS).unwrap_or_default();
    let drained = &observed.inside.as_ref()?.placement.drained;
    let id = drained.intersection(staying).find(|id| !listed.contains(id))?;
    Some(format!(
        "broker {id} was drained by hand, and gets no partitions until `klamm cluster add {id} --execute`"
    ))
}

/// Unregisters the drained brokers that do not stay, which have to be empty, once their pods are gone. Returns the reason to
/// wait, if any.
pub(crate) fn unregister(
    plan: &mut Plan,
    observed: &ObservedState,
    owner_id: &ObjectId,
    staying: &BTreeSet<i32>,
) -> Option<String> {
    let placement = &observed.inside.as_ref()?.placement;
    // A broker that is only down for a moment would register again.
    let are_pods_gone = observed.pools().all(|pods| {
        let (desired, status) = (&pods.json["spec"]["replicas"], &pods.json["status"]);
        status["observedGeneration"] == pods.generation() && status["replicas"].as_i64() <= desired.as_i64()
    });
    for id in placement.drained.difference(staying) {
        if are_pods_gone && !placement.brokers.contains_key(id) && placement.check_removal(*id).is_ok() {
            plan.change(owner_id, Change::Unregister(*id));
        }
    }
    let id = placement.drained.difference(staying).next()?;
    Some(format!("broker {id} is being removed"))
}
