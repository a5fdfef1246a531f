//! The status of an object, as the conditions that users of Strimzi and Hikube expect.

use k8s_openapi::jiff::Timestamp;
use klamm_security::redact;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::object::{FINALIZER, OPERATOR, Object, checksum, without_nulls};
use crate::plan::{ObservedState, Plan, Step};
use crate::refusals::{FieldVerdict, IGNORED_FIELD, NOT_SERVED, REFUSED};

/// The outcome of reconciling an object, for its condition `Readiness`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The object matches its declaration.
    Yes,
    /// Not ready yet, but no user action is needed.
    Soon(String),
    /// Not ready until a user changes something.
    No(String),
    /// An annotation has stopped the operator from changing anything for it.
    Paused,
    /// An annotation has detached a `KafkaTopic` from its topic.
    Unmanaged,
    /// A cluster is being handed over from Strimzi: the stage in one word, and what the user has to do.
    Handover(&'static str, String),
}

/// A condition of the type `Warning`.
#[derive(Clone, Debug, Deserialize)]
pub struct Warning {
    /// Its kind, in one word.
    pub reason: String,
    /// The warning as a sentence.
    pub message: String,
}

/// The reason of the warning about a listener that clients outside of Kubernetes can use without a login.
pub(crate) const NO_AUTHENTICATION: &str = "NoAuthentication";

/// The reason of warnings that change nothing for clients. They give no event.
const NOT_APPLIED: &str = "NotApplied";

impl Warning {
    /// A warning about a field that has no effect.
    pub(crate) fn not_applied(message: String) -> Warning {
        let reason = NOT_APPLIED.to_owned();
        Warning { reason, message }
    }
}

impl Plan {
    /// Plans an update of an object's status, unless it is unchanged. `more` has further fields of the status. The
    /// names in the object that are not supported are added here.
    pub fn tell(
        &mut self,
        observed: &ObservedState,
        object: &Object,
        ready: Readiness,
        warnings: &[Warning],
        more: Value,
    ) {
        let verdict = FieldVerdict::of(observed, object);
        let is_exempt = matches!(ready, Readiness::Paused | Readiness::Unmanaged) || object.is_leaving();
        let (ready, reason_of_no) = match verdict.refusal.filter(|_| !is_exempt) {
            Some(refusal) => (Readiness::No(refusal), REFUSED),
            None => (ready, NOT_SERVED),
        };
        let ignored = verdict.ignored.into_iter().map(|message| Warning {
            reason: IGNORED_FIELD.to_owned(),
            message,
        });
        let unapplied = ignored.chain(verdict.without_effect.into_iter().map(Warning::not_applied));
        // A failed step shows in the status until it succeeds.
        let ready = match (ready, observed.problems.get(&object.id)) {
            (Readiness::Yes | Readiness::Soon(_) | Readiness::Handover(..), Some(problem)) => {
                Readiness::No(problem.clone())
            }
            (ready, _) => ready,
        };
        let condition = |kind: &str, status: bool, reason: Option<&str>, message: Option<&str>| {
            let mut condition = json!({ "type": kind, "status": if status { "True" } else { "False" } });
            if let (Some(reason), Some(message)) = (reason, message) {
                condition["reason"] = json!(reason);
                condition["message"] = json!(redact::message(message));
            }
            condition
        };
        let mut conditions: Vec<Value> = warnings
            .iter()
            .cloned()
            .chain(unapplied)
            .map(|warning| condition("Warning", true, Some(&warning.reason), Some(&warning.message)))
            .collect();
        conditions.push(match &ready {
            Readiness::Yes => condition("Ready", true, None, None),
            Readiness::Soon(what) => condition("Ready", false, Some("Creating"), Some(what)),
            Readiness::No(what) => condition("Ready", false, Some(reason_of_no), Some(what)),
            Readiness::Handover(stage, what) => condition("Ready", false, Some(stage), Some(what)),
            Readiness::Paused => condition(
                "ReconciliationPaused",
                true,
                Some("Paused"),
                Some("changes are not applied"),
            ),
            Readiness::Unmanaged => condition(
                "Unmanaged",
                true,
                Some("Unmanaged"),
                Some("its topic is left alone"),
            ),
        });
        let reported = &object.json["status"];
        let now = json!(timestamp(observed.now_ms));
        // The time of a condition is that of its last change.
        for condition in &mut conditions {
            let before = reported["conditions"].as_array().into_iter().flatten();
            let mut same = before.filter(|before| {
                ["type", "status", "reason", "message"]
                    .iter()
                    .all(|field| before[field] == condition[field])
            });
            condition["lastTransitionTime"] = match same.next() {
                Some(same) => same["lastTransitionTime"].clone(),
                None => {
                    if condition["reason"] != NOT_APPLIED {
                        self.add(&object.id, Step::Event(event(object, condition, &now)));
                    }
                    now.clone()
                }
            };
        }
        let mut status = match more {
            Value::Object(more) => Value::Object(more),
            _ => json!({}),
        };
        status["conditions"] = Value::Array(conditions);
        status["observedGeneration"] = json!(object.generation());
        let mut has_changed = false;
        for (name, value) in status.as_object_mut().into_iter().flatten() {
            *value = without_nulls(value);
            has_changed |= reported[name] != *value;
            remove_stale_fields(value, &reported[name]);
        }
        if has_changed {
            self.add(&object.id, Step::Status(status));
        }
    }

    /// Says why a deleted object stays: because of the `obstacle`, or else because its last step has failed. `advice`
    /// follows that.
    pub(crate) fn tell_undeleted(
        &mut self,
        observed: &ObservedState,
        object: &Object,
        obstacle: Option<&str>,
        advice: &str,
    ) {
        if let Some(problem) = obstacle.or(observed.problems.get(&object.id).map(String::as_str)) {
            let message = format!(
                "it cannot be deleted yet: {}{advice}",
                problem.trim_end_matches('.')
            );
            self.tell(observed, object, Readiness::No(message), &[], Value::Null);
        }
    }

    /// Says why an object is left to Strimzi. Its status is Strimzi's too, so this is only an event.
    pub(crate) fn leave(&mut self, observed: &ObservedState, object: &Object, reason: &str, message: &str) {
        let condition = json!({ "reason": reason, "message": message });
        let mut event = event(object, &condition, &json!(timestamp(observed.now_ms)));
        // With a name that stays the same, it is recorded again only after Kubernetes has dropped it.
        let sum = checksum(&json!([object.json["metadata"]["uid"], message]));
        event["metadata"]["name"] = json!(format!("{}.{sum}", object.id.name));
        self.add(&object.id, Step::Event(event));
    }

    /// Adds the operator's finalizer to `object`. Returns whether the object has it already. Create nothing
    /// for the object before that, or it would remain after the object is deleted.
    pub fn hold(&mut self, object: &Object) -> bool {
        let names = object.finalizers();
        if names.contains(&FINALIZER) {
            return true;
        }
        if !object.is_leaving() {
            let names = names.into_iter().chain([FINALIZER]).map(str::to_owned).collect();
            self.finalizers(object, names);
        }
        false
    }

    /// Removes the operator's finalizer from `object`. Strimzi's finalizer is removed too: it stands for the same work,
    /// and its operator is gone.
    pub(crate) fn release(&mut self, object: &Object) {
        let names = object.finalizers();
        let others = names
            .iter()
            .filter(|name| ![FINALIZER, STRIMZI_FINALIZER].contains(name));
        let others: Vec<String> = others.map(|name| (*name).to_owned()).collect();
        if others.len() < names.len() {
            self.finalizers(object, others);
        }
    }

    fn finalizers(&mut self, object: &Object, names: Vec<String>) {
        self.patch(&object.id, object, json!({ "metadata": { "finalizers": names } }));
    }
}

/// Gives `desired` a null for each field that only `reported` has. A status is written by a merge patch, which would keep
/// such a field, like the trace of a connector that has recovered.
fn remove_stale_fields(desired: &mut Value, reported: &Value) {
    if let (Value::Object(desired), Value::Object(reported)) = (desired, reported) {
        for (name, old) in reported {
            remove_stale_fields(desired.entry(name).or_insert(Value::Null), old);
        }
    }
}

/// A time as Kubernetes writes it.
pub(crate) fn timestamp(ms: i64) -> String {
    let time = Timestamp::from_millisecond(ms).unwrap_or_default();
    time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// The event for a new condition, as `kubectl describe` shows it.
fn event(object: &Object, condition: &Value, now: &Value) -> Value {
    let reason = condition["reason"].as_str().unwrap_or("Ready");
    let message = condition["message"].as_str().unwrap_or("it is as declared");
    let kind = match reason {
        "Ready" | "Creating" | "Paused" | "Unmanaged" | "Mirroring" | "Switching" | "Copied" => "Normal",
        _ => "Warning",
    };
    let id = &object.id;
    // A repeated round gives the same name, and so no second event. The version alone would also hide the next
    // condition, if the status was not written in between.
    let sum = checksum(&json!([object.version(), reason, message]));
    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": { "name": format!("{}.{sum}", id.name), "namespace": id.namespace },
        "involvedObject": {
            "apiVersion": object.json["apiVersion"], "kind": id.kind.api().kind,
            "namespace": id.namespace, "name": id.name, "uid": object.json["metadata"]["uid"],
        },
        "type": kind, "reason": reason, "message": message,
        "source": { "component": OPERATOR },
        "firstTimestamp": now, "lastTimestamp": now, "count": 1,
    })
}

const STRIMZI_FINALIZER: &str = "strimzi.io/topic-operator";
