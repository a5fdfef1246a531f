//! [`Finding`]: one occurrence of a problem, and the lists of them. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::problem::{Problem, ProblemArea, ProblemScope, Severity};
use super::silence::Silence;

/// How many findings of one name a shortened list has. A further entry counts the rest.
const LISTED_MAX: usize = 20;

/// A description may quote any error, and a string in Kafka's protocol has at most 32 KiB.
const DESCRIPTION_BYTES_MAX: usize = 4_000;

/// The longest string in Kafka's protocol.
const STRING_BYTES_MAX: usize = 32_767;

/// An occurrence of a problem, as `/health` shows it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Finding {
    /// The name of its [`Problem`].
    pub name: String,
    /// How urgent it is.
    pub severity: Severity,
    /// What has the problem, such as a group or a log directory. A silence may name it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// What is wrong, in whole sentences.
    #[serde(rename = "problem")]
    pub description: String,
    /// What to do.
    pub advice: String,
    /// The nodes that report it. A loss is one of a part, and of no node.
    pub nodes: Vec<i32>,
    /// The [name](crate::lag::LagCause::name) of the cause of a lag.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The records that a part has lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loss: Option<Value>,
    /// The end of its silence, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silenced_until_ms: Option<i64>,
}

impl Finding {
    /// Replaces the table's advice with one that fits this case better.
    pub fn advise(&mut self, advice: impl Into<String>) {
        self.advice = advice.into();
    }

    /// Whether it is an occurrence of this problem.
    pub fn is(&self, problem: Problem) -> bool {
        self.name == problem.name()
    }

    /// Whether it makes a check fail. Skipped records do not, as the connector's settings ask to tolerate them.
    pub fn fails_checks(&self) -> bool {
        self.silenced_until_ms.is_none()
            && self.severity != Severity::Info
            && !self.is(Problem::RecordsSkipped)
    }

    /// Whether it makes the command of this area fail.
    pub fn fails_area(&self, area: ProblemArea) -> bool {
        self.fails_checks() && self.is_in(area)
    }

    /// Whether its problem belongs to this area.
    pub fn is_in(&self, area: ProblemArea) -> bool {
        Problem::named(&self.name).is_some_and(|problem| problem.definition().area == area)
    }

    /// Whether it says that this node itself is unwell, and not only that the node knows of it.
    pub fn blames(&self, node: i32) -> bool {
        let is_of_cluster = |problem: Problem| problem.definition().scope == ProblemScope::Cluster;
        self.fails_checks()
            && self.nodes.contains(&node)
            && !self.is(Problem::NamesHidden)
            && !Problem::named(&self.name).is_some_and(is_of_cluster)
    }

    /// Its JSON, with the texts cut until that fits into a string of Kafka's protocol. A group's id alone may fill one.
    pub fn into_short_json(mut self) -> String {
        let mut bytes_max = DESCRIPTION_BYTES_MAX;
        loop {
            let json = serde_json::json!(self).to_string();
            if json.len() <= STRING_BYTES_MAX || bytes_max == 0 {
                return json;
            }
            let mut texts = vec![&mut self.description, &mut self.advice];
            texts.extend(self.subject.as_mut());
            if let Some(Value::Object(loss)) = &mut self.loss {
                for value in loss.values_mut() {
                    if let Value::String(text) = value {
                        texts.push(text);
                    }
                }
            }
            for text in texts {
                let end = text.floor_char_boundary(bytes_max);
                text.truncate(end);
            }
            bytes_max /= 2;
        }
    }

    /// Whether both tell the same, though they may come from different nodes.
    fn is_same(&self, other: &Finding) -> bool {
        match (&self.loss, &other.loss) {
            (Some(own), Some(loss)) => ["part", "name", "reason", "kind"]
                .iter()
                .all(|key| own[key] == loss[key]),
            _ => self.name == other.name && self.description == other.description,
        }
    }

    fn lost_records(&self) -> Option<u64> {
        self.loss.as_ref()?["count"].as_u64()
    }
}

/// Collects the findings of a node's checks.
#[derive(Clone, Debug, Default)]
pub struct Findings(pub Vec<Finding>);

impl Findings {
    /// Adds a finding without a subject.
    pub fn add(&mut self, problem: Problem, description: impl Into<String>) -> &mut Finding {
        let definition = problem.definition();
        let mut description = description.into();
        description.truncate(description.floor_char_boundary(DESCRIPTION_BYTES_MAX));
        self.0.push_mut(Finding {
            name: definition.name.to_owned(),
            severity: definition.severity,
            description,
            advice: definition.advice.to_owned(),
            ..Finding::default()
        })
    }

    /// Adds a finding about a subject.
    pub fn add_about(
        &mut self,
        problem: Problem,
        subject: impl ToString,
        description: impl Into<String>,
    ) -> &mut Finding {
        let finding = self.add(problem, description);
        finding.subject = Some(subject.to_string());
        finding
    }
}

/// Findings, sorted by what they mean for a reader.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HealthList {
    /// A healthy cluster has none.
    pub problems: Vec<Finding>,
    /// Those that a silence covers.
    #[serde(default)]
    pub silenced: Vec<Finding>,
    /// Those of the severity `info`.
    #[serde(default)]
    pub notes: Vec<Finding>,
}

impl FromIterator<Finding> for HealthList {
    fn from_iter<I: IntoIterator<Item = Finding>>(findings: I) -> HealthList {
        let mut list = HealthList::default();
        for mut finding in findings {
            // Klamm 0.6 reports no severity.
            if let Some(problem) = Problem::named(&finding.name) {
                finding.severity = problem.definition().severity;
            }
            match (finding.silenced_until_ms, finding.severity) {
                (Some(_), _) => list.silenced.push(finding),
                (None, Severity::Info) => list.notes.push(finding),
                (None, _) => list.problems.push(finding),
            }
        }
        list
    }
}

impl HealthList {
    /// Sorts the findings, and marks those that one of the silences covers.
    pub fn new(findings: impl IntoIterator<Item = Finding>, silences: &[Silence]) -> HealthList {
        let with_silence = |mut finding: Finding| {
            // The entry that counts the rest of a shortened list has lost its subject, but not its silence.
            let earlier_until_ms = finding.silenced_until_ms.filter(|_| finding.subject.is_none());
            let covering = silences.iter().filter(|silence| {
                silence.covers(&finding.name, finding.subject.as_deref())
                    || (silence.problem == finding.name && earlier_until_ms == Some(silence.until_ms))
            });
            finding.silenced_until_ms = covering.map(|silence| silence.until_ms).max();
            finding
        };
        findings.into_iter().map(with_silence).collect()
    }

    /// All findings, the problems first.
    pub fn all(&self) -> impl Iterator<Item = &Finding> {
        self.problems.iter().chain(&self.silenced).chain(&self.notes)
    }

    /// Like [`HealthList::all`], for changes.
    pub fn all_mut(&mut self) -> impl Iterator<Item = &mut Finding> {
        self.problems
            .iter_mut()
            .chain(&mut self.silenced)
            .chain(&mut self.notes)
    }

    /// Like [`HealthList::all`], and takes them.
    pub fn into_all(self) -> impl Iterator<Item = Finding> {
        self.problems.into_iter().chain(self.silenced).chain(self.notes)
    }

    /// Adds the list of another node. A node may know only a part of a loss, so the largest count stays.
    pub fn merge(&mut self, other: HealthList) {
        let mut all = Vec::from_iter(std::mem::take(self).into_all());
        for finding in other.into_all() {
            match all.iter_mut().find(|known| known.is_same(&finding)) {
                Some(known) if finding.lost_records() > known.lost_records() => *known = finding,
                Some(known) => {
                    known.nodes.extend(finding.nodes);
                    known.nodes.sort_unstable();
                    known.nodes.dedup();
                }
                None => all.push(finding),
            }
        }
        *self = all.into_iter().collect();
    }

    /// Replaces the findings of a name beyond the first twenty with one that counts them.
    #[must_use]
    pub fn shortened(self) -> HealthList {
        HealthList {
            problems: shorten(self.problems),
            silenced: shorten(self.silenced),
            notes: shorten(self.notes),
        }
    }
}

fn shorten(mut findings: Vec<Finding>) -> Vec<Finding> {
    let mut totals: BTreeMap<String, usize> = BTreeMap::new();
    for finding in &findings {
        *totals.entry(finding.name.clone()).or_default() += 1;
    }
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    findings.retain_mut(|finding| {
        let listed = seen.entry(finding.name.clone()).or_default();
        let left_out = totals[&finding.name].saturating_sub(LISTED_MAX);
        if *listed == LISTED_MAX && left_out > 1 {
            finding.description = format!("{left_out} more problems of this kind are not listed.");
            finding.advise("The metric klamm_problem has their subjects.");
            finding.subject = None;
            finding.cause = None;
            finding.loss = None;
        }
        *listed += 1;
        *listed <= LISTED_MAX + 1
    });
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn behind(groups: usize) -> Vec<Finding> {
        let mut found = Findings::default();
        for group in 0..groups {
            found.add_about(Problem::ConsumersBehind, group, format!("The group {group}."));
        }
        found.0
    }

    #[test]
    fn a_long_list_says_how_many_it_leaves_out() {
        for (groups, last) in [(21, "The group 20."), (300, "280 more problems")] {
            let listed = HealthList::new(behind(groups), &[]).shortened().problems;
            assert_eq!(listed.len(), LISTED_MAX + 1);
            assert!(listed[LISTED_MAX].description.starts_with(last), "{listed:?}");
        }
    }

    #[test]
    fn a_silence_covers_its_subject_or_all_and_keeps_them_visible() {
        for (subject, silenced) in [(Some("1"), 1), (None, 3), (Some("other"), 0)] {
            let silence = Silence {
                problem: Problem::ConsumersBehind.name().to_owned(),
                subject: subject.map(str::to_owned),
                until_ms: 7,
            };
            let list = HealthList::new(behind(3), &[silence]);
            assert_eq!(
                (list.problems.len(), list.silenced.len()),
                (3 - silenced, silenced)
            );
            assert!(list.problems.iter().all(Finding::fails_checks));
            assert!(!list.silenced.iter().any(Finding::fails_checks));
        }
    }

    #[test]
    fn a_shortened_list_of_silenced_subjects_stays_silenced() {
        let silences = Vec::from_iter((0..30).map(|group: i32| Silence {
            problem: Problem::ConsumersBehind.name().to_owned(),
            subject: Some(group.to_string()),
            until_ms: 7,
        }));
        let short = HealthList::new(behind(30), &silences).shortened();
        assert!(
            HealthList::new(short.clone().into_all(), &silences)
                .problems
                .is_empty()
        );
        assert!(HealthList::new(short.into_all(), &[]).silenced.is_empty());
    }

    #[test]
    fn a_finding_about_a_long_id_fits_into_a_string_of_the_protocol() {
        for letter in ["g", "é", "\u{1}"] {
            let id = letter.repeat(16_000);
            let mut found = Findings::default();
            let finding = found.add_about(Problem::ConsumersBehind, &id, id.as_str());
            finding.advise(id.as_str());
            finding.loss = Some(serde_json::json!({ "name": id }));
            let json = finding.clone().into_short_json();
            assert!(json.len() <= STRING_BYTES_MAX, "{}", json.len());
            let read: Finding = serde_json::from_str(&json).unwrap();
            assert!(read.is(Problem::ConsumersBehind) && read.advice.starts_with(letter));
        }
    }

    #[test]
    fn a_finding_of_the_previous_release_gets_the_severity_of_the_table() {
        let old =
            r#"{"problems": [{"name": "KlammLogDirFull", "problem": "Full.", "advice": "", "nodes": [2]}]}"#;
        let mut list = HealthList::default();
        list.merge(serde_json::from_str(old).unwrap());
        assert_eq!(list.problems[0].severity, Severity::Critical);
        assert!(list.problems[0].blames(2) && !list.problems[0].blames(1));
    }
}
