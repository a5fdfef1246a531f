//! The [`RecordAccount`]s of all parts, for the metrics, the health and `/health/accounts`.
//!
//! A node knows those of all connectors and mirrors, and of its own tasks of queries, tables and groups. So the accounts of
//! several nodes are merged task by task, and only then added up.

use std::collections::BTreeMap;

use klamm_monitoring::account::{LeftOut, Reason, ReasonKind, RecordAccount};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The problem of a loss that the user has asked to tolerate.
const SKIPPED: &str = "KlammRecordsSkipped";

/// How many losses of one name `/health` lists.
const LISTED_MAX: usize = 20;

/// The kinds of parts, under the names that the console's pipeline has for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PartKind {
    Source,
    Query,
    Sink,
    Table,
    Mirror,
    Group,
}

impl PartKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            PartKind::Source => "source",
            PartKind::Query => "query",
            PartKind::Sink => "sink",
            PartKind::Table => "table",
            PartKind::Mirror => "mirror",
            PartKind::Group => "group",
        }
    }
}

/// The account of one task of a part.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TaskAccount {
    pub part: PartKind,
    pub name: String,
    /// Empty for a part without tasks.
    pub task: String,
    /// The consumer group in which the part reads.
    pub group: Option<String>,
    pub records: RecordAccount,
}

impl TaskAccount {
    /// The account of a part without tasks.
    pub(crate) fn whole(part: PartKind, name: String, records: RecordAccount) -> TaskAccount {
        TaskAccount {
            part,
            name,
            task: String::new(),
            group: None,
            records,
        }
    }
}

/// The accounts that the connectors and queries of this process know.
pub(crate) fn of_services() -> Vec<TaskAccount> {
    #[allow(unused_mut, reason = "a build may have neither service")]
    let mut found = Vec::new();
    #[cfg(feature = "connect")]
    found.extend(
        (klamm_connect::worker::task_accounts().into_iter()).map(|one| TaskAccount {
            part: if one.is_sink {
                PartKind::Sink
            } else {
                PartKind::Source
            },
            name: one.connector,
            task: one.task.to_string(),
            group: one.group,
            records: one.records,
        }),
    );
    #[cfg(feature = "sql")]
    found.extend(klamm_sql::task_accounts().into_iter().map(|one| TaskAccount {
        part: PartKind::Query,
        name: one.query,
        task: one.task,
        group: Some(one.group),
        records: one.records,
    }));
    found
}

/// The sum of each part, by its kind and name.
pub(crate) struct PartAccounts(BTreeMap<(PartKind, String), RecordAccount>);

impl PartAccounts {
    /// Of several copies of a task's account, the latest counts.
    ///
    /// The group of a sink or a query is no part of its own. Its loss counts for that part, until the part has run and
    /// has counted the loss itself.
    pub(crate) fn sum(tasks: &[TaskAccount], now_ms: i64) -> PartAccounts {
        let mut latest: BTreeMap<(PartKind, &str, &str), &RecordAccount> = BTreeMap::new();
        let mut readers = BTreeMap::new();
        for one in tasks {
            let known = latest
                .entry((one.part, &one.name, &one.task))
                .or_insert(&one.records);
            if one.records.total() > known.total() {
                *known = &one.records;
            }
            if let Some(group) = &one.group {
                readers.insert(group.as_str(), (one.part, one.name.clone()));
            }
        }
        let mut sums: BTreeMap<(PartKind, String), RecordAccount> = BTreeMap::new();
        for ((part, name, _), records) in latest {
            let reader = readers.get(name).filter(|_| part == PartKind::Group);
            let sum = sums.entry(reader.cloned().unwrap_or((part, name.to_owned())));
            let sum = sum.or_default();
            // Groups come last.
            let has_counted = sum
                .find(Reason::DELETED)
                .is_some_and(|own| own.is_recent_loss(now_ms));
            if reader.is_none() || !has_counted {
                sum.add(records);
            }
        }
        PartAccounts(sums)
    }

    /// Each part, as [`account_json`] shows it.
    pub(crate) fn json(&self, now_ms: i64, may_read: &dyn Fn(&str) -> bool) -> Vec<Value> {
        let part = |((part, name), account): (&(PartKind, String), &RecordAccount)| json!({ "part": part, "name": name, "account": account_json(account, now_ms, may_read) });
        self.0.iter().map(part).collect()
    }

    pub(crate) fn recent_losses(&self, now_ms: i64) -> impl Iterator<Item = Loss> {
        self.0.iter().flat_map(move |((part, name), account)| {
            account.recent_losses(now_ms).map(move |records| Loss {
                part: *part,
                name: name.clone(),
                records: records.clone(),
            })
        })
    }

    /// Adds a problem for each recent loss. A table's problems have their own words, so they only get their loss.
    pub(crate) fn add_problems(&self, problems: &mut Vec<Value>, now_ms: i64) {
        let mut listed: BTreeMap<&str, Vec<Loss>> = BTreeMap::new();
        for loss in self.recent_losses(now_ms) {
            let name = loss.problem_name();
            match loss
                .records
                .latest
                .as_ref()
                .filter(|_| loss.part == PartKind::Table)
            {
                None => listed.entry(name).or_default().push(loss),
                Some(latest) => {
                    let subject = format!(" of {} ", latest.topic);
                    let is_about = |one: &&mut Value| {
                        one["name"] == name
                            && one["problem"]
                                .as_str()
                                .is_some_and(|text| text.contains(&subject))
                    };
                    if let Some(problem) = problems.iter_mut().rfind(is_about) {
                        problem["loss"] = json!(loss);
                    }
                }
            }
        }
        for (name, mut losses) in listed {
            losses.sort_by_key(|loss| -loss.records.at_ms);
            let rest = losses.split_off(losses.len().min(LISTED_MAX));
            losses.sort_by(|one, other| (one.part, &one.name).cmp(&(other.part, &other.name)));
            problems.extend(losses.iter().map(|loss| {
                json!({ "name": name, "problem": loss.sentence(), "advice": loss.advice(), "loss": loss })
            }));
            if !rest.is_empty() {
                let problem = format!("{} more problems of this kind are not listed.", rest.len());
                problems.push(json!({ "name": name, "problem": problem, "advice": "/health/accounts has all of them." }));
            }
        }
    }
}

/// An account for a caller. It has the position of a record only if `may_read` accepts its topic.
pub(crate) fn account_json(account: &RecordAccount, now_ms: i64, may_read: &dyn Fn(&str) -> bool) -> Value {
    let entry = |records: &LeftOut| {
        let mut entry = json!(records);
        entry["is_recent"] = records.is_recent_loss(now_ms).into();
        hide_position(&mut entry, may_read);
        entry
    };
    let left_out = Vec::from_iter(account.left_out.iter().map(entry));
    json!({ "read": account.read, "written": account.written, "left_out": left_out })
}

/// Removes the position from a loss, unless `may_read` accepts its topic.
pub(crate) fn hide_position(loss: &mut Value, may_read: &dyn Fn(&str) -> bool) {
    if loss["latest"]["topic"]
        .as_str()
        .is_some_and(|topic| !may_read(topic))
    {
        loss["latest"] = Value::Null;
    }
}

/// The records that a part has lost for one reason.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Loss {
    pub part: PartKind,
    pub name: String,
    #[serde(flatten)]
    pub records: LeftOut,
}

impl Loss {
    /// Queries and tables have names of their own, which users' alerts may rely on.
    fn problem_name(&self) -> &'static str {
        match self.part {
            _ if self.records.kind == ReasonKind::Tolerated => SKIPPED,
            PartKind::Query => "KlammQueryDropsRows",
            PartKind::Table if self.is_deleted() => "KlammTableDiverged",
            PartKind::Table => "KlammTableRejects",
            _ => "KlammRecordsMissed",
        }
    }

    fn is_deleted(&self) -> bool {
        self.records.reason == Reason::DELETED.name()
    }

    fn sentence(&self) -> String {
        format!(
            "The {} {} {}.",
            self.part.name(),
            self.name,
            self.records.predicate()
        )
    }

    fn advice(&self) -> &'static str {
        match self.part {
            PartKind::Query if !self.is_deleted() => {
                "EXPLAIN with the query's id shows a sample for each reason. See docs/use/sql.md#rows-that-are-missing."
            }
            _ if self.records.kind == ReasonKind::Lost => {
                "Lengthen the topic's retention, or let its reader catch up sooner."
            }
            _ => {
                "The connector's settings tolerate that. errors.log.enable=true logs each error, and a sink's errors.deadletterqueue.topic.name keeps the records."
            }
        }
    }
}

/// Whether a problem is only a warning, as the user has asked to tolerate it.
pub(crate) fn is_tolerated(problem_name: &str) -> bool {
    problem_name == SKIPPED
}

#[cfg(test)]
mod tests {
    use klamm_monitoring::account::RecordPosition;

    use super::*;

    fn task(part: PartKind, name: &str, task: &str, reason: Reason, count: u64) -> TaskAccount {
        let mut records = RecordAccount::default();
        records.leave_out(reason, count, Some(RecordPosition::new("t", 0, 7)), 0);
        TaskAccount {
            task: task.to_owned(),
            group: (part == PartKind::Sink).then(|| format!("connect-{name}")),
            ..TaskAccount::whole(part, name.to_owned(), records)
        }
    }

    #[test]
    fn each_loss_of_the_cluster_counts_once_and_has_an_alert() {
        let skipped = Reason::UNREADABLE_VALUE.tolerated();
        let tasks = [
            task(PartKind::Sink, "paused", "0", skipped, 5),
            task(PartKind::Sink, "paused", "0", skipped, 3),
            task(PartKind::Group, "connect-paused", "", Reason::DELETED, 2),
            task(PartKind::Sink, "resumed", "0", Reason::DELETED, 4),
            task(PartKind::Group, "connect-resumed", "", Reason::DELETED, 4),
            task(PartKind::Query, "Q", "0_0", Reason::UNREADABLE_KEY, 1),
            task(PartKind::Query, "Q", "0_1", Reason::UNREADABLE_KEY, 1),
            task(PartKind::Query, "Q", "0_2", Reason::FILTERED, 9),
            task(PartKind::Group, "app", "", Reason::DELETED, 1),
        ];
        let mut problems = Vec::new();
        PartAccounts::sum(&tasks, 0).add_problems(&mut problems, 0);
        assert_eq!(
            Vec::from_iter(problems.iter().map(|one| one["problem"].as_str().unwrap())),
            [
                "The query Q has lost 2 records: their keys cannot be read.",
                "The sink paused has lost 2 records: they were deleted before they were read.",
                "The sink resumed has lost 4 records: they were deleted before they were read.",
                "The group app has lost 1 record: they were deleted before they were read.",
                "The sink paused has skipped 5 records: their values cannot be read.",
            ]
        );
        let alerts = include_str!("../../../packaging/prometheus/alerts.yml");
        for problem in problems {
            let name = problem["name"].as_str().unwrap();
            assert!(alerts.contains(&format!("- alert: {name}\n")), "{name}");
        }
    }
}
