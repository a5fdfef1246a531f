//! The last specs of a `Kafka` and its pools that the operator has accepted. While later ones are refused, the cluster
//! goes on with these, so that its certificates are still renewed.
//!
//! They are a file in the ConfigMap with the brokers' settings. So one write changes both, and `kubectl replace` of the
//! `Kafka` does not lose them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::fields::LAST_APPLIED;
use crate::handover;
use crate::object::{Kind, Object, ObjectId, to_text};
use crate::plan::ObservedState;

/// The name of the file.
pub(crate) const FILE: &str = "accepted.json";

/// The annotation of a `Kafka` that confirms edits which admit more clients.
const UNPROTECT: &str = "klamm/remove-protection";

/// The setting with which brokers without an authorizer serve data that one has protected.
const IGNORE_ACLS: &str = "klamm.acls.ignore";

#[derive(Deserialize, Serialize, PartialEq)]
struct ClusterSpecs {
    kafka: Value,
    /// By the names of the pools.
    pools: BTreeMap<String, Value>,
}

impl ClusterSpecs {
    fn declared(observed: &ObservedState, kafka: &Object) -> ClusterSpecs {
        let pools = observed.of(Kind::NodePool).filter(|pool| !pool.is_leaving());
        let pools = pools.map(|pool| (pool.id.name.clone(), pool.json["spec"].clone()));
        ClusterSpecs {
            kafka: kafka.json["spec"].clone(),
            pools: BTreeMap::from_iter(pools),
        }
    }
}

/// The content of the [`FILE`] for the present specs.
pub(crate) fn record(observed: &ObservedState, kafka: &Object) -> String {
    json!(ClusterSpecs::declared(observed, kafka)).to_string()
}

fn recorded(observed: &ObservedState, kafka: &Object) -> Option<ClusterSpecs> {
    let name = format!("{}-kafka-settings", handover::stem(observed, &kafka.id.name));
    let settings = observed.of(Kind::ConfigMap).find(|map| map.id.name == name)?;
    // That of a deleted `Kafka` with the same name may not be gone yet.
    if settings.json["metadata"]["ownerReferences"][0]["uid"] != kafka.json["metadata"]["uid"] {
        return None;
    }
    serde_json::from_str(settings.json["data"][FILE].as_str()?).ok()
}

/// Whether the present specs are the accepted ones.
pub(crate) fn is_current(observed: &ObservedState, kafka: &Object) -> bool {
    recorded(observed, kafka).is_some_and(|specs| specs == ClusterSpecs::declared(observed, kafka))
}

/// Checks that an edit of a `Kafka` removes no protection by accident. For a tool that only warns of an unknown field,
/// Kubernetes drops a misspelt one, and the operator sees only that the right one is gone.
///
/// # Errors
/// The field that is gone, unless the annotation [`UNPROTECT`] or the manifest of `kubectl apply` confirms that.
/// `authorization` also stays until the brokers are set to serve their data without it.
pub(crate) fn check_protection(observed: &ObservedState, kafka: &Object) -> Result<(), String> {
    let Some(accepted) = recorded(observed, kafka) else {
        return Ok(());
    };
    let brokers = &kafka.json["spec"]["kafka"];
    let ignores_acls = to_text(&brokers["config"][IGNORE_ACLS]).eq_ignore_ascii_case("true");
    if !accepted.kafka["kafka"]["authorization"].is_null()
        && brokers["authorization"].is_null()
        && !ignores_acls
    {
        return Err(format!(
            "the edit removes authorization, without which the brokers refuse to serve their data: check its spelling, \
             or open the data to every client with {IGNORE_ACLS}: true in kafka.config"
        ));
    }
    if kafka.is_marked(UNPROTECT) {
        return Ok(());
    }
    let applied = kafka
        .annotation(LAST_APPLIED)
        .and_then(|manifest| serde_json::from_str::<Value>(manifest).ok());
    let confirmed = applied
        .map(|manifest| removed_protection(&accepted.kafka, &manifest["spec"]))
        .unwrap_or_default();
    let mut removed = removed_protection(&accepted.kafka, &kafka.json["spec"]).into_iter();
    removed.find(|field| !confirmed.contains(field)).map_or(Ok(()), |field| {
        Err(format!("the edit removes {field}: check its spelling, or confirm that with the annotation {UNPROTECT}: \"true\""))
    })
}

/// The fields that keep clients out in one spec of a `Kafka`, and that the next one lacks.
fn removed_protection(before: &Value, after: &Value) -> Vec<String> {
    let is_gone = |before: &Value, after: &Value, field: &str| {
        let is_given = |part: &Value| part.pointer(field).is_some_and(|value| !value.is_null());
        is_given(before) && !is_given(after)
    };
    let mut removed =
        Vec::from_iter(is_gone(before, after, "/kafka/authorization").then(|| "authorization".to_owned()));
    for old in before["kafka"]["listeners"].as_array().into_iter().flatten() {
        let mut listeners = after["kafka"]["listeners"].as_array().into_iter().flatten();
        let Some(new) = listeners.find(|new| new["name"] == old["name"]) else {
            continue;
        };
        for field in [
            "/authentication",
            "/networkPolicyPeers",
            "/configuration/loadBalancerSourceRanges",
        ] {
            if is_gone(old, new, field) {
                removed.push(format!(
                    "{} from listener {}",
                    field[1..].replace('/', "."),
                    old["name"]
                ));
            }
        }
    }
    removed
}

/// The observed state with the accepted specs in place of the present ones; `None` unless they differ.
pub(crate) fn restored(observed: &ObservedState) -> Option<ObservedState> {
    let kafka = observed.of(Kind::Kafka).next()?;
    let specs =
        recorded(observed, kafka).filter(|specs| *specs != ClusterSpecs::declared(observed, kafka))?;
    let mut restored = observed.clone();
    restored.objects.retain(|id, _| id.kind != Kind::NodePool);
    restored.objects.get_mut(&kafka.id)?.json["spec"] = specs.kafka;
    for (name, spec) in specs.pools {
        let id = ObjectId::new(Kind::NodePool, &kafka.id.namespace, &name);
        let existing = observed.objects.get(&id).filter(|pool| !pool.is_leaving());
        let mut json = existing.map_or(Value::Null, |pool| pool.json.clone());
        json["spec"] = spec;
        restored.objects.insert(id.clone(), Object { id, json });
    }
    Some(restored)
}
