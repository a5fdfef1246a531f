//! The [`RecordAccount`]s of all parts, for the metrics, the health and `/health/accounts`.
//!
//! A node knows those of all connectors and mirrors, and of its own tasks of queries, tables and groups. So the accounts of
//! several nodes are merged task by task, and only then added up.

use std::collections::BTreeMap;

use klamm_monitoring::account::{LeftOut, Reason, ReasonKind, RecordAccount};
use klamm_monitoring::health::{Finding, Findings, Problem};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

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

/// The groups whose reader was deleted, so that nothing is meant to read their records.
pub(crate) fn abandoned_groups() -> Vec<String> {
    cfg_select! {
        feature = "connect" => klamm_connect::worker::deleted_sink_groups(),
        _ => Vec::new(),
    }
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

    /// Adds a finding for each recent loss, the latest of each name first. A table's findings have their own words, so they only
    /// get their loss.
    pub(crate) fn add_losses(&self, found: &mut Findings, now_ms: i64) {
        let mut losses = Vec::from_iter(self.recent_losses(now_ms));
        losses.sort_by_key(|loss| (loss.problem().name(), -loss.records.at_ms));
        for loss in losses {
            let problem = loss.problem();
            let finding = match loss
                .records
                .latest
                .as_ref()
                .filter(|_| loss.part == PartKind::Table)
            {
                Some(latest) => {
                    let is_about =
                        |one: &&mut Finding| one.is(problem) && one.subject.as_ref() == Some(&latest.topic);
                    let Some(finding) = found.0.iter_mut().rfind(is_about) else {
                        continue;
                    };
                    finding
                }
                None => found.add_about(problem, &loss.name, loss.sentence()),
            };
            if loss.part == PartKind::Query && loss.is_deleted() {
                finding.advise(Problem::RecordsMissed.definition().advice);
            }
            finding.loss = Some(json!(loss));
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
    /// Queries and tables have problems of their own, which users' alerts may rely on.
    fn problem(&self) -> Problem {
        match self.part {
            _ if self.records.kind == ReasonKind::Tolerated => Problem::RecordsSkipped,
            PartKind::Query => Problem::QueryDropsRows,
            PartKind::Table if self.is_deleted() => Problem::TableDiverged,
            PartKind::Table => Problem::TableRejects,
            _ => Problem::RecordsMissed,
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
    fn each_loss_of_the_cluster_counts_once() {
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
        let mut found = Findings::default();
        PartAccounts::sum(&tasks, 0).add_losses(&mut found, 0);
        assert_eq!(
            Vec::from_iter(found.0.iter().map(|one| one.description.as_str())),
            [
                "The query Q has lost 2 records: their keys cannot be read.",
                "The sink paused has lost 2 records: they were deleted before they were read.",
                "The sink resumed has lost 4 records: they were deleted before they were read.",
                "The group app has lost 1 record: they were deleted before they were read.",
                "The sink paused has skipped 5 records: their values cannot be read.",
            ]
        );
    }
}
