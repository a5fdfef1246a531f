//! Decides whether an object is refused for its fields. The operator changes nothing for such an object. A cluster goes on
//! with the specs that `accepted` has kept.
//!
//! An upgrade of the operator must not stop what runs. So an object that already runs as it is declared only gets warnings,
//! until its `spec` changes.

use serde_json::Value;

use crate::fields::{FieldReport, IN_LAST_APPLIED, LAST_APPLIED, NOT_KNOWN};
use crate::object::{FINALIZER, Kind, Object};
use crate::plan::ObservedState;

/// The reason of the warning about a field that an object already runs with.
pub(crate) const IGNORED_FIELD: &str = "IgnoredField";

/// The reason of the condition `Ready` in an object that is refused for its fields.
pub(crate) const REFUSED: &str = "Refused";

/// The reason of that condition with any other obstacle. Release 0.5.0 gave it for refused fields too.
pub(crate) const NOT_SERVED: &str = "NotServed";

/// Follows a refusal whose field the object no longer shows.
const DROPPED: &str = " (Kubernetes has dropped it since: apply a changed spec)";

/// What the fields of an object mean for it.
pub(crate) struct FieldVerdict {
    /// Why it is refused, if it is.
    pub refusal: Option<String>,
    /// A sentence for each field that it already runs with.
    pub ignored: Vec<String>,
    /// A sentence for each field without effect.
    pub without_effect: Vec<String>,
}

impl FieldVerdict {
    pub(crate) fn of(observed: &ObservedState, object: &Object) -> FieldVerdict {
        let report = FieldReport::of(object);
        let is_running = runs_as_declared(observed, object, report.faults.is_empty());
        let findings = [report.unsupported, report.faults].concat();
        let is_gone = |old: &String| findings.iter().all(|finding| !old.starts_with(finding));
        let (mut refusals, mut ignored) = (Vec::new(), Vec::new());
        if is_running {
            ignored.extend(findings.iter().map(|finding| as_warning(finding)));
            ignored.extend(unknown_in_warnings(object).filter(is_gone));
        } else {
            refusals.extend(findings.iter().cloned());
            refusals.extend(unknown_in_refusal(object).filter(is_gone));
        }
        FieldVerdict {
            refusal: (!refusals.is_empty()).then(|| refusals.join("; ")),
            ignored,
            without_effect: report.warnings,
        }
    }
}

/// Why an object is refused for its fields, if it is.
pub(crate) fn refusal(observed: &ObservedState, object: &Object) -> Option<String> {
    FieldVerdict::of(observed, object).refusal
}

fn as_warning(fault: &str) -> String {
    let stop = if fault.ends_with('?') { "" } else { "." };
    format!("{fault}{stop} The object runs all the same, but its next change has to correct that")
}

fn conditions(object: &Object) -> impl Iterator<Item = &Value> {
    object.json["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten()
}

/// Whether this operator, in any release, has applied the present `spec` of an object.
fn runs_as_declared(observed: &ObservedState, object: &Object, is_faultless: bool) -> bool {
    // Strimzi writes a status too.
    let is_ours = match object.id.kind {
        Kind::Topic | Kind::User | Kind::Connector => object.finalizers().contains(&FINALIZER),
        Kind::Connect | Kind::Bridge => {
            let mut sets = observed.of(Kind::StatefulSet);
            sets.any(|set| set.label("strimzi.io/kind") == Some(object.id.kind.api().kind))
        }
        Kind::NodePool => observed
            .pools()
            .any(|set| set.json["spec"]["selector"]["matchLabels"]["strimzi.io/pool-name"] == object.id.name),
        _ => observed.pools().next().is_some(),
    };
    let ready = object.readiness();
    let is_applied = match ready["reason"].as_str() {
        Some(REFUSED) => false,
        // Release 0.5.0 left out the fields that it refused, except in a bridge. A fault may lie in such a field, which
        // would take effect only now.
        Some(NOT_SERVED) => is_faultless && object.id.kind != Kind::Bridge,
        _ => !ready.is_null(),
    };
    let has_warning = conditions(object).any(|condition| condition["reason"] == IGNORED_FIELD);
    is_ours && (is_applied || has_warning) && is_status_current(object)
}

fn is_status_current(object: &Object) -> bool {
    object.json["status"]["observedGeneration"] == object.generation()
}

/// The unknown fields for which the present `spec` has been refused. It stays refused if new CRDs drop them.
fn unknown_in_refusal(object: &Object) -> impl Iterator<Item = String> {
    let ready = object.readiness();
    let message = ready["message"]
        .as_str()
        .filter(|_| ready["reason"] == REFUSED && is_status_current(object));
    let sentences = message.into_iter().flat_map(|message| message.split("; "));
    sentences
        .filter(|sentence| sentence.contains(NOT_KNOWN) && !sentence.ends_with(IN_LAST_APPLIED))
        .map(|sentence| format!("{}{DROPPED}", sentence.trim_end_matches(DROPPED)))
}

/// The warnings about unknown fields that the status has to keep. Kubernetes drops those fields when it gets CRDs that list
/// the known ones, but the user's manifest still has them.
fn unknown_in_warnings(object: &Object) -> impl Iterator<Item = String> {
    // `kubectl apply` keeps the manifest. Hikube's `Kafka` repeats the warnings of the objects that it expands to.
    let is_only_record = object.annotation(LAST_APPLIED).is_none() && object.id.kind != Kind::HikubeKafka;
    let warnings =
        conditions(object).filter(move |condition| is_only_record && condition["type"] == "Warning");
    let messages = warnings.filter_map(|warning| warning["message"].as_str());
    messages
        .filter(|message| message.starts_with("spec.") && message.contains(NOT_KNOWN))
        .map(str::to_owned)
}
