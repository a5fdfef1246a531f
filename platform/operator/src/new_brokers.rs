//! Gives the brokers that are added to a cluster their share of its partitions.
//!
//! The cluster is balanced once for them, and not periodically: that would undo every move that a user makes.
//!
//! 1. The change that gives a StatefulSet further pods also lists their ids in an annotation.
//! 2. Once all brokers are ready, partitions move until `klamm_balance` finds the cluster even.
//! 3. The annotation is removed. Until then, it lets a restarted operator go on.

use std::collections::BTreeSet;

use klamm_balance::Goal;
use klamm_protocol::ids::TopicPartition;
use serde_json::json;

use crate::object::Object;
use crate::ownership::read_list;
use crate::placement;
use crate::plan::{ObservedState, Plan};

/// The annotation of a `Kafka` of either kind that turns this off, with the value `false`.
pub(crate) const BALANCE_NEW_BROKERS: &str = "klamm/balance-new-brokers";

/// The annotation of a StatefulSet with the brokers that wait for their share.
const NEW_BROKERS: &str = "klamm/new-brokers";

/// A user who has turned the brokers' own balancing off wants no moves from the operator either.
fn is_enabled(kafka: &Object) -> bool {
    let is_false =
        |value: Option<&str>| value.is_some_and(|value| value.trim().eq_ignore_ascii_case("false"));
    let periodic = &kafka.json["spec"]["kafka"]["config"]["klamm.balance.enable"];
    !(is_false(kafka.annotation(BALANCE_NEW_BROKERS)) || periodic == false || is_false(periodic.as_str()))
}

/// The brokers of a StatefulSet that wait for their share.
fn waiting(pool: &Object) -> BTreeSet<i32> {
    let mut ids: BTreeSet<i32> = read_list(pool, NEW_BROKERS).unwrap_or_default();
    ids.retain(|id| pool.ordinals().contains(id));
    ids
}

/// Lists the new brokers in a desired StatefulSet. The first brokers of a cluster are not new.
pub(crate) fn annotate(observed: &ObservedState, kafka: &Object, desired: &mut Object) {
    if !is_enabled(kafka) || observed.pools().next().is_none() {
        return;
    }
    let existing = observed.objects.get(&desired.id);
    let running = existing.map(Object::ordinals).unwrap_or_default();
    let listed = existing.map(waiting).unwrap_or_default();
    let is_new = |id: &i32| !running.contains(id) || listed.contains(id);
    let ids: Vec<i32> = desired.ordinals().filter(is_new).collect();
    if !ids.is_empty() {
        desired.json["metadata"]["annotations"][NEW_BROKERS] = json!(ids).to_string().into();
    }
}

/// Plans the next moves in a cluster whose brokers are ready. Returns why the new brokers lack their share, if they do.
pub(crate) fn plan(plan: &mut Plan, observed: &ObservedState, kafka: &Object) -> Option<String> {
    let ids: BTreeSet<i32> = observed.pools().flat_map(waiting).collect();
    if is_enabled(kafka) && !ids.is_empty() {
        let Some(reported) = &observed.inside else {
            return Some("the cluster does not answer yet".to_owned());
        };
        if let Some(id) = ids.iter().find(|id| !reported.placement.brokers.contains_key(id)) {
            return Some(format!("broker {id} has not joined the cluster yet"));
        }
        let named = Vec::from_iter(ids.iter().map(i32::to_string)).join(", ");
        if let Err(problem) = placement::begin(plan, &kafka.id, reported, Goal::Balance(1)) {
            return Some(format!(
                "the new brokers {named} cannot get their share yet: {problem}"
            ));
        }
        if placement::has_moves(plan, reported) {
            return Some(format!("partitions move to the new brokers {named}"));
        }
    }
    let annotated = observed
        .pools()
        .filter(|pool| pool.annotation(NEW_BROKERS).is_some());
    annotated.for_each(|pool| plan.annotate(&kafka.id, pool, NEW_BROKERS, None));
    None
}

/// The partitions whose preferred leader is to be elected, while brokers are added or removed.
///
/// A move keeps the old leader if that stays a replica. The controller would change it only after minutes, or never with
/// `auto.leader.rebalance.enable=false`. Elections are no steps of a plan, so one that fails holds nothing up.
pub fn preferred_elections(observed: &ObservedState) -> Vec<TopicPartition> {
    let Some(reported) = &observed.inside else {
        return Vec::new();
    };
    let placement = &reported.placement;
    let pods: BTreeSet<i32> = observed.pools().flat_map(Object::ordinals).collect();
    let is_growing = observed.pools().any(|pool| !waiting(pool).is_empty());
    let is_shrinking = !placement.drained.is_subset(&pods);
    if !(is_growing || is_shrinking) || reported.topics.values().any(|topic| topic.is_moving) {
        return Vec::new();
    }
    let displaced = placement.partitions.iter().filter(|partition| {
        let preferred = partition.replicas.first();
        preferred.is_some_and(|id| *id != partition.leader && placement.brokers.contains_key(id))
    });
    displaced
        .map(|partition| (partition.topic.clone(), partition.index))
        .collect()
}
