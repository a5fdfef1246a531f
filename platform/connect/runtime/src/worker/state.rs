//! The state that all workers share: connectors, their tasks, and their statuses. Pure: it applies records and serves
//! lookups.
//!
//! The records have Kafka's format, in a topic for settings and one for statuses:
//!
//! ```text
//! settings   connector-NAME            {"properties": {...}}; null for a connector that was deleted
//!            task-NAME-N               {"properties": {...}}
//!            commit-NAME               {"tasks": COUNT}: the task records before it take effect together
//!            target-state-NAME         {"state": "STARTED" | "PAUSED", "state.v2": ... | "STOPPED"}
//!            restart-connector-NAME    {"include-tasks": ..., "only-failed": ...}
//! statuses   status-connector-NAME     {"state": ..., "trace": ..., "worker_id": ..., "generation": ...}
//!            status-task-NAME-N        the same, and beside a trace its "data_warnings", which Kafka does not have
//!            status-topic-T:connector-NAME  {"topic": {...}}: the connector has used the topic
//!            status-account-NAME-N     {"records": {...}, "errors": {...}}: a task's counts, which Kafka does not have
//!            status-stale-T:CAUSE      {"offsets": [...], ...}: a notice of stale rows, which Kafka does not have either
//! ```
//!
//! No worker is a coordinator: each computes its own share from the same list of workers.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::CollectMap;
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::counts::TaskCounts;
use super::upgrade;
use crate::settings::RawConfig;
use crate::stale_rows::{MOVED_SUFFIX, STATUS_PREFIX, StaleNotice};
use crate::task_warning::TaskWarning;

/// The setting in which a connector and its tasks store their owner.
pub(crate) const OWNER: &str = "klamm.owner";

/// The settings as their user gave them.
pub(crate) fn without_owner(raw_config: &RawConfig) -> RawConfig {
    let mut raw_config = raw_config.clone();
    raw_config.remove(OWNER);
    raw_config
}

/// The target state of a connector (Kafka: `TargetState`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TargetState {
    /// It is running.
    #[default]
    Started,
    /// Its tasks exist, but do nothing.
    Paused,
    /// It has no tasks, and its offsets may be changed.
    Stopped,
}

impl TargetState {
    /// Parses the name in the REST interface.
    pub(crate) fn from_name(name: &str) -> Option<TargetState> {
        Some(match name {
            "RUNNING" | "STARTED" => TargetState::Started,
            "PAUSED" => TargetState::Paused,
            "STOPPED" => TargetState::Stopped,
            _ => return None,
        })
    }

    /// The record's value. Workers before 3.5 only know the states started and paused.
    pub(crate) fn to_json(self) -> Json {
        match self {
            TargetState::Started => json!({"state": "STARTED", "state.v2": "STARTED"}),
            TargetState::Paused => json!({"state": "PAUSED", "state.v2": "PAUSED"}),
            TargetState::Stopped => json!({"state": "PAUSED", "state.v2": "STOPPED"}),
        }
    }

    /// The status of a unit in this state.
    pub(crate) fn status(self) -> &'static str {
        match self {
            TargetState::Started => "RUNNING",
            TargetState::Paused => "PAUSED",
            TargetState::Stopped => "STOPPED",
        }
    }
}

/// A connector or a task, which runs on one worker at a time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WorkUnit {
    /// The connector itself, which divides its work into tasks.
    Connector(String),
    /// One of its tasks.
    Task(String, usize),
}

impl WorkUnit {
    /// The connector it belongs to.
    pub(crate) fn connector(&self) -> &str {
        match self {
            WorkUnit::Connector(name) | WorkUnit::Task(name, _) => name,
        }
    }

    /// The key of its status.
    pub(crate) fn status_key(&self) -> String {
        match self {
            WorkUnit::Connector(name) => format!("status-connector-{name}"),
            WorkUnit::Task(name, task) => format!("status-task-{name}-{task}"),
        }
    }

    /// The key of a task's counts.
    pub(super) fn account_key(&self) -> String {
        self.status_key().replacen("status-task-", "status-account-", 1)
    }

    fn from_account_key(key: &str) -> Option<WorkUnit> {
        let (name, task) = key.strip_prefix("status-account-")?.rsplit_once('-')?;
        Some(WorkUnit::Task(name.to_owned(), task.parse::<u16>().ok()?.into()))
    }

    fn from_status_key(key: &str) -> Option<WorkUnit> {
        if let Some(name) = key.strip_prefix("status-connector-") {
            return Some(WorkUnit::Connector(name.to_owned()));
        }
        let (name, task) = key.strip_prefix("status-task-")?.rsplit_once('-')?;
        Some(WorkUnit::Task(name.to_owned(), task.parse().ok()?))
    }
}

/// The status of a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UnitStatus {
    /// RUNNING, PAUSED, STOPPED, FAILED, UNASSIGNED or RESTARTING.
    pub state: String,
    /// The error, if it has failed.
    pub trace: Option<String>,
    /// The warnings in the trace that tell of harm to data.
    pub data_warnings: Vec<TaskWarning>,
    /// The worker that reported it.
    pub worker: String,
}

/// A connector's config, target state and task configs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Connector {
    /// Its settings.
    pub settings: RawConfig,
    /// Its target state.
    pub target: TargetState,
    /// The settings of its tasks.
    pub tasks: Vec<RawConfig>,
    /// New tasks that are not in effect yet.
    deferred: BTreeMap<usize, RawConfig>,
    /// Whether the settings have changed since the tasks were planned.
    has_new_settings: bool,
}

/// The config and target state with which a unit is assigned to a worker. If they change, the unit is restarted.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct UnitAssignment {
    /// The settings of the connector or task.
    pub settings: RawConfig,
    /// Whether to run the unit, or only to report that it is paused.
    pub target: TargetState,
}

/// A request to restart units, which is not part of the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RestartRequest {
    /// The connector.
    pub connector: String,
    /// A single task; nothing else is restarted.
    pub task: Option<usize>,
    /// Whether to restart the tasks too, not only the connector.
    pub include_tasks: bool,
    /// Whether to restart only failed units.
    pub only_failed: bool,
}

impl RestartRequest {
    /// Whether the request applies to a unit.
    pub(crate) fn concerns(&self, unit: &WorkUnit, status: Option<&UnitStatus>) -> bool {
        let meant = match (unit, self.task) {
            (WorkUnit::Connector(name), None) => *name == self.connector,
            (WorkUnit::Task(name, _), None) => *name == self.connector && self.include_tasks,
            (WorkUnit::Task(name, task), Some(only)) => *name == self.connector && *task == only,
            (WorkUnit::Connector(_), Some(_)) => false,
        };
        meant && (!self.only_failed || status.is_some_and(|status| status.state == "FAILED"))
    }
}

/// How many deleted connectors are remembered.
const DELETED_MAX: usize = 10_000;

/// The state that all workers share.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterState {
    connectors: BTreeMap<String, Connector>,
    /// The connectors that were deleted, each with the setting that has named its group, if any.
    deleted: BTreeMap<String, RawConfig>,
    statuses: BTreeMap<WorkUnit, UnitStatus>,
    counts: BTreeMap<WorkUnit, TaskCounts>,
    /// The topics that each connector has used. Their records are in another topic than those of connectors, and may
    /// be read first.
    topics: BTreeMap<String, BTreeSet<String>>,
    /// The latest notice of stale rows, by topic and cause.
    stale_notices: BTreeMap<String, BTreeMap<String, StaleNotice>>,
    /// Whether Java's workers were the last to run the connectors.
    is_of_java: bool,
}

impl ClusterState {
    /// Applies a record of the config topic. Ignores unknown ones.
    pub(crate) fn apply_settings(&mut self, key: &str, value: Option<&Json>) -> Option<RestartRequest> {
        let value = value.filter(|value| !value.is_null());
        // Only Java's leader writes a key for its requests, and only Java's tasks name their class.
        if key == "session-key" {
            self.is_of_java = true;
        } else if let Some(task) = value.filter(|_| key.starts_with("task-")) {
            let class = task["properties"]["task.class"].as_str();
            // Earlier releases have copied it from a connector's own settings.
            let is_copied = |class| {
                let mut all = self.connectors.values();
                all.any(|one| one.settings.get("task.class").is_some_and(|own| own == class))
            };
            self.is_of_java = task["properties"].is_null() || class.is_some_and(|class| !is_copied(class));
        }
        if let Some(name) = key.strip_prefix("connector-") {
            match value.and_then(properties) {
                Some(settings) => {
                    let connector = self.connectors.entry(name.to_owned()).or_default();
                    connector.has_new_settings |= connector.settings != settings;
                    connector.settings = settings;
                    self.deleted.remove(name);
                }
                None => self.delete(name),
            }
        } else if let Some(name) = key.strip_prefix("target-state-") {
            let name_of = |value: &Json| {
                value["state.v2"]
                    .as_str()
                    .or(value["state"].as_str())
                    .map(str::to_owned)
            };
            let target = value
                .and_then(name_of)
                .and_then(|name| TargetState::from_name(&name));
            // The target state may come before its connector, so that a connector can be created paused.
            if value.is_some() || self.connectors.contains_key(name) {
                self.connectors.entry(name.to_owned()).or_default().target = target.unwrap_or_default();
            }
        } else if let Some(task) = key.strip_prefix("task-") {
            let (name, number) = task.rsplit_once('-')?;
            let (connector, number) = (self.connectors.get_mut(name)?, number.parse().ok()?);
            connector.deferred.insert(number, properties(value?)?);
        } else if let Some(name) = key.strip_prefix("commit-") {
            let connector = self.connectors.get_mut(name)?;
            let count = usize::try_from(value?["tasks"].as_u64()?).ok()?;
            connector.commit(count);
        } else if let Some(name) = key.strip_prefix("restart-connector-") {
            let flag = |name: &str| value.is_some_and(|value| value[name].as_bool().unwrap_or(false));
            return Some(RestartRequest {
                connector: name.to_owned(),
                task: value.and_then(|value| usize::try_from(value["task"].as_u64()?).ok()),
                include_tasks: flag("include-tasks"),
                only_failed: flag("only-failed"),
            });
        }
        None
    }

    fn delete(&mut self, name: &str) {
        let mut settings = self.connectors.remove(name).unwrap_or_default().settings;
        settings.retain(|setting, _| setting == "consumer.override.group.id");
        if self.deleted.len() >= DELETED_MAX {
            self.deleted.pop_first();
        }
        self.deleted.entry(name.to_owned()).or_insert(settings);
    }

    /// The connectors that were deleted, as far as the topic still tells, each with the setting that has named its group.
    pub(crate) fn deleted(&self) -> impl Iterator<Item = (&String, &RawConfig)> {
        self.deleted.iter()
    }

    /// Applies a record of the status topic.
    pub(crate) fn apply_status(&mut self, key: &str, value: Option<&Json>) {
        let value = value.filter(|value| !value.is_null());
        if let Some(topic) = key.strip_prefix("status-topic-") {
            let Some((topic, name)) = topic.split_once(":connector-") else {
                return;
            };
            let topics = self.topics.entry(name.to_owned()).or_default();
            match value {
                Some(_) => topics.insert(topic.to_owned()),
                None => topics.remove(topic),
            };
            return;
        }
        if let Some((topic, cause)) = key
            .strip_prefix(STATUS_PREFIX)
            .and_then(|rest| rest.split_once(':'))
        {
            let notices = self.stale_notices.entry(topic.to_owned()).or_default();
            let cause = cause.strip_suffix(MOVED_SUFFIX).unwrap_or(cause);
            match value.and_then(|value| StaleNotice::deserialize(value).ok()) {
                Some(notice) if notices.get(cause).is_some_and(|known| !notice.replaces(known)) => None,
                Some(notice) => notices.insert(cause.to_owned(), notice),
                None => notices.remove(cause),
            };
            return;
        }
        if let Some(unit) = WorkUnit::from_account_key(key) {
            match value.and_then(|value| TaskCounts::deserialize(value).ok()) {
                Some(counts) => self.counts.insert(unit, counts),
                None => self.counts.remove(&unit),
            };
            return;
        }
        let Some(unit) = WorkUnit::from_status_key(key) else {
            return;
        };
        let text = |name: &str| value.and_then(|value| value[name].as_str()).map(str::to_owned);
        match text("state") {
            Some(state) => {
                let status = UnitStatus {
                    state,
                    trace: text("trace"),
                    data_warnings: match value.and_then(|value| value.get("data_warnings")) {
                        Some(warnings) => Vec::deserialize(warnings).unwrap_or_default(),
                        None => upgrade::data_warnings_in(&text("trace").unwrap_or_default()),
                    },
                    worker: text("worker_id").unwrap_or_default(),
                };
                self.statuses.insert(unit, status);
            }
            None => drop(self.statuses.remove(&unit)),
        }
    }

    /// Whether Java's workers were the last to run the connectors.
    pub(crate) fn is_of_java(&self) -> bool {
        self.is_of_java
    }

    /// All connectors with settings, by name.
    pub(crate) fn connectors(&self) -> impl Iterator<Item = (&String, &Connector)> {
        self.connectors
            .iter()
            .filter(|(_, connector)| !connector.settings.is_empty())
    }

    /// The connector with this name.
    pub(crate) fn connector(&self, name: &str) -> Option<&Connector> {
        self.connectors
            .get(name)
            .filter(|connector| !connector.settings.is_empty())
    }

    /// Topics that a connector has used.
    pub(crate) fn topics(&self, connector: &str) -> impl Iterator<Item = &String> {
        self.topics.get(connector).into_iter().flatten()
    }

    pub(super) fn topics_with_notices(&self) -> Vec<klamm_protocol::Str> {
        self.stale_notices
            .keys()
            .map(|topic| topic.clone().into())
            .collect()
    }

    /// A topic's latest notice of stale rows for each cause.
    pub(super) fn stale_notices(&self, topic: &str) -> impl Iterator<Item = &StaleNotice> {
        self.stale_notices
            .get(topic)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    /// The latest status of a unit.
    pub(crate) fn status(&self, unit: &WorkUnit) -> Option<&UnitStatus> {
        self.statuses.get(unit)
    }

    /// The saved counts of a task.
    pub(super) fn counts(&self, task: &WorkUnit) -> Option<&TaskCounts> {
        self.counts.get(task)
    }

    /// The number after the last task of a connector that has counts. The connector may have fewer tasks by now.
    pub(super) fn counted_tasks(&self, connector: &str) -> usize {
        let task = |number| WorkUnit::Task(connector.to_owned(), number);
        match self.counts.range(task(0)..task(usize::MAX)).next_back() {
            Some((WorkUnit::Task(_, last), _)) => last + 1,
            _ => 0,
        }
    }

    /// The units of `worker`, given the ordered list of all workers.
    ///
    /// The tasks of a connector are assigned round-robin, beginning at a worker that depends on the connector's name.
    /// So all workers compute the same result, however far each has read, and a new connector does not move the tasks
    /// of others.
    pub(crate) fn assignments(&self, workers: &[String], worker: &str) -> BTreeMap<WorkUnit, UnitAssignment> {
        let mut assignments = BTreeMap::new();
        if workers.is_empty() {
            return assignments;
        }
        for (name, connector) in self.connectors() {
            let start = name
                .bytes()
                .fold(0usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
            let workers = super::hosting::suitable_workers(workers, connector.settings.contains_key(OWNER));
            let is_own = |at: usize| workers[start.wrapping_add(at) % workers.len()] == worker;
            let target = connector.target;
            if is_own(0) {
                let settings = connector.settings.clone();
                assignments.insert(
                    WorkUnit::Connector(name.clone()),
                    UnitAssignment { settings, target },
                );
            }
            for (task, settings) in connector.tasks.iter().enumerate() {
                if target != TargetState::Stopped && is_own(task) {
                    let settings = settings.clone();
                    assignments.insert(
                        WorkUnit::Task(name.clone(), task),
                        UnitAssignment { settings, target },
                    );
                }
            }
        }
        debug_assert!(
            assignments
                .keys()
                .all(|unit| self.connector(unit.connector()).is_some()),
            "only the units of a connector with settings are assigned"
        );
        assignments
    }
}

impl Connector {
    /// Whether it has tasks that may have been planned from earlier settings.
    pub(super) fn has_outdated_tasks(&self) -> bool {
        self.has_new_settings && self.tasks.iter().any(|task| *task != self.settings)
    }

    /// The task records before this one take effect, if none is missing.
    fn commit(&mut self, count: usize) {
        let mut tasks = Vec::new();
        for task in 0..count {
            match self
                .deferred
                .remove(&task)
                .or_else(|| self.tasks.get(task).cloned())
            {
                Some(settings) => tasks.push(settings),
                None => return,
            }
        }
        debug_assert_eq!(tasks.len(), count, "the tasks of a commit take effect together");
        self.tasks = tasks;
        self.has_new_settings = false;
        self.deferred.clear();
    }
}

fn properties(value: &Json) -> Option<RawConfig> {
    let properties = value["properties"].as_object()?.iter();
    let text = |value: &Json| match value {
        Json::String(text) => text.clone(),
        other => other.to_string(),
    };
    Some(
        properties
            .filter(|(_, value)| !value.is_null())
            .map(|(name, value)| (name.clone(), text(value)))
            .collect_map(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(connectors: &[(&str, usize)]) -> ClusterState {
        let mut state = ClusterState::default();
        for &(name, tasks) in connectors {
            state.apply_settings(
                &format!("connector-{name}"),
                Some(&json!({"properties": {"name": name}})),
            );
            for task in 0..tasks {
                let settings = json!({"properties": {"task": task}});
                state.apply_settings(&format!("task-{name}-{task}"), Some(&settings));
            }
            state.apply_settings(&format!("commit-{name}"), Some(&json!({"tasks": tasks})));
        }
        state
    }

    fn workers(count: usize) -> Vec<String> {
        (0..count).map(|n| format!("w{n}")).collect()
    }

    #[test]
    fn every_unit_has_one_worker_and_the_tasks_of_a_connector_are_spread() {
        let state = state(&[("a", 5), ("b-1", 3), ("c", 1)]);
        for count in 1..6 {
            let workers = workers(count);
            let mut all = BTreeMap::new();
            for worker in &workers {
                let assignments = state.assignments(&workers, worker);
                let tasks = assignments
                    .keys()
                    .filter(|unit| matches!(unit, WorkUnit::Task(name, _) if name == "a"));
                assert!(tasks.count() <= 5usize.div_ceil(count));
                for (unit, assignment) in assignments {
                    assert_eq!(all.insert(unit, assignment), None);
                }
            }
            assert_eq!(all.len(), 3 + 9);
        }
        assert!(state.assignments(&[], "w0").is_empty() && state.assignments(&workers(1), "x").is_empty());
    }

    #[test]
    fn tasks_count_together_once_they_are_committed() {
        let mut state = state(&[("a", 1)]);
        let task = |n| json!({"properties": {"n": n}});
        state.apply_settings("task-a-0", Some(&task(7)));
        state.apply_settings("task-a-1", Some(&task(8)));
        assert_eq!(state.connector("a").unwrap().tasks[0]["task"], "0");
        state.apply_settings("commit-a", Some(&json!({"tasks": 3})));
        assert_eq!(
            state.connector("a").unwrap().tasks.len(),
            1,
            "the third is missing"
        );
        state.apply_settings("task-a-0", Some(&task(7)));
        state.apply_settings("task-a-1", Some(&task(8)));
        state.apply_settings("commit-a", Some(&json!({"tasks": 2})));
        assert_eq!(state.connector("a").unwrap().tasks[1]["n"], "8");
        state.apply_settings("connector-a", None);
        assert!(state.connector("a").is_none());
    }

    #[test]
    fn a_connector_that_is_stopped_has_no_tasks_and_one_at_rest_keeps_them() {
        let mut state = state(&[("a", 2)]);
        let one = workers(1);
        for (target, units) in [
            (TargetState::Paused, 3),
            (TargetState::Stopped, 1),
            (TargetState::Started, 3),
        ] {
            state.apply_settings("target-state-a", Some(&target.to_json()));
            let assignments = state.assignments(&one, "w0");
            assert_eq!(assignments.len(), units);
            assert!(assignments.values().all(|assignment| assignment.target == target));
        }
        state.apply_settings("target-state-b", Some(&TargetState::Stopped.to_json()));
        assert!(state.connector("b").is_none(), "it may come before its connector");
        state.apply_settings("target-state-a", Some(&json!({"state": "PAUSED"})));
        assert_eq!(state.connector("a").unwrap().target, TargetState::Paused);
    }

    #[test]
    fn a_restart_means_what_it_names_and_only_what_failed_if_it_says_so() {
        let mut state = state(&[("a", 2)]);
        let value = json!({"include-tasks": true, "only-failed": true});
        let restart = state.apply_settings("restart-connector-a", Some(&value)).unwrap();
        let failed = UnitStatus {
            state: "FAILED".into(),
            ..Default::default()
        };
        let task = WorkUnit::Task("a".into(), 1);
        assert!(restart.concerns(&task, Some(&failed)));
        assert!(!restart.concerns(&task, Some(&UnitStatus::default())));
        assert!(!restart.concerns(&WorkUnit::Task("b".into(), 1), Some(&failed)));
        let one = state
            .apply_settings("restart-connector-a", Some(&json!({"task": 1})))
            .unwrap();
        assert!(one.concerns(&task, None) && !one.concerns(&WorkUnit::Connector("a".into()), None));
    }

    #[test]
    fn the_topics_belong_to_the_kind_of_worker_that_wrote_last() {
        let mut state = state(&[("a", 1)]);
        for (key, value, expected) in [
            ("connector-b", json!({"properties": {"name": "b"}}), false),
            ("session-key", json!({"key": "k"}), true),
            ("connector-c", json!({"properties": {"name": "c"}}), true),
            ("task-a-0", json!({"properties": {}}), false),
            ("task-b-0", json!({"properties": {"task.class": "T"}}), true),
            ("connector-d", json!({"properties": {"task.class": "U"}}), true),
            ("task-d-0", json!({"properties": {"task.class": "U"}}), false),
        ] {
            state.apply_settings(key, Some(&value));
            assert_eq!(state.is_of_java(), expected, "{key}");
        }
    }

    #[test]
    fn statuses_and_topics_are_told_by_their_records() {
        let mut state = state(&[("a-b", 1)]);
        let value = json!({"state": "FAILED", "trace": "why", "worker_id": "w", "generation": 3});
        state.apply_status("status-task-a-b-0", Some(&value));
        let status = state.status(&WorkUnit::Task("a-b".into(), 0)).unwrap();
        assert_eq!(
            (status.state.as_str(), status.trace.as_deref()),
            ("FAILED", Some("why"))
        );
        state.apply_status("status-task-a-b-0", None);
        assert!(state.status(&WorkUnit::Task("a-b".into(), 0)).is_none());
        state.apply_status("status-topic-t:connector-a-b", Some(&json!({"topic": {}})));
        assert_eq!(state.topics("a-b").collect::<Vec<_>>(), ["t"]);
    }

    #[test]
    fn the_kind_of_a_warning_is_its_field_and_only_without_that_follows_from_its_words() {
        use crate::task_warning::DataWarning::{MissedChanges, Placeholder};
        let trace = "Warning: updates and deletions may be missing for t";
        let typed = json!([{"kind": "placeholder", "text": "any words"}]);
        for (value, expected) in [
            (
                json!({"state": "RUNNING", "trace": trace}),
                vec![Some(MissedChanges)],
            ),
            (
                json!({"state": "RUNNING", "trace": trace, "data_warnings": []}),
                vec![],
            ),
            (
                json!({"state": "RUNNING", "trace": trace, "data_warnings": typed}),
                vec![Some(Placeholder)],
            ),
        ] {
            let mut state = ClusterState::default();
            state.apply_status("status-task-a-0", Some(&value));
            let status = state.status(&WorkUnit::Task("a".into(), 0)).unwrap();
            assert_eq!(
                Vec::from_iter(status.data_warnings.iter().map(|one| one.kind)),
                expected
            );
        }
    }
}
