//! Checks each field, annotation and finalizer of the users' objects. `table` has the names and types, this file compares
//! an object with them, and `schema` gives them to Kubernetes.
//!
//! A field that is not supported is refused. So is a *fault*: a field that is unknown, missing, or of the wrong type.
//! `refusals` decides what follows from that.

mod schema;
mod support;
mod table;

pub use schema::schema;
use serde_json::Value;
use support::{FieldRows, MAP, Support, each_name, find};
pub(crate) use table::CONSUMER_DEFAULTS;

use crate::object::{Kind, Object};

/// The names in an object that are not supported.
#[derive(Debug, Default)]
pub struct FieldFindings {
    /// A sentence for each name that is refused, unknown, missing or of the wrong type.
    pub refusals: Vec<String>,
    /// A sentence for each name that is without effect, and for each unknown annotation or finalizer.
    pub warnings: Vec<String>,
}

/// A sentence for each name in an object that is not applied, by the reason.
#[derive(Default)]
pub(crate) struct FieldReport {
    pub unsupported: Vec<String>,
    pub faults: Vec<String>,
    pub warnings: Vec<String>,
    /// The unknown fields, which are among the faults too.
    unknown: Vec<String>,
}

/// Follows the path of an unknown field in its sentence.
pub(crate) const NOT_KNOWN: &str = " is not known";

/// The annotation in which `kubectl apply` keeps the manifest, with the fields that Kubernetes has dropped as unknown.
pub(crate) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Follows the sentence about such a field.
pub(crate) const IN_LAST_APPLIED: &str = " (in the last kubectl apply)";

/// Below this Jaro similarity, a known name is not suggested for an unknown one.
const SIMILARITY_MIN: f64 = 0.7;

/// Compares an object with the names of its kind.
pub fn check(object: &Object) -> FieldFindings {
    let report = FieldReport::of(object);
    FieldFindings {
        refusals: [report.unsupported, report.faults].concat(),
        warnings: report.warnings,
    }
}

/// The refusals of an object in one message, if it has any.
pub fn refusal(object: &Object) -> Option<String> {
    let refusals = check(object).refusals;
    (!refusals.is_empty()).then(|| refusals.join("; "))
}

/// Whether a field such as `spec.kafka.listeners.port` has a state: its own, or that of a parent that is not supported.
pub fn has_state(kind: Kind, path: &str) -> bool {
    let names: Vec<&str> = path.split('.').collect();
    covers(Support::Has(table::of(kind).unwrap_or_default()), &names)
}

fn covers(state: Support, path: &[&str]) -> bool {
    let Some((name, rest)) = path.split_first() else {
        return true;
    };
    match state {
        Support::Has(rows) => find(rows, name).is_some_and(|field| covers(field, rest)),
        Support::ByType(types) => path == ["type"] || types.iter().any(|(_, variant)| covers(*variant, path)),
        Support::List(inner) | Support::Required(inner) => covers(*inner, path),
        Support::Supported | Support::Plain(_) | Support::OneOf(_) => false,
        Support::Depends(inner, decide) => covers(decide(&Value::Null), path) || covers(*inner, path),
        Support::Kubernetes(_) | Support::WithoutEffect(_) | Support::Refused(_) => true,
    }
}

impl FieldReport {
    pub(crate) fn of(object: &Object) -> FieldReport {
        let mut report = FieldReport::of_spec(object.id.kind, &object.json["spec"]);
        let applied = object.annotation(LAST_APPLIED);
        if let Some(applied) = applied.and_then(|applied| serde_json::from_str::<Value>(applied).ok()) {
            let mut dropped = FieldReport::of_spec(object.id.kind, &applied["spec"]).unknown;
            dropped.retain(|sentence| !report.unknown.contains(sentence));
            let dropped = dropped.iter();
            report
                .faults
                .extend(dropped.map(|sentence| format!("{sentence}{IN_LAST_APPLIED}")));
        }
        let annotations = object.json["metadata"]["annotations"].as_object();
        for (name, value) in annotations.into_iter().flatten() {
            report.metadata(table::ANNOTATIONS, "annotation", name, value);
        }
        for name in object.finalizers() {
            report.metadata(table::FINALIZERS, "finalizer", name, &Value::Null);
        }
        report
    }

    fn of_spec(kind: Kind, spec: &Value) -> FieldReport {
        let mut report = FieldReport::default();
        if let Some(state) = table::of(kind).and_then(|rows| find(rows, "spec"))
            && !spec.is_null()
        {
            report.value(state, "spec", spec);
        }
        report
    }

    /// Strimzi writes annotations of its own, so an unknown one is no fault.
    fn metadata(&mut self, rows: FieldRows, what: &str, name: &str, value: &Value) {
        if name.starts_with("strimzi.io/") {
            let path = format!("{what} {name}");
            match find(rows, name) {
                Some(state) => self.value(state, &path, value),
                None => self.warnings.push(not_known(rows, name, &path)),
            }
        }
    }

    fn value(&mut self, state: Support, path: &str, value: &Value) {
        match (state, value) {
            (Support::Supported, _) => {}
            (Support::WithoutEffect(why), _) => self.warnings.push(format!("{path} has no effect: {why}")),
            (Support::Refused(advice), _) => self
                .unsupported
                .push(format!("{path} is not supported: {advice}")),
            (Support::Required(state), _) => self.value(*state, path, value),
            (Support::Depends(state, decide), _) => {
                self.value(*state, path, value);
                self.value(decide(value), path, value);
            }
            (Support::Plain(plain), _) if (plain.matches)(value) => {}
            (Support::Plain(plain), _) => self.faults.push(format!("{path} has to be {}", plain.words)),
            (Support::OneOf(texts), _) if texts.split(' ').any(|text| value == text) => {}
            (Support::OneOf(texts), _) => self.not_one_of(path, texts.split(' ')),
            (Support::List(state), Value::Array(elements)) => {
                for (at, element) in elements.iter().enumerate() {
                    self.value(*state, &format!("{path}[{at}]"), element);
                }
            }
            (Support::List(_), _) => self.faults.push(format!("{path} has to be a list")),
            (Support::Has(rows), Value::Object(_)) => self.fields(rows, path, value, None),
            (Support::ByType(types), Value::Object(_)) => {
                match value["type"].as_str().and_then(|name| find(types, name)) {
                    Some(Support::Has(rows)) => self.fields(rows, path, value, Some("type")),
                    Some(state) => self.value(state, path, value),
                    None => {
                        let supported =
                            each_name(types).filter(|(_, state)| matches!(state, Support::Has(_)));
                        self.not_one_of(&format!("{path}.type"), supported.map(|(name, _)| name));
                    }
                }
            }
            (Support::Kubernetes(understood), Value::Object(_)) => match understood(value) {
                Ok(understood) => self.compare(path, value, &understood),
                Err(problem) => self.faults.push(format!("{path} {problem}")),
            },
            (Support::Has(_) | Support::ByType(_) | Support::Kubernetes(_), _) => {
                self.value(MAP, path, value)
            }
        }
    }

    /// Checks the fields of an object, except for the `tag` that has chosen the rows.
    fn fields(&mut self, rows: FieldRows, path: &str, object: &Value, tag: Option<&str>) {
        for (name, value) in object.as_object().into_iter().flatten() {
            let path = format!("{path}.{name}");
            match find(rows, name) {
                Some(state) if is_left_out(state, value) => {}
                Some(state) => self.value(state, &path, value),
                None if value.is_null() || tag == Some(name) => {}
                None => self.add_unknown(not_known(rows, name, &path)),
            }
        }
        for (name, state) in each_name(rows) {
            if matches!(state, Support::Required(_)) && object[name].is_null() {
                self.faults.push(format!("{path}.{name} is missing"));
            }
        }
    }

    /// Finds the fields of a `declared` value that its type does not have.
    fn compare(&mut self, path: &str, declared: &Value, understood: &Value) {
        for (at, element) in declared.as_array().into_iter().flatten().enumerate() {
            self.compare(&format!("{path}[{at}]"), element, &understood[at]);
        }
        for (name, value) in declared.as_object().into_iter().flatten() {
            let path = format!("{path}.{name}");
            match understood.get(name) {
                Some(understood) => self.compare(&path, value, understood),
                None if value.is_null() => {}
                None => self.add_unknown(path + NOT_KNOWN),
            }
        }
    }

    fn add_unknown(&mut self, sentence: String) {
        self.faults.push(sentence.clone());
        self.unknown.push(sentence);
    }

    fn not_one_of<'a>(&mut self, path: &str, texts: impl Iterator<Item = &'a str>) {
        let texts = Vec::from_iter(texts).join(", ");
        self.faults.push(format!("{path} has to be one of: {texts}"));
    }
}

/// Helm charts write null, an empty string or an empty list for a field that the user has left out. The last two count
/// only for a field of that type.
fn is_left_out(state: Support, value: &Value) -> bool {
    let is_empty = value == "" || value.as_array().is_some_and(Vec::is_empty);
    match state {
        _ if value.is_null() => true,
        Support::WithoutEffect(_) => is_empty,
        Support::Depends(Support::List(_), _) => is_empty && value.is_array(),
        Support::Depends(Support::Plain(plain), _) => is_empty && (plain.matches)(value),
        _ => false,
    }
}

fn not_known(rows: FieldRows, name: &str, path: &str) -> String {
    let alike = each_name(rows).map(|(known, _)| (strsim::jaro(name, known), known));
    match alike.max_by(|left, right| left.0.total_cmp(&right.0)) {
        Some((similarity, known)) if similarity >= SIMILARITY_MIN => {
            format!("{path}{NOT_KNOWN}: is it {known}?")
        }
        _ => format!("{path}{NOT_KNOWN}"),
    }
}
