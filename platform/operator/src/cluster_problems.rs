//! The brokers' list of the cluster's problems, as conditions of the type `Warning` in the status of a `Kafka`.

use std::collections::BTreeMap;

use klamm_monitoring::health::{Finding, HealthList, Problem};
use serde_json::Value;

use crate::object::Object;
use crate::plan::Context;
use crate::status::{Readiness, Warning, timestamp};

/// How many problems of one name a condition quotes.
const QUOTED_MAX: usize = 3;

/// How long a message stays if only its figures change. Each change is an event, and starts another round.
const FIGURES_STAY_MS: i64 = 300_000;

/// The problems in a response of an admin port. Hidden names are a matter of the operator's login, and not of the cluster.
pub(crate) fn problems_in(report: &Value) -> impl Iterator<Item = Finding> + use<> {
    let list: HealthList = serde_json::from_value(report.clone()).unwrap_or_default();
    list.problems
        .into_iter()
        .filter(|finding| !finding.is(Problem::NamesHidden))
}

/// Why a broker still serves an old certificate, if it has refused the one that the operator gave it.
pub(crate) fn refused_certificate(context: &Context) -> Option<String> {
    let report = context.cluster_health.as_ref()?.as_ref().ok()?;
    let refusals = problems_in(report).filter(|finding| finding.is(Problem::CertificateRefused));
    // Each broker lists its own problems first.
    refusals.map(|finding| finding.description).min()
}

/// One warning for each name of a problem. A cluster that is `ready` also says if its list cannot be read.
pub(crate) fn warnings(context: &Context, kafka: &Object, ready: &Readiness, now_ms: i64) -> Vec<Warning> {
    let report = match &context.cluster_health {
        Some(Ok(report)) => report,
        Some(Err(error)) if *ready == Readiness::Yes => {
            return vec![Warning {
                reason: "ProblemsUnknown".to_owned(),
                message: format!("the cluster's list of problems cannot be read: {error}"),
            }];
        }
        _ => return Vec::new(),
    };
    let mut sentences: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for finding in problems_in(report) {
        sentences
            .entry(finding.name)
            .or_default()
            .push(finding.description);
    }
    // While a broker is down, the condition `Ready` names it.
    let nodes = report["nodes"].as_array().into_iter().flatten();
    for node in nodes.filter(|_| *ready == Readiness::Yes) {
        if let Some(error) = node["error"].as_str() {
            let sentence = format!("The problems of broker {} are missing: {error}.", node["id"]);
            sentences
                .entry("ProblemsUnknown".to_owned())
                .or_default()
                .push(sentence);
        }
    }
    let warnings = sentences.into_iter().map(|(name, mut sentences)| {
        // Each broker lists its own problems first.
        sentences.sort();
        if let more @ 1.. = sentences.len().saturating_sub(QUOTED_MAX) {
            sentences.truncate(QUOTED_MAX);
            sentences.push(format!("`klamm top` shows {more} more."));
        }
        let message = sentences.join(" ");
        Warning {
            message: recent_message(kafka, &name, &message, now_ms).unwrap_or(message),
            reason: name,
        }
    });
    warnings.collect()
}

/// The message in the status, if it is recent and differs only in its figures.
fn recent_message(kafka: &Object, reason: &str, message: &str, now_ms: i64) -> Option<String> {
    let conditions = kafka.json["status"]["conditions"].as_array()?;
    let condition: &Value = conditions.iter().find(|each| each["reason"] == reason)?;
    let reported = condition["message"].as_str()?;
    let is_recent = *condition["lastTransitionTime"].as_str()? > *timestamp(now_ms - FIGURES_STAY_MS);
    let is_word = |word: &&str| word.parse::<u64>().is_err();
    let is_alike = reported
        .split(' ')
        .filter(is_word)
        .eq(message.split(' ').filter(is_word));
    (is_recent && is_alike).then(|| reported.to_owned())
}
